"""Opens a run, which is a local file or an object in the bucket."""

# pyarrow's stubs leave much unknown; our own signatures are fully typed.
# pyright: reportUnknownMemberType=false

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, cast

import pyarrow.parquet as pq

from store.closed_files import SeekableFile

READ_AHEAD_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True)
class RunObject:
    """An uploaded run at an `s3://` location. `read(position, length)` returns exactly those bytes."""

    location: str
    size_bytes: int
    read: Callable[[int, int], bytes] = field(compare=False)

    def __str__(self) -> str:
        return self.location


RunFile = Path | RunObject


def open_parquet(run: RunFile) -> pq.ParquetFile:
    if isinstance(run, Path):
        return pq.ParquetFile(run)
    return pq.ParquetFile(cast("IO[bytes]", SeekableFile(_ReadAhead(run), run.size_bytes)), pre_buffer=False)


class _ReadAhead:
    """Implements `ClosedFile`, with one request for many column chunks. Arrow does not read concurrently from it."""

    def __init__(self, run: RunObject) -> None:
        self._run = run
        self._start = 0
        self._data = b""

    def read(self, position: int, length: int) -> bytes:
        end = min(position + length, self._run.size_bytes)
        if end > position and not self._start <= position < end <= self._start + len(self._data):
            ahead = min(max(end, position + READ_AHEAD_BYTES), self._run.size_bytes)
            self._start, self._data = position, self._run.read(position, ahead - position)
        return self._data[position - self._start : end - self._start] if end > position else b""
