"""Conversion of the Python values that are passed as parameters of a SQL statement."""

import math
from collections.abc import Mapping, Sequence
from datetime import datetime
from decimal import Decimal
from typing import cast

import numpy as np
import orjson

from store.errors import InvalidQueryError
from store.model.timestamps import NanosecondTime, format_nanoseconds

Parameters = Sequence[object] | Mapping[str, object]


def normalize_parameters(given: Parameters | None) -> Parameters:
    """Convert numpy scalars in SQL parameters into Python values, which DuckDB accepts.

    Raises InvalidQueryError if the parameters are a string or bytes instead of a list or mapping.
    """
    if given is None:
        return ()
    if isinstance(given, str | bytes):
        raise InvalidQueryError(f"parameters must be a list for ? and $1, or a mapping for $name, not {given!r}.")
    if isinstance(given, Mapping):
        return {name: _to_python(value) for name, value in given.items()}
    return [_to_python(value) for value in given]


def encode_sql_request(statement: str, parameters: Parameters) -> bytes:
    """Encode a SQL request as JSON. Raises InvalidQueryError for a parameter that JSON cannot represent."""
    values = parameters.values() if isinstance(parameters, Mapping) else parameters
    for value in values:
        if isinstance(value, float) and not math.isfinite(value):
            raise InvalidQueryError(
                f"The parameter {value} cannot be represented in JSON. Write '{value}'::DOUBLE in the statement"
                " instead."
            )
    try:
        return orjson.dumps({"q": statement, "params": _spell_numbers(parameters)}, default=_to_serializable)
    except (TypeError, RecursionError) as error:
        cause = error.__cause__ or error
        raise InvalidQueryError(
            f"Cannot send a parameter ({cause}). Pass it as text, and cast it in the statement."
        ) from error


def _spell_numbers(value: object) -> object:
    """Write numbers as literals of their types: the node reads 0.5 as a decimal, and 0.5e0 as a double."""
    if isinstance(value, dict):
        return {name: _spell_numbers(member) for name, member in cast("dict[object, object]", value).items()}
    if isinstance(value, list | tuple):
        return [_spell_numbers(element) for element in cast("Sequence[object]", value)]
    if isinstance(value, Decimal) and value.is_finite():
        return orjson.Fragment(str(value))
    if isinstance(value, float) and math.isfinite(value):
        text = repr(float(value))
        return orjson.Fragment(text if "e" in text else f"{text}e0")
    return value


def _to_python(value: object) -> object:
    if (
        isinstance(value, np.datetime64)
        and (time := cast("np.datetime64[int]", value)).dtype == "M8[ns]"
        and not np.isnat(time)
    ):
        us, nanosecond = divmod(time.item(), 1_000)
        return NanosecondTime.of(np.datetime64(us, "us").item(), nanosecond)
    if isinstance(value, np.datetime64 | np.timedelta64):
        # With a unit finer than microseconds, item() would return an integer.
        value = value.astype("M8[us]" if isinstance(value, np.datetime64) else "m8[us]")
    return cast("object", value.item()) if isinstance(value, np.generic) else value


def _to_serializable(value: object) -> object:
    """Convert a value that orjson cannot serialize into one that it can. Raises TypeError if there is none."""
    if isinstance(value, Decimal):  # It is not finite, or is in a container that `_spell_numbers` does not know.
        return float(value)
    if isinstance(value, datetime):  # a subclass, such as pandas.Timestamp
        return format_nanoseconds(value) or (value.isoformat() if value == value else None)  # noqa: PLR0124 - NaT differs from itself
    raise TypeError(f"{type(value).__name__} cannot be represented in JSON")
