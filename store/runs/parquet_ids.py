"""Field ids in a run's Parquet schema, by the dotted path of each field. `store.model.field_ids` assigns them.

An attribute's field also has the digest of its definition, by which an export notices that an id has been assigned
again, as it may be after a recovery.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from typing import TYPE_CHECKING, Final

from ..model.field_ids import HEADER_PATHS, list_digests
from ..model.schema import Schema
from .format import BATCH_COLUMNS, KEY_COLUMNS, LATE_COLUMNS, RECORD_COLUMNS

if TYPE_CHECKING:
    import pyarrow as pa

FIELD_ID: Final = b"PARQUET:field_id"
DEFINITION: Final = b"timesplit.definition"
BUILT_IN_IDS: Final[dict[str, int]] = dict(
    zip((*KEY_COLUMNS, *RECORD_COLUMNS, *BATCH_COLUMNS, *LATE_COLUMNS), count(1))
)


def map_ids(columns: Iterable[str], selected: Sequence[int]) -> dict[str, int]:
    """Return the id of every field, given the attribute columns and the result of `select_ids` for them."""
    if not selected:
        return {}
    header_id, *ids = selected
    return BUILT_IN_IDS | dict(zip(HEADER_PATHS, count(header_id))) | dict(zip(columns, ids, strict=True))


def attach_definitions(fields: pa.Schema, schema: Schema) -> pa.Schema:
    for name, digest in zip(schema.attributes, list_digests(schema.declared()), strict=True):
        field = fields.field(at := fields.get_field_index(name))
        fields = fields.set(at, field.with_metadata(dict([*(field.metadata or {}).items(), (DEFINITION, digest)])))
    return fields


def read_definitions(fields: pa.Schema) -> dict[int, str]:
    """Return the meaning of each id that is not built in: the digest of a definition, or one of the `HEADER_PATHS`."""
    ids = read_ids(fields)
    found = {ids[path]: path for path in HEADER_PATHS if path in ids}
    return found | {ids[one.name]: text.decode() for one in fields if (text := (one.metadata or {}).get(DEFINITION))}


def attach_ids(schema: pa.Schema, ids: Mapping[str, int]) -> pa.Schema:
    """Return the schema with these ids, which must be complete or empty."""
    import pyarrow as pa

    def attach(field: pa.Field, path: str) -> pa.Field:
        if children := [attach(one, f"{path}.{one.name}") for one in _list_children(field)]:
            field = field.with_type(pa.list_(children[0]) if pa.types.is_list(field.type) else pa.struct(children))
        return field.with_metadata(dict([*(field.metadata or {}).items(), (FIELD_ID, b"%d" % ids[path])]))

    return pa.schema([attach(one, one.name) for one in schema]) if ids else schema


def read_ids(fields: Iterable[pa.Field], prefix: str = "") -> dict[str, int]:
    found: dict[str, int] = {}
    for field in fields:
        if text := (field.metadata or {}).get(FIELD_ID):
            found[prefix + field.name] = int(text)
        found |= read_ids(_list_children(field), f"{prefix}{field.name}.")
    return found


def _list_children(field: pa.Field) -> list[pa.Field]:
    return [field.type.field(index) for index in range(field.type.num_fields)]
