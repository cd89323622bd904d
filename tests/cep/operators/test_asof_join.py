"""As-of join, compared with a brute-force search for the nearest event."""

import random

import pytest

import cep
from cep.model.events import Batch, Event
from cep.operators.asof_join import AsofJoin, AsofPlan, ForwardAsofJoin
from cep.operators.join_rows import JoinKeys
from tests.support.tiers import sampled

from .laws import check
from .test_interval_join import BY_CAR, events, is_same_car


def find_partner(left: Event, rights: list[Event], direction: str, tolerance_ms: int) -> tuple[int, int | None]:
    """Return the time at which the match for `left` becomes final, and the matching event."""
    near = [one for one in rights if is_same_car(left, one) and abs(one[0] - left[0]) <= tolerance_ms]
    before = max((one for one in near if one[0] <= left[0]), default=None)
    after = min((one for one in near if one[0] >= left[0]), default=None)
    if direction == "backward":
        return left[0], before and before[3]
    if direction == "nearest" and before and (after is None or left[0] - before[0] <= after[0] - left[0]):
        return max(left[0], 2 * left[0] - before[0] - 1), before[3]
    return (after[0], after[3]) if after else (left[0] + tolerance_ms, None)


@pytest.mark.parametrize("direction", ["backward", "forward", "nearest"])
@pytest.mark.parametrize("seed", sampled(range(12), quick_count=4))
def test_each_event_is_emitted_with_its_match_once_that_is_final(direction: str, seed: int) -> None:
    rng = random.Random(seed)
    lefts, rights = events(rng, 0, "car"), events(rng, 1, "vehicle")
    tolerance_ms, keeps_all = rng.choice([0, 5, 20]), rng.random() < 0.7
    plan = AsofPlan(pairing=BY_CAR, tolerance_ms=tolerance_ms, keeps_all=keeps_all)

    def join() -> AsofJoin | ForwardAsofJoin:
        return AsofJoin(plan) if direction == "backward" else ForwardAsofJoin(plan, is_nearest=direction == "nearest")

    expected = [
        (at_ms, left[3], partner)
        for left in lefts
        for at_ms, partner in [find_partner(left, rights, direction, tolerance_ms)]
        if keeps_all or partner is not None
    ]
    found = [
        (row[0], row.attributes["n"], row.attributes.get("n_right")) for row in check(join, lefts, rights, seed=seed)
    ]
    assert found == sorted(expected, key=lambda one: one[:2])


def test_old_groups_are_evicted_and_too_many_groups_raise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cep.operators.asof_join.SWEPT_MIN", 10)
    monkeypatch.setattr("cep.operators.asof_join.WAITING_MAX", 50)
    join = AsofJoin(AsofPlan(pairing=JoinKeys(name="join", by=("car",), right_by=("car",)), tolerance_ms=5))
    for ms in range(0, 1_000, 10):
        join.feed(Batch((), ms + 9), Batch([Event(ms + n, 0, 0, ms + n, {"car": ms + n}) for n in range(10)], ms + 9))
    with pytest.raises(cep.BufferFullError, match=r"join: 51 groups .* limit is 50"):
        join.feed(Batch((), 2_000), Batch([Event(2_000, 0, 0, n, {"car": n}) for n in range(51)], 2_000))
