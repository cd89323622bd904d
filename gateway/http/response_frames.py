"""Framed responses, which keep a proxy from ending a request that is silent for a while.

A client offers to read them with `X-Accept-Frames: 2`, which names the version of this layout. If its request came
through a proxy, and the response is late, is streamed or has large headers, the node responds with status 200 and
`MEDIA_TYPE`. The body is then a series of frames, each a big-endian u32 length and that many bytes. An empty frame is a
heartbeat. The first other frame has the real status and headers as JSON, and the rest have the real body.

A SQL result is framed without a proxy too. If it fails after its status, the body ends with `ERROR_MARK` in place of a
length, and a frame with the problem. It ends normally, because browsers and proxies may drop the end of an aborted one.

If warnings arose after the headers, the body is followed by `WARNINGS_MARK` and a frame with a JSON array of messages.
For those warnings, the queries of a topic are framed without a proxy too.
"""

import asyncio
import re
from typing import Final

import orjson
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from raft.tasks import start_task

from .api_route import API
from .middleware import BROWSER_HEADERS

MEDIA_TYPE: Final = b"application/vnd.timesplit.frames"
ERROR_MARK: Final = b"\xff\xff\xff\xff"
WARNINGS_MARK: Final = b"\xff\xff\xff\xfe"
HEARTBEAT_S: Final = 15.0
HEADERS_BYTES_MAX: Final = 3_500
"""nginx allows 4 KiB, and `X-As-Of` grows with the number of partitions."""
_QUERY_PATH: Final = re.compile(f"{API}/topics/[^/]+/(events|aggregate|latest)")
_PROXY_HEADERS: Final = frozenset((b"x-forwarded-for", b"forwarded", b"via"))
_HEADERS: Final = (
    (b"content-type", MEDIA_TYPE),
    (b"cache-control", b"no-store"),
    (b"x-accel-buffering", b"no"),
    *BROWSER_HEADERS,
)


class FrameMiddleware:
    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not (_accepts_frames(scope) and (_needs_marks(scope) or may_frame(scope))):
            await self._app(scope, receive, send)
            return
        writer = _FrameWriter(send)
        heartbeats = start_task("response heartbeats", writer.send_heartbeats())
        try:
            await self._app(scope, receive, writer.send)
        finally:
            heartbeats.cancel()


def may_frame(scope: Scope) -> bool:
    """Return whether a request came through a proxy, from a client that reads frames."""
    # In a frame, the session cookie would not be set, and scripts could read it.
    return _accepts_frames(scope) and scope["path"] != f"{API}/login" and is_proxied(scope)


def _accepts_frames(scope: Scope) -> bool:
    return scope["method"] != "HEAD" and (b"x-accept-frames", b"2") in scope["headers"]


def _needs_marks(scope: Scope) -> bool:
    """Return whether an error or warnings may follow the body of the response."""
    if scope["path"] == f"{API}/sql":
        return True
    return _QUERY_PATH.fullmatch(scope["path"]) is not None and b"follow=" not in scope["query_string"]


def is_proxied(scope: Scope) -> bool:
    # By default, nginx adds no header but uses HTTP/1.0.
    return scope["http_version"] == "1.0" or any(name in _PROXY_HEADERS for name, _ in scope["headers"])


class _FrameWriter:
    """Sends one response, unchanged if it is complete and small by the time of the first heartbeat."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._lock = asyncio.Lock()
        self._is_framed = False
        self._needs_heartbeats = True

    async def send(self, message: Message) -> None:
        async with self._lock:
            if message["type"] == "http.response.start" and (self._is_framed or _needs_frames(message)):
                headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in message["headers"]}
                await self._send_frame(orjson.dumps({"status": message["status"], "headers": headers}))
            elif self._is_framed and "problem" in message:
                self._needs_heartbeats = False
                await self._send({"type": "http.response.body", "body": ERROR_MARK, "more_body": True})
                await self._send_frame(message["problem"], has_more=False)
            elif self._is_framed and message.get("warnings"):
                self._needs_heartbeats = False
                await self._send({"type": "http.response.body", "body": WARNINGS_MARK, "more_body": True})
                await self._send_frame(orjson.dumps(message["warnings"]), has_more=False)
            elif self._is_framed:
                self._needs_heartbeats = message.get("more_body", False)
                await self._send_frame(message.get("body", b""), has_more=self._needs_heartbeats)
            else:
                self._needs_heartbeats = False
                await self._send(message)

    async def send_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            async with self._lock:
                if not self._needs_heartbeats:
                    return
                await self._send_frame(b"")

    async def _send_frame(self, content: bytes, *, has_more: bool = True) -> None:
        if not self._is_framed:
            self._is_framed = True
            await self._send({"type": "http.response.start", "status": 200, "headers": _HEADERS})
        await self._send(
            {"type": "http.response.body", "body": len(content).to_bytes(4) + content, "more_body": has_more}
        )


def _needs_frames(start: Message) -> bool:
    headers: dict[bytes, bytes] = dict(start["headers"])
    is_streamed = start["status"] == 200 and b"content-length" not in headers
    return is_streamed or sum(len(name) + len(value) + 4 for name, value in headers.items()) > HEADERS_BYTES_MAX
