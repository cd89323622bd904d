"""Chained operators give the same results for any batching and after a restart at any time."""

import random
from collections.abc import Callable, Sequence

import pytest

import cep
from cep.dsl.streams import MergeContext, MergePlan, Stream
from cep.dsl.windows import make_revision_node
from cep.engine import graph
from cep.engine.graph import StreamNode, iter_settings
from cep.engine.pipeline import Pipeline
from cep.engine.readers import ReadResult
from cep.model.events import NEVER_MS, Event, Row
from cep.operators.tumbling_windows import TumblingPlan
from tests.support.tiers import sampled
from tests.support.window_nodes import make_tumbling_node

PLAN = MergePlan(topics=("a", "b"), is_committed=True, lateness_ms=0, idle_ms=0)
TIMES = sorted((n * 37) % 500 for n in range(200))
EVENTS = [Event(ms, n % 2, 0, n, {"g": n % 3, "x": n}) for n, ms in enumerate(TIMES)]


def make_outputs() -> list[StreamNode]:
    """Build three outputs: sums per 10 ms, the halves of the large sums, and their maximum per 70 ms."""
    small = make_tumbling_node(TumblingPlan(name="small", size_ms=10, by=("g",), aggregates=(cep.sum("x"),)))
    chosen = (
        Stream(MergeContext(PLAN, runner=None), small).filter(cep.col("sum(x)") > 30).assign(half=cep.col("sum(x)") / 2)
    )
    large = TumblingPlan(name="large", size_ms=70, by=("g",), aggregates=(cep.max("half"), cep.count()))
    return [small, chosen.node, make_tumbling_node(large, chosen.node)]


def make_overlapping_outputs() -> list[StreamNode]:
    """Build overlapping windows on top of other overlapping windows."""
    chosen = Stream(MergeContext(PLAN, runner=None), StreamNode("events", ())).filter(cep.col("x") > 20).group_by("g")
    hopping = chosen.hopping("30ms", every="8ms").agg(cep.sum("x"), cep.median("x")).final().group_by("g")
    sessions = hopping.session("9ms").agg(cep.stddev("sum(x)"))
    sliding = hopping.sliding("50ms").agg(cep.mean("median(x)"), cep.distinct("sum(x)"))
    return [sessions.node, sliding.node, sliding.final().tumbling("100ms").agg(cep.last("mean(median(x))")).node]


def new_pipeline(nodes: Sequence[StreamNode]) -> Pipeline:
    return Pipeline([0, 1], nodes, complete_ms=[NEVER_MS] * 2, emitted_ms=NEVER_MS)


def run(pipeline: Pipeline, after_ms: int, watermarks_ms: list[int]) -> list[list[Row]]:
    found: list[list[Row]] = [[], [], []]
    for watermark_ms in watermarks_ms:
        for stream in (0, 1):
            events = [event for event in EVENTS if event.stream == stream and after_ms < event[0] <= watermark_ms]
            pipeline.feed(stream, ReadResult(events, (), watermark_ms))
        found = [before + more for before, more in zip(found, pipeline.step()[1], strict=True)]
        after_ms = watermark_ms
    return found


@pytest.mark.parametrize("make", [make_outputs, make_overlapping_outputs])
@pytest.mark.parametrize("seed", sampled(range(40), quick_count=5))
def test_chained_operators_resume_after_a_restart(make: Callable[[], list[StreamNode]], seed: int) -> None:
    rng = random.Random(seed)
    cuts = sorted({rng.randrange(600) for _ in range(12)} | {700})
    nodes = make()
    baseline, found = run(new_pipeline(nodes), NEVER_MS, [700]), []
    assert all(baseline)
    pipeline, after_ms = new_pipeline(nodes), NEVER_MS
    for cut in cuts:
        found.append(run(pipeline, after_ms, [cut]))
        after_ms = cut
        if rng.random() < 0.5:
            # A reader may have to start earlier than requested.
            after_ms = max(NEVER_MS, pipeline.replay_from_ms - 1 - rng.choice([0, 0, 1, 25]))
            pipeline = Pipeline([0, 1], nodes, complete_ms=[after_ms] * 2, emitted_ms=cut, begins_ms=pipeline.begins_ms)
    assert [[row for part in found for row in part[index]] for index in range(3)] == baseline


