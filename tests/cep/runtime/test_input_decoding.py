"""Apps on a real node and registry: they read the node's values, and keep their pins through changes and restarts."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple
from urllib.error import HTTPError

import faust
import pytest
from confluent_kafka import Producer

import cep
from cep.kafka import clients
from cep.kafka.clients import Brokers, TopicPartition, Topics, new_consumer, pause_only
from cep.model.events import NEVER_MS
from cep.runtime import input_decoding
from cep.runtime import runner as shell
from cep.runtime.recompute import RowTimeRange
from cep.runtime.runner import get_merge_outputs
from cep.runtime.verify import recompute_rows, verify_outputs
from store.decoding import registry_client
from tests.support.polling import until_true
from tests.support.registry_fixtures import TRADE, avro, prefix, protobuf, serialized, trade_file
from tests.support.schema_registry import LocalRegistry, Registered, local_registry
from tests.support.server_process import NodeProcess
from timesplit.backups.restore import restore
from timesplit.backups.save import save
from timesplit.backups.storage import FolderStorage
from timesplit.clients.kafka import Commit, KafkaCluster
from timesplit.clients.listener_selection import Servers
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import RetryingClient

from .test_app import T0, WINDOW_MS, brute_force, create_topic, make_final, produce, read_published, rows, worker
from .test_verify import APP, run_cep_command

pytestmark = pytest.mark.clients

AVRO_ID, PROTOBUF_ID = 7, 8
TRADE_VALUE = {"symbol": "A", "price": 2.5, "tags": ["x", "y"], "side": "SELL", "is_final": True, "quantity": 4}
TWICE = {"quantity": "long", "x": "double = quantity * 2"}
THRICE = {"schema": {"x": "double = quantity * 3"}}


class Cluster(NamedTuple):
    node: NodeProcess
    registry: LocalRegistry
    client: RetryingClient

    def create(self, topic: str, schema: Mapping[str, str], partitions: int = 1) -> None:
        configs = {"lateness.ms": "600000", "idle.ms": "600000"}
        body = {"name": topic, "partitions": partitions, "schema": schema, "configs": configs}
        self.client.request("POST", "/topics", body=body)

    def send(self, topic: str, first: int, values: Sequence[bytes], **more: Any) -> None:
        """Produce final records, one millisecond apart from T0 + first."""
        producer = Producer({"bootstrap.servers": self.node.kafka})
        for at, value in enumerate(values, first):
            producer.produce(topic, value, timestamp=T0 + at, **more)
        assert producer.flush(60) == 0
        self.node.post_json(f"/api/v1/topics/{topic}/ticks", {"watermark": T0 + first + len(values) - 1})

    def make_app(self, topic: str, *names: str, version: int = 1, **options: Any) -> faust.App:
        app = faust.App(topic, broker=f"kafka://{self.node.kafka}", topic_partitions=1, version=version)
        cep.merge(app, topic, reports=False, **options).select(*names).to(f"{topic}-{version}", schema=False)
        return app

    async def read(self, topic: str, name: str, count: int) -> list:
        found = await asyncio.to_thread(read_published, self.node, topic, count, is_unique=False, within_s=120)
        return [row[name] for row in found]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with local_registry() as registry:
        registry.schemas[AVRO_ID] = Registered(json.dumps(TRADE))
        registry.schemas[PROTOBUF_ID] = Registered("", "PROTOBUF", serialized(trade_file()))
        environment = {"TIMESPLIT_SCHEMA_REGISTRY_URL": f"http://node:secret@{registry.address}"}
        node = NodeProcess(tmp_path_factory.mktemp("decoding") / "data", environment=environment).start()
        try:
            yield Cluster(node, registry, RetryingClient(NodeTarget(node.http)))
        finally:
            node.stop()


@pytest.fixture(autouse=True)
def _intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shell, "RETRY_S", 0.1)
    monkeypatch.setattr(registry_client, "TIMEOUT_S", 120.0)
    monkeypatch.setattr(clients, "SOURCE_TIMEOUT_S", 120.0)


@asynccontextmanager
async def running(app: faust.App) -> AsyncIterator[shell.Runner]:
    (runner,) = app._extra_services
    await runner.start()
    try:
        yield runner
    finally:
        await runner.stop()


async def wait_for_warning(runner: shell.Runner, fact: str) -> None:
    def has_warning() -> bool:
        assert not runner.crashed
        return any(fact in one for one in (*runner._decoding.warnings.texts, *runner.warnings))

    await until_true(has_warning, what=fact)


async def wait_for_error(runner: shell.Runner, kind: type[Exception], fact: str) -> None:
    await until_true(lambda: runner.crashed, what=fact)
    assert isinstance(runner.crash_reason, kind)
    assert fact in str(runner.crash_reason)


async def backfill(app: faust.App, count: int, warnings: list | None = None) -> list[dict]:
    on_warning = [].append if warnings is None else warnings.append
    found = recompute_rows(app, get_merge_outputs(app), RowTimeRange(NEVER_MS, T0 + count), on_warning)
    return [dict(one.row.values) async for one in found]


async def is_verified(app: faust.App, count: int) -> bool:
    (topic,) = await verify_outputs(app, get_merge_outputs(app), RowTimeRange(NEVER_MS, T0 + count))
    return topic.is_correct and topic.agree_count == count


def has_final_result(node: NodeProcess, query: str) -> bool:
    try:
        return bool(node.get(query))
    except HTTPError as error:
        error.close()
        return False  # The node is still fetching writer schemas.


def quantities(*numbers: int) -> list[bytes]:
    return [json.dumps({"quantity": number}).encode() for number in numbers]


def avro_trade(schema_id: int = AVRO_ID) -> bytes:
    return avro(TRADE, TRADE_VALUE | {"at": 1_700_000_000_123_456}, schema_id)


async def test_an_app_reads_the_same_values_as_a_query_in_every_format(cluster: Cluster) -> None:
    schema = {
        "symbol": "string as name", "price": "double", "quantity": "double", "at": "timestamp(us)", "tags": "json",
        "tag": "string from tags[1]", "text": "string from quantity", "total": "double = price * quantity",
        "tenant": "string from _key.tenant", "trace": "long from _headers.trace", "side": "long",
    }  # fmt: skip
    cluster.create("formats", schema)
    members = TRADE_VALUE | {"price": {"value": 2.5}, "at": {"seconds": 1_700_000_000, "nanos": 123_456_000}}
    values = [
        json.dumps(TRADE_VALUE | {"at": "2023-11-14T22:13:20.123456Z"}).encode(),
        avro_trade(),
        prefix(PROTOBUF_ID) + protobuf(trade_file(), "acme.Trade", members, b"\2\2"),
    ]
    cluster.send("formats", 0, values, key=b'{"tenant": "t"}', headers={"trace": "12"})
    expected = {
        "name": "A", "price": 2.5, "quantity": 4.0, "at": 1_700_000_000_123_456, "tags": '["x","y"]', "tag": "y",
        "text": "4", "total": 10.0, "tenant": "t", "trace": 12, "side": None,
    }  # fmt: skip
    query = f"/api/v1/topics/formats/events?complete=watermark&columns={','.join(expected)}"
    await until_true(lambda: has_final_result(cluster.node, query))
    queried = [{name: row[name] for name in expected} for row in cluster.node.get_json(query)["rows"]]
    assert queried == [expected] * 3

    for more in ({}, {"is_final": True}):  # An undeclared name makes the app parse the values as well.
        app = cluster.make_app("formats", *expected, *more, optional=["side"])
        assert repr(await backfill(app, 3)) == repr([expected | more] * 3)
    as_written = {"quantity": 4, "at": "2023-11-14T22:13:20.123456Z", "tags": ["x", "y"], "side": "SELL"}
    found = await backfill(cluster.make_app("formats", *expected, strict=False), 3)
    assert repr(found) == repr([expected | as_written, expected, expected])


async def test_an_app_keeps_its_pin_through_a_schema_change_a_restart_and_a_restore(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shell, "SOURCES_EVERY_S", 0.2)
    cluster.create("pinned", TWICE)
    cluster.send("pinned", 0, quantities(1))
    async with running(cluster.make_app("pinned", "x")) as runner:
        assert await cluster.read("pinned-1", "x", 1) == [2]
        cluster.client.request("PATCH", "/topics/pinned", body=THRICE)
        await wait_for_warning(runner, "changed for 'x'")
        await until_true(lambda: b"changed for 'x'" in (runner._make_report() or b""))
    await until_true(lambda: not cluster.node.get_json("/api/v1/groups/pinned-cep-pinned")["members"])

    save(cluster.client, FolderStorage(tmp_path), ["pinned"], lambda *_: None, lambda *_: None)
    cluster.node.delete("/api/v1/topics/pinned")
    restore(cluster.client, FolderStorage(tmp_path), ["pinned"], None, lambda _: None)
    cluster.send("pinned", 1, quantities(2))
    async with running(app := cluster.make_app("pinned", "x", strict=False)) as runner:
        assert await cluster.read("pinned-1", "x", 2) == [2, 4]
        await wait_for_warning(runner, "strict=False has no effect")
        assert await is_verified(app, 2)
        assert await backfill(cluster.make_app("pinned", "x", version=2), 2) == [{"x": 3}, {"x": 6}]
        edited = faust.App("pinned", broker=f"kafka://{cluster.node.kafka}")
        (events := cep.merge(edited, "pinned")).select("x").to("pinned-1")
        events.select("quantity").to("added")
        assert [one["x"] for one in await backfill(edited, 2) if "x" in one] == [2, 4]

        cluster.node.delete("/api/v1/topics/pinned")
        cluster.create("pinned", TWICE)
        await wait_for_error(runner, cep.SourceError, "The topic 'pinned' is not the one that the app has read")


async def test_an_app_waits_for_the_registry_and_a_denied_id_stays_unreadable(cluster: Cluster) -> None:
    cluster.create("denied", TWICE)
    cluster.send("denied", 0, [avro_trade(), avro_trade(9), avro_trade()])
    with local_registry() as registry:
        registry.schemas[AVRO_ID], registry.response = Registered(json.dumps(TRADE)), (503, b"", {})
        app = cluster.make_app("denied", "x", schema_registry=f"http://{registry.address}")
        with pytest.raises(cep.SourceError, match="503"):
            await backfill(app, 3)
        registry.response = (404, b'{"error_code": 404, "message": "HTTP 404 Not Found"}', {})  # As for a wrong path.
        async with running(app) as runner:
            await wait_for_warning(runner, "waiting for the schema registry")
            registry.response = None
            assert await cluster.read("denied-1", "x", 3) == [8, None, 8]
            assert not any("waiting" in one for one in runner._decoding.warnings.texts)
            registry.schemas[9] = registry.schemas[AVRO_ID]
            assert await is_verified(app, 3)
            assert await backfill(app, 3, warnings := []) == [{"x": 8}, {"x": None}, {"x": 8}]
            assert any("schema 9" in one for one in warnings)


async def test_an_app_that_committed_without_a_pin_keeps_its_values_and_warns(cluster: Cluster) -> None:
    cluster.create("older", TWICE)
    cluster.send("older", 0, quantities(1))
    (merge,) = get_merge_outputs(cluster.make_app("older", "x"))
    metadata = {"tick": 0, "watermark": NEVER_MS, "greatest": NEVER_MS, "emitted": NEVER_MS, "plans": merge.fingerprint}
    with KafkaCluster(Servers([cluster.node.kafka])) as kafka:
        assert not kafka.commit("older-cep-older", [Commit("older.__time", 0, 0, json.dumps(metadata))])
    async with running(cluster.make_app("older", "x")):
        assert await cluster.read("older-1", "x", 1) == [None]
    assert await backfill(cluster.make_app("older", "x"), 1, warnings := []) == [{"x": None}]
    assert any("'x'" in one and "new version" in one for one in warnings)
    assert await backfill(cluster.make_app("older", "x", "quantity"), 1) == [{"x": None, "quantity": 1}]


# A worker of f4496ee8 committed this for the app below, after three events.
RELEASED_COMMIT = (
    '{"tick":1,"watermark":1699999400002,"greatest":-9223372036854775808,"emitted":1700000000002,'
    '"plans":"c7f2603bd94d05b9+pin","begins":[1700000000002],"pin":{"topic_id":"TOPIC_ID",'
    '"packed_schema":"c-pI0s!+00O35!x%1KqoNzKbl%_~u=1prjA2fY","has_registry":true}}'
)


async def test_an_app_of_the_last_release_keeps_its_results_until_a_new_version_continues(cluster: Cluster) -> None:
    def make_app(version: int, **options: Any) -> faust.App:
        app = faust.App("released", broker=f"kafka://{cluster.node.kafka}", topic_partitions=1, version=version)
        pairs = cep.merge(app, "released", reports=False, **options).tumbling(2)
        pairs.agg(cep.sum("x"), cep.count("x")).final().to("released-out")
        return app

    cluster.create("released", {"x": "double lenient"})
    cluster.send("released", 0, [b'{"x": "2.5"}'] * 4)
    async with Topics(Brokers(cluster.node.kafka)) as topics:
        metadata = RELEASED_COMMIT.replace("TOPIC_ID", (await topics.fetch_source("released")).topic_id)
    with KafkaCluster(Servers([cluster.node.kafka])) as kafka:
        assert not kafka.commit("released-cep-released", [Commit("released.__time", 0, 0, metadata)])
    async with running(make_app(1)) as runner:
        assert await cluster.read("released-out", "sum(x)", 1) == [None]
        await wait_for_warning(runner, 'on_change="continue"')
    await until_true(lambda: not cluster.node.get_json("/api/v1/groups/released-cep-released")["members"])
    assert [row["count(x)"] for row in await backfill(make_app(1), 4)] == [0, 0]

    cluster.send("released", 4, [b'{"x": "2.5"}'] * 2)
    async with running(make_app(2, on_change="continue")):
        assert await cluster.read("released-out", "sum(x)", 2) == [None, 5]
    assert [row["count(x)"] for row in await backfill(make_app(2), 4)] == [2, 2]


async def test_an_agent_of_batches_gets_the_written_values(cluster: Cluster) -> None:
    cluster.create("written", {"x": "double"})
    cluster.send("written", 0, [b'{"x": "2.5"}'])
    app = faust.App("written", broker=f"kafka://{cluster.node.kafka}", topic_partitions=1)
    events, found = cep.merge(app, "written", reports=False, strict=False), []
    events.filter(cep.col("x") > 2).to("written-out", schema=False)

    async def collect(batch: Any) -> None:
        found.extend(event.attributes["x"] for event in batch.events)

    events.batches().give = collect
    async with running(app):
        assert await cluster.read("written-out", "x", 1) == found == ["2.5"]


async def test_a_new_app_waits_for_records_and_commits_nothing_if_its_check_fails(cluster: Cluster) -> None:
    cluster.create("checked", {"quantity": "long"})
    async with running(cluster.make_app("checked", "quantity")) as runner:
        await wait_for_warning(runner, "waiting for records")
        cluster.send("checked", 0, [b'{"quantity": "three"}'])
        await wait_for_error(runner, cep.PlanError, "timesplit topics alter checked --attribute quantity=string")
    cluster.client.request("PATCH", "/topics/checked", body={"schema": {"quantity": "string"}})
    assert await backfill(cluster.make_app("checked", "quantity"), 1) == [{"quantity": "three"}]


async def test_a_consumer_pauses_and_resumes_the_partitions_that_it_was_given(cluster: Cluster) -> None:
    cluster.create("paused", TWICE)
    consumer, partition = new_consumer(Brokers(cluster.node.kafka), None), TopicPartition("paused", 0)
    try:
        await consumer.start()
        consumer.assign([partition])
        assert await consumer.position(partition) == 0
        for partitions in ({partition}, set()):
            pause_only(consumer, partitions)
            assert consumer.paused() == partitions
    finally:
        await consumer.stop()


async def test_a_new_app_that_stopped_before_its_first_row_keeps_its_pin_and_is_not_checked_again(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(input_decoding, "SAMPLE_RECORDS", 1)
    cluster.create("early", TWICE)
    producer = Producer({"bootstrap.servers": cluster.node.kafka})
    producer.produce("early", *quantities(1), timestamp=T0)  # No tick makes it final.
    assert producer.flush(60) == 0
    async with running(cluster.make_app("early", "x")) as runner:
        await until_true(lambda: any(not task.has_uncommitted_pins for task in runner._active_tasks or ()))
        runner._active_tasks = None  # As after a kill, nothing more is committed.
    cluster.client.request("PATCH", "/topics/early", body=THRICE)
    cluster.send("early", 1, [b"{}"])
    async with running(cluster.make_app("early", "x")):
        assert await cluster.read("early-1", "x", 2) == [2, None]


async def test_the_schema_needs_only_read_and_comes_without_the_registry_password(cluster: Cluster) -> None:
    for topic in ("readable", "hidden"):
        cluster.create(topic, TWICE)
    anyone = {"principal": "User:*", "operation": "all", "name": "*"}
    denied = anyone | {"resource_type": "topic", "permission": "deny"}
    acls = [
        *(anyone | {"resource_type": kind} for kind in ("topic", "group", "transactional_id")),
        anyone | {"resource_type": "cluster", "name": "kafka-cluster"},
        denied | {"operation": "describe_configs", "name": "readable"},
        denied | {"operation": "read", "name": "hidden"},
    ]
    cluster.node.post_json("/api/v1/acls", {"acls": acls})
    async with Topics(Brokers(cluster.node.kafka)) as topics:
        source = await topics.fetch_source("readable")
        assert (source.declarations, source.registry_url) == (TWICE, f"http://{cluster.registry.address}")
        assert await topics.fetch_source("hidden") is None


@pytest.mark.evidence
async def test_a_pattern_over_history_reads_the_same_values_as_a_strict_app(cluster: Cluster) -> None:
    schema = TWICE | {"tag": "string from tags[1]", "tags": "json", "at": "timestamp(us)", "id": "string from _key"}
    cluster.create("history", schema)
    cluster.send("history", 0, [json.dumps(TRADE_VALUE | {"at": 5}).encode(), avro_trade()], key=b"k")
    await until_true(lambda: has_final_result(cluster.node, "/api/v1/topics/history/events?complete=watermark"))
    pattern = [{"step": "a", "where": "x = 8 and tag = 'y' and id = 'k'"}]
    body = {"topic": "history", "pattern": pattern, "columns": [*schema]}
    matches = cluster.client.request("POST", "/queries", query={"format": "json"}, body=body)
    found = await backfill(cluster.make_app("history", *schema), 2)
    assert [{name: row["a"][0][name] for name in schema} for row in matches["rows"]] == found


@pytest.mark.evidence
@pytest.mark.parametrize("key", ["", "g"])
def test_verify_agrees_after_a_schema_change_and_a_kill(
    cluster: Cluster, tmp_path: Path, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, name, keyed = cluster.node, f"killed{key}", {"KEY": key} if key else {}
    create_topic(node, name)
    events = produce(node, name, 1_500, seed=1, is_keyed=True)
    make_final(node, name, events)
    options = {"exactly_once": True, **keyed}
    with worker(node, name, name, "committed", tmp_path, **options):
        rows(node, f"{name}-out", len(brute_force([events], max(events)[0])), is_unique=True)
    cluster.client.request("PATCH", f"/topics/{name}", body={"schema": {"x": "long from absent"}})
    events += produce(node, name, 1_500, seed=2, first_ms=T0 + 4 * WINDOW_MS, is_keyed=True)
    make_final(node, name, events)
    expected = brute_force([events], max(events)[0])
    with worker(node, name, name, "committed", tmp_path, **options):
        assert rows(node, f"{name}-out", len(expected), is_unique=True) == expected
    environment = {"APP": name, "BROKER": node.kafka, "TOPICS": name, "WATERMARKS": "committed", **keyed}
    for variable, value in (environment | {"DATADIR": str(tmp_path)}).items():
        monkeypatch.setenv(variable, value)
    monkeypatch.setattr(sys, "path", [*sys.path])
    verified = run_cep_command("verify", str(APP), "--json")
    assert (verified.return_value, json.loads(verified.stdout)["topics"][0]["agree"]) == (0, len(expected))
    assert "changed for 'x'" in verified.stderr


@pytest.mark.evidence
async def test_an_app_reads_line_protocol_and_keeps_the_format_that_it_pinned(cluster: Cluster) -> None:
    cluster.create("points", {"x": "long"})
    cluster.client.request("PATCH", "/topics/points", body={"configs": {"value.format": "line"}})
    cluster.send("points", 0, [b"m,host=a x=1i"])
    async with running(cluster.make_app("points", "x", "host")):
        assert await cluster.read("points-1", "host", 1) == ["a"]
    cluster.client.request("PATCH", "/topics/points", body={"configs": {"value.format": None}})
    cluster.send("points", 1, [b"m,host=b x=2i"])
    async with running(cluster.make_app("points", "x", "host")) as runner:
        await wait_for_warning(runner, "value.format")
        assert await cluster.read("points-1", "x", 2) == [1, 2]
    assert await is_verified(cluster.make_app("points", "x", "host"), 2)
