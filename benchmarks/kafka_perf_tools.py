"""Throughput by Apache Kafka's own performance tools: `python -m benchmarks kafka_perf_tools [--rf 3]`.

`kafka-producer-perf-test` writes to a new topic at full speed, and `kafka-consumer-perf-test` reads it back. Timesplit
and Kafka alternate, and the first round only warms them up. A ratio is the median over the rounds of Timesplit's rate
divided by Kafka's. The consumer's rate leaves out the time that it takes to join its group.
"""

import argparse
import os
import re
import statistics
import tempfile
import uuid
from typing import NamedTuple

from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.systems.apache_kafka import ApacheKafka, run_client

ROWS = ((1_000, "all"), (100, "all"), (1_000, "1"))
# The default of 16 KiB would measure the client, which then sends five small requests per round trip.
BATCH_BYTES = 256 << 10
VALUE_COUNT = 1_000


class Rates(NamedTuple):
    produce_mb_s: float
    consume_mb_s: float


def read_produce_rate(output: str, count: int) -> float:
    """Return the records per second of the producer tool's summary, which must cover all records."""
    found = re.search(rf"^{count} records sent, ([\d.]+) records/sec.*99\.9th", output, re.MULTILINE)
    assert found is not None, f"The producer did not send {count} records:\n{output[-2000:]}"
    return float(found[1])


def read_consume_rate(output: str, count: int) -> float:
    """Return the records per second of the consumer tool's table, which must cover all records."""
    lines = output.strip().splitlines()
    row = dict(zip(lines[0].split(", "), lines[-1].split(", "), strict=True))
    assert int(row["data.consumed.in.nMsg"]) == count, f"The consumer did not read {count} records:\n{output[-2000:]}"
    return float(row["fetch.nMsg.sec"])


def measure(address: str, size: int, acks: str, args: argparse.Namespace) -> Rates:
    topic, count = f"perf-{uuid.uuid4().hex[:8]}", args.mb * 1_000_000 // size // (1 if size > 500 else 4)
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(topic, args.partitions, args.rf)])[topic].result(30)
    common = "--bootstrap-server", address, "--topic", topic, "--num-records", str(count)
    settings = "--command-property", f"acks={acks}", "linger.ms=5", f"batch.size={args.batch_bytes}"
    # With `--record-size`, the tool spends most of its time on generating a random value for each record.
    with tempfile.NamedTemporaryFile("w") as values:
        values.write("\n".join(os.urandom(size // 2).hex() for _ in range(VALUE_COUNT)))
        values.flush()
        load = "--payload-file", values.name, "--throughput", "-1"
        produced = run_client("org.apache.kafka.tools.ProducerPerformance", *common, *load, *settings)
    consumed = run_client("org.apache.kafka.tools.ConsumerPerformance", *common, "--timeout", "60000")
    admin.delete_topics([topic])[topic].result(30)
    return Rates(read_produce_rate(produced, count) * size / 1e6, read_consume_rate(consumed, count) * size / 1e6)


def compare(ours: str, theirs: str, size: int, acks: str, args: argparse.Namespace) -> str:
    """Return one row of the table."""
    rounds = [
        {one: measure(one, size, acks, args) for one in ((ours, theirs) if number % 2 else (theirs, ours))}
        for number in range(args.rounds + 1)
    ][1:]
    cells = [f"{size} B `acks={acks}`"]
    for field in range(len(Rates._fields)):
        ratios = [one[ours][field] / one[theirs][field] for one in rounds]
        mine, other = (statistics.median(one[side][field] for one in rounds) for side in (ours, theirs))
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        cells.append(f"{statistics.median(ratios):.2f} ({spread}; medians {mine:.0f} and {other:.0f} MB/s)")
    return f"| {' | '.join(cells)} |"


OPTIONS = [
    option("--rf", type=int, default=1, choices=(1, 3), help="the number of nodes and of replicas"),
    option("--partitions", type=int, default=1),
    option("--rounds", type=int, default=3),
    option("--mb", type=int, default=600, help="size of each run; a quarter of it for small records"),
    option("--batch-bytes", type=int, default=BATCH_BYTES, help="the producer's batch.size"),
]


def run(args: argparse.Namespace) -> None:
    with start_cluster(args.rf) as ours, ApacheKafka(args.rf) as kafka:
        print("| Records | Produce | Consume |\n|---|---|---|")
        for size, acks in ROWS:
            print(compare(ours.kafka, kafka.address, size, acks, args), flush=True)
