"""Classifies what a statement does with each column, for fields whose values allow more than one type. Pure.

DuckDB's plan cannot tell this, because it needs the types first.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from enum import Flag, auto
from typing import Final

from store.decoding.stated_types import EXACT_DIGITS_MAX

from ..bindings import Binding, Column
from ..constant_times import get_arguments
from ..expressions import list_alike, list_sort_keys
from ..json_arguments import FUNCTIONS as JSON_FUNCTIONS
from ..syntax_tree import Json, get_node, get_nodes, get_text

_ARITHMETIC: Final = re.compile(
    r"[-+*/%^]+|abs|f?sum|f?avg|mean|median|round|floor|ceil(ing)?|trunc|sign|sqrt|pow(er)?|exp|ln|log\d*|product|corr"
    r"|(stddev|var|covar|regr|quantile|approx_quantile|percentile)\w*"
)
EXTREME: Final = re.compile(r"min|max|greatest|least")
BY_SECOND: Final = re.compile(r"arg_?m(in|ax)\w*|m(in|ax)_by")
NESTING: Final = re.compile(r"list|array_agg|list_value|row|struct_pack")
INEQUALITY: Final = re.compile(r"COMPARE_(LESS|GREATER|BETWEEN|NOT_BETWEEN)")
_PICKS_ANY: Final = re.compile(rf"{EXTREME.pattern}|{NESTING.pattern}|ifnull")
_PICKS_FIRST: Final = re.compile(
    rf"nullif|[lr]?trim|mode|lag|lead|first|last|(any|first|last|nth)_value|{BY_SECOND.pattern}"
)


class Use(Flag):
    NONE = 0
    ARITHMETIC = auto()
    ORDER = auto()
    CAST = auto()
    DOCUMENT = auto()
    OTHER = auto()


def find_uses(binding: Binding) -> Mapping[tuple[str, str], Use]:
    """Return the uses of the stored columns, by their table and name."""
    by_node: dict[int, Use] = {}
    for use, operands in map(_classify, [*binding.expressions, *(one.node for one in binding.queries)]):
        for one in operands if use is Use.CAST else iter_values(operands):
            by_node.setdefault(id(one), use)
    uses = defaultdict[tuple[str, str], Use](lambda: Use.NONE)
    for node in binding.expressions:
        column = binding.resolve(node) or binding.receivers.get(id(node))
        # A method call, as in `price.abs()`, is its own operand.
        use = _classify(node)[0] if id(node) in binding.receivers else by_node.get(id(node), Use.OTHER)
        for name in list_stored([column], binding) if column else ():
            uses[name] |= use
    return uses


def list_stored(expressions: Iterable[Json | Column], binding: Binding) -> list[tuple[str, str]]:
    """Return the table and the name of each stored column whose values these expressions may have."""
    values = iter_values(expressions, binding)
    return [(one.table, one.stored.stored) for one in values if isinstance(one, Column) and one.stored]


def _classify(node: Json) -> tuple[Use, list[Json]]:
    """Return how a node uses its operands, and those."""
    function = get_text(node, "function_name").lower()
    if node.get("class") == "CAST":
        is_json = get_text(get_node(node, "type_expr"), "type_name").upper() == "JSON"
        return Use.DOCUMENT if is_json else Use.CAST, [get_node(node, "child")]
    if function in JSON_FUNCTIONS or "lhs" in node:
        return Use.DOCUMENT, [get_node(node, "lhs"), *get_arguments(node)]
    if _ARITHMETIC.fullmatch(function):
        return Use.ARITHMETIC, get_arguments(node)
    if INEQUALITY.match(get_text(node, "type")):
        operands = list_alike(node)
        return Use.ARITHMETIC if any(map(_is_short_number, operands)) else Use.ORDER, operands
    if EXTREME.fullmatch(function):
        return Use.ORDER, get_arguments(node)
    keys = list_sort_keys([node, get_node(node, "order_bys"), *get_nodes(node, "modifiers")])
    keys += get_arguments(node)[1:2] if BY_SECOND.fullmatch(function) else []
    return Use.ORDER if keys else Use.OTHER, keys


def iter_values(expressions: Iterable[Json | Column], binding: Binding | None = None) -> Iterator[Json | Column]:
    """Yield these expressions and those whose values they may return. A binding adds the columns behind names."""
    pending, seen = [*expressions], set[int]()
    while pending:
        if id(node := pending.pop()) in seen:
            continue
        seen.add(id(node))
        yield node
        if isinstance(node, Column):
            pending += node.inputs or filter(None, [node.expression])
        elif binding is not None and (column := binding.resolve(node)) is not None:
            pending.append(column)
        elif _PICKS_ANY.fullmatch(function := get_text(node, "function_name").lower()):
            pending += get_arguments(node)
        elif _PICKS_FIRST.fullmatch(function):
            pending += get_arguments(node)[:1]
        elif node.get("type") in {"OPERATOR_COALESCE", "CASE_EXPR"}:
            pending += list_alike(node)


def _is_short_number(node: Json) -> bool:
    literal = get_node(node, "literal")
    return literal.get("kind") in ("INTEGER", "NUMERIC") and len(get_text(literal, "text")) <= EXACT_DIGITS_MAX
