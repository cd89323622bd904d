"""Repeats the steps of one materialized view on its leader, and reports why it is blocked."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final
from uuid import UUID

from oscompat.futures import wait_shielded
from oscompat.pinned_paths import format_cause, get_logger
from raft.errors import RaftError
from raft.tasks import start_task
from sharding.api.materialized import CHANGING
from sharding.api.streams import StreamApi, WatermarkDescription
from sharding.api.time_grids import find_window_end
from sharding.errors import IndexingError, ShardingError
from sharding.services.lookup_watermarks import TableWatermark
from sharding.services.stream_access import open_stream
from sharding.shards.watermark_rules import TickRule
from sharding.topics.configs import is_restoring
from store.errors import InvalidQueryError, QueryTooLargeError, StoreError

from ...sql.syntax.errors import DuckDbError, SqlEndedError, SqlMissingError
from ..definition.pins import describe_failure, has_widened_view
from ..definition.replacements import follow_widening
from ..errors import BlockedError, StaleSnapshotError, WidenedError
from .positions import block
from .step import Step
from .step_context import REPAIR, StepContext

STEP_INTERVAL_S: Final = 0.8
"""Less than a second, so that windows of one second make up for a delay."""
CHECK_INTERVAL_S: Final = 0.2
POLL_S: Final = 5.0
"""The longest wait before the source is checked for stragglers, and before a failed step is repeated."""
POLLS_MAX: Final = 6
"""A step follows this many checks in any case, because not every stream counts its late events."""
REST_FACTOR: Final = 4
"""Unless it is catching up, a materialized view takes at most one in this many seconds of the node's turns."""
RETRY_S_MIN: Final = 0.02
PATIENCE_S: Final = 10.0
"""How long errors such as an election may last before the materialized view counts as blocked."""
_PASSING_ERRORS: Final = (ShardingError, StoreError, RaftError, OSError, StaleSnapshotError, SqlEndedError, DuckDbError)

logger = get_logger(__name__)


