"""Creates an app's operators for its pinned types and behaviour, and warns where their results differ from SQL's.

With the corrected behaviour, expressions convert their operands (`conversions`), `count`, `min`, `max` and `sum` accept
values other than numbers, and a table join decodes its keys. An app that an earlier release started keeps its operators
as they were. *Probes* test a few events of each step, and report the first that a new version would treat differently.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, TypeVar

from ..model.aggregates import Aggregate, Kind
from ..model.conversions import Converter
from ..model.events import Attributes, Batch
from ..model.expressions import Expression, format_expression
from ..model.group_keys import to_values
from ..model.patterns import Pattern, Step
from ..model.time_units import get_unit, guess_unit
from ..operators import folds
from ..operators.operator import Operator
from ..operators.running_values import RunningValue
from ..operators.table_join import TableJoin
from .app_warnings import AppWarnings, QuotingWarning
from .attribute_checks import NEW_VERSION, OUTDATED
from .column_types import ColumnTypes
from .graph import StreamNode, infer_column_types

PROBED_EVENTS: Final = 32
SHOWN_CHARS_MAX: Final = 80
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
        self, types: ColumnTypes, topics: Mapping[str, ColumnTypes], warn: Callable[[str], None], *, is_corrected: bool
    ) -> None:
        self.is_corrected = is_corrected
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
        converter = Converter(types, has_text_times=not self.is_corrected)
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

    def adapt_pattern(self, pattern: Pattern) -> Pattern:
        def adapt(step: Step) -> Step:
            condition, until = self.adapt_expression(step.condition, step.topic), self.adapt_expression(step.until)
            return replace(step, condition=condition, until=until, steps=tuple(map(adapt, step.steps)))

        return replace(pattern, steps=tuple(map(adapt, pattern.steps)))

    def adapt_aggregate(self, given: Aggregate) -> Aggregate:
        if (name := given.attribute) is None:
            return given
        self._check_units([name], self._types)
        if self.is_corrected and given.kind in _NUMERIC:
            self.probes[
                f"{name!r} has text values, which numeric aggregates ignore. If they are numbers in quotes, convert"
                f" them in a function or declare the attribute as `double lenient`, and {NEW_VERSION}."
            ] = lambda event: isinstance(event.get(name), str)
        if (accepted := _OTHER_TYPES.get(given.kind)) is None:
            return given
        if not self.is_corrected:
            self.probes[f"{given.words} ignores values that are not numbers. {OUTDATED}"] = lambda event: isinstance(
                event.get(name), accepted
            )
        return replace(given, reads_all_types=self.is_corrected)

    def adapt_running_value(self, given: RunningValue) -> RunningValue:
        if not self.adapt_aggregate(given.aggregate).reads_all_types:
            return given
        return replace(given, fold=folds.read_all_types(given.aggregate.kind, given.fold))

    def find_units(self, name: str, other: str | float) -> tuple[int, int] | None:
        """Return the units of two attributes that are compared, if they must be converted."""
        one, two = get_unit(self._types.get(name)), get_unit(self._types.get(other) if isinstance(other, str) else None)
        if one is None or two is None or one == two:
            return None
        if not self.is_corrected:
            self._warn(f"{name!r} and {other!r} are compared without converting their units. {OUTDATED}")
        return (one, two) if self.is_corrected else None

    def _check_units(self, names: Iterable[str], types: ColumnTypes) -> None:
        for name in names:
            kinds = {topic: own[name] for topic, own in self._topics.items() if name in own}
            if name not in types and len({*map(get_unit, kinds.values())}) > 1:
                self._warn(
                    f"ROWS MAY BE WRONG: {name!r} is {' and '.join(f'a {kinds[one]} in {one}' for one in kinds)}, so"
                    " its values cannot be compared. Separate the topics with only(), or declare the same type in them."
                )


def _have_other_units(left: Expression, right: Expression, event: Attributes) -> bool:
    return len({guess_unit(left.compute(event)), guess_unit(right.compute(event))} - {None}) > 1


class Semantics:
    """The behaviour of one task. `topics` has the types that SQL gives the pinned attributes of each topic."""

    def __init__(self, topics: Mapping[str, ColumnTypes], warnings: AppWarnings, *, is_corrected: bool) -> None:
        self._topics = topics
        self._warnings = warnings
        self._is_corrected = is_corrected
        self._contexts: dict[StreamNode, OperatorContext] = {}
        self._tables: dict[StreamNode, TableJoin] = {}

    def make_operator(self, node: StreamNode) -> Operator:
        assert node.make is not None, "The source has no operator."
        inputs = [infer_column_types(one, self._topics) for one in node.inputs]
        if len(inputs) > 1:
            self._check_join_keys(node, inputs)
        if node.written.make_with is None:
            return node.make()
        context = OperatorContext(inputs[0], self._topics, self._warnings.add, is_corrected=self._is_corrected)
        operator = node.written.make_with(context)
        if context.probes:
            self._contexts[node] = context
        if isinstance(operator, TableJoin):
            self._tables[node] = operator
        return operator

    def inspect(self, get_batch: Callable[[StreamNode], Batch]) -> None:
        """Run the probes on the latest step, and report the table joins that find no rows."""
        for node, context in self._contexts.items():
            events = get_batch(node.inputs[0]).events
            probed = [event[4] for event in events[:: len(events) // PROBED_EVENTS | 1]]
            for warning in [text for text, test in context.probes.items() if any(map(test, probed))]:
                self._warnings.add(warning)
                del context.probes[warning]
        for node, table in self._tables.items():
            if table.misses_encoded_keys:
                self._warnings.add(f"{node.written.code} does not decode the keys of its table. {OUTDATED}")
            elif table.unmatched is not None:
                group, key = (repr(to_values(one))[1:-1][:SHOWN_CHARS_MAX] for one in table.unmatched)
                problem = f"{node.written.code} found no row for any of its first events, although its table has rows."
                advice = "If the keys differ, group the table by an attribute: table_join(table.group_by(…))."
                warning = QuotingWarning(
                    f"{problem} An event has {group}, and a row {key}. {advice}", f"{problem} {advice}"
                )
                self._warnings.add(warning, "unmatched", node.name)

    def _check_join_keys(self, node: StreamNode, inputs: Sequence[ColumnTypes]) -> None:
        for names in zip(*node.written.reads, strict=False):
            kinds = [types.get(name) for types, name in zip(inputs, names, strict=True)]
            units = {*map(get_unit, kinds)}
            is_text_and_number = "string" in kinds and not {"long", "double", "boolean"}.isdisjoint(kinds)
            if is_text_and_number or (len(units) > 1 and (None not in units or not {"long", "double"} & {*kinds})):
                left, right = (f"{name!r} ({kind or 'undeclared'})" for name, kind in zip(names, kinds, strict=True))
                self._warnings.add(
                    f"ROWS MAY BE WRONG: {node.written.code} joins {left} with {right} without converting them."
                    " Declare the same type for both."
                )
