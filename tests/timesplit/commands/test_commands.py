"""The CLI commands against a running node: tables, --json, output files and exit codes."""

import io
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from confluent_kafka import Consumer, TopicPartition

from sharding.topics.partitioner import partition_for_key
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.timesplit.commands.test_erase_warnings import FINISHED_ERASURE
from timesplit.cli import COMMANDS, main
from timesplit.clients.node_client import NodeClient
from timesplit.commands.cluster import _describe_format
from timesplit.config.settings import Settings

ROOT = Path(__file__).parents[3]
T0 = 1_700_000_000_000

pytestmark = pytest.mark.clients


@dataclass
class CommandResult:
    code: int
    out: str
    err: str

    def json(self) -> dict:
        assert self.code == 0, self.err
        return json.loads(self.out)


Run = Callable[..., CommandResult]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path_factory.mktemp("commands") / "data").start()
    try:
        body = {"name": "trades", "partitions": 2, "schema": {"symbol": "string", "qty": "long"}, "aggregates": ["qty"]}
        node.post_json("/api/v1/topics", body)
        rows = [
            {"key": "AB"[i % 2], "timestamp": T0 + i * 1000, "value": {"symbol": "AB"[i % 2], "qty": i}}
            for i in range(200)
        ]
        node.post_json("/api/v1/topics/trades/records", {"records": rows})
        yield node
    finally:
        node.stop()


