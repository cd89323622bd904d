"""The format of a run's series copy, which has its attributes a second time, ordered by the value of an index.

A *series* is the events with one value. Its *id* is that number, or the CRC-32 of that string. Strings with the same id
share a series, which is harmless because readers still apply their conditions.

- A *section* is a range of row groups. It has a `SeriesDirectory` for each index whose copy is worth its space.
- A *piece* is a part of one series in a section, in event order.
- A *frame* is the unit of reading. It has one piece, or the pieces of several short series, by ascending id.

Each column is stored as one to three *streams* of int64. A frame has each piece's first value of each stream, and the
differences to the following values, with one *plane* for each byte of a difference. Arithmetic wraps at 64 bits.

Frames, directories and the list of sections are msgpack under zstd, followed by a CRC-32. They are stored between the
Bloom filters and the ledger's pages, and only the manifest refers to them. Positions count from the copy's start.
"""

from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple, TypeVar
from zlib import crc32

import msgspec
import numpy as np
from numpy.typing import NDArray

from ..encoding.compression import Compression, compress, decompress
from ..errors import DamagedRunError, StoreError
from ..model.blocks import Column, Int64Array
from ..model.summaries import Value
from .format import FOOTER_BYTES_MAX, key_to_str

CRC_BYTES: Final = 4
# A directory has each frame's first and last id, first and last timestamp, number of events, position and length.
FRAME_FIELD_COUNT: Final = 7

Extent = tuple[int, int]
"""A position and a length."""
T = TypeVar("T")


class SeriesSection(msgspec.Struct, array_like=True, frozen=True, gc=False):
    first_ms: int
    last_ms: int
    row_count: int
    groups: tuple[int, int]
    directories: dict[str, Extent]


class StreamLayout(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A difference is `bias` plus the little-endian number in the stream's planes, of which there may be none."""

    number: int
    first_plane: int
    plane_count: int
    bias: int


class ColumnLayout(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A string column has codes into the frame's dictionary with the number `dictionary`.

    A double with a `scale` is its value divided by that, with the bits in `errors` flipped (in reversed byte order,
    which keeps the sign of -0.0 small). The values of other doubles are their bits.
    """

    dtype: str
    values: StreamLayout
    nulls: StreamLayout | None = None
    dictionary: int | None = None
    scale: int = 0
    errors: StreamLayout | None = None


class SeriesDirectory(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """`frames` is a packed matrix. `omitted_ids` are the series that are so frequent that they have no copy."""

    columns: dict[str, ColumnLayout]
    plane_count: int
    omitted_ids: list[int]
    frame_count: int
    frames: bytes


class SeriesFrame(NamedTuple):
    """`ids` and `counts` have an entry for each piece, and `firsts` has such a row for each stream."""

    ids: list[int]
    counts: list[int]
    firsts: Int64Array
    planes: NDArray[np.uint8]
    dictionaries: list[list[bytes]]

    def pack(self) -> bytes:
        firsts = self.firsts.astype("<i8", copy=False).tobytes()
        return pack_checked((self.ids, self.counts, firsts, self.planes.tobytes(), self.dictionaries))

    @staticmethod
    def unpack(packed: bytes) -> "SeriesFrame":
        ids, counts, firsts, planes, dictionaries = unpack_checked(packed, _FRAME)
        matrix = np.frombuffer(planes, np.uint8).reshape(-1, sum(counts))
        return SeriesFrame(ids, counts, np.frombuffer(firsts, "<i8").reshape(-1, len(ids)), matrix, dictionaries)

    def select(self, piece: int) -> "SeriesFrame":
        start, at = sum(self.counts[:piece]), slice(piece, piece + 1)
        planes = self.planes[:, start : start + self.counts[piece]]
        return SeriesFrame(self.ids[at], self.counts[at], self.firsts[:, at], planes, self.dictionaries)

    def decode(self, layout: ColumnLayout) -> Column:
        values = self._decode_stream(layout.values)
        is_null = None if layout.nulls is None else self._decode_stream(layout.nulls) != 0
        if layout.errors is not None:
            values = (values / layout.scale).view(np.int64) ^ self._decode_stream(layout.errors).byteswap()
        return Column(
            values.view(np.float64) if layout.dtype == "float64" else values.astype(layout.dtype, copy=False),
            is_null if is_null is not None and is_null.any() else None,
            None if layout.dictionary is None else [*map(key_to_str, self.dictionaries[layout.dictionary])],
        )

    def _decode_stream(self, stream: StreamLayout) -> Int64Array:
        firsts, planes = self.firsts[stream.number], self.planes
        if not stream.plane_count and not stream.bias:
            return firsts.repeat(self.counts)
        values = planes[stream.first_plane].astype("<i8") if stream.plane_count else np.zeros(planes.shape[1], "<i8")
        cells = values.view(np.uint8)
        for byte in range(1, stream.plane_count):
            cells[byte::8] = planes[stream.first_plane + byte]
        values += stream.bias
        values[0] = firsts[0]
        np.add.accumulate(values, out=values)
        if len(firsts) > 1:
            values += (firsts - values[[0, *accumulate(self.counts[:-1])]]).repeat(self.counts)
        return values


_FRAME: Final = msgspec.msgpack.Decoder(tuple[list[int], list[int], bytes, bytes, list[list[bytes]]])
SECTIONS: Final = msgspec.msgpack.Decoder(list[SeriesSection])
DIRECTORY: Final = msgspec.msgpack.Decoder(SeriesDirectory)


def compute_ids(values: Sequence[Value]) -> list[int]:
    """Return the series ids of values of one type. Adding 0.0 makes the two zeros equal."""
    if values and isinstance(values[0], float):
        return (np.array(values) + 0.0).view(np.int64).tolist()
    return [crc32(one.encode("utf-8", "surrogatepass")) if isinstance(one, str) else int(one) for one in values]


def pack_checked(value: object) -> bytes:
    packed = compress(Compression.ZSTD, msgspec.msgpack.encode(value), is_fast=True)
    return packed + crc32(packed).to_bytes(CRC_BYTES, "little")


def unpack_checked(packed: bytes, decoder: "msgspec.msgpack.Decoder[T]") -> T:
    """Decode the output of `pack_checked`. Raises DamagedRunError."""
    content = packed[:-CRC_BYTES]
    if crc32(content).to_bytes(CRC_BYTES, "little") != packed[-CRC_BYTES:]:
        raise DamagedRunError("A part of the series copy does not match its CRC.")
    try:
        return decoder.decode(decompress(Compression.ZSTD, content, FOOTER_BYTES_MAX))
    except (StoreError, msgspec.DecodeError) as error:
        raise DamagedRunError(f"A part of the series copy cannot be decoded: {error}") from error
