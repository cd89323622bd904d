"""Finds the keys whose row in `__latest` is outdated, because an old time range was deleted and written again.

A key is *outdated* if its last record is in a deleted range, and another of its records has a greater timestamp. That
includes a key whose row a repeated tombstone hides, and one whose row has returned although a newer tombstone exists.
It excludes a key for which both records are tombstones, because it has no row either way.

The last records in deleted ranges are the *suspects*. The newest records are only searched if there are suspects.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, cast

import numpy as np

from ..limits.nonblocking import before_long_work, reserve_memory
from ..model.blocks import BoolArray, Int64Array
from ..model.events import ALL_TIME
from ..model.sources import Source
from ..records.erasures import Erasure, ErasureList, Scope, select_erasures
from ..runs.format import str_to_key
from ..runs.predicate_pushdown import KEY
from .key_scan import SORTED_COPIES, Rows, concat_rows, select_newest

DELETION_BYTES: Final = 512
"""The approximate memory of one deletion in `DeletedRanges`."""


class OutdatedKeys(NamedTuple):
    """The number of outdated keys, and the place of one's last record. Their newest records are from `first_ms` on."""

    key_count: int
    at: tuple[int, int]
    first_ms: int


class _RangeUnion:
    """The union of some time ranges, which may overlap."""

    def __init__(self, scopes: Sequence[Scope]) -> None:
        self._firsts = np.sort(np.array([scope.first_ms for scope in scopes], np.int64))
        self._ends = np.sort(np.array([scope.end_ms for scope in scopes], np.int64))

    def covers(self, times: Int64Array) -> BoolArray:
        begun_counts = self._firsts.searchsorted(times, "right")
        return begun_counts > self._ends.searchsorted(times, "right")


class DeletedRanges:
    """The deletions of a topic. Their end offsets do not matter, because corrected records are above them."""

    def __init__(self, deletions: Sequence[Erasure]) -> None:
        scopes = [deletion.scope for deletion in deletions if deletion.scope is not None]
        self._for_some_key = _RangeUnion(scopes)
        self._for_all_keys = _RangeUnion([scope for scope in scopes if not scope.has_key])
        self._keyed = ErasureList(deletion for deletion in deletions if deletion.has_key)
        self.size_bytes: Final = DELETION_BYTES * len(deletions)

    def select_suspects(self, rows: Rows) -> Rows:
        """Return each key's last record if it is in any range. `rows` has all last records of its keys."""
        inside = rows.compress(self._for_some_key.covers(rows["place"]["time_ms"]))
        if not len(inside) or not rows["is_conflict"].any():
            return inside
        # Some keys are in several partitions, and may have a newer last record in another one.
        rivals = rows.compress(np.isin(rows["high"], inside["high"]))
        reserve_memory(SORTED_COPIES * rivals.nbytes)
        last = select_newest(rivals)
        return last.compress(self._for_some_key.covers(last["place"]["time_ms"]))

    def covers_all_keys(self, times: Int64Array) -> BoolArray:
        return self._for_all_keys.covers(times)

    def covers_keys(self, source: Source) -> BoolArray:
        """Return a mask of a source's events, in event order, that are in a range of their own key. Blocks."""
        return np.fromiter((self._covers_key(key, time_ms) for key, time_ms in _iter_keys(source)), np.bool_)

    def _covers_key(self, key: bytes, time_ms: int) -> bool:
        for deletion in select_erasures(self._keyed, [key]):
            if deletion.scope is not None and deletion.scope.span.covers(time_ms) and deletion.covers_key(key):
                return True
        return False


def compare_with_newest(suspects: Rows, newest_parts: Iterable[Rows]) -> tuple[Rows, Int64Array]:
    """Return the suspects that differ from their key's newest record, and the times of those newest records."""
    suspects = suspects.take(suspects["high"].argsort())
    digests = suspects["high"].copy()
    differing: list[Rows] = []
    newest_times: list[Int64Array] = []
    for newest in newest_parts:
        last = suspects.take(digests.searchsorted(newest["high"]), mode="clip")
        is_same_key = (last["high"] == newest["high"]) & (last["low"] == newest["low"])
        is_older = last["place"]["time_ms"] < newest["place"]["time_ms"]
        has_row = ~(last["is_deleted"] & newest["is_deleted"])
        differs = is_same_key & is_older & has_row
        differing.append(last.compress(differs))
        newest_times.append(newest["place"]["time_ms"][differs])
    return concat_rows(differing), np.concatenate(newest_times)


def _iter_keys(source: Source) -> Iterator[tuple[bytes, int]]:
    for block in source.blocks(ALL_TIME, [KEY]):
        before_long_work()
        strings = block.columns[KEY].dictionary or ()
        codes = cast("list[int]", block.columns[KEY].values.tolist())
        for code, time_ms in zip(codes, cast("list[int]", block.timestamps.tolist()), strict=True):
            yield str_to_key(strings[code]), time_ms
