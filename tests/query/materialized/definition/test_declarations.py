"""CREATE MATERIALIZED VIEW declares the fields that it reads, and the remedies of its errors work."""

import asyncio
import shlex
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from query.materialized.definition.declarations import FieldDeclarations
from query.materialized.definition.statements import parse_view_statement
from query.materialized.errors import BlockedError
from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from sharding.access.interfaces import Operation
from sharding.api.topics import NewTopic
from sharding.errors import ForbiddenError, InvalidConfigError, TimedOutError
from sharding.services.alter_topic import TopicChanges, alter_topic
from store.errors import InvalidQueryError
from store.model.events import TIMESTAMP_MS_MAX, Record
from tests.query.materialized.test_service import ADMIN, ANN
from tests.sharding.access.samples import acl
from tests.support.partitions import append_with_retry
from tests.support.spread_cluster import spread_cluster
from tests.support.view_node import ANYONE, START_MS, SUMS, serve_views, view_node

pytestmark = pytest.mark.virtual_time

WEEK_MS = 7 * 86_400_000
SECONDS = START_MS // 1_000


def group(measures, topic="p"):
    return f"SELECT time_bucket(INTERVAL 1 second, _ts) AS began, {measures} FROM {topic} GROUP BY ALL"


async def produce(one, *values, topic="p", configs=None):
    configs = {"lateness.ms": str(TIMESTAMP_MS_MAX), **(configs or {})}
    await one.node.topic_admin.create_topic(NewTopic(name=topic, partitions=1, is_from_kafka=True, configs=configs))
    await one.write(*enumerate(values), topic=topic)


async def compute(one, columns="r", topic="p", name="v"):
    await one.close_before(1_000, topic)
    await one.catch_up(name)
    return [row[1:] for row in await one.rows(columns, name)]


async def run_remedy(one, message, kind=""):
    topic, *words = shlex.split(str(message).rpartition("timesplit topics alter ")[2].splitlines()[0])
    options = {"--config": {}, "--attribute": {}}
    for flag, text in zip(words[::2], words[1::2], strict=True):
        options[flag].update([text.replace("TYPE", kind).split("=")])
    await alter_topic(one.node, topic, TopicChanges(configs=options["--config"], schema=options["--attribute"] or None))


async def test_fields_get_types_that_keep_their_values(tmp_path):
    cases = [
        ("sum(A)", [0, 2], "long", 2),
        ("avg(2 * coalesce(a, 0) + 1)", [1, 2], "long", 4),
        ("sum(a)", [None, None], "long", None),
        ("sum(a)", [1, "2.5"], "double", 3.5),
        ("sum(a)", [2**53 + 1, 0], "long", 2**53 + 1),
        ("sum(a // 2)", [3, 5], "long", 3),
        ("sum(CASE WHEN a > 3 THEN 1 END)", [3, 5], "long", 1),
        ("count(DISTINCT a)", ["200", "404"], "string", 2),
        ("count(epoch(a))", [SECONDS + ms / 1_000 for ms in range(200)], "timestamp(s)", 200),
        ("count(a)", [1, "x"], "string", 2),
        ("count(a)", [[1], [2]], "json", 2),
        ("sum(a.b)", [{"b": 1}, {"b": 2}], "long from a.b", 3),
        ("epoch(max(a))", [SECONDS, None, SECONDS + 0.5], "timestamp(s)", SECONDS + 0.5),
    ]
    async with view_node(tmp_path) as one:
        for at, (measure, values, kind, expected) in enumerate(cases):
            await produce(one, *({"a": value, "unused": 1} for value in values), topic=(topic := f"p{at}"))
            (notice,) = await one.define(group(f"{measure} AS r", topic), f"v{at}")
            assert [*one.node.topics.get(topic).schema.declared().values()] == [kind], measure
            assert kind.split()[0] in notice.message
            assert await compute(one, topic=topic, name=f"v{at}") == [(expected,)], measure


@pytest.mark.parametrize("dialect", ["duckdb", "postgresql"])
async def test_a_session_keeps_its_division_and_may_name_a_result_after_its_field(tmp_path, dialect):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 3, "b": 2})
        statement = parse_view_statement(f"CREATE MATERIALIZED VIEW v AS {group('sum(a / 2) AS a, sum(b) AS b')}")
        await one.views.execute(statement, ANYONE, PostgresDialect("", {DIALECT: dialect}))
        assert await compute(one, "a, b") == [(1.5, 2)]


async def test_counts_patterns_and_concurrent_statements_need_no_schema(tmp_path):
    pattern = """SELECT * FROM p MATCH_RECOGNIZE (PARTITION BY s ORDER BY _ts MEASURES FINAL LAST(_ts) AS _ts, y.a AS r
        AFTER MATCH SKIP TO NEXT ROW PATTERN (x y) WITHIN INTERVAL 1 second DEFINE y AS y.a > PREV(a))"""
    async with view_node(tmp_path) as one:
        await produce(one, {"s": "k", "a": 1, "b": 5}, {"s": "k", "a": 3})
        await one.define(group("count(*) AS r"))
        assert await compute(one) == [(2,)]
        await asyncio.gather(one.define(pattern, "rises"), one.define(group("sum(b) AS r"), "sums"))
        assert [await compute(one, name=name) for name in ("v", "rises", "sums")] == [[(2,)], [(3,)], [(5,)]]


