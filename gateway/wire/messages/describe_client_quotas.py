# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""DescribeClientQuotas, versions 0 to 1."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final

from ..primitives import (
    BYTE,
    Buffer,
    COMPACT_NULL,
    LEGACY_NULL,
    Message,
    decoders,
    encoders,
    read_compact_count,
    read_compact_nullable_count,
    read_compact_nullable_string,
    read_compact_string,
    read_legacy_count,
    read_legacy_nullable_count,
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

API_KEY: Final = 48
FLEXIBLE_FROM: Final[int | None] = 1

_t = Struct(">?")
_tB = Struct(">?B")
_b = Struct(">b")
_d = Struct(">d")
_dB = Struct(">dB")
_h = Struct(">h")
_i = Struct(">i")
_ih = Struct(">ih")

class ComponentData(Message):
    entity_type: str = ""
    match_type: int = 0
    match: str | None = ""


class DescribeClientQuotasRequest(Message):
    components: Sequence[ComponentData] = ()
    strict: bool = False


class ValueData(Message):
    key: str = ""
    value: float = 0


class EntityData(Message):
    entity_type: str = ""
    entity_name: str | None = ""


class EntryData(Message):
    entity: Sequence[EntityData] = ()
    values: Sequence[ValueData] = ()


class DescribeClientQuotasResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    error_message: str | None = ""
    entries: Sequence[EntryData] | None = ()


def _decode_component_data_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        entity_type = str(b[p + 2:q], "utf-8")
        p = q
    else:
        entity_type, p = read_legacy_string(b, p, end)
    (match_type,) = _b.unpack_from(b, p)
    p += 1
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        match = str(b[p + 2:q], "utf-8")
        p = q
    else:
        match, p = read_legacy_nullable_string(b, p, end)
    return ComponentData(entity_type, match_type, match), p


def _decode_describe_client_quotas_request_0(b, p, end, counted):
    n, p = read_legacy_count(b, p, end, 5)
    components = []
    append = components.append
    for _ in counted(n):
        item, p = _decode_component_data_0(b, p, end, counted)
        append(item)
    (strict,) = _t.unpack_from(b, p)
    p += 1
    return DescribeClientQuotasRequest(components, strict), p


def _decode_component_data_1(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        entity_type = str(b[p + 1:q], "utf-8")
        p = q
    else:
        entity_type, p = read_compact_string(b, p, end)
    (match_type,) = _b.unpack_from(b, p)
    p += 1
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        match = str(b[p + 1:q], "utf-8")
        p = q
    else:
        match, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ComponentData(entity_type, match_type, match), p


def _decode_describe_client_quotas_request_1(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 4 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 4)
    components = []
    append = components.append
    for _ in counted(n):
        item, p = _decode_component_data_1(b, p, end, counted)
        append(item)
    strict, tags = _tB.unpack_from(b, p)
    p += 2
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeClientQuotasRequest(components, strict), p


def _encode_component_data_0(o, w):
    write_legacy_string(w, o.entity_type)
    w(_b.pack(o.match_type))
    write_legacy_nullable_string(w, o.match)


def _encode_describe_client_quotas_request_0(o, w):
    x = o.components
    w(_i.pack(len(x)))
    for item in x:
        _encode_component_data_0(item, w)
    w(_t.pack(o.strict))


def _encode_component_data_1(o, w):
    write_compact_string(w, o.entity_type)
    w(_b.pack(o.match_type))
    write_compact_nullable_string(w, o.match)
    w(COMPACT_NULL)


def _encode_describe_client_quotas_request_1(o, w):
    x = o.components
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_component_data_1(item, w)
    w(_tB.pack(o.strict, 0))


def _decode_entity_data_0(b, p, end, counted):
    entity_type, p = read_legacy_string(b, p, end)
    entity_name, p = read_legacy_nullable_string(b, p, end)
    return EntityData(entity_type, entity_name), p


def _decode_value_data_0(b, p, end, counted):
    key, p = read_legacy_string(b, p, end)
    (value,) = _d.unpack_from(b, p)
    p += 8
    return ValueData(key, value), p


def _decode_entry_data_0(b, p, end, counted):
    n, p = read_legacy_count(b, p, end, 4)
    entity = []
    append = entity.append
    for _ in counted(n):
        item, p = _decode_entity_data_0(b, p, end, counted)
        append(item)
    n, p = read_legacy_count(b, p, end, 10)
    values = []
    append = values.append
    for _ in counted(n):
        item, p = _decode_value_data_0(b, p, end, counted)
        append(item)
    return EntryData(entity, values), p


def _decode_describe_client_quotas_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_legacy_nullable_string(b, p, end)
    n, p = read_legacy_nullable_count(b, p, end, 8)
    if n < 0:
        entries = None
    else:
        entries = []
        append = entries.append
        for _ in counted(n):
            item, p = _decode_entry_data_0(b, p, end, counted)
            append(item)
    return DescribeClientQuotasResponse(throttle_time_ms, error_code, error_message, entries), p


def _decode_entity_data_1(b, p, end, counted):
    entity_type, p = read_compact_string(b, p, end)
    entity_name, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EntityData(entity_type, entity_name), p


def _decode_value_data_1(b, p, end, counted):
    key, p = read_compact_string(b, p, end)
    value, tags = _dB.unpack_from(b, p)
    p += 9
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ValueData(key, value), p


def _decode_entry_data_1(b, p, end, counted):
    n, p = read_compact_count(b, p, end, 3)
    entity = []
    append = entity.append
    for _ in counted(n):
        item, p = _decode_entity_data_1(b, p, end, counted)
        append(item)
    n, p = read_compact_count(b, p, end, 10)
    values = []
    append = values.append
    for _ in counted(n):
        item, p = _decode_value_data_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EntryData(entity, values), p


def _decode_describe_client_quotas_response_1(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_nullable_count(b, p, end, 3)
    if n < 0:
        entries = None
    else:
        entries = []
        append = entries.append
        for _ in counted(n):
            item, p = _decode_entry_data_1(b, p, end, counted)
            append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeClientQuotasResponse(throttle_time_ms, error_code, error_message, entries), p


def _encode_entity_data_0(o, w):
    x = o.entity_type.encode()
    w(_h.pack(len(x)))
    w(x)
    write_legacy_nullable_string(w, o.entity_name)


def _encode_value_data_0(o, w):
    x = o.key.encode()
    w(_h.pack(len(x)))
    w(x)
    w(_d.pack(o.value))


def _encode_entry_data_0(o, w):
    x = o.entity
    w(_i.pack(len(x)))
    for item in x:
        _encode_entity_data_0(item, w)
    x = o.values
    w(_i.pack(len(x)))
    for item in x:
        _encode_value_data_0(item, w)


def _encode_describe_client_quotas_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    write_legacy_nullable_string(w, o.error_message)
    x = o.entries
    if x is None:
        w(LEGACY_NULL)
    else:
        w(_i.pack(len(x)))
        for item in x:
            _encode_entry_data_0(item, w)


def _encode_entity_data_1(o, w):
    x = o.entity_type.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    if o.entity_name is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.entity_name)
    w(COMPACT_NULL)


def _encode_value_data_1(o, w):
    x = o.key.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_dB.pack(o.value, 0))


def _encode_entry_data_1(o, w):
    x = o.entity
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_entity_data_1(item, w)
    x = o.values
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_value_data_1(item, w)
    w(COMPACT_NULL)


def _encode_describe_client_quotas_response_1(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.entries
    if x is None:
        w(COMPACT_NULL)
    else:
        n = len(x) + 1
        w(BYTE[n] if n < 128 else unsigned(n))
        for item in x:
            _encode_entry_data_1(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeClientQuotasRequest, int]]]] = request_decoders(
    (0, 0, _decode_describe_client_quotas_request_0),
    (1, 1, _decode_describe_client_quotas_request_1),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[DescribeClientQuotasRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_client_quotas_request_0),
    (1, 1, _encode_describe_client_quotas_request_1),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeClientQuotasResponse, int]]]] = decoders(
    (0, 0, _decode_describe_client_quotas_response_0),
    (1, 1, _decode_describe_client_quotas_response_1),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[DescribeClientQuotasResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_client_quotas_response_0),
    (1, 1, _encode_describe_client_quotas_response_1),
)
