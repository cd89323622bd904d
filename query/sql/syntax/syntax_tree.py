"""Helpers for reading DuckDB's syntax tree (AST), which consists of nested JSON objects and lists."""

import json
import string
from collections.abc import Iterator, Sequence
from typing import Final, cast

Json = dict[str, object]
_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
_CONTAINERS: Final = frozenset((dict, list))
JSONB_MARK: Final = "is_jsonb"
"""The field of a type JSON that a PostgreSQL client means as `jsonb`. DuckDB ignores it."""
_IGNORED_FIELDS: Final = frozenset(("query_location", "query_location_length", "alias", JSONB_MARK))


def walk(value: object) -> Iterator[Json]:
    """Yield every object in a syntax tree. The walk is iterative, because the client chooses the depth."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            node = cast("Json", item)
            yield node
            for child in reversed(node.values()):
                if type(child) in _CONTAINERS:
                    pending.append(child)  # noqa: PERF401 - a comprehension costs a call for each node
        elif isinstance(item, list):
            pending += reversed(cast("list[object]", item))


def get_nodes(node: Json, name: str) -> list[Json]:
    """Return the list of objects in a node's field, or an empty list if the field is missing."""
    return cast("list[Json]", found) if (found := node.get(name)) else []


def get_strings(node: Json, name: str) -> list[str]:
    return cast("list[str]", node.get(name) or [])


def get_node(node: Json, name: str) -> Json:
    """Return the object in a node's field, or an empty object if the field is missing."""
    return cast("Json", found) if (found := node.get(name)) else {}


def get_text(node: Json, name: str) -> str:
    return str(node.get(name) or "")


def to_canonical_json(expression: Json) -> str:
    """Serialize an expression without source positions and aliases, so that equal expressions give equal JSON."""
    stripped = json.loads(
        json.dumps(expression),
        object_hook=lambda node: {name: value for name, value in node.items() if name not in _IGNORED_FIELDS},
    )
    return json.dumps(stripped, sort_keys=True)


def fold_name(name: str) -> str:
    """Convert the ASCII letters of a name to lower case, as DuckDB does to compare names.

    `str.lower` would also turn the Kelvin sign into `k`.
    """
    return name.lower() if name.isascii() else name.translate(_ASCII_LOWER)


def get_path(node: Json) -> list[str]:
    """Return the name of a column reference, or of the column in a method call such as `page.upper()`."""
    return get_strings(node, "column_names") or get_strings(get_node(node, "qualified_name"), "path")[:-1]


def set_path(node: Json, path: Sequence[str]) -> None:
    if "column_names" in node:
        node["column_names"] = [*path]
        return
    node["qualified_name"] = {"path": [*path, node["function_name"]]}
    node.pop("catalog", None)
    node.update(zip(("schema", "catalog"), reversed(path), strict=False))


def get_bare_name(expression: Json) -> str:
    """Return the folded name of an unqualified reference, or an empty string for any other expression."""
    return fold_name(path[0]) if len(path := get_strings(expression, "column_names")) == 1 else ""


def get_root(tree: Json) -> Json:
    return get_node(get_nodes(tree, "statements")[0], "node")
