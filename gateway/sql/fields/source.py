"""A snapshot of a topic with undeclared fields as further attributes.

The records come from ordinary event queries, so fields see exactly the snapshot's events, wherever those are stored.
Other nodes get only queries for `_value` and `_headers`.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from store.errors import InvalidQueryError
from store.model.events import TimeRange
from store.model.fields import Field
from store.model.queries import AggregateQuery, EventsQuery, iter_conditions
from store.query.arrow_results import EventsStream
from store.query.column_arrays import to_arrow_array
from store.query.planner import ScanPlan, count_in, data_span
from store.query.remote_source import RemoteSource
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS

from .decoder import PAYLOAD, FaultCounts, RecordDecoder, add_attributes
from .messages import describe_misfit
from .search import Limit

if TYPE_CHECKING:
    import pyarrow as pa


class MisfitError(InvalidQueryError):
    """A value does not fit the type that its field was given. `can_widen` says that a wider type fits it."""

    def __init__(self, message: str, *, can_widen: bool) -> None:
        super().__init__(message)
        self.can_widen = can_widen


class FieldSource(RemoteSource):
    """The events of a snapshot in a time range, with `fields` decoded from their values.

    It rejects a query that aggregates, or that filters by a field, so DuckDB computes that from the events.
    """

    def __init__(self, scan: ScanPlan, span: TimeRange, decoder: RecordDecoder, fields: Mapping[str, Field]) -> None:
        sources = scan.sources_in(span)
        super().__init__(sum(one.count for one in sources), data_span(sources))
        self.inner: Final = scan
        self.fields: Final = fields
        self.decoded_count = 0
        self._decoder = decoder
        self._span = span

    def make_plan(self) -> ScanPlan:
        return replace(self.inner, sources=[self], schema=add_attributes(self.inner.schema, self.fields))

    def read_events(self, query: EventsQuery) -> Iterator[pa.RecordBatch]:
        assert query.columns is not None, "SQL names its columns."
        self._check_declared([*query.newest_by, *(one.attribute for one in iter_conditions(query.conditions))])
        fields = {name: self.fields[name] for name in query.columns if name in self.fields}
        stored = [name for name in query.columns if name not in fields]
        columns = [*EVENT_KEY_COLUMNS, *stored, *(PAYLOAD if fields else ())]
        counts: FaultCounts = {}
        for batch in EventsStream(self.inner, replace(query, columns=columns)):
            yield self._add_fields(batch, fields, counts) if fields else batch

    def check_types(self, limit: Limit) -> None:
        """Decode the oldest events up to a limit. Raises: MisfitError."""
        query = EventsQuery(span=self._span, columns=[*self.fields], limit_count=limit.event_count)
        deque(limit.cut(self.read_events(query)), maxlen=0)

    def aggregate(self, query: AggregateQuery, group_bytes_max: int | None) -> pa.Table:
        del query, group_bytes_max
        raise InvalidQueryError(f"{next(iter(self.fields))} is not an attribute")

    def estimate(self, span: TimeRange) -> int:
        return count_in(self.inner.sources, span)

    def _check_declared(self, names: Sequence[str]) -> None:
        if (name := next((one for one in names if one in self.fields), None)) is not None:
            raise InvalidQueryError(f"{name} is not an attribute")

    def _add_fields(self, batch: pa.RecordBatch, fields: Mapping[str, Field], counts: FaultCounts) -> pa.RecordBatch:
        import pyarrow as pa

        decoded, misfits = self._decoder.read(batch, fields)
        for misfit in misfits:
            message = describe_misfit(self._decoder, fields[misfit.name], misfit)
            raise MisfitError(message, can_widen=misfit.wider is not None)
        self._decoder.count_faults(batch, decoded, counts)
        self.decoded_count += len(batch)
        arrays = [*batch.columns, *map(to_arrow_array, decoded.columns.values())]
        return pa.RecordBatch.from_arrays(arrays, names=[*batch.schema.names, *decoded.columns])