@pytest.fixture
def alone(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    """Return a function that runs `timesplit` in this process, without a default node."""
    monkeypatch.setenv("COLUMNS", "160")

    def run(*arguments: str) -> CommandResult:
        monkeypatch.setattr(sys, "argv", ["timesplit", *arguments])
        with pytest.raises(SystemExit) as ended:
            main()
        captured = capfd.readouterr()
        return CommandResult(int(ended.value.code or 0), captured.out, captured.err)

    return run


@pytest.fixture
def run(alone: Run, served: NodeProcess, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setenv("TIMESPLIT_HTTP", served.http)
    return alone


def test_topics_are_listed_created_described_and_deleted(run: Run) -> None:
    listed = run("topics")
    assert (listed.code, "trades" in listed.out, "200" in listed.out) == (0, True, True)
    assert run("topics", "list").out == listed.out
    assert listed.err == ""
    with pytest.MonkeyPatch.context() as terminal:
        terminal.setattr(sys.stdout, "isatty", lambda: True)
        assert "transaction markers" in run("topics").err
    assert [topic["name"] for topic in run("topics", "--json").json()["topics"]] == ["trades"]
    made = run("topics", "create", "new", "--partitions", "3", "--schema", '{"x": "double"}', "--aggregates", "x",
               "--config", "lateness.ms=5000", "--json").json()  # fmt: skip
    assert (made["partitions"], made["schema"], made["aggregates"]) == (3, {"x": "double"}, ["x"])
    assert made["configs"]["lateness.ms"] == "5000"
    assert "lateness.ms" in run("topics", "describe", "new").out
    assert run("topics", "describe", "new", "--json").json()["watermark"] is None
    assert "no watermark yet" in run("watermark", "new").err
    assert run("topics", "create", "plain").out == "Created topic plain with 1 partition.\n"
    assert "not a stream" in run("watermark", "plain").err
    assert run("topics", "delete", "plain").out == "Deleted topic plain.\n"
    assert run("topics", "delete", "new", "--json").json() == {"deleted": "new"}


@pytest.mark.parametrize(
    "command",
    [("events", "trades", "--columns", "qty", "--limit", "2"), ("query", "SELECT qty FROM trades ORDER BY 1 LIMIT 2")],
)
def test_a_dash_as_output_is_standard_output(run, command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    printed = run(*command, "--output", "-", "--format", "csv")
    assert (printed.code, printed.err, [*tmp_path.iterdir()]) == (0, "", [])
    run(*command, "--output", "file.csv")
    assert printed.out.splitlines() == (tmp_path / "file.csv").read_text().splitlines()
    assert len(printed.out.splitlines()) == 3


def test_a_sql_result_is_written_as_a_table_as_json_lines_or_to_a_file(run: Run, tmp_path: Path) -> None:
    shown = run("query", "SELECT symbol, sum(qty) AS qty FROM trades GROUP BY symbol ORDER BY symbol").out
    assert [line.split() for line in shown.splitlines()] == [["symbol", "qty"], ["A", "9900"], ["B", "10000"]]
    assert run("query", "SELECT 1 AS a", "--json").out == '{"a":1}\n'
    nulls = run("query", "SELECT NULL AS a, '' AS b, 'NULL' AS c, 1 / 0 AS d")
    assert (nulls.out.splitlines()[1].split(), nulls.err) == (["NULL", '"NULL"', "NULL"], "")
    assert "more rows" in run("query", "SELECT * FROM trades").out
    assert "from the store" in run("query", "EXPLAIN SELECT sum(qty) FROM trades").out
    run("query", "SELECT qty FROM trades", "--output", str(tmp_path / "qty.csv"))
    assert (tmp_path / "qty.csv").read_text().count("\n") == 201
    rejected = run("query", "SELECT * FROM nowhere")
    assert (rejected.code, "no table 'nowhere'" in rejected.err) == (1, True)
    local = run("query", "SELECT now()", "--local")
    assert (local.code, "AT TIME ZONE" in local.err) == (2, True)


def test_a_topic_is_altered(run: Run) -> None:
    run("topics", "create", "later")
    shown = run(
        "topics", "alter", "later", "--config", "retention.ms=7000", "--config", "split.ms=5000", "--partitions", "3"
    )
    assert shown.out.splitlines() == ["retention.ms = 7000", "split.ms = 5000", "Topic later now has 3 partitions."]
    assert run("topics", "alter", "later", "--default", "split.ms").out == "split.ms now has its default value.\n"
    changed = run("topics", "alter", "later", "--config", "retention.ms=8000", "--json").json()
    assert (changed["configs"]["retention.ms"], changed["partitions"]) == ("8000", 3)
    assert "Did you mean retention.ms?" in run("topics", "alter", "later", "--config", "retentin.ms=1").err
    assert "INVALID_PARTITIONS" in run("topics", "alter", "later", "--partitions", "2").err
    assert run("topics", "alter", "later").code == 2
    run("topics", "delete", "later")


def test_insert_with_ack_buffer_buffers_the_record(run: Run) -> None:
    run("topics", "create", "quick", "--config", "buffer.ms=50")
    assert re.search(r"Buffered for partition 0\b.* 50 ms", run("insert", "quick", "1", "--ack", "buffer").out)
    assert run("insert", "quick", "2", "--ack", "buffer", "--json").json() == {
        "partition": 0,
        "offset": -1,
        "rpo_ms": 50,
    }
    assert run("insert", "quick", "3", "--ack", "all").code == 2
    run("topics", "delete", "quick")


def test_retyping_an_attribute_reports_a_dropped_unit(run: Run) -> None:
    run("topics", "create", "retyped", "--schema", '{"at": "timestamp(s)"}')
    assert "'timestamp(s)'" in run("topics", "alter", "retyped", "--attribute", "at=timestamp").err
    assert "unit" not in run("topics", "alter", "retyped", "--attribute", "at=timestamp(s)").err
    run("topics", "delete", "retyped")


def test_altering_attributes_reports_which_splits_are_rewritten(run: Run) -> None:
    run("topics", "create", "later", "--schema", '{"price": "long", "a=b": "string"}', "--aggregates", "price")
    run("insert", "later", '{"price": 1.5, "a=b": "x"}')
    assert "Nothing" not in run("splits", "later", "--seal").err
    assert "The watermark is at" in run("splits", "later", "--seal", "--watermark", "now").err
    changed = run(
        "topics", "alter", "later",
        "--attribute", "price=double", "--attribute", "c=d=long", "--rename", "a=b=note",
    )  # fmt: skip
    assert changed.out.splitlines() == [
        'schema = {"price":"double","c=d":"long","a=b":"string as note"}',
        "aggregates = price",
        "1 of 2 splits will be rewritten, newest first. To see the progress, run: timesplit splits later",
    ]
    assert "historic, to be rewritten" in run("splits", "later").out
    assert run("events", "later", "--columns", "price,note", "--json").json() == {"price": 1.5, "note": "x"}
    assert run("topics", "alter", "later", "--drop", "c=d", "--aggregates", "").out.splitlines()[:2] == [
        'schema = {"price":"double","a=b":"string as note"}',
        "aggregates = none",
    ]
    both = run("topics", "alter", "later", "--attribute", "price=string", "--rename", "price=cost")
    assert both.out.splitlines()[0] == 'schema = {"price":"string as cost","a=b":"string as note"}'
    assert "did you mean price?" in run("topics", "alter", "later", "--drop", "pricee").err
    assert "--attribute must have the form NAME=" in run("topics", "alter", "later", "--attribute", "price").err
    run("topics", "delete", "later")


def test_attributes_are_computed_and_indexed(run: Run) -> None:
    run("topics", "create", "later", "--schema", '{"price": "long", "n = m": "long"}', "--indexes", "price,_key")
    run("insert", "later", '{"price": 3, "n = m": 4}')
    run("splits", "later", "--seal")
    changed = run(
        "topics", "alter", "later",
        "--attribute", 'total=double = price * "n = m"', "--indexes", "total", "--aggregates", "total",
    )  # fmt: skip
    assert changed.out.splitlines() == [
        'schema = {"price":"long","n = m":"long","total":"double = price * \\"n = m\\""}',
        "aggregates = total",
        "indexes = total",
        "1 of 2 splits will be rewritten, newest first. To see the progress, run: timesplit splits later",
    ]
    assert run("events", "later", "--where", "total=12", "--columns", "total", "--json").json() == {"total": 12.0}
    assert "valid names are price" in run("topics", "alter", "later", "--indexes", "elsewhere").err
    run("topics", "delete", "later")


def test_mistakes_with_indexes_name_a_remedy_that_works(run: Run) -> None:
    run("topics", "create", "sensors")
    run("insert", "sensors", '{"device": "a", "site": "b"}')
    alter = ("topics", "alter", "sensors")
    assert "--indexes" in run("query", "CREATE INDEX by_device ON sensors (device)").err
    assert "topics propose" in run(*alter, "--indexes", "_key").err
    run("topics", "propose", "sensors", "--apply")
    assert not run(*alter, "--indexes", "_key,device").err
    assert not run(*alter, "--rename", "device=sensor").err
    names = run(*alter, "--indexes", "site").err.split()[-1]
    assert names == "_key,device,site"
    assert not run(*alter, "--indexes", names).err
    assert "index on 'site'" in run(*alter, "--attribute", "site=json").err
    assert not run(*alter, "--indexes", "_key").err
    run("topics", "delete", "sensors")


def test_numbers_that_a_proposal_declares_as_strings_are_not_ordered_as_text(run: Run) -> None:
    run("topics", "create", "large")
    for number in (2**64 - 1, 9):
        run("insert", "large", f'{{"id": {number}}}')
    run("topics", "propose", "large", "--apply")
    assert "TRY_CAST" in run("query", "SELECT max(id) FROM large").err
    run("topics", "delete", "large")


def test_printed_commands_mark_the_numbers_that_they_declare_as_strings(run: Run, tmp_path: Path) -> None:
    def run_printed(text: str) -> None:
        run(*shlex.split(re.findall(r"timesplit (topics (?:create|alter) .*)", text)[-1]))

    path = tmp_path / "amounts.csv"
    path.write_text("d;n\n1234567890123456789,01;1\n1234567890123456789,02;1\n9,5;1\n")
    run_printed(run("load", "amounts", str(path), "--time", "now").err)
    run("load", "amounts", str(path), "--time", "now")
    for number in (2**64 - 1, 9):
        run("insert", "amounts", f'{{"id": {number}}}')
    run_printed(run("topics", "propose", "amounts").out)
    for name in ("d", "id"):
        assert "different result" in run("query", f"SELECT max({name}) FROM amounts").err
    run("topics", "delete", "amounts")


class ChunkedInput(io.RawIOBase):
    """A standard input that returns one of the given chunks per read."""

    def __init__(self, *pieces: bytes) -> None:
        self.pieces = list(pieces)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:
        piece = self.pieces.pop(0) if self.pieces else b""
        buffer[: len(piece)] = piece
        return len(piece)


def test_lines_are_produced_byte_for_byte(run: Run, served: NodeProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    def given(*pieces: bytes) -> None:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(ChunkedInput(*pieces))))

    run("topics", "create", "lines", "--partitions", "3")
    given(b"plain\n\nad", b"a:1", b":2\nada:", b'\n{"x": 1.0}\n\xff:\xfe')
    made = run("produce", "lines", "-K", ":", "-H", "from=here", "--timestamp", str(T0))
    assert made.out == "Stored 5 records in lines.\n", made.err
    found = [json.loads(line) for line in run("events", "lines", "--json").out.splitlines()]
    assert {(str(row["_key"]), str(row["_value"])) for row in found} == {
        ("None", "plain"), ("ada", "1:2"), ("ada", ""), ('{"x"', " 1.0}"),
        ("{'base64': '/w=='}", "{'base64': '/g=='}"),
    }  # fmt: skip
    assert all((row["_ts"], row["_headers"]) == (T0, [{"key": "from", "value": "here"}]) for row in found)
    ada = [row for row in found if row["_key"] == "ada"]
    assert [(row["_partition"], row["_value"]) for row in ada] == [
        (partition_for_key(b"ada", 3), "1:2"),
        (partition_for_key(b"ada", 3), ""),
    ]
    given(b"".join(b"%d\n" % number for number in range(60_000)))
    assert run("produce", "lines", "--json", "-p", "1").json() == {"records": 60_000}
    assert served.get_json("/api/v1/topics/lines/aggregate?where=_partition=1")["rows"][0]["count"] >= 60_000
    given(b"ada:\n")
    run("produce", "lines", "-K", ":", "-Z")
    assert json.loads(run("events", "lines", "--key", "ada", "--json").out.splitlines()[-1])["_value"] is None
    given(b"small\n", b"x" * 900_000, b"x" * 900_000 + b"\n")
    rejected = run("produce", "lines", "-p", "0")
    assert (rejected.code, "1 records were stored" in rejected.err) == (1, True), rejected.err
    assert "Did you mean lines?" in run("produce", "line").err
    assert run("produce", "lines", "-p", "3").code == 2
    run("topics", "delete", "lines")


def test_a_record_is_inserted_and_found(run: Run) -> None:
    run("topics", "create", "notes", "--schema", '{"x": "long"}')
    assert run("insert", "notes", '{"x": 1}').out == "Stored in partition 0 at offset 0.\n"
    assert run("insert", "notes", '{"x": 2}', "--key", "k", "--timestamp", str(T0), "--json").json()["offset"] == 1
    found = [json.loads(line) for line in run("events", "notes", "--json", "--columns", "_ts,_key,x").out.splitlines()]
    assert [(row["_key"], row["x"]) for row in found] == [("k", 2), (None, 1)]
    assert found[0]["_ts"] == T0
    run("insert", "notes", '{"x": 3}', "--timestamp", "2001-02-03T04:05:06Z")
    assert "2001-02-03 04:05:06Z" in run("events", "notes", "--to", "2001-02-04").out
    assert "UNKNOWN_TOPIC_OR_PARTITION" in run("insert", "nowhere", "1").err
    run("topics", "delete", "notes")


def test_events_as_a_table_as_lines_and_as_files(run: Run, tmp_path: Path) -> None:
    table = run("events", "trades", "--limit", "3", "--from", str(T0))
    assert "2023-11-14 22:13:20Z" in table.out
    assert table.out.count("symbol") >= 1
    own_limit = run("events", "trades").out.splitlines()
    assert (len(own_limit), own_limit[-1].startswith("Only the first 100 rows")) == (1 + 100 + 1, True)
    assert len(run("events", "trades", "--limit", "100").out.splitlines()) == 1 + 100
    lines = [json.loads(line) for line in run("events", "trades", "--json", "--columns", "qty").out.splitlines()]
    assert [line["qty"] for line in lines] == list(range(200))
    some = run("events", "trades", "--where", "symbol='A' and qty>=190", "--order", "-time", "--json").out.splitlines()
    assert [json.loads(line)["qty"] for line in some] == [198, 196, 194, 192, 190]
    assert len(run("events", "trades", "--key", "B", "--json").out.splitlines()) == 100
    parquet = tmp_path / "trades.parquet"
    assert run("events", "trades", "--output", str(parquet)).code == 0
    assert pq.read_table(parquet).num_rows == 200
    assert run("events", "trades", "--output", str(tmp_path / "x"), "--format", "csv", "--limit", "2").code == 0
    assert len((tmp_path / "x").read_text().splitlines()) == 3
    assert sorted(path.name for path in tmp_path.iterdir()) == ["trades.parquet", "x"]


def test_tables_escape_control_characters_and_do_not_interpret_markup(run: Run, served: NodeProcess) -> None:
    served.post_json("/api/v1/topics", {"name": "odd", "schema": {"text": "string"}})
    odd = ["one\u2028line", "[bold]brackets[/red]", "\x1b[2Jclear", "two\nlines", "\u65e5\u672c"]
    rows = [{"timestamp": T0 + at, "value": {"text": text}} for at, text in enumerate(odd)]
    served.post_json("/api/v1/topics/odd/records", {"records": rows})
    lines = run("events", "odd", "--columns", "text,_offset").out.splitlines()
    assert [line.rsplit(maxsplit=1)[0] for line in lines[1:]] == [
        '"one\\u2028line"', "[bold]brackets[/red]", '"\\u001b[2Jclear"', '"two\\nlines"', "\u65e5\u672c",
    ]  # fmt: skip
    run("topics", "delete", "odd")


def follow(served: NodeProcess, *options: str) -> subprocess.Popen[str]:
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TIMESPLIT_HTTP": served.http}
    arguments = [sys.executable, "-m", "timesplit", "events", "ticker", "--follow", *options]
    return subprocess.Popen(arguments, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def interrupt(following: subprocess.Popen[str]) -> tuple[str, str]:
    """Interrupt the command, and return its remaining output and the token for --after."""
    following.send_signal(signal.SIGINT)
    out, err = following.communicate(timeout=20)
    assert following.returncode == 130, err
    return out, err.rsplit("--after ", 1)[1].strip()


@pytest.mark.system
def test_following_events_can_be_resumed_with_after(run: Run, served: NodeProcess) -> None:
    def put(*numbers: int) -> None:
        rows = [{"key": "k", "timestamp": T0 + number, "value": {"n": number}} for number in numbers]
        served.post_json("/api/v1/topics/ticker/records", {"records": rows})

    served.post_json("/api/v1/topics", {"name": "ticker", "partitions": 2, "schema": {"n": "long"}})
    put(1, 2)
    following = follow(served, "--from", "2023-11-14", "--json", "--columns", "n")
    assert following.stdout is not None
    assert [json.loads(following.stdout.readline()) for _ in range(2)] == [{"n": 1}, {"n": 2}]
    for number in (9, 3):  # the second event is out of order
        put(number)
        assert json.loads(following.stdout.readline()) == {"n": number}
    out, after = interrupt(following)
    assert out == ""
    put(4, 5)
    run("splits", "ticker", "--seal")
    following = follow(served, "--after", after)
    assert following.stdout is not None
    lines = [following.stdout.readline() for _ in range(2)]
    assert lines == ["2023-11-14 22:13:20.004Z  k  n=4\n", "2023-11-14 22:13:20.005Z  k  n=5\n"]
    interrupt(following)
    assert run("events", "ticker", "--follow", "--limit", "5").code == 2
    assert run("events", "ticker", "--after", after).code == 2
    run("topics", "delete", "ticker")


def test_an_attribute_is_not_formatted_as_a_time_because_of_its_name(run: Run) -> None:
    run("topics", "create", "marks", "--schema", '{"watermark": "long", "window_start": "long"}')
    run("insert", "marks", '{"watermark": 7, "window_start": 8}')
    assert run("events", "marks", "--columns", "watermark,window_start").out.split()[2:] == ["7", "8"]
    assert run("aggregate", "marks", "--by", "window_start").out.split()[3:5] == ["8", "1"]
    assert "1970" not in run("aggregate", "marks", "--by", "watermark", "--every", "1d").out


def test_a_rejected_query_leaves_no_output_file(run: Run, tmp_path: Path) -> None:
    rejected = run("events", "trades", "--output", str(tmp_path / "x.csv"), "--columns", "nope")
    assert (rejected.code, "INVALID_REQUEST: Unknown column 'nope'" in rejected.err) == (1, True)
    missing = run("events", "trades", "--output", str(tmp_path / "no" / "x.csv"))
    assert (missing.code, "No such file" in missing.err) == (1, True)
    assert list(tmp_path.iterdir()) == []


def test_aggregates_as_a_table_and_as_json(run: Run) -> None:
    found = run("aggregate", "trades", "count,sum(qty)", "--every", "100s", "--by", "symbol", "--json").json()
    assert sum(row["count"] for row in found["rows"]) == 200
    assert sum(row["sum(qty)"] for row in found["rows"]) == sum(range(200))
    table = run("aggregate", "trades", "count,max(qty)", "--where", "symbol='B'").out
    assert "max(qty)" in table
    assert "199" in table


def test_watermark_shows_the_clients_and_holds_that_affect_it(
    run: Run, alone: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = run("watermark", "trades", "--json").json()
    assert set(shown) == {
        "tick",
        "watermark",
        "cut",
        "late_count",
        "ahead",
        "held_by",
        "transaction",
        "aborted",
        "recovery",
        "source",
        "is_leased",
        "reason",
    }
    ahead = {"partition": 1, "client_id": "\x1b[2J", "last_ms": T0 + 1000}
    found = {"tick": 1, "watermark": T0, "cut": [1], "late_count": 0, "ahead": ahead, "is_leased": False}
    found |= dict.fromkeys(("held_by", "transaction", "aborted", "recovery", "source", "reason"))
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: found)
    assert [line.split(maxsplit=3) for line in alone("watermark", "trades").out.splitlines()] == [
        ["what", "partition", "client_id", "last_ms"],
        ["watermark", "2023-11-14", "22:13:20Z"],
        ["ahead", "1", '"\\u001b[2J"', "2023-11-14 22:13:21Z"],
    ]
    held = {"transactional_id": "\x1b[2J", "partition": 0, "first_offset": 4, "client_id": "app"}
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: {**found, "transaction": held})
    *_, last = alone("watermark", "trades").out.splitlines()
    assert last.split() == ["transaction", "0", "app", '"\\u001b[2J"']
    monkeypatch.setattr(
        NodeClient, "request_object", lambda *_, **__: {**found, "aborted": {**held, "transactional_id": "tx"}}
    )
    assert alone("watermark", "trades").out.splitlines()[-1].split() == ["aborted", "0", "app", "tx"]
    hold = {"cause": "restart", "remaining_ms": 215}
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: {**found, "recovery": hold})
    assert alone("watermark", "trades").out.splitlines()[-1].split() == ["recovery", "restart", "215"]
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: {**found, "source": "plant-7"})
    assert alone("watermark", "trades").out.splitlines()[-1].split() == ["source", "plant-7"]
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: {**found, "is_leased": True})
    assert alone("watermark", "trades").out.splitlines()[-1].split() == ["load"]


