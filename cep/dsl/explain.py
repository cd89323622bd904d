"""Describes an app's plan as text, without running it or connecting to a broker.

The text is only displayed. The names of streams and sinks in it are also part of the plan fingerprint, so change how
they are shown here, never the names themselves.
"""

from collections.abc import Iterator, Sequence

from ..engine.graph import Graph, StreamNode
from ..model.events import NEVER_MS
from ..operators.operator import WindowOperator
from ..operators.stateful import StatefulOperator
from .start_position import format_time
from .streams import MergeOutputs, MergePlan


def explain_app(merges: Sequence[MergeOutputs]) -> str:
    """Describe each merged stream: its watermarks, how workers share it, and the results derived from it."""
    return (
        "\n".join(line for one in merges for line in _iter_lines(one))
        or "The app has no streams. Create one with cep.merge(app, …)."
    )


def _iter_lines(merge: MergeOutputs) -> Iterator[str]:
    plan = merge.plan
    yield f"stream of {' + '.join(plan.topics)}, ordered by event time"
    yield f"  watermarks: {_describe_watermarks(plan)}"
    if plan.since_ms != NEVER_MS:
        from_ms = Graph([node for node, _ in merge.outputs]).find_input_start_ms(plan.since_ms)
        input_start = "the first event" if from_ms == NEVER_MS else format_time(from_ms)
        yield f"  first start: emits results from {format_time(plan.since_ms)}, reads input from {input_start}"
    if plan.key:
        yield f"  workers: all are active and share the partitions (key: {plan.key})"
    else:
        yield "  workers: one is active, the others are on standby"
    if merge.has_batches:
        yield "  output: batches of merged events to an agent"
    for node, sink in merge.outputs:
        changes = "" if node.is_final else " (not final: late events can update its rows)"
        changes += " (with late events)" * node.includes_late
        yield f"  output: {node.name} to {'an agent' if sink == 'channel' else sink}{changes}"
        for depth, text in _iter_steps(node, 2):
            yield f"{'  ' * depth}{text}"
    for warning in merge.warnings:
        yield f"  warning: {warning}"


def _describe_watermarks(plan: MergePlan) -> str:
    if plan.is_committed:
        return "committed by the broker for each topic"
    return (
        f"guessed as each partition's highest timestamp minus {plan.lateness_ms} ms; one producer with a fast clock"
        " can make other events late"
    )


def _iter_steps(node: StreamNode, depth: int) -> Iterator[tuple[int, str]]:
    """Yield the indentation depth and description of a stream, and then of the streams it is derived from."""
    if node.make is None:
        yield depth, "input events"
        return
    operator = node.make()
    if isinstance(operator, StatefulOperator):
        note = "; its state is stored in the app's changelog topic"
    elif isinstance(operator, WindowOperator):
        note = "; emits each row when its window closes"
    else:
        note = ""
    yield depth, f"{node.written.code or node.name}{note}"
    for one in node.inputs:
        yield from _iter_steps(one, depth + 1)
