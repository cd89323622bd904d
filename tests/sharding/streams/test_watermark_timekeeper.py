"""The timekeeper, which advances watermarks, over a real shard in an in-memory Raft group with a fake clock."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from sharding.errors import UnknownTopicIdError
from sharding.runtime.replica_calls import ReplicaCalls
from sharding.shards.commands.splits import Close, Open
from sharding.shards.commands.ticks import CommitTick as TickCommand
from sharding.shards.commands.ticks import Fence, ForgetTicks, WidenTicks
from sharding.shards.watermark_rules import FenceResult
from sharding.shards.write_split import SplitTarget
from sharding.streams.outages import OutageMonitor
from sharding.streams.spread.calls import StreamCalls
from sharding.streams.spread.progress import ProgressReader
from sharding.streams.watermark_timekeeper import TickRequest, Timekeeper
from store.model.ticks import LatePolicy, Tick
from tests.support.fake_clock import FakeClock
from tests.support.memory_group import MemoryDisk
from tests.support.stream_node import TOPIC, StreamNode

pytestmark = pytest.mark.virtual_time

SCHEMA = '{"n": "long"}'


@asynccontextmanager
async def running(node: StreamNode, elapsed_clock: FakeClock | None = None) -> AsyncIterator[Timekeeper]:
    """Run a timekeeper. Pass a separate clock for elapsed time if the test steps the node's wall clock."""
    monotonic_ms = (elapsed_clock or node.clock).now_ms
    progress = ProgressReader(
        node,
        node.topics,
        StreamCalls(node, node.topics, ReplicaCalls(node.rpc, now_ms=0)),
        monotonic_ms,
        outages=OutageMonitor(node, monotonic_ms),
        holds=None,
    )
    keeper = Timekeeper(node, node.topics, progress, monotonic_ms=monotonic_ms, logger=logging.getLogger("test"))
    node.shard.observe_appends(lambda splits, _: [*map(keeper.on_append, splits)])
    keeper.on_leader()
    task = asyncio.ensure_future(keeper.run())
    try:
        yield keeper
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def tick_number(node: StreamNode, keeper: Timekeeper, number: int) -> Tick:
    for _ in range(500):
        if keeper.last_tick(TOPIC).number >= number:
            return keeper.last_tick(TOPIC)
        node.clock.advance(1)
        await asyncio.sleep(0.001)
    raise AssertionError(f"tick {number} does not come; the last one is {keeper.last_tick(TOPIC)}")


async def test_watermark_trails_by_the_lateness_and_catches_up_when_idle() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="1000", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000, 7000])
        await node.append(1, [6000])
        assert await tick_number(node, keeper, 1) == Tick(1, 5900, (2, 1))
        node.clock.advance(1000)
        assert await tick_number(node, keeper, 2) == Tick(2, 7000, (2, 1))


async def advance_time(node: StreamNode, ms: int) -> None:
    for _ in range(ms):
        node.clock.advance(1)
        await asyncio.sleep(0.001)


@pytest.mark.parametrize(("tick_ms", "watermark_ms"), [(1000, 5999), (1001, 5400)])
async def test_tick_that_completes_a_second_does_not_wait_for_the_interval(tick_ms: int, watermark_ms: int) -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="60000", tick_ms=str(tick_ms))
    await node.open_splits()
    await node.append(0, [5500])
    await node.append(1, [5500])
    async with running(node) as keeper:
        await tick_number(node, keeper, 1)
        await node.append(0, [6500])
        await node.append(1, [6098])
        await advance_time(node, 50)
        assert keeper.last_tick(TOPIC).watermark_ms == 5400
        await node.append(1, [6099])
        await advance_time(node, 10)
        assert keeper.last_tick(TOPIC).watermark_ms == watermark_ms


async def test_fast_event_time_causes_few_extra_ticks() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="60000", tick_ms="250")
    await node.open_splits()
    async with running(node) as keeper:
        for second in range(1, 301):
            await node.append(0, [1000 * second])
            await node.append(1, [1000 * second])
            await advance_time(node, 10)
        assert 12 <= keeper.last_tick(TOPIC).number <= 17


async def test_late_events_become_final_after_writes_stop() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="400", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [7000])
        assert await tick_number(node, keeper, 1) == Tick(1, 7000, (1, 0))
        await node.append(1, [6000])
        started_ms = node.clock.now_ms()
        assert await tick_number(node, keeper, 2) == Tick(2, 7001, (1, 1))
        assert node.clock.now_ms() - started_ms >= 400
        # After that, no more ticks are needed.
        node.clock.advance(900)
        await asyncio.sleep(0.05)
        assert keeper.last_tick(TOPIC).number == 2


