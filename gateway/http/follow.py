"""Endless streaming responses (`follow=true`), as JSON lines or as server-sent events (`text/event-stream`).

A slow client is waited for as long as its connection is open, and costs only one page of memory. An idle stream sends
heartbeats: a comment for server-sent events, or a space between JSON lines. The response ends when the client
disconnects or loses its permission or login, or when the node stops. A client resumes by passing the last `id` as
`Last-Event-ID` or `after=`.
"""

import math
from collections.abc import AsyncGenerator, Callable
from dataclasses import replace
from typing import Final

import anyio
from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import Response

from query.events import CheckedStream
from sharding.api.consistency import Consistency
from sharding.errors import NotLeaderError, SchemaUnavailableError, TimedOutError
from store.model.queries import AggregateQuery, EventsQuery

from .admission import Admission
from .content_negotiation import find_preferred_type
from .follow_feeds import ChangedWindowFeed, EventFeed, FeedPage, FinalWindowFeed, FollowCursor, FollowFeed
from .metrics import HttpMetrics
from .problems import HttpError
from .python_rows import RowStyle
from .request_access import get_request_access
from .result_formats import Encoder, encode_text, read_policy, result_headers
from .settings import HttpSettings
from .streaming_response import ResponseResources, StreamedResponse, head_response

HEARTBEAT_S: Final = 15.0
POLL_S: Final = 1.0
# Events that arrive within this time are sent together.
LINGER_S: Final = 0.05
EVENT_STREAM: Final = "text/event-stream"
NDJSON: Final = "application/x-ndjson"
_CONFLICTING_PARAMETERS: Final = ("to", "limit", "cursor", "wait", "format", "formulas")
_TRANSIENT_ERRORS: Final = (NotLeaderError, SchemaUnavailableError, TimedOutError)
_FEEDS_BY_EMIT: Final = {"final": FinalWindowFeed, "changes": ChangedWindowFeed}


def is_following(parameters: QueryParams) -> bool:
    """Return whether `follow=true` is set. Raise HttpError 400 if it is invalid or other parameters conflict."""
    text = parameters.get("follow", "false")
    if text not in {"true", "false"}:
        raise HttpError(400, f"follow: {text!r} must be true or false.")
    if text == "true":
        if conflicts := [name for name in _CONFLICTING_PARAMETERS if name in parameters]:
            raise HttpError(
                400,
                f"follow=true cannot be combined with {conflicts[0]}, because the response is an endless JSON stream.",
            )
        if parameters.get("complete") == "watermark":
            raise HttpError(
                400,
                "follow=true requires complete=now. To receive events as they become final, consume the view"
                " <topic>.__time.",
            )
    return text == "true"


def make_event_feed(
    request: Request, stream: CheckedStream, query: EventsQuery, consistency: Consistency
) -> FollowFeed:
    """Create the feed for a followed events query. Raises HttpError 400 if the resume position is invalid."""
    position = _get_resume_position(request)
    followed = replace(stream, followed_span=query.span)
    return EventFeed(followed, query, consistency, None if position is None else FollowCursor.parse(position))


def make_window_feed(
    request: Request, stream: CheckedStream, query: AggregateQuery, consistency: Consistency
) -> FollowFeed:
    """Create the feed for a followed aggregate query, according to `emit=`. Raises: HttpError 400."""
    emit = request.query_params.get("emit", "final")
    if emit not in _FEEDS_BY_EMIT:
        raise HttpError(400, f"emit: {emit!r} must be final or changes.")
    return _FEEDS_BY_EMIT[emit](stream, query, consistency, _get_resume_position(request))


def _get_resume_position(request: Request) -> str | None:
    """Return the position at which the client wants to resume. Browsers send it in a header when they reconnect."""
    return request.headers.get("last-event-id") or request.query_params.get("after")


class FollowResponder:
    """Creates `follow=true` responses. They all end when `is_stopping` returns True."""

    def __init__(
        self,
        admission: Admission,
        settings: HttpSettings,
        metrics: HttpMetrics,
        is_stopping: Callable[[], bool],
        encoder: Encoder,
    ) -> None:
        self._admission = admission
        self._settings = settings
        self._metrics = metrics
        self._is_stopping = is_stopping
        self._encoder = encoder

    async def respond(self, request: Request, feed: FollowFeed) -> Response:
        """Start streaming a feed. The first page is fetched before the status line is sent.

        Raises the errors of that first query, and HttpError 429.
        """
        accepted = find_preferred_type(request.headers.get("accept", ""), (EVENT_STREAM, NDJSON))
        is_event_stream, media_type = accepted == EVENT_STREAM, accepted or NDJSON
        ticket = self._admission.admit_follower()
        try:
            first = await self._fetch_page(request, feed, 0)
            assert first is not None, "A feed always has a first page."
            # X-Accel-Buffering stops proxies from holding an event back until more arrive.
            headers = {**result_headers(first.meta), "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
            if request.method == "HEAD":
                ticket.close()
                return head_response(headers, media_type)
        except BaseException:
            ticket.close()
            raise
        chunks = self._stream_chunks(request, feed, first, is_event_stream=is_event_stream)
        return StreamedResponse(
            chunks, headers, media_type, ResponseResources(ticket, self._metrics, math.inf), is_endless=True
        )

    async def _stream_chunks(
        self, request: Request, feed: FollowFeed, page: FeedPage | None, *, is_event_stream: bool
    ) -> AsyncGenerator[bytes]:
        last_sent_s, position = anyio.current_time(), ""
        # The check follows the wait for a page, so that nothing written after a revocation is sent.
        while not self._is_stopping() and get_request_access(request).may_follow():
            chunk = b""
            if page is not None:
                chunk, position = await self._encode_page(page, is_event_stream=is_event_stream), page.position
            if not chunk and anyio.current_time() >= last_sent_s + HEARTBEAT_S:
                # The heartbeat includes the position, so that a resumed stream need not rescan events that did not
                # match.
                chunk = b": the node is there\nid: %b\n\n" % position.encode() if is_event_stream else b" "
            if chunk:
                yield chunk
                last_sent_s = anyio.current_time()
            if page is not None:
                await anyio.sleep(LINGER_S)
            if wait_ms := request.state.quota_wait_ms():
                page = None
                await anyio.sleep(min(wait_ms / 1000, POLL_S))
                continue
            try:
                page = await self._fetch_page(request, feed, POLL_S)
            except (*_TRANSIENT_ERRORS, HttpError):
                # A leader or writer schema is temporarily unavailable, or too many queries are running.
                page = None
                await anyio.sleep(POLL_S)

    async def _fetch_page(self, request: Request, feed: FollowFeed, wait_s: float) -> FeedPage | None:
        """Wait up to `wait_s` for the feed's next page, or return None. Raises HttpError 429 at the query limit."""
        if not await feed.has_more(wait_s):
            return None
        ticket = self._admission.admit_query()
        try:
            page = await feed.next()
        finally:
            ticket.close()
        read_policy(request, self._settings).check_metadata(page.meta)
        return page

    async def _encode_page(self, page: FeedPage, *, is_event_stream: bool) -> bytes:
        lines = b"".join([await encode_text(batch, RowStyle.JSON_LINES, self._encoder) for batch in page.batches])
        if not is_event_stream or not lines:
            return lines
        *rows, last = lines.splitlines()
        # Only the last row has the id, because the position is valid only after the client has received the entire
        # page.
        events = [b"data: %b\n\n" % row for row in rows]
        return b"".join([*events, b"id: %b\ndata: %b\n\n" % (page.position.encode(), last)])
