"""The search for the newest row of each key when its table overflows. The fuzz cases cover the rest."""

import numpy as np

from store.model import newest_rows
from store.model.blocks import Column
from store.model.newest_rows import NewestRowFinder


def test_a_full_table_is_replaced_without_losing_a_row(monkeypatch):
    monkeypatch.setattr(newest_rows, "TABLE_BITS_MAX", 10)
    finder, times = NewestRowFinder(), np.arange(6000)
    for first_key in range(0, 30_000, 3000):
        keys = Column(first_key + times % 3000)
        assert finder.find(times, keys, None, 0, len(times)).tolist() == list(range(3000, 6000))
