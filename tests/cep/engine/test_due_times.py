"""Late events take effect at their due times, however the inputs interleave and wherever a task restarts."""

import random
from collections import defaultdict

import orjson
import pytest

import cep
from cep.engine.app_warnings import AppWarnings
from cep.engine.columns import LATE_HEADER, Columns
from cep.engine.commit_metadata import CommitMetadata
from cep.engine.layouts import hash_plan, read_layout, wire_outputs
from cep.engine.pipeline import Pipeline
from cep.engine.readers import ReadResult, ResumePosition, ViewReader
from cep.engine.records import TickMessage, ViewEnds
from cep.engine.semantics import Semantics
from cep.model.events import NEVER_MS, Event
from cep.operators import update_times
from cep.runtime.runner import get_merge_outputs
from store.model.events import Record
from tests.cep.dsl.test_invalid_apps import X, app
from tests.support.tiers import sampled

END_MS = 200


def draw_view(rng):
    """Return the ticks with their records, and each event as (time, rank, due time, key, value)."""
    ticks, events, before_ms = [], [], -1
    for number, watermark_ms in enumerate([*sorted(rng.sample(range(END_MS), 25)), END_MS], 1):
        records, first_ms = [], max(0, before_ms - 30)
        for ms in sorted(rng.randint(first_ms, watermark_ms) for _ in range(rng.randrange(9))):
            key, rank = rng.choice("abcde"), len(events)
            value = None if rng.random() < 0.2 else {"g": rng.choice("abcde"), "x": rank}
            headers = [(LATE_HEADER, b"1")] * (ms <= before_ms)
            records.append(Record(rank, ms, key.encode(), value and orjson.dumps(value), headers))
            events.append((ms, rank, max(ms, before_ms + 1), key, value))
        ticks.append((TickMessage(number, watermark_ms, ViewEnds(len(events), [], 0)), records))
        before_ms = watermark_ms
    return ticks, events


def run_with_restarts(rng, nodes, views, from_ms):
    rows, changelog = [[] for _ in nodes], defaultdict(dict)
    resumes, progress = [ResumePosition({})] * 2, {"emitted_ms": NEVER_MS}
    while progress["emitted_ms"] < END_MS:
        pipeline = Pipeline(
            [0, 1],
            nodes,
            complete_ms=[one.watermark_ms for one in resumes],
            restored={name: [one for one in state.items() if one[1]] for name, state in changelog.items()},
            semantics=Semantics({}, AppWarnings([].append), is_corrected=True, updates_from_ms=from_ms),
            **progress,
        )
        readers = [ViewReader(stream, one) for stream, one in enumerate(resumes)]
        for stream in rng.choices([0, 1], k=rng.randrange(20)):
            reader = readers[stream]
            for tick, records in views[stream][reader.next_tick - 1 :][: rng.randint(1, 3)]:
                reader.add_ticks([tick])
                reader.add_records(Columns.of(0, records))
            pipeline.feed(stream, reader.drain())
            for found, new in zip(rows, pipeline.step()[1], strict=True):
                found.extend(new)
        for name, changes in pipeline.changes().items():
            changelog[name] |= changes
        resumes = [one.find_resume_position(pipeline.replay_from_ms) for one in readers]
        progress = {"emitted_ms": pipeline.emitted_ms, "begins_ms": pipeline.begins_ms}
    return rows


def make_outputs():
    both = cep.merge(one := app(), "events", "table")
    events, table = both.only("events").filter(X >= 0), both.only("table")
    events.to("alerts", include_late=True)
    events.group_by("g").table_join(table).to("by_key")
    (joined := events.group_by("g").table_join(table.group_by("g"))).to("by_group")
    joined.tumbling(25).agg(cep.count()).final().to("replayed")
    return [node for node, _ in get_merge_outputs(one)[0].outputs]


