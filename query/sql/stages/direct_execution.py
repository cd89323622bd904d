"""The short way: the store computes the whole statement, and DuckDB is not involved.

The plan of such a statement is cached, so later statements of the same form are not even parsed. This is the path of
a dashboard's queries, and every call on it counts.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from sharding.api.admission import FinishedBatches
from sharding.api.consistency import Finality
from sharding.api.streams import StreamSnapshot
from sharding.topics.text_numbers import list_text_numbers
from store.inspection.range_warnings import omit_accepted
from store.inspection.time_inspector import omit_mistimed
from store.inspection.topic_warnings import TopicWarning
from store.model.events import ALL_TIME, TimeRange
from store.query.latest_records import LatestRecords, select_latest
from store.query.planner import ScanPlan, data_span, intersect

from ...batched_result import BatchedResult
from ...checks.checklist import run_checks
from ...checks.column_gaps import find_gaps
from ...checks.reads import ReadDescription, list_deciding_columns
from ...checks.view_spans import narrow_view_span
from ...checks.widening import list_guessed_columns
from ...snapshots import take_snapshots
from ..binding.current_tables import authorize_current
from ..binding.overlays import SnapshotChange
from ..binding.table_names import TableResolver
from ..binding.view_columns import list_date_columns
from ..engine.executor import read_chunk
from ..engine.process import SqlConnection
from ..pushdown.binding import BoundSelect, bind_plan
from ..pushdown.clocks import ClockError
from ..pushdown.constants import Constants
from ..pushdown.direct_queries import build_direct_plan, stream_rows, try_collect_rows
from ..pushdown.formulas.program import Program
from ..pushdown.formulas.reader import is_time_shift
from ..pushdown.formulas.values import InexactError
from ..pushdown.plan_cache import DirectPlan
from ..pushdown.plans import NotPushableError, Selection, SelectPlan
from ..pushdown.time_zones import has_agreed_days
from ..sources.change_inspector import ChangeInspector
from ..sources.change_uses import list_fields
from ..sources.latest_tables import find_latest_warnings, load_deleted_ranges
from ..sources.replaced_faults import omit_replaced_faults
from ..syntax.constant_times import StatementInputs
from .analysis import AnalyzedStatement, DirectSelect
from .formula_planning import plan_formulas
from .request import StatementRequest
from .resolution import report_hidden_fields
from .results import ResultStream, StartedQuery, merge_metadata
from .snapshots import open_current_rows

if TYPE_CHECKING:
    import pyarrow as pa

PlanWithLiterals = tuple[DirectPlan, Mapping[int, str]]
"""A plan, and the literals that replace those of the statement from which it was made."""


class Declined(NamedTuple):
    """Why DuckDB must run a statement, in the words of EXPLAIN."""

    reason: str
    may_push_down: bool = True
    """False if the store has tried the query and cannot compute it, so that push-down would only fail again."""


NO_PLAN: Final = Declined("the statement has no plan for the store")


def find_cached_plan(request: StatementRequest, text: str) -> PlanWithLiterals | None:
    return request.context.plans.select(request.dialect).get(text, partial(_is_valid, request), request.inputs.zone)


def _is_valid(request: StatementRequest, plan: DirectPlan) -> bool:
    """Return whether a cached plan reads the topic that its table name means to this requester now."""
    node = request.context.node
    resolver = TableResolver(node, request.requester, is_postgres=request.dialect is not None)
    is_derived = plan.is_latest or plan.is_current
    for path in plan.paths:
        if is_derived and resolver.resolve(path):  # A topic has taken the name, and hides the derived table.
            return False
        meant = resolver.resolve_derived(path) if is_derived else resolver.resolve(path)
        if meant != plan.topic:
            return False
    topic = node.topics.find(plan.topic)
    return topic is not None and plan.has_schema(topic.schema)


def find_cached_schema(request: StatementRequest, text: str) -> pa.Schema | None:
    """Return the result schema of a statement without parameters, if it has a cached plan. Raises: ForbiddenError."""
    found = find_cached_plan(request, text)
    if found is None:
        return None
    plan, literals = found
    if plan.parameters or plan.obstacle:
        return None
    request.check_access([plan.topic])
    try:
        bind_plan(plan.select, Constants(replace(request.inputs, literals=literals)))
    except NotPushableError:
        return None  # DuckDB reports the invalid literal.
    return plan.schema


async def plan_directly(
    request: StatementRequest, text: str, analyzed: AnalyzedStatement, *, is_step: bool = False
) -> PlanWithLiterals | None:
    """Complete and cache the plan of a statement that needs no DuckDB, or return None for any other."""
    direct = analyzed.pushdown
    if not isinstance(direct, DirectSelect):
        return None
    needs_passes = direct.select.has_formulas or _lacks_names(analyzed, direct)
    if is_step and needs_passes and not _only_shifts_times(direct.select):
        return None
    parser = request.context.parser
    schema = analyzed.schemas[direct.select.scope.table]

    def build(connection: SqlConnection) -> DirectPlan:
        # DuckDB names a result column after its expression.
        format_expression = partial(parser.format_expression, connection)
        return build_direct_plan(analyzed.statement, direct.select, direct.paths, schema, format_expression)

    def cache(plan: DirectPlan) -> DirectPlan:
        parsed_text = parser.get_parsed_text(text, direct.serialized_tree)
        if parsed_text is not None:
            request.context.plans.select(request.dialect).put(text, parsed_text, plan, request.inputs.zone)
        return plan

    request.enter_empty_sandbox()
    if not needs_passes:
        return await request.executor.run(lambda connection: cache(build(connection))), {}
    completed = await plan_formulas(request, text, await request.executor.run(build))
    if completed is None:
        return None
    return await request.executor.run(lambda _: cache(completed)), {}


def _only_shifts_times(select: SelectPlan) -> bool:
    """Return whether the formulas are bounds of windows, whose meaning no pass changes in a stored template."""
    output = select.output
    return output is not None and output.having is None and all(map(is_time_shift, output.formulas))


def _lacks_names(analyzed: AnalyzedStatement, direct: DirectSelect) -> bool:
    """Return whether a result column gets its name only from the pass `name_columns`. ORDER BY may mean that name."""
    return analyzed.statement.is_postgresql and not all(item.name for item in direct.select.items)


async def run_in_store(
    request: StatementRequest,
    found: PlanWithLiterals | None,
    overlays: Mapping[str, SnapshotChange],
    *,
    checks_hidden: bool,
) -> BatchedResult | Declined:
    """Compute a statement without DuckDB.

    `checks_hidden` is set unless it is a step. It reports the undeclared fields that the statement's names hide, and
    the gaps of a materialized view's columns.
    """
    if found is None:
        return NO_PLAN
    plan, literals = found
    if plan.obstacle:
        return Declined(plan.obstacle)
    if plan.program is not None:
        obstacle = _find_program_obstacle(request, plan, plan.program, is_step=not checks_hidden)
        if obstacle is not None:
            return Declined(obstacle)
    obstacle = _find_missing_check(request, plan) if checks_hidden else None
    if obstacle is not None:
        return Declined(obstacle)
    bound = _bind(request, plan, literals)
    if isinstance(bound, Declined):
        return bound
    try:
        return await _run_bound(request, plan, bound, overlays.get(plan.topic), checks_hidden=checks_hidden)
    except (ClockError, InexactError) as error:
        return Declined(str(error))  # The store may still compute a smaller part of the statement.
    except NotPushableError as error:
        return Declined(str(error), may_push_down=False)


def _find_program_obstacle(
    request: StatementRequest, plan: DirectPlan, program: Program, *, is_step: bool
) -> str | None:
    """Return why the node must not compute a plan's formulas this time, if there is a reason."""
    if is_step and not _only_shifts_times(plan.select):
        return "the steps of a materialized view have other passes than the formulas"
    topic = request.context.node.topics.find(plan.topic) if plan.is_postgresql else None
    if topic is not None and list_guessed_columns(topic) != plan.guessed:
        return "other attributes have guessed types now, on which the division of integers depends"
    if program.should_skip():
        return "a recent result was too large for the node, or had values that only DuckDB computes"
    return None


