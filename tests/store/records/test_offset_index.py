import random
from collections.abc import Sequence
from itertools import pairwise
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.errors import DamagedIndexError
from store.model.events import TIMESTAMP_MS_MIN, TimeRange
from store.records import offset_index
from store.records.offset_index import CHUNK_ROWS, IndexedBatch, OffsetIndex, SegmentRead

times = st.integers(-20, 20)


@st.composite
def logs(draw: st.DrawFn) -> list[IndexedBatch]:
    """Draw the batches of a log, with occasional gaps between them and occasional new segments."""
    offset, segment, position = draw(st.integers(0, 5)), 1, 0
    batches: list[IndexedBatch] = []
    for _ in range(draw(st.integers(0, 25))):
        count, length = draw(st.integers(1, 4)), draw(st.integers(61, 70))
        least, greatest = sorted((draw(times), draw(times)))
        if draw(st.integers(0, 5)) == 0:
            segment, position = segment + 3, 0
        position += draw(st.sampled_from((0, 0, 58)))
        known = least if draw(st.booleans()) else TIMESTAMP_MS_MIN
        batches.append(IndexedBatch(offset, offset + count - 1, segment, position, length, known, greatest))
        offset += count
        position += length
    return batches


def build_index(batches: Sequence[IndexedBatch]) -> OffsetIndex:
    index = OffsetIndex()
    for at in batches:
        index.add(at.base_offset, at.last_offset, at.segment, at.position, at.length, at.greatest_ms, at.least_ms)
    return index


def contents(index: OffsetIndex) -> list[IndexedBatch]:
    return index.between(index.first_offset, index.end_offset)


@given(logs())
def test_every_offset_is_found_in_its_batch_and_no_other_is_found(batches: list[IndexedBatch]) -> None:
    index = build_index(batches)
    for offset in range(-1, (batches[-1].last_offset if batches else 0) + 3):
        expected = next((at for at in batches if at.base_offset <= offset <= at.last_offset), None)
        assert index.find(offset) == expected


@pytest.mark.usefixtures("twin")
@given(logs(), st.integers(0, 300))
def test_the_tail_is_read_only_if_it_fits_and_is_in_one_segment(batches, limit) -> None:
    index, stored = build_index(batches), memoryview(random.Random(1).randbytes(4_000))

    def read(segment, position, length):
        return stored[segment + position :][:length]

    for offset in range(index.end_offset + 2):
        tail = [at for at in batches if index.first_offset <= offset <= at.last_offset]
        joined = b"".join(read(at.segment, at.position, at.length) for at in tail)
        fits = len({at.segment for at in tail}) == 1 and len(joined) <= limit
        assert index.read_tail(offset, limit, read) == (joined if fits else None)


@given(logs(), st.integers(-1, 60), st.integers(0, 500), st.integers(0, 60))
def test_slices_are_the_whole_batches_that_fit(batches: list[IndexedBatch], offset: int, limit: int, end: int) -> None:
    reference: list[IndexedBatch] = []
    if batches and offset >= batches[0].base_offset:
        for at in batches:
            if at.last_offset < offset or at.last_offset >= end:
                continue
            if reference and sum(w.length for w in reference) + at.length > limit:
                break
            reference.append(at)
    found = build_index(batches).slices(offset, limit, end)
    bytes_found = [
        (piece.segment, byte) for piece in found for byte in range(piece.position, piece.position + piece.length)
    ]
    expected_bytes = [(at.segment, byte) for at in reference for byte in range(at.position, at.position + at.length)]
    assert bytes_found == expected_bytes
    for before, then in pairwise(found):
        assert (before.segment, before.position + before.length) != (then.segment, then.position), "not coalesced"


def test_adjacent_batches_are_coalesced_into_one_read() -> None:
    index = build_index([IndexedBatch(i, i, 1, 100 * i, 100, 0, 0) for i in range(5)])
    assert index.slices(1, 1000, 5) == [SegmentRead(1, 100, 400)]


