"""Gives a frame such as `RANGE interval '1 day' PRECEDING` PostgreSQL's rows if its offset has days or months. Blocks.

A day before 02:50 can be later than a day before 03:10, if that day skipped an hour. In any zone, a month before
March 28 at 23:00 is later than a month before March 29 at 01:00. PostgreSQL never moves an end of a frame backward, so
the end is the running maximum of these times. That is another window function, and DuckDB cannot nest two. The SELECT
is therefore split: an inner one computes all operands, and an outer one the original windows.
"""

from copy import deepcopy
from datetime import UTC, tzinfo
from functools import partial
from typing import Final, cast

from store.errors import InvalidQueryError
from store.inspection.warning_codes import WarningCode

from ...binding.bindings import Relation
from ...syntax.constant_times import fold_days, fold_interval_us
from ...syntax.expressions import (
    NAMING_FUNCTIONS,
    NULL,
    get_function,
    get_integer,
    has_star,
    is_aggregate,
    is_constant,
    is_grouped,
    iter_expressions,
    make_cast,
    make_reference,
    make_string,
    wrap,
)
from ...syntax.syntax_tree import Json, get_bare_name, get_node, get_nodes, get_strings, get_text, walk
from ..draft import Draft, Purpose
from ..modifier_nesting import make_subquery, select_all
from .calendar_rules import has_clock_changes, spell_local_shift, spell_shift
from .expression_types import ExpressionTypes
from .rules import Call, Rewriter, copy_repeats

_OFFSET_KINDS: Final = frozenset(("EXPR_PRECEDING_RANGE", "EXPR_FOLLOWING_RANGE"))
_KEY_TYPE_MARK: Final = "timestamp_key_type"
_INNER_CLAUSES: Final = ("from_table", "where_clause", "group_expressions", "group_sets", "having", "sample")
_UNSPLIT_CAUSE: Final = "a RANGE frame of days or months may have other rows than in PostgreSQL"
_UNSPLIT_MESSAGE: Final = (
    "Near a change of clocks or the end of a month, this RANGE frame may have other rows than in PostgreSQL. Name the"
    " columns instead of using COLUMNS or a star in an expression. If the window function is compared with a subquery,"
    " compute it in a subquery of its own."
)
_VIEW_MESSAGE: Final = (
    "A materialized view in the dialect postgresql cannot have a RANGE frame of months, or of days in a time zone with"
    " clock changes. Write the offset as a literal of a fixed length, such as INTERVAL '24 hours'."
)
_CONDITIONAL_TYPES: Final = frozenset(("CASE_EXPR", "OPERATOR_COALESCE", "CONJUNCTION_AND", "CONJUNCTION_OR"))
_COMPOUND_CLASSES: Final = frozenset(("BETWEEN", "CASE", "CAST", "COMPARISON", "CONJUNCTION", "FUNCTION", "OPERATOR"))


def type_range_frames(types: ExpressionTypes) -> bool:
    """Make a parameter that is the offset from a time an interval, and mark the windows whose key is a timestamp."""
    is_changed = False
    for window, *_ in [*types.calls.values()]:
        for end in _list_offset_ends(window):
            key_type = types.find(_get_key(window)).name
            if key_type.startswith("TIMESTAMP"):
                window[_KEY_TYPE_MARK] = key_type
            offset = get_node(window, f"{end}_expr")
            if offset["class"] == "PARAMETER" and key_type.startswith(("DATE", "TIME", "INTERVAL")):
                wrap(offset, partial(make_cast, type_name="INTERVAL"))
                is_changed = True
    return is_changed


