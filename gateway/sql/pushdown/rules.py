"""The rules of push-down: which part of a SELECT the store computes. Pure.

A SELECT qualifies if it reads one topic and the store can evaluate its whole WHERE. It then becomes one of these:

- An aggregation, if it has aggregates, GROUP BY or DISTINCT. The store groups by the columns and the time window that
  the grouping expressions depend on.
- The newest event of each group, for DISTINCT ON or `row_number() = 1` in descending order of `_ts`.
- The first events in order of `_ts`, or in any order, for LIMIT.
- A stream of events, if the SELECT is the whole statement and only picks columns.

Names resolve as in DuckDB: a column takes precedence over an alias, except as a whole item of ORDER BY or DISTINCT ON.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from store.model.queries import Function, Measure, Order
from store.model.schema import AttributeType, Schema

from ..cte_scopes import fold_name
from ..expressions import (
    NAMING_FUNCTIONS,
    PER_ROW_FUNCTIONS,
    find_column,
    get_function,
    get_integer,
    is_aggregate,
    iter_expressions,
    make_integer,
)
from ..parser import list_misplaced_modifiers
from ..syntax_tree import Json, get_node, get_nodes, get_strings, to_canonical_json, walk
from .measures import list_parts, read_measure
from .plans import (
    EVENT_ORDER,
    TIME,
    Aggregation,
    Field,
    NotPushableError,
    Output,
    Scope,
    Selection,
    SelectPlan,
    SortKey,
    TimeWindow,
    TopicColumn,
)
from .scopes import REPEATS_MAX, ScopeResolver, SelectItem, apply_where, list_columns, list_items, make_column_ref
from .windows import START_FUNCTIONS, find_common_window, find_window, identifies_window

SELECTS_MAX: Final = 256
"""The number of SELECTs in a statement that are planned."""
RESULT_CLAUSES: Final = ("select_list", "having", "qualify", "modifiers")
"""The parts of a SELECT that are evaluated after grouping."""
_WINDOW_MODIFIERS: Final = frozenset(
    ("arguments", "arg_orders", "distinct", "end_expr", "filter_expr", "ignore_nulls", "schema", "start_expr")
)


class Rejection(NamedTuple):
    """A SELECT over a topic that DuckDB computes from the events, and the reason."""

    table: str
    reason: str


def plan_statement(tree: Json, schemas: Mapping[str, Schema | None]) -> list[SelectPlan | Rejection]:
    """Plan each SELECT of a statement that reads a topic. `schemas` has the topics' schemas by their table names."""
    resolver, root, nodes = ScopeResolver(tree, schemas), _get_root(tree), [*walk(tree)]
    repeated = {id(inside) for node in nodes if is_sorted_by_operand_expression(node) for inside in walk(node)}
    plans: list[tuple[Json, SelectPlan | Rejection]] = []
    selects = [node for node in nodes if node.get("type") == "SELECT_NODE"][:SELECTS_MAX]
    can_format = not any(map(list_misplaced_modifiers, nodes))
    ranks = {id(inner): _list_ranks(node) for node in selects if (inner := resolver.find_private_input(node))}
    for node in selects:
        if (scope := resolver.find_topic(node)) is None:
            reason = "FROM joins or samples it"
            tables = _iter_tables(get_node(node, "from_table"))
            plans += [(node, Rejection(name, reason)) for name in tables if name in schemas]
        elif not can_format:
            plans.append((node, Rejection(scope.table, "a clause follows a LIMIT in parentheses")))
        elif id(node) in repeated:
            plans.append((node, Rejection(scope.table, "the ORDER BY of a set operation repeats an expression")))
        else:
            plans.append((node, _try_plan(node, scope, ranks.get(id(node), ()), is_root=node is root)))
    merged = {id(inner) for _, plan in plans if isinstance(plan, SelectPlan) for inner in plan.scope.inner}
    return [plan for node, plan in plans if id(node) not in merged]


