# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""DeleteAcls, versions 1 to 3."""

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
    write_legacy_nullable_string,
)

API_KEY: Final = 31
FLEXIBLE_FROM: Final[int | None] = 2

_b = Struct(">b")
_bb = Struct(">bb")
_bbB = Struct(">bbB")
_h = Struct(">h")
_i = Struct(">i")

class DeleteAclsFilter(Message):
    resource_type_filter: int = 0
    resource_name_filter: str | None = ""
    pattern_type_filter: int = 3
    principal_filter: str | None = ""
    host_filter: str | None = ""
    operation: int = 0
    permission_type: int = 0


class DeleteAclsRequest(Message):
    filters: Sequence[DeleteAclsFilter] = ()


class DeleteAclsMatchingAcl(Message):
    error_code: int = 0
    error_message: str | None = ""
    resource_type: int = 0
    resource_name: str = ""
    pattern_type: int = 3
    principal: str = ""
    host: str = ""
    operation: int = 0
    permission_type: int = 0


class DeleteAclsFilterResult(Message):
    error_code: int = 0
    error_message: str | None = ""
    matching_acls: Sequence[DeleteAclsMatchingAcl] = ()


class DeleteAclsResponse(Message):
    throttle_time_ms: int = 0
    filter_results: Sequence[DeleteAclsFilterResult] = ()


def _decode_delete_acls_filter_1(b, p, end, counted):
    (resource_type_filter,) = _b.unpack_from(b, p)
    p += 1
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        resource_name_filter = str(b[p + 2:q], "utf-8")
        p = q
    else:
        resource_name_filter, p = read_legacy_nullable_string(b, p, end)
    (pattern_type_filter,) = _b.unpack_from(b, p)
    p += 1
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        principal_filter = str(b[p + 2:q], "utf-8")
        p = q
    else:
        principal_filter, p = read_legacy_nullable_string(b, p, end)
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        host_filter = str(b[p + 2:q], "utf-8")
        p = q
    else:
        host_filter, p = read_legacy_nullable_string(b, p, end)
    operation, permission_type = _bb.unpack_from(b, p)
    p += 2
    return DeleteAclsFilter(resource_type_filter, resource_name_filter, pattern_type_filter, principal_filter, host_filter, operation, permission_type), p


def _decode_delete_acls_request_1(b, p, end, counted):
    n, p = read_legacy_count(b, p, end, 10)
    filters = []
    append = filters.append
    for _ in counted(n):
        item, p = _decode_delete_acls_filter_1(b, p, end, counted)
        append(item)
    return DeleteAclsRequest(filters), p


def _decode_delete_acls_filter_2(b, p, end, counted):
    (resource_type_filter,) = _b.unpack_from(b, p)
    p += 1
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        resource_name_filter = str(b[p + 1:q], "utf-8")
        p = q
    else:
        resource_name_filter, p = read_compact_nullable_string(b, p, end)
    (pattern_type_filter,) = _b.unpack_from(b, p)
    p += 1
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        principal_filter = str(b[p + 1:q], "utf-8")
        p = q
    else:
        principal_filter, p = read_compact_nullable_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        host_filter = str(b[p + 1:q], "utf-8")
        p = q
    else:
        host_filter, p = read_compact_nullable_string(b, p, end)
    operation, permission_type, tags = _bbB.unpack_from(b, p)
    p += 3
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DeleteAclsFilter(resource_type_filter, resource_name_filter, pattern_type_filter, principal_filter, host_filter, operation, permission_type), p


def _decode_delete_acls_request_2(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 8 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 8)
    filters = []
    append = filters.append
    for _ in counted(n):
        item, p = _decode_delete_acls_filter_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DeleteAclsRequest(filters), p


def _encode_delete_acls_filter_1(o, w):
    w(_b.pack(o.resource_type_filter))
    write_legacy_nullable_string(w, o.resource_name_filter)
    w(_b.pack(o.pattern_type_filter))
    write_legacy_nullable_string(w, o.principal_filter)
    write_legacy_nullable_string(w, o.host_filter)
    w(_bb.pack(o.operation, o.permission_type))


def _encode_delete_acls_request_1(o, w):
    x = o.filters
    w(_i.pack(len(x)))
    for item in x:
        _encode_delete_acls_filter_1(item, w)


def _encode_delete_acls_filter_2(o, w):
    w(_b.pack(o.resource_type_filter))
    write_compact_nullable_string(w, o.resource_name_filter)
    w(_b.pack(o.pattern_type_filter))
    write_compact_nullable_string(w, o.principal_filter)
    write_compact_nullable_string(w, o.host_filter)
    w(_bbB.pack(o.operation, o.permission_type, 0))


