"""Reads a file as records. `read_file` validates the entire file first, so that a faulty file stores nothing.

The result can be inspected before the records are used: it has the columns, their types and the event time column.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import re
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from enum import StrEnum
from functools import partial
from itertools import islice
from operator import methodcaller
from pathlib import PurePath
from typing import Final, Protocol, TypeVar, cast
from unicodedata import is_normalized, normalize

import msgspec
import numpy as np
import orjson
import pyarrow as pa
import pyarrow.compute as pc

from store.decoding.lenient_json import drop_if_unencodable, is_too_deep, try_parse_object
from store.model.schema import AttributeType

from .arrow_cells import translate_arrow_errors
from .arrow_facts import iter_rounded_members
from .bad_rows import CellReader, Cells, blame_rows, blame_values
from .composed_columns import check_composed_time, choose_pattern_columns, is_composed, resolve_composed_time
from .composed_times import CellsByName, ComposedTime
from .decompression import HEAD_BYTES, DecompressingReader, Source, detect_encoding
from .envelopes import FIELDS, parse_envelope, try_make_strict
from .errors import BadRowsError, FileError, FileTooLargeError
from .exports import SYSTEM_COLUMNS, is_export
from .file_zones import FileZone
from .json_values import RawValues, read_json_values
from .line_protocol import PointBatch, PointReader, is_line_protocol
from .local_times import subtract_offsets
from .members import Members, RowMembers
from .nested_fields import EXAMPLE_ROWS, check_requested, has_column, parse_nested_path
from .options import NOW, ORIGINS_MS, ReadOptions, fold_name
from .partial_times import check_half_of_day, check_no_ranges, check_whole_days
from .prefetch import prefetch
from .records import BASE64_OBJECT, FileRecordBatch, make_records, parse_exported_rows, serialize_rows
from .sizes.checks import check_decoded_size, limit_table
from .stated_zones import check_stated_zone
from .tables import ArrowTable, CsvTable, PathTable, SheetTable, TableReader
from .time_sources import TimeSource, make_column_source, make_composed_source, make_envelope_source, make_pair_source
from .timestamp_columns import (
    check_ticks,
    check_time_columns,
    check_times,
    detect_time_column,
    list_requested,
    resolve_column,
    resolve_time_columns,
    split_time_option,
)
from .type_inference import (
    ColumnHints,
    FileColumn,
    TextColumn,
    TypedColumn,
    describe_lost_digits,
)
from .value_formats import COMMA, POINT
from .year_order import doubt_year_order

# The most distinct JSON member names that are analyzed. A schema allows fewer attributes.
NAMES_MAX: Final = 1_000
EXPORT_SAMPLE_ROWS: Final = 1_000
# A member is rare if fewer than one in this many objects have it.
RARE: Final = 8
_STORED_TYPES: Final = {
    **dict.fromkeys(("_value", "_key"), (pa.binary(), pa.large_binary())),
    **dict.fromkeys(("_ts", "_partition"), (pa.int32(), pa.int64())),
}

T = TypeVar("T")


class FileFormat(StrEnum):
    TABLE = "table"
    JSON = "json"
    POINTS = "line protocol"
    PARQUET = "parquet"
    ARROW = "arrow"
    WORKBOOK = "workbook"


_MAGIC: Final = (
    (b"PAR1", FileFormat.PARQUET),
    (b"ARROW1", FileFormat.ARROW),
    (b"\xff\xff\xff\xff", FileFormat.ARROW),
    (b"PK\x03\x04", FileFormat.WORKBOOK),
    (b"\xd0\xcf\x11\xe0", FileFormat.WORKBOOK),
)
_UNSUPPORTED_COMPRESSION: Final = {b"BZh": "bzip2", b"\xfd7zXZ": "xz", b"7z\xbc\xaf": "7-Zip", b"Rar!": "RAR"}
_SUFFIXES: Final = {
    **dict.fromkeys((".csv", ".tsv", ".tab"), FileFormat.TABLE),
    **dict.fromkeys((".json", ".jsonl", ".ndjson"), FileFormat.JSON),
    **dict.fromkeys((".lp", ".line", ".influx"), FileFormat.POINTS),
}
# JSON below comments or a Markdown fence is invalid JSON. Read as a table, it would be stored as garbage.
_JSON_BELOW_NOTES: Final = re.compile(r'(?>(?:#|//|```).*+\s++)++(?:\[\s*+)?\{\s*+"')
_COMPRESSED_SUFFIXES: Final = frozenset((".gz", ".gzip", ".zst", ".zstd"))


def detect_format(head: bytes, name: str = "", encoding: str | None = None) -> FileFormat:
    """Detect a file's format from its magic bytes, then from its name, then from its first line."""
    for magic, found in _MAGIC:
        if head.startswith(magic):
            return found
    path = PurePath(name.lower())
    suffix = PurePath(path.stem).suffix if path.suffix in _COMPRESSED_SUFFIXES else path.suffix
    if suffix in _SUFFIXES:
        return _SUFFIXES[suffix]
    mark, known = detect_encoding(head, encoding)
    text = head[len(mark) :].decode(known, "replace").lstrip()
    if text.startswith(("{", "[")) or _JSON_BELOW_NOTES.match(text):
        return FileFormat.JSON
    return FileFormat.POINTS if is_line_protocol(text) else FileFormat.TABLE


