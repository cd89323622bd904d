"""Rules for the functions, operators and casts of text, bytes, times, arrays and JSON."""

import re
from collections.abc import Sequence
from typing import Final

from store.errors import InvalidQueryError
from store.model.timestamps import format_nanoseconds

from ...binding.bindings import Column
from ...binding.postgres.rewriting import rewrite_bytes
from ...syntax.constant_times import get_arguments
from ...syntax.expressions import NULL, get_call_orders, get_function, get_integer, get_string, make_call, replace_node
from ...syntax.quoting import quote_literal
from ...syntax.syntax_tree import JSONB_MARK, Json, get_node, get_nodes, get_text, walk
from .array_numbers import convert_doubles
from .json_decimals import has_long_decimal, list_elements, read_part
from .nested_arrays import slice_array
from .numbers import UNSCALED
from .row_values import has_table_rows, list_member_keys, print_row, reject_row
from .rule_actions import COMPARISONS, flatten_operand, guard, read_constant, reject, with_constant
from .rules import BOTH, Call, Rule
from .signatures import (
    ANY,
    ARRAYS,
    BIGINT,
    BLOB,
    DATE,
    DECIMAL,
    FLOATS,
    INTEGER,
    INTERVAL,
    JSON,
    NULL_TYPE,
    SCALARS,
    SMALLINT,
    TEXT,
    TIME,
    TIMESTAMP,
    TIMESTAMPS,
    TIMESTAMPTZ,
    UNKNOWN,
    UNRESOLVED,
    UNTYPED,
    VARCHAR,
    TypeSet,
    arrays_of,
    based_on,
    lists_of,
    named,
    takes,
    takes_pair,
    takes_some,
)
from .time_texts import convert_text, convert_twelve_hours, replace_relative_times, respell_constants

_ROWS: Final = named("STRUCT", "TUPLE")
_NESTED_LISTS: Final = TypeSet(lambda kind: 1 < kind.dimensions == kind.name.count("[]"))
_ONLY_DOCUMENTS: Final = takes_some(based_on("JSON")) & takes(rest=JSON | UNKNOWN | lists_of("JSON", "UNKNOWN"))
_NESTED_JSON: Final = 'again("~nested_json"({}))'
"""Converts a value to JSON as the listener does in a nested result, where bytes are text or base64."""
_JSON_TEXT: Final = "coalesce(({})::VARCHAR, 'null')"
_NULL_KEY: Final = "error('A key must not be null.')"
_ALIKE: Final = f"{COMPARISONS} greatest least nullif OPERATOR_COALESCE CASE_EXPR"
_TIME_CASTS: Final = "::DATE ::TIMESTAMP ::TIMESTAMPTZ ::INTERVAL"
_READING_TIMES: Final = f"{_TIME_CASTS} {_ALIKE} ::TIME + - age time_bucket generate_series"
_MISREAD_TIME: Final = r"(?i)^\s*\d\d?[-/ ]\d+[-/ ]\d|\d\s*[ap]m\b|:[\d.]+\s+\S+\s+[a-z]|:\d\d\s+\d+[a-z]"
"""Text from which DuckDB reads a year that is a month, or whose end it ignores."""
_MISREAD_ZONE: Final = r":[\d.]+\s*([a-fh-tv-z][a-z]t\s*$|(utc|gmt)[-+][0:]*[1-9])"
_ZONE_ADVICE: Final = "Write a time as in '2026-01-05 22:00-08', or use to_timestamp() or AT TIME ZONE."
_TIME_ADVICE: Final = (
    "Write a time as in '2026-01-05 22:00' and an interval as in '2 days 01:30', or use to_timestamp()."
)
_ROUNDS_UP: Final = r":\d\d\.\d{5}(\d[6-9]|\d50*[1-9]|[13579]5)"
"""Matches a time that PostgreSQL rounds to the next microsecond. DuckDB truncates it."""
_ROUNDED: Final = f"if($1 ~ '{_ROUNDS_UP}', $0 + INTERVAL 1 MICROSECOND, $0)"
_PADDING_ADVICE: Final = "The type char is not supported with trailing spaces. Use varchar(n), or rpad(x, n)."
_FROM_ESCAPES: Final = r"""unhex(array_to_string(list_transform(regexp_extract_all($1, '\\[0-3][0-7]{2}|\\\\?|[^\\]+'),
    lambda _part: CASE WHEN _part = '\' THEN error('A backslash in a bytea must be doubled.')
    WHEN _part = '\\' THEN '5c'
    WHEN _part ^@ '\' THEN printf('%02x', _part[2]::INT * 64 + _part[3]::INT * 8 + _part[4]::INT)
    ELSE hex(_part) END), ''))"""
_TO_ESCAPES: Final = r"""array_to_string(list_transform(regexp_extract_all(hex($1::BLOB), '..'), lambda _byte:
    CASE WHEN _byte = '5C' THEN '\\' WHEN _byte BETWEEN '01' AND '7F' THEN chr(('0x' || _byte)::INT)
    ELSE printf('\%03o', ('0x' || _byte)::INT) END), '')"""
