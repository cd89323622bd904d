"""Parsing, validation and building of Kafka record batches (message format v2).

    int64 base offset | int32 remaining length | int32 leader epoch | int8 magic = 2 | uint32 CRC-32C of the rest |
    int16 attributes | int32 last offset delta | int64 base timestamp | int64 max timestamp |
    int64 producer id | int16 producer epoch | int32 base sequence | int32 record count | records

Attributes: bits 0-2 codec, 3 log-append time, 4 transactional, 5 control. A codec compresses all records as one blob. A
record is: varint length, int8 attributes, varlong timestamp delta, varint offset delta, varint key length and key,
varint value length and value, varint header count and headers. Varints are zigzag, and a length of -1 means null. The
CRC does not cover the base offset and leader epoch, which are overwritten in place when a batch is accepted. Source:
Kafka documentation, "Message Format"; KIP-98.

Malformed input raises an error from `store.errors`, never IndexError, and an unchecked length or count in it never
determines an allocation.
"""

import struct
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import chain, repeat
from typing import Final, NamedTuple, cast

import numpy as np
from crc32c import crc32c
from numpy.typing import NDArray

from .. import kernel
from ..encoding.compression import Compression, check_lz4_blocks, compress, decompress
from ..encoding.varints import encode_varint, read_unsigned_varint, read_varint, read_varints
from ..errors import (
    BatchError,
    CorruptBatchError,
    InvalidRecordError,
    LongCheckError,
    UnsupportedCompressionError,
    UnsupportedMagicError,
)
from ..model.byte_spans import Spans
from ..model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, Record
from ..model.field_paths import RESERVED_HEADER_PREFIX
from .headers import check_headers, locate_headers, read_headers
from .tables import Headers, RecordTable

Buffer = bytes | bytearray | memoryview
Int64Array = NDArray[np.int64]

HEADER: Final = struct.Struct(">qiibIhiqqqhii")
HEADER_BYTES: Final = HEADER.size
PREFIX_BYTES: Final = 12  # the base offset and length fields, which the length does not include
MAGIC_POSITION: Final = 16
CRC_POSITION: Final = 17
CRC_FROM: Final = 21
CODEC_POSITION: Final = 22
MAX_TIMESTAMP_POSITION: Final = 35
PRODUCER_POSITION: Final = 43
MAGIC: Final = 2

CODEC_MASK: Final = 0x07
LOG_APPEND_TIME: Final = 0x08
TRANSACTIONAL: Final = 0x10
CONTROL: Final = 0x20

# Length, attributes, timestamp delta, offset delta, key length, value length, header count: one byte each.
RECORD_BYTES_MIN: Final = 7
INFLATED_BYTES_MAX: Final = 128 << 20
# Up to these record counts a plain loop beats numpy's fixed cost of about 90 us per batch: FEW_RECORDS for parsing,
# FEW_CHECKED for validation alone.
FEW_RECORDS: Final = 24
FEW_CHECKED: Final = 150
# Python parses record headers one by one, at 2 us each. These limits apply to the plain loop and to a quick check.
FEW_HEADERS_BYTES: Final = 4096
BRIEF_HEADERS_MAX: Final = 1000
OFFSET_DELTA_MAX: Final = (1 << 31) - 1
KEY_AND_VALUE: Final = range(2)
VARINT_CACHE_SIZE: Final = 1 << 14
NAME_CACHE_SIZE: Final = 1 << 10

assert HEADER_BYTES == 61

_CODECS: Final = tuple(Compression)
assert [int(codec) for codec in _CODECS] == list(range(len(_CODECS))), "codec numbers must equal their indexes"
_LENGTH = struct.Struct(">i")
_LEADER_EPOCH = struct.Struct(">i")
_CRC = struct.Struct(">I")
_BASE_OFFSET = struct.Struct(">q")
_ATTRIBUTES = struct.Struct(">h")
_PRODUCER = struct.Struct(">qhi")


class BatchHeader(NamedTuple):
    """The 61-byte header of a record batch. `length_bytes` is the size of the entire batch, including the prefix."""

    base_offset: int
    length_bytes: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp_ms: int
    max_timestamp_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @property
    def codec(self) -> Compression:
        """The batch's compression codec. Raises UnsupportedCompressionError if it is unknown."""
        code = self.attributes & CODEC_MASK
        if code >= len(_CODECS):
            raise UnsupportedCompressionError(
                f"Unknown compression codec {code}; the highest supported one is {len(_CODECS) - 1}."
            )
        return _CODECS[code]

    @property
    def is_log_append_time(self) -> bool:
        return bool(self.attributes & LOG_APPEND_TIME)

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & TRANSACTIONAL)

    @property
    def is_control(self) -> bool:
        return bool(self.attributes & CONTROL)

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta


LENGTH_FIELD: Final = BatchHeader._fields.index("length_bytes")


class Producer(NamedTuple):
    """The idempotent producer of a batch. An id of -1 means that there is none."""

    id: int = -1
    epoch: int = -1
    base_sequence: int = -1
    is_transactional: bool = False


NO_PRODUCER: Final = Producer()


