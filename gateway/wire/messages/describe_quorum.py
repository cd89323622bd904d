# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""DescribeQuorum, versions 0 to 2."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final

from ..primitives import (
    BYTE,
    Buffer,
    COMPACT_NULL,
    Message,
    ZERO_UUID,
    absent,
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

API_KEY: Final = 55
FLEXIBLE_FROM: Final[int | None] = 0

_HB = Struct(">HB")
_h = Struct(">h")
_i = Struct(">i")
_i16sqqqB = Struct(">i16sqqqB")
_iB = Struct(">iB")
_ih = Struct(">ih")
_ihiiq = Struct(">ihiiq")
_iiq = Struct(">iiq")
_iqB = Struct(">iqB")
_iqqqB = Struct(">iqqqB")

class PartitionData(Message):
    partition_index: int = 0


class TopicData(Message):
    topic_name: str = ""
    partitions: Sequence[PartitionData] = ()


class DescribeQuorumRequest(Message):
    topics: Sequence[TopicData] = ()


class Listener(Message):
    name: str = ""
    host: str = ""
    port: int = 0


class Node(Message):
    node_id: int = 0
    listeners: Sequence[Listener] = ()


class ReplicaState(Message):
    replica_id: int = 0
    replica_directory_id: bytes = ZERO_UUID
    log_end_offset: int = 0
    last_fetch_timestamp: int = -1
    last_caught_up_timestamp: int = -1


class PartitionDataResponse(Message):
    partition_index: int = 0
    error_code: int = 0
    error_message: str | None = ""
    leader_id: int = 0
    leader_epoch: int = 0
    high_watermark: int = 0
    current_voters: Sequence[ReplicaState] = ()
    observers: Sequence[ReplicaState] = ()


class TopicDataResponse(Message):
    topic_name: str = ""
    partitions: Sequence[PartitionDataResponse] = ()


class DescribeQuorumResponse(Message):
    error_code: int = 0
    error_message: str | None = ""
    topics: Sequence[TopicDataResponse] = ()
    nodes: Sequence[Node] = ()


def _decode_partition_data_0(b, p, end, counted):
    partition_index, tags = _iB.unpack_from(b, p)
    p += 5
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return PartitionData(partition_index), p


def _decode_topic_data_0(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        topic_name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        topic_name, p = read_compact_string(b, p, end)
    n = b[p] - 1
    if 0 <= n < 127 and n * 5 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 5)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_partition_data_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicData(topic_name, partitions), p


def _decode_describe_quorum_request_0(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_topic_data_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeQuorumRequest(topics), p


def _encode_partition_data_0(o, w):
    w(_iB.pack(o.partition_index, 0))


def _encode_topic_data_0(o, w):
    write_compact_string(w, o.topic_name)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_partition_data_0(item, w)
    w(COMPACT_NULL)


def _encode_describe_quorum_request_0(o, w):
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_data_0(item, w)
    w(COMPACT_NULL)


def _decode_replica_state_0(b, p, end, counted):
    replica_id, log_end_offset, tags = _iqB.unpack_from(b, p)
    p += 13
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReplicaState(replica_id, log_end_offset=log_end_offset), p


def _decode_partition_data_response_0(b, p, end, counted):
    partition_index, error_code, leader_id, leader_epoch, high_watermark = _ihiiq.unpack_from(b, p)
    p += 22
    n, p = read_compact_count(b, p, end, 13)
    current_voters = []
    append = current_voters.append
    for _ in counted(n):
        item, p = _decode_replica_state_0(b, p, end, counted)
        append(item)
    n, p = read_compact_count(b, p, end, 13)
    observers = []
    append = observers.append
    for _ in counted(n):
        item, p = _decode_replica_state_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return PartitionDataResponse(partition_index, error_code, leader_id=leader_id, leader_epoch=leader_epoch, high_watermark=high_watermark, current_voters=current_voters, observers=observers), p


def _decode_topic_data_response_0(b, p, end, counted):
    topic_name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 25)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_partition_data_response_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicDataResponse(topic_name, partitions), p


def _decode_describe_quorum_response_0(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_topic_data_response_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeQuorumResponse(error_code, topics=topics), p


def _decode_replica_state_1(b, p, end, counted):
    replica_id, log_end_offset, last_fetch_timestamp, last_caught_up_timestamp, tags = _iqqqB.unpack_from(b, p)
    p += 29
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReplicaState(replica_id, log_end_offset=log_end_offset, last_fetch_timestamp=last_fetch_timestamp, last_caught_up_timestamp=last_caught_up_timestamp), p


def _decode_partition_data_response_1(b, p, end, counted):
    partition_index, error_code, leader_id, leader_epoch, high_watermark = _ihiiq.unpack_from(b, p)
    p += 22
    n, p = read_compact_count(b, p, end, 29)
    current_voters = []
    append = current_voters.append
    for _ in counted(n):
        item, p = _decode_replica_state_1(b, p, end, counted)
        append(item)
    n, p = read_compact_count(b, p, end, 29)
    observers = []
    append = observers.append
    for _ in counted(n):
        item, p = _decode_replica_state_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return PartitionDataResponse(partition_index, error_code, leader_id=leader_id, leader_epoch=leader_epoch, high_watermark=high_watermark, current_voters=current_voters, observers=observers), p


def _decode_topic_data_response_1(b, p, end, counted):
    topic_name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 25)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_partition_data_response_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicDataResponse(topic_name, partitions), p


def _decode_describe_quorum_response_1(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_topic_data_response_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeQuorumResponse(error_code, topics=topics), p


def _decode_replica_state_2(b, p, end, counted):
    replica_id, replica_directory_id, log_end_offset, last_fetch_timestamp, last_caught_up_timestamp, tags = _i16sqqqB.unpack_from(b, p)
    p += 45
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ReplicaState(replica_id, replica_directory_id, log_end_offset, last_fetch_timestamp, last_caught_up_timestamp), p


def _decode_partition_data_response_2(b, p, end, counted):
    partition_index, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    leader_id, leader_epoch, high_watermark = _iiq.unpack_from(b, p)
    p += 16
    n, p = read_compact_count(b, p, end, 45)
    current_voters = []
    append = current_voters.append
    for _ in counted(n):
        item, p = _decode_replica_state_2(b, p, end, counted)
        append(item)
    n, p = read_compact_count(b, p, end, 45)
    observers = []
    append = observers.append
    for _ in counted(n):
        item, p = _decode_replica_state_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return PartitionDataResponse(partition_index, error_code, error_message, leader_id, leader_epoch, high_watermark, current_voters, observers), p


def _decode_topic_data_response_2(b, p, end, counted):
    topic_name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 26)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_partition_data_response_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicDataResponse(topic_name, partitions), p


def _decode_listener_2(b, p, end, counted):
    name, p = read_compact_string(b, p, end)
    host, p = read_compact_string(b, p, end)
    port, tags = _HB.unpack_from(b, p)
    p += 3
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return Listener(name, host, port), p


def _decode_node_2(b, p, end, counted):
    (node_id,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 5)
    listeners = []
    append = listeners.append
    for _ in counted(n):
        item, p = _decode_listener_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return Node(node_id, listeners), p


def _decode_describe_quorum_response_2(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_topic_data_response_2(b, p, end, counted)
        append(item)
    n, p = read_compact_count(b, p, end, 6)
    nodes = []
    append = nodes.append
    for _ in counted(n):
        item, p = _decode_node_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeQuorumResponse(error_code, error_message, topics, nodes), p


def _encode_replica_state_0(o, w):
    if o.replica_directory_id != ZERO_UUID:
        raise absent("ReplicaState.replica_directory_id")
    w(_iqB.pack(o.replica_id, o.log_end_offset, 0))


def _encode_partition_data_response_0(o, w):
    w(_ihiiq.pack(o.partition_index, o.error_code, o.leader_id, o.leader_epoch, o.high_watermark))
    x = o.current_voters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_replica_state_0(item, w)
    x = o.observers
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_replica_state_0(item, w)
    w(COMPACT_NULL)


def _encode_topic_data_response_0(o, w):
    x = o.topic_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_partition_data_response_0(item, w)
    w(COMPACT_NULL)


def _encode_describe_quorum_response_0(o, w):
    if o.nodes:
        raise absent("DescribeQuorumResponse.nodes")
    w(_h.pack(o.error_code))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_data_response_0(item, w)
    w(COMPACT_NULL)


def _encode_replica_state_1(o, w):
    if o.replica_directory_id != ZERO_UUID:
        raise absent("ReplicaState.replica_directory_id")
    w(_iqqqB.pack(o.replica_id, o.log_end_offset, o.last_fetch_timestamp, o.last_caught_up_timestamp, 0))


def _encode_partition_data_response_1(o, w):
    w(_ihiiq.pack(o.partition_index, o.error_code, o.leader_id, o.leader_epoch, o.high_watermark))
    x = o.current_voters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_replica_state_1(item, w)
    x = o.observers
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_replica_state_1(item, w)
    w(COMPACT_NULL)


def _encode_topic_data_response_1(o, w):
    x = o.topic_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_partition_data_response_1(item, w)
    w(COMPACT_NULL)


def _encode_describe_quorum_response_1(o, w):
    if o.nodes:
        raise absent("DescribeQuorumResponse.nodes")
    w(_h.pack(o.error_code))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_data_response_1(item, w)
    w(COMPACT_NULL)


def _encode_replica_state_2(o, w):
    w(_i16sqqqB.pack(o.replica_id, o.replica_directory_id, o.log_end_offset, o.last_fetch_timestamp, o.last_caught_up_timestamp, 0))


def _encode_partition_data_response_2(o, w):
    w(_ih.pack(o.partition_index, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(_iiq.pack(o.leader_id, o.leader_epoch, o.high_watermark))
    x = o.current_voters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_replica_state_2(item, w)
    x = o.observers
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_replica_state_2(item, w)
    w(COMPACT_NULL)


def _encode_topic_data_response_2(o, w):
    x = o.topic_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_partition_data_response_2(item, w)
    w(COMPACT_NULL)


def _encode_listener_2(o, w):
    x = o.name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.host.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_HB.pack(o.port, 0))


def _encode_node_2(o, w):
    w(_i.pack(o.node_id))
    x = o.listeners
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_listener_2(item, w)
    w(COMPACT_NULL)


def _encode_describe_quorum_response_2(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_data_response_2(item, w)
    x = o.nodes
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_node_2(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeQuorumRequest, int]]]] = request_decoders(
    (0, 2, _decode_describe_quorum_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[DescribeQuorumRequest], list[Buffer]]]] = encoders(
    (0, 2, _encode_describe_quorum_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeQuorumResponse, int]]]] = decoders(
    (0, 0, _decode_describe_quorum_response_0),
    (1, 1, _decode_describe_quorum_response_1),
    (2, 2, _decode_describe_quorum_response_2),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[DescribeQuorumResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_quorum_response_0),
    (1, 1, _encode_describe_quorum_response_1),
    (2, 2, _encode_describe_quorum_response_2),
)
