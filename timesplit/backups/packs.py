"""Writing and reading of the pack files that hold a topic's record batches in a backup."""

from bisect import bisect_right
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from store.errors import DamagedPackError
from store.packs.format import (
    FILE_HEAD,
    FILE_MAGIC,
    FORMAT,
    FRAME_HEAD_BYTES,
    NEVER,
    FrameHeader,
    PackFooter,
    decompress_frame,
)
from store.packs.reader import PackFile
from store.packs.writer import ArrivedBatch, PackFrame, build_frames
from store.records.batches import (
    split_batches,
)
from store.records.raw_batches import RawBatch, trim_batch

from .errors import DamagedBackupError
from .layout import PACK_SUFFIX, SavedFile, TopicFolder, compute_digest, parse_pack_label, verify_files
from .storage import CHUNK_BYTES, BackupStorage, StoredFile

# A pack is built in memory, and an interrupted backup resumes after its last complete one.
PACK_BYTES_MAX: Final = 64 << 20
PACK_FRAMES_MAX: Final = 8_192
FOOTERS_MAX: Final = 32
# A restore reads all partitions of a topic in turns, so they share this much read-ahead.
READ_AHEAD_BYTES: Final = 64 << 20


class _PackBuilder:
    def __init__(self) -> None:
        self._content = bytearray(FILE_HEAD.pack(FILE_MAGIC, FORMAT))
        self._positions: list[int] = []
        self._heads: list[FrameHeader] = []

    @property
    def is_full(self) -> bool:
        return len(self._content) >= PACK_BYTES_MAX or len(self._heads) >= PACK_FRAMES_MAX

    def add(self, frame: PackFrame) -> None:
        self._positions.append(len(self._content))
        self._heads.append(frame.head)
        self._content += frame.head.pack()
        self._content += frame.body

    def write(self, add_file: Callable[[memoryview, str | None, str], SavedFile], label: str | None) -> SavedFile:
        self._content += PackFooter.of(self._positions, self._heads).pack()
        saved, last = add_file(memoryview(self._content), label, PACK_SUFFIX), self._heads[-1]
        return msgspec.structs.replace(saved, last_frame=(last.partition, last.end_offset))


def write_packs(folder: TopicFolder, frames: Iterator[PackFrame], label: str | None) -> Iterator[SavedFile]:
    """Write frames, ordered by partition and offset, into packs. Yield each pack once it is complete and durable."""
    frame = next(frames, None)
    while frame is not None:
        builder = _PackBuilder()
        while frame is not None and not builder.is_full:
            builder.add(frame)
            frame = next(frames, None)
        yield builder.write(folder.add if label else folder.add_or_reuse, label)


def rewrite_pack(folder: TopicFolder, file: SavedFile, change: Callable[[int, RawBatch], RawBatch | None]) -> SavedFile:
    """Return a copy of a pack with changed batches, or the same file if `change(partition, batch)` changes none.

    Raises: DamagedBackupError, OSError.
    """
    stored = _open_complete(folder, file)
    frames = _read_frames(stored)
    if all(change(head.partition, one) is one for head, batches in frames for one in batches):
        return file
    builder = _PackBuilder()
    for head, batches in _read_frames(stored):
        kept = [changed for one in batches if (changed := change(head.partition, one)) is not None]
        content = memoryview(b"".join(one.content for one in kept))
        greatest_ms = max((one.header.max_timestamp_ms for one in kept), default=head.least_ms)
        whole = ArrivedBatch(
            content, head.first_offset, head.end_offset, head.least_ms, greatest_ms, NEVER, batch_count=len(kept)
        )
        builder.add(next(build_frames(head.partition, [whole])))
    # Without an erasure count, the copy is never mistaken for new records of an interrupted backup.
    saved = builder.write(folder.add, parse_pack_label(file.name)[0] or None)
    return msgspec.structs.replace(saved, original=file.original or file.name)


def _read_frames(file: StoredFile) -> Iterator[tuple[FrameHeader, list[RawBatch]]]:
    pack = _open_pack(file)
    rows = range(len(pack.footer.positions))
    reader = _FrameReader(file, pack, rows, CHUNK_BYTES)
    return ((pack.footer.head(row), reader.read_batches(row)) for row in rows)


def try_append_pack(
    file: StoredFile, ends: Mapping[int, int], first_offsets: Sequence[int]
) -> tuple[SavedFile, dict[int, int]] | None:
    """Return a pack's manifest entry and the end offsets after it, or None if it is corrupt or not contiguous.

    `ends` has the end offsets of the partitions saved so far; any other partition must begin by its first offset. Reads
    the entire file.
    """
    found, last_frame = dict(ends), None
    try:
        pack = _open_pack(file)
        for partition in pack.partitions:
            rows = pack.rows(partition)
            if partition >= len(first_offsets):
                return None
            begin = min(pack.footer.head(rows.start).first_offset, first_offsets[partition])
            reader = _FrameReader(file, pack, rows, CHUNK_BYTES)
            for row in rows:
                head = pack.footer.head(row)
                if found.get(partition, begin) != head.first_offset:
                    return None
                reader.read(row)
                found[partition] = head.end_offset
            last_frame = partition, found[partition]
        return SavedFile(file.name, file.size_bytes, compute_digest(file.iter_chunks()), last_frame), found
    except DamagedBackupError, OSError:
        return None


