"""Common mistakes in the DSL are rejected when the app is built, and valid expressions have a stable meaning."""

import math
import re
from collections.abc import Callable
from datetime import date, timedelta
from functools import partial
from typing import Any

import faust
import pytest

import cep
from cep.dsl.streams import EventStream, MergeContext, Stream
from cep.engine.graph import EVENTS, Graph
from cep.model.durations import to_milliseconds
from cep.model.events import Batch, Event
from cep.model.expressions import to_fingerprint_text
from tests.cep.engine.test_graph import PLAN

X = cep.col("x")


def app() -> Any:
    return faust.App("mistaken", broker="kafka://127.0.0.1:1")


def run_replay(events: Any, **more: Any) -> None:
    one = app()
    cep.merge(one, "t").to("out")
    cep.testing.replay(one, events, **more)


def stream() -> Any:
    return EventStream(MergeContext(PLAN, runner=None), EVENTS)  # type: ignore[arg-type]


def run_stream(derived: Stream, *values: object) -> list[Any]:
    events = [Event(n, 0, 0, n, {"x": value}) for n, value in enumerate(values)]  # type: ignore[dict-item]
    return [event.attributes for event in Graph([derived.node]).feed(Batch(events, 99))[0].events]


async def async_condition(event: object) -> bool:
    return bool(event)


def aggregate_twice(one: Any) -> None:
    for source in (one, one.filter(X > 1)):
        source.tumbling("1s").agg(cep.count())


@pytest.mark.parametrize(
    ("fragment", "build"),
    [
        ("group_by() takes attribute names", lambda: stream().group_by(["a", "b"])),
        ("group_by() takes attribute names", lambda: stream().group_by(X)),
        ("select() takes attribute names", lambda: stream().select(X)),
        ("must start with its name", lambda: cep.pattern(X > 1)),
        ("must start with its name", lambda: cep.pattern("a").followed_by(lambda _: True)),
        ("match() takes a pattern", lambda: stream().match(X > 1)),
        ("is async", lambda: stream().filter(async_condition)),
        ("is async", lambda: stream().map(async_condition)),
        ("is async", lambda: stream().match(cep.pattern("a", async_condition))),
        ("Use cep.ema(", lambda: stream().running(own=cep.fold("own", 0, lambda total, _: total))),
        ("takes the name of an attribute", lambda: stream().running(total=cep.sum(X * 2))),
        ("needs a number of events", lambda: cep.ema("x", 0.1)),
        ("is_null()", lambda: X == None),  # noqa: E711
        ("is_null()", lambda: X != None),  # noqa: E711
        ("each side in parentheses", lambda: X > 1 & X < 5),
        ("each side in parentheses", lambda: X < 1.5 | X > 5),
        ("not a valid operand", lambda: X == ["a", "b"]),
        ("not a valid operand", lambda: date(2026, 1, 1) < X),
        ("not a valid operand", lambda: (X > 1) | (lambda _: True)),
        ("is_in() takes a list", lambda: X.is_in("ACME")),
        ("agg(…, name=", lambda: aggregate_twice(stream())),
        ("not a duration", lambda: stream().tumbling(True)),
        ("not a whole number", lambda: to_milliseconds(timedelta(microseconds=5))),
        ("not a function. Use assign(", lambda: stream().group_by(lambda event: event["x"])),
        ("Write cep.sum('size')", lambda: stream().tumbling("1s").agg(volume="sum(size)")),
        ("duplicate columns: ['g']", lambda: stream().group_by("g").tumbling("1s").agg(g=cep.count())),
        ("takes the app first", lambda: cep.merge("t", "u")),
        ("not a Channel", lambda: cep.merge(one := app(), one.channel())),
        ("pattern 't.*'", lambda: cep.merge(one := app(), one.topic(pattern="t.*"))),
        ("serializer is 'yaml'", lambda: cep.merge(one := app(), one.topic("t", value_serializer="yaml"))),
        ("serializer 'binary'", lambda: cep.merge(one := app(), "t").to(one.topic("u", value_serializer="binary"))),
        ("not a list", lambda: cep.merge(app(), ["t", "u"])),
        ("'t,u' is not a valid topic name", lambda: cep.merge(app(), "t,u")),
        ("'my topic' is not a valid topic name", lambda: stream().to("my topic")),
        ("'' is not a valid topic name", lambda: stream().tumbling("1s").agg(cep.count()).revised("1h").to("")),
        ("takes one topic", lambda: stream().to(app().topic("t", "u"))),
        ("final() needs rows", lambda: stream().tumbling("1s").final()),
        ("count() is not a window method", lambda: stream().tumbling("1s").count()),
        ("before group_by()", lambda: stream().group_by("g").filter(X > 1)),
        ("agg() needs a window", lambda: stream().group_by("g").agg(cep.count())),
        ("already final", lambda: stream().match(cep.pattern("a")).final()),
        ("directly follow cep.merge", lambda: stream().filter(X > 1).batches()),
        ("after the name of its step", lambda: cep.pattern("a").where(X > 1)),
        ("mapping from topics to events", lambda: run_replay([(0, {"x": 1})])),
        ("Event 0 of topic t is invalid: {'x': 1, 'y': 2}", lambda: run_replay({"t": [{"x": 1, "y": 2}]})),
        ("(milliseconds, attributes)", lambda: run_replay({"t": [({"x": 1}, 5)]})),
        ("its time as a number", lambda: run_replay({"t": [("2026-01-01", {"x": 1})]})),
        ("the time as a number", lambda: run_replay({"t": []}, until="5s")),
    ],
)
def test_the_error_describes_the_mistake(fragment: str, build: Callable[[], object]) -> None:
    with pytest.raises(cep.PlanError, match=re.escape(fragment)):
        build()


