"""The `Database` API behaves the same, errors included, when embedded and when connected to a node."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import repeat
from unittest.mock import Mock

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import timesplit
from sharding.services.inserts import Buffered, Stored, list_failures
from sharding.topics.partitioner import partition_for_key
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from timesplit.config.settings import Settings
from timesplit.databases import insert_lease, parts
from timesplit.errors import (
    ClosedError,
    DataWarning,
    InsertError,
    InvalidArgumentError,
    InvalidConfigError,
    InvalidQueryError,
    InvalidRequestError,
    InvalidSchemaError,
    InvalidTimestampError,
    InvalidTopicError,
    TopicExistsError,
    UnknownPartitionError,
    UnknownTopicError,
)

T0 = 1_700_000_000_000
SCHEMA = {"symbol": "string", "price": "double", "qty": "long"}


@pytest.fixture(scope="module", params=["open", pytest.param("connect", marks=pytest.mark.clients)])
def database(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[timesplit.Database]:
    """Yield one database for all tests, each of which uses its own topics."""
    data = tmp_path_factory.mktemp(request.param) / "data"
    if request.param == "open":
        with timesplit.open(data, settings=Settings(segment_bytes=1 << 20)) as opened:
            yield opened
        return
    node = NodeProcess(data, environment={"TIMESPLIT_SEGMENT_BYTES": str(1 << 20)}).start()
    try:
        with timesplit.connect(node.http) as connected:
            yield connected
    finally:
        node.stop()


def trades(count: int) -> list[timesplit.Record]:
    return [
        timesplit.Record(
            {"symbol": "AB"[i % 2], "price": i / 4, "qty": i}, key=f"k{i % 7}", timestamp=T0 + i * 1000 - (i % 3) * 2500
        )
        for i in range(count)
    ]


def test_inserted_records_are_found_by_time_and_summed(database: timesplit.Database) -> None:
    topic = database.create_topic("trades", partitions=3, schema=SCHEMA, aggregates=["qty"])
    assert [one for one in database.topics() if one.name == "trades"] == [topic]
    assert (topic.partition_count, topic.schema and list(topic.schema.aggregates)) == (3, ["qty"])
    records = trades(200)
    positions = database.insert("trades", records)
    for record, position in zip(records, positions, strict=True):
        assert position.partition == partition_for_key(str(record.key).encode(), 3)
    assert len(set(positions)) == 200
    rows = database.events("trades", start=T0 + 10_000, end=datetime.fromtimestamp(T0 / 1000 + 20, UTC)).to_pylist()
    assert [row["_ts"] for row in rows] == sorted(
        r.timestamp for r in records if T0 + 10_000 <= r.timestamp < T0 + 20_000
    )
    found = database.aggregate("trades", "count,sum(qty)", by="symbol").to_pylist()
    assert [(row["symbol"], row["count"], row["sum(qty)"]) for row in found] == [
        ("A", 100, sum(range(0, 200, 2))), ("B", 100, sum(range(1, 200, 2)))
    ]  # fmt: skip
    some = database.events("trades", where="symbol='A' and qty>=190", columns=["qty", "_key"], order="-time", limit=3)
    assert some.column_names == ["qty", "_key"]
    assert some.num_rows == 3


@pytest.mark.parametrize("form", ["table", "large table", "list"])
def test_rows_in_any_order_are_on_time_and_those_behind_the_watermark_are_counted(database, monkeypatch, form):
    for name in ("ROWS_MAX", "COLUMN_ROWS_MAX"):
        monkeypatch.setattr(parts, name, 10)
    monkeypatch.setattr(insert_lease, "READ_AHEAD_MAX", 0 if form == "large table" else 100)
    topic = f"unsorted-{form.replace(' ', '-')}"
    database.create_topic(topic, partitions=2, schema=SCHEMA, configs={"tick.ms": 10, "idle.ms": 10})
    rows = [{"at": T0 + 60_000 * n, "symbol": symbol} for symbol in "ABC" for n in range(10)]
    table, insert, leased = pa.Table.from_pylist(rows), database._insert, []

    def insert_and_look(*arguments):
        leased.append(database.watermark(topic).is_leased)
        return insert(*arguments)

    monkeypatch.setattr(database, "_insert", insert_and_look)
    database.insert(topic, {"list": rows}.get(form, table), time="at", key="symbol")
    wait_until(lambda: database.watermark(topic).watermark_ms == rows[-1]["at"])
    assert (leased[0], database.watermark(topic).is_leased) == (True, False)
    assert len(database.events(topic, where="_late=true")) == 0
    with pytest.warns(DataWarning, match="30 records.*--include-late"):
        database.insert(topic, table, time="at")


def test_a_record_batch_reader_takes_no_lease_because_it_may_be_endless(database, monkeypatch):
    database.create_topic("feed", schema=SCHEMA)
    monkeypatch.setattr(database._node, "set_lease", set_lease := Mock())
    assert len(timesplit.Database(database._node).insert("feed", pa.table({"at": [T0]}).to_reader(), time="at")) == 1
    set_lease.assert_not_called()


@pytest.mark.filterwarnings("error::timesplit.errors.DataWarning")
def test_a_cluster_without_leases_causes_a_warning_only_if_rows_can_be_late(database, monkeypatch):
    def insert(*times_ms):
        return old.insert("unleased", pa.table({"at": [T0 + one for one in times_ms]}), time="at")

    database.create_topic("unleased", partitions=1, schema=SCHEMA, configs={"lateness.ms": 60_000})
    monkeypatch.setattr(database._node, "set_lease", Mock(side_effect=InvalidRequestError("Rejected.")))
    old = timesplit.Database(database._node)
    assert len(insert(0, 1, 1)) + len(insert(3, 2)) == 5
    database.seal("unleased", watermark=T0 + 10)
    with pytest.warns(DataWarning) as caught:
        insert(5, 11)
    assert any("could not be held" in str(one.message) and "Rejected" in str(one.message) for one in caught)
    insert(12, 13)
    monkeypatch.setattr(old, "events", Mock(side_effect=InvalidRequestError("Denied.")))
    insert(14, 14, 15)
    with pytest.warns(DataWarning, match="could not be held"):
        insert(17, 16)


def test_filters_with_or_and_in_apply_to_sealed_late_and_live_events(database: timesplit.Database) -> None:
    def insert(quantities: range, start_ms: int) -> None:
        rows = [({"symbol": "ABC"[i % 3], "qty": i}, f"k{i}", start_ms + i) for i in quantities]
        database.insert("either", [timesplit.Record(value, key=key, timestamp=ms) for value, key, ms in rows])

    database.create_topic("either", partitions=2, schema=SCHEMA, indexes=["symbol", "_key"])
    insert(range(10), T0)
    database.seal("either", watermark=T0 + 100)
    insert(range(10, 12), T0)
    insert(range(12, 20), T0 + 100)
    for where, expected in {
        "symbol in ('A', 'Z') and (qty < 4 or qty > 14)": [0, 3, 15, 18],
        "symbol not in ('A', 'B') and qty != 5 or _key in ('k1', 'k19')": [1, 2, 8, 11, 14, 17, 19],
        "_late=true or qty in (2, 13)": [2, 10, 11, 13],
        "(_late=false and qty=10) or (price in (null, 1) and qty=7)": [7],
    }.items():
        assert database.events("either", where=where)["qty"].to_pylist() == expected
        assert database.aggregate("either", "sum(qty)", where=where)["sum(qty)"].to_pylist() == [sum(expected)]
        latest = database.latest("either", by="symbol", where=where)["qty"].to_pylist()
        assert set(latest) == set({qty % 3: qty for qty in expected}.values())


def test_the_latest_event_of_each_symbol_and_days_of_a_time_zone(database: timesplit.Database) -> None:
    database.create_topic("newest", schema=SCHEMA)
    database.insert("newest", trades(30))
    found = database.latest("newest", "symbol", columns=["symbol", "qty"])
    assert found.to_pylist() == [{"symbol": "B", "qty": 27}, {"symbol": "A", "qty": 28}]
    assert database.latest("newest", ["_key"], at=T0 - 1, columns="_time").num_rows == 2
    (row,) = database.aggregate(
        "newest", "median(qty),stddev(qty),distinct(_key)", every="1mo", tz="Asia/Tokyo"
    ).to_pylist()
    assert (row["median(qty)"], row["distinct(_key)"]) == (14.5, 7)
    assert row["stddev(qty)"] == pytest.approx(np.std(np.arange(30), ddof=1))
    assert row["window_start_time"] == datetime(2023, 10, 31, 15, tzinfo=UTC)


def test_sealing_does_not_change_query_results(database: timesplit.Database) -> None:
    database.create_topic("sealed", schema=SCHEMA)
    database.insert("sealed", trades(50))
    before = database.aggregate("sealed", "count,sum(qty)", by="symbol").select([0, 1, 2])
    split = database.seal("sealed")
    assert split is not None
    assert (split.state, split.count) == ("historic", 50)
    first, last = database.splits("sealed")
    assert (first, last.state) == (split, "open")
    assert database.aggregate("sealed", "count,sum(qty)", by="symbol").select([0, 1, 2]) == before
    greatest = max(record.timestamp for record in trades(50))
    assert database.watermark("sealed").watermark_ms == greatest
    assert database.seal("sealed", watermark=timedelta(days=1)) is None
    assert database.events("sealed", complete="watermark").num_rows == 50


def test_dicts_and_tables_are_inserted_and_results_have_timestamp_columns(database: timesplit.Database) -> None:
    database.create_topic("forms", schema={**SCHEMA, "at": "timestamp"})
    at = [datetime(2026, 1, 5, 9, 30, second, tzinfo=UTC) for second in range(4)]
    rows = [{"at": timestamp, "symbol": "A", "qty": number} for number, timestamp in enumerate(at)]
    assert len(database.insert("forms", rows[0], time="at", key="symbol")) == 1
    database.insert("forms", rows[1:2], time="at", key="symbol")
    database.insert("forms", pd.DataFrame(rows[2:3]), time="at", key="symbol")
    database.insert("forms", pa.Table.from_pylist(rows[3:]), time="at", key="symbol")
    found = database.events("forms")
    assert found.schema.field("_time").type == pa.timestamp("ms", "UTC")
    ms = [int(timestamp.timestamp() * 1000) for timestamp in at]
    assert found.select(["_ts", "_time", "_key", "at", "qty"]).to_pylist() == [
        {"_ts": ms[n], "_time": at[n], "_key": b"A", "at": ms[n], "qty": n} for n in range(4)
    ]
    assert database.events("forms", columns="_time, qty", start=at[3]).to_pylist() == [{"_time": at[3], "qty": 3}]
    both = database.events("forms", columns=["qty", "_time", "_ts"], limit=1)
    assert both.to_pylist() == [{"qty": 0, "_time": at[0], "_ts": ms[0]}]
    assert database.aggregate("forms", every=2_000, start=at[0]).num_rows == 2
    windows = database.aggregate("forms", every=timedelta(seconds=2), origin=timedelta(seconds=1), start=at[1])
    assert windows.select(["window_start", "window_start_time", "window_end_time", "count"]).to_pylist() == [
        {"window_start": ms[n], "window_start_time": at[n], "window_end_time": at[n] + timedelta(seconds=2), "count": c}
        for n, c in ((1, 2), (3, 1))
    ]
    database.create_topic("copied", schema=SCHEMA)
    database.insert("copied", found)
    columns = ["_ts", "_key", "_value", "_headers", "qty"]
    assert database.events("copied", columns=columns) == database.events("forms", columns=columns)


def test_an_attribute_may_be_named_like_a_window_column(database: timesplit.Database) -> None:
    database.create_topic("results", schema={"window_start": "string"})
    database.insert("results", {"window_start": "09:30"})
    assert database.events("results")["window_start"].to_pylist() == ["09:30"]
    assert database.aggregate("results", by="window_start")["window_start"].to_pylist() == ["09:30"]


def test_names_in_a_comma_separated_list_are_quoted_as_in_a_query(database: timesplit.Database) -> None:
    database.create_topic("names", schema={"dep delay": "long", "from, to": "string"}, aggregates='"dep delay"')
    database.insert("names", {"dep delay": 3, "from, to": "JFK"})
    assert database.events("names", columns='"dep delay", "from, to"').to_pylist() == [
        {"dep delay": 3, "from, to": "JFK"}
    ]
    assert database.aggregate("names", by='"from, to"')["from, to"].to_pylist() == ["JFK"]


def test_a_timedelta_means_that_long_ago(database: timesplit.Database) -> None:
    database.create_topic("recent", schema=SCHEMA)
    for ago in (timedelta(0), timedelta(hours=1), timedelta(hours=3)):
        database.insert("recent", timesplit.Record({"qty": 1}, timestamp=ago))
    assert database.events("recent", start=timedelta(hours=2)).num_rows == 2
    assert database.events("recent", start=timedelta(days=20_000)).num_rows == 3
    assert database.events("recent", start=np.datetime64("1970-01-13")).num_rows == 3
    assert database.events("recent", start=timedelta(hours=2), end=timedelta(minutes=30)).num_rows == 1
    with pytest.raises(InvalidArgumentError, match=r"start: .*cannot be negative"):
        database.events("recent", start=timedelta(hours=-2))
    with pytest.raises(InvalidArgumentError, match=r"every: 0:00:00\.000500 is not a whole number of milliseconds"):
        database.aggregate("recent", every=timedelta(microseconds=500))


def test_a_time_beyond_pythons_years_is_null_beside_its_milliseconds(database: timesplit.Database) -> None:
    database.create_topic("far", configs={"message.timestamp.after.max.ms": str(1 << 62)})
    far = 300_000_000_000_000
    database.insert("far", [timesplit.Record(1, timestamp=T0), timesplit.Record(1, timestamp=far)])
    rows = database.events("far", columns="_ts,_time").to_pylist()
    assert rows == [{"_ts": T0, "_time": datetime.fromtimestamp(T0 / 1000, UTC)}, {"_ts": far, "_time": None}]


def test_exist_ok_returns_an_existing_topic_with_a_compatible_schema(database: timesplit.Database) -> None:
    made = database.create_topic(
        "once", schema=SCHEMA, aggregates="qty, price", configs={"retention.ms": timedelta(days=1)}
    )
    assert (made.schema and list(made.schema.aggregates), made.configs["retention.ms"]) == (
        ["qty", "price"],
        "86400000",
    )
    with pytest.raises(TopicExistsError):
        database.create_topic("once", schema=SCHEMA)
    assert database.create_topic("once", schema={"qty": "long"}, exist_ok=True) == made
    assert database.create_topic("once", exist_ok=True) == made
    with pytest.raises(TopicExistsError, match=r"'qty' has the type long.* double"):
        database.create_topic("once", schema={"qty": "double"}, exist_ok=True)
    with pytest.raises(TopicExistsError, match="'venue' is missing"):
        database.create_topic("once", schema={"venue": "string"}, exist_ok=True)
    database.delete_topic("once")
    assert "once" not in [topic.name for topic in database.topics()]


def test_attributes_change_while_a_topic_is_in_use(database: timesplit.Database) -> None:
    database.create_topic("changing", schema={"price": "long", "symbol": "string"}, aggregates=["price"])
    values = [{"price": 1, "symbol": "A"}, {"price": 2.5, "note": "x"}]
    database.insert("changing", values[0])
    database.seal("changing")
    database.insert("changing", values[1])
    topic = database.alter_topic(
        "changing",
        schema={"price": "double", "symbol": "as name", "note": "string"},
        configs={"retention.ms": timedelta(hours=1), "history.retention.ms": -1},
    )
    assert topic.schema is not None
    assert topic.schema.declared() == {"price": "double", "symbol": "string as name", "note": "string"}
    assert topic.configs["retention.ms"] == "3600000"
    assert database.events("changing", columns=["price", "name", "note"]).to_pylist() == [
        {"price": 1.0, "name": "A", "note": None},
        {"price": 2.5, "name": None, "note": "x"},
    ]
    assert database.aggregate("changing", "sum(price)")["sum(price)"].to_pylist() == [3.5]
    topic = database.alter_topic("changing", schema={"twice": "double = price * 2"}, indexes=["symbol", "_key"])
    assert (topic.schema and topic.schema.indexes) == ("name", "_key")
    assert database.aggregate("changing", "sum(twice)", where="name='A'")["sum(twice)"].to_pylist() == [2.0]
    with pytest.raises(InvalidSchemaError, match="did you mean symbol"):
        database.alter_topic("changing", schema={"symbl": None})
    with pytest.raises(InvalidRequestError, match="changes nothing"):
        database.alter_topic("changing")


def test_values_of_every_kind_come_back_as_bytes(database: timesplit.Database) -> None:
    database.create_topic("raw")
    headers = [("h", "text"), ("h", b"\xff"), ("n", None)]
    database.insert("raw", [timesplit.Record(b"\x00\xff", timestamp=5), timesplit.Record(None, b"k", 6)])
    database.insert("raw", [timesplit.Record([1, "a"], timestamp=7, headers=headers)])
    rows = database.events("raw").to_pylist()
    assert [(row["_key"], row["_value"]) for row in rows] == [(None, b"\x00\xff"), (b"k", None), (None, b'[1,"a"]')]
    assert [(one["key"], one["value"]) for one in rows[2]["_headers"]] == [("h", b"text"), ("h", b"\xff"), ("n", None)]


def test_keyless_records_are_distributed_round_robin_across_calls(database: timesplit.Database) -> None:
    database.create_topic("turns", partitions=3)
    positions = [database.insert("turns", [timesplit.Record(i)])[0].partition for i in range(6)]
    assert sorted(positions) == [0, 0, 1, 1, 2, 2]


def test_invalid_arguments_are_rejected_and_nothing_is_stored(database: timesplit.Database) -> None:
    database.create_topic("t", schema=SCHEMA)
    for bad in (timesplit.Record(object()), timesplit.Record(1, timestamp=-5), 7):
        with pytest.raises(InvalidArgumentError, match=r"^records\[1\]: "):
            database.insert("t", [timesplit.Record(1), bad])
    with pytest.raises(UnknownPartitionError, match="'t' has no partition 9"):
        database.insert("t", [timesplit.Record(1), timesplit.Record(1, partition=9)])
    with pytest.raises(InvalidArgumentError, match="every"):
        database.aggregate("t", every="soon")
    with pytest.raises(InvalidArgumentError, match="start: 'soon' is not a valid time"):
        database.events("t", start="soon")
    with pytest.raises(InvalidArgumentError, match="order"):
        database.events("t", order="price")
    with pytest.raises(InvalidQueryError, match=r"Unknown attribute 'nope'.* price"):
        database.aggregate("t", "sum(nope)")
    assert database.events("t").num_rows == 0


def test_a_frame_declares_a_topic_and_its_types_come_back(database):
    at = pd.to_datetime([T0 * 1_000 + 7] * 11, unit="us", utc=True).as_unit("us")
    frame = pd.DataFrame({"at": at, "n": 2, "device": [{"id": "a"}] * 11})
    database.create_topic("framed", schema=frame[["at"]])
    database.alter_topic("framed", schema=pa.Schema.from_pandas(frame))
    database.create_topic("framed", schema=frame, exist_ok=True)
    positions = database.insert("framed", frame, time="at")
    assert (len(positions), repr(positions).count("offset"), repr(positions[:3]).count("offset")) == (11, 2, 3)
    assert database.events("framed")["at"][0].as_py() == T0 * 1_000 + 7
    for table in (database.events("framed", native_types=True), database.latest("framed", "n", native_types=True)):
        assert (table["at"][0].as_py(), table["device.id"][0].as_py()) == (at[0], "a")
    statement = f"SELECT sum(n) AS n, sum(n * {1 << 61}) AS huge FROM framed"
    assert database.sql(statement)["n"].type == pa.decimal128(38, 0)
    found = database.sql(statement, native_types=True)
    assert (found["n"].type, found.to_pylist()) == (pa.int64(), [{"n": 22, "huge": 22 << 61}])


def test_a_proposal_is_applied_only_on_request(database):
    database.create_topic("proposed")
    database.insert("proposed", [{"page": "/", "price": 1.5}])
    proposed = {one.name: one.declaration for one in database.propose("proposed").attributes}
    assert proposed == {"page": "string", "price": "double"}
    assert len(database.propose("proposed", apply=True).attributes) == 2
    assert database.propose("proposed", apply=True).attributes == []
    assert database.events("proposed", columns="page,price").to_pylist() == [{"page": "/", "price": 1.5}]
    with pytest.raises(UnknownTopicError):
        database.propose("absent")


def test_numbers_that_a_proposal_or_a_frame_adds_as_strings_are_not_ordered_as_text(database):
    numbers = [2**64 - 1, 9, 10]
    frame = pa.table({"framed": pa.array(numbers, pa.uint64())})
    database.create_topic("large")
    database.alter_topic("large", schema=frame)
    rows = [{"framed": n, "id": n, "part": {"size": n}, "zip": f"0{n % 1000}", "page": "/"} for n in numbers]
    database.insert("large", rows)
    assert database.propose("large", apply=True).text_numbers == ("id", "part.size")
    for column in ("framed", "id", '"part.size"'):
        with pytest.raises(InvalidQueryError, match="TRY_CAST"):
            database.sql(f"SELECT max({column}) FROM large")
    assert database.sql("SELECT max(zip) AS top FROM large").to_pylist() == [{"top": "09"}]


def test_sql_joins_local_tables(database):
    database.create_topic("joined", schema=SCHEMA)
    database.insert("joined", trades(4))
    since = datetime(2026, 1, 5, 9, 30, 0, 7, UTC)
    name = 'O\'Neil "?" \\ $1 é'
    firms = pd.DataFrame({"symbol": ["A", "C"], "name": [name, None], "since": since, "fee": [np.nan, 0.1]})
    select = "SELECT name, since, fee, sum(qty) AS qty FROM joined JOIN firms USING (symbol) WHERE qty < ? GROUP BY ALL"
    for statement in (select, f"-- a note\nwith recursive sums AS ({select}) FROM sums;"):
        found = database.sql(statement, [9], tables={"firms": firms})
        assert found.to_pylist() == [{"name": name, "since": since, "fee": None, "qty": 2}]
    assert database.sql("FROM firms", tables={"firms": firms[:0]}).num_rows == 0
    with pytest.raises(InvalidArgumentError, match="1,000,000 bytes"):
        database.sql("FROM big", tables={"big": pa.table({"text": ["x" * 1_000_000]})})


def test_invalid_and_unknown_topics_raise_specific_errors(database: timesplit.Database) -> None:
    with pytest.raises(InvalidSchemaError, match=r"'a' has the type <class 'float'>.* 'long', 'double'"):
        database.create_topic("typed", schema={"a": float})
    with pytest.raises(InvalidSchemaError, match="unknown type 'text'"):
        database.create_topic("wrong", schema={"x": "text"})
    with pytest.raises(InvalidConfigError):
        database.create_topic("wrong", configs={"nope": "1"})
    with pytest.raises(InvalidTopicError):
        database.create_topic("a/b")
    for method in (database.events, database.aggregate, database.splits, database.watermark, database.delete_topic):
        with pytest.raises(UnknownTopicError):
            method("other")
    with pytest.raises(UnknownTopicError):
        database.insert("other", [timesplit.Record(1, partition=0)])
    database.create_topic("viewed", schema=SCHEMA)
    with pytest.raises(InvalidRequestError, match="is a view"):
        database.events("viewed.__time")
    with pytest.raises(InvalidArgumentError, match=r"by its name.* not as Topic"):
        database.events(database.topics()[0])
    with pytest.raises(InvalidArgumentError, match="partitions must be an integer, not '2'"):
        database.create_topic("wrong", partitions="2")


def test_insert_error_distinguishes_rejected_from_stored_records(database: timesplit.Database) -> None:
    database.create_topic("sizes", partitions=2, configs={"max.message.bytes": "2000"})
    records = [timesplit.Record("x" * 100, partition=0), timesplit.Record("x" * 5000, partition=1)]
    with pytest.raises(InsertError, match=r"1 records were rejected and 1 were stored.* records\[1\]: ") as raised:
        database.insert("sizes", records)
    assert raised.value.outcomes[0] == Stored(0, 0)
    assert len(list_failures(raised.value.outcomes)) == 1
    # Records that each fit are split into batches that fit.
    assert len(database.insert("sizes", [timesplit.Record("y" * 700, partition=1) for _ in range(50)])) == 50
    assert database.events("sizes", columns=["_offset"]).num_rows == 51


def test_an_invalid_record_late_in_an_iterator_reports_how_many_were_stored(
    database: timesplit.Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("timesplit.databases.parts.READ_AHEAD_MAX", 1_000)
    monkeypatch.setattr("timesplit.databases.parts.ROWS_MAX", 100)
    database.create_topic("long")

    def rows(count: int, last: object) -> Iterator[object]:
        yield from repeat({"x": 1}, count)
        yield last

    with pytest.raises(InvalidArgumentError, match=r"^records\[999\]: .*not an int\.$"):
        database.insert("long", rows(999, 5))
    with pytest.raises(InvalidArgumentError, match=r"^records\[1001\]: .*not an int.* first 1000 records were stored"):
        database.insert("long", rows(1_001, 5))
    with pytest.raises(
        InsertError, match=r"1 records were rejected and 1000 were .* records\[1000\]: .*no partition 9"
    ):
        database.insert("long", rows(1_000, timesplit.Record(1, partition=9)))
    assert database.aggregate("long").to_pylist()[0]["count"] == 2_000


def test_a_flush_stores_buffered_records_in_timestamp_order(database: timesplit.Database) -> None:
    database.create_topic("buffered", partitions=1, schema=SCHEMA, configs={"buffer.ms": 60_000})
    for record in trades(4):
        assert database.insert("buffered", record, ack="buffer") == [Buffered(0, -1, 60_000)]
    assert len(database.events("buffered")) == 0
    assert database.flush("buffered").unsure_nodes == []
    found = database.events("buffered", columns="qty,_offset")
    assert found.to_pydict() == {"qty": [2, 1, 0, 3], "_offset": [0, 1, 2, 3]}


def test_a_buffered_insert_reports_the_rejected_records(database: timesplit.Database) -> None:
    database.create_topic("partly", partitions=2)
    records = [timesplit.Record(1, partition=0), timesplit.Record(2, partition=1, timestamp=9 * 10**12)]
    with pytest.raises(InsertError) as rejected:
        database.insert("partly", records, ack="buffer")
    assert rejected.value.outcomes[0] == Buffered(0, -1, 200)
    assert isinstance(rejected.value.outcomes[1], InvalidTimestampError)
    with pytest.raises(InvalidArgumentError, match="ack must be one of quorum, buffer, not 'none'"):
        database.insert("partly", records, ack="none")
    with pytest.raises(UnknownTopicError):
        database.flush("nowhere")


@pytest.mark.filterwarnings("error::timesplit.errors.DataWarning")
def test_an_event_time_of_small_numbers_is_reported_and_never_raises(database, caplog):
    def warns(topic, time):
        caplog.clear()
        assert len(database.insert(topic, frame, time=time)) == len(frame)
        return "time='at'" in caplog.text

    frame = pd.DataFrame({"at": pd.to_datetime([T0, None], unit="ms", utc=True), "n": 5, "ms": T0})
    database.create_topic("untimed", schema=frame)
    database.create_topic("self-timed", schema=frame, configs={"event.time.path": "ms"})
    assert not warns("self-timed", "n")
    assert not warns("untimed", "ms")
    assert warns("untimed", "n")


def test_a_frame_has_the_event_time_of_its_only_timestamp_column(database):
    frame = pd.DataFrame({"at": pd.to_datetime([T0, T0 + 1], unit="ms"), "n": 1})
    two = frame.assign(end=frame["at"] + timedelta(hours=1))
    database.create_topic("chosen", schema=frame)
    database.insert("chosen", frame)
    with pytest.raises(InvalidArgumentError, match="time='at' or time='end'"):
        database.insert("chosen", two)
    assert database.events("chosen")["_ts"].to_pylist() == [T0, T0 + 1]

    database.create_topic("unchosen", schema=frame, configs={"event.time.path": "end"})
    database.insert("unchosen", two)
    assert database.events("unchosen")["_ts"].to_pylist() == [T0 + 3_600_000, T0 + 3_600_001]


def test_the_infinities_of_a_table_are_counted(database):
    database.create_topic("infinite", schema={"x": "double"})
    columns = {"x": [np.inf, -np.inf], "gap": [np.nan, None], "nested": [{"a": [1.0, np.inf]}, None]}
    pairs = pa.array([[("a", 1.0)], None], pa.map_(pa.string(), pa.float64()))
    with pytest.warns(DataWarning) as caught:
        database.insert("infinite", pa.table({**columns, "pairs": pairs}))
    assert [str(one.message).split()[1:4:2] for one in caught] == [["'x'", "2"], ["'nested'", "1"]]
    assert {one.filename for one in caught} == {__file__}
    assert database.events("infinite")["x"].to_pylist() == [None, None]


def test_errors_and_warnings_suggest_python_calls(database):
    for time in (None, "at"):
        with pytest.raises(UnknownTopicError, match=r"create_topic\('hinted', schema="):
            database.insert("hinted", pa.table({"at": [T0]}), time=time)
    database.create_topic("hinted")
    database.insert("hinted", {"hour": 1.5})
    with pytest.raises(InvalidQueryError, match=r"no schema\. .*propose\('hinted', apply=True"):
        database.aggregate("hinted", "sum(hour)")
    database.alter_topic("hinted", schema={"hour": "long"})
    with pytest.raises(InvalidQueryError, match=r"hour\?.*propose"):
        database.events("hinted", columns="hours")
    with pytest.raises(InvalidQueryError, match="tables="):
        database.sql("SELECT * FROM my_frame")
    call = r"alter_topic\('hinted', schema=\{'hour': 'double'\}\)"
    with pytest.raises(InvalidQueryError, match=call):
        database.events("hinted")
    with pytest.warns(DataWarning, match=call):
        database.events("hinted", strict=False)


def test_aggregates_of_timestamps_have_native_types_on_request(database):
    at = datetime(2023, 1, 2, microsecond=3, tzinfo=UTC)
    database.create_topic("native-aggregates", schema={"at": "timestamp(us)", "n": "long"})
    database.insert("native-aggregates", {"at": at, "n": 2})
    found = database.aggregate("native-aggregates", "max(at),count(at),sum(n)", by="at", native_types=True)
    assert [found[name][0].as_py() for name in ("at", "max(at)", "count(at)")] == [at, at, 1]
    assert found["sum(n)"].type == database.aggregate("native-aggregates", "max(at)")["max(at)"].type == pa.int64()


def test_a_topic_has_both_limits_and_a_reset_cannot_shorten_its_history(
    database: timesplit.Database,
) -> None:
    configs = {"retention.bytes": 0, "history.retention.bytes": -1}
    retention = database.create_topic("held", schema=SCHEMA, configs=configs).retention
    assert (retention.records.size_bytes, retention.history.size_bytes) == (0, -1)
    with pytest.raises(InvalidConfigError, match=r"history\.retention\.bytes=-1"):
        database.alter_topic("held", configs={"history.retention.bytes": None})
    assert [one.retention for one in database.topics() if one.name == "held"] == [retention]


def test_a_closed_database_raises_closed_error(database: timesplit.Database) -> None:
    """This test must come last, because it closes the shared database."""
    database.close()
    database.close()
    with pytest.raises(ClosedError):
        database.topics()
