"""Merges packs of one topic into one: drops deleted and erased records, joins small frames, and compacts.

The input packs are consecutive. After a crash two may overlap, with identical batches. Large frames are copied
unchanged, and gaps between frames remain gaps.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ..errors import BatchError
from ..limits.job_buffers import scale_buffer
from ..model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from ..records.batches import BatchHeader, split_batches, time_bounds
from ..records.erasures import Erasure, ErasureList, erase_from_batches, may_overlap
from .compaction import KEYS_MAX, CompactionPolicy, StoredBatch, compact_batches
from .format import FRAME_BYTES, NEVER, FrameHeader, verify_frame
from .reader import PackFile
from .writer import FRAME_SPAN_MS, ArrivedBatch, PackFrame, build_frames

# A frame of at least this size is not joined with others.
LARGE_FRAME_BYTES: Final = FRAME_BYTES // 2


class PackRewrite(msgspec.Struct, array_like=True, frozen=True):
    """A request to merge the packs `inputs` into the file `name`. `starts` has each partition's log start offset.

    `compaction` enables log compaction, and `span_ms` is passed to `writer.build_frames`. A partition in `erased` only
    has its erased records removed, and is neither compacted nor joined.
    """

    topic_id: bytes
    name: str
    inputs: list[str]
    starts: dict[int, int]
    compaction: CompactionPolicy | None = None
    span_ms: int = FRAME_SPAN_MS
    erased: dict[int, list[Erasure]] = {}


class _InputFrame(NamedTuple):
    """An input frame, of which only the batches that reach `from_offset` are needed."""

    pack: PackFile
    row: int
    head: FrameHeader
    from_offset: int


def rewrite_packs(folder: Path, rewrite: PackRewrite, *, level: int) -> Iterator[PackFrame]:
    """Yield the frames of the merged pack. Raises DamagedPackError or OSError."""
    packs = [PackFile(folder / name) for name in rewrite.inputs]
    for partition in sorted({partition for pack in packs for partition in pack.partitions}):
        inputs = _select_frames(packs, partition, rewrite.starts.get(partition, 0))
        if erasures := rewrite.erased.get(partition):
            yield from _erase_from_frames(partition, inputs, ErasureList(erasures), level=level)
        elif rewrite.compaction is None:
            yield from _join_small_frames(partition, inputs, rewrite.span_ms, level=level)
        else:
            survivors = compact_batches(
                lambda inputs=inputs: _batches(inputs), rewrite.compaction, scale_buffer(KEYS_MAX), partition=partition
            )
            pieces = _fill_gaps(inputs, survivors)
            yield from build_frames(partition, pieces, level=level, span_ms=rewrite.span_ms)


def _select_frames(packs: Sequence[PackFile], partition: int, log_start: int) -> list[_InputFrame]:
    """Select the frames that cover a partition from its log start offset on, each offset once."""
    found = [(pack.footer.head(row), number, row) for number, pack in enumerate(packs) for row in pack.rows(partition)]
    found.sort(key=lambda one: (one[0].first_offset, one[1:]))
    inputs: list[_InputFrame] = []
    reached = log_start
    for head, number, row in found:
        if head.end_offset > reached:
            inputs.append(_InputFrame(packs[number], row, head, max(reached, head.first_offset)))
            reached = head.end_offset
    return inputs


def _join_small_frames(
    partition: int, inputs: Sequence[_InputFrame], span_ms: int, *, level: int
) -> Iterator[PackFrame]:
    for is_large, neighbours in groupby(inputs, _is_large):
        if is_large:
            yield from map(_copy_frame, neighbours)
        else:
            yield from build_frames(partition, map(_read_piece, neighbours), level=level, span_ms=span_ms)


def _erase_from_frames(
    partition: int, inputs: Sequence[_InputFrame], erasures: ErasureList, *, level: int
) -> Iterator[PackFrame]:
    """Remove erased records frame by frame, so that frames without any are copied unchanged."""
    for frame in inputs:
        is_whole = frame.from_offset == frame.head.first_offset
        if is_whole and not may_overlap(erasures.span, frame.head.least_ms, frame.head.greatest_ms):
            yield _copy_frame(frame)
            continue
        piece = _read_piece(frame)
        left = erase_from_batches(piece.batch, erasures)
        if left is not piece.batch:
            least_ms, greatest_ms = _time_bounds(left)
            piece = piece._replace(batch=left, least_ms=least_ms, greatest_ms=greatest_ms)
        elif is_whole:
            yield _copy_frame(frame)
            continue
        yield from build_frames(partition, [piece], level=level)


def _time_bounds(batches: memoryview) -> tuple[int, int]:
    """Return the timestamp bounds of batches after an erasure.

    The minimum is reported as unknown, so that readers do not assume that every offset has a record.
    """
    least_ms, greatest_ms = TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
    for at, header in split_batches(batches):
        if header.record_count and not header.is_control:
            try:
                _, newest_ms = time_bounds(batches[at : at + header.length_bytes], header)
            except BatchError:  # an unparsable batch is kept unchanged
                newest_ms = header.max_timestamp_ms
            least_ms, greatest_ms = TIMESTAMP_MS_MIN, max(greatest_ms, newest_ms)
    return least_ms, greatest_ms


def _is_large(frame: _InputFrame) -> bool:
    return frame.head.raw_bytes >= LARGE_FRAME_BYTES and frame.from_offset == frame.head.first_offset


def _copy_frame(frame: _InputFrame) -> PackFrame:
    body = frame.pack.read_stored(frame.row)
    verify_frame(frame.head, body)
    return PackFrame(frame.head, body, None)


def _read_piece(frame: _InputFrame) -> ArrivedBatch:
    """Read the needed batches of a frame as a single `ArrivedBatch`."""
    head, raw, count, first = frame.head, frame.pack.read(frame.row), frame.head.batch_count, frame.from_offset
    marker_count = max(head.marker_count, 0)
    if first > head.first_offset:
        needed = [(at, header.base_offset) for at, header in split_batches(raw) if header.last_offset >= first]
        raw = raw[needed[0][0] :] if needed else raw[:0]
        count, first = len(needed), min(first, needed[0][1]) if needed else first
        marker_count = sum(_is_marker(header) for _, header in split_batches(raw)) if marker_count else 0
    return ArrivedBatch(
        raw,
        first,
        head.end_offset,
        head.least_ms,
        head.greatest_ms,
        head.arrived_ms,
        head.compacted_ms,
        count,
        marker_count,
    )


def _is_marker(header: BatchHeader) -> bool:
    """Return whether a batch counts as a transaction marker. A restore writes those as empty one-offset batches."""
    return header.is_control or (not header.record_count and not header.last_offset_delta)


def _batches(inputs: Sequence[_InputFrame]) -> Iterator[StoredBatch]:
    for pack, row, head, from_offset in inputs:
        raw = pack.read(row)
        for at, header in split_batches(raw):
            if header.last_offset >= from_offset:
                yield StoredBatch(raw[at : at + header.length_bytes], header, head.arrived_ms, head.compacted_ms)


def _fill_gaps(inputs: Sequence[_InputFrame], survivors: Iterator[ArrivedBatch]) -> Iterator[ArrivedBatch]:
    """Extend the batches that survived compaction, adding empty ones, so that they cover all the frames' offsets."""
    following = next(survivors, None)
    for frame in inputs:
        reached, end = frame.from_offset, frame.head.end_offset
        compacted_ms = NEVER
        while following is not None and following.base_offset < end:
            yield following._replace(base_offset=min(reached, following.base_offset))
            reached, compacted_ms = following.end_offset, following.compacted_ms
            following = next(survivors, None)
        if reached < end:
            yield ArrivedBatch(
                memoryview(b""),
                reached,
                end,
                TIMESTAMP_MS_MAX,
                TIMESTAMP_MS_MIN,
                frame.head.arrived_ms,
                max(compacted_ms, 0),
                0,
            )
