"""Readers for tabular files: CSV in its dialects, workbooks, Parquet and Arrow.

A table yields its rows in batches, and can be read repeatedly. Cells of CSV and workbooks are strings, trimmed and
normalized to NFC, and empty cells are null. Parquet and Arrow have typed cells.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import csv
import io
import re
import sys
import tempfile
import unicodedata
import zipfile
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import date, datetime, time
from functools import cache
from itertools import takewhile
from typing import IO, Final, Literal, Protocol, cast

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pyarrow.parquet as pq

from store.extras import describe_extra

from .arrow_cells import normalize_cells, translate_arrow_errors
from .arrow_paths import select_nested
from .decompression import PIECE_BYTES, DecompressingReader, Source, Utf8Reader
from .dialect import LINES_MAX, detect_dialect, find_header_row, validate_names
from .errors import SKIPPED_ROWS_MAX, BadRow, BadRowsError, FileError, FileTooLargeError
from .exports import SYSTEM_COLUMNS, may_be_export
from .nested_fields import has_column, parse_nested_path
from .options import ReadOptions, fold_name
from .pandas_columns import INDEX, count_unnamed_levels, find_unnamed_indexes, is_row_number, periods_as_text
from .table_headers import HeaderScreen, check_title_rows, find_repeated_headers, mark_repeated_headers, repeats_header

SAMPLE_BYTES: Final = 1 << 18
# A CSV row must fit into one block.
BLOCK_BYTES: Final = 4 << 20
BATCH_ROWS: Final = 8_192
SHEET_SAMPLE_ROWS: Final = 50
# The limit on a workbook's decompressed size. If `bytes_max` is set, the limit is `SHEET_EXPANSION_MAX` times that
# instead.
SHEET_BYTES_MAX: Final = 1 << 30
SHEET_EXPANSION_MAX: Final = 8
# A compressed file that needs random access is decompressed in memory up to this size, and on disk beyond it.
MEMORY_BYTES: Final = 64 << 20
_THOUSAND = re.compile(r"-?[1-9]\d{0,2}\.\d{3}")
LINE: Final = re.compile(rb"[^\r\n]*(?:\r\n|\r(?!\n)|\n)")


class TableReader(Protocol):
    """A file with rows and columns.

    `is_typed` is whether cells have types other than string. `decimal` is the decimal mark that the separator implies.
    `spare` lists columns that are stored only if they are the event time or the key. `title_rows` has the rows above
    the header.
    """

    @property
    def names(self) -> Sequence[str]: ...
    @property
    def is_typed(self) -> bool: ...
    @property
    def decimal(self) -> str | None: ...
    @property
    def spare(self) -> frozenset[str]: ...
    @property
    def title_rows(self) -> Sequence[Sequence[str]]: ...
    def batches(self) -> Iterator[pa.RecordBatch]: ...
    def locate_row(self, row: int) -> str:
        """Return the location of a zero-based row for messages, such as "line 7"."""
        ...


class CsvTable:
    """A CSV file whose separator is a comma, tab, semicolon or bar. Other lines may precede the header.

    Rows that repeat the header are left out, and the header of another table is an error.
    """

    is_typed = False
    spare = frozenset[str]()

    def __init__(self, source: Source, options: ReadOptions, *, skips_malformed: bool = False) -> None:
        """Detect the dialect and the column names. Raises: FileError.

        With `skips_malformed`, a row with the wrong number of fields is no error. `extract_rows` returns such rows.
        """
        self._skips_malformed = skips_malformed
        # The texts of the rows that `batches` leaves out, each with its field count.
        self._left_out: dict[str, int] = {}
        # The texts of the rows that repeat the header, which are left out too.
        self._repeated_headers: set[str] = set()
        self._are_headers_checked = False
        self._row_count = 0
        self._source = source
        self._options = options
        with Utf8Reader(source, options) as text:
            sample = _read_exactly(text, SAMPLE_BYTES)
            is_complete = len(sample) < SAMPLE_BYTES
        if not is_complete:
            sample = sample[: max(sample.rfind(b"\n"), sample.rfind(b"\r")) + 1]
            if not sample:
                raise FileError(
                    f"the first line has more than {SAMPLE_BYTES} bytes, so the file cannot be read as a table"
                )
        dialect = detect_dialect(sample.decode())
        self.separator = dialect.separator
        self._head_bytes = len(dialect.head.encode())
        self._head_lines = dialect.line_count
        self._named_count = dialect.named_count
        self._header = dialect.names
        self.title_rows = dialect.title_rows
        self.names = validate_names(dialect.names, f"line {dialect.line_count}")
        self.header_names = self.names[: dialect.named_count]
        self.decimal = "." if dialect.separator == "," else None

    def batches(self) -> Iterator[pa.RecordBatch]:
        invalid_rows: list[str] = []

        def on_invalid_row(row: pyarrow.csv.InvalidRow) -> Literal["skip", "error"]:
            if repeats_header(self._header, self._split_row(row.text)):
                self._repeated_headers.add(_normalize_newlines(row.text))
                return "skip"
            if (self._skips_malformed or not row.text.strip()) and len(self._left_out) < SKIPPED_ROWS_MAX:
                self._left_out[_normalize_newlines(row.text)] = row.actual_columns
                return "skip"
            invalid_rows.append(row.text)
            return "error"

        with self._rows() as rows:
            try:
                # The reader must be closed, or its thread may outlive the interpreter and crash the process at exit.
                with pyarrow.csv.open_csv(
                    cast("IO[bytes]", rows),
                    pyarrow.csv.ReadOptions(column_names=list(self.names), use_threads=False, block_size=BLOCK_BYTES),
                    pyarrow.csv.ParseOptions(
                        delimiter=self.separator, newlines_in_values=True, invalid_row_handler=on_invalid_row
                    ),
                    pyarrow.csv.ConvertOptions(
                        column_types=dict.fromkeys(self.names, pa.string()),
                        strings_can_be_null=True,
                        null_values=[""],
                        quoted_strings_can_be_null=False,
                    ),
                ) as reader:
                    first_row = 0
                    for batch in self._clean_blocks(reader):
                        if not self._skips_malformed:
                            for bad in self._find_shifted(batch, first_row):
                                raise BadRowsError(bad.problem, self.locate_row(bad.row))
                        yield batch
                        first_row += batch.num_rows
                    self._row_count = first_row
            except pa.ArrowInvalid as error:
                if "Empty CSV file" in str(error):
                    return
                raise self._make_error(invalid_rows, error) from error
            if rows.quote_count % 2 and (line := self._find_open_quote_line()) is not None:
                raise FileError("a quote that opens here is never closed", f"line {line}")
        # The rows of a table with more or fewer columns are malformed, so they are in no batch.
        if not self._are_headers_checked and any(text.strip() for text in self._left_out):
            self._check_headers()
        self._are_headers_checked = True

    def locate_row(self, row: int) -> str:
        lines = (line for line, text, _ in self._logical_rows() if text not in self._left_out)
        return next((f"line {line}" for at, line in enumerate(lines) if at == row), "the last line")

    def find_shifted_rows(self) -> Iterator[BadRow]:
        """Yield the rows that have a value beyond the named columns, so that their other fields may be shifted."""
        first_row = 0
        for batch in self.batches() if self._named_count < len(self.names) else ():
            yield from self._find_shifted(batch, first_row)
            first_row += batch.num_rows

    def extract_rows(self, reasons: Mapping[int, str]) -> Iterator[tuple[int, str, bytes]]:
        """Yield (line, reason, bytes) for these rows and the malformed ones, after all batches have been read."""
        if not reasons and not self._left_out:
            return
        row = 0
        for line, text, content in self._logical_rows():
            if (field_count := self._left_out.get(text)) is None:
                reason, row = reasons.get(row), row + 1
            else:
                reason = self._describe_field_count(field_count) if text.strip() else None
            if reason is not None:
                yield line, reason, content.rstrip(b"\r\n")
        if row != self._row_count:
            raise FileError("the bad rows cannot be identified, because the quotes are irregular")

    def _clean_blocks(self, blocks: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Yield clean batches without repeated headers. Raise FileError before a batch with another table's header."""
        screen = HeaderScreen(self.names)
        for block in blocks:
            for first in range(0, block.num_rows, BATCH_ROWS):
                written = block.slice(first, BATCH_ROWS)
                batch = clean_batch(written)
                if not self._are_headers_checked and screen.may_have_header(batch):
                    self._check_headers()
                    self._are_headers_checked = True
                if self._repeated_headers:
                    batch = batch.filter(pc.invert(mark_repeated_headers(self._header, written)))
                if batch.num_rows:
                    yield batch

    def _check_headers(self, last_line: int = sys.maxsize) -> None:
        """Find the rows that repeat the header. Raise FileError if another table begins before `last_line`."""
        quoted_rows = takewhile(lambda row: row[0] <= last_line, self._quoted_rows())
        rows = ((line, self._split_row(content.decode())) for line, content, _ in quoted_rows)
        if lines := set(find_repeated_headers(self._header, rows, "line")):
            self._repeated_headers |= {
                _normalize_newlines(content.decode()) for line, content, _ in self._quoted_rows() if line in lines
            }

    def _split_row(self, text: str) -> list[str]:
        """Return the cells of a row, or of as much of it as the csv module accepts."""
        return next(csv.reader([text[: csv.field_size_limit()]], delimiter=self.separator), [])

    def _find_shifted(self, batch: pa.RecordBatch, first_row: int) -> list[BadRow]:
        unnamed = batch.columns[self._named_count :]
        rows = {row for column in unnamed for row in pc.indices_nonzero(column.is_valid()).to_pylist()}
        problem = f"the row has {len(self.names)} fields, but the header names only {self._named_count}"
        return [BadRow(first_row + row, None, problem) for row in sorted(rows)]

    def _describe_field_count(self, count: int | str) -> str:
        return f"the row has {count} fields, but the table has {len(self.names)} columns"

    def _make_error(self, invalid_rows: Sequence[str], error: pa.ArrowInvalid) -> FileError:
        if not invalid_rows:
            return FileError(str(error))
        text = _normalize_newlines(invalid_rows[0])
        line = next((line for line, found, _ in self._logical_rows() if found == text), None)
        if line is not None:
            # The row may be the title or the header of another table, which skipping it would not help with.
            self._check_headers(last_line=line + LINES_MAX)
        (fields,) = re.findall(r"got (\d+)", str(error))[:1] or ["?"]
        shown = text if len(text) <= 60 else text[:60] + "…"
        return BadRowsError(
            f"{self._describe_field_count(fields)}: {shown!r}", None if line is None else f"line {line}"
        )

    @contextmanager
    def _rows(self) -> Generator["_QuoteCountingReader"]:
        with Utf8Reader(self._source, self._options) as text:
            _read_exactly(text, self._head_bytes)
            yield _QuoteCountingReader(text)

    def _lines(self) -> Iterator[tuple[int, bytes]]:
        """Yield the physical lines after the header with their numbers. This is slow, and used only for messages."""
        with self._rows() as rows:
            rest, line = b"", self._head_lines
            while piece := rows.read(PIECE_BYTES):
                rest += piece
                end = 0
                # A trailing carriage return may be the first half of CRLF.
                for found in LINE.finditer(rest, 0, len(rest) - rest.endswith(b"\r")):
                    line, end = line + 1, found.end()
                    yield line, found[0]
                rest = rest[end:]
            if rest:
                yield line + 1, rest

    def _logical_rows(self) -> Iterator[tuple[int, str, bytes]]:
        """Yield (first line number, text, bytes) for each row that is neither empty nor a repeated header."""
        for first, content, _ in self._quoted_rows():
            text = _normalize_newlines(content.decode())
            if text and text not in self._repeated_headers:
                yield first, text, content

    def _quoted_rows(self) -> Iterator[tuple[int, bytes, bool]]:
        """Yield (first line number, bytes, whether a quote is left open) for each row."""
        quotes = QuoteTracker(self.separator)
        first, lines = 0, bytearray()
        for line, found in self._lines():
            first = first if lines else line
            lines += found
            if not quotes.is_open_after(found):
                yield first, bytes(lines), False
                lines.clear()
        if lines:
            yield first, bytes(lines), True

    def _find_open_quote_line(self) -> int | None:
        return next((line for line, _, is_open in self._quoted_rows() if is_open), None)


