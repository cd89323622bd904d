"""Rewrites the syntax tree of a PostgreSQL client's statement into one that means the same to DuckDB. Pure.

This happens before the statement is checked, so the result is subject to the same rules as any other statement. The
functions that it introduces are in `macros.py`.
"""

import re
from copy import deepcopy
from functools import partial
from typing import Final

from store.errors import InvalidQueryError

from ...syntax.constant_times import TEXT_SHAPE, get_arguments, mask_digits
from ...syntax.expressions import (
    NULL,
    get_call_orders,
    get_function,
    get_string,
    iter_expressions,
    list_alike,
    make_call,
    make_cast,
    make_integer,
    make_reference,
    make_select,
    make_string,
    replace_node,
    wrap,
)
from ...syntax.syntax_tree import (
    JSONB_MARK,
    Json,
    get_bare_name,
    get_node,
    get_nodes,
    get_root,
    get_strings,
    get_text,
    walk,
)
from .result_names import fold_aliases, is_infix, name_results
from .spelling import JSON_OPERATORS, LIKE_FUNCTIONS, QUANTIFIED_LIKES

_FUNCTIONS: Final = {
    "~": "regexp_matches",
    "btrim": "trim",
    "current_setting": "postgres_current_setting",
    "every": "bool_and",
    "json_agg": "list",
    "json_build_array": "json_array",
    "json_build_object": "json_object",
    "json_object_agg": "json_group_object",
    "pg_get_viewdef": "postgres_pg_get_viewdef",
}
_JSONB: Final = re.compile(r"to_jsonb|jsonb_(agg|typeof|object_agg|strip_nulls|(array|build|extract)_\w+)")
"""The functions that do the same as their twins for `json`. Those that list keys would have to sort them."""
_JSONB_BUILDERS: Final = re.compile("to_jsonb|jsonb_(agg|object_agg|build_array|build_object)")
_ENDS: Final = {"first": "arg_min_null", "last": "arg_max_null"}
"""TimescaleDB's aggregates of a value and a time."""
_PLAIN_KEY: Final = re.compile(r"[^\W\d].*|0|[1-9]\d*")
"""A step of a path that a JSON pointer reads as PostgreSQL does, whatever the document is."""
_ISO_FORMATS: Final = {
    ("to_date", "YYYY-MM-DD"): "DATE",
    ("to_timestamp", "YYYY-MM-DD HH24:MI:SS"): "TIMESTAMPTZ",
    ("to_timestamp", "YYYY-MM-DD HH24:MI:SS.US"): "TIMESTAMPTZ",
}
"""The calls that are casts, which can be pushed down. Superset writes its time ranges with them."""
_TYPES: Final = {
    **dict.fromkeys(("name", "character_data", "sql_identifier", "yes_or_no"), "VARCHAR"),
    "jsonb": "JSON",
    "oid": "UINTEGER",
    "cardinal_number": "INTEGER",
}
_SCALARS_IN_FROM: Final = frozenset(("current_database", "current_schema", "string_to_array", "version"))
_NUMERIC_DIGITS: Final = (38, 10)
"""The precision and scale of a plain `numeric`. A product of two such values still has 18 digits before the point."""
US_PER_PART: Final = {"second": 1_000_000, "millisecond": 1_000}
"""The parts of a time that have a fraction in PostgreSQL."""
_OID_TYPES: Final = frozenset(("regclass", "regnamespace", "regrole", "regtype"))
_TEXT_TYPES: Final = frozenset(("name", "text", "varchar"))
_BINARY_COLUMNS: Final = frozenset(("_key", "_value"))
_MEMBERS: Final = "~members"
_BARE_SELECT: Final = frozenset(("type", "cte_map", "select_list", "from_table", "aggregate_handling"))
_HEX: Final = re.compile(r"\\x((?>\s*[0-9a-fA-F]{2})*+)\s*")
_ESCAPED: Final = re.compile(r"(?>[^\\]|\\\\|\\[0-3][0-7]{2})*+")
_ESCAPE: Final = re.compile(rb"\\(\\|[0-7]{3})")
_CONDITION_CLAUSES: Final = ("where_clause", "having", "qualify", "condition", "filter", "when_expr")
_ELEMENT: Final = re.compile(r'\s*+(?:"((?>[^"\\]|\\.)*+)"\s*+|([^"{},\\]++))', re.DOTALL)
_ARRAY: Final = re.compile(rf"\{{(?:{_ELEMENT.pattern}(?>,{_ELEMENT.pattern})*+)?\}}", re.DOTALL)


