"""Seeded generator of schema-valid Kafka requests of every version, with both ordinary and extreme values.

It builds our own message classes, and uses kio's classes for the width of each integer and for the nullability of each
field in each version.
"""

import copy
import dataclasses
import types
import typing
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from random import Random
from typing import Any, NamedTuple

from gateway.wire.primitives import Message
from tests.gateway.wire.oracles import Layout, find_our_name

BITS = {
    "int8": 8, "int16": 16, "int32": 32, "int64": 64, "uint16": 17,
    "error_code": 16, "timedelta_i32": 32, "timedelta_i64": 64, "datetime_i64": 64,
}  # fmt: skip
TEXTS = (
    "", " ", ".", "..", "/", "a/../b", "a\\b", "a:b", "*", "?", "#", "null", "None", "-1", "0", "1e9", "a b", "a,b",
    "a=b", "\0", "a\0b", "\x1b[31m", "\r\n", "\x7f", "\u202eabc", "\ufeff", "\ufffd", "\uffff", "é", "e\u0301", "ß",
    "İ", "日本", "\U0001f469\u200d\U0001f467", "\U0001d54f", "'", '"', "`", "%s%n", "{0}", "${a}", "<b>", "(a+)+$", "(",
    "[a", "x" * 249, "x" * 250, "é" * 200, "x" * 4_000, "x" * 32_767,
)  # fmt: skip
LONG_FROM = 1_000
"""Strings of at least this many characters are drawn rarely."""

KnownValues = Mapping[str, Sequence[Any]]
"""Values that are meaningful to the node, by field name."""


class Field(NamedTuple):
    """A request field. `kind` is the Kafka type of the field or of its elements, and empty for a `structure`."""

    name: str
    kind: str
    is_array: bool
    is_nullable: bool
    structure: "Structure | None"


class Structure(NamedTuple):
    """A request or nested struct. `has_tags` says whether it has tagged fields."""

    make: type[Message]
    fields: tuple[Field, ...]
    has_tags: bool


@cache
def structure_of(api: str, version: int) -> Structure:
    """Return the structure of a request. `api` is the name in Kafka's schemas, such as `OffsetFetch`."""
    layout = Layout(api, "request", version)
    return _structure(layout.ours, layout.kio, vars(layout.module))


def _structure(ours: type, theirs: type, names: dict[str, Any]) -> Structure:
    our_hints, their_hints = typing.get_type_hints(ours, names), typing.get_type_hints(theirs)
    fields: list[Field] = []
    for found in dataclasses.fields(theirs):
        name = find_our_name(ours, found.name)
        hint, is_nullable = _without_none(their_hints[found.name])
        is_array = typing.get_origin(hint) is tuple
        if is_array:
            hint = typing.get_args(hint)[0]
        kind, inner = found.metadata.get("kafka_type", ""), None
        if not kind:
            our_hint, _ = _without_none(our_hints[name])
            inner = _structure(typing.get_args(our_hint)[0] if is_array else our_hint, hint, names)
        # Other types are not nullable in Kafka; kio only represents their 0 or -1 as None.
        is_nullable = is_nullable and (is_array or kind in {"", "string", "bytes", "records"})
        fields.append(Field(name, kind, is_array, is_nullable, inner))
    has_tags = any("tag" in found.metadata for found in dataclasses.fields(theirs))
    return Structure(ours, tuple(fields), has_tags)


def _without_none(hint: Any) -> tuple[Any, bool]:
    if typing.get_origin(hint) not in {typing.Union, types.UnionType}:
        return hint, False
    return next(one for one in typing.get_args(hint) if one is not types.NoneType), True


class RandomRequests:
    """Generates requests from one random number generator."""

    def __init__(self, rng: Random, known_values: KnownValues) -> None:
        self._rng = rng
        self._known_values = known_values

    def draw(self, api: str, version: int) -> Message:
        return self._structure(structure_of(api, version))

    def _structure(self, structure: Structure) -> Message:
        return structure.make(**{field.name: self._value(field) for field in structure.fields})

    def _value(self, field: Field) -> Any:
        rng = self._rng
        if field.is_nullable and rng.random() < 0.15:
            return None
        if not field.is_array:
            return self._one(field)
        found = [self._one(field) for _ in range(rng.choice((0, 1, 1, 1, 2, 3)))]
        if found and rng.random() < 0.1:
            found += rng.choices(found, k=rng.randint(1, 3))
        return found

    def _one(self, field: Field) -> Any:
        if field.structure is not None:
            return self._structure(field.structure)
        rng, known = self._rng, self._known_values.get(field.name, ())
        # Some field names are a string in one request and a number in another.
        if known and isinstance(known[0], str) == (field.kind == "string") and rng.random() < 0.7:
            return rng.choice(known)
        return self._odd(field.kind)

    def _odd(self, kind: str) -> Any:
        rng = self._rng
        if kind in BITS:
            greatest = (1 << BITS[kind] - 1) - 1
            least = 0 if kind.startswith("u") else -greatest - 1
            edges = (0, 1, 2, 3, -1, -2, least, least + 1, greatest - 1, greatest, rng.randint(least, greatest))
            return max(least, rng.choice(edges))
        match kind:
            case "string":
                text = rng.choice(TEXTS)
                return text if len(text) < LONG_FROM or rng.random() < 0.1 else "x"
            case "bool":
                return rng.random() < 0.5
            case "uuid":
                return rng.choice((bytes(16), b"\xff" * 16, rng.randbytes(16)))
            case "float64":
                return rng.choice((0.0, -0.0, 1.5, -1.0, 1e308, 5e-324, float("inf"), float("-inf"), float("nan")))
            case _:  # bytes and records
                return memoryview(rng.randbytes(rng.choice((0, 1, 17, 100))))


def lists_in(message: Message) -> Iterator[tuple[Message, str]]:
    """Yield (struct, field name) for the non-empty lists of a message."""
    for name in message.__struct_fields__:
        value = getattr(message, name)
        if isinstance(value, list) and value:
            yield message, name
            for inner in value[:1]:
                if isinstance(inner, Message):
                    yield from lists_in(inner)
        elif isinstance(value, Message):
            yield from lists_in(value)


def inflate_list(owner: Message, name: str, count: int, *, is_same: bool) -> None:
    """Grow a list to `count` elements: copies of its first element, or variants with other names or numbers."""
    first = getattr(owner, name)[0]
    setattr(owner, name, [first] * count if is_same else [_numbered(first, number) for number in range(count)])


def _numbered(element: Any, number: int) -> Any:
    match element:
        case bool() | None:
            return element
        case str():
            return f"{number:x}"
        case int():
            return number % 128
        case bytes():
            return number.to_bytes(16)
        case Message():
            variant = copy.copy(element)
            name = element.__struct_fields__[0]
            setattr(variant, name, _numbered(getattr(element, name), number))
            return variant
        case _:
            return element
