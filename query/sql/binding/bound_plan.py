"""DuckDB's bound plan, which is the only source of the types of expressions. Blocks.

A column reference has no position in the plan. So each expression whose type is wanted is planned inside a numbered
CASE, which has the same type and is easy to find.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false

import json
from collections.abc import Iterable, Mapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Final, cast

from ..engine.parser import SqlParser
from ..engine.process import SqlConnection
from ..syntax.errors import DuckDbError, SqlFault
from ..syntax.expressions import NULL, make_case, make_cast, make_string
from ..syntax.quoting import quote_name
from ..syntax.syntax_tree import JSONB_MARK, Json, get_node, get_nodes, get_text, walk
from .bindings import Binding

if TYPE_CHECKING:
    import pyarrow as pa

SERIALIZE_PLAN: Final = "SELECT json_serialize_plan(?, skip_default := true, skip_empty := true, skip_null := true)"
_MARK: Final = "~type "
VALUE_TYPES: Final = {
    bool: "BOOLEAN", int: "INTEGER", float: "DOUBLE", Decimal: "DOUBLE", bytes: "BLOB", datetime: "TIMESTAMP",
    date: "DATE", timedelta: "INTERVAL",
}  # fmt: skip


def create_empty_table(connection: SqlConnection, name: str, table: "pa.Table") -> None:
    """Copy an empty table into a temporary one, because DuckDB cannot serialize a plan that scans Arrow data."""
    source = f"columns of {name}"
    connection.register(source, table)
    connection.run(f"CREATE OR REPLACE TEMPORARY TABLE {quote_name(name)} AS FROM {quote_name(source)}")


def fetch_plan(connection: SqlConnection, parser: SqlParser, tree: Json) -> tuple[Json | None, int]:
    """Return the plan of a statement, or None if DuckDB cannot bind it, and the length of DuckDB's response."""
    try:
        serialized = str(connection.compute(SERIALIZE_PLAN, [parser.format_sql(connection, tree)]))
        plan: Json = json.loads(serialized.replace('"value":NAN', '"value":NaN'))  # Python reads only this spelling.
    except RecursionError:
        return None, 0
    except DuckDbError as error:
        if error.fault is not SqlFault.STATEMENT:
            raise
        return None, 0
    return None if plan.get("error") else plan, len(serialized)


def mark_expressions(binding: Binding, expressions: Iterable[Json]) -> dict[int, str]:
    """Return a mark for each expression by its id. Equal ones share it, so that GROUP BY still matches them."""
    marks: dict[str, str] = {}

    def describe(node: Json) -> object:
        if (column := binding.columns.get(id(node)) or binding.results.get(id(node))) is not None:
            return id(column)
        own = {name: one for name, one in node.items() if not name.startswith(("query_location", "alias", JSONB_MARK))}
        return [one for name, one in own.items() if name == "column_names" or not isinstance(one, dict | list)]

    return {id(one): marks.setdefault(repr([*map(describe, walk(one))]), f"{_MARK}{len(marks)}") for one in expressions}


def build_probe(tree: Json, marks: Mapping[int, str], casts: Mapping[int, str], values: Mapping[str, object]) -> Json:
    """Copy a statement with marks and then casts around some expressions, and with the types of its parameters."""

    def copy(value: object) -> object:
        if not isinstance(value, dict):
            return [*map(copy, cast("list[object]", value))] if isinstance(value, list) else value
        original = cast("Json", value)
        node = {name: copy(one) for name, one in original.items()}
        if node.get("class") == "PARAMETER":
            given = values.get(get_text(node, "identifier"))
            kind = next((name for one, name in VALUE_TYPES.items() if isinstance(given, one)), None)
            if isinstance(given, str):
                node = make_string(given)
            elif kind == "DOUBLE":  # A percentile cannot be bound without the value of its fraction.
                node = make_cast(make_string(str(given)), kind)
            else:
                node = make_cast(node, kind) if kind else NULL
        if id(original) in marks:
            node = make_case(make_string(marks[id(original)]), node, NULL)
        if id(original) in casts:
            node = make_cast(node, casts[id(original)])
        return node | {"alias": original["alias"]} if "alias" in original else node

    return cast("Json", copy(tree))


def read_marked_types(plan: Json) -> dict[str, str]:
    """Return the name of the type of each marked expression by its mark."""
    return {mark: get_text(kind, "id") for mark, kind in read_marked_type_trees(plan).items()}


def read_marked_type_trees(plan: Json) -> dict[str, Json]:
    """Return the type of each marked expression by its mark, with the types of its elements and members."""
    return {
        get_text(get_node(mark, "value"), "value"): get_node(node, "return_type")
        for node in walk(plan)
        for check in get_nodes(node, "case_checks")
        for mark in get_nodes(get_node(check, "when_expr"), "children")
    }
