"""Runs the Kafka tools of docs/guides/migrate.md: MirrorMaker 2 migrates a real Apache Kafka to a node and back."""

import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    ResourceType,
)

from benchmarks.systems.apache_kafka import ApacheKafka
from sharding.topics.configs import TIMESPLIT_SETTING_NAMES, TOPIC_SETTINGS
from tests.clients.kafka_tools import jars
from tests.support.manual_pages import commands
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

PAGE = (Path(__file__).parents[2] / "docs" / "guides" / "migrate.md").read_text()
PROPERTIES = (Path(__file__).parents[2] / "examples" / "mirror.properties").read_text()
MIRROR_JARS = Path(os.environ.get("TIMESPLIT_MIRROR_JARS") or jars().parent / "kafka-mirror")
SCRIPTS = {
    "connect-mirror-maker.sh": "org.apache.kafka.connect.mirror.MirrorMaker",
    "kafka-consumer-groups.sh": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "kafka-get-offsets.sh": "org.apache.kafka.tools.GetOffsetShell",
    "kafka-topics.sh": "org.apache.kafka.tools.TopicCommand",
    "kafka-replica-verification.sh": "org.apache.kafka.tools.ReplicaVerificationTool",
}
DEADLINE_S = 180.0
T0 = 1_767_600_000_000

Row = tuple[bytes | None, bytes | None, list[tuple[str, bytes]] | None, tuple[int, int]]


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def properties() -> dict[str, str]:
    """Parse the page's MirrorMaker properties as Java does."""
    lines = re.sub(r"\\\n\s*", "", PROPERTIES).splitlines()
    return dict(re.split(r"\s*=\s*", line, maxsplit=1) for line in lines if line and not line.startswith("#"))


def is_excluded(setting: str) -> bool:
    return any(re.fullmatch(one, setting) for one in re.split(r",\s*", properties()["config.properties.exclude"]))


def test_the_mirror_leaves_out_the_settings_that_kafka_does_not_know_or_that_change_timestamps() -> None:
    left_out = set(filter(is_excluded, TOPIC_SETTINGS))
    assert left_out >= {*TIMESPLIT_SETTING_NAMES, "message.timestamp.type"}
    assert {"retention.ms", "cleanup.policy", "max.message.bytes"}.isdisjoint(left_out)


class PageRunner:
    """Runs the page's commands in a folder, with Kafka's scripts on the path."""

    def __init__(self, folder: Path, addresses: Mapping[str, str]) -> None:
        """`addresses` maps the addresses in the page to the real ones."""
        assert MIRROR_JARS.is_dir(), "MirrorMaker is missing: run tests/programs/install_mirror.sh"
        self._folder = folder
        self._addresses = addresses
        for name, main_class in SCRIPTS.items():
            classes = MIRROR_JARS if "mirror" in name else jars()
            script = folder / name
            script.write_text(
                f"#!/bin/sh\nexec java -Xmx512M -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp '{classes}/*' "
                f'-Dlog4j2.configurationFile={folder}/log4j2.xml {main_class} "$@"\n'
            )
            script.chmod(0o755)
        (folder / "log4j2.xml").write_text(
            '<Configuration status="ERROR"><Appenders><Console name="C" target="SYSTEM_ERR"><PatternLayout/></Console>'
            '</Appenders><Loggers><Root level="WARN"><AppenderRef ref="C"/></Root></Loggers></Configuration>'
        )
        self._environment = {**os.environ, "PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}
        (folder / "mirror.properties").write_text(self._with_real_addresses(PROPERTIES))

    def _with_real_addresses(self, text: str) -> str:
        for page_address, address in self._addresses.items():
            text = text.replace(page_address, address)
        return text

    def run(self, line: str) -> str:
        """Run a command and return its stdout, or raise `CalledProcessError`."""
        command = ["bash", "-c", self._with_real_addresses(line)]
        return subprocess.run(
            command, cwd=self._folder, env=self._environment, check=True, stdout=subprocess.PIPE, timeout=DEADLINE_S
        ).stdout.decode()

    @contextmanager
    def running(self, line: str) -> Iterator[Path]:
        """Run a command in the background and yield its log file. An assertion failure includes the log's tail."""
        log = self._folder / f"{time.monotonic_ns()}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {self._with_real_addresses(line)}"],
                cwd=self._folder, env=self._environment, stdout=output, stderr=subprocess.STDOUT,
            )  # fmt: skip
        try:
            yield log
            assert process.poll() is None, "the command exited unexpectedly"
        except AssertionError as error:
            error.add_note(log.read_text()[-6_000:])
            raise
        finally:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(60)
            finally:
                process.kill()


