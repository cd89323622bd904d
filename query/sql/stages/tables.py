"""Opens a table for each name that a statement reads, and collects the warnings about their data."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from sharding.api.streams import StreamSnapshot
from store.inspection.range_warnings import omit_accepted
from store.inspection.spellings import omit_read_spellings
from store.inspection.topic_warnings import TopicWarning
from store.model.events import TimeRange
from store.query.planner import ScanPlan

from ...checks.checklist import run_checks
from ...checks.reads import FindInspector, ReadDescription
from ...patterns.service import list_uncast_columns, list_used_columns
from ..analysis.used_columns import list_cast_only
from ..binding.statement import Statement
from ..binding.tables import TopicTable
from ..engine.executor import Table
from ..pushdown.gap_uses import check_gap_uses
from ..sources.change_uses import ChangedTable, check_change_uses
from ..sources.join_probes import JoinProbes
from ..sources.latest_tables import LatestTables, open_latest_tables
from ..sources.match_recognize_table import MatchTable
from ..sources.replaced_faults import omit_replaced_faults
from ..sources.views import ViewTable
from .request import StatementRequest
from .resolution import ResolvedStatement
from .session import ConfiguredSession
from .snapshots import OpenSources


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenTables:
    """The tables of a statement by name. DuckDB does not know them yet, because the passes may replace some."""

    by_name: Mapping[str, Table]
    scans: Mapping[str, ScanPlan]
    """The events of those that are topics."""
    warnings: Sequence[TopicWarning]
    """All warnings so far, including those of the earlier stages."""


async def open_tables(
    request: StatementRequest,
    resolved: ResolvedStatement,
    sources: OpenSources,
    session: ConfiguredSession,
    *,
    is_step: bool = False,
) -> OpenTables:
    statement = resolved.statement
    filters = resolved.filters
    stored = _apply_overlays(sources)
    snapshots = _assign_snapshots(statement, stored, sources.current)

    scans = {name: snapshots[name].scan_plan for name in resolved.schemas if name in snapshots}
    # A probe reads declared attributes, and knows only the forms of join that a materialized view allows.
    probes = JoinProbes(statement, resolved.binding, filters, dict(scans)) if is_step and not resolved.fields else None
    latest = await open_latest_tables(
        request.node, statement, stored, filters, request.executor, request.now_ms, probes=probes
    )
    scans.update(latest.scans)
    if resolved.fields is not None:
        may_compute = not session.orders_quoted_numbers  # Their check needs all rows, and the statement as it is.
        for name, scan in scans.items():
            scans[name] = resolved.fields.extend_scan(name, scan, filters.get_span(name), may_compute=may_compute)

    tables: dict[str, Table] = {}
    for name, scan in scans.items():
        projection = statement.table_columns.get(name)
        tables[name] = TopicTable(scan, projection, filters.get_span(name), keeps_order=bool(resolved.binding.stars))
    for name, match in resolved.matches.items():
        match_table = MatchTable(match, sources.snapshots[match.topic], request.context.pattern_workers)
        request.executor.cancel_on_interrupt(match_table)
        tables[name] = match_table

    warnings = [*resolved.warnings, *latest.warnings]
    warnings += [warning for match in resolved.matches.values() for warning in match.plan.warnings]
    reads = [*_describe_reads(request, resolved, sources, snapshots, is_step=is_step)]
    warnings += await run_checks(request.node, *reads)
    for read in reads:
        if read.topic in latest.records:
            records, span = latest.records[read.topic], _cover_latest_tables(resolved, read.topic)
            warnings = await omit_replaced_faults(request.node, request.executor, read, records, span, warnings)
        if warnings:
            warnings = _omit_handled(resolved, read, warnings)
    warnings += await _check_changes(request, resolved, latest)
    for name in (*resolved.others, *resolved.schemas):
        if name not in tables:
            view = await ViewTable.open(request.node, statement.tables[name], resolved.schemas.get(name))
            tables[name] = view
            warnings += [warning for warning in await view.find_warnings() if warning not in warnings]

    request.executor.add_row_sources(tables.values())
    return OpenTables(by_name=tables, scans=scans, warnings=warnings)


def _omit_handled(
    resolved: ResolvedStatement, read: ReadDescription, warnings: Sequence[TopicWarning]
) -> list[TopicWarning]:
    """Omit the warnings about values that the statement accepts with TRY_CAST, or reads from an undeclared field."""
    statement = resolved.statement
    tables = [table for table, topic in statement.tables.items() if topic == read.topic]
    matches = [match for match in resolved.matches.values() if match.topic == read.topic]
    cast_only = frozenset(read.columns or ())
    if tables or not matches:
        cast_only = list_cast_only(statement, read.topic, cast_only)
    for match in matches:
        cast_only -= list_uncast_columns(match.plan, match.selection)
    warnings = omit_accepted(warnings, read.topic, read.columns, cast_only)

    if resolved.fields is None:
        return warnings
    paths = [field.path for table in tables for field in resolved.fields.get_fields(table).values()]
    return omit_read_spellings(warnings, read.topic, paths)


def _cover_latest_tables(resolved: ResolvedStatement, topic: str) -> TimeRange:
    """Return a time range that has all rows which the statement reads from a topic's `__latest`."""
    statement = resolved.statement
    spans = [resolved.filters.get_span(name) for name in statement.latest if statement.tables[name] == topic]
    return TimeRange(first_ms=min(span.first_ms for span in spans), end_ms=max(span.end_ms for span in spans))


