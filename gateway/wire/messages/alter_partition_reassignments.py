# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""AlterPartitionReassignments, versions 0 to 1."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct, pack, unpack_from
from typing import Final

from ..primitives import (
    BYTE,
    Buffer,
    COMPACT_NULL,
    Message,
    absent,
    decoders,
    encoders,
    read_compact_count,
    read_compact_nullable_count,
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 45
FLEXIBLE_FROM: Final[int | None] = 0

_i = Struct(">i")
_it = Struct(">i?")
_ith = Struct(">i?h")
_ih = Struct(">ih")

class ReassignablePartition(Message):
    partition_index: int = 0
    replicas: Sequence[int] | None = None


class ReassignableTopic(Message):
    name: str = ""
    partitions: Sequence[ReassignablePartition] = ()


class AlterPartitionReassignmentsRequest(Message):
    timeout_ms: int = 60000
    allow_replication_factor_change: bool = True
    topics: Sequence[ReassignableTopic] = ()


class ReassignablePartitionResponse(Message):
    partition_index: int = 0
    error_code: int = 0
    error_message: str | None = ""


class ReassignableTopicResponse(Message):
    name: str = ""
    partitions: Sequence[ReassignablePartitionResponse] = ()


class AlterPartitionReassignmentsResponse(Message):
    throttle_time_ms: int = 0
    allow_replication_factor_change: bool = True
    error_code: int = 0
    error_message: str | None = ""
    responses: Sequence[ReassignableTopicResponse] = ()


def _decode_reassignable_partition_0(b, p, end, counted):
    (partition_index,) = _i.unpack_from(b, p)
    p += 4
    n = b[p] - 1
    if 0 <= n < 127 and n * 4 < end - p:
        p += 1
    else:
        n, p = read_compact_nullable_count(b, p, end, 4)
    if n < 0:
        replicas = None
    else:
        counted(n >> 2)
        replicas = unpack_from(f">{n}i", b, p)
        p += 4 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReassignablePartition(partition_index, replicas), p


def _decode_reassignable_topic_0(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        name, p = read_compact_string(b, p, end)
    n = b[p] - 1
    if 0 <= n < 127 and n * 6 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 6)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_reassignable_partition_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReassignableTopic(name, partitions), p


def _decode_alter_partition_reassignments_request_0(b, p, end, counted):
    (timeout_ms,) = _i.unpack_from(b, p)
    p += 4
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_reassignable_topic_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterPartitionReassignmentsRequest(timeout_ms, topics=topics), p


def _decode_alter_partition_reassignments_request_1(b, p, end, counted):
    timeout_ms, allow_replication_factor_change = _it.unpack_from(b, p)
    p += 5
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_reassignable_topic_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterPartitionReassignmentsRequest(timeout_ms, allow_replication_factor_change, topics), p


def _encode_reassignable_partition_0(o, w):
    w(_i.pack(o.partition_index))
    x = o.replicas
    if x is None:
        w(COMPACT_NULL)
    else:
        n = len(x) + 1
        w(BYTE[n] if n < 128 else unsigned(n))
        w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_reassignable_topic_0(o, w):
    write_compact_string(w, o.name)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_reassignable_partition_0(item, w)
    w(COMPACT_NULL)


def _encode_alter_partition_reassignments_request_0(o, w):
    if o.allow_replication_factor_change != True:
        raise absent("AlterPartitionReassignmentsRequest.allow_replication_factor_change")
    w(_i.pack(o.timeout_ms))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_reassignable_topic_0(item, w)
    w(COMPACT_NULL)


def _encode_alter_partition_reassignments_request_1(o, w):
    w(_it.pack(o.timeout_ms, o.allow_replication_factor_change))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_reassignable_topic_0(item, w)
    w(COMPACT_NULL)


def _decode_reassignable_partition_response_0(b, p, end, counted):
    partition_index, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReassignablePartitionResponse(partition_index, error_code, error_message), p


def _decode_reassignable_topic_response_0(b, p, end, counted):
    name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 8)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_reassignable_partition_response_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReassignableTopicResponse(name, partitions), p


def _decode_alter_partition_reassignments_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 3)
    responses = []
    append = responses.append
    for _ in counted(n):
        item, p = _decode_reassignable_topic_response_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterPartitionReassignmentsResponse(throttle_time_ms, error_code=error_code, error_message=error_message, responses=responses), p


def _decode_alter_partition_reassignments_response_1(b, p, end, counted):
    throttle_time_ms, allow_replication_factor_change, error_code = _ith.unpack_from(b, p)
    p += 7
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 3)
    responses = []
    append = responses.append
    for _ in counted(n):
        item, p = _decode_reassignable_topic_response_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterPartitionReassignmentsResponse(throttle_time_ms, allow_replication_factor_change, error_code, error_message, responses), p


def _encode_reassignable_partition_response_0(o, w):
    w(_ih.pack(o.partition_index, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(COMPACT_NULL)


def _encode_reassignable_topic_response_0(o, w):
    x = o.name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_reassignable_partition_response_0(item, w)
    w(COMPACT_NULL)


def _encode_alter_partition_reassignments_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.responses
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_reassignable_topic_response_0(item, w)
    w(COMPACT_NULL)


def _encode_alter_partition_reassignments_response_1(o, w):
    w(_ith.pack(o.throttle_time_ms, o.allow_replication_factor_change, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.responses
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_reassignable_topic_response_0(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AlterPartitionReassignmentsRequest, int]]]] = request_decoders(
    (0, 0, _decode_alter_partition_reassignments_request_0),
    (1, 1, _decode_alter_partition_reassignments_request_1),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[AlterPartitionReassignmentsRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_alter_partition_reassignments_request_0),
    (1, 1, _encode_alter_partition_reassignments_request_1),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AlterPartitionReassignmentsResponse, int]]]] = decoders(
    (0, 0, _decode_alter_partition_reassignments_response_0),
    (1, 1, _decode_alter_partition_reassignments_response_1),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[AlterPartitionReassignmentsResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_alter_partition_reassignments_response_0),
    (1, 1, _encode_alter_partition_reassignments_response_1),
)
