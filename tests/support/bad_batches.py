"""Malformed record batches with their expected error codes. The CRC is valid unless the case is about the CRC."""

import gzip
import struct
import zlib
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import NamedTuple

import cramjam
from crc32c import crc32c

from gateway.wire.error_codes import ErrorCode
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import Producer, encode_batch

LENGTH, MAGIC, CRC, ATTRIBUTES, LAST_DELTA = 8, 16, 17, 21, 23
BASE_TIMESTAMP, MAX_TIMESTAMP, PRODUCER_ID, EPOCH, SEQUENCE, COUNT, BODY = 27, 35, 43, 51, 53, 57, 61

Codes = Sequence[ErrorCode]


class BadBatch(NamedTuple):
    batch: Callable[[int], bytes]
    """Builds the batch from the current time in milliseconds."""
    codes: Codes
    """The acceptable error codes."""


def plain(now_ms: int, *values: bytes) -> bytes:
    rows = [Record(i, now_ms + i, b"k", value) for i, value in enumerate(values or (b'{"n":1}', b'{"n":2}'))]
    return encode_batch(rows, base_offset=0)


def with_field(batch: bytes, position: int, form: str, value: int) -> bytes:
    """Overwrite one header field and recompute the CRC."""
    changed = bytearray(batch)
    struct.pack_into(form, changed, position, value)
    return with_valid_crc(changed)


def with_body(now_ms: int, body: bytes, *, codec: int = 0, count: int = 1) -> bytes:
    """Wrap arbitrary bytes in a batch whose header declares `count` records."""
    head = bytearray(plain(now_ms, *([b"{}"] * count))[:BODY])
    struct.pack_into(">i", head, LENGTH, BODY - 12 + len(body))
    struct.pack_into(">h", head, ATTRIBUTES, codec)
    return with_valid_crc(head + body)


def with_valid_crc(batch: bytes | bytearray) -> bytes:
    changed = bytearray(batch)
    struct.pack_into(">I", changed, CRC, crc32c(bytes(changed[ATTRIBUTES:])))
    return bytes(changed)


def _flipped(batch: bytes, position: int) -> bytes:
    changed = bytearray(batch)
    changed[position] ^= 0x40
    return bytes(changed)


def produced_by(now_ms: int, producer: Producer, count: int = 1) -> bytes:
    rows = [Record(i, now_ms, b"k", b'{"n":%d}' % i) for i in range(count)]
    return encode_batch(rows, base_offset=0, producer=producer)


_C = ErrorCode
_BROKEN = (_C.CORRUPT_MESSAGE, _C.INVALID_RECORD)
_INVALID = (_C.INVALID_RECORD,)
_BOMB = (*_INVALID, _C.MESSAGE_TOO_LARGE)
# The body of one record, without its length prefix.
_RECORD = b"\x00\x00\x00\x02k\x04{}\x00"

BOMB_BYTES = 1 << 30
_BLOCK = bytes(1 << 20)


@cache
def _bomb(codec: Compression) -> bytes:
    """Return a decompression bomb: at most about 1 MiB that expands to 1 GiB (200 MiB for LZ4)."""
    match codec:
        case Compression.GZIP:
            return _make_gzip_bomb()
        case Compression.ZSTD:
            compressor = cramjam.zstd.Compressor(3)
        case _:
            compressor = cramjam.lz4.Compressor(4)
    for _ in range(BOMB_BYTES >> 20 if codec is not Compression.LZ4 else 200):
        compressor.compress(_BLOCK)
    return bytes(compressor.finish())


def _make_gzip_bomb() -> bytes:
    """Repeat one compressed block, which a full flush makes independent. Compressing all of them takes seconds."""
    compressor, count, crc = zlib.compressobj(9, wbits=31), BOMB_BYTES // len(_BLOCK), 0
    first, block = (compressor.compress(_BLOCK) + compressor.flush(zlib.Z_FULL_FLUSH) for _ in range(2))
    for _ in range(count):
        crc = zlib.crc32(_BLOCK, crc)
    return first + block * (count - 1) + compressor.flush()[:-8] + struct.pack("<II", crc, BOMB_BYTES)


