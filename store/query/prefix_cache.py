"""The cache entries that are derived from all records of a topic, wherever those are stored.

A record never changes, so such an entry outlasts appends, seals, merges and uploads. Any other change gives the topic a
new version, and so a new `PrefixCache`. The entries of the old one are dropped when its last query has ended.
"""

from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

from ..runs.columns import DecodedCache
from ..runs.record_cache import RecordCache

JOINED_KEY_BYTES: Final = 224
"""A key takes 44 bytes in the index and more in each column, and the other caches may take most of the budget."""


class PrefixCache(RecordCache):
    """One version's entries in the node's cache. The topic is known to have at least `key_count_min` keys."""

    def __init__(self, cache: DecodedCache, version: object) -> None:
        super().__init__(cache)
        self._entries = cache.keys
        self.version: Final = version
        self.key_count_min = 0

    @property
    def entry_bytes_max(self) -> int:
        return self._entries.bytes_max // 2

    @property
    def joined_keys_max(self) -> int:
        """The number of keys whose index usually fits into the cache together with the columns of a join."""
        return self.shared.configured_bytes_max // JOINED_KEY_BYTES

    def get(self, key: Hashable) -> object | None:
        return self.get_many([key])[0]

    def replace(self, key: Hashable, value: object, size_bytes: int) -> None:
        self._entries.expect((self.owner_id, key))
        self.put(key, value, size_bytes)


class LogPrefix(NamedTuple):
    """States that a snapshot has all records of a version below `end_offsets`."""

    cache: PrefixCache
    end_offsets: Sequence[int]
