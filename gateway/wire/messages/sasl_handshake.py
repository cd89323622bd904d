# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""SaslHandshake, versions 0 to 1."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final

from ..primitives import (
    Buffer,
    Message,
    decoders,
    encoders,
    read_legacy_count,
    read_legacy_string,
    request_decoders,
    write_legacy_string,
)

API_KEY: Final = 17
FLEXIBLE_FROM: Final[int | None] = None

_h = Struct(">h")
_i = Struct(">i")

class SaslHandshakeRequest(Message):
    mechanism: str = ""


class SaslHandshakeResponse(Message):
    error_code: int = 0
    mechanisms: Sequence[str] = ()


def _decode_sasl_handshake_request_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        mechanism = str(b[p + 2:q], "utf-8")
        p = q
    else:
        mechanism, p = read_legacy_string(b, p, end)
    return SaslHandshakeRequest(mechanism), p


def _encode_sasl_handshake_request_0(o, w):
    write_legacy_string(w, o.mechanism)


def _decode_sasl_handshake_response_0(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    n, p = read_legacy_count(b, p, end, 2)
    mechanisms = []
    append = mechanisms.append
    for _ in counted(n):
        item, p = read_legacy_string(b, p, end)
        append(item)
    return SaslHandshakeResponse(error_code, mechanisms), p


def _encode_sasl_handshake_response_0(o, w):
    w(_h.pack(o.error_code))
    x = o.mechanisms
    w(_i.pack(len(x)))
    for item in x:
        write_legacy_string(w, item)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[SaslHandshakeRequest, int]]]] = request_decoders(
    (0, 1, _decode_sasl_handshake_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[SaslHandshakeRequest], list[Buffer]]]] = encoders(
    (0, 1, _encode_sasl_handshake_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[SaslHandshakeResponse, int]]]] = decoders(
    (0, 1, _decode_sasl_handshake_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[SaslHandshakeResponse], list[Buffer]]]] = encoders(
    (0, 1, _encode_sasl_handshake_response_0),
)