async def test_a_type_also_fits_the_records_that_the_query_omits(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 0.5}, {"a": 1})
        await one.define("SELECT _ts, a FROM p WHERE _ts > '2023-11-14 00:00:00Z'")
        assert await one.query("SELECT sum(a) FROM p") == [(1.5,)]


async def test_the_user_chooses_a_type_that_the_values_leave_open(tmp_path):
    cases = [
        (["9.5", "10.5"], "double", 10.5),
        ([None], "long", None),
        ([SECONDS] * 20 + [START_MS], "long", START_MS),
    ]
    async with view_node(tmp_path) as one:
        for at, (values, kind, expected) in enumerate(cases):
            await produce(one, *({"created_at" if at else "price": value} for value in values), topic=f"p{at}")
            query = group(f"max({'created_at' if at else 'price'}) AS r", f"p{at}")
            with pytest.raises(InvalidQueryError) as caught:
                await one.define(query, f"v{at}")
            await run_remedy(one, caught.value, kind)
            await one.define(query, f"v{at}")
            assert await compute(one, topic=f"p{at}", name=f"v{at}") == [(expected,)]


async def test_no_attribute_changes_the_values_or_the_order_that_other_queries_see(tmp_path):
    cases = [
        ("t", "count(t)", [SECONDS + 0.000_25], "timestamp(s)", 1),
        ("t", "count(t)", [START_MS + 0.5], "string", 1),
        ("price", "max(price::DOUBLE)", ["9.50", "10.5"], "double", 10.5),
        ("price", "sum(price::INT)", ["9", "10"], "string", 19),
        ("price", "count(price)", ["9.5", "10.5"], "double", 2),
        ("delay", "count(delay)", ["9", "NA", "10"], "double", 2),
        ("a", "sum(a)", [1.5, 2, "007"], "double", 10.5),
        ("a", "sum(a)", [1.5, 2, "0.50000000000000000001"], "double", 4),
    ]
    async with view_node(tmp_path) as one:
        for at, (name, measure, values, kind, expected) in enumerate(cases):
            await produce(one, *({name: value} for value in values), topic=(topic := f"p{at}"))
            with pytest.raises(InvalidQueryError) as caught:
                await one.define(query := group(f"{measure} AS r", topic), f"v{at}")
            assert one.node.topics.get(topic).schema is None
            assert repr(kind) in str(caught.value)
            await run_remedy(one, caught.value, kind)
            await one.define(query, f"v{at}")
            assert await compute(one, topic=topic, name=f"v{at}") == [(expected,)]


