"""The capacity of Timesplit and of a warm Apache Kafka, with cheap clients: `python -m benchmarks capacity`.

Real clients saturate a small machine, so a C program replays their requests for the topics, records and consumers of
`mix`. Latency counts from when a record was due until a consumer receives it. The parts are:

- `lockstep`: server CPU per record at 8,000 records per virtual second. Every server receives the same requests.
- `single`: requests of one record. It measures their rate with 64 connections, and their latency with one. Kafka
  then runs again as `kafka-sync`, with `log.flush.interval.messages=1`, so that it also syncs before it responds.
- `java`, `librdkafka`: the highest rate with a p99 of at most 250 ms, to within 10%.
- `dashboards`: the same for `java` on streams with ten SQL queries a second, of which 90% must run. Kafka has plain
  topics and no queries.
- `fixed`: server CPU per record and latency at `--rates`, which suits three nodes on a small machine.
- `waiting`: the rate of a producer, and of an HTTP client, that waits for each response beside `java` at `--rates`.
- `inserts`: server CPU per HTTP request of one row.
- `hold`: one trial of the load of `dashboards` at `--rate` for `--minutes`, with sealing and packing.
- `limit`: the highest rate that such a trial holds. Short trials with smaller splits and logs search to within 10%,
  starting at `--rate`. A full trial then runs at their result, and after each failure at 15% less. With
  `--short-seconds 0`, the first full trial runs at `--rate`.

A trial holds its rate if the p99 is at most 250 ms, 90% of the queries run, and neither backlog grows. The backlogs are
the closed splits that are not sealed yet, and the log that is overdue for packing. The lowest backlog of the trial's
last third may exceed that of its second third by 2% of the records in a third, or by two splits. A trial stops as soon
as it cannot reach its p99 or its share of queries, or a backlog is far too large. Splits are smaller than by default,
because most topics would otherwise not fill one in ten minutes. Ten minutes at 30,000 records/s need 17 GB in TMPDIR.
If `dashboards` comes first, the held rate is also given as a share of that peak. The exit code is 3 if no rate is held.

A single node is pinned to the first core, and the clients and a JVM's compiler threads to the last. CPU includes child
processes, and excludes those threads. The servers take turns. Kafka is started and warmed once, and the others get new
nodes for each part of each run. The exit code is 1 after an error code, a wrong delivery, or a failed query.
A query that times out only counts as not served.

`--deduplicate-ms` adds the server `dedup`, whose topics have that setting, except that of `waiting` and `inserts`. The
goal is 80% of the peak of `timesplit`, and the exit code is 3 below 60%.
"""

import argparse
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from statistics import median

import psutil

from benchmarks.mix.problems import Problems
from benchmarks.mix.trial import Server, is_compiler_thread
from benchmarks.runner.baseline import BASE_OPTION, check_kernel, prepare_baseline
from benchmarks.runner.nodes import start_nodes
from benchmarks.runner.options import option
from benchmarks.runner.results import ROOT, check_target
from benchmarks.systems.apache_kafka import ApacheKafka

from .held_trial import PACKED, SEALED, HeldTrial, make_node_settings
from .limit import MIB, Plan, find_limit
from .parts import PEAK, Parts

DEFAULT_PARTS = ["lockstep", "single", "java", "librdkafka", "dashboards"]
HELD_PARTS = ["hold", "limit"]
HELD, HELD_RATE_DEFAULT = "held records/s", 8_000
SYNCING_KAFKA = "kafka-sync"
DEDUPLICATING, DEDUPLICATING_SHARE_MIN = "dedup", 0.6

