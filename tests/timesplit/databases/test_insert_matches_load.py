"""A pandas DataFrame gives the same records through `insert` as through a Parquet or Arrow file."""

import json
from datetime import datetime
from decimal import Decimal

import pandas as pd
import pyarrow as pa
import pytest

from gateway.files.errors import FileError
from gateway.files.options import ReadOptions
from gateway.files.pandas_columns import periods_as_text
from gateway.files.reader import read_file
from store.model.schema import AttributeType
from tests.gateway.files.test_reader import T0, arrow, parquet
from timesplit.databases.columns import convert_columns
from timesplit.databases.records import RecordConverter
from timesplit.databases.tables import try_to_table
from timesplit.databases.time_index import use_time_index

Row = tuple[int | None, bytes | None, dict]
TIMES = pd.to_datetime([T0 + 1, T0], unit="ms", utc=True)


def read_file_rows(content: bytes, options: ReadOptions) -> list[Row]:
    pieces = read_file(content, options).records()
    return [(ms, key, json.loads(value)) for one in pieces for value, key, ms, _, _ in zip(*one, strict=True)]


def convert_each_way(frame: pd.DataFrame, time: str | None = None, key: str | None = None) -> list[list[Row]]:
    table = pa.Table.from_pandas(frame)
    found = [read_file_rows(write(table), ReadOptions(time=time or "now", key=key)) for write in (parquet, arrow)]
    for given in (frame, table, table.to_reader()):
        records = list(RecordConverter(time, key, T0).read(given))
        found.append([(one.timestamp_ms, one.key, json.loads(one.value)) for one in records])
        if (arrow_table := try_to_table(given, time, key)) is not None:
            (part,) = convert_columns(arrow_table, time, key, len(frame))
            assert part.values == [one.value for one in records]
    return found


@pytest.mark.parametrize("keys", [[1, None, 1e17], [Decimal("1.00"), None, Decimal(10**17)]])
def test_a_whole_number_is_the_same_key_whatever_its_type(keys: list) -> None:
    for rows in convert_each_way(pd.DataFrame({"k": keys, "n": 1}), key="k"):
        assert [key for _, key, _ in rows] == [b"1", None, b"%d" % 10**17]


@pytest.mark.parametrize("types", [{}, {"k": AttributeType.STRING}])
def test_nan_is_no_key_and_a_fraction_keeps_its_digits(types: dict) -> None:
    content = arrow(pa.table({"k": pa.array([float("nan"), 0.1, 2], pa.float32())}))
    assert [key for _, key, _ in read_file_rows(content, ReadOptions(key="k", types=types))] == [None, b"0.1", b"2"]


@pytest.mark.parametrize("types", [{}, {"at": AttributeType.STRING}])
def test_a_time_with_a_zone_is_rfc_3339_where_it_is_text(types: dict) -> None:
    times = pa.array([T0 * 10**6 + 1_000], pa.timestamp("ns", "Europe/Berlin"))
    table = pa.table({"at": times, "all": pa.ListArray.from_arrays([0, 1], times)})
    ((_, _, row),) = read_file_rows(parquet(table), ReadOptions(types=types))
    assert row == {"at": "2026-01-05T09:30:00.000001+00:00", "all": ["2026-01-05T10:30:00.000001+01:00"]}
    assert datetime.fromisoformat(row["at"]) == datetime.fromisoformat(row["all"][0])


@pytest.mark.parametrize("index", [[7, 3], pd.MultiIndex.from_tuples([(1, 2), (3, 4)])])
def test_an_index_of_integers_without_a_name_is_not_stored(index: object) -> None:
    for rows in convert_each_way(pd.DataFrame({"n": [1, 2]}, index=index)):
        assert [row for _, _, row in rows] == [{"n": 1}, {"n": 2}]


