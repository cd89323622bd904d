"""Rules for the paths, keys and containment of JSON. `rewriting.py` introduces the functions that start with `~`.

An operand that a lambda needs is passed to it in a struct, because DuckDB allows no subquery in a lambda.
"""

import re
from typing import Final

from .rule_actions import guard
from .rules import Call, Rule

CONTAINMENT_DEPTH_MAX: Final = 6
"""The levels of objects and arrays that containment compares. SQL has no recursion here, so each level is spelled."""
_DOCUMENT: Final = "(JSON|VARCHAR|BLOB)"
_UNTYPED: Final = "(UNKNOWN|NULL)"
_CONTAINERS: Final = "('OBJECT', 'ARRAY')"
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


def _escape_key(key: str) -> str:
    """Return SQL for the step of a JSON pointer (RFC 6901) that reads a key."""
    return f"'/' || replace(replace({key}, '~', '~0'), '/', '~1')"


def _follow_path(call: Call) -> str:
    """Convert an array of keys to a pointer. Only the document shows whether `-1` is a key or the last element."""
    is_index = r"regexp_full_match(_step, '\s*[-+]?\d{1,18}') AND json_type(_given['document'], _pointer) = 'ARRAY'"
    start = "if(_step::BIGINT < 0, json_array_length(_given['document'], _pointer)::BIGINT, 0)"
    step = f"CASE WHEN {is_index} THEN '/' || ({start} + _step::BIGINT) ELSE {_escape_key('_step')} END"
    pointer = f"list_reduce(_given['steps'], lambda _pointer, _step: _pointer || {step}, '')"
    read = "json_extract_string" if call.name.endswith("text") else "json_extract"
    return f"{read}($1, list_transform([{{document: $1::JSON, steps: $2::VARCHAR[]}}], lambda _given: {pointer})[1])"


def _compare_scalars(whole: str, part: str) -> str:
    """Compare integers by their digits, and other numbers as doubles. `json_extract` has normalized the escapes."""
    are_numbers = f"json_type({whole}) IN {_NUMBERS} AND json_type({part}) IN {_NUMBERS}"
    has_fraction = f"regexp_matches({whole}::VARCHAR || {part}::VARCHAR, '[.eE]|-0')"
    return f"""CASE WHEN {are_numbers} AND {has_fraction} THEN {whole}::DOUBLE = {part}::DOUBLE
        ELSE {whole}::VARCHAR = {part}::VARCHAR END"""


def _test_containment(whole: str, part: str, levels: int) -> str:
    """Return SQL for whether each member of `part` is contained in the same key, or in any element, of `whole`."""
    if levels == 0:
        has_members = f"{part}::VARCHAR NOT IN ('[]', '{{}}')"
        members_match = guard(has_members, _TOO_DEEP, "true")
    else:
        member, candidate = f"_member{levels}", f"_candidate{levels}"
        members = f"""CASE json_type({part}) WHEN 'OBJECT'
            THEN list_transform(json_keys({part}), lambda _name: {{
                part: json_extract({part}, {_escape_key("_name")}),
                candidates: [json_extract({whole}, {_escape_key("_name")})]}})
            ELSE list_transform(json_extract({part}, '$[*]'), lambda _item: {{
                part: _item, candidates: json_extract({whole}, '$[*]')}}) END"""
        matches = _test_containment(candidate, f"({member}['part'])", levels - 1)
        is_found = f"list_contains(list_transform({member}['candidates'], lambda {candidate}: {matches}), true)"
        members_match = f"NOT list_contains(list_transform({members}, lambda {member}: {is_found}), false)"
    return f"""CASE WHEN json_type({part}) NOT IN {_CONTAINERS} THEN {_compare_scalars(whole, part)}
        WHEN json_type({whole}) = json_type({part}) THEN {members_match} ELSE false END"""


def _count_levels(call: Call, operand_index: int) -> int:
    """Return how many levels of an operand can have members, which is known for a constant."""
    operand = call.operands[operand_index]
    if call.rewriter.types.get_call_name(operand) == "::JSON":
        (operand,) = call.rewriter.types.calls[id(operand)][2]
    if (text := call.read_text(operand)) is None:
        return CONTAINMENT_DEPTH_MAX
    depth, deepest = 0, 1
    for mark in re.findall(r"[][{}]", re.sub(r'(?s)"(?>[^"\\]|\\.)*+"?', "", text)):
        depth += 1 if mark in "[{" else -1
        deepest = max(deepest, depth)
    return min(deepest, CONTAINMENT_DEPTH_MAX)


def _contain(call: Call) -> str:
    whole, part = ("$1", "$2") if call.name == "@>" else ("$2", "$1")
    given = f"{{whole: json_extract({whole}::JSON, '$'), part: json_extract({part}::JSON, '$')}}"
    # Only at the top does an array contain a scalar.
    is_element = f"json_type(_given['whole']) = 'ARRAY' AND json_type(_given['part']) NOT IN {_CONTAINERS}"
    pair = f"{{whole: _given['whole'], part: if({is_element}, json_array(_given['part']), _given['part'])}}"
    levels = min(_count_levels(call, 0), _count_levels(call, 1))
    test = _test_containment("(_pair['whole'])", "(_pair['part'])", levels)
    result = f"CASE WHEN _pair['whole'] IS NOT NULL AND _pair['part'] IS NOT NULL THEN {test} END"
    return f"list_transform(list_transform([{given}], lambda _given: {pair}), lambda _pair: {result})[1]"


RULES: Final = (
    Rule("~json_extract_path ~json_extract_path_text", 2, _follow_path),
    Rule("@> <@", f"{_DOCUMENT} ({_DOCUMENT}|{_UNTYPED})|{_UNTYPED} {_DOCUMENT}", _contain),
    Rule("@> <@", rf"STRUCT\[\] (JSON|{_UNTYPED})", lambda call: f"again(again($1::VARCHAR)::JSON {call.name} $2)"),
    Rule("~has_key", 2, f"list_contains({_STRINGS}, $2::VARCHAR)"),
    Rule("~has_any_key", 2, f"list_has_any({_STRINGS}, $2::VARCHAR[])"),
    Rule("~has_all_keys", 2, f"list_has_all({_STRINGS}, $2::VARCHAR[])"),
    Rule("~jsonb_object_keys", 1, _SORTED_KEYS),
    Rule("jsonb_object_keys", 1, f"unnest({_SORTED_KEYS})"),
)
