"""Reads a JSON member as the store does, for the operators of an app that is not strict.

Such an app has its members as they were written. A word after an attribute's type says how its operators read them.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import isfinite
from typing import Final, cast

from store.decoding.connect_types import parse_decimal
from store.decoding.json_document import BLANKS
from store.decoding.python_json_fields import is_compact_date

from .events import Value
from .reading_words import LOGICAL, strip_reading

_BOOLEANS: Final = {"true": True, "false": False}


def choose_reader(kind: str, parse_time: Callable[[Value], Value] | None) -> Callable[[Value], Value]:
    """Return the function that reads a member for a type with `CONVERTED`. `parse_time` is that of a time."""
    if parse_time is not None:
        return partial(_read_time, parse_time)
    match strip_reading(kind):
        case "string":
            return _read_text
        case "boolean":
            return _read_boolean
        case _:
            return _read_logical if kind.endswith(LOGICAL) else _read_number


def parse_number(value: Value) -> Value:
    """Return the number in a text, and any other value unchanged."""
    if not isinstance(value, str) or "_" in value:
        return value
    with suppress(ValueError):
        number = int(value) if value.strip().lstrip("+-").isdigit() else float(value)
        return number if isinstance(number, int) or isfinite(number) else value
    return value


def _read_number(value: Value) -> Value:
    if isinstance(value, str) and value.isascii():  # Python also parses the digits of other scripts.
        value = parse_number(value)
    is_number = type(value) is int or (type(value) is float and isfinite(value))
    return value if is_number else None


def _read_time(parse_time: Callable[[Value], Value], value: Value) -> Value:
    if isinstance(value, str) and (not value.isascii() or is_compact_date(value)):
        return None
    return _read_number(parse_time(value))


def _read_logical(value: Value) -> Value:
    number = _read_number(value)
    return _read_number(cast("Value", parse_decimal(value, None))) if number is None else number


def _read_text(value: Value) -> Value:
    if isinstance(value, str):
        return value
    return str(value).lower() if isinstance(value, int | float) else None


def _read_boolean(value: Value) -> Value:
    if isinstance(value, str):
        return _BOOLEANS.get(value.strip(BLANKS).lower())
    return value if isinstance(value, bool) else None
