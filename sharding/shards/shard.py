"""One replica of a shard: the Raft state machine, with the produce path, group commit and backpressure.

Everything runs on the Raft group's event loop. Other modules use a shard as follows:

- `submit(command)` appends a command and returns a future for the result of its `execute`. The future fails with
  NotLeaderError on step-down and with ClosingError on shutdown, and the outcome is then unknown. A command that the log
  rejects was never appended and may be resent. Those errors are HandingOverError (resend to the next leader, as
  `cluster.router` does), StorageFullError and MessageTooLargeError.
- `append(...)` is the produce path. It uses one callback per batch, and no task or future.
- `observe_appends`, `observe_commands` and `observe_roles` register callbacks that run after a change is applied, on
  leaders and followers, and for the entries replayed at a restart. Entries before the checkpoint are not replayed. A
  component that derives data from appends (the live index) therefore keeps its own position and pulls with
  `read_batches` up to `split.committed_offset`. Its callback only wakes it.
- `observe_restores` reports that the entire state was replaced, because a replica that had fallen too far behind
  installed the leader's files. The `Chain` objects stay the same, and the skipped entries are not reported.
- `watch(chain, callback)` registers a callback for each applied entry that changes the chain, and for the start and end
  of leadership.
- Other components replicate their state as a `shard_state.Section`, which is passed to the constructor and retrieved
  with `state.section(Kind)`.

Commands are queued while the log writer is busy. Otherwise they become one entry at the end of the event loop
iteration, or of a round (`commit_rounds`). Their order in the log is the order of the `submit` and `append` calls.

The *admission state* is the leader's view of the shard including uncommitted commands. It always equals the committed
state plus `on_append` of every command in flight, in order, and is recomputed that way after a role change or a failed
proposal.

A partition's batches cover its offsets without a gap, and offsets never change. Leader epochs follow the Raft term and
never decrease.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import groupby
from time import perf_counter_ns
from typing import Protocol, TypeVar, cast

import anyio
import anyio.to_thread
import msgspec
import numpy as np

from oscompat.threads import DutyCycle
from raft.errors import EntryTooLargeError, GroupStoppedError, LogBusyError, LogFullError, RaftError
from raft.errors import NotLeaderError as RaftNotLeaderError
from raft.interfaces import Buffer, GroupId, Index, LogPosition, NodeId, RaftGroup, Role, RoleChange, Term
from raft.observers import AsyncObservers, Observers
from store.errors import DamagedPackError
from store.model.byte_spans import Spans
from store.packs.directory import PackCache, PackHistory
from store.records.batches import BatchHeader, stamp

from ..api.partitions import AppendResult
from ..errors import (
    ClosingError,
    HandingOverError,
    InvalidProducerEpochError,
    MessageTooLargeError,
    NotLeaderError,
    OutOfOrderSequenceError,
    OverloadedError,
    ShardingError,
    ShardStoppedError,
    StorageFullError,
    UnknownPartitionError,
)
from ..runtime.histogram import LatencyHistogram
from .checkpoint_schedule import PACED_SHARE, PAUSE_S, CheckpointSchedule
from .commands.append import Append, execute_appends
from .commands.clock import RecordArrivalTime
from .commands.command import COMMAND_HEAD, Command, CommandPosition
from .commands.table import COMMANDS, CommandTable, decode_body, encode
from .commit_rounds import LARGE_BATCH_BYTES, CommitRounds
from .decompression_budget import DecompressionBudget
from .deferred_appends import DeferredAppend, DeferredAppends, OnDone
from .disk_allowance import DiskAllowance
from .idempotent_producers import read_sequence
from .observers import AppendObserver, C, RoleObserver, ShardObservers
from .remote_packs import NoRemotePacks, RemotePacks
from .shard_state import Chain, Section, ShardState
from .tail_cache import TailCache
from .write_split import NO_OFFSETS, NOTHING_SENT, WriteSplit

# Smaller payloads are copied: into their log entry, because a view would keep the entire request frame alive, and into
# a shared buffer for a fetch, because each view costs a write vector.
COPIED_BYTES_MAX = 16 * 1024
# The approximate limit for one such copy of fetched batches, which takes memory and a few milliseconds.
JOINED_BYTES_MAX = 4 << 20
# Up to this many batches are not worth copying into one buffer.
SEPARATE_READS_MAX = 8
# The resolution of arrival times.
CLOCK_MS = 60_000
LOADING_SHARE_MAX = 0.5
# The maximum number of threads that read one shard's packs concurrently.
READERS_MAX = 4

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardSettings:
    """The limits of one shard. `timesplit.config.settings` documents them for operators."""

    buffer_bytes: int = 1 << 20
    inflight_bytes: int = 64 << 20
    checkpoint_bytes: int = 64 << 20
    decompression: DecompressionBudget = field(default_factory=DecompressionBudget)


class CallSoon(Protocol):
    def __call__(self, callback: Callable[[], object], /) -> object: ...


class ShardResources:
    """The objects that all data shards of a node share."""

    def __init__(self, disk_allowance: DiskAllowance, pack_cache: PackCache, remote_packs: RemotePacks) -> None:
        self.disk_allowance = disk_allowance
        self.pack_cache = pack_cache
        self.remote_packs = remote_packs
        # Called before a command is submitted, and with None when leadership ends, so that records with `ack=buffer`
        # are flushed first (see `sharding.buffers`).
        self.on_flush_due: Observers[[Shard, Command | None]] = Observers()
        # Awaited by a reader that has found a damaged pack. An observer returns whether it has repaired the shard.
        self.on_damaged_pack: AsyncObservers[[Shard], bool] = AsyncObservers()

    @classmethod
    def make_unshared(cls) -> "ShardResources":
        """Return resources without a disk limit or a bucket, which suit a shard that stores no records."""
        return cls(DiskAllowance(), PackCache(), NoRemotePacks())


class _PendingCommand(msgspec.Struct, eq=False):
    """An uncommitted command, its encoded bytes (`parts`, `size` in total) and its completion callback."""

    command: Command
    acks: int
    on_done: OnDone
    parts: Sequence[Buffer]
    size: int


class _ProposedEntry:
    """A proposed log entry. `persisted` lists its acks=1 appends, which wait only for the leader's disk."""

    __slots__ = ("index", "pending", "persisted", "size", "started_ns", "term")

    def __init__(self, term: int, index: int, pending: list[_PendingCommand], size: int) -> None:
        self.term = term
        self.index = index
        self.pending = pending
        self.size = size
        self.started_ns = perf_counter_ns()
        self.persisted = [p for p in pending if p.acks == 1]


