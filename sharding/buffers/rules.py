"""Pure rules for insert buffers: when to flush, when to apply backpressure, and how to build the batches."""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final, NamedTuple, TypeVar

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.records import batches
from store.records.erasures import Erasure
from store.records.tables import RecordTable

from ..shards.admission import TopicPolicy
from ..topics.batch_builder import RECORD_OVERHEAD_BYTES
from ..topics.configs import get_int_config

# A flush is sorted and built in the event loop. Each of these limits costs about 10 ms there, so the fractions used of
# each are added up.
FLUSH_BYTES_MAX: Final = 4 << 20
FLUSH_RECORDS_MAX: Final = 10_000
FLUSH_PARTITIONS_MAX: Final = 200
# At most this multiple of `buffer.bytes` may be uncommitted.
FLUSHES_MAX: Final = 4
# Once a record has waited this much longer than `buffer.ms`, the recovery point objective is missed and new records
# must wait.
OVERDUE_MS: Final = 1_000
# Timestamps in a batch are 64-bit deltas from the first timestamp.
SPAN_MS_MAX: Final = 1 << 62

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class BufferRule:
    """The topic settings that control its buffers."""

    flush_bytes: int
    flush_ms: int
    policy: TopicPolicy

    @staticmethod
    def of(configs: Mapping[str, str]) -> "BufferRule":
        return BufferRule(
            flush_bytes=get_int_config(configs, "buffer.bytes"),
            flush_ms=get_int_config(configs, "buffer.ms"),
            policy=TopicPolicy.from_configs(configs),
        )

    def is_due(self, size_bytes: int, record_count: int, partition_count: int) -> bool:
        """Return whether a buffer with this much unflushed data must be flushed now."""
        share = size_bytes / FLUSH_BYTES_MAX + record_count / FLUSH_RECORDS_MAX + partition_count / FLUSH_PARTITIONS_MAX
        return share >= 1 or size_bytes >= self.flush_bytes

    def find_backpressure(self, pending_bytes: int, oldest_ms: int) -> str:
        """Return why new batches must wait, given the uncommitted bytes and the age of the oldest record.

        An empty string means that a batch of any size is accepted.
        """
        if pending_bytes >= FLUSHES_MAX * self.flush_bytes:
            return f"{pending_bytes} bytes are uncommitted, and the limit is {FLUSHES_MAX} times buffer.bytes"
        if oldest_ms > self.flush_ms + OVERDUE_MS:
            return f"records have been uncommitted for {oldest_ms} ms, and buffer.ms is {self.flush_ms}"
        return ""


class Flush(NamedTuple):
    """A record batch built from a buffer, without a producer id or offsets yet."""

    content: bytes
    record_count: int


