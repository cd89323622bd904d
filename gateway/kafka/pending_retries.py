"""The batches of idempotent producers that a connection has rejected with a retriable error. Does no I/O.

The batches pipelined behind such a batch have a gap in their sequence that the retry will close, so they must be
retried too. After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would instead start a new epoch, in which its retries to
all partitions are no longer deduplicated. And a partition accepts any sequence from an unknown producer, so a second
batch could overtake the first.
"""

import math
from typing import Final

WAIT_MS: Final = 30_000
"""After this time, a gap is reported as such, because the producer has given up on the batch."""
ENTRIES_MAX: Final = 10_000

SequenceKey = tuple[str | bytes, int, int, int]
"""A topic's name or id, a partition, a producer id and its epoch."""


class PendingRetries:
    """Nothing is pending from the time `end_ms` on."""

    __slots__ = ("_entries", "end_ms")

    def __init__(self) -> None:
        self._entries: dict[SequenceKey, tuple[int, int]] = {}
        self.end_ms = -math.inf

    def add(self, key: SequenceKey, sequence: int, now_ms: int) -> None:
        earlier = self.find(key, now_ms)
        self._entries.pop(key, None)
        self.end_ms = now_ms + WAIT_MS
        self._entries[key] = sequence if earlier is None else min(earlier, sequence), self.end_ms
        if len(self._entries) > ENTRIES_MAX:
            del self._entries[next(iter(self._entries))]

    def find(self, key: SequenceKey, now_ms: int) -> int | None:
        """Return the lowest sequence that was rejected recently, or None."""
        found = self._entries.get(key)
        return found[0] if found is not None and now_ms < found[1] else None
