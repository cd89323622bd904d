"""One memory budget for several caches, divided by weighted max-min fairness.

A cache may use whatever the others leave. When they compete, each keeps at least its weight's share, so a consumer of
old records cannot displace all columns of queries, nor a scan all footers.
"""

from collections.abc import Callable
from threading import Lock
from typing import Final, Protocol
from weakref import ref

# The capacities are adjusted whenever this share of the budget has been added, and so much is kept free.
STEP_SHARE: Final = 1 / 64


class BudgetMember(Protocol):
    """A cache that reports the bytes of each new entry to `on_added`, while it holds no lock."""

    configured_bytes_max: int
    on_added: Callable[[int], None] | None

    @property
    def size_bytes(self) -> int: ...
    def resize(self, share: float) -> None: ...


class SharedBudget:
    """Sets the capacities of its caches, up to their configured sizes. It is thread-safe."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._weights: dict[BudgetMember, int] = {}
        self._added_bytes = 0
        self._lock = Lock()

    @property
    def size_bytes(self) -> int:
        return sum(cache.size_bytes for cache in self._weights)

    def add(self, cache: BudgetMember, weight: int = 1) -> None:
        # A reference cycle would keep the entries of a discarded cache in memory until the next collection.
        find_budget = ref(self)
        cache.on_added = lambda size: None if (budget := find_budget()) is None else budget.count(size)
        self._weights = self._weights | {cache: weight}

    def count(self, added_bytes: int) -> None:
        with self._lock:
            self._added_bytes += added_bytes
            if self._added_bytes > STEP_SHARE * self._bytes_max:
                self._divide()

    def limit(self, bytes_max: int) -> None:
        """Change the budget, and evict any excess immediately."""
        with self._lock:
            self._bytes_max = bytes_max
            self._divide()

    def _divide(self) -> None:
        self._added_bytes = 0
        members = [(cache, weight, cache.size_bytes) for cache, weight in self._weights.items()]
        members.sort(key=lambda one: one[2] / one[1])
        for cache, _, _ in members:
            left_bytes, left_weight = (1 - STEP_SHARE) * self._bytes_max, sum(self._weights.values())
            for other, weight, size_bytes in members:
                if other is not cache:
                    left_bytes -= min(size_bytes, left_bytes * weight / left_weight)
                    left_weight -= weight
            cache.resize(min(1.0, left_bytes / max(1, cache.configured_bytes_max)))