class QuoteTracker:
    """Tracks line by line whether a CSV quote is open. As in pyarrow, a quote inside a field (5" pipe) is literal."""

    def __init__(self, separator: str) -> None:
        mark = re.escape(separator.encode())
        plain = rb"[^%b]*+" % mark
        field = rb'(?:"(?>[^"]++|"")*+"%b|(?!")%b)' % (plain, plain)
        self._closing = re.compile(rb'(?>[^"]++|"")*+"%b(?>%b%b)*+' % (plain, mark, field))
        self._fields = re.compile(rb"%b(?>%b%b)*+" % (field, mark, field))
        self._is_open = False

    def is_open_after(self, line: bytes) -> bool:
        form = self._closing if self._is_open else self._fields
        self._is_open = form.fullmatch(line) is None
        return self._is_open


class SheetTable:
    """One sheet of an Excel or OpenDocument workbook."""

    is_typed = False
    decimal = None
    spare = frozenset[str]()

    def __init__(self, source: Source, options: ReadOptions) -> None:
        """Read the workbook and choose the sheet. Raises: FileError."""
        try:
            from python_calamine import CalamineError, CalamineWorkbook, SheetVisibleEnum
        except ImportError as error:
            raise FileError(f"reading workbooks needs {describe_extra('excel')}") from error
        with open_seekable(source, options) as file:
            try:
                _check_size(file, options)
                book = CalamineWorkbook.from_object(file)
                visible = [one.name for one in book.sheets_metadata if one.visible == SheetVisibleEnum.Visible]
                sheets = {
                    name: _format_rows(book.get_sheet_by_name(name, load_merged_cells=False).iter_rows())
                    for name in visible
                }
            except (CalamineError, OSError, ValueError) as error:
                raise FileError(f"the workbook cannot be read: {error}") from error
        rows = self._choose_sheet(sheets, options.sheet)
        at = find_header_row(rows[:SHEET_SAMPLE_ROWS]) if rows else 0
        if not rows:
            raise FileError("the sheet is empty")
        self.title_rows = rows[:at]
        check_title_rows(self.title_rows, rows[at], f"row {at + 1}")
        numbered = list(enumerate(rows[at + 1 :], at + 2))
        repeated = set(find_repeated_headers(rows[at], numbered, "row"))
        self._row_numbers = [number for number, _ in numbered if number not in repeated]
        used = [column for column in range(len(rows[at])) if any(row[column] for row in rows[at:])]
        self.names = validate_names([rows[at][column].strip() for column in used], f"row {at + 1}")
        self._rows = [[rows[number - 1][column] for column in used] for number in self._row_numbers]

    def batches(self) -> Iterator[pa.RecordBatch]:
        for first in range(0, len(self._rows), BATCH_ROWS):
            columns = zip(*self._rows[first : first + BATCH_ROWS], strict=True)
            yield clean_batch(pa.record_batch([pa.array(column, pa.string()) for column in columns], list(self.names)))

    def locate_row(self, row: int) -> str:
        return f"row {self._row_numbers[row]}" if row < len(self._row_numbers) else "the last row"

    def _choose_sheet(self, sheets: dict[str, list[list[str]]], requested: str | None) -> list[list[str]]:
        if requested is not None:
            if requested not in sheets:
                raise FileError(f"there is no sheet {requested!r}; the sheets are {', '.join(sheets)}")
            return sheets[requested]
        filled = {name: rows for name, rows in sheets.items() if any(map(any, rows))}
        # Ignore sheets with a single column if there are others, because they usually contain notes.
        tables = {name: rows for name, rows in filled.items() if max(sum(map(bool, row)) for row in rows) > 1} or filled
        if len(tables) > 1:
            raise FileError(f"{len(tables)} sheets contain tables", None, None, [("sheet", name) for name in tables])
        return next(iter(tables.values()), [])


