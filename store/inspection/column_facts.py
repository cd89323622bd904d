"""The facts about a column's values from which `column_types` chooses its type.

Each scanner collects them in its own way: from the cells of a file, from Arrow arrays, or from decoded documents.
"""

import math
import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum, auto
from typing import Final, Self

from ..decoding.markers import is_marker
from ..decoding.python_json_fields import EXACT_DOUBLE_MAX, INT64_MAX, INT64_MIN
from ..decoding.stated_types import EXACT_DIGITS_MAX
from ..model.fields import TimeUnit
from ..model.timestamps import parse_timestamp_ms
from .documents import as_number, parse_number

REMEMBERED_NUMBERS_MAX: Final = 100_000
"""The most numbers of a column that are remembered in order to find two that would become equal."""
NANOSECOND_RANGE_MS: Final = INT64_MAX // 10**6
LONG_NUMBER: Final = r"^[-+0. ]*[1-9](\.?[0-9]){17}|^[-+]?[0-9]{16,}(\.0*)?$"
"""Matches the numbers that a double may not hold. Programs print a double with up to 17 digits."""
LONG_DECIMAL: Final = r"^[-+0. ]*[1-9](\.?[0-9]){15}"
"""Matches the decimals that a double may not hold. Each digit of a decimal is meant."""

_FRACTION: Final = re.compile(r"[.,]([0-9]+)")
_PADDED: Final = re.compile(r"0[0-9]+")
_EXPONENT_CODE: Final = re.compile(r"[0-9]+[eE][0-9]+")


class CellKind(Enum):
    BOOLEAN = auto()
    NUMBER = auto()
    QUOTED_NUMBER = auto()
    TIME = auto()
    TEXT = auto()
    CONTAINER = auto()


class WrittenFloat(float):
    """A parsed number that remembers its digits."""

    __slots__ = ("text",)

    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number


