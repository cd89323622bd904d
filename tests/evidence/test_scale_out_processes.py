"""A stream on node processes that join, drain and die under load, and a history that exceeds one node's disk.

The nodes have CPU quotas where control groups are available.
"""

import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from statistics import mean

import pytest
from confluent_kafka import Producer

from benchmarks.cpu_profile import read_cpu
from tests.support.cpu_quota import can_limit_cpu, limit_cpu
from tests.support.polling import wait_until
from tests.support.remote_processes import try_seal
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.steady_clients import Reader, Writer

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(1_500)]
API = "/api/v1"
PARTITIONS = 12
CORES = 0.3
DEFAULT_DELAY = {"TIMESPLIT_BALANCE_DELAY_MS": "30000"}
DISK_BYTES = 400 << 20
# The logs are scaled down with the disk.
SMALL_DISK = {
    "TIMESPLIT_DISK_BYTES_MAX": str(DISK_BYTES),
    "TIMESPLIT_DISK_RESERVE_BYTES": str(DISK_BYTES // 20),
    "TIMESPLIT_SEGMENT_BYTES": str(2 << 20),
    "TIMESPLIT_CHECKPOINT_BYTES": str(2 << 20),
    "TIMESPLIT_LOG_KEEP_BYTES": str(4 << 20),
}
RECORD_BYTES = 4_000
# The goal is 15 %, but six equal shards leave one of five nodes at 5/6 of the mean (docs/decisions/0056). Whether the
# shards are equal depends on how the producer batches. The rest allows for their differences from second to second.
LOAD_DEVIATION_MAX = 1 / 6 + 0.02
CPU_WINDOW_S = 10


def start(cluster: ProcessCluster, quotas: ExitStack, *node_ids: int) -> None:
    """Start nodes with their quotas. A node reads its quota once it has imported its modules."""
    for node_id in node_ids:
        cluster.nodes[node_id].spawn()
        if can_limit_cpu():
            quotas.enter_context(limit_cpu(cluster.nodes[node_id].pid, CORES))
    for node_id in node_ids:
        cluster.nodes[node_id].wait_ready()


def create_stream(node: NodeProcess, configs: dict[str, str]) -> None:
    topic = {"name": "t", "partitions": PARTITIONS, "schema": {"n": "long"}, "configs": configs}
    node.post_json(f"{API}/topics", topic)


def sum_events(node: NodeProcess) -> tuple[int, int]:
    (row,) = node.post_json(f"{API}/sql", {"q": "SELECT count(*) AS events, sum(n) AS total FROM t"})["rows"]
    return row["events"], row["total"] or 0


def run_command(node: NodeProcess, *arguments: str) -> None:
    subprocess.run([sys.executable, "-m", "timesplit", "cluster", *arguments, "--http", node.http], check=True)


class Counter(threading.Thread):
    """Counts the stream's events once a second, and records errors and counts that omit an acknowledged one."""

    def __init__(self, node: NodeProcess, writer: Writer) -> None:
        super().__init__()
        self.errors: list[str] = []
        self.query_count = 0
        self.is_stopping = threading.Event()
        self._node, self._writer = node, writer

    def run(self) -> None:
        while not self.is_stopping.wait(1):
            acknowledged = len(self._writer.positions)
            self.query_count += 1
            try:
                if not acknowledged <= (count := sum_events(self._node)[0]) <= self._writer.sent + 1:
                    self.errors.append(f"{count} events were counted after {acknowledged} were acknowledged")
            except (RuntimeError, OSError) as error:
                self.errors.append(str(error))


@contextmanager
def steady_load(cluster: ProcessCluster) -> Iterator[Counter]:
    """Produce, consume and query, and check afterwards that every record arrived once, at its acknowledged offset."""
    node = cluster.nodes[1]
    writer = Writer(cluster.kafka, partition_count=PARTITIONS, template=b'{"n": %d}', rate=150)
    reader, view_reader = Reader(cluster.kafka), Reader(cluster.kafka, "t.__time", group="view")
    late_reader, counter = Reader(cluster.kafka, "t.__late", group="late"), Counter(node, writer)
    clients = writer, reader, view_reader, late_reader, counter
    for client in clients:
        client.start()
    try:
        yield counter
        writer.is_stopping.set()
        writer.join()
        reader.wait_for_all(writer)
        wait_until(lambda: len(view_reader.positions) + len(late_reader.positions) >= writer.sent, what="all are final")
    finally:
        for client in clients:
            client.is_stopping.set()
            client.join()
    assert (writer.errors, reader.errors, view_reader.errors, late_reader.errors) == ([], [], [], [])
    assert reader.positions == writer.positions
    assert sorted([*view_reader.positions, *late_reader.positions]) == sorted(writer.positions)
    assert sum_events(node) == (writer.sent, sum(range(writer.sent)))
    print(f"{writer.sent} records, {len(late_reader.positions)} late, {counter.query_count} queries")


def wait_for_shares(node: NodeProcess, node_ids: set[int], *, deadline_s: float) -> None:
    """Wait until each node leads and replicates 60 % of an even share of the stream's partitions."""

    def has_shares() -> bool:
        partitions = node.get_json(f"{API}/topics/t/partitions")["partitions"]
        leaders = [one["leader_id"] for one in partitions]
        replicas = [replica["node_id"] for one in partitions for replica in one["replicas"]]
        share = 0.6 * PARTITIONS / len(node_ids)
        is_shared = all(leaders.count(one) >= share and replicas.count(one) >= 3 * share for one in node_ids)
        return is_shared and {*replicas} == node_ids and len(replicas) == 3 * PARTITIONS

    began = time.monotonic()
    wait_until(has_shares, deadline_s=deadline_s, pause_s=2, what=f"each of {node_ids} has its share")
    print(f"nodes {node_ids} had their shares after {time.monotonic() - began:.0f} s")


def wait_until_still(node: NodeProcess) -> list[float]:
    """Wait until no move is left and each shard has its preferred leader, and return the nodes' estimated loads."""
    loads: list[float] = []

    def is_still() -> bool:
        status = node.get_json(f"{API}/cluster/balance")
        preferred = [one["wanted"][0] for one in node.get_json(f"{API}/cluster")["shards"] if one["partitions"]]
        loads[:] = [one["load_cores"] for one in status["nodes"]]
        has_leaders = all(one["led_shards"] == preferred.count(one["node_id"]) for one in status["nodes"])
        # The machine's own disk may be nearly full.
        obstacles = [one for one in status["obstacles"] if not one.startswith("The disk of")]
        return has_leaders and not (status["running"] or status["planned"] or obstacles)

    wait_until(is_still, deadline_s=300, pause_s=2, what="no move is left")
    return loads


def measure_cpu(cluster: ProcessCluster) -> list[float]:
    """Return the cores that each node and its child processes use."""
    before = [read_cpu(one).total for one in cluster.running]
    time.sleep(CPU_WINDOW_S)
    return [(read_cpu(one).total - then) / CPU_WINDOW_S for one, then in zip(cluster.running, before, strict=True)]


def print_shares(name: str, cores: list[float]) -> None:
    print(f"{name}: {[round(one / mean(cores), 2) for one in cores]} of the mean, which is {mean(cores):.4f} cores")


def test_three_nodes_grow_to_five_and_drain_back_under_load(tmp_path: Path) -> None:
    with ExitStack() as quotas, ProcessCluster(tmp_path, environment=DEFAULT_DELAY) as cluster:
        start(cluster, quotas, 1, 2, 3)
        create_stream(first := cluster.nodes[1], {"split.ms": "30000"})
        with steady_load(cluster) as counter:
            cluster.add(4), cluster.add(5)
            start(cluster, quotas, 4, 5)
            wait_for_shares(first, {1, 2, 3, 4, 5}, deadline_s=180)
            print_shares("estimated load", loads := wait_until_still(first))
            print_shares("real CPU", measure_cpu(cluster))
            run_command(first, "drain", "4", "5", "--wait")
            assert [cluster.nodes[one].stop() for one in (4, 5)] == [0, 0]
            wait_for_shares(first, {1, 2, 3}, deadline_s=180)
        assert counter.errors == []
        assert any(one["state"] == "historic" for one in first.get_json(f"{API}/topics/t/splits")["splits"])
        assert loads == pytest.approx([mean(loads)] * 5, rel=LOAD_DEVIATION_MAX)


def test_the_replacement_of_a_dead_node_takes_its_share_under_load(tmp_path: Path) -> None:
    environment = {**DEFAULT_DELAY, "TIMESPLIT_REPLACE_AFTER_MS": "20000"}
    with ExitStack() as quotas, ProcessCluster(tmp_path, count=4, environment=environment) as cluster:
        start(cluster, quotas, 1, 2, 3, 4)
        create_stream(first := cluster.nodes[1], {"split.ms": "30000"})
        with steady_load(cluster) as counter:
            wait_until(lambda: counter.query_count > 5)
            cluster.nodes[3].kill()
            cluster.add(5)
            start(cluster, quotas, 5)
            wait_for_shares(first, {1, 2, 4, 5}, deadline_s=300)
        # A query may get 503 during an election, but never a wrong count.
        assert [one for one in counter.errors if not one.startswith("503")] == []


def test_five_nodes_hold_a_history_of_one_and_a_half_disks(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, count=5, environment=SMALL_DISK) as cluster:
        cluster.start()
        configs = {"history.replication": "2", "history.retention.ms": "-1", "retention.ms": "1000"}
        create_stream(first := cluster.nodes[1], configs)
        producer = Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True, "log_level": 0})
        random, errors, count = Random(1), [], 0

        def list_historic() -> list[dict]:
            return [one for one in first.get_json(f"{API}/topics/t/splits")["splits"] if one["state"] == "historic"]

        while sum(one["bytes"] for one in list_historic()) < 1.5 * DISK_BYTES:
            for _ in range(DISK_BYTES // 20 // RECORD_BYTES):
                # The key does not compress, so the runs are as large as the records.
                key, value = random.randbytes(RECORD_BYTES), b'{"n": %d}' % count
                producer.produce("t", value, key, on_delivery=lambda error, _: error and errors.append(error))
                count += 1
            assert (producer.flush(300), errors) == (0, [])
            wait_until(lambda: try_seal(first, "t"), what="the seal", pause_s=0.2)
        assert all(len(one["holders"]) == 2 for one in list_historic())
        used = [one["disk_used_bytes"] / DISK_BYTES for one in first.get_json(f"{API}/cluster/balance")["nodes"]]
        print(f"{count} records, disks used: {[round(one, 2) for one in used]}")
        assert max(used) < 1
        assert {sum_events(node) for node in cluster.running} == {(count, sum(range(count)))}
        cluster.nodes[2].kill()

        def is_complete() -> bool:
            with suppress(RuntimeError):
                return sum_events(first) == (count, sum(range(count)))
            return False

        wait_until(is_complete, pause_s=1, what="the survivors have all events")
