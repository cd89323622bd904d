"""Undeclared fields are decoded once, and the cache changes neither a result nor a warning."""

import json
import random
from collections import Counter
from itertools import cycle

import duckdb
import pyarrow as pa
import pytest

from query.decoding.decoder import RecordDecoder
from sharding.api.topics import NewTopic
from store.encoding.compression import Compression
from store.errors import InvalidQueryError
from store.limits import payload_size
from store.model.events import Record
from store.model.schema import Schema
from store.packs import time_scan
from store.query import ordered_scan, record_blocks
from store.records.batches import encode_batch
from tests.query.sql.sources.fields.test_resolver import Topics, limit_searches, open_topics, to_rows
from tests.query.sql.test_service import REQUESTER, START_MS, run_query, run_sql_service
from tests.sharding.remote import pack_sites
from tests.sharding.remote.pack_sites import short_pauses  # noqa: F401
from tests.support import partitions
from tests.support.partitions import append_with_retry
from tests.support.polling import until_true
from tests.support.services import pause_service
from tests.support.tiers import sampled

SCHEMA = Schema.of({"n": "long"})
IN_RANGE = f"epoch_ms(_ts) >= {START_MS + 130} AND epoch_ms(_ts) < {START_MS + 470}"
# Each statement has the condition on the records whose dropped values it must count.
STATEMENTS = {
    "SELECT word, count(*), sum(geo.x), max(n) FROM t WHERE n <> 3 OR geo.x > 8 GROUP BY 1 ORDER BY 1": "true",
    f"SELECT n, geo.x FROM t WHERE word = 'w1' AND {IN_RANGE} ORDER BY _ts, _partition, _offset": IN_RANGE,
    "SELECT median(geo.x), count(rare) FROM t WHERE (word LIKE '%2' OR _key = 'k1') AND _partition < 9": "true",
    "SELECT sum(geo.x) FROM t WHERE n > 3": "true",
    f"SELECT median(geo.x) FROM t WHERE _key IN ('k1', 'k2', 'k3', 'k4') AND {IN_RANGE}": IN_RANGE,
    "SELECT n, _key FROM t WHERE geo.x > 9 AND n > 4 ORDER BY _ts DESC, _partition DESC, _offset DESC LIMIT 7": None,
}


@pytest.fixture
def work(monkeypatch) -> Counter:
    """Make blocks small, and count the decoded records."""
    counts, decode = Counter(), RecordDecoder.decode

    def count_and_decode(self, batch, *others):
        counts["records"] += len(batch)
        return decode(self, batch, *others)

    limit_searches(monkeypatch, VERIFIED=20)
    monkeypatch.setattr(RecordDecoder, "decode", count_and_decode)
    monkeypatch.setattr(time_scan, "FRAME_BYTES", 1_000)
    monkeypatch.setattr(record_blocks, "BLOCK_EVENTS", 64)
    return counts


