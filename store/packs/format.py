"""The file format of a pack: one topic's record batches as produced, ordered by partition and offset.

    magic, format | frames | footer | format, frame count, footer length, footer CRC, magic

A frame is a header followed by complete batches of one partition. The header describes the frame fully, so a frame can
be transferred alone and a lost footer can be rebuilt. The footer repeats the headers as columns, for lookups without
scanning the file. Numbers are little-endian, and CRCs are CRC-32C.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, Self

import numpy as np
from crc32c import crc32c

from ..encoding.compression import Compression, compress, decompress
from ..encoding.int_columns import pack_columns, unpack_columns
from ..errors import BatchError, DamagedPackError, DamagedRunError
from ..model.blocks import Int64Array

Buffer = bytes | bytearray | memoryview

FORMAT: Final = 1
FILE_HEAD: Final = struct.Struct("<4sI")
FILE_MAGIC: Final = b"TSPK"
TAIL: Final = struct.Struct("<IIII4s")
TAIL_MAGIC: Final = b"KPST"
FRAME_MAGIC: Final = b"TSPF"

# The target size of a frame, which is how much must be read and decompressed to get one record.
FRAME_BYTES: Final = 256 << 10
# A single batch may be larger than the target. This is Kafka's request size limit plus a margin.
FRAME_BYTES_MAX: Final = 256 << 20
FRAMES_MAX: Final = 1 << 24
# Compression is used only if it reaches this ratio, because producers often have compressed already.
COMPRESSION_RATIO_MAX: Final = 0.95
# zstd levels. Level 3 takes up to twice the time of level 2. It makes long text about 6% smaller, and JSON no smaller.
DEFAULT_LEVEL: Final = 2
FAST_LEVEL: Final = 1

NEVER: Final = -1


class FrameHeader(NamedTuple):
    """The header of a frame. Offsets are half-open, and a frame emptied by compaction still covers its range.

    `arrived_ms` is the latest arrival time by the log's clock. `compacted_ms` is when compaction first retained the
    frame's tombstones. `marker_count` is the number of transaction markers, or NEVER if there are none.
    """

    partition: int
    first_offset: int
    end_offset: int
    least_ms: int
    greatest_ms: int
    arrived_ms: int
    batch_count: int
    raw_bytes: int
    codec: int
    stored_bytes: int
    stored_crc: int
    compacted_ms: int = NEVER
    marker_count: int = NEVER
    spare_1: int = NEVER
    spare_2: int = NEVER

    def pack(self) -> bytes:
        fields = _FIELDS.pack(*self)
        return FRAME_MAGIC + _CRC.pack(crc32c(fields)) + fields

    @classmethod
    def unpack(cls, data: Buffer, position: int = 0) -> Self:
        """Parse and verify the frame header at `position`. Raises DamagedPackError."""
        fields = memoryview(data)[position + len(FRAME_MAGIC) + _CRC.size : position + FRAME_HEAD_BYTES]
        if len(fields) < _FIELDS.size or data[position : position + len(FRAME_MAGIC)] != FRAME_MAGIC:
            raise DamagedPackError(f"There is no frame header at byte {position}.")
        if crc32c(fields) != _CRC.unpack_from(data, position + len(FRAME_MAGIC))[0]:
            raise DamagedPackError(f"The frame header at byte {position} is damaged.")
        head = cls(*_FIELDS.unpack(fields))
        if not (0 <= head.stored_bytes <= FRAME_BYTES_MAX and 0 <= head.raw_bytes <= FRAME_BYTES_MAX):
            raise DamagedPackError(
                f"A frame has an invalid size: {head.stored_bytes} bytes stored, {head.raw_bytes} decompressed."
            )
        return head


_FIELDS = struct.Struct(f"<{len(FrameHeader._fields)}q")
_CRC = struct.Struct("<I")
FRAME_HEAD_BYTES: Final = len(FRAME_MAGIC) + _CRC.size + _FIELDS.size


def compress_frame(raw: Buffer, level: int = DEFAULT_LEVEL) -> tuple[Compression, bytes]:
    """Compress a frame's batches with zstd if that saves enough, and return (codec, body). Level 0 disables it."""
    if level and len(raw):
        packed = compress(Compression.ZSTD, raw, level)
        if len(packed) <= COMPRESSION_RATIO_MAX * len(raw):
            return Compression.ZSTD, packed
    return Compression.NONE, bytes(raw)


