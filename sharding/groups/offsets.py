"""The committed offsets of a consumer group, in their replicated form.

`make_classic_group.ClassicGroup.check_commit` decides whether a client may commit. Offsets never expire one by
one. They are removed with their group or topic, or deleted explicitly. A recreated topic has a new id and does not
inherit the earlier offsets.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from ..api.groups import CommittedOffset
from ..errors import InvalidRequestError, OffsetMetadataTooLargeError

METADATA_CHARS_MAX = 4_096  # Kafka's offset.metadata.max.bytes, which also counts characters.
PARTITIONS_MAX = 100_000  # Per group, because a group's offsets are held in memory and in every checkpoint.


class OffsetRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One partition's committed offset in a command or snapshot. New fields must be added at the end.

    `topic_id` is empty in rows written before the field existed. Those are matched by topic name.
    """

    partition: int
    offset: int
    leader_epoch: int
    metadata: str
    commit_ms: int
    topic_id: bytes = b""


TopicOffsets = tuple[str, tuple[OffsetRow, ...]]


class Offsets:
    """A group's last committed offset for each partition. The latest commit wins, even if its offset is lower."""

    def __init__(self, topics: Iterable[TopicOffsets] = ()) -> None:
        self._topics: dict[str, dict[int, OffsetRow]] = {}
        self._count = 0
        self.last_commit_ms = 0
        self._encoded: msgspec.Raw | None = None
        self.commit(topics)

    def __len__(self) -> int:
        return self._count

    def __contains__(self, key: tuple[str, int]) -> bool:
        return key[1] in self._topics.get(key[0], {})

    def commit(self, topics: Iterable[TopicOffsets]) -> None:
        self._encoded = None
        for topic, rows in topics:
            rows_by_partition = self._topics.setdefault(topic, {})
            before = len(rows_by_partition)
            rows_by_partition.update((row.partition, row) for row in rows)
            self._count += len(rows_by_partition) - before
            self.last_commit_ms = max([self.last_commit_ms, *(row.commit_ms for row in rows)])

    def remove(self, partitions: Iterable[tuple[str, int]]) -> None:
        """Remove the offsets of these partitions. Partitions without an offset are ignored."""
        self._encoded = None
        for topic, partition in partitions:
            rows_by_partition = self._topics.get(topic)
            if rows_by_partition is not None and rows_by_partition.pop(partition, None) is not None:
                self._count -= 1
                if not rows_by_partition:
                    del self._topics[topic]

    def list_topics(self) -> list[str]:
        return [*self._topics]

    def list_topic_partitions(self, topic: str) -> list[tuple[str, int]]:
        return [(topic, partition) for partition in self._topics.get(topic, ())]

    def partitions(self) -> tuple[tuple[str, int], ...]:
        return tuple(
            (topic, partition) for topic, rows_by_partition in self._topics.items() for partition in rows_by_partition
        )

    def find(
        self, requested: Sequence[tuple[str, int]] | None, ids: Mapping[str, bytes] | None = None
    ) -> dict[tuple[str, int], CommittedOffset]:
        """Return the offsets of the requested partitions, or of all for None, omitting those without an offset.

        `ids` has the current topic ids by name. Offsets that were committed on an earlier topic of the same name are
        omitted.
        """
        current_ids = ids or {}
        keys = self.partitions() if requested is None else requested
        found = {key: row for key in keys if (row := self._topics.get(key[0], {}).get(key[1])) is not None}
        return {
            key: _to_committed_offset(row) for key, row in found.items() if _matches_topic(row, current_ids.get(key[0]))
        }

    def has_other_topic_ids(self, partitions: Iterable[tuple[str, int]], ids: Mapping[str, bytes]) -> bool:
        """Return whether any of these partitions has an offset committed under another topic id than that in `ids`."""
        rows = ((self._topics.get(topic, {}).get(partition), ids.get(topic)) for topic, partition in partitions)
        return any(row is not None and not _matches_topic(row, topic_id) for row, topic_id in rows)

    def encode(self) -> msgspec.Raw:
        """Encode `rows` for a checkpoint. The result is cached, because inactive groups accumulate."""
        if self._encoded is None:
            self._encoded = msgspec.Raw(msgspec.msgpack.encode(self.rows()))
        return self._encoded

    def rows(self) -> tuple[TopicOffsets, ...]:
        return tuple((topic, tuple(rows_by_partition.values())) for topic, rows_by_partition in self._topics.items())


def make_offset_rows(
    offsets: Mapping[tuple[str, int], CommittedOffset], existing: Offsets, now_ms: int, ids: Mapping[str, bytes]
) -> tuple[TopicOffsets, ...]:
    """Validate an offset commit and convert it to replicated rows, with the commit time and topic ids.

    `existing` has the offsets that the group has already committed.

    Raises: OffsetMetadataTooLargeError, InvalidRequestError.
    """
    count = len(existing) + sum(key not in existing for key in offsets)
    if count > PARTITIONS_MAX:
        raise InvalidRequestError(
            f"The commit would give the group offsets for {count} partitions. The maximum is {PARTITIONS_MAX}."
        )
    topics: dict[str, list[OffsetRow]] = {}
    for (topic, partition), each in offsets.items():
        if len(each.metadata) > METADATA_CHARS_MAX:
            raise OffsetMetadataTooLargeError(
                f"The offset metadata has {len(each.metadata)} characters. The maximum is {METADATA_CHARS_MAX}."
            )
        commit_ms = each.commit_ms if each.commit_ms >= 0 else now_ms
        row = OffsetRow(partition, each.offset, each.leader_epoch, each.metadata, commit_ms, ids.get(topic, b""))
        topics.setdefault(topic, []).append(row)
    return tuple((topic, tuple(rows)) for topic, rows in topics.items())


def iter_partitions(topics: Iterable[TopicOffsets]) -> Iterator[tuple[str, int]]:
    for topic, rows in topics:
        for row in rows:
            yield topic, row.partition


def _matches_topic(row: OffsetRow, topic_id: bytes | None) -> bool:
    """Return False if the row was committed on a different topic with the same name."""
    return topic_id is None or row.topic_id in {b"", topic_id}


def _to_committed_offset(row: OffsetRow) -> CommittedOffset:
    return CommittedOffset(
        offset=row.offset, leader_epoch=row.leader_epoch, metadata=row.metadata, commit_ms=row.commit_ms
    )
