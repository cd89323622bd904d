"""Assignment of the records of a load to partitions, without the records that an earlier attempt stored.

The partition of a record depends only on the record and its position in the files. Validation and sending both read
the result, so exactly the records that will be sent are validated.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from gateway.files.errors import FileError
from gateway.files.reader import FileRecords
from gateway.files.records import FileRecordBatch
from sharding.topics.partitioner import Partitioner

from .errors import LoadError

# This many consecutive records without a key go to the same partition, so that batches stay large.
STICKY_RECORDS: Final = 8_192
KEY_CACHE_SIZE: Final = 1 << 16


class InputFile(NamedTuple):
    name: str
    content: FileRecords

    def pieces(self) -> Iterator[FileRecordBatch]:
        """Read the records from the start. Raises: LoadError."""
        try:
            yield from self.content.records()
        except FileError as error:
            raise LoadError(f"{self.name}: {error}") from error


class AlreadyStored(NamedTuple):
    """Records to skip: the first `counts` of each partition, or those that `mask` marks among all records."""

    counts: Mapping[int, int] | None = None
    mask: NDArray[np.bool_] | None = None


class RoutedPiece(NamedTuple):
    """Consecutive records of a file, starting at its record `first`. `rows` has the unsent ones by partition."""

    file: InputFile
    first: int
    records: FileRecordBatch
    rows: Mapping[int, Sequence[int]]


def route(
    files: Sequence[InputFile], partition_count: int, stored: AlreadyStored, partitioner: Partitioner
) -> Iterator[RoutedPiece]:
    """Read the files and yield their unsent records by partition. Raises LoadError if a file cannot be read."""
    to_skip = dict(stored.counts or {})
    by_key = _KeyPartitions(partitioner, partition_count)
    position = 0
    for file in files:
        file_position = position
        for records in file.pieces():
            end = position + len(records.values)
            partitions = _assign_partitions(records, position, by_key)
            if stored.mask is not None:
                partitions[stored.mask[position:end]] = -1
            unsent: dict[int, list[int]] = {}
            indexes: list[int] = np.unique(partitions[partitions >= 0]).tolist()
            for index in indexes:
                rows, skipped = np.flatnonzero(partitions == index), to_skip.get(index, 0)
                to_skip[index] = max(0, skipped - len(rows))
                if skipped < len(rows):
                    unsent[index] = rows[skipped:].tolist()
            yield RoutedPiece(file, position - file_position, records, unsent)
            position = end


def select(records: FileRecordBatch, rows: Sequence[int]) -> FileRecordBatch:
    """Return the given rows, which are in ascending order."""
    if len(rows) == len(records.values):
        return records
    return FileRecordBatch(
        list(map(records.values.__getitem__, rows)),
        list(map(records.keys.__getitem__, rows)),
        list(map(records.times_ms.__getitem__, rows)),
        list(map(records.headers.__getitem__, rows)) if any(records.headers) else [()] * len(rows),
        [None] * len(rows),
    )


class _KeyPartitions(dict[bytes | None, int]):
    """Cache of the partitions of recent keys."""

    def __init__(self, partitioner: Partitioner, partition_count: int) -> None:
        self._partitioner = partitioner
        self.partition_count = partition_count

    def __missing__(self, key: bytes) -> int:
        if len(self) >= KEY_CACHE_SIZE:
            self.clear()
        self[key] = partition = self._partitioner(key, self.partition_count)
        return partition


def _assign_partitions(records: FileRecordBatch, position: int, by_key: _KeyPartitions) -> NDArray[np.int32]:
    row_count, partition_count = len(records.values), by_key.partition_count
    if records.partitions.count(None) == row_count:
        if None not in records.keys:
            return np.fromiter(map(by_key.__getitem__, records.keys), np.int32, row_count)
        if records.keys.count(None) == row_count:
            return (np.arange(position, position + row_count) // STICKY_RECORDS % partition_count).astype(np.int32)

    def partition(row: int, key: bytes | None, requested: int | None) -> int:
        # The topic may have fewer partitions than the topic that the file was exported from.
        if requested is not None and requested < partition_count:
            return requested
        return row // STICKY_RECORDS % partition_count if key is None else by_key[key]

    return np.fromiter(map(partition, count(position), records.keys, records.partitions), np.int32, row_count)
