"""Files whose event time would be misread without an option: hours in a second column, ticks and faulty patterns."""

import pyarrow as pa
import pytest

from gateway.files.options import ReadOptions
from gateway.files.reader import read_file
from gateway.files.time_remedies import suggest_for_untimed
from tests.gateway.files.test_ambiguous_input import column, lines, read_times
from tests.gateway.files.test_reader import T0, parquet
from tests.gateway.files.test_time_zones import HOUR_MS, catch
from tests.support.workbooks import workbook

MIDNIGHT_MS = T0 - 19 * HOUR_MS // 2
TICKS = 639_032_022_000_000_000
FILETIME = 134_120_790_000_000_000


def write_formats(name, cells, date_name="date"):
    rows = [{date_name: "2026-01-05", name: cell} for cell in cells]
    text = "".join(f"2026-01-05;{cell}\n" for cell in cells)
    sheet = workbook({"hours": [[date_name, name], *(list(row.values()) for row in rows)]})
    return f"{date_name};{name}\n{text}".encode(), lines(*rows), parquet(pa.Table.from_pylist(rows)), sheet


@pytest.mark.parametrize(
    ("name", "cells", "hours"),
    [
        ("hour", [0, 9], [0, 9]),
        ("HR", [9.0, 18.0], [9, 18]),
        ("Hour Ending", [1, 24], [1, 24]),
        ("HE", [1, 24], [1, 24]),
        ("Hour (PST)", [100, 2400], [1, 24]),
        ("pickup_hour", ["9 AM", "6 PM"], [9, 18]),
        ("time", ["0900", "1830"], [9, 18.5]),
        ("HHMM", [15, 930], [0.25, 9.5]),
        ("time", [1500, 93000], [0.25, 9.5]),
        ("Time", ["09.00.00", "18.30.00"], [9, 18.5]),
        ("Time", ["10.06.00", "11.12.00"], [10.1, 11.2]),
        ("Heure", ["9h30", "18h00"], [9.5, 18]),
    ],
)
def test_dates_beside_a_time_of_day_need_a_choice_and_both_choices_work(name, cells, hours):
    for content in write_formats(name, cells):
        (_, both), (_, alone) = catch(content).remedies
        assert read_times(content, ReadOptions(time=both, tz="UTC")) == [
            MIDNIGHT_MS + round(one * HOUR_MS) for one in hours
        ]
        assert read_times(content, ReadOptions(time=alone)) == [MIDNIGHT_MS] * 2


def test_a_time_with_the_prefix_of_the_dates_is_their_time_of_day():
    content, *_ = write_formats("TIME OCC", [930], "DATE OCC")
    assert read_times(content, ReadOptions(time=catch(content).remedies[0][1])) == [T0]


@pytest.mark.parametrize("cells", [["9-10"], [72], [15]])
def test_a_time_of_day_that_cannot_be_read_is_not_offered(cells):
    for content in write_formats("time", cells):
        assert list(catch(content).remedies) == [("time", "date")]


@pytest.mark.parametrize("name", ["hours_worked", "hours", "runtime", "response_time", "km_per_hour", "hourly_rate"])
def test_a_duration_or_a_rate_is_no_time_of_day(name):
    for content in write_formats(name, [9]):
        assert read_times(content) == [MIDNIGHT_MS]


def test_the_remedy_does_not_drop_a_column_of_minutes():
    content = b"date,hour,minute\n2026-01-05,9,30\n"
    (_, time), _ = catch(content).remedies
    (_, pattern), *_ = catch(content, ReadOptions(time=time)).remedies
    assert read_times(content, ReadOptions(time=time, time_format=pattern)) == [T0]


def test_a_pattern_of_dates_does_not_drop_the_hours():
    content = b"day,hour\n2026_01_05,9\n"
    assert list(catch(content, ReadOptions(time_format="%Y_%m_%d")).remedies) == [("time", "day")]
    options = ReadOptions(time="day,hour", time_format="%Y_%m_%d %H")
    assert read_times(content, options) == [MIDNIGHT_MS + 9 * HOUR_MS]
    untimed = content.replace(b"day", b"order_date")
    suggested, *_ = suggest_for_untimed(read_file(untimed).columns)
    assert read_times(untimed, ReadOptions(**suggested)) == [MIDNIGHT_MS + 9 * HOUR_MS]


