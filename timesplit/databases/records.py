"""Converts the input of `Database.insert` into records: dicts, `Record`s, table rows and results of `events`."""

import base64
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import Decimal
from itertools import chain, repeat
from operator import contains
from typing import Any, Final, cast

import numpy as np
import orjson

from gateway.files.nested_fields import explain_missing, parse_nested_path
from query.time_json import duration_ms
from sharding.topics.batch_builder import NewRecord, RecordColumns, measure_sizes
from store.inspection.causes import CauseKind
from store.model.timestamps import format_nanoseconds

from ..errors import InvalidArgumentError
from .numpy_values import NUMPY_NUMBERS, are_safe_for_orjson, convert_numpy
from .tables import ArrowSource, Frame, format_missing_time, is_table, iter_table_rows
from .time_arguments import TimeArgument, parse_record_time_ms, try_to_int
from .whole_floats import LongPath, convert_whole_floats

Headers = Mapping[str, bytes | str | None] | Sequence[tuple[str, bytes | str | None]]
Row = Mapping[str, Any]  # a row may hold any values
# The columns that `events` returns by default. A row that has all of them is inserted as the original record.
EVENT_COLUMNS = frozenset(("_ts", "_partition", "_offset", "_key", "_value", "_headers"))
_PLAIN_TIME_TYPES: Final = (int, str, datetime)
_NUMPY_TYPES: Final = (np.generic, np.ndarray)
# A result of orjson occupies at least 4 KiB, however short it is. Slicing off the newline makes a copy that does not.
JSON_OPTIONS: Final = orjson.OPT_NAIVE_UTC | orjson.OPT_APPEND_NEWLINE
NUMPY_JSON_OPTIONS: Final = JSON_OPTIONS | orjson.OPT_SERIALIZE_NUMPY
"""These give the same text faster, but only for values that pass `are_safe_for_orjson`."""


@dataclass(frozen=True, slots=True)
class Record:
    """A record to insert.

    - `value`: bytes are stored unchanged, None is a null value, and anything else is stored as JSON.
    - `timestamp`: epoch milliseconds, a datetime with a time zone, RFC 3339 text, a timedelta (that long ago), or None
      for the current time.
    - `partition`: if None, the partition is chosen by the key, or round-robin if there is no key.
    - `headers`: a dict, or a sequence of pairs if a name occurs more than once.
    """

    value: object
    key: bytes | str | None = None
    timestamp: TimeArgument | None = None
    partition: int | None = None
    headers: Headers = field(default_factory=dict[str, bytes | str | None])


Records = Record | Row | Frame | ArrowSource | Iterable[Record | Row]


