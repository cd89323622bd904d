"""Event times that are composed from the parts in several columns, or read with a `strptime` pattern.

The columns themselves are stored like any other. Their cells are read as text, whatever type the file gives them.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final, cast

import pyarrow as pa
import pyarrow.compute as pc

from store.model.identifiers import quote_name

from .arrow_cells import translate_arrow_errors
from .errors import FileError
from .time_names import DAY_OF_YEAR, TIME_OF_DAY
from .value_formats import (
    COMMA,
    MONTHS,
    NULL_STRINGS,
    POINT,
    YEAR,
    ValueFormat,
    ValueKind,
    get_time_formats,
    parse_spaced_parts,
    parse_times_of_day,
)

CellsByName = Mapping[str, Sequence[pa.Array]]
"""The cells of some columns. A column has one array for each type of its values."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_DAY_US: Final = 86_400_000_000
_EXAMPLE: Final = datetime(2026, 1, 5, 9, 30, tzinfo=UTC)
# All fields of this time differ. It is a Monday, so that it is the first day of its week.
_AFTERNOON: Final = datetime(2026, 11, 23, 21, 47, 38, 123456, tzinfo=UTC)
_SAME_CALENDAR_YEAR: Final = 2037
_FIRST_VALUES: Final = {"microsecond": 0, "second": 0, "minute": 0, "hour": 0, "day": 1, "month": 1}
# Common slips, and shorthands that only strftime knows, each with the directives that were meant.
_CORRECTIONS: Final = (
    {"F": "%Y-%m-%d", "D": "%m/%d/%y", "T": "%H:%M:%S", "R": "%H:%M", "h": "%b"},
    {"H": "%I", "k": "%I"},
    {"I": "%H", "l": "%H"},
    {"M": "%m"},
    {"D": "%d"},
    {"Y": "%G", "U": "%V", "W": "%V"},
)
_DIRECTIVE: Final = re.compile(r"%[-_^#]*\d*[EO:]?(.)")
# These differ from a standard directive only in padding or case, which strptime ignores.
_STANDARD_LETTERS: Final = {"e": "d", "k": "H", "l": "I", "P": "p"}
_DIGIT_COUNTS: Final = {"Y": 4, "y": 2, "m": 2, "d": 2, "j": 3, "H": 2, "I": 2, "M": 2, "S": 2}
_DIGIT_PATTERN: Final = re.compile(f"(?:%[{''.join(_DIGIT_COUNTS)}])+")
_WEEKDAYS: Final = frozenset("aAuw")
# As a number, 2020.10 would be 2020.1.
_FALSE_FRACTION: Final = re.compile(r"%\w[.,]%\w")
# pandas writes 1.0 for 1 in a column that has an empty cell.
_WHOLE_FLOAT: Final = r"^(\d+)[.,]0+$"
_DEFAULTS: Final = {"year": "", "month": "1", "day": "1", "hour": "0", "minute": "0", "second": "0"}


@dataclass(frozen=True, slots=True)
class ComposedTime:
    """Reads `columns` with a `pattern`, for which their cells are joined by spaces, or else as `parts`.

    The pattern has only standard directives (`standardize_pattern`).
    """

    columns: Sequence[str]
    pattern: str | None = None
    parts: Sequence[str] = ()

    @property
    def name(self) -> str:
        """The value of the option `time` that names the columns."""
        return self.columns[0] if len(self.columns) == 1 else ",".join(map(quote_name, self.columns))

    @property
    def has_zone(self) -> bool:
        return "z" in _DIRECTIVE.findall(self.pattern or "")

    @property
    def has_only_dates(self) -> bool:
        if self.pattern is None:
            return "hour" not in self.parts and TIME_OF_DAY not in self.parts
        return _AFTERNOON.strftime(self.pattern) == _AFTERNOON.replace(hour=20).strftime(self.pattern)

    @property
    def expectation(self) -> str:
        if self.pattern is None:
            return f"a valid {', '.join(self.parts[:-1])} and {self.parts[-1]}"
        return f"a time in the format {self.pattern!r}"

    def list_texts(self, cells: CellsByName, row_count: int) -> list[pa.Array]:
        """Return each column as text, with null for a missing value. Raises: FileError."""
        texts: list[pa.Array] = []
        for name in self.columns:
            with translate_arrow_errors(name):
                arrays = [_to_texts(array) for array in cells[name] if not pa.types.is_nested(array.type)]
            texts.append(pc.coalesce(*arrays, pa.nulls(row_count, pa.string())))
        return texts

    def list_formats(self, name: str, *, is_timestamp: bool) -> list[ValueFormat]:
        """Return the formats that give a column of the pattern its usual type without misreading it.

        `is_timestamp` is whether the topic requires a time. Without a format, the column is text.
        """
        pattern = self.pattern or ""
        pieces = [pattern] if len(self.columns) == 1 else pattern.split()
        if len(pieces) != len(self.columns):
            if is_timestamp:
                return list(get_time_formats(None))
            return [] if _FALSE_FRACTION.search(pattern) else [POINT, COMMA]
        piece = pieces[self.columns.index(name)]
        if is_timestamp or _looks_like_time(piece):
            return [ValueFormat(ValueKind.TIME, ComposedTime([name], piece).parse_column)]
        return [] if _FALSE_FRACTION.search(piece) or " " in piece else [POINT, COMMA]

    def parse_column(self, texts: pa.Array) -> pa.Array:
        """Parse a time that has only one column."""
        return self.parse([texts])

    def parse(self, texts: Sequence[pa.Array]) -> pa.Array:
        """Return epoch microseconds, or null for an invalid time. A time without a zone is in UTC."""
        if self.pattern is None:
            return _parse_parts(dict(zip(self.parts, texts, strict=True)))
        return _parse_pattern(texts, self.pattern)


