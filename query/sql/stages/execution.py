"""Runs the passes on a statement whose tables are open, and starts it in DuckDB."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from store.model.fields import AttributeType
from store.model.timestamps import format_nanoseconds

from ..binding.result_schema import Parameters, drop_replaced_parameters, label_schema, list_parameters
from ..binding.tables import TopicTable, deduplicate_names
from ..engine.executor import read_chunk
from ..engine.process import SqlConnection
from ..passes.draft import Draft, Purpose
from ..passes.pipeline import run_passes
from ..passes.text_order import OrderCheck
from ..pushdown.plans import EVENT_ORDER
from ..pushdown.table_filters import TableFilters
from ..sources.fields.source import get_filtered_plan
from .decimal_overflows import discard_rows, may_overflow
from .drafts import make_draft
from .explain import add_scan_summary
from .request import StatementRequest, name_parameters
from .resolution import ResolvedStatement
from .results import StartedQuery, StartedStatement
from .session import ConfiguredSession
from .tables import OpenTables

if TYPE_CHECKING:
    import pyarrow as pa


async def start_in_duckdb(
    request: StatementRequest,
    resolved: ResolvedStatement,
    session: ConfiguredSession,
    tables: OpenTables,
    purpose: Purpose,
    *,
    may_push_down: bool,
) -> StartedStatement:
    """Rewrite a statement, start it, and read the first chunk of its result."""
    draft = replace(
        make_draft(request, resolved, session, purpose),
        scans=tables.scans,
        may_push_down=may_push_down and not session.orders_attributes and _admits_pushdown(request, resolved, tables),
        warnings=[*tables.warnings],
    )

    # These share one turn, because push-down leaves rows in DuckDB's memory, which must not wait for another turn.
    def rewrite_and_start(_: SqlConnection) -> StartedQuery:
        run_passes(draft)
        request.executor.add_row_sources(draft.pushdown.tables)
        scanned = _define_tables(draft, resolved.filters, tables, may_filter=not session.orders_attributes)
        reader = _start_query(draft, request.parameters)
        if draft.statement.explain_prefix:
            latest = draft.statement.latest
            reader = add_scan_summary(reader, tables.scans, tables.by_name, draft.pushdown, scanned, latest)
        schema = label_schema(_deduplicate_columns(reader.schema), draft.labels)
        return StartedQuery(schema, reader, read_chunk(reader))

    with resolved.explain_errors():
        query = await request.executor.run(rewrite_and_start)
        if request.checks_overflow and not query.first.is_last:
            query = await _check_overflow(request, draft, query)
        if session.orders_quoted_numbers:
            query = await _check_order(request, draft, query)

    return StartedStatement(
        query=query,
        pushed_count=len(draft.pushdown.tables),
        needs_event_order=draft.needs_event_order,
        warnings=draft.warnings,
    )


def _admits_pushdown(request: StatementRequest, resolved: ResolvedStatement, tables: OpenTables) -> bool:
    # DuckDB reports missing and excess parameters, so it must see such a statement as it is.
    has_all_parameters = {*list_parameters(resolved.statement.tree)} == {*request.inputs.parameters}
    # Push-down would take a view with attributes for a topic.
    has_view_attributes = any(name not in tables.scans and name not in resolved.matches for name in resolved.schemas)
    return has_all_parameters and not has_view_attributes


def _define_tables(draft: Draft, filters: TableFilters, tables: OpenTables, *, may_filter: bool) -> list[str]:
    """Give DuckDB the tables that the statement still reads after push-down, and return their names. Blocks."""
    if draft.pushdown.tables:
        filters.drop_replaced()
    scanned = [name for name in tables.by_name if filters.is_read(name)]
    for name in scanned:
        table = tables.by_name[name]
        if isinstance(table, TopicTable):
            conditions = filters.list_conditions(name, get_filtered_plan(tables.scans[name])) if may_filter else ()
            table.restrict(filters.get_span(name), conditions)
            if draft.needs_event_order:
                table.streamed.include(EVENT_ORDER)
        table.define(draft.connection, name)
    return scanned


def _start_query(draft: Draft, parameters: Parameters) -> pa.RecordBatchReader:
    """Start a rewritten statement whose topics are defined. Blocks."""
    for name, build_rows in draft.listings.items():
        draft.connection.register(name, build_rows())
    if draft.statement.text is None:
        # The text is kept for a restart, because the check of quoted numbers changes the tree.
        draft.statement = replace(draft.statement, text=draft.parser.format_sql(draft.connection, draft.tree))
    text = f"{draft.statement.explain_prefix}{draft.statement.text}"
    return draft.connection.query(text, _prepare_parameters(draft, parameters))


async def _check_order(request: StatementRequest, draft: Draft, query: StartedQuery) -> StartedQuery:
    """Check the order of quoted numbers before a row is sent, and restart a query that had further rows."""
    executor = request.executor
    check = await executor.run(lambda _: OrderCheck(draft, draft.topic_binding))
    if not check.fields and not check.attributes:
        return query
    has_read_all_records = query.first.is_last or check.sorts_result
    if has_read_all_records and not await executor.run(lambda _: check.may_differ()):
        return query

    await check.compare(executor, _prepare_parameters(draft, request.parameters))
    return query if query.first.is_last else await _restart_query(request, draft, query)


async def _check_overflow(request: StatementRequest, draft: Draft, query: StartedQuery) -> StartedQuery:
    """Compute all rows of a query in which a decimal parameter may overflow, and restart it if none does."""
    executor = request.executor
    if not await executor.run(lambda _: may_overflow(draft.tree, draft.binding, draft.inputs.parameters)):
        return query
    await discard_rows(executor, query)
    return await _restart_query(request, draft, query)


async def _restart_query(request: StatementRequest, draft: Draft, query: StartedQuery) -> StartedQuery:
    executor = request.executor
    reader = await executor.run(lambda _: _start_query(draft, request.parameters))
    first = await executor.run(lambda _: read_chunk(reader))
    return StartedQuery(query.schema, reader, first)


def _prepare_parameters(draft: Draft, parameters: Parameters) -> Parameters:
    may_have_replaced = bool(draft.pushdown.tables) or draft.dialect is not None
    if parameters and may_have_replaced:
        parameters = drop_replaced_parameters(draft.tree, name_parameters(parameters))
    return keep_nanoseconds(parameters, draft)


def keep_nanoseconds(parameters: Parameters, draft: Draft) -> Parameters:
    """Convert times with digits below the microsecond to text, if one of the topics has a `timestamp(ns)` attribute.

    DuckDB would drop those digits of a datetime. It converts text to the type of the other operand, so the parameter
    can still be compared with `_ts`.
    """
    values = parameters.values() if isinstance(parameters, Mapping) else parameters
    if not any(map(format_nanoseconds, values)):
        return parameters
    attribute_sets = [schema.attributes for schema in draft.schemas.values() if schema]
    attribute_sets += [match.query.attributes for match in draft.matches.values()]
    if not any(AttributeType.TIMESTAMP_NS in attributes.values() for attributes in attribute_sets):
        return parameters
    if isinstance(parameters, Mapping):
        return {name: format_nanoseconds(value) or value for name, value in parameters.items()}
    return [format_nanoseconds(value) or value for value in parameters]


def _deduplicate_columns(schema: pa.Schema) -> pa.Schema:
    import pyarrow as pa

    names = deduplicate_names(schema.names)
    return pa.schema([column.with_name(name) for column, name in zip(schema, names, strict=True)])
