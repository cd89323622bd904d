# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""ConsumerGroupDescribe, versions 0 to 1."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct, pack, unpack_from
from typing import Final

from ..primitives import (
    BYTE,
    Buffer,
    COMPACT_NULL,
    Message,
    ZERO_UUID,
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

API_KEY: Final = 69
FLEXIBLE_FROM: Final[int | None] = 0

_16s = Struct(">16s")
_tB = Struct(">?B")
_bB = Struct(">bB")
_h = Struct(">h")
_i = Struct(">i")
_iB = Struct(">iB")
_ii = Struct(">ii")

class ConsumerGroupDescribeRequest(Message):
    group_ids: Sequence[str] = ()
    include_authorized_operations: bool = False


class TopicPartitions(Message):
    topic_id: bytes = ZERO_UUID
    topic_name: str = ""
    partitions: Sequence[int] = ()


class Assignment(Message):
    topic_partitions: Sequence[TopicPartitions] = ()


class Member(Message):
    member_id: str = ""
    instance_id: str | None = None
    rack_id: str | None = None
    member_epoch: int = 0
    client_id: str = ""
    client_host: str = ""
    subscribed_topic_names: Sequence[str] = ()
    subscribed_topic_regex: str | None = None
    assignment: Assignment | None = None
    target_assignment: Assignment | None = None
    member_type: int = -1


class DescribedGroup(Message):
    error_code: int = 0
    error_message: str | None = None
    group_id: str = ""
    group_state: str = ""
    group_epoch: int = 0
    assignment_epoch: int = 0
    assignor_name: str = ""
    members: Sequence[Member] = ()
    authorized_operations: int = -2147483648


class ConsumerGroupDescribeResponse(Message):
    throttle_time_ms: int = 0
    groups: Sequence[DescribedGroup] = ()


def _decode_consumer_group_describe_request_0(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 1 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 1)
    group_ids = []
    append = group_ids.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    include_authorized_operations, tags = _tB.unpack_from(b, p)
    p += 2
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ConsumerGroupDescribeRequest(group_ids, include_authorized_operations), p


def _encode_consumer_group_describe_request_0(o, w):
    x = o.group_ids
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    w(_tB.pack(o.include_authorized_operations, 0))


def _decode_topic_partitions_0(b, p, end, counted):
    (topic_id,) = _16s.unpack_from(b, p)
    p += 16
    topic_name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 4)
    counted(n >> 2)
    partitions = unpack_from(f">{n}i", b, p)
    p += 4 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicPartitions(topic_id, topic_name, partitions), p


def _decode_assignment_0(b, p, end, counted):
    n, p = read_compact_count(b, p, end, 19)
    topic_partitions = []
    append = topic_partitions.append
    for _ in counted(n):
        item, p = _decode_topic_partitions_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return Assignment(topic_partitions), p


def _decode_member_0(b, p, end, counted):
    member_id, p = read_compact_string(b, p, end)
    instance_id, p = read_compact_nullable_string(b, p, end)
    rack_id, p = read_compact_nullable_string(b, p, end)
    (member_epoch,) = _i.unpack_from(b, p)
    p += 4
    client_id, p = read_compact_string(b, p, end)
    client_host, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 1)
    subscribed_topic_names = []
    append = subscribed_topic_names.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    subscribed_topic_regex, p = read_compact_nullable_string(b, p, end)
    assignment, p = _decode_assignment_0(b, p, end, counted)
    target_assignment, p = _decode_assignment_0(b, p, end, counted)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return Member(member_id, instance_id, rack_id, member_epoch, client_id, client_host, subscribed_topic_names, subscribed_topic_regex, assignment, target_assignment), p


def _decode_described_group_0(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    group_id, p = read_compact_string(b, p, end)
    group_state, p = read_compact_string(b, p, end)
    group_epoch, assignment_epoch = _ii.unpack_from(b, p)
    p += 8
    assignor_name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 16)
    members = []
    append = members.append
    for _ in counted(n):
        item, p = _decode_member_0(b, p, end, counted)
        append(item)
    authorized_operations, tags = _iB.unpack_from(b, p)
    p += 5
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribedGroup(error_code, error_message, group_id, group_state, group_epoch, assignment_epoch, assignor_name, members, authorized_operations), p


