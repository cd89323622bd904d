"""Helpers that the schema formats share: strict JSON, and the list of a schema's references."""

import json
import math
from typing import Any, NoReturn

from .model import RejectedSchemaError, SchemaSource


def read_json(text: str) -> Any:  # noqa: ANN401 - any JSON value
    """Parse JSON, keeping integers of any size exact. Raises: RejectedSchemaError."""
    try:
        return json.loads(text, parse_constant=_reject_number, parse_float=_read_float)
    except ValueError as error:
        raise RejectedSchemaError(f"The schema is not valid JSON: {error}.") from None


def write_json(document: object, *, sort_keys: bool = False) -> str:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":"), sort_keys=sort_keys)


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
    return number if math.isfinite(number := float(text)) else _reject_number(text)


def _reject_number(text: str) -> NoReturn:
    raise ValueError(f"{text} is not a finite number")
