"""Rules for the paths, keys and containment of JSON. `rewriting.py` introduces the functions that start with `~`.

An operand that a lambda needs is passed to it in a list, because DuckDB allows no subquery in a lambda.
"""

import json
import re
from typing import Final, cast

from ...syntax.constant_times import get_cast_type
from ...syntax.syntax_tree import Json, get_node
from .json_decimals import read_part
from .rule_actions import flatten_texts, guard
from .rules import Call, Rule
from .signatures import BLOB, JSON, UNTYPED, VARCHAR, named, takes, takes_pair

CONTAINMENT_DEPTH_MAX: Final = 16
"""The levels of objects and arrays that containment compares."""
MEMBERS_MAX: Final = 16
"""The members of a constant object that each get a comparison of their own."""
_PLAIN_KEY: Final = re.compile(r"[\w .-]+")
_DOCUMENT: Final = JSON | VARCHAR | BLOB
_NUMBERS: Final = "('BIGINT', 'UBIGINT', 'DOUBLE')"
_TOO_DEEP: Final = (
    f"@> and <@ compare at most {CONTAINMENT_DEPTH_MAX} levels of JSON. Select the inner parts with #> first."
)
_STRINGS: Final = """list_transform([$1::JSON], lambda _document: CASE json_type(_document)
    WHEN 'OBJECT' THEN json_keys(_document)
    WHEN 'ARRAY' THEN list_transform(
        list_filter(json_extract(_document, '$[*]'), lambda _item: json_type(_item) = 'VARCHAR'),
        lambda _item: json_extract_string(_item, '$'))
    WHEN 'VARCHAR' THEN [json_extract_string(_document, '$')]
    ELSE CASE WHEN _document IS NOT NULL THEN [] END END)[1]"""
"""The strings in which `?` searches: an object's keys, an array's strings, or the document itself."""
_SORTED_KEYS: Final = guard(
    "json_type($1::JSON) <> 'OBJECT'",
    "jsonb_object_keys() takes only objects. Filter by jsonb_typeof(x) = 'object' in a subquery.",
    """list_transform(
        list_sort(list_transform(list_distinct(json_keys($1::JSON)), lambda _name: {size: strlen(_name), name: _name})),
        lambda _entry: _entry['name'])""",
)
"""`jsonb` stores each key once, and shorter keys first."""
_KEYS: Final = guard(
    "json_type($1::JSON) <> 'OBJECT'",
    "json_object_keys() takes only objects. Filter by json_typeof(x) = 'object' in a subquery.",
    "json_keys($1::JSON)",
)


def _escape_key(key: str) -> str:
    """Return SQL for the step of a JSON pointer (RFC 6901) that reads a key."""
    return f"'/' || replace(replace({key}, '~', '~0'), '/', '~1')"


def _follow_path(call: Call) -> str:
    """Convert an array of keys to a pointer. Only the document shows whether `-1` is a key or the last element."""
    is_index = r"regexp_full_match(_step, '\s*[-+]?\d{1,18}') AND json_type(_given['document'], _pointer) = 'ARRAY'"
    start = "if(_step::BIGINT < 0, json_array_length(_given['document'], _pointer)::BIGINT, 0)"
    step = f"CASE WHEN {is_index} THEN '/' || ({start} + _step::BIGINT) ELSE {_escape_key('_step')} END"
    pointer = f"list_reduce(_given['steps'], lambda _pointer, _step: _pointer || {step}, '')"
    path = f"list_transform([{{document: $1::JSON, steps: $2::VARCHAR[]}}], lambda _given: {pointer})[1]"
    return read_part(call, path, is_text=call.name.endswith("text"))


def _compare_scalars(whole: str, part: str) -> str:
    """Compare integers by their digits, and other numbers as doubles. `json_extract` has normalized the escapes."""
    are_numbers = f"json_type({whole}) IN {_NUMBERS} AND json_type({part}) IN {_NUMBERS}"
    has_fraction = f"regexp_matches({whole}::VARCHAR || {part}::VARCHAR, '[.eE]|-0')"
    return f"""CASE WHEN {are_numbers} AND {has_fraction} THEN {whole}::DOUBLE = {part}::DOUBLE
        ELSE {whole}::VARCHAR = {part}::VARCHAR END"""


def _make_term(mark: str, whole: str = "NULL", part: str = "NULL") -> str:
    return f"{{mark: {mark}, whole: {whole}::JSON, part: {part}::JSON}}"


def _expand_term() -> str:
    """Return SQL for the list of terms that replaces `_term`. See `_test_containment`."""
    whole, part = "(_term['whole'])", "(_term['part'])"

    def enclose(brackets: str, items: str, term: str) -> str:
        opening, closing = (_make_term(f"'{bracket}'") for bracket in brackets)
        return f"list_concat([{opening}], list_transform({items}, lambda _item: {term}), [{closing}])"

    members = (f"json_extract({document}, {_escape_key('_item')})" for document in (whole, part))
    all_keys = enclose("()", f"json_keys({part})", _make_term("'c'", *members))
    all_elements = enclose("()", f"json_extract({part}, '$[*]')", _make_term("'e'", whole, "_item"))
    any_element = enclose("<>", f"json_extract({whole}, '$[*]')", _make_term("'c'", "_item", part))
    verdict = _make_term(f"if({_compare_scalars(whole, part)}, 'T', 'F')")
    return f"""CASE WHEN _term['mark'] = 'e' THEN {any_element}
        WHEN _term['mark'] <> 'c' THEN [_term]
        WHEN {part} ^@ '{{' AND {whole} ^@ '{{' THEN {all_keys}
        WHEN {part} ^@ '[' AND {whole} ^@ '[' THEN {all_elements}
        ELSE [{verdict}] END"""


