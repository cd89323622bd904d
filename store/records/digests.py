"""Digests of records, and hash tables that map them to offsets, with which a leader finds repeated records.

A digest covers a record's timestamp, its key, its value and the edge's name in each `timesplit.source` header. It
ignores a log-append time, and replaces a timestamp that `BORROWED_HEADER` marks as borrowed by the producer's. With
`reads_lines`, it covers a point's identity (`store.encoding.point_identities`) instead of its bytes.

It has 128 bits and a key that is secret to this process, so that no producer can make two records collide. Digests are
never stored or sent, and so the kernel may use SipHash-1-3 where Python uses BLAKE2b. These are the layouts, in the
machine's byte order:

    digests   for each record of a batch: u64 high word | u64 low word | i64 offset delta
    copies    for each record of a batch: i64 offset of its first copy, or -1. It is empty if no record has one.
    slot      u64 high word | u64 with the upper half of the low word, and below it the position

The lower half of the low word chooses the first slot of a linear probe. A position is an offset minus the table's
origin. Position 0 marks a free slot, and position 1 a record whose append was undone.
"""

import mmap
import os
import re
import struct
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Final

import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..encoding.point_identities import identify_point
from ..errors import InvalidRecordError
from ..model.events import SOURCE_HEADER, TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, Record
from .batches import (
    CODEC_MASK,
    HEADER_BYTES,
    INFLATED_BYTES_MAX,
    LOG_APPEND_TIME,
    BatchHeader,
    Buffer,
    TimeBounds,
    bound_payload_times,
    locate_records,
    read_payload,
    time_bounds,
)

BORROWED_HEADER: Final = "timesplit.borrowed"
"""Has the ASCII value `<borrowed ms>:<producer's ms>` on a record that had no usable time.

For a digest, only the last one counts, and only if its first number is the record's timestamp, because apps
forward headers.
"""
DIGEST: Final = struct.Struct("=QQq")
SLOT_BYTES: Final = 16
RECORD_BYTES: Final = 24
"""The memory of a table for each record that it can hold, so that a third of its slots stay free."""
NO_COPIES: Final = b""
_HUGE_PAGES_BYTES_MIN: Final = 4 << 20
"""NumPy requests huge pages for an array of this size."""
_POSITION_MASK: Final = (1 << 32) - 1
_FREE: Final = 0
_UNDONE: Final = 1
_FIRST_POSITION: Final = 2
_OFFSETS_MAX: Final = _POSITION_MASK + 1 - _FIRST_POSITION
_WORD: Final = struct.Struct("=q")
_BORROWED_TIMES: Final = re.compile(rb"(-?[0-9]{1,19}):(-?[0-9]{1,19})")
_KEY: Final = os.urandom(16)

Search = Callable[[bytes, int, int], bytes]
"""Takes a batch's digests, a floor offset and the offset that the batch will get, and returns its copies.

A record's first copy is in a table at or above the floor, or else earlier in its own batch.
"""


def digest_batch(
    batch: Buffer, header: BatchHeader, inflated_bytes_max: int = INFLATED_BYTES_MAX, *, reads_lines: bool = False
) -> bytes:
    """Return the digests of a valid batch's records. Raises as `locate_records` does."""
    if kernel.compiled is not None:
        if not header.attributes & CODEC_MASK:
            digests = kernel.compiled.digest_records(
                batch,
                HEADER_BYTES,
                header.length_bytes,
                header.record_count,
                header.base_timestamp_ms,
                _KEY,
                reads_lines,
            )
            if digests is not None:
                return digests
        return _digest_payload(read_payload(batch, header, inflated_bytes_max), header, reads_lines=reads_lines)
    as_produced = header._replace(base_offset=0, attributes=header.attributes & ~LOG_APPEND_TIME)
    records = locate_records(batch, as_produced, inflated_bytes_max)
    rows = zip(records.offsets.tolist(), records.timestamps.tolist(), records.keys(), records.values(), strict=True)
    has_headers = (records.record_ends - records.headers_starts > 1).tolist()
    return b"".join(
        _digest_record(Record(*fields, records.headers(row) if has_headers[row] else ()), reads_lines=reads_lines)
        for row, fields in enumerate(rows)
    )


