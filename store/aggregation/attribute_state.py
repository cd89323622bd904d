"""The aggregate state of one attribute for all groups of a query."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..model.blocks import Block, Column, Int64Array
from ..model.queries import Function, Measure
from ..model.schema import AttributeType
from ..model.summaries import AttributeSummary, Edge
from .accumulators import (
    ACCUMULATORS,
    EDGES,
    REFERENCE,
    STATE_WORDS,
    TIMESTAMP,
    VALUE,
    Accumulator,
    finish_double_sums,
    finish_long_means,
    from_ranks,
    merge_states,
    to_ranks,
    to_words,
)
from .distinct import DistinctCounts
from .event_references import ROW_BITS, EventReferences
from .growable_columns import grow_column
from .quantiles import GroupQuantiles
from .string_numbers import StringNumbers
from .value_buffer import BufferedValues, ValueBuffer
from .variance import convert_summaries, finish_variances

# The columns of an exported FIRST or LAST state are the timestamp, the partition, the offset and the value.
EXPORTED_EDGE_WORDS: Final = 4
_WORD_MASK: Final = (1 << 64) - 1


@dataclass(frozen=True, slots=True)
class AttributeRows:
    """An attribute's states for some groups, independent of any block. First and last strings index `strings`."""

    states: Mapping[Accumulator, Int64Array]
    strings: Sequence[str] = ()
    quantiles: BufferedValues | None = None
    distinct: BufferedValues | None = None


