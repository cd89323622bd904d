"""Finds a second header in a CSV file or a sheet, whose rows would otherwise be read under the first header.

Files get one when exports are concatenated, when a summary follows the data, and whenever the tags or the type of the
values change in an export of InfluxDB 2. A header that equals the first does no harm. Any other is an error, which is
no BadRowsError, because skipping the header would put the values below it into the wrong columns.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise
from typing import Final, NamedTuple, cast

import pyarrow as pa
import pyarrow.compute as pc

from store.decoding.markers import is_marker

from .errors import FileError
from .time_names import may_name_time

# The rows above each header in the annotated CSV of InfluxDB 2.
ANNOTATIONS: Final = frozenset(("#group", "#datatype", "#default"))
SCREEN_SAMPLE_ROWS: Final = 8
# A concatenated file keeps its byte order mark, behind which a quote is an ordinary character.
_PADDING: Final = ' \t"\N{ZERO WIDTH NO-BREAK SPACE}'
# A cell that begins like a number or has a time of day is no name.
_VALUE: Final = re.compile(r"^[-+$€£]?[0-9]|[0-9]:[0-9][0-9]")
_NUMBER_OR_TIME: Final = re.compile(r"[-+$€£]?[0-9][-+0-9.,:/ TZ%]*|.*[0-9]:[0-9][0-9].*")
_TIME: Final = re.compile(r"[0-9][-0-9./]{7}.*|.*[0-9]:[0-9][0-9].*")


class _Row(NamedTuple):
    number: int
    cells: Sequence[str]
    follows_empty_row: bool


class HeaderScreen:
    """A fast test of a table's batches, which spares ordinary files the slow search of `find_repeated_headers`."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names
        self._value_columns: set[int] = set()

    def may_have_header(self, batch: pa.RecordBatch) -> bool:
        """Return whether a cell may be a column's name, or a row has text only although other rows have values."""
        for at, cells in enumerate(batch.slice(0, SCREEN_SAMPLE_ROWS).columns):
            if _has_value(cells.drop_null().to_pylist()):
                self._value_columns.add(at)
        if not self._value_columns:
            names = pa.array(self._names, pa.string())
            return any(pc.is_in(cells, names).true_count for cells in batch.columns)
        if any(pc.equal(cells, name).true_count for name, cells in zip(self._names, batch.columns, strict=True)):
            return True
        text_rows = batch
        for at in self._value_columns:
            # Comparisons are much faster than the pattern, and leave no row of an ordinary file for it.
            has_digit = pc.and_(pc.greater_equal(text_rows[at], "0"), pc.less(text_rows[at], ":"))
            text_rows = _drop_rows(text_rows, has_digit)
            text_rows = _drop_rows(text_rows, pc.match_substring_regex(text_rows[at], _VALUE.pattern))
            if not text_rows.num_rows:
                return False
        return any(cells.null_count < len(cells) for cells in text_rows.columns)


def _drop_rows(batch: pa.RecordBatch, is_dropped: pa.Array) -> pa.RecordBatch:
    return batch.filter(pc.invert(is_dropped.fill_null(False)))


def find_repeated_headers(names: Sequence[str], rows: Iterable[tuple[int, Sequence[str]]], unit: str) -> Iterator[int]:
    """Yield the numbers of the rows that repeat the header. Raise FileError at the header of another table.

    `rows` has the number and the cells of each row below the header, also of empty ones. `unit` is "line" or "row".
    """
    header = _trim(names)
    time_positions = [at for at, name in enumerate(header) if may_name_time(name)]
    last_values: Sequence[str] = ()
    has_gap = False
    for row, below in pairwise(chain(_drop_empty(rows), [_Row(0, (), follows_empty_row=False)])):
        has_gap |= row.follows_empty_row
        if row.cells[0] in ANNOTATIONS:
            raise _make_error(header, f"{unit} {row.number}")
        if len(header) > 1 and row.cells == header:
            # A row of units may follow, as below the first header.
            last_values = ()
            yield row.number
        elif any(_names_time(header[at], at, row.cells, last_values) for at in time_positions):
            # The other names may be numbers, such as the ids of sensors.
            raise _make_error(header, f"{unit} {row.number}")
        elif kept_names := _list_kept_names(header, row.cells):
            remedy = f"if this {unit} is a record, rename {' and '.join(map(repr, kept_names[:2]))} in the header"
            raise _make_error(header, f"{unit} {row.number}", remedy)
        elif _has_value(row.cells):
            last_values, has_gap = row.cells, False
        elif last_values and _heads_values(header, row.cells, below.cells, has_gap=has_gap):
            raise _make_error(header, f"{unit} {row.number}", f"if this {unit} is no header, correct or remove it")


