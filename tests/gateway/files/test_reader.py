"""Reading files as people, Windows and spreadsheets save them.

Each file gives the same rows as its clean version, or an error with the location and the cause.
"""

import gzip
import io
import json
import sys
import zipfile
from collections.abc import Callable
from datetime import date, time
from decimal import Decimal

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import zstandard

from gateway.files.errors import FileError
from gateway.files.options import ReadOptions
from gateway.files.reader import FileRecords, read_file
from gateway.files.records import STRUCT_ROWS_MIN, serialize_rows
from store.model.schema import AttributeType
from tests.support.workbooks import Day, workbook

T0 = 1_767_605_400_000  # 2026-01-05T09:30:00Z
CLEAN = """time,symbol,price,qty,note
2026-01-05T09:30:00Z,ACME,101.5,10,first
2026-01-05T09:30:30Z,INIT,7.25,5,café
2026-01-05T09:31:00Z,ACME,1102.75,2000,
"""
ROWS = [
    (T0, b"ACME", {"symbol": "ACME", "price": 101.5, "qty": 10, "note": "first"}),
    (T0 + 30_000, b"INIT", {"symbol": "INIT", "price": 7.25, "qty": 5, "note": "café"}),
    (T0 + 60_000, b"ACME", {"symbol": "ACME", "price": 1102.75, "qty": 2000, "note": None}),
]
KINDS = {"time": "timestamp", "symbol": "string", "price": "double", "qty": "long", "note": "string"}


def read_rows(file: FileRecords) -> list[tuple[int | None, bytes | None, dict]]:
    """Return the rows of a file, without the member that became the timestamp."""
    found = []
    for piece in file.records():
        for value, key, time_ms, _, _ in zip(*piece, strict=True):
            members = {name: member for name, member in json.loads(value or b"{}").items() if name != file.time}
            found.append((time_ms, key, members))
    return found


def get_column_types(file: FileRecords) -> dict[str, str]:
    return {column.name: str(column.kind) for column in file.columns if column.kind}


def changed(*pairs: tuple[str, str]) -> bytes:
    text = CLEAN
    for old, new in pairs:
        assert old in text
        text = text.replace(old, new)
    return text.encode()


def with_semicolons(text: str) -> str:
    return text.replace(",", ";").replace(".", ",")


@pytest.mark.parametrize(
    "content",
    [
        CLEAN.encode(),
        CLEAN.encode("utf-8-sig"),
        CLEAN.encode("utf-16"),
        changed(("\n", "\r\n")),
        changed(("\n", "\r")),
        changed((",", "\t")),
        changed((",", ";")),
        changed((",", "|")),
        with_semicolons(CLEAN).encode(),
        with_semicolons(CLEAN).replace("1102,75", "1.102,75").replace("2000", "2.000").encode(),
        with_semicolons(CLEAN).replace("1102,75", "1\u202f102,75").encode(),
        changed(("1102.75", '"1,102.75"'), ("2000", '"2,000"')),
        changed((",", ", ")),
        changed(("ACME", " ACME ")),
        changed(("café", "cafe\u0301")),
        changed(("INIT", '"INIT"'), ("time,", '"time",')),
        b"sep=,\r\n" + CLEAN.encode(),
        b"Trades of January,,,,\n,,,,\n" + CLEAN.encode(),
        b"# Exported: 2026-02-01\n# By: Ada\n" + CLEAN.encode(),
        CLEAN.replace("\n", "\n\n   \n,,,,\n").encode(),
        CLEAN.rstrip("\n").encode(),
        changed(("\n", ",\n")),
        changed(("2026-01-05T09", "2026-01-05 09"), (":00Z", ":00"), (":30Z", ":30")),
        changed(("2026-01-05T09:30", "2026-01-05T15:00"), ("2026-01-05T09:31", "2026-01-05T15:01"), ("Z", "+05:30")),
        changed(("2026-01-05T", "05.01.2026 "), ("Z", "")),
        changed(("2026-01-05T", "5 Jan 2026 "), ("Z", "")),
        changed(("2026-01-05T", '"Jan 5, 2026 '), ("Z", ' AM"')),
        changed(
            ("2026-01-05T09:30:00Z", "1767605400"),
            ("2026-01-05T09:30:30Z", "1767605430"),
            ("2026-01-05T09:31:00Z", "1767605460"),
        ),
        gzip.compress(CLEAN.encode(), mtime=0),
        zstandard.compress(CLEAN.encode()),
    ],
)
def test_a_messy_table_gives_the_same_rows_as_the_clean_one(content: bytes) -> None:
    assert read_rows(read_file(content, ReadOptions(key="Symbol"), name="trades.csv")) == ROWS