async def produce(topics: Topics, rows: list[dict], batch_count: int) -> None:
    node, rng = topics.node.node, random.Random(len(rows))
    for partition in [0, 1] * (batch_count // 2):
        records, log = [], node.partitions.get(node.topics.get("t"), partition)
        for at in range(20):
            value = {"n": rng.randrange(-2, 9), "word": rng.choice(["w1", "w2", "w3", None])}
            value |= {"rare": 1} if len(rows) == 333 else {}
            geo = None if len(rows) % 23 == 5 else {"x": rng.randrange(40) / 2 + 0.25}
            time_ms, key = START_MS + len(rows) - rng.choice([0, 0, 1, 45]), b"k%d" % rng.randrange(9)
            records.append(Record(at, time_ms, key, json.dumps(value | {"geo": geo or "unknown"}).encode()))
            place = {"_ts": time_ms, "_partition": partition, "_offset": len(rows), "_key": key}
            rows.append({"rare": None, "geo": geo, **value, **place})
        await append_with_retry(lambda log=log: log, records, topics.node.clock.now_ms)


async def check(topics: Topics, rows: list[dict], plain: duckdb.DuckDBPyConnection) -> list:
    plain.register("t", pa.Table.from_pylist(rows))
    warnings = []
    for text, counted in STATEMENTS.items():
        result = await topics.sql.query(text, (), REQUESTER)
        found = to_rows(pa.Table.from_batches([one async for one in result.batches], result.schema))
        assert found == plain.sql(text.replace("epoch_ms", "")).fetchall(), text
        warnings.append(own := [one for one in result.meta.warnings if one.columns == ["geo.x"]])
        if counted:
            dropped = f"SELECT count_if(geo IS NULL), count(*) FROM t WHERE {counted.replace('epoch_ms', '')}"
            assert [(one.count, one.total) for one in own] == plain.sql(dropped).fetchall(), text
    return warnings


@pytest.mark.parametrize(
    "schema", sampled([None, SCHEMA, SCHEMA.indexed_by(["n"])], quick_count=2), ids=["plain", "stream", "indexed"]
)
async def test_cached_fields_give_duckdbs_results_and_exact_counts(tmp_path, monkeypatch, work, schema):
    rows, plain, codecs = [], duckdb.connect(), cycle(Compression)
    monkeypatch.setattr(partitions, "encode_batch", lambda *a, **k: encode_batch(*a, **k, compression=next(codecs)))
    async with open_topics(tmp_path) as topics:
        node = topics.node.node
        await pause_service("erase")
        topic = await node.topic_admin.create_topic(NewTopic(name="t", partitions=2, schema=schema))
        await produce(topics, rows, 20)
        if schema:
            await topics.node.seal(topic)
        await produce(topics, rows, 10)
        warnings = await check(topics, rows, plain)
        assert await check(topics, rows, plain) == warnings
        work.clear()
        [(_, plan), *_] = await topics.rows(f"EXPLAIN {next(iter(STATEMENTS))}")
        assert ("4 rows from the store" in plan, work["records"]) == (True, 0)
        await produce(topics, rows, 2)
        await topics.rows(next(iter(STATEMENTS)))
        assert 0 < work["records"] < len(rows) / 2

        await node.erasures.erase("t", key := next(one["_key"] for one in rows if one["_key"] != rows[333]["_key"]))
        (cache := node.time.caches).remove_released()
        assert cache.derived.size_bytes == cache.keys.size_bytes == 0
        # Blocks are also too large for one fetch, and overlap too much for an ordered scan.
        monkeypatch.setattr(payload_size, "PAYLOAD_BYTES_MAX", 1_500)
        monkeypatch.setattr(ordered_scan, "BUFFERED_EVENTS_MAX", 0)
        await check(topics, [one for one in rows if one["_key"] != key], plain)


async def test_a_type_does_not_depend_on_earlier_statements(tmp_path):
    long = "0.12345678901234567890123"
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [b'{"x": %s, "price": "9.5"}' % long.encode(), {"x": 0.5, "price": "10.5"}])
        for _ in range(2):
            assert ["round" in one.cause for one in await topics.warnings("SELECT sum(x) FROM t")] == [True]
            assert await topics.rows("SELECT x, price FROM t ORDER BY _ts") == [(long, "9.5"), ("0.5", "10.5")]
            with pytest.raises(InvalidQueryError, match="TRY_CAST"):
                await topics.rows("SELECT count(*) FROM t WHERE price > '9'")


async def test_each_compaction_removes_its_records_from_the_results(tmp_path):
    async with open_topics(tmp_path) as topics:
        node, configs = topics.node.node, {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}
        for first, keys in enumerate([[b"a", b"a", b"b", b"c"], [b"a"], [b"b"]], 1):
            await topics.produce("t", [{"n": 1}] * len(keys), keys, configs=configs)
            await topics.rows("SELECT sum(n) FROM t")
            topics.node.clock.advance(200_000)
            await node.maintenance.packer.rewriter.rewrite_due()
            history = node.partitions.get(topic := node.topics.get("t"), 0)._shard.history
            await until_true(lambda: history.compacted_end(topic.topic_id.bytes, 0) == first + 3, deadline_s=30)  # noqa: B023
            expected = [(first + at, 1) for at in range(3)]
            assert await topics.rows("SELECT _offset, n FROM t ORDER BY _ts") == expected


async def test_a_declaration_ends_the_warning_about_a_spelling(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"user_id": 1}, {"userId": 2}], schema=Schema.of({"n": "long"}))
        assert await topics.warnings(text := "SELECT sum(user_id) FROM t")
        await topics.run_command("timesplit topics alter t --attribute userId=long")
        assert not await topics.warnings(text)


async def test_results_follow_eviction_and_retention(tmp_path, monkeypatch):
    async def check_from(first, end):
        found = await run_query(sql, "SELECT count(n), sum(n) FROM t WHERE n >= 0")
        assert to_rows(found) == [(end - first, sum(range(first, end)))]

    monkeypatch.setattr(pack_sites, "make_value", lambda n: json.dumps({"n": n, "pad": "x" * 3_000}).encode())
    async with (
        pack_sites.pack_site(tmp_path, pack_sites.EVICTED) as site,
        run_sql_service(site.running[0], tmp_path) as sql,
    ):
        for end in (100, 200):
            await site.write(end - 100, end, step_ms=1_000)
            await check_from(0, end)
            await site.until_evicted(end - 70)
            await check_from(0, end)
        await site.configure({"retention.ms": "90000"})
        await site.first.maintenance.retention.expire_all()
        assert 0 < site.partition.log_start < 200
        await check_from(site.partition.log_start, 200)
