"""Produce latency with a stalled object store, and the cost of uploads: `python -m benchmarks remote_produce`.

Each run starts a new node, and sends records with `acks=all` at a fixed rate, one per request. The variants take turns,
in reverse order in every other round, and each p99 is divided by that of the round's node without remote storage. A
second node without remote storage shows the noise of these ratios. The bucket stalls after the first upload, and the
default duration is long enough for the stalled upload to time out. All nodes keep a short log, so they pack throughout.

Finally, remote storage is enabled for a topic that is already stored, on a node that has nothing else to do.
"""

import argparse
import statistics
import tempfile
import time
from pathlib import Path
from random import Random
from typing import NamedTuple

import numpy as np
from confluent_kafka import Producer

from benchmarks.runner.meters import cpu_s
from benchmarks.runner.nodes import start_nodes
from benchmarks.runner.options import option
from tests.support.polling import wait_until
from tests.support.remote_processes import (
    DEADLINE_S,
    MIB,
    TIERED,
    Dataset,
    Feed,
    call,
    count_records,
    wait_until_evicted,
)
from tests.support.s3_proxy import S3Proxy
from tests.support.s3_servers import S3Server, run_seaweedfs
from tests.support.server_process import NodeProcess

VARIANTS = ("local", "stalled", "local again", "uploading")
RECORD_BYTES = 10_000
SHORT_LOG = {"segment_bytes": 8 * MIB, "log_keep_bytes": 16 * MIB}
OBJECT_BYTES = 16 * MIB
WARM_UP_BYTES = 64 * MIB


class Latency(NamedTuple):
    p50_ms: float
    p99_ms: float
    cpu_us: float


class UploadCost(NamedTuple):
    mb_per_s: float
    cpu_s_per_gb: float
    request_count: int


OPTIONS = [
    option("--rounds", type=int, default=6),
    option("--seconds", type=float, default=40, help="duration of each run"),
    option("--rate", type=int, default=500, help="requests per second, of 10 kB each"),
    option("--upload-mib", type=int, default=2_048),
]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(prefix="remote-produce-") as folder, run_seaweedfs(Path(folder)) as server:
        rounds = list[dict[str, Latency]]()
        for number in range(args.rounds):
            order = VARIANTS[::-1] if number % 2 else VARIANTS
            rounds.append({name: measure_latency(server, name, args.rate, args.seconds) for name in order})
            print("p99:", ", ".join(f"{name} {rounds[-1][name].p99_ms:.2f} ms" for name in VARIANTS), flush=True)
        for name in VARIANTS if rounds else ():
            median = Latency(*np.median([one[name] for one in rounds], axis=0))
            ratios = [one[name].p99_ms / one["local"].p99_ms for one in rounds]
            print(
                f"{name:12} p50 {median.p50_ms:.2f} ms, p99 {median.p99_ms:.2f} ms, {median.cpu_us:.0f} us of CPU;"
                f" p99 ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                + (" (target: at most 1.10)" if name == "stalled" else "")
            )
        cost = measure_upload(server, args.upload_mib)
    print(f"upload       {cost.mb_per_s:.0f} MB/s, {cost.cpu_s_per_gb:.1f} CPU s/GB, {cost.request_count} requests")


def measure_latency(server: S3Server, variant: str, rate: int, seconds: float) -> Latency:
    bucket, is_remote = server.create_bucket(), not variant.startswith("local")
    with S3Proxy(bucket.endpoint) as proxy:
        # The proxy shares the producer's process, so a working bucket is reached without it.
        bucket = bucket.through(proxy.endpoint) if variant == "stalled" else bucket
        environment = bucket.node_environment(marker_ms=60_000) if is_remote else {}
        with start_nodes(environment=environment, **SHORT_LOG) as (node,):
            configs = {"segment.bytes": OBJECT_BYTES} | (TIERED if is_remote else {})
            dataset = Dataset.create(node, is_stream=False, configs=configs)
            _send_paced(node, dataset.topic, 4 * rate, WARM_UP_BYTES // RECORD_BYTES)
            if is_remote:
                wait_until(lambda: _get_status(node)["stored_bytes"], what="the first upload", pause_s=0.2)
            proxy.stall()
            before_s = cpu_s([node])
            latencies_s = _send_paced(node, dataset.topic, rate, int(rate * seconds))
            cpu_us = (cpu_s([node]) - before_s) / len(latencies_s) * 1e6
            if variant == "stalled":
                assert _get_status(node)["topics"][0]["lag_bytes"], "No upload was due. Raise --seconds or --rate."
    return Latency(*np.percentile(latencies_s, (50, 99)) * 1e3, cpu_us)


def _send_paced(node: NodeProcess, topic: str, rate: int, count: int) -> list[float]:
    """Return each record's latency. Records are sent on schedule, so a pause of the node delays all that are due."""
    latencies_s, random = list[float](), Random(1)
    settings = {"acks": "all", "linger.ms": 0, "batch.num.messages": 1, "socket.nagle.disable": True, "log_level": 2}

    def on_delivery(error: object, message) -> None:
        assert error is None, error
        latencies_s.append(message.latency())

    producer = Producer({"bootstrap.servers": node.kafka, "on_delivery": on_delivery, **settings})
    producer.list_topics(topic, DEADLINE_S)
    started_s = time.monotonic()
    for number in range(1, count + 1):
        producer.produce(topic, random.randbytes(RECORD_BYTES), partition=0)
        producer.poll(0)
        while (early_s := started_s + number / rate - time.monotonic()) > 0:
            producer.poll(max(early_s, 0.001))  # A shorter timeout would not block.
    assert producer.flush(DEADLINE_S) == 0
    return latencies_s


def measure_upload(server: S3Server, size_mib: int) -> UploadCost:
    """Measure uploads with their verification. The CPU is the node's, without that of the object store."""
    with start_nodes(environment=server.create_bucket().node_environment(marker_ms=60_000)) as (node,):
        # Packs of this size are not merged, which would count as a cost of the upload.
        feed = Feed(node.kafka, Dataset.create(node, is_stream=False, configs={"segment.bytes": 64 * MIB}))
        feed.send(count_records(size_mib))
        feed.flush()
        wait_until(lambda: _is_idle(node), deadline_s=10 * DEADLINE_S, what="the end of packing")
        before_s, started_s = cpu_s([node]), time.monotonic()
        call(node, "PATCH", feed.dataset.path, {"configs": TIERED | {"segment.ms": "1"}})
        wait_until_evicted(node, feed.dataset, feed.count)
        took_s, used_s = time.monotonic() - started_s, cpu_s([node]) - before_s
        size_bytes, request_count = _get_status(node)["stored_bytes"], node.metric("timesplit_remote_requests_total")
    return UploadCost(size_bytes / 1e6 / took_s, used_s / size_bytes * 1e9, int(request_count))


def _is_idle(node: NodeProcess) -> bool:
    """Return whether the node used almost no CPU during a sample of three seconds."""
    before_s = cpu_s([node])
    time.sleep(3)
    return cpu_s([node]) - before_s < 0.1


def _get_status(node: NodeProcess) -> dict:
    return call(node, "GET", "/cluster/remote")
