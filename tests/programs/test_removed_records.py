"""Real clients read mirrored, restored and erased topics: each record once, up to the end, and without spinning.

Each program in old_clients/ gets one task per line, with `topic`, `count` (of its records), `end`, `max_bytes` and
`is_committed_only`. It prints one line for each, with the `offsets` that it delivered and, if the client shows it, its
`position`. The Go clients do not, so they run a little longer than their last record.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from benchmarks.systems.apache_kafka import SMALL_JVM, ApacheKafka
from tests.support.polling import wait_until
from tests.support.real_mirror import DEADLINE_S, EAGER_BROKER, MirrorCommand, ReferenceClient
from tests.support.server_process import NodeProcess

from .test_old_clients import GO, LIBRARIES, PROGRAM_DEADLINE_S, PROGRAMS, build_go_clients

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

# A client that spins, or that passes this many offsets one by one, needs more fetches than all topics may take.
LONG_GAP = 3_000
FETCHES_MAX = 1_000


class Topic(NamedTuple):
    name: str
    offsets: list[int]
    end: int


def list_java_command(version: str) -> tuple[str, ...]:
    options = ("-Xmx256M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    return "java", *options, "-cp", f"{LIBRARIES / f'java-{version}'}/*", str(PROGRAMS / "JavaGaps.java")


def list_python_command(client: str, folder: str | None = None) -> tuple[str, ...]:
    python = sys.executable if folder is None else str(LIBRARIES / folder / "bin" / "python")
    return python, str(PROGRAMS / "gaps_with_python.py"), client


COMMANDS = {
    **{
        name: (str(GO / "gaps"), name) for name in ("kafka-go", "kafka-go-group", "kafka-go-conn", "sarama", "franz-go")
    },
    "kafkajs": ("node", str(PROGRAMS / "gaps_with_kafkajs.js")),
    **{name: list_python_command(name) for name in ("librdkafka", "aiokafka", "kafka-python")},
    "librdkafka-2.6.1": list_python_command("librdkafka", "confluent-kafka-2.6.1"),
    "kafka-python-2.0.6": list_python_command("kafka-python", "kafka-python-2.0.6"),
    **{f"java-{version}": list_java_command(version) for version in ("3.3.2", "4.4.0")},
}


def write_transaction(client: ReferenceClient, producer, topic: str, count: int, *, is_commit: bool) -> None:
    end = client.list_offsets(topic)[topic, 0] + count + 1
    producer.begin_transaction()
    for _ in range(count):
        producer.produce(topic, b"{}")
    assert producer.flush(DEADLINE_S) == 0
    (producer.commit_transaction if is_commit else producer.abort_transaction)(DEADLINE_S)
    wait_until(lambda: client.list_offsets(topic) == {(topic, 0): end}, what="the marker", pause_s=0.1)


# The sizes and outcomes of transactions. Aborted ones begin the topic, follow each other, and end it.
TRANSACTIONS = ((2, False), (3, True), (1, False), (1, False), (2, True), (LONG_GAP, False))
COMMITTED_OFFSETS = [3, 4, 5, 11, 12]
TRANSACTIONS_END = 14 + LONG_GAP + 1


def make_mirrored_topics(node: NodeProcess) -> list[Topic]:
    with ApacheKafka(properties=EAGER_BROKER, java_options=SMALL_JVM) as broker:
        kafka = ReferenceClient(broker.client)
        kafka.create({"mirrored": 1, "mirrored-commits": 1})
        producer = kafka.open_producer(transactional_id="writer")
        mirror = MirrorCommand(broker.address, "--topics", "mirrored.*", "--http", node.http)
        for _ in range(3):
            write_transaction(kafka, producer, "mirrored-commits", 1, is_commit=True)
        for number, (count, is_commit) in enumerate(TRANSACTIONS):
            write_transaction(kafka, producer, "mirrored", count, is_commit=is_commit)
            if number in {1, 2, 5}:  # Each run ends with an empty batch, and the next one begins with another.
                mirror.call("run", "--once")
    return [Topic("mirrored", COMMITTED_OFFSETS, TRANSACTIONS_END), Topic("mirrored-commits", [0, 2, 4], 6)]


def make_restored_topic(node: NodeProcess, ours: ReferenceClient, folder: str) -> Topic:
    ours.create({"original": 1})
    producer = ours.open_producer(transactional_id="writer")
    for count, is_commit in TRANSACTIONS:
        write_transaction(ours, producer, "original", count, is_commit=is_commit)
    for words in ("backup", folder, "original"), ("restore", folder, "original", "--as", "restored"):
        subprocess.run([sys.executable, "-m", "timesplit", *words, "--http", node.http], check=True, timeout=DEADLINE_S)
    return Topic("restored", COMMITTED_OFFSETS, TRANSACTIONS_END)


def make_erased_topic(node: NodeProcess, ours: ReferenceClient, name: str, batches: list[list[str]]) -> Topic:
    """Write batches of keys, and erase the key `gone`."""
    ours.create({name: 1})
    producer = ours.open_producer(linger_ms=1_000)
    for keys in batches:
        for key in keys:
            producer.produce(name, b"{}", key)
        assert producer.flush(DEADLINE_S) == 0
    path = f"/api/v1/topics/{name}/erasures"
    node.post_json(path, {"key": "gone"})
    wait_until(lambda: node.get_json(path)["erasures"][-1]["is_over"], deadline_s=DEADLINE_S, what="the erasure")
    keys = [key for keys in batches for key in keys]
    return Topic(name, [offset for offset, key in enumerate(keys) if key != "gone"], len(keys))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node that ends with `topics`. A test process that returns to this module creates the topics again."""
    served = NodeProcess(tmp_path_factory.mktemp("removed") / "data").start()
    yield served
    served.stop()