def test_columns_are_proposed_with_their_types() -> None:
    assert get_column_types(read_file(CLEAN.encode())) == KINDS


def test_any_row_can_disambiguate_day_and_month() -> None:
    content = b"at,n\n01/02/2026,1\n13/02/2026,2\n"
    assert [time_ms for time_ms, _, _ in read_rows(read_file(content))] == [1_769_904_000_000, 1_770_940_800_000]


@pytest.mark.parametrize(
    "text",
    [
        "Mon Jan  5 09:30:00 UTC 2026",
        "Mon Jan  5 10:30:00 +0100 2026",
        "Mon, 05 Jan 2026 09:30:00 GMT",
        "Monday, January 5, 2026 9:30 AM",
    ],
)
def test_times_are_read_as_mails_logs_and_spreadsheets_write_them(text: str) -> None:
    assert read_rows(read_file(f'seen;n\n"{text}";1\n'.encode())) == [(T0, None, {"n": 1})]


def test_a_numeric_time_column_becomes_milliseconds_whether_detected_or_named() -> None:
    for text, expected in (("1767605400", T0), ("20260105", T0 - 34_200_000)):
        for options in (ReadOptions(), ReadOptions(time="ts")):
            (piece,) = read_file(f"ts,n\n{text},1\n".encode(), options).records()
            assert (piece.times_ms, piece.values) == ([expected], [f'{{"ts":{expected},"n":1}}'.encode()])


@pytest.mark.parametrize(
    ("content", "time_option"),
    [
        (b"Date,Time,n\n2026-01-05,09:30,1\n", "date,time"),
        (b"Date;Time;n\n05.01.2026 00:00;9:30:00 AM;1\n", "Date, Time"),
        (b"date,time,n\n20260105,093000,1\n", "date,time"),
        (b'my day,"a,b",n\n2026-01-05,09:30:00.000,1\n', '"my day","a,b"'),
        (b'{"date": "2026-01-05", "time": "09:30", "n": 1}', "date,time"),
    ],
)
def test_date_and_time_of_day_can_be_separate_columns(content: bytes, time_option: str) -> None:
    found = read_file(content, ReadOptions(time=time_option))
    assert [(time_ms, row["n"]) for time_ms, _, row in read_rows(found)] == [(T0, 1)]
    assert found.hours is not None


def test_date_and_time_of_day_can_be_parquet_types() -> None:
    content = parquet(pa.table({"day": [date(2026, 1, 5)], "clock": [time(9, 30)], "n": [1]}))
    with pytest.raises(FileError, match="time=day,clock or time=day"):
        read_file(content)
    assert [time_ms for time_ms, _, _ in read_rows(read_file(content, ReadOptions(time="day,clock")))] == [T0]


def test_a_time_option_with_a_comma_is_first_tried_as_one_column_name() -> None:
    assert read_rows(read_file(b'"a,b",a,b\n2026-01-05 09:30,1,2\n', ReadOptions(time="a,b"))) == [
        (T0, None, {"a": 1, "b": 2})
    ]


def test_any_column_can_disambiguate_the_decimal_separator() -> None:
    content = b"at;a;b\n2026-01-05;1.234;0,5\n"
    assert read_rows(read_file(content))[0][2] == {"a": 1234, "b": 0.5}