def _decode_consumer_group_describe_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 20)
    groups = []
    append = groups.append
    for _ in counted(n):
        item, p = _decode_described_group_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ConsumerGroupDescribeResponse(throttle_time_ms, groups), p


def _decode_member_1(b, p, end, counted):
    member_id, p = read_compact_string(b, p, end)
    instance_id, p = read_compact_nullable_string(b, p, end)
    rack_id, p = read_compact_nullable_string(b, p, end)
    (member_epoch,) = _i.unpack_from(b, p)
    p += 4
    client_id, p = read_compact_string(b, p, end)
    client_host, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 1)
    subscribed_topic_names = []
    append = subscribed_topic_names.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    subscribed_topic_regex, p = read_compact_nullable_string(b, p, end)
    assignment, p = _decode_assignment_0(b, p, end, counted)
    target_assignment, p = _decode_assignment_0(b, p, end, counted)
    member_type, tags = _bB.unpack_from(b, p)
    p += 2
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return Member(member_id, instance_id, rack_id, member_epoch, client_id, client_host, subscribed_topic_names, subscribed_topic_regex, assignment, target_assignment, member_type), p


def _decode_described_group_1(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    group_id, p = read_compact_string(b, p, end)
    group_state, p = read_compact_string(b, p, end)
    group_epoch, assignment_epoch = _ii.unpack_from(b, p)
    p += 8
    assignor_name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 17)
    members = []
    append = members.append
    for _ in counted(n):
        item, p = _decode_member_1(b, p, end, counted)
        append(item)
    authorized_operations, tags = _iB.unpack_from(b, p)
    p += 5
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribedGroup(error_code, error_message, group_id, group_state, group_epoch, assignment_epoch, assignor_name, members, authorized_operations), p


def _decode_consumer_group_describe_response_1(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 20)
    groups = []
    append = groups.append
    for _ in counted(n):
        item, p = _decode_described_group_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ConsumerGroupDescribeResponse(throttle_time_ms, groups), p


def _encode_topic_partitions_0(o, w):
    w(_16s.pack(o.topic_id))
    x = o.topic_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_assignment_0(o, w):
    x = o.topic_partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_partitions_0(item, w)
    w(COMPACT_NULL)


def _encode_member_0(o, w):
    x = o.member_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    if o.instance_id is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.instance_id)
    if o.rack_id is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.rack_id)
    w(_i.pack(o.member_epoch))
    x = o.client_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.client_host.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.subscribed_topic_names
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    if o.subscribed_topic_regex is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.subscribed_topic_regex)
    _encode_assignment_0(o.assignment, w)
    _encode_assignment_0(o.target_assignment, w)
    w(COMPACT_NULL)


def _encode_described_group_0(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.group_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.group_state.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_ii.pack(o.group_epoch, o.assignment_epoch))
    x = o.assignor_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.members
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_member_0(item, w)
    w(_iB.pack(o.authorized_operations, 0))


def _encode_consumer_group_describe_response_0(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.groups
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_described_group_0(item, w)
    w(COMPACT_NULL)


def _encode_member_1(o, w):
    x = o.member_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    if o.instance_id is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.instance_id)
    if o.rack_id is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.rack_id)
    w(_i.pack(o.member_epoch))
    x = o.client_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.client_host.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.subscribed_topic_names
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    if o.subscribed_topic_regex is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.subscribed_topic_regex)
    _encode_assignment_0(o.assignment, w)
    _encode_assignment_0(o.target_assignment, w)
    w(_bB.pack(o.member_type, 0))


def _encode_described_group_1(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.group_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.group_state.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_ii.pack(o.group_epoch, o.assignment_epoch))
    x = o.assignor_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.members
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_member_1(item, w)
    w(_iB.pack(o.authorized_operations, 0))


def _encode_consumer_group_describe_response_1(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.groups
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_described_group_1(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ConsumerGroupDescribeRequest, int]]]] = request_decoders(
    (0, 1, _decode_consumer_group_describe_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[ConsumerGroupDescribeRequest], list[Buffer]]]] = encoders(
    (0, 1, _encode_consumer_group_describe_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ConsumerGroupDescribeResponse, int]]]] = decoders(
    (0, 0, _decode_consumer_group_describe_response_0),
    (1, 1, _decode_consumer_group_describe_response_1),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[ConsumerGroupDescribeResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_consumer_group_describe_response_0),
    (1, 1, _encode_consumer_group_describe_response_1),
)
