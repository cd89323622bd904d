"""Unordered and by-time block access, pruning, and the column cache, compared with ordered scans."""

import gc
import random
import sys
from dataclasses import replace

import numpy as np
import pytest

from store.decoding.attributes import AttributeDecoder
from store.index import tail, time_index
from store.index.filtered_source import BeforeOffsetsSource, FilteredSource, FromOffsetSource
from store.index.time_index import TimeIndex
from store.limits.nonblocking import WouldWaitError, without_waiting
from store.model.block_merge import is_sorted, take_rows
from store.model.blocks import Block, Column
from store.model.byte_spans import make_spans
from store.model.dictionaries import measure_strings
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AggregateQuery, AnyOf, Complete, Condition, Function, Measure
from store.model.schema import Schema
from store.query import block_access
from store.query.aggregate_executor import aggregate
from store.query.block_access import list_values, scan_by_time, scan_unordered
from store.query.planner import ScanPlan
from store.records.erasures import SALT_BYTES, Erasure
from store.runs import shared_dictionary, writer
from store.runs.columns import DecodedCache
from store.runs.erased_lookup import match_erasures
from store.runs.manifest import RunKind
from store.runs.predicate_pushdown import Conditions
from store.runs.reader import RunFile
from store.runs.schema_evolution import adapt_run
from tests.store.history import SCHEMA, column_values, in_order, make_trades, raw_batch, sort_keys
from tests.support import run_files

NAMES = ["price", "symbol", "_key"]
TRADES = make_trades(900, seed=5, partition_count=2, late_ms=20, step_ms=0.5)
START_MS = min(one.timestamp_ms for one in TRADES)
EVERYTHING = Conditions((), SCHEMA)
ERASED = {0: np.array([7, 300, 301]), 1: np.array([100])}
FILTERS = [
    [],
    [Condition("at", ">", START_MS + 300)],
    [Condition("at", "<=", START_MS + 200), Condition("symbol", "=", "S1")],
    [Condition("at", "in", (START_MS + 90, START_MS + 400))],
    [Condition("at", "not in", (START_MS + 90,))],
    [Condition("price", "=", None)],
    [AnyOf([[Condition("price", ">", 160.0)], [Condition("symbol", "=", "none")]])],
    [AnyOf([[Condition("at", "<", START_MS + 50)], [Condition("symbol", "in", ("S2", "none"))]])],
]


@pytest.fixture(scope="module")
def snapshot():
    trades = [one for one in TRADES if one.partition == 0]
    index, decoder = TimeIndex(0, SCHEMA), AttributeDecoder(SCHEMA)
    with pytest.MonkeyPatch.context() as patch:
        for module in (time_index, tail):
            patch.setattr(module, "BLOCK_EVENTS", 32)
        for start in range(0, len(trades), 25):
            part = trades[start : start + 25]
            columns = decoder.decode_records([make_spans([one.value for one in part])], None, None).columns
            index.insert(np.array([one.timestamp_ms for one in part]), np.array([one.offset for one in part]), columns)
    return index.snapshot(lambda _, offsets: [trades[offset].record() for offset in offsets])


def write_run(folder, schema):
    path = folder / "main.parquet"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(writer, "ROW_GROUP_EVENTS", 100)
        return RunFile(path, run_files.write_run(path, RunKind.MAIN, schema, [raw_batch(in_order(TRADES))]))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    return write_run(tmp_path_factory.mktemp("run"), SCHEMA)


@pytest.fixture(scope="module")
def sources(snapshot, run, tmp_path_factory):
    older = Schema.of({"price": "double"}, ["price"])
    evolved = adapt_run(write_run(tmp_path_factory.mktemp("older"), older), older, SCHEMA)
    return {
        "live": snapshot,
        "live with erasures": FilteredSource(snapshot, [70, 0], ERASED),
        "live from an offset": FromOffsetSource(snapshot, 200),
        "live before an offset": BeforeOffsetsSource(snapshot, [200, 0]),
        "run": run,
        "run with erasures": FilteredSource(run, [70, 120], ERASED),
        "evolved run": evolved,
        "nested wrappers": BeforeOffsetsSource(FilteredSource(run, [70, 120], ERASED), [350, 300]),
    }


def reopen(run, cache=None):
    return RunFile(run.path, run.description, cache)


def make_plan(*sources):
    return ScanPlan(sources=sources, schema=SCHEMA)


def read_blocks(source, names, conditions=EVERYTHING, span=ALL_TIME):
    return [block for blocks in scan_unordered(make_plan(source), source, span, names, conditions) for block in blocks]


def matching_rows(blocks, span, conditions):
    rows = []
    for block in blocks:
        assert len(block)
        assert is_sorted(block)
        is_inside = (block.timestamps >= span.first_ms) & (block.timestamps < span.end_ms)
        kept = take_rows(block, is_inside & conditions.evaluate(block))
        rows += zip(sort_keys(kept), *(column_values(kept, name) for name in NAMES), strict=True)
    return sorted(rows)


