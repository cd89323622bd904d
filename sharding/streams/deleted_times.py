"""Finds the times of the events that DeleteRecords has hidden, which stay in the live index and in runs.

A restored topic has only their placeholders.
"""

from collections.abc import Iterator, Sequence
from itertools import chain

import numpy as np

from store.index.filtered_source import FilteredSource, get_stored
from store.index.time_index import IndexSnapshot
from store.model.block_merge import take_rows
from store.model.blocks import Block
from store.model.events import TimeRange

from .query_snapshots import QuerySnapshot


def find_deleted_times(view: QuerySnapshot, spans: Sequence[TimeRange]) -> Sequence[TimeRange]:
    """Return ranges that cover the deleted events within `spans`. It blocks."""
    if not all(one.is_historic or isinstance(one, IndexSnapshot) for one in map(get_stored, view.live)):
        return spans  # A scan of the log begins after them.
    found = [one.span for one in view.splits if one.manifest.is_below(view.deleted_ends) and not one.span.is_empty]
    stored = [get_stored(one) for one in view.reading.sources if isinstance(one, FilteredSource)]
    blocks = chain(
        (block for span in spans for one in stored for block in one.blocks(span, ())),
        _iter_placeholders(view, spans),
    )
    times = (one.timestamps[one.offsets < np.take(view.deleted_ends, one.partitions)] for one in blocks)
    return found + [TimeRange(first_ms=int(one.min()), end_ms=int(one.max()) + 1) for one in times if len(one)]


def _iter_placeholders(view: QuerySnapshot, spans: Sequence[TimeRange]) -> Iterator[Block]:
    for split in view.historic:
        for block in split.iter_placeholders():
            for span in spans:
                yield take_rows(block, (span.first_ms <= block.timestamps) & (block.timestamps < span.end_ms))
