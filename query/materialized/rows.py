"""Converts the results of a materialized view's query to its attributes and to record batches."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportCallIssue=false, reportArgumentType=false, reportAttributeAccessIssue=false

from collections.abc import Container, Iterator, Sequence
from datetime import UTC
from typing import Any, Final, NamedTuple

import numpy as np
import orjson
import pyarrow as pa
import pyarrow.compute as pc

from sharding.api.materialized import QueryKind, Ranges, StepQuery
from sharding.api.range_sets import since, subtract_ranges
from sharding.api.time_grids import END_MS, FIRST_MS, is_window_start
from sharding.topics.batch_builder import RecordColumns, build_batches
from store.decoding.json_document import make_strict, try_parse_document
from store.encoding.compression import Compression, compress
from store.errors import InvalidQueryError
from store.model.declarations import Declaration
from store.model.events import TIMESTAMP_MS_MIN, TimeRange
from store.model.field_paths import FieldPath
from store.model.fields import JSON_BYTES_MAX, AttributeType
from store.model.schema import Schema
from store.model.timestamps import format_timestamp_ms
from store.records.batches import HEADER_BYTES, assemble_batch, read_header

from ..json_columns import encode_objects
from ..time_json import format_timestamps
from .step_sql import ORDER_COLUMNS, read_zone

SLICE_BYTES: Final = 2 << 20
_ARROW_TYPES: Final = {
    AttributeType.LONG: pa.int64(),
    AttributeType.DOUBLE: pa.float64(),
    AttributeType.STRING: pa.large_string(),
    AttributeType.JSON: pa.large_binary(),
    AttributeType.BOOLEAN: pa.bool_(),
    AttributeType.TIMESTAMP_US: pa.timestamp("us"),
    AttributeType.TIMESTAMP_NS: pa.timestamp("ns"),
}
_TIME_RANGES: Final = {"us": range(FIRST_MS * 1_000, END_MS * 1_000), "ns": range(2 - (1 << 63), (1 << 63) - 1)}


class ConvertedRows(NamedTuple):
    times: list[int]
    keys: list[bytes | None] | None
    columns: "dict[str, pa.Array[Any]]"
    non_finite_count: int

    def encode_values(self) -> list[bytes | None]:
        return encode_objects(self.columns, _encode_values)


class BatchSizes(NamedTuple):
    """All batches are compressed if together they have more than `plain_bytes_max`."""

    batch_bytes_max: int
    plain_bytes_max: int


class EncodedRows(NamedTuple):
    batches: Sequence[memoryview] = ()
    non_finite_count: int = 0


def declare_attributes(query: StepQuery, result: pa.Schema, json_columns: Container[str]) -> Schema:
    """Return the schema of a materialized view whose query has this result. Raises: InvalidQueryError."""
    if [one for one in result.names if one not in ORDER_COLUMNS] != [*query.columns]:
        raise InvalidQueryError(
            "Each expression of a materialized view must give one column. Select each field by name."
        )
    declarations: dict[str, str] = {}
    for name in query.columns:
        kind = _find_attribute_type(found := result.field(name).type)
        if name == "_key":
            if kind is not AttributeType.STRING and found not in (pa.binary(), pa.large_binary()):
                raise InvalidQueryError(f"The _key of a materialized view has the type {found}. Cast it to VARCHAR.")
        elif kind is None:
            raise InvalidQueryError(
                f"The column {name!r} has the type {found}, which a materialized view cannot store. Cast it to"
                " BIGINT, DOUBLE, VARCHAR, BOOLEAN or TIMESTAMPTZ, or use to_json() or decode()."
            )
        elif _is_zoneless(found) and read_zone(query) is not UTC:
            raise InvalidQueryError(
                f"The column {name!r} has local dates or times, which a materialized view would store as times in UTC."
                " Cast it to TIMESTAMPTZ or VARCHAR."
            )
        elif name != "_ts":
            kind = AttributeType.JSON if name in json_columns else kind
            declarations[name] = Declaration(kind, path=FieldPath((name,))).text
    if not declarations:
        raise InvalidQueryError("A materialized view needs a column other than _ts and _key.")
    return Schema.of(declarations)


def list_zoneless(result: pa.Schema) -> tuple[str, ...]:
    return tuple(one.name for one in result if _is_zoneless(one.type))


def _is_zoneless(kind: pa.DataType) -> bool:
    return _find_attribute_type(kind) is AttributeType.TIMESTAMP_US and not getattr(kind, "tz", None)


def _find_attribute_type(kind: pa.DataType) -> AttributeType | None:
    types = pa.types
    if types.is_integer(kind) or (types.is_decimal(kind) and not kind.scale):
        return AttributeType.LONG
    if types.is_floating(kind) or types.is_decimal(kind):
        return AttributeType.DOUBLE
    if types.is_timestamp(kind) and kind.unit == "ns":
        return AttributeType.TIMESTAMP_NS
    if types.is_timestamp(kind) or types.is_date(kind):
        return AttributeType.TIMESTAMP_US
    if types.is_string(kind) or types.is_large_string(kind) or types.is_dictionary(kind):
        return AttributeType.STRING
    return AttributeType.BOOLEAN if types.is_boolean(kind) else None


def select_rows(table: pa.Table, query: StepQuery, wanted: Ranges | None = None) -> pa.Table:
    """Return the rows of the `wanted` times, without those that QUALIFY has chosen although it lacked an input."""
    if not len(table) or (wanted is None and "_ts" not in query.null_ranges):
        return table
    kept = subtract_ranges(since(TIMESTAMP_MS_MIN) if wanted is None else wanted, query.null_ranges.get("_ts", ()))
    times = table[query.time_column].cast(pa.timestamp("ms")).cast(pa.int64()).to_numpy()
    edges = np.array(kept, np.int64).reshape(-1)
    return table.filter(pa.array(edges.searchsorted(times, "right") % 2 == 1))


def convert_rows(table: pa.Table, span: TimeRange, query: StepQuery, schema: Schema) -> ConvertedRows:
    """Sort the rows of a time range, and give them the view's types. Blocks. Raises: InvalidQueryError."""
    order = [query.time_column, *(one for one in ORDER_COLUMNS if one in table.schema.names)]
    # Arrow would read a name that begins with a dot as a path.
    keys = table.select(order).rename_columns([*map(str, range(len(order)))])
    table = table.take(pc.sort_indices(keys, [(one, "ascending") for one in keys.schema.names]))
    times = table[query.time_column].cast(pa.timestamp("ms")).cast(pa.int64()).to_numpy().tolist()
    if not span.first_ms <= times[0] <= times[-1] < span.end_ms:
        raise InvalidQueryError("The query has returned a row whose time is outside the range of its step.")
    if query.kind is QueryKind.WINDOW and (odd := [one for one in {*times} if not is_window_start(query.grid, one)]):
        raise InvalidQueryError(
            f"The window at {format_timestamp_ms(min(odd))} does not follow the known rules of its time zone. Exclude"
            " that time with WHERE."
        )
    columns = {name: _convert(name, table[name].combine_chunks(), kind) for name, kind in schema.members.items()}
    for name in query.null_ranges.keys() & columns.keys():
        is_partial = [any(first <= ms < end for first, end in query.null_ranges[name]) for ms in times]
        columns[name] = pc.if_else(pa.array(is_partial), None, columns[name])
    doubles = (one for one in columns.values() if one.type == pa.float64())
    non_finite_count = sum(pc.is_finite(one).false_count for one in doubles)
    record_keys = table["_key"].cast(pa.large_binary()).to_pylist() if "_key" in query.columns else None
    return ConvertedRows(times, record_keys, columns, non_finite_count)


