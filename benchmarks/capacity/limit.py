"""The rules by which a node holds a rate with all background work, and the search for the highest such rate."""

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple, Self

from benchmarks.mix.dashboards import QUERIES_PER_S
from benchmarks.mix.peak import find_peak_rate
from benchmarks.mix.trial import P99_MAX_MS
from benchmarks.mix.workload import VALUE_BYTES

MIB = 1 << 20
PRECISION, QUERY_SHARE_MIN, SLOW_SHARE_MAX = 1.1, 0.9, 0.01
WINDOW_S_MAX, WINDOW_COUNT_MIN = 10, 15
# A backlog may grow by this share of the records that arrive meanwhile, or by this many splits, whichever is more.
GROWTH_SHARE_MAX, GROWTH_SPLITS_MAX = 0.02, 2
# A backlog of this share of all records of a trial ends it. It must also exceed this multiple of `log_keep_bytes`,
# because packing gets a higher priority only when a log is long, and may then still keep up.
BACKLOG_SHARE_MAX, BACKLOG_LOGS_MAX = 0.15, 6
NEXT_FULL_SHARE = 0.85


class Plan(NamedTuple):
    """The parameters of a trial."""

    rate: int
    seconds: float
    split_bytes: int
    log_keep_bytes: int

    @property
    def size_bytes(self) -> float:
        return self.rate * self.seconds * VALUE_BYTES

    @property
    def window_s(self) -> float:
        return self.seconds / max(WINDOW_COUNT_MIN, math.ceil(self.seconds / WINDOW_S_MAX))

    def shorten(self, seconds: float) -> Self:
        """Return a plan with smaller splits and logs, so that sealing and packing begin within seconds."""
        return self._replace(
            seconds=seconds,
            split_bytes=max(MIB, self.split_bytes // 4),
            log_keep_bytes=max(4 * MIB, self.log_keep_bytes // 8),
        )


class Window(NamedTuple):
    """The slow records and served queries of a few seconds, and the backlogs and the memory at their end."""

    slow_count: float
    query_count: int
    sealing_bytes: float
    packing_bytes: float
    memory_mib: float


def find_certain_failure(plan: Plan, windows: Sequence[Window]) -> str | None:
    """Return why a trial need not continue after these windows."""
    if sum(window.slow_count for window in windows) > SLOW_SHARE_MAX * plan.rate * plan.seconds:
        return f"the p99 is above {P99_MAX_MS} ms"
    missed_count = sum(QUERIES_PER_S * plan.window_s - window.query_count for window in windows)
    if missed_count > (1 - QUERY_SHARE_MIN) * QUERIES_PER_S * plan.seconds:
        return f"less than {QUERY_SHARE_MIN:.0%} of the queries are served"
    for job, backlogs in list_backlogs(windows).items():
        if backlogs[-1] > max(BACKLOG_SHARE_MAX * plan.size_bytes, BACKLOG_LOGS_MAX * plan.log_keep_bytes):
            return f"{backlogs[-1] / MIB:,.0f} MiB are waiting for {job}"
    return None


def find_growing_backlog(plan: Plan, windows: Sequence[Window]) -> str | None:
    """Return why a job has not kept up during a complete trial."""
    allowed_bytes = max(GROWTH_SHARE_MAX * plan.size_bytes / 3, GROWTH_SPLITS_MAX * plan.split_bytes)
    for job, backlogs in list_backlogs(windows).items():
        growth_bytes = compute_growth(backlogs)
        if growth_bytes > allowed_bytes:
            return f"the backlog of {job} grew by {growth_bytes / MIB:,.0f} MiB"
    return None


def list_backlogs(windows: Sequence[Window]) -> dict[str, list[float]]:
    return {
        "sealing": [window.sealing_bytes for window in windows],
        "packing": [window.packing_bytes for window in windows],
    }


def compute_growth(backlogs: Sequence[float]) -> float:
    """Compare the lowest backlogs of the last two thirds. Jobs come in bursts, so the highest ones show no trend."""
    third = len(backlogs) // 3
    return min(backlogs[-third:]) - min(backlogs[-2 * third : -third])


def find_limit(is_held: Callable[[Plan], bool], full: Plan, short_seconds: float, attempt_count: int) -> int:
    """Return the first rate that a full trial holds, or 0. Short trials, if they have a duration, choose the start."""
    rate = full.rate
    if short_seconds:
        short = full.shorten(short_seconds)
        rate = find_peak_rate(
            lambda tried: is_held(short._replace(rate=tried)), rate, precision=PRECISION, stride=PRECISION
        )
        if not rate:
            return 0
    for _ in range(attempt_count):
        if is_held(full._replace(rate=rate)):
            return rate
        rate = int(NEXT_FULL_SHARE * rate)
    return 0
