"""Runs the tiers of CI side by side, and prints the CPU time of each beside its budget (decision 0172).

A machine's speed varies, also during a run. CPU time is therefore counted in *loops*, multiples of the mean CPU time
of a calibration loop that runs every few seconds. Only a failed check fails the run, and a time never does.
"""

import ctypes
import os
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor, wait
from contextlib import suppress
from statistics import mean
from typing import NamedTuple

import psutil


class Tier(NamedTuple):
    name: str
    command: str
    budget_loops: int


# The tiers fill each other's waits, so a further test process would only add its imports and its idle nodes.
TESTERS = f"TESTERS={min(os.process_cpu_count(), 12)}"
TIERS = (
    Tier("lint", "make --no-print-directory --keep-going style", budget_loops=300),
    Tier("types", "make --no-print-directory test-types", budget_loops=9_500),
    Tier("core", f"make --no-print-directory {TESTERS} core-suite", budget_loops=40_700),
    Tier("system", f"make --no-print-directory {TESTERS} system-suite", budget_loops=30_800),
    Tier("wheel", "make --no-print-directory test-wheel", budget_loops=2_900),
)
CALIBRATION_INTERVAL_S = 5
PR_SET_CHILD_SUBREAPER = 36


class TierResult(NamedTuple):
    has_passed: bool
    cpu_s: float


def measure_loop_s() -> float:
    """Run the calibration loop. All budgets depend on it, so do not change it."""
    start_s = time.process_time()
    lists = {}
    for number in range(150_000):
        lists[str(number % 5000)] = [number, number * 2]
    return time.process_time() - start_s


def run_tier(command: str) -> TierResult:
    """Run a command, and measure all its descendants. This process adopts the orphans, so it must run nothing else."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    process = subprocess.Popen(command, shell=True)
    ended_pid = None
    while ended_pid != process.pid:
        ended_pid, status = os.wait()
    process.returncode = os.waitstatus_to_exitcode(status)
    times = os.times()
    cpu_s = times.children_user + times.children_system
    for orphan in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            cpu_s += sum(orphan.cpu_times()[:4])
    return TierResult(process.returncode == 0, cpu_s)


def format_row(name: str, result: TierResult, loop_s: float, budget_loops: int) -> str:
    loops = result.cpu_s / loop_s
    outcome = "ok" if result.has_passed else "FAILED"
    remark = "  over budget" if loops > budget_loops else ""
    return f"{name:8}{outcome:8}{result.cpu_s:8.0f}{loops:10,.0f}{budget_loops:10,}{loops / budget_loops:8.0%}{remark}"


def main(tiers: tuple[Tier, ...]) -> int:
    with ProcessPoolExecutor(len(tiers), max_tasks_per_child=1) as processes:
        futures = [processes.submit(run_tier, tier.command) for tier in tiers]
        samples_s = [measure_loop_s()]
        while wait(futures, CALIBRATION_INTERVAL_S).not_done:
            samples_s.append(measure_loop_s())
    results = [future.result() for future in futures]
    total = TierResult(all(result.has_passed for result in results), sum(result.cpu_s for result in results))
    loop_s = mean(samples_s)
    print(f"\nThe calibration loop took {1000 * loop_s:.1f} ms on average. The budgets are in tests/ci.py.")
    print(f"{'tier':8}{'result':8}{'CPU s':>8}{'loops':>10}{'budget':>10}{'used':>8}")
    for tier, result in zip(tiers, results, strict=True):
        print(format_row(tier.name, result, loop_s, tier.budget_loops))
    print(format_row("total", total, loop_s, sum(tier.budget_loops for tier in tiers)))
    return 0 if total.has_passed else 1


if __name__ == "__main__":
    sys.exit(main(TIERS))
