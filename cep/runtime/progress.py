"""The progress of a worker's tasks. The runner records it, and the watchdog reads it from another thread."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

STALL_S: Final = 60.0
ATTEMPTS_MAX: Final = 3


@dataclass(slots=True)
class _Attempts:
    """How often a task has started from one commit. A start counts only if the previous one had lost work."""

    committed_ms: int
    count: int = 1
    has_uncommitted_work: bool = False


class Progress:
    """Detects a worker that repeats a step, or that has been unable to run its steps for `STALL_S`.

    `is_starting` holds until each task has committed new work, or has still committed `STALL_S` after its start, as an
    idle task does. Until then, the worker may yet fail in the same way as the one before it.
    """

    def __init__(self) -> None:
        self.step_count = 0
        self.is_in_step = False
        self.is_starting = True
        self.task_numbers: tuple[int, ...] = ()
        self._starts_s: dict[int, float] = {}  # Of the tasks that have made no progress yet.
        self._attempts: dict[int, _Attempts] = {}
        self._obstacles: dict[str, tuple[float, str | None]] = {}  # By subject, with a reason once they have lasted.

    def record_start(self, committed_ms: Mapping[int, int], now_s: float) -> None:
        """Record the tasks that the worker now runs, and the time up to which each has committed its rows."""
        for number, ms in committed_ms.items():
            last = self._attempts.get(number)
            is_same = last is not None and last.committed_ms == ms
            self._attempts[number] = _Attempts(ms, last.count + last.has_uncommitted_work if last and is_same else 1)
        self.task_numbers = tuple(committed_ms)
        self._starts_s = dict.fromkeys(committed_ms, now_s)

    def record_standby(self) -> None:
        self.task_numbers = ()
        self._obstacles.clear()

    def record_work(self, number: int, emitted_ms: int) -> None:
        attempts = self._attempts[number]
        attempts.has_uncommitted_work = emitted_ms > attempts.committed_ms

    def record_commit(self, number: int, emitted_ms: int, now_s: float) -> None:
        self.remove_obstacle("error")
        if has_advanced := emitted_ms > self._attempts[number].committed_ms:
            self._attempts[number] = _Attempts(emitted_ms)
        if number in self._starts_s and (has_advanced or now_s - self._starts_s[number] >= STALL_S):
            del self._starts_s[number]
            self.is_starting = self.is_starting and bool(self._starts_s)

    def add_obstacle(self, subject: str, text: str, now_s: float) -> None:
        """Record a failed attempt to get past an obstacle."""
        since_s, _ = self._obstacles.get(subject, (now_s, None))
        self._obstacles[subject] = since_s, text if now_s - since_s >= STALL_S else None

    def remove_obstacle(self, subject: str) -> None:
        self._obstacles.pop(subject, None)

    def find_stall(self) -> str | None:
        """Return the reason why the worker is stalled, if it is."""
        count = max((self._attempts[number].count for number in self.task_numbers), default=0)
        if count >= ATTEMPTS_MAX:
            return f"The worker has started from the same commit {count} times. Its log says why the step is repeated."
        return next((text for _, text in self._obstacles.copy().values() if text), None)