@dataclass(slots=True, kw_only=True)
class ColumnFacts:
    """What a scanner has found in the non-null values of one column."""

    counts: Counter[CellKind] = field(default_factory=Counter[CellKind])
    marker_count: int = 0
    """The number of texts such as "N/A". They are not in `counts`, because they fit a column of any type."""
    has_gap: bool = False
    """Whether a row has no value."""
    is_label: bool = False
    """Whether the name says that quoted digits are no quantity, as in `zip` or `version`."""

    has_point: bool = False
    """Whether a number has a decimal point or an exponent, or a type that allows them."""
    has_fraction: bool = False
    """Whether a long cannot read a number because of the digits after its point."""
    exceeds_long: bool = False
    has_only_zeros: bool = False
    rounds_integer: bool = False
    """Whether a double would change a whole number."""
    rounds_fraction: bool = False
    merges_numbers: bool = False
    """Whether two different numbers would become the same double."""
    has_codes: bool = False
    """Whether a spelling says more than its number, as in 007, or in "2.10" beside "2.1"."""
    has_leading_zeros: bool = False
    """Whether a text such as "01234" occurs, which a numeric attribute would read as a number."""
    quoted_widths: set[int] = field(default_factory=set[int])
    """The lengths of the quoted numbers. A sign or a point counts as the length 0."""

    time_unit: TimeUnit = TimeUnit.ms
    """The coarsest unit, from milliseconds on, that keeps the digits of all times."""
    has_far_time: bool = False
    """Whether a time is beyond the range of nanoseconds."""
    epoch_unit: TimeUnit | None = None
    """The unit of the numbers, if they are times since the epoch."""

    long_numbers: dict[float, tuple[Decimal, bool]] = field(default_factory=dict[float, tuple[Decimal, bool]])
    """For each double, the first long number that became it, and whether that was rounded."""
    spellings: dict[float, str] = field(default_factory=dict[float, str])
    """The text of each quoted number."""

    @staticmethod
    def of(values: Iterable[object]) -> "ColumnFacts":
        """Return the facts of sampled values. Parsing has rounded those, so nothing is known about long numbers."""
        facts = ColumnFacts()
        for value in values:
            facts.add_value(value)
        return facts

    @property
    def kinds(self) -> set[CellKind]:
        return {kind for kind, count in self.counts.items() if count}

    @property
    def has_only_strings(self) -> bool:
        return self.kinds <= {CellKind.QUOTED_NUMBER, CellKind.TIME, CellKind.TEXT}

    @property
    def needs_digits(self) -> bool:
        """Whether `add_digits` can still find something that changes the type."""
        is_settled = self.rounds_integer or self.merges_numbers
        return not is_settled and len(self.long_numbers) < REMEMBERED_NUMBERS_MAX

    def add_value(self, value: object) -> None:
        """Add a value of a decoded document."""
        if isinstance(value, bool):
            self.counts[CellKind.BOOLEAN] += 1
        elif isinstance(value, str):
            self._add_string(value)
        elif (number := as_number(value)) is not None:
            self.counts[CellKind.NUMBER] += 1
            self._add_number(number)
        else:
            self.counts[CellKind.CONTAINER] += 1

    def add_exact_value(self, value: object) -> None:
        """Add a value whose digits are all known: its integers are exact, and its long floats are `WrittenFloat`."""
        self.add_value(value)
        if isinstance(value, WrittenFloat):
            self.add_digits(value.text)
        elif isinstance(value, int) and abs(value) > EXACT_DOUBLE_MAX:
            self.add_digits(str(value))
        elif isinstance(value, str) and parse_number(value) is not None:
            self.has_codes |= _EXPONENT_CODE.fullmatch(value) is not None
            if len(value) > EXACT_DIGITS_MAX:
                self.add_digits(value)

    def add_digits(self, text: str, *, is_decimal: bool = False) -> None:
        """Note what a double would do to a long number. Its kind and its range are reported separately."""
        if not self.needs_digits:
            return
        double = float(text)
        if not double or not math.isfinite(double):  # The exponent may be beyond the range of `Decimal` too.
            return
        written = Decimal(text)
        is_rounded = is_rounded_by(written, double, is_decimal=is_decimal)
        if is_rounded and written == written.to_integral_value():
            self.rounds_integer = True
            return
        if is_rounded:
            self.has_fraction = True
            self.rounds_fraction = True
            # Short numbers are not remembered, so one that this number becomes is assumed to occur.
            self.merges_numbers |= float(f"{double:.{EXACT_DIGITS_MAX - 3}g}") == double
        earlier, was_rounded = self.long_numbers.setdefault(double, (written, is_rounded))
        self.merges_numbers |= earlier != written and (is_rounded or was_rounded)

    def add_time_unit(self, unit: TimeUnit) -> None:
        if unit.per_second > self.time_unit.per_second:
            self.time_unit = unit

    def merge(self, other: "ColumnFacts") -> None:
        """Add the facts of the same column in another file."""
        self.counts += other.counts
        self.marker_count += other.marker_count
        self.has_gap |= other.has_gap
        self.is_label |= other.is_label
        self.has_point |= other.has_point
        self.has_fraction |= other.has_fraction
        self.exceeds_long |= other.exceeds_long
        self.rounds_integer |= other.rounds_integer
        self.rounds_fraction |= other.rounds_fraction
        self.merges_numbers |= other.merges_numbers
        self.has_codes |= other.has_codes
        self.has_leading_zeros |= other.has_leading_zeros
        self.quoted_widths |= other.quoted_widths
        self.has_far_time |= other.has_far_time
        self.add_time_unit(other.time_unit)
        for written, _ in other.long_numbers.values():
            self.add_digits(str(written))
        for number, spelling in other.spellings.items():
            self._add_spelling(number, spelling)

    def _add_string(self, text: str) -> None:
        if (number := parse_number(text)) is not None:
            self.counts[CellKind.QUOTED_NUMBER] += 1
            self.quoted_widths.add(len(text) if text.isdecimal() else 0)
            self._add_number(number)
            self._add_spelling(number, text)
        elif (time_ms := parse_timestamp_ms(text)) is not None:
            self.counts[CellKind.TIME] += 1
            self.has_far_time |= abs(time_ms) >= NANOSECOND_RANGE_MS
            fraction = _FRACTION.search(text)
            digit_count = len(fraction[1].rstrip("0")) if fraction else 0
            if digit_count > 3:
                self.add_time_unit(TimeUnit.us if digit_count <= 6 else TimeUnit.ns)
        elif is_marker(text):
            self.marker_count += 1
        else:
            self.counts[CellKind.TEXT] += 1
            self.has_leading_zeros |= _PADDED.fullmatch(text) is not None

    def _add_number(self, number: float) -> None:
        if isinstance(number, int):
            self.exceeds_long |= not INT64_MIN <= number <= INT64_MAX
            return
        self.has_point = True
        is_read_as_long = number.is_integer() and abs(number) < EXACT_DOUBLE_MAX
        self.has_fraction |= not is_read_as_long

    def _add_spelling(self, number: float, text: str) -> None:
        if not number:  # Producers of prices often abbreviate zero.
            return
        self.has_codes |= self.spellings.get(number, text) != text
        if len(self.spellings) < REMEMBERED_NUMBERS_MAX:
            self.spellings[number] = text


def is_rounded_by(written: Decimal, number: float, *, is_decimal: bool) -> bool:
    """Return whether `number` has lost digits of `written`.

    Programs do not always print a double with its shortest digits, so other digits count only in a decimal.
    """
    if written == Decimal(repr(number)):
        return False
    digit_count = len(written.as_tuple().digits)
    is_printed_double = written == Decimal(f"{number:.{digit_count}g}")
    return is_decimal or not is_printed_double