def advance_range_frames(draft: Draft) -> bool:
    """Replace an offset in days or months by the exact distance to the end of PostgreSQL's frame.

    Session:
        postgres_dialect = postgresql
        TimeZone = Europe/Berlin
    Before:
        SELECT count(*) OVER (ORDER BY _ts RANGE INTERVAL '1 day' PRECEDING) AS c FROM events
    After:
        SELECT count(*) OVER (ORDER BY "~operand 2" RANGE "~operand 1" PRECEDING) AS c
        FROM (
            SELECT NULL AS "~item 0", to_microseconds(coalesce(
                epoch_us(_ts) - max(epoch_us((_ts::TIMESTAMP - (INTERVAL '1 day')::INTERVAL)::TIMESTAMPTZ))
                OVER (ORDER BY _ts ROWS UNBOUNDED PRECEDING), 0)) AS "~operand 1", _ts AS "~operand 2"
            FROM events)
    """
    if not draft.is_postgresql:
        return False
    is_changed = False
    for query in draft.binding.queries:
        windows = [one for one in query.expressions if _KEY_TYPE_MARK in one and _list_calendar_ends(one, draft)]
        if not windows:
            continue
        if draft.purpose is Purpose.DEFINE:
            raise InvalidQueryError(_VIEW_MESSAGE)
        if not _can_split(query, draft):
            draft.warn(WarningCode.INEXACT_RANGE_FRAME, "", "", _UNSPLIT_CAUSE, _UNSPLIT_MESSAGE)
            continue
        splitter = _SelectSplitter(query.node, draft)
        for window in windows:
            for end in _list_calendar_ends(window, draft):
                window[f"{end}_expr"] = splitter.add_column(_make_distance(window, end, draft))
        splitter.split()
        is_changed = True
    if is_changed:
        copy_repeats(draft.tree)
    return is_changed


def _get_key(window: Json) -> Json:
    return get_node(get_nodes(window, "orders")[0], "expression")


def _get_key_zone(window: Json, draft: Draft) -> tzinfo:
    return draft.inputs.zone if window[_KEY_TYPE_MARK] in {"TIMESTAMPTZ", "TIMESTAMP_NS"} else UTC


def _list_offset_ends(window: Json) -> list[str]:
    """Return the ends of a RANGE frame that have an offset."""
    has_one_key = window["class"] == "WINDOW" and len(get_nodes(window, "orders")) == 1
    return [end for end in ("start", "end") if has_one_key and get_text(window, end) in _OFFSET_KINDS]


def _list_calendar_ends(window: Json, draft: Draft) -> list[str]:
    """Return the ends of a frame whose offsets may have months, or days of different lengths."""
    do_days_vary = has_clock_changes(_get_key_zone(window, draft))
    ends = list[str]()
    for end in _list_offset_ends(window):
        offset = get_node(window, f"{end}_expr")
        has_varying_days = do_days_vary and fold_days(offset, draft.inputs)
        is_exact = fold_interval_us(offset, draft.inputs) is not None and not has_varying_days
        is_same_for_all_rows = is_constant(offset) or offset["class"] == "SUBQUERY"
        if is_same_for_all_rows and not is_exact:
            ends.append(end)
    return ends


def _can_split(query: Relation, draft: Draft) -> bool:
    """Return whether the outer SELECT can do without the tables, and each operand is a single column."""
    own_columns = {id(column) for source in query.sources for column in source.columns.values()}
    clauses = [query.node.get(name) for name in ("select_list", "qualify", "modifiers")]
    for node in iter_expressions(clauses, lambda _: False):
        if node["class"] != "STAR" and has_star(node):
            has_columns_call = any(part.get("columns") for part in iter_expressions(node, lambda _: False))
            if has_columns_call or _has_window(node):
                return False
        if node["class"] == "SUBQUERY" and _has_window(get_node(node, "child")):
            references = [part for part in walk(get_node(node, "subquery")) if part.get("class") == "COLUMN_REF"]
            if any(id(draft.binding.resolve(reference)) in own_columns for reference in references):
                return False
    return True


def _has_window(expression: Json) -> bool:
    return any(node["class"] == "WINDOW" for node in iter_expressions(expression))


