"""Reads rows from any Arrow-compatible table (polars, pyarrow, DuckDB), and from pandas frames with their index.

Neither pandas nor polars is imported: tables are recognized by their methods. Times without a time zone are UTC.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import sys
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, Literal, Protocol, cast, runtime_checkable

from gateway.files.nested_fields import EXAMPLE_ROWS, explain_missing, parse_nested_path
from query.time_json import format_timestamps
from store.encoding.float32 import widen_float32_column
from store.model.field_paths import FieldPath
from store.model.time_numbers import EPOCH_SECONDS_RANGE

from ..errors import InvalidArgumentError
from .index_levels import reset_index, reset_named_levels
from .time_arguments import EPOCH, MILLISECOND

if TYPE_CHECKING:
    import pyarrow as pa

BATCH_ROWS = 10_000
# The key in a field's metadata for the frequency of periods that were converted to text.
PERIOD_FREQUENCY = b"timesplit.period_frequency"

Row = dict[str, Any]  # a cell may hold any value


@runtime_checkable
class ArrowSource(Protocol):
    """A table that can be exported to Arrow. See "The Arrow PyCapsule Interface" in Arrow's documentation."""

    def __arrow_c_stream__(self, requested_schema: Any = None) -> object: ...  # noqa: ANN401 - each library has its own type for a capsule


class _Index(Protocol):
    @property
    def names(self) -> Sequence[Any]: ...


@runtime_checkable
class Frame(Protocol):
    """A pandas DataFrame."""

    @property
    def index(self) -> _Index: ...
    @property
    def columns(self) -> Iterable[Any]: ...
    @property
    def iloc(self) -> Any: ...  # noqa: ANN401 - an indexer with types of its own
    def reset_index(self, level: Any = None) -> Any: ...  # noqa: ANN401 - a DataFrame again


def is_table(given: object) -> bool:
    if hasattr(given, "__arrow_c_stream__") or hasattr(given, "__arrow_c_array__"):
        return True
    # The attribute is tested first, because a protocol check takes as long as the rest of a small insert.
    return hasattr(given, "reset_index") and isinstance(given, Frame)


def try_to_table(given: object, time: str | None, key: str | None, *, keeps_unnamed: bool = True) -> "pa.Table | None":
    """Convert the input to an in-memory Arrow table, or return None if it must be read row by row.

    That is the case for a stream of batches, and for a pandas column of mixed types, which JSON can hold but Arrow
    cannot. Without `keeps_unnamed`, only the index levels that have a name become columns.
    Raises InvalidArgumentError if the table is invalid or a row has no time.
    """
    import pyarrow as pa

    required = [name for name in (time, key) if name is not None]
    with _translate_errors(given):
        if isinstance(given, pa.RecordBatchReader):
            return None
        if isinstance(given, Frame):
            frame = reset_index(given, required) if keeps_unnamed else reset_named_levels(given)
            try:
                table = pa.Table.from_pandas(frame, preserve_index=False)
            except pa.ArrowInvalid, pa.ArrowTypeError:
                return None
        else:
            _check_not_series(given)
            table = pa.table(cast("pa.Table", given))
        table = convert_pandas_columns(table, required, keeps_unnamed=keeps_unnamed)
        _check_names(table.schema.names, required)
        if time is not None:
            _check_times(time, table)
        return table
    raise AssertionError("The context manager suppressed an exception.")


def peek_table(given: object, time: str | None, key: str | None) -> "tuple[object, pa.Table]":
    """Return an input that `try_to_table` cannot convert with all its rows still unread, and a table like it.

    For a stream, that is the first batch with rows. For a frame, it has text in the columns of mixed types.
    """
    import pyarrow as pa

    required = [name for name in (time, key) if name is not None]
    with _translate_errors(given):
        if isinstance(given, pa.RecordBatchReader):
            first = next((batch for batch in given if batch.num_rows), None)
            head = [] if first is None else [first]
            sample = pa.Table.from_batches(head, given.schema)
            given = pa.RecordBatchReader.from_batches(given.schema, chain(head, given))
        else:
            frame = reset_index(given, required)
            arrays = [_convert_series(frame.iloc[:, at]) for at in range(len(frame.columns))]
            sample = pa.table(arrays, [str(name) for name in frame.columns])
        sample = convert_pandas_columns(sample, required)
        _check_names(sample.schema.names, required)
        return given, sample
    raise AssertionError("The context manager suppressed an exception.")