def check_title_rows(rows: Sequence[Sequence[str]], header: Sequence[str], location: str) -> None:
    """Raise FileError if the rows above a header, which are ignored as titles, contain a table with fewer columns."""
    header = _trim(header)
    for cells, below in pairwise([*map(_trim, rows), []]):
        # A comment may list the columns.
        if not _are_names(cells) or cells[0].startswith("#") or cells == header:
            continue
        shares_names = len(_list_shared(header, cells)) > 1
        if shares_names or _heads_times(cells, below):
            raise _make_error(header, location)


def repeats_header(names: Sequence[str], cells: Sequence[str]) -> bool:
    return len(_trim(names)) > 1 and _trim(cells) == _trim(names)


def mark_repeated_headers(names: Sequence[str], batch: pa.RecordBatch) -> pa.Array:
    """Return for which rows of a batch `repeats_header` is true. `names` has an entry for each column."""
    is_header = pa.repeat(True, batch.num_rows)
    for name, cells in zip(names, batch.columns, strict=True):
        is_name = pc.equal(pc.utf8_trim(cells.fill_null(""), _PADDING), name.strip(_PADDING))
        is_header = pc.and_(is_header, is_name)
    return cast("pa.Array", is_header)


def _drop_empty(rows: Iterable[tuple[int, Sequence[str]]]) -> Iterator[_Row]:
    follows_empty_row = False
    for number, untrimmed in rows:
        cells = _trim(untrimmed)
        if cells:
            yield _Row(number, cells, follows_empty_row)
        follows_empty_row = not cells


def _trim(cells: Sequence[str]) -> list[str]:
    """Return the cells without padding, and without the empty ones at the end."""
    trimmed = [cell.strip(_PADDING) for cell in cells]
    while trimmed and not trimmed[-1]:
        trimmed.pop()
    return trimmed


def _names_time(name: str, at: int, cells: Sequence[str], last_values: Sequence[str]) -> bool:
    """Return whether a row has the name of a time column where the last record had a value."""
    return at < len(cells) and cells[at] == name and _has_value(last_values[at : at + 1])


def _has_value(cells: Sequence[str]) -> bool:
    return any(map(_VALUE.search, cells))


def _are_names(cells: Sequence[str]) -> bool:
    """Return whether a row could be a header. Its first column may be unnamed, as pandas and InfluxDB write it."""
    is_complete = len(cells) > 1 and all(cells[1:]) and len(set(cells)) == len(cells)
    return is_complete and cells[0] not in ANNOTATIONS and not _has_value(cells)


def _list_shared(header: Sequence[str], cells: Sequence[str]) -> list[str]:
    """Return the header's names among the cells. A name that is a number may well be a record's value."""
    shared = set(header).intersection(cells)
    return sorted(name for name in shared if name and not _VALUE.search(name))


def _list_kept_names(header: Sequence[str], cells: Sequence[str]) -> list[str]:
    """Return the header's names in a row, if there are enough of them to show that it is a header too."""
    shared = _list_shared(header, cells)
    if not shared:
        return []
    in_place = [name for name, cell in zip(header, cells, strict=False) if cell == name and name in shared]
    if len(in_place) > 1:
        return in_place
    is_header = _are_names(cells) and (bool(in_place) or len(shared) > 1)
    return shared if is_header else []


def _heads_values(header: Sequence[str], cells: Sequence[str], below: Sequence[str], *, has_gap: bool) -> bool:
    """Return whether a row has names above values, and differs from a stray line of text among the records."""
    if not _are_names(cells) or len(below) > len(cells) or any(map(is_marker, cells[1:])):
        return False
    if not any(name and _NUMBER_OR_TIME.fullmatch(cell) for name, cell in zip(cells, below, strict=False)):
        return False
    has_same_unnamed_index = not any(header[:1]) and not cells[0]
    return has_gap or has_same_unnamed_index or bool(_list_shared(header, cells)) or _heads_times(cells, below)


def _heads_times(cells: Sequence[str], below: Sequence[str]) -> bool:
    return any(_TIME.fullmatch(cell) and may_name_time(name) for name, cell in zip(cells, below, strict=False))


def _make_error(header: Sequence[str], location: str, other_remedy: str | None = None) -> FileError:
    problem = "the file has several tables, and another one begins here: save each table in a file of its own"
    if list(header[:3]) == ["", "result", "table"]:
        other_remedy = (
            "since InfluxDB writes a table for each set of tags and type of values, convert the output of"
            " `influx query --raw` to line protocol with `influx write dryrun --file export.csv > export.lp`"
            ' (see "Files with several tables" in the manual)'
        )
    elif "utc_offset_seconds" in header:
        # Open-Meteo writes local times, whose offset would be lost with its first table.
        other_remedy = (
            "if the first table only describes the location, as in an export of Open-Meteo, remove it. In either case,"
            " give the offset in its utc_offset_seconds as tz, such as -05:00 for -18000"
        )
    return FileError(f"{problem}, or, {other_remedy}" if other_remedy else problem, location)