def test_splits_are_listed_and_sealed(run: Run) -> None:
    assert [split["state"] for split in run("splits", "trades", "--json").json()["splits"]][-1] == "open"
    sealed = run("splits", "trades", "--seal", "--json").json()["splits"]
    assert [split["state"] for split in sealed][-2:] == ["historic", "open"]
    assert "main.parquet" in run("splits", "trades").out


def test_groups_are_listed(run: Run) -> None:
    assert run("groups", "--json").json() == {"groups": []}
    assert "No results" in run("groups", "list").out
    for action in ("describe", "delete"):
        rejected = run("groups", action, "nobody")
        assert (rejected.code, "GROUP_ID_NOT_FOUND" in rejected.err) == (1, True)


def test_describing_a_group_shows_its_members_and_offsets(alone: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    member = {"member_id": "m", "assigned": {"t": [0, 2], "u": [1]}, "target": {"t": [0, 2], "u": [1]}}
    group = {"group": "g", "state": "Empty", "kind": "classic", "generation": 4, "members": []}
    group["offsets"] = [{"topic": "t", "lag": 0}]
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: group)
    shown = alone("groups", "describe", "g").out.splitlines()
    assert shown == ["g: Empty, classic, generation 4", "topic   lag", "t         0", "The group has no members."]
    group |= {"kind": "consumer", "state": "Reconciling", "offsets": [], "members": [member]}
    shown = alone("groups", "describe", "g").out.splitlines()
    assert shown[0] == "g: Reconciling, consumer, epoch 4"
    assert shown[2:] == ["m           t:0,2 u:1", "The group has no committed offsets."]
    member["target"] = {"t": [0]}
    assert alone("groups", "describe", "g").out.splitlines()[2] == "m           t:0,2 u:1   t:0"


