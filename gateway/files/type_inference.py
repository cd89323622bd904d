"""Column type inference for files. Every cell is examined before the first one is used.

`TextColumn` handles untyped cells, and finds the format that fits all of them. `TypedColumn` handles cells from formats
that distinguish numbers from strings. If cells can be read in two ways, another column of the file decides; if none
does, the user must specify an option. Both report `ColumnFacts`, from which `store.inspection.column_types` chooses the
type.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import math
import re
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from decimal import Decimal
from functools import partial
from typing import Final, NamedTuple, Protocol, cast

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from query.time_json import format_timestamps
from store.decoding.content_columns import ContentReader
from store.decoding.markers import is_marker
from store.encoding.float32 import widen_float32_column
from store.inspection.column_facts import CellKind, ColumnFacts
from store.inspection.column_types import QuotedNumbers, TypeRules, choose_declaration, is_text_for_numbers
from store.inspection.documents import parse_number
from store.inspection.field_inference import has_label_name
from store.inspection.verdicts import STRAY_PERCENT_MAX
from store.model.declarations import Declaration
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, Field, TimeUnit
from store.model.timestamps import parse_timestamp_ms

from .arrow_facts import add_cells, add_number_texts, add_time_texts
from .calendar_digits import DAY_WIDTH, DigitSurvey, parse_digits
from .errors import FileError
from .local_times import append_offsets, lacks_zone, localize_times, subtract_offsets
from .options import DAY_FIRST, ORIGINS_MS, TICKS, UNITS, YEAR_FIRST
from .times_of_day import SpellingSurvey
from .value_formats import (
    NULL_STRINGS,
    POINT,
    YEAR,
    YEAR_AND_NAME,
    ValueFormat,
    ValueKind,
    count_non_times,
    get_time_formats,
    list_value_formats,
    parse_times_of_day,
)
from .year_order import DateReadings, DateSteps, doubt_year_order

RowLocator = Callable[[int], str]
"""Returns the location of a zero-based row for messages, such as "line 7"."""

LONG_MAX: Final = (1 << 63) - 1
LIST_PLACEHOLDER: Final = "[…]"
OBJECT_PLACEHOLDER: Final = "{…}"
DAY_US: Final = 86_400_000_000
# The smallest epoch time of each unit. For times from 1973 to 5138, the magnitude identifies the unit.
_EPOCH_MINIMUMS: Final = {"ns": 10**17, "us": 10**14, "ms": 10**11, "s": 10**8}
_E_CODE: Final = r"^(\d{2,}[eE]\d+|\d[eE]0\d+)$"
_RFC_3339: Final = re.compile(r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d([.,]\d+)?)? ?(Z|UTC|[+-]\d\d(:?\d\d)?)?)?")
_BELOW_MICROSECONDS: Final = re.compile(r"[.,]\d{6}(\d+)")
_GREATEST_MS: Final = 1e14
_LONG, _DOUBLE, _TIMESTAMP = AttributeType.LONG, AttributeType.DOUBLE, AttributeType.TIMESTAMP
_KINDS: Final = {
    _LONG: (ValueKind.NUMBER, ValueKind.UNIT),
    _DOUBLE: (ValueKind.NUMBER, ValueKind.UNIT),
    _TIMESTAMP: (ValueKind.TIME, ValueKind.NUMBER),
    AttributeType.BOOLEAN: (ValueKind.BOOLEAN,),
    AttributeType.STRING: (),
}
_TEXT_RULES: Final = TypeRules(gaps_explain_points=True, large_integers_are_text=True)
_TYPED_RULES: Final = TypeRules(gaps_explain_points=True, quoted_numbers=QuotedNumbers.UNLESS_SORTABLE)
_CELL_KINDS: Final = {
    ValueKind.NUMBER: CellKind.NUMBER,
    ValueKind.TIME: CellKind.TIME,
    ValueKind.BOOLEAN: CellKind.BOOLEAN,
}
_TYPE_PHRASES: Final = {
    _LONG: "an integer",
    _DOUBLE: "a number",
    _TIMESTAMP: "a time",
    AttributeType.BOOLEAN: "true or false",
}


class Mismatches(NamedTuple):
    """The values that do not fit their column's type: their count, and the row and text of the first one."""

    value_count: int
    row: int
    text: str


class CellRule(NamedTuple):
    """A requirement on a column's cells. `fits` returns which cells meet it, and `problem` describes the others."""

    fits: Callable[[pa.Array], pa.Array]
    problem: str
    is_time: bool = False


class FileColumn(Protocol):
    """Infers the type of one column and converts its cells.

    Call `observe` with all cells, then `finalize` with the file's decimal mark and date order, which may raise
    FileError. Afterwards `kind` is the type, or None if the column has no values or no attribute type fits.
    `may_lack_times` means that a cell may be empty or before 1970. `unit` is the unit of numeric epoch times.
    `broken_rule` is set if `finalize` has failed because of particular cells. `may_quote_numbers` means that the format
    does not state whether a string is text or a number. `date_doubt` is the error to raise before the column's texts
    are used as times, because the order of their fields is in doubt. `date_readings` is set if they could also begin
    with the year.
    """

    kind: AttributeType | None
    date_doubt: FileError | None
    date_readings: DateReadings | None
    may_lack_times: bool
    broken_rule: CellRule | None
    facts: ColumnFacts
    may_quote_numbers: bool

    @property
    def declaration(self) -> Declaration | None:
        """The attribute for a new topic, which is `kind` with its unit and leniency."""
        ...

    def write_for(self, declaration: Declaration) -> None:
        """Make `values` return what this attribute of a new topic reads. Other files may have changed its unit."""
        ...

    @property
    def unit(self) -> str | None: ...
    @property
    def least_number(self) -> float | None:
        """The smallest number, if the column has a `unit`."""
        ...

    def declare_unit(self, unit: str) -> None:
        """Set the unit of a detected event time column. It has no effect unless the column has numbers."""
        ...

    @property
    def takes_offsets(self) -> bool:
        """Whether `values` returns times, which depend on the UTC offsets that it gets."""
        ...

    @property
    def mismatches(self) -> Mismatches | None:
        """The values that do not fit the type, which only a mixed column can have."""
        ...

    @property
    def name(self) -> str: ...
    @property
    def has_times(self) -> bool:
        """Whether `times_ms` can convert the column."""
        ...

    @property
    def is_in_ms(self) -> bool:
        """Whether `values` returns the same as `times_ms`."""
        ...

    @property
    def has_only_dates(self) -> bool:
        """Whether all times in the column are at midnight."""
        ...

    @property
    def has_hours(self) -> bool:
        """Whether the column has times of day, which `hours_ms` can convert."""
        ...

    @property
    def has_colons(self) -> bool: ...
    @property
    def sample(self) -> str | None:
        """The first value as text, or `LIST_PLACEHOLDER` for a list."""
        ...

    def observe(self, cells: pa.Array, first_row: int) -> None: ...
    def conventions(self) -> Mapping[str, str]:
        """Return the decimal mark or date order that this column proves the file to use, by option name."""
        ...

    def finalize(self, conventions: Mapping[str, str]) -> None: ...
    def values(self, cells: pa.Array, offsets_s: pa.Array | None = None) -> Sequence[object]:
        """Convert cells to the values that the event's JSON will contain, with the UTC offsets of wall-clock times."""
        ...

    def times_ms(self, cells: pa.Array) -> Sequence[int | None]:
        """Convert cells to epoch milliseconds. A time without a zone is read as if it were in UTC."""
        ...

    def lacks_zone(self, cells: pa.Array) -> pa.Array | None:
        """Return which cells are wall-clock times; None if all are."""
        ...

    def hours_ms(self, cells: pa.Array) -> Sequence[int | None]:
        """Convert times of day to milliseconds since midnight."""
        ...


