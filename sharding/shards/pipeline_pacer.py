"""Commits the small batches of pipelining clients together.

A client with a backlog keeps a fixed number of requests in flight, and sends one for each response. Once these requests
are staggered they stay so, and nearly each one gets a commit of its own. A *probe* holds all commits briefly. If the
arrivals stop meanwhile, their number is the clients' *depth*. Each following round then ends as soon as that many
batches have arrived, which is when the clients can send no more.

Clients that do not wait for responses fail the probe, and clients that the rounds slow down end them. Each such failure
doubles the pause before the next probe.
"""

import asyncio
from collections.abc import Callable
from typing import Final

# A probe follows a window with this many arrivals, if this share of them found their shard busy.
WINDOW_S: Final = 0.25
ARRIVALS_MIN: Final = 40
OVERLAP_MIN: Final = 0.25
PROBE_S: Final = 0.02
DEPTH_MIN: Final = 3
ROUND_S_MAX: Final = 0.005
# Rounds continue for this long, and only while the throughput is at least this share of that before the probe.
PACED_S: Final = 5.0
THROUGHPUT_MIN: Final = 0.8
PAUSE_S_MAX: Final = 60.0


class PipelinePacer:
    """`_depth` is None while nothing is held, and 0 during a probe. The counts are those since `_started_s`."""

    def __init__(self) -> None:
        self._held: dict[Callable[[], None], None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._depth: int | None = None
        self._started_s = self._check_s = self._arrived_s = self._probe_s = self._unpaced_rate = 0.0
        self._pause_s = WINDOW_S
        self._arrival_count = self._overlap_count = self._round_count = 0
        self._has_timed_out = False

    def count_arrivals(self, propose: Callable[[], None], count: int, overlap_count: int) -> None:
        """Count queued batches, of which `overlap_count` found other commands of their shard uncommitted."""
        loop = asyncio.get_running_loop()
        self._arrived_s = now_s = loop.time()
        if now_s >= self._check_s:
            self._check(now_s)
        self._arrival_count += count
        self._overlap_count += overlap_count
        if self._depth is None:
            return
        self._round_count += count
        self._held[propose] = None
        if 0 < self._depth <= self._round_count:
            self._has_timed_out = False
            self._release()
        elif self._timer is None:
            self._timer = loop.call_later(ROUND_S_MAX if self._depth else PROBE_S, self._time_out)

    def is_holding(self, propose: Callable[[], None]) -> bool:
        """Return whether `propose` will be called at the end of the current round."""
        return propose in self._held

    def _check(self, now_s: float) -> None:
        self._check_s = now_s + WINDOW_S
        elapsed_s = max(now_s - self._started_s, WINDOW_S)
        rate = self._arrival_count / elapsed_s
        if self._depth is None:
            is_busy = rate >= ARRIVALS_MIN / WINDOW_S and self._overlap_count >= OVERLAP_MIN * self._arrival_count
            self._unpaced_rate = rate
            self._start_period(now_s, 0 if is_busy and now_s >= self._probe_s else None)
        elif rate < THROUGHPUT_MIN * self._unpaced_rate:
            self._pause(now_s)
        elif elapsed_s >= PACED_S:
            self._pause_s = WINDOW_S
            self._start_period(now_s, None)

    def _time_out(self) -> None:
        now_s = asyncio.get_running_loop().time()
        is_probe = self._depth == 0
        # A single short round may only mean that a client was descheduled.
        if is_probe or self._has_timed_out:
            if self._round_count < DEPTH_MIN or (is_probe and now_s - self._arrived_s < PROBE_S / 3):
                self._pause(now_s)
            elif is_probe:
                self._start_period(now_s, self._round_count)
            else:
                self._depth = self._round_count
        self._has_timed_out = not is_probe
        self._release()

    def _pause(self, now_s: float) -> None:
        self._probe_s, self._pause_s = now_s + self._pause_s, min(2 * self._pause_s, PAUSE_S_MAX)
        self._start_period(now_s, None)

    def _start_period(self, now_s: float, depth: int | None) -> None:
        self._depth, self._started_s, self._check_s = depth, now_s, now_s + WINDOW_S
        self._arrival_count = self._overlap_count = 0
        self._release()

    def _release(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        held, self._held, self._timer, self._round_count = self._held, {}, None, 0
        for propose in held:
            propose()
