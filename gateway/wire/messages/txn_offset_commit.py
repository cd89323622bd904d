# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""TxnOffsetCommit, versions 0 to 6."""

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
    read_legacy_count,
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

API_KEY: Final = 28
FLEXIBLE_FROM: Final[int | None] = 3

_16s = Struct(">16s")
_h = Struct(">h")
_i = Struct(">i")
_ih = Struct(">ih")
_ihB = Struct(">ihB")
_iq = Struct(">iq")
_iqi = Struct(">iqi")
_qh = Struct(">qh")
_qhi = Struct(">qhi")

class TxnOffsetCommitRequestPartition(Message):
    partition_index: int = 0
    committed_offset: int = 0
    committed_leader_epoch: int = -1
    committed_metadata: str | None = ""


class TxnOffsetCommitRequestTopic(Message):
    name: str = ""
    topic_id: bytes = ZERO_UUID
    partitions: Sequence[TxnOffsetCommitRequestPartition] = ()


class TxnOffsetCommitRequest(Message):
    transactional_id: str = ""
    group_id: str = ""
    producer_id: int = 0
    producer_epoch: int = 0
    generation_id_or_member_epoch: int = -1
    member_id: str = ""
    group_instance_id: str | None = None
    topics: Sequence[TxnOffsetCommitRequestTopic] = ()


class TxnOffsetCommitResponsePartition(Message):
    partition_index: int = 0
    error_code: int = 0


class TxnOffsetCommitResponseTopic(Message):
    name: str = ""
    topic_id: bytes = ZERO_UUID
    partitions: Sequence[TxnOffsetCommitResponsePartition] = ()


class TxnOffsetCommitResponse(Message):
    throttle_time_ms: int = 0
    topics: Sequence[TxnOffsetCommitResponseTopic] = ()


def _decode_txn_offset_commit_request_partition_0(b, p, end, counted):
    partition_index, committed_offset = _iq.unpack_from(b, p)
    p += 12
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        committed_metadata = str(b[p + 2:q], "utf-8")
        p = q
    else:
        committed_metadata, p = read_legacy_nullable_string(b, p, end)
    return TxnOffsetCommitRequestPartition(partition_index, committed_offset, committed_metadata=committed_metadata), p


def _decode_txn_offset_commit_request_topic_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        name = str(b[p + 2:q], "utf-8")
        p = q
    else:
        name, p = read_legacy_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 14)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_partition_0(b, p, end, counted)
        append(item)
    return TxnOffsetCommitRequestTopic(name, partitions=partitions), p


def _decode_txn_offset_commit_request_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        transactional_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_legacy_string(b, p, end)
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        group_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        group_id, p = read_legacy_string(b, p, end)
    producer_id, producer_epoch = _qh.unpack_from(b, p)
    p += 10
    n, p = read_legacy_count(b, p, end, 6)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_topic_0(b, p, end, counted)
        append(item)
    return TxnOffsetCommitRequest(transactional_id, group_id, producer_id, producer_epoch, topics=topics), p


def _decode_txn_offset_commit_request_partition_2(b, p, end, counted):
    partition_index, committed_offset, committed_leader_epoch = _iqi.unpack_from(b, p)
    p += 16
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        committed_metadata = str(b[p + 2:q], "utf-8")
        p = q
    else:
        committed_metadata, p = read_legacy_nullable_string(b, p, end)
    return TxnOffsetCommitRequestPartition(partition_index, committed_offset, committed_leader_epoch, committed_metadata), p


def _decode_txn_offset_commit_request_topic_2(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        name = str(b[p + 2:q], "utf-8")
        p = q
    else:
        name, p = read_legacy_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 18)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_partition_2(b, p, end, counted)
        append(item)
    return TxnOffsetCommitRequestTopic(name, partitions=partitions), p


