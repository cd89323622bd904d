"""Classifies what a statement does with each column, for fields whose values allow more than one type. Pure.

DuckDB's plan cannot tell this, because it needs the types first. Columns of the same name share their uses.
"""

import re
from collections.abc import Iterator, Mapping
from enum import Flag, auto
from typing import Final

from store.decoding.stated_types import EXACT_DIGITS_MAX

from ..constant_times import get_arguments
from ..json_arguments import FUNCTIONS as JSON_FUNCTIONS
from ..syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text, walk

_ARITHMETIC: Final = re.compile(
    r"[-+*/%^]+|abs|f?sum|f?avg|mean|median|round|floor|ceil(ing)?|trunc|sign|sqrt|pow(er)?|exp|ln|log\d*|product|corr"
    r"|(stddev|var|covar|regr|quantile|approx_quantile|percentile)\w*"
)
_ORDERING: Final = re.compile(r"min|max|greatest|least")
_PICKING: Final = re.compile(
    rf"{_ORDERING.pattern}|ifnull|nullif|lag|lead|first|last|(any|first|last|nth)_value|arg_?m(in|ax)|m(in|ax)_by"
)
_INEQUALITY: Final = re.compile(r"COMPARE_(LESS|GREATER|BETWEEN|NOT_BETWEEN)")


class Use(Flag):
    NONE = 0
    ARITHMETIC = auto()
    ORDER = auto()
    CAST = auto()
    DOCUMENT = auto()
    OTHER = auto()


def find_uses(tree: Json) -> Mapping[str, Use]:
    """Return the uses of each folded column name, including those of its aliases."""
    by_node: dict[int, Use] = {}
    uses: dict[str, Use] = {}
    aliases: list[tuple[str, str]] = []
    for node in walk(tree):
        use, operands = _classify(node)
        for one in operands if use is Use.CAST else _iter_values(operands):
            by_node.setdefault(id(one), use)
        if name := _get_name(node):
            uses[name] = uses.get(name, Use.NONE) | by_node.get(id(node), Use.OTHER)
        if alias := fold_name(get_text(node, "alias")):
            aliases += [(alias, name) for name in map(_get_name, _iter_values([node])) if name]
    for alias, name in [*aliases, *reversed(aliases)]:
        uses[name] |= uses.get(alias, Use.NONE)
    return uses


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
    if _INEQUALITY.match(get_text(node, "type")):
        operands = [get_node(node, one) for one in ("left", "right", "input", "lower", "upper")]
        return Use.ARITHMETIC if any(map(_is_short_number, operands)) else Use.ORDER, operands
    return Use.ORDER, get_arguments(node) if _ORDERING.fullmatch(function) else []


def _iter_values(expressions: list[Json]) -> Iterator[Json]:
    """Yield these expressions, and those inside whose value they may return."""
    pending = [*expressions]
    while pending:
        yield (node := pending.pop())
        if _PICKING.fullmatch(get_text(node, "function_name").lower()):
            pending += get_arguments(node)
        elif node.get("type") == "OPERATOR_COALESCE":
            pending += get_nodes(node, "children")
        elif checks := get_nodes(node, "case_checks"):
            pending += [get_node(node, "else_expr"), *(get_node(one, "then_expr") for one in checks)]


def _is_short_number(node: Json) -> bool:
    literal = get_node(node, "literal")
    return literal.get("kind") in ("INTEGER", "NUMERIC") and len(get_text(literal, "text")) <= EXACT_DIGITS_MAX


def _get_name(node: Json) -> str:
    return fold_name("".join(get_strings(node, "column_names")[-1:]))
