"""`insert` chooses the event time of a table as `load` does for the same table in a Parquet file."""

import json
import random
from datetime import UTC, date, datetime, time, timedelta, timezone
from itertools import count

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import timesplit
from gateway.files.errors import FileError
from gateway.files.options import ReadOptions
from tests.gateway.files.test_reader import T0, parquet
from timesplit.databases.columns import convert_columns
from timesplit.databases.records import RecordConverter
from timesplit.errors import InvalidArgumentError
from timesplit.wall_clock import wall_ms

from .test_insert_matches_load import read_file_rows

TIMES = pd.to_datetime([T0, T0 + 1], unit="ms")
LATER = TIMES + timedelta(hours=1)
DAYS = [date(2026, 1, 5), date(2026, 1, 6)]
TOPIC_NUMBERS = count()
FORMS = {
    "pandas": lambda frame: frame,
    "arrow": pa.Table.from_pandas,
    "reader": lambda frame: pa.Table.from_pandas(frame).to_reader(),
    "polars": pl.from_pandas,
    "duckdb": duckdb.from_df,
    "mixed": lambda frame: frame.assign(mixed=[1, "a"]),
}


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    with timesplit.open(tmp_path_factory.mktemp("times") / "data") as opened:
        yield opened


def insert(database, records, configs=None, **options):
    """Insert into a new topic, and return the time, key and value of each stored record."""
    topic = database.create_topic(f"t{next(TOPIC_NUMBERS)}", partitions=1, configs=configs).name
    try:
        database.insert(topic, records, **options)
        rows = database.events(topic, strict=False).sort_by("_offset").to_pylist()
    finally:
        database.delete_topic(topic)
    return [(row["_ts"], row["_key"], json.loads(row["_value"])) for row in rows]


def list_times(rows):
    return [time_ms for time_ms, _, _ in rows]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("times", [TIMES, ["2026-01-05 09:30:00", "2026-01-05 09:30:00.001"]], ids=["typed", "text"])
def test_the_only_column_of_times_is_the_event_time_and_stays_in_the_value(database, form, times):
    rows = insert(database, FORMS[form](pd.DataFrame({"id": ["1a", "2b"], "measured": times})))
    assert list_times(rows) == [T0, T0 + 1]
    assert rows[0][2]["measured"].startswith("2026-01-05")


