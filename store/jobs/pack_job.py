"""Job that writes a range of a shard's log into one pack per topic, and merges packs (`packs.rewrite`).

The log has the batches of all topics in arrival order, and this job groups them by partition. Every batch is checked,
and every frame is read back and compared with the log's data, because the pack will soon be this node's only copy. A
damaged batch is copied unchanged and reported, so that bit rot cannot block log truncation; another replica has an
intact copy.

Memory: one block of rows, one read (`file_ranges`) and one frame, however many batches there are. Only the job itself
grows with their number, by a few bytes for each.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise
from pathlib import Path
from typing import Final, Self

import msgspec
import numpy as np
from crc32c import crc32c

from ..encoding.int_columns import pack_columns, unpack_columns
from ..errors import BatchError, DamagedPackError, DamagedRunError, PackError
from ..limits.open_files import CachedFile
from ..model.blocks import BoolArray, Int64Array
from ..model.byte_spans import Spans
from ..packs.format import DEFAULT_LEVEL, verify_frame
from ..packs.reader import PackFile
from ..packs.rewrite import PackRewrite, rewrite_packs
from ..packs.writer import ArrivedBatch, PackFrame, PackWriter, build_frame, build_frames, find_frame_edges
from ..records.batch_lists import list_batches
from ..records.batches import check_crc, read_header
from ..runs.writer import make_folder, sync_folder
from .base import WorkerJob
from .file_ranges import count_next_read, read_ranges

ROW: Final = ("segment", "position", "length", "base_offset", "end_offset", "least_ms", "greatest_ms", "arrived_ms")
SEGMENT, POSITION, LENGTH, BASE_OFFSET, END_OFFSET, LEAST_MS, GREATEST_MS, ARRIVED_MS = range(len(ROW))
BLOCK_ROWS: Final = 32_768
# Reading in bulk has a fixed cost for each partition and frame, which only many small batches repay.
BULK_BATCHES_MIN: Final = 128
BULK_BATCH_BYTES_MAX: Final = 4096


class RowBlock(msgspec.Struct, array_like=True, frozen=True):
    """At most BLOCK_ROWS batches, as packed columns named by `ROW`."""

    count: int
    columns: bytes

    @classmethod
    def of(cls, rows: Int64Array) -> Self:
        return cls(len(rows), pack_columns(rows))

    def unpack(self) -> Int64Array:
        """Return the matrix with one row per batch. Raises DamagedRunError."""
        return unpack_columns(self.columns, (self.count, len(ROW)))


class PartitionRows(msgspec.Struct, array_like=True, frozen=True):
    """The locations of a partition's batches in the log, in offset order."""

    partition: int
    blocks: list[RowBlock]

    @classmethod
    def of(cls, partition: int, rows: Sequence[tuple[int, ...]] | Int64Array) -> Self:
        matrix = np.asarray(rows, np.int64).reshape(len(rows), len(ROW))
        return cls(partition, [RowBlock.of(matrix[at : at + BLOCK_ROWS]) for at in range(0, len(rows), BLOCK_ROWS)])


class TopicToPack(msgspec.Struct, array_like=True, frozen=True):
    """The batches to write to the pack file `name` for one topic, in ascending partition order."""

    topic_id: bytes
    name: str
    parts: list[PartitionRows]


class PackJob(WorkerJob, frozen=True, kw_only=True):
    """A job that writes packs. `segments` maps log segment numbers to paths; `level` is the zstd level or 0.

    `rewrites` run after the packs of `topics` are written, and may use those as input.
    """

    folder: str
    segments: dict[int, str]
    topics: list[TopicToPack]
    level: int = DEFAULT_LEVEL
    rewrites: list[PackRewrite] = msgspec.field(default_factory=list[PackRewrite])


class WrittenPack(msgspec.Struct, array_like=True, frozen=True):
    """A pack that a job wrote. `damaged` lists (partition, base offset) of batches that were damaged in the log."""

    topic_id: bytes
    name: str
    size_bytes: int
    damaged: list[tuple[int, int]]


