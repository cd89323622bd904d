"""Expressions over an event's attributes, such as `col("price") * col("qty") > 1_000`.

A null operand makes the result null, and so does a string where a number is needed. `==` treats a string and a number
as different. A condition that evaluates to null is not satisfied. A function of an event's attributes can be used
instead of an expression. `conversions` adapts an expression to the declared types of its attributes.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from inspect import iscoroutinefunction, unwrap
from itertools import repeat
from numbers import Number
from types import FunctionType
from typing import Any, Final, NamedTuple, TypeVar, cast

from ..errors import FunctionError, PlanError
from .events import Attributes, Event, Value
from .lambda_names import LambdaSetting
from .reading_words import CONVERTED
from .time_units import get_unit, is_number, is_seconds, make_double_type
from .validation import check_attribute, to_attribute_name

Compute = Callable[[Attributes], Value]
InferType = Callable[[Mapping[str, str]], str | None]
R = TypeVar("R")

CONSTANT: Final = "constant"
_CONSTANT_TYPES: Mapping[type, str] = {bool: "boolean", int: "long", float: "double", str: "string"}


class ColumnComparison(NamedTuple):
    """A comparison of an attribute with a constant, which can be evaluated for a whole batch at once.

    If that fails for any event, the expression is evaluated event by event instead.
    """

    name: str
    compare: Callable[[Any, Any], Value]
    value: Value


class Expression:
    """A value computed from an event's attributes.

    Expressions combine with each other and with constants through `+`, `-`, `*`, `/`, comparisons, `&`, `|` and `~`.
    """

    # - `text`: the normalized source form, which is part of the plan fingerprint.
    # - `words`: the source form as the user wrote it, which may differ from `text`.
    # - `name`: the attribute's name, if the expression is a plain column.
    # - `compared`: if not empty, comparisons whose conjunction is equivalent to the expression.
    # - `reads`: the attributes that the expression names.
    # - `infer_type`: the type of the value given the attributes' types, or None if unknown. The default is boolean.
    # - `sign`, `parts`: the outermost operator or method, and its operands.
    __slots__ = ("compared", "compute", "infer_type", "name", "parts", "reads", "sign", "text", "words")
    __hash__ = None  # pyright: ignore[reportAssignmentType] - `==` makes an expression

    def __init__(  # noqa: PLR0913 - one parameter per slot
        self,
        text: str,
        compute: Compute,
        *,
        name: str | None = None,
        compared: Sequence[ColumnComparison] = (),
        words: str = "",
        reads: Sequence[str] = (),
        infer_type: InferType = lambda _: "boolean",
        sign: str = "",
        parts: Sequence[Expression] = (),
    ) -> None:
        self.text = text
        self.compute = compute
        self.name = name
        self.compared = compared
        self.words = words or text
        self.reads = reads
        self.infer_type = infer_type
        self.sign = sign
        self.parts = parts

    def __repr__(self) -> str:
        return self.text

    def __bool__(self) -> bool:
        raise PlanError(
            f"{self.text} cannot be used as a Python boolean. Write &, | and ~ instead of and, or and not, with each"
            " side in parentheses."
        )

    def __add__(self, other: Expression | Value) -> Expression:
        return _make_binary("+", operator.add, self, other)

    def __radd__(self, other: Value) -> Expression:
        return _make_binary("+", operator.add, other, self)

    def __sub__(self, other: Expression | Value) -> Expression:
        return _make_binary("-", operator.sub, self, other)

    def __rsub__(self, other: Value) -> Expression:
        return _make_binary("-", operator.sub, other, self)

    def __mul__(self, other: Expression | Value) -> Expression:
        return _make_binary("*", _multiply, self, other)

    def __rmul__(self, other: Value) -> Expression:
        return _make_binary("*", _multiply, other, self)

    def __truediv__(self, other: Expression | Value) -> Expression:
        return _make_binary("/", _divide, self, other)

    def __rtruediv__(self, other: Value) -> Expression:
        return _make_binary("/", _divide, other, self)

    def __neg__(self) -> Expression:
        return 0 - self

    def __lt__(self, other: Expression | Value) -> Expression:
        return _make_binary("<", operator.lt, self, other)

    def __le__(self, other: Expression | Value) -> Expression:
        return _make_binary("<=", operator.le, self, other)

    def __gt__(self, other: Expression | Value) -> Expression:
        return _make_binary(">", operator.gt, self, other)

    def __ge__(self, other: Expression | Value) -> Expression:
        return _make_binary(">=", operator.ge, self, other)

    def __eq__(self, other: object) -> Expression:  # pyright: ignore[reportIncompatibleMethodOverride] - as the others
        return _make_binary("==", _is_equal, self, cast("Value", other))

    def __ne__(self, other: object) -> Expression:  # pyright: ignore[reportIncompatibleMethodOverride] - as the others
        return _make_binary("!=", lambda left, right: not _is_equal(left, right), self, cast("Value", other))

    def __and__(self, other: Expression | bool) -> Expression:
        operand = to_expression(other)
        left, right = self.compute, operand.compute
        return Expression(
            f"({self.text} & {operand.text})",
            lambda event: _and(left(event), right(event)),
            compared=(*self.compared, *operand.compared) if self.compared and operand.compared else (),
            words=f"({self.words} & {operand.words})",
            reads=list_read_attributes(self, operand),
            sign="&",
            parts=(self, operand),
        )

    def __or__(self, other: Expression | bool) -> Expression:
        operand = to_expression(other)
        found = ~(~self & ~operand)
        words = f"({self.words} | {operand.words})"
        return Expression(found.text, found.compute, words=words, reads=found.reads, sign="|", parts=(self, operand))

    def __rand__(self, other: bool) -> Expression:
        return to_expression(other) & self

    def __ror__(self, other: bool) -> Expression:
        return to_expression(other) | self

    def __invert__(self) -> Expression:
        compute = self.compute
        return Expression(
            f"~{self.text}",
            lambda event: None if (found := compute(event)) is None else not found,
            words=f"~{self.words}",
            reads=self.reads,
            sign="~",
            parts=(self,),
        )

    def is_null(self) -> Expression:
        """Test whether the value is null."""
        compute = self.compute
        return Expression(
            f"{self.text}.is_null()",
            lambda event: compute(event) is None,
            words=f"{self.words}.is_null()",
            reads=self.reads,
            sign="is_null",
            parts=(self,),
        )

    def is_in(self, values: Collection[Expression | Value]) -> Expression:
        """Test whether the value equals any of `values`, like `==` tests joined by `|`. Raises PlanError."""
        if isinstance(values, str | bytes):
            raise PlanError(f"is_in() takes a list of values. Write is_in([{values!r}]).")
        if not (given := list(values)):
            return to_expression(False)
        own, texts = self.compute, sorted(to_expression(one).text for one in given)
        plain = {(isinstance(one, bool), one) for one in given if not isinstance(one, Expression)}
        otherwise = None if (False, None) in plain else False

        def compute(event: Attributes) -> Value:
            value = own(event)
            return None if value is None else (isinstance(value, bool), value) in plain or otherwise

        found = Expression("", compute)
        for one in given:
            if isinstance(one, Expression):
                found |= self == one
        among = f".is_in([{', '.join(texts)}])"
        return Expression(
            self.text + among,
            found.compute,
            words=self.words + among,
            reads=list_read_attributes(self, found),
            sign="is_in",
            parts=(self, *map(to_expression, given)),
        )


def col(name: str) -> Expression:
    """Refer to a declared attribute or a top-level field. Lists and objects read as null. Raises PlanError."""
    name = check_attribute("col()", name)

    def compute(event: Attributes) -> Value:
        value = event.get(name)
        return value if isinstance(value, str | int | float) else None

    return Expression(f"col({name!r})", compute, name=name, reads=(name,), infer_type=lambda types: types.get(name))


def evaluate_column(
    given: Expression, events: Sequence[Event], column_cache: dict[str, Sequence[object]]
) -> Iterable[object]:
    """Evaluate a condition for all events, column-wise if possible, which is faster than one event at a time.

    `column_cache` holds the attribute columns already extracted from the same events.
    """
    if given.compared:
        try:
            for name, _, _ in given.compared:
                if name not in column_cache:
                    column_cache[name] = [event[4][name] for event in events]
            columns = [list(map(compare, column_cache[name], repeat(value))) for name, compare, value in given.compared]
            return columns[0] if len(columns) == 1 else [all(row) for row in zip(*columns, strict=True)]
        except KeyError, TypeError:  # An attribute is missing or has another type.
            pass
    compute = given.compute
    return [compute(event[4]) for event in events]


def to_event_function(given: Expression | Compute, where: str) -> Callable[[Event], Value]:
    """Convert an expression, or a function of attributes, to a function of an event. Raises PlanError.

    `where` names the DSL call in error messages. The returned function raises FunctionError if the user's function
    fails.
    """
    if isinstance(given, Expression):
        compute = given.compute
        return lambda event: compute(event[4])
    return wrap_user_function(given, where)


class CallCounter:
    """Counts the calls of users' code in this process, which shows another thread that a long step is progressing."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


