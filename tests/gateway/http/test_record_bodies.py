"""Parsing request bodies into records by media type, and the errors for bodies that cannot be parsed."""

import gzip
import json

import pyarrow as pa
import pytest
import zstandard
from starlette.datastructures import Headers, QueryParams

from gateway.files.records import parse_exported_rows
from gateway.http.problems import HttpError
from gateway.http.record_bodies import parse_body_spec, parse_records
from sharding.topics.batch_builder import NewRecord, RecordColumns
from store.model.schema import Schema

T0 = 1_767_605_400_000  # 2026-01-05T09:30:00Z
SCHEMA = Schema.of({"city": "string", "qty": "long"})
ENVELOPE = json.dumps({"records": [{"value": 5, "timestamp": T0}]}).encode()
EVENTS = '[{"time": "2026-01-05T09:30:00Z", "city": "Köln", "qty": 3}]'
CSV = "time;city;qty\r\n05.01.2026 09:30;Köln;3\r\n"


def parse_body(body: bytes, media: str, query: str = "", **headers: str) -> list[NewRecord]:
    named = Headers({"content-type": media, **{name.replace("_", "-"): value for name, value in headers.items()}})
    return list(parse_records(body, parse_body_spec(named, QueryParams(query), SCHEMA, 1 << 20)))


@pytest.mark.parametrize(
    ("body", "media"),
    [
        (ENVELOPE, "application/json"),
        (ENVELOPE, "Application/JSON; Charset=UTF-8"),
        (ENVELOPE, ""),
        (ENVELOPE, "application/x-www-form-urlencoded"),
        (ENVELOPE, "text/plain;charset=UTF-8"),
        (b"\xef\xbb\xbf" + ENVELOPE, "application/json"),
        (ENVELOPE.decode().encode("utf-16"), "application/json"),
        (gzip.compress(ENVELOPE, mtime=0), "application/json"),
        (zstandard.compress(ENVELOPE), "application/json"),
        (b'\xef\xbb\xbf\r\n{"value": 5, "timestamp": 1767605400000}\r\n', "application/X-NDJSON"),
        (b'{"value": 5, "timestamp": 1767605400000}', "application/jsonl"),
    ],
)
def test_the_records_envelope_is_parsed_whatever_the_media_type(body: bytes, media: str) -> None:
    assert parse_body(body, media) == [NewRecord(b"5", timestamp_ms=T0)]


@pytest.mark.parametrize(
    ("body", "media"),
    [
        (EVENTS.encode(), "application/json"),
        (EVENTS.strip("[]").encode(), "application/x-ndjson"),
        (f"{EVENTS.strip('[]')}\n{EVENTS.strip('[]')}".encode(), "application/x-www-form-urlencoded"),
        (EVENTS.encode("cp1252"), "application/json; charset=windows-1252"),
        (CSV.encode(), "text/csv"),
        (CSV.encode(), "application/vnd.ms-excel"),
        (CSV.encode("cp1252"), "text/csv; charset=cp1252"),
        (CSV.encode("utf-16be"), "text/csv; charset=utf-16be"),
        (EVENTS.encode("utf-16le"), "application/json; charset=utf-16le"),
        (EVENTS.encode("utf-8-sig"), "application/json; charset=cp1252"),
        (gzip.compress(CSV.encode(), mtime=0), "text/csv"),
    ],
)
def test_events_and_tables_become_records(body: bytes, media: str) -> None:
    first = parse_body(body, media, "key=city")[0]
    value = json.loads(first.value or b"")
    assert (first.key, first.timestamp_ms, value["city"], value["qty"]) == ("Köln".encode(), T0, "Köln", 3)


@pytest.mark.parametrize(
    ("body", "media"),
    [
        ('{"records": [{"value": %s}, {"value": 5}]}', "application/json"),
        ('{"value": %s}\n{"value": 5}', "application/x-ndjson"),
        ('[{"value": %s, "key": null}, {"value": 5}]', "application/json"),
    ],
)
def test_a_value_that_json_cannot_represent_does_not_affect_other_members(body: str, media: str) -> None:
    value = r'{"a": 1, "b": NaN, "c": "cut \ud83d", "d": [-Infinity, "x"]}'
    first, second = parse_body((body % value).encode(), media)
    assert json.loads(first.value or b"") == {"a": 1, "b": None, "c": None, "d": [None, "x"]}
    assert second.value == b"5"


def test_timestamps_accept_the_same_formats_as_queries() -> None:
    for text in ("2026-01-05 09:30", "2026-01-05T09:30:00", "2026-01-05T10:30:00.000+01:00"):
        assert parse_body(b'{"value": 5, "timestamp": "%b"}' % text.encode(), "application/jsonl")[0].timestamp_ms == T0
    with pytest.raises(HttpError, match="line 1: timestamp: 'soon' is not a valid time"):
        parse_body(b'{"value": 5, "timestamp": "soon"}', "application/jsonl")


def test_events_without_a_timestamp_get_the_current_time() -> None:
    assert parse_body(b'[{"qty": 1}]', "application/json") == [NewRecord(b'{"qty": 1}')]