_CODECS: Final = {
    "encode": {"hex": "lower(hex($1::BLOB))", "escape": _TO_ESCAPES,
        "base64": r"regexp_replace(base64($1::BLOB), '.{76}', '\0' || chr(10), 'g')"},
    "decode": {"hex": r"unhex(regexp_replace($1, '\s', '', 'g'))", "escape": _FROM_ESCAPES,
        "base64": r"from_base64(regexp_replace($1, '\s', '', 'g'))"},
    "convert_from": {"utf8": "decode($1::BLOB)"},
    "convert_to": {"utf8": "encode($1)"},
}  # fmt: skip


def _convert_bytes(call: Call, name: str) -> str | None:
    codecs, name = _CODECS[call.name], name.lower().replace("-", "")
    if name and name not in codecs and call.name != "decode":  # DuckDB's `decode` takes the name of a mode.
        raise InvalidQueryError(f"{call.name}() does not support the encoding {name!r}. Use {' or '.join(codecs)}.")
    return codecs.get(name or min(codecs))


def _get_size(cast: Call) -> int | None:
    return next(map(get_integer, get_nodes(get_node(cast.node, "type_expr"), "children")), None)


def _cut_name(call: Call) -> str | None:
    if "is_name" not in call.node or call.draft.listings:  # In the catalog, a topic's name may exceed 63 bytes.
        return None
    cut = "decode(unhex(regexp_extract(hex({}), '^((?:..){{0,63}})(?:[^89AB]|$)', 1)))".format
    if call.name == "::LIST":
        return f"list_transform(again($1::VARCHAR[]), lambda _name: {cut('_name')})"
    return cut("again($1::VARCHAR)")


def _cut_text(call: Call) -> str | None:
    size = _get_size(call) or int(call.name == "::CHAR")
    text = f"left(again($1::VARCHAR), {size})" if size else "again($1::VARCHAR)"
    if call.name == "::BPCHAR":
        return guard(f"length({text}) < {size} OR {text} LIKE '% '", _PADDING_ADVICE, text)
    return text if size else None


def _read_literals(call: Call) -> None:
    is_char = any(call.rewriter.types.get_call_name(one) == "::BPCHAR" for one in call.operands)
    if is_char and call.name != "||" and any((call.read_text(one) or "").endswith(" ") for one in call.operands):
        raise InvalidQueryError(_PADDING_ADVICE)
    literals = [one for one in call.operands if re.search(r"[^ -[\]-~]", get_string(one) or "")]
    for one in literals if literals and (call.name == "sha256" or "BLOB" in call.type_names) else ():
        rewrite_bytes(one)


def _round_time(call: Call) -> str | None:
    if (size := _get_size(call)) is None:
        return None
    step_us, value = 10 ** max(6 - size, 0), f"again($1{call.name})"
    # PostgreSQL rounds a half away from the year 2000.
    half = f"({step_us} - {0 if call.name == '::TIME' else f'(year({value}) < 2000)::INT'}) // 2"
    rounded = f"{value} + to_microseconds(coalesce({half} - (microsecond({value}) + {half}) % {step_us}, 0))"
    is_midnight = f"hour({rounded}) < hour({value})"
    return f"if({is_midnight}, TIME '24:00:00', {rounded})" if call.name == "::TIME" else rounded


def _involves_times(call: Call) -> bool:
    names = [call.name.removeprefix("::"), *call.type_names]
    return any(name.startswith(("DATE", "TIME", "INTERVAL")) for name in names)


def _read_time_literals(call: Call) -> str | None:
    for one in call.operands:
        decoded = call.draft.inputs.parameters.get(get_text(one, "identifier"))
        text = call.read_text(one) or format_nanoseconds(decoded)
        if text and re.search(_MISREAD_TIME, text) and _involves_times(call):
            raise InvalidQueryError(f"The format of {text!r} is not supported. {_TIME_ADVICE}")
        columns = (call.rewriter.types.find(column).name for column in call.draft.binding.columns.values())
        if text and re.search(_ROUNDS_UP, text) and "TIMESTAMP_NS" not in columns:
            if call.name.startswith("::TIMESTAMP"):
                return "$0 + INTERVAL 1 MICROSECOND"
            if kinds := {"TIMESTAMP", "TIMESTAMPTZ"} & {*call.type_names}:
                replace_node(one, call.fill(f"$1::{max(kinds)} + INTERVAL 1 MICROSECOND", {**one}))
            elif {"TIME", "INTERVAL"} & {call.name[2:], *call.type_names}:
                raise InvalidQueryError(f"{text!r} is too precise. Write at most six digits after the point.")
    return None


def _truncate_era(call: Call) -> str | None:
    """Let centuries and millennia start in the year 1."""
    is_era = (
        re.fullmatch(r"(?i)c|cent\w*|mils?|millenn\w+", read_constant(call, 1) or "") and call.types[1] not in INTERVAL
    )
    return "date_trunc($1, $2 - INTERVAL 1 YEAR) + INTERVAL 1 YEAR" if is_era else None


def _truncate_in_zone(_: Call, unit: str) -> str:
    local = "again(timezone($3, $2::TIMESTAMPTZ))"
    if re.match(r"(?i)h|s|us|ms|m$|mi(n|cro|lli)", unit):  # These keep the UTC offset, also in an hour that repeats.
        return f"$2::TIMESTAMPTZ - ({local} - date_trunc($1, {local}))"
    return f"again(timezone($3, again(date_trunc($1, {local}))))"


