"""In-process ASGI test client that exposes each chunk of a response as it is sent."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import quote

import anyio
from starlette.types import ASGIApp, Message


@dataclass
class AsgiResponse:
    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    chunks: list[bytes] = field(default_factory=list)
    is_complete: bool = False

    @property
    def body(self) -> bytes:
        return b"".join(self.chunks)

    def json(self) -> dict:
        return json.loads(self.body)

    @property
    def rows(self) -> list[dict]:
        return [json.loads(line) for line in self.body.splitlines()]


@dataclass
class Client:
    """A client of an ASGI application. `disconnect` closes it, and `on_chunk` runs after each body chunk."""

    app: ASGIApp
    on_chunk: Callable[[], None] | None = None
    stall: anyio.Event | None = None
    disconnected: anyio.Event = field(default_factory=anyio.Event)
    ended: anyio.Event = field(default_factory=anyio.Event)
    last: AsgiResponse = field(default_factory=AsgiResponse)

    def disconnect(self) -> None:
        self.disconnected.set()

    async def stopped_within(self, wait_s: float) -> bool:
        """Return whether the response ends within `wait_s` seconds."""
        with anyio.move_on_after(wait_s):
            await self.ended.wait()
        return self.ended.is_set()

    async def get(self, path: str, query: str = "", *, method: str = "GET", **headers: str) -> AsgiResponse:
        return await self.request(method, path, query=query, **headers)

    async def post(self, path: str, body: object, **headers: str) -> AsgiResponse:
        content = body if isinstance(body, list) else [body if isinstance(body, bytes) else json.dumps(body).encode()]
        return await self.request("POST", path, content, **headers)

    async def request(
        self,
        method: str,
        path: str,
        body: list[bytes] | None = None,
        *,
        query: str = "",
        raw_path: str = "",
        **headers: str,
    ) -> AsgiResponse:
        response = self.last = AsgiResponse()
        chunks = list(body or [b""])

        async def receive() -> Message:
            if chunks:
                chunk = chunks.pop(0)
                return {"type": "http.request", "body": chunk, "more_body": bool(chunks)}
            await self.disconnected.wait()
            return {"type": "http.disconnect"}

        async def send(message: Message) -> None:
            await anyio.lowlevel.checkpoint()
            if message["type"] == "http.response.start":
                response.status = message["status"]
                response.headers = {name.decode(): value.decode() for name, value in message["headers"]}
                return
            if self.stall is not None:
                await self.stall.wait()
            if message.get("body"):
                response.chunks.append(message["body"])
                if self.on_chunk is not None:
                    self.on_chunk()
            response.is_complete = not message.get("more_body", False)

        request_headers = {"host": "node", **{name.replace("_", "-"): value for name, value in headers.items()}}
        await self.app(
            {
                "type": "http",
                "asgi": {"version": "3.0", "spec_version": "2.3"},
                "http_version": "1.1",
                "method": method,
                "scheme": "http",
                "path": path,
                "raw_path": (raw_path or quote(path)).encode(),
                "root_path": "",
                "query_string": query.encode(),
                "headers": [(name.encode(), value.encode()) for name, value in request_headers.items()],
                "client": ("127.0.0.1", 1),
                "server": ("127.0.0.1", 8080),
            },
            receive,
            send,
        )
        self.ended.set()
        return response
