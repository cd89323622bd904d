"""The base class of a source whose events are on other nodes, which execute whole queries on them.

Such a source is the only one of its `ScanPlan`. `EventsStream` and `aggregate_table` pass their queries to it, so that
only results cross the network. The methods of `Source` are built on the same calls, and all of them block.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, cast

import numpy as np

from ..encoding.arrow_buffers import to_numpy
from ..errors import InvalidQueryError
from ..model import summaries
from ..model.blocks import BLOCK_EVENTS, Block, Int32Array, Int64Array
from ..model.events import ALL_TIME, Record, TimeRange
from ..model.queries import AggregateQuery, AnyOf, Condition, EventsQuery
from ..model.time_agreement import Agreement
from ..runs.format import RECORD_COLUMNS
from ..runs.predicate_pushdown import EVENT_KEY_COLUMNS
from .column_arrays import to_column

if TYPE_CHECKING:
    import pyarrow as pa


class RemoteSource(ABC):
    """All events of a topic at one read point."""

    def __init__(self, count: int, span: TimeRange) -> None:
        self.is_historic: Final = False
        self.count: Final = count
        self.span: Final = span
        self.missing_schemas: Collection[int | str] = ()
        """The writer schemas that the reads so far have lacked."""

    @abstractmethod
    def read_events(self, query: EventsQuery) -> Iterator[pa.RecordBatch]:
        """Yield the non-empty result batches of a query. They include the columns of the event key."""

    @abstractmethod
    def aggregate(self, query: AggregateQuery, group_bytes_max: int | None) -> pa.Table: ...

    @abstractmethod
    def estimate(self, span: TimeRange) -> int:
        """Estimate the number of events in a time range. The result is 0 only if there are none."""

    def locate_times(self, name: str, values: TimeRange, span: TimeRange) -> tuple[Agreement, TimeRange]:
        """See `time_attributes.locate_times`. This result is valid for any events."""
        del name, values
        return Agreement.NONE, span

    def blocks(self, span: TimeRange, attributes: Sequence[str]) -> Iterator[Block]:
        for batch in self.read_events(EventsQuery(span=span, columns=attributes)):
            for start in range(0, len(batch), BLOCK_EVENTS):
                rows = batch.slice(start, BLOCK_EVENTS)
                timestamps, partitions, offsets = read_event_keys(rows)
                yield Block(timestamps, partitions, offsets, {name: to_column(rows[name]) for name in attributes})

    def summary(self, span: TimeRange, attributes: Sequence[str]) -> summaries.Summary:
        found = (summaries.summarize_block(block, attributes) for block in self.blocks(span, attributes))
        return summaries.merge_all(found, attributes)

    def read_at(
        self, partitions: Int32Array, offsets: Int64Array, names: Sequence[str], span: TimeRange = ALL_TIME
    ) -> Iterator[pa.RecordBatch]:
        """Yield columns of the events at these places. A `span` that contains them shortens the search."""
        alternatives = [
            [Condition("_partition", "=", one), Condition("_offset", "in", tuple(offsets[partitions == one].tolist()))]
            for one in np.unique(partitions).tolist()
        ]
        return self.read_events(EventsQuery(span=span, columns=names, conditions=[AnyOf(alternatives)]))

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        found: dict[tuple[int, int], Record] = {}
        for batch in self.read_at(partitions, offsets, RECORD_COLUMNS):
            times, own_partitions, own_offsets = read_event_keys(batch)
            records = zip(own_partitions.tolist(), to_records(own_offsets, times, batch), strict=True)
            found |= {(partition, one.offset): one for partition, one in records}
        wanted: list[tuple[int, int]] = [*zip(partitions.tolist(), offsets.tolist(), strict=True)]
        if missing := [one for one in wanted if one not in found]:
            raise InvalidQueryError(
                f"Offset {missing[0][1]} of partition {missing[0][0]} was removed during the query. Run it again."
            )
        return [found[one] for one in wanted]


def add_columns(query: EventsQuery, names: Sequence[str]) -> EventsQuery:
    """Return a query whose result also has these columns."""
    return query if query.columns is None else replace(query, columns=[*dict.fromkeys([*query.columns, *names])])


def read_event_keys(batch: pa.RecordBatch) -> tuple[Int64Array, Int32Array, Int64Array]:
    """Return the timestamps, partitions and offsets of result rows, without copying them."""
    timestamps, partitions, offsets = (batch[name] for name in EVENT_KEY_COLUMNS)
    return to_numpy(timestamps), to_numpy(partitions), to_numpy(offsets)


def to_records(offsets: Int64Array, times: Int64Array, payload: pa.RecordBatch | pa.Table) -> list[Record]:
    keys, values, headers = (cast("list[Any]", payload[name].to_pylist()) for name in RECORD_COLUMNS)
    pairs = [[(one["key"], one["value"]) for one in own or ()] for own in headers]
    return [*map(Record, offsets.tolist(), times.tolist(), keys, values, pairs)]
