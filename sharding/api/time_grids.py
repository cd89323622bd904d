"""Arithmetic on the window boundaries of a materialized view. Pure.

A window in a zone begins when the local time first reaches its boundary, as the store's calendar windows do.
"""

from functools import lru_cache
from typing import Final

import numpy as np

from store.aggregation.calendar_windows import ZoneClock
from store.model.time_zones import DAY_MS, find_transitions, load_zone, try_year

from .materialized import TimeGrid

FIRST_MS: Final = -62_135_596_800_000
END_MS: Final = 253_402_214_400_000
"""Steps end within the years that a literal can have. The first step has no lower bound."""
HOUR_MS: Final = 3_600_000
CACHED_TIMES: Final = 1_024
HISTORY_YEARS: Final = range(1900, 2020)
"""Of the grids that fit a window in `SAMPLE_YEARS`, the one that fits furthest back into these years is chosen."""
SAMPLE_YEARS: Final = range(2020, 2038)
SAMPLE_TIMES: Final = range(1_579_089_600_000, 2_140_000_000_000, 97 * DAY_MS + 19_001_003)
"""Times in those years, in all months and at all hours. The first is far from any clock change."""


def round_down(grid: TimeGrid, time_ms: int) -> int:
    return _find_bounds(grid, time_ms)[0]


def find_window_end(grid: TimeGrid, time_ms: int) -> int:
    """Return the first boundary after a time."""
    return _find_bounds(grid, time_ms)[1]


def is_window_start(grid: TimeGrid, time_ms: int) -> bool:
    """Where a clock change repeats a boundary, DuckDB may name the window by either of the two times."""
    return to_local(grid.zone, round_down(grid, time_ms)) == to_local(grid.zone, time_ms)


def compute_longest_ms(grid: TimeGrid) -> int:
    return (31 * DAY_MS * grid.months or grid.width_ms) + HOUR_MS * bool(grid.zone)


def consists_of(grid: TimeGrid, inner: TimeGrid) -> bool:
    """Return whether each boundary of `grid` is also one of `inner`."""
    times = list_sample_times(grid.zone, inner.zone)
    return all(round_down(inner, one) == one for time_ms in times for one in _find_bounds(grid, time_ms))


def is_same_grid(old: TimeGrid, new: TimeGrid) -> bool:
    """Return whether a view can continue with a new grid. Grids of 0.3 omit a zone whose clocks no longer change."""
    adds_zone = bool(new.zone) and not old.zone
    return old == new or (adds_zone and consists_of(old, new) and consists_of(new, old))


def list_history_times(zone: str) -> list[int]:
    """Return the clock changes of a zone in `HISTORY_YEARS`, and a time after each."""
    years = (find_transitions(load_zone(zone), year) for year in HISTORY_YEARS)
    return [at_ms + later_ms for changes in years for at_ms, _ in changes[1:] for later_ms in (0, 2 * DAY_MS)]


def list_sample_times(*zones: str) -> list[int]:
    """Return the times whose windows tell two grids apart, which include the clock changes of these zones."""
    years = (find_transitions(load_zone(zone), year) for zone in {*zones} - {""} for year in SAMPLE_YEARS)
    return [*SAMPLE_TIMES, *(at_ms for changes in years for at_ms, _ in changes[1:])]


@lru_cache(maxsize=CACHED_TIMES)
def to_local(zone: str, time_ms: int) -> int:
    return int(clock.to_local(np.array([time_ms]))[0]) if (clock := _find_clock(zone, time_ms)) else time_ms


def to_month(time_ms: int) -> int:
    return int(np.datetime64(time_ms, "ms").astype("datetime64[M]").astype(np.int64))


def from_month(month: int) -> int:
    return int(np.datetime64(month, "M").astype("datetime64[ms]").astype(np.int64))


def _find_bounds(grid: TimeGrid, time_ms: int) -> tuple[int, int]:
    local_ms = to_local(grid.zone, time_ms) - grid.origin_ms
    number = (to_month(local_ms) - grid.origin_months) // grid.months if grid.months else local_ms // grid.width_ms
    if (end_ms := _find_start(grid, number + 1)) <= time_ms:  # The clock has gone back across the boundary.
        return end_ms, _find_start(grid, number + 2)
    return _find_start(grid, number), end_ms


@lru_cache(maxsize=CACHED_TIMES)
def _find_start(grid: TimeGrid, number: int) -> int:
    local_ms = from_month(number * grid.months + grid.origin_months) if grid.months else number * grid.width_ms
    local_ms += grid.origin_ms
    return int(clock.to_utc(np.array([local_ms]))[0]) if (clock := _find_clock(grid.zone, local_ms)) else local_ms


def _find_clock(zone: str, time_ms: int) -> ZoneClock | None:
    is_known = zone and try_year(time_ms - 2 * DAY_MS) and try_year(time_ms + 2 * DAY_MS)
    return ZoneClock(load_zone(zone)) if is_known else None
