"""The event time of a file: doubtful columns and date orders, times in several columns, patterns, and remedies."""

import random
import time
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta

import pyarrow as pa
import pytest

from gateway.files.errors import UNKNOWN_VALUE, BadRowsError, FileError
from gateway.files.local_times import MachineZone
from gateway.files.options import ReadOptions
from gateway.files.preview import preview
from gateway.files.reader import FileFormat, check_year_order, read_file
from gateway.files.schema_proposal import propose_schema
from gateway.files.skipped_rows import read_good_rows
from gateway.files.time_remedies import suggest_for_untimed
from tests.gateway.files.test_ambiguous_input import column, lines, read_times, read_values
from tests.gateway.files.test_reader import T0, parquet


def ms(*parts):
    return round(datetime(*parts, tzinfo=UTC).timestamp() * 1_000)


def follow_remedies(content, options=None):
    """Return the times that each remedy of a rejection gives."""
    options = options or ReadOptions()
    with pytest.raises(FileError) as caught:
        read_file(content, options)
    remedies = [remedy for remedy in caught.value.remedies if remedy[1] not in {"now", UNKNOWN_VALUE}]
    return {value: read_times(content, replace(options, **{option: value})) for option, value in remedies}


def days(first, count, step=1):
    return [first + timedelta(days=step * number) for number in range(count)]


def shuffled(values):
    return random.Random(1).sample(values, len(values))


def to_ms(dates):
    return [ms(day.year, day.month, day.day) for day in dates]


MONTHS = [date(year, month, 15) for year in range(2015, 2020) for month in range(1, 13)]


@pytest.mark.parametrize(
    ("content", "readings"),
    [
        (f"date,timestamp\n2026-01-05,{T0 // 1000}\n".encode(), {"timestamp": [T0], "date": [ms(2026, 1, 5)]}),
        (f"Time,birthday\n{T0},1990-03-01\n".encode(), {"Time": [T0], "birthday": [ms(1990, 3, 1)]}),
        (lines({"ts": T0, "signup": "2020-03-01T10:00:00Z"}), {"ts": [T0], "signup": [ms(2020, 3, 1, 10)]}),
        (lines({"ts": T0, "expiresAt": "2030-03-01T10:00:00Z"}), {"ts": [T0], "expiresAt": [ms(2030, 3, 1, 10)]}),
        (parquet(pa.table({"ts": [T0], "born": [date(1990, 3, 1)]})), {"ts": [T0], "born": [ms(1990, 3, 1)]}),
    ],
)
def test_epoch_column_beside_an_unlikely_time_needs_an_option(content, readings):
    assert follow_remedies(content) == readings


@pytest.mark.parametrize("name", ["created_at", "createdAt", "datetime", "@timestamp", "pickup_datetime", "Date (UTC)"])
def test_text_column_with_a_usual_name_wins_over_an_epoch_column(name):
    assert read_times(f"ts,{name}\n{T0},2020-03-01 10:00\n".encode()) == [ms(2020, 3, 1, 10)]


def test_columns_with_the_same_times_need_no_option():
    assert read_times(f"ts,day\n{ms(2026, 1, 5) // 1000},2026-01-05\n".encode()) == [ms(2026, 1, 5)]


LEADING_YEAR_PATTERNS = ["%y/%m/%d", "%y-%m-%d 00:00:00", "%y.%m.%d", "%y-%b-%d"]
LEADING_YEAR_DATES = [
    days(date(2017, 6, 9), 2),
    days(date(2017, 6, 9), 500),
    shuffled(days(date(2017, 1, 1), 300)),
    MONTHS,
]


# CI has each pattern and each series of dates once.
@pytest.mark.parametrize(
    ("pattern", "dates"),
    [
        pytest.param(pattern, dates, marks=() if pattern_index == dates_index else pytest.mark.evidence)
        for pattern_index, pattern in enumerate(LEADING_YEAR_PATTERNS)
        for dates_index, dates in enumerate(LEADING_YEAR_DATES)
    ],
)
def test_dates_with_a_leading_year_need_an_option(pattern, dates):
    texts = [day.strftime(pattern) for day in dates]
    for content in (column(*texts), lines(*({"time": text} for text in texts))):
        readings = follow_remedies(content)
        assert list(readings) == ["year-first", "day-first"]
        assert readings["year-first"] == to_ms(dates)


