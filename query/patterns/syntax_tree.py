"""The typed syntax tree (AST) of history query expressions, and its type checks. Does no I/O.

A step's name refers to the events that the step has matched so far. In the step's own condition, it also includes the
current event.

A timestamp counts the unit of its type. Before timestamps are compared or subtracted, the coarser one is converted to
the finer unit. A duration counts milliseconds, whether it is added to a timestamp or is the difference of two.

As in DuckDB, a literal such as 1.1 is a decimal. Decimals and integers give exact decimals, until they are divided or
meet a double. They cannot overflow, so an expression has a value even where DuckDB's types would be too narrow.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Final

from store.errors import InvalidQueryError
from store.model.fields import SUB_MILLISECOND_TIMESTAMPS, TIMESTAMPS, TimeUnit
from store.model.grammar import COMPARISONS
from store.model.schema import SUMMABLE, AttributeType
from store.model.timestamps import parse_timestamp

from ..decimals import EXACT_CONTEXT, EXACT_MAX, convert_to_double


@dataclass(frozen=True, slots=True)
class DecimalType:
    """The type of an exact number with `scale` digits after its point. No attribute or result column has it."""

    scale: int

    def __str__(self) -> str:
        return "decimal"


Value = str | int | float | Decimal | bool | None
ExpressionType = AttributeType | DecimalType | None
"""The type of an expression. None is the type of null, which is compatible with every type."""

NS_PER_MS: Final = 1_000_000
NUMBERS: Final = SUMMABLE
FOLDS: Final = frozenset(("count", "sum", "min", "max", "mean"))
EDGES: Final = frozenset(("first", "last"))
_ON_DECIMALS: Final = {"+": EXACT_CONTEXT.add, "-": EXACT_CONTEXT.subtract, "*": EXACT_CONTEXT.multiply}


@dataclass(frozen=True, slots=True)
class Constant:
    """A literal. A timestamp literal counts milliseconds, and `rest_ns` keeps its further digits."""

    value: Value
    kind: ExpressionType
    rest_ns: int = 0


@dataclass(frozen=True, slots=True)
class Attribute:
    """A reference to an attribute of the current event. The operand of TRY_CAST `accepts_faults`."""

    name: str
    kind: ExpressionType
    accepts_faults: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True)
class PreviousAttribute:
    """A reference to an attribute of the event `offset` places earlier in the group, even outside the match."""

    name: str
    kind: ExpressionType
    offset: int
    accepts_faults: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True)
class MatchAggregate:
    """An aggregate over the matched events of a step, or of the whole match if `step` is None.

    `function` is in `EDGES` or `FOLDS`. `argument` is evaluated for single events; if it is None, the events are
    counted. `first` and `last` skip `offset` events of the step.
    """

    function: str
    step: str | None
    argument: "ExpressionTree | None"
    kind: ExpressionType
    offset: int = 0


@dataclass(frozen=True, slots=True)
class OperatorCall:
    """An operator with its operands: a comparison, one of + - * /, `and`, `or`, `not` or `is null`."""

    operator: str
    operands: "Sequence[ExpressionTree]"
    kind: ExpressionType


@dataclass(frozen=True, slots=True)
class FunctionCall:
    """A call of a scalar function. It is null if any operand is, unless it `skips_nulls` and gets only the others.

    `may_fail` means that it raises InvalidQueryError for some values.
    """

    function: str
    operands: "Sequence[ExpressionTree]"
    kind: ExpressionType
    compute: Callable[..., Value]
    skips_nulls: bool = False
    may_fail: bool = False


@dataclass(frozen=True, slots=True)
class Conditional:
    """A `coalesce` or a `case`, which evaluates only the operands that it needs.

    The operands of `case` alternate between conditions and results, and may end with the result of ELSE.
    """

    function: str
    operands: "Sequence[ExpressionTree]"
    kind: ExpressionType


ExpressionTree = Constant | Attribute | PreviousAttribute | MatchAggregate | OperatorCall | FunctionCall | Conditional


def get_operands(tree: ExpressionTree) -> Sequence[ExpressionTree]:
    if isinstance(tree, MatchAggregate):
        return () if tree.argument is None else (tree.argument,)
    return tree.operands if isinstance(tree, OperatorCall | FunctionCall | Conditional) else ()


def iter_subtrees(tree: ExpressionTree) -> Iterator[ExpressionTree]:
    """Yield an expression and all of its subexpressions."""
    pending = [tree]
    while pending:
        node = pending.pop()
        yield node
        pending += get_operands(node)


def depends_on_match(tree: ExpressionTree) -> bool:
    return any(isinstance(one, MatchAggregate) for one in iter_subtrees(tree))


def can_fail(tree: ExpressionTree) -> bool:
    """Return whether the expression may raise an error for some events."""
    return any(isinstance(one, FunctionCall) and one.may_fail for one in iter_subtrees(tree))


def compares_with_null(trees: Iterable[ExpressionTree]) -> bool:
    calls = (part for tree in trees for part in iter_subtrees(tree) if isinstance(part, OperatorCall))
    return any(one.operator in COMPARISONS and Constant(None, None) in one.operands for one in calls)


def list_attributes(trees: Iterable[ExpressionTree]) -> list[str]:
    """Return the attributes that the expressions read."""
    parts = (part for tree in trees for part in iter_subtrees(tree))
    return list(dict.fromkeys(part.name for part in parts if isinstance(part, Attribute | PreviousAttribute)))


def accept_faults(tree: ExpressionTree) -> ExpressionTree:
    """Mark the operand of TRY_CAST, if it is one event's attribute, such as `n`, `A.n` or `prev(n)`."""
    if isinstance(tree, Attribute | PreviousAttribute):
        return replace(tree, accepts_faults=True)
    if isinstance(tree, MatchAggregate) and tree.function in EDGES and tree.argument is not None:
        return replace(tree, argument=accept_faults(tree.argument))
    return tree


