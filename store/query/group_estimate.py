"""Estimates the number of a query's groups from the first and the last row group that it reads of a run.

The overlap of their values gives the size of the population (the Lincoln-Petersen estimator), and the repeats within
them limit how fast new values appear. Only the column with the most values counts, so the estimate tends to be low.
"""

from collections.abc import Sequence
from math import expm1, inf
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np

from ..model.blocks import Column
from ..model.dictionaries import add_strings, make_table
from ..model.events import TimeRange
from ..runs.predicate_pushdown import Conditions
from ..runs.reader import RunFile

SAMPLE_ROWS_MAX: Final = 16_384
# In fewer rows, even a column with few values may have no repeats.
SAMPLE_ROWS_MIN: Final = 1_024


class Diversity(NamedTuple):
    """The number of values that a column draws from, and the share of neighboring events that bring a new one."""

    population: float
    new_share: float

    def estimate_values(self, event_count: float) -> float:
        drawn = event_count if self.population == inf else -self.population * expm1(-event_count / self.population)
        return min(drawn, event_count * self.new_share)


ALL_DIFFERENT: Final = Diversity(inf, 1.0)
_measured: Final = WeakKeyDictionary[RunFile, dict[str, Diversity]]()


def measure_diversity(run: RunFile, name: str, groups: Sequence[int]) -> Diversity:
    """Sample a column, once for each run. `groups` must not be empty. Raises DamagedRunError."""
    known = _measured.setdefault(run, {})
    if name not in known:
        # The last row group of a run may be tiny.
        ends = groups[0], max(reversed(groups[-2:]), key=lambda group: run.group_extent(group)[2])
        first, last = (run.read_row_group(group, [name]).columns[name] for group in ends)
        count, strings = min(SAMPLE_ROWS_MAX, len(first) // 2, len(last) // 2), make_table()
        if count < SAMPLE_ROWS_MIN:
            return Diversity(1, 0)

        def list_distinct(column: Column, rows: slice) -> set[object]:
            values = column.values[rows]
            values = np.unique(values if column.is_null is None else values[~column.is_null[rows]])
            if column.dictionary is not None and first.dictionary is not last.dictionary:
                values = add_strings(strings, column.dictionary, values)
            return {*values.tolist()}

        old, new = list_distinct(first, slice(count)), list_distinct(last, slice(-count, None))
        population = len(old) * len(new) / overlap if (overlap := len(old & new)) else inf
        known[name] = Diversity(population, (len(old) + len(new)) / (2 * count))
    return known[name]


def measure_selectivity(run: RunFile, span: TimeRange, conditions: Conditions) -> float:
    """Estimate the share of a run's events in a range that meet the conditions. Raises DamagedRunError."""
    if not conditions:
        return 1.0
    groups = run.groups_in(span)
    if not (kept := run.prune(groups, conditions)):
        return 0.0
    blocks = [run.read_row_group(group, conditions.names) for group in {kept[0], kept[-1]}]
    match_count = sum(int(np.count_nonzero(conditions.evaluate(block))) for block in blocks)
    return len(kept) / len(groups) * match_count / sum(map(len, blocks))
