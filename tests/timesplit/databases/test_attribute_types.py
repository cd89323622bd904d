"""Paths, json and precise timestamps give the same results in every kind of query, live and sealed."""

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import timesplit
from gateway.http.python_rows import RowStyle
from gateway.http.text_rows import format_rows
from oscompat.folders import find_paths
from timesplit.config.settings import Settings
from timesplit.errors import InvalidQueryError, TopicExistsError

T0 = 1_609_839_000_000  # 2021-01-05T09:30:00Z
US = [T0 * 1_000 + 100 * n for n in range(1, 5)]
NS = [us * 1_000 + 7 for us in US]
SCHEMA = {
    "device": "json",
    "device.id": "string",
    "items[0].qty": "long lenient",
    "us": "timestamp(us) from at.us",
    "ns": "timestamp(ns) from at.text",
    "s": "timestamp(s) from at.s",
    "lag": "double = us - s",
}
RECORDS = [
    timesplit.Record(
        {
            "device": {"id": "ab"[n % 2]},
            "items": [{"qty": str(n)}],
            "at": {"us": us, "text": f"2021-01-05T09:30:00.000{n + 1}00007Z", "s": T0 // 1_000},
        },
        timestamp=T0,
    )
    for n, us in enumerate(US)
]


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return tmp_path_factory.mktemp("types")


@pytest.fixture(scope="module")
def database(data):
    with timesplit.open(data, settings=Settings(segment_bytes=1 << 20)) as opened:
        yield opened


@pytest.fixture(scope="module", params=["live", "sealed", "redeclared"])
def topic(request, database):
    """Return a topic with SCHEMA. The run of `redeclared` is written with other paths and units."""
    name = request.param
    first = {"us": "timestamp from at.us", "ns": "timestamp(ns) from at.us"} if name == "redeclared" else SCHEMA
    database.create_topic(name, partitions=1, schema=first, aggregates=["us", "ns"], indexes=["us", "ns"])
    database.insert(name, RECORDS)
    if name != "live":
        database.seal(name, watermark=T0 + 1)
    database.alter_topic(name, schema=SCHEMA)
    return name


@pytest.mark.parametrize("time", [np.datetime64(NS[1], "ns"), pd.Timestamp(NS[1], tz="Europe/Berlin")])
def test_a_sql_parameter_keeps_its_nanoseconds(database, topic, time):
    found = database.sql(f"SELECT _offset FROM {topic} WHERE ns = $at AND _ts < $at", {"at": time})
    assert found["_offset"].to_pylist() == [1]


def test_events_have_every_digit(database, topic):
    found = database.events(topic).to_pydict()
    assert (found["us"], found["ns"], found["s"]) == (US, NS, [T0] * 4)
    assert found["device"] == ['{"id":"a"}', '{"id":"b"}'] * 2
    assert (found["device.id"], found["items[0].qty"]) == (["a", "b"] * 2, [0, 1, 2, 3])
    assert found["lag"] == pytest.approx([0.1, 0.2, 0.3, 0.4], abs=0.001)


@pytest.mark.parametrize(
    ("where", "rows"),
    [
        (f"us={US[1]}", [1]),
        (f"ns={NS[1]}", [1]),
        ("us='2021-01-05T09:30:00.0002Z'", [1]),
        ("ns>'2021-01-05T10:30:00.000300006+01:00'", [2, 3]),
        ("ns>'2021-01-05T09:30:00.000300007Z'", [3]),
        ("ns<'9999-01-01'", [0, 1, 2, 3]),
        ("items[0].qty>0 and device.id='a'", [2]),
        ("""device='{"id":"b"}'""", [1, 3]),
    ],
)
def test_filters_compare_every_digit(database, topic, where, rows):
    assert database.events(topic, where=where)["_offset"].to_pylist() == rows


def test_aggregates_keep_the_unit(database, topic):
    assert database.aggregate(topic, "min(us),max(ns)").select(["min(us)", "max(ns)"]).to_pylist() == [
        {"min(us)": US[0], "max(ns)": NS[3]}
    ]
    found = database.aggregate(topic, "sum(items[0].qty),last(ns),first(device)", by="device.id").to_pydict()
    assert (found["sum(items[0].qty)"], found["last(ns)"]) == ([2, 4], NS[2:])
    assert found["first(device)"] == ['{"id":"a"}', '{"id":"b"}']


def test_json_cannot_be_grouped_and_times_cannot_be_summed(database, topic):
    with pytest.raises(InvalidQueryError, match=r"device.*json.*from PATH"):
        database.aggregate(topic, "count", by="device")
    with pytest.raises(InvalidQueryError, match=r"sum\(ns\)"):
        database.aggregate(topic, "sum(ns)")


def test_sql_keeps_the_precision(database, topic):
    found = database.sql(
        f"""SELECT us, ns, device->>'id' AS id, "items[0].qty" AS qty FROM {topic}
        WHERE ns = '2021-01-05T09:30:00.000200007Z' AND us = '2021-01-05T09:30:00.0002Z' AND "device.id" = 'b'"""
    )
    assert format_rows(found.to_batches()[0], RowStyle.JSON_LINES) == (
        b'{"us":"2021-01-05T09:30:00.000200Z","ns":"2021-01-05T09:30:00.000200007","id":"b","qty":1}\n'
    )
    # The index computes the first statement, and DuckDB the second.
    indexed, scanned = (
        database.sql(f"SELECT min(us) AS a, max(ns) AS b FROM {topic} {where}") for where in ("", "WHERE _offset >= 0")
    )
    assert indexed.equals(scanned)
    assert [column.cast(pa.int64())[0].as_py() for column in indexed.columns] == [US[0], NS[3]]


def test_match_recognize_compares_times_of_different_units(database, topic):
    found = database.sql(
        f"""SELECT * FROM {topic} MATCH_RECOGNIZE (
            PARTITION BY "device.id" ORDER BY _ts
            MEASURES b.ns AS ns, b.us + INTERVAL 1 SECOND AS later, b.ns - a.us AS gap_ms, a.device AS device
            PATTERN (a b)
            DEFINE a AS ns > TIMESTAMP '2021-01-05 09:30:00.000100007' AND ns > us AND us > _ts,
                b AS ns - a.ns < INTERVAL 1 SECOND AND ns < _ts + 1
        )"""
    )
    assert [found[name].cast(pa.int64()).to_pylist() for name in ("ns", "later")] == [[NS[3]], [US[3] + 10**6]]
    assert (found["gap_ms"].to_pylist(), found["device"].to_pylist()) == ([0.200007], ['{"id":"b"}'])


def test_a_run_keeps_precise_times_if_another_time_forces_milliseconds(database, data):
    topic = database.create_topic("far", partitions=1, schema={"far": "timestamp", "us": "timestamp(us)"})
    database.insert("far", [timesplit.Record({"far": NS[0], "us": US[0]}, timestamp=T0)])
    database.seal("far", watermark=T0 + 1)
    assert database.events("far").select(["far", "us"]).to_pylist() == [{"far": NS[0], "us": US[0]}]
    (path,) = find_paths(data, f"topics/{topic.topic_id}/0/main*.parquet")
    assert [pq.read_schema(path).field(name).type.unit for name in ("far", "us")] == ["ms", "us"]


def test_an_existing_topic_satisfies_the_schema_that_created_it_but_not_another_path(database):
    schema = {"a.b": "string", "c": "timestamp(s) from d"}
    created = database.create_topic("again", schema=schema)
    assert created.schema.declared()["a.b"] == "string from a.b"
    assert database.create_topic("again", schema=schema, exist_ok=True) == created
    for other in ("timestamp(s) from e", "timestamp(ms)"):
        with pytest.raises(TopicExistsError, match="from d"):
            database.create_topic("again", schema={"c": other}, exist_ok=True)
