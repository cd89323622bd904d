"""Reads fixed offset ranges, for commands that must end although their topics keep growing."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from ..engine.columns import Columns
from ..engine.records import to_columns
from ..errors import SourceError
from .clients import Brokers, Consumer, TopicPartition, is_offset_out_of_range, new_consumer, pause_only

POLL_MS: Final = 100
RECORDS_MAX: Final = 8_192
# A fetch at the end of one range delays the first fetch of the next for this long.
FETCH_WAIT_MS: Final = 20
# The longest transaction that a broker allows by default may hold a reader back for this long.
STALL_S: Final = 900.0


class TimeSpan(NamedTuple):
    """A half-open range of timestamps, [since, end)."""

    since_ms: int
    end_ms: int


@asynccontextmanager
async def open_consumer(brokers: Brokers, group: str | None) -> AsyncGenerator[Consumer]:
    """Start a consumer that joins no group. With a `group`, which needs authorization, it returns `Columns`."""
    consumer = new_consumer(brokers, group, fetch_wait_ms=FETCH_WAIT_MS)
    try:
        await consumer.start()
        yield consumer
    finally:
        await consumer.stop()


class RangeReader:
    """Takes over a consumer to read an offset range of each partition. `unread` has the unfinished partitions."""

    def __init__(self, consumer: Consumer, ranges: Mapping[TopicPartition, range]) -> None:
        self._consumer = consumer
        self._ranges = ranges
        self._positions = {partition: offsets.start for partition, offsets in ranges.items() if offsets}
        self.unread = set(self._positions)
        if self.unread:
            consumer.assign(list(self.unread))
        for partition, offset in self._positions.items():
            consumer.seek(partition, offset)

    async def poll(self, wanted: set[TopicPartition]) -> dict[TopicPartition, Columns]:
        """Return the next records of these unread partitions, which may exceed their ranges. Raises SourceError."""
        pause_only(self._consumer, self._positions.keys() - wanted)
        names = ", ".join(sorted({one.topic for one in wanted}))
        try:
            async with asyncio.timeout(STALL_S):
                while True:
                    fetched = await self._consumer.getmany(timeout_ms=POLL_MS, max_records=RECORDS_MAX)
                    positions = {one: await self._consumer.position(one) for one in wanted}
                    if not positions.items() <= self._positions.items():
                        break
        except TimeoutError as error:
            raise SourceError(
                f"The broker has returned no records of {names} for {STALL_S:.0f} s. Check the cluster and its open"
                " transactions, and try again."
            ) from error
        except Exception as error:
            if is_offset_out_of_range(error):
                raise SourceError(f"Records of {names} were deleted before they could be read.") from error
            raise
        self._positions |= positions
        self.unread -= {one for one, offset in positions.items() if offset >= self._ranges[one].stop}
        return {one: to_columns(records) for one, records in fetched.items() if records}


async def read_span(
    consumer: Consumer, ranges: Mapping[TopicPartition, range], span: TimeSpan
) -> AsyncIterator[tuple[Columns, list[int]]]:
    """Yield records, with the indexes of the retained ones that are within both their offset range and the span."""
    if not (partitions := [one for one, offsets in ranges.items() if offsets]):
        return
    # The stable ends are fetched first, because a lookup by time does not find the records after them.
    stable = await consumer.end_offsets(partitions)
    if span.since_ms < 0:  # Brokers cannot look up a time before 1970.
        firsts = await consumer.beginning_offsets(partitions)
    else:
        found = await consumer.offsets_for_times(dict.fromkeys(partitions, span.since_ms))
        firsts = {one: stable[one] if (first := found[one]) is None else first.offset for one in partitions}
    starts = {one: max(firsts[one], min(ranges[one].start, stable[one])) for one in partitions}
    reader = RangeReader(consumer, {one: range(starts[one], ranges[one].stop) for one in partitions})
    while reader.unread:
        for partition, records in (await reader.poll(reader.unread)).items():
            offsets, pairs = ranges[partition], enumerate(zip(records.offsets, records.timestamps, strict=True))
            if rows := [row for row, (offset, ms) in pairs if span.since_ms <= ms < span.end_ms and offset in offsets]:
                yield records, rows
