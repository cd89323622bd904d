"""Groups the small appends that many partitions receive independently into periodic *rounds* of commits.

A commit costs a sync, thread switches and messages to the followers, which together far exceed the cost of a small
batch. On a fast disk, group commit alone would combine such batches only once the node is out of CPU.

The busier the event loop is, the longer a round lasts. Clients that wait for responses would only be slowed down. They
show in *stalled* rounds, whose last part has no arrival, and each of those shortens the next rounds. If other clients
fill that part, `shorten_rounds` does so. Outside these rounds, `pipeline_pacer` decides.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterable
from typing import Final

from ..runtime.loop_load import LoopLoad
from .pipeline_pacer import PipelinePacer

ROUND_S_MIN: Final = 0.01
BUSY_ROUND_S: Final = 0.04
ROUND_STEP_S: Final = 0.002
QUIET_ITERATIONS: Final = 2
# A shard commits at once when its queue reaches one of these sizes.
HELD_BATCHES: Final = 32
HELD_BYTES: Final = 64 << 10
# A round for which no writer waits holds more, as long as its `bulk_bytes`, those in large batches, stay below that.
HELD_BATCHES_MAX: Final = 1_024
LARGE_BATCH_BYTES: Final = 7 << 10
# Rounds are used after a window with this many arrivals, for this many partitions.
WINDOW_S: Final = 0.25
ARRIVALS_MIN: Final = 40
PARTITIONS_MIN: Final = 12
# A round is stalled if its end was quiet for this many of its mean gaps between arrivals.
STALLED_GAPS: Final = 4
# Rounds are suspended after this many in a row were stalled.
STALLED_ROUNDS_MAX: Final = 12
SUSPENSION_S: Final = 5.0


class CommitPacer:
    """All shards of a node share one pacer, so that their syncs and messages coincide."""

    def __init__(self, load: LoopLoad) -> None:
        self._load = load
        self._round_s = ROUND_S_MIN
        self._pipelines = PipelinePacer()
        self._held: dict[Callable[[], None], None] = {}
        self._is_pacing = self._is_awaited = False
        self._window_end_s = self._begun_s = self._due_s = self._ended_s = self._overtime_s = self._arrived_s = 0.0
        self._arrival_count = self._batch_count = self._round_count = self._stalled_count = 0
        self._partitions: set[Hashable] = set()

    @property
    def is_busy(self) -> bool:
        """Whether small batches keep the event loop busy."""
        return self._is_pacing and self._overtime_s > 0

    def count_arrivals(
        self, propose: Callable[[], None], partitions: Iterable[Hashable], count: int, overlap_count: int
    ) -> None:
        """Count the batches that a shard has queued in this loop iteration. The counts are as in `PipelinePacer`."""
        self._arrived_s = now_s = asyncio.get_running_loop().time()
        if now_s >= self._window_end_s:
            # On a busy loop, independent batches arrive together. On an idle one, only those of one request do.
            arrival_count = self._batch_count if self._load.measure_pressure(now_s * 1e6) >= 1 else self._arrival_count
            is_busy = arrival_count >= ARRIVALS_MIN and len(self._partitions) >= PARTITIONS_MIN
            self._is_pacing = is_busy and now_s < self._window_end_s + WINDOW_S
            self._window_end_s, self._arrival_count, self._batch_count = now_s + WINDOW_S, 0, 0
            self._partitions.clear()
        self._arrival_count += 1
        self._round_count += 1
        self._batch_count += count
        if len(self._partitions) < PARTITIONS_MIN:
            self._partitions.update(partitions)
        if not self._is_pacing:
            self._pipelines.count_arrivals(propose, count, overlap_count)

    def hold(self, propose: Callable[[], None], count: int, size_bytes: int, bulk_bytes: int) -> bool:
        """Return whether a queue of this size waits, in which case `propose` is called at the end of the round."""
        is_small = count < HELD_BATCHES and size_bytes < HELD_BYTES
        if not self._is_pacing:
            return is_small and self._pipelines.is_holding(propose)
        if not is_small and (self._is_awaited or count >= HELD_BATCHES_MAX or bulk_bytes >= HELD_BYTES):
            return False
        if not self._held:
            now_s = (loop := asyncio.get_running_loop()).time()
            wanted_s = self._load.measure_pressure(now_s * 1e6) * BUSY_ROUND_S
            self._overtime_s = wanted_s - BUSY_ROUND_S
            self._round_s = max(ROUND_S_MIN, min(wanted_s, self._round_s))
            # The time since the last round ended was spent on its commits and fetches, and counts for this one.
            wait_s = max(ROUND_S_MIN, self._ended_s + self._round_s - now_s)
            self._begun_s, self._due_s, self._round_count = now_s, now_s + wait_s, 1
            loop.call_later(wait_s, self._on_due)
        self._held[propose] = None
        return True

    def shorten_rounds(self) -> None:
        """Let the rounds start again at their shortest, because a writer seems to wait for each response."""
        self._round_s, self._is_awaited = 0.0, True

    def _on_due(self) -> None:
        quiet_s, gap_s = self._due_s - self._arrived_s, (self._arrived_s - self._begun_s) / self._round_count
        if quiet_s > max(ROUND_S_MIN / 3, STALLED_GAPS * gap_s):
            self._stalled_count += 1
            self._round_s -= quiet_s / 2
        else:
            self._stalled_count = 0
            self._round_s += ROUND_STEP_S
        if self._stalled_count >= STALLED_ROUNDS_MAX:
            self._is_pacing, self._stalled_count, self._window_end_s = False, 0, self._due_s + SUSPENSION_S
        self._end_when_drained(self._round_count, 0)

    def _end_when_drained(self, round_count: int, quiet_count: int) -> None:
        """End the round once `QUIET_ITERATIONS` of the loop had no arrival, so that a backlog is committed whole."""
        loop, quiet_count = asyncio.get_running_loop(), quiet_count + 1 if round_count == self._round_count else 0
        if quiet_count <= QUIET_ITERATIONS and not self._is_awaited and loop.time() < self._due_s + self._overtime_s:
            loop.call_soon(self._end_when_drained, self._round_count, quiet_count)
            return
        held, self._held, self._ended_s, self._is_awaited = self._held, {}, loop.time(), False
        for propose in held:
            propose()
