"""The description of a read, which is all that a check knows about its reader."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Protocol

import msgspec

from sharding.api.streams import StreamSnapshot
from store.inspection.topic_warnings import TopicWarning
from store.model.events import TimeRange
from store.model.queries import AggregateQuery, EventsQuery, Filter, iter_conditions


class ColumnInspector(Protocol):
    """Finds faults in the columns of one topic. It may be called in a thread."""

    def list_warnings(
        self, columns: Iterable[str], span: TimeRange, conditions: Sequence[Filter]
    ) -> list[TopicWarning]:
        """Return the warnings for a query that depends on these stored columns, in the rows that it admits."""
        ...


FindInspector = Callable[[str], ColumnInspector | None]
"""Returns the inspector for a topic's name, or None if that topic has no faults to find."""


class DeferredSnapshot:
    """Stands in for the snapshot of a query that the store has already run, possibly on another node.

    A snapshot is taken only if a check asks for it, so it may also have events that arrived after the query.
    """

    def __init__(self, take: Callable[[], Awaitable[StreamSnapshot]], warnings: Sequence[TopicWarning]) -> None:
        """`warnings` are those that the store has returned with the result."""
        self._take = take
        self._warnings = warnings
        self._snapshot: StreamSnapshot | None = None

    async def find_warnings(self, _columns: Collection[str] | None) -> Sequence[TopicWarning]:
        return self._warnings

    async def open(self) -> StreamSnapshot:
        if self._snapshot is None:
            self._snapshot = await self._take()
        return self._snapshot

    def release(self) -> None:
        if self._snapshot is not None:
            self._snapshot.release()


class ReadDescription(msgspec.Struct, frozen=True, kw_only=True):
    """What one query reads of one topic. The reader releases the snapshot.

    A column is *deciding* if the query filters, joins, groups or aggregates by it. A null in such a column changes the
    result without being visible in it.
    """

    topic: str
    snapshot: StreamSnapshot | DeferredSnapshot
    snapshot_span: TimeRange
    """The time range of the events that are read. For `__latest` and a follower, it is wider than `span`."""
    span: TimeRange
    """The time range that the query asks for."""
    conditions: Sequence[Filter] = ()
    columns: Collection[str] | None
    """The columns that the query uses in any way, or None if it may use all."""
    list_deciding_columns: Callable[[], Iterable[str]] = tuple
    trace_deciding_columns: Callable[[FindInspector], Awaitable[list[TopicWarning]]] | None = None
    """Takes the place of that list in a statement, where each reference to a table has its own range and conditions."""
    reads_latest: bool = False
    """Whether the query reads `__latest`, the last record of each key."""
    reads_history: bool = True
    """False if it reads only `__latest`."""
    is_step: bool = False
    """Whether it is a step of a materialized view, instead of a client's query."""

    async def open_snapshot(self) -> StreamSnapshot:
        """Return the snapshot. That can cost a read barrier, so first find out whether the check concerns the topic."""
        if isinstance(self.snapshot, DeferredSnapshot):
            return await self.snapshot.open()
        return self.snapshot

    async def inspect_deciding_columns(self, find_inspector: FindInspector) -> list[TopicWarning]:
        inspector = find_inspector(self.topic)
        if inspector is None:
            return []
        if self.trace_deciding_columns is None:
            return inspector.list_warnings(self.list_deciding_columns(), self.span, self.conditions)
        # A statement is traced with all of its topics, because `coalesce` can repair one's column with another's.
        warnings = await self.trace_deciding_columns(find_inspector)
        return [warning for warning in warnings if warning.topic == self.topic]


def list_deciding_columns(query: AggregateQuery | EventsQuery) -> list[str]:
    """Return the deciding columns of a query that the store computes."""
    columns = [condition.attribute for condition in iter_conditions(query.conditions)]
    if isinstance(query, EventsQuery):
        return [*columns, *query.newest_by]
    measured = [measure.attribute for measure in query.measures if measure.attribute is not None]
    return [*columns, *query.by, *measured]
