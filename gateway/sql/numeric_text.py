"""Keeps DuckDB from rounding text that meets a number.

DuckDB converts such text to the number's type, so that 7 equals '6.5'. In a comparison or in arithmetic, the text gets
a cast that keeps its fraction. Anywhere else, a literal or parameter that would be rounded is rejected.
"""

import re
from collections.abc import Iterator, Mapping
from copy import deepcopy
from decimal import Decimal
from functools import partial
from typing import Final

from store.errors import InvalidQueryError
from store.model.fields import AttributeType

from .bindings import Column
from .bound_plan import read_marked_types
from .constant_times import get_arguments, get_cast_type, read_text
from .draft import Draft
from .expressions import (
    get_function,
    is_aggregate,
    list_alike,
    make_call,
    make_case,
    make_cast,
    make_integer,
    make_reference,
    make_string,
    wrap,
)
from .fields.uses import INEQUALITY, iter_values
from .hidden_columns import find_parent, hide_columns, nest_source
from .number_texts import DECIMAL_DIGITS_MAX, count_digits
from .syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk

_TEXT: Final = "VARCHAR"
_EXACT: Final = re.compile(r"U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|DECIMAL")
_OPERATORS: Final = frozenset(("+", "-", "*", "/", "//", "%"))
_KINDS: Final = {AttributeType.LONG: "BIGINT", AttributeType.STRING: _TEXT, AttributeType.JSON: _TEXT}
_LITERALS: Final = {"INTEGER": "BIGINT", "NUMERIC": "DECIMAL", "STRING": _TEXT}
_PARAMETERS: Final[Mapping[type, str]] = {int: "BIGINT", Decimal: "DECIMAL", float: "DOUBLE", str: _TEXT}
_LONG_DIGITS: Final = 20
_WIDE: Final = f"DECIMAL({DECIMAL_DIGITS_MAX}, {DECIMAL_DIGITS_MAX - _LONG_DIGITS})"
_SUBSCRIPTS: Final = frozenset(("ARRAY_EXTRACT", "ARRAY_SLICE", "STRUCT_EXTRACT"))
_FRACTION: Final = re.compile(r"(\.|[eE]-)[0-9]")


def keep_fractions(draft: Draft) -> bool:
    candidates = [(one, own) for one in draft.binding.expressions if (own := _list_operands(one))]
    uses = [(own, texts) for use, own in candidates if (texts := [one for one in own if _may_round(one, use, draft)])]
    types = {id(one): _get_known_type(one, draft) for own, _ in uses for one in own}
    uses = [use for use in uses if _may_meet_number(*use, types)]
    casts = {id(one): kind for use in uses for one, kind in _iter_casts(*use, types, draft)}
    types |= draft.find_types([one for own, _ in uses for one in own if not types[id(one)]], casts)
    changes = [change for use in uses for change in _iter_casts(*use, types, draft)]
    # `nullif` must still return its text, which DuckDB converts to the type of the other argument.
    partners = {id(own[0]): own[-1] for use, own in candidates if get_function(use) == "nullif"}
    changed = {id(one) for one, _ in changes}
    for operand, kind in changes:
        # Repeating an operand that contains another one would double the statement at each level.
        is_nested = sum(id(one) in changed for one in walk(operand)) > 1
        is_plain = is_nested or id(operand) in partners or _read_fraction(operand, draft)
        wrap(partners.get(id(operand), operand), partial(make_cast if is_plain else _make_number, type_name=kind))
    return bool(changes)


def keep_joined_fractions(draft: Draft) -> bool:
    """Make USING and NATURAL also compare the fractions of text and a number, in a hidden column of each side."""
    binding = draft.binding
    pairs = [
        (join.node, [*map(_find_supplier, pair)])
        for query in binding.queries
        for join in query.joins
        for pair in zip(join.partners, join.using, strict=True)
        if any(_may_be_text(one, draft) for one in iter_values(pair, binding))
    ]
    pairs = [(join, pair) for join, pair in pairs if all(one.source for one in pair)]
    types, is_changed = _find_column_types([one for _, pair in pairs for one in pair], draft), False
    for number, (join, pair) in enumerate(pairs):
        text, other = sorted(pair, key=lambda one: types[one] != _TEXT)
        if not (text.source and other.source and types[text] == _TEXT and _EXACT.fullmatch(types[other])):
            continue
        name, is_changed = f"(fraction {number})", True
        if not hide_columns([name], [text.source, other.source], binding):
            nest_source(text.source)["where_clause"] = _make_whole_check(text.name)
            continue
        nest_source(text.source, _make_fraction(text.name) | {"alias": name})
        nest_source(other.source, _make_fraction(other.name) | {"alias": name})
        if "using_columns" in join:
            join["using_columns"] = [name, *get_strings(join, "using_columns")]
    return is_changed


