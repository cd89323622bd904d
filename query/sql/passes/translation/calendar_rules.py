"""Rules that move a zoned time by months and days as PostgreSQL does.

A day moves the local clock. If the result is in an hour that repeats, PostgreSQL takes the later instant, whereas
DuckDB's addition keeps the UTC offset. DuckDB's cast of a local time agrees with PostgreSQL, so days are added to that.
"""

from datetime import tzinfo
from typing import Final

from ...syntax.constant_times import fold_days, fold_interval_us, fold_months, fold_timestamp_us
from ...syntax.expressions import make_cast
from ...syntax.syntax_tree import Json
from .rules import Call, Rule

_SERIES_BOUND: Final = "(DATE|TIMESTAMP|TIMESTAMPTZ|UNKNOWN|NULL)"


def has_clock_changes(zone: tzinfo) -> bool:
    return zone.utcoffset(None) is None


def spell_shift(time: str, operator: str, interval: str, zone: tzinfo) -> str:
    """Add or subtract months, days and the rest in this order, which DuckDB reverses for a negative interval."""
    whole = f"{interval}::INTERVAL"
    months, days = f"date_trunc('month', {whole})", f"date_trunc('day', {whole})"
    after_months = f"({time} {operator} {months})"
    after_days = f"{after_months} {operator} ({days} - {months})"
    if has_clock_changes(zone):
        moved = spell_local_shift(after_months, operator, f"({days} - {months})")
        after_days = f"CASE WHEN day({whole}) = 0 THEN {after_months} ELSE {moved} END"
    return f"{after_days} {operator} ({whole} - {days})"


def spell_local_shift(time: str, operator: str, days: str) -> str:
    return f"({time}::TIMESTAMP {operator} {days})::TIMESTAMPTZ"


def _is_whole_days(call: Call, interval: Json) -> bool:
    """Return whether an operand is a constant and positive number of days."""
    is_parameter = interval["class"] == "PARAMETER"
    return bool(fold_days(make_cast(interval, "INTERVAL") if is_parameter else interval, call.draft.inputs))


def _add_interval(call: Call) -> str | None:
    inputs = call.draft.inputs
    time, at = ("$1", 1) if call.types[0] == "TIMESTAMPTZ" else ("$2", 0)
    interval = call.operands[at]
    if has_clock_changes(inputs.zone) and _is_whole_days(call, interval):
        # A time that folds is in no repeated hour, and must stay foldable because it narrows the scan.
        is_unambiguous = fold_timestamp_us(call.node, inputs) is not None
        return None if is_unambiguous else spell_local_shift(time, call.name, f"${at + 1}::INTERVAL")
    if fold_interval_us(interval, inputs) is not None or fold_months(interval):
        return None
    return spell_shift(time, call.name, f"${at + 1}", inputs.zone)


def _generate_times(call: Call) -> str | None:
    """Cast the arguments, because DuckDB converts no text literal in a call that reads a column of an outer query."""
    bounds = {*call.types[:2]} - {"UNKNOWN", "NULL"}
    if not bounds:
        return None
    kind = "TIMESTAMP" if bounds - {"DATE"} == {"TIMESTAMP"} else "TIMESTAMPTZ"
    series = f"generate_series($1::{kind}, $2::{kind}, $3::INTERVAL)"
    may_repeat = kind == "TIMESTAMPTZ" and has_clock_changes(call.draft.inputs.zone)
    if not (may_repeat and _is_whole_days(call, call.operands[2])):
        return series
    later = f"list_transform({series}, lambda _time, _number: if(_number = 1, _time, _time::TIMESTAMP::TIMESTAMPTZ))"
    within = "list_filter(_series['times'], lambda _time: _time <= _series['stop'])"
    times = f"list_transform([{{times: {later}, stop: $2::{kind}}}], lambda _series: {within})[1]"
    for query in call.draft.binding.queries:
        for source in query.sources:
            if source.node.get("function") is call.node:
                source.node.setdefault("column_name_alias", [call.name])
                source.node.setdefault("alias", call.name)
                return f"unnest({times})"
    return times


RULES: Final = (
    Rule("+ -", "TIMESTAMPTZ INTERVAL", _add_interval),
    Rule("+", "TIMESTAMPTZ UNKNOWN|INTERVAL TIMESTAMPTZ", _add_interval),
    Rule("generate_series", rf"{_SERIES_BOUND} {_SERIES_BOUND} \S+", _generate_times),
)
