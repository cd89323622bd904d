"""A seal's input is read in the order of the ticks and is checked, whether it is in blocks, slices or frames."""

import random
import tracemalloc
from bisect import bisect_right
from fractions import Fraction
from itertools import accumulate

import numpy as np
import pytest

from store.errors import CorruptBatchError, MergeError, UnsupportedMagicError
from store.jobs import file_ranges, log_slices
from store.jobs.log_slices import LoggedBlock, LogSlice, choose_block_rows, read_batches
from store.model.ticks import Tick, no_tick
from store.packs.format import compress_frame
from tests.store.jobs.small_batches import write_single_records
from tests.support.kernel import built_kernel
from tests.support.tiers import sampled


def make_blocks(partition, rows, block_rows):
    return [LoggedBlock.of(partition, rows[first : first + block_rows]) for first in range(0, len(rows), block_rows)]


def list_read(*arguments):
    """Return the partition, the base offset and the passed tick of each batch."""
    columns = [
        np.column_stack([group.partitions, group.batches.column("base_offset"), group.passed_ticks])
        for group in read_batches(*arguments)
    ]
    return [tuple(row) for row in np.concatenate(columns).tolist()]


@pytest.mark.parametrize("seed", sampled(range(8), quick_count=3))
def test_blocks_and_slices_are_merged_as_if_all_were_sorted(tmp_path, monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(log_slices, "MERGED_ROWS", rng.choice((1, 20, 1000)))
    monkeypatch.setattr(file_ranges, "READ_RANGES_MAX", rng.choice((7, 1000)))
    path = str(tmp_path / "log")
    rows = write_single_records(tmp_path / "log", 300, partition_count=3)
    cuts = [[*accumulate(rng.choices((0, 0, 3, 8, 30), k=6))] for _ in range(3)]
    ticks = [Tick(number, number, cut) for number, cut in enumerate(zip(*cuts, strict=True))]
    slices, blocks = [], []
    for partition in range(3):
        own, sliced_count = rows[partition::3], rng.choice((0, 30))
        slices += [LogSlice(path, at, length, partition, base) for _, at, length, base in own[:sliced_count].tolist()]
        blocks += make_blocks(partition, own[sliced_count:], rng.choice((1, 9, 100)))
    rng.shuffle(blocks)

    def locate(partition, offset):
        own = cuts[partition]
        tick = bisect_right(own, offset) - 1
        share = Fraction(offset - own[tick], own[tick + 1] - own[tick]) if 0 <= tick < 5 else offset
        return tick, share, partition, offset

    places = sorted(locate(partition, offset) for partition in range(3) for offset in range(100))
    expected = [(partition, offset, tick) for tick, _, partition, offset in places]
    assert list_read(slices, [path], blocks, ticks) == expected


@pytest.mark.usefixtures("twin")
def test_overlapping_frames_and_the_log_give_each_batch_once(tmp_path):
    log, pack = tmp_path / "log", tmp_path / "pack"
    rows = write_single_records(log, 100, partition_count=1)
    size, slices, frames = int(rows[0, 2]), [], b""
    for first, end, from_offset, level in [(0, 40, 5, 2), (30, 60, 40, 0), (50, 80, 60, 2)]:
        raw = log.read_bytes()[first * size : end * size]
        codec, body = compress_frame(raw, level)
        slices.append(LogSlice(str(pack), len(frames), len(body), 0, first, codec, len(raw), from_offset))
        frames += body
    pack.write_bytes(frames)
    found = list_read(slices, [str(log)], make_blocks(0, rows[80:], 8), [no_tick(1), Tick(1, 9, (100,))])
    assert [offset for _, offset, _ in found] == [*range(5, 100)]


@pytest.mark.usefixtures("twin")
@pytest.mark.parametrize(
    ("at", "error", "fact"),
    [
        (7, MergeError, "base offset 69 instead of 5"),
        (11, CorruptBatchError, "declares"),
        (16, UnsupportedMagicError, "66"),
        (65, CorruptBatchError, "CRC"),
        (None, MergeError, "but read 3"),
    ],
)
def test_a_damaged_or_truncated_batch_in_a_block_is_an_error(tmp_path, at, error, fact):
    path = tmp_path / "log"
    rows = write_single_records(path, 10, partition_count=1)
    data, position = bytearray(path.read_bytes()), int(rows[5, 1])
    if at is None:
        del data[position + 3 :]
    else:
        data[position + at] ^= 64
    path.write_bytes(data)
    with pytest.raises(error, match=fact):
        list_read([], [str(path)], make_blocks(0, rows, 4), [no_tick(1), Tick(1, 9, (10,))])


@pytest.mark.parametrize("partition", [-1, 1])
def test_a_slice_of_an_unknown_partition_is_an_error(partition):
    with pytest.raises(MergeError, match=f"partition {partition}"):
        list_read([LogSlice("absent", 0, 70, partition, 0)], [], [], [no_tick(1), Tick(1, 9, (1,))])


def test_one_block_of_each_partition_has_a_bounded_number_of_rows():
    for counts in ([10**7], [10**4] * 300, [10**7] + [1] * 999, [0, 0]):
        lengths = [choose_block_rows(count, sum(counts)) for count in counts]
        assert sum(lengths) <= log_slices.HELD_ROWS + log_slices.BLOCK_ROWS_MIN * len(counts)
        assert min(lengths) > 0


def test_memory_does_not_grow_with_the_number_of_batches(tmp_path, monkeypatch):
    monkeypatch.setattr("store.kernel.compiled", built_kernel())
    monkeypatch.setattr(log_slices, "MERGED_ROWS", 4_000)
    counts, peaks = (20_000, 100_000), []
    for count in counts:
        rows = write_single_records(tmp_path / "log", count, partition_count=4)
        blocks = [block for partition in range(4) for block in make_blocks(partition, rows[partition::4], 1_000)]
        groups = read_batches([], [str(tmp_path / "log")], blocks, [no_tick(4), Tick(1, 9, (count // 4,) * 4)])
        tracemalloc.start()
        read_count = sum(len(group.partitions) for group in groups)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
        assert read_count == count
    assert peaks[1] - peaks[0] < 8 * (counts[1] - counts[0])