def find_cast_only(trees: Iterable[ExpressionTree]) -> frozenset[str]:
    """Return the attributes that the expressions use only as the operand of TRY_CAST."""
    parts = (part for tree in trees for part in iter_subtrees(tree))
    uses = [part for part in parts if isinstance(part, Attribute | PreviousAttribute)]
    return frozenset(use.name for use in uses) - {use.name for use in uses if not use.accepts_faults}


def find_ordered_texts(trees: Iterable[ExpressionTree]) -> frozenset[str]:
    """Return the attributes whose text the expressions order."""
    pending: list[ExpressionTree] = []
    for part in (part for tree in trees for part in iter_subtrees(tree)):
        is_inequality = isinstance(part, OperatorCall) and part.operator in {"<", "<=", ">", ">="}
        is_extreme = isinstance(part, FunctionCall) and part.function in {"greatest", "least"}
        if is_inequality or is_extreme:
            pending += get_operands(part)
    names: set[str] = set()
    while pending:
        operand = pending.pop()
        if operand.kind is not AttributeType.STRING:
            continue
        if isinstance(operand, Attribute | PreviousAttribute):
            names.add(operand.name)
        else:
            pending += get_operands(operand)
    return frozenset(names)


def list_previous(trees: Iterable[ExpressionTree]) -> list[PreviousAttribute]:
    parts = (part for tree in trees for part in iter_subtrees(tree))
    return list(dict.fromkeys(part for part in parts if isinstance(part, PreviousAttribute)))


def is_number(kind: ExpressionType) -> bool:
    return isinstance(kind, DecimalType) or kind in NUMBERS


def get_scale(kind: ExpressionType) -> int:
    return kind.scale if isinstance(kind, DecimalType) else 0


def get_column_type(tree: ExpressionTree) -> AttributeType:
    """Return the type of the result column for a measure, which has passed `replace_decimal`."""
    assert not isinstance(tree.kind, DecimalType), "a measure is never a decimal"
    return tree.kind or AttributeType.STRING


def replace_decimal(tree: ExpressionTree) -> ExpressionTree:
    """Convert a decimal to a double, and return any other expression unchanged."""
    return _to_double(tree) if isinstance(tree.kind, DecimalType) else tree


def _to_double(tree: ExpressionTree) -> ExpressionTree:
    if isinstance(tree, Constant) and isinstance(tree.value, int | Decimal):
        with suppress(OverflowError):  # The evaluation reports it.
            return Constant(convert_to_double(tree.value), AttributeType.DOUBLE)
    return FunctionCall("double", [tree], AttributeType.DOUBLE, convert_to_double)


def make_previous(tree: ExpressionTree, offset: int) -> ExpressionTree:
    """Build the value of an expression over one event at the event `offset` places earlier, or null without one."""

    def shift(node: ExpressionTree) -> ExpressionTree:
        if isinstance(node, OperatorCall | FunctionCall | Conditional):
            return replace(node, operands=[shift(one) for one in node.operands])
        if isinstance(node, Attribute):
            return PreviousAttribute(node.name, node.kind, offset, node.accepts_faults)
        return node

    if not offset:
        return tree
    if isinstance(tree, Attribute):
        return shift(tree)
    has_event = make_operation("not", make_operation("is null", shift(Attribute("_ts", AttributeType.TIMESTAMP))))
    return Conditional("case", [has_event, shift(tree)], tree.kind)