@pytest.mark.parametrize(
    ("content", "options", "fragment"),
    [
        (b"", ReadOptions(), "the file is empty"),
        (b"\n \n", ReadOptions(), "the file is empty"),
        (
            CLEAN.encode("cp1252"),
            ReadOptions(),
            "line 3: byte 0xE9 is not valid UTF-8; specify encoding=cp1252",
        ),
        (CLEAN.encode(), ReadOptions(encoding="klingon"), "encoding 'klingon' is unknown"),
        (
            b"at,n\n01/02/2026,1\n",
            ReadOptions(),
            "line 2, column at: '01/02/2026' is ambiguous; specify dates=day-first or dates=",
        ),
        (
            b"at;n\n2026-01-05;1.234\n",
            ReadOptions(),
            "line 2, column n: '1.234' is ambiguous; specify decimal=. or decimal=,",
        ),
        (
            changed(("101.5", "about 101.5")),
            ReadOptions(),
            (
                "line 2, column price: 'about 101.5' is not of the same type as the other values (number);"
                " specify text=price"
            ),
        ),
        (
            changed(("101.5", "$101.5"), ("7.25", "$7.25"), ("1102.75", "$1102.75")),
            ReadOptions(),
            "column price: each number has a unit",
        ),
        (
            CLEAN.encode() + b"Total,,1211.5,2015,\n",
            ReadOptions(),
            "line 5, column time: 'Total' is not a time",
        ),
        (CLEAN.encode() + b",ACME,1,2,\n", ReadOptions(), "line 5, column time: the time is missing"),
        (CLEAN.encode() + b"1965-01-05,ACME,1,2,\n", ReadOptions(), "line 5, column time: '1965-01-05' is before 1970"),
        (CLEAN.encode() + b"2026-02-30,ACME,1,2,\n", ReadOptions(), "line 5, column time: '2026-02-30' is not"),
        (CLEAN.encode() + b"```\n", ReadOptions(), "line 5: the row has 1 fields, but the table has 5 columns: '```'"),
        (b'time,a\n2026-01-05,"x\n2026-01-06,y\n', ReadOptions(), "line 2: a quote that opens here is never closed"),
        (
            changed(("2026-01-05T", "Jan 5, 2026 ")),
            ReadOptions(),
            "line 2: the row has 6 fields, but the header names only 5",
        ),
        (b"a,b,a\n1,2,3\n", ReadOptions(), "line 1: columns 1, 3 have the same name 'a'"),
        (
            b"2026-01-05T09:30:00Z,ACME,101.5\n2026-01-05T09:30:00Z,ACME,101.5\n",
            ReadOptions(),
            "add a header line",
        ),
        (
            b"from,to\n2026-01-05,2026-01-06\n",
            ReadOptions(),
            "2 columns could be the event time; specify time=from or time=to",
        ),
        (
            CLEAN.encode(),
            ReadOptions(key="who"),
            "key: there is no column 'who'; the columns are time, symbol, price, qty, note",
        ),
        (CLEAN.encode(), ReadOptions(time="qty"), "line 2, column qty: '10' is not a time such as 2026-01-05 09:30"),
        (
            b"date,n\n10,1\n",
            ReadOptions(),
            "column date: '10' is not a time such as 2026-01-05 09:30; specify time=now",
        ),
        (
            b"date,n\n46027.395833333336,1\n",
            ReadOptions(),
            "spreadsheet date 2026-01-05 09:30, format the column as a date in the spreadsheet; specify time=now",
        ),
        (b"date,n\n20260105,1\n20260199,2\n", ReadOptions(), "line 3, column date: '20260199' is not a time"),
        (
            b"Date,Time,n\n2026-01-05,09:30,1\n2026-01-05,16:00,2\n",
            ReadOptions(),
            "only dates, and there are times of day in Time; specify time=Date,Time or time=Date",
        ),
        (b"date,time\n20260105,093000\n", ReadOptions(), "time=date,time or time=date"),
        (b"day,run 1\n2026-01-05,00:35\n", ReadOptions(), 'time=day,"run 1" or time=day'),
        (b"at,n\n2026-01-05,9\n", ReadOptions(time="at,n"), "column n: '9' is not a time of day such as 09:30"),
        (
            b"at,h\n2026-01-05 9:30,9:30\n",
            ReadOptions(time="at,h"),
            "already includes the time of day; specify time=at",
        ),
        (b"at,h\n2026-01-05,9:30\n2026-01-06,\n", ReadOptions(time="at,h"), "line 3, column h: the time is missing"),
        (
            b"at,h\n2026-01-05,9:30\n",
            ReadOptions(time="at,hour"),
            "time: there is no column 'hour'; the columns are at, h",
        ),
        (
            CLEAN.encode(),
            ReadOptions(types={"price": AttributeType.LONG}),
            "line 2, column price: '101.5' is not a 64-bit integer",
        ),
        (
            CLEAN.encode(),
            ReadOptions(types={"symbol": AttributeType.DOUBLE}),
            "line 2, column symbol: 'ACME' is not a number",
        ),
        (gzip.compress(CLEAN.encode(), mtime=0)[:-20], ReadOptions(), "gzip data is damaged"),
        (gzip.compress(bytes(1 << 20), mtime=0), ReadOptions(bytes_max=1000), "decompresses to more than 1000 bytes"),
    ],
)
def test_unreadable_input_is_reported_with_location_and_cause(
    content: bytes, options: ReadOptions, fragment: str
) -> None:
    with pytest.raises(FileError) as rejected:
        read_file(content, options, name="trades.csv")
    assert fragment in str(rejected.value)


