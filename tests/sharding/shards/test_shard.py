"""A shard on an in-memory replicated log: admission, visibility, acknowledgements, replay and step-down."""

import asyncio
import logging
import random
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raft.errors import EntryTooLargeError, LogBusyError, LogFullError
from raft.interfaces import Role, RoleChange
from sharding.api.partitions import AppendResult
from sharding.cluster.data_shards import DATA_COMMANDS
from sharding.errors import (
    ClosingError,
    HandingOverError,
    MessageTooLargeError,
    NotLeaderError,
    OutOfOrderSequenceError,
    OverloadedError,
    StorageFullError,
    UnknownPartitionError,
)
from sharding.groups.coordinator_state import GroupSlots
from sharding.shards import shard as shards
from sharding.shards.commands.append import Append
from sharding.shards.commands.splits import Close, Drop, Open, RaiseLogStart
from sharding.shards.commands.table import decode_body, encode
from sharding.shards.shard import Shard, ShardResources, ShardSettings
from sharding.shards.shard_state import Chain, ShardState
from sharding.shards.write_split import SAME_SHARD_EPOCHS, SplitState, SplitTarget, WriteSplit
from store.model.events import TIMESTAMP_MS_MIN, Record
from store.records.batches import Producer, decode_records, encode_batch, read_header, split_batches
from tests.support.memory_group import MemoryDisk, MemoryGroup

TOPIC = b"t" * 16
LOGGER = logging.getLogger("test")


def make_batch(*values: bytes, ts: int = 5, producer: tuple[int, int, int] | None = None) -> memoryview:
    rows = [Record(i, ts, None, value) for i, value in enumerate(values or (b"v",))]
    stamp = Producer() if producer is None else Producer(*producer)
    return memoryview(bytearray(encode_batch(rows, base_offset=0, producer=stamp)))


@dataclass
class ShardHarness:
    """A shard that is the leader, with helpers to open partitions and append to them."""

    disk: MemoryDisk
    settings: ShardSettings = field(default_factory=ShardSettings)
    results: list[object] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.shard = Shard(
            1,
            resources=ShardResources.make_unshared(),
            call_soon=asyncio.get_running_loop().call_soon,
            logger=LOGGER,
            sections=[GroupSlots()],
            table=DATA_COMMANDS,
            settings=self.settings,
        )
        self.group = MemoryGroup(self.shard, self.disk)
        self.group.replay()
        self.shard.attach(self.group)
        self.group.lead()

    async def open(self, partition: int = 0) -> Chain:
        await self.shard.submit(Open(TOPIC, partition, 0, 1, SplitState()))
        return self.chain(partition)

    def chain(self, partition: int = 0) -> Chain:
        return self.shard.state.chains[TOPIC, partition]

    def append(
        self,
        batch: memoryview | None = None,
        *,
        acks: int = -1,
        partition: int = 0,
        on_done: Callable[[object], None] | None = None,
    ) -> None:
        batch = make_batch() if batch is None else batch
        self.shard.append(
            self.chain(partition),
            batch,
            read_header(batch),
            least_ms=TIMESTAMP_MS_MIN,
            acks=acks,
            on_done=on_done or self.results.append,
        )

    def offsets(self) -> list[int]:
        return [result.base_offset for result in self.results if isinstance(result, AppendResult)]

    def restarted(self) -> "ShardHarness":
        return ShardHarness(self.disk, self.settings)


async def run_ready_callbacks(count: int = 6) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_an_append_is_visible_and_acknowledged_when_it_is_committed() -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    harness.group.is_paused = True
    harness.append(make_batch(b"a", b"b"))
    await run_ready_callbacks()
    assert (chain.newest.next_offset, chain.newest.committed_offset, harness.results) == (2, 0, [])
    assert harness.shard.read_batches(chain, 0, 1000) == []
    harness.group.release()
    assert chain.newest.committed_offset == 2
    assert harness.results == [AppendResult(0, -1, 0)]
    (view,) = harness.shard.read_batches(chain, 1, 1000)
    assert [(one.offset, one.value) for one in decode_records(view)] == [(0, b"a"), (1, b"b")]


