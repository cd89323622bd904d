"""Outputs that are added, removed or changed leave no gap and repeat no row, however the task restarts."""

import random
from collections.abc import Callable, Sequence

import pytest
from msgspec.structs import replace

import cep
from cep.dsl.streams import EventStream, MergeContext
from cep.engine.app_changes import Action, AppHistory, ChangePlanner, EarlierGroup, TaskPlan, TopicRows
from cep.engine.commit_metadata import CommitMetadata, Layout, OutputRecord, decode_metadata, encode_metadata
from cep.engine.graph import EVENTS, list_operators
from cep.engine.layouts import Output, hash_plan, hash_shape, make_layout, wire_outputs
from cep.engine.pipeline import Pipeline
from cep.engine.readers import ReadResult
from cep.model.events import NEVER_MS, Event
from tests.support.tiers import sampled

from .test_graph import PLAN, commit
from .test_random_graphs import END_MS, X, random_stream

EMPTY = TopicRows(False, NEVER_MS)


def new_stream() -> EventStream:
    return EventStream(MergeContext(PLAN, runner=None), EVENTS)


def sums(size_ms: int = 10, *more: object) -> list[Output]:
    return [(new_stream().tumbling(size_ms).agg(cep.sum("x"), *more).node, "topic out")]


def make_commit(outputs: Sequence[Output], emitted: int, generation: int = 1, **fields: object) -> CommitMetadata:
    records = [OutputRecord(sink, hash_shape(node), emitted=emitted, **fields) for node, sink in outputs]
    layout = make_layout([node for node, _ in outputs], records, Layout(generation=generation))
    return CommitMetadata(0, 0, 0, emitted, hash_plan(outputs, None), layout=layout)


def released(outputs: Sequence[Output], emitted: int) -> CommitMetadata:
    return replace(make_commit(outputs, emitted), layout=None)


def decide(outputs, last=None, *, earlier=(), topic=None, follow=False, others=(), since=NEVER_MS, is_hidden=False):
    """Return each output's action and the time up to which it emits nothing."""
    topics = {sink: topic or TopicRows() for _, sink in outputs if sink != "channel"}
    history = AppHistory(dict(enumerate(others, 1)), earlier, topics, is_hidden)
    plan = ChangePlanner(outputs, history, None, since, may_follow=follow).plan(0, last)
    return [(one.action, None if one.action >= Action.WAIT else one.record.emitted) for one in plan.outputs]


class Task:
    """The pure part of a task, with a changelog and a commit that goes through its encoding."""

    def __init__(self, events: Sequence[Event]) -> None:
        self.events, self.last, self.entries = events, None, {}
        self.rows: dict[str, list] = {}

    def start(self, outputs: Sequence[Output]) -> TaskPlan:
        last, self.outputs = self.last, outputs
        history = AppHistory({}, (), {sink: TopicRows(sink in self.rows) for _, sink in outputs})
        plan = ChangePlanner(outputs, history, None, NEVER_MS, may_follow=False).plan(0, last)
        assert all(one.action < Action.WAIT for one in plan.outputs)
        resumed = [(one.node, one.record if one.is_resumed else None) for one in plan.outputs]
        wiring = wire_outputs(resumed, plan.committed, last.begins if last else ())
        self.entries = {
            name: dict(self.entries[old]) for name, old in wiring.state_names.items() if old in self.entries
        }
        self.layout = make_layout(wiring.outputs, [one.record for one in plan.outputs], plan.layout)
        self.after_ms = last.watermark if all(one.is_resumed for one in plan.outputs) else NEVER_MS
        self.pipeline = Pipeline(
            [0], wiring.outputs, complete_ms=[self.after_ms], emitted_ms=last.emitted if last else NEVER_MS,
            begins_ms=wiring.begins_ms, restored={name: list(one.items()) for name, one in self.entries.items()},
            ranges_ms=[(one.since, one.emitted) for one in self.layout.outputs],
        )  # fmt: skip
        self.commit()
        return plan

    def step(self, until_ms: int) -> None:
        self.pipeline.feed(
            0, ReadResult([one for one in self.events if self.after_ms < one[0] <= until_ms], (), until_ms)
        )
        self.after_ms = until_ms
        for (_, sink), rows in zip(self.outputs, self.pipeline.step()[1], strict=True):
            self.rows.setdefault(sink, []).extend((row.timestamp_ms, row.key, row.values) for row in rows)
        self.commit()

    def commit(self) -> None:
        pipeline = self.pipeline
        commit(pipeline, self.entries)
        records = [replace(one, emitted=max(one.emitted, pipeline.watermark_ms)) for one in self.layout.outputs]
        state = CommitMetadata(
            0, max(NEVER_MS, pipeline.replay_from_ms - 1), 0, pipeline.emitted_ms, "", pipeline.begins_ms,
            layout=replace(self.layout, outputs=records),
        )  # fmt: skip
        self.last = decode_metadata(encode_metadata(state))


