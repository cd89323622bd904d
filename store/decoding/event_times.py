"""Reads each record's event time, in milliseconds, from a field of its value, key or headers.

The field is decoded as a timestamp attribute, so it accepts the same text, quoted numbers and logical types. A
declared unit takes one attribute. Otherwise the field is decoded twice, as milliseconds and as seconds. The two agree
only for a value that states its own unit, such as text. For any other number, its digits select the unit
(`store.model.time_formats`).
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple, cast

import numpy as np

from ..model.blocks import Column, Int64Array
from ..model.byte_spans import Spans
from ..model.events import TIMESTAMP_MS_MAX
from ..model.field_paths import FieldPath, RecordPart
from ..model.schema import Schema
from ..model.time_formats import INFERRED_SECONDS_END, INFERRED_SECONDS_MIN, UNITS_PER_SECOND, TimeFormat
from .attributes import AttributeDecoder
from .json_fields import JsonFieldReader
from .line_protocol import convert_points, try_convert_point, try_read_times
from .registry_framing import LOOKALIKE_BYTES_MAX, find_json_lookalikes, is_json_lookalike
from .schema_cache import NO_SCHEMAS, SchemaCache, SchemaId

NO_TIME: Final = -1
# Up to this many records, looking for registry framing takes longer than trying to read them as JSON.
FEW_RECORDS: Final = 32

# The first and the last number plus one of each unit, in ascending order. An odd index of a number means it has a unit.
_UNIT_EDGES: Final = np.array(
    [
        min(seconds * per_second, TIMESTAMP_MS_MAX)
        for per_second in UNITS_PER_SECOND.values()
        for seconds in (INFERRED_SECONDS_MIN, INFERRED_SECONDS_END)
    ]
)
_SECONDS_INDEX: Final = 1
_UNITS_PER_MS: Final = np.array([1, 1, 1, 1, 1, 10**3, 1, 10**6, 1])
_UNIT_EDGE_LIST: Final[list[int]] = _UNIT_EDGES.tolist()


class EventTimes(NamedTuple):
    """A time per record, which is negative if the record has none, and the writer schemas that were unavailable."""

    times_ms: Int64Array
    missing_schemas: frozenset[SchemaId]


class EventTimeReader:
    """Reads the event times at one path. If `time_format` is None, it is detected per value. Thread-safe."""

    def __init__(
        self,
        path: FieldPath,
        time_format: TimeFormat | None,
        registered: SchemaCache = NO_SCHEMAS,
        *,
        reads_lines: bool = False,
    ) -> None:
        self._format = time_format
        self._registered = registered
        units = [time_format] if time_format in UNITS_PER_SECOND else [TimeFormat.MILLISECONDS, TimeFormat.SECONDS]
        self._schema = Schema.of({f"in_{unit}": f"timestamp({unit}) from {path.text}" for unit in units})
        self._schema = self._schema.with_lines(is_read=reads_lines)
        self.reads_point_times = reads_lines and path == FieldPath(("time",)) and time_format is TimeFormat.NANOSECONDS
        self._json_reader = None
        if path.part is RecordPart.VALUE:
            self._json_reader = JsonFieldReader([self._schema.field(column) for column in self._schema.attributes])
        # A decoder serves one thread at a time, so there are at most as many as threads.
        self._idle: deque[AttributeDecoder] = deque()

    def read(self, values: Spans, keys: Spans, headers: Spans, *, is_brief: bool = False) -> EventTimes:
        """Read the records' times. With `is_brief`, raise LongCheckError if Avro or Protobuf needs slow work."""
        # This avoids converting the points to JSON, which takes three times as long.
        if self.reads_point_times and (times_ns := try_read_times(values)) is not None:
            return EventTimes(times_ns // 1_000_000, frozenset())
        if self._json_reader is not None and len(values.starts) <= FEW_RECORDS:
            found = self._json_reader.read(convert_points(values).values if self._schema.reads_lines else values)
            if not found.not_json_count and not find_json_lookalikes(values):
                return EventTimes(self._convert(found.columns), frozenset())
        try:
            decoder = self._idle.pop()
        except IndexError:
            decoder = AttributeDecoder(self._schema, self._registered)
        try:
            columns = decoder.decode_records([values], [keys], [headers], is_brief=is_brief).columns
            return EventTimes(self._convert([*columns.values()]), frozenset(decoder.missing_schemas))
        finally:
            decoder.missing_schemas.clear()
            self._idle.append(decoder)

    @property
    def is_in_value(self) -> bool:
        return self._json_reader is not None

    def read_one(self, value: memoryview) -> int:
        """Read the time from one JSON value or point. If the result is negative, `read` may still find a time."""
        if 0 < len(value) <= LOOKALIKE_BYTES_MAX and value[0] <= ord(" ") and is_json_lookalike(bytes(value)):
            return NO_TIME
        if self._schema.reads_lines:
            value = memoryview(try_convert_point(bytes(value)) or value)
        if self._json_reader is None or (cells := self._json_reader.read_integers(value, NO_TIME)) is None:
            return NO_TIME
        if self._format is not None and self._format in UNITS_PER_SECOND:
            return cells[0] // max(1, UNITS_PER_SECOND[self._format] // 1_000)
        as_ms, as_seconds = cells
        if as_ms == as_seconds and as_ms:
            return as_ms
        if self._format is TimeFormat.RFC3339 or not (index := bisect_right(_UNIT_EDGE_LIST, as_ms)) & 1:
            return NO_TIME
        return as_seconds if index == _SECONDS_INDEX else as_ms // int(_UNITS_PER_MS[index])

    def _convert(self, columns: Sequence[Column]) -> Int64Array:
        if self._format is not None and self._format in UNITS_PER_SECOND:
            cells = _fill_nulls(columns[0])
            per_ms = UNITS_PER_SECOND[self._format] // 1_000
            return cells // per_ms if per_ms > 1 else cells
        as_ms, as_seconds = map(_fill_nulls, columns)
        # The number 0 is the same in both units too.
        if as_ms.tobytes() == as_seconds.tobytes() and np.count_nonzero(as_ms) == len(as_ms):
            return as_ms
        has_own_unit = (as_ms == as_seconds) & (as_ms != 0)
        if self._format is TimeFormat.RFC3339:
            return np.where(has_own_unit, as_ms, NO_TIME)
        index = _UNIT_EDGES.searchsorted(as_ms, "right")
        inferred = np.where(index == _SECONDS_INDEX, as_seconds, as_ms // _UNITS_PER_MS[index])
        return np.where(has_own_unit, as_ms, np.where(index & 1, inferred, NO_TIME))


def _fill_nulls(column: Column) -> Int64Array:
    cells = cast("Int64Array", column.values)
    return cells if column.is_null is None else np.where(column.is_null, NO_TIME, cells)
