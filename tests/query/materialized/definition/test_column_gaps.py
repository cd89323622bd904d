"""A query is warned if its result depends on a column at times before OR REPLACE added it."""

import pytest

from tests.query.materialized.test_refresh import fill, run_remedy
from tests.support.view_node import START_MS, SUMS, view_node

pytestmark = pytest.mark.virtual_time

GROUPED = "SELECT time_bucket(INTERVAL 1 second, _ts) AS began, sum(n) AS n, s, max(n) AS high FROM t GROUP BY ALL"
NEWEST = "QUALIFY row_number() OVER (PARTITION BY n ORDER BY _ts DESC) = 1"
ADDED = "'2023-11-14T00:00:01Z'"
DEPENDENT = (
    "SELECT sum(n) FROM {} WHERE s = 'a'",
    "SELECT n FROM {} WHERE upper(s) = 'A'",
    "SELECT s, sum(n) FROM {} GROUP BY s",
    "SELECT upper(s), sum(n) FROM {} GROUP BY ALL",
    "SELECT max(high) FROM {}",
    "SELECT sum(coalesce(high, 0)) FROM {}",
    "SELECT DISTINCT s FROM {}",
    "SELECT n FROM {} ORDER BY high LIMIT 1",
    f"SELECT n FROM {{}} {NEWEST} ORDER BY high LIMIT 1",
    f"SELECT n FROM {{}} {NEWEST} ORDER BY coalesce(high, 0) * 2 OFFSET 1",
    "SELECT n FROM {} GROUP BY n HAVING max(high) > 0",
    "SELECT sum(high) OVER () FROM {}",
    "SELECT t.n FROM t JOIN {} USING (s)",
    "SELECT t.n FROM t LEFT JOIN {} AS w ON w.s = t.s",
    "SELECT n FROM t WHERE s IN (SELECT s FROM {})",
    "WITH w AS (SELECT high * 2 AS twice FROM {}) SELECT * FROM w WHERE twice > 0",
)
INDEPENDENT = (
    "SELECT * FROM v",
    "SELECT s, high * 2 FROM v WHERE n > 0 ORDER BY s",
    "SELECT s FROM v ORDER BY _ts LIMIT 1",
    f"SELECT high FROM v {NEWEST} ORDER BY coalesce(high, n) LIMIT 1",
    "SELECT sum(n), count(*) FROM v",
    "SELECT sum(n) FROM (SELECT * FROM v)",
    "SELECT sum(coalesce(high, n)) FROM v",
    "SELECT s FROM v UNION ALL SELECT s FROM t",
    f"SELECT sum(n) FROM v WHERE s = 'a' AND began >= {ADDED}",
    f"SELECT median(n + 1) FROM v WHERE s = 'a' AND began >= {ADDED}",
    f"SELECT sum(n) FROM v WHERE s = 'a' AND _ts >= {ADDED}",
)


async def add_columns(one):
    for query, event, end_ms in ((SUMS, (0, 1), 1_000), (GROUPED, (1_000, 2), 2_000)):
        await one.define(query)
        await one.write(event)
        await one.close_before(end_ms)
        await one.catch_up()


async def list_faults(one, text):
    found = await one.sql.query(text, (), None)
    await found.batches.aclose()
    return [warning.message for warning in found.meta.warnings if warning.affects_result]


async def test_only_a_query_that_depends_on_a_gap_is_warned(tmp_path):
    async with view_node(tmp_path) as one:
        await add_columns(one)
        assert await list_faults(one, "SELECT max((_value->>'high')::INT) FROM v")
        for text in DEPENDENT:
            (message,) = await list_faults(one, text.format("v"))
            assert f"_ts >= {ADDED}" in message, text
            assert await list_faults(one, text.format(f"(FROM v WHERE _ts >= {ADDED})")) == [], text
        for text in DEPENDENT[:2]:
            assert len(await list_faults(one, text.format('"v.__current"'))) == 1, text
        for text in INDEPENDENT:
            assert await list_faults(one, text) == [], text
        pattern = "FROM v MATCH_RECOGNIZE (ORDER BY _ts MEASURES LAST(n) AS n PATTERN (a) DEFINE a AS high > 0)"
        assert len(await list_faults(one, f"SELECT * {pattern}")) == 1

        await one.execute("DROP MATERIALIZED VIEW v")
        await one.define(GROUPED)
        await one.catch_up()
        assert await list_faults(one, DEPENDENT[0].format("v")) == []


