"""Reads many byte ranges of a job's input files with few system calls.

The files are not mapped into memory, because touching an unreadable page would kill the process.
"""

from collections.abc import Mapping
from itertools import pairwise
from typing import Final

import numpy as np

from ..limits.job_buffers import scale_buffer
from ..limits.open_files import CachedFile
from ..model.blocks import Int64Array
from ..model.byte_spans import Spans

# Callers read at most this many ranges and bytes at once, or else a single slice or frame.
READ_RANGES_MAX: Final = 4096
READ_BYTES_MAX: Final = 2 << 20
# Copying a gap of this size costs less than another system call. The gaps of one read add up to at most 16 MiB.
GAP_BYTES_MAX: Final = 4096


def count_next_read(lengths: Int64Array) -> int:
    """Return how many of these ranges, of which there must be at least one, fit into the next read."""
    totals = lengths[:READ_RANGES_MAX].cumsum()
    return max(1, int(totals.searchsorted(READ_BYTES_MAX, "right")))


def read_ranges(
    files: Mapping[int, CachedFile], file_numbers: Int64Array, positions: Int64Array, lengths: Int64Array
) -> Spans:
    """Read one or more ranges, in any order. A range is cut short where its file ends. Raises OSError."""
    order = np.lexsort((positions, file_numbers))
    file_numbers = file_numbers[order]
    starts = positions[order]
    ends = starts + lengths[order]

    # Ranges that are near each other form an extent, which takes one system call.
    begins_file = np.append(True, file_numbers[1:] != file_numbers[:-1])
    follows_gap = np.append(True, starts[1:] - ends[:-1] > scale_buffer(GAP_BYTES_MAX))
    begins_extent = begins_file | follows_gap
    firsts = np.flatnonzero(begins_extent)
    extent_starts = starts[firsts]
    extent_lengths = np.maximum.reduceat(ends, firsts) - extent_starts

    contents: list[bytes] = []
    file_edges: list[int] = np.flatnonzero(begins_file[firsts]).tolist()
    for first, end in pairwise([*file_edges, len(firsts)]):
        file = files[int(file_numbers[firsts[first]])]
        contents += file.read_many(extent_starts[first:end].tolist(), extent_lengths[first:end].tolist())

    content_lengths = np.fromiter(map(len, contents), np.int64, len(contents))
    content_ends = content_lengths.cumsum()
    extents = begins_extent.cumsum() - 1
    shifts = (content_ends - content_lengths - extent_starts)[extents]
    spans = Spans(b"".join(contents), np.empty_like(starts), np.empty_like(ends))
    spans.starts[order] = np.minimum(starts + shifts, content_ends[extents])
    spans.ends[order] = np.minimum(ends + shifts, content_ends[extents])
    return spans
