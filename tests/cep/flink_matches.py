"""Comparison of our pattern matches with those of Flink CEP, and the reasons why some cases are excluded.

`flink_matches.txt` has one line per case: first the cases of `SEEDS`, then the mixed ones. `python -m
tests.programs.flink_matches` generates it. A match is written as the time at which it became final, followed by the
step and index of each event: `7:A-0,B-1,B-2`.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise, takewhile
from pathlib import Path

from cep.model.events import Batch, Event
from cep.model.patterns import Contiguity, Pattern, SkipStrategy, Step
from cep.operators.pattern_match import MatchPlan, PatternMatcher

from .pattern_cases import BEYOND_MS, Case, make_case, make_mixed_case

STORED = Path(__file__).with_suffix(".txt")
SEEDS = range(3_800)
MIXED_SEEDS = range(1_000)

MatchRecord = tuple[int, tuple[tuple[int, str], ...]]
"""The time of a match, and the index and step of each of its events."""


def stored_cases() -> list[Case]:
    return [*map(make_case, SEEDS), *map(make_mixed_case, MIXED_SEEDS)]


def format_matches(matches: Iterable[tuple[int, Mapping[str, Sequence[int]]]]) -> str:
    found = ((time, sorted((n, step) for step, indexes in taken.items() for n in indexes)) for time, taken in matches)
    return " ".join(f"{time}:{','.join(f'{step}-{n}' for n, step in taken)}" for time, taken in found)


def parse_matches(line: str) -> list[MatchRecord]:
    """Parse a line and remove duplicates, since Flink emits a match several times for some patterns."""
    found = dict[MatchRecord, None]()
    for match in line.split():
        time, _, taken = match.partition(":")
        steps = (one.split("-") for one in taken.split(","))
        found[int(time), tuple((int(index), step) for step, index in steps)] = None
    return [*found]


def find_matches(case: Case, pattern: Pattern | None = None) -> list[MatchRecord]:
    pattern = case.pattern if pattern is None else pattern
    operator = PatternMatcher(MatchPlan("m", pattern))
    matches = operator.feed(Batch(case.events, case.events[-1][0] + BEYOND_MS)).events
    return [(match[0], tuple(matched_events(match, pattern, case.events))) for match in matches]


def matched_events(match: Event, pattern: Pattern, events: Sequence[Event]) -> list[tuple[int, str]]:
    """Return the index and step of each event of a match, identifying events by their attributes object."""
    indexes = {id(event[4]): index for index, event in enumerate(events)}
    return sorted((indexes[id(one)], step) for step in pattern.names for one in match[4][step])  # type: ignore[union-attr]


def find_exclusion_reason(case: Case) -> str | None:
    """Return why a case is excluded, if Flink deviates from its documentation or leaves the result undefined."""
    if (reason := _find_group_reason(case.pattern.steps)) is not None:
        return reason
    for step, following in pairwise(case.pattern.steps):
        if step.how is Contiguity.NOT_FOLLOWED_BY and following.most not in {following.least, None}:
            return "a negation before a step with n to m events also applies between those events"
        if following.gap_ms is not None and (step.most != step.least or step.is_optional):
            return "a time limit since the previous event applies only after an event was ignored"
        if (
            following is case.pattern.steps[-1]
            and following.how is Contiguity.NOT_FOLLOWED_BY
            and step.most != step.least
        ):
            return "a final negation after a step with a variable number of events needs a further event"
        if step.most not in {step.least, None} and following.how is Contiguity.NOT_FOLLOWED_BY:
            return "a negation after a step with n to m events stops applying once another event was ignored"
    if case.pattern.skip is not SkipStrategy.NONE:
        all_matches = find_matches(case, replace(case.pattern, skip=SkipStrategy.NONE, skip_step=None))
        if len({(time, taken[0][0], taken[-1][0]) for time, taken in all_matches}) < len(all_matches):
            return "heap order decides which of several matches with the same first and last event skips the others"
        if _has_waited_beside_another(find_matches(case), all_matches):
            return "heap order decides which of several pending matches with the same first event skips the others"
    return None


def _find_group_reason(steps: Sequence[Step]) -> str | None:
    if any(step.steps and step.most != step.least for step in steps[:-1]):
        return "after a repeating group, any step may skip events, even next()"
    if any(step.steps and step.steps[0].steps for step in steps):
        return "a group at the start of another group must match immediately"
    for index, step in enumerate(steps):
        if step.how is Contiguity.NOT_FOLLOWED_BY:
            if steps[index - 1].steps and steps[index - 1].least > 1:
                return "a negation after a repeating group also applies between the repetitions"
            if any(one.steps for one in takewhile(lambda one: one.is_optional, steps[index + 1 :])):
                return "a negation before an optional group stops applying once an event was ignored"
    return None


def _has_waited_beside_another(emitted: Sequence[MatchRecord], all_matches: Sequence[MatchRecord]) -> bool:
    """Return whether an emitted match skipped another that had the same first event and was already complete."""
    emitted_events = {taken for _, taken in emitted}
    return any(
        other not in emitted_events and other[0][0] == taken[0][0] and complete_ms <= emitted_ms
        for emitted_ms, taken in emitted
        for complete_ms, other in all_matches
    )


def check(case: Case, line: str) -> bool:
    """Assert that our matches equal those of Flink, and return whether Flink found any."""
    found, expected = find_matches(case), parse_matches(line)
    assert sorted(found) == sorted(expected), case
    assert order_keys(found) == order_keys(expected), case
    return bool(expected)


def order_keys(matches: Sequence[MatchRecord]) -> list[tuple[int, int]]:
    """Return the keys of the order that Flink defines: the time, then the first event."""
    return [(time, taken[0][0]) for time, taken in matches]
