"""Finds the rows of sorted blocks that may be the newest of their key, without Python work for the other rows."""

import secrets
from typing import Final

import numpy as np

from .. import kernel
from .blocks import BoolArray, Column, Int64Array

TABLE_BITS_MIN: Final = 9
TABLE_BITS_MAX: Final = 19
TABLE_BITS_STEP: Final = 3
SLOT_WORDS: Final = 3
# Keys can be values from records, so the hash is seeded to keep producers from choosing keys that collide.
HASH_SEED: Final = secrets.randbits(64)


class NewestRowFinder:
    """Remembers the newest timestamp of each key across blocks, which may come in any order.

    Its memory is bounded. It starts afresh when its table is full, which only makes it report more rows.
    """

    __slots__ = ("_bits", "_newest_ms", "_room", "_slots", "_stamp")

    def __init__(self, expected_key_count: int = 0) -> None:
        self._stamp = 0
        self._newest_ms: dict[int | None, int] = {}
        self._reset(max(TABLE_BITS_MIN, min(TABLE_BITS_MAX, (2 * expected_key_count).bit_length())))

    def find(self, times: Int64Array, keys: Column, mask: BoolArray | None, start: int, end: int) -> Int64Array:
        """Return the last row of each key in ascending order, unless an earlier block had the key at a later time.

        Only the rows [start, end) that `mask` selects count. Keys are int32 or int64, and null is a key too.
        """
        if (compiled := kernel.compiled) is None:
            return self._find_in_python(times, keys, mask, start, end)
        times, values = np.ascontiguousarray(times), np.ascontiguousarray(keys.values)
        is_null = None if keys.is_null is None else np.ascontiguousarray(keys.is_null)
        block = times, values, values.dtype == np.int64, is_null, mask, start, end
        rows = np.empty(end - start, np.int64)
        self._stamp += 1
        while True:
            table = self._slots, self._bits, HASH_SEED, self._stamp, self._room
            count, self._room = compiled.newest_rows(*block, *table, rows)
            if count >= 0:
                return rows[:count][::-1].copy()
            # Whatever the limit, the table must grow until it can hold the keys of this one block.
            self._reset(min(self._bits + TABLE_BITS_STEP, max(TABLE_BITS_MAX, (2 * len(rows)).bit_length())))

    def _reset(self, bits: int) -> None:
        self._bits = bits
        self._slots = np.zeros(SLOT_WORDS * ((1 << bits) + 1), np.int64)
        self._room = 1 << (bits - 1)

    def _find_in_python(
        self, times: Int64Array, keys: Column, mask: BoolArray | None, start: int, end: int
    ) -> Int64Array:
        rows = np.arange(start, end) if mask is None else np.flatnonzero(mask[start:end]) + start
        nulls = rows[:0] if keys.is_null is None else rows[keys.is_null[rows]]
        present = rows if keys.is_null is None else rows[~keys.is_null[rows]]
        values, from_end = np.unique(keys.values[present][::-1], return_index=True)
        last_rows: dict[int | None, int] = dict(zip(values.tolist(), present[::-1][from_end].tolist(), strict=True))
        if len(nulls):
            last_rows[None] = int(nulls[-1])
        if len(self._newest_ms) > 1 << (TABLE_BITS_MAX - 1):
            self._newest_ms.clear()
        found: list[int] = []
        for key, row in last_rows.items():
            if (time_ms := int(times[row])) >= self._newest_ms.get(key, time_ms):
                self._newest_ms[key] = time_ms
                found.append(row)
        return np.array(sorted(found), np.int64)
