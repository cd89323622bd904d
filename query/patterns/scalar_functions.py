"""The scalar functions of history query expressions, with their signatures and type checks. Does no I/O."""

import math
import operator
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from store.errors import InvalidQueryError
from store.model.fields import TIMESTAMPS
from store.model.schema import JSON_ADVICE, AttributeType

from ..decimals import EXACT_CONTEXT, Exact, format_decimal, round_decimal
from . import scalar_values
from .syntax_tree import (
    Conditional,
    Constant,
    DecimalType,
    ExpressionTree,
    ExpressionType,
    FunctionCall,
    OperatorCall,
    Value,
    accept_faults,
    align_times,
    coerce_to_time,
    describe_operand,
    describe_type,
    get_scale,
    make_operation,
    replace_decimal,
)

_LONG, _DOUBLE, _STRING = AttributeType.LONG, AttributeType.DOUBLE, AttributeType.STRING
_BOOLEAN, _TIMESTAMP = AttributeType.BOOLEAN, AttributeType.TIMESTAMP


class _Parameter(NamedTuple):
    label: str
    kinds: Container[ExpressionType]


_NUMBER: Final = _Parameter("a number", {_LONG, _DOUBLE})
_INTEGER: Final = _Parameter("an integer", {_LONG})
_TEXT: Final = _Parameter("text", {_STRING, AttributeType.JSON})


class _Signature(NamedTuple):
    """A function that is null if any argument is. If `result` is None, it is a double only if an argument is one."""

    compute: Callable[..., Value]
    result: AttributeType | None
    required: Sequence[_Parameter]
    optional: Sequence[_Parameter] = ()


_SIGNATURES: Final[Mapping[str, _Signature]] = {
    "abs": _Signature(scalar_values.absolute, None, [_NUMBER]),
    "sign": _Signature(scalar_values.sign, _LONG, [_NUMBER]),
    "round": _Signature(scalar_values.round_number, None, [_NUMBER], [_INTEGER]),
    "floor": _Signature(scalar_values.make_rounding(math.floor), _DOUBLE, [_NUMBER]),
    "ceil": _Signature(scalar_values.make_rounding(math.ceil), _DOUBLE, [_NUMBER]),
    "trunc": _Signature(scalar_values.truncate, None, [_NUMBER]),
    "sqrt": _Signature(scalar_values.square_root, _DOUBLE, [_NUMBER]),
    "exp": _Signature(scalar_values.exponential, _DOUBLE, [_NUMBER]),
    "ln": _Signature(scalar_values.make_logarithm(math.log), _DOUBLE, [_NUMBER]),
    "log2": _Signature(scalar_values.make_logarithm(math.log2), _DOUBLE, [_NUMBER]),
    "log10": _Signature(scalar_values.make_logarithm(math.log10), _DOUBLE, [_NUMBER]),
    "power": _Signature(scalar_values.power, _DOUBLE, [_NUMBER, _NUMBER]),
    "mod": _Signature(scalar_values.remainder, None, [_NUMBER, _NUMBER]),
    "lower": _Signature(scalar_values.lower, _STRING, [_TEXT]),
    "upper": _Signature(scalar_values.upper, _STRING, [_TEXT]),
    "length": _Signature(len, _LONG, [_TEXT]),
    "char_length": _Signature(len, _LONG, [_TEXT]),
    "trim": _Signature(scalar_values.make_trim(str.strip), _STRING, [_TEXT], [_TEXT]),
    "ltrim": _Signature(scalar_values.make_trim(str.lstrip), _STRING, [_TEXT], [_TEXT]),
    "rtrim": _Signature(scalar_values.make_trim(str.rstrip), _STRING, [_TEXT], [_TEXT]),
    "substring": _Signature(scalar_values.substring, _STRING, [_TEXT, _INTEGER], [_INTEGER]),
    "starts_with": _Signature(str.startswith, _BOOLEAN, [_TEXT, _TEXT]),
    "ends_with": _Signature(str.endswith, _BOOLEAN, [_TEXT, _TEXT]),
    "contains": _Signature(operator.contains, _BOOLEAN, [_TEXT, _TEXT]),
    "json_array_length": _Signature(scalar_values.count_elements, _LONG, [_TEXT]),
}
_TO_WHOLE: Final[Mapping[str, Callable[[Exact], int]]] = {"floor": math.floor, "ceil": math.ceil, "trunc": int}
_ROUNDED_DIGITS_MIN: Final = -100
SCALAR_FUNCTIONS: Final = (*_SIGNATURES, "coalesce", "concat", "greatest", "least", "nullif")
FUNCTION_SYNONYMS: Final = {
    "ceiling": "ceil",
    "ifnull": "coalesce",
    "len": "length",
    "pow": "power",
    "substr": "substring",
}

