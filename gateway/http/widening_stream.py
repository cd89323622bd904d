"""Runs the event and aggregate queries of HTTP again once their warnings have widened a guessed attribute."""

from collections.abc import AsyncGenerator
from functools import partial
from typing import Protocol, cast

from query.checks.widening import AttributeWidener
from sharding.api.consistency import Consistency
from sharding.api.streams import AggregateResult, EventsResult, WatermarkDescription
from store.model.queries import AggregateQuery, EventsQuery


class QueriedStream(Protocol):
    """The part of `StreamApi` that queries and followers use."""

    async def events(
        self, query: EventsQuery, *, after: str | None = None, consistency: Consistency
    ) -> EventsResult: ...

    async def aggregate(
        self, query: AggregateQuery, *, after: str | None = None, consistency: Consistency
    ) -> AggregateResult: ...

    async def wait_for_records(self, as_of: str, wait_s: float) -> bool: ...

    async def wait_for_tick(self, number: int, wait_s: float) -> bool: ...

    async def describe_watermark(self) -> WatermarkDescription: ...


class WideningStream:
    """Implements `QueriedStream`."""

    def __init__(self, stream: QueriedStream, widener: AttributeWidener) -> None:
        self._stream = stream
        self._widener = widener

    async def events(self, query: EventsQuery, *, after: str | None = None, consistency: Consistency) -> EventsResult:
        begin = partial(self._stream.events, query, after=after, consistency=consistency)
        return await self._widener.run(begin, _close_events)

    async def aggregate(
        self, query: AggregateQuery, *, after: str | None = None, consistency: Consistency
    ) -> AggregateResult:
        begin = partial(self._stream.aggregate, query, after=after, consistency=consistency)
        return await self._widener.run(begin)

    async def wait_for_records(self, as_of: str, wait_s: float) -> bool:
        return await self._stream.wait_for_records(as_of, wait_s)

    async def wait_for_tick(self, number: int, wait_s: float) -> bool:
        return await self._stream.wait_for_tick(number, wait_s)

    async def describe_watermark(self) -> WatermarkDescription:
        return await self._stream.describe_watermark()


async def _close_events(result: EventsResult) -> None:
    if isinstance(result.batches, AsyncGenerator):
        await cast("AsyncGenerator[object]", result.batches).aclose()
