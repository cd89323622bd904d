"""The operator graph: `StreamNode` describes a stream of the plan, and `Graph` runs the operators.

The graph also computes from which time each operator's input must be replayed after a restart.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

from ..model.events import NEVER_MS, Batch
from ..operators.operator import BoundedLookback, Operator
from ..operators.stateful import StatefulOperator
from ..operators.stateless import StatelessOperator
from ..operators.table_join import TableJoin
from .column_types import ColumnTypes, InputTypes, TypeRule, combine_types
from .resume_points import ResumePoints

if TYPE_CHECKING:
    from .operator_context import OperatorContext

PLACES_MAX: Final = 1_024
"""The number of resume points kept per operator. With fewer, a replay starts earlier."""
STATES_MAX: Final = 64


class StreamDescription(NamedTuple):
    """A stream as written in the app, for messages, `explain` and `attribute_usage`. It is not in the fingerprint.

    `code` is the DSL call, `by` the attributes it was grouped by, and `reads` the attributes it names for each input.
    `type_rule` gives the types of its rows, which are unknown without one.
    If the output events retain the attributes of the input events, `carries` has each input's suffix for their names.
    `adds` are the attributes that the operator sets, and `streams` the merged topics that it keeps, if not all.
    `has_function` means that it passes its input events to a user's function, and `reads_all` that it uses them whole.
    `reads_keys` means that it reads a table's record keys.
    `make_with` replaces the node's `make` if the operator depends on an app's `Semantics`.
    """

    code: str = ""
    by: tuple[str, ...] = ()
    reads: tuple[Sequence[str], ...] = ()
    type_rule: TypeRule | None = None
    carries: tuple[str, ...] = ()
    adds: tuple[str, ...] = ()
    streams: frozenset[int] | None = None
    reads_all: bool = False
    has_function: bool = False
    reads_keys: bool = False
    make_with: Callable[["OperatorContext"], Operator] | None = None

    def with_factory(self, make_with: Callable[["OperatorContext"], Operator]) -> "StreamDescription":
        return self._replace(make_with=make_with)


def prefix_group_by(by: Sequence[str], code: str = "") -> str:
    """Prefix the text of a DSL call with its `group_by(...)` call, if `by` is not empty."""
    return ".".join(filter(None, [f"group_by({', '.join(map(repr, by))})" if by else "", code]))


def format_call(method: str, *arguments: object, **named: object) -> str:
    """Format a method call as Python source, omitting arguments that are None."""
    parts = [repr(one) for one in arguments if one is not None]
    return f"{method}({', '.join(parts + [f'{name}={one!r}' for name, one in named.items() if one is not None])})"


@dataclass(frozen=True, slots=True, eq=False)
class StreamNode:
    """A stream in the plan. `make` creates the operator that computes it from `inputs`; the source has neither.

    `name` appears in row ids and status reports. `settings` has JSON values and `LambdaSetting`s, and is part of the
    plan fingerprint: an app with other settings must not resume from the committed offsets. If `is_final` is false, the
    stream's rows may change, are emitted in `Batch.late`, and cannot feed another operator. `copy` numbers the
    copies of a stream that outputs with different histories need (see `layouts.wire_outputs`).
    `includes_late` marks an output that also emits `Batch.deferred`.
    """

    name: str
    settings: Sequence[object]
    inputs: tuple["StreamNode", ...] = ()
    make: Callable[[], Operator] | None = None
    is_final: bool = True
    written: StreamDescription = field(default_factory=StreamDescription)
    copy: int = 0
    includes_late: bool = False

    @property
    def state_name(self) -> str:
        """The name of the operator's entries in the changelog."""
        return f"{self.name}#{self.copy}" if self.copy else self.name


EVENTS: Final = StreamNode("events", ())
"""The source node: the merged events from which all other streams are derived."""


EMPTY_BATCH: Final = Batch((), NEVER_MS)


class _ReplayPoint(NamedTuple):
    """A resume point: to reproduce an operator's output after `watermark_ms`, replay its input from `from_ms`."""

    watermark_ms: int
    from_ms: int