_CASTS: Final[Mapping[str, tuple[AttributeType, Callable[[Any], Value]]]] = {
    "bigint": (_LONG, partial(scalar_values.to_integer, 64)),
    **dict.fromkeys(("integer", "int"), (_LONG, partial(scalar_values.to_integer, 32))),
    "double": (_DOUBLE, scalar_values.to_double),
    **dict.fromkeys(("varchar", "text", "string"), (_STRING, scalar_values.to_text)),
    "boolean": (_BOOLEAN, scalar_values.to_boolean),
    **dict.fromkeys(("timestamp", "timestamptz"), (_TIMESTAMP, scalar_values.to_timestamp)),
}


def make_call(name: str, arguments: Sequence[ExpressionTree]) -> ExpressionTree:
    """Build a type-checked call of one of `SCALAR_FUNCTIONS`, or of the operator `||`. Raises: InvalidQueryError."""
    match name:
        case "coalesce":
            values, kind = _unify("coalesce()", arguments)
            return Conditional(name, values, kind)
        case "greatest" | "least":
            values, kind = _unify(f"{name}()", arguments)
            choose = partial(scalar_values.choose_extreme, max if name == "greatest" else min)
            return FunctionCall(name, values, kind, choose, skips_nulls=True)
        case "concat" | "||":
            texts = [make_cast(one, "varchar") for one in arguments]
            return FunctionCall(name, texts, _STRING, scalar_values.concatenate, skips_nulls=name == "concat")
        case "nullif":
            _check_count(name, arguments, 2, 2)
            return make_case(
                [make_operation("!=", *arguments), make_operation("is null", arguments[1])], [arguments[0]] * 2
            )
        case _:
            return _make_plain_call(name, arguments)


def make_case(conditions: Sequence[ExpressionTree], results: Sequence[ExpressionTree]) -> ExpressionTree:
    """Build a CASE. `results` has one value for each condition, and may end with that of ELSE."""
    if other := next((one for one in conditions if one.kind not in {_BOOLEAN, None}), None):
        raise InvalidQueryError(
            f"WHEN needs a condition, but {describe_operand(other)} is {describe_type(other.kind)}."
        )
    values, kind = _unify("CASE", results)
    branches = [one for pair in zip(conditions, values, strict=False) for one in pair]
    return Conditional("case", [*branches, *values[len(conditions) :]], kind)


def make_cast(tree: ExpressionTree, target: str, *, is_try: bool = False) -> ExpressionTree:
    """Build a CAST to the SQL type `target`, or a TRY_CAST, which gives null instead of an error."""
    if target not in _CASTS:
        raise InvalidQueryError(f"CAST does not support the type {target!r}. Use one of: {', '.join(_CASTS)}.")
    kind, convert = _CASTS[target]
    if is_try:
        tree = accept_faults(tree)
    if tree.kind is kind and target not in {"integer", "int"}:
        return tree
    if isinstance(tree.kind, DecimalType) and kind is _DOUBLE:
        return replace_decimal(tree)
    if isinstance(tree.kind, DecimalType) and kind is _STRING:
        return FunctionCall("cast", [tree], kind, partial(format_decimal, scale=tree.kind.scale))
    if tree.kind in TIMESTAMPS or (kind is _TIMESTAMP and tree.kind not in {_STRING, None}):
        raise InvalidQueryError(
            f"Cannot convert {describe_operand(tree)}, which is {describe_type(tree.kind)}, to {target} inside a"
            " pattern query. Return it as a measure, and convert it afterwards."
        )

    def cast(value: scalar_values.Scalar) -> Value:
        if (converted := convert(value)) is None:
            shown = repr(value) if isinstance(value, str) else str(value)
            raise InvalidQueryError(f"Cannot cast {shown:.80} to {target}. Use TRY_CAST to get null for such values.")
        return converted

    return FunctionCall("cast", [tree], kind, convert if is_try else cast, may_fail=not is_try)


def reject_zero_divisor(tree: ExpressionTree) -> ExpressionTree:
    """Make a division or a remainder fail for a divisor of zero, for which it is otherwise null."""
    assert isinstance(tree, OperatorCall | FunctionCall)
    divisor = tree.operands[1]
    name = tree.function if isinstance(tree, FunctionCall) else tree.operator
    apply: Callable[..., Value] = tree.compute if isinstance(tree, FunctionCall) else _divide_doubles

    def compute(dividend: Value, value: Value) -> Value:
        if not value:
            raise InvalidQueryError(
                f"Division by zero in MATCH_RECOGNIZE: {describe_operand(divisor)} is 0. To get null for such rows,"
                " write the divisor as nullif(divisor, 0)."
            )
        return apply(dividend, value)

    is_never_zero = isinstance(divisor, Constant) and divisor.value != 0
    return FunctionCall(name, tree.operands, tree.kind, compute, may_fail=not is_never_zero)


def _divide_doubles(dividend: Value, divisor: Value) -> float:
    assert isinstance(dividend, int | float)
    assert isinstance(divisor, int | float)
    return float(dividend) / float(divisor)


