"""The queries `events`, `latest` and `aggregate`, for HTTP, its followers and the embedded database.

The store computes them. This module adds the warnings of `checks/`, and repeats a query whose warnings have widened a
guessed attribute.
"""

from collections.abc import AsyncGenerator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, cast

from sharding.api.consistency import Consistency, Finality
from sharding.api.node import NodeApi
from sharding.api.streams import (
    AggregateResult,
    EventsResult,
    ResultMetadata,
    StreamApi,
    StreamSnapshot,
    WatermarkDescription,
)
from sharding.services.stream_access import open_stream
from sharding.streams.stream import list_named_columns
from store.inspection.time_inspector import omit_mistimed
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import RECORD_COLUMNS, AggregateQuery, Complete, EventsQuery, Fill, Function, Order

from .checks.checklist import run_checks
from .checks.reads import DeferredSnapshot, ReadDescription, list_deciding_columns
from .checks.view_spans import narrow_view_span
from .checks.widening import run_with_widening

_ORDERED_FUNCTIONS: Final = frozenset((Function.FIRST, Function.LAST, Function.OHLC))


class EventQueryService:
    """Opens topics for queries."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node

    async def open(self, topic: str) -> "CheckedStream":
        """Raises: the errors of `open_stream`."""
        return CheckedStream(self._node, topic, await open_stream(self._node, topic))


@dataclass(slots=True)
class CheckedStream:
    """The part of `StreamApi` that queries and followers use, for one request."""

    node: NodeApi
    topic: str
    stream: StreamApi
    followed_span: TimeRange | None = None
    """The time range that a follower of events has asked for. Its later queries read new events of any time."""

    async def events(self, query: EventsQuery, *, after: str | None = None, consistency: Consistency) -> EventsResult:
        query = replace(query, span=self._narrow_span(query))

        async def begin_and_check() -> EventsResult:
            result = await self.stream.events(query, after=after, consistency=consistency)
            try:
                meta = await self._check(query, result.meta, after, consistency)
            except BaseException:
                await _close_events(result)
                raise
            return result if meta is result.meta else replace(result, meta=meta)

        return await run_with_widening(self.node, begin_and_check, _close_events)

    async def aggregate(
        self, query: AggregateQuery, *, after: str | None = None, consistency: Consistency
    ) -> AggregateResult:
        if query.fill is Fill.NONE:  # Otherwise the range decides which windows the result has.
            query = replace(query, span=self._narrow_span(query))

        async def compute_and_check() -> AggregateResult:
            result = await self.stream.aggregate(query, after=after, consistency=consistency)
            meta = await self._check(query, result.meta, after, consistency)
            return result if meta is result.meta else replace(result, meta=meta)

        return await run_with_widening(self.node, compute_and_check)

    async def wait_for_records(self, as_of: str, wait_s: float) -> bool:
        return await self.stream.wait_for_records(as_of, wait_s)

    async def wait_for_tick(self, number: int, wait_s: float) -> bool:
        return await self.stream.wait_for_tick(number, wait_s)

    async def describe_watermark(self) -> WatermarkDescription:
        return await self.stream.describe_watermark()

    def _narrow_span(self, query: AggregateQuery | EventsQuery) -> TimeRange:
        return narrow_view_span(self.node, self.topic, query.span, query.conditions)

    async def _check(
        self, query: AggregateQuery | EventsQuery, meta: ResultMetadata, after: str | None, consistency: Consistency
    ) -> ResultMetadata:
        """Return the metadata of a result with the warnings of all checks."""

        async def take_snapshot() -> StreamSnapshot:
            # The token of the result would select the same events, but may need a quorum that the query did not.
            return await self.stream.take_snapshot(
                query.span, consistency=consistency, finality=Finality.NO_ATTRIBUTES, after=after
            )

        snapshot = DeferredSnapshot(take_snapshot, meta.warnings)
        read = ReadDescription(
            topic=self.topic,
            snapshot=snapshot,
            snapshot_span=query.span,
            span=query.span if self.followed_span is None else self.followed_span,
            conditions=query.conditions,
            columns=list_named_columns(query),
            list_deciding_columns=partial(list_deciding_columns, query),
        )
        try:
            warnings = await run_checks(self.node, read)
        finally:
            snapshot.release()
        if warnings and not _depends_on_event_time(query, read.span):
            warnings = omit_mistimed(warnings)
        return replace(meta, warnings=warnings) if warnings else meta


def _depends_on_event_time(query: AggregateQuery | EventsQuery, span: TimeRange) -> bool:
    """Return whether wrong timestamps would make a result wrong. The mere order of raw records does not count."""
    columns = list_named_columns(query)
    if columns is None or "_ts" in columns:
        return True
    is_limited_by_time = span != ALL_TIME or query.complete is Complete.WATERMARK
    if is_limited_by_time:
        return True
    if isinstance(query, AggregateQuery):
        has_windows = query.every_ms is not None or query.every_months is not None
        return has_windows or any(measure.function in _ORDERED_FUNCTIONS for measure in query.measures)
    is_sorted_by_time = query.order is not Order.ARRIVAL
    return bool(query.newest_by) or (is_sorted_by_time and not RECORD_COLUMNS.issuperset(columns))


async def _close_events(result: EventsResult) -> None:
    if isinstance(result.batches, AsyncGenerator):
        await cast("AsyncGenerator[object]", result.batches).aclose()
