"""The table `topic.__latest` has the last record of each key in log order."""

import json
import random
import re

import pytest

from sharding.access.interfaces import Operation, Principal, Requester
from sharding.api.topics import NewTopic
from sharding.errors import TopicForbiddenError
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.shards.commands.splits import RaiseLogStart
from store.decoding.schema_cache import SchemaKind, SchemaText
from store.errors import InvalidQueryError, QueryTooLargeError
from store.model.events import Record
from store.query import key_index, key_scan, latest_records
from tests.query.sql.test_service import REQUESTER, START_MS, run_query, run_sql_service
from tests.sharding.access.samples import acl
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.services import pause_service
from tests.support.time_node import time_node
from tests.support.transactions import TransactionalProducer


async def produce(node, name, partition, rows):
    """Append (milliseconds, key, number) rows. A number of None is a tombstone."""
    records = [
        Record(at, START_MS + ms, key, None if n is None else json.dumps({"n": n}).encode())
        for at, (ms, key, n) in enumerate(rows)
    ]
    topic = node.node.topics.get(name)
    await append_with_retry(lambda: node.node.partitions.get(topic, partition), records, node.clock.now_ms)


async def read(sql, text, requester=REQUESTER):
    return [tuple(row.values()) for row in (await run_query(sql, text, (), requester)).to_pylist()]


async def test_the_table_follows_the_log_in_every_kind_of_topic(tmp_path, monkeypatch):
    rng, model = random.Random(1), {}
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        stream = await node.create("t")
        await node.create("compacted", cleanup_policy="compact", view_enabled="false")
        await node.node.topic_admin.create_topic(NewTopic(name="plain", partitions=2))
        for part in range(2):
            for partition in range(2):
                keys = [b"\xff%d" % (2 * rng.randrange(40) + partition) for _ in range(60)]
                rows = [(rng.randrange(50), key, rng.choice((None, 1, 2, 3, 4))) for key in keys]
                model |= {key: (ms, n) for ms, key, n in rows}
                for name in ("t", "compacted", "plain"):
                    await produce(node, name, partition, rows)
            if not part:
                await node.seal(stream)
        expected = sorted((key, START_MS + ms, n) for key, (ms, n) in model.items() if n is not None)
        recent = [n for _, ms, n in expected if ms >= START_MS + 25 and n > 1]
        bound = f"_ts >= epoch_ms({START_MS + 25})"
        for table in ('"t.__latest"', "main.Compacted.__latest", "plain.__latest"):
            assert (
                await read(sql, f"SELECT _key, epoch_ms(_ts), (_value->'n')::INT FROM {table} ORDER BY 1") == expected
            )
            for condition in ("n > 1", "n * 2 > 2"):
                text = f"SELECT count(*), sum(n) FROM {table} WHERE {bound} AND {condition}"
                assert await read(sql, text) == [(len(recent), sum(recent))], text
        both = "SELECT (SELECT count(*) FROM t.__latest), count(*) FROM t"
        assert await read(sql, both) == [(len(expected), 240)]
        (_, explained), *_ = await read(sql, "EXPLAIN SELECT sum(n) FROM t.__latest WHERE n > 1")
        assert f"of {len(expected)} keys" in explained
        assert "filter: n > 1" in explained
        assert (await sql.plan("FROM t.__latest", (), REQUESTER)).schema == (await sql.plan("FROM t", (), None)).schema

        await pause_service("erase")
        await node.node.erasures.erase("t", expected[0][0])
        monkeypatch.setattr(latest_records, "KEYS_MAX", 16)
        monkeypatch.setattr(latest_records, "BUFFERED_MIN", 8)
        monkeypatch.setattr(key_scan, "BUFFERED_MIN", 8)
        monkeypatch.setattr(key_index, "measure_room", lambda: 0)
        assert await read(sql, "SELECT _key, epoch_ms(_ts), n FROM t.__latest ORDER BY 1") == expected[1:]
        monkeypatch.setattr(latest_records, "RESULT_KEYS_MAX", len(expected) - 2)
        with pytest.raises(QueryTooLargeError, match="current keys"):
            await read(sql, "SELECT count(*) FROM t.__latest")


