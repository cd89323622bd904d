"""The computations of scalar functions and casts, with the results that DuckDB gives. Does no I/O.

No argument is null. Results outside a function's domain or range are NaN or infinite, as in IEEE 754.
"""

import math
import re
from collections.abc import Callable
from decimal import ROUND_HALF_UP, Decimal
from fractions import Fraction
from typing import Final, cast

import msgspec

from store.errors import InvalidQueryError
from store.model.timestamps import parse_timestamp_ms

from ..decimals import round_decimal

Number = int | float
Scalar = str | int | float | Decimal | bool

_LONG_DIGITS: Final = 19
_DOUBLE_DIGITS: Final = 308
POWER_MAX: Final = 22
"""The largest power of ten that is exact as a double."""
_NUMBER: Final = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")
_NOT_FINITE: Final = re.compile(r"[+-]?(?:inf|infinity|nan)", re.IGNORECASE | re.ASCII)
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "0"), False),
}


def absolute(number: Number) -> Number:
    return abs(number)


def sign(number: Number | Decimal) -> int:
    return (number > 0) - (number < 0)


def make_rounding(to_integer: Callable[[float], int]) -> Callable[[Number], float]:
    return lambda number: math.copysign(to_integer(number), number) if math.isfinite(number) else number


def truncate(number: Number) -> Number:
    return number if isinstance(number, int) else math.modf(number)[1]


def round_number(number: Number, digits: int = 0) -> Number:
    """Round half away from zero, to `digits` decimal places. A double is first scaled by a power of ten."""
    if isinstance(number, int):
        unit = 10 ** min(max(0, -digits), _LONG_DIGITS + 1)
        return sign(number) * ((abs(number) + unit // 2) // unit * unit)
    if not math.isfinite(number) or digits > _DOUBLE_DIGITS:
        return number
    if digits < -_DOUBLE_DIGITS:
        return 0.0
    scale = 10.0 ** abs(digits)
    scaled = number * scale if digits >= 0 else number / scale
    if not math.isfinite(scaled):
        return number
    fraction, whole = math.modf(scaled)
    rounds_away = abs(fraction) >= 0.5
    if abs(fraction) == 0.5 and 0 < digits <= POWER_MAX:
        # The product may only have been rounded to a half. 2.675 is stored as a little less, but gives 267.5.
        rounds_away = abs(Fraction(number)) * 10**digits >= abs(scaled)
    whole += math.copysign(rounds_away, scaled)
    rounded = whole / scale if digits >= 0 else whole * scale
    return rounded if math.isfinite(rounded) else number


def square_root(number: Number) -> float:
    return math.nan if number < 0 else math.sqrt(number)


def make_logarithm(compute: Callable[[float], float]) -> Callable[[Number], float]:
    return lambda number: compute(number) if number > 0 else -math.inf if number == 0 else math.nan


def choose_extreme(choose: Callable[..., Scalar | None], *values: Scalar) -> Scalar | None:
    """Apply `min` or `max`, with NaN as the greatest number. Return None if there are no values."""
    return choose(values, default=None, key=order_nan_last)


def order_nan_last(value: Scalar) -> tuple[bool, Scalar]:
    """Return a sort key by which NaN is the greatest number, and equals itself."""
    is_nan = isinstance(value, float) and math.isnan(value)
    return (True, 0) if is_nan else (False, value)


def exponential(number: Number) -> float:
    try:
        return math.exp(number)
    except OverflowError:
        return math.inf


def power(base: Number, exponent: Number) -> float:
    try:
        return math.pow(base, exponent)
    except OverflowError, ValueError:
        if base < 0 and exponent % 1:
            return math.nan
        return math.copysign(math.inf, base) if exponent % 2 == 1 else math.inf


def remainder(dividend: Number, divisor: Number) -> Number | None:
    """Return the remainder with the sign of the dividend. Like a division by zero, a zero divisor gives null."""
    if not divisor:
        return None
    if isinstance(dividend, int) and isinstance(divisor, int):
        return sign(dividend) * (abs(dividend) % abs(divisor))
    return math.fmod(dividend, divisor) if math.isfinite(dividend) else math.nan


def lower(text: str) -> str:
    """Convert each character to one character, whatever its neighbours are. `str.lower` does neither."""
    return text.lower() if text.isascii() else "".join(character.lower()[0] for character in text)


def upper(text: str) -> str:
    if text.isascii():
        return text.upper()
    return "".join(one.upper() if len(one.upper()) == 1 else one for one in text.replace("ß", "ẞ"))


def make_trim(strip: Callable[[str, str], str]) -> Callable[..., str]:
    def trim(text: str, characters: str = " ") -> str:
        return strip(text, characters)

    return trim


def concatenate(*texts: str) -> str:
    return "".join(texts)


def substring(text: str, start: int, length: int | None = None) -> str:
    """Return `length` characters from position `start`. The first position is 1, and the last is also -1."""
    first = start - 1 if start >= 0 else len(text) + start
    end = len(text) if length is None else first + length
    return text[max(0, min(first, end)) : max(0, first, end)]


def count_elements(document: str) -> int:
    """Return the length of a JSON list, or 0 for other JSON. Raises: InvalidQueryError."""
    try:
        elements = msgspec.json.decode(document)
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidQueryError(f"json_array_length() cannot read {document!r:.80} as JSON: {error}") from error
    return len(cast("list[object]", elements)) if isinstance(elements, list) else 0


def to_text(value: Scalar) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def to_double(value: Scalar) -> float | None:
    """Convert a value to a double. Like the other conversions, return None if that is not possible."""
    if not isinstance(value, str):
        try:
            return float(value)
        except OverflowError:
            return None
    text = value.strip()
    return float(text) if _NUMBER.fullmatch(text) or _NOT_FINITE.fullmatch(text) else None


def to_integer(bits: int, value: Scalar) -> int | None:
    """Convert a value to a signed integer. A double is rounded half to even, and others half away from zero."""
    if isinstance(value, str):
        if _NUMBER.fullmatch(text := value.strip()) is None:
            return None
        number = Decimal(text).to_integral_value(ROUND_HALF_UP)
    elif isinstance(value, Decimal):
        number = round_decimal(value)
    elif isinstance(value, float) and not math.isfinite(value):
        return None
    else:
        number = round(value)
    return int(number) if -(1 << bits - 1) <= number < 1 << bits - 1 else None


def to_boolean(value: Scalar) -> bool | None:
    return _BOOLEANS.get(value.lower()) if isinstance(value, str) else value != 0


def to_timestamp(value: Scalar) -> int | None:
    return parse_timestamp_ms(str(value))
