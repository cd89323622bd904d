"""Classifies what a statement does with each column, for fields whose values allow more than one type. Pure.

DuckDB's plan cannot tell this, because it needs the types first.

`find_uses` gives the classification. It builds on `iter_values`, which traces an expression back to the expressions and
columns whose values it may return: `max(coalesce(a, b))` returns values of `a` and `b`, whereas `a + b` does not.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, cast

from store.decoding.stated_types import EXACT_DIGITS_MAX

from ....decoding.field_uses import Use
from ...binding.bindings import Binding, Column, Source
from ...syntax.constant_times import get_arguments, get_cast_type
from ...syntax.expressions import get_function, get_string, has_star, list_alike, list_sort_keys
from ...syntax.json_arguments import FUNCTIONS as JSON_FUNCTIONS
from ...syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text

_ARITHMETIC: Final = re.compile(
    r"[-+*/%^]+|abs|f?sum|f?avg|mean|median|round|floor|ceil(ing)?|trunc|sign|sqrt|pow(er)?|exp|ln|log\d*|product|corr"
    r"|(stddev|var|covar|regr|quantile|approx_quantile|percentile)\w*"
)
"""The operators and functions that compute with numbers."""
EXTREME: Final = re.compile(r"min|max|greatest|least")
"""The functions that return the smallest or the largest of their arguments."""
BY_SECOND: Final = re.compile(r"arg_?m(in|ax)\w*|m(in|ax)_by")
"""The functions that order by their second argument."""
BY_FIRST: Final = re.compile(
    r"min|max|median|quantile(_disc)?|(list|array)_(min|max|median|(reverse_)?sort|grade_up|aggr(egate)?)"
)
"""The functions that order the values or the elements of their first argument."""
INEQUALITY: Final = re.compile(r"COMPARE_(LESS|GREATER|BETWEEN|NOT_BETWEEN)")
"""Matches the start of the node type of each comparison by size."""
SUBSCRIPTS: Final = frozenset(("ARRAY_EXTRACT", "ARRAY_SLICE", "STRUCT_EXTRACT"))
_PICKS_ANY: Final = re.compile(rf"{EXTREME.pattern}|list|array_agg|(list|array)_value|row|struct_pack|ifnull")
"""The functions whose result may contain the unchanged value of any argument."""
_PICKS_FIRST: Final = re.compile(
    rf"nullif|unnest|unlist|[lr]?trim|mode|lag|lead|first|last|(any|first|last|nth)_value|{BY_SECOND.pattern}"
    r"|arbitrary|(list|array|struct)_(extract|element|slice|first|last|distinct|reverse|filter)"
)
"""The functions whose result has values of their first argument only."""
_MAPS: Final = re.compile(r"((list|array)_)?(transform|apply|reduce)")
"""The functions whose result has the values of their lambda."""
_JOINS_LISTS: Final = re.compile(r"flatten|(list|array)_(concat|cat|append|prepend)")
_EDITS_FIRST: Final = re.compile(
    r"[lr]?trim|[lr]pad|lower|upper|[lu]case|(regexp_)?replace|translate|reverse|repeat|nfc_normalize|strip_accents"
    r"|(left|right|substr|substring)(_grapheme)?|regexp_extract(_all)?|\w*split\w*|string_to_array|array_to_string"
    r"|url_(en|de)code|string_agg|listagg|group_concat|(list|array)_(extract|element|slice|select|where|pop_\w+|mode)"
    r"|list_(any_value|string_agg|histogram)|histogram\w*|approx_top_k|element_at|filter|aggregate|fill|parse_\w+"
)
"""The functions that may return text of their first argument, in part or with changes."""
_EDITS_ANY: Final = re.compile(
    r"\|\||concat(_ws)?|format|printf|overlay|path_join|switch|map(?!_contains)\w*|union_(value|extract)|remap_struct"
    r"|(list|array)_(zip|pack|resize|intersect|push_\w+)|struct_(concat|insert|update|values|extract_at)"
)
"""The functions that may return text of any argument, in part or with changes."""
_TEXTUAL: Final = re.compile(
    r"!?~~.*|\|\||concat\w*|upper|lower|len(gth)?|left|right|replace|contains|\w+_with|(regexp|str|substr|split)\w*"
    r"|[lr]?trim|[lr]pad|md5|initcap|to_date|convert_to|postgres_matches|quote_\w+|hash|listagg|group_concat"
)
"""The functions whose result depends on how a number is written. `~~` is LIKE."""
_ANY_TYPE: Final = re.compile(
    rf"{_PICKS_ANY.pattern}|{_PICKS_FIRST.pattern}|if|count|histogram|approx_count_distinct"
    r"|typeof|to_json"
)
"""The functions that accept text as well as numbers."""
_TEXT_TYPES: Final = frozenset(("VARCHAR", "TEXT", "STRING"))
_CHOICES: Final = frozenset(("OPERATOR_COALESCE", "OPERATOR_TRY", "CASE_EXPR"))


def find_uses(binding: Binding) -> Mapping[tuple[str, str], Use]:
    """Return the uses of the stored columns, by their table and name."""
    expressions = [*binding.expressions, *list_pivot_expressions(binding)]
    uses = defaultdict[tuple[str, str], Use](lambda: Use.NONE)
    for column, use in _iter_references(expressions, binding):
        for name in list_stored([column], binding):
            uses[name] |= use

    # Arithmetic, casts and JSON functions settle the type. Only the other uses leave it to the wider context.
    for need, values in _find_needs(expressions, binding).items():
        for name in list_stored(values, binding):
            is_undecided = bool(uses[name] & (Use.OTHER | Use.ORDER))
            if is_undecided:
                uses[name] |= need
    return uses


def list_pivot_expressions(binding: Binding) -> list[Json]:
    """Return the expressions of the PIVOT and UNPIVOT clauses, which `Binding.expressions` omits."""
    pivots = dict.fromkeys(source.reader for node, source in binding.whole_rows if node.get("type") == "PIVOT")
    return [expression for pivot in pivots for expression in pivot.expressions]


def list_stored(expressions: Iterable[Json | Column], binding: Binding) -> list[tuple[str, str]]:
    """Return the table and the name of each stored column whose values these expressions may have."""
    values = iter_values(expressions, binding)
    return [(value.table, value.stored.stored) for value in values if isinstance(value, Column) and value.stored]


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
        values = operands if use is Use.CAST else iter_values(operands)
        for value in values:
            uses.setdefault(id(value), use)
    return uses


def _classify(node: Json) -> tuple[Use, list[Json]]:
    """Return how an expression or a query uses its operands, and those operands."""
    function = _get_name(node)
    if node.get("class") == "CAST":
        type_name = get_text(get_node(node, "type_expr"), "type_name")
        use = Use.DOCUMENT if type_name.upper() == "JSON" else Use.CAST
        return use, [get_node(node, "child")]

    is_arrow = "lhs" in node  # DuckDB parses `document->'name'` as a lambda.
    if function in JSON_FUNCTIONS or is_arrow:
        return Use.DOCUMENT, [get_node(node, "lhs"), *get_arguments(node)]
    if _ARITHMETIC.fullmatch(function):
        return Use.ARITHMETIC, get_arguments(node)
    if INEQUALITY.match(get_text(node, "type")):
        operands = list_alike(node)
        use = Use.ARITHMETIC if any(map(_is_short_number, operands)) else Use.ORDER
        return use, operands
    if EXTREME.fullmatch(function):
        return Use.ORDER, get_arguments(node)

    # These are the ORDER BY clauses of a window, of an aggregate and of a query.
    keys = list_sort_keys([node, get_node(node, "order_bys"), *get_nodes(node, "modifiers")])
    if BY_SECOND.fullmatch(function):
        keys += get_arguments(node)[1:2]
    use = Use.ORDER if keys else Use.OTHER
    return use, keys


def _find_needs(expressions: Sequence[Json], binding: Binding) -> dict[Use, list[Json | Column]]:
    """Return the values that must be numbers, those whose spelling matters, and those that ORDER BY ALL sorts."""
    needs: dict[Use, list[Json | Column]] = {Use.NUMBER: [], Use.SPELLING: [], Use.ORDER: []}
    for expression in expressions:
        need, operands = _classify_need(expression)
        if need is not Use.NONE:
            needs[need] += operands
    for query in binding.queries:
        keys = list_sort_keys(get_nodes(query.node, "modifiers"))
        if any(map(has_star, keys)):
            needs[Use.ORDER] += query.columns
    return needs


def _classify_need(node: Json) -> tuple[Use, list[Json]]:
    """Return whether an expression needs numbers, their spelling or neither, and of which operands."""
    function = _get_name(node)
    node_type = get_text(node, "type")
    if get_cast_type(node) in _TEXT_TYPES:
        return Use.SPELLING, [get_node(node, "child")]

    use, _ = _classify(node)
    is_classified = use is Use.DOCUMENT or _ARITHMETIC.fullmatch(function) or INEQUALITY.match(node_type)
    if is_classified:
        return Use.NONE, []
    if _TEXTUAL.fullmatch(function):
        return Use.SPELLING, get_arguments(node)

    # DuckDB converts these operands to one type, so each one says something about the others. NULL fits any type.
    alike = get_arguments(node)[1:] if function == "if" else list_alike(node)
    alike = [operand for operand in alike if not _is_null(operand)]
    has_text = any(get_string(operand) is not None for operand in alike)
    if has_text:
        has_number = any(map(_is_short_number, alike))
        need = Use.NONE if has_number else Use.SPELLING
        return need, alike
    if len(alike) > 1:
        # DuckDB can equate text with a number, but `coalesce(field, 0)` cannot return both.
        only_equates = node_type.startswith("COMPARE_") or function == "nullif"
        need = Use.NONE if only_equates else Use.NUMBER
        return need, alike

    need = Use.NONE if _ANY_TYPE.fullmatch(function) else Use.NUMBER
    return need, get_arguments(node)


def iter_values(
    expressions: Iterable[Json | Column], binding: Binding | None = None, *, is_order: bool = False
) -> Iterator[Json | Column]:
    """Yield these expressions and those whose values they may return. A binding adds the columns behind names.

    Behind a reference such as `point.x`, only that member of a struct counts. With `is_order`, the search also passes
    through functions that edit text, `VALUES`, `#1` and whole rows, and yields only the leaves and those functions.
    """
    # Each value comes with the struct member that is wanted of it. An empty name means the whole value.
    pending = [(expression, "") for expression in expressions]
    seen = set[tuple[int, str]]()  # A recursive CTE leads back to its own columns.
    reshaped = None  # Few statements need this, so it is computed on first use.
    while pending:
        value, member = pending.pop()
        if (id(value), member) in seen:
            continue
        seen.add((id(value), member))

        if isinstance(value, Column):
            inputs = _list_column_inputs(value)
        else:
            inputs, member = _follow_member(value, member, binding)

        edited: Sequence[Json | Column] = ()
        if is_order and binding is not None:
            edited = _list_edited(value, binding)
            inputs = edited or _list_cells(value, member, binding) or inputs

        is_leaf = not inputs
        if not is_order or is_leaf or edited:
            yield value
        pending += [(origin, member) for origin in inputs]

        unknown_name = _get_unknown_name(value) if is_leaf else ""
        if unknown_name and binding is not None:
            if reshaped is None:
                reshaped = _find_reshaped(binding, is_order=is_order)
            candidates = reshaped.get(fold_name(unknown_name), reshaped[""])
            pending += [(candidate, "") for candidate in candidates]


def _get_unknown_name(leaf: Json | Column) -> str:
    """Return the name of a column or a reference that the binder cannot trace, or an empty string for other leaves."""
    if isinstance(leaf, Column):
        return "" if leaf.stored else leaf.name
    path = get_strings(leaf, "column_names")
    return path[-1] if path else ""


def _follow_member(node: Json, member: str, binding: Binding | None) -> tuple[Sequence[Json | Column], str]:
    """Return the inputs that may supply a member of an expression's value, and the member that is wanted of them."""
    inputs = _list_inputs(node, binding)
    function = get_function(node)
    if member and function == "struct_pack":
        arguments = get_nodes(node, "arguments")
        named = [argument for argument in arguments if fold_name(get_text(argument, "name")) == member]
        values = [get_node(argument, "expression") for argument in named]
        return values or inputs, ""

    path = get_strings(node, "column_names")
    reads_member = len(path) > 1 and binding is not None and binding.resolve(node) is None
    if reads_member:
        # Only one level of members is followed. For a longer path, the whole struct counts.
        return inputs, fold_name(path[1]) if len(path) == 2 else ""

    # The wanted member belongs to the extracted part, and not to the value around it.
    extracts_part = node.get("type") in SUBSCRIPTS or function.endswith("_extract")
    return inputs, "" if extracts_part else member


