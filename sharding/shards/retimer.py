"""Gives produced batches the event times in their records, on the leader of a topic with `event.time.path`.

`Retimer.check_records` replaces `admission.check_records` for such a topic and returns the rewritten batch, so the log,
the indexes and consumers see only one timestamp per record. `event_time_rules` has the rules for unusable times.
A record without a usable time is marked (`store.records.borrowed_times`), so that queries can count it.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

import numpy as np

from store import errors as store_errors
from store import kernel
from store.decoding.event_times import EventTimes
from store.decoding.record_parts import EncodedRecords
from store.decoding.schema_cache import SchemaCache, SchemaId, sort_schema_ids
from store.decoding.untimed import find_marked
from store.encoding.compression import Compression
from store.model.blocks import BoolArray, Int64Array
from store.records.batches import (
    HEADER_BYTES,
    INFLATED_BYTES_MAX,
    TRANSACTIONAL,
    BatchHeader,
    RecordPositions,
    TimeBounds,
    locate_only_value,
    locate_records,
    read_header,
)
from store.records.borrowed_times import replace_marks
from store.records.retiming import retime_batch, shift_batch

from ..api.partitions import CheckedBatch
from ..errors import InvalidRecordError, MessageTooLargeError, WriterSchemaPendingError
from .admission import BRIEF_INFLATED_BYTES_MAX, KEYLESS_MESSAGE, TopicPolicy, check_header, raise_if_final
from .event_time_rules import EventTimeRule, borrow_times, find_usable
from .write_split import WriteSplit

# `max.message.bytes` applies to a batch as it was sent. The stored batch may exceed it by this much, which is enough
# for the longest timestamps and `timesplit.produced` in `admission.RECORDS_MAX` records. It is also enough for
# `timesplit.borrowed` in as many, and for both headers in half as many.
GROWTH_BYTES_MAX: Final = 8 << 20
# A batch within these limits is rewritten on the event loop, in about a millisecond.
BRIEF_RECORDS_MAX: Final = 2_000
BRIEF_UNCOMPRESSED_BYTES_MAX: Final = 256 << 10
BRIEF_TIMED_BYTES_MAX: Final = 512 << 10  # if its values need not be read
BRIEF_GZIP_BYTES_MAX: Final = 64 << 10
BRIEF_BORROWED_MAX: Final = 200  # records that Python must mark
PURE_SLOWDOWN: Final = 16
# A batch waits for at most this many schemas at a time, because values that are not framed can look like any id.
AWAITED_SCHEMAS_MAX: Final = 16
# How long, and for how many producers, a rejected first batch holds back its successors.
HOLD_MS: Final = 120_000
HELD_PRODUCERS_MAX: Final = 10_000


class WriterSchemas(Protocol):
    """The node's access to the schema registry. Implemented by `sharding.services.retimers`."""

    @property
    def registered(self) -> SchemaCache: ...

    def may_arrive(self, schema_id: SchemaId) -> bool:
        """Return whether the registry may still deliver this missing schema. Any thread may call this."""
        ...

    async def wait_for(self, ids: Collection[SchemaId], deadline_s: float) -> bool:
        """Request schemas, and return whether the registry has responded for all of them before the deadline."""
        ...

    def explain_missing(self, schema_id: SchemaId) -> str: ...


@dataclass(slots=True)
class BatchRetiming:
    """The outcome of retiming one batch. Implements `api.partitions.Retiming`."""

    retimer: "Retimer"
    partition: int
    leader_epoch: int
    is_transactional: bool
    greatest_ms: int = 0
    has_usable_time: bool = True
    unusable_count: int = 0
    pending_schemas: Collection[SchemaId] = ()

    def wait_for_schemas(self, deadline_s: float) -> Awaitable[bool]:
        return self.retimer.schemas.wait_for(self.pending_schemas, deadline_s)

    def check_schemas(self) -> None:
        for schema_id in self.pending_schemas:
            raise WriterSchemaPendingError(
                f"Cannot read the event time of a record, because its writer schema {schema_id} is not available:"
                f" {self.retimer.schemas.explain_missing(schema_id)}. Nothing was stored; send the batch again."
            )

    def on_received(self) -> None:
        highest_ms = self.retimer.highest_ms
        highest_ms[self.partition] = max(highest_ms.get(self.partition, 0), self.greatest_ms)

    def on_admitted(self) -> None:
        self.on_received()
        self.retimer.unusable_count += self.unusable_count
        if not self.is_transactional:
            earlier_ms = self.retimer.find_admitted_ms(self.partition, self.leader_epoch)
            self.retimer.admitted[self.partition] = self.leader_epoch, max(earlier_ms, self.greatest_ms)