def _keep_newer(older: _ReplayPoint, newer: _ReplayPoint) -> _ReplayPoint:
    del older
    return newer


@dataclass(slots=True)
class _OperatorRuntime:
    """An operator at runtime. It receives no input before `from_ms`, and `last` is its output in the latest step."""

    operator: Operator
    inputs: Sequence[StreamNode]
    from_ms: int
    resume_points: ResumePoints[_ReplayPoint]
    last: Batch = EMPTY_BATCH

    def feed(self, inputs: Sequence[Batch], watermark_ms: int) -> None:
        self.last = self.operator.feed(*(one.since(self.from_ms) for one in inputs))
        self.resume_points.add(_ReplayPoint(watermark_ms, self.find_state_start_ms(watermark_ms)))

    def find_state_start_ms(self, watermark_ms: int) -> int:
        """Return the time from which the input must be replayed to rebuild the operator's current state.

        This is never before `from_ms`, because replayed input before that time may be wrong.
        """
        needed_ms = self.operator.replay_from_ms
        return max(self.from_ms, watermark_ms + 1 if needed_ms is None else min(needed_ms, watermark_ms + 1))

    def find_replay_start_ms(self, output_ms: int) -> int:
        """Return the time from which the input must be replayed to reproduce all output at or after `output_ms`.

        `output_ms` must not decrease between calls, so the result does not either.
        """
        resume_points = self.resume_points
        while len(resume_points) > 1 and resume_points[1].watermark_ms < output_ms:
            resume_points.pop_first()
        return resume_points[0].from_ms


class _StateSnapshot(NamedTuple):
    """A stateful operator's changes since its previous snapshot.

    After a restore, its input is needed from `from_ms`.
    """

    watermark_ms: int
    from_ms: int
    changes: Mapping[str, bytes | None]


def _merge_snapshots(older: _StateSnapshot, newer: _StateSnapshot) -> _StateSnapshot:
    return newer._replace(changes={**older.changes, **newer.changes})


@dataclass(slots=True)
class _StatefulRuntime(_OperatorRuntime):
    """A stateful operator at runtime. The first of its `snapshots` is in the changelog, and the others are newer.

    Until a snapshot has been stored, the operator needs all of its input again.
    """

    snapshots: ResumePoints[_StateSnapshot] = field(kw_only=True)

    def find_state_start_ms(self, watermark_ms: int) -> int:
        del watermark_ms
        return self.snapshots[0].from_ms

    def find_replay_start_ms(self, output_ms: int) -> int:
        del output_ms
        return self.snapshots[0].from_ms

    def take_snapshot(self, watermark_ms: int) -> None:
        assert isinstance(self.operator, StatefulOperator)
        self.snapshots.add(
            _StateSnapshot(
                watermark_ms, _OperatorRuntime.find_state_start_ms(self, watermark_ms), self.operator.changes()
            )
        )

    def advance_snapshot(self, output_ms: int) -> dict[str, bytes | None]:
        """Advance to the last snapshot before `output_ms`, and return the changes up to it for the changelog."""
        changes: dict[str, bytes | None] = {}
        while len(self.snapshots) > 1 and self.snapshots[1].watermark_ms < output_ms:
            self.snapshots.pop_first()
            changes.update(self.snapshots[0].changes)
        return changes


def list_operators(outputs: Iterable[StreamNode]) -> list[StreamNode]:
    """Return the streams that have an operator, each after its inputs. Committed begins are in this order."""
    found: dict[StreamNode, None] = {}

    def visit(node: StreamNode) -> None:
        if node.make is not None and node not in found:
            for one in node.inputs:
                visit(one)
            found[node] = None

    for output in outputs:
        visit(output)
    return list(found)


def list_table_joins(outputs: Iterable[StreamNode]) -> list[StreamNode]:
    return [node for node in list_operators(outputs) if node.make is not None and isinstance(node.make(), TableJoin)]