def _may_rename_index(field: pa.Field, schema: pa.Schema, options: ReadOptions) -> bool:
    """Return whether an unnamed pandas index may be called `index`, instead of keeping its name in the file."""
    is_requested = INDEX in (fold_name(name) for name in (options.time, options.key) if name)
    if is_requested or is_row_number(field) or pa.types.is_temporal(field.type):
        return True
    is_taken = any(name != INDEX and fold_name(name) == INDEX for name in options.types)
    return count_unnamed_levels(schema) <= 1 and not is_taken


class ArrowTable:
    """A Parquet file, or Arrow IPC data in the file or stream format."""

    is_typed = True
    decimal = None
    title_rows = ()

    def __init__(self, source: Source, options: ReadOptions, *, is_parquet: bool) -> None:
        """Read the schema. Raises: FileError."""
        self._source = source
        self._options = options
        self._is_parquet = is_parquet
        with self._open() as (schema, _):
            names = validate_names(schema.names, "the schema")
        requested = {fold_name(name) for name in (options.time, options.key, *options.types, *options.text) if name}
        indexes = find_unnamed_indexes(names, [name for name in names if fold_name(name) in requested])
        fields = dict(zip(names, schema, strict=True))
        renamed = {name: new for name, new in indexes.items() if _may_rename_index(fields[name], schema, options)}
        self.names = [renamed.get(name, name) for name in names]
        self.spare = frozenset(new for name, new in renamed.items() if is_row_number(fields[name]))

    def batches(self) -> Iterator[pa.RecordBatch]:
        with self._open() as (_, batches):
            for batch in batches:
                plain = pa.record_batch(list(self._normalize_columns(batch)), list(self.names))
                for first in range(0, plain.num_rows, BATCH_ROWS):
                    yield plain.slice(first, BATCH_ROWS)

    def locate_row(self, row: int) -> str:
        return f"row {row + 1}"

    def _normalize_columns(self, batch: pa.RecordBatch) -> Iterator[pa.Array]:
        """Validate the columns of a batch and convert them to supported types. Raises: FileError."""
        for at, name in enumerate(self.names):
            with translate_arrow_errors(name):
                cells = batch.column(at)
                # Arrow's readers and functions trust offsets and indices, so validate them. Numbers and times have
                # none.
                cells.validate(full=not (pa.types.is_primitive(cells.type) or pa.types.is_decimal(cells.type)))
                cells = normalize_cells(periods_as_text(batch.field(at), cells))
            yield cells

    @contextmanager
    def _open(self) -> Generator[tuple[pa.Schema, Iterator[pa.RecordBatch]]]:
        with open_seekable(self._source, self._options) as file:
            try:
                if self._is_parquet:
                    found = pq.ParquetFile(file)
                    yield found.schema_arrow, found.iter_batches(batch_size=BATCH_ROWS)
                    return
                head = file.read(6)
                file.seek(0)
                if head == b"ARROW1":
                    reader = pa.ipc.open_file(file)
                    yield reader.schema, (reader.get_batch(at) for at in range(reader.num_record_batches))
                else:
                    stream = pa.ipc.open_stream(file)
                    yield stream.schema, iter(stream)
            except (pa.ArrowException, OSError) as error:
                raise FileError(f"the file is damaged: {error}") from error