def test_options_override_inference() -> None:
    assert read_rows(read_file(CLEAN.encode("cp1252"), ReadOptions(encoding="cp1252", key="symbol"))) == ROWS
    dates = b"at,n\n01/02/2026,1\n"
    assert read_rows(read_file(dates, ReadOptions(dates="month-first")))[0][0] == 1_767_312_000_000
    assert read_rows(read_file(b"at;n\n2026-01-05;1.234\n", ReadOptions(decimal=",")))[0][2] == {"n": 1234}
    assert read_rows(read_file(b"at;n\n2026-01-05;1.234\n", ReadOptions(decimal=".")))[0][2] == {"n": 1.234}
    assert read_rows(read_file(b"at,zip\n2026-01-05,53111\n", ReadOptions(text=frozenset(["zip"]))))[0][2] == {
        "zip": "53111"
    }
    assert not read_file(CLEAN.encode(), ReadOptions(time="now")).is_timed


def test_columns_are_converted_to_the_types_of_the_topic() -> None:
    types = {"Symbol": AttributeType.STRING, "qty": AttributeType.LONG, "zip": AttributeType.STRING}
    found = read_rows(read_file(b"at,symbol,qty,zip\n2026-01-05,7,3.0,123\n", ReadOptions(types=types)))
    assert found[0][2] == {"Symbol": "7", "qty": 3, "zip": "123"}


def test_na_markers_are_null_in_numeric_columns_and_text_in_text_columns() -> None:
    found = read_rows(
        read_file(b"at,n,country\n2026-01-05,NaN,NA\n2026-01-06,n/a,DE\n2026-01-07,3.0,FR\n2026-01-08,inf,US")
    )
    assert [tuple(row.values()) for _, _, row in found] == [(None, "NA"), (None, "DE"), (3, "FR"), (None, "US")]


def test_all_variants_of_the_minus_sign_are_accepted() -> None:
    found = read_rows(read_file("at;n\n2026-01-05;\u22121,5\n2026-01-06;-2,5\n".encode()))
    assert [row["n"] for _, _, row in found] == [-1.5, -2.5]


def test_digits_with_a_leading_zero_or_too_many_places_are_not_numbers() -> None:
    file = read_file(b"at,zip,card\n2026-01-05,01067,12345678901234567890\n")
    assert read_rows(file)[0][2] == {"zip": "01067", "card": "12345678901234567890"}


def test_digits_below_a_millisecond_are_not_lost() -> None:
    file = read_file(b"at,n\n2026-01-05T09:30:00.123456Z,1\n")
    (piece,) = file.records()
    assert (piece.times_ms, json.loads(piece.values[0] or b"")["at"]) == ([T0 + 123], "2026-01-05T09:30:00.123456Z")


LINES = [json.dumps({"time": T0 + at, "symbol": "A", "price": 1.5 + at, "tags": ["x"]}) for at in range(3)]


def test_a_quote_inside_a_field_is_literal() -> None:
    sizes = b'time,size\n2026-01-05,55" TV\n2026-01-06,"5\'11"""\n'
    assert [row["size"] for _, _, row in read_rows(read_file(sizes))] == ['55" TV', "5'11\""]
    with pytest.raises(FileError, match=r"line 5: .*3 fields.* 2 columns"):
        read_file(sizes + b'2026-01-07,"two\nlines"\n'.replace(b"\n", b" ", 1) + b"2026-01-08,a,b\n")