@pytest.mark.parametrize(
    ("index", "levels"),
    [
        (["a", "b"], {"index": "a"}),
        ([0.5, 1.5], {"index": 0.5}),
        (pd.PeriodIndex(["2026Q1", "2026Q2"], freq="Q"), {"index": "2026Q1"}),
        (pd.MultiIndex.from_product([["a"], pd.RangeIndex(2)]), {"__index_level_0__": "a"}),
        (pd.MultiIndex.from_arrays([[7, 3], ["a", "b"]]), {"__index_level_1__": "a"}),
        (pd.MultiIndex.from_arrays([["a", "b"], ["c", "d"]], names=["k", None]), {"k": "a", "index": "c"}),
    ],
    ids=range(6),
)
def test_any_other_level_without_a_name_is_stored(index: object, levels: dict) -> None:
    for rows in convert_each_way(pd.DataFrame({"n": [1, 2]}, index=index)):
        assert rows[0][2] == {"n": 1, **levels}


def test_an_unnamed_index_is_not_confused_with_a_column_named_index() -> None:
    content = parquet(pa.Table.from_pandas(pd.DataFrame({"n": [1]}, index=["a"])))
    rows = read_file_rows(content, ReadOptions(types={"Index": AttributeType.LONG}))
    assert rows == [(None, None, {"n": 1, "__index_level_0__": "a"})]
    content = parquet(pa.Table.from_pandas(pd.DataFrame({"Index": [1]}, index=["a"])))
    assert read_file_rows(content, ReadOptions(key="index")) == [(None, b"1", {"Index": 1, "__index_level_0__": "a"})]


def test_an_index_without_a_name_is_called_index_where_it_is_the_time_or_the_key() -> None:
    timed = pd.DataFrame({"n": [1, 2]}, index=TIMES)
    for rows in [
        *convert_each_way(timed, time="index"),
        read_file_rows(parquet(pa.Table.from_pandas(timed)), ReadOptions()),
    ]:
        assert [(time_ms, list(row)) for time_ms, _, row in rows if row.pop("index")] == [(T0 + 1, ["n"]), (T0, ["n"])]
    for rows in convert_each_way(pd.DataFrame({"n": [1]}, index=["a"]), key="index"):
        assert rows == [(None, b"a", {"n": 1, "index": "a"})]


@pytest.mark.parametrize(
    "options", [ReadOptions(key="__index_level_0__"), ReadOptions(types={"__index_level_0__": AttributeType.STRING})]
)
def test_an_index_selected_by_its_name_in_the_file_keeps_that_name(options: ReadOptions) -> None:
    content = parquet(pa.Table.from_pandas(pd.DataFrame({"n": [1]}, index=["a"])))
    assert read_file_rows(content, options)[0][2] == {"n": 1, "__index_level_0__": "a"}


@pytest.mark.parametrize(
    "frequency", ["Y", "Y-JUN", "Q", "Q-MAR", "M", "2M", "W", "W-WED", "D", "h", "min", "s", "ms", "us", "ns"]
)
def test_a_period_is_the_text_that_pandas_prints(frequency: str) -> None:
    if pd.__version__.startswith("2.1."):
        frequency = frequency.replace("Y-", "A-")
    periods = pd.PeriodIndex(["2026-01-05 09:30:01.5", None, "1969-03-01"], freq=frequency)
    texts = [None if one is pd.NaT else str(one) for one in periods]
    for rows in convert_each_way(pd.DataFrame({"p": periods, "n": 1})):
        assert [row["p"] for _, _, row in rows] == texts


def test_a_period_is_that_text_in_a_dict_too() -> None:
    (record,) = RecordConverter(None, "p", T0).read({"p": pd.Period("2026-01")})
    assert (record.key, record.value) == (b"2026-01", b'{"p":"2026-01"}')


def test_periods_are_read_without_the_pandas_extension_types() -> None:
    def field(frequency: str) -> pa.Field:
        metadata = {
            "ARROW:extension:name": "pandas.period",
            "ARROW:extension:metadata": json.dumps({"freq": frequency}),
        }
        return pa.field("p", pa.int64(), metadata=metadata)

    assert periods_as_text(field("M"), pa.array([672, None]).dictionary_encode()).to_pylist() == ["2026-01", None]
    assert periods_as_text(field("B"), pa.array([14611, 14612])).to_pylist() == ["2026-01-02", "2026-01-05"]
    with pytest.raises(FileError, match=r"column p: .* frequency 'C' is not supported"):
        read_file(arrow(pa.table([[1]], schema=pa.schema([field("C")]))))


