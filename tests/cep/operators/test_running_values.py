"""Running values and crossings, compared with simple reference implementations."""

import math
import random
from collections import defaultdict
from collections.abc import Callable

import pandas as pd
import pytest

import cep
from cep.dsl.running import to_running_value
from cep.engine.operator_context import OperatorContext
from cep.model.events import Batch, Event
from cep.operators.crossover import Crossing
from cep.operators.running_values import RunningValues
from tests.support.tiers import sampled

from .laws import check

GROUPS = ["a", 1, "1", 1.0, True, None, [1]]
VALUES = [3, -2, 0.1, 0.2, 1e16, 10**400, "x", None, True, [1]]


def events(rng: random.Random) -> list[Event]:
    times = sorted(rng.randint(-40, 40) for _ in range(60))
    return [Event(ms, 0, 0, n, {"g": rng.choice(GROUPS), "x": rng.choice(VALUES)}) for n, ms in enumerate(times)]


def group_key(event: Event) -> tuple[bool, object]:
    group = event.attributes["g"]
    return isinstance(group, bool), None if isinstance(group, list) else group


def ema(numbers: list[float], n: int) -> float | None:
    last = 0.0
    for number in numbers:
        last = number * (2 / (1 + n)) + last * (1 - 2 / (1 + n))
    return last if numbers else None


REFERENCE_FUNCTIONS: dict[str, tuple[object, Callable[[list[float]], object]]] = {
    "count": (cep.count("x"), len),
    "sum": (cep.sum("x"), lambda numbers: math.fsum(numbers) if numbers else None),
    "min": (cep.min("x"), lambda numbers: min(numbers, default=None)),
    "max": (cep.max("x"), lambda numbers: max(numbers, default=None)),
    "mean": (cep.mean("x"), lambda numbers: math.fsum(numbers) / len(numbers) if numbers else None),
    "ema": (cep.ema("x", 3), lambda numbers: ema(numbers, 3)),
}


@pytest.mark.parametrize("seed", sampled(range(10), quick_count=3))
def test_running_values_update_with_each_event_of_a_group(seed: int) -> None:
    given = events(random.Random(seed))
    expected = {name: to_running_value(name, value) for name, (value, _) in REFERENCE_FUNCTIONS.items()}
    rows = check(lambda: RunningValues("running", ["g"], expected), given, seed=seed)
    seen = defaultdict[object, list[float]](list)
    for event, row in zip(given, rows, strict=True):
        numbers, value = seen[group_key(event)], event.attributes["x"]
        if isinstance(value, int | float) and not isinstance(value, bool) and value < 1e300:
            numbers.append(value)
        assert row[:4] == event[:4]
        for name, (_, plain) in REFERENCE_FUNCTIONS.items():
            result = plain(numbers)
            assert row.attributes[name] == (result and pytest.approx(result, rel=1e-12)), name


def test_previous_and_count_follow_the_events() -> None:
    given = [Event(n, 0, 0, n, {"x": value}) for n, value in enumerate([5, "b", [1], True, 7])]
    expected = {"before": cep.previous("x"), "n": to_running_value("n", cep.count())}
    rows = check(lambda: RunningValues("running", [], expected), given)
    assert [row.attributes["before"] for row in rows] == [None, 5, "b", None, True]
    assert [row.attributes["n"] for row in rows] == [1, 2, 3, 4, 5]


def test_an_average_may_begin_with_the_first_value() -> None:
    given = [Event(n, 0, 0, n, {"x": value}) for n, value in enumerate([None, 6, 0])]
    (from_first, from_ten) = (cep.ema("x", 2, start=None), cep.ema("x", 2, start=9))
    rows = check(lambda: RunningValues("running", [], {"a": from_first, "b": from_ten}), given)
    assert [row.attributes["a"] for row in rows] == [None, 6, pytest.approx(2)]
    assert [row.attributes["b"] for row in rows] == [None, pytest.approx(7), pytest.approx(7 / 3)]


def test_an_average_from_the_first_value_equals_pandas_across_restarts() -> None:
    rng = random.Random(65)
    values = [None, *(rng.choice([None, 7, rng.uniform(90, 110)]) for _ in range(80))]
    given = [Event(n, 0, 0, n, {"g": n % 2, "x": value}) for n, value in enumerate(values)]
    average = cep.ema("x", 12, start="first")
    rows = check(lambda: RunningValues("running", ["g"], {"ema": average}), given)
    groups = pd.Series(values, dtype=float).groupby(lambda n: n % 2)
    expected = groups.transform(lambda one: one.ewm(span=12, adjust=False, ignore_na=True).mean())
    assert [row.attributes["ema"] for row in rows] == [None if pd.isna(one) else pytest.approx(one) for one in expected]
    assert average.text == cep.ema("x", 12, start=None).text  # The plan's fingerprint is the same.


def test_values_other_than_numbers_give_the_result_until_the_first_number() -> None:
    given = [Event(n, 0, 0, n, {"x": value}) for n, value in enumerate([None, True, [1], True, "b", "a", 5, "c", 2])]
    context = OperatorContext({}, {}, print, is_corrected=True)
    expected = {
        "count": [0, 1, 2, 3, 4, 5, 6, 7, 8],
        "sum": [None, 1, 1, 2, 2, 2, 5, 5, 7],
        "min": [None, True, True, True, "b", "a", 5, 5, 2],
    }
    values = {name: context.adapt_running_value(to_running_value(name, getattr(cep, name)("x"))) for name in expected}
    rows = check(lambda: RunningValues("running", [], values), given)
    assert {name: [row.attributes[name] for row in rows] for name in expected} == expected


@pytest.mark.parametrize("seed", sampled(range(10), quick_count=3))
def test_crossings_of_one_attribute_over_another_are_detected(seed: int) -> None:
    rng = random.Random(seed)
    given = [
        Event(n // 2, 0, 0, n, {"g": rng.choice("ab"), "fast": rng.choice([1, 2, 3.0, None, "4"]), "slow": 2})
        for n in range(60)
    ]
    expected, above = [], {}
    for event in given:
        group, fast = event.attributes["g"], event.attributes["fast"]
        if fast in {1, 3}:
            if above.get(group, fast > 2) != (fast > 2):
                expected.append((event[3], "up" if fast > 2 else "down"))
            above[group] = fast > 2
    for other in ("slow", 2):
        rows = check(lambda other=other: Crossing("crossing", ["g"], "fast", other), given, seed=seed)
        assert [(row[3], row.attributes["crossing"]) for row in rows] == expected


def test_invalid_running_functions_are_rejected() -> None:
    with pytest.raises(cep.PlanError, match="needs a number of events"):
        cep.ema("x", 0)
    with pytest.raises(cep.PlanError, match="'last'"):
        cep.ema("x", 3, start="last")
    with pytest.raises(cep.PlanError, match=r"running\(high=.*cep\.ema"):
        to_running_value("high", cep.ohlc("x"))


def test_too_many_groups_raise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cep.operators.stateful.GROUPS_MAX", 9)
    counts = RunningValues("running", ["g"], {"n": to_running_value("n", cep.count())})
    counts.feed(Batch([Event(n, 0, 0, n, {"g": n % 9}) for n in range(90)], 90))
    with pytest.raises(cep.BufferFullError, match=r"running: .*groups.*limit of 9"):
        counts.feed(Batch([Event(91, 0, 0, 0, {"g": "another"})], 91))
