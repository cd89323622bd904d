"""The measurements of one kind of client on one server."""

import itertools
import math
import time
from collections.abc import Sequence
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from benchmarks.runner.meters import cpu_s_by_pid
from tests.support.server_process import NodeProcess

from .backlog import LEAD_S, compute_recovery_s, schedule_pause
from .clients import JavaClients, LibrdkafkaClients, Step
from .dashboards import PANELS, RANGE_MS, format_source, run_sql
from .peak import find_peak_rate
from .problems import Problems
from .workload import Workload

CLIENTS = {"librdkafka": LibrdkafkaClients, "java": JavaClients}
P99_MAX_MS = 250


def is_compiler_thread(thread_id: int) -> bool:
    return Path(f"/proc/{thread_id}/comm").read_text().startswith(("C1 Compiler", "C2 Compiler"))


class Server(NamedTuple):
    """A running cluster. Kafka has no `nodes`."""

    name: str
    address: str
    pids: Sequence[int]
    nodes: Sequence[NodeProcess] = ()

    def read_compiler_s(self) -> float:
        total_s = 0.0
        for pid in self.pids:
            for thread in psutil.Process(pid).threads():
                with suppress(OSError):  # The thread has just exited.
                    if is_compiler_thread(thread.id):
                        total_s += thread.user_time + thread.system_time
        return total_s

    def read_cpu_s(self) -> float:
        return cpu_s_by_pid(self.pids) - self.read_compiler_s()


class Results:
    """Prints results as they come. Kafka's come first, and are the base of the ratios."""

    def __init__(self) -> None:
        self.lines = list[str]()
        self._baselines = dict[tuple[str, str], float]()

    def add(self, server: Server, client: str, values: dict[str, float], note: str = "") -> None:
        """`values` maps format strings to measurements."""
        cells = list[str]()
        for text, value in values.items():
            baseline = self._baselines.get((client, text))
            cells.append(text.format(value) + (f" ({value / baseline:.2f}x Kafka)" if baseline else ""))
            if not server.nodes:
                self._baselines[client, text] = value
        self.lines.append(f"{server.name}, {client}: {', '.join(cells)}{note}")
        print(self.lines[-1], flush=True)


class Trial:
    """Connected clients, and the steps that they run."""

    def __init__(self, server: Server, client: str, workload: Workload, problems: Problems, results: Results) -> None:
        print(f"{server.name}, {client}", flush=True)
        self._server, self._client, self._workload = server, client, workload
        self._problems, self._results = problems, results
        self._clients = CLIENTS[client](server.address, workload, problems)
        self._nodes = itertools.cycle(server.nodes)
        self._queries_ms = list[float]()
        self._sent_count = 0

    def close(self) -> None:
        self._clients.close()

    def refresh(self, panel: str, topic: str) -> None:
        start_ms = time.time() * 1000
        try:
            run_sql(next(self._nodes), PANELS[panel].format(format_source(topic, int(start_ms) - RANGE_MS)))
        except (OSError, HTTPException) as error:
            self._problems.report("query", f"{panel} of {topic}: {error}")
        else:
            self._queries_ms.append(time.time() * 1000 - start_ms)

    def _read_meters_s(self) -> tuple[float, ...]:
        clients_s = sum(psutil.Process(self._clients.pid).cpu_times()[:2])
        return time.monotonic(), self._server.read_cpu_s(), self._server.read_compiler_s(), clients_s

    def run_step(self, label: str, rate: int, seconds: float) -> tuple[Step, float, str]:
        """Return the step, the server's CPU microseconds per record, and a note if the clients limited the rate."""
        self._queries_ms.clear()
        before = self._read_meters_s()
        step = self._clients.run_step(rate, seconds)
        wall_s, server_s, compiler_s, clients_s = (b - a for a, b in zip(before, self._read_meters_s(), strict=True))
        self._sent_count += int(rate * seconds)
        line = (
            f"  {label:7} {rate:7,}/s: delivered {step.throughput:,.0f}/s, p50 {step.p50_ms:.0f} ms,"
            f" p99 {step.p99_ms:.0f} ms, send lag {step.send_lag_ms:.0f} ms;"
            f" cores: server {server_s / wall_s:.2f}, clients {clients_s / wall_s:.2f}"
        )
        if compiler_s:
            line += f", JIT {compiler_s / wall_s:.2f}"
        if self._queries_ms:
            line += f"; {len(self._queries_ms) / wall_s:.1f} queries/s, p50 {median(self._queries_ms):.0f} ms"
        print(line, flush=True)
        if step.missing:
            raise TimeoutError(f"{step.missing:,} deliveries are missing at {rate:,} records/s.")
        limit = ""
        # Producers buffer seconds of records, so a late sender lacks CPU and does not wait for the server.
        if step.send_lag_ms > max(step.p99_ms, P99_MAX_MS) / 3:
            limit = "; the load generator fell behind"
        elif server_s + compiler_s + clients_s > 0.85 * wall_s * psutil.cpu_count():
            limit = f"; all cores were busy, and the load generator took {clients_s / wall_s:.1f} of them"
        return step, 1e6 * server_s / (rate * seconds), limit

    def measure_fixed(self, rate: int, seconds: float) -> None:
        step, cpu_us, _ = self.run_step("fixed", rate, seconds)
        values = {"CPU {:.0f} us/record": cpu_us, "p50 {:.1f} ms": step.p50_ms, "p99 {:.1f} ms": step.p99_ms}
        queries = f" and {len(self._queries_ms)} queries" if self._queries_ms else ""
        self._results.add(self._server, self._client, values, f" with {rate:,} records/s{queries}")

    def measure_peak(self, first_rate: int, seconds: float) -> None:
        limits = dict[int, str]()

        def is_sustained(rate: int) -> bool:
            step, _, limits[rate] = self.run_step("search", rate, seconds)
            return step.p99_ms < P99_MAX_MS

        peak = find_peak_rate(is_sustained, first_rate)
        limit = limits[min((rate for rate in limits if rate > peak), default=peak)]
        self._results.add(self._server, self._client, {"peak {:,.0f} records/s": peak}, limit)
        if peak:
            step, _, limit = self.run_step("twice", 2 * peak, seconds)
            values = {"{:,.0f} records/s at twice the peak": step.throughput}
            note = f", {step.throughput / peak:.0%} of the peak{limit}"
            self._results.add(self._server, self._client, values, note)

    def measure_backlog(self, rate: int, pause_s: float, recovery_s: float) -> None:
        with schedule_pause(self._server.pids[0], pause_s):
            step, _, _ = self.run_step("backlog", rate, LEAD_S + pause_s + recovery_s)
        drained_s, normal_s = compute_recovery_s(step.slowest_ms, LEAD_S + pause_s, P99_MAX_MS)
        values = {"backlog drained in {:.1f} s": drained_s, "normal latency in {:.1f} s": normal_s}
        self._results.add(self._server, self._client, values, f" after a pause of {pause_s:g} s at {rate:,} records/s")
        if math.isinf(normal_s):
            self._problems.report(
                "backlog", f"Latency was not normal within {recovery_s:g} s. Raise --recovery-seconds."
            )

    def check_event_count(self) -> None:
        count = sum(run_sql(next(self._nodes), f"SELECT count(*) FROM {one}")[0][0] for one in self._workload.topics)
        if count != self._sent_count:
            self._problems.report("query", f"The streams have {count:,} events instead of {self._sent_count:,}.")
