"""Windows with a zone or an offset have the events that Python's calendar gives them, also in a cascade."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

import pytest

from query.materialized.definition.statements import parse_view_statement
from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from sharding.api.time_grids import list_history_times
from store.errors import InvalidQueryError
from tests.support.tiers import sampled
from tests.support.view_node import ANYONE, START_MS, view_node

pytestmark = pytest.mark.virtual_time

BERLIN = "Europe/Berlin"
CHANGES = [datetime(2023, *day, tzinfo=UTC) for day in ((3, 26), (9, 3), (10, 29), (11, 5))]
TIMES = [one + timedelta(minutes=30 * at) for one in CHANGES for at in range(-20, 70)]
LOCAL_DAY = "date_trunc('day', _ts AT TIME ZONE '{0}') AT TIME ZONE '{0}'"
WINDOWS = (  # the expression, the session's dialect, the zone, the hours of the offset, and the name of a window
    ("date_trunc('day', _ts)", "postgresql", BERLIN, 0, "%F"),
    ("_ts::date", "postgresql", BERLIN, 0, "%F"),
    ("_ts::date", "duckdb", "America/Santiago", 0, "%F"),
    ("date_trunc('week', _ts)::date", "postgresql", "America/Denver", 0, "%V"),
    ("date_trunc('hour', _ts)", "postgresql", "Australia/Adelaide", 0, "%F %H %z"),
    ("date_trunc('day', _ts, '{0}')", "postgresql", BERLIN, 0, "%F"),
    ("_ts::date", None, "UTC", 0, "%F"),
    ("time_bucket(INTERVAL 1 day, _ts, '{0}')", None, BERLIN, 0, "%F"),
    ("time_bucket(INTERVAL 1 day, _ts, INTERVAL 6 hours)", None, "UTC", 6, "%F"),
    ("time_bucket(INTERVAL 1 day, _ts AT TIME ZONE '{0}', INTERVAL 6 hours) AT TIME ZONE '{0}'", None, BERLIN, 6, "%F"),
    (LOCAL_DAY, None, "Atlantic/Azores", 0, "%F"),
)


async def write_times(one):
    await one.write(*((int(time.timestamp() * 1_000) - START_MS, 1) for time in TIMES))


async def check_counts(one, name, zone, hours=0, form="%F"):
    def name_window(time):
        return (time.astimezone(ZoneInfo(zone)) - timedelta(hours=hours)).strftime(form)

    found = await one.query(f"SELECT w, n FROM {name} WHERE w = _ts ORDER BY w")
    assert [(name_window(time), n) for time, n in found] == [*Counter(map(name_window, TIMES)).items()], name


async def test_each_local_window_is_written_once_across_clock_changes(tmp_path):
    async with view_node(tmp_path) as one:
        await write_times(one)
        for at, (window, dialect, zone, *_) in enumerate(WINDOWS):
            query = f"SELECT {window.format(zone)} AS w, count(*) AS n FROM t GROUP BY {('w', 1, 'ALL')[at % 3]}"
            session = dialect and PostgresDialect("", {DIALECT: dialect, "TimeZone": zone})
            await one.views.execute(parse_view_statement(f"CREATE MATERIALIZED VIEW v{at} AS {query}"), ANYONE, session)
        for end_ms in (-15 * 86_400_000 - 5_400_000, 0):  # The first is in the 25th hour of a day in Berlin.
            await one.close_before(end_ms)
            for at in range(len(WINDOWS)):
                (context := one.make_context(f"v{at}")).budget.width_ms = 1 << 40
                await one.catch_up(f"v{at}", context)
            await check_counts(one, '"v1.__current"', BERLIN)
        for at, (_, _, *calendar) in enumerate(WINDOWS):
            await check_counts(one, f"v{at}", *calendar)


async def test_a_cascade_groups_by_the_window_column_of_its_source(tmp_path):
    days = f"SELECT {LOCAL_DAY.format(BERLIN).replace('_ts', 'w')} AS w, sum(n) AS n FROM v GROUP BY ALL"
    async with view_node(tmp_path) as one:
        await write_times(one)
        await one.close_before(0)
        await one.define("SELECT time_bucket(INTERVAL 15 minutes, _ts) AS w, s, sum(n) AS n FROM t GROUP BY ALL")
        with pytest.raises(InvalidQueryError, match="GROUP BY ALL"):
            await one.define(days.replace("ALL", "w"), "days")
        await one.define(days, "days")
        await one.define("SELECT w, sum(n) AS n FROM days GROUP BY w", "totals")
        for name in ("v", "days", "totals"):
            await one.catch_up(name)
        await check_counts(one, "totals", BERLIN)
        months = "SELECT time_bucket(INTERVAL 1 month, w, '{}') AS m FROM days GROUP BY m"
        with pytest.raises(InvalidQueryError, match="whole windows"):
            await one.define(months.format("Africa/Lagos"), "months")
        await one.define(months.format(BERLIN), "months")


async def test_a_window_from_before_its_zone_moved_is_never_written_in_part(tmp_path):
    query = "SELECT time_bucket(INTERVAL 20 minutes, _ts AT TIME ZONE '{0}') AT TIME ZONE '{0}' AS w, sum(n) AS n"
    query += " FROM t GROUP BY w"
    async with view_node(tmp_path) as one:
        await one.write((-3_650 * 86_400_000 + 2_700_000, 1), (0, 2))
        await one.close_before(3_600_000)
        await one.define(query := query.format("America/Caracas"))
        with pytest.raises(InvalidQueryError, match=r"2013-.*WHERE"):
            await one.catch_up()
        await one.define(query.replace("GROUP", "WHERE year(_ts) > 2016 GROUP"))
        await one.catch_up()
        assert await one.rows() == [(0, 2)]


@pytest.mark.parametrize("zone", sampled(["America/Sao_Paulo", "Europe/Istanbul"], quick_count=1))
async def test_windows_follow_the_clock_changes_that_a_zone_has_abolished(tmp_path, zone):
    window = f"time_bucket(INTERVAL 8 hours, _ts AT TIME ZONE '{zone}') AT TIME ZONE '{zone}'"
    query = f"SELECT {window} AS w, count(*) AS n FROM t GROUP BY w"
    changes = Random(1).sample(list_history_times(zone)[-80::2], 6)
    async with view_node(tmp_path) as one:
        await one.write(*((ms + hours * 3_600_000 - START_MS, 1) for ms in changes for hours in range(-9, 10)))
        await one.close_before(0)
        await one.define(query)
        (context := one.make_context()).budget.width_ms = 1 << 40
        await one.catch_up("v", context)
        assert await one.query("SELECT w, n FROM v ORDER BY w") == await one.query(f"{query} ORDER BY w")
