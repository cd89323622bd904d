"""The records of a sample. Those from the log stay encoded, because most inspections only decode them into columns."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, overload

import numpy as np

from ..limits.lazy import lazy_property
from ..model.events import Record
from ..records.batches import RecordPositions
from ..records.headers import scan_headers


class SampledRecord(NamedTuple):
    partition: int
    record: Record

    @property
    def size_bytes(self) -> int:
        record = self.record
        size_bytes = len(record.key or b"") + len(record.value or b"")
        return size_bytes + sum(len(value or b"") for _, value in record.headers) if record.headers else size_bytes


class BatchRows(NamedTuple):
    """The records [start, end) of a batch, of which there is at least one."""

    partition: int
    positions: RecordPositions
    start: int
    end: int


class LocatedRecords(Sequence[SampledRecord]):
    """A copy of some records in one buffer. It creates their objects on demand."""

    def __init__(self, parts: Sequence[BatchRows]) -> None:
        pieces: list[memoryview] = []
        columns, shifts, size_bytes = [np.empty((8, 0), np.int64)], list[int](), 0
        for _, positions, start, end in parts:
            first = positions.record_ends.item(start - 1) if start else 0
            pieces.append(positions.payload[first : positions.record_ends.item(end - 1)])
            columns.append(np.array(positions[1:], np.int64)[:, start:end])
            shifts.append(size_bytes - first)
            size_bytes += len(pieces[-1])
        counts, joined = np.array([one.end - one.start for one in parts], np.intp), np.concatenate(columns, axis=1)
        joined[2:] += np.where(joined[2:] < 0, 0, np.array(shifts, np.int64).repeat(counts))
        self.positions = RecordPositions(memoryview(b"".join(pieces)), *np.ascontiguousarray(joined))
        self._partitions = np.array([one.partition for one in parts], np.int64).repeat(counts)

    def __len__(self) -> int:
        return len(self._partitions)

    @overload
    def __getitem__(self, row: int) -> SampledRecord: ...
    @overload
    def __getitem__(self, row: slice) -> Sequence[SampledRecord]: ...
    def __getitem__(self, row: int | slice) -> SampledRecord | Sequence[SampledRecord]:
        if isinstance(row, slice):
            return self._objects[row]
        return SampledRecord(self._partitions.item(row), self.positions.record(row))

    def __iter__(self) -> Iterator[SampledRecord]:
        return iter(self._objects)

    @property
    def size_bytes(self) -> int:
        """The total size of the keys, values and header values."""
        parts = self.positions.key_spans(), self.positions.value_spans(), scan_headers(self.positions.header_spans())[2]
        return sum(int((one.ends - one.starts).sum()) for one in parts)

    @lazy_property
    def _objects(self) -> list[SampledRecord]:
        return [self[row] for row in range(len(self))]
