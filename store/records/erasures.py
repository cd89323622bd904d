"""Erasures: which records, below an offset of their partition, must be removed. This module does no I/O.

An erasure covers a key at all times, and stores only a salted digest of that key. A *deletion* is an erasure with a
scope: it covers a time range, for one key or for all records. A record matches if `Erasure.select_positions` and
`Erasure.covers_key` both say so, in batches, runs and views alike.

A batch that loses all its records is replaced by an empty batch with the same offsets, so that consumers move past it,
even at the end of a partition.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Final

import msgspec
import numpy as np
from crc32c import crc32c

from ..errors import BatchError
from ..limits.lazy import lazy_property
from ..model.blocks import BoolArray, Int64Array
from ..model.events import ALL_TIME, TimeRange
from .batches import BatchHeader, RecordPositions, empty_batch, filter_batch, locate_records, split_batches

SALT_BYTES: Final = blake2b.SALT_SIZE
DIGEST_BYTES: Final = 16
NO_SALT: Final = bytes(SALT_BYTES)
"""The salt of a deletion without a key, which has nothing to conceal."""
# Up to this many erasures are compared with each key one by one.
UNINDEXED_MAX: Final = 2
_ESCAPED_BYTE: Final = re.compile(rb"\\x([89a-f][0-9a-f])")


class Scope(msgspec.Struct, array_like=True, frozen=True):
    """The half-open time range of a deletion. Without `has_key`, it covers all keys, and records that have none."""

    first_ms: int
    end_ms: int
    has_key: bool

    @property
    def span(self) -> TimeRange:
        return TimeRange(first_ms=self.first_ms, end_ms=self.end_ms)


class Erasure(msgspec.Struct, array_like=True, frozen=True):
    """The erasure of one key below `end_offset`. `check` is a salted CRC that cheaply rules out most other keys.

    A `scope` is a part of the digest, which then equals no key's digest, so code that knows only keys
    removes nothing for a deletion.
    """

    salt: bytes
    check: int
    digest: bytes
    end_offset: int = 0
    scope: Scope | None = None

    @staticmethod
    def of(key: bytes, salt: bytes, end_offset: int = 0) -> "Erasure":
        return Erasure(salt, _compute_check(key, salt), compute_digest(key, salt), end_offset)

    @staticmethod
    def of_range(span: TimeRange, key: bytes | None = None, salt: bytes = NO_SALT) -> "Erasure":
        """Return the deletion of a time range, for one key or for all records."""
        scope = Scope(span.first_ms, span.end_ms, has_key=key is not None)
        return Erasure(
            salt, _compute_check(key or b"", salt), _compute_scoped_digest(key or b"", salt, scope), 0, scope
        )

    @property
    def has_key(self) -> bool:
        return self.scope is None or self.scope.has_key

    def with_end_offset(self, end_offset: int) -> "Erasure":
        return msgspec.structs.replace(self, end_offset=end_offset)

    def matches_key(self, key: bytes) -> bool:
        """Return whether this erases a key at all times, which a deletion never does."""
        return _compute_check(key, self.salt) == self.check and compute_digest(key, self.salt) == self.digest

    def covers_key(self, key: bytes | None) -> bool:
        """Return whether a record with this key matches, if its offset and its timestamp do."""
        if not self.has_key:
            return True
        if key is None or _compute_check(key, self.salt) != self.check:
            return False
        if self.scope is None:
            return compute_digest(key, self.salt) == self.digest
        return _compute_scoped_digest(key, self.salt, self.scope) == self.digest

    def select_positions(self, offsets: Int64Array, timestamps: Int64Array) -> BoolArray:
        """Return a mask of the records that match, if their keys do."""
        is_selected = offsets < self.end_offset
        if self.scope is not None:
            is_selected &= (self.scope.first_ms <= timestamps) & (timestamps < self.scope.end_ms)
        return is_selected

    def find_rows(self, keys: Sequence[bytes | None], offsets: Int64Array, timestamps: Int64Array) -> list[int]:
        """Return the indexes of the erased records among records with these keys, offsets and timestamps."""
        rows: list[int] = np.flatnonzero(self.select_positions(offsets, timestamps)).tolist()
        if not self.has_key:
            return rows
        seed, check = _crc_seed(self.salt), self.check
        candidates = [row for row in rows if (key := keys[row]) is not None and crc32c(key, seed) == check]
        covered = {key for key in {keys[row] for row in candidates} if self.covers_key(key)}
        return [row for row in candidates if keys[row] in covered]


class ErasureList(tuple[Erasure, ...]):
    """Erasures with a cached index, so that the cost of a search depends only on the number of their salts."""

    @lazy_property
    def end_offset(self) -> int:
        return max((one.end_offset for one in self), default=0)

    @lazy_property
    def keyless(self) -> Sequence[Erasure]:
        return [one for one in self if not one.has_key]

    @lazy_property
    def span(self) -> TimeRange:
        """A time range outside which none of them matches."""
        scopes = [one.scope for one in self if one.scope is not None]
        if not self or len(scopes) < len(self):
            return ALL_TIME
        return TimeRange(first_ms=min(one.first_ms for one in scopes), end_ms=max(one.end_ms for one in scopes))

    @lazy_property
    def by_check(self) -> Mapping[int, Mapping[int, Sequence[Erasure]]]:
        """The erasures by CRC seed and check."""
        found: dict[int, dict[int, list[Erasure]]] = {}
        for one in self:
            found.setdefault(_crc_seed(one.salt), {}).setdefault(one.check, []).append(one)
        return found


def index_erasures(erasures: Sequence[Erasure]) -> ErasureList:
    return erasures if isinstance(erasures, ErasureList) else ErasureList(erasures)


def join_erasures(*parts: Mapping[int, Sequence[Erasure]]) -> dict[int, ErasureList]:
    """Return the union of some erasures by partition."""
    joined: dict[int, ErasureList] = {}
    for at, erasures in (item for part in parts for item in part.items()):
        joined[at] = ErasureList(dict.fromkeys((*joined[at], *erasures))) if at in joined else index_erasures(erasures)
    return joined


def select_erasures(erasures: Sequence[Erasure], keys: Iterable[bytes | None]) -> Sequence[Erasure]:
    """Return at least those erasures that match one of the keys."""
    if len(erasures) <= UNINDEXED_MAX:
        return erasures
    distinct = [key for key in dict.fromkeys(keys) if key is not None]
    indexed = index_erasures(erasures)
    tables = indexed.by_check.items()
    keyed = [one for seed, table in tables for key in distinct for one in table.get(crc32c(key, seed), ())]
    return [*dict.fromkeys([*keyed, *indexed.keyless])]


def cover_times(erased: Mapping[int, Sequence[Erasure]]) -> TimeRange:
    """Return a time range outside which no erasure of any partition matches."""
    spans = [index_erasures(erasures).span for erasures in erased.values() if erasures]
    if not spans:
        return ALL_TIME
    return TimeRange(first_ms=min(one.first_ms for one in spans), end_ms=max(one.end_ms for one in spans))


def may_overlap(span: TimeRange, least_ms: int, greatest_ms: int) -> bool:
    """Return whether a search of `span` must read records with these inclusive bounds. A key's search reads all."""
    return span == ALL_TIME or (least_ms < span.end_ms and span.first_ms <= greatest_ms)


