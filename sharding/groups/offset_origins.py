"""The replicated origins of one slot's offsets in mirrored topics.

An origin outlives the deletion of its offset, so that the mirror does not copy that offset again. It is removed with
its topic, and when its offset expires. An offset without an entry here has an unknown origin.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Final

import msgspec

from ..api.mirrored_offsets import NO_OFFSET, OffsetOrigin, OffsetWriter

DELETED_GROUPS_MAX: Final = 4_096
"""The number of deleted groups whose origins one slot keeps."""

PartitionKey = tuple[str, int]


class OriginRow(msgspec.Struct, array_like=True, frozen=True):
    """`topic_id` keeps a recreated topic from inheriting the origin."""

    topic: str
    partition: int
    topic_id: bytes
    writer: OffsetWriter
    source_offset: int | None
    has_conflict: bool


GroupOrigins = tuple[str, tuple[OriginRow, ...]]


class OffsetOrigins:
    def __init__(self, groups: Iterable[GroupOrigins] = ()) -> None:
        self._groups: dict[str, dict[PartitionKey, OriginRow]] = {}
        for group_id, rows in groups:
            self._groups[group_id] = {(row.topic, row.partition): row for row in rows}

    def __len__(self) -> int:
        return len(self._groups)

    def __iter__(self) -> Iterator[str]:
        return iter(self._groups)

    def list_partitions(self, group_id: str) -> list[PartitionKey]:
        return list(self._groups.get(group_id, ()))

    def find(self, group_id: str, key: PartitionKey, topic_id: bytes) -> OffsetOrigin | None:
        row = self._groups.get(group_id, {}).get(key)
        if row is None or row.topic_id != topic_id:
            return None
        return OffsetOrigin(row.writer, row.source_offset, row.has_conflict)

    def put(self, group_id: str, key: PartitionKey, topic_id: bytes, origin: OffsetOrigin) -> None:
        rows = self._groups.setdefault(group_id, {})
        rows[key] = OriginRow(*key, topic_id, origin.writer, origin.source_offset, origin.has_conflict)

    def set_writer(self, group_id: str, partitions: Iterable[PartitionKey], writer: OffsetWriter) -> None:
        """Record who has set or deleted these offsets. Partitions without an origin are ignored."""
        rows = self._groups.get(group_id)
        if rows is None:
            return
        for key in partitions:
            row = rows.get(key)
            if row is not None and row.writer is not writer:
                rows[key] = msgspec.structs.replace(row, writer=writer)

    def replace_writer(self, group_id: str, old: OffsetWriter, new: OffsetWriter) -> None:
        partitions = [key for key, row in self._groups.get(group_id, {}).items() if row.writer is old]
        self.set_writer(group_id, partitions, new)

    def remove(self, group_id: str, partitions: Sequence[PartitionKey]) -> None:
        rows = self._groups.get(group_id, {})
        for key in partitions:
            rows.pop(key, None)
        if not rows:
            self._groups.pop(group_id, None)

    def limit_deleted_groups(self, existing: Container[str]) -> None:
        """Forget the oldest deleted groups beyond the limit, beginning with those that Kafka never had."""
        if len(self._groups) <= DELETED_GROUPS_MAX:
            return
        deleted = [group_id for group_id in self._groups if group_id not in existing]
        excess = len(deleted) - DELETED_GROUPS_MAX
        if excess > 0:
            for group_id in sorted(deleted, key=self._may_exist_in_kafka)[:excess]:
                del self._groups[group_id]

    def _may_exist_in_kafka(self, group_id: str) -> bool:
        return any(row.source_offset != NO_OFFSET for row in self._groups[group_id].values())

    def rows(self) -> tuple[GroupOrigins, ...]:
        return tuple((group_id, tuple(rows.values())) for group_id, rows in self._groups.items())
