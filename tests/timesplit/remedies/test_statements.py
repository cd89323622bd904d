"""Statements that could be misread fail with a remedy that works, and ordinary ones get PostgreSQL's results."""

import re
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import psycopg
import pytest

from tests.timesplit.remedies.user import T0, User
from timesplit import Record

pytestmark = pytest.mark.clients

NEW_YORK = ZoneInfo("America/New_York")
HOUR_MS = 3_600_000
WEEK = "OVER (ORDER BY _ts RANGE INTERVAL '7 days' PRECEDING)"
# The clocks of New York skip an hour on March 8.
TIMES = [datetime(2026, 3, 1, 17, tzinfo=UTC) + timedelta(hours=hours) for hours in (0, 1, 24, 167, 168, 192)]


@pytest.fixture(scope="module", autouse=True)
def topics(user):
    user.fill("evenings", [{"qty": 3}], schema={"qty": "long"})
    user.insert("evenings", [{"qty": 4}, {}], at_ms=T0 + 16 * HOUR_MS)
    user.fill("contracts", [{"ends_at": "2026-01-05T02:00:00.000001001Z"}, {"renewed_at": "9999-12-31T00:00:00Z"}])
    user.database.create_topic("spring", schema={"qty": "long"})
    user.database.insert("spring", [Record(value={"qty": 1}, timestamp=int(one.timestamp()) * 1000) for one in TIMES])


@pytest.fixture
def in_new_york(user) -> Iterator[User]:
    user.postgres.execute("SET TIME ZONE 'America/New_York'")
    yield user
    user.postgres.execute("RESET ALL")


def count_local_weeks() -> list[int]:
    starts = [time.astimezone(NEW_YORK) - timedelta(days=7) for time in TIMES]
    return [sum(start <= other <= time for other in TIMES) for start, time in zip(starts, TIMES, strict=True)]


def read_error(user: User, statement: str) -> str:
    with pytest.raises(psycopg.Error) as raised:
        user.postgres.execute(statement)
    return raised.value.diag.message_primary


def test_a_session_gets_postgresqls_results_by_default(in_new_york):
    assert in_new_york.query("SELECT _ts::date, sum(qty) FROM evenings GROUP BY 1") == [(date(2026, 1, 5), 7)]
    assert in_new_york.query("SELECT qty / 2 FROM evenings ORDER BY qty DESC") == [(None,), (2,), (1,)]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT count(*) FROM evenings WHERE regexp_matches(qty::text, '[3-9]')",
        "SELECT count(*) FILTER (WHERE qty > 0 AND NOT regexp_matches(qty::text, 'X', 'i')) FROM evenings",
        "SELECT count(CASE WHEN regexp_matches(qty::text, '^\\d$') THEN 1 END) FROM evenings",
    ],
)
def test_regexp_matches_is_a_test_in_a_condition(user, statement):
    assert user.query(statement) == [(2,)]


def test_the_dialect_duckdb_does_not_ignore_a_time_zone(in_new_york):
    query = "SELECT date_trunc('day', _ts) AS day, sum(qty) AS total FROM evenings GROUP BY 1"
    in_new_york.postgres.execute("SET postgres_dialect = duckdb")
    assert "America/New_York" in read_error(in_new_york, f"CREATE MATERIALIZED VIEW evening_days AS {query}")
    message = read_error(in_new_york, query)
    in_new_york.postgres.execute(re.search(r"SET TIME ZONE '\w+'", message)[0])
    assert sorted(total for _, total in in_new_york.query(query)) == [3, 4]


