"""A JSON Schema as a graph of shapes, with references resolved and the differences between drafts removed."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final


class ShapeKind(StrEnum):
    NULL = "null"
    BOOLEAN = "boolean"
    INTEGER = "integer"
    NUMBER = "number"
    STRING = "string"
    ARRAY = "array"
    OBJECT = "object"
    VALUES = "enum"
    ALL_OF = "allOf"
    ANY_OF = "anyOf"
    ONE_OF = "oneOf"
    NOT = "not"
    CONDITION = "if"


@dataclass(eq=False, slots=True)
class Shape:
    """One constraint on a value. A type has `keywords`, in which subschemas are shapes, and a combinator has `parts`.

    A subschema is the ALL_OF of its constraints. Shapes may form cycles, and are compared by identity.
    """

    kind: ShapeKind
    parts: list[Shape] = field(default_factory=list["Shape"])
    keywords: dict[str, Any] = field(default_factory=dict[str, Any])
    has_default: bool = False
    is_connect_bytes: bool = False
    """Kafka Connect marks decimals this way, and has written them both as strings and as numbers."""

    @property
    def is_union(self) -> bool:
        return self.kind in {ShapeKind.ANY_OF, ShapeKind.ONE_OF}

    def unwrap(self) -> Shape:
        """Skip combinators with only one part."""
        shape, seen = self, set[Shape]()
        while (shape.is_union or shape.kind is ShapeKind.ALL_OF) and len(shape.parts) == 1 and shape not in seen:
            seen.add(shape)
            shape = shape.parts[0]
        return ANYTHING if shape.kind is ShapeKind.ALL_OF and not shape.parts else shape


ANYTHING: Final = Shape(ShapeKind.ALL_OF)
NOTHING: Final = Shape(ShapeKind.ANY_OF)

_NUMBER_KEYWORDS: Final = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf")
TYPE_KEYWORDS: Final[dict[str, tuple[str, ...]]] = {
    "null": (),
    "boolean": (),
    "integer": _NUMBER_KEYWORDS,
    "number": _NUMBER_KEYWORDS,
    "string": ("minLength", "maxLength", "pattern"),
    "array": (
        *("items", "prefixItems", "additionalItems", "unevaluatedItems", "minItems", "maxItems", "uniqueItems"),
        *("contains", "minContains", "maxContains"),
    ),
    "object": (
        *("properties", "patternProperties", "additionalProperties", "unevaluatedProperties", "required"),
        *("propertyNames", "minProperties", "maxProperties", "dependencies", "dependentRequired", "dependentSchemas"),
    ),
}
