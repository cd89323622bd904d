"""The records of a partition that retention or a recovery has removed from its log, but that its runs still have.

Runs are sorted by time, and a channel delivers by offset. One scan of a split's timestamps therefore maps its offsets
to time ranges, so that each delivery reads only its own part of the runs.
"""

from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from typing import Final

import numpy as np

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, Record, TimeRange
from store.model.queries import EventsQuery, Order
from store.query.remote_source import read_event_keys
from store.runs.manifest import SplitManifest
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS

from ..api.streams import StreamApi
from ..shards.write_split import WriteSplit
from ..streams.local_topics import LocalTopics
from ..streams.stored_records import find_stored_offsets, iter_records, list_splits, open_offsets
from .record_codec import RECORDS_MAX

STEPS_MAX: Final = 1_024


class SealedHistory:
    """One partition's history, as this node's catalog lists it."""

    def __init__(
        self, topics: LocalTopics, get_stream: Callable[[str], StreamApi], topic_id: bytes, partition: int
    ) -> None:
        self._topics = topics
        self._get_stream = get_stream
        self._topic_id = topic_id
        self._partition = partition
        # The first offset and the lowest and highest timestamp of each step of the scanned range.
        self._steps = range(0)
        self._least_ms = self._greatest_ms = np.empty(0, np.int64)

    @property
    def _manifests(self) -> Sequence[SplitManifest]:
        local = self._topics.find_local(self._topic_id)
        return () if local is None or local.topic.is_compacted else local.history.published

    def iter_splits(self, first: int, end: int) -> Iterator[tuple[SplitManifest, range]]:
        """Yield the splits that may have offsets in a range, oldest first, with the bounds of all their offsets."""
        for manifest in list_splits(self._manifests, {self._partition: range(first, end)}):
            yield manifest, find_stored_offsets(manifest, self._partition)

    def find_first_offset(self, log_start: int) -> int:
        """Return the lowest offset of the runs and the log, even if DeleteRecords hides it."""
        return min((offsets.start for _, offsets in self.iter_splits(0, log_start)), default=log_start)

    def find_readable_offset(self, split: WriteSplit, offset: int, lost_end: int) -> int:
        """Return the offset from which a channel that is at `offset` can continue.

        Up to the oldest split's boundary, the runs have only the events that expired splits carried over. After a
        rewind from `lost_end`, that range must become a gap.
        """
        if offset >= split.log_start or not (manifests := self._manifests):
            return max(offset, split.log_start)
        if manifests[-1].last_tick.tick().cut_offset(self._partition) <= offset:
            return split.log_start
        boundary = manifests[0].boundary.tick().cut_offset(self._partition)
        first = max(self.find_first_offset(split.log_start), min(boundary, lost_end))
        return min(max(offset, first, split.deleted_end), split.log_start)

    def find_complete_offsets(self) -> range:
        """Return the range in which the runs have every record."""
        if not (manifests := self._manifests) or self._partition >= len(parts := manifests[-1].parts):
            return range(0)
        return range(manifests[0].boundary.tick().cut_offset(self._partition), parts[self._partition].carried_first)

    def find_split_end(self, offset: int, end_max: int) -> int:
        """Return the end offset of the split in which the record at `offset` arrived, or a bound of a lost one."""
        lost = () if (local := self._topics.find_local(self._topic_id)) is None else local.history.lost
        for manifest, offsets in self.iter_splits(offset, end_max):
            if manifest.number in lost:
                end_max = min(end_max, offsets.start if offsets.start > offset else offsets.stop)
        cuts = (one.last_tick.tick().cut_offset(self._partition) for one in self._manifests)
        return min(end_max, next((one for one in cuts if one > offset), end_max))

    def find_span(self, first: int, end: int) -> TimeRange:
        """Return a time range that covers the records in a range of offsets. It is empty only if there are none."""
        steps, spans = self._steps, list[tuple[int, int]]()
        if steps.start <= first < (stop := min(end, steps.stop)):
            rows = slice((first - steps.start) // steps.step, (stop - 1 - steps.start) // steps.step + 1)
            spans.append((int(self._least_ms[rows].min()), int(self._greatest_ms[rows].max()) + 1))
            first = stop
        spans += [(one.span.first_ms, one.span.end_ms) for one, _ in self.iter_splits(first, end)]
        spans = [one for one in spans if one[0] < one[1]] or [(0, 0)]
        return TimeRange(first_ms=min(one[0] for one in spans), end_ms=max(one[1] for one in spans))

    def estimate_bytes(self, first: int, end: int) -> int:
        """Estimate the stored size of a range of offsets."""
        return sum(
            one.size_bytes * (min(end, offsets.stop) - max(first, offsets.start)) // max(one.row_count, len(offsets))
            for one, offsets in self.iter_splits(first, end)
        )

    async def read(self, offset: int, end_max: int) -> tuple[int, AsyncGenerator[list[Record]]]:
        """Return the end of the next range of offsets, and its records. Raises: ShardingError, StoreError."""
        stream = self._get_stream(self._topics.get(self._topic_id).name)
        if not self._steps.start <= offset < self._steps.stop:
            await self._scan(stream, offset, self.find_split_end(offset, end_max))
        end = self.find_split_end(offset, min(offset + RECORDS_MAX, self._steps.stop))
        query = EventsQuery(span=self.find_span(offset, end), order=Order.ARRIVAL)
        return end, iter_records(stream, query, {self._partition: range(offset, end)}, self._manifests)

    async def _scan(self, stream: StreamApi, first: int, end: int) -> None:
        steps = range(first, end, (end - first) // STEPS_MAX + 1)
        least_ms, greatest_ms = (np.full(len(steps), one, np.int64) for one in (TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN))
        query, spans = EventsQuery(columns=EVENT_KEY_COLUMNS), {self._partition: range(first, end)}
        async with await open_offsets(stream, spans, query, self._manifests) as batches:
            async for batch in batches:
                timestamps, _, offsets = read_event_keys(batch)
                rows = (offsets - first) // steps.step
                np.minimum.at(least_ms, rows, timestamps)
                np.maximum.at(greatest_ms, rows, timestamps)
        self._steps, self._least_ms, self._greatest_ms = steps, least_ms, greatest_ms
