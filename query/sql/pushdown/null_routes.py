"""Finds the stored columns whose null makes an expression null, and the rows from which it reads them. Pure.

`coalesce(new, old)` falls back to `old` only if a null of `new` reaches it, which an aggregate or another `coalesce`
prevents. It reads one row only if both columns come through the same items of FROM, which a self-join does not.
"""

from typing import Final

from ..binding.bindings import Binding, Column, Source
from ..syntax.expressions import iter_expressions
from ..syntax.syntax_tree import Json
from .null_rows import list_strict_operands

STEPS_MAX: Final = 10_000
"""The number of columns and expressions that are visited for one expression."""

Route = tuple[Source, ...]
"""The items of FROM through which a value passes, outermost first."""


def find_null_routes(binding: Binding, expression: Json) -> dict[Column, set[Route]]:
    """Return the routes of each such column. A column that the expression also uses in another way is omitted."""
    routes: dict[Column, set[Route]] = {}
    other_uses: set[Column] = set()
    pending: list[tuple[Json | Column, Route]] = [(expression, ())]
    for _ in range(STEPS_MAX):
        if not pending:
            return {origin: own for origin, own in routes.items() if origin not in other_uses}
        item, route = pending.pop()
        if isinstance(item, Column):
            route = route if item.source is None else (*route, item.source)
            if item.inputs:
                pending += [(column, route) for column in item.inputs]
            elif item.stored is not None:
                routes.setdefault(item, set()).add(route)
            elif item.expression is not None:
                pending.append((item.expression, route))
            continue

        column = binding.resolve(item) or binding.receivers.get(id(item))
        operands = list_strict_operands(item)
        if column is not None and item["class"] == "COLUMN_REF":
            pending.append((column, route))
        elif operands:
            pending += [(operand, route) for operand in operands]
            for child in iter_expressions([*item.values()], lambda _: True):
                if not any(child is operand for operand in operands):
                    other_uses.update(binding.list_inputs(child))
        else:
            other_uses.update(binding.list_inputs(item))
    return {}
