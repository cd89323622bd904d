"""Recognizes the usual idioms of other stream processors in a rejected query, and names the form that works. Pure.

The rules read only the syntax. They choose the message for a query that is rejected in any case, so a wrong guess
never changes what a view accepts.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from ...sql.binding.statement import Statement
from ...sql.pushdown.windows import START_FUNCTIONS
from ...sql.syntax.expressions import get_function, get_integer, is_aggregate, is_window_call
from ...sql.syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_path, get_text, walk
from ...sql.syntax.window_tables import END, START, find_window_table, get_input
from ..errors import UnsupportedQueryError

_RANKINGS: Final = frozenset(("dense_rank", "rank", "row_number"))
_MAXIMUMS: Final = frozenset(("max", "min"))
_INEQUALITIES: Final = frozenset({
    "COMPARE_BETWEEN", "COMPARE_GREATERTHAN", "COMPARE_GREATERTHANOREQUALTO", "COMPARE_LESSTHAN",
    "COMPARE_LESSTHANOREQUALTO",
})  # fmt: skip
_FIRST_RANK_TESTS: Final = frozenset((("COMPARE_EQUAL", 1), ("COMPARE_LESSTHANOREQUALTO", 1), ("COMPARE_LESSTHAN", 2)))
_ONE_SELECT: Final = "its query is one SELECT that reads its source once"
_NEVER_FINAL: Final = "a later event could always change the result"
_TUMBLE: Final = "FROM tumble(topic, _ts, INTERVAL 1 minute)"
_CEP_JOINS: Final = "in a cep app (docs/cep/operators.md#joins)"


def find_idiom_error(select: Json, statement: Statement) -> UnsupportedQueryError | None:
    """Return the error for a query that has a session, reads streams twice, nests OVER, or ranks by ORDER BY."""
    nodes = [*_walk_written(select)]
    if any(node.get("type") == "SET_OPERATION_NODE" for node in nodes):
        return None
    if any(get_function(group) == "session" for node in nodes for group in get_nodes(node, "group_expressions")):
        return UnsupportedQueryError(
            "a session window",
            "a session has no bound in time",
            'Write group_by(...).session("10s") in a cep app (docs/cep/windows.md#window-types).',
        )

    tables = [get_text(node, "table_name") for node in nodes if node.get("type") == "BASE_TABLE"]
    streams = [name for name in tables if name not in statement.latest]
    cte_count = sum(len(get_nodes(get_node(node, "cte_map"), "map")) for node in nodes)
    inner_selects = [node for node in nodes[1:] if node.get("type") == "SELECT_NODE"]
    inner_nodes = [node for inner in inner_selects for node in _walk_written(inner)]
    topics = [*dict.fromkeys(statement.tables[name] for name in streams if name in statement.tables)]
    if len(streams) - cte_count > 1:
        aggregates = {get_function(node) for node in inner_nodes if is_aggregate(node)}
        if len(topics) == 1 and aggregates:
            return _make_comparison_error(is_maximum=bool(aggregates & _MAXIMUMS))
        return _make_stream_join_error(topics, nodes)
    if any(map(is_window_call, inner_nodes)):
        return _find_unbounded_error(nodes) or _make_nested_call_error(inner_nodes)
    return _find_modifier_error(select)


def make_partition_error(select: Json) -> UnsupportedQueryError:
    """Return the error for a SELECT with an OVER whose partitions are not within the view's windows."""
    return _find_unbounded_error([*_walk_written(select)]) or UnsupportedQueryError(
        "OVER without its window in PARTITION BY",
        "a row would depend on events of other times",
        f"Give GROUP BY and every OVER the same window, as in {_TUMBLE} with OVER (PARTITION BY window_start ...).",
    )


def find_window_distinct_error(select: Json) -> UnsupportedQueryError | None:
    """Return the error for a rejected DISTINCT or DISTINCT ON whose keys have a window, and not the event's time."""
    distinct = next((node for node in get_nodes(select, "modifiers") if node["type"] == "DISTINCT_MODIFIER"), None)
    if distinct is None:
        return None
    items = get_nodes(select, "select_list")
    targets = get_nodes(distinct, "distinct_on_targets")
    keys = [resolve_key(target, items) for target in targets] or items
    has_event_time = any(get_path(key)[-1:] == ["_ts"] for key in keys)
    if has_event_time or not any(map(_is_window_bound, walk(keys))):
        return None
    reason = "its DISTINCT compares only events of the same time"
    if not targets:
        return UnsupportedQueryError("DISTINCT with a window", reason, "Omit DISTINCT, and write GROUP BY ALL.")
    return UnsupportedQueryError(
        "DISTINCT ON with a window",
        reason,
        "Replace DISTINCT ON and ORDER BY with QUALIFY row_number() OVER (PARTITION BY window_start ORDER BY price"
        " DESC) = 1. Put all keys of DISTINCT ON in PARTITION BY. The window may also be a time_bucket or date_trunc"
        " of _ts.",
    )