async def test_wall_clock_step_makes_no_partition_idle_and_stops_no_ticks() -> None:
    """During a backfill, the entire backlog of a partition would otherwise become late."""
    node, passing = StreamNode(MemoryDisk()), FakeClock()
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="1000", tick_ms="10")
    await node.open_splits()
    async with running(node, passing) as keeper:
        await node.append(0, [5000])
        await node.append(1, [900_000])
        await tick_number(node, keeper, 1)
        for step_ms in (3_600_000, -7_200_000, 10_000):
            node.clock.advance(step_ms)
            await asyncio.sleep(0.05)
            assert keeper.last_tick(TOPIC) == Tick(1, 4900, (1, 1))
        for clock in (node.clock, passing):
            clock.advance(1000)
        assert await tick_number(node, keeper, 2) == Tick(2, 900_000, (1, 1))


async def test_node_stall_does_not_count_as_idle_time() -> None:
    """Records sent during the stall are still waiting in the sockets."""
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="1000", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000])
        await node.append(1, [900_000])
        await tick_number(node, keeper, 1)
        node.clock.advance(60_000)
        await asyncio.sleep(0.05)
        await node.append(0, [6000])
        assert (await tick_number(node, keeper, 2)).watermark_ms == 5900


async def test_split_opened_by_a_fast_clock_does_not_hold_the_watermark() -> None:
    """This happens when a node restarts after its clock was corrected."""
    disk = MemoryDisk()
    node = StreamNode(disk)
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="100", tick_ms="10")
    node.clock.advance(900_000)
    await node.open_splits()
    await node.append(0, [5000])
    node = StreamNode(disk)
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="100", tick_ms="10")
    async with running(node) as keeper:
        node.clock.advance(100)
        assert await tick_number(node, keeper, 1) == Tick(1, 5000, (1, 0))


async def test_nothing_is_proposed_once_everything_is_final() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, idle_ms="10", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000])
        node.clock.advance(10)
        await tick_number(node, keeper, 1)
        for _ in range(3):
            node.clock.advance(10_000)
            await asyncio.sleep(0.02)
        size = len(node.disk.entries)
        node.clock.advance(10_000)
        await asyncio.sleep(0.03)
        assert len(node.disk.entries) == size
        await node.append(0, [6000])
        node.clock.advance(10)
        assert (await tick_number(node, keeper, 2)).watermark_ms == 6000


async def test_plain_topic_is_ticked_only_for_a_cut() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(idle_ms="10", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000, 4000])
        node.clock.advance(1000)
        await asyncio.sleep(0.03)
        assert keeper.last_tick(TOPIC).number == 0
        assert await keeper.request_tick(
            TOPIC,
            TickRequest(
                ends=[2, 0],
                after_number=0,
                seal_ms=keeper.compute_seal_ms(keeper._progress.get(node.topics.get(TOPIC))),
            ),
        ) == Tick(1, 5000, (2, 0))


@pytest.mark.virtual_time
async def test_partitions_of_a_topic_without_ticks_are_not_polled() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic()
    await node.open_splits()
    with patch.object(node.topics, "shard_and_chain", wraps=node.topics.shard_and_chain) as asked:
        async with running(node):
            await node.append(0, [5000])
            await advance_time(node, 2_500)
    assert not asked.called


async def test_a_topic_that_becomes_a_stream_while_it_is_written_is_ticked() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(idle_ms="10", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000])
        node.catalog.set_configs(TOPIC, [("schema", SCHEMA)])
        await node.append(0, [6000])
        node.clock.advance(1000)
        await asyncio.sleep(1.1)
        assert (await tick_number(node, keeper, 1)).watermark_ms == 6000


async def test_a_late_event_below_the_end_becomes_final_by_a_step_of_one() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, idle_ms="10", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000])
        node.clock.advance(10)
        await tick_number(node, keeper, 1)
        await node.append(0, [100])
        assert await keeper.request_tick(
            TOPIC,
            TickRequest(
                ends=[2, 0],
                after_number=0,
                seal_ms=keeper.compute_seal_ms(keeper._progress.get(node.topics.get(TOPIC))),
            ),
        ) == Tick(2, 5001, (2, 0))


async def test_fast_producer_clock_does_not_advance_the_watermark_for_others() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="50", tick_ms="10", late_policy="reject")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [node.clock.now_ms() + 600_000])
        await tick_number(node, keeper, 1)
        for _ in range(300):
            node.clock.advance(10)
            await asyncio.sleep(0.001)
            # Even if the partition is idle, a record stamped `lateness.ms` ago is still accepted.
            rejected_ms = max(node.newest_split(TOPIC, partition).admitted_fence_ms for partition in range(2))
            assert keeper.last_tick(TOPIC).watermark_ms <= rejected_ms < node.clock.now_ms() - 100
        assert keeper.last_tick(TOPIC).number > 10


