"""Spans of HTTP requests, following the OpenTelemetry semantic conventions."""

from collections.abc import Iterator

import pytest
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import StatusCode

from sharding.errors import NotLeaderError
from tests.gateway.http.test_app import API, ApiHarness
from tests.support.asgi import Client
from timesplit.server.tracing.http import TracedHttp

TRACE = "ab" * 16


@pytest.fixture
def spans() -> Iterator[InMemorySpanExporter]:
    """Yield an exporter that collects finished spans."""
    ended = InMemorySpanExporter()
    yield ended
    ended.shutdown()


def make_traced_client(spans: InMemorySpanExporter, api: ApiHarness) -> Client:
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(spans))
    return Client(TracedHttp(api.client().app, provider.get_tracer("test")))


async def trace_request(spans: InMemorySpanExporter, method: str, path: str, **headers: str) -> ReadableSpan:
    await make_traced_client(spans, ApiHarness()).get(path, method=method, **headers)
    (span,) = spans.get_finished_spans()
    return span


@pytest.mark.parametrize(
    ("path", "route"),
    [
        # Names that are also parts of the path before them.
        ("topics/t/aggregate", "topics/{topic}/aggregate"),
        ("topics/api/watermark", "topics/{topic}/watermark"),
        ("topics/topics", "topics/{topic}"),
        ("groups/a/b", "groups/{group}"),
        ("cluster", "cluster"),
    ],
)
async def test_a_span_is_named_after_the_route_template(spans: InMemorySpanExporter, path: str, route: str) -> None:
    span = await trace_request(spans, "GET", f"{API}/{path}")
    assert (span.name, span.attributes["http.route"]) == (f"GET {API}/{route}", f"{API}/{route}")


async def test_a_span_has_the_request_attributes_and_continues_the_trace(spans: InMemorySpanExporter) -> None:
    parent = f"00-{TRACE}-{'12' * 8}-01"
    span = await trace_request(spans, "GET", f"{API}/topics", host="node:8080", traceparent=parent, tracestate="a=1")
    assert (f"{span.context.trace_id:032x}", dict(span.context.trace_state)) == (TRACE, {"a": "1"})
    assert dict(span.attributes) == {
        "http.request.method": "GET",
        "http.response.status_code": 200,
        "http.route": f"{API}/topics",
        "url.path": f"{API}/topics",
        "url.scheme": "http",
        "network.protocol.version": "1.1",
        "client.address": "127.0.0.1",
        "server.address": "node",
        "server.port": 8080,
    }


async def test_an_unknown_method_and_path_do_not_become_span_names(spans: InMemorySpanExporter) -> None:
    span = await trace_request(spans, "BREW", f"{API}/nothing/here", host="[")
    assert (span.name, span.attributes["http.request.method"]) == ("HTTP", "_OTHER")
    assert "http.route" not in span.attributes
    assert span.status.status_code is StatusCode.UNSET, "a client error is not a span error"


async def test_the_error_type_is_the_status_or_the_exception_class(spans: InMemorySpanExporter) -> None:
    api = ApiHarness(is_ready=False)
    api.stream.rejection = NotLeaderError()
    await make_traced_client(spans, api).get(f"{API}/topics/t/watermark")
    api.stream.rejection = RuntimeError("a fault")
    with pytest.raises(RuntimeError):
        await make_traced_client(spans, api).get(f"{API}/topics/t/watermark")
    rejected, failed = spans.get_finished_spans()
    assert (rejected.attributes["error.type"], rejected.status.status_code) == ("503", StatusCode.ERROR)
    assert (failed.attributes["error.type"], failed.attributes["http.response.status_code"]) == ("RuntimeError", 500)


@pytest.mark.parametrize("path", ["/write", "/api/v2/write", "/query"])
async def test_the_span_of_an_influxdb_request_has_no_credentials(spans: InMemorySpanExporter, path: str) -> None:
    client = make_traced_client(spans, ApiHarness())
    await client.request("POST", path, query="u=bob&p=s3cret", authorization="Token bob:s3cret")
    (span,) = spans.get_finished_spans()
    assert span.name == f"POST {path}"
    assert "s3cret" not in span.to_json()
