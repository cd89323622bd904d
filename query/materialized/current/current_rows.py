"""Computes the rows of `view.__current` that a materialized view has not written (docs/decisions/0120).

The position is read first, and divides the source's events: the stored rows have those that it covers, and the queries
of a step, run as the reader, supply the others. In a cascade, they read the current rows of the view below.
`late_events.py` finds the written windows that lack events, and `corrections.py` says which may be computed again.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import anyio
from msgspec.structs import replace

from sharding.access.interfaces import Requester
from sharding.api.consistency import Finality
from sharding.api.materialized import QueryKind, Ranges, StepQuery, Tally, ViewPosition, ViewStatus
from sharding.api.node import NodeApi
from sharding.api.range_sets import (
    cover_span,
    intersect_ranges,
    round_up,
    since,
    subtract_ranges,
    unite_ranges,
)
from sharding.api.streams import StreamSnapshot
from sharding.api.time_grids import END_MS
from sharding.errors import NotLeaderError
from sharding.services.lookup_states import LookupState, read_lookup_state
from sharding.services.stream_access import open_stream
from sharding.streams.materialized_warnings import (
    list_view_warnings,
    list_widening_warnings,
    warn_of_far_events,
    warn_of_lagging_table,
)
from store.errors import InvalidQueryError, SourceChangedError
from store.index.selected_source import RangeSelection
from store.index.time_index import OFFSET_MAX, IndexSnapshot
from store.inspection.topic_warnings import TopicWarning
from store.model.events import ALL_TIME, TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, TimeRange

from ...snapshots import release_snapshots, take_snapshots
from ...sql.binding.overlays import Overlay, SelectedEvents, SnapshotChange
from ...sql.service import SqlService
from ...sql.sources.latest_tables import EXPIRED
from ..definition.pins import describe_failure, find_source_change
from ..definition.stored_meanings import find_wrong_meaning
from ..errors import BlockedError, StaleSnapshotError
from ..lookbacks import find_input_span, find_inputs
from ..step_sql import format_range_query, format_straggler_query, read_zone
from ..steps.inputs import identify_inputs
from ..steps.lookups import LookupGuard, find_lookup_change
from ..steps.positions import find_unchanged_ms, mark_incomplete
from ..steps.source_reader import SourceReader, get_bounds
from ..steps.step_planner import find_usable_range
from .computed_rows import ComputedRows, build_index
from .corrections import PinnedTable, RowCheck
from .late_events import LateEvents, SourceRanges, find_late_events, locate_written_events
from .widening_waits import wait_for_widening

ATTEMPTS_MAX: Final = 3
CATCH_UP_S: Final = 2.0


async def compute_current(
    node: NodeApi, sql: SqlService, name: str, span: TimeRange, requester: Requester | None
) -> Overlay:
    """Return the overlay for the rows of a time range. Raises: the errors of a query."""
    for _ in range(ATTEMPTS_MAX):
        await wait_for_widening(node, name)
        with suppress(StaleSnapshotError):
            return (await _Computation(node, sql, name, span, requester).run()).overlay
    raise SourceChangedError(f"The source of the materialized view {name!r} is changing or partly unavailable. Retry.")


class _CurrentRows(NamedTuple):
    overlay: Overlay
    position: ViewPosition
    """The view's position, with the faults that the current rows still have."""


class _Corrections(NamedTuple):
    position: ViewPosition
    replaced: Ranges = ()
    """The written times that were computed again."""
    late: Ranges = ()
    """The written times with further rows."""