@pytest.mark.parametrize(
    "columns",
    [
        {"at": TIMES.tz_localize("Asia/Tokyo"), "hour": [9, 9]},
        {"day": DAYS},
        {"day": pd.Categorical(["2026-01-05", "2026-01-06"])},
        {"day": pd.PeriodIndex(DAYS, freq="D")},
        {"x": ["2026-01-05T09:30:00+02:00", "2026-01-05T09:30:00Z"]},
        {"ts": [T0, T0 + 1]},
        {"start": TIMES, "ts": [T0 // 1_000] * 2},
        {"at": TIMES, "end": pd.to_datetime([None, None])},
        {"_ts": [T0, T0 + 1], "_key": [b"a", None], "_offset": [7, 8], "at": LATER},
        {"_ts": TIMES.tz_localize("UTC")},
    ],
    ids=range(10),
)
def test_a_table_gives_the_records_of_its_parquet_file(database, columns):
    table = pa.Table.from_pandas(pd.DataFrame({**columns, "n": [1, 2]}))
    loaded = read_file_rows(parquet(table), ReadOptions())
    assert insert(database, table) == loaded
    assert insert(database, table.to_reader()) == loaded


@pytest.mark.parametrize(
    ("columns", "facts"),
    [
        ({"a": TIMES, "b": LATER}, "time='a' or time='b'"),
        ({"a": TIMES, "b": DAYS}, "time='a' or time='b'"),
        ({"a": TIMES, "b": LATER.astype(str)}, "time='a' or time='b'"),
        ({"date": DAYS, "clock": [time(9), time(10)]}, "clock.*to_datetime.*time='date'"),
        ({"date": ["2026-01-05"] * 2, "time": ["09:30", "10:30"]}, "to_datetime"),
        ({"date": ["05/01/2026", "06/01/2026"]}, "column date.*to_datetime"),
        ({"date": DAYS, "hour": [9, 10]}, "hour.*to_datetime"),
        ({"time": [0.0, 0.1]}, "column time"),
        ({"at": pd.to_datetime([T0, None], unit="ms")}, "row 1.*'at'"),
        ({"born": [date(1999, 1, 1), date(1960, 1, 1)]}, "row 1.*'born'"),
    ],
    ids=range(10),
)
def test_a_table_that_load_rejects_is_rejected_with_the_choices(database, columns, facts):
    frame = pd.DataFrame(columns)
    with pytest.raises(FileError):
        read_file_rows(parquet(pa.Table.from_pandas(frame)), ReadOptions())
    for form in ("pandas", "reader", "mixed"):
        with pytest.raises(InvalidArgumentError, match=f"{facts}.*time='now'"):
            insert(database, FORMS[form](frame))
    began_ms = wall_ms()
    assert min(list_times(insert(database, frame, time="now"))) >= began_ms


@pytest.mark.parametrize(
    "columns",
    [
        {"ts": [T0 // 1_000] * 2},
        {"date": ["25/01/2026", "26/01/2026"]},
        {"created_at": ["25/01/2026 09:30", "26/01/2026 09:30"]},
        {"created_at": ["05/01/2026", "06/01/2026"]},
        {"dteday": ["1/1/11", "1/13/11"], "hr": [0, 1]},
        {"ActivityHour": ["4/12/2016 1:00:00 AM", "4/12/2016 2:00:00 AM"]},
        {"tweet_created": ["24-02-2015 11.35", "24-02-2015 11.15"]},
        {"failed": pd.to_datetime([None, None])},
        {"year": [2026] * 2, "month": [1] * 2, "day": [5, 6]},
    ],
    ids=range(9),
)
def test_times_in_another_form_must_be_converted(database, columns):
    with pytest.raises(InvalidArgumentError, match=f"{next(iter(columns))}.*to_datetime"):
        insert(database, pd.DataFrame(columns))


@pytest.mark.parametrize("form", FORMS)
def test_a_table_without_times_gets_the_current_time(database, form):
    frame = pd.DataFrame({"bytes_sent": [T0, T0], "response_time": [2010, 2011], "updated_by": ["ann", None]})
    began_ms = wall_ms()
    assert min(list_times(insert(database, FORMS[form](frame)))) >= began_ms


@pytest.mark.parametrize(
    ("numbers", "pattern", "first_ms"),
    [([2026_01_05, 2026_01_06], "%Y%m%d", T0 - T0 % 86_400_000), ([2026_01_05_0930] * 2, "%Y%m%d%H%M", T0)],
)
def test_numbers_that_spell_dates_are_not_taken_for_milliseconds(database, numbers, pattern, first_ms):
    frame = pd.DataFrame({"day": numbers})
    with pytest.raises(InvalidArgumentError, match=f"'day'.*format='{pattern}'"):
        insert(database, frame, time="day")
    converted = frame.assign(day=pd.to_datetime(frame["day"].astype(str), format=pattern))
    assert list_times(insert(database, converted, time="day"))[0] == first_ms
    milliseconds = [numbers[0], numbers[0] + 60]
    assert list_times(insert(database, pd.DataFrame({"day": milliseconds}), time="day")) == milliseconds


def test_text_that_only_resembles_times_is_no_error(database):
    columns = {
        "version": ["10.1.22", "10.2.23"],
        "message": ["2026-01-05 09:30 started", "2026-01-05 09:31 stopped"],
        "sentiment": pa.nulls(2, pa.string()),
    }
    began_ms = wall_ms()
    assert min(list_times(insert(database, pa.table(columns)))) >= began_ms


def test_a_datetime_index_is_preferred_unless_it_lacks_the_time_of_day(database):
    frame = pd.DataFrame({"end": LATER}, index=TIMES)
    assert list_times(insert(database, frame)) == [T0, T0 + 1]
    began_ms = wall_ms()
    assert min(list_times(insert(database, frame, time="now"))) >= began_ms
    with pytest.raises(InvalidArgumentError, match="clock"):
        insert(database, pd.DataFrame({"clock": ["09:30", "10:30"]}, index=TIMES.normalize()))


@pytest.mark.parametrize("configs", [{"event.time.path": "b"}, {"message.timestamp.type": "LogAppendTime"}], ids=str)
def test_a_topic_that_sets_the_time_needs_no_choice(database, configs):
    frame = pd.DataFrame({"a": TIMES, "b": LATER})
    for records in (frame, frame.to_dict("records")):
        assert min(list_times(insert(database, records, configs))) >= T0 + 3_600_000


@pytest.mark.parametrize("wrap", [list, iter])
def test_a_list_of_dicts_with_datetimes_must_name_its_time(database, wrap):
    rows = [{"at": datetime.fromtimestamp(T0 / 1_000, UTC)}] * 2
    with pytest.raises(InvalidArgumentError, match=r"time='at'.*time='now'"):
        insert(database, wrap(rows))
    assert list_times(insert(database, wrap(rows), time="at")) == [T0, T0]
    began_ms = wall_ms()
    found = insert(database, wrap(rows), time="now") + insert(database, rows[0])
    assert [time_ms >= began_ms for time_ms in list_times(found)] == [True] * 3


def test_a_field_that_is_called_now_can_be_the_event_time(database):
    for records in ({"now": T0}, [{"now": T0}], pa.table({"now": [T0]})):
        assert list_times(insert(database, records, time="now")) == [T0]


def test_whole_records_keep_their_times(database):
    database.create_topic("whole")
    database.insert("whole", timesplit.Record({"n": 1}, key="k", timestamp=T0))
    events = database.events("whole")
    assert insert(database, events) == insert(database, events.to_pylist()) == [(T0, b"k", {"n": 1})]
    with pytest.raises(InvalidArgumentError, match="time='now'"):
        insert(database, events, time="now")


def test_first_rows_at_midnight_do_not_make_a_column_one_of_dates(database):
    texts = ["2026-01-05 00:00:00"] * 1_500 + ["2026-01-05 09:30:00"] * 10
    rows = insert(database, pl.DataFrame({"at": texts, "clock": [text[11:] for text in texts]}))
    assert list_times(rows)[-1] == T0


@pytest.mark.parametrize("form", ["pandas", "polars"])
@pytest.mark.parametrize("zones", [["Asia/Tokyo"] * 2, pd.Categorical(["Asia/Tokyo"] * 2), [9, 9]], ids=range(3))
def test_times_without_the_zone_that_a_column_states_are_rejected(database, form, zones):
    frame = pd.DataFrame({"at": TIMES, "timezone": zones})
    with pytest.raises(InvalidArgumentError, match=r"timezone.*tz_localize.*time='at'"):
        insert(database, FORMS[form](frame))
    assert list_times(insert(database, FORMS[form](frame), time="at"))[0] == T0
    zoned = frame.assign(at=TIMES.tz_localize("Asia/Tokyo"))
    assert list_times(insert(database, FORMS[form](zoned)))[0] == T0 - 9 * 3_600_000


def test_a_stated_zone_is_rejected_also_after_a_frame_with_the_same_columns_in_utc(database):
    frame = pd.DataFrame({"at": TIMES, "timezone": "UTC"})
    assert list_times(insert(database, frame))[0] == T0
    with pytest.raises(InvalidArgumentError, match="Asia/Tokyo"):
        insert(database, frame.assign(timezone="Asia/Tokyo"))


def test_a_stream_without_rows_needs_no_choice(database):
    table = pa.table({"a": TIMES, "b": LATER})[:0]
    assert insert(database, table) == insert(database, table.to_reader()) == []


def test_whole_columns_of_text_dates_and_numbers_give_the_times_of_single_rows():
    rng = random.Random(1)
    zones = [timezone(timedelta(minutes=15 * rng.randrange(-48, 48))) for _ in range(200)]
    times = [datetime.fromtimestamp(rng.uniform(1e9, 4e9), zone) for zone in zones]
    columns = [
        [one.isoformat() for one in times],
        [one.replace(tzinfo=None).isoformat(" ") for one in times],
        [one.date().isoformat() for one in times],
        [one.date() for one in times],
        [int(one.timestamp() * 1_000) for one in times],
    ]
    for column in columns:
        table = pa.table({"at": column})
        (part,) = convert_columns(table, "at", None, len(table))
        expected = [record.timestamp_ms for record in RecordConverter("at", None, 0).read(table)]
        assert [record.timestamp_ms for record in part] == expected


@pytest.mark.parametrize("frequency", ["M", "Q", "Y"])
def test_long_periods_do_not_get_the_current_time(database, frequency):
    periods = pd.period_range("2020-01", periods=2, freq=frequency)
    starts_ms = periods.start_time.as_unit("ms").asi8.tolist()
    frames = {"index": pd.DataFrame({"v": [1, 2]}, index=periods), "span": pd.DataFrame({"span": periods})}
    for name, frame in frames.items():
        with pytest.raises(InvalidArgumentError, match=f"time='{name}'"):
            insert(database, frame)
        assert list_times(insert(database, frame, time=name)) == starts_ms


def test_dates_beside_numbered_periods_are_rejected(database):
    with pytest.raises(InvalidArgumentError, match=r"period.*time='date'"):
        insert(database, pd.DataFrame({"date": DAYS[0], "period": range(1, 49)}))


@pytest.mark.parametrize(("name", "cells"), [("elapsed", pd.to_timedelta([0, 1], unit="s")), ("year", [1990, 1991])])
def test_durations_and_years_are_not_taken_for_times(database, name, cells):
    with pytest.raises(InvalidArgumentError, match=name):
        insert(database, pd.DataFrame({name: cells}), time=name)