@pytest.mark.parametrize(
    "dates",
    [
        [date(2009, 6, 17)] * 3,
        days(date(2025, 6, 13), 5),
        days(date(2024, 12, 25), 4, step=7),
        shuffled(days(date(2019, 1, 1), 900, step=2)),
        sorted(days(date(2025, 1, 1), 20) + days(date(2025, 2, 1), 20), key=lambda day: day.day),
        MONTHS,
        [date(year, 1, 1) for year in range(2015, 2025)],
        [date(2020, 4, 15), date(2021, 4, 14), date(2022, 4, 15)],
    ],
)
def test_ordinary_dates_with_a_trailing_year_need_no_option(dates):
    assert read_times(column(*(f"{day:%d/%m/%y}" for day in dates))) == to_ms(dates)


def test_year_first_skips_an_invalid_date_instead_of_changing_the_order():
    file, skipped = read_good_rows(column("17/02/28", "17/02/30", "17/03/01"), ReadOptions(dates="year-first"))
    assert [row.location for row in skipped.rows] == ["line 3"]
    assert list(next(file.records()).times_ms) == [ms(2017, 2, 28), ms(2017, 3, 1)]


@pytest.mark.parametrize(
    ("content", "option", "expected"),
    [
        (b"year,month,day,hour\n2026,1,5,9\n", "year,month,day,hour", ms(2026, 1, 5, 9)),
        (b"Day,Month,Year\n5.0,January,2026.0\n", "day,month,year", ms(2026, 1, 5)),
        (b"#YY,MM,DD,hh,mm\n26,01,05,09,30\n", "#YY,MM,DD,hh,mm", T0),
        (b"yr;mo;dy;hr;min;sec\n2026;1;5;9;30;1,5\n", "yr,mo,dy,hr,min,sec", T0 + 1_500),
        (b"y,m,d,h,min,s,ms\n2026,1,5,9,30,0,7\n", "y,m,d,h,min,s,ms", T0 + 7),
        (b"obs_year,obs_month\n2026,Feb\n", "obs_month,obs_year", ms(2026, 2, 1)),
        (b"year,month,day,time\n2026,1,5,9:30\n", "year,month,day,time", T0),
        (b"year,month,day,hour\n2025,12,31,24\n", "year,month,day,hour", ms(2026, 1, 1)),
        (b"Date,Time\n2026-01-05,24:00\n", "Date,Time", ms(2026, 1, 6)),
        (b"YEAR,DOY\n2020,60\n", "YEAR,DOY", ms(2020, 2, 29)),
        (b"year,day_of_year,hh,mm\n2020,366,9,30\n", "year,day_of_year,hh,mm", ms(2020, 12, 31, 9, 30)),
        (b"day,hour\n2026-01-05,09:30\n", "day,hour", T0),
        (lines({"year": 2026, "month": "Jan", "day": 5.0}), "year,month,day", ms(2026, 1, 5)),
        (lines({"at": {"year": 2026, "month": 2}}), "at.year,at.month", ms(2026, 2, 1)),
        (parquet(pa.table({"year": [2026], "month": [1.0], "day": ["5"]})), "year,month,day", ms(2026, 1, 5)),
    ],
)
def test_time_is_composed_from_several_columns(content, option, expected):
    assert read_times(content, ReadOptions(time=option)) == [expected]


def test_parts_stay_attributes_and_rows_with_bad_parts_can_be_skipped():
    content = b"year,month,day,n\n2026,1,5,1\n2026,NA,6,2\n2026,2,30,3\n,,,\n1960,1,1,4\nTotal,,,10\n"
    options = ReadOptions(time="year,month,day")
    with pytest.raises(BadRowsError, match="line 3, column month"):
        read_file(content, options)
    file, skipped = read_good_rows(content, options)
    assert [row.location for row in skipped.rows] == ["line 3", "line 4", "line 6", "line 7"]
    assert propose_schema([file])[0] == dict.fromkeys(("year", "month", "day", "n"), "long")


