"""The pattern matching operator, which emits each match once it is final.

A match is normally final at its last event. A match that requires the absence of an event is final when its time limit
expires. With an after-match skip strategy, a match also waits until no earlier match can be found.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from hashlib import blake2s
from inspect import Parameter, signature
from itertools import compress, count, repeat
from typing import Any, Final, cast

from ..errors import BufferFullError, PlanError
from ..model.events import Attributes, Batch, Event, Value, make_result_event
from ..model.expressions import (
    USER_CALLS,
    Expression,
    check_not_async,
    evaluate_column,
    make_function_error,
    to_event_function,
)
from ..model.group_keys import Group, GroupLabels, format_record_key, get_group, get_labels, split_by_group
from ..model.patterns import MATCH_COLUMNS, MatchSoFar, Pattern, SkipStrategy, check_pattern
from .min_timestamp import MinTimestampTracker
from .nfa import Automaton, StepCondition
from .nfa_transitions import IterativeCondition, Link, TransitionTable, iter_links
from .partial_matches import FinalMatch, GroupAttempts

PARTIAL_MAX: Final = 1_000_000
BatchCondition = Callable[[Sequence[Event], dict[str, Sequence[object]]], Iterable[object]]
"""Evaluates a condition for each of the events. The second argument caches their attribute columns."""


class MatchPlan:
    """A compiled pattern. `name` is part of row ids, and `topics` lists the merged topics by stream number."""

    def __init__(
        self,
        name: str,
        pattern: Pattern,
        *,
        by: Sequence[str] = (),
        topics: Sequence[str] = (),
        partial_max: int = PARTIAL_MAX,
    ) -> None:
        """Validate and compile the pattern. Raises PlanError."""
        check_pattern(pattern, by, topics)
        if partial_max < 1:
            raise PlanError(f"max_partial must be at least 1, but is {partial_max}.")
        self.name = name
        self.by = by
        self.steps = pattern.names
        self.columns = (*MATCH_COLUMNS, *by, *self.steps)
        self.partial_max = partial_max
        self.simple_conditions: list[tuple[int, BatchCondition]] = []
        iterative = list[tuple[int, IterativeCondition]]()
        automaton = Automaton(pattern)
        for index, step_condition in enumerate(automaton.conditions):
            stream = None if step_condition.topic is None else topics.index(step_condition.topic)
            if is_iterative(step_condition.condition):
                iterative.append((1 << index, _compile_iterative(step_condition, stream, self.steps)))
            else:
                self.simple_conditions.append((1 << index, _compile_simple(step_condition, stream)))
        self.rules = TransitionTable(automaton, pattern, iterative)


class PatternMatcher:
    """The pattern matching operator. `partial_count` is the number of partial matches in all groups.

    Create it with `make_matcher`, which picks a variant that can resume after a restart for every skip strategy.
    """

    def __init__(self, plan: MatchPlan) -> None:
        self.plan = plan
        self.partial_count = 0
        self._keys: dict[Group, GroupAttempts] = {}
        self._due: MinTimestampTracker[Group] = MinTimestampTracker()
        self._needed: MinTimestampTracker[Group] = MinTimestampTracker()

    @property
    def replay_from_ms(self) -> int | None:
        first = self._needed.peek()
        return None if first is None else first[0]

    @property
    def lookback_ms(self) -> int | None:
        """The pattern's time limit. None if it has none, or if a skip strategy links each match to earlier ones."""
        rules = self.plan.rules
        return rules.within_ms if rules.skip is SkipStrategy.NONE else None

    def feed(self, *inputs: Batch) -> Batch:
        """Return the matches that became final. Raises BufferFullError or FunctionError."""
        (batch,) = inputs
        matches: list[tuple[GroupLabels, FinalMatch]] = []
        masks = self._compute_masks(batch.events)
        indexes = {id(batch.events[index]): index for index in masks}
        for group, members in split_by_group([batch.events[index] for index in masks], self.plan.by).items():
            attempts = self._keys.get(group)
            if attempts is None:
                attempts = self._keys[group] = GroupAttempts(self.plan.rules)
            before = attempts.count
            for event in self._drop_skipped(group, members):
                attempts.process(event, masks[indexes[id(event)]])
                if attempts.count > self.plan.partial_max:
                    break
            self._collect_results(group, attempts, before, matches)
        while (due := self._due.peek()) is not None and due[0] <= batch.watermark_ms + 1:
            attempts = self._keys[due[1]]
            before = attempts.count
            attempts.advance(batch.watermark_ms + 1)
            self._collect_results(due[1], attempts, before, matches)
        return Batch(self._make_rows(matches, indexes), batch.watermark_ms)

    def _drop_skipped(self, group: Group, events: Sequence[Event]) -> Sequence[Event]:
        """Return the group's events without those that a match had already skipped before a restart."""
        del group
        return events

    def _record_skip(self, group: Group, target: Event) -> None:
        del group, target

    def _collect_results(
        self, group: Group, attempts: GroupAttempts, before: int, matches: list[tuple[GroupLabels, FinalMatch]]
    ) -> None:
        self.partial_count += attempts.count - before
        if self.partial_count > self.plan.partial_max:
            raise BufferFullError(
                f"{self.plan.name}: there are {self.partial_count} partial matches, but the limit is"
                f" {self.plan.partial_max}. Key {format_record_key(group)!r} has {attempts.count} of them. Limit"
                " their duration with within(), or use stricter conditions."
            )
        if attempts.matches:
            # 1 and 1.0 are the same group but format differently.
            if any(isinstance(part, int | float) for part in group):
                matches += [
                    (get_labels(get_group(_get_first_event(one)[4], self.plan.by)), one) for one in attempts.matches
                ]
            else:
                matches += zip(repeat(get_labels(group)), attempts.matches)
            attempts.matches = []
        if attempts.skip_target is not None:
            self._record_skip(group, attempts.skip_target)
            attempts.skip_target = None
        attempts.prune()
        needed_ms = attempts.replay_from_ms
        if needed_ms is None:
            del self._keys[group]
            self._needed.remove(group)
            self._due.remove(group)
        else:
            self._needed.update(group, needed_ms)
            self._due.update(group, attempts.due_ms)

    def _compute_masks(self, events: Sequence[Event]) -> dict[int, int]:
        """Return the condition mask of each event that can affect a match, keyed by the event's index."""
        rules, masks, column_cache = self.plan.rules, dict[int, int](), dict[str, Sequence[object]]()
        rules.trim_cache()
        for bit, column in self.plan.simple_conditions:
            for index in compress(count(), column(events, column_cache)):
                masks[index] = masks.get(index, 0) | bit
        if not rules.is_idle(0):
            masks |= dict.fromkeys(range(len(events)) - masks.keys(), 0)
        active = {mask for mask in {*masks.values()} if not rules.is_idle(mask)}
        return {index: mask for index, mask in sorted(masks.items()) if mask in active}

    def _make_rows(self, matches: list[tuple[GroupLabels, FinalMatch]], indexes: Mapping[int, int]) -> list[Event]:
        """Build the rows of the matches, in the order of the events that made them final.

        At equal timestamps, matches completed by a time limit come last.
        """
        if len(matches) > 1:

            def order(match: tuple[GroupLabels, FinalMatch]) -> tuple[Any, ...]:
                names, (timestamp_ms, cause, _) = match
                if cause is not None:
                    return timestamp_ms, 0, indexes[id(cause)]
                return timestamp_ms, 1, _get_first_event(match[1])[0], names.order

            matches.sort(key=order)
        return [self._make_row(match, names) for names, match in matches]

    def _make_row(self, match: FinalMatch, names: GroupLabels) -> Event:
        key, identity, values, _ = names
        plan, link = self.plan, match.last
        first_ms = last_ms = link[2][0]
        taken: dict[str, list[Attributes]] = {step: [] for step in plan.steps}
        event_ids: list[str] = []
        while link is not None:
            link, step, (first_ms, stream, partition, offset, attributes, _, row_id), _ = link
            taken[step].append(attributes)
            event_ids.append(f"{step}\0({first_ms}, {stream}, {partition}, {offset})\0{row_id}")
        for events in taken.values():
            events.reverse()
        digest = blake2s("\0".join(event_ids).encode(), digest_size=12).hexdigest()
        values_by_column = dict(zip(plan.columns, (first_ms, last_ms, *values, *taken.values()), strict=True))
        return make_result_event(
            match.timestamp_ms, cast("Attributes", values_by_column), key, f"{plan.name}/{first_ms}/{identity}/{digest}"
        )