def test_a_replacement_keeps_the_dialect_of_a_view(in_new_york):
    statement = "CREATE OR REPLACE MATERIALIZED VIEW halves AS SELECT _ts, qty / 2 AS half{} FROM evenings"
    in_new_york.database.sql(statement.format(""))
    in_new_york.postgres.execute(statement.format(""))
    message = read_error(in_new_york, statement.format(", qty"))
    in_new_york.postgres.execute(message[message.index("SET ") :].removesuffix("."))
    in_new_york.postgres.execute(statement.format(", qty"))
    assert in_new_york.query('SELECT half FROM "halves.__current" ORDER BY 1') == [(1.5,), (2,), (None,)]


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("ends_at::date", date(2026, 1, 4)),
        ("to_char(ends_at, 'DD HH24')", "04 21"),
        ("date_trunc('day', ends_at + INTERVAL '1 day')", datetime(2026, 1, 5, tzinfo=NEW_YORK)),
        ("ends_at >= '2026-01-05'", False),
        ("ends_at >= current_date - 36500", True),
    ],
)
def test_a_field_with_nanoseconds_does_not_get_days_in_utc(in_new_york, expression, expected):
    statement = "SELECT {} FROM contracts WHERE ends_at > '2026-01-01T00:00:00Z' AND ends_at < now()"
    message = read_error(in_new_york, statement.format(expression))
    cast = re.search(r"Write (\S+)\.", message)[1]
    assert in_new_york.query(statement.format(expression.replace("ends_at", cast))) == [(expected,)]


@pytest.mark.parametrize("other", ["'9999-12-31'", "renewed_at"])
def test_lost_nanoseconds_are_accepted_with_a_cast(user, other):
    statement = f"SELECT year(coalesce(ends_at, {other})) FROM contracts ORDER BY _ts"
    cast = re.search(r"write (\S+::\w+)", user.provoke("lost_nanoseconds", statement))[1]
    assert user.query(statement.replace("ends_at", cast)) == [(2026,), (9999,)]


def test_lost_nanoseconds_are_kept_with_infinity(user):
    statement = "SELECT epoch_ns(min(coalesce(ends_at, '9999-12-31'))) % 1000000000 FROM contracts"
    assert "'infinity'" in user.provoke("lost_nanoseconds", statement)
    assert user.query(statement.replace("9999-12-31", "infinity")) == [(1001,)]


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("coalesce(ends_at, '9999-12-31') > now()", [False, True]),
        ("coalesce(ends_at, '9999-12-31') > '2026-01-05T02:00:00.000001Z'", [True, True]),
        ("coalesce(ends_at, DATE '0001-01-01') BETWEEN '2000-01-01' AND now()", [True, False]),
    ],
)
def test_a_far_time_that_is_only_compared_loses_no_nanoseconds(user, condition, expected):
    assert [value for [value] in user.query(f"SELECT {condition} FROM contracts ORDER BY _ts")] == expected


@pytest.mark.parametrize("items", ["count(*) {}", "*, count(*) {}", "avg(qty) {0}, sum(qty) {0}"])
def test_an_ordinary_moving_window_of_days_is_exact(in_new_york, items):
    rows = in_new_york.query(f"SELECT {items.format(WEEK)} FROM spring ORDER BY _ts")
    assert [row[-1] for row in rows] == count_local_weeks()


def test_inexact_range_frame_ends_when_the_columns_are_named(in_new_york):
    statement = f"SELECT count(COLUMNS('qty')) {WEEK} FROM spring ORDER BY _ts"
    assert "COLUMNS" in in_new_york.provoke("inexact_range_frame", statement)
    assert [count for [count] in in_new_york.query(statement.replace("COLUMNS('qty')", "qty"))] == count_local_weeks()


def test_inexact_range_frame_ends_when_the_window_has_its_own_subquery(in_new_york):
    test = "IN (SELECT 4 * qty)"
    statement = f"SELECT count(*) {WEEK} {test} FROM spring ORDER BY _ts"
    assert "subquery" in in_new_york.provoke("inexact_range_frame", statement)
    rows = in_new_york.query(f"SELECT n {test} FROM (SELECT _ts, qty, count(*) {WEEK} AS n FROM spring) ORDER BY _ts")
    assert rows == [(count == 4,) for count in count_local_weeks()]
