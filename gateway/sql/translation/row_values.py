"""The rules for rows as values. DuckDB takes a row for a struct, which is never null and whose nulls are equal."""

from typing import Final

from store.errors import InvalidQueryError

from ..bindings import Source
from ..constant_times import get_arguments
from ..expressions import get_function, make_reference
from ..syntax_tree import Json, fold_name, get_bare_name, get_node
from .rules import Call, Rule

NO_TEXT: Final = "A row cannot be returned or converted to text. Select its columns, or use to_json()."
_ORDERS: Final = {
    "COMPARE_LESSTHAN": "<", "COMPARE_LESSTHANOREQUALTO": "<=", "COMPARE_GREATERTHAN": ">",
    "COMPARE_GREATERTHANOREQUALTO": ">=",
}  # fmt: skip


def _find_source(call: Call, node: Json) -> Source | None:
    name = get_bare_name(get_node(node, "else_expr") or node)  # `_omit_missing_row` leaves the name there.
    rows = call.draft.binding.whole_rows
    return next((source for one, source in rows if one is node and name == fold_name(source.alias)), None)


def _list_members(call: Call, node: Json) -> list[Json]:
    if (source := _find_source(call, node)) is not None:
        return [make_reference(one.name, source.alias) for one in source.columns.values()]
    return get_arguments(node) if get_function(node) == "row" else []


def _omit_missing_row(call: Call) -> Json | None:
    """Make a row null if an outer join has not found it. Only a topic has a column that tells this for certain."""
    source = _find_source(call, call.node)
    if source is None or not any(
        source in {"LEFT": right, "RIGHT": left, "FULL": [*left, *right]}.get(str(join.get("join_type")), ())
        for join, left, right, _, _ in source.reader.joins
    ):
        return None
    if "_offset" not in source.columns:
        raise InvalidQueryError(f"The outer join's row {source.alias!r} cannot be a value. Use one of its columns.")
    return call.fill("CASE WHEN $1 IS NULL THEN NULL ELSE $0 END", make_reference("_offset", source.alias))


def _test_members(call: Call) -> Json | None:
    members, test = _list_members(call, call.operands[0]), call.name.removeprefix("OPERATOR").replace("_", " ")
    return call.fill(" AND ".join(f"${at + 1}{test}" for at in range(len(members))), *members) if members else None


def _compare(call: Call) -> Json | None:
    rows = [get_arguments(one) if get_function(one) == "row" else [] for one in call.operands]
    if not (size := len(rows[0])) or any(len(one) != size for one in rows):
        return None
    if order := _ORDERS.get(call.name):
        steps = (
            f"WHEN (${at} = ${size + at}) IS NOT TRUE THEN ${at} {order} ${size + at}" for at in range(1, size + 1)
        )
        template = f"CASE {' '.join(steps)} ELSE {'=' in order} END"
    else:
        matches = (
            " AND ".join(f"${at} = ${row * size + at}" for at in range(1, size + 1)) for row in range(1, len(rows))
        )
        template = f"{'NOT' * ('NOT' in call.name)} ({' OR '.join(matches)})"
    return call.fill(template, *(one for row in rows for one in row))


def _reject_text(call: Call) -> None:
    if _list_members(call, call.operands[0]):
        raise InvalidQueryError(NO_TEXT)


RULES: Final = (
    Rule("COLUMN_REF", None, _omit_missing_row),
    Rule("OPERATOR_IS_NULL OPERATOR_IS_NOT_NULL", 1, _test_members),
    Rule(f"COMPARE_EQUAL COMPARE_NOTEQUAL COMPARE_IN COMPARE_NOT_IN {' '.join(_ORDERS)}", None, _compare),
    Rule("::VARCHAR", 1, _reject_text),
)
