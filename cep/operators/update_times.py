"""The time of the latest update of each key of a table, which a late update must not overwrite.

Deleted keys stay, up to a limit. The changelog keys are nested lists, and the values look like rows without a record
key.
"""

from collections.abc import Iterable
from statistics import median_low
from typing import Final

from ..model.group_keys import Group
from .stateful import GROUPS_MAX, KeyedState

TIMES_MAX: Final = GROUPS_MAX
ENTRY_PREFIX: Final = "[["
_FORGOTTEN: Final[Group] = ()


class UpdateTimes:
    """The times from `known_from_ms` on. An older update cannot be compared with its key's latest."""

    def __init__(self, name: str, known_from_ms: int) -> None:
        self.known_from_ms = known_from_ms
        self._times = KeyedState[tuple[None, int]](name)

    def advance(self, key: Group, at_ms: int) -> bool:
        """Record an update, or return False if the key has a newer one."""
        times = self._times
        if (latest := times.view.get(key)) is not None and latest[1] > at_ms:
            return False
        if at_ms >= self.known_from_ms:
            times[key] = None, at_ms
        if len(times) >= TIMES_MAX:
            self.known_from_ms = max(self.known_from_ms, median_low(ms for _, ms in times.view.values()) + 1)
            for old in [one for one, (_, ms) in times.view.items() if ms < self.known_from_ms]:
                del times[old]
            times[_FORGOTTEN] = None, self.known_from_ms
        return True

    def changes(self) -> dict[str, bytes | None]:
        return {f"[{key}]": value for key, value in self._times.changes().items()}

    def restore(self, entries: Iterable[tuple[str, bytes]]) -> None:
        self._times.restore((key[1:-1], value) for key, value in entries if key.startswith(ENTRY_PREFIX))
        if (forgotten := self._times.get(_FORGOTTEN)) is not None:
            self.known_from_ms = max(self.known_from_ms, forgotten[1])