def test_group_offsets_are_reset_by_time_offset_or_shift(run: Run, served: NodeProcess) -> None:
    def reset(*arguments: str, group: str = "moved") -> list[tuple[int, int | None, int]]:
        rows = run("groups", "reset", group, *arguments, "--json").json()["offsets"]
        return [(row["partition"], row["committed"], row["new"]) for row in rows]

    ends = [end for _, end in run("topics", "describe", "trades", "--json").json()["offsets"]]
    full = ends.index(max(ends))
    only = ("--topic", f"trades:{full}")
    consumer = Consumer({"bootstrap.servers": served.kafka, "group.id": "moved", "group.protocol": "consumer"})
    consumer.commit(offsets=[TopicPartition("trades", full, 50)], asynchronous=False)
    committed = [50 if partition == full else None for partition in range(2)]
    assert reset("--to", "earliest") == [(0, committed[0], 0), (1, committed[1], 0)]
    assert reset("--to", "latest", *only) == [(full, 50, ends[full])]
    assert reset("--shift", "-20") == [(full, 50, 30)]
    assert reset("--offset", "7000", *only) == [(full, 50, ends[full])]
    since = served.get_json(f"/api/v1/topics/trades/offsets?from={T0 + 150_000}")["partitions"][full]["first_offset"]
    assert reset("--to", str(T0 + 150_000), *only, "--execute") == [(full, 50, since)]
    committed[full] = since
    assert reset("--to", "now") == [(0, committed[0], ends[0]), (1, committed[1], ends[1])]
    shown = run("groups", "reset", "moved", "--shift", "1").out.splitlines()
    assert (shown[0].split(), shown[-1]) == (
        ["topic", "partition", "committed", "new", "lag"],
        "Nothing was changed. Add --execute to commit these offsets.",
    )
    consumer.subscribe(["trades"])
    wait_until(lambda: consumer.poll(0.1) is None and len(consumer.assignment()) == 2)
    described = run("groups", "describe", "moved", "--json").json()
    assert (described["kind"], described["members"][0]["assigned"]) == ("consumer", {"trades": [0, 1]})
    assert "Stop the members" in run("groups", "reset", "moved", "--to", "now").out
    rejected = run("groups", "reset", "moved", "--to", "earliest", "--execute")
    assert (rejected.code, "group moved, because it has active members" in rejected.err) == (1, True)
    consumer.close()
    run("groups", "reset", "ahead", "--to", "latest", "--topic", "trades", "--execute")
    assert reset("--shift", "0", group="ahead") == [(0, ends[0], ends[0]), (1, ends[1], ends[1])]
    for group in ("moved", "ahead"):
        assert run("groups", "delete", group).code == 0


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "exactly one of --to, --offset and --shift"),
        (("--to", "latest", "--shift", "1"), "exactly one of"),
        (("--to", "yesterdy"), "earliest, latest or a time such as now-1h, not 'yesterdy'"),
        (("--to", "1 h"), "Did you mean now-1h?"),
        (("--shift", "1", "--topic", "trades"), "--shift has nothing to start from"),
        (("--to", "latest", "--topic", "trades:9"), "trades has partitions 0 to 1, not 9"),
        (("--to", "latest", "--topic", "trades:x"), "TOPIC:0,2, not"),
    ],
)
def test_an_invalid_reset_is_rejected(run: Run, arguments: tuple[str, ...], message: str) -> None:
    rejected = run("groups", "reset", "nobody", *arguments)
    assert (rejected.code, message in rejected.err) == (2, True), rejected.err


