"""Inserts without a Kafka producer: partitions records, builds batches and appends them durably.

A record's key selects its partition by the topic's hash (`partitioners`), and records without a key are distributed
round-robin. The records of one call that go to the same partition keep their order, in as few batches as the topic's
`max.message.bytes` allows. Partitions are independent: if one rejects its records, the others still store theirs, and
the result has an outcome per record. Batches for a partition that another node leads are forwarded one at a time.

On a topic with `deduplicate.ms`, the value selects the partition of a record without a key, so that a retry meets its
first copy.

With `ack="buffer"`, the batches go to the leaders' write buffers instead (see `sharding.buffers`), and are acknowledged
from memory.
"""

import asyncio
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import compress, repeat
from operator import setitem
from typing import NamedTuple

import anyio
import anyio.lowlevel
import anyio.to_thread
import msgspec
import numpy as np

from store import kernel
from store.errors import BatchError
from store.model.blocks import Int64Array
from store.records.batches import Producer

from ..api.buffers import Ack
from ..api.node import NodeApi
from ..api.partitions import AppendResult, PartitionApi
from ..api.topics import OFFSETS_TOPIC, Topic
from ..errors import (
    ForbiddenError,
    InvalidRecordError,
    InvalidRequestError,
    InvalidTimestampError,
    InvalidTopicError,
    MessageTooLargeError,
    NotLeaderError,
    OverloadedError,
    PolicyViolationError,
    ShardingError,
    StorageFullError,
    TimedOutError,
    UnknownPartitionError,
    UnknownTopicError,
)
from ..streams.as_of_tokens import make_write_token
from ..topics.batch_builder import (
    BuiltBatch,
    BuiltBatches,
    NewRecord,
    RecordColumns,
    Rows,
    build_batches,
    compute_size_bounds,
    stamp_batches,
    try_build_lone_batch,
)
from ..topics.batch_validation import validate_produced_batch
from ..topics.configs import get_int_config, is_deduplicating, may_have_late_events
from ..topics.materialized_rules import check_not_derived
from ..topics.partitioner import DEFAULT_PARTITIONER
from ..topics.record_partitioner import RecordPartitioner, needs_partitioner
from ..topics.schemas_topic import check_client_write
from ..topics.throttling import compute_delay_ms, delay_response
from .insert_lateness import Lateness, exclude_from_lateness, hold_watermark, read_upload_times

BATCH_BYTES_MAX = 512 * 1024
# A write buffer parses each batch on the event loop, which takes about a millisecond at this size.
BUFFERED_BATCH_BYTES_MAX = 128 * 1024
# Inserts up to these sizes are built inline, which is faster than waking a thread.
INLINE_RECORDS_MAX = 100
INLINE_BYTES_MAX = 8 * 1024
# The compiled kernel builds one partition's batch from columns in less than a millisecond at these sizes.
INLINE_COLUMN_RECORDS_MAX = 1_500
INLINE_COLUMN_BYTES_MAX = 512 * 1024
APPEND_DEADLINE_S = 30.0
TIMED_OUT = "The insert timed out. The record may be stored."
NO_OFFSET = -1
ON_TIME = Lateness()
_REJECTIONS = (
    BatchError,
    ForbiddenError,
    InvalidRecordError,
    InvalidRequestError,
    InvalidTimestampError,
    InvalidTopicError,
    MessageTooLargeError,
    OverloadedError,
    PolicyViolationError,
    StorageFullError,
    UnknownPartitionError,
    UnknownTopicError,
)


class Stored(msgspec.Struct, frozen=True, gc=False):
    """The partition and offset at which a record was stored."""

    partition: int
    offset: int


class Buffered(Stored, frozen=True, gc=False):
    """A record in the memory of its partition's leader, which flushes it within `rpo_ms`. Its offset is -1."""

    rpo_ms: int


