# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""AddPartitionsToTxn, versions 0 to 3."""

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
    read_legacy_count,
    read_legacy_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_string,
    write_legacy_string,
)

API_KEY: Final = 24
FLEXIBLE_FROM: Final[int | None] = 3

_h = Struct(">h")
_i = Struct(">i")
_ih = Struct(">ih")
_ihB = Struct(">ihB")
_qh = Struct(">qh")

class AddPartitionsToTxnTopic(Message):
    name: str = ""
    partitions: Sequence[int] = ()


class AddPartitionsToTxnRequest(Message):
    v3_and_below_transactional_id: str = ""
    v3_and_below_producer_id: int = 0
    v3_and_below_producer_epoch: int = 0
    v3_and_below_topics: Sequence[AddPartitionsToTxnTopic] = ()


class AddPartitionsToTxnPartitionResult(Message):
    partition_index: int = 0
    partition_error_code: int = 0


class AddPartitionsToTxnTopicResult(Message):
    name: str = ""
    results_by_partition: Sequence[AddPartitionsToTxnPartitionResult] = ()


class AddPartitionsToTxnResponse(Message):
    throttle_time_ms: int = 0
    results_by_topic_v3_and_below: Sequence[AddPartitionsToTxnTopicResult] = ()


def _decode_add_partitions_to_txn_topic_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        name = str(b[p + 2:q], "utf-8")
        p = q
    else:
        name, p = read_legacy_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 4)
    counted(n >> 2)
    partitions = unpack_from(f">{n}i", b, p)
    p += 4 * n
    return AddPartitionsToTxnTopic(name, partitions), p


def _decode_add_partitions_to_txn_request_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        v3_and_below_transactional_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        v3_and_below_transactional_id, p = read_legacy_string(b, p, end)
    v3_and_below_producer_id, v3_and_below_producer_epoch = _qh.unpack_from(b, p)
    p += 10
    n, p = read_legacy_count(b, p, end, 6)
    v3_and_below_topics = []
    append = v3_and_below_topics.append
    for _ in counted(n):
        item, p = _decode_add_partitions_to_txn_topic_0(b, p, end, counted)
        append(item)
    return AddPartitionsToTxnRequest(v3_and_below_transactional_id, v3_and_below_producer_id, v3_and_below_producer_epoch, v3_and_below_topics), p


def _decode_add_partitions_to_txn_topic_3(b, p, end, counted):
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
    partitions = unpack_from(f">{n}i", b, p)
    p += 4 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AddPartitionsToTxnTopic(name, partitions), p


def _decode_add_partitions_to_txn_request_3(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        v3_and_below_transactional_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        v3_and_below_transactional_id, p = read_compact_string(b, p, end)
    v3_and_below_producer_id, v3_and_below_producer_epoch = _qh.unpack_from(b, p)
    p += 10
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    v3_and_below_topics = []
    append = v3_and_below_topics.append
    for _ in counted(n):
        item, p = _decode_add_partitions_to_txn_topic_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AddPartitionsToTxnRequest(v3_and_below_transactional_id, v3_and_below_producer_id, v3_and_below_producer_epoch, v3_and_below_topics), p


def _encode_add_partitions_to_txn_topic_0(o, w):
    write_legacy_string(w, o.name)
    x = o.partitions
    w(_i.pack(len(x)))
    w(pack(f">{len(x)}i", *x))


def _encode_add_partitions_to_txn_request_0(o, w):
    write_legacy_string(w, o.v3_and_below_transactional_id)
    w(_qh.pack(o.v3_and_below_producer_id, o.v3_and_below_producer_epoch))
    x = o.v3_and_below_topics
    w(_i.pack(len(x)))
    for item in x:
        _encode_add_partitions_to_txn_topic_0(item, w)


def _encode_add_partitions_to_txn_topic_3(o, w):
    write_compact_string(w, o.name)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_add_partitions_to_txn_request_3(o, w):
    write_compact_string(w, o.v3_and_below_transactional_id)
    w(_qh.pack(o.v3_and_below_producer_id, o.v3_and_below_producer_epoch))
    x = o.v3_and_below_topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_add_partitions_to_txn_topic_3(item, w)
    w(COMPACT_NULL)


def _decode_add_partitions_to_txn_partition_result_0(b, p, end, counted):
    partition_index, partition_error_code = _ih.unpack_from(b, p)
    p += 6
    return AddPartitionsToTxnPartitionResult(partition_index, partition_error_code), p


def _decode_add_partitions_to_txn_topic_result_0(b, p, end, counted):
    name, p = read_legacy_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 6)
    results_by_partition = []
    append = results_by_partition.append
    for _ in counted(n):
        item, p = _decode_add_partitions_to_txn_partition_result_0(b, p, end, counted)
        append(item)
    return AddPartitionsToTxnTopicResult(name, results_by_partition), p