def count_operators(outputs: Iterable[StreamNode]) -> int:
    return len(list_operators(outputs))


class Graph:
    """Runs the operators of the output streams and of all streams that they are derived from."""

    def __init__(
        self,
        outputs: Sequence[StreamNode],
        begins_ms: Sequence[int] = (),
        *,
        watermark_ms: int = NEVER_MS,
        restored: Mapping[str, Iterable[tuple[str, bytes]]] | None = None,
        make_operator: Callable[[StreamNode], Operator] | None = None,
    ) -> None:
        """Create the operators. No event at or before `watermark_ms` will be fed to them.

        To resume, pass the previous graph's `begins_ms`, and as `restored` the latest changelog entry of each key that
        its `changes()` returned, by operator name.
        """
        self._restored = restored or {}
        self._make_operator = make_operator
        self._outputs = outputs
        self._watermark_ms = watermark_ms
        self._runtimes: dict[StreamNode, _OperatorRuntime] = {}
        for index, node in enumerate(list_operators(outputs)):
            self._add_operator(node, begins_ms[index] if index < len(begins_ms) else NEVER_MS)

    @property
    def has_states(self) -> bool:
        """Whether any operator has state that needs a changelog because a replay cannot rebuild it."""
        return any(isinstance(runtime, _StatefulRuntime) for runtime in self._runtimes.values())

    def get_operator(self, node: StreamNode) -> Operator | None:
        runtime = self._runtimes.get(node)
        return None if runtime is None else runtime.operator

    def feed(self, batch: Batch) -> list[Batch]:
        """Run all operators on a batch of merged events, and return the resulting batch of each output stream."""
        for runtime in self._runtimes.values():  # The operators are in topological order.
            runtime.feed([self.get_last_batch(node, batch) for node in runtime.inputs], batch.watermark_ms)
        self._watermark_ms = batch.watermark_ms
        return [self.get_last_batch(node, batch) for node in self._outputs]

    def find_input_start_ms(self, output_ms: int) -> int:
        """Return the time from which events must be read to compute all output at or after `output_ms`.

        NEVER_MS means that all events are needed.
        """
        if output_ms == NEVER_MS:
            return output_ms
        needs, events_ms = dict[StreamNode, int](), output_ms
        for node, runtime in reversed(self._runtimes.items()):
            operator, need_ms = runtime.operator, needs.get(node, output_ms)
            lookback_ms = operator.lookback_ms if isinstance(operator, BoundedLookback) else None
            need_ms = NEVER_MS if lookback_ms is None or need_ms == NEVER_MS else need_ms - lookback_ms
            for one in node.inputs:
                needs[one] = min(needs.get(one, need_ms), need_ms)
                if one.make is None:
                    events_ms = min(events_ms, need_ms)
        return events_ms

    def find_output_start_ms(self, events_ms: int) -> int:
        """Return the time from which the output is correct if the events before `events_ms` are missing.

        Return NEVER_MS if the output needs no earlier events, or if it needs all of them.
        """
        reads_ms = self.find_input_start_ms(events_ms)
        return NEVER_MS if reads_ms in {events_ms, NEVER_MS} else 2 * events_ms - reads_ms

    @property
    def begins_ms(self) -> list[int]:
        """For each operator, the time from which its input must be replayed after a restart."""
        return self._compute_replay_starts()[0]

    @property
    def replay_from_ms(self) -> int:
        """The time from which the merged events must be replayed after a restart."""
        return self._compute_replay_starts()[1]

    def changes(self) -> dict[str, dict[str, bytes | None]]:
        """Snapshot the stateful operators and return their new changelog entries, by operator name.

        Commit the entries together with the values that `begins_ms` and `replay_from_ms` have after this call. If this
        method is never called, stateful operators need a replay of all events.
        """
        for runtime in self._runtimes.values():
            if isinstance(runtime, _StatefulRuntime):
                runtime.take_snapshot(self._watermark_ms)
        changes: dict[str, dict[str, bytes | None]] = {}
        self._compute_replay_starts(changes)
        return changes

    def _compute_replay_starts(
        self, changes: dict[str, dict[str, bytes | None]] | None = None
    ) -> tuple[list[int], int]:
        """Return the replay start time of each operator and that of the merged events.

        If `changes` is given, also advance the stateful operators' snapshots and add their changelog entries to it.
        """
        now_ms = self._watermark_ms
        if now_ms == NEVER_MS:
            return [runtime.from_ms for runtime in self._runtimes.values()], NEVER_MS
        output_ms = dict.fromkeys(self._runtimes, now_ms + 1)  # From when downstream operators need each stream.
        begins, events_ms = list[int](), now_ms + 1
        for node, runtime in reversed(self._runtimes.items()):
            if changes is not None and isinstance(runtime, _StatefulRuntime):
                changes[node.state_name] = runtime.advance_snapshot(output_ms[node])
            begin_ms = runtime.find_state_start_ms(now_ms)
            if output_ms[node] <= now_ms:
                begin_ms = min(begin_ms, runtime.find_replay_start_ms(output_ms[node]))
            begins.append(begin_ms)
            for one in node.inputs:
                if one in output_ms:
                    output_ms[one] = min(output_ms[one], begin_ms)
                else:
                    events_ms = min(events_ms, begin_ms)
        return begins[::-1], events_ms

    def get_last_batch(self, node: StreamNode, batch: Batch) -> Batch:
        """Return a node's output in the latest step. For the source node this is `batch`, the step's input."""
        runtime = self._runtimes.get(node)
        if runtime is not None:
            return runtime.last
        return batch if node.make is None else EMPTY_BATCH  # The graph may have only a copy of the node.

    def _add_operator(self, node: StreamNode, from_ms: int) -> None:
        assert node.make is not None
        resume_points = ResumePoints(_keep_newer, PLACES_MAX, _ReplayPoint(self._watermark_ms, from_ms))
        operator = node.make() if self._make_operator is None else self._make_operator(node)
        if not isinstance(operator, StatefulOperator):
            self._runtimes[node] = _OperatorRuntime(operator, node.inputs, from_ms, resume_points)
            return
        if node.state_name in self._restored:
            operator.restore(self._restored[node.state_name])
        snapshots = ResumePoints(_merge_snapshots, STATES_MAX, _StateSnapshot(self._watermark_ms, from_ms, {}))
        self._runtimes[node] = _StatefulRuntime(operator, node.inputs, from_ms, resume_points, snapshots=snapshots)