def _find_missing_check(request: StatementRequest, plan: DirectPlan) -> str | None:
    """Return why a client's statement needs a check that this path lacks, if it does."""
    if _reads_text_numbers(request, plan):
        return "only DuckDB can check the order of numbers in a string attribute"
    if isinstance(plan.select.operation, Selection) and _ranks_rows_with_gaps(request, plan):
        return "the order may depend on a column of the materialized view that has gaps"
    return None


def _reads_text_numbers(request: StatementRequest, plan: DirectPlan) -> bool:
    topic = request.context.node.topics.find(plan.topic)
    columns = [] if topic is None else list_text_numbers(topic.configs, topic.schema)
    return any(plan.attributes is None or column in plan.attributes for column in columns)


def _ranks_rows_with_gaps(request: StatementRequest, plan: DirectPlan) -> bool:
    """Return whether the node would choose a view's rows by sort keys that `list_deciding_columns` does not see."""
    select = plan.select
    is_sorted = select.output is not None and bool(select.output.order)
    is_limited = select.limit is not None or select.offset is not None
    return is_sorted and is_limited and find_gaps(request.context.node, plan.topic) is not None


def _bind(request: StatementRequest, plan: DirectPlan, literals: Mapping[int, str]) -> BoundSelect | Declined:
    """Evaluate the constants of a plan, unless DuckDB is needed for them."""
    inputs = request.inputs
    if plan.parameters != inputs.parameters.keys():
        return Declined("a parameter is missing or unused")  # DuckDB reports that.
    constants = Constants(
        StatementInputs(
            inputs.now_us,
            inputs.parameters,
            literals,
            inputs.zone,
            disputed_years=inputs.disputed_years,
            is_postgresql=inputs.is_postgresql,
        )
    )
    try:
        bound = bind_plan(plan.select, constants)
    except NotPushableError as error:
        return Declined(str(error))
    if inputs.zone is not UTC and list_date_columns(request.node, plan.topic):  # `reject_shifted_dates` must check it.
        return Declined("the materialized view has dates, and the session's time zone is not UTC")
    return bound