class Broker:
    """Client operations on a broker, which may be Apache Kafka or a node."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.admin = AdminClient({"bootstrap.servers": address})

    def topics(self) -> set[str]:
        """Return the topic names, without internal topics."""
        return {name for name in self.admin.list_topics(timeout=30).topics if not name.startswith("__")}

    def partitions(self, topic: str) -> list[int]:
        """Return a topic's partitions, if any. This lists all topics, because naming the topic would auto-create it."""
        found = self.admin.list_topics(timeout=30).topics.get(topic)
        return sorted(found.partitions) if found else []

    def settings(self, topic: str) -> dict[str, str]:
        """Return the effective values of the settings that the page copies."""
        resource = ConfigResource(ResourceType.TOPIC, topic)
        entries = self.admin.describe_configs([resource])[resource].result(30).values()
        return {one.name: one.value for one in entries if not is_excluded(one.name)}

    def change(self, topic: str, **values: str | None) -> None:
        """Change topic settings. An underscore in a name stands for a dot, and None removes the setting."""
        resource = ConfigResource(ResourceType.TOPIC, topic)
        for name, value in values.items():
            kind = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
            resource.add_incremental_config(ConfigEntry(name.replace("_", "."), value, incremental_operation=kind))
        self.admin.incremental_alter_configs([resource])[resource].result(30)

    def write(self, topic: str, numbers: Sequence[int]) -> None:
        """Produce one record per number, round-robin over the partitions. Every 50th has no value."""
        settings = {"bootstrap.servers": self.address, "enable.idempotence": True, "compression.type": "lz4"}
        producer = Producer(settings)  # idempotence keeps the order even if the broker is slow
        partitions = self.partitions(topic)

        def on_delivery(error: KafkaError | None, _message: Message) -> None:
            assert error is None, error

        for n in numbers:
            producer.produce(
                topic, None if n % 50 == 0 else f"value {n}", f"key {n % 100}", partitions[n % len(partitions)],
                timestamp=T0 + n, headers={"n": str(n)}, on_delivery=on_delivery,
            )  # fmt: skip
        assert producer.flush(60) == 0

    def records(self, topic: str) -> dict[int, list[Row]]:
        """Return all committed records by partition."""
        found: dict[int, list[Row]] = {partition: [] for partition in self.partitions(topic)}
        with self._consumer("looking") as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in found])
            for message in _up_to_the_end(consumer, len(found)):
                found[message.partition()].append(
                    (message.key(), message.value(), message.headers(), message.timestamp())
                )
        return found

    def consume(self, group: str, topic: str, count: int | None = None) -> list[int]:
        """Consume `count` records, or all, from the group's offsets. Commit, and return the records' numbers."""
        numbers: list[int] = []
        with self._consumer(group) as consumer:
            consumer.subscribe([topic])
            for message in _up_to_the_end(consumer, len(self.partitions(topic))):
                numbers.append(int(dict(message.headers() or [])["n"]))
                consumer.store_offsets(message)
                if len(numbers) == count:
                    break
            if numbers:
                consumer.commit(asynchronous=False)
        return numbers

    def lags(self, group: str, topic: str) -> dict[int, int]:
        """Return a group's lag by partition. A missing offset counts as 0."""
        with self._consumer(group) as consumer:
            topic_partitions = [TopicPartition(topic, partition) for partition in self.partitions(topic)]
            parse_offsets = [
                consumer.get_watermark_offsets(topic_partition, timeout=30)[1] for topic_partition in topic_partitions
            ]
            found = consumer.committed(topic_partitions, timeout=30)
            return {one.partition: end - max(one.offset, 0) for one, end in zip(found, parse_offsets, strict=True)}

    @contextmanager
    def _consumer(self, group: str) -> Iterator[Consumer]:
        consumer = Consumer(
            {
                "bootstrap.servers": self.address,
                "group.id": group,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "enable.auto.offset.store": False,
                "enable.partition.eof": True,
                "isolation.level": "read_committed",
            }
        )
        try:
            yield consumer
        finally:
            consumer.close()


