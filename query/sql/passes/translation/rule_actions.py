"""Builders of the actions that several tables of rules share (`rules.py`)."""

from collections.abc import Callable
from typing import Final

from store.errors import InvalidQueryError

from ...syntax.constant_times import get_arguments, get_cast_type, read_text
from ...syntax.expressions import get_function
from ...syntax.quoting import quote_literal
from ...syntax.syntax_tree import Json, get_node
from ..draft import Purpose
from .rules import Call
from .signatures import NULL_TYPE

COMPARISONS: Final = (
    "COMPARE_EQUAL COMPARE_NOTEQUAL COMPARE_LESSTHAN COMPARE_LESSTHANOREQUALTO COMPARE_GREATERTHAN COMPARE_BETWEEN"
    " COMPARE_GREATERTHANOREQUALTO COMPARE_IN COMPARE_NOT_IN COMPARE_DISTINCT_FROM COMPARE_NOT_DISTINCT_FROM"
)
ORDERS: Final = {
    "COMPARE_LESSTHAN": "<", "COMPARE_LESSTHANOREQUALTO": "<=", "COMPARE_GREATERTHAN": ">",
    "COMPARE_GREATERTHANOREQUALTO": ">=",
}  # fmt: skip


def reject(message: str) -> Callable[[Call], None]:
    def fail(_: Call) -> None:
        raise InvalidQueryError(message)

    return fail


def guard(condition: str, message: str, template: str = "$0") -> str:
    """Return a template that fails for the values that meet a condition."""
    return f"CASE WHEN {condition} THEN error({quote_literal(message)}) ELSE {template} END"


def flatten_texts(call: Call, number: int) -> str:
    return f"{flatten_operand(call, number)}::VARCHAR[]"


def flatten_operand(call: Call, number: int) -> str:
    """Return a template for all elements of an operand that is an array with any number of dimensions."""
    elements = f"${number}"
    for _ in range(call.types[number - 1].dimensions - 1):
        elements = f"flatten({elements})"
    return elements


def read_constant(call: Call, number: int) -> str | None:
    """Return the text of an operand. It is empty if that is missing, null or not known yet, and None if it varies."""
    if number > len(call.operands):
        return ""
    return _fold_text(call, call.operands[number - 1])


def _fold_text(call: Call, operand: Json) -> str | None:
    while get_cast_type(operand) in {"TEXT", "VARCHAR"}:
        operand = get_node(operand, "child")
    if get_function(operand) in {"||", "concat"}:
        parts = [_fold_text(call, part) for part in get_arguments(operand)]
        return None if None in parts else "".join(filter(None, parts))
    is_pending = operand["class"] == "PARAMETER" and call.draft.purpose is Purpose.DESCRIBE
    is_null = call.rewriter.types.find(operand) in NULL_TYPE
    return "" if is_pending or is_null else read_text(operand, call.draft.inputs)


def with_constant(number: int, build: Callable[[Call, str], str | None]) -> Callable[[Call], str | None]:
    """Return an action whose template depends on the text of an operand, such as a format."""

    def act(call: Call) -> str | None:
        if (text := read_constant(call, number)) is None:
            raise InvalidQueryError(f"Argument {number} of {call.name}() must be a text literal or a parameter.")
        if (
            (template := build(call, text))
            and call.operands[number - 1 :]
            and not (text and "literal" in call.operands[number - 1])
        ):
            # A parameter must stay in the statement, and may be null.
            return f"CASE WHEN ${number}::VARCHAR IS NOT NULL THEN {template} END"
        return template

    return act
