"""Non-blocking queries on the event loop either return at once or raise, so that a thread can take over."""

import os
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest

from store.index.filtered_source import FilteredSource
from store.index.time_index import IndexSnapshot, TimeIndex
from store.limits.nonblocking import WouldWaitError, before_long_work, read_at, without_waiting
from store.model.blocks import Column
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AggregateQuery, Fill, Function, Measure
from store.model.schema import Schema
from store.query.arrow_results import aggregate_table
from store.query.planner import ScanPlan

NAMES = [f"n{number}" for number in range(20)]
SCHEMA = Schema.of(dict.fromkeys(NAMES, "long"), NAMES)


@pytest.fixture
def live() -> IndexSnapshot:
    index, numbers = TimeIndex(0, SCHEMA), np.arange(100)
    index.insert(numbers, numbers, {name: Column(numbers) for name in NAMES})
    return index.snapshot()


def sum_query(count: int, function: Function = Function.SUM, every_ms: int | None = None) -> AggregateQuery:
    return AggregateQuery(measures=[Measure(function, name) for name in NAMES[:count]], every_ms=every_ms)


def test_small_aggregates_are_returned_without_blocking(live: IndexSnapshot) -> None:
    plan = ScanPlan(sources=[live], schema=SCHEMA)
    with without_waiting():
        precomputed, scanned = aggregate_table(plan, sum_query(2)), aggregate_table(plan, sum_query(1, every_ms=50))
    assert precomputed["sum(n1)"] == pa.chunked_array([[4950]])
    assert scanned["sum(n0)"].to_pylist() == [1225, 3725]


def test_slower_queries_are_left_to_a_thread(live: IndexSnapshot) -> None:
    plain, deleted = (ScanPlan(sources=[one], schema=SCHEMA) for one in (live, FilteredSource(live, [50])))
    for plan, query in (
        (plain, sum_query(20)),
        (plain, sum_query(1, Function.DISTINCT)),
        (plain, AggregateQuery(span=TimeRange(first_ms=0, end_ms=100_000), every_ms=1, fill=Fill.ZERO)),
        (ScanPlan(sources=[live] * 500, schema=SCHEMA), AggregateQuery(by=NAMES)),
        (deleted, sum_query(1)),
        (deleted, AggregateQuery(span=ALL_TIME)),
    ):
        with without_waiting(), pytest.raises(WouldWaitError):
            aggregate_table(plan, query)
        assert aggregate_table(plan, query).columns


def test_reading_bytes_that_are_not_in_the_page_cache_does_not_block(tmp_path: Path) -> None:
    (path := tmp_path / "data").write_bytes(b"0123456789")
    file = os.open(path, os.O_RDONLY)
    try:
        assert read_at(file, 20, 8) == b"89"
        with without_waiting(), pytest.raises(WouldWaitError):
            read_at(file, 20, 8)
    finally:
        os.close(file)
    before_long_work()