def resolve_key(key: Json, items: Sequence[Json]) -> Json:
    """Return the selected expression that a position or an alias stands for, or else the key itself."""
    for position, item in enumerate(items, 1):
        is_alias = [*map(fold_name, get_path(key))] == [fold_name(get_text(item, "alias"))]
        if is_alias or get_integer(key) == position:
            return item
    return key


def _walk_written(select: Json) -> Iterator[Json]:
    """Yield the nodes of a query, without those that the expansion of `tumble` and `hop` has added."""
    added = set[int]()
    for node in walk(select):
        if find_window_table(node) is not None:
            added.update(id(part) for part in walk(node) if part is not get_input(node))
        if id(node) not in added:
            yield node


def _make_comparison_error(*, is_maximum: bool) -> UnsupportedQueryError:
    subject, condition = ("a maximum or minimum", "price = max") if is_maximum else ("an aggregate", "price > avg")
    return UnsupportedQueryError(
        f"{subject} in a subquery or a self-join",
        _ONE_SELECT,
        f"Compare within each window: SELECT ... {_TUMBLE} QUALIFY {condition}(price) OVER (PARTITION BY window_start)."
        " That also works with hop, and with aggregates after GROUP BY.",
    )


def _make_stream_join_error(topics: Sequence[str], nodes: Sequence[Json]) -> UnsupportedQueryError:
    reason = "it can join only the latest row of each key"
    if any(node.get("ref_type") == "ASOF" for node in nodes):
        return UnsupportedQueryError("ASOF JOIN", reason, f"Use asof_join or table_join {_CEP_JOINS}.")
    if any(map(_is_time_bound, nodes)):
        return UnsupportedQueryError(
            "an interval join",
            reason,
            f"Use interval_join {_CEP_JOINS}, which can also aggregate or rank the joined rows.",
        )
    if len(topics) < 2:
        return UnsupportedQueryError(
            "a self-join",
            _ONE_SELECT,
            f"Use MATCH_RECOGNIZE to compare an event with the previous ones, or interval_join {_CEP_JOINS}.",
        )
    source, other = topics[:2]
    advice = (
        f"Create the view WITH ('lookup.wait' = 'watermark'), and write FROM \"{source}\" JOIN \"{other}.__latest\" ON"
        f" .... That joins only each key's latest row, so {other!r} must be keyed by the join key and have one row for"
        f" each key. If that is true only of {source!r}, swap the two. If it is true of neither, use interval_join"
        f" {_CEP_JOINS}. Omit the option for a table that is compacted or rarely changes, and load that first."
    )
    if any(map(_is_window_bound, nodes)):
        advice += (
            " To join within a window, apply tumble only to the source, and compare the _ts of the __latest table with"
            " window_start and window_end."
        )
    return UnsupportedQueryError("a join of two streams", "it reads only one topic as a stream", advice)


def _is_time_bound(node: Json) -> bool:
    """Return whether a condition bounds `_ts` by another column, other than by the limits of a window."""
    if node.get("type") not in _INEQUALITIES:
        return False
    paths = {tuple(map(fold_name, get_path(part))) for part in walk(node) if get_path(part)}
    has_time = any(path[-1] == "_ts" for path in paths)
    return len(paths) > 1 and has_time and not any(map(_is_window_bound, walk(node)))


def _make_nested_call_error(inner_nodes: Sequence[Json]) -> UnsupportedQueryError:
    is_ranking = any(is_window_call(node) and _get_call_name(node) in _RANKINGS for node in inner_nodes)
    return UnsupportedQueryError(
        f"{'a top-N' if is_ranking else 'OVER'} in a subquery or in WITH",
        _ONE_SELECT,
        "Keep only the inner SELECT, and move the outer condition to its QUALIFY, as in QUALIFY row_number() OVER"
        " (PARTITION BY window_start ORDER BY price DESC) <= 3.",
    )


def _find_unbounded_error(nodes: Sequence[Json]) -> UnsupportedQueryError | None:
    """Return the error for the first OVER that has no window in its PARTITION BY."""
    window_names = {fold_name(get_text(node, "alias")) for node in nodes if _is_window_bound(node)}
    for call in filter(is_window_call, nodes):
        keys = [*walk(get_nodes(call, "partitions"))]
        names = {fold_name(name) for key in keys for name in get_path(key)[-1:]}
        if names & window_names or any(map(_is_window_bound, keys)):
            continue
        if _get_call_name(call) not in _RANKINGS:
            return _make_running_error(call)
        orders = get_nodes(call, "orders")
        if _is_time_order(orders) and _keeps_first_rank(call, nodes):
            return _make_one_row_error(orders)
        return _make_top_error()
    return None


