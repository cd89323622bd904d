"""Makes DuckDB break ties in `_ts` by partition and offset, as the store does. Pure.

Every order by a topic's `_ts`, also converted or shifted, gets the two columns as its last keys, in the direction of
`_ts`. That only chooses one of the results that SQL allows. Rows with the same time remain peers for `rank()` and for
RANGE and GROUPS frames.

A subquery or CTE that keeps a topic's rows passes the two columns on under hidden names, which the stars of its
readers exclude. The push-down planner recognizes all of the rewritten forms.
"""

from collections.abc import Container, Mapping, Sequence
from copy import deepcopy
from functools import cached_property
from typing import Final

from .column_origins import (
    CLAUSES,
    ColumnTracer,
    Origin,
    get_alias,
    has_star,
    iter_joins,
    iter_operands,
    iter_sources,
    list_expressions,
    make_reference,
    make_subquery,
    select_all,
)
from .constant_times import get_arguments
from .cte_scopes import fold_name
from .expressions import (
    NAMING_FUNCTIONS,
    get_function,
    get_integer,
    get_string,
    is_constant,
    iter_expressions,
    make_call,
    make_integer,
)
from .modifier_nesting import list_sort_keys, nest_query
from .pushdown.measures import BY_TIME_FUNCTIONS
from .pushdown.plans import EVENT_ORDER, TIME
from .pushdown.rules import is_sorted_by_operand_expression
from .syntax_tree import Json, get_node, get_nodes, get_strings, get_text, to_canonical_json, walk
from .time_macros import EVENT_KEY

TIE_COLUMNS: Final = EVENT_ORDER[1:]
_BY_ARGUMENT: Final = frozenset(
    (*BY_TIME_FUNCTIONS, "arg_min_null", "arg_max_null", "arg_min_nulls_last", "arg_max_nulls_last")
)
"""The aggregates that choose rows by their second argument."""
_ARBITRARY: Final = frozenset(("any_value", "arbitrary"))
_ORDER_SENSITIVE: Final = _BY_ARGUMENT | _ARBITRARY | {
    "array_agg", "first", "first_value", "group_concat", "last", "last_value", "list",
    "listagg", "nth_value", "string_agg",
}  # fmt: skip
_FRAMELESS: Final = frozenset(("row_number", "ntile", "lag", "lead"))
_BY_PEERS: Final = frozenset(("rank", "dense_rank", "rank_dense", "percent_rank", "cume_dist", "fill"))
_EPOCH_FUNCTIONS: Final = frozenset(("epoch", "epoch_ms", "epoch_us", "epoch_ns"))
_EXACT_TYPES: Final = frozenset((
    "datetime", "timestamp", "timestamp with time zone", "timestamp_ms", "timestamp_ns", "timestamp_us", "timestamptz",
    "timestamptz_ns", "text", "varchar",
))  # fmt: skip
_DEFAULT_FRAME: Final[Json] = {"start": "UNBOUNDED_PRECEDING", "end": "CURRENT_ROW_RANGE"}
_LATER_LEFT: Final = {
    "COMPARE_GREATERTHAN": True,
    "COMPARE_GREATERTHANOREQUALTO": True,
    "COMPARE_LESSTHAN": False,
    "COMPARE_LESSTHANOREQUALTO": False,
}


def may_have_ties(node: Json) -> bool:
    """Return whether a node orders rows. A statement without such a node needs no rewriting."""
    is_ordered = "orders" in node or "arg_orders" in node or node.get("ref_type") == "ASOF"
    return is_ordered or ("function_name" in node and _get_name(node) in _BY_ARGUMENT)


def break_ties(tree: Json, tables: Mapping[str, Container[str]]) -> bool:
    """Rewrite a statement in place, and return whether it changed. `tables` has the topics' folded column names."""
    tracer = ColumnTracer(tree, tables)
    unions = [one for one in tracer.nodes if _is_union_sorted_by_time(one, tracer)]
    for union in unions:  # A union can be sorted only by its result columns.
        nest_query(union)
    try:
        return _TieBreaker(ColumnTracer(tree, tables) if unions else tracer).rewrite() or bool(unions)
    except RecursionError:  # Hundreds of CTEs read each other. The changes so far are each complete.
        return True


def _is_union_sorted_by_time(query: Json, tracer: ColumnTracer) -> bool:
    """Return whether a query is a UNION ALL whose ORDER BY has `_ts`, and only the names of result columns."""
    if query.get("type") != "SET_OPERATION_NODE" or not _keeps_rows(query):
        return False
    paths = [get_strings(one, "column_names") for one in list_sort_keys(get_nodes(query, "modifiers"))]
    source = make_subquery(query)
    origins = [tracer.trace_in(source, fold_name(path[0])) if len(path) == 1 else None for path in paths]
    return all(origins) and any(_may_be_time(one, tracer) for one in origins)