def make_random_app(seed: int, chosen: Sequence[int]) -> list[Output]:
    """Build some of five outputs. Streams that none of them needs are not written, so generated names shift."""
    source, streams = new_stream(), {}

    def build(number: int):
        if number < 0:
            return source
        if number not in streams:
            rng = random.Random(f"{seed} {number}")
            first, second = build(rng.randrange(-1, number)), build(rng.randrange(-1, number))
            streams[number] = random_stream(rng, first, second, f"windows {number}")
        return streams[number]

    return [(build(number).node, f"topic {number}") for number in chosen]


@pytest.mark.parametrize("seed", sampled(range(20), quick_count=4))
def test_outputs_that_come_and_go_get_the_rows_of_an_unchanged_app(seed: int) -> None:
    rng = random.Random(seed)
    times = sorted(rng.randrange(250) for _ in range(80))
    events = [Event(ms, 0, 0, n, {"g": rng.randrange(3), "x": rng.randrange(7)}) for n, ms in enumerate(times)]
    baseline, task = Task(events), Task(events)
    baseline.start(make_random_app(seed, range(5)))
    baseline.step(END_MS)
    for _ in range(6):
        outputs = make_random_app(seed, rng.sample(range(5), rng.randint(1, 4)))
        for _ in range(2):
            task.start(outputs)
            for _ in range(rng.randrange(3)):
                task.step(max(task.after_ms, 0) + rng.choice([3, 20, 70]))
    task.start(make_random_app(seed, range(5)))
    task.step(max(END_MS, task.after_ms + 1))
    assert task.rows == baseline.rows


def test_an_added_output_shares_a_window_but_not_a_running_total() -> None:
    totals = new_stream().tumbling(10).agg(cep.sum("x")).final().running(all=cep.sum("sum(x)")).node
    last = make_commit([(totals, "topic a")], 99)
    wiring = wire_outputs([(totals, last.layout.outputs[0]), (totals, None)], last.layout, [90, 100])
    assert [one.state_name for one in list_operators(wiring.outputs)] == ["tumbling-10-all", "running", "running#1"]
    assert (wiring.begins_ms, wiring.state_names["running"]) == ([NEVER_MS, 100, NEVER_MS], "running")


@pytest.mark.parametrize(
    ("before", "last_ms", "after", "emitted_ms"),
    [
        (sums(10), 129, sums(10, cep.count()), 129),
        (sums(50), 99, sums(10), 99),  # The short windows in the long one that was open are not lost.
        (sums(10), 129, sums(50), 149),  # The events from 100 to 129 are not counted again.
    ],
)
def test_a_changed_output_conflicts_or_follows_its_last_row(before, last_ms: int, after, emitted_ms: int) -> None:
    last = make_commit(before, 135, last=last_ms)
    readable = TopicRows(True, last_ms)
    for case in (
        {"last": last},
        {"earlier": [EarlierGroup("v1", False, [last])]},
        {"last": released(before, 135), "topic": readable},
        {"earlier": [EarlierGroup("v1", False, [released(before, 135)])], "topic": readable},
        {"is_hidden": True, "topic": readable},
    ):
        assert decide(after, **case) == [(Action.CONFLICT, None)]
        assert decide(after, **case, follow=True) == [(Action.FOLLOW, emitted_ms)]
        assert decide(after, **{**case, "topic": EMPTY}) == [(Action.COMPUTE, NEVER_MS)]
        assert decide(after, **case, since=150) == [(Action.COMPUTE, 149)]


