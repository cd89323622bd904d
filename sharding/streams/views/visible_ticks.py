"""Decides which ticks a view partition may serve, so that its high watermark never falls after a leader change.

A view partition is served by the leader of its own partition's shard, but its ticks come from partition 0's shard. A
deposed leader that has not noticed yet may therefore learn of ticks that its successor has not seen. Two rules prevent
it from serving them:

- A leader serves a tick only after a read barrier on *its own* shard that started after the tick was emitted locally.
  This proves that no other node led that shard when the barrier started.
- A new leader serves nothing until it has passed a read barrier on *partition 0's* shard and emitted the last tick that
  it saw then.

Every tick that a predecessor served was thus committed before the successor's barrier started. The leader of partition
0's shard needs no barrier, because the ticks are in its own log. Neither does a shard with a single replica.

On a node that has only a part of the stream, a new leader also passes a barrier on the catalog. A node with an outdated
catalog could have counted a published split's events after retention or an erasure had removed some.
"""

import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

import anyio

from store.index.tick_emission import Ledger

from ...errors import ShardingError
from ...shards.read_barriers import wait_for_barrier
from ...shards.shard import Shard
from ..local_topics import LocalTopic, LocalTopics

RETRY_S = 0.05


@dataclass(slots=True)
class _Leadership:
    """The state of one topic on one led shard in one term. Tick `number` is served once it has reached `after`."""

    term: int
    after: int | None = None
    number: int = -1


class VisibleTicks:
    """Tracks the last tick that each led shard may serve, with one task per topic and shard that needs a barrier."""

    def __init__(
        self,
        topics: LocalTopics,
        confirm_remote_ticks: Callable[[LocalTopic], Awaitable[int]],
        *,
        logger: logging.Logger,
    ) -> None:
        self._topics = topics
        self._logger = logger
        self._leaderships: dict[tuple[bytes, int], _Leadership] = {}
        self._confirming: set[tuple[bytes, int]] = set()
        # Shards that need a barrier. Callbacks cannot start tasks, so they queue the shards for `run`.
        self._due: deque[tuple[tuple[bytes, int], Shard]] = deque()
        # Passes a barrier on a remote partition 0, and returns the number of its last tick (`spread.mirror`).
        self._confirm_remote_ticks = confirm_remote_ticks
        self._wake = anyio.Event()

    async def run(self) -> None:
        """Run the queued read barriers until cancelled."""
        self._due.clear()
        self._confirming.clear()
        for topic_id in {topic_id for topic_id, _ in self._leaderships}:
            self.advance(topic_id)
        async with anyio.create_task_group() as tasks:
            while True:
                self._wake = anyio.Event()
                while self._due:
                    tasks.start_soon(self._confirm, *self._due.popleft())
                await self._wake.wait()

    def find_last_visible(self, topic_id: bytes, shard: Shard) -> int | None:
        """Return the last tick that the topic's views on this shard may serve, or None if they cannot serve yet."""
        leadership = self._leaderships.get((topic_id, shard.shard_id))
        if leadership is None or not shard.is_leader or leadership.term != shard.term or leadership.after is None:
            return None
        return leadership.number if leadership.number >= leadership.after else None

    def forget(self, topic_id: bytes) -> None:
        """Drop the state of a topic that was deleted, or whose live index is being rebuilt."""
        for key in [key for key in self._leaderships if key[0] == topic_id]:
            del self._leaderships[key]

    def advance(self, topic_id: bytes) -> None:
        """Make newly emitted ticks visible, immediately or after a barrier. Also call this after gaining leadership."""
        if (ledger := self._find_ledger(topic_id)) is None:
            return
        local = self._topics.by_id.get(topic_id)
        assert local is not None, "A topic with a ledger has no local state."
        for shard in self._topics.list_local_shards(local.topic):
            if not shard.is_leader:
                continue
            key = topic_id, shard.shard_id
            leadership = self._leaderships.get(key)
            if leadership is None or leadership.term != shard.term:
                leadership = self._leaderships[key] = _Leadership(shard.term)
            needs_no_barrier = shard.shard_id == local.topic.shards[0] or self._topics.has_one_replica(shard)
            if needs_no_barrier and leadership.after is None and not local.live.remote:
                with suppress(ShardingError):  # Partition 0 is leaving this node.
                    leadership.after = self._topics.last_tick(local.topic).number
            if needs_no_barrier and leadership.after is not None:
                self._expose(leadership, ledger)
            elif leadership.number < ledger.last.number or leadership.after is None:
                self._confirm_soon(key, shard)

    def _expose(self, leadership: _Leadership, ledger: Ledger) -> None:
        leadership.number = max(leadership.number, ledger.last.number)

    def _confirm_soon(self, key: tuple[bytes, int], shard: Shard) -> None:
        if key not in self._confirming:
            self._confirming.add(key)
            self._due.append((key, shard))
            self._wake.set()

    async def _confirm(self, key: tuple[bytes, int], shard: Shard) -> None:
        """Run read barriers until all emitted ticks are visible or leadership is lost."""
        try:
            while (
                (leadership := self._leaderships.get(key)) is not None
                and shard.is_leader
                and leadership.term == shard.term
            ):
                try:
                    if leadership.after is None:
                        if (local := self._topics.by_id.get(key[0])) is None:
                            return
                        leadership.after = await self._confirm_last_tick(local)
                        continue
                    if (ledger := self._find_ledger(key[0])) is None:
                        return
                    emitted = ledger.last.number
                    if emitted <= leadership.number or emitted < leadership.after:
                        # The next emitted tick starts another confirmation.
                        return
                    await wait_for_barrier(shard)
                except ShardingError as error:
                    self._logger.debug(
                        "The views on shard %d are waiting for a read barrier: %s", shard.shard_id, error
                    )
                    await anyio.sleep(RETRY_S)
                    continue
                if self._leaderships.get(key) is leadership and shard.is_leader and leadership.term == shard.term:
                    leadership.number = max(leadership.number, emitted)
                    self._notify(key[0])
        finally:
            self._confirming.discard(key)

    async def _confirm_last_tick(self, local: LocalTopic) -> int:
        """Return the number of the last tick that was committed before the call. Raises: ShardingError."""
        if self._topics.is_spread(local.topic):
            await self._topics.catalog_barrier()
        if self._topics.is_remote(local.topic, 0):
            return await self._confirm_remote_ticks(local)
        await wait_for_barrier(self._topics.shard_and_chain(local.topic, 0)[0])
        return self._topics.last_tick(local.topic).number

    def _notify(self, topic_id: bytes) -> None:
        local = self._topics.by_id.get(topic_id)
        if local is not None and local.live_index is not None:
            local.live_index.notify_watchers()

    def _find_ledger(self, topic_id: bytes) -> Ledger | None:
        local = self._topics.by_id.get(topic_id)
        return None if local is None else local.ledger
