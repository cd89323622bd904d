"""Finds the options that would read a rejected event time, by trying them on the first rows of the file."""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise, product
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from .composed_times import ComposedTime, drop_midnight
from .options import YEAR_FIRST
from .time_names import (
    find_part,
    find_part_columns,
    has_finer_column,
    is_time_of_day_name,
    is_week_or_quarter,
    match_parts,
    may_name_time,
)
from .type_inference import FileColumn
from .value_formats import YEAR

SAMPLE_ROWS: Final = 200
_PATTERNS_MAX: Final = 3
_TEXT_CHARACTERS_MAX: Final = 60
_YEAR_2100_US: Final = 4_102_444_800_000_000
_FIELD: Final = re.compile(r"\d+|[A-Za-z]{3,}|(?<![A-Za-z])[AaPp][Mm]\b")
_OFFSET: Final = re.compile(r"(?<=[:\d]\d\d)( ?)(?:Z|[+-]\d\d:?\d\d)$")
# The directives that one run of digits or letters may stand for, in the orders in which people write them.
_DATES: Final = (
    "Y m d", "Y b d", "Y B d", "d m Y", "m d Y", "d b Y", "d B Y", "b d Y", "B d Y", "y m d", "d m y", "m d y", "d b y",
    "b d y", "Ymd", "dmY", "mdY", "ymd", "dmy", "mdy",
)  # fmt: skip
_CLOCKS: Final = ("", "H", "H M", "H M S", "H M S f", "HM", "HMS", "HMS f", "I p", "I M p", "I M S p")
_WHOLE_TIMES: Final = ("Y", "Y m", "m Y", "Y b", "b Y", "Y B", "B Y", "b y", "Ym", "Y j", "ymdHMS", "ymdHM")
_LAYOUTS: Final = [
    (date.split(), clock.split()) for date, clock in (*product(_WHOLE_TIMES, [""]), *product(_DATES, _CLOCKS))
]
_DIRECTIVES_BY_PART: Final = {"year": "Yy", "month": "mbB", "day": "dj", "hour": "HI", "minute": "M", "second": "S"}
_DAY_AND_MONTH: Final = r"(?:[A-Za-z]{3,9}\.?[ /-]+\d\d?|\d\d?\.?[ /-]?[A-Za-z]{3,9}|\d\d?[/.-]\d\d?\.?)"
_WITHOUT_YEAR: Final = re.compile(
    rf"(?:[A-Za-z]{{3}},? )?{_DAY_AND_MONTH},?[ T]+\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?(?: ?[AaPp][Mm])?"
)
_WIDTHS: Final = {"Y": 4, "j": 3}


def suggest_parts(names: Sequence[str]) -> ComposedTime | None:
    """Return the time that columns such as `year`, `month` and `day` form, judging by their names."""
    columns = find_part_columns(names)
    parts = match_parts(columns)
    return None if parts is None else ComposedTime(columns, parts=parts)


def suggest_for_untimed(columns: Sequence[FileColumn]) -> list[dict[str, str]]:
    """Return sets of options that may find times in a file without detected ones, judging by names and first values."""
    names = [column.name for column in columns]
    if parts := suggest_parts(names):
        return [{"time": parts.name}]
    for column in columns:
        if may_name_time(column.name) and not column.has_times and column.sample is not None:
            others = [name for name in names if name != column.name]
            remedies = suggest_formats([column.name], [pa.array([column.sample])])
            patterns = [value for option, value in remedies if option == "time_format"]
            if patterns := [pattern for pattern in patterns if not _drops_column(pattern, others)]:
                return _suggest_with_hours(column, columns, patterns)
    return []


def _suggest_with_hours(
    dates: FileColumn, columns: Sequence[FileColumn], patterns: Sequence[str]
) -> list[dict[str, str]]:
    """Return the options for these patterns of a column, which also read the time of day if another column has it."""
    hours = [one for one in columns if one is not dates and one.sample and is_time_of_day_name(one.name, dates.name)]
    if not hours or not ComposedTime([dates.name], patterns[0]).has_only_dates:
        return [{"time": dates.name, "time_format": pattern} for pattern in patterns]
    pair = ComposedTime([dates.name, hours[0].name])
    remedies = suggest_formats(pair.columns, [pa.array([dates.sample]), pa.array([hours[0].sample])])
    return [{"time": pair.name, "time_format": value} for option, value in remedies if option == "time_format"]


def _drops_column(pattern: str, others: Sequence[str]) -> bool:
    has_day = "%d" in pattern or "%j" in pattern
    return not has_day and has_finer_column(others, has_month=pattern != "%Y")


def lacks_year(text: str) -> bool:
    """Return whether a text has a day, a month and a time of day, but no year, as in syslog."""
    return _WITHOUT_YEAR.fullmatch(text) is not None


