"""Decoding of the parameters of a Bind message into the values that `SqlService` takes.

Values that Python lacks, namely infinite times and intervals with months, become text, which DuckDB converts. Times
such as 'now' stay text too, so that the statement computes them from its own `now()`.
"""

import math
import re
import struct
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, time, timedelta, tzinfo
from decimal import Decimal
from functools import partial
from typing import Final, cast
from uuid import UUID

from query.number_texts import DECIMAL_DIGITS_MAX
from query.sql.binding.parameter_types import ParameterType
from query.sql.binding.postgres import types
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.binding.postgres.types import BY_OID, PgType
from query.sql.binding.postgres.zones import localize
from query.sql.syntax.iso_intervals import parse_iso_interval
from query.sql.syntax.relative_times import parse_relative_time
from query.sql.syntax.time_spellings import respell_time
from store.decoding.stated_types import EXACT_DIGITS_MAX
from store.model.timestamps import NanosecondTime

from .errors import PostgresError, SqlState

UNKNOWN_OIDS: Final = frozenset((0, 705))
ELEMENTS_MAX: Final = 100_000
DIMENSIONS_MAX: Final = 6
NUMERIC_DIGITS_MAX: Final = 1_000
SHOWN_BYTES_MAX: Final = 40
_INVALID_TEXT: Final = "22P02"
_INVALID_BINARY: Final = "22P03"
_EPOCH: Final = datetime(2000, 1, 1, tzinfo=UTC)
_BOOLEANS: Final = {
    **dict.fromkeys(("t", "true", "y", "yes", "on", "1"), True),
    **dict.fromkeys(("f", "false", "n", "no", "off", "0"), False),
}
_INFINITE_TIMES: Final = frozenset(("infinity", "-infinity"))
_NUMERIC_SIGNS: Final = {0: "", 0x4000: "-"}
_NUMERIC_NON_FINITE: Final = {0xC000: math.nan, 0xD000: math.inf, 0xF000: -math.inf}
_TIMESTAMP: Final = re.compile(
    r"(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d(?:\.\d{1,6}(\d*))?)?))? ?(Z|UTC|[+-][\d:]+)?", re.ASCII
)
_INTERVAL: Final = re.compile(r"(?:([+-]?\d+) days?,? ?)?(?:([+-]?)(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?))?", re.ASCII)
_SHORT_NUMBER: Final = re.compile(rb"-?(\d+|[\d.]{1,15})")
_BYTEA_ESCAPE: Final = re.compile(rb"\\(\\|[0-3][0-7][0-7]|)")
_ARRAY_TOKEN: Final = re.compile(
    r'\s*+(?:([{},])|"((?>[^"\\]|\\.)*+)"|((?>\s*+(?:[^{},"\\\s]|\\.))++))', re.DOTALL | re.ASCII
)


def decode_parameter(data: bytes | None, oid: int, is_binary: bool, zone: tzinfo = UTC) -> object:
    """Return the value of a parameter. A text of an unknown type is a string. Raises PostgresError if it is invalid."""
    if data is None:
        return None
    kind = BY_OID.get(oid, types.TEXT)
    if is_binary and oid not in BY_OID and oid not in UNKNOWN_OIDS:
        raise PostgresError(
            SqlState.NOT_SUPPORTED, f"A binary parameter has the unsupported type {oid}. Send it as text instead."
        )
    try:
        return _unpack(bytes(data), kind) if is_binary else _parse(str(data, "utf-8"), kind, zone)
    except (ValueError, ArithmeticError, LookupError, struct.error) as error:
        reason = f": {str(error)[:200]}" if type(error) in {ValueError, OverflowError} else ""
        raise PostgresError(
            _INVALID_BINARY if is_binary else _INVALID_TEXT,
            f"The parameter {repr(bytes(data[:SHOWN_BYTES_MAX]))[1:]} is not a valid {kind.sql_name}{reason}.",
        ) from error


def decode_untyped(data: bytes, kind: ParameterType, dialect: PostgresDialect, *, is_binary: bool) -> object:
    """Decode a parameter by its inferred type. In `duckdb`, text of another form counts as a quoted literal."""
    is_lenient = not (dialect.is_postgresql or is_binary or data[:1] == b"{")
    own, zone = types.from_parameter_type(kind), dialect.zone
    if kind is ParameterType.INSTANT:
        own, zone = types.TIMESTAMPTZ, UTC
    elif is_lenient and own is types.FLOAT8 and _SHORT_NUMBER.fullmatch(data):
        own = types.NUMERIC  # `qty * $1` is an integer for "2".
    try:
        value = decode_parameter(data, own.oid, is_binary, zone)
    except PostgresError as error:
        if is_lenient:
            return decode_parameter(data, 0, is_binary)
        if own is not types.NUMERIC or is_binary:
            raise
        remedy = "To look for a word in a field of numbers, cast the field: x::text = $1."
        raise PostgresError(_INVALID_TEXT, f"{error} {remedy}") from error
    return _narrow(value)


