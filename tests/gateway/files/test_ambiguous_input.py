"""Files whose values resemble something else: local times, dates as digits, codes, and exports of other programs."""

import json
import time
from datetime import date, datetime

import pyarrow as pa
import pytest

from gateway.files import line_protocol
from gateway.files import reader as reading
from gateway.files.errors import FileError
from gateway.files.local_times import MachineZone
from gateway.files.options import ReadOptions
from gateway.files.parts import find_first_part
from gateway.files.reader import FileFormat, read_file
from store.model.schema import AttributeType
from store.model.timestamps import parse_timestamp_ms
from tests.gateway.files.test_reader import T0, arrow, get_column_types, parquet, read_rows

HOUR_MS = 3_600_000
SUMMER_MS = T0 + 181 * 24 * HOUR_MS  # 2026-07-05T09:30:00Z


@pytest.fixture
def berlin(monkeypatch):
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def read_times(content, options=None):
    return [time_ms for time_ms, _, _ in read_rows(read_file(content, options))]


def read_values(content, options=None):
    return [json.loads(value) for piece in read_file(content, options).records() for value in piece.values]


def column(*cells, name="time"):
    return "\n".join([f"{name};n", *(f"{cell};1" for cell in cells)]).encode()


def lines(*rows):
    return "\n".join(map(json.dumps, rows)).encode()


@pytest.mark.usefixtures("berlin")
@pytest.mark.parametrize(
    "content",
    [
        column("2026-01-05 10:30", "2026-07-05 11:30"),
        column("2026-01-05 10:30", "2026-07-05T09:30:00Z"),
        column("2026-01-05 04:30 -05", "2026-07-05 11:30:00.000"),
        column("05.01.2026 10:30", "05.07.2026 09:30 UTC"),
        column("Jan 5, 2026 10:30 AM", "Jul 5, 2026 11:30 AM"),
        column("Mon Jan  5 10:30:00 2026", "Sun Jul  5 09:30:00 UTC 2026"),
        column("20260105T1030", "20260705T0930Z"),
        column("202601051030", "202607051130"),
        column(T0, SUMMER_MS),
        lines({"time": "2026-01-05 10:30"}, {"time": "2026-07-05T09:30:00Z"}),
        lines({"time": 202601051030}, {"time": 202607051130}),
        lines({"time": T0}, {"time": SUMMER_MS}),
        lines({"value": {}, "timestamp": "2026-01-05 10:30"}, {"value": {}, "timestamp": SUMMER_MS}),
        parquet(pa.table({"time": pa.array([T0 + HOUR_MS, SUMMER_MS + 2 * HOUR_MS], pa.timestamp("ms"))})),
        parquet(pa.table({"time": pa.array([T0, SUMMER_MS], pa.timestamp("ms", "Asia/Tokyo"))})),
        parquet(pa.table({"time": ["2026-01-05 10:30", "2026-07-05 11:30"]})),
    ],
    ids=range(16),
)
def test_local_applies_to_times_without_a_zone_and_to_no_others(content):
    assert read_times(content, ReadOptions(tz=MachineZone())) == [T0, SUMMER_MS]


@pytest.mark.usefixtures("berlin")
def test_local_applies_to_the_sum_of_a_date_and_a_time_of_day():
    options = ReadOptions(tz=MachineZone(), time="day,hour")
    expected = [parse_timestamp_ms("2026-03-29T10:00Z"), parse_timestamp_ms("2026-03-29T12:00Z")]
    assert read_times(b"day,hour\n2026-03-29,12:00\n2026-03-29,12:00Z\n", options) == expected
    rows = lines({"day": "2026-03-29", "hour": "12:00"}, {"day": "2026-03-29", "hour": "12:00Z"})
    assert read_times(rows, options) == expected


@pytest.mark.usefixtures("berlin")
def test_local_applies_to_the_values_of_timestamp_attributes_but_not_to_text():
    options = ReadOptions(tz=MachineZone(), time="now", types={"label": AttributeType.STRING})
    text = "2026-01-05 10:30:00.000001"
    csv = f"due,fine,label\n2026-01-05 10:30,{text},{text}\n".encode()
    assert read_values(csv, options) == [{"due": T0, "fine": f"{text}+01:00", "label": text}]
    row = b'{"due": "2026-01-05", "label": "2026-01-05", "n": 1.50}'
    (piece,) = read_file(row, options).records()
    assert piece.values == [b'{"due":"2026-01-05T00:00:00+01:00","label":"2026-01-05","n":1.50}']
    table = pa.table({"due": [datetime.fromisoformat(text)], "day": [date(2026, 1, 5)]})
    assert read_values(arrow(table), options) == [
        {"due": "2026-01-05T09:30:00.000001+00:00", "day": "2026-01-04T23:00:00+00:00"}
    ]


