"""A thread that keeps a worker in its group and publishes its reports while a step blocks the event loop.

The app's functions and agents stay on the worker's own thread and loop. The watchdog counts their calls to distinguish
a slow step from one that hangs, and stops its heartbeats for the latter, so that a standby can take over.
"""

import asyncio
import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from oscompat.futures import wait_shielded

from ..kafka.agent_writes import AgentWrites
from ..kafka.membership import SESSION_S_MAX, Membership
from ..kafka.status_reporter import DEADLINE_S, LAST_DEADLINE_S, ReportSink, StatusReporter
from ..model.expressions import USER_CALLS
from .progress import STALL_S, Progress
from .status_reports import EVERY_S, build_stall_report

TICK_S: Final = 0.1
RETRY_S: Final = 0.5
STOP_S: Final = 4.0

log = logging.getLogger(__name__)


class Watchdog:
    """Watches one merged stream. Create it on the worker's loop, where it calls `make_report`."""

    def __init__(
        self,
        group: str,
        membership: Membership,
        progress: Progress,
        writes: AgentWrites,
        make_report: Callable[[], bytes | None],
        make_outbox: Callable[[], ReportSink] | None,
    ) -> None:
        """Create a watchdog, which publishes no reports if `make_outbox` is None."""
        self.membership = membership
        self._group = group
        self._progress = progress
        self._writes = writes
        self._make_report = make_report
        self._make_outbox = make_outbox
        self._loop = asyncio.get_running_loop()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), name="cep-watchdog", daemon=True)
        self._is_stopping = self._is_ping_pending = self._is_report_due = self._has_given_up = False
        self._report: bytes | None = None
        self._last_report: bytes | None = None
        self._stall: str | None = None
        self._crash: str | None = None
        self._has_reported_stall = self._has_ended_earlier_stall = False
        self._counts = (0, 0)
        self._progress_s = time.monotonic()

    def start(self) -> None:
        self._thread.start()

    async def stop(self, last_report: bytes | None) -> None:
        if not self._is_stopping:
            self._last_report, self._is_stopping = last_report, True
        await self._join(STOP_S)

    async def stop_after_crash(self, reason: str, empty_report: bytes) -> None:
        """Report the worker as stalled. A node lists only apps that have a status report, so publish one too."""
        if not self._is_stopping:
            self._last_report, self._crash, self._is_stopping = self._report or empty_report, reason, True
        await self._join(STOP_S + DEADLINE_S)

    async def _join(self, timeout_s: float) -> None:
        deadline_s = self._loop.time() + timeout_s
        while self._thread.is_alive() and self._loop.time() < deadline_s:  # noqa: ASYNC110 - the app may occupy the executor
            await asyncio.sleep(TICK_S / 10)

    def refresh_report(self) -> None:
        """Build the report that is published until the worker's loop can build another. Call this on that loop."""
        if self._make_outbox is not None:
            self._is_report_due = False
            try:
                self._report = self._make_report()
            except Exception as error:  # noqa: BLE001 - no error in a report may stop the app
                log.info("%s cannot build its status report: %r", self._group, error)
                self._report = None

    def _answer_ping(self) -> None:
        self._is_ping_pending = False
        if self._is_report_due:
            self.refresh_report()

    # The remaining methods run on the watchdog's thread.

    async def _run(self) -> None:
        reporters = list[StatusReporter]()
        if self._make_outbox is not None:
            reporters = [
                StatusReporter(self._make_outbox(), self._group, lambda: None if self._has_given_up else self._report),
                StatusReporter(self._make_outbox(), f"{self._group}/stall", self._make_stall_report),
            ]
        reports = (one.run(EVERY_S, self._sleep, lambda: self._is_stopping) for one in reporters)
        senders = asyncio.gather(self._send_heartbeats(), *reports, return_exceptions=True)
        while not self._is_stopping and not self._loop.is_closed():
            began_s, began_cpu_s = time.monotonic(), time.process_time()
            await asyncio.sleep(TICK_S)
            self._extend_session(time.monotonic() - began_s, time.process_time() - began_cpu_s)
            self._check(time.monotonic(), is_blocked=self._is_ping_pending)
            if not self._is_ping_pending:
                self._is_ping_pending = True
                with suppress(RuntimeError):  # The loop has just been closed.
                    self._loop.call_soon_threadsafe(self._answer_ping)
        senders.cancel()
        with suppress(asyncio.CancelledError, TimeoutError):
            await asyncio.wait_for(wait_shielded(senders), RETRY_S)
        endings = [self._end_reports(*reporters)] if reporters else []
        await asyncio.gather(self.membership.close(), *endings, return_exceptions=True)

    async def _end_reports(self, status: StatusReporter, stalls: StatusReporter) -> None:
        """Report a crash. After a clean stop, end any stall that an earlier worker has left behind."""
        with suppress(TimeoutError):
            async with asyncio.timeout(DEADLINE_S if self._crash else LAST_DEADLINE_S):
                if self._crash:
                    await status.publish(self._last_report)
                    await stalls.publish(build_stall_report(self._group, self._crash, has_crashed=True))
                elif self._last_report and not self._has_ended_earlier_stall:
                    await stalls.publish(build_stall_report(self._group, None))
        await asyncio.gather(status.end(None if self._crash else self._last_report), stalls.end(None))

    def _extend_session(self, pause_s: float, cpu_s: float) -> None:
        """Extend the session if a call has held the GIL, which stops this thread too, unless the process was idle."""
        timeouts, was_busy = self.membership.timeouts, cpu_s > pause_s / 10 or USER_CALLS.count != self._counts[1]
        if not timeouts.is_session_fixed and pause_s > timeouts.session_s / 2 and was_busy:
            timeouts.session_s = max(timeouts.session_s, min(3 * pause_s, SESSION_S_MAX))
            log.warning(
                "%s could send no heartbeat for %.0f s, probably because a call held the GIL. Its session timeout will"
                " be %.0f s from the next rebalance.",
                self._group,
                pause_s,
                timeouts.session_s,
            )

    def _check(self, now_s: float, *, is_blocked: bool) -> None:
        """Decide whether the worker is making progress, is stalled, or must give up its tasks."""
        progress, timeouts = self._progress, self.membership.timeouts
        last_own, last_calls = self._counts
        self._counts = own, calls = progress.step_count + self._writes.item_count, USER_CALLS.count
        # The calls of any merged stream explain a blocked loop, but not a step of this one that waits.
        if own != last_own or (calls != last_calls if is_blocked else not progress.is_in_step):
            if now_s - self._progress_s >= timeouts.max_poll_s and not timeouts.is_max_poll_fixed:
                timeouts.max_poll_s *= 2  # The call has returned after all, so its repetition gets more time.
            self._progress_s = now_s
            self.membership.renew()
            if is_blocked:
                self._writes.tables.renew()
        idle_s, limit_s, setting = now_s - self._progress_s, timeouts.max_poll_s, "broker_max_poll_interval"
        if self.membership.is_rebalancing and timeouts.rebalance_s and timeouts.rebalance_s < limit_s:
            limit_s, setting = timeouts.rebalance_s, "broker_rebalance_timeout"
        stall = progress.find_stall()
        if progress.task_numbers and idle_s >= min(STALL_S, limit_s):
            cause = (
                "a function or an agent blocks its event loop" if is_blocked else "it waits for an agent or a broker"
            )
            stall = f"The worker has made no progress for {idle_s:.0f} s, because {cause}."
        if stall and not self._stall:
            log.warning("%s is stalled. %s", self._group, stall)
        if idle_s >= limit_s and not self._has_given_up:
            log.warning(
                "%s gives up its tasks after %.0f s without progress. If one call needs that long, raise %s.",
                self._group,
                idle_s,
                setting,
            )
        self._stall, self._has_given_up = stall, idle_s >= limit_s

    async def _send_heartbeats(self) -> None:
        while not self._is_stopping:
            wait_s = self.membership.timeouts.heartbeat_s
            try:
                if not self._has_given_up:
                    await self.membership.send_heartbeat()
            except Exception as error:  # noqa: BLE001 - the consumer reports a broker that fails
                log.debug("%s cannot send a heartbeat: %r", self._group, error)
                await self.membership.close()
                wait_s = RETRY_S
            await asyncio.sleep(wait_s)

    async def _sleep(self, duration_s: float) -> None:
        """Sleep until the next report, and request it shortly before."""
        await asyncio.sleep(max(0, duration_s - 3 * TICK_S))
        self._is_report_due = True
        await asyncio.sleep(3 * TICK_S)

    def _make_stall_report(self) -> bytes | None:
        """Report a stall while it lasts, and its end once. After giving up, leave the reports to the next owner.

        The worker's first progress also ends any stall that an earlier worker has left behind.
        """
        had_reported, self._has_reported_stall = self._has_reported_stall, self._stall is not None
        if not (self._has_ended_earlier_stall or self._progress.is_starting):
            self._has_ended_earlier_stall = True
            return build_stall_report(self._group, self._stall)
        if (had_reported and self._has_given_up) or not (had_reported or self._stall):
            return None
        return build_stall_report(self._group, self._stall)
