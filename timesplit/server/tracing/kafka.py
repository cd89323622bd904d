"""Tracing of Kafka requests: every sampled produce request, and one in `FETCH_EVERY` fetch requests.

Instrumented producers put a `traceparent` header in their records. If a request carries one trace context, that becomes
the span's parent; several become its links. Only the first `SCAN_BYTES_MAX` of a batch are searched.
"""

import re
from collections.abc import Coroutine, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import count, islice
from typing import Final, cast

from opentelemetry.context import Context
from opentelemetry.trace import (
    Link,
    NonRecordingSpan,
    Span,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    Tracer,
    get_current_span,
    set_span_in_context,
)
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from gateway.kafka.context import PENDING, RequestContext, ResponseSink
from gateway.kafka.dispatch import wrap_handler
from gateway.kafka.error_map import EXPECTED_ERRORS
from gateway.kafka.leader_hints import lookup_topic
from gateway.kafka.metrics import KafkaMetrics
from gateway.kafka.routes import Handler
from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.produce import ProduceRequest
from gateway.wire.sliced_fetch import CODECS, SlicedRequest
from store.encoding.compression import Compression, decompress
from store.errors import StoreError
from store.records.batches import HEADER_BYTES, read_header

from .node import record_error, trace_node

PRODUCE, FETCH = 0, 1
FETCH_EVERY: Final = 100
SCAN_BYTES_MAX: Final = 64 * 1024
LINKS_MAX: Final = 16
# Attributes from OpenTelemetry's messaging conventions, with both the old and the new name of the system attribute.
OPERATIONS: Final = {
    operation: {
        "messaging.system": "kafka",
        "messaging.system.name": "kafka",
        "messaging.operation.name": operation,
        "messaging.operation.type": kind,
    }
    for operation, kind in (("produce", "send"), ("fetch", "receive"))
}
# Matches a record header, whose name and value are each preceded by their length as a zigzag varint.
_TRACEPARENT: Final = re.compile(rb"\x16traceparent\x6e([0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2})")
_W3C: Final = TraceContextTextMapPropagator()


def trace_requests(tracer: Tracer) -> None:
    """Wrap the produce and fetch handlers with tracing, for the entire process."""
    wrap_handler(PRODUCE, lambda handle: traced_produce(handle, tracer))
    wrap_handler(FETCH, lambda handle: traced_fetch(handle, tracer))


def traced_produce(handle: Handler, tracer: Tracer) -> Handler:
    def produce(request: ProduceRequest, context: RequestContext) -> object:
        parent, links = _to_parent_or_links(_extract_contexts(request))
        topics = ((one.name, one.topic_id) for one in request.topic_data)
        span = _start_span(tracer, "produce", topics, context, parent, links)
        return _handle_in_span(handle, request, context, span, tracer)

    return produce


def traced_fetch(handle: Handler, tracer: Tracer) -> Handler:
    counter = count()

    def fetch(request: SlicedRequest, context: RequestContext) -> object:
        if next(counter) % FETCH_EVERY:
            return handle(request, context)
        topics = map(CODECS[context.version].decode_key, request.topics or context.connection.fetch_state.topics)
        return _handle_in_span(handle, request, context, _start_span(tracer, "fetch", topics, context), tracer)

    return fetch


def _start_span(
    tracer: Tracer,
    operation: str,
    topics: Iterable[tuple[str, bytes]],
    context: RequestContext,
    parent: Context | None = None,
    links: Sequence[Link] = (),
) -> Span:
    span = tracer.start_span(operation, parent or Context(), SpanKind.SERVER, OPERATIONS[operation], links)
    if span.is_recording():
        names = list(islice(_resolve_topic_names(topics, context), LINKS_MAX))
        if len(names) == 1:
            span.update_name(f"{operation} {names[0]}")
            span.set_attribute("messaging.destination.name", names[0])
        attributes = {"messaging.client.id": context.client_id, "client.address": context.connection.host}
        span.set_attributes(attributes)
    return span


