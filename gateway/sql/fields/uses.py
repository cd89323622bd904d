"""Classifies what a statement does with each column, for fields whose values allow more than one type. Pure.

DuckDB's plan cannot tell this, because it needs the types first.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Flag, auto
from typing import Final

from store.decoding.stated_types import EXACT_DIGITS_MAX

from ..bindings import Binding, Column, Relation
from ..constant_times import get_arguments, get_cast_type
from ..expressions import get_string, has_star, is_aggregate, keeps_rows, list_alike, list_sort_keys
from ..json_arguments import FUNCTIONS as JSON_FUNCTIONS
from ..syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text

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
    rf"nullif|unnest|unlist|[lr]?trim|mode|lag|lead|first|last|(any|first|last|nth)_value|{BY_SECOND.pattern}"
)
_TEXTUAL: Final = re.compile(
    r"!?~~.*|\|\||concat\w*|upper|lower|len(gth)?|left|right|replace|contains|\w+_with|(regexp|str|substr|split)\w*"
    r"|[lr]?trim|[lr]pad|md5|hash|histogram|mode|approx_count_distinct|listagg|group_concat"
)
_ANY_TYPE: Final = re.compile(rf"{_PICKS_ANY.pattern}|{_PICKS_FIRST.pattern}|if|count|typeof|arbitrary|to_json")


class Use(Flag):
    NONE = 0
    ARITHMETIC = auto()
    ORDER = auto()
    CAST = auto()
    DOCUMENT = auto()
    OTHER = auto()
    NUMBER = auto()
    """An expression may not accept text. This is assumed of every function that is not known to accept it."""
    SPELLING = auto()
    """The values are grouped, equated or read as text."""


def find_uses(binding: Binding) -> Mapping[tuple[str, str], Use]:
    """Return the uses of the stored columns, by their table and name."""
    by_node: dict[int, Use] = {}
    expressions = [*binding.expressions, *list_pivot_expressions(binding)]
    for use, operands in map(_classify, [*expressions, *(one.node for one in binding.queries)]):
        for one in operands if use is Use.CAST else iter_values(operands):
            by_node.setdefault(id(one), use)
    uses = defaultdict[tuple[str, str], Use](lambda: Use.NONE)
    for node in expressions:
        column = binding.resolve(node) or binding.receivers.get(id(node))
        # A method call, as in `price.abs()`, is its own operand.
        use = _classify(node)[0] if id(node) in binding.receivers else by_node.get(id(node), Use.OTHER)
        for name in list_stored([column], binding) if column else ():
            uses[name] |= use
    further = [*map(_classify_other, expressions), *(pair for one in binding.queries for pair in _iter_keys(one))]
    for use in (Use.NUMBER, Use.SPELLING, Use.ORDER):
        for name in list_stored((one for own, values in further if own is use for one in values), binding):
            uses[name] |= use if uses[name] & (Use.OTHER | Use.ORDER) else Use.NONE
    return uses


def list_pivot_expressions(binding: Binding) -> list[Json]:
    pivots = {source.reader: None for node, source in binding.whole_rows if node.get("type") == "PIVOT"}
    return [one for pivot in pivots for one in pivot.expressions]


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


def _classify_other(node: Json) -> tuple[Use, list[Json]]:
    """Return whether an expression needs numbers or their spelling, and of which operands."""
    function, kind = get_text(node, "function_name").lower(), get_text(node, "type")
    if get_cast_type(node) in {"VARCHAR", "TEXT", "STRING"}:
        return Use.SPELLING, [get_node(node, "child")]
    if _classify(node)[0] is Use.DOCUMENT or _ARITHMETIC.fullmatch(function) or INEQUALITY.match(kind):
        return Use.NONE, []
    if node.get("distinct") or _TEXTUAL.fullmatch(function):
        return Use.SPELLING, get_arguments(node)
    alike = get_arguments(node)[1:] if function == "if" else list_alike(node)
    alike = [one for one in alike if get_node(one, "literal").get("kind") != "NULL_LITERAL"]
    if kind.startswith("COMPARE_") or function == "nullif" or any(get_string(one) is not None for one in alike):
        return Use.NONE if any(map(_is_short_number, alike)) else Use.SPELLING, alike
    if len(alike) > 1:
        return Use.NUMBER, alike
    return Use.NONE if _ANY_TYPE.fullmatch(function) else Use.NUMBER, get_arguments(node)


def _iter_keys(query: Relation) -> Iterator[tuple[Use, Sequence[Json | Column]]]:
    """Yield the keys by which a query groups or joins, and those of ORDER BY ALL."""
    node, modifiers = query.node, get_nodes(query.node, "modifiers")
    if any(map(has_star, list_sort_keys(modifiers))):
        yield Use.ORDER, query.columns
    if not keeps_rows(node):
        yield Use.SPELLING, [one for one in query.columns if not is_aggregate(one.expression or {})]
    for one in (node, *modifiers, *query.expressions):
        for name in {"group_expressions", "distinct_on_targets", "partitions"} & one.keys():
            yield Use.SPELLING, get_nodes(one, name)
    for name in {fold_name(one.name) for join in query.joins for one in join.using}:
        yield Use.SPELLING, [one.columns[name] for one in query.sources if name in one.columns]


def iter_values(expressions: Iterable[Json | Column], binding: Binding | None = None) -> Iterator[Json | Column]:
    """Yield these expressions and those whose values they may return. A binding adds the columns behind names."""
    pending, seen = [*expressions], set[int]()
    reshaped = None
    while pending:
        if id(node := pending.pop()) in seen:
            continue
        seen.add(id(node))
        yield node
        unknown = ""
        if isinstance(node, Column):
            pending += node.inputs or filter(None, [node.expression])
            unknown = "" if node.inputs or node.expression or node.stored else node.name
        elif binding is not None and (column := binding.resolve(node)) is not None:
            pending.append(column)
        elif _PICKS_ANY.fullmatch(function := get_text(node, "function_name").lower()):
            pending += get_arguments(node)
        elif function == "if":
            pending += get_arguments(node)[1:]
        elif _PICKS_FIRST.fullmatch(function):
            pending += get_arguments(node)[:1]
        elif node.get("type") in {"OPERATOR_COALESCE", "CASE_EXPR"}:
            pending += list_alike(node)
        else:
            unknown = "".join(get_strings(node, "column_names")[-1:])
        if unknown and binding is not None:
            reshaped = _find_reshaped(binding) if reshaped is None else reshaped
            pending += reshaped.pop(fold_name(unknown), ())


def _find_reshaped(binding: Binding) -> dict[str, list[Json | Column]]:
    """Return the values behind the columns of PIVOT, UNPIVOT and `unnest`, which the binder leaves unknown, by name."""
    found = defaultdict[str, list[Json | Column]](list)
    for node, source in binding.whole_rows:
        if node.get("type") == "PIVOT":
            for name, column in source.columns.items():
                found[name].append(column)
            entries = [
                get_node(one, "star_expr") for on in get_nodes(node, "pivots") for one in get_nodes(on, "entries")
            ]
            for name in get_strings(node, "unpivot_names"):
                found[fold_name(name)] += source.columns.values() if any(map(has_star, entries)) else entries
    for node in (one.node for query in binding.queries for one in query.sources if "function" in one.node):
        found[fold_name([*get_strings(node, "column_name_alias"), "unnest"][0])].append(get_node(node, "function"))
    return found


def _is_short_number(node: Json) -> bool:
    literal = get_node(node, "literal")
    return literal.get("kind") in ("INTEGER", "NUMERIC") and len(get_text(literal, "text")) <= EXACT_DIGITS_MAX