def test_an_unclosed_quote_is_found_in_one_pass() -> None:
    lines = b'2026-01-05,a\n2026-01-05,"a ""b""\n' + b"2026-01-05,c\n" * 200_000
    with pytest.raises(FileError, match="line 3: a quote that opens here is never closed"):
        read_file(b"time,x\n" + lines)


def test_a_phone_number_is_text() -> None:
    file = read_file(b"time,phone,change\n2026-01-05,+4922812345,+5\n2026-01-06,+4922854321,-7\n")
    assert [row for _, _, row in read_rows(file)] == [
        {"phone": "+4922812345", "change": 5},
        {"phone": "+4922854321", "change": -7},
    ]


def test_a_column_name_can_contain_a_line_break() -> None:
    file = read_file(b'time,"delay\nin s"\n' + b"2026-01-05,5\n" * 2_000)
    assert read_rows(file) == [(T0 - 34_200_000, None, {"delay\nin s": 5})] * 2_000


def test_a_workbook_number_read_as_text_keeps_its_displayed_form() -> None:
    rows = [["time", "version", "code"], ["2026-01-05", 1.2, 1.5], ["2026-01-06", 1.25, "B"]]
    file = read_file(workbook({"a": rows}), ReadOptions(text=frozenset({"version", "code"})))
    assert [row for _, _, row in read_rows(file)] == [
        {"version": "1.2", "code": "1.5"},
        {"version": "1.25", "code": "B"},
    ]


@pytest.mark.parametrize(
    "content",
    [
        "\n".join(LINES),
        "\r\n".join(["", *LINES, "   ", ""]),
        "\r".join(LINES),
        f"[{','.join(LINES)}]",
        json.dumps([json.loads(line) for line in LINES], indent=2),
        "\n".join(json.dumps(json.loads(line), indent=2) for line in LINES),
        json.dumps({"records": [json.loads(line) for line in LINES]}, indent=1),
    ],
)
def test_json_events_are_read_unchanged(content: str) -> None:
    file = read_file(b"\xef\xbb\xbf" + content.encode(), ReadOptions(key="symbol"))
    assert [(time_ms, key, row["tags"]) for time_ms, key, row in read_rows(file)] == [
        (T0 + at, b"A", ["x"]) for at in range(3)
    ]
    assert get_column_types(file) == {"time": "long", "symbol": "string", "price": "double"}


@pytest.mark.parametrize("form", ["a list", "concatenated"])
def test_multiline_objects_are_read_in_chunks_of_any_size(form: str) -> None:
    rows = [
        {"time": T0 + at, "deep": {"a": [{"b": 'a "],[" text'}, {}]}, "fill": "é" * (at % 7 * 1000)}
        for at in range(2000)
    ]
    texts = [json.dumps(row, ensure_ascii=False, indent=1) for row in rows]
    file = read_file((f"[{','.join(texts)}]" if form == "a list" else "\n".join(texts)).encode())
    assert [json.loads(value or b"") for piece in file.records() for value in piece.values] == rows


def test_an_envelope_has_its_own_key_time_and_headers() -> None:
    line = {"value": {"n": 1}, "key": "k", "timestamp": "2026-01-05T09:30:00Z", "partition": 2, "headers": {"a": "b"}}
    file = read_file(json.dumps(line).encode())
    assert list(file.records()) == [([b'{"n": 1}'], [b"k"], [T0], [(("a", b"b"),)], [2])]
    assert get_column_types(file) == {"n": "long"}


def test_a_sensor_reading_is_not_mistaken_for_an_envelope() -> None:
    assert read_rows(read_file(b'{"timestamp": 1767605400000, "value": 21.5}')) == [(T0, None, {"value": 21.5})]


