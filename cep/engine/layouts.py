"""Layouts: which committed progress belongs to which output and operator, so that it survives changes to an app.

An output is identified by its sink and its shape, a hash of its operators without the numbers in generated names. Those
numbers shift when an earlier stream is added or removed.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from itertools import combinations, islice
from typing import Final, NamedTuple

import msgspec

from ..model.events import NEVER_MS
from ..model.lambda_names import LambdaSetting
from ..operators.operator import BoundedLookback
from ..operators.stateful import StatefulOperator
from ..operators.stateless import StatelessOperator
from .commit_metadata import CommitMetadata, Layout, OutputRecord
from .graph import StreamNode, is_source_stream, iter_settings, list_operators, list_table_joins

ANY_SINK: Final = ""
"""The sink of the one record that stands for all outputs of a commit whose layout is unknown."""
SUBSETS_MAX: Final = 1_024
_NUMBER: Final = re.compile(r"-\d+$")

Output = tuple[StreamNode, str]
"""A stream and the name of its sink."""
GetText = Callable[[LambdaSetting], str]


class Wiring(NamedTuple):
    """The graph of a task: the stream of each output, each operator's begin, and the committed name of its state."""

    outputs: Sequence[StreamNode]
    begins_ms: Sequence[int]
    state_names: dict[str, str]

    def list_resumed_states(self) -> list[str]:
        """Return the committed names of the operators that resume from the changelog.

        The changelog may also have outdated entries, even under the name of an operator that now stores no state.
        """
        return [
            self.state_names[node.state_name]
            for node in list_operators(self.outputs)
            if node.state_name in self.state_names and _is_stateful(node)
        ]


def _get_text(setting: LambdaSetting) -> str:
    return setting.text


def _get_python_311_text(setting: LambdaSetting) -> str:
    return setting.python_311_text


def hash_plan(outputs: Sequence[Output], key: str | None, get_text: GetText = _get_text) -> str:
    """Compute the plan fingerprint: a hash of everything that committed state depends on.

    It includes the merge key, because in a keyed merge each partition is a task with its own emitted position.
    """
    plans = list[object]()
    for node, sink in outputs:
        own, *others = iter_settings(node)
        plans.append([*own, sink, *others])
    if key is not None:
        plans.append(["key", key])
    return hashlib.blake2s(msgspec.json.encode(plans, enc_hook=get_text), digest_size=8).hexdigest()


def hash_shape(output: StreamNode, get_text: GetText = _get_text) -> str:
    indexes = {node: index for index, node in enumerate(list_operators([output]))}
    steps = [[_get_stem(node), node.settings[1:], [indexes.get(one) for one in node.inputs]] for node in indexes]
    return hashlib.blake2s(msgspec.json.encode(steps, enc_hook=get_text), digest_size=5).hexdigest()


def make_layout(nodes: Sequence[StreamNode], records: Sequence[OutputRecord], layout: Layout) -> Layout:
    """Return `layout` with these outputs, whose records then refer to the operators of a graph of `nodes`."""
    indexes = {node: index for index, node in enumerate(list_operators(nodes))}
    outputs = [
        msgspec.structs.replace(
            record, operators=tuple(indexes[one] for one in list_operators([node])), includes_late=node.includes_late
        )
        for node, record in zip(nodes, records, strict=True)
    ]
    suffixes = [node.state_name.removeprefix(_get_stem(node)) for node in indexes]
    return msgspec.structs.replace(layout, outputs=outputs, suffixes=suffixes)


def read_layout(state: CommitMetadata, outputs: Sequence[Output], key: str | None) -> Layout:
    """Return a commit's layout. If it has none, recover it from the current outputs that have its fingerprint."""
    if state.layout is not None:
        return _update_shapes(state.layout, outputs)
    unknown = OutputRecord(ANY_SINK, "", since=state.since, emitted=state.emitted, last=None)
    # Such a commit had no `include_late`, and so none of the operators that the option copies.
    plain = {one.name: one for one in list_operators(node for node, _ in outputs) if not one.includes_late}
    outputs = [
        (plain.setdefault(node.name, replace(node, includes_late=False)) if node.includes_late else node, sink)
        for node, sink in outputs
    ]
    if (found := _find_subset(tuple(outputs), key, state.plans)) is None:
        return Layout([unknown], key=key)
    records = [msgspec.structs.replace(unknown, sink=sink, shape=hash_shape(node)) for node, sink in found]
    return make_layout([node for node, _ in found], records, Layout(key=key))


@lru_cache(maxsize=16)  # Each task of a keyed merge reads the layouts of all others.
def _map_python_311_shapes(outputs: tuple[Output, ...]) -> Mapping[str, str]:
    return {hash_shape(node, _get_python_311_text): hash_shape(node) for node, _ in outputs}


def _update_shapes(layout: Layout, outputs: Sequence[Output]) -> Layout:
    """Replace the shapes that these outputs had under Python 3.11 with their present ones."""
    shapes = _map_python_311_shapes(tuple(outputs))

    def update(records: Sequence[OutputRecord]) -> list[OutputRecord]:
        return [msgspec.structs.replace(record, shape=shapes.get(record.shape, record.shape)) for record in records]

    return msgspec.structs.replace(layout, outputs=update(layout.outputs), removed=update(layout.removed))


