"""The live index: an in-memory index, by event time, of a stream's events that are not sealed into runs yet.

A `LivePartition` reads committed batches from its partition's log into a `TimeIndex`, and reports how far it lags. A
`LiveTopic` groups the partitions of a topic, and counts the events that each tick emits once they are indexed. The task
in `live_indexer` drives both.

After a restart, the index is rebuilt from the log, starting at the lowest offset that is in no run. Events that a
manifest marks as sealed are skipped, so that no event is in both a run and the live index.
"""

import asyncio
import itertools
import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush
from typing import Protocol

import numpy as np

from raft.observers import Observers
from store.decoding.attributes import AttributeDecoder
from store.decoding.decode_failures import FAILURES_MAX, DecodeFailure, find_decode_failures
from store.decoding.outlines import WRITERS_MAX, Writer
from store.decoding.record_parts import EncodedRecords
from store.decoding.registry_framing import MISSING_SCHEMAS_MAX
from store.decoding.schema_cache import NO_SCHEMAS, SchemaCache, SchemaId
from store.decoding.untimed import find_untimed
from store.errors import BatchError, InflatedTooLargeError, LongCheckError
from store.index.tick_emission import Ledger, Totals
from store.index.time_index import IndexSnapshot, TimeIndex
from store.inspection.value_counts import Faults, ValueCounts, count_faults
from store.model.blocks import BoolArray, Column, Int32Array, Int64Array
from store.model.dictionaries import DICTIONARY_SIZE_MAX, encode_spans, make_table
from store.model.events import Record
from store.model.schema import Schema
from store.model.ticks import Tick, no_tick
from store.records.batches import (
    CODEC_MASK,
    INFLATED_BYTES_MAX,
    BatchHeader,
    RecordPositions,
    locate_batches,
    read_payload,
)
from store.records.erasures import Erasure, erasure_end_offset
from store.records.picker import PartsReader
from store.records.tables import Headers, RecordTable
from store.runs.predicate_pushdown import KEY

from ..errors import OffsetNotAvailableError
from ..shards.aborted_transactions import HiddenBatches
from .index_pacing import DEFERRED_WAIT_S_MAX, PARTITION_WEIGHT_MAX, UNWEIGHED_MAX, IndexPacer, weigh_records
from .views.emission import LiveEmission
from .views.rank_ranges import RankRange

CHUNK_BYTES = 1 << 20
# Chunks within these limits are decoded on the event loop, in about 1 ms, and larger ones in a thread. The size of a
# compressed batch is known only after decompression.
INLINE_RECORDS_MAX = 500
INLINE_BYTES_MAX = 64 * 1024
# The decompressed size after which the rest of a chunk is left for the next one.
DECOMPRESSED_BYTES_MAX = 16 << 20


class PartitionReader(Protocol):
    """The partition reads that a live index needs. Implemented by `sharding.shards.partition_log.PartitionLog`."""

    @property
    def exists(self) -> bool: ...
    @property
    def stable_offset(self) -> int: ...
    @property
    def deleted_end(self) -> int: ...
    @property
    def erasures(self) -> Sequence[Erasure]: ...
    @property
    def read_parts(self) -> PartsReader | None: ...
    async def find_erased_offsets(self, offset: int) -> Int64Array: ...
    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]: ...
    async def read_batches(
        self, offset: int, bytes_max: int, end_offset: int | None = None
    ) -> list[tuple[memoryview, BatchHeader]]: ...
    def try_locate_tail(self, offset: int) -> RecordPositions | None: ...
    def measure_growth(self) -> int: ...
    def measure_bytes(self, offset: int, end_offset: int) -> int: ...
    def find_hidden(self, offset: int, end_offset: int) -> HiddenBatches: ...
    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]: ...
    def table(self, partitions: Int32Array, offsets: Int64Array) -> RecordTable[Headers]: ...
    def find_sender(self, offset: int) -> str | None: ...


@dataclass(frozen=True, slots=True)
class DecodedEvents:
    """The decoded events of a chunk of batches that ends before `end_offset`.

    `columns` has the keys and every declared attribute. `lacking_schemas` holds the registry schema ids that some
    values need, but that have not been fetched yet, and `writers` are those with which the others were decoded.
    """

    timestamps: Int64Array
    offsets: Int64Array
    columns: dict[str, Column]
    not_json_count: int
    unreadable_count: int
    end_offset: int
    unread: Sequence[DecodeFailure] = ()
    lacking_schemas: frozenset[SchemaId] = frozenset()
    writers: Sequence[Writer] = ()
    faults: Mapping[str, Faults] = field(default_factory=dict[str, Faults])
    is_faulty: Mapping[str, BoolArray] = field(default_factory=dict[str, BoolArray])


