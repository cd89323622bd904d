"""The profile of a timestamp attribute covers every event of a live index, also in its leaves and late runs."""

import numpy as np

from store.index.time_index import TimeIndex
from store.model.blocks import BLOCK_EVENTS, Column
from store.model.schema import Schema
from store.model.time_agreement import NO_TIMES, Agreement


def test_one_event_lowers_the_agreement_until_it_is_sealed():
    index = TimeIndex(0, Schema.of({"time": "timestamp(ns)"}))
    for first_ms, rest_ns, agreement in [
        (0, 0, Agreement.EXACT),
        (59_999, 999_499, Agreement.SECOND),
        (999, 999_500, Agreement.MINUTE),
        (119_999, 999_500, Agreement.MILLISECOND),
        (200_000, -1, Agreement.NONE),
        (300_000, 0, Agreement.NONE),
    ]:
        rows = np.arange(BLOCK_EVENTS + 5)
        cells = (first_ms + rows) * 10**6
        cells[0] += rest_ns
        index.insert(first_ms + rows, index.next_offset + rows, {"time": Column(cells)})
        snapshot = index.snapshot()
        assert snapshot.profile_times("time", 10**6) == (agreement, 0, snapshot.span.end_ms - 1)
    index.discard(index.next_offset, 400_000)
    assert index.snapshot().profile_times("time", 10**6) == NO_TIMES