class Duplicate(Stored, frozen=True, gc=False):
    """A record that `deduplicate.ms` has dropped. The partition and offset are those of its first copy."""


class _Filtered(Stored, frozen=True, gc=False):
    """The base offset of a batch from which records were dropped. `copies` is that of its `AppendResult`."""

    copies: bytes

    @property
    def first_offsets(self) -> Int64Array:
        return np.frombuffer(self.copies, np.int64)

    def to_list(self) -> "list[Outcome]":
        return [
            Stored(self.partition, offset) if first_offset < 0 else Duplicate(self.partition, first_offset)
            for offset, first_offset in enumerate(self.first_offsets.tolist(), self.offset)
        ]


def _to_outcome(index: int, result: AppendResult) -> Stored:
    if result.copies:
        return _Filtered(index, result.base_offset, result.copies)
    return Stored(index, result.base_offset)


# Users pass the results of `insert` to code that accepts dataclasses, such as `asdict`, pandas and orjson. The structs
# have `gc=False` because there is one per inserted row.
for _result_type in (Stored, Buffered, Duplicate):
    dataclass(_result_type, init=False, repr=False, eq=False, match_args=False)

Outcome = Stored | Exception
# The outcome of each batch's first record, by its row.
_BatchOutcomes = dict[int, Outcome]
# Returns the rows of each partition. It may be called in a worker thread.
GroupRows = Callable[[], dict[int, Rows]]


class BatchOutcome(NamedTuple):
    """The rows of one batch, and its base offset or its error. `to_list` returns the outcome of each row."""

    rows: Rows
    first: Outcome

    def to_list(self) -> list[Outcome]:
        first, row_count = self.first, len(self.rows)
        if isinstance(first, _Filtered):
            return first.to_list()
        if isinstance(first, Stored) and first.offset != NO_OFFSET:
            return list(map(Stored, repeat(first.partition), range(first.offset, first.offset + row_count)))
        return [first] * row_count


@dataclass(frozen=True, slots=True)
class InsertResult:
    """The outcomes of an insert by batch, in the order of their first rows. Only `to_list` does work per record."""

    batches: Sequence[BatchOutcome]
    lateness: Lateness = ON_TIME

    @property
    def accepted_count(self) -> int:
        """The number of records that are stored or buffered, including the duplicates of stored ones."""
        return sum(len(rows) for rows, first in self.batches if isinstance(first, Stored))

    @property
    def duplicate_count(self) -> int:
        filtered = (first for _, first in self.batches if isinstance(first, _Filtered))
        return sum(int(np.count_nonzero(first.first_offsets >= 0)) for first in filtered)

    @property
    def written_count(self) -> int:
        return self.accepted_count - self.duplicate_count

    @property
    def rpo_ms(self) -> int | None:
        """The time within which buffered records are flushed, or None if no record was buffered."""
        return next((first.rpo_ms for _, first in self.batches if isinstance(first, Buffered)), None)

    def list_duplicate_rows(self) -> list[int]:
        return _list_dropped_rows(self.batches)

    def failures(self) -> list[tuple[Exception, int]]:
        """Return the error and the number of records of each batch that failed."""
        return [(first, len(rows)) for rows, first in self.batches if isinstance(first, Exception)]

    def make_token(self, topic: Topic) -> str:
        """Return a session token (see `Consistency.tokens`) that covers the records known to be stored."""
        # Records keep their order within a partition, so the last one has the highest offset. A dropped record
        # leaves a gap at its own offset, which is above that of its first copy.
        last = {
            first.partition: first.offset + len(rows) - 1
            for rows, first in self.batches
            if isinstance(first, Stored) and first.offset != NO_OFFSET
        }
        return make_write_token(topic.topic_id.bytes, last.items())

    def to_list(self) -> list[Outcome]:
        """Return each record's position or error in the order given."""
        if len(self.batches) == 1:
            return self.batches[0].to_list()
        outcomes = [self.batches[0].first] * sum(len(rows) for rows, _ in self.batches) if self.batches else []
        for batch in self.batches:
            rows, found = batch.rows, batch.to_list()
            if isinstance(rows, range):
                outcomes[rows.start : rows.stop : rows.step] = found
            else:
                deque(map(setitem, repeat(outcomes), rows, found), 0)
        return outcomes