def _decode_add_partitions_to_txn_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_legacy_count(b, p, end, 6)
    results_by_topic_v3_and_below = []
    append = results_by_topic_v3_and_below.append
    for _ in counted(n):
        item, p = _decode_add_partitions_to_txn_topic_result_0(b, p, end, counted)
        append(item)
    return AddPartitionsToTxnResponse(throttle_time_ms, results_by_topic_v3_and_below), p


def _decode_add_partitions_to_txn_partition_result_3(b, p, end, counted):
    partition_index, partition_error_code, tags = _ihB.unpack_from(b, p)
    p += 7
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AddPartitionsToTxnPartitionResult(partition_index, partition_error_code), p


def _decode_add_partitions_to_txn_topic_result_3(b, p, end, counted):
    name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 7)
    results_by_partition = []
    append = results_by_partition.append
    for _ in counted(n):
        item, p = _decode_add_partitions_to_txn_partition_result_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AddPartitionsToTxnTopicResult(name, results_by_partition), p


def _decode_add_partitions_to_txn_response_3(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 3)
    results_by_topic_v3_and_below = []
    append = results_by_topic_v3_and_below.append
    for _ in counted(n):
        item, p = _decode_add_partitions_to_txn_topic_result_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AddPartitionsToTxnResponse(throttle_time_ms, results_by_topic_v3_and_below), p


def _encode_add_partitions_to_txn_partition_result_0(o, w):
    w(_ih.pack(o.partition_index, o.partition_error_code))


def _encode_add_partitions_to_txn_topic_result_0(o, w):
    x = o.name.encode()
    w(_h.pack(len(x)))
    w(x)
    x = o.results_by_partition
    w(_i.pack(len(x)))
    for item in x:
        _encode_add_partitions_to_txn_partition_result_0(item, w)


def _encode_add_partitions_to_txn_response_0(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.results_by_topic_v3_and_below
    w(_i.pack(len(x)))
    for item in x:
        _encode_add_partitions_to_txn_topic_result_0(item, w)


def _encode_add_partitions_to_txn_partition_result_3(o, w):
    w(_ihB.pack(o.partition_index, o.partition_error_code, 0))


def _encode_add_partitions_to_txn_topic_result_3(o, w):
    x = o.name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.results_by_partition
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_add_partitions_to_txn_partition_result_3(item, w)
    w(COMPACT_NULL)


def _encode_add_partitions_to_txn_response_3(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.results_by_topic_v3_and_below
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_add_partitions_to_txn_topic_result_3(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AddPartitionsToTxnRequest, int]]]] = request_decoders(
    (0, 2, _decode_add_partitions_to_txn_request_0),
    (3, 3, _decode_add_partitions_to_txn_request_3),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[AddPartitionsToTxnRequest], list[Buffer]]]] = encoders(
    (0, 2, _encode_add_partitions_to_txn_request_0),
    (3, 3, _encode_add_partitions_to_txn_request_3),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AddPartitionsToTxnResponse, int]]]] = decoders(
    (0, 2, _decode_add_partitions_to_txn_response_0),
    (3, 3, _decode_add_partitions_to_txn_response_3),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[AddPartitionsToTxnResponse], list[Buffer]]]] = encoders(
    (0, 2, _encode_add_partitions_to_txn_response_0),
    (3, 3, _encode_add_partitions_to_txn_response_3),
)
