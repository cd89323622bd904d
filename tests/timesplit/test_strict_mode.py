"""Strict mode through every interface. `test_messy_events.py` turns it on in the clients instead of the node."""

import json
import urllib.error
import urllib.request
from functools import partial
from http.client import IncompleteRead

import adbc_driver_flightsql.dbapi as adbc
import asyncpg
import msgspec
import psycopg
import pytest

import timesplit
from gateway.strict_mode import ResultPolicy
from query.sql.sources.fields import resolver, search
from query.sql.sources.fields.search import Limit
from sharding.api.consistency import ConsistencyLevel, Freshness
from sharding.api.streams import ResultMetadata
from store.inspection.topic_warnings import TopicWarning
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.sql_clients import LISTENERS, REJECTIONS, connect_clients, get_address, run_command
from timesplit import Record, Settings
from timesplit.clients.expired_records import read_batches_from_runs
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import NodeClient
from timesplit.errors import DataWarning, UnreliableResultError

T0 = 1_767_605_400_000
SCHEMA = {"qty": "long", "rare": "long", "absent": "long"}
VALUES = [{"qty": 1, "rare": 7}, {"qty": 2.5}, *[{"qty": 0}] * 10]
STRICT = {"TIMESPLIT_STRICT_QUERIES": "true"}
FIX = r"qty=double|'qty': 'double'"
SUM = "SELECT sum(qty) AS qty FROM sales"

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]


def fill(database, name, **options):
    database.create_topic(name, schema=SCHEMA, **options)
    database.insert(name, [Record(value=one, timestamp=T0 + at) for at, one in enumerate(VALUES)])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = NodeProcess(tmp_path_factory.mktemp("strict") / "data", *LISTENERS, environment=STRICT).start()
    try:
        fill(timesplit.connect(node.http), "sales")
        yield node
    finally:
        node.stop()


@pytest.mark.flow
def test_every_client_of_a_strict_node_gets_an_error_but_not_for_advice(node):
    with connect_clients(node, strict=None) as clients:
        for query in clients.values():
            with pytest.raises(REJECTIONS, match=FIX):
                query(SUM)
            assert query("SELECT sum(rare), count(absent) FROM sales") == [(7, 0)]
            assert query(f"{SUM} WHERE _ts <= epoch_ms({T0})") == [(1,)]


def test_every_client_can_turn_it_off(node):
    with connect_clients(node, strict=False) as clients:
        assert [query(SUM) for query in clients.values()] == [[(1,)]] * len(clients)


@pytest.mark.parametrize("text", [f"EXPLAIN {SUM}", "DESCRIBE sales"])
def test_a_statement_that_returns_no_values_is_not_rejected(node, text):
    assert timesplit.connect(node.http).sql(text).num_columns


@pytest.mark.parametrize("words", [["events"], ["aggregate", "sum(qty)"], ["latest", "--by", "qty"]])
def test_the_other_queries_have_the_switch(node, words):
    with pytest.raises(RuntimeError, match="UNRELIABLE_RESULT"):
        run_command(node, words[0], "sales", *words[1:])
    assert run_command(node, words[0], "sales", *words[1:], "--no-strict")


@pytest.mark.evidence
def test_a_pattern_query_is_rejected(node):
    body = {"topic": "sales", "pattern": [{"step": "large", "where": "qty > 1"}], "within": "1s"}
    with pytest.raises(RuntimeError, match=r"400.*UNRELIABLE_RESULT"):
        node.post_json("/api/v1/queries", body)
    with pytest.raises(RuntimeError, match=r"400.*true or false"):
        node.post_json("/api/v1/queries?strict=maybe", body)


