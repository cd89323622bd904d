"""Erasures: which records of a key, below an offset of their partition, must be removed. This module does no I/O.

An erasure stores only a salted digest of the key. A batch that loses all its records is replaced by an empty batch with
the same offsets, so that consumers move past it, even at the end of a partition.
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
from ..model.blocks import Int64Array
from .batches import BatchHeader, RecordPositions, empty_batch, filter_batch, locate_records, split_batches

SALT_BYTES: Final = blake2b.SALT_SIZE
DIGEST_BYTES: Final = 16
# Up to this many erasures are compared with each key one by one.
UNINDEXED_MAX: Final = 2
_ESCAPED_BYTE: Final = re.compile(rb"\\x([89a-f][0-9a-f])")


class Erasure(msgspec.Struct, array_like=True, frozen=True):
    """The erasure of one key below `end_offset`. `check` is a salted CRC that cheaply rules out most other keys."""

    salt: bytes
    check: int
    digest: bytes
    end_offset: int = 0

    @staticmethod
    def of(key: bytes, salt: bytes, end_offset: int = 0) -> "Erasure":
        return Erasure(salt, _compute_check(key, salt), compute_digest(key, salt), end_offset)

    def with_end_offset(self, end_offset: int) -> "Erasure":
        return msgspec.structs.replace(self, end_offset=end_offset)

    def matches_key(self, key: bytes) -> bool:
        return _compute_check(key, self.salt) == self.check and compute_digest(key, self.salt) == self.digest

    def find_rows(self, keys: Sequence[bytes | None], offsets: Int64Array) -> list[int]:
        """Return the indexes of the erased records among records with these keys and increasing offsets."""
        seed, check = _crc_seed(self.salt), self.check
        below_end = keys[: int(offsets.searchsorted(self.end_offset))]
        candidates = [row for row, key in enumerate(below_end) if key is not None and crc32c(key, seed) == check]
        return [row for row in candidates if compute_digest(below_end[row] or b"", self.salt) == self.digest]


class ErasureList(tuple[Erasure, ...]):
    """Erasures with a cached index, so that the cost of a search depends only on the number of their salts."""

    @lazy_property
    def end_offset(self) -> int:
        return max((one.end_offset for one in self), default=0)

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
    tables = index_erasures(erasures).by_check.items()
    return [*{one: None for seed, table in tables for key in distinct for one in table.get(crc32c(key, seed), ())}]


def erasure_end_offset(erasures: Sequence[Erasure]) -> int:
    """Return the offset from which none of the erasures applies."""
    if isinstance(erasures, ErasureList):
        return erasures.end_offset
    return max((one.end_offset for one in erasures), default=0)


def is_erased(key: bytes | None, offset: int, erasures: Sequence[Erasure]) -> bool:
    selected = select_erasures(erasures, (key,))
    return key is not None and any(offset < one.end_offset and one.matches_key(key) for one in selected)


def erased_rows(found: RecordPositions, erasures: Sequence[Erasure]) -> Int64Array:
    """Return the sorted row numbers of a batch's erased records."""
    if not len(found.offsets) or found.offsets[0] >= erasure_end_offset(erasures):
        return np.zeros(0, np.int64)
    keys = found.keys()
    rows = {row for one in select_erasures(erasures, keys) for row in one.find_rows(keys, found.offsets)}
    return np.array(sorted(rows), np.int64)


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


def unescape_key(key: bytes) -> bytes:
    """Undo `backslashreplace`, with which a pattern turns a key into text."""
    return _ESCAPED_BYTE.sub(lambda found: bytes([int(found[1], 16)]), key)


def compute_digest(key: bytes, salt: bytes) -> bytes:
    return blake2b(key, digest_size=DIGEST_BYTES, salt=salt).digest()
