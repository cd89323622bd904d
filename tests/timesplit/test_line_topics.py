"""Topics with `value.format=line`, from the first warning to sealing, inserts, backups and copies."""

import asyncio
import shlex

import httpx
from click.testing import CliRunner

from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from timesplit.cli import program

T0 = 1_600_000_000_000
SENT_MS = T0 + 86_400_000
LINE_TOPIC = {"name": "t", "partitions": 1, "schema": {"used": "double"}, "configs": {"value.format": "line"}}


def make_line(number):
    return b"disk,cpu=%d used=%d.5,free=1600000000i %d000000" % (number, number, T0 + number)


async def produce(nodes, *values):
    await nodes.produce("t", 0, [Record(row, SENT_MS, b"k%d" % row, value) for row, value in enumerate(values)])


async def run(nodes, *arguments):
    environment = {"TIMESPLIT_HTTP": nodes.addresses[1][1]}
    result = await asyncio.to_thread(CliRunner().invoke, program, arguments, env=environment, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


async def query(nodes, column="used", topic="t"):
    found = await nodes.http("GET", f"/topics/{topic}/events", format="json", columns=column)
    return [row[column] for row in found["rows"]], found["meta"].get("warnings", [])


async def test_a_warning_names_the_setting_which_then_applies_to_sealed_records_copies_and_backups(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", LINE_TOPIC | {"configs": {}})
        await produce(nodes, make_line(0), make_line(1) + b"\n")
        await nodes.seal(nodes.node(1).topics.get("t"))
        values, (warning,) = await query(nodes)
        assert (values, warning["command"]) == ([None, None], "timesplit topics alter t --config value.format=line")

        await run(nodes, *shlex.split(warning["command"])[1:])
        assert await query(nodes) == ([0.5, 1.5], [])
        await produce(nodes, make_line(2))
        await nodes.seal(nodes.node(1).topics.get("t"))
        await run(nodes, "topics", "alter", "t", "--attribute", "cpu=string")
        assert await query(nodes, "cpu") == (["0", "1", "2"], [])

        await nodes.backup()
        await nodes.restore("t", "restored")
        assert await query(nodes, topic="restored") == ([0.5, 1.5, 2.5], [])
        await run(nodes, "topics", "copy", "t", "timed", "--time", "time")
        assert await query(nodes, topic="timed") == ([0.5, 1.5, 2.5], [])
        ((_, _, records),) = await nodes.read_log("timed", 1)
        assert [one.timestamp_ms for one in records] == [T0, T0 + 1, T0 + 2]


async def test_propose_sets_the_format_and_queries_warn_of_records_that_are_not_one_point(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "t", "partitions": 1})
        await produce(nodes, make_line(0), make_line(1))
        await run(nodes, "topics", "propose", "t", "--apply")
        topic = await nodes.http("GET", "/topics/t")
        assert topic["configs"]["value.format"] == "line"
        assert topic["declarations"] == {
            "measurement": "string", "cpu": "string", "used": "double", "free": "long", "time": "timestamp(ns)"
        }  # fmt: skip
        assert await query(nodes) == ([0.5, 1.5], [])

        await produce(nodes, make_line(2) + b"\n" + make_line(3))
        values, (warning,) = await query(nodes)
        assert (values, warning["problem"], warning["offset"]) == ([0.5, 1.5, 2.5], "multiline", 2)
        await produce(nodes, b"disk used=full")
        _, (warning, _) = await query(nodes)
        assert (warning["problem"], warning["offset"]) == ("unreadable", 3)
        assert "'full' is not a valid field value" in warning["cause"]


async def test_the_proposed_index_works_and_its_series_copy_is_restored(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "t", "partitions": 1})
        await produce(nodes, *(make_line(number % 10) for number in range(100)))
        (line,) = (one for one in (await run(nodes, "topics", "propose", "t")).splitlines() if "--indexes" in one)
        assert "half" in line
        await run(nodes, *shlex.split(line.partition("run: timesplit")[2]))
        await nodes.seal(nodes.node(1).topics.get("t"))
        await nodes.backup()
        await nodes.restore("t", "restored")
        assert nodes.node(1).topics.get("restored").schema.series == ("cpu",)
        found = await nodes.http("GET", "/topics/restored/aggregate", format="json", agg="count", where="cpu='3'")
        assert found["rows"][0]["count"] == found["meta"]["plan"]["events"] == 10


async def test_inserts_and_loads_store_lines_as_they_are_written(tmp_path):
    async with (
        backup_nodes(tmp_path) as nodes,
        httpx.AsyncClient(base_url=f"http://{nodes.addresses[1][1]}/api/v1", timeout=60, trust_env=False) as client,
    ):
        await nodes.http("POST", "/topics", LINE_TOPIC)
        await nodes.wait_for_leader(nodes.node(1).topics.get("t"), 0)
        stored = await client.post("/topics/t/records?positions=false", content=make_line(0) + b"\r\n" + make_line(1))
        assert stored.json() == {"ack": "quorum", "count": 2}
        (tmp_path / "points.lp").write_bytes(make_line(2))
        await run(nodes, "load", "t", str(tmp_path / "points.lp"))
        await nodes.http("POST", "/topics/t/records", {"records": [{"value": {"used": 3.5}, "timestamp": T0 + 3}]})
        await nodes.configure("t", {"event.time.path": "time", "event.time.missing": "reject"})
        untimed = await client.post("/topics/t/records?time=now", content=make_line(4) + b"\ndisk used=1\n")
        assert (untimed.is_client_error, "line 2" in untimed.json()["detail"]) == (True, True)
        await client.post("/topics/t/records?time=now", content=make_line(4) + b"\n")

        ((_, _, records),) = await nodes.read_log("t", 1)
        assert [one.timestamp_ms for one in records] == [*range(T0, T0 + 5)]
        assert [records[row].value for row in (0, 1, 2, 4)] == [*map(make_line, (0, 1, 2, 4))]
        assert (await query(nodes))[0] == [0.5, 1.5, 2.5, 3.5, 4.5]