@pytest.mark.parametrize("filters", FILTERS)
def test_both_scans_find_the_events_of_an_ordered_scan(sources, filters, monkeypatch):
    monkeypatch.setattr(block_access, "LIST_EVENTS_MAX", 200)
    monkeypatch.setattr(block_access, "PRUNED_AT_ONCE", 2)
    rng, conditions = random.Random(repr(filters)), Conditions(filters, SCHEMA)
    for kind, source in sources.items():
        span = TimeRange(first_ms=START_MS + rng.randrange(-20, 150), end_ms=START_MS + rng.randrange(350, 600))
        plan, names = make_plan(source), [*NAMES, *conditions.names]
        expected = matching_rows(plan.scan(source, span, names, EVERYTHING, Complete.NOW), span, conditions)
        assert matching_rows(read_blocks(source, NAMES, conditions, span), span, conditions) == expected, kind
        pending = list(scan_by_time(plan, [source], span, conditions, descending=rng.random() < 0.5))
        blocks = [one.load(names) for one in pending]
        assert matching_rows(blocks, span, conditions) == expected, kind
        assert [one[:3] for one in pending] == [(*one.timestamps[[0, -1]], len(one)) for one in blocks], kind


def test_a_scan_by_time_interleaves_sources_in_order(sources):
    plan = make_plan(*sources.values())
    for descending, rank in ((False, lambda one: one.first_ms), (True, lambda one: -one.last_ms)):
        pending = list(scan_by_time(plan, plan.sources, ALL_TIME, EVERYTHING, descending=descending))
        assert [*map(rank, pending)] == sorted(map(rank, pending))
        assert sum(one.count for one in pending) == sum(source.count for source in plan.sources)


def test_a_scan_by_time_does_not_open_a_run_that_it_does_not_reach(run, tmp_path):
    index = TimeIndex(0)
    index.insert(np.array([run.span.end_ms]), np.array([9_000]))
    plan = make_plan(RunFile(tmp_path / "missing.parquet", run.description), index.snapshot())
    assert next(scan_by_time(plan, plan.sources, ALL_TIME, EVERYTHING, descending=True)).source is plan.sources[1]


def test_the_count_and_span_of_a_wrapper_are_those_of_its_visible_events(sources):
    for kind, source in sources.items():
        times = np.concatenate([block.timestamps for block in source.blocks(ALL_TIME, ())])
        assert (source.count, source.span) == (len(times), TimeRange(first_ms=times[0], end_ms=times[-1] + 1)), kind


def test_leaves_without_erased_events_are_not_copied(snapshot):
    leaves = snapshot.leaves.blocks
    blocks = read_blocks(FilteredSource(snapshot, [0], {0: leaves[3].offsets[:1]}), ["price"])
    assert [block is leaf for block, leaf in zip(blocks, leaves, strict=False)] == [
        row != 3 for row in range(len(leaves))
    ]


def test_leaves_are_pruned_by_their_bounds(snapshot):
    leaves = snapshot.leaves.blocks
    conditions = Conditions([Condition("at", "<", int(leaves[2].timestamps[0]))], SCHEMA)
    found = {id(block) for block in read_blocks(snapshot, (), conditions)}
    assert [id(leaf) in found for leaf in leaves[:2] + leaves[4:]] == [True] * 2 + [False] * (len(leaves) - 4)


def test_a_source_without_the_wanted_strings_is_skipped(snapshot, run):
    # These strings lie between the minimum and the maximum of every row group.
    conditions = Conditions([Condition("symbol", "in", ("S1x", "S1y"))], SCHEMA)
    assert read_blocks(snapshot, (), conditions) == []
    fresh = reopen(run)
    assert [len(read_blocks(fresh, (), conditions)) for _ in range(2)] == [run.group_count, 0]


@pytest.mark.usefixtures("twin")
def test_the_row_groups_of_a_run_share_the_dictionary_that_lists_its_values(run):
    fresh = reopen(run)
    values = list_values(fresh, "symbol")
    assert sorted(values.strings) == sorted({one.symbol for one in TRADES} - {None})
    assert values.may_be_null
    blocks = read_blocks(fresh, ["symbol"])
    assert all(block.columns["symbol"].dictionary is values.strings for block in blocks)
    assert [one for block in blocks for one in column_values(block, "symbol")] == [t.symbol for t in in_order(TRADES)]


@pytest.mark.usefixtures("twin")
def test_a_column_with_too_many_strings_keeps_the_dictionaries_of_its_row_groups(run, monkeypatch):
    monkeypatch.setattr(shared_dictionary, "STRINGS_MAX", 22)
    fresh = reopen(run)
    assert list_values(fresh, "symbol") is None
    blocks = read_blocks(fresh, ["symbol"])
    assert [one for block in blocks for one in column_values(block, "symbol")] == [t.symbol for t in in_order(TRADES)]
    assert fresh.find_dictionary("symbol") is None