def test_the_resume_point_follows_the_oldest_needed_event_and_never_moves_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "PLACES_MAX", 16)
    monkeypatch.setattr(graph, "STATES_MAX", 16)
    merged = MergeContext(PLAN, runner=None)
    counted = Stream(merged, graph.EVENTS).count_window(3).agg(cep.sum("x")).final()
    running = Stream(merged, graph.EVENTS).group_by("g").running(total=cep.sum("x"))
    for source in (counted, running):
        sliding = source.sliding("1s").agg(cep.count(), name=f"of {source.node.name}")
        pipeline = Pipeline([0], [sliding.node], complete_ms=[NEVER_MS], emitted_ms=NEVER_MS)
        before_ms = NEVER_MS
        for ms in range(2_500):
            pipeline.feed(0, ReadResult([Event(ms, 0, 0, ms, {"g": 1, "x": 1})], (), ms))
            pipeline.step()
            pipeline.changes()
            assert pipeline.replay_from_ms >= before_ms
            before_ms = pipeline.replay_from_ms
            assert ms < 1_800 or ms - 1_700 <= before_ms <= ms - 990


def test_a_commit_early_in_a_replay_does_not_move_any_operator_back() -> None:
    """Otherwise the operator would see the row of a partial window, which was never emitted."""
    tens = Stream(MergeContext(PLAN, runner=None), graph.EVENTS).tumbling(10).agg(cep.count()).final()
    node = tens.filter(cep.col("count") == 1).tumbling(100).agg(cep.count()).node
    events = [Event(ms, 0, 0, ms, {}) for ms in (21, 28, 35)]
    pipeline, after_ms = Pipeline([0], [node], complete_ms=[NEVER_MS], emitted_ms=NEVER_MS), NEVER_MS
    rows: list[Row] = []
    # Each pair holds the watermarks that a worker reaches, and the time after which its successor starts reading.
    for watermarks_ms, again_ms in (([29, 50], 20), ([25], 25), ([200], 200)):
        for watermark_ms in watermarks_ms:
            pipeline.feed(0, ReadResult([one for one in events if after_ms < one[0] <= watermark_ms], (), watermark_ms))
            rows += pipeline.step()[1][0]
            after_ms = watermark_ms
        assert again_ms < pipeline.replay_from_ms
        after_ms, emitted_ms = again_ms, pipeline.emitted_ms
        pipeline = Pipeline([0], [node], complete_ms=[after_ms], emitted_ms=emitted_ms, begins_ms=pipeline.begins_ms)
    assert [row.values["count"] for row in rows] == [1]


def make_stateful_outputs() -> list[StreamNode]:
    """Build windows over stateful operators over windows, and a join of both with their source events."""
    merged = MergeContext(PLAN, runner=None)
    sums = Stream(
        merged, make_tumbling_node(TumblingPlan(name="sums", size_ms=10, by=("g",), aggregates=(cep.sum("x"),)))
    )
    going = sums.group_by("g").running(all=cep.sum("sum(x)"), fast=cep.ema("sum(x)", 2), slow=cep.ema("sum(x)", 9))
    crossings = going.group_by("g").crossing("fast", "slow")
    large = TumblingPlan(name="large", size_ms=70, by=("g",), aggregates=(cep.max("all"), cep.min("fast")))
    table = Stream(merged, graph.EVENTS).group_by("g").table_join(going)
    joined = table.group_by("g").interval_join(crossings, before=20, after=30, how="outer")
    return [make_tumbling_node(large, going.node), crossings.node, joined.node]