def run(job: PackJob) -> list[WrittenPack]:
    """Write the job's packs durably. Raises PackError; finished packs then remain until a retry overwrites them."""
    folder = Path(job.folder)
    try:
        make_folder(folder)
        with _SegmentReader(job.segments) as log:
            written = [_pack(folder, topic, log, level=job.level) for topic in job.topics]
        for one in job.rewrites:
            size_bytes = _write(folder / one.name, rewrite_packs(folder, one, level=job.level))
            written.append(WrittenPack(one.topic_id, one.name, size_bytes, []))
        sync_folder(folder)
    except (DamagedPackError, DamagedRunError, OSError) as error:
        raise PackError(str(error)) from error
    return written


def _pack(folder: Path, topic: TopicToPack, log: "_SegmentReader", *, level: int) -> WrittenPack:
    damaged: list[tuple[int, int]] = []
    pack_frames = chain.from_iterable(_build_frames(part, log, damaged, level=level) for part in topic.parts)
    size_bytes = _write(folder / topic.name, pack_frames)
    return WrittenPack(topic.topic_id, topic.name, size_bytes, damaged)


def _build_frames(
    part: PartitionRows, log: "_SegmentReader", damaged: list[tuple[int, int]], *, level: int
) -> Iterator[PackFrame]:
    """Yield a partition's frames, which are the same whether its batches are read in bulk or one at a time."""
    if not part.blocks:
        return
    first_rows = part.blocks[0].unpack()
    blocks = chain([first_rows], (block.unpack() for block in part.blocks[1:]))
    if len(first_rows) >= BULK_BATCHES_MIN and first_rows[:, LENGTH].mean() <= BULK_BATCH_BYTES_MAX:
        for piece in log.read_frames(part.partition, blocks, damaged):
            yield build_frame(part.partition, [piece], level=level)
    else:
        yield from build_frames(part.partition, log.read_batches(part.partition, blocks, damaged), level=level)


def _write(path: Path, pack_frames: Iterable[PackFrame]) -> int:
    """Write frames to a durable pack, verify it by reading it back, and return its size."""
    crcs: list[int | None] = []
    with PackWriter(path) as writer:
        for frame in pack_frames:
            writer.add(frame)
            crcs.append(frame.raw_crc)
        size_bytes = writer.finish()
    _verify(path, crcs)
    return size_bytes


def _verify(path: Path, crcs: list[int | None]) -> None:
    """Verify a pack's frames against their CRCs. On a mismatch, delete the file and raise PackError."""
    try:
        pack = PackFile(path)
        is_whole = not pack.is_recovered and len(pack.footer.heads) == len(crcs)
        is_same = is_whole and all(_is_frame_intact(pack, row, raw_crc) for row, raw_crc in enumerate(crcs))
    except DamagedPackError:
        is_same = False
    if not is_same:
        path.unlink()
        raise PackError(f"Pack {path.name} failed verification: the data read back differs from what was written.")


def _is_frame_intact(pack: PackFile, row: int, raw_crc: int | None) -> bool:
    """Check one frame. Raises DamagedPackError."""
    if raw_crc is not None:
        return crc32c(pack.read(row)) == raw_crc
    verify_frame(pack.footer.head(row), pack.read_stored(row))
    return True


def _iter_whole_frames(blocks: Iterable[Int64Array]) -> Iterator[tuple[Int64Array, Int64Array]]:
    """Yield a partition's rows in matrices of whole frames, with 0 and the row at which each of their frames ends."""
    rest = np.empty((0, len(ROW)), np.int64)
    for block in blocks:
        rows = np.concatenate([rest, block])
        edges = find_frame_edges(rows[:, LENGTH], rows[:, BASE_OFFSET], rows[:, END_OFFSET], rows[:, ARRIVED_MS])
        # The last frame may continue in the next block.
        rest = rows[edges[-2] :]
        yield rows[: edges[-2]], edges[:-1]
    yield rest, np.array([0, len(rest)], np.int64)


