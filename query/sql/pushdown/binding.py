"""Binding of a plan: evaluates its constants and builds the query for the store. Does no I/O of its own."""

import re
from collections.abc import Sequence
from datetime import UTC, tzinfo
from typing import Final, NamedTuple, TypedDict

from store.errors import InvalidQueryError, InvalidTimeError
from store.model.events import TimeRange
from store.model.queries import AggregateQuery, AnyOf, Condition, EventsQuery, Function, Measure, Order
from store.model.schema import AttributeType
from store.model.time_zones import DAY_MS, load_zone
from store.model.weeks import MONDAY_MS, WEEK_MS

from ..syntax.byte_texts import parse_bytes
from ..syntax.constant_times import to_time_range
from ..syntax.syntax_tree import Json, get_text
from .constants import Constants, Scalar, check_exact
from .plans import (
    TIME,
    Aggregation,
    Comparison,
    Disjunction,
    NotPushableError,
    Predicate,
    SelectPlan,
    TimeWindow,
    WindowWidth,
)
from .windows import HOUR_MS

ORIGIN_OFFSET_MONTHS: Final = 360
"""The months between 1970, the store's origin for month windows, and 2000, the origin of `time_bucket`."""
TIME_US_MAX: Final = 253_402_300_800_000_000
"""The start of the year 10000. Times beyond it are left to DuckDB, which rounds them or treats them as infinite."""
_RANGE_OPERATORS: Final = {"between": (">=", "<="), **{one: (one,) for one in ("=", "<", "<=", ">", ">=")}}
_EQUALITIES: Final = frozenset(("=", "!=", "in", "not in"))
_PLAIN_KEY: Final = re.compile(r"[^\\]*|(?:\\x[0-9A-Fa-f]{2})+")
"""Text that means the same bytes in every dialect. Other backslashes may be the escapes of a `bytea`."""


class BoundSelect(NamedTuple):
    """A plan with its query. `limit` and `offset` are the plan's, and apply to the query's rows."""

    plan: SelectPlan
    query: AggregateQuery | EventsQuery
    limit: int | None
    offset: int
    zone: tzinfo = UTC
    """The session's time zone."""
    disputed_years: frozenset[int] = frozenset()
    """The years in which DuckDB's database has other rules for `zone`."""

    @property
    def has_local_days(self) -> bool:
        """Whether DuckDB must confirm the windows (`time_zones.py`)."""
        return isinstance(self.query, AggregateQuery) and self.query.zone is not None and self.query.every_ms != HOUR_MS


class _Windows(TypedDict, total=False):
    """The fields of an aggregate query that define its windows."""

    every_ms: int
    every_months: int
    origin_ms: int
    zone: tzinfo | None


def bind_plan(plan: SelectPlan, constants: Constants) -> BoundSelect:
    """Build the store's query for a plan. Raises: NotPushableError."""
    span, conditions = bind_filter(plan.scope.predicates, constants)
    limit = None if plan.limit is None else constants.evaluate_count(plan.limit)
    offset = 0 if plan.offset is None else constants.evaluate_count(plan.offset)
    operation = plan.operation
    if isinstance(operation, Aggregation):
        measures, by = [*operation.measures] or [Measure(Function.COUNT)], [one.stored for one in operation.by]
        windows = _Windows() if operation.window is None else bind_window(operation.window, constants)
        query = AggregateQuery(span=span, measures=measures, by=by, conditions=conditions, **windows)
    else:
        query = EventsQuery(
            span=span,
            columns=operation.stored_names,
            conditions=conditions,
            order=operation.order or Order.TIME,
            limit_count=None if limit is None or operation.newest_by else offset + limit,
            newest_by=operation.newest_by,
        )
    return BoundSelect(plan, query, limit, offset, constants.inputs.zone, constants.inputs.disputed_years)


def bind_filter(predicates: Sequence[Predicate], constants: Constants) -> tuple[TimeRange, list[Condition | AnyOf]]:
    """Split a filter into a time range and the remaining conditions."""
    bounds: list[tuple[str, int]] = []
    others: list[Predicate] = []
    for one in predicates:
        if (
            isinstance(one, Comparison)
            and one.column.stored == TIME
            and one.operands
            and one.operator in _RANGE_OPERATORS
        ):
            bounds += zip(_RANGE_OPERATORS[one.operator], _evaluate_times_us(one, constants), strict=True)
        else:
            others.append(one)
    return to_time_range(bounds), _bind_predicates(others, constants)


def _bind_predicates(predicates: Sequence[Predicate], constants: Constants) -> list[Condition | AnyOf]:
    conditions: list[Condition | AnyOf] = []
    for one in predicates:
        if isinstance(one, Disjunction):
            conditions.append(AnyOf([_bind_predicates(part, constants) for part in one.alternatives]))
            continue
        name, values = one.column.stored, _evaluate_operands(one, constants) if one.operands else list[Scalar]()
        if one.operator == "between":
            conditions += [Condition(name, ">=", values[0]), Condition(name, "<=", values[1])]
        elif one.operator == "not between":
            conditions.append(AnyOf([[Condition(name, "<", values[0])], [Condition(name, ">", values[1])]]))
        elif one.operator in {"in", "not in"}:
            conditions.append(Condition(name, one.operator, tuple(values)))
        else:
            conditions.append(Condition(name, one.operator, values[0] if values else None))
    return conditions


