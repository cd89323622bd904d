"""From the loss of two of three server processes to a healthy cluster of three, with a real Kafka client."""

import json
import shutil
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.support.polling import wait_until
from tests.support.secure_node import add_user
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from timesplit.commands import splits
from timesplit.commands.recover import command as recover_command
from timesplit.errors import DataDirectoryError

TOPIC = "/api/v1/topics/trades"
ERASED = 3
ACLS = [{"principal": "alice", "operation": "read", "resource_type": "topic", "name": "trades"}]


def produce(servers: str, numbers: range) -> None:
    producer, errors = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0}), []
    for one in numbers:
        producer.produce(
            "trades",
            b'{"n":%d}' % one,
            b"k%d" % one,
            timestamp=1_000 + one,
            on_delivery=lambda error, _: errors.append(error),
        )
    assert producer.flush(90) == 0
    assert errors == [None] * len(numbers)


def consume(servers: str, count: int) -> list[int]:
    """Read `count` records from the group's committed offsets, and commit the new ones."""
    settings = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False, "log_level": 0}
    consumer, numbers = Consumer({"bootstrap.servers": servers, **settings}), []
    consumer.assign([TopicPartition("trades", index) for index in range(2)])
    deadline = time.monotonic() + 90
    while len(numbers) < count:
        assert time.monotonic() < deadline, numbers
        if (message := consumer.poll(0.2)) is not None and message.error() is None:
            numbers.append(json.loads(message.value())["n"])
    consumer.commit(asynchronous=False)
    consumer.close()
    return sorted(numbers)


def query(node: NodeProcess, parameters: str = "", login: str = "") -> list[int] | int | None:
    """Return the events' numbers, the status of a rejection, or None if the node does not respond."""
    headers = {"Authorization": f"Basic {b64encode(login.encode()).decode()}"} if login else {}
    request = urllib.request.Request(f"http://{node.http}{TOPIC}/events?columns=n&{parameters}", headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return [json.loads(line)["n"] for line in response]
    except urllib.error.HTTPError as error:
        with error:
            return error.code
    except OSError:
        return None


def poll(condition: Callable[[], object], what: str) -> None:
    """Like `wait_until`, for conditions that cost a request."""
    wait_until(condition, what=what, deadline_s=180, pause_s=0.25)


def recover(data: Path) -> dict:
    arguments = [str(data), "--accept-data-loss", "--json"]
    return json.loads(CliRunner().invoke(recover_command, arguments, catch_exceptions=False).stdout)


@pytest.mark.evidence
@pytest.mark.timeout(1800)  # Each of the many steps has a deadline of its own.
def test_a_cluster_recovers_from_the_loss_of_two_of_three_nodes(tmp_path, monkeypatch):
    # The wait for readiness after the first restart includes the whole time in read-only mode.
    monkeypatch.setattr("tests.support.server_process.START_DEADLINE_S", 600.0)
    with ProcessCluster(tmp_path, environment={"TIMESPLIT_SUPER_USERS": "User:ANONYMOUS"}) as cluster:
        first, second, survivor = cluster.start().nodes.values()
        first.post_json("/api/v1/topics", {"name": "trades", "partitions": 2, "schema": {"n": "long"}})
        produce(cluster.kafka, range(20))
        CliRunner().invoke(splits.command, ["trades", "--seal", "--http", first.http], catch_exceptions=False)
        produce(cluster.kafka, range(20, 30))
        assert consume(cluster.kafka, 30) == list(range(30))
        for name in ("alice", "bob"):
            add_user(survivor, name, "secret")
        survivor.post_json("/api/v1/acls", {"acls": ACLS})
        poll(lambda: survivor.metric("timesplit_historic_splits", topic="trades") == 1, "the survivor has the run")
        # With a replica down, the erasure stays open.
        first.kill()
        poll(lambda: query(survivor) == list(range(30)), "the shards have leaders")
        survivor.post_json(f"{TOPIC}/erasures", {"key": f"k{ERASED}"})
        expected = [one for one in range(30) if one != ERASED]
        poll(lambda: query(survivor) == expected, "the survivor has the erasure")
        cluster.kill_all()

        # Alone, the survivor serves weak queries. It takes part in the cluster again when a quorum appears.
        survivor.spawn()
        poll(lambda: query(survivor, "consistency=eventual") == expected, "the survivor serves its data")
        sealed = "consistency=bounded:1s&to=ms:1020"
        assert query(survivor, sealed, "alice:secret") == expected[:19]
        assert [query(survivor, sealed, one) for one in ("alice:wrong", "bob:secret")] == [401, 403]
        assert query(survivor) == 503
        second.start()
        survivor.wait_ready()
        poll(lambda: query(survivor) == expected, "the cluster has a quorum again")
        with pytest.raises(DataDirectoryError, match="in use"):
            recover(survivor.data)
        cluster.kill_all()

        report = recover(survivor.data)
        assert [(one["name"], one["outcome"], sum(one["end_offsets"])) for one in report["topics"]] == [
            ("trades", "kept", 30)
        ]
        survivor.options = ("--node-id", "3")
        survivor.start()
        for node_id, node in ((1, first), (2, second)):
            shutil.rmtree(node.data)
            node.options = ("--node-id", str(node_id), "--join", survivor.peer)
        cluster.start(1, 2)
        survivor.post_json("/api/v1/cluster/grow", {"replication_factor": 3})

        def is_healthy() -> bool:
            shards = survivor.get_json("/api/v1/cluster")["shards"]
            return all([one["is_voter"] for one in shard["replicas"]] == [True] * 3 for shard in shards)

        poll(is_healthy, "every shard has three voters")
        poll(
            lambda: all(one["is_over"] for one in survivor.get_json(f"{TOPIC}/erasures")["erasures"]),
            "the erasure ends",
        )
        assert first.get_json("/api/v1/cluster")["cluster_id"] == report["cluster_id"]
        poll(lambda: query(first) == query(second) == expected, "the new nodes have all events")

        # The new nodes carry on without the survivor, and the group continues at its committed offsets.
        survivor.kill()
        servers = f"{first.kafka},{second.kafka}"
        produce(servers, range(30, 40))
        assert consume(servers, 10) == list(range(30, 40))
        poll(lambda: query(first, login="alice:secret") == [*expected, *range(30, 40)], "all events are served")
        assert query(second, login="bob:secret") == 403
    assert [node.log.name for node in cluster.nodes.values() if "Traceback" in node.log.read_text()] == []
