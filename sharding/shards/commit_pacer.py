"""Groups the small appends that many partitions receive independently into periodic *rounds* of commits.

A commit costs a sync, thread switches and messages to the followers, which together far exceed the cost of a small
batch. On a fast disk, group commit alone would combine such batches only once the node is out of CPU.

Clients that wait for each response would only be slowed down. They show in rounds whose last part has no arrival,
unless other clients fill that part. Each of their requests then takes one round. Outside these rounds,
`pipeline_pacer` decides.
"""

import asyncio
from collections.abc import Callable, Hashable
from typing import Final

from .pipeline_pacer import PipelinePacer

ROUND_S: Final = 0.01
# A shard commits at once when its queue reaches one of these sizes.
HELD_BATCHES_MAX: Final = 32
HELD_BYTES_MAX: Final = 64 << 10
# Rounds are used after a window with this many arrivals, for this many partitions.
WINDOW_S: Final = 0.25
ARRIVALS_MIN: Final = 40
PARTITIONS_MIN: Final = 12
# Rounds are suspended after this many in a row had no arrival in their last third.
STALLED_ROUNDS_MAX: Final = 12
SUSPENSION_S: Final = 5.0


class CommitPacer:
    """All shards of a node share one pacer, so that their syncs and messages coincide."""

    def __init__(self) -> None:
        self.pipelines = PipelinePacer()
        self._held: dict[Callable[[], None], None] = {}
        self._is_pacing = False
        self._window_end_s = self._round_end_s = self._arrived_s = 0.0
        self._arrival_count = self._stalled_count = 0
        self._partitions: set[Hashable] = set()

    def hold(self, propose: Callable[[], None], partition: Hashable) -> bool:
        """Count an arrival. Return True if `propose` will be called at the end of the round, and False to do it now."""
        loop = asyncio.get_running_loop()
        self._arrived_s = now_s = loop.time()
        if now_s >= self._window_end_s:
            is_busy = self._arrival_count >= ARRIVALS_MIN and len(self._partitions) >= PARTITIONS_MIN
            self._is_pacing = is_busy and now_s < self._window_end_s + WINDOW_S
            self._window_end_s, self._arrival_count = now_s + WINDOW_S, 0
            self._partitions.clear()
        self._arrival_count += 1
        if len(self._partitions) < PARTITIONS_MIN:
            self._partitions.add(partition)
        if not self._is_pacing:
            return self.pipelines.is_holding(propose)
        if not self._held:
            self._round_end_s = now_s + ROUND_S
            loop.call_later(ROUND_S, self._end_round)
        self._held[propose] = None
        return True

    def _end_round(self) -> None:
        self._stalled_count = self._stalled_count + 1 if self._arrived_s < self._round_end_s - ROUND_S / 3 else 0
        if self._stalled_count >= STALLED_ROUNDS_MAX:
            self._is_pacing, self._stalled_count, self._window_end_s = False, 0, self._round_end_s + SUSPENSION_S
        held, self._held = self._held, {}
        for propose in held:
            propose()