def _decode_txn_offset_commit_request_2(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        transactional_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_legacy_string(b, p, end)
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        group_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        group_id, p = read_legacy_string(b, p, end)
    producer_id, producer_epoch = _qh.unpack_from(b, p)
    p += 10
    n, p = read_legacy_count(b, p, end, 6)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_topic_2(b, p, end, counted)
        append(item)
    return TxnOffsetCommitRequest(transactional_id, group_id, producer_id, producer_epoch, topics=topics), p


def _decode_txn_offset_commit_request_partition_3(b, p, end, counted):
    partition_index, committed_offset, committed_leader_epoch = _iqi.unpack_from(b, p)
    p += 16
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        committed_metadata = str(b[p + 1:q], "utf-8")
        p = q
    else:
        committed_metadata, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitRequestPartition(partition_index, committed_offset, committed_leader_epoch, committed_metadata), p


def _decode_txn_offset_commit_request_topic_3(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        name, p = read_compact_string(b, p, end)
    n = b[p] - 1
    if 0 <= n < 127 and n * 18 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 18)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_partition_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitRequestTopic(name, partitions=partitions), p


def _decode_txn_offset_commit_request_3(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        transactional_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_compact_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        group_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        group_id, p = read_compact_string(b, p, end)
    producer_id, producer_epoch, generation_id_or_member_epoch = _qhi.unpack_from(b, p)
    p += 14
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        member_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        member_id, p = read_compact_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        group_instance_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        group_instance_id, p = read_compact_nullable_string(b, p, end)
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_topic_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitRequest(transactional_id, group_id, producer_id, producer_epoch, generation_id_or_member_epoch, member_id, group_instance_id, topics), p


def _decode_txn_offset_commit_request_topic_6(b, p, end, counted):
    (topic_id,) = _16s.unpack_from(b, p)
    p += 16
    n = b[p] - 1
    if 0 <= n < 127 and n * 18 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 18)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_partition_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitRequestTopic(topic_id=topic_id, partitions=partitions), p


def _decode_txn_offset_commit_request_6(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        transactional_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_compact_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        group_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        group_id, p = read_compact_string(b, p, end)
    producer_id, producer_epoch, generation_id_or_member_epoch = _qhi.unpack_from(b, p)
    p += 14
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        member_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        member_id, p = read_compact_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        group_instance_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        group_instance_id, p = read_compact_nullable_string(b, p, end)
    n = b[p] - 1
    if 0 <= n < 127 and n * 18 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 18)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_request_topic_6(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitRequest(transactional_id, group_id, producer_id, producer_epoch, generation_id_or_member_epoch, member_id, group_instance_id, topics), p


def _encode_txn_offset_commit_request_partition_0(o, w):
    w(_iq.pack(o.partition_index, o.committed_offset))
    write_legacy_nullable_string(w, o.committed_metadata)


def _encode_txn_offset_commit_request_topic_0(o, w):
    write_legacy_string(w, o.name)
    x = o.partitions
    w(_i.pack(len(x)))
    for item in x:
        _encode_txn_offset_commit_request_partition_0(item, w)


def _encode_txn_offset_commit_request_0(o, w):
    if o.generation_id_or_member_epoch != -1:
        raise absent("TxnOffsetCommitRequest.generation_id_or_member_epoch")
    if o.member_id:
        raise absent("TxnOffsetCommitRequest.member_id")
    if o.group_instance_id is not None:
        raise absent("TxnOffsetCommitRequest.group_instance_id")
    write_legacy_string(w, o.transactional_id)
    write_legacy_string(w, o.group_id)
    w(_qh.pack(o.producer_id, o.producer_epoch))
    x = o.topics
    w(_i.pack(len(x)))
    for item in x:
        _encode_txn_offset_commit_request_topic_0(item, w)


def _encode_txn_offset_commit_request_partition_2(o, w):
    w(_iqi.pack(o.partition_index, o.committed_offset, o.committed_leader_epoch))
    write_legacy_nullable_string(w, o.committed_metadata)


def _encode_txn_offset_commit_request_topic_2(o, w):
    write_legacy_string(w, o.name)
    x = o.partitions
    w(_i.pack(len(x)))
    for item in x:
        _encode_txn_offset_commit_request_partition_2(item, w)


def _encode_txn_offset_commit_request_2(o, w):
    if o.generation_id_or_member_epoch != -1:
        raise absent("TxnOffsetCommitRequest.generation_id_or_member_epoch")
    if o.member_id:
        raise absent("TxnOffsetCommitRequest.member_id")
    if o.group_instance_id is not None:
        raise absent("TxnOffsetCommitRequest.group_instance_id")
    write_legacy_string(w, o.transactional_id)
    write_legacy_string(w, o.group_id)
    w(_qh.pack(o.producer_id, o.producer_epoch))
    x = o.topics
    w(_i.pack(len(x)))
    for item in x:
        _encode_txn_offset_commit_request_topic_2(item, w)


def _encode_txn_offset_commit_request_partition_3(o, w):
    w(_iqi.pack(o.partition_index, o.committed_offset, o.committed_leader_epoch))
    write_compact_nullable_string(w, o.committed_metadata)
    w(COMPACT_NULL)


def _encode_txn_offset_commit_request_topic_3(o, w):
    write_compact_string(w, o.name)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_request_partition_3(item, w)
    w(COMPACT_NULL)


def _encode_txn_offset_commit_request_3(o, w):
    write_compact_string(w, o.transactional_id)
    write_compact_string(w, o.group_id)
    w(_qhi.pack(o.producer_id, o.producer_epoch, o.generation_id_or_member_epoch))
    write_compact_string(w, o.member_id)
    write_compact_nullable_string(w, o.group_instance_id)
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_request_topic_3(item, w)
    w(COMPACT_NULL)


def _encode_txn_offset_commit_request_topic_6(o, w):
    w(_16s.pack(o.topic_id))
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_request_partition_3(item, w)
    w(COMPACT_NULL)


def _encode_txn_offset_commit_request_6(o, w):
    write_compact_string(w, o.transactional_id)
    write_compact_string(w, o.group_id)
    w(_qhi.pack(o.producer_id, o.producer_epoch, o.generation_id_or_member_epoch))
    write_compact_string(w, o.member_id)
    write_compact_nullable_string(w, o.group_instance_id)
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_request_topic_6(item, w)
    w(COMPACT_NULL)


def _decode_txn_offset_commit_response_partition_0(b, p, end, counted):
    partition_index, error_code = _ih.unpack_from(b, p)
    p += 6
    return TxnOffsetCommitResponsePartition(partition_index, error_code), p


def _decode_txn_offset_commit_response_topic_0(b, p, end, counted):
    name, p = read_legacy_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 6)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_response_partition_0(b, p, end, counted)
        append(item)
    return TxnOffsetCommitResponseTopic(name, partitions=partitions), p


def _decode_txn_offset_commit_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_legacy_count(b, p, end, 6)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_response_topic_0(b, p, end, counted)
        append(item)
    return TxnOffsetCommitResponse(throttle_time_ms, topics), p


def _decode_txn_offset_commit_response_partition_3(b, p, end, counted):
    partition_index, error_code, tags = _ihB.unpack_from(b, p)
    p += 7
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitResponsePartition(partition_index, error_code), p


def _decode_txn_offset_commit_response_topic_3(b, p, end, counted):
    name, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 7)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_response_partition_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitResponseTopic(name, partitions=partitions), p