def _list_edited(value: Json | Column, binding: Binding) -> Sequence[Json | Column]:
    """Return the operands whose text an expression may return in part, or with changes."""
    if isinstance(value, Column):
        return []
    if value.get("type") in SUBSCRIPTS:
        return get_nodes(value, "children")[:1]
    function = _get_name(value)
    if _EDITS_ANY.fullmatch(function):
        return _list_operands(value, binding)
    if _EDITS_FIRST.fullmatch(function):
        return _list_operands(value, binding)[:1]
    return []


def _list_operands(node: Json, binding: Binding) -> Sequence[Json | Column]:
    """Return the receiver and the arguments of a call. A lambda's parameter stands for the list that it iterates."""
    arguments = get_arguments(node)
    lambda_call = binding.lambda_calls.get(id(node))
    if lambda_call:
        iterated = _list_operands(lambda_call, binding)[:1]
        return [*iterated, *arguments]
    receiver = binding.receivers.get(id(node))
    return arguments if receiver is None else [receiver, *arguments]


def _list_cells(value: Json | Column, member: str, binding: Binding) -> Sequence[Json | Column]:
    """Return the values behind a column of VALUES, a position such as `#1`, or the name of a table."""
    if isinstance(value, Column):
        return _list_values_cells(value)
    is_reference = value.get("class") in {"POSITIONAL_REFERENCE", "COLUMN_REF"}
    if not is_reference or binding.resolve(value):
        return []

    sources = _list_whole_sources(value, binding)
    columns = [column for source in sources for column in source.columns.values()]
    position = cast("int | None", value.get("index"))
    # A position can be counted only if all columns are known.
    if position and all(source.is_exact for source in sources):
        return columns[position - 1 : position]
    named = [column for column in columns if member and fold_name(column.name) == member]
    return named or columns


