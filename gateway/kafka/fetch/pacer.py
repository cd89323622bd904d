"""The interval between the responses to a caught-up consumer, which grows with the load of the event loop.

A tailing consumer fetches again at once, so without an interval the fetches would take all spare CPU, however cheap
each of them is.
"""

from collections.abc import Callable
from typing import Final

from sharding.runtime.loop_load import LoopLoad

INTERVAL_US_MAX: Final = 35_000
"""This is less than a round of commits at the same load, so that consumers are already waiting when a round ends."""
GATHER_US_MAX: Final = 6_000


class FetchPacer:
    def __init__(self, now_us: Callable[[], int], busy_us: Callable[[], int]) -> None:
        self.now_us = now_us
        self._load = LoopLoad(busy_us)
        self._load.measure_pressure(now_us())

    def compute_delay_us(self, responded_us: int) -> float:
        """Return how long to hold the request of a consumer whose last response was sent at `responded_us`."""
        now_us = self.now_us()
        return max(0, responded_us + min(1, self._load.measure_pressure(now_us)) * INTERVAL_US_MAX - now_us)

    def compute_gather_us(self) -> float:
        """Return how long a paced request waits after a commit, for the other shards' commits of that round."""
        return min(1, self._load.measure_pressure(self.now_us())) * GATHER_US_MAX
