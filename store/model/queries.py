"""Event queries and aggregate queries as values. All time ranges are half-open: [first_ms, end_ms)."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import tzinfo
from enum import StrEnum
from typing import TypeAlias

from .events import ALL_TIME, TimeRange

# Built-in columns, which every event has regardless of the topic's schema.
RECORD_COLUMNS = frozenset({"_ts", "_partition", "_offset", "_key", "_value", "_headers", "_late"})
# The limit on the nesting of `AnyOf`.
FILTER_DEPTH_MAX = 64


class Order(StrEnum):
    TIME = "time"
    TIME_DESCENDING = "-time"
    ARRIVAL = "arrival"


class Complete(StrEnum):
    """Which events a query sees. NOW: all. WATERMARK: only final ones (up to the watermark and below the cut)."""

    NOW = "now"
    WATERMARK = "watermark"


class Function(StrEnum):
    COUNT = "count"
    SUM = "sum"
    MIN = "min"
    MAX = "max"
    MEAN = "mean"
    FIRST = "first"
    LAST = "last"
    OHLC = "ohlc"
    STDDEV = "stddev"
    VAR = "var"
    QUANTILE = "quantile"
    DISTINCT = "distinct"


class Fill(StrEnum):
    NONE = "none"
    NULL = "null"
    PREVIOUS = "prev"
    ZERO = "0"


Constant: TypeAlias = str | int | float | bool | None


@dataclass(frozen=True, slots=True)
class Condition:
    """A filter `attribute operator value`, with one of = != < <= > >=. It may also name `_key` or `_partition`.

    The operators `in` and `not in` take a non-empty tuple. `a in (x, y)` means `a = x or a = y`, and `a not in (x, y)`
    means `a != x and a != y`.
    """

    attribute: str
    operator: str
    value: Constant | tuple[Constant, ...]


@dataclass(frozen=True, slots=True)
class AnyOf:
    """A disjunction: an event must pass all filters of at least one alternative. Without alternatives, none passes."""

    alternatives: Sequence[Sequence["Condition | AnyOf"]]


Filter: TypeAlias = Condition | AnyOf


def iter_conditions(filters: Iterable[Filter]) -> Iterator[Condition]:
    """Yield the conditions of the filters at every depth, from left to right."""
    for one in filters:
        if isinstance(one, AnyOf):
            for alternative in one.alternatives:
                yield from iter_conditions(alternative)
        else:
            yield one


@dataclass(frozen=True, slots=True)
class Measure:
    """One requested aggregate. `attribute` may be None only for a count.

    `word` is the function's name as the query wrote it, if that differs from `function`. `rank`, in (0, 1), is set for
    quantiles; 0.5 is the median. The field names are part of the messages to history workers.
    """

    function: Function
    attribute: str | None = None
    word: str | None = None
    rank: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventsQuery:
    """A query for individual events. None means all columns for `columns`, and no limit for `limit_count`.

    `cursor` is an opaque position from an earlier result. An event must meet all `conditions`. `newest_by` keeps only
    the newest event for each combination of values in those columns, and requires the order `-time`.
    """

    span: TimeRange = ALL_TIME
    columns: Sequence[str] | None = None
    conditions: Sequence[Filter] = ()
    order: Order = Order.TIME
    limit_count: int | None = None
    cursor: str | None = None
    complete: Complete = Complete.NOW
    newest_by: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregateQuery:
    """A query for aggregates, optionally per time window and per group.

    Windows start at k * every + origin. With a zone or months they follow `store.aggregation.calendar_windows`; months
    use UTC if `zone` is None. Without a window length, there is one row per group for the whole time range.
    """

    span: TimeRange = ALL_TIME
    measures: Sequence[Measure] = field(default_factory=lambda: [Measure(Function.COUNT)])
    every_ms: int | None = None
    every_months: int | None = None
    origin_ms: int = 0
    zone: tzinfo | None = None
    by: Sequence[str] = ()
    conditions: Sequence[Filter] = ()
    fill: Fill = Fill.NONE
    complete: Complete = Complete.NOW