def _list_values_cells(column: Column) -> list[Json]:
    """Return a column's expression in each row of VALUES, or nothing if the column has another source."""
    if column.source is None:
        return []
    rows = cast("list[list[Json]] | None", column.source.relation.node.get("values"))
    if not rows:
        return []
    index = list(column.source.columns.values()).index(column)
    return [row[index] for row in rows if index < len(row)]


def _list_whole_sources(node: Json, binding: Binding) -> list[Source]:
    """Return the sources of which an expression may read any column."""
    return [source for reader, source in binding.whole_rows if reader is node]


def _list_column_inputs(column: Column) -> Sequence[Json | Column]:
    query = column.query
    if query is not None and "cte_name" in query.node:
        # The binder leaves a recursive CTE's columns unknown, so they are matched by position.
        index = query.columns.index(column)
        return [operand.columns[index] for operand in query.operands if index < len(operand.columns)]
    if column.inputs:
        return column.inputs
    return [column.expression] if column.expression else []


def _list_inputs(node: Json, binding: Binding | None) -> Sequence[Json | Column]:
    """Return the operands and columns whose values an expression may return unchanged, also inside a list or struct."""
    if binding is not None:
        column = binding.resolve(node)
        if column is not None:
            return [column]
        if node.get("class") == "STAR":
            return _list_star_inputs(node, binding)

    picked = _list_picked(node, binding)
    if picked is not None:
        return picked
    if node.get("type") in SUBSCRIPTS:
        operand = get_nodes(node, "children")[0]
        return [] if _has_other_parts(operand, binding) else [operand]
    if node.get("type") in _CHOICES:
        return get_nodes(node, "children") or list_alike(node)
    return []