def bound_and_digest(
    batch: Buffer, header: BatchHeader, inflated_bytes_max: int, *, is_brief: bool, reads_lines: bool = False
) -> tuple[TimeBounds, bytes]:
    """Return the results of `time_bounds` and `digest_batch`. With the kernel, the batch is decompressed only once."""
    if kernel.compiled is None or not header.attributes & CODEC_MASK or not header.record_count:
        times = time_bounds(batch, header, inflated_bytes_max, is_brief=is_brief)
        return times, digest_batch(batch, header, inflated_bytes_max, reads_lines=reads_lines)
    payload = read_payload(batch, header, inflated_bytes_max)
    times = bound_payload_times(payload, header, is_brief=is_brief)
    return times, _digest_payload(payload, header, reads_lines=reads_lines)


def _digest_payload(payload: memoryview, header: BatchHeader, *, reads_lines: bool) -> bytes:
    assert kernel.compiled is not None, "Only the kernel digests a payload."
    digests = kernel.compiled.digest_records(
        payload, 0, len(payload), header.record_count, header.base_timestamp_ms, _KEY, reads_lines
    )
    if digests is None:
        raise InvalidRecordError("A record of the batch is malformed.")
    return digests


def skip_outside(digests: bytes, base_offset: int, offsets: range) -> bytes:
    """Return copies that make `DigestTable.add` skip the records of a batch that are not at these offsets."""
    own_offsets = base_offset + np.frombuffer(digests, np.int64)[2::3]
    is_inside = (offsets.start <= own_offsets) & (own_offsets < offsets.stop)
    return np.where(is_inside, np.int64(-1), own_offsets).tobytes()


def _digest_record(record: Record, *, reads_lines: bool) -> bytes:
    point = identify_point(record.key, record.value) if reads_lines and record.value else None
    if point is None:
        kind, fields = b"bytes", (record.key, record.value)
    elif point.is_series_key:
        kind, fields = b"series", (point.content,)
    else:
        kind, fields = b"point", (record.key, point.content)
    sources = [value and value.partition(b"/")[0] for name, value in record.headers if name == SOURCE_HEADER]
    own_ms = find_own_time(dict(record.headers).get(BORROWED_HEADER), record.timestamp_ms)
    message = _WORD.pack(own_ms) + b"".join(map(_frame, (kind, *fields, *sources)))
    return blake2b(message, digest_size=16, key=_KEY).digest() + _WORD.pack(record.offset)


def _frame(field: bytes | None) -> bytes:
    return _WORD.pack(-1) if field is None else _WORD.pack(len(field)) + field


def find_own_time(mark: bytes | None, timestamp_ms: int) -> int:
    """Return a record's timestamp, or its producer's if `mark`, the value of its last `BORROWED_HEADER`, applies."""
    times = _BORROWED_TIMES.fullmatch(mark) if mark else None
    if times is None:
        return timestamp_ms
    borrowed_ms, own_ms = map(int, times.groups())
    is_borrowed = borrowed_ms == timestamp_ms and TIMESTAMP_MS_MIN <= own_ms <= TIMESTAMP_MS_MAX
    return own_ms if is_borrowed else timestamp_ms


def _allocate_words(count: int) -> NDArray[np.uint64]:
    """Return zeros in small pages.

    A table's first batch touches all of its huge pages, and clearing 70 MiB of them blocks the event loop for 0.1 s.
    """
    size_bytes = count * np.dtype(np.uint64).itemsize
    if size_bytes < _HUGE_PAGES_BYTES_MIN:
        return np.zeros(count, np.uint64)
    pages = mmap.mmap(-1, size_bytes, access=mmap.ACCESS_COPY)
    if sys.platform == "linux":
        with suppress(OSError):  # The kernel has no transparent huge pages.
            pages.madvise(mmap.MADV_NOHUGEPAGE)
    return np.frombuffer(pages, np.uint64)


