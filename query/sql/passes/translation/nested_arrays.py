"""The rules for arrays of several dimensions. In DuckDB they are lists of lists, whose elements are the inner lists."""

from typing import Final

from ...syntax.syntax_tree import Json, get_nodes
from .rule_actions import ORDERS, flatten_operand, reject
from .rules import Call, Rule
from .signatures import ANY, ARRAYS, TypeSet, takes, takes_pair

_NESTED: Final = TypeSet(lambda kind: kind.dimensions > 1 and kind.name.endswith("[]"))
_SUBSCRIPTS: Final = ("ARRAY_EXTRACT", "ARRAY_SLICE")


def _find_next_subscript(call: Call) -> Json | None:
    subscripts = (node for node in call.draft.binding.expressions if node["type"] in _SUBSCRIPTS)
    return next((node for node in subscripts if get_nodes(node, "children")[0] is call.node), None)


def _extract(call: Call) -> str | None:
    """Follow a subscript for each dimension. With fewer, PostgreSQL returns null, and DuckDB an inner list."""
    following = _find_next_subscript(call)
    if following is not None:
        return "($1)[greatest($2, 0)]" if following["type"] == "ARRAY_EXTRACT" else None
    # Without a cast, the statement may be written for DuckDB, and null would hide that.
    is_cast = call.rewriter.types.get_call_name(call.operands[0]) == "::LIST"
    return f"CASE WHEN $2 IS NULL THEN ({flatten_operand(call, 1)})[$2] END" if is_cast else None


def _slice(call: Call) -> str | None:
    """Slice the first dimension. A further subscript would apply to the second in PostgreSQL, but not in DuckDB."""
    return None if _find_next_subscript(call) else slice_array(call)


def slice_array(call: Call) -> str:
    bounds = [f"${at} * (${at} > 0)::INT" if call.types[at - 1] not in ARRAYS else "" for at in (2, 3)]
    return f"($1)[{' : '.join(bounds)}]"


def _join_elements(call: Call) -> str:
    others = [f"${number}" for number in range(2, len(call.operands) + 1)]
    return f"again(array_to_string({', '.join([flatten_operand(call, 1), *others])}))"


def _compare_elements(call: Call) -> str:
    return f"again({flatten_operand(call, 1)} {call.name} {flatten_operand(call, 2)})"


def _count_extra_dimensions(call: Call) -> int:
    return call.types[0].dimensions - call.types[1].dimensions


def _compare_shapes(call: Call) -> str | None:
    """Let arrays with different numbers of dimensions be equal only if both are empty."""
    if not _count_extra_dimensions(call):
        return None
    operator = "=" if call.name == "COMPARE_EQUAL" else "<>"
    return f"len({flatten_operand(call, 1)}) + len({flatten_operand(call, 2)}) {operator} 0"


def _order_arrays(call: Call) -> str:
    """Order arrays by their elements, whichever subarrays hold them, and only then by their shapes."""
    operator = ORDERS[call.name]
    left, right = (flatten_operand(call, number) for number in (1, 2))
    left_shape, right_shape = (_spell_shape(call, number) for number in (1, 2))
    shapes = f"{left_shape} {operator} {right_shape}"
    if not _count_extra_dimensions(call):
        # DuckDB's lists can be ragged, and then differ although their first sublists have the same sizes.
        shapes = f"if({left_shape} = {right_shape} AND len({left}) > 0, $1 {operator} $2, {shapes})"
    return f"CASE WHEN {left} <> {right} THEN {left} {operator} {right} WHEN {left} = {right} THEN {shapes} END"


def _spell_shape(call: Call, number: int) -> str:
    """Return a template for a list of an operand's number of dimensions and their sizes. It is empty if that is."""
    dimensions = call.types[number - 1].dimensions
    sizes = [f"len((${number}){'[1]' * depth})" for depth in range(dimensions)]
    return f"if(len({flatten_operand(call, number)}) = 0, [], [{dimensions}, {', '.join(sizes)}])"


def _append_subarray(call: Call) -> str | None:
    inner = "CASE WHEN len({0}) > 0 THEN [{0}] WHEN {0} IS NOT NULL THEN [] END".format
    templates = {1: f"again($1 || {inner('$2')})", -1: f"again({inner('$1')} || $2)"}
    return templates.get(_count_extra_dimensions(call))


_WITH_NESTED: Final = takes_pair(_NESTED, ARRAYS)
RULES: Final = (
    Rule("ARRAY_EXTRACT", takes(_NESTED, ANY), _extract),
    Rule("ARRAY_SLICE", takes(_NESTED, ANY, ANY), _slice),
    Rule(
        "ARRAY_EXTRACT ARRAY_SLICE",
        takes(_NESTED, ANY, rest=ANY),
        reject("This subscript of an array of arrays is not supported. Use list_extract(), list_slice() or flatten()."),
    ),
    Rule("unnest cardinality", takes(_NESTED), lambda call: f"again({call.name}(flatten($1)))"),
    Rule("array_to_string", takes(_NESTED, ANY, rest=ANY), _join_elements),
    Rule("@> <@ &&", _WITH_NESTED, _compare_elements),
    Rule("COMPARE_EQUAL COMPARE_NOTEQUAL", _WITH_NESTED, _compare_shapes),
    Rule(" ".join(ORDERS), _WITH_NESTED, _order_arrays),
    Rule("COMPARE_BETWEEN", takes(_NESTED, ARRAYS, ARRAYS), "again($1 >= $2) AND again($1 <= $3)"),
    Rule("|| array_cat", _WITH_NESTED, _append_subarray),
)