@pytest.mark.parametrize("from_ms", [NEVER_MS, 90])
@pytest.mark.parametrize("seed", sampled(range(12), quick_count=2))
def test_rows_equal_a_brute_force_over_the_events_that_were_due(seed, from_ms):
    rng = random.Random(seed)
    views, (events, updates) = zip(draw_view(rng), draw_view(rng), strict=True)
    alerts, by_key, by_group, _ = run_with_restarts(rng, make_outputs(), views, from_ms)
    assert [(row.timestamp_ms, row.values["x"]) for row in alerts] == [one[:2] for one in events if one[4]]
    on_time = [(ms, value["g"]) for ms, _, due_ms, _, value in events if value and ms == due_ms]
    for (ms, g), keyed, grouped in zip(on_time, by_key, by_group, strict=True):
        known = [one[3:] for one in sorted(updates) if one[2] <= ms and (one[0] == one[2] or one[0] >= from_ms)]
        assert keyed.values.get("x_right") == (dict(known).get(g) or {}).get("x")
        last = [value for _, value in known if value and value["g"] == g][-1:]
        assert grouped.values.get("x_right") == next((one["x"] for one in last if one in dict(known).values()), None)


def test_restarts_do_not_change_which_times_a_full_table_forgets(monkeypatch):
    views = [draw_view(random.Random(seed))[0] for seed in (1, 2)]
    unlimited = run_with_restarts(random.Random(0), make_outputs(), views, NEVER_MS)
    monkeypatch.setattr(update_times, "TIMES_MAX", 3)
    first, second = (run_with_restarts(random.Random(seed), make_outputs(), views, NEVER_MS) for seed in (1, 2))
    assert first == second
    assert first != unlimited


def test_include_late_is_rejected_where_it_cannot_work():
    with pytest.raises(cep.PlanError, match="in order"):
        cep.merge(app(), "t").running(n=cep.count()).filter(X > 1).to("out", include_late=True)
    with pytest.raises(cep.PlanError, match="committed"):
        cep.merge(app(), "t", watermarks="guessed").rows(include_late=True)


def make_join(from_ms):
    both = cep.merge(one := app(), "events", "table")
    both.only("events").group_by("g").table_join(both.only("table")).to("out")
    semantics = Semantics({}, AppWarnings([].append), is_corrected=True, updates_from_ms=from_ms)
    nodes = [node for node, _ in get_merge_outputs(one)[0].outputs]
    return Pipeline([0, 1], nodes, complete_ms=[NEVER_MS] * 2, emitted_ms=NEVER_MS, semantics=semantics)


@pytest.mark.parametrize(("stream", "count"), [(0, 0), (1, 1)])
def test_a_join_buffers_only_the_late_events_of_its_table(stream, count):
    pipeline, late = make_join(NEVER_MS), Event(5, stream, 0, 0, {"g": "a"}, b"a")
    pipeline.feed(stream, ReadResult((), [late], 20, [(11, late)]))
    assert pipeline.waiting_count == count


@pytest.mark.parametrize(("from_ms", "x"), [(5, 1), (6, None)])
def test_the_committed_position_also_holds_for_the_oldest_retained_tick(from_ms, x):
    pipeline, reader = make_join(from_ms), ViewReader(1, ResumePosition({}, tick=7))
    reader.add_ticks([TickMessage(8, 20, ViewEnds(1, [], 0))])
    reader.add_records(Columns.of(0, [Record(0, 5, b"a", b'{"x": 1}', [(LATE_HEADER, b"1")])]))
    pipeline.feed(1, reader.drain())
    pipeline.feed(0, ReadResult([Event(15, 0, 0, 0, {"g": "a"})], (), 20))
    assert [row.values.get("x_right") for row in pipeline.step()[1][0]] == [x]


def test_adding_include_late_to_a_commit_without_a_layout_keeps_the_begin_of_each_operator():
    def list_outputs(**options):
        high = cep.merge(one := app(), "t").filter(X > 1)
        high.to("alerts", **options)
        high.running(n=cep.count()).to("counts")
        return get_merge_outputs(one)[0].outputs

    state = CommitMetadata(1, 10, 10, 30, hash_plan(list_outputs(), None), [11, 22])
    layout = read_layout(state, outputs := list_outputs(include_late=True), None)
    assert not any(one.includes_late for one in layout.outputs)
    pairs = [(node, record) for (node, _), record in zip(outputs, layout.outputs, strict=True)]
    assert wire_outputs(pairs, layout, state.begins).begins_ms == [11, 11, 22]