class TimeBounds(NamedTuple):
    """The minimum and maximum timestamp of a batch's records."""

    least_ms: int
    greatest_ms: int


class RecordPositions(NamedTuple):
    """The byte positions of each record's fields in `payload`, the decompressed records, in offset order.

    A null key or value has start and end -1. A record's headers are the bytes [headers_start, record_end), which begin
    with the header count.
    """

    payload: memoryview
    offsets: Int64Array
    timestamps: Int64Array
    key_starts: Int64Array
    key_ends: Int64Array
    value_starts: Int64Array
    value_ends: Int64Array
    headers_starts: Int64Array
    record_ends: Int64Array

    def keys(self) -> list[bytes | None]:
        return self.key_spans().to_list()

    def key_spans(self) -> Spans:
        return Spans(self.payload, self.key_starts, self.key_ends)

    def header_spans(self) -> Spans:
        """Return each record's encoded header section."""
        return Spans(self.payload, self.headers_starts, self.record_ends)

    def values(self) -> list[bytes | None]:
        return self.value_spans().to_list()

    def value_spans(self) -> Spans:
        return Spans(self.payload, self.value_starts, self.value_ends)

    def headers(self, row: int) -> Sequence[tuple[str, bytes | None]]:
        """Decode one record's headers. As in Java, invalid UTF-8 in a name becomes U+FFFD."""
        return read_headers(self.payload, int(self.headers_starts[row]), int(self.record_ends[row]))

    def record(self, row: int) -> Record:
        """Decode the record at a row."""
        key_start, value_start = int(self.key_starts[row]), int(self.value_starts[row])
        return Record(
            int(self.offsets[row]),
            int(self.timestamps[row]),
            None if key_start < 0 else bytes(self.payload[key_start : int(self.key_ends[row])]),
            None if value_start < 0 else bytes(self.payload[value_start : int(self.value_ends[row])]),
            self.headers(row),
        )


def read_header(buffer: Buffer, position: int = 0) -> BatchHeader:
    """Parse the batch header at `position`, checking only its magic byte.

    Raises CorruptBatchError or UnsupportedMagicError.
    """
    if position < 0 or len(buffer) - position < HEADER_BYTES:
        # A batch in an older format may be shorter than a v2 header, but has its magic byte at the same position.
        if position >= 0 and len(buffer) - position > MAGIC_POSITION and buffer[position + MAGIC_POSITION] < MAGIC:
            raise UnsupportedMagicError(
                f"Message format (magic) {buffer[position + MAGIC_POSITION]} is not supported; only {MAGIC} is."
            )
        raise CorruptBatchError(
            f"The batch has {max(0, len(buffer) - position)} bytes, but its header alone needs {HEADER_BYTES}."
        )
    fields = HEADER.unpack_from(buffer, position)
    if fields[3] != MAGIC:
        raise UnsupportedMagicError(f"Message format (magic) {fields[3]} is not supported; only {MAGIC} is.")
    return make_header((fields[0], fields[1] + PREFIX_BYTES, *fields[2:]))


make_header = cast("Callable[[tuple[int, ...]], BatchHeader]", partial(tuple.__new__, BatchHeader))  # pyright: ignore[reportUnknownMemberType] - tuple.__new__ is generic
_make_bounds = cast("Callable[[tuple[int, int]], TimeBounds]", partial(tuple.__new__, TimeBounds))  # pyright: ignore[reportUnknownMemberType] - tuple.__new__ is generic
"""These two are twice as fast as the NamedTuple constructors."""


def validate_batch(batch: Buffer) -> BatchHeader:
    """Validate the length, CRC and header of exactly one produced batch, and return the header.

    `time_bounds` validates the records. The header's max timestamp is unreliable: some clients omit it, and others send
    the last record's timestamp.

    Raises CorruptBatchError, UnsupportedMagicError, UnsupportedCompressionError or InvalidRecordError.
    """
    if kernel.compiled is not None and (fields := kernel.compiled.check_header(batch)) is not None:
        return make_header(fields)
    try:
        header = read_header(batch)
    except CorruptBatchError as error:
        # Clients retry a corrupt batch, but this one was built too short, so a retry would not help.
        raise InvalidRecordError(str(error)) from None
    if header.length_bytes != len(batch):
        if header.length_bytes >= HEADER_BYTES:
            raise InvalidRecordError(
                f"Expected exactly one batch of {header.length_bytes} bytes, but got {len(batch)} bytes."
            )
        raise CorruptBatchError(f"The batch declares {header.length_bytes} bytes, but has {len(batch)}.")
    check_crc(batch, header)
    _check_rules(header)
    if header.attributes & CODEC_MASK == Compression.LZ4:
        check_lz4_blocks(memoryview(batch)[HEADER_BYTES:])
    return header


def check_crc(batch: Buffer, header: BatchHeader) -> None:
    """Verify the CRC of exactly one complete batch. Raises CorruptBatchError."""
    crc = crc32c(memoryview(batch)[CRC_FROM:])
    if crc != header.crc:
        raise CorruptBatchError(f"The batch's CRC is {crc:#010x}, but its header says {header.crc:#010x}.")


