"""Streams query results to HTTP clients, with backpressure and cancellation.

A small result, such as that of most aggregate queries, is sent in one piece with a Content-Length.

The first batch is read before the status is sent, so an error in it becomes a problem+json response. A later error
aborts the connection, so a client that sees the end of the body has the complete result. A SQL result first reports
that error, in a last line or in a frame (`response_frames.py`). The query is cancelled if the client disconnects or
reads nothing for too long.

Warnings that arise after the status end the body in JSON, and precede their rows in Arrow. In every format, they also
follow the body in a frame.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, nullcontext
from dataclasses import dataclass, replace
from time import perf_counter_ns
from types import TracebackType
from typing import TYPE_CHECKING, TypeVar

import anyio
import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from oscompat.pinned_paths import get_logger
from raft.tasks import start_task
from store.errors import UnreliableResultError
from store.inspection.topic_warnings import TopicWarning, omit_reported

from .admission import AdmissionTicket
from .metrics import HttpMetrics
from .problem_responses import find_error_response
from .python_rows import RowStyle
from .request_access import get_request_access
from .result_formats import (
    MEDIA_TYPES,
    Encoder,
    ResultFormat,
    Rows,
    build_whole_json,
    check_parquet_types,
    encode,
    result_headers,
    wants_escaped_formulas,
)
from .text_rows import try_format_rows_quickly

if TYPE_CHECKING:
    import pyarrow as pa

# A page up to this size is read completely before it is sent, so that the headers can include its cursor.
PAGE_ROWS_MAX = 10_000
PAGE_BYTES_MAX = 8 << 20
# A complete result up to this size in Arrow's layout is sent in one piece.
SMALL_BYTES_MAX = 128 << 10
# Dictionaries and long column names can make the body far larger than that. A body above this size is streamed, so
# that it keeps its query slot and the stall deadline.
WHOLE_BODY_BYTES_MAX = 1 << 20
# An aborted connection keeps the last piece of a body in its write buffer.
PIECE_BYTES = 256 << 10
# Up to this size, encoding as Parquet is faster than handing the result to a thread. Other formats decide per batch.
TINY_BYTES_MAX = 4_096
# A source that has filled a batch probably has more rows, and computes them only on demand.
FULL_BATCH_ROWS = 8_192
# This status appears only in logs and metrics, because the client has already disconnected.
CLIENT_CLOSED_STATUS = 499
# The line of an error is not JSON, so that no parser takes it for a row.
ERROR_PREFIX = b"\nERROR: "
T = TypeVar("T")

log = get_logger(__name__)


class ResponseAbortedError(Exception):
    """A streamed response failed after its status had been sent. Raising it makes the server abort the connection."""


def demote_expected_aborts(record: logging.LogRecord) -> bool:
    """Filter the server's log, so that an abort with a cause such as a limit or an erasure is no internal error."""
    error = record.exc_info[1] if record.exc_info else None
    cause = error.__cause__ if isinstance(error, ResponseAbortedError) else None
    if isinstance(cause, Exception) and (
        isinstance(cause, TimeoutError) or find_error_response(cause).status_code != 500
    ):
        log.info("%s", error)
        return False
    return "timeout graceful shutdown exceeded" not in str(record.msg)


