"""The limits of a topic, applied to the records of a file before any of them is stored.

The partition leader enforces the same limits (`sharding.shards.admission`), but batch by batch: when it rejects one
batch, the earlier ones are already stored.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from sharding.errors import InvalidRecordError, InvalidTimestampError, MessageTooLargeError, ShardingError
from sharding.shards.admission import TopicPolicy
from sharding.shards.event_time_rules import EventTimeRule
from sharding.shards.watermark_rules import TickRule
from sharding.topics.configs import select_event_time_configs
from store.encoding.compression import Compression
from store.model.byte_spans import make_spans
from store.model.events import Record
from store.model.timestamps import format_timestamp_ms
from store.records.batches import HEADER_BYTES, encode_batch, encode_headers

from .records import FileRecordBatch

# Upper bounds of the framing around a single record in a batch, and around one of its headers.
FRAMING_BYTES: Final = 256
HEADER_FRAMING_BYTES: Final = 10


class Violation(NamedTuple):
    """A record that the topic would reject, with the type of error that the partition leader would raise."""

    row: int
    cause: str
    error_type: type[ShardingError]


class TopicLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The records that a topic accepts at the node's time `now_ms`.

    `watermark_ms` is null unless the topic rejects late records and has a watermark. `event_time_configs` has the
    topic's `event.time.*` settings and `value.format`, and is empty unless its records get their timestamps from a
    field.
    """

    now_ms: int
    batch_bytes_max: int
    inflated_bytes_max: int
    after_max_ms: int
    before_max_ms: int
    is_log_append_time: bool
    is_compacted: bool
    is_rejecting_late: bool
    watermark_ms: int | None
    lateness_ms: int
    clock_ahead_ms: int | None
    event_time_configs: dict[str, str] = {}


def make_topic_limits(configs: Mapping[str, str], now_ms: int) -> TopicLimits:
    """Derive the limits from a topic's settings. The caller adds the watermark."""
    policy, rule = TopicPolicy.from_configs(configs), TickRule.from_configs(configs)
    return TopicLimits(
        now_ms=now_ms,
        batch_bytes_max=policy.batch_bytes_max,
        inflated_bytes_max=policy.inflated_bytes_max,
        after_max_ms=policy.after_max_ms,
        before_max_ms=policy.before_max_ms,
        is_log_append_time=policy.is_log_append_time,
        is_compacted=policy.is_compacted,
        # A timestamp that the leader assigns is never late.
        is_rejecting_late=policy.is_rejecting_late and not policy.is_log_append_time,
        watermark_ms=None,
        lateness_ms=rule.lateness_ms,
        clock_ahead_ms=rule.ahead_ms,
        event_time_configs=select_event_time_configs(configs) if policy.is_retimed else {},
    )


def find_violation(
    limits: TopicLimits, records: FileRecordBatch, compression: Compression = Compression.NONE
) -> Violation | None:
    """Return the first record that the topic would reject, if it is sent with the given compression."""
    records, untimed = apply_event_times(limits, records)
    checks = (
        _missing_keys(limits, records),
        untimed,
        _bad_times(limits, records),
        _oversized(limits, records, compression),
    )
    found = [violation for check in checks if (violation := next(check, None))]
    return min(found, key=lambda violation: violation.row, default=None)


