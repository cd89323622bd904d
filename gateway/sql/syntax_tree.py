"""Helpers for reading DuckDB's syntax tree (AST), which consists of nested JSON objects and lists."""

import json
from collections.abc import Iterator
from typing import Final, cast

Json = dict[str, object]
_CONTAINERS: Final = frozenset((dict, list))
_IGNORED_FIELDS: Final = frozenset(("query_location", "query_location_length", "alias"))


def walk(value: object) -> Iterator[Json]:
    """Yield every object in a syntax tree. The walk is iterative, because the client chooses the depth."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            node = cast("Json", item)
            yield node
            pending += [child for child in reversed(node.values()) if type(child) in _CONTAINERS]
        elif isinstance(item, list):
            pending += reversed(cast("list[object]", item))


def get_nodes(node: Json, name: str) -> list[Json]:
    """Return the list of objects in a node's field, or an empty list if the field is missing."""
    return cast("list[Json]", node.get(name) or [])


def get_strings(node: Json, name: str) -> list[str]:
    return cast("list[str]", node.get(name) or [])


def get_node(node: Json, name: str) -> Json:
    """Return the object in a node's field, or an empty object if the field is missing."""
    return cast("Json", node.get(name) or {})


def get_text(node: Json, name: str) -> str:
    return str(node.get(name) or "")


def iter_cte_names(node: Json) -> Iterator[str]:
    """Yield the names of the CTEs that a node defines."""
    yield from (get_text(entry, "key") for entry in get_nodes(get_node(node, "cte_map"), "map"))
    yield get_text(node, "cte_name")


def to_canonical_json(expression: Json) -> str:
    """Serialize an expression without source positions and aliases, so that equal expressions give equal JSON."""
    stripped = json.loads(
        json.dumps(expression),
        object_hook=lambda node: {name: value for name, value in node.items() if name not in _IGNORED_FIELDS},
    )
    return json.dumps(stripped, sort_keys=True)