def plan_whole_statement(tree: Json, schemas: Mapping[str, Schema | None]) -> SelectPlan | None:
    """Return the plan of a statement that the node can compute without DuckDB, or None for any other statement."""
    root = _get_root(tree)
    scope = ScopeResolver(tree, schemas).find_topic(root) if root.get("type") == "SELECT_NODE" else None
    plan = None if scope is None else _try_plan(root, scope, (), is_root=True)
    if not isinstance(plan, SelectPlan) or plan.output is None:
        return None
    # DuckDB must confirm windows in a time zone (`time_zones.py`).
    window = plan.operation.window if isinstance(plan.operation, Aggregation) else None
    return None if window is not None and window.zone else plan


def list_named_columns(node: Json, scope: Scope) -> list[TopicColumn]:
    """Return the columns that a SELECT may use outside WHERE and aggregate calls, in the order of the scope."""
    expressions = [*iter_expressions([node.get(clause) for clause in (*RESULT_CLAUSES, "group_expressions")])]
    paths = [[*map(fold_name, get_strings(one, "column_names"))] for one in expressions]
    # A table can be used as a value, and a qualifier may be a column.
    if any(path and path[-1] == fold_name(scope.alias) and path[-1] not in scope.columns for path in paths):
        return [*scope.columns.values()]
    names = {name for path in paths for name in path}
    for item in list_items(node, scope):
        names.update(map(fold_name, get_strings(item.expression, "column_names")))
    return [column for name, column in scope.columns.items() if name in names]


def _try_plan(node: Json, scope: Scope, ranks: Sequence[str], *, is_root: bool) -> SelectPlan | Rejection:
    """Plan a SELECT. Its only reader keeps just the rows in which the result columns named in `ranks` are 1."""
    try:
        select = _Select(node, apply_where(node, scope))
        return _plan_aggregation(select) if select.is_grouped else _plan_selection(select, ranks, is_root=is_root)
    except NotPushableError as error:
        return Rejection(scope.table, str(error))
    except RecursionError:
        return Rejection(scope.table, "an expression is nested too deeply")


