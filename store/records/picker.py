"""Copies the keys, values or headers of chosen records out of their batches, without an object per record."""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Final

import numpy as np

from .. import kernel
from ..limits.payload_size import check_payload_size
from ..model.blocks import Int64Array
from ..model.byte_spans import Spans
from .batches import CODEC_MASK, INFLATED_BYTES_MAX, RecordPositions, read_header, read_payload

# Decompressing a batch of up to this size again costs less than caching it.
UNCACHED_BYTES_MAX: Final = 8 << 10


class Part(IntEnum):
    """A part of a record. The headers are their encoded section, which begins with their count."""

    KEY = 0
    VALUE = 1
    HEADERS = 2


PartsReader = Callable[[Int64Array, Sequence[Part]], list[Spans]]
"""A function that fetches these parts of one partition's records at the given offsets, in the given order."""


class RecordPicker:
    """Collects parts of the records at some offsets, from batches that are added in offset order."""

    def __init__(self, offsets: Int64Array, parts: Sequence[Part]) -> None:
        self._order = np.argsort(offsets, kind="stable")
        self._offsets = offsets[self._order].astype(np.int64, copy=False)
        self._parts = parts
        self._mask = sum({1 << part for part in parts})
        self._data = bytearray()
        self._ranges = np.empty((len(Part), 2, len(offsets)), np.int64)
        self._count = 0

    @property
    def next_offset(self) -> int | None:
        """The lowest offset that is still wanted."""
        return self._offsets.item(self._count) if self._count < len(self._offsets) else None

    def add(self, batch: memoryview, locate: Callable[[], RecordPositions]) -> bool:
        """Copy the wanted records of a batch, and return whether it has `next_offset`.

        `locate` decodes the batch, which is necessary if it is large and compressed, or invalid. Raises BatchError, or
        OverflowError if the records are too large together.
        """
        before, header = self._count, read_header(batch)
        is_compressed = header.attributes & CODEC_MASK
        if kernel.compiled is not None and not (is_compressed and len(batch) > UNCACHED_BYTES_MAX):
            payload = read_payload(batch, header, INFLATED_BYTES_MAX)
            self._count = kernel.compiled.pick_records(
                payload, header.base_offset, self._offsets, before, self._mask, self._data, self._ranges
            )
        if self._count == before:
            self._add_located(locate())
        check_payload_size(len(self._data), len(self._offsets))
        return self._count > before

    def finish(self) -> list[Spans]:
        """Return the parts of all records, in the order in which they were requested."""
        back = np.empty(len(self._order), np.int64)
        back[self._order] = np.arange(len(back))
        return [Spans(memoryview(self._data), *self._ranges[part].take(back, axis=1)) for part in self._parts]

    def _add_located(self, located: RecordPositions) -> None:
        if not len(located.offsets):
            return
        wanted = self._offsets[self._count : self._offsets.searchsorted(located.offsets[-1], "right")]
        rows = located.offsets.searchsorted(wanted)
        rows = rows[np.logical_and.accumulate(located.offsets[rows] == wanted)]
        sources = located.key_spans(), located.value_spans(), located.header_spans()
        for part in self._parts:
            data, starts, ends = sources[part]
            spans = Spans(data, starts[rows], ends[rows])
            sizes = spans.ends - spans.starts
            ends = len(self._data) + sizes.cumsum()
            self._ranges[part, :, self._count : self._count + len(rows)] = np.where(
                spans.starts < 0, -1, (ends - sizes, ends)
            )
            self._data += spans.to_bytes()
        self._count += len(rows)