async def test_fence_does_not_overtake_appends_that_wait_for_the_next_split() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="50", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [node.clock.now_ms() + 600_000])
        await tick_number(node, keeper, 1)
        await node.shard.submit(Close(TOPIC, 1, 0, node.clock.now_ms(), SplitTarget(1, 1)))
        closed_ms = node.clock.now_ms()
        for _ in range(20):
            node.clock.advance(10)
            await asyncio.sleep(0.01)
        split = node.newest_split(TOPIC, 1)
        assert split.admitted_fence_ms < closed_ms - 100
        before = keeper.last_tick(TOPIC)
        await node.shard.submit(Open(TOPIC, 1, 1, node.clock.now_ms(), split.make_successor_state(node.shard.term, 0)))
        assert (await tick_number(node, keeper, before.number + 1)).watermark_ms > before.watermark_ms


async def test_leader_with_a_slow_clock_keeps_the_watermark_and_still_cuts() -> None:
    disk = MemoryDisk()
    node = StreamNode(disk)
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="50", tick_ms="10")
    await node.open_splits()
    sent_ms = node.clock.now_ms()
    async with running(node) as keeper:
        await node.append(0, [sent_ms])
        node.clock.advance(200)
        before = await tick_number(node, keeper, 1)
    again = StreamNode(disk)
    again.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="50", tick_ms="10")
    again.clock.advance(-3_600_000)
    async with running(again) as keeper:
        await again.append(0, [sent_ms + 50])
        again.clock.advance(1000)
        await asyncio.sleep(0.03)
        assert keeper.last_tick(TOPIC) == before == Tick(1, sent_ms, (1, 0))
        cut = asyncio.ensure_future(keeper.request_tick(TOPIC, TickRequest(ends=[2, 0], after_number=0)))
        assert await tick_number(again, keeper, 2) == Tick(2, sent_ms + 1, (2, 0))
        assert (await cut).number == 2


async def test_the_watermark_waits_for_the_clock() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, idle_ms="10", tick_ms="10", clock_ahead_ms="500")
    await node.open_splits()
    async with running(node) as keeper:
        ahead_ms = node.clock.now_ms() + 2000
        await node.append(0, [ahead_ms])
        node.clock.advance(10)
        tick = await tick_number(node, keeper, 1)
        assert tick.watermark_ms <= node.clock.now_ms() + 500
        node.clock.advance(5000)
        assert (await tick_number(node, keeper, tick.number + 1)).watermark_ms == ahead_ms


async def test_next_leader_continues_from_the_last_tick() -> None:
    disk = MemoryDisk()
    node = StreamNode(disk)
    node.add_topic(schema=SCHEMA, idle_ms="10", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000])
        node.clock.advance(10)
        await tick_number(node, keeper, 1)
    node.shard.save_checkpoint()
    await node.append(0, [6000])
    again = StreamNode(disk)
    again.add_topic(schema=SCHEMA, idle_ms="10", tick_ms="10")
    again.clock = node.clock
    async with running(again) as keeper:
        assert keeper.last_tick(TOPIC) == Tick(1, 5000, (1, 0))
        again.clock.advance(10)
        assert await tick_number(again, keeper, 2) == Tick(2, 6000, (2, 0))


async def test_waiting_for_a_tick_ends_when_the_topic_is_gone() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, idle_ms="1000000", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        await node.append(0, [5000])
        waiting = asyncio.ensure_future(keeper.request_tick(TOPIC, TickRequest(ends=[1, 0], after_number=0)))
        await asyncio.sleep(0.02)
        node.catalog.remove_topic(TOPIC)
        node.clock.advance(1000)
        with pytest.raises(UnknownTopicIdError):
            await asyncio.wait_for(waiting, 20)


async def test_repeated_fence_gets_the_first_response() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic()
    await node.open_splits()
    await node.append(0, [5000])
    assert await node.shard.submit(Fence(TOPIC, 0, 1, 4000)) == FenceResult(1, 4000, 1, term=node.shard.term)
    await node.append(0, [5001])
    assert await node.shard.submit(Fence(TOPIC, 0, 1, 4000)) == FenceResult(1, 4000, 1, term=node.shard.term)
    # A different watermark is a new attempt, so its response may be newer.
    assert await node.shard.submit(Fence(TOPIC, 0, 1, 4500)) == FenceResult(1, 4500, 2, term=node.shard.term)
    assert await node.shard.submit(Fence(TOPIC, 0, 3, 5000)) == FenceResult(3, 5000, 2, term=node.shard.term)
    assert await node.shard.submit(Fence(TOPIC, 0, 2, 6000)) is None
    assert node.newest_split(TOPIC, 0).fence_ms == 5000


