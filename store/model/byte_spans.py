"""A column of byte strings stored as ranges of one buffer, so that keys and values are copied only when needed."""

from collections.abc import Sequence
from itertools import accumulate
from typing import NamedTuple

import numpy as np

from .. import kernel
from .blocks import BoolArray, Int64Array


class Spans(NamedTuple):
    """Row i is `data[starts[i] : ends[i]]`, or null where both are -1."""

    data: bytes | memoryview
    starts: Int64Array
    ends: Int64Array

    def to_list(self) -> list[bytes | None]:
        if kernel.compiled is not None:
            starts, ends = np.ascontiguousarray(self.starts, np.int64), np.ascontiguousarray(self.ends, np.int64)
            return kernel.compiled.split(self.data, starts, ends)
        underlying = self.data.obj if isinstance(self.data, memoryview) else self.data
        data = underlying if isinstance(underlying, bytes) and len(underlying) == len(self.data) else bytes(self.data)
        ranges = zip(self.starts.tolist(), self.ends.tolist(), strict=True)
        return [None if start < 0 else data[start:end] for start, end in ranges]

    def to_bytes(self) -> bytes:
        """Concatenate the bytes of all non-null rows."""
        if kernel.compiled is not None:
            return kernel.compiled.join(*self)
        data = memoryview(self.data)
        ranges = zip(self.starts.tolist(), self.ends.tolist(), strict=True)
        return b"".join([data[start:end] for start, end in ranges if start >= 0])

    def find_text(self, text: bytes) -> BoolArray:
        """Return a mask of the rows that contain a non-empty text. A long text can take quadratic time."""
        if kernel.compiled is not None:
            return np.frombuffer(kernel.compiled.find_text(*self, text), np.bool_)
        return np.array([text in (one or b"") for one in self.to_list()], np.bool_)

    def compact(self) -> "Spans":
        """Copy the rows, none of which may be null, into a buffer that has nothing else."""
        sizes = self.ends - self.starts
        ends = sizes.cumsum()
        return Spans(self.to_bytes(), ends - sizes, ends)


def make_spans(pieces: Sequence[bytes | None]) -> Spans:
    lengths = [0 if piece is None else len(piece) for piece in pieces]
    edges = np.fromiter(accumulate(lengths, initial=0), np.int64, len(pieces) + 1)
    starts, ends = edges[:-1].copy(), edges[1:].copy()
    is_null = np.fromiter((piece is None for piece in pieces), np.bool_, len(pieces))
    starts[is_null] = ends[is_null] = -1
    return Spans(b"".join(piece for piece in pieces if piece), starts, ends)


def concat_spans(parts: Sequence[Spans]) -> Spans:
    """Concatenate the rows of several `Spans` into one with a single buffer. A single part is not copied."""
    if len(parts) == 1:
        return parts[0]
    starts, ends = [np.empty(0, np.int64)], [np.empty(0, np.int64)]
    first = 0
    for part in parts:
        shift = np.where(part.starts < 0, 0, first)
        starts.append(part.starts + shift)
        ends.append(part.ends + shift)
        first += len(part.data)
    return Spans(b"".join(part.data for part in parts), np.concatenate(starts), np.concatenate(ends))
