r"""Kafka's compression codecs (gzip, snappy, lz4, zstd), with a limit on the decompressed size.

The codec is in bits 0-2 of a v2 record batch's attributes. gzip, lz4 and zstd use their standard frame formats. Snappy
has two forms: raw, and the Java client's xerial stream (the magic `\x82SNAPPY\0`, int32 version, int32 compatible
version, then blocks of int32 length and raw snappy). Both are read, and the xerial form is written, as in Java. Lz4
frames are written with independent blocks, because Java reads no others (KIP-57).

A size that a header claims is only a first guess, and never causes an allocation beyond the caller's limit. The decoder
writes into a fixed-size buffer, and is retried with a larger one, up to the limit, if that fills up. The codecs release
the GIL, so a thread can decompress while the event loop runs.
"""

import gzip
import io
import struct
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import IntEnum
from typing import Final

import cramjam
import numpy as np

from ..errors import CorruptBatchError, InflatedTooLargeError, InvalidRecordError

Buffer = bytes | bytearray | memoryview

XERIAL_MAGIC: Final = b"\x82SNAPPY\x00"
XERIAL_HEADER: Final = XERIAL_MAGIC + struct.pack(">ii", 1, 1)
XERIAL_BLOCK_BYTES: Final = 32 * 1024
GUESS_RATIO: Final = 8
GUESS_BYTES_MIN: Final = 4 * 1024
MEASURED_PIECE_BYTES: Final = 1 << 20
ZSTD_MAGIC: Final = 0xFD2FB528
LZ4_MAGIC: Final = b"\x04\x22\x4d\x18"
LZ4_INDEPENDENT: Final = 0x20  # a bit in the flags byte, which follows the magic
# Kafka's clients write this frame header: independent blocks of up to 64 KiB, without sizes or checksums.
LZ4_PLAIN_HEADER: Final = LZ4_MAGIC + b"\x60\x40\x82"
LZ4_BLOCK_BYTES_MAX: Final = 64 * 1024
WHOLE_BYTES_MAX: Final = 8 << 20
WINDOW_BYTES_MIN: Final = 8 << 20  # every zstd decoder must accept windows up to this size (RFC 8878)

_INT32 = struct.Struct(">i")


class Compression(IntEnum):
    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


def compress(codec: Compression, data: Buffer, zstd_level: int = 3, *, is_fast: bool = False) -> bytes:
    """Compress data. `is_fast` selects levels that are 2 to 6 times as fast, for up to a quarter more size."""
    match codec:
        case Compression.NONE:
            return bytes(data)
        case Compression.GZIP:
            return bytes(cramjam.gzip.compress(data, 2 if is_fast else None))
        case Compression.SNAPPY:
            return _compress_xerial(memoryview(data))
        case Compression.LZ4:
            frame = cramjam.lz4.Compressor(level=1 if is_fast else None, block_linked=False)
            frame.compress(data)
            return bytes(frame.finish())
        case Compression.ZSTD:
            return bytes(cramjam.zstd.compress(data, 1 if is_fast else zstd_level))


def decompress(codec: Compression, data: Buffer, limit_bytes: int) -> Buffer:
    """Decompress data to at most `limit_bytes` bytes. With codec `NONE`, return `data` itself.

    Raises CorruptBatchError or InflatedTooLargeError.
    """
    match codec:
        case Compression.NONE:
            return data
        case Compression.SNAPPY:
            return _decompress_snappy(memoryview(data), limit_bytes)
        case Compression.LZ4:
            return _try_single_block(data, limit_bytes) or _decompress_frames(codec, data, limit_bytes)
        case Compression.GZIP | Compression.ZSTD:
            return _decompress_frames(codec, data, limit_bytes)


def inflated_size(codec: Compression, data: Buffer, limit_bytes: int) -> int:
    """Measure the decompressed size without keeping the output, and stop as soon as it exceeds `limit_bytes`.

    Damaged data is measured up to the damage, which `decompress` then reports.
    """
    size = 0
    with suppress(CorruptBatchError, cramjam.DecompressionError, OSError, EOFError, zlib.error):
        for piece_size in _piece_sizes(codec, memoryview(data)):
            size += piece_size
            if size > limit_bytes:
                break
    return size


