"""Tracing of HTTP API requests, as children of the span in their `traceparent` header (`OTEL_PROPAGATORS`).

The query string is omitted, because it may contain personal data or a password. Source: OpenTelemetry's semantic
conventions for HTTP servers.
"""

from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from opentelemetry import propagate
from opentelemetry.context import Context
from opentelemetry.propagators.textmap import Getter
from opentelemetry.trace import SpanKind, Status, StatusCode, Tracer
from starlette.datastructures import Headers
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

TRACED_PREFIXES: Final = ("/api/", "/write", "/query")
"""Only paths with these prefixes are traced. The console, metrics and health checks are requested constantly."""
METHODS: Final = frozenset(("CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"))


class TracedHttp:
    """ASGI middleware around the entire application, so that rejected requests get a span too."""

    def __init__(self, app: ASGIApp, tracer: Tracer) -> None:
        self._app = app
        self._tracer = tracer

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or not scope["path"].startswith(TRACED_PREFIXES):
            await self._app(scope, receive, send)
            return
        headers = Headers(scope=scope)
        parent = propagate.extract(headers, Context(), _HEADER_GETTER)
        # Clients can send arbitrary methods, which must not become span names.
        name = scope["method"] if scope["method"] in METHODS else "HTTP"
        attributes = _request_attributes(scope, headers)
        with self._tracer.start_as_current_span(name, parent, SpanKind.SERVER, attributes=attributes) as span:

            async def send_traced(message: Message) -> None:
                if message["type"] == "http.response.start":
                    status = int(message["status"])
                    span.set_attribute("http.response.status_code", status)
                    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                        span.set_attribute("error.type", str(status))
                        span.set_status(Status(StatusCode.ERROR))
                await send(message)

            try:
                await self._app(scope, receive, send_traced)
            except Exception as error:
                span.set_attribute("error.type", type(error).__name__)
                raise
            finally:
                if isinstance(route := scope.get("route"), Route):
                    path = f"{scope.get('root_path', '')}{route.path_format}"
                    span.update_name(f"{name} {path}")
                    span.set_attribute("http.route", path)


def _request_attributes(scope: Scope, headers: Headers) -> dict[str, str | int]:
    """Return the span attributes that are known at the start of a request, which a sampler may use."""
    method: str = scope["method"]
    found: dict[str, str | int] = {
        "http.request.method": method if method in METHODS else "_OTHER",
        "url.path": scope["path"],
        "url.scheme": scope["scheme"],
        "network.protocol.version": scope["http_version"],
    }
    if method not in METHODS:
        found["http.request.method_original"] = method
    if (client := scope.get("client")) is not None:
        found["client.address"] = client[0]
    if (agent := headers.get("user-agent")) is not None:
        found["user_agent.original"] = agent
    try:
        server = urlsplit(f"//{headers.get('host', '')}")
        address, port = server.hostname, server.port
    except ValueError:
        return found
    if address is not None:
        found["server.address"] = address
    if port is not None:
        found["server.port"] = port
    return found


class _HeaderGetter(Getter[Headers]):
    """Reads propagation headers, which may occur several times, as `tracestate` does."""

    def get(self, carrier: Headers, key: str) -> list[str] | None:
        return carrier.getlist(key) or None

    def keys(self, carrier: Headers) -> list[str]:
        return carrier.keys()


_HEADER_GETTER: Final = _HeaderGetter()
