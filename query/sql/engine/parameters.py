"""Type-preserving MessagePack encoding of statement parameters for the SQL worker. Does no I/O."""

from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Final, cast
from uuid import UUID

import msgspec

from store.errors import InvalidQueryError

INT_BITS: Final = 63
HUGE_BITS: Final = 128
DEPTH_MAX: Final = 64
"""The maximum nesting depth of lists and mappings."""
PANDAS_NULL_TYPES: Final = frozenset(("NaTType", "NAType"))
"""The type names of pandas' null values. `NaT` is also an instance of `datetime`."""
_EXTENSION_TYPES: Final[Mapping[int, type]] = {1: int, 2: datetime, 3: date, 4: time, 5: Decimal, 6: UUID, 7: timedelta}
"""The types that MessagePack cannot represent exactly, by extension code.

The first match is used, so `datetime` must come before its base class `date`.
"""
_MICROSECOND: Final = timedelta(microseconds=1)


def encode_parameter(value: object, depth: int = 0) -> object:
    """Convert a parameter to a value that MessagePack can encode. Raises: InvalidQueryError if SQL cannot hold it."""
    if depth > DEPTH_MAX:
        raise InvalidQueryError(f"A parameter is nested more than {DEPTH_MAX} levels deep.")
    match value:
        case None | bool():
            return value
        case float():
            return float(value)
        case str():
            return _validate_unicode(value)
        case int() if value.bit_length() <= INT_BITS:
            return int(value)
        case bytes() | bytearray() | memoryview():
            return bytes(cast("bytearray", value))
        case Mapping():
            items = cast("Mapping[object, object]", value).items()
            return {_validate_unicode(str(name)): encode_parameter(one, depth + 1) for name, one in items}
        case Sequence():
            return [encode_parameter(one, depth + 1) for one in cast("Sequence[object]", value)]
        case _:
            return _encode_extension(value, depth)


def decode_parameter(value: object, convert_decimal: Callable[[Decimal], object] = Decimal) -> object:
    match value:
        case dict():
            return {
                name: decode_parameter(one, convert_decimal) for name, one in cast("dict[str, object]", value).items()
            }
        case list():
            return [decode_parameter(one, convert_decimal) for one in cast("list[object]", value)]
        case msgspec.msgpack.Ext():
            decoded = _decode_extension(_EXTENSION_TYPES[value.code], bytes(value.data).decode())
            return convert_decimal(decoded) if isinstance(decoded, Decimal) else decoded
        case _:
            return value


def _validate_unicode(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise InvalidQueryError(f"A string parameter is not valid Unicode: {error}") from error
    return str(text)


def _encode_extension(value: object, depth: int) -> object:
    if type(value).__name__ in PANDAS_NULL_TYPES:
        return None
    if isinstance(value, int) and value.bit_length() > HUGE_BITS:
        raise InvalidQueryError(
            f"An integer parameter has {value.bit_length()} bits, but at most {HUGE_BITS} are supported."
        )
    for code, kind in _EXTENSION_TYPES.items():
        if isinstance(value, kind):
            text = str(value // _MICROSECOND) if isinstance(value, timedelta) else str(value)
            return msgspec.msgpack.Ext(code, text.encode())
    to_list = getattr(value, "tolist", None)  # numpy's arrays and numbers
    if to_list is None:
        raise InvalidQueryError(f"A parameter has the type {type(value).__name__}, which has no SQL equivalent.")
    return encode_parameter(to_list(), depth + 1)


def _decode_extension(kind: type, text: str) -> object:
    if kind is timedelta:
        return timedelta(microseconds=int(text))
    return kind.fromisoformat(text) if issubclass(kind, date | time) else kind(text)