class _Computation:
    """One attempt at the current rows of one view."""

    def __init__(self, node: NodeApi, sql: SqlService, name: str, span: TimeRange, requester: Requester | None) -> None:
        self._node = node
        self._sql = sql
        self._requester = requester
        self._view = node.topics.get(name)
        self._definition = node.materialized.list_definitions()[name]
        self._query = self._definition.query
        self._is_window = self._query.kind is QueryKind.WINDOW
        grid = self._query.grid
        self._wants_far_times = span.end_ms > END_MS
        self._span = TimeRange(first_ms=round_up(grid, span.first_ms), end_ms=round_up(grid, span.end_ms))
        self._wanted = unite_ranges([(self._span.first_ms, self._span.end_ms)])
        assert self._view.schema is not None, "A materialized view always has a schema."
        self._schema = self._view.schema
        self._rows = ComputedRows(name, self._query, self._schema)
        self._warnings: list[TopicWarning] = []

    async def run(self) -> _CurrentRows:
        view = self._view
        store = self._node.materialized
        status = await store.fetch_status(view.topic_id.bytes)
        is_blocked = await self._is_blocked(status.position)
        # A deletion may have returned on another node. Like the stored rows, these do not need the catalog's leader.
        with suppress(NotLeaderError), anyio.move_on_after(CATCH_UP_S):
            await store.catch_up()
        position = store.mark_deletions(self._definition, status.position)
        position = replace(position, is_blocked=is_blocked, is_catching_up=False)
        corrections = _Corrections(position) if is_blocked else await self._compute(status, position)
        computed, position = await self._rows.run(lambda: self._index_rows(corrections.position))

        is_replaced = store.list_definitions().get(view.name) != self._definition
        if is_replaced or await self._is_blocked(status.position) != is_blocked:
            raise StaleSnapshotError("The materialized view or its source has changed.")

        unwritten_ms = position.complete_before_ms
        if is_blocked and position.partial_offsets:
            unwritten_ms += 1  # Nothing replaces the written part of this millisecond.
        replaced = unite_ranges(corrections.replaced + since(unwritten_ms))
        warnings = self._list_warnings(position)
        check = partial(self._check_unrefreshed, status.position)
        overlay = Overlay(view, _get_end_offset(status), replaced, computed, corrections.late, warnings, check)
        return _CurrentRows(overlay, position)

    async def _check_unrefreshed(self, position: ViewPosition) -> None:
        status = await self._node.materialized.fetch_status(self._view.topic_id.bytes)
        if status.position.refresh_count != position.refresh_count:
            raise SourceChangedError(
                f"The materialized view {self._view.name!r} was refreshed during the query. Retry."
            )

    async def _is_blocked(self, position: ViewPosition) -> bool:
        """Return whether the query has lost its meaning or its input, whoever runs it."""
        definition = self._definition
        source = self._node.topics.find(definition.source)
        if definition.suspension or source is None or source.topic_id.bytes != definition.source_id:
            return True
        if find_source_change(definition, source) or find_lookup_change(self._node, definition):
            return True
        if await find_wrong_meaning(self._node, self._sql, definition) is not None:
            return True
        try:
            await LookupGuard(self._node, definition, position).check()
        except BlockedError:
            return True
        return False

    async def _compute(self, status: ViewStatus, position: ViewPosition) -> _Corrections:
        """Run the queries for the unwritten time and for the late events."""
        definition = self._definition
        store = self._node.materialized
        source = await open_stream(self._node, definition.source)
        # For the kind WINDOW, the reader only notes the times of stragglers, however many there are.
        reader = SourceReader(source, replace(self._query, kind=QueryKind.WINDOW))
        expired_ms = store.get_expired_ms(definition.source_id)
        lookups = await read_lookup_state(self._node, self._view.name, definition, status.position)

        below = None
        if source.topic.is_materialized:
            below = await self._compute_source()
            position = _inherit_restores(position, self._query, below.position)
        elif self._wants_far_times and await reader.find_first_ms(TimeRange(first_ms=END_MS)) < TIMESTAMP_MS_MAX:
            self._warnings.append(warn_of_far_events(self._view.name))

        whole = self._find_whole_ranges(expired_ms, below)
        unwritten = intersect_ranges(self._wanted, since(round_up(self._query.grid, position.complete_before_ms)))
        position = self._record_losses(position, unwritten, whole, expired_ms)
        if self._is_window:
            unwritten = intersect_ranges(unwritten, whole)

        written = subtract_ranges(self._wanted, since(position.complete_before_ms))
        kept_ms = store.get_expired_ms(self._view.topic_id.bytes) + 1
        source_overlay = None if below is None else below.overlay
        late = await find_late_events(
            reader, definition, position, SourceRanges(written, whole, kept_ms), source_overlay
        )
        deleted_count = reader.deleted_count

        replaced = await self._query_ranges(status, unwritten, late.recomputable, source_overlay)
        await self._query_stragglers(position, late, source_overlay)
        self._check_lookups(lookups, unwritten, has_late_events=bool(replaced or late.addable))

        if replaced:
            await reader.read_ends()
            if reader.deleted_count != deleted_count:
                raise StaleSnapshotError("A client deleted records of the source.")
        if store.get_expired_ms(definition.source_id) != expired_ms:
            raise StaleSnapshotError("Retention removed events of the source.")
        return _Corrections(_keep_uncorrected(position, late, replaced), replaced, late.addable)

    # The state of the source

    async def _compute_source(self) -> _CurrentRows:
        end_ms = TIMESTAMP_MS_MAX if self._wants_far_times else self._span.end_ms
        span = find_input_span(self._query, TimeRange(first_ms=self._span.first_ms, end_ms=end_ms))
        below = await _Computation(self._node, self._sql, self._definition.source, span, self._requester).run()
        self._warnings += below.overlay.warnings or ()
        return below

    def _find_whole_ranges(self, expired_ms: int, below: _CurrentRows | None) -> Ranges:
        """Return the times for whose rows the source has all events: those before its gaps, and those after them."""
        upstream = None if below is None else below.position
        spans = [
            find_usable_range(self._query, time_ms, expired_ms, upstream)
            for time_ms in (TIMESTAMP_MS_MIN, TIMESTAMP_MS_MAX)
        ]
        return unite_ranges((span.first_ms, span.end_ms) for span in spans)

    def _record_losses(self, position: ViewPosition, unwritten: Ranges, whole: Ranges, expired_ms: int) -> ViewPosition:
        if self._is_window and (position.is_restored or position.resumed_offsets):
            # No step has found yet where the lost events end. Unlike a gap, these rows serve the next view.
            position = replace(position, incomplete=_extend(position.incomplete, 1, unwritten))
        # History that had expired before the creation is no gap.
        if position.has_started or expired_ms > self._definition.expired_ms:
            position = replace(position, gaps=_extend(position.gaps, 1, subtract_ranges(unwritten, whole)))
        return position

    # The queries

    async def _query_ranges(
        self, status: ViewStatus, unwritten: Ranges, recomputable: Ranges, below: Overlay | None
    ) -> Ranges:
        """Compute the unwritten time, and the outdated windows that late events alone change. Return the latter."""
        if not recomputable:
            await self._query_unwritten(unwritten, below)
            return ()

        # The test and the rows must have the same tables, however often those change.
        names = self._definition.topics[1:]
        snapshots = await take_snapshots(self._node, dict.fromkeys(names, ALL_TIME), Finality.IF_PASSED)
        try:
            replaced = await self._confirm(status, recomputable, snapshots)
            selected = replaced
            if names:
                # Each query with a lookup takes DuckDB a while, whereas the store may have summaries for the others.
                selected = unite_ranges(replaced + unwritten)
            else:
                await self._query_unwritten(unwritten, below)
            if selected:
                inputs = find_inputs(self._query, selected)
                overlays: dict[str, SnapshotChange] = {name: PinnedTable(snapshots[name]) for name in names}
                overlays[self._definition.source] = SelectedEvents(RangeSelection(inputs), below)
                # The events of hopping windows also give parts of the windows between the selected ones.
                await self._run_query(format_range_query(self._query, cover_span(selected)), overlays, selected)
            return replaced
        finally:
            release_snapshots(snapshots.values())

    async def _confirm(self, status: ViewStatus, ranges: Ranges, tables: Mapping[str, StreamSnapshot]) -> Ranges:
        """Return the written ranges in which today's query and tables give the rows that they gave."""
        definition = self._definition
        bounds = [get_bounds(lookup.topic_id, tables[lookup.name]) for lookup in definition.lookups]
        inputs = identify_inputs(self._node, self._view.name, definition, bounds)
        unchanged = since(round_up(self._query.grid, find_unchanged_ms(status.position, inputs)))
        check = RowCheck(
            sql=self._sql,
            requester=self._requester,
            view=self._view,
            end_offset=_get_end_offset(status),
            query=self._query,
            source=definition.source,
            tables={name: PinnedTable(snapshot) for name, snapshot in tables.items()},
        )
        confirmed = await check.confirm(subtract_ranges(ranges, unchanged), locate_written_events(status.position))
        return unite_ranges(confirmed + intersect_ranges(ranges, unchanged))

    async def _query_unwritten(self, unwritten: Ranges, below: Overlay | None) -> None:
        overlays = {} if below is None else {self._definition.source: below}
        for first_ms, end_ms in unwritten:
            await self._run_query(
                format_range_query(self._query, TimeRange(first_ms=first_ms, end_ms=end_ms)), overlays
            )

    async def _query_stragglers(self, position: ViewPosition, late: LateEvents, below: Overlay | None) -> None:
        if not late.addable:
            return
        ends = [OFFSET_MAX] * late.partition_count
        text = format_straggler_query(self._query, cover_span(late.addable), position.offsets, ends)
        await self._run_query(text, {self._definition.source: SelectedEvents(RangeSelection(late.addable), below)})

    async def _run_query(self, text: str, overlays: Mapping[str, SnapshotChange], wanted: Ranges | None = None) -> None:
        zone = read_zone(self._query)
        try:
            result = await self._sql.query(text, (), self._requester, step_zone=zone, overlays=overlays)
        except InvalidQueryError as error:
            cause = describe_failure(self._definition, error)
            raise InvalidQueryError(f"The query of the materialized view {self._view.name!r} fails: {cause}") from error
        self._warnings += result.meta.warnings
        await self._rows.add(result, wanted=wanted)

    # The result

    def _check_lookups(self, lookups: LookupState, unwritten: Ranges, *, has_late_events: bool) -> None:
        """Warn if a step would wait instead of computing some of these rows."""
        end_ms = max((end_ms for _, end_ms in unwritten), default=TIMESTAMP_MS_MIN)
        table = lookups.find_lagging_table(end_ms, has_late_events=has_late_events)
        if table is not None:
            self._warnings.append(warn_of_lagging_table(self._view.name, table))

    def _index_rows(self, position: ViewPosition) -> tuple[Sequence[IndexSnapshot], ViewPosition]:
        """Return the computed rows, and the position with their faults. Blocks."""
        rows = self._rows.convert()
        if rows is None:
            return [], position
        non_finite = position.non_finite.add(rows.non_finite_count, rows.times[0], rows.times[-1] + 1)
        return [build_index(rows, self._schema)], replace(position, non_finite=non_finite)

    def _list_warnings(self, position: ViewPosition) -> list[TopicWarning]:
        name = self._view.name
        found = list_widening_warnings(name, self._query.template, position, self._span)
        found += [*list_view_warnings(name, self._query, position, self._span), *self._warnings]
        by_message = {warning.message: warning for warning in found if _concerns_reader(warning)}
        return [*by_message.values()]


