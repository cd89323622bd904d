# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""CreateAcls, versions 1 to 3."""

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

API_KEY: Final = 30
FLEXIBLE_FROM: Final[int | None] = 2

_b = Struct(">b")
_bb = Struct(">bb")
_bbB = Struct(">bbB")
_h = Struct(">h")
_i = Struct(">i")

class AclCreation(Message):
    resource_type: int = 0
    resource_name: str = ""
    resource_pattern_type: int = 3
    principal: str = ""
    host: str = ""
    operation: int = 0
    permission_type: int = 0


class CreateAclsRequest(Message):
    creations: Sequence[AclCreation] = ()


class AclCreationResult(Message):
    error_code: int = 0
    error_message: str | None = ""


class CreateAclsResponse(Message):
    throttle_time_ms: int = 0
    results: Sequence[AclCreationResult] = ()


def _decode_acl_creation_1(b, p, end, counted):
    (resource_type,) = _b.unpack_from(b, p)
    p += 1
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        resource_name = str(b[p + 2:q], "utf-8")
        p = q
    else:
        resource_name, p = read_legacy_string(b, p, end)
    (resource_pattern_type,) = _b.unpack_from(b, p)
    p += 1
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        principal = str(b[p + 2:q], "utf-8")
        p = q
    else:
        principal, p = read_legacy_string(b, p, end)
    (n,) = _h.unpack_from(b, p)
    if 0 <= n <= end - p - 2:
        q = p + 2 + n
        host = str(b[p + 2:q], "utf-8")
        p = q
    else:
        host, p = read_legacy_string(b, p, end)
    operation, permission_type = _bb.unpack_from(b, p)
    p += 2
    return AclCreation(resource_type, resource_name, resource_pattern_type, principal, host, operation, permission_type), p


def _decode_create_acls_request_1(b, p, end, counted):
    n, p = read_legacy_count(b, p, end, 10)
    creations = []
    append = creations.append
    for _ in counted(n):
        item, p = _decode_acl_creation_1(b, p, end, counted)
        append(item)
    return CreateAclsRequest(creations), p


def _decode_acl_creation_2(b, p, end, counted):
    (resource_type,) = _b.unpack_from(b, p)
    p += 1
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        resource_name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        resource_name, p = read_compact_string(b, p, end)
    (resource_pattern_type,) = _b.unpack_from(b, p)
    p += 1
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        principal = str(b[p + 1:q], "utf-8")
        p = q
    else:
        principal, p = read_compact_string(b, p, end)
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        host = str(b[p + 1:q], "utf-8")
        p = q
    else:
        host, p = read_compact_string(b, p, end)
    operation, permission_type, tags = _bbB.unpack_from(b, p)
    p += 3
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AclCreation(resource_type, resource_name, resource_pattern_type, principal, host, operation, permission_type), p


def _decode_create_acls_request_2(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 8 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 8)
    creations = []
    append = creations.append
    for _ in counted(n):
        item, p = _decode_acl_creation_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return CreateAclsRequest(creations), p


def _encode_acl_creation_1(o, w):
    w(_b.pack(o.resource_type))
    write_legacy_string(w, o.resource_name)
    w(_b.pack(o.resource_pattern_type))
    write_legacy_string(w, o.principal)
    write_legacy_string(w, o.host)
    w(_bb.pack(o.operation, o.permission_type))


def _encode_create_acls_request_1(o, w):
    x = o.creations
    w(_i.pack(len(x)))
    for item in x:
        _encode_acl_creation_1(item, w)


def _encode_acl_creation_2(o, w):
    w(_b.pack(o.resource_type))
    write_compact_string(w, o.resource_name)
    w(_b.pack(o.resource_pattern_type))
    write_compact_string(w, o.principal)
    write_compact_string(w, o.host)
    w(_bbB.pack(o.operation, o.permission_type, 0))


def _encode_create_acls_request_2(o, w):
    x = o.creations
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_acl_creation_2(item, w)
    w(COMPACT_NULL)


def _decode_acl_creation_result_1(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_legacy_nullable_string(b, p, end)
    return AclCreationResult(error_code, error_message), p


def _decode_create_acls_response_1(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_legacy_count(b, p, end, 4)
    results = []
    append = results.append
    for _ in counted(n):
        item, p = _decode_acl_creation_result_1(b, p, end, counted)
        append(item)
    return CreateAclsResponse(throttle_time_ms, results), p


def _decode_acl_creation_result_2(b, p, end, counted):
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AclCreationResult(error_code, error_message), p


def _decode_create_acls_response_2(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 4)
    results = []
    append = results.append
    for _ in counted(n):
        item, p = _decode_acl_creation_result_2(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return CreateAclsResponse(throttle_time_ms, results), p


def _encode_acl_creation_result_1(o, w):
    w(_h.pack(o.error_code))
    write_legacy_nullable_string(w, o.error_message)


def _encode_create_acls_response_1(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.results
    w(_i.pack(len(x)))
    for item in x:
        _encode_acl_creation_result_1(item, w)


def _encode_acl_creation_result_2(o, w):
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(COMPACT_NULL)


def _encode_create_acls_response_2(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.results
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_acl_creation_result_2(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[CreateAclsRequest, int]]]] = request_decoders(
    (1, 1, _decode_create_acls_request_1),
    (2, 3, _decode_create_acls_request_2),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[CreateAclsRequest], list[Buffer]]]] = encoders(
    (1, 1, _encode_create_acls_request_1),
    (2, 3, _encode_create_acls_request_2),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[CreateAclsResponse, int]]]] = decoders(
    (1, 1, _decode_create_acls_response_1),
    (2, 3, _decode_create_acls_response_2),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[CreateAclsResponse], list[Buffer]]]] = encoders(
    (1, 1, _encode_create_acls_response_1),
    (2, 3, _encode_create_acls_response_2),
)
