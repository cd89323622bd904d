"""Encodes query results as JSON lines, JSON, CSV, Arrow IPC or Parquet, streaming them batch by batch.

Encoding is CPU-bound, so only small batches are encoded on the event loop, and the others in a worker thread.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import io
import json
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Buffer, Callable, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum
from functools import partial
from typing import IO, TYPE_CHECKING, Protocol, TypeVar, cast

import msgspec
import orjson
from starlette.requests import Request

from query.batched_result import UnsentWarnings
from sharding.api.streams import ResultMetadata
from store.inspection.fix_commands import topics_command
from store.inspection.topic_warnings import METADATA_KEY, TopicWarning

from ..strict_mode import ResultPolicy, parse_strict
from .content_negotiation import find_preferred_type
from .problems import HttpError
from .python_rows import RowStyle, format_csv
from .result_metadata import format_freshness, table_metadata
from .settings import HttpSettings
from .text_rows import format_rows, try_format_rows_quickly

if TYPE_CHECKING:
    import pyarrow as pa

T = TypeVar("T")
# Batches up to this size are copied on the event loop, which takes about a millisecond.
COPIED_BYTES_MAX = 4 << 20
# Proxies commonly allow 4 KiB for all headers of a response.
WARNINGS_HEADER_BYTES_MAX = 3_000
FORMULAS = ("keep", "escape")
OVERRIDE = "add strict=false to the URL"


class ResultFormat(StrEnum):
    JSONL = "jsonl"
    JSON = "json"
    CSV = "csv"
    ARROW = "arrow"
    PARQUET = "parquet"


MEDIA_TYPES: Mapping[ResultFormat, str] = {
    ResultFormat.JSONL: "application/x-ndjson",
    ResultFormat.JSON: "application/json",
    ResultFormat.CSV: "text/csv; charset=utf-8",
    ResultFormat.ARROW: "application/vnd.apache.arrow.stream",
    ResultFormat.PARQUET: "application/vnd.apache.parquet",
}
_BY_ACCEPT = {media.split(";")[0]: form for form, media in MEDIA_TYPES.items()}


def negotiate_format(request: Request, default: ResultFormat) -> ResultFormat:
    """Choose the response format from `format=`, then the Accept header, then the default."""
    form = _requested_format(request, default)
    if "formulas" not in request.query_params:
        return form
    if (formulas := request.query_params["formulas"]) not in FORMULAS:
        raise HttpError(400, f"formulas: {formulas!r} must be one of {', '.join(FORMULAS)}.")
    if formulas == "escape" and form is not ResultFormat.CSV:
        raise HttpError(400, f"formulas=escape applies only to CSV, but the format is {form}. Add format=csv.")
    return form


def wants_escaped_formulas(request: Request) -> bool:
    return request.query_params.get("formulas") == "escape"


def read_policy(request: Request, settings: HttpSettings) -> ResultPolicy:
    """Read `strict=`, or else `X-Strict`, or else the node's setting."""
    parameters = request.query_params
    text = parameters["strict"] if "strict" in parameters else _find_header(request, b"x-strict")
    return ResultPolicy(parse_strict(text, default=settings.strict), OVERRIDE)


def _find_header(request: Request, name: bytes) -> str | None:
    """Return the first header with this name. Starlette's `get` raises and catches an exception if there is none."""
    headers: Sequence[tuple[bytes, bytes]] = request.scope["headers"]
    for key, value in headers:
        if key == name:
            return value.decode("latin-1")
    return None


def _requested_format(request: Request, default: ResultFormat) -> ResultFormat:
    if "format" in request.query_params:
        text = request.query_params["format"]
        if text not in MEDIA_TYPES:
            raise HttpError(400, f"format: {text!r} must be one of {', '.join(ResultFormat)}.")
        return ResultFormat(text)
    accept = _find_header(request, b"accept")
    accepted = None if accept is None else find_preferred_type(accept, _BY_ACCEPT)
    return default if accepted is None else _BY_ACCEPT[accepted]