class _Select:
    """The clauses of a SELECT, with the names in them resolved."""

    def __init__(self, node: Json, scope: Scope) -> None:
        self.node, self.scope = node, scope
        self.items = list_items(node, scope)
        self._named: dict[str, list[SelectItem]] = {}
        for item in self.items:
            self._named.setdefault(fold_name(item.name), []).append(item)
        modifiers = {one.get("type"): one for one in get_nodes(node, "modifiers")}
        self.limit = modifiers.get("LIMIT_MODIFIER", {})
        self.distinct_on = get_nodes(modifiers.get("DISTINCT_MODIFIER", {}), "distinct_on_targets")
        self.is_distinct = "DISTINCT_MODIFIER" in modifiers and not self.distinct_on
        self.orders = get_nodes(modifiers.get("ORDER_MODIFIER", {}), "orders")
        if len(self.orders) == 1 and _is_order_by_all(get_node(self.orders[0], "expression")):
            self.orders = [self.orders[0] | {"expression": make_integer(i + 1)} for i in range(len(self.items))]
        clauses = [[item.expression for item in self.items], node.get("having"), node.get("qualify")]
        self.expressions = [*iter_expressions([clauses, self.orders, self.distinct_on, self.limit])]
        self.calls = [one for one in self.expressions if is_aggregate(one)]
        self.groups_by_all = node.get("aggregate_handling") == "FORCE_AGGREGATES"
        self.aggregates = bool(self.calls) or self.groups_by_all or bool({"group_sets", "having"} & node.keys())
        self.is_grouped = self.aggregates or self.is_distinct
        if "sample" in node or list_misplaced_modifiers(node):
            raise NotPushableError("the SELECT has a sample or a repeated clause")
        if any(map(_hides_columns, self.expressions)):
            raise NotPushableError("an expression has a subquery, a star, a column position or a method call")
        if any(_has_schema_qualifier(one, scope) for one in self.expressions):
            raise NotPushableError("a column is qualified with a schema")
        referenced = [self.resolve(get_node(one, "expression"), prefers_alias=True) for one in self.orders]
        referenced += [self.resolve(one, prefers_alias=False) for one in get_nodes(node, "group_expressions")]
        if _has_many_repeats([*map(id, referenced)]):
            raise NotPushableError("ORDER BY or GROUP BY repeats a result column")

    @property
    def has_plain_limit(self) -> bool:
        """Whether LIMIT and OFFSET are absent, literals or parameters."""
        parts = [get_node(self.limit, name) for name in ("limit", "offset") if name in self.limit]
        return "limit_type" not in self.limit and all(
            get_integer(one) is not None or one.get("class") == "PARAMETER" for one in parts
        )

    @property
    def has_unique_names(self) -> bool:
        return all(len(items) == 1 for name, items in self._named.items() if name)

    def resolve(self, expression: Json, *, prefers_alias: bool) -> Json:
        """Return the item of the select list that a position or an alias refers to, or else the expression itself."""
        position, names = get_integer(expression), get_strings(expression, "column_names")
        if position is not None and 1 <= position <= len(self.items):
            return self.items[position - 1].expression
        if len(names) != 1 or (not prefers_alias and find_column(expression, self.scope) is not None):
            return expression
        items = self._named.get(fold_name(names[0]), [])
        if len(items) > 1:
            raise NotPushableError(f"several result columns are called {names[0]}")
        return items[0].expression if items else expression

    def find_stored(self, expression: Json) -> str | None:
        return None if (column := find_column(expression, self.scope)) is None else column.stored

    def find_order(self, find_field: Callable[[Json], Field | None]) -> list[SortKey] | None:
        """Return ORDER BY as columns of the store's result, or None if DuckDB must sort."""
        keys: list[SortKey] = []
        for order in self.orders:
            field = find_field(self.resolve(get_node(order, "expression"), prefers_alias=True))
            if field is None or (order.get("null_order") == "NULLS FIRST" and field not in EVENT_ORDER):
                return None
            keys.append(SortKey(field, order.get("type") == "DESCENDING"))
        return _drop_repeats(keys)

    def find_output(self, find_field: Callable[[Json], Field | None]) -> Output | None:
        """Return the result as columns of the store's result, or None if DuckDB must compute something."""
        fields = [field for item in self.items if (field := find_field(item.expression)) is not None]
        order = self.find_order(find_field)
        if order is None or len(fields) < len(self.items) or not self.has_plain_limit:
            return None
        # The worker limits the size of rows and batches, which copies of a large value could exceed.
        if any(key.field == "_headers" for key in order) or _has_many_repeats(fields):
            return None
        return Output(fields, [item.name or item.expression for item in self.items], order)

    def make_plan(self, operation: Aggregation | Selection, output: Output | None, *, has_limit: bool) -> SelectPlan:
        limit, offset = (get_node(self.limit, name) or None if has_limit else None for name in ("limit", "offset"))
        return SelectPlan(self.node, self.scope, operation, output, limit, offset)


def _plan_aggregation(select: _Select) -> SelectPlan:
    scope, keys = select.scope, _list_group_keys(select)
    by, windows = _find_dependencies(keys, scope)
    window = find_common_window([*windows.values()]) if windows else None
    whole_columns = {select.find_stored(key) for key in keys}
    is_partial = (
        len(get_nodes(select.node, "group_sets")) > 1
        or not by.keys() <= whole_columns
        or len(windows) > 1
        or (window is not None and not any(identifies_window(key, scope) for key in keys))
    )
    if any(is_aggregate(one) for outer in select.expressions if outer["class"] == "LAMBDA" for one in walk(outer)):
        raise NotPushableError("an aggregate is inside a lambda, whose parameter may hide a column")
    if any(map(_is_named_after_aggregate, select.expressions)):
        raise NotPushableError("a struct field or a value is named after an aggregate")
    measures: dict[Measure, TopicColumn | None] = {}
    non_null = set[str]()
    for call in select.calls:
        measure, column, sees_nulls = read_measure(call, scope)
        measures |= dict.fromkeys(list_parts(measure) if is_partial else [measure], column)
        if sees_nulls and column is not None:
            non_null.add(column.stored)
            measures |= {Measure(Function.COUNT): None, Measure(Function.COUNT, column.stored): column}
    if not measures and not keys:
        raise NotPushableError("the SELECT has neither an aggregate nor a group")

    def find_field(expression: Json) -> Field | None:
        if is_aggregate(expression):
            return read_measure(expression, scope).measure
        if get_function(expression) in START_FUNCTIONS:
            return TIME if to_canonical_json(expression) in windows else None
        return stored if (stored := select.find_stored(expression)) in by else None

    has_more = {"having", "qualify"} & select.node.keys() or select.distinct_on
    is_finished = not (is_partial or has_more or (select.is_distinct and select.aggregates))
    output = select.find_output(find_field) if is_finished and all(map(find_field, keys)) else None
    aggregation = Aggregation(window, [*by.values()], measures, sorted(non_null), is_partial)
    return select.make_plan(aggregation, output, has_limit=output is not None)


