"""Single-row aggregates from summaries, compared with the group table that executes all other aggregates."""

import numpy as np
import pytest

from store.index.time_index import TimeIndex
from store.model.blocks import Column
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AggregateQuery, Complete, Function, Measure
from store.model.schema import Schema
from store.query import aggregate_executor
from store.query.arrow_results import aggregate_table
from store.query.planner import ScanPlan
from store.query.range_totals import FUNCTIONS, try_compute_totals
from tests.store.query.test_backward_scans import layouts, random_cases, world

__all__ = ["layouts", "world"]


def compare_with_group_table(plan, **arguments):
    """Check a query of all supported measures, and return whether summaries alone answered it."""
    measures = [Measure(function, name) for function in sorted(FUNCTIONS) for name in ("price", "qty")]
    query = AggregateQuery(measures=[Measure(Function.COUNT), *measures], **arguments)
    kinds = {name: plan.schema.attributes[name] for name in ("price", "qty")}
    results = []
    with pytest.MonkeyPatch.context() as patch:
        for totals in (try_compute_totals(plan, query, kinds, 1_000), None):
            patch.setattr(aggregate_executor, "try_compute_totals", lambda *_, totals=totals: totals)
            table = aggregate_table(plan, query)
            results.append((table.schema, repr(table.to_pylist()), totals is not None))
    assert results[0][:2] == results[1][:2]
    return results[0][2]


def test_totals_equal_those_of_the_group_table(world, layouts):
    used = [
        compare_with_group_table(plan, span=arguments["span"], complete=complete)
        for _, plan, arguments, _ in random_cases(world, layouts, 1)
        for complete in Complete
    ]
    assert {*used} == {True, False}


@pytest.mark.parametrize(
    ("price", "qty", "is_null"),
    [(1e308, (1 << 63) - 1, False), (-1e308, -(1 << 63), False), (-0.0, (1 << 60) + 1, False), (0.0, 0, True)],
)
def test_overflowing_null_and_empty_totals_equal_those_of_the_group_table(price, qty, is_null):
    schema = Schema.of({"price": "double", "qty": "long"}, ["price", "qty"])
    index, flags = TimeIndex(0, schema), np.full(3, is_null)
    columns = {"price": Column(np.full(3, price), flags), "qty": Column(np.full(3, qty), flags)}
    index.insert(np.arange(3), np.arange(3), columns)
    plan = ScanPlan(sources=[index.snapshot()], schema=schema)
    for span in (ALL_TIME, TimeRange(first_ms=2), TimeRange(first_ms=9)):
        assert compare_with_group_table(plan, span=span, complete=Complete.NOW)