def test_without_access_to_the_topic_a_released_app_is_followed_from_its_commit() -> None:
    earlier = [EarlierGroup("v1", False, [released(sums(), 135)])]
    assert decide(sums(10, cep.count()), earlier=earlier, follow=True) == [(Action.FOLLOW, 135)]
    assert decide(sums(), is_hidden=True, follow=True) == [(Action.UNKNOWN_END, None)]


def test_rows_that_only_another_broker_has_committed_are_not_repeated() -> None:
    last, changed = make_commit(sums(), 135, last=129), sums(10, cep.count())
    topic = TopicRows(True, None, progress={"/sums/out": 149, "v1/sums/out": 159, "other/sums/out": 999})
    assert decide(changed, last, topic=topic, follow=True) == [(Action.FOLLOW, 149)]
    assert decide(changed, earlier=[EarlierGroup("v1", False, [last])], topic=topic, follow=True) == [
        (Action.FOLLOW, 159)
    ]


def test_following_reports_later_rows_that_no_commit_explains() -> None:
    last = make_commit(sums(), 135, last=129)
    for last_ms in (129, 139):
        history = AppHistory({}, (), {"topic out": TopicRows(True, last_ms)})
        (plan,) = ChangePlanner(sums(10, cep.count()), history, None, NEVER_MS, may_follow=True).plan(0, last).outputs
        assert (plan.record.emitted, plan.has_later_rows) == (129, last_ms > 129)


def test_rows_of_another_app_are_only_reported() -> None:
    assert decide(sums(), topic=TopicRows(True, 99)) == [(Action.OVERLAP, NEVER_MS)]
    assert decide(sums(), topic=TopicRows(True, 99, ["other"]), is_hidden=True) == [(Action.OVERLAP, NEVER_MS)]
    assert decide(sums(), topic=TopicRows(True, 99), since=100) == [(Action.COMPUTE, 99)]
    assert decide(sums(), topic=TopicRows(True, NEVER_MS)) == [(Action.COMPUTE, NEVER_MS)]


def test_a_version_waits_while_another_publishes_to_its_topic() -> None:
    running = [EarlierGroup("v1", True, [make_commit(sums(), 135, last=129)])]
    assert decide(sums(), earlier=running, follow=True) == [(Action.WAIT, None)]
    assert decide(sums(), earlier=running, topic=EMPTY) == [(Action.WAIT, None)]
    assert decide([(sums()[0][0], "topic new")], earlier=running, topic=EMPTY) == [(Action.COMPUTE, NEVER_MS)]


def test_a_rollback_does_not_repeat_the_rows_of_the_later_version() -> None:
    own, later = make_commit(sums(), 135, last=129), make_commit(sums(10, cep.count()), 205, last=199, had_rows=True)
    assert decide(sums(), own, earlier=[EarlierGroup("v2", False, [later])]) == [(Action.CONFLICT, None)]
    assert decide(sums(), own, earlier=[EarlierGroup("v2", False, [later])], follow=True) == [(Action.FOLLOW, 199)]
    assert decide(sums(), own, earlier=[EarlierGroup("v2", True, [released(sums(), 205)])]) == [(Action.CONTINUE, 135)]


def take_over(outputs, earlier: CommitMetadata, topic: TopicRows) -> CommitMetadata:
    """Return the first commit of a version that follows another."""
    history = AppHistory({}, [EarlierGroup("v1", False, [earlier])], {"topic out": topic})
    (plan,) = ChangePlanner(outputs, history, None, NEVER_MS, may_follow=True).plan(0, None).outputs
    layout = make_layout([plan.node], [plan.record], Layout(generation=1))
    return decode_metadata(encode_metadata(CommitMetadata(0, 0, 0, NEVER_MS, "", layout=layout)))


