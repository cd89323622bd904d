"""REFRESH MATERIALIZED VIEW on the view's leader: a step that replaces written rows (docs/decisions/0161).

It runs the query over the events below the position's offsets, so the position stays true, and later events remain
stragglers. Ordinary steps first move those offsets past the events that the source had when the refresh began.
"""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple
from uuid import UUID

import pyarrow as pa
from msgspec.structs import replace

from oscompat.pinned_paths import format_cause
from sharding.api.materialized import Ranges, RefreshResult, ViewPosition
from sharding.api.widened_inputs import parse_note
from sharding.errors import (
    ChangedMeanwhileError,
    ClosingError,
    HandingOverError,
    IndexingError,
    NotLeaderError,
    ShardingError,
)
from sharding.services.stream_access import open_stream
from sharding.streams.materialized_warnings import list_view_warnings
from sharding.topics.configs import STEP_BYTES, get_int_config
from store.errors import InvalidQueryError, QueryTooLargeError, StoreError
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AggregateQuery, Function, Measure

from ...sql.syntax.errors import DuckDbError, SqlEndedError, SqlMissingError
from ..definition.pins import describe_failure
from ..errors import BlockedError, RefreshRejectedError, StaleSnapshotError
from ..lookbacks import find_input_span
from . import positions, refresh_rules
from .decisions import Action, decide
from .erased_rows import ErasedRows
from .positions import QueryFaults, SourceState, StragglerSearch
from .step import Step
from .step_context import REPAIR, StepContext
from .step_queries import StepQueries, StepRows

ATTEMPT_PAUSE_S: Final = 0.05
PREPARATION_S_MAX: Final = 120.0
"""The time for all that precedes the commit. The view's own steps wait meanwhile."""
OVERFLOWS_MAX: Final = 6
"""The number of times that a range is halved to find a shorter one whose rows fit."""


class _Replacement(NamedTuple):
    span: TimeRange
    position: ViewPosition
    batches: Sequence[memoryview] = ()


async def refresh_view(context: StepContext, topic_id: UUID, wanted: TimeRange) -> RefreshResult:
    """Raises: NotLeaderError and ClosingError, after which the rows may have been replaced."""
    deadline_s = asyncio.get_running_loop().time() + PREPARATION_S_MAX
    try:
        return RefreshResult(await _repeat_attempts(context, topic_id, wanted, deadline_s))
    except NotLeaderError, ClosingError:
        raise
    except BlockedError as error:
        cause = f"It is blocked. {error}"
    except TimeoutError:
        cause = (
            f"Its rows were not computed within {PREPARATION_S_MAX:g} s. Refresh a shorter range, or wait until the"
            " view has caught up with its source."
        )
    except (InvalidQueryError, QueryTooLargeError) as error:
        cause = f"Its query fails: {describe_failure(context.definition, error)}"
    except (
        RefreshRejectedError,
        ShardingError,
        StoreError,
        OSError,
        SqlEndedError,
        SqlMissingError,
        DuckDbError,
    ) as error:
        cause = format_cause(error)
    return RefreshResult(wanted, error=cause)


async def _repeat_attempts(context: StepContext, topic_id: UUID, wanted: TimeRange, deadline_s: float) -> TimeRange:
    node = context.node
    first_ends: Sequence[int] = ()
    async with asyncio.timeout_at(deadline_s):
        await context.writing.acquire()
    try:
        while asyncio.get_running_loop().time() < deadline_s:
            try:
                async with asyncio.timeout_at(deadline_s):
                    await node.materialized.catch_up()
                    view = await open_stream(node, node.topics.get_by_id(topic_id).name)
                    if node.materialized.list_definitions().get(view.topic.name) != context.definition:
                        raise RefreshRejectedError("It was replaced meanwhile. Repeat the statement.")
                    source = await open_stream(node, context.get_source().name)
                    refresh = _Refresh(context, view.topic, source)
                    first_ends = first_ends or await refresh.read_ends()
                    replacement = await refresh.prepare(wanted, first_ends)
                    if replacement is None:
                        await _run_step(Step(context, view.topic, source), context)
                if replacement is not None:
                    await refresh.commit(replacement)
                    return replacement.span
            except StaleSnapshotError, ChangedMeanwhileError, HandingOverError, IndexingError:
                pass  # Nothing was replaced, and the next attempt reads everything again.
            await asyncio.sleep(ATTEMPT_PAUSE_S)
        raise TimeoutError
    finally:
        context.writing.release()


async def _run_step(step: Step, context: StepContext) -> None:
    try:
        await step.run()
    except (InvalidQueryError, QueryTooLargeError) as error:
        raise BlockedError(f"The query fails: {describe_failure(context.definition, error)} {REPAIR}") from error


class _RefreshQueries(StepQueries):
    def _can_write_parts(self) -> bool:
        """All rows are in one entry, so those of a large millisecond are compressed like those of a window."""
        return False

    async def _select_rows(self, table: pa.Table, span: TimeRange) -> pa.Table:
        return await ErasedRows(self._context, self._view).omit(table, span)


