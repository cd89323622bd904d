"""Finds erased records in runs by checking each distinct key of a row group."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from ..model.blocks import Block, BoolArray, Column, Int64Array
from ..records.erasures import Erasure, cover_times, join_erasures, select_erasures
from .columns import KEY_COLUMN
from .format import str_to_key
from .reader import RunFile

ErasuresByPartition = Mapping[int, Sequence[Erasure]]
"""Erasures by partition."""


def match_erasures(
    events: Block, keys: Column, erased: ErasuresByPartition
) -> Iterator[tuple[int, Erasure, BoolArray]]:
    """Yield (partition, erasure, mask of its events) for each erasure that matches any of these events."""
    codes: dict[bytes, list[int]] = {}
    # A dictionary that the row groups of a run share may have far more keys than these events.
    present = keys.values if keys.is_null is None else keys.values[~keys.is_null]
    used: list[int] = np.flatnonzero(np.bincount(present.astype(np.intp))).tolist()
    strings = keys.dictionary or ()
    stored = {code: str_to_key(strings[code]) for code in used}
    for partition, erasures in erased.items():
        in_partition = events.partitions == partition
        if not in_partition.any():
            continue
        for erasure in select_erasures(erasures, stored.values()):
            if erasure.has_key and erasure.digest not in codes:
                codes[erasure.digest] = [code for code, key in stored.items() if erasure.covers_key(key)]
            if erasure.has_key and not codes[erasure.digest]:
                continue
            mask = in_partition & erasure.select_positions(events.offsets, events.timestamps)
            if erasure.has_key:
                mask &= np.isin(keys.values, codes[erasure.digest])
                if keys.is_null is not None:
                    mask &= ~keys.is_null
            if mask.any():
                yield partition, erasure, mask


def erased_offsets(run: RunFile, erased: ErasuresByPartition) -> dict[int, Int64Array]:
    """Return the sorted offsets of a run's erased records, by partition. Raises DamagedRunError.

    Partitions without erased records are omitted.
    """
    erased = join_erasures(erased)
    parts: dict[int, list[Int64Array]] = {}
    for block in run.blocks(cover_times(erased), (KEY_COLUMN,)) if run.count else ():
        for partition, _, mask in match_erasures(block, block.columns[KEY_COLUMN], erased):
            parts.setdefault(partition, []).append(block.offsets[mask])
    return {partition: np.unique(np.concatenate(found)) for partition, found in parts.items()}


class Matches(NamedTuple):
    record_count: int
    first_offset: int
    last_offset: int


def find_matches(run: RunFile, erased: ErasuresByPartition) -> dict[tuple[int, bytes], Matches]:
    """Summarize a run's erased records by partition and erasure digest. Raises DamagedRunError."""
    erased = join_erasures(erased)
    found: dict[tuple[int, bytes], Matches] = {}
    for block in run.blocks(cover_times(erased), (KEY_COLUMN,)) if run.count else ():
        for partition, one, mask in match_erasures(block, block.columns[KEY_COLUMN], erased):
            offsets, key = block.offsets[mask], (partition, one.digest)
            count, first, last = found.get(key, (0, one.end_offset, 0))
            found[key] = Matches(count + len(offsets), min(first, int(offsets.min())), max(last, int(offsets.max())))
    return found