ANY_TOPIC: Mapping[str, BadBatch] = {
    "wrong crc": BadBatch(lambda now: _flipped(plain(now), CRC), (_C.CORRUPT_MESSAGE,)),
    "a flipped bit in a record": BadBatch(lambda now: _flipped(plain(now), BODY + 9), (_C.CORRUPT_MESSAGE,)),
    "no bytes": BadBatch(lambda _: b"", _INVALID),
    "half a header": BadBatch(lambda now: plain(now)[:40], _INVALID),
    "half a batch": BadBatch(lambda now: plain(now)[:-9], _INVALID),
    "a byte after the batch": BadBatch(lambda now: plain(now) + b"\x00", _BROKEN),
    "a second batch": BadBatch(lambda now: plain(now) * 2, (_C.INVALID_RECORD,)),
    "magic 0": BadBatch(lambda now: with_field(plain(now), MAGIC, ">b", 0), _INVALID),
    "magic 1": BadBatch(lambda now: with_field(plain(now), MAGIC, ">b", 1), _INVALID),
    "magic 3": BadBatch(lambda now: with_field(plain(now), MAGIC, ">b", 3), _INVALID),
    "length one too small": BadBatch(lambda now: with_field(plain(now), LENGTH, ">i", len(plain(now)) - 13), _BROKEN),
    "length 2^31-1": BadBatch(lambda now: with_field(plain(now), LENGTH, ">i", 2**31 - 1), _INVALID),
    "length -1": BadBatch(lambda now: with_field(plain(now), LENGTH, ">i", -1), _BROKEN),
    "no records": BadBatch(lambda now: with_field(plain(now), COUNT, ">i", 0), _INVALID),
    "count -1": BadBatch(lambda now: with_field(plain(now), COUNT, ">i", -1), _INVALID),
    "count 2^31-1": BadBatch(lambda now: with_field(plain(now), COUNT, ">i", 2**31 - 1), _INVALID),
    "one record more than the offsets": BadBatch(lambda now: with_field(plain(now), COUNT, ">i", 3), _INVALID),
    "last delta 2^31-1": BadBatch(lambda now: with_field(plain(now), LAST_DELTA, ">i", 2**31 - 1), _INVALID),
    "last delta -1": BadBatch(lambda now: with_field(plain(now), LAST_DELTA, ">i", -1), _INVALID),
    "a control batch": BadBatch(lambda now: with_field(plain(now), ATTRIBUTES, ">h", 0x20), (_C.INVALID_RECORD,)),
    "a transaction that was never begun": BadBatch(
        lambda now: with_field(produced_by(now, Producer(7, 0, 0)), ATTRIBUTES, ">h", 0x10), (_C.INVALID_TXN_STATE,)
    ),
    "a producer without epoch": BadBatch(lambda now: produced_by(now, Producer(7, -1, 0)), (_C.INVALID_RECORD,)),
    "a producer without sequence": BadBatch(lambda now: produced_by(now, Producer(7, 0, -1)), (_C.INVALID_RECORD,)),
    "codec 5": BadBatch(lambda now: with_field(plain(now), ATTRIBUTES, ">h", 5), (_C.UNSUPPORTED_COMPRESSION_TYPE,)),
    "codec 7": BadBatch(lambda now: with_field(plain(now), ATTRIBUTES, ">h", 7), (_C.UNSUPPORTED_COMPRESSION_TYPE,)),
    "append time from a producer": BadBatch(
        lambda now: with_field(plain(now), ATTRIBUTES, ">h", 8), (_C.INVALID_TIMESTAMP,)
    ),
    "a timestamp two hours ahead": BadBatch(lambda now: plain(now + 7_200_000), (_C.INVALID_TIMESTAMP,)),
    "max timestamp hides the far future": BadBatch(
        lambda now: with_field(
            encode_batch([Record(0, now, None, b"{}"), Record(1, now + 10**9, None, b"{}")], base_offset=0),
            MAX_TIMESTAMP,
            ">q",
            now,
        ),
        (_C.INVALID_TIMESTAMP,),
    ),
    "a timestamp at the end of time": BadBatch(lambda now: plain(2**63 - 9 - now % 2), (_C.INVALID_TIMESTAMP,)),
    "more than max.message.bytes": BadBatch(lambda now: plain(now, bytes(2 << 20)), (_C.MESSAGE_TOO_LARGE,)),
}
"""Batches that are rejected for their header or for their records' timestamps."""

MALFORMED_RECORDS: Mapping[str, BadBatch] = {
    "a record longer than the batch": BadBatch(lambda now: with_body(now, b"\x7e" + _RECORD), _INVALID),
    "a record of negative length": BadBatch(lambda now: with_body(now, b"\x01" + _RECORD), _INVALID),
    "an overlong varint": BadBatch(lambda now: with_body(now, b"\xff" * 12), _INVALID),
    "a key of -2 bytes": BadBatch(lambda now: with_body(now, b"\x10\x00\x00\x00\x03k\x04{}\x00"), _INVALID),
    "a value beyond the record": BadBatch(lambda now: with_body(now, b"\x10\x00\x00\x00\x02k\x7e{}\x00"), _INVALID),
    "-1 headers": BadBatch(lambda now: with_body(now, b"\x10\x00\x00\x00\x02k\x04{}\x01"), _INVALID),
    "a million headers": BadBatch(lambda now: with_body(now, b"\x14\x00\x00\x00\x02k\x04{}\x80\x89\x7a"), _INVALID),
    "bytes after the last record": BadBatch(
        lambda now: with_valid_crc(with_field(plain(now) + b"xyz", LENGTH, ">i", len(plain(now)) + 3 - 12)), _INVALID
    ),
    **{
        f"garbage as {codec.name.lower()}": BadBatch(
            lambda now, codec=codec: with_body(now, b"\x01garbage\xff" * 9, codec=int(codec)), _INVALID
        )
        for codec in Compression
        if codec is not Compression.NONE
    },
    "a snappy header that declares 4 GiB": BadBatch(
        lambda now: with_body(now, b"\xff\xff\xff\xff\x0f" + b"\x00a" * 20, codec=int(Compression.SNAPPY)), _BOMB
    ),
    "a zstd header that declares 2^60 bytes": BadBatch(
        lambda now: with_body(now, b"\x28\xb5\x2f\xfd\xe0" + struct.pack("<Q", 2**60) + bytes(20), codec=4), _BOMB
    ),
    "half a gzip stream": BadBatch(lambda now: with_body(now, gzip.compress(_RECORD * 99)[:-20], codec=1), _INVALID),
    **{
        f"a {codec.name.lower()} bomb": BadBatch(
            lambda now, codec=codec: with_body(now, _bomb(codec), codec=int(codec)),
            _BOMB,
        )
        for codec in (Compression.GZIP, Compression.LZ4, Compression.ZSTD)
    },
}
"""Batches with a valid header that are rejected for their records."""
