"""Delays the irreversible effects of a wall clock that has jumped ahead: final results and expiry.

A node alone cannot distinguish a wrong clock from a long downtime. After a jump, it therefore continues from the
earlier time for a while, in which NTP or an operator can correct the clock. The delay grows with the jump, and ends
when other nodes confirm the time. Timestamps are never affected, so a right clock costs only the delay.

The file `clock` has the time of the previous run, so that a jump across a restart is detected. It is only a hint.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import anyio.to_thread

from raft.tasks import TaskSet, start_periodic

from .cluster_clock import ClusterClock
from .state_files import save_state

FILE_NAME: Final = "clock"
SAVE_S: Final = 3_600.0
JUMP_MS_MIN: Final = 86_400_000
# Watermarks wait for one second per hour of the jump, up to a limit. Nobody waits for expiry, so it waits longer.
JUMP_PER_DOUBT: Final = 3_600
DOUBT_MS_MAX: Final = 300_000
EXPIRY_FACTOR: Final = 12


class _Doubt(NamedTuple):
    """The offset of the wall clock before a jump, and the monotonic times until which it applies."""

    offset_ms: int
    watermark_until_ms: int
    expiry_until_ms: int


class ClockGuard(ClusterClock):
    """Adds the clocks for watermarks and expiry. An *offset* is the wall clock minus the event loop's clock.

    With `shares_clock`, other nodes run on this machine, so their reports confirm nothing.
    """

    def __init__(self, now_ms: Callable[[], int], folder: str, *, shares_clock: bool, logger: logging.Logger) -> None:
        self.jump_ms_min = JUMP_MS_MIN
        super().__init__(now_ms)
        self._path = Path(folder, FILE_NAME)
        self._shares_clock = shares_clock
        self._logger = logger
        self._offset_ms: int | None = None
        self._saved_ms = 0
        self._doubt: _Doubt | None = None
        self._tasks = TaskSet()

    async def load(self) -> None:
        with suppress(OSError, ValueError):
            # A power failure may leave only the first digits, so the line must be complete.
            content = await anyio.to_thread.run_sync(self._path.read_bytes)
            self._saved_ms = int(content[: content.index(b"\n")])
            self._offset_ms = self._saved_ms - _read_monotonic_ms()

    def start(self) -> None:
        """Begin to save the time. Call this last: a start that finds no quorum is repeated, and must see the jump."""
        self._tasks.add(start_periodic("clock file", self._save))

    async def close(self) -> None:
        await self._tasks.close()

    @property
    def is_before_last_run(self) -> bool:
        """Whether the clock is behind the time of the previous run, as on a device without a battery."""
        return self.local_ms < self._saved_ms

    def read_watermark_ms(self) -> int:
        """Return the time that limits watermarks."""
        if (doubt := self._update()) is not None and (now_ms := _read_monotonic_ms()) < doubt.watermark_until_ms:
            return now_ms + doubt.offset_ms
        return self.read_majority_ms()

    def read_expiry_ms(self) -> int:
        """Return the time by which data expires."""
        doubt = self._update()
        return self() if doubt is None else min(self(), _read_monotonic_ms() + doubt.offset_ms)

    def release_watermarks(self, reason: str) -> bool:
        """Let watermarks follow the clock now, and return whether they were waiting."""
        if (doubt := self._update()) is None or _read_monotonic_ms() >= doubt.watermark_until_ms:
            return False
        self._doubt = doubt._replace(watermark_until_ms=_read_monotonic_ms())
        self._logger.warning("%s, so watermarks follow the clock although it has jumped ahead.", reason)
        return True

    def _update(self) -> _Doubt | None:
        now_ms = _read_monotonic_ms()
        before_ms, self._offset_ms = self._offset_ms, self.local_ms - now_ms
        if before_ms is None:
            return None
        # A device without a battery starts in the past, and its return to the time of its last run is no jump.
        before_ms = max(before_ms, self._saved_ms - now_ms)
        if (jump_ms := self._offset_ms - before_ms) > self.jump_ms_min:
            delay_ms = min(jump_ms // JUMP_PER_DOUBT, DOUBT_MS_MAX)
            self._doubt = _Doubt(before_ms, now_ms + delay_ms, now_ms + EXPIRY_FACTOR * delay_ms)
            self._logger.warning(
                "The clock is %d hours past the last time that this node saw. If that is wrong, correct the clock now:"
                " final results wait for at most %d s, and retention for %d s.",
                jump_ms // 3_600_000,
                delay_ms // 1_000,
                EXPIRY_FACTOR * delay_ms // 1_000,
            )
        if (doubt := self._doubt) is not None and (
            now_ms >= doubt.expiry_until_ms
            or self._offset_ms - doubt.offset_ms <= self.jump_ms_min
            or (not self._shares_clock and self.is_confirmed)
        ):
            self._doubt = None
        return self._doubt

    async def _save(self) -> float:
        self._update()
        try:
            await save_state(_replace, self._path, self.local_ms)
        except OSError as error:
            self._logger.info("Cannot save the time in %s: %s", self._path, error)
        return SAVE_S


def _replace(path: Path, now_ms: int) -> None:
    temporary = path.with_suffix(".tmp")
    temporary.write_text(f"{now_ms}\n")
    temporary.replace(path)


def _read_monotonic_ms() -> int:
    return int(asyncio.get_running_loop().time() * 1000)
