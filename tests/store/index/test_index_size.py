"""The memory estimate of a live index."""

import tracemalloc

import numpy as np
import pytest

from store.index.time_index import TimeIndex
from store.model.blocks import Column
from store.model.schema import AttributeType, Schema

SCHEMA = Schema(attributes={"host": AttributeType.STRING}, aggregates=())
LENGTH = 100_000


def insert(index, dictionary, time_ms):
    column = Column(np.array([len(dictionary) - 1], np.int32), None, dictionary)
    index.insert(np.array([time_ms]), np.array([index.next_offset]), {"host": column})


def test_each_string_counts_once_with_its_length_until_its_events_are_discarded():
    index = TimeIndex(0, SCHEMA)
    first = ["a" * LENGTH, "b" * LENGTH]
    insert(index, first, 10)
    assert index.size_bytes // LENGTH == 2
    first.append("c" * LENGTH)
    insert(index, first, 11)
    assert index.size_bytes // LENGTH == 3
    insert(index, ["d" * LENGTH], 5)
    assert index.size_bytes // LENGTH == 4
    index.discard(2, 11)
    assert index.size_bytes // LENGTH == 1
    index.discard(3, 11)
    assert index.size_bytes == 0


@pytest.mark.parametrize("length", [10, 4_000])
def test_the_estimate_is_close_to_the_allocations_if_every_event_has_its_own_dictionary(length):
    index = TimeIndex(0, SCHEMA)
    tracemalloc.start()
    try:
        for number in range(200):
            insert(index, [f"{number:{length}}"], number)
        allocated = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert 0.7 < index.size_bytes / allocated < 1.4
