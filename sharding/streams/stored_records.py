"""Reads records by offset through queries, which find them on any node or in the bucket, and hide erased ones.

Edge sync, standbys and the search for erased keys all get the records that have left a log from here.
"""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import TYPE_CHECKING, cast

import anyio.to_thread

from store.model.events import Record, TimeRange
from store.model.queries import EventsQuery
from store.records.event_rows import RECORD_COLUMNS, select_offsets, to_records
from store.runs.manifest import SplitManifest

from ..api.consistency import Consistency, ConsistencyLevel
from ..api.streams import StreamApi
from ..errors import LostSplitError

if TYPE_CHECKING:
    import pyarrow as pa

type Batches = aclosing[AsyncGenerator[pa.RecordBatch]]


def find_stored_offsets(manifest: SplitManifest, partition: int) -> range:
    """Return the bounds of a partition's offsets in a split."""
    intervals = manifest.parts[partition].intervals if partition < len(manifest.parts) else ()
    return range(intervals[0][0], intervals[-1][1]) if intervals else range(0)


def list_splits(manifests: Sequence[SplitManifest], spans: Mapping[int, range]) -> list[SplitManifest]:
    """Return the splits that may have some of these offsets."""

    def overlaps(manifest: SplitManifest, partition: int) -> bool:
        stored, span = find_stored_offsets(manifest, partition), spans[partition]
        return max(stored.start, span.start) < min(stored.stop, span.stop)

    return [manifest for manifest in manifests if any(overlaps(manifest, partition) for partition in spans)]


async def open_offsets(
    stream: StreamApi, spans: Mapping[int, range], query: EventsQuery, manifests: Sequence[SplitManifest] | None = None
) -> Batches:
    """Run a query for a range of offsets in each partition. Raises: ShardingError, StoreError.

    With the topic's `manifests`, it opens only the splits that have those offsets, and any other split may be lost.
    """
    query = replace(query, conditions=select_offsets(spans))
    if manifests is None:
        return await _open(stream, query)
    splits = list_splits(manifests, spans)
    first_ms = max(query.span.first_ms, min((one.span.first_ms for one in splits), default=0))
    end_ms = min(query.span.end_ms, max((one.span.end_ms for one in splits), default=0))
    query = replace(query, span=TimeRange(first_ms=first_ms, end_ms=max(first_ms, end_ms)))
    return await _open(stream, query, frozenset(one.number for one in splits))


async def _open(stream: StreamApi, query: EventsQuery, splits: frozenset[int] = frozenset()) -> Batches:
    try:
        found = await stream.events(query)
    except LostSplitError:
        if not splits:
            raise
        found = await stream.events(query, consistency=Consistency(level=ConsistencyLevel.EVENTUAL))
        freshness = found.meta.freshness
        if freshness.missing_partitions or splits.intersection(freshness.incomplete_splits):
            await cast("AsyncGenerator[pa.RecordBatch]", found.batches).aclose()
            raise
    return aclosing(cast("AsyncGenerator[pa.RecordBatch]", found.batches))


async def iter_records(
    stream: StreamApi,
    query: EventsQuery,
    spans: Mapping[int, range] | None = None,
    manifests: Sequence[SplitManifest] | None = None,
) -> AsyncGenerator[list[Record]]:
    """Yield the records of a query in pages. For `spans` and `manifests`, see `open_offsets`."""
    query = replace(query, columns=RECORD_COLUMNS)
    opening = _open(stream, query) if spans is None else open_offsets(stream, spans, query, manifests)
    async with await opening as batches:
        async for batch in batches:
            if len(batch):
                yield await anyio.to_thread.run_sync(to_records, batch)