@pytest.mark.parametrize(
    "commit_v1",
    [lambda ms: make_commit(sums(), ms + 6, last=ms, had_rows=False), lambda ms: released(sums(), ms + 6)],
    ids=["current", "released"],
)
def test_a_version_that_returns_after_a_rollback_does_not_repeat_the_rows_of_the_earlier_one(commit_v1) -> None:
    changed = sums(10, cep.count())
    own = take_over(changed, commit_v1(129), TopicRows(True, 129))
    assert decide(changed, own, earlier=[EarlierGroup("v1", False, [commit_v1(129)])]) == [(Action.CONTINUE, 129)]
    assert decide(changed, own, earlier=[EarlierGroup("v1", True, [commit_v1(129)])]) == [(Action.WAIT, None)]
    advanced = [EarlierGroup("v1", False, [commit_v1(499)])]
    assert decide(changed, own, earlier=advanced) == [(Action.CONFLICT, None)]
    assert decide(changed, own, earlier=advanced, follow=True) in ([(Action.FOLLOW, 499)], [(Action.FOLLOW, 505)])


def test_a_version_that_refills_a_deleted_topic_resumes_and_conflicts_with_a_rollback() -> None:
    first = make_commit(sums(), 135, last=129, had_rows=True)
    own = take_over(sums(20), first, EMPTY)
    assert decide(sums(20), own, earlier=[EarlierGroup("v1", False, [first])]) == [(Action.CONTINUE, NEVER_MS)]
    later = replace(own, layout=replace(own.layout, outputs=[replace(own.layout.outputs[0], emitted=200, last=199)]))
    assert decide(sums(), first, earlier=[EarlierGroup("v2", False, [later])]) == [(Action.CONFLICT, None)]


def test_a_task_that_a_released_app_has_not_committed_yet_starts_like_the_others() -> None:
    case = {"others": [released(sums(), 135)], "topic": TopicRows(True, 129), "is_hidden": True}
    assert decide(sums(), **case) == [(Action.COMPUTE, NEVER_MS)]


def test_a_task_does_not_take_the_rows_of_another_task_for_earlier_ones() -> None:
    earlier = [EarlierGroup("v1", False, [released(sums(20), 135)])]
    leader = make_commit(sums(), 500, last=499, had_rows=False)
    assert decide(sums(), earlier=earlier, others=[leader], topic=TopicRows(True, 499)) == [(Action.COMPUTE, NEVER_MS)]
    # A task that has not yet seen a change is no guide for one that rolls it back.
    changed = make_commit(sums(20), 600, generation=2, last=599, had_rows=True)
    assert decide(sums(), changed, others=[leader]) == [(Action.CONFLICT, None)]


@pytest.mark.parametrize("position", range(3))
def test_an_output_is_added_to_a_commit_without_a_layout(position: int) -> None:
    def build(limits: Sequence[int]) -> list[Output]:
        source = new_stream()
        return [(source.filter(limit < X).running(n=cep.count()).node, f"topic {limit}") for limit in limits]

    limits = [1, 2]
    limits.insert(position, 3)
    expected = [(Action.COMPUTE, NEVER_MS) if limit == 3 else (Action.CONTINUE, 135) for limit in limits]
    assert decide(build(limits), released(build([1, 2]), 135), topic=EMPTY) == expected


