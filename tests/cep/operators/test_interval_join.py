"""Interval join, compared with a brute-force check of all pairs."""

import random

import pytest

import cep
from cep.model.events import Batch, Event
from cep.operators.interval_join import IntervalJoin
from cep.operators.join_rows import JoinKeys
from tests.support.tiers import sampled

from .laws import check

CARS = ["a", "b", 1, "1", True, None, [1]]
BY_CAR = JoinKeys(name="join", by=("car",), right_by=("vehicle",))


def events(rng: random.Random, stream: int, name: str) -> list[Event]:
    times = sorted(rng.randint(-40, 40) for _ in range(rng.choice([0, 5, 30, 60])))
    return [
        Event(ms, stream, 0, n, {name: rng.choice(CARS), "n": n} if rng.random() < 0.9 else {"n": n})
        for n, ms in enumerate(times)
    ]


def is_same_car(left: Event, right: Event) -> bool:
    car, other = left.attributes.get("car"), right.attributes.get("vehicle")
    return isinstance(car, str | int) and type(car) is type(other) and car == other


@pytest.mark.parametrize("how", ["inner", "left", "right", "outer"])
@pytest.mark.parametrize("seed", sampled(range(12), quick_count=4))
def test_each_pair_is_emitted_once(how: str, seed: int) -> None:
    rng = random.Random(seed)
    lefts, rights = events(rng, 0, "car"), events(rng, 1, "vehicle")
    before, after = rng.choice([(0, 0), (3, 10), (0, 7), (12, 0)])
    pairs = [
        (left, right)
        for left in lefts
        for right in rights
        if is_same_car(left, right) and -before <= right[0] - left[0] <= after
    ]
    expected = [(max(left[0], right[0]), left[3], right[3]) for left, right in pairs]
    if how in {"left", "outer"}:
        met = [left for left, _ in pairs]
        expected += [(left[0] + after, left[3], None) for left in lefts if left not in met]
    if how in {"right", "outer"}:
        met = [right for _, right in pairs]
        expected += [(right[0] + before, None, right[3]) for right in rights if right not in met]

    def join() -> IntervalJoin:
        keeps_left, keeps_right = how in {"left", "outer"}, how in {"right", "outer"}
        return IntervalJoin(BY_CAR, before, after, keeps_left=keeps_left, keeps_right=keeps_right)

    rows = check(join, lefts, rights, seed=seed)
    found = [(row[0], row.attributes.get("n"), row.attributes.get("n_right")) for row in rows]
    assert sorted(found, key=str) == sorted(expected, key=str)


def test_a_row_has_the_attributes_of_both_and_its_group_once() -> None:
    left = Event(5, 0, 0, 7, {"car": "a", "speed": 1, "at_right": 2})
    right = Event(6, 1, 2, 8, {"vehicle": "a", "speed": 3, "at": 4})
    (row,) = check(lambda: IntervalJoin(BY_CAR, 0, 1), [left], [right])
    assert row.attributes == {"car": "a", "speed": 1, "at_right": 2, "speed_right": 3}
    assert (row.timestamp_ms, row.key, row.row_id) == (6, "a", "join/0.0.7+1.2.8")
    (row,) = check(lambda: IntervalJoin(BY_CAR, 0, 1, keeps_right=True), [], [right])
    assert row.attributes == {"car": "a", "speed_right": 3, "at_right": 4}


def test_joined_window_rows_get_distinct_row_ids() -> None:
    rows = [Event(1, 0, 0, 0, {"car": "a"}, "a", row_id) for row_id in ("x+y", "x", "y+x", "x\\")]
    assert len(check(lambda: IntervalJoin(JoinKeys(name="join"), 0, 0), rows, rows)) == 16


def test_old_events_are_evicted_and_too_many_events_raise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cep.operators.interval_join.SWEPT_MIN", 10)
    join = IntervalJoin(BY_CAR, 5, 5, waiting_max=50)
    for ms in range(0, 1_000, 10):
        join.feed(Batch([Event(ms + n, 0, 0, ms + n, {"car": ms}) for n in range(10)], ms + 9), Batch((), ms + 9))
    with pytest.raises(cep.BufferFullError, match=r"join: 51 events .* limit is 50"):
        join.feed(Batch([Event(2_000, 0, 0, n, {"car": n}) for n in range(51)], 2_000), Batch((), 2_000))
