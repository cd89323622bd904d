"""Definitions of window aggregates, with the same names and meanings as in the HTTP API.

Only `count()` includes events whose attribute is null, which means missing or of the wrong type. `first`, `last` and
`ohlc` follow the total order of events.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import StrEnum
from typing import TypeVar, cast

from ..errors import PlanError
from .events import Attributes, Value
from .validation import check_attribute, to_attribute_name

S = TypeVar("S")
_OHLC_PARTS = ("open", "high", "low", "close")


class Kind(StrEnum):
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
    FOLD = "fold"


@dataclass(frozen=True, slots=True)
class Fold:
    """A user-defined aggregate: an initial state, a function that adds an event, and an optional result function."""

    name: str
    start: object
    add: Callable[[object, Attributes], object]
    show: Callable[[object], Value] | None

    def begin(self) -> object:
        return self.start() if callable(self.start) else self.start


@dataclass(frozen=True, slots=True)
class Aggregate:
    """An aggregate to compute. `attribute` is None for a fold and for `count()`, which counts events.

    Quantiles also have a `rank` in (0, 1) and a function name (`word`) such as "p99". `alias` is the name that
    `agg` gave to the result. With `reads_all_types`, `count`, `min`, `max` and `sum` also accept the values other than
    numbers that they accept in SQL. `parse` converts the values that are not numbers first.
    """

    kind: Kind
    attribute: str | None = None
    word: str = field(default="", repr=False)
    rank: float = field(default=0.5, repr=False)
    fold: Fold | None = field(default=None, repr=False)
    alias: str = field(default="", repr=False)
    reads_all_types: bool = field(default=False, repr=False, kw_only=True)
    parse: Callable[[Value], Value] | None = field(default=None, repr=False, compare=False, kw_only=True)

    def __post_init__(self) -> None:
        object.__setattr__(self, "attribute", to_attribute_name(self.attribute))

    @property
    def settings(self) -> tuple[str, ...]:
        """The aggregate's part of the plan fingerprint. An alias alone would not show what is computed."""
        return (*self.columns, self.words) if self.alias else self.columns

    @property
    def columns(self) -> tuple[str, ...]:
        """The names of the aggregate's result columns. Without an alias, they are those of the HTTP API."""
        if self.alias:
            return tuple(f"{self.alias}_{part}" for part in _OHLC_PARTS) if self.kind is Kind.OHLC else (self.alias,)
        if self.fold is not None:
            return (self.fold.name,)
        if self.attribute is None:
            return ("count",)
        if self.kind is Kind.OHLC:
            return tuple(f"{part}({self.attribute})" for part in _OHLC_PARTS)
        return (f"{self.word or self.kind}({self.attribute})",)

    @property
    def words(self) -> str:
        """The aggregate as a DSL call, such as `sum('price')`."""
        if self.fold is not None:
            return f"fold({self.fold.name!r}, …)"
        if self.word and self.word not in _FUNCTION_NAMES:
            return f"percentile({self.attribute!r}, {self.word[1:]})"
        return f"{self.word or self.kind}({'' if self.attribute is None else repr(self.attribute)})"


def count(attribute: str | None = None) -> Aggregate:
    """Count all events, or only those in which `attribute` is not null."""
    return Aggregate(Kind.COUNT, attribute)


def sum(attribute: str) -> Aggregate:  # noqa: A001 - the word users know; imported as cep.sum
    """Sum an attribute's numbers, or else count its true values. The result is null if it has neither."""
    return Aggregate(Kind.SUM, attribute)


def min(attribute: str) -> Aggregate:  # noqa: A001
    """Find an attribute's lowest number, time, string or boolean. The result is null if there is none."""
    return Aggregate(Kind.MIN, attribute)


def max(attribute: str) -> Aggregate:  # noqa: A001
    """Find an attribute's highest number, time, string or boolean. The result is null if there is none."""
    return Aggregate(Kind.MAX, attribute)


def mean(attribute: str) -> Aggregate:
    """Average an attribute's numeric values. The result is null if there are none."""
    return Aggregate(Kind.MEAN, attribute)


def first(attribute: str) -> Aggregate:
    """Take an attribute's first non-null value in event order, which may be a string. Null if there is none."""
    return Aggregate(Kind.FIRST, attribute)


def last(attribute: str) -> Aggregate:
    """Take an attribute's last non-null value in event order, which may be a string. Null if there is none."""
    return Aggregate(Kind.LAST, attribute)


def ohlc(attribute: str) -> Aggregate:
    """Compute open, high, low and close: an attribute's first, highest, lowest and last number in event order."""
    return Aggregate(Kind.OHLC, attribute)


def stddev(attribute: str) -> Aggregate:
    """Compute the sample standard deviation, as in SQL and pandas. The result is null for fewer than two numbers."""
    return Aggregate(Kind.STDDEV, attribute)


def var(attribute: str) -> Aggregate:
    """Compute the sample variance, as in SQL and pandas. The result is null for fewer than two numbers."""
    return Aggregate(Kind.VAR, attribute)