def apply_event_times(limits: TopicLimits, records: FileRecordBatch) -> tuple[FileRecordBatch, Iterator[Violation]]:
    """Return the records with the timestamps that the leader will read from them, and those that it would reject.

    A timestamp is None if the record has no usable time, or if no time can cause a rejection.
    """
    if (rule := EventTimeRule.from_configs(limits.event_time_configs)) is None:
        return records, iter(())
    if not rule.is_rejecting_missing and not limits.is_rejecting_late:
        return records._replace(times_ms=[None] * len(records.values)), iter(())
    headers = make_spans([encode_headers(one) for one in records.headers])
    found = rule.make_reader().read(make_spans(records.values), make_spans(records.keys), headers)
    bounds = replace(rule, before_max_ms=limits.before_max_ms, after_max_ms=limits.after_max_ms).compute_bounds(
        limits.now_ms
    )
    times_ms = [one if bounds.least_ms <= one <= bounds.greatest_ms else None for one in found.times_ms.tolist()]
    cause = f"the record has no usable time in {rule.path.text}: correct it, or set event.time.missing=accept"
    # Only the leader can read Avro and Protobuf records.
    is_decided = rule.is_rejecting_missing and not found.missing_schemas
    rows = (
        row for row, value in enumerate(records.values) if is_decided and value is not None and times_ms[row] is None
    )
    return records._replace(times_ms=times_ms), (Violation(row, cause, InvalidRecordError) for row in rows)


def _missing_keys(limits: TopicLimits, records: FileRecordBatch) -> Iterator[Violation]:
    if limits.is_compacted and None in records.keys:
        cause = "the record has no key, and the topic is compacted: name a key column that has a value in every row"
        yield Violation(records.keys.index(None), cause, InvalidRecordError)


def _bad_times(limits: TopicLimits, records: FileRecordBatch) -> Iterator[Violation]:
    times_ms = [time_ms for time_ms in records.times_ms if time_ms is not None]
    if limits.is_log_append_time or not times_ms:
        return
    if find_time_problem(limits, min(times_ms)) or find_time_problem(limits, max(times_ms)):
        for row, time_ms in enumerate(records.times_ms):
            if time_ms is not None and (problem := find_time_problem(limits, time_ms)):
                yield Violation(row, f"the timestamp {format_timestamp_ms(time_ms)} {problem}", InvalidTimestampError)


def find_time_problem(limits: TopicLimits, time_ms: int) -> str | None:
    if time_ms > limits.now_ms + limits.after_max_ms:
        return (
            f"is more than {limits.after_max_ms} ms ahead of the clock: correct it, or raise the topic's "
            "message.timestamp.after.max.ms"
        )
    if time_ms < limits.now_ms - limits.before_max_ms:
        return (
            f"is more than {limits.before_max_ms} ms behind the clock: correct it, or raise the topic's "
            "message.timestamp.before.max.ms"
        )
    if limits.watermark_ms is not None and time_ms <= limits.watermark_ms:
        return (
            f"is late, because the topic is final up to {format_timestamp_ms(limits.watermark_ms)}: "
            "remove the record, or "
            "change the topic's late.policy from reject"
        )
    return None


def _oversized(limits: TopicLimits, records: FileRecordBatch, compression: Compression) -> Iterator[Violation]:
    safe_bytes = min(limits.batch_bytes_max, limits.inflated_bytes_max) - FRAMING_BYTES
    largest_bytes = sum(max(map(len, filter(None, column)), default=0) for column in (records.keys, records.values))
    if largest_bytes <= safe_bytes and not any(records.headers):
        return
    for row, (value, key, headers) in enumerate(zip(records.values, records.keys, records.headers, strict=True)):
        header_bytes = sum(HEADER_FRAMING_BYTES + len(name.encode()) + len(text or b"") for name, text in headers)
        if len(value or b"") + len(key or b"") + header_bytes <= safe_bytes:
            continue
        alone = [Record(0, 0, key, value, headers)]
        size_bytes = len(encode_batch(alone, base_offset=0, compression=compression))
        if size_bytes > limits.batch_bytes_max:
            problem = f"takes {size_bytes} bytes, and the topic accepts {limits.batch_bytes_max}"
        elif (size_bytes := len(encode_batch(alone, base_offset=0)) - HEADER_BYTES) > limits.inflated_bytes_max:
            problem = f"takes {size_bytes} bytes uncompressed, and the topic accepts {limits.inflated_bytes_max}"
        else:
            continue
        cause = f"the record {problem}: shorten it, or raise the topic's max.message.bytes"
        yield Violation(row, cause, MessageTooLargeError)