def iter_decompressed(codec: Compression, data: Buffer) -> Iterator[memoryview]:
    """Yield the decompressed data in pieces of at most 1 MiB. Raises CorruptBatchError.

    At most `WHOLE_BYTES_MAX` are in memory at once, or one snappy block if that is larger.
    """
    try:
        for block in _iter_blocks(codec, memoryview(data)):
            for start in range(0, len(block), MEASURED_PIECE_BYTES):
                yield memoryview(block)[start : start + MEASURED_PIECE_BYTES]
    except (OSError, EOFError, zlib.error) as error:
        raise CorruptBatchError(f"Cannot decompress {codec.name.lower()} data: {error}") from error


def _iter_blocks(codec: Compression, data: memoryview) -> Iterable[Buffer]:
    if codec is Compression.SNAPPY:
        return (_decompress_snappy(block, 64 * len(block)) for block in _snappy_blocks(data))
    # The streaming decoders need pyarrow, which takes more memory than this.
    with suppress(InflatedTooLargeError):
        return [decompress(codec, data, WHOLE_BYTES_MAX)]
    return _stream_frames(codec, data)


def _piece_sizes(codec: Compression, data: memoryview) -> Iterator[int]:
    match codec:
        case Compression.NONE:
            yield len(data)
        case Compression.SNAPPY:
            yield from (cramjam.snappy.decompress_raw_len(block) for block in _snappy_blocks(data))
        case Compression.GZIP | Compression.LZ4 | Compression.ZSTD:
            yield from map(len, _stream_frames(codec, data))


def _stream_frames(codec: Compression, data: memoryview) -> Iterator[bytes]:
    if codec is Compression.GZIP:
        with gzip.GzipFile(fileobj=io.BytesIO(data)) as file:
            yield from iter(lambda: file.read(MEASURED_PIECE_BYTES), b"")
    else:
        import pyarrow as pa  # cramjam has no streaming decoder with bounded output

        name = "lz4" if codec is Compression.LZ4 else "zstd"
        with pa.CompressedInputStream(pa.BufferReader(pa.py_buffer(data)), name) as stream:
            yield from iter(lambda: stream.read(MEASURED_PIECE_BYTES), b"")


def check_lz4_blocks(data: Buffer) -> None:
    """Raise InvalidRecordError if an lz4 frame has dependent blocks, which Java consumers cannot read."""
    if bytes(data[:4]) == LZ4_MAGIC and len(data) > 4 and not data[4] & LZ4_INDEPENDENT:
        raise InvalidRecordError(
            "The batch uses dependent lz4 blocks, but Kafka allows only independent ones (KIP-57)."
        )


def _try_single_block(data: Buffer, limit_bytes: int) -> bytes | None:
    """Decompress a valid lz4 frame of one block, or return None. Setting up a frame decoder costs more than this."""
    start = len(LZ4_PLAIN_HEADER) + 4
    size = len(data) - start - 4
    if size <= 0 or size > LZ4_BLOCK_BYTES_MAX:
        return None
    if data[:start] != LZ4_PLAIN_HEADER + size.to_bytes(4, "little") or data[-4:] != bytes(4):
        return None
    # cramjam accepts a block with or without a leading size. This size cannot begin a block, which leaves one reading.
    block, output = LZ4_BLOCK_BYTES_MAX.to_bytes(4, "little") + data[start:-4], _allocate(LZ4_BLOCK_BYTES_MAX)
    try:
        written = cramjam.lz4.decompress_block_into(block, output)
    except cramjam.DecompressionError:
        return None
    return bytes(output[:written]) if written <= limit_bytes else None


def _decompress_frames(codec: Compression, data: Buffer, limit_bytes: int) -> Buffer:
    if not len(data):
        raise CorruptBatchError(f"The {codec.name.lower()} frame is empty.")
    into = _INTO[codec]
    guess = max(GUESS_BYTES_MIN, GUESS_RATIO * len(data))
    if codec is Compression.ZSTD:
        guess = _read_zstd_size(data, limit_bytes) or guess
    while True:
        size = min(guess, limit_bytes)
        # One extra byte distinguishes a payload that fits exactly from a longer one.
        output = _allocate(size + 1)
        try:
            written = into(data, output)
        except cramjam.DecompressionError as error:
            if "whole buffer" not in str(error):
                raise CorruptBatchError(f"Cannot decompress {codec.name.lower()} data: {error}") from error
            written = len(output)
        if written <= size:
            return output[:written]
        if size == limit_bytes:
            raise InflatedTooLargeError(f"The {codec.name.lower()} data decompresses to more than {limit_bytes} bytes.")
        del output  # free this buffer before the next one is filled
        guess = size * 4