def test_a_reset_announces_that_it_would_create_the_group(run: Run) -> None:
    made = ("groups", "reset", "billing", "--to", "latest", "--topic", "trades")
    assert "'billing' does not exist. Add --execute" in run(*made).out
    assert "Committed" in run(*made, "--execute").out
    assert "Nothing was changed. Add --execute" in run(*made).out
    names, row = (line.split() for line in run("groups").out.splitlines())
    assert (names[0], names[-1], row[0], row[-1]) == ("group", "lag", "billing", "0")
    for command in (("describe", "biling"), ("delete", "biling"), ("reset", "biling", "--to", "latest")):
        rejected = run("groups", *command)
        message = "timesplit: GROUP_ID_NOT_FOUND: Group 'biling' does not exist. Did you mean billing?\n"
        assert (rejected.code, rejected.err) == (1, message)
    assert run("groups", "delete", "billing").code == 0


@pytest.mark.parametrize(
    "arguments",
    [
        ("groups", "describe", ""),
        ("groups", "delete", ""),
        ("groups", "reset", "", "--to", "latest", "--topic", "trades", "--execute"),
        ("topics", "describe", ""),
        ("topics", "delete", ""),
    ],
)
def test_an_empty_name_is_rejected(run: Run, arguments: tuple[str, ...]) -> None:
    rejected = run(*arguments)
    assert (rejected.code, "name is empty" in rejected.err) == (2, True)
    assert run("groups", "--json").json() == {"groups": []}