class Inserts:
    """Inserts records into topics, and keeps the round-robin position for records without a key.

    `is_internal` marks the node's own writer, which may also write to `OFFSETS_TOPIC`.
    """

    def __init__(
        self, node: NodeApi, *, now_ms: Callable[[], int], limiter: anyio.CapacityLimiter, is_internal: bool = False
    ) -> None:
        self._is_internal = is_internal
        self._node = node
        self._now_ms = now_ms
        self._limiter = limiter
        self._partitioner = RecordPartitioner()

    async def insert(self, topic: Topic, records: Sequence[NewRecord], ack: Ack = "quorum") -> list[Outcome]:
        """Insert records as `insert_batches` does, and return each record's position or error in the order given."""
        return (await self.insert_batches(topic, records, ack)).to_list()

    async def insert_batches(
        self, topic: Topic, records: Sequence[NewRecord], ack: Ack = "quorum", *, is_upload: bool = False
    ) -> InsertResult:
        """Insert records, and return the outcome of each batch that was built from them.

        With `is_upload`, the records cannot make each other late, and the result counts those that are late anyway.

        A record that has an error may still have been stored, unless `is_rejection` holds for it.
        Raises UnknownPartitionError, InvalidTopicError or NotLeaderError, in which case nothing was stored.
        """
        is_lone = len(records) == 1 and ack == "quorum"
        index = self.try_choose_partition(records[0], topic) if is_lone else None
        if index is None:
            return await self._insert_any(topic, records, ack, is_upload=is_upload)
        ended: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        if self.try_append_lone(topic, index, records[0], partial(_settle, ended), is_upload=is_upload):
            return InsertResult([BatchOutcome(range(1), await ended)])
        return await self._insert_any(topic, records, ack, is_upload=is_upload, group_rows=lambda: {index: [0]})

    async def insert_as_producer(
        self, topic: Topic, records: Sequence[NewRecord], producer: Producer, group_rows: GroupRows
    ) -> InsertResult:
        """Insert an upload durably, as one batch of `producer` for each partition that `group_rows` returns."""
        return await self._insert_any(
            topic, records, "quorum", is_upload=True, group_rows=group_rows, producer=producer
        )

    async def _insert_any(
        self,
        topic: Topic,
        records: Sequence[NewRecord],
        ack: Ack,
        *,
        is_upload: bool,
        group_rows: GroupRows | None = None,
        producer: Producer | None = None,
    ) -> InsertResult:
        """`group_rows` replaces this object's choice of partitions, and takes no turn of its round-robin."""
        if topic.name == OFFSETS_TOPIC and not self._is_internal:
            raise InvalidTopicError(
                f"Cannot insert into {topic.name!r}: it is an internal topic that only the nodes write to."
            )
        check_client_write(topic.name, topic.configs)
        check_not_derived(topic, "write to")
        if is_deduplicating(topic.configs):
            ack = "quorum"  # A duplicate is acknowledged only once its first copy is committed.
        partitioner = DEFAULT_PARTITIONER
        if group_rows is None and needs_partitioner(records, topic):
            # An ambiguous choice is no error, or one record of another producer would stop a running program.
            partitioner = (await self._node.partitioners.choose(topic)).name
        find_rows = group_rows or partial(self._partitioner.group_rows, records, topic, partitioner)
        now_ms = self._now_ms()
        bytes_max = BATCH_BYTES_MAX if ack == "quorum" else BUFFERED_BATCH_BYTES_MAX
        bytes_max = min(bytes_max, get_int_config(topic.configs, "max.message.bytes"))

        def build() -> tuple[BuiltBatches, Int64Array | None]:
            is_timed = is_upload and may_have_late_events(topic.configs)
            times_ms = read_upload_times(topic.configs, records, now_ms) if is_timed else None
            rows_by_partition = find_rows()
            if producer is None:
                return build_batches(records, rows_by_partition, now_ms, bytes_max), times_ms
            unsplit = build_batches(records, rows_by_partition, now_ms, sys.maxsize)
            return stamp_batches(unsplit, producer), times_ms

        # Hashing and building up to 100,000 records is CPU-bound, and must not block the event loop.
        is_small = _is_quick_to_build(records, topic.partition_count)
        built, times_ms = build() if is_small else await anyio.to_thread.run_sync(build, limiter=self._limiter)
        timed_out = TimedOutError(TIMED_OUT)
        outcomes: _BatchOutcomes = {batch.rows[0]: timed_out for batch in built.batches}
        hold = nullcontext(ON_TIME)
        if times_ms is not None and len(times_ms):
            may_wait = len(records) > (INLINE_RECORDS_MAX if ack == "buffer" else 1)
            is_atomic = len(built.batches) == 1
            hold = hold_watermark(self._node.streams, topic, times_ms, now_ms, is_atomic=is_atomic, may_wait=may_wait)
        async with hold as lateness:
            partitions = {index: self._find_partition(topic, index) for index in built.partitions}
            if ack == "buffer":
                await self._buffer(topic, built.batches, outcomes)
            else:
                forward = partial(self._node.forwarding.append, topic)
                await _Appends(outcomes, forward, self._limiter, self._now_ms).run(built.batches, partitions)
        parts = [BatchOutcome((row,), error) for row, error in built.rejected]
        for batch in built.batches:
            outcome = self._explain(topic, batch.partition, outcomes[batch.rows[0]])
            parts.append(BatchOutcome(batch.rows, outcome))
        dropped_rows = _list_dropped_rows(parts) if lateness.late_count else ()
        if dropped_rows and times_ms is not None:
            dropped = (records[row] for row in dropped_rows)
            exclude = partial(exclude_from_lateness, lateness, topic.configs, times_ms, dropped)
            lateness = exclude() if is_small else await anyio.to_thread.run_sync(exclude, limiter=self._limiter)
        return InsertResult(sorted(parts, key=lambda part: part.rows[0]), lateness)

    def try_append_lone(
        self, topic: Topic, index: int, record: NewRecord, on_done: Callable[[Outcome], None], *, is_upload: bool
    ) -> bool:
        """Append one record on its partition's short path, which needs no task, or return False having done nothing.

        `on_done` gets the outcome. If that is a timeout, it may be called again with the real one.
        """
        partition = self._node.partitions.get_resolved()[topic.topic_id.bytes].writable.get(index)
        if partition is None:
            return False
        if is_upload and record.timestamp_ms is not None:
            watermark_ms = self._node.streams.find_fenced_ms(topic)
            if watermark_ms is not None and record.timestamp_ms <= watermark_ms:
                return False  # The result may have to count the record as late.
        now_ms = self._now_ms()
        content = try_build_lone_batch(record, now_ms, INLINE_BYTES_MAX)
        if content is None:
            return False
        timer = asyncio.get_running_loop().call_later(APPEND_DEADLINE_S, lambda: on_done(TimedOutError(TIMED_OUT)))

        def finish(result: AppendResult | Exception) -> None:
            timer.cancel()
            outcome = Stored(index, result.base_offset) if isinstance(result, AppendResult) else result
            on_done(self._explain(topic, index, outcome))

        if not partition.try_append(content, -1, now_ms, finish, None):
            timer.cancel()
            return False
        partition.hurry_commit()
        return True

    def _explain(self, topic: Topic, index: int, outcome: Outcome) -> Outcome:
        if isinstance(outcome, NotLeaderError):
            return self._node.leaders.explain_error(topic, index, outcome)
        return outcome

    async def _buffer(self, topic: Topic, built: Sequence[BuiltBatch], outcomes: _BatchOutcomes) -> None:
        """Buffer the partitions' batches concurrently, so that a remote leader or a full buffer delays no other."""
        by_partition: dict[int, list[BuiltBatch]] = {}
        for batch in built:
            by_partition.setdefault(batch.partition, []).append(batch)
        delays_ms: list[int] = []
        with anyio.move_on_after(APPEND_DEADLINE_S):
            if len(by_partition) == 1:
                await self._buffer_in_order(topic, built, outcomes, delays_ms)
            else:
                async with anyio.create_task_group() as tasks:
                    for batches in by_partition.values():
                        tasks.start_soon(self._buffer_in_order, topic, batches, outcomes, delays_ms)
        await delay_response(sum(delays_ms))

    async def _buffer_in_order(
        self, topic: Topic, built: Sequence[BuiltBatch], outcomes: _BatchOutcomes, delays_ms: list[int]
    ) -> None:
        """Buffer one partition's batches in order. After a rejection the rest fail too, which preserves the order."""
        index, buffer_batch = built[0].partition, self._node.buffers.buffer_batch
        outcome: Outcome = Buffered(index, NO_OFFSET, get_int_config(topic.configs, "buffer.ms"))
        for number, batch in enumerate(built):
            if number:
                await anyio.lowlevel.checkpoint()
            try:
                if isinstance(outcome, Buffered):
                    if (delay_ms := await buffer_batch(topic.topic_id, index, batch.content)) is None:
                        appended = await self._node.forwarding.append(topic, index, batch.content)
                        outcomes[batch.rows[0]] = _to_outcome(index, appended)
                        delays_ms.append(appended.delay_ms)
                        continue
                    delays_ms.append(delay_ms)
            except ShardingError as error:
                outcome = error
            outcomes[batch.rows[0]] = outcome

    def _find_partition(self, topic: Topic, index: int) -> PartitionApi | None:
        """Return the local partition, or None if another node leads it. Raises UnknownPartitionError."""
        try:
            return self._node.partitions.get(topic, index)
        except NotLeaderError:
            return None

    def try_choose_partition(self, record: NewRecord, topic: Topic) -> int | None:
        """Return a record's partition, or None if the topic's keys must be sampled first.

        A record without a key may take a turn of the round-robin.
        """
        if not needs_partitioner((record,), topic):
            return self._partitioner.choose_partition(record, topic, DEFAULT_PARTITIONER)
        choice = self._node.partitioners.find(topic)
        if choice is None:
            return None
        return self._partitioner.choose_partition(record, topic, choice.name)