def _apply_overlays(sources: OpenSources) -> dict[str, StreamSnapshot]:
    stored = dict(sources.snapshots)
    for topic, overlay in sources.overlays.items():
        if topic in stored:
            stored[topic] = overlay.apply(stored[topic])
    return stored


def _assign_snapshots(
    statement: Statement, stored: Mapping[str, StreamSnapshot], current: Mapping[str, StreamSnapshot]
) -> dict[str, StreamSnapshot]:
    """Return the snapshot that each table reads. One topic can have two, if `view` and `view.__current` are joined."""
    assigned: dict[str, StreamSnapshot] = {}
    for name, topic in statement.tables.items():
        if name in statement.current and topic in current:
            assigned[name] = current[topic]
        elif topic in stored:
            assigned[name] = stored[topic]
    return assigned


def _describe_reads(
    request: StatementRequest,
    resolved: ResolvedStatement,
    sources: OpenSources,
    snapshots_by_table: Mapping[str, StreamSnapshot],
    *,
    is_step: bool,
) -> Iterator[ReadDescription]:
    statement = resolved.statement
    for topic, snapshot in sources.snapshots.items():
        names = [name for name, table_topic in statement.tables.items() if table_topic == topic]
        # An overlay brings its own warnings, so each distinct snapshot of the topic is checked.
        assigned = [snapshots_by_table[name] for name in names if name in snapshots_by_table]
        for checked in {id(one): one for one in assigned}.values() or [snapshot]:
            yield ReadDescription(
                topic=topic,
                snapshot=checked,
                snapshot_span=sources.spans[topic],
                span=sources.spans[topic],
                columns=_list_used_attributes(resolved, topic, snapshot),
                trace_deciding_columns=partial(_trace_deciding_columns, request, resolved),
                reads_latest=any(name in statement.latest for name in names),
                reads_history=not names or any(name not in statement.latest for name in names),
                is_step=is_step,
            )


async def _trace_deciding_columns(
    request: StatementRequest, resolved: ResolvedStatement, find_inspector: FindInspector
) -> list[TopicWarning]:
    topics = {**resolved.statement.tables, **{name: match.topic for name, match in resolved.matches.items()}}
    found = {name: find_inspector(topic) for name, topic in topics.items()}
    inspectors = {name: inspector for name, inspector in found.items() if inspector is not None}
    warnings = await request.executor.run(lambda _: check_gap_uses(resolved.binding, resolved.filters, inspectors))
    for name, match in resolved.matches.items():
        if name in inspectors:
            columns = sorted({*list_used_columns(match.plan, match.selection), *match.query.by})
            warnings += inspectors[name].list_warnings(columns, match.selection.span, match.selection.conditions)
    return warnings


async def _check_changes(
    request: StatementRequest, resolved: ResolvedStatement, latest: LatestTables
) -> list[TopicWarning]:
    tables = {name: ChangedTable(inspector, resolved.schemas[name]) for name, inspector in latest.inspectors.items()}
    if not tables:
        return []
    return await request.executor.run(lambda _: check_change_uses(resolved.binding, resolved.filters, tables))


def _list_used_attributes(resolved: ResolvedStatement, topic: str, snapshot: StreamSnapshot) -> Collection[str] | None:
    """Return the attributes of a topic that the statement may use, or None if it may use all."""
    statement = resolved.statement
    used: set[str] = set()
    for match in resolved.matches.values():
        if match.topic == topic:
            used.update(list_used_columns(match.plan, match.selection))

    schema = snapshot.scan_plan.schema
    for table, read in statement.tables.items():
        if read != topic or table in resolved.matches:
            continue
        columns = statement.table_columns.get(table)
        if columns is None:
            return None
        if schema is not None:
            used.update(name for name in schema.attributes if name.lower() in columns)
    return used
