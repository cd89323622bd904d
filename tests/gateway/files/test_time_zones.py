"""The option `tz`, the hours that clock changes repeat and skip, and the zones that a file states itself."""

import json
import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pandas as pd
import pyarrow as pa
import pytest

from gateway.files import tables
from gateway.files.errors import UNKNOWN_VALUE, FileError
from gateway.files.options import ReadOptions
from gateway.files.preview import preview, preview_first_part
from gateway.files.reader import FileFormat, read_file
from gateway.files.skipped_rows import read_good_rows
from tests.gateway.files.test_ambiguous_input import column, lines, read_times, read_values
from tests.gateway.files.test_reader import T0, parquet
from tests.support.workbooks import workbook

HOUR_MS = 3_600_000
DENVER = ReadOptions(tz="America/Denver")
AUTUMN_CHANGES = {
    "America/Denver": datetime(2025, 11, 2, 8, tzinfo=UTC),
    "Europe/Berlin": datetime(2025, 10, 26, 1, tzinfo=UTC),
    "Australia/Lord_Howe": datetime(2025, 4, 5, 15, tzinfo=UTC),
    "America/Santiago": datetime(2025, 4, 6, 3, tzinfo=UTC),
}


def to_ms(time):
    return round(time.timestamp() * 1_000)


def to_wall(time, zone="America/Denver"):
    return time.astimezone(ZoneInfo(zone)).replace(tzinfo=None)


def make_events(zone="America/Denver", step_minutes=15, devices="a", *, is_interleaved=True):
    first = AUTUMN_CHANGES[zone] - timedelta(hours=6)
    times = [first + timedelta(minutes=minutes) for minutes in range(0, 12 * 60, step_minutes)]
    events = [(time, device) for device in devices for time in times]
    return sorted(events) if is_interleaved else events


def write_csv(events, zone="America/Denver"):
    return "".join(["time,device\n", *(f"{to_wall(time, zone)},{device}\n" for time, device in events)]).encode()


def write_open_meteo(zone, names="abcdef"):
    location = f"latitude,longitude,elevation,utc_offset_seconds,timezone,timezone_abbreviation\n-2.1,-79.8,6.0,{zone}"
    rows = f"2026-01-05T09:30{',1.5' * len(names)}\n" * 3
    return f"{location}\n\ntime,{','.join(names)}\n{rows}".encode()


def night(*clocks):
    return column(*(f"2025-11-02 {clock}" for clock in clocks))


def catch(content, options=None):
    with pytest.raises(FileError) as caught:
        read_file(content, options)
    return caught.value


@pytest.mark.parametrize("seed", range(40))
def test_the_order_of_the_rows_restores_the_instants_that_zoneinfo_has_written(seed):
    chance = random.Random(seed)
    zone = chance.choice(list(AUTUMN_CHANGES))
    step_minutes = chance.choice([1, 10, 30] if zone == "Australia/Lord_Howe" else [1, 7, 15, 30, 60])
    events = make_events(zone, step_minutes, chance.choice(["a", "abc"]), is_interleaved=chance.random() < 0.5)
    if chance.random() < 0.5:
        events.reverse()
    walls = [to_wall(time, zone) for time, _ in events]
    devices = [device for _, device in events]
    rows = [{"time": str(wall), "device": device} for wall, device in zip(walls, devices, strict=True)]
    pairs = "".join(f"{row['time'].replace(' ', ',')},{row['device']}\n" for row in rows)
    content, time = chance.choice([
        (write_csv(events, zone), None),
        (lines(*rows), None),
        (parquet(pa.table({"time": walls, "device": devices})), None),
        (workbook({"meters": [["time", "device"], *zip(walls, devices, strict=True)]}), None),
        (f"date,time,device\n{pairs}".encode(), "date,time"),
    ])  # fmt: skip
    assert read_times(content, ReadOptions(tz=zone, time=time)) == [to_ms(time) for time, _ in events]


