"""Exactly-once test of remote storage while nodes are killed during uploads and evictions.

Producers keep writing a plain topic and a stream to three nodes, which upload to SeaweedFS and evict within seconds.
Each node reaches the bucket through its own proxy, which recognizes the requests of uploads and evictions. A fault
waits for one such request for a pack or a run, and kills its sender, or at times all nodes, at one of these points:

    put        the key is in the catalog, and the proxy holds the PUT, which it passes on after the kill
    verify     the object is stored, and the proxy holds the request that reads it back
    list       just after that request, when the node is about to list the object in the catalog
    confirm    the proxy holds the HEAD request that precedes an eviction
    evict      just after that request, when the node is about to commit the eviction
    delete     up to a second after that request, when the nodes delete their copies

A killed node restarts at once. Each round has new processes and up to 24 faults, and `make remote-kills` runs five. A
round fails unless each node serves every acknowledged record once and in order, to consumers and to queries. A seed
decides the order of the faults, but not their timing.
"""

import asyncio
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice, product
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from tests.support.remote_processes import (
    DEADLINE_S,
    EVICT_ALL,
    MIB,
    Dataset,
    Feed,
    call,
    check_fetches,
    check_queries,
    wait_until_evicted,
)
from tests.support.s3_proxy import ErrorResponse, S3Proxy
from tests.support.s3_servers import ServedBucket
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.tiers import list_rounds

ROUND_FAULTS = 24
FILES = ("pack", "run")
# The request that each phase waits for, and the longest delay from passing it on to the kill. Without one, it is held.
PHASES = {
    "put": ("put", None),
    "verify": ("verify", None),
    "list": ("verify", 0.03),
    "confirm": ("confirm", None),
    "evict": ("confirm", 0.03),
    "delete": ("confirm", 1.0),
}
ALL_NODES_SHARE = 0.25
STEP_S, STEP_RECORDS = 0.1, 20
# Short logs, so that replicas soon depend on packs and on the bucket.
SETTINGS = {"TIMESPLIT_SEGMENT_BYTES": str(MIB), "TIMESPLIT_LOG_KEEP_BYTES": str(4 * MIB)}
CONFIGS = EVICT_ALL | {"split.ms": 2_000}


class Fault(NamedTuple):
    file: str
    phase: str
    delay_s: float | None
    is_for_all: bool


def deal_faults(random: Random) -> Iterator[Fault]:
    deck = [*product(FILES, PHASES)]
    while True:
        for file, phase in random.sample(deck, len(deck)):
            delay_s = None if (longest_s := PHASES[phase][1]) is None else random.uniform(0, longest_s)
            yield Fault(file, phase, delay_s, random.random() < ALL_NODES_SHARE)


