"""Speed, CPU, delay and memory of the mirror, beside MirrorMaker 2: `python -m benchmarks mirror`.

Both programs copy from the same Apache Kafka broker to a new node. `tests/programs/install_mirror.sh` installs
MirrorMaker, which runs with one task per core and with its default producer, unless `--property` tunes it.

- backlog: Kafka's Java producer first writes 1,000 B records to 12 partitions, in its default batches of 16 KB. The
  time runs from the first copied record to the last, so it omits the start of the program. The peak resident memory is
  read after a quarter and at the end.
- follow: a producer spreads 500 B records over topics of 6 partitions. After a warm-up, the CPU of the program and of
  the node is measured without a consumer. A consumer of the node then measures the delay since each record was
  produced.
"""

import argparse
import os
import random
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import numpy as np
from confluent_kafka import Consumer, Producer, TopicPartition

import timesplit
from benchmarks.runner.meters import cpu_s_by_pid, own_memory_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target, number, table
from benchmarks.systems.apache_kafka import SERVER_JVM, ApacheKafka, run_client
from tests.clients.kafka_tools import jars
from tests.programs.java_programs import write_properties
from tests.support.real_mirror import DEADLINE_S, MirrorCommand, ReferenceClient, run_in_background, wait_for_copy
from tests.support.server_process import NodeProcess

PROGRAMS = ("timesplit", "mirror-maker")
BACKLOG_VALUE_BYTES = 1_000

OPTIONS = [
    option("--parts", nargs="+", choices=("backlog", "follow"), default=["backlog", "follow"]),
    option("--programs", nargs="+", choices=PROGRAMS, default=PROGRAMS),
    option("--gb", type=float, default=2.0, help="size of the backlog"),
    option("--topics", type=int, default=50, help="number of followed topics"),
    option("--rate", type=int, default=1_000, help="records per second in the followed topics"),
    option("--streams", action="store_true", help="give the followed copies a schema"),
    option("--warmup", type=float, default=60.0, help="seconds for MirrorMaker, and a quarter for Timesplit"),
    option("--seconds", type=float, default=15.0, help="duration of the measurements of CPU and of delay"),
    option("--property", nargs="+", default=[], help="for MirrorMaker, such as target.producer.batch.size=500000"),
]


class RunningCopy(NamedTuple):
    pid: int
    node: NodeProcess
    target: ReferenceClient

    def read_cpu_s(self) -> np.ndarray:
        """Return the CPU seconds of the program and of the node."""
        return np.array([cpu_s_by_pid([self.pid]), cpu_s_by_pid([self.node.pid])])


def run(args: argparse.Namespace) -> None:
    results: dict[str, dict[str, float]] = {program: {} for program in args.programs}
    with ApacheKafka() as kafka:
        for part in args.parts:
            if part == "backlog":
                write_backlog(kafka, int(args.gb * 1e9 / BACKLOG_VALUE_BYTES))
            for program in args.programs:
                metrics = (measure_backlog if part == "backlog" else measure_following)(program, kafka, args)
                print(program, *(f"{name}: {number(value)}" for name, value in metrics.items()), sep="; ", flush=True)
                results[program] |= metrics
        kafka.kill(1)
    if len(results) == len(PROGRAMS):
        compare(*(results[program] for program in PROGRAMS))


def compare(ours: dict[str, float], theirs: dict[str, float]) -> None:
    rows = [[name, *map(number, (value, theirs[name], value / theirs[name]))] for name, value in ours.items()]
    print(table(["", "Timesplit", "MirrorMaker", "ratio"], rows))
    if "MB/s" in ours:
        check_target(ours["MB/s"] >= 2 * theirs["MB/s"], "twice MirrorMaker's MB/s")
        check_target(ours["peak MiB"] <= 200, "200 MiB")
    if "cores" in ours:
        check_target(ours["cores"] <= theirs["cores"] / 2, "half of the CPU with MirrorMaker")
        check_target(ours["delay p99, ms"] <= 1_000, "a p99 of one second")


@contextmanager
def start_copy(program: str, kafka: ApacheKafka, pattern: str, args: argparse.Namespace) -> Iterator[RunningCopy]:
    with start_node() as node:
        log = node.data.parent / "mirror.log"
        if program == "timesplit":
            context = MirrorCommand(kafka.address, "--topics", pattern, "--http", node.http).follow(log)
        else:
            context = run_in_background(configure_mirror_maker(kafka, node, pattern, args.property), log)
        with context as process:
            yield RunningCopy(process.pid, node, ReferenceClient({"bootstrap.servers": node.kafka}))


def configure_mirror_maker(kafka: ApacheKafka, node: NodeProcess, pattern: str, overrides: list[str]) -> list[str]:
    """Write MirrorMaker's properties, and return its command."""
    classes = Path(os.environ.get("TIMESPLIT_MIRROR_JARS") or jars().with_name("kafka-mirror"))
    assert classes.is_dir(), "MirrorMaker is missing: run tests/programs/install_mirror.sh"
    internal = "checkpoints.topic heartbeats.topic offset-syncs.topic config.storage offset.storage status.storage"
    properties = {
        "clusters": "source, target",
        "source.bootstrap.servers": kafka.address,
        "target.bootstrap.servers": node.kafka,
        "source->target.enabled": "true",
        "topics": pattern,
        "tasks.max": len(os.sched_getaffinity(0)),
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "source.consumer.isolation.level": "read_committed",
        "offset-syncs.topic.location": "target",
        "emit.heartbeats.enabled": "false",
        "sync.group.offsets.enabled": "true",
        "sync.topic.acls.enabled": "false",
        "replication.factor": 1,
        **{f"{name}.replication.factor": 1 for name in internal.split()},
        **dict(one.split("=", 1) for one in overrides),
    }
    config = write_properties(node.data.parent / "mirror.properties", properties)
    return ["java", *SERVER_JVM, "-cp", f"{classes}/*", "org.apache.kafka.connect.mirror.MirrorMaker", str(config)]