async def test_only_the_successor_of_the_last_tick_is_committed() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic()
    await node.open_splits()

    async def commit(number: int, watermark_ms: int, cut: tuple[int, ...] = (0, 0)) -> object:
        return await node.shard.submit(TickCommand(TOPIC, number, watermark_ms, cut, int(LatePolicy.SIDE)))

    assert await commit(2, 10) is False
    assert await commit(1, 10) is True
    assert await commit(1, 10) is True
    assert await commit(1, 11) is False
    assert await commit(2, 10) is False
    assert await commit(2, 11) is True
    assert [tick.number for tick in node.newest_split(TOPIC, 0).ticks] == [1, 2]


async def test_fence_and_ticks_survive_a_checkpoint() -> None:
    disk = MemoryDisk()
    node = StreamNode(disk)
    node.add_topic()
    await node.open_splits()
    await node.append(0, [5000])
    await node.shard.submit(Fence(TOPIC, 0, 1, 4000))
    await node.shard.submit(TickCommand(TOPIC, 1, 4000, (1, 0), 0))
    node.shard.save_checkpoint()
    await node.append(0, [5001])
    again = StreamNode(disk)
    assert await again.shard.submit(Fence(TOPIC, 0, 1, 4000)) == FenceResult(1, 4000, 1, term=again.shard.term)
    assert await again.shard.submit(TickCommand(TOPIC, 1, 4000, (1, 0), 0)) is True
    assert again.newest_split(TOPIC, 0).admitted_fence_ms == 4000


async def test_sealed_ticks_are_dropped_except_the_last() -> None:
    disk = MemoryDisk()
    node = StreamNode(disk)
    node.add_topic()
    await node.open_splits()
    for number in range(1, 6):
        await node.shard.submit(TickCommand(TOPIC, number, number * 10, (0, 0), 0))

    def numbers(of: StreamNode) -> list[int]:
        return [tick.number for tick in of.newest_split(TOPIC, 0).ticks]

    assert await node.shard.submit(ForgetTicks(TOPIC, 4)) == 3
    assert numbers(node) == [4, 5]
    assert await node.shard.submit(ForgetTicks(TOPIC, 9)) == 1
    assert numbers(node) == [5]
    assert await node.shard.submit(ForgetTicks(TOPIC, 9)) == 0
    assert numbers(StreamNode(disk)) == [5]
    assert await node.shard.submit(ForgetTicks(b"x" * 16, 1)) is None


async def test_partitions_idle_before_the_first_append_do_not_hold_the_watermark() -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="1000", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        node.clock.advance(5000)
        await node.append(0, [7000])
        sent_ms = node.clock.now_ms()
        assert await tick_number(node, keeper, 1) == Tick(1, 6900, (1, 0))
        assert node.clock.now_ms() - sent_ms < 500


async def test_ticks_include_an_added_partition_even_after_a_checkpoint() -> None:
    disk = MemoryDisk()
    node = StreamNode(disk)
    node.add_topic(schema=SCHEMA)
    await node.open_splits()
    assert await node.shard.submit(TickCommand(TOPIC, 1, 100, (0, 0), 0)) is True
    assert await node.shard.submit(WidenTicks(TOPIC, 3)) == 100
    assert await node.shard.submit(TickCommand(TOPIC, 2, 200, (0, 0), 0)) is False
    node.shard.save_checkpoint()
    await node.append(0, [5000])
    node = StreamNode(disk)
    assert await node.shard.submit(WidenTicks(TOPIC, 2)) == 100
    assert await node.shard.submit(TickCommand(TOPIC, 2, 200, (0, 0), 0)) is False
    assert await node.shard.submit(TickCommand(TOPIC, 2, 200, (0, 0, 0), 0)) is True
    assert await node.shard.submit(WidenTicks(b"?" * 16, 3)) is None


@pytest.mark.parametrize(("time_ms", "step_count"), [(6900, 3), (6901, 0)])
async def test_a_stalled_watermark_steps_once_per_idle_period_only_for_late_events(time_ms, step_count) -> None:
    node = StreamNode(MemoryDisk())
    node.add_topic(schema=SCHEMA, lateness_ms="100", idle_ms="200", tick_ms="10")
    await node.open_splits()
    async with running(node) as keeper:
        for partition in range(2):
            await node.append(partition, [7000])
        await tick_number(node, keeper, 1)
        for sent_ms in [time_ms] * 12 + [6950] * 12:
            await node.append(1, [sent_ms])
            await advance_time(node, 50)
        assert keeper.last_tick(TOPIC).watermark_ms == 6900 + step_count
        assert keeper.last_tick(TOPIC).covers([1, 13]) == bool(step_count)