def _narrow(value: object) -> object:
    """Make a whole decimal an integer, and the long expansion of a double, as asyncpg sends it, a double again."""
    if not isinstance(value, Decimal):
        return [*map(_narrow, cast("list[object]", value))] if isinstance(value, list) else value
    if "." not in (text := f"{value:f}"):
        return int(value) if len(text) <= DECIMAL_DIGITS_MAX else float(value)
    return float(value) if len(text) > EXACT_DIGITS_MAX and float(value) == value else value


def _parse(text: str, kind: PgType, zone: tzinfo) -> object:
    if kind.element is not None:
        return _parse_array(text, kind.element, zone)
    if kind is types.INTERVAL:
        return _parse_interval(text.strip(), zone)
    if kind in _DATES:
        return _parse_timestamp(text.strip(), kind, zone)
    if (parse := _PARSERS.get(kind.oid)) is None:
        return text
    return parse(text if kind is types.BYTEA else text.strip())


def _parse_integer(text: str, *, low: int, end: int) -> int:
    if not low <= (number := int(text)) < end:
        raise ValueError("it is out of range")
    return number


def _parse_numeric(text: str) -> Decimal | float:
    if not (number := Decimal(text)).is_finite():
        return float(number)
    if len(text) > NUMERIC_DIGITS_MAX or abs(number.adjusted()) > NUMERIC_DIGITS_MAX:
        raise ValueError(f"it has more than {NUMERIC_DIGITS_MAX} digits")
    return Decimal(f"{number:f}")


def _parse_bytes(text: str) -> bytes:
    if text.startswith("\\x"):
        return bytes.fromhex(text[2:])
    return _BYTEA_ESCAPE.sub(lambda found: b"\\" if found[1] == b"\\" else bytes([int(found[1], 8)]), text.encode())


def _parse_timestamp(text: str, kind: PgType, session_zone: tzinfo) -> object:
    """Parse a date or timestamp. As in PostgreSQL, the types without a time zone ignore one."""
    if text.lower() in _INFINITE_TIMES:
        return text.lower()
    relative = parse_relative_time(text)
    if relative is not None:
        return relative.spell_day() if kind is types.DATE else text
    if (found := _TIMESTAMP.fullmatch(respell_time(text, "TIMESTAMP"))) is None:
        raise ValueError("use ISO 8601 and a year from 1 to 9999")
    day, clock, below_us, zone = found.groups("")
    parsed = datetime.fromisoformat(f"{day}T{clock or '00:00'}{'Z' if zone in {'', 'UTC'} else zone}")
    if kind is types.DATE:
        return parsed.date()
    if kind is types.TIMESTAMPTZ:
        parsed = parsed.astimezone(UTC) if zone else localize(parsed, session_zone)
    else:
        parsed = parsed.replace(tzinfo=None)
    nanosecond = int(below_us[:3].ljust(3, "0"))
    return NanosecondTime.of(parsed, nanosecond) if nanosecond else parsed


def _parse_time(text: str) -> time | str:
    return text if text.lower() in {"24:00:00", "now"} else time.fromisoformat(text).replace(tzinfo=None)


def _parse_interval(text: str, zone: tzinfo) -> timedelta | str:
    fields = parse_iso_interval(text)
    if fields is not None and not fields.months:
        total = timedelta(days=fields.days, microseconds=fields.us)
        return total if zone is UTC or total.days == fields.days else fields.spell()
    text = respell_time(text, "INTERVAL")
    if not text or (found := _INTERVAL.fullmatch(text)) is None:
        return text.replace(" +", " ")  # DuckDB accepts no plus sign.
    days, sign, hours, minutes, seconds = found.groups("0")
    clock = timedelta(hours=int(hours), minutes=int(minutes), seconds=float(seconds))
    total = timedelta(days=int(days)) + (-clock if sign == "-" else clock)
    return total if zone is UTC or total.days == int(days) else text  # A day can have 23 hours.


def _parse_array(text: str, element: PgType, zone: tzinfo) -> list[object]:
    stack: list[list[object]] = [[]]
    text, position, previous, count = text.rstrip(), 0, ",", 0
    while found := _ARRAY_TOKEN.match(text, position):
        mark, quoted, bare = found.groups()
        is_value_due = previous in {"{", ","}
        is_allowed = {"}": previous != ",", ",": not is_value_due}.get(mark, is_value_due)
        if not is_allowed or (len(stack) == 1 and mark != "{"):
            break
        count += mark not in {"}", ","}
        _check_array_size(count - 1, len(stack) - 1)
        if mark == "{":
            stack[-1].append(inner := [])
            stack.append(inner)
        elif mark == "}":
            closed = stack.pop()
            if len(stack) == 1 and found.end() == len(text):
                return closed
        elif mark is None:
            value = re.sub(r"\\(.)", r"\1", bare or quoted, flags=re.DOTALL)
            stack[-1].append(None if bare and bare.upper() == "NULL" else _parse(value, element, zone))
        position, previous = found.end(), mark
    raise ValueError('an array is written like {1,2} or {"a b",NULL}')


def _check_array_size(count: int, dimensions: int) -> None:
    if count > ELEMENTS_MAX or dimensions > DIMENSIONS_MAX:
        raise PostgresError(
            SqlState.LIMIT_EXCEEDED,
            f"An array parameter may have at most {ELEMENTS_MAX:,} elements and {DIMENSIONS_MAX} dimensions.",
        )


