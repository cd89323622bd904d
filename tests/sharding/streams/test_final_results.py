"""Final query results stay the same when a writer schema or an event arrives late."""

from contextlib import asynccontextmanager, suppress

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from gateway.http.follow_feeds import FinalWindowFeed
from sharding.api.consistency import LINEARIZABLE
from sharding.errors import InvalidConfigError, SchemaUnavailableError
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.streams import schema_lookup
from sharding.streams.missing_schemas import MissingSchemas
from store.decoding.attributes import DECODER_VERSION
from store.decoding.registry_framing import MISSING_SCHEMAS_MAX
from store.decoding.schema_cache import SchemaKind, SchemaText
from store.jobs import seal_job as merge_job
from store.model.events import Record, TimeRange
from store.model.queries import AggregateQuery, Complete, Condition, EventsQuery, Function, Measure, Order
from tests.sharding.streams.test_schema_lookup import T0, TRADE, FakeRegistry, Trades, create_trades, lookup
from tests.sharding.streams.test_streams import CONFIGS
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.polling import until_true
from tests.support.registry_fixtures import avro, prefix, serialized
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


SETTINGS = {name.replace("_", "."): text for name, text in CONFIGS.items()}


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    for name in ("WAIT_S", "RETRY_S", "NOTIFY_DELAY_S"):
        monkeypatch.setattr(schema_lookup, name, 0.01)
    # The backoff is so long that only a query can cause the next attempt.
    monkeypatch.setattr(schema_lookup, "_postpone", _postpone_for_an_hour)


def _postpone_for_an_hour(wanted, cause, now_s, _pause_max_s):
    wanted.cause, wanted.pause_s, wanted.due_s = cause, 3_600, now_s + 3_600


@asynccontextmanager
async def open_trades(folder, registry):
    async with time_node(folder, FakeClock(), schemas=lookup(folder, registry)) as node:
        yield await create_trades(node, **SETTINGS)


async def total(trades, attribute="quantity", complete=Complete.WATERMARK, **span):
    """Return the sum of an attribute, and the schema ids that the result lists as missing."""
    query = AggregateQuery(measures=[Measure(Function.SUM, attribute)], complete=complete, span=TimeRange(**span))
    result = await trades.node.node.streams.get("trades").aggregate(query)
    return result.table.to_pylist()[0][f"sum({attribute})"], list(result.meta.freshness.missing_schemas)


async def first_total(trades, attribute="quantity"):
    """Retry as a client does, and return the first final result."""
    while True:
        with suppress(SchemaUnavailableError):
            return await total(trades, attribute)
        await trades.node.node.shard_access.catalog_barrier()


@pytest.mark.parametrize(
    ("fault", "is_sealed"),
    [
        ("outage", False),
        ("denial", True),
        pytest.param("outage", True, marks=pytest.mark.evidence),
        pytest.param("denial", False, marks=pytest.mark.evidence),
    ],
)
async def test_a_final_query_fails_until_the_schema_arrives(tmp_path, fault, is_sealed):
    registry = FakeRegistry()
    registry.is_down, registry.known = fault == "outage", range(0)
    async with open_trades(tmp_path, registry) as trades:
        node, stream = trades.node, trades.node.node.streams.get("trades")
        # JSON behind the prefix needs no schema, even if it has none of the attributes.
        rows = [Record(0, T0, None, prefix(9) + b'{"quantity": 1}'), Record(1, T0, None, prefix(9) + b"{}")]
        await append_with_retry(lambda: node.node.partitions.get(trades.topic, 0), rows, node.clock.now_ms)
        trades.count = 1
        await trades.append(3)
        await (node.seal if is_sealed else node.settle)(trades.topic)

        with pytest.raises(SchemaUnavailableError, match=r"'trades' needs schema 7.*the registry does not"):
            await total(trades)
        latest = EventsQuery(complete=Complete.WATERMARK, order=Order.TIME_DESCENDING, newest_by=["_key"])
        filtered = EventsQuery(complete=Complete.WATERMARK, columns=["_ts"], conditions=[Condition("quantity", ">", 2)])
        for query in (EventsQuery(complete=Complete.WATERMARK), latest, filtered):
            with pytest.raises(SchemaUnavailableError):
                await stream.events(query)
        assert await total(trades, complete=Complete.NOW) == (1, [7, 9])
        assert await total(trades, end_ms=T0 + 1) == (1, [])
        assert (await stream.aggregate(AggregateQuery(complete=Complete.WATERMARK))).table["count"][0].as_py() == 3

        registry.is_down, registry.known = False, range(7, 8)
        assert await first_total(trades) == (4, [])
        if is_sealed:
            await node.merge_runs()
            assert await total(trades) == (4, [])