@lru_cache(maxsize=16)  # Each task of a keyed merge needs the same search.
def _find_subset(outputs: tuple[Output, ...], key: str | None, fingerprint: str) -> Sequence[Output] | None:
    for subset in _iter_subsets(outputs):
        if fingerprint in {hash_plan(subset, key), hash_plan(subset, key, _get_python_311_text)}:
            return subset
    return None


def _iter_subsets(outputs: Sequence[Output]) -> Iterator[Sequence[Output]]:
    """Yield the plans from which adding outputs may have led to this one, the likeliest first."""
    counts = range(len(outputs), -1, -1)
    yield from (outputs[:count] for count in counts)
    for subset in islice((one for count in counts for one in combinations(outputs, count)), SUBSETS_MAX):
        yield subset
        yield _renumber(subset)


def _renumber(outputs: Sequence[Output]) -> list[Output]:
    """Return the outputs with the names that their operators would have in an app without other outputs."""
    nodes, counts = list_operators([node for node, _ in outputs]), Counter[str]()
    names: dict[StreamNode, str] = {}
    for node in sorted(nodes, key=lambda one: (len(one.name), one.name)):
        counts[stem := _get_stem(node)] += 1
        names[node] = stem if counts[stem] == 1 else f"{stem}-{counts[stem]}"
    renamed: dict[StreamNode, StreamNode] = {}
    for node in nodes:
        inputs = tuple(renamed.get(one, one) for one in node.inputs)
        renamed[node] = replace(node, name=names[node], settings=[names[node], *node.settings[1:]], inputs=inputs)
    return [(renamed.get(node, node), sink) for node, sink in outputs]


def match_records(outputs: Sequence[Output], layout: Layout) -> list[int | None]:
    """Return, for each output, the index of the record from whose operators it can resume, if there is one."""
    keys = [(sink, hash_shape(node)) for node, sink in outputs]
    committed: list[tuple[str, str] | None] = [(one.sink, one.shape) for one in layout.outputs]
    counts, committed_counts = Counter(keys), Counter(committed)
    found: list[int | None] = []
    for (node, _), key in zip(outputs, keys, strict=True):
        # Outputs that differ only inside their functions are matched by their order, unless their number changed.
        is_ambiguous = counts[key] != committed_counts[key] and any(
            one.written.has_function for one in list_operators([node])
        )
        found.append(index := committed.index(key) if key in committed and not is_ambiguous else None)
        if index is not None:
            committed[index] = None
    return found


def find_updates_from_ms(
    last: CommitMetadata | None, resumed: Sequence[StreamNode], published_ms: int = NEVER_MS
) -> int:
    """Return the timestamp from which table joins can apply late updates without changing a published row."""
    if last is None or last.updates_from is None:
        return max(last.emitted, published_ms) + 1 if last is not None and list_table_joins(resumed) else NEVER_MS
    return last.updates_from


def has_other_row_ids(output: StreamNode, record: OutputRecord, layout: Layout) -> bool:
    """Return whether a generated name that can appear in an output's row ids has another number now."""
    return any(
        node.name != _get_stem(node) + layout.suffixes[index].partition("#")[0]
        and (node is output or not _is_stateless(node))
        for node, index in zip(list_operators([output]), record.operators, strict=True)
    )


def wire_outputs(
    outputs: Sequence[tuple[StreamNode, OutputRecord | None]], layout: Layout, begins_ms: Sequence[int]
) -> Wiring:
    """Build the graph in which outputs with a record resume, while the others start from earlier events.

    An operator that both kinds need is copied, unless feeding it earlier events cannot change its later output.
    """
    instances: dict[tuple[StreamNode, int | None, tuple[StreamNode, ...]], StreamNode] = {}
    counts, begins = Counter[StreamNode](), dict[StreamNode, int]()
    state_names, wired = dict[str, str](), list[StreamNode]()
    for output, record in outputs:
        own: dict[StreamNode, StreamNode] = {}
        for position, node in enumerate(list_operators([output])):
            index = None if record is None else record.operators[position]
            inputs = tuple(own.get(one, one) for one in node.inputs)
            key = node, None if _can_share(node) else index, inputs
            if key not in instances:
                is_original = not counts[node] and inputs == node.inputs
                instances[key] = node if is_original else replace(node, inputs=inputs, copy=counts[node])
                counts[node] += 1
            own[node] = instance = instances[key]
            begin_ms = begins_ms[index] if index is not None and index < len(begins_ms) else NEVER_MS
            begins[instance] = min(begins.get(instance, begin_ms), begin_ms)
            if index is not None:
                state_names[instance.state_name] = _get_stem(node) + layout.suffixes[index]
        wired.append(own.get(output, output))
    return Wiring(wired, [begins[one] for one in list_operators(wired)], state_names)


def _can_share(node: StreamNode) -> bool:
    assert node.make is not None
    operator = node.make()
    is_bounded = isinstance(operator, BoundedLookback) and operator.lookback_ms is not None
    return isinstance(operator, StatelessOperator) or (is_bounded and all(map(is_source_stream, node.inputs)))


def _is_stateless(node: StreamNode) -> bool:
    return node.make is not None and isinstance(node.make(), StatelessOperator)


def _is_stateful(node: StreamNode) -> bool:
    return node.make is not None and isinstance(node.make(), StatefulOperator)


def _get_stem(node: StreamNode) -> str:
    return _NUMBER.sub("", node.name)
