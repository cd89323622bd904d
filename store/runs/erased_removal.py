"""Removes erased records while runs are rewritten, and keeps their event keys as gaps (`store.runs.gaps`)."""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
import numpy as np

from ..records.erasures import cover_times, join_erasures
from .columns import KEY_COLUMN
from .erased_lookup import ErasuresByPartition, match_erasures
from .format import compute_digest, extract_keys
from .gaps import COLUMN_COUNT, ErasedGaps
from .manifest import PartitionPart
from .reader import RunFile
from .writer import to_intervals

if TYPE_CHECKING:
    from collections.abc import Sequence

    import pyarrow as pa

TICK = "_tick"


class ErasureFilter:
    """Filters erased rows out of runs. `gaps` lists the events to remove, and `digest` sums those removed so far."""

    def __init__(self, runs: Sequence[RunFile], erased: ErasuresByPartition) -> None:
        """Find the erased events by reading the keys of all runs. Raises DamagedRunError."""
        erased = join_erasures(erased)
        self.gaps = ErasedGaps.concat([_find_gaps(run, erased) for run in runs]) if erased else ErasedGaps()
        self.digest = 0

    def filter_rows(self, rows: pa.Table) -> pa.Table:
        if not len(self.gaps):
            return rows
        keys = extract_keys(rows)
        is_erased = self.gaps.contains(keys.partitions, keys.offsets)
        if not is_erased.any():
            return rows
        self.digest += compute_digest(rows.take(np.flatnonzero(is_erased)))
        return rows.take(np.flatnonzero(~is_erased))

    def filter_part(self, part: PartitionPart, partition: int) -> PartitionPart:
        """Remove the erased offsets from a partition's intervals. Each must lie within one of the intervals."""
        spans = np.array(part.intervals, np.int64).reshape(-1, 2)
        holes = to_intervals(self.gaps.partition_offsets(partition))
        firsts = np.sort(np.concatenate([spans[:, 0], holes[:, 1]])).tolist()
        ends = np.sort(np.concatenate([spans[:, 1], holes[:, 0]])).tolist()
        left = [(first, end) for first, end in zip(firsts, ends, strict=True) if first < end]
        return msgspec.structs.replace(part, intervals=left)


def _find_gaps(old: RunFile, erased: ErasuresByPartition) -> ErasedGaps:
    rows = [np.zeros((0, COLUMN_COUNT), np.int64)]
    names = (KEY_COLUMN, TICK) if old.is_late else (KEY_COLUMN,)
    for block in old.blocks(cover_times(erased), names) if old.count else ():
        mask = np.zeros(len(block), np.bool_)
        for _, _, found in match_erasures(block, block.columns[KEY_COLUMN], erased):
            mask |= found
        ticks = block.columns[TICK].values if old.is_late else np.zeros(len(block))
        columns = [ticks, block.timestamps, block.partitions, block.offsets]
        rows.append(np.column_stack([column[mask].astype(np.int64) for column in columns]))
    return ErasedGaps(np.concatenate(rows))
