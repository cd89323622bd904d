"""Every API rejects a final query while a writer schema is missing, and the others unless they accept nulls."""

import json
import urllib.error
import urllib.request
from contextlib import suppress
from functools import partial
from urllib.parse import quote

import confluent_kafka
import pyarrow.flight as pf
import pytest

import timesplit
from tests.support.flight_listener import encode_query
from tests.support.polling import wait_until
from tests.support.registry_fixtures import avro
from tests.support.schema_registry import Registered, local_registry
from tests.support.server_process import NodeProcess
from timesplit.config.settings import Settings
from timesplit.errors import DataWarning, SchemaUnavailableError, UnreliableResultError

T0 = 1_767_605_400_000
TRADE = {"type": "record", "name": "Trade", "fields": [{"name": "qty", "type": "long"}]}
OPEN_SQL = "SELECT sum(qty) AS total FROM t"
FINAL_SQL = f"{OPEN_SQL} WHERE _ts < '2026-01-05 09:30:01+00'"


def check_database(database):
    for query in (
        lambda: database.events("t", complete="watermark"),
        lambda: database.latest("t", "_key", complete="watermark"),
        lambda: database.aggregate("t", "sum(qty)", complete="watermark"),
        lambda: database.sql(FINAL_SQL),
    ):
        with pytest.raises(SchemaUnavailableError, match="schema 7"):
            query()
    for query in (partial(database.events, "t"), partial(database.sql, OPEN_SQL)):
        with pytest.raises(UnreliableResultError, match=r"\(7\)"):
            query()
        with pytest.warns(DataWarning, match="schema ids: 7"):
            table = query(strict=False)
        assert b"missing_schemas=7" in table.schema.metadata[b"consistency"]
    assert database.sql(FINAL_SQL.replace("sum(qty)", "count(*)")).to_pylist() == [{"total": 1}]


def check_patterns(node):
    body = json.dumps({"topic": "t", "pattern": [{"step": "large", "where": "qty > 1"}], "within": "1s"}).encode()
    url = f"http://{node.http}/api/v1/queries?complete=watermark"
    with pytest.raises(urllib.error.HTTPError) as rejected:
        urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"}), timeout=60)
    with rejected.value as response:
        assert (response.code, json.load(response)["title"]) == (503, "SCHEMA_NOT_AVAILABLE")


def check_flight(node):
    address = json.loads((node.data / "addresses.json").read_text())["flight"]
    with pf.FlightClient(f"grpc://{address}") as client:

        def query(text):
            options = pf.FlightCallOptions(headers=[(b"strict", b"false")])
            return client.do_get(pf.Ticket(encode_query(text)), options).read_all()

        with pytest.raises(pf.FlightUnavailableError, match="schema 7"):
            query(FINAL_SQL)
        assert query(OPEN_SQL).schema.metadata[b"missing_schemas"] == b"7"


def test_no_api_returns_a_final_null_during_a_registry_outage(tmp_path):
    with local_registry() as registry:
        registry.response = 503, b"{}", {}
        url = f"http://{registry.address}"
        node = NodeProcess(tmp_path / "data", "--flight", "127.0.0.1:0", "--schema-registry-url", url).start()
        try:
            node.post_json("/api/v1/topics", {"name": "t", "schema": {"qty": "long"}})
            producer = confluent_kafka.Producer({"bootstrap.servers": node.kafka})
            producer.produce("t", avro(TRADE, {"qty": 3}), timestamp=T0)
            assert producer.flush(30) == 0
            producer.close()
            node.post_json(f"/api/v1/topics/t/splits/seal?watermark={T0 + 5_000}", {})
            listed = node.get_json(f"/api/v1/topics/t/aggregate?strict=false&agg={quote('sum(qty)')}")["meta"][
                "consistency"
            ]
            assert listed["missing_schemas"] == [7]
            with timesplit.connect(f"http://{node.http}") as database:
                check_database(database)
            check_patterns(node)
            check_flight(node)
        finally:
            node.stop()
        with timesplit.open(node.data, settings=Settings(schema_registry_url=url)) as database:
            check_database(database)
            registry.response, registry.schemas = None, {7: Registered(json.dumps(TRADE))}
            results = []

            def has_result():
                with suppress(SchemaUnavailableError):
                    results.append(database.sql(FINAL_SQL).to_pylist())
                return results

            wait_until(has_result)
            assert results == [[{"total": 3}]]
