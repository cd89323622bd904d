"""The lineage of columns: the expressions and the stored columns behind an expression. Pure.

An expression can be related to a column in four ways, from the narrowest to the widest:

| Relation | Example | Found by |
|---|---|---|
| It returns the column's values. | `max(coalesce(a, b))` | `TypeFinder` in `types.py`, as marks |
| It returns or contains them. | `list(a)` | `iter_values` |
| It edits them. | `upper(a)` | `iter_values` with a wider `Reach` |
| It depends on them. | `a + b` | `ColumnTracer`, or `Binding.list_inputs` for the bare columns |

What each function does with its arguments is in `functions.py`.
"""

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Container, Hashable, Iterable, Iterator, Sequence
from enum import Enum, auto
from typing import Final, Generic, TypeVar, cast

from ..binding.bindings import Binding, Column, Relation, Source
from ..syntax.constant_times import get_arguments
from ..syntax.expressions import get_function, has_star, iter_expressions, keeps_rows, list_alike
from ..syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text
from .functions import Flow, Trait, get_row

Value = Json | Column
Finding = TypeVar("Finding")

SUBSCRIPTS: Final = frozenset(("ARRAY_EXTRACT", "ARRAY_SLICE", "STRUCT_EXTRACT"))
TEXT_TYPES: Final = frozenset(("BPCHAR", "CHAR", "NVARCHAR", "STRING", "TEXT", "VARCHAR"))
_PASSING_OPERATORS: Final = frozenset(("ARRAY_CONSTRUCTOR", "CASE_EXPR", "OPERATOR_COALESCE", "OPERATOR_TRY"))


class Reach(Enum):
    """How far `iter_values` follows a value. Each reach includes the ones before it."""

    VALUES = auto()
    """Unchanged values, also inside a list or a struct."""
    EDITS = auto()
    """Functions that edit text, `VALUES`, `#1` and whole rows. Only the leaves and those functions are yielded."""
    CHARACTERS = auto()
    """Casts to text, and the results of a subquery that IN compares. Every step is yielded."""


def iter_values(
    expressions: Iterable[Value],
    binding: Binding | None = None,
    reach: Reach = Reach.VALUES,
    *,
    leaf_ids: Container[int] = (),
) -> Iterator[Value]:
    """Yield these expressions and those whose values they may have. A binding adds the columns behind names.

    Behind a reference such as `point.x`, only that member of a struct counts. The expressions whose ids are in
    `leaf_ids` are not traced further.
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
        if id(value) in leaf_ids:
            yield value
            continue

        if isinstance(value, Column):
            inputs = _list_column_inputs(value)
        else:
            inputs, member = _follow_member(value, member, binding)

        edited: Sequence[Value] = ()
        if reach is not Reach.VALUES and binding is not None:
            edited = _list_edited(value, binding, reach)
            inputs = edited or _list_cells(value, member, binding) or inputs
        if reach is Reach.CHARACTERS and binding is not None and not inputs:
            inputs = _list_subquery_results(value, binding)

        is_leaf = not inputs
        if reach is not Reach.EDITS or is_leaf or edited:
            yield value
        pending += [(origin, member) for origin in inputs]

        unknown_name = _get_unknown_name(value) if is_leaf else ""
        if unknown_name and binding is not None:
            if reshaped is None:
                reshaped = _find_reshaped(binding, reach)
            candidates = reshaped.get(fold_name(unknown_name), reshaped[""])
            pending += [(candidate, "") for candidate in candidates]


def list_stored(expressions: Iterable[Value], binding: Binding) -> list[tuple[str, str]]:
    """Return the table and the name of each stored column whose values these expressions may have."""
    values = iter_values(expressions, binding)
    return [(value.table, value.stored.stored) for value in values if isinstance(value, Column) and value.stored]


def _list_subquery_results(value: Value, binding: Binding) -> Sequence[Value]:
    if isinstance(value, Column) or value.get("class") != "SUBQUERY":
        return []
    subquery = get_node(get_node(value, "subquery"), "node")
    return [column for query in binding.queries if query.node is subquery for column in query.columns]


def _get_unknown_name(leaf: Value) -> str:
    """Return the name of a column or a reference that the binder cannot trace, or an empty string for other leaves."""
    if isinstance(leaf, Column):
        return "" if leaf.stored else leaf.name
    path = get_strings(leaf, "column_names")
    return path[-1] if path else ""


def _follow_member(node: Json, member: str, binding: Binding | None) -> tuple[Sequence[Value], str]:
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


def _list_edited(value: Value, binding: Binding, reach: Reach) -> Sequence[Value]:
    """Return the operands whose text an expression may return in part, or with changes."""
    if isinstance(value, Column):
        return []
    if value.get("type") in SUBSCRIPTS:
        return get_nodes(value, "children")[:1]
    cast_type = get_text(get_node(value, "type_expr"), "type_name")
    if reach is Reach.CHARACTERS and cast_type.upper() in TEXT_TYPES:
        return [get_node(value, "child")]
    row = get_row(value)
    return row.sources.select(list_operands(value, binding)) if Trait.EDITS in row.traits else []


def list_operands(node: Json, binding: Binding) -> Sequence[Value]:
    """Return the receiver and the arguments of a call. A lambda's parameter stands for the list that it iterates."""
    arguments = get_arguments(node)
    lambda_call = binding.lambda_calls.get(id(node))
    if lambda_call:
        iterated = list_operands(lambda_call, binding)[:1]
        return [*iterated, *arguments]
    receiver = binding.receivers.get(id(node))
    return arguments if receiver is None else [receiver, *arguments]


