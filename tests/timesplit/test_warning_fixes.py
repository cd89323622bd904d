"""The commands in warnings and proposals are run as they are printed. They work, and they stop no InfluxDB write."""

import shlex

import httpx

from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from tests.timesplit.test_line_topics import SENT_MS, run

SECONDS = SENT_MS // 1_000
# The schema, the topic's settings, its only value, and the value of `x` after the fix.
CASES = [
    ({"x": "long"}, {}, b'{"x": 1.5}', 1.5),
    ({"x": "long"}, {}, b'{"x": "1.5"}', 1.5),
    ({"x": "long"}, {}, b'{"x": "text"}', "text"),
    ({"x": "long"}, {}, b'{"x": {"value": 3}}', 3),
    ({"x": "long"}, {}, b'{"inner": {"x": 3}}', 3),
    ({"x": "timestamp"}, {}, b'{"x": %d}' % SECONDS, SENT_MS),
    ({"x": "long"}, {}, b"m x=3i", 3),
]


async def query(nodes, topic, column):
    found = await nodes.http("GET", f"/topics/{topic}/events", format="json", columns=column, strict="false")
    return [row[column] for row in found["rows"]], found["meta"].get("warnings", [])


async def run_printed(nodes, command):
    await run(nodes, *shlex.split(command)[1:])


async def test_the_command_of_a_warning_removes_it(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        for number, (schema, configs, value, expected) in enumerate(CASES):
            name = f"t{number}"
            await nodes.http("POST", "/topics", {"name": name, "partitions": 1, "schema": schema, "configs": configs})
            await nodes.produce(name, 0, [Record(0, SENT_MS, None, value)])
            _, (warning,) = await query(nodes, name, "x")
            await run_printed(nodes, warning["command"])
            assert await query(nodes, name, "x") == ([expected], []), warning["message"]


async def test_a_proposed_index_and_an_attribute_for_mixed_values_work(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "t", "partitions": 1, "schema": {"x": "long"}})
        values = [b'{"host": "h%d", "x": 1}' % (at % 10) for at in range(30)] + [b'{"x": "many"}']
        await nodes.produce("t", 0, [Record(at, SENT_MS, None, one) for at, one in enumerate(values)])
        await run_printed(nodes, (await nodes.http("GET", "/topics/t/proposal"))["index"]["command"])
        assert [*nodes.node(1).topics.get("t").schema.indexes] == ["host"]
        _, (warning,) = await query(nodes, "t", "x")
        await run(nodes, "topics", "alter", "t", "--attribute", f"text={warning['message'].split('`')[-2]}")
        assert await query(nodes, "t", "text") == (["1"] * 30 + ["many"], [])


async def test_no_advice_about_points_in_seconds_stops_influx_writes(tmp_path):
    async def write(topic, **parameters):
        response = await client.post("/write", params={"db": topic, **parameters}, content=b"m x=1 %d" % SECONDS)
        assert response.status_code == 204, response.text

    async with (
        backup_nodes(tmp_path) as nodes,
        httpx.AsyncClient(base_url=f"http://{nodes.addresses[1][1]}", timeout=60, trust_env=False) as client,
    ):
        await write("t")
        _, (warning,) = await query(nodes, "t", "_ts")
        assert "precision=s" in warning["message"]
        # The command copies the stored records, and the message asks for the same options for new ones.
        options = warning["command"].partition(" t-timed ")[2]
        await run_printed(nodes, f"timesplit topics alter t {options}")
        await write("t")
        await write("t", precision="s")
        times, (warning,) = await query(nodes, "t", "_ts")
        assert times[1:] == [SENT_MS] * 2
        await run_printed(nodes, warning["command"])
        await write("t-timed", precision="s")
        assert await query(nodes, "t-timed", "_ts") == ([SENT_MS] * 4, [])

        await nodes.http("POST", "/topics", {"name": "sent", "partitions": 1})
        await nodes.produce("sent", 0, [Record(0, SENT_MS, None, b"m x=1 %d" % SECONDS)])
        await run_printed(nodes, (await nodes.http("GET", "/topics/sent/proposal"))["command"])
        await run(nodes, "topics", "copy", "sent", "inferred", "--time", "time")
        for name in ("sent", "inferred"):
            await write(name, precision="s")
            assert (await query(nodes, name, "_ts"))[0] == [SENT_MS] * 2