def _make_interval(call: Call) -> str | None:
    units = ("years", "months", "weeks", "days", "hours", "mins", "secs")
    names = [get_text(one, "name").lower() or units[at] for at, one in enumerate(get_nodes(call.node, "arguments")[:7])]
    parts = [f"INTERVAL '1 {name}' * ${at}::DOUBLE" for at, name in enumerate(names, 1) if name in units]
    return " + ".join(parts) if 0 < len(parts) == len(call.operands) else None


def _replace_operands(call: Call, template: str) -> Json:
    """Return an aggregate with other operands, and with its own filter, order and window."""
    own = {name: one for name, one in call.node.items() if name != "alias"}
    return own | {"arguments": call.fill(f"row({template})")["arguments"]}


def _sum_intervals(call: Call) -> Json | None:
    parts = ("year($1) * 12 + month($1)", "day($1)", "(hour($1) * 60 + minute($1)) * 60000000 + microsecond($1)")
    total = "to_months($1::INT) + to_days($2::INT) + to_microseconds($3::BIGINT)"
    return None if call.node.get("distinct") else call.fill(total, *(_replace_operands(call, one) for one in parts))


def _is_duration(call: Call, key: Json) -> bool:
    """Return whether a sort key is an interval. In `_ts - $1`, PostgreSQL takes an untyped parameter for a time."""
    types = call.rewriter.types
    has_untyped_operand = takes(TIMESTAMP | TIMESTAMPTZ, NULL_TYPE).matches([*map(types.find, get_arguments(key))])
    return types.find(key) in INTERVAL or (types.get_call_name(key) == "-" and has_untyped_operand)


def _interpolate_intervals(call: Call) -> Json | None:
    """Compute `percentile_cont` from the sorted intervals, because DuckDB interpolates only numbers and times."""
    keys = [get_node(order, "expression") for order in get_call_orders(call.node)]
    if len(keys) != 1 or not _is_duration(call, keys[0]):
        return None
    clauses = {name: call.node[name] for name in ("order_bys", "filter") if name in call.node}
    is_array = call.types[0] in ARRAYS
    fractions = "$1::DOUBLE[]" if is_array else "[$1::DOUBLE]"
    rank = "_fraction * (len(_group['sorted']) - 1)"
    lower, upper = (f"_group['sorted'][{rounding}({rank})::BIGINT + 1]" for rounding in ("floor", "ceil"))
    value = f"{lower} + ({upper} - {lower}) * ({rank} - floor({rank}))"
    value = guard("_fraction NOT BETWEEN 0 AND 1", "A percentile must be between 0 and 1.", value)
    values = (
        f"CASE WHEN len(_group['sorted']) > 0 THEN list_transform(_group['fractions'], lambda _fraction: {value}) END"
    )
    group = f"{{fractions: {fractions}, sorted: list_filter($2, lambda _value: _value IS NOT NULL)}}"
    template = f"list_transform([{group}], lambda _group: {values})[1]" + ("" if is_array else "[1]")
    return call.fill(template, call.operands[0], make_call("list", *keys) | clauses)


def _subtract_time_text(call: Call) -> str | None:
    """Read text such as '12:30' as a time, where DuckDB would subtract an interval. '1 hour' can only be one."""
    is_time = re.fullmatch(r" *([01]?\d|2[0-3]|24(?=[:.0]+ *$)):[\d:.]+ *", call.read_text(call.operands[1]) or "")
    return "again($1 - again($2::TIME))" if is_time else None


def _cast_text_to_time(call: Call) -> str:
    kind = call.name.removeprefix("::")
    cast = convert_text(kind, "$0" if kind in {"DATE", "INTERVAL"} else _ROUNDED)
    if kind == "TIMESTAMPTZ":
        cast = guard(f"$1 ~ '{_MISREAD_TIME}|{_MISREAD_ZONE}'", _ZONE_ADVICE, cast)
    else:
        cast = guard(f"$1 ~ '{_MISREAD_TIME}'", _TIME_ADVICE, cast)
    return cast if kind == "INTERVAL" else convert_twelve_hours(kind, cast)


def _map_elements(call: Call, template: str) -> str:
    """Return a template that applies another to each element, which is `{0}` in it and has a type for the rules."""
    kind = re.sub(r"\[\d*\]$", "", call.rewriter.types.find(call.operands[0]).sql)
    kind = re.sub(r"^NULL\b", "VARCHAR", kind)  # The array is empty, or has only nulls.
    return f"list_transform($1, lambda _element: {template.format(f'_element::{kind}')})"


def _read_text_array_type(call: Call) -> tuple[str, str, str] | None:
    """Return the name, the length and the brackets of a cast's type such as `varchar(2)[][]`."""
    cast = call.draft.parser.format_expression(call.draft.connection, call.node | {"child": NULL})
    found = re.search(r'(?i)\b(text|varchar|bpchar)"?(\(\d+\)|)((?:\[\d*\])+)\)$', cast)
    return (found[1], found[2], found[3]) if found else None


