"""Hints for DuckDB's errors about unknown columns."""

import re
from collections.abc import Sequence
from typing import Final

from store.model.schema import Schema
from store.runs.predicate_pushdown import NO_SCHEMA

from .quoting import quote_name

# DuckDB reads an unquoted `device.id` as a column of the table `device`.
_UNKNOWN_NAME: Final = re.compile(
    r'Binder Error: (?:Referenced (?P<kind>table|column)|.* does not have a column named) "(?P<name>[^"]*)"'
)
_TIME_NAMES: Final = frozenset(("time", "timestamp", "ts"))


def find_column_hint(message: str, schemas: Sequence[Schema | None]) -> str | None:
    """Return advice for an error of a statement that reads topics with these schemas, or None if there is none."""
    if (found := _UNKNOWN_NAME.match(message)) is None:
        return None
    name = found["name"].lower()
    if name == "_late":
        return "SQL has no column _late. Query the view of late events instead, such as trades.__late."
    for column in (column for schema in schemas if schema is not None for column in schema.attributes):
        if column.lower().startswith((f"{name}.", f"{name}[")):
            return f"Put the name of a nested attribute in double quotes: {quote_name(column)}."
    if found["kind"] == "table":
        return None
    hints = ["The event time is in the column _ts."] if name in _TIME_NAMES else []
    return " ".join([*hints, NO_SCHEMA] if None in schemas else hints) or None