USER_CALLS: Final = CallCounter()


def wrap_user_function(function: Callable[[Attributes], R], where: str) -> Callable[[Event], R]:
    """Wrap a user's function of attributes as a function of an event that raises FunctionError on failure.

    Raises PlanError if `function` is async or not callable. `where` names the DSL call in error messages.
    """
    if not callable(function):
        raise PlanError(f"{where} takes a condition such as cep.col('price') > 100, or a function, not {function!r}.")
    check_not_async(function, where)

    def call(event: Event) -> R:
        USER_CALLS.count += 1
        try:
            return function(event[4])
        except Exception as error:
            raise make_function_error(event, where, error) from error

    return call


def check_not_async(function: object, where: str) -> None:
    """Raise PlanError for an async function, because the coroutine that it returns would always count as true."""
    if iscoroutinefunction(function):
        raise PlanError(
            f"{where}: {to_fingerprint_text(function)} is async. Use a plain function here, and await in an agent."
        )


def make_function_error(event: Event, where: str, error: Exception) -> FunctionError:
    """Create the FunctionError for an exception that a user's function raised for an event."""
    return FunctionError(
        f"{where} failed at timestamp {event.timestamp_ms} (partition {event.partition}, offset {event.offset}):"
        f" {type(error).__name__}: {error}"
    )


