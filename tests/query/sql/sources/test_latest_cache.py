"""`__latest` reads only what has changed since the last statement, and never serves a record that is gone."""

import json
import random
from itertools import product

import pyarrow as pa
import pytest

from sharding.api.consistency import Finality
from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.shards.commands.splits import RaiseLogStart
from store.limits import payload_size
from store.model.events import ALL_TIME, Record
from store.query import key_scan, latest_source
from store.query.latest_records import select_latest
from tests.query.sql.sources.test_latest_tables import list_warnings, produce, read
from tests.query.sql.test_service import REQUESTER, START_MS, run_sql_service
from tests.sharding.erasure.test_erasures import wait_for_erasure
from tests.sharding.streams.test_schema_lookup import TRADE, FakeRegistry, create_trades, lookup
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import avro
from tests.support.tiers import sampled
from tests.support.time_node import time_node
from tests.support.transactions import TransactionalProducer

KINDS = "stream", "plain", "compacted"


async def create(node, kind):
    if kind == "plain":
        return await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
    compaction = {"cleanup_policy": "compact", "view_enabled": "false", "max_compaction_lag_ms": "1"}
    return await node.create("t", **(compaction | {"delete_retention_ms": "1"} if kind == "compacted" else {}))


@pytest.fixture
def work(monkeypatch):
    """Count the keys that are scanned, and the records that are fetched."""
    counts, add, read_arrays = {"scanned": 0, "fetched": 0}, key_scan._HighestRanks.add, latest_source.read_arrays

    def count(name, block):
        counts[name] += len(block)
        return block

    monkeypatch.setattr(key_scan._HighestRanks, "add", lambda own, block: add(own, count("scanned", block)))
    monkeypatch.setattr(latest_source, "read_arrays", lambda a, block, b: read_arrays(a, count("fetched", block), b))
    return counts


def make_records(rng, step):
    keys = [b"k%d" % rng.randrange(30) for _ in range(rng.randrange(1, 25))]
    values = [{"n": rng.randrange(99), "word": rng.choice((None, "a", "é")), "u": {"v": rng.random()}} for _ in keys]
    return [
        Record(at, START_MS + step + rng.randrange(9), key, value, [("h", key)][: at % 2])
        for at, (key, one) in enumerate(zip(keys, values, strict=True))
        for value in [None if at and rng.random() < 0.2 else json.dumps(one).encode()]
    ]


async def compare_with_topic(sql, rng):
    columns = "_key, epoch_ms(_ts), _partition, _offset, _value, _headers, n, word, u.v"
    last = {(row[0], row[2]): row for row in await read(sql, f"SELECT {columns} FROM t ORDER BY _offset")}
    newest = {row[0]: row for row in sorted(last.values(), key=lambda row: row[1:4])}
    rows = sorted(row for row in newest.values() if row[4] is not None)
    spread = {key for (key, partition), row in last.items() if row[4] and (key, 1 - partition) in last}
    key = b"k%d" % rng.randrange(30)
    condition, keys = rng.choice([("=", {key}), ("<>", {*newest} - {key})])
    for table, wanted in ((f"t.__latest WHERE _key {condition} '{key.decode()}'", keys), ("t.__latest", {*newest})):
        expected = sorted((row for row in rows if row[0] in wanted), key=lambda row: row[1:4], reverse=True)
        assert await read(sql, f"SELECT n, word FROM {table} ORDER BY _ts DESC") == [row[6:8] for row in expected]
        assert sum(one.count for one in await list_warnings(sql, table) if "partitions" in one.cause) == len(
            spread & wanted
        )
    assert await read(sql, f"SELECT {columns} FROM t.__latest ORDER BY 1") == rows


@pytest.mark.parametrize("seed", [0, *(pytest.param(one, marks=pytest.mark.evidence) for one in range(1, 6))])
@pytest.mark.parametrize("kind", sampled(KINDS, quick_count=2))
async def test_the_table_follows_the_topic_through_every_change(tmp_path, kind, seed):
    rng, clock = random.Random(seed), FakeClock(START_MS + 86_400_000)
    async with time_node(tmp_path, clock, is_merged_in_process=True) as node, run_sql_service(node, tmp_path) as sql:
        topic = await create(node, kind)
        await (producer := TransactionalProducer(node.node, "p")).init()
        steps = ["rewrite", "erase", "abort", "rewrite", "expire", "alter", *["delete", "commit", "append"] * seed]
        for number, step in enumerate(["append", *(rng.sample(steps, len(steps)) if seed else steps)]):
            partition = node.node.partitions.get(topic, index := number % 2)
            if step == "rewrite" and kind == "stream":
                await node.seal(topic)
            elif step == "rewrite":
                clock.advance(200_000)
                await node.node.maintenance.packer.rewriter.rewrite_due()
            elif step == "erase":
                await node.node.erasures.erase("t", (await read(sql, "SELECT _key FROM t.__latest"))[0][0])
            elif step in {"abort", "commit"}:
                await producer.write(topic, index, make_records(rng, number), clock.now_ms())
                await read(sql, "SELECT n FROM t.__latest")
                await producer.end(is_commit=step == "commit")
            elif step == "expire" and kind == "stream":
                await node.node.shard_access.drop_runs(topic.topic_id, 1)
            elif step in {"expire", "delete"}:
                shard, chain = node.services.topics.shard_and_chain(node.node.streams.get("t")._local.topic, index)
                end = chain.last_stable_offset // 2
                is_deleted = step == "delete" and kind != "compacted"
                await (
                    partition.raise_log_start(end)
                    if is_deleted
                    else shard.submit(RaiseLogStart(topic.topic_id.bytes, index, end))
                )
            elif step == "alter":
                if kind != "stream" and await node.node.erasures.list_erasures("t"):
                    await wait_for_erasure(node, topic)  # Until then, the topic cannot become a stream.
                await alter_topic(node.node, "t", TopicChanges(schema={"n": "double from u.v", "word": "string"}))
            await append_with_retry(lambda own=partition: own, make_records(rng, number), clock.now_ms)
            await compare_with_topic(sql, rng)


