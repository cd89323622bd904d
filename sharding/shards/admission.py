"""Validation of produced batches: the leader checks size, records and timestamps before it appends.

The rules are those of Kafka's LogValidator, plus limits on the decompressed size. `idempotent_producers` checks
sequence numbers, and `store.records.batches.validate_batch` checks the header. This module does no I/O.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from store import errors as store_errors
from store import kernel
from store.encoding.compression import Compression
from store.model.ticks import LatePolicy
from store.records.batches import (
    CONTROL,
    HEADER_BYTES,
    INFLATED_BYTES_MAX,
    LOG_APPEND_TIME,
    RECORD_BYTES_MIN,
    BatchHeader,
    TimeBounds,
    find_keyless_records,
    make_header,
    time_bounds,
    validate_batch,
)

from ..errors import InvalidRecordError, InvalidTimestampError, MessageTooLargeError, ShardingError
from ..topics.configs import get_config, get_int_config, is_compacted, is_view_enabled, late_policy, reads_lines

# The maximum decompressed size of a batch in a topic with a schema, views, `event.time.path` or `deduplicate.ms`. Part
# of the work on it blocks the event loop. Producers limit a batch before they compress it, usually to 1 MiB.
STREAM_BYTES_MAX = 16 * 1024 * 1024
# Validating this many records holds the GIL for 10 ms.
RECORDS_MAX = 150_000

# A batch within these limits is validated on the event loop. That takes about a millisecond, which is not much longer
# than waking a thread.
BRIEF_RECORDS_MAX = 10_000
BRIEF_RECORDS_MAX_PURE = 1_000  # without the compiled kernel
BRIEF_COMPRESSED_BYTES_MAX = 32 * 1024
BRIEF_INFLATED_BYTES_MAX = 128 * 1024

# The check of a larger compressed batch too often turns out not to be brief, and would be repeated.
SMALL_BYTES_MAX = 8 * 1024

KEYLESS_MESSAGE = "The topic is compacted, so every record needs a key."


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicPolicy:
    """The topic settings that batch validation needs, parsed once per configuration change.

    A batch that decompresses to more than `inflated_bytes_max`, or has more than `records_max` records, is rejected as
    a decompression bomb. `compares_points` is true if the topic has both `deduplicate.ms` and `value.format=line`.
    """

    batch_bytes_max: int
    inflated_bytes_max: int
    after_max_ms: int
    before_max_ms: int
    is_log_append_time: bool
    is_rejecting_late: bool
    is_compacted: bool
    is_retimed: bool = False
    deduplicate_ms: int = 0
    compares_points: bool = False

    @property
    def records_max(self) -> int:
        """The record limit per batch. It is never lower than the number of records that fit without compression."""
        return max(RECORDS_MAX, self.batch_bytes_max // RECORD_BYTES_MIN)

    @staticmethod
    def from_configs(configs: Mapping[str, str]) -> "TopicPolicy":
        batch_bytes_max = get_int_config(configs, "max.message.bytes")
        is_retimed = bool(get_config(configs, "event.time.path"))
        deduplicate_ms = get_int_config(configs, "deduplicate.ms")
        is_decoded = "schema" in configs or is_view_enabled(configs) or is_retimed or deduplicate_ms > 0
        return TopicPolicy(
            batch_bytes_max=batch_bytes_max,
            inflated_bytes_max=max(STREAM_BYTES_MAX, batch_bytes_max) if is_decoded else INFLATED_BYTES_MAX,
            after_max_ms=get_int_config(configs, "message.timestamp.after.max.ms"),
            before_max_ms=get_int_config(configs, "message.timestamp.before.max.ms"),
            is_log_append_time=get_config(configs, "message.timestamp.type") == "LogAppendTime",
            is_rejecting_late=late_policy(configs) is LatePolicy.REJECT,
            is_compacted=is_compacted(configs),
            is_retimed=is_retimed,
            deduplicate_ms=deduplicate_ms,
            compares_points=deduplicate_ms > 0 and reads_lines(configs),
        )


def check_records(
    policy: TopicPolicy, batch: memoryview, header: BatchHeader, *, is_brief: bool = False
) -> TimeBounds | None:
    """Validate every record of a produced batch, and return the batch's exact minimum and maximum timestamp.

    With `is_brief`, return None instead if validation would block the event loop for too long.

    Raises: MessageTooLargeError, InvalidRequestError, InvalidRecordError.
    """
    check_header(policy, batch, header)
    inflated_bytes_max = policy.inflated_bytes_max
    if is_brief:
        if not is_brief_batch(batch, header):
            return None
        inflated_bytes_max = BRIEF_INFLATED_BYTES_MAX
    try:
        times = time_bounds(batch, header, inflated_bytes_max, is_brief=is_brief)
        rows = find_keyless_records(batch, header, inflated_bytes_max) if policy.is_compacted else None
    except (store_errors.LongCheckError, store_errors.BatchError) as error:
        raise_if_final(error, is_brief=is_brief)
        return None
    if rows:
        raise InvalidRecordError(KEYLESS_MESSAGE, rows)
    return times


def is_brief_batch(batch: memoryview, header: BatchHeader) -> bool:
    is_small = len(batch) <= BRIEF_COMPRESSED_BYTES_MAX or header.codec is Compression.NONE
    records_max = BRIEF_RECORDS_MAX_PURE if kernel.compiled is None else BRIEF_RECORDS_MAX
    return is_small and header.record_count <= records_max


def try_check_small(policy: TopicPolicy, batch: memoryview) -> tuple[BatchHeader, int, int] | None:
    """Return the header and time bounds of a small batch that passes `validate_batch` and `check_records`, or None."""
    if not HEADER_BYTES < len(batch) <= policy.batch_bytes_max:
        return None
    if kernel.compiled is not None and (found := kernel.compiled.check_batch(batch, policy.is_compacted)):
        return make_header(found[0]), found[1], found[2]
    if len(batch) > SMALL_BYTES_MAX:
        return None
    try:
        times = check_records(policy, batch, header := validate_batch(batch), is_brief=True)
    except store_errors.BatchError, ShardingError:
        return None
    return None if times is None else (header, times.least_ms, times.greatest_ms)


def check_header(policy: TopicPolicy, batch: memoryview, header: BatchHeader) -> None:
    """Check the limits that need no records. Raises: MessageTooLargeError, InvalidRecordError."""
    if len(batch) > policy.batch_bytes_max:
        raise MessageTooLargeError(
            f"The batch has {len(batch)} bytes, but the limit is {policy.batch_bytes_max}. Send smaller batches or"
            " raise the topic's max.message.bytes."
        )
    if header.record_count > RECORDS_MAX and header.record_count > policy.records_max:
        raise MessageTooLargeError(
            f"The batch has {header.record_count} records, but the limit is {policy.records_max}. Send smaller batches."
        )
    if header.attributes & CONTROL:
        raise InvalidRecordError("Clients are not allowed to write control batches.")


def raise_if_final(error: Exception, *, is_brief: bool) -> None:
    """Raise the rejection for an error in reading a batch's records, unless a full check must decide."""
    if isinstance(error, store_errors.InflatedTooLargeError):
        if not is_brief:
            # Some producers react to this error by splitting the batch.
            raise MessageTooLargeError(str(error)) from error
    elif isinstance(error, store_errors.BatchError):
        # The CRC was correct, so the producer built a malformed batch and a retry cannot succeed.
        raise InvalidRecordError(str(error)) from error


