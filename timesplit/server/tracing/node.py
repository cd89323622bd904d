"""Tracing proxies for a node, which record appends and queries as child spans of their request.

Appends of a request that is not sampled bypass the proxy. An append's span ends when the append is acknowledged, which
for acks=all is after the leader's disk and a majority of the replicas have committed it. Trace context is not
propagated between nodes.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property
from typing import TypeVar, cast

from opentelemetry.trace import Span, SpanKind, Status, StatusCode, Tracer, get_current_span, set_span_in_context

from sharding.api.consistency import LINEARIZABLE, Consistency, Finality
from sharding.api.node import NodeApi
from sharding.api.partitions import (
    NOTHING_RESOLVED,
    AppendResult,
    CheckedBatch,
    ForwardingApi,
    PartitionApi,
    PartitionsApi,
    ResolvedTopics,
    TxnMembership,
)
from sharding.api.streams import AggregateResult, EventsResult, StreamApi, StreamsApi, StreamSnapshot
from sharding.api.topics import Topic
from store.model.events import TimeRange
from store.model.queries import AggregateQuery, EventsQuery, Filter

SPAN_NAME_BY_ACKS = {-1: "commit", 0: "admit", 1: "write"}
T = TypeVar("T")


def trace_node(node: NodeApi, tracer: Tracer, request: Span | None = None) -> NodeApi:
    """Return a tracing proxy for a node. Append spans are children of `request`, or else of the current span."""
    return cast("NodeApi", _TracedNode(node, tracer, request))


def record_error(span: Span, error: BaseException) -> None:
    span.set_attribute("error.type", type(error).__name__)
    span.set_status(Status(StatusCode.ERROR, str(error)))


class _TracedNode:
    def __init__(self, node: NodeApi, tracer: Tracer, request: Span | None) -> None:
        self._node = node
        self._tracer = tracer
        self._request = request

    def __getattr__(self, name: str) -> object:
        return getattr(self._node, name)

    @cached_property
    def partitions(self) -> "_TracedPartitions":
        return _TracedPartitions(self._node.partitions, self._tracer, self._request)

    @cached_property
    def streams(self) -> "_TracedStreams":
        return _TracedStreams(self._node.streams, self._tracer)

    @cached_property
    def forwarding(self) -> "_TracedForwarding":
        return _TracedForwarding(self._node.forwarding, self._tracer)


class _TracedPartitions:
    def __init__(self, partitions: PartitionsApi, tracer: Tracer, request: Span | None) -> None:
        self._partitions = partitions
        self._tracer = tracer
        self._request = request

    def __getattr__(self, name: str) -> object:
        return getattr(self._partitions, name)

    def get_resolved(self) -> ResolvedTopics:
        """Keep a recorded request off the short paths, which have no spans."""
        return NOTHING_RESOLVED

    def get(self, topic: Topic, index: int) -> PartitionApi:
        partition = self._partitions.get(topic, index)
        request = self._request or get_current_span()
        if not request.is_recording():
            return partition
        return cast("PartitionApi", _TracedPartition(partition, self._tracer, request))


class _TracedStreams:
    def __init__(self, streams: StreamsApi, tracer: Tracer) -> None:
        self._streams = streams
        self._tracer = tracer

    def __getattr__(self, name: str) -> object:
        return getattr(self._streams, name)

    def get(self, name: str) -> StreamApi:
        return cast("StreamApi", _TracedStream(self._streams.get(name), self._tracer))


class _TracedForwarding:
    def __init__(self, forwarding: ForwardingApi, tracer: Tracer) -> None:
        self._forwarding = forwarding
        self._tracer = tracer

    async def append(self, topic: Topic, index: int, batch: memoryview) -> AppendResult:
        attributes = {"messaging.destination.name": topic.name, "messaging.destination.partition.id": str(index)}
        with self._tracer.start_as_current_span("append on the leader", kind=SpanKind.CLIENT, attributes=attributes):
            return await self._forwarding.append(topic, index, batch)


class _TracedPartition:
    def __init__(self, partition: PartitionApi, tracer: Tracer, request: Span) -> None:
        self._partition = partition
        self._tracer = tracer
        self._request = request

    def __getattr__(self, name: str) -> object:
        return getattr(self._partition, name)

    def append(
        self,
        batch: CheckedBatch,
        *,
        acks: int,
        now_ms: int,
        on_done: Callable[[AppendResult | Exception], None],
        client_id: str | None = None,
        membership: TxnMembership | None = None,
    ) -> None:
        span = self._tracer.start_span(
            SPAN_NAME_BY_ACKS[acks],
            set_span_in_context(self._request),
            attributes={
                "messaging.destination.name": self._partition.topic.name,
                "messaging.destination.partition.id": str(self._partition.index),
                "messaging.batch.message_count": batch.header.record_count,
                "messaging.message.body.size": len(batch.content),
            },
        )

        def done(outcome: AppendResult | Exception) -> None:
            if isinstance(outcome, AppendResult):
                span.set_attribute("messaging.kafka.offset", outcome.base_offset)
            else:
                record_error(span, outcome)
            span.end()
            on_done(outcome)

        try:
            self._partition.append(
                batch, acks=acks, now_ms=now_ms, on_done=done, client_id=client_id, membership=membership
            )
        except Exception as error:
            record_error(span, error)
            span.end()
            raise


class _TracedStream:
    def __init__(self, stream: StreamApi, tracer: Tracer) -> None:
        self._stream = stream
        self._tracer = tracer

    def __getattr__(self, name: str) -> object:
        return getattr(self._stream, name)

    async def events(
        self, query: EventsQuery, *, after: str | None = None, consistency: Consistency = LINEARIZABLE
    ) -> EventsResult:
        return await self._trace_query("events", self._stream.events(query, after=after, consistency=consistency))

    async def aggregate(
        self, query: AggregateQuery, *, after: str | None = None, consistency: Consistency = LINEARIZABLE
    ) -> AggregateResult:
        return await self._trace_query("aggregate", self._stream.aggregate(query, after=after, consistency=consistency))

    async def take_snapshot(
        self,
        span: TimeRange,
        *,
        consistency: Consistency = LINEARIZABLE,
        finality: Finality = Finality.NEVER,
        after: str | None = None,
        conditions: Sequence[Filter] = (),
    ) -> StreamSnapshot:
        snapshot = self._stream.take_snapshot(
            span, consistency=consistency, finality=finality, after=after, conditions=conditions
        )
        return await self._trace_query("reading", snapshot)

    async def _trace_query(self, operation: str, query: Awaitable[T]) -> T:
        name = self._stream.topic.name
        attributes = {"db.system.name": "timesplit", "db.operation.name": operation, "db.collection.name": name}
        with self._tracer.start_as_current_span(f"{operation} {name}", attributes=attributes):
            return await query
