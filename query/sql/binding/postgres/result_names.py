"""The names that PostgreSQL gives to the columns of a query. Pure."""

from typing import Final, cast

from store.errors import InvalidQueryError

from ...syntax.constant_times import UNITS_MONTHS, UNITS_US, get_arguments, get_cast_type
from ...syntax.expressions import has_star, list_sort_keys, make_reference, wrap
from ...syntax.lexer import iter_tokens
from ...syntax.syntax_tree import (
    Json,
    fold_name,
    get_bare_name,
    get_node,
    get_nodes,
    get_path,
    get_root,
    get_strings,
    get_text,
    walk,
)

_CALLS: Final = {"count_star": "count", "OPERATOR_COALESCE": "coalesce"}
_POSTGRESQL_CALLS: Final = _CALLS | {
    "ARRAY_CONSTRUCTOR": "array", "GROUPING_FUNCTION": "grouping", "EXISTS": "exists", "trim": "btrim",
    "quantile_cont": "percentile_cont", "quantile_disc": "percentile_disc",
    **dict.fromkeys([*UNITS_US, *UNITS_MONTHS], "interval"),
    **dict.fromkeys(("like_escape", "ilike_escape", "not_like_escape", "not_ilike_escape"), ""),
}  # fmt: skip
_CLOCK_KEYWORDS: Final = frozenset(("current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"))
TYPE_NAMES: Final = {
    "integer": "int4", "bigint": "int8", "smallint": "int2", "double": "float8", "float": "float4", "boolean": "bool",
    "decimal": "numeric", "timestamp with time zone": "timestamptz",
}  # fmt: skip


def name_results(tree: Json, *, is_postgresql: bool, may_hide: bool = False) -> bool:
    """Name the unnamed items of each SELECT. Unless `may_hide`, no alias captures a reference to a field."""
    unnamed, is_changed = set[int](), False
    for select in walk(tree):
        if select.get("class") == "SUBQUERY":
            unnamed.add(id(get_node(get_node(select, "subquery"), "node")))
        if "select_list" not in select or id(select) in unnamed:
            continue
        derive = _derive_name if is_postgresql else _derive_call_name
        items = [
            (one, name) for one in get_nodes(select, "select_list") if "alias" not in one and (name := derive(one))
        ]
        clauses = [select.get(one) for one in ("select_list", "where_clause", "having", "qualify") if items]
        used = {path[0].lower() for node in walk(clauses) if (path := get_path(node))}
        for item, name in items:
            # DuckDB parses `current_date` as a name, and an item must not refer to its own alias.
            hides_keyword = name in _CLOCK_KEYWORDS and item["class"] == "CASE"
            if not hides_keyword and (may_hide or name.lower() not in used):
                item["alias"], is_changed = name, True
    return is_changed


def fold_aliases(tree: Json, text: str) -> None:
    """Convert unquoted aliases to lower case, and name the columns of VALUES and series. Raises: InvalidQueryError."""
    quoted = {one[0][1:-1].replace('""', '"') for one in iter_tokens(text if '"' in text else "") if one[0][0] == '"'}

    def fold(name: str) -> str:
        return name if name in quoted else fold_name(name)

    for node in walk(tree):
        node |= {one: [*map(fold, get_strings(node, one))] for one in ("column_name_alias", "aliases") if one in node}
        if "alias" in node and get_node(node, "function").get("function_name") in {"generate_series", "unnest"}:
            node.setdefault("column_name_alias", [fold(get_text(node, "alias"))])
        if "select_list" not in node:
            continue
        rows = cast("list[list[Json]]", get_node(node, "from_table").get("values"))
        if rows and node["select_list"] == [{"class": "STAR", "type": "STAR"}]:
            node["select_list"] = [
                make_reference(f"col{at}") | {"alias": f"column{at + 1}"} for at in range(len(rows[0]))
            ]
        items = dict[str, Json]()
        may_be_read = node is not get_root(tree) or "modifiers" in node or "group_sets" in node
        for item in (one for one in get_nodes(node, "select_list") if "alias" in one):
            name = item["alias"] = fold(get_text(item, "alias"))
            if (other := items.setdefault(fold_name(name), item)["alias"]) != name and may_be_read:
                raise InvalidQueryError(f"The column names {other!r} and {name!r} differ only in case. Rename one.")
        for key in list_sort_keys(get_nodes(node, "modifiers")):
            item = items.get(name := get_bare_name(key))
            if item and item["alias"] != fold(get_path(key)[0]) and get_path(item)[-1:] != [name]:
                # Within an expression, DuckDB prefers a table's column to an alias in another case.
                wrap(key, lambda one: {"class": "OPERATOR", "type": "OPERATOR_COALESCE", "children": [one]})