def _up_to_the_end(consumer: Consumer, partition_count: int) -> Iterator[Message]:
    """Yield messages until every partition has reported its end once."""
    ended: set[int] = set()
    end = time.monotonic() + DEADLINE_S
    while len(ended) < partition_count:
        assert time.monotonic() < end, f"only partitions {ended} reached their end"
        message = consumer.poll(1.0)
        if message is None:
            continue
        if (error := message.error()) is None:
            yield message
        else:
            assert error.code() == KafkaError._PARTITION_EOF, error
            ended.add(message.partition())


def wait(condition: Callable[[], object], what: str) -> None:
    wait_until(condition, deadline_s=DEADLINE_S, what=what)


def fill(kafka: Broker) -> None:
    """Write data that makes mirrored offsets differ: deleted records, and committed and aborted transactions."""
    topics = [NewTopic("orders", 3, 1, config={"segment.ms": "90000000"}), NewTopic("paid", 2, 1)]
    topics.append(NewTopic("audit", 1, 1, config={"message.timestamp.type": "LogAppendTime"}))
    for future in kafka.admin.create_topics(topics).values():
        future.result(30)
    kafka.write("audit", range(100))
    kafka.write("orders", range(3_000))
    (deleted,) = kafka.admin.delete_records([TopicPartition("orders", 0, 10)]).values()
    deleted.result(30)
    producer = Producer({"bootstrap.servers": kafka.address, "transactional.id": "payments"})
    producer.init_transactions(30)
    for number in range(6):
        producer.begin_transaction()
        for n in range(10 * number, 10 * number + 10):
            producer.produce("paid", f"{n}", partition=n % 2, headers={"n": str(n)}, timestamp=T0 + n)
        _ = producer.abort_transaction(30) if number % 3 == 1 else producer.commit_transaction(30)


def check_mirroring(source: Broker, target: Broker, first: int) -> None:
    """Check that the target follows new partitions, changed settings and 1,000 records numbered from `first`."""
    wait(lambda: source.records("orders") == target.records("orders"), "a copy of all records")
    partition_count = len(source.partitions("orders")) + 2
    source.admin.create_partitions([NewPartitions("orders", partition_count)])["orders"].result(30)
    source.change("orders", segment_ms=None, max_message_bytes=str(2_000_000 + first))
    source.write("orders", range(first, first + 1_000))
    wait(lambda: source.records("orders") == target.records("orders"), "a copy of the new partitions")
    assert len(target.partitions("orders")) == partition_count

    wait(lambda: target.settings("orders")["max.message.bytes"] == str(2_000_000 + first), "the new settings")
    wait(lambda: source.settings("orders") == target.settings("orders"), "the same effective settings")
    assert target.settings("orders")["retention.ms"] == "-1"


def list_times(broker: Broker, topic: str) -> list[int]:
    return [time_ms for *_, (_, time_ms) in broker.records(topic).get(0, [])]


def check_group_migration(group: str, source: Broker, target: Broker, first: int) -> None:
    """Check that a caught-up group resumes on the target with the next 200 records, numbered from `first`."""
    source.consume(group, "orders")
    assert set(source.lags(group, "orders").values()) == {0}
    wait(lambda: target.lags(group, "orders") == source.lags(group, "orders"), "the offsets of the group")
    source.write("orders", range(first, first + 200))
    wait(lambda: source.records("orders") == target.records("orders"), "a copy of the last records")
    assert sorted(target.consume(group, "orders")) == list(range(first, first + 200))


def parse_offsets(output: str) -> dict[str, int]:
    """Parse the output of kafka-get-offsets.sh into offsets by "topic:partition"."""
    return {
        topic_partition: int(offset)
        for topic_partition, offset in (line.rsplit(":", 1) for line in output.splitlines())
    }


def parse_lags(output: str) -> list[int]:
    """Parse the lag of each partition from the output of kafka-consumer-groups.sh."""
    head, *rows = [line.split() for line in output.splitlines() if line.startswith(("GROUP ", "billing "))]
    return [int(row[head.index("LAG")]) for row in rows]


