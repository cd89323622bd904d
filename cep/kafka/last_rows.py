"""Finds the time of the last result row in an output topic."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from aiokafka.errors import TopicAuthorizationFailedError

from ..engine.app_changes import TopicRows
from ..engine.columns import Columns
from ..engine.records import ROW_HEADER, to_columns
from ..model.events import NEVER_MS
from .clients import Brokers, TopicPartition, Topics, fetch_high_watermarks
from .range_reader import RangeReader, open_consumer
from .record_samples import fetch_newest_records

SAMPLE_RECORDS: Final = 1_000
SCANNED_RECORDS_MAX: Final = 1_000_000


async def fetch_topic_rows(brokers: Brokers, topic: str) -> TopicRows:
    """Return whether a topic ever had records, which needs only Write, and its last row's time if it is readable."""
    async with Topics(brokers) as topics:
        if await topics.find_missing([topic]):
            return TopicRows(False, NEVER_MS)
        partitions = [TopicPartition(topic, number) for number in range(await topics.fetch_partition_count(topic))]
    ends = await fetch_high_watermarks(brokers, partitions)
    if not any(ends.values()):
        return TopicRows(False, NEVER_MS)
    try:
        sampled_ms = _find_last_ms(map(to_columns, await fetch_newest_records(brokers, topic, SAMPLE_RECORDS)))
        return TopicRows(True, await _scan_after(brokers, ends, sampled_ms))
    except TopicAuthorizationFailedError:
        return TopicRows()


async def fetch_remote_progress(brokers: Brokers, topic: str) -> dict[str, int]:
    """Return the time of the last row that each group has committed to a topic on another broker (`topic_sinks`)."""
    progress: dict[str, int] = {}
    async with Topics(brokers) as topics:
        for group in (one for one in await topics.list_groups() if one.endswith(f"/{topic}")):
            commit = (await topics.fetch_group_offsets(group)).get(TopicPartition(topic, 0))
            with suppress(ValueError):
                progress[group] = int("" if commit is None else commit.metadata)
    return progress


async def _scan_after(brokers: Brokers, partitions: Mapping[TopicPartition, int], last_ms: int) -> int | None:
    """Look for rows after `last_ms`, which precede the newest records if a task or an app was behind the others."""
    async with open_consumer(brokers, None) as consumer:
        ends = await consumer.end_offsets(list(partitions))
        found = await consumer.offsets_for_times(dict.fromkeys(partitions, max(0, last_ms + 1)))
        ranges = {one: range(first.offset, ends[one]) for one, first in found.items() if first is not None}
        if sum(map(len, ranges.values())) > SCANNED_RECORDS_MAX:
            return None
        reader = RangeReader(consumer, ranges)
        while reader.unread:
            last_ms = max(last_ms, _find_last_ms((await reader.poll(reader.unread)).values()))
    return last_ms


def _find_last_ms(batches: Iterable[Columns]) -> int:
    records = (one for columns in batches for _, one in columns.iter_records(range(len(columns))))
    return max((one.timestamp_ms for one in records if ROW_HEADER in dict(one.headers)), default=NEVER_MS)
