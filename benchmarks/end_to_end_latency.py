"""End-to-end latency at fixed rates, against Apache Kafka: `python -m benchmarks end_to_end_latency [--plot FILE.svg]`.

The method is that of the OpenMessaging benchmark. Java clients write records of 1 KB to 16 partitions with `acks=all`,
and read them back. A first run finds each system's peak rate, and the others use 50% and 80% of the lower peak.

Both topics have `retention.bytes`, which both systems enforce at least once a minute. Kafka deletes only whole
segments, so its segments have that size too. Timesplit's topic is an event stream, so the node also indexes each record
and seals splits. Each of its runs prints the share of the records that were sealed at the end, which shows whether the
rate is sustainable. The benchmark fails unless sealing and retention have happened at the fixed rates.
Each run has a new cluster, so that the background work of one run cannot delay the next.
"""

import argparse
import statistics
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

import matplotlib as mpl
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from matplotlib.figure import Figure

from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target
from benchmarks.systems.apache_kafka import ApacheKafka, run_client
from sharding.packs.retention import CHECK_S

PROGRAM = Path(__file__).parent / "java" / "FixedRateLoad.java"
TOPIC = "latency"
PARTITIONS = 16
SHARES = (0.5, 0.8)
PERCENTILES = ("p50", "p99", "p99.9")
COLORS = {"Timesplit": "#4477aa", "Apache Kafka": "#ccbb44"}
SEGMENT_BYTES_MIN = 1 << 20


class Result(NamedTuple):
    records_per_s: float
    latencies_ms: list[float]


def run_load(address: str, rate: int, args: argparse.Namespace) -> Result:
    """Run the clients at this many records per second, or at full speed for 0."""
    numbers = PARTITIONS, rate, args.warm_up, args.seconds
    output = run_client(str(PROGRAM), address, TOPIC, *map(str, numbers))
    records_per_s, *latencies_ms = map(float, output.split())
    return Result(records_per_s, latencies_ms)


def list_offsets(address: str) -> list[tuple[int, int]]:
    """Return the start offset and the end offset of each partition."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": TOPIC})
    offsets = [consumer.get_watermark_offsets(TopicPartition(TOPIC, one), 30) for one in range(PARTITIONS)]
    consumer.close()
    return offsets


def covers_retention(args: argparse.Namespace) -> bool:
    return args.warm_up + args.seconds > CHECK_S


def check_retention(address: str) -> None:
    assert all(start for start, _ in list_offsets(address)), (
        "Retention deleted nothing in a partition. Raise --seconds or lower --retention-mib."
    )


def make_configs(args: argparse.Namespace) -> dict[str, str]:
    return {"retention.bytes": str((args.retention_mib << 20) // PARTITIONS)}


def measure_timesplit(rate: int, args: argparse.Namespace) -> Result:
    with start_cluster(args.rf) as cluster:
        topic = {
            "name": TOPIC,
            "partitions": PARTITIONS,
            "schema": {"device": "string", "value": "double"},
            "configs": make_configs(args) | {"split.bytes": str((args.retention_mib << 20) // 4)},
        }
        cluster.running[0].post_json("/api/v1/topics", topic)
        result = run_load(cluster.kafka, rate, args)
        splits = cluster.running[0].get_json(f"/api/v1/topics/{TOPIC}/splits?sealed=true")["splits"]
        sealed_count = max((sum(split["end_offsets"]) for split in splits), default=0)
        share = sealed_count / sum(end for _, end in list_offsets(cluster.kafka))
        print(f"At {result.records_per_s:,.0f} records/s, Timesplit sealed {share:.0%} of the records.", flush=True)
        # Retention deletes only the records of a stream that are sealed. At the peak rate, sealing may lag.
        if rate and covers_retention(args):
            check_retention(cluster.kafka)
        return result


def measure_kafka(rate: int, args: argparse.Namespace) -> Result:
    intervals = dict.fromkeys(("log.retention.check.interval.ms", "log.initial.task.delay.ms"), f"{CHECK_S * 1e3:.0f}")
    with ApacheKafka(args.rf, properties=intervals) as kafka:
        segment_bytes = max((args.retention_mib << 20) // PARTITIONS, SEGMENT_BYTES_MIN)
        configs = make_configs(args) | {"segment.bytes": str(segment_bytes), "file.delete.delay.ms": "1000"}
        admin = AdminClient(kafka.client)
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, args.rf, config=configs)])[TOPIC].result(30)
        result = run_load(kafka.address, rate, args)
        if rate and covers_retention(args):
            check_retention(kafka.address)
        return result


SYSTEMS: Mapping[str, Callable[[int, argparse.Namespace], Result]] = {
    "Timesplit": measure_timesplit,
    "Apache Kafka": measure_kafka,
}


def measure_latencies(rate: int, args: argparse.Namespace) -> dict[str, list[float]]:
    """Return each system's percentiles, as medians over the rounds."""
    rounds = [
        {name: SYSTEMS[name](rate, args).latencies_ms for name in sorted(SYSTEMS, reverse=bool(number % 2))}
        for number in range(args.rounds)
    ]
    return {name: [*map(statistics.median, zip(*(one[name] for one in rounds), strict=True))] for name in SYSTEMS}


def plot(latencies: Mapping[str, Mapping[str, list[float]]], path: Path) -> None:
    """Draw one panel for each rate."""
    figure = Figure(figsize=(8, 3.2), layout="constrained")
    panels = figure.subplots(1, len(latencies), sharey=True)
    for axes, (title, by_system) in zip(panels, latencies.items(), strict=True):
        for name, values_ms in by_system.items():
            axes.plot(PERCENTILES, values_ms, marker="o", label=name, color=COLORS[name])
        axes.set(title=title, yscale="log")
        axes.spines[["top", "right"]].set_visible(False)
    panels[0].set_ylabel("end-to-end latency, ms")
    panels[0].legend(frameon=False)
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "latency"}):
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


OPTIONS = [
    option("--rf", type=int, default=1, choices=(1, 3), help="the number of nodes and of replicas"),
    option("--rounds", type=int, default=3),
    option("--warm-up", type=float, default=20, help="seconds of each run that are not measured"),
    option("--seconds", type=float, default=60, help="measured seconds of each run"),
    option("--retention-mib", type=int, default=256, help="the size that the topic retains"),
    option("--plot", type=Path, help="the image file to write"),
]


def run(args: argparse.Namespace) -> None:
    peaks = {name: measure(0, args).records_per_s for name, measure in SYSTEMS.items()}
    print("Peak records per second:", ", ".join(f"{name} {peak:,.0f}" for name, peak in peaks.items()))
    latencies = dict[str, dict[str, list[float]]]()
    for share in SHARES:
        rate = int(share * min(peaks.values()))
        title = f"{share:.0%}: {rate:,} records/s"
        latencies[title] = measure_latencies(rate, args)
    print(f"| Rate | System | {' | '.join(f'{one}, ms' for one in PERCENTILES)} |\n|---|---|---|---|---|")
    for title, by_system in latencies.items():
        for name, values_ms in by_system.items():
            print(f"| {title} | {name} | {' | '.join(f'{one:.1f}' for one in values_ms)} |", flush=True)
    if args.plot is not None:
        plot(latencies, args.plot)
    check_target(covers_retention(args), f"runs of more than {CHECK_S:.0f} s, which include retention")
