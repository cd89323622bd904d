"""Changes a table's schema together with the name mapping that assigns stored columns to its fields."""

# pyarrow's stubs are generic without defaults; our own signatures are fully typed.
# pyright: reportMissingTypeArgument=false

from collections.abc import Mapping, Sequence
from typing import Final

import orjson
import pyarrow as pa
from pyiceberg.table import TableProperties, Transaction

from .columns import format_name_mapping, new_fields, to_field_class

CONFLICTS: Final = "timesplit.conflicting-columns"


def add_columns(changes: Transaction, stored: Mapping[str, pa.DataType], ids: Mapping[str, int]) -> dict[str, int]:
    """Add the columns that the table lacks, and return the field id of each stored column. Raises: IcebergError."""
    fields = new_fields(stored, changes.table_metadata.schema(), ids)
    if not fields:
        return dict(ids)
    with changes.update_schema() as update:
        for field in fields.values():
            update.add_column((field.name,), field.field_type)
    return update_name_mapping(changes, {column: field.name for column, field in fields.items()}, ids)


def follow_columns(
    changes: Transaction, runs: Sequence[Mapping[str, pa.DataType]], ids: Mapping[str, int], *, keeps_files: bool
) -> dict[str, int]:
    """Give the table the columns of these runs, and return the field id of each stored column.

    The name mapping can give a stored name only one type. A column whose type differs between files is therefore left
    out until the node has rewritten them. `keeps_files` means that the table also keeps files that are not in `runs`.
    """
    metadata = changes.table_metadata
    schema = metadata.schema()
    stored = {name: kind for columns in runs for name, kind in columns.items()}
    classes = {name: to_field_class(kind) for name, kind in stored.items()}
    conflicts = {name for one in runs for name, kind in one.items() if to_field_class(kind) is not classes[name]}
    retyped = {name for name in ids.keys() & classes if not isinstance(schema.find_type(ids[name]), classes[name])}
    if keeps_files:
        conflicts |= {*retyped, *orjson.loads(metadata.properties.get(CONFLICTS, "[]"))}
    removed = [name for name in ids if name in conflicts | retyped or (name not in stored and not keeps_files)]
    if removed:
        with changes.update_schema() as update:
            for name in removed:
                update.delete_column((schema.find_field(ids[name]).name,))
        ids = update_name_mapping(changes, {}, {name: one for name, one in ids.items() if name not in removed})
    changes.set_properties({CONFLICTS: orjson.dumps(sorted(conflicts)).decode()})
    return add_columns(changes, {name: kind for name, kind in stored.items() if name not in conflicts}, ids)


def update_name_mapping(changes: Transaction, names: Mapping[str, str], ids: Mapping[str, int]) -> dict[str, int]:
    """Add stored columns to the table's name mapping, and return the field id of each stored column."""
    schema = changes.table_metadata.schema()
    found = {**ids, **{column: schema.find_field(name).field_id for column, name in names.items()}}
    changes.set_properties({TableProperties.DEFAULT_NAME_MAPPING: format_name_mapping(schema, found)})
    return found
