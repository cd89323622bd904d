"""Finds the overflow of a decimal parameter before a row is sent, while its client can still get doubles instead.

A long result is computed twice on the same snapshots, and discarded the first time (docs/decisions/0138).
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Final, cast

from store.errors import InvalidQueryError
from store.model.fields import AttributeType

from ..analysis.types import ARITHMETIC_OPERATORS, TypeFinder
from ..binding.bindings import Binding
from ..engine.executor import StatementExecutor, read_chunk
from ..syntax.constant_times import StatementInputs, get_arguments
from ..syntax.expressions import get_function, list_alike
from ..syntax.syntax_tree import Json, get_node, get_text, walk
from .results import StartedQuery

CHECKED_ROWS_MAX: Final = 10_000_000
"""The number of rows that a client may have to wait for before it gets the first one."""
_LONG_SCALE_MAX: Final = 19
"""A decimal holds any BIGINT with this many digits after the point."""


class UncheckedDecimalsError(InvalidQueryError):
    """A result is too long to rule out an overflow in advance."""


def may_overflow(tree: Json, binding: Binding, parameters: Mapping[str, object]) -> bool:
    """Return whether a decimal parameter has any use other than beside a double, or in a comparison with a long."""
    scales = {name: max(_iter_scales(value), default=None) for name, value in parameters.items()}
    types = TypeFinder(binding, StatementInputs(None, parameters))
    use_count = safe_count = 0
    for node in walk(tree):
        if scales.get(get_text(node, "identifier")) is not None:
            use_count += 1
        operands = _list_unified_operands(node)
        own_scales = [scales.get(get_text(operand, "identifier")) for operand in operands]
        decimal_scales = [scale for scale in own_scales if scale is not None]
        if not decimal_scales:
            continue
        others = [operand for operand, scale in zip(operands, own_scales, strict=True) if scale is None]
        other_types = {types.find(operand).number_type for operand in others}
        becomes_double = AttributeType.DOUBLE in {types.find(node).number_type, *other_types}
        compares_longs = _is_comparison(node) and other_types <= {AttributeType.LONG}
        if becomes_double or (compares_longs and max(decimal_scales) <= _LONG_SCALE_MAX):
            safe_count += len(decimal_scales)
    return safe_count < use_count


async def discard_rows(executor: StatementExecutor, query: StartedQuery) -> None:
    """Compute the rest of a result. Raises: the statement's errors, and UncheckedDecimalsError."""
    chunk, row_count = query.first, 0
    while not chunk.is_last:
        row_count += sum(map(len, chunk.batches))
        if row_count > CHECKED_ROWS_MAX:
            raise UncheckedDecimalsError(f"A decimal may overflow after the first {CHECKED_ROWS_MAX:,} rows.")
        chunk = await executor.run(lambda _: read_chunk(query.reader))


def _iter_scales(value: object) -> Iterator[int]:
    """Yield the number of digits after the point for each decimal in a parameter."""
    if isinstance(value, Decimal):
        yield len(f"{value:f}".partition(".")[2])
    elif isinstance(value, Mapping):
        yield from _iter_scales([*cast("Mapping[str, object]", value).values()])
    elif isinstance(value, list):
        for element in cast("list[object]", value):
            yield from _iter_scales(element)


def _is_comparison(node: Json) -> bool:
    return get_text(node, "type").startswith("COMPARE_")


def _list_unified_operands(node: Json) -> list[Json]:
    """Return the operands that an expression converts to one type."""
    if node.get("class") == "CAST":
        return [get_node(node, "child")]
    if get_function(node) in ARITHMETIC_OPERATORS:
        return get_arguments(node)
    return list_alike(node) if "class" in node and _is_comparison(node) else []