def _encode_delete_acls_request_2(o, w):
    x = o.filters
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_delete_acls_filter_2(item, w)
    w(COMPACT_NULL)


def _decode_delete_acls_matching_acl_1(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_legacy_nullable_string(b, p, end)
    (resource_type,) = _b.unpack_from(b, p)
    p += 1
    resource_name, p = read_legacy_string(b, p, end)
    (pattern_type,) = _b.unpack_from(b, p)
    p += 1
    principal, p = read_legacy_string(b, p, end)
    host, p = read_legacy_string(b, p, end)
    operation, permission_type = _bb.unpack_from(b, p)
    p += 2
    return DeleteAclsMatchingAcl(error_code, error_message, resource_type, resource_name, pattern_type, principal, host, operation, permission_type), p


def _decode_delete_acls_filter_result_1(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_legacy_nullable_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 14)
    matching_acls = []
    append = matching_acls.append
    for _ in counted(n):
        item, p = _decode_delete_acls_matching_acl_1(b, p, end, counted)
        append(item)
    return DeleteAclsFilterResult(error_code, error_message, matching_acls), p


def _decode_delete_acls_response_1(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_legacy_count(b, p, end, 8)
    filter_results = []
    append = filter_results.append
    for _ in counted(n):
        item, p = _decode_delete_acls_filter_result_1(b, p, end, counted)
        append(item)
    return DeleteAclsResponse(throttle_time_ms, filter_results), p


def _decode_delete_acls_matching_acl_2(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    (resource_type,) = _b.unpack_from(b, p)
    p += 1
    resource_name, p = read_compact_string(b, p, end)
    (pattern_type,) = _b.unpack_from(b, p)
    p += 1
    principal, p = read_compact_string(b, p, end)
    host, p = read_compact_string(b, p, end)
    operation, permission_type, tags = _bbB.unpack_from(b, p)
    p += 3
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DeleteAclsMatchingAcl(error_code, error_message, resource_type, resource_name, pattern_type, principal, host, operation, permission_type), p


def _decode_delete_acls_filter_result_2(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 11)
    matching_acls = []
    append = matching_acls.append
    for _ in counted(n):
        item, p = _decode_delete_acls_matching_acl_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DeleteAclsFilterResult(error_code, error_message, matching_acls), p


def _decode_delete_acls_response_2(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 5)
    filter_results = []
    append = filter_results.append
    for _ in counted(n):
        item, p = _decode_delete_acls_filter_result_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DeleteAclsResponse(throttle_time_ms, filter_results), p


def _encode_delete_acls_matching_acl_1(o, w):
    w(_h.pack(o.error_code))
    write_legacy_nullable_string(w, o.error_message)
    w(_b.pack(o.resource_type))
    x = o.resource_name.encode()
    w(_h.pack(len(x)))
    w(x)
    w(_b.pack(o.pattern_type))
    x = o.principal.encode()
    w(_h.pack(len(x)))
    w(x)
    x = o.host.encode()
    w(_h.pack(len(x)))
    w(x)
    w(_bb.pack(o.operation, o.permission_type))


def _encode_delete_acls_filter_result_1(o, w):
    w(_h.pack(o.error_code))
    write_legacy_nullable_string(w, o.error_message)
    x = o.matching_acls
    w(_i.pack(len(x)))
    for item in x:
        _encode_delete_acls_matching_acl_1(item, w)


def _encode_delete_acls_response_1(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.filter_results
    w(_i.pack(len(x)))
    for item in x:
        _encode_delete_acls_filter_result_1(item, w)


def _encode_delete_acls_matching_acl_2(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(_b.pack(o.resource_type))
    x = o.resource_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_b.pack(o.pattern_type))
    x = o.principal.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.host.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_bbB.pack(o.operation, o.permission_type, 0))


def _encode_delete_acls_filter_result_2(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.matching_acls
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_delete_acls_matching_acl_2(item, w)
    w(COMPACT_NULL)


def _encode_delete_acls_response_2(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.filter_results
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_delete_acls_filter_result_2(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DeleteAclsRequest, int]]]] = request_decoders(
    (1, 1, _decode_delete_acls_request_1),
    (2, 3, _decode_delete_acls_request_2),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[DeleteAclsRequest], list[Buffer]]]] = encoders(
    (1, 1, _encode_delete_acls_request_1),
    (2, 3, _encode_delete_acls_request_2),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DeleteAclsResponse, int]]]] = decoders(
    (1, 1, _decode_delete_acls_response_1),
    (2, 3, _decode_delete_acls_response_2),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[DeleteAclsResponse], list[Buffer]]]] = encoders(
    (1, 1, _encode_delete_acls_response_1),
    (2, 3, _encode_delete_acls_response_2),
)
