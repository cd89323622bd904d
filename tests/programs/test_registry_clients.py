"""Confluent's Python serializers and franz-go's pkg/sr use the registry of three nodes while its leader is killed."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from threading import Event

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

PER_PHASE = 6
"""The registrations that each client must get acknowledged before the kill, and again after it."""


def connect(cluster, first):
    """Return a client that knows all nodes, and tries the node `first` before the others."""
    ids = sorted(cluster.nodes, key=lambda node_id: node_id != first)
    return SchemaRegistryClient({"url": ",".join(f"http://{cluster.nodes[one].http}" for one in ids)})


def evolve(client, name, stop, written):
    """Serialize one record after another, each with a new version of the schema, and append them to `written`."""
    with client:
        while not stop.is_set():
            field = f"{name}_{len(written)}_end"
            order = {**ORDER, "quantity": len(written) + 1, field: "x"}
            try:
                written.append((field, order, make_serde(name, client, field).serialize(f"py-{name}", order)))
            except httpx2.TransportError:
                pass  # The client's own retries are used up, so the application tries again.
            except SchemaRegistryError as error:
                if error.http_status_code < 500:
                    raise


def find_leader(cluster):
    admin, leaders = AdminClient({"bootstrap.servers": cluster.kafka}), []

    def has_leader():
        partitions = admin.list_topics(timeout=60).topics["_schemas"].partitions
        leaders[:] = [one.leader for one in partitions.values() if one.leader > 0 and len(one.replicas) == 3]
        return leaders

    wait_until(has_leader, what="a leader of _schemas")
    return leaders[0]


def register_through_a_kill(cluster, log):
    """Return the killed node, the records of each Python serializer, and the Go program's acknowledgements."""
    written, stop = {name: [] for name in FORMATS}, Event()
    urls = ",".join(f"http://{node.http}" for node in cluster.nodes.values())
    with ExitStack() as stack:
        output = stack.enter_context(log.open("wb"))
        go = stack.enter_context(
            subprocess.Popen([GO / "franzsr", urls, cluster.kafka], stdin=subprocess.PIPE, stdout=output)
        )
        stack.callback(go.kill)
        threads = stack.enter_context(ThreadPoolExecutor(len(FORMATS)))
        stack.callback(stop.set)
        writers = [
            threads.submit(evolve, connect(cluster, first), name, stop, written[name])
            for first, name in enumerate(FORMATS, 1)
        ]

        def count_acknowledged():
            assert go.poll() is None, "the Go program failed"
            assert not any(writer.done() and writer.result() for writer in writers)
            return [log.read_bytes().count(b"\n"), *map(len, written.values())]

        def wait_for_progress():
            before = count_acknowledged()
            wait_until(
                lambda: all(now >= was + PER_PHASE for now, was in zip(count_acknowledged(), before, strict=True))
            )

        wait_for_progress()
        killed = find_leader(cluster)
        cluster.nodes[killed].kill()
        print(f"acknowledged when node {killed} was killed: {count_acknowledged()}")
        wait_for_progress()
        stop.set()
        for writer in writers:
            writer.result()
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
        cluster.start(killed)

        acknowledged = [(one["id"], one["subject"], one["field"]) for one in go_acknowledged] + [
            (read_schema_id(value), f"py-{name}-value", field)
            for name, records in written.items()
            for field, _, value in records
        ]
        print(f"acknowledged in all: {len(acknowledged)}")
        assert len({schema_id for schema_id, _, _ in acknowledged}) == len(acknowledged)
        for node in cluster.nodes.values():
            stored = {(one["id"], one["subject"]): one["schema"] for one in read_all_versions(node, acknowledged)}
            assert all(field in stored[schema_id, subject] for schema_id, subject, field in acknowledged)
            assert len({schema_id for schema_id, _ in stored}) == len(stored)

        restarted = cluster.nodes[killed]
        with connect(cluster, killed) as client:
            for name, records in written.items():
                # A retried registration adds no second version.
                assert len(client.get_versions(f"py-{name}-value")) - len(records) in {0, 1}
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