@dataclass(slots=True)
class NumberStats:
    """Statistics over all numbers of a column. `declared_unit` is the epoch time unit, if the user specified one."""

    declared_unit: str | None = None
    least: float = float("inf")
    greatest: float = float("-inf")
    has_point: bool = False
    is_integral: bool = True
    digits: DigitSurvey = field(default_factory=DigitSurvey)

    def observe(self, found: pa.Array) -> None:
        """Update the statistics with an array of numbers or numeric strings."""
        # Integers of more than 53 bits lose their last digits, but only their magnitude matters here.
        doubles = found.cast(pa.float64(), safe=False)
        if pa.types.is_floating(found.type):
            doubles = pc.if_else(pc.is_finite(doubles), doubles, pa.scalar(None, pa.float64()))
            self.has_point = True
        elif pa.types.is_decimal(found.type):
            self.has_point |= found.type.scale > 0
        elif pa.types.is_string(found.type) and not self.has_point:
            self.has_point = _has_point(found)
        if doubles.null_count == len(doubles):
            return
        bounds = pc.min_max(doubles).as_py()
        self.least, self.greatest = min(self.least, bounds["min"]), max(self.greatest, bounds["max"])
        if self.declared_unit is None:
            self.digits.observe(np.asarray(doubles.drop_null()))
        if self.has_point and self.is_integral:
            self.is_integral = bool(pc.all(pc.equal(doubles, pc.floor(doubles))).as_py())

    def declare_unit(self, unit: str) -> None:
        self.declared_unit = unit
        self.digits = DigitSurvey()

    @property
    def is_long(self) -> bool:
        return self.is_integral and self.least >= -LONG_MAX and self.greatest < LONG_MAX

    @property
    def are_days(self) -> bool:
        """Whether all numbers are dates such as 20260105."""
        return (
            self.declared_unit is None and self.is_integral and 1970_01_01 <= self.least <= self.greatest <= 2099_12_31
        )

    @property
    def calendar_width(self) -> int | None:
        """The number of digits if the numbers are calendar times such as 20260105 or 202601050930, otherwise None."""
        return DAY_WIDTH if self.are_days else self.digits.width

    @property
    def are_times(self) -> bool:
        return self.calendar_width is not None or self.unit is not None

    @property
    def unit(self) -> str | None:
        """The unit of the numbers as epoch times, or None if they are not epoch times."""
        if self.calendar_width is not None or self.digits.has_short_years:
            return None
        unit = self.declared_unit or next(
            (unit for unit, least in _EPOCH_MINIMUMS.items() if least <= self.least), None
        )
        return unit if unit is not None and self.greatest < min(_GREATEST_MS * UNITS[unit], 9.3e18) else None

    def divisor(self) -> float | None:
        """Return the number of units in a millisecond, or None if the numbers are not epoch times."""
        return None if self.unit is None else UNITS[self.unit]


@dataclass(slots=True)
class _Candidate:
    """A candidate format for a column, and how many cells it has parsed. `first_miss` is (row, text)."""

    form: ValueFormat
    numbers: NumberStats
    facts: ColumnFacts = field(default_factory=ColumnFacts)
    steps: DateSteps = field(default_factory=DateSteps)
    has_only_dates: bool = True
    hit_count: int = 0
    miss_count: int = 0
    first_miss: tuple[int, str] | None = None

    @property
    def has_digits_below_ms(self) -> bool:
        return self.facts.time_unit is not TimeUnit.ms


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnHints:
    """What is known about a column before its cells are read.

    `kind` is the type from the topic's schema or the user's options. `is_event_time` marks the event time column, and
    `unit` is then the unit of its numbers. If `is_mixed`, a value that does not fit the type is kept unchanged.
    `dates` is as in `ReadOptions`, and `now_s` is the epoch time. If `has_own_unit`, the topic reads
    the column's numbers in another unit than milliseconds, so numbers are stored unchanged, and times as text. If
    `is_number_text`, the attribute is a string that holds numbers, which are stored in the spelling that SQL casts.
    If `may_widen`, a `long` also takes fractions.
    """

    kind: AttributeType | None = None
    may_widen: bool = False
    has_own_unit: bool = False
    is_number_text: bool = False
    is_event_time: bool = False
    is_mixed: bool = False
    unit: str | None = None
    dates: str | None = None
    now_s: float = 0.0

    def new_numbers(self) -> NumberStats:
        return NumberStats(self.unit, digits=DigitSurvey(self.now_s))


NO_HINTS: Final = ColumnHints()