def test_an_error_of_the_node_is_printed_with_its_code_and_message(run: Run) -> None:
    for arguments in (("topics", "describe", "nope"), ("events", "nope"), ("aggregate", "nope"), ("splits", "nope")):
        rejected = run(*arguments)
        assert (rejected.code, rejected.out) == (1, "")
        assert rejected.err == "timesplit: UNKNOWN_TOPIC_OR_PARTITION: Topic 'nope' does not exist.\n"
    assert "TOPIC_ALREADY_EXISTS" in run("topics", "create", "trades").err
    assert "from: 'soon'" in run("events", "trades", "--from", "soon").err


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (("events", "trades", "--from", "now", "--to", "now-15m"), 2, "not be later than --to"),
        (("aggregate", "trades", "--from", "2026-01-05", "--to", "2026-01-04"), 2, "not be later than --to"),
        (("events", "trades", "--to", "1767605400"), 2, "--to: 1767605400 looks like seconds"),
        (("insert", "trades", "{}", "--timestamp", "1767605400"), 2, "milliseconds it is 1767605400000"),
        (("events", "trades", "--output", "f.xlsx"), 2, "'.xlsx'. Use one of .jsonl, .json, .csv, .arrow"),
        (("events", "trades", "--where", "symbol=ACME"), 1, "quotes, as in symbol='ACME'"),
        (("events", "trades", "--where", "symbl='ACME'"), 1, "did you mean symbol?"),
        (("events", "trades", "--columns", "symbl"), 1, "did you mean symbol?"),
        (("aggregate", "trades", "sum(Qty)"), 1, "did you mean qty?"),
        (("aggregate", "trades", "--by", "symbl"), 1, "did you mean symbol?"),
        (("events", "trade"), 1, "'trade' does not exist. Did you mean trades?"),
        (("topics", "describe", "Trades"), 1, "Did you mean trades?"),
        (("event", "trades"), 2, "Did you mean 'events'?"),
        (("topics", "crate", "x"), 2, "Did you mean 'create'?"),
        (("splits", "trades", "--http", "ftp://here"), 2, "HOST:PORT or a URL such as http://127.0.0.1:8080"),
    ],
)  # fmt: skip
def test_a_common_mistake_gets_a_suggestion(run: Run, arguments: tuple[str, ...], code: int, message: str) -> None:
    rejected = run(*arguments)
    assert (rejected.code, rejected.out) == (code, "")
    assert message in rejected.err


def test_the_kafka_port_names_the_http_port(alone: Run, served: NodeProcess) -> None:
    rejected = alone("topics", "--http", served.kafka)
    assert rejected.err == f"timesplit: this is the Kafka port; the HTTP port is {served.http.split(':')[1]}\n"


def test_short_names_and_short_help(run: Run) -> None:
    assert run("ls").out == run("topics", "ls").out == run("topics").out
    assert run("topics", "show", "trades").code == 0
    mean = run("agg", "trades", "avg(qty),mean(qty)", "--json").json()["rows"]
    assert mean[0]["avg(qty)"] == mean[0]["mean(qty)"] == 99.5
    for arguments in ((), ("events",), ("topics",), ("topics", "create"), ("serve",)):
        assert run(*arguments, "-h").out == run(*arguments, "--help").out
        assert run(*arguments, "-h").out.startswith("Usage:")


