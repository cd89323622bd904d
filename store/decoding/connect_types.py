"""The logical types of Kafka Connect and Debezium, and the envelope in which Connect's JSON converter states them.

    {"schema": {"type": "struct", "fields": [{"field": "amount", "type": "bytes", "name": "...Decimal",
                                              "parameters": {"scale": "2"}}]},
     "payload": {"amount": "Yw=="}}

A decimal is its unscaled value as big-endian two's complement, in base64. A `VariableScaleDecimal` is a struct of such
a `value` and its `scale`. Times of day, durations and years are plain numbers. Sources: `JsonConverter.java` in Kafka;
`VariableScaleDecimal.java` and the package `io.debezium.time` in Debezium.
"""

import json
from base64 import b64decode
from collections.abc import Mapping, Sequence, Sized
from functools import lru_cache, partial
from typing import Final, cast

import msgspec

from ..model.field_paths import Step
from ..model.fields import AttributeType, TimeUnit
from ..model.timestamps import parse_timestamp_ms
from .lenient_json import strip_prefix, try_parse_object
from .selection import DAY_NS, MS_NS, UNUSABLE, Instant, read_decimal
from .stated_types import NUMBERS, StatedType, make_decimal

ENVELOPE_SCHEMA: Final = "schema"
ENVELOPE_PAYLOAD: Final = "payload"
DECIMAL: Final = "org.apache.kafka.connect.data.Decimal"
VARIABLE_SCALE_DECIMAL: Final = "io.debezium.data.VariableScaleDecimal"
ISO_DATE: Final = "io.debezium.time.IsoDate"
DIMENSIONS_MAX: Final = 6
CONNECT_TIMES: Final[Mapping[str, tuple[int, TimeUnit]]] = {
    "io.debezium.time.Date": (DAY_NS, TimeUnit.ms),
    "io.debezium.time.Timestamp": (MS_NS, TimeUnit.ms),
    "io.debezium.time.MicroTimestamp": (1_000, TimeUnit.us),
    "io.debezium.time.NanoTimestamp": (1, TimeUnit.ns),
    "org.apache.kafka.connect.data.Date": (DAY_NS, TimeUnit.ms),
    "org.apache.kafka.connect.data.Timestamp": (MS_NS, TimeUnit.ms),
}
"""The nanoseconds per written unit, and the precision."""
INFINITE_TIMES: Final = {
    **dict.fromkeys(("infinity", "9223372036825200", "9223372036825200000", "9223372036854775807"), 1),
    **dict.fromkeys(("-infinity", "-9223372036832400", "-9223372036832400000", "-9223372036854775808"), -1),
}
"""The signs of Debezium's infinite times: text, pgjdbc's numbers in two units, and int64's ends."""
INFINITE_DATES: Final = {"-622191234": 1, "-622191233": 1, "-2147472692": 1} | INFINITE_TIMES
"""The days of `infinity` overflow int32: in a snapshot, where they depend on the time zone, and in the log."""

# These are RFC 3339 text, which needs no conversion.
_TEXT_TIMES: Final = ("io.debezium.time.ZonedTimestamp", "io.debezium.time.IsoTimestamp")
_KINDS: Final[Mapping[str, AttributeType]] = {
    **dict.fromkeys(("int8", "int16", "int32", "int64"), AttributeType.LONG),
    **dict.fromkeys(("float", "double"), AttributeType.DOUBLE),
    **dict.fromkeys(("string", "bytes"), AttributeType.STRING),
    **dict.fromkeys(("struct", "array", "map"), AttributeType.JSON),
    "boolean": AttributeType.BOOLEAN,
}
_PRECISION: Final = "connect.decimal.precision"
_SCALES: Final = range(-(1 << 31), 1 << 31)
_CACHED_SCHEMAS_MAX: Final = 64


class _Schema(msgspec.Struct):
    type: str
    field: str = ""
    name: str | None = None
    parameters: dict[str, str | int] | None = None
    fields: "Sequence[_Schema]" = ()
    items: "_Schema | None" = None
    values: "_Schema | None" = None


class _Envelope(msgspec.Struct, gc=False):
    schema: msgspec.Raw
    payload: msgspec.Raw


_SCHEMA_DECODER: Final = msgspec.json.Decoder(_Schema)
_ENVELOPE_DECODER: Final = msgspec.json.Decoder(_Envelope)


def find_envelope_type(document: Mapping[str, object]) -> StatedType | None:
    """Return the type of a parsed value whose `schema` describes its `payload`, or None for any other value."""
    if ENVELOPE_PAYLOAD not in document or not isinstance(document.get(ENVELOPE_SCHEMA), dict):
        return None
    try:
        return _parse_schema(msgspec.json.encode(document[ENVELOPE_SCHEMA]))
    except UnicodeEncodeError, RecursionError:
        return None