def _list_cells(value: Value, member: str, binding: Binding) -> Sequence[Value]:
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


def _list_column_inputs(column: Column) -> Sequence[Value]:
    query = column.query
    if query is not None and "cte_name" in query.node:
        # The binder leaves a recursive CTE's columns unknown, so they are matched by position.
        index = query.columns.index(column)
        return [operand.columns[index] for operand in query.operands if index < len(operand.columns)]
    if column.inputs:
        return column.inputs
    return [column.expression] if column.expression else []


def _list_inputs(node: Json, binding: Binding | None) -> Sequence[Value]:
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
    if node.get("type") in _PASSING_OPERATORS:
        return get_nodes(node, "children") or list_alike(node)
    return []


def _list_star_inputs(node: Json, binding: Binding) -> list[Value]:
    sources = [source for star in binding.stars if star.node is node for source in star.items]
    sources += _list_whole_sources(node, binding)
    inputs: list[Value] = []
    for source in sources:
        inputs += source.columns.values()
        inputs += get_nodes(source.node, "aggregates")  # They fill the columns that PIVOT creates.
    return inputs


def _list_picked(node: Json, binding: Binding | None) -> Sequence[Value] | None:
    """Return the operands from which a call or a reference takes its values, or None if it is not known to do so."""
    row = get_row(node)
    if row.flow is Flow.MAPS:
        lambdas = [argument for argument in get_arguments(node) if "lhs" in argument]
        return [get_node(argument, "expr") for argument in lambdas]

    # The operand of a reference is the struct in `point.x`, or the list behind a lambda's parameter.
    is_reference = "column_names" in node
    if row.flow is Flow.NONE and not is_reference:
        return None
    operands = get_arguments(node) if binding is None else list_operands(node, binding)
    return row.sources.select(operands)


def _has_other_parts(operand: Json, binding: Binding | None) -> bool:
    """Return whether a subscript's operand is taken for text, whose parts are other values than the text itself."""
    if binding is None:
        return False
    is_stored = any(origin.stored for origin in binding.list_origins(operand))
    is_lambda_parameter = id(operand) in binding.lambda_calls
    return is_stored or is_lambda_parameter


def _find_reshaped(binding: Binding, reach: Reach) -> dict[str, list[Value]]:
    """Return the values behind the columns of PIVOT, UNPIVOT and `unnest`, which the binder leaves unknown, by name.

    The empty name stands for all others. A reach beyond values adds the names that `#1` and `COLUMNS` may pass on.
    """
    values = defaultdict[str, list[Value]](list)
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

    if reach is not Reach.VALUES:
        opaque_sources = [source for query in binding.selects if query.is_opaque for source in query.sources]
        for source in opaque_sources:
            for name, column in source.columns.items():
                values[name].append(column)
    return values


def _list_unpivoted(node: Json, source: Source) -> Sequence[Value]:
    """Return the values that UNPIVOT stacks in one column."""
    entries = [entry for clause in get_nodes(node, "pivots") for entry in get_nodes(clause, "entries")]
    expressions = [get_node(entry, "star_expr") for entry in entries]
    if any(map(has_star, expressions)):
        return list(source.columns.values())
    return expressions


