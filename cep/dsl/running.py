"""Definitions of running values, which are computed over all of a group's events so far.

fast, slow = (cep.ema("close(price)", n, start="first") for n in (12, 26))
averages = candles.group_by("symbol").running(fast=fast, slow=slow)
averages.group_by("symbol").crossing("fast", "slow").to("signals")
"""

from __future__ import annotations

from typing import Final, Literal, cast

from ..errors import PlanError
from ..model.aggregates import Aggregate, Kind
from ..model.validation import check_attribute
from ..operators import folds
from ..operators.running_values import RunningValue

FOLDS: Final = {
    Kind.COUNT: folds.count_numbers,
    Kind.SUM: folds.total,
    Kind.MIN: folds.minimum,
    Kind.MAX: folds.maximum,
    Kind.MEAN: folds.mean,
}


def ema(attribute: str, n: float, *, start: float | Literal["first"] | None = 0.0) -> RunningValue:
    """Compute an attribute's exponential moving average, with smoothing factor 2 / (1 + n).

    With `start="first"` or None, the average starts at the first value, like `ewm(span=n, adjust=False,
    ignore_na=True).mean()` in pandas. Otherwise it starts at the number `start`.
    """
    attribute = check_attribute("ema()", attribute)
    if not n >= 1:
        raise PlanError(
            f"ema({attribute!r}, {n!r}) needs a number of events of at least 1, as in ema({attribute!r}, 38)."
        )
    if isinstance(start, str) and cast("str", start) != "first":
        raise PlanError(f"ema({attribute!r}, {n!r}, start={start!r}) is invalid. Write start='first', or a number.")
    first = None if isinstance(start, str) else start
    return RunningValue(f"ema({attribute!r}, {n}, start={first})", Aggregate(Kind.MEAN, attribute), folds.ema(n, first))


def previous(attribute: str) -> RunningValue:
    """Take the attribute's value in the group's previous event. The result is null for the first event."""
    attribute = check_attribute("previous()", attribute)
    return RunningValue(f"previous({attribute!r})", Aggregate(Kind.LAST, attribute), folds.previous)


def to_running_value(name: str, given: object) -> RunningValue:
    """Convert an argument of `running()` to a running value. Raises PlanError if it is not supported."""
    if isinstance(given, RunningValue):
        return given
    if isinstance(given, Aggregate) and given.kind is Kind.COUNT and given.attribute is None:
        return RunningValue("count()", given, folds.count_events)
    if isinstance(given, Aggregate) and given.kind in FOLDS:
        check_attribute(f"{given.kind}()", given.attribute)
        return RunningValue(f"{given.kind}({given.attribute!r})", given, FOLDS[given.kind])
    raise PlanError(
        f"running({name}={given!r}) is not supported. Use cep.ema('price', 38), cep.previous('price'), cep.count(),"
        " cep.sum('price'), cep.min('price'), cep.max('price') or cep.mean('price')."
    )