async def _run_bound(
    request: StatementRequest,
    plan: DirectPlan,
    bound: BoundSelect,
    overlay: SnapshotChange | None,
    *,
    checks_hidden: bool,
) -> BatchedResult | Declined:
    """Raises: NotPushableError."""
    node = request.context.node
    executor = request.executor
    query = bound.query

    sources = authorize_current(node, plan.topic, request.requester) if plan.is_current else ()
    topics = [plan.topic, *sources]
    check_access = partial(request.check_access, topics)
    check_access()
    executor.ticket.watch_erasures(topics)

    if plan.is_current:
        overlay = await open_current_rows(request, plan.topic, [(query.span, query.conditions)])
    # The last record of a key may have any time, and need not match the filter.
    spans = {
        plan.topic: ALL_TIME if plan.is_latest else narrow_view_span(node, plan.topic, query.span, query.conditions)
    }
    conditions = () if plan.is_latest else query.conditions
    finality = Finality.IF_PASSED if plan.reads_attributes else Finality.NO_ATTRIBUTES
    snapshots = await take_snapshots(node, spans, finality, conditions=conditions)
    snapshot = snapshots[plan.topic]
    executor.use_snapshots([snapshot])
    if overlay is not None:
        snapshot = overlay.apply(snapshot)
    scan = snapshot.scan_plan
    if not plan.has_schema(scan.schema):
        return Declined("the topic's schema has just changed")
    if bound.has_local_days and not _has_agreed_days(request, query.span, scan):
        return Declined("DuckDB's time zone database may have other days in these years")

    read = ReadDescription(
        topic=plan.topic,
        snapshot=snapshot,
        snapshot_span=spans[plan.topic],
        span=query.span,
        conditions=query.conditions,
        columns=plan.attributes,
        list_deciding_columns=partial(list_deciding_columns, query),
        reads_latest=plan.is_latest,
        reads_history=not plan.is_latest,
        is_step=not checks_hidden,
    )
    warnings = await run_checks(node, read)
    if checks_hidden and plan.hidden:
        hidden = await report_hidden_fields(request, plan.hidden, {plan.topic: snapshot}, spans)
        warnings = [*warnings, *hidden]
    if plan.is_latest:
        latest = await _select_latest(request, plan, bound, snapshot)
        if latest is None:
            return Declined("some rows may differ from their source table")
        records, latest_warnings = latest
        scan = records.plan
        warnings = await omit_replaced_faults(node, executor, read, records, query.span, warnings)
        warnings = [*latest_warnings, *warnings]
    if warnings:
        warnings = _omit_irrelevant(plan, warnings)

    rows = try_collect_rows(plan, bound, scan)
    if rows is None:
        batches = await _start_in_thread(request, plan, bound, scan, check_access)
    else:
        executor.ticket.check()
        executor.close()
        batches = FinishedBatches(rows, check_access)
    pushed_count = 2 if plan.is_latest else 1
    meta = merge_metadata(node, [snapshot], pushed_count, warnings)
    return BatchedResult(schema=plan.schema, batches=batches, meta=meta, check_access=check_access)