class Retimer:
    """Rewrites the batches of one topic under one set of settings.

    `check_records` may run in any thread. Only the event loop changes the state, which is not replicated:
    `unusable_count` counts the stored records without a usable time. `highest_ms` has the highest timestamp of the
    batches that a partition has received, which may never be committed. `admitted` has each partition's last leader
    epoch here, and the highest timestamp that it has admitted in that epoch outside transactions.
    """

    def __init__(
        self,
        rule: EventTimeRule,
        schemas: WriterSchemas,
        now_ms: Callable[[], int],
        skipped_schemas: Collection[str] = (),
    ) -> None:
        self.now_ms = now_ms
        self.rule = rule
        self.schemas = schemas
        self.unusable_count = 0
        self.admitted: dict[int, tuple[int, int]] = {}
        self.highest_ms: dict[int, int] = {}
        self._skipped_schemas = skipped_schemas
        self._reader = rule.make_reader(schemas.registered)
        self._may_shift = self._reader.is_in_value and not rule.keeps_produced
        # The first sequence and the time of a rejected first batch, by partition, producer id and epoch.
        self.held_batches: dict[tuple[int, int, int], tuple[int, int]] = {}

    def inherit(self, previous: "Retimer") -> None:
        """Continue with the state of the topic's retimer from before a change of its settings."""
        self.unusable_count, self.held_batches = previous.unusable_count, previous.held_batches
        self.highest_ms, self.admitted = previous.highest_ms, previous.admitted

    def find_admitted_ms(self, partition: int, leader_epoch: int) -> int:
        """Return the highest timestamp in `admitted`, or -1. A later leader may have dropped an earlier epoch's."""
        admitted_epoch, admitted_ms = self.admitted.get(partition, (-1, -1))
        return admitted_ms if admitted_epoch == leader_epoch else -1

    def check_records(  # noqa: PLR0913 - the options are keywords
        self,
        policy: TopicPolicy,
        batch: memoryview,
        header: BatchHeader,
        *,
        split: WriteSplit,
        leader_epoch: int,
        is_brief: bool = False,
        has_point_times: bool = False,
    ) -> CheckedBatch | None:
        """Validate a batch and replace its timestamps. With `is_brief`, return None instead if that takes long.

        Raises: MessageTooLargeError, InvalidRecordError.
        """
        check_header(policy, batch, header)
        is_timed = has_point_times and self._reader.reads_point_times
        inflated_bytes_max = _find_brief_limit(header, is_timed=is_timed) if is_brief else policy.inflated_bytes_max
        if inflated_bytes_max is None:
            return None
        is_transactional = bool(header.attributes & TRANSACTIONAL)
        retiming = BatchRetiming(self, split.partition, leader_epoch, is_transactional)
        bounds = self.rule.compute_bounds(self.now_ms())
        try:
            # Devices often send one record per batch, for which the general code has a high fixed cost.
            if self._may_shift and (
                value := locate_only_value(batch, header, inflated_bytes_max, needs_key=policy.is_compacted)
            ):
                only_ms = self._reader.read_one(value)
                if bounds.least_ms <= only_ms <= bounds.greatest_ms:
                    batch = memoryview(shift_batch(batch, header, only_ms))
                    retiming.greatest_ms = only_ms
                    return CheckedBatch(batch, read_header(batch), TimeBounds(only_ms, only_ms), None, retiming)
                del value  # It holds the decompressed records.
            records = locate_records(batch, header, inflated_bytes_max, is_brief=is_brief)
            if policy.is_compacted and (rows := np.flatnonzero(records.key_starts < 0).tolist()):
                raise InvalidRecordError(KEYLESS_MESSAGE, rows)
            if is_timed:
                found = EventTimes(records.timestamps, frozenset())
            else:
                found = self._reader.read(
                    records.value_spans(), records.key_spans(), records.header_spans(), is_brief=is_brief
                )
        except (store_errors.LongCheckError, store_errors.BatchError) as error:
            raise_if_final(error, is_brief=is_brief)
            return None

        times_ms = found.times_ms
        times = _find_bounds(times_ms)
        rejection = None
        marks: dict[int, bool] = {}
        # A record that was copied from another topic may have a mark that no longer applies.
        was_marked = find_marked(EncodedRecords((), None, [records.header_spans()]))
        if was_marked is not None:
            marks = dict.fromkeys(np.flatnonzero(was_marked).tolist(), False)
        if times.least_ms < bounds.least_ms or times.greatest_ms > bounds.greatest_ms:
            is_usable = find_usable(times_ms, bounds)
            has_value = records.value_starts >= 0
            rejection = self._note_unusable(retiming, found, is_usable, has_value)
            times_ms = self._borrow_times(policy, split, retiming, times_ms, is_usable, has_value)
            times = _find_bounds(times_ms)
            # A tombstone needs a mark only so that its digest does not depend on the borrowed time.
            needs_mark = ~is_usable if policy.deduplicate_ms else ~is_usable & has_value
            marks |= dict.fromkeys(np.flatnonzero(needs_mark).tolist(), True)
        retiming.greatest_ms = times.greatest_ms
        if is_brief and (retiming.pending_schemas or len(marks) > BRIEF_BORROWED_MAX):
            return None
        is_changed = bool(marks) or times_ms.tobytes() != records.timestamps.tobytes()
        if rejection is None and is_changed:
            batch = self._rewrite(policy, header, records, times_ms, times.greatest_ms, marks=marks)
            header = read_header(batch)
        return CheckedBatch(batch, header, times, rejection, retiming)

    def check_schemas(self, batch: CheckedBatch, split: WriteSplit) -> None:
        """Raise WriterSchemaPendingError if a batch, or an earlier batch of its producer, waits for a schema.

        A partition accepts any sequence from a producer that it does not know. If the schema arrived between that
        producer's first two batches, the second one would overtake the first.
        """
        header, retiming = batch.header, batch.retiming
        if retiming is None:  # It was rejected before its records were read.
            return
        key = split.partition, header.producer_id, header.producer_epoch
        is_new = header.producer_id >= 0 and not split.admission.knows(header.producer_id)
        if (held := self.held_batches.get(key)) is not None:
            if is_new and header.base_sequence > held[0] and self.now_ms() - held[1] < HOLD_MS:
                raise WriterSchemaPendingError(
                    f"An earlier batch of producer {header.producer_id} had to wait for its writer schema. Nothing was"
                    " stored; send both batches again."
                )
            del self.held_batches[key]
        if is_new and retiming.pending_schemas:
            if len(self.held_batches) >= HELD_PRODUCERS_MAX:
                del self.held_batches[next(iter(self.held_batches))]
            self.held_batches[key] = header.base_sequence, self.now_ms()
        retiming.check_schemas()

    def _note_unusable(
        self, retiming: BatchRetiming, found: EventTimes, is_usable: BoolArray, has_value: BoolArray
    ) -> InvalidRecordError | None:
        """Complete `retiming` for a batch with unusable times, and return the error if the topic rejects it."""
        retiming.has_usable_time = bool(is_usable.any())
        # A tombstone normally has no time.
        rows = np.flatnonzero(~is_usable & has_value)
        retiming.unusable_count = len(rows)
        if not len(rows):
            return None
        awaited = sort_schema_ids(found.missing_schemas)[:AWAITED_SCHEMAS_MAX]
        retiming.pending_schemas = [
            one for one in awaited if str(one) not in self._skipped_schemas and self.schemas.may_arrive(one)
        ]
        if not self.rule.is_rejecting_missing:
            return None
        return InvalidRecordError(
            f"{len(rows)} of the batch's {len(is_usable)} records have no usable time in {self.rule.path.text}: it is"
            " missing, has another format, or is outside the topic's timestamp bounds. Correct the records, or set"
            " event.time.missing=accept on the topic.",
            rows.tolist(),
        )

    def _borrow_times(
        self,
        policy: TopicPolicy,
        split: WriteSplit,
        retiming: BatchRetiming,
        times_ms: Int64Array,
        is_usable: BoolArray,
        has_value: BoolArray,
    ) -> Int64Array:
        """Return a batch's timestamps, with a borrowed one in place of each unusable time."""
        fence_ms = split.admitted_fence_ms
        settled_ms = max(split.greatest_ms, self.find_admitted_ms(split.partition, retiming.leader_epoch))
        # Unlike `greatest_ms`, `split_greatest_ms` includes the open transactions of an earlier leader.
        received_ms = max(settled_ms, split.split_greatest_ms, self.highest_ms.get(split.partition, -1))
        received_ms = min(received_ms, self.rule.compute_bounds(self.now_ms()).greatest_ms)

        # A tombstone must follow every value that may yet be committed. Any other record must not keep the time of an
        # aborted transaction alive. That includes a record of the next transaction, which may commit.
        borrowed_ms = borrow_times(times_ms, is_usable, received_ms, fence_ms)
        if settled_ms != received_ms:
            borrowed_ms = np.where(has_value, borrow_times(times_ms, is_usable, settled_ms, fence_ms), borrowed_ms)

        # A borrowed time must not be the reason to reject a batch.
        if policy.is_rejecting_late:
            borrowed_ms = np.where(is_usable, borrowed_ms, np.maximum(borrowed_ms, fence_ms + 1))
        return borrowed_ms

    def _rewrite(
        self,
        policy: TopicPolicy,
        header: BatchHeader,
        records: RecordPositions,
        times_ms: Int64Array,
        greatest_ms: int,
        *,
        marks: Mapping[int, bool],
    ) -> memoryview:
        """Rewrite a batch, and set or remove its `marks`. Raises MessageTooLargeError if it would grow too much."""
        stored_bytes_max = policy.batch_bytes_max + GROWTH_BYTES_MAX
        inflated_bytes_max = stored_bytes_max - HEADER_BYTES
        if header.codec is not Compression.NONE:
            inflated_bytes_max = min(len(records.payload) + GROWTH_BYTES_MAX, INFLATED_BYTES_MAX)
        try:
            if marks:
                records = replace_marks(header, records, marks, times_ms, self.now_ms())
            batch = retime_batch(
                header,
                records,
                times_ms,
                greatest_ms,
                keeps_produced=self.rule.keeps_produced,
                inflated_bytes_max=inflated_bytes_max,
            )
        except store_errors.InflatedTooLargeError as error:
            raise MessageTooLargeError(f"{error} Send smaller batches.") from None
        if len(batch) > stored_bytes_max:
            raise MessageTooLargeError(
                f"With its new timestamps, the batch compresses to {len(batch)} bytes, but the limit is"
                f" {stored_bytes_max}. Send smaller batches."
            )
        return memoryview(batch)


def _find_brief_limit(header: BatchHeader, *, is_timed: bool) -> int | None:
    """Return the decompressed size up to which the event loop may rewrite a batch, or None if it is too large."""
    slowdown = PURE_SLOWDOWN if kernel.compiled is None else 1
    match header.codec:
        case Compression.NONE:
            bytes_max = (BRIEF_TIMED_BYTES_MAX if is_timed else BRIEF_UNCOMPRESSED_BYTES_MAX) // slowdown
        case Compression.GZIP:
            bytes_max = BRIEF_GZIP_BYTES_MAX // slowdown
        case _:
            bytes_max = BRIEF_INFLATED_BYTES_MAX // slowdown
    is_small = header.length_bytes <= bytes_max and header.record_count <= BRIEF_RECORDS_MAX // slowdown
    return bytes_max if is_small else None


def _find_bounds(times_ms: Int64Array) -> TimeBounds:
    return TimeBounds(int(times_ms.min()), int(times_ms.max()))
