"""Chooses the event time column of a table with the rule that `load` has for a file.

`insert` has no options for the format of a time. It therefore takes only a column that has a single reading:
timestamps, dates, RFC 3339 text or epoch milliseconds. Any other choice of `load` is an error here.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import re
import time
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from gateway.files.arrow_cells import normalize_cells, translate_arrow_errors
from gateway.files.bad_rows import Cells
from gateway.files.errors import FileError
from gateway.files.options import NOW, ReadOptions, fold_name
from gateway.files.partial_times import check_half_of_day, check_no_ranges, check_whole_days
from gateway.files.stated_zones import check_stated_zone
from gateway.files.time_names import TIME_NAMES, find_part_columns, may_name_time
from gateway.files.time_sources import make_column_source
from gateway.files.timestamp_columns import detect_time_column
from gateway.files.type_inference import ColumnHints, FileColumn, TypedColumn, to_attribute_type
from store.model.fields import AttributeType

from ..errors import InvalidArgumentError
from .tables import PERIOD_FREQUENCY

# The rule gets the first values of most columns, and more from all over a column that could be the event time. Each
# value of the chosen column is checked when its row is converted.
HEAD_ROWS: Final = 100
SPREAD_ROWS: Final = 1_000
# Versions such as 1.2.10 and 2024.1.15 do not match.
_DATE_PREFIX: Final = re.compile(r"^\s*(?:\d{4}[-/]\d\d?[-/]\d|\d\d?[-.]\d\d?[-.]\d{4}|\d\d?/\d\d?/\d\d)")


def may_have_time(table: pa.Table) -> bool:
    """Return whether `choose_time_column` could find a column or fail. This takes far less time."""
    names = table.schema.names
    has_candidate = any(_is_candidate(name, table[name]) for name in names)
    return has_candidate or bool(find_part_columns(names) or _list_periods(table))


def choose_time_column(table: pa.Table, index: str | None) -> str | None:
    """Return the column with the event time, or None if the table has none.

    `index` is the column of a DatetimeIndex, which is preferred to other timestamps. Raises InvalidArgumentError.
    """
    usable: list[str] = []
    try:
        columns = _infer_columns(table)
        usable = [column.name for column in columns if _is_usable(column)]
        if index is not None:
            columns = [one for one in columns if one.name == index or one.kind is not AttributeType.TIMESTAMP]
        name = detect_time_column(columns, ReadOptions(), partial(_have_same_times, table))
        if name is None:
            usable += _list_periods(table)
            _check_untimed(table, columns)
            return None
        _check_usable(name, usable)
        _check_whole_times(table, name, columns)
    except FileError as error:
        raise InvalidArgumentError(_explain(error, usable)) from error
    _check_zone(table, name, columns)
    return name


def _is_candidate(name: str, cells: "pa.ChunkedArray[Any]") -> bool:
    kind = _find_kind(cells.type)
    if kind is AttributeType.TIMESTAMP or fold_name(name) in TIME_NAMES:
        return True
    if kind is not AttributeType.STRING:
        return False
    pattern = r"\d" if may_name_time(name) else _DATE_PREFIX.pattern
    texts = _take_head(cells).cast(pa.large_string())
    return bool(pc.any(pc.match_substring_regex(texts, pattern)).as_py())


def _list_periods(table: pa.Table) -> list[str]:
    return [name for name in table.schema.names if PERIOD_FREQUENCY in (table.field(name).metadata or {})]


def _find_kind(kind: pa.DataType) -> AttributeType | None:
    return to_attribute_type(kind.value_type if isinstance(kind, pa.DictionaryType) else kind)


def _take_head(cells: "pa.ChunkedArray[Any]") -> "pa.Array[Any]":
    """Return the first values, from the first one that is not null."""
    for chunk in cells.chunks:
        if chunk.null_count < len(chunk):
            first = pc.index(chunk.is_valid(), True).as_py() if chunk.null_count else 0
            return normalize_cells(chunk.slice(first, HEAD_ROWS))
    return pa.nulls(0)


def _take_spread(cells: "pa.ChunkedArray[Any]") -> "pa.Array[Any]":
    """Return values at even distances, because all of the first ones may be at midnight."""
    values = pa.chunked_array([normalize_cells(chunk) for chunk in cells.chunks]).drop_null()
    positions = np.linspace(0, len(values) - 1, min(len(values), SPREAD_ROWS), dtype=np.int64)
    return values.take(positions).combine_chunks()


def _infer_columns(table: pa.Table) -> list[FileColumn]:
    """Describe the columns of text, numbers and times as `load` does. Raises FileError."""
    hints = ColumnHints(now_s=time.time())
    columns: list[FileColumn] = []
    for name, cells in zip(table.schema.names, table.columns, strict=True):
        if _find_kind(cells.type) is None and not pa.types.is_time(cells.type):
            continue
        column = TypedColumn(name, lambda _: "one row", hints)
        with translate_arrow_errors(name):
            sample = _take_spread(cells) if _is_candidate(name, cells) else _take_head(cells)
            column.observe(sample, 0)
        column.finalize({})
        columns.append(column)
    return columns


def _is_usable(column: FileColumn) -> bool:
    return column.kind is AttributeType.TIMESTAMP or (column.kind is AttributeType.LONG and column.unit == "ms")


def _check_usable(name: str, usable: Sequence[str]) -> None:
    if name not in usable:
        raise FileError("the times are not timestamps, RFC 3339 text or epoch milliseconds", None, name)


def _check_whole_times(table: pa.Table, name: str, columns: Sequence[FileColumn]) -> None:
    source = make_column_source(next(column for column in columns if column.name == name))
    for check in (check_no_ranges, check_half_of_day, check_whole_days):
        check(source, columns, partial(_read_cells, table))


def _check_zone(table: pa.Table, name: str, columns: Sequence[FileColumn]) -> None:
    """Raise InvalidArgumentError if the times have no zone, and the table states one other than UTC elsewhere."""
    chosen = next(column for column in columns if column.name == name)
    try:
        check_stated_zone(make_column_source(chosen), columns, partial(_read_cells, table))
    except FileError as error:
        raise InvalidArgumentError(
            f"Cannot take the event time from {name!r}: {error.cause}. Give the times their zone, for example with"
            f" tz_localize in pandas. If they are in UTC, pass time={name!r}."
        ) from error


def _read_cells(table: pa.Table, names: Collection[str]) -> Iterator[Cells]:
    for batch in table.select([*names]).to_batches(SPREAD_ROWS):
        yield Cells(range(batch.num_rows), {name: [normalize_cells(batch.column(name))] for name in names})


def _have_same_times(table: pa.Table, one: FileColumn, other: FileColumn) -> bool:
    """Return whether two columns have the same second in every row."""
    return _read_seconds(table, one) == _read_seconds(table, other)


def _read_seconds(table: pa.Table, column: FileColumn) -> list[int | None]:
    with translate_arrow_errors(column.name):
        times_ms = column.times_ms(normalize_cells(table[column.name].combine_chunks()))
    return [None if time_ms is None else time_ms // 1_000 for time_ms in times_ms]


def _check_untimed(table: pa.Table, columns: Sequence[FileColumn]) -> None:
    """Raise FileError if a table without an event time column has its times in another form.

    `load` needs no such check, because it never gives a file the current time unless it is told to.
    """
    if periods := _list_periods(table):
        cause = "its only times are periods, whose starts can be the event time"
        raise FileError(cause, remedies=[("time", name) for name in periods])
    for column in columns:
        kind = _find_kind(table[column.name].type)
        if kind is AttributeType.TIMESTAMP:
            raise FileError("all times are missing", None, column.name)
        if kind is AttributeType.STRING and _has_text_times(column):
            raise FileError("the times are text in another format than RFC 3339", None, column.name)
    if parts := find_part_columns(table.schema.names):
        raise FileError(f"the columns {', '.join(parts)} are named like the parts of a time")


def _has_text_times(column: FileColumn) -> bool:
    if column.sample is None:
        return False
    is_named = may_name_time(column.name)
    begins_with_date = _DATE_PREFIX.match(column.sample) is not None
    if column.has_times or column.date_doubt is not None:
        return is_named or begins_with_date
    # The times may need a pattern, but the lines of a log begin with a date too.
    return is_named and begins_with_date


def _explain(error: FileError, usable: Sequence[str]) -> str:
    """Write an error of `load` with the remedies that `insert` has."""
    remedies = [remedy for remedy in error.remedies if remedy != ("time", NOW)]
    choices = [f"time={value!r}" for option, value in remedies if option == "time" and value in usable]
    sentences = [f"Cannot choose the event time of the table: {error.cause}."]
    if not choices or len(choices) < len(remedies):
        sentences.append(
            "Convert the times to one column of timestamps, for example with pandas.to_datetime, and name it in time=."
        )
    if choices:
        sentences.append(f"To take a column as it is, pass {' or '.join(choices)}.")
    sentences.append(f"To use the time of the insert, pass time={NOW!r}.")
    return " ".join(sentences)