def list_nodes(outputs: Sequence[StreamNode]) -> list[StreamNode]:
    """Return the output streams and all streams that they are derived from, each once."""
    nodes = list(dict.fromkeys(outputs))
    for node in nodes:  # The list grows as each node's inputs are appended.
        nodes += [one for one in dict.fromkeys(node.inputs) if one not in nodes]
    return nodes


def iter_settings(node: StreamNode) -> Iterator[Sequence[object]]:
    """Yield the settings of a node and of all operators upstream of it."""
    yield node.settings
    for one in node.inputs:
        if one.make is not None:
            yield from iter_settings(one)


def infer_column_types(node: StreamNode, topics: Mapping[str, ColumnTypes]) -> ColumnTypes:
    """Return the types of a stream's columns, as far as they follow from the plan and the merged topics' types."""

    @cache  # A stream may be an input of several others.
    def infer(stream: StreamNode) -> ColumnTypes:
        if stream.make is None:
            return combine_types(topics.values())
        if (rule := stream.written.type_rule) is None:
            return {}
        types = rule(InputTypes([infer(one) for one in stream.inputs], topics))
        return {name: kind for name, kind in types.items() if kind is not None}

    return infer(node)


def is_source_stream(node: StreamNode) -> bool:
    """Return whether a stream is derived from the topics by stateless operators only, and so keeps late events."""
    return node.make is None or (isinstance(node.make(), StatelessOperator) and is_source_stream(node.inputs[0]))
