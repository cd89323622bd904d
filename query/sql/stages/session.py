"""Configures DuckDB's session for a statement: its parallelism, its time zone, and PostgreSQL's catalog."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from sharding.api.topics import Topic
from sharding.topics.text_numbers import list_text_numbers

from ..binding.information_schema import build_listing, list_change_tables, list_readable_topics
from ..binding.listing_scope import find_listing_scope
from ..binding.materialized_listing import MATERIALIZED_VIEWS, build_view_listing
from ..binding.postgres.catalog import Catalog, open_catalog
from ..binding.postgres.macros import define_macros
from ..binding.statement import Statement, is_listing
from ..binding.view_columns import list_date_columns
from ..passes.local_times import reject_shifted_dates
from ..passes.text_order import find_ordered_attributes, watch_shapes
from ..syntax.quoting import quote_literal
from .request import StatementRequest
from .resolution import ResolvedStatement
from .snapshots import OpenSources

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True, slots=True)
class ConfiguredSession:
    listings: Mapping[str, Callable[[], pa.Table]]
    """Builders of the tables that describe topics, by table name."""
    orders_quoted_numbers: bool = False
    """Whether the result may depend on the order of numbers in text, which `passes/text_order.py` must check."""
    orders_attributes: bool = False
    """Whether attributes are among those numbers. The store would compare them as text, so DuckDB must do that."""


async def configure_for_query(
    request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources
) -> ConfiguredSession:
    # This comes first, because another sandbox means another session.
    orders_attributes = await _orders_attributes(request, resolved)
    orders_quoted_numbers = await _watch_quoted_numbers(request, resolved, sources) or orders_attributes
    if orders_attributes:
        request.executor.use_sandbox(msgspec.structs.replace(sources.sandbox, is_serial=True))
    await _set_time_zone(request)
    _check_date_columns(request, resolved)
    listings = await _open_listings(request, resolved, sources, has_rows=True)
    return ConfiguredSession(listings, orders_quoted_numbers, orders_attributes)


async def configure_for_step(request: StatementRequest) -> ConfiguredSession:
    """A stored query was checked when it was defined, and reads no listing."""
    await _set_time_zone(request)
    return ConfiguredSession({})


async def configure_for_description(
    request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources
) -> ConfiguredSession:
    """Configure the session of a statement that DuckDB only binds."""
    await _set_time_zone(request)
    _check_date_columns(request, resolved)
    return ConfiguredSession(await _open_listings(request, resolved, sources, has_rows=False))


def group_text_numbers(request: StatementRequest, resolved: ResolvedStatement) -> dict[str, list[str]]:
    """Return, by table name, the string attributes that were chosen for numbers."""
    topics = {table: request.node.topics.find(name) for table, name in resolved.statement.tables.items()}
    return {table: list_text_numbers(topic.configs, topic.schema) for table, topic in topics.items() if topic}


async def _orders_attributes(request: StatementRequest, resolved: ResolvedStatement) -> bool:
    text_numbers = group_text_numbers(request, resolved)
    if resolved.statement.explain_prefix or not any(text_numbers.values()):
        return False
    return bool(await request.executor.run(lambda _: find_ordered_attributes(text_numbers, resolved.binding)))


async def _watch_quoted_numbers(request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources) -> bool:
    """Prepare the check of a statement that orders quoted numbers, and return whether it does."""
    fields = resolved.fields
    if fields is None or resolved.statement.explain_prefix or not fields.has_quoted_numbers():
        return False
    orders_quoted_numbers = await request.executor.run(lambda _: watch_shapes(fields, resolved.binding))
    # The check compares two runs, which are repeatable only with one thread.
    request.executor.use_sandbox(msgspec.structs.replace(sources.sandbox, is_serial=orders_quoted_numbers))
    return orders_quoted_numbers


async def _set_time_zone(request: StatementRequest) -> None:
    zone = request.inputs.zone
    if zone is not UTC:
        command = f"SET SESSION TimeZone = {quote_literal(str(zone))}"
        await request.executor.run(lambda connection: connection.run(command))


def _check_date_columns(request: StatementRequest, resolved: ResolvedStatement) -> None:
    """Reject the uses of a materialized view's dates that the session's time zone would shift."""
    if request.inputs.zone is UTC:
        return
    dates = {name: list_date_columns(request.node, topic) for name, topic in resolved.statement.tables.items()}
    if any(dates.values()):
        reject_shifted_dates(resolved.binding, dates)


async def _open_listings(
    request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources, *, has_rows: bool
) -> dict[str, Callable[[], pa.Table]]:
    """Define the functions of PostgreSQL's catalog that a statement uses, and return builders of its listings."""
    statement = resolved.statement
    used = {name: listing for name, listing in statement.tables.items() if is_listing(listing)}
    if not used and not resolved.macros:
        return {}

    # A macro has the catalog's rows in its text, so it needs them even to be bound.
    needs_topics = has_rows or bool(resolved.macros)
    topics = await _list_needed_topics(request, statement) if needs_topics else {}
    catalog = None
    if request.dialect is not None:
        catalog = open_catalog(request.node, request.dialect, topics, statement.tree)
        if resolved.macros:
            await request.executor.run(partial(define_macros, names=resolved.macros, catalog=catalog))

    builders: dict[str, Callable[[], pa.Table]] = {}
    for name, listing in used.items():
        if listing == MATERIALIZED_VIEWS:
            builders[name] = partial(build_view_listing, sources.view_rows)
        elif catalog is not None:
            builders[name] = partial(catalog.build_table, listing)
        else:
            builders[name] = partial(build_listing, listing, topics | list_change_tables(request.node, topics))
    return builders


async def _list_needed_topics(request: StatementRequest, statement: Statement) -> dict[str, Topic]:
    """Return the readable topics, or only those whose rows in the listings can affect the statement."""
    empty_tables = () if request.dialect is None else Catalog(request.dialect, {}).list_empty_tables()
    scope = await request.executor.run(
        lambda _: find_listing_scope(statement.tree, statement.tables, empty_tables, request.inputs)
    )
    if scope is None:
        return list_readable_topics(request.node, request.requester)
    return request.context.table_index.list_readable_topics(scope, request.requester)
