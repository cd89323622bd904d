"""Fails a statement whose result depends on whether an undeclared field is ordered as text or as numbers.

DuckDB computes a comparison, an extreme or the ranks of a sort in both ways, so only the rows of each result count.
Where SQL has no place for such a guard, the scan checks all values of the field instead.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from decimal import Decimal
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from store.errors import InvalidQueryError

from .bindings import Binding, Column, Relation
from .constant_times import get_arguments
from .draft import Draft
from .error_hints import OWN_ERROR_MARK
from .expressions import (
    NULL,
    PER_ROW_FUNCTIONS,
    get_call_orders,
    get_function,
    get_integer,
    has_star,
    is_aggregate,
    is_constant,
    iter_expressions,
    list_alike,
    list_sort_keys,
    make_call,
    make_case,
    make_cast,
    make_integer,
    make_reference,
    make_string,
    replace_expressions,
    wrap,
)
from .fields.fidelity import Fidelity
from .fields.uses import BY_SECOND, EXTREME, INEQUALITY, NESTING, iter_values, list_pivot_expressions
from .number_texts import choose_cast
from .quoting import quote_name
from .syntax_tree import Json, get_node, get_nodes, get_text, walk

_BY_FIRST: Final = re.compile(r"median|quantile(_disc)?|(list|array)_(min|max|median|(reverse_)?sort|grade_up)")
GUARDED_KEYS_MAX: Final = 4
"""Each guarded key costs two further sorts."""


class _Sort(NamedTuple):
    """The ORDER BY of a `query`, or of a `call` of a window function or an aggregate, which is a copy of `node`."""

    node: Json
    orders: list[Json]
    keys: Sequence[Json | Column]
    call: Json
    query: Relation | None = None


def check_text_order(draft: Draft) -> bool:
    if draft.fields is None:
        return False
    binding, guards = draft.binding, list[tuple[Json, Json]]()
    pivoted = list_pivot_expressions(binding)
    sorted_keys = [[one] for one in _iter_unguarded_keys(binding, pivoted)]
    sorted_keys += [[*_list_compared(one)] for one in pivoted]
    sorts = list[tuple[_Sort, int, Mapping[Fidelity, str]]]()
    for sort in _iter_sorts(binding):
        ambiguous = [(at, own) for at, key in enumerate(sort.keys) if (own := _find_ambiguous([key], draft))]
        if 0 < len(ambiguous) <= GUARDED_KEYS_MAX and _can_guard(sort, binding):
            sorts += [(sort, *one) for one in ambiguous]
            if sort.query:
                sort.query.node.update(_spell_groups(sort.query, binding) or {})
        else:
            sorted_keys += [[sort.keys[at]] for at, _ in ambiguous]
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
    _add_scan_checks(sorted_keys, draft)
    for use, guard in guards:
        wrap(use, partial(make_case, guard, NULL))
    # The keys are copied with their own guards, so that they still match those of GROUP BY.
    for sort, guard in [(one[0], _make_sort_guard(*one)) for one in sorts]:
        if sort.query is None:
            wrap(sort.node, partial(make_case, guard, NULL))
        else:
            sort.orders.append(sort.orders[0] | {"expression": guard})
            sort.node["orders"] = sort.orders
    return bool(guards or sorts)


def _add_scan_checks(sorted_keys: Iterable[Sequence[Json | Column]], draft: Draft) -> None:
    checks = {frozenset(own): own for keys in sorted_keys if (own := _find_ambiguous(keys, draft))}
    for fields in checks.values():
        check = partial(_check_sorted, _describe(fields), {})
        for one in fields:
            one.order_checks.append(check)


def _find_ambiguous(operands: Iterable[Json | Column], draft: Draft) -> Mapping[Fidelity, str]:
    return {one: name for one, name in draft.find_quoted_numbers(operands).items() if not one.is_identifier}


def _iter_sorts(binding: Binding) -> Iterator[_Sort]:
    for query in binding.queries:
        for node in get_nodes(query.node, "modifiers"):
            orders, keys = get_nodes(node, "orders"), list_sort_keys([node])
            if len(keys) == 1 and keys[0]["class"] == "STAR" and not {"expr", "exclude_list"} & keys[0].keys():
                orders = [orders[0] | {"expression": make_integer(at + 1)} for at in range(len(query.columns))]
                yield _Sort(node, orders, query.columns, {}, query)
            else:
                starred = query.columns if any(one["class"] == "STAR" for one in keys) else []
                yield _Sort(node, orders, [*(binding.results.get(id(one), one) for one in keys), *starred], {}, query)
    for use in binding.expressions:
        if orders := get_call_orders(use) or get_nodes(use, "orders"):
            yield _Sort(use, orders, [get_node(one, "expression") for one in orders], {**use})


def _spell_key(key: Json | Column) -> Json:
    """Return the expression of a sort key, or an empty node if it has none."""
    if not isinstance(key, Column):
        return key
    if key.star and key.inputs and (own := key.inputs[0]).name:
        return make_reference(own.name, own.source.alias if own.source else "")
    return key.expression or {}


def _spell_groups(query: Relation, binding: Binding) -> Json | None:
    """Return the clauses that replace GROUP BY ALL, whose keys no window can use, or None if those are uncertain."""
    if query.node.get("aggregate_handling") == "STANDARD_HANDLING":
        return {}
    groups = list[Json]()
    for position, item in enumerate(map(_spell_key, query.columns), 1):
        parts = [*iter_expressions(item)]
        if any(
            one["class"] in {"WINDOW", "SUBQUERY"} or "schema" in one or id(one) in binding.results for one in parts
        ):
            return None
        if not any(map(is_aggregate, parts)):
            groups += [] if is_constant(item) else [make_integer(position)]
        elif any(one["class"] == "COLUMN_REF" for one in parts):
            return None
    clauses: Json = {"group_expressions": groups, "group_sets": [[*range(len(groups))]]}
    return clauses | {"aggregate_handling": "STANDARD_HANDLING"} if groups else None


def _can_guard(sort: _Sort, binding: Binding) -> bool:
    """Return whether the keys are scalars that mean the same when they are repeated in a window."""
    if sort.query and (sort.query.operands or sort.query.sure_count is not None):
        return False
    if sort.query and _spell_groups(sort.query, binding) is None:
        return False
    if any(isinstance(one, Column) and one.query is not sort.query for one in sort.keys):
        return False
    keys = [*map(_spell_key, sort.keys)]
    if not all(keys) or has_star(sort.call) or any(map(_is_nested, iter_values(sort.keys, binding))):
        return False
    return not any(
        one.get("class") in {"WINDOW", "STAR", "SUBQUERY", "POSITIONAL_REFERENCE"}
        or get_function(one) in PER_ROW_FUNCTIONS
        or id(one) in binding.results
        for one in walk(keys)
    )


def _make_sort_guard(sort: _Sort, at: int, fields: Mapping[Fidelity, str]) -> Json:
    """Return a guard that fails if rows move when one key is read as numbers. Rows without a number do not count."""
    keys = [{name: one for name, one in _spell_key(key).items() if name != "alias"} for key in sort.keys]
    number = _to_number(keys[at], fields)
    is_number: Json = {"class": "OPERATOR", "type": "OPERATOR_IS_NOT_NULL", "children": [number]}

    def measure(orders: list[Json]) -> Json:
        if sort.call.get("class") == "FUNCTION":
            name = own if (own := get_function(sort.call)) in {"first", "last"} else "list"
            kept = make_case(get_node(sort.call, "filter") or is_number, is_number, NULL)
            return make_call(name, number) | {"filter": kept, "order_bys": {"type": "ORDER_MODIFIER", "orders": orders}}
        rank = make_call("rank") | {"class": "WINDOW", "type": "WINDOW_RANK", "orders": orders}
        rank |= {"start": "UNBOUNDED_PRECEDING", "end": "CURRENT_ROW_RANGE"}
        rank["partitions"] = [*get_nodes(sort.call, "partitions"), is_number]
        del rank["order_bys"]
        count = _count_leading_rows(sort.query.node) if sort.query else None
        return make_case(is_number, rank if count is None else make_call("least", rank, make_integer(count + 1)), NULL)

    as_text = [order | {"expression": key} for order, key in zip(sort.orders, keys, strict=True)]
    as_numbers = [*as_text[:at], as_text[at] | {"expression": number}, *as_text[at + 1 :], as_text[at]]
    # A binding needs distinct nodes, and `deepcopy` would keep them shared.
    return replace_expressions(_fail_if_different(measure(as_text), measure(as_numbers), fields), lambda _: None)


def _count_leading_rows(select: Json) -> int | None:
    """Return how many of the first rows that its windows see can reach the result of a SELECT, if that is known."""
    modifiers = get_nodes(select, "modifiers")
    if "qualify" in select or [one["type"] for one in modifiers] != ["ORDER_MODIFIER", "LIMIT_MODIFIER"]:
        return None
    if not modifiers[1].keys() <= {"type", "limit", "offset"}:  # A percentage is no count.
        return None
    limit = get_integer(get_node(modifiers[1], "limit"))
    offset = get_integer(get_node(modifiers[1], "offset") or make_integer(0))
    return None if limit is None or offset is None else limit + offset


def _iter_unguarded_keys(binding: Binding, pivoted: Sequence[Json]) -> Iterator[Json | Column]:
    yield from list_sort_keys([get_node(one, "order_bys") for one in pivoted])
    for query in binding.queries:
        if any(map(has_star, (one for use in query.expressions for one in _list_compared(use)))):
            yield from (column for one in query.sources for column in one.columns.values())
    for use in (*binding.expressions, *pivoted):
        yield from (get_node(one, "expression") for one in get_nodes(use, "arg_orders"))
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
    to_number = partial(_to_number, fields=fields)
    as_text, as_numbers = (deepcopy({name: one for name, one in use.items() if name != "alias"}) for _ in range(2))
    for one in _list_compared(as_numbers):
        wrap(one, to_number)
    left = to_number(as_text) if "function_name" in use else as_text
    return _fail_if_different(left, as_numbers, fields)


def _to_number(text: Json, fields: Mapping[Fidelity, str]) -> Json:
    return make_cast(text, _choose_type(fields)) | {"try_cast": True}


def _fail_if_different(left: Json, right: Json, fields: Mapping[Fidelity, str]) -> Json:
    """Return a condition that is null, or fails. It is a cast, because no alias can refer to a call of `error`."""
    differs: Json = {"class": "COMPARISON", "type": "COMPARE_NOTEQUAL", "left": left, "right": right}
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
