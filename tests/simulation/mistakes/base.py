"""The base of the histories in which a mistake replaces the random phase of a `scale_out` history."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from unittest.mock import patch

from sharding.errors import LostSplitError
from store.model.queries import EventsQuery

from ..lifecycle.operations import Repeater
from ..lifecycle.plan import STREAM, TABLE
from ..lifecycle.producers import AbortingProducer, BufferingProducer
from ..scale_out.model import Request
from ..scale_out.mutants import combine
from ..scale_out.schedules import COLUMNS
from ..scale_out.story import LONG_SPLIT_MS, TOPICS, ScaleOutScenario
from .network import Partitioner

QUERY_PAUSE_S = 0.5
# An erasure may have to wait for the repair, which therefore begins after this time at the latest.
PATIENCE_S = 8.0
INTERVALS = {
    # Final results wait this long after a slow clock is corrected across a restart. No clock is wrong for longer.
    "sharding.runtime.clock_guard": {"DOUBT_MS_MAX": 20_000},
    "sharding.erasure.disk_check": {"POLL_S": 1.0},
    "sharding.erasure.returned_files": {"POLL_S": 1.0, "RETRY_MAX_S": 1.0},
    "sharding.streams.runs.split_repair": {"GRACE_S": 1.5, "RETRY_MAX_S": 2.0},
    "sharding.streams.runs.tick_copies": {"RETRY_MAX_S": 2.0},
}


def patch_intervals(intervals: dict[str, dict[str, float]]) -> ExitStack:
    return combine(*(patch.multiple(module, **values) for module, values in intervals.items()))


class MistakeScenario(ScaleOutScenario):
    """A subclass implements `_make_mistake`, which includes the repair. It runs in the operator's loop."""

    HASTY_SHARE = 0.25

    @contextmanager
    def patches(self) -> Iterator[None]:
        with super().patches(), patch_intervals(INTERVALS):
            yield

    def _has_history(self) -> bool:
        return bool(self._changes.catalog.get_manifests(self._topic_id))

    async def _make_mistake(self) -> None:
        raise NotImplementedError

    async def _work(self) -> None:
        self._random = self.world.random("mistake")
        del self._keys.in_use[TABLE, self._plan.partitions]  # An idle partition costs less.
        self._queries.tolerated = (LostSplitError,)
        self._start_producer("p0")
        if self._plan.has_transactions:
            self._begin("x", AbortingProducer(self._make_client("x"), self._model, (STREAM, 0)))
        await self._wait_for("the topics get no history", self._has_history, pause_s=0.1)
        # Sealing is the most expensive part of a history.
        change = {"configs": {"split.ms": LONG_SPLIT_MS}}
        await self._run("split.ms cannot be set", partial(self._admin.request, "PATCH", f"/topics/{STREAM}", change))
        self._begin("query", Repeater(self._admin_client, self._query_any_node, QUERY_PAUSE_S))
        self._partitioner = Partitioner(self.cluster, self.options)
        await self._make_mistake()
        self._partitioner.heal()

    async def _erase_meanwhile(self) -> Callable[[], bool]:
        """Erase a key of each topic, and return a function that tells whether that has ended.

        Some operators begin their repair while the erasures are still open. The network is partitioned during both.
        """
        self._partitioner.strike()
        tasks = [self._admin_client.loop.start(self._erase_oldest_key(topic)) for topic in TOPICS]

        def have_ended() -> bool:
            return all(task.done() and task.result() is None for task in tasks)

        is_hasty = self._random.random() < self.HASTY_SHARE
        await self.world.wait_until(have_ended, self._random.uniform(0, 2) if is_hasty else PATIENCE_S)
        self.world.counts["erasures that ended before the repair"] += sum(task.done() for task in tasks)
        self._partitioner.strike()
        return have_ended

    async def _erase_oldest_key(self, topic: str) -> None:
        """Also write some keys again afterwards. Those records must survive the repair."""
        batches = self._model.batches
        oldest = next(one for one in batches if one.tp[0] == topic and not one.is_transactional)
        key, value = oldest.records[0]
        await self._removals.erase_key(oldest.tp, key)
        if value is not None and self._random.random() < 0.5:
            erasure = next(one for one in self._model.erasures if one.key == key)
            erasure.end_offset = 1 + max(row.offset for one in batches for row in one.rows() if row.key == key)
            erasure.old_value = value
            producer = BufferingProducer(self._admin_client, self._model, self._keys, backoff_s=0.2)
            await producer.write(oldest.tp, key)
            self.world.counts["erased keys written again"] += 1

    async def _query_every_node(self) -> None:
        """Read all events on each node, because a random query may miss the few that a mistake affects."""
        for process in self.cluster.processes:
            for topic in TOPICS:
                request = Request(topic, EventsQuery(columns=COLUMNS))
                while not process.is_up or await self._query(process, request) is None:
                    await self._admin_client.back_off(0.5)

    async def _probe(self, process) -> None:
        """Query a node in the first moments after a repair, before background work can have cleaned up."""
        for pause_s in (0.05, 0.25, 0.0):
            for topic in TOPICS if process.is_up else ():
                self._queries.start(process, Request(topic, EventsQuery(columns=COLUMNS)))
            await asyncio.sleep(pause_s)
