"""The load of a shared cluster, on Timesplit and on a warm Apache Kafka: `python -m benchmarks mix`.

Ten producers write keyed JSON records of 500 B to 50 topics of 6 partitions, and three groups of two members tail all
of them. Clients keep their default settings. Kafka has plain topics. Timesplit has `plain` topics, `streams`, or
streams with `dashboards`, which send ten SQL queries a second. The parts are:

- `fixed`: server CPU per record and end-to-end latency at `--rate`.
- `peak`: the highest rate with a p99 under 250 ms, to within 20%, and the throughput when twice that rate is offered.
- `backlog`: the first node is paused with SIGSTOP while Java clients continue at `--rate`. The results are the seconds
  from its resumption until all earlier records have arrived, and until latency stays within 250 ms for 3 s.
- `idle`: the cores for 500 streams and 200 librdkafka consumers of 60 partitions each, without traffic.

CPU includes child processes, and excludes a JVM's compiler threads. Ratios are Timesplit's value over Kafka's. The exit
code is 1 unless every group received every record once and in order, and every query succeeded.
"""

import argparse
import itertools
import os
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext

from benchmarks.runner.nodes import start_nodes
from benchmarks.runner.options import option
from benchmarks.systems.apache_kafka import ApacheKafka

from .dashboards import QUERIES_PER_S, refresh_panels
from .idle import measure_idle_cores
from .problems import Problems
from .trial import CLIENTS, Results, Server, Trial
from .workload import STREAM, Workload, create_topics, delete_topics

MODES = ("plain", "streams", "dashboards")


class Benchmark:
    """Runs one server at a time, so that they do not compete for the machine."""

    def __init__(self, args: argparse.Namespace) -> None:
        self._args = args
        self.problems, self.results = Problems(), Results()
        self._clients = [one for one in args.clients if {"fixed", "peak"} & {*args.parts} or self._has_backlog(one)]

    def _has_backlog(self, client: str) -> bool:
        return "backlog" in self._args.parts and client == "java"

    def run_kafka(self) -> None:
        args = self._args
        # The files of deleted topics would otherwise be removed a minute later, during a measurement.
        with ApacheKafka(args.nodes, properties={"log.segment.delete.delay.ms": "1000"}) as kafka:
            server = Server("Kafka", kafka.address, kafka.pids)
            for client in self._clients:
                with self.problems.catch("aborted"):
                    self._run_kafka_trial(server, client)
            if "idle" in args.parts:
                self._run_idle(server, {})
            for process in kafka.processes:
                process.kill()  # An orderly shutdown would sync every partition.

    def _run_kafka_trial(self, server: Server, client: str) -> None:
        args, workload = self._args, Workload(client, self._args.topics)
        create_topics(server.address, workload, {})
        with closing(Trial(server, client, workload, self.problems, self.results)) as trial:
            for _ in range(3 if client == self._clients[0] else 1):
                trial.run_step("warm-up", args.rate, args.kafka_warmup / 3)
            # The search comes first because it warms the JVM further.
            if "peak" in args.parts:
                trial.measure_peak(args.peak_from, args.step_seconds)
                os.sync()
            if "fixed" in args.parts:
                trial.measure_fixed(args.rate, args.seconds)
            if self._has_backlog(client):
                trial.measure_backlog(args.rate, args.pause_seconds, args.recovery_seconds)
        delete_topics(server.address, workload)

    def run_timesplit(self) -> None:
        args = self._args
        for client, mode in itertools.product(self._clients, MODES):
            has_fixed = "fixed" in args.parts and mode in args.modes
            has_peak = "peak" in args.parts and mode in (args.peak_modes or args.modes)
            if has_fixed or has_peak or (self._has_backlog(client) and mode in args.modes):
                with self.problems.catch("aborted"), self._start_timesplit(mode) as server:
                    self._run_timesplit_trial(server, client, mode, has_fixed=has_fixed, has_peak=has_peak)
        if "idle" in args.parts:
            with self._start_timesplit("streams") as server:
                self._run_idle(server, STREAM)

    def _run_timesplit_trial(self, server: Server, client: str, mode: str, *, has_fixed: bool, has_peak: bool) -> None:
        args, workload = self._args, Workload(client, self._args.topics)
        create_topics(server.address, workload, {} if mode == "plain" else STREAM)
        with closing(Trial(server, client, workload, self.problems, self.results)) as trial:
            with refresh_panels(workload, trial.refresh, QUERIES_PER_S) if mode == "dashboards" else nullcontext():
                trial.run_step("warm-up", args.rate, args.warmup)
                if has_fixed:
                    trial.measure_fixed(args.rate, args.seconds)
                if self._has_backlog(client) and mode in args.modes:
                    trial.measure_backlog(args.rate, args.pause_seconds, args.recovery_seconds)
                if has_peak:
                    trial.measure_peak(args.peak_from, args.step_seconds)
            if mode != "plain":
                trial.check_event_count()

    def _run_idle(self, server: Server, configs: dict[str, str]) -> None:
        args, workload = self._args, Workload("idle", self._args.idle_topics, period=1)
        with self.problems.catch("aborted"):
            create_topics(server.address, workload, configs)
            cores = measure_idle_cores(server.address, workload, args.idle_consumers, args.seconds, server.read_cpu_s)
            note = f" for {args.idle_topics} topics and {args.idle_consumers} idle consumers"
            self.results.add(server, "librdkafka", {"{:.3f} cores": cores}, note)

    @contextmanager
    def _start_timesplit(self, mode: str) -> Iterator[Server]:
        with start_nodes(self._args.nodes) as nodes:
            yield Server(f"Timesplit {mode}", ",".join(one.kafka for one in nodes), [one.pid for one in nodes], nodes)