def _handle_in_span(handle: Handler, request: object, context: RequestContext, span: Span, tracer: Tracer) -> object:
    if not span.is_recording():
        return handle(request, context)
    services = context.server
    metrics = cast("KafkaMetrics", _TracedMetrics(services.metrics, span))
    context.server = replace(services, node=trace_node(services.node, tracer, span), metrics=metrics)
    context.connection = _TracedConnection(context.connection, span)
    try:
        outcome = handle(request, context)
    except BaseException as error:
        record_error(span, error)
        span.end()
        raise
    if outcome is not PENDING and not isinstance(outcome, Coroutine):
        span.end()
    return cast("object", outcome)


class _TracedMetrics:
    """A proxy for the Kafka metrics that also records each counted error code on the request's span."""

    def __init__(self, metrics: KafkaMetrics, span: Span) -> None:
        self._metrics = metrics
        self._span = span

    def __getattr__(self, name: str) -> object:
        return getattr(self._metrics, name)

    def count_error(self, code: int) -> None:
        self._span.set_attribute("error.type", ErrorCode(code).name)
        self._span.set_status(Status(StatusCode.ERROR))
        self._metrics.count_error(code)


class _TracedConnection:
    """A proxy for a request's connection that ends the span when the request is answered or fails."""

    def __init__(self, connection: ResponseSink, span: Span) -> None:
        self.host = connection.host
        self.principal = connection.principal
        self.listener = connection.listener
        self.redirects = connection.redirects
        self.fetch_state = connection.fetch_state
        self.retries = connection.retries
        self.positions = connection.positions
        self.may_forget_brokers = connection.may_forget_brokers
        self.login = connection.login
        self.mute = connection.mute
        self.run = connection.run
        self._connection = connection
        self._span = span

    def note_unacknowledged_write(self) -> None:
        self._connection.note_unacknowledged_write()

    def on_response(self, context: RequestContext) -> None:
        self._span.end()
        self._connection.on_response(context)

    def on_error(self, error: Exception) -> None:
        record_error(self._span, error)
        self._span.end()
        self._connection.on_error(error)


def _resolve_topic_names(topics: Iterable[tuple[str, bytes]], context: RequestContext) -> Iterator[str]:
    for name, topic_id in topics:
        try:
            yield name or lookup_topic(context.node.topics, name, topic_id).name
        except EXPECTED_ERRORS:
            continue


def _to_parent_or_links(found: Sequence[SpanContext]) -> tuple[Context | None, Sequence[Link]]:
    if len(found) == 1:
        return set_span_in_context(NonRecordingSpan(found[0]), Context()), ()
    return None, [Link(one) for one in found]


def _extract_contexts(request: ProduceRequest) -> Sequence[SpanContext]:
    """Return up to `LINKS_MAX` distinct trace contexts from a produce request's record headers, in order."""
    batches = (data.records for topic in request.topic_data for data in topic.partition_data if data.records)
    texts = dict.fromkeys(text for batch in islice(batches, LINKS_MAX) for text in _find_traceparents(batch))
    carried = (get_current_span(_W3C.extract({"traceparent": text}, Context())) for text in islice(texts, LINKS_MAX))
    return [one for span in carried if (one := span.get_span_context()).is_valid]


def _find_traceparents(batch: memoryview) -> Iterator[str]:
    """Yield the `traceparent` headers at the start of a batch. The batch is not validated and may be malformed."""
    try:
        codec = read_header(batch).codec
        if codec is Compression.NONE:
            payload = batch[HEADER_BYTES : HEADER_BYTES + SCAN_BYTES_MAX]
        else:
            payload = decompress(codec, batch[HEADER_BYTES:], SCAN_BYTES_MAX)
    except StoreError, ValueError:
        return
    for found in islice(_TRACEPARENT.finditer(payload), LINKS_MAX):
        yield found[1].decode()
