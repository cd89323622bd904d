"""A read point as a `Source`, for the SQL and pattern threads that run their own queries on a snapshot.

Those threads block while the event loop makes the calls. They are not the query threads that serve parts and merge
results, so two nodes that query each other cannot wait for each other's threads.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

from store.model.events import TimeRange
from store.model.queries import AggregateQuery, EventsQuery
from store.model.time_agreement import Agreement
from store.query.planner import intersect
from store.query.remote_source import RemoteSource

from ..runtime.loop_bridge import LoopBridge
from .messages import Extent, LocateTimes
from .topic_read import TopicRead

if TYPE_CHECKING:
    import pyarrow as pa


class BlockingSource(RemoteSource):
    """The events of a `TopicRead`. Its methods must not be called on the event loop, except in non-blocking mode."""

    def __init__(self, read: TopicRead, extent: Extent, bridge: LoopBridge) -> None:
        super().__init__(extent.count, extent.span)
        self.missing_schemas = read.missing_schemas
        self._read = read
        self._bridge = bridge

    def read_events(self, query: EventsQuery) -> Iterator[pa.RecordBatch]:
        reader = self._read.read_events(query)
        while (batch := self._bridge.run(reader.read)) is not None:
            yield batch

    def aggregate(self, query: AggregateQuery, group_bytes_max: int | None) -> pa.Table:
        return self._bridge.run(partial(self._read.aggregate, query, group_bytes_max))

    def locate_times(self, name: str, values: TimeRange, span: TimeRange) -> tuple[Agreement, TimeRange]:
        return self._bridge.run(partial(self._read.locate_times, LocateTimes(name, values, span)))

    def estimate(self, span: TimeRange) -> int:
        if intersect(span, self.span).is_empty:
            return 0
        return self._bridge.run(partial(self._read.count_events, span)).count