def rewrite_statement(tree: Json, text: str, *, is_postgresql: bool) -> bool:
    """Rewrite a statement in place, and return whether it changed. `is_postgresql` is the session's dialect."""
    if is_postgresql:
        _prepare_selects(tree, text)
    is_changed = name_results(tree, is_postgresql=is_postgresql) or is_postgresql
    for item in get_nodes(get_root(tree), "select_list") if is_postgresql else ():
        _show_found_name(item)
    for node in walk(tree):  # The walk descends into what a rewrite leaves in the node.
        is_changed |= _remove_collation(node)
        is_changed |= _remove_schema(node)
        is_changed |= is_postgresql and _cast_to_jsonb(node)
        is_changed |= is_postgresql and _rename_matches_in_conditions(node)
        for item in get_nodes(node, "select_list"):
            is_changed |= _show_name(item) | _unnest_series(item, is_postgresql=is_postgresql)
        match node.get("class") or node.get("type"):
            case "WINDOW":
                is_changed |= _rewrite_function(node)
            case "FUNCTION":
                is_changed |= _rewrite_function(node) or _rewrite_namesake(node, is_postgresql=is_postgresql)
            case "CAST":
                is_changed |= _rewrite_cast(node, is_postgresql=is_postgresql)
            case "TYPE":
                is_changed |= _rewrite_type(node)
            case "SUBQUERY":
                is_changed |= _rewrite_any(node)
            case "TABLE_FUNCTION":
                is_changed |= (is_postgresql and _select_members(node)) or _rewrite_table_function(node)
            case "DESCENDING" if is_postgresql and node.get("null_order") == "ORDER_DEFAULT":
                node["null_order"] = "NULLS FIRST"
            case _:
                pass
        is_changed |= _rewrite_binary_comparison(node)
    return is_changed


def _prepare_selects(tree: Json, text: str) -> None:
    fold_aliases(tree, text)
    for node in walk(tree):
        if "from_table" in node:
            _lead_with_merged(node)
        elif re.fullmatch("jsonb?_array_elements(_text)?", get_function(get_node(node, "function"))):
            _unnest_elements(node, tree)
        elif re.fullmatch("jsonb?_object_keys", get_function(get_node(node, "function"))):
            _unnest_keys(node)
        for bound in (get_node(node, one) for one in ("start_expr", "end_expr") if one in node):
            if re.search("[a-zA-Z:]", get_string(bound) or ""):
                wrap(bound, partial(make_cast, type_name="INTERVAL"))
        checks = walk(node["case_checks"]) if "case_checks" in node else ()
        draws = [one.get("query_location") for one in checks if get_function(one) == "random"]
        if len(draws) > len({*draws}):  # The parser has copied the operand into each WHEN.
            raise InvalidQueryError("The operand of CASE must not call random(). Compute it in a subquery in FROM.")


def _unnest_elements(source: Json, tree: Json) -> None:
    """Rewrite `FROM json_array_elements(…) e`, whose column can be written as `value` or as `e`."""
    name = get_function(call := get_node(source, "function"))
    elements = make_call("json_extract" + "_string" * name.endswith("text"), *get_arguments(call), make_string("$[*]"))
    source["function"], alias = make_call("unnest", elements), str(source.setdefault("alias", name))
    source.setdefault("column_name_alias", [alias if alias.lower() in map(get_bare_name, walk(tree)) else "value"])


def _unnest_keys(source: Json) -> None:
    """Rewrite `FROM jsonb_object_keys(…) k`, whose column has the name of the table."""
    name = get_function(call := get_node(source, "function"))
    keys = make_call(f"~{name}", *get_arguments(call))
    source["function"] = make_call("unnest", keys)
    source.setdefault("column_name_alias", [get_text(source, "alias").lower() or name])
    source.setdefault("alias", name)