class TextColumn:
    def __init__(
        self,
        name: str,
        locate: RowLocator,
        hints: ColumnHints = NO_HINTS,
        *,
        forms: Sequence[ValueFormat] | None = None,
    ) -> None:
        self.name = name
        self.kind: AttributeType | None = None
        self.broken_rule: CellRule | None = None
        self.date_doubt: FileError | None = None
        self.date_readings: DateReadings | None = None
        self.facts = ColumnFacts(counts=Counter([CellKind.TEXT]))
        self.may_quote_numbers = False
        self._locate = locate
        if hints.is_number_text:
            # A string accepts any cell, so one that is not a number is kept.
            hints = replace(hints, kind=AttributeType.STRING, is_mixed=True)
        # The format of the numbers, if they are stored as strings.
        self._number_form = POINT if hints.is_number_text else None
        self._is_text = hints.kind is AttributeType.STRING
        self._has_own_unit = hints.has_own_unit
        self._declared = _TIMESTAMP if hints.is_event_time and (hints.kind is None or self._is_text) else hints.kind
        self._may_widen = hints.may_widen
        self._is_mixed = hints.is_mixed
        kinds = tuple(ValueKind) if self._declared is None else _KINDS[self._declared]
        if forms is None and (hints.unit is not None or hints.is_number_text):
            kinds = (ValueKind.NUMBER,)
        forms = forms or list_value_formats(hints.dates)
        self._candidates = [_Candidate(form, hints.new_numbers()) for form in forms if form.kind in kinds]
        self._chosen: _Candidate | None = None
        self._value_count = 0
        self.may_lack_times = False
        self._has_gap = False
        self._has_padded_codes = False
        self._has_codes = False
        self._has_e_codes = False
        self._has_fractions = False
        # For each option, the first cell that two formats parse differently.
        self._ambiguous: dict[str, tuple[int, str]] = {}
        self.sample: str | None = None
        self._has_hours = True
        self._spellings = SpellingSurvey(name)
        self._now_s = hints.now_s
        # The dates as read with a leading year, for as long as that fits all cells and no order is specified.
        self._year_first = DateSteps() if hints.dates is None else None

    def observe(self, cells: pa.Array, first_row: int) -> None:
        self._value_count += len(cells) - cells.null_count
        self._has_gap |= cells.null_count > 0
        if self.sample is None and cells.null_count < len(cells):
            self.sample = cells.drop_null()[0].as_py()
        if self._rules_out_times(cells):
            self._candidates, self._has_hours = [], False
        self._has_hours = self._has_hours and parse_times_of_day(cells).null_count == cells.null_count
        self._spellings.observe(cells)
        self._observe_year_first(cells)
        parsed: dict[str, pa.Array] = {}
        for candidate in self._candidates:
            found = self._parse(candidate.form, cells)
            self._count_matches(candidate, cells, found, first_row)
            if candidate.miss_count and not self._is_mixed:
                continue
            if candidate.form.kind is ValueKind.NUMBER:
                candidate.numbers.observe(found)
                self._has_padded_codes = self._has_padded_codes or _has_codes(found)
                self._observe_exponents(found)
                add_number_texts(candidate.facts, found)
            elif candidate.form.kind is ValueKind.TIME:
                add_time_texts(candidate.facts, cells, found)
                candidate.has_only_dates = candidate.has_only_dates and _has_only_dates(found)
                self.may_lack_times |= _has_pre_epoch(found)
                if self._year_first is not None:
                    candidate.steps.observe(np.asarray(found.drop_null()))
            if option := candidate.form.option:
                if option in parsed and option not in self._ambiguous:
                    self._compare(option, cells, parsed[option], found, first_row)
                parsed[option] = found
        likely = [candidate for candidate in self._candidates if candidate.miss_count <= candidate.hit_count]
        if likely or self._declared is None:
            self._candidates = likely

    def _observe_year_first(self, cells: pa.Array) -> None:
        if not any(candidate.form.kind is ValueKind.TIME for candidate in self._candidates):
            self._year_first = None
        if self._year_first is None:
            return
        texts = _clear_null_strings(cells).drop_null()
        # The first cell rules out most columns.
        form = next((one for one in (YEAR, YEAR_AND_NAME) if not one.read(texts[:1]).null_count), None)
        if form is None or (times_us := form.read(texts)).null_count:
            self._year_first = None
        else:
            self._year_first.observe(np.asarray(times_us))

    def _suggest_year_first(self) -> list[tuple[str, str]]:
        is_plausible = self._year_first is not None and not self._year_first.reaches_far_future(self._now_s)
        return [("dates", YEAR_FIRST)] if is_plausible else []

    def _assess_year_order(self, chosen: _Candidate) -> None:
        if self._year_first is not None and chosen.form.kind is ValueKind.TIME:
            order = chosen.form.value or DAY_FIRST
            self.date_readings = DateReadings(self.name, self.sample, order, self._year_first, chosen.steps)
            self.date_doubt = doubt_year_order([self.date_readings], self._now_s)

    def _rules_out_times(self, cells: pa.Array) -> bool:
        """Return whether only time formats are left, and the cells drop them all. That saves trying each format."""
        kinds = {candidate.form.kind for candidate in self._candidates}
        if self._declared is not None or kinds != {ValueKind.TIME}:
            return False
        lead = max(candidate.hit_count - candidate.miss_count for candidate in self._candidates)
        miss_count = count_non_times(cells)
        return miss_count > lead + len(cells) - cells.null_count - miss_count

    def _parse(self, form: ValueFormat, cells: pa.Array) -> pa.Array:
        """Parse cells in a format. If the column has a declared type, numbers out of a double's range do not fit."""
        found = form.read(cells)
        if form.kind is ValueKind.NUMBER and self._declared is not None and _has_exponents(found):
            return pc.if_else(_is_out_of_range(found), pa.scalar(None, found.type), found)  # pyright: ignore[reportReturnType] - arrays give an array
        return found

    def _observe_exponents(self, numbers: pa.Array) -> None:
        """Detect codes such as 412E07. Programs write an exponent with a sign, or after one digit or a fraction."""
        if self._declared is not None:
            return
        self._has_fractions = self._has_fractions or bool(pc.any(pc.match_substring(numbers, ".")).as_py())
        if _has_exponents(numbers):
            self._has_codes |= bool(pc.any(_is_out_of_range(numbers)).as_py())
            self._has_e_codes |= bool(pc.any(pc.match_substring_regex(numbers, _E_CODE)).as_py())

    def _count_matches(self, candidate: _Candidate, cells: pa.Array, found: pa.Array, first_row: int) -> None:
        candidate.hit_count += len(found) - found.null_count
        if found.null_count == cells.null_count:
            return
        is_missed = pc.and_(cells.is_valid(), found.is_null())
        is_missed = pc.and_not(is_missed, pc.is_in(pc.utf8_lower(cells), value_set=NULL_STRINGS))
        miss_count = pc.sum(is_missed).as_py() or 0
        self._has_gap |= found.null_count - cells.null_count > miss_count
        if miss_count and candidate.first_miss is None:
            at = pc.index(is_missed, True).as_py()
            candidate.first_miss = (first_row + at, cells[at].as_py())
        candidate.miss_count += miss_count

    def _compare(self, option: str, cells: pa.Array, one: pa.Array, other: pa.Array, first_row: int) -> None:
        at = pc.index(pc.fill_null(pc.not_equal(one, other), False), True).as_py()
        if at >= 0:
            self._ambiguous[option] = (first_row + at, cells[at].as_py())

    def conventions(self) -> dict[str, str]:
        """Return the decimal mark or date order that this column proves the file to use, by option name."""
        clean = [candidate.form for candidate in self._find_fitting() if candidate.form.option]
        options = [form.option for form in clean]
        return {form.option: form.value for form in clean if options.count(form.option) == 1}

    def _find_fitting(self) -> list[_Candidate]:
        """Return the candidate formats that parse every cell or, for a mixed column, the most cells."""
        found = [candidate for candidate in self._candidates if candidate.hit_count]
        least = min((candidate.miss_count for candidate in found), default=0) if self._is_mixed else 0
        return [candidate for candidate in found if candidate.miss_count == least]

    def finalize(self, conventions: Mapping[str, str]) -> None:
        clean = self._find_fitting()
        if not clean:
            self._finalize_as_text(conventions)
            return
        chosen = clean[0]
        if (option := chosen.form.option) in self._ambiguous and len(clean) > 1:
            chosen = next((candidate for candidate in clean if candidate.form.value == conventions.get(option)), None)
            if chosen is None:
                row, text = self._ambiguous[option]
                remedies = [(option, candidate.form.value) for candidate in clean]
                remedies += self._suggest_year_first()
                raise FileError(f"{text!r} is ambiguous", self._locate(row), self.name, remedies)
        if chosen.form.kind is ValueKind.UNIT and self._declared is None and self._spellings.has_spelling:
            # In 9 AM, the letters are no unit.
            self.kind = AttributeType.STRING
            return
        if chosen.form.kind is ValueKind.UNIT:
            remedies = [] if self._declared else [("text", self.name)]
            raise FileError("each number has a unit next to it: remove the units", self._locate(0), self.name, remedies)
        self._assess_year_order(chosen)
        if not self._is_text:
            self.facts = self._describe(chosen)
        self.kind = self._find_type(chosen)
        is_inferred_text = self._declared is None and is_text_for_numbers(self.facts, _TEXT_RULES)
        if is_inferred_text or self._number_form is not None:
            self._number_form = chosen.form
        self._chosen = None if self.kind is AttributeType.STRING else chosen
        self.kind = AttributeType.STRING if self._is_text else self.kind
        # Some of the numbers may not be valid dates.
        self.may_lack_times |= self._has_gap or chosen.numbers.calendar_width is not None

    @property
    def declaration(self) -> Declaration | None:
        if self.kind is None:
            return None
        chosen = choose_declaration(self.facts, _TEXT_RULES)
        return chosen if chosen.kind is self.kind else Declaration(self.kind)

    def write_for(self, declaration: Declaration) -> None:
        self._has_own_unit |= declaration.unit is not None or declaration.kind.is_text

    @property
    def has_times(self) -> bool:
        if (chosen := self._chosen) is None:
            return False
        return chosen.form.kind is ValueKind.TIME or (chosen.form.kind is ValueKind.NUMBER and chosen.numbers.are_times)

    @property
    def has_only_dates(self) -> bool:
        if (chosen := self._chosen) is None:
            return False
        return chosen.has_only_dates if chosen.form.kind is ValueKind.TIME else chosen.numbers.are_days

    @property
    def has_hours(self) -> bool:
        return self._spellings.has_spelling or (self._has_hours and self.sample is not None)

    @property
    def has_colons(self) -> bool:
        return ":" in (self.sample or "")

    @property
    def unit(self) -> str | None:
        chosen = self._chosen
        is_number = chosen is not None and chosen.form.kind is ValueKind.NUMBER and not chosen.numbers.are_days
        return chosen.numbers.unit if chosen is not None and is_number else None

    @property
    def least_number(self) -> float | None:
        return None if self._chosen is None or self.unit is None else self._chosen.numbers.least

    def declare_unit(self, unit: str) -> None:
        if self._chosen is not None and self._chosen.form.kind is ValueKind.NUMBER:
            self._chosen.numbers.declare_unit(unit)

    @property
    def takes_offsets(self) -> bool:
        if self._chosen is None or self._is_text or not self.has_times:
            return False
        return self._chosen.form.kind is ValueKind.TIME or self.kind is _TIMESTAMP

    @property
    def mismatches(self) -> Mismatches | None:
        if (chosen := self._chosen) is None or chosen.first_miss is None:
            return None
        return Mismatches(chosen.miss_count, *chosen.first_miss)

    @property
    def is_in_ms(self) -> bool:
        if (chosen := self._chosen) is None or self._is_text or chosen.miss_count:
            return False
        return chosen.form.kind is ValueKind.TIME and not chosen.has_digits_below_ms and not self._has_own_unit

    @property
    def is_rfc3339(self) -> bool:
        """Whether a timestamp attribute can parse the column's strings unchanged, judging by the first one."""
        return self.sample is not None and parse_timestamp_ms(self.sample) is not None

    def mark_event_time(self) -> None:
        """Mark this as the detected event time column, so that its numbers are converted to milliseconds."""
        if self._declared is None and self.kind in {_LONG, _DOUBLE}:
            self.kind = _TIMESTAMP

    def _describe(self, chosen: _Candidate) -> ColumnFacts:
        facts, numbers = chosen.facts, chosen.numbers
        facts.counts[_CELL_KINDS[chosen.form.kind]] = chosen.hit_count
        facts.has_gap = self._has_gap
        if chosen.form.kind is ValueKind.NUMBER:
            facts.has_point = numbers.has_point
            facts.has_fraction |= not numbers.is_integral
            facts.exceeds_long = numbers.least < -LONG_MAX or numbers.greatest >= LONG_MAX
            facts.has_leading_zeros = self._has_padded_codes
            facts.has_codes = (
                self._has_padded_codes or self._has_codes or (self._has_e_codes and not self._has_fractions)
            )
        return facts

    def _find_type(self, chosen: _Candidate) -> AttributeType:
        """Return the declared type, or else the one that fits the cells. Raises FileError if they are not longs."""
        if self._declared is None:
            return choose_declaration(self.facts, _TEXT_RULES).kind
        if self._declared is _LONG and not chosen.numbers.is_long:
            if self._may_widen and not self.facts.rounds_integer:
                return _DOUBLE
            problem = "is not a 64-bit integer, but the topic's attribute has the type long"
            self.broken_rule = CellRule(partial(self._fits_long, chosen.form), problem)
            raise FileError(
                "the column has values that are not 64-bit integers, but the topic's attribute has the type long",
                None,
                self.name,
            )
        return self._declared

    def _finalize_as_text(self, conventions: Mapping[str, str]) -> None:
        """Give the column the string or declared type, or raise FileError if some cells violate the expected format."""
        if not self._value_count:
            return
        best = min(
            self._candidates,
            key=lambda one: (one.miss_count, conventions.get(one.form.option, one.form.value) != one.form.value),
            default=None,
        )
        is_rare = self._declared is None and best is not None and best.miss_count >= best.hit_count
        if best is None or best.first_miss is None or is_rare or self._is_mixed:
            self.kind = self._declared or AttributeType.STRING
            return
        row, text = best.first_miss
        expected = (
            _TYPE_PHRASES.get(self._declared, "a valid value")
            if self._declared
            else f"of the same type as the other values ({best.form.kind})"
        )
        # Do not suggest reading times as text: the offending row is probably a total or a note.
        is_time = best.form.kind is ValueKind.TIME
        remedies = [] if self._declared or is_time else [("text", self.name)]
        remedies += [] if is_time or self._declared is _TIMESTAMP else [("mixed", self.name)]
        remedies += self._suggest_year_first()
        self.broken_rule = CellRule(partial(self._fits, best.form), f"is not {expected}", is_time)
        raise FileError(f"{text!r} is not {expected}", self._locate(row), self.name, remedies)

    def _fits_long(self, form: ValueFormat, cells: pa.Array) -> pa.Array:
        return _are_long(self._parse(form, cells))

    def _fits(self, form: ValueFormat, cells: pa.Array) -> pa.Array:
        is_null_word = pc.is_in(pc.utf8_lower(cells), value_set=NULL_STRINGS)
        return cast("pa.Array", pc.or_(self._parse(form, cells).is_valid(), is_null_word))

    def values(self, cells: pa.Array, offsets_s: pa.Array | None = None) -> Sequence[object]:
        if self._number_form is not None:
            return pc.coalesce(self._number_form.read(cells), _clear_null_strings(cells)).to_pylist()
        found = self._read(cells, offsets_s)
        if self._chosen is None or not self._chosen.miss_count or self._is_text:
            return found
        texts = _clear_null_strings(cells)
        return [text if value is None else value for value, text in zip(found, texts.to_pylist(), strict=True)]

    def _read(self, cells: pa.Array, offsets_s: pa.Array | None) -> Sequence[object]:
        if (chosen := self._chosen) is None or self._is_text:
            return cells.to_pylist()
        if chosen.has_digits_below_ms:
            return self._write_precise_times(chosen, cells, offsets_s)
        if chosen.form.kind is ValueKind.TIME:
            times_ms = subtract_offsets(self.times_ms(cells), offsets_s)
            return format_timestamps(pa.array(times_ms, pa.timestamp("ms"))) if self._has_own_unit else times_ms
        found = self._parse(chosen.form, cells)
        if self._has_own_unit and self.kind is _TIMESTAMP:
            return parse_integers(found) if chosen.numbers.is_long else found.cast(pa.float64()).to_pylist()
        match self.kind:
            case AttributeType.LONG:
                return parse_integers(found)
            case AttributeType.TIMESTAMP:
                return subtract_offsets(self.times_ms(cells), offsets_s)
            case AttributeType.DOUBLE:
                return found.cast(pa.float64()).to_pylist()
            case _:
                return found.to_pylist()

    def _write_precise_times(self, chosen: _Candidate, cells: pa.Array, offsets_s: pa.Array | None) -> Sequence[object]:
        """Return times with all their digits. A text that an attribute cannot parse is rewritten in RFC 3339."""
        times_us = chosen.form.read(cells)
        if offsets_s is not None:
            times_us = pc.subtract(times_us, pc.multiply(pc.fill_null(offsets_s, 0), 1_000_000))
        written = append_offsets(cells, offsets_s)
        texts: list[str | None] = []
        for text, time_us in zip(written, times_us.to_pylist(), strict=True):
            if text is None or time_us is None:
                texts.append(None)
            elif _RFC_3339.fullmatch(text):
                texts.append(text)
            else:
                nanoseconds = _BELOW_MICROSECONDS.search(text)
                texts.append(f"{np.datetime64(time_us, 'us')}{nanoseconds[1] if nanoseconds else ''}+00:00")
        return texts

    def lacks_zone(self, cells: pa.Array) -> pa.Array | None:
        return lacks_zone(cells) if self.unit in {None, TICKS} else pa.repeat(False, len(cells))

    def times_ms(self, cells: pa.Array) -> Sequence[int | None]:
        assert self._chosen is not None, f"Column {self.name} has no times."
        found = self._parse(self._chosen.form, cells)
        if self._chosen.form.kind is ValueKind.TIME:
            return to_milliseconds(found)
        return to_epoch_ms(found, self._chosen.numbers, self.name)

    def hours_ms(self, cells: pa.Array) -> Sequence[int | None]:
        if self._spellings.has_spelling:
            return to_milliseconds(self._spellings.parse(cells))
        return to_milliseconds(parse_times_of_day(cells))


