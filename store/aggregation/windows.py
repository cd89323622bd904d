"""Tumbling windows for aggregates: of fixed length from an origin, or aligned to a time zone's calendar.

Windows are contiguous, and each is identified by its start time.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from ..errors import InvalidQueryError
from ..model.blocks import Int64Array
from ..model.events import TIMESTAMP_MS_MAX
from ..model.queries import AggregateQuery
from ..model.time_zones import DAY_MS
from .calendar_windows import ClockWindows, DateWindows, ZoneClock


class Windows(Protocol):
    @property
    def nominal_ms(self) -> int:
        """The typical length of a window."""
        ...

    def window_starts(self, timestamps: Int64Array) -> Int64Array:
        """Return the start of the window that contains each timestamp. Raises InvalidQueryError."""
        ...

    def window_ends(self, starts: Sequence[int]) -> Sequence[int]: ...

    def between(self, first_ms: int, last_ms: int) -> Sequence[int]:
        """Return the starts of all windows from the one containing `first_ms` to the one containing `last_ms`.

        Raises InvalidQueryError or QueryTooLargeError.
        """
        ...


@dataclass(frozen=True, slots=True)
class FixedWindows:
    nominal_ms: int
    origin_ms: int = 0

    def window_starts(self, timestamps: Int64Array) -> Int64Array:
        every, origin = self.nominal_ms, self.origin_ms % self.nominal_ms
        return timestamps - (timestamps % every - origin) % every

    def window_ends(self, starts: Sequence[int]) -> Sequence[int]:
        return [start + self.nominal_ms for start in starts]

    def between(self, first_ms: int, last_ms: int) -> Sequence[int]:
        return range(self._window_start(first_ms), self._window_start(last_ms) + 1, self.nominal_ms)

    def _window_start(self, timestamp_ms: int) -> int:
        return timestamp_ms - (timestamp_ms - self.origin_ms) % self.nominal_ms


def make_windows(query: AggregateQuery) -> Windows | None:
    """Build the windows that a query specifies, or return None if it has none. Raises InvalidQueryError."""
    every_ms, months = query.every_ms, query.every_months
    if every_ms is None and months is None:
        if query.zone is not None:
            raise InvalidQueryError("A time zone applies only to windows. Set `every`.")
        return None
    if months is not None:
        if every_ms is not None or months <= 0 or query.origin_ms:
            raise InvalidQueryError(
                f"Calendar windows need a positive number of months, and no fixed length or origin, but got {months}"
                f" months, a length of {every_ms} ms and origin {query.origin_ms}."
            )
        return DateWindows.of_months(ZoneClock(query.zone), months)
    assert every_ms is not None
    if every_ms <= 0:
        raise InvalidQueryError(f"The window length must be positive, but is {every_ms} ms.")
    if every_ms > TIMESTAMP_MS_MAX:
        raise InvalidQueryError(f"The window length is {every_ms} ms, but the limit is {TIMESTAMP_MS_MAX} ms.")
    if query.zone is None:
        return FixedWindows(every_ms, query.origin_ms)
    if query.origin_ms:
        raise InvalidQueryError(
            "A time zone cannot be combined with an origin, because its windows are aligned to local time."
        )
    if every_ms % DAY_MS == 0:
        return DateWindows.of_days(ZoneClock(query.zone), every_ms // DAY_MS)
    if DAY_MS % every_ms == 0:
        return ClockWindows(ZoneClock(query.zone), every_ms)
    raise InvalidQueryError(
        "With a time zone, the window length must be whole days or divide a day evenly, like 15m or 6h, but is"
        f" {every_ms} ms."
    )