class _Refresh(Step):
    """One attempt. It has the reads and the checks of a step, but does not move the position."""

    async def read_ends(self) -> Sequence[int]:
        return (await self._reader.read_ends()).offsets

    async def prepare(self, wanted: TimeRange, first_ends: Sequence[int]) -> _Replacement | None:
        """Compute the new rows, or return None if an ordinary step must come first."""
        await self._check_allowed()
        obstacle = self._store.find_refresh_obstacle(self._view.topic_id.bytes)
        if obstacle:
            raise RefreshRejectedError(obstacle)
        before = self.position
        source = await self._read_source()
        await self._check_lookups(source)
        is_running = decide(before, self._definition, source).action is Action.INSPECT
        if not is_running or before.partial_offsets or before.is_blocked:
            return None
        span = refresh_rules.choose_span(self._query, before, wanted)
        if span.is_empty:
            return _Replacement(span, before)

        # The marks are taken before the query, so a deletion during it marks the new rows again.
        position = self._store.mark_deletions(self._definition, before)
        position = positions.inherit_faults(position, self._query, source.upstream)
        await self._check_source(position, source, span)
        watermark = source.lookups.watermark
        if watermark.closed_ms < span.end_ms:
            raise RefreshRejectedError(
                f"The watermark of its lookup table {watermark.table!r} has not reached the end of the range. Refresh"
                " an earlier range, or follow waiting_for in information_schema.materialized_views."
            )
        if source.lookups.limit_ms < span.end_ms or await self._has_stragglers(span, first_ends, source):
            return None

        deleted_count = self._reader.deleted_count
        rows = await self._query_span(span)
        await self._reader.read_ends()
        if self._reader.deleted_count != deleted_count:
            raise StaleSnapshotError("A client deleted records of the source.")

        faults = [*rows.faults]
        if source.lookups.is_faulty or parse_note(self._query.template).uncorrected:
            faults.append(QueryFaults(span, mistyped_count=0))
        has_effect = (
            rows.batches or self._query.column_gaps or list_view_warnings(self._view.name, self._query, position, span)
        )
        if not has_effect and not await self._has_stored_rows(span):
            # A deletion would mark the views above, for example after a mistyped year.
            return _Replacement(TimeRange(first_ms=span.first_ms, end_ms=span.first_ms), before)
        position = positions.add_faults(refresh_rules.clear_faults(position, self._query, span), faults)
        position = positions.inherit_faults(position, self._query, source.upstream)
        # The steps have counted the events that a join drops.
        return _Replacement(span, replace(position, unmatched_count=before.unmatched_count), rows.batches)

    async def _has_stored_rows(self, span: TimeRange) -> bool:
        stream = await open_stream(self._context.node, self._view.name)
        result = await stream.aggregate(AggregateQuery(span=span, measures=[Measure(Function.COUNT)]))
        freshness = result.meta.freshness
        is_incomplete = bool(freshness.incomplete_splits or freshness.missing_partitions)
        return is_incomplete or any(result.table["count"].to_pylist())

    async def commit(self, replacement: _Replacement) -> None:
        if replacement.span.is_empty:
            return
        await self._commit(replacement.position, replacement.batches, replaced=replacement.span)
        try:
            # The ledger follows the log, so a refresh that fails leaves no entry. After a crash, a step adds it.
            await self._store.record_refreshes(self._view.topic_id.bytes)
        except (ShardingError, TimeoutError) as error:
            raise NotLeaderError(message=f"The rows are replaced, but the catalog is unavailable: {error}") from error

    async def _check_lookups(self, source: SourceState) -> None:
        if source.lookups.wait is not None:
            raise RefreshRejectedError(
                f"A lookup table is behind. {source.lookups.wait.message} Then repeat the statement."
            )
        await self._lookups.check()

    async def _check_source(self, position: ViewPosition, source: SourceState, span: TimeRange) -> None:
        deleted: Ranges = ()
        if self._reader.deleted_count:
            needed = find_input_span(self._query, span)
            # A split's own time range omits its placeholders, so all splits are searched.
            deleted = await self._reader.find_deleted(((needed.first_ms, needed.end_ms),), ALL_TIME)
        losses = refresh_rules.list_losses(self._query, position, source, deleted)
        cause = refresh_rules.explain_losses(self._view.name, self._definition, span, losses)
        cause = cause or refresh_rules.explain_marked_source(self._definition, span, source.upstream)
        if cause:
            raise RefreshRejectedError(cause)

    async def _has_stragglers(self, span: TimeRange, first_ends: Sequence[int], source: SourceState) -> bool:
        needed = find_input_span(self._query, span)
        search = StragglerSearch(needed, self.position.offsets, needed.first_ms)
        stragglers = await self._find_stragglers(search, [*map(min, first_ends, source.ends)])
        return bool(stragglers.event_count or stragglers.missed.count)

    async def _query_span(self, span: TimeRange) -> StepRows:
        """Query a range in the pieces that steps would take, because those can be checked for faulty values."""
        budget = self._context.budget
        offsets = self.position.offsets
        bytes_max = get_int_config(self._view.configs, STEP_BYTES)
        rows = StepRows()
        done_ms = span.first_ms
        overflow_count = 0
        while done_ms < span.end_ms:
            unwritten = replace(self.position, complete_before_ms=done_ms)
            queries = _RefreshQueries(self._context, self._view, self._source, self._reader, unwritten)
            width_ms = budget.width_ms
            piece = await queries.query_range(TimeRange(first_ms=done_ms, end_ms=span.end_ms), offsets, offsets)
            if piece is None:
                continue
            if rows.size_bytes + piece.rows.size_bytes <= bytes_max:
                rows = StepRows(rows.batches + piece.rows.batches, rows.faults + piece.rows.faults)
                done_ms = piece.end_ms
                continue
            overflow_count += 1
            if overflow_count > OVERFLOWS_MAX:
                raise RefreshRejectedError(
                    refresh_rules.explain_large_rows(self._view.name, self._query, span, done_ms, bytes_max)
                )
            budget.halve_range(TimeRange(first_ms=max(done_ms, piece.end_ms - width_ms), end_ms=piece.end_ms))
        return rows
