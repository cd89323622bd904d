"""Converts the types of Arrow, pandas and Polars to attribute declarations.

A frame's values matter only where its types allow more than a long or a double holds, as uint64 and decimals do.
Neither pandas nor Polars is imported here. A caller that passes one of their types has already imported it.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

import numpy as np

from gateway.files.exports import SYSTEM_COLUMNS
from store.errors import InvalidSchemaError
from store.inspection.column_facts import ColumnFacts
from store.inspection.column_types import TypeRules, choose_declaration, is_text_for_numbers
from store.inspection.documents import DEPTH_MAX, is_declarable
from store.model.declarations import DECLARED_TYPES
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, TimeUnit

from .results import EVENT_TIME
from .tables import ArrowSource, Frame, convert_pandas_columns, is_table, try_to_table

if TYPE_CHECKING:
    import pyarrow as pa


class ArrowSchema(Protocol):
    """A schema that can be exported to Arrow. See "The Arrow PyCapsule Interface" in Arrow's documentation."""

    def __arrow_c_schema__(self) -> object: ...


SchemaArgument = Mapping[str, Any] | ArrowSchema | ArrowSource | Frame  # a type may come from any library


class Declarations(NamedTuple):
    by_name: dict[str, str | None]
    text_numbers: list[str]
    """The attributes that are strings although the frame has numbers."""
    chosen: dict[str, str]
    """The declarations that follow from a frame, unlike those whose types the caller has named."""


class _Attribute(NamedTuple):
    name: str
    text: str
    is_text_for_numbers: bool


def read_schema_argument(schema: SchemaArgument) -> Declarations:
    """Return the declarations for a `schema` argument. None stays None. Raises InvalidSchemaError.

    A column of a frame or of its schema is left out if no attribute type fits. An entry of a dict must fit.
    """
    if (whole := _try_to_arrow_table(schema)) is not None:
        attributes = _declare_table(whole)
        chosen = {attribute.name: attribute.text for attribute in attributes}
        text_numbers = [attribute.name for attribute in attributes if attribute.is_text_for_numbers]
        return Declarations({**chosen}, text_numbers, chosen)
    if not isinstance(schema, Mapping):
        raise InvalidSchemaError(f"schema must be a dict, a data frame or its schema, not {type(schema).__name__}.")
    declarations: dict[str, str | None] = {}
    for name, kind in schema.items():
        if isinstance(kind, str | None):
            declarations[name] = kind
        elif (field := _try_to_field(name, kind)) is not None and (found := _declare_field(field)):
            declarations |= found
        else:
            raise InvalidSchemaError(
                f"Attribute {name!r} has the type {kind!r}, but it must be a number, text, boolean, time or struct type"
                f" of Arrow, pandas or Polars, or one of the strings {', '.join(map(repr, DECLARED_TYPES))}."
            )
    return Declarations(declarations, [], {})


def _declare_table(table: "pa.Table") -> list[_Attribute]:
    names = table.column_names
    built_in = {*SYSTEM_COLUMNS, "_value", EVENT_TIME} if "_ts" in names else set[str]()
    columns = [(name, cells) for name, cells in zip(names, table.columns, strict=True) if name not in built_in]
    attributes = list(_declare_columns(columns, ()))
    if not attributes:
        raise InvalidSchemaError(f"None of the columns {', '.join(names)} has a type that an attribute can have.")
    return attributes


def _try_to_arrow_table(given: Any) -> "pa.Table | None":  # noqa: ANN401 - any library's frame or schema
    """Return a frame as a table, a frame's types as an empty table, or None for anything else, such as a dict."""
    if type(given) is dict:
        return None
    import pyarrow as pa

    polars, pandas = sys.modules.get("polars"), sys.modules.get("pandas")
    if polars is not None and isinstance(given, polars.LazyFrame):
        given = given.collect_schema()
    if polars is not None and isinstance(given, polars.Schema):
        given = polars.DataFrame(schema=given)
    elif pandas is not None and isinstance(given, pandas.Series):
        if untyped := [str(name) for name, kind in given.items() if kind == np.dtype(object)]:
            raise InvalidSchemaError(
                f"The dtype object of {', '.join(untyped)} does not state a type. Pass the frame instead of its dtypes."
            )
        given = pandas.DataFrame({name: pandas.Series([], dtype=kind) for name, kind in given.items()})
    elif isinstance(given, pa.RecordBatchReader):
        given = given.schema
    if hasattr(given, "__arrow_c_schema__") and not is_table(given):
        return convert_pandas_columns(pa.Table.from_batches([], pa.schema(given)), (), keeps_unnamed=False)
    if not is_table(given):
        return None
    if (table := try_to_table(given, None, None, keeps_unnamed=False)) is None:
        raise InvalidSchemaError(_describe_mixed_column(given))
    return table