def verify_frame(head: FrameHeader, body: Buffer) -> None:
    """Raise DamagedPackError unless a frame's body has the size and the CRC in its header."""
    if len(body) != head.stored_bytes or crc32c(body) != head.stored_crc:
        raise DamagedPackError(
            f"The frame with offsets {head.first_offset} to {head.end_offset - 1} of partition {head.partition} is"
            " damaged."
        )


def decompress_frame(head: FrameHeader, body: Buffer) -> memoryview:
    """Verify and decompress a frame's body, and return its batches. Raises DamagedPackError."""
    verify_frame(head, body)
    try:
        raw = memoryview(decompress(Compression(head.codec), body, head.raw_bytes))
    except (BatchError, ValueError) as error:
        raise DamagedPackError(f"Cannot decompress a frame: {error}") from error
    if len(raw) != head.raw_bytes:
        raise DamagedPackError(f"A frame decompresses to {len(raw)} bytes instead of {head.raw_bytes}.")
    return raw


class PackFooter(NamedTuple):
    """A pack's index of frames: the file position and the header of each, one row per frame."""

    positions: Int64Array
    heads: Int64Array

    def head(self, row: int) -> FrameHeader:
        return FrameHeader(*self.heads[row].tolist())

    def column(self, name: str) -> Int64Array:
        return self.heads[:, FrameHeader._fields.index(name)]

    def pack(self) -> bytes:
        """Serialize the footer, followed by the fixed-size tail of the file."""
        packed = pack_columns(np.column_stack([self.positions, self.heads]))
        return packed + TAIL.pack(FORMAT, len(self.positions), len(packed), crc32c(packed), TAIL_MAGIC)

    @classmethod
    def of(cls, positions: Sequence[int], heads: Sequence[FrameHeader]) -> Self:
        rows = np.array(heads, np.int64).reshape(len(heads), len(FrameHeader._fields))
        return cls(np.array(positions, np.int64), rows)

    @classmethod
    def unpack(cls, tail: Buffer, packed: Buffer) -> Self:
        """Decode a footer from the file's tail and the `footer_bytes` bytes before it. Raises DamagedPackError."""
        _, count, _, crc, _ = TAIL.unpack(tail)
        if crc32c(packed) != crc:
            raise DamagedPackError("The pack's footer is damaged.")
        try:
            rows = unpack_columns(bytes(packed), (count, 1 + len(FrameHeader._fields)))
        except DamagedRunError as error:
            raise DamagedPackError(f"Cannot decode the pack's footer: {error}") from error
        return cls(rows[:, 0], rows[:, 1:])


def footer_bytes(tail: Buffer, file_bytes: int) -> int:
    """Validate a pack's tail, and return the length of the footer before it. Raises DamagedPackError."""
    if len(tail) != TAIL.size:
        raise DamagedPackError(f"The file is too short for a pack: {file_bytes} bytes.")
    version, count, length, _, magic = TAIL.unpack(tail)
    if magic != TAIL_MAGIC or length > file_bytes - TAIL.size - FILE_HEAD.size or count > FRAMES_MAX:
        raise DamagedPackError("The pack has no footer.")
    if version != FORMAT:
        raise DamagedPackError(f"The pack has format {version}, but this release supports only format {FORMAT}.")
    return length


def scan_frames(data: Buffer) -> Iterator[tuple[int, FrameHeader]]:
    """Yield (position, header) for each frame of a pack file, until the footer or a damaged header."""
    position = FILE_HEAD.size
    while True:
        try:
            head = FrameHeader.unpack(data, position)
        except DamagedPackError:
            return
        yield position, head
        position += FRAME_HEAD_BYTES + head.stored_bytes
