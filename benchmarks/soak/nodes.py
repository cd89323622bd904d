"""Kills and observes the nodes of the soak test."""

import itertools
import re
import time
from contextlib import suppress
from http.client import HTTPException

from benchmarks.mix.problems import Problems
from benchmarks.runner.meters import memory_mib, own_memory_mib
from sharding.maintenance.disk_usage import measure_used_bytes
from sharding.maintenance.memory_rules import MemoryState
from tests.support.server_cluster import ProcessCluster

from .stability import ElectionCheck

DOWN_S = 10
MEMORY_MIB_MAX = 512


class Nodes:
    """Two nodes are killed in turn. The third, the `survivor`, shows memory growth, which a restart would hide."""

    def __init__(self, cluster: ProcessCluster, problems: Problems) -> None:
        self._cluster, self._problems = cluster, problems
        controller = cluster.nodes[1].get_json("/api/v1/cluster")["controller_id"]
        self.survivor_id, *victims = sorted(cluster.nodes, key=lambda one: one == controller)
        self.survivor = cluster.nodes[self.survivor_id]
        self._victims = itertools.cycle(reversed(victims))
        self.ready = cluster.running
        self.elections = ElectionCheck(problems)
        self.kills_s, self.samples_mib = list[float](), list[float]()
        self.peak_mib = 0.0
        self._log_positions = dict.fromkeys(cluster.nodes, 0)

    def kill_leader(self) -> None:
        """Kill a node that leads shards, and restart it after `DOWN_S`."""
        leaders = {*self.elections.leaders.values()}
        node_id = next(one for one in itertools.islice(self._victims, 2) if one in leaders)
        node = self._cluster.nodes[node_id]
        self.ready = [one for one in self.ready if one is not node]
        self.kills_s.append(time.monotonic())
        led = self.elections.record_kill(node_id)
        node.kill()
        print(f"{time.strftime('%T')} killed node {node_id}, the leader of shards {led}", flush=True)
        time.sleep(DOWN_S)
        if self.elections.orphans:
            self._problems.report("election", f"Shards {self.elections.orphans} have no leader after {DOWN_S} s.")
        self.ready = [*self.ready, node.start()]
        print(f"{time.strftime('%T')} restarted node {node_id} in {node.ready_s:.1f} s", flush=True)

    def has_failed_over_since(self, start_s: float) -> bool:
        return bool(self.kills_s) and start_s < self.kills_s[-1] + DOWN_S

    def measure_peak(self) -> None:
        for process in filter(None, [node.process for node in self._cluster.nodes.values()]):
            with suppress(OSError):  # The node has just been killed.
                self.peak_mib = max(self.peak_mib, own_memory_mib(process.pid))

    def check_writes(self) -> None:
        """Check that no node rejects records. Kafka producers would hide that by retrying."""
        for node in self.ready:
            with suppress(OSError, HTTPException):
                if node.metric("timesplit_memory_state") >= MemoryState.FULL:
                    self._problems.report("memory", f"{node.data.name} rejects records.")

    def observe(self) -> None:
        self.samples_mib.append(own_memory_mib(self.survivor.pid))
        for node_id, node in self._cluster.nodes.items():
            if (process := node.process) and process.poll() is not None and node in self.ready:
                self.ready = [one for one in self.ready if one is not node]
                self._problems.report("crash", f"Node {node_id} ended with {process.returncode}.")
            with node.log.open(errors="replace") as log:
                log.seek(self._log_positions[node_id])
                for line in re.findall(r"^.{0,40}\b(?:ERROR|CRIT|FATAL|Traceback).*", log.read(), re.MULTILINE):
                    self._problems.report("log", f"node {node_id}: {line}")
                self._log_positions[node_id] = log.tell()
        for shard in self.survivor.get_json("/api/v1/cluster")["shards"]:
            # Only a description from the leader itself has log positions, and a term that surely is that leader's.
            if any(replica["match"] >= 0 for replica in shard["replicas"]):
                preferred = shard["wanted"][0] if shard["shard_id"] else None
                self.elections.observe(shard["shard_id"], shard["term"], shard["leader_id"], preferred)

    def __str__(self) -> str:
        return (
            f"elections {dict(self.elections.counts)}; node {self.survivor_id}:"
            f" {own_memory_mib(self.survivor.pid):.0f} MiB ({memory_mib([self.survivor]):.0f} with workers),"
            f" peak of all nodes {self.peak_mib:.0f} MiB,"
            f" {measure_used_bytes(self.survivor.data) >> 20} MiB on disk"
        )
