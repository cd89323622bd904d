"""Workers apply late updates and publish late rows, `verify` agrees with them, and their remedies work."""

import asyncio
import shlex
import time

import faust
import orjson
import pytest
from aiokafka import AIOKafkaProducer

import cep
from cep.errors import SourceError
from cep.runtime import runner as shell
from cep.runtime.runner import get_merge_outputs
from cep.runtime.verify import fetch_published_range, verify_outputs
from tests.cep.apps.rates import make_app
from tests.support.last_release import FORMAT_8_RELEASE, ROOT, export_last_release
from tests.support.polling import until_true
from tests.support.tiers import sampled
from timesplit.cli import program

from .test_app import T0, read_published, worker
from .test_changes import _intervals, node  # noqa: F401 - fixtures
from .test_input_decoding import running, wait_for_error, wait_for_warning

pytestmark = pytest.mark.clients

MANUAL = {"lateness.ms": "600000", "idle.ms": "600000"}


class Topics:
    """A topic and its table. An event is (milliseconds after T0, key, x)."""

    def __init__(self, served, name, **table):
        self.node, self.name, self.table = served, name, f"{name}_zones"
        spec = {"partitions": 1, "schema": {"g": "string", "x": "long"}, "configs": MANUAL}
        served.post_json("/api/v1/topics", {"name": name, **spec})
        served.post_json("/api/v1/topics", {"name": self.table, "partitions": 1, **(table or spec)})

    async def send(self, topic, *events, tick=None):
        async with AIOKafkaProducer(bootstrap_servers=self.node.kafka) as producer:
            for ms, key, x in events:
                await producer.send(topic, x and orjson.dumps({"g": key, "x": x}), key.encode(), timestamp_ms=T0 + ms)
        if tick:
            self.node.post_json(f"/api/v1/topics/{topic}/ticks", {"watermark": T0 + tick})

    async def expect(self, values, column="x_right"):
        rows = await asyncio.to_thread(
            read_published, self.node, f"{self.name}_out", len(values), is_unique=True, within_s=30
        )
        assert [row.get(column) for row in rows] == values

    async def run(self, app, values, column="x_right"):
        async with running(app) as runner:
            await until_true(lambda: runner._active_tasks)
            await self.expect(values, column)

    def follow(self, message, *indexes):
        """Run the indented commands or statements of a message."""
        lines = [line.strip() for line in message.splitlines() if line.startswith("  ")]
        for line in map(lines.__getitem__, indexes):
            if line.startswith("CREATE"):
                self.node.post_json("/api/v1/sql", {"q": line})
            else:
                assert not program.main([*shlex.split(line)[1:], "--http", self.node.http], standalone_mode=False)


@pytest.fixture
def make_topics(node):  # noqa: F811
    return lambda name, **table: Topics(node, name, **table)


async def count_verified(app, **span):
    merges = get_merge_outputs(app)
    (found,) = await verify_outputs(app, merges, (await fetch_published_range(app, merges))._replace(**span))
    assert found.is_correct, found
    return found.agree_count


@pytest.mark.parametrize("key", sampled([None, "g"], quick_count=1))
async def test_a_late_update_applies_unless_its_key_has_a_newer_one(make_topics, key):
    one = make_topics(f"rates{key}")
    await one.send(one.table, (0, "a", 1), (8, "b", 1), (8, "c", None), tick=10)
    await one.send(one.name, (10, "a", 1), (11, "a", 1), (11, "b", 1), (11, "c", 1), tick=20)
    await one.run(make_app(one.name, one.node.kafka, key=key), [1])
    await one.send(one.table, (5, "a", 2), (5, "b", 2), (5, "c", 2), tick=20)
    await one.run(app := make_app(one.name, one.node.kafka, key=key), [1, 2, 1, None])
    assert await count_verified(app) == 4


@pytest.mark.evidence
async def test_an_app_of_release_0_2_keeps_its_rows(make_topics, tmp_path):
    one = make_topics("released")
    release = {
        "PYTHONPATH": f"{export_last_release(FORMAT_8_RELEASE)}:{ROOT}",
        "PYTHONSAFEPATH": "1",
        "TIMESPLIT_PURE": "1",
    }

    await one.send(one.name, *((ms, "a", 1) for ms in (15, 28, 35, 45)), tick=50)
    await one.send(one.table, (0, "a", 1), tick=10)
    await one.send(one.table, (5, "a", 2), tick=20)
    with worker(one.node, one.name, "", "", tmp_path, module="tests.cep.apps.rates", **release) as process:
        await one.expect([1])
        process.terminate()
        process.wait(60)
    app = make_app(one.name, one.node.kafka)
    assert await count_verified(app) == 1
    await one.send(one.table, tick=30)
    await one.send(one.table, (25, "a", 3), tick=40)
    await one.run(app, [1, 1, 3])
    assert await count_verified(app) == 3


