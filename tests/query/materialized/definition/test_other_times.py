"""A view that groups by another time than `_ts` is rejected, with the steps that make that time the event time."""

import re

import pytest

import timesplit
from timesplit.errors import InvalidQueryError

T0 = 1_767_605_400_000
HOUR_MS = 3_600_000
SCHEMA = {"ts": "timestamp", "sent": "timestamp from meta.sent", "text": "string", "ms": "long", "n": "long"}
BUCKET = "time_bucket(INTERVAL 1 hour, {})"


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    with timesplit.open(tmp_path_factory.mktemp("times") / "data") as opened:
        opened.create_topic("t", schema=SCHEMA)
        opened.create_topic("plain")
        opened.create_topic("timed", schema=SCHEMA, configs={"event.time.path": "meta.sent"})
        times = [T0 + hour * HOUR_MS for hour in range(3)]
        rows = [{"ts": one, "meta": {"sent": one}, "n": 1, "seen": "2026-01-05T09:30:00Z"} for one in times]
        for topic in ("t", "plain"):
            opened.insert(topic, rows)
        yield opened


def reject(database, query):
    with pytest.raises(InvalidQueryError) as rejected:
        database.sql(f"CREATE MATERIALIZED VIEW v AS {query}")
    return str(rejected.value)


def group_by(window, source="t"):
    return f"SELECT {window} AS began, count(*) AS c FROM {source} GROUP BY began"


@pytest.mark.parametrize(
    ("query", "path"),
    [
        (group_by(BUCKET.format("ts")), "ts"),
        (group_by("date_trunc('day', x.TS)", "t x"), "ts"),
        (group_by("date_bin(INTERVAL 1 hour, ts, TIMESTAMPTZ '2026-01-01')"), "ts"),
        (group_by("ts::date"), "ts"),
        (group_by("ts"), "ts"),
        (group_by(BUCKET.format("sent")), "meta.sent"),
        (group_by(BUCKET.format("text::timestamptz")), "text"),
        (group_by(BUCKET.format("to_timestamp(ms / 1000)")), "ms"),
        (group_by(BUCKET.format("seen")), "seen"),
        (group_by("seen::date", "plain"), "seen"),
        (group_by(BUCKET.format("meta.sent"), "plain"), "meta.sent"),
        (group_by(BUCKET.format("(_value->>'seen')::timestamp"), "plain"), "FIELD"),
        (group_by("window_start", "tumble(t, ts, INTERVAL 1 hour)"), "ts"),
        (group_by("window_start", "tumble(plain, seen, INTERVAL 1 hour)"), "seen"),
        (group_by("window_end", "hop(t, sent, INTERVAL 1 hour, INTERVAL 2 hours)"), "meta.sent"),
        (group_by(BUCKET.format("ts"), "timed"), "ts"),
        ("SELECT n, date_trunc('hour', ts) AS began, max(_ts) AS newest FROM t GROUP BY ALL", "ts"),
        ("SELECT * FROM t QUALIFY rank() OVER (PARTITION BY ts::date ORDER BY n) = 1", "ts"),
    ],
)
def test_the_error_names_the_field_for_the_option_time(database, query, path):
    assert reject(database, query).endswith(f"--time {path}")


@pytest.mark.parametrize(
    "query",
    [group_by(BUCKET.format("sent"), "timed"), group_by("window_start", "tumble(timed, sent, INTERVAL 1 hour)")],
)
def test_the_field_of_the_event_time_is_written_as_ts(database, query):
    message = reject(database, query)
    assert "_ts instead of sent" in message
    assert "--time" not in message
    database.sql(f"CREATE MATERIALIZED VIEW v AS {query.replace('sent', '_ts')}")
    database.sql("DROP MATERIALIZED VIEW v")


def test_other_groups_get_no_advice_about_a_time_field(database):
    assert "--time" not in reject(database, group_by("n"))


def test_another_time_may_be_a_group_beside_the_window(database):
    window = BUCKET.format("_ts")
    database.sql(f"CREATE MATERIALIZED VIEW v AS SELECT {window} AS w, ts::date AS d, sum(n) AS n FROM t GROUP BY w, d")
    database.sql("DROP MATERIALIZED VIEW v")


def test_the_advised_calls_give_a_view_of_the_field(database):
    calls = re.search(r"database\.create_topic.*", reject(database, group_by(BUCKET.format("ts"))))[0]
    exec(calls, {"database": database, "SCHEMA": SCHEMA})
    query = group_by(BUCKET.format("_ts"), '"t-timed"')
    database.sql(f"CREATE MATERIALIZED VIEW hours AS {query}")
    found = database.sql('SELECT hour(began) AS h, c FROM "hours.__current" ORDER BY began')
    assert found.to_pydict() == {"h": [9, 10, 11], "c": [1, 1, 1]}