def test_a_shell_completes_commands_options_and_topics(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("_TIMESPLIT_COMPLETE", "bash_complete")
    for words, found in {"ev": "events", "events tr": "trades", "events trades --ord": "--order"}.items():
        monkeypatch.setenv("COMP_WORDS", f"timesplit {words}")
        monkeypatch.setenv("COMP_CWORD", str(len(words.split())))
        assert run().out == f"plain,{found}\n"


def test_a_node_is_named_by_a_url(alone: Run, served: NodeProcess) -> None:
    for url in (f"http://{served.http}", f"http://{served.http}/", f"http://{served.http}/api/v1"):
        assert "trades" in alone("topics", "--http", url).out


def test_times_are_shown_and_parsed_in_the_requested_zone(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    time.tzset()
    try:
        arguments = ("events", "trades", "--from", "2023-11-15T07:13:21", "--limit", "1", "--columns", "_ts,qty")
        assert run(*arguments, "--local").out.splitlines()[1].split() == ["2023-11-15", "07:13:21+09:00", "1"]
        assert "2023-11-14 22:13:20Z" in run("events", "trades", "--limit", "1").out
        assert "2023-11-15 07:13:20+09:00" in run("splits", "trades", "--local").out
        shown = run("aggregate", "trades", "count", "--every", "1w", "--local").out
        assert "2023-11-13 09:00:00+09:00" in shown
        assert run("events", "trades", "--from", "2023-11-15 07:16:39+09:00", "--json").out.count("\n") == 1
    finally:
        monkeypatch.undo()
        time.tzset()


def test_times_in_attributes_are_shown_as_times(run: Run, served: NodeProcess) -> None:
    served.post_json("/api/v1/topics", {"name": "trips", "schema": {"left": "timestamp", "who": "string"}})
    served.post_json("/api/v1/topics/trips/records", {"records": [{"timestamp": T0, "value": {"left": T0 - 1000}}]})
    assert "2023-11-14 22:13:19Z" in run("events", "trips", "--columns", "left").out
    shown = run("aggregate", "trips", "count(left),min(left)").out.splitlines()[1].split()
    assert shown[:3] == ["1", "2023-11-14", "22:13:19Z"]
    run("topics", "delete", "trips")


@pytest.mark.parametrize("address", ["127.0.0.1:1", "http://127.0.0.1:1/"])
def test_an_unreachable_node_gives_a_clear_error_and_exit_code_1(alone: Run, address: str) -> None:
    rejected = alone("topics", "--http", address)
    assert rejected.code == 1
    assert rejected.err.startswith("timesplit: Cannot connect to a node at 127.0.0.1:1")
    assert "timesplit serve" in rejected.err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("nonsense",), "No such command"),
        (("topics", "create", "x", "--config", "novalue"), "NAME=VALUE"),
        (("topics", "create", "x", "--schema", "{"), "not valid JSON"),
        (("insert", "x", "{"), "not valid JSON"),
        (("topics", "--http", "nonsense"), "HOST:PORT"),
        (("events", "x", "--format", "csv"), "--output"),
        (("splits", "x", "--watermark", "now"), "--seal"),
        (("aggregate", "x", "--fill", "linear"), "linear"),
        (("serve", "--workers", "many"), "must be an integer"),
        (("serve", "--node-id", "0"), "node_id"),
        (("serve", "--kafka", "x"), "HOST:PORT"),
        (("serve", "--config", "/nowhere.toml"), "/nowhere.toml"),
    ],
)
def test_wrong_usage_exits_2(alone: Run, arguments: tuple[str, ...], message: str) -> None:
    rejected = alone(*arguments)
    assert (rejected.code, message in rejected.err) == (2, True), rejected.err


@pytest.mark.parametrize(
    "arguments", [(), *((name,) for name in COMMANDS), ("topics", "create"), ("groups", "describe")]
)
def test_help_shows_the_usage_and_all_implemented_commands(alone: Run, arguments: tuple[str, ...]) -> None:
    shown = alone(*arguments, "--help")
    assert (shown.code, shown.err) == (0, "")
    assert shown.out.startswith("Usage: ")
    if not arguments:
        assert all(name in shown.out for name in COMMANDS)


