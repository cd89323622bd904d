"""A thread-safe LRU cache that is bounded by the total size of its values in bytes."""

from collections import OrderedDict
from collections.abc import Callable
from threading import Lock
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class BytesCache(Generic[K, V]):
    """An LRU cache whose callers state each value's size. Values larger than half the capacity are not cached."""

    def __init__(self, bytes_max: int) -> None:
        self.configured_bytes_max = bytes_max
        self.on_added: Callable[[int], None] | None = None
        self._bytes_max = bytes_max
        self._size = 0
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self._lock = Lock()

    @property
    def size_bytes(self) -> int:
        return self._size

    def get(self, key: K) -> V | None:
        with self._lock:
            if (entry := self._entries.get(key)) is None:
                return None
            self._entries.move_to_end(key)
            return entry[0]

    def put(self, key: K, value: V, size: int) -> None:
        if size > self._bytes_max // 2:
            return
        with self._lock:
            if key in self._entries:
                return
            self._entries[key] = value, size
            self._size += size
            self._evict()
        if self.on_added is not None:
            self.on_added(size)

    def resize(self, share: float) -> None:
        """Set the capacity to a fraction of the configured size, and evict any excess immediately."""
        with self._lock:
            self._bytes_max = int(share * self.configured_bytes_max)
            self._evict()

    def _evict(self) -> None:
        while self._size > self._bytes_max:
            self._size -= self._entries.popitem(last=False)[1][1]

    def remove_if(self, is_gone: Callable[[K], bool]) -> None:
        """Remove all entries whose key matches the predicate, such as those of a closed or replaced file."""
        with self._lock:
            for key in [key for key in self._entries if is_gone(key)]:
                self._size -= self._entries.pop(key)[1]