def _convert_series(series: Any) -> "pa.Array[Any]":  # noqa: ANN401 - a pandas Series
    import pyarrow as pa

    try:
        return pa.array(series, from_pandas=True)
    except pa.ArrowInvalid, pa.ArrowTypeError:
        return pa.array(series.map(str, na_action="ignore"), pa.string(), from_pandas=True)


def iter_table_rows(given: object, time: str | None, key: str | None) -> Iterator[tuple[Row, object]]:
    """Yield a pair for each row of a table: the row as a dict, and its event time.

    The event time is the value in the column that `time` names, with timestamps converted to milliseconds.
    Raises InvalidArgumentError. The errors that `try_to_table` detects are raised before the first row.
    """
    import pyarrow as pa

    required = [name for name in (time, key) if name is not None]
    table = try_to_table(given, time, key)
    with _translate_errors(given):
        if table is not None:
            yield from _iter_batch_rows(table.to_batches(max_chunksize=BATCH_ROWS), time)
        elif isinstance(given, pa.RecordBatchReader):
            _check_names(
                convert_pandas_columns(pa.Table.from_batches([], given.schema), required).schema.names, required
            )
            for batch in given:
                yield from _iter_batch_rows(
                    convert_pandas_columns(pa.Table.from_batches([batch]), required).to_batches(), time
                )
        else:
            yield from _iter_frame_rows(reset_index(given, required), required, time)


@contextmanager
def _translate_errors(given: object) -> Generator[None]:
    """Convert errors from reading a table into InvalidArgumentError."""
    import pyarrow as pa

    try:
        yield
    except InvalidArgumentError:
        raise
    except (pa.ArrowException, TypeError, ValueError, OverflowError) as error:
        raise InvalidArgumentError(f"Cannot read the {type(given).__name__} as a table of records: {error}") from error


def format_missing_time(name: str) -> str:
    return f"The time field {name!r} has no value."


def _check_times(name: str, table: "pa.Table") -> None:
    first = 0
    for batch in table.to_batches():
        if (column := select_column(batch, name)).null_count:
            number = first + column.is_null().to_pylist().index(True)
            raise InvalidArgumentError(f"Invalid row {number}: {format_missing_time(name)}")
        first += len(batch)


def select_column(batch: "pa.RecordBatch", name: str) -> "pa.Array[Any]":
    """Return the column with this name, or else the nested field at this path. Raises InvalidArgumentError."""
    import pyarrow as pa

    if name in batch.schema.names or (path := parse_nested_path(name)) is None:
        return batch.column(name)
    from gateway.files.arrow_paths import select_nested  # loads Arrow's compute functions

    cells = select_nested(batch.column(str(path.steps[0])), path.steps[1:])
    if len(cells) and pa.types.is_null(cells.type):
        cause = explain_missing(path, batch.slice(0, EXAMPLE_ROWS).to_pylist())
        raise InvalidArgumentError(f"The table has no column {name!r}, and no value at this path because {cause.text}.")
    return cells


def _check_not_series(given: object) -> None:
    """Reject a pandas Series unless it holds dicts, because it may be either a column or a row."""
    if not isinstance(given, getattr(sys.modules.get("pandas"), "Series", ())):
        return
    if not any(isinstance(value, dict) for value in cast("Iterable[object]", given)):
        raise InvalidArgumentError(
            "A pandas Series may be a column or a row. Pass series.to_frame('name') for a record per value, or"
            " series.to_dict() for one record."
        )