def _list_star_inputs(node: Json, binding: Binding) -> list[Json | Column]:
    sources = [source for star in binding.stars if star.node is node for source in star.items]
    sources += _list_whole_sources(node, binding)
    inputs: list[Json | Column] = []
    for source in sources:
        inputs += source.columns.values()
        inputs += get_nodes(source.node, "aggregates")  # They fill the columns that PIVOT creates.
    return inputs


def _list_picked(node: Json, binding: Binding | None) -> Sequence[Json | Column] | None:
    """Return the operands from which a call or a reference takes its values, or None if it is not known to do so."""
    function = _get_name(node)
    if _MAPS.fullmatch(function):
        lambdas = [argument for argument in get_arguments(node) if "lhs" in argument]
        return [get_node(argument, "expr") for argument in lambdas]

    operands = get_arguments(node) if binding is None else _list_operands(node, binding)
    if function == "if":
        return operands[1:]
    if _PICKS_ANY.fullmatch(function) or _JOINS_LISTS.fullmatch(function):
        return operands
    # The operand of a reference is the struct in `point.x`, or the list behind a lambda's parameter.
    is_reference = "column_names" in node
    if _PICKS_FIRST.fullmatch(function) or BY_FIRST.fullmatch(function) or is_reference:
        return operands[:1]
    return None


