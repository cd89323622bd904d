"""Predicate pushdown: derives filters that a topic's index can evaluate from expression trees. Does no I/O."""

from collections.abc import Sequence
from decimal import Decimal
from itertools import product
from typing import Final

from store.model.grammar import COMPARISONS
from store.model.queries import Condition
from store.model.schema import AttributeType

from ..decimals import EXACT_MAX
from .syntax_tree import Attribute, Constant, ExpressionTree, OperatorCall

ALTERNATIVES_MAX: Final = 32
_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}

Alternatives = Sequence[Sequence[Condition]]
"""A filter in disjunctive normal form: an event passes if it satisfies all conditions of one alternative."""


def pushdown_predicates(tree: ExpressionTree) -> Alternatives | None:
    """Return an index filter that passes every event for which the expression is true, and possibly others.

    Return None if no filter can be derived, so that all events must be read.
    """
    if not isinstance(tree, OperatorCall):
        return None
    match tree.operator:
        case "and":
            filters = [one for part in tree.operands if (one := pushdown_predicates(part)) is not None]
            if len(filters) < 2:
                return filters[0] if filters else None
            left, right = filters
            if len(left) * len(right) > ALTERNATIVES_MAX:
                return min(filters, key=len)
            return [[*one, *other] for one, other in product(left, right)]
        case "or":
            sides = [pushdown_predicates(part) for part in tree.operands]
            known = [one for one in sides if one is not None]
            return _limit_alternatives([one for side in known for one in side]) if len(known) == len(sides) else None
        case _:
            return _push_comparison(tree) if tree.operator in COMPARISONS else None


def to_exact_conditions(tree: ExpressionTree) -> Sequence[Condition] | None:
    """Return index conditions whose conjunction is equivalent to the expression, or None if there are none."""
    if isinstance(tree, OperatorCall) and tree.operator == "and":
        sides = [to_exact_conditions(one) for one in tree.operands]
        return None if None in sides else [one for side in sides for one in side or ()]
    pushed = _push_comparison(tree) if isinstance(tree, OperatorCall) and tree.operator in COMPARISONS else None
    return None if pushed is None else pushed[0]


def union_filters(filters: Sequence[Alternatives | None]) -> Alternatives | None:
    """Combine filters with OR. Return None (no filter) if any is None or there are too many alternatives."""
    known = [one for one in filters if one is not None]
    return _limit_alternatives([one for side in known for one in side]) if len(known) == len(filters) else None


def _limit_alternatives(alternatives: Alternatives) -> Alternatives | None:
    return alternatives if len(alternatives) <= ALTERNATIVES_MAX else None


def _push_comparison(tree: OperatorCall) -> Alternatives | None:
    left, right = tree.operands
    operator = tree.operator
    if isinstance(left, Constant):
        left, right, operator = right, left, _MIRRORED.get(operator, operator)
    if not isinstance(left, Attribute) or not isinstance(right, Constant) or right.value is None:
        return None
    value = right.value
    if left.kind is AttributeType.BOOLEAN and operator not in {"=", "!="}:
        return None
    if isinstance(value, Decimal):
        # The attribute is an integer. The index needs an integer, or a double between the same two integers.
        is_whole = value == int(value)
        if not is_whole and float(value).is_integer():
            return None
        value = int(value) if is_whole else float(value)
    # The index would round a larger integer.
    if left.kind is AttributeType.DOUBLE and isinstance(value, int) and abs(value) > EXACT_MAX:
        return None
    return [[Condition(left.name, operator, value)]]