async def start_response(
    request: Request, form: ResultFormat, rows: Rows, encoder: Encoder, resources: "ResponseResources"
) -> Response:
    """Read the first batch of a result and return the response that sends it. Query errors propagate."""
    read: list[pa.RecordBatch] = []
    recheck = get_request_access(request).recheck
    try:
        size_bytes, is_complete = await _read_ahead(rows, read)
        recheck()
        if form is ResultFormat.PARQUET:
            check_parquet_types(rows.schema)
        resources.metrics.queries.add(perf_counter_ns() - resources.ticket.started_ns)
        is_small = is_complete and size_bytes <= SMALL_BYTES_MAX
        # One small batch is the usual result of a dashboard's query. It needs no generators.
        is_one_piece = is_small and form is ResultFormat.JSON and len(read) == 1 and request.method != "HEAD"
        items = try_format_rows_quickly(read[0], RowStyle.JSON_ITEMS) if is_one_piece else None
        if is_complete:
            rows = _move_late_warnings(rows)
        if rows.policy is not None:
            rows.policy.check_metadata(rows.meta)
        headers = result_headers(rows.meta)
        if is_complete and (cursor := rows.cursor()) is not None:
            headers["X-Cursor"] = cursor
    except BaseException:
        await _close(rows.batches)
        raise
    resources.batches = rows.batches
    if request.method == "HEAD":
        await resources.close()
        return head_response(headers, MEDIA_TYPES[form])
    body = None if items is None else build_whole_json(rows, items)
    if body is not None and len(body) <= WHOLE_BODY_BYTES_MAX:
        await resources.close()
        return Response(body, headers=headers, media_type=MEDIA_TYPES[form])

    all_rows = msgspec.structs.replace(rows, batches=_chain_batches(read, rows, recheck))
    escapes = form is ResultFormat.CSV and wants_escaped_formulas(request)
    if form is ResultFormat.PARQUET and is_complete and size_bytes <= TINY_BYTES_MAX:
        encoder = _run_inline
    chunks = encode(form, all_rows, encoder, escapes_formulas=escapes)
    if not is_small:
        return StreamedResponse(
            chunks,
            headers,
            MEDIA_TYPES[form],
            resources,
            list_late_warnings=lambda: omit_reported(rows.list_late_warnings(), rows.meta.warnings),
        )
    encoded: list[bytes] = []
    body_bytes = 0
    async for chunk in chunks:
        encoded.append(chunk)
        if (body_bytes := body_bytes + len(chunk)) > WHOLE_BODY_BYTES_MAX:
            return StreamedResponse(_chain_chunks(encoded, chunks), headers, MEDIA_TYPES[form], resources)
    await resources.close()
    return Response(b"".join(encoded), headers=headers, media_type=MEDIA_TYPES[form])


async def stream_whole_response(pending: Awaitable[Response], resources: "ResponseResources") -> Response:
    """Wait for a response that has its whole body, and send it in pieces under the stall deadline."""
    try:
        response = await pending
    except BaseException:
        await resources.close()
        raise
    if response.status_code != 200:
        await resources.close()
        return response
    return StreamedResponse(_split_body(response.body), response.headers, response.headers["content-type"], resources)


def head_response(headers: Mapping[str, str], media_type: str) -> Response:
    """Build the response to a HEAD request. It has no Content-Length, because the size of the body is unknown."""
    response = Response(headers=headers, media_type=media_type)
    del response.headers["content-length"]
    return response


async def cancel_on_disconnect(
    request: Request, resources: "ResponseResources", work: Callable[[], Awaitable[Response]]
) -> Response:
    """Run `work` and return its response. Cancel it if the client disconnects first."""
    response: Response | None = None
    with _DisconnectScope(request.receive):
        response = await work()
    if response is None:  # A disconnect has cancelled the assignment.
        resources.metrics.responses_aborted += 1
        await resources.close()
        return Response(status_code=CLIENT_CLOSED_STATUS)
    return response


class _DisconnectScope:
    """Cancels the enclosed code if the client disconnects. Code that never waits costs no task."""

    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._scope = anyio.CancelScope()
        self._watcher: asyncio.Handle | asyncio.Task[None] | None = None

    def __enter__(self) -> None:
        self._watcher = asyncio.get_running_loop().call_soon(self._start_watcher)
        self._scope.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            watcher.cancel()
        return self._scope.__exit__(kind, error, traceback)

    def _start_watcher(self) -> None:
        self._watcher = start_task("disconnect watcher", self._watch())

    async def _watch(self) -> None:
        while (await self._receive())["type"] != "http.disconnect":
            pass
        self._scope.cancel()


@dataclass(slots=True)
class ResponseResources:
    """The resources to release when a response ends, whether it succeeds or fails.

    With `reports_errors`, an error after the status is written to the body before the connection is aborted. An
    UnreliableResultError always is, because its remedy is for the client.
    """

    ticket: AdmissionTicket
    metrics: HttpMetrics
    stall_deadline_s: float
    batches: AsyncIterator["pa.RecordBatch"] | None = None
    reports_errors: bool = False

    async def close(self) -> None:
        self.ticket.close()
        if self.batches is not None:
            await _close(self.batches)