class FileRecords(Protocol):
    """A validated file, as `read_file` returns it.

    `time` and `key` are column names or paths, and `time` lists all columns of a composed time. If `time` is None, the
    records carry their own timestamps or get the current time. `hours` is the column with the time of day if `time` has
    only dates. `is_timed` is whether every record has an event time. `columns` describes the members of the record
    values, if there are any.
    """

    @property
    def row_count(self) -> int: ...
    @property
    def columns(self) -> Sequence[FileColumn]: ...
    @property
    def time(self) -> str | None: ...
    @property
    def hours(self) -> str | None: ...
    @property
    def key(self) -> str | None: ...
    @property
    def is_timed(self) -> bool: ...
    def records(self) -> Iterator[FileRecordBatch]:
        """Yield all records of the file in batches. Each call reads the file again."""
        ...

    def locate_row(self, row: int) -> str: ...
    def locate_record(self, number: int, /) -> str:
        """Return the line or row of a record. Unlike `locate_row`, this does not count skipped rows."""
        ...

    def warnings(self) -> Sequence[str]:
        """Return warnings about data that was skipped or was ambiguous."""
        ...


def read_file(
    source: Source, options: ReadOptions | None = None, *, name: str = "", form: FileFormat | None = None
) -> FileRecords:
    """Validate an entire file and infer its columns, and return a reader of its records. Raises: FileError, OSError."""
    options = options or ReadOptions()
    match form := check_file(source, options, name, form):
        case FileFormat.JSON:
            warnings: set[str] = set()
            return JsonFile(partial(read_json_values, source, options, warnings.update), options, warnings)
        case FileFormat.POINTS:
            try:
                # Line protocol defines its unit, so 18 digits are not in doubt.
                return JsonFile(PointReader(source, options).read, replace(options, is_unit_known=True))
            except BadRowsError as error:  # Points cannot be skipped.
                raise FileError(error.problem, error.location, error.column, error.remedies) from error
        case _:
            return scan_table(open_table(source, options, form), options, form)


def check_year_order(files: Sequence[FileRecords]) -> None:
    """Raise FileError if the event times of these files together seem to begin with the year.

    A file with the rows of a single day cannot show that.
    """
    timed = [file for file in files if file.time is not None]
    found = [column.date_readings for file in timed for column in file.columns if column.name == file.time]
    readings = [one for one in found if one is not None]
    if len(readings) == len(found) and (error := doubt_year_order(readings, time.time())):
        raise error


def check_file(source: Source, options: ReadOptions, name: str, form: FileFormat | None) -> FileFormat:
    """Check that a file can be opened with these options, and return its format. Raises: FileError, OSError."""
    with DecompressingReader(source, options) as unpacked:
        head = unpacked.read(HEAD_BYTES)
    if compression := next((name for mark, name in _UNSUPPORTED_COMPRESSION.items() if head.startswith(mark)), None):
        raise FileError(
            f"the file is compressed with {compression}, which is not supported: decompress it, or use gzip or zstd"
        )
    if not head:
        raise FileError("the file is empty")
    found = form or detect_format(head, name, options.encoding)
    if options.sheet is not None and found is not FileFormat.WORKBOOK:
        raise FileError("the option sheet applies only to workbooks, and this file is not one")
    check_decoded_size(source, found, options)
    return found


def open_table(source: Source, options: ReadOptions, form: FileFormat, *, skips_malformed: bool = False) -> TableReader:
    if form is FileFormat.TABLE:
        return CsvTable(source, options, skips_malformed=skips_malformed)
    if form is FileFormat.WORKBOOK:
        return SheetTable(source, options)
    return ArrowTable(source, options, is_parquet=form is FileFormat.PARQUET)


def scan_table(table: TableReader, options: ReadOptions, form: FileFormat) -> FileRecords:
    table = limit_table(table, options)
    # An untyped table counts as an export only with `_value`, because text cells cannot reproduce the original value.
    if (table.is_typed or "_value" in table.names) and is_export(table.names, partial(_first_values, table)):
        return ExportedTable(table, options)
    return TableFile(table, options, is_sheet=form is FileFormat.WORKBOOK)


def _first_values(table: TableReader) -> Sequence[object]:
    for batch in table.batches():
        return _apply_to_column(
            batch.slice(0, EXPORT_SAMPLE_ROWS), table.names.index("_value"), methodcaller("to_pylist")
        )
    return ()


def _first_rows(table: TableReader) -> Sequence[object]:
    for batch in table.batches():
        head = batch.slice(0, EXAMPLE_ROWS)
        columns = [_apply_to_column(head, at, methodcaller("to_pylist")) for at in range(head.num_columns)]
        return [dict(zip(table.names, row, strict=True)) for row in zip(*columns, strict=True)]
    return ()


