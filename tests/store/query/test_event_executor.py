"""Event and aggregate queries over live, sealed and late sources, compared with brute force."""

import math
from dataclasses import dataclass
from datetime import UTC

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from store.decoding.attributes import AttributeDecoder
from store.errors import InvalidQueryError, QueryTooLargeError
from store.index.lateness import LatenessClassifier
from store.index.time_index import TimeIndex
from store.jobs.seal_job import run as run_job
from store.model.byte_spans import make_spans
from store.model.dictionaries import encode_spans, make_table
from store.model.events import ALL_TIME, Record, TimeRange
from store.model.queries import (
    AggregateQuery,
    AnyOf,
    Complete,
    Condition,
    EventsQuery,
    Fill,
    Function,
    Measure,
    Order,
)
from store.model.summaries import merge_all
from store.model.ticks import Tick
from store.model.time_zones import load_zone
from store.query import arrow_results as answers
from store.query import event_executor as event_queries
from store.query import payloads
from store.query.arrow_results import EventsStream, aggregate_table
from store.query.event_executor import EventCursor
from store.query.planner import PlanCounts, ScanPlan
from store.runs import writer as run_writer
from store.runs.predicate_pushdown import TEXT, column_type
from store.runs.reader import RunFile, open_split
from tests.store.history import SCHEMA, Trade, in_order, make_trades
from tests.store.jobs.test_seal_job import Log, make_job, make_ticks
from tests.support.decoding import decode_values
from tests.support.event_tables import events_table
from tests.support.tiers import example_count, sampled

SORT_COLUMNS = ("_ts", "_partition", "_offset")
NAMES = ("qty", "price", "symbol", "is_buy", "at")
PARTITIONS = 3


@dataclass
class World:
    events: list[Trade]  # in event order
    sources: list
    tick: Tick
    before: list[Tick]
    sealed: Tick

    def scan_plan(self) -> ScanPlan:
        lateness = LatenessClassifier(self.sealed, lambda: [*self.before, self.tick])
        return ScanPlan(sources=self.sources, schema=SCHEMA, tick=self.tick, lateness=lateness, counts=PlanCounts())

    def is_late(self, event: Trade) -> bool:
        passed = (tick for tick in [*self.before, self.tick] if tick.watermark_ms >= event.timestamp_ms)
        return (first := next(passed, None)) is not None and event.offset >= first.cut_offset(event.partition)

    def is_settled(self, event: Trade) -> bool:
        return self.tick.emits(event.partition, event.offset, event.timestamp_ms)


def live_sources(made: list[Trade], unsealed: list[Trade], partition_count: int = PARTITIONS) -> list:
    """Return a snapshot of one index per partition, filled in offset order in small batches."""
    by_sort_key: dict[tuple[int, int], Record] = {(event.partition, event.offset): event.record() for event in made}

    def read(partitions, offsets):
        return [by_sort_key[place] for place in zip(partitions.tolist(), offsets.tolist(), strict=True)]

    snapshots = []
    for partition in range(partition_count):
        index, decoder = TimeIndex(partition, SCHEMA, has_keys=partition != 1), AttributeDecoder(SCHEMA)
        mine = sorted((event for event in unsealed if event.partition == partition), key=lambda event: event.offset)
        for start in range(0, len(mine), 37):
            some = mine[start : start + 37]
            columns, _ = decode_values(decoder, [event.value for event in some])
            ts, offsets = (np.array([getattr(e, name) for e in some], np.int64) for name in ("timestamp_ms", "offset"))
            if partition != 1:  # That partition's keys come from its records, as those of packs do.
                columns["_key"] = encode_spans(make_table(), [make_spans([event.record().key for event in some])])
            index.insert(ts, offsets, columns)
        snapshots.append(index.snapshot(read))
    return snapshots


