"""A new leader reads the window of `deduplicate.ms` from its log and packs, while it serves other topics."""

import asyncio
import threading
from contextlib import asynccontextmanager
from pathlib import Path

import numpy as np
import pytest

from raft.errors import LogBusyError, LogFullError
from raft.interfaces import Role, RoleChange
from sharding.api.partitions import TxnMembership
from sharding.api.topics import NewTopic
from sharding.errors import HandingOverError, NotLeaderError, OverloadedError, StorageFullError
from sharding.services import deduplication, recent_record_loader
from sharding.services.deduplication import UNUSED_LOADS_MAX
from sharding.shards import shard as shard_module
from store.model.events import Record
from store.packs.directory import PackCache
from store.records.batches import Producer
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append
from tests.support.time_node import DEADLINE_S, time_node
from tests.support.transactions import TransactionalProducer, committed_records

START_MS = 1_700_000_000_000
WINDOW_MS = 3_600_000
PACKED_COUNT = 100


@asynccontextmanager
async def open_node(folder: Path, clock: FakeClock):
    """Start a node whose log keeps about 20 records."""
    packing = {"log_bytes_max": 40_000, "log_keep_bytes": 20_000, "job_bytes_max": 20_000, "check_ms": 5}
    async with time_node(folder, clock, segment_bytes=16 << 10, packing=packing) as node:
        if not node.node.topics.all():
            configs = {"deduplicate.ms": str(WINDOW_MS)}
            await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1, configs=configs))
        yield node


async def write(node, *numbers, topic="t", **options):
    """Return the offset of each record's first copy, or -1 for a record that was stored."""
    rows = [Record(row, START_MS, b"k", b"%01000d" % number) for row, number in enumerate(numbers)]
    result = await append(node.instance.partition(topic), rows, now_ms=node.clock.now_ms(), **options)
    return np.frombuffer(result.copies, np.int64).tolist() or [-1] * len(numbers)


def get_real_window_ms(node):
    [state] = node.node.deduplication.describe_local().values()
    return state.window_ms


async def write_packs(folder, clock):
    """Write a record every ten seconds, at the offset of its number. Only the newest stay in the log."""
    async with open_node(folder, clock) as node:
        chain = node.instance.partition("t").chain
        for number in range(PACKED_COUNT):
            clock.advance(10_000)
            await write(node, number)
            await node.until(lambda number=number: chain.index.first_offset > number - 50, step_ms=0)


def damage(node, span, kind):
    if kind == "lost file":
        span.path.unlink(missing_ok=True)
    else:
        content = bytearray(span.path.read_bytes())
        content[150] ^= 0xFF
        span.path.write_bytes(content)
    node.instance.partition("t").shard.history.cache = PackCache()


def list_spans(node):
    partition = node.instance.partition("t")
    return partition.shard.history.spans(partition.topic.topic_id.bytes, 0)


class Gate:
    """Holds up the hashing of loaded batches. On the event loop, this would stop the test until its deadline."""

    def __init__(self, monkeypatch):
        self.is_reached = False
        self.opened = threading.Event()
        add_batches = recent_record_loader._add_batches

        def wait_and_add(*arguments, **options):
            assert threading.current_thread() is not threading.main_thread()
            self.is_reached = True
            assert self.opened.wait(DEADLINE_S)
            return add_batches(*arguments, **options)

        monkeypatch.setattr(recent_record_loader, "_add_batches", wait_and_add)


async def create_neighbour(node):
    """Create topics until one shares the shard of `t`, and return its name."""
    for number in range(16):
        topic = await node.node.topic_admin.create_topic(NewTopic(name=f"other{number}", partitions=1))
        if node.instance.partition(topic).shard is node.instance.partition("t").shard:
            return topic.name
    raise AssertionError("no topic shares the shard")


async def test_a_load_delays_no_other_topic_and_leaves_it_capacity(tmp_path, monkeypatch):
    clock = FakeClock(START_MS)
    async with open_node(tmp_path, clock) as node:
        await write(node, 1, 2)
    gate = Gate(monkeypatch)
    monkeypatch.setattr(deduplication, "WAIT_S_MAX", DEADLINE_S)
    monkeypatch.setattr(shard_module, "LOADING_SHARE_MAX", 0)
    async with open_node(tmp_path, clock) as node:
        neighbour = await create_neighbour(node)
        waiting = asyncio.ensure_future(write(node, 2, 3))
        try:
            await node.until(lambda: gate.is_reached, step_ms=0)
            with pytest.raises(OverloadedError, match=r"deduplicate\.ms"):
                await write(node, 4)
            assert await write(node, 1, 1, topic=neighbour) == [-1, -1]
            assert not waiting.done()
        finally:
            gate.opened.set()
        assert await waiting == [1, -1]