def standardize_pattern(pattern: str) -> str:
    """Replace variants such as %-H and %P, which only some systems can write, by the directives that read the same."""
    return _DIRECTIVE.sub(lambda found: "%" + _STANDARD_LETTERS.get(found[1], found[1]), pattern)


def check_pattern(pattern: str) -> None:
    """Raise FileError unless `strptime` reads a time in this pattern without ignoring or inventing a field."""
    problem = _find_problem(pattern)
    if problem is None:
        return
    corrected = dict.fromkeys(_replace_directives(pattern, correction) for correction in _CORRECTIONS)
    remedies = [("time_format", one) for one in corrected if _find_problem(one) is None]
    raise FileError(f"the time format {pattern!r} {problem}", remedies=remedies[:1])


def _find_problem(pattern: str) -> str | None:
    """Write an example in the pattern and read it again. It must be the same time, cut off at some unit."""
    pattern = standardize_pattern(pattern)
    if "Z" in _DIRECTIVE.findall(pattern):
        return "has %Z, which ignores the zone: use %z for offsets such as +0100"
    try:
        if not _has_year(pattern):
            return "has no year: write a strptime pattern such as '%Y-%m-%d %H:%M'"
        text = _AFTERNOON.strftime(pattern)
        found = _strptime(text, pattern)
    except (ValueError, re.error) as error:
        return f"is not a valid strptime pattern: {error}"
    is_faithful = found in _list_truncations(_AFTERNOON) and found.strftime(pattern) == text
    if not is_faithful:
        return f"would read {text!r}, which stands for {_AFTERNOON:%Y-%m-%d %H:%M:%S}, as {found:%Y-%m-%d %H:%M:%S}"
    # The hour 21 survives a round trip even if its "pm" is ignored.
    morning = _AFTERNOON.replace(hour=9).strftime(pattern)
    evening = morning.replace("AM", "PM")
    if evening != morning and _parse_text(evening, pattern) == _parse_text(morning, pattern):
        return f"would read {evening!r} as a time in the morning"
    return None


def _has_year(pattern: str) -> bool:
    return _AFTERNOON.strftime(pattern) != _AFTERNOON.replace(year=_SAME_CALENDAR_YEAR).strftime(pattern)


def _list_truncations(time: datetime) -> list[datetime]:
    found = [time]
    for field, first_value in _FIRST_VALUES.items():
        found.append(found[-1].replace(**{field: first_value}))
    return found


def _replace_directives(pattern: str, replacements: Mapping[str, str]) -> str:
    return _DIRECTIVE.sub(lambda found: replacements.get(found[1], found[0]), pattern)


def _looks_like_time(pattern: str) -> bool:
    """Return whether type inference would take texts in this pattern for times."""
    if not _has_year(pattern):
        return False
    example = pa.array([_EXAMPLE.strftime(pattern)])
    return any(not form.read(example).null_count for form in (*get_time_formats(None), YEAR))


def drop_midnight(texts: pa.Array) -> pa.Array:
    """Reduce timestamps at midnight to their dates, because pandas and spreadsheets store dates as timestamps."""
    return pc.replace_substring_regex(texts, r"^(\d{4}-\d\d-\d\d) 00:00:00(?:\.0+)?$", r"\1")


def _to_texts(cells: pa.Array) -> pa.Array:
    if pa.types.is_floating(cells.type):
        # Arrow would write a large whole number with an exponent.
        numbers = cells.cast(pa.float64()).to_pylist()
        cells = pa.array([None if one is None else repr(one).removesuffix(".0") for one in numbers], pa.string())
    texts = pc.utf8_trim_whitespace(cells.cast(pa.string()))
    return pc.if_else(pc.is_in(pc.utf8_lower(texts), value_set=NULL_STRINGS), pa.scalar(None, pa.string()), texts)  # pyright: ignore[reportReturnType] - arrays give an array


