"""Seeded fuzz cases for scans that stop early: newest rows, merged rows and sums of leaves."""

from contextlib import suppress
from copy import copy

import numpy as np
import pytest

from store import kernel
from store.index.leaves import reduce_rows, row_dtype
from store.model.blocks import Block, Column
from store.model.merged_rows import MergeInput, merge_rows
from store.model.newest_rows import LatestEvents, NewestRowFinder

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
            found = []
            for finder, implementation in zip(finders, (compiled, None), strict=True):
                patch.setattr(kernel, "compiled", implementation)
                found.append(finder.find(times, column, mask, start, end).tolist())
            if found[0] != found[1]:
                yield f"rows {start} to {end} of {times}, {column}, mask {mask}: {found}"
            _pass_invalid_arguments(rng, compiled, times, column)
        yield from _merge_differences(rng, numbers, compiled, patch)


def _merge_differences(rng, numbers, compiled, patch):
    blocks = [_make_block(rng, numbers, number) for number in range(rng.choice((1, 2, 9)))]
    parts = [_select_rows(rng, numbers, block) for block in blocks]
    dtypes = [np.int64, np.int32, np.int64, np.float64, np.bool_]
    count, descending = rng.randint(0, sum(part.end - part.start for part in parts)), rng.random() < 0.5
    groups = [numbers.permutation(40)[: len(block)] for block in blocks]
    is_double = rng.random() < 0.5
    leaves = np.zeros(rng.choice((0, 1, 7, 300)), row_dtype(is_double=is_double))
    for name in leaves.dtype.names:
        leaves[name] = numbers.integers(-1000, 1000, len(leaves))
    leaves["count"], leaves["squares"] = numbers.integers(0, 3, len(leaves)), numbers.random(len(leaves))
    found = []
    for implementation in (compiled, None):
        patch.setattr(kernel, "compiled", implementation)
        latest = LatestEvents()
        kept = [latest.update(own, block, np.arange(len(own)), 3) for own, block in zip(groups, blocks, strict=True)]
        merged = [one.tolist() for one in merge_rows(parts, dtypes, count, descending=descending)]
        oldest = [latest.find_oldest_ms(own) for own in (groups[0], groups[0][:0], np.arange(40))]
        found.append((merged, kept, oldest, latest.found_count, latest.table.tolist(), reduce_rows(leaves, 2)))
    if found[0] != found[1]:
        yield f"{count} rows of {parts}, groups {groups}, leaves {leaves}: {found}"
    outputs, (rows, start, end, columns) = tuple(np.empty(count, dtype) for dtype in dtypes), parts[0]
    wrong = (None, -1, 0, 99, 1 << 70, b"abc", (), (1, 2, 3), groups[0] - 9, groups[0] + 300, groups[0][1:], EXTREMES)
    for function, valid in (
        (compiled.merge_rows, [tuple(parts), descending, outputs]),
        (lambda *part: compiled.merge_rows((part, *parts), descending, outputs), parts[0]),
        (lambda *own: compiled.merge_rows(((rows, start, end, own), *parts), descending, outputs), columns),
        (lambda *own: compiled.merge_rows(tuple(parts), descending, own), outputs),
        (compiled.keep_latest, [LatestEvents().table, groups[0], np.arange(len(groups[0])), *columns[:3], 0]),
        (compiled.find_oldest, [LatestEvents().table, groups[0], 0]),
        (compiled.sum_leaves, [leaves, is_double]),
        (compiled.sum_column, [groups[0], is_double]),
    ):
        for at in range(len(valid)):
            # An array in the place of an output is overwritten.
            value = copy(rng.choice(wrong))
            with suppress(ValueError, TypeError, OverflowError, BufferError):
                function(*valid[:at], value, *valid[at + 1 :])


def _make_block(rng, numbers, number):
    """Return a block whose timestamps and partition tie with other blocks, and whose offsets are its own."""
    count = rng.choice((1, 2, 30))
    times = np.sort(numbers.choice(rng.choice((EXTREMES, np.arange(4))), count))
    return Block(times, np.broadcast_to(np.int32(number % 3), count), np.arange(count) * 9 + number)


def _select_rows(rng, numbers, block):
    count = len(block)
    doubles, flags = numbers.random(2 * count)[::2], rng.choice((0, 1, numbers.random(count) < 0.5))
    columns = block.timestamps, block.partitions, block.offsets, doubles, flags
    if rng.random() < 0.5:
        return MergeInput(None, start := rng.randrange(count), rng.randint(start + 1, count), columns)
    rows = np.unique(numbers.integers(0, count, 9))
    return MergeInput(rows, 0, len(rows), columns)


def _pass_invalid_arguments(rng, compiled, times, column):
    count = len(times)
    # The table may be full, so that probing finds no empty slot.
    slots = np.array([rng.choice((0, 1, 7, -1)) if count < 9 else 9 for _ in range(15)])
    search = [times, column.values, column.values.itemsize == 8, column.is_null, None, 0, count, slots, 2, 5, 1, 99]
    valid = [*search, np.empty(count, np.int64)]
    wrong = (None, -1, 0, 1, 64, count + 1, 1 << 62, b"abc", times[1:], [], [1])
    for at in rng.sample(range(len(valid)), 3):
        with suppress(ValueError, TypeError, IndexError, OverflowError, BufferError):
            compiled.newest_rows(*valid[:at], rng.choice(wrong), *valid[at + 1 :])