class PathTable:
    """A typed table with an extra column for each of `paths`, which are the requested names that lead into a column."""

    is_typed = True
    title_rows = ()

    def __init__(self, table: TableReader, requested: Sequence[str]) -> None:
        self._table = table
        self.decimal, self.spare, self.locate_row = table.decimal, table.spare, table.locate_row
        self.paths = {
            name: path
            for name in requested
            if (path := parse_nested_path(name)) and path.steps[0] in table.names and not has_column(table.names, name)
        }
        self.names = [*table.names, *self.paths]

    def batches(self) -> Iterator[pa.RecordBatch]:
        for batch in self._table.batches():
            columns = batch.columns
            for name, path in self.paths.items():
                with translate_arrow_errors(name):
                    columns.append(select_nested(batch.column(path.steps[0]), path.steps[1:]))
            yield pa.record_batch(columns, self.names)


def _check_size(file: IO[bytes], options: ReadOptions) -> None:
    """Check that a workbook is small enough to read into memory.

    Raise FileTooLargeError if it is not, or FileError for a ZIP archive that is not a workbook.
    """
    if zipfile.is_zipfile(file):
        parts = zipfile.ZipFile(file).infolist()
        if not any(part.filename in {"[Content_Types].xml", "mimetype"} for part in parts):
            raise FileError(
                f"the file is a ZIP archive that contains {', '.join(part.filename for part in parts[:5])}: extract"
                " it first"
            )
        size = sum(part.file_size for part in parts)
        size_max = SHEET_BYTES_MAX if options.bytes_max is None else SHEET_EXPANSION_MAX * options.bytes_max
        if size > size_max:
            raise FileTooLargeError(
                f"the workbook decompresses to {size} bytes, and the limit is {size_max}: save it as CSV"
            )
    file.seek(0)