def split_batches(buffer: Buffer) -> Iterator[tuple[int, BatchHeader]]:
    """Yield (position, header) for each batch in a buffer of complete batches. Raises CorruptBatchError."""
    position = 0
    while position < len(buffer):
        header = read_header(buffer, position)
        if not HEADER_BYTES <= header.length_bytes <= len(buffer) - position:
            left = len(buffer) - position
            raise CorruptBatchError(f"A batch declares {header.length_bytes} bytes, but {left} bytes remain.")
        yield position, header
        position += header.length_bytes


def last_header(buffer: Buffer) -> BatchHeader:
    """Return the header of the last batch in a buffer of complete batches, much faster than `split_batches`.

    Raises CorruptBatchError.
    """
    position, last = 0, len(buffer) - HEADER_BYTES
    while (length := _LENGTH.unpack_from(buffer, position + PREFIX_BYTES - _LENGTH.size)[0]) > 0:
        if (after := position + PREFIX_BYTES + length) > last:
            return read_header(buffer, position)
        position = after
    raise CorruptBatchError(f"The batch at byte {position} has the invalid length {length}.")


def stamp(batch: memoryview | bytearray, base_offset: int, leader_epoch: int) -> None:
    """Overwrite a batch's base offset and leader epoch in place. The CRC does not cover them."""
    _BASE_OFFSET.pack_into(batch, 0, base_offset)
    _LEADER_EPOCH.pack_into(batch, PREFIX_BYTES, leader_epoch)


def stamp_append_time(batch: memoryview | bytearray, header: BatchHeader, now_ms: int) -> BatchHeader:
    """Switch a batch to log-append time `now_ms` in place, update its CRC, and return the new header."""
    attributes = header.attributes | LOG_APPEND_TIME
    _ATTRIBUTES.pack_into(batch, CRC_FROM, attributes)
    return stamp_max_timestamp(batch, header._replace(attributes=attributes), now_ms)


def stamp_max_timestamp(batch: memoryview | bytearray, header: BatchHeader, max_ms: int) -> BatchHeader:
    """Overwrite a batch's max timestamp in place, update its CRC, and return the new header."""
    _BASE_OFFSET.pack_into(batch, MAX_TIMESTAMP_POSITION, max_ms)
    crc = crc32c(memoryview(batch)[CRC_FROM:])
    _CRC.pack_into(batch, CRC_POSITION, crc)
    return header._replace(max_timestamp_ms=max_ms, crc=crc)


def stamp_producer(batch: bytearray, header: BatchHeader, producer: Producer) -> BatchHeader:
    """Overwrite a batch's producer id, epoch and sequence in place, update its CRC, and return the new header.

    The transactional flag is cleared.
    """
    attributes = header.attributes & ~TRANSACTIONAL
    _ATTRIBUTES.pack_into(batch, CRC_FROM, attributes)
    _PRODUCER.pack_into(batch, PRODUCER_POSITION, producer.id, producer.epoch, producer.base_sequence)
    crc = crc32c(memoryview(batch)[CRC_FROM:])
    _CRC.pack_into(batch, CRC_POSITION, crc)
    return header._replace(
        attributes=attributes,
        producer_id=producer.id,
        producer_epoch=producer.epoch,
        base_sequence=producer.base_sequence,
        crc=crc,
    )


def time_bounds(
    batch: Buffer, header: BatchHeader, inflated_bytes_max: int = INFLATED_BYTES_MAX, *, is_brief: bool = False
) -> TimeBounds:
    """Validate all records of a non-empty batch, and return their exact minimum and maximum timestamp.

    With `is_brief`, raise LongCheckError instead of doing slow work in Python, such as diagnosing an error or parsing
    very many headers. Also raises CorruptBatchError or InvalidRecordError.
    """
    if kernel.compiled is not None and (bounds := kernel.compiled.bound_times(batch)) is not None:
        return _make_bounds(bounds)
    if not header.record_count:
        raise InvalidRecordError("The batch has no records, so it has no timestamps.")
    return bound_payload_times(read_payload(batch, header, inflated_bytes_max), header, is_brief=is_brief)


def bound_payload_times(payload: memoryview, header: BatchHeader, *, is_brief: bool) -> TimeBounds:
    """Do the work of `time_bounds` on the result of `read_payload`."""
    if kernel.compiled is not None:
        deltas = kernel.compiled.scan(payload, header.record_count, header.last_offset_delta, None)
    elif header.record_count <= FEW_CHECKED:
        deltas = _try_scan_deltas(bytes(payload), header)
    else:
        deltas = None
    if deltas is not None:
        return _bounds(header, *deltas)
    if is_brief and kernel.compiled is not None:
        raise LongCheckError("The batch is invalid, and diagnosing it needs a full check.")
    # The batch is large or invalid. In the second case this call raises the specific error.
    timestamps = _parse_columns(payload, header, BRIEF_HEADERS_MAX if is_brief else None).timestamps
    return TimeBounds(int(timestamps.min()), int(timestamps.max()))


