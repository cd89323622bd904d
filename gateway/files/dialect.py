"""CSV dialect detection: finds the separator and the header row from the first lines of a file.

The header may be preceded by a title, export metadata or Excel's `sep=;` line.
"""

import csv
import re
from collections import Counter
from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from .errors import FileError
from .table_headers import ANNOTATIONS, check_title_rows
from .time_names import find_part, may_name_time

SEPARATORS: Final = ",;\t|"
LINES_MAX: Final = 500
_LINE = re.compile(r"[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+")
_SEPARATOR_LINE = re.compile(r'"?sep=(.)"?\s*')
# A column name may be a year, but a timestamp or a fraction must be a value.
_VALUE = re.compile(r"[+-]?\d+[.,]\d+|\d{4}-\d\d-\d\d.*|\d{10,}")
# The header that R's write.table writes by default.
_SPACED_HEADER = re.compile(r'"[^",;|\t]+"(?: "[^",;|\t]+")+\s*')
_DATE = re.compile(r"\d{4}-\d\d-\d\d.*")
_ROW_NUMBER = re.compile(r"[1-9]\d{0,7}")
_NUMBER = re.compile(r"[+-]?\d+")


class CsvDialect(NamedTuple):
    """The detected layout of a CSV file.

    `line_count` is the number of lines up to and including the header. `names` has an entry for each field, which is
    empty if the field has no name. Fields after the first `named_count` must be empty, as trailing separators leave
    them. `title_rows` has the rows above the header.
    """

    separator: str
    names: Sequence[str]
    named_count: int
    line_count: int
    head: str
    title_rows: Sequence[Sequence[str]] = ()


def detect_dialect(sample: str) -> CsvDialect:
    """Detect the dialect of a CSV file from a sample of its first complete lines. Raises: FileError."""
    lines = [line[0] for line in islice(_LINE.finditer(sample), LINES_MAX)]
    if not any(line.strip() for line in lines):
        raise FileError("the file is empty")
    first_line = next((line for line in lines if line.strip()), "")
    if separator := _SEPARATOR_LINE.fullmatch(first_line):
        if not separator[1].isascii():
            raise FileError(
                f"the separator {separator[1]!r} is not supported: save the file with one of , ; | or tabs", "line 1"
            )
        candidates = [separator[1]]
        skipped = lines.index(first_line) + 1
    elif _SPACED_HEADER.fullmatch(first_line):
        candidates, skipped = [" "], 0
    else:
        candidates, skipped = list(SEPARATORS), 0
    tables = [(one, _parse_rows(lines, one, skipped)) for one in candidates]
    separator_found, rows = max(tables, key=lambda table: _score_regularity([row for _, row in table[1]]))
    if _has_row_names(rows, lines):
        line_count, header = rows[0]
        names = ["", *(name.strip() for name in header)]
        return CsvDialect(separator_found, names, len(names), line_count, "".join(lines[:line_count]))
    at = find_header_row([row for _, row in rows])
    line_count, header = rows[at]
    title_rows = [row for _, row in rows[:at]]
    check_title_rows(title_rows, header, f"line {line_count}")
    width = max(len(header), _find_common_width([row for _, row in rows[at:]]))
    names = [name.strip() for name in header] + [""] * (width - len(header))
    if any(_VALUE.fullmatch(name) for name in names):
        is_name_missing = at > 0 and len(rows[at - 1][1]) == width - 1 > 1
        advice = "add the missing name to the line above it" if is_name_missing else "add a header line above it"
        raise FileError(
            f"the row that starts with {names[0]!r} has values instead of column names: {advice}",
            f"line {line_count}",
        )
    return CsvDialect(separator_found, names, len(header), line_count, "".join(lines[:line_count]), title_rows)