def check_times(policy: TopicPolicy, header: BatchHeader, times: TimeBounds, *, now_ms: int, fence_ms: int) -> None:
    """Raise InvalidTimestampError if a batch is too far from the clock, or is late and the topic rejects that."""
    if policy.is_log_append_time:
        if policy.is_rejecting_late and now_ms <= fence_ms:
            raise InvalidTimestampError(_format_late_error(now_ms, fence_ms))
        return
    if header.attributes & LOG_APPEND_TIME:
        raise InvalidTimestampError("The batch has the timestamp type LogAppendTime, but the topic uses CreateTime.")
    # The retimer has applied the bounds, at a slightly different time.
    is_in_bounds = policy.is_retimed or (
        now_ms - policy.before_max_ms <= times.least_ms and times.greatest_ms <= now_ms + policy.after_max_ms
    )
    if is_in_bounds and not (policy.is_rejecting_late and times.least_ms <= fence_ms):
        return

    def find_error(timestamp_ms: int) -> str | None:
        ahead_ms = timestamp_ms - now_ms
        if ahead_ms > policy.after_max_ms:
            limit = f"but the topic's message.timestamp.after.max.ms is {policy.after_max_ms}"
            return f"Timestamp {timestamp_ms} is {ahead_ms} ms ahead of the broker's clock, {limit}."
        if -ahead_ms > policy.before_max_ms:
            limit = f"but the topic's message.timestamp.before.max.ms is {policy.before_max_ms}"
            return f"Timestamp {timestamp_ms} is {-ahead_ms} ms behind the broker's clock, {limit}."
        return (
            _format_late_error(timestamp_ms, fence_ms)
            if policy.is_rejecting_late and timestamp_ms <= fence_ms
            else None
        )

    message = find_error(times.greatest_ms) or find_error(times.least_ms)
    assert message is not None, f"{times} failed validation, but neither timestamp is invalid."
    raise InvalidTimestampError(message, find_error)


def _format_late_error(timestamp_ms: int, fence_ms: int) -> str:
    return f"Timestamp {timestamp_ms} is late: the topic is final up to {fence_ms} and rejects late events."