OPTIONS = [
    option("--parts", nargs="+", choices=("fixed", "peak", "backlog", "idle"), default=["fixed"]),
    option("--servers", nargs="+", choices=("kafka", "timesplit"), default=["kafka", "timesplit"]),
    option("--clients", nargs="+", choices=CLIENTS, default=[*CLIENTS]),
    option("--modes", nargs="+", choices=MODES, default=["plain", "dashboards"]),
    option("--peak-modes", nargs="+", choices=MODES, help="other modes for the peak"),
    option("--nodes", type=int, choices=(1, 3), default=1, help="the number of nodes and of replicas"),
    option("--topics", type=int, default=50),
    option("--rate", type=int, default=1_000, help="records per second"),
    option("--seconds", type=float, default=15, help="duration of a fixed or idle measurement"),
    option("--warmup", type=float, default=25, help="seconds of warm-up for Timesplit"),
    option("--kafka-warmup", type=float, default=150, help="seconds; the second client adds a third"),
    option("--peak-from", type=int, default=2_000, help="the first rate of the search"),
    option("--step-seconds", type=float, default=3, help="duration of each rate of the search"),
    option("--pause-seconds", type=float, default=30, help="duration of the pause that causes the backlog"),
    option("--recovery-seconds", type=float, default=60, help="duration of the traffic after that pause"),
    option("--idle-topics", type=int, default=500),
    option("--idle-consumers", type=int, default=200),
]


def run(args: argparse.Namespace) -> None:
    if "backlog" in args.parts and "java" not in args.clients:
        sys.exit("The part backlog needs the Java clients. Add java to --clients.")
    start_s = time.monotonic()
    print(f"nodes: {args.nodes}, load average: {os.getloadavg()[0]:.1f}", flush=True)
    benchmark = Benchmark(args)
    if "kafka" in args.servers:
        benchmark.run_kafka()
    if "timesplit" in args.servers:
        benchmark.run_timesplit()
    print(f"\nResults after {time.monotonic() - start_s:.0f} s", *benchmark.results.lines, sep="\n")
    print(f"Problems: {benchmark.problems}")
    sys.exit(bool(benchmark.problems.counts))