def _may_be_time(origin: Origin | None, tracer: ColumnTracer) -> bool:
    """Return whether a column is a topic's `_ts`. Of a union, only the first operand is examined."""
    while origin is not None and origin.items:
        origin = _trace_time(*origin.items[0], tracer)
    return origin is not None and origin.column == TIME


def _trace_time(select: Json, expression: Json, tracer: ColumnTracer) -> Origin | None:
    column = _unwrap_time(expression)
    return tracer.trace(select, column) or tracer.trace(select, _unwrap_time(tracer.find_aliased(select, column) or {}))


class _TieBreaker:
    def __init__(self, tracer: ColumnTracer) -> None:
        self._tracer = tracer
        self._hidden: dict[tuple[int, str], Sequence[str]] = {}
        self._is_changed = False

    def rewrite(self) -> bool:
        tracer = self._tracer
        repeated = {id(one) for node in tracer.nodes if is_sorted_by_operand_expression(node) for one in walk(node)}
        selects = [one for one in tracer.selects if id(one) not in repeated]
        for select in selects:
            if _keeps_rows(select):
                for modifier in get_nodes(select, "modifiers"):
                    self._extend(select, get_nodes(modifier, "orders"), prefers_alias=True)
            for call in [*iter_expressions([select.get(name) for name in CLAUSES], _is_named_after_arguments)]:
                # In a grouped SELECT, windows see the groups instead of the topic's rows.
                if call["class"] == "FUNCTION" or (call["class"] == "WINDOW" and not _is_grouped(select)):
                    self._rewrite_call(select, call)
        # A join's input is replaced last, because the tracer knows only the original one.
        joins = [(one, join) for one in selects for join in iter_joins(one) if join.get("ref_type") == "ASOF"]
        for join, condition in [(join, self._find_asof_condition(select, join)) for select, join in joins]:
            if condition:
                right = get_node(join, "right")
                qualified = select_all(right) | {"qualify": condition}
                join["right"] = make_subquery(qualified) | {"alias": get_alias(right)}
        return self._is_changed

    def _rewrite_call(self, select: Json, call: Json) -> None:
        name, arguments = _get_name(call), get_nodes(call, "arguments")
        if name in _BY_PEERS:
            return
        if name in _BY_ARGUMENT and len(arguments) > 1 and not call.get("distinct"):
            time = get_node(arguments[1], "expression")
            if keys := self._find_keys(select, time):
                arguments[1]["expression"] = make_call(EVENT_KEY, time, *keys)
        # DuckDB allows DISTINCT only with an order by the arguments.
        is_sensitive = name in _ORDER_SENSITIVE and not call.get("distinct")
        own_orders = get_nodes(call, "arg_orders") or get_nodes(get_node(call, "order_bys"), "orders")
        if is_sensitive or name in _FRAMELESS:
            self._extend(select, own_orders)
        if call["class"] != "WINDOW":
            return
        orders, bounds = get_nodes(call, "orders"), [call.get("start_expr"), call.get("end_expr")]
        if not _depends_on_peers(call) or _is_first_of_partition(call):
            self._extend(select, orders)
        elif name in _FRAMELESS and not own_orders and all(one.get("class") != "PARAMETER" for one in walk(bounds)):
            if self._extend(select, orders):  # A RANGE with a distance would allow only one key.
                call.pop("start_expr", None)
                call.pop("end_expr", None)
                call |= _DEFAULT_FRAME
        elif is_sensitive and name not in _BY_ARGUMENT | _ARBITRARY and not own_orders:
            own_orders = deepcopy(orders)
            if self._extend(select, own_orders):
                call["arg_orders"] = own_orders

    def _extend(self, select: Json, orders: list[Json], *, prefers_alias: bool = False) -> bool:
        """Append the keys that break the ties of each time in an ORDER BY, and return whether there were any."""
        count = len(orders)
        for order in orders[:count]:
            key = get_node(order, "expression")
            if prefers_alias and (position := get_integer(key)) is not None:
                key = self._tracer.find_at(select, position - 1) or {}
            elif prefers_alias:
                key = self._tracer.find_aliased(select, key) or key
            orders += [order | {"expression": one} for one in self._find_keys(select, key)]
        return len(orders) > count

    def _find_keys(self, select: Json, time: Json) -> list[Json]:
        """Return the partition and the offset that belong to an expression, or nothing unless it is a topic's `_ts`."""
        origin = _trace_time(select, time, self._tracer)
        return [] if origin is None else self._list_keys(origin)

    def _list_keys(self, origin: Origin) -> list[Json]:
        names = self._pass_on(origin) if origin.items else TIE_COLUMNS if origin.column == TIME else ()
        self._is_changed |= bool(names)
        return [make_reference(get_alias(origin.source), name) for name in names]

    def _pass_on(self, origin: Origin) -> Sequence[str]:
        """Add the partition and the offset of a time to the result of its subquery, and return their names."""
        query = self._tracer.get_query(origin.source)
        known = id(query), to_canonical_json(origin.items[0][1])
        if known in self._hidden:
            return self._hidden[known]
        self._hidden[known] = ()
        names = [f"{name} (tie {len(self._hidden)})" for name in TIE_COLUMNS]
        stars = [self._find_stars(select, source) for select, source in self._readers[id(query)]]
        if None in stars or not all(map(_keeps_rows, iter_operands(query))):
            return ()
        keys = [self._find_keys(select, time) for select, time in origin.items]
        if not all(keys):
            return ()
        for (select, _), own in zip(origin.items, keys, strict=True):
            get_nodes(select, "select_list").extend(key | {"alias": name} for key, name in zip(own, names, strict=True))
        for star in {id(star): star for found in stars for star in found or ()}.values():
            _exclude(star, names)
        self._hidden[known] = names
        return names

    def _find_stars(self, select: Json, source: Json) -> list[Json] | None:
        """Return the stars that include a source's columns, or None if further columns could not be hidden."""
        alias = fold_name(get_alias(source)) or "unnamed_subquery"
        is_value = any(name == alias or name.startswith("unnamed_subquery") for name in self._unqualified_names)
        if not select or (is_value and self._tracer.trace_in(source, alias) is None):
            return None
        query = self._tracer.get_query(source)
        is_repeated = sum(self._tracer.get_query(one) is query for one in iter_sources(select)) > 1
        if is_repeated and any(join.get("ref_type") == "NATURAL" for join in iter_joins(select)):
            return None  # The join would compare the hidden columns too.
        if all(one is not source for one in iter_sources(select, is_output=True)):
            return []
        expressions = list_expressions(select, [name for name in CLAUSES if name != "modifiers"])
        ordering = [one for one in list_expressions(select, ["modifiers"]) if "expr" in one]
        items = {*map(id, get_nodes(select, "select_list"))}
        # The alias of a pattern can refer to its groups.
        has_groups = any("\\" in get_text(one, "alias") for one in expressions)
        stars: dict[int, Json] = {}
        for one in (*expressions, *ordering):
            if one["class"] not in {"STAR", "POSITIONAL_REFERENCE"} or id(one) in stars:
                continue
            choice = get_node(one, "expr")
            is_plain = one["class"] == "STAR" and ("columns" in one or id(one) in items)
            if get_function(choice) == "list_filter" and has_star(choice):
                stars |= {id(star): star for star in iter_expressions(choice) if star["class"] == "STAR"}
            elif (get_string(choice) is not None and not has_groups) if choice else is_plain:
                stars[id(one)] = one
            elif get_function(choice) != "list_value":
                return None
        return [one for one in stars.values() if fold_name(get_text(one, "relation_name")) in {"", alias}]

    @cached_property
    def _unqualified_names(self) -> set[str]:
        paths = [get_strings(node, "column_names") for node in self._tracer.nodes]
        return {fold_name(path[0]) for path in paths if len(path) == 1}

    @cached_property
    def _readers(self) -> dict[int, list[tuple[Json, Json]]]:
        """The uses of each subquery and CTE, with the SELECT that reads it. That is empty for the input of a PIVOT."""
        selects = {id(source): select for select in self._tracer.selects for source in iter_sources(select)}
        readers: dict[int, list[tuple[Json, Json]]] = {}
        for source in self._tracer.nodes:
            if "class" not in source and (query := self._tracer.get_query(source)):
                readers.setdefault(id(query), []).append((selects.get(id(source), {}), source))
        return readers

    def _find_asof_condition(self, select: Json, join: Json) -> Json:
        """Return the condition that keeps one of the rows between which an ASOF join cannot choose, or an empty node.

        That is the last one in event order if the join looks back in time, and otherwise the first.
        """
        right, tracer = get_node(join, "right"), self._tracer
        using = [make_reference(get_alias(right), name) for name in get_strings(join, "using_columns")]
        origins = {id(one): tracer.trace_in(right, fold_name(get_strings(one, "column_names")[-1])) for one in using}
        columns, times = [*using], [(one, True) for one in using[-1:]]
        for one in iter_expressions(join.get("condition")):
            if one["class"] == "COLUMN_REF" and (origin := tracer.trace(select, one)) and origin.source is right:
                origins[id(one)] = origin
                columns.append(one)
            elif _may_read(one, right) and tracer.trace(select, one) is None:
                return {}
            if (is_later := _LATER_LEFT.get(get_text(one, "type"))) is not None:
                times += [(get_node(one, "right"), is_later), (get_node(one, "left"), not is_later)]
        for time, looks_back in times if join.get("join_type") in {"INNER", "LEFT"} else ():
            if (origin := origins.get(id(_unwrap_time(time)))) is not None and (keys := self._list_keys(origin)):
                order = {"type": "DESCENDING" if looks_back else "ASCENDING", "null_order": "ORDER_DEFAULT"}
                rank = make_call("row_number") | _DEFAULT_FRAME | {"class": "WINDOW", "type": "WINDOW_ROW_NUMBER"}
                del rank["order_bys"]
                rank |= {"partitions": deepcopy(columns), "orders": [order | {"expression": key} for key in keys]}
                return {"class": "COMPARISON", "type": "COMPARE_EQUAL", "left": rank, "right": make_integer(1)}
        return {}