OPTIONS = [
    option(
        "--parts",
        nargs="+",
        choices=[*DEFAULT_PARTS, "fixed", "waiting", "inserts", *HELD_PARTS],
        default=DEFAULT_PARTS,
    ),
    option("--servers", nargs="+", choices=("kafka", "timesplit", "base"), default=["kafka", "timesplit"]),
    BASE_OPTION,
    option("--deduplicate-ms", type=int, default=0, help="also measure Timesplit with this deduplicate.ms"),
    option("--nodes", type=int, choices=(1, 3), default=1, help="the number of nodes and of replicas"),
    option("--runs", type=int, default=3, help="repetitions of every part except hold and limit"),
    option("--topics", type=int, default=50),
    option("--warmup", type=float, default=3, help="seconds of warm-up for Timesplit"),
    option("--kafka-warmup", type=float, default=80, help="seconds"),
    option("--lockstep-seconds", type=float, default=1.5, help="virtual duration of lockstep"),
    option("--peak-from", type=int, default=8_000, help="the first rate of a server's first search"),
    option("--step-seconds", type=float, default=3, help="duration of single, and of each rate of a search"),
    option("--rates", type=int, nargs="+", default=[1_000, 8_000], help="records per second of fixed and waiting"),
    option("--seconds", type=float, default=5, help="duration of each of these rates"),
    option("--rate", type=int, help="records per second of hold, and the first of limit (default: half of the peak)"),
    option("--minutes", type=float, default=10, help="duration of a full trial"),
    option("--short-seconds", type=float, default=45, help="duration of a short trial"),
    option("--attempts", type=int, default=3, help="the most full trials of limit"),
    option("--split-mib", type=int, default=32, help="split.bytes in a full trial"),
    option("--log-mib", type=int, default=256, help="log_keep_bytes in a full trial"),
]


