"""The stages that only the query of a materialized view goes through, when it is defined or inspected."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TypeVar

from sharding.api.consistency import Finality
from store.model.events import ALL_TIME

from ...snapshots import release_snapshots, take_snapshots
from ..engine.process import SqlConnection
from ..passes.draft import Draft, Purpose
from ..passes.pipeline import run_passes
from ..passes.text_order import reject_ordered_attributes
from ..pushdown.constants import Constants
from ..pushdown.rewriting import compute_constant
from ..sources.fields.attribute_types import NewAttributes
from .authorization import AuthorizedStatement
from .drafts import make_draft
from .request import StatementRequest
from .resolution import ResolvedStatement
from .session import ConfiguredSession
from .snapshots import OpenSources

T = TypeVar("T")


async def choose_attributes(
    request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources
) -> Mapping[str, NewAttributes]:
    """Return, by topic, the attributes that can replace the statement's undeclared fields."""
    fields = resolved.fields
    if fields is None:
        return {}
    # An attribute must fit every record, also outside the statement's time range.
    spans = dict.fromkeys(sources.snapshots, ALL_TIME)
    whole_topics = await take_snapshots(request.node, spans, Finality.NO_ATTRIBUTES)
    try:
        with fields.explain_errors():
            return await request.executor.run(lambda _: fields.choose_attributes(resolved.binding, whole_topics))
    finally:
        release_snapshots(whole_topics.values())


async def build_template(
    request: StatementRequest,
    resolved: ResolvedStatement,
    session: ConfiguredSession,
    change: Callable[[Draft, Constants], T],
) -> tuple[T, str]:
    """Run the passes, and then let `change` rewrite the tree in a thread. Return its result and the new text."""
    draft = make_draft(request, resolved, session, Purpose.DEFINE)
    parser = request.context.parser

    def rewrite(connection: SqlConnection) -> tuple[T, str]:
        reject_ordered_attributes(draft)
        run_passes(draft)
        # A template runs at any later time, so `now()` is no constant in it.
        timeless_inputs = replace(request.inputs, now_us=None)
        result = change(draft, Constants(timeless_inputs, partial(compute_constant, connection, parser)))
        return result, parser.format_sql(connection, draft.tree)

    return await request.executor.run(rewrite)


async def inspect_statement(
    request: StatementRequest, authorized: AuthorizedStatement, visit: Callable[[Draft], object]
) -> None:
    """Call `visit` in a thread, with a statement that names only attributes. No event is read."""
    analyzed = authorized.analyzed
    resolved = ResolvedStatement(
        statement=analyzed.statement,
        binding=analyzed.binding,
        filters=authorized.filters,
        schemas=analyzed.schemas,
        others=analyzed.others,
        matches=authorized.matches,
        macros=analyzed.macros,
        fields=None,
        warnings=(),
    )
    request.enter_empty_sandbox()
    draft = make_draft(request, resolved, ConfiguredSession({}), Purpose.DEFINE)
    await request.executor.run(lambda _: visit(draft))
