"""The commands of docs/guides/migrate.md against a real Kafka, with unreliable fetches and resets on both sides."""

import json
import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from confluent_kafka import KafkaError, TopicPartition

from benchmarks.systems.apache_kafka import SMALL_JVM, ApacheKafka
from tests.clients.kafka_tools import run_tool
from tests.gateway.registry.test_state import confluent_schema
from tests.manual.test_migration import ORDER, PAGE
from tests.support.fetch_proxy import FetchProxy
from tests.support.manual_pages import BLOCK, commands
from tests.support.polling import wait_until
from tests.support.real_mirror import DEADLINE_S, EAGER_BROKER, ReferenceClient, run_in_background, wait_for_copy
from tests.support.server_process import NodeProcess

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

HOUR_MS = 3_600_000
START_MS = (int(time.time()) // 3_600 - 48) * HOUR_MS
TOPICS = "orders", "customers"
GROUPS = "billing", "rewound-in-kafka", "replayed-here", "deleted-here", "reset-on-both-sides"


class Guide:
    """Runs the guide's `timesplit` commands, which `lines` has in the page's order."""

    def __init__(self, kafka_address, node, folder):
        config = folder / "kafka.properties"
        config.write_text("security.protocol=PLAINTEXT\n")
        page = PAGE.replace("kafka:9092", kafka_address).replace(config.name, str(config))
        lines = [shlex.split(command.line) for _, block in BLOCK.findall(page) for command in commands(block)]
        self.lines = [words for program, *words in lines if program == "timesplit"]
        self._node = node

    def build(self, *words):
        return [sys.executable, "-m", "timesplit", *words, "--http", self._node.http]

    def run(self, *words, exit_code=0):
        done = subprocess.run(self.build(*words), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == exit_code, done.stdout + done.stderr
        return done.stdout + done.stderr


def write_orders(producer, hours):
    """Write ten orders an hour to both partitions, in transactions of which every third is aborted."""
    for hour in hours:
        producer.begin_transaction()
        for number in range(10):
            value = json.dumps({"quantity": 10 * hour + number})
            producer.produce("orders", value, partition=number % 2, timestamp=START_MS + hour * HOUR_MS + number)
        assert producer.flush(DEADLINE_S) == 0
        end = producer.abort_transaction if hour % 3 == 1 else producer.commit_transaction
        end(DEADLINE_S)


def write_customers(kafka, versions):
    """Update all customers in a segment for each version, and wait until the older segments are compacted."""
    producer = kafka.open_producer()
    for version in versions:
        for number in range(50):
            value = json.dumps({"version": version})
            producer.produce("customers", value, f"c{number}", timestamp=START_MS + version * HOUR_MS)
        producer.produce("customers", "{}", f"only in {version}", timestamp=START_MS + version * HOUR_MS)
        assert producer.flush(DEADLINE_S) == 0
    wait_until(lambda: len(kafka.read("customers")) <= 100 + versions.stop, what="compaction", pause_s=0.5)


def consume(client, group, count):
    """Read partition 0 of `orders` from a group's offset, commit, and return the offsets that were read."""
    offsets = []
    with client.open_consumer(group) as consumer:
        consumer.assign([TopicPartition("orders", 0)])

        def poll():
            message = consumer.poll(1)
            if message is not None and not message.error():
                offsets.append(message.offset())
                consumer.commit(message, asynchronous=False)
            return len(offsets) == count

        wait_until(poll, deadline_s=DEADLINE_S, what=f"{count} records of {group}")
    return offsets


def reset_in_kafka(broker, group, offset):
    arguments = ["--bootstrap-server", broker.address, "--group", group, "--topic", "orders:0", "--reset-offsets"]
    tool = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
    run_tool(tool, *arguments, "--to-offset", str(offset), "--execute")


def wait_for_offset(client, group, offset):
    wait_until(lambda: client.read_commit(group, "orders")[0] == offset, what=f"the offset of {group}", pause_s=0.5)


@pytest.mark.parametrize("seed", [1, 2])
def test_the_guide_loses_no_record_and_undoes_no_reset(seed, tmp_path):
    with (
        ApacheKafka(properties=EAGER_BROKER, java_options=SMALL_JVM) as broker,
        FetchProxy(broker.address, seed, empty_share=0.4) as proxy,
        ExitStack() as stack,
    ):
        node = NodeProcess(tmp_path / "data").start()
        stack.callback(node.stop)
        kafka, ours = ReferenceClient(broker.client), ReferenceClient({"bootstrap.servers": node.kafka})
        guide = Guide(proxy.address, node, tmp_path)
        mirror, query, create, describe, promote, mirror_schemas, promote_schemas, adopt = guide.lines

        kafka.create({"orders": 2})
        kafka.create({"customers": 1, "_schemas": 1}, {"cleanup.policy": "compact", "segment.ms": "1000"})
        producer, schema = kafka.open_producer(), confluent_schema("orders-value", 1, 7, json.dumps(ORDER))
        producer.produce("_schemas", schema.value, schema.key)
        assert producer.flush(DEADLINE_S) == 0
        orders = kafka.open_producer(transactional_id="shop")
        write_orders(orders, range(12))
        write_customers(kafka, range(4))
        for group in GROUPS:
            kafka.commit(group, "orders", 30, "")
        log = tmp_path / "mirror.log"
        stack.enter_context(run_in_background(guide.build(*mirror), log))

        # Try Timesplit beside Kafka.
        wait_for_copy(kafka, ours, *TOPICS)
        guide.run(*create)
        for hour in range(12, 24):
            write_orders(orders, [hour])
            wait_for_copy(kafka, ours, "orders")
        write_customers(kafka, range(4, 8))
        wait_for_copy(kafka, ours, *TOPICS)
        committed = [record.offset for record in kafka.read("orders") if record.partition == 0]

        # Move the consumers, and reset some on either side.
        for group in GROUPS:
            wait_for_offset(ours, group, 30)
        assert re.search(r"orders\s+0\s+30\s", guide.run(*describe))
        unread = [offset for offset in committed if offset >= 30]
        for group in "billing", "replayed-here", "reset-on-both-sides":
            assert consume(ours, group, 10) == unread[:10]
        guide.run("groups", "reset", "replayed-here", "--topic", "orders:0", "--to", "earliest", "--execute")
        guide.run("groups", "delete", "deleted-here")
        reset_in_kafka(broker, "rewound-in-kafka", 3)
        reset_in_kafka(broker, "reset-on-both-sides", 12)
        wait_for_offset(ours, "rewound-in-kafka", 3)
        wait_until(lambda: "'reset-on-both-sides'" in log.read_text(), what="the report of the conflict")

        # Promote the topics. The conflict stops it until the operator follows the remedy.
        report = guide.run(*promote, exit_code=1)
        assert isinstance(ours.send("orders", b"{}"), KafkaError)
        guide.run(*promote, *shlex.split(re.search("`(--copy-offsets-of .+?)`", report)[1]))
        assert ours.read("orders") == kafka.read("orders")
        newest = [{record.key: record for record in client.read("customers")} for client in (ours, kafka)]
        assert newest[0] == newest[1]
        assert ours.list_offsets(*TOPICS) == kafka.list_offsets(*TOPICS) != {}
        sold = sum(json.loads(record.value)["quantity"] for record in kafka.read("orders"))
        assert str(sold) in guide.run(*query)
        starts = {"billing": unread[10], "rewound-in-kafka": 3, "replayed-here": 0, "reset-on-both-sides": 12}
        for group, start in starts.items():
            expected = [offset for offset in committed if offset >= start]
            assert consume(ours, group, len(expected)) == expected, group
        assert ours.read_commit("deleted-here", "orders")[0] < 0

        # Start the producers here. A consumer that was forgotten in Kafka is reported.
        assert ours.send("orders", b'{"quantity": 1}') == kafka.list_offsets("orders")["orders", 0]
        consume(kafka, "billing", 1)
        assert "'billing'" in guide.run(*mirror, "--once")

        # Move the schema registry.
        for words in mirror_schemas, promote_schemas, adopt:
            guide.run(*words)
        assert json.loads(node.get_json("/schemas/ids/7")["schema"]) == ORDER
        assert min(proxy.emptied_count, proxy.delayed_count) >= 5
        assert "Traceback" not in log.read_text() + node.log.read_text()
        broker.kill(1)
