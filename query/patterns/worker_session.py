"""Execution of one history query inside the worker: takes events as Arrow batches and returns rows as Arrow."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, cast

import pyarrow as pa

from cep.engine.ordered_merge import OrderedMerge
from cep.errors import BufferFullError, FunctionError
from cep.model.events import Batch, Event, Value
from cep.model.group_keys import Group, get_groups
from store.errors import InvalidQueryError, QueryTooLargeError
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS, KEY

from .evaluator import make_prev_name
from .planner import plan_query
from .query_specs import CepQuery
from .result_schema import make_result_schema

BATCH_EVENTS: Final = 8_192
BATCH_ROWS: Final = 1_024


class QuerySession:
    """Runs the operator of one query. Result rows with an event time up to `settled_ms` are final."""

    def __init__(self, query: CepQuery, settled_ms: int) -> None:
        self._plan = plan_query(query)
        self._operator = self._plan.make_operator()
        self._by = query.by
        self._settled_ms = settled_ms
        self._merge = OrderedMerge(range(len(query.topics)))
        self._previous = defaultdict[Group, list[tuple[Value, ...]]](list)
        self._open_streams = len(query.topics)
        self.schema = make_result_schema(self._plan)

    @property
    def has_pending(self) -> bool:
        """Whether events that were already received may still contribute to a result row."""
        return self._operator.replay_from_ms is not None or self._merge.waiting_count > 0

    @property
    def is_finished(self) -> bool:
        """Whether the last events of every topic have been received."""
        return not self._open_streams

    def feed(
        self, stream: int, events: Sequence[pa.RecordBatch], until_ms: int | None, *, is_last: bool
    ) -> Iterator[pa.RecordBatch]:
        """Process the next events of a topic, which must be in order, and yield the resulting rows.

        `until_ms` promises that no later event of the topic has a timestamp at or below it. Raises: QueryTooLargeError,
        InvalidQueryError.
        """
        self._open_streams -= is_last
        try:
            for one in events:
                self._merge.push(_to_events(stream, one))
            if until_ms is None:
                return
            self._merge.advance_watermark(stream, until_ms)
            if (batch := self._merge.pop()) is None:
                return
            for part in _split_batch(batch):
                rows = self._operator.feed(self._add_previous_values(part)).events
                for first in range(0, len(rows), BATCH_ROWS):
                    yield self._to_record_batch(rows[first : first + BATCH_ROWS])
        except BufferFullError as error:
            raise QueryTooLargeError(str(error)) from error
        except FunctionError as error:  # `cep` wraps the errors of conditions that depend on the match.
            if isinstance(error.__cause__, InvalidQueryError):
                raise InvalidQueryError(str(error.__cause__)) from error
            raise

    def _add_previous_values(self, batch: Batch) -> Batch:
        """Add to each event, in place, the attributes that `prev()` reads from earlier events of its group."""
        if not (wanted := self._plan.previous):
            return batch
        names = list(dict.fromkeys(one.name for one in wanted))
        reads = [(make_prev_name(one), one.offset, names.index(one.name)) for one in wanted]
        offset_max = max(one.offset for one in wanted)
        for event, group in zip(batch.events, get_groups(batch.events, self._by), strict=True):
            history = self._previous[group]
            attributes = cast("dict[str, Value]", event[4])
            for prev_name, offset, index in reads:
                attributes[prev_name] = history[-offset][index] if offset <= len(history) else None
            if len(history) == offset_max:
                del history[0]
            history.append(tuple(map(attributes.get, names)))
        return batch

    def _to_record_batch(self, rows: Sequence[Event]) -> pa.RecordBatch:
        values = [self._plan.compute_values(row[4]) for row in rows]
        columns: list[pa.Array[Any]] = [pa.array([row[6] for row in rows], pa.string())]
        columns += [_make_array(name, values, self.schema.field(name).type) for name in self._plan.columns]
        columns.append(pa.array([row[0] > self._settled_ms or None for row in rows], pa.bool_()))
        return pa.RecordBatch.from_arrays(columns, schema=self.schema)


def _split_batch(batch: Batch) -> Iterator[Batch]:
    """Split a batch into parts of about `BATCH_EVENTS` events.

    Events with the same timestamp stay together, because operators may rely on that.
    """
    events, first = batch.events, 0
    while first + BATCH_EVENTS < len(events):
        last_ms = events[first + BATCH_EVENTS - 1][0]
        end = bisect_left(events, (last_ms + 1,), first)
        yield Batch(events[first:end], last_ms)
        first = end
    yield Batch(events[first:], batch.watermark_ms)


def _make_array(name: str, rows: Sequence[Mapping[str, object]], kind: pa.DataType) -> "pa.Array[Any]":
    try:
        return pa.array([row[name] for row in rows], kind)
    except (OverflowError, pa.ArrowInvalid) as error:
        raise QueryTooLargeError(
            f"The column {name} overflows: a value does not fit its type, {kind}. Compute it as a measure with"
            " CAST(value AS DOUBLE) in place of an operand."
        ) from error


def _to_events(stream: int, batch: pa.RecordBatch) -> list[Event]:
    """Convert an Arrow batch to `cep` events, whose attributes include their position in the total order."""
    if not len(batch):
        return []
    names = batch.schema.names
    columns = [
        _decode_keys(column) if name == KEY else column.to_pylist()
        for name, column in zip(names, batch.columns, strict=True)
    ]
    times, partitions, offsets = (cast("list[int]", columns[names.index(name)]) for name in EVENT_KEY_COLUMNS)
    names, columns = [*names, "_stream"], [*columns, [stream] * len(batch)]
    rows = zip(times, partitions, offsets, zip(*columns, strict=True), strict=True)
    return [
        Event(at, stream, partition, offset, dict(zip(names, row, strict=True))) for at, partition, offset, row in rows
    ]


def _decode_keys(keys: "pa.Array[Any]") -> list[str | None]:
    """Decode record keys as UTF-8. Invalid bytes are escaped instead of replaced, so that they stay distinct."""
    return [None if key is None else key.decode(errors="backslashreplace") for key in keys.to_pylist()]  # pyright: ignore[reportAttributeAccessIssue] - the stubs assume structs