async def test_keys_in_several_partitions_records_without_keys_and_real_topics(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        await node.create("t")
        text = "SELECT _key, n FROM t.__latest ORDER BY n"
        assert await read(sql, text) == []
        await produce(node, "t", 0, [(9, b"a", 1), (5, b"a", 2), (5, b"b", 3), (5, b"c", 4), (5, None, 5), (1, b"", 6)])
        await produce(node, "t", 1, [(6, b"a", 7), (4, b"b", 8), (6, b"c", None)])
        assert await read(sql, text) == [(b"b", 3), (b"", 6), (b"a", 7)]
        found = await sql.query(text, (), REQUESTER)
        await found.batches.aclose()
        assert [(one.count, one.total, one.partition, one.offset) for one in found.meta.warnings][:1] == [(1, 9, 0, 4)]
        assert found.meta.warnings[1].count == 3
        for name in ("other.__latest", "t.__late.__latest", "t.__latest.__latest"):
            with pytest.raises(InvalidQueryError, match=name):
                await read(sql, f'FROM "{name}"')
        await node.create("t.__latest")
        assert await read(sql, text) == []


async def test_the_table_needs_read_on_its_topic(tmp_path):
    bob = Requester(Principal("bob"), "127.0.0.1")
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        for name in ("t", "secret", "hidden", "hidden.__latest"):
            await node.create(name)
            await produce(node, name, 0, [(1, b"a", 1)])
        names = ("t", "hidden", "secret.__latest")
        await node.node.access.add_acls([acl("User:bob", Operation.READ, name) for name in names])
        assert await read(sql, "SELECT n FROM t.__latest", bob) == [(1,)]
        for name in ("secret", "missing", "hidden"):
            with pytest.raises(TopicForbiddenError, match=name):
                await read(sql, f"FROM {name}.__latest", bob)


async def test_keys_with_different_schemas_give_a_warning_but_binary_numbers_do_not(tmp_path):
    topics = {
        "connect": ([b'{"schema":{"type":"int%d"},"payload":1}' % bits for bits in (32, 64)], 1),
        "changed": ([b"\0\0\0\0\1\2", b"\0\0\0\0\2\2"], 1),
        "unchanged": ([b"\0\0\0\0\1\2", b"\0\0\0\0\1\4"], 0),
        "counters": ([(number << 24).to_bytes(8) for number in range(3)], 0),
        "times": ([(START_MS + day * 86_400_000).to_bytes(8) for day in range(3)], 0),
    }
    async with time_node(tmp_path, FakeClock(START_MS)) as node, run_sql_service(node, tmp_path) as sql:
        for schema_id, text in enumerate(('"int"', '"long"'), 1):
            node.services.schemas.registered.add(schema_id, SchemaKind.AVRO, SchemaText(text))
        for name, (keys, warning_count) in topics.items():
            await node.create(name)
            await produce(node, name, 0, [(0, key, 1) for key in keys])
            found = await sql.query(f'SELECT n FROM "{name}.__latest"', (), REQUESTER)
            await found.batches.aclose()
            assert ["different schemas" in one.message for one in found.meta.warnings] == [True] * warning_count, name


async def list_warnings(sql, table):
    found = await sql.query(f"SELECT count(*) FROM {table}", (), REQUESTER)
    await found.batches.aclose()
    assert all(one.affects_result for one in found.meta.warnings)
    return found.meta.warnings


async def test_conflicting_keys_are_counted_until_they_are_rewritten_or_deleted(tmp_path):
    enveloped = b'{"schema":null,"payload":{"id":7}}'
    topics = [
        ([b'{"id": 7}', b'{"id":7}', b'{"id" :7}', b'{"id":8}'], 1),
        ([b'{"a":1,"b":2}', b'{"b":2,"a":1}'], 1),
        ([b'{"id":7}', enveloped], 1),
        ([b'{"id":7}', b'{"id":"7"}'], 1),
        (['"é"'.encode(), b'"\\u00e9"'], 1),
        ([b"a", b'"a"', b"b", b'"b"'], 2),
        ([b'{"id": 7}', b'{"id":8}', b'{"other":7}', b"{", b"{}", b"[]", b"", b"\0\1\2\3\4\5"], 0),
    ]
    async with time_node(tmp_path, FakeClock(START_MS)) as node, run_sql_service(node, tmp_path) as sql:
        for number, (keys, count) in enumerate(topics):
            await node.create(f"t{number}")
            await produce(node, f"t{number}", 0, [(0, key, 1) for key in keys * 2])
            assert [one.count for one in await list_warnings(sql, f"t{number}.__latest")] == [count][:count], keys

        node.services.schemas.registered.add(1, SchemaKind.AVRO, SchemaText('"int"'))
        topic, frame = await node.create("avro"), b"\0\0\0\0\1"
        records = [
            Record(0, START_MS, frame + b"\2", b"{}"),
            Record(1, START_MS, b"\2", None, [("__key_schema_id", frame)]),
        ]
        await append_with_retry(lambda: node.node.partitions.get(topic, 0), records, node.clock.now_ms)
        assert [(one.count, one.offset) for one in await list_warnings(sql, "avro.__latest")] == [(1, 0)]

        await node.create("t")
        await produce(node, "t", 0, [(1, b"a", 1), (1, b"b", 1), (2, b"b", None)])
        await produce(node, "t", 1, [(2, b"a", None)])
        [warning] = await list_warnings(sql, "t.__latest")
        assert (warning.count, warning.partition, warning.offset) == (1, 0, 0)
        await produce(node, "t", 0, [(3, b"a", None)])
        assert await list_warnings(sql, "t.__latest") == []

        await node.create("new", cleanup_policy="compact", view_enabled="false")
        rows = await read(sql, "SELECT _key, n FROM t0.__latest ORDER BY _offset")
        await produce(node, "new", 0, [(0, json.dumps(json.loads(key)).encode(), n) for key, n in rows])
        assert await list_warnings(sql, "new.__latest") == []
        assert await read(sql, "SELECT count(*) FROM new.__latest") == [(2,)]


async def test_expired_records_are_reported_unless_the_statement_needs_only_later_ones(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        stream = await node.create("t")
        plain = await node.node.topic_admin.create_topic(NewTopic(name="plain", partitions=1))
        for ms in (0, 5_000):
            for name in ("t", "plain"):
                await produce(node, name, 0, [(ms, b"%d" % ms, 1)])
            await node.seal(stream)
        for topic in (stream, plain):
            assert await list_warnings(sql, f"{topic.name}.__latest") == []
            opened = node.node.streams.get(topic.name)
            shard, _ = opened._topics.shard_and_chain(opened._local.topic, 0)
            await shard.submit(RaiseLogStart(topic.topic_id.bytes, 0, 1))
        assert await list_warnings(sql, "t.__latest") == []
        await node.node.shard_access.drop_runs(stream.topic_id, 1 << 20)
        for topic in (stream, plain):
            [warning] = await list_warnings(sql, f"{topic.name}.__latest")
            recent = f"{topic.name}.__latest WHERE " + re.search(r"_ts >= [^.]*", warning.message)[0]
            assert await list_warnings(sql, recent) == []
            recent = f"{topic.name}.__latest WHERE _ts >= epoch_ms({START_MS + 5_000})"
            assert await list_warnings(sql, recent) == []
            assert await read(sql, f"SELECT _key FROM {recent}") == [(b"5000",)]
            await node.node.partitions.get(topic, 0).raise_log_start(2)
            assert await list_warnings(sql, f"{topic.name}.__latest") == []


async def test_expiry_before_the_first_seal_is_reported_but_an_aborted_transaction_is_not(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        await (producer := TransactionalProducer(node.node, "p")).init()
        for name in ("expired", "aborted"):
            topic = await node.node.topic_admin.create_topic(NewTopic(name=name, partitions=1))
            if name == "expired":
                await produce(node, name, 0, [(0, b"old", 1), (1, b"new", 1)])
            for is_commit in (False, True) if name == "aborted" else ():
                await producer.write(topic, 0, [Record(0, START_MS, b"new", b"{}")], node.clock.now_ms())
                await producer.end(is_commit=is_commit)
            opened = node.node.streams.get(name)
            shard, _ = opened._topics.shard_and_chain(opened._local.topic, 0)
            await shard.submit(RaiseLogStart(topic.topic_id.bytes, 0, 1))
            await alter_topic(node.node, name, TopicChanges(schema={"n": "long"}))
            await node.seal(node.node.topics.get(name))
            assert await read(sql, f"SELECT _key FROM {name}.__latest") == [(b"new",)]
        assert await list_warnings(sql, "aborted.__latest") == []
        [warning] = await list_warnings(sql, "expired.__latest")
        assert (
            await list_warnings(sql, "expired.__latest WHERE " + re.search(r"_ts >= [^.]*", warning.message)[0]) == []
        )


async def test_a_first_split_of_aborted_transactions_is_no_expiry(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        await (producer := TransactionalProducer(node.node, "p")).init()
        topic = await node.create("t")
        await producer.write(topic, 0, [Record(0, START_MS, b"a", b"{}")], node.clock.now_ms())
        await producer.end(is_commit=False)
        await produce(node, "t", 0, [(1, b"b", 1)])
        await node.seal(topic)
        opened = node.node.streams.get("t")
        shard, _ = opened._topics.shard_and_chain(opened._local.topic, 0)
        await shard.submit(RaiseLogStart(topic.topic_id.bytes, 0, 2))
        assert await list_warnings(sql, "t.__latest") == []


async def test_a_replaced_record_does_not_make_a_field_text(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1))
        await produce(node, "t", 0, [(0, b"a", "N/A"), (1, b"a", 9), (2, b"b", 10)])
        for _ in range(2):
            assert await read(sql, "SELECT sum(n), max(n), (SELECT count(*) FROM t) FROM t.__latest") == [(19, 10, 3)]
            assert await read(sql, "SELECT count(*) FROM t.__latest WHERE n <> 'N/A'") == [(2,)]
            assert await read(sql, "SELECT sum(n) FROM t.__latest WHERE _key = 'c'") == [(None,)]
            assert await list_warnings(sql, "t.__latest WHERE n > 1") == []
        await produce(node, "t", 0, [(3, b"b", "N/A")])
        for table, total in (("t", 19), ("t.__latest", 9)):
            assert await read(sql, f"SELECT sum(n) FROM {table}") == [(total,)]
        await produce(node, "t", 0, [(4 + at, b"b", "oops") for at in range(20)] + [(30, b"b", 10)])
        assert await read(sql, "SELECT max(n) FROM t.__latest") == [(10,)]
        assert await list_warnings(sql, "t.__latest WHERE n > 1") == []
