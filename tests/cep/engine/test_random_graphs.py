"""Random operator graphs give the same rows after restarts, including restarts during a replay."""

import random
from typing import Any

import pytest

import cep
from cep.dsl.streams import EventStream, MergeContext
from cep.engine.graph import EVENTS, StreamNode
from cep.engine.pipeline import Pipeline
from cep.engine.readers import ReadResult
from cep.engine.records import encode_row
from cep.model.events import NEVER_MS, Event, Row
from tests.support.tiers import sampled

from .test_graph import PLAN, commit

END_MS = 400
X = cep.col("x")


def random_stream(rng: random.Random, source: Any, other: Any, name: str) -> Any:
    """Derive a random stream with the attributes `g` and `x` from streams that have them."""
    groups, span = source.group_by("g"), rng.randint(2, 20)
    windows = [
        lambda: groups.tumbling(span),
        lambda: groups.hopping(span, every=rng.randint(1, span)),
        lambda: groups.sliding(span),
        lambda: groups.session(rng.randint(1, 5)),
        lambda: groups.count_window(3, every=rng.randint(1, 3)),
    ]
    joins = [
        lambda: groups.interval_join(other, before=span // 4, after=2, how=rng.choice(["inner", "left", "outer"])),
        lambda: groups.asof_join(other, tolerance=span, direction=rng.choice(["backward", "forward", "nearest"])),
        lambda: groups.table_join(other.group_by("g")),
    ]
    match rng.randrange(7):
        case 0 | 1:
            rows = rng.choice(windows)().agg(cep.sum("x"), name=name).final()
            return rows.map(lambda row: {"g": row["g"], "x": (row["sum(x)"] or 0) % 7})
        case 2:
            joined = rng.choice(joins)()
            return joined.map(lambda row: {"g": row["g"], "x": (row.get("x", 0) + row.get("x_right", 1)) % 7})
        case 3:
            return groups.running(all=cep.sum("x")).map(lambda row: {"g": row["g"], "x": row["all"] % 7})
        case 4:
            return groups.crossing("x", 3) if rng.random() < 0.5 else source.filter(X < 3)
        case _:
            matches = groups.match(random_pattern(rng).within(span))
            return matches.map(lambda row: {"g": row["g"], "x": row["match_start"] % 7})


def random_pattern(rng: random.Random) -> Any:
    pattern = getattr(cep.pattern("a", X < 6), rng.choice(["next", "followed_by"]))("b", X > 0)
    pattern = rng.choice([
        pattern,
        pattern.times(1, 2),
        pattern.not_followed_by("n", X == 0),
        pattern.not_next("n", X == 0),
        pattern.followed_by("c", X > 2).within(2, since="previous"),
    ])  # fmt: skip
    skipping = [pattern.skip_to_next(), pattern.skip_past_last_event(), pattern.skip_to_first("b")]
    return rng.choice([pattern, *skipping, pattern.skip_to_last("b")])


def random_outputs(rng: random.Random) -> list[StreamNode]:
    streams: list[Any] = [EventStream(MergeContext(PLAN, runner=None), EVENTS)]  # type: ignore[arg-type]
    for number in range(rng.randint(2, 4)):
        streams.append(random_stream(rng, streams[-1], rng.choice(streams), f"windows {number}"))
    return [streams[-1].node]


@pytest.mark.parametrize("seed", sampled(range(60), quick_count=8))
def test_any_graph_gives_the_same_rows_after_restarts(seed: int) -> None:
    rng = random.Random(seed)
    nodes, times = random_outputs(rng), sorted(rng.randrange(250) for _ in range(200))
    events = [Event(ms, 0, 0, n, {"g": rng.randrange(3), "x": rng.randrange(7)}) for n, ms in enumerate(times)]

    def step(pipeline: Pipeline, after_ms: int, until_ms: int) -> list[tuple[Row, bytes]]:
        pipeline.feed(0, ReadResult([event for event in events if after_ms < event[0] <= until_ms], (), until_ms))
        return [(row, encode_row(row)) for row in pipeline.step()[1][0]]

    baseline = step(Pipeline([0], nodes, complete_ms=[NEVER_MS], emitted_ms=NEVER_MS), NEVER_MS, END_MS)
    pipeline, after_ms = Pipeline([0], nodes, complete_ms=[NEVER_MS], emitted_ms=NEVER_MS), NEVER_MS
    found, entries, restarts_left = list[tuple[Row, bytes]](), dict[str, dict[str, bytes]](), 25
    while after_ms < END_MS:
        cut = min(END_MS, max(after_ms, 0) + rng.choice([1, 1, 3, 9, 30]))
        found += step(pipeline, after_ms, cut)
        after_ms = cut
        if rng.random() < 0.6:
            commit(pipeline, entries)
            if restarts_left and rng.random() < 0.4:
                restarts_left -= 1
                after_ms = max(NEVER_MS, pipeline.replay_from_ms - 1 - rng.choice([0, 0, 1, 9]))
                pipeline = Pipeline(
                    [0], nodes, complete_ms=[after_ms], emitted_ms=pipeline.emitted_ms,
                    begins_ms=pipeline.begins_ms,
                    restored={name: list(state.items()) for name, state in entries.items()},
                )  # fmt: skip
    assert found == baseline
