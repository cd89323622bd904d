"""Conversion of inserted Python values to records: rows, timestamps, numbers and error messages."""

import math
import re
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from unittest.mock import Mock

import numpy as np
import orjson
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

from sharding.topics.batch_builder import NewRecord
from timesplit import Record
from timesplit.databases.parts import split_into_parts
from timesplit.databases.records import RecordConverter, encode_json, to_serializable
from timesplit.databases.tables import is_table
from timesplit.databases.writers.row_encoder import RowEncoder
from timesplit.errors import InvalidArgumentError

NOW_MS = 1_800_000_000_000
T = 1_767_605_400_000
AT = datetime(2026, 1, 5, 9, 30, tzinfo=UTC)
AT_TEXT = "2026-01-05T09:30:00+00:00"


def read(given: object, time: str | None = None, key: str | None = None) -> list[NewRecord]:
    return list(RecordConverter(time, key, NOW_MS).read(given))


def values(records: list[NewRecord]) -> list[object]:
    return [orjson.loads(record.value or b"") for record in records]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"x": math.nan, "y": math.inf, "z": np.float64("nan")}, '{"x":null,"y":null,"z":null}'),
        ({"x": np.int32(4), "y": np.float32(1.5), "z": np.bool_(True)}, '{"x":4,"y":1.5,"z":true}'),
        ({"x": np.array([1.5, math.nan]), "y": np.array(["a", None], object)}, '{"x":[1.5,null],"y":["a",null]}'),
        ({"x": pd.NA, "y": pd.NaT, "z": None}, '{"x":null,"y":null,"z":null}'),
        ({"x": Decimal("1.50"), "y": Decimal("1e5"), "z": Decimal("NaN")}, '{"x":1.50,"y":1E+5,"z":null}'),
        ([AT, AT.replace(tzinfo=None), pd.Timestamp(T, unit="ms")], f'["{AT_TEXT}","{AT_TEXT}","{AT_TEXT}"]'),
        ([timedelta(seconds=2), timedelta(microseconds=1500), pd.Timedelta(1, "s")], "[2000,1.5,1000]"),
        ({"x": b"text", "y": date(2026, 1, 5)}, '{"x":"text","y":"2026-01-05"}'),
        ({"x": b"\xff"}, '{"x":{"base64":"/w=="}}'),
    ],
)
def test_values_of_every_library_become_json(value: object, text: str) -> None:
    assert encode_json(value).decode() == text


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ([np.datetime64("NaT", unit) for unit in ("D", "s", "ns")], "[null,null,null]"),
        (np.datetime64("NaT", "ns"), "null"),
        (np.datetime64("2026-01-05T09:30:00.000000123"), '"2026-01-05T09:30:00.000000123Z"'),
        (np.datetime64(-1, "ns"), '"1969-12-31T23:59:59.999999999Z"'),
        (np.datetime64("2026-01-05T09:30", "ns"), f'"{AT_TEXT}"'),
        (np.datetime64("2026-01-05T09:30", "15m"), f'"{AT_TEXT}"'),
        (np.datetime64("2026-01-05"), '"2026-01-05T00:00:00+00:00"'),
        ({"a": np.array([[1, "NaT"]], "M8[ns]")}, '{"a":[["1970-01-01T00:00:00.000000001Z",null]]}'),
        (np.array([1, 2, 3], "M8[ns]")[::3], '["1970-01-01T00:00:00.000000001Z"]'),
        (np.array([(1, "NaT")], [("n", "i8"), ("at", "M8[ns]")]), "[[1,null]]"),
        (np.array([(1, 2)], "M8[D], M8[ns]"), '[["1970-01-02","1970-01-01T00:00:00.000000002Z"]]'),
        (np.array([1, 2], "M8[D]")[::-1], '["1970-01-03","1970-01-02"]'),
        (np.ma.array(np.array([(1, 2)], "i8, i8"), mask=[(False, True)]), "[[1,null]]"),
        (np.ma.array(np.array([(1, 2)], "m8[ns], M8[ns]"), mask=[(False, True)]), "[[1e-6,null]]"),
        (np.ma.array(np.array([((1, 2), "a")], [("s", "m8[s], i8"), ("o", "O")])), '[[[1000,2],"a"]]'),
        (np.ma.array(np.array([((1, 2),)], [("s", "i8, i8")]), mask=[((False, True),)])[0], "[[1,null]]"),
        (np.ma.array(np.array([([1, 2],)], [("t", "m8[s]", 2)]), mask=[([False, True],)]), "[[[1000,null]]]"),
        (np.array([[1, "NaT"]], "m8[s]").view(np.matrix), "[[1000,null]]"),
        (np.datetime64("0000-06-01"), '"0000-06-01T00:00:00+00:00"'),
        (np.array([2_000_000_000, 1_500_000, "NaT"], "m8[ns]"), "[2000,1.5,null]"),
        (np.timedelta64(2, "s"), "2000"),
        (np.float32(0.1), "0.1"),
        (np.array([0.1, math.inf], np.float32), "[0.1,null]"),
    ],
)
def test_numpys_values_keep_their_digits_and_their_nulls_in_any_row(value: object, text: str) -> None:
    converter = RecordConverter(None, None, NOW_MS)
    topic = Mock(partition_count=1, configs={})
    for number in (1.5, np.float64(1.5)):
        rows = [{"n": number}, {"n": number, "x": value}]
        expected = [b'{"n":1.5}', f'{{"n":1.5,"x":{text}}}'.encode()]
        encoder = RowEncoder(None, None, to_serializable, lambda: topic)
        assert [record.value for record in converter.read(rows)] == expected
        assert converter.try_read_columns(rows).values == expected
        assert [encoder.encode(row)[0] for row in rows] == expected


