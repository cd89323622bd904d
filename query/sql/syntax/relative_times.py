"""PostgreSQL's literals 'now', 'today', 'yesterday' and 'tomorrow'. Pure.

A day can have a time, as in 'today 10:00'.
"""

import re
from datetime import datetime, time, timedelta
from typing import Final, NamedTuple

_DAYS: Final = {"yesterday": -1, "today": 0, "tomorrow": 1}
_CLOCK: Final = r"([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d)(?:\.(\d{1,6}))?)?"
_LITERAL: Final = re.compile(rf"\s*(?:now|({'|'.join(_DAYS)})(?:\s+{_CLOCK})?)\s*", re.ASCII | re.IGNORECASE)


class RelativeTime(NamedTuple):
    """A time of day, some days after the session's current date. `clock` is None for 'now'."""

    days: int
    clock: time | None

    def resolve(self, now: datetime) -> datetime:
        """Return the local time that the literal means at the local time `now`."""
        return now if self.clock is None else datetime.combine(now.date() + timedelta(days=self.days), self.clock)

    def spell_day(self) -> str:
        return next(word for word, days in _DAYS.items() if days == self.days)


NOW: Final = RelativeTime(0, None)


def parse_relative_time(text: str) -> RelativeTime | None:
    found = _LITERAL.fullmatch(text)
    if found is None:
        return None
    if found[1] is None:
        return NOW
    day, hour, minute, second, fraction = found.groups("0")
    return RelativeTime(_DAYS[day.lower()], time(int(hour), int(minute), int(second), int(fraction.ljust(6, "0"))))