def _read_zstd_size(data: Buffer, limit_bytes: int) -> int | None:
    """Return the content size that a zstd frame header declares, or None (RFC 8878, section 3.1.1.1).

    Raises InflatedTooLargeError if that size or the window size exceeds the limit.
    """
    head = bytes(data[:18])
    if len(head) < 6 or int.from_bytes(head[:4], "little") != ZSTD_MAGIC:
        return None
    flags = head[4]
    is_single_segment = bool(flags & 0x20)
    position = 5
    if not is_single_segment:
        window = 1 << (10 + (head[5] >> 3))
        window += (window >> 3) * (head[5] & 7)
        if window > max(limit_bytes, WINDOW_BYTES_MIN):
            raise InflatedTooLargeError(
                f"The zstd frame needs a window of {window} bytes, but the limit is {limit_bytes}."
            )
        position += 1
    position += (0, 1, 2, 4)[flags & 3]
    width = (int(is_single_segment), 2, 4, 8)[flags >> 6]
    if width == 0 or len(head) < position + width:
        return None
    size = int.from_bytes(head[position : position + width], "little") + (256 if width == 2 else 0)
    if size > limit_bytes:
        raise InflatedTooLargeError(
            f"The zstd frame declares {size} decompressed bytes, but the limit is {limit_bytes}."
        )
    return size


def _compress_xerial(data: memoryview) -> bytes:
    parts = [XERIAL_HEADER]
    for start in range(0, len(data), XERIAL_BLOCK_BYTES):
        block = bytes(cramjam.snappy.compress_raw(data[start : start + XERIAL_BLOCK_BYTES]))
        parts += (_INT32.pack(len(block)), block)
    return b"".join(parts)


def _snappy_blocks(data: memoryview) -> Iterator[memoryview]:
    """Yield the raw snappy blocks of raw or xerial data. Raises CorruptBatchError."""
    if bytes(data[: len(XERIAL_MAGIC)]) != XERIAL_MAGIC:
        yield data
        return
    position = len(XERIAL_HEADER)
    while position < len(data):
        if position + 4 > len(data):
            raise CorruptBatchError("The snappy data ends inside a block length.")
        (length,) = _INT32.unpack_from(data, position)
        position += 4
        if not 0 < length <= len(data) - position:
            raise CorruptBatchError(f"A snappy block declares {length} bytes, but {len(data) - position} remain.")
        yield data[position : position + length]
        position += length


def _decompress_snappy(data: memoryview, limit_bytes: int) -> Buffer:
    try:
        total = 0
        for block in _snappy_blocks(data):
            size = cramjam.snappy.decompress_raw_len(block)
            total += size
            if total > limit_bytes:
                raise InflatedTooLargeError(
                    f"The snappy data declares {total} decompressed bytes, but the limit is {limit_bytes}."
                )
            # Raw snappy expands by at most about 64 / 3. A larger claim is corrupt and must not cause an allocation.
            if size > 64 * len(block):
                raise CorruptBatchError(
                    f"A snappy block of {len(block)} bytes cannot decompress to the declared {size} bytes."
                )
        output, position = _allocate(total), 0
        for block in _snappy_blocks(data):
            position += cramjam.snappy.decompress_raw_into(block, output[position:])
    except cramjam.DecompressionError as error:
        raise CorruptBatchError(f"Cannot decompress snappy data: {error}") from error
    return output


def _allocate(count: int) -> memoryview:
    """Allocate an uninitialized buffer. Zeroing it would hold the GIL for as long as decompression often takes."""
    return np.empty(count, np.uint8).data


_INTO = {
    Compression.GZIP: cramjam.gzip.decompress_into,
    Compression.LZ4: cramjam.lz4.decompress_into,
    Compression.ZSTD: cramjam.zstd.decompress_into,
}
