"""The query plan of a history query: its operator, result columns, projection and pushed-down predicates."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, cast

from cep.model.events import Attributes, Value
from cep.model.patterns import MatchSoFar
from cep.operators.operator import Operator
from store.errors import InvalidQueryError
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.schema import AttributeType
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS, KEY

from .predicate_pushdown import Alternatives
from .syntax_tree import PreviousAttribute

ID: Final = "_id"
"""The column with the row id that `cep` assigns. The same events always give the same id."""
BUILTIN_COLUMNS: Final[Mapping[str, AttributeType]] = {
    **dict.fromkeys(EVENT_KEY_COLUMNS, AttributeType.LONG),
    "_ts": AttributeType.TIMESTAMP,
    KEY: AttributeType.STRING,
}
"""The built-in columns that every event has in addition to its attributes."""
_NEVER_TRUE: Final = "In a pattern, a comparison with null is never true. Write `is null` or `is not null` instead."
NULL_COMPARISON: Final = make_warning(WarningCode.NULL_COMPARISON, topic="", cause=_NEVER_TRUE, message=_NEVER_TRUE)


@dataclass(frozen=True, slots=True)
class EventListType:
    """The type of a column that holds a list of events, each with these columns."""

    columns: Mapping[str, AttributeType]


ColumnKind = AttributeType | EventListType


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryPlan:
    """An executable plan for a history query.

    - `columns`: the columns of the result.
    - `reads`: the event attributes to read.
    - `shown_only`: those of `reads` that the result only shows, so that no other value depends on them.
    - `cast_only`: those of `reads` that are used only as the operand of TRY_CAST.
    - `ordered_texts`: those of `reads` that are strings, and that an expression orders.
    - `previous`: the attributes that `prev()` reads from preceding events.
    - `scan_filters`: for each topic, a filter for the events that can affect the result, or None for all events.
    - `start_filters`: the same for events that can start a match. None means that no time range may be skipped.
    - `measures`: functions that compute additional columns from a match.
    """

    make_operator: Callable[[], Operator]
    columns: Mapping[str, ColumnKind]
    reads: Sequence[str]
    shown_only: frozenset[str] = frozenset()
    cast_only: frozenset[str] = frozenset()
    ordered_texts: frozenset[str] = frozenset()
    previous: Sequence[PreviousAttribute] = ()
    scan_filters: Mapping[str, Alternatives | None]
    start_filters: Mapping[str, Alternatives | None] | None = None
    measures: Mapping[str, Callable[[MatchSoFar], Value]]
    steps: Sequence[str] = ()
    warnings: Sequence[TopicWarning] = ()

    def reject_text_order(self, text_numbers: Iterable[str]) -> None:
        """Raise InvalidQueryError if the plan orders one of these string attributes, which hold numbers."""
        for name in sorted(self.ordered_texts.intersection(text_numbers)):
            raise InvalidQueryError(
                f"The values of {name} are numbers in text, so their order is ambiguous. Write CAST({name} AS DOUBLE)"
                " for the order of numbers with up to 15 digits. For that of text, declare the attribute as a string."
            )

    def compute_values(self, row: Attributes) -> Mapping[str, object]:
        """Return the values of the result columns for a row that the operator emitted."""
        if not self.steps:
            return row
        match = {step: cast("Sequence[Attributes]", row[step]) for step in self.steps}
        lists = {step: self._project_events(step, events) for step, events in match.items()}
        return {**row, **lists, **{name: compute(match) for name, compute in self.measures.items()}}

    def _project_events(self, step: str, events: Sequence[Attributes]) -> list[Mapping[str, Value]]:
        kind = self.columns[step]
        assert isinstance(kind, EventListType)
        return [{name: event.get(name) for name in kind.columns} for event in events]
