"""Decides whether a reader's JSON Schema accepts every value that a writer's schema accepts.

The comparison is structural and follows the conventions of Confluent's registry: `required` counts only for a
declared property without a default, `format` is an annotation, and the branches of a `oneOf` are assumed not to
overlap. Where the structure does not show that a change is safe, as with a changed `pattern`, the change is rejected.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from fractions import Fraction
from itertools import islice
from typing import Any, Final, NamedTuple, cast

from .comparison import Comparison
from .documents import write_json
from .json_shapes import ANYTHING, NOTHING, Shape, ShapeKind
from .model import RejectedSchemaError

REASONS_MAX: Final = 20
NAME_DEPTH_MAX: Final = 3
LOWER_BOUNDS: Final = {"minLength": 0, "minItems": 0, "minProperties": 0, "minContains": None}
"""Each lower bound, with the value that restricts nothing."""
UPPER_BOUNDS: Final = ("maxLength", "maxItems", "maxProperties", "maxContains")


class _Reason(NamedTuple):
    """`path` leads from the compared pair to the value that `text` describes."""

    text: str
    path: str = ""
    is_other_type: bool = False


class _JsonComparison:
    def __init__(self, comparison: Comparison) -> None:
        self._reader, self._writer, self._is_lenient = comparison
        self._rejected: dict[tuple[Shape, Shape], list[_Reason]] = {}
        self._accepted: dict[tuple[Shape, Shape], None] = {}

    def compare(self, reader: Shape, writer: Shape) -> list[_Reason]:
        """Compare two shapes. In a recursive schema, a pair counts as accepted while it is being compared.

        If the pair is then rejected, everything that was accepted under that assumption is forgotten.
        """
        pair = reader, writer = reader.unwrap(), writer.unwrap()
        if reader is ANYTHING or writer is NOTHING or pair in self._accepted:
            return []
        if pair not in self._rejected:
            accepted_count = len(self._accepted)
            self._accepted[pair] = None
            if not (reasons := list(islice(self._compare_shapes(reader, writer), REASONS_MAX))):
                return []
            while len(self._accepted) > accepted_count:
                self._accepted.popitem()
            self._rejected[pair] = list(dict.fromkeys(reasons))
        return self._rejected[pair]

    def _compare_at(self, step: str, reader: Shape, writer: Shape) -> Iterator[_Reason]:
        return (_Reason(reason.text, step + reason.path) for reason in self.compare(reader, writer))

    def _compare_shapes(self, reader: Shape, writer: Shape) -> Iterable[_Reason]:
        if writer.kind is ShapeKind.ANY_OF and reader.kind is ShapeKind.ONE_OF:
            return [_Reason(f"may match several alternatives in {self._writer}, but {self._reader} has a oneOf")]
        if writer.is_union:
            reasons = [reason for part in writer.parts for reason in self.compare(reader, part)]
            return [self._describe_types(reader, writer) if one.is_other_type else one for one in reasons]
        if reader.kind is ShapeKind.ALL_OF:
            return (reason for part in reader.parts for reason in self.compare(part, writer))
        if not reader.is_union and writer.kind is not ShapeKind.ALL_OF:
            return self._compare_constraints(reader, writer)
        pairs = [(part, writer) for part in reader.parts] if reader.is_union else []
        pairs += [(reader, part) for part in writer.parts] if writer.kind is ShapeKind.ALL_OF else []
        failures: list[list[_Reason]] = []
        for pair in pairs:
            if not (reasons := self.compare(*pair)):
                return []
            failures.append(reasons)
        close = [reasons for reasons in failures if not any(reason.is_other_type for reason in reasons)]
        return min(close, key=len, default=[self._describe_types(reader, writer)])

    def _compare_constraints(self, reader: Shape, writer: Shape) -> Iterator[_Reason]:
        if reader.kind is not writer.kind and (reader.kind, writer.kind) != (ShapeKind.NUMBER, ShapeKind.INTEGER):
            if not (reader.is_connect_bytes and writer.is_connect_bytes):
                yield self._describe_types(reader, writer)
            return
        yield from self._compare_keywords(reader.keywords, writer.keywords)
        match reader.kind:
            case ShapeKind.OBJECT:
                yield from self._compare_properties(reader, writer)
                yield from self._compare_other_properties(reader, writer)
                yield from self._compare_dependencies(reader, writer)
            case ShapeKind.ARRAY:
                yield from self._compare_items(reader, writer)
            case ShapeKind.VALUES:
                known = set(map(_identify_value, reader.keywords["enum"]))
                if lost := [value for value in writer.keywords["enum"] if _identify_value(value) not in known]:
                    values = ", ".join(map(write_json, lost))
                    yield _Reason(f"may be {values} in {self._writer} but not in {self._reader}")
            case ShapeKind.NOT if self.compare(writer.parts[0], reader.parts[0]):
                yield _Reason(f"has a 'not' that excludes more in {self._reader} than in {self._writer}")
            case ShapeKind.CONDITION:
                if self.compare(reader.parts[0], writer.parts[0]) or self.compare(writer.parts[0], reader.parts[0]):
                    yield _Reason("has a changed 'if', whose effect cannot be decided")
                for branches in zip(reader.parts[1:], writer.parts[1:], strict=True):
                    yield from self._compare_at("", *branches)
            case _:
                pass

    def _compare_keywords(self, read: dict[str, Any], written: dict[str, Any]) -> Iterator[_Reason]:
        for key, limit in read.items():
            if not _is_implied(key, limit, written):
                was = f"{key} {write_json(written[key])}" if key in written else f"no {key}"
                yield _Reason(f"has {was} in {self._writer} but {key} {write_json(limit)} in {self._reader}")

    def _compare_properties(self, reader: Shape, writer: Shape) -> Iterator[_Reason]:
        read, written = reader.keywords.get("properties", {}), writer.keywords.get("properties", {})
        for name in {**read, **written}:
            step = f".{name}"
            if name in read and name in written:
                yield from self._compare_at(step, read[name], written[name])
            elif self._is_lenient:
                continue
            elif name in read and (other := _find_undeclared(writer, name)) is not ANYTHING:
                yield from self._compare_at(step, read[name], other)
            elif name in read:
                if self.compare(read[name], ANYTHING):
                    yield _Reason(
                        f"is declared only in {self._reader}, and the open content model of {self._writer} allows any"
                        ' value for it. Use "additionalProperties": false from the first version on, or the LENIENT'
                        " compatibility policy",
                        step,
                    )
            elif (other := _find_undeclared(reader, name)) is not NOTHING:
                yield from self._compare_at(step, other, written[name])
            elif written[name] is not NOTHING:
                yield _Reason(f"is missing from {self._reader}, whose closed content model forbids it", step)
        was_required = set(writer.keywords.get("required", ()))
        for name in reader.keywords.get("required", ()):
            if name in read and name not in was_required and not read[name].has_default:
                yield _Reason(f"is required without a default in {self._reader}, but not in {self._writer}", f".{name}")

    def _compare_other_properties(self, reader: Shape, writer: Shape) -> Iterator[_Reason]:
        read_rest, written_rest = _find_rest(reader, "Properties"), _find_rest(writer, "Properties")
        if not (self._is_lenient and (read_rest is NOTHING or written_rest is ANYTHING)):
            if read_rest is NOTHING and written_rest is not NOTHING:
                yield _Reason(f"allows additional properties in {self._writer} but not in {self._reader}")
            else:
                yield from self._compare_at(".*", read_rest, written_rest)
        read, written = (shape.keywords.get("patternProperties", {}) for shape in (reader, writer))
        for pattern in {**read, **written}:
            if not self._is_lenient or (pattern in read and pattern in written):
                shapes = read.get(pattern, read_rest), written.get(pattern, written_rest)
                yield from self._compare_at(f"./{pattern}/", *shapes)
        if "propertyNames" in reader.keywords:
            names = writer.keywords.get("propertyNames", Shape(ShapeKind.STRING))
            yield from self._compare_at(" (property names)", reader.keywords["propertyNames"], names)

    def _compare_dependencies(self, reader: Shape, writer: Shape) -> Iterator[_Reason]:
        for name, needed in reader.keywords.get("dependentRequired", {}).items():
            if added := set(needed) - set(writer.keywords.get("dependentRequired", {}).get(name, ())):
                yield _Reason(f"requires {', '.join(sorted(added))} only in {self._reader}", f".{name}")
        for name, shape in reader.keywords.get("dependentSchemas", {}).items():
            if (written := writer.keywords.get("dependentSchemas", {}).get(name)) is None:
                yield _Reason(f"has a dependent schema only in {self._reader}", f".{name}")
            else:
                yield from self._compare_at("", shape, written)

    def _compare_items(self, reader: Shape, writer: Shape) -> Iterator[_Reason]:
        read, written = (shape.keywords.get("prefixItems", []) for shape in (reader, writer))
        read_rest, written_rest = _find_rest(reader, "Items"), _find_rest(writer, "Items")
        for index in range(max(len(read), len(written))):
            yield from self._compare_at(
                f"[{index}]",
                read[index] if index < len(read) else read_rest,
                written[index] if index < len(written) else written_rest,
            )
        yield from self._compare_at("[]", read_rest, written_rest)
        if "contains" in reader.keywords:
            if "contains" in writer.keywords:
                yield from self._compare_at(" (contains)", reader.keywords["contains"], writer.keywords["contains"])
            else:
                yield _Reason(f"has 'contains' only in {self._reader}")

    def _describe_types(self, reader: Shape, writer: Shape) -> _Reason:
        text = f"is {_name_shape(writer)} in {self._writer} but {_name_shape(reader)} in {self._reader}"
        return _Reason(text, is_other_type=True)


def list_incompatibilities(reader: Shape, writer: Shape, comparison: Comparison) -> Iterator[str]:
    """List the reasons why `reader` may reject a value that `writer` accepts. Raises: RejectedSchemaError."""
    for text, path, _ in _JsonComparison(comparison).compare(reader, writer):
        yield f"property '{path.removeprefix('.')}' {text}" if path else f"the top-level value {text}"


def _is_implied(key: str, limit: Any, written: dict[str, Any]) -> bool:  # noqa: ANN401 - a JSON value
    """Return whether the writer's keywords imply one keyword of the reader. Those with subschemas always pass."""
    other = written.get(key)
    match key:
        case "minimum" | "exclusiveMinimum" | "maximum" | "exclusiveMaximum":
            sign, bound = (1, "Minimum") if key.endswith("inimum") else (-1, "Maximum")
            inclusive, exclusive = written.get(bound.lower()), written.get(f"exclusive{bound}")
            return (exclusive is not None and sign * exclusive >= sign * limit) or (
                inclusive is not None and (sign * inclusive > sign * limit or inclusive == limit == other)
            )
        case "multipleOf":
            return other is not None and Fraction(str(other)) % Fraction(str(limit)) == 0
        case "pattern" | "uniqueItems":
            return not limit or other == limit
        case _ if key in LOWER_BOUNDS:
            return limit == LOWER_BOUNDS[key] or (other is not None and other >= limit)
        case _ if key in UPPER_BOUNDS:
            return other is not None and other <= limit
        case _:
            return True


