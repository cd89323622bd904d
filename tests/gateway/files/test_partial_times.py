"""An event time that is valid, but is not the time that its row describes, is rejected."""

import pandas as pd
import pyarrow as pa
import pytest

from gateway.files.errors import FileError
from gateway.files.options import ReadOptions
from tests.gateway.files.test_ambiguous_input import read_times
from tests.gateway.files.test_event_times import follow_remedies
from tests.gateway.files.test_reader import parquet

TIMES = pd.date_range("2024-01-13", periods=96, freq="30min")
DAYS = TIMES.normalize()
DATES = TIMES.strftime("%Y-%m-%d")
RANGES = TIMES.strftime("%H:%M-") + TIMES.shift(1).strftime("%H:%M")
WRITERS = {
    "csv": lambda frame: frame.to_csv(index=False).encode(),
    "json": lambda frame: frame.to_json(orient="records", lines=True, date_format="iso").encode(),
    "parquet": lambda frame: parquet(pa.Table.from_pandas(frame)),
}


@pytest.fixture(params=WRITERS)
def write(request):
    return lambda **columns: WRITERS[request.param](pd.DataFrame(columns))


def to_ms(times):
    return times.as_unit("ms").asi8.tolist()


def test_dates_beside_numbered_periods_are_midnight_only_on_request(write):
    content = write(date=DATES, SETTLEMENT_PERIOD=[*range(1, 49)] * 2)
    assert follow_remedies(content) == {"date": to_ms(DAYS)}


def test_dates_beside_times_without_colons_offer_both_columns(write):
    content = write(FL_DATE=DATES, DEP_TIME=TIMES.hour * 100 + TIMES.minute)
    assert follow_remedies(content) == {"FL_DATE,DEP_TIME": to_ms(TIMES), "FL_DATE": to_ms(DAYS)}


def test_midnights_of_another_zone_beside_hours_are_used_only_on_request(write):
    midnights = DAYS.tz_localize("America/Toronto")
    assert follow_remedies(write(date=midnights, hour=TIMES.hour)) == {"date": to_ms(midnights)}


def test_columns_that_do_not_divide_the_day_are_no_error(write):
    content = write(date=DATES, period=[1, 2, 3] * 32, grace_period=range(30, 126), air_time=range(30, 126))
    assert read_times(content, ReadOptions()) == to_ms(DAYS)
    assert read_times(write(at=TIMES, hour=TIMES.hour, period=range(96)), ReadOptions()) == to_ms(TIMES)


def test_end_of_a_range_is_not_read_as_an_offset(write):
    with pytest.raises(FileError, match=r"Slot.*00:00-00:30.*range"):
        read_times(write(Date=DATES, Slot=RANGES), ReadOptions(time="Date,Slot"))
    with pytest.raises(FileError, match="range"):
        read_times(write(time=DATES + " " + RANGES), ReadOptions())


@pytest.mark.parametrize("frequency", ["h", "D"])
def test_offsets_are_not_taken_for_ranges(write, frequency):
    times = pd.date_range("2024-03-09", periods=72, freq=frequency, tz="America/New_York")
    texts = [time.isoformat(" ", "minutes") for time in times]
    assert read_times(write(time=texts), ReadOptions()) == to_ms(times)


def test_am_and_pm_in_their_own_column_are_not_ignored(write):
    content = write(Date=DATES, Time=TIMES.strftime("%I:%M"), Half=TIMES.strftime("%p"))
    with pytest.raises(FileError) as caught:
        read_times(content, ReadOptions(time="Date,Time"))
    assert caught.value.remedies == [("time", "Date,Time,Half")]
    assert follow_remedies(content, ReadOptions(time="Date,Time,Half")) == {"%Y-%m-%d %I:%M %p": to_ms(TIMES)}


def test_shift_beside_a_24_hour_clock_is_no_error(write):
    assert read_times(write(time=TIMES, shift="PM"), ReadOptions()) == to_ms(TIMES)


def test_zone_in_a_time_format_is_not_ignored(write):
    pattern = "%Y-%m-%d %H:%M EST"
    content = write(time=TIMES.strftime(pattern))
    with pytest.raises(FileError, match="states EST"):
        read_times(content, ReadOptions(time_format=pattern))
    assert read_times(content, ReadOptions(time_format=pattern, tz="-05:00")) == to_ms(TIMES.tz_localize("EST"))