def erasure_end_offset(erasures: Sequence[Erasure]) -> int:
    """Return the offset from which none of the erasures applies."""
    if isinstance(erasures, ErasureList):
        return erasures.end_offset
    return max((one.end_offset for one in erasures), default=0)


def find_erased_rows(
    keys: Sequence[bytes | None], offsets: Int64Array, timestamps: Int64Array, erasures: Sequence[Erasure]
) -> Int64Array:
    """Return the sorted indexes of the erased records among some of one partition."""
    rows = {row for one in select_erasures(erasures, keys) for row in one.find_rows(keys, offsets, timestamps)}
    return np.array(sorted(rows), np.int64)


def erased_rows(found: RecordPositions, erasures: Sequence[Erasure]) -> Int64Array:
    """Return the sorted row numbers of a batch's erased records."""
    if not len(found.offsets) or found.offsets[0] >= erasure_end_offset(erasures):
        return np.zeros(0, np.int64)
    return find_erased_rows(found.keys(), found.offsets, found.timestamps, erasures)


def parse_if_erasable(batch: memoryview, header: BatchHeader, end_offset: int) -> RecordPositions | None:
    """Parse a batch that may contain erased records, or return None if it cannot contain any.

    That is the case for control batches, empty or unparsable ones, and those that start at or after `end_offset`.
    """
    if header.is_control or not header.record_count or header.base_offset >= end_offset:
        return None
    try:
        return locate_records(batch, header)
    except BatchError:
        return None


def erase_from_batch(batch: memoryview, header: BatchHeader, erasures: Sequence[Erasure]) -> memoryview:
    """Return the batch without its erased records, or the same object if it has none."""
    if (found := parse_if_erasable(batch, header, erasure_end_offset(erasures))) is None:
        return batch
    rows = erased_rows(found, erasures)
    if not len(rows):
        return batch
    if len(rows) == len(found.offsets):
        return memoryview(empty_batch(header.base_offset, header.last_offset, header.leader_epoch))
    return memoryview(filter_batch(header, found, np.delete(np.arange(len(found.offsets)), rows)))


def erase_from_batches(batches: memoryview, erasures: Sequence[Erasure]) -> memoryview:
    """Remove the erased records from a buffer of complete batches. Return the same object if there are none."""
    originals = [(batches[at : at + header.length_bytes], header) for at, header in split_batches(batches)]
    remaining = [erase_from_batch(batch, header, erasures) for batch, header in originals]
    if all(one is batch for one, (batch, _) in zip(remaining, originals, strict=True)):
        return batches
    return memoryview(b"".join(remaining))


def _crc_seed(salt: bytes) -> int:
    return int.from_bytes(salt[:4])


def _compute_check(key: bytes, salt: bytes) -> int:
    return crc32c(key, _crc_seed(salt))


def _compute_scoped_digest(key: bytes, salt: bytes, scope: Scope) -> bytes:
    content = b"%d %d %d %b" % (scope.first_ms, scope.end_ms, scope.has_key, key)
    return blake2b(content, digest_size=DIGEST_BYTES, salt=salt, person=b"scope").digest()


def unescape_key(key: bytes) -> bytes:
    """Undo `backslashreplace`, with which a pattern turns a key into text."""
    return _ESCAPED_BYTE.sub(lambda found: bytes([int(found[1], 16)]), key)


def compute_digest(key: bytes, salt: bytes) -> bytes:
    return blake2b(key, digest_size=DIGEST_BYTES, salt=salt).digest()
