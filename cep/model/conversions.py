"""SQL's implicit conversions, which are inserted into an expression once the types of its attributes are known.

- Times of different units are compared in the finer one. Their sum or difference is in milliseconds.
- Text beside a time, a number or a boolean is parsed as one. Text that cannot be parsed stays text.
- A boolean beside a number is 0 or 1.

Events keep their members as written. An operator that computes with one parses it itself (`readings`).
"""

import operator
from collections.abc import Callable, Mapping, Sequence
from functools import partial, reduce
from typing import Final, cast

from store.decoding.connect_types import parse_decimal
from store.model.timestamps import parse_timestamp

from .events import Attributes, Value
from .expressions import CONSTANT, Expression, to_expression
from .reading_words import CONVERTED, LENIENT, LOGICAL, strip_reading
from .readings import choose_reader, parse_number
from .time_units import NANOSECONDS, get_unit, is_number, is_seconds

_COMPARISONS: Final = frozenset(("==", "!=", "<", "<=", ">", ">="))
_BINARY: Final[Mapping[str, Callable[[Expression, Expression | Value], Expression]]] = {
    "==": Expression.__eq__, "!=": Expression.__ne__, "<": Expression.__lt__, "<=": Expression.__le__,
    ">": Expression.__gt__, ">=": Expression.__ge__, "+": Expression.__add__, "-": Expression.__sub__,
    "*": Expression.__mul__, "/": Expression.__truediv__,
}  # fmt: skip
_OTHERS: Final[Mapping[str, Callable[..., Expression]]] = {
    "&": Expression.__and__, "|": Expression.__or__, "~": Expression.__invert__, "is_null": Expression.is_null,
}  # fmt: skip
_TEXT_TYPES: Final = frozenset(("string", f"string{LENIENT}", f"string{CONVERTED}"))
_BOOLEANS: Final = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
SECONDS_END: Final = 10**10
"""A `timestamp(s)` of this magnitude or more is in milliseconds already, as it is in Avro and Protobuf records."""


def find_parser(kind: str | None) -> Callable[[Value], Value] | None:
    """Return the function that gives a written value this type, if one is needed."""
    if kind is None:
        return None
    parse_time = _find_time_parser(kind)
    if CONVERTED in kind:
        return choose_reader(kind, parse_time)
    if parse_time is not None:
        return parse_time
    if is_number(kind) and " " in kind:
        return partial(_parse_logical, LENIENT in kind) if kind.endswith(LOGICAL) else parse_number
    return _to_boolean if kind == f"boolean{LENIENT}" else None


def _find_time_parser(kind: str) -> Callable[[Value], Value] | None:
    if is_seconds(kind):
        return _to_seconds
    return partial(_to_time, 1, (get_unit(kind) or 1) * 1_000) if kind.startswith("timestamp") else None


