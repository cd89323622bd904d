"""Writes a log of many single-record batches quickly."""

from pathlib import Path

import numpy as np

from store.model.events import Record
from store.records.batches import encode_batch


def write_single_records(path: Path, count: int, partition_count: int) -> np.ndarray:
    """Write batches to the partitions in turn. Return a row for each: file 0, position, length and base offset."""
    batch = encode_batch([Record(0, 5, None, b"{}")], base_offset=0)
    offsets = np.arange(count) // partition_count
    log = np.tile(np.frombuffer(batch, np.uint8), (count, 1))
    # The CRC does not cover the base offset.
    log[:, :8] = offsets.astype(">i8").view(np.uint8).reshape(-1, 8)
    log.tofile(path)
    return np.column_stack([np.zeros(count, int), np.arange(count) * len(batch), np.full(count, len(batch)), offsets])