@pytest.mark.parametrize("zone", [*AUTUMN_CHANGES, "Asia/Kathmandu", "Africa/Casablanca"])
def test_offsets_over_decades_are_those_of_pandas(zone):
    chance = random.Random(zone)
    walls = pd.to_datetime([chance.randrange(10**6, 2 * 10**9) for _ in range(3_000)], unit="s")
    expected = walls.tz_localize(zone, ambiguous="NaT", nonexistent="NaT")
    content = column(*walls[expected.notna()])
    assert read_times(content, ReadOptions(tz=zone)) == [to_ms(time) for time in expected.dropna()]


def test_a_repeated_hour_may_span_batches(monkeypatch):
    monkeypatch.setattr(tables, "BLOCK_BYTES", 128)
    events = make_events(devices="ab")
    assert len(list(read_file(write_csv(events), DENVER).records())) > 10
    assert read_times(write_csv(events), DENVER) == [to_ms(time) for time, _ in events]


@pytest.mark.parametrize(("step_minutes", "records_max"), [(60, 27), (60, 18), (15, 66), (15, 75), (15, 40)])
def test_no_part_of_an_upload_ends_in_a_repeated_hour(step_minutes, records_max):
    events = make_events(step_minutes=step_minutes, devices="abc")
    content, found = write_csv(events), []
    for _ in range(20):
        part, seen = preview_first_part(content, FileFormat.TABLE, DENVER, records_max, seconds_max=60)
        assert not seen.open_decisions
        found += read_times(part.extract(content), DENVER)
        if part.is_last:
            break
        content = part.head + content[part.next :]
    assert found == [to_ms(time) for time, _ in events]


def test_stored_values_and_envelopes_agree_with_the_event_times():
    events = make_events(step_minutes=30)
    expected = [to_ms(time) for time, _ in events]
    assert [value["time"] for value in read_values(write_csv(events), DENVER)] == expected
    texts = [str(to_wall(time)) for time, _ in events]
    values = read_values(lines(*({"time": text} for text in texts)), DENVER)
    assert [to_ms(datetime.fromisoformat(value["time"])) for value in values] == expected
    assert read_times(lines(*({"value": {}, "timestamp": text} for text in texts)), DENVER) == expected
    assert read_times(lines({"value": {}, "timestamp": str(T0)}), DENVER) == [T0]


def test_devices_may_disagree_by_seconds():
    content = night("00:30:01", "00:30:00", "01:30:01", "01:30:00", "01:00:01", "01:00:00", "02:00:01")
    hours = [datetime.fromtimestamp(time_ms / 1_000, UTC).hour for time_ms in read_times(content, DENVER)]
    assert hours == [6, 6, 7, 7, 8, 8, 9]


@pytest.mark.parametrize(
    "content",
    [
        night("00:30", "01:30", "02:30"),
        night("00:30", "01:00", "01:30", "02:00"),
        night("00:30", "01:00", "01:00", "01:30", "01:30", "02:00"),
        night("01:00", "01:30", "01:00", "01:30"),
        night("00:30", "01:30", "01:00", "01:30", "01:00", "02:00"),
        night("00:00", "00:00", "01:00", "01:00", "02:00", "02:00"),
        night("00:40", "00:10", "01:30", "01:10", "02:00"),
        write_csv(sorted(make_events(step_minutes=60, devices="ab"), key=lambda one: (to_wall(one[0]), one[1]))),
    ],
    ids=["sparse", "once", "sorted", "alone", "two steps", "two devices", "disorder", "sorted by device"],
)
def test_an_order_that_does_not_decide_is_an_error_whose_remedies_choose_an_offset(content):
    error = catch(content, DENVER)
    assert list(error.remedies) == [("clock_change", "before"), ("clock_change", "after")]
    walls = [datetime.fromtimestamp(time_ms / 1_000, UTC) for time_ms in read_times(content)]
    for fold, (_, choice) in enumerate(error.remedies):
        expected = [to_ms(wall.replace(tzinfo=ZoneInfo("America/Denver"), fold=fold)) for wall in walls]
        assert read_times(content, ReadOptions(tz="America/Denver", clock_change=choice)) == expected


