"""The records of a delivery, by column, which compresses better than a Kafka batch. Pure.

    zstd( u32 count | 5 integer columns | keys | values | headers )

The integer columns have the differences of consecutive offsets and timestamps, and the lengths of keys, values and
headers, with -1 for null. Each is `count` little-endian i64, stored as 8 planes: all first bytes, then all second
bytes, and so on. Differences start from 0 and wrap around. Headers are encoded as in a Kafka record, with their count.
"""

import struct
from io import BytesIO
from operator import lt
from typing import Final

import numpy as np

from store.encoding.compression import Compression, compress, decompress
from store.errors import BatchError, InflatedTooLargeError
from store.records.tables import RecordTable

from ..errors import InvalidRequestError, MessageTooLargeError

RECORDS_MAX: Final = 10_000
INFLATED_BYTES_MAX: Final = 16 << 20
ZSTD_LEVEL: Final = 6
_COLUMN_COUNT: Final = 5
_COUNT: Final = struct.Struct("<I")


def encode_records(table: RecordTable[bytes]) -> bytes:
    """Encode up to `RECORDS_MAX` records. Raises: MessageTooLargeError."""
    if not (count := len(table)):
        return b""
    assert count <= RECORDS_MAX, f"A delivery cannot have {count} records."
    texts = table.keys, table.values, table.headers
    lengths = ([-1 if cell is None else len(cell) for cell in column] for column in texts)
    columns = np.array([table.offsets, table.timestamps, *lengths], "<i8")
    columns[:2] = np.diff(columns[:2], prepend=0)
    planes = columns.view(np.uint8).reshape(_COLUMN_COUNT, count, 8).transpose(0, 2, 1).tobytes()
    payload = b"".join([_COUNT.pack(count), planes, *(b"".join(filter(None, column)) for column in texts)])
    if len(payload) > INFLATED_BYTES_MAX:
        raise _make_too_large_error()
    return compress(Compression.ZSTD, payload, ZSTD_LEVEL)


def decode_records(
    data: bytes, start_offset: int, end_offset: int, inflated_bytes_max: int = INFLATED_BYTES_MAX
) -> RecordTable[bytes]:
    """Decode records whose offsets must increase within a range. Their headers are not validated.

    Raises: InvalidRequestError, MessageTooLargeError.
    """
    try:
        payload = memoryview(decompress(Compression.ZSTD, data, inflated_bytes_max))
    except InflatedTooLargeError as error:
        raise _make_too_large_error() from error
    except BatchError as error:
        raise InvalidRequestError(f"Invalid delivery: {error}") from error
    count = _COUNT.unpack_from(payload)[0] if len(payload) >= _COUNT.size else 0
    texts_start = _COUNT.size + _COLUMN_COUNT * 8 * count
    if not 0 < count <= RECORDS_MAX or texts_start > len(payload):
        raise InvalidRequestError(f"Invalid delivery: it must have 1 to {RECORDS_MAX} complete records.")
    # Most deliveries are small, and each numpy call costs as much as many records, so lists do the rest.
    planes = np.ndarray((_COLUMN_COUNT, 8, count), np.uint8, payload, _COUNT.size)
    columns = planes.transpose(0, 2, 1).copy().view("<i8").reshape(_COLUMN_COUNT, count)
    offsets: list[int]
    offsets, timestamps = columns[:2].cumsum(axis=1).tolist()
    if offsets[0] < start_offset or offsets[-1] >= end_offset or not all(map(lt, offsets, offsets[1:])):
        raise InvalidRequestError("Invalid delivery: its offsets must increase between its two positions.")
    lengths: list[int] = columns[2:].ravel().tolist()
    texts_bytes = sum(lengths) + lengths.count(-1)
    if min(lengths) < -1 or min(lengths[2 * count :]) < 1 or texts_start + texts_bytes != len(payload):
        raise InvalidRequestError("Invalid delivery: the lengths of its records do not match its size.")
    read = BytesIO(payload[texts_start:]).read
    cells = [None if length < 0 else read(length) for length in lengths[: 2 * count]]
    return RecordTable(offsets, timestamps, cells[:count], cells[count:], [*map(read, lengths[2 * count :])])


def _make_too_large_error() -> MessageTooLargeError:
    return MessageTooLargeError(f"A delivery is limited to {INFLATED_BYTES_MAX} bytes before compression.")