def test_each_warning_says_whether_it_affects_the_result(node):
    text, expected = "SELECT sum(qty), sum(absent) FROM sales", {"qty": True, "absent": False}
    request = urllib.request.Request(f"http://{node.http}/api/v1/sql", text.encode(), {"X-Strict": "false"})
    with urllib.request.urlopen(request, timeout=60) as response:
        found = json.load(response)["meta"]["warnings"]
    assert {one["attribute"]: one["affects_result"] for one in found} == expected
    uri, options = f"grpc://{get_address(node, 'flight')}", {"adbc.flight.sql.rpc.call_header.strict": "false"}
    with adbc.connect(uri, options, autocommit=True) as connection, connection.cursor() as cursor:
        for statement, values in (text, None), (f"{text} HAVING count(*) > ?", [100]):
            cursor.execute(statement, values)
            assert json.loads(cursor.fetch_arrow_table().schema.metadata[b"warnings"]) == found
        [partition], schema = cursor.adbc_execute_partitions(SUM)
        assert (schema.names, len(json.loads(schema.metadata[b"warnings"]))) == (["qty"], 1)
        cursor.adbc_read_partition(partition)
        assert cursor.fetchall() == [(1,)]
    with psycopg.connect(f"postgresql://al@{get_address(node, 'postgres')}") as connection:
        details = []
        connection.add_notice_handler(lambda one: details.append(one.message_detail))
        connection.execute("SET LOCAL timesplit.strict = off")
        connection.execute(text)
        assert ["not" not in one for one in details] == [one["affects_result"] for one in found]
        connection.commit()
        assert connection.execute("SHOW timesplit.strict").fetchall() == [("on",)]
        with pytest.raises(psycopg.DataError):
            connection.execute(f"DECLARE rows CURSOR FOR {SUM}")


def test_every_interface_has_the_code_of_a_warning_and_of_its_rejection(node, tmp_path):
    code = "narrow_type"
    request = urllib.request.Request(f"http://{node.http}/api/v1/sql?strict=false", SUM.encode())
    with urllib.request.urlopen(request, timeout=60) as response:
        [warning] = json.load(response)["meta"]["warnings"]
    assert (warning["problem"], warning["code"]) == ("mistyped", code)
    with pytest.raises(urllib.error.HTTPError) as raised:
        urllib.request.urlopen(f"http://{node.http}/api/v1/sql", SUM.encode(), timeout=60)
    with raised.value as response:
        assert json.load(response)["code"] == code

    with psycopg.connect(f"postgresql://al@{get_address(node, 'postgres')}", autocommit=True) as connection:
        with pytest.raises(psycopg.DataError) as raised:
            connection.execute(SUM)
        hints = [raised.value.diag.message_hint]
        connection.add_notice_handler(lambda notice: hints.append(notice.message_hint))
        connection.execute("SET timesplit.strict = off")
        connection.execute(SUM)
        assert hints == [f"Warning code: {code}"] * 2

    with timesplit.open(tmp_path) as embedded:
        fill(embedded, "sales")
        for database in (embedded, timesplit.connect(node.http)):
            with pytest.warns(DataWarning) as caught:
                database.aggregate("sales", "sum(qty)", strict=False)
            with pytest.raises(UnreliableResultError) as raised:
                database.aggregate("sales", "sum(qty)", strict=True)
            assert [caught[0].message.code, raised.value.code] == [code, code]


def test_the_switch_behaves_like_a_boolean_setting_of_postgresql(node):
    uri = f"postgresql://al@{get_address(node, 'postgres')}"
    with psycopg.connect(uri, options="--Timesplit.Strict=f", autocommit=True) as connection:
        states = []
        connection.add_notice_handler(lambda one: states.append(one.sqlstate))
        for text, shown in {
            "SET timesplit.strict TO TRUE": "on",
            "RESET timesplit.strict": "off",
            "SET \"timesplit.strict\" = 'y'": "on",
            "DISCARD ALL": "off",
            "SET LOCAL timesplit.strict = 1; SELECT 1": "off",
            "SET LOCAL timesplit.strict = on": "off",
        }.items():
            assert states == []
            connection.execute(text)
            assert connection.execute("SHOW timesplit.strict").fetchall() == [(shown,)], text
        assert states == ["25P01"]
        with pytest.raises(psycopg.errors.InvalidParameterValue):
            connection.execute("SET timesplit.strict = o")