def reject_rounded_text(draft: Draft) -> bool:
    """Raise InvalidQueryError if DuckDB would still round a literal or parameter that has no cast."""
    constants = ((id(one), read_text(one, draft.inputs)) for one in draft.binding.expressions)
    if not (found := {number: text for number, text in constants if text and _count_scale(text)}):
        return False
    nodes = [*walk(draft.tree)]
    safe = {id(get_node(one, "child")) for one in nodes if one.get("class") == "CAST"} & found.keys()
    texts = (own for own in map(list_alike, draft.binding.expressions) if not found.keys().isdisjoint(map(id, own)))
    kept = {id(one) for own in texts if {_get_known_type(each, draft) for each in own} == {_TEXT} for one in own}
    if found.keys() <= safe | kept:
        return False
    # A plan has only the results of these.
    rounded = [found.get(id(one.get(name))) for one in nodes for name in ("limit", "offset")]
    series = [one for one in nodes if get_function(one) in {"range", "generate_series"}]
    rounded += [found.get(id(one)) for call in series for one in get_arguments(call)]
    for node in walk(draft.fetch_plan(dict.fromkeys(safe, "true"))):
        kind = get_node(node, "return_type")
        kind = get_node(get_node(kind, "type_info"), "child_type") or kind
        if node.get("type") == "OPERATOR_CAST" and _EXACT.fullmatch(get_text(kind, "id")):
            text = get_node(get_nodes(node, "children")[0], "value").get("value")
            scale = int(get_text(get_node(kind, "type_info"), "scale") or 0)
            rounded += [text] if isinstance(text, str) and _count_scale(text) > scale else []
    for text in filter(None, rounded):
        suffix = "[]" if "[" in text else ""
        raise InvalidQueryError(
            f"The text {text!r} would be rounded to fit the type of its context. Pass a number instead of text, or"
            f" write CAST({text!r} AS DOUBLE{suffix}) to keep the fraction, or"
            f" CAST({text!r} AS BIGINT{suffix}) to round it."
        )
    return False


def _make_try_cast(operand: Json, type_name: str) -> Json:
    return make_cast(operand, type_name) | {"try_cast": True}


def _make_coalesce(*operands: Json) -> Json:
    return {"class": "OPERATOR", "type": "OPERATOR_COALESCE", "children": [*operands]}


def _make_number(text: Json, type_name: str) -> Json:
    """Convert text to a number. Only the integer types accept '0x10' and '0b11'."""
    return _make_coalesce(_make_try_cast(text, type_name), make_cast(make_cast(deepcopy(text), "BIGINT"), type_name))


def _make_fraction(column: str) -> Json:
    """Return the fraction of a column's number, or 0 for text such as '0x10'."""
    fraction = make_call("mod", _make_try_cast(make_reference(column), _WIDE), make_integer(1))
    return _make_coalesce(fraction, make_integer(0))


def _make_whole_check(column: str) -> Json:
    message = f"The join could round the text in {column!r} to match a number. Compare the two columns with ON instead."
    return make_case(_make_fraction(column), make_call("error", make_string(message)), make_integer(1))


def _find_supplier(column: Column) -> Column:
    """Return the column in FROM that has all values of a merged one, if there is one."""
    while column.merged and len(column.inputs) == 1:
        column = column.inputs[0]
    return column


def _find_column_types(columns: list[Column], draft: Draft) -> dict[Column, str]:
    """Return the types of columns in FROM. Those that are computed get a temporary reference, which a plan can mark."""
    types = {one: _get_stored_type(one.list_origins()) for one in columns}
    sources = {one: one.source for one in columns if one.source and not types[one]}
    parents = {one: find_parent(one) for one in sources.values()}
    references = {one: make_reference(one.name) for one in sources}
    for column, source in sources.items():
        nest_source(source)["where_clause"] = {
            "class": "OPERATOR",
            "type": "OPERATOR_IS_NULL",
            "children": [references[column]],
        }
    marks = {id(one): f"~column {number}" for number, one in enumerate(references.values())}
    found = read_marked_types(draft.fetch_plan(marks)) if marks else {}
    for source, (parent, key) in parents.items():
        parent[key] = source.node
    return types | {column: found.get(marks[id(one)], "") for column, one in references.items()}


