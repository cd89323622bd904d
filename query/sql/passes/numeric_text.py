"""Keeps DuckDB from rounding text that meets a number.

DuckDB converts such text to the number's type, so that 7 equals '6.5'. In a comparison or in arithmetic, the text gets
a cast that keeps its fraction. Anywhere else, a literal or parameter that would be rounded is rejected.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from decimal import Decimal
from functools import partial
from typing import Final

from store.errors import InvalidQueryError
from store.model.fields import AttributeType

from ...number_texts import DECIMAL_DIGITS_MAX, count_digits
from ..analysis.lineage import SUBSCRIPTS, iter_values
from ..analysis.types import parse_type
from ..binding.bindings import Column, Join, Source
from ..binding.bound_plan import read_marked_types
from ..sources.fields.uses import INEQUALITY
from ..syntax.constant_times import get_arguments, get_cast_type, read_text
from ..syntax.expressions import (
    NULL,
    get_function,
    is_aggregate,
    list_alike,
    make_call,
    make_case,
    make_cast,
    make_integer,
    make_reference,
    make_string,
    replace_node,
    wrap,
)
from ..syntax.syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk
from .draft import Draft
from .hidden_columns import find_parent, hide_columns, nest_source

_TEXT: Final = "VARCHAR"
_EXACT: Final = re.compile(r"U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|DECIMAL")
_OPERATORS: Final = frozenset(("+", "-", "*", "/", "//", "%"))
_KINDS: Final = {AttributeType.LONG: "BIGINT", AttributeType.STRING: _TEXT, AttributeType.JSON: _TEXT}
_LITERALS: Final = {"INTEGER": "BIGINT", "NUMERIC": "DECIMAL", "STRING": _TEXT}
_PARAMETERS: Final[Mapping[type, str]] = {int: "BIGINT", Decimal: "DECIMAL", float: "DOUBLE", str: _TEXT}
_NESTED_MAX: Final = 3
"""Reading hexadecimal text repeats the operand, which multiplies the statement's size at each level of nesting."""
_LONG_DIGITS: Final = 20
_WIDE: Final = f"DECIMAL({DECIMAL_DIGITS_MAX}, {DECIMAL_DIGITS_MAX - _LONG_DIGITS})"
_FRACTION: Final = re.compile(r"(\.|[eE]-)[0-9]")


def keep_fractions(draft: Draft) -> bool:
    """Cast the text in a comparison or in arithmetic with a number, so that it keeps its fraction.

    Before:
        SELECT median(n) FROM events WHERE n = '6.5'
    After:
        SELECT median(n) FROM events WHERE n = '6.5'::DECIMAL(2, 1)
    """
    candidates = [(one, own) for one in draft.binding.expressions if (own := _list_operands(one))]
    uses = [(own, texts) for use, own in candidates if (texts := [one for one in own if _may_round(one, use, draft)])]
    types = {id(one): _get_known_type(one, draft) for own, _ in uses for one in own}
    uses = [use for use in uses if _may_meet_number(*use, types)]
    nullifs = {id(own[0]): use for use, own in candidates if get_function(use) == "nullif"}
    casts = {id(one): kind for use in uses for one, kind in _iter_casts(*use, types, draft) if id(one) not in nullifs}
    types |= draft.find_types([one for own, _ in uses for one in own if not types[id(one)]], casts)
    changes = [change for use in uses for change in _iter_casts(*use, types, draft)]
    changed = {id(one) for one, _ in changes}
    stored_texts = {id(one) for one, _ in changes if _get_stored_type(draft.binding.list_origins(one)) == _TEXT}
    for operand, kind in reversed(changes):
        is_plain = sum(id(one) in changed for one in walk(operand)) > _NESTED_MAX or _read_fraction(operand, draft)
        if (call := nullifs.get(id(operand))) is None:
            if id(operand) in stored_texts and kind != "DOUBLE":
                wrap(operand, partial(_mark_excess_digits, scale=parse_type(kind).scale))
            wrap(operand, partial(make_cast if is_plain else _make_number, type_name=kind))
        elif is_plain:  # `nullif` must still return its text, which DuckDB converts to the type of the other argument.
            wrap(get_arguments(call)[-1], partial(make_cast, type_name=kind))
        else:
            number = make_call("nullif", _make_number(deepcopy(operand), kind), *get_arguments(call)[1:])
            replace_node(call, make_case(_make_null_test(number), NULL, operand))
    return bool(changes)


