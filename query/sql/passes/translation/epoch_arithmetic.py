"""Exact arithmetic on the results of `extract`, which are numerics in PostgreSQL and doubles in DuckDB.

An epoch has 16 digits, of which six follow the point. So its count of microseconds is exact as a double, and one
division of two exact integers gives the double that is nearest to the true result. Scaling a
value beyond the exact integers would add an error instead, so each template first checks the size.
"""

import re
from fractions import Fraction
from typing import Final

from ...binding.bindings import Column
from ...syntax.syntax_tree import Json
from .rules import Call
from .signatures import EXACT_NUMBERS

_EPOCH_SCALE: Final = 6
_COUNT_MAX: Final = 9e15
"""Doubles hold every integer up to 2^53, which is just above this."""
_SCALE_MAX: Final = 12
_DEPTH_MAX: Final = 16
_FRACTIONAL_UNIT: Final = re.compile(r"(?i)epoch|s|secs?|seconds?|ms|msec\w*|millis\w*")
_KEEPING: Final = frozenset(("+", "-", "COLUMN_REF", "abs", "min", "max", "lag", "lead"))
_ROUNDING: Final = frozenset(("floor", "ceil", "ceiling", "round", "trunc"))


def compute_with_epoch(call: Call) -> str | None:
    """Return a template for an operator, or None if DuckDB's result is exact or the operands' digits are unknown."""
    left, right = (_find_scale(call, operand) for operand in call.operands)
    if left is None or right is None or not 0 < left + right <= _SCALE_MAX:
        return None
    scale = max(left, right)
    if call.name in {"+", "-"}:
        return f"CASE WHEN abs($0) < {_COUNT_MAX / 10**scale:e} THEN round($0, {scale}) ELSE $0 END"
    if call.name == "/":
        return _divide(call, scale)
    return _multiply(call, left, right)


def _divide(call: Call, scale: int) -> str | None:
    # Time groups such as `floor(epoch / 60) * 60` are exact, and must keep their form to be pushed down.
    divisor = call.read_number(call.operands[1])
    if divisor is not None and _is_binary(Fraction(divisor)):
        return None
    exact = f"round($1::DOUBLE * 1e{scale}) // round($2::DOUBLE * 1e{scale})"
    return f"CASE WHEN abs($1::DOUBLE) < {_COUNT_MAX / 10**scale:e} THEN {exact} ELSE $1::DOUBLE // $2::DOUBLE END"


def _multiply(call: Call, left_scale: int, right_scale: int) -> str | None:
    left_number, right_number = map(call.read_number, call.operands)
    if right_number is None and (left_number is not None or right_scale > left_scale):
        operand, scale, other, other_scale, factor = "$2", right_scale, "$1", left_scale, left_number
    else:
        operand, scale, other, other_scale, factor = "$1", left_scale, "$2", right_scale, right_number

    if factor is None:
        multiplier, divisor = f"round({other} * 1e{other_scale})", 10 ** (scale + other_scale)
    elif not scale and _is_binary(Fraction(factor)):
        return None
    else:
        multiplier, divisor = (Fraction(factor) / 10**scale).as_integer_ratio()
    count = f"round({operand} * 1e{scale}) * {multiplier}"
    # Only the fraction has a binary error, and that is too small to change a large sum.
    in_parts = f"floor({operand}) * {other} + round({operand} - floor({operand}), {scale}) * {other}"
    return f"CASE WHEN abs({count}) < {_COUNT_MAX:e} THEN {count} / {divisor} ELSE {in_parts} END"


def _is_binary(number: Fraction) -> bool:
    return number.denominator.bit_count() == 1


def _find_scale(call: Call, value: Json | Column, depth: int = 0) -> int | None:
    """Return the largest number of digits that a value can have after the point, if that is known."""
    types = call.rewriter.types
    if types.find(value) in EXACT_NUMBERS:
        return types.find(value).scale
    name, inputs = types.get_call_name(value), types.list_inputs(value)
    if name == "extract":
        unit = call.read_text(types.calls[id(value)][2][0]) or "julian"
        if unit.lower() == "julian":
            return None
        return _EPOCH_SCALE if _FRACTIONAL_UNIT.fullmatch(unit) else 0
    if name in _ROUNDING and len(inputs) == 1:
        return 0
    if depth == _DEPTH_MAX or not (isinstance(value, Column) or name in _KEEPING or name == "*"):
        return None
    scales: list[int] = []
    for operand in inputs:
        scale = _find_scale(call, operand, depth + 1)
        if scale is None:
            return None
        scales.append(scale)
    if name != "*":
        return max(scales, default=None)
    zero_count = sum(_count_trailing_zeros(call, operand) for operand in inputs)
    return max(sum(scales) - zero_count, 0)


def _count_trailing_zeros(call: Call, factor: Json | Column) -> int:
    """Return how many digits a constant such as 1000 moves from behind the point."""
    number = None if isinstance(factor, Column) else call.read_number(factor)
    if number is None or number != number.to_integral_value():
        return 0
    digits = str(int(number))
    return len(digits) - len(digits.rstrip("0")) + call.rewriter.types.find(factor).scale