def to_fingerprint_text(given: Expression | Callable[..., object]) -> str:
    """Return the text that represents an expression or function in the plan fingerprint.

    It must be the same in every process, so it contains no memory addresses or sets.
    """
    if isinstance(given, Expression):
        return given.text
    text = str(getattr(given, "__qualname__", repr(given)))
    if " at 0x" not in text and "{" not in text:
        return text
    return f"partial({to_fingerprint_text(given.func)})" if isinstance(given, partial) else type(given).__qualname__


def to_setting(given: Expression | Callable[..., object]) -> str | LambdaSetting:
    """Return the setting of an operator that represents an expression or function."""
    text = to_fingerprint_text(given)
    if isinstance(given, Expression):
        return text
    function = unwrap(given.func if isinstance(given, partial) else given)
    if isinstance(function, FunctionType) and function.__code__.co_name == "<lambda>":
        return LambdaSetting(text, function)
    return text


def format_expression(given: Expression | Callable[..., object]) -> str:
    """Format a DSL argument for display: an expression without its outer parentheses, or a function's name."""
    if not isinstance(given, Expression):
        return to_fingerprint_text(given).rpartition("<locals>.")[2]
    is_bracketed = given.words.startswith("(") and not given.words.endswith((".is_null()", "])"))
    return given.words[1:-1] if is_bracketed else given.words