def _omit_irrelevant(plan: DirectPlan, warnings: Sequence[TopicWarning]) -> list[TopicWarning]:
    """Omit the warnings about times that a statement does not use, and about values that it accepts."""
    kept = omit_accepted(warnings, plan.topic, plan.attributes, plan.cast_only)
    return kept if plan.reads_time else omit_mistimed(kept)


def _has_agreed_days(request: StatementRequest, span: TimeRange, scan: ScanPlan) -> bool:
    inside = intersect(span, data_span(scan.sources_in(span)))
    return has_agreed_days(inside, request.inputs.disputed_years)


async def _select_latest(
    request: StatementRequest, plan: DirectPlan, bound: BoundSelect, snapshot: StreamSnapshot
) -> tuple[LatestRecords, list[TopicWarning]] | None:
    """Return the last record of each key, and the warnings about omitted or stale rows.

    Return None if some differ from their source table, because only the statement's tree shows whether that matters.
    """
    executor, span = request.executor, bound.query.span
    conditions = bound.query.conditions
    deleted = load_deleted_ranges(request.node, plan.topic, snapshot)
    latest = await executor.run(lambda _: select_latest(snapshot.scan_plan, conditions, snapshot.prefix, deleted))
    if await _has_changed_rows(request, plan, span, snapshot, latest):
        return None
    warnings = await find_latest_warnings(
        request.node, plan.topic, snapshot, latest, executor, first_ms=span.first_ms, now_ms=request.now_ms
    )
    return latest, warnings


async def _has_changed_rows(
    request: StatementRequest, plan: DirectPlan, span: TimeRange, snapshot: StreamSnapshot, latest: LatestRecords
) -> bool:
    if latest.changes.is_empty:
        return False
    schema = snapshot.scan_plan.schema
    columns = plan.attributes if plan.attributes is not None or schema is None else schema.attributes
    fields = [field for column in columns or () for field in list_fields(schema, column)]
    inspector = ChangeInspector(request.node, plan.topic, snapshot, latest)
    return await request.executor.run(lambda _: inspector.has_findings(fields, span))


async def _start_in_thread(
    request: StatementRequest, plan: DirectPlan, bound: BoundSelect, scan: ScanPlan, check_access: Callable[[], None]
) -> AsyncGenerator[pa.RecordBatch]:
    """Start a query that is too long for the event loop, or that must wait for the disk."""

    def start(_: SqlConnection) -> StartedQuery:
        batches = stream_rows(plan, bound, scan)
        return StartedQuery(plan.schema, batches, read_chunk(batches))

    executor = request.executor
    batches = ResultStream(await executor.run(start), executor, check_access)
    executor.disconnect()
    return batches
