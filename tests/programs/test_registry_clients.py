"""Confluent's Python serializers and franz-go's pkg/sr use the registry of three nodes while its leader is killed."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import httpx2
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.error import SchemaRegistryError

from tests.clients.test_built_in_registry import query_proposed, run
from tests.support.confluent_serdes import FORMATS, ORDER, make_serde, read_schema_id
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster

from .test_old_clients import GO, build_go_clients

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(600)]

BEFORE_COUNT, DURING_COUNT, AFTER_COUNT = 3, 12, 3
"""The registrations of each client before the kill, in a burst that the kill interrupts, and after it."""


def connect(cluster, first):
    """Return a client that knows all nodes, and tries the node `first` before the others."""
    ids = sorted(cluster.nodes, key=lambda node_id: node_id != first)
    # By default, the client waits for seconds on a dead node, in every request, before it tries the next one.
    urls = ",".join(f"http://{cluster.nodes[one].http}" for one in ids)
    return SchemaRegistryClient({"url": urls, "retries.wait.ms": 10})


def evolve(client, name, written):
    """Serialize a record with a new version of the schema, and append it to `written`."""
    field = f"{name}_{len(written)}_end"
    order = {**ORDER, "quantity": len(written) + 1, field: "x"}

    def has_serialized():
        try:
            written.append((field, order, make_serde(name, client, field).serialize(f"py-{name}", order)))
        except (httpx2.TransportError, SchemaRegistryError) as error:
            if getattr(error, "http_status_code", 500) < 500:
                raise
            return False  # The client's own retries are used up, so the application tries again.
        return True

    wait_until(has_serialized, what=f"the registration of {field}")


def find_leader(cluster):
    admin, leaders = AdminClient({"bootstrap.servers": cluster.kafka}), []

    def has_leader():
        topic = admin.list_topics(timeout=60).topics.get("_schemas")
        partitions = {} if topic is None else topic.partitions
        leaders[:] = [one.leader for one in partitions.values() if one.leader > 0 and len(one.replicas) == 3]
        return leaders

    wait_until(has_leader, what="a leader of _schemas")
    return leaders[0]


def register_through_a_kill(cluster, log):
    """Return the killed node, the records of each Python serializer, and the Go program's acknowledgements."""
    written, futures = {name: [] for name in FORMATS}, []
    urls = ",".join(f"http://{node.http}" for node in cluster.nodes.values())
    with ExitStack() as stack:
        output = stack.enter_context(log.open("wb"))
        command = [GO / "franzsr", urls, cluster.kafka]
        go = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, bufsize=0))
        stack.callback(go.kill)
        clients = [stack.enter_context(connect(cluster, first)) for first in cluster.nodes]
        threads = [ThreadPoolExecutor(1) for _ in FORMATS]
        for thread in threads:
            stack.callback(thread.shutdown, cancel_futures=True)

        def start_registrations(count):
            go.stdin.write(b"\n" * count)
            for name, client, thread in zip(FORMATS, clients, threads, strict=True):
                futures.extend(thread.submit(evolve, client, name, written[name]) for _ in range(count))

        def count_acknowledged():
            assert go.poll() is None, "the Go program failed"
            assert not any(future.done() and future.result() for future in futures)
            return [log.read_bytes().count(b"\n"), *map(len, written.values())]

        start_registrations(BEFORE_COUNT)
        wait_until(lambda: min(count_acknowledged()) == BEFORE_COUNT)
        killed = find_leader(cluster)
        start_registrations(DURING_COUNT)
        wait_until(lambda: max(count_acknowledged()) > BEFORE_COUNT + 2)
        cluster.nodes[killed].kill()
        print(f"acknowledged when node {killed} was killed: {count_acknowledged()}")
        start_registrations(AFTER_COUNT)
        for future in futures:
            future.result()
        go.stdin.close()
        assert go.wait(200) == 0
    return killed, written, [json.loads(line) for line in log.read_text().splitlines()]


def consume(cluster, topic, expected_count):
    consumer, values = Consumer({"bootstrap.servers": cluster.kafka, "group.id": topic}), []

    def has_all():
        values.extend(one.value() for one in consumer.consume(100, 0.1) if one.error() is None)
        return len(values) >= expected_count

    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        wait_until(has_all, what=f"the records of {topic}")
    finally:
        consumer.close()
    return values


def test_no_id_is_given_twice_and_no_schema_is_lost_when_the_leader_is_killed(tmp_path):
    build_go_clients()
    with ProcessCluster(tmp_path) as cluster:
        cluster.start()
        for topic in (f"{language}-{name}" for language in ("py", "go") for name in FORMATS):
            run(cluster.nodes[1], "topics", "create", topic, "--partitions", "1")
        killed, written, go_acknowledged = register_through_a_kill(cluster, tmp_path / "go.jsonl")
        producer = Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True})
        for name, records in written.items():
            for _, _, value in records:
                producer.produce(f"py-{name}", value)
        assert producer.flush(90) == 0
        producer.close()
        cluster.start(killed)

        acknowledged = [(one["id"], one["subject"], one["field"]) for one in go_acknowledged] + [
            (read_schema_id(value), f"py-{name}-value", field)
            for name, records in written.items()
            for field, _, value in records
        ]
        assert len({schema_id for schema_id, _, _ in acknowledged}) == 4 * (BEFORE_COUNT + DURING_COUNT + AFTER_COUNT)
        for node in cluster.nodes.values():
            stored = {(one["id"], one["subject"]): one["schema"] for one in read_all_versions(node, acknowledged)}
            assert all(field in stored[schema_id, subject] for schema_id, subject, field in acknowledged)
            assert len({schema_id for schema_id, _ in stored}) == len(stored)

        restarted = cluster.nodes[killed]
        with connect(cluster, killed) as client:
            for name, records in written.items():
                # A retried registration adds no second version.
                assert len(client.get_versions(f"py-{name}-value")) == len(records)
                values = consume(cluster, f"py-{name}", len(records))
                for (field, order, _), value in zip(records, values, strict=True):
                    assert make_serde(name, client, field).deserialize(f"py-{name}", value) == order
                rows = [(order["quantity"], "Köln") for _, order, _ in records]
                query_proposed(restarted, f"py-{name}", 'quantity, "buyer.city"', rows)
                query_proposed(restarted, f"go-{name}", "quantity", [(21,)])


def read_all_versions(node, acknowledged):
    """Return a node's versions. A node without contact to the leader may list too few, so wait for all ids."""
    versions = []

    def has_all():
        with suppress(OSError):
            versions[:] = node.get_json("/schemas")
        return {one["id"] for one in versions} >= {schema_id for schema_id, _, _ in acknowledged}

    wait_until(has_all, what=f"all acknowledged schemas on {node.http}")
    return versions