class TypedColumn:
    """A column of a typed format. If `is_verbatim`, values are stored unchanged and cannot be converted to strings."""

    def __init__(
        self,
        name: str,
        locate: RowLocator,
        hints: ColumnHints = NO_HINTS,
        *,
        is_verbatim: bool = False,
        may_quote_numbers: bool = False,
    ) -> None:
        self.name = name
        self.facts = ColumnFacts()
        self.may_quote_numbers = may_quote_numbers
        self.declaration: Declaration | None = None
        self.kind: AttributeType | None = None
        self.broken_rule: CellRule | None = None
        self.date_doubt: FileError | None = None
        self.date_readings: DateReadings | None = None
        self._locate = locate
        self._declared = hints.kind
        self._is_verbatim = is_verbatim
        self._is_event_time = hints.is_event_time
        self._may_widen = hints.may_widen
        self._is_mixed = hints.is_mixed
        self._numbers = hints.new_numbers()
        text_hints = ColumnHints(
            is_event_time=hints.is_event_time,
            unit=hints.unit,
            dates=hints.dates,
            now_s=hints.now_s,
        )
        # Digits in quotes are epoch times only if the user has named the column as the event time.
        number_forms = [POINT] if hints.is_event_time else []
        forms = [*number_forms, *get_time_formats(hints.dates)]
        self._texts = TextColumn(name, locate, text_hints, forms=forms)
        self._spellings = SpellingSurvey(name)
        self._first_rows: dict[AttributeType | None, int] = {}
        # The facts of the strings for as long as all of them may be quantities.
        may_be_quantity = may_quote_numbers and hints.kind is None and not has_label_name(FieldPath((name,)))
        self._quoted = ColumnFacts() if may_be_quantity else None
        self._has_only_markers = True
        # The first row with a string that the declared type cannot convert.
        self._unread_row: int | None = None
        self._has_gap = False
        self._has_only_dates = True
        self._has_time_type = False
        self.sample: str | None = None
        self.may_lack_times = False

    def observe(self, cells: pa.Array, first_row: int) -> None:
        # The nulls of a dictionary may be among its values, where `null_count` does not see them.
        cells = _decode_cells(cells)
        self._has_gap |= cells.null_count > 0
        if cells.null_count == len(cells):
            return
        if self.sample is None:
            # Do not format a nested value, which may be as large as the file.
            if pa.types.is_nested(cells.type):
                self.sample = OBJECT_PLACEHOLDER if pa.types.is_struct(cells.type) else LIST_PLACEHOLDER
            else:
                self.sample = str(cells.drop_null()[0].as_py())
        self._has_time_type |= pa.types.is_time(cells.type)
        if pa.types.is_duration(cells.type) and self._declared in {_LONG, _DOUBLE}:
            cells = pc.divide(cells.cast(pa.duration("us"), safe=False).cast(pa.int64()), 1_000.0)
        kind = to_attribute_type(cells.type)
        if pa.types.is_uint64(cells.type) and pc.max(cells).as_py() > LONG_MAX:
            kind = _DOUBLE
        self._first_rows.setdefault(kind, first_row + pc.index(cells.is_valid(), True).as_py())
        add_cells(self.facts, cells)
        if kind not in {_LONG, _DOUBLE, AttributeType.STRING}:
            self._spellings.rule_out()
        self._spellings.observe(cells)
        if kind in {_LONG, _DOUBLE}:
            self._numbers.observe(cells)
            self._has_gap |= pa.types.is_floating(cells.type) and bool(pc.any(pc.is_nan(cells)).as_py())
        elif kind is AttributeType.STRING:
            self._texts.observe(cells.cast(pa.string()), first_row)
            self._observe_quoted(cells.drop_null())
            self._observe_unread(cells, first_row)
        elif kind is _TIMESTAMP:
            self._has_only_dates = self._has_only_dates and _has_only_dates(_to_microseconds(cells))
            self.may_lack_times |= _has_pre_epoch(_to_microseconds(cells))
        elif kind is None and _may_exceed_python(cells.type):
            # Convert now, so that an overflow is reported before the first record is stored.
            cells.to_pylist()

    def _observe_quoted(self, texts: pa.Array) -> None:
        if self._quoted is None and not self._has_only_markers:
            return
        for text in texts.unique().to_pylist():
            if is_marker(text):
                continue
            self._has_only_markers = False
            if self._quoted is None or parse_number(text) is None:
                self._quoted = None
                return
            self._quoted.add_exact_value(text)

    def _observe_unread(self, texts: pa.Array, first_row: int) -> None:
        if self._declared is None or self._declared.is_text or self._unread_row is not None:
            return
        widest = _DOUBLE if self._declared is _LONG and self._may_widen else self._declared
        if (at := pc.index(_are_read(widest, texts), False).as_py()) >= 0:
            self._unread_row = first_row + at

    def conventions(self) -> dict[str, str]:
        return self._texts.conventions()

    def write_for(self, declaration: Declaration) -> None:
        """Do nothing, because typed times are written as text, which every unit reads."""

    def finalize(self, conventions: Mapping[str, str]) -> None:
        self.facts.has_gap = self._has_gap
        if self.facts.kinds == {CellKind.TEXT}:
            self._finalize_strings(conventions)
        elif self._has_only_markers:
            del self.facts.counts[CellKind.TEXT]
        elif self._is_text_with_stray_numbers():
            self.facts.counts[CellKind.TEXT] += self.facts.counts.pop(CellKind.NUMBER)
        # A column with several kinds of values gets no attribute. SQL still reads it as an undeclared field.
        has_one_kind = len(self.facts.kinds) == 1 and CellKind.CONTAINER not in self.facts.kinds
        self.declaration = choose_declaration(self.facts, _TYPED_RULES) if has_one_kind else None
        self.kind = None if self.declaration is None else self.declaration.kind
        self.may_lack_times |= self._has_gap or self._texts.may_lack_times or self._numbers.calendar_width is not None
        if self._declared is not None and not self._is_mixed:
            is_widening = self._declared is _LONG and self._may_widen and not self.facts.rounds_integer
            self._check_declared(_DOUBLE if is_widening else self._declared)

    def _is_text_with_stray_numbers(self) -> bool:
        """Return whether a few numbers are among words, as 1984 is among titles. A string attribute reads them all."""
        if self.facts.kinds != {CellKind.TEXT, CellKind.NUMBER} or self._quoted is not None or self._texts.is_rfc3339:
            return False
        number_count, value_count = self.facts.counts[CellKind.NUMBER], self.facts.counts.total()
        return 100 * number_count <= STRAY_PERCENT_MAX * value_count

    def _finalize_strings(self, conventions: Mapping[str, str]) -> None:
        try:
            self._texts.finalize(conventions)
            self.date_doubt = self._texts.date_doubt
            self.date_readings = self._texts.date_readings
        except FileError as error:
            self.date_doubt = error if any(option == "dates" for option, _ in error.remedies) else None
            if self._is_event_time:
                self.broken_rule = self._texts.broken_rule
                raise
        if self._texts.has_times and self._texts.is_rfc3339:
            self.facts = self._texts.facts
        elif self._quoted is not None and not self._has_only_markers:
            self.facts = self._quoted

    def _check_declared(self, declared: AttributeType) -> None:
        """Raise FileError if a value does not fit the type that the topic declares for the column."""
        if declared is AttributeType.STRING and not self._is_verbatim:
            return
        fitting: dict[AttributeType, set[AttributeType | None]] = {
            _LONG: {_LONG, _DOUBLE} if self._numbers.is_long else {_LONG},
            _DOUBLE: {_LONG, _DOUBLE},
            _TIMESTAMP: {_TIMESTAMP, _LONG, AttributeType.STRING if self.kind is _TIMESTAMP else _TIMESTAMP},
            AttributeType.STRING: {AttributeType.STRING, _LONG, _DOUBLE, AttributeType.BOOLEAN},
        }
        for kind, first_row in self._first_rows.items():
            row = self._unread_row if kind is AttributeType.STRING else first_row
            if row is not None and kind not in fitting.get(declared, {declared}):
                found = "a list or an object" if kind is None else f"a {kind}"
                fits = partial(_fit_declared, declared, fitting.get(declared, {declared}))
                self.broken_rule = CellRule(fits, f"does not have the type {declared} of the topic's attribute")
                raise FileError(
                    f"the value is {found}, but the topic's attribute has the type {declared}",
                    self._locate(row),
                    self.name,
                    [("mixed", self.name)],
                )

    @property
    def unit(self) -> str | None:
        if set(self._first_rows) == {AttributeType.STRING}:
            return self._texts.unit
        is_number = set(self._first_rows) <= {_LONG, _DOUBLE} and not self._numbers.are_days
        return self._numbers.unit if is_number else None

    @property
    def least_number(self) -> float | None:
        if set(self._first_rows) == {AttributeType.STRING}:
            return self._texts.least_number
        return None if self.unit is None else self._numbers.least

    def declare_unit(self, unit: str) -> None:
        self._numbers.declare_unit(unit)

    @property
    def takes_offsets(self) -> bool:
        return set(self._first_rows) == {_TIMESTAMP} or self._has_time_texts

    @property
    def mismatches(self) -> Mismatches | None:
        return None

    @property
    def has_times(self) -> bool:
        if set(self._first_rows) <= {_LONG, _DOUBLE}:
            return self._numbers.are_times
        return set(self._first_rows) == {_TIMESTAMP} or self._texts.has_times

    @property
    def has_only_dates(self) -> bool:
        if set(self._first_rows) <= {_LONG, _DOUBLE}:
            return self._numbers.are_days
        return self._has_only_dates if set(self._first_rows) == {_TIMESTAMP} else self._texts.has_only_dates

    @property
    def has_hours(self) -> bool:
        if self._spellings.has_spelling:
            return True
        return self._has_time_type or (set(self._first_rows) == {AttributeType.STRING} and self._texts.has_hours)

    @property
    def has_colons(self) -> bool:
        return self._has_time_type or self._texts.has_colons

    def mark_event_time(self) -> None:
        """Do nothing, because typed values are stored as the file has them."""

    @property
    def is_in_ms(self) -> bool:
        return False

    @property
    def _has_time_texts(self) -> bool:
        """Whether a timestamp attribute will read its texts, which takes those without an offset for UTC."""
        is_time = self.kind is _TIMESTAMP and self._declared is not AttributeType.STRING
        return is_time and self._texts.has_times

    def values(self, cells: pa.Array, offsets_s: pa.Array | None = None) -> Sequence[object]:
        """Return the values as `insert` stores them, except that a string attribute always gets text."""
        cells = _decode_cells(cells)
        is_text = self._declared is AttributeType.STRING
        if pa.types.is_timestamp(cells.type):
            return format_timestamps(localize_times(cells, offsets_s))
        if pa.types.is_date(cells.type) and offsets_s is not None and not is_text:
            return format_timestamps(localize_times(cells.cast(pa.timestamp("ms")), offsets_s))
        if pa.types.is_date(cells.type) or (is_text and to_attribute_type(cells.type) is not None):
            return cells.cast(pa.string()).to_pylist()
        if pa.types.is_duration(cells.type):
            durations = cells.cast(pa.duration("us"), safe=False).to_pylist()
            return [None if one is None else str(one) for one in durations] if is_text else durations
        if offsets_s is not None and self._has_time_texts:
            return append_offsets(cells.cast(pa.string()), offsets_s)
        return cells.to_pylist()

    def keys(self, cells: pa.Array) -> Sequence[object]:
        """Convert cells to keys. 5 and 5.0 give the same key, because pandas writes 5.0 if any value is missing."""
        cells = _decode_cells(cells)
        if to_attribute_type(cells.type) is not _DOUBLE:
            return self.values(cells)
        return [_number_to_key(number) for number in cells.to_pylist()]

    def lacks_zone(self, cells: pa.Array) -> pa.Array | None:
        cells = _decode_cells(cells)
        kind = to_attribute_type(cells.type)
        if kind is AttributeType.STRING:
            return self._texts.lacks_zone(cells.cast(pa.string()))
        is_zoned = pa.types.is_timestamp(cells.type) and cells.type.tz is not None
        is_epoch = kind in {_LONG, _DOUBLE} and self._numbers.unit not in {None, TICKS}
        return pa.repeat(False, len(cells)) if is_zoned or is_epoch else None

    def times_ms(self, cells: pa.Array) -> Sequence[int | None]:
        cells = _decode_cells(cells)
        match to_attribute_type(cells.type):
            case AttributeType.TIMESTAMP:
                return to_milliseconds(_to_microseconds(cells))
            case AttributeType.STRING:
                return self._texts.times_ms(cells.cast(pa.string()))
            case _:
                return to_epoch_ms(cells, self._numbers, self.name)

    def hours_ms(self, cells: pa.Array) -> Sequence[int | None]:
        cells = _decode_cells(cells)
        if pa.types.is_time(cells.type):
            return to_milliseconds(cells.cast(pa.time64("us"), safe=False).cast(pa.int64()))
        if self._spellings.has_spelling:
            return to_milliseconds(self._spellings.parse(cells))
        return self._texts.hours_ms(cells.cast(pa.string()))