def _has_separable_elements(call: Call) -> bool:
    """Return whether a cast's operand is an `ARRAY[…]` that need not stay whole to match a key of GROUP BY."""
    _, _, _, queries = call.rewriter.types.calls[id(call.node)]
    keys: list[Json] = []
    for query in queries:
        if groups := get_nodes(query, "group_expressions"):
            keys += [*groups, *get_nodes(query, "select_list")]  # A key can be the position or alias of a result.
    written_kinds = {call.rewriter.types.get_call_name(key) or key["type"] for key in keys}
    return call.operands[0]["type"] == "ARRAY_CONSTRUCTOR" and "ARRAY_CONSTRUCTOR" not in written_kinds


def _cast_listed_elements(call: Call) -> Json | None:
    """Convert each element of `ARRAY[1, 2.5]::text[]` from its own type, where DuckDB would first unify the types."""
    if not _has_separable_elements(call):
        return None
    elements = get_nodes(call.operands[0], "children")
    kinds = [*map(call.rewriter.types.find, elements)]
    are_texts = all(kind in TEXT for kind in kinds)
    if are_texts or takes_some(UNRESOLVED).matches(kinds) or (target := _read_text_array_type(call)) is None:
        return None
    name, length, brackets = target
    inner_dimensions = max(kind.dimensions for kind in kinds)
    if re.search(r"\d", brackets) or brackets.count("[") > inner_dimensions + 1:
        return None
    casts = [f"again(${at + 1}::{name}{length}{'[]' * inner_dimensions})" for at in range(len(elements))]
    return call.fill(f"ARRAY[{', '.join(casts)}]", *map(_make_array_constructor, elements))


def _round_listed_elements(call: Call) -> Json | None:
    """Round each element of `ARRAY[x, 2.5]::int[]` by its own type. As a double, a half would round to even."""
    if not _has_separable_elements(call):
        return None
    cast = call.draft.parser.format_expression(call.draft.connection, call.node | {"child": NULL})
    target = re.search(r'(?i)\b(smallint|integer|bigint|int[248]?)"?(\[\])+\)$', cast)
    inner_dimensions = call.types[0].dimensions - 1
    if target is None or target[0].count("[") > inner_dimensions + 1:
        return None
    elements = get_nodes(call.operands[0], "children")
    casts = [f"again(${at + 1}::{target[1]}{'[]' * inner_dimensions})" for at in range(len(elements))]
    return call.fill(f"ARRAY[{', '.join(casts)}]", *map(_make_array_constructor, elements))


def _cast_texts_to_times(call: Call) -> str | None:
    """Convert each text to a time by the rules, because DuckDB misreads some, such as '2026-01-05 10:00 PM'."""
    cast = call.draft.parser.format_expression(call.draft.connection, call.node | {"child": NULL})
    target = re.search(r'(?i)\b(date|time|timestamp|timestamptz|timestamp with time zone|interval)"?\[\]\)$', cast)
    return _map_elements(call, f"again({{0}}::{target[1]})") if target else None


def _is_duckdb_list(call: Call) -> bool:
    """Return whether a cast's operand is DuckDB's `[[1, 2]]`, whose cast to `text[]` makes each inner list a text."""
    return call.rewriter.types.get_call_name(call.operands[0]) == "list_value"


def _make_array_constructor(element: Json) -> Json:
    """Spell an inner `[1, 2.5]`, which DuckDB parses as a call, as `ARRAY[1, 2.5]`."""
    if get_function(element) != "list_value":
        return element
    return {"class": "OPERATOR", "type": "ARRAY_CONSTRUCTOR", "children": get_arguments(element)}


def _cast_elements(call: Call) -> str | None:
    """Convert each element to text by the rules, however many dimensions the array and its new type have."""
    if (target := _read_text_array_type(call)) is None:
        return None
    name, length, brackets = target
    dimensions, spelled_dimensions = call.types[0].dimensions, brackets.count("[")
    is_unchanged = call.types[0].base_name == "VARCHAR" and not length and spelled_dimensions == dimensions
    if is_unchanged or spelled_dimensions > dimensions:
        return None
    if spelled_dimensions < dimensions and _is_duckdb_list(call):
        return None
    elements = _map_elements(call, f"again({{0}}::{name}{length}{'[]' * (dimensions - 1)})")
    has_fixed_size = spelled_dimensions == dimensions and re.search(r"\d", brackets)
    return f"{elements}::VARCHAR{brackets}" if has_fixed_size else elements


def _cast_subarrays(call: Call) -> str | None:
    """Keep the dimensions of a nested array in a cast such as `::text[]`, where DuckDB would make each row a text."""
    cast = call.draft.parser.format_expression(call.draft.connection, call.node | {"child": NULL})
    # PostgreSQL casts only text to JSON, so any other subarray becomes a document, as in DuckDB.
    makes_documents = re.search(r'(?i)\bjson"?\[', cast) and call.types[0] not in arrays_of("VARCHAR", "JSON")
    if makes_documents or _is_duckdb_list(call) or cast.count("[") >= call.types[0].dimensions:
        return None
    return _map_elements(call, f"again({cast.replace('NULL', '{0}', 1)})")


def _print_elements(call: Call) -> str:
    return _map_elements(call, "CASE WHEN _element IS NOT NULL THEN again(concat({0})) END")