@pytest.mark.parametrize(
    ("digits", "time_ms"),
    [
        (2026010509, T0 - HOUR_MS // 2),
        (202601050930, T0),
        (20260105093059, T0 + 59_000),
        (20260105093059999, T0 + 59_999),
    ],
)
def test_digits_that_spell_a_date_and_time_are_not_an_epoch_time(digits, time_ms, monkeypatch):
    monkeypatch.setattr(reading.time, "time", lambda: T0 / 1000)
    for content in (column(digits), lines({"time": digits}), parquet(pa.table({"time": [digits]}))):
        assert read_times(content) == [time_ms]


@pytest.mark.parametrize("typo", ["202613050930", "202601052560", "2026010509300", "20260105093"])
def test_a_mistyped_time_among_digits_is_an_error_with_its_line(typo):
    with pytest.raises(FileError, match="line 3, column time"):
        read_file(column("202601050930", typo, "202601050950"))


def test_epoch_times_that_begin_like_a_year_stay_epoch_times(monkeypatch):
    in_1976 = [202_601_050_930 + step * 86_400_017 for step in range(5)]
    assert read_times(column(*in_1976)) == in_1976
    assert read_times(column(202601050930), ReadOptions(time="time", unit="ms")) == [202601050930]
    monkeypatch.setattr(reading.time, "time", lambda: 2_026_010_600)
    assert read_times(column(2026010509)) == [2_026_010_509_000]


def test_digits_with_a_two_digit_year_are_not_guessed():
    with pytest.raises(FileError, match="four digits"):
        read_file(column("260105093000", "260105094000"))


@pytest.mark.parametrize("cells", [("412E070018", "530E020007"), ("530E02", "7"), ("1.5", "1e999"), ("1e-999", "2")])
def test_codes_and_numbers_that_no_double_holds_stay_text(cells):
    assert [row["part"] for row in read_values(column(*cells, name="part"))] == list(cells)


def test_exponents_as_programs_write_them_stay_numbers():
    for cells in (("1e+05", "2e-07", "1E5", "0e0"), ("1.5", "25e3")):
        assert [row["x"] for row in read_values(column(*cells, name="x"))] == [float(cell) for cell in cells]


def test_a_number_that_overflows_a_numeric_attribute_is_an_error_with_its_line():
    content, types = column("1.5", "412E070018", name="x"), {"x": AttributeType.DOUBLE}
    with pytest.raises(FileError, match="line 3, column x: '412E070018'"):
        read_file(content, ReadOptions(types=types))
    assert [row["x"] for row in read_values(content, ReadOptions(types=types, mixed=frozenset("x")))] == [
        1.5,
        "412E070018",
    ]


@pytest.mark.parametrize("value", ["1e999", "99999999999999999999i"])
def test_a_field_of_line_protocol_that_overflows_is_an_error(value):
    with pytest.raises(FileError, match="line 1, column x"):
        read_file(f"m x={value} {T0}\n".encode())


@pytest.mark.parametrize(
    "row",
    [
        {"_time": "2026-01-05T09:30:00Z", "_value": 1.5, "_field": "usage", "host": "a"},
        {"_time": "2026-01-05T09:30:00Z", "_value": "up"},
        {"time": "2026-01-05T09:30:00Z", "_value": "up", "host": "a"},
        {"_ts": T0, "_value": 1.5, "host": "a"},
        {"_ts": T0 // 1000, "_etag": "x", "host": "a"},
    ],
    ids=",".join,
)
def test_foreign_columns_with_our_names_do_not_make_a_file_an_export(row):
    table = f"{','.join(row)}\n{','.join(map(str, row.values()))}\n".encode()
    expected = {name: value for name, value in row.items() if name not in {"_time", "time", "_ts"}}
    for content in (table, lines(row), parquet(pa.Table.from_pylist([row]))):
        assert read_rows(read_file(content)) == [(T0, None, expected)]


def test_an_export_of_some_columns_is_still_an_export():
    (piece,) = read_file(b'_key,_value,n\nk,"{""n"":1}",1\n').records()
    assert (piece.keys, piece.values) == ([b"k"], [b'{"n":1}'])
    (piece,) = read_file(f"_ts,_value\n{T0},plain text\n".encode()).records()
    assert (piece.times_ms, piece.values) == ([T0], [b"plain text"])


def test_the_annotated_csv_of_influxdb_is_read_below_its_annotations():
    content = (
        b"#group,false,false,false,false\n#datatype,string,long,dateTime:RFC3339,double\n#default,_result,,,\n"
        b",result,table,_time,_value\n,,0,2026-01-05T09:30:00Z,1.5\n"
    )
    assert read_rows(read_file(content)) == [(T0, None, {"result": None, "table": 0, "_value": 1.5})]


NOTE = 'first \n\n# no comment\nCREATE DATABASE "x" \r\n last'
ESCAPED_NOTE = NOTE.replace('"', '\\"')
EXPORT = (
    "# INFLUXDB EXPORT: 1677-09-21T00:12:43Z - 2262-04-11T23:47:16Z\n# DDL\nCREATE DATABASE house WITH NAME autogen\n"
    '# DML\n# CONTEXT-DATABASE:house\n# an odd " quote\n'
    f'log,pipe=5" n=1i,note="{ESCAPED_NOTE}",ok=t {T0}000000\n'
    f'log,pipe=6 note="\n" {T0 + 1}000000\n'
).encode()
POINTS = [
    (T0, None, {"measurement": "log", "pipe": '5"', "n": 1, "note": NOTE, "ok": True}),
    (T0 + 1, None, {"measurement": "log", "pipe": "6", "note": "\n"}),
]


@pytest.mark.parametrize("piece_bytes", [1 << 20, 7])
def test_an_export_of_influxdb_is_read_with_its_ddl_and_line_breaks(piece_bytes, monkeypatch):
    monkeypatch.setattr(line_protocol, "PIECE_BYTES", piece_bytes)
    assert read_rows(read_file(EXPORT)) == POINTS
    assert read_rows(read_file(EXPORT[EXPORT.index(b"log,") :])) == POINTS
    with pytest.raises(FileError, match="line 14"):
        read_file(EXPORT + b'log note="never closed 1\nlog n=1i 2\n')


def test_a_part_never_ends_inside_a_string_field():
    for cut in range(EXPORT.index(b"log,") + 1, len(EXPORT), 5):
        part = find_first_part(EXPORT[:cut], FileFormat.POINTS, records_max=100, has_more=True)
        halves = (part.extract(EXPORT), EXPORT[part.next :])
        assert [row for half in halves for row in read_rows(read_file(half, form=FileFormat.POINTS))] == POINTS


@pytest.mark.parametrize("note", [b"```json", b"// exported", b"# exported\r\n"])
def test_json_below_a_note_is_an_error_and_not_a_table(note):
    with pytest.raises(FileError, match="line 1: invalid JSON"):
        read_file(note + b"\n" + lines({"a": 1, "b": 2}, {"a": 3, "b": 4}))


def test_a_row_of_nulls_is_a_record():
    rows = [{"a": 1, "b": "x"}, {"a": None, "b": None}, {"a": 2, "b": "y"}, {"a": None, "b": None}]
    for content in (b"a,b\n1,x\n,\n\n2,y\n,\n", lines(*rows), parquet(pa.Table.from_pylist(rows))):
        assert (read_file(content).row_count, read_values(content)) == (4, rows)


def test_a_row_of_nulls_that_lacks_its_time_is_not_dropped_silently():
    with pytest.raises(FileError, match="row 2, column time"):
        read_file(parquet(pa.table({"time": pa.array([T0, None], pa.timestamp("ms")), "n": [1, None]})))
    file = read_file(f"time,n\n{T0},1\n,\n{T0},2\n".encode())
    assert (file.row_count, file.warnings(), file.locate_record(1)) == (2, ["1 blank rows are skipped"], "line 4")


def test_an_option_names_one_of_two_columns_that_differ_in_case():
    file = read_file(b"u,U\n160,157\n", ReadOptions(text=frozenset("U")))
    assert get_column_types(file) == {"u": "long", "U": "string"}
    assert read_rows(read_file(lines({"e": "trade", "E": T0}), ReadOptions(time="E"))) == [(T0, None, {"e": "trade"})]