@asynccontextmanager
async def open_slicing_node(folder, monkeypatch):
    """Yield a node that has yet to load record 0 and admits one waiting batch per slice, and the gate of that load."""
    clock = FakeClock(START_MS)
    async with open_node(folder, clock) as node:
        await write(node, 0)
    gate = Gate(monkeypatch)
    monkeypatch.setattr(deduplication, "WAIT_S_MAX", DEADLINE_S)
    monkeypatch.setattr(deduplication, "ADMISSION_SLICE_S", 0)
    async with open_node(folder, clock) as node, asyncio.timeout(DEADLINE_S):
        yield node, gate


async def admit_first_slice(node, gate, waiting_count):
    partition = node.instance.partition("t")
    await node.until(
        lambda: len(partition.shard.deferred.by_chain.get(partition.chain, ())) == waiting_count, step_ms=0
    )
    gate.opened.set()
    while partition.chain.newest.next_offset == 1:  # noqa: ASYNC110 - it must see each iteration of the loop
        await asyncio.sleep(0)


async def read_numbers(partition):
    return [int(record.value) for record in await committed_records(partition)]


async def test_waiting_batches_are_admitted_in_slices_and_before_new_ones(tmp_path, monkeypatch):
    async with open_slicing_node(tmp_path, monkeypatch) as (node, gate):
        partition = node.instance.partition("t")
        # Each batch repeats a record of its predecessor, so the offsets of the first copies show their order.
        writes = [asyncio.create_task(write(node, number, number + 1)) for number in range(10)]
        await admit_first_slice(node, gate, 10)
        assert partition.chain.newest.next_offset == 3
        assert await write(node, 10, 11) == [20, -1]
        assert await asyncio.gather(*writes) == [[2 * number, -1] for number in range(10)]
        await node.until(lambda: partition.shard._inflight_bytes == 0, step_ms=0)


async def test_the_end_of_leadership_between_slices_fails_the_waiting_batches(tmp_path, monkeypatch):
    async with open_slicing_node(tmp_path, monkeypatch) as (node, gate):
        shard = node.instance.partition("t").shard
        writes = [asyncio.create_task(write(node, number)) for number in range(1, 11)]
        await admit_first_slice(node, gate, 10)
        shard.on_role(RoleChange(Role.FOLLOWER, shard.term, None))
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [NotLeaderError] * 10
        assert (shard.inflight_bytes, shard.deferred.by_chain) == (0, {})
    async with open_node(tmp_path, FakeClock(START_MS)) as node:
        await write(node, *range(11))
        assert await read_numbers(node.instance.partition("t")) == [*range(11)]


async def test_a_handover_that_is_abandoned_between_slices_keeps_a_producers_order(tmp_path, monkeypatch):
    def reject(_):
        raise LogBusyError("The leadership is being transferred.")

    def write_sequence(sequence):
        return write(node, sequence + 1, producer=Producer(77, 0, sequence))

    async with open_slicing_node(tmp_path, monkeypatch) as (node, gate):
        partition = node.instance.partition("t")
        writes = [asyncio.create_task(write_sequence(sequence)) for sequence in range(10)]
        await admit_first_slice(node, gate, 10)
        with monkeypatch.context() as patch:
            patch.setattr(type(partition.shard.group), "check_accepts", reject)
            await asyncio.wait(writes[1:2])
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        assert outcomes[0] == [-1]
        assert {type(outcome) for outcome in outcomes[1:]} == {HandingOverError}
        for sequence in range(1, 10):
            assert await write_sequence(sequence) == [-1]
        assert await read_numbers(partition) == [*range(11)]


