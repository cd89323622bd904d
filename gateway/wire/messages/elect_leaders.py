# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""ElectLeaders, versions 0 to 2."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct, pack, unpack_from
from typing import Final

from ..primitives import (
    BYTE,
    Buffer,
    COMPACT_NULL,
    LEGACY_NULL,
    Message,
    absent,
    decoders,
    encoders,
    read_compact_count,
    read_compact_nullable_count,
    read_compact_nullable_string,
    read_compact_string,
    read_legacy_count,
    read_legacy_nullable_count,
    read_legacy_nullable_string,
    read_legacy_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
    write_legacy_nullable_string,
    write_legacy_string,
)

API_KEY: Final = 43
FLEXIBLE_FROM: Final[int | None] = 2

_b = Struct(">b")
_h = Struct(">h")
_i = Struct(">i")
_iB = Struct(">iB")
_ih = Struct(">ih")

class TopicPartitions(Message):
    topic: str = ""
    partitions: Sequence[int] = ()


class ElectLeadersRequest(Message):
    election_type: int = 0
    topic_partitions: Sequence[TopicPartitions] | None = ()
    timeout_ms: int = 60000


class PartitionResult(Message):
    partition_id: int = 0
    error_code: int = 0
    error_message: str | None = ""


class ReplicaElectionResult(Message):
    topic: str = ""
    partition_result: Sequence[PartitionResult] = ()


class ElectLeadersResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    replica_election_results: Sequence[ReplicaElectionResult] = ()


def _decode_topic_partitions_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        topic = str(b[p + 2:q], "utf-8")
        p = q
    else:
        topic, p = read_legacy_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 4)
    counted(n >> 2)
    partitions = unpack_from(f">{n}i", b, p)
    p += 4 * n
    return TopicPartitions(topic, partitions), p


def _decode_elect_leaders_request_0(b, p, end, counted):
    n, p = read_legacy_nullable_count(b, p, end, 6)
    if n < 0:
        topic_partitions = None
    else:
        topic_partitions = []
        append = topic_partitions.append
        for _ in counted(n):
            item, p = _decode_topic_partitions_0(b, p, end, counted)
            append(item)
    (timeout_ms,) = _i.unpack_from(b, p)
    p += 4
    return ElectLeadersRequest(topic_partitions=topic_partitions, timeout_ms=timeout_ms), p


def _decode_elect_leaders_request_1(b, p, end, counted):
    (election_type,) = _b.unpack_from(b, p)
    p += 1
    n, p = read_legacy_nullable_count(b, p, end, 6)
    if n < 0:
        topic_partitions = None
    else:
        topic_partitions = []
        append = topic_partitions.append
        for _ in counted(n):
            item, p = _decode_topic_partitions_0(b, p, end, counted)
            append(item)
    (timeout_ms,) = _i.unpack_from(b, p)
    p += 4
    return ElectLeadersRequest(election_type, topic_partitions, timeout_ms), p


def _decode_topic_partitions_2(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        topic = str(b[p + 1:q], "utf-8")
        p = q
    else:
        topic, p = read_compact_string(b, p, end)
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
    return TopicPartitions(topic, partitions), p


def _decode_elect_leaders_request_2(b, p, end, counted):
    (election_type,) = _b.unpack_from(b, p)
    p += 1
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_nullable_count(b, p, end, 3)
    if n < 0:
        topic_partitions = None
    else:
        topic_partitions = []
        append = topic_partitions.append
        for _ in counted(n):
            item, p = _decode_topic_partitions_2(b, p, end, counted)
            append(item)
    timeout_ms, tags = _iB.unpack_from(b, p)
    p += 5
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ElectLeadersRequest(election_type, topic_partitions, timeout_ms), p


def _encode_topic_partitions_0(o, w):
    write_legacy_string(w, o.topic)
    x = o.partitions
    w(_i.pack(len(x)))
    w(pack(f">{len(x)}i", *x))


def _encode_elect_leaders_request_0(o, w):
    if o.election_type != 0:
        raise absent("ElectLeadersRequest.election_type")
    x = o.topic_partitions
    if x is None:
        w(LEGACY_NULL)
    else:
        w(_i.pack(len(x)))
        for item in x:
            _encode_topic_partitions_0(item, w)
    w(_i.pack(o.timeout_ms))


def _encode_elect_leaders_request_1(o, w):
    w(_b.pack(o.election_type))
    x = o.topic_partitions
    if x is None:
        w(LEGACY_NULL)
    else:
        w(_i.pack(len(x)))
        for item in x:
            _encode_topic_partitions_0(item, w)
    w(_i.pack(o.timeout_ms))


def _encode_topic_partitions_2(o, w):
    write_compact_string(w, o.topic)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_elect_leaders_request_2(o, w):
    w(_b.pack(o.election_type))
    x = o.topic_partitions
    if x is None:
        w(COMPACT_NULL)
    else:
        n = len(x) + 1
        w(BYTE[n] if n < 128 else unsigned(n))
        for item in x:
            _encode_topic_partitions_2(item, w)
    w(_iB.pack(o.timeout_ms, 0))


def _decode_partition_result_0(b, p, end, counted):
    partition_id, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_legacy_nullable_string(b, p, end)
    return PartitionResult(partition_id, error_code, error_message), p


def _decode_replica_election_result_0(b, p, end, counted):
    topic, p = read_legacy_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 8)
    partition_result = []
    append = partition_result.append
    for _ in counted(n):
        item, p = _decode_partition_result_0(b, p, end, counted)
        append(item)
    return ReplicaElectionResult(topic, partition_result), p