class AttributeState:
    """The accumulators that an attribute's measures need, and its buffers for quantiles and distinct counts."""

    def __init__(self, name: str, kind: AttributeType, measures: Sequence[Measure], *, is_portable: bool) -> None:
        self.name = name
        self.kind = kind
        self.is_double = kind is AttributeType.DOUBLE
        used = {Accumulator.NULLS, *(one for measure in measures for one in self._accumulators(measure.function))}
        self.states = {one: np.zeros((0, STATE_WORDS[one]), np.int64) for one in sorted(used)}
        self.edges = [one for one in EDGES if one in used]
        self._strings = StringNumbers() if kind.is_text and self.edges else None
        ranks = {measure.rank for measure in measures if measure.rank is not None}
        self.quantiles = GroupQuantiles(ranks) if ranks else None
        has_distinct = any(measure.function is Function.DISTINCT for measure in measures)
        self.distinct = DistinctCounts(is_portable=is_portable) if has_distinct else None

    @property
    def buffers(self) -> list[ValueBuffer]:
        return [aggregator.buffer for aggregator in (self.quantiles, self.distinct) if aggregator is not None]

    def reserve(self, capacity: int) -> None:
        if capacity > len(self.states[Accumulator.NULLS]):
            self.states = {one: grow_column(state, capacity) for one, state in self.states.items()}

    def buffer_values(self, column: Column, numbers: NDArray[np.int32]) -> None:
        """Add a column to the buffers, given each row's group or -1 to skip it."""
        if self.quantiles is None and self.distinct is None:
            return
        rows = np.flatnonzero(numbers >= 0 if column.is_null is None else (numbers >= 0) & ~column.is_null)
        if self.quantiles is not None:
            self.quantiles.fold(numbers[rows], column.values[rows])
        if self.distinct is not None:
            self.distinct.fold(numbers[rows], column, rows)

    def number_new_strings(self, references: EventReferences, first_serial: int, size: int) -> None:
        """Replace the codes of first and last strings by numbers, where they come from the blocks just folded."""
        if self._strings is None:
            return
        for state in (self.states[one][:size] for one in self.edges):
            groups = np.flatnonzero(state[:, REFERENCE] >> ROW_BITS >= first_serial)
            for block, indexes, _ in references.split_by_block(state[groups, REFERENCE]):
                dictionary, own = block.columns[self.name].dictionary, groups[indexes]
                assert dictionary is not None, "a string column has a dictionary"
                state[own, VALUE] = self._strings.number_codes(dictionary, state[own, VALUE])

    def export(self, size: int, references: EventReferences) -> AttributeRows:
        """Return the states of the first `size` groups. This empties the buffers."""
        states = {one: state[:size].copy() for one, state in self.states.items()}
        for one in self.edges:
            state = states[one]
            states[one] = np.column_stack(
                [state[:, TIMESTAMP], *references.locate(state[:, REFERENCE]), state[:, VALUE]]
            )
        return AttributeRows(
            states,
            () if self._strings is None else self._strings.strings,
            None if self.quantiles is None else self.quantiles.buffer.drain(),
            None if self.distinct is None else self.distinct.buffer.drain(),
        )

    def convert_summaries(self, counts: Sequence[int], summaries: Sequence[AttributeSummary]) -> AttributeRows:
        """Convert the precomputed summaries of a numeric attribute, for groups with these event counts."""
        dtype = np.float64 if self.is_double else np.int64
        states: dict[Accumulator, Int64Array] = {}
        for one in self.states:
            match one:
                case Accumulator.NULLS:
                    state = np.array([[count - own.count] for count, own in zip(counts, summaries, strict=True)])
                case Accumulator.SUM if self.is_double:
                    state = np.array([(own.sum, own.sum_error) for own in summaries], np.float64).view(np.int64)
                case Accumulator.SUM:
                    words = [(int(own.sum) & _WORD_MASK, int(own.sum) >> 64 & _WORD_MASK) for own in summaries]
                    state = np.array(words, np.uint64).view(np.int64)
                case Accumulator.MIN | Accumulator.MAX:
                    bounds = [own.min if one is Accumulator.MIN else own.max for own in summaries]
                    ranks = to_ranks(one, np.array([0 if bound is None else bound for bound in bounds], dtype))
                    state = (ranks * np.array([bound is not None for bound in bounds]))[:, None]
                case Accumulator.FIRST | Accumulator.LAST:
                    edges = [own.first if one is Accumulator.FIRST else own.last for own in summaries]
                    state = _convert_edges(edges, np.dtype(dtype))
                case Accumulator.VARIANCE:
                    state = convert_summaries(summaries, is_double=self.is_double)
            states[one] = state
        return AttributeRows(states)

    def merge(self, groups: Int64Array, counts: Int64Array, other: AttributeRows, references: EventReferences) -> None:
        """Merge the states of other events into distinct groups."""
        for one, state in self.states.items():
            if one not in EDGES:
                state[groups] = merge_states(one, state[groups], other.states[one], is_double=self.is_double)
                continue
            has_values = counts > other.states[Accumulator.NULLS][:, 0]
            timestamps, partitions, offsets, values = other.states[one][has_values].T
            if self._strings is not None:
                values = self._strings.number_codes(other.strings, values).astype(np.int64)
            serial = references.add([Block(timestamps, partitions.astype(np.int32), offsets)])
            edges = np.column_stack([timestamps, (serial << ROW_BITS) + np.arange(len(values)), values])
            references.merge(one, state, groups[has_values], edges)
        if self.quantiles is not None and other.quantiles is not None:
            self.quantiles.buffer.merge(groups, other.quantiles)
        if self.distinct is not None and other.distinct is not None:
            self.distinct.buffer.merge(groups, other.distinct)

    def finalize(self, group_count: int) -> None:
        for aggregator in (self.quantiles, self.distinct):
            if aggregator is not None:
                aggregator.finalize(group_count)

    def compute(self, function: Function, rank: float | None, event_counts: Int64Array) -> Column:
        """Return a function's result for each group. A sum of longs has two words per group, the low one first."""
        size = len(event_counts)
        counts = event_counts - self.states[Accumulator.NULLS][:size, 0]
        if function is Function.COUNT:
            return Column(counts)
        if self.distinct is not None and function is Function.DISTINCT:
            return Column(self.distinct.counts[:size])
        if self.quantiles is not None and rank is not None:
            values = self.quantiles.results[rank][:size]
        else:
            values = self._finish(function, counts)
        is_null = counts < (2 if function in {Function.VAR, Function.STDDEV} else 1)
        strings = None if self._strings is None else self._strings.strings
        return Column(values, is_null if is_null.any() else None, strings)

    def _finish(self, function: Function, counts: Int64Array) -> NDArray[np.generic]:
        (accumulator,) = self._accumulators(function)
        state = self.states[accumulator][: len(counts)]
        match accumulator:
            case Accumulator.SUM if function is Function.SUM:
                return finish_double_sums(state) if self.is_double else state
            case Accumulator.SUM:
                divisors = np.maximum(counts, 1)
                return finish_double_sums(state) / divisors if self.is_double else finish_long_means(state, divisors)
            case Accumulator.MIN | Accumulator.MAX:
                return from_ranks(accumulator, state[:, 0], is_double=self.is_double)
            case Accumulator.VARIANCE:
                variances = finish_variances(state)
                return variances if function is Function.VAR else np.sqrt(variances)
            case _:
                return state[:, VALUE].view(np.float64) if self.is_double else state[:, VALUE]

    def _accumulators(self, function: Function) -> tuple[Accumulator, ...]:
        if self.name == "_ts":
            # The first timestamp is the least, whichever event has it, so there are no ties to break.
            function = {Function.FIRST: Function.MIN, Function.LAST: Function.MAX}.get(function, function)
        return ACCUMULATORS[function]


def _convert_edges(edges: Sequence[Edge | None], dtype: np.dtype[np.generic]) -> Int64Array:
    keys = np.array([(0, 0, 0) if edge is None else tuple(edge.key) for edge in edges], np.int64)
    return np.column_stack([keys, to_words(np.array([0 if edge is None else edge.value for edge in edges], dtype))])
