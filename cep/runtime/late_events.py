"""Finds the late events of a topic, and sorts them so that a replay can merge them with the others.

Most are in `t.__late`. Those that arrived after the last tick are only in the topic itself, for up to `idle.ms`: they
are the records from the tick's cut on whose timestamps the watermark has passed. A consumer cannot see the cut, but it
is above the offset of every event that a view has.
"""

from collections import Counter, deque
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from store.model.events import Record

from ..engine.columns import LATE_HEADER, Columns
from ..engine.readers import ResumePosition, get_end_rank
from ..engine.records import KEYED_VIEW, TICKS_VIEW, TickMessage
from ..kafka.clients import Consumer, TopicPartition
from ..kafka.range_reader import RECORDS_MAX, TimeSpan, read_span
from ..model.events import NEVER_MS
from .start_offsets import fetch_ticks

if TYPE_CHECKING:
    import sqlite3

LATE_VIEW: Final = ".__late"
ORIGIN_HEADER: Final = b"timesplit.origin"
CHUNK_BYTES_MAX: Final = 4 << 20
ALL_TIME: Final = TimeSpan(NEVER_MS, -NEVER_MS)
LATE_TABLES: Final = """
    CREATE TABLE late (stream, task, timestamp_ms, origin_partition, origin_offset, record);
    CREATE INDEX event_order ON late (stream, task, timestamp_ms, origin_partition, origin_offset);
"""

Origin = tuple[int, int]
"""An event's partition and offset in its topic."""
_decode_record = msgspec.msgpack.Decoder(tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]).decode


class LateRecords(NamedTuple):
    """Records with the origin of each, and the indexes of those that were requested."""

    records: Columns
    origins: Sequence[Origin]
    rows: Sequence[int]


