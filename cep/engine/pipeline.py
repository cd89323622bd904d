"""The I/O-free core of an app: it merges the inputs, runs the operator graph and returns the final rows."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from ..model.events import NEVER_MS, Batch, Event, LateRow, Row, sort_by_due_time
from ..operators.late_updates import RevisedWindows
from ..operators.operator import Operator
from .attribute_usage import find_key_streams
from .graph import Graph, StreamNode, is_source_stream, list_table_joins
from .ordered_merge import OrderedMerge
from .readers import ReadResult
from .semantics import Semantics


class Pipeline:
    """An ordered merge and the operator graph behind it. Rows at or before `emitted_ms` are not emitted again."""

    def __init__(  # noqa: PLR0913 - all but two are keyword-only
        self,
        inputs: Sequence[int],
        outputs: Sequence[StreamNode],
        *,
        complete_ms: Sequence[int],
        emitted_ms: int,
        begins_ms: Sequence[int] = (),
        restored: Mapping[str, Iterable[tuple[str, bytes]]] | None = None,
        since_ms: int = NEVER_MS,
        ranges_ms: Sequence[tuple[int, int]] | None = None,
        inspect: Callable[[Callable[[StreamNode], Batch]], None] | None = None,
        semantics: Semantics | None = None,
    ) -> None:
        """Create a pipeline, or resume one from its committed progress.

        To resume, pass the `begins_ms` that the previous pipeline had at `emitted_ms`, and as `restored` the entries
        that its `changes()` returned. Events and rows before `since_ms` are not emitted, even if they are late.
        `inspect` is called after each step with a function that returns a node's output. Without `semantics`, the
        operators know no types, as in an app of an earlier release.
        `ranges_ms` has each output's own `since_ms` and `emitted_ms`, which differ after an app has changed.
        """
        self.since_ms = since_ms
        users = [one for one in outputs if one.includes_late] + [one.inputs[1] for one in list_table_joins(outputs)]
        # Only the inputs whose late events can take effect keep them in memory until they are due.
        self.deferring = {n for one in users if is_source_stream(one) for n in find_key_streams(one, len(inputs))}
        self._merge = OrderedMerge(inputs)
        self._outputs = outputs
        self._inspect = inspect
        self._semantics = semantics
        self._emitted_ms = emitted_ms
        for stream, watermark_ms in zip(inputs, complete_ms, strict=True):
            self._merge.advance_watermark(stream, watermark_ms)
        self._merge.pop()
        make_operator = None if semantics is None else semantics.make_operator
        self._graph = Graph(
            outputs, begins_ms, watermark_ms=self._merge.watermark_ms, restored=restored, make_operator=make_operator
        )
        self._firsts_ms = [
            # A replay lacks the events of windows that can no longer be revised, so it would revise them wrongly.
            max(since, emitted - operator.within_ms) if isinstance(operator, RevisedWindows) else emitted + 1
            for operator, (since, emitted) in zip(
                self.operators, ranges_ms or [(since_ms, emitted_ms)] * len(outputs), strict=True
            )
        ]

    @property
    def watermark_ms(self) -> int:
        return self._merge.watermark_ms

    @property
    def complete_ms(self) -> list[int]:
        """The watermark of each input."""
        return self._merge.complete_ms

    @property
    def late_count(self) -> int:
        return self._merge.late_count

    @property
    def waiting_count(self) -> int:
        return self._merge.waiting_count

    @property
    def slowest(self) -> int:
        """The input with the lowest watermark, which holds back the merged watermark."""
        return self._merge.slowest

    @property
    def operators(self) -> list[Operator | None]:
        """The operator of each output stream, or None for an output that is the merged stream itself."""
        return [self._graph.get_operator(node) for node in self._outputs]

    def feed(self, stream: int, arrived: ReadResult) -> None:
        self._merge.push(arrived.events)
        self._merge.push_late(arrived.late)
        if stream in self.deferring:
            self._merge.push_deferred(arrived.deferred)
        self._merge.advance_watermark(stream, arrived.watermark_ms)

    def step(self) -> tuple[Batch | None, list[list[Row]]]:
        """Process the events that became final, and return their batch and the new rows of each output stream.

        Events and rows that were emitted before a restart are left out. The batch is None if nothing changed.
        """
        batch = self._merge.pop()
        if batch is None:
            return None, [[] for _ in self._outputs]
        before_ms, since_ms = self._emitted_ms, self.since_ms
        results = self._graph.feed(batch)
        if self._inspect is not None:
            self._inspect(partial(self._graph.get_last_batch, batch=batch))
        if self._semantics is not None:
            self._semantics.inspect(partial(self._graph.get_last_batch, batch=batch))
        rows = [
            _list_due_rows(node.name, one.since(first_ms), since_ms)
            if node.includes_late
            else [
                _to_row(node.name, event)
                for event in (
                    _drop_through(one.events, first_ms - 1) if node.is_final else _drop_before(one.late, first_ms)
                )
            ]
            for node, one, first_ms in zip(self._outputs, results, self._firsts_ms, strict=True)
        ]
        self._emitted_ms = max(before_ms, batch.watermark_ms)
        if (batch.events and batch.events[0][0] <= before_ms) or (batch.late and batch.late[0][0] < since_ms):
            batch = Batch(_drop_through(batch.events, before_ms), self._emitted_ms, _drop_before(batch.late, since_ms))
        return batch, rows

    @property
    def emitted_ms(self) -> int:
        return self._emitted_ms

    def changes(self) -> dict[str, dict[str, bytes | None]]:
        """Return the new changelog entries of the stateful operators. See `Graph.changes`."""
        return self._graph.changes()

    @property
    def replay_from_ms(self) -> int:
        """The time from which the merged events must be replayed after a restart."""
        return self._graph.replay_from_ms

    @property
    def begins_ms(self) -> list[int]:
        """For each operator, the time from which its input must be replayed after a restart."""
        return self._graph.begins_ms


def _drop_through(events: Sequence[Event], ms: int) -> Sequence[Event]:
    if not events or events[0][0] > ms:
        return events
    return events[bisect_left(events, (ms + 1,)) :]


def _drop_before(late: Sequence[Event], ms: int) -> Sequence[Event]:
    return late if ms == NEVER_MS else [event for event in late if event[0] >= ms]


def _list_due_rows(name: str, batch: Batch, since_ms: int) -> list[Row]:
    rows: list[Row] = []
    for due_ms, event in sort_by_due_time(batch):
        if due_ms == event[0]:
            rows.append(_to_row(name, event))
        elif event[0] >= since_ms:
            rows.append(row := LateRow(*_to_row(name, event)))
            row.due_ms = due_ms
    return rows


def _to_row(name: str, event: Event) -> Row:
    key = event.key.decode(errors="replace") if isinstance(event.key, bytes) else event.key or ""
    row_id = event.row_id or f"{name}/{event.timestamp_ms}/{event.stream}.{event.partition}.{event.offset}"
    return Row(row_id, key, event.timestamp_ms, event.attributes)