def _reads_group(expression: Json) -> bool:
    return is_aggregate(expression) or expression["type"] == "GROUPING_FUNCTION"


def _name_fields(call: Json) -> None:
    """Spell the name that a column gives its field in a call such as `struct_pack(id)`."""
    for argument in get_nodes(call, "arguments"):
        value = get_node(argument, "expression")
        if value["class"] == "COLUMN_REF":
            argument.setdefault("name", get_strings(value, "column_names")[-1])


def _make_distance(window: Json, end: str, draft: Draft) -> Json:
    """Return the interval between a row and an end of its frame, in microseconds."""
    is_descending = get_nodes(window, "orders")[0].get("type") == "DESCENDING"
    is_earlier = (window[end] == "EXPR_PRECEDING_RANGE") != is_descending
    operator = "-" if is_earlier else "+"
    offset = get_node(window, f"{end}_expr")
    # A time in nanoseconds is an instant too, although DuckDB's type has no zone.
    time = "make_timestamptz(epoch_us($1))" if window[_KEY_TYPE_MARK] == "TIMESTAMP_NS" else "$1"
    if fold_days(offset, draft.inputs):
        bound = spell_local_shift(time, operator, "$2::INTERVAL")
    else:
        bound = spell_shift(time, operator, "$2", _get_key_zone(window, draft))
    reached = f"{'min' if is_descending else 'max'}(epoch_us({bound})) OVER (ROWS UNBOUNDED PRECEDING)"
    distance_us = f"epoch_us($1) - {reached}" if is_earlier else f"{reached} - epoch_us($1)"
    call = Call(window, "RANGE", [_get_key(window), offset], draft, Rewriter(draft, {}))
    distance = deepcopy(call.fill(f"to_microseconds(coalesce({distance_us}, 0))"))
    running = next(node for node in walk(distance) if node.get("class") == "WINDOW")
    running.update({clause: deepcopy(window[clause]) for clause in ("partitions", "orders") if clause in window})
    return distance


