"""Machine sizing by event rate and retention: `python -m benchmarks sizing [--measure] [--events 4000000]`.

Prints the table in docs/operations/capacity.md, computed from `MEASURED`, or with `--measure` from this machine.

To measure, a node that packs almost immediately receives `--events` at full speed in batches of 1,000. They are the
events of `sealing_rate`: JSON of about 100 bytes with a key and seven fields, of which a stream declares three. Once
all are packed and sealed, file sizes and CPU time are divided by the number of events. CPU time covers the node and all
its workers, and memory is measured for the live index and the largest worker.
"""

import argparse
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

from benchmarks.runner.meters import cpu_s_by_pid, workers_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.sealing_rate import EVENT_BYTES, SCHEMA, TOPIC, read_counts, run_feeder
from sharding.maintenance.disk_usage import measure_used_bytes
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

KIB, MIB, GB = 1 << 10, 1 << 20, 1_000_000_000
RATES, DAYS = (1_000, 10_000, 50_000), (7, 30, 365)
SPLIT_BYTES, LOG_BYTES, SHARDS = 256 * MIB, 512 * MIB, 2
DEADLINE_S = 1_800.0


class EventCost(NamedTuple):
    """The average cost of an event: bytes in packs and runs, CPU, and memory in the live index and in a merge."""

    pack_bytes: float
    run_bytes: float
    cpu_us: float
    live_bytes: float = 0.0
    merge_bytes: float = 0.0


class MachineSize(NamedTuple):
    """The recommended resources of a machine."""

    disk_gb: float
    memory_gib: int
    cores: int


# Measured on two cores. CPU time varies by a fifth between runs.
MEASURED = {"stream": EventCost(19.3, 18.3, 18.9, 36.0, 142.0), "plain": EventCost(19.6, 0.0, 9.0)}

# The memory of an empty node, including caches and buffers (`timesplit.config.memory`).
NODE_BYTES = (96 + 160 + 100) * MIB
# The event loop needs headroom, so the plan assumes 60 % utilization of each core.
CORE_SHARE = 0.6


def compute_size(cost: EventCost, rate: int, days: int) -> MachineSize:
    """Compute a machine size. Splits end after an hour or at `split.bytes`, and up to three are in memory."""
    event_count = rate * 86_400 * days
    retained_bytes = event_count * (cost.pack_bytes + cost.run_bytes) + SHARDS * LOG_BYTES
    # Add a twentieth (at most 20 GiB) as the reserve, and a tenth for rewriting packs and runs.
    disk_bytes = retained_bytes * 1.1 + min(retained_bytes / 20, 20 * 1024 * MIB)
    split_count = min(rate * 3_600, SPLIT_BYTES // EVENT_BYTES)
    node_bytes = NODE_BYTES + 3 * split_count * cost.live_bytes
    # The node gets half of the machine's memory. Merges and the page cache get the other half.
    memory_bytes = 2 * max(node_bytes, split_count * cost.merge_bytes)
    cores = rate * cost.cpu_us / 1e6 / CORE_SHARE
    return MachineSize(disk_bytes / GB, max(1, round(memory_bytes / MIB / 1024 + 0.49)), max(1, round(cores + 0.49)))


def table(measured: dict[str, EventCost]) -> Iterator[str]:
    """Yield the lines of the sizing table in Markdown."""
    yield "| Events per second | " + " | ".join(f"Disk, {days} days" for days in DAYS) + " | Memory | Cores |"
    yield "|---|" + "---|" * (len(DAYS) + 2)
    for kind, cost in measured.items():
        for rate in RATES:
            sizes = [compute_size(cost, rate, days) for days in DAYS]
            disks = " | ".join(format_disk_size(size.disk_gb) for size in sizes)
            yield f"| {rate:,}, {kind} | {disks} | {sizes[0].memory_gib} GiB | {sizes[0].cores} |"


def format_disk_size(size_gb: float) -> str:
    """Format a size with two significant digits, which is all the precision that the estimate has."""
    size, unit = (size_gb, "GB") if size_gb < 1000 else (size_gb / 1000, "TB")
    return f"{size:.1f} {unit}" if size < 10 else f"{float(f'{size:.2g}'):.0f} {unit}"


OPTIONS = [option("--measure", action="store_true"), option("--events", type=int, default=4_000_000)]


def run(args: argparse.Namespace) -> None:
    measured = MEASURED
    if args.measure:
        measured = {kind: measure(kind, args.events) for kind in ("stream", "plain")}
        print(*(f"{kind}: {cost}" for kind, cost in measured.items()), sep="\n")
    print(*table(measured), sep="\n")


def measure(kind: str, event_count: int) -> EventCost:
    is_stream = kind == "stream"
    # Only whole segments are packed.
    environment = {"TIMESPLIT_LOG_KEEP_BYTES": str(16 * MIB), "TIMESPLIT_SEGMENT_BYTES": str(4 * MIB)}
    with start_node(environment=environment) as node:
        configs = {"lateness.ms": "500"} if is_stream else {}
        schema = {"schema": SCHEMA} if is_stream else {}
        node.post_json("/api/v1/topics", {"name": TOPIC, "configs": configs, **schema})
        cpu_s, live_bytes, merge_mib = cpu_s_by_pid([node.pid]), 0.0, 0.0

        def is_sealed() -> bool:
            nonlocal merge_mib
            merge_mib = max([merge_mib, *workers_mib(node.pid)])
            return read_counts(node).sealed_count >= event_count

        deadline = time.monotonic() + DEADLINE_S
        with run_feeder(node, 0, event_count) as is_feeding:
            while is_feeding() or (is_stream and read_counts(node).closed_count):
                assert time.monotonic() < deadline, f"{read_counts(node)} after {DEADLINE_S:.0f} s"
                is_sealed()
                if is_stream and (count := node.metric("timesplit_live_events")):
                    live_bytes = node.metric("timesplit_memory_part_bytes", part="live") / count
                time.sleep(0.1)
        if is_stream:
            node.post_json(f"/api/v1/topics/{TOPIC}/records", {"records": [{"value": {}}]})
            with ThreadPoolExecutor(1) as executor:
                sealing = executor.submit(node.post_json, f"/api/v1/topics/{TOPIC}/splits/seal", {})
                wait_until(is_sealed, deadline_s=DEADLINE_S, what="sealed")
                with suppress(TimeoutError):  # On a busy machine the request times out, but sealing continues.
                    sealing.result()
        wait_until(lambda: is_packed(node), deadline_s=DEADLINE_S, what="all is packed")
        cpu_s = cpu_s_by_pid([node.pid]) - cpu_s
        logs, packs, runs = (measure_used_bytes(node.data / name) for name in ("shards", "packs", "topics"))
    merged_count = min(event_count, SPLIT_BYTES // EVENT_BYTES)
    merge_bytes = merge_mib * MIB / merged_count if is_stream else 0.0
    packed_count = event_count - logs // EVENT_BYTES
    return EventCost(packs / packed_count, runs / event_count, cpu_s / event_count * 1e6, live_bytes, merge_bytes)


def is_packed(node: NodeProcess) -> bool:
    """Return whether everything is packed, except for the tail that a log always keeps."""
    return measure_used_bytes(node.data / "packs") > 0 and not node.metric("timesplit_packing_lag_bytes")