@pytest.fixture(scope="module")
def world(tmp_path_factory) -> World:
    folder = tmp_path_factory.mktemp("world")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(run_writer, "ROW_GROUP_EVENTS", 300)
        log = Log(folder / "log", make_trades(6000, seed=21, late_ms=300)).write(21)
        ticks = make_ticks(log, 21, 14, end=False)
        first = run_job(make_job(log, folder / "1", ticks[:5]))
        second = run_job(make_job(log, folder / "2", ticks[5:10], first))
    sealed = ticks[9]
    unsealed = [e for e in log.events if not sealed.emits(e.partition, e.offset, e.timestamp_ms)]
    runs = [*open_split(folder / "1", first).runs, *open_split(folder / "2", second).runs]
    assert [one.is_late for one in runs] == [False, True, False, True]
    made = in_order(log.events)
    # This tick is between the sealed tick and the end, so that the live sources hold settled, unsettled and late
    # unsettled events.
    cut = tuple(max(cut, end * 9 // 10) for cut, end in zip(sealed.cut, log.ends(), strict=True))
    watermark = max(sealed.watermark_ms + 1, made[len(made) * 93 // 100].timestamp_ms)
    world = World(made, [*runs, *live_sources(log.events, unsealed)], Tick(11, watermark, cut), ticks[:10], sealed)
    live = [event for event in unsealed if not world.is_settled(event)]
    assert 0 < len(live) < len(unsealed)
    assert any(event.timestamp_ms <= world.tick.watermark_ms for event in live)
    return world


def to_rows(table: pa.Table) -> list[dict]:
    return table.to_pylist()


def event_row(world: World, event: Trade) -> dict:
    return {
        "_ts": event.timestamp_ms,
        "_partition": event.partition,
        "_offset": event.offset,
        "_key": event.key,
        "_value": event.value,
        "_headers": [{"key": key, "value": value} for key, value in event.headers],
        **{name: getattr(event, name) for name in NAMES},
        "_unsettled": None if world.is_settled(event) else True,
    }


def random_span(world: World, rng: np.random.Generator) -> TimeRange:
    first, last = world.events[0].timestamp_ms, world.events[-1].timestamp_ms
    start, end = sorted(int(x) for x in rng.integers(first - 30, last + 30, 2))
    return TimeRange(first_ms=start, end_ms=end)


def within(world: World, span: TimeRange) -> list[Trade]:
    return [event for event in world.events if span.covers(event.timestamp_ms)]


# --- events


def test_all_events_are_returned_in_total_order_with_all_columns(world):
    stream = EventsStream(world.scan_plan(), EventsQuery())
    batches = list(stream)
    assert stream.schema.names == ["_ts", "_partition", "_offset", "_key", "_value", "_headers", *NAMES, "_unsettled"]
    assert [str(stream.schema.field(name).type) for name in ("_ts", "_partition", "at")] == ["int64", "int32", "int64"]
    assert to_rows(pa.Table.from_batches(batches)) == [event_row(world, event) for event in world.events]
    assert stream.row_count == len(world.events)


@pytest.mark.parametrize("order", list(Order))
@pytest.mark.parametrize("complete", list(Complete))
@pytest.mark.parametrize("count", sampled([5, 15], quick_count=1))
def test_spans_in_any_order_equal_brute_force(world, order, complete, count, monkeypatch):
    monkeypatch.setattr(event_queries, "SLICE_EVENTS", 200)
    rng = np.random.default_rng(5)
    for _ in range(count):
        span = random_span(world, rng)
        expected = [e for e in within(world, span) if complete is Complete.NOW or world.is_settled(e)]
        if order is Order.TIME_DESCENDING:
            expected.reverse()
        if order is Order.ARRIVAL:
            expected = sorted(expected, key=lambda event: (event.partition, event.offset))
        query = EventsQuery(
            span=span, order=order, complete=complete, columns=["_ts", "_partition", "_offset", "symbol"]
        )
        found = to_rows(events_table(world.scan_plan(), query))
        assert [tuple(row.values()) for row in found] == [(*event.sort_key, event.symbol) for event in expected]


@pytest.mark.parametrize("order", list(Order))
def test_pages_of_any_size_add_up_to_the_full_result_even_across_a_seal(world, order, monkeypatch):
    monkeypatch.setattr(event_queries, "SLICE_EVENTS", 150)
    everything = live_sources(world.events, world.events)
    rng = np.random.default_rng(6)
    span = TimeRange(first_ms=world.events[1500].timestamp_ms, end_ms=world.events[4500].timestamp_ms)
    query = EventsQuery(span=span, order=order, columns=["_ts", "_partition", "_offset", "_value"])
    whole = to_rows(events_table(world.scan_plan(), query))
    cursor, found = None, []
    while True:
        limit = int(rng.integers(1, 400))
        # All events are live before the seal and most are in runs after it. The cursor means the same in both.
        sources = world.sources if rng.random() < 0.5 else everything
        page = EventsQuery(span=span, order=order, columns=query.columns, limit_count=limit, cursor=cursor)
        stream = EventsStream(ScanPlan(sources=sources, schema=SCHEMA, tick=world.tick), page)
        rows = [row for batch in stream for row in batch.to_pylist()]
        found += rows
        cursor = stream.cursor
        assert stream.is_truncated == (len(rows) == limit)
        if not stream.is_truncated:
            break
    assert found == whole


@pytest.mark.parametrize("order", Order)
def test_late_events_are_flagged_in_every_kind_of_source(world, order):
    marked = to_rows(events_table(world.scan_plan(), EventsQuery(columns=[*SORT_COLUMNS, "_late"], order=order)))
    expected = {(event.timestamp_ms, event.partition, event.offset): world.is_late(event) for event in world.events}
    assert {tuple(row[name] for name in SORT_COLUMNS): row["_late"] for row in marked} == expected
    live = [
        event for event in world.events if not world.sealed.emits(event.partition, event.offset, event.timestamp_ms)
    ]
    assert {world.is_late(event) for event in live} == {True, False}
    for value in (True, False):
        query = EventsQuery(columns=SORT_COLUMNS, order=order, conditions=[Condition("_late", "=", value)])
        alone = to_rows(events_table(world.scan_plan(), query))
        assert alone == [{name: row[name] for name in SORT_COLUMNS} for row in marked if row["_late"] is value]


def test_counting_late_events_reads_only_late_runs(world):
    reading = world.scan_plan()
    late = [event for event in world.events if world.is_late(event)]
    conditions = [Condition("_late", "=", True), Condition("symbol", "=", late[0].symbol)]
    for _ in range(2):
        found = aggregate_table(reading, AggregateQuery(by=["symbol"], conditions=conditions)).to_pylist()
        assert found[0]["count"] == sum(event.symbol == late[0].symbol for event in late)
    mains = sum(source.group_count for source in reading.sources if source.is_historic and not source.is_late)
    assert reading.counts.row_groups < mains


@pytest.mark.parametrize(
    "query", [AggregateQuery(by=["_late"]), AggregateQuery(measures=[Measure(Function.MAX, "_late")])]
)
def test_lateness_cannot_be_used_as_an_attribute(world, query):
    with pytest.raises(InvalidQueryError, match="_late"):
        aggregate_table(world.scan_plan(), query)


def test_a_malformed_or_mismatched_cursor_is_rejected(world):
    cursor = EventCursor(1, Order.TIME, 5, 0, 0).pack()
    assert EventCursor.unpack(cursor, Order.TIME).key == (5, 0, 0)
    for text, order in ((cursor, Order.ARRIVAL), ("!!", Order.TIME), ("", Order.TIME), (cursor[:-3], Order.TIME)):
        with pytest.raises(InvalidQueryError):
            EventsStream(world.scan_plan(), EventsQuery(cursor=text, order=order))
    with pytest.raises(InvalidQueryError):
        EventCursor.unpack(EventCursor(9, Order.TIME, 5, 0, 0).pack(), Order.TIME)


OPERATORS = {
    "=": lambda a, b: a == b,
    "!=": lambda a, b: a != b,
    "<": lambda a, b: a < b,
    "<=": lambda a, b: a <= b,
    ">": lambda a, b: a > b,
    ">=": lambda a, b: a >= b,
}

conditions = st.one_of(
    st.builds(
        Condition, st.sampled_from(["qty", "_partition"]), st.sampled_from(list(OPERATORS)), st.integers(-40, 40)
    ),
    st.builds(Condition, st.just("qty"), st.sampled_from(list(OPERATORS)), st.sampled_from([0.5, -3.5, 1e30, -7.0])),
    st.builds(Condition, st.just("price"), st.sampled_from(list(OPERATORS)), st.floats(0, 200)),
    st.builds(
        Condition, st.just("symbol"), st.sampled_from(list(OPERATORS)), st.sampled_from(["S1", "S15", "S3", "x"])
    ),
    st.builds(Condition, st.just("_key"), st.sampled_from(list(OPERATORS)), st.sampled_from(["k1", "k5", "z"])),
    st.builds(Condition, st.just("is_buy"), st.sampled_from(["=", "!="]), st.booleans()),
    st.builds(Condition, st.sampled_from([*NAMES, "_key"]), st.sampled_from(["=", "!="]), st.none()),
)


def matches(event: Trade, condition: Condition) -> bool:
    if condition.attribute == "_key":
        found = None if event.key is None else event.key.decode("utf-8", "surrogateescape")
    else:
        found = getattr(event, condition.attribute.removeprefix("_"))
    if condition.value is None:
        return (found is None) == (condition.operator == "=")
    return found is not None and OPERATORS[condition.operator](found, condition.value)


@settings(max_examples=example_count(60), deadline=None)
@given(asked=st.lists(conditions, min_size=1, max_size=3), seed=st.integers(0, 1000))
def test_conditions_keep_exactly_the_matching_events(world, asked, seed):
    span = random_span(world, np.random.default_rng(seed))
    expected = [e for e in within(world, span) if all(matches(e, condition) for condition in asked)]
    columns = ["_ts", "_partition", "_offset", "is_buy"]
    found = to_rows(events_table(world.scan_plan(), EventsQuery(span=span, conditions=asked, columns=columns)))
    assert [tuple(row.values()) for row in found] == [(*event.sort_key, event.is_buy) for event in expected]
    measures = [Measure(Function.COUNT), Measure(Function.SUM, "qty")]
    (row,) = to_rows(aggregate_table(world.scan_plan(), AggregateQuery(span=span, conditions=asked, measures=measures)))
    assert row["count"] == len(expected)
    assert (row["sum(qty)"] or 0) == sum(event.qty or 0 for event in expected)


@settings(max_examples=example_count(40), deadline=None)
@given(
    asked=st.lists(conditions, max_size=1),
    any_of=st.lists(st.lists(conditions, min_size=1, max_size=2), min_size=1, max_size=3),
)
def test_any_of_requires_all_conditions_of_one_alternative(world, asked, any_of):
    def is_match(event: Trade) -> bool:
        sides = (all(matches(event, condition) for condition in side) for side in any_of)
        return all(matches(event, condition) for condition in asked) and any(sides)

    query = EventsQuery(conditions=[*asked, AnyOf(any_of)], columns=list(SORT_COLUMNS))
    found = to_rows(events_table(world.scan_plan(), query))
    assert [tuple(row.values()) for row in found] == [event.sort_key for event in world.events if is_match(event)]


def test_conditions_prune_row_groups_by_min_and_max(world):
    reading = world.scan_plan()
    late = world.events[len(world.events) // 3].timestamp_ms
    query = EventsQuery(conditions=[Condition("at", "<", late - 2000)], columns=["at"])
    found = to_rows(events_table(reading, query))
    assert len(found) == sum(event.at is not None and event.at < late - 2000 for event in world.events)
    groups = sum(one.group_count for one in world.sources if isinstance(one, RunFile))
    assert 0 < reading.counts.row_groups < groups * 2 / 3
    assert reading.counts.live <= PARTITIONS


@pytest.mark.parametrize(
    "condition",
    [
        Condition("nothing", "=", 1),
        Condition("qty", "~", 1),
        Condition("qty", "<", None),
        Condition("qty", "=", "many"),
        Condition("qty", "=", True),
        Condition("is_buy", "<", True),
        Condition("is_buy", "=", "maybe"),
        Condition("symbol", "=", 1.5),
        Condition("at", ">", "yesterday"),
    ],
)
def test_an_invalid_condition_is_rejected(world, condition):
    with pytest.raises(InvalidQueryError):
        EventsStream(world.scan_plan(), EventsQuery(conditions=[condition]))


def test_values_given_as_text_are_read_as_the_attributes_type(world):
    spec = [
        Condition("qty", ">", "10"),
        Condition("is_buy", "=", "true"),
        Condition("at", ">", "2023-11-14T22:13:20Z"),
        Condition("_ts", ">", "2023-11-14T22:13:21Z"),
    ]
    found = to_rows(events_table(world.scan_plan(), EventsQuery(conditions=spec, columns=["qty", "is_buy", "at"])))
    second = 1_700_000_000_000
    expected = [e for e in world.events if (e.qty or 0) > 10 and e.is_buy and (e.at or 0) > second]
    expected = [e for e in expected if e.timestamp_ms > second + 1_000]
    assert [tuple(row.values()) for row in found] == [(e.qty, e.is_buy, e.at) for e in expected]


def test_an_unknown_column_is_rejected(world):
    with pytest.raises(InvalidQueryError, match="nothing"):
        EventsStream(world.scan_plan(), EventsQuery(columns=["nothing"]))


def test_the_error_for_an_unknown_attribute_suggests_a_fix():
    with pytest.raises(InvalidQueryError, match="timesplit topics alter"):
        column_type("qty", None)
    with pytest.raises(InvalidQueryError, match="called _key"):
        column_type("key", None)


def test_batches_stay_small_whatever_the_payload(world, monkeypatch):
    monkeypatch.setattr(answers, "BATCH_BYTES", 20_000)
    sizes = [batch.nbytes for batch in EventsStream(world.scan_plan(), EventsQuery())]
    assert max(sizes[4:]) < 40_000
    assert len(sizes) > len(world.events) * 100 // 40_000


@pytest.mark.parametrize("condition", [None, Condition(TEXT, "=", "true"), Condition("_key", "!=", "x")])
def test_rows_that_are_too_large_together_are_fetched_in_pieces(world, monkeypatch, condition):
    query = EventsQuery(conditions=[condition] if condition else [])
    expected, sizes = events_table(world.scan_plan(), query), []
    convert = payloads.spans_to_arrow

    def measure(spans):
        sizes.append((spans.ends - spans.starts).sum())
        return convert(spans)

    monkeypatch.setattr("store.limits.payload_size.PAYLOAD_BYTES_MAX", 20_000)
    monkeypatch.setattr(payloads, "spans_to_arrow", measure)
    batches = [*EventsStream(world.scan_plan(), query)]
    assert len(expected) > 1_000
    assert pa.Table.from_batches(batches) == expected
    assert max(sizes) <= 20_000
    assert max(one.column("_value").nbytes for one in batches) <= 20_000


def test_a_limit_reads_no_more_than_the_first_row_groups(world):
    reading = world.scan_plan()
    assert len(events_table(reading, EventsQuery(limit_count=10))) == 10
    assert reading.counts.row_groups <= 4
    reading = world.scan_plan()
    query = EventsQuery(limit_count=10, order=Order.TIME_DESCENDING, columns=["_ts"])
    assert to_rows(events_table(reading, query)) == [{"_ts": e.timestamp_ms} for e in world.events[:-11:-1]]


def test_arrival_order_without_a_limit_is_bounded(world, monkeypatch):
    monkeypatch.setattr(event_queries, "ARRIVAL_EVENTS_MAX", 1000)
    with pytest.raises(QueryTooLargeError):
        events_table(world.scan_plan(), EventsQuery(order=Order.ARRIVAL, columns=["_ts"]))
    found = events_table(world.scan_plan(), EventsQuery(order=Order.ARRIVAL, columns=["_offset"], limit_count=300))
    assert found["_offset"].to_pylist() == list(range(300))


@pytest.mark.parametrize(
    "by", [["symbol"], ["_key"], ["_partition"], ["is_buy", "symbol"], ["qty"], ["price"], ["price", "is_buy"]]
)
def test_the_newest_event_of_each_group_equals_brute_force(world, by):
    span = random_span(world, np.random.default_rng(len(by[0])))
    complete = Complete.WATERMARK if by == ["_key"] else Complete.NOW
    expected: dict[tuple, Trade] = {}
    for event in within(world, span):
        if (complete is Complete.NOW or world.is_settled(event)) and event.is_buy is not None:
            expected[tuple(getattr(event, name.removeprefix("_")) for name in by)] = event
    conditions = [Condition("is_buy", "!=", None)]
    spec = {"span": span, "order": Order.TIME_DESCENDING, "complete": complete, "conditions": conditions}
    found = to_rows(events_table(world.scan_plan(), EventsQuery(newest_by=by, **spec)))
    rows = [
        event_row(world, event) for event in sorted(expected.values(), key=lambda event: event.sort_key, reverse=True)
    ]
    if complete is Complete.WATERMARK:
        rows = [{name: value for name, value in row.items() if name != "_unsettled"} for row in rows]
    assert found == rows
    query = EventsQuery(newest_by=by, limit_count=2, columns=["_offset"], **spec)
    assert to_rows(events_table(world.scan_plan(), query)) == [{"_offset": row["_offset"]} for row in rows[:2]]


def test_too_many_groups_are_rejected_before_the_result_starts(world, monkeypatch):
    monkeypatch.setattr("store.aggregation.group_table.GROUPS_MAX", 100)
    for by, error in ((["qty", "at"], QueryTooLargeError), (["_offset"], InvalidQueryError)):
        with pytest.raises(error):
            EventsStream(world.scan_plan(), EventsQuery(newest_by=by, order=Order.TIME_DESCENDING))


# --- aggregates


ALL_MEASURES = [
    Measure(Function.COUNT),
    *(
        Measure(function, name)
        for name in ("qty", "price")
        for function in (Function.SUM, Function.MEAN, Function.OHLC, Function.STDDEV, Function.VAR)
    ),
    *(Measure(function, "at") for function in (Function.MIN, Function.MAX)),
    *(Measure(function, name) for name in NAMES for function in (Function.COUNT, Function.FIRST, Function.LAST)),
]


# These measures cannot be computed from node summaries.
BUFFERING_MEASURES = [
    *(
        Measure(Function.QUANTILE, name, word, rank)
        for name in ("qty", "at")
        for word, rank in (("p5", 0.05), ("p99", 0.99))
    ),
    Measure(Function.QUANTILE, "price", "median", 0.5),
    *(Measure(Function.DISTINCT, name) for name in (*NAMES, "_key")),
]


def brute_force(some: list[Trade], measures: list[Measure]) -> dict:
    row = {}
    for measure in measures:
        function, name = measure.function, measure.attribute
        found = [] if name is None else [getattr(event, name.removeprefix("_")) for event in some]
        values = [value for value in found if value is not None]
        if function is Function.COUNT:
            row["count" if name is None else f"count({name})"] = len(some) if name is None else len(values)
        elif function is Function.OHLC:
            four = [values[0], max(values), min(values), values[-1]] if values else [None] * 4
            row |= dict(zip((f"{n}({name})" for n in ("open", "high", "low", "close")), four, strict=True))
        elif function is Function.DISTINCT:
            row[f"distinct({name})"] = len(set(values))
        elif function is Function.QUANTILE:
            row[f"{measure.word}({name})"] = float(np.quantile(values, measure.rank)) if values else None
        else:
            row[f"{function}({name})"] = one_value(function, values) if values else None
    return row


def variance(values: list) -> float | None:
    count = len(values)
    if count < 2:
        return None
    if isinstance(values[0], int):
        return (count * sum(value * value for value in values) - sum(values) ** 2) / (count * (count - 1))
    mean = math.fsum(values) / count
    return math.fsum((value - mean) ** 2 for value in values) / (count - 1)


def one_value(function: Function, values: list):
    total = sum(values) if isinstance(values[0], int) else (None if isinstance(values[0], str) else math.fsum(values))
    match function:
        case Function.SUM:
            return total
        case Function.MEAN:
            return total / len(values)
        case Function.VAR:
            return variance(values)
        case Function.STDDEV:
            return None if (found := variance(values)) is None else math.sqrt(found)
        case Function.MIN:
            return min(values)
        case Function.MAX:
            return max(values)
        case _:
            return values[0 if function is Function.FIRST else -1]


def rows_match(found: dict, expected: dict) -> bool:
    assert list(found) == list(expected)
    return all(
        found[name] == pytest.approx(value, rel=1e-9, abs=1e-12) if isinstance(value, float) else found[name] == value
        for name, value in expected.items()
    )


@pytest.mark.parametrize("complete", list(Complete))
@pytest.mark.parametrize("count", sampled([6, 25], quick_count=1))
def test_aggregates_without_windows_equal_brute_force(world, complete, count):
    rng = np.random.default_rng(7)
    for span in [ALL_TIME, *(random_span(world, rng) for _ in range(count))]:
        expected = [e for e in within(world, span) if complete is Complete.NOW or world.is_settled(e)]
        reading = world.scan_plan()
        query = AggregateQuery(span=span, measures=ALL_MEASURES, complete=complete)
        (row,) = to_rows(aggregate_table(reading, query))
        row.pop("_unsettled", None)
        assert rows_match(row, brute_force(expected, ALL_MEASURES))
        # Node summaries give the same results, but only for attributes with aggregates.
        measures = [m for m in ALL_MEASURES if m.attribute in {None, "qty", "price", "at"}]
        (row,) = to_rows(aggregate_table(reading, AggregateQuery(span=span, measures=measures, complete=complete)))
        row.pop("_unsettled", None)
        assert rows_match(row, brute_force(expected, measures))


@pytest.mark.parametrize("every_ms", [1, 7, 250, 1000, 100_000])
@pytest.mark.parametrize("node_events", [0, 1 << 40])
def test_windows_are_aligned_and_equal_brute_force_from_nodes_and_from_scans(world, every_ms, node_events, monkeypatch):
    monkeypatch.setattr("store.query.aggregate_executor.NODE_WINDOW_EVENTS", node_events)
    measures = [m for m in ALL_MEASURES if m.attribute in {None, "qty", "price", "at"}]
    rng = np.random.default_rng(every_ms)
    span, origin = random_span(world, rng), int(rng.integers(-5000, 5000))
    reading = world.scan_plan()
    query = AggregateQuery(span=span, measures=measures, every_ms=every_ms, origin_ms=origin)
    found = to_rows(aggregate_table(reading, query))
    windows: dict[int, list[Trade]] = {}
    for event in within(world, span):
        start = (event.timestamp_ms - origin) // every_ms * every_ms + origin
        windows.setdefault(start, []).append(event)
    assert [row["window_start"] for row in found] == sorted(windows)
    for row in found:
        some = windows[row["window_start"]]
        assert row.pop("window_end") - row.pop("window_start") == every_ms
        unsettled = row.pop("_unsettled")
        assert rows_match(row, brute_force(some, measures))
        if any(not world.is_settled(event) for event in some):
            assert unsettled
    assert (reading.counts.windows > 0) == (node_events == 0)


@pytest.mark.parametrize(
    "by", [["symbol"], ["is_buy", "_partition"], ["_key"], ["qty"], ["symbol", "is_buy", "_key"], ["price"]]
)
@pytest.mark.parametrize("every_ms", [None, 900])
def test_groups_equal_brute_force(world, by, every_ms):
    span = random_span(world, np.random.default_rng(len(by)))
    measures = [
        Measure(Function.COUNT),
        Measure(Function.SUM, "qty"),
        Measure(Function.OHLC, "price"),
        *BUFFERING_MEASURES,
    ]
    query = AggregateQuery(span=span, measures=measures, by=by, every_ms=every_ms, complete=Complete.WATERMARK)
    groups: dict[tuple, list[Trade]] = {}
    for event in within(world, span):
        if world.is_settled(event):
            key = [getattr(event, name.removeprefix("_")) for name in by]
            start = [] if every_ms is None else [event.timestamp_ms // every_ms * every_ms]
            groups.setdefault((*start, *key), []).append(event)
    found = to_rows(aggregate_table(world.scan_plan(), query))
    assert len(found) == len(groups)
    seen = set()
    for row in found:
        start = [] if every_ms is None else [row.pop("window_start"), row.pop("window_end")][:1]
        key = (*start, *(row.pop(name) for name in by))
        seen.add(key)
        assert rows_match(row, brute_force(groups[key], measures))
    assert seen == set(groups)


@pytest.mark.parametrize("by", [[], ["symbol"], ["is_buy", "_key"]])
@pytest.mark.parametrize("conditions", [[], [Condition("symbol", "=", "S1")], [Condition("qty", ">", 0)]])
def test_a_repeated_query_gives_the_same_result(world, by, conditions):
    measures = [measure for measure in ALL_MEASURES if measure.function not in {Function.VAR, Function.STDDEV}]
    span = random_span(world, np.random.default_rng(3))
    spec = {"span": span, "by": by, "conditions": conditions, "every_ms": 40}
    first, again = world.scan_plan(), world.scan_plan()
    found = to_rows(aggregate_table(first, AggregateQuery(measures=measures, **spec)))
    assert to_rows(aggregate_table(again, AggregateQuery(measures=measures, **spec))) == found
    # Compare with a query whose measures need all values, which forces the events to be read again.
    rescanned = to_rows(
        aggregate_table(world.scan_plan(), AggregateQuery(measures=[*measures, *BUFFERING_MEASURES], **spec))
    )
    assert len(rescanned) == len(found) > 0
    for row, other in zip(found, rescanned, strict=True):
        assert rows_match(row, {name: other[name] for name in row})


def test_sort_keys_are_read_only_if_another_source_may_have_the_same_timestamp(world, monkeypatch):
    edges = [Measure(Function.FIRST, "price"), Measure(Function.LAST, "price")]
    # Measures that need all values force the events to be read again, with their sort keys.
    for sources, may_read in (([world.sources[0]], False), (world.sources, True)):
        reading = ScanPlan(sources=sources, schema=SCHEMA, tick=world.tick)
        spec = {"by": ["symbol"], "every_ms": 41}
        rescanned = to_rows(aggregate_table(reading, AggregateQuery(measures=[*edges, *BUFFERING_MEASURES], **spec)))
        with monkeypatch.context() as patch:
            if not may_read:
                patch.setattr(
                    "store.runs.columns.RunColumns.positions", lambda *_, **__: pytest.fail("places are read")
                )
            found = to_rows(aggregate_table(reading, AggregateQuery(measures=edges, **spec)))
        assert [{name: row[name] for name in found[0]} for row in rescanned] == found


@pytest.mark.parametrize("order", list(Order))
def test_events_are_found_by_a_text_anywhere_in_the_record(world, order):
    span = random_span(world, np.random.default_rng(3))
    conditions = [Condition(TEXT, "~", "s1"), Condition("qty", ">", 0)]
    query = EventsQuery(span=span, conditions=conditions, order=order, columns=["_partition", "_offset"])
    found = {(row["_partition"], row["_offset"]) for row in to_rows(events_table(world.scan_plan(), query))}
    expected = {e.sort_key[1:] for e in within(world, span) if e.value and b"S1" in e.value and (e.qty or 0) > 0}
    assert found == expected
    for _ in range(2):
        (row,) = to_rows(aggregate_table(world.scan_plan(), AggregateQuery(span=span, conditions=conditions)))
        assert row["count"] == len(expected) > 0


def test_windows_that_do_not_fit_in_memory_together_are_computed_in_turn(world, monkeypatch):
    monkeypatch.setattr("store.aggregation.value_buffer.VALUES_MAX", 700 * len(BUFFERING_MEASURES))
    with pytest.raises(QueryTooLargeError, match="approx_quantile"):
        aggregate_table(world.scan_plan(), AggregateQuery(measures=BUFFERING_MEASURES))
    found = to_rows(aggregate_table(world.scan_plan(), AggregateQuery(measures=BUFFERING_MEASURES, every_ms=500)))
    windows: dict[int, list[Trade]] = {}
    for event in world.events:
        windows.setdefault(event.timestamp_ms // 500 * 500, []).append(event)
    assert [row["window_start"] for row in found] == sorted(windows)
    for row in found:
        some = windows[row.pop("window_start")]
        assert rows_match({name: row[name] for name in list(row)[1:-1]}, brute_force(some, BUFFERING_MEASURES))


def test_windows_of_a_time_zone_are_filled_and_end_where_the_next_begin(world):
    hour = 3_600_000
    span = TimeRange(first_ms=1_698_530_400_000, end_ms=1_698_624_000_000)  # 2023-10-29, Berlin, and an hour more
    spec = {"span": span, "fill": Fill.ZERO, "zone": load_zone("Europe/Berlin")}
    for every_ms, hours in ((24 * hour, [25, 24]), (6 * hour, [7, 6, 6, 6, 6]), (hour, [1] * 26)):
        found = to_rows(aggregate_table(world.scan_plan(), AggregateQuery(every_ms=every_ms, **spec)))
        assert [(row["window_end"] - row["window_start"]) // hour for row in found] == hours
        assert [row["window_end"] for row in found[:-1]] == [row["window_start"] for row in found[1:]]
    (row,) = to_rows(aggregate_table(world.scan_plan(), AggregateQuery(every_months=12, complete=Complete.WATERMARK)))
    assert (row["window_start"], row["window_end"]) == (1_672_531_200_000, 1_704_067_200_000)


@pytest.mark.parametrize("node_events", [0, 1 << 40])
def test_calendar_windows_can_use_node_summaries(world, node_events, monkeypatch):
    monkeypatch.setattr("store.query.aggregate_executor.NODE_WINDOW_EVENTS", node_events)
    reading = world.scan_plan()
    query = AggregateQuery(
        measures=[Measure(Function.STDDEV, "price")], every_ms=86_400_000, zone=load_zone("Asia/Tokyo")
    )
    (row,) = to_rows(aggregate_table(reading, query))
    assert row["stddev(price)"] == pytest.approx(
        math.sqrt(variance([e.price for e in world.events if e.price is not None]))
    )
    assert (reading.counts.windows > 0) == (node_events == 0)


def test_rows_are_ordered_by_window_then_group_with_null_first(world):
    table = aggregate_table(world.scan_plan(), AggregateQuery(by=["symbol"], every_ms=500))
    keys = [(row["window_start"], row["symbol"] is not None, row["symbol"] or "") for row in to_rows(table)]
    assert keys == sorted(keys)
    assert table.schema.names == ["window_start", "window_end", "symbol", "count", "_unsettled"]


@pytest.mark.parametrize("fill", list(Fill))
def test_a_fill_adds_every_window_of_the_requested_range(world, fill):
    first = world.events[0].timestamp_ms
    span = TimeRange(first_ms=first - 100, end_ms=first + 100)
    measures = [Measure(Function.COUNT), Measure(Function.SUM, "qty"), Measure(Function.LAST, "symbol")]
    query = AggregateQuery(span=span, measures=measures, every_ms=1, fill=fill)
    found = to_rows(aggregate_table(world.scan_plan(), query))
    events_at: dict[int, list[Trade]] = {}
    for event in within(world, span):
        events_at.setdefault(event.timestamp_ms, []).append(event)
    expected, before = [], {"sum(qty)": None, "last(symbol)": None}
    for start in range(span.first_ms, span.end_ms):
        if start in events_at:
            row = brute_force(events_at[start], measures)
            before = {name: before[name] if row[name] is None else row[name] for name in before}
            if fill is Fill.PREVIOUS:
                row |= before
        elif fill is Fill.NONE:
            continue
        else:
            nothing = {"sum(qty)": 0 if fill is Fill.ZERO else None, "last(symbol)": None}
            row = {"count": 0, **({n: before[n] for n in nothing} if fill is Fill.PREVIOUS else nothing)}
        expected.append({"window_start": start, "window_end": start + 1, **row})
    assert [{name: value for name, value in row.items() if name != "_unsettled"} for row in found] == expected
    assert (len(found) == 200) == (fill is not Fill.NONE)


@pytest.mark.parametrize("has_condition", [False, True])
def test_a_fill_over_a_range_without_events_has_every_window(world, has_condition):
    """An empty window counts 0. No rows are added if the range is open-ended or the groups are unknown."""
    first = world.events[0].timestamp_ms if has_condition else world.events[-1].timestamp_ms + 5_000
    conditions = [Condition("symbol", "=", "nobody's")] if has_condition else []
    span, measures = (
        TimeRange(first_ms=first, end_ms=first + 30),
        [Measure(Function.COUNT), Measure(Function.SUM, "qty")],
    )

    def found(**spec):
        spec = {"span": span, "fill": Fill.ZERO, **spec}
        query = AggregateQuery(measures=measures, every_ms=10, origin_ms=first, conditions=conditions, **spec)
        return [
            (row["window_start"] - first, row["count"], row["sum(qty)"])
            for row in to_rows(aggregate_table(world.scan_plan(), query))
        ]

    assert found() == [(0, 0, 0), (10, 0, 0), (20, 0, 0)]
    assert found(fill=Fill.PREVIOUS) == [(0, 0, None), (10, 0, None), (20, 0, None)]
    assert found(fill=Fill.NONE) == found(by=["symbol"]) == found(span=TimeRange(first_ms=first, end_ms=first)) == []
    assert found(span=TimeRange(first_ms=span.first_ms)) == []


def test_a_fill_with_groups_gives_each_group_every_window(world):
    query = AggregateQuery(by=["is_buy"], every_ms=100, fill=Fill.NULL)
    found = to_rows(aggregate_table(world.scan_plan(), query))
    first, last = (world.events[i].timestamp_ms // 100 for i in (0, -1))
    assert [(row["window_start"] // 100, row["is_buy"]) for row in found] == [
        (k, value) for k in range(first, last + 1) for value in (None, False, True)
    ]
    assert sum(row["count"] for row in found) == len(world.events)


def test_fill_prev_keeps_the_last_value_of_each_column_and_group(world):
    first = world.events[0].timestamp_ms
    measures = [Measure(Function.COUNT), Measure(Function.LAST, "qty"), Measure(Function.MEAN, "price")]
    span = TimeRange(first_ms=first, end_ms=first + 3_000)

    def frame(fill):
        query = AggregateQuery(span=span, measures=measures, by=["is_buy"], every_ms=5, fill=fill)
        return aggregate_table(world.scan_plan(), query).to_pandas()

    sparse, filled = frame(Fill.NULL), frame(Fill.PREVIOUS)
    assert ((sparse["count"] > 0) & sparse["last(qty)"].isna()).any(), "some windows have events that lack a value"
    columns = ["last(qty)", "mean(price)"]
    assert filled[columns].equals(sparse.groupby("is_buy", dropna=False)[columns].ffill())
    assert filled["count"].equals(sparse["count"])


def test_a_fill_of_too_many_windows_is_rejected(world):
    span = TimeRange(first_ms=0, end_ms=world.events[-1].timestamp_ms)
    with pytest.raises(QueryTooLargeError):
        aggregate_table(world.scan_plan(), AggregateQuery(span=span, every_ms=1, fill=Fill.ZERO))


def test_rows_that_are_not_final_are_marked(world):
    query = AggregateQuery(every_ms=10)
    found = {row["window_start"]: row["_unsettled"] for row in to_rows(aggregate_table(world.scan_plan(), query))}
    for start, mark in found.items():
        some = [e for e in world.events if start <= e.timestamp_ms < start + 10]
        is_final = start + 9 <= world.tick.watermark_ms and all(world.is_settled(e) for e in some)
        assert mark == (None if is_final else True)
    assert set(found.values()) == {None, True}


def test_without_a_tick_only_history_is_final(world):
    reading = ScanPlan(sources=world.sources, schema=SCHEMA, tick=None)
    (row,) = to_rows(aggregate_table(reading, AggregateQuery(complete=Complete.WATERMARK)))
    assert row == {"count": sum(one.count for one in world.sources if one.is_historic)}
    assert len(events_table(reading, EventsQuery(complete=Complete.WATERMARK, columns=["_ts"]))) == row["count"]
    nothing = ScanPlan(sources=[one for one in world.sources if not one.is_historic], schema=SCHEMA)
    assert to_rows(aggregate_table(nothing, AggregateQuery(complete=Complete.WATERMARK))) == [{"count": 0}]


def test_sums_of_long_are_exact_beyond_64_bits(world):
    some = [e for e in world.events if e.qty is not None and e.qty > 1 << 60]
    assert sum(e.qty for e in some) > 1 << 64
    spec = [Condition("qty", ">", 1 << 60)]
    measures = [Measure(Function.SUM, "qty"), Measure(Function.COUNT, "qty")]
    table = aggregate_table(world.scan_plan(), AggregateQuery(conditions=spec, measures=measures))
    assert int(table["sum(qty)"][0].as_py()) == sum(e.qty for e in some)
    assert table["count(qty)"].to_pylist() == [len(some)]


def test_no_events_give_one_row_without_groups_and_none_with(world):
    span = TimeRange(first_ms=5, end_ms=6)
    measures = [Measure(Function.COUNT), Measure(Function.SUM, "qty"), Measure(Function.MEAN, "price")]
    (row,) = to_rows(aggregate_table(world.scan_plan(), AggregateQuery(span=span, measures=measures)))
    assert row == {"count": 0, "sum(qty)": None, "mean(price)": None, "_unsettled": None}
    assert len(aggregate_table(world.scan_plan(), AggregateQuery(span=span, by=["symbol"]))) == 0
    assert len(aggregate_table(ScanPlan(sources=[]), AggregateQuery(every_ms=10))) == 0
    assert to_rows(aggregate_table(ScanPlan(sources=[]), AggregateQuery()))[0]["count"] == 0
    assert len(events_table(ScanPlan(sources=[]), EventsQuery())) == 0


@pytest.mark.parametrize(
    "query",
    [
        AggregateQuery(every_ms=0),
        AggregateQuery(fill=Fill.NULL),
        AggregateQuery(measures=[]),
        AggregateQuery(measures=[Measure(Function.SUM)]),
        AggregateQuery(measures=[Measure(Function.SUM, "symbol")]),
        AggregateQuery(measures=[Measure(Function.MAX, "is_buy")]),
        AggregateQuery(measures=[Measure(Function.SUM, "at")]),
        AggregateQuery(measures=[Measure(Function.COUNT, "_key")]),
        AggregateQuery(measures=[Measure(Function.VAR, "symbol")]),
        AggregateQuery(measures=[Measure(Function.QUANTILE, "is_buy", "median", 0.5)]),
        AggregateQuery(zone=UTC),
        AggregateQuery(every_ms=7 * 3_600_000, zone=UTC),
        AggregateQuery(every_ms=3_600_000, zone=UTC, origin_ms=5),
        AggregateQuery(measures=[Measure(Function.COUNT), Measure(Function.COUNT)]),
        AggregateQuery(by=["_ts"]),
        AggregateQuery(by=["nothing"]),
    ],
)
def test_an_invalid_aggregate_query_is_rejected(world, query):
    with pytest.raises(InvalidQueryError):
        aggregate_table(world.scan_plan(), query)


def test_the_number_of_groups_is_limited(world, monkeypatch):
    monkeypatch.setattr("store.aggregation.group_table.GROUPS_MAX", 100)
    with pytest.raises(QueryTooLargeError):
        aggregate_table(world.scan_plan(), AggregateQuery(every_ms=1))


def test_the_plan_reports_what_was_read(world):
    reading = world.scan_plan()
    measures = [Measure(Function.SUM, "qty")]
    aggregate_table(reading, AggregateQuery(measures=measures))
    assert reading.counts.mapping() == {
        "roots": 4, "nodes": 0, "row_groups": 0, "live": 3, "blocks": 0, "events": 0, "windows": 0, "skipped": 0
    }  # fmt: skip
    reading = world.scan_plan()
    span = TimeRange(first_ms=world.events[700].timestamp_ms, end_ms=world.events[-1].timestamp_ms)
    aggregate_table(reading, AggregateQuery(span=span, measures=measures))
    assert reading.counts.nodes > 0
    assert 1 <= reading.counts.row_groups <= 2
    assert reading.counts.roots >= 2
    reading = world.scan_plan()
    aggregate_table(reading, AggregateQuery(span=span, by=["symbol"]))
    assert reading.counts.events >= len(within(world, span))


@pytest.mark.parametrize("count", sampled([1_000, 10_000], quick_count=1))
def test_summaries_of_random_ranges_equal_brute_force(world, count):
    ts = np.array([event.timestamp_ms for event in world.events])
    # Exact sums of the first i events, as Python integers.
    sums = np.cumsum([0, *(event.qty or 0 for event in world.events)], dtype=object)
    values = np.array([0 if event.qty is None else event.qty for event in world.events])
    is_null = np.array([event.qty is None for event in world.events])
    rng = np.random.default_rng(99)
    first, last = int(ts[0]) - 20, int(ts[-1]) + 20
    reading = world.scan_plan()
    starts, lengths = rng.integers(first, last, count), rng.integers(1, last - first, count)
    for i, (start, length) in enumerate(zip(starts.tolist(), lengths.tolist(), strict=True)):
        span = TimeRange(first_ms=start, end_ms=start + length)
        a, b = int(ts.searchsorted(span.first_ms)), int(ts.searchsorted(span.end_ms))
        found = merge_all((one.summary(span, ["qty"]) for one in reading.sources_in(span)), ["qty"])
        some = values[a:b][~is_null[a:b]]
        qty = found.attributes["qty"]
        assert (found.count, qty.count, qty.sum) == (b - a, len(some), sums[b] - sums[a])
        if len(some):
            assert (qty.min, qty.max) == (some.min(), some.max())
            assert (qty.first.value, qty.last.value) == (some[0], some[-1])
        if i % 50 == 0:
            measures = [Measure(Function.COUNT), Measure(Function.OHLC, "qty")]
            (row,) = to_rows(aggregate_table(reading, AggregateQuery(span=span, measures=measures)))
            row.pop("_unsettled")
            assert row == brute_force(world.events[a:b], measures)


def test_a_topic_without_a_schema_can_be_queried(tmp_path):
    log = Log(tmp_path / "log", make_trades(400, seed=3)).write(3)
    manifest = run_job(make_job(log, tmp_path / "split", make_ticks(log, 3, 2), schema_text=None))
    reading = ScanPlan(sources=open_split(tmp_path / "split", manifest).runs)
    table = events_table(reading, EventsQuery(conditions=[Condition("_partition", "=", 1)]))
    assert table.column_names == [*SORT_COLUMNS, "_key", "_value", "_headers", "_unsettled"]
    assert table["_value"].to_pylist() == [event.value for event in in_order(log.events) if event.partition == 1]
    assert to_rows(aggregate_table(reading, AggregateQuery(complete=Complete.WATERMARK))) == [{"count": 400}]
