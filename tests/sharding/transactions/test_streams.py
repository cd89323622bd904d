"""Transactions on streams: views, runs and query results contain exactly the committed events."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from sharding.api.topics import Topic
from sharding.errors import TimedOutError
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.model.queries import EventsQuery
from tests.sharding.streams.test_streams import CONFIGS, query_events, read_view
from tests.support.emissions import Event
from tests.support.fake_clock import FakeClock
from tests.support.tiers import sampled
from tests.support.time_node import TimeNode, time_node, value_of
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time

DELAY_MS_MAX = 40


class TransactionWorkload:
    """A random mix of plain appends and transactions that commit or abort, with the expected events."""

    def __init__(self, node: TimeNode, topic: Topic, seed: int) -> None:
        self.node = node
        self.topic = topic
        self.rng = Random(seed)
        self.producers = [TransactionalProducer(node.node, f"producer{number}") for number in range(3)]
        self.open: dict[TransactionalProducer, list[Event]] = {}
        self.events: list[Event] = []

    async def begin(self) -> None:
        for one in self.producers:
            await one.init()

    async def step(self) -> None:
        self.node.clock.advance(self.rng.randint(0, 30))
        match self.rng.randrange(6):
            case 0 | 1:
                times = self._times()
                index = self.rng.randrange(self.topic.partition_count)
                first = await self.node.append(self.topic, index, times)
                self.events += [(ts, index, first + at) for at, ts in enumerate(times)]
            case 2 | 3 | 4:
                await self._write(self.rng.choice(self.producers))
            case _ if self.open:
                await self.end(self.rng.choice(list(self.open)))
            case _:
                pass
        await asyncio.sleep(0.001)

    async def end(self, producer: TransactionalProducer) -> None:
        is_commit = self.rng.random() < 0.6
        await producer.end(is_commit=is_commit, raises_epoch=self.rng.random() < 0.5)
        written = self.open.pop(producer)
        if is_commit:
            self.events += written

    async def end_all(self) -> None:
        for one in list(self.open):
            await self.end(one)

    async def _write(self, producer: TransactionalProducer) -> None:
        times, index = self._times(), self.rng.randrange(self.topic.partition_count)
        rows = [Record(at, ts, b"k%d" % (ts % 7), value_of(ts, index)) for at, ts in enumerate(times)]
        result = await producer.write(self.topic, index, rows, self.node.clock.now_ms())
        self.open.setdefault(producer, []).extend((ts, index, result.base_offset + at) for at, ts in enumerate(times))

    def _times(self) -> list[int]:
        now_ms = self.node.clock.now_ms()
        return [now_ms - self.rng.randint(0, DELAY_MS_MAX) for _ in range(self.rng.choice([1, 2, 5]))]


async def check(workload: TransactionWorkload) -> None:
    """Check queries and views against the model. All transactions must have ended, and the topic settled."""
    node, topic = workload.node, workload.topic
    assert await query_events(node, topic, EventsQuery()) == sorted(workload.events)
    seen = [event for kind in (ViewKind.TIME, ViewKind.LATE) for event, _ in await read_view(node, topic, kind, 0)]
    assert sorted(seen) == sorted(workload.events)


@pytest.mark.flow
@pytest.mark.parametrize("seed", sampled(range(4), quick_count=1))
async def test_only_committed_events_are_visible(tmp_path: Path, seed: int) -> None:
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        workload = TransactionWorkload(node, await node.create(**CONFIGS), seed)
        await workload.begin()
        for round_number in range(3):
            for _ in range(40):
                await workload.step()
            # Events that are visible now must be committed, and must stay visible.
            known = await query_events(node, workload.topic, EventsQuery())
            assert set(known) <= {*workload.events}
            await workload.end_all()
            if round_number < 2:
                assert await node.seal(workload.topic) is not None
            await node.settle(workload.topic)
            await check(workload)
            assert set(known) <= {*await query_events(node, workload.topic, EventsQuery())}
            clock.advance(DELAY_MS_MAX + 1)  # The watermark has reached the last event, and no new one may be late.
    async with time_node(tmp_path, clock) as node:
        await node.ready(node.node.topics.get("t"))
        workload.node, workload.topic = node, node.node.topics.get("t")
        await check(workload)


async def test_a_seal_waits_for_an_open_transaction_and_the_watermark_does_too(tmp_path: Path) -> None:
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(partitions=1, **CONFIGS)
        producer = TransactionalProducer(node.node, "p")
        await producer.init()
        started_ms = clock.now_ms()
        await producer.write(topic, 0, [Record(0, started_ms, None, value_of(started_ms, 0))], started_ms)
        clock.advance(1_000)
        await node.append(topic, 0, [clock.now_ms()])
        sealing = asyncio.ensure_future(node.node.streams.get("t").seal())
        for _ in range(50):
            clock.advance(100)
            await asyncio.sleep(0.001)
        assert not sealing.done()
        blocker = node.node.streams.get("t").watermark().transaction
        assert (blocker.transactional_id, blocker.partition, blocker.first_offset) == ("p", 0, 0)
        assert node.ticks(topic)[-1].watermark_ms < started_ms
        assert await query_events(node, topic, EventsQuery()) == []
        await producer.end(is_commit=True)
        await node.until(sealing.done, what="the split is sealed")
        assert (await sealing).count == 2
        assert len(await query_events(node, topic, EventsQuery())) == 2
        assert node.node.streams.get("t").watermark().transaction is None


async def test_a_transaction_whose_records_are_deleted_while_open_is_excluded_if_it_aborts(tmp_path: Path) -> None:
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(partitions=1, **CONFIGS)
        producer = TransactionalProducer(node.node, "p")
        await producer.init()
        await node.append(topic, 0, [clock.now_ms()])
        clock.advance(50)
        await producer.write(topic, 0, [Record(0, clock.now_ms(), None, value_of(clock.now_ms(), 0))], clock.now_ms())
        assert await node.node.partitions.get(topic, 0).raise_log_start(-1) == 2
        clock.advance(50)
        await node.append(topic, 0, [clock.now_ms()])
        for _ in range(50):
            clock.advance(100)
            await asyncio.sleep(0.001)
        assert node.ticks(topic)[-1].cut == (1,)
        await producer.end(is_commit=False)
        await node.settle(topic)
        assert (await node.node.streams.get("t").seal()).count == 2


async def test_a_seal_timeout_names_the_blocking_transaction(tmp_path: Path) -> None:
    clock = FakeClock()
    async with time_node(tmp_path, clock, seal_timeout_ms=500) as node:
        topic = await node.create(partitions=2, **CONFIGS)
        await node.append(topic, 0, [clock.now_ms()])
        producer = TransactionalProducer(node.node, "<b>p")
        await producer.init()
        await producer.write(topic, 1, [Record(0, clock.now_ms(), None, value_of(clock.now_ms(), 1))], clock.now_ms())
        await node.node.shard_access.cut(topic.topic_id)  # The cut may take longer than the seal's timeout.
        with pytest.raises(TimedOutError, match=r"'<b>p' .* offset 0 of partition 1"):
            await node.node.streams.get("t").seal()
        await producer.end(is_commit=False)


async def test_a_producer_that_only_aborts_is_reported_and_holds_the_watermark_for_idle_ms(tmp_path):
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(partitions=2, **CONFIGS)
        stream, producer = node.node.streams.get("t"), TransactionalProducer(node.node, "aborter")
        await producer.init()

        async def write(*, is_commit):
            clock.advance(50)
            await producer.write(topic, 1, [Record(0, clock.now_ms(), None, b"{}")], clock.now_ms())
            await producer.end(is_commit=is_commit)
            await node.append(topic, 0, [clock.now_ms()])
            await node.until(lambda: stream.watermark().transaction is None, step_ms=0)
            return stream.watermark()

        for _ in range(3):
            status = await write(is_commit=False)
            assert (status.watermark_ms, status.held_by.partition) == (None, 1)
            assert (status.aborted.transactional_id, status.aborted.partition) == ("aborter", 1)
        for _ in range(3):
            await write(is_commit=False)
        # The clock stands still, so partition 1 cannot become idle through silence.
        await node.until(lambda: stream.watermark().tick > 0, step_ms=0)
        assert stream.watermark().aborted is None
        await write(is_commit=True)
        clock.advance(100)
        await node.append(topic, 0, [clock.now_ms()])
        assert (stream.watermark().held_by.partition, stream.watermark().aborted) == (1, None)
