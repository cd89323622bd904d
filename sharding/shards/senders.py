"""The client ids that produced a partition's recent records, for diagnostics. Not replicated, and does no I/O."""

from array import array
from functools import lru_cache
from typing import Final

# The limit on remembered senders. One is added whenever the producing client changes.
SENDERS_MAX: Final = 1_000
CLIENT_ID_LENGTH_MAX: Final = 255


class RecentSenders:
    """The first offset and the client id of each series of records from one client, in 16 bytes per series."""

    __slots__ = ("_client_ids", "_last_id", "_offsets")

    def __init__(self) -> None:
        self._offsets = array("q")
        self._client_ids: list[str | None] = []
        self._last_id: str | None = None

    def add(self, offset: int, client_id: str | None) -> None:
        """Attribute the records from `offset` on to a client, or to none."""
        if client_id == self._last_id:
            return
        self._last_id = client_id
        if len(self._offsets) >= SENDERS_MAX:
            del self._offsets[: SENDERS_MAX // 16], self._client_ids[: SENDERS_MAX // 16]
        self._offsets.append(offset)
        self._client_ids.append(client_id and _share(client_id[:CLIENT_ID_LENGTH_MAX]))

    def find(self, offset: int) -> str | None:
        series = zip(reversed(self._offsets), reversed(self._client_ids), strict=True)
        return next((client_id for first, client_id in series if first <= offset), None)


@lru_cache(maxsize=4_096)
def _share(client_id: str) -> str:
    """Return one object for equal ids. Unlike `sys.intern`, the cache is bounded."""
    return client_id
