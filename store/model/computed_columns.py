"""Parser and evaluator for the formulas of computed attributes, such as `(price - 1) * "order qty" / 100`.

A formula consists of numbers, attributes named by their JSON keys, + - * / and parentheses. A key that is not a plain
identifier is written in double quotes. Arithmetic uses doubles, with timestamps as milliseconds. The result is null if
an operand is null or the result is not finite.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..errors import InvalidSchemaError
from .blocks import Column
from .grammar import NUMBER, SUM, Parser, compile_tokens
from .identifiers import QUOTED, unquote_name

CHARACTERS_MAX: Final = 1_000

Doubles = NDArray[np.float64]

_OPERATORS: Final[Mapping[str, Callable[[Doubles, Doubles], Doubles]]] = {
    "+": np.add,
    "-": np.subtract,
    "*": np.multiply,
    "/": np.divide,
}


@dataclass(frozen=True, slots=True)
class Formula:
    """A parsed formula: its original `text`, and its numbers, attribute names and operators in postfix order."""

    text: str
    steps: Sequence["float | AttributeRef | str"]

    @staticmethod
    def parse(text: str) -> "Formula":
        """Parse a formula. Raises InvalidSchemaError if it is malformed, too long or uses no attribute."""
        text = text.strip()
        if len(text) > CHARACTERS_MAX:
            raise InvalidSchemaError(f"The formula has {len(text)} characters, but the limit is {CHARACTERS_MAX}.")
        steps = _FormulaParser(text).parse()
        if not any(isinstance(step, AttributeRef) for step in steps):
            raise InvalidSchemaError(f"Formula {text!r} must use at least one attribute.")
        return Formula(text, tuple(steps))

    @property
    def names(self) -> Sequence[str]:
        return list(dict.fromkeys(step.key for step in self.steps if isinstance(step, AttributeRef)))

    def evaluate(self, parts: Mapping[str, Column]) -> Column:
        """Evaluate the formula for every row. `parts` maps each attribute name in it to a numeric column."""
        columns = [parts[name] for name in self.names]
        is_null = np.zeros(len(columns[0]), np.bool_)
        for column in columns:
            if column.is_null is not None:
                is_null |= column.is_null
        results: list[Doubles] = []
        with np.errstate(all="ignore"):
            for step in self.steps:
                if isinstance(step, AttributeRef):
                    results.append(parts[step.key].values.astype(np.float64))
                elif not isinstance(step, str):
                    results.append(np.full(len(is_null), step))
                elif step == "negative":
                    results.append(-results.pop())
                else:
                    right, left = results.pop(), results.pop()
                    results.append(_OPERATORS[step](left, right))
        (values,) = results
        is_null |= ~np.isfinite(values)
        return Column(np.where(is_null, 0.0, values), is_null if bool(is_null.any()) else None)


@dataclass(frozen=True, slots=True)
class AttributeRef:
    key: str


_Steps = list[float | AttributeRef | str]


class _FormulaParser(Parser[_Steps]):
    """Translates arithmetic into postfix order. Formulas are stored, so further syntax needs a new data format."""

    tokens = compile_tokens(number=NUMBER, name=rf"[^\W\d][\w.]*|{QUOTED}", sign="[-+*/()]")
    depth_max = CHARACTERS_MAX // 2
    lowest_level = SUM
    prefix_signs = ("-",)

    def _parse_operand(self) -> _Steps:
        if self._next.kind not in {"number", "name"}:
            raise self._make_expected_error("a value")
        token = self._advance()
        return [float(token.text) if token.kind == "number" else AttributeRef(unquote_name(token.text))]

    def _build(self, operator: str, *operands: _Steps) -> _Steps:
        return [*(step for operand in operands for step in operand), operator]

    def _make_error(self, cause: str) -> InvalidSchemaError:
        return InvalidSchemaError(f"Formula {self._text!r} has a syntax error: {cause}")
