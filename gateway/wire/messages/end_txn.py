# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""EndTxn, versions 0 to 5."""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from ..primitives import (
    Buffer,
    Message,
    decoders,
    encoders,
    read_compact_string,
    read_legacy_string,
    request_decoders,
    skip_tags,
    write_compact_string,
    write_legacy_string,
)

API_KEY: Final = 26
FLEXIBLE_FROM: Final[int | None] = 3

_h = Struct(">h")
_ih = Struct(">ih")
_ihB = Struct(">ihB")
_ihqhB = Struct(">ihqhB")
_qht = Struct(">qh?")
_qhtB = Struct(">qh?B")

class EndTxnRequest(Message):
    transactional_id: str = ""
    producer_id: int = 0
    producer_epoch: int = 0
    committed: bool = False


class EndTxnResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    producer_id: int = -1
    producer_epoch: int = -1


def _decode_end_txn_request_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        transactional_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_legacy_string(b, p, end)
    producer_id, producer_epoch, committed = _qht.unpack_from(b, p)
    p += 11
    return EndTxnRequest(transactional_id, producer_id, producer_epoch, committed), p


def _decode_end_txn_request_3(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        transactional_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_compact_string(b, p, end)
    producer_id, producer_epoch, committed, tags = _qhtB.unpack_from(b, p)
    p += 12
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EndTxnRequest(transactional_id, producer_id, producer_epoch, committed), p


def _encode_end_txn_request_0(o, w):
    write_legacy_string(w, o.transactional_id)
    w(_qht.pack(o.producer_id, o.producer_epoch, o.committed))


def _encode_end_txn_request_3(o, w):
    write_compact_string(w, o.transactional_id)
    w(_qhtB.pack(o.producer_id, o.producer_epoch, o.committed, 0))


def _decode_end_txn_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    return EndTxnResponse(throttle_time_ms, error_code), p


def _decode_end_txn_response_3(b, p, end, counted):
    throttle_time_ms, error_code, tags = _ihB.unpack_from(b, p)
    p += 7
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EndTxnResponse(throttle_time_ms, error_code), p


def _decode_end_txn_response_5(b, p, end, counted):
    throttle_time_ms, error_code, producer_id, producer_epoch, tags = _ihqhB.unpack_from(b, p)
    p += 17
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EndTxnResponse(throttle_time_ms, error_code, producer_id, producer_epoch), p


def _encode_end_txn_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))


def _encode_end_txn_response_3(o, w):
    w(_ihB.pack(o.throttle_time_ms, o.error_code, 0))


def _encode_end_txn_response_5(o, w):
    w(_ihqhB.pack(o.throttle_time_ms, o.error_code, o.producer_id, o.producer_epoch, 0))


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[EndTxnRequest, int]]]] = request_decoders(
    (0, 2, _decode_end_txn_request_0),
    (3, 5, _decode_end_txn_request_3),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[EndTxnRequest], list[Buffer]]]] = encoders(
    (0, 2, _encode_end_txn_request_0),
    (3, 5, _encode_end_txn_request_3),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[EndTxnResponse, int]]]] = decoders(
    (0, 2, _decode_end_txn_response_0),
    (3, 4, _decode_end_txn_response_3),
    (5, 5, _decode_end_txn_response_5),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[EndTxnResponse], list[Buffer]]]] = encoders(
    (0, 2, _encode_end_txn_response_0),
    (3, 4, _encode_end_txn_response_3),
    (5, 5, _encode_end_txn_response_5),
)