def list_origins(records: Columns) -> list[Origin]:
    """Return the origins of a view's records. Decoding all their headers would take longer than the app's work."""
    origins: list[Origin] = []
    for sections in records.header_spans:
        for section in sections.to_list():
            # The view appends this header to the record's own. Its length is a zigzag varint of one byte.
            rest = (section or b"").rpartition(ORIGIN_HEADER)[2]
            partition, offset = rest[1 : 1 + rest[0] // 2].split(b":")
            origins.append((int(partition), int(offset)))
    return origins


class DueTimes:
    """Finds the due times of a view's late events by ascending rank, and reads only the ticks up to them."""

    def __init__(self, consumer: Consumer, topic: str, start: ResumePosition, partition: int | None) -> None:
        self._consumer, self._view, self._partition = consumer, TopicPartition(topic + TICKS_VIEW, 0), partition
        self._number, self._watermark_ms = start.tick, start.watermark_ms
        self._next: deque[TickMessage] = deque()

    async def find(self, rank: int) -> int:
        while True:
            if not self._next:
                self._next += await fetch_ticks(self._consumer, self._view, self._number, RECORDS_MAX)
            if rank < get_end_rank(self._next[0], self._partition):
                return self._watermark_ms + 1
            tick = self._next.popleft()
            self._number, self._watermark_ms = tick.n, tick.watermark


class LateEventScan:
    """Reads a topic's late events in a time span that the watermark of `tick` has passed."""

    def __init__(self, consumer: Consumer, topic: str, partition_count: int, tick: TickMessage) -> None:
        self._consumer = consumer
        self._topic = topic
        self._partitions = [TopicPartition(topic, number) for number in range(partition_count)]
        self._ends = tick.ends
        # A lower bound of the cut in each partition. At first it is the number of events before the cut.
        self._cuts = Counter(dict(enumerate(tick.ends.keyed)))

    async def read(self, span: TimeSpan) -> AsyncIterator[LateRecords]:
        """Yield each late event once, in no particular order. Raises SourceError."""
        async for found in self._read_view({TopicPartition(self._topic + LATE_VIEW, 0): range(self._ends.late)}, span):
            yield found
        ends = await self._consumer.end_offsets(self._partitions)
        views = {
            TopicPartition(self._topic + KEYED_VIEW, one.partition): end_rank
            for one, end_rank in zip(self._partitions, self._ends.keyed, strict=False)
            if end_rank and self._cuts[one.partition] < ends[one]
        }
        await self._raise_cuts({view: range(end - 1, end) for view, end in views.items()}, ALL_TIME)
        first_ms, last_ms = span.end_ms, NEVER_MS
        async for records, rows in self._read_after_cuts(ends, span):
            times = [records.timestamps[row] for row in rows]
            first_ms, last_ms = min(first_ms, *times), max(last_ms, *times)
        if first_ms > last_ms:
            return
        # Some of these records may have been on time, but out of order. The views have those at the same timestamps.
        after = await self._consumer.offsets_for_times(dict.fromkeys(views, max(0, last_ms + 1)))
        ranges = {
            view: range(end if (found := after[view]) is None else min(end, found.offset))
            for view, end in views.items()
        }
        await self._raise_cuts(ranges, TimeSpan(first_ms, last_ms + 1))
        async for records, rows in self._read_after_cuts(ends, span):
            yield LateRecords(records, [(records.partition, offset) for offset in records.offsets], rows)

    async def _read_view(self, ranges: Mapping[TopicPartition, range], span: TimeSpan) -> AsyncIterator[LateRecords]:
        async for records, rows in read_span(self._consumer, ranges, span):
            origins = list_origins(records)
            for partition, offset in map(origins.__getitem__, rows):
                self._cuts[partition] = max(self._cuts[partition], offset + 1)
            yield LateRecords(records, origins, rows)

    async def _raise_cuts(self, ranges: Mapping[TopicPartition, range], span: TimeSpan) -> None:
        async for _ in self._read_view(ranges, span):
            pass

    def _read_after_cuts(
        self, ends: Mapping[TopicPartition, int], span: TimeSpan
    ) -> AsyncIterator[tuple[Columns, list[int]]]:
        ranges = {one: range(self._cuts[one.partition], ends[one]) for one in self._partitions}
        return read_span(self._consumer, ranges, span)


class LateEventSpool:
    """The late events of a merge's inputs, in a spool with `LATE_TABLES`. A keyed merge has a task per partition."""

    def __init__(self, database: "sqlite3.Connection", *, is_keyed: bool) -> None:
        self._database = database
        self._is_keyed = is_keyed

    def add(self, stream: int, found: LateRecords) -> None:
        values: list[tuple[object, ...]] = []
        for row, record in found.records.iter_records(found.rows):
            partition, offset = found.origins[row]
            headers = [one for one in record.headers if one[0] != LATE_HEADER]
            encoded = msgspec.msgpack.encode((record.key, record.value, headers))
            values.append((stream, partition if self._is_keyed else 0, record.timestamp_ms, partition, offset, encoded))
        self._database.executemany("INSERT INTO late VALUES (?, ?, ?, ?, ?, ?)", values)

    def read(self, stream: int, task: int) -> Iterator[tuple[Columns, list[Origin]]]:
        """Yield a task's records in event order and in bounded chunks, with their origins and without the late mark."""
        found = self._database.execute(
            "SELECT timestamp_ms, origin_partition, origin_offset, record FROM late WHERE stream = ? AND task = ?"
            " ORDER BY 1, 2, 3",
            (stream, task),
        )
        while True:
            records, origins, size_bytes = list[Record](), list[Origin](), 0
            for timestamp_ms, partition, offset, encoded in found:
                records.append(Record(offset, timestamp_ms, *_decode_record(encoded)))
                origins.append((partition, offset))
                size_bytes += len(encoded)
                if len(records) >= RECORDS_MAX or size_bytes >= CHUNK_BYTES_MAX:
                    break
            if not records:
                return
            yield Columns.of(task, records), origins
