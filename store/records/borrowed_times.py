"""Marks the records whose timestamp the leader has borrowed, because they have no usable time.

The header `timesplit.borrowed` has the value `<borrowed ms>:<producer's ms>`. Queries count the records that have it
(`store.decoding.untimed`), and digests use the producer's time in place of the borrowed one.
"""

from collections.abc import Mapping
from typing import Final

from ..encoding.varints import encode_varint, read_varint
from ..errors import BatchError
from ..model.blocks import Int64Array
from .batches import CODEC_MASK, BatchHeader, Buffer, RecordPositions, assemble_batch, locate_records, read_payload
from .digests import BORROWED_HEADER, find_own_time
from .headers import locate_headers

_NAME: Final = BORROWED_HEADER.encode()
_ENCODED_NAME: Final = encode_varint(len(_NAME)) + _NAME
# A replica searches batches on its event loop.
SEARCHED_BYTES_MAX: Final = 256 << 10


def replace_marks(
    header: BatchHeader, positions: RecordPositions, marks: Mapping[int, bool], timestamps: Int64Array, now_ms: int
) -> RecordPositions:
    """Set or remove the header of each row in `marks`. `timestamps` has all records' new times.

    A record whose producer has set no timestamp counts as produced at `now_ms`. Otherwise, all such records with the
    same key and value would be copies of the first. Raises InflatedTooLargeError.
    """
    payload = positions.payload
    parts: list[bytes | memoryview] = []
    copied_end = 0
    for row in sorted(marks):
        start = int(positions.record_ends[row - 1]) if row else 0
        headers_start, end = int(positions.headers_starts[row]), int(positions.record_ends[row])
        _, fields_start = read_varint(payload, start, end)
        others, produced_ms = _remove_marks(payload[headers_start:end], int(positions.timestamps[row]))
        headers: list[bytes | memoryview] = [*others]
        if marks[row]:
            value = b"%d:%d" % (timestamps[row], now_ms if produced_ms < 0 else produced_ms)
            headers.append(_ENCODED_NAME + encode_varint(len(value)) + value)
        record = b"".join((payload[fields_start:headers_start], encode_varint(len(headers)), *headers))
        parts += (payload[copied_end:start], encode_varint(len(record)), record)
        copied_end = end
    parts.append(payload[copied_end:])
    uncompressed = header._replace(attributes=header.attributes & ~CODEC_MASK)
    return locate_records(assemble_batch(uncompressed, b"".join(parts)))


def has_only_borrowed(batch: Buffer, header: BatchHeader) -> bool:
    """Return whether a batch has records, and all have the header. A large batch is assumed to have others."""
    if header.length_bytes > SEARCHED_BYTES_MAX or not header.record_count:
        return False
    try:
        payload = bytes(read_payload(batch, header, SEARCHED_BYTES_MAX))
    except BatchError:
        return False
    # The name follows its length, so a value would have to imitate a header to be mistaken for one.
    return payload.count(_ENCODED_NAME) == header.record_count


def _remove_marks(section: memoryview, timestamp_ms: int) -> tuple[list[memoryview], int]:
    """Return a record's other encoded headers, and the timestamp that its first producer has set."""
    others: list[memoryview] = []
    mark = None
    _, start = read_varint(section, 0, len(section))
    for name_start, name_end, value_start, value_end in locate_headers(section, 0, len(section)):
        end = value_end if value_start >= 0 else read_varint(section, name_end, len(section))[1]
        if bytes(section[name_start:name_end]) != _NAME:
            others.append(section[start:end])
        else:
            mark = bytes(section[value_start:value_end]) if value_start >= 0 else None
        start = end
    return others, find_own_time(mark, timestamp_ms)
