"""Chooses the partitions of inserted records: by key, by value or round-robin. Does no I/O."""

import zlib
from collections.abc import Sequence
from itertools import count

import numpy as np

from ..api.topics import Topic
from .batch_builder import NewRecord, RecordColumns, Rows
from .configs import is_deduplicating
from .partitioner import PARTITIONERS, partition_keys


class RecordPartitioner:
    """Keeps the round-robin position for records without a key, which starts at `first_turn`.

    The methods' `partitioner` names the hash of keys.
    """

    def __init__(self, first_turn: int = 0) -> None:
        self._round_robin = count(first_turn)

    def choose_partition(self, record: NewRecord, topic: Topic, partitioner: str) -> int:
        """Return the partition of a record. One without a key may take a turn of the round-robin."""
        if record.partition is not None:
            return record.partition
        if record.key is not None:
            return PARTITIONERS[partitioner](record.key, topic.partition_count)
        if is_deduplicating(topic.configs):
            return _partition_for_value(record.value, topic.partition_count)
        return next(self._round_robin) % topic.partition_count

    def group_rows(self, records: Sequence[NewRecord], topic: Topic, partitioner: str) -> dict[int, Rows]:
        """Return the rows of each partition."""
        if isinstance(records, RecordColumns):
            return self._group_columns(records, topic, partitioner)
        rows: dict[int, list[int]] = {}
        for row, record in enumerate(records):
            rows.setdefault(self.choose_partition(record, topic, partitioner), []).append(row)
        return {**rows}

    def _group_columns(self, records: RecordColumns, topic: Topic, partitioner: str) -> dict[int, Rows]:
        """Choose the same partitions as `choose_partition` would for each record in turn."""
        partition_count, is_by_value = topic.partition_count, is_deduplicating(topic.configs)
        first, row_count = next(self._round_robin), len(records)
        keyless_count = row_count if records.keys is None else records.keys.count(None)
        self._round_robin = count(first + keyless_count)
        if partition_count == 1 or (records.keys is None and not is_by_value):
            firsts = range(min(row_count, partition_count))
            return {(first + row) % partition_count: range(row, row_count, partition_count) for row in firsts}
        keys = records.keys or [None] * row_count
        by_key: dict[bytes | None, int] = {None: -1}
        distinct_keys = (key for key in {*keys} if key is not None)
        by_key.update(partition_keys(distinct_keys, partition_count, partitioner).items())
        chosen = np.fromiter(map(by_key.__getitem__, keys), np.int64, row_count)
        keyless = np.flatnonzero(chosen < 0)
        if is_by_value:
            chosen[keyless] = [_partition_for_value(records.values[row], partition_count) for row in keyless.tolist()]
        else:
            chosen[keyless] = (first + np.arange(keyless_count)) % partition_count
        rows = np.argsort(chosen, kind="stable")
        indexes, starts = np.unique(chosen[rows], return_index=True)
        return {int(index): part.tolist() for index, part in zip(indexes, np.split(rows, starts[1:]), strict=False)}


def needs_partitioner(records: Sequence[NewRecord], topic: Topic) -> bool:
    """Return whether the hash of a key decides the partition of any record."""
    if topic.partition_count == 1:
        return False
    if isinstance(records, RecordColumns):
        return records.keys is not None and records.keys.count(None) < len(records)
    return any(record.key is not None and record.partition is None for record in records)


def _partition_for_value(value: bytes | None, partition_count: int) -> int:
    """Leave the timestamp out, because `event.time.path` may replace one that differs between the attempts."""
    return zlib.crc32(value or b"") % partition_count
