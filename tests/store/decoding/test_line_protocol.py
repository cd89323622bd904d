"""The syntax of line protocol, as InfluxData specifies it, and the attributes and event times of points."""

import json

import pytest

from store.decoding.attributes import AttributeDecoder
from store.decoding.event_times import EventTimeReader
from store.decoding.faults import Fault
from store.decoding.line_protocol import BAD_LINES_MAX, convert_points, explain_value, split_points, try_convert_point
from store.encoding.python_line_protocol import KEY_BYTES_MAX, MEMBERS_MAX
from store.model.byte_spans import make_spans
from store.model.field_paths import FieldPath
from store.model.schema import Schema
from tests.support.decoding import decode_values

pytestmark = pytest.mark.usefixtures("twin")

T0 = 1_767_605_400_000


@pytest.mark.parametrize(
    ("line", "members"),
    [
        (b"m,a=b f=1 -5", {"a": "b", "f": 1.0, "time": -5}),
        (b" \tm  f=1  5 \r\n", {"f": 1.0, "time": 5}),
        (b"# note\n\nm f=1\n# note", {"f": 1.0}),
        (rb"a\ b\,c=d f=t", {"measurement": "a b,c=d", "f": True}),
        (rb"m,a\=\,\ =\ \=\, f\ g=F", {"a=, ": " =,", "f g": False}),
        (rb"m,path=C:\dir\\,x f=1i", {"path": r"C:\dir\,x", "f": 1}),
        ('m,"é"=\'😀\' f="é"'.encode(), {'"é"': "'😀'", "f": "é"}),
        (rb'm s="a \"b\", c=\\ \n",e=""', {"s": 'a "b", c=\\ \\n', "e": ""}),
        (b'm s="a\r\n# b\x01" 1', {"s": "a\r\n# b\x01", "time": 1}),
        (b"m a=-9223372036854775808i,b=18446744073709551615u,c=007i", {"a": -(2**63), "b": 2**64 - 1, "c": 7}),
        (b"m a=1.,b=-.5,c=1E+3,d=00.10e-2,e=1e308", {"a": 1.0, "b": -0.5, "c": 1000.0, "d": 0.001, "e": 1e308}),
        (b"m a=T,b=True,c=TRUE,d=f,e=False,f=FALSE", dict(zip("abcdef", [True] * 3 + [False] * 3, strict=True))),
        (b"m f=1,f=2i", {"f": 2}),
        (b"m,s=a s=1i,s=2i", {"s": "a", "s_field": 2}),
        (b"m,time=a measurement=1i 5", {"time_tag": "a", "measurement_field": 1, "time": 5}),
        (b"m time=1i", {"time": 1}),
    ],
)
def test_a_point_becomes_an_object(line, members):
    assert repr(json.loads(try_convert_point(line))) == repr({"measurement": "m"} | members)


@pytest.mark.parametrize(
    ("line", "fact"),
    [
        (b"m", "no fields"),
        (b",a=b f=1", "measurement is missing"),
        (b"\0\0\0\0\7a b=1", "measurement is missing"),
        (b"m,a f=1", "tag has no value"),
        (b"m,a= f=1", "tag has no value"),
        (b"m,=b f=1", "tag has no name"),
        (b"m,a=b=c f=1", "unescaped ="),
        (b"m,a=1,b=2,a=3 f=1", "at 'a', the point has more than one"),
        (b"m f=1,", "field has no name"),
        (b"m f=", "field has no value"),
        (b'm f="a', "not closed"),
        (b'm f="a"b', "timestamp"),
        *[(b"m f=" + one, "not a valid field value") for one in b"NaN inf tRue +1 1.0i 1e3u 0x1 1_0 - . 1e".split()],
        (b"m f=-1u", "unsigned"),
        (b"m f=9223372036854775808i", "64 bits"),
        (b"m f=18446744073709551616u", "64 bits"),
        (b"m f=1e309", "too large"),
        (b"m f=1 1.5", "timestamp"),
        (b"m f=1 1 2", "timestamp"),
        (b"m f=1 9223372036854775807", "64 bits"),
        (b'm f="\xed\xa0\x80"', "0xED is not valid UTF-8"),
        (b"# note", "only comments"),
    ],
)
def test_an_invalid_line_is_explained(line, fact):
    assert try_convert_point(line) is None
    assert fact in explain_value(line)


