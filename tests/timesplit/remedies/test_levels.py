"""The default level in every interface, and the way out that each of them names."""

import json
import re
import urllib.request
from http.client import IncompleteRead

import psycopg
import pytest

from tests.support.sql_clients import REJECTIONS, connect_clients, get_address, run_command
from timesplit.errors import UnreliableResultError

from .user import T0

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]

OVERRIDES = {
    "http": "add strict=false to the URL",
    "postgres": "SET timesplit.strict = off",
    "flight": "header strict: false",
    "python": "pass strict=False",
    "command": "add --no-strict",
}
GOOD, BAD = {"qty": 1}, {"qty": "many"}


@pytest.fixture(scope="module", autouse=True)
def topics(user):
    user.fill("changed", [GOOD] * 20 + [BAD] * 20, schema={"qty": "long"})
    user.fill("stray", [GOOD] * 20 + [BAD], schema={"qty": "long"})


def test_a_changed_producer_fails_a_query_and_a_stray_does_not(user):
    with connect_clients(user.node, strict=None) as clients:
        for name, query in clients.items():
            with pytest.raises(REJECTIONS, match=f"(?s)qty.*To get the result anyway, .*{OVERRIDES[name]}") as raised:
                query("SELECT sum(qty) FROM changed")
            assert "strict mode" not in str(raised.value).lower()
            assert query("SELECT sum(qty) FROM stray") == [(20,)]


def test_a_client_can_tolerate_everything_or_nothing(user):
    with connect_clients(user.node, strict=False) as clients:
        for query in clients.values():
            assert query("SELECT sum(qty) FROM changed") == [(20,)]
    with connect_clients(user.node, strict=True) as clients:
        for query in clients.values():
            with pytest.raises(REJECTIONS, match="qty"):
                query("SELECT sum(qty) FROM stray")


@pytest.mark.parametrize(
    "statement",
    ["RESET timesplit.strict", "RESET ALL", "SET timesplit.strict TO DEFAULT", "SET timesplit.strict = AUTO"],
)
def test_a_postgresql_session_can_return_to_the_default_level(user, statement):
    with psycopg.connect(f"postgresql://al@{get_address(user.node, 'postgres')}", autocommit=True) as connection:
        connection.execute("SET timesplit.strict = false")
        assert connection.execute("SHOW timesplit.strict").fetchall() == [("off",)]
        connection.execute(statement)
        assert connection.execute("SHOW timesplit.strict").fetchall() == [("auto",)]
        assert connection.execute("SELECT sum(qty) FROM stray").fetchall() == [(20,)]
        with pytest.raises(psycopg.DataError):
            connection.execute("SELECT sum(qty) FROM changed")


def test_the_error_shows_how_to_see_a_faulty_record(user):
    user.fill("garbled", [GOOD] * 20 + [b"not JSON"] * 20, schema={"qty": "long"})
    for topic, value in ("changed", b'{"qty":"many"}'), ("garbled", b"not JSON"):
        with pytest.raises(UnreliableResultError) as raised:
            user.database.events(topic)
        condition = re.search(r"select _value where (.*)\.", str(raised.value))[1]
        assert user.database.events(topic, columns=["_value"], where=condition)["_value"].to_pylist() == [value]
        assert len(user.query(f"SELECT _value FROM {topic} WHERE {condition}")) == 1


def test_wrong_event_times_stop_neither_a_total_nor_the_readers_of_records(user):
    user.fill(
        "untimed", [{**GOOD, "time": T0 - 60_000}] * 20, schema={"qty": "long"}, configs={"event.time.path": "at"}
    )
    for measures, options in ("sum(qty)", {"every": "1m"}), ("sum(qty)", {"start": T0}), ("last(qty)", {}):
        with pytest.raises(UnreliableResultError, match="event time"):
            user.database.aggregate("untimed", measures, **options)
    assert user.database.aggregate("untimed", "sum(qty)")["sum(qty)"].to_pylist() == [20]
    assert len(run_command(user.node, "events", "untimed", "--columns", "_value", "--json").splitlines()) == 20
    for words in ("describe", "untimed"), ("copy", "untimed", "copied"), ("truncate", "untimed", "--yes"):
        run_command(user.node, "topics", *words)


@pytest.mark.parametrize("form", ["json", "jsonl", "csv", "arrow", "parquet"])
def test_every_format_has_the_default_level(user, form):
    with pytest.raises(RuntimeError, match=r"400.*UNRELIABLE_RESULT"):
        user.node.post_json(f"/api/v1/sql?format={form}", {"q": "SELECT qty FROM changed"})


def test_a_pattern_query_has_the_default_level(user):
    body = {"topic": "changed", "pattern": [{"step": "large", "where": "qty > 1"}], "within": "1s"}
    with pytest.raises(RuntimeError, match=r"400.*UNRELIABLE_RESULT"):
        user.node.post_json("/api/v1/queries", body)


def test_a_follower_passes_a_stray_and_gets_the_error_when_the_producer_changes(user):
    user.fill("followed", [GOOD, BAD], schema={"qty": "long"})
    url = f"http://{user.node.http}/api/v1/topics/followed/events?follow=true&columns=qty"
    with urllib.request.urlopen(url, timeout=60) as response:
        assert [json.loads(response.readline()) for _ in range(2)] == [GOOD, {"qty": None}]
        user.insert("followed", [BAD] * 20)
        with pytest.raises(IncompleteRead) as aborted:
            response.read()
    assert json.loads(aborted.value.partial.strip().removeprefix(b"ERROR: "))["code"] == "mistyped_value"


def test_a_table_has_all_digits_of_exact_numbers_and_rounds_only_doubles(user):
    exact = ["170141183460469231731687303715884105727", "12345678901234567890.123456789", "1234567890123.456"]
    statement = f"SELECT {exact[0]}::HUGEINT a, {exact[1]} b, {exact[2]} c, [{exact[1]}] d, 0.1::DOUBLE + 0.2 e;"
    assert run_command(user.node, "query", statement).splitlines()[1].split() == [*exact, f"[{exact[1]}]", "0.3"]