def _clear_null_strings(cells: pa.Array) -> pa.Array:
    return pc.if_else(pc.is_in(pc.utf8_lower(cells), value_set=NULL_STRINGS), pa.scalar(None, cells.type), cells)  # pyright: ignore[reportReturnType] - arrays give an array


def _decode_cells(cells: pa.Array) -> pa.Array:
    cells = cells.dictionary_decode() if pa.types.is_dictionary(cells.type) else cells
    return widen_float32_column(cells) if pa.types.is_float32(cells.type) else cells


def _fit_declared(declared: AttributeType, fitting: Collection[AttributeType | None], cells: pa.Array) -> pa.Array:
    """Return which typed cells fit an attribute. All cells of the types in `fitting` do."""
    cells = _decode_cells(cells)
    kind = to_attribute_type(cells.type)
    if declared is _LONG and kind in {_LONG, _DOUBLE}:
        return _are_long(cells)
    if kind is AttributeType.STRING:
        return _are_read(declared, cells)
    return pa.repeat(kind in fitting or (declared in {_LONG, _DOUBLE} and pa.types.is_duration(cells.type)), len(cells))


def _are_read(declared: AttributeType, texts: pa.Array) -> pa.Array:
    """Return which strings an attribute converts, or takes for a missing value."""
    reader = ContentReader([Field(declared, FieldPath((0,)))])
    (is_mistyped,) = reader.read([texts.to_pylist()]).is_mistyped
    return pa.repeat(True, len(texts)) if is_mistyped is None else pa.array(~is_mistyped)


