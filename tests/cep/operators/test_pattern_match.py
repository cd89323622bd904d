"""Pattern matching against a brute-force specification, and the contents and limits of matches."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import pytest

import cep
from cep.model.events import Batch, Event
from cep.model.patterns import Contiguity, Pattern, SkipStrategy, Step
from cep.operators.after_match_skip import make_matcher
from cep.operators.pattern_match import MatchPlan, PatternMatcher
from tests.cep.flink_matches import matched_events
from tests.cep.pattern_cases import BEYOND_MS, FEATURES, Above, make_case, make_mixed_case
from tests.support.tiers import sampled

from .laws import check

StepIndexes = tuple[tuple[str, int], ...]
"""The steps of a match and the indexes of their events."""

SPECIFIED = [feature for feature in FEATURES if not feature.startswith(("not_", "greedy", "until"))]


def brute_force_matches(pattern: Pattern, events: Sequence[Event]) -> list[StepIndexes]:
    """Enumerate every assignment of events to steps, and return those that no earlier match skips."""
    found = {taken for taken in _assignments(pattern.steps, events, ()) if taken}
    if pattern.within_ms is not None:
        found = {taken for taken in found if events[taken[-1][1]][0] - events[taken[0][1]][0] < pattern.within_ms}
    emitted, skipped = list[StepIndexes](), -1
    for taken in sorted(found, key=lambda taken: (taken[0][1], taken[-1][1], [index for _, index in taken])):
        if taken[0][1] > skipped:
            emitted.append(taken)
            skipped = max(skipped, _skipped(pattern, taken))
    return emitted


def _skipped(pattern: Pattern, taken: StepIndexes) -> int:
    """Return the index of the last event that may not start another match."""
    of_step = [index for step, index in taken if step == pattern.skip_step]
    match pattern.skip:
        case SkipStrategy.TO_NEXT:
            return taken[0][1]
        case SkipStrategy.PAST_LAST:
            return taken[-1][1]
        case SkipStrategy.TO_FIRST | SkipStrategy.TO_LAST if of_step:
            return (of_step[0] if pattern.skip is SkipStrategy.TO_FIRST else of_step[-1]) - 1
        case _:
            return -1


def _assignments(steps: Sequence[Step], events: Sequence[Event], taken: StepIndexes) -> Iterator[StepIndexes]:
    if not steps:
        yield taken
        return
    if steps[0].is_optional:
        yield from _assignments(steps[1:], events, taken)
    for more in _repeated(steps[0], events, taken, 1):
        yield from _assignments(steps[1:], events, more)


def _repeated(step: Step, events: Sequence[Event], taken: StepIndexes, count: int) -> Iterator[StepIndexes]:
    how = step.how if count == 1 else step.between
    if step.steps:
        steps = (replace(step.steps[0], how=how), *step.steps[1:])
        for more in {*_assignments(steps, events, taken)}:
            if count >= step.least:
                yield more
            if step.most is None or count < step.most:
                yield from _repeated(step, events, more, count + 1)
        return
    first = taken[-1][1] + 1 if taken else 0
    expected = [index for index in range(first, len(events)) if _holds(step, events, taken, index)]
    if taken and how is Contiguity.NEXT:
        expected = [index for index in expected if index == first]
    if taken and how is Contiguity.FOLLOWED_BY:
        expected = expected[:1]
    if taken and step.gap_ms is not None:
        expected = [index for index in expected if events[index][0] - events[taken[-1][1]][0] < step.gap_ms]
    for index in expected:
        more = (*taken, (step.name, index))
        if count >= step.least:
            yield more
        if step.most is None or count < step.most:
            yield from _repeated(step, events, more, count + 1)


def _holds(step: Step, events: Sequence[Event], taken: StepIndexes, index: int) -> bool:
    condition: Any = step.condition
    if not isinstance(condition, Above):
        return condition(events[index][4])
    return condition(events[index][4], {condition.step: [events[n][4] for name, n in taken if name == condition.step]})


def find_matches(pattern: Pattern, events: Sequence[Event], **settings: Any) -> list[Event]:
    operator = PatternMatcher(MatchPlan("m", pattern, **settings))
    return [*operator.feed(Batch(events, events[-1][0] + BEYOND_MS)).events]


@pytest.mark.parametrize("feature", SPECIFIED)
def test_matches_equal_the_specification(feature: str) -> None:
    match_count = 0
    for case in map(make_case, range(FEATURES.index(feature), 60 * len(FEATURES), len(FEATURES))):
        # Without a time limit, an earlier partial match may hold back all later matches.
        pattern = (
            case.pattern if case.pattern.within_ms or case.pattern.skip is SkipStrategy.NONE else case.pattern.within(9)
        )
        emitted = [matched_events(match, pattern, case.events) for match in find_matches(pattern, case.events)]
        expected = [
            sorted((index, step) for step, index in taken) for taken in brute_force_matches(pattern, case.events)
        ]
        assert sorted(emitted) == sorted(expected), case
        match_count += len(emitted)
    assert match_count > 30


@pytest.mark.parametrize("feature", FEATURES)
@pytest.mark.parametrize("case_count", sampled([5, 10], quick_count=1))  # five cases cover all skip strategies
def test_matches_do_not_depend_on_batching(feature: str, case_count: int) -> None:
    for seed in range(FEATURES.index(feature), case_count * len(FEATURES), len(FEATURES)):
        case = make_case(seed)
        groups = (1, "1", True, None)
        events = [
            event._replace(attributes={**event[4], "group": groups[index * seed % 4]})
            for index, event in enumerate(case.events)
        ]
        plan = MatchPlan("m", case.pattern, by=["group"])
        grouped = check(lambda plan=plan: make_matcher(plan), events, seed=seed, beyond_ms=BEYOND_MS)
        for group in groups:
            own = [event for event in events if event[4]["group"] is group]
            alone = find_matches(case.pattern, own, by=["group"]) if own else []
            assert [match for match in grouped if match[4]["group"] is group] == alone
        alone_plan = MatchPlan("m", case.pattern)
        check(lambda plan=alone_plan: make_matcher(plan), case.events, seed=seed, beyond_ms=BEYOND_MS)


def test_matches_of_mixed_patterns_do_not_depend_on_batching() -> None:
    for case in map(make_mixed_case, range(100)):
        plan = MatchPlan("m", case.pattern)
        check(lambda plan=plan: make_matcher(plan), case.events, beyond_ms=BEYOND_MS)


def ticks(*prices: float | None, first_ms: int = -3) -> list[Event]:
    return [Event(first_ms + n, 0, 0, n, {"price": price, "of": "x"}, b"k") for n, price in enumerate(prices)]


HIGH, LOW = cep.col("price") > 100, cep.col("price") < 90


def test_a_match_shows_its_group_its_time_and_the_events_of_each_step() -> None:
    pattern = cep.pattern("high", HIGH).followed_by("dips", LOW).one_or_more().greedy().next("back", HIGH)
    pattern = pattern.followed_by("more", HIGH).optional()
    (match,) = find_matches(pattern.skip_past_last_event(), ticks(101, 95, 80, 70, None, 85, 102), by=["of"])
    assert match.attributes == {
        "match_start": -3,
        "match_end": 3,
        "of": "x",
        "high": [{"price": 101, "of": "x"}],
        "dips": [{"price": price, "of": "x"} for price in (80, 70, 85)],
        "back": [{"price": 102, "of": "x"}],
        "more": [],
    }
    assert (match.timestamp_ms, match.key) == (3, "x")


def test_a_match_that_depends_on_absence_is_final_when_its_time_limit_passes() -> None:
    pattern = cep.pattern("high", HIGH).not_followed_by("low", LOW).within(5)
    operator = PatternMatcher(MatchPlan("m", pattern))
    assert not operator.feed(Batch(ticks(101), 0)).events
    assert operator.replay_from_ms == -3
    (match,) = operator.feed(Batch([], 1)).events
    assert match.timestamp_ms == 1
    assert operator.replay_from_ms is None
    for none in (pattern, cep.pattern("high", HIGH).one_or_more().not_followed_by("low", LOW).within(5)):
        assert [match.timestamp_ms for match in find_matches(none, ticks(101))] == [1]
    assert find_matches(pattern, ticks(101, 95, 95, 95, 95, 80))


def test_a_negation_applies_between_the_events_of_a_repeating_step_but_not_between_those_of_a_group() -> None:
    step, group = cep.pattern("high", HIGH), cep.pattern(cep.pattern("high", HIGH).next("any"))
    of_step, of_group = (one.times(2).not_followed_by("low", LOW).followed_by("end", ~LOW) for one in (step, group))
    assert find_matches(of_step, ticks(101, 95, 101, 95))
    assert not find_matches(of_step, ticks(101, 80, 101, 95))
    assert find_matches(of_group, ticks(101, 95, 80, 101, 95, 95))
    assert not find_matches(of_group, ticks(101, 95, 101, 95, 80, 95))


def test_a_negation_before_an_optional_group_applies_until_the_next_step_that_takes_an_event() -> None:
    price = cep.col("price")
    pattern = cep.pattern("high", HIGH).not_followed_by("low", LOW)
    pattern = pattern.followed_by(cep.pattern("bid", price == 91).next("ask")).optional()
    pattern = pattern.followed_by("end", price == 99)
    assert len(find_matches(pattern, ticks(101, 95, 95, 99))) == 1
    assert not find_matches(pattern, ticks(101, 95, 80, 99))
    assert not find_matches(pattern, ticks(101, 95, 80, 91, 95, 99))
    (match,) = find_matches(pattern, ticks(101, 91, 95, 80, 99))
    assert match[4]["bid"]


def test_a_time_limit_since_the_previous_event_applies_only_to_its_step() -> None:
    pattern = cep.pattern("high", HIGH).followed_by("dip", LOW).within(2, since="previous")
    assert [match[0] for match in find_matches(pattern, ticks(101, 80, 101, 95, 80))] == [-2]
    events = [*ticks(101), *ticks(80, 101, first_ms=5)]
    (match,) = find_matches(pattern.optional().followed_by("back", HIGH), events)
    assert (match[0], match[4]["dip"]) == (6, [])


def test_conditions_can_refer_to_earlier_events_of_their_match() -> None:
    def falls(event: Mapping[str, Any], match: Mapping[str, Sequence[Mapping[str, Any]]]) -> bool:
        return event["price"] < [*match["start"], *match["falls"]][-1]["price"]

    pattern = cep.pattern("start").next("falls", falls).times_or_more(2).consecutive().skip_past_last_event()
    (match,) = find_matches(pattern.within(9), ticks(5, 6, 4, 3, 7))
    assert [event["price"] for event in match[4]["falls"]] == [4, 3]  # type: ignore[union-attr, index]


def test_a_step_takes_events_of_its_topic() -> None:
    pattern = cep.pattern("trade", HIGH, topic="trades").followed_by("halt", topic="halts")
    events = [Event(n, n % 2, 0, n, {"price": 200}) for n in range(4)]
    matches = find_matches(pattern, events, topics=["trades", "halts"])
    assert [(match[4]["match_start"], match[4]["match_end"]) for match in matches] == [(0, 1), (2, 3)]
    (match,) = find_matches(
        cep.pattern("any", lambda _, match: not match["any"], topic="halts"), events[:2], topics=["a", "halts"]
    )
    assert match.timestamp_ms == 1


def test_matches_are_ordered_by_the_event_that_completed_them() -> None:
    pattern = cep.pattern("first").followed_by_any("second").within(3)
    events = [Event(0, 0, 0, n, {"of": "ba"[n % 2], "n": n}) for n in range(6)]
    matches = find_matches(pattern, events, by=["of"])
    assert [match[4]["second"][0]["n"] for match in matches] == [2, 3, 4, 4, 5, 5]  # type: ignore[index]
    assert [match[4]["first"][0]["n"] for match in matches] == [0, 1, 0, 2, 1, 3]  # type: ignore[index]


def test_partial_matches_are_bounded() -> None:
    pattern = cep.pattern("first").followed_by_any("second").followed_by_any("third", cep.col("of") == "never")
    operator = PatternMatcher(MatchPlan("m", pattern, by=["of"], partial_max=50))
    with pytest.raises(cep.BufferFullError, match=r"m: .* \d+ partial matches.*limit is 50.*'x' has \d+"):
        operator.feed(Batch(ticks(*range(30)), 100))
    brief = PatternMatcher(MatchPlan("m", pattern.within(4), by=["of"], partial_max=50))
    for first_ms in range(0, 3_000, 30):
        brief.feed(Batch(ticks(*range(30), first_ms=first_ms), first_ms + 29))
    assert brief.partial_count < 50
    brief.feed(Batch([], 4_000))
    assert (brief.partial_count, brief.replay_from_ms) == (0, None)


def test_the_error_for_a_failing_condition_names_its_step_and_event() -> None:
    for condition in (lambda event: event["none"], lambda event, match: match["none"]):
        with pytest.raises(
            cep.FunctionError, match=r"step 'a' failed at timestamp -3 \(partition 0, offset 0\): KeyError"
        ):
            find_matches(cep.pattern("a", condition), ticks(1))


def test_missing_or_mistyped_attributes_satisfy_no_condition() -> None:
    events = [
        Event(n, 0, 0, n, attributes)
        for n, attributes in enumerate([{}, {"price": "1"}, {"price": [1]}, {"price": 101}])
    ]
    assert [match[0] for match in find_matches(cep.pattern("a", HIGH), events)] == [3]
    assert [match[0] for match in find_matches(cep.pattern("a", (cep.col("price") > 5) & HIGH), events)] == [3]


def test_any_expression_is_a_condition() -> None:
    price = cep.col("price")
    for condition, times in (
        ((price > 100) | (price < 90), [-2, 0]),
        (~(price > 100), [-3, -2]),
        (price * 2 > 190, [0]),
        ((price > 80) & (price < 100) & (cep.col("of") == "x"), [-3]),
    ):
        assert [match[0] for match in find_matches(cep.pattern("a", condition), ticks(95, 70, None, 101))] == times


def test_a_match_takes_its_group_value_from_its_first_event() -> None:
    """1 and 1.0 are the same group, and the value that a row shows must not depend on batch boundaries."""
    events = [Event(n, 0, 0, n, {"of": (1, 1.0, 1.0, 0.5, 2)[n % 5]}) for n in range(15)]
    for pattern in (cep.pattern("a").next("b"), cep.pattern("a").not_followed_by("b", HIGH).within(1)):
        plan = MatchPlan("m", pattern, by=["of"])
        matches = check(lambda plan=plan: PatternMatcher(plan), events, beyond_ms=BEYOND_MS)
        assert [match.key for match in matches] == [str(match[4]["a"][0]["of"]) for match in matches]  # type: ignore[index]


def test_matches_that_wait_for_an_earlier_one_are_bounded() -> None:
    pattern = cep.pattern("a").followed_by("b", lambda event, match: event["price"] == match["a"][0]["price"])
    operator = PatternMatcher(MatchPlan("m", pattern.skip_to_next(), partial_max=50))
    with pytest.raises(cep.BufferFullError, match=r"51 partial matches.*limit is 50.*within\(\)"):
        operator.feed(Batch(ticks(7, *[1] * 100), 200))
    brief = PatternMatcher(MatchPlan("m", pattern.skip_to_next().within(20), partial_max=50))
    assert len(brief.feed(Batch(ticks(7, *[1] * 100), 200)).events) == 99
    assert brief.partial_count == 0