def _list_group_keys(select: _Select) -> list[Json]:
    """Return the expressions that define the groups of a SELECT."""
    items = [item.expression for item in select.items]
    if not select.aggregates:
        sorted_by = [select.resolve(get_node(one, "expression"), prefers_alias=True) for one in select.orders]
        if "qualify" in select.node or not {*map(to_canonical_json, sorted_by)} <= {*map(to_canonical_json, items)}:
            raise NotPushableError("DISTINCT is combined with QUALIFY, or with an order by other columns")
        return items
    if not select.groups_by_all:
        return [select.resolve(one, prefers_alias=False) for one in get_nodes(select.node, "group_expressions")]
    # GROUP BY ALL also groups by the columns in HAVING.
    others = iter_expressions([select.node.get("having"), select.node.get("qualify")])
    if any(map(select.find_stored, others)):
        raise NotPushableError("GROUP BY ALL is combined with a column in HAVING or QUALIFY")
    return [
        item
        for item in items
        if any(one["class"] == "COLUMN_REF" or get_function(one) in PER_ROW_FUNCTIONS for one in iter_expressions(item))
    ]


def _find_dependencies(keys: Sequence[Json], scope: Scope) -> tuple[dict[str, TopicColumn], dict[str, TimeWindow]]:
    """Return the columns and the time windows that determine the values of the grouping expressions."""
    columns: dict[str, TopicColumn] = {}
    windows: dict[str, TimeWindow] = {}
    for key in keys:
        is_constant = True
        for one in iter_expressions(key, lambda node: find_window(node, scope) is not None):
            if (window := find_window(one, scope)) is not None:
                windows[to_canonical_json(one)], is_constant = window, False
            elif (column := find_column(one, scope)) is not None:
                if column.stored == TIME and one is not key:
                    raise NotPushableError(
                        "the store has no time window of this form; it has forms such as date_trunc('hour', _ts) and"
                        " time_bucket with a constant width and an origin timestamp, but no offset"
                    )
                columns[column.stored], is_constant = _check_groupable(column), False
            elif one["class"] in {"COLUMN_REF", "WINDOW"} or is_aggregate(one) or _hides_columns(one):
                raise NotPushableError("a group depends on something other than the topic's columns")
            elif get_function(one) in PER_ROW_FUNCTIONS:
                raise NotPushableError(f"a group depends on {get_function(one)}()")
        if is_constant:  # Without events there would be no group, whereas the store returns one row.
            raise NotPushableError("a group is a constant")
    return columns, windows


def _check_groupable(column: TopicColumn) -> TopicColumn:
    is_built_in = column.stored in {TIME, "_offset", "_value", "_headers"}
    if is_built_in or column.kind in {AttributeType.DOUBLE, AttributeType.JSON}:
        raise NotPushableError(f"the store does not group by {column.stored}")
    return column