@pytest.mark.parametrize("value", [np.datetime64(1, "ps"), np.datetime64("20000-01-01")])
def test_a_numpy_time_that_has_no_text_is_rejected(value: object) -> None:
    with pytest.raises(InvalidArgumentError, match="datetime64"):
        encode_json(value)


@pytest.mark.parametrize(
    "timestamp",
    [T, float(T), np.int64(T), str(T), AT, AT.astimezone(timezone(timedelta(hours=5))), "2026-01-05T09:30:00Z",
     "2026-01-05T09:30:00", np.datetime64("2026-01-05T09:30"), pd.Timestamp(AT)],
)  # fmt: skip
def test_a_time_may_have_any_usual_form(timestamp: object) -> None:
    assert [record.timestamp_ms for record in read([Record(1, timestamp=timestamp), {"at": timestamp}], None)] == [
        T,
        None,
    ]
    assert [record.timestamp_ms for record in read({"at": timestamp}, "at")] == [T]


def test_a_date_in_1970_is_not_mistaken_for_seconds() -> None:
    spring = datetime(1970, 2, 1, tzinfo=UTC)
    table = pa.table({"at": [spring]})
    records = read([Record(1, timestamp=spring), Record(1, timestamp="1970-02-01T00:00:00Z")]) + read(table, "at")
    assert {record.timestamp_ms for record in records} == {31 * 86_400_000}


def rows() -> dict[str, list[object]]:
    return {"at": [AT, AT + timedelta(seconds=1)], "symbol": ["ACME", None], "qty": [5, None]}


