"""Adapts the expressions and aggregates of one operator to the types of its input."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, TypeVar

from store.decoding.markers import is_marker

from ..model.aggregates import Aggregate, Kind
from ..model.conversions import Converter, find_parser
from ..model.events import Attributes, Value
from ..model.expressions import Expression, col, format_expression
from ..model.patterns import Pattern, Step
from ..model.reading_words import strip_reading
from ..model.time_units import SECONDS, get_unit, guess_unit, is_number, is_seconds
from ..operators import folds
from ..operators.running_values import RunningValue
from .app_warnings import NEW_VERSION, OUTDATED
from .column_types import ColumnTypes

_OTHER_TYPES: Final[Mapping[Kind, tuple[type, ...]]] = {
    Kind.COUNT: (str, bool, list, dict),
    Kind.MIN: (str, bool),
    Kind.MAX: (str, bool),
    Kind.SUM: (bool,),
}
"""The types of values other than numbers that an aggregate accepts only with the corrected behaviour."""
_NUMERIC: Final = frozenset((Kind.SUM, Kind.MEAN, Kind.OHLC, Kind.STDDEV, Kind.VAR, Kind.QUANTILE))

T = TypeVar("T")


class OperatorContext:
    """Adapts the parameters of one operator. `probes` maps each warning to the test of an input event that needs it."""

    def __init__(
        self,
        types: ColumnTypes,
        topics: Mapping[str, ColumnTypes],
        warn: Callable[[str], None],
        *,
        is_corrected: bool,
        updates_from_ms: int | None = None,
    ) -> None:
        self.is_corrected = is_corrected
        self.updates_from_ms = updates_from_ms
        self.probes: dict[str, Callable[[Attributes], bool]] = {}
        self._types = types
        self._topics = topics
        self._warn = warn

    def adapt_expression(self, given: T, topic: str | None = None) -> T | Expression:
        """Adapt an expression, or return a function unchanged. `topic` is that of all its events, if it is known."""
        if not isinstance(given, Expression):
            return given
        types, words = {**self._topics.get(topic or "", {}), **self._types}, format_expression(given)
        self._check_units(given.reads, types)
        converter = Converter(types)
        converted = converter.convert(given)
        for text in converter.invalid_times:
            self._warn(f"{words} uses {text} with a time. Write a time such as '2026-01-05T09:30:00Z'.")
        for left, right in converter.untyped_pairs:
            self.probes[
                f"ROWS MAY BE WRONG: {left.name!r} and {right.name!r} seem to be times of different units. Declare both"
                f" as timestamps with their units, and {NEW_VERSION}."
            ] = partial(_have_other_units, left, right)
        if self.is_corrected:
            return converted
        if converted is not given:
            own = given.compute
            self.probes[f"{words} does not convert its operands as SQL does. {OUTDATED}"] = lambda event: (
                own(event) != converted.compute(event)
            )
        return given

    def adapt_assigned(self, given: T) -> T | Expression:
        """Adapt the value of an `assign`. A copy of an attribute stays as it was written."""
        return given if isinstance(given, Expression) and given.name is not None else self.adapt_expression(given)

    def adapt_operands(self, name: str, other: str | float) -> Sequence[Expression]:
        """Return the two sides of a comparison if they need conversions."""
        given = col(name) > (col(other) if isinstance(other, str) else other)
        return () if (adapted := self.adapt_expression(given)) is given else adapted.parts

    def adapt_pattern(self, pattern: Pattern) -> Pattern:
        def adapt(step: Step) -> Step:
            condition, until = self.adapt_expression(step.condition, step.topic), self.adapt_expression(step.until)
            return replace(step, condition=condition, until=until, steps=tuple(map(adapt, step.steps)))

        return replace(pattern, steps=tuple(map(adapt, pattern.steps)))

    def adapt_aggregate(self, given: Aggregate) -> Aggregate:
        if (name := given.attribute) is None:
            return given
        self._check_units([name], self._types)
        if given.kind not in _NUMERIC and given.kind not in _OTHER_TYPES:
            return given  # `first`, `last` and `distinct` take values as they were written.
        kind = self._types.get(name)
        parse = find_parser(kind)
        accepted = () if is_number(kind) or is_seconds(kind) or get_unit(kind) else _OTHER_TYPES.get(given.kind, ())
        if not self.is_corrected:
            self.probes[f"{given.words} ignores values that are not numbers. {OUTDATED}"] = lambda event: (
                isinstance(value := event.get(name), accepted) or (parse is not None and parse(value) is not value)
            )
            return given
        if str not in accepted:
            self.probes[
                f"{name!r} has text values, which numeric aggregates ignore. If they are numbers in quotes, declare"
                f" the attribute as `double`, and {NEW_VERSION}."
            ] = partial(_has_ignored_text, name, parse)
        return replace(given, reads_all_types=bool(accepted), parse=parse)

    def adapt_running_value(self, given: RunningValue) -> RunningValue:
        adapted = self.adapt_aggregate(given.aggregate)
        fold = folds.read_all_types(adapted.kind, given.fold) if adapted.reads_all_types else given.fold
        return replace(given, fold=fold if adapted.parse is None else folds.read_parsed(adapted.parse, fold))

    def _check_units(self, names: Iterable[str], types: ColumnTypes) -> None:
        for name in names:
            kinds = {topic: own[name] for topic, own in self._topics.items() if name in own}
            if name not in types and len({*map(describe_unit, kinds.values())}) > 1:
                found = " and ".join(f"a {strip_reading(kind)} in {topic}" for topic, kind in kinds.items())
                self._warn(
                    f"ROWS MAY BE WRONG: {name!r} is {found}, so its values cannot be compared. Separate the topics"
                    " with only(), or declare the same type in them."
                )


def describe_unit(kind: str | None) -> int | str | None:
    return SECONDS if is_seconds(kind) else get_unit(kind)


def _has_ignored_text(name: str, parse: Callable[[Value], Value] | None, event: Attributes) -> bool:
    value = event.get(name)
    if not isinstance(value, str) or is_marker(value):
        return False
    return parse is None or not isinstance(parse(value), int | float)


def _have_other_units(left: Expression, right: Expression, event: Attributes) -> bool:
    return len({guess_unit(left.compute(event)), guess_unit(right.compute(event))} - {None}) > 1