def _print_array(call: Call) -> str:
    quoted = r"""CASE WHEN _text ~* '^(null)?$|[\s{},"\\]'
        THEN '"' || regexp_replace(_text, '["\\]', '\\\0', 'g') || '"'
        ELSE coalesce(_text, 'NULL') END"""
    element = "coalesce(_text, 'NULL')" if call.types[0].dimensions > 1 else quoted
    texts = f"list_transform({_print_elements(call)}, lambda _text: {element})"
    text = f"'{{' || array_to_string({texts}, ',') || '}}'"
    if call.types[0].dimensions == 1:
        return text
    return f"CASE WHEN len({flatten_operand(call, 1)}) = 0 THEN '{{}}' ELSE {text} END"


def _print_structs(call: Call) -> str | None:
    is_standard = call.types[0].base_name == "STRUCT" and has_table_rows(call)
    return None if is_standard else f"{_NESTED_JSON.format('$1')}::VARCHAR"


def _join_array(call: Call) -> str:
    texts = f"list_transform({_print_elements(call)}, lambda _text: coalesce(_text{', $3' * len(call.operands[2:])}))"
    return f"array_to_string(list_filter({texts}, lambda _text: _text IS NOT NULL), $2)"


def _is_document(column: Column | None) -> bool:
    """Return whether a column is an attribute of the type `json`, which DuckDB reads as text."""
    return column is not None and all(one.stored and one.stored.kind == "json" for one in column.list_origins())


def _nest_document(call: Call) -> str | None:
    is_list = call.rewriter.types.get_call_name(value := call.operands[0]) in {"list", "array_agg"}
    column = call.draft.binding.resolve(get_arguments(value)[0] if is_list else value)
    return f"to_json($1::JSON{'[]' * is_list})" if _is_document(column) else None


def _reads_jsonb(call: Call) -> bool:
    """Return whether a document comes from `jsonb`, which DuckDB does not tell from `json`."""
    inputs = [one for one, name in call.rewriter.types.trace(call.operands, JSON, "::JSON") if name == "::JSON"]
    return any(JSONB_MARK in node for node in walk(inputs))


def _index_json(call: Call) -> str | None:
    """Read an element of an array. Only `jsonb` takes a scalar for an array of one element."""
    whole, element = (read_part(call, path, is_text=call.name == "->>") for path in ("'$'", "$2"))
    if not _reads_jsonb(call):
        return element if has_long_decimal(call) else None
    is_whole = "$2 IN (0, -1) AND json_type($1) NOT IN ('ARRAY', 'OBJECT')"
    return f"CASE WHEN {is_whole} THEN {whole} ELSE {element} END"


def _print_jsonb(call: Call) -> str | None:
    """Decode escapes, which only `json` keeps."""
    return r"if(contains($0, '\'), json($1)::VARCHAR, $0)" if _reads_jsonb(call) else None


def _convert_row(call: Call, conversion: str = "again(to_json({}))") -> str:
    pairs = list_member_keys(call)
    columns = [one for _, source in call.draft.binding.whole_rows for one in source.columns.values()]
    casts = {quote_literal(one.name): "::JSON" * _is_document(one) for one in sorted(columns, key=_is_document)[::-1]}
    values = {key: conversion.format(f"struct_extract($1, {at}){casts.get(key, '')}") for key, at in pairs}
    document = _spell_object(call, [*values.items()])
    return f"CASE WHEN $1 IS NOT NULL THEN {document} END"


def _spell_object(call: Call, members: Sequence[tuple[str, str]]) -> str:
    """Return a template for a JSON object, given those for its keys and for their documents."""
    if not has_long_decimal(call):
        return f"json_object({', '.join(f'{key}, {value}' for key, value in members)})"
    texts = [f"coalesce({_spell_member(key, value)}, {_NULL_KEY})" for key, value in members]
    return f"('{{' || concat_ws(',', {', '.join(texts)}) || '}}')::JSON"


def _spell_member(key: str, value: str) -> str:
    """Return a template for the text of an object's member, which is null if its key is."""
    return f"to_json({key})::VARCHAR || ':' || {_JSON_TEXT.format(value)}"


def _convert_key(call: Call, number: int) -> str:
    """Return a template for the text that an operand has as a key."""
    document = f"again(to_json(${number}))"
    if call.types[number - 1] in DECIMAL | FLOATS:
        # `->>` would parse the number and write it in another form. Only NaN and the infinities have quotes.
        return f"""trim({document}::VARCHAR, '"')"""
    return f"({document} ->> '$')"


def _collect_members(call: Call) -> Json:
    """Build the object from a list. DuckDB's own function rounds long decimals, and takes no FILTER or ORDER BY."""
    is_formatted = call.types[0] in TIMESTAMPS | INTERVAL | FLOATS | DECIMAL
    member = _spell_member(_convert_key(call, 1) if is_formatted else "$1::VARCHAR", "again(to_json($2))")
    members = _replace_operands(call, member) | {"function_name": "list", "qualified_name": {"path": ["list"]}}
    # The keys are checked afterwards, because DuckDB also computes the operands of the rows that FILTER excludes.
    checked = f"list_transform($1, lambda _member: coalesce(_member, {_NULL_KEY}))"
    return call.fill(f"('{{' || array_to_string({checked}, ',') || '}}')::JSON", members)


