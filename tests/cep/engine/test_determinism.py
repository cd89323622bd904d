"""Determinism: rows do not depend on arrival order, batch boundaries or the number of workers."""

import random
from collections import defaultdict
from collections.abc import Sequence

import pytest

import cep
from cep.dsl.streams import EventStream, MergeContext, MergePlan
from cep.engine.graph import EVENTS, StreamNode
from cep.engine.pipeline import Pipeline
from cep.engine.readers import ReadResult
from cep.engine.records import encode_row
from cep.model.events import NEVER_MS, Event

PARTITIONS = 4
GROUPS = 7
END_MS = 1 << 40
SerializedRows = dict[tuple[int, object], list[tuple[str, str, int, bytes]]]
"""The serialized rows of each result and group."""


def make_events() -> list[Event]:
    """Generate events of two topics, some with equal timestamps and some with missing or non-numeric values."""
    rng, found = random.Random(5), list[Event]()
    for n in range(700):
        g, topic = rng.randrange(GROUPS), rng.randrange(2)
        x = rng.choice([None, "none", True]) if rng.random() < 0.02 else round(rng.gauss(100, 7), 2)
        attributes = {"g": g, "x": x, "n": n} if rng.random() < 0.97 else {"g": g}
        found.append(Event(rng.randrange(6_000), topic, g % PARTITIONS, n, attributes, b"%d" % g))
    return sorted(found)


EVENT_LIST = make_events()


def make_outputs() -> list[StreamNode]:
    """Build outputs that use every kind of operator, some of them chained."""
    merged = MergeContext(
        MergePlan(topics=("a", "b"), is_committed=True, lateness_ms=0, idle_ms=0, key="g"), runner=None
    )
    both = EventStream(merged, EVENTS)
    keyed, left, right = both.group_by("g"), both.only("a"), both.only("b")
    candles = keyed.tumbling("500ms").agg(cep.count(), cep.ohlc("x"), cep.p90("x"), cep.sum("x")).final()
    averages = candles.group_by("g").running(fast=cep.ema("close(x)", 2), slow=cep.ema("close(x)", 5))
    rise = cep.pattern("low", cep.col("x") < 98).followed_by("high", cep.col("x") > 104).one_or_more().within("300ms")
    found = [
        candles,
        keyed.hopping("1s", every="200ms").agg(cep.mean("x"), cep.stddev("x")),
        keyed.sliding("400ms").agg(cep.median("x"), cep.distinct("n")),
        keyed.session("60ms").agg(cep.count(), cep.first("n"), cep.last("n")),
        keyed.count_window(5).agg(cep.sum("x"), cep.max("n")),
        left.group_by("g").interval_join(right, before="20ms", after="30ms", how="outer"),
        left.group_by("g").asof_join(right, tolerance="100ms", direction="nearest"),
        left.group_by("g").table_join(right.group_by("g")),
        averages.group_by("g").crossing("fast", "slow"),
        keyed.match(rise.skip_past_last_event()),
    ]
    return [one.node for one in found]


def new_pipeline(nodes: Sequence[StreamNode], after_ms: int = NEVER_MS, **more: object) -> Pipeline:
    return Pipeline([0, 1], nodes, **{"complete_ms": [after_ms] * 2, "emitted_ms": NEVER_MS, **more})


def step(pipeline: Pipeline, events: Sequence[Event], watermark_ms: int, found: SerializedRows) -> None:
    for stream in (0, 1):
        pipeline.feed(stream, ReadResult([event for event in events if event[1] == stream], (), watermark_ms))
    for place, rows in enumerate(pipeline.step()[1]):
        for row in rows:
            found[place, row.values["g"]].append((row.row_id, row.key, row.timestamp_ms, encode_row(row)))


def run_in_one_batch() -> SerializedRows:
    found: SerializedRows = defaultdict(list)
    step(new_pipeline(make_outputs()), EVENT_LIST, END_MS, found)
    return found


def run_partitioned(seed: int) -> SerializedRows:
    """Compute the rows with workers that each own one partition and occasionally hand it over."""
    rng, found = random.Random(seed), defaultdict(list)
    handed_over_max, disorder_ms = rng.choice([0, 1, 6]), rng.choice([1, 100, 2_000])

    def arriving(partition: int, after_ms: int) -> list[Event]:
        events = [event for event in EVENT_LIST if event[2] == partition and event[0] > after_ms]
        return sorted(events, key=lambda event: event[0] + rng.randrange(disorder_ms))

    for partition in range(PARTITIONS):
        left, pipeline, kept = arriving(partition, NEVER_MS), new_pipeline(make_outputs()), defaultdict[str, dict](dict)
        size_max, handed_over = 1 << rng.randrange(3, 14), 0
        while left:
            size = rng.randint(1, size_max)
            arrived, left = left[:size], left[size:]
            step(pipeline, arrived, min([event[0] - 1 for event in left], default=END_MS), found)
            if handed_over < handed_over_max and rng.random() < 0.3:
                handed_over += 1
                for name, changes in pipeline.changes().items():
                    kept[name] |= changes
                after_ms = max(NEVER_MS, pipeline.replay_from_ms - 1)
                states = {name: [one for one in state.items() if one[1] is not None] for name, state in kept.items()}
                left = arriving(partition, after_ms) if left else []
                pipeline = new_pipeline(
                    make_outputs(),
                    after_ms,
                    emitted_ms=pipeline.emitted_ms,
                    begins_ms=pipeline.begins_ms,
                    restored=states,
                )
    return found


def check(seeds: range) -> None:
    baseline = run_in_one_batch()
    assert {place for place, _ in baseline} == set(range(len(make_outputs())))
    for seed in seeds:
        assert run_partitioned(seed) == baseline, seed


def test_output_bytes_do_not_depend_on_arrival_order() -> None:
    check(range(3))


@pytest.mark.evidence
@pytest.mark.timeout(600)
@pytest.mark.parametrize("hundred", range(10))
def test_output_bytes_do_not_depend_on_arrival_order_for_a_thousand_seeds(hundred: int) -> None:
    check(range(100 * hundred + 3, 100 * hundred + 103))