def _list_dropped_rows(parts: Sequence[BatchOutcome]) -> list[int]:
    dropped_rows: list[int] = []
    for rows, first in parts:
        if isinstance(first, _Filtered):
            dropped_rows += compress(rows, (first.first_offsets >= 0).tolist())
    return dropped_rows


def _settle(ended: "asyncio.Future[Outcome]", result: Outcome) -> None:
    if not ended.done():
        ended.set_result(result)


def _is_quick_to_build(records: Sequence[NewRecord], partition_count: int) -> bool:
    records_max, bytes_max = INLINE_RECORDS_MAX, INLINE_BYTES_MAX
    if isinstance(records, RecordColumns) and partition_count == 1 and kernel.compiled is not None:
        records_max, bytes_max = INLINE_COLUMN_RECORDS_MAX, INLINE_COLUMN_BYTES_MAX
    return len(records) <= records_max and sum(compute_size_bounds(records)) <= bytes_max


def is_rejection(error: BaseException) -> bool:
    """Return whether an insert's error proves that its records are not stored, and never will be."""
    return error.is_rejected if isinstance(error, NotLeaderError) else isinstance(error, _REJECTIONS)


def list_failures(outcomes: Sequence[Outcome]) -> list[Exception]:
    if set(map(type, outcomes)) <= {Stored, Buffered, Duplicate}:  # This is faster than the loop below.
        return []
    return [outcome for outcome in outcomes if isinstance(outcome, Exception)]