@pytest.mark.clients
@pytest.mark.evidence
@pytest.mark.timeout(1_800)
def test_the_migration_guide_moves_a_kafka_cluster_to_timesplit_and_back(own_node: NodeProcess, tmp_path: Path) -> None:
    lines = [command.line for block in blocks("console") for command in commands(block)]
    delete, reverse, mirror_back, mirror_forward, clean = (one for one in lines if not one.startswith("timesplit "))
    servers = [f"--bootstrap-server {name}:9092" for name in ("kafka", "timesplit")]
    kafka_offsets, timesplit_offsets = (f"kafka-get-offsets.sh {one} --topic orders" for one in servers)
    kafka_group, timesplit_group = (f"kafka-consumer-groups.sh {one} --describe --group billing" for one in servers)
    own_node.start()
    with ApacheKafka(properties={"log.retention.hours": "-1"}) as apache:
        kafka, timesplit = Broker(apache.address), Broker(own_node.kafka)
        runner = PageRunner(tmp_path, {"kafka:9092": kafka.address, "timesplit:9092": timesplit.address})
        fill(kafka)
        behind = kafka.consume("behind", "orders", 500)
        schema = {"name": "paid", "partitions": 2, "schema": {"n": "long"}, "configs": {"tick.ms": "100"}}
        own_node.post_json("/api/v1/topics", schema)
        with runner.running(mirror_forward):
            check_mirroring(kafka, timesplit, 3_000)
        with runner.running(mirror_forward):  # a restarted mirror resumes where it stopped
            wait(lambda: kafka.records("paid") == timesplit.records("paid"), "a copy of what was committed")
            log_starts = parse_offsets(runner.run(f"{kafka_offsets} --time earliest"))
            assert log_starts["orders:0"] == 10
            assert parse_offsets(runner.run(timesplit_offsets)) == {
                topic_partition: end - log_starts[topic_partition]
                for topic_partition, end in parse_offsets(runner.run(kafka_offsets)).items()
            }
            check_group_migration("billing", kafka, timesplit, 4_000)
            assert sum(parse_lags(runner.run(kafka_group))) == 200, (
                "the group should have stopped reading from Apache Kafka"
            )
            assert parse_lags(runner.run(timesplit_group)) == [0] * 5
            again = timesplit.consume("behind", "orders")
            assert set(again) | set(behind) >= set(range(30, 4_200)), "the group skipped records"
            timesplit.write("orders", range(4_200, 4_300))
            assert sorted(timesplit.consume("billing", "orders")) == list(range(4_200, 4_300))
            wait(lambda: len(list_times(timesplit, "audit")) == 100, "a copy of the topic with LogAppendTime")
            assert list_times(timesplit, "audit") == list_times(kafka, "audit")
            timesplit.change("audit", message_timestamp_type="LogAppendTime")
            kafka.change("audit", max_message_bytes="3000000")  # The next copy of the settings keeps the type.
            wait(lambda: kafka.settings("audit") == timesplit.settings("audit"), "the settings of that topic")
            timesplit.write("audit", [100])
            assert list_times(timesplit, "audit")[-1] > max(list_times(kafka, "audit"))
        runner.run(clean)
        assert timesplit.topics() == kafka.topics() == {"orders", "paid", "audit"}

        runner.run(delete.replace("orders", "'orders|paid|audit'"))
        runner.run(reverse)
        with runner.running(mirror_back):
            check_mirroring(timesplit, kafka, 4_300)
            wait(lambda: kafka.records("paid") == timesplit.records("paid"), "a copy of a topic with a schema")
            check_group_migration("billing", timesplit, kafka, 5_300)
            wait(lambda: list_times(kafka, "audit") == list_times(timesplit, "audit"), "the same timestamps")
        assert timesplit.topics() == {"orders", "paid", "audit"}


@pytest.mark.clients
@pytest.mark.evidence
@pytest.mark.timeout(300)
def test_kafka_replica_verification_reports_no_lag(node: NodeProcess, tmp_path: Path) -> None:
    """The tool sends the newest Fetch version that it knows, regardless of the versions that the broker offers."""
    broker = Broker(node.kafka)
    broker.admin.create_topics([NewTopic("verified", 2, 1)])["verified"].result(30)
    broker.write("verified", range(100))
    line = "kafka-replica-verification.sh --broker-list timesplit:9092 --topics-include verified --time -2"
    with PageRunner(tmp_path, {"timesplit:9092": node.kafka}).running(f"{line} --report-interval-ms 500") as log:
        wait(
            lambda: re.search(r"max lag is 0 for partition verified-\d at offset 50 ", log.read_text()),
            "the tool reports no lag",
        )