def is_infix(call: Json) -> bool:
    """Return whether a call was written as an operator, which follows its first argument in the text."""
    positions = [at for one in walk(call) if isinstance(at := one.get("query_location"), int)]
    return bool(positions) and min(positions) != call.get("query_location")


def is_extract(node: Json) -> bool:
    """Return whether a call of `date_part` was written as EXTRACT, which only the place of its field shows."""
    if node.get("function_name") != "date_part" or not (arguments := get_arguments(node)):
        return False
    start, at = (cast("int", one.get("query_location", 0)) for one in (node, arguments[0]))
    is_bare = arguments[0].get("query_location_length") != len(get_text(get_node(arguments[0], "literal"), "text")) + 2
    return "literal" in arguments[0] and (is_bare or at - start < len("date_part("))


def _derive_call_name(item: Json) -> str:
    # A star takes the names of its results from the columns that it expands to.
    if any(one.get("class") == "STAR" for one in walk(item)):
        return ""
    while item.get("class") == "CAST":
        item = get_node(item, "child")
    name = "" if item.get("is_operator") else get_text(item, "function_name").lower()
    return _CALLS.get(name or get_text(item, "type"), name)


def _derive_name(item: Json) -> str:
    if item.get("function_name") == "count" and not any("columns" in one for one in walk(item)):
        return "count"  # The star of `count(t.*)` does not expand.
    if item["class"] in {"COLUMN_REF", "POSITIONAL_REFERENCE"} or has_star(item):
        return ""
    kind = get_node(item, "type_expr")
    while kind.get("type_name") == "list":
        kind = get_nodes(kind, "children")[0]
    name = "case" if item["class"] == "CASE" else get_text(kind, "type_name").lower()
    is_double = name == "float" and kind.get("query_location_length") == len("float")
    return _find_inner_name(item) or ("float8" if is_double else TYPE_NAMES.get(name, name)) or "?column?"


def _find_inner_name(item: Json) -> str:
    if get_cast_type(item) == "DATE" and "query_location" not in get_node(item, "type_expr"):
        return "date"  # The parser makes a cast of `date(x)`.
    if item["class"] in {"CAST", "COLLATE", "CASE"} or item["type"] in {"ARRAY_EXTRACT", "ARRAY_SLICE"}:
        return _find_inner_name(
            get_node(item, "child") or get_node(item, "else_expr") or get_nodes(item, "children")[0]
        )
    if item.get("subquery_type") == "SCALAR":
        first = next(
            get_nodes(one, "select_list")[0]
            for one in walk(get_node(get_node(item, "subquery"), "node") | {"cte_map": None})
            if "select_list" in one
        )
        return get_text(first, "alias") or _derive_name(first) or _find_inner_name(first)
    if get_text(item, "function_name").startswith("postgres_"):  # A cast has become this call.
        return _find_inner_name(get_arguments(item)[0])
    if item["class"] == "COLUMN_REF":
        return fold_name(get_path(item)[-1])
    name = get_text(item, "function_name").lower()
    name = "" if item.get("is_operator") or (name.startswith("regexp_") and is_infix(item)) else name
    name = "array" if name == "array_agg" and "query_location" not in item else name
    key = name or get_text(item, "subquery_type") or get_text(item, "type")
    return "extract" if is_extract(item) else _POSTGRESQL_CALLS.get(key, name)