def _is_intact(batch: memoryview, base_offset: int) -> bool:
    try:
        header = read_header(batch)
        check_crc(batch, header)
    except BatchError:
        return False
    return (header.base_offset, header.length_bytes) == (base_offset, len(batch))


def _find_damaged(rows: Int64Array, spans: Spans) -> Int64Array:
    """Return the base offsets of the batches that `_is_intact` would reject."""
    batches = list_batches(spans)
    sources = batches.column("span")
    has_length: BoolArray = batches.column("length_bytes") == rows[sources, LENGTH]
    has_offset: BoolArray = batches.column("base_offset") == rows[sources, BASE_OFFSET]
    return np.delete(rows[:, BASE_OFFSET], sources[has_length & has_offset])


def _describe_frame(rows: Int64Array, raw: memoryview) -> ArrivedBatch:
    """Describe a frame's batches by their rows, because their own bytes may be damaged."""
    return ArrivedBatch(
        raw,
        int(rows[0, BASE_OFFSET]),
        int(rows[-1, END_OFFSET]),
        int(rows[:, LEAST_MS].min()),
        int(rows[:, GREATEST_MS].max()),
        int(rows[:, ARRIVED_MS].max()),
        batch_count=len(rows),
        marker_count=int(np.count_nonzero(rows[:, LEAST_MS] > rows[:, GREATEST_MS])),
    )


def _make_truncation_error(segment: int, end: int) -> PackError:
    return PackError(f"Log segment {segment} is truncated: it ends before byte {end}.")


class _SegmentReader:
    """The segments of a job, read through the cache of `limits.open_files`."""

    def __init__(self, paths: dict[int, str]) -> None:
        self._files = {segment: CachedFile(Path(path)) for segment, path in paths.items()}

    def read_batches(
        self, partition: int, blocks: Iterable[Int64Array], damaged: list[tuple[int, int]]
    ) -> Iterator[ArrivedBatch]:
        """Yield a partition's batches, adding damaged ones to `damaged`. Raises PackError or OSError."""
        rows = chain.from_iterable(block.tolist() for block in blocks)
        for segment, position, length, base_offset, end_offset, least_ms, greatest_ms, arrived_ms in rows:
            batch = memoryview(self._files[segment].read(position, length))
            if len(batch) != length:
                raise _make_truncation_error(segment, position + length)
            if not _is_intact(batch, base_offset):
                damaged.append((partition, base_offset))
            marker_count = int(least_ms > greatest_ms)
            yield ArrivedBatch(
                batch, base_offset, end_offset, least_ms, greatest_ms, arrived_ms, marker_count=marker_count
            )

    def read_frames(
        self, partition: int, blocks: Iterable[Int64Array], damaged: list[tuple[int, int]]
    ) -> Iterator[ArrivedBatch]:
        """Read as `read_batches` does, but in bulk, and yield all batches of a frame as one piece."""
        for rows, edges in _iter_whole_frames(blocks):
            frame = 0
            while frame < len(edges) - 1:
                # Read the frames that fit into one read, and at least one.
                first = int(edges[frame])
                limit = first + count_next_read(rows[first:, LENGTH])
                end_frame = max(frame + 1, int(edges.searchsorted(limit, "right")) - 1)
                group = rows[first : edges[end_frame]]
                spans = self._read_spans(group)
                damaged.extend((partition, offset) for offset in _find_damaged(group, spans).tolist())
                for start, end in pairwise((edges[frame : end_frame + 1] - first).tolist()):
                    raw = Spans(spans.data, spans.starts[start:end], spans.ends[start:end]).to_bytes()
                    yield _describe_frame(group[start:end], memoryview(raw))
                frame = end_frame

    def _read_spans(self, rows: Int64Array) -> Spans:
        spans = read_ranges(self._files, rows[:, SEGMENT], rows[:, POSITION], rows[:, LENGTH])
        truncated = rows[spans.ends - spans.starts != rows[:, LENGTH]]
        if len(truncated):
            segment, position, length, *_ = truncated[0].tolist()
            raise _make_truncation_error(segment, position + length)
        return spans

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._files.clear()
