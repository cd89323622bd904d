"""The pattern builder, which follows Flink CEP's Pattern API and rejects invalid patterns as they are built.

dips = cep.pattern("high", cep.col("price") > 100).followed_by("dips", falls).one_or_more().within("30s")
trades.group_by("symbol").match(dips)
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import TYPE_CHECKING, Final, cast

from ..errors import PlanError, make_attribute_error
from .durations import format_duration, to_milliseconds
from .events import Attributes, Value
from .expressions import Expression, format_expression, list_read_attributes, to_setting
from .validation import check_topic

STEPS_MAX: Final = 100
MATCH_COLUMNS: Final = ("match_start", "match_end")
MatchSoFar = Mapping[str, Sequence[Attributes]]
"""The events of a partial match, by step name."""

Condition = Expression | Callable[[Attributes], Value] | Callable[[Attributes, MatchSoFar], Value]

_ADVICE: Final = {
    **dict.fromkeys(
        ("where", "filter", "or_"),
        "is not a pattern method. Pass a condition after the name of its step, as in cep.pattern('high',"
        " cep.col('price') > 100), and combine conditions with & and |",
    ),
    **dict.fromkeys(("final", "to", "rows"), "needs a stream. Write stream.group_by(…).match(pattern) first"),
}


class Contiguity(Enum):
    """The contiguity of a step: which events may occur between it and the previous event of a match."""

    NEXT = "next"
    FOLLOWED_BY = "followed_by"
    FOLLOWED_BY_ANY = "followed_by_any"
    NOT_NEXT = "not_next"
    NOT_FOLLOWED_BY = "not_followed_by"

    @property
    def is_absence(self) -> bool:
        return self in {Contiguity.NOT_NEXT, Contiguity.NOT_FOLLOWED_BY}


class SkipStrategy(Enum):
    """The after-match skip strategy: which overlapping matches are discarded once a match is found."""

    NONE = "no_skip"
    TO_NEXT = "skip_to_next"
    PAST_LAST = "skip_past_last_event"
    TO_FIRST = "skip_to_first"
    TO_LAST = "skip_to_last"


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """One step of a pattern, or a group of steps.

    The step takes `least` to `most` events, without a limit if `most` is None. `has_count` is true if a quantifier was
    given, and `between` is the contiguity among the step's own events. `gap_ms` limits the time since the previous
    event of the match.
    """

    name: str
    how: Contiguity
    condition: Condition | None = None
    topic: str | None = None
    steps: tuple[Step, ...] = ()
    least: int = 1
    most: int | None = 1
    has_count: bool = False
    is_optional: bool = False
    is_greedy: bool = False
    between: Contiguity = Contiguity.FOLLOWED_BY
    until: Condition | None = None
    gap_ms: int | None = None

    def named(self) -> Iterator[Step]:
        """Yield the simple steps, including negated ones, with groups flattened."""
        if not self.steps:
            yield self
        for step in self.steps:
            yield from step.named()

    @property
    def settings(self) -> Sequence[object]:
        conditions = [None if one is None else to_setting(one) for one in (self.condition, self.until)]
        count = [self.least, self.most, self.is_optional, self.is_greedy, self.between.value, self.gap_ms]
        return [self.name, self.how.value, self.topic, *conditions, *count, [step.settings for step in self.steps]]

    @property
    def reads(self) -> list[str]:
        return [
            *list_read_attributes(self.condition, self.until),
            *(name for step in self.steps for name in step.reads),
        ]

    @property
    def has_function(self) -> bool:
        is_plain = all(one is None or isinstance(one, Expression) for one in (self.condition, self.until))
        return not is_plain or any(step.has_function for step in self.steps)

    def words(self, word: str) -> Iterator[str]:
        """Yield the DSL calls that define this step, starting with a call of the method named `word`."""
        given = [_format_steps(self.steps) if self.steps else repr(self.name)]
        given += [] if self.condition is None else [format_expression(self.condition)]
        given += [] if self.topic is None else [f"topic={self.topic!r}"]
        yield f"{word}({', '.join(given)})"
        if self.most is None:
            yield "one_or_more()" if self.least == 1 else f"times_or_more({self.least})"
        elif self.has_count:
            yield f"times({self.least})" if self.least == self.most else f"times({self.least}, {self.most})"
        modifiers = {
            "optional()": self.is_optional,
            "greedy()": self.is_greedy,
            "consecutive()": self.between is Contiguity.NEXT,
            "allow_combinations()": self.between is Contiguity.FOLLOWED_BY_ANY,
        }
        yield from (one for one, is_set in modifiers.items() if is_set)
        if self.until is not None:
            yield f"until({format_expression(self.until)})"
        if self.gap_ms is not None:
            yield f"within({format_duration(self.gap_ms)!r}, since='previous')"


def _format_steps(steps: Sequence[Step]) -> str:
    return ".".join(method for n, step in enumerate(steps) for method in step.words(step.how.value if n else "pattern"))


@dataclass(frozen=True, slots=True)
class Pattern:
    """A sequence of steps to match. Each method returns a new pattern, so a prefix can be reused."""

    steps: tuple[Step, ...]
    within_ms: int | None = None
    skip: SkipStrategy = SkipStrategy.NONE
    skip_step: str | None = None

    def next(self, step: str | Pattern, condition: Condition | None = None, *, topic: str | None = None) -> Pattern:
        """Append a step that must match the very next event (strict contiguity)."""
        return self._append(Contiguity.NEXT, step, condition, topic)

    def followed_by(
        self, step: str | Pattern, condition: Condition | None = None, *, topic: str | None = None
    ) -> Pattern:
        """Append a step that takes the next matching event and ignores others before it (relaxed contiguity)."""
        return self._append(Contiguity.FOLLOWED_BY, step, condition, topic)

    def followed_by_any(
        self, step: str | Pattern, condition: Condition | None = None, *, topic: str | None = None
    ) -> Pattern:
        """Append a step that takes any later matching event. Each such event produces a separate match."""
        return self._append(Contiguity.FOLLOWED_BY_ANY, step, condition, topic)

    def not_next(self, step: str, condition: Condition | None = None, *, topic: str | None = None) -> Pattern:
        """Require that the very next event does not satisfy the condition."""
        return self._append(Contiguity.NOT_NEXT, step, condition, topic)

    def not_followed_by(self, step: str, condition: Condition | None = None, *, topic: str | None = None) -> Pattern:
        """Require that no event satisfies the condition before the next step's event.

        At the end of a pattern, no such event may occur until the time limit set by `within` expires.
        """
        return self._append(Contiguity.NOT_FOLLOWED_BY, step, condition, topic)

    def optional(self) -> Pattern:
        """Make the last step optional."""
        last = self._get_quantifiable_step("optional()")
        if last.is_optional:
            raise PlanError(f"Step {last.name!r} is already optional.")
        if len(self.steps) > 1 and self.steps[-2].is_greedy:
            raise PlanError(
                f"Step {last.name!r} cannot be optional after {self.steps[-2].name!r}, which is greedy. Remove"
                f" greedy(), or use two patterns, one with {last.name!r} and one without."
            )
        return self._replace_last(replace(last, is_optional=True))

    def one_or_more(self) -> Pattern:
        """Let the last step take one or more events. Each possible number of events produces a match."""
        return self.times_or_more(1)

    def times(self, least: int, most: int | None = None) -> Pattern:
        """Let the last step take a given number of events: exactly 3 with `times(3)`, 2 to 4 with `times(2, 4)`."""
        most = least if most is None else most
        if not 0 <= least <= most or not most:
            raise PlanError(
                f"times({least}, {most}) is invalid. Write times(n) with n >= 1, or times(least, most) with 0 <="
                " least <= most."
            )
        last = self._get_unquantified_step(f"times({least})")
        pattern = self._replace_last(replace(last, least=max(1, least), most=most, has_count=True))
        return pattern if least else pattern.optional()

    def times_or_more(self, least: int) -> Pattern:
        """Let the last step take at least `least` events."""
        if least < 1:
            raise PlanError(
                f"times_or_more({least}) needs a count of at least 1. Write one_or_more().optional() for any number"
                " of events."
            )
        last = self._get_unquantified_step(f"times_or_more({least})")
        return self._replace_last(replace(last, least=least, most=None, has_count=True))

    def greedy(self) -> Pattern:
        """Let the last step take as many events as possible before the next step, instead of each possible number."""
        last = self._get_quantified_step("greedy()")
        if last.steps:
            raise PlanError("A group of steps cannot be greedy. Call greedy() on a step within the group.")
        if last.between is Contiguity.FOLLOWED_BY_ANY:
            raise PlanError(f"Step {last.name!r} has allow_combinations(), which cannot be combined with greedy().")
        return self._replace_last(replace(last, is_greedy=True))

    def consecutive(self) -> Pattern:
        """Require the events of the last step to follow each other directly, with no other events between them."""
        return self._set_inner_contiguity(Contiguity.NEXT, "consecutive()", "allow_combinations()")

    def allow_combinations(self) -> Pattern:
        """Let the last step leave out any of its matching events, so that each combination produces a match."""
        if self.steps[-1].is_greedy:
            raise PlanError(
                f"Step {self.steps[-1].name!r} has greedy(), which cannot be combined with allow_combinations()."
            )
        return self._set_inner_contiguity(Contiguity.FOLLOWED_BY_ANY, "allow_combinations()", "consecutive()")

    def until(self, condition: Condition) -> Pattern:
        """Stop the last step from taking events, starting with the first event that satisfies the condition."""
        last = self._get_quantified_step("until()")
        if last.most is not None:
            raise PlanError(
                f"until() needs one_or_more() or times_or_more(), but step {last.name!r} has a maximum count."
            )
        if last.until is not None:
            raise PlanError(f"Step {last.name!r} already has an until(). Combine the conditions with |.")
        return self._replace_last(replace(last, until=condition))

    def within(self, span: str | int, since: str = "first") -> Pattern:
        """Require less than `span` between the first and the last event of a match.

        With `since="previous"`, the limit instead applies between the last step's event and the event before it.
        """
        span_ms = to_milliseconds(span)
        if span_ms <= 0:
            raise PlanError(f"within({span!r}) needs a positive duration.")
        if since == "first":
            if self.within_ms is not None:
                raise PlanError(
                    "The pattern already has a within(). To limit a single step, write within(…, since='previous')."
                )
            return replace(self, within_ms=span_ms)
        last = self.steps[-1]
        if since != "previous" or len(self.steps) == 1 or last.has_count or last.steps:
            raise PlanError(
                f"within({span!r}, since={since!r}) is invalid. since must be 'first', or 'previous' for a"
                " single-event step that follows another step."
            )
        return self._replace_last(replace(last, gap_ms=span_ms))

    def skip_to_next(self) -> Pattern:
        """Keep only one match for each first event."""
        return self._set_skip(SkipStrategy.TO_NEXT, None)

    def skip_past_last_event(self) -> Pattern:
        """Discard the matches that start at or before the last event of an emitted match."""
        return self._set_skip(SkipStrategy.PAST_LAST, None)

    def skip_to_first(self, step: str) -> Pattern:
        """Discard the matches that start before the first event that `step` took in an emitted match."""
        return self._set_skip(SkipStrategy.TO_FIRST, step)

    def skip_to_last(self, step: str) -> Pattern:
        """Discard the matches that start before the last event that `step` took in an emitted match."""
        return self._set_skip(SkipStrategy.TO_LAST, step)

    @property
    def names(self) -> list[str]:
        """The names of the steps that take events, which excludes negated steps."""
        return [one.name for step in self.steps for one in step.named() if not one.how.is_absence]

    @property
    def skippable(self) -> list[str]:
        """The names of the steps that a match can skip to, which excludes negated steps and steps within groups."""
        return [step.name for step in self.steps if not step.steps and not step.how.is_absence]

    @property
    def settings(self) -> Sequence[object]:
        return [self.within_ms, self.skip.value, self.skip_step, *(step.settings for step in self.steps)]

    @property
    def words(self) -> str:
        """The pattern as a chain of DSL calls."""
        within = "" if self.within_ms is None else f".within({format_duration(self.within_ms)!r})"
        step = "" if self.skip_step is None else repr(self.skip_step)
        return (
            _format_steps(self.steps)
            + within
            + ("" if self.skip is SkipStrategy.NONE else f".{self.skip.value}({step})")
        )

    if not TYPE_CHECKING:

        def __getattr__(self, word: str) -> object:
            raise make_attribute_error(self, word, _ADVICE.get(word))

    def _append(self, how: Contiguity, step: str | Pattern, condition: Condition | None, topic: str | None) -> Pattern:
        before = self.steps[-1]
        if how.is_absence and before.is_optional:
            raise PlanError(
                f"{how.value}({step!r}) cannot follow {before.name!r}, which is optional. Use two patterns, one with"
                f" {before.name!r} and one without."
            )
        if how is Contiguity.NOT_NEXT and before.how is Contiguity.NOT_FOLLOWED_BY:
            raise PlanError(f"not_next({step!r}) must come before not_followed_by({before.name!r}).")
        return replace(self, steps=(*self.steps, new_step(how, step, condition, topic)))

    def _replace_last(self, last: Step) -> Pattern:
        """Return a copy of the pattern with its last step replaced."""
        return replace(self, steps=(*self.steps[:-1], last))

    def _set_skip(self, skip: SkipStrategy, step: str | None) -> Pattern:
        if self.skip is not SkipStrategy.NONE:
            raise PlanError(f"The pattern already has {self.skip.value}(), and can have only one skip strategy.")
        return replace(self, skip=skip, skip_step=step)

    def _get_quantifiable_step(self, method: str) -> Step:
        last = self.steps[-1]
        if last.how.is_absence:
            raise PlanError(
                f"{method} cannot apply to {last.how.value}({last.name!r}). Call it on a step that takes events."
            )
        return last

    def _get_unquantified_step(self, method: str) -> Step:
        last = self._get_quantifiable_step(method)
        if last.has_count:
            raise PlanError(f"{method}: step {last.name!r} already has a quantifier.")
        if last.gap_ms is not None:
            raise PlanError(
                f"{method}: step {last.name!r} has within(…, since='previous'), which applies only to a single event."
            )
        return last

    def _get_quantified_step(self, method: str) -> Step:
        last = self._get_quantifiable_step(method)
        if not last.has_count:
            raise PlanError(f"{method} needs one_or_more(), times() or times_or_more() before it.")
        return last

    def _set_inner_contiguity(self, how: Contiguity, method: str, other: str) -> Pattern:
        last = self._get_quantified_step(method)
        if last.between is not Contiguity.FOLLOWED_BY:
            raise PlanError(f"Step {last.name!r} already has {method if last.between is how else other}.")
        return self._replace_last(replace(last, between=how))


def pattern(step: str | Pattern, condition: Condition | None = None, *, topic: str | None = None) -> Pattern:
    """Start a pattern with a named step. Without a condition, the step accepts every event.

    `condition` is an expression, a function of an event's attributes, or a function of the attributes and the match so
    far. The match maps each step's name to a list of its events, as in `lambda event, m: event["price"] <
    m["high"][-1]["price"]`.

    `topic` restricts the step to one of the merged topics. `step` may be a pattern instead of a name, and then forms a
    group.
    """
    return Pattern((new_step(Contiguity.NEXT, step, condition, topic),))


def new_step(how: Contiguity, step: str | Pattern, condition: Condition | None, topic: str | None) -> Step:
    if isinstance(step, str):
        topic = None if topic is None else check_topic(f"Step {step!r}", topic)
        return Step(name=step, how=how, condition=condition, topic=topic)
    if not isinstance(cast("object", step), Pattern):
        raise PlanError(
            f"A step must start with its name, not {step!r}, as in cep.pattern('high', cep.col('price') > 100)."
        )
    if how.is_absence:
        raise PlanError(f"{how.value}() takes a name and a condition, not a group of steps.")
    if condition is not None or topic is not None:
        raise PlanError("A group of steps has its own conditions. Pass it without a condition or topic.")
    if step.within_ms is not None or step.skip is not SkipStrategy.NONE:
        raise PlanError("within() and skip…() apply to the whole pattern, not to a group in it.")
    if step.steps[-1].how.is_absence:
        raise PlanError(f"A group cannot end with {step.steps[-1].how.value}(). Write that step after the group.")
    return Step(name=f"({' '.join(step.names)})", how=how, steps=step.steps)


def check_pattern(pattern: Pattern, by: Sequence[str] = (), topics: Sequence[str] = ()) -> None:
    """Validate a complete pattern against its stream's grouping attributes and topics. Raises PlanError."""
    last = pattern.steps[-1]
    simple_steps = [one for step in pattern.steps for one in step.named()]
    names = [one.name for one in simple_steps]
    if len(names) > STEPS_MAX:
        raise PlanError(
            f"The pattern has {len(names)} steps, but the limit is {STEPS_MAX}. Use times() to repeat a step."
        )
    if duplicate := next((name for index, name in enumerate(names) if name in names[:index]), None):
        raise PlanError(f"Two steps are named {duplicate!r}. Step names must be unique.")
    if taken := next((name for name in pattern.names if name in {*MATCH_COLUMNS, *by}), None):
        raise PlanError(
            f"A step is named {taken!r}, which is already an attribute of every match. Give the step another name."
        )
    if last.how is Contiguity.NOT_FOLLOWED_BY and pattern.within_ms is None and last.gap_ms is None:
        raise PlanError(
            f"A pattern that ends with not_followed_by({last.name!r}) never becomes final. Add a time limit such as"
            " .within('30s')."
        )
    if pattern.skip_step is not None and pattern.skip_step not in pattern.skippable:
        available = ", ".join(pattern.skippable) or "none outside groups"
        raise PlanError(
            f"{pattern.skip.value}({pattern.skip_step!r}) cannot skip to that step. Possible steps: {available}."
        )
    for step in simple_steps:
        if pattern.within_ms is not None and (step.gap_ms or 0) > pattern.within_ms:
            raise PlanError(
                f"Step {step.name!r} has a time limit of {step.gap_ms} ms, which exceeds the pattern's limit of"
                f" {pattern.within_ms} ms."
            )
        if step.topic is not None and step.topic not in topics:
            available = (
                f"this stream has {', '.join(topics)}"
                if topics
                else ("this stream's events do not come directly from a topic")
            )
            raise PlanError(f"Step {step.name!r} takes events of topic {step.topic!r}, but {available}.")
