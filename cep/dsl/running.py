"""Definitions of running values, which are computed over all of a group's events so far.

averages = candles.group_by("symbol").running(fast=cep.ema("close(price)", 38), slow=cep.ema("close(price)", 100))
averages.group_by("symbol").crossing("fast", "slow").to("signals")
"""

from __future__ import annotations

from typing import Final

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


def ema(attribute: str, n: float, *, start: float | None = 0.0) -> RunningValue:
    """Compute an attribute's exponential moving average, with smoothing factor 2 / (1 + n).

    The average starts at `start`, or at the first value if `start` is None.
    """
    attribute = check_attribute("ema()", attribute)
    if not n >= 1:
        raise PlanError(
            f"ema({attribute!r}, {n!r}) needs a number of events of at least 1, as in ema({attribute!r}, 38)."
        )
    return RunningValue(f"ema({attribute!r}, {n}, start={start})", attribute, folds.ema(n, start))


def previous(attribute: str) -> RunningValue:
    """Take the attribute's value in the group's previous event. The result is null for the first event."""
    attribute = check_attribute("previous()", attribute)
    return RunningValue(f"previous({attribute!r})", attribute, folds.previous, None)


def to_running_value(name: str, given: object) -> RunningValue:
    """Convert an argument of `running()` to a running value. Raises PlanError if it is not supported."""
    if isinstance(given, RunningValue):
        return given
    if isinstance(given, Aggregate) and given.kind is Kind.COUNT and given.attribute is None:
        return RunningValue("count()", None, folds.count_events, "long")
    if isinstance(given, Aggregate) and given.kind in FOLDS:
        check_attribute(f"{given.kind}()", given.attribute)
        kind = "long" if given.kind is Kind.COUNT else "double"
        return RunningValue(f"{given.kind}({given.attribute!r})", given.attribute, FOLDS[given.kind], kind)
    raise PlanError(
        f"running({name}={given!r}) is not supported. Use cep.ema('price', 38), cep.previous('price'), cep.count(),"
        " cep.sum('price'), cep.min('price'), cep.max('price') or cep.mean('price')."
    )
