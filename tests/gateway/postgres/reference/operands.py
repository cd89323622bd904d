"""The operand types of the grid (`grid.py`), and the values with which each is compared."""

from typing import NamedTuple


class OperandType(NamedTuple):
    """`texts` has ordinary values first and edge values last. A column is an `attribute`, or else is cast from text."""

    sql: str
    texts: tuple[str, ...]
    attribute: str | None = None


def _define(sql, texts, attribute=None):
    return OperandType(sql, tuple(texts.split(" | ")), attribute)


_DOCUMENTS = (
    '{"a":1,"b":{"c":"x"},"l":[1,2]} | {"a":"q","l":["u",null]} | [1,"a",{"b":2}] | {"a":null,"b":{},"l":[]} | 2.5'
    ' | "Köln" | null | {}'
)
TYPES = {
    "smallint": _define("smallint", "7 | 2 | -3 | 100 | 0 | -1 | 32767 | -32768"),
    "integer": _define("integer", "7 | 2 | -3 | 404 | 0 | -1 | 2147483647 | -2147483648"),
    "bigint": _define(
        "bigint", "7 | 2 | -3 | 1767225600 | 0 | -1 | 9223372036854775807 | -9223372036854775808", "long"
    ),
    "numeric": _define("numeric(12, 3)", "2.5 | 7 | -0.45 | 1234.565 | 0 | -3.5 | 0.001 | 999999999.999"),
    "real": _define("real", "2.5 | 7 | -0.5 | 0.1 | 0 | 16777216 | NaN | -Infinity"),
    "double": _define("double precision", "2.5 | 7 | -0.5 | 1234567.891 | 0 | 1e20 | NaN | -Infinity"),
    "count": _define("integer", "2 | 3 | 1 | 5 | 0 | -1 | -3 | 20"),
    "text": _define(
        "text", "Hello, world | l | Été à Köln | a |   two words  |  | 50%_off\\ | it's 1\nline 22", "string"
    ),
    "boolean": _define("boolean", "true | false", "boolean"),
    "bytea": _define("bytea", r"abc | k1 | Köln | b | \x | \x00 | \x5c27 | \xff80"),
    "date": _define(
        "date", "2026-01-05 | 2026-01-31 | 2026-03-29 | 2026-10-25 | 2024-02-29 | 2021-01-03 | 1969-12-31 | 2000-01-01"
    ),
    "time": _define(
        "time", "10:00 | 12:30:15 | 02:30 | 18:45:01.5 | 12:00 | 00:00 | 00:00:00.000001 | 23:59:59.999999"
    ),
    "timestamp": _define(
        "timestamp",
        "2026-01-05 10:00 | 2026-01-31 12:59:59.999 | 2026-03-29 02:30 | 2026-10-25 02:30 | 2024-02-29 00:00"
        " | 2021-01-03 23:00:01.5 | 1969-12-31 23:59:59.999999 | 2026-03-08 02:30",
    ),
    "timestamptz": _define(
        "timestamptz",
        "2026-01-05 10:00:00Z | 2026-01-31 12:59:59.999Z | 2026-03-29 01:00:00Z | 2026-10-25 00:30:00.25Z"
        " | 2026-10-25 01:30:00Z | 2025-12-31 23:30:00Z | 1969-12-31 23:59:59.999999Z | 2026-03-08 07:15:00Z",
    ),
    "interval": _define(
        "interval",
        "1 day | 90 minutes | 0 seconds | -36 hours | 1 month | 1 month -1 day | 1 year 3 days 04:05:06.5 | 24 hours",
    ),
    "json": _define("json", _DOCUMENTS),
    "jsonb": _define("jsonb", _DOCUMENTS),
    "bigint[]": _define(
        "bigint[]", "{1,3,7} | {7} | {2,2,-3} | {1,3} | {} | {NULL} | {7,NULL,0} | {9223372036854775807}"
    ),
    "text[]": _define("text[]", '{a,l} | {a} | {b,c} | {Köln,"two words"} | {} | {NULL} | {a,NULL,""} | {"x,y"}'),
}
FAMILIES = {
    "whole": "smallint integer bigint",
    "exact": "smallint integer bigint numeric",
    "float": "real double",
    "number": "smallint integer bigint numeric real double",
    "datetime": "date timestamp timestamptz",
    "document": "json jsonb",
    "array": "bigint[] text[]",
    "sortable": "smallint integer bigint numeric real double text date time timestamp timestamptz interval",
}
"""Names for several types."""
VALUE_COUNT = 9
"""The eight values of a type, and null."""
NAMES = "abcd"


def get_text(kind, name, row_id):
    """Return the value of an operand in a row. The rows have every pair of values for `a` and `b`."""
    group, place = divmod(row_id, VALUE_COUNT)
    index = {"a": place, "b": place + group, "c": 2 * place + group + 1, "d": place + 2 * group + 2}[name] % VALUE_COUNT
    texts = TYPES[kind].texts
    return texts[(index - 1) % len(texts)] if index else None


def name_column(kind, name):
    return f"{kind.replace('[]', 's')}_{name}"