def _plan_selection(select: _Select, ranks: Sequence[str], *, is_root: bool) -> SelectPlan:
    windows = [one for one in select.expressions if one["class"] == "WINDOW"]
    row_number = _find_row_number(select, ranks)
    if len(windows) > bool(row_number) or any(get_function(one) in PER_ROW_FUNCTIONS for one in select.expressions):
        raise NotPushableError("a window function or another function needs every row")
    columns = list_named_columns(select.node, select.scope)
    output = select.find_output(select.find_stored)
    if select.distinct_on or row_number:
        by = _find_newest_by(select, row_number)
        if output is not None:
            output = output._replace(order=_drop_tie_breakers(_break_ties(output.order), by))
            sorted_by = {key.field for key in output.order} - {one.stored for one in columns}
            columns += [one for one in list_columns(None) if one.stored in sorted_by]
        newest = Selection(columns, Order.TIME_DESCENDING, by)
        return select.make_plan(newest, output, has_limit=output is not None)
    keys = select.find_order(select.find_stored)
    order = None if keys is None else _find_event_order(keys)
    if select.orders and order is None:
        raise NotPushableError("ORDER BY is not the order of `_ts`")
    is_limited = "limit" in select.limit and select.has_plain_limit
    # For a plain copy of the topic, DuckDB reads the files faster than the store merges them.
    if not is_limited and not (is_root and output is not None and (select.scope.predicates or order)):
        raise NotPushableError("the SELECT has no aggregate or limit, and is not a plain filter of the whole statement")
    return select.make_plan(Selection(columns, order), output and output._replace(order=()), has_limit=True)


def _break_ties(keys: Sequence[SortKey]) -> list[SortKey]:
    """Return the sort keys and, if `_ts` is among them, the rest of the event order in its direction."""
    times = [key for key in keys if key.field == TIME]
    return _drop_repeats([*keys, *(SortKey(name, key.is_descending) for key in times for name in EVENT_ORDER)])


def _drop_repeats(keys: Sequence[SortKey]) -> list[SortKey]:
    """Return the first sort key of each field. A later one has no effect."""
    first: dict[Field, SortKey] = {}
    for key in keys:
        first.setdefault(key.field, key)
    return [*first.values()]


def _drop_tie_breakers(keys: Sequence[SortKey], unique: Sequence[str]) -> Sequence[SortKey]:
    """Return the sort keys up to the point where they include a set of columns that identifies a row."""
    missing = set[Field](unique)
    for count, key in enumerate(keys, 1):
        missing.discard(key.field)
        if not missing:
            return keys[:count]
    return keys


def _find_event_order(keys: Sequence[SortKey]) -> Order | None:
    """Return the order of the store that satisfies these sort keys, or None."""
    if tuple(key.field for key in keys) != EVENT_ORDER[: len(keys)] or len({key.is_descending for key in keys}) != 1:
        return None
    return Order.TIME_DESCENDING if keys[0].is_descending else Order.TIME


def _list_ranks(select: Json) -> list[str]:
    """Return the names of the input columns that the WHERE of a SELECT requires to be 1."""
    where, source = get_node(select, "where_clause"), get_node(select, "from_table")
    conditions = get_nodes(where, "children") if where.get("type") == "CONJUNCTION_AND" else [where]
    paths = [get_strings(_find_rank(one), "column_names") for one in conditions]
    return [path[-1] for path in paths if path and path[:-1] in ([], [source.get("alias") or source.get("table_name")])]


def _find_rank(condition: Json) -> Json:
    """Return `rank` for the condition `rank = 1` or `rank <= 1`, or else an empty node."""
    is_first = get_integer(get_node(condition, "right")) == 1
    is_first = is_first and condition.get("type") in {"COMPARE_EQUAL", "COMPARE_LESSTHANOREQUALTO"}
    return get_node(condition, "left") if is_first else {}


def _find_row_number(select: _Select, ranks: Sequence[str]) -> Json:
    """Return the call of `row_number()` that must be 1 for a row to matter, or an empty node if there is none."""
    qualify = get_node(select.node, "qualify")
    # With a LIMIT, the other rows would displace some of the first ones. Repeated names change for the reader.
    if select.limit or not select.has_unique_names:
        ranks = ()
    candidates = [_find_rank(qualify)] if qualify else [*map(make_column_ref, ranks)]
    for candidate in candidates:
        call = select.resolve(candidate, prefers_alias=not qualify)
        is_plain = call.get("type") == "WINDOW_ROW_NUMBER" and not _WINDOW_MODIFIERS & call.keys()
        if is_plain and not select.distinct_on:
            return call
    if qualify:
        raise NotPushableError("QUALIFY is not row_number() = 1")
    return {}