def find_keyless_records(batch: Buffer, header: BatchHeader, inflated_bytes_max: int = INFLATED_BYTES_MAX) -> list[int]:
    """Return the zero-based indexes of a batch's records that have no key. Raises as `locate_records` does."""
    return np.flatnonzero(locate_records(batch, header, inflated_bytes_max).key_starts < 0).tolist()


def timestamps_and_offsets(
    batch: Buffer, header: BatchHeader, inflated_bytes_max: int = INFLATED_BYTES_MAX
) -> tuple[Int64Array, Int64Array]:
    """Return the timestamps and offsets of a batch's records. Raises as `locate_records` does."""
    positions = locate_records(batch, header, inflated_bytes_max)
    return positions.timestamps, positions.offsets


def decode_records(
    batch: Buffer, inflated_bytes_max: int = INFLATED_BYTES_MAX, *, on_error: str = "replace"
) -> list[Record]:
    """Decode all records of a batch. Raises as `locate_records` does.

    `on_error` is the UTF-8 error handler for header names. "surrogateescape" here and in `encode_headers` keeps them.
    """
    header = read_header(batch)
    positions = locate_records(batch, header, inflated_bytes_max)
    keys, values = positions.keys(), positions.values()
    starts, ends = positions.headers_starts.tolist(), positions.record_ends.tolist()
    return [
        Record(offset, timestamp, key, value, read_headers(positions.payload, start, end, on_error))
        for offset, timestamp, key, value, start, end in zip(
            positions.offsets.tolist(), positions.timestamps.tolist(), keys, values, starts, ends, strict=True
        )
    ]


def locate_records(
    batch: Buffer,
    header: BatchHeader | None = None,
    inflated_bytes_max: int = INFLATED_BYTES_MAX,
    *,
    is_brief: bool = False,
) -> RecordPositions:
    """Find the byte positions of every record's fields in a batch, without creating an object per record.

    This validates lengths, increasing offsets and the structure of headers, and rejects trailing bytes. Raises
    CorruptBatchError, InvalidRecordError, UnsupportedCompressionError or UnsupportedMagicError. With `is_brief`, it
    raises LongCheckError instead of diagnosing an invalid batch that the C extension has found.
    """
    header = header or read_header(batch)
    payload = read_payload(batch, header, inflated_bytes_max)
    if kernel.compiled is not None and header.record_count:
        rows = np.empty((8, header.record_count), np.int64)
        if (extremes := kernel.compiled.scan(payload, header.record_count, header.last_offset_delta, rows)) is not None:
            offset_deltas, deltas, *ranges = rows
            timestamps = _timestamps(header, deltas, extremes)
            return RecordPositions(payload, offset_deltas + header.base_offset, timestamps, *ranges)
        if is_brief:
            raise LongCheckError("The batch is invalid, and diagnosing it needs a full check.")
        # The batch is invalid. The Python code below raises the specific error.
    return _parse(payload, header)


def _parse(payload: memoryview, header: BatchHeader) -> RecordPositions:
    if header.record_count <= FEW_RECORDS:
        columns = np.array(_parse_rows(payload, header), np.int64).reshape(-1, 8).T
        return RecordPositions(payload, *columns)
    return _parse_columns(payload, header)


def locate_batches(batches: Sequence[tuple[memoryview, BatchHeader]]) -> tuple[RecordPositions, Int64Array]:
    """Locate the records of many batches in one joined payload, paying numpy's fixed cost only once.

    Each batch is given as the result of `read_payload` and its header. Also return the headers as a matrix, with the
    payloads' lengths. An invalid batch is left out, and its record count there is 0.
    """
    payloads, width = [payload for payload, _ in batches], len(BatchHeader._fields)
    fields = chain.from_iterable([header for _, header in batches])
    headers = np.fromiter(fields, np.int64, width * len(batches)).reshape(-1, width)
    headers[:, LENGTH_FIELD] = [*map(len, payloads)]
    joined = payloads[0] if len(payloads) == 1 else memoryview(b"".join(payloads))
    return locate_joined(joined, headers), headers


def locate_joined(payloads: memoryview, headers: Int64Array) -> RecordPositions:
    """Locate the records of consecutive results of `read_payload`.

    `headers` has a row for each, with the payload's length in place of the batch's. An invalid batch is left out, and
    its record count there is set to 0.
    """
    counts = headers[:, -1]
    rows = np.empty((8, int(counts.sum())), np.int64)
    if kernel.compiled is not None:
        kernel.compiled.scan_batches(payloads, headers, len(headers), rows, rows.shape[1])
        return RecordPositions(payloads, *rows[:, : counts.sum()])
    first = shift = 0
    for number, fields in enumerate(headers):
        header = make_header(fields.tolist())
        counts[number] = 0
        with suppress(BatchError):
            found = rows[:, first : first + header.record_count]
            found[:] = _parse(payloads[shift : shift + header.length_bytes], header)[1:]
            np.add(found[2:], shift, out=found[2:], where=found[2:] >= 0)
            counts[number], first = header.record_count, first + header.record_count
        shift += header.length_bytes
    return RecordPositions(payloads, *rows[:, :first])