def read_envelope_type(data: bytes) -> StatedType | None:
    """Return `find_envelope_type` of a value or key, without parsing the payload if it is strict JSON."""
    try:
        return _parse_schema(bytes(_ENVELOPE_DECODER.decode(data).schema))
    except msgspec.ValidationError:
        return None
    except msgspec.DecodeError, ValueError, RecursionError:
        return find_envelope_type(try_parse_object(strip_prefix(data)) or {})


def find_logical_type(name: str, *, is_logical: bool) -> StatedType | None:
    """Return the type with this Connect name, unless it has parameters or is read as it is written.

    `is_logical` says that the format's own reader does not convert times.
    """
    if name == VARIABLE_SCALE_DECIMAL:
        return make_decimal(name, None, is_logical=True)
    if name in _TEXT_TIMES:
        return StatedType(AttributeType.TIMESTAMP, name, TimeUnit.us)
    if name not in CONNECT_TIMES and name != ISO_DATE:
        return None
    unit_ns, unit = CONNECT_TIMES.get(name, (DAY_NS, TimeUnit.ms))
    return StatedType(AttributeType.TIMESTAMP, name, unit, is_date=unit_ns == DAY_NS, is_logical=is_logical)


def convert_logical(written: object, stated: StatedType | None) -> object:
    """Return the content (`store.decoding.selection`) of a JSON value, or None if it is to be read as it is written."""
    match written:
        case {"scale": int(scale), "value": str(text)} if len(cast("Sized", written)) == 2 and scale in _SCALES:
            return _read_base64_decimal(text, scale)
        case str() if stated is not None and stated.name == DECIMAL:
            return UNUSABLE if stated.scale is None else _read_base64_decimal(written, stated.scale)
        case str() if stated is not None and stated.name == ISO_DATE:
            return read_iso_date(written)
        case int() if stated is not None and stated.name in CONNECT_TIMES and not isinstance(written, bool):
            unit_ns, unit = CONNECT_TIMES[stated.name]
            return Instant(written * unit_ns, unit, written, is_connect_type=True)
        case _:
            return None


def convert_decimals(written: object, stated: StatedType | None, depth: int = 0) -> object:
    """Return a JSON value with exact numbers in place of its decimals, including those in lists and maps."""
    if isinstance(content := convert_logical(written, stated), msgspec.Raw):
        return content
    convert = partial(convert_decimals, stated=stated and stated.element, depth=depth + 1)
    if depth < DIMENSIONS_MAX and isinstance(written, list):
        return [*map(convert, cast("list[object]", written))]
    if depth < DIMENSIONS_MAX and isinstance(written, dict):
        return {name: convert(one) for name, one in cast("dict[str, object]", written).items()}
    return written


def holds_decimals(stated: StatedType) -> bool:
    """Return whether a type is a list or map of decimals that need `convert_decimals`."""
    for _ in range(DIMENSIONS_MAX):
        stated = stated.element or stated
    return stated.is_logical and stated.kind in NUMBERS


def parse_decimal(written: object, stated: StatedType | None) -> object:
    """Return an encoded decimal as an int or a float, and any other JSON value unchanged."""
    content = convert_logical(written, stated)
    return json.loads(bytes(content)) if isinstance(content, msgspec.Raw) else written


def read_iso_date(text: str) -> object:
    """Read a date such as `2026-01-05Z`, which is not valid as a timestamp's text because of its zone."""
    ms = parse_timestamp_ms(text.removesuffix("Z"))
    return text if ms is None else Instant(ms * MS_NS, TimeUnit.ms, text, is_connect_type=True)


def _read_base64_decimal(text: str, scale: int) -> object:
    try:
        data = b64decode(text, validate=True)
    except ValueError:
        return UNUSABLE
    return read_decimal(data, scale) if data else UNUSABLE


@lru_cache(maxsize=_CACHED_SCHEMAS_MAX)
def _parse_schema(text: bytes) -> StatedType | None:
    try:
        schema = _SCHEMA_DECODER.decode(text)
        members: dict[Step, StatedType] = {ENVELOPE_PAYLOAD: _convert_schema(schema)}
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    return StatedType(AttributeType.JSON, members=members) if schema.type in _KINDS else None


def _convert_schema(schema: _Schema) -> StatedType:
    name, parameters = schema.name or "", schema.parameters or {}
    if name == DECIMAL:
        scale, precision = (_parse_int32(parameters.get(one)) for one in ("scale", _PRECISION))
        return make_decimal(name, scale, precision, is_logical=True)
    if (logical := find_logical_type(name, is_logical=True)) is not None:
        return logical
    element = schema.items or schema.values
    return StatedType(
        _KINDS.get(schema.type),
        name,
        members={one.field: _convert_schema(one) for one in schema.fields},
        element=None if element is None else _convert_schema(element),
    )


def _parse_int32(text: str | int | None) -> int | None:
    try:
        return number if text is not None and (number := int(text)) in _SCALES else None
    except ValueError:
        return None