def result_headers(meta: ResultMetadata) -> dict[str, str]:
    """Return the metadata headers that every query response has (DESIGN section 11)."""
    return {
        "X-As-Of": meta.as_of,
        "X-Watermark": "" if meta.watermark_ms is None else str(meta.watermark_ms),
        "X-Splits": f"live={meta.live_splits};historic={meta.historic_splits}",
        "X-Served-By": str(meta.served_by),
        "X-Consistency": format_freshness(meta.freshness),
        **({"X-Warnings": format_warnings_header(meta.warnings)} if meta.warnings else {}),
    }


def format_warnings_header(warnings: Sequence[TopicWarning]) -> str:
    """Format the X-Warnings header, an ASCII JSON array of messages. A last message counts those that do not fit."""
    messages: list[str] = []
    for one in warnings:
        if len(json.dumps([*messages, one.message])) > WARNINGS_HEADER_BYTES_MAX:
            command = topics_command("describe", one.topic)
            messages.append(
                f"Warnings that are not shown: {len(warnings) - len(messages)}. To see them, run: {command}"
            )
            break
        messages.append(one.message)
    return json.dumps(messages)


def meta_json(meta: ResultMetadata) -> dict[str, object]:
    return {
        "as_of": meta.as_of,
        "watermark": meta.watermark_ms,
        "splits": {"live": meta.live_splits, "historic": meta.historic_splits},
        "served_by": meta.served_by,
        "consistency": {
            "level": meta.freshness.level,
            "age_ms": meta.freshness.age_ms,
            "lacks": list(meta.freshness.incomplete_splits),
            **({"missing_partitions": list(missing)} if (missing := meta.freshness.missing_partitions) else {}),
            **({"missing_schemas": list(missing)} if (missing := meta.freshness.missing_schemas) else {}),
        },
        "plan": dict(meta.plan),
        **({"warnings": msgspec.to_builtins(meta.warnings)} if meta.warnings else {}),
    }


class Rows(msgspec.Struct, frozen=True, kw_only=True):
    """A query result to encode.

    `cursor` returns the position after the last row that `batches` has yielded, or None if there are no more rows.
    With `is_usually_small`, the response waits for further small batches, so that it may be sent in one piece.
    `list_late_warnings` returns the warnings about the later batches that `batches` has yielded.
    `policy` is applied to `meta` before the response begins.
    """

    schema: "pa.Schema"
    batches: AsyncIterator["pa.RecordBatch"]
    meta: ResultMetadata
    cursor: Callable[[], str | None] = lambda: None
    limit_count: int | None = None
    is_usually_small: bool = False
    list_late_warnings: Callable[[], Sequence[TopicWarning]] = tuple
    policy: ResultPolicy | None = None


class Encoder(Protocol):
    """Runs CPU-bound encoding work outside the event loop."""

    def __call__(self, work: Callable[[], T], /) -> Awaitable[T]: ...


def encode(
    form: ResultFormat, rows: Rows, encoder: Encoder, *, escapes_formulas: bool = False
) -> AsyncGenerator[bytes]:
    """Encode a result as one chunk per batch, so that memory use does not grow with the size of the result."""
    match form:
        case ResultFormat.JSONL:
            return _encode_lines(rows, RowStyle.JSON_LINES, encoder)
        case ResultFormat.CSV:
            return _encode_lines(rows, RowStyle.SPREADSHEET_CSV if escapes_formulas else RowStyle.CSV, encoder)
        case ResultFormat.JSON:
            return _encode_json(rows, encoder)
        case ResultFormat.ARROW:
            return _encode_arrow(rows, encoder)
        case ResultFormat.PARQUET:
            return _encode_parquet(rows, encoder)


async def encode_text(batch: "pa.RecordBatch", style: RowStyle, encoder: Encoder) -> bytes:
    """Encode a batch as JSON or CSV, on the event loop if that is quick."""
    text = try_format_rows_quickly(batch, style)
    return await encoder(lambda: format_rows(batch, style)) if text is None else text


async def _encode_lines(rows: Rows, style: RowStyle, encoder: Encoder) -> AsyncGenerator[bytes]:
    if not style.is_json:
        yield format_csv([rows.schema.names], style)
    async for batch in rows.batches:
        yield await encode_text(batch, style, encoder)


async def _encode_json(rows: Rows, encoder: Encoder) -> AsyncGenerator[bytes]:
    yield _begin_json(rows)
    is_first = True
    async for batch in rows.batches:
        if batch.num_rows:
            items = await encode_text(batch, RowStyle.JSON_ITEMS, encoder)
            yield items[1:] if is_first else items
            is_first = False
    yield _end_json(rows)


