"""Rolling restart and rolling upgrade of a three-node cluster, without client errors."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from raft.formats import CURRENT_RELEASE
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.steady_clients import PARTITIONS, Reader, Writer
from timesplit.config.release import RELEASE

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(400)]

NEXT_FORMAT = CURRENT_RELEASE.highest + 1
NEXT_PROGRAM = "tests.support.next_release"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path) as made:
        made.start()
        made.nodes[1].post_json("/api/v1/topics", {"name": "t", "partitions": PARTITIONS, "replication_factor": 3})
        yield made


def reported_format(node: NodeProcess) -> int:
    return node.get_json("/api/v1/cluster")["format"]


def persisted_format(node: NodeProcess) -> int:
    return json.loads((node.data / "node.json").read_text())["format"]


def is_healthy(cluster: ProcessCluster) -> bool:
    """Return whether every shard has a leader and only live, caught-up replicas, so that a node may stop."""
    shards = cluster.running[0].get_json("/api/v1/cluster")["shards"]
    return all(
        shard["leader_id"] != -1 and all(one["is_live"] and one["match"] != -1 for one in shard["replicas"])
        for shard in shards
    )


def restart(cluster: ProcessCluster, node_id: int, program: str) -> None:
    """Stop a node gracefully and start it with the given program."""
    node = cluster.nodes[node_id]
    assert node.stop() == 0
    node.program = program
    node.start()


def test_clients_see_no_error_while_a_cluster_is_upgraded_node_by_node(cluster: ProcessCluster) -> None:
    nodes = cluster.nodes
    writer, reader = Writer(cluster.kafka), Reader(cluster.kafka)
    writer.start()
    reader.start()
    try:
        wait_until(lambda: len(reader.positions) > 500, what="records arrive")
        for node_id in (1, 2, 3):
            restart(cluster, node_id, "timesplit")
        for node_id in (1, 2, 3):
            assert {reported_format(node) for node in nodes.values()} == {CURRENT_RELEASE.highest}
            restart(cluster, node_id, NEXT_PROGRAM)
        wait_until(lambda: {*map(reported_format, nodes.values())} == {NEXT_FORMAT}, what="the next format is in use")
        seen = len(reader.positions)
        wait_until(lambda: len(reader.positions) > seen + 500, what="records still arrive")
    finally:
        writer.is_stopping.set()
        writer.join(90)
        if not writer.errors:
            reader.wait_for_all(writer)
        reader.is_stopping.set()
        reader.join(60)
    assert (writer.errors, reader.errors) == ([], [])
    assert len(writer.positions) == writer.sent
    assert reader.positions == writer.positions


def test_an_older_release_is_rejected_once_the_next_format_is_in_use(cluster: ProcessCluster, tmp_path: Path) -> None:
    nodes = cluster.nodes
    for node_id in (1, 2, 3):
        restart(cluster, node_id, NEXT_PROGRAM)
    wait_until(lambda: {*map(reported_format, nodes.values())} == {NEXT_FORMAT}, what="the next format is in use")
    wait_until(
        lambda: {*map(persisted_format, nodes.values())} == {NEXT_FORMAT}, what="all nodes have persisted the format"
    )
    # A new producer requests a producer id, so every node must understand the next release's log entry for it.
    writer = Writer(cluster.kafka)
    writer.start()
    wait_until(lambda: len(writer.positions) > 10, what="a new producer writes")
    writer.is_stopping.set()
    writer.join(60)
    assert not writer.errors
    assert nodes[2].stop() == 0
    nodes[2].program = "timesplit"
    known = f"formats 2 to {CURRENT_RELEASE.highest}. Start a newer release."
    assert re.search(rf"data format {NEXT_FORMAT}\b.*{known}", read_startup_error(nodes[2]))
    new_node = NodeProcess(tmp_path / "node4", "--node-id", "4", "--join", nodes[1].peer)
    assert re.search(
        rf"format {NEXT_FORMAT} is required.*node 4.*{re.escape(RELEASE.name)}", read_startup_error(new_node)
    )
    new_node.program = nodes[2].program = NEXT_PROGRAM
    try:
        nodes[2].start()
        new_node.start()
        wait_until(lambda: is_healthy(cluster), what="all replicas have caught up")
    finally:
        new_node.kill()


def read_startup_error(node: NodeProcess) -> str:
    """Start a node that must fail to start, and return its last log line."""
    node.spawn()
    assert node.process is not None
    try:
        assert node.process.wait(60) == 3
    finally:
        node.kill()
    return node.log.read_text().rstrip().splitlines()[-1]
