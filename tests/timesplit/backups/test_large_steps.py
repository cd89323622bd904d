"""A restore needs no memory for a topic's records, however many of them one tick cuts or no tick has cut."""

import asyncio
import json
import tarfile
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest

from sharding.errors import NotLeaderError
from store.model.events import TIMESTAMP_MS_MAX, Record
from tests.support.backup_nodes import backup_nodes
from tests.support.built_in_registry import record_schema
from tests.support.polling import until_true
from tests.support.registry_fixtures import avro
from tests.support.services import paused_service
from tests.support.tiers import sampled
from tests.support.transactions import TransactionalProducer
from tests.support.view_node import serve_views
from timesplit.backups import topic_loader
from timesplit.backups.topic_loader import TopicLoader

from .test_backup_equality import RELEASED
from .test_backup_histories import T0, describe, settle
from .test_schema_registry import import_schema

LIMIT_BYTES = 400_000
BATCH_COUNT, BATCH_RECORDS = 4, 250
EVENT_COUNT = 2 * BATCH_COUNT * BATCH_RECORDS
# With this schema, an index of all events would take about twice the limit.
ATTRIBUTES = {"n": "long"} | {f"absent{number}": "long" for number in range(40)}
STREAM = {"schema": json.dumps(ATTRIBUTES), "lateness.ms": "0", "idle.ms": "30", "tick.ms": "10", "recovery.ms": "0"}


@asynccontextmanager
async def small_nodes(folder, size=1, configs=None):
    """Start nodes with little memory that have the empty topic `source`."""
    async with backup_nodes(folder, size, components={"memory": {"bytes_max": LIMIT_BYTES}}) as nodes:
        await nodes.http("POST", "/topics", {"name": "source", "partitions": 2, "configs": configs or {}})
        yield nodes


def set_memory_limit(nodes, size_bytes):
    for member in nodes.running:
        member.node.maintenance.memory.bytes_max = size_bytes


def make_batch(number):
    numbers = range(number * BATCH_RECORDS, (number + 1) * BATCH_RECORDS)
    return [Record(row, T0 + n, b"k%d" % (n % 50), b'{"n":%d}' % n) for row, n in enumerate(numbers)]


async def write_events(nodes):
    for number in range(2 * BATCH_COUNT):
        await nodes.produce("source", number % 2, make_batch(number))


def get_local(member, name):
    return member.services.topics.find_local(member.node.topics.get(name).topic_id.bytes)


async def restore_unindexed(nodes, name, new_name):
    """Restore a topic, and check that no node has indexed it after the load, although its status was requested."""
    loop, load = asyncio.get_running_loop(), TopicLoader.load

    async def check_loaded():
        for member in nodes.running:
            client = nodes.client(member.node_id)
            for resource in "watermark", "partitions", "splits", "lateness":
                await asyncio.to_thread(client.request, "GET", f"/topics/{new_name}/{resource}")
            assert get_local(member, new_name).live_index is None

    def load_and_check(loader):
        notes = load(loader)
        if loader.name == new_name:
            asyncio.run_coroutine_threadsafe(check_loaded(), loop).result()
        return notes

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TopicLoader, "load", load_and_check)
        return await nodes.restore(name, new_name)


async def wait_until_final(nodes, name):
    """Wait for the seal of a backlog, which a query may not outlast, and then for the watermark."""

    def is_indexed(member):
        local = get_local(member, name)
        return local.live_index is not None and not local.is_indexing

    await nodes.until(lambda: all(map(is_indexed, nodes.running)), what=f"{name} is indexed")
    await settle(nodes, name)


async def check_copy(nodes, tick_count):
    for name in "source", "copy":
        await wait_until_final(nodes, name)
    expected, found = [await describe(nodes, name, tick_count) for name in ("source", "copy")]
    for name, value in expected.items():
        assert found[name] == value, name


@pytest.mark.parametrize("size", sampled([1, 3], quick_count=1))
async def test_a_converted_backlog_is_restored_with_its_hidden_events(tmp_path, size):
    async with small_nodes(tmp_path, size) as nodes:
        # The conversion is quicker without throttling, and has the same first tick.
        set_memory_limit(nodes, 100 * LIMIT_BYTES)
        await write_events(nodes)
        await nodes.configure("source", STREAM)
        await wait_until_final(nodes, "source")
        await nodes.http("POST", "/topics/source/splits/seal")
        # Events are then hidden both in the large split and among the unsealed ones.
        await nodes.produce("source", 0, make_batch(2 * BATCH_COUNT)[:10])
        await wait_until_final(nodes, "source")
        async with paused_service("erase"):
            await nodes.node(1).erasures.erase("source", b"k3")
            await nodes.at_leader("source", 1, lambda partition: partition.raise_log_start(300))
            (saved,) = (await nodes.backup("source")).topics
        assert saved.hidden_events
        set_memory_limit(nodes, LIMIT_BYTES)

        assert (await restore_unindexed(nodes, "source", "copy")).notes == []
        await check_copy(nodes, saved.tick)


