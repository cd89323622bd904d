"""The packs of a directory, presented to readers as each partition's history by offset and by time.

One owner adds and removes packs, and any thread may read. A reader uses a partition's spans as of the start of its
read. If a pack was removed since, the read raises FileNotFoundError, and a retry finds the replacement.
"""

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import pairwise
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple

import numpy as np

from ..errors import BatchError, DamagedPackError
from ..limits.lru_cache import BytesCache
from ..model.blocks import Int64Array
from ..model.events import TIMESTAMP_MS_MIN
from ..records.batches import HEADER_BYTES, split_batches
from .format import FRAME_HEAD_BYTES, NEVER, FrameHeader, PackFooter, verify_frame
from .reader import PackFile

CACHE_BYTES_MAX: Final = 64 << 20
# The estimated memory of a footer row, and of a batch's offset and position.
ROW_BYTES: Final = 128
BATCH_BYTES: Final = 16
OFFSET_END: Final = (1 << 63) - 1

Partition = tuple[bytes, int]


class PackSpan(NamedTuple):
    """A gapless, half-open offset range of one partition in one pack. `raw_bytes` is its size as produced.

    Records below `compacted_end` may have been removed by compaction; 0 means none were. `least_ms` is TIMESTAMP_MS_MIN
    if it is unknown. `arrived_ms` is the latest arrival time.
    """

    first_offset: int
    end_offset: int
    greatest_ms: int
    raw_bytes: int
    path: Path
    compacted_end: int = 0
    least_ms: int = TIMESTAMP_MS_MIN
    arrived_ms: int = 0

    @property
    def newest_ms(self) -> int:
        """The time from which the span's age counts."""
        return max(self.greatest_ms, self.arrived_ms)

    def estimate_bytes(self, first_offset: int, end_offset: int) -> int:
        """Interpolate the size, as produced, of the span's part in an offset range."""
        count = min(self.end_offset, end_offset) - max(self.first_offset, first_offset)
        return self.raw_bytes * max(count, 0) // (self.end_offset - self.first_offset)


class FrameLocation(NamedTuple):
    """The location of a frame's body. Batches that end below `from_offset` are also in the previous frame."""

    path: Path
    position: int
    head: FrameHeader
    from_offset: int