def test_print_config_shows_every_setting_with_its_source(
    alone: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "node.toml"
    config.write_text("partitions = 7\n")
    monkeypatch.setenv("TIMESPLIT_QUERY_THREADS", "3")
    shown = alone("serve", "--config", str(config), "--kafka", "127.0.0.1:5", "--print-config")
    lines = dict(line.removeprefix("# ").split(" = ", 1) for line in shown.out.splitlines())
    assert set(lines) == {setting.name for setting in fields(Settings)}
    assert lines["partitions"].startswith("7  # file")
    assert lines["query_threads"].startswith("3  # environment; threads")
    assert lines["kafka"].startswith('"127.0.0.1:5"  # command line')
    assert lines["node_id"].startswith("1  # default")
    (tmp_path / "again.toml").write_text(shown.out)
    assert alone("serve", "--config", str(tmp_path / "again.toml"), "--print-config").code == 0


def test_serve_exits_3_for_a_foreign_directory_and_4_for_a_port_in_use(served: NodeProcess, tmp_path: Path) -> None:
    def serve(*options: str) -> subprocess.CompletedProcess[str]:
        arguments = [
            sys.executable,
            "-m",
            "timesplit",
            "serve",
            "--http",
            "127.0.0.1:0",
            "--peer",
            "127.0.0.1:0",
            *options,
        ]
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        return subprocess.run(arguments, env=environment, capture_output=True, text=True, timeout=50, check=False)

    locked = serve("--data", str(served.data), "--kafka", "127.0.0.1:0")
    assert (locked.returncode, "another process" in locked.stderr) == (3, True)
    taken = serve("--data", str(tmp_path / "data"), "--kafka", served.kafka)
    assert (taken.returncode, "kafka listener cannot listen" in taken.stderr) == (4, True)


def test_a_closed_pipe_ends_the_command_quietly(served: NodeProcess) -> None:
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TIMESPLIT_HTTP": served.http}
    script = f"set -o pipefail; {sys.executable} -m timesplit events trades --json | head -1"
    done = subprocess.run(
        ["bash", "-c", script], env=environment, capture_output=True, text=True, timeout=50, check=False
    )
    assert done.stderr == ""
    assert len(done.stdout.splitlines()) == 1


@pytest.mark.parametrize(
    ("known", "message"),
    [
        ({1: 11, 2: 11}, "Data format 11"),
        ({1: 12, 2: 11}, "Data format 11. Format 12 will be used once node 2 supports it."),
        ({1: 11, 2: 12, 3: 11}, "Data format 11. Format 12 will be used once nodes 1, 3 support it."),
    ],
)
def test_cluster_names_the_nodes_that_delay_a_new_data_format(known: dict[int, int], message: str) -> None:
    assert _describe_format(11, [{"node_id": one, "format_known": number} for one, number in known.items()]) == message


def test_the_disks_are_described(run: Run) -> None:
    result = run("cluster", "disk")
    assert result.code == 0
    assert "node 1, " in result.out
    assert "enough free space. Records are rejected when" in result.out
    assert "trades" in result.out
    assert "(node)" in result.out
    (node,) = run("cluster", "disk", "--json").json()["nodes"]
    assert node["state"] == "roomy"
    assert 0 < node["free_bytes"] <= node["total_bytes"]
    assert run("cluster").out.startswith("Cluster ")
    assert run("cluster", "--json").json()["node_id"] == run("cluster", "list", "--json").json()["node_id"] == 1


def test_run_retention_is_shown_if_it_differs_from_log_retention(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [
        ("a", "log", "kept 7 days"),
        ("a", "run", "kept 1 hour"),
        ("b", "run", "kept 1 day"),
        ("b", "log", "kept 1 day"),
    ]
    held = [{"topic": topic, "kind": kind, "why": "retained", "bytes": 1, "kept": kept} for topic, kind, kept in rows]
    node = {"node_id": 1, "folder": "d", "verdict": "It is roomy.", "total_bytes": 9, "free_bytes": 9}
    monkeypatch.setattr(NodeClient, "request_object", lambda *_: {"nodes": [{**node, "held": held}]})
    output = run("cluster", "disk").out
    assert "kept 7 days; runs kept 1 hour\n" in output
    assert " kept 1 day\n" in output


def test_disk_usage_knows_tiered_topics_and_the_remote_cache(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    held = [
        {"topic": "a", "kind": "log", "why": "unpacked", "bytes": 1, "kept": "kept 1 day", "is_tiered": True},
        {"topic": "(node)", "kind": "pack", "why": "cached", "bytes": 7, "kept": ""},
    ]
    node = {"node_id": 1, "folder": "d", "verdict": "It is roomy.", "total_bytes": 9, "free_bytes": 9}
    monkeypatch.setattr(NodeClient, "request_object", lambda *_: {"nodes": [{**node, "held": held}]})
    output = " ".join(run("cluster", "disk").out.split())
    assert "packs runs remote_cache" in output
    assert "(node) 7 bytes 0 bytes 0 bytes 0 bytes 7 bytes" in output
    assert "log_keep_bytes" in output


def test_erase_names_the_nodes_that_it_could_not_reach(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [{"node_id": one, "is_live": one != 47, "found": 0, "left": []} for one in (1, 47)]
    response = FINISHED_ERASURE | {"nodes": nodes, "erasures": []}
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: response)
    done = run("erase", "people", "--key", "ada")
    assert done.code == 0
    assert "47" in done.out.splitlines()[-3]
    assert "no record" not in done.out, "an unreachable node may have had some"


def test_erase_fails_if_some_keys_were_not_searched(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    response = FINISHED_ERASURE | {"erasures": [], "warning": "The bucket is away."}
    monkeypatch.setattr(NodeClient, "request_object", lambda *_, **__: response)
    for options in ([], ["--no-wait"], ["--json"]):
        done = run("erase", "people", "--key", "ada", *options)
        assert (done.code, "bucket is away" in done.err, "no records" in done.out) == (1, True, False)


def test_erase_waits_for_all_spellings_of_a_key(run: Run, served: NodeProcess) -> None:
    served.post_json("/api/v1/topics", {"name": "spelled"})
    rows = [{"key": key, "value": 1} for key in ("ada", '"ada"', '{ "id": "ada" }', '"eve"')]
    served.post_json("/api/v1/topics/spelled/records", {"records": rows})
    assert run("erase", "spelled", "--key", "ada", "--json").json()["is_over"]
    assert all(one["is_over"] for one in served.get_json("/api/v1/topics/spelled/erasures")["erasures"])
    found = run("events", "spelled", "--json").out
    assert ("ada" in found, "eve" in found) == (False, True)


def test_a_key_is_erased_and_found_nowhere(run: Run, served: NodeProcess, tmp_path: Path) -> None:
    served.post_json("/api/v1/topics", {"name": "people", "partitions": 2})
    rows = [{"key": key, "value": number} for number, key in enumerate(["ada", "bob", "ada", "eve"])]
    served.post_json("/api/v1/topics/people/records", {"records": rows})
    begun = run("erase", "people", "--key", "ada", "--no-wait", "--json").json()
    assert max(begun["end_offsets"]) > 0
    done = run("erase", "people", "--key", "ada")
    assert (done.code, "every log, pack and run of people" in done.out) == (0, True), done
    key_file = tmp_path / "key"
    key_file.write_bytes(b"\xff\x00")
    absent = run("erase", "people", "--key-file", str(key_file)).out
    assert ("people has no records with this key" in absent, "earlier erasure" in absent) == (True, True)
    assert ["Backups still have" in one for one in (done.out, absent)] == [True, False]
    found = run("events", "people", "--json").out
    assert ("ada" in found, "eve" in found) == (False, True)
    for arguments, code, message in [
        (["nobody", "--key", "ada"], 1, "nobody"),
        (["people"], 2, "--key"),
        (["people", "--key", ""], 1, "0 bytes"),
    ]:
        rejected = run("erase", *arguments)
        assert (rejected.code, message in rejected.err) == (code, True), rejected
