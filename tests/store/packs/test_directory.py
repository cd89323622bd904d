"""Reads from a pack directory equal reads from the log, while packs are added, overlap and are deleted."""

import random
from pathlib import Path

import pytest

from store.model.events import ALL_TIME
from store.packs.directory import PackCache, PackHistory
from store.packs.time_scan import find_pack_pieces
from store.packs.writer import ArrivedBatch, PackWriter, build_frames
from store.records.batches import split_batches
from tests.store.packs.test_reader import make_batches as made
from tests.support.tiers import sampled

TOPIC = b"t" * 16


def write(path: Path, partition: int, batches: list[ArrivedBatch]) -> Path:
    with PackWriter(path) as writer:
        for frame in build_frames(partition, batches):
            writer.add(frame)
        writer.finish()
    return path


@pytest.mark.parametrize("seed", sampled(range(12), quick_count=4))
def test_reads_equal_the_log_for_any_set_of_packs(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    sizes = [(rng.randint(1, 4), rng.choice([5, 900, 40_000, 300_000]), 1000) for _ in range(40)]
    batches = made(sizes)
    history = PackHistory(PackCache(rng.choice([1_000, 1 << 20, 64 << 20])))
    cuts = sorted(rng.sample(range(1, 40), 4))
    packed = [batches[first:end] for first, end in zip([0, *cuts], [*cuts, 40], strict=True)]
    if seed % 3 == 0:
        packed.append(batches[max(0, cuts[1] - 3) : cuts[2]])  # as after a crash between two jobs
    rng.shuffle(packed)
    for number, part in enumerate(packed):
        history.add(TOPIC, write(tmp_path / f"{number}.pack", 4, part))
    first, end = batches[0].base_offset, batches[-1].end_offset
    assert history.covered(TOPIC, 4) == [(first, end)]
    for _ in range(30):
        offset, upto = rng.randrange(first, end), rng.choice([end, rng.randrange(first, end)])
        bytes_max = rng.choice([1, 1000, 100_000, 10_000_000])
        read = history.read(TOPIC, 4, offset, bytes_max, upto)
        assert read is not None
        raw = b"".join(read)
        expected = [one for one in batches if one.end_offset > offset and one.end_offset <= upto]
        assert b"".join(one.batch for one in expected).startswith(raw)
        assert bool(raw) == bool(expected)
        if expected:
            assert len(raw) <= max(bytes_max, len(expected[0].batch))
    for batch in rng.sample(batches, 5):
        found = next(history.frames_at_or_after(TOPIC, 4, batch.greatest_ms, 0))
        times = [header.max_timestamp_ms for _, header in split_batches(found.raw)]
        earlier = [one for one in batches if one.greatest_ms >= batch.greatest_ms]
        assert max(times) >= batch.greatest_ms
        assert earlier[0].base_offset in [header.base_offset for _, header in split_batches(found.raw)]


def test_offsets_in_no_pack_are_a_gap_and_not_the_end(tmp_path: Path) -> None:
    batches = made([(2, 100, 0)] * 9)
    history = PackHistory()
    paths = [write(tmp_path / f"{at}.pack", 0, batches[at : at + 3]) for at in (0, 3, 6)]
    for path in paths:
        history.add(TOPIC, path)
    history.remove(paths[1])
    assert history.covered(TOPIC, 0) == [(5, 11), (17, 23)]
    read = history.read(TOPIC, 0, 6, 1 << 20, 23)
    assert read is not None
    assert b"".join(read) == b"".join(one.batch for one in batches[:3])
    assert history.read(TOPIC, 0, 12, 1 << 20, 23) is None
    assert history.read(TOPIC, 1, 5, 1 << 20, 23) is None
    history.remove(paths[0])
    history.remove(paths[2])
    assert history.covered(TOPIC, 0) == []


def test_a_gap_inside_a_pack_remains_until_another_pack_fills_it(tmp_path: Path) -> None:
    """The neighbours of a lost pack were merged, and then a pack arrived from another replica."""
    batches = made([(2, 100, 0)] * 9)
    first, end = batches[0].base_offset, batches[-1].end_offset
    history = PackHistory()
    history.add(TOPIC, write(tmp_path / "merged.pack", 0, [*batches[:3], *batches[6:]]))
    assert history.covered(TOPIC, 0) == [(5, 11), (17, 23)]
    assert [ends.tolist() for ends, _, _ in history.frames_from(TOPIC, 0, first)] == [[11], [23]]
    history.add(TOPIC, write(tmp_path / "lost.pack", 0, batches[3:6]))
    assert history.covered(TOPIC, 0) == [(first, end)]
    raw = b"".join(one.batch for one in batches)
    assert b"".join(history.read(TOPIC, 0, first, 1 << 20, end) or ()) == raw
    assert b"".join(one.raw for one in history.frames_at_or_after(TOPIC, 0, 0, first)) == raw
    assert sum(int(sizes.sum()) for _, _, sizes in history.frames_from(TOPIC, 0, first)) == len(raw)
    pieces = find_pack_pieces(history, TOPIC, 0, ALL_TIME, (first, end))
    assert (pieces.first_offsets.tolist(), pieces.end_offsets.tolist()) == ([5, 11, 17], [11, 17, 23])
