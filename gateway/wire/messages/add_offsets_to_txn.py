# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""AddOffsetsToTxn, versions 0 to 4."""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from ..primitives import (
    Buffer,
    COMPACT_NULL,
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

API_KEY: Final = 25
FLEXIBLE_FROM: Final[int | None] = 3

_h = Struct(">h")
_ih = Struct(">ih")
_ihB = Struct(">ihB")
_qh = Struct(">qh")

class AddOffsetsToTxnRequest(Message):
    transactional_id: str = ""
    producer_id: int = 0
    producer_epoch: int = 0
    group_id: str = ""


class AddOffsetsToTxnResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0


def _decode_add_offsets_to_txn_request_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        transactional_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_legacy_string(b, p, end)
    producer_id, producer_epoch = _qh.unpack_from(b, p)
    p += 10
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        group_id = str(b[p + 2:q], "utf-8")
        p = q
    else:
        group_id, p = read_legacy_string(b, p, end)
    return AddOffsetsToTxnRequest(transactional_id, producer_id, producer_epoch, group_id), p


def _decode_add_offsets_to_txn_request_3(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        transactional_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        transactional_id, p = read_compact_string(b, p, end)
    producer_id, producer_epoch = _qh.unpack_from(b, p)
    p += 10
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        group_id = str(b[p + 1:q], "utf-8")
        p = q
    else:
        group_id, p = read_compact_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AddOffsetsToTxnRequest(transactional_id, producer_id, producer_epoch, group_id), p


def _encode_add_offsets_to_txn_request_0(o, w):
    write_legacy_string(w, o.transactional_id)
    w(_qh.pack(o.producer_id, o.producer_epoch))
    write_legacy_string(w, o.group_id)


def _encode_add_offsets_to_txn_request_3(o, w):
    write_compact_string(w, o.transactional_id)
    w(_qh.pack(o.producer_id, o.producer_epoch))
    write_compact_string(w, o.group_id)
    w(COMPACT_NULL)


def _decode_add_offsets_to_txn_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    return AddOffsetsToTxnResponse(throttle_time_ms, error_code), p


def _decode_add_offsets_to_txn_response_3(b, p, end, counted):
    throttle_time_ms, error_code, tags = _ihB.unpack_from(b, p)
    p += 7
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AddOffsetsToTxnResponse(throttle_time_ms, error_code), p


def _encode_add_offsets_to_txn_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))


def _encode_add_offsets_to_txn_response_3(o, w):
    w(_ihB.pack(o.throttle_time_ms, o.error_code, 0))


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AddOffsetsToTxnRequest, int]]]] = request_decoders(
    (0, 2, _decode_add_offsets_to_txn_request_0),
    (3, 4, _decode_add_offsets_to_txn_request_3),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[AddOffsetsToTxnRequest], list[Buffer]]]] = encoders(
    (0, 2, _encode_add_offsets_to_txn_request_0),
    (3, 4, _encode_add_offsets_to_txn_request_3),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AddOffsetsToTxnResponse, int]]]] = decoders(
    (0, 2, _decode_add_offsets_to_txn_response_0),
    (3, 4, _decode_add_offsets_to_txn_response_3),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[AddOffsetsToTxnResponse], list[Buffer]]]] = encoders(
    (0, 2, _encode_add_offsets_to_txn_response_0),
    (3, 4, _encode_add_offsets_to_txn_response_3),
)
