# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""UnregisterBroker, versions 0 to 0."""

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
    read_compact_nullable_string,
    request_decoders,
    skip_tags,
    write_compact_nullable_string,
)

API_KEY: Final = 64
FLEXIBLE_FROM: Final[int | None] = 0

_iB = Struct(">iB")
_ih = Struct(">ih")

class UnregisterBrokerRequest(Message):
    broker_id: int = 0


class UnregisterBrokerResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    error_message: str | None = ""


def _decode_unregister_broker_request_0(b, p, end, counted):
    broker_id, tags = _iB.unpack_from(b, p)
    p += 5
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UnregisterBrokerRequest(broker_id), p


def _encode_unregister_broker_request_0(o, w):
    w(_iB.pack(o.broker_id, 0))


def _decode_unregister_broker_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UnregisterBrokerResponse(throttle_time_ms, error_code, error_message), p


def _encode_unregister_broker_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[UnregisterBrokerRequest, int]]]] = request_decoders(
    (0, 0, _decode_unregister_broker_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[UnregisterBrokerRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_unregister_broker_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[UnregisterBrokerResponse, int]]]] = decoders(
    (0, 0, _decode_unregister_broker_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[UnregisterBrokerResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_unregister_broker_response_0),
)