@dataclass(frozen=True, slots=True)
class RecordConverter:
    """Converts the input of one insert call. `time` and `key` give the name or path of a row's time and key.

    `serialize` replaces `to_serializable`. The whole floats at `long_paths` are written as integers. The
    columns in `omitted` are left out of the values.
    """

    time: str | None
    key: str | None
    now_ms: int
    serialize: Callable[[object], object] | None = None
    long_paths: Sequence[LongPath] = ()
    omitted: frozenset[str] = frozenset()

    def read(self, given: Records, first: int = 0) -> Iterator[NewRecord]:
        """Yield the input as records, in order. `first` is the index of the first record, for error messages.

        Raises InvalidArgumentError, which identifies the invalid record and says what is expected.
        """
        record: Callable[[Any], NewRecord] = self._convert
        if isinstance(given, Record | Mapping):
            name, rows = "Invalid record", cast("Iterable[object]", (given,))
        elif is_table(given):
            name, rows = "Invalid row {}", iter_table_rows(given, self.time, self.key)
            record = self._convert_table_row
        elif isinstance(given, Iterable) and not isinstance(given, str | bytes):
            name, rows = "records[{}]", cast("Iterable[object]", given)
        else:
            raise InvalidArgumentError(
                f"Cannot insert {_describe_type(given)}. Expected {_EXPECTED}, a list of those, or a table."
            )
        for number, row in enumerate(rows, first):
            try:
                found = record(row)
            except InvalidArgumentError as error:
                raise InvalidArgumentError(f"{name.format(number)}: {error}") from error.__cause__
            yield found

    def try_read_columns(self, given: Sequence[object]) -> RecordColumns | None:
        """Convert plain dicts to the records that `read` would yield, in a fraction of the time.

        Return None if a row is anything else, may be a result of `events`, or is invalid. `read` handles those.
        """
        if set(map(type, given)) != {dict}:
            return None
        rows = cast("Sequence[Row]", given)
        time, key = self.time, self.key
        if time is None and key is None and any(map(contains, rows, repeat("_offset"))):
            return None
        serialize = self.serialize or to_serializable
        options = _choose_json_options(cast("Sequence[dict[str, object]]", rows))
        contents = [convert_whole_floats(row, self.long_paths) for row in rows] if self.long_paths else rows
        try:
            timestamps = None if time is None else [self._convert_time(time, _get_field(row, time)) for row in rows]
            keys = None if key is None else [to_key(key, _get_field(row, key)) for row in rows]
            values: list[bytes | None] = [orjson.dumps(row, serialize, options)[:-1] for row in contents]
        except InvalidArgumentError, orjson.JSONEncodeError:
            return None
        return RecordColumns(values, keys, timestamps, measure_sizes(values, keys))

    def _convert(self, row: object) -> NewRecord:
        if isinstance(row, Record):
            if self.time is not None or self.key is not None:
                raise InvalidArgumentError(
                    "time= and key= apply only to dicts and tables. A timesplit.Record has its own timestamp and key."
                )
            return self._convert_record(row)
        if not isinstance(row, Mapping):
            raise InvalidArgumentError(f"Expected {_EXPECTED}, not {_describe_type(row)}.")
        row = cast("Row", row)
        return self._convert_row(row, None if self.time is None else _get_field(row, self.time))

    def _convert_table_row(self, pair: object) -> NewRecord:
        return self._convert_row(*cast("tuple[Row, object]", pair))

    def _convert_row(self, row: Row, timestamp: object) -> NewRecord:
        timestamp_ms = key = None
        if self.time is not None:
            timestamp_ms = self._convert_time(self.time, timestamp)
        elif self.key is None and "_offset" in row and row.keys() >= EVENT_COLUMNS:
            return self._convert_event(row)
        if self.key is not None:
            key = to_key(self.key, _get_field(row, self.key))
        if self.omitted:
            row = {name: value for name, value in row.items() if name not in self.omitted}
        return NewRecord(self._encode(row), key, timestamp_ms)

    def _encode(self, value: object) -> bytes:
        return encode_json(convert_whole_floats(value, self.long_paths) if self.long_paths else value, self.serialize)

    def _convert_time(self, name: str, timestamp: object) -> int:
        if is_missing(timestamp):
            raise InvalidArgumentError(format_missing_time(name))
        if not isinstance(timestamp, _PLAIN_TIME_TYPES) and _is_period(timestamp):
            timestamp = cast("Any", timestamp).start_time.to_datetime64()
        return parse_record_time_ms(timestamp, self.now_ms)

    def _convert_record(self, record: Record) -> NewRecord:
        value = record.value
        content = value if isinstance(value, bytes) or value is None else self._encode(value)
        timestamp_ms = None if record.timestamp is None else parse_record_time_ms(record.timestamp, self.now_ms)
        partition = record.partition
        if partition is not None and (partition := try_to_int(partition)) is None:
            raise InvalidArgumentError(f"The partition must be an integer, not {record.partition!r}.")
        return NewRecord(
            content, _to_bytes("key", record.key), timestamp_ms, partition, _convert_headers(record.headers)
        )

    def _convert_event(self, row: Row) -> NewRecord:
        headers = [(header["key"], header["value"]) for header in row["_headers"] or ()]
        timestamp_ms = parse_record_time_ms(row["_ts"], self.now_ms)
        value = _to_bytes("_value", row["_value"])
        return NewRecord(value, _to_bytes("_key", row["_key"]), timestamp_ms, None, _convert_headers(headers))


_EXPECTED = "a dict or a timesplit.Record"


def _choose_json_options(rows: Sequence[dict[str, object]]) -> int:
    """Check all cells only if the first row has one of numpy's numbers, so that other rows cost nothing."""
    if NUMPY_NUMBERS.isdisjoint(map(type, rows[0].values())):
        return JSON_OPTIONS
    cells = chain.from_iterable(row.values() for row in rows)
    return NUMPY_JSON_OPTIONS if are_safe_for_orjson(cells) else JSON_OPTIONS


