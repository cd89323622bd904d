"""Parsing and validation of Kafka record headers: a count, followed by that many names and values."""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..encoding.varints import read_varint, read_varints
from ..errors import CorruptBatchError, InvalidRecordError, LongCheckError
from ..model.byte_spans import Spans

Int64Array = NDArray[np.int64]


def check_headers(data: NDArray[np.uint8], starts: Int64Array, ends: Int64Array, headers_max: int | None) -> None:
    """Validate the headers of many records, which occupy the byte ranges from `starts` to `ends`.

    Raises CorruptBatchError, InvalidRecordError, or LongCheckError if there are more than `headers_max` headers.
    """
    counts, position = read_varints(data, starts)
    # Most records have no headers and must end right here. The others are parsed one by one.
    if bool((position > ends).any() or (counts < 0).any()):
        raise CorruptBatchError("A record's header count is negative or extends past the end of the record.")
    if bool((position[counts == 0] != ends[counts == 0]).any()):
        raise InvalidRecordError("A record has extra bytes after its last header.")
    if headers_max is not None and int(counts.sum()) > headers_max:
        raise LongCheckError(f"The batch has {counts.sum()} headers, but a quick check handles at most {headers_max}.")
    with_headers = np.flatnonzero(counts)
    if len(with_headers):
        payload = data.data
        for start, end in zip(starts[with_headers].tolist(), ends[with_headers].tolist(), strict=True):
            locate_headers(payload, start, end)


def locate_headers(payload: memoryview, position: int, end: int) -> list[tuple[int, int, int, int]]:
    """Return (key start, key end, value start, value end) for each header of a record. A null value is -1, -1."""
    count, position = read_varint(payload, position, end)
    if count * 2 > end - position or count < 0:
        raise CorruptBatchError(f"A record declares {count} headers in {end - position} bytes, which is impossible.")
    found: list[tuple[int, int, int, int]] = []
    for _ in range(count):
        length, key_start = read_varint(payload, position, end)
        if not 0 <= length <= end - key_start:
            raise InvalidRecordError(f"A header key declares {length} bytes, but {end - key_start} remain.")
        key_end = key_start + length
        length, value_start = read_varint(payload, key_end, end)
        if not -1 <= length <= end - value_start:
            raise InvalidRecordError(f"A header value declares {length} bytes, but {end - value_start} remain.")
        position = value_start + max(0, length)
        found.append((key_start, key_end, -1, -1) if length < 0 else (key_start, key_end, value_start, position))
    if position != end:
        raise InvalidRecordError(f"A record has {end - position} extra bytes after its last header.")
    return found


def scan_headers(sections: Spans) -> tuple[Int64Array, Spans, Spans]:
    """Locate the headers of many records. Return edges, names and values: row i has those [edges[i], edges[i + 1]).

    Raises CorruptBatchError or InvalidRecordError.
    """
    edges = np.zeros(len(sections.starts) + 1, np.int64)
    if kernel.compiled is not None and (found := kernel.compiled.scan_headers(*sections, edges)) is not None:
        # An empty bytearray may not be aligned, which the kernel would reject.
        spans = np.frombuffer(found or b"", np.int64).reshape(4, -1)
    else:
        data, located = memoryview(sections.data), list[tuple[int, int, int, int]]()
        for row, (start, end) in enumerate(zip(sections.starts.tolist(), sections.ends.tolist(), strict=True)):
            if end - start != 1 or data[start]:
                located += locate_headers(data, start, end)
            edges[row + 1] = len(located)
        spans = np.array(located, np.int64).reshape(-1, 4).T
    return edges, Spans(sections.data, spans[0], spans[1]), Spans(sections.data, spans[2], spans[3])


def read_headers(
    payload: memoryview, start: int, end: int, on_error: str = "replace"
) -> Sequence[tuple[str, bytes | None]]:
    """Decode a record's headers to (name, value) pairs.

    Produce accepts any bytes as a name. As in Java, the default `on_error` turns invalid UTF-8 into U+FFFD.
    """
    if end - start == 1:
        return ()
    return tuple(
        (str(payload[a:b], "utf-8", on_error), None if c < 0 else bytes(payload[c:d]))
        for a, b, c, d in locate_headers(payload, start, end)
    )