def _decode_txn_offset_commit_response_3(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 3)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_response_topic_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitResponse(throttle_time_ms, topics), p


def _decode_txn_offset_commit_response_topic_6(b, p, end, counted):
    (topic_id,) = _16s.unpack_from(b, p)
    p += 16
    n, p = read_compact_count(b, p, end, 7)
    partitions = []
    append = partitions.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_response_partition_3(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitResponseTopic(topic_id=topic_id, partitions=partitions), p


def _decode_txn_offset_commit_response_6(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 18)
    topics = []
    append = topics.append
    for _ in counted(n):
        item, p = _decode_txn_offset_commit_response_topic_6(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TxnOffsetCommitResponse(throttle_time_ms, topics), p


def _encode_txn_offset_commit_response_partition_0(o, w):
    w(_ih.pack(o.partition_index, o.error_code))


def _encode_txn_offset_commit_response_topic_0(o, w):
    x = o.name.encode()
    w(_h.pack(len(x)))
    w(x)
    x = o.partitions
    w(_i.pack(len(x)))
    for item in x:
        _encode_txn_offset_commit_response_partition_0(item, w)


def _encode_txn_offset_commit_response_0(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.topics
    w(_i.pack(len(x)))
    for item in x:
        _encode_txn_offset_commit_response_topic_0(item, w)


def _encode_txn_offset_commit_response_partition_3(o, w):
    w(_ihB.pack(o.partition_index, o.error_code, 0))


def _encode_txn_offset_commit_response_topic_3(o, w):
    x = o.name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_response_partition_3(item, w)
    w(COMPACT_NULL)


def _encode_txn_offset_commit_response_3(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_response_topic_3(item, w)
    w(COMPACT_NULL)


def _encode_txn_offset_commit_response_topic_6(o, w):
    w(_16s.pack(o.topic_id))
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_response_partition_3(item, w)
    w(COMPACT_NULL)


def _encode_txn_offset_commit_response_6(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_txn_offset_commit_response_topic_6(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[TxnOffsetCommitRequest, int]]]] = request_decoders(
    (0, 1, _decode_txn_offset_commit_request_0),
    (2, 2, _decode_txn_offset_commit_request_2),
    (3, 5, _decode_txn_offset_commit_request_3),
    (6, 6, _decode_txn_offset_commit_request_6),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[TxnOffsetCommitRequest], list[Buffer]]]] = encoders(
    (0, 1, _encode_txn_offset_commit_request_0),
    (2, 2, _encode_txn_offset_commit_request_2),
    (3, 5, _encode_txn_offset_commit_request_3),
    (6, 6, _encode_txn_offset_commit_request_6),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[TxnOffsetCommitResponse, int]]]] = decoders(
    (0, 2, _decode_txn_offset_commit_response_0),
    (3, 5, _decode_txn_offset_commit_response_3),
    (6, 6, _decode_txn_offset_commit_response_6),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[TxnOffsetCommitResponse], list[Buffer]]]] = encoders(
    (0, 2, _encode_txn_offset_commit_response_0),
    (3, 5, _encode_txn_offset_commit_response_3),
    (6, 6, _encode_txn_offset_commit_response_6),
)
