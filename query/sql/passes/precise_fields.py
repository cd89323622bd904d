"""Rejects a statement that would get days in UTC from an undeclared field, although its session has another zone.

The type of such a field follows its data. With up to six digits of a second, its times are read in the session's time
zone. A single record with more digits makes it a TIMESTAMP_NS, which has no zone and shows UTC. A cast to TIMESTAMPTZ
is right for either type, and stays right when the field is declared.
"""

from datetime import UTC
from typing import Final

from store.errors import InvalidQueryError

from ..analysis.lineage import list_stored
from ..syntax.constant_times import StatementInputs, fold_interval_us, fold_timestamp_us, get_arguments, read_text
from ..syntax.expressions import get_function, get_integer, list_alike
from ..syntax.syntax_tree import Json, get_bare_name, get_node, get_text
from .draft import Draft
from .nanosecond_times import is_precise_field

_CALENDAR_FUNCTIONS: Final = frozenset((
    "date", "date_diff", "date_part", "date_trunc", "datediff", "datepart", "datetrunc", "day", "dayname",
    "dayofmonth", "dayofweek", "dayofyear", "hour", "isodow", "isoyear", "last_day", "minute", "month", "monthname",
    "quarter", "strftime", "to_char", "week", "weekday", "weekofyear", "year", "yearweek",
))  # fmt: skip
_LOCAL_TYPES: Final = frozenset(("DATE", "TIME", "TIMESTAMP"))


def reject_fields_in_utc(draft: Draft) -> bool:
    """Reject the parts of a field with nanoseconds, and its comparison with a local time.

    Session:
        TimeZone = America/New_York
    Rejected:
        SELECT date_trunc('day', paid_at) AS began FROM events
    """
    if draft.fields is None or draft.inputs.zone is UTC:
        return False
    for use in draft.binding.expressions:
        times = map(_remove_shifts, _list_local_operands(use, draft.inputs))
        for table, name in list_stored(times, draft.binding):
            if is_precise_field(draft, table, name):
                raise InvalidQueryError(
                    f"The field {name} has nanoseconds, so its days and hours would be those of UTC instead of the"
                    f" session's time zone. Write {name}::timestamptz."
                )
    return False


def _list_local_operands(use: Json, inputs: StatementInputs) -> list[Json]:
    """Return the operands that an expression reads as local times."""
    if get_function(use) in _CALENDAR_FUNCTIONS:
        arguments = get_arguments(use)
        is_epoch = any((read_text(argument, inputs) or "").lower() == "epoch" for argument in arguments)
        return [] if is_epoch else arguments
    if use["class"] == "CAST":
        is_local = get_text(get_node(use, "type_expr"), "type_name").upper() in _LOCAL_TYPES
        return [get_node(use, "child")] if is_local else []
    operands = list_alike(use) if use["class"] in {"COMPARISON", "BETWEEN"} else []
    for operand in operands:
        if _is_local_constant(_remove_shifts(operand), inputs):
            return operands
    return []


def _is_local_constant(operand: Json, inputs: StatementInputs) -> bool:
    is_today = get_bare_name(operand) == "current_date" or get_function(operand) in {"current_date", "today"}
    return is_today or fold_timestamp_us(operand, inputs) != fold_timestamp_us(operand, inputs, UTC)


def _remove_shifts(time: Json) -> Json:
    """Return the time to which intervals or days are added, as in `t + INTERVAL 1 day` and `current_date - 7`."""
    while get_function(time) in {"+", "-"} and len(operands := get_arguments(time)) == 2:
        is_shift = get_integer(operands[1]) is not None or fold_interval_us(operands[1]) is not None
        if not is_shift:
            break
        time = operands[0]
    return time
