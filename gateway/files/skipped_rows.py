"""Reads a file without its bad rows, and returns those in a form that can be corrected and read again.

The file is scanned as if it did not have the rows that are known to be bad, until a scan succeeds. Column types are
therefore inferred from the remaining rows only.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import csv
import io
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from .decompression import Source
from .errors import SKIPPED_ROWS_MAX, BadRow, BadRowsError, FileError
from .json_values import RawValues, read_json_values
from .options import ReadOptions
from .reader import FileFormat, FileRecords, JsonFile, check_file, find_conventions, open_table, read_file, scan_table
from .records import serialize_rows
from .tables import CsvTable, TableReader
from .type_inference import TypedColumn

# Skipping rows can change a column's type and so reveal further bad rows, but rarely more than once.
SCANS_MAX: Final = 10

RowNumbers = NDArray[np.int64]
"""The zero-based numbers of rows, in ascending order."""


class SkippedRow(NamedTuple):
    """A bad row: its location, the reason why it is bad, and its bytes with a line end."""

    location: str
    reason: str
    content: bytes


class SkippedRows(NamedTuple):
    """The bad rows of a file. Together they form a CSV file below `header`, or JSON Lines if `header` is empty."""

    header: bytes = b""
    rows: Sequence[SkippedRow] = ()


def read_good_rows(
    source: Source, options: ReadOptions, *, name: str = "", form: FileFormat | None = None
) -> tuple[FileRecords, SkippedRows]:
    """Read a file like `read_file`, but skip the rows that would raise BadRowsError. Raises: FileError, OSError."""
    form = check_file(source, options, name, form)
    if form is FileFormat.POINTS:
        return read_file(source, options, form=form), SkippedRows()
    if form is FileFormat.JSON:
        warnings: set[str] = set()
        values = partial(read_json_values, source, options, warnings.update)
        file, reasons = _scan_until_valid(
            lambda rows: JsonFile(partial(_filter_values, values, rows), options, warnings), ()
        )
        skipped = SkippedRows(b"", [*_extract_values(values(), reasons)] if reasons else ())
    else:
        table = open_table(source, options, form, skips_malformed=True)
        shifted = table.find_shifted_rows() if isinstance(table, CsvTable) else ()
        file, reasons = _scan_until_valid(lambda rows: scan_table(_FilteredTable(table, rows), options, form), shifted)
        skipped = _extract_table_rows(table, reasons, file)
    if skipped.rows and not file.row_count:
        raise FileError(
            f"{skipped.rows[0].reason}; no row would be left without the bad ones", skipped.rows[0].location
        )
    return file, skipped


def _scan_until_valid(
    scan: Callable[[RowNumbers], FileRecords], known: Iterable[BadRow]
) -> tuple[FileRecords, Mapping[int, str]]:
    """Return the first scan that succeeds, and the reason for each row that it skips. Raises: FileError."""
    reasons: dict[int, str] = {}
    _add_reasons(reasons, known)
    for _ in range(SCANS_MAX):
        try:
            return scan(_sort_rows(reasons)), reasons
        except BadRowsError as error:
            if not _add_reasons(reasons, error.find_rows()):
                raise
    return scan(_sort_rows(reasons)), reasons


def _add_reasons(reasons: dict[int, str], found: Iterable[BadRow]) -> bool:
    """Add rows whose numbers do not count those in `reasons`, and return whether there were any."""
    kept_before = _count_kept_before(_sort_rows(reasons))
    for row, column, problem in found:
        if len(reasons) == SKIPPED_ROWS_MAX:
            raise FileError(f"more than {SKIPPED_ROWS_MAX:,} rows are bad, and in one of them {problem}", None, column)
        reasons[_to_file_row(row, kept_before)] = problem if column is None else f"column {column}: {problem}"
    return len(reasons) > len(kept_before)


def _sort_rows(rows: Iterable[int]) -> RowNumbers:
    return np.array(sorted(rows), np.int64)


def _count_kept_before(skipped: RowNumbers) -> RowNumbers:
    return skipped - np.arange(len(skipped))


def _to_file_row(kept_row: int, kept_before: RowNumbers) -> int:
    return kept_row + int(np.searchsorted(kept_before, kept_row, "right"))


def _mark_rows(rows: RowNumbers, first: int, count: int) -> NDArray[np.bool_]:
    """Return which of the `count` rows from `first` on are among `rows`."""
    is_marked = np.zeros(count, np.bool_)
    is_marked[rows[np.searchsorted(rows, first) : np.searchsorted(rows, first + count)] - first] = True
    return is_marked


class _FilteredTable:
    def __init__(self, table: TableReader, skipped: RowNumbers) -> None:
        self.names, self.is_typed, self.decimal, self.spare = table.names, table.is_typed, table.decimal, table.spare
        self.title_rows = table.title_rows
        self._table = table
        self._skipped = skipped

    def batches(self) -> Iterator[pa.RecordBatch]:
        first = 0
        for batch in self._table.batches():
            is_skipped = _mark_rows(self._skipped, first, batch.num_rows)
            first += batch.num_rows
            if not is_skipped.all():
                yield batch.filter(~is_skipped) if is_skipped.any() else batch

    def locate_row(self, row: int) -> str:
        return self._table.locate_row(_to_file_row(row, _count_kept_before(self._skipped)))


def _filter_values(values: Callable[[], Iterator[RawValues]], skipped: RowNumbers) -> Iterator[RawValues]:
    first = 0
    for lines, contents in values():
        kept: list[int] = np.flatnonzero(~_mark_rows(skipped, first, len(lines))).tolist()
        first += len(lines)
        if kept:
            yield RawValues([lines[at] for at in kept], [contents[at] for at in kept])


def _extract_values(pieces: Iterable[RawValues], reasons: Mapping[int, str]) -> Iterator[SkippedRow]:
    for row, (line, content) in enumerate(pair for piece in pieces for pair in zip(*piece, strict=True)):
        if row in reasons:
            yield SkippedRow(f"line {line}", reasons[row], b" ".join(content.splitlines()) + b"\n")


def _extract_table_rows(table: TableReader, reasons: Mapping[int, str], file: FileRecords) -> SkippedRows:
    """Return the rows of a CSV file as they are written, those of a workbook as CSV, and typed rows as JSON.

    A byte order mark lets Excel read the CSV, and overrides the option `encoding` when it is loaded.
    """
    if isinstance(table, CsvTable):
        rows = [SkippedRow(f"line {line}", reason, text + b"\n") for line, reason, text in table.extract_rows(reasons)]
        return SkippedRows(BOM_UTF8 + _format_csv_row(table.header_names, table.separator), rows)
    if not reasons:
        return SkippedRows()
    # A comma as the separator would imply a decimal point.
    separator = ";" if find_conventions(file.columns).get("decimal") == "," else ","
    numbers, first, contents = _sort_rows(reasons), 0, list[bytes]()
    for batch in table.batches():
        bad = batch.filter(_mark_rows(numbers, first, batch.num_rows))
        first += batch.num_rows
        if table.is_typed:
            converter = TypedColumn("", str)
            columns = [converter.values(_keep_wall_clock(cells)) for cells in bad.columns]
            contents += [row + b"\n" for row in serialize_rows(table.names, columns)]
        else:
            contents += [_format_csv_row(row.values(), separator) for row in bad.to_pylist()]
    rows = [
        SkippedRow(table.locate_row(row), reasons[row], one) for row, one in zip(sorted(reasons), contents, strict=True)
    ]
    return SkippedRows(b"" if table.is_typed else BOM_UTF8 + _format_csv_row(table.names, separator), rows)


def _keep_wall_clock(cells: pa.Array) -> pa.Array:
    """Convert timestamps without a zone to text, so that the option `tz` still applies when they are loaded again."""
    is_wall_clock = pa.types.is_timestamp(cells.type) and cells.type.tz is None
    return cells.cast(pa.string()) if is_wall_clock else cells


def _format_csv_row(cells: Iterable[str | None], separator: str) -> bytes:
    text = io.StringIO()
    csv.writer(text, delimiter=separator).writerow(cells)
    return text.getvalue().removesuffix("\r\n").encode() + b"\n"
