"""Reads the committed records of the source topic, and packs them into batches for the new topic."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sharding.topics.configs import has_events
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import build_table, decode_records, encode_batch, encode_headers
from store.records.retiming import producer_timestamp
from store.records.tables import RecordTable

from ..clients.source_topic import SourceTopic

CHUNK_BYTES: Final = 1 << 20
# An upper bound on the encoding overhead of a record or a header.
OVERHEAD_BYTES: Final = 32


class Chunk(NamedTuple):
    """A batch, the source offset that follows its last record, and its approximate size without compression."""

    content: bytearray
    end_offset: int
    size_bytes: int


class ChunkReader:
    """Reads a topic as it was at the last `refresh`. `ranges` has the offsets to read in each partition.

    Methods raise ClientError and RetriesExhaustedError.
    """

    def __init__(self, source: SourceTopic, *, uses_producer_time: bool, before_ms: int | None = None) -> None:
        # The records that reads have left out because of `before_ms`.
        self.omitted_count = 0
        self._before_ms = before_ms
        self._source = source
        self._uses_producer_time = uses_producer_time
        self._has_runs = self.is_compacted = False
        self.ranges: list[range] = []
        self.refresh()

    def refresh(self) -> None:
        source = self._source
        states = source.read_states()
        is_sealed = has_events(source.configs) or states[0].tick > 0
        self.is_compacted = any(state.is_compacted for state in states)
        self._has_runs = is_sealed and not self.is_compacted
        starts = [state.log_start for state in states]
        if self._has_runs:
            # Runs keep the records that have expired from the log, but they also keep deleted ones.
            firsts = source.read_history().first_offsets
            starts = [
                max(one.deleted_end, min(one.log_start, first)) for one, first in zip(states, firsts, strict=False)
            ]
        self.ranges = [range(start, source.read_end(index)) for index, start in enumerate(starts)]

    def find_overtaken(self, ranges: Sequence[range]) -> dict[int, int]:
        """Return the new start of each partition in which deletion or retention has overtaken a read of `ranges`."""
        if not (moved := self._source.moved_log_starts):
            return {}
        self.refresh()
        starts = {index: self.ranges[index].start for index in sorted(moved)}
        return {index: start for index, start in starts.items() if ranges[index] and start > ranges[index].start}

    def read(self, index: int, offsets: range, compression: Compression = Compression.NONE) -> Iterator[Chunk]:
        """Yield a partition's records in order. A record larger than `CHUNK_BYTES` gets a chunk of its own."""
        records: list[Record] = []
        size_bytes = 0
        for batch in self._source.read_batches(index, offsets.start, offsets.stop, has_runs=self._has_runs):
            for record in decode_records(batch.content, on_error="surrogateescape"):
                if self._before_ms is not None and record.timestamp_ms >= self._before_ms:
                    self.omitted_count += 1
                    continue
                record_bytes = _estimate_bytes(record)
                if records and size_bytes + record_bytes > CHUNK_BYTES:
                    yield self._pack(records, size_bytes, compression)
                    records, size_bytes = [], 0
                records.append(record)
                size_bytes += record_bytes
        if records:
            yield self._pack(records, size_bytes, compression)

    def _pack(self, records: Sequence[Record], size_bytes: int, compression: Compression) -> Chunk:
        table = RecordTable[bytes](
            [*range(len(records))],
            [producer_timestamp(one) if self._uses_producer_time else one.timestamp_ms for one in records],
            [one.key for one in records],
            [one.value for one in records],
            [encode_headers(one.headers, "surrogateescape") for one in records],
        )
        content = build_table(table, compression)
        return Chunk(bytearray(content), records[-1].offset + 1, size_bytes)


def pack_tombstones(keys: Sequence[bytes], timestamp_ms: int) -> Iterator[bytearray]:
    count = CHUNK_BYTES // (OVERHEAD_BYTES + max(map(len, keys), default=0)) or 1
    for first in range(0, len(keys), count):
        records = [Record(at, timestamp_ms, key, None) for at, key in enumerate(keys[first : first + count])]
        yield bytearray(encode_batch(records, base_offset=0))


def _estimate_bytes(record: Record) -> int:
    size_bytes = OVERHEAD_BYTES + len(record.key or b"") + len(record.value or b"")
    for name, value in record.headers:
        size_bytes += OVERHEAD_BYTES + 4 * len(name) + len(value or b"")
    return size_bytes