@pytest.mark.parametrize(
    ("content", "fragment"),
    [
        ("\n".join([*LINES, '{"time": 1,}']), "line 4: invalid JSON"),
        ("\n".join([*LINES, "5"]), "line 4: '5' is not a JSON object"),
        ('{\n"n": 1\n}\n\n{\n"n": 2,\n}', "line 5: invalid JSON"),
        ('{\n"n": 1\n}\n{\n"n": 2\n', "line 4: invalid JSON at character 9: unexpected end of data"),
        ('{"at": {"0": 1, "1": 2}, "n": {"0": 3, "1": 4}}', "line 1: the JSON is organized by columns"),
        ('{"columns": ["n"], "index": [0], "data": [[1]]}', "line 1: the JSON is organized by columns"),
        (f"[{LINES[0]},\n{LINES[1]},\n]", "line 3: a value is missing"),
        (f"[{LINES[0]},\n{LINES[1]}", "before its array is closed"),
        ('{"value": {"n": 1}, "timestamp": "soon"}', "line 1: "),
    ],
)
def test_a_json_error_is_reported_with_its_line(content: str, fragment: str) -> None:
    with pytest.raises(FileError) as rejected:
        read_file(content.encode(), name="x.jsonl")
    assert fragment in str(rejected.value)


def test_object_keys_can_be_numbers() -> None:
    row = {"a": {"0": 1}, "b": {"0": 2}}
    assert [found for _, _, found in read_rows(read_file(f"{json.dumps(row)}\n".encode() * 2))] == [row, row]
    assert [found for _, _, found in read_rows(read_file(b'{"a": {"0": 1, "1": 2}}'))] == [{"a": {"0": 1, "1": 2}}]


def test_a_number_that_json_cannot_represent_does_not_affect_other_members() -> None:
    found = read_rows(
        read_file(b'{"time": 1767605400000, "a": NaN, "b": 1}\n{"time": 1767605400001, "a": -Infinity, "b": 2}\n')
    )
    assert [row for _, _, row in found] == [{"a": None, "b": 1}, {"a": None, "b": 2}]


def test_text_that_is_not_valid_utf8_does_not_affect_other_members() -> None:
    line = rb'{"time": 1767605400000, "a": "cut \ud83d", "b": 1, "c": NaN, "d": 123456789012345678901}'
    ((_, _, row),) = read_rows(read_file(line))
    assert (row["b"], row["c"]) == (1, None)
    (found,) = read_file(line.replace(b"NaN", b"2")).records()
    assert found.values == [line.replace(b"NaN", b"2")]


def test_multiline_objects_are_detected_in_chunks_of_any_size() -> None:
    rows = [{"time": T0 + at, "deep": [{"a": '} "{'}, []], "fill": "\u00e9" * (at % 7 * 1000)} for at in range(2000)]
    content = "\n".join(json.dumps(row, indent=1, ensure_ascii=False) for row in rows).encode()
    assert [json.loads(value or b"") for piece in read_file(content).records() for value in piece.values] == rows
    with pytest.raises(FileError, match="line 4: invalid JSON"):
        read_file(b'{\n"time": 1767605400000\n}\n{\n"time": ,\n}\n')
    with pytest.raises(FileError, match=r"line 4: invalid JSON.*unexpected end of data"):
        read_file(b'{\n"time": 1767605400000\n}\n{\n"time": 1')


def test_very_many_column_names_do_not_slow_down_reading() -> None:
    rows = [{"time": T0 + at, **{f"k{at * 7 % 2_000 + more}": float(at) for more in range(5)}} for at in range(10_000)]
    found = get_column_types(read_file("\n".join(map(json.dumps, rows)).encode()))
    assert (len(found), found["time"], found["k0"]) == (1_000, "long", "long")
    rare = '{"time": %d}\n' * 20 % tuple(range(T0, T0 + 20)) + '{"time": 1767605400000, "qty": "x"}'
    with pytest.raises(FileError, match=r"line 21, column qty: .*a string.* long"):
        read_file(rare.encode(), ReadOptions(types={"qty": AttributeType.LONG}))


@pytest.mark.parametrize(("content", "fragment"), [(b"BZh91AY&SY", "with bzip2"), (b"7z\xbc\xaf'", "with 7-Zip")])
def test_an_unsupported_compression_format_is_named(content: bytes, fragment: str) -> None:
    with pytest.raises(FileError, match=fragment):
        read_file(content)
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as parts:
        parts.writestr("trades.csv", CLEAN)
    with pytest.raises(FileError, match=r"archive .* trades\.csv: extract"):
        read_file(archive.getvalue())