@pytest.mark.parametrize(
    ("cells", "value"),
    [
        (pa.array([T0], pa.timestamp("ms", "Asia/Tokyo")), "2026-01-05T09:30:00+00:00"),
        (pa.array([T0 + 1], pa.timestamp("ms")), "2026-01-05T09:30:00.001000+00:00"),
        (pa.array([T0 * 10**6 + 1], pa.timestamp("ns")), "2026-01-05T09:30:00.000000001+00:00"),
        (pa.array([T0], pa.timestamp("ms")).cast(pa.date32()), "2026-01-05"),
        (pa.array([1_500], pa.duration("ms")), 1500),
        (pa.array([1_500_000], pa.duration("ns")), 1.5),
        (pa.array([[T0]], pa.list_(pa.timestamp("ms", "UTC"))), ["2026-01-05T09:30:00+00:00"]),
        (pa.array([[T0 * 10**6]], pa.list_(pa.timestamp("ns"))), ["2026-01-05T09:30:00+00:00"]),
        (pa.array([None], pa.int64()), None),
    ],
    ids=str,
)
def test_times_and_durations_have_one_form_in_files_and_inserts(cells, value):
    table = pa.table({"v": cells})
    (part,) = convert_columns(table, None, None, 1)
    (record,) = RecordConverter(None, None, T0).read(table)
    stored = [json.loads(content) for content in (part.values[0], record.value)]
    stored += [read_file_rows(write(table), ReadOptions(time="now"))[0][2] for write in (parquet, arrow)]
    assert stored == [{"v": value}] * 4


def test_a_duration_in_a_file_fits_a_numeric_attribute():
    content = arrow(pa.table({"v": pa.array([1_500], pa.duration("ms"))}))
    assert read_file_rows(content, ReadOptions(types={"v": AttributeType.LONG})) == [(None, None, {"v": 1500})]


@pytest.mark.parametrize(
    "frame",
    [
        pd.DataFrame({"n": [1, 2]}, index=TIMES),
        pd.DataFrame({"n": [1, 2]}, index=TIMES.tz_localize(None).rename("at")),
        pd.DataFrame({"index": [1, 2]}, index=TIMES),
        pd.DataFrame(index=TIMES.rename("at")),
        pd.DataFrame({"n": [1, 2]}, index=pd.MultiIndex.from_arrays([["a", "b"], TIMES], names=["k", "at"])),
        pd.DataFrame({"n": [1, 2]}, index=pd.MultiIndex.from_arrays([["a", "b"], TIMES], names=["k", None])),
        pd.DataFrame({"n": [1, 2]}, index=pd.MultiIndex.from_arrays([[7, 3], TIMES])),
    ],
    ids=range(7),
)
def test_a_datetime_index_is_the_event_time_as_it_is_in_a_file(frame):
    table = pa.Table.from_pandas(frame)
    loaded = read_file_rows(parquet(table), ReadOptions())
    assert [time_ms for time_ms, _, _ in loaded] == [T0 + 1, T0]
    for given in (frame, table, table.to_reader()):
        records, time = use_time_index(given)
        inserted = RecordConverter(time, None, 0).read(records)
        assert [(one.timestamp_ms, one.key, json.loads(one.value)) for one in inserted] == loaded


def test_other_indexes_and_columns_of_times_are_not_a_time_index():
    two = pd.DataFrame({"n": [1, 2]}, index=pd.MultiIndex.from_arrays([TIMES, TIMES], names=["a", "b"]))
    for frame in (pd.DataFrame({"at": TIMES}), pd.DataFrame({"n": [1]}, index=["a"]), two):
        assert use_time_index(frame)[1] is None
        assert use_time_index(pa.Table.from_pandas(frame))[1] is None