def _remove_collation(node: Json) -> bool:
    is_changed = False
    while get_text(node, "collation").lower().removeprefix("pg_catalog.") in {"default", "c", "posix"}:
        replace_node(node, get_node(node, "child"))
        is_changed = True
    return is_changed


def _remove_schema(node: Json) -> bool:
    """Remove the system schema from the name of a function, an operator or a type."""
    path = get_strings(get_node(node, "qualified_name"), "path")
    if "class" not in node or len(path) != 2 or path[0].lower() not in {"pg_catalog", "information_schema"}:
        return False
    node.pop("schema", None)
    node["qualified_name"] = {"path": path[1:]}
    return True


def _rewrite_function(node: Json) -> bool:
    name, arguments = get_text(node, "function_name").lower(), get_arguments(node)
    if node.get("schema") in JSON_OPERATORS.values():
        _rewrite_json_operator(node)
        return True
    if "schema" in node or (name == "~" and len(arguments) != 2):
        return False
    if name in {"encode", "convert_from"} and len(arguments) == 2:
        return rewrite_bytes(arguments[0])
    if name == "!~":
        replace_node(node, {"class": "OPERATOR", "type": "OPERATOR_NOT", "children": [make_call("~", *arguments)]})
        return True
    if name in LIKE_FUNCTIONS and len(arguments) == 2:
        return _rewrite_like(node, LIKE_FUNCTIONS[name])
    other = name.replace("jsonb", "json") if _JSONB.fullmatch(name) else name
    other = (len(arguments) == 2 and _ENDS.get(other.removesuffix("_value"))) or _FUNCTIONS.get(other, other)
    if other == name:
        return False
    node.pop("is_operator", None)
    node.update(function_name=other, qualified_name={"path": [other]})
    if other == "list":
        wrap(node, partial(make_call, "to_json"))
    return True


def _rewrite_like(node: Json, function: str) -> bool:
    text, pattern = get_arguments(node)
    if (quantified := get_function(pattern)) in QUANTIFIED_LIKES:
        replace_node(node, make_call(quantified, text, *map(_convert_array, get_arguments(pattern))))
        return True
    if (literal := get_string(pattern)) is not None and "\\" not in literal:
        return False
    replace_node(node, make_call(f"{function}_escape", text, pattern, make_string("\\")))
    return True


def _cast_to_jsonb(node: Json) -> bool:
    """Keep the type of a call that builds `jsonb`, as a cast with the mark that the rules read."""
    if not (_JSONB_BUILDERS.fullmatch(get_function(node)) and _rewrite_function(node)):
        return False
    wrap(node, partial(make_cast, type_name="JSON"))
    get_node(node, "type_expr")[JSONB_MARK] = True
    return True


def _rewrite_json_operator(node: Json) -> None:
    document, key = [{}, *get_arguments(node)][-2:]
    name = get_text(node, "schema")
    if not document:
        raise InvalidQueryError("A JSON operator needs a document before it, as in doc->'a' or doc #> '{a,b}'.")
    keys = _read_array(key) if name in {JSON_OPERATORS["#>"], JSON_OPERATORS["#>>"]} else None
    if name == JSON_OPERATORS["->"]:
        replace_node(
            node, {"class": "LAMBDA", "type": "LAMBDA", "syntax_type": "SINGLE_ARROW", "lhs": document, "expr": key}
        )
    elif keys and all(_PLAIN_KEY.fullmatch(get_string(one) or "") for one in keys):
        replace_node(node, make_call(name.removeprefix("~"), document, *keys))
    else:
        replace_node(node, make_call(name, document, key if name == JSON_OPERATORS["?"] else _convert_array(key)))


def _select_members(node: Json) -> bool:
    """Give `json_each` only PostgreSQL's two columns."""
    name, arguments = get_function(function := get_node(node, "function")), get_arguments(function)
    if not re.fullmatch("jsonb?_each(_text)?", name) or len(arguments) != 1 or node.get("alias") == _MEMBERS:
        return False
    if node.get("with_ordinality") == "WITH_ORDINALITY":
        raise InvalidQueryError(f"{name}() does not support WITH ORDINALITY. Use row_number() OVER ().")
    value = make_call("json_extract" + "_string" * name.endswith("text"), make_reference("value"), make_string("$"))
    select = get_root(make_select(value)) | {"select_list": [make_reference("key"), value | {"alias": "value"}]}
    select["from_table"] = {"type": "TABLE_FUNCTION", "function": make_call("json_each", *arguments), "alias": _MEMBERS}
    names = {"alias": name, "column_name_alias": get_strings(node, "column_name_alias")}
    replace_node(node, {"type": "SUBQUERY", "subquery": {"node": select}, **names})
    return True