def build_whole_json(rows: Rows, items: bytes) -> bytes:
    """Return the body that `encode` gives for JSON, from all rows in the style JSON_ITEMS."""
    return _begin_json(rows) + items[1:] + _end_json(rows)


def _begin_json(rows: Rows) -> bytes:
    return b'{"meta":' + orjson.dumps(meta_json(rows.meta)) + b',"rows":['


def _end_json(rows: Rows) -> bytes:
    end = b"]"
    if (cursor := rows.cursor()) is not None:
        end += b',"cursor":' + orjson.dumps(cursor)
    if warnings := rows.list_late_warnings():
        end += b',"warnings":' + msgspec.json.encode(warnings)
    return end + b"}"


async def _encode_arrow(rows: Rows, encoder: Encoder) -> AsyncGenerator[bytes]:
    """Encode a result as an Arrow IPC stream. That only copies memory, so only large batches use a thread.

    Late warnings are the custom metadata of an empty batch, which precedes the rows that they may concern.
    """
    import pyarrow as pa

    sink = _ChunkSink()
    unsent = UnsentWarnings(rows.list_late_warnings)
    with pa.ipc.new_stream(sink, rows.schema.with_metadata(table_metadata(rows.meta))) as writer:

        def write_batch(batch: "pa.RecordBatch") -> bytes:
            writer.write_batch(batch)
            return sink.take()

        def write_warnings() -> None:
            warnings = unsent.take()
            if not warnings:
                return
            columns = [pa.nulls(0, field.type) for field in rows.schema]  # pyright: ignore[reportArgumentType, reportCallIssue] - the stubs of `nulls` lack a plain DataType
            empty = pa.RecordBatch.from_arrays(columns, schema=rows.schema)
            metadata = pa.KeyValueMetadata({METADATA_KEY.encode(): msgspec.json.encode(warnings)})
            writer.write_batch(empty, custom_metadata=metadata)

        async for batch in rows.batches:
            write_warnings()
            yield write_batch(batch) if batch.nbytes <= COPIED_BYTES_MAX else await encoder(partial(write_batch, batch))
        write_warnings()
    yield sink.take()


def check_parquet_types(schema: "pa.Schema") -> None:
    """Reject the types that Parquet lacks, before the response's status is sent. Raises: HttpError."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    for name, kind in zip(schema.names, schema.types, strict=True):
        if pa.types.is_nested(kind) or pa.types.is_interval(kind):
            try:
                pq.ParquetWriter(io.BytesIO(), pa.schema({name: kind})).close()
            except pa.ArrowNotImplementedError as error:
                advice = "Cast it to VARCHAR, or use format=arrow."
                raise HttpError(
                    400, f"The column {name!r} has the type {kind}, which Parquet lacks. {advice}"
                ) from error


async def _encode_parquet(rows: Rows, encoder: Encoder) -> AsyncGenerator[bytes]:
    import pyarrow.parquet as pq

    sink = _ChunkSink()
    # A warning may quote a record that is not in the result, and Parquet files are passed on.
    schema = rows.schema.with_metadata(table_metadata(replace(rows.meta, warnings=())))
    # Not every reader knows version 2 of data pages, which is the default from pyarrow 27.
    with pq.ParquetWriter(cast("IO[bytes]", sink), schema, compression="zstd", data_page_version="1.0") as writer:

        def write_batch(batch: "pa.RecordBatch") -> bytes:
            writer.write_batch(batch)
            return sink.take()

        async for batch in rows.batches:
            yield await encoder(lambda batch=batch: write_batch(batch))
    yield sink.take()


class _ChunkSink(io.RawIOBase):
    """A write-only file whose content is taken out in chunks. It tracks its position because Arrow asks for it."""

    def __init__(self) -> None:
        super().__init__()
        self._chunks: list[bytes] = []
        self._position = 0

    def writable(self) -> bool:
        return True

    def write(self, data: Buffer, /) -> int:
        chunk = bytes(data)
        self._chunks.append(chunk)
        self._position += len(chunk)
        return len(chunk)

    def tell(self) -> int:
        return self._position

    def take(self) -> bytes:
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)
