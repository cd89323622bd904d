"""Arithmetic on the window boundaries of a materialized view. Pure."""

import numpy as np

from sharding.api.materialized import TimeGrid
from store.model.time_zones import DAY_MS


def round_down(grid: TimeGrid, time_ms: int) -> int:
    if grid.months:
        return _shift_months(grid, time_ms, 0)
    return time_ms - (time_ms - grid.origin_ms) % grid.width_ms


def find_window_end(grid: TimeGrid, time_ms: int) -> int:
    """Return the first boundary after a time."""
    return _shift_months(grid, time_ms, 1) if grid.months else round_down(grid, time_ms) + grid.width_ms


def compute_longest_ms(grid: TimeGrid) -> int:
    return 31 * DAY_MS * grid.months or grid.width_ms


def consists_of(grid: TimeGrid, inner: TimeGrid) -> bool:
    """Return whether each boundary of `grid` is also one of `inner`."""
    if inner.months:
        return grid.months > 0 and grid.months % inner.months == 0
    outer = TimeGrid(DAY_MS) if grid.months else grid
    return outer.width_ms % inner.width_ms == 0 == (outer.origin_ms - inner.origin_ms) % inner.width_ms


def _shift_months(grid: TimeGrid, time_ms: int, window_count: int) -> int:
    month = int(np.datetime64(time_ms, "ms").astype("datetime64[M]").astype(np.int64))
    start = np.datetime64((month // grid.months + window_count) * grid.months, "M")
    return int(start.astype("datetime64[ms]").astype(np.int64))