class ViewRunner:
    """Runs one version of a definition. It needs no recovery, because the committed position is its only state."""

    def __init__(self, context: StepContext, topic_id: UUID, name: str, now_ms: Callable[[], int]) -> None:
        self._context = context
        self._topic_id = topic_id
        self._name = name
        self._now_ms = now_ms
        self._error = ""

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        retry_s, healthy_s = RETRY_S_MIN, loop.time()
        while True:
            try:
                await self._step_and_wait()
            except IndexingError:
                self._report("")
                retry_s, healthy_s = STEP_INTERVAL_S, loop.time()
            except (BlockedError, SqlMissingError) as error:
                if not self._is_changing(error) or loop.time() - healthy_s >= PATIENCE_S:
                    self._report(str(error))
            except (InvalidQueryError, QueryTooLargeError) as error:
                self._report(f"The query fails: {describe_failure(self._context.definition, error)} {REPAIR}")
            except _PASSING_ERRORS as error:
                if loop.time() - healthy_s >= PATIENCE_S:
                    self._report(format_cause(error))
            except Exception:
                self._report("A step has failed unexpectedly. See the log of the materialized view's leader.")
                raise
            else:
                retry_s, healthy_s = RETRY_S_MIN, loop.time()
                continue
            if self._error:
                with suppress(ShardingError):
                    await self._mark_blocked()
            await asyncio.sleep(max(retry_s, REST_FACTOR * self._context.busy_s))
            retry_s = min(2 * retry_s, POLL_S)

    def _is_changing(self, error: Exception) -> bool:
        """Return whether a replacement that is under way, of this view or of its cascade, will end the error."""
        if isinstance(error, WidenedError) or str(error) == CHANGING:
            return True
        return has_widened_view(self._context.node, self._context.definition)

    async def _step_and_wait(self) -> None:
        loop, node = asyncio.get_running_loop(), self._context.node
        started_s, self._context.busy_s = loop.time(), 0
        async with self._context.writing:
            # An earlier leader may have stopped between a refresh and its entry in the ledger.
            await node.materialized.record_refreshes(self._topic_id.bytes)
        source = await open_stream(node, self._context.get_source().name)
        view = await open_stream(node, self._name)
        if view.topic.topic_id != self._topic_id:
            raise StaleSnapshotError("The materialized view was dropped.")
        seen = self._sample_changes(_find_watermark(source))
        try:
            async with self._context.writing:
                step = Step(self._context, view.topic, source)
                is_behind = await step.run()
        except WidenedError as error:
            if await self._follow_widening():
                raise StaleSnapshotError("The definition has been replaced.") from error
            raise
        # A step that has only reduced its budget has not shown that the error is gone.
        self._report(self._error if is_behind and not step.has_committed else "")
        interval_s = 0.0
        if step.is_held and step.awaited is None and not is_behind:
            interval_s = max(STEP_INTERVAL_S, REST_FACTOR * self._context.busy_s)  # A mirror announces no progress.
        elif not is_behind:
            if step.awaited is None:
                await self._wait_for_source(source, step, seen)
            else:
                await self._wait_for_table(step.awaited, source, step, seen)
            interval_s = max(
                STEP_INTERVAL_S if step.has_committed else CHECK_INTERVAL_S, REST_FACTOR * self._context.busy_s
            )
        await asyncio.sleep(max(0, started_s + interval_s - loop.time()))

    async def _follow_widening(self) -> bool:
        """Replace the definition in a task of its own, because the first commit of that cancels this runner."""
        context = self._context
        work = follow_widening(context.node, context.sql, self._name, context.definition)
        return await wait_shielded(context.tasks.add(start_task("widen materialized view", work)))

    async def _wait_for_source(self, source: StreamApi, step: Step, seen: object) -> None:
        """Wait until a step may have work, without the snapshot that would make the source index its new events.

        This counts as a reader of the watermark only once the clock allows that to close a window.
        """
        loop, definition, tick = asyncio.get_running_loop(), self._context.definition, step.tick
        if not step.position.has_started or source.topic.is_materialized:
            await source.wait_for_tick(tick, POLL_S)
            return
        needed_ms = find_window_end(definition.query.grid, step.position.complete_before_ms) + definition.delay_ms - 1
        ahead_ms, deadline_s = TickRule.from_configs(source.topic.configs).ahead_ms, loop.time() + POLLS_MAX * POLL_S
        while loop.time() < deadline_s:
            if ahead_ms is not None and (early_ms := needed_ms - ahead_ms - self._now_ms()) > 0:
                await asyncio.sleep(min(early_ms / 1_000, POLL_S))
            else:
                await source.wait_for_tick(tick, POLL_S)
            if (found := _find_watermark(source)) is None or self._sample_changes(found) != seen:
                return
            if found.watermark_ms is None or found.watermark_ms >= needed_ms:
                return
            tick = found.tick

    async def _wait_for_table(self, awaited: TableWatermark, source: StreamApi, step: Step, seen: object) -> None:
        """Wait as a reader of a lookup table's watermark, until that may allow the next window.

        A source that has changed is checked every `POLL_S`, for its stragglers and for its distance from the table.
        """
        loop = asyncio.get_running_loop()
        table = await open_stream(self._context.node, awaited.table)
        if not step.position.has_started or table.topic.is_materialized:
            await table.wait_for_tick(awaited.tick, POLL_S)
            return
        needed_ms = find_window_end(self._context.definition.query.grid, step.position.complete_before_ms) - 1
        tick = awaited.tick
        for _ in range(POLLS_MAX):
            poll_s = loop.time() + POLL_S
            while loop.time() < poll_s and await table.wait_for_tick(tick, poll_s - loop.time()):
                found = _find_watermark(table)
                if found is None or found.watermark_ms is None or found.watermark_ms >= needed_ms:
                    return
                tick = found.tick
            found = _find_watermark(source)
            if found is None or found.tick != step.tick or self._sample_changes(found) != seen:
                return

    def _sample_changes(self, watermark: WatermarkDescription | None) -> object:
        """Return a value that changes with late events, the ACLs, and the settings and deletions of its inputs."""
        node = self._context.node
        topics = [*map(node.topics.find, self._context.definition.topics)]
        deletions = [node.erasures.get_deletion_number(topic.topic_id.bytes) for topic in topics if topic is not None]
        return watermark and watermark.late_count, node.access.acl_change_count, topics, deletions

    async def _mark_blocked(self) -> None:
        node = self._context.node
        writer = node.materialized.open_step(self._topic_id.bytes, self._context.definition)
        # A restore sets the position itself.
        if not writer.position.is_blocked and not is_restoring(node.topics.get_by_id(self._topic_id).configs):
            await writer.commit((), block(writer.position))

    def _report(self, error: str) -> None:
        if error and not self._error:
            # The error may quote the source's values, which an erasure could not remove from a log.
            logger.warning("Materialized view %s is blocked. See information_schema.materialized_views.", self._name)
        elif self._error and not error:
            logger.info("Materialized view %s is running again.", self._name)
        self._error = error
        self._context.node.materialized.report(self._topic_id.bytes, error, self._context.lag_ms)


def _find_watermark(source: StreamApi) -> WatermarkDescription | None:
    """Return None unless this node has the whole source."""
    try:
        return source.watermark()
    except ShardingError:
        return None