def test_keys_and_members_are_limited():
    assert try_convert_point(b"m" * (KEY_BYTES_MAX - 1) + b" f=1") is not None
    assert str(KEY_BYTES_MAX) in explain_value(b"m" * KEY_BYTES_MAX + b" f=1")
    assert try_convert_point(b"m " + b"f=t," * MEMBERS_MAX + b"f=t") is None


def test_the_dialect_of_files_accepts_more_and_writes_the_shortest_floats():
    line = rb"m,p=C:\\ a=+1,b=-1u,c=9223372036854775808i,d=0.000012,e=1e-7,f=1e16,g=0.10000000000000001"
    floats = b'"d":0.000012,"e":1e-7,"f":1e+16,"g":0.1}'
    assert convert_points(make_spans([line, b"m,a=b a=1"]), is_file=True).values.to_list() == [
        rb'{"measurement":"m","p":"C:\\\\","a":1.0,"b":-1,"c":9223372036854775808,' + floats,
        b"m,a=b a=1",
    ]


def test_a_body_is_split_into_points_with_times_in_nanoseconds():
    body = b'# note\r\nm,a=b s="x\ny" 2\r\n\nbad\nm f=1\nm f=2 9223372037\nm,b=1,a=2  f=3 -1'
    found = split_points(body, default_time_ns=7_500_000, unit_ns=10**9)
    assert found.values.to_list() == [b'm,a=b s="x\ny" 2000000000', b"m f=1 7500000", b"m,b=1,a=2  f=3 -1000000000"]
    assert found.series.to_list() == [b"m,a=b", b"m", b"m,b=1,a=2"]
    assert (found.timestamps_ms.tolist(), found.lines.tolist()) == ([2_000, 7, -1_000], [2, 6, 8])
    assert [one.line for one in found.bad_lines] == [5, 7]
    assert "precision" in found.bad_lines[1].cause


def test_all_bad_lines_are_counted_but_few_are_explained(monkeypatch):
    monkeypatch.setattr("store.decoding.line_protocol._BATCH_POINTS", 7)
    found = split_points(b"x\nm f=1\n" * 20, default_time_ns=0)
    assert (found.bad_count, found.lines.tolist()) == (20, [*range(2, 41, 2)])
    assert [one.line for one in found.bad_lines] == [*range(1, 2 * BAD_LINES_MAX, 2)]


def test_attributes_are_read_from_points_and_from_json():
    schema = Schema.of({"n": "long", "twice": "double = n * 2", "key": "string from _key"}).with_lines(is_read=True)
    values = [b"m n=1i\n", b'{"n": 2}', None, b"text", b"m n=3i\nm n=4i", b'm n="five"']
    found = AttributeDecoder(schema).decode_records([make_spans(values)], [make_spans([b"k"] * 6)], None)
    assert found.columns["twice"].values[~found.columns["twice"].is_null].tolist() == [2.0, 4.0, 6.0]
    assert found.columns["key"].is_null is None
    assert (found.not_json_count, found.faults[Fault.MULTILINE].nonzero()[0].tolist()) == (2, [4])
    assert found.is_mistyped["n"].tolist() == [False] * 5 + [True]
    assert decode_values(AttributeDecoder(schema.with_lines(is_read=False)), values)[1] == 5


@pytest.mark.parametrize("count", [1, 40])
def test_the_event_time_of_a_point_is_its_timestamp(count):
    reader = EventTimeReader(FieldPath.parse("time"), None, reads_lines=True)
    values = [b"m f=1 %d999999" % T0] * count + [b"m f=1"]
    nothing = make_spans([None] * len(values))
    assert reader.read(make_spans(values), nothing, nothing).times_ms.tolist() == [T0] * count + [-1]
    assert reader.read_one(memoryview(values[0])) in {T0, -1}
