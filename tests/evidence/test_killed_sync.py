"""Exactly-once test of edge sync while the edge and the nodes of its cloud are killed and their connections are cut.

A producer keeps inserting into the partitions of an edge with short retention. The edge delivers over HTTPS, through a
relay that acts as a load balancer, to three nodes that cut a split every two seconds. A killed node restarts at once,
and the next fault follows as soon as the edge has delivered something, so faults overlap with recovery.

Each round has new processes and up to 50 faults, and `make sync-kills` runs four. A round fails unless the cloud has
every acknowledged record once and in order, without a gap or a divergence. A seed decides the order of the faults, but
not their timing.
"""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from benchmarks.workloads.sensor_events import SCHEMA, generate_readings
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.support.sync_processes import (
    DEADLINE_S,
    SOURCE,
    TOPIC,
    TOPIC_PATH,
    Cloud,
    Edge,
    Event,
    check_channels,
    read_clock_ms,
    start_cloud,
    start_edge,
)
from tests.support.tcp_relay import Direction, TcpRelay
from tests.support.tiers import list_rounds

ROUND_FAULTS = 50
FAULT_DECK = {"kill_edge": 3, "kill_leader": 2, "kill_follower": 1, "cut_request": 2, "cut_response": 2}
"""How often each fault occurs among ten."""
EDGE_PARTITIONS = 2
STEP_S, STEP_EVENTS = 0.05, 50
POLL_S = 0.05
# About the size of a request and of a response, so that a cut may fall anywhere in them.
REQUEST_BYTES, RESPONSE_BYTES = 4_000, 200
CLOUD_TOPIC = {"schema": SCHEMA, "partitions": 2, "replication_factor": 3, "configs": {"split.ms": 2_000}}
EDGE_TOPIC = {"partitions": EDGE_PARTITIONS, "configs": {"retention.ms": 1}}
# An edge that lives for seconds applies retention only when it packs its log, so the log is small and fills quickly.
EDGE_SETTINGS = {"segment_bytes": 1 << 20, "log_keep_bytes": 4 << 20, "checkpoint_bytes": 1 << 20}
PADDING = b" " * 600


def produce(edge: Edge, is_over: threading.Event) -> dict[str, list[Event]]:
    """Insert until `is_over` is set, and return the events of each channel in the order of their offsets."""
    producer, readings = edge.open_producer(), generate_readings()
    acknowledged, failures = [{} for _ in range(EDGE_PARTITIONS)], []

    def on_delivery(event: Event, error: object, message) -> None:
        if error is None:
            acknowledged[message.partition()][message.offset()] = event
        else:
            failures.append(error)

    count = 0
    while not is_over.wait(STEP_S):
        for key, value in islice(readings, STEP_EVENTS):
            event, count = Event(read_clock_ms(), key, value + PADDING), count + 1
            report = partial(on_delivery, event)
            producer.produce(TOPIC, event.value, key, timestamp=event.timestamp_ms, on_delivery=report)
        producer.poll(0)
    assert producer.flush(DEADLINE_S) == 0
    assert not failures, failures[0]
    assert sum(map(len, acknowledged)) == count, "The edge has acknowledged an offset twice."
    return {f"{SOURCE}/{at}": [own[offset] for offset in range(len(own))] for at, own in enumerate(acknowledged)}


def deal_faults(random: Random) -> Iterator[str]:
    deck = [*Counter(FAULT_DECK).elements()]
    while True:
        yield from random.sample(deck, len(deck))


