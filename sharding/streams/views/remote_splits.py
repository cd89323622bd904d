"""Reads a view's offsets in a sealed split through a holder, for a leader that does not store the split's runs.

A rank maps to the same record on every node, so the holder builds the batches, and the leader only passes them on.
"""

from functools import partial
from typing import Final

import msgspec

from store.index.tick_emission import ViewKind
from store.records.erasures import Erasure
from store.runs.manifest import ManifestKey, SplitManifest

from ...runtime.replica_calls import ReplicaCall
from ..local_topics import LocalTopic, StreamTopic
from ..query_snapshots import QuerySnapshots
from ..spread.calls import StreamCalls, TopicRequest, get_held_split
from .rank_ranges import EventKey
from .reader import Cursor, HiddenRecords, RankAndTime, ViewReader


class FetchRanks(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """The arguments of `ViewReader.fetch`. The response has the batches and the cursor."""

    ranks: tuple[int, int]
    bytes_max: int
    after: EventKey | None
    deleted_ends: list[int] | None
    erased: dict[int, list[Erasure]]


class FindRank(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Finds the first event at or after a time, or with None the first with the highest timestamp."""

    timestamp_ms: int | None


class ViewRequest(TopicRequest, frozen=True):
    split: ManifestKey
    kind: ViewKind
    index: int
    operation: FetchRanks | FindRank


READ_VIEW: Final = ReplicaCall(138, ViewRequest, object, is_idempotent=True)


class RemoteSplits:
    """Sends and serves READ_VIEW. The methods raise NotLeaderError if no holder responds, so that consumers retry."""

    def __init__(self, calls: StreamCalls, snapshots: QuerySnapshots) -> None:
        self._calls = calls
        self._snapshots = snapshots
        calls.serve(READ_VIEW, self._serve)

    async def fetch(
        self, topic: StreamTopic, manifest: SplitManifest, reader: ViewReader, operation: FetchRanks
    ) -> tuple[list[memoryview], Cursor | None]:
        request = ViewRequest(topic.topic_id, manifest.key, reader.kind, reader.index, operation)
        batches, cursor = await self._calls.call_holder(
            topic, manifest, READ_VIEW.returning(tuple[list[bytes], Cursor | None]), request
        )
        return [*map(memoryview, batches)], cursor

    async def find(
        self, topic: StreamTopic, manifest: SplitManifest, reader: ViewReader, timestamp_ms: int | None
    ) -> RankAndTime | None:
        request = ViewRequest(topic.topic_id, manifest.key, reader.kind, reader.index, FindRank(timestamp_ms))
        found = await self._calls.call_holder(topic, manifest, READ_VIEW.returning(list[RankAndTime]), request)
        return found[0] if found else None

    async def _serve(self, local: LocalTopic, request: ViewRequest) -> object:
        load = (await get_held_split(local, request.split)).load_rank_ranges
        reader, operation = ViewReader(request.kind, request.index), request.operation
        if isinstance(operation, FetchRanks):
            hidden = HiddenRecords(operation.deleted_ends, operation.erased)
            fetch = partial(reader.fetch, [load], operation.ranks, operation.bytes_max, operation.after, hidden)
            return await self._snapshots.run_in_thread(local, fetch)
        time_ms = operation.timestamp_ms
        find = partial(reader.find_latest, load) if time_ms is None else partial(reader.find_by_time, load, time_ms)
        found = await self._snapshots.run_in_thread(local, find)
        return [] if found is None else [found]
