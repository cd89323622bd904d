# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""ListConfigResources, versions 0 to 1."""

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
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
)

API_KEY: Final = 74
FLEXIBLE_FROM: Final[int | None] = 0

_bB = Struct(">bB")
_ih = Struct(">ih")

class ListConfigResourcesRequest(Message):
    resource_types: Sequence[int] = ()


class ConfigResource(Message):
    resource_name: str = ""
    resource_type: int = 16


class ListConfigResourcesResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    config_resources: Sequence[ConfigResource] = ()


def _decode_list_config_resources_request_0(b, p, end, counted):
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListConfigResourcesRequest(), p


def _decode_list_config_resources_request_1(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 1 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 1)
    counted(n >> 2)
    resource_types = unpack_from(f">{n}b", b, p)
    p += 1 * n
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListConfigResourcesRequest(resource_types), p


def _encode_list_config_resources_request_0(o, w):
    if o.resource_types:
        raise absent("ListConfigResourcesRequest.resource_types")
    w(COMPACT_NULL)


def _encode_list_config_resources_request_1(o, w):
    x = o.resource_types
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(pack(f">{len(x)}b", *x))
    w(COMPACT_NULL)


def _decode_config_resource_0(b, p, end, counted):
    resource_name, p = read_compact_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ConfigResource(resource_name), p


def _decode_list_config_resources_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    n, p = read_compact_count(b, p, end, 2)
    config_resources = []
    append = config_resources.append
    for _ in counted(n):
        item, p = _decode_config_resource_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListConfigResourcesResponse(throttle_time_ms, error_code, config_resources), p


def _decode_config_resource_1(b, p, end, counted):
    resource_name, p = read_compact_string(b, p, end)
    resource_type, tags = _bB.unpack_from(b, p)
    p += 2
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ConfigResource(resource_name, resource_type), p


def _decode_list_config_resources_response_1(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    n, p = read_compact_count(b, p, end, 3)
    config_resources = []
    append = config_resources.append
    for _ in counted(n):
        item, p = _decode_config_resource_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ListConfigResourcesResponse(throttle_time_ms, error_code, config_resources), p


def _encode_config_resource_0(o, w):
    x = o.resource_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(COMPACT_NULL)


def _encode_list_config_resources_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    x = o.config_resources
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_config_resource_0(item, w)
    w(COMPACT_NULL)


def _encode_config_resource_1(o, w):
    x = o.resource_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_bB.pack(o.resource_type, 0))


def _encode_list_config_resources_response_1(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    x = o.config_resources
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_config_resource_1(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ListConfigResourcesRequest, int]]]] = request_decoders(
    (0, 0, _decode_list_config_resources_request_0),
    (1, 1, _decode_list_config_resources_request_1),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[ListConfigResourcesRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_list_config_resources_request_0),
    (1, 1, _encode_list_config_resources_request_1),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[ListConfigResourcesResponse, int]]]] = decoders(
    (0, 0, _decode_list_config_resources_response_0),
    (1, 1, _decode_list_config_resources_response_1),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[ListConfigResourcesResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_list_config_resources_response_0),
    (1, 1, _encode_list_config_resources_response_1),
)
