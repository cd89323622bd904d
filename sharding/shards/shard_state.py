"""The replicated state of a shard: its partitions' write splits, and the sections of other components.

Two replicas that have applied the same entries return the same bytes from `snapshot()`. This module does no I/O.

A *section* is an additional part of the state with its own commands, such as consumer groups or transactions. It is a
class with `snapshot()`, `restore()` and a `NAME` that never changes. Commands look it up by class:
`state.section(GroupSlots)`. A data shard gets its sections when it is created (`sharding.cluster.data_shards`).
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from itertools import takewhile
from typing import ClassVar, NamedTuple, Protocol, TypeVar

import msgspec
import numpy as np

from store.encoding.msgpack_arrays import encode_array_head
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.records.batches import HEADER_BYTES, TRANSACTIONAL
from store.records.erasures import Erasure, ErasureList
from store.records.offset_index import OffsetIndex

from ..api.materialized import ViewPosition
from .aborted_transactions import TransactionSnapshot
from .arrival_times import ArrivalTimes, ClockState
from .inbound_channels import InboundChannel, InboundChannels
from .open_transactions import OpenTransactions, OpenTransactionsState
from .outbound_channel import OutboundChannel
from .recent_records import RecentRecords
from .watermark_leases import Lease, Leases
from .write_split import DataBatch, MarkerBatch, WriteSplit, WriteSplitState

CHECKPOINT_VERSION = 1
# Encoding a producer or an arrival time costs about as much as processing this many bytes.
ROW_COST_BYTES = 64
NO_TRANSACTIONS = OpenTransactionsState()


class Section(Protocol):
    """A part of a shard's replicated state that another module owns. Only that module's commands change it."""

    NAME: ClassVar[str]

    def snapshot(self) -> bytes:
        """Serialize the section, or return empty bytes if it has no state.

        An empty section is omitted from checkpoints, so that releases that do not know it can still read them.
        """
        ...

    def restore(self, state: bytes) -> None: ...


S = TypeVar("S", bound=Section)


class ForgottenSplits(msgspec.Struct, array_like=True, frozen=True):
    """What remains of the write splits that were removed from a chain.

    The partition began with split `first_number` at `first_offset`. In partition 0, `times` has the opening and closing
    times of the splits at which a manifest begins or ends, by ascending number.
    """

    first_number: int
    first_offset: int
    times: Mapping[int, tuple[int, int]] = {}


class Chain:
    """One partition on this shard, as a chain of write splits from the last published one on.

    Split numbers are consecutive, and only the newest split can be open. `index` maps offsets to log positions. Other
    threads read it while it grows, so it is replaced rather than modified when its oldest entries are dropped.
    `open_erasures` lists the erasures whose records may still be on a replica's disk, and `reopened_digests` those of
    them that had ended before. `inbound` has the positions of the edges that deliver to the partition, and `outbound`
    its own position in the cloud. `watchers` are local callbacks (see `Shard.watch`) and are not replicated. Replicas
    need no packs below `local_start`, because the object store has those records. `evicted_compacted_end` is the offset
    below which those were compacted, or 0. `rollbacks` has the ledger number and offset of each `RecordRollback`.
    Only partition 0 has `leases`, and only a materialized view has a `view_position`. From `empty_batches_end` on,
    every offset in the log has a record, so that fetches need not look for gaps. Only the leader of a topic with
    `deduplicate.ms` has `recent_records`.
    """

    __slots__ = (
        "_missed_erasures",
        "_open_erasures",
        "admitted_view_position",
        "applied_erasure_count",
        "empty_batches_end",
        "empty_offset_count",
        "erasure_count",
        "erasures",
        "evicted_compacted_end",
        "forgotten",
        "inbound",
        "index",
        "is_dropped",
        "leases",
        "local_start",
        "outbound",
        "recent_records",
        "reopened_digests",
        "rollbacks",
        "settled_end",
        "splits",
        "takeover_waits",
        "transactions",
        "view_position",
        "watchers",
    )

    def __init__(self, splits: list[WriteSplit], index: OffsetIndex | None = None) -> None:
        assert splits, "A chain needs at least one split."
        self.splits = splits
        self.forgotten = ForgottenSplits(splits[0].number, splits[0].first_offset)
        self.index = OffsetIndex() if index is None else index
        self.empty_batches_end = 0
        # Leader only: the `is_final` of each wait that is running (`takeover_timers`).
        self.takeover_waits: tuple[bool, ...] = ()
        # The erasures that readers must apply: the open ones, and those that this replica's files may have missed.
        self.erasures: tuple[Erasure, ...] = ()
        self._open_erasures: tuple[Erasure, ...] = ()
        self._missed_erasures: tuple[Erasure, ...] = ()
        self.reopened_digests: set[bytes] = set()
        self.rollbacks: tuple[tuple[int, int], ...] = ()
        self.erasure_count = 0
        # No commit marker, and no record outside a transaction, is at or above this offset. Not replicated.
        self.settled_end = 0
        # The erasures applied to this object, so that caches notice them. Not replicated.
        self.applied_erasure_count = 0
        self.transactions = OpenTransactions()
        self.inbound = InboundChannels()
        self.leases = Leases()
        self.outbound: OutboundChannel | None = None
        self.view_position: ViewPosition | None = None
        self.admitted_view_position: ViewPosition | None = None
        self.local_start = 0
        self.evicted_compacted_end = 0
        # Set when the topic is deleted. Code that still references the chain must not serve it.
        self.is_dropped = False
        self.watchers: list[Callable[[], None]] = []
        self.recent_records: RecentRecords | None = None
        # The offsets of the empty batches that this replica has applied. Only its changes have a meaning.
        self.empty_offset_count = 0

    @property
    def newest(self) -> WriteSplit:
        return self.splits[-1]

    @property
    def open_erasures(self) -> tuple[Erasure, ...]:
        return self._open_erasures

    @open_erasures.setter
    def open_erasures(self, erasures: tuple[Erasure, ...]) -> None:
        self._open_erasures = erasures
        self.set_missed_erasures(self._missed_erasures)

    def set_missed_erasures(self, erasures: tuple[Erasure, ...]) -> None:
        self._missed_erasures = erasures
        self.erasures = ErasureList(dict.fromkeys((*self._open_erasures, *erasures))) or ()

    def reopen_erasures(self, erasures: Iterable[Erasure]) -> None:
        """Open earlier erasures again, at most up to the partition's end, so that later records are not affected."""
        by_digest = {one.digest: one for one in self._open_erasures}
        for one in erasures:
            known, end_offset = by_digest.get(one.digest), min(one.end_offset, self.newest.committed_offset)
            if end_offset > (0 if known is None else known.end_offset):
                by_digest[one.digest] = one.with_end_offset(end_offset)
                self.erasure_count += 1
                self.applied_erasure_count += 1
                if known is None:
                    self.reopened_digests.add(one.digest)
        self.open_erasures = tuple(by_digest.values())

    @property
    def first_offset(self) -> int:
        """The first offset that ticks, merges and live indexes count."""
        return max(self.forgotten.first_offset, self.splits[-1].retained_from)

    @property
    def first_local_offset(self) -> int:
        """The first offset that every replica must have in its packs or its log."""
        return max(self.first_offset, self.local_start)

    @property
    def stable_end(self) -> int:
        """The offset below which every record that ticks count is committed or aborted.

        Records removed by DeleteRecords still count until retention removes them.
        """
        newest = self.splits[-1]
        end = self.transactions.stable_end(newest.committed_offset)
        return end if end > newest.retained_from else newest.retained_from

    @property
    def last_stable_offset(self) -> int:
        """The offset below which every record that clients can read is committed or aborted."""
        return max(self.stable_end, self.splits[-1].log_start)

    @property
    def txn_snapshot(self) -> TransactionSnapshot:
        """A snapshot of the partition's stable offset and aborted transactions, which any thread may read."""
        return TransactionSnapshot(self.stable_end, self.transactions.aborted)

    @property
    def tick_bytes(self) -> int:
        """The memory of the unsealed ticks, which sealing frees. Only partition 0 has ticks."""
        return sum(split.ticks.size_bytes for split in self.splits)

    def find_split(self, number: int) -> WriteSplit | None:
        row = number - self.splits[0].number
        return self.splits[row] if 0 <= row < len(self.splits) else None

    def find_opened_ms(self, number: int) -> int:
        """Return when a split of partition 0 was opened, or 0 if that is unknown."""
        split = self.find_split(number)
        return self.forgotten.times.get(number, (0, 0))[0] if split is None else split.opened_ms

    def find_closed_ms(self, number: int) -> int:
        """Return when a split of partition 0 was closed, or 0 if it is open or was never on this shard.

        A stale catalog may list a split whose time is gone. It gets a later time, so that it never expires early.
        """
        if self.forgotten.first_number <= number < self.splits[0].number:
            return self.forgotten.times.get(number, (0, self.splits[0].opened_ms))[1]
        return 0 if (split := self.find_split(number)) is None else split.closed_ms

    def list_sealed(self, number: int, sealed_tick: int) -> list[WriteSplit]:
        """Return the leading splits before split `number` that have no tick after `sealed_tick`.

        A manifest may end at the first tick that covers its records, so a published split can have unsealed ticks.
        """

        def is_sealed(split: WriteSplit) -> bool:
            return split.number < number and not (split.ticks and split.ticks[-1].number > sealed_tick)

        return [*takewhile(is_sealed, self.splits[:-1])]

    def forget_sealed(self, number: int, sealed_tick: int, obsolete: Container[int]) -> None:
        """Execute a `ForgetSplits` command."""
        sealed = self.list_sealed(number, sealed_tick)
        del self.splits[: len(sealed)]
        if self.newest.partition == 0:
            times = {**self.forgotten.times, **{one.number: (one.opened_ms, one.closed_ms) for one in sealed}}
            kept = {one: pair for one, pair in times.items() if one not in obsolete}
            self.forgotten = msgspec.structs.replace(self.forgotten, times=kept)

    def reset_admission(self) -> None:
        """Reset the leader's admission state to the committed state, as if no command were in flight."""
        for split in self.splits:
            split.reset_admission()
        self.transactions.reset_admission()
        self.inbound.reset_admission()
        self.leases.reset_admission()
        self.admitted_view_position = None

    @property
    def is_deferring(self) -> bool:
        """Whether appends must wait, for the next split or for the recent records."""
        recent = self.recent_records
        return not self.splits[-1].is_admitting or (recent is not None and recent.is_loading)

    def has_valid_window(self, window_ms: int) -> bool:
        """Return whether `recent_records` is loaded, has this length, and has no record that has been erased."""
        recent = self.recent_records
        if recent is None or recent.is_loading or recent.is_closed:
            return False
        return recent.window_ms == window_ms and recent.erasure_count == self.applied_erasure_count

    def close_window(self) -> None:
        if self.recent_records is not None:
            self.recent_records.close()
            self.recent_records = None

    def commit(self, append: DataBatch, segment: int, position: int) -> None:
        """Apply a committed data batch that is stored at this segment and position of the log."""
        split, transactions = self.splits[-1], self.transactions
        split.commit(append, transactions)
        last_offset = split.committed_offset - 1
        is_transactional = append.header.attributes & TRANSACTIONAL
        if not is_transactional:
            self.settled_end = last_offset + 1
        if is_transactional or transactions.has_records:
            producer_id = append.header.producer_id if is_transactional else None
            times_ms = append.least_ms, append.greatest_ms
            transactions.append((append.base_offset, last_offset), times_ms, producer_id, split.fence_ms)
        header, least_ms = append.header, append.least_ms
        if header.record_count <= header.last_offset_delta:
            self.empty_batches_end = last_offset + 1
            # Queries count a batch by its offsets unless its least timestamp is unknown. A gap of one offset keeps its
            # empty time range, with which it is counted like a transaction marker.
            if header.last_offset_delta:
                least_ms = TIMESTAMP_MS_MIN
            if not header.record_count:
                self.empty_offset_count += header.last_offset_delta + 1
        self.index.add(
            append.base_offset, last_offset, segment, position, len(append.batch), append.greatest_ms, least_ms
        )

    def commit_marker(self, mark: MarkerBatch, segment: int, position: int) -> None:
        """Apply a committed transaction marker that is stored at this segment and position of the log."""
        is_empty = self.transactions.is_empty_in_epoch(mark.producer_id, mark.epoch)
        ended = self.transactions.end(mark.producer_id, mark.base_offset, is_commit=mark.is_commit)
        greatest_ms = TIMESTAMP_MS_MIN if ended is None or not mark.is_commit else ended.greatest_ms
        self.splits[-1].commit_marker(mark, greatest_ms, self.transactions, is_empty_in_epoch=is_empty)
        if ended is not None and mark.is_commit:
            self.settled_end = mark.base_offset + 1
        if ended is not None:
            self.splits[-1].record_outcome(ended, is_commit=mark.is_commit)
        # The marker gets an empty time range, so that timestamp lookups skip it.
        self.index.add(
            mark.base_offset,
            mark.base_offset,
            segment,
            position,
            len(mark.batch),
            greatest_ms=TIMESTAMP_MS_MIN,
            least_ms=TIMESTAMP_MS_MAX,
        )

    def drop(self) -> None:
        """Mark the partition as deleted and stop admitting appends, which could no longer be executed."""
        self.is_dropped = True
        self.close_window()
        for split in self.splits:
            split.is_admitting = False


