"""The group offsets of a cut. A standby reads them twice a second, so only the groups that change are decoded."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final
from uuid import UUID

import msgspec

from ..api.cuts import GroupOffset
from ..api.mirrored_offsets import NO_OFFSET
from ..cluster.catalog import TopicRecord
from ..cluster.view_names import KINDS_BY_LENGTH, view_id, view_name
from ..groups.coordinator_state import CapturedOffsets
from ..groups.offset_origins import OffsetOrigins, OriginRow
from .checksums import compute_checksum

NO_ORIGINS: Final[tuple[OriginRow, ...]] = ()


def is_followed(offset: GroupOffset) -> bool:
    """Return whether the offset has been copied from a source, even if a client has changed it since."""
    return offset.origin is not None and offset.origin.source_offset not in {None, NO_OFFSET}


@dataclass(frozen=True)
class GroupOffsets:
    """The offsets of one group, by topic and partition, and the stored form from which they were decoded."""

    offsets: list[GroupOffset]
    encoded: bytes | None
    origins: tuple[OriginRow, ...]

    @cached_property
    def checksum(self) -> bytes:
        return compute_checksum(self.offsets)

    @cached_property
    def is_followed(self) -> bool:
        return any(map(is_followed, self.offsets))

    @cached_property
    def commits(self) -> list[tuple[str, str, int, int, str]]:
        committed = (one for one in self.offsets if one.offset != NO_OFFSET)
        return [(one.group, one.topic, one.partition, one.offset, one.metadata) for one in committed]


@dataclass(frozen=True)
class OffsetTable:
    """The offsets by group. A group may have none."""

    groups: Mapping[str, GroupOffsets]

    def __iter__(self) -> Iterator[GroupOffset]:
        return (offset for group in self.groups.values() for offset in group.offsets)

    @cached_property
    def checksums(self) -> dict[str, bytes]:
        return {name: group.checksum for name, group in self.groups.items() if group.offsets}

    @cached_property
    def followed_groups(self) -> frozenset[str]:
        return frozenset(name for name, group in self.groups.items() if group.is_followed)

    @cached_property
    def followed_commits(self) -> msgspec.Raw:
        """The sorted and encoded commits of the followed groups."""
        commits = [commit for name in sorted(self.followed_groups) for commit in self.groups[name].commits]
        return msgspec.Raw(msgspec.msgpack.encode(commits))


class OffsetDecoder:
    """Keeps its last table, whose unchanged groups the next one shares."""

    def __init__(self) -> None:
        self._topics: list[tuple[str, bytes]] = []
        self._captured: Sequence[CapturedOffsets] = ()
        self._ids: dict[str, bytes] = {}
        self._table = OffsetTable({})

    async def decode(self, captured: Sequence[CapturedOffsets], records: Sequence[TopicRecord]) -> OffsetTable:
        """Return the offsets in these topics and their views."""
        topics = [(record.name, record.topic_id) for record in records]
        if topics == self._topics and captured == self._captured:
            return self._table
        has_same_topics = topics == self._topics
        ids = self._ids if has_same_topics else _map_ids(records)
        known: Mapping[str, GroupOffsets] = self._table.groups if has_same_topics else {}
        groups: dict[str, GroupOffsets] = {}
        for shard_offsets in captured:
            origins = dict(shard_offsets.origins)
            for name in dict.fromkeys([*shard_offsets.encoded, *origins]):
                group, stored = known.get(name), (shard_offsets.encoded.get(name), origins.get(name, NO_ORIGINS))
                if group is None or (group.encoded, group.origins) != stored:
                    group = GroupOffsets([*_list_offsets(name, shard_offsets, stored[1], ids)], *stored)
                    await asyncio.sleep(0)
                groups[name] = group
        self._topics, self._captured, self._ids, self._table = topics, captured, ids, OffsetTable(groups)
        return self._table


def _map_ids(records: Sequence[TopicRecord]) -> dict[str, bytes]:
    ids = {record.name: record.topic_id for record in records}
    for record in records:
        for kind in KINDS_BY_LENGTH:
            ids[view_name(record.name, kind)] = view_id(UUID(bytes=record.topic_id), kind).bytes
    return ids


def _list_offsets(
    group_id: str, captured: CapturedOffsets, origin_rows: tuple[OriginRow, ...], ids: Mapping[str, bytes]
) -> Iterator[GroupOffset]:
    committed, origins = captured.decode(group_id).find(None, ids), OffsetOrigins([(group_id, origin_rows)])
    for key in sorted({*committed, *origins.list_partitions(group_id)}):
        if key[0] not in ids:
            continue
        commit = committed.get(key)
        origin = origins.find(group_id, key, ids[key[0]])
        # Clients can commit a negative offset, which means none.
        if commit is not None and commit.offset >= 0:
            yield GroupOffset(group_id, *key, commit.offset, commit.metadata, origin)
        elif origin is not None:
            yield GroupOffset(group_id, *key, NO_OFFSET, "", origin)
