"""Rows of JSON and CSV: exact bytes with and without the C kernel, and the limits of work on the event loop."""

import random
from decimal import Decimal

import pyarrow as pa
import pytest

from gateway.http import text_rows
from gateway.http.python_rows import RowStyle, format_rows_in_python
from gateway.http.text_rows import QUICK_BYTES_MAX, QUICK_VALUES_MAX, format_rows, try_format_rows_quickly
from store import kernel
from tests.fuzz.result_rows import row_differences
from tests.support.kernel import built_kernel

COMMON = pa.record_batch(
    {
        "t": pa.array([0, 1_767_600_000_010, -1], pa.timestamp("ms", "UTC")),
        "s": pa.array(["skipped", 'a"\n', None]).dictionary_encode(),
        "n": [0, -(2**63), None],
        "x": [0.0, 1e-7, float("nan")],
        "sum": pa.array([0, Decimal(2**100), Decimal(-5)], pa.decimal128(38, 0)),
        "_unsettled": [None, True, None],
    }
).slice(1)
JSON_ROWS = (
    (
        b'{"t":"2026-01-05T08:00:00.010000Z","s":"a\\"\\n","n":-9223372036854775808,"x":1e-7,'
        b'"sum":1267650600228229401496703205376,"_unsettled":true}'
    ),
    b'{"t":"1969-12-31T23:59:59.999000Z","s":null,"n":null,"x":null,"sum":-5}',
)
CSV_TEXT = (
    b'2026-01-05T08:00:00.010000Z,"a""\n",-9223372036854775808,1e-07,1267650600228229401496703205376,true\r\n'
    b"1969-12-31T23:59:59.999000Z,,,nan,-5,\r\n"
)


@pytest.fixture
def _with_kernel(monkeypatch):
    monkeypatch.setattr(kernel, "compiled", built_kernel())


@pytest.mark.parametrize("has_kernel", [True, False])
def test_common_types_have_these_bytes(monkeypatch, has_kernel):
    monkeypatch.setattr(kernel, "compiled", built_kernel() if has_kernel else None)
    assert format_rows(COMMON, RowStyle.JSON_LINES) == b"%b\n%b\n" % JSON_ROWS
    assert format_rows(COMMON, RowStyle.JSON_ITEMS) == b",%b,%b" % JSON_ROWS
    assert format_rows(COMMON, RowStyle.CSV) == CSV_TEXT
    formulas = pa.record_batch({"s": ["=1", "a;+b", "plain"], "n": [-1, -2, -3]})
    assert format_rows(formulas, RowStyle.SPREADSHEET_CSV) == b"'=1,-1\r\na;'+b,-2\r\nplain,-3\r\n"


@pytest.mark.usefixtures("_with_kernel")
def test_python_formats_only_the_columns_that_the_kernel_cannot(monkeypatch):
    formatted, format_cells = [], text_rows.format_cells
    monkeypatch.setattr(text_rows, "format_cells", lambda *given: formatted.append(given[0]) or format_cells(*given))
    unusual = [pa.array([[1], []]), pa.array([b"a", b"\xff"]), pa.array([0, 2**50], pa.timestamp("ms"))]
    batch = pa.record_batch([*COMMON.columns, *unusual], names=[*COMMON.schema.names, "list", "bytes", "far"])
    assert format_rows(batch, RowStyle.JSON_LINES) == format_rows_in_python(batch, RowStyle.JSON_LINES)
    assert formatted == unusual


@pytest.mark.usefixtures("_with_kernel")
@pytest.mark.parametrize("style", RowStyle)
def test_python_formats_one_cell_of_a_column_of_empty_lists(monkeypatch, style):
    lists = pa.array([[1], [], [], [], None, [], [2]])
    maps = pa.array([[("a", 1)], [], [], [], None, [], [("b", 2)]], pa.map_(pa.string(), pa.int64()))
    batch = pa.record_batch({"list": lists, "map": maps})
    for start in range(len(batch)):
        for length in range(1, len(batch) - start + 1):
            part = batch.slice(start, length)
            assert format_rows(part, style) == format_rows_in_python(part, style)

    formatted, format_cells = [], text_rows.format_cells
    monkeypatch.setattr(text_rows, "format_cells", lambda *given: formatted.append(given[0]) or format_cells(*given))
    format_rows(batch.slice(1, 3), style)
    assert [len(column) for column in formatted] == [1, 1]


@pytest.mark.usefixtures("_with_kernel")
def test_the_event_loop_formats_neither_many_values_nor_long_text_nor_much_in_python():
    repeated = pa.DictionaryArray.from_arrays([0] * 20, ["x" * (QUICK_BYTES_MAX // 16)])
    for column in (pa.array(range(QUICK_VALUES_MAX + 1)), repeated, pa.array([[1]] * 2_000)):
        batch = pa.record_batch({"a": column})
        assert try_format_rows_quickly(batch, RowStyle.CSV) is None
        assert try_format_rows_quickly(batch.slice(0, 2), RowStyle.CSV) == format_rows(batch.slice(0, 2), RowStyle.CSV)
        assert format_rows(batch, RowStyle.CSV).count(b"\r\n") == len(column)


@pytest.mark.usefixtures("_with_kernel")
@pytest.mark.parametrize(
    ("value", "style"), [(1e-7, RowStyle.CSV), (float("nan"), RowStyle.CSV), ("a;=1;=2", RowStyle.SPREADSHEET_CSV)]
)
def test_the_event_loop_rewrites_only_a_few_floats_and_formulas(value, style):
    batch = pa.record_batch({"a": [value] * 2_000})
    row = format_rows_in_python(batch.slice(0, 1), style)
    assert try_format_rows_quickly(batch, style) is None
    assert try_format_rows_quickly(batch.slice(0, 2), style) == row * 2
    assert format_rows(batch, style) == row * 2_000


@pytest.mark.usefixtures("_with_kernel")
def test_all_powers_of_two_and_ten_have_the_digits_of_python():
    powers = [*(2.0**exponent for exponent in range(-1074, 1024)), *(float(f"1e{one}") for one in range(-323, 309))]
    batch = pa.record_batch({"x": powers})
    for style in (RowStyle.JSON_LINES, RowStyle.CSV):
        assert format_rows(batch, style) == format_rows_in_python(batch, style)


def test_the_kernel_and_python_agree_on_random_batches():
    for seed in range(10):
        assert list(row_differences(random.Random(seed), built_kernel())) == [], f"seed {seed}"
