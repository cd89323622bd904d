"""Finds the records of a delivery that have returned to their own topic through a cycle (docs/decisions/0080).

Such a record has an origin header with the source name under which this topic is synced. That is no proof, because two
hops of a chain may use one name. A name is unique within its topic, though, so all records that have taken the same
*path* of names come from one topic. The records of each path are compared with those at their origin's offsets.
Even equal records may be chance, so none is suspected if the sender knows that it has nothing from this topic.
"""

import re
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, NamedTuple

import anyio.to_thread

from store.decoding.lenient_json import is_too_deep, strip_prefix, try_parse_object
from store.model.events import Record, TimeRange
from store.model.queries import EventsQuery
from store.records.headers import read_headers
from store.records.tables import Headers, RecordTable

from ..api.partitions import PartitionReadsApi
from ..api.sources import SOURCE_HEADER
from ..api.streams import StreamsApi
from ..api.topics import Topic
from ..shards.outbound_channel import OutboundChannel
from ..streams.local_topics import LocalTopics
from ..streams.stored_records import iter_records
from .messages import Delivery
from .sealed_history import SealedHistory

# A delivery has several paths only if several hops use this topic's source name.
PATHS_MAX: Final = 64
_ORIGIN: Final = re.compile(rb"([^/]+)/(\d{1,3}):(\d{1,18})")

HopNames = tuple[str, ...]


class Suspect(NamedTuple):
    """A row that may be a copy of this topic's record at a place. That record had `hop_count` origins."""

    row: int
    partition: int
    offset: int
    hop_count: int


def may_return(own: OutboundChannel | None, delivery: Delivery) -> bool:
    """Return whether a delivery may have records of the topic that has the channel `own`."""
    # Unless the channel was the first under its source name, records may have left under another sync id.
    if own is None or not own.is_open or own.divergence is not None or own.resumed_offset is not None:
        return True
    if delivery.upstream_ids is None:
        return own.sync_id != delivery.unrelated_id
    return own.sync_id in delivery.upstream_ids


def group_suspects(table: RecordTable[bytes], own_name: str, source: str) -> dict[HopNames, list[Suspect]]:
    """Group the rows with an origin `own_name` by their path from there. Raises: BatchError."""
    prefix, paths = f"{own_name}/".encode(), dict[HopNames, list[Suspect]]()
    for row, section in enumerate(table.headers):
        if prefix not in section:
            continue
        origins = _read_origins(section)
        names = (*(one.partition(b"/")[0].decode(errors="replace") for one in origins), source)
        for at in [at for at, name in enumerate(names[:-1]) if name == own_name][::-1][:PATHS_MAX]:
            if (found := _ORIGIN.fullmatch(origins[at])) and (len(paths) < PATHS_MAX or names[at:] in paths):
                paths.setdefault(names[at:], []).append(Suspect(row, int(found[2]), int(found[3]), at))
    return paths


@dataclass(frozen=True, slots=True)
class CycleFinder:
    reads: PartitionReadsApi
    streams: StreamsApi
    topics: LocalTopics

    async def is_cycle(
        self, topic: Topic, table: RecordTable[bytes], path: HopNames, suspects: Sequence[Suspect], *, keeps_times: bool
    ) -> bool | None:
        """Return whether a path begins at this topic, or None if it no longer has the records that would show it."""

        def is_copy(one: Suspect, own: Record) -> bool:
            return (
                (not keeps_times or own.timestamp_ms == table.timestamps[one.row])
                and _list_origins(own.headers) == _read_origins(table.headers[one.row])[: one.hop_count]
                and _is_same(own.key, table.keys[one.row], ())
                and _is_same(own.value, table.values[one.row], path)
            )

        # A sample rules out most paths, and gives the time range of the originals.
        times: list[int] = []
        for one in (sample := dict.fromkeys((suspects[-1], suspects[len(suspects) // 2], suspects[0]))):
            if one.partition >= topic.partition_count:
                return False
            ((log_start, end_offset),) = await self.reads.read_offset_ranges([(topic, one.partition)])
            if one.offset >= end_offset:
                return False
            if (own := await self._find_record(topic, one, log_start)) is None:
                continue
            if not is_copy(one, own):
                return False
            times.append(own.timestamp_ms)
        if not times:
            return None
        span = TimeRange(first_ms=min(times), end_ms=max(times) + 1)
        return await self._compare_all(topic, span, [one for one in suspects if one not in sample], is_copy)

    async def _compare_all(
        self, topic: Topic, span: TimeRange, suspects: Sequence[Suspect], is_copy: Callable[[Suspect, Record], bool]
    ) -> bool:
        places: dict[int, dict[int, Suspect]] = {}
        for one in suspects:
            places.setdefault(one.partition, {})[one.offset] = one
        for partition, by_offset in places.items():
            spans = {partition: range(min(by_offset), max(by_offset) + 1)}
            async with aclosing(iter_records(self.streams.get(topic.name), EventsQuery(span=span), spans)) as pages:
                async for page in pages:
                    matches = (is_copy(by_offset[own.offset], own) for own in page if own.offset in by_offset)
                    if not await anyio.to_thread.run_sync(all, matches):
                        return False
        return True

    async def _find_record(self, topic: Topic, place: Suspect, log_start: int) -> Record | None:
        partition, offset = place.partition, place.offset
        if offset < log_start:
            history = SealedHistory(self.topics, self.streams.get, topic.topic_id.bytes, partition)
            span = history.find_span(offset, offset + 1)
        elif (found := await self.reads.find_by_offset(topic, partition, offset)) is not None:
            span = TimeRange(first_ms=found.timestamp_ms, end_ms=found.timestamp_ms + 1)
        else:
            return None
        query, spans = EventsQuery(span=span, limit_count=1), {partition: range(offset, offset + 1)}
        async with aclosing(iter_records(self.streams.get(topic.name), query, spans)) as pages:
            return page[0] if (page := await anext(pages, None)) else None


def _list_origins(headers: Headers) -> list[bytes]:
    return [value or b"" for name, value in headers if name == SOURCE_HEADER]


def _read_origins(section: bytes) -> list[bytes]:
    return _list_origins(read_headers(memoryview(section), 0, len(section), "replace"))


def _is_same(own: bytes | None, copy: bytes | None, path: HopNames) -> bool:
    """Compare two keys or values, apart from the schema id and the source fields that a hop may have set."""
    if own is None or copy is None:
        return own == copy
    if (own := strip_prefix(own)) == (copy := strip_prefix(copy)):
        return True
    before, after = (None if is_too_deep(one) else try_parse_object(one) for one in (own, copy))
    if before is None or after is None:
        return False
    return before | {name: member for name, member in after.items() if member in path} == after