class _SelectSplitter:
    """Moves everything that a SELECT computes before its window functions into a subquery."""

    def __init__(self, select: Json, draft: Draft) -> None:
        self._select = select
        self._binding = draft.binding
        self._items = get_nodes(select, "select_list")
        self._added: list[Json] = []
        self._references: set[int] = set()
        self._conditional_parts: set[int] = set()

    def add_column(self, expression: Json) -> Json:
        """Have the subquery compute an expression, and return a reference to it."""
        name = f"~operand {len(self._added) + 1}"
        self._added.append(expression | {"alias": name})
        reference = make_reference(name)
        self._references.add(id(reference))
        return reference

    def split(self) -> None:
        select = self._select
        # The items keep their positions and names in the subquery, because GROUP BY may refer to them.
        inner_items = [self._copy_item(item, position) for position, item in enumerate(self._items)]
        outer_items = [self._lift_item(item, position) for position, item in enumerate(self._items)]
        for clause in ("qualify", "modifiers"):
            if clause in select:
                select[clause] = self._lift(select[clause], frozenset(), is_after_select=True)
        inner = select_all(get_node(select, "from_table"))
        inner.update({clause: select.pop(clause) for clause in _INNER_CLAUSES if clause in select})
        inner["aggregate_handling"] = select["aggregate_handling"]
        select["aggregate_handling"] = "STANDARD_HANDLING"
        inner["select_list"] = [*inner_items, *self._added]
        select["select_list"] = outer_items
        select["from_table"] = make_subquery(inner)

    def _copy_item(self, item: Json, position: int) -> Json:
        if item["class"] == "STAR":
            # The prefix lets the outer SELECT find the columns of this star, whose names DuckDB puts in place of \0.
            return item | {"columns": True, "alias": f"~item {position} " + (get_text(item, "alias") or r"\0")}
        if self._must_stay(item, frozenset()):
            return NULL | {"alias": f"~item {position}"}
        return deepcopy(item)

    def _lift_item(self, item: Json, position: int) -> Json:
        if item["class"] == "STAR":
            pattern = make_string(f"(?s)^~item {position} (.*)")
            return {"class": "STAR", "type": "STAR", "columns": True, "expr": pattern, "alias": r"\1"}
        lifted = cast("Json", self._lift(item, frozenset(), is_after_select=False))
        if "alias" not in item and item["class"] == "COLUMN_REF":
            return lifted | {"alias": get_strings(item, "column_names")[-1]}
        return lifted

    def _lift(self, value: object, parameters: frozenset[str], *, is_after_select: bool) -> object:
        """Replace the outermost expressions that the subquery can compute. `parameters` are those of lambdas."""
        if isinstance(value, list):
            return [self._lift(one, parameters, is_after_select=is_after_select) for one in cast("list[object]", value)]
        if not isinstance(value, dict):
            return value
        node = cast("Json", value)
        if "class" in node:
            is_result_name = is_after_select and self._find_item(node) is not None
            if is_result_name or node["class"] == "POSITIONAL_REFERENCE" or is_constant(node):
                return node
            if not self._must_stay(node, parameters) and id(node) not in self._conditional_parts:
                return self.add_column(node) | ({"alias": node["alias"]} if "alias" in node else {})
            if node["type"] in _CONDITIONAL_TYPES or get_function(node) in {"if", "ifnull"}:
                self._keep_conditional_parts(node)
            if get_function(node) in NAMING_FUNCTIONS:
                _name_fields(node)
            if node["class"] == "LAMBDA":
                parameters |= {get_bare_name(one) for one in walk(get_node(node, "lhs"))} - {""}
        return {
            key: child if key == "subquery" else self._lift(child, parameters, is_after_select=is_after_select)
            for key, child in node.items()
        }

    def _keep_conditional_parts(self, choice: Json) -> None:
        """Keep the operations of a choice in the outer SELECT, because they may fail in the rows that skip them."""
        for node in iter_expressions(choice, self._is_indivisible):
            if not self._is_indivisible(node):
                self._conditional_parts.add(id(node))

    def _is_indivisible(self, expression: Json) -> bool:
        """Return whether the operands of an expression may be unavailable after grouping, or it has none."""
        if expression["class"] not in _COMPOUND_CLASSES or _reads_group(expression):
            return True
        parts = [*iter_expressions(expression)]
        follows_grouping = any(part["class"] == "WINDOW" or _reads_group(part) for part in parts)
        return not follows_grouping and self._may_group_by_expression()

    def _may_group_by_expression(self) -> bool:
        keys = get_nodes(self._select, "group_expressions")
        for key in keys:
            position = get_integer(key) or 0
            item = self._items[position - 1] if 0 < position <= len(self._items) else self._find_item(key)
            if (item or key)["class"] != "COLUMN_REF":
                return True
        return not keys and is_grouped(self._select)

    def _must_stay(self, expression: Json, parameters: frozenset[str]) -> bool:
        """Return whether an expression depends on a window function, multiplies rows, or is a part of a lambda."""
        if expression["class"] in {"LAMBDA", "STAR"}:
            return True
        for node in iter_expressions([expression, get_node(expression, "child")], lambda _: False):
            is_late = node["class"] == "WINDOW" or get_function(node) in {"unnest", "unlist"}
            if is_late or id(node) in self._references or get_bare_name(node) in parameters:
                return True
            item = self._find_item(node)
            if item is not None and any(one.get("class") == "WINDOW" for one in walk(item)):
                return True
        return False

    def _find_item(self, reference: Json) -> Json | None:
        """Return the item of the select list whose alias an expression is."""
        column = self._binding.resolve(reference) if get_bare_name(reference) else None
        return next((item for item in self._items if column is not None and item is column.expression), None)
