"""Makes the schema and the name mapping of an automatic table follow its topic's attributes. Pure.

The fields have the topic's ids (`store.model.field_ids`). A table from before data format 8 has assigned its own, which
the topic takes over. The schema has an attribute only if no current file stores it with another definition.

Runs without ids need the name mapping, which serves all snapshots. PyIceberg rejects a file with a column that the
mapping lacks, so a name stays in the mapping for as long as a snapshot may have a file with it. These rules apply while
a snapshot may have such runs:

- All names of an attribute map to one field id, so a rename takes effect at once, and older snapshots stay readable.
- The field of a replaced definition, which would be null, is removed from older snapshots' schemas.
- If two attributes have had the same name, the mapping cannot tell them apart, so both are left out of the schema.
- Incremental readers apply the current schema to older files. Snapshots expire early if those files would be misread
  without an error.
"""

from collections.abc import Mapping, Sequence
from itertools import count
from typing import Final, NamedTuple

import msgspec
from pyiceberg.schema import Schema as IcebergSchema
from pyiceberg.table import TableProperties
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.name_mapping import MappedField, NameMapping
from pyiceberg.table.update import RemoveSnapshotsUpdate, update_table_metadata

from sharding.api.iceberg import TableJob
from store.model.field_ids import HEADER_PATHS, AttributeDefinition, FieldIds, define_columns
from store.model.schema import AttributeType, Schema
from store.runs.format import run_schema
from store.runs.parquet_ids import BUILT_IN_IDS

from .columns import get_field_ids, list_columns, make_fields

HISTORY: Final = "timesplit.column-history"
# The mapping's placeholders are in no schema and no file, so they get ids that the topic will not reach.
PLACEHOLDER_IDS_FROM: Final = 1 << 20
# Parquet stores all these types as INT64, so a reader may take one unit for another.
_INT64_UNITS: Final[Mapping[str, str]] = {
    AttributeType.LONG: "none",
    AttributeType.TIMESTAMP: "us",
    AttributeType.TIMESTAMP_US: "us",
    AttributeType.TIMESTAMP_NS: "ns",
}


class _Column(NamedTuple):
    name: str
    definition: AttributeDefinition


class _History(msgspec.Struct, frozen=True):
    """The attribute columns of a table's files, and the definition of each mapped field id.

    Each `former` column comes with the sequence number of the last snapshot that may have it. `last_mapped` is
    that of the last one that may have files without ids, or None if that is the current one.
    """

    current: list[_Column] = []
    former: list[tuple[_Column, int]] = []
    fields: list[tuple[AttributeDefinition, int]] = []
    last_mapped: int | None = None


def evolve_schema(metadata: TableMetadata, job: TableJob, *, keeps_files: bool) -> TableMetadata:
    """Return the table with those of the topic's attributes that can be read correctly.

    The current snapshot has the job's runs. With `keeps_files`, it may also have earlier files.
    """
    history = _read_history(metadata)
    wanted = _describe_columns(job.attributes)
    current = {column for one in job.schemas for column in _describe_columns(one)}
    current.update(history.current if keeps_files else ())
    newest = metadata.next_sequence_number() - 1
    former = dict(history.former) | dict.fromkeys(history.current, newest - 1)
    former = {column: last for column, last in former.items() if column not in current}
    last_mapped = history.last_mapped
    if job.lacks_ids or job.field_ids is None:
        last_mapped = None
    elif last_mapped is None and not (keeps_files and metadata.snapshots):
        last_mapped = newest - 1
    is_mapped = last_mapped is None or any((one.sequence_number or 0) <= last_mapped for one in metadata.snapshots)
    if is_mapped:
        metadata = _expire_misread(metadata, former, [*current, *wanted])
    oldest = min((one.sequence_number or 0 for one in metadata.snapshots), default=newest + 1)
    former = {column: last for column, last in former.items() if last >= oldest}

    ids, definitions = dict(history.fields), {one.definition for one in wanted}
    outdated = {one.definition.key for one in current if one.definition not in definitions}
    # An attribute that is dropped or being rewritten keeps its field, which older snapshots still have.
    by_key = {one.key: one for one in ids} | {one.key: one for one in definitions if one.key not in outdated}
    owners = _assign_names([*wanted, *sorted(current), *sorted(former)], by_key)
    assigned = {} if job.field_ids is None else job.field_ids.by_digest
    new_ids = count(
        max([metadata.last_column_id if job.field_ids is None else PLACEHOLDER_IDS_FROM, *ids.values()]) + 1
    )
    ids = {one: assigned.get(one.digest) or ids.get(one) or next(new_ids) for one in dict.fromkeys(owners.values())}
    shown = {
        name: ids.get(one) or assigned[one.digest]
        for name, one in wanted
        if one.key not in outdated and (owners[name] == one or not is_mapped)
    }

    mapping = [one for one in _read_mapping(metadata).root if one.field_id in BUILT_IN_IDS.values()]
    for owner, field_id in ids.items():
        names = [name for name, one in owners.items() if one == owner]
        mapping.append(MappedField.model_validate({"field-id": field_id, "names": names}))
    properties = {
        **metadata.properties,
        HISTORY: msgspec.json.encode(
            _History(sorted(current), sorted(former.items()), [*ids.items()], last_mapped)
        ).decode(),
        TableProperties.DEFAULT_NAME_MAPPING: NameMapping(mapping).model_dump_json(),
    }
    # ClickHouse rejects a file with an id above the table's last one, even if no query reads that column.
    last_id = next(new_ids) - 1 if job.field_ids is None else max(metadata.last_column_id, job.field_ids.last_id)
    metadata = metadata.model_copy(update={"properties": properties, "last_column_id": last_id})
    return _set_schema(metadata, _build_schema(metadata.schema(), job.attributes, shown), is_mapped=is_mapped)