@dataclass(slots=True)
class PartitionBuffer:
    """The buffered records of one partition, as columns in arrival order. `headers` are in their wire encoding."""

    timestamps: list[int] = field(default_factory=list[int])
    keys: list[bytes | None] = field(default_factory=list[bytes | None])
    values: list[bytes | None] = field(default_factory=list[bytes | None])
    headers: list[bytes] = field(default_factory=list[bytes])
    sizes: list[int] = field(default_factory=list[int])
    least_ms: int = TIMESTAMP_MS_MAX

    def add(self, batch: batches.Buffer, stamp_ms: int | None = None) -> None:
        """Add the records of a validated batch. If `stamp_ms` is given, it replaces all their timestamps."""
        found = batches.locate_records(batch)
        payload = bytes(found.payload)
        timestamps: list[int] = found.timestamps.tolist() if stamp_ms is None else [stamp_ms] * len(found.timestamps)
        header_ranges = zip(found.headers_starts.tolist(), found.record_ends.tolist(), strict=True)
        sizes = found.key_ends - found.key_starts + found.value_ends - found.value_starts
        self.timestamps += timestamps
        self.keys += found.keys()
        self.values += found.values()
        self.headers += [payload[start:end] for start, end in header_ranges]
        self.sizes += (sizes + found.record_ends - found.headers_starts + RECORD_OVERHEAD_BYTES).tolist()
        self.least_ms = min(self.least_ms, *timestamps)

    def build_flushes(self, bytes_max: int) -> list[Flush]:
        """Build batches sorted by event time, with ties in arrival order.

        Each batch has at most `bytes_max` bytes, unless it consists of a single record.
        """
        return [flush for rows in self._list_rounds() for flush in self._build_sorted(rows, bytes_max)]

    def _list_rounds(self) -> Sequence[Sequence[int]]:
        """Divide the rows into rounds, so that sorting each by time moves no record past a tombstone of its key."""
        if None not in self.values:
            return [range(len(self.values))]
        rounds: list[list[int]] = [[]]
        # For each key: its current round, and the highest times of its records and of its tombstones in that round.
        states: dict[bytes | None, tuple[int, int, int]] = {}
        for row, (time_ms, key, value) in enumerate(zip(self.timestamps, self.keys, self.values, strict=True)):
            number, highest_ms, deleted_ms = states.get(key, (0, TIMESTAMP_MS_MIN, TIMESTAMP_MS_MIN))
            if key is not None and time_ms < (highest_ms if value is None else deleted_ms):
                number, highest_ms, deleted_ms = number + 1, TIMESTAMP_MS_MIN, TIMESTAMP_MS_MIN
            states[key] = number, max(highest_ms, time_ms), time_ms if value is None else deleted_ms
            if number == len(rounds):
                rounds.append([])
            rounds[number].append(row)
        return rounds

    def _build_sorted(self, unsorted: Sequence[int], bytes_max: int) -> list[Flush]:
        rows = sorted(unsorted, key=self.timestamps.__getitem__)
        is_near = self.timestamps[rows[-1]] - self.timestamps[rows[0]] < SPAN_MS_MAX
        if is_near and sum(map(self.sizes.__getitem__, rows)) <= bytes_max - batches.HEADER_BYTES:
            return [self.build_flush(rows)]
        ends = list(accumulate(_select(self.sizes, rows)))
        found: list[Flush] = []
        first = 0
        while first < len(rows):
            fitting = bisect_right(ends, (ends[first - 1] if first else 0) + bytes_max - batches.HEADER_BYTES)
            near = bisect_left(rows, self.timestamps[rows[first]] + SPAN_MS_MAX, key=self.timestamps.__getitem__)
            end = max(first + 1, min(fitting, near))
            found.append(self.build_flush(rows[first:end]))
            first = end
        return found

    def build_flush(self, rows: Sequence[int]) -> Flush:
        """Build one batch from the given rows, of which there must be at least one."""
        table = RecordTable(
            offsets=list(range(len(rows))),
            timestamps=_select(self.timestamps, rows),
            keys=_select(self.keys, rows),
            values=_select(self.values, rows),
            headers=_select(self.headers, rows),
        )
        return Flush(batches.build_table(table), len(rows))


def _select(column: list[T], rows: Sequence[int]) -> list[T]:
    return [column[row] for row in rows]


class FilteredBatch(NamedTuple):
    """A batch after filtering, with the numbers of removed records. `remaining` is None if no record is left."""

    remaining: Flush | None
    late_count: int
    erased_count: int


def filter_batch(batch: batches.Buffer, fence_ms: int | None, erasures: Sequence[Erasure]) -> FilteredBatch:
    """Remove from a batch the records with erased keys and, if `fence_ms` is given, those at or below it."""
    records = PartitionBuffer()
    records.add(batch)
    erased = {key for key in {*records.keys} if key is not None and any(one.matches_key(key) for one in erasures)}
    unerased = [row for row, key in enumerate(records.keys) if key not in erased]
    kept = [row for row in unerased if fence_ms is None or records.timestamps[row] > fence_ms]
    return FilteredBatch(
        records.build_flush(kept) if kept else None, len(unerased) - len(kept), len(records.keys) - len(unerased)
    )
