"""Commands and inserts put each key into the partition that a real librdkafka producer has chosen for it."""

import io
import json
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer

import timesplit
from tests.support.server_process import NodeProcess
from timesplit.cli import main
from timesplit.loader import sender
from timesplit.loader.errors import LoadError

pytestmark = pytest.mark.clients

KEYS = [f"Köln-{number}" for number in range(40)]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    served = NodeProcess(tmp_path_factory.mktemp("keys") / "data").start()
    try:
        yield served
    finally:
        served.stop()


@pytest.fixture
def run(node, monkeypatch, capfd):
    """Return a function that runs `timesplit` in this process, and returns its exit code and its output."""

    def run_command(*arguments: object, stdin: str = "") -> tuple[int, str]:
        monkeypatch.setattr(sys, "argv", ["timesplit", *map(str, arguments), "--http", node.http])
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(io.BytesIO(stdin.encode()))))
        with pytest.raises(SystemExit) as ended:
            main()
        return int(ended.value.code or 0), "".join(capfd.readouterr())

    return run_command


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / "keys.csv"
    path.write_text("\n".join(["time,k", *(f"2026-01-05T09:30:00Z,{key}" for key in KEYS)]))
    return path


def create(node: NodeProcess, topic: str) -> None:
    node.post_json("/api/v1/topics", {"name": topic, "partitions": 6, "schema": {"k": "string"}})


def produce(node: NodeProcess, topic: str, **settings: str) -> dict[str, int]:
    """Write each key with confluent-kafka, and return its partition."""
    producer, partitions = Producer({"bootstrap.servers": node.kafka, **settings}), {}

    def on_delivery(_error, message) -> None:
        partitions[message.key().decode()] = message.partition()

    for key in KEYS:
        producer.produce(topic, json.dumps({"k": key}), key=key, on_delivery=on_delivery)
    assert producer.flush(60) == 0
    return partitions


def read_places(node: NodeProcess, topic: str) -> list[tuple[str, int]]:
    lines = node.get(f"/api/v1/topics/{topic}/events?columns=_key,_partition", accept="application/x-ndjson")
    return sorted((event["_key"], event["_partition"]) for event in map(json.loads, lines.splitlines()))


def test_every_writer_follows_the_default_hash_of_librdkafka(node, run, path):
    create(node, "all")
    expected = produce(node, "all")
    rows = [{"k": key} for key in KEYS]

    assert run("load", "all", path, "--key", "k")[0] == 0
    assert run("produce", "all", "-K", "=", stdin="".join(f"{key}={{}}\n" for key in KEYS))[0] == 0
    node.post_json("/api/v1/topics/all/records", {"records": [{"key": key, "value": {}} for key in KEYS]})
    url = f"http://{node.http}/api/v1/topics/all/records?key=k"
    urllib.request.urlopen(urllib.request.Request(url, path.read_bytes(), {"Content-Type": "text/csv"})).close()
    with timesplit.connect(f"http://{node.http}") as database:
        database.insert("all", rows, key="k")
        with database.writer("all", key="k") as writer:
            for row in rows:
                writer.write(row)

    assert read_places(node, "all") == sorted([*expected.items()] * 7)


def test_with_both_hashes_a_command_stores_nothing_until_the_option_or_the_setting_chooses(node, run, path):
    create(node, "both")
    by_crc32 = produce(node, "both")
    by_murmur2 = produce(node, "both", partitioner="murmur2_random")

    for code, output in (run("load", "both", path, "--key", "k"), run("produce", "both", "-K", "=", stdin="a=1\n")):
        assert (code, "--partitioner crc32" in output) == (1, True), output
    assert run("load", "both", path, "--key", "k", "--partitioner", "crc32")[0] == 0
    assert run("topics", "alter", "both", "--config", "partitioner=crc32")[0] == 0
    assert run("load", "both", path, "--key", "k")[0] == 0
    assert run("load", "both", path, "--key", "k", "--partitioner", "murmur2")[0] == 0

    assert read_places(node, "both") == sorted([*by_crc32.items()] * 3 + [*by_murmur2.items()] * 2)


def test_a_resumed_load_keeps_the_hash_of_its_first_attempt(node, run, path, monkeypatch):
    create(node, "resumed")
    by_crc32 = produce(node, "resumed")
    send = sender.send

    def send_and_fail(*arguments):
        send(*arguments)
        raise LoadError("The connection was lost.")

    with monkeypatch.context() as patch:
        patch.setattr(sender, "send", send_and_fail)
        assert run("load", "resumed", path, "--key", "k")[0] == 1
    by_murmur2 = produce(node, "resumed", partitioner="murmur2_random")

    assert run("load", "resumed", path, "--key", "k")[0] == 0
    assert read_places(node, "resumed") == sorted([*by_crc32.items()] * 2 + [*by_murmur2.items()])


def test_an_embedded_database_follows_the_records_after_it_is_reopened(node, tmp_path):
    create(node, "reference")
    expected = produce(node, "reference")
    with timesplit.open(tmp_path / "data") as database:
        database.create_topic("t", partitions=6)
        database.insert("t", [timesplit.Record({}, key, partition=at) for key, at in expected.items()])
    with timesplit.open(tmp_path / "data") as database:
        for key in KEYS[:8]:
            (stored,) = database.insert("t", {"k": key}, key="k")
            assert stored.partition == expected[key]