@pytest.mark.parametrize("is_remote", [False, True])
async def test_the_option_that_the_warning_names_publishes_each_late_row_once(make_topics, caplog, is_remote):
    one = make_topics(f"alerts{is_remote}")

    def alerts(**options):
        app = faust.App(one.name, broker=(broker := f"kafka://{one.node.kafka}"), topic_partitions=1)
        high = cep.merge(app, one.name, reports=False).filter(cep.col("x") > 1)
        high.to(f"{one.name}_out", exactly_once=True, broker=broker if is_remote else None, **options)
        return app

    await one.send(one.name, (10, "a", 2), tick=10)
    await one.send(one.name, (5, "a", 3), (20, "a", 4), tick=20)
    await one.run(alerts(), [2, 4], "x")
    assert "include_late=True" in caplog.text
    await one.send(one.name, (6, "a", 5), (30, "a", 6), tick=30)
    await one.run(alerts(include_late=True), [2, 4, 5, 6], "x")
    await one.send(one.name, (25, "a", 7), (26, "a", 1), tick=40)
    assert is_remote or await count_verified(alerts(include_late=True)) == 1
    await one.run(app := alerts(include_late=True), [2, 4, 5, 6, 7], "x")
    assert is_remote or await count_verified(app, end_ms=T0 + 27) == 1


async def test_the_commands_for_an_idle_table_release_its_events(make_topics, monkeypatch):
    monkeypatch.setattr(shell, "IDLE_TABLE_S", 0.1)
    one = make_topics("idle", schema={"x": "long"}, configs={"idle.ms": "100"})
    await one.send(one.table, (0, "a", 7), tick=10)
    await one.send(one.name, (15, "a", 1), tick=20)
    async with running(make_app(one.name, one.node.kafka)) as runner:
        await wait_for_warning(runner, "idle.advance.ms")
        await asyncio.to_thread(one.follow, "\n".join(runner._decoding.warnings.texts), 0, 1)
        await one.send(one.name, (time.time_ns() // 10**6 - T0 + 1, "a", 1))
        one.node.post_json(f"/api/v1/topics/{one.name}/splits/seal", None)
        await one.expect([7, 7])
        await until_true(lambda: not runner._decoding.warnings.texts)


@pytest.mark.parametrize("index", sampled([1, 0], quick_count=1))
async def test_the_commands_for_a_topic_without_views_let_the_app_run(make_topics, index):
    table = {"schema": {"x": "long"}, "configs": {"view.enabled": "false"}} if index else {"configs": {}}
    one = make_topics(f"plain{index}", **table)
    await one.send(one.table, (0, "a", 7))
    await one.send(one.name, (15, "a", 1), tick=20)
    async with running(make_app(one.name, one.node.kafka)) as runner:
        await wait_for_error(runner, SourceError, "no schema")
    await asyncio.to_thread(one.follow, str(runner.crash_reason), index)
    await one.send(one.table, tick=20)
    await one.run(make_app(one.name, one.node.kafka), [7])


async def test_the_statement_for_a_compacted_table_joins_it(make_topics):
    one = make_topics("compacted", configs={"cleanup.policy": "compact"})
    await one.send(one.table, (99, "a", 7))
    await one.send(one.name, (15, "a", 1), (16, "b", 2), tick=20)
    async with running(make_app(one.name, one.node.kafka)) as runner:
        await wait_for_error(runner, SourceError, "is compacted")
    one.follow(str(runner.crash_reason), 0)
    query = {"q": f"SELECT x, x_right FROM {one.name}_{one.table} ORDER BY x"}
    expected = [{"x": 1, "x_right": 7}, {"x": 2, "x_right": None}]
    await until_true(lambda: one.node.post_json("/api/v1/sql", query)["rows"] == expected)


async def test_an_alert_is_published_while_only_late_events_keep_arriving(make_topics):
    one = make_topics("behind", schema={"x": "long"}, configs={"idle.ms": "1000"})
    app = faust.App(one.name, broker=f"kafka://{one.node.kafka}", topic_partitions=1)
    cep.merge(app, one.table, reports=False).filter(cep.col("x") > 1).to(f"{one.name}_out", include_late=True)
    await one.send(one.table, (10, "a", 2), tick=10)
    await one.send(one.table, (5, "a", 3))
    alerted = asyncio.ensure_future(one.run(app, [2, 3], "x"))
    while not alerted.done():
        await one.send(one.table, (5, "a", 1))
        await asyncio.wait([alerted], timeout=0.1)
    await alerted