def _may_read(expression: Json, source: Json) -> bool:
    """Return whether an expression itself, without its operands, may read a column of a source."""
    names = [*map(fold_name, get_strings(expression, "column_names"))]
    is_column = len(names) == 1 or fold_name(get_alias(source)) in names
    return is_column or expression["class"] == "SUBQUERY" or "schema" in expression


def _unwrap_time(expression: Json) -> Json:
    """Return the operand of the conversions and shifts that keep different times apart, or else the expression."""
    while True:
        name, arguments = get_function(expression), get_arguments(expression)
        if fold_name(get_text(get_node(expression, "type_expr"), "type_name")) in _EXACT_TYPES:
            expression = get_node(expression, "child")
        elif name in _EPOCH_FUNCTIONS and len(arguments) == 1:
            expression = arguments[0]
        elif len(arguments) != 2:
            return expression
        elif name in {"+", "-"} and is_constant(arguments[1]):
            expression = arguments[0]
        elif (name in {"+", "timezone"} and is_constant(arguments[0])) or (
            name == "date_part" and fold_name(get_string(arguments[0]) or "") == "epoch"
        ):
            expression = arguments[1]
        else:
            return expression


def _exclude(star: Json, names: Sequence[str]) -> None:
    """Hide columns from a star. `COLUMNS('pattern')` cannot exclude any, so it becomes a filter of a star that can."""
    if "expr" in star:
        column, pattern = make_reference("", "name"), get_node(star, "expr")
        test: Json = {"class": "LAMBDA", "type": "LAMBDA", "syntax_type": "LAMBDA_KEYWORD", "lhs": column}
        test |= {"expr": make_call("regexp_matches", column, pattern)}
        star["expr"] = make_call("list_filter", {"class": "STAR", "type": "STAR", "exclude_list": [*names]}, test)
    else:
        star["exclude_list"] = [*get_strings(star, "exclude_list"), *names]