class DigestTable:
    """The digests of up to `capacity` records with offsets in [first_offset, end_offset). It never grows."""

    __slots__ = ("_slots", "capacity", "count", "end_offset", "first_offset", "lookup")

    def __init__(self, first_offset: int, capacity: int) -> None:
        self.first_offset = self.end_offset = first_offset
        self.capacity = capacity
        self.count = 0
        self._slots = _allocate_words(2 * (capacity * RECORD_BYTES // SLOT_BYTES + 1))
        self.lookup = self._slots.data, first_offset - _FIRST_POSITION
        """The slots and the origin, for `make_search`."""

    @classmethod
    def make_backwards(cls, end_offset: int, capacity: int) -> "DigestTable":
        """Return a table for the `capacity` offsets before `end_offset`, whose `first_offset` may be lowered later."""
        table = cls(end_offset - _OFFSETS_MAX, capacity)
        table.first_offset = end_offset - capacity
        table.end_offset = end_offset
        return table

    @property
    def older_offsets_max(self) -> int:
        """The number of offsets before `first_offset` that would still fit if each of them had a record."""
        _, origin = self.lookup
        return min(self.capacity - self.count, self.first_offset - origin - _FIRST_POSITION)

    @property
    def size_bytes(self) -> int:
        return self._slots.nbytes

    def has_room(self, record_count: int, end_offset: int) -> bool:
        return self.count + record_count <= self.capacity and end_offset - self.first_offset <= _OFFSETS_MAX

    def add(self, digests: bytes, copies: bytes, base_offset: int, end_offset: int) -> None:
        """Add the records of a batch that have no first copy. A digest that is known already gets the new offset."""
        slots, origin = self.lookup
        add_digests = _add_digests if kernel.compiled is None else kernel.compiled.add_digests
        self.count += add_digests(slots, digests, copies, base_offset - origin)
        self.end_offset = end_offset

    def undo(self, end_offset: int) -> None:
        """Forget the records from an offset on. Their slots stay occupied, because other probes may pass them."""
        if end_offset >= self.end_offset:
            return
        rests, mask = self._slots[1::2], np.uint64(_POSITION_MASK)
        _, origin = self.lookup
        first_position = max(end_offset, self.first_offset) - origin
        undone = np.flatnonzero(rests & mask >= np.uint64(first_position))
        rests[undone] = rests[undone] & ~mask | np.uint64(_UNDONE)
        self.end_offset = max(end_offset, self.first_offset)


def make_search(tables: Sequence[DigestTable]) -> Search:
    """Return a search of these tables, which also finds the records that are added to them later."""
    lookups = tuple(table.lookup for table in tables)
    return partial(_find_copies, lookups) if kernel.compiled is None else kernel.compiled.make_search(lookups)


def _find_copies(
    lookups: Sequence[tuple[memoryview, int]], digests: bytes, floor_offset: int, base_offset: int
) -> bytes:
    copies: list[int] = []
    in_batch: dict[tuple[int, int], int] = {}
    for high, low, offset_delta in DIGEST.iter_unpack(digests):
        copy = _find_stored(lookups, high, low, floor_offset)
        if copy < 0 and (high, low) in in_batch:
            copy = in_batch[high, low]
        elif copy < 0:
            in_batch[high, low] = base_offset + offset_delta
        copies.append(copy)
    return np.array(copies, np.int64).tobytes() if max(copies, default=-1) >= 0 else NO_COPIES


def _find_stored(lookups: Sequence[tuple[memoryview, int]], high: int, low: int, floor_offset: int) -> int:
    for slots, origin in lookups:
        position = slots[_probe(slots, high, low) + 1] & _POSITION_MASK
        if position >= _FIRST_POSITION and origin + position >= floor_offset:
            return origin + position
    return -1


def _add_digests(slots: memoryview, digests: bytes, copies: bytes, base_position: int) -> int:
    added_count = 0
    offsets = memoryview(copies).cast("q")
    for row, (high, low, offset_delta) in enumerate(DIGEST.iter_unpack(digests)):
        if copies and offsets[row] >= 0:
            continue
        at = _probe(slots, high, low)
        added_count += slots[at + 1] & _POSITION_MASK == _FREE
        slots[at] = high
        slots[at + 1] = low & ~_POSITION_MASK | base_position + offset_delta
    return added_count


def _probe(slots: memoryview, high: int, low: int) -> int:
    """Return the index of the first word of a digest's slot, or of the free slot in which it belongs."""
    at = 2 * ((low & _POSITION_MASK) * (len(slots) // 2) >> 32)
    while slots[at + 1] & _POSITION_MASK != _FREE and (slots[at], slots[at + 1] >> 32) != (high, low >> 32):
        at = (at + 2) % len(slots)
    return at
