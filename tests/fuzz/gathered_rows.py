"""Seeded fuzz cases for scans that stop early: the newest rows of keys, and strings expanded from a dictionary."""

from contextlib import suppress

import numpy as np
import pytest

from store import kernel
from store.model.blocks import Column
from store.model.newest_rows import NewestRowFinder
from store.query.column_arrays import expand_strings

STRINGS = ["", "a", "é€😀", "\x00", "x" * 70]
EXTREMES = np.array([0, -1, 1 << 32, -(1 << 63), (1 << 63) - 1])


def gather_differences(rng, compiled):
    """Yield the mismatches between C and Python, and pass invalid arguments to C, which must not crash."""
    numbers = np.random.default_rng(rng.getrandbits(32))
    finders = NewestRowFinder(), NewestRowFinder()
    is_wide = rng.random() < 0.5
    keys = np.append(EXTREMES, numbers.integers(-(1 << 62), 1 << 62, 200)) if is_wide else np.arange(200, dtype="i4")
    with pytest.MonkeyPatch.context() as patch:
        for _ in range(10):
            count = rng.choice((0, 1, 9, 300))
            times = np.sort(numbers.choice(rng.choice((EXTREMES, np.arange(8))), count))
            is_null, mask = (rng.choice((None, numbers.random(count) < 0.3)) for _ in range(2))
            column = Column(numbers.choice(keys[: rng.choice((1, 5, 205))], count), is_null)
            start, end = sorted(rng.choices((0, count, rng.randint(0, count)), k=2))
            codes = numbers.integers(0, len(STRINGS), count, np.int32)
            found = []
            for finder, implementation in zip(finders, (compiled, None), strict=True):
                patch.setattr(kernel, "compiled", implementation)
                offsets, data = expand_strings(STRINGS, codes, is_null)
                found.append((finder.find(times, column, mask, start, end).tolist(), offsets.tolist(), data))
            if found[0] != found[1]:
                yield f"rows {start} to {end} of {times}, {column}, mask {mask}, codes {codes}: {found}"
            _pass_invalid_arguments(rng, compiled, times, column, codes)


def _pass_invalid_arguments(rng, compiled, times, column, codes):
    count = len(times)
    # The table may be full, so that probing finds no empty slot.
    slots = np.array([rng.choice((0, 1, 7, -1)) if count < 9 else 9 for _ in range(15)])
    search = [times, column.values, column.values.itemsize == 8, column.is_null, None, 0, count, slots, 2, 5, 1, 99]
    expansion = [STRINGS, codes, column.is_null, np.empty(count + 1, np.int32)]
    wrong = (None, -1, 0, 1, 64, count + 1, 1 << 62, b"abc", times[1:], codes - 1, codes + 1, [], [1], ["\ud800"] * 9)
    for function, valid in (
        (compiled.newest_rows, [*search, np.empty(count, np.int64)]),
        (compiled.expand_strings, expansion),
    ):
        for at in rng.sample(range(len(valid)), 3):
            with suppress(ValueError, TypeError, IndexError, OverflowError, BufferError):
                function(*valid[:at], rng.choice(wrong), *valid[at + 1 :])