@pytest.mark.parametrize(("number", "unit"), [(TICKS, "ticks"), (FILETIME, "filetime")])
@pytest.mark.parametrize("time", [None, "time"])
def test_eighteen_digits_before_2001_need_a_unit(number, unit, time):
    for content in (column(number), lines({"time": number}), parquet(pa.table({"time": [number]}))):
        assert list(catch(content, ReadOptions(time=time)).remedies) == [("unit", unit), ("unit", "ns")]
        assert read_times(content, ReadOptions(time=time, unit=unit)) == [T0]
        assert read_times(content, ReadOptions(time=time, unit="ns")) == [number // 10**6]


def test_line_protocol_has_nanoseconds_also_before_2001():
    assert read_times(b"air,room=a v=1 900000000000000000\n") == [900_000_000_000]


def test_a_zone_applies_to_ticks_but_not_to_a_filetime():
    assert read_times(column(TICKS), ReadOptions(unit="ticks", tz="+01:00")) == [T0 - HOUR_MS]
    assert read_times(column(FILETIME), ReadOptions(unit="filetime", tz="+01:00")) == [T0]


@pytest.mark.parametrize(
    ("pattern", "corrected"),
    [
        ("%Y-%M-%d", "%Y-%m-%d"),
        ("%Y-%M-%D", None),
        ("%Y-%m-%d %H:%M %p", "%Y-%m-%d %I:%M %p"),
        ("%Y-%m-%d %H:%M %P", "%Y-%m-%d %I:%M %P"),
        ("%Y-%m-%d %I:%M", "%Y-%m-%d %H:%M"),
        ("%Y-%m-%d %H:%S", None),
        ("%Y-%m-%d %p", None),
        ("%Y %d", None),
        ("%Y-%m %a", None),
        ("%Y-W%W", "%G-W%V"),
    ],
)
def test_a_pattern_that_loses_a_field_is_rejected(pattern, corrected):
    error = catch(column("2026-05-17"), ReadOptions(time="time", time_format=pattern))
    assert (repr(pattern) in error.cause, error.location) == (True, None)
    assert [value for _, value in error.remedies] == ([corrected] if corrected else [])


@pytest.mark.parametrize(
    ("text", "pattern"),
    [
        ("1/5/2026 9:30 PM", "%-m/%-d/%Y %-I:%M %p"),
        ("Mon Jan  5 21:30:00 2026", "%a %b %e %H:%M:%S %Y"),
        ("2026-01-05 09:30 pm", "%Y-%m-%d %I:%M %P"),
        ("2026-01-05 22:30:00.000+01:00", "%Y-%m-%d %H:%M:%S.%3f%:z"),
    ],
)
def test_every_directive_that_strptime_reads_is_accepted(text, pattern):
    assert read_times(column(text), ReadOptions(time_format=pattern)) == [T0 + 12 * HOUR_MS]


@pytest.mark.parametrize(
    ("text", "pattern"),
    [
        ("2026-01-05 130", "%Y-%m-%d %H%M"),
        ("2026-01-05 130", "%Y-%m-%d %-H%M"),
        ("2026-01-05 130", "%Y-%m-%d %k%M"),
        ("2026-01-05 0130", "%Y-%m-%d %-H%M"),
        ("1052026 1:30", "%-m%d%Y %-H:%M"),
    ],
)
def test_digits_without_a_leading_zero_keep_their_fields(text, pattern):
    expected = [MIDNIGHT_MS + 3 * HOUR_MS // 2]
    assert read_times(column(text), ReadOptions(time_format=pattern)) == expected
    in_two_columns = f"a,b\n{text.replace(' ', ',')}\n".encode()
    assert read_times(in_two_columns, ReadOptions(time="a,b", time_format=pattern)) == expected


def test_an_hour_of_the_afternoon_without_a_leading_zero_keeps_its_minutes():
    options = ReadOptions(time_format="%Y-%m-%d %-I%M %p")
    assert read_times(column("2026-01-05 115 PM"), options) == [MIDNIGHT_MS + 53 * HOUR_MS // 4]


def test_a_day_that_the_year_lacks_is_rejected_also_without_padding():
    assert catch(column("2026-366"), ReadOptions(time="time", time_format="%Y-%-j")).location == "line 2"
