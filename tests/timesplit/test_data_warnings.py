"""Warnings and proposals through every interface: HTTP, Flight SQL, the commands and the Python API.

The node has `strict_queries = false`, so its clients get the warnings that would otherwise be errors.
"""

import io
import json
import shlex
import urllib.request
import warnings
from urllib.parse import quote

import adbc_driver_flightsql.dbapi as adbc
import confluent_kafka
import pyarrow.flight as pf
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import timesplit
from gateway.http.result_formats import WARNINGS_HEADER_BYTES_MAX
from tests.support.flight_listener import encode_query
from tests.support.polling import wait_until
from tests.support.registry_fixtures import avro, prefix, protobuf, serialized, trade_file
from tests.support.schema_registry import Registered, local_registry
from tests.support.server_process import NodeProcess
from tests.support.terminal import terminal_output
from timesplit.cli import program
from timesplit.errors import DataWarning

T0 = 1_767_605_400_000
FIX = "timesplit topics alter trades --attribute Price=double"
TRADES = {"Price": "long", "qty": "long"}
VALUES = [{"Price": 2, "qty": 1}, {"Price": 12.5, "qty": 2}]
DEVICE = {"type": "record", "name": "Device", "fields": [{"name": "id", "type": "string"}]}
TIME = {"type": "long", "logicalType": "timestamp-micros"}
READING = {"type": "record", "name": "R", "fields": [{"name": "device", "type": DEVICE}, {"name": "t", "type": TIME}]}

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with local_registry() as registry:
        registry.schemas = {7: Registered(json.dumps(READING)), 8: Registered("", "PROTOBUF", serialized(trade_file()))}
        options = "--flight", "127.0.0.1:0", "--schema-registry-url", f"http://{registry.address}"
        data = tmp_path_factory.mktemp("warnings") / "data"
        node = NodeProcess(data, *options, environment={"TIMESPLIT_STRICT_QUERIES": "false"}).start()
        try:
            fill(node, "trades", VALUES, schema=TRADES)
            yield node
        finally:
            node.stop()


def fill(node, name, values, **topic):
    node.post_json("/api/v1/topics", {"name": name, "partitions": 1, **topic})
    node.post_json(f"/api/v1/topics/{name}/records", {"records": [{"value": one} for one in values]})


