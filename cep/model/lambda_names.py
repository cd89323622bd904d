"""The names that Python 3.11 gave to lambdas, which the plan fingerprints in older commits contain.

Up to Python 3.11, a list, set or dict comprehension was a function, and so a part of the qualified name of a lambda in
it, as in `<listcomp>.<lambda>` (PEP 709). Only the source code still shows that.
"""

import ast
import linecache
import re
from collections.abc import Iterator
from functools import cached_property, lru_cache
from types import CodeType, FunctionType
from typing import Final

_COMPREHENSION_NAMES: Final = {
    ast.ListComp: "<listcomp>",
    ast.SetComp: "<setcomp>",
    ast.DictComp: "<dictcomp>",
    ast.GeneratorExp: "<genexpr>",
}
_INLINED_SCOPE: Final = re.compile(r"<(list|set|dict)comp>\.")


class LambdaSetting:
    """A setting of an operator whose `text` contains the qualified name of a lambda."""

    def __init__(self, text: str, function: FunctionType) -> None:
        self.text = text
        self._function = function

    @cached_property
    def python_311_text(self) -> str:
        """The text under Python 3.11, or the present one if the lambda's source is not available."""
        code = self._function.__code__
        source = "".join(linecache.getlines(code.co_filename, self._function.__globals__))
        for node, name in _list_lambdas(source, code.co_filename):
            if _contains_code(node.body, code) and _INLINED_SCOPE.sub("", name) == code.co_qualname:
                return self.text.replace(code.co_qualname, name)
        return self.text


@lru_cache(maxsize=16)
def _list_lambdas(source: str, file_name: str) -> list[tuple[ast.Lambda, str]]:
    """Return no lambdas if the file has become invalid since its import, or is nested too deeply."""
    try:
        return list(_iter_lambdas(ast.parse(source, file_name), ""))
    except SyntaxError, ValueError, RecursionError:
        return []


def _iter_lambdas(node: ast.AST, prefix: str) -> Iterator[tuple[ast.Lambda, str]]:
    """Yield the lambdas in a node with their qualified names. `prefix` names the scope that contains the node."""
    inner_prefix = prefix
    # Python evaluates these parts outside the scope that the node opens.
    outer_parts: list[ast.AST] = []
    match node:
        case ast.Lambda():
            yield node, f"{prefix}<lambda>"
            inner_prefix = f"{prefix}<lambda>.<locals>."
            outer_parts = [node.args]
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            inner_prefix = f"{prefix}{node.name}.<locals>."
            outer_parts = [node.args, *node.decorator_list]
        case ast.ClassDef():
            inner_prefix = f"{prefix}{node.name}."
            outer_parts = [*node.bases, *node.keywords, *node.decorator_list]
        case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
            inner_prefix = f"{prefix}{_COMPREHENSION_NAMES[type(node)]}."
            outer_parts = [node.generators[0].iter]
        case _:
            pass
    for child in ast.iter_child_nodes(node):
        parts = ast.iter_child_nodes(child) if isinstance(child, ast.comprehension) else [child]
        for part in parts:
            yield from _iter_lambdas(part, prefix if part in outer_parts else inner_prefix)


def _contains_code(body: ast.expr, code: CodeType) -> bool:
    """Return whether the instructions of a code object were compiled from this expression, or from a part of it."""
    first = body.lineno, body.col_offset
    last = body.end_lineno or 0, body.end_col_offset or 0
    # Instructions that have no source, such as the first one, have no columns or an empty range.
    starts = [(line or 0, column or 0) for line, _, column, end_column in code.co_positions() if end_column]
    return bool(starts) and all(first <= start < last for start in starts)
