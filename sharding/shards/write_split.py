"""A write split is one partition's part of a split: its offsets, leader epochs and producer state.

It has two end offsets. `next_offset` belongs to the *admission state*: it includes uncommitted entries and is
meaningful only on the leader. `committed_offset` is the high watermark, and is equal on all replicas at the same log
index. `first_offset <= committed_offset <= next_offset` always holds. The admission state can be rebuilt from the
committed state by replaying `on_append` of the commands in flight, which `Shard` does after a role change or a failed
proposal.

All fields are replicated, except those marked "Admission" or "Leader only". Committed values change in `commit`, in
`close` and when commands execute. The commands for ticks and the log start set their fields directly. This module does
no I/O.
"""

from bisect import bisect_left
from collections.abc import Callable, Container
from typing import Protocol

import msgspec

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.records.batches import TRANSACTIONAL, BatchHeader

from ..api.partitions import Takeover
from .idempotent_producers import PendingProducers, ProducerSequence, ProducerState, ProducerTable
from .open_transactions import OpenTransaction
from .senders import RecentSenders
from .tick_log import TickLog, TickState

SAME_SHARD_EPOCHS = 0
SKIPPED_TERMS = 100_000
"""A recovery skips this many Raft terms, and so as many leader epochs. A promotion and a restore skip the epochs too.

Clients may have seen later terms of the lost nodes than the survivor has, and they ignore lower epochs.
"""
RECOVERY_EPOCH_STEP = SKIPPED_TERMS // 2
"""A step of this many leader epochs shows such a skip, also from an epoch that only the lost nodes had reached."""
NOTHING_SENT: tuple[int, str | None] = (TIMESTAMP_MS_MIN, None)
NO_OFFSETS = range(0)


class LoggedBatch(Protocol):
    """A record batch with the split, offset and leader epoch that the leader assigned to it."""

    split: int
    base_offset: int
    leader_epoch: int
    batch: bytes | bytearray | memoryview


class DataBatch(LoggedBatch, Protocol):
    """A batch of produced records. The `Append` command implements this protocol."""

    least_ms: int
    greatest_ms: int
    header: BatchHeader

    @property
    def sequenced(self) -> ProducerSequence: ...


class MarkerBatch(LoggedBatch, Protocol):
    """A control batch that commits or aborts a transaction. The `Mark` command implements this protocol."""

    producer_id: int
    epoch: int
    is_commit: bool


class SplitTarget(msgspec.Struct, array_like=True, frozen=True):
    """The number of the next split and the shard on which it opens. On a standalone node, that is the same shard."""

    number: int
    shard: int


class FenceState(msgspec.Struct, array_like=True, frozen=True):
    """The result of a partition's last `commands.ticks.Fence`, stored so that a retry gets the same result."""

    number: int
    watermark_ms: int
    cut: int
    hold_ms: int | None


class SplitState(msgspec.Struct, array_like=True, frozen=True):
    """The state that a write split inherits from its predecessor.

    - `epochs` lists (leader epoch, first offset), ascending in both. Of those that end below `log_start`, only the
      first is kept, so that a consumer from any of them sees no truncation and learns that it is out of range.
    - `fence` is the last committed fence. `fence_ms` is the highest watermark of any fence; the late policy `reject`
      rejects timestamps up to it.
    - `greatest_ms` is the highest timestamp ever committed, excluding open and aborted transactions.
    - `ticks` holds the topic's last tick, if any, in partition 0 only. `tick_width` is the minimum number of partitions
      in the next tick's cut.
    - No record below `log_start` is served.
    - Queries and views also hide records below `deleted_end`, although runs may still contain them.
    - Records below `retained_from` no longer count even for ticks and merges. It never exceeds `log_start`, and -1
      means that they are equal.
    - `takeover` is set from a forced promotion, a restore or a recovery until its consumers have had time to return.
    """

    next_offset: int = 0
    epoch_base: int = 0
    epochs: tuple[tuple[int, int], ...] = ()
    log_start: int = 0
    producers: tuple[ProducerState, ...] = ()
    fence: FenceState | None = None
    fence_ms: int = TIMESTAMP_MS_MIN
    greatest_ms: int = TIMESTAMP_MS_MIN
    ticks: tuple[TickState, ...] = ()
    tick_width: int = 0
    retained_from: int = -1
    deleted_end: int = 0
    takeover: Takeover | None = None


