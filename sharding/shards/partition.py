"""Produce, fetch and offset lookups for one partition on its leader. Implements `api.partitions.PartitionApi`.

On other nodes, these operations raise NotLeaderError with the leader and its epoch. A deposed leader that has not
noticed yet may return less data than its successor, but never different data. Where that could move a client backwards
(in ListOffsets, and for an offset beyond the end), it first confirms its leadership with a quorum
(`confirm_leadership`). It does the same before it rejects a batch as out of order (`ConfirmedRejections`).
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Protocol, cast

import msgspec

from store.model.events import TIMESTAMP_MS_MIN
from store.records.batches import (
    CODEC_MASK,
    OFFSET_DELTA_MAX,
    TRANSACTIONAL,
    BatchHeader,
    TimeBounds,
    empty_batch,
    last_header,
    locate_records,
    stamp_append_time,
    stamp_max_timestamp,
)
from store.records.digests import NO_COPIES, digest_batch
from store.records.erasures import Erasure, erase_from_batches, erasure_end_offset
from store.records.offset_index import IndexedBatch, OffsetIndex

from ..api.partitions import (
    AppendResult,
    CheckedBatch,
    FetchResult,
    OffsetAndTimestamp,
    ProducerDescription,
    Retiming,
    Takeover,
    TxnMembership,
)
from ..api.standby_roles import make_standby_error
from ..api.topics import Topic
from ..errors import (
    FencedLeaderEpochError,
    InvalidProducerEpochError,
    InvalidRecordError,
    InvalidTimestampError,
    InvalidTransactionStateError,
    MessageTooLargeError,
    NotLeaderError,
    OffsetOutOfRangeError,
    OutOfOrderSequenceError,
    OverloadedError,
    PolicyViolationError,
    ShardingError,
    StorageFullError,
    UnknownLeaderEpochError,
    UnknownPartitionError,
    WriterSchemaPendingError,
)
from ..topics.configs import get_config, has_idle_advance
from ..topics.mirror_rules import check_not_mirror
from .aborted_transactions import AbortedTransactions
from .admission import TopicPolicy, check_records, check_times, try_check_small
from .commands.splits import RaiseLogStart
from .delay_recorder import DelayRecorder
from .deleted_keys import keep_last_changes
from .describe_producers import describe_producers
from .duplicate_filter import (
    Deduplicator,
    check_and_digest,
    compute_digests,
    drop_copies,
    is_slow_to_digest,
    recall_copies,
)
from .event_times import find_by_timestamp
from .history_reads import HistoryReader
from .read_barriers import ConfirmedRejections, wait_for_barrier
from .retimer import Retimer
from .shard import OnDone, Shard
from .shard_state import Chain
from .takeover_timers import end_takeover_soon
from .timestamp_search import find_latest_in_batch, pick_latest
from .write_split import RECOVERY_EPOCH_STEP

# The most that `read_tail` returns, because it copies the batches.
TAIL_BYTES_MAX = 64 << 10

# These depend on settings, the clock, the watermark or free resources, which can all change between a batch and its
# retry. A retry of a stored batch must be acknowledged regardless, or its producer would report stored records as lost.
CHANGING_REJECTIONS = (
    InvalidRecordError,
    InvalidTimestampError,
    MessageTooLargeError,
    OverloadedError,
    StorageFullError,
)


class TransactionOpener(Protocol):
    """Opens a producer's transaction in a partition.

    Implemented by `sharding.transactions.add_partition.TransactionVerifier`.
    """

    def verify(
        self,
        shard: Shard,
        chain: Chain,
        header: BatchHeader,
        membership: TxnMembership,
        retry: Callable[[], None],
        on_done: OnDone,
    ) -> None: ...


class Partition:
    """The leader's API for one partition. The node creates a new instance when the topic's settings change."""

    __slots__ = (
        "_chain", "_deduplicator", "_delays", "_is_standby", "_policy", "_rejections", "_retimer", "_shard",
        "_txn_opener", "index", "topic",
    )  # fmt: skip

    def __init__(  # noqa: PLR0913, PLR0917 - one parameter per dependency
        self,
        topic: Topic,
        index: int,
        shard: Shard,
        chain: Chain,
        policy: TopicPolicy,
        rejections: ConfirmedRejections,
        txn_opener: "TransactionOpener | None" = None,
        retimer: Retimer | None = None,
        delays: DelayRecorder | None = None,
        deduplicator: Deduplicator | None = None,
        is_standby: Callable[[], bool] = bool,
    ) -> None:
        """If `txn_opener` is None, transactions are not supported. A topic with `event.time.path` needs a `retimer`.

        `is_standby` reads the cluster's current role, because `topic` may be outdated for a batch that has waited.
        """
        assert policy.is_retimed == (retimer is not None), f"The retimer does not match the settings of {topic.name}."
        assert deduplicator or not policy.deduplicate_ms, f"The settings of {topic.name} need a deduplicator."
        self.topic = topic
        self.index = index
        self._shard = shard
        self._chain = chain
        self._policy = policy
        self._rejections = rejections
        self._txn_opener = txn_opener
        self._retimer = retimer
        self._delays = delays
        self._deduplicator = deduplicator
        self._is_standby = is_standby

    @property
    def shard(self) -> Shard:
        return self._shard

    @property
    def chain(self) -> Chain:
        return self._chain

    @property
    def leader_epoch(self) -> int:
        return self._shard.leader_epoch(self._chain.newest)

    @property
    def log_start(self) -> int:
        return self._chain.newest.log_start

    @property
    def local_start(self) -> int:
        return max(self._chain.local_start, self.log_start)

    @property
    def record_delay_ms(self) -> float:
        delays_ms = self._shard.record_delays_ms
        return delays_ms.get(self._chain.newest.topic_id, 0.0) if delays_ms else 0.0

    @property
    def uploaded_end(self) -> int | None:
        index = self._shard.remote_packs.get_index(self.topic.topic_id.bytes)
        if not self._chain.local_start and not index.spans(self.topic.topic_id.bytes, self.index):
            return None
        return end if (end := self._packed.find_uploaded_end()) > self.log_start else None

    @property
    def high_watermark(self) -> int:
        return self._chain.newest.committed_offset

    @property
    def last_stable_offset(self) -> int:
        return self._chain.last_stable_offset

    def check_records(
        self, content: memoryview, header: BatchHeader, *, is_brief: bool = False, has_point_times: bool = False
    ) -> CheckedBatch | None:
        # Clients keep sending batches here for a while after a leader change, so reject them before decompressing.
        if not self._shard.is_leader:
            raise self._make_not_leader_error()
        needs_digests = self._policy.deduplicate_ms > 0 and not header.attributes & TRANSACTIONAL
        if needs_digests and is_brief and is_slow_to_digest(self._policy, header):
            return None
        try:
            if needs_digests and self._retimer is None:
                if is_brief:
                    return check_and_digest(self._policy, content, header, is_brief=True)
                return self._shard.decompression.run(check_and_digest, self._policy, content, header)
            batch = self._check_and_retime(content, header, is_brief=is_brief, has_point_times=has_point_times)
            if batch is None or not needs_digests:
                return batch
            if is_brief:
                digests = compute_digests(self._policy, batch.content, batch.header)
            else:
                digests = self._shard.decompression.run(compute_digests, self._policy, batch.content, batch.header)
        except CHANGING_REJECTIONS as error:
            # Only the error for missing keys has `rows`. A malformed batch or a control batch cannot have been stored.
            if header.producer_id < 0 or (isinstance(error, InvalidRecordError) and not error.rows):
                raise
            # This may be a worker thread, and only the event loop may look for the batch among the stored ones.
            return CheckedBatch(content, header, TimeBounds(header.max_timestamp_ms, header.max_timestamp_ms), error)
        return msgspec.structs.replace(batch, digests=digests)

    def _check_and_retime(
        self, content: memoryview, header: BatchHeader, *, is_brief: bool, has_point_times: bool
    ) -> CheckedBatch | None:
        if self._retimer is not None:
            split = self._chain.newest
            epoch = self._shard.leader_epoch(split)
            retime = partial(self._retimer.check_records, split=split, leader_epoch=epoch, is_brief=is_brief)
            if is_brief:
                return retime(self._policy, content, header, has_point_times=has_point_times)
            return self._shard.decompression.run(retime, self._policy, content, header)
        if is_brief:
            times = check_records(self._policy, content, header, is_brief=True)
        else:
            times = self._shard.decompression.check_records(self._policy, content, header)
        return None if times is None else CheckedBatch(content, header, times)

    def would_defer(self) -> bool:
        """Return whether `append` would defer a batch now. This starts to load the recent records if necessary."""
        chain, window_ms = self._chain, self._policy.deduplicate_ms
        if not chain.newest.is_admitting:
            return True
        if window_ms and self._deduplicator is not None and self._shard.is_leader:
            recent = self._deduplicator.open(self._shard, chain, window_ms, reads_lines=self._policy.compares_points)
            return recent.is_loading
        if chain.recent_records is not None and not chain.recent_records.is_loading:
            chain.close_window()  # The setting has been removed.
        return chain.is_deferring

    def find_copies(self, batch: CheckedBatch, now_ms: int) -> bytes:
        """Return the `AppendResult.copies` that a batch would get now. `would_defer` must have returned False."""
        recent, split = self._chain.recent_records, self._chain.newest
        if recent is None or batch.digests is None:
            return NO_COPIES
        copies = recent.find_copies(batch.digests, split.next_offset, split.log_start, now_ms)
        return keep_last_changes(locate_records(batch.content, batch.header), copies) if copies else NO_COPIES

    def append(
        self,
        batch: CheckedBatch,
        *,
        acks: int,
        now_ms: int,
        on_done: Callable[[AppendResult | Exception], None],
        client_id: str | None = None,
        membership: TxnMembership | None = None,
    ) -> None:
        if not self._shard.is_leader:
            raise self._make_not_leader_error()
        if self._is_standby():
            raise make_standby_error(f"write to {self.topic.name!r}")
        try:
            self._admit(batch, acks, now_ms, on_done, client_id, membership)
        except CHANGING_REJECTIONS as error:
            if isinstance(error, WriterSchemaPendingError) and has_idle_advance(self.topic.configs):
                self._shard.has_schema_rejection = True
            if not self._shard.acknowledge_retry(self._chain.newest, batch.header, cast("OnDone", on_done)):
                if self._delays is not None and isinstance(error, InvalidTimestampError):
                    self._delays.add_rejected(batch, self._chain.newest, now_ms, client_id)
                raise
        if client_id is None or membership is not None:  # Inserts and transactions wait for each commit.
            self._shard.hurry_commit()

    def hurry_commit(self) -> None:
        self._shard.hurry_commit()

    def try_append(self, content: memoryview, acks: int, now_ms: int, on_done: OnDone, client_id: str | None) -> bool:
        """Implement `ShortPaths`. Each condition stands for a rule of `_admit` or of the Produce handler."""
        shard, chain, policy = self._shard, self._chain, self._policy
        if policy.is_retimed or policy.is_log_append_time or not shard.is_leader or shard.is_clock_due(now_ms):
            return False
        if (checked := try_check_small(policy, content)) is None:
            return False
        header, least_ms, greatest_ms = checked
        split, producer_id = chain.splits[-1], header.producer_id
        if (
            header.attributes & ~CODEC_MASK
            or now_ms - least_ms > policy.before_max_ms
            or greatest_ms - now_ms > policy.after_max_ms
            or (policy.is_rejecting_late and least_ms <= split.admitted_fence_ms)
            or split.topic_id in shard.record_delays_ms
            or producer_id in chain.transactions.admitted
            or self._is_standby()
        ):
            return False
        base_offset, recent, digests = split.next_offset, chain.recent_records, b""
        if policy.deduplicate_ms or recent is not None:
            if recent is None or not chain.has_valid_window(policy.deduplicate_ms):
                return False
            if recent.reads_lines != policy.compares_points or is_slow_to_digest(policy, header):
                return False
            digests = digest_batch(content, header, reads_lines=recent.reads_lines)
            if recent.find_copies(digests, base_offset, split.log_start, now_ms):
                return False
        if greatest_ms != header.max_timestamp_ms:
            header = stamp_max_timestamp(content, header, greatest_ms)
        try:
            shard.append(chain, content, header, least_ms=least_ms, acks=acks, on_done=on_done)
        except ShardingError:
            return False
        if recent is not None and split.next_offset == base_offset + header.last_offset_delta + 1:
            recent.add(digests, NO_COPIES, header, base_offset, now_ms)
        split.record_sender(base_offset, client_id, greatest_ms, now_ms)
        if self._delays is not None and split.next_offset != base_offset:
            self._delays.add(content, header, least_ms, split, now_ms, client_id)
        return True

    def _admit(
        self,
        batch: CheckedBatch,
        acks: int,
        now_ms: int,
        on_done: Callable[[AppendResult | Exception], None],
        client_id: str | None,
        membership: TxnMembership | None,
    ) -> None:
        split = self._chain.splits[-1]
        # A producer with acks=0 never retries, so its records are stored without their times.
        if self._retimer is not None and acks != 0:
            self._retimer.check_schemas(batch, split)
        if batch.rejection is not None:
            raise batch.rejection
        header = batch.header
        if self.would_defer() or (header.producer_id >= 0 and not self._is_txn_ready(header)):
            retry = partial(
                self.append,
                batch,
                acks=acks,
                now_ms=now_ms,
                on_done=on_done,
                client_id=client_id,
                membership=membership,
            )
            self._defer_append(batch, membership, retry, cast("OnDone", on_done))
            if batch.retiming is not None:
                batch.retiming.on_received()
            return
        self._append_now(batch, acks, now_ms, cast("OnDone", on_done), client_id)

    def _append_now(self, batch: CheckedBatch, acks: int, now_ms: int, callback: OnDone, client_id: str | None) -> None:
        """Append a batch that need not wait. The shard calls back with the result of `Append.execute` or an error."""
        split = self._chain.splits[-1]
        content, header, times = batch.content, batch.header, batch.times
        # This may propose an entry, and so undo earlier appends. It must therefore precede the search for copies.
        if self._shard.is_clock_due(now_ms):
            self._shard.append_clock(now_ms)
        base_offset = split.next_offset

        # A transaction may abort, so its records neither count as first copies nor are dropped.
        recent = None if header.attributes & TRANSACTIONAL else self._chain.recent_records
        digests, copies = b"", NO_COPIES
        if recent is not None:
            digests = batch.digests or digest_batch(content, header, reads_lines=recent.reads_lines)
            copies = recent.find_copies(digests, base_offset, split.log_start, now_ms)
        if copies:
            content, header, times, copies = drop_copies(content, header, copies)
        if copies:
            callback = partial(_report_copies, callback, copies)
            acks = -1 if acks == 1 else acks  # The first copies may not be committed yet.

        header, least_ms = self._stamp_times(content, header, times, now_ms)
        try:
            self._shard.append(self._chain, content, header, least_ms=least_ms, acks=acks, on_done=callback)
        except OutOfOrderSequenceError as error:
            if acks == 0 or self._shard.is_sole_voter:
                raise
            self._rejections.reject(self._shard, error, callback)
            return
        # The offset has not advanced for the retry of an idempotent batch, or if the log has rejected the entry.
        if recent is not None and split.next_offset == base_offset + header.last_offset_delta + 1:
            recent.add(digests, copies, header, base_offset, now_ms)
            if copies and self._deduplicator is not None:
                self._deduplicator.count_dropped(split.topic_id, batch.header.record_count - header.record_count)
        self._record_append(batch.retiming, content, header, least_ms, base_offset, now_ms, client_id)

    def _record_append(  # noqa: PLR0913, PLR0917 - the batch as it was stored, and its origin
        self,
        retiming: Retiming | None,
        content: memoryview,
        header: BatchHeader,
        least_ms: int,
        base_offset: int,
        now_ms: int,
        client_id: str | None,
    ) -> None:
        """Update the leader's knowledge of the partition's progress after an append, which may have been a retry."""
        split = self._chain.splits[-1]
        is_new = split.next_offset != base_offset
        if retiming is not None and is_new:
            retiming.on_admitted()
        if not header.record_count:
            return  # Copies do not end a partition's idleness, in which it would hold back the watermark.
        if retiming is not None and not retiming.has_usable_time:
            split.senders.add(base_offset, client_id)
            split.record_untimed(base_offset, split.next_offset)
            return
        split.record_sender(base_offset, client_id, header.max_timestamp_ms, now_ms)
        if self._delays is not None and is_new:
            self._delays.add(content, header, least_ms, split, now_ms, client_id)

    def _stamp_times(
        self, content: memoryview, header: BatchHeader, times: TimeBounds, now_ms: int
    ) -> tuple[BatchHeader, int]:
        """Check a batch's timestamps and complete its header. Return that and the least timestamp.

        Raises: InvalidTimestampError.
        """
        policy, fence_ms = self._policy, self._chain.splits[-1].admitted_fence_ms
        least_ms, greatest_ms = times
        if not header.record_count:
            return header, least_ms
        # A log-append time is never late, even if a node with a faster clock advanced the watermark.
        stamp_ms = max(now_ms, fence_ms + 1) if policy.is_log_append_time else now_ms
        check_times(policy, header, times, now_ms=stamp_ms, fence_ms=fence_ms)
        if policy.is_log_append_time:
            return stamp_append_time(content, header, stamp_ms), stamp_ms
        if greatest_ms != header.max_timestamp_ms:
            header = stamp_max_timestamp(content, header, greatest_ms)
        return header, least_ms

    def _defer_append(
        self, batch: CheckedBatch, membership: TxnMembership | None, retry: Callable[[], None], on_done: OnDone
    ) -> None:
        """Defer an append while the chain defers all, or until the batch's transaction is open in this partition.

        Raises: InvalidTransactionStateError.
        """
        if self._chain.is_deferring:
            is_transactional = batch.header.is_transactional
            self._shard.defer_append(self._chain, len(batch.content), retry, on_done, is_transactional=is_transactional)
        elif self._txn_opener is None or membership is None:
            raise InvalidTransactionStateError("The batch is transactional, but it was sent outside a transaction.")
        else:
            self._txn_opener.verify(self._shard, self._chain, batch.header, membership, retry, on_done)

    def _is_txn_ready(self, header: BatchHeader) -> bool:
        """Return whether the batch is non-transactional, has its transaction open here, or is a duplicate.

        Raises: InvalidTransactionStateError, InvalidProducerEpochError.
        """
        opened = self._chain.transactions.admitted.get(header.producer_id)
        if not header.attributes & TRANSACTIONAL:
            if opened is not None:
                raise InvalidTransactionStateError(
                    f"Producer {header.producer_id} sent a non-transactional batch while its transaction is open."
                )
            return True
        if opened is None or opened.epoch < header.producer_epoch:
            return self._shard.is_duplicate(self._chain.newest, header)
        if opened.epoch > header.producer_epoch:
            raise InvalidProducerEpochError(
                f"The producer sent epoch {header.producer_epoch}, but its current epoch is {opened.epoch}."
            )
        return True

    def read(
        self, offset: int, bytes_max: int, *, is_committed_only: bool = True
    ) -> FetchResult | Awaitable[FetchResult]:
        shard = self._shard
        if not shard.is_leader:
            raise self._make_not_leader_error()
        if offset > self._chain.splits[-1].committed_offset and not shard.is_sole_voter:
            # The client got this offset from a leader, possibly from this node's successor.
            return self._read_confirmed(offset, bytes_max, is_committed_only=is_committed_only)
        return self.read_replica(offset, bytes_max, is_committed_only=is_committed_only)

    def read_tail(self, offset: int, leader_epoch: int, bytes_max: int) -> FetchResult | None:
        """Implement `ShortPaths`. Each condition stands for a rule of `check_epoch` or of `read`."""
        shard, chain = self._shard, self._chain
        if (known := shard.tail_cache.tails.get(chain)) is not None:
            known_offset, known_epoch, result = known
            if known_offset == offset and known_epoch == leader_epoch and not chain.erasures:
                return result if result.size_bytes <= bytes_max else None
        split, group = chain.splits[-1], shard.group
        end, log_start = split.committed_offset, split.log_start
        if (
            not shard.is_leader
            or chain.is_dropped
            or offset < log_start
            or (leader_epoch != split.epoch_base + group.term - split.open_term and leader_epoch != -1)
            or chain.transactions.may_hide(offset)
        ):
            return None
        if offset == end:
            return FetchResult((), 0, end, end, log_start)
        if chain.erasures or offset < chain.empty_batches_end:
            return None
        if offset < shard.history.compacted_end(split.topic_id, split.partition):
            return None
        records = chain.index.read_tail(offset, bytes_max if bytes_max < TAIL_BYTES_MAX else TAIL_BYTES_MAX, group.read)
        if records is None:
            return None
        result = FetchResult((records,), len(records), end, end, log_start)
        shard.tail_cache.add(chain, offset, leader_epoch, result)
        return result

    async def _read_confirmed(self, offset: int, bytes_max: int, *, is_committed_only: bool) -> FetchResult:
        await self.confirm_leadership()
        found = self.read_replica(offset, bytes_max, is_committed_only=is_committed_only)
        return found if isinstance(found, FetchResult) else await found

    def read_replica(
        self, offset: int, bytes_max: int, *, is_committed_only: bool
    ) -> FetchResult | Awaitable[FetchResult]:
        """Read what this replica has applied, whether or not it leads (see `follower_partition`)."""
        shard = self._shard
        if self._chain.is_dropped:
            raise UnknownPartitionError(f"Topic {self.topic.name!r} was deleted.")
        chain = self._chain
        newest = chain.splits[-1]
        end, log_start = newest.committed_offset, newest.log_start
        if not log_start <= offset <= end:
            raise OffsetOutOfRangeError(offset, log_start, end)
        stable = chain.last_stable_offset
        if is_committed_only:
            end = stable
        aborted = chain.transactions.aborted if is_committed_only else None
        bounds = _FetchBounds(offset, end, newest.committed_offset, stable, log_start, aborted)
        if offset >= end:
            return bounds.to_fetched(())
        if chain.erasures and offset < erasure_end_offset(chain.erasures):
            return self._read_unerased(bounds, bytes_max, chain.erasures)
        if offset < shard.first_log_offset(chain):
            return self._read_packed(bounds, bytes_max)
        views = shard.read_batches(chain, offset, bytes_max, end)
        is_cut = chain.index.size_from(offset, end) > sum(map(len, views))
        return bounds.to_fetched(views, is_cut=is_cut, may_have_empty_batches=offset < chain.empty_batches_end)

    async def _read_packed(self, bounds: "_FetchBounds", bytes_max: int) -> FetchResult:
        covered_end = self._packed.find_covered_end(bounds.offset)
        # A limit of 0 bytes would read nothing, which would look as if no records existed.
        read = partial(self._packed.read, bounds.offset, max(bytes_max, 1), bounds.end)
        views = await self._packed.run(bounds.offset, read)
        end = min(covered_end, bounds.end, bounds.offset + OFFSET_DELTA_MAX)
        if not views and end > bounds.offset:
            # Compaction removed these records, and their newer values follow an open transaction. An empty batch
            # advances the consumer to the start of that transaction.
            gap = memoryview(empty_batch(bounds.offset, end - 1))
            return bounds.to_fetched([gap], is_cut=True, may_have_empty_batches=True)
        # A frame does not know whether a batch ends with dropped records.
        may_have_gaps = views.may_have_empty_batches or self._policy.deduplicate_ms > 0
        return bounds.to_fetched(views, is_cut=bool(views), may_have_empty_batches=may_have_gaps)

    async def _read_unerased(
        self, bounds: "_FetchBounds", bytes_max: int, erasures: tuple[Erasure, ...]
    ) -> FetchResult:
        """Read batches and filter out erased records, which the log and the packs may still contain."""
        if bounds.offset < self._shard.first_log_offset(self._chain):
            unfiltered = (await self._read_packed(bounds, bytes_max)).records
        else:
            unfiltered = self._shard.read_batches(self._chain, bounds.offset, bytes_max, bounds.end)
        views = await self._shard.run_blocking(
            lambda: [erase_from_batches(memoryview(one), erasures) for one in unfiltered]
        )
        return bounds.to_fetched(views, is_cut=True, may_have_empty_batches=True)

    async def confirm_leadership(self) -> None:
        """Confirm with a quorum that this node still leads the partition (see `api.partitions.PartitionApi`)."""
        self._check_leading()
        await wait_for_barrier(self._shard)
        # Leadership may have been lost while waiting for the barrier.
        self._check_leading()

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        return self._shard.watch(self._chain, on_change)

    async def find_offset_by_time(self, timestamp_ms: int) -> OffsetAndTimestamp | None:
        self._check_leading()
        return await find_by_timestamp(self._shard, self._chain, timestamp_ms)

    async def find_max_timestamp(self) -> OffsetAndTimestamp | None:
        self._check_leading()
        log_start = self.log_start
        first = max(log_start, self._shard.first_log_offset(self._chain))
        candidates = _find_latest_candidates(self._chain.index, first, self.high_watermark)
        logged = pick_latest(find_latest_in_batch(self._read_batch(indexed), first) for indexed in candidates)
        if log_start == first:
            return logged
        least_ms = TIMESTAMP_MS_MIN if logged is None else logged.timestamp_ms
        search = partial(self._packed.find_latest, log_start, first, least_ms)
        return pick_latest([await self._packed.run(log_start, search), logged])

    def find_epoch_end(self, leader_epoch: int) -> tuple[int, int]:
        """Report an end below the high watermark only where records may have been lost (docs/decisions/0153)."""
        self._check_leading()
        if not 0 <= leader_epoch <= self.leader_epoch:
            return -1, -1
        # A sole replica may have restarted with a shorter log, after damage to its end or from a disk snapshot.
        is_replicated = len(self._shard.group.configuration.voters) > 1
        lossy_step = RECOVERY_EPOCH_STEP if is_replicated else 1
        return leader_epoch, self._chain.newest.end_of_epoch(leader_epoch, lossy_step)

    @property
    def takeover(self) -> Takeover | None:
        return self._chain.newest.takeover

    async def find_takeover_offset(self, takeover: Takeover) -> int:
        self._check_leading()
        return takeover.offset

    def end_takeover_soon(self, *, is_final: bool) -> None:
        end_takeover_soon(self._shard, self._chain, is_final=is_final)

    def check_epoch(self, leader_epoch: int) -> None:
        if leader_epoch == -1:
            return
        if not self._shard.is_leader:
            raise self._make_not_leader_error()
        self.compare_epoch(leader_epoch)

    def compare_epoch(self, leader_epoch: int) -> None:
        """Raise FencedLeaderEpochError or UnknownLeaderEpochError unless this is the latest epoch known here."""
        current = self.leader_epoch
        if leader_epoch < current:
            raise FencedLeaderEpochError(f"Leader epoch {leader_epoch} is older than the current epoch {current}.")
        if leader_epoch > current:
            raise UnknownLeaderEpochError(f"Leader epoch {leader_epoch} is newer than this node's epoch {current}.")

    def knows_producer(self, producer_id: int) -> bool:
        self._check_leading()
        return self._chain.newest.admission.knows(producer_id)

    def producers(self) -> list[ProducerDescription]:
        return describe_producers(self._chain)

    async def raise_log_start(self, offset: int) -> int:
        if self._is_standby():
            raise make_standby_error(f"delete records of {self.topic.name!r}")
        check_not_mirror(self.topic, "delete records of")
        if "delete" not in get_config(self.topic.configs, "cleanup.policy"):
            raise PolicyViolationError(
                f"Cannot delete records of the compacted topic {self.topic.name!r}: its cleanup.policy does not"
                " include delete."
            )
        self._check_leading()
        end = self.high_watermark
        target = end if offset == -1 else offset
        if not 0 <= target <= end:
            raise OffsetOutOfRangeError(offset, self.log_start, end)
        command = RaiseLogStart(self.topic.topic_id.bytes, self.index, target, is_deletion=True)
        log_start = await self._shard.submit(command)
        if not isinstance(log_start, int):
            raise UnknownPartitionError(f"Partition {self.topic.name}-{self.index} was deleted.")
        return log_start

    def _check_leading(self) -> None:
        if not self._shard.is_leader:
            raise self._make_not_leader_error()

    def _make_not_leader_error(self) -> NotLeaderError:
        leader = self._shard.group.leader_id
        epoch = -1 if leader is None else self.leader_epoch
        return NotLeaderError(None if leader is None else int(leader), epoch, is_rejected=True)

    @property
    def _packed(self) -> HistoryReader:
        return HistoryReader(self._shard, self._chain)

    def _read_batch(self, indexed: IndexedBatch) -> memoryview:
        return self._shard.group.read(indexed.segment, indexed.position, indexed.length)


class _FetchBounds(msgspec.Struct, frozen=True):
    """The offsets of a partition at the start of a fetch. The fetch returns only records below `end`.

    `aborted` is None for read_uncommitted.
    """

    offset: int
    end: int
    high_watermark: int
    last_stable_offset: int
    log_start: int
    aborted: AbortedTransactions | None

    def to_fetched(
        self, views: Sequence[memoryview], *, is_cut: bool = False, may_have_empty_batches: bool = False
    ) -> FetchResult:
        aborted = ()
        if self.aborted and views:
            aborted = self.aborted.find_overlapping(self.offset, last_header(views[-1]).last_offset + 1)
        size, high_watermark, stable = sum(map(len, views)), self.high_watermark, self.last_stable_offset
        return FetchResult(views, size, high_watermark, stable, self.log_start, is_cut, aborted, may_have_empty_batches)


def _find_latest_candidates(index: OffsetIndex, first_offset: int, end_offset: int) -> list[IndexedBatch]:
    """Return, in offset order, the batches that may hold the highest timestamp at or after `first_offset`."""
    latest = index.find_latest()
    if latest is None or latest.greatest_ms == TIMESTAMP_MS_MIN:
        # Transaction markers have no event time.
        return []
    if latest.base_offset >= first_offset:
        return [latest]
    # The batch with the highest timestamp was fully or partly deleted. If the log start falls inside a batch, only its
    # records show the highest remaining timestamp.
    remaining = index.between(first_offset, end_offset)
    cut = [indexed for indexed in remaining[:1] if indexed.base_offset < first_offset]
    complete = [indexed for indexed in remaining[len(cut) :] if indexed.greatest_ms != TIMESTAMP_MS_MIN]
    return [*cut, max(complete, key=lambda indexed: indexed.greatest_ms)] if complete else cut


def _report_copies(on_done: OnDone, copies: bytes, result: object) -> None:
    if isinstance(result, AppendResult):
        if result.is_duplicate:
            copies = recall_copies(copies, result.base_offset)
        result = msgspec.structs.replace(result, copies=copies)
    on_done(result)