def is_pack_needed(folder: TopicFolder, file: SavedFile, first_offsets: Sequence[int]) -> bool:
    """Return whether a pack reaches beyond the first offset of any partition. Raises: DamagedBackupError, OSError."""
    is_present = folder.sizes.get(file.name) == file.bytes
    if is_present and file.last_frame is not None and file.last_frame[1] > first_offsets[file.last_frame[0]]:
        return True
    pack = _open_pack(_open_complete(folder, file))
    return any(pack.footer.head(pack.rows(one)[-1]).end_offset > first_offsets[one] for one in pack.partitions)


def _open_complete(folder: TopicFolder, file: SavedFile) -> StoredFile:
    """Raise DamagedBackupError for a missing or truncated pack. A listing alone may lack recent files."""
    if folder.sizes.get(file.name) != file.bytes and (fault := next(verify_files(folder.storage, [file]), None)):
        raise DamagedBackupError(fault)
    return file.open(folder.storage)


class _Span(NamedTuple):
    """The offsets that one pack has of a partition."""

    first_offset: int
    end_offset: int
    file: SavedFile


class _FrameReader:
    """Reads consecutive frames of a pack, about `window_bytes` at a time, because a bucket responds slowly."""

    def __init__(self, file: StoredFile, pack: PackFile, rows: range, window_bytes: int) -> None:
        self.file = file
        self.footer = pack.footer
        self.rows = rows
        self._window_bytes = window_bytes
        self._window, self._position = b"", 0

    def read(self, row: int) -> memoryview:
        """Return the verified batches of a frame. Raises: DamagedBackupError, OSError."""
        first, end = self._locate(row)
        if first < self._position or end > self._position + len(self._window):
            ahead = min(first + self._window_bytes, self._locate(self.rows[-1])[1])
            self._window, self._position = self.file.read(first, max(end, ahead) - first), first
        with _report_damage(self.file):
            return decompress_frame(self.footer.head(row), self._window[first - self._position : end - self._position])

    def read_batches(self, row: int) -> list[RawBatch]:
        raw = self.read(row)
        return [RawBatch(raw[at : at + header.length_bytes], header) for at, header in split_batches(raw)]

    def _locate(self, row: int) -> tuple[int, int]:
        first = int(self.footer.positions[row]) + FRAME_HEAD_BYTES
        return first, first + self.footer.head(row).stored_bytes


class PackedTopic:
    """The packs of one topic, which hold each partition's batches in offset order. Few footers stay in memory."""

    def __init__(self, storage: BackupStorage, files: Sequence[SavedFile]) -> None:
        """Read the footers. Raises: DamagedBackupError, OSError."""
        self._storage = storage
        self._open = lru_cache(FOOTERS_MAX)(_open_pack)
        self._spans: dict[int, list[_Span]] = {}
        self._readers: dict[int, _FrameReader] = {}
        for file in files:
            pack = self._open(file.open(storage))
            for partition in pack.partitions:
                rows = pack.rows(partition)
                span = _Span(pack.footer.head(rows[0]).first_offset, pack.footer.head(rows[-1]).end_offset, file)
                self._spans.setdefault(partition, []).append(span)

    def batches(self, partition: int, first_offset: int, end_offset: int) -> Iterator[RawBatch]:
        """Yield a partition's batches, cut to [first_offset, end_offset). Raises: DamagedBackupError, OSError."""
        spans = self._spans.get(partition, [])
        for at in range(bisect_right(spans, first_offset, key=lambda one: one.end_offset), len(spans)):
            if spans[at].first_offset >= end_offset:
                return
            reader = self._open_reader(partition, spans[at].file.open(self._storage))
            rows, footer = reader.rows, reader.footer
            for row in range(bisect_right(footer.column("end_offset"), first_offset, rows.start, rows.stop), rows.stop):
                if footer.head(row).first_offset >= end_offset:
                    return
                for batch in reader.read_batches(row):
                    yield from trim_batch(batch, first_offset, end_offset)

    def first_offset(self, partition: int, first_offset: int, end_offset: int) -> int:
        """Return the offset of the first saved record in the range, or `end_offset` if there is none."""
        found = next(self.batches(partition, first_offset, end_offset), None)
        return end_offset if found is None else found.header.base_offset

    def _open_reader(self, partition: int, file: StoredFile) -> _FrameReader:
        if (reader := self._readers.get(partition)) is None or reader.file != file:
            pack, window_bytes = self._open(file), min(CHUNK_BYTES, READ_AHEAD_BYTES // len(self._spans))
            reader = self._readers[partition] = _FrameReader(file, pack, pack.rows(partition), window_bytes)
        return reader


def _open_pack(file: StoredFile) -> PackFile:
    with _report_damage(file):
        return PackFile(Path(file.name), (file, file.size_bytes))


@contextmanager
def _report_damage(file: StoredFile) -> Generator[None]:
    try:
        yield
    except DamagedPackError as error:
        raise DamagedBackupError(f"{file.storage.locate(file.name)}: {error}") from error