async def test_the_waiting_batches_of_a_transaction_keep_their_order(tmp_path, monkeypatch):
    """The first of them must also wait for its coordinator, while other batches are still being admitted."""
    async with open_slicing_node(tmp_path, monkeypatch) as (node, gate):
        partition, producer = node.instance.partition("t"), TransactionalProducer(node.node, "p")
        await producer.init()
        await node.node.transactions.add("p", producer.identity, [(partition.topic.topic_id.bytes, 0)])
        writes = []
        for sequence in range(20):
            identity = Producer(*producer.identity, sequence, is_transactional=True)
            writes += [
                asyncio.create_task(write(node, sequence)),
                asyncio.create_task(write(node, 100 + sequence, producer=identity, membership=TxnMembership("p"))),
            ]
        await admit_first_slice(node, gate, 40)
        await asyncio.gather(*writes)
        await producer.end(is_commit=True)
        await node.until(lambda: partition.last_stable_offset == 42, step_ms=0)
        numbers = await read_numbers(partition)
        assert [number for number in numbers if number < 100] == [*range(20)]
        assert [number for number in numbers if number >= 100] == [*range(100, 120)]


async def test_a_load_that_times_out_accepts_the_writes_and_reports_a_shorter_window(tmp_path, monkeypatch, caplog):
    clock = FakeClock(START_MS)
    async with open_node(tmp_path, clock) as node:
        await write(node, 1, 2)
    gate = Gate(monkeypatch)
    monkeypatch.setattr(recent_record_loader, "DURATION_S_MAX", 0.01)
    async with open_node(tmp_path, clock) as node:
        try:
            assert await write(node, 2, 3) == [-1, -1]
        finally:
            gate.opened.set()
        assert "deduplicate.ms" in caplog.text
        clock.advance(5_000)
        assert get_real_window_ms(node) == 5_000
        # The step that the gate has held up may have added the older copy by now.
        assert await write(node, 2, 3) in ([2, 3], [1, 3])
        assert node.node.deduplication.size_bytes == node.instance.partition("t").chain.recent_records.size_bytes


async def test_records_that_are_only_in_packs_are_loaded(tmp_path):
    clock = FakeClock(START_MS)
    await write_packs(tmp_path, clock)
    async with open_node(tmp_path, clock) as node:
        assert node.instance.partition("t").chain.index.first_offset >= PACKED_COUNT // 2
        assert await write(node, *range(PACKED_COUNT)) == [*range(PACKED_COUNT)]
        assert get_real_window_ms(node) == WINDOW_MS


@pytest.mark.parametrize("kind", ["corrupt frame", "lost file"])
async def test_a_damaged_pack_costs_no_newer_records(tmp_path, caplog, kind):
    clock = FakeClock(START_MS)
    await write_packs(tmp_path, clock)
    async with open_node(tmp_path, clock) as node:
        span = list_spans(node)[1]
        damage(node, span, kind)
        newer = range(span.end_offset, PACKED_COUNT)
        assert await write(node, span.first_offset, *newer) == [-1, *newer]
        assert "deduplicate.ms" in caplog.text
        assert 0 < get_real_window_ms(node) <= 10_000 * len(newer)


async def test_damaged_packs_before_the_window_do_not_shorten_it(tmp_path):
    clock = FakeClock(START_MS)
    await write_packs(tmp_path, clock)
    clock.advance(2 * WINDOW_MS)
    async with open_node(tmp_path, clock) as node:
        await write(node, PACKED_COUNT)
    async with open_node(tmp_path, clock) as node:
        for span in list_spans(node):
            damage(node, span, "lost file")
        assert await write(node, 0, PACKED_COUNT) == [-1, PACKED_COUNT]
        assert get_real_window_ms(node) == WINDOW_MS


async def test_erasures_between_transactions_do_not_use_up_the_loads(tmp_path):
    """A transactional batch waits for the window like any other, but does not search it."""
    async with open_node(tmp_path, FakeClock(START_MS)) as node:
        await write(node, 1)
        for number in range(UNUSED_LOADS_MAX + 1):
            await node.node.erasures.erase("t", b"other%d" % number)
            await node.until(lambda: not node.instance.partition("t").would_defer(), step_ms=0)
        assert await write(node, 1) == [0]


async def test_records_after_a_rejected_entry_have_their_own_arrival_time(tmp_path, monkeypatch):
    def reject(*_):
        raise LogFullError("The disk is full.")

    clock = FakeClock(START_MS)
    async with open_node(tmp_path, clock) as node:
        await write(node, 1)
        clock.advance(2 * WINDOW_MS)
        with monkeypatch.context() as patch:
            patch.setattr(type(node.instance.partition("t").shard.group), "propose", reject)
            with pytest.raises(StorageFullError):
                await write(node, 2)
        await write(node, 2)
    async with open_node(tmp_path, clock) as node:
        assert await write(node, 1, 2) == [-1, 1]