def _find_empty_batches_end(index: OffsetIndex) -> int:
    """Return the index's end if any of its batches is a bare header or has gaps, and 0 otherwise."""
    if index.has_unknown_least():
        return index.end_offset
    for columns in index.columns(index.first_offset, index.size_bytes, index.end_offset):
        if np.frombuffer(columns.lengths, np.int64).min() == HEADER_BYTES:
            return index.end_offset
    return 0


class _IndexState(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    partition: int
    index: bytes


class _ErasuresState(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    partition: int
    erasures: tuple[Erasure, ...]
    count: int = 0
    reopened: list[bytes] = []
    rollbacks: tuple[tuple[int, int], ...] = ()


class _TransactionsState(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    partition: int
    transactions: OpenTransactionsState


class _InboundState(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    partition: int
    channels: list[InboundChannel]


class _OutboundState(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    partition: int
    channel: OutboundChannel


class _EvictionState(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    partition: int
    local_start: int
    compacted_end: int


class _ForgottenState(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    partition: int
    splits: ForgottenSplits


class _Checkpoint(msgspec.Struct, array_like=True, frozen=True):
    """The serialized shard state. `indexes` has one offset index per partition (per split before data format 3).

    `evictions` and the later fields are omitted until they are used, and early checkpoints lack them.
    """

    version: int
    splits: list[WriteSplitState]
    sections: dict[str, bytes]
    indexes: list[_IndexState] = []
    clocks: list[ClockState] = []
    erasures: list[_ErasuresState] = []
    transactions: list[_TransactionsState] = []
    inbound: list[_InboundState] = []
    outbound: list[_OutboundState] = []
    evictions: list[_EvictionState] = []
    forgotten: list[_ForgottenState] = []
    leases: list[tuple[bytes, list[Lease]]] = []
    view_positions: list[tuple[bytes, ViewPosition]] = []


class CapturedState(NamedTuple):
    """A shard's state at one log index. Any thread may call `encode` later, which processes about `cost_bytes`."""

    encode: Callable[[], bytes]
    cost_bytes: int


_checkpoint_decoder = msgspec.msgpack.Decoder(_Checkpoint)


class ShardState:
    """The replicated state of a shard.

    `chains` is keyed by (topic id, partition). `changed` collects the chains that the current entry has modified.
    `producer_marks` has the lowest `ProducerState.idle_since_ms` of each chain that has producers, so that expiry need
    not look into idle partitions. It is derived from the chains, and may be too low until the next sweep.
    """

    __slots__ = ("_missed_erasures", "_sections", "chains", "changed", "clocks", "producer_marks")

    def __init__(self, sections: Iterable[Section] = ()) -> None:
        self.chains: dict[tuple[bytes, int], Chain] = {}
        self.changed: set[Chain] = set()
        self.producer_marks: dict[Chain, int] = {}
        self._missed_erasures: dict[tuple[bytes, int], tuple[Erasure, ...]] = {}
        self.clocks = ArrivalTimes()
        self._sections: Mapping[type[Section], Section] = {type(section): section for section in sections}

    def section(self, kind: type[S]) -> S:
        found = self._sections[kind]
        assert isinstance(found, kind)
        return found

    def splits(self) -> Iterator[WriteSplit]:
        for chain in self.chains.values():
            yield from chain.splits

    def find_split(self, topic_id: bytes, partition: int, number: int) -> WriteSplit | None:
        chain = self.chains.get((topic_id, partition))
        return None if chain is None else chain.find_split(number)

    def set_missed_erasures(self, key: tuple[bytes, int], erasures: tuple[Erasure, ...]) -> None:
        """Hide erased records on this replica only, also if the replay of the log has yet to open their partition."""
        self._missed_erasures[key] = erasures
        if not erasures:
            del self._missed_erasures[key]
        if (chain := self.chains.get(key)) is not None:
            chain.set_missed_erasures(erasures)
            chain.applied_erasure_count += 1

    def mark_changed(self, topic_id: bytes, partition: int) -> None:
        """Mark a partition as changed, so that its watchers are notified after the current entry."""
        if (chain := self.chains.get((topic_id, partition))) is not None:
            self.changed.add(chain)

    def index_producers(self, chain: Chain) -> None:
        """Recompute a chain's entry in `producer_marks`."""
        if (idle_since_ms := chain.newest.producers.find_oldest_mark()) is None:
            self.producer_marks.pop(chain, None)
        else:
            self.producer_marks[chain] = idle_since_ms

    def open(self, split: WriteSplit) -> bool:
        """Add a split to its partition, for an `Open` command. Return False if it was already opened."""
        key = split.topic_id, split.partition
        chain = self.chains.get(key)
        if chain is not None and chain.newest.number >= split.number:
            return False
        if chain is None:
            self.chains[key] = chain = Chain([split])
            chain.set_missed_erasures(self._missed_erasures.get(key, ()))
        else:
            previous = chain.newest
            assert previous.is_closed, f"Split {split.number} opens before split {previous.number} is closed."
            assert previous.number + 1 == split.number, f"Split {split.number} cannot follow split {previous.number}."
            assert previous.committed_offset == split.first_offset, (
                f"The split starts at {split.first_offset}, but the previous one ends at {previous.committed_offset}."
            )
            split.last_append_ms, split.newest_sent = previous.last_append_ms, previous.newest_sent
            split.aborts, split.senders = previous.aborts, previous.senders
            split.untimed_offsets = previous.untimed_offsets
            split.inherit_log_start(previous)
            split.inherit_ticks(previous)
            split.inherit_epochs(previous)
            previous.forget_producers()
            chain.splits.append(split)
        self.index_producers(chain)
        self.changed.add(chain)
        return True

    def drop(self, topic_id: bytes, partition: int) -> bool:
        """Remove a partition, for a `Drop` command. Return False if it is not on this shard."""
        if (chain := self.chains.pop((topic_id, partition), None)) is None:
            return False
        chain.drop()
        self.producer_marks.pop(chain, None)
        self.changed.add(chain)
        return True

    def snapshot(self) -> bytes:
        return self.capture().encode()

    def capture(self, pause: Callable[[], None] = lambda: None) -> CapturedState:
        """Capture the state for a checkpoint. Its large parts are immutable or append-only, and are encoded later.

        The thread that encodes them calls `pause` before each.
        """
        splits = [split.capture() for split in self.splits()]
        sections = {section.NAME: state for section in self._sections.values() if (state := section.snapshot())}
        indexes = [(key, chain.index, len(chain.index)) for key, chain in self.chains.items()]
        clocks, clock_count = self.clocks, len(self.clocks)
        erasures = [
            _ErasuresState(
                *key, chain.open_erasures, chain.erasure_count, sorted(chain.reopened_digests), chain.rollbacks
            )
            for key, chain in self.chains.items()
            if chain.open_erasures or chain.erasure_count or chain.rollbacks
        ]
        found = [(key, chain.transactions.snapshot()) for key, chain in self.chains.items()]
        transactions = [_TransactionsState(*key, state) for key, state in found if state != NO_TRANSACTIONS]
        inbound = [
            _InboundState(*key, chain.inbound.snapshot())
            for key, chain in self.chains.items()
            if chain.inbound.by_source
        ]
        outbound = [_OutboundState(*key, one.outbound) for key, one in self.chains.items() if one.outbound is not None]
        evictions = [
            _EvictionState(*key, one.local_start, one.evicted_compacted_end)
            for key, one in self.chains.items()
            if one.local_start
        ]
        forgotten = [
            _ForgottenState(*key, one.forgotten)
            for key, one in self.chains.items()
            if one.forgotten.first_number < one.splits[0].number
        ]
        last_fields: list[object] = [erasures, transactions, inbound, outbound]
        leases = [(key[0], held) for key, one in self.chains.items() if (held := one.leases.snapshot())]
        positions = [(key[0], one.view_position) for key, one in self.chains.items() if one.view_position]
        optional_fields: list[object] = [evictions, forgotten, leases, positions]
        while optional_fields and not optional_fields[-1]:
            optional_fields.pop()
        last_fields += optional_fields

        def encode() -> bytes:
            """Encode a `_Checkpoint` in pieces, because msgspec holds the GIL, whereas a large `join` releases it."""
            pack = msgspec.msgpack.encode
            packed = [pause() or pack(_IndexState(*key, index.snapshot(count))) for key, index, count in indexes]
            fields = [
                [pack(CHECKPOINT_VERSION)],
                [encode_array_head(len(splits)), *(pause() or encode_split() for encode_split in splits)],
                [pack(sections)],
                [encode_array_head(len(packed)), *packed],
                [bytes(clocks.encode(clock_count))],
                *([pack(field)] for field in last_fields),
            ]
            return b"".join([encode_array_head(len(fields)), *(piece for field in fields for piece in field)])

        cost_bytes = sum(map(len, sections.values())) + ROW_COST_BYTES * clock_count
        cost_bytes += sum(
            one.tick_bytes + one.index.snapshot_cost_bytes + ROW_COST_BYTES * len(one.newest.producers)
            for one in self.chains.values()
        )
        return CapturedState(encode, cost_bytes)

    def restore(self, state: bytes) -> None:
        """Replace the entire state with a snapshot."""
        checkpoint = _checkpoint_decoder.decode(state)
        assert checkpoint.version == CHECKPOINT_VERSION, f"Unknown checkpoint version {checkpoint.version}."
        restored: dict[tuple[bytes, int], list[WriteSplit]] = {}
        indexes = {(one.topic_id, one.partition): OffsetIndex.from_snapshot(one.index) for one in checkpoint.indexes}
        for split_state in checkpoint.splits:
            split = WriteSplit.from_snapshot(split_state)
            key = split.topic_id, split.partition
            restored.setdefault(key, []).append(split)
            if split_state.index:
                indexes.setdefault(key, OffsetIndex()).catch_up(OffsetIndex.from_snapshot(split_state.index))
        erasures = {(one.topic_id, one.partition): one for one in checkpoint.erasures}
        transactions = {(one.topic_id, one.partition): one.transactions for one in checkpoint.transactions}
        inbound = {(one.topic_id, one.partition): one.channels for one in checkpoint.inbound}
        outbound = {(one.topic_id, one.partition): one.channel for one in checkpoint.outbound}
        evictions = {
            (one.topic_id, one.partition): (one.local_start, one.compacted_end) for one in checkpoint.evictions
        }
        forgotten = {(one.topic_id, one.partition): one.splits for one in checkpoint.forgotten}
        leases = {(topic_id, 0): held for topic_id, held in checkpoint.leases}
        positions = dict(checkpoint.view_positions)
        self.clocks = ArrivalTimes(checkpoint.clocks)
        previous, self.chains, self.producer_marks = self.chains, {}, {}
        for key, splits in restored.items():
            chain = previous.pop(key, None)
            if chain is None:
                chain = Chain(splits, indexes[key])
            else:
                # Reuse the chain object, because watchers refer to it.
                chain.splits[:], chain.index = splits, indexes[key]
            chain.empty_batches_end = _find_empty_batches_end(chain.index)
            chain.settled_end = chain.newest.committed_offset
            chain.forgotten = forgotten.get(key) or ForgottenSplits(splits[0].number, splits[0].first_offset)
            erased = erasures.get(key) or _ErasuresState(*key, ())
            chain.open_erasures, chain.erasure_count = erased.erasures, erased.count
            chain.reopened_digests, chain.rollbacks = {*erased.reopened}, erased.rollbacks
            chain.set_missed_erasures(self._missed_erasures.get(key, ()))
            chain.transactions = OpenTransactions(transactions.get(key))
            chain.inbound = InboundChannels(inbound.get(key, ()))
            chain.leases = Leases(leases.get(key, ()))
            chain.outbound = outbound.get(key)
            chain.view_position, chain.admitted_view_position = positions.get(key[0]), None
            chain.local_start, chain.evicted_compacted_end = evictions.get(key, (0, 0))
            self.chains[key] = chain
            self.index_producers(chain)
        for chain in previous.values():
            chain.drop()
        self.changed = {*self.chains.values(), *previous.values()}
        by_name = {section.NAME: section for section in self._sections.values()}
        for name in by_name.keys() | checkpoint.sections.keys():
            by_name[name].restore(checkpoint.sections.get(name, b""))