@given(logs(), times, st.integers(0, 40))
def test_batches_at_or_after_a_time(batches: list[IndexedBatch], timestamp_ms: int, first_offset: int) -> None:
    found = list(build_index(batches).at_or_after(timestamp_ms, first_offset))
    assert found == [at for at in batches if at.last_offset >= first_offset and at.greatest_ms >= timestamp_ms]


@given(logs(), times, times)
def test_overlapping_is_every_batch_that_may_hold_the_span(
    batches: list[IndexedBatch], first_ms: int, end_ms: int
) -> None:
    found = build_index(batches).overlapping(TimeRange(first_ms=first_ms, end_ms=end_ms))
    assert found == [at for at in batches if first_ms < end_ms and at.greatest_ms >= first_ms and at.least_ms < end_ms]


@given(logs())
def test_latest_is_the_first_batch_with_the_greatest_timestamp(batches: list[IndexedBatch]) -> None:
    assert build_index(batches).find_latest() == max(batches, key=lambda at: at.greatest_ms, default=None)


@given(logs(), st.integers(0, 20), st.integers(0, 25))
def test_a_tail_holds_the_later_segments_and_can_catch_up(batches: list[IndexedBatch], segment: int, seen: int) -> None:
    before = build_index(batches[:seen])
    tail = before.tail(segment)
    whole = build_index(batches)
    tail.catch_up(whole)
    kept = [at for row, at in enumerate(batches) if at.segment >= segment or row >= seen]
    assert contents(tail) == kept
    assert tail.size_bytes == sum(at.length for at in kept)
    assert tail.find_latest() == max(kept, key=lambda at: at.greatest_ms, default=None)
    assert tail.end_offset == whole.end_offset
    assert tail.first_segment == (kept[0].segment if kept else None)
    assert tail.slices(tail.first_offset, 300, 99) == whole.slices(tail.first_offset, 300, 99)


@given(logs(), st.integers(0, 20), st.integers(0, 60))
def test_columns_are_the_batches_before_a_segment(batches: list[IndexedBatch], segment: int, offset: int) -> None:
    reference = [
        [at.segment, at.position, at.length, at.base_offset, at.last_offset + 1, at.least_ms, at.greatest_ms]
        for at in batches
        if at.segment < segment and at.last_offset >= offset
    ]
    assert build_index(batches).columns_before(segment, offset).tolist() == reference
    blocks = [block.tolist() for block in build_index(batches).iter_columns_before(segment, offset, 3)]
    assert blocks == [reference[first : first + 3] for first in range(0, len(reference), 3)]


@given(logs(), st.integers(0, 60), st.integers(1, 60))
def test_columns_between_offsets_come_in_blocks(batches: list[IndexedBatch], offset: int, count: int) -> None:
    reference = [
        [at.segment, at.position, at.length, at.base_offset, at.last_offset + 1, at.least_ms, at.greatest_ms]
        for at in batches
        if at.last_offset >= offset and at.base_offset < offset + count
    ]
    blocks = [block.tolist() for block in build_index(batches).iter_columns_between(offset, offset + count, 3)]
    assert blocks == [reference[first : first + 3] for first in range(0, len(reference), 3)]


@given(logs(), st.integers(0, 30), st.integers(0, 500))
def test_a_restored_index_behaves_like_the_original(batches: list[IndexedBatch], offset: int, limit: int) -> None:
    index = build_index(batches).tail(offset)
    again = OffsetIndex.from_snapshot(index.snapshot())
    for each in (index, again):
        each.add(each.end_offset, each.end_offset + 2, 99, 5, 70, 3, 1)
    assert contents(again) == contents(index)
    assert again.slices(offset, limit, 99) == index.slices(offset, limit, 99)
    assert (again.size_bytes, again.first_offset, len(again)) == (index.size_bytes, index.first_offset, len(index))
    assert again.find_latest() == index.find_latest()


def test_a_batch_must_begin_where_the_last_one_ends() -> None:
    index = build_index([IndexedBatch(0, 4, 1, 0, 100, 0, 0)])
    with pytest.raises(AssertionError, match="batch at 6 after 4"):
        index.add(6, 7, 1, 100, 100, 0)