def _has_row_names(rows: Sequence[tuple[int, Sequence[str]]], lines: Sequence[str]) -> bool:
    """Return whether the first row is a header that leaves out a first column of row names, as R writes it.

    A title above a header, or a header that lacks its last name, has the same shape. So the row names must be distinct,
    and either be row numbers, or be quoted in a row that has values, or move a column of dates under a name for times.
    """
    if len(rows) < 2:
        return False
    (header_end, header), (_, first_row) = rows[:2]
    width = len(header) + 1
    body = [row for _, row in rows[1:] if len(row) == width]
    is_header = all(name.strip() and not _VALUE.fullmatch(name) for name in header)
    # A last field that is mostly empty comes from trailing separators.
    is_wider = len(first_row) == width and 2 * sum(bool(row[-1].strip()) for row in body) > len(rows) - 1
    row_names = {row[0].strip() for row in body}
    if not is_header or not is_wider or len(row_names) < len(body):
        return False
    if any(may_name_time(name) and _DATE.fullmatch(cell) for name, cell in zip(header, first_row, strict=False)):
        return False  # The names are already above their columns.
    if all(map(_ROW_NUMBER.fullmatch, row_names)):
        return lines[header_end].startswith('"') or header[0].strip().lower() not in {"id", "index", "no", "row"}
    line = lines[header_end]
    is_quoted = lines[header_end - 1].startswith('"') and line.startswith('"')
    values = [cell for cell in first_row[1:] if _VALUE.fullmatch(cell) or _NUMBER.fullmatch(cell)]
    if _DATE.fullmatch(first_row[0]):
        # R quotes the dates of a time series, but not its numbers.
        is_named = may_name_time(header[0]) or find_part(header[0]) is not None
        return is_quoted and not is_named and any(f'"{cell}"' not in line for cell in values)
    if _VALUE.fullmatch(first_row[0]):
        return False
    return (is_quoted and bool(values)) or _has_shifted_dates(header, first_row)


def _has_shifted_dates(header: Sequence[str], row: Sequence[str]) -> bool:
    """Return whether the row has a date one field to the right of a name for times, and none under that name."""
    return any(
        may_name_time(name) and _DATE.fullmatch(row[at + 1]) and not _DATE.fullmatch(row[at])
        for at, name in enumerate(header)
    )


def _parse_rows(lines: Sequence[str], separator: str, skipped: int) -> list[tuple[int, list[str]]]:
    """Return (last line number, fields) for each row that is not blank."""
    reader = csv.reader(lines[skipped:], delimiter=separator)
    rows: list[tuple[int, list[str]]] = []
    try:
        rows.extend((skipped + reader.line_num, row) for row in reader if any(cell.strip() for cell in row))
    except csv.Error as error:
        if not rows:
            raise FileError(str(error), f"line {skipped + reader.line_num}") from error
    return rows


def _score_regularity(rows: Sequence[Sequence[str]]) -> tuple[bool, float, int]:
    """Score a candidate separator. The score is higher if more rows have the same field count, then more fields."""
    if not rows:
        return False, 0.0, 0
    width, count = Counter(map(len, rows)).most_common(1)[0]
    return width > 1, round(count / len(rows), 1), width


def _find_common_width(rows: Sequence[Sequence[str]]) -> int:
    return Counter(map(len, rows)).most_common(1)[0][0]


def find_header_row(rows: Sequence[Sequence[str]]) -> int:
    """Return the index of the header row: the first row that names every column.

    The first column may be unnamed, as pandas writes its index.
    """
    used = [max((at + 1 for at, cell in enumerate(row) if cell.strip()), default=0) for row in rows]
    # Use the most common width, so that a note at the end of one row does not widen the table.
    width = Counter(used).most_common(1)[0][0]
    for at, row in enumerate(rows):
        if row and row[0] in ANNOTATIONS:
            continue
        if used[at] >= width > 0 and all(cell.strip() for cell in row[1 : used[at]]):
            return at
    return 0


def validate_names(names: Sequence[str], location: str) -> list[str]:
    """Return the column names, naming empty ones by their position. Raise FileError if a name is repeated."""
    found = [name or f"column{at}" for at, name in enumerate(names, 1)]
    for name, count in Counter(found).items():
        if count > 1:
            positions = [str(at) for at, other in enumerate(found, 1) if other == name]
            raise FileError(f"columns {', '.join(positions)} have the same name {name!r}: rename them", location)
    return found
