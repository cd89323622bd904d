"""Finds timestamps whose magnitude shows that they are in another unit than the declared one."""

from typing import Final

import numpy as np

from ..model.blocks import BoolArray, Column
from ..model.fields import Field, TimeUnit
from ..model.time_formats import INFERRED_SECONDS_END, INFERRED_SECONDS_MIN, infer_time_format

UNIT_NAMES: Final = {
    TimeUnit.s: "seconds",
    TimeUnit.ms: "milliseconds",
    TimeUnit.us: "microseconds",
    TimeUnit.ns: "nanoseconds",
}


def guess_unit(number: float) -> TimeUnit | None:
    return None if (found := infer_time_format([number])) is None else TimeUnit(found.value)


def declared_unit(field: Field) -> TimeUnit:
    return field.unit or field.cell_unit


def find_other_units(field: Field, column: Column) -> BoolArray | None:
    """Return a mask of a timestamp column's cells that are plausible only in another unit, or None if none is."""
    cells, per_second = column.values.view(np.int64), field.cell_unit.per_second
    if not len(cells) or is_plausible(int(cells.min()), int(cells.max()), per_second):
        return None
    declared = declared_unit(field)
    numbers = cells * (declared.per_second / per_second)
    found = np.zeros(len(cells), np.bool_)
    for unit in set(TimeUnit) - {declared}:
        seconds = numbers / unit.per_second
        found |= (seconds >= INFERRED_SECONDS_MIN) & (seconds < INFERRED_SECONDS_END)
    return found if found.any() else None


def is_plausible(least: int, greatest: int, per_second: int) -> bool:
    return least >= INFERRED_SECONDS_MIN * per_second and greatest < INFERRED_SECONDS_END * per_second