class _QuoteCountingReader:
    """A file object for pyarrow that counts the quote characters read through it."""

    closed = False

    def __init__(self, text: Utf8Reader) -> None:
        self._text = text
        self.quote_count = 0

    def read(self, size: int = -1) -> bytes:
        found = self._text.read(size)
        self.quote_count += found.count(b'"')
        return found

    def close(self) -> None:
        """Do nothing, because the caller owns the underlying reader."""


def _read_exactly(text: Utf8Reader, size: int) -> bytes:
    """Read `size` bytes, or fewer only at the end of the file."""
    found = bytearray()
    while len(found) < size and (piece := text.read(size - len(found))):
        found += piece
    return bytes(found)


def _normalize_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n").strip("\n")


@contextmanager
def open_seekable(source: Source, options: ReadOptions) -> Generator[IO[bytes]]:
    """Open a file for random access. A compressed file is decompressed first, to disk if it is large."""
    with DecompressingReader(source, options) as unpacked:
        if unpacked.is_compressed:
            with tempfile.SpooledTemporaryFile(MEMORY_BYTES) as file:
                while piece := unpacked.read(PIECE_BYTES):
                    file.write(piece)
                file.seek(0)
                yield cast("IO[bytes]", file)
            return
    with io.BytesIO(source) if isinstance(source, bytes) else source.open("rb") as file:
        yield file


