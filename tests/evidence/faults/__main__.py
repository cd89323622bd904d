"""Run a cluster of processes under load, inject faults, and check the records afterwards.

    python -m tests.evidence.faults --faults kill,pause,power --seconds 60 --seed 1
    unshare -n python -m tests.evidence.faults --faults isolate,mute,part --seconds 60

Prints one JSON object. The exit code is 0 only if no record was lost, duplicated, moved or reordered, all replicas
agree, and writes resume at the end.
"""

import argparse
import json
import random
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster

from .history import History, RecordOrigin, RecordPosition, StoredRecord, count_problems, find_problems, format_problems
from .load import Writer, fetch_origin, read_all
from .network import PeerNetwork, gids, loopback_up
from .power import PowerDisk

TOPIC = "faults"
HEAL_DEADLINE_S = 60.0
LOG_TAIL = 6_000
_PAUSE = threading.Event()

NETWORK_FAULTS = frozenset({"isolate", "mute", "deafen", "part"})
DISK_FAULTS = frozenset({"power", "power_all", "fill", "fill_all"})


class FaultRun:
    """One test run: a cluster, its writers and the injected faults. The fault `x` is implemented by the method `_x`."""

    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.options = options
        self.random = random.Random(options.seed)
        self.faults: Counter[str] = Counter()
        self.write_gaps: list[tuple[str, float]] = []
        names = set(options.faults)
        self.disks: list[PowerDisk] = []
        if names & DISK_FAULTS:
            self.disks = [PowerDisk(folder, f"disk{at}") for at in range(1, options.nodes + 1)]
        with_network = bool(names & NETWORK_FAULTS)
        if with_network:
            loopback_up()
        self.cluster = ProcessCluster(
            folder,
            count=options.nodes,
            folders=[disk.mount for disk in self.disks] or None,
            environment={"TIMESPLIT_SEGMENT_BYTES": str(options.segment_bytes)},
            gids=gids(options.nodes) if with_network else None,
        )
        self.network = PeerNetwork(self.cluster.peer_ports) if with_network else None
        self.writers: list[Writer] = []
        self.duplicates: set[RecordPosition] = (
            set()
        )  # positions of duplicated records, whether the client or the broker caused them

    def start(self) -> None:
        self.cluster.start()
        admin = AdminClient({"bootstrap.servers": self.cluster.kafka})
        topic = NewTopic(TOPIC, self.options.partitions, self.options.rf)
        admin.create_topics([topic])[TOPIC].result(30)
        self.writers = [
            Writer(number, self.cluster.kafka, TOPIC, self.options.partitions, rate=self.options.rate)
            for number in range(self.options.writers)
        ]
        for writer in self.writers:
            writer.start()
        self.wait_for_writes(100)

    def wait_for_writes(self, count: int) -> None:
        """Wait for `count` more acknowledged writes, spread evenly over all partitions."""

        def count_acks() -> list[int]:
            partitions = range(self.options.partitions)
            return [sum(len(writer.ack_times[partition]) for writer in self.writers) for partition in partitions]

        marks = [before + count // self.options.partitions for before in count_acks()]
        wait_until(
            lambda: all(now >= mark for now, mark in zip(count_acks(), marks, strict=True)),
            deadline_s=HEAL_DEADLINE_S,
            what="writes on every partition",
        )

    def inject(self, name: str) -> None:
        self.faults[name] += 1
        start = time.monotonic()
        getattr(self, f"_{name}")()
        self.wait_for_writes(100)
        longest = max(writer.longest_write_gap_s(start, time.monotonic()) for writer in self.writers)
        self.write_gaps.append((name, longest))
        sys.stderr.write(f"{name} {longest:.3f}\n")

    def _random_node(self) -> int:
        return self.random.randint(1, self.options.nodes)

    def _leader(self) -> int:
        """Return the leader of partition 0, or a random node if it has none."""
        metadata = AdminClient({"bootstrap.servers": self.cluster.kafka}).list_topics(TOPIC, timeout=30)
        leader = metadata.topics[TOPIC].partitions[0].leader
        return leader if leader > 0 else self._random_node()

    def _kill(self) -> None:
        node = self._random_node()
        self.cluster.nodes[node].kill()
        _wait(self.random.uniform(0.2, 3))
        self.cluster.start(node)

    def _kill_leader(self) -> None:
        node = self._leader()
        self.cluster.nodes[node].kill()
        self.wait_for_writes(20)
        self.cluster.start(node)

    def _kill_all(self) -> None:
        self.cluster.kill_all()
        self.cluster.start()

    def _restart(self) -> None:
        node = self._random_node()
        code = self.cluster.nodes[node].stop()
        assert code == 0, f"node {node} ended with {code} on SIGTERM"
        self.cluster.start(node)

    def _pause(self) -> None:
        node = self.cluster.nodes[self._random_node()]
        node.pause()
        _wait(self.random.uniform(0.5, 6))
        node.resume()

    def _pause_leader(self) -> None:
        node = self.cluster.nodes[self._leader()]
        node.pause()
        self.wait_for_writes(20)
        node.resume()

    def _power(self) -> None:
        node = self._random_node()
        self.cluster.nodes[node].kill()
        self.disks[node - 1].cut()
        self.cluster.start(node)

    def _power_all(self) -> None:
        self.cluster.kill_all()
        for disk in self.disks:
            disk.cut()
        self.cluster.start()

    def _fill(self) -> None:
        self._fill_these([self.disks[self._random_node() - 1]])

    def _fill_all(self) -> None:
        self._fill_these(self.disks)

    def _fill_these(self, disks: list[PowerDisk]) -> None:
        for disk in disks:
            disk.fill()
        _wait(self.random.uniform(1, 4))
        for disk in disks:
            disk.free()

    def _cut_network(self, cut: Callable[[PeerNetwork], None]) -> None:
        assert self.network is not None
        cut(self.network)
        _wait(self.random.uniform(1, 6))
        self.network.heal()

    def _isolate(self) -> None:
        node = self._random_node()
        self._cut_network(lambda network: network.isolate(node))

    def _mute(self) -> None:
        node = self._random_node()
        self._cut_network(lambda network: network.mute(node))

    def _deafen(self) -> None:
        node = self._random_node()
        self._cut_network(lambda network: network.deafen(node))

    def _part(self) -> None:
        first, second = self.random.sample(range(1, self.options.nodes + 1), 2)
        self._cut_network(lambda network: network.part(first, second))

    def check(self) -> dict[str, list[str]]:
        """Stop the writers, read all records, and return the problems found.

        The read is repeated with each node stopped in turn, because other leaders must return the same records.
        """
        for writer in self.writers:
            writer.stop()
        history = History()
        for writer in self.writers:
            history.sent |= writer.history.sent
            history.acknowledged |= writer.history.acknowledged
            history.acked_without_offset |= writer.history.acked_without_offset
        reads: dict[str, list[StoredRecord]] = {"all up": self._read()}
        if self.options.rf >= 3:
            for number, node in self.cluster.nodes.items():
                assert node.stop() == 0, f"node {number} did not stop cleanly"
                reads[f"without {number}"] = self._read()
                self.cluster.start(number)
        found = find_problems(history, reads, self._fetch_origin)
        if failed := [text for writer in self.writers for text in writer.failed]:
            found["refused"] = failed
        return found

    def _fetch_origin(self, position: RecordPosition) -> RecordOrigin:
        self.duplicates.add(position)
        return fetch_origin([node.kafka for node in self.cluster.running], position)

    def _read(self) -> list[StoredRecord]:
        servers = ",".join(node.kafka for node in self.cluster.running)
        return read_all(servers, TOPIC, self.options.partitions)

    def print_diagnostics(self) -> None:
        """Print the state of each node and writer, to diagnose why writes do not resume."""
        write = sys.stderr.write
        write(f"after {dict(self.faults)}:\n")
        for number, node in self.cluster.nodes.items():
            if node.process is not None:
                with suppress(OSError):
                    write(f"node {number} {node.kafka}: {node.get('/api/v1/cluster').decode()}\n")
            write(f"log of node {number}:\n{node.log.read_text()[-LOG_TAIL:]}\n")
        for writer in self.writers:
            last = {
                partition: round(time.monotonic() - ack_times[-1], 1)
                for partition, ack_times in writer.ack_times.items()
            }
            write(f"{writer.name}: {writer.pending_count} records pending; seconds since the last ack: {last}\n")

    def close(self) -> None:
        self.cluster.kill_all()
        for disk in self.disks:
            disk.close()


def _wait(seconds: float) -> None:
    """Sleep for the duration of a fault. Tests wait for conditions with `wait_until` instead."""
    _PAUSE.wait(seconds)


def run(options: argparse.Namespace) -> dict[str, object]:
    with tempfile.TemporaryDirectory(dir=options.folder) as folder:
        fault_run = FaultRun(options, Path(folder))
        try:
            return _run(fault_run)
        except AssertionError, RuntimeError:  # RuntimeError: a node did not start
            fault_run.print_diagnostics()
            raise
        finally:
            fault_run.close()


def _run(fault_run: FaultRun) -> dict[str, object]:
    options = fault_run.options
    fault_run.start()
    end = time.monotonic() + options.seconds
    while time.monotonic() < end and (not options.count or fault_run.faults.total() < options.count):
        if options.faults:
            fault_run.inject(fault_run.random.choice(options.faults))
        else:
            fault_run.wait_for_writes(1_000)
    write_gaps = sorted(seconds for _, seconds in fault_run.write_gaps)
    found = fault_run.check()
    sys.stderr.write(format_problems(found) + "\n" if found else "")
    return {
        "seed": options.seed,
        "faults": dict(fault_run.faults),
        "sent": sum(len(writer.history.sent) for writer in fault_run.writers),
        "acknowledged": sum(writer.acknowledged_count for writer in fault_run.writers),
        "without_offset": sum(len(writer.history.acked_without_offset) for writer in fault_run.writers),
        "places_of_copies": len(fault_run.duplicates),
        "problems": dict(count_problems(found)),
        "silence_s": {
            "p50": round(write_gaps[len(write_gaps) // 2], 3) if write_gaps else None,
            "p99": round(write_gaps[int(len(write_gaps) * 0.99)], 3) if write_gaps else None,
            "max": round(write_gaps[-1], 3) if write_gaps else None,
            "slowest": max(fault_run.write_gaps, key=lambda silence: silence[1])[0] if fault_run.write_gaps else None,
        },
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.evidence.faults", description=__doc__)
    parser.add_argument("--faults", type=lambda text: text.split(",") if text else [], default=["kill", "pause"])
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--count", type=int, default=0, help="stop after this many faults")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rf", type=int, default=3)
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--writers", type=int, default=1)
    parser.add_argument("--rate", type=int, default=500, help="records per second and writer")
    parser.add_argument("--segment-bytes", type=int, default=4 << 20)
    parser.add_argument("--folder", default=None, help="parent directory for the nodes' data")
    result = run(parser.parse_args())
    print(json.dumps(result))
    return 1 if result["problems"] else 0


if __name__ == "__main__":
    sys.exit(main())