@dataclass(frozen=True, slots=True)
class EventBounds:
    """Bounds on some events of a partition."""

    first_ms: int
    last_ms: int
    last_offset: int

    def extend(self, earlier: "EventBounds | None") -> "EventBounds":
        if earlier is None:
            return self
        return EventBounds(min(earlier.first_ms, self.first_ms), max(earlier.last_ms, self.last_ms), self.last_offset)

    def is_sealed(self, cut_offset: int, watermark_ms: int) -> bool:
        return self.last_offset < cut_offset and self.last_ms <= watermark_ms


Chunk = Sequence[tuple[memoryview | None, BatchHeader]] | RecordPositions
"""Batches with their headers, or their records. A batch is None if it has no events (a marker or an aborted batch)."""


def bound_inflated_bytes(chunk: Chunk) -> int:
    """Return about the most bytes that one call of `LivePartition.decode` reads from a chunk."""
    if isinstance(chunk, RecordPositions):
        return len(chunk.payload)
    return sum(DECOMPRESSED_BYTES_MAX if header.attributes & CODEC_MASK else header.length_bytes for _, header in chunk)


class LivePartition:
    """The live index of one partition. `indexed_offset` never decreases and never passes an open transaction.

    No event therefore has to be retracted. Deleted and erased events stay in the index until they are sealed.
    """

    def __init__(  # noqa: PLR0913 - a log and where to start in it
        self,
        log: PartitionReader,
        partition: int,
        schema: Schema | None,
        *,
        start_offset: int,
        sealed: Tick,
        registered: SchemaCache = NO_SCHEMAS,
        has_keys: bool = True,
    ) -> None:
        self.log = log
        self.partition = partition
        self.indexed_offset = start_offset
        self.size_bytes = 0
        self.not_json_count = 0
        self.unreadable_count = 0
        # The latest records that could not be decoded, each with its Kafka client id if this node is the leader.
        self.unread: deque[tuple[DecodeFailure, str | None]] = deque(maxlen=FAILURES_MAX)
        # The events that were indexed with null attributes, by the id of the missing schema. None stands for the
        # ids beyond `MISSING_SCHEMAS_MAX`, which can be any except `initial_schemas`.
        self.schema_gaps: dict[SchemaId | None, EventBounds] = {}
        self.initial_schemas = registered.kinds
        # The events that were decoded with each writer schema.
        self.writers: dict[Writer, EventBounds] = {}
        # Called when a query begins to wait for records that are not indexed yet.
        self.on_wait: Observers[[]] = Observers()
        # The end of the records that may not be deferred any longer, and of all those that ever were deferred.
        self.due_offset = 0
        self.deferred_offset = 0
        # While the partition is deferred, it is not weighed again for these values of `measure_growth`.
        self.negligible = range(0)
        self._registered = registered
        self._sealed = sealed
        self.first_offset = start_offset
        # A replica that catches up may know of an erasure before it has all its records.
        self._searched_end: int | None = None
        # The erasures that were last searched for, and the offsets of the erased events.
        self._erased: tuple[Sequence[Erasure], Int64Array] = (), np.zeros(0, np.int64)
        self._index = TimeIndex(partition, schema, has_keys=has_keys)
        self._keys = make_table() if has_keys else None
        self._decoder = None if schema is None else AttributeDecoder(schema, registered, checks_units=True)
        # While the index lags, the reset is deferred, because the decoder may be running in a thread.
        self._must_reset_dictionaries = False
        self._waiters: list[tuple[int, int, asyncio.Future[None]]] = []
        self._waiter_numbers = itertools.count()
        self._snapshot: IndexSnapshot | None = None
        self._failure: Exception | None = None

    @property
    def lag(self) -> int:
        """The number of stable offsets that are not indexed yet.

        It is 0 if the runs are ahead of this replica's log.
        """
        return max(0, self.log.stable_offset - self.indexed_offset)

    @property
    def is_awaited(self) -> bool:
        return bool(self._waiters)

    @property
    def event_count(self) -> int:
        return self._index.count

    async def next_chunk(self) -> Chunk:
        if (located := self.log.try_locate_tail(self.indexed_offset)) is not None:
            return located
        found = await self.log.read_batches(self.indexed_offset, CHUNK_BYTES, self.log.stable_offset)
        if not found:
            return ()
        hidden = self.log.find_hidden(found[0][1].base_offset, found[-1][1].last_offset + 1)
        return [(None if header.is_control or hidden.is_hidden(header) else batch, header) for batch, header in found]

    def decode(self, chunk: Chunk) -> DecodedEvents:
        """Decode as much of a chunk as the memory limit allows, but at least one batch.

        This may run in any thread, but only one call at a time, because it updates the decoder's string dictionaries.
        """
        events = self._try_decode(chunk, INFLATED_BYTES_MAX)
        assert events is not None, "Only inline decoding may give up."
        return events

    def try_decode_inline(self, chunk: Chunk) -> DecodedEvents | None:
        """Decode a small chunk on the event loop, or return None if that would take too long."""
        if isinstance(chunk, RecordPositions):  # Its reader has limited its size, and has done half of the work.
            is_small = len(chunk.offsets) <= INLINE_RECORDS_MAX
        else:
            is_small = sum(header.record_count for _, header in chunk) <= INLINE_RECORDS_MAX
            is_small &= sum(header.length_bytes for _, header in chunk) <= INLINE_BYTES_MAX
        return self._try_decode(chunk, INLINE_BYTES_MAX) if is_small else None

    def _try_decode(self, chunk: Chunk, inflated_bytes_max: int) -> DecodedEvents | None:
        if (found := _locate_chunk(chunk, inflated_bytes_max)) is None:
            return None
        located, unreadable_count, end_offset = found
        located = self._omit_sealed(located)
        if self._must_reset_dictionaries:
            self._release_dictionaries()
        if self._keys is not None and len(self._keys) > DICTIONARY_SIZE_MAX:
            self._keys = make_table()
        keys = {} if self._keys is None else {KEY: encode_spans(self._keys, [located.key_spans()])}
        untimed = find_untimed(EncodedRecords([located.value_spans()], None, [located.header_spans()]))
        events = DecodedEvents(
            located.timestamps, located.offsets, keys, 0, unreadable_count, end_offset, is_faulty=untimed
        )
        if self._decoder is None:
            return events
        try:
            return self._add_attributes(
                events, located, self._decoder, is_brief=inflated_bytes_max < INFLATED_BYTES_MAX
            )
        except LongCheckError:
            return None

    def _omit_sealed(self, located: RecordPositions) -> RecordPositions:
        """Leave out the events that are in runs, whose strings would stay in the dictionaries of the others."""
        sealed = self._sealed
        cut = sealed.cut_offset(self.partition)
        if not len(located.offsets) or located.offsets[0] >= cut:
            return located
        is_live = (located.offsets >= cut) | (located.timestamps > sealed.watermark_ms)
        return RecordPositions(located.payload, *(column[is_live] for column in located[1:]))

    def _add_attributes(
        self, events: DecodedEvents, located: RecordPositions, decoder: AttributeDecoder, *, is_brief: bool
    ) -> DecodedEvents:
        """Decode the records into attribute columns and add them to `events`. Raises: LongCheckError."""
        decoder.missing_schemas = set()
        decoder.writers.clear()
        values, keys, headers = [located.value_spans()], [located.key_spans()], [located.header_spans()]
        decoded = decoder.decode_records(values, keys, headers, is_brief=is_brief)
        columns, not_json_count, is_faulty = decoded.columns, decoded.not_json_count, decoded.faults
        unread: Sequence[DecodeFailure] = ()
        if not_json_count:
            own = {name: columns[name] for name in decoder.value_columns}
            used = headers if decoder.schema.reads_header_ids else None
            unread = find_decode_failures(
                values,
                events.timestamps,
                events.offsets,
                own,
                self._registered,
                used,
                reads_lines=decoder.schema.reads_lines,
            )
        return DecodedEvents(
            events.timestamps,
            events.offsets,
            columns | events.columns,
            not_json_count,
            events.unreadable_count,
            events.end_offset,
            unread=unread,
            faults=count_faults(decoder.schema, columns, is_faulty),
            is_faulty={**is_faulty, **events.is_faulty},
            lacking_schemas=frozenset(decoder.missing_schemas),
            writers=[*decoder.writers],
        )

    def insert(self, events: DecodedEvents) -> None:
        """Add the decoded events that follow `indexed_offset` to the index, and wake the queries that wait for them."""
        timestamps, offsets, columns = events.timestamps, events.offsets, events.columns
        sealed, is_faulty = self._sealed, events.is_faulty
        cut = sealed.cut_offset(self.partition)
        # The first batch may start below `indexed_offset`, and unsealed events may lie between sealed ones.
        if len(offsets) and (offsets[0] < self.indexed_offset or offsets[0] < cut):
            is_sealed = (offsets < cut) & (timestamps <= sealed.watermark_ms)
            rows = ~is_sealed & (offsets >= self.indexed_offset)
            timestamps, offsets = timestamps[rows], offsets[rows]
            is_faulty = {name: mask[rows] for name, mask in is_faulty.items()}
            columns = {
                name: Column(
                    column.values[rows], None if column.is_null is None else column.is_null[rows], column.dictionary
                )
                for name, column in columns.items()
            }
        self._snapshot = None
        self._index.insert(timestamps, offsets, columns)
        self._index.mark_mistyped(timestamps, offsets, is_faulty)
        self.size_bytes = self._index.size_bytes
        self.not_json_count += events.not_json_count
        self.unread += [(one, self.log.find_sender(one.offset)) for one in events.unread]
        self.unreadable_count += events.unreadable_count
        if (events.lacking_schemas or events.writers) and len(offsets):
            self._record_schemas(events, EventBounds(int(timestamps.min()), int(timestamps.max()), int(offsets[-1])))
        self.indexed_offset = events.end_offset
        while self._waiters and self._waiters[0][0] <= self.indexed_offset:
            future = heappop(self._waiters)[2]
            if not future.done():
                future.set_result(None)

    def _record_schemas(self, events: DecodedEvents, bounds: EventBounds) -> None:
        gaps, schema_ids = self.schema_gaps, events.lacking_schemas
        is_full = bool(schema_ids) and len(gaps) + len(schema_ids) >= MISSING_SCHEMAS_MAX
        for schema_id in (*schema_ids, None) if is_full else schema_ids:
            if schema_id is None or schema_id in gaps or len(gaps) < MISSING_SCHEMAS_MAX:
                gaps[schema_id] = bounds.extend(gaps.get(schema_id))
        for writer in events.writers:
            self.writers[writer] = bounds.extend(self.writers.get(writer))
            if len(self.writers) > WRITERS_MAX:
                del self.writers[next(iter(self.writers))]

    def snapshot(self) -> IndexSnapshot:
        if self._snapshot is None:
            self._snapshot = self._index.snapshot(self.log.records, self.log.read_parts)
        return self._snapshot

    def reset_dictionaries(self) -> None:
        """Start new string dictionaries for the next split, so that the old ones are freed with their events."""
        if self.log.exists and not self.lag:
            self._release_dictionaries()
        else:
            self._must_reset_dictionaries = True

    def _release_dictionaries(self) -> None:
        self._must_reset_dictionaries = False
        self._keys = self._keys and make_table()
        if self._decoder is not None:
            self._decoder.release_dictionaries()

    def discard(self, sealed: Tick) -> int:
        self.reset_dictionaries()
        self._sealed = sealed
        self._snapshot = None
        cut = sealed.cut_offset(self.partition)
        self.schema_gaps = {
            schema_id: gap for schema_id, gap in self.schema_gaps.items() if not gap.is_sealed(cut, sealed.watermark_ms)
        }
        self.writers = {key: one for key, one in self.writers.items() if not one.is_sealed(cut, sealed.watermark_ms)}
        count = self._index.discard(cut, sealed.watermark_ms)
        self.size_bytes = self._index.size_bytes
        return count

    async def find_erased(self) -> None:
        """Find the offsets of erased events, if the partition's erasures have changed since the last call.

        Raises: OffsetNotAvailableError, DamagedPackError, OSError.
        """
        if self.erased_offsets is None:
            erasures, end = self.log.erasures, self.log.stable_offset
            if end < min(self.indexed_offset, erasure_end_offset(erasures)):  # A snapshot has shortened the log.
                raise OffsetNotAvailableError(f"This replica of partition {self.partition} is catching up. Retry.")
            self._erased = erasures, await self.log.find_erased_offsets(self.first_offset)
            self._searched_end = end if end < erasure_end_offset(erasures) else None

    @property
    def erased_offsets(self) -> Int64Array | None:
        """The offsets of erased events that are still in the index, or None until `find_erased` has found them."""
        is_complete = self._searched_end is None or self.indexed_offset <= self._searched_end
        return self._erased[1] if is_complete and self._erased[0] == self.log.erasures else None

    async def wait_indexed(self, offset: int) -> None:
        """Wait until every record below `offset` is indexed.

        If the index is stopped, raise the error that stopped it.
        """
        if self.indexed_offset >= offset:
            return
        if self._failure is not None:
            raise self._failure
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heappush(self._waiters, (offset, next(self._waiter_numbers), future))
        self.on_wait()
        await future

    def fail(self, error: Exception) -> None:
        """Stop the index, and fail all current and future waiters with `error`."""
        self._failure = error
        for _, _, future in self._waiters:
            if not future.done():
                future.set_exception(error)
        self._waiters.clear()