@pytest.mark.parametrize(
    ("body", "media", "status", "fragment"),
    [
        (b'{"value": {"qty": 3}}', "application/json", 400, 'Expected {"records": [{"value": …}]}, but got value'),
        (b'{"qty": 3}', "application/json", 400, "got qty instead of records"),
        (CSV.replace("\r\n", "").encode(), "text/csv", 400, "--data-binary"),
        (b"qty=3", "application/x-www-form-urlencoded", 400, "No records were found; the body is a single line"),
        (b'{"records": 5}', "application/json", 400, 'Expected {"records": [{"value": …}]}'),
        (b'{"records": [{"value": 1}, {"value": "K\xf6ln"}]}', "application/json", 400, "record 2: byte 0xF6"),
        (b'{"value": 1}\n\n{"value": "K\xf6ln"}', "application/x-ndjson", 400, "line 3: byte 0xF6"),
        (b'{"value": 1}\n{"value": 1, "timestamp": "soon"}', "application/x-ndjson", 400, "line 2: "),
        (b'{"value": 1, "timestamp": 1767605400}', "application/jsonl", 400, "milliseconds it is 1767605400000"),
        (b"time,qty\n" + 100_001 * b"2026-01-05,1\n", "text/csv", 413, "more than 100000 records"),
        (b'{"value": 1}', "application/x-ndjson; charset=klingon", 400, "encoding 'klingon' is unknown"),
        (EVENTS.encode("utf-16le"), "application/json", 400, "charset=utf-16le or charset=… in Content-Type"),
        (ENVELOPE.decode().encode("utf-16be"), "", 400, "charset=utf-16be"),
        (CSV.encode("utf-16be"), "text/csv; charset=utf-16", 400, "charset=utf-16be"),
        (f"{CSV}time;town;qty\r\n".encode(), "text/csv", 400, "line 3: the file has several tables"),
        (CSV.encode("cp1252"), "text/csv", 400, "line 2: byte 0xF6 is not valid UTF-8"),
        (CSV.encode("cp1252"), "text/csv", 400, "charset=cp1252 or charset=… in Content-Type"),
        (b"time,qty\n2026-01-05,many\n", "text/csv", 400, "line 2, column qty: 'many' is not an integer"),
        (b"at,qty\n01/02/2026,1\n", "text/csv", 400, "dates=day-first or dates=month-first"),
        (b"at,qty\n17/06/09,1\n17/06/10,1\n", "text/csv", 400, "dates=year-first or dates=day-first"),
        (b"time,qty\n2020-01,1\n", "text/csv", 400, "time_format=%Y-%m"),
        (b"", "text/csv", 400, "the file is empty"),
        (b"nonsense", "application/json", 400, "line 1: invalid JSON"),
        (b"x", "image/png", 415, "'image/png' is not supported. Use one of application/json"),
        (gzip.compress(bytes(2 << 20), mtime=0), "application/json", 413, "decompresses to more than"),
    ],
)
def test_a_rejected_body_is_reported_with_the_cause(body: bytes, media: str, status: int, fragment: str) -> None:
    with pytest.raises(HttpError) as rejected:
        parse_body(body, media)
    assert (rejected.value.status, fragment in rejected.value.detail) == (status, True), rejected.value.detail


def test_a_table_may_have_no_rows() -> None:
    assert parse_body(b"time,qty\n", "text/csv") == []


def test_parameters_and_headers_of_a_body_are_validated() -> None:
    for query, fragment in (
        ("tme=at", "Unknown parameter 'tme'"),
        ("dates=soon", "day-first"),
        ("key=a&key=b", "2 times"),
        ("key=a", "Omit the time and key"),
    ):
        with pytest.raises(HttpError, match=fragment):
            parse_body(ENVELOPE, "application/json", query)
    with pytest.raises(HttpError, match="'br' is not supported") as rejected:
        parse_body(ENVELOPE, "application/json", content_encoding="br")
    assert rejected.value.status == 415


@pytest.mark.parametrize(
    ("more", "is_by_column"),
    [
        ({}, True),
        ({"_ts": pa.array([None, None], pa.int64())}, True),
        ({"_ts": [T0, None]}, False),
        ({"_partition": [None, 0]}, False),
        ({"_headers": [[], [{"key": "h", "value": b"x"}]]}, False),
        ({"_headers": pa.array([[], None], pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()})))}, True),
        ({"_key": ["k", None]}, True),
    ],
)
def test_arrow_is_converted_by_column_when_that_gives_the_same_records(
    more: dict[str, object], is_by_column: bool
) -> None:
    table = pa.table({"_ts": [T0, T0 + 1], "_key": [b"k", None], "_value": [None, b"\xff"], **more})
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    body_format = parse_body_spec(
        Headers({"content-type": "application/vnd.apache.arrow.stream"}), QueryParams(), None, 1 << 20
    )
    records = parse_records(sink.getvalue().to_pybytes(), body_format)
    assert isinstance(records, RecordColumns) == is_by_column
    by_rows = zip(*parse_exported_rows(table.to_pylist(), str), strict=True)
    assert [(one.value, one.key, one.timestamp_ms, list(one.headers), one.partition) for one in records] == [
        (value, key, time_ms, list(headers), partition) for value, key, time_ms, headers, partition in by_rows
    ]


@pytest.mark.parametrize("media", ["application/x-ndjson", "application/json", ""])
@pytest.mark.parametrize(
    "line", ['{"value": 5, "timestamp": %d}', '{"time": %d, "rows": [1]}', '{"time": %d, "x": NaN}']
)
def test_json_lines_may_end_with_a_carriage_return(line, media):
    lines = [(line % (T0 + n)).encode() for n in range(3)]
    found = parse_body(b"\r".join(lines) + b"\r", media)
    assert found == parse_body(b"\n".join(lines), media)
    assert [record.timestamp_ms for record in found] == [T0, T0 + 1, T0 + 2]


def test_members_around_the_rows_are_reported() -> None:
    warnings: list[str] = []
    spec = parse_body_spec(Headers({"content-type": "application/json"}), QueryParams(), None, 1 << 20)
    assert len(parse_records(b'{\n"meta":{},"id":1,"rows":[{"n":1},{"n":2}]}', spec, None, warnings.extend)) == 2
    assert "'id'" in warnings[0]
