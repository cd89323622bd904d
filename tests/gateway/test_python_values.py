"""Encoding of timestamps and dates outside the range of Python's `datetime`."""

from datetime import UTC, datetime

import duckdb
import pyarrow as pa
import pytest

from gateway.http.python_rows import RowStyle, format_csv
from gateway.http.text_rows import format_rows
from gateway.python_values import column_to_list
from store.errors import InvalidQueryError

FAR = {
    253_402_300_800: "+10000-01-01T00:00:00Z",
    568_971_820_799: "+19999-12-31T23:59:59Z",
    -62_135_596_801: "0000-12-31T23:59:59Z",
    -62_167_219_201: "-0001-12-31T23:59:59Z",
}


@pytest.mark.parametrize("unit", ["s", "ms", "us"])
def test_an_out_of_range_time_becomes_text_and_others_stay_timestamps(unit: str) -> None:
    factor = {"s": 1, "ms": 1_000, "us": 1_000_000}[unit]
    column = pa.array([0, None, *(seconds * factor for seconds in FAR)], pa.timestamp(unit, "UTC"))
    assert column_to_list(column) == [datetime(1970, 1, 1, tzinfo=UTC), None, *FAR.values()]


def test_dates_match_those_of_duckdb() -> None:
    for days in (1 << 22, 3_000_000, 2_932_897, 1_000_000_007):
        (expected,) = duckdb.execute("SELECT (DATE '1970-01-01' + ?::INT)::VARCHAR", [days]).fetchall()[0]
        assert column_to_list(pa.array([days], pa.date32())) == [f"+{expected}"]


def test_infinite_times_are_rendered_as_infinity() -> None:
    for text in ("infinity", "-infinity"):
        for kind in ("DATE", "TIMESTAMPTZ"):
            (column,) = duckdb.sql(f"SELECT '{text}'::{kind}").to_arrow_table().combine_chunks().columns
            assert column_to_list(column.chunk(0)) == [text]


def test_an_out_of_range_time_does_not_affect_other_rows() -> None:
    batch = pa.record_batch({"d": pa.array([0, 1 << 22], pa.date32()), "n": [1, 2]})
    assert format_rows(batch, RowStyle.JSON_LINES) == b'{"d":"1970-01-01","n":1}\n{"d":"+13453-08-13","n":2}\n'
    assert format_csv([column_to_list(batch.column("d"))]) == b"1970-01-01,+13453-08-13\r\n"


def test_a_time_that_cannot_be_encoded_is_an_error_that_names_the_cause() -> None:
    with pytest.raises(InvalidQueryError, match="Cast it to text"):
        column_to_list(pa.array([[1 << 22]], pa.list_(pa.date32())))


def test_the_end_of_a_day_differs_from_its_start() -> None:
    batch = pa.record_batch({"t": pa.array([0, None, 86_400_000_000], pa.time64("us"))})
    assert format_rows(batch, RowStyle.JSON_LINES) == b'{"t":"00:00:00"}\n{"t":null}\n{"t":"24:00:00"}\n'
    assert format_rows(batch.slice(2), RowStyle.CSV) == b"24:00:00\r\n"


@pytest.mark.parametrize("form", ["[NULL, t]", "{'a': [t]}", "map([1], [t])", "array_value(t)", "union_value(a := t)"])
def test_a_nested_end_of_a_day_does_not_become_its_start(form):
    times = "unnest(['23:00:00', NULL, '24:00:00']::TIME[]) AS times(t)"
    column = duckdb.sql(f"SELECT {form} FROM {times}").to_arrow_table().column(0).chunk(0)
    assert "time(23, 0)" in repr(column_to_list(column[:2]))
    with pytest.raises(InvalidQueryError, match=r"24:00:00 .* Cast it to text"):
        column_to_list(column)
