"""Classifies what a statement does with each column, for fields whose values allow more than one type. Pure.

DuckDB's plan cannot tell this, because it needs the types first.

`find_uses` gives the classification. A use of `max(coalesce(a, b))` is a use of `a` and `b`, which the lineage shows.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, cast

from store.decoding.markers import is_marker
from store.decoding.stated_types import EXACT_DIGITS_MAX
from store.model.timestamps import parse_timestamp_ms

from ....decoding.field_uses import CASTS, Use
from ....number_texts import NUMBER
from ...analysis.functions import Trait, get_row
from ...analysis.lineage import TEXT_TYPES, iter_values, list_stored
from ...binding.bindings import Binding, Column
from ...syntax.constant_times import get_arguments
from ...syntax.expressions import get_string, has_star, list_alike, list_sort_keys
from ...syntax.json_arguments import FUNCTIONS as JSON_FUNCTIONS
from ...syntax.syntax_tree import Json, get_node, get_nodes, get_text, walk

INEQUALITY: Final = re.compile(r"COMPARE_(LESS|GREATER|BETWEEN|NOT_BETWEEN)")
"""Matches the start of the node type of each comparison by size."""
_NUMBER_TYPE: Final = re.compile(r"U?(TINY|SMALL|BIG|HUGE)?INT(EGER|[0-9]*)|BIGNUM|DECIMAL|DOUBLE|FLOAT.?|NUMERIC|REAL")
_AS_TEXT: Final = Use.SPELLING | Use.TEXT
_EQUALITIES: Final = frozenset(("COMPARE_EQUAL", "COMPARE_IN", "COMPARE_NOT_DISTINCT_FROM"))
_PERCENTILES: Final = frozenset(("percentile_cont", "quantile_cont"))


def find_uses(binding: Binding, parameters: Mapping[str, object]) -> Mapping[tuple[str, str], Use]:
    """Return the uses of the stored columns, by their table and name."""
    expressions = [*binding.expressions, *list_pivot_expressions(binding)]
    uses = defaultdict[tuple[str, str], Use](lambda: Use.NONE)
    for column, use in _iter_references(expressions, binding):
        for name in list_stored([column], binding):
            uses[name] |= use

    # Arithmetic, casts and JSON functions settle the type. Only the other uses leave it to the wider context.
    for need, values in _find_needs(expressions, binding, parameters).items():
        for name in list_stored(values, binding):
            is_undecided = bool(uses[name] & (Use.OTHER | Use.ORDER))
            if is_undecided:
                uses[name] |= need
    for name in list_stored(_iter_searched_for_words(expressions, parameters), binding):
        uses[name] |= Use.WORD
    return uses


def list_pivot_expressions(binding: Binding) -> list[Json]:
    """Return the expressions of the PIVOT and UNPIVOT clauses, which `Binding.expressions` omits."""
    pivots = dict.fromkeys(source.reader for node, source in binding.whole_rows if node.get("type") == "PIVOT")
    return [expression for pivot in pivots for expression in pivot.expressions]


def _iter_references(expressions: Sequence[Json], binding: Binding) -> Iterator[tuple[Column, Use]]:
    """Yield the column of each reference, with the use that the expression around the reference makes of it."""
    operand_uses = _classify_operands([*expressions, *(query.node for query in binding.queries)])
    for expression in expressions:
        column = binding.resolve(expression) or binding.receivers.get(id(expression))
        if column is None:
            continue
        if id(expression) in binding.receivers:
            # A method call, as in `price.abs()`, is its own operand.
            use, _ = _classify(expression)
        else:
            use = operand_uses.get(id(expression), Use.OTHER)
        yield column, use


def _classify_operands(nodes: Sequence[Json]) -> dict[int, Use]:
    """Return the use of each operand of these nodes, by its id. The first node that uses an operand decides."""
    uses: dict[int, Use] = {}
    for node in nodes:
        use, operands = _classify(node)
        # `sum(coalesce(a, b))` computes with both columns. A cast does not reach that far, because its operand has
        # already combined them.
        values = operands if use in CASTS else iter_values(operands)
        for value in values:
            uses.setdefault(id(value), use)
    return uses


def _classify(node: Json) -> tuple[Use, list[Json]]:
    """Return how an expression or a query uses its operands, and those operands."""
    function, traits = _get_name(node), get_row(node).traits
    if node.get("class") == "CAST":
        return _classify_cast(node), [get_node(node, "child")]

    is_arrow = "lhs" in node  # DuckDB parses `document->'name'` as a lambda.
    if function in JSON_FUNCTIONS or is_arrow:
        return Use.DOCUMENT, [get_node(node, "lhs"), *get_arguments(node)]
    if Trait.ARITHMETIC in traits:
        return Use.ARITHMETIC, _list_computed(node)
    if INEQUALITY.match(get_text(node, "type")):
        operands = list_alike(node)
        use = Use.ARITHMETIC if any(map(_is_short_number, operands)) else Use.ORDER
        return use, operands
    if Trait.ORDERS_ALL in traits or Trait.ORDERS_FIRST | Trait.TOP_N in traits:
        return Use.ORDER, get_arguments(node)

    # These are the ORDER BY clauses of a window, of an aggregate and of a query.
    keys = list_sort_keys([node, get_node(node, "order_bys"), *get_nodes(node, "modifiers")])
    if Trait.ORDERS_SECOND in traits:
        keys += get_arguments(node)[1:2]
    use = Use.ORDER if keys else Use.OTHER
    return use, keys


def _list_computed(call: Json) -> list[Json]:
    """Return the operands of arithmetic. Those of `percentile_cont` are in its clause WITHIN GROUP."""
    is_percentile = _get_name(call) in _PERCENTILES
    keys = list_sort_keys([get_node(call, "order_bys")]) if is_percentile else []
    return [*get_arguments(call), *keys]


def _classify_cast(node: Json) -> Use:
    type_name = _get_cast_name(node)
    if type_name == "JSON":
        return Use.DOCUMENT
    if "try_cast" in node:
        # A field of numbers may have the very values that a cast to another type looks for.
        return Use.TRY_CAST if _NUMBER_TYPE.fullmatch(type_name) else Use.TRY_CAST | Use.TEXT
    return Use.CAST | Use.TEXT if type_name in TEXT_TYPES else Use.CAST


def _get_cast_name(node: Json) -> str:
    return get_text(get_node(node, "type_expr"), "type_name").upper()


def _find_needs(
    expressions: Sequence[Json], binding: Binding, parameters: Mapping[str, object]
) -> dict[Use, list[Json | Column]]:
    """Return the values that must be numbers, those whose spelling matters, and those that ORDER BY ALL sorts."""
    needs: dict[Use, list[Json | Column]] = defaultdict(list)
    for expression in expressions:
        need, operands = _classify_need(expression, parameters)
        if need is not Use.NONE:
            needs[need] += operands
    for query in binding.queries:
        keys = list_sort_keys(get_nodes(query.node, "modifiers"))
        if any(map(has_star, keys)):
            needs[Use.ORDER] += query.columns
    return needs


def _iter_searched_for_words(expressions: Sequence[Json], parameters: Mapping[str, object]) -> Iterator[Json]:
    """Yield each value that a condition such as `qty::VARCHAR = 'N/A'` equates with a word."""
    for expression in expressions:
        operands = list_alike(expression) if get_text(expression, "type") in _EQUALITIES else []
        if any(map(_is_word, _list_texts(operands, parameters))):
            for operand in operands:
                yield get_node(operand, "child") if _get_cast_name(operand) in TEXT_TYPES else operand


def _classify_need(node: Json, parameters: Mapping[str, object]) -> tuple[Use, list[Json]]:
    """Return whether an expression needs numbers, their spelling or neither, and of which operands."""
    function, traits = _get_name(node), get_row(node).traits
    node_type = get_text(node, "type")
    if _get_cast_name(node) in TEXT_TYPES or _looks_up_marker(node, parameters):
        return _AS_TEXT, [get_node(node, "child")]

    use, _ = _classify(node)
    is_classified = use is Use.DOCUMENT or INEQUALITY.match(node_type)
    if is_classified:
        return Use.NONE, []
    if Trait.ARITHMETIC in traits:
        return Use.OPERAND, _list_computed(node)
    if Trait.READS_SPELLING in traits:
        return _AS_TEXT, get_arguments(node)

    # DuckDB converts these operands to one type, so each one says something about the others. NULL fits any type.
    alike = get_arguments(node)[1:] if function == "if" else list_alike(node)
    alike = [operand for operand in alike if not _is_null(operand)]
    texts = _list_texts(alike, parameters)
    if texts:
        if any(map(_is_short_number, alike)):
            return Use.NONE, alike
        need = _AS_TEXT if any(map(_is_word, texts)) else Use.SPELLING
        return need, alike
    if len(alike) > 1:
        # DuckDB can equate text with a number, but `coalesce(field, 0)` cannot return both.
        only_equates = node_type.startswith("COMPARE_") or function == "nullif"
        need = Use.NONE if only_equates else Use.NUMBER
        return need, alike

    need = Use.NONE if Trait.ANY_TYPE in traits else Use.NUMBER
    return need, get_arguments(node)


def _looks_up_marker(node: Json, parameters: Mapping[str, object]) -> bool:
    """Return whether a condition such as `qty = ANY($1)` has a marker in its list of constants."""
    if node.get("class") != "SUBQUERY" or "child" not in node:
        return False
    parts = [*walk(get_node(node, "subquery"))]
    reads_table = any(part.get("type") == "BASE_TABLE" for part in parts)
    return not reads_table and any(map(is_marker, _list_texts(parts, parameters)))


def _list_texts(operands: Sequence[Json], parameters: Mapping[str, object]) -> list[str]:
    """Return the string literals among some operands, and the words in their parameters.

    Any other parameter may stand for a value of the field's own type, so it must not change that type.
    """
    texts = [text for text in map(get_string, operands) if text is not None]
    for operand in operands:
        if operand.get("class") == "PARAMETER":
            value = parameters.get(get_text(operand, "identifier"))
            elements = cast("list[object]", value) if isinstance(value, list) else [value]
            texts += [element for element in elements if isinstance(element, str) and _is_word(element)]
    return texts


def _get_name(node: Json) -> str:
    """Return the name of a called function. Unlike `get_function`, this includes windows and method calls."""
    return get_text(node, "function_name").lower()


def _is_word(text: str) -> bool:
    """Return whether a text is neither a number, nor a time, nor a boolean."""
    is_boolean = text.lower() in {"true", "false"}
    return not is_boolean and re.match(NUMBER, text) is None and parse_timestamp_ms(text) is None


def _is_null(node: Json) -> bool:
    return get_node(node, "literal").get("kind") == "NULL_LITERAL"


def _is_short_number(node: Json) -> bool:
    """Return whether an expression is a numeric literal with so few digits that a double holds it."""
    literal = get_node(node, "literal")
    is_number = literal.get("kind") in ("INTEGER", "NUMERIC")
    return is_number and len(get_text(literal, "text")) <= EXACT_DIGITS_MAX