def test_a_skipped_time_is_a_bad_row_unless_an_offset_is_chosen():
    content = column("2026-03-08 01:30", "2026-03-08 02:30", "2026-03-08 04:30")
    assert catch(content, DENVER).location == "line 3"
    file, skipped = read_good_rows(content, DENVER)
    assert (file.row_count, [row.location for row in skipped.rows]) == (2, ["line 3"])
    for choice, hour in (("before", 9), ("after", 8)):
        found = read_times(content, ReadOptions(tz="America/Denver", clock_change=choice))
        assert found[1] == to_ms(datetime(2026, 3, 8, hour, 30, tzinfo=UTC))


def test_a_date_is_the_first_instant_of_its_day_even_if_midnight_is_skipped():
    found = read_times(column("2025-09-07"), ReadOptions(tz="America/Santiago"))
    assert found == [to_ms(datetime(2025, 9, 7, 4, tzinfo=UTC))]


def test_a_skipped_row_keeps_its_time_without_a_zone():
    wall = datetime.fromisoformat("2026-03-08 02:30")
    content = parquet(pa.table({"time": pa.array([wall - timedelta(hours=1), wall], pa.timestamp("ms"))}))
    (row,) = read_good_rows(content, DENVER)[1].rows
    assert datetime.fromisoformat(json.loads(row.content)["time"]) == wall


@pytest.mark.parametrize(("zone", "hours"), [("-05:00", 5), ("+0530", -5.5), ("UTC+2", -2), ("GMT-5", 5), ("utc", 0)])
def test_a_zone_may_be_a_fixed_offset(zone, hours):
    assert read_times(column("2026-01-05 09:30"), ReadOptions(tz=zone)) == [T0 + hours * HOUR_MS]


@pytest.mark.parametrize("zone", ["Mars/Olympus", "+25:00", "-300", "localtime", "Europe", ""])
def test_an_unknown_zone_is_an_error(zone):
    assert "Europe/Berlin" in catch(column("2026-01-05 09:30"), ReadOptions(tz=zone)).cause


@pytest.mark.parametrize(
    ("content", "hours"),
    [
        (column("2026-01-05 09:30", name="Date Time, GMT-05:00"), [5]),
        (column("2026-01-05 09:30", name="time (UTC+2)"), [-2]),
        (column("2026-01-05 09:30", name="Time [Europe/Berlin]"), [-1]),
        (b"time,utc_offset\n2026-01-05 09:30,+00:00\n2026-01-05 09:30,-05:00\n", [0, 5]),
        (b"time,TZ\n2026-01-05 09:30,-0500\n2026-01-05 09:30,+0100\n", [5, -1]),
        (b"start_time,start_tz\n2026-01-05 09:30,-5\n2026-01-05 09:30,5.5\n", [5, -5.5]),
        (b"time,offset\n2026-01-05 09:30,-05:00\n2026-01-05 09:30Z,\n", [5, 0]),
        (lines(*({"time": "2026-01-05 09:30", "timeZone": zone} for zone in ("Asia/Tokyo", "UTC"))), [-9, 0]),
        (parquet(pa.table({"time": pa.array([T0], pa.timestamp("ms")), "gmt_offset": [-18_000]})), [5]),
        (write_open_meteo("-18000,America/Guayaquil,GMT-5"), [5] * 3),
        (b"# Time zone: Europe/Berlin\ntime,n\n2026-01-05 09:30,1\n", [-1]),
        (workbook({"data": [["Timezone", "UTC+2"], ["time", "a", "b"], ["2026-01-05 09:30", 1, 2]]}), [-2]),
    ],
    ids=range(12),
)
def test_a_stated_offset_is_an_error_whose_remedy_applies_it(content, hours):
    (_, stated), utc = catch(content).remedies
    assert read_times(content, ReadOptions(tz=stated)) == [T0 + one * HOUR_MS for one in hours]
    assert utc == ("tz", "UTC")
    assert read_times(content, ReadOptions(tz="UTC")) == [T0] * len(hours)