def try_locate_plain(batches: memoryview) -> RecordPositions | None:
    """Locate the records of consecutive batches in place, without any Python work for each batch.

    Return None if that needs `locate_batches`: a batch is compressed, transactional or invalid, or has gaps.
    """
    if kernel.compiled is None or (rows := kernel.compiled.scan_plain(batches)) is None:
        return None
    return RecordPositions(batches, *np.frombuffer(rows, np.int64).reshape(8, -1))


def locate_only_value(
    batch: Buffer, header: BatchHeader, inflated_bytes_max: int, *, needs_key: bool
) -> memoryview | None:
    """Validate a batch of one record as a producer sends it, and return its value, without the fixed cost of numpy.

    Return None if it needs `locate_records`: it has several records, is invalid, has a timestamp delta or a reserved
    header, or lacks its value or a needed key. Raises as `locate_records` does if it cannot be decompressed.
    """
    if kernel.compiled is None or header.record_count != 1 or header.attributes & LOG_APPEND_TIME:
        return None
    payload, row = read_payload(batch, header, inflated_bytes_max), array("q", bytes(64))
    if kernel.compiled.scan(payload, 1, header.last_offset_delta, row) != (0, 0):
        return None
    _, _, key_start, _, value_start, value_end, headers_start, record_end = row
    has_headers = record_end - headers_start > 1
    if has_headers and RESERVED_HEADER_PREFIX.encode() in bytes(payload[headers_start:record_end]):
        return None
    return None if value_start < 0 or (needs_key and key_start < 0) else payload[value_start:value_end]


def encode_batch(
    rows: Sequence[Record],
    *,
    base_offset: int,
    compression: Compression = Compression.NONE,
    leader_epoch: int = -1,
    producer: Producer = NO_PRODUCER,
    last_offset: int | None = None,
) -> bytes:
    """Build a batch of one or more records, whose offsets increase from `base_offset` and may have gaps.

    `last_offset` lets the batch end with a gap, so that consumers continue after it.
    """
    last = rows[-1].offset if last_offset is None else last_offset
    assert rows[0].offset >= base_offset, f"offset {rows[0].offset} is below the base {base_offset}"
    assert rows[-1].offset <= last, f"offset {rows[-1].offset} is past the end {last}"
    base_timestamp = rows[0].timestamp_ms
    offsets, timestamps, keys, values, headers = map(list, zip(*rows, strict=True))
    encoded = (list(map(encode_headers, headers)),) if any(headers) else ()
    body = encode_columns(base_offset, base_timestamp, offsets, timestamps, keys, values, *encoded)
    attributes = int(compression) | (TRANSACTIONAL if producer.is_transactional else 0)
    greatest = max(row.timestamp_ms for row in rows)
    header = BatchHeader(
        base_offset, 0, leader_epoch, MAGIC, 0, attributes, last - base_offset,
        base_timestamp, greatest, producer.id, producer.epoch, producer.base_sequence, len(rows),
    )  # fmt: skip
    return _assemble(header, compress(compression, body))


def build_plain(
    timestamps: list[int], keys: list[bytes | None], values: list[bytes | None], compression: Compression
) -> bytes:
    """Build a batch of one or more records without headers, as a producer would send it."""
    first_ms, count = timestamps[0], len(timestamps)
    body = encode_columns(0, first_ms, list(range(count)), timestamps, keys, values)
    header = BatchHeader(
        0, 0, -1, MAGIC, 0, int(compression), count - 1, first_ms, max(timestamps), *NO_PRODUCER[:3], count
    )
    return _assemble(header, compress(compression, body))


def build_table(table: RecordTable[bytes], compression: Compression = Compression.NONE) -> bytes:
    """Build a batch from a non-empty table with encoded headers, based at its first offset."""
    offsets, timestamps = table.offsets, table.timestamps
    body = encode_columns(offsets[0], timestamps[0], offsets, timestamps, table.keys, table.values, table.headers)
    header = BatchHeader(
        offsets[0], 0, -1, MAGIC, 0, int(compression), offsets[-1] - offsets[0],
        timestamps[0], max(timestamps), *NO_PRODUCER[:3], len(table),
    )  # fmt: skip
    return _assemble(header, compress(compression, body))


def encode_headers_with(own: Sequence[Headers], name: str, values: Sequence[bytes], last: Headers) -> list[bytes]:
    """Encode headers per record: its `own` headers, then `name` with its entry of `values`, then `last`."""
    if any(own):
        return [encode_headers((*one, (name, value), *last)) for one, value in zip(own, values, strict=True)]
    before = _cached_varint(1 + len(last)) + _encode_name(name)
    after = encode_headers(last).removeprefix(_cached_varint(len(last)))
    heads = {length: before + _cached_varint(length) for length in set(map(len, values))}
    return [heads[len(value)] + value + after for value in values]


def filter_batch(header: BatchHeader, positions: RecordPositions, rows: Int64Array, *, is_fast: bool = False) -> bytes:
    """Rebuild a batch with only the given rows (at least one), copying each record unchanged.

    `positions` comes from `locate_records`. The header keeps its producer and its original offset range.
    """
    assert len(rows), f"no records would remain in the batch at offset {header.base_offset}"
    starts = np.concatenate([[0], positions.record_ends[:-1]])
    spans = zip(starts[rows].tolist(), positions.record_ends[rows].tolist(), strict=True)
    body = b"".join([positions.payload[start:end] for start, end in spans])
    # With log-append time, all records have the same timestamp.
    greatest_ms = int(positions.timestamps[rows].max())
    compressed = compress(header.codec, body, is_fast=is_fast)
    return _assemble(header._replace(max_timestamp_ms=greatest_ms, record_count=len(rows)), compressed)