class ColumnTracer(ABC, Generic[Finding]):
    """Collects findings about the stored columns on which expressions depend, in a statement that no pass has changed.

    A subclass says what it finds, and what `coalesce` repairs.
    """

    def __init__(self, binding: Binding) -> None:
        self._binding = binding
        self._by_origin: dict[Column, list[Finding]] = {}
        self._unnamed: dict[int, list[Column]] = {}
        """The columns behind each whole row and `COLUMNS`, and the results of each subquery that IN compares."""
        for node, source in binding.whole_rows:
            self._unnamed.setdefault(id(node), []).extend(source.columns.values())
        for star in binding.stars:
            self._unnamed[id(star.node)] = [column for source in star.items for column in source.columns.values()]
        queries = {id(query.node): query for query in binding.queries}
        for node in binding.expressions:
            subquery = queries.get(id(get_node(get_node(node, "subquery"), "node")))
            if subquery is not None and node.get("subquery_type") == "ANY":
                self._unnamed[id(node)] = subquery.columns

    @abstractmethod
    def inspect(self, origin: Column) -> list[Finding]:
        """Return the findings about a stored column of a source."""

    @abstractmethod
    def coalesce(self, operands: Sequence[Json]) -> list[Finding]:
        """Return the findings that remain in the `coalesce` of some operands."""

    @abstractmethod
    def identify(self, finding: Finding) -> Hashable:
        """Return a key that is equal for findings of which one suffices."""

    def trace_expressions(self, root: object) -> list[Finding]:
        findings: list[Finding] = []
        for node in iter_expressions(root, _is_coalesce):
            if _is_coalesce(node):
                findings += self.coalesce(get_nodes(node, "children"))
                continue
            if node["class"] == "SUBQUERY":
                findings += self.trace_expressions(node.get("child"))
            column = self._binding.resolve(node) or self._binding.receivers.get(id(node))
            findings += self.trace_columns([column] if column else self._unnamed.get(id(node), ()))
        return self.deduplicate(findings)

    def trace_columns(self, columns: Iterable[Column]) -> list[Finding]:
        findings: list[Finding] = []
        for origin in (origin for column in columns for origin in column.list_origins()):
            if origin not in self._by_origin:
                self._by_origin[origin] = []  # This ends a cycle.
                is_stored = origin.source is not None and origin.stored is not None
                self._by_origin[origin] = (
                    self.inspect(origin) if is_stored else self.trace_expressions(origin.expression)
                )
            findings += self._by_origin[origin]
        return findings

    def trace_result(self) -> list[Finding]:
        """Trace all that the statement's result depends on. That omits the columns of a subquery that nothing reads."""
        findings: list[Finding] = []
        for position, query in enumerate(self._binding.queries):
            findings += self.trace_expressions([*_iter_clauses(query)])
            findings += self.trace_columns(iter_compared_columns(query))
            has_unknown_readers = query.is_opaque or query.sure_count is not None or "cte_name" in query.node
            if not position or has_unknown_readers:
                findings += self.trace_columns(query.columns)
            for operand in query.operands if has_unknown_readers else ():
                findings += self.trace_columns(operand.columns)
        for node, source in self._binding.whole_rows:
            if "class" not in node:  # PIVOT, UNPIVOT and NATURAL JOIN read columns without an expression.
                findings += self.trace_columns(source.columns.values())
        return self.deduplicate(findings)

    def deduplicate(self, findings: Iterable[Finding]) -> list[Finding]:
        return [*{self.identify(finding): finding for finding in findings}.values()]


def iter_compared_columns(query: Relation) -> Iterator[Column]:
    """Yield the columns that USING, DISTINCT, GROUP BY ALL or a set operation compares without an expression."""
    for join in query.joins:
        yield from join.using
        yield from join.partners
    if not keeps_rows(query.node):
        yield from query.columns


def _iter_clauses(query: Relation) -> Iterator[object]:
    """Yield the parts of a query that have its expressions, except for the select list."""
    for clause in ("where_clause", "group_expressions", "having", "qualify", "modifiers"):
        yield query.node.get(clause)
    for join in query.joins:
        yield get_node(join.node, "condition")
    for source in query.sources:
        if source.node.get("type") not in {"SUBQUERY", "BASE_TABLE"}:
            yield source.node


def _is_coalesce(node: Json) -> bool:
    return node.get("type") == "OPERATOR_COALESCE"