def _unpack(data: bytes, kind: PgType) -> object:
    if kind.element is not None:
        return _unpack_array(data, kind.element)
    if (layout := _NUMBER_LAYOUTS.get(kind.oid)) is not None:
        return struct.unpack(layout, data)[0]
    return _UNPACKERS.get(kind.oid, bytes.decode)(data)


def _unpack_numeric(data: bytes) -> Decimal | float:
    count, weight, sign, scale = struct.unpack_from("!HhHH", data)
    if sign in _NUMERIC_NON_FINITE:
        return _NUMERIC_NON_FINITE[sign]
    digits = struct.unpack(f"!{count}H", data[8:])
    if any(one > 9_999 for one in digits):
        raise ValueError("a digit is out of range")
    number = Decimal(f"{_NUMERIC_SIGNS[sign]}0{''.join(f'{one:04}' for one in digits)}e{(weight + 1 - count) * 4}")
    return _parse_numeric(f"{number:.{scale}f}")


def _unpack_time(data: bytes, *, kind: PgType) -> object:
    """Unpack a date, time or timestamp."""
    (count,) = struct.unpack("!i" if kind is types.DATE else "!q", data)
    if kind is types.TIME:
        if not 0 <= count <= 86_400_000_000:
            raise ValueError("it is out of range")
        return "24:00:00" if count == 86_400_000_000 else (_EPOCH + timedelta(microseconds=count)).time()
    if count in {(end := 1 << (8 * len(data) - 1)) - 1, -end}:
        return "infinity" if count > 0 else "-infinity"
    if kind is types.DATE:
        return _EPOCH.date() + timedelta(days=count)
    return (_EPOCH + timedelta(microseconds=count)).replace(tzinfo=UTC if kind is types.TIMESTAMPTZ else None)


def _unpack_interval(data: bytes) -> timedelta | str:
    us, days, months = struct.unpack("!qii", data)
    return f"{months} months {days} days {us} microseconds" if months else timedelta(days=days, microseconds=us)


def _unpack_array(data: bytes, element: PgType) -> list[object]:
    dimensions, _, oid = struct.unpack_from("!III", data)
    _check_array_size(0, dimensions)
    if oid != element.oid and not (BY_OID[oid].category == element.category == "S"):
        raise ValueError(f"its elements have the type {oid}")
    lengths = struct.unpack_from(f"!{2 * dimensions}I", data, 12)[::2]
    _check_array_size(count := math.prod(lengths) if lengths else 0, dimensions)
    values: list[object] = []
    position = 12 + 8 * dimensions
    for _ in range(count):
        (size,) = struct.unpack_from("!i", data, position)
        start, position = position + 4, position + 4 + max(size, 0)
        values.append(None if size < 0 else _unpack(data[start:position], element))
    if position != len(data):
        raise ValueError("its length does not match its elements")
    for length in reversed(lengths[1:] if count else ()):
        values = [values[at : at + length] for at in range(0, len(values), length)]
    return values


_DATES: Final = (types.DATE, types.TIMESTAMP, types.TIMESTAMPTZ)
_PARSERS: Final[Mapping[int, Callable[[str], object]]] = {
    types.BOOL.oid: lambda text: _BOOLEANS[text.lower()],
    types.BYTEA.oid: _parse_bytes,
    **{
        one.oid: partial(_parse_integer, low=-(1 << (8 * one.size - 1)), end=1 << (8 * one.size - 1))
        for one in (types.INT2, types.INT4, types.INT8)
    },
    types.OID.oid: partial(_parse_integer, low=0, end=1 << 32),
    types.FLOAT4.oid: lambda text: struct.unpack("!f", struct.pack("!f", float(text)))[0],
    types.FLOAT8.oid: float,
    types.NUMERIC.oid: _parse_numeric,
    types.TIME.oid: _parse_time,
    types.UUID.oid: UUID,
}
_NUMBER_LAYOUTS: Final = {
    types.BOOL.oid: "!?",
    types.INT2.oid: "!h",
    types.INT4.oid: "!i",
    types.INT8.oid: "!q",
    types.OID.oid: "!I",
    types.FLOAT4.oid: "!f",
    types.FLOAT8.oid: "!d",
}
_UNPACKERS: Final[Mapping[int, Callable[[bytes], object]]] = {
    types.BYTEA.oid: bytes,
    types.NUMERIC.oid: _unpack_numeric,
    types.DATE.oid: partial(_unpack_time, kind=types.DATE),
    types.TIME.oid: partial(_unpack_time, kind=types.TIME),
    types.TIMESTAMP.oid: partial(_unpack_time, kind=types.TIMESTAMP),
    types.TIMESTAMPTZ.oid: partial(_unpack_time, kind=types.TIMESTAMPTZ),
    types.INTERVAL.oid: _unpack_interval,
    types.UUID.oid: lambda data: UUID(bytes=data),
    types.JSONB.oid: lambda data: data[1:].decode(),  # The first byte is a version.
}
