"""Arrow arrays that are built from buffers."""

from store.query.column_arrays import to_binary_array


def test_a_binary_array_keeps_nulls_empty_values_and_invalid_utf8():
    for values in ([], [None], [b"\xff", None, b"", b"ab"] * 5):
        array = to_binary_array(values)
        array.validate(full=True)
        assert array.to_pylist() == values