async def test_only_the_preview_shows_a_planned_attribute(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        await (fields := FieldDeclarations(one.node, None)).plan(one.sql, "v", group("sum(a) AS r"), None)
        topic = (topics := fields.preview.topics).get("p")
        assert topic.schema.declared() == {"a": "long"}
        assert topic == topics.get_by_id(topic.topic_id) in topics.all()
        assert one.node.topics.get("p").schema is None


async def test_an_empty_topic_needs_the_declaration_that_the_error_gives(tmp_path):
    async with view_node(tmp_path) as one:
        with pytest.raises(InvalidQueryError) as caught:
            await one.define(group("sum(a) AS r", "t"))
        await run_remedy(one, str(caught.value).replace("NAME", "a"), "double")
        await one.define(group("sum(a) AS r", "t"))
        await one.write((0, {"a": 1.5}))
        assert await compute(one, topic="t") == [(1.5,)]


async def test_a_failed_statement_changes_nothing(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        before, query, admin = one.node.topics.all(), group("sum(a) AS r"), one.node.topic_admin
        for text in (group("sum(a)"), group("list(a) AS r"), group("sum(a + b) AS r"), query.replace("second", "year")):
            with pytest.raises(InvalidQueryError):
                await one.define(text)
        with pytest.raises(InvalidConfigError):
            await one.define(query, "v WITH (retention = 1)")
        monkeypatch.setattr(admin, "create_topic", AsyncMock(side_effect=[None, TimedOutError("")]))
        with pytest.raises(TimedOutError):
            await one.define(query)
        assert one.node.topics.all() == before
        monkeypatch.undo()
        await one.define(query)
        assert await compute(one) == [(1,)]


async def test_existing_columns_and_other_views_keep_their_meaning(tmp_path):
    async with view_node(tmp_path) as one:
        await alter_topic(one.node, "t", TopicChanges(schema={"x": "as cost"}, configs={"schema.inferred": "true"}))
        await one.define(SUMS, "sums")
        await one.write((0, {"n": 1, "x": 2, "began": 3, "_id": 4, "a": 5}))
        await one.define("SELECT _ts, a FROM t", "other")
        for name, fact in (("x", "cost"), ("began", "sums"), ("_id", "attr_id")):
            with pytest.raises(InvalidQueryError, match=fact) as caught:
                await one.define(f"SELECT _ts, {name} AS r FROM t")
        await run_remedy(one, caught.value)
        await one.define(SUMS.replace("BY began", "BY ALL"), "sums")
        await one.define("SELECT _ts, cost + attr_id + began AS r FROM t")
        assert [await compute(one, "r", "t"), await compute(one, "n", "t", "sums")] == [[(9,)], [(1,)]]


async def test_a_reader_gets_the_command_instead(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        acls = [ADMIN, acl("User:ann", Operation.READ, "p"), acl("User:ann", Operation.ALL, "v")]
        await one.node.access.add_acls(acls)
        with pytest.raises(ForbiddenError) as caught:
            await one.define(group("sum(a) AS r"), requester=ANN)
        assert one.node.topics.get("p").schema is None
        await run_remedy(one, caught.value)
        await one.define(group("sum(a) AS r"), requester=ANN)
        assert await compute(one) == [(1,)]


async def test_the_history_of_a_new_stream_follows_its_records(tmp_path):
    def get_limit_ms(topic="p"):
        return one.node.topic_admin.describe_retention(one.node.topics.get(topic)).history.age_ms

    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        (notice,) = await one.define(group("sum(a) AS r"))
        assert get_limit_ms() == WEEK_MS
        for limit_ms in (2 * WEEK_MS, 60_000, None):
            changes = {"retention.ms": limit_ms and str(limit_ms), "history.retention.ms": None}
            await one.node.topic_admin.set_topic_configs("p", changes)
            assert get_limit_ms() == (limit_ms or WEEK_MS)
        await run_remedy(one, notice.command)
        assert get_limit_ms() == -1
        for topic, configs in {"q": {"runs.enabled": "true"}, "r": {"history.retention.ms": "-1"}}.items():
            await produce(one, {"a": 1}, topic=topic, configs=configs)
            await one.define(group("sum(a) AS r", topic))
            assert get_limit_ms(topic) == -1


async def test_a_fraction_in_a_long_stops_a_view_of_any_release(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.define(SUMS, "old")
        released = replace(one.make_context("old").definition, keeps_fractions=False, version=2)
        await one.node.materialized.replace(one.node.topics.get("old").topic_id.bytes, released)
        await one.write((0, 2), (1, 5.75), *[(2, "text")] * 50)
        with pytest.raises(BlockedError, match="n=double"):
            await compute(one, "n", "t", "old")
        with pytest.raises(BlockedError) as caught:
            await one.catch_up()
        await run_remedy(one, caught.value)
        await one.define(SUMS)
        await one.catch_up()
        assert await one.rows() == [(0, 7.75)]


async def test_zeros_alone_are_not_proposed_as_long(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"tolls": 0, "seats": 0, "user_id": 0}, {"tolls": 0, "seats": 1})
        proposal = await one.node.streams.get("p").propose()
        assert [found.declaration for found in proposal.attributes] == ["double", "long", "long"]


async def test_no_time_field_is_proposed_for_a_view_because_its_query_sets_the_event_time(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define("SELECT _ts, _ts AS time, n FROM t")
        await one.write((0, 1))
        await one.close_before(1_000)
        await one.catch_up()
        proposal = await one.node.streams.get("v").propose()
        assert (proposal.sampled, proposal.time, proposal.command) == (1, None, None)


async def test_a_lookup_table_is_declared_and_only_its_current_fractions_count(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"id": 1, "a": 3})
        await produce(one, {"s": "k", "id": 1, "rate": 2}, topic="z", configs={"cleanup.policy": "compact"})
        notices = await one.define('SELECT p._ts, a * rate AS r FROM p JOIN "z.__latest" USING (id)')
        assert {found.topic: {*found.columns} for found in notices} == {"p": {"id", "a"}, "z": {"id", "rate"}}
        await alter_topic(one.node, "z", TopicChanges(schema={"rate": "long"}))
        await one.write((1, {"s": "k", "id": 1, "rate": 2.5}), topic="z")
        with pytest.raises(BlockedError, match="alter z --attribute rate=double"):
            await compute(one)
        await one.write((2, {"s": "k", "id": 1, "rate": 4}), (2, {"s": "other", "rate": "text"}), topic="z")
        assert await compute(one) == [(12,)]
        await one.write((5, {"id": 1, "a": 1}), topic="p")
        await one.catch_up()
        assert await one.rows("r") == [(0, 12), (5, 4)]


async def test_a_node_without_a_replica_declares_line_protocol(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes, serve_views(nodes.node(1), tmp_path) as one:
        topic = await (other := nodes.node(2)).topic_admin.create_topic(NewTopic(name="p", replicas=[(2,)]))
        records = [Record(0, START_MS, None, b"disk,host=a used=3i")]
        await append_with_retry(lambda: other.partitions.get(topic, 0), records, other.now_ms)
        await one.define(group("host, sum(used) AS r"))
        assert one.node.topics.get("p").schema.declared() == {"host": "string", "used": "long"}
        assert await one.query("SELECT host, used FROM p") == [("a", 3)]