def _decode_elect_leaders_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_legacy_count(b, p, end, 6)
    replica_election_results = []
    append = replica_election_results.append
    for _ in counted(n):
        item, p = _decode_replica_election_result_0(b, p, end, counted)
        append(item)
    return ElectLeadersResponse(throttle_time_ms, replica_election_results=replica_election_results), p


def _decode_elect_leaders_response_1(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    n, p = read_legacy_count(b, p, end, 6)
    replica_election_results = []
    append = replica_election_results.append
    for _ in counted(n):
        item, p = _decode_replica_election_result_0(b, p, end, counted)
        append(item)
    return ElectLeadersResponse(throttle_time_ms, error_code, replica_election_results), p


def _decode_partition_result_2(b, p, end, counted):
    partition_id, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return PartitionResult(partition_id, error_code, error_message), p


def _decode_replica_election_result_2(b, p, end, counted):
    topic, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 8)
    partition_result = []
    append = partition_result.append
    for _ in counted(n):
        item, p = _decode_partition_result_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReplicaElectionResult(topic, partition_result), p


def _decode_elect_leaders_response_2(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    n, p = read_compact_count(b, p, end, 3)
    replica_election_results = []
    append = replica_election_results.append
    for _ in counted(n):
        item, p = _decode_replica_election_result_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ElectLeadersResponse(throttle_time_ms, error_code, replica_election_results), p


def _encode_partition_result_0(o, w):
    w(_ih.pack(o.partition_id, o.error_code))
    write_legacy_nullable_string(w, o.error_message)


def _encode_replica_election_result_0(o, w):
    x = o.topic.encode()
    w(_h.pack(len(x)))
    w(x)
    x = o.partition_result
    w(_i.pack(len(x)))
    for item in x:
        _encode_partition_result_0(item, w)


def _encode_elect_leaders_response_0(o, w):
    if o.error_code != 0:
        raise absent("ElectLeadersResponse.error_code")
    w(_i.pack(o.throttle_time_ms))
    x = o.replica_election_results
    w(_i.pack(len(x)))
    for item in x:
        _encode_replica_election_result_0(item, w)


def _encode_elect_leaders_response_1(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    x = o.replica_election_results
    w(_i.pack(len(x)))
    for item in x:
        _encode_replica_election_result_0(item, w)


def _encode_partition_result_2(o, w):
    w(_ih.pack(o.partition_id, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(COMPACT_NULL)


def _encode_replica_election_result_2(o, w):
    x = o.topic.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partition_result
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_partition_result_2(item, w)
    w(COMPACT_NULL)


def _encode_elect_leaders_response_2(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    x = o.replica_election_results
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_replica_election_result_2(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ElectLeadersRequest, int]]]] = request_decoders(
    (0, 0, _decode_elect_leaders_request_0),
    (1, 1, _decode_elect_leaders_request_1),
    (2, 2, _decode_elect_leaders_request_2),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[ElectLeadersRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_elect_leaders_request_0),
    (1, 1, _encode_elect_leaders_request_1),
    (2, 2, _encode_elect_leaders_request_2),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ElectLeadersResponse, int]]]] = decoders(
    (0, 0, _decode_elect_leaders_response_0),
    (1, 1, _decode_elect_leaders_response_1),
    (2, 2, _decode_elect_leaders_response_2),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[ElectLeadersResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_elect_leaders_response_0),
    (1, 1, _encode_elect_leaders_response_1),
    (2, 2, _encode_elect_leaders_response_2),
)