@pytest.mark.parametrize(
    "table",
    [
        pd.DataFrame(rows()),
        pd.DataFrame({**rows(), "at": [timestamp.replace(tzinfo=None) for timestamp in rows()["at"]]}),
        pd.DataFrame(rows()).set_index("at"),
        pl.DataFrame(rows()),
        pa.table(rows()),
        pa.table(rows()).to_batches()[0],
        pa.table(rows()).to_reader(),
        [dict(zip(rows(), cells, strict=True)) for cells in zip(*rows().values(), strict=True)],
    ],
    ids=["pandas", "pandas without zone", "pandas by time", "polars", "arrow", "batch", "reader", "dicts"],
)
def test_a_table_gives_a_record_for_each_row(table: object) -> None:
    records = read(table, "at", "symbol")
    assert [(record.timestamp_ms, record.key) for record in records] == [(T, b"ACME"), (T + 1000, None)]
    assert values(records) == [
        {"at": AT_TEXT, "symbol": "ACME", "qty": 5},
        {"at": "2026-01-05T09:30:01+00:00", "symbol": None, "qty": None},
    ]


def test_float32_values_keep_their_shortest_representation() -> None:
    column = np.array([101.3, 0.1], np.float32)
    for table in (pd.DataFrame({"p": column}), pl.DataFrame({"p": column}), pa.table({"p": column})):
        assert [one.value for one in read(table)] == [b'{"p":101.3}', b'{"p":0.1}']


def test_an_unnamed_pandas_index_is_the_column_index() -> None:
    frame = pd.DataFrame({"qty": [1]}, index=pd.DatetimeIndex([AT]))
    assert values(read(frame)) == [{"index": AT_TEXT, "qty": 1}]
    (record,) = read(frame, "index")
    assert (record.timestamp_ms, values([record])) == (T, [{"index": AT_TEXT, "qty": 1}])


def test_a_column_of_pandas_may_hold_many_types() -> None:
    frame = pd.DataFrame({"x": [1, "text", None, AT], "y": [1.0, math.nan, 2.0, 3.0]})
    assert values(read(frame)) == [
        {"x": 1, "y": 1.0}, {"x": "text", "y": None}, {"x": None, "y": 2.0}, {"x": AT_TEXT, "y": 3.0}
    ]  # fmt: skip


def test_numbers_are_keys_by_their_text() -> None:
    records = read(pd.DataFrame({"customer": [5, None, 7]}), None, "customer")
    assert [record.key for record in records] == [b"5", None, b"7"]


def test_a_name_of_a_header_may_occur_twice() -> None:
    (record,) = read(Record(1, headers=[("via", "a"), ("via", b"b"), ("end", None)]))
    assert record.headers == [("via", b"a"), ("via", b"b"), ("end", None)]
    (record,) = read(Record(1, headers={"via": "a"}))
    assert record.headers == [("via", b"a")]


def test_rows_returned_by_events_are_inserted_as_the_original_records() -> None:
    position = {"_ts": T, "_partition": 3, "_offset": 9}
    row = {**position, "_key": b"k", "_value": b"\xff", "_headers": [{"key": "h", "value": b"v"}], "qty": 1}
    expected = [NewRecord(b"\xff", b"k", T, None, [("h", b"v")])]
    assert read([row]) == read(pa.Table.from_pylist([row])) == expected
    # In any other row, a name such as `_ts` is an ordinary field.
    assert values(read({"_ts": 5, "_id": "a"})) == [{"_ts": 5, "_id": "a"}]


