"""Rules that move a zoned time by months and days as PostgreSQL does.

A day moves the local clock. If the result is in an hour that repeats, PostgreSQL takes the later instant, whereas
DuckDB's addition keeps the UTC offset. DuckDB's cast of a local time agrees with PostgreSQL, so days are added to that.
"""

from datetime import tzinfo
from typing import Final

from ...syntax.constant_times import fold_days, fold_interval_us, fold_months, fold_timestamp_us
from ...syntax.expressions import make_cast
from ...syntax.quoting import quote_literal
from ...syntax.syntax_tree import Json
from .rules import Call, Rule
from .signatures import ANY, DATE, INTERVAL, TIMESTAMP, TIMESTAMPTZ, UNKNOWN, UNTYPED, takes

_SERIES_BOUND: Final = DATE | TIMESTAMP | TIMESTAMPTZ | UNTYPED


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


def _is_unambiguous_constant(call: Call) -> bool:
    """Return whether a time plus or minus days is a constant that is in no repeated hour.

    Folding rejects the hours that repeat in Python's time zone database. DuckDB has its own, so it must agree.
    """
    inputs = call.draft.inputs
    result_us = fold_timestamp_us(call.node, inputs)
    if result_us is None:
        return False
    start_us, days_us = fold_timestamp_us(call.operands[0], inputs), fold_days(call.operands[1], inputs)
    if start_us is None or days_us is None:
        return False
    zone = quote_literal(str(inputs.zone))
    local_time = f"timezone({zone}, make_timestamptz({start_us})) {call.name} to_microseconds({days_us})"
    return call.draft.connection.compute(f"SELECT epoch_us(timezone({zone}, {local_time}))") == result_us


def _add_interval(call: Call) -> str | None:
    inputs = call.draft.inputs
    time, at = ("$1", 1) if call.types[0] in TIMESTAMPTZ else ("$2", 0)
    interval = call.operands[at]
    if has_clock_changes(inputs.zone) and _is_whole_days(call, interval):
        # A constant outside a repeated hour must stay foldable, because it narrows the scan.
        return None if _is_unambiguous_constant(call) else spell_local_shift(time, call.name, f"${at + 1}::INTERVAL")
    if fold_interval_us(interval, inputs) is not None or fold_months(interval):
        return None
    return spell_shift(time, call.name, f"${at + 1}", inputs.zone)


def _is_plain_step(call: Call) -> bool:
    """Return whether the step of a series of zoned times is known to be one that DuckDB adds as PostgreSQL does."""
    inputs, step = call.draft.inputs, call.operands[2]
    if _is_whole_days(call, step):
        return not has_clock_changes(inputs.zone)
    typed_step = make_cast(step, "INTERVAL") if step["class"] == "PARAMETER" else step
    return fold_interval_us(typed_step, inputs) is not None or bool(fold_months(step))


def _spell_series(call: Call) -> str:
    """Return SQL for the list of times that the struct `_series` describes.

    Each time depends on the one before it. Appending them one by one takes quadratic time, so that is only done if
    DuckDB's series fails a check.
    """
    start, stop, step = "_series['start']", "_series['stop']", "_series['step']"
    zone = call.draft.inputs.zone

    def keep_within(times: str) -> str:
        return f"list_filter({times}, lambda _time: if({step} > INTERVAL '0 days', _time <= {stop}, _time >= {stop}))"

    series = f"generate_series({start}, {stop}, {step})"
    later = f"list_transform({series}, lambda _time, _number: if(_number = 1, _time, _time::TIMESTAMP::TIMESTAMPTZ))"
    if _is_whole_days(call, call.operands[2]):
        return keep_within(later)
    calendar_part = f"date_trunc('day', {step})"
    guess = f"if({calendar_part} = {step}, {keep_within(later)}, {series})"
    successors = f"list_transform(_guess, lambda _time: {spell_shift('_time', '+', step, zone)})"
    is_right = f"_guess = {keep_within(f'list_prepend({start}, {successors})')}"
    # The guess can be too short, but not by half.
    rounds = f"list_transform(range(2 * len(_guess) + 2), lambda _round: [{start}])"
    append = f"list_append(_times, {spell_shift('_times[-1]', '+', step, zone)})"
    appended = keep_within(f"list_reduce({rounds}, lambda _times, _round: {append})")
    checked = f"list_transform([{guess}], lambda _guess: if({is_right}, _guess, {appended}))[1]"
    return f"if({calendar_part} = INTERVAL '0 days', {series}, {checked})"


def _generate_times(call: Call) -> str | None:
    """Cast the arguments, because DuckDB converts no text literal in a call that reads a column of an outer query."""
    bounds = {*call.type_names[:2]} - {"UNKNOWN", "NULL"}
    if not bounds:
        return None
    kind = "TIMESTAMP" if bounds - {"DATE"} == {"TIMESTAMP"} else "TIMESTAMPTZ"
    series = f"generate_series($1::{kind}, $2::{kind}, $3::INTERVAL)"
    if kind == "TIMESTAMP" or _is_plain_step(call):
        return series
    given = f"{{start: $1::{kind}, stop: $2::{kind}, step: $3::INTERVAL}}"
    times = f"list_transform([{given}], lambda _series: {_spell_series(call)})[1]"
    for query in call.draft.binding.queries:
        for source in query.sources:
            if source.node.get("function") is call.node:
                source.node.setdefault("column_name_alias", [call.name])
                source.node.setdefault("alias", call.name)
                return f"unnest({times})"
    return times


RULES: Final = (
    Rule("+ -", takes(TIMESTAMPTZ, INTERVAL), _add_interval),
    Rule("+", takes(TIMESTAMPTZ, UNKNOWN) | takes(INTERVAL, TIMESTAMPTZ), _add_interval),
    Rule("generate_series", takes(_SERIES_BOUND, _SERIES_BOUND, ANY), _generate_times),
)