def _rename_matches_in_conditions(node: Json) -> bool:
    """Make `regexp_matches` a test in a condition, as in DuckDB. PostgreSQL's rows of matches are an error there."""
    conditions = [get_node(node, clause) for clause in _CONDITION_CLAUSES if clause in node]
    if node.get("type") in {"CONJUNCTION_AND", "CONJUNCTION_OR", "OPERATOR_NOT"}:
        conditions += get_nodes(node, "children")
    calls = [one for one in conditions if get_function(one) == "regexp_matches" and not is_infix(one)]
    for call in calls:
        call["function_name"] = "regexp_like"
    return bool(calls)


def _rewrite_namesake(node: Json, *, is_postgresql: bool) -> bool:
    """Rewrite a call that DuckDB accepts, but for which it returns another result. Raises: InvalidQueryError."""
    name, arguments = get_text(node, "function_name").lower(), get_arguments(node)
    if name == "regexp_full_match" and is_infix(node):
        raise InvalidQueryError("SIMILAR TO is not supported. Use LIKE, or ~ with a regular expression.")
    if name == "regexp_matches" and is_postgresql and "query_location" in node and not is_infix(node):
        replace_node(node, make_call("unlist", make_call("postgres_matches", *arguments)))  # `unnest` would flatten it.
        return True
    is_unsorted = is_postgresql and "distinct" in node and not get_call_orders(node)
    if is_unsorted and name in {"array_agg", "list", "string_agg"}:
        keys = [deepcopy(one) for one in arguments[:1] if "literal" not in one]  # PostgreSQL sorts to find duplicates.
        orders = [{"type": "ASCENDING", "null_order": "NULLS LAST", "expression": one} for one in keys]
        node["order_bys"] = {"type": "ORDER_MODIFIER", "orders": orders}
    if name == "json_object" and is_postgresql and any((get_string(one) or "")[:1] == "{" for one in arguments[:1]):
        raise InvalidQueryError("json_object() takes no arrays. Use json_build_object().")
    kind = len(arguments) == 2 and _ISO_FORMATS.get((name, get_string(arguments[1]) or ""))
    # A cast would also read a fraction or an offset that the format omits.
    if kind and (kind == "DATE" or not is_postgresql or _fills_format(*arguments)):
        replace_node(node, make_cast(arguments[0], kind))
        if is_postgresql and kind != "DATE":  # A cached plan gets other texts, which must fill the format too.
            node[TEXT_SHAPE] = mask_digits(get_string(arguments[0]) or "")
        return True
    if len(arguments) < 2 or (first := get_string(arguments[0])) is None:
        return False
    if name == "date_part" and not is_postgresql and (unit_us := US_PER_PART.get(first.lower().removesuffix("s"))):
        us = make_call(name, make_string("microseconds"), *arguments[1:])
        replace_node(node, make_call("/", us, make_integer(unit_us)) | {"is_operator": True})
        return True
    return False


def _fills_format(text: Json, pattern: Json) -> bool:
    shape = re.sub(r"\w", "0", (get_string(pattern) or "").replace("HH24", "HH").replace("US", "000000"))
    return mask_digits(get_string(text) or "") == shape


def _unnest_series(item: Json, *, is_postgresql: bool) -> bool:
    """Make `generate_series` in a select list return rows instead of a list, unless DuckDB's syntax needs one."""
    leaves = "(?i)unnest|unlist|list|array_(?!constructor)|len$" if is_postgresql else "(?!OPERATOR_CAST)"
    inside = iter_expressions(item, lambda one: bool(re.match(leaves, get_function(one) or get_text(one, "type"))))
    calls = [one for one in inside if get_text(one, "function_name").lower() == "generate_series"]
    for call in calls:
        replace_node(call, make_call("unnest", make_call("generate_series", *get_arguments(call))))
    return bool(calls)


