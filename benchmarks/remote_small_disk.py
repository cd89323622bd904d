"""A node takes and serves ten times its disk: `python -m benchmarks remote_small_disk [--disk-mib 2048]`.

The topic only sets `remote.storage.enable`, so the lack of space alone causes evictions. One producer sends as fast as
the node accepts records, which are mostly noise, and SeaweedFS is the object store. The node is then killed and
restarted, and every record is fetched and compared. A stream is also compared event by event through queries.

The disk is a tmpfs if this process may mount one, and otherwise the setting `disk_bytes_max`.
"""

import argparse
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import NamedTuple

from benchmarks.runner.meters import cpu_s, memory_mib
from benchmarks.runner.options import option
from tests.support.remote_processes import (
    MIB,
    TIERED,
    VALUE_BYTES,
    Dataset,
    Feed,
    call,
    check_fetches,
    check_queries,
    count_records,
)
from tests.support.s3_servers import ServedBucket, run_seaweedfs
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.small_disk import KINDS, small_disk

SAMPLE_S = 0.5
FULL = 2


class Sample(NamedTuple):
    used_bytes: float
    is_full: bool
    memory_mib: float


class SmallDiskResult(NamedTuple):
    """`stored_bytes` counts the objects that are in use, and `full_s` is the time for which records were rejected."""

    count: int
    stored_bytes: int
    peak_bytes: float
    peak_memory_mib: float
    produce_s: float
    produce_cpu_s: float
    full_s: float
    fetch_s: float
    query_s: float | None


OPTIONS = [
    option("--disk-mib", type=int, default=2_048),
    option("--data-mib", type=int, help="size of the values (default: ten times the disk)"),
    option("--topics", nargs="+", choices=("plain", "stream"), default=("plain", "stream")),
    option("--disk-kind", choices=KINDS, default=KINDS[-1]),
]


def run(args: argparse.Namespace) -> None:
    for topic in args.topics:
        with tempfile.TemporaryDirectory(prefix="remote-disk-") as name, run_seaweedfs(Path(name, "s3")) as server:
            sizes = args.disk_mib, args.data_mib or 10 * args.disk_mib
            result = measure(Path(name), server.create_bucket(), *sizes, args.disk_kind, is_stream=topic == "stream")
        print_result(topic, args.disk_mib, result)


def print_result(topic: str, disk_mib: int, result: SmallDiskResult) -> None:
    size_mb, stored_mib = result.count * VALUE_BYTES / 1e6, result.stored_bytes / MIB
    print(f"{topic}: {result.count:,} records ({size_mb * 1e6 / MIB:,.0f} MiB), each read back at its offset")
    print(f"  bucket   {stored_mib:,.0f} MiB in use, {stored_mib / disk_mib:.1f} times the disk")
    print(f"  disk     {result.peak_bytes / MIB:,.0f} of {disk_mib:,} MiB at the peak")
    print(f"  memory   {result.peak_memory_mib:.0f} MiB at the peak")
    print(
        f"  produce  {size_mb / result.produce_s:.0f} MB/s, {1e3 * result.produce_cpu_s / size_mb:.1f} CPU s/GB;"
        f" the disk was full for {result.full_s:.0f} of {result.produce_s:.0f} s"
    )
    print(f"  fetch    {size_mb / result.fetch_s:.0f} MB/s", flush=True)
    if result.query_s is not None:
        print(f"  queries  {size_mb / result.query_s:.0f} MB/s", flush=True)


def measure(
    folder: Path, bucket: ServedBucket, disk_mib: int, data_mib: int, disk_kind: str, *, is_stream: bool
) -> SmallDiskResult:
    count = count_records(data_mib)
    with small_disk(disk_kind, folder / "disk", disk_mib * MIB) as disk:
        environment = bucket.node_environment(marker_ms=60_000) | disk.environment
        with ProcessCluster(folder, count=1, folders=[disk.folder], environment=environment) as cluster:
            (node,) = cluster.start().running
            feed = Feed(node.kafka, Dataset.create(node, is_stream=is_stream, configs=TIERED))
            with _sample(node, disk_mib * MIB) as producing:
                before_s, started_s = cpu_s([node]), time.monotonic()
                feed.send(count)
                feed.flush()
                produce_s, produce_cpu_s = time.monotonic() - started_s, cpu_s([node]) - before_s
            node.kill()
            node.start()
            with _sample(node, disk_mib * MIB) as reading:
                fetch_s = check_fetches(node.kafka, feed.dataset, count)
                query_s = check_queries(node, feed.dataset, count) if is_stream else None
            stored_bytes = call(node, "GET", "/cluster/remote")["stored_bytes"]
    least_bytes = feed.dataset.compute_least_size_bytes(count) - disk_mib * MIB
    assert stored_bytes >= least_bytes, "The records have been compressed."
    peak_bytes, _, peak_memory_mib = map(max, zip(*producing, *reading, strict=True))
    full_s = produce_s * sum(one.is_full for one in producing) / len(producing)
    return SmallDiskResult(
        count, stored_bytes, peak_bytes, peak_memory_mib, produce_s, produce_cpu_s, full_s, fetch_s, query_s
    )


@contextmanager
def _sample(node: NodeProcess, disk_bytes: int) -> Iterator[list[Sample]]:
    samples, is_over = list[Sample](), Event()

    def run() -> None:
        while not samples or not is_over.wait(SAMPLE_S):
            used_bytes = disk_bytes - node.metric("timesplit_disk_free_bytes")
            samples.append(Sample(used_bytes, node.metric("timesplit_disk_state") == FULL, memory_mib([node])))

    with ThreadPoolExecutor(1) as threads:
        sampling = threads.submit(run)
        try:
            yield samples
        finally:
            is_over.set()
        sampling.result()