class WriteSplitState(msgspec.Struct, array_like=True, frozen=True):
    """A write split as stored in a checkpoint. `inherited` holds the current values, not the initial ones.

    `index` is set only in checkpoints of data format 2, where each split had its own offset index.
    """

    topic_id: bytes
    partition: int
    number: int
    first_offset: int
    open_term: int
    opened_ms: int
    inherited: SplitState
    least_ms: int
    split_greatest_ms: int
    size_bytes: int
    record_count: int
    target: SplitTarget | None
    closed_ms: int
    index: bytes = b""


class AbortStreak(msgspec.Struct):
    """An unbroken series of aborted transactions in a partition, of which `last` is the latest. Not replicated.

    `since_ms` is this node's clock at the first abort, and None until the time services have seen it.
    """

    last: OpenTransaction
    since_ms: int | None = None


class WriteSplit:
    """One partition's part of a split. The module docstring gives the invariants."""

    __slots__ = (
        "aborts",
        "admission",
        "admitted_fence_ms",
        "admitted_target",
        "closed_ms",
        "committed_offset",
        "deleted_end",
        "epoch_base",
        "epochs",
        "fence",
        "fence_ms",
        "first_offset",
        "greatest_ms",
        "is_admitting",
        "last_append_ms",
        "late_end",
        "least_ms",
        "log_start",
        "newest_sent",
        "next_offset",
        "number",
        "open_term",
        "opened_ms",
        "partition",
        "producers",
        "record_count",
        "retained_from",
        "senders",
        "size_bytes",
        "split_greatest_ms",
        "takeover",
        "target",
        "tick_width",
        "ticks",
        "topic_id",
        "untimed_offsets",
    )  # fmt: skip

    def __init__(self, topic_id: bytes, partition: int, number: int, inherited: SplitState) -> None:
        assert len(topic_id) == 16, f"The topic id has {len(topic_id)} bytes instead of 16."
        self.topic_id = topic_id
        self.partition = partition
        self.number = number
        self.opened_ms = 0
        self.open_term = 0

        self.first_offset = inherited.next_offset
        self.committed_offset = inherited.next_offset
        self.log_start = inherited.log_start
        self.retained_from = inherited.log_start if inherited.retained_from < 0 else inherited.retained_from
        self.deleted_end = inherited.deleted_end
        self.epoch_base = inherited.epoch_base
        self.epochs = [(epoch, offset) for epoch, offset in inherited.epochs]
        self.takeover = inherited.takeover
        self.producers = ProducerTable(inherited.producers)
        self.fence = inherited.fence
        self.fence_ms = inherited.fence_ms
        self.greatest_ms = inherited.greatest_ms
        # Partition 0 only: the inherited tick, followed by the ticks committed while this split was the newest.
        self.ticks = TickLog(inherited.ticks)
        self.tick_width = inherited.tick_width
        self.least_ms = TIMESTAMP_MS_MAX
        self.split_greatest_ms = TIMESTAMP_MS_MIN
        self.size_bytes = 0
        self.record_count = 0
        self.target: SplitTarget | None = None
        self.closed_ms = 0
        # The end of the last batch with a late event. It only schedules a tick, so checkpoints omit it.
        self.late_end = 0

        # Admission.
        self.next_offset = inherited.next_offset
        self.is_admitting = True
        self.admitted_fence_ms = inherited.fence_ms
        # Where the next split opens. Set as soon as the `Close` command is appended.
        self.admitted_target: SplitTarget | None = None
        self.admission = PendingProducers(self.producers)
        # Leader only: the leader's clock at the last append, or 0 before the first append of this term.
        self.last_append_ms = 0
        self.aborts: AbortStreak | None = None
        # Leader only: the highest timestamp received in this term, and the id of the client that sent it.
        self.newest_sent = NOTHING_SENT
        # The last unbroken series of batches without a usable time. It only holds back ticks, so checkpoints omit it.
        self.untimed_offsets = NO_OFFSETS
        # Leader only. All splits of a partition share this object.
        self.senders = RecentSenders()

    @property
    def is_closed(self) -> bool:
        return self.target is not None

    def leader_epoch(self, term: int) -> int:
        """Return the partition's leader epoch in a Raft term, which must not precede the split's `open_term`."""
        assert term >= self.open_term, f"Term {term} precedes term {self.open_term}, in which the split was opened."
        return self.epoch_base + term - self.open_term

    def reset_admission(self) -> None:
        """Reset the leader's admission state to the committed state, as if no command were in flight."""
        self.next_offset = self.committed_offset
        self.is_admitting = not self.is_closed
        self.admitted_target = self.target
        self.admitted_fence_ms = self.fence_ms
        self.admission.clear()
        if self.is_admitting:
            # Another leader may write the following records.
            self.senders.add(self.next_offset, None)
        if self.newest_sent[0] > self.greatest_ms:
            # The batch with that timestamp may never be committed.
            self.newest_sent = NOTHING_SENT

    def admit(self, append: DataBatch) -> None:
        """Update the admission state for a data batch that the leader has appended but not yet committed."""
        assert self.is_admitting, f"{append} was appended after its split was closed."
        assert append.base_offset == self.next_offset, (
            f"{append} does not start at the next offset, {self.next_offset}."
        )
        header = append.header
        self.next_offset += header.last_offset_delta + 1
        if header.producer_id >= 0:
            self.admission.add(append.sequenced, append.base_offset)

    def admit_marker(self, mark: MarkerBatch) -> None:
        """Update the admission state for a transaction marker that the leader has appended but not yet committed."""
        assert self.is_admitting, f"{mark} was appended after its split was closed."
        assert mark.base_offset == self.next_offset, f"{mark} is not at the next offset, {self.next_offset}."
        self.next_offset = mark.base_offset + 1
        self.admission.begin_epoch(mark.producer_id, mark.epoch)

    def commit(self, append: DataBatch, pinned: Container[int] = ()) -> None:
        """Apply a committed data batch, making its records visible. Producers in `pinned` are never evicted."""
        # This runs for every batch on every replica. A comparison takes a tenth of the time of `min` and `max`.
        header, base_offset, greatest_ms = append.header, append.base_offset, append.greatest_ms
        self._advance(append, base_offset + header.last_offset_delta + 1)
        if append.least_ms < self.least_ms:
            self.least_ms = append.least_ms
        if append.least_ms <= self.fence_ms:
            self.late_end = self.committed_offset
        if greatest_ms > self.split_greatest_ms:
            self.split_greatest_ms = greatest_ms
        if not header.attributes & TRANSACTIONAL:
            if greatest_ms > self.greatest_ms:
                self.greatest_ms = greatest_ms
            self.aborts = None
        self.record_count += header.record_count
        # The leader has already computed the producer's next state.
        if (producer_id := header.producer_id) >= 0 and not self.admission.try_commit(producer_id):
            self.producers.add(append.sequenced, base_offset, pinned)
            self.admission.on_committed(producer_id)

    def commit_marker(
        self, mark: MarkerBatch, greatest_ms: int, pinned: Container[int], *, is_empty_in_epoch: bool
    ) -> None:
        """Apply a committed transaction marker.

        `greatest_ms` is the highest timestamp of the records that it commits. Producers in `pinned` are never evicted.
        """
        self._advance(mark, mark.base_offset + 1)
        self.greatest_ms = max(self.greatest_ms, greatest_ms)
        # Without records or a new epoch, a forgotten producer continues at a sequence that is still unknown.
        if not is_empty_in_epoch or self.producers.get(mark.producer_id) is not None:
            self.producers.begin_epoch(mark.producer_id, mark.epoch, pinned)
        self.admission.on_committed(mark.producer_id)

    def record_outcome(self, ended: OpenTransaction, *, is_commit: bool) -> None:
        """Extend or end the streak of aborts with a transaction that had records here."""
        since_ms = None if self.aborts is None else self.aborts.since_ms
        self.aborts = None if is_commit else AbortStreak(ended, since_ms)

    def _advance(self, command: LoggedBatch, end_offset: int) -> None:
        """Advance the high watermark, the leader epoch history and the size for a committed batch."""
        base_offset = command.base_offset
        # The log orders all appends, so a gap or an overlap means that the log does not belong to this state.
        assert command.split == self.number, f"{command} was executed on split {self.number}."
        assert base_offset == self.committed_offset, (
            f"{command} does not start at the committed offset, {self.committed_offset}."
        )
        assert self.target is None, f"{command} was committed after its split was closed."
        self.committed_offset = end_offset
        if end_offset > self.next_offset:
            self.next_offset = end_offset
        epochs = self.epochs
        if not epochs or epochs[-1][0] != command.leader_epoch:
            assert not epochs or epochs[-1][0] < command.leader_epoch, (
                f"{command} has the outdated leader epoch {command.leader_epoch}."
            )
            epochs.append((command.leader_epoch, base_offset))
        self.size_bytes += len(command.batch)

    def record_sender(self, offset: int, client_id: str | None, greatest_ms: int, now_ms: int) -> None:
        """Note who has sent the batch at `offset`, and when."""
        self.last_append_ms = now_ms
        self.senders.add(offset, client_id)
        if greatest_ms > self.newest_sent[0]:
            self.newest_sent = greatest_ms, client_id

    def record_untimed(self, first_offset: int, end_offset: int) -> None:
        """Note a batch without a usable time. It does not end idleness, or heartbeats could hold the watermark."""
        if self.untimed_offsets.stop == first_offset:
            first_offset = self.untimed_offsets.start
        self.untimed_offsets = range(first_offset, end_offset)

    @property
    def untimed_count(self) -> int:
        """The number of the last committed offsets that are known to be in batches without a usable time."""
        if self.committed_offset - 1 not in self.untimed_offsets:
            return 0
        return self.committed_offset - self.untimed_offsets.start

    def find_sender(self, offset: int) -> str | None:
        """Return the id of the Kafka client that produced the record at `offset`, if it is known."""
        return self.senders.find(offset)

    @property
    def newest_client(self) -> str | None:
        """The id of the client that produced the partition's highest timestamp, if it is known."""
        sent_ms, client_id = self.newest_sent
        return client_id if sent_ms >= self.greatest_ms else None

    def inherit_ticks(self, previous: "WriteSplit") -> None:
        """Copy the previous split's fence and last tick, which may have changed since `Open` was proposed."""
        self.fence, self.fence_ms = previous.fence, previous.fence_ms
        self.admitted_fence_ms = max(self.admitted_fence_ms, previous.fence_ms)
        self.ticks, self.tick_width = TickLog(previous.ticks[-1:]), previous.tick_width

    def inherit_log_start(self, previous: "WriteSplit") -> None:
        """Adopt the previous split's log start, which may have advanced since `Open` was proposed."""
        self.log_start = max(self.log_start, previous.log_start)
        self.retained_from = max(self.retained_from, previous.retained_from)
        self.deleted_end = max(self.deleted_end, previous.deleted_end)

    def inherit_epochs(self, previous: "WriteSplit") -> None:
        """Adopt the previous split's takeover and skipped epochs, which may have changed since `Open` was proposed."""
        self.takeover = previous.takeover
        if (epoch := previous.leader_epoch(self.open_term)) - self.epoch_base >= RECOVERY_EPOCH_STEP:
            self.epoch_base, self.epochs = epoch, [*previous.epochs]

    def skip_epochs(self, term: int, source_epoch: int) -> None:
        """Continue far above this partition's leader epoch, and above that of the partition which it replaces."""
        self.epoch_base += max(0, source_epoch - self.leader_epoch(term)) + SKIPPED_TERMS
        # A consumer's epoch may be one of the other cluster, to which the earlier changes of leaders here mean nothing.
        self.epochs = [(0, first_offset) for _, first_offset in self.epochs[:1]]

    def raise_log_start(self, offset: int, *, is_deletion: bool) -> None:
        """Advance the log start to `offset`, but never past the high watermark."""
        offset = min(offset, self.committed_offset)
        self.log_start = max(self.log_start, offset)
        started_count = bisect_left(self.epochs, self.log_start, key=lambda one: one[1])
        del self.epochs[1 : max(1, started_count - 1)]
        if is_deletion:
            self.deleted_end = max(self.deleted_end, offset)
        else:
            self.retained_from = max(self.retained_from, offset)

    def close(self, target: SplitTarget, closed_ms: int) -> None:
        """Execute a `Close` command. If the split is already closed, it keeps its first target."""
        if self.target is None:
            self.target = target
            self.closed_ms = closed_ms
        self.begin_close(self.target)

    def begin_close(self, target: SplitTarget) -> None:
        """Stop admitting appends, because a `Close` command has been appended to the log."""
        self.is_admitting = False
        self.admitted_target = self.admitted_target or target

    def make_successor_state(self, term: int, epochs_added: int) -> SplitState:
        """Return the state that the next split inherits, for an `Open` command that is proposed in `term`."""
        return SplitState(
            next_offset=self.committed_offset,
            epoch_base=self.leader_epoch(term) + epochs_added,
            epochs=tuple(self.epochs),
            log_start=self.log_start,
            producers=self.producers.snapshot(),
            fence=self.fence,
            fence_ms=self.fence_ms,
            greatest_ms=self.greatest_ms,
            ticks=(self.ticks[-1],) if self.ticks else (),
            tick_width=self.tick_width,
            retained_from=self.retained_from,
            deleted_end=self.deleted_end,
            takeover=self.takeover,
        )

    def forget_producers(self) -> None:
        """Release the producer state, which the next split has inherited."""
        self.producers = ProducerTable()
        self.admission = PendingProducers(self.producers)

    def end_of_epoch(self, leader_epoch: int, lossy_step: int) -> int:
        """Return the offset up to which the log still has all records that a client of `leader_epoch` may have read.

        Records may have been lost wherever the epoch rose by `lossy_step` or more. The result is the first offset after
        the first such step, or else the high watermark. With a step of 1, that is the true end of the epoch.
        """
        previous_epoch = leader_epoch
        for epoch, first_offset in self.epochs:
            if epoch - previous_epoch >= lossy_step:
                return first_offset
            previous_epoch = max(previous_epoch, epoch)
        return self.committed_offset

    def snapshot(self) -> WriteSplitState:
        return msgspec.msgpack.decode(self.capture()(), type=WriteSplitState)

    def capture(self) -> Callable[[], bytes]:
        """Return a function that encodes the split as it is now, as a `WriteSplitState`. Any thread may call it."""
        ticks, tick_count = self.ticks, len(self.ticks)
        state = WriteSplitState(
            self.topic_id, self.partition, self.number, self.first_offset, self.open_term, self.opened_ms,
            self.make_successor_state(self.open_term, SAME_SHARD_EPOCHS),
            self.least_ms, self.split_greatest_ms, self.size_bytes, self.record_count,
            self.target, self.closed_ms,
        )  # fmt: skip

        def encode() -> bytes:
            inherited = msgspec.structs.replace(state.inherited, ticks=msgspec.Raw(ticks.encode(0, tick_count)))
            return msgspec.msgpack.encode(msgspec.structs.replace(state, inherited=inherited))

        return encode

    @classmethod
    def from_snapshot(cls, state: WriteSplitState) -> "WriteSplit":
        split = cls(state.topic_id, state.partition, state.number, state.inherited)
        split.first_offset = state.first_offset
        split.open_term = state.open_term
        split.opened_ms = state.opened_ms
        split.least_ms = state.least_ms
        split.split_greatest_ms = state.split_greatest_ms
        split.size_bytes = state.size_bytes
        split.record_count = state.record_count
        split.target = state.target
        split.closed_ms = state.closed_ms
        split.reset_admission()
        return split