def _spell_array(call: Call, documents: str) -> str:
    """Return a template for a JSON array, given that for the list of its documents."""
    if not has_long_decimal(call):
        return f"to_json({documents})"
    texts = f"list_transform({documents}, lambda _document: {_JSON_TEXT.format('_document')})"
    return f"('[' || array_to_string({texts}, ',') || ']')::JSON"


def _convert_map(call: Call) -> str:
    """Convert a map to an array of pairs."""
    kind = call.rewriter.types.find(call.fill("map_entries($1)")).sql.removesuffix("[]")
    entry = f"again(_entry::{kind})"
    key, value = (_NESTED_JSON.format(f"struct_extract({entry}, '{name}')") for name in ("key", "value"))
    pair = _spell_array(call, f"[{key}, {value}]")
    return _spell_array(call, f"list_transform(map_entries($1), lambda _entry: {pair})")


def _convert_decimal(call: Call) -> str | None:
    """Write all digits, but not the zeros that fill a numeric without a scale of its own."""
    kind = call.types[0]
    if kind.sql == UNSCALED:
        return r"regexp_replace($1::VARCHAR, '\.?0*$', '')::JSON"
    # DuckDB writes a decimal without digits before its point as `.5`, which is not JSON.
    is_fraction = kind.sql == f"DECIMAL({kind.scale},{kind.scale})"
    return r"regexp_replace($1::VARCHAR, '^(-?)\.', '\10.')::JSON" if is_fraction else None


def _build_json(call: Call) -> str:
    parts: list[str] = []
    for number in range(1, len(call.operands) + 1):
        is_key = call.name == "json_object" and number % 2 == 1
        parts.append(_convert_key(call, number) if is_key else f"again(to_json(${number}))")
    if call.name == "json_array" and has_long_decimal(call):
        return _spell_array(call, f"[{', '.join(parts)}]")
    if call.name == "json_object" and len(parts) % 2 == 0:
        return _spell_object(call, [*zip(parts[::2], parts[1::2], strict=True)])
    return f"{call.name}({', '.join(parts)})"


def _extract_json(call: Call) -> str | None:
    """Read keys literally, although DuckDB would take some for paths or wildcards."""
    if call.node.get("syntax_type") == "LAMBDA_KEYWORD":
        return None
    keys, is_path = [call.read_text(one) or "" for one in call.operands[1:]], "path" in call.name
    if any(re.match(r"\$[.[]" + r"|-\d+$" * is_path, one) for one in keys):
        raise InvalidQueryError(
            f"{keys} could be keys or a path. For a path, use json_extract() or json_extract_string()."
        )
    path = " || ".join(f"'/' || replace(replace(${at + 2}, '~', '~0'), '/', '~1')" for at in range(len(keys)))
    if not is_path:
        path = "$2" if keys[0].isidentifier() else f"CASE WHEN $2 ~ '^[0-9]+$' THEN $2 ELSE {path} END"
    return read_part(call, path, is_text=call.name.endswith((">>", "text")))


