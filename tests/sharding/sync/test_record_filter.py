"""A destination's filter drops only records that certainly do not match."""

import pytest

from sharding.sync.record_filter import RecordColumns, RecordFilter
from store.model.events import Record
from store.records.batches import encode_batch, locate_records
from tests.support.synced_nodes import SCHEMA

ROWS = [
    Record(0, 50, b"a", b'{"n": 1, "s": "x"}'),
    Record(1, 10, b"a", b'{"n": 9, "s": "x"}'),
    Record(2, 40, None, b"{}"),
    Record(3, 20, b"a", b"not JSON"),
    Record(4, 60, b"b", b'{"n": "high", "s": "y"}'),
    Record(5, 30, b"b", None),
]


@pytest.mark.parametrize(
    ("where", "expected"),
    [
        ("n > 5", [1, 3, 4, 5]),
        ("n > 5 and s = 'x'", [1, 3, 5]),
        ("n > 5 and _key = 'a'", [1, 3]),
        ("n = null", [2, 3, 4, 5]),
        ("_key = 'b' or _ts <= 10", [1, 4, 5]),
        ("_ts > 35", [0, 2, 4]),
    ],
)
def test_a_comparison_with_an_unreadable_value_is_true(where, expected):
    assert select(RecordFilter(where, SCHEMA), ROWS) == expected


def test_numbers_in_text_are_compared_as_numbers_and_other_text_is_kept():
    values = [b'{"s": "9.5"}', b'{"s": "10"}', b'{"s": "4"}', b'{"s": "-"}', b"{}"]
    rows = [Record(offset, 0, None, value) for offset, value in enumerate(values)]
    assert select(RecordFilter("s > 5", SCHEMA, text_numbers=["s"]), rows) == [0, 1, 3]


def select(record_filter, rows):
    found = locate_records(encode_batch(rows, base_offset=0))
    records = RecordColumns(
        found.offsets, found.timestamps, found.key_spans(), found.value_spans(), found.header_spans()
    )
    return found.offsets[record_filter.select(records, 0).is_selected].tolist()
