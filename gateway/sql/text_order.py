"""Fails a statement whose result depends on whether an undeclared field is ordered as text or as numbers.

DuckDB computes a comparison or an extreme in both ways, so only the rows of each result count. It cannot sort in both
ways, so the scan checks the values of a sort key instead.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from copy import deepcopy
from decimal import Decimal
from functools import partial
from itertools import pairwise
from typing import Final

from store.errors import InvalidQueryError

from .bindings import Binding, Column
from .constant_times import get_arguments
from .draft import Draft
from .error_hints import OWN_ERROR_MARK
from .expressions import (
    NULL,
    get_call_orders,
    has_star,
    list_alike,
    list_sort_keys,
    make_case,
    make_cast,
    make_string,
    wrap,
)
from .fields.fidelity import Fidelity
from .fields.uses import BY_SECOND, EXTREME, INEQUALITY, NESTING, iter_values
from .number_texts import choose_cast
from .quoting import quote_name
from .syntax_tree import Json, get_node, get_nodes, get_text, walk

_BY_FIRST: Final = re.compile(r"median|quantile(_disc)?|(list|array)_(min|max|median|(reverse_)?sort|grade_up)")


def check_text_order(draft: Draft) -> bool:
    if draft.fields is None:
        return False
    binding, guards = draft.binding, list[tuple[Json, Json]]()
    sorted_keys = [[one] for one in _iter_sort_keys(binding)]
    # A guard would turn a range join into a cross product, and ASOF does not allow it.
    joined = {id(node) for one in binding.queries for join in one.joins for node in walk(join.node.get("condition"))}
    for use in binding.expressions:
        if not (fields := _find_ambiguous(operands := _list_compared(use), draft)):
            continue
        is_top_n = len(operands) > 1 and get_text(use, "function_name").lower() in {"min", "max"}
        if id(use) in joined or is_top_n or any(map(_is_nested, iter_values(operands, binding))):
            sorted_keys.append([*operands])
        else:
            guards.append((use, _make_guard(use, fields)))
    checks = {frozenset(own): own for keys in sorted_keys if (own := _find_ambiguous(keys, draft))}
    for fields in checks.values():
        check = partial(_check_sorted, _describe(fields), {})
        for one in fields:
            one.order_checks.append(check)
    for use, guard in guards:
        wrap(use, partial(make_case, guard, NULL))
    return bool(guards)


def _find_ambiguous(operands: Iterable[Json | Column], draft: Draft) -> Mapping[Fidelity, str]:
    return {one: name for one, name in draft.find_quoted_numbers(operands).items() if not one.is_identifier}


def _iter_sort_keys(binding: Binding) -> Iterator[Json | Column]:
    for query in binding.queries:
        for key in list_sort_keys(get_nodes(query.node, "modifiers")):
            yield from query.columns if key["class"] == "STAR" else [key]
        if any(map(has_star, (one for use in query.expressions for one in _list_compared(use)))):
            yield from (column for one in query.sources for column in one.columns.values())
    for use in binding.expressions:
        orders = [*get_call_orders(use), *get_nodes(use, "orders"), *get_nodes(use, "arg_orders")]
        yield from (get_node(one, "expression") for one in orders)
        name = get_text(use, "function_name").lower()
        arguments = [*filter(None, [receiver := binding.receivers.get(id(use))]), *get_arguments(use)]
        yield from arguments[:1] if _BY_FIRST.fullmatch(name) or (receiver and EXTREME.fullmatch(name)) else ()
        yield from arguments[1:2] if BY_SECOND.fullmatch(name) else ()
        yield from [get_node(use, "child")] if INEQUALITY.match(get_text(use, "comparison_type")) else ()


def _list_compared(use: Json) -> list[Json]:
    if EXTREME.fullmatch(get_text(use, "function_name").lower()):
        return get_arguments(use)
    return list_alike(use) if INEQUALITY.match(get_text(use, "type")) else []


def _is_nested(value: Json | Column) -> bool:
    return not isinstance(value, Column) and NESTING.fullmatch(get_text(value, "function_name").lower()) is not None


def _make_guard(use: Json, fields: Mapping[Fidelity, str]) -> Json:
    """Return a condition that is null, or fails. It is a cast, because no alias can refer to a call of `error`."""

    def to_number(text: Json) -> Json:
        return make_cast(text, _choose_type(fields)) | {"try_cast": True}

    as_text, as_numbers = (deepcopy({name: one for name, one in use.items() if name != "alias"}) for _ in range(2))
    for one in _list_compared(as_numbers):
        wrap(one, to_number)
    left = to_number(as_text) if "function_name" in use else as_text
    differs: Json = {"class": "COMPARISON", "type": "COMPARE_NOTEQUAL", "left": left, "right": as_numbers}
    return make_cast(make_case(differs, make_string(_describe(fields).join([OWN_ERROR_MARK] * 2)), NULL), "BOOLEAN")


def _check_sorted(message: str, ends: dict[tuple[bool, int, bool], str], texts: set[str]) -> None:
    """Check the numbers of a batch against each other, and against the earlier `ends` of each sign and magnitude."""
    ordered = [(one, Decimal(one)) for one in sorted(texts.union(ends.values()))]
    for (first, low), (second, high) in pairwise(ordered):
        if low > high:
            raise InvalidQueryError(f"{message} For example, the text {first!r} precedes {second!r}.")
    for is_last, pairs in ((True, ordered), (False, ordered[::-1])):
        ends.update({(number < 0, number.adjusted(), is_last): text for text, number in pairs})


def _choose_type(fields: Mapping[Fidelity, str]) -> str:
    return choose_cast(max((one.longest or "" for one in fields), key=len))


def _describe(fields: Mapping[Fidelity, str]) -> str:
    names = sorted({*fields.values()})
    numbers = " and ".join(f"TRY_CAST({quote_name(one)} AS {_choose_type(fields)})" for one in names)
    texts = " and ".join(f"CAST({quote_name(one)} AS VARCHAR)" for one in names)
    return (
        f"The values of {' and '.join(names)} are text, but have a different order as numbers. Write {numbers} for the"
        f" order of numbers, or {texts} for the order of text."
    )