def build_marker(
    offset: int,
    timestamp_ms: int,
    producer: Producer,
    *,
    is_commit: bool,
    coordinator_epoch: int,
    leader_epoch: int = -1,
) -> bytes:
    """Build the control batch that commits or aborts a transaction on one partition (KIP-98, "Control Messages")."""
    key = struct.pack(">hh", 0, 1 if is_commit else 0)
    value = struct.pack(">hi", 0, coordinator_epoch)
    body = encode_columns(offset, timestamp_ms, [offset], [timestamp_ms], [key], [value])
    header = BatchHeader(
        offset, 0, leader_epoch, MAGIC, 0, TRANSACTIONAL | CONTROL, 0,
        timestamp_ms, timestamp_ms, producer.id, producer.epoch, -1, 1,
    )  # fmt: skip
    return _assemble(header, body)


def is_commit_marker(batch: Buffer, header: BatchHeader) -> bool:
    """Return whether a control batch commits. An unparsable one counts as a commit, so that no records are dropped."""
    try:
        (key,) = locate_records(batch, header).keys()
    except BatchError, ValueError:
        return True
    # The key has a version and a type.
    return key is None or int.from_bytes(key[2:4]) == 1


def empty_batch(base_offset: int, last_offset: int, leader_epoch: int = -1) -> bytes:
    """Build a batch without records that covers an inclusive offset range, so that consumers skip a gap.

    A gap of more than 2^31 offsets needs several batches.
    """
    delta = last_offset - base_offset
    assert 0 <= delta <= OFFSET_DELTA_MAX, f"a hole of {delta + 1} offsets, at most {OFFSET_DELTA_MAX + 1}"
    header = BatchHeader(base_offset, 0, leader_epoch, MAGIC, 0, 0, delta, -1, -1, -1, -1, -1, 0)
    return _assemble(header, b"")


def _check_rules(header: BatchHeader) -> None:
    attributes = header.attributes
    is_compressed = attributes & CODEC_MASK and header.codec  # `codec` raises if it is unknown
    if attributes & CONTROL:
        raise InvalidRecordError("Clients may not produce control batches.")
    if header.record_count < 1:
        raise InvalidRecordError(f"The batch declares {header.record_count} records, but needs at least 1.")
    if header.last_offset_delta != header.record_count - 1:
        raise InvalidRecordError(
            f"The batch's last offset delta {header.last_offset_delta} does not match its {header.record_count}"
            " records."
        )
    payload_bytes_max = INFLATED_BYTES_MAX if is_compressed else header.length_bytes - HEADER_BYTES
    if header.record_count * RECORD_BYTES_MIN > payload_bytes_max:
        raise InvalidRecordError(
            f"The batch declares {header.record_count} records, which cannot fit in {payload_bytes_max} bytes."
        )
    if header.producer_id >= 0 and (header.producer_epoch < 0 or header.base_sequence < 0):
        raise InvalidRecordError(
            f"The batch of producer {header.producer_id} has epoch {header.producer_epoch} and sequence"
            f" {header.base_sequence}, but neither may be negative."
        )
    if attributes & TRANSACTIONAL and header.producer_id < 0:
        raise InvalidRecordError("The batch is transactional, but has no producer id.")


def read_payload(batch: Buffer, header: BatchHeader, inflated_bytes_max: int) -> memoryview:
    """Return a batch's decompressed records, after checking that they are long enough for the record count."""
    if not HEADER_BYTES <= header.length_bytes <= len(batch):
        raise CorruptBatchError(f"The batch declares {header.length_bytes} bytes, but has {len(batch)}.")
    payload = memoryview(batch)[HEADER_BYTES : header.length_bytes]
    if header.record_count == 0 and not len(payload):
        return payload
    if header.attributes & CODEC_MASK:
        payload = memoryview(decompress(header.codec, payload, inflated_bytes_max))
    if not 0 <= header.record_count * RECORD_BYTES_MIN <= len(payload):
        raise InvalidRecordError(
            f"The batch declares {header.record_count} records, which cannot fit in {len(payload)} bytes."
        )
    return payload