async def test_a_time_zone_is_not_ignored(node):
    options = "-cTimeZone%3DAsia/Tokyo%20-cpostgres_dialect%3Dduckdb"
    uri = f"postgresql://al@{get_address(node, 'postgres')}/db?options={options}"
    connection = await asyncpg.connect(uri)
    try:
        with pytest.raises(asyncpg.DataError, match=r"Asia/Tokyo.*SET TIME ZONE 'UTC'"):
            await connection.fetchval("SELECT max(hour(_ts)) FROM sales")
        await connection.execute("SET TIME ZONE 'UTC'")
        assert await connection.fetchval("SELECT max(hour(_ts)) FROM sales") == 9
        for text in (
            "RESET timezone",
            "BEGIN; SET LOCAL TIME ZONE 'UTC'; SELECT n FROM range(1) r(n); COMMIT",
            "BEGIN; SET TIME ZONE 'UTC'; ROLLBACK",
            "SET TIME ZONE 'UTC'; RESET ALL",
        ):
            await connection.execute(text)
            assert connection.get_settings().TimeZone == "UTC"
            with pytest.raises(asyncpg.DataError, match="Asia/Tokyo"):
                await connection.fetchval("SELECT max(hour(_ts)) FROM sales")
    finally:
        await connection.close()


def test_a_follower_stops_before_a_faulty_event_and_not_for_an_older_one(node):
    fill(database := timesplit.connect(node.http), "followed")
    url = f"http://{node.http}/api/v1/topics/followed/events?follow=true&columns=qty"
    with urllib.request.urlopen(f"{url}&from={T0 + 100}", timeout=60) as response:
        database.insert("followed", {"qty": 3})
        assert json.loads(response.readline()) == {"qty": 3}
        database.insert("followed", {"qty": 3.5})
        with pytest.raises(IncompleteRead) as aborted:
            response.read()
        assert aborted.value.partial.strip().startswith(b"ERROR: ")
    with pytest.raises(urllib.error.HTTPError, match="400") as rejected:
        urllib.request.urlopen(f"{url}&after={response.headers['X-As-Of']}", timeout=60)
    rejected.value.close()


def test_an_unusable_event_time_affects_only_statements_that_use_it(node):
    fill(database := timesplit.connect(node.http), "untimed", configs={"event.time.path": "at"})
    with pytest.warns(DataWarning, match="event time"):
        assert database.sql("SELECT count(*) AS n FROM untimed").to_pylist() == [{"n": 12}]
    for measure in "max(_ts)", "last(_offset)", "last(rare)":
        with pytest.raises(UnreliableResultError, match="event time"):
            database.sql(f"SELECT {measure} FROM untimed")


def test_a_backup_reads_the_records_of_a_topic_with_warnings(node):
    fill(database := timesplit.connect(node.http), "saved", configs={"event.time.path": "at"})
    with pytest.raises(UnreliableResultError):
        database.events("saved", columns=["_ts", "_value"])
    assert [*read_batches_from_runs(NodeClient(NodeTarget(node.http)), "saved", 0, 0, len(VALUES))]


def test_a_materialized_view_keeps_running_and_its_readers_get_the_error(node):
    (database := timesplit.connect(node.http)).create_topic("source", schema=SCHEMA)
    # A fraction would stop the view, and strays would not mark its rows.
    database.insert("source", [Record(value={"qty": one}, timestamp=T0) for one in (1, *["many"] * 10)])
    database.seal("source", watermark=T0 + 3_600_000)
    select = "SELECT time_bucket(INTERVAL 1 minute, _ts) AS minute, sum(qty)::BIGINT AS qty FROM source GROUP BY 1"
    database.sql(f"CREATE MATERIALIZED VIEW totals AS {select}")
    wait_until(lambda: database.sql("SELECT qty FROM totals", strict=False).to_pylist() == [{"qty": 1}])
    with pytest.raises(UnreliableResultError, match="totals"):
        database.sql("SELECT qty FROM totals")


def test_an_embedded_database_names_a_call_that_repairs_it(tmp_path):
    with timesplit.open(tmp_path, settings=Settings(strict_queries=True)) as database:
        fill(database, "sales")
        for method, arguments in [
            (database.events, ["sales"]),
            (database.latest, ["sales", "qty"]),
            (database.aggregate, ["sales", "sum(qty)"]),
            (database.sql, [SUM]),
        ]:
            with pytest.raises(UnreliableResultError, match=r"alter_topic\('sales', schema={'qty': 'double'}\)"):
                method(*arguments)
            assert method(*arguments, strict=False)
        database.alter_topic("sales", schema={"qty": "double"})
        assert database.sql(SUM).to_pylist() == [{"qty": 3.5}]