def _have_same_times(read_cells: CellReader, one: FileColumn, other: FileColumn) -> bool:
    """Return whether two columns have the same second in every row, so that it does not matter which one is used."""
    for cells in read_cells([one.name, other.name]):
        seconds: list[list[int | None]] = []
        for column in (one, other):
            times_ms = make_column_source(column).read_ms(cells.columns, len(cells.rows))
            seconds.append([None if time_ms is None else time_ms // 1_000 for time_ms in times_ms])
        if seconds[0] != seconds[1]:
            return False
    return True


def _list_lost_digits(file: FileRecords, options: ReadOptions) -> list[str]:
    """Return a warning for each column that all its attributes round. The event time is always in ms."""
    columns = [column for column in file.columns if column.name != file.time]
    warnings: list[str] = []
    for column in columns:
        kinds = options.stored_types.get(column.name) or [options.types.get(column.name)]
        losses = [loss for kind in kinds if (loss := describe_lost_digits(column, kind)) is not None]
        if len(losses) == len(kinds):
            warnings.append(losses[0])
    return warnings


class TableFile:
    """Reads a table as records. Each row becomes a JSON object with one member per column."""

    def __init__(self, table: TableReader, options: ReadOptions, *, is_sheet: bool) -> None:
        """Scan the table to infer its column types and event time column. Raises: FileError."""
        names = [_match_attribute_name(name, table.names, options.types) for name in table.names]
        member_count, get_examples = len(names), partial(_first_rows, table)
        options = choose_pattern_columns(options, get_examples)
        requested = list_requested(options, names)
        if table.is_typed:
            table = PathTable(table, [name for _, name in requested])
            names += table.paths
        check_requested(requested, names, get_examples)
        self._table = table
        self.locate_row = table.locate_row
        declared = _get_declared_types(options, names)
        # In a query result without `_value`, the system columns are not part of the record's value.
        system = SYSTEM_COLUMNS if "_ts" in names else frozenset[str]()
        self._composed = resolve_composed_time(options, names) if is_composed(options, names) else None
        time_option = options.time or ("_ts" if system else None)
        # A composed time leaves no single column to be the event time.
        clock, self.hours = resolve_time_columns(names, NOW if self._composed else time_option)
        self.key = resolve_column(names, options.key or ("_key" if system and "_key" in names else None), "key")
        spare = {name for name, given in zip(names, table.names, strict=True) if given in table.spare}
        declared = {
            name: kind
            for name, kind in declared.items()
            if name not in {*spare - {clock, self.key}, *names[member_count:]}
        }
        self._options = options
        all_columns = self._all_columns = [
            self._make_column(name, _make_hints(name, names, declared.get(name), options, is_clock=name == clock))
            for name in names
        ]
        total_count, filled_count = self._observe_rows()
        found = [*names[:member_count], *(one.name for one in all_columns[member_count:] if one.sample is not None)]
        check_requested(requested, found, get_examples)
        if self._composed:
            check_composed_time(self._composed, self._read_cells, self.locate_row)
        timed = replace(options, time=time_option)
        with blame_rows(all_columns, timed, self._read_cells, self.locate_row):
            _finalize_columns(all_columns, options, table.decimal)
            # A column with neither a name nor a value comes from trailing separators, and is dropped.
            self._used = [
                at
                for at, one in enumerate(all_columns[:member_count])
                if one.name not in system and (one.kind is not None or table.is_typed or one.name != f"column{at + 1}")
            ]
            self.time = self._composed.name if self._composed else clock or self._detect_time()
        self.is_timed = self.time is not None
        # A row of nulls is a record. It is skipped only in a spreadsheet, which uses it for spacing, or in CSV with a
        # time column.
        self._skips_blank_rows = is_sheet or (self.is_timed and not table.is_typed)
        self.row_count = filled_count if self._skips_blank_rows else total_count
        self._blank_count = total_count - self.row_count
        check_count(self.row_count, options)
        unused = spare - {self.time, self.hours, self.key}
        self._used = [at for at in self._used if names[at] not in unused]
        self.columns = [all_columns[at] for at in self._used]
        self._zone: FileZone | None = None
        self._source = _make_event_source(self, self._composed, all_columns)
        if not self._composed:
            self._check_time(timed)
        _check_whole_times(self, self._source, options, self._read_cells)
        self._zone = _prepare_zone(self, self._source, options, self._read_cells, table.title_rows)

    def _check_time(self, options: ReadOptions) -> None:
        for column in self._all_columns:
            if column.name == self.time:
                column.mark_event_time()
        with blame_rows(self._all_columns, options, self._read_cells, self.locate_row):
            _check_time_column(self, self._all_columns, options)

    def _make_column(self, name: str, hints: ColumnHints) -> TextColumn | TypedColumn:
        if self._table.is_typed:
            return TypedColumn(name, self.locate_row, hints)
        if name == self.hours and hints.kind is None:
            # 10.05.00 would also be a date.
            return TextColumn(name, self.locate_row, hints, forms=[POINT, COMMA])
        composed = self._composed
        if composed is None or composed.pattern is None or name not in composed.columns:
            return TextColumn(name, self.locate_row, hints)
        # The usual formats could misread the cells that the pattern describes, or find them ambiguous.
        is_timestamp = hints.kind is AttributeType.TIMESTAMP or hints.has_own_unit
        if hints.kind is not None and not is_timestamp:
            return TextColumn(name, self.locate_row, hints)
        if forms := composed.list_formats(name, is_timestamp=is_timestamp):
            return TextColumn(name, self.locate_row, hints, forms=forms)
        return TextColumn(name, self.locate_row, replace(hints, kind=hints.kind or AttributeType.STRING))

    def _observe_rows(self) -> tuple[int, int]:
        """Show all cells to their columns. Return the number of rows, and of those that are not blank."""
        total_count = filled_count = 0
        for batch in prefetch(self._table.batches()):
            for column, cells in zip(self._all_columns, batch.columns, strict=True):
                with translate_arrow_errors(column.name):
                    column.observe(cells, total_count)
            total_count += batch.num_rows
            filled_count += len(_find_filled_rows(batch))
            check_count(total_count if self._table.is_typed else filled_count, self._options)
        return total_count, filled_count

    def _detect_time(self) -> str | None:
        columns = [self._all_columns[at] for at in self._used]
        return detect_time_column(columns, self._options, partial(_have_same_times, self._read_cells))

    def records(self) -> Iterator[FileRecordBatch]:
        by_name = {column.name: at for at, column in enumerate(self._all_columns)}
        names = [column.name for column in self.columns]
        first_row = 0
        for batch in prefetch(self._table.batches()):
            rows = self._record_rows(batch)
            selected = batch if len(rows) == batch.num_rows else _take_rows(batch, rows)
            offsets: Mapping[str, pa.Array] = {}
            if self._zone is not None:
                numbers = np.asarray(rows, np.int64) + first_row
                offsets = self._zone.find_offsets(Cells(numbers, self._select(selected, self._zone.columns)))
            cells = [
                _apply_to_column(selected, at, partial(column.values, offsets_s=offsets.get(column.name)))
                for at, column in zip(self._used, self.columns, strict=True)
            ]
            values = serialize_rows(names, cells, are_scalars=not self._table.is_typed)
            times = None
            if (source := self._source) is not None:
                is_among_cells = self._composed is None and source.name in names
                if is_among_cells and self._all_columns[by_name[source.name]].is_in_ms:
                    times = cast("Sequence[int | None]", cells[names.index(source.name)])
                else:
                    written = source.read_ms(self._select(selected, source.columns), selected.num_rows)
                    times = subtract_offsets(written, offsets.get(source.name))
                check_times(times, _make_locator(rows, first_row, self.locate_row), cast("str", self.time))
            if values:
                yield make_records(values, None if self.key is None else self._keys(selected, by_name[self.key]), times)
            first_row += batch.num_rows

    def locate_record(self, number: int) -> str:
        if not self._blank_count:
            return self.locate_row(number)
        first_row = 0
        for batch in self._table.batches():
            if number < len(rows := self._record_rows(batch)):
                return self.locate_row(first_row + rows[number].as_py())
            number -= len(rows)
            first_row += batch.num_rows
        return self.locate_row(first_row)

    def warnings(self) -> Sequence[str]:
        found = [f"{self._blank_count:,} blank rows are skipped"] if self._blank_count else []
        found += _list_lost_digits(self, self._options)
        return found

    def _read_cells(self, names: Collection[str]) -> Iterator[Cells]:
        positions = {column.name: at for at, column in enumerate(self._all_columns) if column.name in names}
        first_row = 0
        for batch in self._table.batches():
            rows = pa.array(np.arange(batch.num_rows)) if self._table.is_typed else _find_filled_rows(batch)
            columns = {
                name: [_apply_to_column(batch, at, methodcaller("take", rows))] for name, at in positions.items()
            }
            yield Cells((np.asarray(rows) + first_row).tolist(), columns)
            first_row += batch.num_rows

    def _record_rows(self, batch: pa.RecordBatch) -> pa.Array:
        return _find_filled_rows(batch) if self._skips_blank_rows else pa.array(np.arange(batch.num_rows))

    def _select(self, batch: pa.RecordBatch, names: Collection[str]) -> CellsByName:
        return {one.name: [batch.column(at)] for at, one in enumerate(self._all_columns) if one.name in names}

    def _keys(self, batch: pa.RecordBatch, at: int) -> Sequence[object]:
        """Return the keys of a batch. Text is used verbatim, so 1.50 and 1.5 are different keys."""
        if isinstance(column := self._all_columns[at], TypedColumn):
            return _apply_to_column(batch, at, column.keys)
        return batch.column(at).cast(pa.binary()).to_pylist()


class ExportedTable:
    """Reads a Timesplit export in CSV, Parquet or Arrow, whose records are in `_value` and the system columns."""

    def __init__(self, table: TableReader, options: ReadOptions) -> None:
        """Validate and count the records. Raises: FileError."""
        self._table = table
        self.locate_row = self.locate_record = table.locate_row
        self.time = self.key = self.hours = None
        _check_no_key_or_time(options)
        self._options = options
        self._columns: Sequence[FileColumn] | None = None
        self.row_count = 0
        self.is_timed = "_ts" in table.names
        for records in self.records():
            self.row_count += len(records.values)
            check_count(self.row_count, options)

    def warnings(self) -> Sequence[str]:
        return ()

    @property
    def columns(self) -> Sequence[FileColumn]:
        """The columns of the record values. They are computed on first use, because every value must be parsed."""
        if self._columns is None:
            members, first_row = JsonColumns(self.locate_row, ReadOptions()), 0
            for records in self.records():
                members.observe([try_parse_value(value) for value in records.values], first_row, records.values)
                first_row += len(records.values)
            self._columns = members.finalize(self._options)
        return self._columns

    def records(self) -> Iterator[FileRecordBatch]:
        first_row = 0
        for batch in self._table.batches():
            if self._table.is_typed and (found := _try_convert_columns(batch)) is not None:
                yield found
                first_row += batch.num_rows
                continue
            names = batch.schema.names
            columns = [_apply_to_column(batch, at, methodcaller("to_pylist")) for at in range(len(names))]
            rows: list[dict[str, object]] = [dict(zip(names, row, strict=True)) for row in zip(*columns, strict=True)]
            if not self._table.is_typed:
                for row in rows:
                    for name in ("_key", "_value"):
                        if isinstance(cell := row.get(name), str) and BASE64_OBJECT.fullmatch(cell):
                            row[name] = orjson.loads(cell)
            if rows:
                yield parse_exported_rows(rows, lambda row, first=first_row: self.locate_row(first + row))
            first_row += len(rows)


class JsonFile:
    """Reads JSON values as records. They may be plain events, envelopes with a `value`, or a Timesplit export."""

    def __init__(
        self,
        values: Callable[[], Iterator[RawValues | PointBatch]],
        options: ReadOptions,
        read_warnings: Collection[str] = (),
    ) -> None:
        """Scan the values to detect their form, column types and event time member. Raises: FileError.

        `read_warnings` is the collection that `values` fills while it reads.
        """
        self._values = values
        self._read_warnings = read_warnings
        self._options = options
        self.locate_record = self.locate_row
        self._convert: Callable[[Sequence[dict[str, object]], RawValues], FileRecordBatch] = self._convert_events
        self.time = self.key = self.hours = None
        self.row_count = 0
        self.is_timed = True
        members: JsonColumns | None = None
        self._composed: ComposedTime | None = None
        self._source: TimeSource | None = None
        self._zone: FileZone | None = None
        self._nested = _NestedColumns(self.locate_row, options)
        for piece in values():
            with blame_values(values, self._check_values):
                rows, strict = _parse_objects(piece)
            if members is None and rows:
                self._convert = self._choose_converter(rows)
                is_plain = self._convert == self._convert_events
                if is_plain:
                    options = _fit_options_to_events(options, rows)
                else:
                    _check_no_key_or_time(options)
                members = JsonColumns(self.locate_row, options if is_plain else ReadOptions())
            if members is None:
                continue
            if self._convert != self._convert_events:
                with blame_values(values, self._check_values):
                    found = self._convert(rows, strict)
                self.is_timed &= None not in found.times_ms
                strict = strict._replace(contents=[value or b"" for value in found.values])
                rows = [try_parse_value(value) for value in found.values]
            members.observe(rows, self.row_count, strict.contents)
            self._nested.observe(rows, self.row_count)
            self.row_count += len(rows)
            check_count(self.row_count, options)
        self._choose_times(members, options)

    def _choose_times(self, members: "JsonColumns | None", options: ReadOptions) -> None:
        observed = [*self._nested.columns, *(members.columns if members is not None else ())]
        can_blame = self._convert == self._convert_events
        names = [column.name for column in observed]
        if can_blame and self.row_count and is_composed(options, names):
            self._composed = resolve_composed_time(options, list(dict.fromkeys(names)))
            check_composed_time(self._composed, self._read_cells, self.locate_row)
            options = replace(options, time=NOW)
        with blame_rows(observed, options, self._read_cells, self.locate_row) if can_blame else nullcontext():
            self._finalize(members, options)
        if can_blame:
            _check_whole_times(self, self._source, options, self._read_cells)
            self._zone = _prepare_zone(self, self._source, options, self._read_cells)
        elif self._convert is _envelopes and options.tz is not None:
            self._zone = FileZone(options, [make_envelope_source()], [], self._read_cells, self.locate_row)

    def _finalize(self, members: "JsonColumns | None", options: ReadOptions) -> None:
        self.columns: Sequence[FileColumn] = members.finalize(options) if members is not None else []
        if self._convert == self._convert_events:
            columns = [*self.columns, *self._nested.finalize([column.name for column in self.columns])]
            names = list(dict.fromkeys(column.name for column in columns))
            self.key = resolve_column(names, options.key, "key")
            if self._composed:
                self.time = self._composed.name
                self._source = make_composed_source(self._composed)
                return
            clock, self.hours = resolve_time_columns(names, options.time)
            self.time = clock or detect_time_column(self.columns, options, partial(_have_same_times, self._read_cells))
            self.is_timed = self.time is not None
            self._source = _make_event_source(self, None, columns)
            _check_time_column(self, columns, options)

    def _check_values(self, piece: RawValues | PointBatch) -> None:
        parsed = _parse_objects(piece)
        if self._convert != self._convert_events:
            self._convert(*parsed)

    def _read_cells(self, names: Collection[str]) -> Iterator[Cells]:
        first = 0
        for piece in self._values():
            rows, _ = _parse_objects(piece)
            yield self._select(rows, names, first)
            first += len(rows)

    def _select(self, rows: Sequence[Mapping[str, object]], names: Collection[str], first_row: int = 0) -> Cells:
        columns = {name: self._nested.select(rows, name).split_by_type(name) for name in names}
        return Cells(range(first_row, first_row + len(rows)), columns)

    def locate_row(self, row: int) -> str:
        first = 0
        for piece in self._values():
            if row < first + len(piece.lines):
                return f"line {piece.lines[row - first]}"
            first += len(piece.lines)
        return "the last line"

    def records(self) -> Iterator[FileRecordBatch]:
        first_row = 0
        for piece in self._values():
            rows, strict = _parse_objects(piece)
            if rows:
                batch = (
                    self._convert(rows, strict) if self._zone is None else self._convert_zoned(rows, strict, first_row)
                )
                first_row += len(rows)
                del rows  # Parsed objects take ten times their bytes, and the caller may parse them again.
                yield batch

    def warnings(self) -> Sequence[str]:
        return [*self._read_warnings, *_list_lost_digits(self, self._options)]

    def _convert_zoned(self, rows: Sequence[dict[str, object]], piece: RawValues, first_row: int) -> FileRecordBatch:
        assert self._zone is not None, "The options have no zone."
        offsets = self._zone.find_offsets(self._select(rows, self._zone.columns, first_row))
        if self._convert is _envelopes:
            batch = _envelopes(rows, piece)
            return batch._replace(times_ms=subtract_offsets(batch.times_ms, offsets["timestamp"]))
        contents = self._append_offsets(rows, piece.contents, offsets)
        time_offsets_s = None if self._source is None else offsets[self._source.name]
        return self._convert_events(rows, piece._replace(contents=contents), time_offsets_s)

    def _append_offsets(
        self, rows: Sequence[Mapping[str, object]], contents: Sequence[bytes], offsets: Mapping[str, pa.Array]
    ) -> Sequence[bytes]:
        """Append the UTC offset to members that are times without a zone. Other members keep their bytes."""
        changed: dict[int, dict[str, object]] = {}
        for column in self.columns:
            if column.takes_offsets:
                texts = [row.get(column.name) for row in rows]
                for at, text in enumerate(column.values(pa.array(texts, pa.string()), offsets[column.name])):
                    if text != texts[at]:
                        changed.setdefault(at, {})[column.name] = text
        found = list(contents)
        for at, members in changed.items():
            try:
                written: Mapping[str, object] = msgspec.json.decode(found[at], type=dict[str, msgspec.Raw])
            except msgspec.DecodeError:
                written = rows[at]
            found[at] = msgspec.json.encode({**written, **members})
        return found

    def _choose_converter(
        self, rows: Sequence[Mapping[str, object]]
    ) -> Callable[[Sequence[dict[str, object]], RawValues], FileRecordBatch]:
        row = rows[0]
        if is_export(row, lambda: [one.get("_value") for one in rows[:EXPORT_SAMPLE_ROWS]]):
            return _exported_lines
        # {"timestamp": …, "value": 21.5} is a sensor reading, not an envelope of a record without attributes.
        is_envelope = "value" in row and row.keys() <= FIELDS and (
            isinstance(row["value"], dict | list) or not row.keys() <= {"value", "timestamp"}
        )  # fmt: skip
        return _envelopes if is_envelope else self._convert_events

    def _convert_events(
        self, rows: Sequence[dict[str, object]], piece: RawValues, offsets_s: pa.Array | None = None
    ) -> FileRecordBatch:
        """Convert plain events to records. Text is normalized to NFC, as in tables, so that lookalikes are equal."""
        times = None
        if (source := self._source) is not None:
            written = source.read_ms(self._select(rows, source.columns).columns, len(rows))
            times = subtract_offsets(written, offsets_s)
            check_times(times, lambda row: f"line {piece.lines[row]}", cast("str", self.time))
        keys = None if self.key is None else self._nested.select(rows, self.key).list_keys(self.key)
        if isinstance(rows, PointBatch) and rows.written is not None:
            return make_records(rows.written, keys, times)
        contents = piece.contents
        is_ascii = all(map(bytes.isascii, contents))
        return make_records(contents if is_ascii else [normalize_nfc(content) for content in contents], keys, times)


class JsonColumns:
    """Infers a column for each member name in a sequence of JSON objects."""

    def __init__(self, locate: Callable[[int], str], options: ReadOptions) -> None:
        self._locate = locate
        self._options = options
        self._clocks: list[str] = []
        if options.time is not None and options.time_format is None:
            self._clocks.append(options.time)
            if not is_composed(options, ()):
                self._clocks.append(split_time_option(options.time)[0])
        self._columns: dict[str, TypedColumn] = {}

    def observe(
        self, rows: Sequence[Mapping[str, object] | None], first_row: int, contents: Sequence[bytes | None] = ()
    ) -> None:
        """Observe parsed rows. `contents` is their JSON, which has the digits that parsing has rounded."""
        is_json = not isinstance(rows, PointBatch)
        members = _as_members(rows)
        counts = members.count_names()
        names = counts.keys() | self._columns.keys()
        for name in counts:
            if name not in self._columns and len(self._columns) < NAMES_MAX:
                is_clock = _is_named(name, names, self._clocks)
                hints = _make_hints(name, names, self._options.types.get(name), self._options, is_clock=is_clock)
                self._columns[name] = TypedColumn(
                    name, self._locate, hints, is_verbatim=True, may_quote_numbers=is_json
                )
        known = [name for name in counts if name in self._columns]
        rare = {name for name in known if counts[name] * RARE < len(rows) and not _is_named(name, names, self._clocks)}
        for name in known:
            if name not in rare:
                for cells in members.split_by_type(name):
                    self._columns[name].observe(cells, first_row)
        # Only the occurrences of rare members are visited, so that the cost does not grow with the number of names.
        for name, (first, arrays) in members.gather(rare).items() if rare else ():
            self._columns[name].observe(pa.nulls(1), first_row)
            for cells in arrays:
                self._columns[name].observe(cells, first_row + first)
        if is_json:
            self._observe_digits(contents)

    def _observe_digits(self, contents: Sequence[bytes | None]) -> None:
        open_facts = {
            name: column.facts
            for name, column in self._columns.items()
            if column.facts.has_point and column.facts.needs_digits
        }
        for name, digits in iter_rounded_members(contents) if open_facts else ():
            if name in open_facts:
                open_facts[name].add_digits(digits)

    @property
    def columns(self) -> Sequence[FileColumn]:
        return list(self._columns.values())

    def finalize(self, options: ReadOptions) -> Sequence[FileColumn]:
        columns = list(self._columns.values())
        _finalize_columns(columns, options, None)
        return columns


class _NestedColumns:
    """Infers a column for each path that the options `time` and `key` name in a sequence of JSON objects."""

    def __init__(self, locate: Callable[[int], str], options: ReadOptions) -> None:
        self._options = options
        self._paths = {name: path for _, name in list_requested(options) if (path := parse_nested_path(name))}
        self._columns = JsonColumns(locate, replace(options, types={}))
        self._examples: Sequence[object] = ()

    def observe(self, rows: Sequence[Mapping[str, object] | None], first_row: int) -> None:
        self._examples = self._examples or rows[:EXAMPLE_ROWS]
        if paths := self._paths.items():
            self._columns.observe([{name: path.find(row) for name, path in paths} for row in rows], first_row)

    @property
    def columns(self) -> Sequence[FileColumn]:
        return self._columns.columns

    def finalize(self, members: Sequence[str]) -> Sequence[FileColumn]:
        """Return the columns of the paths that are not names of members. Raises FileError if one has no values."""
        self._paths = {name: path for name, path in self._paths.items() if not has_column(members, name)}
        columns = [one for one in self._columns.finalize(self._options) if one.name in self._paths]
        names = [*members, *(one.name for one in columns if one.sample is not None)]
        check_requested(list_requested(self._options, members), names, lambda: self._examples)
        self._examples = ()
        return columns

    def select(self, rows: Sequence[Mapping[str, object]], name: str) -> Members:
        """Return members among which `name` has the values of a path or of a top-level member."""
        path = self._paths.get(name)
        return _as_members(rows if path is None else [{name: path.find(row)} for row in rows])


def _fit_options_to_events(options: ReadOptions, rows: Sequence[Mapping[str, object]]) -> ReadOptions:
    """Complete and check the options for plain JSON events, given the first ones. Raises: FileError."""
    options = choose_pattern_columns(options, lambda: list(islice(rows, EXAMPLE_ROWS)))
    if "_ts" in rows[0]:
        key = options.key or ("_key" if "_key" in rows[0] else None)
        options = replace(options, time=options.time or "_ts", key=key)
    if len(rows) == 1:
        _check_row_oriented(rows[0])
    if options.text:
        raise FileError("the option text applies only to tables, because JSON values have their own types")
    return options


def _as_members(rows: Sequence[Mapping[str, object] | None]) -> Members:
    return rows if isinstance(rows, PointBatch) else RowMembers(rows)


def check_count(count: int, options: ReadOptions) -> None:
    """Report the record count to `options.on_count`, and raise FileTooLargeError above `options.rows_max`."""
    if options.on_count is not None:
        options.on_count(count)
    if options.rows_max is not None and count > options.rows_max:
        raise FileTooLargeError(f"the file has more than {options.rows_max} records")


def normalize_nfc(content: bytes) -> bytes:
    if content.isascii():
        return content
    text = content.decode()
    return content if is_normalized("NFC", text) else normalize("NFC", text).encode()


def _parse_objects(piece: RawValues | PointBatch) -> tuple[Sequence[dict[str, object]], RawValues]:
    """Parse a batch of JSON objects. Return them and their bytes, with NaN and Infinity replaced by null.

    Raises: FileError.
    """
    if isinstance(piece, PointBatch):
        return piece, RawValues(piece.lines, piece.contents)
    try:
        rows = cast("list[object]", orjson.loads(b"[" + b",".join(piece.contents) + b"]"))
    except orjson.JSONDecodeError:
        rows = []
    if len(rows) == len(piece.contents) and all(type(row) is dict for row in rows):
        return cast("list[dict[str, object]]", rows), piece
    found: list[dict[str, object]] = []
    contents = list(piece.contents)
    for at, (line, content) in enumerate(zip(*piece, strict=True)):
        row = _parse_value(content, line)
        if not isinstance(row, dict):
            raise FileError(f"{content[:60].decode(errors='replace')!r} is not a JSON object", f"line {line}")
        found.append(cast("dict[str, object]", row))
        if b"NaN" in content or b"Infinity" in content:
            contents[at] = try_make_strict(content) or content
    return found, piece._replace(contents=contents)


def _parse_value(content: bytes, line: int) -> object:
    """Parse a JSON value as the store does: members that are not strict JSON become null. Raises: FileError."""
    try:
        return orjson.loads(content)
    except orjson.JSONDecodeError as error:
        if is_too_deep(content) or (members := try_parse_object(content)) is None:
            raise FileError(f"invalid JSON at character {error.pos + 1}: {error.msg}", f"line {line}") from error
        return {name: drop_if_unencodable(member) for name, member in members.items()}


def _check_row_oriented(first: Mapping[str, object]) -> None:
    """Raise FileError if the object is a column-oriented table, which pandas' `to_json` writes by default."""
    keys = {tuple(cast("dict[str, object]", one)) if isinstance(one, dict) else () for one in first.values()}
    is_by_columns = (
        len(first) > 1
        and len(keys) == 1
        and (numbers := keys.pop())
        and numbers == tuple(map(str, range(len(numbers))))
    )
    if is_by_columns or set(first) == {"columns", "index", "data"}:
        raise FileError(
            "the JSON is organized by columns instead of rows: save it with to_json(…, orient='records')", "line 1"
        )


def _envelopes(rows: Sequence[dict[str, object]], piece: RawValues) -> FileRecordBatch:
    found = []
    for line, content in zip(*piece, strict=True):
        try:
            found.append(parse_envelope(content))
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise FileError(str(error), f"line {line}") from error
    return FileRecordBatch(
        [one.value for one in found],
        [one.key for one in found],
        [one.timestamp_ms for one in found],
        [one.headers for one in found],
        [one.partition for one in found],
    )


def _exported_lines(rows: Sequence[dict[str, object]], piece: RawValues) -> FileRecordBatch:
    return parse_exported_rows(rows, lambda row: f"line {piece.lines[row]}")


def try_parse_value(value: bytes | None) -> dict[str, object] | None:
    try:
        found = None if value is None else orjson.loads(value)
    except orjson.JSONDecodeError:
        return None
    return cast("dict[str, object]", found) if isinstance(found, dict) else None


def _try_convert_columns(batch: pa.RecordBatch) -> FileRecordBatch | None:
    """Convert an exported batch column by column, or return None if it must be converted row by row.

    This fast path requires that no record has headers and that the columns have the types of an export.
    """
    columns = dict(zip(batch.schema.names, batch.columns, strict=True))
    if "_value" not in columns or not batch.num_rows:
        return None
    if any(columns[name].type not in kinds for name, kinds in _STORED_TYPES.items() if name in columns):
        return None
    headers = columns.get("_headers")
    if headers is not None and (not pa.types.is_list(headers.type) or len(headers.flatten())):
        return None
    nothing = [None] * batch.num_rows
    values, keys, times_ms, partitions = (
        columns[name].to_pylist() if name in columns else nothing for name in _STORED_TYPES
    )
    return FileRecordBatch(values, keys, times_ms, [()] * batch.num_rows, partitions)


def _find_filled_rows(batch: pa.RecordBatch) -> pa.Array:
    """Return the indexes of the rows that have at least one value."""
    is_filled = pa.array([False] * batch.num_rows) if not batch.num_columns else batch.column(0).is_valid()
    for cells in batch.columns[1:]:
        if pc.all(is_filled).as_py():
            break
        is_filled = pc.or_(is_filled, cells.is_valid())
    return pc.indices_nonzero(is_filled)


def _take_rows(batch: pa.RecordBatch, rows: pa.Array) -> pa.RecordBatch:
    """Return a batch with only the given rows. Raises: FileError."""
    columns = [_apply_to_column(batch, at, methodcaller("take", rows)) for at in range(batch.num_columns)]
    return pa.record_batch(columns, batch.schema.names)


def _apply_to_column(batch: pa.RecordBatch, at: int, work: Callable[[pa.Array], T]) -> T:
    """Apply a function to one column of a batch, raising Arrow's errors as a FileError that names the column."""
    with translate_arrow_errors(batch.field(at).name):
        return work(batch.column(at))


def _make_locator(rows: pa.Array, first_row: int, locate: Callable[[int], str]) -> Callable[[int], str]:
    return lambda row: locate(first_row + rows[row].as_py())


def _match_attribute_name(name: str, names: Sequence[str], types: Mapping[str, AttributeType]) -> str:
    """Return the topic's spelling of a column name if exactly one attribute matches it, otherwise the name."""
    if name in types:
        return name
    same = [attribute for attribute in types if fold_name(attribute) == fold_name(name) and attribute not in names]
    return same[0] if len(same) == 1 else name


def _get_declared_types(options: ReadOptions, names: Sequence[str]) -> dict[str, AttributeType]:
    text = {fold_name(name) for name in options.text}
    if unknown := text - {fold_name(name) for name in names}:
        raise FileError(f"there is no column {unknown.pop()!r}; the columns are {', '.join(names)}")
    return {**options.types, **{name: AttributeType.STRING for name in names if _is_named(name, names, options.text)}}


def _is_named(name: str, names: Collection[str], given: Collection[str]) -> bool:
    """Return whether an option names this column. Case is ignored unless a column has exactly the given spelling."""
    return any(one == name or (one not in names and fold_name(one) == fold_name(name)) for one in given)


def _make_hints(
    name: str, names: Collection[str], kind: AttributeType | None, options: ReadOptions, *, is_clock: bool
) -> ColumnHints:
    is_marked = name in options.text_numbers and kind in {None, AttributeType.STRING}
    return ColumnHints(
        kind=None if kind is AttributeType.TIMESTAMP_NS else kind,
        has_own_unit=kind is AttributeType.TIMESTAMP_NS,
        is_number_text=is_marked and not is_clock and not _is_named(name, names, options.text),
        may_widen=name in options.guessed,
        is_event_time=is_clock,
        is_mixed=_is_named(name, names, options.mixed),
        unit=options.unit if is_clock else None,
        dates=options.dates,
        now_s=time.time(),
    )


def _finalize_columns(columns: Sequence[TextColumn | TypedColumn], options: ReadOptions, decimal: str | None) -> None:
    """Finalize the column types. A decimal mark or date order seen in one column also resolves ambiguous ones."""
    conventions = find_conventions(columns)
    if decimal is not None:
        conventions.setdefault("decimal", decimal)
    requested = {"decimal": options.decimal, "dates": options.dates}
    conventions |= {option: value for option, value in requested.items() if value is not None}
    # All columns are finalized, because together they show which rows are to blame for an error.
    errors: list[FileError] = []
    for column in columns:
        try:
            column.finalize(conventions)
        except FileError as error:
            errors.append(error)
    if errors:
        raise errors[0]


def find_conventions(columns: Sequence[FileColumn]) -> dict[str, str]:
    """Return the decimal mark and date order on which the columns agree, by option name."""
    shown: dict[str, set[str]] = {}
    for column in columns:
        for option, value in column.conventions().items():
            shown.setdefault(option, set()).add(value)
    return {option: next(iter(values)) for option, values in shown.items() if len(values) == 1}


def _check_no_key_or_time(options: ReadOptions) -> None:
    """Raise FileError if the options name a key or time column, for records that carry their own."""
    if options.key is not None or options.time not in {None, NOW}:
        raise FileError("the records already have keys and timestamps: remove the options time and key")
    if options.time_format is not None:
        raise FileError("the records already have timestamps: remove the time format")


def _make_event_source(
    file: FileRecords, composed: ComposedTime | None, columns: Sequence[FileColumn]
) -> TimeSource | None:
    named = {column.name: column for column in columns}
    if composed is not None:
        return make_composed_source(composed)
    if file.time is None:
        return None
    if file.hours is None:
        return make_column_source(named[file.time])
    return make_pair_source(named[file.time], named[file.hours])


def _check_time_column(file: FileRecords, columns: Sequence[FileColumn], options: ReadOptions) -> None:
    """Raise FileError unless every record has a valid event time, if the file has a time column."""
    named = {column.name: column for column in columns}
    if file.time is None or not file.row_count:
        return
    column = named[file.time]
    hours = None if file.hours is None else named[file.hours]
    if options.unit is None and not options.is_unit_known:
        check_ticks(column)
    if options.unit is not None and options.time is None:
        column.declare_unit(options.unit)
    check_time_columns(file.locate_row, column, hours)
    if hours is not None or column.may_lack_times or column.unit in ORIGINS_MS:
        # Read all records now, so that an error occurs before the first one is stored.
        for _ in file.records():
            pass


def _check_whole_times(
    file: FileRecords, time: TimeSource | None, options: ReadOptions, read_cells: CellReader
) -> None:
    """Raise FileError if the event times misread their rows. A time format states exactly how to read them."""
    if time is None or not file.row_count or options.time_format is not None:
        return
    check_no_ranges(time, file.columns, read_cells)
    check_half_of_day(time, file.columns, read_cells)
    if options.time is None:
        check_whole_days(time, file.columns, read_cells)


def _prepare_zone(
    file: FileRecords,
    time: TimeSource | None,
    options: ReadOptions,
    read_cells: CellReader,
    title_rows: Sequence[Sequence[str]] = (),
) -> FileZone | None:
    """Return the zone that the options give the file's times. Raise FileError if the file needs one and has none."""
    if not file.row_count:
        return None
    if options.tz is None:
        if time is not None:
            check_stated_zone(time, file.columns, read_cells, title_rows)
        return None
    sources = [] if time is None else [time]
    others = [column for column in file.columns if time is None or column.name != time.name]
    sources += [make_column_source(column) for column in others if column.takes_offsets]
    return FileZone(options, sources, [column.name for column in file.columns], read_cells, file.locate_row)
