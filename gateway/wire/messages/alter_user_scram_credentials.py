# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""AlterUserScramCredentials, versions 0 to 0."""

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
    read_compact_bytes,
    read_compact_count,
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_bytes,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 51
FLEXIBLE_FROM: Final[int | None] = 0

_bB = Struct(">bB")
_bi = Struct(">bi")
_h = Struct(">h")
_i = Struct(">i")

class ScramCredentialUpsertion(Message):
    name: str = ""
    mechanism: int = 0
    iterations: int = 0
    salt: bytes = b""
    salted_password: bytes = b""


class ScramCredentialDeletion(Message):
    name: str = ""
    mechanism: int = 0


class AlterUserScramCredentialsRequest(Message):
    deletions: Sequence[ScramCredentialDeletion] = ()
    upsertions: Sequence[ScramCredentialUpsertion] = ()


class AlterUserScramCredentialsResult(Message):
    user: str = ""
    error_code: int = 0
    error_message: str | None = ""


class AlterUserScramCredentialsResponse(Message):
    throttle_time_ms: int = 0
    results: Sequence[AlterUserScramCredentialsResult] = ()


def _decode_scram_credential_deletion_0(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        name, p = read_compact_string(b, p, end)
    mechanism, tags = _bB.unpack_from(b, p)
    p += 2
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ScramCredentialDeletion(name, mechanism), p


def _decode_scram_credential_upsertion_0(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        name = str(b[p + 1:q], "utf-8")
        p = q
    else:
        name, p = read_compact_string(b, p, end)
    mechanism, iterations = _bi.unpack_from(b, p)
    p += 5
    salt, p = read_compact_bytes(b, p, end)
    salted_password, p = read_compact_bytes(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return ScramCredentialUpsertion(name, mechanism, iterations, salt, salted_password), p


def _decode_alter_user_scram_credentials_request_0(b, p, end, counted):
    n = b[p] - 1
    if 0 <= n < 127 and n * 3 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 3)
    deletions = []
    append = deletions.append
    for _ in counted(n):
        item, p = _decode_scram_credential_deletion_0(b, p, end, counted)
        append(item)
    n = b[p] - 1
    if 0 <= n < 127 and n * 9 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 9)
    upsertions = []
    append = upsertions.append
    for _ in counted(n):
        item, p = _decode_scram_credential_upsertion_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterUserScramCredentialsRequest(deletions, upsertions), p


def _encode_scram_credential_deletion_0(o, w):
    write_compact_string(w, o.name)
    w(_bB.pack(o.mechanism, 0))


def _encode_scram_credential_upsertion_0(o, w):
    write_compact_string(w, o.name)
    w(_bi.pack(o.mechanism, o.iterations))
    write_compact_bytes(w, o.salt)
    write_compact_bytes(w, o.salted_password)
    w(COMPACT_NULL)


def _encode_alter_user_scram_credentials_request_0(o, w):
    x = o.deletions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_scram_credential_deletion_0(item, w)
    x = o.upsertions
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_scram_credential_upsertion_0(item, w)
    w(COMPACT_NULL)


def _decode_alter_user_scram_credentials_result_0(b, p, end, counted):
    user, p = read_compact_string(b, p, end)
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterUserScramCredentialsResult(user, error_code, error_message), p


def _decode_alter_user_scram_credentials_response_0(b, p, end, counted):
    (throttle_time_ms,) = _i.unpack_from(b, p)
    p += 4
    n, p = read_compact_count(b, p, end, 5)
    results = []
    append = results.append
    for _ in counted(n):
        item, p = _decode_alter_user_scram_credentials_result_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return AlterUserScramCredentialsResponse(throttle_time_ms, results), p


def _encode_alter_user_scram_credentials_result_0(o, w):
    x = o.user.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(COMPACT_NULL)


def _encode_alter_user_scram_credentials_response_0(o, w):
    w(_i.pack(o.throttle_time_ms))
    x = o.results
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_alter_user_scram_credentials_result_0(item, w)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AlterUserScramCredentialsRequest, int]]]] = request_decoders(
    (0, 0, _decode_alter_user_scram_credentials_request_0),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[AlterUserScramCredentialsRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_alter_user_scram_credentials_request_0),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[AlterUserScramCredentialsResponse, int]]]] = decoders(
    (0, 0, _decode_alter_user_scram_credentials_response_0),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[AlterUserScramCredentialsResponse], list[Buffer]]]] = encoders(
    (0, 0, _encode_alter_user_scram_credentials_response_0),
)
