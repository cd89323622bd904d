# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""ListPartitionReassignments, versions 0 to 0."""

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
    read_compact_nullable_count,
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 46
FLEXIBLE_FROM: Final[int | None] = 0

_i = Struct(">i")
_ih = Struct(">ih")

class ListPartitionReassignmentsTopics(Message):
    name: str = ""
    partition_indexes: Sequence[int] = ()


class ListPartitionReassignmentsRequest(Message):
    timeout_ms: int = 60000
    topics: Sequence[ListPartitionReassignmentsTopics] | None = None


class OngoingPartitionReassignment(Message):
    partition_index: int = 0
    replicas: Sequence[int] = ()
    adding_replicas: Sequence[int] = ()
    removing_replicas: Sequence[int] = ()


class OngoingTopicReassignment(Message):
    name: str = ""
    partitions: Sequence[OngoingPartitionReassignment] = ()


class ListPartitionReassignmentsResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    error_message: str | None = ""
    topics: Sequence[OngoingTopicReassignment] = ()


def _decode_list_partition_reassignments_topics_0(b, p, end, counted):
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
    return ListPartitionReassignmentsTopics(name, partition_indexes), p


def _decode_list_partition_reassignments_request_0(b, p, end, counted):
    (timeout_ms,) = _i.unpack_from(b, p)
    p += 4
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_nullable_count(b, p, end, 3)
    if n < 0:
        topics = None
    else:
        topics = []
        append = topics.append
        for _ in counted(n):
            item, p = _decode_list_partition_reassignments_topics_0(b, p, end, counted)
            append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListPartitionReassignmentsRequest(timeout_ms, topics), p


def _encode_list_partition_reassignments_topics_0(o, w):
    write_compact_string(w, o.name)
    x = o.partition_indexes
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_list_partition_reassignments_request_0(o, w):
    w(_i.pack(o.timeout_ms))
    x = o.topics
    if x is None:
        w(COMPACT_NULL)
    else:
        n = len(x) + 1
        w(BYTE[n] if n < 128 else unsigned(n))
        for item in x:
            _encode_list_partition_reassignments_topics_0(item, w)
    w(COMPACT_NULL)


def _decode_ongoing_partition_reassignment_0(b, p, end, counted):
    (partition_index,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 4)
    counted(n >> 2)
    replicas = unpack_from(f">{n}i", b, p)
    p += 4 * n
    n, p = read_compact_count(b, p, end, 4)
    counted(n >> 2)
    adding_replicas = unpack_from(f">{n}i", b, p)
    p += 4 * n
    n, p = read_compact_count(b, p, end, 4)
    counted(n >> 2)
    removing_replicas = unpack_from(f">{n}i", b, p)
    p += 4 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return OngoingPartitionReassignment(partition_index, replicas, adding_replicas, removing_replicas), p


def _decode_ongoing_topic_reassignment_0(b, p, end, counted):
    name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 8)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_ongoing_partition_reassignment_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return OngoingTopicReassignment(name, partitions), p


def _decode_list_partition_reassignments_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_ongoing_topic_reassignment_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListPartitionReassignmentsResponse(throttle_time_ms, error_code, error_message, topics), p


def _encode_ongoing_partition_reassignment_0(o, w):
    w(_i.pack(o.partition_index))
    x = o.replicas
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    x = o.adding_replicas
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    x = o.removing_replicas
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_ongoing_topic_reassignment_0(o, w):
    x = o.name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_ongoing_partition_reassignment_0(item, w)
    w(COMPACT_NULL)


def _encode_list_partition_reassignments_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_ongoing_topic_reassignment_0(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ListPartitionReassignmentsRequest, int]]]] = request_decoders(
    (0, 0, _decode_list_partition_reassignments_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[ListPartitionReassignmentsRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_list_partition_reassignments_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ListPartitionReassignmentsResponse, int]]]] = decoders(
    (0, 0, _decode_list_partition_reassignments_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[ListPartitionReassignmentsResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_list_partition_reassignments_response_0),
)