@pytest.mark.parametrize("is_state_saved", [True, False])
@pytest.mark.parametrize("seed", sampled(range(20), quick_count=2))
def test_stateful_operators_resume_from_saved_state_or_from_the_beginning(seed: int, is_state_saved: bool) -> None:
    """A worker may die after any commit, even while it is still replaying rows that were already emitted."""
    rng = random.Random(seed)
    pipeline = Pipeline([0, 1], make_stateful_outputs(), complete_ms=[NEVER_MS] * 2, emitted_ms=NEVER_MS)
    baseline = run(pipeline, NEVER_MS, [700])
    assert all(baseline)
    entries: dict[str, dict[str, bytes]] = {}
    pipeline = Pipeline([0, 1], make_stateful_outputs(), complete_ms=[NEVER_MS] * 2, emitted_ms=NEVER_MS)
    found: list[list[list[Row]]] = []
    after_ms = NEVER_MS
    for step in range(40):
        cut = 700 if step == 39 else min(699, max(after_ms, 0) + rng.choice([1, 20, 90, 400]))
        found.append(run(pipeline, after_ms, [cut]))
        after_ms = cut
        if rng.random() < 0.4:
            if is_state_saved:
                commit(pipeline, entries)
            assert is_state_saved or pipeline.replay_from_ms == NEVER_MS
            if rng.random() < 0.6:
                after_ms = max(NEVER_MS, pipeline.replay_from_ms - 1 - rng.choice([0, 0, 1, 25]))
                pipeline = Pipeline(
                    [0, 1], make_stateful_outputs(), complete_ms=[after_ms] * 2, emitted_ms=pipeline.emitted_ms,
                    begins_ms=pipeline.begins_ms,
                    restored={name: list(state.items()) for name, state in entries.items()},
                )  # fmt: skip
    assert [[row for part in found for row in part[index]] for index in range(3)] == baseline


def commit(pipeline: Pipeline, entries: dict[str, dict[str, bytes]]) -> None:
    """Apply the state changes to `entries`, as a compacted changelog topic would."""
    for name, changes in pipeline.changes().items():
        state = entries.setdefault(name, {})
        for key, value in changes.items():
            if value is None:
                state.pop(key, None)
            else:
                state[key] = value


def test_the_committed_settings_cover_all_upstream_operators() -> None:
    assert [settings[0] for settings in iter_settings(make_outputs()[2])] == ["large", "assign", "filter", "small"]


def test_late_events_produce_revisions_even_after_a_restart() -> None:
    plan = TumblingPlan(name="w", size_ms=10, aggregates=(cep.count(),))
    nodes = [make_tumbling_node(plan), make_revision_node(plan, "1s", StreamNode("events", ()))]
    late = [Event(3, 0, 0, 9, {}), Event(4, 0, 0, 10, {})]

    def new(emitted_ms: int) -> Pipeline:
        return Pipeline([0], nodes, complete_ms=[NEVER_MS], emitted_ms=emitted_ms)

    def counts(pipeline: Pipeline, arrived: ReadResult) -> list[list[tuple[int, object]]]:
        pipeline.feed(0, arrived)
        return [[(row.timestamp_ms, row.values["count"]) for row in rows] for rows in pipeline.step()[1]]

    pipeline = new(NEVER_MS)
    assert counts(pipeline, ReadResult([Event(ms, 0, 0, ms, {}) for ms in (1, 2, 12)], (), 15)) == [[(9, 2)], []]
    assert counts(pipeline, ReadResult((), late[:1], 15)) == [[], [(9, 3)]]
    assert counts(pipeline, ReadResult((), late[1:], 15)) == [[], [(9, 4)]]
    assert pipeline.replay_from_ms <= 1
    again = new(pipeline.emitted_ms)
    assert counts(again, ReadResult([Event(ms, 0, 0, ms, {}) for ms in (1, 2, 12)], late, 15)) == [[], [(9, 4)]]
