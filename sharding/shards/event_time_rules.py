"""The rules for topics that take event time from a field of the record (`event.time.path`). Pure.

A time is *usable* if it is not negative and within the topic's timestamp bounds. A record without one is *untimed*. It
borrows the highest timestamp before it in its partition, because any later time would move the watermark past a backlog
of old events (docs/decisions/0192).

A tombstone borrows that time too, so that it sorts after every value that it deletes. Only the leader applies these
rules, before it appends the batch, so replicas and replays never do.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import numpy as np

from store.decoding.event_times import EventTimeReader
from store.decoding.schema_cache import NO_SCHEMAS, SchemaCache
from store.model.blocks import BoolArray, Int64Array
from store.model.events import TIMESTAMP_MS_MAX
from store.model.field_paths import FieldPath
from store.model.time_formats import TimeFormat
from store.records.batches import TimeBounds

from ..topics.configs import AUTO_TIME_FORMAT, get_config, get_int_config, reads_lines

NO_TIME_MS: Final = 0
"""The timestamp of an untimed record in an empty partition of a topic without a watermark."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventTimeRule:
    """The topic settings that determine a record's event time. A `time_format` of None is detected per value."""

    path: FieldPath
    time_format: TimeFormat | None
    is_rejecting_missing: bool
    keeps_produced: bool
    before_max_ms: int
    after_max_ms: int
    reads_lines: bool = False

    @staticmethod
    def from_configs(configs: Mapping[str, str]) -> "EventTimeRule | None":
        """Return the topic's rule, or None if its records keep their producers' timestamps."""
        if not (path := get_config(configs, "event.time.path")):
            return None
        time_format = get_config(configs, "event.time.format")
        return EventTimeRule(
            path=FieldPath.parse(path),
            time_format=None if time_format == AUTO_TIME_FORMAT else TimeFormat(time_format),
            is_rejecting_missing=get_config(configs, "event.time.missing") == "reject",
            keeps_produced=get_config(configs, "event.time.keep.produced").lower() == "true",
            before_max_ms=get_int_config(configs, "message.timestamp.before.max.ms"),
            after_max_ms=get_int_config(configs, "message.timestamp.after.max.ms"),
            reads_lines=reads_lines(configs),
        )

    def make_reader(self, registered: SchemaCache = NO_SCHEMAS) -> EventTimeReader:
        return EventTimeReader(self.path, self.time_format, registered, reads_lines=self.reads_lines)

    def compute_bounds(self, now_ms: int) -> TimeBounds:
        """Return the lowest and the highest usable time."""
        return TimeBounds(max(0, now_ms - self.before_max_ms), min(TIMESTAMP_MS_MAX, now_ms + self.after_max_ms))


def find_usable(times_ms: Int64Array, bounds: TimeBounds) -> BoolArray:
    return (times_ms >= bounds.least_ms) & (times_ms <= bounds.greatest_ms)


def borrow_times(times_ms: Int64Array, is_usable: BoolArray, highest_ms: int, fence_ms: int) -> Int64Array:
    """Replace each unusable time by the highest one before it. `highest_ms` is that of the earlier batches.

    It is negative in an empty partition, whose first records then get a time that cannot move the watermark: the lowest
    one of their batch, or else the watermark itself, which is `fence_ms`. A partition that has only the timestamp
    `NO_TIME_MS` counts as empty, or one that gets only heartbeats would stay in 1970 for good.
    """
    is_empty = highest_ms <= NO_TIME_MS
    if is_empty and is_usable.any():
        highest_ms = int(times_ms[is_usable].min())
    elif is_empty:
        highest_ms = max(fence_ms, NO_TIME_MS)
    known_ms = np.where(is_usable, times_ms, highest_ms)
    borrowed_ms = np.maximum(np.maximum.accumulate(known_ms), highest_ms)
    return np.where(is_usable, times_ms, borrowed_ms)