def _get_end_offset(status: ViewStatus) -> int:
    assert status.end_offset is not None, "A status that was fetched from the leader has an end offset."
    return status.end_offset


def _concerns_reader(warning: TopicWarning) -> bool:
    """Return whether a warning about an input is also one about the current rows."""
    if warning.cause == EXPIRED:
        return False  # The view is blocked if a lookup table has really lost keys.
    # Other advice, such as a faster way to query the source, is for the view's owner.
    return warning.affects_result or warning.problem in {"blocked", "catching_up"}


def _inherit_restores(position: ViewPosition, query: StepQuery, upstream: ViewPosition) -> ViewPosition:
    position = mark_incomplete(position, query, upstream.incomplete)
    if upstream.is_restored or upstream.resumed_offsets:
        return replace(position, is_restored=True)
    return position


def _keep_uncorrected(position: ViewPosition, late: LateEvents, replaced: Ranges) -> ViewPosition:
    """Reduce the missed events of a position to those that the current rows still lack."""
    missed = subtract_ranges(unite_ranges(late.outdated + late.missed), replaced)
    # Where rows can be computed again, the view below reports what it still lacks.
    inherited = subtract_ranges(((position.inherited.first_ms, position.inherited.end_ms),), late.intact)
    if not late.missed_count:
        inherited = unite_ranges(inherited + missed)
    return replace(
        position,
        missed=_extend(Tally(), late.missed_count, missed),
        missed_ranges=missed,
        inherited=_extend(Tally(), position.inherited.count or 1, inherited),
    )


def _extend(tally: Tally, count: int, ranges: Ranges) -> Tally:
    return tally.add(count, ranges[0][0], ranges[-1][1]) if ranges else tally
