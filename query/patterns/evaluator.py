"""Compiles expression trees to `cep` expressions over an event and the partial match. Does no I/O."""

from collections.abc import Callable, Mapping, Sequence
from fractions import Fraction
from functools import partial, reduce
from typing import Any, Final, cast

from cep.model.events import Attributes
from cep.model.events import Value as EventValue
from cep.model.expressions import Compute, Expression, col
from cep.model.patterns import Condition, MatchSoFar
from store.errors import InvalidQueryError
from store.model.grammar import COMPARISONS
from store.model.schema import AttributeType

from ..decimals import EXACT_CONTEXT
from .scalar_values import order_nan_last
from .syntax_tree import (
    EDGES,
    Attribute,
    Conditional,
    Constant,
    DecimalType,
    ExpressionTree,
    FunctionCall,
    MatchAggregate,
    OperatorCall,
    PreviousAttribute,
    Value,
    can_fail,
    depends_on_match,
    get_operands,
)

POSITION_FIELDS: Final = ("_ts", "_stream", "_partition", "_offset")
"""The fields that give an event's position in the total order. Every event has them beside its attributes."""
_OPERATORS: Final[Mapping[str, Callable[[Any, Any], Expression]]] = {
    "=": lambda left, right: left == right,
    "!=": lambda left, right: left != right,
    "<": lambda left, right: left < right,
    "<=": lambda left, right: left <= right,
    ">": lambda left, right: left > right,
    ">=": lambda left, right: left >= right,
    "+": lambda left, right: left + right,
    "-": lambda left, right: left - right,
    "*": lambda left, right: left * right,
    "/": lambda left, right: left / right,
}
_AGGREGATES: Final[Mapping[str, Callable[[Sequence[Any]], Value]]] = {
    "count": len,
    "sum": sum,
    "min": partial(min, key=order_nan_last),
    "max": partial(max, key=order_nan_last),
    "mean": lambda numbers: sum(numbers) / len(numbers),
}
_DECIMAL_AGGREGATES: Final[Mapping[str, Callable[[Sequence[Any]], Value]]] = {
    **_AGGREGATES,
    "sum": partial(reduce, EXACT_CONTEXT.add),
    "mean": lambda numbers: float(Fraction(reduce(EXACT_CONTEXT.add, numbers)) / len(numbers)),
}


def make_prev_name(previous: PreviousAttribute) -> str:
    """Return the name under which an event holds the value of an earlier event of its group."""
    return f"prev{previous.offset if previous.offset > 1 else ''}({previous.name})"


class MatchContext:
    """The evaluation context of an expression: the current event and the partial match.

    `step` is the pattern step for which the current event is being tested.
    """

    __slots__ = ("_event", "_match", "_step")

    def __init__(self, event: Attributes | None, match: MatchSoFar, step: str | None = None) -> None:
        self._event = event
        self._match = match
        self._step = step

    def get(self, name: str) -> object:
        """Return an attribute of the current event or, if the match is complete, of its last event."""
        if self._event is None:
            last = self.find_last(None)
            return None if last is None else last.get(name)
        return self._event.get(name)

    def events(self, step: str | None) -> Sequence[Attributes]:
        """Return the events of a step in order, or of the whole match if `step` is None.

        The current event is included if it is being tested for that step, or if `step` is None.
        """
        if step is None:
            ordered = sorted((one for events in self._match.values() for one in events), key=_get_position)
            return ordered if self._event is None else [*ordered, self._event]
        events = self._match.get(step, ())
        return [*events, self._event] if self._event is not None and step == self._step else events

    def find_last(self, step: str | None, offset: int = 0) -> Attributes | None:
        """Return the event that is `offset` places before the last one of `events(step)`, or None."""
        events = self.events(step)
        return events[-1 - offset] if offset < len(events) else None


def compile_condition(tree: ExpressionTree, step: str) -> Condition:
    """Compile an expression tree to the condition of a pattern step."""
    compiled = compile_expression(tree)
    if not depends_on_match(tree):
        return compiled
    compute = compiled.compute
    return lambda event, match: compute(cast("Attributes", MatchContext(event, match, step)))


def compile_measure(tree: ExpressionTree) -> Callable[[MatchSoFar], EventValue]:
    """Compile an expression tree to a function that computes a value from a complete match."""
    compute = compile_expression(tree).compute
    return lambda match: compute(cast("Attributes", MatchContext(None, match)))


def compile_expression(tree: ExpressionTree) -> Expression:
    match tree:
        case Constant(value):
            return _make_expression(repr(value), lambda _: value)
        case Attribute(name):
            return col(name)
        case PreviousAttribute():
            return col(make_prev_name(tree))
        case MatchAggregate():
            return _compile_aggregate(tree)
        case OperatorCall(operator, operands):
            return _compile_operation(operator, operands)
        case FunctionCall():
            return _compile_call(tree)
        case Conditional():
            return _compile_conditional(tree)


