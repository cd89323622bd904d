"""A compact date is the day that was meant or an error, through every interface."""

from collections.abc import Iterator
from contextlib import suppress

import psycopg
import pytest

import timesplit
from tests.support.sql_clients import run_command
from timesplit import Record
from timesplit.errors import InvalidArgumentError, InvalidConfigError, InvalidQueryError

EIGHTH_MS = 1_767_830_400_000  # 2026-01-08T00:00:00Z
DAY_MS = 86_400_000
SPELLS_A_DATE_MS = 202_601_080_900  # a time in 1976
TIMES_MS = (SPELLS_A_DATE_MS, EIGHTH_MS - DAY_MS, EIGHTH_MS, EIGHTH_MS + DAY_MS)


def fill(database: timesplit.Database) -> None:
    database.create_topic("typed", schema={"seen": "timestamp", "n": "long"})
    database.insert("typed", [Record(value={"seen": ms, "n": 20260108}, timestamp=ms) for ms in TIMES_MS])


@pytest.fixture(scope="module", autouse=True)
def topic(user):
    fill(user.database)


@pytest.fixture(scope="module", params=["connected", "embedded"])
def database(request, user, tmp_path_factory) -> Iterator[timesplit.Database]:
    if request.param == "connected":
        yield user.database
        return
    with timesplit.open(tmp_path_factory.mktemp("typed")) as embedded:
        fill(embedded)
        yield embedded


def count(database: timesplit.Database, **options) -> int:
    return database.events("typed", **options).num_rows


@pytest.mark.parametrize("start", [20260108, "20260108"])
def test_a_bound_in_python_is_not_read_as_1970(database, start):
    with pytest.raises(InvalidArgumentError, match="write 2026-01-08"):
        count(database, start=start)
    assert count(database, start="2026-01-08") == 2


def test_a_program_reaches_a_record_whose_timestamp_spells_a_date(database):
    assert count(database, start=f"ms:{SPELLS_A_DATE_MS}", end=f"ms:{SPELLS_A_DATE_MS + 1}") == 1
    assert count(database, where=f"_ts = 'ms:{SPELLS_A_DATE_MS}'") == 1


@pytest.mark.parametrize("column", ["_ts", "seen"])
@pytest.mark.parametrize("condition", ["{} >= '20260108'", "{} >= 20260108", "n = 1 or {} in (0, 20260108)"])
def test_a_time_in_a_filter_is_not_read_as_1970(database, column, condition):
    with pytest.raises(InvalidQueryError, match="write 2026-01-08"):
        count(database, where=condition.format(column))
    assert count(database, where=f"{column} >= '2026-01-08' and n = 20260108") == 2


@pytest.mark.parametrize("statement", ["SELECT count(*) FROM typed WHERE {}", "SELECT sum(n % 7) FROM typed WHERE {}"])
@pytest.mark.parametrize("column", ["_ts", "seen"])
@pytest.mark.parametrize("constant", ["'20260108'", "20260108", "'2026-01-08+09:00'"])
def test_sql_reads_the_meant_day_or_fails(user, statement, column, constant):
    text = statement.format(f"{column} >= {constant}")
    with pytest.raises(InvalidQueryError):
        user.database.sql(text)
    with suppress(psycopg.Error):
        assert user.query(text) == user.query(statement.format(f"{column} >= '2026-01-08'"))


def test_the_node_parses_a_time_for_the_console(user):
    found = user.node.get_json("/api/v1/time?text=2026-01-08%2009:00&tz=Asia/Tokyo")
    assert found == {"time_ms": EIGHTH_MS, "ago_ms": None}
    assert user.node.get_json("/api/v1/time?text=now-1.5h")["ago_ms"] == 5_400_000


def test_the_bounds_of_a_deletion_are_in_the_given_zone(user):
    found = user.node.get_json("/api/v1/topics/typed/deletions?from=2026-01-08&to=2026-01-09T00:00Z&tz=Asia/Tokyo")
    assert (found["from_ms"], found["to_ms"]) == (EIGHTH_MS - 9 * 3_600_000, EIGHTH_MS + DAY_MS)


def test_a_command_inserts_a_record_at_a_time_that_looks_like_seconds(user):
    user.database.create_topic("early")
    run_command(user.node, "insert", "early", "{}", "--timestamp", "1970-01-20")
    assert user.database.events("early", start="1970-01-20", end="1970-01-21").num_rows == 1


def test_the_filter_of_a_new_sync_destination_is_checked(user):
    with pytest.raises(InvalidConfigError, match="write 2026-01-08"):
        user.database.sync(f"http://{user.node.http}", topics="typed", source="edge", where="_ts >= 20260108")