Forward = Callable[[int, memoryview], Awaitable[AppendResult]]


class _Appends:
    """The appends in flight for one insert call. `forward` appends a batch on the partition's leader."""

    def __init__(
        self, outcomes: _BatchOutcomes, forward: Forward, limiter: anyio.CapacityLimiter, now_ms: Callable[[], int]
    ) -> None:
        self._outcomes = outcomes
        self._forward = forward
        self._limiter = limiter
        self._now_ms = now_ms
        self._pending = 1  # counts `run` itself until it has submitted all batches
        self._done = anyio.Event()
        self._delay_ms = 0
        self._remote: dict[int, list[BuiltBatch]] = {}
        self._admitted: set[int] = set()
        # The first error of each partition, including errors reported after a batch was admitted.
        self._rejected: dict[int, Exception] = {}

    async def run(self, built: Sequence[BuiltBatch], partitions: dict[int, PartitionApi | None]) -> None:
        rejected = self._rejected
        for batch in built:
            if (partition := partitions[batch.partition]) is None or batch.partition in self._remote:
                self._remote.setdefault(batch.partition, []).append(batch)
                continue
            # After a rejected batch, the partition's later batches must fail too, or they would be stored out of order.
            if (error := rejected.get(batch.partition)) is None:
                error = await self._append(batch, partition)
            if isinstance(error, NotLeaderError) and not {batch.partition} & (self._admitted | rejected.keys()):
                self._remote[batch.partition] = [batch]
            elif error is not None:
                rejected[batch.partition] = error
                self._outcomes[batch.rows[0]] = error
            # Validating a batch scans all of its timestamps, so yield to other tasks between batches.
            await anyio.lowlevel.checkpoint()
        self._pending -= 1
        with anyio.move_on_after(APPEND_DEADLINE_S):
            async with anyio.create_task_group() as tasks:
                for batches in self._remote.values():
                    tasks.start_soon(self._forward_batches, batches)
                if self._pending:
                    await self._done.wait()
        await delay_response(self._delay_ms)

    async def _forward_batches(self, batches: Sequence[BuiltBatch]) -> None:
        """Forward one partition's batches to its leader in order, and fail the rest after the first error."""
        rejected: Exception | None = None
        for batch in batches:
            if rejected is None:
                try:
                    appended = await self._forward(batch.partition, batch.content)
                except (ShardingError, BatchError) as error:
                    rejected = error
                else:
                    self._outcomes[batch.rows[0]] = _to_outcome(batch.partition, appended)
                    self._delay_ms += appended.delay_ms
                    continue
            self._outcomes[batch.rows[0]] = rejected

    async def _append(self, batch: BuiltBatch, partition: PartitionApi) -> Exception | None:
        def on_done(result: AppendResult | Exception) -> None:
            if isinstance(result, Exception):
                self._rejected.setdefault(batch.partition, result)
                self._outcomes[batch.rows[0]] = result
            else:
                self._outcomes[batch.rows[0]] = _to_outcome(batch.partition, result)
            self._pending -= 1
            if not self._pending:
                self._done.set()

        try:
            validated = await validate_produced_batch(
                partition, batch.content, self._limiter, has_point_times=batch.has_point_times
            )
            if (rejected := self._rejected.get(batch.partition)) is not None:
                return rejected
            partition.append(validated, acks=-1, now_ms=self._now_ms(), on_done=on_done)
        except (ShardingError, BatchError) as error:
            return error
        self._admitted.add(batch.partition)
        self._delay_ms += compute_delay_ms(partition, len(batch.rows))
        self._pending += 1
        return None
