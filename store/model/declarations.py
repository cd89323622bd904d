"""Parser for attribute declarations, and the expansion of dotted attribute names to paths.

    TYPE [from PATH] [logical] [of RECORD ...] [as COLUMN]
    double = FORMULA [as COLUMN]

`store.model.bindings` has the syntax after `of`.
The column name extends to the end of the declaration, so it may contain the words `from` and `logical`.

The word `lenient` may precede `logical`, and has no effect on values. It stays in the text of a declaration, because
the digests of stored field ids (`store.model.field_ids`) include it.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from ..errors import InvalidSchemaError
from .bindings import PATH_PATTERN, Binding
from .computed_columns import Formula
from .field_paths import FieldPath, RecordPart
from .fields import SUB_MILLISECOND_TIMESTAMPS, AttributeType, Field, TimeUnit

AS: Final = " as "
SYNTAX: Final = "TYPE [from PATH] [logical] [as COLUMN]"

DECLARED_TYPES: Final[dict[str, tuple[AttributeType, TimeUnit | None]]] = {
    **{kind.value: (kind, None) for kind in AttributeType if kind not in SUB_MILLISECOND_TIMESTAMPS},
    **{f"timestamp({unit})": (AttributeType.TIMESTAMP, unit) for unit in TimeUnit},
}

_TYPE_AND_PATH: Final = re.compile(rf"\s*(?P<type>[^\s=]*)(?:\s+from\s+(?P<path>{PATH_PATTERN}))?", re.DOTALL)
_BINDING_START: Final = re.compile(r"((?:\s+lenient)?(?:\s+logical)?)\s+of\s+")


@dataclass(frozen=True, slots=True)
class Declaration:
    """A parsed declaration. The optional parts are None if the text does not have them."""

    kind: AttributeType
    unit: TimeUnit | None = None
    path: FieldPath | None = None
    formula: Formula | None = None
    column: str | None = None
    binding: Binding | None = None
    is_logical: bool = False
    has_lenient_word: bool = False

    @staticmethod
    def of(field: Field, path: FieldPath | None) -> "Declaration":
        """Return the declaration that decodes a field like `field`, and states `path`."""
        return Declaration(field.kind, field.unit, path, is_logical=field.is_logical)

    @staticmethod
    def parse(name: str, text: str) -> "Declaration":
        """Parse the declaration of the attribute `name`. Raises InvalidSchemaError."""
        found = _TYPE_AND_PATH.match(text)
        assert found is not None, "every part of the pattern is optional"
        if found["type"] not in DECLARED_TYPES:
            raise InvalidSchemaError(
                f"Attribute {name!r} has unknown type {found['type']!r}. Use one of: {', '.join(DECLARED_TYPES)}."
            )
        kind, unit = DECLARED_TYPES[found["type"]]
        path = None if found["path"] is None else FieldPath.parse(found["path"])
        if path is not None:
            FieldPath.parse(path.text)  # the stored spelling may be longer, and it must be within the limit too
        rest, binding = text[found.end() :], None
        if (start := _BINDING_START.match(rest)) is not None:
            binding, rest = Binding.parse(name, rest[start.end() :])
            _check_binding(name, binding, path or implied_path(name) or FieldPath((name,)))
            rest = start[1] + rest
        rest, has_column, column = rest.partition(AS)
        declaration = Declaration(kind, unit, path, column=column if has_column else None, binding=binding)
        if not (rest := rest.strip()):
            return declaration
        if (words := rest.split()) in (["lenient"], ["logical"], ["lenient", "logical"]):
            is_logical = "logical" in words
            if is_logical and kind is AttributeType.JSON:
                raise InvalidSchemaError(f"Attribute {name!r} cannot be logical, because json accepts every value.")
            if is_logical and path is not None and (path.part is RecordPart.HEADERS or not path.steps):
                raise InvalidSchemaError(f"Attribute {name!r} cannot be logical, because {path.text} is read as text.")
            # Release 0.5 cannot parse `json lenient`.
            has_lenient_word = "lenient" in words and kind is not AttributeType.JSON
            return replace(declaration, is_logical=is_logical, has_lenient_word=has_lenient_word)
        if not rest.startswith("=") or path is not None or binding is not None:
            raise InvalidSchemaError(
                f"The declaration of attribute {name!r} is invalid at {rest[:40]!r}. Write {SYNTAX}, or"
                " double = FORMULA [as COLUMN]."
            )
        if kind is not AttributeType.DOUBLE:
            raise InvalidSchemaError(f"Computed attribute {name!r} must have type double.")
        return replace(declaration, formula=Formula.parse(rest[1:]))

    @property
    def text(self) -> str:
        """The canonical spelling, which `parse` accepts."""
        parts = [self.kind.value if self.unit is None else f"{self.kind}({self.unit})"]
        if self.path is not None:
            parts.append(f"from {self.path.text}")
        if self.has_lenient_word:
            parts.append("lenient")
        if self.is_logical:
            parts.append("logical")
        if self.binding is not None:
            parts.append(self.binding.text)
        if self.formula is not None:
            parts.append(f"= {self.formula.text}")
        if self.column is not None:
            parts.append(f"as {self.column}")
        return " ".join(parts)

    def to_field(self, name: str) -> Field:
        """Return the field that the attribute `name` reads. Without a path, that is the top-level member `name`."""
        path = self.path or FieldPath((name,))
        return Field(self.kind, path, self.unit, is_logical=self.is_logical, binding=self.binding)

    def simplified(self) -> "Declaration":
        """Return the closest declaration without a path, a unit or the type `json`.

        A timestamp in another unit than ms becomes a long, because a loader that reads only this form would write
        milliseconds into it.
        """
        kind = AttributeType.STRING if self.kind is AttributeType.JSON else self.kind
        is_in_ms = self.unit is None or self.unit is TimeUnit.ms
        return Declaration(kind if is_in_ms else AttributeType.LONG, formula=self.formula, column=self.column)

    def unbound(self) -> "Declaration":
        """Return this declaration without `logical` and its binding."""
        return replace(self, is_logical=False, binding=None)

    def expanded(self, name: str) -> "Declaration":
        """Return this declaration with the path that `name` spells, unless it has a path or a formula."""
        return self if self.path is not None or self.formula is not None else replace(self, path=implied_path(name))


def _check_binding(name: str, binding: Binding, path: FieldPath) -> None:
    if path.part is RecordPart.HEADERS or not path.steps:
        raise InvalidSchemaError(
            f"Attribute {name!r} cannot have `of`, because {path.text} is not a field of a record."
        )
    if binding.step_count > len(path.steps):
        raise InvalidSchemaError(
            f"The numbers, aliases and defaults of attribute {name!r} cannot have more steps than its path {path.text}."
        )


def expand_names(attributes: Mapping[str, str]) -> dict[str, str]:
    """Add `from NAME` to the declarations of names such as `device.id` that have no path. Raises InvalidSchemaError."""
    return {name: Declaration.parse(name, text).expanded(name).text for name, text in attributes.items()}


def implied_path(name: str) -> FieldPath | None:
    """Return the nested path that an attribute name spells, such as `device.id` or `items[0]`, or None.

    A name has such a path only if a top-level member of that name wins over it, so flat data is read as without it.
    """
    if "." not in name and "[" not in name:
        return None
    try:
        path = FieldPath.parse(name)
    except InvalidSchemaError:
        return None
    return path if path.flat_name == name else None