def test_values_are_listed_only_for_stored_strings(sources):
    values = list_values(sources["live with erasures"], "symbol")
    assert {*values.strings} == {one.symbol for one in TRADES if one.partition == 0} - {None}
    assert values.may_be_null
    unknown = [("live", "_key"), ("live", "price"), ("run", "price"), ("evolved run", "symbol")]
    assert [list_values(sources[kind], name) for kind, name in unknown] == [None] * len(unknown)


def test_a_scan_runs_without_waiting_once_its_columns_are_cached(run):
    cache, conditions = DecodedCache(), Conditions([Condition("symbol", "=", "S1")], SCHEMA)
    fresh = reopen(run, cache)
    expected = matching_rows(read_blocks(fresh, NAMES, conditions), ALL_TIME, conditions)
    list_values(fresh, "symbol")
    miss_count = cache.columns.miss_count
    with without_waiting():
        assert matching_rows(read_blocks(fresh, NAMES, conditions), ALL_TIME, conditions) == expected
        assert list_values(fresh, "symbol") is not None
        with pytest.raises(WouldWaitError):
            read_blocks(fresh, ["qty"])
    assert cache.columns.miss_count == miss_count


@pytest.mark.parametrize("every_ms", [None, 7, 60, 170])
def test_an_aggregate_decodes_times_only_where_they_matter(run, every_ms):
    rng = random.Random(1)
    for origin_ms in range(0, 100, 10):
        span = TimeRange(first_ms=START_MS + rng.randrange(110), end_ms=START_MS + rng.randrange(340, 450))
        cache, inside = DecodedCache(), [one for one in TRADES if span.first_ms <= one.timestamp_ms < span.end_ms]
        windows = {"every_ms": every_ms, "origin_ms": origin_ms} if every_ms else {}
        query = AggregateQuery(span=span, by=["_partition"], **windows)
        groups = {}
        for one in inside:
            window = (one.timestamp_ms - origin_ms) // every_ms if every_ms else 0
            groups.setdefault((window, one.partition), []).append(one.timestamp_ms)
        plan, expected = make_plan(reopen(run, cache)), [times for _, times in sorted(groups.items())]
        assert aggregate(plan, query).columns[-1].column.values.tolist() == [*map(len, expected)]
        miss_count = cache.columns.miss_count
        newest = aggregate(plan, replace(query, measures=[Measure(Function.MAX, "_ts")]))
        assert newest.columns[-1].column.values.tolist() == [*map(max, expected)]
        assert cache.columns.miss_count > miss_count or every_ms < 100


def test_a_list_of_values_outlasts_scans_and_needs_no_footer(run):
    cache = DecodedCache(100_000)
    fresh, *others = (reopen(run, cache) for _ in range(8))
    values = list_values(fresh, "symbol")
    for other in others:
        for _ in range(3):
            read_blocks(other, NAMES)
    with without_waiting():
        assert list_values(fresh, "symbol") is values
        with pytest.raises(WouldWaitError):
            fresh.groups_in(ALL_TIME)


def test_a_dictionary_that_grows_until_it_is_given_up_is_counted(run, monkeypatch):
    monkeypatch.setattr(shared_dictionary, "STRINGS_MAX", 22)
    cache = DecodedCache()
    fresh = reopen(run, cache)
    strings = fresh.read_row_group(0, ["symbol"]).columns["symbol"].dictionary
    cache_bytes, dictionary_bytes = cache.size_bytes, strings.size_bytes
    assert list_values(fresh, "symbol") is None
    assert cache.size_bytes - cache_bytes >= strings.size_bytes - dictionary_bytes
    assert cache.size_bytes > cache_bytes


def test_strings_are_measured_in_bytes():
    text = "\U0001f600" * 1_000
    assert measure_strings([text]) > sys.getsizeof(text)


def test_an_erasure_is_compared_only_with_the_keys_of_the_row_group(monkeypatch):
    compared, covers_key = [], Erasure.covers_key
    monkeypatch.setattr(Erasure, "covers_key", lambda self, key: compared.append(key) or covers_key(self, key))
    keys = Column(np.array([3, 0, 1, 3], np.int32), np.array([False, True, False, False]), ["a", "b", "c", "d"])
    erased = {0: [Erasure.of(b"d", bytes(SALT_BYTES), 9)]}
    ((_, _, mask),) = match_erasures(Block(np.arange(4), np.zeros(4, np.int32), np.arange(4)), keys, erased)
    assert (mask.tolist(), compared) == ([True, False, False, True], [b"b", b"d"])


def test_the_cache_counts_masks_and_dictionaries_and_drops_a_released_run(run):
    cache = DecodedCache()
    fresh = reopen(run, cache)
    strings = read_blocks(fresh, ["symbol"])[0].columns["symbol"].dictionary
    assert cache.size_bytes > len(TRADES) * (8 + 4 + 1) + strings.size_bytes
    fresh.records(np.array([0], np.int32), np.array([5]))
    del fresh
    gc.collect()
    assert cache.size_bytes == 0