def _are_long(numbers: pa.Array) -> pa.Array:
    """Return which numbers, or texts of numbers, are 64-bit integers or stand for a missing value."""
    if pa.types.is_signed_integer(numbers.type):
        return pa.repeat(True, len(numbers))
    doubles = numbers.cast(pa.float64(), safe=False)
    is_long = pc.and_(pc.equal(doubles, pc.floor(doubles)), pc.less(pc.abs(doubles), float(LONG_MAX)))
    return cast("pa.Array", pc.fill_null(pc.or_(is_long, pc.invert(pc.is_finite(doubles))), True))


def _number_to_key(number: float | Decimal | None) -> object:
    if number is None or not math.isfinite(number):
        return None
    return str(whole) if (whole := int(number)) == number else number


def to_attribute_type(kind: pa.DataType) -> AttributeType | None:
    """Return the attribute type that reads an Arrow type, or None. The values may need a wider one."""
    types = pa.types
    if types.is_integer(kind):
        return _LONG
    if types.is_floating(kind) or types.is_decimal(kind):
        return _DOUBLE
    if types.is_string(kind) or types.is_large_string(kind) or types.is_string_view(kind):
        return AttributeType.STRING
    if types.is_boolean(kind):
        return AttributeType.BOOLEAN
    return _TIMESTAMP if types.is_timestamp(kind) or types.is_date(kind) else None


