# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""DescribeUserScramCredentials, versions 0 to 0."""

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
    read_compact_nullable_count,
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 50
FLEXIBLE_FROM: Final[int | None] = 0

_biB = Struct(">biB")
_h = Struct(">h")
_ih = Struct(">ih")

class UserName(Message):
    name: str = ""


class DescribeUserScramCredentialsRequest(Message):
    users: Sequence[UserName] | None = ()


class CredentialInfo(Message):
    mechanism: int = 0
    iterations: int = 0


class DescribeUserScramCredentialsResult(Message):
    user: str = ""
    error_code: int = 0
    error_message: str | None = ""
    credential_infos: Sequence[CredentialInfo] = ()


class DescribeUserScramCredentialsResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    error_message: str | None = ""
    results: Sequence[DescribeUserScramCredentialsResult] = ()


def _decode_user_name_0(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        name, p = read_compact_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UserName(name), p


def _decode_describe_user_scram_credentials_request_0(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 2 < end - p:
        p += 1
    else:
        n, p = read_compact_nullable_count(b, p, end, 2)
    if n < 0:
        users = None
    else:
        users = []
        append = users.append
        for _ in counted(n):
            item, p = _decode_user_name_0(b, p, end, counted)
            append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeUserScramCredentialsRequest(users), p


def _encode_user_name_0(o, w):
    write_compact_string(w, o.name)
    w(COMPACT_NULL)


def _encode_describe_user_scram_credentials_request_0(o, w):
    x = o.users
    if x is None:
        w(COMPACT_NULL)
    else:
        n = len(x) + 1
        w(BYTE[n] if n < 128 else unsigned(n))
        for item in x:
            _encode_user_name_0(item, w)
    w(COMPACT_NULL)


def _decode_credential_info_0(b, p, end, counted):
    mechanism, iterations, tags = _biB.unpack_from(b, p)
    p += 6
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return CredentialInfo(mechanism, iterations), p


def _decode_describe_user_scram_credentials_result_0(b, p, end, counted):
    user, p = read_compact_string(b, p, end)
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 6)
    credential_infos = []
    append = credential_infos.append
    for _ in counted(n):
        item, p = _decode_credential_info_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeUserScramCredentialsResult(user, error_code, error_message, credential_infos), p


def _decode_describe_user_scram_credentials_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 6)
    results = []
    append = results.append
    for _ in counted(n):
        item, p = _decode_describe_user_scram_credentials_result_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return DescribeUserScramCredentialsResponse(throttle_time_ms, error_code, error_message, results), p


def _encode_credential_info_0(o, w):
    w(_biB.pack(o.mechanism, o.iterations, 0))


def _encode_describe_user_scram_credentials_result_0(o, w):
    x = o.user.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.credential_infos
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_credential_info_0(item, w)
    w(COMPACT_NULL)


def _encode_describe_user_scram_credentials_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.results
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_describe_user_scram_credentials_result_0(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeUserScramCredentialsRequest, int]]]] = request_decoders(
    (0, 0, _decode_describe_user_scram_credentials_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[DescribeUserScramCredentialsRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_user_scram_credentials_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[DescribeUserScramCredentialsResponse, int]]]] = decoders(
    (0, 0, _decode_describe_user_scram_credentials_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[DescribeUserScramCredentialsResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_describe_user_scram_credentials_response_0),
)