def write_backlog(kafka: ApacheKafka, count: int) -> None:
    ReferenceClient(kafka.client).create({"backlog": 12})
    rng = random.Random(1)
    with tempfile.NamedTemporaryFile("w") as values:
        values.write("\n".join(rng.randbytes(BACKLOG_VALUE_BYTES // 2).hex() for _ in range(10_000)))
        values.flush()
        load = f"--bootstrap-server {kafka.address} --topic backlog --num-records {count} --throughput -1"
        run_client("org.apache.kafka.tools.ProducerPerformance", *load.split(), "--payload-file", values.name)
    os.sync()  # Otherwise the first program would share the disk with Kafka's dirty pages.


def measure_backlog(program: str, kafka: ApacheKafka, args: argparse.Namespace) -> dict[str, float]:
    ends = ReferenceClient(kafka.client).list_offsets("backlog")
    with start_copy(program, kafka, "backlog", args) as copy:

        def wait_for(count: float) -> int:
            deadline = time.monotonic() + DEADLINE_S * (1 + 5 * args.gb)
            while (copied := sum(copy.target.list_offsets("backlog").values())) < count:
                assert time.monotonic() < deadline, f"Only {copied} records were copied."
                time.sleep(0.1)
            return copied

        total = sum(ends.values())
        gb = (total - wait_for(1)) * BACKLOG_VALUE_BYTES / 1e9
        assert gb, "The backlog is too small to be timed. Raise --gb."
        start_s, start_cpu_s = time.perf_counter(), copy.read_cpu_s()
        wait_for(total / 4)
        early_mib = own_memory_mib(copy.pid, "VmHWM")
        wait_for(total)
        took_s, (program_s, node_s) = time.perf_counter() - start_s, copy.read_cpu_s() - start_cpu_s
        assert copy.target.list_offsets("backlog") == ends
        return {
            "MB/s": 1_000 * gb / took_s,
            "program's CPU s/GB": program_s / gb,
            "node's CPU s/GB": node_s / gb,
            "peak MiB after a quarter": early_mib,
            "peak MiB": own_memory_mib(copy.pid, "VmHWM"),
        }


def measure_following(program: str, kafka: ApacheKafka, args: argparse.Namespace) -> dict[str, float]:
    source, topics = ReferenceClient(kafka.client), [f"{program}-{index}" for index in range(args.topics)]
    source.create(dict.fromkeys(topics, 6))
    producer, partitions = source.open_producer(enable_idempotence=True), source.list_partitions(*topics)
    # This also warms up the broker, which would otherwise delay the records of the first program.
    produce(producer, partitions, args.rate, args.warmup / 10)
    with start_copy(program, kafka, f"{program}-.*", args) as copy, ThreadPoolExecutor() as threads:
        wait_for_copy(source, copy.target, *topics)
        with timesplit.connect(copy.node.http) as database:
            for topic in topics if args.streams else ():
                database.alter_topic(topic, schema={"n": "long"})
        produce(producer, partitions, args.rate, args.warmup / (4 if program == "timesplit" else 1))
        wait_for_copy(source, copy.target, *topics)
        start_s, start_cpu_s = time.perf_counter(), copy.read_cpu_s()
        produce(producer, partitions, args.rate, args.seconds)
        cores = (copy.read_cpu_s() - start_cpu_s) / (time.perf_counter() - start_s)
        wait_for_copy(source, copy.target, *topics)
        with copy.target.open_consumer() as consumer:
            consumer.assign([TopicPartition(*one, end) for one, end in source.list_offsets(*topics).items()])
            assert len(consumer.consume(len(partitions), DEADLINE_S)) == len(partitions)  # Each reports its end.
            writer = threads.submit(produce, producer, partitions, args.rate, args.seconds)
            delays_ms = receive(consumer, int(args.rate * args.seconds))
            writer.result()
        assert copy.target.list_offsets(*topics) == source.list_offsets(*topics)
    return {
        "cores": sum(cores),
        "program's cores": cores[0],
        "node's cores": cores[1],
        **{f"delay p{rank}, ms": np.percentile(delays_ms, rank) for rank in (50, 99)},
    }


def produce(producer: Producer, partitions: list[tuple[str, int]], rate: int, seconds: float) -> None:
    rng, start_s = random.Random(1), time.perf_counter()
    for n in range(int(rate * seconds)):
        if (ahead_s := start_s + n / rate - time.perf_counter()) > 0.005:
            time.sleep(ahead_s)
            producer.poll(0)
        topic, partition = rng.choice(partitions)
        producer.produce(topic, f'{{"n":{n},"text":"{rng.randbytes(240).hex()}"}}', partition=partition)
    assert producer.flush(DEADLINE_S) == 0


def receive(consumer: Consumer, count: int) -> list[float]:
    """Return the delay of each record in ms, and check that each arrives once."""
    delays_ms: dict[bytes, float] = {}
    while len(delays_ms) < count:
        message = consumer.poll(DEADLINE_S)
        assert message is not None, f"Only {len(delays_ms)} of {count} records arrived."
        if not message.error():
            assert message.value() not in delays_ms, f"Offset {message.offset()} repeats a record."
            delays_ms[message.value()] = time.time() * 1_000 - message.timestamp()[1]
    return list(delays_ms.values())