def _get_name(call: Json) -> str:
    return "" if "schema" in call else fold_name(get_text(call, "function_name"))


def _is_grouped(select: Json) -> bool:
    return "group_sets" in select or select.get("aggregate_handling") != "STANDARD_HANDLING"


def _keeps_rows(query: Json) -> bool:
    """Return whether each result row is one input row. A SELECT that only aggregates has no column `_ts` anyway."""
    if query.get("type") == "SET_OPERATION_NODE":
        return query.get("setop_type") in {"UNION", "UNION_BY_NAME"} and query.get("setop_all", True) is True
    modifiers = get_nodes(query, "modifiers")
    is_distinct = any(one.get("type") == "DISTINCT_MODIFIER" and "distinct_on_targets" not in one for one in modifiers)
    return query.get("type") == "SELECT_NODE" and not is_distinct and not _is_grouped(query)


def _depends_on_peers(window: Json) -> bool:
    bounds = get_text(window, "start") + get_text(window, "end")
    return "RANGE" in bounds or "GROUPS" in bounds or window.get("exclude_clause") in {"GROUP", "TIES"}


def _is_first_of_partition(window: Json) -> bool:
    """Return whether a window function gives the first row whatever its peers are, which saves a slow `arg_orders`."""
    is_plain = _DEFAULT_FRAME.items() <= window.items() and not {"ignore_nulls", "exclude_clause", "arg_orders"} & {
        *window
    }
    return is_plain and _get_name(window) == "first_value"


def _is_named_after_arguments(call: Json) -> bool:
    return get_function(call) in NAMING_FUNCTIONS and any(len(one) == 1 for one in get_nodes(call, "arguments"))
