# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""ListTransactions, versions 0 to 2."""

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
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 66
FLEXIBLE_FROM: Final[int | None] = 0

_ih = Struct(">ih")
_q = Struct(">q")
_qB = Struct(">qB")

class ListTransactionsRequest(Message):
    state_filters: Sequence[str] = ()
    producer_id_filters: Sequence[int] = ()
    duration_filter: int = -1
    transactional_id_pattern: str | None = None


class TransactionState(Message):
    transactional_id: str = ""
    producer_id: int = 0
    transaction_state: str = ""


class ListTransactionsResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    unknown_state_filters: Sequence[str] = ()
    transaction_states: Sequence[TransactionState] = ()


def _decode_list_transactions_request_0(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 1 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 1)
    state_filters = []
    append = state_filters.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    n = b[p] - 1
    if 0 <= n < 127 and n * 8 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 8)
    counted(n >> 2)
    producer_id_filters = unpack_from(f">{n}q", b, p)
    p += 8 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListTransactionsRequest(state_filters, producer_id_filters), p


def _decode_list_transactions_request_1(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 1 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 1)
    state_filters = []
    append = state_filters.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    n = b[p] - 1
    if 0 <= n < 127 and n * 8 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 8)
    counted(n >> 2)
    producer_id_filters = unpack_from(f">{n}q", b, p)
    p += 8 * n
    duration_filter, tags = _qB.unpack_from(b, p)
    p += 9
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListTransactionsRequest(state_filters, producer_id_filters, duration_filter), p


def _decode_list_transactions_request_2(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 1 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 1)
    state_filters = []
    append = state_filters.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    n = b[p] - 1
    if 0 <= n < 127 and n * 8 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 8)
    counted(n >> 2)
    producer_id_filters = unpack_from(f">{n}q", b, p)
    p += 8 * n
    (duration_filter,) = _q.unpack_from(b, p)
    p += 8
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        transactional_id_pattern = str(b[p + 1:q], "utf-8")
        p = q
    else:
        transactional_id_pattern, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListTransactionsRequest(state_filters, producer_id_filters, duration_filter, transactional_id_pattern), p


def _encode_list_transactions_request_0(o, w):
    if o.duration_filter != -1:
        raise absent("ListTransactionsRequest.duration_filter")
    if o.transactional_id_pattern is not None:
        raise absent("ListTransactionsRequest.transactional_id_pattern")
    x = o.state_filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    x = o.producer_id_filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}q", *x))
    w(COMPACT_NULL)


def _encode_list_transactions_request_1(o, w):
    if o.transactional_id_pattern is not None:
        raise absent("ListTransactionsRequest.transactional_id_pattern")
    x = o.state_filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    x = o.producer_id_filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}q", *x))
    w(_qB.pack(o.duration_filter, 0))


def _encode_list_transactions_request_2(o, w):
    x = o.state_filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    x = o.producer_id_filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}q", *x))
    w(_q.pack(o.duration_filter))
    write_compact_nullable_string(w, o.transactional_id_pattern)
    w(COMPACT_NULL)


def _decode_transaction_state_0(b, p, end, counted):
    transactional_id, p = read_compact_string(b, p, end)
    (producer_id,) = _q.unpack_from(b, p)
    p += 8
    transaction_state, p = read_compact_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return TransactionState(transactional_id, producer_id, transaction_state), p


def _decode_list_transactions_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    n, p = read_compact_count(b, p, end, 1)
    unknown_state_filters = []
    append = unknown_state_filters.append
    for _ in counted(n):
        item, p = read_compact_string(b, p, end)
        append(item)
    n, p = read_compact_count(b, p, end, 11)
    transaction_states = []
    append = transaction_states.append
    for _ in counted(n):
        item, p = _decode_transaction_state_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListTransactionsResponse(throttle_time_ms, error_code, unknown_state_filters, transaction_states), p


def _encode_transaction_state_0(o, w):
    x = o.transactional_id.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_q.pack(o.producer_id))
    x = o.transaction_state.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(COMPACT_NULL)


def _encode_list_transactions_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    x = o.unknown_state_filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        write_compact_string(w, item)
    x = o.transaction_states
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_transaction_state_0(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ListTransactionsRequest, int]]]] = request_decoders(
    (0, 0, _decode_list_transactions_request_0),
    (1, 1, _decode_list_transactions_request_1),
    (2, 2, _decode_list_transactions_request_2),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[ListTransactionsRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_list_transactions_request_0),
    (1, 1, _encode_list_transactions_request_1),
    (2, 2, _encode_list_transactions_request_2),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ListTransactionsResponse, int]]]] = decoders(
    (0, 2, _decode_list_transactions_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[ListTransactionsResponse], list[Buffer]]]] = encoders(
    (0, 2, _encode_list_transactions_response_0),
)