def _evaluate_operands(comparison: Comparison, constants: Constants) -> Sequence[Scalar]:
    """Evaluate the constants of a comparison to values of the column's stored type."""
    column, is_equality = comparison.column, comparison.operator in _EQUALITIES
    if comparison.is_list:
        return _evaluate_list(comparison, constants)
    if column.kind in {AttributeType.LONG, AttributeType.DOUBLE}:
        return constants.evaluate_numbers(comparison.operands, is_double=column.kind is AttributeType.DOUBLE)
    if column.kind is AttributeType.TIMESTAMP_NS:
        return [constants.evaluate_timestamp_ns(one) for one in comparison.operands]
    if column.kind is AttributeType.TIMESTAMP_US:
        return _evaluate_times_us(comparison, constants)
    if column.kind is AttributeType.TIMESTAMP:
        # Any value between two milliseconds compares with the column as the half does.
        return [us // 1_000 + (0.5 if us % 1_000 else 0) for us in _evaluate_times_us(comparison, constants)]
    if column.kind is None and is_equality:
        return [_evaluate_key(one, constants) for one in comparison.operands]
    values = [constants.evaluate_scalar(one) for one in comparison.operands]
    if column.kind is None:
        is_exact = False
    elif column.kind is AttributeType.BOOLEAN:
        is_exact = is_equality and all(isinstance(one, bool) for one in values)
    else:
        is_exact = column.kind.is_text and all(isinstance(one, str) for one in values)
    if not is_exact:
        raise NotPushableError(f"the store does not compare {column.stored} with such a value as DuckDB does")
    return values


def _evaluate_key(operand: Json, constants: Constants) -> str:
    """Evaluate a literal or a parameter to a key, as the text that the store compares."""
    value = constants.inputs.parameters.get(get_text(operand, "identifier"))
    if operand.get("class") == "PARAMETER" and isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    if operand.get("class") in {"CONSTANT", "PARAMETER"}:
        value = constants.evaluate_scalar(operand)
        if isinstance(value, str) and _PLAIN_KEY.fullmatch(value):
            return parse_bytes(value).decode(errors="surrogateescape")
    raise NotPushableError("the store does not compare _key with such a value as DuckDB does")


def _evaluate_list(comparison: Comparison, constants: Constants) -> Sequence[Scalar]:
    """Evaluate the list of `= ANY(list)`. Unlike the literals of IN, its strings do not take the column's type."""
    kind, values = comparison.column.kind, constants.evaluate_list(comparison.operands[0])
    if kind is not None and kind.is_text and isinstance(values[0], str):
        return values
    numbers = [one for one in values if not isinstance(one, str | bool)]
    if not numbers or kind not in {AttributeType.LONG, AttributeType.DOUBLE}:
        raise NotPushableError(f"the store does not compare {comparison.column.stored} with such a list")
    check_exact(numbers, is_double=kind is AttributeType.DOUBLE)
    return numbers


def _evaluate_times_us(comparison: Comparison, constants: Constants) -> list[int]:
    if comparison.unit_us is None:
        times = [constants.evaluate_timestamp_us(one) for one in comparison.operands]
    else:
        numbers = constants.evaluate_numbers(comparison.operands, is_double=True)
        times = [one * comparison.unit_us for one in numbers if isinstance(one, int)]
    if len(times) < len(comparison.operands) or not all(abs(us) < TIME_US_MAX for us in times):
        raise NotPushableError("a time is beyond the year 9999, or is a fraction of an epoch unit")
    return times


def bind_window(window: TimeWindow, constants: Constants) -> _Windows:
    width = window.width
    if not isinstance(width, WindowWidth):
        width = constants.evaluate_width(width, has_zone=bool(window.zone))
    if window.is_local is not False and constants.inputs.zone is not UTC and (width.ms or DAY_MS) >= HOUR_MS:
        if window.is_local is None:
            raise NotPushableError("GROUP BY has windows both in UTC and in the session's time zone")
        window = window._replace(zone=str(constants.inputs.zone))
    try:
        zone = load_zone(window.zone) if window.zone else None
    except (InvalidQueryError, InvalidTimeError) as error:
        raise NotPushableError("the store does not know the time zone") from error
    origin = window.origin
    origin_us = origin * 1_000 if isinstance(origin, int) else constants.evaluate_timestamp_us(origin)
    if width.months and ORIGIN_OFFSET_MONTHS % width.months == 0 and isinstance(origin, int):
        return _Windows(every_months=width.months, zone=zone)
    if width.ms is not None and width.ms > 0 and origin_us % 1_000 == 0 and abs(origin_us) < TIME_US_MAX:
        if zone is None:
            return _Windows(every_ms=width.ms, origin_ms=origin_us // 1_000 % width.ms)
        if width.ms in {HOUR_MS, DAY_MS, WEEK_MS} and origin == MONDAY_MS:
            return _Windows(every_ms=width.ms, zone=zone)
    raise NotPushableError("the store aligns windows of this width differently")
