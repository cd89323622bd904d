"""A small cache whose entries are dropped after a while, so that they do not keep files and memory for long."""

import asyncio
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

V = TypeVar("V")


class ExpiringCache(Generic[V]):
    """Keeps up to `count_max` values for `lifetime_s` after they were put. The oldest makes room for a new one.

    The sizes of the values add up to at most `bytes_max`, unless the newest alone is larger. `on_removed` is
    called with each value that leaves the cache.
    """

    def __init__(
        self, count_max: int, lifetime_s: float, bytes_max: int = 0, *, on_removed: Callable[[V], None] = lambda _: None
    ) -> None:
        self._on_removed = on_removed
        self._bytes_max = bytes_max
        self._size_bytes = 0
        self._count_max = count_max
        self._lifetime_s = lifetime_s
        self._entries: dict[Hashable, tuple[V, asyncio.TimerHandle, int]] = {}

    def get(self, key: Hashable) -> V | None:
        entry = self._entries.get(key)
        return None if entry is None else entry[0]

    def put(self, key: Hashable, value: V, size_bytes: int = 0) -> None:
        self.pop(key)
        self._size_bytes += size_bytes
        while self._entries and (len(self._entries) >= self._count_max or self._size_bytes > self._bytes_max):
            self.pop(next(iter(self._entries)))
        self._entries[key] = value, asyncio.get_running_loop().call_later(self._lifetime_s, self.pop, key), size_bytes

    def pop(self, key: Hashable) -> V | None:
        if (entry := self._entries.pop(key, None)) is None:
            return None
        entry[1].cancel()
        self._size_bytes -= entry[2]
        self._on_removed(entry[0])
        return entry[0]

    def clear(self) -> None:
        for key in [*self._entries]:
            self.pop(key)
