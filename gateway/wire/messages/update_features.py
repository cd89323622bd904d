# Generated from Kafka 4.4.0's schemas by `python -m gateway.wire.generate`. Do not edit.
"""UpdateFeatures, versions 0 to 2."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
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
    read_compact_nullable_string,
    read_compact_string,
    request_decoders,
    skip_tags,
    unsigned,
    write_compact_nullable_string,
    write_compact_string,
)

API_KEY: Final = 57
FLEXIBLE_FROM: Final[int | None] = 0

_tB = Struct(">?B")
_h = Struct(">h")
_htB = Struct(">h?B")
_hbB = Struct(">hbB")
_i = Struct(">i")
_ih = Struct(">ih")

class FeatureUpdateKey(Message):
    feature: str = ""
    max_version_level: int = 0
    allow_downgrade: bool = False
    upgrade_type: int = 1


class UpdateFeaturesRequest(Message):
    timeout_ms: int = 60000
    feature_updates: Sequence[FeatureUpdateKey] = ()
    validate_only: bool = False


class UpdatableFeatureResult(Message):
    feature: str = ""
    error_code: int = 0
    error_message: str | None = ""


class UpdateFeaturesResponse(Message):
    throttle_time_ms: int = 0
    error_code: int = 0
    error_message: str | None = ""
    results: Sequence[UpdatableFeatureResult] = ()


def _decode_feature_update_key_0(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        feature = str(b[p + 1:q], "utf-8")
        p = q
    else:
        feature, p = read_compact_string(b, p, end)
    max_version_level, allow_downgrade, tags = _htB.unpack_from(b, p)
    p += 4
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return FeatureUpdateKey(feature, max_version_level, allow_downgrade), p


def _decode_update_features_request_0(b, p, end, counted):
    (timeout_ms,) = _i.unpack_from(b, p)
    p += 4
    n = b[p] - 1
    if 0 <= n < 127 and n * 5 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 5)
    feature_updates = []
    append = feature_updates.append
    for _ in counted(n):
        item, p = _decode_feature_update_key_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UpdateFeaturesRequest(timeout_ms, feature_updates), p


def _decode_feature_update_key_1(b, p, end, counted):
    n = b[p]
    if 0 < n < 128 and (q := p + n) <= end:
        feature = str(b[p + 1:q], "utf-8")
        p = q
    else:
        feature, p = read_compact_string(b, p, end)
    max_version_level, upgrade_type, tags = _hbB.unpack_from(b, p)
    p += 4
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return FeatureUpdateKey(feature, max_version_level, upgrade_type=upgrade_type), p


def _decode_update_features_request_1(b, p, end, counted):
    (timeout_ms,) = _i.unpack_from(b, p)
    p += 4
    n = b[p] - 1
    if 0 <= n < 127 and n * 5 < end - p:
        p += 1
    else:
        n, p = read_compact_count(b, p, end, 5)
    feature_updates = []
    append = feature_updates.append
    for _ in counted(n):
        item, p = _decode_feature_update_key_1(b, p, end, counted)
        append(item)
    validate_only, tags = _tB.unpack_from(b, p)
    p += 2
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UpdateFeaturesRequest(timeout_ms, feature_updates, validate_only), p


def _encode_feature_update_key_0(o, w):
    if o.upgrade_type != 1:
        raise absent("FeatureUpdateKey.upgrade_type")
    write_compact_string(w, o.feature)
    w(_htB.pack(o.max_version_level, o.allow_downgrade, 0))


def _encode_update_features_request_0(o, w):
    if o.validate_only:
        raise absent("UpdateFeaturesRequest.validate_only")
    w(_i.pack(o.timeout_ms))
    x = o.feature_updates
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_feature_update_key_0(item, w)
    w(COMPACT_NULL)


def _encode_feature_update_key_1(o, w):
    if o.allow_downgrade:
        raise absent("FeatureUpdateKey.allow_downgrade")
    write_compact_string(w, o.feature)
    w(_hbB.pack(o.max_version_level, o.upgrade_type, 0))


def _encode_update_features_request_1(o, w):
    w(_i.pack(o.timeout_ms))
    x = o.feature_updates
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_feature_update_key_1(item, w)
    w(_tB.pack(o.validate_only, 0))


def _decode_updatable_feature_result_0(b, p, end, counted):
    feature, p = read_compact_string(b, p, end)
    (error_code,) = _h.unpack_from(b, p)
    p += 2
    error_message, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UpdatableFeatureResult(feature, error_code, error_message), p


def _decode_update_features_response_0(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    n, p = read_compact_count(b, p, end, 5)
    results = []
    append = results.append
    for _ in counted(n):
        item, p = _decode_updatable_feature_result_0(b, p, end, counted)
        append(item)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UpdateFeaturesResponse(throttle_time_ms, error_code, error_message, results), p


def _decode_update_features_response_2(b, p, end, counted):
    throttle_time_ms, error_code = _ih.unpack_from(b, p)
    p += 6
    error_message, p = read_compact_nullable_string(b, p, end)
    tags = b[p]
    p += 1
    if tags:
        p = skip_tags(b, p - 1, end, counted)
    return UpdateFeaturesResponse(throttle_time_ms, error_code, error_message), p


def _encode_updatable_feature_result_0(o, w):
    x = o.feature.encode()
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    w(x)
    w(_h.pack(o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(COMPACT_NULL)


def _encode_update_features_response_0(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    x = o.results
    n = len(x) + 1
    w(BYTE[n] if n < 128 else unsigned(n))
    for item in x:
        _encode_updatable_feature_result_0(item, w)
    w(COMPACT_NULL)


def _encode_update_features_response_2(o, w):
    w(_ih.pack(o.throttle_time_ms, o.error_code))
    if o.error_message is None:
        w(COMPACT_NULL)
    else:
        write_compact_nullable_string(w, o.error_message)
    w(COMPACT_NULL)


REQUEST_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[UpdateFeaturesRequest, int]]]] = request_decoders(
    (0, 0, _decode_update_features_request_0),
    (1, 2, _decode_update_features_request_1),
)
REQUEST_ENCODERS: Final[dict[int, Callable[[UpdateFeaturesRequest], list[Buffer]]]] = encoders(
    (0, 0, _encode_update_features_request_0),
    (1, 2, _encode_update_features_request_1),
)

RESPONSE_DECODERS: Final[dict[int, Callable[[memoryview, int], tuple[UpdateFeaturesResponse, int]]]] = decoders(
    (0, 1, _decode_update_features_response_0),
    (2, 2, _decode_update_features_response_2),
)
RESPONSE_ENCODERS: Final[dict[int, Callable[[UpdateFeaturesResponse], list[Buffer]]]] = encoders(
    (0, 1, _encode_update_features_response_0),
    (2, 2, _encode_update_features_response_2),
)
