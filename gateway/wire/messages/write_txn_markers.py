# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""WriteTxnMarkers, versions 1 to 2."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct, pack, unpack_from
from typing import Final

from ..primitives import (
    BYTE,
    Buffer,
    COMPACT_NULL,
    Message,
    decoders,
    encoders,
    read_compact_count,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_string,
)

API_KEY: Final = 27
FLEXIBLE_FROM: Final[int | None] = 1

_iB = Struct(">iB")
_ibB = Struct(">ibB")
_ihB = Struct(">ihB")
_q = Struct(">q")
_qht = Struct(">qh?")

class WritableTxnMarkerTopic(Message):
    name: str = ""
    partition_indexes: Sequence[int] = ()


class WritableTxnMarker(Message):
    producer_id: int = 0
    producer_epoch: int = 0
    transaction_result: bool = False
    topics: Sequence[WritableTxnMarkerTopic] = ()
    coordinator_epoch: int = 0
    transaction_version: int = 0


class WriteTxnMarkersRequest(Message):
    markers: Sequence[WritableTxnMarker] = ()


class WritableTxnMarkerPartitionResult(Message):
    partition_index: int = 0
    error_code: int = 0


class WritableTxnMarkerTopicResult(Message):
    name: str = ""
    partitions: Sequence[WritableTxnMarkerPartitionResult] = ()


class WritableTxnMarkerResult(Message):
    producer_id: int = 0
    topics: Sequence[WritableTxnMarkerTopicResult] = ()


class WriteTxnMarkersResponse(Message):
    markers: Sequence[WritableTxnMarkerResult] = ()


def _decode_writable_txn_marker_topic_1(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        name, p = read_compact_string(b, p, end)
    n = b[p] - 1
    if 0 <= n < 127 and n * 4 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 4)
    counted(n >> 2)
    partition_indexes = unpack_from(f">{n}i", b, p)
    p += 4 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WritableTxnMarkerTopic(name, partition_indexes), p


def _decode_writable_txn_marker_1(b, p, end, counted):
    producer_id, producer_epoch, transaction_result = _qht.unpack_from(b, p)
    p += 11
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_writable_txn_marker_topic_1(b, p, end, counted)
        append(item)
    coordinator_epoch, tags = _iB.unpack_from(b, p)
    p += 5
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WritableTxnMarker(producer_id, producer_epoch, transaction_result, topics, coordinator_epoch), p


def _decode_write_txn_markers_request_1(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 17 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 17)
    markers = []
    append = markers.append
    for _ in counted(n):
        item, p = _decode_writable_txn_marker_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WriteTxnMarkersRequest(markers), p


def _decode_writable_txn_marker_2(b, p, end, counted):
    producer_id, producer_epoch, transaction_result = _qht.unpack_from(b, p)
    p += 11
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_writable_txn_marker_topic_1(b, p, end, counted)
        append(item)
    coordinator_epoch, transaction_version, tags = _ibB.unpack_from(b, p)
    p += 6
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WritableTxnMarker(producer_id, producer_epoch, transaction_result, topics, coordinator_epoch, transaction_version), p


def _decode_write_txn_markers_request_2(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 18 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 18)
    markers = []
    append = markers.append
    for _ in counted(n):
        item, p = _decode_writable_txn_marker_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WriteTxnMarkersRequest(markers), p


def _encode_writable_txn_marker_topic_1(o, w):
    write_compact_string(w, o.name)
    x = o.partition_indexes
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_writable_txn_marker_1(o, w):
    w(_qht.pack(o.producer_id, o.producer_epoch, o.transaction_result))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_writable_txn_marker_topic_1(item, w)
    w(_iB.pack(o.coordinator_epoch, 0))


def _encode_write_txn_markers_request_1(o, w):
    x = o.markers
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_writable_txn_marker_1(item, w)
    w(COMPACT_NULL)


def _encode_writable_txn_marker_2(o, w):
    w(_qht.pack(o.producer_id, o.producer_epoch, o.transaction_result))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_writable_txn_marker_topic_1(item, w)
    w(_ibB.pack(o.coordinator_epoch, o.transaction_version, 0))


def _encode_write_txn_markers_request_2(o, w):
    x = o.markers
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_writable_txn_marker_2(item, w)
    w(COMPACT_NULL)


def _decode_writable_txn_marker_partition_result_1(b, p, end, counted):
    partition_index, error_code, tags = _ihB.unpack_from(b, p)
    p += 7
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WritableTxnMarkerPartitionResult(partition_index, error_code), p


def _decode_writable_txn_marker_topic_result_1(b, p, end, counted):
    name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 7)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_writable_txn_marker_partition_result_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WritableTxnMarkerTopicResult(name, partitions), p


def _decode_writable_txn_marker_result_1(b, p, end, counted):
    (producer_id,) = _q.unpack_from(b, p)
    p += 8
    n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_writable_txn_marker_topic_result_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WritableTxnMarkerResult(producer_id, topics), p


def _decode_write_txn_markers_response_1(b, p, end, counted):
    n, p = read_compact_count(b, p, end, 10)
    markers = []
    append = markers.append
    for _ in counted(n):
        item, p = _decode_writable_txn_marker_result_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return WriteTxnMarkersResponse(markers), p


def _encode_writable_txn_marker_partition_result_1(o, w):
    w(_ihB.pack(o.partition_index, o.error_code, 0))


def _encode_writable_txn_marker_topic_result_1(o, w):
    x = o.name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_writable_txn_marker_partition_result_1(item, w)
    w(COMPACT_NULL)


def _encode_writable_txn_marker_result_1(o, w):
    w(_q.pack(o.producer_id))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_writable_txn_marker_topic_result_1(item, w)
    w(COMPACT_NULL)


def _encode_write_txn_markers_response_1(o, w):
    x = o.markers
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_writable_txn_marker_result_1(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[WriteTxnMarkersRequest, int]]]] = request_decoders(
    (1, 1, _decode_write_txn_markers_request_1),
    (2, 2, _decode_write_txn_markers_request_2),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[WriteTxnMarkersRequest], list[Buffer]]]] = encoders(
    (1, 1, _encode_write_txn_markers_request_1),
    (2, 2, _encode_write_txn_markers_request_2),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[WriteTxnMarkersResponse, int]]]] = decoders(
    (1, 2, _decode_write_txn_markers_response_1),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[WriteTxnMarkersResponse], list[Buffer]]]] = encoders(
    (1, 2, _encode_write_txn_markers_response_1),
)
