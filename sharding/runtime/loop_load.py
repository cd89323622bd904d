"""The recent load of the event loop, from which commits and fetches are paced."""

from collections.abc import Callable
from typing import Final

SAMPLE_US: Final = 100_000
SMOOTHING_US: Final = 300_000
# The loads, as shares of the loop's time, between which the pressure rises from 0 to 1, and then to 2.
BUSY: Final = 0.15, 0.3
VERY_BUSY: Final = 0.3, 0.55


class LoopLoad:
    """`busy_us` returns the time that the loop has not spent waiting for events. It is read only on demand."""

    def __init__(self, busy_us: Callable[[], int]) -> None:
        self._busy_us = busy_us
        self._sample: tuple[float, int] | None = None
        self._load = self._pressure = 0.0

    def measure_pressure(self, now_us: float) -> float:
        """Return 0 for a loop that is nearly idle, 1 for a busy one and 2 for a very busy one, or a value between."""
        if self._sample is None:
            self._sample = now_us, self._busy_us()
        elif (elapsed_us := now_us - self._sample[0]) >= SAMPLE_US:
            busy_us = self._busy_us()
            self._load += ((busy_us - self._sample[1]) / elapsed_us - self._load) * min(1, elapsed_us / SMOOTHING_US)
            self._sample = now_us, busy_us
            self._pressure = sum(min(1, max(0, self._load - low) / (high - low)) for low, high in (BUSY, VERY_BUSY))
        return self._pressure
