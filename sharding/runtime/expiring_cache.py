"""A small cache whose entries are dropped after a while, so that they do not keep files and memory for long."""

import asyncio
from collections.abc import Hashable
from typing import Generic, TypeVar

V = TypeVar("V")


class ExpiringCache(Generic[V]):
    """Keeps up to `count_max` values for `lifetime_s` after they were put. The oldest makes room for a new one."""

    def __init__(self, count_max: int, lifetime_s: float) -> None:
        self._count_max = count_max
        self._lifetime_s = lifetime_s
        self._entries: dict[Hashable, tuple[V, asyncio.TimerHandle]] = {}

    def get(self, key: Hashable) -> V | None:
        entry = self._entries.get(key)
        return None if entry is None else entry[0]

    def put(self, key: Hashable, value: V) -> None:
        self.pop(key)
        if len(self._entries) >= self._count_max:
            self.pop(next(iter(self._entries)))
        self._entries[key] = value, asyncio.get_running_loop().call_later(self._lifetime_s, self.pop, key)

    def pop(self, key: Hashable) -> V | None:
        if (entry := self._entries.pop(key, None)) is None:
            return None
        entry[1].cancel()
        return entry[0]

    def clear(self) -> None:
        for key in [*self._entries]:
            self.pop(key)