class LiveTopic:
    """The live indexes of a topic's partitions and, if it has views, the events that its unsealed ticks emitted.

    `find_tick(number)` returns a committed tick. `on_emitted` and then the watchers are called after each tick is
    emitted, and after sealing.

    The partitions in `remote` are on other nodes. With `is_mirroring`, their indexes get the timestamps and offsets of
    their events (`spread.mirror`), so that the ledger is complete. Otherwise they stay empty and count as zero, which
    suffices for the keyed view of the local partitions.
    """

    def __init__(
        self,
        topic_id: bytes,
        partitions: Sequence[LivePartition],
        find_tick: Callable[[int], Tick | None],
        ledger: Ledger | None,
        schema: Schema | None = None,
        *,
        remote: frozenset[int] = frozenset(),
    ) -> None:
        self.topic_id = topic_id
        self.remote = remote
        self.is_mirroring = bool(remote) and 0 not in remote and ledger is not None
        self.schema = schema
        self.partitions = partitions
        # The values of all events that this index has decoded, including those that are sealed by now.
        self.counts = ValueCounts()
        self._find_tick = find_tick
        self.on_emitted: Observers[[]] = Observers()
        self._on_log_changed: Observers[[]] = Observers()
        # The partitions that may have new records, so that an append does not cause a check of all partitions.
        self._due: set[int] = set()
        # Those and the partitions that the indexer has taken. Changes of their logs are handled by `finish_chunk`.
        self._scheduled: set[int] = set()
        self._pacer = IndexPacer()
        self._on_wait: Observers[[]] = Observers()
        # The timer that makes the deferred partitions due, and the delay with which it was started.
        self._deferral_end: asyncio.TimerHandle | None = None
        self._deferral_s = math.inf
        # The last tick that had to wait for records. A replica may receive them after the tick.
        self._awaiting_tick = no_tick(0)
        if ledger is not None and remote:
            ledger = Ledger(ledger.before, self._omit_uncounted(ledger.totals_before), ledger.partition_count)
        self._emission = None if ledger is None else LiveEmission(ledger)
        self._watchers: list[Callable[[], None]] = []
        self._unwatchers: list[Callable[[], None]] = []

    @property
    def exists(self) -> bool:
        return all(partition.log.exists for partition in self.partitions)

    @property
    def lag(self) -> int:
        return sum(partition.lag for partition in self.partitions)

    @property
    def size_bytes(self) -> int:
        """The memory of the indexed events and the emitted ticks, which sealing releases."""
        return sum([partition.size_bytes for partition in self.partitions]) + self.tick_bytes

    @property
    def tick_bytes(self) -> int:
        return 0 if self._emission is None else self._emission.size_bytes

    @property
    def is_awaited(self) -> bool:
        """Whether a query waits for a partition that is due."""
        return any(self.partitions[number].is_awaited for number in self._due)

    @property
    def backlog(self) -> int:
        """The lag without the records that the indexer has deferred on purpose."""
        return sum(self.partitions[number].lag for number in self._scheduled)

    @property
    def ledger(self) -> Ledger | None:
        """The ledger of emitted ticks, or None if the topic has no views."""
        return None if self._emission is None else self._emission.ledger

    @property
    def complete_ledger(self) -> Ledger | None:
        """The ledger, or None unless it counts the events of all partitions."""
        return None if self.remote and not self.is_mirroring else self.ledger

    @property
    def local_partitions(self) -> Sequence[LivePartition]:
        return [one for one in self.partitions if one.partition not in self.remote] if self.remote else self.partitions

    def _omit_uncounted(self, totals: Totals) -> Totals:
        if self.is_mirroring:
            return totals
        columns = totals.fresh, totals.late, totals.shown_late
        return Totals(*(tuple(0 if at in self.remote else n for at, n in enumerate(one)) for one in columns))

    def snapshots(self) -> list[IndexSnapshot]:
        return [partition.snapshot() for partition in self.partitions]

    def make_rank_range(self) -> RankRange:
        assert self._emission is not None, "A topic without views has no rank range."
        return self._emission.make_rank_range(self.snapshots(), [partition.log.table for partition in self.partitions])

    def emit_next(self) -> bool:
        """Emit the next committed tick to the views if all its events are indexed. Return whether it was emitted."""
        if self._emission is None or (tick := self._find_next_tick()) is None:
            return False
        if len(tick.cut) > len(self.partitions):
            # This replica has not opened all of the topic's new partitions yet.
            return False
        counted = self.partitions if self.is_mirroring else self.local_partitions
        if any(partition.indexed_offset < tick.cut_offset(partition.partition) for partition in counted):
            self._awaiting_tick = tick
            self.end_deferral()
            return False
        self._emission.emit(tick, self.snapshots())
        self._notify()
        return True

    def discard(self, sealed: Tick, totals: Totals) -> None:
        """Remove the events that are now in runs. `totals` are the view counts as of the tick `sealed`.

        Call this in the same event loop callback that makes the runs visible.
        """
        if self._emission is not None:
            self._emission.discard(sealed, self._omit_uncounted(totals))
        for partition in self.partitions:
            partition.discard(sealed)
        # Retention may now delete the sealed records, and the index still has to read past them.
        self.end_deferral()
        # The next ticks may have waited for those of a run that has only now arrived.
        self._on_log_changed()
        self._notify()

    def watch_emitted(self, on_change: Callable[[], None]) -> Callable[[], None]:
        self._watchers.append(on_change)

        def unwatch() -> None:
            if on_change in self._watchers:
                self._watchers.remove(on_change)

        return unwatch

    def notify_watchers(self) -> None:
        for on_change in tuple(self._watchers):
            on_change()

    def watch_logs(self, on_change: Callable[[], None], on_wait: Callable[[], None]) -> None:
        """Call `on_change` when a partition is due, and `on_wait` when a query begins to wait for one."""
        self._on_wait.subscribe(on_wait)
        self._on_log_changed.subscribe(on_change)
        self._watch(self.partitions)

    def mark_due(self, number: int) -> None:
        """Have a partition's records indexed now, if it has new ones, and the ticks that they complete emitted."""
        partition = self.partitions[number]
        if partition.log.exists:
            partition.due_offset = partition.log.stable_offset
        if partition.negligible:
            partition.deferred_offset, partition.negligible = partition.due_offset, range(0)
        self._pacer.remove(number)
        self._due.add(number)
        self._scheduled.add(number)
        self._on_log_changed()

    def finish_chunk(self, partition: LivePartition) -> None:
        """Take back a partition from the indexer, and decide when its remaining records are indexed."""
        if partition.partition not in self._due:
            self._scheduled.discard(partition.partition)
            if partition.log.exists:
                self._schedule(partition)

    def _on_change(self, partition: LivePartition) -> None:
        """Handle a change of a partition's log. This runs for every commit, and usually does not wake the indexer."""
        if (number := partition.partition) in self._scheduled:
            return
        is_negligible = partition.log.measure_growth() in partition.negligible
        if not (is_negligible or partition.log.exists) or (number == 0 and self._find_next_tick() is not None):
            self.mark_due(number)
        elif not is_negligible:
            self._schedule(partition)

    def _find_next_tick(self) -> Tick | None:
        return None if self._emission is None else self._find_tick(self._emission.ledger.last.number + 1)

    def _schedule(self, partition: LivePartition) -> None:
        number, first, end = partition.partition, partition.indexed_offset, partition.log.stable_offset
        if first >= end:
            return
        weight = weigh_records(end - first, partition.log.measure_bytes(first, end))
        is_needed = (
            partition.is_awaited or first < partition.due_offset or first < self._awaiting_tick.cut_offset(number)
        )
        if is_needed or weight >= PARTITION_WEIGHT_MAX:
            self.mark_due(number)
            return
        loop = asyncio.get_running_loop()
        if not (delay_s := self._pacer.defer(number, weight, loop.time(), is_watched=bool(self._watchers))):
            self.end_deferral()
            return
        partition.deferred_offset = end
        if (growth := partition.log.measure_growth()) >= 0:
            step = min(UNWEIGHED_MAX // len(self.partitions), PARTITION_WEIGHT_MAX - weight)
            partition.negligible = range(growth, growth + step)
        if delay_s < self._deferral_s:
            self._cancel_timer()
            self._deferral_end, self._deferral_s = loop.call_later(delay_s, self.end_deferral), delay_s

    def _cancel_timer(self) -> None:
        if self._deferral_end is not None:
            self._deferral_end.cancel()
            self._deferral_end, self._deferral_s = None, math.inf

    def end_deferral(self) -> None:
        """Have all records that are stable now indexed without delay."""
        self._cancel_timer()
        for number in [*self._pacer.deferred, *self._scheduled]:
            self.mark_due(number)

    def _on_query(self) -> None:
        self._pacer.record_query(asyncio.get_running_loop().time())
        if self._pacer.deferred:
            self.end_deferral()
        self._on_wait()

    async def index_deferred(self) -> None:
        """Have the deferred records indexed for a reader that otherwise does not wait for the index.

        The wait is short and bounded, because indexing may be paused. The caller notices if the index has stopped.
        """
        self._on_query()
        if ends := [(one, one.deferred_offset) for one in self.partitions if one.indexed_offset < one.deferred_offset]:
            with suppress(Exception):
                async with asyncio.timeout(DEFERRED_WAIT_S_MAX):
                    for partition, end in ends:
                        await partition.wait_indexed(end)

    def take_due(self) -> list[LivePartition]:
        """Return the partitions that may have new records, in order. Pass each to `finish_chunk` afterwards."""
        due, self._due = self._due, set()
        return [self.partitions[number] for number in sorted(due)]

    def add(self, partitions: Sequence[LivePartition]) -> None:
        """Add new partitions of the topic, which must already be open on this node or be listed in `remote`."""
        self.partitions = [*self.partitions, *partitions]
        if self._emission is not None:
            self._emission.widen(len(self.partitions))
        self._watch(partitions)

    def close(self, error: Exception) -> None:
        self._cancel_timer()
        for unwatch in self._unwatchers:
            unwatch()
        for partition in self.partitions:
            partition.fail(error)
        # Wake waiting view consumers, so that they retry and get the error.
        self.notify_watchers()

    def _watch(self, partitions: Sequence[LivePartition]) -> None:
        for partition in partitions:
            partition.on_wait.subscribe(self._on_query)
            self._unwatchers.append(partition.log.watch(partial(self._on_change, partition)))
            self.mark_due(partition.partition)

    def _notify(self) -> None:
        self.on_emitted()
        self.notify_watchers()


def _locate_chunk(chunk: Chunk, inflated_bytes_max: int) -> tuple[RecordPositions, int, int] | None:
    """Return the records of a chunk's first batches, the number of unreadable records, and the offset after them.

    Return None if the chunk exceeds a limit that is lower than INFLATED_BYTES_MAX.
    """
    if isinstance(chunk, RecordPositions):
        return chunk, 0, chunk.offsets.item(-1) + 1
    is_brief = inflated_bytes_max < INFLATED_BYTES_MAX
    payloads: list[tuple[memoryview, BatchHeader]] = []
    record_count = decompressed_bytes = 0
    end_offset = chunk[0][1].base_offset
    for batch, header in chunk:
        if is_brief and decompressed_bytes > inflated_bytes_max:
            return None
        if decompressed_bytes > DECOMPRESSED_BYTES_MAX:
            break
        end_offset = header.last_offset + 1
        if batch is None:
            continue
        record_count += header.record_count
        try:
            payload = read_payload(batch, header, inflated_bytes_max)
        except BatchError as error:
            if is_brief and isinstance(error, InflatedTooLargeError):
                return None
            continue
        payloads.append((payload, header))
        decompressed_bytes += len(payload)
    located, _ = locate_batches(payloads)
    # A batch can be unreadable only if its records were not validated when it was produced.
    return located, record_count - len(located.offsets), end_offset
