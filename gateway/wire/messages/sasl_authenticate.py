# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""SaslAuthenticate, versions 0 to 2."""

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
    read_compact_bytes,
    read_compact_nullable_string,
    read_legacy_bytes,
    read_legacy_nullable_string,
    request_decoders,
    skip_tags,
    write_compact_bytes,
    write_compact_nullable_string,
    write_legacy_bytes,
    write_legacy_nullable_string,
)

API_KEY: Final = 36
FLEXIBLE_FROM: Final[int | None] = 2

_h = Struct(">h")
_q = Struct(">q")
_qB = Struct(">qB")

class SaslAuthenticateRequest(Message):
    auth_bytes: bytes = b""


class SaslAuthenticateResponse(Message):
    error_code: int = 0
    error_message: str | None = ""
    auth_bytes: bytes = b""
    session_lifetime_ms: int = 0


def _decode_sasl_authenticate_request_0(b, p, end, counted):
    auth_bytes, p = read_legacy_bytes(b, p, end)
    return SaslAuthenticateRequest(auth_bytes), p


def _decode_sasl_authenticate_request_2(b, p, end, counted):
    auth_bytes, p = read_compact_bytes(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return SaslAuthenticateRequest(auth_bytes), p


def _encode_sasl_authenticate_request_0(o, w):
    write_legacy_bytes(w, o.auth_bytes)


def _encode_sasl_authenticate_request_2(o, w):
    write_compact_bytes(w, o.auth_bytes)
    w(COMPACT_NULL)


def _decode_sasl_authenticate_response_0(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_legacy_nullable_string(b, p, end)
    auth_bytes, p = read_legacy_bytes(b, p, end)
    return SaslAuthenticateResponse(error_code, error_message, auth_bytes), p


def _decode_sasl_authenticate_response_1(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_legacy_nullable_string(b, p, end)
    auth_bytes, p = read_legacy_bytes(b, p, end)
    (session_lifetime_ms,) = _q.unpack_from(b, p)
    p += 8
    return SaslAuthenticateResponse(error_code, error_message, auth_bytes, session_lifetime_ms), p


def _decode_sasl_authenticate_response_2(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    auth_bytes, p = read_compact_bytes(b, p, end)
    session_lifetime_ms, tags = _qB.unpack_from(b, p)
    p += 9
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return SaslAuthenticateResponse(error_code, error_message, auth_bytes, session_lifetime_ms), p


def _encode_sasl_authenticate_response_0(o, w):
    w(_h.pack(o.error_code))
    write_legacy_nullable_string(w, o.error_message)
    write_legacy_bytes(w, o.auth_bytes)


def _encode_sasl_authenticate_response_1(o, w):
    w(_h.pack(o.error_code))
    write_legacy_nullable_string(w, o.error_message)
    write_legacy_bytes(w, o.auth_bytes)
    w(_q.pack(o.session_lifetime_ms))


def _encode_sasl_authenticate_response_2(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    write_compact_bytes(w, o.auth_bytes)
    w(_qB.pack(o.session_lifetime_ms, 0))


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[SaslAuthenticateRequest, int]]]] = request_decoders(
    (0, 1, _decode_sasl_authenticate_request_0),
    (2, 2, _decode_sasl_authenticate_request_2),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[SaslAuthenticateRequest], list[Buffer]]]] = encoders(
    (0, 1, _encode_sasl_authenticate_request_0),
    (2, 2, _encode_sasl_authenticate_request_2),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[SaslAuthenticateResponse, int]]]] = decoders(
    (0, 0, _decode_sasl_authenticate_response_0),
    (1, 1, _decode_sasl_authenticate_response_1),
    (2, 2, _decode_sasl_authenticate_response_2),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[SaslAuthenticateResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_sasl_authenticate_response_0),
    (1, 1, _encode_sasl_authenticate_response_1),
    (2, 2, _encode_sasl_authenticate_response_2),
)