def test_a_commit_of_the_last_release_continues() -> None:
    last = decode_metadata(  # From `tests.cep.apps.changing`, run by f4496ee8.
        '{"tick":0,"watermark":1700000002999,"greatest":-9223372036854775808,"emitted":1700000002999,'
        '"plans":"1eb7167f01c732b7","begins":[1700000003000,1700000003000,1700000003000],"states":1,"pin":{}}'
    )
    totals = new_stream().select("g", "x").group_by("g").running(total=cep.sum("x")).group_by("g").tumbling("1s")
    outputs = [(totals.agg(cep.max("total")).node, "topic changed-out")]
    plan = ChangePlanner(outputs, AppHistory({}, (), {}), "g", NEVER_MS, may_follow=False).plan(0, last)
    ((node, record, action, *_),) = plan.outputs
    assert (plan.is_changed, action, record.emitted) == (False, Action.CONTINUE, last.emitted)
    assert wire_outputs([(node, record)], plan.committed, last.begins)[:2] == ([node], last.begins)


def test_agents_that_differ_only_in_their_functions_do_not_swap_their_state() -> None:
    def build(*functions: Callable) -> list[Output]:
        source = new_stream()
        return [(source.filter(one).running(n=cep.count()).node, "channel") for one in functions]

    first, second = (lambda row: row["x"]), (lambda row: not row["x"])
    last = make_commit(build(first, second), 135, last=130)
    plan = ChangePlanner(build(second), AppHistory({}, (), {}), None, NEVER_MS, may_follow=False).plan(0, last)
    assert [(one.action, one.is_resumed, one.record.emitted) for one in plan.outputs] == [(Action.FOLLOW, False, 135)]


def test_a_replay_does_not_revise_a_window_whose_events_it_lacks() -> None:
    revised = new_stream().tumbling(10).agg(cep.count()).revised(within=20).node
    pipeline = Pipeline([0], [revised], complete_ms=[NEVER_MS], emitted_ms=100, begins_ms=[70])
    pipeline.feed(0, ReadResult([Event(1, 0, 0, 0, {})], [Event(2, 0, 0, 1, {})], 15))
    assert pipeline.step()[1] == [[]]
    pipeline.feed(0, ReadResult([Event(91, 0, 0, 2, {})], [Event(92, 0, 0, 3, {})], 105))
    assert [row.values["count"] for row in pipeline.step()[1][0]] == [2]


def test_a_layout_that_does_not_fit_is_left_out_unless_it_is_needed() -> None:
    source = new_stream()
    outputs = [(source.filter(n < X).node, f"topic out-{n}") for n in range(400)]
    assert decode_metadata(encode_metadata(make_commit(outputs[:100], 135))).layout.outputs[99].sink == "topic out-99"
    state = make_commit(outputs, 135)
    assert decide(outputs, decode_metadata(encode_metadata(state))) == [(Action.CONTINUE, 135)] * 400
    with pytest.raises(cep.PlanError, match="4096"):
        encode_metadata(replace(state, emitted=200))


def make_outputs_with_comprehensions() -> list[Output]:
    doubled = {f"{name}2": lambda event, name=name: event[name] * 2 for name in ("x", "y")}
    first, second = [lambda event, _match, limit=limit: event["x"] > limit for limit in (1, 2)]
    pattern = cep.pattern("a", first).followed_by("b", second).within(10)
    return [(new_stream().filter(lambda event: event["x"]).assign(**doubled).match(pattern).node, "topic out")]


@pytest.mark.parametrize("has_layout", [True, False])
@pytest.mark.parametrize(
    ("fingerprint", "shape"),
    [("673591c8ec1abae0", "c81b92d647"), ("714791ec42e30405", "967eeb9970")],
    ids=["release 0.4 on Python 3.11", "later versions of Python"],
)
def test_an_output_with_lambdas_in_comprehensions_continues_on_a_newer_python(fingerprint, shape, has_layout):
    outputs = make_outputs_with_comprehensions()
    layout = make_layout([outputs[0][0]], [OutputRecord("topic out", shape, emitted=99)], Layout())
    last = CommitMetadata(0, 0, 0, 99, fingerprint, layout=layout if has_layout else None)
    assert decide(outputs, last) == [(Action.CONTINUE, 99)]
    changed = [(outputs[0][0].inputs[0], "topic out")]
    assert decide(changed, last, topic=TopicRows(True, 99)) != [(Action.CONTINUE, 99)]