def convert_pandas_columns(table: "pa.Table", required: Sequence[str], *, keeps_unnamed: bool = True) -> "pa.Table":
    """Convert pandas periods to text, and name or drop the columns of unnamed indexes as `index_levels` does.

    Converting the result again changes nothing.
    """
    import pyarrow as pa

    from gateway.files.pandas_columns import (  # loads Arrow
        count_unnamed_levels,
        find_frequency,
        find_unnamed_indexes,
        is_row_number,
        periods_as_text,
    )

    schema = table.schema
    for at, field in enumerate(schema):
        if (frequency := find_frequency(field)) is not None:
            texts = [periods_as_text(field, chunk) for chunk in table.column(at).chunks]
            text_field = pa.field(field.name, pa.string(), metadata={PERIOD_FREQUENCY: frequency.encode()})
            table = table.set_column(at, text_field, pa.chunked_array(texts, pa.string()))
    for name, new_name in find_unnamed_indexes(schema.names, required).items():
        is_data = keeps_unnamed and not is_row_number(table.field(name))
        if new_name not in required and not is_data:
            table = table.drop_columns(name)
        elif new_name in required or count_unnamed_levels(schema) == 1:
            table = table.rename_columns({name: new_name})
    return table


def _iter_frame_rows(frame: Frame, required: Sequence[str], time: str | None) -> Iterator[tuple[Row, object]]:
    _check_names([str(name) for name in frame.columns], required)
    first = 0
    while rows := frame.iloc[first : first + BATCH_ROWS].to_dict("records"):
        for row in rows:
            timestamp = None if time is None else row[time] if time in row else FieldPath.parse(time).find(row)
            if isinstance(timestamp, datetime) and timestamp.tzinfo is None:
                timestamp = timestamp.replace(tzinfo=UTC)
            yield {str(name): value for name, value in row.items()}, timestamp
        first += BATCH_ROWS


def _iter_batch_rows(batches: "Iterable[pa.RecordBatch]", time: str | None) -> Iterator[tuple[Row, object]]:
    for batch in batches:
        names = batch.schema.names
        columns = [to_python_values(column) for column in batch.columns]
        timestamps = repeat(None) if time is None else _read_event_times(batch, time)
        for timestamp, cells in zip(timestamps, zip(*columns, strict=True), strict=False):
            yield dict(zip(names, cells, strict=True)), timestamp


def to_python_values(column: "pa.Array[Any]") -> list[Any]:
    """Convert a column to Python values. Timestamps become text, which is ten times faster than using datetimes."""
    import pyarrow as pa

    if pa.types.is_timestamp(column.type):
        return format_timestamps(column)
    if pa.types.is_duration(column.type):
        column = column.cast(pa.duration("us"), safe=False)
    return (widen_float32_column(column) if pa.types.is_float32(column.type) else column).to_pylist()


def _read_event_times(batch: "pa.RecordBatch", name: str) -> Iterable[object]:
    column = select_column(batch, name)
    metadata = batch.field(name).metadata if name in batch.schema.names else None
    frequency = (metadata or {}).get(PERIOD_FREQUENCY)
    pandas = sys.modules.get("pandas")
    if frequency is None or pandas is None:
        return _read_timestamps(column)
    texts = column.to_pylist()
    periods = {text: pandas.Period(text, frequency.decode()) for text in set(texts)}
    return [periods[text] for text in texts]


def _read_timestamps(column: "pa.Array[Any]") -> Iterable[object]:
    import pyarrow as pa

    if not pa.types.is_timestamp(column.type):
        return column.to_pylist()
    found = to_naive_utc(column, "ms").cast(pa.int64()).to_pylist()
    # Values that could be mistaken for epoch seconds are passed as datetimes, which are unambiguous.
    return [EPOCH + ms * MILLISECOND if ms is not None and ms in EPOCH_SECONDS_RANGE else ms for ms in found]


def to_naive_utc(column: "pa.Array[Any]", unit: Literal["ms", "us"]) -> "pa.Array[Any]":
    """Cast a timestamp column to `unit` and drop its time zone. Arrow stores the values in UTC anyway."""
    import pyarrow as pa

    return column.cast(pa.int64()).cast(pa.timestamp(column.type.unit)).cast(pa.timestamp(unit), safe=False)


def _check_names(names: Sequence[str], required: Sequence[str]) -> None:
    for name in required:
        if name not in names and ((path := parse_nested_path(name)) is None or path.steps[0] not in names):
            raise InvalidArgumentError(f"The table has no column {name!r}. Its columns are {', '.join(names)}.")
    if len(set(names)) != len(names):
        raise InvalidArgumentError(f"The table has duplicate column names: {', '.join(names)}.")