def values_in(view: memoryview) -> list[bytes | None]:
    return [one.value for position, _ in split_batches(view) for one in decode_records(view[position:])]


async def test_many_small_batches_are_read_as_one_buffer_of_bounded_size(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    values = [b"%d" % number * (number % 7) for number in range(100)]
    for value in values:
        harness.append(make_batch(value))
        await run_ready_callbacks()
    chain = harness.chain()
    (view,) = harness.shard.read_batches(chain, 0, 1 << 20)
    assert values_in(view) == values
    monkeypatch.setattr(shards, "JOINED_BYTES_MAX", len(view) // 4)
    monkeypatch.setattr(shards, "COPIED_BYTES_MAX", len(view) // 4)
    found: list[bytes | None] = []
    reads = 0
    while len(found) < len(values):
        reads += 1
        for view in harness.shard.read_batches(chain, len(found), 1 << 20):
            found += values_in(view)
    assert found == values
    assert 4 <= reads < 10


async def test_the_batch_carries_base_offset_and_leader_epoch() -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    harness.append()
    await run_ready_callbacks()
    again = harness.restarted()
    again.append()
    await run_ready_callbacks()
    chain = again.chain()
    headers = [read_header(view) for offset in (0, 1) for view in again.shard.read_batches(chain, offset, 1)]
    assert [(header.base_offset, header.leader_epoch) for header in headers] == [(0, 0), (1, 1)]
    assert chain.newest.epochs == [(0, 0), (1, 1)]


async def test_appends_are_batched_into_one_entry_while_the_writer_is_busy() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.group.is_paused = harness.group.is_writing = True
    for _ in range(5):
        harness.append()
        await run_ready_callbacks()
    assert harness.group.pending_count == 0
    harness.group.is_writing = False
    harness.append()
    await run_ready_callbacks()
    assert harness.group.pending_count == 1
    harness.group.release()
    assert harness.offsets() == [0, 1, 2, 3, 4, 5]


async def test_an_entry_that_is_full_does_not_wait_for_the_writer() -> None:
    harness = ShardHarness(MemoryDisk(), ShardSettings(buffer_bytes=1000))
    await harness.open()
    harness.group.is_paused = harness.group.is_writing = True
    for _ in range(20):
        harness.append()
    assert harness.group.pending_count == 20 * (len(make_batch()) + 62) // 1000


async def test_acks_1_waits_for_the_disk_and_acks_0_for_admission() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.group.is_paused = True
    harness.append(acks=0)
    harness.append(acks=1)
    harness.append(acks=-1)
    assert harness.results == [], "no callback runs during the call"
    await run_ready_callbacks()
    assert harness.offsets() == [0]
    harness.shard.on_persisted(harness.group.term, harness.group.applied + 1)
    assert harness.offsets() == [0, 1]
    harness.group.release()
    assert harness.offsets() == [0, 1, 2]


async def test_a_duplicate_of_a_pending_batch_waits_for_its_commit() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.group.is_paused = True
    harness.append(make_batch(producer=(7, 0, 0)))
    harness.append(make_batch(producer=(7, 0, 0)))
    await run_ready_callbacks()
    assert harness.results == []
    harness.group.release()
    assert harness.results == [AppendResult(0, -1, 0), AppendResult(0, -1, 0, is_duplicate=True)]
    harness.append(make_batch(producer=(7, 0, 0)))
    await run_ready_callbacks()
    assert harness.results[2] == AppendResult(0, -1, 0, is_duplicate=True)
    assert harness.chain().newest.committed_offset == 1
    with pytest.raises(OutOfOrderSequenceError):
        harness.append(make_batch(producer=(7, 0, 5)))


async def test_a_step_down_logs_no_error_for_a_command_whose_caller_is_gone() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.group.is_paused = True
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    submitted = weakref.ref(harness.shard.submit(Drop(TOPIC, 0)))
    await run_ready_callbacks()
    harness.group.step_down(2)
    assert (submitted(), errors) == (None, [])


async def test_a_step_down_fails_each_waiting_request_once_and_leaves_no_state_behind() -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    harness.group.is_paused = True
    for acks in (0, 1, -1):
        harness.append(make_batch(producer=(acks + 9, 0, 0)), acks=acks)
    harness.append(make_batch(producer=(8, 0, 0)))
    submitted = harness.shard.submit(Drop(TOPIC, 0))
    await run_ready_callbacks()
    assert len(harness.results) == 1, "acks=0"
    harness.group.step_down(2)
    assert [type(result) for result in harness.results[1:]] == [NotLeaderError] * 3
    assert isinstance(submitted.exception(), NotLeaderError)
    assert chain.newest.next_offset == chain.newest.committed_offset == 0
    with pytest.raises(NotLeaderError) as raised:
        harness.append()
    assert raised.value.leader_id == 2
    harness.group.is_paused = False
    harness.group.lead()
    harness.append(make_batch(producer=(8, 0, 0)))
    await run_ready_callbacks()
    assert harness.results[4] == AppendResult(0, -1, 0), "not a duplicate: the first one was lost"
    assert harness.shard.inflight_bytes == 0


@pytest.mark.parametrize(
    ("rejection", "expected"),
    [
        (LogFullError("full"), StorageFullError),
        (LogBusyError("busy"), HandingOverError),
        (EntryTooLargeError(9, 8), MessageTooLargeError),
    ],
)
async def test_a_batch_that_the_log_rejects_is_rolled_back(rejection: Exception, expected: type[Exception]) -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    harness.group.is_paused = True
    harness.append(make_batch(producer=(7, 0, 0)))
    await run_ready_callbacks()
    harness.append(make_batch(producer=(7, 0, 1)))
    harness.group.rejection = rejection
    await run_ready_callbacks()
    assert [type(result) for result in harness.results] == [expected]
    assert chain.newest.next_offset == 1, "the batch in flight stays admitted"
    harness.group.rejection = None
    harness.append(make_batch(producer=(7, 0, 1)))
    await run_ready_callbacks()
    harness.group.release()
    assert harness.offsets() == [0, 1]


async def test_the_batch_after_a_rejected_one_gets_the_same_error_instead_of_out_of_order() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.append(make_batch(producer=(7, 0, 0)))
    await run_ready_callbacks()
    harness.append(make_batch(producer=(7, 0, 1)))
    harness.group.rejection = LogBusyError("leadership is being transferred")
    await run_ready_callbacks()
    assert isinstance(harness.results[1], HandingOverError)
    with pytest.raises(HandingOverError):
        harness.append(make_batch(producer=(7, 0, 2)))


async def test_a_duplicate_of_a_batch_that_the_log_rejects_is_rejected_too() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.append(make_batch(producer=(7, 0, 0)))
    harness.append(make_batch(producer=(7, 0, 0)))
    harness.group.rejection = LogFullError("full")
    await run_ready_callbacks()
    assert [type(result) for result in harness.results] == [StorageFullError] * 2
    harness.group.rejection = None
    harness.append(make_batch(b"another", producer=(8, 0, 0)))
    await run_ready_callbacks()
    assert harness.results[2:] == [AppendResult(0, -1, 0)], "the later commit acknowledges nothing else"


async def test_without_free_space_new_records_are_rejected_and_other_commands_are_accepted() -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    harness.append(make_batch(producer=(7, 0, 0)))
    await run_ready_callbacks()
    harness.shard.disk_allowance.remaining_bytes, harness.shard.disk_allowance.rejection_reason = -1, "full of t"
    for batch in (
        make_batch(),
        make_batch(producer=(7, 0, 1)),
        make_batch(producer=(7, 0, 2)),
        make_batch(producer=(8, 0, 0)),
    ):
        with pytest.raises(StorageFullError, match="full of t"):
            harness.append(batch)
    harness.append(make_batch(producer=(7, 0, 0)))
    await run_ready_callbacks()
    assert [result.is_duplicate for result in harness.results] == [False, True], "a duplicate needs no space"
    assert await harness.shard.submit(RaiseLogStart(TOPIC, 0, 1)) == 1
    harness.shard.disk_allowance.remaining_bytes = 50
    harness.append(make_batch(producer=(7, 0, 1)))
    with pytest.raises(StorageFullError, match="full of t"):
        harness.append(make_batch(producer=(7, 0, 2)))
    await run_ready_callbacks()
    assert chain.newest.committed_offset == 2, "only the batch that fits is stored"


async def test_a_client_is_not_reported_for_the_timestamp_of_a_rejected_batch() -> None:
    harness = ShardHarness(MemoryDisk())
    split = (await harness.open()).newest
    harness.append(make_batch(ts=9))
    split.newest_sent = 9, "refused"
    harness.group.rejection = LogFullError("full")
    await run_ready_callbacks()
    harness.group.rejection = None
    harness.append(make_batch(ts=7))
    await run_ready_callbacks()
    assert split.greatest_ms == 7
    assert split.newest_client is None


async def test_too_many_bytes_in_flight_cause_backpressure() -> None:
    harness = ShardHarness(MemoryDisk(), ShardSettings(inflight_bytes=300))
    await harness.open()
    harness.group.is_paused = True
    for _ in range(3):
        harness.append()
    with pytest.raises(OverloadedError):
        harness.append()
    await run_ready_callbacks()
    harness.group.release()
    harness.append()
    await run_ready_callbacks()
    harness.group.release()
    assert harness.offsets() == [0, 1, 2, 3]


async def test_nothing_is_admitted_after_a_close_was_appended() -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    harness.append()
    closing = harness.shard.submit(Close(TOPIC, 0, 0, 2, SplitTarget(1, 1)))
    with pytest.raises(NotLeaderError):
        harness.append()
    assert await closing == 1
    with pytest.raises(NotLeaderError):
        harness.append()
    inherited = chain.newest.make_successor_state(harness.shard.term, SAME_SHARD_EPOCHS)
    assert await harness.shard.submit(Open(TOPIC, 0, 1, 3, inherited)) is True
    assert await harness.shard.submit(Open(TOPIC, 0, 1, 3, inherited)) is False, "a repetition"
    harness.append()
    await run_ready_callbacks()
    assert harness.offsets() == [0, 1]
    assert [(split.number, split.first_offset) for split in chain.splits] == [(0, 0), (1, 1)]


def hold(harness: ShardHarness, batch: memoryview | None = None) -> None:
    batch = make_batch() if batch is None else batch
    harness.shard.defer_append(harness.chain(), len(batch), lambda: harness.append(batch), harness.results.append)


async def cut(harness: ShardHarness, number: int = 0) -> None:
    await harness.shard.submit(Close(TOPIC, 0, number, 2, SplitTarget(number + 1, 1)))
    inherited = harness.chain().newest.make_successor_state(harness.shard.term, SAME_SHARD_EPOCHS)
    await harness.shard.submit(Open(TOPIC, 0, number + 1, 3, inherited))


async def test_appends_held_during_a_cut_are_appended_in_order_when_the_next_split_opens() -> None:
    harness = ShardHarness(MemoryDisk(), ShardSettings(buffer_bytes=300))
    chain = await harness.open()
    harness.append(make_batch(producer=(7, 0, 0)))
    cutting = asyncio.ensure_future(cut(harness))
    await asyncio.sleep(0)
    for sequence in (1, 2, 3, 9):
        hold(harness, make_batch(producer=(7, 0, sequence)))
    assert harness.offsets() == []
    await cutting
    await run_ready_callbacks()
    assert harness.offsets() == [0, 1, 2, 3]
    assert [type(one) for one in harness.results if not isinstance(one, AppendResult)] == [OutOfOrderSequenceError]
    assert [split.record_count for split in chain.splits] == [1, 3]
    assert harness.shard.inflight_bytes == 0


async def test_a_held_append_is_not_rejected_for_the_size_of_its_successor() -> None:
    harness = ShardHarness(MemoryDisk(), ShardSettings(inflight_bytes=300))
    await harness.open()
    cutting = asyncio.ensure_future(cut(harness))
    await asyncio.sleep(0)
    hold(harness)
    hold(harness, make_batch(b"v" * 400))
    await cutting
    await run_ready_callbacks()
    assert harness.offsets() == [0, 1]


async def test_appends_held_for_a_rejected_close_continue_in_the_open_split() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.group.rejection = LogBusyError("busy")
    closing = harness.shard.submit(Close(TOPIC, 0, 0, 2, SplitTarget(1, 1)))
    hold(harness)
    asyncio.get_running_loop().call_soon(setattr, harness.group, "rejection", None)
    await run_ready_callbacks()
    assert isinstance(closing.exception(), OverloadedError)
    assert harness.results == [AppendResult(0, -1, 0)]
    assert harness.shard.inflight_bytes == 0


async def test_appends_are_held_only_if_the_next_split_is_local_and_only_up_to_a_limit() -> None:
    harness = ShardHarness(MemoryDisk(), ShardSettings(inflight_bytes=150))
    await harness.open()
    with pytest.raises(NotLeaderError):
        hold(harness)
    harness.group.is_paused = True
    closing = harness.shard.submit(Close(TOPIC, 0, 0, 2, SplitTarget(1, 1)))
    hold(harness)
    hold(harness)
    with pytest.raises(OverloadedError):
        hold(harness)
    harness.group.step_down()
    assert [type(result) for result in harness.results] == [NotLeaderError] * 2
    assert isinstance(closing.exception(), NotLeaderError)
    assert harness.shard.inflight_bytes == 0
    harness.group.is_paused = False
    harness.group.lead()
    await harness.shard.submit(Close(TOPIC, 0, 0, 2, SplitTarget(1, 9)))
    with pytest.raises(NotLeaderError):
        hold(harness)


async def test_a_closed_split_stays_closed_under_the_next_leader_and_after_a_restart() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    await harness.shard.submit(Close(TOPIC, 0, 0, 2, SplitTarget(1, 1)))
    harness.group.step_down()
    harness.group.lead()
    harness.shard.save_checkpoint()
    for one in (harness, harness.restarted()):
        with pytest.raises(NotLeaderError):
            one.append()


async def test_a_duplicate_is_detected_across_a_cut() -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    harness.append(make_batch(producer=(7, 0, 0)))
    await harness.shard.submit(Close(TOPIC, 0, 0, 2, SplitTarget(1, 1)))
    await harness.shard.submit(Open(TOPIC, 0, 1, 3, chain.newest.make_successor_state(harness.shard.term, 0)))
    harness.append(make_batch(producer=(7, 0, 0)))
    await run_ready_callbacks()
    assert harness.results[-1] == AppendResult(0, -1, 0, is_duplicate=True)


async def test_a_partition_dropped_under_another_leader_admits_nothing() -> None:
    harness = ShardHarness(MemoryDisk())
    dropped, replaced = await harness.open(0), await harness.open(1)
    harness.group.step_down()
    drop = Drop(TOPIC, 0)
    entry = b"".join(bytes(part) for part in encode(drop))
    harness.disk.entries.append((2, entry))
    harness.group.replay()
    assert dropped.is_dropped
    # Install a snapshot from the other leader, in which partition 1 is missing too.
    harness.shard.restore(ShardState([GroupSlots()]).snapshot())
    harness.group.lead()
    for chain in (dropped, replaced):
        batch = make_batch()
        with pytest.raises(NotLeaderError):
            harness.shard.append(chain, batch, read_header(batch), least_ms=5, acks=-1, on_done=harness.results.append)
        with pytest.raises(UnknownPartitionError):
            harness.shard.defer_append(chain, 1, lambda: None, harness.results.append)
    assert harness.shard.is_idle, "nothing was proposed to the log"


async def test_the_log_start_never_decreases_and_never_passes_the_high_watermark() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    for _ in range(3):
        harness.append()
    found = [await harness.shard.submit(RaiseLogStart(TOPIC, 0, offset)) for offset in (2, 1, 9)]
    assert found == [2, 2, 3]
    assert await harness.shard.submit(RaiseLogStart(TOPIC, 1, 1)) is None


async def test_watchers_are_notified_once_per_entry_and_when_leadership_ends() -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()
    notified: list[int] = []
    unsubscribe = harness.shard.watch(chain, lambda: notified.append(chain.newest.committed_offset))
    for _ in range(4):
        harness.append()
    await run_ready_callbacks()
    assert notified == [4]
    harness.group.step_down()
    assert notified == [4, 4]
    unsubscribe()
    harness.group.lead()
    assert notified == [4, 4]


async def test_a_failing_callback_stops_neither_the_log_nor_other_callbacks(caplog: pytest.LogCaptureFixture) -> None:
    harness = ShardHarness(MemoryDisk())
    chain = await harness.open()

    def fail(*_: object) -> None:
        raise RuntimeError

    harness.shard.watch(chain, fail)
    harness.shard.observe_appends(fail)
    harness.shard.observe_commands(Close, fail)
    harness.append(on_done=fail)
    harness.append()
    await harness.shard.submit(Close(TOPIC, 0, 0, 2, SplitTarget(1, 1)))
    assert harness.offsets() == [1]
    assert len([one for one in caplog.records if one.exc_info]) == 4


async def test_observers_see_applied_appends_and_commands_until_they_unsubscribe() -> None:
    harness = ShardHarness(MemoryDisk())
    seen: list[int] = []
    dropped: list[object] = []

    def on_append(splits: list[WriteSplit], appends: list[Append]) -> None:
        assert splits[-1].committed_offset == appends[-1].end_offset
        seen.extend(one.base_offset for one in appends)

    unsubscribe = harness.shard.observe_appends(on_append)
    harness.shard.observe_commands(Drop, lambda _command, result, _at: dropped.append(result))
    await harness.open()
    harness.append()
    await run_ready_callbacks()
    await harness.shard.submit(Drop(TOPIC, 0))
    await harness.shard.submit(Drop(TOPIC, 0))
    unsubscribe()
    await harness.open()
    harness.append()
    await run_ready_callbacks()
    assert seen == [0]
    assert dropped == [True, False]


async def test_a_role_observer_is_notified_after_the_shard_has_changed_its_role() -> None:
    harness = ShardHarness(MemoryDisk())
    notified: list[tuple[Role, bool]] = []

    def on_role(change: RoleChange) -> None:
        notified.append((change.role, harness.shard.is_leader))

    harness.shard.observe_roles(on_role)
    harness.group.step_down()
    harness.group.lead()
    assert notified == [(Role.FOLLOWER, False), (Role.LEADER, True)]


async def test_drain_returns_when_all_is_committed_and_a_closing_shard_rejects_requests() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.group.is_paused = True
    harness.append()
    harness.shard.stop_admitting()
    draining = asyncio.ensure_future(harness.shard.drain())
    await run_ready_callbacks()
    assert not draining.done()
    with pytest.raises(ClosingError):
        harness.append()
    with pytest.raises(ClosingError):
        harness.shard.submit(Drop(TOPIC, 0))
    harness.group.release()
    await draining
    assert harness.offsets() == [0]


async def test_a_failure_while_applying_an_entry_fails_the_requests_that_wait_for_it() -> None:
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    harness.group.is_paused = True
    harness.append()
    await run_ready_callbacks()
    harness.chain().newest.committed_offset = 17
    with pytest.raises(AssertionError):
        harness.group.release()
    harness.group.step_down()
    assert [type(result) for result in harness.results] == [NotLeaderError]


# Random events for a shard, as (kind, a number whose meaning depends on the kind).
EVENTS = st.lists(
    st.tuples(
        st.sampled_from(["append", "append", "produce", "release", "turn", "refuse", "step down", "cut", "checkpoint"]),
        st.integers(0, 5),
    ),
    max_size=40,
)


@given(events=EVENTS, seed=st.integers(0, 1 << 16))
@example(events=[("refuse", 1), ("cut", 0), ("turn", 0)], seed=0)
async def test_acknowledged_batches_survive_and_replicas_are_equal_after_random_events(
    events: list[tuple[str, int]], seed: int
) -> None:
    rng = random.Random(seed)
    harness = ShardHarness(MemoryDisk())
    await harness.open()
    await harness.open(1)
    harness.group.is_paused = True
    sent: dict[bytes, int] = {}
    acknowledged: dict[bytes, tuple[int, int]] = {}
    sequences = [0] * 6

    def send(partition: int, producer: tuple[int, int, int] | None) -> bool:
        value = b"%d" % len(sent)

        def on_done(result: object) -> None:
            if isinstance(result, AppendResult) and not result.is_duplicate:
                assert value not in acknowledged, "acknowledged twice"
                acknowledged[value] = partition, result.base_offset
                assert harness.chain(partition).newest.committed_offset > result.base_offset

        try:
            harness.append(make_batch(value, producer=producer), partition=partition, on_done=on_done)
        except NotLeaderError, HandingOverError, OutOfOrderSequenceError:
            return False
        sent[value] = partition
        return True

    cuts: list[tuple[Close | Open, asyncio.Future[object]]] = []
    for kind, number in events:
        chain = harness.chain(number % 2)
        match kind:
            case "append":
                send(number % 2, None)
            case "produce":
                # The producer usually advances its sequence after an admitted batch, and otherwise repeats it.
                if send(number % 2, (number, 0, sequences[number])):
                    sequences[number] += rng.random() < 0.7
            case "release":
                harness.group.release(min(number, harness.group.pending_count))
            case "turn":
                await run_ready_callbacks(1)
            case "refuse":
                harness.group.rejection = LogBusyError("busy") if number % 2 else None
            case "step down":
                harness.group.step_down()
                harness.group.lead()
                sequences = [0] * 6
            case "cut":
                number_now, now_ms = chain.newest.number, len(cuts)  # Each command is unique.
                if not chain.newest.is_closed:
                    command = Close(TOPIC, number % 2, number_now, now_ms, SplitTarget(number_now + 1, 1))
                    cuts.append((command, harness.shard.submit(command)))
                elif chain.newest.committed_offset == chain.newest.next_offset:
                    inherited = chain.newest.make_successor_state(harness.shard.term, 0)
                    command = Open(TOPIC, number % 2, number_now + 1, now_ms, inherited)
                    cuts.append((command, harness.shard.submit(command)))
            case _:
                harness.shard.save_checkpoint()
        for one in harness.shard.state.splits():
            assert one.first_offset <= one.committed_offset <= one.next_offset
    harness.group.rejection = None
    await run_ready_callbacks(2)
    harness.group.release()
    await run_ready_callbacks(2)
    harness.group.release()
    log = [command for _, body in harness.disk.entries for command, _ in decode_body(DATA_COMMANDS, memoryview(body))]
    for command, done in cuts:
        match done.exception():
            case None:
                assert log.count(command) == 1
            case HandingOverError():
                assert command not in log, "a rejected command is not in the log, so it can be retried"
            case error:
                assert isinstance(error, NotLeaderError), "only a step-down leaves the outcome of a cut unknown"
    assert all(split.admission.is_empty for split in harness.shard.state.splits())
    state = harness.shard.state.snapshot()
    from_scratch = ShardHarness(MemoryDisk(entries=list(harness.disk.entries), term=harness.disk.term))
    from_checkpoint = harness.restarted()
    assert from_scratch.shard.state.snapshot() == state, "a replica that replays the log equals the leader"
    assert from_checkpoint.shard.state.snapshot() == state, "a checkpoint and the tail equal the whole log"
    for value, (partition, base_offset) in acknowledged.items():
        chain = from_scratch.chain(partition)
        view = from_scratch.shard.read_batches(chain, base_offset, 1)[0]
        assert [(one.offset, one.value) for one in decode_records(view)] == [(base_offset, value)]
