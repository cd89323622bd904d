"""A move from one real Apache Kafka broker to a node. `evidence/test_killed_mirror.py` adds clusters and faults."""

import json
import time

import pytest
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import NewPartitions, OffsetSpec

import timesplit
from benchmarks.systems.apache_kafka import SMALL_JVM, ApacheKafka
from tests.support.polling import wait_until
from tests.support.real_mirror import CODECS, DEADLINE_S, EAGER_BROKER, MirrorCommand, ReferenceClient, wait_for_copy

pytestmark = [pytest.mark.system, pytest.mark.clients]

TOPICS = ("orders", "payments", "audit", "prices", "empty")
START_MS = int(time.time() - 86_400) * 1_000


def write(producer, topic, numbers, partition_count=1):
    """Produce records with repeated keys and header names, of which every seventh is a tombstone."""
    for n in numbers:
        value = json.dumps({"n": n}) if n % 7 else None
        headers = [("n", str(n)), ("n", None), ("empty", "")]
        producer.produce(topic, value, f"k{n % 30}", n % partition_count, timestamp=START_MS + n, headers=headers)
    assert producer.flush(DEADLINE_S) == 0


def delete_records(kafka, topic, offset):
    (future,) = kafka.admin.delete_records([TopicPartition(topic, 0, offset)]).values()
    future.result(DEADLINE_S)


def fill(kafka):
    """Write the kinds of data whose offsets or timestamps a plain consumer and producer would change."""
    kafka.create({"orders": 2, "payments": 2, "empty": 1, "orders-private": 1})
    kafka.create({"audit": 1}, {"message.timestamp.type": "LogAppendTime"})
    kafka.create({"prices": 1}, {"cleanup.policy": "compact", "segment.ms": "1000"})
    for index, codec in enumerate(CODECS):
        producer = kafka.open_producer(compression_type=codec, linger_ms=1_000)
        for topic, partition_count in ("orders", 2), ("audit", 1), ("prices", 1):
            write(producer, topic, range(index * 100, index * 90 + 50), partition_count)
    write(producer, "prices", [5_000])  # Its timestamp closes the segment.
    for topic in "orders", "audit":
        delete_records(kafka, topic, 10)  # This offset is inside a batch.
    kafka.commit("billing", "orders", 42, "checkpoint 7")
    wait_until(lambda: len(kafka.read("prices")) <= 31, what="compaction", pause_s=0.2)


def check_copies(kafka, ours):
    assert {topic: ours.read(topic) for topic in TOPICS} == {topic: kafka.read(topic) for topic in TOPICS}
    assert ours.list_offsets(*TOPICS, spec=OffsetSpec.earliest) == kafka.list_offsets(*TOPICS, spec=OffsetSpec.earliest)
    assert ours.list_offsets(*TOPICS) == kafka.list_offsets(*TOPICS) != {}


@pytest.mark.evidence
@pytest.mark.timeout(400)
def test_topics_of_apache_kafka_move_with_their_offsets_settings_and_groups(own_node, tmp_path):
    with ApacheKafka(properties={**EAGER_BROKER, "log.retention.hours": "1000"}, java_options=SMALL_JVM) as broker:
        kafka, ours = ReferenceClient(broker.client), ReferenceClient({"bootstrap.servers": own_node.start().kafka})
        mirror = MirrorCommand(broker.address, "--topics", "|".join(TOPICS), "--http", own_node.http)
        fill(kafka)
        mirror.call("run", "--once")
        check_copies(kafka, ours)
        assert not ours.list_partitions("orders-private")
        assert ours.read_setting("orders", "retention.ms") == str(1_000 * 3_600_000)
        assert ours.read_setting("prices", "cleanup.policy") == "compact"
        assert ours.read_commit("billing", "orders") == (42, "checkpoint 7")
        assert isinstance(ours.send("orders", b"{}"), KafkaError)
        with timesplit.connect(own_node.http) as database:
            total = sum(json.loads(one.value)["n"] for one in kafka.read("orders") if one.value)
            assert database.sql("SELECT sum(n) AS n FROM orders").to_pylist() == [{"n": total}]

        kafka.admin.create_partitions([NewPartitions("orders", 3)])["orders"].result(DEADLINE_S)
        kafka.change_setting("orders", "max.message.bytes", "2000000")
        wait_until(lambda: len(kafka.list_offsets("orders")) == 3)
        with mirror.follow(tmp_path / "mirror.log"):
            producer = kafka.open_producer(transactional_id="payer")
            for index in range(4):
                producer.begin_transaction()
                write(producer, "payments", range(index * 10, index * 10 + 10), 2)
                write(producer, "orders", range(1_000, 1_010), 3)
                (producer.abort_transaction if index % 2 else producer.commit_transaction)(DEADLINE_S)
            wait_until(lambda: set(kafka.list_offsets("payments").values()) == {24}, what="the last markers")
            wait_for_copy(kafka, ours, *TOPICS)
        assert ours.read_setting("orders", "max.message.bytes") == "2000000"

        last_offset = kafka.send("orders", b"{}")
        delete_records(kafka, "orders", 30)
        kafka.commit("billing", "orders", last_offset, "checkpoint 8")
        mirror.call("promote")
        check_copies(kafka, ours)
        assert len(ours.read("payments")) == 20
        assert ours.read_commit("billing", "orders") == (last_offset, "checkpoint 8")
        assert ours.send("orders", b"{}") == last_offset + 1

        kafka.send("audit", b"from a forgotten producer")
        assert "audit" in mirror.call("run", "--once", exit_code=1)
        broker.kill(1)