def _list_operands(use: Json) -> list[Json]:
    if get_function(use) in _OPERATORS:
        return get_arguments(use)
    return list_alike(use) if get_text(use, "type").startswith("COMPARE_") or get_function(use) == "nullif" else []


def _may_round(operand: Json, use: Json, draft: Draft) -> bool:
    """Return whether an operand may be text with a fraction, in a place where that is read as a number."""
    if operand["class"] in {"CONSTANT", "PARAMETER"} or get_function(use) in _OPERATORS:
        return _read_fraction(operand, draft) is not None
    values = [*iter_values([operand], draft.binding)]
    if INEQUALITY.match(get_text(use, "type")):
        # DuckDB rejects other text here.
        is_json = any(not isinstance(one, Column) and ("lhs" in one or "json" in get_function(one)) for one in values)
        return is_json or bool(draft.find_quoted_numbers([operand]))
    return any(_may_be_text(one, draft) for one in values)


def _may_be_text(value: Json | Column, draft: Draft) -> bool:
    if isinstance(value, Column):
        if value.stored is None:
            return bool(value.name) and not value.inputs and value.expression is None
        return value.stored.kind is not None and value.stored.kind.is_text
    if value.get("type") in _SUBSCRIPTS or id(value) in draft.binding.receivers:
        return True
    is_call = get_function(value) not in {"", *_OPERATORS} and not is_aggregate(value)
    if not (is_call or "lhs" in value or get_cast_type(value) in {_TEXT, "TEXT", "STRING", "JSON"}):
        return _read_fraction(value, draft) is not None
    if any(_FRACTION.search(read_text(one, draft.inputs) or "") for one in walk(value) if "class" in one):
        return True
    inputs = draft.binding.list_inputs(value)
    return any((one.stored and one.stored.kind is None) or _may_be_text(one, draft) for one in inputs)


def _may_meet_number(operands: list[Json], texts: list[Json], types: Mapping[int, str]) -> bool:
    return any(types[id(one)] != _TEXT and (len(texts) > 1 or one is not texts[0]) for one in operands)


def _get_known_type(operand: Json, draft: Draft) -> str:
    """Return the type of a constant or a column, or an empty string if it takes a plan to know."""
    if operand["class"] == "CONSTANT":
        return _LITERALS.get(draft.inputs.read_literal(operand)[0], "NULL")
    if operand["class"] == "PARAMETER":
        return _PARAMETERS.get(type(draft.inputs.parameters.get(get_text(operand, "identifier"))), "NULL")
    return _get_stored_type(draft.binding.list_origins(operand))


def _get_stored_type(origins: list[Column]) -> str:
    kinds = {one.stored and one.stored.kind for one in origins}
    return _KINDS.get(kind, kind.name) if len(kinds) == 1 and (kind := kinds.pop()) else ""


def _iter_casts(
    operands: list[Json], texts: list[Json], types: Mapping[int, str], draft: Draft
) -> Iterator[tuple[Json, str]]:
    kinds = {types[id(one)] for one in operands}
    if "DOUBLE" not in kinds and not any(map(_EXACT.fullmatch, kinds)):
        return
    constants = [
        str(draft.inputs.parameters.get(get_text(one, "identifier"), draft.inputs.read_literal(one)[1]))
        for one in operands
    ]
    numbers = [*constants, *(one.longest or "" for one in draft.find_quoted_numbers(texts))]
    digits = [*map(count_digits, numbers)]
    spare = DECIMAL_DIGITS_MAX - max([_LONG_DIGITS, *(whole + 2 for whole, _ in digits)])
    wide_scale = max([0, spare, *(scale for _, scale in digits)])
    for one in texts:
        text = _read_fraction(one, draft)
        whole, scale = (max(DECIMAL_DIGITS_MAX - wide_scale, 1), wide_scale) if text is None else count_digits(text)
        if types[id(one)] == _TEXT:
            is_double = "DOUBLE" in kinds or whole + scale > DECIMAL_DIGITS_MAX or "e" in (text or "").lower()
            yield one, "DOUBLE" if is_double else f"DECIMAL({whole + scale}, {scale})"


def _count_scale(text: str) -> int:
    """Return the most digits after the point in a number or a list of numbers."""
    return max(count_digits(one.strip('" '))[1] for one in (text[1:-1].split(",") if text[:1] == "[" else [text]))


def _read_fraction(expression: Json, draft: Draft) -> str | None:
    return text if (text := read_text(expression, draft.inputs)) and count_digits(text)[1] else None
