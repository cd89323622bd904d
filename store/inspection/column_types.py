"""The one rule that chooses a column's type (docs/decisions/0135).

Files, frames, proposals and undeclared fields report `ColumnFacts`, and get a declaration under which distinct values
stay distinct, numbers keep their order and times keep their digits. Values that no such type holds become text.
"""

from dataclasses import dataclass
from enum import Enum, auto

from ..model.declarations import Declaration
from ..model.fields import AttributeType, TimeUnit
from .column_facts import CellKind, ColumnFacts


class QuotedNumbers(Enum):
    """When numbers in quotes are read as numbers."""

    BESIDE_NUMBERS = auto()
    """Only if other numbers of the column have no quotes."""
    UNLESS_SORTABLE = auto()
    """Unless they are all digits of one length, whose order is the same as text."""
    ALWAYS = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class TypeRules:
    """The ways in which the callers of `choose_declaration` differ."""

    agreement: float = 1.0
    """The share of the values that must be numbers, or times. The attribute reports the others as mistyped."""
    quoted_numbers: QuotedNumbers = QuotedNumbers.BESIDE_NUMBERS
    gaps_explain_points: bool = False
    """Whether 3.0 is a long in a column with gaps. Programs such as pandas write it for 3 if a value is missing."""
    zeros_are_doubles: bool = False
    """Whether a column of zeros is a double. Many producers write 0.0 as 0, and a sample may have no other value."""
    leading_zeros_are_codes: bool = False
    """Whether one "01234" among quoted numbers makes them text. For a query, that depends on its use of them."""
    large_integers_are_text: bool = False
    """Whether integers beyond 64 bits are text even if a double holds them."""
    keeps_all_digits: bool = False
    """Whether a fraction that a double would round is text even if it stays distinct from the others."""


def choose_declaration(facts: ColumnFacts, rules: TypeRules) -> Declaration:
    """Return the type of a column, with its unit. A column without values is `json`."""
    kinds = facts.kinds
    if not kinds and facts.marker_count:
        return Declaration(AttributeType.STRING)
    if not kinds or CellKind.CONTAINER in kinds:
        return Declaration(AttributeType.JSON)
    if kinds == {CellKind.BOOLEAN}:
        return Declaration(AttributeType.BOOLEAN)

    required_count = rules.agreement * facts.counts.total()
    time_count = facts.counts[CellKind.TIME]
    number_count = facts.counts[CellKind.NUMBER]
    quoted_count = facts.counts[CellKind.QUOTED_NUMBER] if _reads_quoted_numbers(facts, rules) else 0
    chosen = None
    if number_count + quoted_count >= max(required_count, 1):
        chosen = _choose_for_numbers(facts, rules, is_quoted=quoted_count > 0)
    elif time_count >= max(required_count, 1):
        chosen = _choose_for_times(facts)
    return chosen or Declaration(AttributeType.STRING)


def is_text_for_numbers(facts: ColumnFacts, rules: TypeRules) -> bool:
    """Return whether a column is text although its values are numbers, rather than codes or names."""
    if choose_declaration(facts, rules).kind is not AttributeType.STRING or facts.has_leading_zeros:
        return False
    if not facts.kinds:
        return False
    if facts.kinds == {CellKind.NUMBER}:
        return True
    return facts.kinds <= {CellKind.NUMBER, CellKind.QUOTED_NUMBER} and _reads_quoted_numbers(facts, rules)


def _reads_quoted_numbers(facts: ColumnFacts, rules: TypeRules) -> bool:
    if facts.is_label:
        return False
    if facts.counts[CellKind.NUMBER] or rules.quoted_numbers is QuotedNumbers.ALWAYS:
        return True
    is_sortable = len(facts.quoted_widths) == 1 and 0 not in facts.quoted_widths
    return rules.quoted_numbers is QuotedNumbers.UNLESS_SORTABLE and not is_sortable


def _choose_for_numbers(facts: ColumnFacts, rules: TypeRules, *, is_quoted: bool) -> Declaration | None:
    is_padded = is_quoted and facts.has_leading_zeros and rules.leading_zeros_are_codes
    if facts.has_codes or is_padded:
        return None
    kind = _choose_number_type(facts, rules, is_quoted=is_quoted)
    if kind is None:
        return None
    if facts.epoch_unit is not None:
        return Declaration(AttributeType.TIMESTAMP, facts.epoch_unit)
    return Declaration(kind)


def _choose_number_type(facts: ColumnFacts, rules: TypeRules, *, is_quoted: bool) -> AttributeType | None:
    if facts.has_only_zeros and rules.zeros_are_doubles and not facts.is_label:
        return AttributeType.DOUBLE

    fits_long = not facts.has_fraction and not facts.exceeds_long
    is_point_explained = facts.has_gap and rules.gaps_explain_points
    if fits_long and (not facts.has_point or is_point_explained or facts.rounds_integer):
        return AttributeType.LONG

    are_large_integers = facts.exceeds_long and not facts.has_point
    if are_large_integers and (is_quoted or rules.large_integers_are_text):
        return None
    if facts.rounds_integer or facts.merges_numbers:
        return None
    if facts.rounds_fraction and rules.keeps_all_digits:
        return None
    return AttributeType.DOUBLE


def _choose_for_times(facts: ColumnFacts) -> Declaration | None:
    if facts.epoch_unit is not None:
        # A declaration has one unit, and the numbers among the times would be wrong in any other.
        return Declaration(AttributeType.TIMESTAMP, facts.epoch_unit)
    if facts.time_unit is TimeUnit.ns and facts.has_far_time:
        return None
    return Declaration(AttributeType.TIMESTAMP, None if facts.time_unit is TimeUnit.ms else facts.time_unit)