def encode_json(value: object, serialize: Callable[[object], object] | None = None) -> bytes:
    """Encode a record value as JSON. Raises InvalidArgumentError if that is impossible.

    NaN and infinity become null, times become RFC 3339 text, durations become milliseconds, and bytes are encoded as in
    responses of the HTTP API. A datetime without a time zone is taken as UTC, as it is in all data.
    """
    try:
        return orjson.dumps(value, serialize or to_serializable, JSON_OPTIONS)[:-1]
    except orjson.JSONEncodeError as error:
        raise InvalidArgumentError(
            f"The value is not bytes and cannot be encoded as JSON: {error.__cause__ or error}"
        ) from error


def to_serializable(value: object) -> object:
    """Convert a value that orjson cannot serialize into one that it can. Raises TypeError if there is none."""
    if isinstance(value, _NUMPY_TYPES):
        return convert_numpy(cast("Any", value))
    if is_missing(value):
        return None
    if isinstance(value, Decimal):
        return orjson.Fragment(str(value)) if value.is_finite() else None
    if isinstance(value, datetime):  # pandas has its own subclasses of datetime and timedelta
        return format_nanoseconds(value) or datetime.fromisoformat(value.isoformat())
    if isinstance(value, timedelta):
        return duration_ms(value)
    if isinstance(value, Mapping):
        return dict(cast("Mapping[object, object]", value))
    if isinstance(value, bytes):
        return _bytes_as_json(value)
    if _is_period(value):
        return str(value)
    raise TypeError(f"{_describe_type(value)} cannot be represented in JSON")


def _bytes_as_json(value: bytes) -> object:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}


def is_missing(value: object) -> bool:
    """Return whether a value is None, NaN, NaT or `pandas.NA`, without importing pandas."""
    if value is None or type(value) is int or type(value) is str:
        return value is None
    if isinstance(value, float | np.floating | np.datetime64 | datetime):
        return bool(value != value)  # noqa: PLR0124 - NaN and NaT differ from themselves
    pandas = sys.modules.get("pandas")
    return pandas is not None and value is getattr(pandas, "NA", None)


def _is_period(value: object) -> bool:
    return isinstance(value, getattr(sys.modules.get("pandas"), "Period", ()))


def _get_field(row: Row, name: str) -> object:
    """Return the field with this name or else at this path. Raises InvalidArgumentError if the row has neither."""
    try:
        return row[name]
    except KeyError:
        path = parse_nested_path(name)
    reason = ""
    if path is not None:
        if (value := path.find(row)) is not None or (cause := explain_missing(path, [row])).kind is CauseKind.NULL:
            return value
        reason = f", because {cause.text}"
    raise InvalidArgumentError(
        f"The field {name!r} is missing{reason}. Available fields: {', '.join(map(repr, row)) or 'none'}."
    )


def to_key(name: str, value: object) -> bytes | None:
    """Convert a field's value to a record key. Whole numbers become text, so that 5 and 5.0 are the same key."""
    if type(value) is str:
        return _to_bytes(name, value)
    if is_missing(value):
        return None
    if _is_period(value):
        return str(value).encode()
    integer = try_to_int(value)
    return _to_bytes(f"the key field {name!r}", value if integer is None else str(integer))


def _convert_headers(headers: Headers) -> list[tuple[str, bytes | None]]:
    try:
        pairs = [(name, value) for name, value in (headers.items() if isinstance(headers, Mapping) else headers)]
    except TypeError, ValueError:
        raise InvalidArgumentError("Headers must be a dict, or a sequence of (name, value) pairs.") from None
    for name, _ in pairs:
        if not isinstance(name, str):  # pyright: ignore[reportUnnecessaryIsInstance] - callers need not be typed
            raise InvalidArgumentError(f"A header name must be a string, not {_describe_type(name)}.")
    return [(name, _to_bytes(f"header {name!r}", value)) for name, value in pairs]


def _to_bytes(name: str, value: object) -> bytes | None:
    if value is None or isinstance(value, bytes):
        return value
    if not isinstance(value, str):
        raise InvalidArgumentError(f"Expected a string or bytes for {name}, not {_describe_type(value)}.")
    try:
        return value.encode()
    except UnicodeEncodeError as error:
        raise InvalidArgumentError(f"Cannot encode {value!r} as UTF-8 for {name}.") from error


def _describe_type(value: object) -> str:
    """Return the name of a value's type with an article, such as `an int` or `a DataFrame`."""
    name = type(value).__name__
    return f"{'an' if name[0] in 'aeioAEIO' else 'a'} {name}"