def clean_batch(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Trim and normalize the strings of a batch, and turn empty ones into null. System columns are unchanged."""
    unchanged = SYSTEM_COLUMNS | {"_value"} if may_be_export(batch.schema.names) else SYSTEM_COLUMNS
    columns = [
        column if name in unchanged else _clean_strings(column)
        for name, column in zip(batch.schema.names, batch.columns, strict=True)
    ]
    return pa.record_batch(columns, batch.schema.names)


def _clean_strings(texts: pa.Array) -> pa.Array:
    if pc.all(pc.string_is_ascii(texts)).as_py():
        trimmed = pc.ascii_trim_whitespace(texts)
    else:
        trimmed = _normalize(pc.utf8_trim_whitespace(texts))
    is_empty = pc.equal(trimmed, "")
    return pc.if_else(is_empty, pa.scalar(None, pa.string()), trimmed) if pc.any(is_empty).as_py() else trimmed


def _normalize(texts: pa.Array) -> pa.Array:
    """Convert strings to Unicode's composed form, NFC."""
    if _can_arrow_compose():
        return pc.utf8_normalize(texts, "NFC")
    cells = cast("list[str | None]", texts.to_pylist())
    return pa.array([cell and unicodedata.normalize("NFC", cell) for cell in cells], texts.type)


@cache
def _can_arrow_compose() -> bool:
    """Detect the bug of pyarrow 25, which returns the decomposed form for NFC."""
    return pc.utf8_normalize(pa.array(["o\N{COMBINING DIAERESIS}"]), "NFC").to_pylist() == ["ö"]


def _format_rows(rows: Iterable[Sequence[object]]) -> list[list[str]]:
    return [[_format_cell(cell) for cell in row] for row in rows]


def _format_cell(cell: object) -> str:
    match cell:
        case str():
            return cell
        case bool():
            return str(cell).lower()
        case float() if cell.is_integer() and abs(cell) < 1e15:
            return f"{cell:.0f}"
        case float():
            # Append a zero, because the text 1.234 could be read as a thousands group, but 1.2340 is always a fraction.
            return repr(cell) + "0" * bool(_THOUSAND.fullmatch(repr(cell)))
        case datetime() | date() | time():
            return cell.isoformat()
        case _:
            return str(cell)
