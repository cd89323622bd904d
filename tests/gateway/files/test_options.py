"""A file's columns are stored in a form that the topic's declarations read correctly."""

import pytest

from gateway.files.options import ReadOptions, list_stored_types, required_types
from gateway.files.reader import read_file
from store.decoding.attributes import AttributeDecoder
from store.model.schema import Schema
from tests.support.decoding import decode_values


def test_only_scalar_attributes_of_the_value_require_a_type():
    schema = Schema.of(
        {"a.b": "long from a.b", "cost": "double from price", "q": "long", "j": "json", "k": "long from _key"}
    )
    assert required_types(schema) == {"a.b": "long", "price": "double", "q": "long"}


def test_times_of_a_csv_file_are_not_converted_to_milliseconds_for_attributes_with_another_unit():
    schema = Schema.of({"ts": "timestamp(ns)", "sent": "timestamp(us)", "due": "timestamp(s)"})
    content = b"ts,sent,due\n1767605400000100007,2026-01-05 09:30:00.000250,2026-01-05 09:30:01\n"
    (piece,) = read_file(content, ReadOptions(time="ts", types=required_types(schema)), name="a.csv").records()
    columns, _ = decode_values(AttributeDecoder(schema), piece.values)
    assert [column.values[0] for column in columns.values()] == [1767605400000100007, 1767605400000250, 1767605401000]
    assert list(piece.times_ms) == [1767605400000]


@pytest.mark.parametrize(
    "content",
    [
        b"at,n\n2026-01-05T09:30:00.000000002Z,9007199254740993\n",
        b'{"at": "2026-01-05T09:30:00.000000002Z", "n": 9007199254740993}\n',
    ],
)
@pytest.mark.parametrize(
    ("attributes", "remedies"),
    [
        ({"at": "timestamp(us)", "n": "double"}, ["timestamp(ns)", "long"]),
        ({"at": "timestamp(s)"}, ["timestamp(ns)"]),
        ({"at": "timestamp(ns)", "n": "double", "exact": "long from n"}, []),
    ],
)
def test_appending_warns_unless_an_attribute_keeps_all_digits(content, attributes, remedies):
    schema = Schema.of(attributes)
    options = ReadOptions(time="now", types=required_types(schema), stored_types=list_stored_types(schema))
    assert [warning.split()[-1] for warning in read_file(content, options).warnings()] == remedies
