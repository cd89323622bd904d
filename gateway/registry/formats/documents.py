"""Helpers that the schema formats share: strict JSON, and the list of a schema's references."""

import json
import math
from decimal import Decimal
from typing import Any, NoReturn

import msgspec

from .model import RejectedSchemaError, SchemaSource


class _ExactNumber(float):
    """A number that is written with all of its digits, even those that a float lacks."""

    text: str


def read_json(text: str) -> Any:  # noqa: ANN401 - any JSON value
    """Parse JSON, keeping the digits of all numbers for `write_json`. Raises: RejectedSchemaError."""
    try:
        return json.loads(text, parse_constant=_reject_number, parse_float=_read_float)
    except ValueError as error:
        raise RejectedSchemaError(f"The schema is not valid JSON: {error}.") from None


def write_json(document: object, *, sort_keys: bool = False) -> str:
    return msgspec.json.encode(document, enc_hook=_write_float, order="sorted" if sort_keys else None).decode()


def collect_references(source: SchemaSource) -> dict[str, SchemaSource]:
    """Return the direct and indirect references by name. If a name occurs twice, the nearest one counts.

    Raises: RejectedSchemaError.
    """
    found: dict[str, SchemaSource] = {}
    queue = [source]
    for referrer in queue:
        for name, inner in referrer.references:
            if inner.kind != source.kind:
                raise RejectedSchemaError(
                    f"The reference {name!r} has the type {inner.kind}, but the schema has the type {source.kind}."
                )
            if name not in found:
                found[name] = inner
                queue.append(inner)
    return found


def _read_float(text: str) -> float:
    if not math.isfinite(number := _ExactNumber(text)):
        _reject_number(text)
    number.text = repr(number) if Decimal(repr(number)) == Decimal(text) else text
    return number


def _write_float(number: _ExactNumber) -> msgspec.Raw:
    return msgspec.Raw(number.text)


def _reject_number(text: str) -> NoReturn:
    raise ValueError(f"{text} is not a finite number")