_TEXT_RULES: Final[tuple[Rule, ...]] = (
    Rule("::VARCHAR ::LIST", None, _cut_name),
    Rule("::VARCHAR ::BPCHAR ::CHAR", None, _cut_text),
    Rule("::VARCHAR", takes(_ROWS), print_row),
    Rule("::VARCHAR", 1, lambda call: reject_row(call.draft, call.operands[0])),
    Rule("trim ltrim rtrim", 1, lambda call: f"{call.name}($1, ' ')"),
    Rule("lpad rpad", 2, lambda call: f"{call.name}($1, $2, ' ')", BOTH),
    Rule("upper", 1, """CASE WHEN contains($1, 'ß')
        THEN array_to_string(list_transform(string_split($1, 'ß'), lambda _part: upper(_part)), 'ß')
        ELSE upper($1) END"""),
    Rule("reverse", 1, "array_to_string(list_reverse(string_split($1, '')), '')"),
    Rule("initcap", 1, r"""array_to_string(list_transform(regexp_extract_all($1, '[\pL\p{Nd}]+|[^\pL\p{Nd}]+'),
        lambda _word: again(upper(_word[1])) || lower(_word[2:])), '')""", BOTH),
    Rule("substring", takes(ANY, UNKNOWN, UNKNOWN),
        reject("Write substring(x FROM pattern), or give numbers without quotes.")),
    Rule("substr substring", 2, "substr($1, if($2::BIGINT < 1, 1, $2))"),
    Rule("substr substring", 3, guard("$3::BIGINT < 0", "The length of a substring must not be negative.",
        "substr(substr($1, 1, greatest($2::BIGINT + $3 - 1, $3::BIGINT * 0)), if($2::BIGINT < 1, 1, $2))")),
    Rule("overlay", 4, "again(substr($1, 1, $3 - 1)) || $2 || again(substr($1, $3 + $4))"),
    Rule("split_part", 3, "CASE WHEN $2 = '' THEN repeat($1, (abs($3::BIGINT) = 1)::INT) ELSE $0 END"),
    Rule("string_to_array", 2, """CASE WHEN $1 = '' THEN [] WHEN $2 = '' AND $1 IS NOT NULL THEN [$1]
        ELSE string_split($1, coalesce($2, '')) END"""),
    Rule("string_agg", takes(BLOB, ANY, rest=ANY), reject("string_agg() takes no bytea. Use convert_from(x, 'UTF8').")),
    Rule("string_agg", takes(ANY, NULL_TYPE), lambda call: _replace_operands(call, "$1, coalesce($2, '')")),
    Rule(f"|| sha256 {_ALIKE}", None, _read_literals),
    Rule("quote_literal", 1, r"""if(contains(again($1::VARCHAR), '\'), 'E''', '''')
        || regexp_replace(again($1::VARCHAR), '[''\\]', '\0\0', 'g') || ''''""", BOTH),
    Rule("quote_nullable", 1, "coalesce(again(quote_literal($1)), 'NULL')", BOTH),
    Rule("pg_size_pretty", 1, "CASE WHEN abs($1) < 10240 THEN $1 || ' bytes' " + " ".join(
        f"WHEN abs($1) / {1024**at} < 10239.5 OR {at} = 5 THEN round($1 / {1024**at})::BIGINT || ' {unit}B'"
        for at, unit in enumerate("kMGTP", 1)) + " END"),
    Rule("::BLOB", takes(VARCHAR | JSON), rf"CASE WHEN $1 ^@ '\x' THEN unhex(substr($1, 3)) ELSE {_FROM_ESCAPES} END"),
    Rule("postgres_bytea", takes(VARCHAR | JSON),
        r"CASE WHEN $1 ^@ '\x' THEN unhex(substr($1, 3)) ELSE encode($1) END", BOTH),
    Rule("postgres_bytea", 1, "$1::BLOB", BOTH),
    Rule("encode convert_from convert_to", 2, with_constant(2, _convert_bytes), BOTH),
    Rule("decode", takes(TEXT, TEXT), with_constant(2, _convert_bytes), BOTH),
    Rule("||", takes_pair(BLOB, UNKNOWN), "$1::BLOB || $2::BLOB"),
    Rule("length", takes(BLOB), "octet_length($1)", BOTH),
    Rule("octet_length", takes(VARCHAR | UNKNOWN), "strlen($1)"),
    Rule("sha256", takes(BLOB | UNTYPED), "unhex(sha256($1::BLOB))"),
)  # fmt: skip
_TIME_RULES: Final[tuple[Rule, ...]] = (
    Rule("::TIMESTAMP ::TIMESTAMPTZ ::TIME", None, _round_time),
    Rule(_READING_TIMES, None, replace_relative_times),
    Rule(_READING_TIMES, None, respell_constants),
    Rule(_READING_TIMES, None, _read_time_literals),
    Rule(f"{_TIME_CASTS} ::TIME", takes(VARCHAR), _cast_text_to_time),
    Rule("::TIME", takes(TIMESTAMPTZ), "$1::TIMESTAMP::TIME", BOTH),
    Rule("::VARCHAR", takes(INTERVAL),
        r"""regexp_replace(regexp_replace(replace($0, 'month', 'mon'), '-1 [a-z]+', '\0s', 'g'),
        '(-\d+ [a-z]+ )(\d)', '\1+\2', 'g')"""),
    Rule("-", takes(DATE | TIMESTAMP | TIMESTAMPTZ, UNKNOWN),
        lambda call: f"again($1 - again($2::{call.types[0].name}))" if call.read_text(call.operands[1]) else None),
    Rule("-", takes(TIME, UNKNOWN), _subtract_time_text),
    Rule("make_interval", None, _make_interval, BOTH),
    Rule("-", takes(TIME, TIME), "to_microseconds(date_diff('microsecond', $2, $1))", BOTH),
    Rule("date_trunc", takes(ANY, DATE), "again(date_trunc($1, $2::TIMESTAMPTZ))"),
    Rule("date_trunc", 2, _truncate_era),
    Rule("date_trunc", 3, with_constant(1, _truncate_in_zone), BOTH),
    Rule("quantile_cont", 1, _interpolate_intervals),
    Rule("sum", takes(INTERVAL), _sum_intervals),
    Rule("make_date", 3, "make_date($1 + ($1 < 0)::INT, $2, $3)"),
    Rule("statement_timestamp", 0, "now()", BOTH),
)  # fmt: skip
_ARRAY_RULES: Final[tuple[Rule, ...]] = (
    Rule("ARRAY_EXTRACT ARRAY_SLICE", takes(JSON, ANY, rest=ANY) | takes(VARCHAR, UNKNOWN),
        reject("JSON has no subscripts here. Use -> or ->>.")),
    Rule("::LIST", 1, _cast_listed_elements),
    Rule("::LIST", takes(lists_of("DOUBLE", "FLOAT")), _round_listed_elements),
    Rule("::LIST ::ARRAY", takes(arrays_of("DOUBLE", "FLOAT")), convert_doubles),
    Rule("::LIST", takes(named("VARCHAR[]")), _cast_texts_to_times),
    Rule("::LIST ::ARRAY", takes(ARRAYS), _cast_elements),
    Rule("::LIST", takes(_NESTED_LISTS), _cast_subarrays),
    Rule("ARRAY_EXTRACT", takes(ARRAYS, ANY),
        lambda call: None if get_integer(call.operands[1]) else "($1)[greatest($2, 0)]"),
    Rule("ARRAY_SLICE", takes(ARRAYS, ANY, ANY), slice_array),
    Rule("::VARCHAR", takes(arrays_of("STRUCT", "MAP")), _print_structs),
    Rule("::VARCHAR", takes(ARRAYS), _print_array),
    Rule("array_to_string", takes(ARRAYS, ANY, rest=ANY), _join_array),
    Rule("array_length", 2, "nullif($0, 0)"),
    Rule("cardinality", takes(ARRAYS), "len($1)"),
    Rule("array_remove", 2, "list_filter($1, lambda _kept: _kept IS DISTINCT FROM $2)", BOTH),
    Rule("|| array_cat", takes_pair(ARRAYS, ARRAYS | NULL_TYPE),
        "CASE WHEN coalesce($1, $2) IS NOT NULL THEN list_concat($1, $2) END"),
    Rule("||", takes_pair(ARRAYS, UNKNOWN),
        reject("Add a cast to the text beside an array, or write ARRAY[x].")),
    Rule("||", takes(ARRAYS, SCALARS), "list_append($1, $2)"),
    Rule("||", takes(SCALARS, ARRAYS), "list_prepend($1, $2)"),
    Rule("@>", takes(ARRAYS, ARRAYS), "$1 @> $2 AND ($1 IS NULL OR list_count($2) = len($2))"),
    Rule("<@", takes(ARRAYS, ARRAYS), "again($2 @> $1)"),
)  # fmt: skip
_JSON_RULES: Final[tuple[Rule, ...]] = (
    Rule("to_json", takes(TIMESTAMPS),
        r"to_json(regexp_replace(replace($1::VARCHAR, ' ', 'T'), '[-+]\d\d$', '\0:00'))"),
    Rule("to_json array_to_json", takes(named("VARCHAR", "VARCHAR[]")), _nest_document),
    Rule("::VARCHAR", takes(JSON), _print_jsonb),
    Rule("~nested_json", takes(BLOB), """CASE WHEN $1 IS NOT NULL
        THEN coalesce(to_json(try(decode($1))), json_object('base64', base64($1))) END"""),
    Rule("~nested_json", takes(ARRAYS),
        lambda call: _spell_array(call, _map_elements(call, _NESTED_JSON.format("{0}")))),
    Rule("~nested_json", takes(named("STRUCT")), lambda call: _convert_row(call, _NESTED_JSON)),
    Rule("~nested_json", takes(named("MAP")), _convert_map),
    Rule("~nested_json", 1, "again(to_json($1))"),
    Rule("to_json", takes(INTERVAL), "to_json(again($1::VARCHAR))"),
    Rule("to_json", takes(FLOATS),
        "CASE WHEN isfinite($1) THEN again($1::VARCHAR)::JSON ELSE to_json(again($1::VARCHAR)) END"),
    Rule("to_json", takes(BLOB), r"to_json('\x' || lower(hex($1)))"),
    Rule("to_json array_to_json", takes(ARRAYS),
        lambda call: _spell_array(call, _map_elements(call, "again(to_json({0}))"))),
    Rule("to_json", takes(DECIMAL), _convert_decimal),
    Rule("to_json", takes(JSON), lambda call: "$1" if has_long_decimal(call) else None),
    Rule("to_json row_to_json", takes(_ROWS), _convert_row),
    Rule("json_object", takes(ARRAYS, rest=ANY), reject("json_object() takes no arrays. Use json_build_object().")),
    Rule("json_object json_array", None, _build_json),
    Rule("LAMBDA ->>", takes(JSON | UNKNOWN, VARCHAR | UNKNOWN), _extract_json),
    Rule("LAMBDA ->>", takes(JSON, SMALLINT | INTEGER | BIGINT), _index_json),
    Rule("LAMBDA", 2, lambda call: "json_extract($1, $2)" if call.node["syntax_type"] == "SINGLE_ARROW" else None),
    Rule("json_extract_path json_extract_path_text", takes(ANY, TEXT, rest=TEXT), _extract_json),
    Rule("json_group_object", 2, _collect_members),
    Rule("::SMALLINT ::INTEGER ::BIGINT", takes(JSON), lambda call: f"$1::VARCHAR::DECIMAL(38, 0){call.name}"),
    Rule("json_typeof", 1, """CASE json_type($1) WHEN 'VARCHAR' THEN 'string'
        ELSE lower(regexp_replace(json_type($1), '.*INT|DOUBLE', 'number')) END""", BOTH),
    Rule("nullif", takes(JSON, ANY), guard("$2::VARCHAR <> 'null'", "JSON values cannot be compared. Use ->>.")),
    Rule("json_object_keys", 1, "unnest(json_keys($1))", BOTH),
    Rule("json_extract json_extract_string", takes(JSON, ANY), list_elements),
    Rule("json_array_elements", 1, "unnest(again(json_extract($1, '$[*]')))", BOTH),
    Rule("json_array_elements_text", 1, "unnest(again(json_extract_string($1, '$[*]')))", BOTH),
    Rule(f"|| @> <@ greatest least SUBQUERY {COMPARISONS}", _ONLY_DOCUMENTS, reject(
        "JSON values cannot be compared or joined. Use ->>, @> or json_merge_patch().")),
)  # fmt: skip
RULES: Final = (*_TEXT_RULES, *_TIME_RULES, *_ARRAY_RULES, *_JSON_RULES)
