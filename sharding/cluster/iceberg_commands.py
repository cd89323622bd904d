"""The catalog's log commands for Iceberg tables, types 214 to 217. They may be repeated."""

from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from store.model.field_ids import FieldIds

from ..shards.commands.command import CommandPosition, StructCommand
from ..topics.configs import has_iceberg_table
from .catalog import Catalog
from .remote_catalog import ObjectRecord, ObjectState, RemoteObject, RunCopy, TableRecord

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class BeginTable(StructCommand, frozen=True):
    """Give a topic an empty table with a new folder, if its table is still `replaced`."""

    TYPE: ClassVar[int] = 214

    topic_id: bytes
    folder: str
    replaced: TableRecord | None = None

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        topic, remote = catalog.topics.get(self.topic_id), catalog.remote
        if topic is None or remote.conflict or not has_iceberg_table(topic.configs):
            return
        if remote.tables.get(self.topic_id) == self.replaced:
            catalog.change_remote(self.topic_id).tables[self.topic_id] = TableRecord(folder=self.folder)
            remote.created_table_count += 1
            remote.needs_marker = True


class ListCopy(StructCommand, frozen=True):
    """List an uploaded copy of a run, unless the run has been retired. The result is whether the copy is listed."""

    TYPE: ClassVar[int] = 215

    topic_id: bytes
    copy: RunCopy

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        remote, key = catalog.remote, self.copy.stored.key
        is_wanted = self.topic_id in remote.tables and remote.has_state(self.copy.source.key, ObjectState.LISTED)
        if is_wanted and not remote.conflict and remote.has_state(key, ObjectState.PENDING):
            topic = remote.get_topic(self.topic_id)
            changed = msgspec.structs.replace(topic, copies=(*topic.copies, self.copy))
            catalog.change_remote(self.topic_id).put_topic(self.topic_id, changed)
        return remote.has_state(key, ObjectState.LISTED)


class CommitTable(StructCommand, frozen=True):
    """Compare and set a table's metadata file. The result is whether `table` is now the topic's record.

    It is rejected if the table's runs were listed at a later position. The `unused_copies` are retired with the usual
    delay, and the metadata files in `unused_keys` without one. A topic without field ids takes the table's `field_ids`.
    """

    TYPE: ClassVar[int] = 216

    topic_id: bytes
    previous_name: str
    table: TableRecord
    unused_copies: tuple[str, ...] = ()
    unused_keys: tuple[str, ...] = ()
    field_ids: FieldIds | None = None

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        current = catalog.remote.tables.get(self.topic_id)
        if current is None or catalog.remote.conflict or current.position > self.table.position:
            return False
        if (current.folder, current.metadata_name) != (self.table.folder, self.previous_name):
            return current == self.table
        remote = catalog.change_remote(self.topic_id)
        remote.tables[self.topic_id] = self.table
        if self.field_ids is not None:
            catalog.adopt_field_ids(self.topic_id, self.field_ids)
        topic = remote.get_topic(self.topic_id)
        if self.unused_copies:
            copies = tuple(one for one in topic.copies if one.stored.key not in self.unused_copies)
            remote.put_topic(self.topic_id, msgspec.structs.replace(topic, copies=copies))
        for key in self.unused_keys:
            # Without `stored`, the record would count as a failed upload.
            stored = RemoteObject(key, 0, "")
            record = ObjectRecord(topic_id=self.topic_id, state=ObjectState.RETIRED, stored=stored, delete_ms=0)
            remote.objects.setdefault(key, record)
        return True


class RequestFieldIds(StructCommand, frozen=True):
    """Give field ids to a topic that has runs without them, unless its table supplies them."""

    TYPE: ClassVar[int] = 217

    topic_id: bytes

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        state.section(Catalog).request_field_ids(self.topic_id)


ICEBERG_COMMANDS: Final = (BeginTable, ListCopy, CommitTable, RequestFieldIds)