def describe_lost_digits(column: FileColumn, declared: AttributeType | None) -> str | None:
    """Return a warning if the attribute of an existing topic cannot keep the values of a column apart."""
    facts = column.facts
    if declared is _DOUBLE and (facts.rounds_integer or facts.merges_numbers):
        loss = "rounds its long numbers"
    elif declared is _TIMESTAMP and facts.time_unit is not TimeUnit.ms:
        loss = "keeps only the milliseconds of its times"
    elif declared is AttributeType.TIMESTAMP_US and facts.time_unit is TimeUnit.ns:
        loss = "keeps only the microseconds of its times"
    else:
        return None
    needed = choose_declaration(facts, TypeRules()).text
    return (
        f"the attribute for the column {column.name} has the type {declared}, which {loss}: to keep all digits, load"
        f" the file into a topic that declares it as {needed}"
    )


def _may_exceed_python(kind: pa.DataType) -> bool:
    """Return whether a type contains times or durations, whose range in Arrow exceeds that in Python."""
    return pa.types.is_temporal(kind) or any(_may_exceed_python(kind.field(at).type) for at in range(kind.num_fields))


def _has_point(texts: pa.Array) -> bool:
    with suppress(pa.ArrowInvalid):
        texts.cast(pa.int64())
        return False
    return bool(pc.any(pc.match_substring_regex(texts, "[.eE]")).as_py())