@pytest.mark.parametrize(
    "text", ["Mon, 05 Jan 2026 09:30:00 +0000", "05/Jan/2026:10:30:00 +0100", "20260105T093000Z", "20260105T0930"]
)
def test_times_of_mails_and_logs(text: str) -> None:
    assert [time_ms for time_ms, _, _ in read_rows(read_file(f'time;x\n"{text}";1\n'.encode()))] == [T0]


def parquet(table: pa.Table) -> bytes:
    file = io.BytesIO()
    pq.write_table(table, file)
    return file.getvalue()


def arrow(table: pa.Table, new: Callable = pa.ipc.new_stream) -> bytes:
    file = io.BytesIO()
    with new(file, table.schema) as writer:
        writer.write_table(table)
    return file.getvalue()


def test_parquet_numbers_are_preserved() -> None:
    columns = {
        "time": pa.array([T0, T0 + 1, T0 + 2], pa.timestamp("ms")),
        "price": pa.array([Decimal("1.50"), None, Decimal("2.25")]),
        "single": pa.array([101.3, None, 0.1], pa.float32()),
        "hash": pa.array([2**63 + 5, None, 3], pa.uint64()),
    }
    file = read_file(parquet(pa.table(columns)))
    assert get_column_types(file) == {"time": "timestamp", "price": "double", "single": "double", "hash": "string"}
    assert [list(row.values()) for _, _, row in read_rows(file)] == [
        [1.5, 101.3, 2**63 + 5],
        [None, None, None],
        [2.25, 0.1, 3],
    ]


def test_parquet_and_arrow_column_types_come_from_their_schemas() -> None:
    table = pa.table(
        {
            "time": pa.array([T0, T0 + 1], pa.timestamp("ms")),
            "symbol": pa.array(["A", None]).dictionary_encode(),
            "qty": pa.array([3.0, None]),
            "day": pa.array([0, 1], pa.date32()),
            "sizes": [[1], []],
        }
    )
    packed = gzip.compress(parquet(table))
    for content in (parquet(table), arrow(table), arrow(table, pa.ipc.new_file), packed):
        file = read_file(content, ReadOptions(key="symbol", time="time"))
        assert get_column_types(file) == {"time": "timestamp", "symbol": "string", "qty": "long", "day": "timestamp"}
        assert read_rows(file) == [
            (T0, b"A", {"symbol": "A", "qty": 3.0, "day": "1970-01-01", "sizes": [1]}),
            (T0 + 1, None, {"symbol": None, "qty": None, "day": "1970-01-02", "sizes": []}),
        ]


VIEW = pa.string_view()


@pytest.mark.parametrize("categories", [pl.Categorical, pl.Enum(["a", "b"])])
def test_polars_categoricals_are_read_as_text(categories: pl.DataType) -> None:
    columns = {"k": pl.Series(["a", None, "b"], dtype=categories)}
    columns["all"] = pl.Series([["b"], None, []], dtype=pl.List(categories))
    file = read_file(pl.DataFrame(columns).write_ipc_stream(None).getvalue(), ReadOptions(key="k"))
    assert get_column_types(file) == {"k": "string"}
    assert read_rows(file) == [
        (None, b"a", {"k": "a", "all": ["b"]}),
        (None, None, {"k": None, "all": None}),
        (None, b"b", {"k": "b", "all": []}),
    ]


@pytest.mark.parametrize(
    ("cells", "value"),
    [
        (pa.array([None, "a"], VIEW), "a"),
        (pa.array([None, b"a"], pa.binary_view()), "a"),
        (pa.array([None, ["a"]], pa.list_(VIEW)), ["a"]),
        (pa.array([None, ["a"]], pa.list_(VIEW, 1)), ["a"]),
        (pa.array([None, ["a", "b"]], pa.list_view(VIEW)), ["a", "b"]),
        (pa.array([None, [["a"]]], pa.large_list(pa.large_list_view(VIEW))), [["a"]]),
        (pa.array([None, [("a", "b")]], pa.map_(VIEW, VIEW)), [["a", "b"]]),
        (pa.array([None, ("a", [1])], pa.struct({"s": VIEW, "l": pa.list_view(pa.int8())})), {"s": "a", "l": [1]}),
        (pa.RunEndEncodedArray.from_arrays([1, 2], pa.array([None, "a"], VIEW)), "a"),
        (pa.RunEndEncodedArray.from_arrays([1, 2], [None, 7]), 7),
        (pa.ExtensionArray.from_storage(pa.json_(VIEW), pa.array([None, "1"], VIEW)), "1"),
    ],
    ids=lambda one: str(getattr(one, "type", "")),
)
def test_view_and_run_end_encoded_arrays_are_decoded_also_next_to_an_empty_row(cells: pa.Array, value: object) -> None:
    assert read_rows(read_file(arrow(pa.table({"v": cells})))) == [
        (None, None, {"v": None}),
        (None, None, {"v": value}),
    ]


