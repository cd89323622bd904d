# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""DescribeProducers, versions 0 to 0."""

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
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 61
FLEXIBLE_FROM: Final[int | None] = 0

_i = Struct(">i")
_ih = Struct(">ih")
_qiiqiqB = Struct(">qiiqiqB")

class TopicRequest(Message):
    name: str = ""
    partition_indexes: Sequence[int] = ()


class DescribeProducersRequest(Message):
    topics: Sequence[TopicRequest] = ()


class ProducerState(Message):
    producer_id: int = 0
    producer_epoch: int = 0
    last_sequence: int = -1
    last_timestamp: int = -1
    coordinator_epoch: int = 0
    current_txn_start_offset: int = -1


class PartitionResponse(Message):
    partition_index: int = 0
    error_code: int = 0
    error_message: str | None = None
    active_producers: Sequence[ProducerState] = ()


class TopicResponse(Message):
    name: str = ""
    partitions: Sequence[PartitionResponse] = ()


class DescribeProducersResponse(Message):
    throttle_time_ms: int = 0
    topics: Sequence[TopicResponse] = ()


def _decode_topic_request_0(b, p, end, counted):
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
    return TopicRequest(name, partition_indexes), p


def _decode_describe_producers_request_0(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_topic_request_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeProducersRequest(topics), p


def _encode_topic_request_0(o, w):
    write_compact_string(w, o.name)
    x = o.partition_indexes
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_describe_producers_request_0(o, w):
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_request_0(item, w)
    w(COMPACT_NULL)


def _decode_producer_state_0(b, p, end, counted):
    producer_id, producer_epoch, last_sequence, last_timestamp, coordinator_epoch, current_txn_start_offset, tags = _qiiqiqB.unpack_from(b, p)
    p += 37
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ProducerState(producer_id, producer_epoch, last_sequence, last_timestamp, coordinator_epoch, current_txn_start_offset), p


def _decode_partition_response_0(b, p, end, counted):
    partition_index, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 37)
    active_producers = []
    append = active_producers.append
    for _ in counted(n):
        item, p = _decode_producer_state_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return PartitionResponse(partition_index, error_code, error_message, active_producers), p


def _decode_topic_response_0(b, p, end, counted):
    name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 9)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_partition_response_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicResponse(name, partitions), p


def _decode_describe_producers_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_topic_response_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeProducersResponse(throttle_time_ms, topics), p


def _encode_producer_state_0(o, w):
    w(_qiiqiqB.pack(o.producer_id, o.producer_epoch, o.last_sequence, o.last_timestamp, o.coordinator_epoch, o.current_txn_start_offset, 0))


def _encode_partition_response_0(o, w):
    w(_ih.pack(o.partition_index, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.active_producers
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_producer_state_0(item, w)
    w(COMPACT_NULL)


def _encode_topic_response_0(o, w):
    x = o.name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_partition_response_0(item, w)
    w(COMPACT_NULL)


def _encode_describe_producers_response_0(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_response_0(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeProducersRequest, int]]]] = request_decoders(
    (0, 0, _decode_describe_producers_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[DescribeProducersRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_producers_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeProducersResponse, int]]]] = decoders(
    (0, 0, _decode_describe_producers_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[DescribeProducersResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_producers_response_0),
)
