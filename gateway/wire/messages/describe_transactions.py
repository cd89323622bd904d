# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""DescribeTransactions, versions 0 to 0."""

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

API_KEY: Final = 65
FLEXIBLE_FROM: Final[int | None] = 0

_h = Struct(">h")
_i = Struct(">i")
_iqqh = Struct(">iqqh")

class DescribeTransactionsRequest(Message):
    transactional_ids: Sequence[str] = ()


class TopicData(Message):
    topic: str = ""
    partitions: Sequence[int] = ()


class TransactionState(Message):
    error_code: int = 0
    transactional_id: str = ""
    transaction_state: str = ""
    transaction_timeout_ms: int = 0
    transaction_start_time_ms: int = 0
    producer_id: int = 0
    producer_epoch: int = 0
    topics: Sequence[TopicData] = ()


class DescribeTransactionsResponse(Message):
    throttle_time_ms: int = 0
    transaction_states: Sequence[TransactionState] = ()


def _decode_describe_transactions_request_0(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 1 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 1)
    transactional_ids = []
    append = transactional_ids.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeTransactionsRequest(transactional_ids), p


def _encode_describe_transactions_request_0(o, w):
    x = o.transactional_ids
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    w(COMPACT_NULL)


def _decode_topic_data_0(b, p, end, counted):
    topic, p = read_compact_string(b, p, end)
    n, p = read_compact_count(b, p, end, 4)
    counted(n >> 2)
    partitions = unpack_from(f">{n}i", b, p)
    p += 4 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TopicData(topic, partitions), p


def _decode_transaction_state_0(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    transactional_id, p = read_compact_string(b, p, end)
    transaction_state, p = read_compact_string(b, p, end)
    transaction_timeout_ms, transaction_start_time_ms, producer_id, producer_epoch = _iqqh.unpack_from(b, p)
    p += 22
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
    return TransactionState(error_code, transactional_id, transaction_state, transaction_timeout_ms, transaction_start_time_ms, producer_id, producer_epoch, topics), p


def _decode_describe_transactions_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 28)
    transaction_states = []
    append = transaction_states.append
    for _ in counted(n):
        item, p = _decode_transaction_state_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeTransactionsResponse(throttle_time_ms, transaction_states), p


def _encode_topic_data_0(o, w):
    x = o.topic.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.partitions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}i", *x))
    w(COMPACT_NULL)


def _encode_transaction_state_0(o, w):
    w(_h.pack(o.error_code))
    x = o.transactional_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.transaction_state.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_iqqh.pack(o.transaction_timeout_ms, o.transaction_start_time_ms, o.producer_id, o.producer_epoch))
    x = o.topics
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_topic_data_0(item, w)
    w(COMPACT_NULL)


def _encode_describe_transactions_response_0(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.transaction_states
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_transaction_state_0(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeTransactionsRequest, int]]]] = request_decoders(
    (0, 0, _decode_describe_transactions_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[DescribeTransactionsRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_transactions_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeTransactionsResponse, int]]]] = decoders(
    (0, 0, _decode_describe_transactions_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[DescribeTransactionsResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_transactions_response_0),
)