def _try_scan_deltas(payload: bytes, header: BatchHeader) -> tuple[int, int] | None:
    """Validate a small batch quickly, and return its minimum and maximum timestamp delta.

    Return None if it is invalid or unusual and needs the full parser. One-byte varints, the common case, are decoded
    inline. The cursor only moves forward, so checking it at the end of a record proves that all fields were in bounds.
    """
    size, last_delta, previous, position = len(payload), header.last_offset_delta, -1, 0
    headers_bytes = 0
    deltas: list[int] = []
    try:
        for _ in range(header.record_count):
            length, cursor = payload[position], position + 1
            if length > 0x7F:
                length, cursor = read_unsigned_varint(payload, position, size)
            position = cursor + (length >> 1)
            delta, cursor = payload[cursor + 1], cursor + 2
            if delta > 0x7F:
                delta, cursor = read_unsigned_varint(payload, cursor - 1, position, 64)
            deltas.append((delta >> 1) ^ -(delta & 1))
            offset_delta, cursor = payload[cursor], cursor + 1
            if offset_delta > 0x7F:
                offset_delta, cursor = read_unsigned_varint(payload, cursor - 1, position)
            for _ in KEY_AND_VALUE:
                span, cursor = payload[cursor], cursor + 1
                if span > 0x7F:
                    span, cursor = read_unsigned_varint(payload, cursor - 1, position)
                if not span & 1:
                    cursor += span >> 1
                elif span != 1:
                    return None
            is_rising = previous < offset_delta >> 1 <= last_delta and not offset_delta & 1
            left = position - cursor
            headers_bytes += left
            if not is_rising or length & 1 or left <= 0 or headers_bytes > FEW_HEADERS_BYTES:
                return None
            previous = offset_delta >> 1
            if left != 1 or payload[cursor]:
                locate_headers(memoryview(payload), cursor, position)
    except IndexError, BatchError:
        return None
    return (min(deltas), max(deltas)) if position == size else None


def _parse_rows(payload: memoryview, header: BatchHeader) -> list[tuple[int, ...]]:
    """Compute the rows of `RecordPositions` one record at a time, which is faster than numpy for small batches."""
    rows: list[tuple[int, ...]] = []
    position = 0
    previous = -1
    for _ in range(header.record_count):
        length, start = read_varint(payload, position, len(payload))
        position = start + length
        if not RECORD_BYTES_MIN - 1 <= length <= len(payload) - start:
            raise CorruptBatchError(f"A record declares {length} bytes, but {len(payload) - start} remain.")
        ts_delta, cursor = read_varint(payload, start + 1, position, bits=64)
        offset_delta, cursor = read_varint(payload, cursor, position)
        if not previous < offset_delta <= header.last_offset_delta:
            raise InvalidRecordError(
                f"The records' offset deltas must increase and be in [0, {header.last_offset_delta}]."
            )
        previous = offset_delta
        key_start, key_end, cursor = _span(payload, cursor, position)
        value_start, value_end, cursor = _span(payload, cursor, position)
        if position - cursor != 1 or payload[cursor]:
            locate_headers(payload, cursor, position)
        timestamp = header.max_timestamp_ms if header.is_log_append_time else header.base_timestamp_ms + ts_delta
        if not TIMESTAMP_MS_MIN <= timestamp <= TIMESTAMP_MS_MAX:
            raise InvalidRecordError(f"Timestamp {timestamp} does not fit into 64 bits.")
        offset = header.base_offset + offset_delta
        rows.append((offset, timestamp, key_start, key_end, value_start, value_end, cursor, position))
    if position != len(payload):
        raise InvalidRecordError(
            f"The batch has {len(payload) - position} extra bytes after its {header.record_count} records."
        )
    return rows


def _parse_columns(payload: memoryview, header: BatchHeader, headers_max: int | None = None) -> RecordPositions:
    """Compute `RecordPositions` with numpy, one field of all records at a time.

    Raises LongCheckError if there are more than `headers_max` headers.
    """
    data = np.frombuffer(payload, np.uint8)
    starts, ends = _find_record_bounds(bytes(payload), header.record_count)
    # The attributes byte of a record is unused; its first field is the timestamp delta.
    deltas, cursor = read_varints(data, starts + 1, bits=64)
    offset_deltas, cursor = read_varints(data, cursor)
    key_starts, key_ends, cursor = _spans(data, cursor, ends)
    value_starts, value_ends, headers_starts = _spans(data, cursor, ends)
    check_headers(data, headers_starts, ends, headers_max)
    offsets = _offsets(header, offset_deltas)
    timestamps = _timestamps(header, deltas, (int(deltas.min()), int(deltas.max())))
    return RecordPositions(
        payload, offsets, timestamps, key_starts, key_ends, value_starts, value_ends, headers_starts, ends
    )


def _span(payload: memoryview, cursor: int, end: int) -> tuple[int, int, int]:
    length, start = read_varint(payload, cursor, end)
    if not -1 <= length <= end - start:
        raise CorruptBatchError("A key or value extends past the end of its record.")
    return (-1, -1, start) if length < 0 else (start, start + length, start + length)


def _find_record_bounds(payload: bytes, count: int) -> tuple[Int64Array, Int64Array]:
    """Return the start (after the length field) and end of each record. Each depends on the last, hence the loop."""
    starts: list[int] = []
    ends: list[int] = []
    size = len(payload)
    position = signs = 0
    try:
        for _ in range(count):
            length = payload[position]
            position += 1
            if length > 0x7F:
                byte = payload[position]
                position += 1
                length = length & 0x7F | byte << 7
                if byte > 0x7F:
                    length, position = read_unsigned_varint(payload, position - 2, size)
            signs |= length
            starts.append(position)
            position += length >> 1
            ends.append(position)
    except IndexError:
        raise CorruptBatchError(f"The batch declares {count} records, but ends after {len(ends)}.") from None
    # In zigzag encoding an odd number is negative. Positions only increase, so checking the last one is enough.
    if signs & 1 or position > size:
        raise CorruptBatchError(f"The record lengths are invalid: they lead to byte {position} of {size}.")
    if position < size:
        raise InvalidRecordError(f"The batch has {size - position} extra bytes after its {count} records.")
    return np.array(starts, np.int64), np.array(ends, np.int64)


