"""Producers of late, repeated and transactional events."""

import asyncio
from dataclasses import replace
from random import Random

import orjson

from ..history import PartitionKey, SentBatch
from ..lifecycle.model import Batch, BatchStatus
from ..lifecycle.producers import AbortingProducer, BufferingProducer

# Transactions use this key too. It is in every partition, and is never erased.
SHARED_KEY = b"k"
INTERVAL_S = 0.3
AGES_MS = (0, 0, 0, 0, 0, 400, 1_200, 2_500, 200_000)
# Times on a grid give ties, events on the boundaries of windows, and matches of the greatest length.
GRID_MS = 50


def to_alias(key: bytes) -> str:
    """Return the attribute `w` of a key. A search of the disks for the key does not find it."""
    return key.decode().partition("@")[0]


def draw_value(random: Random, key: bytes) -> bytes:
    return orjson.dumps({"w": to_alias(key), "n": random.randrange(1_000)})


class DisorderedProducer(BufferingProducer):
    async def _create_batches(self, tp: PartitionKey, queue: asyncio.Queue[Batch | None]) -> None:
        random = self.client.random
        while not self.should_stop:
            keys = [SHARED_KEY, *self._keys.in_use[tp]]
            recent = [one for one in self._model.batches[-16:] if all(key in keys for key, _ in one.records)]
            if recent and random.random() < 0.25:
                batch = replace(random.choice(recent), tp=tp, status=BatchStatus.PENDING, offset=None)
                self._model.batches.append(batch)
                self.client.world.counts["duplicate events"] += len(batch.records)
            else:
                chosen = random.choices(keys, k=random.choice([1, 2, 4]))
                batch = self._add_batch(tp, [(key, draw_value(random, key)) for key in chosen])
                batch.timestamp_ms -= batch.timestamp_ms % GRID_MS + random.choice(AGES_MS) + random.choice([0, 0, 1])
                batch.step_ms = 0 if self._model.has_bursts else GRID_MS
            queue.put_nowait(batch)
            await asyncio.sleep(random.uniform(0, 2 * INTERVAL_S))
        queue.put_nowait(None)


class SlowTransactor(AbortingProducer):
    """Keeps its transactions open for long enough that steps meet them. Some of their events are late."""

    def _new_batch(self, tp: PartitionKey, name: str) -> SentBatch:
        sent, random = super()._new_batch(tp, name), self.client.random
        sent.values = [draw_value(random, SHARED_KEY) for _ in sent.values]
        sent.ahead_ms = -random.choice(AGES_MS)
        return sent

    async def _end(self, batch: Batch, *, commits: bool) -> None:
        await asyncio.sleep(self.client.random.uniform(0, 0.6))
        await super()._end(batch, commits=commits)