def _describe_mixed_column(frame: Any) -> str:  # noqa: ANN401 - a pandas frame, which is imported on demand
    import pyarrow as pa

    for name, cells in frame.items():
        try:
            pa.array(cells, from_pandas=True)
        except pa.ArrowInvalid, pa.ArrowTypeError:
            return (
                f"The column {name!r} of the frame has values of several types. Convert it with pandas.to_numeric(),"
                f" or with frame.astype({{{name!r}: 'string'}})."
            )
    return "The index of the frame has values of several types. Convert it with astype()."


def _try_to_field(name: str, kind: Any) -> "pa.Field[Any] | None":  # noqa: ANN401 - any library's type
    import pyarrow as pa

    if isinstance(kind, pa.DataType):
        return pa.field(name, kind)
    polars, pandas = sys.modules.get("polars"), sys.modules.get("pandas")
    library = (kind if isinstance(kind, type) else type(kind)).__module__.partition(".")[0]
    try:
        if library == "numpy":
            return pa.field(name, pa.from_numpy_dtype(cast("np.dtype[Any]", kind)))
        if library == "polars" and polars is not None:
            frame = polars.DataFrame(schema={name: kind})
        elif library == "pandas" and pandas is not None:
            frame = pandas.DataFrame({name: pandas.Series([], dtype=kind)})
        else:
            return None
    except pa.ArrowException, TypeError, ValueError:
        return None
    return cast("pa.Table", _try_to_arrow_table(frame)).field(0)


def _declare_field(field: "pa.Field[Any]") -> dict[str, str]:
    import pyarrow as pa

    attributes = _declare_columns([(field.name, pa.chunked_array([], field.type))], ())
    return {one.name: one.text for one in attributes}


def _declare_columns(
    columns: "Iterable[tuple[str, pa.ChunkedArray[Any]]]", parent: tuple[str, ...]
) -> Iterator[_Attribute]:
    """Yield attributes for the columns, and for the members of structs under names such as `device.id`."""
    import pyarrow as pa

    for name, cells in columns:
        steps = (*parent, name)
        if pa.types.is_struct(cells.type) and len(steps) < DEPTH_MAX:
            names = [member.name for member in cells.type]
            yield from _declare_columns(zip(names, cells.flatten(), strict=True), steps)
            continue
        facts = _describe_column(cells)
        declaration = choose_declaration(facts, TypeRules())
        has_numbers = is_text_for_numbers(facts, TypeRules())
        if declaration.kind is AttributeType.JSON:
            continue
        if not parent:
            yield _Attribute(name, declaration.text, has_numbers)
        elif is_declarable(path := FieldPath(steps)):
            yield _Attribute(path.text, replace(declaration, path=path).text, has_numbers)


def _describe_column(cells: "pa.ChunkedArray[Any]") -> ColumnFacts:
    import pyarrow as pa

    from gateway.files.arrow_facts import add_cells  # loads Arrow's compute functions

    is_encoded = pa.types.is_dictionary(cells.type) or pa.types.is_run_end_encoded(cells.type)
    kind = cells.type.value_type if is_encoded else cells.type
    facts = ColumnFacts()
    add_cells(facts, pa.nulls(0, kind))
    if pa.types.is_timestamp(kind):
        facts.add_time_unit(TimeUnit(kind.unit))
    elif pa.types.is_uint64(kind) or pa.types.is_decimal(kind):
        for chunk in cells.chunks:
            add_cells(facts, pa.array(chunk.to_pylist(), kind) if is_encoded else chunk)
    return facts