@contextmanager
def pin_to_cores(server: Server) -> Iterator[None]:
    """Separate a single node from this thread. New threads and processes inherit their parent's core."""
    cores = os.sched_getaffinity(0)
    if len(server.pids) == 1:
        parent = psutil.Process(server.pids[0])
        for _ in range(2):  # The second pass finds the threads that started during the first.
            for process in (parent, *parent.children(recursive=True)):
                with suppress(OSError, psutil.NoSuchProcess):
                    for thread in process.threads():
                        os.sched_setaffinity(thread.id, {max(cores) if is_compiler_thread(thread.id) else min(cores)})
        os.sched_setaffinity(0, {max(cores)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)


class Comparison:
    """Runs one server at a time, and keeps the value of each run by part, measurement and server."""

    def __init__(self, args: argparse.Namespace) -> None:
        self._args, self.problems = args, Problems()
        self._values = defaultdict[tuple[str, str], dict[str, list[float]]](dict)
        self._sources = {
            one: prepare_baseline(args.base) if one == "base" else ROOT for one in args.servers if one != "kafka"
        }
        if args.deduplicate_ms:
            self._sources[DEDUPLICATING] = ROOT
        for source in self._sources.values():
            check_kernel(source)

    @contextmanager
    def start_kafka(self) -> Iterator[Callable[[str, int], None]]:
        """Yield the function that measures a part on a warm broker, which is idle between its turns."""
        if "kafka" not in self._args.servers:
            yield lambda *_: None
            return
        with ApacheKafka(self._args.nodes) as kafka:
            server = Server("kafka", kafka.address, kafka.pids)
            parts = Parts(server, self._args, self.problems, has_dashboards=False)
            with pin_to_cores(server):
                parts.warm_up(self._args.kafka_warmup)

            def run_part(part: str, number: int) -> None:
                with self.problems.catch("aborted"), pin_to_cores(server):
                    self._measure(server.name, parts, part, number)
                    if part == "single":
                        with kafka.sync_each_record(parts.workload.topics[0]):
                            parts.run_load("single", 64, self._args.step_seconds)  # This compiles the code of the sync.
                            self._measure(SYNCING_KAFKA, parts, part, number)

            yield run_part
            for process in kafka.processes:
                process.kill()  # An orderly shutdown would sync every partition.

    def run_timesplit(self, part: str, number: int) -> None:
        for name in self._sources:
            with self.problems.catch("aborted"), self._start(name, has_dashboards=part == "dashboards") as (_, parts):
                self._measure(name, parts, part, number)

    def hold_rates(self, part: str) -> None:
        args = self._args
        for name in self._sources:
            peak = median(self._get_runs("dashboards", PEAK, name))
            first_rate = args.rate or int(peak / 2) or HELD_RATE_DEFAULT
            plan = Plan(first_rate, 60 * args.minutes, args.split_mib * MIB, args.log_mib * MIB)
            short_seconds, attempt_count = (args.short_seconds, args.attempts) if part == "limit" else (0, 1)
            with self.problems.catch("aborted"):
                rate = find_limit(partial(self._run_trial, name, part, plan), plan, short_seconds, attempt_count)
                self._record(name, part, {HELD: rate})
                if peak:
                    self._record(name, part, {"held rate over the peak with dashboards": rate / peak})

    def _run_trial(self, name: str, part: str, full: Plan, plan: Plan) -> bool:
        """Return whether new nodes hold the rate. Only the measurements of a successful full trial are kept."""
        print(f"{name}, {part}, {plan.rate:,}/s for {plan.seconds:g} s", flush=True)
        os.sync()
        with self._start(name, has_dashboards=True, plan=plan) as (server, parts):
            failure, measurements = HeldTrial(server, parts, plan).run()
        is_result = failure is None and plan == full._replace(rate=plan.rate)
        if is_result:
            self._record(name, part, measurements)
            if not (measurements[SEALED] and measurements[PACKED]):
                self.problems.report(part, "The trial has sealed or packed nothing. Raise --rate or --minutes.")
        elif measurements:
            print(f"  {'; '.join(f'{label}: {_format(value)}' for label, value in measurements.items())}")
        print(f"  {plan.rate:,}/s is {'held' if failure is None else f'not held: {failure}'}.", flush=True)
        return failure is None

    @contextmanager
    def _start(self, name: str, *, has_dashboards: bool, plan: Plan | None = None) -> Iterator[tuple[Server, Parts]]:
        """Yield new nodes that are pinned and warm."""
        settings = make_node_settings(plan) if plan else {}
        with start_nodes(self._args.nodes, source=self._sources[name], **settings) as nodes:
            server = Server(name, ",".join(one.kafka for one in nodes), [one.pid for one in nodes], nodes)
            parts = Parts(
                server,
                self._args,
                self.problems,
                has_dashboards=has_dashboards,
                deduplicate_ms=self._args.deduplicate_ms if name == DEDUPLICATING else 0,
                split_bytes=plan.split_bytes if plan else None,
            )
            with pin_to_cores(server):
                parts.warm_up(self._args.warmup)
                yield server, parts

    def _measure(self, server: str, parts: Parts, part: str, number: int) -> None:
        print(f"{server}, {part}, run {number}", flush=True)
        os.sync()  # Earlier records would otherwise be written back during this part.
        self._record(server, part, parts.measure(part, self._get_runs(part, PEAK, server)[-1]))

    def _record(self, server: str, part: str, measurements: dict[str, float]) -> None:
        for name, value in measurements.items():
            self._values[part, name].setdefault(server, []).append(value)
            print(f"  {name}: {_format(value)}", flush=True)

    def _get_runs(self, part: str, name: str, server: str) -> list[float]:
        return self._values.get((part, name), {}).get(server, [0])

    def print_medians(self) -> None:
        print("\nMedians, with the runs in parentheses")
        for (part, name), servers in self._values.items():
            print(f"{part}: {name}")
            for server, runs in servers.items():
                line = f"  {server:10}{_format(median(runs)):>9} ({'; '.join(map(_format, runs))})"
                others = ("kafka", "timesplit") if server == DEDUPLICATING else ("kafka", SYNCING_KAFKA, "base")
                for other in others:
                    if server not in {"kafka", other} and (baseline := median(self._get_runs(part, name, other))):
                        line += f", {median(runs) / baseline:.2f}x {other}"
                print(line)

    def check_held_rates(self) -> None:
        for part in HELD_PARTS:
            for server, rates in self._values.get((part, HELD), {}).items():
                check_target(all(rates), f"a rate that {server} holds")

    def check_deduplicating_peaks(self) -> None:
        for (part, name), servers in self._values.items():
            if name == PEAK and {"timesplit", DEDUPLICATING} <= servers.keys():
                is_met = median(servers[DEDUPLICATING]) >= DEDUPLICATING_SHARE_MIN * median(servers["timesplit"])
                check_target(is_met, f"{DEDUPLICATING_SHARE_MIN:.0%} of the peak of {part} with deduplicate.ms")


def _format(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def run(args: argparse.Namespace) -> None:
    print(f"nodes: {args.nodes}, load average: {os.getloadavg()[0]:.1f}", flush=True)
    comparison = Comparison(args)
    with comparison.start_kafka() as run_kafka:
        for part in args.parts:
            if part in HELD_PARTS:
                comparison.hold_rates(part)
                continue
            for number in range(1, args.runs + 1):
                run_kafka(part, number)
                comparison.run_timesplit(part, number)
    comparison.print_medians()
    print(f"Problems: {comparison.problems}")
    if comparison.problems.counts:
        sys.exit(1)
    comparison.check_held_rates()
    comparison.check_deduplicating_peaks()