async def test_a_spread_stream_is_indexed_on_each_node_when_its_restore_ends(tmp_path):
    async with backup_nodes(tmp_path, 2) as nodes:
        body = {"name": "source", "partitions": 2, "replication_factor": 1, "configs": STREAM}
        await nodes.http("POST", "/topics", body)
        for number in range(4):
            await nodes.produce("source", number % 2, make_batch(number)[:10])
            if number == 1:
                await nodes.http("POST", "/topics/source/splits/seal")
        await nodes.backup("source")

        await restore_unindexed(nodes, "source", "copy")
        assert all(one.services.topics.is_spread(get_local(one, "copy").topic) for one in nodes.running)
        leader = await nodes.wait_for_leader(nodes.node(1).topics.get("copy"), 0)

        def is_final():
            with suppress(NotLeaderError):
                return leader.partition("copy.__time", 0).high_watermark == 40

        await nodes.until(is_final, what="all events are final")
        ((_, _, rows),) = await nodes.read_log("copy.__time", 1)
        assert [row.value for row in rows] == [row.value for number in range(4) for row in make_batch(number)[:10]]


async def test_one_long_transaction_is_restored(tmp_path):
    async with small_nodes(tmp_path, configs=STREAM) as nodes:
        producer = TransactionalProducer(nodes.node(1), "long")
        await producer.init()
        for number in range(2 * BATCH_COUNT):
            await producer.write(nodes.node(1).topics.get("source"), number % 2, make_batch(number), nodes.now_ms())
        await producer.end(is_commit=True)
        partitions = [nodes[1].partition("source", index) for index in range(2)]
        await nodes.until(lambda: all(one.last_stable_offset > EVENT_COUNT // 2 for one in partitions), what="commit")
        await wait_until_final(nodes, "source")
        (saved,) = (await nodes.backup("source")).topics

        assert (await restore_unindexed(nodes, "source", "copy")).record_count == EVENT_COUNT
        await check_copy(nodes, saved.tick)


async def test_a_remainder_that_does_not_fit_is_sealed_after_the_restore(tmp_path):
    async with small_nodes(tmp_path, configs=STREAM | {"lateness.ms": str(TIMESTAMP_MS_MAX)}) as nodes:
        set_memory_limit(nodes, 100 * LIMIT_BYTES)
        await write_events(nodes)
        (saved,) = (await nodes.backup("source")).topics
        assert saved.history.split_ticks == []
        await nodes.node(1).topic_admin.delete_topic("source")
        set_memory_limit(nodes, LIMIT_BYTES)

        assert (await restore_unindexed(nodes, "source", "copy")).record_count == EVENT_COUNT
        await nodes.configure("copy", STREAM)
        await wait_until_final(nodes, "copy")
        await nodes.until(lambda: get_local(nodes[1], "copy").history.published, what="the remainder is sealed")
        ((_, _, rows),) = await nodes.read_log("copy.__time", 1)
        assert [(row.offset, row.timestamp_ms) for row in rows] == [(n, T0 + n) for n in range(EVENT_COUNT)]


async def test_a_backfilled_materialized_view_is_restored(tmp_path):
    time = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
    async with backup_nodes(tmp_path) as nodes, serve_views(nodes.node(1), tmp_path, time) as one:
        await one.create_source()
        await one.write(*((n, n) for n in range(100)))
        await one.close_before(1_000)
        await one.define("SELECT _ts, _key, n FROM t")
        await one.catch_up()
        await one.node.streams.get("v").seal()
        await nodes.backup("v")

        await restore_unindexed(nodes, "v", "copy")
        assert await one.rows(name="copy") == [(n, n) for n in range(100)]
        assert await nodes.read_log("copy.__time", 1) == await nodes.read_log("v.__time", 1)


async def test_a_compacted_topic_with_a_schema_is_restored(tmp_path):
    async with small_nodes(tmp_path, configs=STREAM | {"cleanup.policy": "compact"}) as nodes:
        await write_events(nodes)
        await nodes.backup("source")

        await restore_unindexed(nodes, "source", "copy")
        assert await nodes.read_log("copy", 2) == await nodes.read_log("source", 2)


async def test_a_backup_in_the_first_format_is_restored_without_an_index(tmp_path):
    with tarfile.open(RELEASED / "backup.tar.xz") as archive:
        archive.extractall(tmp_path)
    async with small_nodes(tmp_path) as nodes:
        restored = await restore_unindexed(nodes, "trades", "copy")
        counted = await nodes.http("GET", "/topics/copy/aggregate", format="json")
        assert counted["rows"][0]["count"] == restored.record_count


async def test_restored_runs_have_the_attributes_of_registry_values(tmp_path):
    schema = record_schema(n="long")
    async with backup_nodes(tmp_path / "old") as source, backup_nodes(tmp_path / "new", seed=1) as target:
        target.backup_storage = source.backup_storage
        await import_schema(source, "t-value", schema, 1)
        await source.http("POST", "/topics", {"name": "t", "schema": {"n": "long"}})
        await source.produce("t", 0, [Record(0, T0, None, avro(json.loads(schema), {"n": 7}, 1))])
        await source.http("POST", "/topics/t/splits/seal")
        await source.backup()

        async with paused_service("run merges"):
            await restore_unindexed(target, "t", "t")
            (manifest,) = get_local(target[1], "t").history.published
        assert not manifest.missing_schemas


async def test_a_split_ends_earlier_if_its_ticks_have_many_partitions(tmp_path, monkeypatch):
    monkeypatch.setattr(topic_loader, "REQUEST_TICKS_MAX", 1)
    monkeypatch.setattr(topic_loader, "SPLIT_CUT_OFFSETS", 2)
    async with small_nodes(tmp_path, configs=STREAM) as nodes:
        for number in range(3):
            await nodes.produce("source", 0, make_batch(number)[:1])
            await settle(nodes, "source")
        (saved,) = (await nodes.backup("source")).topics
        assert saved.history.split_ticks == []

        await nodes.restore("source", "copy")
        assert len(get_local(nodes[1], "copy").history.published) == 3
        await check_copy(nodes, saved.tick)