def generated() -> Iterator[object]:
    yield {"x": 1}
    yield "text"


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("text", "Cannot insert a str. Expected a dict or a timesplit.Record"),
        (5, "Cannot insert an int"),
        ([{"x": 1}, 7], "records[1]: Expected a dict or a timesplit.Record, not an int"),
        (generated(), "records[1]: Expected a dict or a timesplit.Record, not a str"),
        # An older Series has no Arrow interface, so it is read like a list.
        (pd.Series([1, 2]), "Series may be a column or a row" if is_table(pd.Series([1])) else "not an int"),
        (Record(1, key=5), "record: Expected a string or bytes for key, not an int"),
        (Record(1, timestamp=T + 0.5), f"timestamp: {T + 0.5} is not a valid time. Expected milliseconds"),
        (Record(1, timestamp=datetime(2020, 1, 1)), "timestamp: 2020-01-01 00:00:00 has no time zone"),  # noqa: DTZ001 - a naive datetime must be rejected
        (Record(1, timestamp="soon"), "timestamp: 'soon' is not a valid time"),
        (Record(1, timestamp=T // 1000), f"timestamp 1767605400 looks like seconds. In milliseconds it is {T}."),
        (Record(1, timestamp=-1), "timestamp -1 is not between 0 and"),
        (Record(1, partition="1"), "partition must be an integer, not '1'"),
        (Record(1, headers=["via"]), "Headers must be a dict"),
        (Record(1, headers={5: "a"}), "header name must be a string, not an int"),
        (Record(1, headers={"a": 5}), "header 'a', not an int"),
        (Record({"x": {1}}), "a set cannot be represented in JSON"),
        ({"x": "\ud800"}, "surrogates not allowed"),
        (Record(1, key="\ud800"), "as UTF-8"),
    ],
)
def test_an_error_names_the_record_and_the_expected_value(given: object, message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=re.escape(message)):
        read(given)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ([{"at": T}, {"x": 1}], "records[1]: The field 'at' is missing. Available fields: 'x'"),
        ([{"at": T}, {"at": None}], "records[1]: The time field 'at' has no value"),
        (pd.DataFrame({"x": [1]}), "no column 'at'. Its columns are x"),
        (pd.DataFrame({"at": [AT, None]}), "row 1: The time field 'at' has no value"),
        (pd.DataFrame({"at": [T, math.nan, 1.0]}), "row 1: The time field 'at' has no value"),
        (pd.DataFrame({"at": ["2026-01-05", "5.1.26"]}), "row 1: timestamp: '5.1.26' is not a valid time"),
        (Record(1), "time= and key= apply only to dicts and tables"),
    ],
)
def test_a_row_without_its_time_is_named(given: object, message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=re.escape(message)):
        read(given, "at")


def test_pandas_is_not_imported_unless_it_is_used() -> None:
    program = (
        "import sys, timesplit\n"
        "from timesplit.databases.records import RecordConverter\n"
        "list(RecordConverter(None, None, 0).read([{'x': float('nan')}]))\n"
        "print(*{'pandas', 'polars'} & set(sys.modules))\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=50, check=True)
    assert done.stdout.split() == []


@pytest.mark.parametrize(
    "convert",
    [
        list,
        pd.DataFrame,
        pl.DataFrame,
        pa.Table.from_pylist,
        lambda rows: pa.Table.from_pylist(rows).to_reader(),
        lambda rows: pd.DataFrame(rows).assign(mixed=[1, "a"]),
    ],
)
def test_time_and_key_may_be_paths(convert) -> None:
    rows = [{"meta": {"at": AT + timedelta(seconds=n)}, "devices": [{"id": 9}, {"id": n}][: 2 - n]} for n in (0, 1)]
    (part,) = split_into_parts(convert(rows), RecordConverter("meta.at", "devices[0].id", NOW_MS))
    assert [(record.timestamp_ms, record.key) for record in part] == [(T, b"9"), (T + 1_000, b"9")]
    for time, key in (("meta.ts", None), ("meta.at.x", None), (None, "devices.id")):
        with pytest.raises(InvalidArgumentError, match=re.escape(repr(time or key))):
            list(split_into_parts(convert(rows), RecordConverter(time, key, NOW_MS)))


def test_a_field_named_like_a_path_wins_and_a_missing_path_is_explained() -> None:
    rows = [{"a.b": "flat", "a": {"b": "nested"}}, {"a": {"b": "nested"}}, {"a": {"b": None}}, {"a": None}]
    assert [record.key for record in read(rows, key="a.b")] == [b"flat", b"nested", None, None]
    with pytest.raises(InvalidArgumentError, match=r"the field is at devices\[0\]\.id"):
        read([{"devices": [{"id": 1}]}], key="device.id")
