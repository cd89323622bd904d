"""Timestamps written only with digits, such as 202601050930, and how to distinguish them from epoch times.

About one epoch time in 200 is also a valid date and time, so a column has this format when most of its numbers do. Its
other numbers are errors: read as epoch times, they would all be decades off.
"""

from collections import Counter
from typing import Final

import numpy as np
from numpy.typing import NDArray

# YYYYMMDD followed by hh, hhmm, hhmmss or hhmmssSSS.
WIDTHS: Final = (10, 12, 14, 17)
DAY_WIDTH: Final = 8
_FULL_WIDTH: Final = 17
_FIRST_DAY, _LAST_DAY = 1970_01_01, 2099_12_31
_DAY_MS: Final = 86_400_000


def parse_digits(numbers: NDArray[np.int64], width: int) -> tuple[NDArray[np.int64], NDArray[np.bool_]]:
    """Return the times in epoch milliseconds, and which of them are valid."""
    # A power has no known type, and the type checker would then try every overload of each operation below.
    day_size: int = 10 ** (width - DAY_WIDTH)
    scale: int = 10 ** (_FULL_WIDTH - width)
    date, clock = numbers // day_size, numbers % day_size * scale
    is_valid = (date >= _FIRST_DAY) & (date <= _LAST_DAY)
    date = np.where(is_valid, date, _FIRST_DAY)
    year, month, day = date // 10_000, date // 100 % 100, date % 100
    hour, minute, millisecond = clock // 10**7, clock // 10**5 % 100, clock % 10**5
    months = ((year - 1970) * 12 + month - 1).astype("datetime64[M]")
    days = months.astype("datetime64[D]") + (day - 1).astype("timedelta64[D]")
    is_valid &= (month >= 1) & (month <= 12) & (days.astype("datetime64[M]") == months)
    is_valid &= (hour < 24) & (minute < 60) & (millisecond < 60_000)
    return days.astype(np.int64) * _DAY_MS + hour * 3_600_000 + minute * 60_000 + millisecond, is_valid


class DigitSurvey:
    """Counts the numbers of a column that are valid times of each width."""

    def __init__(self, now_s: float = 0.0) -> None:
        self._now_s = now_s
        self._total = 0
        self._valid = Counter[int]()
        self._short_year_count = 0

    def observe(self, numbers: NDArray[np.float64]) -> None:
        self._total += len(numbers)
        is_candidate = (numbers >= 10**9) & (numbers < 10**_FULL_WIDTH) & (numbers == np.floor(numbers))
        # From 2032 on, current epoch seconds begin like a year. They take precedence once the clock has reached them.
        is_candidate &= numbers > self._now_s + 86_400
        integers = numbers[is_candidate].astype(np.int64)
        for width in WIDTHS:
            least: int = 10 ** (width - 1)
            candidates = integers[(integers >= least) & (integers < 10 * least)]
            if len(candidates):
                is_valid = parse_digits(candidates, width)[1]
                if width == _FULL_WIDTH:
                    # A double can round second 59.999 up to 60.
                    is_valid |= parse_digits(candidates - 10, width)[1]
                self._valid[width] += int(is_valid.sum())
                if width == 12:
                    self._short_year_count += int(parse_digits(candidates + 20 * 10**12, 14)[1].sum())

    @property
    def width(self) -> int | None:
        return next((width for width, count in self._valid.items() if 2 * count >= self._total), None)

    @property
    def has_short_years(self) -> bool:
        """Whether the numbers could be YYMMDDhhmmss as well as epoch milliseconds, and are no other form."""
        return self.width is None and 0 < self._total == self._short_year_count
