"""DuckDB's types, conversions and operations for single values that are not null. Pure.

Integers and times are `int`, with times in microseconds. Decimals are `Decimal`, and need the context of
`query.decimals`. Doubles are always finite. An operation raises `InexactError` or an `ArithmeticError` where DuckDB
would fail, where it would give an infinite result, and where its result depends on more than IEEE 754.
"""

import math
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final, NamedTuple

from .... import decimals
from ....patterns.scalar_values import POWER_MAX, round_number
from ..binding import TIME_US_MAX
from ..plans import NotPushableError

Value = Any
Operation = Callable[..., Value]

DOUBLE: Final = "DOUBLE"
DECIMAL: Final = "DECIMAL"
BOOLEAN: Final = "BOOLEAN"
TEXT: Final = "VARCHAR"
TIMESTAMP: Final = "TIMESTAMP WITH TIME ZONE"
DATE: Final = "DATE"
NULL: Final = '"NULL"'
INTEGER_LIMITS: Final = {"SMALLINT": 1 << 15, "INTEGER": 1 << 31, "BIGINT": 1 << 63, "HUGEINT": 10**38}
"""Magnitudes that each type cannot reach. Arrow has a HUGEINT as a decimal of 38 digits."""
_DECIMAL: Final = re.compile(r"DECIMAL\((\d+),(\d+)\)")


class InexactError(NotPushableError):
    """The node leaves this statement's expressions to DuckDB. The store may still compute the rest."""


class ValueType(NamedTuple):
    name: str
    precision: int = 0
    scale: int = 0

    @property
    def is_integer(self) -> bool:
        return self.name in INTEGER_LIMITS

    @property
    def is_exact(self) -> bool:
        return self.is_integer or self.name == DECIMAL

    @property
    def is_number(self) -> bool:
        return self.is_exact or self.name == DOUBLE


def parse_type(text: str) -> ValueType:
    """Read a result of DuckDB's `typeof`. Raises: InexactError."""
    sizes = _DECIMAL.fullmatch(text)
    if sizes is not None:
        return ValueType(DECIMAL, int(sizes[1]), int(sizes[2]))
    if text not in {*INTEGER_LIMITS, DOUBLE, BOOLEAN, TEXT, TIMESTAMP, DATE, NULL}:
        raise InexactError(f"the node does not compute with the type {text}")
    return ValueType(text)


def make_check(kind: ValueType) -> Operation:
    """Return a function that returns a number as a value of a type, which must hold it without rounding."""
    if kind.name == DOUBLE:
        return check_finite
    if kind.is_integer:
        limit = INTEGER_LIMITS[kind.name]

        def check_integer(value: int | Decimal) -> int:
            if not -limit < value < limit:
                raise InexactError("an integer overflows")
            return int(value)

        return check_integer

    unit = Decimal(1).scaleb(-kind.scale)
    decimal_limit = 10 ** (kind.precision - kind.scale)

    def check_decimal(value: int | Decimal) -> Decimal:
        if not -decimal_limit < value < decimal_limit:
            raise InexactError("a decimal overflows")
        scaled = Decimal(value).quantize(unit)
        if scaled != value:
            raise InexactError("a decimal would be rounded")
        return scaled

    return check_decimal


def make_conversion(source: ValueType, target: ValueType) -> Operation | None:
    """Return the implicit cast between two types, or None if the value stays as it is. Raises: InexactError."""
    if source == target or source.name == NULL:
        return None
    if source.is_exact and target.name == DOUBLE:
        return _make_double_conversion(source.scale)
    if (source.is_integer and target.is_integer) or (source.is_exact and target.name == DECIMAL):
        return make_check(target)
    raise InexactError(f"the node does not convert {source.name} to {target.name}")


def _make_double_conversion(scale: int) -> Operation:
    """Convert a number whose digits and power of ten are both exact as doubles, and leave the others to DuckDB."""
    if scale > POWER_MAX:
        raise InexactError("a decimal has too many digits to become a double")
    power = 10**scale

    def convert(value: int | Decimal) -> float:
        if not -decimals.EXACT_MAX <= value * power <= decimals.EXACT_MAX:
            raise InexactError("a number has too many digits to become a double")
        return decimals.convert_to_double(value)

    return convert


def check_finite(value: float) -> float:
    if not math.isfinite(value):
        raise InexactError("a double is not finite")
    return value


def check_time(time_us: int) -> int:
    if not 0 <= time_us < TIME_US_MAX:
        raise InexactError("a time is outside the years 1970 to 9999")
    return time_us


def shift_time(shift_us: int, time_us: int) -> int:
    return check_time(time_us + shift_us)


def divide_integers(left: int, right: int) -> int:
    """Divide, and truncate toward zero."""
    quotient = abs(left) // abs(right)
    return quotient if (left < 0) == (right < 0) else -quotient


def find_remainder(left: int, right: int) -> int:
    return left - right * divide_integers(left, right)


def floor_double(value: float) -> float:
    return math.copysign(math.floor(value), value)


def ceil_double(value: float) -> float:
    return math.copysign(math.ceil(value), value)


def round_double_to_even(value: float, digits: int) -> float:
    if digits:
        raise InexactError("a half is rounded to an even digit after the point")
    return math.copysign(round(value), value)


def round_double(value: float, digits: int = 0) -> float:
    if not 0 <= digits <= POWER_MAX:
        raise InexactError("a double is rounded to a power of ten that is not exact")
    return round_number(value, digits)


def round_decimal(value: int | Decimal, digits: int = 0) -> Decimal:
    if not 0 <= digits <= POWER_MAX:
        raise InexactError("a decimal is rounded to an unusual number of digits")
    return decimals.round_decimal(value, digits)


def find_magnitude(value: float) -> float:
    """Return `floor(log10(value))`, unless the logarithm is so near an integer that C libraries may disagree."""
    if value <= 0:
        raise InexactError("a logarithm is not finite")
    logarithm = math.log10(value)
    nearest = round(logarithm)
    is_exact_power = 0 <= nearest <= POWER_MAX and value == 10**nearest
    if is_exact_power:
        return float(nearest)
    if abs(logarithm - nearest) < 1e-12:
        raise InexactError("a logarithm is almost an integer")
    return floor_double(logarithm)


def convert_epoch_to_time(seconds: float) -> int:
    if not seconds.is_integer():
        raise InexactError("an epoch has a fraction")
    return check_time(int(seconds) * 1_000_000)


def convert_time_to_epoch(time_us: int) -> float:
    """Convert the milliseconds and the rest separately, as DuckDB does. One division may round differently."""
    milliseconds, rest_us = divmod(time_us, 1_000)
    return milliseconds / 1e3 + rest_us / 1e6


def convert_time_to_epoch_ms(time_us: int) -> int:
    milliseconds, rest = divmod(time_us, 1_000)
    if rest:
        raise InexactError("an epoch has a fraction of a millisecond")
    return milliseconds
