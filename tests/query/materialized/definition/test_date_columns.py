"""A date stays a date through other materialized views, so no session's time zone shifts it in silence."""

import pytest
from msgspec.structs import replace

from query.materialized.definition.statements import parse_view_statement
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.binding.view_columns import find_date_columns
from store.errors import InvalidQueryError
from tests.support.view_node import ANYONE, view_node

pytestmark = pytest.mark.virtual_time

WEST = PostgresDialect("", {"postgres_dialect": "postgresql", "TimeZone": "America/Los_Angeles"})
DAILY = "SELECT _ts::date AS day, _key, max(_ts) AS seen, sum(n) AS n FROM t GROUP BY ALL"
CASCADES = {
    "again": ("SELECT day, sum(n) AS n FROM daily GROUP BY 1", ["day"]),
    "third": ('SELECT _ts, a.day AS "The Day", n FROM again AS a', ["The Day"]),
    "picked": (
        (
            "SELECT date_trunc('month', day) AS m, max(day) AS high, arg_max(seen, day) AS instant, last(day) AS final,"
            " first(seen ORDER BY day) AS began, max(seen) FILTER (WHERE day > seen) AS filtered,"
            " count(day) AS n FROM daily GROUP BY 1"
        ),
        ["m", "high", "final"],
    ),
    "computed": (
        (
            "SELECT _ts, day + INTERVAL 1 day AS after, coalesce(NULL, day) AS either, day::TIMESTAMPTZ AS zoned,"
            " CASE WHEN day < seen THEN seen END AS instant, CASE WHEN n > 0 THEN day END AS chosen FROM daily"
        ),
        ["after", "either", "chosen"],
    ),
    "joined": ('SELECT t._ts, d.day AS known, d.seen FROM t JOIN "daily.__latest" AS d ON t._key = d._key', ["known"]),
    "matched": (
        (
            "SELECT * FROM daily MATCH_RECOGNIZE (ORDER BY _ts MEASURES LAST(_ts) AS _ts, LAST(a.day) AS found"
            " AFTER MATCH SKIP TO NEXT ROW PATTERN (a) WITHIN INTERVAL 1 day DEFINE a AS n > 0)"
        ),
        ["found"],
    ),
}


async def query_in_west(one, text):
    found = await one.sql.query(text, (), None, dialect=WEST)
    return [tuple(row.values()) async for batch in found.batches for row in batch.to_pylist()]


async def test_dates_are_followed_through_views_even_if_their_definitions_do_not_list_them(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(DAILY, "daily")
        for name, (query, _) in CASCADES.items():
            await one.define(query, name)
        definitions = one.node.materialized.list_definitions()
        for name, (_, dates) in CASCADES.items():
            assert [*definitions[name].date_columns] == dates, name
        older = {name: replace(definition, date_columns=()) for name, definition in definitions.items()}
        for name, (_, dates) in CASCADES.items():
            assert find_date_columns(older[name], older) == dates, name


async def test_a_western_session_cannot_shift_the_date_of_a_cascade(tmp_path):
    async def create_in_west(name, query):
        await one.views.execute(parse_view_statement(f"CREATE MATERIALIZED VIEW {name} AS {query}"), ANYONE, WEST)

    async with view_node(tmp_path) as one:
        await one.write((-1, 1))
        await one.close_before(0)
        await one.define(DAILY, "daily")
        await create_in_west("again", CASCADES["again"][0])
        for name in ("daily", "again"):
            await one.catch_up(name)
        for text in (
            "SELECT n FROM again WHERE {} = '2023-11-13'",
            "SELECT n FROM \"again.__current\" WHERE {}::date = '2023-11-13'",
            "SELECT n FROM (SELECT max(day) AS day, sum(n) AS n FROM again) WHERE {}::date = '2023-11-13'",
        ):
            with pytest.raises(InvalidQueryError, match="AT TIME ZONE 'UTC'"):
                await query_in_west(one, text.format("day"))
            assert await query_in_west(one, text.format("(day AT TIME ZONE 'UTC')")) == [(1,)]
        assert await query_in_west(one, "SELECT a.n FROM again a JOIN daily d ON a.day = d.day") == [(1,)]
        assert await query_in_west(one, "SELECT max(day) FROM again") == await one.query("SELECT day FROM again")
        with pytest.raises(InvalidQueryError, match="AT TIME ZONE 'UTC'"):
            await create_in_west("shifted", "SELECT _ts, n FROM again WHERE day = '2023-11-13'")