def median(attribute: str) -> Aggregate:
    """Compute the median: the middle number, or the mean of the two middle ones. Null if there are no numbers."""
    return Aggregate(Kind.QUANTILE, attribute, "median")


def percentile(attribute: str, percent: float) -> Aggregate:
    """Compute a percentile, interpolated like SQL's PERCENTILE_CONT.

    For example, `percentile("ms", 99.9)` produces the column `p99.9(ms)`.
    """
    if not 0 < percent < 100:
        raise PlanError(
            f"percentile({attribute!r}, {percent}) needs a percentage strictly between 0 and 100. For 0 and 100, use"
            " cep.min and cep.max."
        )
    percent_text = str(percent).removesuffix(".0")
    # Divide in decimal, because 99.9 / 100 is not exactly 0.999 in floating point.
    return Aggregate(Kind.QUANTILE, attribute, f"p{percent_text}", float(Decimal(percent_text) / 100))


def p50(attribute: str) -> Aggregate:
    """Compute the 50th percentile of an attribute. See `percentile`."""
    return percentile(attribute, 50)


def p90(attribute: str) -> Aggregate:
    """Compute the 90th percentile of an attribute. See `percentile`."""
    return percentile(attribute, 90)


def p95(attribute: str) -> Aggregate:
    """Compute the 95th percentile of an attribute. See `percentile`."""
    return percentile(attribute, 95)


def p99(attribute: str) -> Aggregate:
    """Compute the 99th percentile of an attribute. See `percentile`."""
    return percentile(attribute, 99)


def distinct(attribute: str) -> Aggregate:
    """Count the distinct values of an attribute, including strings."""
    return Aggregate(Kind.DISTINCT, attribute)


def fold(
    name: str,
    start: S | Callable[[], S],
    add: Callable[[S, Attributes], S],
    show: Callable[[S], Value] | None = None,
) -> Aggregate:
    """Define a custom aggregate. `add(state, event)` returns the next state, given each event's attributes.

    `name` is the result column. `start` is the initial state, or a function that creates it, such as `list`. `show`
    converts the final state to the column's value; by default the state itself is used. Raises PlanError.

        cep.fold("volume", 0, lambda total, trade: total + trade["price"] * trade["qty"])
    """
    given: object = start
    if isinstance(start, list | dict | set):
        kind = type(given).__name__
        raise PlanError(
            f"fold({name!r}): all windows would share this {kind}. Write start={kind}, or pass a function that"
            " creates the state."
        )
    functions: list[tuple[str, object]] = [("add", add), *([] if show is None else [("show", show)])]
    for parameter, function in functions:
        if not callable(function):
            raise PlanError(f"fold({name!r}): {parameter} must be a function, not {function!r}.")
    return Aggregate(Kind.FOLD, None, fold=Fold(name, start, add, show))  # pyright: ignore[reportArgumentType] - its own


def check_aggregates(aggregates: Sequence[Aggregate], others: Sequence[str] = ()) -> None:
    """Raise PlanError if there are no aggregates, one is invalid, or two result columns have the same name.

    `others` names the row's remaining columns.
    """
    for aggregate in aggregates:
        _check_kind(aggregate)
    names = [column for aggregate in aggregates for column in aggregate.columns]
    if not names:
        raise PlanError("agg() needs at least one aggregate.")
    names += others
    if len(set(names)) != len(names):
        duplicates = sorted({name for name in names if names.count(name) > 1})
        raise PlanError(f"A result row would have duplicate columns: {duplicates}.")


def _check_kind(given: object) -> None:
    """Raise PlanError unless `given` is a valid aggregate.

    For a string in the HTTP API's syntax, or a function that was not called, the message shows the correct call.
    """
    if isinstance(given, Aggregate):
        attribute = cast("object", given.attribute)
        if callable(attribute):
            check_attribute(f"{given.word or given.kind}()", attribute)
        if not isinstance(attribute, str | None):
            raise PlanError(
                f"{given.kind}({attribute!r}) takes the name of an attribute. Write .assign(value={attribute!r})"
                f" first, and then cep.{given.kind}('value')."
            )
        return
    text = given if isinstance(given, str) else getattr(given, "__name__", "")
    matches = [_CALL_PATTERN.fullmatch(part) for part in text.split(",")]
    calls = [
        _format_call(match[1].lower(), match[2])
        for match in matches
        if match is not None and match[1].lower() in _FUNCTION_NAMES
    ]
    if len(calls) < len(matches):
        raise PlanError(f"{given!r} is not an aggregate. Use one such as cep.count() or cep.mean('price').")
    raise PlanError(f"{text!r} is a name, but an aggregate must be a call. Write {', '.join(calls)}.")


_FUNCTION_NAMES = {*Kind, "median", "p50", "p90", "p95", "p99"} - {Kind.QUANTILE, Kind.FOLD}
_CALL_PATTERN = re.compile(r"\s*(\w+)\s*(?:\(\s*([^()]*?)\s*\))?\s*")


def _format_call(name: str, attribute: str | None) -> str:
    if name == Kind.COUNT and not attribute:
        return "cep.count()"
    return f"cep.{name}({attribute or 'attribute'!r})"
