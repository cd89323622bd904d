"""Rejects subscripts, `len` and `IN` on JSON text, which DuckDB would apply to their characters. Pure."""

from typing import Final

from store.errors import InvalidQueryError
from store.model.schema import AttributeType

from ..analysis.functions import Trait, get_row
from ..analysis.lineage import Value, iter_values, list_operands
from ..analysis.types import Kind, TypeFinder
from ..binding.bindings import Binding, Column
from ..syntax.quoting import quote_name
from ..syntax.syntax_tree import Json, fold_name, get_nodes, get_strings
from .draft import Draft

_NUMBER_LISTS: Final = "Use BIGINT[] instead for whole numbers, and DOUBLE[] for fractions."


def check_subscripts(draft: Draft) -> bool:
    """Raise InvalidQueryError if a statement uses JSON text as a list or an object.

    Rejected:
        SELECT labels[1] FROM events
    """
    measures = {
        (table, fold_name(name))
        for table, match in draft.matches.items()
        for name, kind in match.plan.columns.items()
        if kind is AttributeType.JSON
    }
    types = TypeFinder(draft.binding, draft.inputs, json_measures=measures)
    for expression in draft.binding.expressions:
        operand = _find_list_operand(expression, draft.binding)
        if operand is None:
            continue
        if not isinstance(operand, Column) and operand.get("class") == "STAR":
            _check_star(operand, draft.binding, types)
        found = types.find(operand)
        if found.kind is Kind.UNKNOWN:
            _check_selected_by_star(operand, draft.binding, types)
        if found.json_columns:
            raise _make_error(found.json_columns[0], draft)
        # For DuckDB's type JSON, as after `->`, only a plain subscript reads an element.
        if found.is_json and expression.get("type") != "ARRAY_EXTRACT":
            raise _make_value_error()
    return False


def _find_list_operand(expression: Json, binding: Binding) -> Value | None:
    """Return the operand that an expression uses as a list or an object."""
    kind = expression.get("type")
    children = get_nodes(expression, "children")
    if kind in {"ARRAY_EXTRACT", "ARRAY_SLICE"}:
        return children[0]
    if kind in {"COMPARE_IN", "COMPARE_NOT_IN"} and len(children) == 2:  # DuckDB reads `x IN (tags)` as `x = tags`.
        return children[1]
    if Trait.LIST_OR_TEXT in get_row(expression).traits:
        return next(iter(list_operands(expression, binding)), None)
    return None


def _check_star(star: Value, binding: Binding, types: TypeFinder) -> None:
    """Only DuckDB knows which columns COLUMNS() selects, so none of its sources may have JSON."""
    for value in iter_values([star], binding):
        found = types.find(value)
        if found.json_columns or found.is_json:
            raise InvalidQueryError(
                "COLUMNS() may select JSON text, so a subscript, IN or len() would apply to its characters. Name each"
                " column, or write COLUMNS(...)::VARCHAR for their texts."
            )


def _check_selected_by_star(operand: Value, binding: Binding, types: TypeFinder) -> None:
    """Check a name that may be one of the columns which COLUMNS() selects in a subquery."""
    if isinstance(operand, Column) or operand.get("class") != "COLUMN_REF":
        return
    column = binding.resolve(operand)
    origins = [] if column is None else column.list_origins()
    for origin in origins:
        if origin.expression is not None and origin.expression.get("class") == "STAR":  # It has an alias.
            _check_star(origin.expression, binding, types)
    if any(origin.stored or origin.expression for origin in origins):
        return
    name = fold_name(get_strings(operand, "column_names")[-1])
    for query in binding.selects:
        if any(item.get("class") == "STAR" and "expr" in item for item in get_nodes(query.node, "select_list")):
            for source in query.sources:
                if name in source.columns:
                    _check_star(source.columns[name], binding, types)


def _make_error(column: Column, draft: Draft) -> InvalidQueryError:
    if column.stored is None or column.stored.kind is None:  # A measure has no fields of its own.
        return _make_value_error()
    name = column.stored.name
    topic = draft.statement.tables[column.table]
    return InvalidQueryError(
        f"The column {name} of topic {topic!r} is JSON text, so a subscript, IN or len() would apply to its characters."
        f" For a member, write {name}.member, and for an element {quote_name(f'{name}[0]')}. For a list, write"
        f" {quote_name(name)}::JSON::VARCHAR[]. {_NUMBER_LISTS} After IN, a list has no parentheses. For"
        f" the names in an object, write json_keys({quote_name(name)}), and for the text {quote_name(name)}::VARCHAR."
    )


def _make_value_error() -> InvalidQueryError:
    return InvalidQueryError(
        "A value is JSON text, so a subscript, IN or len() would apply to its characters. For a list, write"
        f" CAST((value)::JSON AS VARCHAR[]). {_NUMBER_LISTS} For the names in an object, write"
        " json_keys(value), and for the text (value)::VARCHAR."
    )
