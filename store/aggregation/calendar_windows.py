"""Aggregation windows aligned to the local time and calendar of a time zone, including daylight saving time.

A day begins when local time first reaches or passes its midnight, so it has 23, 24 or 25 hours around a transition. A
shorter window begins whenever local time reaches a multiple of its length. Each hourly window therefore lasts an hour,
and a repeated hour gives two windows, while a six-hour window that contains a transition lasts five or seven hours.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, tzinfo
from typing import Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from ..errors import InvalidQueryError, QueryTooLargeError
from ..model.blocks import Int64Array
from ..model.time_zones import DAY_MS, YEARS, find_transitions, try_year
from ..model.weeks import choose_origin_ms

WINDOWS_MAX: Final = 1_000_000
MONTH_MS: Final = 2_629_746_000


class _Transitions(NamedTuple):
    """A zone's transitions: from `at_ms[i]` on, the UTC offset is `offset_ms[i]`."""

    at_ms: Int64Array
    offset_ms: Int64Array


class ZoneClock:
    """Converts arrays of timestamps between UTC and the local time of a zone. A zone of None means UTC."""

    def __init__(self, zone: tzinfo | None) -> None:
        self._zone = zone or UTC
        self._years = range(0)
        self._changes = _Transitions(np.zeros(0, np.int64), np.zeros(0, np.int64))

    def to_local(self, timestamps: Int64Array) -> Int64Array:
        """Convert UTC timestamps to local time, in ms since local 1970. Raises InvalidQueryError."""
        changes = self.transitions_around(timestamps)
        return timestamps + changes.offset_ms[changes.at_ms.searchsorted(timestamps, "right") - 1]

    def to_utc(self, local: Int64Array) -> Int64Array:
        """Return the UTC time at which each local time is first reached or passed. Raises InvalidQueryError."""
        changes = self.transitions_around(local)
        # The latest local time reached before each transition.
        reached = np.maximum.accumulate(changes.at_ms[1:] + changes.offset_ms[:-1])
        period = reached.searchsorted(local, "right")
        return np.maximum(changes.at_ms[period], local - changes.offset_ms[period])

    def transitions_around(self, times: Int64Array) -> _Transitions:
        """Return the zone's transitions around these UTC or local times.

        Raises InvalidQueryError if a time is outside the supported years.
        """
        if not len(times):
            return self._changes
        years: list[int] = []
        for time_ms in (int(times.min()) - 2 * DAY_MS, int(times.max()) + 2 * DAY_MS):
            if (year := try_year(time_ms)) is None:
                raise InvalidQueryError(
                    f"A window at {time_ms} ms is outside the supported years {YEARS.start} to {YEARS.stop - 1}. Set"
                    " `from` and `to`, or use shorter windows."
                )
            years.append(year)
        if years[0] not in self._years or years[1] not in self._years:
            known = self._years or range(years[0], years[0] + 1)
            self._years = range(min(years[0], known.start), max(years[1] + 1, known.stop))
            rows = np.array([row for year in self._years for row in find_transitions(self._zone, year)], np.int64)
            is_change = np.diff(rows[:, 1], prepend=rows[0, 1] - 1) != 0
            self._changes = _Transitions(rows[is_change, 0], rows[is_change, 1])
        return self._changes


