"""The checks that follow an insert, on Arrow's less common types."""

from math import inf

import pyarrow as pa
import pytest

from timesplit.databases.table_warnings import list_infinity_warnings

READINGS = pa.StructArray.from_arrays([pa.array([bytes(16)], pa.uuid()), pa.array([inf])], ["id", "x"])
LISTS = pa.ListArray.from_arrays([0, 0, 1], READINGS, mask=pa.array([True, False]))
MAPS = pa.array([{"a": inf}, None, {"a": -inf, "b": 1.0}], pa.map_(pa.string(), pa.float64()))


@pytest.mark.parametrize(
    ("column", "count"),
    [(LISTS[:1], 0), (LISTS, 1), (MAPS, 2), (MAPS[1:], 1), (pa.array([inf, None, inf]).dictionary_encode(), 2)],
)
def test_infinities_are_counted_in_maps_and_dictionaries_and_beside_extension_types(column, count):
    found = list_infinity_warnings(pa.table({"x": column}))
    assert [f" {count} infinite" in one for one in found] == [True] * bool(count)