def list_read_attributes(*given: object) -> tuple[str, ...]:
    """Return the attributes that the expressions name. Functions are ignored, because their reads are unknown."""
    return tuple(dict.fromkeys(name for one in given if isinstance(one, Expression) for name in one.reads))


def find_fixed_attributes(condition: object) -> set[str]:
    """Return the attributes known to have a single value in all events that satisfy the condition."""
    compared = condition.compared if isinstance(condition, Expression) else ()
    return {one.name for one in compared if one.compare is _is_equal}


def to_expression(value: Expression | Value) -> Expression:
    """Wrap a constant as an expression, or return an expression unchanged. Raises PlanError for other values."""
    if isinstance(value, Expression):
        return value
    if (name := to_attribute_name(value)) is not value:
        return col(cast("str", name))
    if not isinstance(cast("object", value), str | Number | None):
        raise PlanError(
            f"{value!r} is not a valid operand. Combine cep.col() with strings, numbers and other expressions, or"
            " use is_in([…]) for several values."
        )
    return Expression(
        repr(value), lambda _: value, infer_type=lambda _: _CONSTANT_TYPES.get(type(value)), sign=CONSTANT
    )


def _make_binary(
    sign: str,
    apply: Callable[[Any, Any], Value],
    left: Expression | Value,
    right: Expression | Value,
) -> Expression:
    one, other = to_expression(left), to_expression(right)
    if right is None and sign in {"==", "!="}:
        raise PlanError(f"{one.text} {sign} None is never true. Write {'~' * (sign == '!=')}{one.text}.is_null().")
    first, second = one.compute, other.compute

    def compute(event: Attributes) -> Value:
        if (a := first(event)) is None or (b := second(event)) is None:
            return None
        try:
            return apply(a, b)
        except TypeError, ZeroDivisionError, OverflowError:
            return None

    compared: Sequence[ColumnComparison] = ()
    if one.name is not None and _is_native_comparison(sign, right):
        compared = (ColumnComparison(one.name, apply, cast("Value", right)),)
    return Expression(
        f"({one.text} {sign} {other.text})",
        compute,
        compared=compared,
        words=f"({one.words} {sign} {other.words})",
        reads=list_read_attributes(one, other),
        infer_type=lambda types: _infer_binary_type(sign, one, other, types),
        sign=sign,
        parts=(one, other),
    )


def _infer_binary_type(sign: str, left: Expression, right: Expression, types: Mapping[str, str]) -> str | None:
    if sign not in {"+", "-"}:
        return "double" if sign in {"*", "/"} else "boolean"
    kinds = {left.infer_type(types), right.infer_type(types)}
    has_seconds = any(map(is_seconds, kinds))
    if units := {*map(get_unit, kinds)} - {None}:
        return make_double_type(units.pop() if len(units) == 1 and not has_seconds else 1)
    # `+` also concatenates strings. It gives null for a string and a number, so one known operand decides.
    return (
        "double"
        if sign == "-" or has_seconds or any(map(is_number, kinds))
        else "string"
        if "string" in kinds or f"string{CONVERTED}" in kinds
        else None
    )


def _is_native_comparison(sign: str, value: object) -> bool:
    """Return whether Python's own comparison with this constant always gives the right result or raises."""
    return (sign in {"<", "<=", ">", ">="} and isinstance(value, str | int | float)) or (
        sign == "==" and isinstance(value, str)
    )


def _multiply(left: float | str, right: float | str) -> float | None:
    """Multiply two numbers. Return None for a string, which Python would repeat."""
    return None if isinstance(left, str) or isinstance(right, str) else left * right


def _divide(left: float, right: float) -> float:
    return left / right


def _is_equal(left: Value, right: Value) -> bool:
    """Compare two values for equality, treating booleans as different from 1 and 0."""
    return isinstance(left, bool) == isinstance(right, bool) and left == right


def _and(left: Value, right: Value) -> Value:
    if left is None or right is None:
        return False if left is False or right is False else None
    return bool(left and right)