def reads_most(time: ComposedTime, texts: Sequence[pa.Array]) -> bool:
    """Return whether nine in ten rows with values have plausible times, which allows for a row of units or totals."""
    times_us = time.parse(texts)
    is_plausible = pc.and_(pc.greater_equal(times_us, 0), pc.less(times_us, _YEAR_2100_US))
    filled_count = len(_join(texts))
    return filled_count > 0 and 10 * (pc.sum(is_plausible).as_py() or 0) >= 9 * filled_count


def suggest_formats(columns: Sequence[str], texts: Sequence[pa.Array]) -> list[tuple[str, str]]:
    """Return a remedy for each way to read the cells of these columns as times."""
    is_composed = len(columns) > 1
    joined = _join([drop_midnight(cells) for cells in texts] if is_composed else texts)
    if not len(joined) or (is_composed and any(map(is_week_or_quarter, columns[1:]))):
        return []
    remedies = [] if YEAR.read(joined).null_count else [("dates", YEAR_FIRST)]
    # The longest text has all its leading zeros.
    example = max(joined.to_pylist(), key=len)
    patterns = [one for one in _list_patterns(example) if _agrees_with_names(one, columns)]
    if not _changes_month(joined):
        # Jan-15 could be a day.
        patterns = [pattern for pattern in patterns if not _is_month_and_short_year(pattern)]
    patterns = [one for one in patterns if reads_most(ComposedTime(columns, one), texts)]
    return remedies + [("time_format", pattern) for pattern in patterns[:_PATTERNS_MAX]]


def _is_month_and_short_year(pattern: str) -> bool:
    return re.fullmatch(r"%b.*%y", pattern) is not None and "%d" not in pattern


def _join(texts: Sequence[pa.Array]) -> pa.Array:
    return pc.binary_join_element_wise(*texts, " ").drop_null()


def _agrees_with_names(pattern: str, columns: Sequence[str]) -> bool:
    """Return whether no column with a name such as `minute` is read as another part."""
    pieces = pattern.split()
    if len(columns) == 1 or len(pieces) != len(columns):
        return True
    for name, piece in zip(columns, pieces, strict=True):
        letters = _DIRECTIVES_BY_PART.get(find_part(name) or "")
        if letters is not None and len(piece) == len("%M") and piece[1] not in letters:
            return False
    return True


def _changes_month(texts: pa.Array) -> bool:
    """Return whether each distinct text begins with another month than the one before it."""
    months = [str(text)[:3] for text in texts.unique().to_pylist()]
    return len(months) > 1 and all(one != other for one, other in pairwise(months))


def _list_patterns(example: str) -> Iterator[str]:
    """Yield the patterns that have the separators of an example, and a directive for each of its fields."""
    if len(example) > _TEXT_CHARACTERS_MAX:
        return
    zone = ""
    if ":" in example and (offset := _OFFSET.search(example)):
        example, zone = example[: offset.start()], f"{offset[1]}%z"
    fields = _FIELD.findall(example)
    separators = [text.replace("%", "%%") for text in _FIELD.split(example)]
    # A suffix such as ET may be a zone.
    if re.search("[A-Z]", separators[-1]):
        return
    for date, clock in _LAYOUTS:
        layout = [*date, *clock]
        if len(layout) != len(fields) or not all(map(_may_be, fields, layout)):
            continue
        if _fits_date(date, separators[1:-1]) and _fits_clock(clock, separators[len(date) + 1 : -1]):
            directives = ["".join(f"%{letter}" for letter in letters) for letters in layout]
            yield "".join(map(str.__add__, separators, [*directives, zone]))


def _fits_date(date: Sequence[str], separators: Sequence[str]) -> bool:
    """Return whether people write this date with the first of these separators, and a clock after the next one."""
    inner, rest = separators[: len(date) - 1], separators[len(date) - 1 :]
    # In 2020-Q1, 2020-W05 and 2020H1, the number is no month.
    if any(re.search("[A-LN-Za-ln-z]", separator) for separator in inner):
        return False
    # 2020.5 is the middle of a year.
    if len(inner) == 1 and inner[0] in {".", ",", ":"}:
        return False
    if "y" not in date:
        return True
    # Any two digits could be a year, such as the hour in `Jan 5 10:15:30` or `03/17 16:13`.
    is_one_group = len(set(inner)) == 1 and ":" not in inner
    return is_one_group and (not rest or re.fullmatch(",? +|[T_]", rest[0]) is not None)


def _fits_clock(clock: Sequence[str], separators: Sequence[str]) -> bool:
    """Return whether people write a clock with these separators. In 09:30-05 and 09:30.5, the end is no second."""
    before = dict(zip(clock[1:], separators, strict=True))
    if before.get("f", ".") not in {".", ","} or "+" in before.get("M", ""):
        return False
    return "S" not in before or before["S"] == before["M"] or before["S"].strip().isalpha()


def _may_be(field: str, letters: str) -> bool:
    width = sum(_WIDTHS.get(letter, 2) for letter in letters)
    is_fixed = letters[0] not in "HIf" and (len(letters) > 1 or letters in "Yyj")
    if letters == "HMS":
        return len(field) > len("HHMM")
    if letters == "HM":
        return len(field) > len("HH")
    return len(field) == width if is_fixed else True