@pytest.mark.parametrize("kind", KINDS)
async def test_a_statement_reads_only_new_records_even_if_a_later_one_overtakes_it(tmp_path, kind, work):
    clock, text = FakeClock(START_MS + 86_400_000), "SELECT count(*), sum(n) FROM t.__latest"
    async with time_node(tmp_path, clock, is_merged_in_process=True) as node, run_sql_service(node, tmp_path) as sql:
        topic = await create(node, kind)
        await produce(node, "t", 0, [(at, b"%d" % (at // 10), 1) for at in range(500)])
        assert (await read(sql, text), work) == ([(50, 50)], {"scanned": 500, "fetched": 50})
        caches = node.services.caches
        for cache, number in product((caches.derived, caches.columns, caches.recent), [*range(300)] * 2):
            cache.put((-1, number), "the entry of another scan", caches.configured_bytes_max // 100)
        await produce(node, "t", 0, [(600, b"0", 2)])
        earlier = await node.node.streams.get("t").take_snapshot(ALL_TIME, finality=Finality.IF_PASSED)
        await produce(node, "t", 0, [(1, b"1", 3), (2, b"2", None)])
        if kind == "stream":
            await node.seal(topic)
        for _ in range(2):
            assert (await read(sql, text), work) == ([(49, 52)], {"scanned": 503, "fetched": 52})
        [block] = select_latest(earlier.scan_plan, (), earlier.prefix).plan.sources[0].blocks(ALL_TIME, ())
        assert (block.offsets.tolist(), work["scanned"]) == ([*range(19, 500, 10), 500], 504)
        earlier.release()


async def test_a_condition_on_the_key_limits_the_reports_to_its_keys(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS)) as node, run_sql_service(node, tmp_path) as sql:
        await node.create("t")
        await produce(node, "t", 0, [(0, key, 1) for key in (b"a", b'"b"', b"c", None)])
        assert len(await list_warnings(sql, "t.__latest")) == 1
        await produce(node, "t", 0, [(0, b'"a"', 1)])
        counts = {"true": 2, "_key = 'c'": 0, "_key <> 'c'": 1, "_key <> 'a'": 0, "_key IS NULL": 1}
        assert {one: len(await list_warnings(sql, f"t.__latest WHERE {one}")) for one in counts} == counts


async def test_large_records_are_fetched_in_pieces_and_cached_in_part(tmp_path, monkeypatch, work):
    async with time_node(tmp_path, FakeClock(START_MS)) as node, run_sql_service(node, tmp_path) as sql:
        await create(node, "plain")
        await produce(node, "t", 0, rows := [(0, b"%0500d" % at, at) for at in range(20)])
        monkeypatch.setattr(payload_size, "PAYLOAD_BYTES_MAX", 3_000)
        monkeypatch.setattr("store.query.prefix_cache.PrefixCache.entry_bytes_max", 12_000)
        for _ in range(2):
            work["fetched"] = 0
            assert await read(sql, "SELECT 0, _key, n FROM t.__latest ORDER BY n") == rows
            assert (work["scanned"], work["fetched"] > 0) == (20, True)


async def produce_avro(node, **configs):
    topic, record = (
        (await create_trades(node, **configs)).topic,
        Record(0, START_MS, b"k", avro(TRADE, {"quantity": 3}, 7)),
    )
    await append_with_retry(lambda: node.node.partitions.get(topic, 0), [record], node.clock.now_ms)
    return topic


@pytest.mark.virtual_time
async def test_each_statement_reports_a_missing_schema(tmp_path):
    (registry := FakeRegistry()).is_down = True
    schemas = lookup(tmp_path, registry)
    async with (
        time_node(tmp_path, FakeClock(START_MS), schemas=schemas) as node,
        run_sql_service(node, tmp_path) as sql,
    ):
        await produce_avro(node, **{"cleanup.policy": "compact"})
        for _ in range(3):
            found = await sql.query("SELECT sum(quantity) FROM trades.__latest", (), REQUESTER)
            assert [batch[0].to_pylist() async for batch in found.batches] == [[None]]
            assert [*found.meta.freshness.missing_schemas] == [7]


@pytest.mark.virtual_time
async def test_the_rewrite_of_an_old_run_replaces_its_cached_nulls(tmp_path, monkeypatch):
    schemas, text = lookup(tmp_path, FakeRegistry()), "SELECT quantity FROM trades.__latest"
    async with (
        time_node(tmp_path, FakeClock(START_MS), schemas=schemas) as node,
        run_sql_service(node, tmp_path) as sql,
    ):
        topic = await produce_avro(node)
        with monkeypatch.context() as patch:
            patch.setattr("store.runs.writer.limit_writers", lambda _: None)
            patch.setattr("store.runs.writer.column_to_arrow", lambda *_: pa.nulls(1, pa.int64()))
            await node.seal(topic)
            assert await read(sql, text) == [(None,)]
        await node.merge_runs()
        assert await read(sql, text) == await read(sql, "SELECT quantity FROM trades") == [(3,)]