def run(node, *arguments):
    result = CliRunner().invoke(program, arguments, env={"TIMESPLIT_HTTP": node.http}, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def list_commands(result):
    return [one["command"] for one in result["meta"].get("warnings", [])]


@pytest.mark.parametrize(
    ("path", "is_affected"),
    [
        ("topics/trades/events?columns=qty&where=Price>1", True),
        ("topics/trades/latest?by=qty", True),
        ("topics/trades/aggregate?agg=sum(qty)", False),
        ("sql?q=SELECT sum(price) FROM trades", True),
        ("sql?q=SELECT * FROM trades", True),
        ("sql?q=SELECT count(*), sum(qty) FROM trades", False),
    ],
)
def test_a_result_has_the_warnings_of_the_attributes_that_it_uses(node, path, is_affected):
    assert list_commands(node.get_json(f"/api/v1/{quote(path, '/?&=')}&format=json")) == [FIX] * is_affected


def test_every_interface_warns_about_the_range_that_it_reads_and_about_no_other(node):
    node.post_json("/api/v1/topics", {"name": "aged", "partitions": 1, "schema": TRADES})
    values = [VALUES[1], *[VALUES[0]] * 10_001]
    records = [{"value": one, "timestamp": T0 + at} for at, one in enumerate(values)]
    node.post_json("/api/v1/topics/aged/records", {"records": records})
    address = json.loads((node.data / "addresses.json").read_text())["flight"]
    with pf.FlightClient(f"grpc://{address}") as flight, timesplit.connect(f"http://{node.http}") as database:
        for first_ms in (T0, T0 + 1):
            statement = f"SELECT sum(Price) FROM aged WHERE _ts >= epoch_ms({first_ms})"
            with warnings.catch_warnings(record=True) as issued:
                warnings.simplefilter("always", DataWarning)
                database.sql(statement.replace("sum(", "product("))
            outputs = [
                [one.message for one in issued],
                node.get_json(f"/api/v1/topics/aged/aggregate?agg=sum(Price)&from={first_ms}"),
                flight.do_get(pf.Ticket(encode_query(statement))).read_all().schema.metadata,
                run(node, "query", statement).stderr,
            ]
            assert ["1 of 10,002 records" in str(one) for one in outputs] == [first_ms == T0] * 4
            assert first_ms == T0 or "Price=double" not in str(outputs)
    assert "1 of 10,002 records" in run(node, "topics", "describe", "aged").stderr


def test_a_parquet_file_does_not_quote_records_that_were_filtered_out(node):
    path = "/api/v1/topics/trades/events?columns=qty&where=Price%3E1&format=parquet"
    with urllib.request.urlopen(f"http://{node.http}{path}", timeout=60) as response:
        assert "12.5" in response.headers["X-Warnings"]
        assert b"warnings" not in pq.read_schema(io.BytesIO(response.read())).metadata


@pytest.mark.evidence
def test_pattern_queries_have_warnings(node):
    body = {"topic": "trades", "pattern": [{"step": "large", "where": "Price > 1"}], "within": "1s"}
    assert list_commands(node.post_json("/api/v1/queries?format=json", body)) == [FIX]
    clause = "ORDER BY _ts MEASURES A.qty AS q PATTERN (A) DEFINE A AS price > 1"
    assert list_commands(node.post_json("/api/v1/sql", {"q": f"FROM trades MATCH_RECOGNIZE ({clause})"})) == [FIX]


def test_flight_results_and_metrics_report_the_fault(node):
    address = json.loads((node.data / "addresses.json").read_text())["flight"]
    with pf.FlightClient(f"grpc://{address}") as client:
        table = client.do_get(pf.Ticket(encode_query("FROM trades"))).read_all()
    assert [one["command"] for one in json.loads(table.schema.metadata[b"warnings"])] == [FIX]
    with adbc.connect(f"grpc://{address}", autocommit=True) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT sum(Price) FROM trades")  # The driver compares this schema with the announced one.
        assert cursor.fetchall() == [(2,)]
    counts = {
        kind: node.metric(f"timesplit_values_{kind}_total", topic="trades", attribute="Price")
        for kind in ("set", "missing", "mistyped")
    }
    assert counts == {"set": 1, "missing": 0, "mistyped": 1}


def test_the_header_and_the_metric_labels_are_bounded(node):
    names = [f"größe{number}" for number in range(100)]
    fill(node, "wide", [dict.fromkeys(names, "\r\n€")], schema=dict.fromkeys(names, "long"))
    with urllib.request.urlopen(f"http://{node.http}/api/v1/topics/wide/events?format=csv", timeout=60) as response:
        header = response.headers["X-Warnings"]
    *shown, last = json.loads(header)
    assert len(header) < WARNINGS_HEADER_BYTES_MAX + 400
    assert f": {100 - len(shown)}." in last
    assert node.metric("timesplit_values_mistyped_total", topic="wide", attribute="_others") == 84


def test_commands_print_warnings_on_standard_error(node):
    for words in (["events"], ["aggregate", "sum(Price)"], ["latest", "--by", "qty"], ["events", "--output", "-"]):
        result = run(node, words[0], "trades", *words[1:])
        assert (FIX in result.stderr, FIX in result.stdout) == (True, False)
    assert FIX in run(node, "query", "SELECT max(Price) FROM trades").stderr
    result = run(node, "topics", "describe", "trades")
    assert (FIX in result.stderr, "mistyped" in result.stderr, "mistyped" in result.stdout) == (True, True, False)
    with terminal_output():
        summary = run(node, "topics", "describe", "trades")
    assert summary.stderr.startswith(result.stderr + "Use --all")
    described = json.loads(run(node, "topics", "describe", "trades", "--json").stdout)
    assert described["attributes"]["Price"] == {"set": 1, "missing": 0, "mistyped": 1}


def test_alter_warns_about_stored_records_and_its_fix_works(node):
    fill(node, "nested", [{"readings": {"temp_c": 20.5}}])
    warning = run(node, "topics", "alter", "nested", "--attribute", "temp_c=double").stderr
    assert run(node, *shlex.split(warning.partition("run: ")[2])[1:]).stderr == ""
    assert node.get_json("/api/v1/topics/nested/aggregate?agg=sum(temp_c)")["rows"][0]["sum(temp_c)"] == 20.5


def test_propose_reads_avro_and_applies_only_the_attributes(node):
    producer = confluent_kafka.Producer({"bootstrap.servers": node.kafka})
    producer.produce("readings", avro(READING, {"device": {"id": "a"}, "t": T0 * 1000}))
    assert producer.flush(30) == 0
    producer.close()
    wait_until(lambda: node.get_json("/api/v1/topics/readings/proposal")["attributes"])
    assert run(node, "topics", "propose", "readings").stdout.splitlines()[-1] == (
        "timesplit topics alter readings --attribute device.id=string --attribute 't=timestamp(us)' --time t"
        " --time-format us"
    )
    assert (
        "topics copy readings readings-timed --time t" in run(node, "topics", "propose", "readings", "--apply").stderr
    )
    topic = node.get_json("/api/v1/topics/readings")
    assert topic["declarations"] == {"device.id": "string from device.id", "t": "timestamp(us)"}
    assert "event.time.path" not in topic["configs"]


def test_propose_reads_protobuf(node):
    members = {"symbol": "A", "price": {"value": 2.5}, "at": {"seconds": T0 // 1000}, "other": {"x": 3}}
    producer = confluent_kafka.Producer({"bootstrap.servers": node.kafka})
    producer.produce("proto", prefix(8) + protobuf(trade_file(), "acme.Trade", members, b"\2\2"))
    assert producer.flush(30) == 0
    producer.close()
    wait_until(lambda: node.get_json("/api/v1/topics/proto/proposal")["attributes"])
    assert "--time at" in run(node, "topics", "propose", "proto", "--apply").stdout
    result = node.get_json("/api/v1/topics/proto/events?format=json&columns=symbol,price,other.x")
    assert [(row["symbol"], row["price"], row["other.x"]) for row in result["rows"]] == [("A", 2.5, 3)]
    assert "warnings" not in result["meta"]


def test_hostile_names_and_values_stay_text_in_commands(node):
    names = ["a'; touch x; '", "$(id)", "-x", "\x1b[2Jb", "\u202ec", "d=e"]
    fill(node, "hostile", [{**dict.fromkeys(names, 1), "n": "\x1b]0;x\x07\x9b\r\n"}], schema={"n": "long"})
    proposed = run(node, "topics", "propose", "hostile")
    altered = run(node, *shlex.split(proposed.stdout.splitlines()[-1])[1:])
    assert node.get_json("/api/v1/topics/hostile")["schema"].keys() == {"n", *names[:3]}
    assert "is the text" in proposed.stderr
    assert (proposed.output + altered.output).replace("\n", "").isprintable()


def test_only_a_filter_that_names_the_class_makes_a_warning_an_error(node, caplog):
    with timesplit.connect(f"http://{node.http}") as database, warnings.catch_warnings():
        warnings.simplefilter("error")
        assert len(database.events("trades")) == 2
        assert "alter_topic('trades', schema={'Price': 'double'})" in caplog.text
        warnings.simplefilter("error", DataWarning)
        with pytest.raises(DataWarning):
            database.events("trades")


def check_database(database):
    for query in (
        lambda: database.events("trades"),
        lambda: database.latest("trades", "qty"),
        lambda: database.aggregate("trades", "sum(Price)"),
        lambda: database.sql("SELECT sum(Price) FROM trades"),
    ):
        with pytest.warns(DataWarning, match="'Price': 'double'") as issued:
            assert b"warnings" not in (query().schema.metadata or {})
        assert [one.filename for one in issued] == [__file__]


def test_the_remote_python_api_issues_warnings(node):
    with timesplit.connect(f"http://{node.http}") as database:
        check_database(database)


@pytest.mark.evidence
def test_the_embedded_python_api_issues_warnings(tmp_path):
    with timesplit.open(tmp_path, settings=timesplit.Settings(strict_queries=False)) as database:
        database.create_topic("trades", schema=TRADES)
        database.insert("trades", VALUES)
        check_database(database)


@pytest.mark.evidence
def test_a_user_without_read_can_alter_and_describe_but_sees_no_record(tmp_path):
    node = NodeProcess(tmp_path / "data").start()
    try:
        fill(node, "t", [{"x": "secret", "ts": "secret"}], schema={"x": "long"})
        node.post_json("/api/v1/topics", {"name": "open", "schema": {"x": "long"}})
        assert "secret" in run(node, "topics", "describe", "t").stderr
        allow = {"principal": "User:*", "operation": "All"}
        acls = [{**allow, "resource_type": "cluster"}, {**allow, "resource_type": "topic", "name": "*"}]
        acls += [{**allow, "resource_type": "topic", "name": "t", "operation": "Read", "permission": "deny"}]
        node.post_json("/api/v1/acls", {"acls": acls})
        for words, should_succeed in [
            (["topics", "describe", "t"], True),
            (["topics", "describe", "t", "--json"], True),
            (["topics", "alter", "t", "--attribute", "x=double", "--time", "ts"], True),
            (["query", "SELECT * FROM open"], True),
            (["topics", "propose", "t"], False),
            (["query", "SELECT open.x FROM open JOIN t USING (x)"], False),
        ]:
            result = CliRunner().invoke(program, words, env={"TIMESPLIT_HTTP": node.http})
            assert (result.exit_code == 0, "secret" in f"{result.output}{result.exception}") == (should_succeed, False)
        assert "secret" not in f"{node.get('/metrics')}{node.log.read_text()}"
    finally:
        node.stop()


def test_a_load_warns_about_keys_whose_times_run_backwards_until_it_is_sorted(node, tmp_path):
    rows = ["2026-01-07 10:00,A,delivered", "2026-01-05 10:00,A,open", "2026-01-04 10:00,B,open"]
    for name, lines, status in (
        ("backwards", rows, "open"),
        ("sorted", sorted(rows), "delivered"),
        ("by_key", rows[::2], "delivered"),
    ):
        (path := tmp_path / f"{name}.csv").write_text("\n".join(["time,parcel,status", *lines]))
        result = run(node, "load", name, str(path), "--key", "parcel", "--create")
        assert ("__latest" in result.stderr) == (status == "open")
        assert status in run(node, "query", f"SELECT status FROM {name}.__latest WHERE parcel = 'A'").stdout
