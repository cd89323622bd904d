"""The HTTP API of a simulated node: the real ASGI application behind a minimal HTTP/1.1 server.

Each connection carries one request, as those of `timesplit.clients.http_api` do.
"""

import asyncio
import traceback
from urllib.parse import unquote

from starlette.types import ASGIApp, Message

from gateway.http.app import build_app
from sharding.node import Node

from .process import HTTP_PORT, NodeProcess
from .run import BUG_ERRORS
from .sockets import Sockets

READ_BYTES = 1 << 14


async def listen_for_http(sockets: Sockets, process: NodeProcess, node: Node, **services: object) -> None:
    app = build_app(
        node,
        is_ready=lambda: process.is_up,
        is_stopping=lambda: not process.is_up,
        render_metrics=lambda *_: (b"", "text/plain"),
        now_ms=process.wall_ms,
        rpc=node.shard_access.rpc,
        **services,
    )
    loop = asyncio.get_running_loop()
    await sockets.listen(loop, lambda: _HttpConnection(process, app), process.host_name, HTTP_PORT)


class _HttpConnection(asyncio.BufferedProtocol):
    def __init__(self, process: NodeProcess, app: ASGIApp) -> None:
        self._process = process
        self._app = app
        self._buffer = bytearray(READ_BYTES)
        self._request = bytearray()
        self._body: bytes | None = None
        self._response: list[Message] = []
        self._lost = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:
        self._transport = transport

    def connection_lost(self, _error: Exception | None) -> None:
        self._lost.set()

    def get_buffer(self, _size_hint: int) -> bytearray:
        return self._buffer

    def buffer_updated(self, count: int) -> None:
        self._request += self._buffer[:count]
        head, separator, body = bytes(self._request).partition(b"\r\n\r\n")
        if not separator:
            return
        request_line, *lines = head.split(b"\r\n")
        headers = {name.lower(): value for name, _, value in (line.partition(b": ") for line in lines)}
        if len(body) >= int(headers.get(b"content-length", 0)):
            self._body = body
            self._task = asyncio.get_running_loop().create_task(self._serve(request_line, headers))

    async def _serve(self, request_line: bytes, headers: dict[bytes, bytes]) -> None:
        method, target, _ = request_line.split(b" ")
        path, _, query = target.partition(b"?")
        scope = {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "http_version": "1.1",
            "method": method.decode(),
            "scheme": "http",
            "path": unquote(path.decode()),
            "raw_path": path,
            "root_path": "",
            "query_string": query,
            "headers": list(headers.items()),
            "client": ("client", 1),
            "server": (self._process.host_name, HTTP_PORT),
        }
        world, loop = self._process.world, asyncio.get_running_loop()
        try:
            await self._app(scope, self._receive, self._send)
        except Exception as error:  # noqa: BLE001 - report any failure of a request
            if loop.is_dead:
                return  # The history has ended, and its coroutines are being closed.
            world.trace("http failed", self._process.node_id, method, path, type(error).__name__)
            if isinstance(error.__cause__ or error, BUG_ERRORS):
                world.report_problem(
                    f"{request_line.decode()} failed: {''.join(traceback.format_exception(error)[-3:])}"
                )
        finally:
            self._transport.close()

    async def _receive(self) -> Message:
        if (body := self._body) is not None:
            self._body = None
            return {"type": "http.request", "body": body}
        await self._lost.wait()
        return {"type": "http.disconnect"}

    async def _send(self, message: Message) -> None:
        """Collect the response and send it in one piece, so that a failed response is a closed connection."""
        self._response.append(message)
        if message["type"] != "http.response.body" or message.get("more_body"):
            return
        start, *parts = self._response
        body = b"".join(part.get("body", b"") for part in parts)
        headers = {**dict(start["headers"]), b"content-length": b"%d" % len(body), b"connection": b"close"}
        lines = [b"HTTP/1.1 %d -" % start["status"], *(b"%s: %s" % header for header in headers.items())]
        request_line = bytes(self._request.partition(b"\r\n")[0])
        self._process.world.trace("http", self._process.node_id, request_line, start["status"], len(body))
        self._transport.write(b"\r\n".join([*lines, b"", body]))
