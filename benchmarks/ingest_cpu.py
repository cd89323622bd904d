"""CPU per event of ingest and sealing: `python -m benchmarks.ingest_cpu [--base CHECKOUT] [--split-mib 32]`.

A librdkafka producer sends small JSON values with keys to a topic with four partitions and three declared attributes.
One event in twenty is out of order. "ingest" lasts until every event can be queried, and "seal" until every event is in
a run. Both count the node and its child processes. With `--split-mib`, earlier splits are sealed during the ingest, so
only the total is comparable. `--base` names an older checkout, which runs with the same Python interpreter.
"""

import argparse
import json
import random
import tempfile
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer

from benchmarks.sealing_rate import DEADLINE_S, SCHEMA, TOPIC, cpu_seconds, read_counts
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess, node_of_checkout

FIRST_MS, STEP_MS, DELAY_MS = 1_767_600_000_000, 10, 505
ROW_COUNT = 20_011
SPLIT_BYTES_MAX = 2**31 - 1


class IngestCost(NamedTuple):
    """The costs per event."""

    ingest_us: float
    seal_us: float
    run_bytes: float


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--base", type=Path, help="an older checkout to compare with")
    parser.add_argument("--events", type=int, default=5_000_000)
    parser.add_argument("--split-mib", type=int, help="size at which splits are cut (default: a single split)")
    args = parser.parse_args()
    sides = {"this": Path(__file__).parents[1], **({"base": args.base.absolute()} if args.base else {})}
    print(f"{'':8}{'ingest':>12}{'seal':>12}{'total':>12}{'runs':>15}")
    for name, checkout in sides.items():
        with tempfile.TemporaryDirectory() as folder:
            node = node_of_checkout(Path(folder) / "data", checkout).start()
            try:
                cost = measure(node, args.events, args.split_mib << 20 if args.split_mib else SPLIT_BYTES_MAX)
            finally:
                node.kill()
        print(
            f"{name:8}{cost.ingest_us:9.2f} us{cost.seal_us:9.2f} us{cost.ingest_us + cost.seal_us:9.2f} us"
            f"{cost.run_bytes:9.2f} bytes",
            flush=True,
        )


def measure(node: NodeProcess, count: int, split_bytes: int) -> IngestCost:
    topic = {"name": TOPIC, "partitions": 4, "schema": SCHEMA, "aggregates": ["price", "qty"]}
    node.post_json("/api/v1/topics", {**topic, "configs": {"split.bytes": str(split_bytes)}})
    start_s = cpu_seconds(node.pid)
    produce(node.kafka, count)
    assert node.get_json(f"/api/v1/topics/{TOPIC}/aggregate?agg=count")["rows"][0]["count"] == count
    ingested_s = cpu_seconds(node.pid)
    node.post_json(f"/api/v1/topics/{TOPIC}/splits/seal", {})
    wait_until(lambda: read_counts(node).sealed_count == count, deadline_s=DEADLINE_S, what="all events are sealed")
    sealed_s = cpu_seconds(node.pid)
    run_bytes = sum(path.stat().st_size for path in node.data.rglob("*.parquet"))
    return IngestCost((ingested_s - start_s) / count * 1e6, (sealed_s - ingested_s) / count * 1e6, run_bytes / count)


def produce(address: str, count: int) -> None:
    rng = random.Random(5)
    rows = [(f"S{rng.randrange(100)}", rng.randint(1, 40_000) / 4, rng.randint(1, 500)) for _ in range(ROW_COUNT)]
    records = [(key, json.dumps({"symbol": key, "price": price, "qty": qty}).encode()) for key, price, qty in rows]
    batching = {"linger.ms": 20, "batch.size": 1_000_000, "queue.buffering.max.messages": 2_000_000}
    producer = Producer({"bootstrap.servers": address, "acks": "all", **batching})
    for number in range(count):
        key, value = records[number % ROW_COUNT]
        timestamp_ms = FIRST_MS + number * STEP_MS - (DELAY_MS if number % 20 == 19 else 0)
        while True:
            try:
                producer.produce(TOPIC, value, key, timestamp=timestamp_ms)
                break
            except BufferError:
                producer.poll(0.05)
    assert producer.flush(DEADLINE_S) == 0


if __name__ == "__main__":
    main()