def _has_other_parts(operand: Json, binding: Binding | None) -> bool:
    """Return whether a subscript's operand is taken for text, whose parts are other values than the text itself."""
    if binding is None:
        return False
    is_stored = any(origin.stored for origin in binding.list_origins(operand))
    is_lambda_parameter = id(operand) in binding.lambda_calls
    return is_stored or is_lambda_parameter


def _find_reshaped(binding: Binding, *, is_order: bool) -> dict[str, list[Json | Column]]:
    """Return the values behind the columns of PIVOT, UNPIVOT and `unnest`, which the binder leaves unknown, by name.

    The empty name stands for all others. `is_order` adds the names that `#1` and `COLUMNS` may pass on.
    """
    values = defaultdict[str, list[Json | Column]](list)
    for node, source in binding.whole_rows:
        if node.get("type") != "PIVOT":
            continue
        # PIVOT names its new columns after the data, so any other name may be one of its aggregates.
        values[""] += get_nodes(node, "aggregates")
        for name, column in source.columns.items():
            values[name].append(column)
        for name in get_strings(node, "unpivot_names"):
            values[fold_name(name)] += _list_unpivoted(node, source)

    table_functions = [
        source.node for query in binding.queries for source in query.sources if "function" in source.node
    ]
    for node in table_functions:
        aliases = get_strings(node, "column_name_alias")
        name = aliases[0] if aliases else "unnest"
        values[fold_name(name)].append(get_node(node, "function"))

    if is_order:
        opaque_sources = [source for query in binding.selects if query.is_opaque for source in query.sources]
        for source in opaque_sources:
            for name, column in source.columns.items():
                values[name].append(column)
    return values


def _list_unpivoted(node: Json, source: Source) -> Sequence[Json | Column]:
    """Return the values that UNPIVOT stacks in one column."""
    entries = [entry for clause in get_nodes(node, "pivots") for entry in get_nodes(clause, "entries")]
    expressions = [get_node(entry, "star_expr") for entry in entries]
    if any(map(has_star, expressions)):
        return list(source.columns.values())
    return expressions


def _get_name(node: Json) -> str:
    """Return the name of a called function. Unlike `get_function`, this includes windows and method calls."""
    return get_text(node, "function_name").lower()


def _is_null(node: Json) -> bool:
    return get_node(node, "literal").get("kind") == "NULL_LITERAL"


def _is_short_number(node: Json) -> bool:
    """Return whether an expression is a numeric literal with so few digits that a double holds it."""
    literal = get_node(node, "literal")
    is_number = literal.get("kind") in ("INTEGER", "NUMERIC")
    return is_number and len(get_text(literal, "text")) <= EXACT_DIGITS_MAX