class PackCache:
    """LRU caches of pack footers and decompressed frames, which several `PackHistory` objects may share."""

    def __init__(self, bytes_max: int = CACHE_BYTES_MAX) -> None:
        self.packs = BytesCache[Path, PackFile](bytes_max // 2)
        self.frames = BytesCache[tuple[Path, int], OpenFrame](bytes_max // 2)


class PackedBatches(list[memoryview]):
    """The result of a read. `may_have_empty_batches` is set if one of its frames has a batch without records."""

    may_have_empty_batches = False


class OpenFrame(NamedTuple):
    """A decompressed frame: its concatenated batches, and the last offset and byte position of each."""

    raw: memoryview
    last_offsets: Int64Array
    positions: Int64Array
    has_empty_batch: bool

    def batches(self, offset: int, bytes_max: int, end_offset: int) -> tuple[memoryview, bool]:
        """Return the batches from `offset` up to `end_offset` that fit in `bytes_max`, and whether all did fit.

        The result starts with the batch that contains or follows `offset`, even if that is larger than `bytes_max`.
        """
        first, end = self.last_offsets.searchsorted([offset, end_offset]).tolist()
        if first >= end:
            return self.raw[:0], True
        begin = int(self.positions[first])
        fitting = int(self.positions.searchsorted(begin + bytes_max, "right")) - 1
        stop = max(first + 1, min(end, fitting))
        return self.raw[begin : int(self.positions[stop])], stop == end


class PackIndex(ABC):
    """Reads packs by partition, offset and time, wherever they are stored."""

    def __init__(self, cache: PackCache | None = None) -> None:
        self.cache = cache or PackCache()

    @abstractmethod
    def spans(self, topic_id: bytes, partition: int) -> Sequence[PackSpan]:
        """Return a partition's spans in offset order. Two may overlap, with identical batches."""

    @abstractmethod
    def _load(self, path: Path) -> PackFile: ...

    @abstractmethod
    def _report_damage(self, path: Path) -> AbstractContextManager[None]:
        """Handle a DamagedPackError or BatchError of the `with` block, and raise the error for the reader."""

    def footer(self, path: Path) -> PackFooter:
        """Return a pack's footer. Raises DamagedPackError or OSError."""
        return self._open(path).footer

    def covered(self, topic_id: bytes, partition: int) -> list[tuple[int, int]]:
        """Return the half-open offset ranges that packs hold of a partition, merging those that touch."""
        ranges: list[tuple[int, int]] = []
        for span in self.spans(topic_id, partition):
            if ranges and span.first_offset <= ranges[-1][1]:
                ranges[-1] = ranges[-1][0], max(ranges[-1][1], span.end_offset)
            else:
                ranges.append((span.first_offset, span.end_offset))
        return ranges

    def find_covered_end(self, topic_id: bytes, partition: int, offset: int) -> int:
        """Return the first offset at or after `offset` that no pack covers."""
        for first, covered_end in self.covered(topic_id, partition):
            if first <= offset:
                offset = max(offset, covered_end)
        return offset

    def read(
        self, topic_id: bytes, partition: int, offset: int, bytes_max: int, end_offset: int
    ) -> PackedBatches | None:
        """Read complete batches, from the one that contains or follows `offset` up to a gap or `end_offset`.

        The result has about `bytes_max` bytes, but at least one batch if there is any. Return None if no pack covers
        `offset`. Raises DamagedPackError or OSError.
        """
        found = PackedBatches()
        at, left = offset, bytes_max
        while at < end_offset and left > 0:
            if (location := self._frame_at(topic_id, partition, at)) is None:
                return None if at == offset else found
            path, row, frame_end = location
            try:
                frame = self._frame(path, row)
            except DamagedPackError:
                if found:
                    break
                raise
            batches, is_all = frame.batches(at, left, end_offset)
            if found and len(batches) > left:
                break
            if len(batches):
                found.append(batches)
                found.may_have_empty_batches |= frame.has_empty_batch
                left -= len(batches)
            if not is_all:
                break
            at = frame_end
        return found

    def frames_at_or_after(
        self, topic_id: bytes, partition: int, timestamp_ms: int, first_offset: int, end_offset: int = OFFSET_END
    ) -> Iterator[OpenFrame]:
        """Yield the frames that reach both `timestamp_ms` and `first_offset`, in offset order.

        Spans from `end_offset` on are skipped. Raises DamagedPackError or OSError.
        """
        done = first_offset
        for span in self.spans(topic_id, partition):
            if span.greatest_ms < timestamp_ms or span.end_offset <= done or span.first_offset >= end_offset:
                continue
            pack = self._open(span.path)
            ends = pack.footer.column("end_offset")
            for row in pack.rows_at_or_after(partition, timestamp_ms, done):
                if ends[row] > span.end_offset:
                    break
                yield self._frame(span.path, row)
            done = span.end_offset

    def locate_frames(
        self, topic_id: bytes, partition: int, first_offset: int, end_offset: int
    ) -> Iterator[FrameLocation]:
        """Yield the locations of the frames that cover [first_offset, end_offset), stopping at a gap.

        Raises DamagedPackError or OSError.
        """
        at = first_offset
        while at < end_offset and (location := self._frame_at(topic_id, partition, at)) is not None:
            path, row, frame_end = location
            footer = self._open(path).footer
            yield FrameLocation(path, int(footer.positions[row]) + FRAME_HEAD_BYTES, footer.head(row), at)
            at = frame_end

    def read_stored(self, frame: FrameLocation) -> bytes:
        """Read and verify a frame's body without decompressing it. Raises DamagedPackError or OSError."""
        pack = self._open(frame.path)
        with self._report_damage(frame.path):
            body = pack.read_stored(int(pack.footer.positions.searchsorted(frame.position - FRAME_HEAD_BYTES)))
            verify_frame(frame.head, body)
        return body

    def frames_from(self, topic_id: bytes, partition: int, offset: int) -> Iterator[tuple[Int64Array, ...]]:
        """Yield, for each span, arrays that describe a partition's frames that end after `offset`.

        The arrays have each frame's end offset, the later of its newest timestamp and arrival time, and its size as
        produced. Raises DamagedPackError or OSError.
        """
        for span in self.spans(topic_id, partition):
            if span.end_offset <= offset:
                continue
            pack = self._open(span.path)
            rows = pack.rows(partition)
            here = slice(rows.start, rows.stop)
            ends, greatest, arrived, raw = (
                pack.footer.column(name)[here] for name in ("end_offset", "greatest_ms", "arrived_ms", "raw_bytes")
            )
            left = (ends > offset) & (ends <= span.end_offset)
            yield ends[left], np.maximum(greatest, arrived)[left], raw[left]
            offset = span.end_offset

    def greatest_from(
        self, topic_id: bytes, partition: int, offset: int, end_offset: int = OFFSET_END
    ) -> tuple[memoryview | None, int | None]:
        """Return the batches of the frame that straddles `offset`, and the maximum timestamp of all later frames.

        Either is None if there is no such frame. Spans from `end_offset` on are skipped. Raises
        DamagedPackError or OSError.
        """
        cut: memoryview | None = None
        greatest: list[int] = []
        for span in self.spans(topic_id, partition):
            if span.first_offset >= end_offset:
                break
            if span.first_offset >= offset:
                greatest.append(span.greatest_ms)
            elif span.end_offset > offset:
                pack = self._open(span.path)
                for row in pack.rows(partition):
                    head = pack.footer.head(row)
                    if head.first_offset >= offset:
                        greatest.append(head.greatest_ms)
                    elif head.end_offset > offset:
                        cut = self._frame(span.path, row).raw
        return cut, max(greatest, default=None)

    def _frame_at(self, topic_id: bytes, partition: int, offset: int) -> tuple[Path, int, int] | None:
        """Return the pack path, footer row and end offset of the frame that covers an offset, or None."""
        spans = self.spans(topic_id, partition)
        for span in reversed(spans[: bisect_right(spans, offset, key=_first_offset)]):
            if offset < span.end_offset:
                pack = self._open(span.path)
                row = pack.find_row(partition, offset)
                if row is not None:
                    return span.path, row, pack.footer.head(row).end_offset
        return None

    def _open(self, path: Path) -> PackFile:
        pack = self.cache.packs.get(path)
        if pack is None:
            with self._report_damage(path):
                pack = self._load(path)
            self.cache.packs.put(path, pack, ROW_BYTES * len(pack.footer.heads))
        return pack

    def _frame(self, path: Path, row: int) -> OpenFrame:
        frame = self.cache.frames.get((path, row))
        if frame is None:
            pack = self._open(path)
            with self._report_damage(path):
                raw = pack.read(row)
                found = [(header.last_offset, position) for position, header in split_batches(raw)]
            last_offsets, positions = np.array(found, np.int64).reshape(len(found), 2).T
            positions = np.append(positions, len(raw))
            has_empty_batch = HEADER_BYTES in np.diff(positions)
            frame = OpenFrame(raw, np.ascontiguousarray(last_offsets), positions, has_empty_batch)
            self.cache.frames.put((path, row), frame, len(raw) + BATCH_BYTES * len(found))
        return frame


class PackHistory(PackIndex):
    """Indexes and reads the packs of one directory by partition.

    `suspects` collects the packs that a reader found damaged. The code that repairs them removes them from it.
    """

    def __init__(self, cache: PackCache | None = None) -> None:
        super().__init__(cache)
        self._spans: dict[Partition, tuple[PackSpan, ...]] = {}
        self._partitions: dict[Path, list[Partition]] = {}
        self._sizes: dict[Path, int] = {}
        self._compacted: dict[Partition, int] = {}
        self._lock = Lock()
        self.suspects: set[Path] = set()

    def add(self, topic_id: bytes, path: Path) -> None:
        """Make a pack visible to readers. Raises DamagedPackError or OSError."""
        self.replace(topic_id, (), (path,))

    def remove(self, path: Path) -> None:
        """Remove a pack from the index. Readers that already have its spans may still try to open it."""
        self.replace(b"", (path,), ())

    def replace(self, topic_id: bytes, old: Sequence[Path], new: Sequence[Path]) -> bool:
        """Replace packs in the index, so that a partition's readers see either the old packs or the new ones.

        Return False, and change nothing, if an old pack is no longer indexed. Raises DamagedPackError or OSError.
        """
        packs = [self._open(path) for path in new]
        with self._lock:
            if any(path not in self._partitions for path in old):
                return False
            changed = {key for path in old for key in self._partitions.pop(path)}
            for path in old:
                del self._sizes[path]
                self._forget(path)
            added: dict[Partition, list[PackSpan]] = {}
            for pack in packs:
                keys = self._partitions[pack.path] = [(topic_id, partition) for partition in pack.partitions]
                self._sizes[pack.path] = pack.size_bytes
                for key in keys:
                    added.setdefault(key, []).extend(make_spans(pack, key[1]))
            for key in changed | added.keys():
                left = [span for span in self._spans.get(key, ()) if span.path not in old]
                if spans := tuple(sorted([*left, *added.get(key, ())])):
                    self._spans[key] = spans
                    self._compacted[key] = max(span.compacted_end for span in spans)
                else:
                    del self._spans[key], self._compacted[key]
        return True

    def _forget(self, path: Path) -> None:
        self.cache.packs.remove_if(lambda opened: opened == path)
        self.cache.frames.remove_if(lambda frame: frame[0] == path)

    def compacted_end(self, topic_id: bytes, partition: int) -> int:
        """Return the offset below which a partition is compacted. The log may still have the removed records."""
        return self._compacted.get((topic_id, partition), 0)

    def find_superseding_end(self, topic_id: bytes, partition: int) -> int:
        """Return an offset above every record that has made compaction remove another, which any packed one can do."""
        spans = self._spans.get((topic_id, partition), ())
        return max((span.end_offset for span in spans), default=0) if self.compacted_end(topic_id, partition) else 0

    def files(self) -> list[tuple[Path, int]]:
        """Return the path and size in bytes of every pack."""
        return list(self._sizes.items())

    def ends(self, path: Path) -> list[tuple[Partition, int]]:
        """Return the partition and end offset of each gapless range in a pack."""
        return [
            (key, span.end_offset) for key in self._partitions[path] for span in self._spans[key] if span.path == path
        ]

    def ranges(self, path: Path) -> list[tuple[Partition, int, int]]:
        """Return the partition, first offset and end offset of each gapless range in a pack."""
        return [(key, span.first_offset, span.end_offset) for key, span in self.list_pack_spans(path)]

    def list_pack_spans(self, path: Path) -> list[tuple[Partition, PackSpan]]:
        """Return the spans of a pack, or none if it has been removed."""
        keys = self._partitions.get(path, ())
        return [(key, span) for key in keys for span in self._spans.get(key, ()) if span.path == path]

    def spans(self, topic_id: bytes, partition: int) -> Sequence[PackSpan]:
        return self._spans.get((topic_id, partition), ())

    def _load(self, path: Path) -> PackFile:
        return PackFile(path)

    @contextmanager
    def _report_damage(self, path: Path) -> Generator[None]:
        """Add the pack to `suspects` if the `with` block finds it damaged, and raise DamagedPackError."""
        try:
            yield
        except DamagedPackError:
            self.suspects.add(path)
            raise
        except BatchError as error:
            self.suspects.add(path)
            raise DamagedPackError(f"{path.name}: {error}") from error


def make_spans(pack: PackFile, partition: int) -> list[PackSpan]:
    """Split a pack's frames of one partition into gapless spans. A pack merged across a gap has several."""
    rows, column = pack.rows(partition), pack.footer.column
    firsts, ends = (column(name)[rows.start : rows.stop] for name in ("first_offset", "end_offset"))
    gap_ends = (np.flatnonzero(firsts[1:] != ends[:-1]) + 1 + rows.start).tolist()
    return [_make_span(pack, slice(*one)) for one in pairwise([rows.start, *gap_ends, rows.stop])]


def _make_span(pack: PackFile, rows: slice) -> PackSpan:
    column = pack.footer.column
    is_compacted = column("compacted_ms")[rows] != NEVER
    return PackSpan(
        int(column("first_offset")[rows][0]),
        int(column("end_offset")[rows][-1]),
        int(column("greatest_ms")[rows].max()),
        int(column("raw_bytes")[rows].sum()),
        pack.path,
        int(column("end_offset")[rows][is_compacted].max(initial=0)),
        int(column("least_ms")[rows].min()),
        int(column("arrived_ms")[rows].max()),
    )


def _first_offset(span: PackSpan) -> int:
    return span.first_offset