def _lead_with_merged(select: Json) -> None:
    """Make `*` start with the columns of USING, which DuckDB leaves at their places in the left table."""
    items, names, pending = get_nodes(select, "select_list"), list[str](), [(get_node(select, "from_table"), True)]
    stars = [one for one in items if one["class"] == "STAR" and not re.search("relation|columns|_list", str([*one]))]
    for join, is_leading in pending if stars else ():
        if join.get("ref_type") in {"REGULAR", "CROSS", "NATURAL"} and join["join_type"] not in {"SEMI", "ANTI"}:
            if ((own := get_strings(join, "using_columns")) and not is_leading) or join["ref_type"] == "NATURAL":
                raise InvalidQueryError("* is not supported with NATURAL, or with USING and then ON. Write a.*, b.*.")
            names += [one for one in own if one not in names]
            pending += [(get_node(join, "left"), bool(own)), (get_node(join, "right"), False)]
    for star in stars if names else ():
        at = items.index(star)
        items[at : at + 1] = [*map(make_reference, names), star | {"exclude_list": [*names]}]


def _rewrite_type(node: Json) -> bool:
    name = get_text(node, "type_name").lower()
    if name == "decimal" and "children" not in node:
        node["children"] = [*map(make_integer, _NUMERIC_DIGITS)]
        return True
    if name == "jsonb" and node.get("query_location_length") == len(name):  # With quotes or a schema, it is `json`.
        node[JSONB_MARK] = True
    # `float` and `real` differ in the tree only by the length of their text.
    is_double = name == "float" and node.get("query_location_length") == len("float")
    if (other := "DOUBLE" if is_double else _TYPES.get(name)) is None:
        return False
    node.update(type_name=other, qualified_name={"path": [other]})
    return True


def _rewrite_cast(node: Json, *, is_postgresql: bool) -> bool:
    kind, child = _get_cast_type(node), get_node(node, "child")
    element = _get_element_type(node)
    if is_postgresql and "name" in {kind, element}:
        node["is_name"] = True  # Its type becomes VARCHAR, and a rule cuts it.
    if kind in _TEXT_TYPES:
        return _show_name(child) or _show_found_name(child)
    if element in _OID_TYPES:
        replace_node(node, _call_for_elements(f"postgres_{element}", _convert_array(child)))
        return True
    if element in _TEXT_TYPES and _show_name(child):
        return True
    if kind == "list" and (elements := _read_array(child)) is not None:
        node["child"] = make_call("list_value", *elements)
        return True
    if kind == "bytea" and child.get("class") in {"CONSTANT", "PARAMETER"}:
        return rewrite_bytes(child)
    if kind in {*_OID_TYPES, "regproc"} or (kind == "bytea" and not is_postgresql):
        replace_node(node, make_call(f"postgres_{kind}", child))
        return True
    return False


def _show_name(node: Json) -> bool:
    """Make a cast such as `oid::regclass` give the object's name. Where it is not shown, it gives the OID."""
    if node.get("type") == "OPERATOR_COALESCE":
        choices = get_nodes(node, "children")
        are_oids = all({_get_cast_type(one), _get_element_type(one)} & _OID_TYPES for one in choices)
        return are_oids and all(map(_show_name, choices))
    if (element := _get_element_type(node)) in _OID_TYPES:
        oids = _call_for_elements(f"postgres_{element}", _convert_array(get_node(node, "child")))
        replace_node(node, _call_for_elements(f"postgres_{element}_name", oids))
        return True
    if (kind := _get_cast_type(node)) not in _OID_TYPES:
        return False
    replace_node(node, make_call(f"postgres_{kind}_name", make_call(f"postgres_{kind}", get_node(node, "child"))))
    return True


def _call_for_elements(function: str, array: Json) -> Json:
    action: Json = {"class": "LAMBDA", "type": "LAMBDA", "syntax_type": "LAMBDA_KEYWORD"}
    action |= {"lhs": make_reference("_object"), "expr": make_call(function, make_reference("_object"))}
    return make_call("list_transform", array, action)


