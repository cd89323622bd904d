"""Rejects the calls in MATCH_RECOGNIZE to which the dialect `postgresql` gives another meaning. Does no I/O.

The evaluator of patterns has only DuckDB's meaning. Each remedy means the same in both dialects.
"""

from collections.abc import Sequence

from store.errors import InvalidQueryError
from store.model.schema import AttributeType

from .syntax_tree import Constant, ExpressionTree, describe_operand


def check_postgres_call(name: str, arguments: Sequence[ExpressionTree]) -> None:
    """Check a function or an operator. A cast to text has the name `text`. Raises: InvalidQueryError."""
    kinds = [argument.kind for argument in arguments]
    has_double = AttributeType.DOUBLE in kinds
    if name == "/" and not has_double and None not in kinds:
        raise _make_error(
            f"the division of {describe_operand(arguments[0])} by {describe_operand(arguments[1])}",
            "Write CAST(a AS DOUBLE PRECISION) / b to keep the fraction, and trunc() of that to drop it.",
        )
    if name == "round" and kinds == [AttributeType.DOUBLE]:
        raise _make_error("round() of a double", "Write round(value, 0), which rounds a half away from zero.")
    if name in {"text", "concat", "||"} and has_double:
        raise _make_error("the text of a double", "Return the number as a measure, and convert it afterwards.")
    if name == "concat" and AttributeType.BOOLEAN in kinds:
        raise _make_error("concat() of a boolean", "Write CAST(value AS VARCHAR).")
    if name == "substring" and not all(map(_is_positive, arguments[1:])):
        raise _make_error(
            "substring() without positive literals as its position and length",
            "Return the text as a measure, and cut it afterwards.",
        )


def _is_positive(tree: ExpressionTree) -> bool:
    return isinstance(tree, Constant) and isinstance(tree.value, int) and tree.value > 0


def _make_error(subject: str, remedy: str) -> InvalidQueryError:
    return InvalidQueryError(f"MATCH_RECOGNIZE cannot compute {subject} as the dialect postgresql does. {remedy}")