def _get_first_event(match: FinalMatch) -> Event:
    return [*iter_links(match.last)][-1][2]


def _compile_simple(step_condition: StepCondition, stream: int | None) -> BatchCondition:
    condition = step_condition.condition
    if stream is None and isinstance(condition, Expression):
        return partial(evaluate_column, condition)
    holds = (
        _accept_any if condition is None else to_event_function(cast("Any", condition), f"step {step_condition.step!r}")
    )
    if stream is None:
        return lambda events, _: map(holds, events)
    return lambda events, _: [event[1] == stream and holds(event) for event in events]


def _accept_any(_: Event) -> Value:
    return True


def _compile_iterative(step_condition: StepCondition, stream: int | None, steps: Sequence[str]) -> IterativeCondition:
    condition = cast("Callable[[Attributes, MatchSoFar], Value]", step_condition.condition)
    check_not_async(condition, f"step {step_condition.step!r}")

    def holds(event: Event, last: Link | None) -> bool:
        if stream is not None and event[1] != stream:
            return False
        USER_CALLS.count += 1
        try:
            return bool(condition(event[4], get_events_by_step(last, steps)))
        except Exception as error:
            raise make_function_error(event, f"step {step_condition.step!r}", error) from error

    return holds


def get_events_by_step(last: Link | None, steps: Sequence[str]) -> dict[str, list[Attributes]]:
    """Return the attributes of a match's events, in order, for each step."""
    taken: dict[str, list[Attributes]] = {step: [] for step in steps}
    for _, step, event, _ in iter_links(last):
        taken[step].append(event[4])
    for events in taken.values():
        events.reverse()
    return taken


def is_iterative(condition: object) -> bool:
    """Return whether a condition is iterative: a function that takes both an event and the match so far."""
    if condition is None or isinstance(condition, Expression) or not callable(condition):
        return False
    try:
        parameters = signature(condition).parameters.values()
    except ValueError:  # Some functions written in C have no signature.
        return False
    positional = {Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD}
    return sum(one.kind in positional and one.default is Parameter.empty for one in parameters) > 1