def _parse_parts(texts: Mapping[str, pa.Array]) -> pa.Array:
    parts = {part: pc.replace_substring_regex(cells, _WHOLE_FLOAT, r"\1") for part, cells in texts.items()}
    if "month" in parts:
        abbreviations = pc.replace_substring_regex(pc.ascii_lower(parts["month"]), r"^([a-z]{3})[a-z]*\.?$", r"\1")
        named_months = pc.add(pc.index_in(abbreviations, value_set=MONTHS), 1).cast(pa.string())
        parts["month"] = pc.coalesce(named_months, parts["month"])
    if "millisecond" in parts:
        is_valid = pc.match_substring_regex(parts["millisecond"], r"^\d{1,3}$")
        digits = pc.if_else(is_valid, pc.utf8_lpad(parts["millisecond"], 3, "0"), pa.scalar(None, pa.string()))
        parts["second"] = pc.binary_join_element_wise(parts["second"], digits, ".")
    times_us = _parse_fields(parts)
    if DAY_OF_YEAR in parts:
        is_valid = pc.match_substring_regex(parts[DAY_OF_YEAR], r"^0*[1-9]\d{0,2}$")
        days = pc.if_else(is_valid, parts[DAY_OF_YEAR], pa.scalar(None, pa.string())).cast(pa.int64())
        times_us = pc.add(times_us, pc.multiply(pc.subtract(days, 1), _DAY_US))
        is_in_year = pc.less_equal(times_us, _parse_fields({**parts, "month": "12", "day": "31"}))
        times_us = pc.if_else(is_in_year, times_us, pa.scalar(None, pa.int64()))
    if TIME_OF_DAY in parts:
        return cast("pa.Array", pc.add(times_us, parse_times_of_day(parts[TIME_OF_DAY])))
    return cast("pa.Array", times_us)


def _parse_fields(parts: Mapping[str, pa.Array | str]) -> pa.Array:
    fields = [parts.get(part, default) for part, default in _DEFAULTS.items()]
    return parse_spaced_parts(pc.binary_join_element_wise(*fields, " "))


def _parse_pattern(texts: Sequence[pa.Array], pattern: str) -> pa.Array:
    pieces = pattern.split()
    if len(pieces) == len(texts):
        texts = [drop_midnight(cells) for cells in texts]
    joined = pc.binary_join_element_wise(*texts, " ").dictionary_encode()
    distinct = joined.dictionary.to_pylist()
    widths = [_count_digits(piece) for piece in pieces]
    if any(widths):
        distinct = [_restore_digits(text, pieces, widths) for text in distinct]
    times_us = [None if text is None else _parse_text(text, pattern) for text in distinct]
    return pa.array(times_us, pa.int64()).take(joined.indices)


def _count_digits(piece: str) -> int:
    """Return the number of digits that a piece of a pattern reads, or 0 if it reads other characters too."""
    if not _DIGIT_PATTERN.fullmatch(piece):
        return 0
    return sum(_DIGIT_COUNTS[letter] for letter in _DIRECTIVE.findall(piece))


def _restore_digits(text: str, pieces: Sequence[str], widths: Sequence[int]) -> str | None:
    """Restore the leading zeros that numbers have lost. With %H%M, `strptime` would read 130 as 13:00.

    Return None if a number lacks other digits.
    """
    words = text.split()
    if len(words) != len(pieces):
        return text
    for at, width in enumerate(widths):
        if not width or (len(words[at]) == width and words[at].isdecimal()):
            continue
        digits = re.sub(_WHOLE_FLOAT, r"\1", words[at])
        # A year has no leading zero to lose.
        if pieces[at].startswith("%Y") and len(digits) != width:
            return None
        words[at] = digits.rjust(width, "0")
    return " ".join(words)


def _parse_text(text: str, pattern: str) -> int | None:
    try:
        found = _strptime(text, pattern)
    except ValueError:
        return _parse_hour_24(text, pattern)
    return (found - _EPOCH) // _MICROSECOND


def _parse_hour_24(text: str, pattern: str) -> int | None:
    """Read 24:00:00 as midnight at the end of the day, as ISO 8601 does."""
    try:
        found = _strptime(text, _replace_directives(pattern, {"H": "24"}))
    except ValueError:
        return None
    if found.minute or found.second or found.microsecond:
        return None
    return (found - _EPOCH) // _MICROSECOND + _DAY_US


def _strptime(text: str, pattern: str) -> datetime:
    """Parse a time, which is in UTC unless it has an offset. An ISO week begins on Monday. Raises: ValueError."""
    if "%V" in pattern and _WEEKDAYS.isdisjoint(_DIRECTIVE.findall(pattern)):
        text, pattern = f"{text} 1", f"{pattern} %u"
    found = datetime.strptime(text, pattern)  # noqa: DTZ007 - the zone is added below
    # strptime moves a day 366 or a week 53 that does not exist into the next year.
    is_day_moved = "%j" in pattern and "%Y" in pattern and f"{found:%Y}" not in text
    is_week_moved = "%G" in pattern and f"{found:%G}" not in text
    if is_day_moved or is_week_moved:
        raise ValueError("the year has no such day")
    return found.replace(tzinfo=found.tzinfo or UTC)
