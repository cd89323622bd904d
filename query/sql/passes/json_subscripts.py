"""Finds subscripts, `len` and `IN` on JSON columns, which DuckDB applies to the characters of their text. Pure.

An attribute keeps that result, because released programs may rely on it, and gets a warning. For an undeclared field,
it is an error.
"""

from collections.abc import Sequence

from store.errors import InvalidQueryError
from store.inspection.warning_codes import WarningCode
from store.model.schema import AttributeType

from ..analysis.functions import Trait, get_row
from ..analysis.lineage import Value, list_operands
from ..analysis.types import TypeFinder
from ..binding.bindings import Binding
from ..syntax.quoting import quote_name
from ..syntax.syntax_tree import Json, get_nodes
from .draft import Draft, Purpose


def check_subscripts(draft: Draft) -> bool:
    """Warn of each `json` attribute that a statement uses as a list or an object. Raises: InvalidQueryError.

    The example is an error, because `labels` is an undeclared field.

    Rejected:
        SELECT labels[1] FROM events
    """
    if not any(AttributeType.JSON in schema.attributes.values() for schema in draft.schemas.values() if schema):
        return False
    types = TypeFinder(draft.binding, draft.inputs)
    operands = [operand for node in draft.binding.expressions for operand in _find_list_operand(node, draft.binding)]
    origins = [origin for operand in operands for origin in types.find(operand).json_columns]
    columns = {(origin.table, origin.stored): None for origin in origins if origin.stored}
    for table, (name, stored, _) in columns:
        topic = draft.statement.tables[table]
        cause = f"{name} of topic {topic!r} is JSON text, so a subscript, IN or len() applies to its characters"
        message = (
            f"The column {cause}. For a member, write {name}.member, and for an element {quote_name(f'{name}[0]')}. For"
            f" a list, write {quote_name(name)}::JSON::VARCHAR[], and for the text {quote_name(name)}::VARCHAR."
        )
        is_new_view = draft.purpose is Purpose.DEFINE and not draft.is_stored
        is_undeclared = draft.fields is not None and stored in draft.fields.get_fields(table)
        if is_new_view or is_undeclared:
            raise InvalidQueryError(message)
        draft.warn(WarningCode.JSON_AS_TEXT, table, stored, cause, message)
    return False


def _find_list_operand(expression: Json, binding: Binding) -> Sequence[Value]:
    """Return the operand that an expression uses as a list or an object, if it has one."""
    if expression.get("type") in {"ARRAY_EXTRACT", "ARRAY_SLICE"}:
        return get_nodes(expression, "children")[:1]
    if Trait.LIST_OR_TEXT not in get_row(expression).traits:
        return []
    return list_operands(expression, binding)[:1]
