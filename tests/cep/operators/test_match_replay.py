"""Pattern matches and the results derived from them are the same after a restart at any time."""

import json
import random
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

import cep
from cep.dsl.streams import EventStream, MergeContext
from cep.engine.graph import EVENTS as ROOT
from cep.engine.graph import StreamNode
from cep.engine.pipeline import Pipeline
from cep.engine.readers import ReadResult
from cep.engine.records import encode_row
from cep.model.events import NEVER_MS, Event, Row
from cep.model.patterns import Pattern
from tests.cep.engine.test_graph import EVENTS, PLAN, commit
from tests.support.tiers import sampled


def make_outputs() -> list[StreamNode]:
    """Build outputs for rises per group, their count per window, and pairs of rises."""
    stream = EventStream(MergeContext(PLAN, runner=None), ROOT)  # type: ignore[arg-type]
    rise = cep.pattern("low", lambda event: event["x"] % 5 == 0).followed_by("high", _is_high, topic="b").one_or_more()
    rises = stream.group_by("g").match(rise.within(40).skip_to_next())
    pairs = rises.group_by("g").match(cep.pattern("one").not_next("other", cep.col("g") == 1).within(90))
    return [rises.node, rises.group_by("g").tumbling(60).agg(cep.count()).node, pairs.node]


def _is_high(event: Mapping[str, Any], match: Mapping[str, Sequence[Mapping[str, Any]]]) -> bool:
    return event["x"] % 7 > match["low"][0]["x"] % 7


def run(pipeline: Pipeline, after_ms: int, until_ms: int) -> list[list[Row]]:
    for stream in (0, 1):
        events = [event for event in EVENTS if event.stream == stream and after_ms < event[0] <= until_ms]
        pipeline.feed(stream, ReadResult(events, (), until_ms))
    return [[*rows] for rows in pipeline.step()[1]]


def test_matches_are_published_with_the_events_of_each_step() -> None:
    (row, *_), _, (pair, *_) = run(
        Pipeline([0, 1], make_outputs(), complete_ms=[NEVER_MS] * 2, emitted_ms=NEVER_MS), NEVER_MS, 900
    )
    published = json.loads(encode_row(row))
    assert list(published) == ["match_start", "match_end", "g", "low", "high"]
    assert published["low"][0]["x"] % 5 == 0
    assert json.loads(encode_row(pair))["one"] == [published]


@pytest.mark.parametrize("seed", sampled(range(25), quick_count=8))
def test_matching_resumes_after_a_restart(seed: int) -> None:
    rng = random.Random(seed)
    nodes = make_outputs()
    baseline = run(Pipeline([0, 1], nodes, complete_ms=[NEVER_MS] * 2, emitted_ms=NEVER_MS), NEVER_MS, 900)
    assert all(baseline)
    pipeline, after_ms = Pipeline([0, 1], nodes, complete_ms=[NEVER_MS] * 2, emitted_ms=NEVER_MS), NEVER_MS
    found: list[list[Row]] = [[], [], []]
    for cut in sorted({rng.randrange(600) for _ in range(12)} | {900}):
        found = [before + more for before, more in zip(found, run(pipeline, after_ms, cut), strict=True)]
        after_ms = cut
        if rng.random() < 0.5:
            after_ms = max(NEVER_MS, pipeline.replay_from_ms - 1 - rng.choice([0, 0, 1, 25]))
            pipeline = Pipeline([0, 1], nodes, complete_ms=[after_ms] * 2, emitted_ms=cut, begins_ms=pipeline.begins_ms)
    assert found == baseline


THREE = cep.pattern("a").next("b").followed_by("c", cep.col("x") > 2).within(12)


@pytest.mark.parametrize(
    "pattern",
    [THREE.skip_past_last_event(), THREE.skip_to_first("b"), THREE.skip_to_last("c"), THREE.skip_to_next()],
    ids=lambda pattern: pattern.skip.value,
)
@pytest.mark.parametrize("seed", sampled(range(12), quick_count=2))
def test_skipped_events_start_no_match_after_a_restart(pattern: Pattern, seed: int) -> None:
    """A replay starts where one group needs it, which may be inside matches of others. It never goes far back."""
    rng = random.Random(seed)
    times = sorted(rng.randrange(200) for _ in range(300))
    events = [Event(ms, 0, 0, n, {"g": rng.randrange(4), "x": rng.randrange(9)}) for n, ms in enumerate(times)]
    matches = EventStream(MergeContext(PLAN, runner=None), ROOT).group_by("g").match(pattern)  # type: ignore[arg-type]
    nodes = [matches.node, matches.group_by("g").tumbling(15).agg(cep.count()).node]

    def step(pipeline: Pipeline, after_ms: int, until_ms: int) -> list[list[Row]]:
        pipeline.feed(0, ReadResult([event for event in events if after_ms < event[0] <= until_ms], (), until_ms))
        return pipeline.step()[1]

    baseline = step(Pipeline([0], nodes, complete_ms=[NEVER_MS], emitted_ms=NEVER_MS), NEVER_MS, 300)
    pipeline, after_ms = Pipeline([0], nodes, complete_ms=[NEVER_MS], emitted_ms=NEVER_MS), NEVER_MS
    found: list[list[Row]] = [[], []]
    entries: dict[str, dict[str, bytes]] = {}
    while after_ms < 300:
        cut = max(after_ms, 0) + rng.choice([1, 3, 9, 25])
        found = [before + more for before, more in zip(found, step(pipeline, after_ms, cut), strict=True)]
        after_ms = cut
        commit(pipeline, entries)
        assert cut < 100 or pipeline.replay_from_ms > cut - 100
        if rng.random() < 0.25:
            after_ms = max(NEVER_MS, pipeline.replay_from_ms - 1 - rng.choice([0, 0, 1, 9]))
            pipeline = Pipeline(
                [0], nodes, complete_ms=[after_ms], emitted_ms=pipeline.emitted_ms,
                begins_ms=pipeline.begins_ms, restored={name: list(state.items()) for name, state in entries.items()},
            )  # fmt: skip
    assert found == baseline
    assert not any(entries.values()), "no state may be retained forever"