def extract_assigned_ids(metadata: TableMetadata) -> FieldIds:
    """Return the ids that the table has assigned itself."""
    by_digest = {one.digest: field_id for one, field_id in _read_history(metadata).fields if one.kind}
    return FieldIds(metadata.schema().find_field(HEADER_PATHS[0]).field_id, metadata.last_column_id, by_digest)


def read_field_ids(metadata: TableMetadata) -> dict[str, int]:
    """Return the field id of each stored column."""
    return get_field_ids(_read_mapping(metadata))


def _read_mapping(metadata: TableMetadata) -> NameMapping:
    return NameMapping.model_validate_json(metadata.properties[TableProperties.DEFAULT_NAME_MAPPING])


def _read_history(metadata: TableMetadata) -> _History:
    return msgspec.json.decode(metadata.properties.get(HISTORY, "{}"), type=_History)


def _describe_columns(attributes: Mapping[str, str]) -> list[_Column]:
    return [_Column(*one) for one in define_columns(attributes).items()]


def _expire_misread(metadata: TableMetadata, former: Mapping[_Column, int], others: Sequence[_Column]) -> TableMetadata:
    columns = {*former, *others}
    ends = [last for column, last in former.items() if any(_is_mistaken_for(column, one) for one in columns)]
    expired = [one.snapshot_id for one in metadata.snapshots if (one.sequence_number or 0) <= max(ends, default=-1)]
    if not expired:
        return metadata
    return update_table_metadata(metadata, (RemoveSnapshotsUpdate.model_validate({"snapshot-ids": expired}),))


def _is_mistaken_for(column: _Column, other: _Column) -> bool:
    if column.definition.key != other.definition.key:
        return column.name == other.name
    units = {_INT64_UNITS.get(one.definition.kind) for one in (column, other)}
    return len(units) > 1 and None not in units


def _assign_names(
    columns: Sequence[_Column], by_key: Mapping[str | None, AttributeDefinition]
) -> dict[str, AttributeDefinition]:
    """Return the definition of the field to which each stored name maps."""
    keys: dict[str, set[str | None]] = {}
    for name, definition in columns:
        keys.setdefault(name, set()).add(definition.key)
    ambiguous = {key for found in keys.values() if len(found) > 1 for key in found}
    return {
        name: AttributeDefinition(None, source=name)
        if one.key in ambiguous
        else by_key.get(one.key, AttributeDefinition(one.key))
        for name, one in columns
    }


def _build_schema(schema: IcebergSchema, attributes: Mapping[str, str], shown: Mapping[str, int]) -> IcebergSchema:
    """Return the record's own fields of `schema`, followed by the attributes in `shown` with their field ids."""
    record = [one for one in schema.fields if one.field_id in BUILT_IN_IDS.values()]
    types = list_columns(run_schema(Schema.of(attributes) if attributes else None, is_late=True))
    added = sorted(make_fields({one: types[one] for one in shown}, shown, record), key=lambda one: one.field_id)
    return IcebergSchema(*record, *added, schema_id=schema.schema_id + 1)


def _set_schema(metadata: TableMetadata, schema: IcebergSchema, *, is_mapped: bool) -> TableMetadata:
    """Make `schema` current, and keep those that snapshots use. With `is_mapped`, they lose their unmapped fields."""
    if schema.fields == metadata.schema().fields:
        schema = metadata.schema()
    mapped = {*read_field_ids(metadata).values()}
    used = {one.schema_id for one in metadata.snapshots} - {schema.schema_id}
    older = [
        IcebergSchema(
            *(field for field in one.fields if field.field_id in mapped or not is_mapped), schema_id=one.schema_id
        )
        for one in metadata.schemas
        if one.schema_id in used
    ]
    return metadata.model_copy(update={"schemas": [*older, schema], "current_schema_id": schema.schema_id})
