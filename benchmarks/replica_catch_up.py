"""Catch-up of a replica that missed 10 GB, under load: `python -m benchmarks replica_catch_up [--gb 10]`.

Three nodes run on one machine. The third is killed, and restarts after the others have accepted `--gb`. Records arrive
throughout, at `--rate` or as fast as they are accepted. Once the third node has caught up, it is made the leader of all
partitions, and every record is read from it and checked against its offset.
"""

import argparse
import random
import threading
import time

import httpx
from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

MB = 1_000_000
TOPIC, PARTITIONS, OFFLINE_NODE = "t", 4, 3
RECORD_BYTES, NUMBER_BYTES, POOL = 10_000, 8, 64
# A node that lags by at most this many entries counts as caught up.
BEHIND_ENTRIES = 64
DEADLINE_S = 1_800.0


class Feed:
    """A producer in its own thread. Each record contains its expected offset."""

    def __init__(self, kafka: str, mb_per_s: float) -> None:
        self.sent_bytes = 0
        self._record_s = RECORD_BYTES / MB / mb_per_s if mb_per_s else 0.0
        settings = {"bootstrap.servers": kafka, "enable.idempotence": True, "linger.ms": 20, "log_level": 0}
        self._producer = Producer({**settings, "batch.size": 1_000_000, "queue.buffering.max.kbytes": 65_536})
        self._ends = [0] * PARTITIONS
        self._failed: list[KafkaError] = []
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="feed")
        self._thread.start()

    def close(self) -> list[int]:
        """Stop, wait for all acknowledgements, and return the end offset of each partition."""
        self._is_over.set()
        self._thread.join()
        assert self._producer.flush(120) == 0
        assert not self._failed, self._failed[0]
        return self._ends

    def _run(self) -> None:
        rng = random.Random(1)
        values = [rng.randbytes(RECORD_BYTES // 2) + bytes(RECORD_BYTES // 2 - NUMBER_BYTES) for _ in range(POOL)]
        start, count = time.monotonic(), 0
        while not self._is_over.is_set():
            partition = count % PARTITIONS
            value = self._ends[partition].to_bytes(NUMBER_BYTES, "big") + values[count % POOL]
            try:
                self._producer.produce(TOPIC, value, partition=partition, on_delivery=self._on_delivery)
            except BufferError:
                self._producer.poll(0.01)
                continue
            self._ends[partition] += 1
            count += 1
            self._producer.poll(0)
            if (early_s := start + count * self._record_s - time.monotonic()) > 0:
                self._is_over.wait(early_s)

    def _on_delivery(self, error: KafkaError | None, message: Message) -> None:
        if error is not None:
            self._failed.append(error)
        else:
            self.sent_bytes += len(message)


OPTIONS = [
    option("--gb", type=float, default=10, help="GB to produce while the node is offline"),
    option("--rate", type=float, default=0, help="MB/s; default: as fast as records are accepted"),
]


def run(args: argparse.Namespace) -> None:
    with start_cluster() as cluster:
        first = cluster.nodes[1]
        first.post_json("/api/v1/topics", {"name": TOPIC, "partitions": PARTITIONS, "replication_factor": 3})
        cluster.nodes[OFFLINE_NODE].kill()
        feed = Feed(cluster.kafka, args.rate)
        took_s = until_sent(feed, int(args.gb * 1000) * MB)
        print(f"offline: producing at {feed.sent_bytes / MB / took_s:.0f} MB/s", flush=True)
        before, start = feed.sent_bytes, time.monotonic()
        cluster.start(OFFLINE_NODE)
        ready_s = time.monotonic() - start
        wait_until(lambda: is_caught_up(first), deadline_s=DEADLINE_S, what="the node has caught up")
        catch_up_s = time.monotonic() - start
        rate = (feed.sent_bytes - before) / MB / catch_up_s
        print(
            f"restarted: ready after {ready_s:.1f} s, caught up after {catch_up_s:.0f} s, at {rate:.0f} MB/s of load",
            flush=True,
        )
        ends = feed.close()
        transfer_leadership(first)
        print(f"{read_all(cluster, ends):,} records read from that node, each at its offset")


def until_sent(feed: Feed, size_bytes: int) -> float:
    start = time.monotonic()
    wait_until(lambda: feed.sent_bytes >= size_bytes, deadline_s=DEADLINE_S, what="the records are sent")
    return time.monotonic() - start


def shards(node: NodeProcess) -> list[dict]:
    """Return the data shards, which excludes the catalog."""
    return [one for one in node.get_json("/api/v1/cluster")["shards"] if one["shard_id"]]


def is_caught_up(node: NodeProcess) -> bool:
    """Return whether the restarted node has caught up with the leader of every shard."""
    matches = [
        one["applied"] - member["match"]
        for one in shards(node)
        for member in one["replicas"]
        if member["node_id"] == OFFLINE_NODE
    ]
    return bool(matches) and max(matches) <= BEHIND_ENTRIES


def transfer_leadership(node: NodeProcess) -> None:
    """Make the restarted node the leader of every shard."""
    for one in shards(node):
        path = f"http://{node.http}/api/v1/cluster/shards/{one['shard_id']}"
        httpx.put(path, json={"replicas": [OFFLINE_NODE, 1, 2]}, timeout=60).raise_for_status()
    wait_until(
        lambda: all(one["leader_id"] == OFFLINE_NODE for one in shards(node)),
        deadline_s=DEADLINE_S,
        what="the restarted node leads all shards",
    )


def read_all(cluster: ProcessCluster, ends: list[int]) -> int:
    """Read all records, and assert that each is the one that was acknowledged at its offset."""
    consumer = Consumer({"bootstrap.servers": cluster.kafka, "group.id": "all", "check.crcs": True})
    for partition, end in enumerate(ends):
        consumer.assign([TopicPartition(TOPIC, partition, 0)])
        offset = 0
        while offset < end:
            messages = consumer.consume(min(10_000, end - offset), 60)
            assert messages, f"no record at {partition}:{offset} of {end}"
            for message in messages:
                assert not message.error(), message.error()
                assert message.offset() == offset == int.from_bytes(message.value()[:NUMBER_BYTES], "big")
                offset += 1
    consumer.close()
    return sum(ends)
