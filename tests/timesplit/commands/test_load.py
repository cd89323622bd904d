"""`timesplit load` against a running node: schema inference, validation, and resuming an interrupted load."""

import csv
import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pandas as pd
import pytest
from confluent_kafka import Producer

from gateway.files.reader import read_file
from gateway.files.schema_proposal import propose_schema
from store.model.events import Record
from store.records.batches import decode_records
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled
from timesplit import connect
from timesplit.cli import main
from timesplit.clients.kafka import KafkaCluster
from timesplit.clients.listener_selection import Servers
from timesplit.clients.node_client import NodeClient, make_path
from timesplit.clients.producer import PartitionProducer
from timesplit.commands.produce import LineProducer
from timesplit.loader import lateness, validation
from timesplit.loader.journal import make_attempt

pytestmark = pytest.mark.clients

CSV = "time;symbol;price\r\n05.01.2026 09:30;ACME;101,5\r\n05.01.2026 09:31;Köln;99,25\r\n"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    served = NodeProcess(tmp_path_factory.mktemp("load") / "data").start()
    try:
        yield served
    finally:
        served.stop()


@dataclass
class CommandResult:
    code: int
    out: str
    err: str


Run = Callable[..., CommandResult]


@pytest.fixture
def timesplit(node: NodeProcess, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    """Return a function that runs `timesplit` in this process."""

    def run(*arguments: object) -> CommandResult:
        monkeypatch.setattr(sys, "argv", ["timesplit", *map(str, arguments), "--http", node.http])
        with pytest.raises(SystemExit) as ended:
            main()
        captured = capfd.readouterr()
        return CommandResult(int(ended.value.code or 0), captured.out, captured.err)

    return run


def events(node: NodeProcess, topic: str, *columns: str, options: str = "") -> list[dict]:
    path = f"/api/v1/topics/{topic}/events?columns={','.join(columns)}{options}"
    found = node.get(path, accept="application/x-ndjson")
    return [json.loads(line) for line in found.splitlines()]


def test_the_inferred_schema_is_shown_before_a_topic_is_created(
    node: NodeProcess, timesplit: Run, tmp_path: Path
) -> None:
    path = tmp_path / "trades.csv"
    path.write_bytes(CSV.encode("cp1252"))
    rejected = timesplit("load", "trades", path)
    assert (rejected.code, "--encoding cp1252" in rejected.err) == (1, True), rejected.err
    shown = timesplit("load", "trades", path, "--encoding", "cp1252")
    assert shown.code == 1
    assert """topics create trades --schema '{"symbol":"string","price":"double"}'""" in shown.err
    made = timesplit("load", "trades", path, "--encoding", "cp1252", "--key", "symbol", "--create", "--json")
    assert json.loads(made.out) == {"topic": "trades", "records": 2, "stored_before": 0}
    assert events(node, "trades", "_ts", "_key", "symbol", "price") == [
        {"_ts": 1_767_605_400_000, "_key": "ACME", "symbol": "ACME", "price": 101.5},
        {"_ts": 1_767_605_460_000, "_key": "Köln", "symbol": "Köln", "price": 99.25},
    ]


def test_a_file_without_a_time_column_or_rows_gets_a_hint(timesplit: Run, tmp_path: Path) -> None:
    path = tmp_path / "plain.csv"
    path.write_text("a,b\nx,1\n")
    assert "--time COLUMN or --time now" in timesplit("load", "plain", path).err
    assert timesplit("load", "plain", path, "--time", "now", "--create").out == "Loaded 1 records into plain.\n"
    path.write_text("a,b\n")
    assert "plain.csv: The file has column names but no rows" in timesplit("load", "plain", path).err
    path = path.with_suffix(".json")
    path.write_text('{\n"status": "ok",\n"data": [{"time": 1767605400000}, {"time": 1767605400001}]\n}')
    assert "'data', extract them (jq .data)" in timesplit("load", "plain", path).err


def test_a_suggested_option_works_as_printed(node: NodeProcess, timesplit: Run, tmp_path: Path) -> None:
    path = tmp_path / "shifts.csv"
    path.write_text("my day,start,n\n2026-01-05,09:30,1\n")
    assert """ --time '"my day",start' or --time 'my day'\n""" in timesplit("load", "shifts", path).err
    loaded = timesplit("load", "shifts", path, "--time", '"my day",start', "--create")
    assert (loaded.code, "time: my day and start" in loaded.err) == (0, True), loaded.err
    assert events(node, "shifts", "_ts", "n") == [{"_ts": 1_767_605_400_000, "n": 1}]


def test_a_stated_offset_loads_as_suggested(node: NodeProcess, timesplit: Run, tmp_path: Path) -> None:
    path = tmp_path / "logger.csv"
    path.write_text('"Date Time, GMT-05:00",n\n2026-01-05 04:30,1\n')
    assert "--tz -05:00 or --tz UTC" in timesplit("load", "logger", path, "--create").err
    assert timesplit("load", "logger", path, "--create", "--tz", "-05:00").code == 0
    assert events(node, "logger", "_ts") == [{"_ts": 1_767_605_400_000}]


def test_times_in_parts_or_in_a_pattern_load_as_suggested(node: NodeProcess, timesplit: Run, tmp_path: Path) -> None:
    path = tmp_path / "air.csv"
    path.write_text("year,month,day,hour,n\n2026,1,5,9,1\n")
    assert "Use --time year,month,day,hour or" in timesplit("load", "air", path).err
    assert timesplit("load", "air", path, "--time", "year,month,day,hour", "--create").code == 0
    assert events(node, "air", "_ts", "hour") == [{"_ts": 1_767_603_600_000, "hour": 9}]
    path.write_text("date,n\n2026-01,1\n")
    node.post_json("/api/v1/topics", {"name": "months", "schema": {"date": "timestamp"}})
    assert "--time-format %Y-%m" in timesplit("load", "months", path, "--time", "date").err
    assert timesplit("load", "months", path, "--time-format", "%Y-%m").code == 0
    assert events(node, "months", "_ts", "date") == [{"_ts": 1_767_225_600_000, "date": 1_767_225_600_000}]


def test_daily_files_with_a_leading_year_need_an_option(timesplit: Run, tmp_path: Path) -> None:
    paths = [tmp_path / f"{day}.csv" for day in (10, 11)]
    for path in paths:
        path.write_text(f"date,n\n17/06/{path.stem} 10:00,1\n")
    assert "--dates year-first" in timesplit("load", "logger", *paths, "--create").err
    assert timesplit("load", "logger", *paths, "--create", "--dates", "year-first").code == 0


def test_time_options_are_part_of_the_identity_of_a_load_only_if_given(timesplit, tmp_path, monkeypatch) -> None:
    from timesplit.loader import journal

    make_attempt, identities = journal.make_attempt, []

    def record(topic_id, paths, options):
        identities.append(dict(json.loads(options)[0]))
        return make_attempt(topic_id, paths, options)

    monkeypatch.setattr(journal, "make_attempt", record)
    path = tmp_path / "days.csv"
    path.write_text("time,n\n17/06/09,1\n")
    timesplit("load", "identity", path, "--dates", "year-first", "--create")
    timesplit("load", "identity", path, "--time-format", "%y/%m/%d")
    assert identities[0] == {**dict.fromkeys(("decimal", "encoding", "key", "sheet", "time")), "dates": "year-first"}
    assert identities[1]["time_format"] == "%y/%m/%d"


def test_columns_beyond_the_attribute_limit_are_left_out_of_the_schema(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gateway.files.schema_proposal.ATTRIBUTE_COUNT_MAX", 3)
    schema, others = propose_schema([read_file(b"time,a,b,c,d,e\n2026-01-05,1,1,1,1,1")])
    assert ([*schema], others) == (["a", "b", "c"], ["d", "e"])


@pytest.mark.parametrize(
    "form",
    [
        "jsonl",
        pytest.param("json", marks=pytest.mark.evidence),
        "csv",
        pytest.param("arrow", marks=pytest.mark.evidence),
        "parquet",
    ],
)
def test_the_output_of_events_loads_back_unchanged(
    node: NodeProcess, timesplit: Run, tmp_path: Path, form: str
) -> None:
    schema = {"name": "string", "qty": "long"}
    odd = [
        {"key": "a", "value": {"name": ' é\u0301,"\r\n', "qty": 3.0}, "headers": {"h": "", "n": None}, "partition": 2},
        {"key": "", "value": {"name": "", "qty": 12345678901234567890}, "partition": 0},
        {"value": None, "key": "gone", "partition": 1},
        {"value": "no object", "partition": 1},
        {"key": '{"base64":"aGk="}', "value": {"base64": "aGk=", "name": "a picture"}, "partition": 0},
    ]
    records = [{**record, "timestamp": 1_700_000_000_000 + at} for at, record in enumerate(odd)]
    for name in (f"from-{form}", f"to-{form}"):
        node.post_json("/api/v1/topics", {"name": name, "partitions": 3, "schema": schema})
    node.post_json(f"/api/v1/topics/from-{form}/records", {"records": records})
    path = tmp_path / f"events.{form}"
    # One quantity exceeds its type.
    assert timesplit("events", f"from-{form}", "--output", path, "--no-strict").code == 0
    loaded = timesplit("load", f"to-{form}", path)
    assert (loaded.code, loaded.out) == (0, f"Loaded 5 records into to-{form}.\n"), loaded.err
    names = ("_ts", "_partition", "_offset", "_key", "_value", "_headers", "name", "qty")
    copied, original = (events(node, f"{side}-{form}", *names, options="&strict=false") for side in ("to", "from"))
    assert copied == original


@pytest.mark.parametrize(
    "schema", [{"n": "long"}, pytest.param(None, marks=pytest.mark.evidence)], ids=["stream", "plain"]
)
def test_the_output_of_select_star_loads_back_unchanged(node, timesplit, tmp_path, schema):
    records = [
        Record(0, T0 + 9, b"\xff\x00", b"\x00\xfe", [("h", b"\xff"), ("none", None), ("h", b"")]),
        Record(1, T0 + 1, b"", b'{"n": 2, "text": " \xc3\xa9,\\""}\r\n'),
        Record(2, T0 + 5, b"gone", None),
        Record(3, T0 + 5, None, b""),
    ]
    source, forms = f"selected-{bool(schema)}", ["parquet", "arrow", "csv", "jsonl", "json"]
    for name in (source, *(f"{source}-{form}" for form in forms)):
        node.post_json("/api/v1/topics", {"name": name, "partitions": 2, **({"schema": schema} if schema else {})})
    with KafkaCluster(Servers([node.kafka])) as kafka:
        LineProducer(kafka, source, 2, 1 << 20).send(records, 1)
        for form in forms:
            path, target = tmp_path / f"rows.{form}", f"{source}-{form}"
            saved = timesplit("query", f'SELECT * FROM "{source}" ORDER BY _offset', "--output", path)
            assert saved.code == 0, saved.err
            loaded = timesplit("load", target, path)
            assert loaded.code == 0, loaded.err
            batches = kafka.read_batches((target, 1), 0, len(records))
            found = [row for batch in batches for row in decode_records(batch.content)]
            assert [row._replace(headers=[*row.headers]) for row in found] == [
                row._replace(headers=[*row.headers]) for row in records
            ], form

    path = tmp_path / "changed.csv"
    path.write_text("_ts,_partition,_offset,_value\nyesterday,0,0,{}\n")
    failed = timesplit("load", source, path)
    assert (failed.code, "_ts is 'yesterday'" in failed.err, "unchanged" in failed.err) == (1, True, True), failed.err


@pytest.mark.flow
def test_a_killed_load_resumes_without_duplicates(node: NodeProcess, timesplit: Run, tmp_path: Path) -> None:
    path, count = tmp_path / "many.csv", 60_000
    lines = (f"{1_700_000_000_000 + at},s{at % 100},{at}" for at in range(count))
    path.write_text("\n".join(["time,symbol,number", *lines]))
    body = {"name": "many", "partitions": 3, "schema": {"symbol": "string", "number": "long"}}
    node.post_json("/api/v1/topics", body)
    arguments = ["load", "many", str(path), "--key", "symbol", "--http", node.http]
    killed = subprocess.Popen([sys.executable, "-m", "timesplit", *arguments], stderr=subprocess.DEVNULL)

    def stored_count() -> int:
        return sum(end for _, end in node.get_json("/api/v1/topics/many")["offsets"])

    wait_until(lambda: stored_count() > 5_000 or killed.poll() is not None)
    killed.kill()
    killed.wait()
    assert stored_count() < count
    other = timesplit("load", "many", path, "--key", "symbol", "--time", "time")
    assert "had different options" in other.err
    done = timesplit("load", "many", path, "--key", "symbol", "--json")
    assert json.loads(done.out)["stored_before"] > 0, done.err
    assert stored_count() == count
    assert sorted(row["number"] for row in events(node, "many", "number")) == list(range(count))
    # This route reuses a recent measurement of consumer lag.
    wait_until(lambda: not node.get_json("/api/v1/topics/many/groups")["groups"], what="the group is deleted")


T0 = 1_767_605_400_000  # 2026-01-05T09:30:00Z
YEAR_2206 = 7_447_000_000_000


def create(node, name, partitions=1, **configs):
    configs = {key.replace("_", "."): value for key, value in configs.items()}
    node.post_json(
        "/api/v1/topics", {"name": name, "partitions": partitions, "schema": {"n": "long"}, "configs": configs}
    )


def write(path, *rows):
    path.write_text("\n".join(["time,key,n", *(",".join(map(str, row)) for row in rows)]) + "\n")
    return path


def numbers(node, topic):
    return sorted(row["n"] for row in events(node, topic, "n"))


def post_csv(node, path, body):
    request = urllib.request.Request(f"http://{node.http}/api/v1{path}", body, {"Content-Type": "text/csv"})
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


@pytest.mark.parametrize(
    ("name", "configs", "bad_row", "setting", "title"),
    [
        ("future", {}, (YEAR_2206, "k", 3), "message.timestamp.after.max.ms", "INVALID_TIMESTAMP"),
        pytest.param(
            "past",
            {"message_timestamp_before_max_ms": 10**12},
            (10**11, "k", 3),
            "before.max.ms",
            "INVALID_TIMESTAMP",
            marks=pytest.mark.evidence,
        ),
        ("keyless", {"cleanup_policy": "compact", "view_enabled": False}, (T0, "", 3), "compacted", "INVALID_RECORD"),
        (
            "large",
            {"max_message_bytes": 500},
            (T0, "k" + Random(1).randbytes(900).hex(), 3),
            "max.message.bytes",
            "MESSAGE_TOO_LARGE",
        ),
    ],
    ids=["future", "past", "keyless", "large"],
)
def test_a_record_that_the_topic_rejects_stops_every_kind_of_load_before_anything_is_stored(
    node, timesplit, tmp_path, name, configs, bad_row, setting, title
):
    create(node, name, partitions=2, **configs)
    good, bad = write(tmp_path / "a.csv", (T0, "a", 1)), write(tmp_path / "b.csv", (T0, "d", 2), ("", "", ""), bad_row)
    failed = timesplit("load", name, good, bad, "--key", "key")
    assert (failed.code, "b.csv: line 4:" in failed.err, setting in failed.err) == (1, True, True), failed.err
    _, problem = post_csv(node, f"/topics/{name}/records?key=key", bad.read_bytes())
    assert (problem["title"], problem["detail"][:7], problem["records"]) == (title, "line 4:", [None, None])
    assert post_csv(node, f"/preview?topic={name}&key=key", bad.read_bytes())[1]["violation"] == problem["detail"]
    assert post_csv(node, f"/topics/{name}/records?key=key&rows=0-1", bad.read_bytes())[0] == 200
    assert numbers(node, name) == [2]


def test_a_record_that_fits_when_compressed_is_loaded(node, timesplit, tmp_path):
    create(node, "squeezed", max_message_bytes=500)
    assert timesplit("load", "squeezed", write(tmp_path / "a.csv", (T0, "k" * 5_000, 1))).code == 0
    assert numbers(node, "squeezed") == [1]


def test_no_topic_is_created_for_a_file_that_it_would_reject(node, timesplit, tmp_path):
    failed = timesplit("load", "unborn", write(tmp_path / "a.csv", (YEAR_2206, "k", 1)), "--create")
    assert "a.csv: line 2:" in failed.err
    assert "unborn" not in [topic["name"] for topic in node.get_json("/api/v1/topics")["topics"]]


def count_late(node, topic, watermark_ms):
    wait_until(lambda: node.get_json(f"/api/v1/topics/{topic}/watermark")["watermark"] == watermark_ms)
    return sum(row["_late"] for row in events(node, topic, "_late"))


@pytest.mark.parametrize(
    "configs",
    [pytest.param({}, marks=pytest.mark.evidence), {"late_policy": "reject"}, {"event_time_path": "n"}],
    ids="".join,
)
def test_a_file_for_each_symbol_is_on_time(node, timesplit, tmp_path, monkeypatch, configs):
    create(node, name := "-".join(["symbols", *configs]), partitions=2, tick_ms=10, idle_ms=10, **configs)
    times = range(T0, T0 + 600_000, 60_000)
    paths = [
        write(tmp_path / f"{key}.csv", *((T0 if configs.get("event_time_path") else at, key, at) for at in times))
        for key in "abc"
    ]
    timesplit("load", name, write(tmp_path / "before.csv", (T0 - 60_000, "a", T0 - 60_000)), "--time", "time")
    count_late(node, name, T0 - 60_000)
    send = PartitionProducer.send

    def send_and_await_tick(producer, *batch):
        send(producer, *batch)
        producer.finish()
        wait_until(lambda: node.get_json(f"/api/v1/topics/{name}/watermark")["watermark"] > T0 - 60_000)

    monkeypatch.setattr(PartitionProducer, "send", send_and_await_tick)
    loaded = timesplit("load", name, *paths, "--key", "key", "--time", "time")
    assert (loaded.code, "watermark" in loaded.err, count_late(node, name, times[-1])) == (0, False, 0), loaded.err


def test_records_behind_the_watermark_are_counted_by_a_load_and_an_upload(node, timesplit, tmp_path):
    create(node, "behind", tick_ms=10, idle_ms=10)
    timesplit("load", "behind", write(tmp_path / "a.csv", (T0, "k", 0)))
    assert count_late(node, "behind", T0) == 0
    loaded = timesplit("load", "behind", write(tmp_path / "b.csv", *((T0 + n, "k", n) for n in (-9, 0, 9))), "--json")
    assert (json.loads(loaded.out)["late"], "--include-late" in loaded.err) == (2, True)
    assert count_late(node, "behind", T0 + 9) == 2
    _, uploaded = post_csv(node, "/topics/behind/records?time=time", (tmp_path / "b.csv").read_bytes())
    assert (uploaded["late_count"], "--include-late" in uploaded["warnings"][0]) == (3, True)


def test_a_load_whose_lease_is_rejected_gives_a_warning_and_checks_the_order(node, timesplit, tmp_path, monkeypatch):
    monkeypatch.setattr(lateness, "make_path", lambda *parts: make_path(*parts).replace("leases", "unknown"))
    create(node, "unleased", partitions=3, late_policy="reject", lateness_ms=1_000)
    rows = [(T0 + n * 60_000, f"k{n}", n) for n in range(30)]
    failed = timesplit("load", "unleased", write(tmp_path / "a.csv", *rows[1:], rows[0]), "--key", "key")
    assert ("a.csv: line 31:" in failed.err, "sort" in failed.err, numbers(node, "unleased")) == (True, True, [])
    loaded = timesplit("load", "unleased", write(tmp_path / "a.csv", *rows), "--key", "key")
    assert (loaded.code, "could not be held" in loaded.err, "NOT_FOUND" in loaded.err) == (0, True, True)
    create(node, "unleased-late", idle_ms=10)
    timesplit("load", "unleased-late", path := write(tmp_path / "b.csv", rows[0]))
    count_late(node, "unleased-late", T0)
    assert json.loads(timesplit("load", "unleased-late", path, "--json").out)["late"] == 1


def test_records_that_a_topic_rejects_as_late_are_found_before_anything_is_stored(node, timesplit, tmp_path):
    create(node, "strict", partitions=3, late_policy="reject", lateness_ms=1_000, tick_ms=10)
    rows = [(T0 + n * 60_000, f"k{n}", n) for n in range(30)]
    assert timesplit("load", "strict", write(tmp_path / "a.csv", *rows), "--key", "key").code == 0
    wait_until(lambda: (node.get_json("/api/v1/topics/strict/limits")["watermark_ms"] or 0) > T0)
    failed = timesplit("load", "strict", write(tmp_path / "b.csv", (T0 + 10**8, "k", 30), rows[0]))
    assert ("b.csv: line 3:" in failed.err, "is late" in failed.err) == (True, True), failed.err
    assert numbers(node, "strict") == list(range(30))


def test_missing_acls_stop_a_load_before_anything_is_stored(node, timesplit, tmp_path):
    create(node, "guarded")
    path = write(tmp_path / "a.csv", (T0, "k", 1))
    everything = ("--allow", "User:*", "--operation", "All", "--cluster", "--topic", "*", "--group", "*")
    assert timesplit("acls", "add", *everything).code == 0
    try:
        for operation in ("Write", "Read"):
            denied_load(timesplit, path, operation, ("--topic", "guarded"))
        for operation in ("Read", "Delete"):
            denied_load(timesplit, path, operation, ("--group", "timesplit-load-", "--prefixed"))
        assert numbers(node, "guarded") == []
        # The limits apply although the principal may not read the topic's settings.
        hidden = ("--deny", "User:*", "--operation", "DescribeConfigs", "--topic", "hidden")
        create(node, "hidden", cleanup_policy="compact", view_enabled=False)
        timesplit("acls", "add", *hidden)
        assert "a.csv: line 2: the record has no key" in timesplit("load", "hidden", path).err
        timesplit("acls", "rm", *hidden)
    finally:
        timesplit("acls", "rm", "--force", *everything)


def denied_load(timesplit, path, operation, resource):
    rule = ("--deny", "User:*", "--operation", operation, *resource)
    assert timesplit("acls", "add", *rule).code == 0
    failed = timesplit("load", "guarded", path)
    timesplit("acls", "rm", *rule)
    assert (failed.code, "needs Write and Read" in failed.err) == (1, True), failed.err


ROWS = [(T0 + n, f"k{n % 5}", n) for n in range(20)]


@pytest.fixture
def half_loaded(node, timesplit, tmp_path, monkeypatch, request):
    """Return a topic whose load failed after a.csv, because validation missed an invalid timestamp in b.csv."""
    name = f"half-{zlib.crc32(request.node.name.encode())}"
    create(node, name, partitions=2)
    # The first file has the same row twice.
    files = write(tmp_path / "a.csv", ROWS[0], *ROWS[:10]), write(tmp_path / "b.csv", *ROWS[10:], (YEAR_2206, "k0", 20))
    with monkeypatch.context() as patch:
        patch.setattr(validation, "find_violation", lambda *_: None)
        failed = timesplit("load", name, *files, "--key", "key")
    assert (failed.code, "Some records may be stored" in failed.err) == (1, True), failed.err
    assert 0 < len(numbers(node, name)) < 22
    return name


@pytest.mark.parametrize("correction", [pytest.param("edited", marks=pytest.mark.evidence), "renamed", "reversed"])
def test_a_second_attempt_with_corrected_files_stores_no_row_twice(node, timesplit, tmp_path, half_loaded, correction):
    rest = [*ROWS[10:], (T0 + 20, "k0", 20)]
    match correction:
        case "edited":
            files = [tmp_path / "a.csv", write(tmp_path / "b.csv", *rest)]
        case "renamed":
            files = [write(tmp_path / "fixed.csv", ROWS[0], *ROWS[:10], *rest)]
        case _:
            files = [write(tmp_path / "b.csv", *reversed(rest)), tmp_path / "a.csv"]
    before = len(numbers(node, half_loaded))
    done = timesplit("load", half_loaded, *files, "--key", "key", "--json")
    assert json.loads(done.out)["stored_before"] == before, done.err
    assert numbers(node, half_loaded) == [0, *range(21)]
    assert not any(half_loaded in str(group) for group in node.get_json("/api/v1/groups")["groups"])


FIRST_JOURNAL_FIELDS = ("producer", "epoch", "count", "options")


@pytest.mark.parametrize(
    "fields",
    sampled([FIRST_JOURNAL_FIELDS, (*FIRST_JOURNAL_FIELDS, "start", "sources", "is_by_content")], quick_count=1),
)
def test_a_load_that_an_earlier_release_began_stores_no_row_twice(node, timesplit, tmp_path, half_loaded, fields):
    files = [tmp_path / "a.csv", tmp_path / "b.csv"]
    group = make_attempt(node.get_json(f"/api/v1/topics/{half_loaded}")["topic_id"], files, "").group
    with KafkaCluster(Servers([node.kafka])) as kafka:
        commits = []
        for commit in kafka.fetch_commits(group):
            metadata = json.loads(commit.metadata)
            commits.append(commit._replace(metadata=json.dumps({name: metadata[name] for name in fields})))
        assert len(commits) == 2
        assert not kafka.commit(group, commits)
    write(files[1], *ROWS[10:], (T0 + 20, "k0", 20))

    done = timesplit("load", half_loaded, *files, "--key", "key")

    assert (done.code, numbers(node, half_loaded)) == (0, [0, *range(21)]), done.err


def test_corrected_files_wait_for_the_coordinator_of_their_unfinished_load(
    node, timesplit, tmp_path, half_loaded, monkeypatch
):
    before = numbers(node, half_loaded)
    arguments = "load", half_loaded, write(tmp_path / "fixed.csv", ROWS[0], *ROWS), "--key", "key"
    partial_lists, ask = [{"groups": [], "is_partial": True}] * 100, NodeClient.request

    def ask_during_outage(self, method, path, **how):
        return partial_lists.pop() if path == "/groups" and partial_lists else ask(self, method, path, **how)

    monkeypatch.setattr(NodeClient, "request", ask_during_outage)
    with monkeypatch.context() as patch:
        patch.setattr("timesplit.clients.retry.RETRY_TIMEOUT_S", 0)
        failed = timesplit(*arguments)
    assert (failed.code, "coordinator" in failed.err, numbers(node, half_loaded)) == (1, True, before), failed.err
    del partial_lists[1:]
    assert timesplit(*arguments).code == 0
    assert numbers(node, half_loaded) == [0, *range(20)]


def test_a_second_attempt_that_changes_a_stored_row_stores_nothing(node, timesplit, tmp_path, half_loaded):
    before = numbers(node, half_loaded)
    files = (
        write(tmp_path / "a.csv", *((ms, key, n + 100) for ms, key, n in ROWS[:10])),
        write(tmp_path / "b.csv", *ROWS[10:]),
    )
    failed = timesplit("load", half_loaded, *files, "--key", "key")
    assert (failed.code, "changed or missing" in failed.err, "--restart" in failed.err) == (1, True, True), failed.err
    assert numbers(node, half_loaded) == before
    assert timesplit("load", half_loaded, write(tmp_path / "unrelated.csv", (T0, "z", 99))).code == 0
    assert timesplit("load", half_loaded, *files, "--key", "key", "--restart").code == 0
    assert len(numbers(node, half_loaded)) == len(before) + 21
    assert timesplit("load", half_loaded, files[1], "--key", "key").out == f"Loaded 10 records into {half_loaded}.\n"


def test_local_applies_to_files_and_to_times_in_conditions(node, timesplit, tmp_path, monkeypatch):
    path = tmp_path / "gate.csv"
    path.write_text("time,due,label\n2026-01-05 10:30,2026-01-05 11:30,2026-01-05\n")
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        try:
            timesplit("load", "gate", path, "--time", "time", "--text", "label", "--create", "--local")
            conditions = (
                "_ts='2026-01-05 10:30' and (due = 2026-01-05T11:30) and label='2026-01-05' and label in ('2026-01-05')"
                " and due IN ('2026-01-06', '2026-01-05 11:30') and _ts not in (2026-01-05T09:30,5)"
                " and due between '2026-01-05 11:29' AND 2026-01-05T11:31 and not _ts between 5 and 2026-01-05T10:29"
            )
            where = ("--local", "--json", "--where", conditions)
            found = [
                timesplit(*command, *where).out for command in (("events", "gate"), ("latest", "gate", "--by", "label"))
            ]
            counted = timesplit("aggregate", "gate", *where).out
        finally:
            patch.undo()
            time.tzset()
    assert [(row["_ts"], row["due"]) for row in map(json.loads, found)] == [(T0, T0 + 3_600_000)] * 2
    assert json.loads(counted)["rows"][0]["count"] == 1


def test_a_unit_applies_to_a_time_column_that_is_not_named(node, timesplit, tmp_path):
    timesplit("load", "unit", write(tmp_path / "a.csv", (202601050930, "k", 1)), "--unit", "ms", "--create")
    assert events(node, "unit", "_ts") == [{"_ts": 202601050930}]


def test_columns_are_reported_by_the_names_that_queries_use(timesplit, tmp_path):
    path = tmp_path / "book.csv"
    path.write_text(f"time,u,U\n{T0},160,157\n")
    assert "  U_2: long (from U)\n" in timesplit("load", "book", path, "--create").err
    assert "U is stored as the column U_2" in timesplit("load", "book", path).err


def test_formulas_in_csv_are_escaped_only_on_request(node, timesplit, tmp_path):
    node.post_json("/api/v1/topics", {"name": "notes", "schema": {"=note": "string", "n": "long"}})
    notes = {note: f"'{note}" for note in ("=1+2", "@SUM(1,2)", "+1", "-1", " =1", "\tx")}
    notes |= {"a=b": "a=b", "a;=1": "a;'=1"}
    records = [{"value": {"=note": note, "n": -1}, "key": "=k", "timestamp": T0 + at} for at, note in enumerate(notes)]
    node.post_json("/api/v1/topics/notes/records", {"records": records})
    path = tmp_path / "notes.csv"
    exact = [["=note", "n", "_key"], *([note, "-1", "=k"] for note in notes)]
    escaped = [["'=note", "n", "_key"], *([note, "-1", "'=k"] for note in notes.values())]
    statement = 'SELECT "=note", n::DECIMAL(9, 0) AS n, _key FROM notes ORDER BY _ts'
    for command in (("events", "notes", "--columns", '"=note",n,_key'), ("query", statement)):
        for option, expected in (((), exact), (("--escape-formulas",), escaped)):
            assert timesplit(*command, "--output", path, *option).code == 0
            assert list(csv.reader(path.read_text().splitlines())) == expected
    assert timesplit("events", "notes", "--escape-formulas").code == 2
    with pytest.raises(urllib.error.HTTPError, match="400"):
        node.get("/api/v1/topics/notes/events?format=json&formulas=escape")


def test_insert_takes_the_event_time_from_a_datetime_index(node):
    create(node, "frame")
    with connect(f"http://{node.http}") as database:
        database.insert("frame", pd.DataFrame({"n": [1, 2]}, index=pd.to_datetime([T0, T0 + 1], unit="ms")))
    assert events(node, "frame", "_ts", "n") == [{"_ts": T0, "n": 1}, {"_ts": T0 + 1, "n": 2}]


def test_a_nested_file_gets_nested_attributes_times_and_keys(node: NodeProcess, timesplit: Run, tmp_path: Path) -> None:
    rows = [{"device": {"id": f"d{n}"}, "readings": {"temp_c": n + 0.5, "ts": 1_767_605_400 + n}} for n in range(2)]
    (path := tmp_path / "nested.ndjson").write_text("\n".join(map(json.dumps, rows)))
    assert "--time readings.ts" in timesplit("load", "nested", path, "--create").err
    assert timesplit("load", "nested", path, "--create", "--time", "readings.ts", "--key", "device.id").code == 0
    found = events(node, "nested", "_ts", "_key", "device.id", "readings.temp_c")
    assert [(one["_ts"], one["_key"], one["device.id"], one["readings.temp_c"]) for one in found] == [
        (1_767_605_400_000, "d0", "d0", 0.5),
        (1_767_605_401_000, "d1", "d1", 1.5),
    ]


def test_nested_numbers_of_several_types_are_converted_or_reported(
    node: NodeProcess, timesplit: Run, tmp_path: Path
) -> None:
    rows = [{"ts": T0, "r": {"a": 1.5, "b": 1, "c": 1}}, {"ts": T0 + 1, "r": {"a": "2.5", "b": "many", "c": "many"}}]
    (path := tmp_path / "quoted.ndjson").write_text("\n".join(map(json.dumps, rows)))
    err = timesplit("load", "quoted-nested", path, "--create", "--mixed", "r.b", "--mixed", "r.typo").err
    assert "r.a: double" in err
    assert "add --mixed r.c" in err
    assert "--mixed r.typo has no effect" in err
    assert "--mixed r.b" not in err
    assert events(node, "quoted-nested", "r.a", "r.b") == [{"r.a": 1.5, "r.b": 1}, {"r.a": 2.5, "r.b": None}]


def test_bad_rows_are_saved_and_can_be_corrected_and_loaded(node, timesplit, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = ["time;city;qty", "UTC;;pcs", "13.01.2026;Bonn;1", "14.01.2026;Köln;tw0", "15.01.2026;Ulm;4", "Total;;7,5"]
    Path("sales.csv").write_text("\r\n".join(rows), "cp1252")
    load = ("load", "sales", "--encoding", "cp1252", "--create")
    rejected = timesplit(*load, "sales.csv")
    assert (rejected.code, "line 2" in rejected.err) == (1, True), rejected.err
    *_, option, name = rejected.err.split()
    Path(name).write_text("notes")
    assert "already exists" in timesplit(*load, "sales.csv", option, name).err
    assert Path(name).read_text() == "notes"
    Path(name).unlink()
    loaded = timesplit(*load, "sales.csv", option, name)
    assert loaded.out == f"Loaded 2 records into sales.\nSkipped 3 bad rows, and saved them in {name}.\n"
    assert all(fact in loaded.err for fact in ("qty: long", "line 4: column qty: 'tw0'", "add --dates day-first"))
    header, units, typo, total = Path(name).read_text().splitlines()
    assert [units, typo, total] == rows[1::2]
    Path(name).write_text(f"{header}\n{typo.replace('tw0', '2')}\n")
    again = timesplit(*load, name, "--dates", "day-first", option, "more.csv", "--json")
    assert json.loads(again.out).items() >= {"records": 1, "skipped": 0}.items()
    assert not Path("more.csv").exists()
    assert [[*row.values()] for row in events(node, "sales", "city", "qty")] == [["Bonn", 1], ["Köln", 2], ["Ulm", 4]]


def test_bad_rows_with_other_headers_get_other_files_and_a_repeated_load_keeps_them(timesplit, tmp_path):
    contents = {"a.csv": "time,n\n2026-01-05,1\nSum,1\n", "b.csv": "time,n\n2026-01-06,2\nSum,2\n"}
    contents["c.json"] = '{"time": "2026-01-07", "n": 3}\n{"n": 3}\n'
    for name, content in contents.items():
        (tmp_path / name).write_text(content)
    paths = [tmp_path / name for name in contents]
    for _ in range(2):
        loaded = timesplit("load", "sums", *paths, "--create", "--json", "--skip-bad-rows", tmp_path / "bad.csv")
        saved = {Path(one).name: Path(one).read_text("utf-8-sig") for one in json.loads(loaded.out)["skipped_files"]}
        assert saved == {"bad.csv": "time,n\nSum,1\nSum,2\n", "bad-2.jsonl": '{"n": 3}\n'}


@pytest.mark.parametrize(
    ("name", "options", "settings"),
    [("murmur", [], {"partitioner": "murmur2_random"}), ("crc", ["--partitioner", "crc32"], {})],
)
def test_keys_reach_the_same_partitions_as_from_librdkafka(node, timesplit, tmp_path, name, options, settings):
    keys = [f"Köln-{number}" for number in range(50)]
    assert timesplit("topics", "create", name, "--partitions", 5, "--schema", '{"k": "string"}').code == 0
    producer = Producer({"bootstrap.servers": node.kafka, **settings})
    for key in keys:
        producer.produce(name, json.dumps({"k": key}), key=key)
    assert producer.flush(60) == 0
    path = tmp_path / "keys.csv"
    path.write_text("\n".join(["k", *keys]))

    assert timesplit("load", name, path, "--key", "k", "--time", "now", *options).code == 0

    places = [(event["_key"], event["_partition"]) for event in events(node, name, "_key", "_partition")]
    assert (len(places), len(set(places))) == (100, 50)
    assert {partition for _, partition in places} == set(range(5))
