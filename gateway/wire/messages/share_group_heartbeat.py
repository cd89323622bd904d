# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""ShareGroupHeartbeat, versions 1 to 1."""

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
    read_compact_nullable_count,
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 76
FLEXIBLE_FROM: Final[int | None] = 0

_16s = Struct(">16s")
_i = Struct(">i")
_ih = Struct(">ih")
_ii = Struct(">ii")

class ShareGroupHeartbeatRequest(Message):
    group_id: str = ""
    member_id: str = ""
    member_epoch: int = 0
    rack_id: str | None = None
    subscribed_topic_names: Sequence[str] | None = None


class TopicPartitions(Message):
    topic_id: bytes = ZERO_UUID
    partitions: Sequence[int] = ()


class Assignment(Message):
    topic_partitions: Sequence[TopicPartitions] = ()


class ShareGroupHeartbeatResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    error_message: str | None = None
    member_id: str | None = None
    member_epoch: int = 0
    heartbeat_interval_ms: int = 0
    assignment: Assignment | None = None


def _decode_share_group_heartbeat_request_1(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        group_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        group_id, p = read_compact_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        member_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        member_id, p = read_compact_string(b, p, end)
    (member_epoch,) = _i.unpack_from(b, p)
    p += 4
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        rack_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        rack_id, p = read_compact_nullable_string(b, p, end)
    n = b[p] - 1
    if 0 <= n < 127 and n * 1 < end - p:
        p += 1
    else:
        n, p = read_compact_nullable_count(b, p, end, 1)
    if n < 0:
        subscribed_topic_names = None
    else:
        subscribed_topic_names = []
        append = subscribed_topic_names.append
        for _ in counted(n):
            item, p = read_compact_string(b, p, end)
            append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ShareGroupHeartbeatRequest(group_id, member_id, member_epoch, rack_id, subscribed_topic_names), p


def _encode_share_group_heartbeat_request_1(o, w):
    write_compact_string(w, o.group_id)
    write_compact_string(w, o.member_id)
    w(_i.pack(o.member_epoch))
    write_compact_nullable_string(w, o.rack_id)
    x = o.subscribed_topic_names
    if x is None:
        w(COMPACT_NULL)
    else:
        n = len(x) + 1
        w(BYTE[n] if n < 128 else unsigned(n))
        for item in x:
            write_compact_string(w, item)
    w(COMPACT_NULL)


def _decode_topic_partitions_1(b, p, end, counted):
    (topic_id,) = _16s.unpack_from(b, p)
    p += 16
    n, p = read_compact_count(b, p, end, 4)
    counted(n >> 2)
    partitions = unpack_from(f">{n}i", b, p)
    p += 4 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicPartitions(topic_id, partitions), p


def _decode_assignment_1(b, p, end, counted):
    n, p = read_compact_count(b, p, end, 18)
    topic_partitions = []
    append = topic_partitions.append
    for _ in counted(n):
        item, p = _decode_topic_partitions_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return Assignment(topic_partitions), p


def _decode_share_group_heartbeat_response_1(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    member_id, p = read_compact_nullable_string(b, p, end)
    member_epoch, heartbeat_interval_ms = _ii.unpack_from(b, p)
    p += 8
    n = b[p]
    p += 1
    if n > 127:
        assignment = None
    else:
        assignment, p = _decode_assignment_1(b, p, end, counted)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ShareGroupHeartbeatResponse(throttle_time_ms, error_code, error_message, member_id, member_epoch, heartbeat_interval_ms, assignment), p


def _encode_topic_partitions_1(o, w):
    w(_16s.pack(o.topic_id))
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_assignment_1(o, w):
    x = o.topic_partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_partitions_1(item, w)
    w(COMPACT_NULL)


def _encode_share_group_heartbeat_response_1(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    if o.member_id is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.member_id)
    w(_ii.pack(o.member_epoch, o.heartbeat_interval_ms))
    if o.assignment is None:
        w(b"\xff")
    else:
        w(BYTE[1])
        _encode_assignment_1(o.assignment, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ShareGroupHeartbeatRequest, int]]]] = request_decoders(
    (1, 1, _decode_share_group_heartbeat_request_1),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[ShareGroupHeartbeatRequest], list[Buffer]]]] = encoders(
    (1, 1, _encode_share_group_heartbeat_request_1),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ShareGroupHeartbeatResponse, int]]]] = decoders(
    (1, 1, _decode_share_group_heartbeat_response_1),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[ShareGroupHeartbeatResponse], list[Buffer]]]] = encoders(
    (1, 1, _encode_share_group_heartbeat_response_1),
)