def encode_rows(table: pa.Table, span: TimeRange, query: StepQuery, schema: Schema, sizes: BatchSizes) -> EncodedRows:
    """Sort the rows of a time range, and encode them in batches. Blocks. Raises: InvalidQueryError."""
    times, keys, columns, non_finite_count = convert_rows(table, span, query, schema)
    batches, size_bytes, compressed_count = list[memoryview](), 0, 0
    # JSON repeats the names in each row, so only a slice is held in that form.
    count = 1 + SLICE_BYTES // (table.nbytes // len(times) + len(repr([*columns])))
    for rows in (slice(first, first + count) for first in range(0, len(times), count)):
        values = encode_objects({name: pa.concat_arrays([one[rows]]) for name, one in columns.items()}, _encode_values)
        built = _build_batches(RecordColumns(values, keys and keys[rows], times[rows]), sizes.batch_bytes_max)
        batches += built
        if (size_bytes := size_bytes + sum(map(len, built))) > sizes.plain_bytes_max:
            batches[compressed_count:], compressed_count = map(_compress, batches[compressed_count:]), len(batches)
    return EncodedRows(batches, non_finite_count)


def _compress(batch: memoryview) -> memoryview:
    header = read_header(batch)._replace(attributes=Compression.GZIP)
    body = compress(Compression.GZIP, batch[HEADER_BYTES:], is_fast=True)
    return min(batch, memoryview(assemble_batch(header, body)), key=len)


