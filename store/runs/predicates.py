"""Compiled query conditions: a tree of predicates whose constants have the types of their columns."""

import operator
from bisect import bisect_left
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from ..model.numeric_comparisons import NUMERIC_OPERATORS
from ..model.schema import AttributeType
from ..model.summaries import AttributeSummary, Summary, Value

IN: Final = "in"
NOT_IN: Final = "not in"
IS_NULL: Final = "is null"
CONTAINS: Final = "contains"
"""A string has a substring. Only SQL uses this, and never sends it to other nodes, which may be older."""
SUBSTRING_LENGTH_MAX: Final = 32
# The operands are two scalars of one type, or an array and a scalar.
ORDERINGS: Final[Mapping[str, Callable[[Any, Any], Any]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


class Predicate(NamedTuple):
    """A test of one column. A null passes only IS_NULL.

    An ordering and CONTAINS have one value. IN and NOT_IN have any number of distinct values in ascending order, so
    they also express `=`, `!=` and `!= null`. Every value fits the column's type, and none is NaN. The values
    of the NUMERIC_OPERATORS are the texts of numbers, in any order.
    """

    name: str
    kind: AttributeType
    operator: str
    values: Sequence[Value] = ()

    def may_match(self, known: AttributeSummary | None, event_count: int) -> bool:
        """Return False if the column's count and bounds prove that none of `event_count` events passes."""
        sign, values = self.operator, self.values
        if known is None:
            return sign != IN or bool(values)
        if sign == IS_NULL:
            return known.count < event_count
        if known.count == 0:
            return False
        if known.min is None or known.max is None or sign == CONTAINS or sign in NUMERIC_OPERATORS:
            return True
        if sign == IN:
            at = bisect_left(values, known.min)
            return at < len(values) and ORDERINGS["<="](values[at], known.max)
        if sign == NOT_IN:
            return known.min != known.max or known.min not in values
        return ORDERINGS[sign](known.min if sign[0] == "<" else known.max, values[0])


class Disjunction(NamedTuple):
    """An event passes if it passes all terms of at least one alternative."""

    alternatives: Sequence[Sequence["Term"]]


Term: TypeAlias = Predicate | Disjunction


def is_string_lookup(term: Term) -> bool:
    """Return whether a term is `=` or IN on a string, which usually selects few events."""
    return isinstance(term, Predicate) and term.operator == IN and term.kind.is_text


def iter_predicates(terms: Sequence[Term]) -> Iterator[Predicate]:
    for term in terms:
        if isinstance(term, Predicate):
            yield term
        else:
            for alternative in term.alternatives:
                yield from iter_predicates(alternative)


def join_alternatives(alternatives: Sequence[Sequence[Term]]) -> Sequence[Term]:
    """Return terms whose conjunction equals the disjunction. Equalities on one column become one IN predicate."""
    others: list[Sequence[Term]] = []
    members: dict[tuple[str, AttributeType], set[Value]] = {}
    for terms in alternatives:
        for one in terms[0].alternatives if len(terms) == 1 and isinstance(terms[0], Disjunction) else [terms]:
            if not one:
                return []
            if len(one) == 1 and isinstance(only := one[0], Predicate) and only.operator == IN:
                members.setdefault((only.name, only.kind), set()).update(only.values)
            else:
                others.append(one)
    joined = [*([Predicate(*column, IN, sorted(values))] for column, values in members.items()), *others]
    return joined[0] if len(joined) == 1 else [Disjunction(joined)]


def drop_predicates(terms: Sequence[Term], names: Container[str]) -> list[Term]:
    """Return the terms with every predicate on these columns taken as true."""
    kept: list[Term] = []
    for term in terms:
        if isinstance(term, Disjunction):
            kept += join_alternatives([drop_predicates(one, names) for one in term.alternatives])
        elif term.name not in names:
            kept.append(term)
    return kept


def may_match(terms: Sequence[Term], summary: Summary) -> bool:
    """Return False if a summary's counts and bounds prove that none of its events passes all terms."""
    return all(
        term.may_match(summary.attributes.get(term.name), summary.count)
        if isinstance(term, Predicate)
        else any(may_match(one, summary) for one in term.alternatives)
        for term in terms
    )