@dataclass(frozen=True, slots=True)
class DateWindows:
    """Windows of a whole number of days or months. They are numbered from their origin in 1970."""

    clock: ZoneClock
    days: int = 0
    months: int = 0

    @classmethod
    def of_days(cls, clock: ZoneClock, days: int) -> Self:
        """Create windows of `days` local days. Multiples of a week begin on a Monday."""
        return cls(clock, days=days)

    @classmethod
    def of_months(cls, clock: ZoneClock, months: int) -> Self:
        return cls(clock, months=months)

    @property
    def nominal_ms(self) -> int:
        return self.days * DAY_MS + self.months * MONTH_MS

    def window_starts(self, timestamps: Int64Array) -> Int64Array:
        numbers = self._window_numbers(timestamps)
        starts, ends = self._starts(numbers), self._starts(numbers + 1)
        # A transition back across midnight repeats part of the previous day, which counts toward the new day.
        return np.where(timestamps >= ends, ends, starts)

    def window_ends(self, starts: Sequence[int]) -> Sequence[int]:
        return self._starts(self._window_numbers(np.array(starts, np.int64)) + 1).tolist()

    def between(self, first_ms: int, last_ms: int) -> Sequence[int]:
        first, last = (int(one) for one in self._window_numbers(self.window_starts(np.array([first_ms, last_ms]))))
        _check_count(last - first)
        # A zone that moved across the date line skips a day.
        return np.unique(self._starts(np.arange(first, last + 1))).tolist()

    def _window_numbers(self, timestamps: Int64Array) -> Int64Array:
        days = self.clock.to_local(timestamps) // DAY_MS
        if self.days:
            return (days - self._first_day) // self.days
        return days.astype("datetime64[D]").astype("datetime64[M]").astype(np.int64) // self.months

    def _starts(self, numbers: Int64Array) -> Int64Array:
        if self.days:
            days = numbers * self.days + self._first_day
        else:
            days = (numbers * self.months).astype("datetime64[M]").astype("datetime64[D]").astype(np.int64)
        return self.clock.to_utc(days * DAY_MS)

    @property
    def _first_day(self) -> int:
        return choose_origin_ms(self.days * DAY_MS) // DAY_MS


@dataclass(frozen=True, slots=True)
class ClockWindows:
    """Windows in local time whose length divides a day evenly."""

    clock: ZoneClock
    nominal_ms: int

    def window_starts(self, timestamps: Int64Array) -> Int64Array:
        changes = self.clock.transitions_around(timestamps)
        period = changes.at_ms.searchsorted(timestamps, "right") - 1
        starts = timestamps - (timestamps + changes.offset_ms[period]) % self.nominal_ms
        return np.where(starts < changes.at_ms[period], self._starts_at(changes)[period], starts)

    def window_ends(self, starts: Sequence[int]) -> Sequence[int]:
        if not starts:
            return []
        begun = np.array(starts, np.int64)
        changes = self.clock.transitions_around(begun)
        period = changes.at_ms.searchsorted(begun, "right") - 1
        ends = self._next(begun, changes.offset_ms[period])
        following = np.minimum(period + 1, len(changes.at_ms) - 1)
        change = changes.at_ms[following]
        is_cut = (following > period) & (ends >= change)
        has_new = self._starts_at(changes)[following] == change
        beyond = np.where(has_new, change, self._next(change, changes.offset_ms[following]))
        return np.where(is_cut, beyond, ends).tolist()

    def between(self, first_ms: int, last_ms: int) -> Sequence[int]:
        _check_count((last_ms - first_ms) // self.nominal_ms)
        ends = np.array([first_ms, last_ms])
        at_ms = self.clock.transitions_around(ends).at_ms
        within = at_ms[(at_ms > first_ms) & (at_ms <= last_ms)]
        # Also probe both sides of each transition, where windows can be shorter.
        probes = np.concatenate([np.arange(first_ms, last_ms, self.nominal_ms), within - 1, within, ends])
        return np.unique(self.window_starts(probes)).tolist()

    def _starts_at(self, changes: _Transitions) -> Int64Array:
        """Return the start of the window that contains each transition, which may be the transition itself."""
        at_ms, offset_ms = changes
        before = np.append(offset_ms[0], offset_ms[:-1])
        last_local, local = at_ms - 1 + before, at_ms + offset_ms
        is_new: NDArray[np.bool_] = (local % self.nominal_ms == 0) | (
            local // self.nominal_ms != last_local // self.nominal_ms
        )
        return np.where(is_new, at_ms, at_ms - 1 - last_local % self.nominal_ms)

    def _next(self, times: Int64Array, offset_ms: Int64Array) -> Int64Array:
        """Return when local time next reaches a multiple of the window length, assuming no transition."""
        return times + self.nominal_ms - (times + offset_ms) % self.nominal_ms


def _check_count(count: int) -> None:
    """Raise QueryTooLargeError if there are too many windows."""
    if count >= WINDOWS_MAX:
        raise QueryTooLargeError(
            f"The query has {count} windows, but the limit is {WINDOWS_MAX}. Use longer windows or a shorter time"
            " range."
        )
