"""Encodes the rows of a writer as `insert` does, and rejects those that the topic is certain to reject."""
# A dict's cells have unknown types, and `cast` would cost a call for each row:
# pyright: reportUnknownArgumentType=false

import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import cast

import orjson

from sharding.api.topics import Topic
from sharding.errors import ShardingError
from sharding.topics.batch_builder import RECORD_OVERHEAD_BYTES, NewRecord, compute_size_bounds, try_build_lone_batch
from sharding.topics.configs import get_int_config, is_compacted
from store.records.batches import HEADER_BYTES

from ...errors import InvalidArgumentError, TimesplitError
from ...wall_clock import wall_ms
from ..known_topics import replaces_times
from ..numpy_values import NUMPY_NUMBERS, are_safe_for_orjson
from ..records import JSON_OPTIONS, NUMPY_JSON_OPTIONS, Record, RecordConverter, Row, is_missing, to_key
from ..time_arguments import parse_record_time_ms
from ..whole_floats import convert_whole_floats, list_long_paths

EncodedRow = tuple[bytes | None, bytes | None, int | None, NewRecord | None, int]
"""The value, the key, the timestamp, the whole record if it has headers or a partition, and a bound of its size.

It is a plain tuple, because constructing any class would take longer than encoding the row.
"""


class RowEncoder:
    """`fetch_topic` returns the topic as it is now."""

    def __init__(
        self,
        time: str | None,
        key: str | None,
        serialize: Callable[[object], object],
        fetch_topic: Callable[[], Topic],
    ) -> None:
        self._time = time
        self._key = key
        self._serialize = serialize
        self._has_seen_numpy = False
        self._convert = self._serialize_and_note_numpy  # Binding the method for each row would cost time.
        self._fetch_topic = fetch_topic
        topic = fetch_topic()
        self._read_limits(topic)
        # The paths never change, so that a row which is written twice gets the same bytes.
        self._long_paths = list_long_paths(topic)

    def encode(self, row: Record | Row) -> EncodedRow:
        """Raise InvalidArgumentError if the row is invalid."""
        if type(row) is not dict or "_offset" in row:
            return self._encode_any(row)
        key = timestamp_ms = None
        options = NUMPY_JSON_OPTIONS if self._has_seen_numpy and are_safe_for_orjson(row.values()) else JSON_OPTIONS
        content = convert_whole_floats(row, self._long_paths) if self._long_paths else cast("object", row)
        try:
            value = orjson.dumps(content, self._convert, options)[:-1]
            size_bytes = RECORD_OVERHEAD_BYTES + len(value)
            if self._key is not None:
                key = to_key(self._key, row[self._key])
                size_bytes += len(key or b"")
            if self._time is not None:
                timestamp_ms = self._try_read_time_ms(row[self._time])
        except KeyError, orjson.JSONEncodeError, InvalidArgumentError:
            # The general path follows a path such as `device.id`, and describes errors.
            return self._encode_any(row)
        if size_bytes > self._safe_bytes_max or (timestamp_ms is None and self._time is not None):
            return self._encode_any(row)
        if key is None and self._is_compacted:
            return self._encode_any(row)
        return value, key, timestamp_ms, None, size_bytes

    def _serialize_and_note_numpy(self, value: object) -> object:
        if type(value) in NUMPY_NUMBERS:
            self._has_seen_numpy = True
        return self._serialize(value)

    def _try_read_time_ms(self, time: object) -> int | None:
        if is_missing(time):
            return None
        now_ms = wall_ms()
        timestamp_ms = parse_record_time_ms(time, now_ms)
        return timestamp_ms if self._allows_time(timestamp_ms, now_ms) else None

    def _encode_any(self, row: object) -> EncodedRow:
        if not isinstance(row, Record | Mapping):
            raise InvalidArgumentError(
                f"A writer takes one dict or timesplit.Record at a time, not {type(row).__name__}. Pass lists and"
                " tables to database.insert()."
            )
        now_ms = wall_ms()
        converter = RecordConverter(self._time, self._key, now_ms, self._serialize, self._long_paths)
        (record,) = converter.read(cast("Record | Row", row))
        if self._find_violation(record, now_ms) is not None:
            # The topic may have been altered. While the node is unreachable, the known limits apply.
            with suppress(TimesplitError, ShardingError):
                self._read_limits(self._fetch_topic())
            if (violation := self._find_violation(record, now_ms)) is not None:
                raise InvalidArgumentError(f"Invalid record: {violation}")
        whole = record if record.headers or record.partition is not None else None
        return record.value, record.key, record.timestamp_ms, whole, compute_size_bounds([record])[0]

    def _find_violation(self, record: NewRecord, now_ms: int) -> str | None:
        if record.key is None and self._is_compacted:
            return "It has no key, but the topic is compacted. Pass key= to writer(), and give each row a value for it."
        if compute_size_bounds([record])[0] > self._safe_bytes_max:
            size_bytes = len(try_build_lone_batch(record, now_ms, sys.maxsize) or b"")
            if size_bytes > self.message_bytes_max:
                return (
                    f"It has {size_bytes:,} bytes with the overhead of its batch, but the topic's max.message.bytes is"
                    f" {self.message_bytes_max:,}."
                )
        if record.partition is not None and not 0 <= record.partition < self._partition_count:
            return f"The topic has no partition {record.partition}. Its partition count is {self._partition_count}."
        if record.timestamp_ms is None or self._allows_time(record.timestamp_ms, now_ms):
            return None
        setting = "after" if record.timestamp_ms > now_ms else "before"
        return (
            f"Its timestamp {record.timestamp_ms} is further from the current time {now_ms} than the topic's"
            f" message.timestamp.{setting}.max.ms allows."
        )

    def _allows_time(self, timestamp_ms: int, now_ms: int) -> bool:
        return self._replaces_times or -self._before_ms_max <= timestamp_ms - now_ms <= self._after_ms_max

    def _read_limits(self, topic: Topic) -> None:
        configs = topic.configs
        self._partition_count = topic.partition_count
        self.message_bytes_max = get_int_config(configs, "max.message.bytes")
        self._safe_bytes_max = self.message_bytes_max - HEADER_BYTES
        self._is_compacted = is_compacted(configs)
        self._before_ms_max = get_int_config(configs, "message.timestamp.before.max.ms")
        self._after_ms_max = get_int_config(configs, "message.timestamp.after.max.ms")
        self._replaces_times = replaces_times(configs)
