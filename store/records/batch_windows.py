"""Reads a large batch in windows of consecutive records, so that its decompressed size does not determine memory."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ..encoding.compression import iter_decompressed
from ..encoding.varints import read_varint
from ..errors import CorruptBatchError, InflatedTooLargeError
from .batches import (
    CODEC_MASK,
    HEADER_BYTES,
    INFLATED_BYTES_MAX,
    RECORD_BYTES_MIN,
    BatchHeader,
    Buffer,
    RecordPositions,
    locate_records,
)

# A record's length, attributes, timestamp delta and offset delta take at most this much.
_RECORD_HEAD_BYTES: Final = 5 + 1 + 10 + 5


class OversizedRecord(NamedTuple):
    """A record that was passed over without being held in memory."""

    offset: int
    size_bytes: int


def iter_windows(
    batch: Buffer, header: BatchHeader, *, count_max: int, record_bytes_max: int
) -> Iterator[RecordPositions | OversizedRecord]:
    """Yield a batch's records in order, in windows of about 1 MiB and at most `count_max` records.

    Raises as `locate_records` does, possibly after some windows.
    """
    # Each window is parsed as an uncompressed batch, so `pending` starts with room for a header.
    plain = header._replace(attributes=header.attributes & ~CODEC_MASK)
    pending, skipped_bytes, total_bytes, total_count = bytearray(HEADER_BYTES), 0, 0, 0
    for piece in iter_decompressed(header.codec, memoryview(batch)[HEADER_BYTES : header.length_bytes]):
        pending += piece[skipped_bytes:]
        skipped_bytes, total_bytes = max(0, skipped_bytes - len(piece)), total_bytes + len(piece)
        if total_bytes > max(INFLATED_BYTES_MAX, header.length_bytes):
            raise InflatedTooLargeError(f"The batch decompresses to more than {INFLATED_BYTES_MAX} bytes.")
        while True:
            end, count = _find_window_end(memoryview(pending), count_max, record_bytes_max)
            if count:
                window, pending = pending, bytearray(HEADER_BYTES) + pending[end:]
                yield locate_records(window, plain._replace(length_bytes=end, record_count=count))
            elif (found := _find_oversized(pending, header.base_offset, record_bytes_max)) is not None:
                oversized, end = found
                skipped_bytes, count = max(0, end - len(pending)), 1
                del pending[HEADER_BYTES:end]
                yield oversized
            else:
                break
            total_count += count
    if total_count != header.record_count or skipped_bytes or len(pending) > HEADER_BYTES:
        raise CorruptBatchError(f"The batch's data does not match its count of {header.record_count} records.")


def _find_oversized(pending: bytearray, base_offset: int, record_bytes_max: int) -> tuple[OversizedRecord, int] | None:
    """Return the first record and its end if it is too large. Only its beginning needs to be in `pending`."""
    size = HEADER_BYTES + _RECORD_HEAD_BYTES
    if len(head := bytes(pending[:size])) < size:
        return None
    length, start = read_varint(head, HEADER_BYTES, size)
    if length <= record_bytes_max:
        return None
    _, position = read_varint(head, start + 1, size, 64)
    return OversizedRecord(base_offset + read_varint(head, position, size)[0], length), start + length


def _find_window_end(pending: memoryview, count_max: int, record_bytes_max: int) -> tuple[int, int]:
    """Return the end and the number of the leading complete records."""
    end, count, size = HEADER_BYTES, 0, len(pending)
    while count < count_max and size - end >= RECORD_BYTES_MIN:
        length, start = read_varint(pending, end, size)
        if length < RECORD_BYTES_MIN - 1:
            raise CorruptBatchError(f"A record declares {length} bytes.")
        if start + length > size or length > record_bytes_max:
            break
        end, count = start + length, count + 1
    return end, count
