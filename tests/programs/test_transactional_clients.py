"""Transactions with real clients: commit, abort, commit with consumer offsets, and producer fencing.

Each program in old_clients/ runs the same scenario, on Apache Kafka and on Timesplit. The words a, c and d are
committed and b is aborted. The word e comes from a producer whose transactional id a second producer has taken over,
and the program prints the error that the fenced producer got.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.systems.apache_kafka import ApacheKafka
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

from .test_old_clients import GO, LIBRARIES, PROGRAMS, build_go_clients

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(600)]

JAVA = ("java", "-Xmx256M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp")
CLIENTS = {
    "confluent-kafka": (sys.executable, PROGRAMS / "txn_with_confluent_kafka.py"),
    "aiokafka": (sys.executable, PROGRAMS / "txn_with_aiokafka.py"),
    "kafka-python": (sys.executable, PROGRAMS / "txn_with_kafka_python.py"),
    "KafkaJS": ("node", PROGRAMS / "txn_with_kafkajs.js"),
    "sarama": (GO / "saramatxn",),
    "franz-go": (GO / "franztxn",),
    "Java 3.3.2": (*JAVA, f"{LIBRARIES}/java-3.3.2/*", PROGRAMS / "JavaTransactions.java"),
    "Java 4.4.0": (*JAVA, f"{LIBRARIES}/java-4.4.0/*", PROGRAMS / "JavaTransactions.java"),
}
EXPECTED = [[f"{word}{n}" for word in "acd" for n in range(partition, 10, 2)] for partition in (0, 1)]


@pytest.fixture(scope="module")
def apache() -> Iterator[str]:
    with ApacheKafka() as kafka:
        yield kafka.address


@pytest.mark.parametrize("name", CLIENTS)
def test_a_client_commits_aborts_and_is_fenced(name: str, apache: str, node: NodeProcess) -> None:
    if name in {"sarama", "franz-go"}:
        build_go_clients()
    # Apache Kafka loads a group's coordinator on first use, and KafkaJS does not retry the errors until then.
    wait_until(lambda: has_coordinator(apache, make_topic_name(name)), pause_s=0.2)
    errors = [run(name, address) for address in (apache, node.kafka)]
    print(f"{name}: a fenced producer gets {errors[0]!r} from Apache Kafka, {errors[1]!r} from Timesplit")
    assert all(errors), "a producer that was fenced has committed"


def run(name: str, address: str) -> str:
    """Run a client's scenario, check its records and offsets, and return the fenced producer's error."""
    topic = make_topic_name(name)
    admin = AdminClient({"bootstrap.servers": address})
    for future in admin.create_topics([NewTopic(topic, 2, 1), NewTopic(f"{topic}-in", 1, 1)]).values():
        future.result(30)
    producer = Producer({"bootstrap.servers": address})
    for n in range(5):
        producer.produce(f"{topic}-in", str(n))
    assert producer.flush(30) == 0
    environment = {**os.environ, "NODE_PATH": str(LIBRARIES / "kafkajs-2.2.4" / "node_modules")}
    command = [*map(str, CLIENTS[name]), address, topic]
    done = subprocess.run(command, capture_output=True, env=environment, timeout=200, check=False)
    assert done.returncode == 0, done.stderr.decode()[-3000:]
    assert [read(address, topic, partition) for partition in (0, 1)] == EXPECTED
    assert read_committed_offset(address, topic) == 5
    return done.stdout.decode().strip()


def make_topic_name(name: str) -> str:
    return f"txn-{name.replace(' ', '-')}"


def read_committed_offset(address: str, topic: str) -> int:
    with closing(Consumer({"bootstrap.servers": address, "group.id": f"{topic}-group"})) as group:
        return group.committed([TopicPartition(f"{topic}-in", 0)], 30)[0].offset


def has_coordinator(address: str, topic: str) -> bool:
    try:
        read_committed_offset(address, topic)
    except KafkaException:
        return False
    return True


def read(address: str, topic: str, partition: int) -> list[str]:
    """Return the committed values of a partition."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": "reader", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, partition, 0)])
    found: list[str] = []
    try:
        while True:
            (message,) = consumer.consume(1, 60)
            if message.error():
                return found
            found.append((message.value() or b"").decode())
    finally:
        consumer.close()