def _spans(data: NDArray[np.uint8], cursor: Int64Array, ends: Int64Array) -> tuple[Int64Array, Int64Array, Int64Array]:
    """Return (starts, ends, next positions) of the length-prefixed bytes at each position. Null is -1, -1."""
    lengths, starts = read_varints(data, cursor)
    left = ends - starts
    if bool(((lengths < -1) | (lengths > left)).any()):
        raise CorruptBatchError("A key or value extends past the end of its record.")
    is_null = lengths < 0
    after = starts + np.maximum(lengths, 0)
    return np.where(is_null, -1, starts), np.where(is_null, -1, after), after


def _offsets(header: BatchHeader, deltas: Int64Array) -> Int64Array:
    if int(deltas[0]) < 0 or int(deltas[-1]) > header.last_offset_delta or bool((deltas[1:] <= deltas[:-1]).any()):
        raise InvalidRecordError(f"The records' offset deltas must increase and be in [0, {header.last_offset_delta}].")
    return deltas + header.base_offset


def _timestamps(header: BatchHeader, deltas: Int64Array, extremes: tuple[int, int]) -> Int64Array:
    _bounds(header, *extremes)
    if header.is_log_append_time:
        return np.full(len(deltas), header.max_timestamp_ms, np.int64)
    return deltas + header.base_timestamp_ms


def _bounds(header: BatchHeader, least_delta: int, greatest_delta: int) -> TimeBounds:
    """Convert timestamp deltas to absolute bounds. Raises InvalidRecordError if they overflow int64."""
    if header.attributes & LOG_APPEND_TIME:
        return TimeBounds(header.max_timestamp_ms, header.max_timestamp_ms)
    base_ms = header.base_timestamp_ms
    least_ms, greatest_ms = base_ms + least_delta, base_ms + greatest_delta
    if least_ms < TIMESTAMP_MS_MIN or greatest_ms > TIMESTAMP_MS_MAX:
        raise InvalidRecordError(f"Timestamps from {least_ms} to {greatest_ms} do not fit into 64 bits.")
    return _make_bounds((least_ms, greatest_ms))


# The same lengths and deltas recur often.
_cached_varint = lru_cache(VARINT_CACHE_SIZE)(encode_varint)


def encode_columns(
    base_offset: int,
    base_timestamp_ms: int,
    offsets: list[int],
    timestamps: list[int],
    keys: list[bytes | None],
    values: list[bytes | None],
    *headers: list[bytes],
) -> bytes:
    """Encode records from parallel lists. The optional `headers` list has each record's encoded count and headers."""
    if kernel.compiled is not None:
        return kernel.compiled.encode(base_offset, base_timestamp_ms, offsets, timestamps, keys, values, *headers)
    encode = _cached_varint
    bodies = list(
        map(
            b"".join,
            zip(
                repeat(b"\0"),
                [encode(one - base_timestamp_ms) for one in timestamps],
                [encode(one - base_offset) for one in offsets],
                [b"\x01" if key is None else encode(len(key)) for key in keys],
                [key or b"" for key in keys],
                [b"\x01" if value is None else encode(len(value)) for value in values],
                [value or b"" for value in values],
                *(headers or [repeat(b"\0")]),
            ),
        )
    )
    return b"".join(chain.from_iterable(zip(map(encode, map(len, bodies)), bodies, strict=True)))


def encode_headers(headers: Sequence[tuple[str, bytes | None]], on_error: str = "strict") -> bytes:
    """Encode a record's headers, preceded by their count. Raises UnicodeEncodeError for a surrogate in a name."""
    parts = [_cached_varint(len(headers))]
    for name, value in headers:
        parts += (_encode_name(name, on_error), b"\x01" if value is None else _cached_varint(len(value)), value or b"")
    return b"".join(parts)


@lru_cache(NAME_CACHE_SIZE)
def _encode_name(name: str, on_error: str = "strict") -> bytes:
    encoded = name.encode(errors=on_error)
    return _cached_varint(len(encoded)) + encoded


def _assemble(header: BatchHeader, body: bytes) -> bytes:
    return bytes(assemble_batch(header, body))


def assemble_batch(header: BatchHeader, body: Buffer) -> bytearray:
    """Join a header and its encoded, compressed records, and compute the length and the CRC."""
    batch = bytearray(HEADER_BYTES + len(body))
    HEADER.pack_into(batch, 0, header.base_offset, len(batch) - PREFIX_BYTES, *header[2:])
    batch[HEADER_BYTES:] = body
    _CRC.pack_into(batch, CRC_POSITION, crc32c(memoryview(batch)[CRC_FROM:]))
    return batch
