"""Metric sample types, the event loop delay probe, and text logging.

Each layer counts in plain integers on its own objects. They are read on a scrape of /metrics (see `prometheus`), so
that no hot path depends on a metrics library.
"""

import logging
import sys
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

import anyio

from gateway.audit import AUDIT_LOGGER
from sharding.runtime.histogram import LatencyHistogram

PROBE_EVERY_S = 0.05
SLOW_CALLBACK_MS = 20.0
_CONTROLS: Final = {code: ascii(chr(code))[1:-1] for code in (*range(32), *range(127, 160)) if code != ord("\t")}


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricSample:
    """One value of a gauge or, if `is_counter` is set, of a monotonic counter."""

    name: str
    help: str
    value: float
    is_counter: bool = False
    labels: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True, slots=True, kw_only=True)
class HistogramSample:
    """A histogram of durations, cumulative since the node started."""

    name: str
    help: str
    durations: LatencyHistogram
    labels: Mapping[str, str] = field(default_factory=dict[str, str])


class LoopProbe:
    """Measures how late the event loop wakes a sleeping task.

    The longest delays reveal callbacks that block the loop. The mean shows the node's headroom: a node fills its core
    long before its peak, and then absorbs further load in longer iterations (`sharding.shards.commit_rounds`).
    """

    def __init__(self) -> None:
        self.worst_ms = 0.0
        self.slow_count = 0
        self.delays = LatencyHistogram()

    async def run(self) -> None:
        while True:
            started = time.perf_counter()
            await anyio.sleep(PROBE_EVERY_S)
            late_ms = (time.perf_counter() - started - PROBE_EVERY_S) * 1000
            self.worst_ms = max(self.worst_ms, late_ms)
            self.slow_count += late_ms > SLOW_CALLBACK_MS
            # The loop rounds its timers to milliseconds, so one can also be early.
            self.delays.add(max(0, round(late_ms * 1e6)))

    def collect(self) -> Iterable[MetricSample | HistogramSample]:
        yield HistogramSample(
            name="loop_wait_duration_seconds",
            help="Time that ready work waits for the event loop.",
            durations=self.delays,
        )
        worst_s = self.worst_ms / 1_000
        yield MetricSample(name="loop_delay_max_seconds", help="Longest delay of the event loop.", value=worst_s)
        yield MetricSample(
            name="loop_late",
            help="Event loop wake-ups that were more than 20 ms late.",
            value=self.slow_count,
            is_counter=True,
        )


class TextFormatter(logging.Formatter):
    """Escapes control characters, so that client input cannot forge log lines or control a terminal."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - the library's name
        record.message = record.message.rstrip("\n").translate(_CONTROLS)
        return super().formatMessage(record)


def log_to_stderr(level: int = logging.INFO, node_id: int | None = None) -> None:
    """Send text logs to standard error. A `node_id` is added to each line, for nodes that share one log."""
    node = "" if node_id is None else f"[node {node_id}] "
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(TextFormatter(f"%(asctime)s %(levelname)s %(name)s {node}%(message)s"))
    logging.basicConfig(level=level, handlers=[handler], force=True)
    # Programs parse the audit log, so each line is one JSON object without a prefix.
    audit = logging.StreamHandler(sys.stderr)
    audit.setFormatter(logging.Formatter("%(message)s"))
    audit_logger = logging.getLogger(AUDIT_LOGGER)
    audit_logger.handlers, audit_logger.propagate = [audit], False
    # Audit records are logged regardless of the level of parent loggers.
    audit_logger.setLevel(logging.INFO)
    # uvicorn logs its own starts and stops, which the node's messages already cover.
    logging.getLogger("uvicorn.error").setLevel(logging.WARNING)