def _find_rest(shape: Shape, suffix: str) -> Shape:
    """Return the shape of the "Properties" or "Items" that are not declared one by one."""
    own = shape.keywords.get("items" if suffix == "Items" else "additionalProperties")
    return (own or shape.keywords.get(f"unevaluated{suffix}", ANYTHING)).unwrap()


def _find_undeclared(shape: Shape, name: str) -> Shape:
    """Return the shape of a property that an object does not declare. Raises: RejectedSchemaError."""
    matching: list[Shape] = []
    for pattern, inner in shape.keywords.get("patternProperties", {}).items():
        try:
            if re.search(pattern, name):
                matching.append(inner)
        except re.error as error:
            raise RejectedSchemaError(f"Cannot match the property {name!r} against {pattern!r}: {error}.") from None
    return Shape(ShapeKind.ALL_OF, matching).unwrap() if matching else _find_rest(shape, "Properties")


def _identify_value(value: object) -> object:
    """Return a key under which equal JSON values are equal: 1 and 1.0 are, and 1 and true are not."""
    if isinstance(value, dict):
        return frozenset((key, _identify_value(item)) for key, item in cast("dict[str, object]", value).items())
    if isinstance(value, list):
        return "array", *map(_identify_value, cast("list[object]", value))
    return isinstance(value, bool), value


def _name_shape(shape: Shape, depth: int = 0) -> str:
    shape = shape.unwrap()
    if shape is ANYTHING or shape is NOTHING:
        return "any value" if shape is ANYTHING else "forbidden"
    if depth < NAME_DEPTH_MAX and (shape.is_union or shape.kind is ShapeKind.ALL_OF):
        names = dict.fromkeys(_name_shape(part, depth + 1) for part in shape.parts)
        return (" or " if shape.is_union else " ").join(names)
    return {ShapeKind.NOT: "a 'not'", ShapeKind.CONDITION: "an 'if'"}.get(shape.kind, shape.kind)