def test_composed_times_are_local_unless_they_have_an_offset(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        parts = read_times(b"y,m,d,h,min\n2026,1,5,10,30\n", ReadOptions(time="y,m,d,h,min", tz=MachineZone()))
        zoned = read_times(column("2026005 0930Z"), ReadOptions(time_format="%Y%j %H%M%z", tz=MachineZone()))
    time.tzset()
    assert parts == zoned == [T0]


@pytest.mark.parametrize(
    ("content", "option", "remedy", "expected"),
    [
        (column("2020-01", name="month"), "month", "%Y-%m", ms(2020, 1, 1)),
        (column("2020-01", name="date"), None, "%Y-%m", ms(2020, 1, 1)),
        (column("Mar 2020"), None, "%b %Y", ms(2020, 3, 1)),
        (column("2020", name="year"), "year", "%Y", ms(2020, 1, 1)),
        (column("2026_01_05 09h30"), None, "%Y_%m_%d %Hh%M", T0),
        (column("2026-01-05-10.30.00"), None, "%Y-%m-%d-%H.%M.%S", T0 + 3_600_000),
        (column("260105093000"), None, "%y%m%d%H%M%S", T0),
        (column("99/12/31"), None, "year-first", ms(1999, 12, 31)),
        (column("01/02/03"), None, "year-first", ms(2001, 2, 3)),
        (column("12.5"), "time", "s", 12_500),
        (lines({"time": "01/02/2026"}), None, "month-first", ms(2026, 1, 2)),
        (lines({"date": 202001}), None, "%Y%m", ms(2020, 1, 1)),
        (b"Date,Time\n081109,203615\n", None, "%y%m%d %H%M%S", ms(2008, 11, 9, 20, 36, 15)),
        (b"Date,Time\n081109,203615\n", "Date,Time", "%y%m%d %H%M%S", ms(2008, 11, 9, 20, 36, 15)),
        (b"date,slot\n2026-01-05,9\n", "date,slot", "%Y-%m-%d %H", ms(2026, 1, 5, 9)),
        (b"date,dep\n2026-01-05,130\n", "date,dep", "%Y-%m-%d %H%M", ms(2026, 1, 5, 1, 30)),
        (b"jahr,monat,tag\n2026,1,5\n", "jahr,monat,tag", "%Y %m %d", ms(2026, 1, 5)),
        (
            parquet(pa.table({"Date": pa.array([ms(2026, 1, 5)], pa.timestamp("ms")), "Slot": [9]})),
            "Date,Slot",
            "%Y-%m-%d %H",
            T0 - 1_800_000,
        ),
        (b"Date,Slot\n2026-01-05,24\n", "Date,Slot", "%Y-%m-%d %H", ms(2026, 1, 6)),
        (b"year,month,day,time\n2026,1,5,9:30\n", None, "year,month,day,time", T0),
    ],
)
def test_rejection_names_an_option_that_reads_the_time(content, option, remedy, expected):
    assert follow_remedies(content, ReadOptions(time=option))[remedy] == [expected]


@pytest.mark.parametrize("pattern", ["%m-%d", "%Y-%Q", "%Y %Y", "%Y %Z", "%Y-%", ""])
def test_unusable_pattern_is_rejected(pattern):
    with pytest.raises(FileError, match="time format"):
        read_file(column("2020-01"), ReadOptions(time="time", time_format=pattern))


def test_preview_offers_parts_and_patterns():
    def list_remedies(content):
        found = preview(content, FileFormat.TABLE, ReadOptions(), seconds_max=60)
        return [remedy for decision in found.open_decisions for remedy in decision.remedies]

    assert ("time", "year,month,day,hour") in list_remedies(b"hour,min,max,day,month,year\n9,1,2,5,1,2026\n")
    assert ("time_format", "%Y-%m") in list_remedies(column("2020-01"))
    assert ("time_format", "%Y-%m") in list_remedies(column("2020-01", name="Month"))
    assert read_times(column("2020-01", name="Month"), ReadOptions(time_format="%Y-%m")) == [ms(2020, 1, 1)]


@pytest.mark.parametrize(
    ("content", "row_name"),
    [
        (b'"time","n"\n"1",2026-01-05 09:30:00,7\n', 1),
        (b"time\tn\n1\t2026-01-05 09:30:00\t7\n", 1),
        (b'"time" "n"\n"Mazda RX4" "2026-01-05 09:30:00" 7\n', "Mazda RX4"),
        (b"time\tn\nOhio\t2026-01-05 09:30:00\t7\n", "Ohio"),
        (b'"","time","n"\n"1",2026-01-05 09:30:00,7\n', 1),
    ],
)
def test_file_with_the_row_names_of_r_loads(content, row_name):
    assert read_values(content) == [{"column1": row_name, "time": T0, "n": 7}]


@pytest.mark.parametrize("head", [b"Title\ntime,n\n", b'"Title"\n"time","n"\n'])
def test_title_is_not_taken_for_a_header_without_row_names(head):
    assert read_values(head + b"2026-01-05 09:30,7\n") == [{"time": T0, "n": 7}]


@pytest.mark.parametrize("content", [b'"a","b"\n"2020-01-01",21.5,6\n', b'"a" "b"\n"2020-01-01" 21.5 6\n'])
def test_dates_as_row_names_are_the_time(content):
    assert read_values(content) == [{"column1": ms(2020, 1, 1), "a": 21.5, "b": 6}]
    assert read_times(content) == [ms(2020, 1, 1)]


@pytest.mark.parametrize(
    "content", [b'"day","a"\n"2020-01-01",3,5\n', b'"a","b"\n"2020-01-01","3","5"\n', b"id,date\nx,2020-01-01,5\n"]
)
def test_truncated_header_is_not_taken_for_one_without_row_names(content):
    with pytest.raises(FileError, match="3 fields"):
        read_file(content)


@pytest.mark.parametrize(
    ("content", "pattern", "types"),
    [
        (b"a,b,c\n2020,2,2\n2020,10,2\n", "%Y %m %d", ["long"] * 3),
        (b"a,b,c,d\n2013,12,13,559\n", "%Y %m %d %H%M", ["long"] * 4),
        (b"a,b\n2020,Mar\n", "%Y %b", ["long", "string"]),
        (b"a,b\n01/02/2020,9\n", "%d/%m/%Y %H", ["timestamp", "long"]),
        (b"a,b\n5 Jan 2020,9\n", "%d %b %Y %H", ["string", "long"]),
        (b"a\n2020.10\n", "%Y.%m", ["string"]),
    ],
)
def test_columns_of_a_pattern_keep_their_types_unless_they_would_be_misread(content, pattern, types):
    file = read_file(content, ReadOptions(time=content.decode().split()[0], time_format=pattern))
    assert [one.kind for one in file.columns] == types


def test_date_column_of_a_pattern_is_stored_in_the_order_of_the_pattern():
    options = ReadOptions(time="a,b", time_format="%y/%m/%d %H")
    assert read_values(b"a,b\n17/06/09,9\n", options) == [{"a": ms(2017, 6, 9), "b": 9}]


@pytest.mark.parametrize("option", [None, "time"])
@pytest.mark.parametrize("text", ["Jan  5 10:15:30", "03/17 16:13", "03-17 16:13:38.811"])
def test_times_without_a_year_get_no_pattern(text, option):
    with pytest.raises(FileError, match="no year") as caught:
        read_file(column(text), ReadOptions(time=option))
    assert caught.value.remedies == [("time", "now")]


@pytest.mark.parametrize(
    ("names", "row"),
    [
        *(("time", text) for text in ("Jan 5 10.15.30", "03/11 16", "Jan-15", "2020H1", "2020.5")),
        *(("time", f"2020_01_05 09:30{end}") for end in ("-05", " +01", ".5", " ET")),
        ("year,quarter", "2020,1"),
        ("year,month,day_of_week", "2026,1,5"),
        ("date,minute", "2026-01-05,5"),
        ("Year,Month", "1958,Mar"),
    ],
)
def test_doubtful_times_get_no_pattern(names, row):
    with pytest.raises(FileError) as caught:
        read_file(f"{names}\n{row}\n".encode(), ReadOptions(time=names))
    patterns = [value for option, value in caught.value.remedies if option == "time_format"]
    assert patterns in ([], [UNKNOWN_VALUE])
    assert not (patterns and "1958" in row)


def test_month_names_with_short_years_get_a_pattern():
    assert follow_remedies(column("Dec-19", "Jan-20")) == {"%b-%y": [ms(2019, 12, 1), ms(2020, 1, 1)]}


def test_files_of_single_days_show_a_leading_year_together():
    files = [read_file(column(f"17/06/{day} 10:00")) for day in ("09", "10", "11")]
    with pytest.raises(FileError) as caught:
        check_year_order(files)
    assert caught.value.remedies == [("dates", "year-first"), ("dates", "day-first")]
    check_year_order([read_file(column(f"{day}/06/17 10:00")) for day in (13, 14, 15)])


@pytest.mark.parametrize("option", ["created", "now"])
def test_year_order_is_doubted_only_in_the_event_time(option):
    content = b"created,valid_to\n2024-03-01 10:00,15.03.24\n2024-03-02 10:00,15.03.25\n"
    values = read_values(content, ReadOptions(time=option))
    assert [value["valid_to"] for value in values] == [ms(2024, 3, 15), ms(2025, 3, 15)]


@pytest.mark.parametrize(
    ("content", "suggested"),
    [
        (b"Year,n\n1990,112\n", [{"time": "Year", "time_format": "%Y"}]),
        (b"YEAR,DOY\n2020,60\n", [{"time": "YEAR,DOY"}]),
        (b"a_year,a_month,a_week_number,a_day_of_month\n2015,July,27,3\n", [{"time": "a_year,a_month,a_day_of_month"}]),
        (b"year,month,day_code\n2020,1,5\n", []),
        (b"Year,Quarter\n2020,2\n", []),
    ],
)
def test_suggestion_for_a_file_without_times_is_complete(content, suggested):
    assert suggest_for_untimed(read_file(content).columns) == suggested


def test_short_numbers_are_no_years():
    assert read_times(b"a,b,c\n1990,112,1\n", ReadOptions(time_format="%Y")) == [ms(1990, 1, 1)]


@pytest.mark.parametrize(
    ("content", "options"),
    [
        (b"year,doy\n2021,366\n", ReadOptions(time="year,doy")),
        (b"y,m,d,h,min\n2021,1,1,24,30\n", ReadOptions(time="y,m,d,h,min")),
        (column("2021-01-01 24:30"), ReadOptions(time="time", time_format="%Y-%m-%d %H:%M")),
    ],
)
def test_parts_beyond_their_range_are_rejected(content, options):
    with pytest.raises(FileError, match="line 2"):
        read_file(content, options)


@pytest.mark.parametrize(
    ("text", "pattern", "working", "expected"),
    [
        ("2020-W02", "%Y-W%W", "%G-W%V", ms(2020, 1, 6)),
        ("01/02/2020 01:30 PM", "%m/%d/%Y %H:%M %p", "%m/%d/%Y %I:%M %p", ms(2020, 1, 2, 13, 30)),
    ],
)
def test_pattern_with_an_ignored_field_is_rejected_with_a_working_one(text, pattern, working, expected):
    with pytest.raises(FileError, match=working):
        read_file(column(text), ReadOptions(time_format=pattern))
    assert read_times(column(text), ReadOptions(time_format=working)) == [expected]


def test_a_small_number_may_be_a_date_with_a_pattern_or_a_count_of_seconds():
    with pytest.raises(FileError) as caught:
        read_file(b"date,v\n2020001,1\n2020002,2\n", ReadOptions(time="date"))
    assert caught.value.remedies == [("time_format", UNKNOWN_VALUE), ("unit", "s")]


@pytest.mark.parametrize(
    ("pattern", "valid", "invalid"), [("%Y-%j", "2020-366", "2019-366"), ("%G-W%V", "2020-W53", "2021-W53")]
)
def test_a_pattern_rejects_a_day_or_week_that_its_year_lacks(pattern, valid, invalid):
    options = ReadOptions(time="at", time_format=pattern)
    (time_ms,) = read_times(f"at,v\n{valid},1\n".encode(), options)
    assert ms(2020, 12, 28) <= time_ms <= ms(2020, 12, 31)
    with pytest.raises(FileError, match=invalid):
        read_file(f"at,v\n{valid},1\n{invalid},2\n".encode(), options)


def test_an_unquoted_decimal_comma_is_not_taken_for_row_names():
    content = b'"id","time","price"\n"1","2020-01-01 10:00:00",1,5\n"2","2020-01-01 11:00:00",2,5\n'
    with pytest.raises(FileError):
        read_file(content, ReadOptions())


@pytest.mark.parametrize(
    ("text", "unit", "expected_ms"),
    [
        ("1402943314", None, 1402943314_000),
        ("86400", "s", 86400_000),
        ("2026-01-05T09:30:00Z", "s", ms(2026, 1, 5, 9, 30)),
    ],
)
def test_the_event_time_of_json_may_be_an_epoch_number_in_quotes(text, unit, expected_ms):
    content = f'{{"played": "{text}", "v": 1}}\n'.encode()
    assert read_times(content, ReadOptions(time="played", unit=unit)) == [expected_ms]
