"""Writes packs: groups batches into frames, and renames the file only when it is complete and durable."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, NamedTuple, Self

import numpy as np
from crc32c import crc32c

from oscompat.files import sync_file

from ..model.blocks import Int64Array
from .format import (
    DEFAULT_LEVEL,
    FILE_HEAD,
    FILE_MAGIC,
    FORMAT,
    FRAME_BYTES,
    FRAME_HEAD_BYTES,
    NEVER,
    FrameHeader,
    PackFooter,
    compress_frame,
)

# Retention deletes entire frames, so one recent record must not keep a day of a low-traffic topic alive.
FRAME_SPAN_MS: Final = 3_600_000


class PackFrame(NamedTuple):
    """A frame ready to write. `raw_crc` covers its uncompressed batches, to verify them when they are read back.

    It is None for a frame that is copied from another pack. That was verified when it was first written, so the CRC of
    its stored bytes is enough.
    """

    head: FrameHeader
    body: bytes
    raw_crc: int | None


class ArrivedBatch(NamedTuple):
    """A batch as produced, with its metadata from the log's index, because its own bytes may be damaged.

    Offsets are half-open. `least_ms` is exact or TIMESTAMP_MS_MIN, and is above `greatest_ms` for a transaction marker.
    `arrived_ms` uses the log's clock, and `compacted_ms` is as in `FrameHeader`. If it comes from a pack, it may hold
    several batches, or none if all were removed.
    """

    batch: memoryview
    base_offset: int
    end_offset: int
    least_ms: int
    greatest_ms: int
    arrived_ms: int
    compacted_ms: int = NEVER
    batch_count: int = 1
    marker_count: int = 0


def build_frames(
    partition: int, batches: Iterable[ArrivedBatch], *, level: int = DEFAULT_LEVEL, span_ms: int = FRAME_SPAN_MS
) -> Iterator[PackFrame]:
    """Group a partition's batches into frames, in offset order.

    `level` is the zstd level, or 0 for no compression. `span_ms` limits the range of arrival times in one frame.
    """
    gathered: list[ArrivedBatch] = []
    size, compacted_ms = 0, NEVER
    for batch in batches:
        if gathered and (
            size + len(batch.batch) > FRAME_BYTES
            or batch.arrived_ms - gathered[0].arrived_ms > span_ms
            or batch.base_offset != gathered[-1].end_offset
            or not _can_share_frame(batch.compacted_ms, compacted_ms)
        ):
            yield build_frame(partition, gathered, level=level)
            gathered, size, compacted_ms = [], 0, NEVER
        gathered.append(batch)
        size += len(batch.batch)
        compacted_ms = max(compacted_ms, batch.compacted_ms)
    if gathered:
        yield build_frame(partition, gathered, level=level)


def find_frame_edges(
    lengths: Int64Array, base_offsets: Int64Array, end_offsets: Int64Array, arrived_ms: Int64Array
) -> Int64Array:
    """Apply the rules of `build_frames` to the columns of uncompacted batches. Return 0 and each frame's end row."""
    totals: Int64Array = np.append(0, lengths.cumsum())
    follows_gap = np.append(False, base_offsets[1:] != end_offsets[:-1])
    edges = [0]
    first = 0
    while first < len(lengths):
        limit_bytes = int(totals[first]) + FRAME_BYTES
        end = max(first + 1, int(totals.searchsorted(limit_bytes, "right")) - 1)
        others = slice(first + 1, end)
        begins_frame = follows_gap[others] | (arrived_ms[others] > arrived_ms[first] + FRAME_SPAN_MS)
        if begins_frame.any():
            end = first + 1 + int(begins_frame.argmax())
        edges.append(end)
        first = end
    return np.array(edges, np.int64)


def _can_share_frame(left_ms: int, right_ms: int) -> bool:
    """Return whether batches with these compaction times may share a frame. 0 (no tombstones) goes with any."""
    return left_ms == right_ms or min(left_ms, right_ms) == 0


def build_frame(partition: int, batches: Sequence[ArrivedBatch], *, level: int) -> PackFrame:
    raw = batches[0].batch if len(batches) == 1 else b"".join(one.batch for one in batches)
    codec, body = compress_frame(raw, level)
    head = FrameHeader(
        partition=partition,
        first_offset=batches[0].base_offset,
        end_offset=batches[-1].end_offset,
        least_ms=min(one.least_ms for one in batches),
        greatest_ms=max(one.greatest_ms for one in batches),
        arrived_ms=max(one.arrived_ms for one in batches),
        batch_count=sum(one.batch_count for one in batches),
        raw_bytes=len(raw),
        codec=int(codec),
        stored_bytes=len(body),
        stored_crc=crc32c(body),
        compacted_ms=max(one.compacted_ms for one in batches),
        marker_count=sum(one.marker_count for one in batches) or NEVER,
    )
    return PackFrame(head, body, crc32c(raw))


class PackWriter:
    """Writes one pack. Leaving the `with` block without calling `finish` removes the temporary file.

    The caller must sync the directory, so that one sync can cover many files.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._new = path.with_name(path.name + ".new")
        self._file = self._new.open("wb")
        self._file.write(FILE_HEAD.pack(FILE_MAGIC, FORMAT))
        self._end = FILE_HEAD.size
        self._positions: list[int] = []
        self._heads: list[FrameHeader] = []

    def add(self, frame: PackFrame) -> None:
        """Append a frame. Frames must be added in order of partition and offset."""
        head, body, _ = frame
        last = self._heads[-1] if self._heads else None
        is_in_order = last is None or (last.partition, last.end_offset) <= (head.partition, head.first_offset)
        assert is_in_order, f"{head} after {last}"
        self._file.write(head.pack())
        self._file.write(body)
        self._positions.append(self._end)
        self._heads.append(head)
        self._end += FRAME_HEAD_BYTES + len(body)

    def finish(self) -> int:
        """Write the footer, fsync the file, rename it to its final name, and return its size."""
        footer = PackFooter.of(self._positions, self._heads).pack()
        self._file.write(footer)
        self._file.flush()
        sync_file(self._file.fileno())
        self._file.close()
        self._new.rename(self._path)
        return self._end + len(footer)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._file.close()
        self._new.unlink(missing_ok=True)
