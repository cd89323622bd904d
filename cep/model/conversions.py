"""SQL's implicit conversions, which are inserted into an expression once the types of its attributes are known.

- Times of different units are compared in the finer one. Their sum or difference is in milliseconds.
- Text beside a time, a number or a boolean is parsed as one. Text that cannot be parsed stays text.
- A boolean beside a number is 0 or 1.
"""

import operator
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial, reduce
from typing import Final

from store.model.timestamps import parse_timestamp

from .events import Value
from .expressions import CONSTANT, Expression, to_expression
from .time_units import NANOSECONDS, get_unit

_COMPARISONS: Final = frozenset(("==", "!=", "<", "<=", ">", ">="))
_BINARY: Final[Mapping[str, Callable[[Expression, Expression | Value], Expression]]] = {
    "==": Expression.__eq__, "!=": Expression.__ne__, "<": Expression.__lt__, "<=": Expression.__le__,
    ">": Expression.__gt__, ">=": Expression.__ge__, "+": Expression.__add__, "-": Expression.__sub__,
    "*": Expression.__mul__, "/": Expression.__truediv__,
}  # fmt: skip
_OTHERS: Final[Mapping[str, Callable[..., Expression]]] = {
    "&": Expression.__and__, "|": Expression.__or__, "~": Expression.__invert__, "is_null": Expression.is_null,
}  # fmt: skip
_TEXT_TYPES: Final = frozenset(("string", "string lenient"))
_BOOLEANS: Final = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}


class Converter:
    """Inserts conversions into expressions. `invalid_times` collects the constants that should have been times.

    `untyped_pairs` collects the attributes that are compared or subtracted although the type of one is unknown.
    With `has_text_times`, any time may still be the text with which it was written.
    """

    def __init__(self, types: Mapping[str, str], *, has_text_times: bool = False) -> None:
        self._types = types
        self._has_text_times = has_text_times
        self.invalid_times: list[str] = []
        self.untyped_pairs: list[Sequence[Expression]] = []

    def convert(self, given: Expression) -> Expression:
        """Return an expression with the conversions, which is `given` itself if it needs none."""
        if given.sign == "is_null" and (name := given.parts[0].name) is not None:
            # SQL reads a list or an object as JSON text.
            return Expression(given.text, lambda event: event.get(name) is None)
        parts = [self.convert(one) for one in given.parts]
        kinds = [one.infer_type(self._types) for one in given.parts]
        if given.sign == "is_in":
            return self._convert_membership(given, parts, kinds)
        if given.sign not in _BINARY:
            return given if _are_same(parts, given.parts) else _OTHERS[given.sign](*parts)
        if given.sign in {*_COMPARISONS, "-"} and None in kinds and all(one.name is not None for one in parts):
            self.untyped_pairs.append(parts)
        left, right = parts = self._align(given.sign, parts, kinds)
        if _are_same(parts, given.parts):
            return given
        result = _BINARY[given.sign](left, _to_operand(right))
        units = {unit for unit in map(get_unit, kinds) if unit is not None}
        return result / max(units) if given.sign in {"+", "-"} and len(units) > 1 else result

    def _convert_membership(
        self, given: Expression, parts: Sequence[Expression], kinds: Sequence[str | None]
    ) -> Expression:
        pairs = [self._align("==", (parts[0], parts[at]), (kinds[0], kinds[at])) for at in range(1, len(parts))]
        if all(_are_same(pair, (given.parts[0], one)) for pair, one in zip(pairs, given.parts[1:], strict=True)):
            return given
        lists: dict[str, tuple[Expression, list[Expression | Value]]] = {}
        for left, right in pairs:
            lists.setdefault(left.text, (left, []))[1].append(_to_operand(right))
        return reduce(Expression.__or__, (left.is_in(values) for left, values in lists.values()))

    def _align(self, sign: str, parts: Sequence[Expression], kinds: Sequence[str | None]) -> Sequence[Expression]:
        """Convert the two operands of an operator to a common type."""
        units, has_text = [*map(get_unit, kinds)], not _TEXT_TYPES.isdisjoint(kinds)
        if any(units) and sign != "*" and (sign != "/" or all(units)):
            finest = max(one or 1 for one in units)
            if not (has_text or self._has_text_times or None in kinds or len({*units} - {None}) > 1):
                return parts
            self.invalid_times += [
                one.text
                for one in parts
                if isinstance(text := _to_operand(one), str) and parse_timestamp(text, 1) is None
            ]
            # Text may have more digits than the time that it is compared with.
            target = NANOSECONDS if has_text and sign in _COMPARISONS else finest
            return [
                _apply(one, f"time{target}", partial(_to_time, target // (unit or finest), target * 1_000))
                for one, unit in zip(parts, units, strict=True)
            ]
        has_number = not {"long", "double"}.isdisjoint(kinds)
        if has_number and (has_text or ("boolean" in kinds and sign in {"==", "!="})):
            return [_apply(one, "number", _to_number) for one in parts]
        return [_apply(one, "boolean", _to_boolean) for one in parts] if has_text and "boolean" in kinds else parts


def _are_same(parts: Sequence[Expression], others: Sequence[Expression]) -> bool:
    return all(map(operator.is_, parts, others))


def _to_operand(part: Expression) -> Expression | Value:
    """Return a constant's value, with which comparisons and `is_in` are faster, or else the expression."""
    return part.compute({}) if part.sign == CONSTANT else part


def _apply(part: Expression, label: str, convert: Callable[[Value], Value]) -> Expression:
    compute = part.compute
    if part.sign == CONSTANT:
        return to_expression(convert(compute({})))
    return Expression(f"{label}({part.text})", lambda event: convert(compute(event)))


def _to_time(factor: int, per_second: int, value: Value) -> Value:
    if isinstance(value, str):
        return value if (time := parse_timestamp(value, per_second)) is None else time
    return None if value is None else value * factor


def _to_number(value: Value) -> Value:
    if isinstance(value, str):
        for parse in (int, float):
            with suppress(ValueError):
                return parse(value)
    return int(value) if isinstance(value, bool) else value


def _to_boolean(value: Value) -> Value:
    return _BOOLEANS.get(value.lower(), value) if isinstance(value, str) else value
