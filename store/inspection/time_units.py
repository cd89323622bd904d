"""Names the units of timestamps, and guesses one from a number's magnitude."""

from decimal import Decimal
from typing import Final

from ..decoding.python_json_fields import INT64_MAX
from ..model.fields import Field, TimeUnit
from ..model.time_formats import INFERRED_SECONDS_END, INFERRED_SECONDS_MIN, infer_time_format

UNIT_NAMES: Final = {
    TimeUnit.s: "seconds",
    TimeUnit.ms: "milliseconds",
    TimeUnit.us: "microseconds",
    TimeUnit.ns: "nanoseconds",
}
# The years 1973, 2100 and 10000.
_EARLY_SECONDS: Final = 10**8
_LATE_SECONDS: Final = 4_102_444_800
_LAST_SECONDS: Final = 253_402_300_800


def guess_unit(number: float) -> TimeUnit | None:
    return None if (found := infer_time_format([number])) is None else TimeUnit(found.value)


def choose_unit(number: Decimal, usual: TimeUnit | None) -> TimeUnit | None:
    """Return the unit of one number of a field whose others have the `usual` unit, or None if it is ambiguous.

    A recent time in a coarser unit is ambiguous, because it is also a time of 1970 in the usual one.
    """
    size = abs(number)
    if not size or (usual and (size >= INT64_MAX or _EARLY_SECONDS <= size / usual.per_second <= _LAST_SECONDS)):
        return usual or TimeUnit.ms
    for unit in TimeUnit:
        if _EARLY_SECONDS <= size / unit.per_second < INFERRED_SECONDS_END:
            is_finer = usual is None or unit.per_second > usual.per_second
            return unit if is_finer and INFERRED_SECONDS_MIN <= number / unit.per_second < _LATE_SECONDS else None
    return usual


def declared_unit(field: Field) -> TimeUnit:
    return field.unit or field.cell_unit
