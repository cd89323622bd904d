"""Avro's rules of schema resolution. Apache Avro decides, and this module finds the fields that are responsible.

One rule is added, which the specification has and the library lacks: two decimals match only if their precision and
scale are equal. A greater precision in the reader is accepted as well, because it changes no value.
"""

# Apache Avro has incomplete type annotations:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

from avro.compatibility import (
    ReaderWriterCompatibilityChecker,
    SchemaCompatibilityResult,
    SchemaCompatibilityType,
    SchemaIncompatibilityType,
    incompatible,
    schema_name_equals,
)
from avro.schema import (
    ArraySchema,
    EnumSchema,
    Field,
    FixedSchema,
    MapSchema,
    NamedSchema,
    RecordSchema,
    Schema,
    UnionSchema,
)

from .comparison import Comparison


class _ResolutionChecker(ReaderWriterCompatibilityChecker):
    def calculate_compatibility(self, reader: Schema, writer: Schema, location: list[str]) -> SchemaCompatibilityResult:
        if _changes_decimal(reader, writer):
            return incompatible(SchemaIncompatibilityType.type_mismatch, "decimal", location)
        result = super().calculate_compatibility(reader, writer, location)
        # The library repeats the causes in a shared type for every path to it, which takes exponential memory.
        return SchemaCompatibilityResult(result.compatibility)

    def check_reader_writer_record_fields(
        self, reader: RecordSchema, writer: RecordSchema, location: list[str]
    ) -> SchemaCompatibilityResult:
        """Replace the library's loop, which indexes all of the writer's fields again for each of the reader's."""
        for field, written in _match_fields(reader, writer):
            if not written:
                if not field.has_default:
                    return incompatible(SchemaIncompatibilityType.reader_field_missing_default_value, "", location)
            elif len(written) > 1 or not self.can_read(cast("Schema", field.type), cast("Schema", written[0].type)):
                return incompatible(SchemaIncompatibilityType.type_mismatch, "", location)
        return SchemaCompatibilityResult(SchemaCompatibilityType.compatible)

    def can_read(self, reader: Schema, writer: Schema) -> bool:
        return self.get_compatibility(reader, writer).compatibility is SchemaCompatibilityType.compatible


class _Explanation:
    """Descends into the pairs of types that the library rejects, each pair only once."""

    def __init__(self, comparison: Comparison) -> None:
        self.checker = _ResolutionChecker()
        self._visited: set[tuple[int, int]] = set()
        self._reader, self._writer = comparison.reader, comparison.writer

    def explain(self, reader: Schema, writer: Schema, path: str) -> Iterator[str]:
        if self.checker.can_read(reader, writer) or (id(reader), id(writer)) in self._visited:
            return
        self._visited.add((id(reader), id(writer)))
        if isinstance(writer, UnionSchema):
            for branch in writer.schemas:
                yield from self.explain(reader, branch, path)
        elif isinstance(reader, UnionSchema) and (similar := _find_similar_branch(reader, writer)) is not None:
            yield from self.explain(similar, writer, path)
        elif isinstance(reader, ArraySchema) and isinstance(writer, ArraySchema):
            yield from self.explain(cast("Schema", reader.items), cast("Schema", writer.items), f"{path}[]")
        elif isinstance(reader, MapSchema) and isinstance(writer, MapSchema):
            yield from self.explain(cast("Schema", reader.values), cast("Schema", writer.values), f"{path}{{}}")
        elif isinstance(reader, NamedSchema) and isinstance(writer, NamedSchema) and reader.type == writer.type:
            yield from self._explain_named(reader, writer, path)
        else:
            yield self._describe_mismatch(reader, writer, path)

    def _explain_named(self, reader: NamedSchema, writer: NamedSchema, path: str) -> Iterator[str]:
        if not schema_name_equals(reader, writer):
            yield f"{self._describe_mismatch(reader, writer, path)}, which has no alias for the other name"
        elif isinstance(reader, RecordSchema) and isinstance(writer, RecordSchema):
            for field, written in _match_fields(reader, writer):
                inner = f"{path}.{field.name}" if path else field.name
                if len(written) > 1:
                    names = " and ".join(str(one.name) for one in written)
                    yield f"field '{inner}' of {self._reader} has aliases that match {names} in {self._writer}"
                elif written:
                    yield from self.explain(cast("Schema", field.type), cast("Schema", written[0].type), inner)
                elif not field.has_default:
                    yield f"field '{inner}' is missing from {self._writer} and has no default in {self._reader}"
        elif isinstance(reader, EnumSchema) and isinstance(writer, EnumSchema):
            missing = ", ".join(sorted(set(writer.symbols) - set(reader.symbols)))
            yield f"the enum of {_name_place(path)} lacks {missing} in {self._reader}, and has no default symbol"
        else:
            yield self._describe_mismatch(reader, writer, path)

    def _describe_mismatch(self, reader: Schema, writer: Schema, path: str) -> str:
        return (
            f"{_name_place(path)} is {_name_type(writer)} in {self._writer} but {_name_type(reader)} in {self._reader}"
        )


def list_incompatibilities(reader: Schema, writer: Schema, comparison: Comparison) -> Iterator[str]:
    """List the reasons why `reader` cannot read data that was written with `writer`."""
    explanation = _Explanation(comparison)
    if not explanation.checker.can_read(reader, writer):
        reasons = explanation.explain(reader, writer, "")
        yield next(reasons, "Avro's rules of schema resolution reject the change")
        yield from reasons


def _match_fields(reader: RecordSchema, writer: RecordSchema) -> Iterator[tuple[Field, list[Field]]]:
    """Pair each field of the reader with the writer's fields of its name or aliases. Java cannot resolve several."""
    written = cast("dict[str, Field]", writer.fields_dict)
    for field in cast("list[Field]", reader.fields):
        names = [str(field.name), *cast("list[str]", field.get_prop("aliases") or [])]
        yield field, [written[name] for name in dict.fromkeys(names) if name in written]


def _find_similar_branch(union: UnionSchema, writer: Schema) -> Schema | None:
    for branch in union.schemas:
        is_named = isinstance(branch, NamedSchema) and isinstance(writer, NamedSchema)
        if branch.type == writer.type and (not is_named or branch.get_prop("name") == writer.get_prop("name")):
            return branch
    return None


def _read_decimal(schema: Schema) -> tuple[int, int] | None:
    """Return the precision and scale of a valid decimal type."""
    precision, scale = schema.get_prop("precision"), schema.get_prop("scale") or 0
    is_decimal = getattr(schema, "logical_type", None) == "decimal"
    return (precision, scale) if is_decimal and isinstance(precision, int) and isinstance(scale, int) else None


def _changes_decimal(reader: Schema, writer: Schema) -> bool:
    read, written = _read_decimal(reader), _read_decimal(writer)
    return read is not None and written is not None and (read[0] < written[0] or read[1] != written[1])


def _name_place(path: str) -> str:
    return f"field '{path}'" if path else "the top-level type"


def _name_type(schema: Schema) -> str:
    if isinstance(schema, UnionSchema):
        return f"[{', '.join(map(_name_type, schema.schemas))}]"
    words = [str(schema.type)]
    if isinstance(schema, NamedSchema):
        words.append(str(schema.fullname).removeprefix("_."))
    if isinstance(schema, FixedSchema):
        words.append(f"of {schema.size} bytes")
    if (decimal := _read_decimal(schema)) is not None:
        words.append(f"as decimal{decimal}")
    return " ".join(words)
