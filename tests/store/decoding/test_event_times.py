"""Reading event times from the value, key or headers of records."""

import json

import pytest

from store import kernel
from store.decoding.event_times import EventTimeReader
from store.decoding.schema_cache import NO_SCHEMAS, SchemaKind
from store.errors import LongCheckError
from store.model.byte_spans import make_spans
from store.model.events import Record
from store.model.field_paths import FieldPath
from store.model.time_formats import TimeFormat
from store.records.batches import encode_batch, locate_records
from tests.support.registry_fixtures import TRADE, avro, prefix, protobuf, registered, serialized, trade_file

pytestmark = pytest.mark.usefixtures("twin")

T = 1_767_605_400_123
TEXT = "2026-01-05T09:30:00.123Z"


def read(path, records, time_format=None, schemas=NO_SCHEMAS, **options):
    """Return each record's time or None, and the missing schemas."""
    rows = [Record(offset, 0, *parts) for offset, parts in enumerate(records)]
    found = locate_records(encode_batch(rows, base_offset=0))
    reader = EventTimeReader(FieldPath.parse(path), time_format and TimeFormat(time_format), schemas)
    times, missing = reader.read(found.value_spans(), found.key_spans(), found.header_spans(), **options)
    return [None if one < 0 else one for one in times.tolist()], missing


def read_members(members, time_format=None):
    """Return each member's time or None, after checking that reading them one by one gives the same."""
    values = [json.dumps({"a": {"ts": one}}).encode() for one in members]
    times = read("a.ts", [(None, value, ()) for value in values], time_format)[0]
    if kernel.compiled is not None:
        reader = EventTimeReader(FieldPath.parse("a.ts"), time_format and TimeFormat(time_format))
        assert [None if (one := reader.read_one(memoryview(value))) < 0 else one for value in values] == times
    return times


def test_without_a_format_text_is_parsed_and_digits_select_the_unit():
    members = [TEXT, T / 1000, T, T * 1000 + 999, T * 10**6 + 999_999, str(T * 10**6), str(T / 1000)]
    assert read_members(members) == [T] * len(members)
    assert read_members([T // 1000, "1970-01-21T00:00:00Z"]) == [T - 123, 20 * 86_400_000]


def test_without_a_format_other_values_are_no_times():
    members = [0, 1, 999_999_999, 10**10, 20260105, 202601050930, 10**14, -T, 1e300, True, None, "soon", [T], {}]
    assert read_members([*members, TEXT]) == [None] * len(members) + [T]
    assert read_members([0]) == [None]


@pytest.mark.parametrize(("unit", "number"), [("s", 5.0429), ("ms", 5042), ("us", 5_042_999), ("ns", 5_042_999_999)])
def test_a_declared_unit_applies_to_every_number_and_rounds_down(unit, number):
    assert read_members([number, str(number), TEXT, -number, None], unit) == [5042, 5042, T, None, None]


@pytest.mark.parametrize("time_format", [None, *TimeFormat])
def test_single_values_are_read_alike_at_the_edges_of_each_unit(time_format):
    edges = [edge + step for edge in (*(10**power for power in range(20)), 2**63) for step in (-1, 0, 0.5)]
    assert len(read_members([*edges, "1970-01-01T00:00:00Z", "1969-12-31T00:00:00Z"], time_format)) == len(edges) + 2


def test_the_text_format_accepts_no_numbers():
    assert read_members([TEXT, T, T // 1000], "rfc3339") == [T, None, None]


def test_the_time_can_be_in_the_key_or_a_header():
    records = [(b'{"at": %d}' % T, None, (("ce_time", TEXT.encode()),)), (b"%d" % T, b"{}", ())]
    assert read("_key.at", records)[0] == [T, None]
    assert read("_key", records)[0] == [None, T]
    assert read("_headers.ce_time", records)[0] == [T, None]


@pytest.mark.parametrize("time_format", [None, *TimeFormat])
def test_avro_and_protobuf_timestamps_state_their_own_unit(tmp_path, time_format):
    texts = {7: (SchemaKind.AVRO, json.dumps(TRADE), ()), 8: (SchemaKind.PROTOBUF, serialized(trade_file()), ())}
    common = {"symbol": "S", "quantity": 1, "tags": [], "is_final": True}
    in_avro = {**common, "price": 1.0, "side": "BUY", "at": T * 1000}
    in_protobuf = {**common, "at": {"seconds": T // 1000, "nanos": 123_000_000}}
    values = [
        avro(TRADE, in_avro),
        prefix(8) + protobuf(trade_file(), "acme.Trade", in_protobuf, b"\x02\x02"),
        avro(TRADE, in_avro, 9),
    ]
    records, schemas = [(None, value, ()) for value in values], registered(tmp_path, texts)
    assert read("at", records, time_format, schemas) == ([T, T, None], {9})
    with pytest.raises(LongCheckError):
        read("at", records, time_format, schemas, is_brief=True)


@pytest.mark.parametrize(
    ("value", "time_ms"),
    [
        (b"m v=1 7999999\n", 7),
        (b"m v=1 7000000\nm v=1 9000000", 7),
        (b'm v="a\nb" 7000000', 7),
        (b" m v=1 7000000", 7),
        (b"m v=1 -1", None),
        (b"m v=1", None),
        (b"m v= 7000000", None),
        (b'm v="open', None),
        (b"", None),
        (None, None),
    ],
)
def test_the_time_of_a_point_does_not_depend_on_its_neighbours(value, time_ms):
    reader = EventTimeReader(FieldPath.parse("time"), TimeFormat.NANOSECONDS, reads_lines=True)
    values, nulls = make_spans([b"m v=1 1000000", value, b'm,a=b" v=1 2000000']), make_spans([None] * 3)
    assert [None if one < 0 else one for one in reader.read(values, nulls, nulls).times_ms] == [1, time_ms, 2]