class StreamedResponse(Response):
    """A response that sends chunks as fast as the client reads them."""

    def __init__(
        self,
        chunks: AsyncGenerator[bytes],
        headers: Mapping[str, str],
        media_type: str,
        resources: ResponseResources,
        *,
        is_endless: bool = False,
        list_late_warnings: Callable[[], Sequence[TopicWarning]] = tuple,
    ) -> None:
        """With `is_endless`, a client disconnect is the normal end and does not count as an aborted response."""
        self.status_code = 200
        self.media_type = media_type
        self.background = None
        self.init_headers(headers)
        self._chunks = chunks
        self._resources = resources
        self._is_complete = is_endless
        self._list_late_warnings = list_late_warnings

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        del scope
        failure: Exception | None = None
        try:
            with _DisconnectScope(receive):
                await self._send(send)
        except Exception as error:  # noqa: BLE001 - raised below, after the resources are released
            failure = error
        finally:
            if failure is not None or not self._is_complete:
                self._resources.metrics.responses_aborted += 1
            with anyio.CancelScope(shield=True):
                await self._chunks.aclose()
                await self._resources.close()
        if failure is not None:
            raise ResponseAbortedError(f"The response was aborted after streaming had started: {failure}") from failure

    async def _send(self, send: Send) -> None:
        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        try:
            while (chunk := await anext(self._chunks, None)) is not None:
                if chunk:
                    await self._send_chunk(send, chunk)
        except Exception as error:
            reports_errors = self._resources.reports_errors or isinstance(error, UnreliableResultError)
            if reports_errors and not isinstance(error, TimeoutError):
                await self._report(send, error)
            raise
        warnings = [warning.message for warning in self._list_late_warnings()]
        with anyio.fail_after(self._resources.stall_deadline_s):
            await send({"type": "http.response.body", "body": b"", "more_body": False, "warnings": warnings})
        self._is_complete = True

    async def _send_chunk(self, send: Send, chunk: bytes) -> None:
        query = self._resources.ticket.query
        with anyio.fail_after(self._resources.stall_deadline_s):
            async with nullcontext() if query is None else query.interruptible():
                await send({"type": "http.response.body", "body": chunk, "more_body": True})
        # Small batches are encoded on the event loop, and sending them to a fast client never waits.
        await asyncio.sleep(0)

    async def _report(self, send: Send, error: Exception) -> None:
        await self._chunks.aclose()  # The client may be slow to take the error.
        problem = bytes(find_error_response(error).body)
        line = ERROR_PREFIX + problem + b"\n"
        with anyio.move_on_after(self._resources.stall_deadline_s):
            await send({"type": "http.response.body", "body": line, "more_body": True, "problem": problem})


class MeteredResponse(Response):
    """Wraps a response and reports the size of each body chunk as it is sent."""

    def __init__(self, response: Response, on_bytes: Callable[[int], None]) -> None:
        self.status_code = response.status_code
        self.raw_headers = response.raw_headers
        self._response = response
        self._on_bytes = on_bytes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_and_count(message: Message) -> None:
            self._on_bytes(len(message.get("body", b"")))
            await send(message)

        await self._response(scope, receive, send_and_count)


async def _read_ahead(rows: Rows, read: list["pa.RecordBatch"]) -> tuple[int, bool]:
    """Append the batches to `read` that precede the status. Return their size, and whether they are all batches."""
    is_page = rows.limit_count is not None and rows.limit_count <= PAGE_ROWS_MAX
    bytes_max = PAGE_BYTES_MAX if is_page else SMALL_BYTES_MAX if rows.is_usually_small else 0
    size_bytes = 0
    async for batch in rows.batches:
        # The size of the whole buffers is an upper bound that is much cheaper to compute than the exact size.
        buffer_bytes = batch.get_total_buffer_size()
        size_bytes += buffer_bytes if not read and buffer_bytes <= TINY_BYTES_MAX else batch.nbytes
        read.append(batch)
        if size_bytes > bytes_max or (not is_page and batch.num_rows >= FULL_BATCH_ROWS):
            return size_bytes, False
    return size_bytes, True


def _move_late_warnings(rows: Rows) -> Rows:
    """Put the late warnings of a result that has been read to its end into `meta`."""
    late = rows.list_late_warnings()
    if not late:
        return rows
    meta = replace(rows.meta, warnings=[*rows.meta.warnings, *late])
    return msgspec.structs.replace(rows, meta=meta, list_late_warnings=tuple)


async def _chain_batches(
    read: list["pa.RecordBatch"], rows: Rows, recheck: Callable[[], None]
) -> AsyncGenerator["pa.RecordBatch"]:
    for batch in read:
        yield batch
    read.clear()
    async for batch in rows.batches:
        recheck()
        yield batch


async def _chain_chunks(encoded: list[bytes], chunks: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    async with aclosing(chunks):
        for chunk in encoded:
            yield chunk
        async for chunk in chunks:
            yield chunk


async def _split_body(body: bytes | memoryview) -> AsyncGenerator[bytes]:
    for start in range(0, len(body), PIECE_BYTES):
        yield bytes(body[start : start + PIECE_BYTES])


async def _run_inline(work: Callable[[], T], /) -> T:
    return work()


async def _close(batches: AsyncIterator["pa.RecordBatch"]) -> None:
    if isinstance(batches, AsyncGenerator):
        await batches.aclose()