def _find_modifier_error(select: Json) -> UnsupportedQueryError | None:
    modifiers = {get_text(modifier, "type"): modifier for modifier in get_nodes(select, "modifiers")}
    orders = get_nodes(modifiers.get("ORDER_MODIFIER", {}), "orders")
    if orders and "LIMIT_MODIFIER" in modifiers:
        return _make_top_error()
    keys = get_nodes(modifiers.get("DISTINCT_MODIFIER", {}), "distinct_on_targets")
    if keys and orders and (error := find_window_distinct_error(select)) is not None:
        return error
    key_paths = [get_path(key) for key in keys]
    orders = [order for order in orders if get_path(get_node(order, "expression")) not in key_paths]
    has_time_key = any(path[-1:] == ["_ts"] for path in key_paths) or any(map(_is_truncation, keys))
    if keys and not has_time_key and _is_time_order(orders):
        return _make_one_row_error(orders)
    return None


def _get_call_name(call: Json) -> str:
    return fold_name(get_text(call, "function_name"))


def _is_truncation(node: Json) -> bool:
    return get_function(node) in START_FUNCTIONS


def _is_window_bound(node: Json) -> bool:
    return _is_truncation(node) or any(fold_name(name) in {START, END} for name in get_path(node)[-1:])


def _is_time_order(orders: Sequence[Json]) -> bool:
    return bool(orders) and get_path(get_node(orders[0], "expression"))[-1:] == ["_ts"]


def _keeps_first_rank(call: Json, nodes: Sequence[Json]) -> bool:
    alias = fold_name(get_text(call, "alias"))
    for node in nodes:
        left = get_node(node, "left")
        is_rank = left is call or (bool(alias) and [*map(fold_name, get_path(left)[-1:])] == [alias])
        if is_rank and (get_text(node, "type"), get_integer(get_node(node, "right"))) in _FIRST_RANK_TESTS:
            return True
    return False


def _make_one_row_error(orders: Sequence[Json]) -> UnsupportedQueryError:
    if orders[0].get("type") != "DESCENDING":
        return UnsupportedQueryError(
            "the first row of each key",
            "it compares only events of the same time or window",
            "To drop duplicates, write SELECT DISTINCT ON (_ts, ...) if they have the same time, and otherwise set"
            " deduplicate.ms on the topic (docs/guides/deduplication.md).",
        )
    return UnsupportedQueryError(
        "the last row of each key",
        _NEVER_FINAL,
        "Keep every row, and give it that key with the columns _ts, a, b and concat_ws('/', a, b) AS _key."
        ' The table "VIEW.__latest" then has the row that was written last for each key. If events can be late, store'
        f" the last row of each key and window instead, with {_TUMBLE} and window_start in PARTITION BY, and rank"
        ' "VIEW.__current" again when you read it.',
    )


def _make_top_error() -> UnsupportedQueryError:
    return UnsupportedQueryError(
        "a top-N without its window in PARTITION BY",
        _NEVER_FINAL,
        f"Store the top rows of each window: SELECT ... {_TUMBLE} QUALIFY row_number() OVER (PARTITION BY window_start,"
        ' ... ORDER BY price DESC) <= 10. For the top events of all time, rank "VIEW.__current" again when you read it.'
        " To rank totals of all time, store the totals of each window, and add them up when you read the view. A cep"
        " app can keep a ranking in a Faust table (docs/cep/faust.md#tables).",
    )


def _make_running_error(call: Json) -> UnsupportedQueryError:
    name = _get_call_name(call)
    frame_start = get_text(call, "start")
    in_window = f"To start anew in each window, write {_TUMBLE} and OVER (PARTITION BY window_start, ...)."
    if frame_start == "EXPR_PRECEDING_ROWS":
        subject = "a ROWS frame"
        advice = (
            "For the last ten events, use count_window(10, every=1) in a cep app, whose rows begin at a group's tenth"
            " event (docs/cep/windows.md#window-types)."
        )
    elif frame_start == "EXPR_PRECEDING_RANGE":
        subject = "a RANGE frame"
        advice = (
            "For a moving aggregate, group hop(topic, _ts, INTERVAL 1 minute, INTERVAL 10 minutes) by window_end. For a"
            " row after every event, use sliding in a cep app (docs/cep/windows.md#window-types)."
        )
    elif name in {"lag", "lead"}:
        subject = f"{name}() OVER"
        advice = "Compare neighbouring events with MATCH_RECOGNIZE, or use cep.previous in a cep app."
    else:
        subject = f"{'a running ' if 'orders' in call else ''}{name}() OVER"
        advice = (
            'Store the totals of each window, and apply OVER to "VIEW.__current" when you read it. For a row after'
            " every event, use running in a cep app (docs/cep/operators.md#running-values-and-crossings)."
        )
    return UnsupportedQueryError(
        f"{subject} without its window in PARTITION BY",
        "a row would depend on events of other times",
        f"{advice} {in_window}",
    )
