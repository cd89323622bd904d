"""Rejects the numbers of a frame that a `long` attribute would read as null."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from store.decoding.python_json_fields import INT64_MAX, INT64_MIN
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType
from store.model.schema import Schema

from ..errors import InvalidArgumentError

if TYPE_CHECKING:
    import pyarrow as pa


def find_large_numbers(table: "pa.Table") -> dict[FieldPath, object]:
    """Return a number beyond the range of a long for each column or struct member that has one."""
    found: dict[FieldPath, object] = {}
    for name, cells in zip(table.column_names, table.columns, strict=True):
        for chunk in cells.chunks:
            found.update(_iter_large_numbers(chunk, (name,)))
    return found


def check_large_numbers(topic: str, schema: Schema, numbers: Mapping[FieldPath, object]) -> None:
    """Raise InvalidArgumentError if a `long` attribute reads one of these columns."""
    for column, kind in schema.attributes.items():
        if kind is not AttributeType.LONG:
            continue
        path = schema.field(column).path
        number = numbers.get(path) or numbers.get(FieldPath((path.flat_name or path.text,)))
        if number is not None:
            key = schema.key_of(column)
            raise InvalidArgumentError(
                f"Column {key!r} has the value {number}, which does not fit the long attribute of topic {topic!r}."
                " Create the topic with the frame itself as its schema, or declare the attribute as 'string'."
            )


def _iter_large_numbers(cells: "pa.Array[Any]", steps: tuple[str, ...]) -> Iterator[tuple[FieldPath, object]]:
    import pyarrow as pa

    is_encoded = pa.types.is_dictionary(cells.type) or pa.types.is_run_end_encoded(cells.type)
    kind = cells.type.value_type if is_encoded else cells.type
    if isinstance(cells, pa.StructArray):
        for member, values in zip(cells.type, cells.flatten(), strict=True):
            yield from _iter_large_numbers(values, (*steps, member.name))
    elif pa.types.is_uint64(kind) or pa.types.is_decimal(kind):
        import pyarrow.compute as pc

        plain = pa.array(cells.to_pylist(), kind) if is_encoded else cells
        for bound in (pc.min(plain).as_py(), pc.max(plain).as_py()):
            if bound is not None and not INT64_MIN <= bound <= INT64_MAX:  # pyright: ignore[reportUnnecessaryComparison] - the bound of only nulls is null
                yield FieldPath(steps), bound