def make_aggregate(function: str, step: str | None, argument: ExpressionTree | None, offset: int = 0) -> MatchAggregate:
    """Build an aggregate over matched events and infer its type. Raises: InvalidQueryError for a type mismatch."""
    kind = None if argument is None else argument.kind
    if argument is not None and function in FOLDS - {"count"} and not is_number(kind):
        raise InvalidQueryError(
            f"{function}() needs numbers, but {describe_operand(argument)} is {describe_type(kind)}."
        )
    if function == "count":
        kind = AttributeType.LONG
    elif function == "mean":
        kind = AttributeType.DOUBLE
    elif function == "sum" and kind in TIMESTAMPS:
        kind = AttributeType.LONG
    return MatchAggregate(function, step, argument, kind, offset)


def make_operation(operator: str, *operands: ExpressionTree) -> ExpressionTree:
    """Build a type-checked operation, and fold the sum or difference of two constants.

    Raises: InvalidQueryError if the operand types do not fit the operator.
    """
    if operator == "is null":
        return OperatorCall(operator, operands, AttributeType.BOOLEAN)
    if operator in {"and", "or", "not"}:
        if other := next((one for one in operands if one.kind not in {AttributeType.BOOLEAN, None}), None):
            raise InvalidQueryError(
                f"The operator `{operator}` needs conditions, but {describe_operand(other)} is"
                f" {describe_type(other.kind)}."
            )
        return OperatorCall(operator, operands, AttributeType.BOOLEAN)
    left, right = operands
    if operator in COMPARISONS:
        left, right = coerce_to_time(left, right), coerce_to_time(right, left)
        left, right = align_times((left, right))
        families = {_get_type_family(one.kind) for one in (left, right)} - {None}
        if len(families) > 1:
            raise InvalidQueryError(
                f"The operator `{operator}` needs operands of the same type, but {describe_operand(left)} is"
                f" {describe_type(left.kind)} and {describe_operand(right)} is {describe_type(right.kind)}."
            )
        compared = _make_comparable(left, right), _make_comparable(right, left)
        return OperatorCall(operator, compared, AttributeType.BOOLEAN)
    if other := next((one for one in operands if one.kind is not None and not is_number(one.kind)), None):
        raise InvalidQueryError(
            f"The operator `{operator}` needs numbers, but {describe_operand(other)} is {describe_type(other.kind)}."
        )
    if operator in {"+", "-"} and not SUB_MILLISECOND_TIMESTAMPS.isdisjoint((left.kind, right.kind)):
        return _make_time_arithmetic(operator, left, right)
    kind = _infer_arithmetic_type(operator, left.kind, right.kind)
    if isinstance(kind, DecimalType):
        return _make_decimal_arithmetic(operator, left, right, kind)
    left, right = replace_decimal(left), replace_decimal(right)
    one, other = (tree.value if isinstance(tree, Constant) else None for tree in (left, right))
    if operator in {"+", "-"} and isinstance(one, int | float) and isinstance(other, int | float):
        rest_ns = sum(tree.rest_ns for tree in operands if isinstance(tree, Constant))
        return Constant(one + other if operator == "+" else one - other, kind, rest_ns if kind in TIMESTAMPS else 0)
    return OperatorCall(operator, (left, right), kind)


def _make_decimal_arithmetic(
    operator: str, left: ExpressionTree, right: ExpressionTree, kind: DecimalType
) -> ExpressionTree:
    compute = _ON_DECIMALS[operator]
    one, other = (tree.value if isinstance(tree, Constant) else None for tree in (left, right))
    if isinstance(one, int | Decimal) and isinstance(other, int | Decimal):
        return Constant(compute(one, other), kind)
    return FunctionCall(operator, (left, right), kind, compute)


def _make_comparable(tree: ExpressionTree, other: ExpressionTree) -> ExpressionTree:
    """Convert an operand so that Python compares it with the other one as DuckDB does.

    Python compares all numbers exactly, whereas DuckDB first converts the counterpart of a double to a double.
    """
    if other.kind is AttributeType.DOUBLE and tree.kind is AttributeType.LONG:
        # The conversion would keep an attribute from the index, and changes nothing beside a small constant.
        is_needless = _is_small_constant(tree) or _is_small_constant(other)
        return tree if is_needless else _to_double(tree)
    return replace_decimal(tree) if other.kind is AttributeType.DOUBLE else tree


def _is_small_constant(tree: ExpressionTree) -> bool:
    return isinstance(tree, Constant) and isinstance(tree.value, int | float) and abs(tree.value) < EXACT_MAX


