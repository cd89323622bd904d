"""Converts the BLOBs inside a list, a struct or a map to text, given its type in DuckDB's plan. Pure.

The expressions are plain SQL, as those of `byte_texts.py` are. They read their operand once, and keep its nulls.
"""

from copy import deepcopy

from .byte_texts import make_text
from .expressions import NULL, make_call, make_case, make_integer, make_reference
from .syntax_tree import Json, get_node, get_nodes, get_text


def has_nested_bytes(kind: Json) -> bool:
    """Return whether a type is a list, a struct or a map with a BLOB at any depth."""
    details = get_node(kind, "type_info")
    if kind.get("id") in {"LIST", "ARRAY", "MAP"}:
        return _has_bytes(get_node(details, "child_type"))
    members = get_nodes(details, "child_types") if kind.get("id") in {"STRUCT", "TUPLE"} else []
    return any(_has_bytes(get_node(member, "second")) for member in members)


def make_nested_texts(value: Json, kind: Json) -> Json:
    """Return an expression that has the value's structure, with text in place of each BLOB."""
    return make_call("list_extract", _convert_elements(make_call("list_value", value), kind, 0), make_integer(1))


def _has_bytes(kind: Json) -> bool:
    return kind.get("id") == "BLOB" or has_nested_bytes(kind)


def _convert(value: Json, kind: Json, depth: int) -> Json:
    if not _has_bytes(kind):
        return value
    if kind["id"] == "BLOB":
        return make_text(value)
    element_kind = get_node(get_node(kind, "type_info"), "child_type")
    if kind["id"] == "MAP":
        return make_call("map_from_entries", _convert_elements(make_call("map_entries", value), element_kind, depth))
    if element_kind:
        return _convert_elements(value, element_kind, depth)
    return _convert_members(value, kind, depth)


def _convert_elements(values: Json, element_kind: Json, depth: int) -> Json:
    name = f"~element {depth}"
    body = _convert(make_reference(name), element_kind, depth + 1)
    function: Json = {"class": "LAMBDA", "type": "LAMBDA", "syntax_type": "LAMBDA_KEYWORD"}
    return make_call("list_transform", values, function | {"lhs": make_reference(name), "expr": body})


def _convert_members(value: Json, kind: Json, depth: int) -> Json:
    is_named = kind["id"] == "STRUCT"
    arguments: list[Json] = []
    for position, member in enumerate(get_nodes(get_node(kind, "type_info"), "child_types"), 1):
        extracted = make_call("struct_extract_at", deepcopy(value), make_integer(position))
        converted = _convert(extracted, get_node(member, "second"), depth)
        name = get_text(member, "first")
        arguments.append(
            {"name": name, "expression": converted | {"alias": name}} if is_named else {"expression": converted}
        )
    rebuilt = make_call("struct_pack" if is_named else "row") | {"arguments": arguments}
    is_present: Json = {"class": "OPERATOR", "type": "OPERATOR_IS_NOT_NULL", "children": [value]}
    return make_case(is_present, rebuilt, {**NULL})