def test_a_damaged_snapshot_is_rejected() -> None:
    whole = build_index([IndexedBatch(i, i, 1, 100 * i, 100, 0, 0) for i in range(5)]).snapshot()
    for cut in range(len(whole)):
        with pytest.raises(DamagedIndexError):
            OffsetIndex.from_snapshot(whole[:cut])
    with pytest.raises(DamagedIndexError):
        OffsetIndex.from_snapshot(b"\xff" + whole[1:])


def test_large_index_equals_plain_search() -> None:
    seed = 20_240_229
    source = random.Random(seed)
    batches: list[IndexedBatch] = []
    offset = 0
    for i in range(3 * CHUNK_ROWS):
        count, peak = source.randrange(1, 50), 1000 * i + source.randrange(-200_000, 200_000)
        batches.append(
            IndexedBatch(offset, offset + count - 1, 1 + i // 1000, 158 * (i % 1000), 100, peak - 1000, peak)
        )
        offset += count
    index = build_index(batches)
    for _ in range(50):
        reference, start = source.randrange(0, 3 * CHUNK_ROWS * 1000), source.choice((0, source.randrange(offset)))
        assert list(index.at_or_after(reference, start)) == [
            at for at in batches if at.last_offset >= start and at.greatest_ms >= reference
        ], seed
        span = TimeRange(first_ms=reference, end_ms=reference + 5000)
        assert index.overlapping(span) == [
            at for at in batches if at.greatest_ms >= span.first_ms and at.least_ms < span.end_ms
        ], seed
    assert len(index.snapshot()) < 12 * len(batches)


@given(batches=logs(), offset=st.integers(0, 60), limit=st.integers(0, 900), end=st.integers(0, 60))
def test_columns_are_the_batches_that_slices_join(
    batches: list[IndexedBatch], offset: int, limit: int, end: int
) -> None:
    index = build_index(batches)
    bytes_of = [
        (segment, at)
        for segment, positions, lengths in index.columns(offset, limit, end)
        for position, length in zip(positions, lengths, strict=True)
        for at in range(position, position + length)
    ]
    assert bytes_of == [
        (segment, at)
        for segment, position, length in index.slices(offset, limit, end)
        for at in range(position, position + length)
    ]


@given(batches=logs(), offset=st.integers(0, 60), end=st.integers(0, 60))
def test_the_size_from_an_offset_on_is_that_of_an_unlimited_read(
    batches: list[IndexedBatch], offset: int, end: int
) -> None:
    index = build_index(batches)
    assert index.size_from(offset, end) == sum(one.length for one in index.slices(offset, 1 << 40, end))


@pytest.mark.parametrize("segment", [0, 1, 2])
@pytest.mark.parametrize("count", [CHUNK_ROWS - 1, CHUNK_ROWS, 2 * CHUNK_ROWS + 7])
def test_a_snapshot_of_several_chunks_restores_every_row(count: int, segment: int) -> None:
    index = build_index([IndexedBatch(i, i, i // 5000, 100 * i, 100, i % 7, i % 11) for i in range(count)]).tail(
        segment
    )
    again = OffsetIndex.from_snapshot(index.snapshot())
    assert contents(again) == contents(index)
    for each in (index, again):
        for _ in range(CHUNK_ROWS):
            each.add(each.end_offset, each.end_offset, 99, 5, 70, 3, 1)
    assert contents(OffsetIndex.from_snapshot(again.snapshot())) == contents(index)
    assert again.snapshot() == index.snapshot()


@given(logs())
def test_a_snapshot_packs_only_what_has_grown(batches: list[IndexedBatch]) -> None:
    index = OffsetIndex()
    for count, at in enumerate(batches, 1):
        index.add(at.base_offset, at.last_offset, at.segment, at.position, at.length, at.greatest_ms, at.least_ms)
        saved = index.snapshot()
        assert saved == build_index(batches[:count]).snapshot()
        with patch.object(offset_index, "compress", side_effect=AssertionError("packed again")):
            assert index.snapshot() == OffsetIndex.from_snapshot(saved).snapshot() == saved
