"""The schema and the name mapping of an exported table.

A column takes the field id that it has in the runs, and that id is then *shared*. A table that began with runs without
ids may already use the id for another field. Its ids never change, so it gets copies of the runs with its own.
"""

# pyarrow's stubs are generic without defaults; our own signatures are fully typed.
# pyright: reportMissingTypeArgument=false

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import count, islice
from typing import Final

import msgspec
import pyarrow as pa
from pyiceberg.schema import Schema, index_by_id
from pyiceberg.table import TableProperties, Transaction
from pyiceberg.table.update import AddSchemaUpdate, AssertCurrentSchemaId, SetCurrentSchemaUpdate
from pyiceberg.types import NestedField

from store.model.field_ids import HEADER_PATHS
from store.runs.parquet_ids import BUILT_IN_IDS, read_definitions

from .columns import PRIMITIVES, Run, format_name_mapping, get_field_ids, make_fields, stored_columns
from .errors import IcebergError

SHARED_IDS: Final = "timesplit.shared-field-ids"
DEFINITIONS: Final = "timesplit.field-definitions"


def make_initial_schema() -> Schema:
    """Return the columns before the first nested one, whose ids stay when a catalog numbers a new table's fields."""
    return Schema(*make_fields(dict(islice(stored_columns([]).items(), BUILT_IN_IDS["_headers"] - 1)), BUILT_IN_IDS))


class ExportedSchema:
    """Changes a table's schema in a transaction. `ids` has the field id of each stored name."""

    def __init__(self, changes: Transaction) -> None:
        self._changes = changes
        self._metadata = metadata = changes.table_metadata
        mapping = metadata.name_mapping()
        self.ids = get_field_ids(mapping) or dict(islice(BUILT_IN_IDS.items(), metadata.last_column_id))
        for element in (
            child for one in (mapping.root if mapping else ()) if "_headers" in one.names for child in one.fields
        ):
            self.ids |= zip(HEADER_PATHS, (one.field_id or 0 for one in (element, *element.fields)), strict=False)
        self._fields = {one.field_id: one for one in metadata.schema().fields}
        # The newest stored name of each shared id.
        self._shared = msgspec.json.decode(metadata.properties.get(SHARED_IDS, "{}"), type=dict[int, str])
        # The meaning of each id in the runs that the table has had.
        self._definitions = msgspec.json.decode(metadata.properties.get(DEFINITIONS, "{}"), type=dict[int, str])

    def add_runs(self, runs: Sequence[Run], newest: Run) -> list[Run]:
        """Add the columns of new runs, and return the runs with the table's ids. Raises: IcebergError.

        The topic's `newest` run decides the name of a shared id, and the shared id of a name.
        """
        stored, before = stored_columns(runs), dict(self.ids)
        self._check_types(stored)
        for run in (*runs, newest):
            self._record_definitions(run)
        current = {path: one for path, one in newest.field_ids.items() if path in stored}
        run_ids = {path: one for run in runs for path, one in run.field_ids.items()} | current
        self._assign_ids([*stored, *HEADER_PATHS], run_ids, current)
        names = {self.ids[one]: one for one in stored if one not in before and self.ids[one] not in self._fields}
        for name, field_id in current.items():
            if self.ids[name] == field_id and (self._shared[field_id] != name or before.get(name) != field_id):
                self._shared[field_id] = names[field_id] = name
                if before.get(name) not in current.values():
                    self._fields.pop(before.get(name, 0), None)
        others = [one for one in self._fields.values() if one.field_id not in names]
        changed = make_fields({one: stored[one] for one in names.values()}, self.ids, others)
        self._stage_schema((self._fields | {one.field_id: one for one in changed}).values())
        return [replace(run, table_ids=self._translate_ids(run)) for run in runs]

    def _check_types(self, stored: Mapping[str, pa.DataType]) -> None:
        for name, kind in stored.items():
            field = self._fields.get(self.ids.get(name, 0))
            if field is not None and (found := PRIMITIVES.get(kind, field.field_type)) != field.field_type:
                raise IcebergError(
                    f"Column {name} has type {found} in new runs, but {field.field_type} in the table. Export to a new"
                    " table, with another name for --table."
                )

    def _record_definitions(self, run: Run) -> None:
        for field_id, definition in read_definitions(run.footer.schema.to_arrow_schema()).items():
            if self._definitions.setdefault(field_id, definition) != definition:
                raise IcebergError(
                    f"Field id {field_id} belongs to another column in {run.path} than in the table, as it may after a"
                    " recovery of the cluster. Export to a new table, with another name for --table."
                )

    def _assign_ids(self, paths: Iterable[str], run_ids: Mapping[str, int], current: Mapping[str, int]) -> None:
        used = {one for schema in self._metadata.schemas for one in index_by_id(schema)}
        own, shared = used - self._shared.keys(), {*self._shared}
        new_ids = count(max(self._metadata.last_column_id, *BUILT_IN_IDS.values(), *run_ids.values()) + 1)
        for path in paths:
            run_id = run_ids.get(path) or BUILT_IN_IDS.get(path)
            if path not in self.ids:
                self.ids[path] = next(new_ids) if run_id is None or run_id in own else run_id
            elif shared & {self.ids[path], run_id} and path in current and run_id not in own:
                self.ids[path] = self.ids[path] if path in HEADER_PATHS else current[path]
            if self.ids[path] == run_id:
                self._shared.setdefault(self.ids[path], path)

    def _translate_ids(self, run: Run) -> dict[str, int]:
        found = {path: self.ids[path] for path in (*run.columns, *HEADER_PATHS)}
        found |= {path: one for path, one in run.field_ids.items() if one in self._shared}
        if len({*found.values()}) < len(found):
            raise IcebergError(
                f"A column of {run.path} has a name that another attribute has taken since. Export again when"
                " `timesplit splits` shows that the node has rewritten the runs."
            )
        return found

    def _stage_schema(self, fields: Iterable[NestedField]) -> None:
        schemas, current_id = self._metadata.schemas, self._metadata.current_schema_id
        schema = Schema(*fields, schema_id=max(one.schema_id for one in schemas) + 1)
        if schema.fields != self._metadata.schema().fields:
            # `update_schema` would choose the ids itself.
            updates = AddSchemaUpdate(schema=schema), SetCurrentSchemaUpdate()
            unchanged = AssertCurrentSchemaId.model_validate({"current-schema-id": current_id})
            self._changes._stage(updates, (unchanged,))  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - see above
        self._changes.set_properties(
            {
                TableProperties.DEFAULT_NAME_MAPPING: format_name_mapping(schema, self.ids),
                SHARED_IDS: msgspec.json.encode(self._shared).decode(),
                DEFINITIONS: msgspec.json.encode(self._definitions).decode(),
            }
        )
