"""Parses the JSON rows of a SQL result so that a table shows all digits of its HUGEINT and DECIMAL values."""

import json
from collections.abc import Sequence
from decimal import Decimal

from ..clients.node_client import ClientError, NodeClient, Row, get_rows
from .tables import format_cell


def parse_rows(client: NodeClient, statement: str, lines: Sequence[bytes]) -> list[Row]:
    """Return rows that have a Decimal for each number that a table must not round."""
    rows: list[dict[str, object]] = [
        json.loads(line, parse_int=_parse_integer, parse_float=_parse_fraction) for line in lines
    ]
    rounded = {name for row in rows for name, value in row.items() if _is_rounded(value)}
    # A table rounds doubles to hide their noise, but JSON writes a decimal like a double.
    exact = rounded - _fetch_float_columns(client, statement) if rounded else ()
    for row in rows:
        for name in exact:
            if isinstance(row[name], float):
                row[name] = Decimal(repr(row[name]))
    return [*rows]


def _parse_integer(text: str) -> int | Decimal:
    """Return a Decimal for an integer that orjson could not write as a part of a nested value."""
    number = int(text)
    return number if -(2**63) <= number < 2**63 else Decimal(number)


def _parse_fraction(text: str) -> float | Decimal:
    number, exact = float(text), Decimal(text)
    return number if Decimal(repr(number)) == exact else exact


def _is_rounded(value: object) -> bool:
    return isinstance(value, float) and float(format_cell(value, is_time=False)) != value


def _fetch_float_columns(client: NodeClient, statement: str) -> set[str]:
    """Return the names of a statement's DOUBLE and FLOAT columns, or none if it cannot be described."""
    try:
        found = client.request_object("POST", "/sql", query={"format": "json"}, body={"q": f"DESCRIBE {statement}"})
    except ClientError:
        return set()
    return {str(row["column_name"]) for row in get_rows(found, "rows") if row["column_type"] in {"DOUBLE", "FLOAT"}}
