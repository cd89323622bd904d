"""Keeps the batches of one insert from making each other late, and counts the records that are late regardless."""

import secrets
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import lru_cache
from typing import Final, NamedTuple

import numpy as np

from store.model.blocks import Int64Array
from store.model.byte_spans import make_spans
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.records.batches import encode_headers

from ..api.streams import StreamsApi
from ..api.topics import Topic
from ..errors import ShardingError
from ..shards.event_time_rules import EventTimeRule
from ..shards.watermark_rules import STALL_MS
from ..topics.batch_builder import Headers, NewRecord, RecordColumns
from ..topics.configs import get_int_config

UNKNOWN_TIMES: Final = np.array([TIMESTAMP_MS_MIN, TIMESTAMP_MS_MAX], np.int64)
"""Stands for times that only the leader can read, because they need a writer schema."""

_make_reader = lru_cache(maxsize=64)(EventTimeRule.make_reader)


class Lateness(NamedTuple):
    """`failure` is the reason why the watermark could not be held."""

    late_count: int = 0
    failure: str = ""

    def list_warnings(self, topic: str) -> list[str]:
        warnings: list[str] = []
        if self.late_count:
            subject = "1 record is" if self.late_count == 1 else f"{self.late_count:,} records are"
            warnings.append(
                f"{subject} late, because the watermark of {topic} was already past that time. Queries include late"
                " records, but the final windows of materialized views and of cep apps do not. To recompute those of a"
                " view, use REFRESH MATERIALIZED VIEW. For an app, run: timesplit cep backfill APP --since TIME"
                " --include-late --to NEW_TOPIC"
            )
        if self.failure:
            warnings.append(
                f"The watermark of {topic} could not be held, so records that are out of order may have become late."
                f" {self.failure} To list the late records, run: timesplit events {topic} --where _late=true"
            )
        return warnings


def read_column_times(
    configs: Mapping[str, str],
    timestamps: Sequence[int | None],
    values: Sequence[bytes | None],
    keys: Sequence[bytes | None],
    headers: Sequence[Headers],
) -> Int64Array:
    """Return the event times in a topic with these settings, without those that come from a clock or are borrowed."""
    if (rule := EventTimeRule.from_configs(configs)) is None:
        given = [one for one in timestamps if one is not None] if None in timestamps else timestamps
        # The leader rejects a timestamp that is out of range.
        with suppress(OverflowError):
            return np.array(given, np.int64)
        return UNKNOWN_TIMES
    encoded = [*map(encode_headers, headers)] if any(headers) else [encode_headers(())] * len(values)
    found = _make_reader(rule).read(make_spans(values), make_spans(keys), make_spans(encoded))
    return UNKNOWN_TIMES if found.missing_schemas else found.times_ms[found.times_ms >= 0]


def read_event_times(configs: Mapping[str, str], records: Sequence[NewRecord]) -> Int64Array:
    if isinstance(records, RecordColumns):
        keys, headers = records.keys or [None] * len(records), [()] * len(records)
        return read_column_times(configs, records.timestamps or (), records.values, keys, headers)
    timestamps = [one.timestamp_ms for one in records]
    whole = records if configs.get("event.time.path") else ()
    values, keys = [one.value for one in whole], [one.key for one in whole]
    return read_column_times(configs, timestamps, values, keys, [one.headers for one in whole])


def read_upload_times(configs: Mapping[str, str], records: Sequence[NewRecord], now_ms: int) -> Int64Array:
    """Return the event times, and the current time if only some records have one, since the others may get that."""
    times_ms = read_event_times(configs, records)
    if configs.get("event.time.path"):  # The other records borrow the times of these.
        return times_ms
    is_mixed = times_ms is not UNKNOWN_TIMES and 0 < len(times_ms) < len(records)
    return np.append(times_ms, now_ms) if is_mixed else times_ms


def select_on_time(times_ms: Int64Array, watermark_ms: int | None) -> Int64Array:
    return times_ms if watermark_ms is None or times_ms is UNKNOWN_TIMES else times_ms[times_ms > watermark_ms]


def count_late(times_ms: Int64Array, watermark_ms: int | None) -> int:
    return len(times_ms) - len(select_on_time(times_ms, watermark_ms))


def exclude_from_lateness(
    lateness: Lateness, configs: Mapping[str, str], times_ms: Int64Array, dropped: Iterable[NewRecord]
) -> Lateness:
    """Stop counting the late records that were dropped as duplicates. `times_ms` are the times that were counted."""
    last_late_ms = int(np.sort(times_ms)[lateness.late_count - 1])
    dropped_count = count_late(read_event_times(configs, list(dropped)), last_late_ms)
    return lateness._replace(late_count=lateness.late_count - dropped_count)


@asynccontextmanager
async def hold_watermark(
    streams: StreamsApi, topic: Topic, times_ms: Int64Array, now_ms: int, *, is_atomic: bool, may_wait: bool
) -> AsyncGenerator[Lateness]:
    """Hold the watermark while records with these times are appended, if some of them could make others late.

    `is_atomic` means that they are one batch. Without `may_wait`, nothing is committed, so nothing is held.
    """
    watermark_ms = streams.find_fenced_ms(topic)
    on_time_ms = select_on_time(times_ms, watermark_ms)
    floor_ms = None if is_atomic or not _may_overtake(topic.configs, on_time_ms) else int(on_time_ms.min())
    # A node without a partition of the topic learns the watermark by releasing a lease that does not exist.
    needs_watermark = watermark_ms is None and times_ms.min() < now_ms - get_int_config(topic.configs, "lateness.ms")
    if not may_wait or (floor_ms is None and not needs_watermark):
        yield Lateness(count_late(times_ms, watermark_ms))
        return
    lease_id, failure = secrets.token_hex(8), ""
    try:
        watermark_ms = (await streams.set_lease(topic, lease_id, floor_ms)).watermark
    except ShardingError as error:
        floor_ms, failure = None, "" if floor_ms is None else str(error)
    try:
        yield Lateness(count_late(times_ms, watermark_ms), failure)
    finally:
        if floor_ms is not None:
            with suppress(ShardingError):  # The lease then expires.
                await streams.set_lease(topic, lease_id, None)


def _may_overtake(configs: Mapping[str, str], times_ms: Int64Array) -> bool:
    """Return whether the latest of these times can move the watermark to the earliest."""
    # With a short `idle.ms`, the topic can become idle between two batches.
    lateness_ms = get_int_config(configs, "lateness.ms") if get_int_config(configs, "idle.ms") >= STALL_MS else 0
    return len(times_ms) > 1 and int(times_ms.max()) - int(times_ms.min()) >= lateness_ms