def _has_codes(texts: pa.Array) -> bool:
    """Return whether any string is a code rather than a number, such as 007 or the phone number +4922812345."""
    begins = pc.or_(pc.starts_with(texts, "0"), pc.starts_with(texts, "+"))
    return bool(pc.any(pc.match_substring_regex(texts.filter(begins), r"^(0\d|\+\d{8,}$)")).as_py())


def _has_exponents(numbers: pa.Array) -> bool:
    content = numbers.buffers()[2]
    return content is not None and b"e" in content.to_pybytes().lower()


def _is_out_of_range(numbers: pa.Array) -> pa.Array:
    """Return which texts of numbers overflow a double, or underflow to zero."""
    doubles = numbers.cast(pa.float64())
    is_lost = pc.and_(pc.equal(doubles, 0), pc.match_substring_regex(numbers, "^[^eE]*[1-9]"))
    return cast("pa.Array", pc.or_(pc.is_inf(doubles), is_lost))


def parse_integers(texts: pa.Array) -> Sequence[object]:
    """Parse integers that are written as `12`, `12.0` or `1.2e1`."""
    with suppress(pa.ArrowInvalid):
        return texts.cast(pa.int64()).to_pylist()
    with suppress(pa.ArrowInvalid):
        return pc.replace_substring_regex(texts, r"\.0*$", "").cast(pa.int64()).to_pylist()
    return texts.cast(pa.float64()).cast(pa.int64()).to_pylist()


def to_milliseconds(microseconds: pa.Array) -> Sequence[int | None]:
    """Convert microseconds to milliseconds, rounding down."""
    if not microseconds.null_count:
        return (np.asarray(microseconds) // 1_000).tolist()
    found = np.asarray(pc.fill_null(microseconds, 0)) // 1_000
    return pa.array(found, mask=np.asarray(microseconds.is_null())).to_pylist()


def _to_microseconds(times: pa.Array) -> pa.Array:
    return times.cast(pa.timestamp("us"), safe=False).cast(pa.int64())


def _has_pre_epoch(microseconds: pa.Array) -> bool:
    return bool(pc.any(pc.less(microseconds, 0)).as_py())


def _has_only_dates(microseconds: pa.Array) -> bool:
    return not (np.asarray(pc.fill_null(microseconds, 0)) % DAY_US).any()


def _exact_integers(numbers: pa.Array) -> np.ndarray:
    """Convert numbers or their texts. A null, a fraction or a number beyond 64 bits becomes 0."""
    with suppress(pa.ArrowInvalid):
        return np.asarray(pc.fill_null(numbers.cast(pa.int64()), 0))
    doubles = numbers.cast(pa.float64(), safe=False).to_numpy(zero_copy_only=False)
    return np.where((doubles == np.floor(doubles)) & (np.abs(doubles) < LONG_MAX), doubles, 0).astype(np.int64)


def to_epoch_ms(found: pa.Array, numbers: NumberStats, name: str) -> Sequence[int | None]:
    """Convert numeric times to epoch milliseconds. Raises: FileError.

    The numbers are calendar digits, or epoch times in s, ms, us or ns. Unless a unit was declared, their magnitude
    decides.
    """
    if (width := numbers.calendar_width) is not None:
        times_ms, is_valid = parse_digits(_exact_integers(found), width)
        return pa.array(times_ms, mask=~is_valid).to_pylist()
    divisor = numbers.divisor()
    if divisor is None:
        raise FileError(
            f"the numbers from {numbers.least:.15g} to {numbers.greatest:.15g} are not plausible epoch times",
            None,
            name,
        )
    origin_ms = ORIGINS_MS.get(numbers.unit or "", 0)
    if not numbers.has_point and divisor >= 1:
        exact = pc.divide(found.cast(pa.int64()), int(divisor))
        return cast("Sequence[int | None]", pc.add(exact, origin_ms).to_pylist())
    doubles = pc.add(pc.divide(found.cast(pa.float64()), divisor), float(origin_ms))
    return cast("Sequence[int | None]", pc.round(doubles).cast(pa.int64(), safe=False).to_pylist())