def _find_newest_by(select: _Select, row_number: Json) -> list[str]:
    """Return the columns for whose values DISTINCT ON or `row_number()` keeps the newest event."""
    if row_number:
        groups, orders = get_nodes(row_number, "partitions"), get_nodes(row_number, "orders")
        sorted_by = [get_node(order, "expression") for order in orders]
        for one in (*groups, *sorted_by):
            is_shadowed = select.find_stored(select.resolve(one, prefers_alias=True)) != select.find_stored(one)
            if is_shadowed:
                raise NotPushableError("row_number() refers to an alias")
    else:
        groups, orders = [select.resolve(one, prefers_alias=True) for one in select.distinct_on], select.orders
        sorted_by = [select.resolve(get_node(order, "expression"), prefers_alias=True) for order in orders]
    columns = [column for one in groups if (column := find_column(one, select.scope)) is not None]
    # Different timestamps can be the same value in SQL, namely infinity.
    if not groups or len(columns) < len(groups) or any(one.kind is AttributeType.TIMESTAMP for one in columns):
        raise NotPushableError("the groups of DISTINCT ON or row_number() are not plain columns")
    by = [*dict.fromkeys(_check_groupable(column).stored for column in columns)]
    keys = [
        SortKey(stored, order.get("type") == "DESCENDING")
        for order, one in zip(orders, sorted_by, strict=True)
        if (stored := select.find_stored(one) or "") not in by
    ]
    if _find_event_order(_drop_repeats(keys)) is not Order.TIME_DESCENDING:
        raise NotPushableError("DISTINCT ON or row_number() does not keep the newest event")
    return by


def _hides_columns(expression: Json) -> bool:
    """Return whether an expression can use columns without naming them as such."""
    # In method syntax, such as `symbol.upper()`, the column parses as the function's schema.
    if expression["class"] in {"SUBQUERY", "STAR", "POSITIONAL_REFERENCE"} or "schema" in expression:
        return True
    # DuckDB gives this name and a number to a subquery that has no alias.
    return any(fold_name(name).startswith("unnamed_subquery") for name in get_strings(expression, "column_names"))


def _has_schema_qualifier(expression: Json, scope: Scope) -> bool:
    """Return whether an expression is a name such as `main.t.n`, which does not resolve through an alias."""
    names = [*map(fold_name, get_strings(expression, "column_names"))]
    return fold_name(scope.alias) in names[1:] and find_column(expression, scope) is None


def _is_named_after_aggregate(expression: Json) -> bool:
    """Return whether the result of a call contains the text of an aggregate, which the rewriting would change."""
    arguments = get_nodes(expression, "arguments") if get_function(expression) in NAMING_FUNCTIONS else []
    return any(map(is_aggregate, iter_expressions([one for one in arguments if one.keys() == {"expression"}])))


def _has_many_repeats(values: Sequence[object]) -> bool:
    return max(Counter(values).values(), default=0) > REPEATS_MAX


def _is_order_by_all(expression: Json) -> bool:
    return expression == {"class": "STAR", "type": "STAR", "columns": True}


def _get_root(tree: Json) -> Json:
    return get_node(get_nodes(tree, "statements")[0], "node")


def _iter_tables(source: Json) -> Iterator[str]:
    """Yield the names of the tables that a FROM clause lists or joins."""
    pending = [source]
    while pending:
        if (one := pending.pop()).get("type") == "JOIN":
            pending += [get_node(one, "right"), get_node(one, "left")]
        elif one.get("type") == "BASE_TABLE":
            yield str(one.get("table_name"))


def is_sorted_by_operand_expression(node: Json) -> bool:
    """Return whether the node is a set operation whose ORDER BY has a computed expression.

    Such an expression repeats one of the operands' expressions, so the operands must not be rewritten.
    """
    return node.get("type") == "SET_OPERATION_NODE" and any(
        get_node(order, "expression").get("class") not in {"COLUMN_REF", "CONSTANT", "STAR"}
        for modifier in get_nodes(node, "modifiers")
        for order in get_nodes(modifier, "orders")
    )