async def append_final(trades, values):
    rows = [Record(index, T0 + index, None, value) for index, value in enumerate(values)]
    await append_with_retry(lambda: trades.node.node.partitions.get(trades.topic, 0), rows, trades.node.clock.now_ms)
    await trades.node.node.streams.get("trades").tick(T0 + len(rows))


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_a_final_query_waits_for_a_schema_beyond_the_tracked_ids(tmp_path, monkeypatch, is_sealed):
    # The decoder keeps the first ids of a set of integers, which are the lowest here.
    schema_id, registry = MISSING_SCHEMAS_MAX + 5, FakeRegistry()
    registry.known = range(0)
    monkeypatch.setattr(MissingSchemas, "_is_skipped", lambda _self, _local, one: one < schema_id)
    async with open_trades(tmp_path, registry) as trades:
        await append_final(trades, [avro(TRADE, {"quantity": 3}, one + 1) for one in range(schema_id)])
        if is_sealed:
            await trades.node.node.streams.get("trades").seal()
        with pytest.raises(SchemaUnavailableError, match=f"needs schema {schema_id}"):
            await total(trades)
        registry.known = range(schema_id, schema_id + 1)
        assert (await first_total(trades))[0] == 3


async def test_a_final_query_waits_for_the_schema_of_an_avro_value_that_is_also_json(tmp_path):
    registry = FakeRegistry()
    registry.is_down = True
    value = avro("string", '{"user":"alice"}', 7)
    assert value == prefix(7) + b' {"user":"alice"}'
    async with open_trades(tmp_path, registry) as trades:
        await append_final(trades, [value])
        with pytest.raises(SchemaUnavailableError, match="needs schema 7"):
            await total(trades)


@pytest.mark.real_time
async def test_a_final_query_waits_for_each_schema_of_a_slow_registry(tmp_path):
    registry = FakeRegistry()
    registry.known = range(7, 9)
    async with open_trades(tmp_path, registry) as trades:
        for schema_id, expected in ((7, 3), (8, 6)):
            registry.may_respond.clear()
            await trades.append(3, schema_id)
            await trades.node.settle(trades.topic)
            assert (await total(trades, complete=Complete.NOW))[1] == [schema_id]
            registry.may_respond.set()
            assert await total(trades) == (expected, [])


async def test_an_attribute_that_is_decoded_from_old_runs_waits_for_its_schema(tmp_path):
    clock, registry = FakeClock(), FakeRegistry()
    async with time_node(tmp_path, clock, schemas=lookup(tmp_path, registry)) as node:
        trades = await create_trades(node, **SETTINGS)
        await trades.append(3)
        token = (await node.node.streams.get("trades").aggregate(AggregateQuery())).meta.as_of
        await append_with_retry(
            lambda: node.node.partitions.get(trades.topic, 0), [Record(0, T0, None, b"{}")], clock.now_ms
        )
        await until_true(lambda: 7 in node.services.schemas.registered.kinds)
        await node.seal(trades.topic)
        await alter_topic(node.node, "trades", TopicChanges(schema={"twice": "double = quantity * 2"}))
    # A replica that has only copied the runs knows no schema yet.
    registry.is_down = True
    async with time_node(tmp_path, clock, schemas=lookup(tmp_path / "other", registry)) as node:
        trades = Trades(node, node.node.topics.get("trades"))
        assert await total(trades, "twice", Complete.NOW) == (None, [7])
        # A query that continues after the Avro event needs no schema, which says nothing about other queries.
        stream, query = node.node.streams.get("trades"), EventsQuery(complete=Complete.WATERMARK)
        await stream.events(query, after=token)
        with pytest.raises(SchemaUnavailableError, match="schema 7"):
            await total(trades, "twice")
        registry.is_down = False
        assert await first_total(trades, "twice") == (6, [])


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_a_record_with_a_wrong_id_can_be_skipped_or_deleted(tmp_path, is_sealed):
    registry = FakeRegistry()
    async with open_trades(tmp_path, registry) as trades:
        node = trades.node
        await trades.append(1, 57)
        await trades.append(3)
        await until_true(lambda: node.services.schemas.is_denied(57) and 7 in node.services.schemas.registered.kinds)
        await (node.seal if is_sealed else node.settle)(trades.topic)
        with pytest.raises(InvalidConfigError, match=r"schema\.ids\.skipped"):
            await node.node.topic_admin.set_topic_configs("trades", {"schema.ids.skipped": "all"})
        for skipped in ("12, 57", "denied"):
            await node.node.topic_admin.set_topic_configs("trades", {"schema.ids.skipped": skipped})
            assert await total(trades) == (3, [])
        await node.node.topic_admin.set_topic_configs("trades", {"schema.ids.skipped": "12"})
        command = r"timesplit topics alter trades --config schema\.ids\.skipped=12,57"
        with pytest.raises(SchemaUnavailableError, match=command):
            await total(trades)
        await node.node.partitions.get(trades.topic, 0).raise_log_start(1)
        assert await total(trades) == (3, [])


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_binary_values_that_begin_with_no_possible_id_do_not_block_final_queries(tmp_path, is_sealed):
    async with open_trades(tmp_path, FakeRegistry()) as trades:
        for schema_id in (0, 2**31, 7):
            await trades.append(3, schema_id)
        await (trades.node.seal if is_sealed else trades.node.settle)(trades.topic)
        assert await total(trades) == (3, [0, 2**31])