class Trap:
    """Kills nodes at the first request that fits the armed fault. The proxies' threads share it."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._lock = threading.Lock()
        self._armed: tuple[Fault, Future[list[int]]] | None = None

    def spring(self, fault: Fault) -> list[int]:
        """Wait until the fault has happened, and return the ids of the killed nodes."""
        self._armed = fault, (killed := Future())
        try:
            return killed.result(DEADLINE_S)
        except TimeoutError:
            raise AssertionError(f"No node has sent a request for {fault}.") from None

    def on_request(self, node_id: int, file: str, request: str) -> None:
        with self._lock:
            if self._armed is None or (self._armed[0].file, PHASES[self._armed[0].phase][0]) != (file, request):
                return
            (fault, killed), self._armed = self._armed, None
        victims = [*self._cluster.nodes] if fault.is_for_all else [node_id]
        if fault.delay_s is None:
            self._kill(victims, killed)
        else:
            asyncio.get_running_loop().call_later(fault.delay_s, self._kill, victims, killed)

    def _kill(self, victims: list[int], killed: Future[list[int]]) -> None:
        for one in victims:
            os.kill(self._cluster.nodes[one].pid, signal.SIGKILL)
        killed.set_result(victims)


class WatchingProxy(S3Proxy):
    """Reports one node's requests for uploads and evictions to the trap, before it passes them on.

    An upload is a PUT, a HEAD and a GET of one key. An eviction is a HEAD of the marker, and then one of the object.
    """

    def __init__(self, target: str, node_id: int, trap: Trap) -> None:
        super().__init__(target)
        self._node_id, self._trap = node_id, trap
        self._unverified: set[str] = set()
        self._has_checked_marker = False

    async def _admit(self, head: bytes) -> ErrorResponse | None:
        method, key, _ = head.decode("latin-1").split(" ", 2)
        if method == "HEAD" and "/markers/" in key:
            self._has_checked_marker = True
        elif "/topics/" in key and (request := self._classify(method, key)):
            self._trap.on_request(self._node_id, "pack" if key.endswith(".pack") else "run", request)
        return await super()._admit(head)

    def _classify(self, method: str, key: str) -> str | None:
        if method == "PUT":
            self._unverified.add(key)
            return "put"
        if method == "GET" and key in self._unverified:
            self._unverified.remove(key)
            return "verify"
        if method == "HEAD" and key not in self._unverified and self._has_checked_marker:
            self._has_checked_marker = False
            return "confirm"
        return None


def produce(feeds: list[Feed], is_over: threading.Event) -> None:
    while not is_over.wait(STEP_S):
        for feed in feeds:
            feed.send(STEP_RECORDS)
    for feed in feeds:
        feed.flush()


def inject_faults(cluster: ProcessCluster, trap: Trap, feeds: list[Feed], faults: list[Fault]) -> None:
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as threads:
        load = threads.submit(produce, feeds, is_over)
        try:
            for fault in faults:
                victims = trap.spring(fault)
                for one in victims:
                    cluster.nodes[one].kill()
                cluster.start(*victims)
        finally:
            is_over.set()
        load.result()


def check_node(node: NodeProcess, feeds: list[Feed]) -> int:
    """Check every record on one node, and return the number of its reads from the bucket."""
    before = node.metric("timesplit_remote_cache_misses_total")
    for feed in feeds:
        check_fetches(node.kafka, feed.dataset, feed.count, rack=node.environment["TIMESPLIT_RACK"])
        if feed.dataset.is_stream:
            check_queries(node, feed.dataset, feed.count)
    return int(node.metric("timesplit_remote_cache_misses_total") - before)


def run_round(folder: Path, bucket: ServedBucket, seed: int, fault_count: int) -> dict[str, object]:
    """Run a round, and return its results. Raises AssertionError if a check fails."""
    started_s, faults = time.monotonic(), [*islice(deal_faults(Random(seed)), fault_count)]
    with ExitStack() as stack:
        cluster = ProcessCluster(folder, environment=SETTINGS)
        trap, first = Trap(cluster), cluster.nodes[1]
        for node_id, node in cluster.nodes.items():
            proxy = stack.enter_context(WatchingProxy(bucket.endpoint, node_id, trap))
            # A consumer in a node's rack reads from that node.
            node.environment |= bucket.through(proxy.endpoint).node_environment() | {"TIMESPLIT_RACK": f"r{node_id}"}
        stack.enter_context(cluster).start()
        datasets = [Dataset.create(first, is_stream=one, configs=CONFIGS, replicas=3) for one in (False, True)]
        feeds = [Feed(cluster.kafka, one) for one in datasets]
        inject_faults(cluster, trap, feeds, faults)
        for feed in feeds:
            wait_until_evicted(first, feed.dataset, feed.count)
        read_counts = [check_node(node, feeds) for node in cluster.running]
        status = call(first, "GET", "/cluster/remote")
    assert all(read_counts), f"Not every node has read from the bucket: {read_counts}"
    assert status["conflict"] is None, status
    return {
        "seed": seed,
        "faults": dict(Counter(f"{one.file} {one.phase}" for one in faults)),
        "kills_of_all_nodes": sum(one.is_for_all for one in faults),
        "records": sum(one.count for one in feeds),
        "objects": status["object_count"],
        "unlisted_objects": sum("/topics/" in key for key in bucket.list_objects()) - status["object_count"],
        "bucket_reads": read_counts,
        "seconds": round(time.monotonic() - started_s),
    }


@pytest.mark.evidence
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(
    ("seed", "fault_count"), list_rounds("FAULTS", len(FILES) * len(PHASES), round_size=ROUND_FAULTS)
)
def test_kills_during_uploads_and_evictions_lose_nothing(tmp_path, request, seaweed_bucket, seed, fault_count):
    result = run_round(tmp_path, seaweed_bucket, seed, fault_count)
    print(result)
    assert len(result["faults"]) == min(fault_count, len(FILES) * len(PHASES))
    request.node.user_properties += [
        *result["faults"].items(),
        *((one, result[one]) for one in ("records", "kills_of_all_nodes")),
    ]