async def test_a_view_over_a_gap_is_not_faulty_and_passes_the_gap_on(tmp_path):
    async with view_node(tmp_path) as one:
        await add_columns(one)
        await one.define("SELECT began, max(high) AS high, sum(n) AS n FROM v GROUP BY began", "w")
        await one.catch_up("w")
        assert await one.rows("high", "w") == [(0, None), (1_000, 2)]
        for text in ("FROM w", 'FROM "w.__current"', "SELECT sum(n) FROM w"):
            assert await list_faults(one, text) == [], text
        assert len(await list_faults(one, "SELECT max(high) FROM w")) == 1


async def test_a_gap_reaches_a_view_that_reads_the_column_from_the_value(tmp_path):
    async with view_node(tmp_path) as one:
        await add_columns(one)
        await one.define("SELECT began, max((_value->>'high')::INT) AS high, sum(n) AS n FROM v GROUP BY began", "w")
        await one.catch_up("w")
        assert await list_faults(one, "SELECT sum(n) FROM w") == []
        assert len(await list_faults(one, "SELECT max(high) FROM w")) == 1


async def test_a_refresh_closes_a_gap_in_its_range(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define(GROUPED)
        await one.refresh(0, 2_000)
        assert await list_faults(one, "SELECT max(high) FROM v WHERE _ts < '2023-11-14T00:00:02Z'") == []
        [message] = await list_faults(one, "SELECT max(high) FROM v")
        await run_remedy(one, message)
        assert await list_faults(one, "SELECT max(high) FROM v") == []
        assert await one.query("SELECT sum(high) FROM v") == [(15,)]


async def test_an_inherited_gap_closes_only_where_the_view_below_was_refreshed(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define(GROUPED)
        await one.define("SELECT began, max(high) AS high FROM v GROUP BY began", "w")
        await one.catch_up("w")
        for name in "vw":
            await one.refresh(0, 2_000 if name == "v" else 4_000, name)
        assert sorted(await one.rows("high", "w")) == [(0, 1), (1_000, 2), (2_000, None), (3_000, None)]
        assert await list_faults(one, "SELECT max(high) FROM w WHERE _ts < '2023-11-14T00:00:02Z'") == []
        for name in "vw":
            messages = await list_faults(one, f"SELECT max(high) FROM {name}")
            await run_remedy(one, next(message for message in messages if "lacks values" in message))
        assert await list_faults(one, "SELECT max(high) FROM w") == []
        assert await one.query("SELECT sum(high) FROM w") == [(15,)]


async def test_the_statement_of_the_first_warning_closes_the_whole_gap(tmp_path):
    async with view_node(tmp_path) as one:
        await add_columns(one)
        [message] = await list_faults(one, "SELECT max(high) FROM v")
        await run_remedy(one, message)
        assert await list_faults(one, "SELECT max(high) FROM v") == []


async def test_the_statement_of_the_notice_leaves_out_the_windows_whose_events_have_expired(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one)
        monkeypatch.setattr(one.node.materialized, "get_expired_ms", lambda _: START_MS + 1_500)
        notices = await one.define(GROUPED)
        await run_remedy(one, notices[-1].message)
        assert sorted(await one.rows("high")) == [(0, None), (1_000, None), (2_000, 4), (3_000, 8)]
        [message] = await list_faults(one, "SELECT max(high) FROM v")
        assert "REFRESH" not in message


async def test_a_refresh_also_closes_an_inherited_gap_in_the_open_window(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define(GROUPED)
        await one.define("SELECT time_bucket(INTERVAL 3 seconds, _ts) AS b, max(high) AS high FROM v GROUP BY b", "w")
        await one.catch_up("w")
        for name in "vw":
            await one.refresh(0, 6_000, name)
        await one.close_before(6_000)
        for name in "vw":
            await one.catch_up(name)
        assert await list_faults(one, "SELECT max(high) FROM w") == []
        assert sorted(await one.rows("high", "w")) == [(0, 4), (3_000, 8)]
