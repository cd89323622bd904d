"""Counts the records that a deletion matches, from the events of its time range. This module does no I/O."""

from collections.abc import Sequence
from itertools import compress
from typing import TYPE_CHECKING, cast

import numpy as np

from sharding.api.erasures import SplitPlaceholders
from store.model.blocks import Int64Array
from store.records.erasures import Erasure, ErasureList, find_erased_rows

from .limits import RangeDivider

if TYPE_CHECKING:
    import pyarrow as pa


class DeletionTally:
    """`earlier` are deletions whose end offsets are ignored. A visible record that one covers was stored after it.

    `split_counts` has the matches in each of the `splits`, followed by those that are not sealed yet.
    """

    def __init__(
        self,
        keys: Sequence[bytes] | None,
        end_offsets: Sequence[int],
        splits: Sequence[SplitPlaceholders],
        earlier: Sequence[Erasure] = (),
        divider: RangeDivider | None = None,
    ) -> None:
        self.count = 0
        self.range_count = 0
        self.stored_since_count = 0
        self.last_ms: int | None = None
        self.found_keys = set[bytes]()
        self.split_counts = np.zeros(len(splits) + 1, np.int64)
        self._keys = None if keys is None else frozenset(keys)
        self._end_offsets = np.array(end_offsets, np.int64)
        self._watermarks = np.array([split.last_tick.watermark_ms for split in splits], np.int64)
        self._cuts: list[Int64Array] = [
            np.array([split.last_tick.cut_offset(partition) for split in splits], np.int64)
            for partition in range(len(end_offsets))
        ]
        self._earlier = ErasureList(erasure.with_end_offset(max(end_offsets, default=0)) for erasure in earlier)
        self._divider = divider

    @property
    def _needs_keys(self) -> bool:
        return self._keys is not None or any(erasure.has_key for erasure in self._earlier)

    def add(self, batch: "pa.RecordBatch") -> None:
        """Count the next events in time order. This blocks."""
        partitions, offsets = _read_integers(batch, "_partition"), _read_integers(batch, "_offset")
        keys = _read_keys(batch) if self._needs_keys else []
        # A partition that was added after the count has no end offset.
        is_match = partitions < len(self._end_offsets)
        is_match[is_match] = offsets[is_match] < self._end_offsets[partitions[is_match]]
        self.range_count += int(np.count_nonzero(is_match))
        if self._keys is not None:
            is_match &= np.fromiter(map(self._keys.__contains__, keys), np.bool_, len(keys))
        if not is_match.any():
            return

        partitions, offsets = partitions[is_match], offsets[is_match]
        timestamps = _read_integers(batch, "_ts")[is_match]
        keys = [*compress(keys, is_match.tolist())]
        self.count += len(offsets)
        self.last_ms = int(timestamps[-1])
        self._count_by_split(partitions, offsets, timestamps)
        if self._divider is not None:
            self._divider.add(timestamps)
        if self._keys is not None:
            self.found_keys.update(key for key in keys if key is not None)
        if self._earlier:
            self.stored_since_count += len(find_erased_rows(keys, offsets, timestamps, self._earlier))

    def _count_by_split(self, partitions: Int64Array, offsets: Int64Array, timestamps: Int64Array) -> None:
        """Add each event to the first split whose last tick has passed both its timestamp and its offset."""
        by_time = np.searchsorted(self._watermarks, timestamps, "left")
        by_offset = np.zeros_like(by_time)
        for partition in map(int, np.unique(partitions)):
            is_own = partitions == partition
            by_offset[is_own] = np.searchsorted(self._cuts[partition], offsets[is_own], "right")
        self.split_counts += np.bincount(np.maximum(by_time, by_offset), minlength=len(self.split_counts))


def _read_integers(batch: "pa.RecordBatch", name: str) -> Int64Array:
    import pyarrow as pa

    return batch.column(name).cast(pa.int64()).to_numpy()  # pyright: ignore[reportUnknownMemberType] - Arrow's stubs


def _read_keys(batch: "pa.RecordBatch") -> list[bytes | None]:
    return cast("list[bytes | None]", batch.column("_key").to_pylist())