def keep_joined_fractions(draft: Draft) -> bool:
    """Make USING and NATURAL also compare the fractions of text and a number, in a hidden column of each side.

    Before:
        SELECT n FROM events JOIN (SELECT s AS n FROM events) AS texts USING (n)
    After:
        SELECT n
        FROM (SELECT *, coalesce(mod(TRY_CAST(n AS DECIMAL(38, 18)), 1), 0) AS "(fraction 0)" FROM events) AS events
        JOIN (
            SELECT *, coalesce(mod(TRY_CAST(n AS DECIMAL(38, 18)), 1), 0) AS "(fraction 0)"
            FROM (SELECT s AS n FROM events) AS texts
        ) AS texts USING ("(fraction 0)", n)
    """
    binding, is_changed = draft.binding, False
    keys = [
        _trace_key(join, at, query.joins)
        for query in binding.queries
        for join in query.joins
        for at, pair in enumerate(zip(join.partners, join.using, strict=True))
        if any(_may_be_text(one, draft) for one in iter_values(pair, binding))
    ]
    for number, (joins, columns, types) in enumerate([(*key, _find_column_types(key[1], draft)) for key in keys]):
        if _TEXT not in types.values() or not any(map(_EXACT.fullmatch, types.values())):
            continue
        name, is_changed = f"(fraction {number})", True
        is_hidden = hide_columns([name], [*types], binding)
        for source, kind in types.items():
            if is_hidden:
                nest_source(source, _make_fraction(columns[source].name) | {"alias": name})
            elif kind == _TEXT:
                nest_source(source)["where_clause"] = _make_whole_check(columns[source].name)
        for join in (one.node for one in joins if is_hidden and "using_columns" in one.node):
            join["using_columns"] = [name, *get_strings(join, "using_columns")]
    return is_changed


def reject_rounded_text(draft: Draft) -> bool:
    """Raise InvalidQueryError if DuckDB would still round a literal or parameter that has no cast.

    Rejected:
        SELECT coalesce(n, '6.5') FROM events
    """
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
    number, integer = _make_try_cast(text, type_name), make_cast(make_cast(deepcopy(text), "BIGINT"), type_name)
    # DuckDB would move a repeated cast out of COALESCE, and then apply it to every row.
    return make_case(_make_null_test(deepcopy(number)), integer, number)


def _mark_excess_digits(text: Json, scale: int) -> Json:
    """End a fraction that a decimal would round with a 1 in its last place, so that it equals no shorter number."""
    pattern = rf"(\.[0-9]{{{max(scale - 1, 0)}}})[0-9]0*[1-9][0-9]*"
    return make_call("regexp_replace", text, make_string(pattern), make_string(r"\11"))


def _make_fraction(column: str) -> Json:
    """Return the fraction of a column's number, or 0 for text such as '0x10'."""
    fraction = make_call("mod", _make_try_cast(make_reference(column), _WIDE), make_integer(1))
    return _make_coalesce(fraction, make_integer(0))


def _make_whole_check(column: str) -> Json:
    message = f"The join could round the text in {column!r} to match a number. Compare the two columns with ON instead."
    return make_case(_make_fraction(column), make_call("error", make_string(message)), make_integer(1))


def _make_null_test(operand: Json) -> Json:
    return {"class": "OPERATOR", "type": "OPERATOR_IS_NULL", "children": [operand]}


def _trace_key(join: Join, at: int, others: Sequence[Join]) -> tuple[list[Join], dict[Source, Column]]:
    """Return a join with the full joins that merge one of its keys, and the columns in FROM that supply that key."""
    joins, columns = [join], dict[Source, Column]()
    pending = [(join.partners[at], join.left), (join.using[at], join.right)]
    for column, items in pending:
        for own in (one for one in others if {*one.using} & {*column.merged}):
            joins += [own] if len(column.inputs) > 1 else []
            pending += [(one, own.right if one in own.using else own.left) for one in column.inputs]
        if column.name and not column.merged:
            columns |= dict.fromkeys(
                [column.source] if column.source else (one for one in items if not one.is_exact), column
            )
    return joins, columns


def _find_column_types(columns: Mapping[Source, Column], draft: Draft) -> dict[Source, str]:
    """Return the types of columns in FROM. One that is computed gets a temporary reference, which a plan can mark."""
    types = {source: _get_stored_type(one.list_origins()) for source, one in columns.items()}
    for source in [one for one in columns if not types[one]]:
        (parent, key), reference = find_parent(source), make_reference(columns[source].name, source.alias)
        nest_source(source)["where_clause"] = _make_null_test(reference)
        types[source] = read_marked_types(draft.fetch_plan({id(reference): "~column"})).get("~column", "")
        parent[key] = source.node
    is_rejected = any(one.source and not types[source] for source, one in columns.items())
    return {source: kind for source, kind in types.items() if kind and not is_rejected}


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
    if value.get("type") in SUBSCRIPTS or id(value) in draft.binding.receivers:
        return True
    if value.get("class") in {"COLUMN_REF", "POSITIONAL_REFERENCE", "STAR"}:
        # Drivers compare many columns of the catalog, and none of those has fractions.
        return draft.binding.resolve(value) is None and bool(draft.schemas or not draft.listings)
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
