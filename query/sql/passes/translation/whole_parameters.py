"""Keeps integer arithmetic exact in the dialect `duckdb`, if a driver has bound a whole number as a double. Blocks.

The parameter of `qty * $1` is described as a double, because it may have a fraction. A driver then sends 2 as 2.0, and
DuckDB would round the result beyond 2^53. So the parameter becomes an integer again wherever it only meets integers
and decimals. That integer has 128 bits, because a double would not have overflowed at 2^63 either.
"""

from functools import partial
from typing import Final

from ...binding.bindings import Column
from ...syntax.expressions import make_cast, replace_node, wrap
from ...syntax.syntax_tree import Json, get_text
from ..draft import Draft
from .expression_types import ExpressionTypes
from .rule_actions import guard
from .rules import Call, Rewriter
from .signatures import DECIMAL, DOUBLE, HUGEINT, INTEGERS, NULL_TYPE, takes, takes_some

_EXACT_MAX: Final = 2**53
_ARITHMETIC: Final = frozenset(("+", "-", "*", "%", "//", "mod"))
_KEEPING_WHOLE: Final = _ARITHMETIC | {
    "", "COLUMN_REF", "SUBQUERY", "CASE_EXPR", "OPERATOR_COALESCE", "abs", "greatest", "least", "ifnull", "nullif",
    "min", "max", "sum",
}  # fmt: skip
"""The expressions whose value is whole if their operands are. The empty name stands for a column."""
_WHOLE: Final = INTEGERS | HUGEINT
_WHOLE_BUT_FOR_DOUBLES: Final = takes_some(DOUBLE) & takes(rest=_WHOLE | NULL_TYPE | DOUBLE | DECIMAL)
_ADVICE: Final = (
    "A parameter beyond 2^53 was bound as a double, and may have been rounded. Cast it to bigint or to float8."
)


def _list_whole_doubles(draft: Draft) -> dict[str, float]:
    """Return the parameters without a declared type whose values are whole doubles."""
    if draft.is_postgresql:
        return {}
    values = {name: draft.inputs.parameters.get(name) for name in draft.inputs.untyped}
    return {name: value for name, value in values.items() if isinstance(value, float) and value.is_integer()}


def restore_integers(rewriter: Rewriter) -> bool:
    """Cast the whole doubles in integer arithmetic to integers, and return whether the statement has changed."""
    types = rewriter.types
    wholes = _list_whole_doubles(types.draft)
    if not wholes:
        return False
    rewriter.visit()

    exact_uses: dict[int, Json] = {}
    doubtful_calls: list[Call] = []
    for node, name, operands, _ in [*types.calls.values()]:
        if name not in _ARITHMETIC:
            continue
        uses = _find_uses(node, types, wholes)
        if all(abs(wholes[get_text(use, "identifier")]) < _EXACT_MAX for use in uses):
            exact_uses |= {id(use): use for use in uses}
        elif any(types.find(operand) in _WHOLE for operand in operands):
            doubtful_calls.append(Call(node, name, [*operands], types.draft, rewriter))

    for use in exact_uses.values():
        wrap(use, partial(make_cast, type_name="HUGEINT"))
    for call in doubtful_calls:
        replace_node(call.node, {**call.fill(guard(_make_rounding_test(call), _ADVICE))})
    return bool(exact_uses or doubtful_calls)


def _make_rounding_test(call: Call) -> str:
    """Return the condition under which a call may have lost digits of a bigint.

    A small result does not rule that out: a difference or a remainder keeps the error of its large operand.
    """
    values = ["$0"]
    if call.name in {"+", "-"}:
        values += [f"${number}" for number in range(1, len(call.operands) + 1)]
    elif call.name != "*":
        values.append("$1")
    return " OR ".join(f"abs({value}::DOUBLE) BETWEEN 2 ^ 53 AND 2 ^ 63" for value in values)


def _find_uses(call: Json, types: ExpressionTypes, wholes: dict[str, float]) -> list[Json]:
    """Return the uses of the parameters in a call, if they are the only reason why its result is a double."""
    uses: list[Json] = []
    for value, name in types.trace([call], DOUBLE, "::.*"):
        if not isinstance(value, Column) and get_text(value, "identifier") in wholes:
            uses.append(value)
            continue
        kinds = [types.find(operand) for operand in types.list_inputs(value)]
        is_whole = name in _KEEPING_WHOLE and _WHOLE_BUT_FOR_DOUBLES.matches(kinds)
        if not is_whole:
            return []
    return uses