async def test_a_node_without_a_registry_returns_nulls(tmp_path):
    async with open_trades(tmp_path, None) as trades:
        await trades.append(3)
        await trades.node.settle(trades.topic)
        assert await total(trades) == (None, [])


async def test_a_final_query_of_a_stream_that_became_compacted_waits_for_its_schema(tmp_path):
    registry = FakeRegistry()
    registry.is_down = True
    async with open_trades(tmp_path, registry) as trades:
        await trades.append(3)
        await trades.node.settle(trades.topic)
        await trades.node.node.topic_admin.set_topic_configs(
            "trades", {"cleanup.policy": "compact", "view.enabled": "false"}
        )
        with pytest.raises(SchemaUnavailableError, match="schema 7"):
            await total(trades)
        registry.is_down = False
        assert await first_total(trades) == (3, [])


@pytest.mark.parametrize(("syntax", "rewrite_count", "reader"), [("proto3", 0, 1), ("editions", 1, DECODER_VERSION)])
async def test_runs_of_reader_1_are_rewritten_once_and_only_for_protobuf_editions(
    tmp_path, monkeypatch, syntax, rewrite_count, reader
):
    monkeypatch.setattr(merge_job, "DECODER_VERSION", 1)
    async with open_trades(tmp_path, FakeRegistry()) as trades:
        node = trades.node
        await append_with_retry(
            lambda: node.node.partitions.get(trades.topic, 0), [Record(0, T0, None, b"{}")], node.clock.now_ms
        )
        await node.seal(trades.topic)
        history = node.services.topics.by_id[trades.topic.topic_id.bytes].history
        (before,) = history.published
        text = SchemaText(serialized(FileDescriptorProto(name="t.proto", syntax=syntax)))
        for schema_id in (8, 9):
            node.services.schemas.registered.add(schema_id, SchemaKind.PROTOBUF, text)
            await node.merge_runs()
            (after,) = history.published
            assert (after.version - before.version, after.reader) == (rewrite_count, reader)


async def test_a_follower_of_final_windows_resumes_without_another_tick(tmp_path):
    registry = FakeRegistry()
    registry.is_down = True
    async with open_trades(tmp_path, registry) as trades:
        await trades.append(3)
        await trades.node.settle(trades.topic)
        query = AggregateQuery(measures=[Measure(Function.SUM, "quantity")], every_ms=1)
        news = FinalWindowFeed(trades.node.node.streams.get("trades"), query, LINEARIZABLE, None)
        assert await news.has_more(0)
        with pytest.raises(SchemaUnavailableError):
            await news.next()
        registry.is_down = False
        await first_total(trades)
        assert await news.has_more(0)
        assert (await news.next()).batches[0]["sum(quantity)"].to_pylist() == [3]


async def test_final_result_includes_late_events_unless_the_query_excludes_them(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        await node.append(topic, 0, [T0, T0 + 10, T0 + 20])
        await node.settle(topic)
        stream = node.node.streams.get("t")
        span = TimeRange(end_ms=stream.watermark().watermark_ms + 1)

        async def counts():
            queries = [
                AggregateQuery(span=span, complete=Complete.WATERMARK, conditions=conditions)
                for conditions in ([], [Condition("_late", "=", value=False)])
            ]
            return [(await stream.aggregate(query)).table["count"][0].as_py() for query in queries]

        assert await counts() == [3, 3]
        for late_count, finish in enumerate((node.settle, node.seal, node.settle, node.seal), 1):
            await node.append(topic, late_count % 2, [T0 + 20, T0 + 100 * late_count])
            assert (await counts())[1] == 3
            await finish(topic)
            assert await counts() == [3 + late_count, 3]
