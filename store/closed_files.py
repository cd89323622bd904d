"""Closed files, which never change and are read by position, from a local disk or from elsewhere."""

import io
from typing import Protocol, runtime_checkable


class ClosedFile(Protocol):
    """The bytes of an immutable file. `limits.open_files.CachedFile` implements it for a local file."""

    def read(self, position: int, length: int) -> bytes:
        """Read `length` bytes, or fewer at the end of the file. Blocks, and may be called from several threads.

        Raises WouldWaitError in non-blocking mode. An OSError means that the file is damaged, so an implementation
        raises an error of its own if the file is only unreachable.
        """
        ...


@runtime_checkable
class PrefetchableFile(ClosedFile, Protocol):
    def prefetch(self, position: int, length: int) -> None:
        """Start to fetch bytes that will be read soon. This neither blocks nor fails, and may do nothing."""
        ...


@runtime_checkable
class SparseFile(ClosedFile, Protocol):
    def read_exact(self, position: int, length: int) -> bytes:
        """Read like `read`, but fetch no surrounding bytes, because they will not be needed."""
        ...


class SeekableFile(io.RawIOBase):
    """A closed file as a Python file object, for Arrow. It is not thread-safe."""

    def __init__(self, file: ClosedFile, size_bytes: int) -> None:
        self._file = file
        self._size_bytes = size_bytes
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        self._position = offset + {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size_bytes}[whence]
        return self._position

    def read(self, size: int = -1, /) -> bytes:
        data = self._file.read(self._position, self._size_bytes if size < 0 else size)
        self._position += len(data)
        return data
