"""Collects the decompressed records of a seal's batches, until there are enough to sort them as one chunk."""

from typing import Final

import numpy as np

from ..errors import BatchError
from ..model.blocks import BoolArray, Int64Array
from ..model.byte_spans import Spans
from ..records.batch_lists import HEADER_FIELDS, BatchList
from ..records.batches import (
    CODEC_MASK,
    HEADER_BYTES,
    INFLATED_BYTES_MAX,
    LENGTH_FIELD,
    RECORD_BYTES_MIN,
    RecordPositions,
    locate_joined,
    make_header,
    read_payload,
)

# From this mean size on, a Python call for each batch costs less than the extra copy of the bulk path.
LARGE_BATCH_BYTES: Final = 16 << 10


class PayloadChunk:
    """The payloads of batches in one buffer. The batch that reaches `bytes_max` or `events_max` is the last."""

    def __init__(self, bytes_max: int, events_max: int) -> None:
        self._bytes_max = bytes_max
        self._events_max = events_max
        self._clear()

    @property
    def is_full(self) -> bool:
        return len(self._payloads) >= self._bytes_max or self._event_count >= self._events_max

    def fill(self, batches: BatchList, partitions: Int64Array, is_wanted: BoolArray) -> int:
        """Add the wanted batches until the chunk is full, and return how many of all batches that has consumed.

        A batch is left out if `read_payload` rejects it.
        """
        wanted = np.flatnonzero(is_wanted)
        is_compressed = (batches.column("attributes")[wanted] & CODEC_MASK).any()
        is_large = batches.column("length_bytes")[wanted].sum() >= LARGE_BATCH_BYTES * len(wanted)
        append = self._append_each if is_compressed or is_large else self._append_plain
        added, lengths = append(batches, wanted)
        if len(added):
            headers = batches.headers[added]
            headers[:, LENGTH_FIELD] = lengths
            self._headers.append(headers)
            self._partitions.append(partitions[added])
        return int(added[-1]) + 1 if self.is_full else len(is_wanted)

    def take(self) -> tuple[RecordPositions, Int64Array, Int64Array]:
        """Empty the chunk, and return its records, and its batches' headers as in `locate_joined` and partitions."""
        payloads = memoryview(self._payloads)
        headers = np.concatenate(self._headers)
        partitions = np.concatenate(self._partitions)
        self._clear()
        return locate_joined(payloads, headers), headers, partitions

    def _clear(self) -> None:
        self._payloads = bytearray()
        self._headers = [np.empty((0, HEADER_FIELDS), np.int64)]
        self._partitions = [np.empty(0, np.int64)]
        self._event_count = 0

    def _append_plain(self, batches: BatchList, rows: Int64Array) -> tuple[Int64Array, Int64Array]:
        """Append the payloads of uncompressed batches. Return the rows that were added, and their payloads' lengths."""
        counts = batches.column("record_count")[rows]
        lengths = batches.column("length_bytes")[rows] - HEADER_BYTES
        is_readable = (counts >= 0) & (counts * RECORD_BYTES_MIN <= lengths)
        rows, counts, lengths = rows[is_readable], counts[is_readable], lengths[is_readable]
        last_by_bytes = lengths.cumsum().searchsorted(self._bytes_max - len(self._payloads))
        last_by_events = counts.cumsum().searchsorted(self._events_max - self._event_count)
        end = int(min(last_by_bytes, last_by_events)) + 1
        rows, counts, lengths = rows[:end], counts[:end], lengths[:end]
        starts = batches.column("position")[rows] + HEADER_BYTES
        self._payloads += Spans(batches.data, starts, starts + lengths).to_bytes()
        self._event_count += int(counts.sum())
        return rows, lengths

    def _append_each(self, batches: BatchList, rows: Int64Array) -> tuple[Int64Array, Int64Array]:
        """Append as `_append_plain` does, but one batch at a time, so that none is decompressed before it is needed."""
        added: list[int] = []
        lengths: list[int] = []
        headers = map(make_header, batches.headers[rows].tolist())
        for row, position, header in zip(
            rows.tolist(), batches.column("position")[rows].tolist(), headers, strict=True
        ):
            try:
                payload = read_payload(batches.data[position:], header, INFLATED_BYTES_MAX)
            except BatchError:
                continue
            self._payloads += payload
            self._event_count += header.record_count
            added.append(row)
            lengths.append(len(payload))
            if self.is_full:
                break
        return np.array(added, np.int64), np.array(lengths, np.int64)