@pytest.mark.parametrize(
    "content",
    [
        column("2026-01-05 09:30", name="Time (EST)"),
        b"time,tz_cd\n2026-01-05 09:30,EDT\n",
        b"time,timezoneOffset\n2026-01-05 09:30,300\n",
    ],
)
def test_the_user_must_name_a_zone_that_the_file_states_unclearly(content):
    assert list(catch(content).remedies) == [("tz", UNKNOWN_VALUE), ("tz", "UTC")]


@pytest.mark.parametrize(
    "content",
    [
        column("2026-01-05 09:30", name="time (UTC+00:00)"),
        column("2026-01-05 04:30-05:00", name="time (GMT-5)"),
        b"time,tz\n2026-01-05 09:30,Etc/UTC\n",
        b"time_utc,timezone\n2026-01-05 09:30,Asia/Tokyo\n",
        f"time,timezone\n{T0},Asia/Tokyo\n".encode(),
        b"time,tx,ty,tz\n2026-01-05 09:30,0.1,0.2,0.3\n",
        b"time,offset,zone,user_tz\n2026-01-05 09:30,5,A,Asia/Tokyo\n",
    ],
)
def test_a_statement_that_agrees_or_means_something_else_is_no_error(content):
    assert read_times(content) == [T0]


def test_the_location_above_an_export_of_open_meteo_never_loses_its_offset():
    assert read_times(write_open_meteo("0,GMT,GMT")) == [T0] * 3
    narrow = write_open_meteo("-18000,America/Guayaquil,GMT-5", names="a")
    assert "utc_offset_seconds as tz" in catch(narrow).cause
    with pytest.raises(FileError, match="above the header"):
        read_good_rows(write_open_meteo("3600,Europe/Berlin,GMT+1") + b"bad\n", ReadOptions())


@pytest.mark.parametrize("time", ["start_utc", "start_local"])
def test_a_column_that_is_named_utc_stays_in_utc_beside_local_times(time):
    times = [one for one, _ in make_events(step_minutes=60)]
    rows = [f"{to_wall(one, 'UTC')},{to_wall(one)}\n" for one in times]
    content = "".join(["start_utc,start_local\n", *rows]).encode()
    options = ReadOptions(time=time, tz="America/Denver")
    assert read_times(content, options) == [to_ms(one) for one in times]
    assert read_values(content, options) == [{"start_utc": to_ms(one), "start_local": to_ms(one)} for one in times]


@pytest.mark.parametrize("header", ["time_utc,gmt", "gmt_create,paid", "Time (UTC+9),paid"])
def test_tz_applies_to_a_column_whose_name_does_not_settle_its_zone(header):
    content = f"{header}\n2026-01-05 18:30,2026-01-05 18:31\n".encode()
    assert read_times(content, ReadOptions(time=header.partition(",")[0], tz="Asia/Tokyo")) == [T0]


def test_rows_of_several_zones_are_decided_separately():
    events = [(time, zone) for zone in ("America/Denver", "America/Chicago") for time, _ in make_events()]
    events.sort()
    content = "".join(["time,tz\n", *(f"{to_wall(time, zone)},{zone}\n" for time, zone in events)]).encode()
    assert read_times(content, ReadOptions(tz="tz")) == [to_ms(time) for time, _ in events]


def test_a_row_without_a_zone_is_an_error():
    assert "line 3" in catch(b"time,tz\n2026-01-05 09:30,-5\n2026-01-05 09:30,\n", ReadOptions(tz="tz")).cause


def test_a_preview_asks_for_the_zone_and_then_for_the_offset():
    content = column("2025-11-02 01:30", name="time (America/Denver)")
    decisions = preview(content, FileFormat.TABLE, ReadOptions(), seconds_max=60).open_decisions
    assert [one.remedies[0] for one in decisions] == [("tz", "America/Denver"), ("clock_change", "before")]
