"""Makes `_headers->>'name'` return the last header of that name, although `_headers` is a list.

Where a JSON operator reads a member of such a list, it gets an object with the text of each header instead. That needs
no macro, so a materialized view can store it.
"""

import json
import re
from functools import partial
from typing import Final

from ..syntax.constant_times import get_arguments
from ..syntax.expressions import (
    get_function,
    get_string,
    make_cast,
    make_string,
    replace_expressions,
    replace_node,
    wrap,
)
from ..syntax.json_arguments import list_member_operands, make_receiver_an_argument
from ..syntax.syntax_tree import Json, get_bare_name, get_node, get_nodes, get_root, walk
from .draft import Draft

_NO_MEMBER: Final = r"^\[?'?(?:\$(?:\[|\.\.|$)|/?-?\d+(?:[],/]|$)|$)"
"""Matches the text of a path, or of a list of paths, that reads the list itself."""
_OBJECT: Final = """
    concat('{', list_aggregate(list_transform(list_reverse(headers::JSON::JSON[]), lambda _header:
        json_extract(_header, 'key') || ':' || coalesce(to_json(coalesce(
            try(decode((_header->>'value')::BLOB)), _header->>'value')), 'null')
    ), 'string_agg', ','), '}')::JSON
"""
"""DuckDB reads the first of several equal keys. Bytes that are not UTF-8 stay escaped, as in the text of a BLOB."""
_BY_PATH: Final = f"CASE WHEN regexp_matches(path::VARCHAR, $p${_NO_MEMBER}$p$) THEN headers::JSON ELSE {_OBJECT} END"


def read_header_members(draft: Draft) -> bool:
    """Replace the list of headers by a JSON object wherever a member is read from it.

    Before:
        SELECT _headers->>'trace' AS trace FROM events
    After:
        SELECT concat('{', list_aggregate(list_transform(list_reverse(_headers::JSON::JSON[]), lambda _header:
            json_extract(_header, 'key') || ':' || coalesce(to_json(coalesce(
                try(decode((_header->>'value')::BLOB)), _header->>'value')), 'null')
        ), 'string_agg', ','), '}')::JSON->>'trace' AS trace
        FROM events
    """
    if draft.statement.columns is not None and "_headers" not in draft.statement.columns:
        return False
    # The binder knows a receiver only by its name.
    if is_changed := sum(map(make_receiver_an_argument, draft.binding.expressions)) > 0:
        draft.current_binding = None
    reads = _list_member_reads(draft)
    values = {id(one): _find_value(one, draft) for one, _ in reads}
    lists = {id(one) for one in values.values() if any(each.stored for each in draft.binding.list_origins(one))}
    types = draft.find_types(one for one in values.values() if one and id(one) not in lists)
    lists |= {number for number, kind in types.items() if kind == "LIST"}
    for document, path in reversed(reads):
        if id(values[id(document)]) in lists:
            wrap(document, partial(_make_object, path=path, draft=draft))
    return is_changed or bool(lists)


def list_header_documents(draft: Draft) -> list[Json]:
    """Return the uses of a record's list of headers from which a member is read."""
    values = [_find_value(document, draft) for document, _ in _list_member_reads(draft)]
    return [value for value in values if value and any(origin.stored for origin in draft.binding.list_origins(value))]


def remove_header_objects(draft: Draft) -> None:
    """Replace what `read_header_members` has written into a template by empty objects, to examine the rest of it."""
    objects = [node for node in draft.binding.expressions if _is_header_object(node)]
    for node in objects:
        replace_node(node, make_cast(make_string("{}"), "JSON"))
    if objects:
        draft.current_binding = None


def _is_header_object(node: Json) -> bool:
    """Return whether an expression has the form of `_OBJECT` or `_BY_PATH`."""
    if node.get("class") == "CASE":
        first_check = get_nodes(node, "case_checks")[0]
        tests_path = any(get_string(part) == _NO_MEMBER for part in walk(get_node(first_check, "when_expr")))
        return tests_path and _is_header_object(get_node(node, "else_expr"))
    call = get_node(node, "child")
    if node.get("class") != "CAST" or get_function(call) != "concat" or get_string(get_arguments(call)[0]) != "{":
        return False
    return any(get_bare_name(part) == "_header" for part in walk(call))


def _list_member_reads(draft: Draft) -> list[tuple[Json, Json]]:
    """Return the document and the path of each expression that may read a member."""
    reads = [one for one in map(list_member_operands, draft.binding.expressions) if len(one) == 2]
    return [(one, path) for one, path in reads if not re.match(_NO_MEMBER, get_string(path) or "name")]


def _find_value(document: Json, draft: Draft) -> Json:
    """Return the expression that a document has converted to JSON, or an empty node unless that reads `_headers`."""
    if not any(one.stored and one.stored.stored == "_headers" for one in draft.binding.list_inputs(document)):
        return {}
    while True:
        if document.get("class") == "CAST":
            document = get_node(document, "child")
        elif document.get("function_name") in {"json", "to_json"} and "arguments" in document:
            document = get_node(get_nodes(document, "arguments")[0], "expression")
        elif (origins := draft.binding.list_origins(document)) and origins[0].expression:
            document = origins[0].expression
        else:
            return document


def _make_object(headers: Json, path: Json, draft: Draft) -> Json:
    tree = json.loads(draft.parser.parse(draft.connection, f"SELECT {_OBJECT if get_string(path) else _BY_PATH}"))
    operands, (template,) = {"headers": headers, "path": path}, get_nodes(get_root(tree), "select_list")
    return json.loads(json.dumps(replace_expressions(template, lambda one: operands.get(get_bare_name(one)))))