def test_a_fault_that_is_found_after_the_first_rows_fails_the_result(tmp_path, monkeypatch):
    monkeypatch.setattr(resolver, "SEARCHED", Limit(1, 1))
    monkeypatch.setattr(search, "VERIFIED", Limit(1, 1))
    text = "SELECT range FROM range(3000000) UNION ALL SELECT qty FROM long"
    with timesplit.open(tmp_path) as database:
        database.create_topic("long")
        database.insert("long", [{"qty": 1}, Record(value=b"\xff"), {"qty": 1}])
        with pytest.warns(DataWarning, match="unreadable"):
            database.sql(text)
        with pytest.raises(UnreliableResultError, match="unreadable"):
            database.sql(text, strict=True)


@pytest.mark.evidence
def test_a_node_without_a_replica_applies_the_switch(tmp_path):
    cluster = ProcessCluster(tmp_path, *LISTENERS, count=4).start()
    try:
        fill(timesplit.connect(cluster.nodes[1].http), "sales")
        for node in cluster.running:
            wait_until(timesplit.connect(node.http).topics)
            with connect_clients(node, strict=True) as clients:
                for query in clients.values():
                    with pytest.raises(REJECTIONS, match=FIX):
                        query(SUM)
                    assert query("SELECT sum(rare), count(absent) FROM sales") == [(7, 0)]
    finally:
        cluster.stop()


@pytest.mark.parametrize("gap", ["missing_schemas", "missing_partitions", "incomplete_splits"])
def test_unavailable_data_is_an_error(gap):
    counts = {"live_splits": 0, "historic_splits": 0, "served_by": 1}
    with pytest.raises(UnreliableResultError, match="17"):
        ResultPolicy(None, "").check_metadata(
            ResultMetadata(as_of="", watermark_ms=0, plan={}, freshness=Freshness(**{gap: [17]}), **counts)
        )


def test_only_strict_mode_rejects_a_partial_snapshot_that_its_client_has_allowed():
    freshness = Freshness(level=ConsistencyLevel.SNAPSHOT, incomplete_splits=[17])
    counts = {"live_splits": 0, "historic_splits": 0, "served_by": 1}
    meta = ResultMetadata(as_of="", watermark_ms=0, plan={}, freshness=freshness, **counts)
    ResultPolicy(None, "").check_metadata(meta)
    with pytest.raises(UnreliableResultError, match="17"):
        ResultPolicy(strict=True, override="").check_metadata(meta)


@pytest.mark.parametrize(("problem", "affects_result"), [("sparse", False), ("mistyped", True)])
def test_a_warning_affects_the_result_unless_its_attribute_is_only_sparse(problem, affects_result):
    sent = dict.fromkeys(("topic", "code", "cause", "message"), "") | dict.fromkeys(
        ("count", "total", "partition", "offset"), 0
    )
    found = msgspec.msgpack.decode(msgspec.msgpack.encode({**sent, "problem": problem}), type=TopicWarning)
    assert found.affects_result is affects_result


def count_totals(database):
    """Return None while strict mode rejects the view, because it has not caught up."""
    try:
        return len(database.events("totals", strict=True))
    except UnreliableResultError:
        return None


def test_an_embedded_query_is_warned_of_a_column_that_was_added_to_a_view(tmp_path):
    select = "SELECT time_bucket(INTERVAL 1 minute, _ts) AS minute, count(*) AS n{} FROM sales GROUP BY 1"
    with timesplit.open(tmp_path) as database:
        database.create_topic("sales", schema=SCHEMA)
        for minute, added in enumerate(("", ", max(qty) AS high")):
            database.sql(f"CREATE OR REPLACE MATERIALIZED VIEW totals AS {select.format(added)}")
            database.insert("sales", [Record(value={"qty": 1}, timestamp=T0 + minute * 60_000)])
            database.seal("sales", watermark=T0 + minute * 60_000 + 59_999)
            wait_until(lambda count=minute + 1: count_totals(database) == count)

        start = "2026-01-05T09:31:00Z"
        for query in (
            partial(database.events, "totals", where="high > 0"),
            partial(database.latest, "totals", "high"),
            partial(database.aggregate, "totals", "sum(high)"),
        ):
            with pytest.warns(DataWarning, match=f"start='{start}'"):
                query()
            with pytest.raises(UnreliableResultError, match="high"):
                query(strict=True)
            assert len(query(strict=True, start=start)) == 1
