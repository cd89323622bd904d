"""The alignment of windows of whole weeks, which `aggregate` shares with `time_bucket`."""

from typing import Final

from .time_zones import DAY_MS

WEEK_MS: Final = 7 * DAY_MS
MONDAY_MS: Final = 946_857_600_000
"""Monday, 2000-01-03, the default origin of DuckDB's `time_bucket`."""


def choose_origin_ms(every_ms: int) -> int:
    """Return the default origin: the epoch, except that whole weeks begin on the Mondays that `time_bucket` takes."""
    is_weeks = every_ms > 0 and every_ms % WEEK_MS == 0
    return MONDAY_MS % every_ms if is_weeks else 0
