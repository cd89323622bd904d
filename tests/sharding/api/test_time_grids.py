"""The boundaries of steps are those of DuckDB's windows."""

from random import Random

import pytest

from sharding.api.materialized import TimeGrid
from sharding.api.time_grids import consists_of, find_window_end, is_same_grid, round_down
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time


WINDOWS = (
    *(f"date_trunc('{unit}', _ts)" for unit in ("hour", "week", "quarter")),
    "time_bucket(INTERVAL '7 minutes', _ts)",
    "time_bucket('11 seconds', _ts)",
    "time_bucket(INTERVAL 5 months, _ts)",
    "time_bucket(INTERVAL 5 hours, _ts, 'UTC')",
    "time_bucket(INTERVAL 3 days, _ts, 'UTC')",
    "time_bucket(INTERVAL 1 day, _ts, TIMESTAMPTZ '2020-01-01 06:00:00+02')",
    "date_bin(INTERVAL 13 days, _ts)",
    "time_bucket(INTERVAL 7 months, _ts)",
    "time_bucket(INTERVAL 1 year, _ts, INTERVAL 3 months)",
    "time_bucket(INTERVAL 1 month, _ts, INTERVAL '-6 hours')",
    "time_bucket(INTERVAL 5 hours, _ts, 'Asia/Kolkata')",
    "time_bucket(INTERVAL 3 days, _ts, 'America/New_York')",
    "time_bucket(INTERVAL 3 months, _ts, 'Australia/Lord_Howe')",
    "date_trunc('day', _ts - INTERVAL 6 hours) + INTERVAL 6 hours",
)


async def test_a_grid_has_the_windows_of_its_expression(tmp_path):
    times = Random(1).sample(range(-(10**12), 3 * 10**12), 30)
    table = f"(SELECT make_timestamptz(1000 * unnest({times})) AS _ts)"
    async with view_node(tmp_path) as one:
        for at, window in enumerate(WINDOWS):
            await one.define(f"SELECT {window} AS w FROM t GROUP BY w", f"v{at}")
            grid = one.make_context(f"v{at}").definition.query.grid
            for time_ms, start_ms in await one.query(f"SELECT epoch_ms(_ts), epoch_ms({window}) FROM {table}"):
                end_ms = find_window_end(grid, time_ms)
                assert round_down(grid, time_ms) == round_down(grid, end_ms - 1) == start_ms, window
                assert round_down(grid, end_ms) == end_ms


@pytest.mark.parametrize(
    ("zone", "width"), [("Europe/Moscow", "6 hours"), ("America/Caracas", "1 hour"), ("Asia/Tokyo", "8 hours")]
)
async def test_a_local_grid_has_the_windows_of_its_expression_since_1900(tmp_path, zone, width):
    window = f"time_bucket(INTERVAL {width}, _ts AT TIME ZONE '{zone}') AT TIME ZONE '{zone}'"
    times = Random(2).sample(range(-2_208_988_800_000, 2 * 10**12), 300)
    table = f"(SELECT make_timestamptz(1000 * unnest({times})) AS _ts)"
    async with view_node(tmp_path) as one:
        await one.define(f"SELECT {window} AS w FROM t GROUP BY w")
        grid = one.make_context().definition.query.grid
        for time_ms, start_ms in await one.query(f"SELECT epoch_ms(_ts), epoch_ms({window}) FROM {table}"):
            assert round_down(grid, time_ms) == start_ms


def test_months_consist_of_days_but_not_of_weeks_or_shifted_days():
    day, month = TimeGrid(86_400_000), TimeGrid(months=1)
    assert consists_of(month, day)
    assert consists_of(TimeGrid(months=3), month)
    assert not any(consists_of(month, one) for one in (TimeGrid(7 * day.width_ms), TimeGrid(day.width_ms, 1)))
    assert not consists_of(TimeGrid(30 * day.width_ms), month)


def test_a_grid_can_gain_a_zone_whose_clocks_no_longer_change():
    fixed = TimeGrid(8 * 3_600_000, 3 * 3_600_000)
    assert is_same_grid(fixed, TimeGrid(fixed.width_ms, zone="America/Sao_Paulo"))
    assert not is_same_grid(fixed, TimeGrid(fixed.width_ms, zone="America/Santiago"))
    assert not is_same_grid(fixed, TimeGrid(fixed.width_ms // 2, zone="America/Sao_Paulo"))
