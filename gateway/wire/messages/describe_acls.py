# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""DescribeAcls, versions 1 to 3."""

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

API_KEY: Final = 29
FLEXIBLE_FROM: Final[int | None] = 2

_b = Struct(">b")
_bb = Struct(">bb")
_bbB = Struct(">bbB")
_h = Struct(">h")
_i = Struct(">i")
_ih = Struct(">ih")

class DescribeAclsRequest(Message):
    resource_type_filter: int = 0
    resource_name_filter: str | None = ""
    pattern_type_filter: int = 3
    principal_filter: str | None = ""
    host_filter: str | None = ""
    operation: int = 0
    permission_type: int = 0


class AclDescription(Message):
    principal: str = ""
    host: str = ""
    operation: int = 0
    permission_type: int = 0


class DescribeAclsResource(Message):
    resource_type: int = 0
    resource_name: str = ""
    pattern_type: int = 3
    acls: Sequence[AclDescription] = ()


class DescribeAclsResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    error_message: str | None = ""
    resources: Sequence[DescribeAclsResource] = ()


def _decode_describe_acls_request_1(b, p, end, counted):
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
    return DescribeAclsRequest(resource_type_filter, resource_name_filter, pattern_type_filter, principal_filter, host_filter, operation, permission_type), p


def _decode_describe_acls_request_2(b, p, end, counted):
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
    return DescribeAclsRequest(resource_type_filter, resource_name_filter, pattern_type_filter, principal_filter, host_filter, operation, permission_type), p


def _encode_describe_acls_request_1(o, w):
    w(_b.pack(o.resource_type_filter))
    write_legacy_nullable_string(w, o.resource_name_filter)
    w(_b.pack(o.pattern_type_filter))
    write_legacy_nullable_string(w, o.principal_filter)
    write_legacy_nullable_string(w, o.host_filter)
    w(_bb.pack(o.operation, o.permission_type))


def _encode_describe_acls_request_2(o, w):
    w(_b.pack(o.resource_type_filter))
    write_compact_nullable_string(w, o.resource_name_filter)
    w(_b.pack(o.pattern_type_filter))
    write_compact_nullable_string(w, o.principal_filter)
    write_compact_nullable_string(w, o.host_filter)
    w(_bbB.pack(o.operation, o.permission_type, 0))


def _decode_acl_description_1(b, p, end, counted):
    principal, p = read_legacy_string(b, p, end)
    host, p = read_legacy_string(b, p, end)
    operation, permission_type = _bb.unpack_from(b, p)
    p += 2
    return AclDescription(principal, host, operation, permission_type), p


def _decode_describe_acls_resource_1(b, p, end, counted):
    (resource_type,) = _b.unpack_from(b, p)
    p += 1
    resource_name, p = read_legacy_string(b, p, end)
    (pattern_type,) = _b.unpack_from(b, p)
    p += 1
    n, p = read_legacy_count(b, p, end, 6)
    acls = []
    append = acls.append
    for _ in counted(n):
        item, p = _decode_acl_description_1(b, p, end, counted)
        append(item)
    return DescribeAclsResource(resource_type, resource_name, pattern_type, acls), p


def _decode_describe_acls_response_1(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_legacy_nullable_string(b, p, end)
    n, p = read_legacy_count(b, p, end, 8)
    resources = []
    append = resources.append
    for _ in counted(n):
        item, p = _decode_describe_acls_resource_1(b, p, end, counted)
        append(item)
    return DescribeAclsResponse(throttle_time_ms, error_code, error_message, resources), p


def _decode_acl_description_2(b, p, end, counted):
    principal, p = read_compact_string(b, p, end)
    host, p = read_compact_string(b, p, end)
    operation, permission_type, tags = _bbB.unpack_from(b, p)
    p += 3
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AclDescription(principal, host, operation, permission_type), p


def _decode_describe_acls_resource_2(b, p, end, counted):
    (resource_type,) = _b.unpack_from(b, p)
    p += 1
    resource_name, p = read_compact_string(b, p, end)
    (pattern_type,) = _b.unpack_from(b, p)
    p += 1
    n, p = read_compact_count(b, p, end, 5)
    acls = []
    append = acls.append
    for _ in counted(n):
        item, p = _decode_acl_description_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeAclsResource(resource_type, resource_name, pattern_type, acls), p


def _decode_describe_acls_response_2(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 5)
    resources = []
    append = resources.append
    for _ in counted(n):
        item, p = _decode_describe_acls_resource_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeAclsResponse(throttle_time_ms, error_code, error_message, resources), p


def _encode_acl_description_1(o, w):
    x = o.principal.encode()
    w(_h.pack(len(x)))
    w(x)
    x = o.host.encode()
    w(_h.pack(len(x)))
    w(x)
    w(_bb.pack(o.operation, o.permission_type))


def _encode_describe_acls_resource_1(o, w):
    w(_b.pack(o.resource_type))
    x = o.resource_name.encode()
    w(_h.pack(len(x)))
    w(x)
    w(_b.pack(o.pattern_type))
    x = o.acls
    w(_i.pack(len(x)))
    for item in x:
        _encode_acl_description_1(item, w)


def _encode_describe_acls_response_1(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    write_legacy_nullable_string(w, o.error_message)
    x = o.resources
    w(_i.pack(len(x)))
    for item in x:
        _encode_describe_acls_resource_1(item, w)


def _encode_acl_description_2(o, w):
    x = o.principal.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    x = o.host.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_bbB.pack(o.operation, o.permission_type, 0))


def _encode_describe_acls_resource_2(o, w):
    w(_b.pack(o.resource_type))
    x = o.resource_name.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_b.pack(o.pattern_type))
    x = o.acls
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_acl_description_2(item, w)
    w(COMPACT_NULL)


def _encode_describe_acls_response_2(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.resources
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_describe_acls_resource_2(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeAclsRequest, int]]]] = request_decoders(
    (1, 1, _decode_describe_acls_request_1),
    (2, 3, _decode_describe_acls_request_2),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[DescribeAclsRequest], list[Buffer]]]] = encoders(
    (1, 1, _encode_describe_acls_request_1),
    (2, 3, _encode_describe_acls_request_2),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeAclsResponse, int]]]] = decoders(
    (1, 1, _decode_describe_acls_response_1),
    (2, 3, _decode_describe_acls_response_2),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[DescribeAclsResponse], list[Buffer]]]] = encoders(
    (1, 1, _encode_describe_acls_response_1),
    (2, 3, _encode_describe_acls_response_2),
)