def parse_time_constant(text: str) -> Constant:
    """Parse a string into a timestamp constant. Raises: InvalidQueryError."""
    if (ns := parse_timestamp(text, TimeUnit.ns.per_second)) is None:
        raise InvalidQueryError(f"{text!r} is not a valid timestamp. Use a form such as 2026-01-05T09:30:00Z.")
    return Constant(ns // NS_PER_MS, AttributeType.TIMESTAMP, ns % NS_PER_MS)


def align_times(trees: Sequence[ExpressionTree]) -> list[ExpressionTree]:
    """Convert the timestamps among the expressions to the finest of their units."""
    kinds = [kind for one in trees if isinstance(kind := one.kind, AttributeType) and kind in TIMESTAMPS]
    finest = max(kinds, key=lambda kind: kind.cells_per_ms, default=AttributeType.TIMESTAMP)
    return [_to_unit(one, finest, finest) if one.kind in TIMESTAMPS else one for one in trees]


def _to_unit(tree: ExpressionTree, unit: AttributeType, kind: AttributeType) -> ExpressionTree:
    """Convert a timestamp, or a duration in milliseconds, to the unit of a timestamp type. The result has `kind`."""
    if not isinstance(tree.kind, AttributeType):
        return tree
    factor = unit.cells_per_ms // tree.kind.cells_per_ms
    if factor == 1:
        return tree
    if isinstance(tree, Constant) and isinstance(tree.value, int):
        return Constant(tree.value * factor + tree.rest_ns * unit.cells_per_ms // NS_PER_MS, kind)
    return OperatorCall("*", (tree, Constant(factor, AttributeType.LONG)), kind)


def _make_time_arithmetic(operator: str, left: ExpressionTree, right: ExpressionTree) -> ExpressionTree:
    """Build a sum or difference with a timestamp that is finer than milliseconds. Raises: InvalidQueryError."""
    left, right = align_times((replace_decimal(left), replace_decimal(right)))
    kind = left.kind if left.kind in SUB_MILLISECOND_TIMESTAMPS else right.kind
    assert isinstance(kind, AttributeType), "one operand is a timestamp"
    if operator == "-" and left.kind is right.kind:
        difference = OperatorCall(operator, (left, right), AttributeType.LONG)
        return OperatorCall("/", (difference, Constant(kind.cells_per_ms, AttributeType.LONG)), AttributeType.DOUBLE)
    if left.kind is right.kind or AttributeType.DOUBLE in {left.kind, right.kind}:
        raise InvalidQueryError(
            f"Cannot compute {describe_operand(left)} {operator} {describe_operand(right)}. Add or subtract an"
            f" INTERVAL or whole milliseconds, or subtract one {kind} from another."
        )
    return OperatorCall(operator, tuple(_to_unit(one, kind, AttributeType.LONG) for one in (left, right)), kind)


def _infer_arithmetic_type(operator: str, left: ExpressionType, right: ExpressionType) -> AttributeType | DecimalType:
    kinds = {left, right}
    if operator == "/" or AttributeType.DOUBLE in kinds:
        return AttributeType.DOUBLE
    if any(isinstance(kind, DecimalType) for kind in kinds):
        scales = get_scale(left), get_scale(right)
        return DecimalType(sum(scales) if operator == "*" else max(scales))
    is_time = operator in {"+", "-"} and AttributeType.TIMESTAMP in kinds and left != right
    return AttributeType.TIMESTAMP if is_time else AttributeType.LONG


def coerce_to_time(tree: ExpressionTree, other: ExpressionTree) -> ExpressionTree:
    """Convert a string constant to a timestamp if the other operand is a timestamp."""
    if other.kind in TIMESTAMPS and isinstance(tree, Constant) and isinstance(tree.value, str):
        return parse_time_constant(tree.value)
    return tree


def _get_type_family(kind: ExpressionType) -> ExpressionType:
    if kind is AttributeType.JSON:
        return AttributeType.STRING
    return AttributeType.DOUBLE if is_number(kind) else kind


def describe_operand(tree: ExpressionTree) -> str:
    match tree:
        case Constant():
            return str(tree.value) if isinstance(tree.value, Decimal) else repr(tree.value)
        case Attribute() | PreviousAttribute():
            return tree.name
        case MatchAggregate(argument=None | Attribute() as argument):
            return f"{tree.function}({tree.step or ''}{'.' if tree.step else ''}{argument.name if argument else '*'})"
        case FunctionCall("double", [operand]):
            return describe_operand(operand)
        case MatchAggregate() | FunctionCall() | Conditional():
            return f"the result of `{tree.function}`"
        case OperatorCall():
            return f"the result of `{tree.operator}`"


def describe_type(kind: ExpressionType) -> str:
    labels: dict[ExpressionType, str] = {
        AttributeType.STRING: "text",
        AttributeType.JSON: "JSON text",
        AttributeType.BOOLEAN: "true or false",
        **dict.fromkeys(TIMESTAMPS, "a time"),
    }
    return "null" if kind is None else labels.get(kind, "a number")