@pytest.fixture(scope="module")
def topics(node: NodeProcess, tmp_path_factory: pytest.TempPathFactory) -> list[Topic]:
    build_go_clients()
    ours = ReferenceClient({"bootstrap.servers": node.kafka})
    batches = [["gone"], ["kept", "gone"], ["gone"], ["gone"], ["gone"], ["kept"], ["gone"], ["gone"] * LONG_GAP]
    return [
        *make_mirrored_topics(node),
        make_restored_topic(node, ours, str(tmp_path_factory.mktemp("gaps") / "backup")),
        make_erased_topic(node, ours, "erased", batches),
        make_erased_topic(node, ours, "all-erased", [["gone"], ["gone"]]),
    ]


@pytest.mark.parametrize("client", COMMANDS)
def test_a_client_gets_each_remaining_record_once_and_reaches_the_end(
    client: str, node: NodeProcess, topics: list[Topic]
) -> None:
    cases = [(topic, max_bytes) for topic in topics for max_bytes in (1, 1 << 20)]
    tasks = [
        {
            "topic": topic.name,
            "count": len(topic.offsets),
            "end": topic.end,
            "max_bytes": max_bytes,
            "is_committed_only": number % 3 == 0,
        }
        for number, (topic, max_bytes) in enumerate(cases)
    ]
    fetch_count = count_fetches(node)
    done = subprocess.run(
        [*COMMANDS[client], node.kafka],
        input="".join(json.dumps(task) + "\n" for task in tasks),
        capture_output=True,
        text=True,
        env={**os.environ, "NODE_PATH": str(LIBRARIES / "kafkajs-2.2.4" / "node_modules")},
        timeout=PROGRAM_DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-3_000:]
    for (topic, max_bytes), line in zip(cases, done.stdout.splitlines(), strict=True):
        result = json.loads(line)
        assert result["offsets"] == topic.offsets, (topic.name, max_bytes)
        assert result.get("position", topic.end) == topic.end, (topic.name, max_bytes)
    assert len(cases) <= count_fetches(node) - fetch_count < FETCHES_MAX


def count_fetches(node: NodeProcess) -> float:
    return node.metric("timesplit_kafka_requests_total", api="fetch")