def _make_expression(text: str, compute: Callable[[Attributes], Value]) -> Expression:
    """Wrap a function for `cep`, which knows no decimals. It only compares them, because they never are results."""
    return Expression(text, cast("Compute", compute))


def _compile_operation(operator: str, operands: Sequence[ExpressionTree]) -> Expression:
    if operator in {"and", "or"}:
        left, right = map(compile_expression, operands)
        if can_fail(operands[1]):
            return _compile_guarded(left, right, is_or=operator == "or")
        return left & right if operator == "and" else left | right
    if operator == "not":
        return ~compile_expression(operands[0])
    if operator == "is null":
        return compile_expression(operands[0]).is_null()
    left, right = operands
    if operator in COMPARISONS and (_may_be_nan(left) or _may_be_nan(right)):
        return _OPERATORS[operator](_compile_sort_key(left), _compile_sort_key(right))
    # Comparing an attribute with a plain value is faster than comparing it with an expression.
    value = right.value if isinstance(right, Constant) else None
    return _OPERATORS[operator](compile_expression(left), compile_expression(right) if value is None else value)


def _may_be_nan(tree: ExpressionTree) -> bool:
    """Return whether an expression computes a double. Attributes and literals are never NaN."""
    if isinstance(tree, MatchAggregate) and tree.argument is not None and tree.function in EDGES:
        return _may_be_nan(tree.argument)
    return tree.kind is AttributeType.DOUBLE and bool(get_operands(tree))


def _compile_sort_key(tree: ExpressionTree) -> Expression:
    read = compile_expression(tree).compute

    def compute(context: Attributes) -> object:
        value = read(context)
        return None if value is None else order_nan_last(value)

    return Expression("sort key", cast("Compute", compute))


def _compile_guarded(left: Expression, right: Expression, *, is_or: bool) -> Expression:
    """Compile AND or OR so that a decisive left side keeps a call on the right side from failing."""
    first, second = left.compute, right.compute

    def compute(context: Attributes) -> Value:
        if (one := first(context)) is is_or or (other := second(context)) is is_or:
            return is_or
        return None if one is None or other is None else not is_or

    return _make_expression("or" if is_or else "and", compute)


def _compile_call(tree: FunctionCall) -> Expression:
    operands = [compile_expression(one).compute for one in tree.operands]
    apply, skips_nulls = tree.compute, tree.skips_nulls

    def compute(context: Attributes) -> Value:
        values = [value for operand in operands if (value := operand(context)) is not None]
        try:
            return apply(*values) if skips_nulls or len(values) == len(operands) else None
        except OverflowError as error:
            raise InvalidQueryError(f"An argument of {tree.function}() is too large for a double.") from error

    return _make_expression(tree.function, compute)


def _compile_conditional(tree: Conditional) -> Expression:
    operands = [compile_expression(one).compute for one in tree.operands]
    branches = list(zip(operands[::2], operands[1::2], strict=False))

    def coalesce(context: Attributes) -> Value:
        return next((value for operand in operands if (value := operand(context)) is not None), None)

    def case(context: Attributes) -> Value:
        for condition, result in branches:
            if condition(context):
                return result(context)
        return operands[-1](context) if len(operands) % 2 else None

    return _make_expression(tree.function, case if tree.function == "case" else coalesce)


def _compile_aggregate(tree: MatchAggregate) -> Expression:
    step, function, offset = tree.step, tree.function, tree.offset

    def events(context: Attributes) -> Sequence[Attributes]:
        return cast("MatchContext", context).events(step)

    if tree.argument is None:
        return Expression(function, lambda context: len(events(context)))
    read = compile_expression(tree.argument).compute
    aggregates = _DECIMAL_AGGREGATES if isinstance(tree.argument.kind, DecimalType) else _AGGREGATES

    def first(context: Attributes) -> Value:
        return read(found[offset]) if offset < len(found := events(context)) else None

    def last(context: Attributes) -> Value:
        found = cast("MatchContext", context).find_last(step, offset)
        return None if found is None else read(found)

    def fold(context: Attributes) -> Value:
        values: list[Any] = [value for event in events(context) if (value := read(event)) is not None]
        return aggregates[function](values) if values or function == "count" else None

    return _make_expression(function, {"first": first, "last": last}.get(function, fold))


def _get_position(event: Attributes) -> tuple[Any, ...]:
    return tuple(event[name] for name in POSITION_FIELDS)
