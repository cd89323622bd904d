"""Finds the rows of sorted blocks that may be the newest of their key, without Python work for the other rows."""

import secrets
from typing import Final

import numpy as np

from .. import kernel
from .blocks import Block, BoolArray, Column, Int64Array
from .events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN

TABLE_BITS_MIN: Final = 9
TABLE_BITS_MAX: Final = 19
TABLE_BITS_STEP: Final = 3
SLOT_WORDS: Final = 3
WORD_BYTES: Final = 8
# Keys can be values from records, so the hash is seeded to keep producers from choosing keys that collide.
HASH_SEED: Final = secrets.randbits(64)
# The columns of `LatestEvents.table`. BLOCK is -1 until the group has an event.
TIME_MS, PARTITION, OFFSET, BLOCK, ROW = range(5)
NO_EVENT: Final = np.array([[TIMESTAMP_MS_MIN, -1, -1, -1, 0]], np.int64)
_NO_EVENTS: Final = NO_EVENT.repeat(256, axis=0)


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
        block = times, values, values.itemsize == WORD_BYTES, is_null, mask, start, end
        rows = np.empty(end - start, np.int64)
        # A block's last few rows often have every string of its dictionary.
        keys_max = len(rows) if keys.dictionary is None else len(keys.dictionary) + (is_null is not None)
        self._stamp += 1
        while True:
            table = self._slots, self._bits, HASH_SEED, self._stamp, self._room
            count, self._room = compiled.newest_rows(*block, *table, rows, keys_max)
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


class LatestEvents:
    """The key and the location of the latest event of each group. `table` has a row per group number."""

    __slots__ = ("found_count", "table")

    def __init__(self) -> None:
        self.table = _NO_EVENTS.copy()
        self.found_count = 0

    def reserve(self, group_count: int) -> None:
        if group_count > len(self.table):
            self.table = np.concatenate([self.table, NO_EVENT.repeat(group_count, axis=0)])

    def update(self, groups: Int64Array, block: Block, rows: Int64Array, block_number: int) -> bool:
        """Store each row's event for its group if it is later than the known one, and return whether any was.

        The groups must be distinct.
        """
        keys = block.timestamps, block.partitions, block.offsets
        if kernel.compiled is not None:
            kept_count, added_count = kernel.compiled.keep_latest(self.table, groups, rows, *keys, block_number)
            self.found_count += added_count
            return kept_count > 0
        events = np.column_stack([*(one[rows] for one in keys), np.full(len(rows), block_number), rows])
        known, is_later = self.table[groups], np.zeros(len(rows), np.bool_)
        for at in (OFFSET, PARTITION, TIME_MS):
            is_later = np.where(events[:, at] == known[:, at], is_later, events[:, at] > known[:, at])
        self.table[groups[is_later]] = events[is_later]
        self.found_count += int(np.count_nonzero(known[is_later, BLOCK] < 0))
        return bool(is_later.any())

    def find_oldest_ms(self, groups: Int64Array) -> int:
        """Return the least timestamp of these groups' events, which is the least possible if one has no event."""
        if kernel.compiled is not None:
            return kernel.compiled.find_oldest(self.table, groups, TIMESTAMP_MS_MAX)
        return int(self.table[groups, TIME_MS].min(initial=TIMESTAMP_MS_MAX))
