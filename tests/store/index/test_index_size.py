"""The memory estimate of a live index."""

import numpy as np

from store.index.time_index import STRING_BYTES, TimeIndex
from store.model.blocks import BLOCK_EVENTS, Column
from store.model.schema import AttributeType, Schema


def test_each_dictionary_counts_once_with_its_current_length_until_its_leaves_are_discarded():
    index = TimeIndex(0, Schema(attributes={"host": AttributeType.STRING}, aggregates=()))

    def insert_leaves(dictionary):
        times = np.arange(2 * BLOCK_EVENTS) + index.next_offset
        index.insert(times, times, {"host": Column(np.zeros(len(times), np.int32), None, dictionary)})

    def count_strings():
        return (index.size_bytes - 20 * index.count) / STRING_BYTES

    first = ["a", "b"]
    insert_leaves(first)
    assert count_strings() == 2
    first.append("c")
    assert count_strings() == 3
    insert_leaves(["d"])
    assert count_strings() == 4
    index.discard(2 * BLOCK_EVENTS, 2 * BLOCK_EVENTS)
    assert count_strings() == 1