class Shard:
    """One replica of a shard. Implements `raft.interfaces.StateMachine`; only its event loop changes the state."""

    def __init__(  # noqa: PLR0913, PLR0915 - all but one are keyword-only, and each field is a statement
        self,
        shard_id: int,
        *,
        resources: ShardResources,
        call_soon: CallSoon,
        logger: logging.Logger,
        sections: Sequence[Section] = (),
        settings: ShardSettings | None = None,
        table: CommandTable = COMMANDS,
        rounds: CommitRounds | None = None,
    ) -> None:
        self.shard_id = shard_id
        self.state = ShardState(sections)
        self.is_leader = False
        self.term = 0
        self.applied = 0
        # The totals since the replica was opened, from which `cluster.balancing.load_meter` estimates its load.
        self.applied_command_count = 0
        self.applied_bytes = 0
        self._group: RaftGroup | None = None
        self._call_soon = call_soon
        self._logger = logger
        self._settings = settings or ShardSettings()
        self._table = table
        self._rounds = rounds
        self._is_closing = False

        self._queued: list[_PendingCommand] = []
        self._queued_bytes = self._bulk_bytes = 0
        self._is_flush_due = False
        # Whether the queue must not wait for the end of a round.
        self._is_urgent = False
        # Whether the log accepted writes when a queued batch arrived in this loop iteration. Later ones join its entry.
        self._is_log_checked = False
        self._entries: deque[_ProposedEntry] = deque()
        self.commits = LatencyHistogram()
        self._unpersisted: deque[_ProposedEntry] = deque()
        self._inflight_bytes = 0
        # The callbacks of retries that duplicate an uncommitted batch, by (topic id, partition, base offset).
        self._duplicate_waiters: dict[tuple[bytes, int, int], list[OnDone]] = {}
        self.deferred = DeferredAppends(self._add_inflight_bytes, self._complete)
        # While this is set, nothing is proposed. `one_entry` also sets it.
        self._is_applying = False
        self._checkpoints = CheckpointSchedule(self._settings.checkpoint_bytes, self._checkpoint, call_soon)
        self._on_idle: asyncio.Future[None] | None = None

        self._observers = ShardObservers(f"shard {shard_id}", logger)
        # The remaining space on this node's disk, and the reason why other replicas' disks are full, or "" if they are
        # not (see `maintenance.disk_budget`).
        self.disk_allowance = resources.disk_allowance
        self.replica_disk_error = ""
        # By topic id: the delay for each record of a throttled stream, and the reason why this node has no memory for
        # a topic's records (see `maintenance.memory_budget`).
        self.record_delays_ms: dict[bytes, float] = {}
        self.memory_errors: dict[bytes, str] = {}
        self.decompression = self._settings.decompression
        # So that `streams.outages` notices even brief rejections: the number of those that affect the whole shard, and
        # the topics that were rejected for lack of memory since it last looked.
        self.rejection_count = 0
        self.rejected_topic_ids: set[bytes] = set()
        # Whether a topic with `idle.advance.ms` has rejected a batch for lack of its writer schema since the last poll
        # of `streams.outages`.
        self.has_schema_rejection = False
        # The time from which the next append is preceded by a new `RecordArrivalTime` command.
        self.clock_due_ms = 0
        # All writes acknowledged before this event loop time are applied on this replica (see `read_barriers`).
        self.caught_up_at_s = -math.inf
        # Whether this replica's files have yet to be searched for erasures that they may have missed.
        self.is_unsearched = False
        # Whether an erasure may cover the offsets that new records would get (see `erasure.rollback_guard`).
        self.may_reuse_offsets = False
        self.tail_cache = TailCache()
        self.history = PackHistory(resources.pack_cache)
        self.remote_packs = resources.remote_packs
        self.flush_buffers = resources.on_flush_due
        self._on_damaged_pack = resources.on_damaged_pack
        self._readers = anyio.CapacityLimiter(READERS_MAX)

    def attach(self, group: RaftGroup) -> None:
        """Attach the Raft group that drives this shard. Before this call, entries can be replayed but not proposed."""
        self._group = group

    @property
    def is_attached(self) -> bool:
        """Whether the log is open. Other nodes already call this one while it opens the catalog's."""
        return self._group is not None

    @property
    def group(self) -> RaftGroup:
        assert self._group is not None, f"Shard {self.shard_id} is not attached to a Raft group."
        return self._group

    @property
    def group_id(self) -> GroupId:
        return GroupId(self.shard_id)

    @property
    def table(self) -> CommandTable:
        """The table of command types that this shard's log may contain."""
        return self._table

    @property
    def is_idle(self) -> bool:
        """Whether no command is queued or waiting to be committed."""
        return not self._queued and not self._entries

    @property
    def inflight_bytes(self) -> int:
        return self._inflight_bytes

    @property
    def disk_error(self) -> str:
        """The reason why this or another replica has no disk space for records, or an empty string."""
        return (
            self.disk_allowance.rejection_reason if self.disk_allowance.remaining_bytes < 0 else self.replica_disk_error
        )

    @property
    def is_sole_voter(self) -> bool:
        """Whether the Raft group has a single voter, so that no other node can have become its leader."""
        return len(self.group.configuration.voters) == 1

    def leader_epoch(self, split: WriteSplit) -> int:
        """Return the leader epoch of the partition whose newest split is `split`, in the latest known Raft term."""
        return split.leader_epoch(max(self.term, self.group.term, split.open_term))

    async def wait_until_leader(self) -> None:
        """Wait until this node leads the shard. The only member of a group does so soon after it starts.

        Raises: ShardStoppedError.
        """
        if self.is_leader:
            return
        stopped = ShardStoppedError(
            f"Shard {self.shard_id} stopped before this node became its leader. See the node's log for the cause."
        )
        if self.group.is_stopped:
            raise stopped
        leading: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def on_role(change: RoleChange) -> None:
            if leading.done():
                return
            if change.role is Role.LEADER:
                leading.set_result(None)
            elif self.group.is_stopped:
                leading.set_exception(stopped)

        unregister = self.observe_roles(on_role)
        try:
            await leading
        finally:
            unregister()

    async def drain(self) -> None:
        """Wait until every pending command has been committed or has failed."""
        while not self.is_idle:
            self._on_idle = asyncio.get_running_loop().create_future()
            await self._on_idle

    def _notify_idle(self) -> None:
        if self._on_idle is not None and self.is_idle:
            if not self._on_idle.done():
                self._on_idle.set_result(None)
            self._on_idle = None

    def stop_admitting(self) -> None:
        """Reject new commands because the node is shutting down, but let the pending ones commit."""
        self._is_closing = True
        if self._queued:
            self._propose()

    def _checkpoint(self) -> None:
        # The group may have stopped since the checkpoint was scheduled.
        if not self._is_closing and not self.group.is_stopped:
            self.save_checkpoint(is_paced=self._rounds is not None and self._rounds.is_busy)

    def save_checkpoint(self, *, is_paced: bool = False) -> None:
        """Save a checkpoint, so that a restart replays only later entries. Do not call this during `apply`."""
        captured = self.state.capture(DutyCycle(PACED_SHARE, PAUSE_S).pause) if is_paced else self.state.capture()
        self._checkpoints.on_saved(len(self.state.chains), captured.cost_bytes)
        self.group.save_checkpoint(captured.encode)

    def fail_pending(self) -> None:
        """Fail all pending commands with ClosingError. This is the last call before the group is closed."""
        self._is_closing = True
        self._checkpoints.stop()
        self._fail_all(ClosingError("The node is shutting down. The write may or may not have been committed."))

    def submit(self, command: Command) -> asyncio.Future[object]:
        """Append a command to the log, and return a future for the result of its `execute`.

        The module docstring lists the errors with which the future can fail. Raises: NotLeaderError, ClosingError.
        """
        self._check_leading()
        self.flush_buffers(self, command)
        future: asyncio.Future[object] = asyncio.get_running_loop().create_future()

        def settle(result: object) -> None:
            if future.done():
                return
            if isinstance(result, Exception):
                future.set_exception(result)
                if isinstance(result, NotLeaderError | ClosingError):
                    # The task that was to await the future may have been cancelled before its first step. This marks
                    # the error as retrieved, so that asyncio does not log an ordinary shutdown or election as a fault.
                    future.exception()
            else:
                future.set_result(result)

        parts = encode(command)
        command.on_append(self.state)
        self._is_urgent = True
        self._enqueue(_PendingCommand(command, -1, settle, parts, sum(map(len, parts))))
        return future

    def append(  # noqa: PLR0913 - all but three are keyword-only
        self,
        chain: Chain,
        batch: memoryview,
        header: BatchHeader,
        *,
        least_ms: int,
        acks: int,
        on_done: OnDone,
        is_promised: bool = False,
    ) -> None:
        """Assign offsets to a validated batch and queue it for the log. The shard takes ownership of its memory.

        The offset and leader epoch are written into the batch in place. `is_promised` skips the capacity checks for a
        batch that an insert buffer has already acknowledged; the buffer limits such batches itself.

        Raises: NotLeaderError, ClosingError, OverloadedError, StorageFullError, and the sequence errors of
        `idempotent_producers`.
        """
        split = chain.splits[-1]
        if not self.is_leader or self._is_closing:
            self._check_leading()
        if not split.is_admitting:
            raise NotLeaderError
        if self.may_reuse_offsets:
            self._check_offsets()
        if self._inflight_bytes > self._settings.inflight_bytes and not is_promised:
            self._check_inflight_limit()
        is_full = (
            self.disk_allowance.remaining_bytes < 0 or self.replica_disk_error or split.topic_id in self.memory_errors
        )
        if is_full and not is_promised and not self.is_duplicate(split, header):
            self.rejection_count += bool(self.disk_error)
            self.check_space(split.topic_id)
        base_offset = split.next_offset
        if header.producer_id >= 0:
            # Check this before the sequence. After a batch that the log rejected, the next one would be out of order.
            # The producer would then start a new epoch, in which its earlier writes are no longer deduplicated.
            if not self._is_log_checked:
                self._check_log_accepts()
            sequence = header.producer_id, header.producer_epoch, header.base_sequence, header.last_offset_delta + 1
            if (duplicate := split.admission.admit(sequence, base_offset)) is not None:
                self._acknowledge_duplicate(split, duplicate.base_offset, on_done)
                return
            self._is_log_checked = True
        split.next_offset = base_offset + header.last_offset_delta + 1
        epoch, greatest_ms = split.epoch_base + self.term - split.open_term, header.max_timestamp_ms
        stamp(batch, base_offset, epoch)
        append = Append(
            split.topic_id, split.partition, split.number, base_offset, epoch, least_ms, greatest_ms, batch, header
        )
        self.disk_allowance.remaining_bytes -= len(batch) * self.disk_allowance.record_cost
        head = append.encode_head()
        if self._rounds is not None and len(batch) < LARGE_BATCH_BYTES:
            self._rounds.batch_count += 1
        self._enqueue(_PendingCommand(append, acks, on_done, (head, batch), len(head) + len(batch)))

    @contextmanager
    def one_entry(self) -> Generator[None]:
        """Put all batches that are appended inside this context into one log entry, regardless of its size."""
        before, self._is_applying = self._is_applying, True
        try:
            yield
        finally:
            self._is_applying = before

    async def transfer(self, node: NodeId) -> None:
        """Flush buffered records, then transfer leadership to `node`. Raises the errors of `RaftGroup.transfer`."""
        self.flush_buffers(self, None)
        if self._queued:
            self._propose()
        await self.group.transfer(node)

    def is_clock_due(self, now_ms: int) -> bool:
        """Return whether the last arrival time is outdated, or the clock has been set back since."""
        return not 0 < self.clock_due_ms - now_ms <= 2 * CLOCK_MS

    def append_clock(self, now_ms: int) -> None:
        """Append a `RecordArrivalTime` command, which sets the arrival time of the following records.

        Raises: NotLeaderError, ClosingError.
        """
        self._check_leading()
        self.clock_due_ms = now_ms + CLOCK_MS
        parts = encode(command := RecordArrivalTime(now_ms))
        self._enqueue(_PendingCommand(command, -1, _ignore_result, parts, sum(map(len, parts))))

    def defer_append(
        self, chain: Chain, size: int, retry: Callable[[], None], on_done: OnDone, *, is_transactional: bool = False
    ) -> None:
        """Defer an append while its chain `is_deferring`: between two splits, or while it loads its recent records.

        Afterwards, the `retry` callbacks are called in order of arrival. An error from `retry` is passed to `on_done`.

        Raises: NotLeaderError if the successor opens on another shard or the topic is being deleted,
        UnknownPartitionError once it is deleted, ClosingError, OverloadedError.
        """
        self._check_leading()
        if chain.is_dropped:
            raise UnknownPartitionError("The topic was deleted.")
        target = chain.newest.admitted_target
        if chain.newest.is_admitting and chain.is_deferring:
            self._check_loading_limit()
        elif target is None or target.shard != self.shard_id:
            raise NotLeaderError
        self._check_inflight_limit()
        self.deferred.add(chain, DeferredAppend(size, retry, on_done, is_transactional))

    def _check_loading_limit(self) -> None:
        """Keep the batches that wait for recent records from taking the capacity of the shard's other topics."""
        if self.deferred.by_chain and self._inflight_bytes > LOADING_SHARE_MAX * self._settings.inflight_bytes:
            self.rejection_count += 1
            raise OverloadedError("The partition is reading its recent records for deduplicate.ms. Retry later.")

    def _add_inflight_bytes(self, size: int) -> None:
        self._inflight_bytes += size

    def check_space(self, topic_id: bytes) -> None:
        """Raise StorageFullError or OverloadedError if the disk or the memory has no room for a topic's records.

        Raises: also NotLeaderError.
        """
        self._check_offsets()
        if self.disk_allowance.remaining_bytes < 0 or self.replica_disk_error:
            raise StorageFullError(self.disk_error)
        if topic_id in self.memory_errors:
            self.rejected_topic_ids.add(topic_id)
            raise OverloadedError(self.memory_errors[topic_id])

    def _check_offsets(self) -> None:
        if self.may_reuse_offsets:
            self.rejection_count += 1
            raise NotLeaderError(
                is_rejected=True,
                message=f"Shard {self.shard_id} accepts records once its offsets are checked against the erasures,"
                " which needs the catalog's quorum. Retry, and check /health if this persists.",
            )

    def _check_inflight_limit(self) -> None:
        limit = self._settings.inflight_bytes
        if self._inflight_bytes > limit:
            self.rejection_count += 1
            raise OverloadedError(
                f"Shard {self.shard_id} is overloaded: {self._inflight_bytes} bytes are waiting to be committed, and"
                f" the limit is {limit}. Retry later."
            )

    def is_duplicate(self, split: WriteSplit, header: BatchHeader) -> bool:
        """Return whether the batch duplicates an appended one, in which case it needs a response but no space."""
        if header.producer_id < 0:
            return False
        try:
            return split.admission.find_duplicate(read_sequence(header)) is not None
        except ShardingError:  # The preceding batch may have been rejected.
            return False

    def acknowledge_retry(self, split: WriteSplit, header: BatchHeader, on_done: OnDone) -> bool:
        """Acknowledge a batch if it duplicates a stored one, and return whether it does.

        Raises: DuplicateSequenceError if the batch is stored, but too old for its offset to be remembered.
        """
        if header.producer_id < 0:
            return False
        try:
            stored = split.admission.find_duplicate(read_sequence(header))
        except InvalidProducerEpochError, OutOfOrderSequenceError:
            return False
        if stored is not None:
            self._acknowledge_duplicate(split, stored.base_offset, on_done)
        return stored is not None

    def _check_log_accepts(self) -> None:
        try:
            self.group.check_accepts()
        except RaftError as error:
            self.rejection_count += isinstance(error, LogFullError)
            raise _convert_raft_error(error) from error

    def _check_leading(self) -> None:
        if self._is_closing:
            raise ClosingError("The node is shutting down.")
        if not self.is_leader:
            leader = None if self._group is None else self._group.leader_id
            raise NotLeaderError(leader, is_rejected=True)

    def _acknowledge_duplicate(self, split: WriteSplit, base_offset: int, on_done: OnDone) -> None:
        """Acknowledge a duplicate batch: immediately if the original is committed, otherwise when it commits."""
        if base_offset < split.committed_offset:
            result = AppendResult(base_offset, -1, split.log_start, is_duplicate=True)
            self._call_soon(lambda: on_done(result))
        else:
            self._duplicate_waiters.setdefault((split.topic_id, split.partition, base_offset), []).append(on_done)

    def _make_early_result(self, pending: _PendingCommand) -> AppendResult:
        """Build the result of an append that is acknowledged before its commit (acks=0 or acks=1)."""
        command = pending.command
        assert isinstance(command, Append)
        chain = self.state.chains.get((command.topic_id, command.partition))
        return AppendResult(command.base_offset, command.log_append_time_ms, chain.newest.log_start if chain else 0)

    def _enqueue(self, pending: _PendingCommand) -> None:
        self._queued.append(pending)
        self._queued_bytes += pending.size
        self._inflight_bytes += pending.size
        if pending.size >= LARGE_BATCH_BYTES:
            self._bulk_bytes += pending.size
        # Nothing may be proposed during `apply`, because the Raft group is in the middle of an update.
        if self._queued_bytes >= self._settings.buffer_bytes and not self._is_applying:
            self._propose()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = self._is_log_checked = False
        if self._queued and not self.group.is_writing and not self._try_hold():
            self._propose()

    def _try_hold(self) -> bool:
        """Leave a queue of a few small batches to the end of the round."""
        if self._rounds is None or self._is_urgent:
            return False
        return self._rounds.hold(self._end_round, len(self._queued), self._bulk_bytes)

    def hurry_commit(self) -> None:
        """Keep the queue from waiting for a long round, which would limit a writer that waits for each response."""
        if self._queued and self._rounds is not None and self._rounds.add_awaited():
            self._is_urgent = True

    def _end_round(self) -> None:
        """Propose the queue now, or as soon as the log writer has finished the previous entry."""
        if not self._queued:
            return
        self._is_urgent = True
        if not self.group.is_writing:
            self._propose()

    def _flush_soon(self) -> None:
        if self._queued and not self._is_flush_due:
            self._is_flush_due = True
            self._call_soon(self._flush)

    def _propose(self) -> None:
        pending, size = self._queued, self._queued_bytes
        self._queued, self._queued_bytes, self._bulk_bytes = [], 0, 0
        self._is_urgent = self._is_log_checked = False
        try:
            proposal = self.group.propose(_build_entry_body(pending))
        except RaftError as error:
            self._reject(pending, size, _convert_raft_error(error))
            return
        entry = _ProposedEntry(proposal.term, proposal.index, pending, size)
        assert proposal.term == self.term, (
            f"The entry was proposed in term {proposal.term}, but this node leads in term {self.term}."
        )
        self._entries.append(entry)
        if entry.persisted:
            self._unpersisted.append(entry)
        for one in pending:
            if one.acks == 0:
                self._complete(one.on_done, self._make_early_result(one))

    def _reject(self, pending: list[_PendingCommand], size: int, error: Exception) -> None:
        """Undo the admission of commands that the log rejected, and schedule their callbacks with `error`."""
        self._inflight_bytes -= size
        self.rejection_count += isinstance(error, StorageFullError)
        self._rebuild_admission()
        callbacks = [one.on_done for one in pending]
        for one in pending:
            if isinstance(command := one.command, Append):
                # Another batch will get this offset, and its commit must not acknowledge the retries of this one.
                callbacks += self._duplicate_waiters.pop((command.topic_id, command.partition, command.base_offset), ())

        def notify() -> None:
            for on_done in callbacks:
                self._complete(on_done, error)
            # If a `Close` was rejected, its split is still open and deferred appends can proceed.
            self.deferred.retry_ready()

        self._call_soon(notify)

    def _rebuild_admission(self) -> None:
        # The last arrival time may have been undone, and the one before it would make new records seem old.
        self.clock_due_ms = 0
        for chain in self.state.chains.values():
            chain.reset_admission()
        for entry in self._entries:
            for one in entry.pending:
                one.command.on_append(self.state)
        self._undo_recent_records()

    def _undo_recent_records(self) -> None:
        """Forget the records that are no longer in the log. Their retries would otherwise be dropped as duplicates."""
        for chain in self.state.chains.values():
            if chain.recent_records is not None:
                chain.recent_records.undo(chain.newest.next_offset)

    def restore(self, state: bytes) -> None:
        assert self.is_idle, "Cannot restore a replica that has commands in flight."
        self.state.restore(state)
        self._observers.notify_restored()
        self._observers.notify_watchers(self.state)

    def apply(self, term: Term, index: Index, body: Sequence[Buffer], log_position: LogPosition) -> None:
        assert index > self.applied, f"Entry {index} is applied again, after entry {self.applied}."
        self.tail_cache.tails.clear()
        entries = self._entries
        if entries and entries[0].index == index:
            entry = entries.popleft()
            # A proposed entry is overwritten only after leadership is lost, and that clears `_entries`.
            assert entry.term == term, f"Entry {index} has term {term}, but it was proposed in term {entry.term}."
            try:
                self._apply_own(entry, log_position)
            except BaseException:
                # This is a bug, and the group stops. Keep the entry, so that the final role change fails its callbacks
                # too.
                entries.appendleft(entry)
                raise
            self._inflight_bytes -= entry.size
            self.commits.add(perf_counter_ns() - entry.started_ns)
            size, command_count = entry.size, len(entry.pending)
        else:
            joined = memoryview(body[0] if len(body) == 1 else b"".join(body))
            decoded = [*decode_body(self._table, joined)]
            positions = [log_position.position + position for _, position in decoded]
            at = CommandPosition(term, index, log_position.segment, 0)
            self._observers.notify_appends(*self._execute([command for command, _ in decoded], positions, at, None))
            size, command_count = len(joined), len(decoded)
        self.applied = index
        self.applied_command_count += command_count
        self.applied_bytes += size
        if self.deferred.by_chain:
            self._is_applying = True
            self.deferred.retry_ready()
            self._is_applying = False
        self._observers.notify_watchers(self.state)
        self._notify_idle()
        self._checkpoints.on_applied(size, command_count)

    def _apply_own(self, entry: _ProposedEntry, log_position: LogPosition) -> None:
        commands: list[Command] = []
        positions: list[int] = []
        results: list[object] = []
        position = log_position.position + COMMAND_HEAD.size
        for one in entry.pending:
            commands.append(one.command)
            positions.append(position)
            position += one.size
        at = CommandPosition(entry.term, entry.index, log_position.segment, 0)
        last_appends = self._execute(commands, positions, at, results)
        for pending, result in zip(entry.pending, results, strict=True):
            if pending.acks == -1:
                self._complete(pending.on_done, result)
        if self._duplicate_waiters:
            self._complete_duplicates(entry, results)
        self._observers.notify_appends(*last_appends)

    def _execute(
        self, commands: list[Command], positions: list[int], entry: CommandPosition, results: list[object] | None
    ) -> tuple[Sequence[WriteSplit], Sequence[Append]]:
        """Execute the commands of an entry, with consecutive appends together, and add their results if wanted.

        Return the appends at its end and their splits. The caller reports those to the observers, after its responses.
        """
        end, splits, appends = 0, (), ()
        for kind, same in groupby(commands, type):
            group = [*same]
            own_positions = positions[end : (end := end + len(group))]
            if kind is Append:
                appends = cast("list[Append]", group)
                splits = execute_appends(self.state, appends, entry.segment, own_positions)
                if results is not None:
                    for one, split in zip(appends, splits, strict=True):
                        results.append(AppendResult(one.base_offset, one.log_append_time_ms, split.log_start))
                continue
            self._observers.notify_appends(splits, appends)
            splits = appends = ()
            for command, position in zip(group, own_positions, strict=True):
                at = CommandPosition(entry.term, entry.entry_index, entry.segment, position)
                result = command.execute(self.state, at)
                self._observers.notify_command(command, result, at)
                if results is not None:
                    results.append(result)
        return splits, appends

    def on_persisted(self, term: Term, index: Index) -> None:
        waiting = self._unpersisted
        while waiting and waiting[0].index <= index:
            for one in waiting.popleft().persisted:
                self._complete(one.on_done, self._make_early_result(one))
        self._flush_soon()

    def on_role(self, change: RoleChange) -> None:
        self.tail_cache.tails.clear()
        if self.is_leader:
            self.is_leader = False
            self._fail_all(NotLeaderError(change.leader))
            self.flush_buffers(self, None)
        self.term = change.term
        if change.role is Role.LEADER:
            # This term's no-op entry is applied, so the committed state equals the appended state.
            self.is_leader = True
            for split in self.state.splits():
                split.last_append_ms, split.newest_sent = 0, NOTHING_SENT
        for split in self.state.splits():
            # Another leader may put other records at the offsets that were not committed.
            split.untimed_offsets = NO_OFFSETS
        self._rebuild_admission()
        self._observers.notify_role(change)
        self.state.changed.update(self.state.chains.values())
        self._observers.notify_watchers(self.state)

    def _fail_all(self, error: Exception) -> None:
        """Fail every pending command with `error`, except those that have already been acknowledged."""
        unpersisted = {entry.index for entry in self._unpersisted}
        pending = [
            one
            for entry in self._entries
            for one in entry.pending
            if one.acks == -1 or (one.acks == 1 and entry.index in unpersisted)
        ]
        pending += self._queued
        on_done = [one.on_done for one in pending]
        on_done += [one for waiting in self._duplicate_waiters.values() for one in waiting]
        on_done += self.deferred.take_all()
        for chain in self.state.chains.values():
            chain.close_window()
        # An entry may be committed and still wait for the leader's own disk.
        applied = [entry for entry in self._unpersisted if entry.index <= self.applied]
        on_done += [one.on_done for entry in applied for one in entry.persisted]
        self._entries.clear()
        self._unpersisted.clear()
        self._queued = []
        self._duplicate_waiters.clear()
        self._queued_bytes = self._bulk_bytes = self._inflight_bytes = 0
        for one in on_done:
            self._complete(one, error)
        self._notify_idle()

    def _complete(self, on_done: OnDone, result: object) -> None:
        try:
            on_done(result)
        except Exception:
            # A bug in a listener must not stop the shard in the middle of an entry.
            self._logger.exception("A completion callback of shard %d failed.", self.shard_id)

    def _complete_duplicates(self, entry: _ProposedEntry, results: Sequence[object]) -> None:
        for one, result in zip(entry.pending, results, strict=True):
            command = one.command
            if isinstance(command, Append) and isinstance(result, AppendResult):
                waiting = self._duplicate_waiters.pop((command.topic_id, command.partition, command.base_offset), ())
                for on_done in waiting:
                    self._complete(on_done, msgspec.structs.replace(result, is_duplicate=True))

    def observe_appends(self, observer: AppendObserver) -> Callable[[], None]:
        """Call `observer(splits, appends)` for consecutive applied appends. Return a function that unregisters it."""
        return self._observers.add_for_appends(observer)

    def observe_commands(
        self, kind: type[C], observer: Callable[[C, object, CommandPosition], None]
    ) -> Callable[[], None]:
        """Call `observer(command, result, at)` for each applied command of class `kind`, which cannot be `Append`."""
        return self._observers.add_for_commands(kind, observer)

    def observe_roles(self, observer: RoleObserver) -> Callable[[], None]:
        """Call `observer(change)` after each change of this replica's Raft role."""
        return self._observers.add_for_roles(observer)

    def observe_restores(self, observer: Callable[[], None]) -> Callable[[], None]:
        """Call `observer()` after the entire state is replaced, at a restart or by a snapshot from the leader."""
        return self._observers.add_for_restores(observer)

    def watch(self, chain: Chain, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call `on_change` after each entry that changes the chain, and after each role change.

        Return a function that unregisters the callback.
        """
        chain.watchers.append(on_change)

        def unregister() -> None:
            if on_change in chain.watchers:
                chain.watchers.remove(on_change)

        return unregister

    async def repair_packs(self) -> bool:
        return any(await self._on_damaged_pack(self))

    async def run_blocking(self, work: Callable[[], T]) -> T:
        """Run `work`, which reads this shard's packs, in a worker thread.

        If a pack is damaged, it is repaired from another replica and `work` is retried. Raises: OffsetNotAvailableError
        if the repair is not finished yet, DamagedPackError if no replica has a good copy.
        """
        try:
            return await anyio.to_thread.run_sync(work, limiter=self._readers)
        except DamagedPackError:
            if not await self.repair_packs():
                raise
        return await anyio.to_thread.run_sync(work, limiter=self._readers)

    def find_compacted_end(self, topic_id: bytes, partition: int) -> int:
        """Return the offset below which a partition's packs, local or evicted, were compacted, or 0."""
        chain = self.state.chains.get((topic_id, partition))
        return max(self.history.compacted_end(topic_id, partition), 0 if chain is None else chain.evicted_compacted_end)

    def first_log_offset(self, chain: Chain) -> int:
        """Return the offset from which a partition is read from the log. Lower offsets are read from packs.

        The log may still hold lower offsets, but there they include records that compaction has removed.
        """
        newest = chain.newest
        return max(chain.index.first_offset, self.history.compacted_end(newest.topic_id, newest.partition))

    def read_batches(
        self, chain: Chain, offset: int, bytes_max: int, end_offset: int | None = None
    ) -> list[memoryview]:
        """Read complete, committed batches from the log, starting with the one that contains `offset`.

        At least one batch is returned if any exists. Reading stops before `end_offset` and after about `bytes_max`
        bytes, or sooner if the batches are very small. Each view holds one or more batches and stays valid while it is
        referenced.
        """
        read = self.group.read
        views: list[memoryview] = []
        end_offset = chain.newest.committed_offset if end_offset is None else end_offset
        is_to_end = end_offset >= chain.index.end_offset
        if is_to_end and (tail := chain.index.read_tail(offset, min(bytes_max, COPIED_BYTES_MAX), read)):
            return [tail]
        for segment, positions, lengths in chain.index.columns(offset, bytes_max, end_offset):
            first, count = positions[0], len(positions)
            span = positions[-1] + lengths[-1] - first
            if count <= SEPARATE_READS_MAX or span // count >= COPIED_BYTES_MAX:
                views += [read(segment, position, length) for position, length in zip(positions, lengths, strict=True)]
                continue
            # Command headers separate the batches in the log. For small batches, one copy is cheaper than a write
            # vector for each.
            starts, sizes = np.frombuffer(positions, np.int64) - first, np.frombuffer(lengths, np.int64)
            fitting = int(np.cumsum(sizes).searchsorted(JOINED_BYTES_MAX)) + 1
            small = Spans(read(segment, first, span), starts[:fitting], (starts + sizes)[:fitting])
            views.append(memoryview(small.to_bytes()))
            if fitting < count:
                break
        return views


def _ignore_result(_result: object) -> None: ...


def _build_entry_body(pending: Sequence[_PendingCommand]) -> list[Buffer]:
    """Build the buffers of a log entry. Small parts are joined, and large payloads are not copied."""
    body: list[Buffer] = []
    small: list[Buffer] = []
    for one in pending:
        if one.size < COPIED_BYTES_MAX:
            small += one.parts
            continue
        for part in one.parts:
            if len(part) < COPIED_BYTES_MAX:
                small.append(part)
            else:
                if small:
                    body.append(b"".join(small))
                    small = []
                body.append(part)
    if small:
        body.append(b"".join(small))
    return body


def _convert_raft_error(error: RaftError) -> Exception:
    match error:
        case GroupStoppedError():
            # The group may have stopped while it was appending the entry, so the outcome is unknown.
            return NotLeaderError()
        case RaftNotLeaderError():
            return NotLeaderError(error.leader, is_rejected=True)
        case LogBusyError():
            return HandingOverError(str(error))
        case LogFullError():
            return StorageFullError(str(error))
        case EntryTooLargeError():
            return MessageTooLargeError(str(error))
        case _:
            return error
