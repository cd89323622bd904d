# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""AlterClientQuotas, versions 0 to 1."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final

from ..primitives import (
    BYTE,
    Buffer,
    COMPACT_NULL,
    Message,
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

API_KEY: Final = 49
FLEXIBLE_FROM: Final[int | None] = 1

_t = Struct(">?")
_tB = Struct(">?B")
_dt = Struct(">d?")
_dtB = Struct(">d?B")
_h = Struct(">h")
_i = Struct(">i")

class OpData(Message):
    key: str = ""
    value: float = 0
    remove: bool = False


class EntityData(Message):
    entity_type: str = ""
    entity_name: str | None = ""


class EntryData(Message):
    entity: Sequence[EntityData] = ()
    ops: Sequence[OpData] = ()


class AlterClientQuotasRequest(Message):
    entries: Sequence[EntryData] = ()
    validate_only: bool = False


class EntryDataResponse(Message):
    error_code: int = 0
    error_message: str | None = ""
    entity: Sequence[EntityData] = ()


class AlterClientQuotasResponse(Message):
    throttle_time_ms: int = 0
    entries: Sequence[EntryDataResponse] = ()


def _decode_entity_data_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        entity_type = str(b[p + 2:q], "utf-8")
        p = q
    else:
        entity_type, p = read_legacy_string(b, p, end)
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        entity_name = str(b[p + 2:q], "utf-8")
        p = q
    else:
        entity_name, p = read_legacy_nullable_string(b, p, end)
    return EntityData(entity_type, entity_name), p


def _decode_op_data_0(b, p, end, counted):
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        key = str(b[p + 2:q], "utf-8")
        p = q
    else:
        key, p = read_legacy_string(b, p, end)
    value, remove = _dt.unpack_from(b, p)
    p += 9
    return OpData(key, value, remove), p


def _decode_entry_data_0(b, p, end, counted):
    n, p = read_legacy_count(b, p, end, 4)
    entity = []
    append = entity.append
    for _ in counted(n):
        item, p = _decode_entity_data_0(b, p, end, counted)
        append(item)
    n, p = read_legacy_count(b, p, end, 11)
    ops = []
    append = ops.append
    for _ in counted(n):
        item, p = _decode_op_data_0(b, p, end, counted)
        append(item)
    return EntryData(entity, ops), p


def _decode_alter_client_quotas_request_0(b, p, end, counted):
    n, p = read_legacy_count(b, p, end, 8)
    entries = []
    append = entries.append
    for _ in counted(n):
        item, p = _decode_entry_data_0(b, p, end, counted)
        append(item)
    (validate_only,) = _t.unpack_from(b, p)
    p += 1
    return AlterClientQuotasRequest(entries, validate_only), p


def _decode_entity_data_1(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        entity_type = str(b[p + 1:q], "utf-8")
        p = q
    else:
        entity_type, p = read_compact_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        entity_name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        entity_name, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EntityData(entity_type, entity_name), p


def _decode_op_data_1(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        key = str(b[p + 1:q], "utf-8")
        p = q
    else:
        key, p = read_compact_string(b, p, end)
    value, remove, tags = _dtB.unpack_from(b, p)
    p += 10
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return OpData(key, value, remove), p


def _decode_entry_data_1(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    entity = []
    append = entity.append
    for _ in counted(n):
        item, p = _decode_entity_data_1(b, p, end, counted)
        append(item)
    n = b[p] - 1
    if 0 <= n < 127 and n * 11 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 11)
    ops = []
    append = ops.append
    for _ in counted(n):
        item, p = _decode_op_data_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EntryData(entity, ops), p


def _decode_alter_client_quotas_request_1(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    entries = []
    append = entries.append
    for _ in counted(n):
        item, p = _decode_entry_data_1(b, p, end, counted)
        append(item)
    validate_only, tags = _tB.unpack_from(b, p)
    p += 2
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterClientQuotasRequest(entries, validate_only), p


def _encode_entity_data_0(o, w):
    write_legacy_string(w, o.entity_type)
    write_legacy_nullable_string(w, o.entity_name)


def _encode_op_data_0(o, w):
    write_legacy_string(w, o.key)
    w(_dt.pack(o.value, o.remove))


def _encode_entry_data_0(o, w):
    x = o.entity
    w(_i.pack(len(x)))
    for item in x:
        _encode_entity_data_0(item, w)
    x = o.ops
    w(_i.pack(len(x)))
    for item in x:
        _encode_op_data_0(item, w)


def _encode_alter_client_quotas_request_0(o, w):
    x = o.entries
    w(_i.pack(len(x)))
    for item in x:
        _encode_entry_data_0(item, w)
    w(_t.pack(o.validate_only))


def _encode_entity_data_1(o, w):
    write_compact_string(w, o.entity_type)
    write_compact_nullable_string(w, o.entity_name)
    w(COMPACT_NULL)


def _encode_op_data_1(o, w):
    write_compact_string(w, o.key)
    w(_dtB.pack(o.value, o.remove, 0))


def _encode_entry_data_1(o, w):
    x = o.entity
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_entity_data_1(item, w)
    x = o.ops
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_op_data_1(item, w)
    w(COMPACT_NULL)


def _encode_alter_client_quotas_request_1(o, w):
    x = o.entries
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_entry_data_1(item, w)
    w(_tB.pack(o.validate_only, 0))


def _decode_entity_data_0(b, p, end, counted):
    entity_type, p = read_legacy_string(b, p, end)
    entity_name, p = read_legacy_nullable_string(b, p, end)
    return EntityData(entity_type, entity_name), p


def _decode_entry_data_response_0(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_legacy_nullable_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 4)
    entity = []
    append = entity.append
    for _ in counted(n):
        item, p = _decode_entity_data_0(b, p, end, counted)
        append(item)
    return EntryDataResponse(error_code, error_message, entity), p


def _decode_alter_client_quotas_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_legacy_count(b, p, end, 8)
    entries = []
    append = entries.append
    for _ in counted(n):
        item, p = _decode_entry_data_response_0(b, p, end, counted)
        append(item)
    return AlterClientQuotasResponse(throttle_time_ms, entries), p


def _decode_entity_data_1(b, p, end, counted):
    entity_type, p = read_compact_string(b, p, end)
    entity_name, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EntityData(entity_type, entity_name), p


def _decode_entry_data_response_1(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 3)
    entity = []
    append = entity.append
    for _ in counted(n):
        item, p = _decode_entity_data_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return EntryDataResponse(error_code, error_message, entity), p


def _decode_alter_client_quotas_response_1(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 5)
    entries = []
    append = entries.append
    for _ in counted(n):
        item, p = _decode_entry_data_response_1(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterClientQuotasResponse(throttle_time_ms, entries), p


def _encode_entity_data_0(o, w):
    x = o.entity_type.encode()
    w(_h.pack(len(x)))
    w(x)
    write_legacy_nullable_string(w, o.entity_name)


def _encode_entry_data_response_0(o, w):
    w(_h.pack(o.error_code))
    write_legacy_nullable_string(w, o.error_message)
    x = o.entity
    w(_i.pack(len(x)))
    for item in x:
        _encode_entity_data_0(item, w)


def _encode_alter_client_quotas_response_0(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.entries
    w(_i.pack(len(x)))
    for item in x:
        _encode_entry_data_response_0(item, w)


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


def _encode_entry_data_response_1(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.entity
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_entity_data_1(item, w)
    w(COMPACT_NULL)


def _encode_alter_client_quotas_response_1(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.entries
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_entry_data_response_1(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AlterClientQuotasRequest, int]]]] = request_decoders(
    (0, 0, _decode_alter_client_quotas_request_0),
    (1, 1, _decode_alter_client_quotas_request_1),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[AlterClientQuotasRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_alter_client_quotas_request_0),
    (1, 1, _encode_alter_client_quotas_request_1),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AlterClientQuotasResponse, int]]]] = decoders(
    (0, 0, _decode_alter_client_quotas_response_0),
    (1, 1, _decode_alter_client_quotas_response_1),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[AlterClientQuotasResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_alter_client_quotas_response_0),
    (1, 1, _encode_alter_client_quotas_response_1),
)