class Round:
    """One edge and one cloud, from the first insert until the last record is checked."""

    def __init__(self, cloud: Cloud, relay: TcpRelay, edge: Edge, seed: int) -> None:
        self._cloud, self._relay, self._edge = cloud, relay, edge
        self._random = Random(seed)
        self._starting: NodeProcess | None = None

    def run(self, fault_count: int) -> dict[str, object]:
        faults, is_over = [*islice(deal_faults(self._random), fault_count)], threading.Event()
        self._edge.sync_to(self._relay.address, linger_ms=0)
        with ThreadPoolExecutor(1) as threads:
            load = threads.submit(produce, self._edge, is_over)
            try:
                for name in faults:
                    self._wait_for_delivery()
                    time.sleep(self._random.random() * 0.2)
                    getattr(self, f"_{name}")()
                self._wait_for_cloud()
            finally:
                is_over.set()
                sent = load.result()
        wait_until(lambda: not self._get_status()["unsent_count"], what="all records are delivered", pause_s=POLL_S)
        count = check_channels(self._cloud.read_records(), sent)
        (source,) = self._cloud.list_sources()
        assert (source["delivered_count"], source["gap_offset_count"]) == (count, 0), source
        (row,) = self._cloud.apis[1].call("GET", f"{TOPIC_PATH}/aggregate?agg=count&format=json")["rows"]
        assert row["count"] == count, f"A query finds {row} instead of {count} events."
        return {
            "faults": dict(Counter(faults)),
            "records": count,
            "late": source["late_count"],
            "expired_at_edge": sum(start for start, _ in self._edge.api.call("GET", TOPIC_PATH)["offsets"]),
            "cloud_splits": self._cloud.apis[1].call("GET", f"{TOPIC_PATH}/splits")["splits"][-1]["number"],
        }

    def _get_status(self) -> dict:
        status = self._edge.get_status()
        assert status["state"] not in {"diverged", "blocked"}, status
        assert status["gap_offset_count"] == 0, status
        return status

    def _wait_for_delivery(self) -> None:
        """Wait until every channel has advanced, so that the pauses after failures do not keep doubling."""

        def list_offsets() -> list[int]:
            return [one["offset"] for one in self._get_status()["channels"]]

        before = list_offsets()
        wait_until(lambda: all(map(int.__gt__, list_offsets(), before)), what="the edge delivers", pause_s=POLL_S)

    def _wait_for_cloud(self) -> None:
        if self._starting is not None:
            self._starting.wait_ready()
            self._starting = None

    def _kill_edge(self) -> None:
        self._edge.node.kill()
        self._edge.node.start()

    def _kill_leader(self) -> None:
        self._restart(self._find_leader())

    def _kill_follower(self) -> None:
        self._restart(self._random.choice(sorted(self._cloud.cluster.nodes.keys() - {self._find_leader()})))

    def _find_leader(self) -> int:
        """Wait until all nodes are ready, and return the leader of the source's partition."""
        self._wait_for_cloud()
        partition, leader_id = self._cloud.list_sources()[0]["partition"], None

        def has_leader() -> bool:
            nonlocal leader_id
            partitions = self._cloud.apis[1].call("GET", f"{TOPIC_PATH}/partitions")["partitions"]
            return (leader_id := partitions[partition]["leader_id"]) in self._cloud.cluster.nodes

        wait_until(has_leader, what="the partition has a leader", pause_s=POLL_S)
        return leader_id

    def _restart(self, node_id: int) -> None:
        self._starting = self._cloud.cluster.nodes[node_id]
        self._starting.kill()
        self._starting.spawn()

    def _cut_request(self) -> None:
        self._cut(self._relay.requests, REQUEST_BYTES)

    def _cut_response(self) -> None:
        self._cut(self._relay.responses, RESPONSE_BYTES)

    def _cut(self, direction: Direction, bytes_max: int) -> None:
        direction.cut_after_bytes = self._random.randrange(bytes_max)
        wait_until(lambda: direction.cut_after_bytes is None, what="a connection is cut")


def run_round(folder: Path, seed: int, fault_count: int) -> dict[str, object]:
    """Run a round, and return its results. Raises AssertionError if a check fails."""
    started_s = time.monotonic()
    with (
        start_cloud(folder, CLOUD_TOPIC, node_count=3) as cloud,
        TcpRelay(cloud.addresses) as relay,
        start_edge(folder, cloud, EDGE_TOPIC, **EDGE_SETTINGS) as edge,
    ):
        result = Round(cloud, relay, edge, seed).run(fault_count)
    return {"seed": seed, **result, "seconds": round(time.monotonic() - started_s)}


@pytest.mark.evidence
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(("seed", "fault_count"), list_rounds("FAULTS", 15, round_size=ROUND_FAULTS))
def test_kills_and_cut_connections_lose_double_and_reorder_nothing(tmp_path, request, seed, fault_count):
    result = run_round(tmp_path, seed, fault_count)
    print(result)
    if fault_count >= sum(FAULT_DECK.values()):
        assert result["faults"].keys() == FAULT_DECK.keys()
        assert result["cloud_splits"] > 0
    request.node.user_properties += [*result["faults"].items(), ("records", result["records"])]