def test_hasattr_is_false_for_a_misplaced_method() -> None:
    assert not hasattr(stream(), "final")
    assert not hasattr(stream().group_by("g"), "anything")


def test_the_error_describes_a_map_that_returns_no_attributes() -> None:
    with pytest.raises(cep.FunctionError, match=r"map\(\) failed at timestamp 0 .* returned None"):
        run_stream(stream().map(lambda _: None), 1)


def test_fractional_durations_are_exact() -> None:
    assert [to_milliseconds(f"{n / 1_000}s") for n in range(1, 3_000)] == list(range(1, 3_000))
    assert (to_milliseconds("1.1h"), to_milliseconds(timedelta(minutes=5))) == (3_960_000, 300_000)


def test_a_string_is_not_multiplied() -> None:
    rows = run_stream(stream().assign(a=X * 3, b=3 * X, c=-X), "5", 5)
    assert [(row["a"], row["b"], row["c"]) for row in rows] == [(None, None, None), (15, 15, -5)]


def test_is_in_takes_many_values_and_treats_nulls_like_sql() -> None:
    values = (4_999, 4_999.0, 5_000, "1", True, None, [1])
    rows = run_stream(
        stream().assign(many=X.is_in(range(5_000)), null=X.is_in([True, None]), none=X.is_in([])), *values
    )
    assert [row["many"] for row in rows] == [True, True, False, False, False, None, None]
    assert [row["null"] for row in rows] == [None, None, None, None, True, None, None]
    assert [row["none"] for row in rows] == [False] * len(values)
    assert run_stream(stream().filter(X.is_in([cep.col("y"), X + 0, 7])), 1) == [{"x": 1}]


class Above:
    def __call__(self, event: object) -> bool:
        return bool(event)


def test_the_committed_form_of_a_condition_is_the_same_in_every_process() -> None:
    """Otherwise a restart would reject the app, since memory addresses and the order of string sets differ."""
    assert to_fingerprint_text(partial(aggregate_twice, {"a", "b"})) == "partial(aggregate_twice)"
    assert to_fingerprint_text(Above()) == "Above"
    assert to_fingerprint_text(X.is_in(set("dcbea"))) == "col('x').is_in(['a', 'b', 'c', 'd', 'e'])"


def test_running_values_and_crossings_ignore_nan() -> None:
    derived = stream().running(ema=cep.ema("x", 3, start=None), total=cep.sum("x"), most=cep.max("x"))
    last = run_stream(derived, math.nan, 2, math.nan, 4)[-1]
    assert (last["ema"], last["total"], last["most"]) == (3, 6, 4)
    assert run_stream(stream().crossing("x", 1), 2, math.nan, 2) == []