def _build_batches(records: RecordColumns, bytes_max: int) -> list[memoryview]:
    built = build_batches(records, {0: range(len(records))}, 0, bytes_max)
    for _, error in built.rejected:
        raise InvalidQueryError(str(error))
    if (size_bytes := max(len(one.content) for one in built.batches)) > bytes_max:
        raise InvalidQueryError(
            f"A row has {size_bytes} bytes, but max.message.bytes of the materialized view is {bytes_max}."
        )
    return [one.content for one in built.batches]


def _convert(name: str, column: "pa.Array[Any]", kind: AttributeType) -> "pa.Array[Any]":
    if kind is AttributeType.DOUBLE and column.type != pa.float64():
        column = column.cast(pa.string())  # A direct cast would not give the double that is nearest to 0.1.
    try:
        converted = column.cast(_ARROW_TYPES[kind])
    except pa.ArrowInvalid as error:
        raise InvalidQueryError(f"A value of the column {name!r} does not fit the type {kind}: {error}.") from error
    if kind is AttributeType.JSON:
        return pa.array([_convert_json(name, text) for text in converted.to_pylist()], converted.type)
    if kind.time_unit is not None and converted.null_count < len(converted):
        extremes = pc.min_max(converted.cast(pa.int64())).as_py().values()
        if not all(one in _TIME_RANGES[kind.time_unit] for one in extremes):
            raise InvalidQueryError(f"A time in the column {name!r} is outside the years 1 to 9999.")
    return converted


def _convert_json(name: str, text: bytes | None) -> bytes | None:
    """Return the value that a query of the stored row will get. DuckDB's JSON can have NaN, and any length."""
    if text is None:
        return None
    if (document := try_parse_document(text)) is None:
        raise InvalidQueryError(f"A value of the column {name!r} is not valid JSON. Replace it with null.")
    if document.root is None:
        return None
    if (strict := make_strict(document.text)) is None:
        raise InvalidQueryError(
            f"A value of the column {name!r} does not fit the type json, which holds valid Unicode of up to"
            f" {JSON_BYTES_MAX:,} bytes. Cast it to VARCHAR in a column with a new name, and replace the old one with"
            " NULL::JSON."
        )
    return strict.encode()


def _encode_values(column: "pa.Array[Any]") -> Iterator[bytes]:
    if column.type == _ARROW_TYPES[AttributeType.JSON]:
        return (one or b"null" for one in column.to_pylist())  # pyright: ignore[reportReturnType] - the stubs assume structs
    return map(orjson.dumps, format_timestamps(column) if pa.types.is_timestamp(column.type) else column.to_pylist())
