"""Reads the frames of a pack file by partition, offset and time, from any thread.

The file is opened for each read, so a replaced or expired pack is gone for the next read, and no reader holds thousands
of file descriptors.
"""

import errno
import mmap
import os
from bisect import bisect_right
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from ..closed_files import ClosedFile
from ..errors import DamagedPackError, UnreadablePackError
from .format import (
    FILE_HEAD,
    FILE_MAGIC,
    FORMAT,
    FRAME_HEAD_BYTES,
    TAIL,
    PackFooter,
    decompress_frame,
    footer_bytes,
    scan_frames,
)


class PackFile:
    """A reader for one pack, which keeps only the footer in memory.

    `is_recovered` is set if the file header is damaged, or if the footer was damaged and was rebuilt from the frame
    headers.
    """

    def __init__(self, path: Path, remote: tuple[ClosedFile, int] | None = None) -> None:
        """Load the pack's footer, rebuilding it if necessary. Raises DamagedPackError or OSError.

        With `remote`, a file and its size, `path` only names the pack, and a damaged footer is not rebuilt.
        """
        self.path = path
        self._remote, self.size_bytes = remote or (None, path.stat().st_size)
        has_magic = remote is not None or self._bytes(0, FILE_HEAD.size) == FILE_HEAD.pack(FILE_MAGIC, FORMAT)
        self.is_recovered = not has_magic
        try:
            self.footer = self._footer()
        except UnreadablePackError:
            # Do not rebuild through mmap: touching an unreadable page would kill the process.
            raise
        except DamagedPackError as error:
            if remote is not None:
                raise
            if not has_magic:
                raise DamagedPackError(f"{path.name} is not a pack: {error}") from error
            with path.open("rb") as file:
                found = list(scan_frames(memoryview(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))))
            if not found:
                raise DamagedPackError(
                    f"Pack {path.name} has neither a valid footer nor any frames: {error}"
                ) from error
            self.footer = PackFooter.of([at for at, _ in found], [head for _, head in found])
            self.is_recovered = True
        # The rows of a partition are adjacent and in offset order.
        partitions = self.footer.column("partition")
        self._numbers, self._begins = np.unique(partitions, return_index=True)
        self._ends = np.append(self._begins[1:], len(partitions))

    @property
    def partitions(self) -> list[int]:
        return self._numbers.tolist()

    def rows(self, partition: int) -> range:
        """Return the footer rows of a partition's frames, in offset order."""
        at = int(np.searchsorted(self._numbers, partition))
        if at == len(self._numbers) or self._numbers[at] != partition:
            return range(0)
        return range(int(self._begins[at]), int(self._ends[at]))

    def find_row(self, partition: int, offset: int) -> int | None:
        """Return the footer row of the frame that covers an offset, or None."""
        rows = self.rows(partition)
        firsts, ends = self.footer.column("first_offset"), self.footer.column("end_offset")
        row = bisect_right(firsts, offset, rows.start, rows.stop) - 1
        return row if row >= rows.start and offset < ends[row] else None

    def rows_at_or_after(self, partition: int, timestamp_ms: int, first_offset: int = 0) -> Iterator[int]:
        """Yield the rows of frames that end after `first_offset` and reach `timestamp_ms`, in offset order."""
        rows = self.rows(partition)
        greatest, ends = self.footer.column("greatest_ms"), self.footer.column("end_offset")
        for row in rows:
            if greatest[row] >= timestamp_ms and ends[row] > first_offset:
                yield row

    def read(self, row: int) -> memoryview:
        """Read, verify and decompress the batches of a frame. Raises DamagedPackError or OSError."""
        return decompress_frame(self.footer.head(row), self.read_stored(row))

    def read_stored(self, row: int) -> bytes:
        """Read a frame's body as stored, without verifying it. Raises UnreadablePackError or OSError."""
        return self._bytes(int(self.footer.positions[row]) + FRAME_HEAD_BYTES, self.footer.head(row).stored_bytes)

    def has_intact_header(self, row: int) -> bool:
        """Return whether a frame's header matches its copy in the footer. Raises UnreadablePackError or OSError."""
        return self._bytes(int(self.footer.positions[row]), FRAME_HEAD_BYTES) == self.footer.head(row).pack()

    def _footer(self) -> PackFooter:
        tail = self._bytes(max(0, self.size_bytes - TAIL.size), TAIL.size)
        length = footer_bytes(tail, self.size_bytes)
        return PackFooter.unpack(tail, self._bytes(self.size_bytes - TAIL.size - length, length))

    def _bytes(self, position: int, length: int) -> bytes:
        if self._remote is not None:
            return self._remote.read(position, length)
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            parts: list[bytes] = []
            while length and (part := os.pread(descriptor, length, position)):
                parts.append(part)
                position, length = position + len(part), length - len(part)
            return b"".join(parts)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            raise UnreadablePackError(f"{self.path.name}: cannot read byte {position} from disk: {error}") from error
        finally:
            os.close(descriptor)