@pytest.mark.parametrize("beside", [{}, {"_ts": [T0, T0]}])
@pytest.mark.parametrize(
    "cells",
    [
        pa.array([b"a", b"\xff"]).view(pa.string()),
        pa.DictionaryArray.from_arrays([0, 9], ["a"], safe=False),
        pa.array([[0], [2**62]], pa.list_(pa.timestamp("ms"))),
        pa.array([0, 2**62], pa.duration("s")),
        pa.array([0, 1], pa.timestamp("ms", "Nowhere/Land")),
    ],
    ids=lambda one: str(one.type),
)
def test_an_unreadable_arrow_column_is_rejected_by_name_before_any_record(cells: pa.Array, beside: dict) -> None:
    with pytest.raises(FileError, match="column odd: the values cannot be read"):
        read_file(arrow(pa.table({"n": [1, 2], "odd": cells, **beside})))


def test_a_query_result_with_some_columns_gives_their_values() -> None:
    file = read_file(b"_ts,_key,_partition,price,_unsettled\r\n1767605400000,1.50,0,7.5,true\r\n")
    assert read_rows(file) == [(T0, b"1.50", {"price": 7.5})]


@pytest.mark.parametrize(
    ("content", "options"),
    [
        (CLEAN.encode(), ReadOptions(sheet="A")),
        (LINES[0].encode(), ReadOptions(text=frozenset(["symbol"]))),
        (b'{"_ts": 1, "_value": "x"}', ReadOptions(key="symbol")),
        (b"_ts,_value\n1,x\n", ReadOptions(time="at")),
    ],
)
def test_an_option_that_would_have_no_effect_is_rejected(content: bytes, options: ReadOptions) -> None:
    with pytest.raises(FileError, match=r"applies only to|remove the options"):
        read_file(content, options)


def test_a_workbook_gives_its_only_table() -> None:
    rows = [["Trades"], [], ["time", "symbol", "price", "qty", "note"]]
    rows += [
        [Day(46027.395833333336), "ACME", 101.5, 10, "first"],
        [],
        ["2026-01-05 09:30:30", "INIT", "7.25", 5, "café"],
    ]
    rows += [["2026-01-05 09:31:00", "ACME", 1102.75, 2000]]
    content = workbook({"Read me": [["Exported"], ["in 2026"]], "Data": rows})
    assert read_rows(read_file(content, ReadOptions(key="symbol"))) == ROWS
    with pytest.raises(FileError, match=r"2 sheets .* sheet=A or sheet=B"):
        read_file(workbook({"A": rows, "B": rows}))
    assert read_rows(read_file(workbook({"A": rows, "B": rows}), ReadOptions(sheet="B", key="symbol"))) == ROWS


def test_line_protocol_gives_measurement_tags_and_fields() -> None:
    lines = b'# a comment\nweather,city=New\\ York,site=a temp=21.5,n=3i,on=t,note="a \\"b\\", c" 1767605400000000000\n'
    (found,) = read_rows(read_file(lines, ReadOptions(key="city")))
    row = {
        "measurement": "weather",
        "city": "New York",
        "site": "a",
        "temp": 21.5,
        "n": 3,
        "on": True,
        "note": 'a "b", c',
    }
    assert found == (T0, b"New York", row)
    with pytest.raises(FileError, match="line 2, column temp: 'warm' is not a valid field value"):
        read_file(b"weather temp=1\nweather temp=warm\n")


def test_cells_are_released() -> None:
    cells = [f"S{at}" for at in range(STRUCT_ROWS_MIN)]
    before = sys.getrefcount(cells)
    assert serialize_rows(["symbol"], [cells])[:2] == [b'{"symbol":"S0"}', b'{"symbol":"S1"}']
    assert sys.getrefcount(cells) == before