def _show_found_name(node: Json) -> bool:
    """Make a call such as `to_regclass('t')` give the object's name."""
    if (kind := get_text(node, "function_name").lower().removeprefix("to_")) in _OID_TYPES:
        replace_node(node, make_call(f"postgres_{kind}_name", make_call(f"to_{kind}", *get_arguments(node))))
    return kind in _OID_TYPES


def _rewrite_any(node: Json) -> bool:
    """Rewrite `x = ANY('{a,b}')` to IN, whose literals take the type of `x`. `<> ALL` parses as its negation."""
    select = get_node(get_node(node, "subquery"), "node")
    is_bare = select.keys() <= _BARE_SELECT and get_node(select, "from_table").get("type") == "EMPTY"
    items = get_nodes(select, "select_list") if is_bare else []
    if node.get("comparison_type") != "COMPARE_EQUAL" or len(items) != 1 or items[0].get("function_name") != "unnest":
        return False
    if len(arguments := get_arguments(items[0])) != 1 or (elements := _read_array(arguments[0])) is None:
        return False
    is_in: Json = {"class": "OPERATOR", "type": "COMPARE_IN", "children": [node["child"], *elements]}
    replace_node(node, is_in if elements else NULL | {"literal": {"kind": "BOOLEAN", "text": "false"}})
    return True


def _rewrite_table_function(node: Json) -> bool:
    """Rewrite `FROM string_to_array(…) s` to a table of one row whose column is `s`."""
    function = get_node(node, "function")
    if (name := get_text(function, "function_name").lower()) not in _SCALARS_IN_FROM:
        return False
    if node.get("with_ordinality") == "WITH_ORDINALITY":
        raise InvalidQueryError(f"{name}() returns one row, so it does not support WITH ORDINALITY.")
    # A subquery keeps an array in one row, whereas PostgreSQL's `unnest` of a list of it would return its elements.
    alias = get_text(node, "alias") or name
    [column, *_] = get_strings(node, "column_name_alias") or [alias]
    select = get_root(make_select(function | {"alias": column}))
    replace_node(node, {"type": "SUBQUERY", "subquery": {"node": select}})
    node["alias"] = alias
    return True


def _rewrite_binary_comparison(node: Json) -> bool:
    """Read the literals that a record's key or value is compared with as `bytea`."""
    operands = list_alike(node) if get_text(node, "type").startswith("COMPARE_") else []
    names = {name.lower() for one in operands for name in get_strings(one, "column_names")[-1:]}
    return bool(names & _BINARY_COLUMNS) and sum(map(rewrite_bytes, operands)) > 0


def rewrite_bytes(constant: Json) -> bool:
    r"""Convert a literal in one of the formats of `bytea` to that of a BLOB, in which `\x` starts a single byte."""
    if (text := get_string(constant)) is None or (text.isascii() and "\\" not in text):
        return False
    if found := _HEX.fullmatch(text):
        data = bytes.fromhex("".join(found[1].split()))
    elif _ESCAPED.fullmatch(text):
        data = _ESCAPE.sub(lambda one: b"\\" if one[1] == b"\\" else bytes([int(one[1], 8)]), text.encode())
    else:
        return False
    replace_node(constant, make_string("".join(f"\\x{byte:02X}" for byte in data)))
    return True


def _read_array(node: Json) -> list[Json] | None:
    """Return the elements of a literal such as `'{1,"a b",NULL}'`, or None for any other expression."""
    if (text := get_string(node)) is None or not _ARRAY.fullmatch(text):
        return None
    return [
        {**NULL} if bare.strip().upper() == "NULL" else make_string(bare.strip() or re.sub(r"(?s)\\(.)", r"\1", quoted))
        for quoted, bare in _ELEMENT.findall(text[1:-1])
    ]


def _convert_array(node: Json) -> Json:
    """Return a list in place of an array literal, and any other expression as it is."""
    elements = _read_array(node)
    return node if elements is None else make_call("list_value", *elements)


def _get_cast_type(node: Json) -> str:
    return get_text(get_node(node, "type_expr"), "type_name").lower()


def _get_element_type(node: Json) -> str:
    """Return the type of the elements in a cast to an array, or else an empty string."""
    members = get_nodes(get_node(node, "type_expr"), "children") if _get_cast_type(node) == "list" else []
    return get_text(members[0], "type_name").lower() if members else ""