def _make_plain_call(name: str, arguments: Sequence[ExpressionTree]) -> FunctionCall:
    compute, result, required, optional = _SIGNATURES[name]
    _check_count(name, arguments, len(required), len(required) + len(optional))
    for argument, parameter in zip(arguments, [*required, *optional], strict=False):
        kind = replace_decimal(argument).kind
        if kind is not None and kind not in parameter.kinds:
            raise InvalidQueryError(
                f"{name}() needs {parameter.label}, but {describe_operand(argument)} has the type {argument.kind}."
            )
    document = _find_json(arguments[0]) if name in {"length", "contains"} else None
    if document is not None:
        raise InvalidQueryError(
            f"{name}() would apply to the characters of {describe_operand(document)}, which is JSON text."
            f" To count the elements of a list, write json_array_length(value). {JSON_ADVICE} For the text, write"
            " CAST(value AS VARCHAR)."
        )
    has_decimal = any(isinstance(one.kind, DecimalType) for one in arguments)
    has_double = any(one.kind is _DOUBLE for one in arguments)
    if has_decimal and not has_double and (exact_call := _try_make_decimal_call(name, arguments)) is not None:
        return exact_call
    arguments = [replace_decimal(one) for one in arguments]
    kind = result or (_DOUBLE if any(one.kind is _DOUBLE for one in arguments) else _LONG)
    return FunctionCall(name, arguments, kind, compute, may_fail=name == "json_array_length")


def _try_make_decimal_call(name: str, arguments: Sequence[ExpressionTree]) -> FunctionCall | None:
    """Build a call on exact numbers, or return None if the function computes with doubles."""
    scale = max(get_scale(one.kind) for one in arguments)
    match name:
        case "abs":
            return FunctionCall(name, arguments, DecimalType(scale), EXACT_CONTEXT.abs)
        case "sign":
            return FunctionCall(name, arguments, _LONG, scalar_values.sign)
        case "floor" | "ceil" | "trunc":
            return FunctionCall(name, arguments, DecimalType(0), _TO_WHOLE[name])
        case "mod":
            return FunctionCall(name, arguments, DecimalType(scale), _find_decimal_remainder)
        case "round":
            digits = max(_ROUNDED_DIGITS_MIN, min(_read_digits(arguments), scale))
            return FunctionCall(name, arguments[:1], DecimalType(max(digits, 0)), partial(round_decimal, digits=digits))
        case _:
            return None


def _find_decimal_remainder(dividend: Exact, divisor: Exact) -> Value:
    return EXACT_CONTEXT.remainder(dividend, divisor) if divisor else None


def _read_digits(arguments: Sequence[ExpressionTree]) -> int:
    """Return the number of digits to which a decimal is rounded, which decides the type of the result."""
    match arguments:
        case [_]:
            return 0
        case [_, Constant(int() as digits)]:
            return digits
        case _:
            raise InvalidQueryError(
                "round() of a decimal needs a literal number of digits. Write one, or CAST(value AS DOUBLE)."
            )


def _find_json(tree: ExpressionTree) -> ExpressionTree | None:
    """Return the JSON whose value an expression may have, as in `coalesce(tags, '[]')`."""
    if isinstance(tree, Conditional):
        return next(filter(None, map(_find_json, tree.operands)), None)
    return tree if tree.kind is AttributeType.JSON else None


def _check_count(name: str, arguments: Sequence[ExpressionTree], count_min: int, count_max: int) -> None:
    if not count_min <= len(arguments) <= count_max:
        counts = f"{count_min}" if count_min == count_max else f"{count_min} or {count_max}"
        raise InvalidQueryError(f"{name}() takes {counts} argument{'s' * (count_max > 1)}, but has {len(arguments)}.")


def _unify(owner: str, trees: Sequence[ExpressionTree]) -> tuple[Sequence[ExpressionTree], ExpressionType]:
    """Convert alternative values to their common type. Raises: InvalidQueryError if they have none."""
    if time := next((one for one in trees if one.kind in TIMESTAMPS), None):
        trees = align_times([coerce_to_time(one, time) for one in trees])
    examples = {one.kind: one for one in trees if one.kind is not None}
    has_only_numbers = all(kind in {_LONG, _DOUBLE} or isinstance(kind, DecimalType) for kind in examples)
    if has_only_numbers and len(examples) > 1:
        if _DOUBLE in examples:
            return [make_cast(one, "double") for one in trees], _DOUBLE
        return trees, DecimalType(max(map(get_scale, examples)))
    if examples.keys() == {_STRING, AttributeType.JSON}:
        return trees, _STRING
    if len(examples) > 1:
        found = " and ".join(f"{describe_operand(one)} has the type {kind}" for kind, one in examples.items())
        raise InvalidQueryError(f"{owner} needs values of one type, but {found}.")
    return trees, next(iter(examples), None)