def _test_containment(whole: str, part: str) -> str:
    """Expand containment level by level into a formula, and then evaluate that.

    An expression cannot recurse, and DuckDB needs exponential time and memory for nested lambdas. The formula is a list
    of terms with these marks:

    - `c`: `whole` contains `part`, and `e`: an element of `whole` contains `part`. Each round expands these.
    - `T` and `F` are results. `(…)` is true if all terms inside are, and `<…>` if any is.
    """
    # Only at the top does an array contain a scalar.
    mark = f"if({whole} ^@ '[' AND left({part}, 1) NOT IN ('[', '{{'), 'e', 'c')"
    levels = f"least(length(regexp_replace({part}, '[^[{{]+', '', 'g')), {CONTAINMENT_DEPTH_MAX})"
    expansion = f"flatten(list_transform(_terms, lambda _term: {_expand_term()}))"
    first = _make_term(mark, whole, part)
    terms = f"list_reduce(range(2 * {levels} + 2), lambda _terms, _round: {expansion}, [{first}])"
    formula = f"list_aggregate(list_transform({terms}, lambda _term: _term['mark']), 'string_agg', '')"

    step = r"regexp_replace(_formula, '\(T*\)|<[TF]*T[TF]*>', 'T', 'g')"
    step = rf"regexp_replace({step}, '<F*>|\([TF]*F[TF]*\)', 'F', 'g')"
    value = f"list_reduce(range(2 * {levels} + 1), lambda _formula, _round: {step}, {formula})"
    result = guard("length(_value) > 1", _TOO_DEEP, "_value = 'T'")
    return f"list_transform([{value}], lambda _value: {result})[1]"


def _list_members(call: Call, operand: Json) -> list[tuple[str, object]]:
    """Return a constant object and its nested members with their pointers, or nothing unless it is small and plain."""
    if get_cast_type(operand) == "JSON":
        operand = get_node(operand, "child")
    try:
        constant: object = json.loads(call.read_text(operand) or "", object_pairs_hook=lambda pairs: dict(pairs[::-1]))
    except ValueError, RecursionError:
        return []
    members: list[tuple[str, object]] = [("", constant)] if isinstance(constant, dict) else []
    for pointer, value in members:
        if isinstance(value, dict):
            inner = cast("Json", value)
            if len(members) + len(inner) > MEMBERS_MAX or not all(map(_PLAIN_KEY.fullmatch, inner)):
                return []
            members += [(f"{pointer}/{key}", member) for key, member in inner.items()]
    return members


def _contain(call: Call) -> str:
    """Translate `@>` and `<@`. The usual filter, a constant object, is compared by member, which is much faster."""
    whole_number, part_number = (1, 2) if call.name == "@>" else (2, 1)
    tests: list[str] = []
    for pointer, value in _list_members(call, call.operands[part_number - 1]):
        whole, part = (f"json_extract(${number}::JSON, '{pointer or '$'}')" for number in (whole_number, part_number))
        if isinstance(value, dict):
            tests.append(f"{whole} ^@ '{{'")
        elif isinstance(value, list):
            tests.append(_test_containment(whole, part))
        else:
            tests.append(_compare_scalars(whole, part))
    if not tests:
        whole, part = (f"json_extract(${number}::JSON, '$')" for number in (whole_number, part_number))
        tests.append(_test_containment(whole, part))
    return f"CASE WHEN $1::JSON IS NOT NULL AND $2::JSON IS NOT NULL THEN coalesce({' AND '.join(tests)}, false) END"


RULES: Final = (
    Rule("~json_extract_path ~json_extract_path_text", 2, _follow_path),
    Rule("@> <@", takes_pair(_DOCUMENT, _DOCUMENT | UNTYPED), _contain),
    Rule(
        "@> <@",
        takes(named("STRUCT[]"), JSON | UNTYPED),
        lambda call: f"again(again($1::VARCHAR)::JSON {call.name} $2)",
    ),
    # For a null key, DuckDB gives false instead of null if the list is empty.
    Rule("~has_key", 2, f"list_contains({_STRINGS} || [NULL::VARCHAR], $2::VARCHAR)"),
    Rule("~has_any_key", 2, lambda call: f"list_has_any({_STRINGS}, {flatten_texts(call, 2)})"),
    Rule("~has_all_keys", 2, lambda call: f"list_has_all({_STRINGS}, {flatten_texts(call, 2)})"),
    Rule("~json_object_keys", 1, _KEYS),
    Rule("~jsonb_object_keys", 1, _SORTED_KEYS),
    Rule("jsonb_object_keys", 1, f"unnest({_SORTED_KEYS})"),
)