class Converter:
    """Inserts conversions into expressions. `invalid_times` collects the constants that should have been times.

    `untyped_pairs` collects the attributes that are compared or subtracted although the type of one is unknown.
    """

    def __init__(self, types: Mapping[str, str]) -> None:
        self._types = types
        self.invalid_times: list[str] = []
        self.untyped_pairs: list[Sequence[Expression]] = []

    def convert(self, given: Expression) -> Expression:
        """Return an expression with the conversions, which is `given` itself if it needs none."""
        if given.name is not None and (parse := find_parser(self._types.get(given.name))) is not None:
            kind = self._types[given.name]
            read = _read_parsed if CONVERTED not in kind or is_number(kind) else _read_converted
            return Expression(f"parse({given.text})", partial(read, given.name, parse))
        name = given.parts[0].name if given.sign == "is_null" else None
        if name is not None and CONVERTED not in self._types.get(name, ""):
            # SQL reads a list or an object as JSON text.
            return Expression(given.text, lambda event: event.get(name) is None)
        parts = [self.convert(one) for one in given.parts]
        kinds = [one.infer_type(self._types) for one in given.parts]
        if given.sign == "is_in":
            return self._convert_membership(given, parts, kinds)
        if given.sign not in _BINARY:
            return given if _are_same(parts, given.parts) else _OTHERS[given.sign](*parts)
        if given.sign in {*_COMPARISONS, "-"} and None in kinds and all(one.name is not None for one in given.parts):
            self.untyped_pairs.append(given.parts)
        left, right = parts = self._align(given.sign, parts, kinds) or given.parts
        if _are_same(parts, given.parts):
            return given
        result = _BINARY[given.sign](left, _to_operand(right))
        units = {get_unit(one) or 1 for one in kinds if is_seconds(one) or get_unit(one)}
        return result / max(units) if given.sign in {"+", "-"} and len(units) > 1 else result

    def _convert_membership(
        self, given: Expression, parts: Sequence[Expression], kinds: Sequence[str | None]
    ) -> Expression:
        pairs = [
            self._align("==", (parts[0], parts[at]), (kinds[0], kinds[at])) or (given.parts[0], given.parts[at])
            for at in range(1, len(parts))
        ]
        if all(_are_same(pair, (given.parts[0], one)) for pair, one in zip(pairs, given.parts[1:], strict=True)):
            return given
        lists: dict[str, tuple[Expression, list[Expression | Value]]] = {}
        for left, right in pairs:
            lists.setdefault(left.text, (left, []))[1].append(_to_operand(right))
        return reduce(Expression.__or__, (left.is_in(values) for left, values in lists.values()))

    def _align(self, sign: str, parts: Sequence[Expression], kinds: Sequence[str | None]) -> Sequence[Expression]:
        """Convert the two operands of an operator to a common type. Return none if they must stay as written."""
        has_text, is_equality = not _TEXT_TYPES.isdisjoint(kinds), sign in {"==", "!="}
        if sign == "+" and any(map(find_parser, kinds)) and (has_text or (None in kinds and any(map(get_unit, kinds)))):
            return ()  # The operands may be texts to concatenate.
        if any(map(is_seconds, kinds)) and (has_text or any(map(get_unit, kinds))) and sign not in {"*", "/"}:
            pairs = zip(parts, kinds, strict=True)
            parts = [_apply(one, "ms", _to_milliseconds) if is_seconds(kind) else one for one, kind in pairs]
            kinds = ["timestamp" if is_seconds(kind) else kind for kind in kinds]
        units = [*map(get_unit, kinds)]
        if any(units) and sign != "*" and (sign != "/" or all(units)):
            if not (has_text or None in kinds or len({*units} - {None}) > 1):
                return parts
            texts = [text for text in map(_to_operand, parts) if isinstance(text, str)]
            if invalid := [repr(text) for text in texts if parse_timestamp(text, 1) is None]:
                self.invalid_times += invalid
                return ()
            finest = max(one or 1 for one in units)
            # Text may have more digits than the time that it is compared with.
            target = NANOSECONDS if has_text and sign in _COMPARISONS else finest
            return [
                _apply(one, f"time{target}", partial(_to_time, target // (unit or finest), target * 1_000))
                for one, unit in zip(parts, units, strict=True)
            ]
        if None in kinds and (parse := find_parser(kinds[0] or kinds[1])) is not None:
            return [_apply(one, "parse", parse) for one in parts]  # The other operand may be written in the same way.
        has_boolean = "boolean" in map(strip_reading, kinds)
        if any(map(is_number, kinds)) and (has_text or (has_boolean and is_equality)):
            return [_apply(one, "number", _to_number) for one in parts]
        if is_equality and f"string{LENIENT}" in kinds and {"string", f"string{CONVERTED}"}.intersection(kinds):
            return [_apply(one, "text", _to_text) for one in parts]
        return [_apply(one, "boolean", _to_boolean) for one in parts] if has_text and has_boolean else parts


def _read_parsed(name: str, parse: Callable[[Value], Value], event: Attributes) -> Value:
    if (value := event.get(name)).__class__ is int:
        return value
    return value if isinstance(value := parse(value), str | int | float) else None


def _read_converted(name: str, parse: Callable[[Value], Value], event: Attributes) -> Value:
    return parse(event.get(name))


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
        if (time := parse_timestamp(value, per_second)) is not None:
            return time
        value = parse_number(value)
    return value * factor if factor != 1 and isinstance(value, int | float) else value


def _to_seconds(value: Value) -> Value:
    if not isinstance(value, str) or (time_ms := parse_timestamp(value, 1_000)) is None:
        return parse_number(value)
    return time_ms / 1_000 if time_ms % 1_000 else time_ms // 1_000


def _to_milliseconds(value: Value) -> Value:
    return round(value * 1_000) if isinstance(value, int | float) and abs(value) < SECONDS_END else value


def _parse_logical(parses_text: bool, value: Value) -> Value:
    return cast("Value", parse_decimal(parse_number(value) if parses_text else value, None))


def _to_number(value: Value) -> Value:
    return int(value) if isinstance(value, bool) else parse_number(value)


def _to_text(value: Value) -> Value:
    return value if value is None or isinstance(value, str) else str(value).lower()


def _to_boolean(value: Value) -> Value:
    return _BOOLEANS.get(value.strip().lower(), value) if isinstance(value, str) else value
