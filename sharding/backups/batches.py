"""Validation of the batches that a restore loads, and the empty batches that fill the gaps between them.

A log has no holes: every offset lies in exactly one batch. An offset without a record is therefore covered by an empty
batch, or by a batch with fewer records than offsets, just as compaction and erasure leave them in packs.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.records.batches import (
    NO_PRODUCER,
    OFFSET_DELTA_MAX,
    BatchHeader,
    check_crc,
    empty_batch,
    read_header,
    split_batches,
    stamp_max_timestamp,
    stamp_producer,
    time_bounds,
)

from ..errors import InvalidRecordError, InvalidRequestError

OFFSETS_MAX: Final = 1 << 40
"""The most offsets that one request may cover, which bounds the number of empty batches."""
BATCHES_MAX: Final = 1 << 15
"""The most batches in one request: each takes far more memory than its bytes, and all are appended in one step."""


class LogBatch(NamedTuple):
    """A batch that is ready for the log, with the time bounds for the offset index."""

    content: memoryview
    header: BatchHeader
    least_ms: int


def cover_offsets(offsets: range, content: bytes | memoryview) -> list[LogBatch]:
    """Return the batches in `content`, with empty ones added so that they cover `offsets` exactly.

    Raises: InvalidRequestError, InvalidRecordError, BatchError.
    """
    if not 0 < len(offsets) <= OFFSETS_MAX:
        raise InvalidRequestError(
            f"The offset range {offsets.start} to {offsets.stop} is invalid. It must cover 1 to {OFFSETS_MAX} offsets."
        )
    batches: list[LogBatch] = []
    reached = offsets.start
    for count, (position, header) in enumerate(split_batches(content)):
        if count == BATCHES_MAX:
            raise InvalidRequestError(f"The request has more than {BATCHES_MAX} batches. Send fewer at a time.")
        if not reached <= header.base_offset <= header.last_offset < offsets.stop:
            raise InvalidRecordError(
                f"The batch with offsets {header.base_offset} to {header.last_offset} is outside [{reached},"
                f" {offsets.stop}). Send batches in offset order."
            )
        batches += fill_gap(reached, header.base_offset)
        batches.append(_validate(bytearray(content[position : position + header.length_bytes]), header))
        reached = header.last_offset + 1
    return [*batches, *fill_gap(reached, offsets.stop)]


def _validate(batch: bytearray, header: BatchHeader) -> LogBatch:
    check_crc(batch, header)
    if header.is_control:
        raise InvalidRecordError(f"The batch at offset {header.base_offset} is a control batch. Leave it out.")
    least_ms, greatest_ms = time_bounds(batch, header)
    # The producer and its transaction belong to the source cluster.
    header = stamp_producer(batch, header, NO_PRODUCER)
    if greatest_ms != header.max_timestamp_ms:
        header = stamp_max_timestamp(batch, header, greatest_ms)
    # Queries count a batch by its offsets unless its least timestamp is unknown.
    is_dense = header.record_count == header.last_offset_delta + 1
    return LogBatch(memoryview(batch), header, least_ms if is_dense else TIMESTAMP_MS_MIN)


def fill_gap(first_offset: int, end_offset: int) -> Iterator[LogBatch]:
    """Yield empty batches that cover a half-open offset range."""
    for base_offset in range(first_offset, end_offset, OFFSET_DELTA_MAX):
        last_offset = min(end_offset, base_offset + OFFSET_DELTA_MAX) - 1
        batch = bytearray(empty_batch(base_offset, last_offset))
        header = read_header(batch)._replace(max_timestamp_ms=TIMESTAMP_MS_MIN)
        # A gap of one offset is indexed like the transaction marker that it usually replaces, so that queries can
        # still skip and count its neighbours without reading them.
        yield LogBatch(memoryview(batch), header, TIMESTAMP_MS_MAX if base_offset == last_offset else TIMESTAMP_MS_MIN)
