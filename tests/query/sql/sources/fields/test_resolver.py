"""SQL reads fields that no schema declares, with the results that declared attributes give."""

import json
import shlex
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import duckdb
import pyarrow as pa
import pytest

from query.sql.service import SqlService
from query.sql.sources.fields import resolver, search
from query.sql.sources.fields.search import Limit
from sharding.access.interfaces import CLUSTER_NAME, Operation, ResourceType
from sharding.api.topics import NewTopic
from sharding.errors import ForbiddenError, SchemaUnavailableError
from sharding.services.alter_topic import TopicChanges, alter_topic
from store.decoding.schema_cache import SchemaCache, SchemaKind, SchemaText
from store.errors import InvalidQueryError, RegistryAwayError, UnreadableSchemaError
from store.model.events import Record
from store.model.schema import Schema
from tests.query.sql.test_service import REQUESTER, START_MS, run_query, run_sql_service
from tests.sharding.access.samples import acl
from tests.support.connect_records import decimal, envelope, struct
from tests.support.fake_clock import FakeClock
from tests.support.flight_listener import flight_listener
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import avro, prefix, protobuf, serialized, trade_file
from tests.support.services import pause_service
from tests.support.time_node import TimeNode, time_node
from tests.support.transactions import TransactionalProducer

CLICKS = [
    {"user": "ann", "page": "/home", "price": 10, "geo": {"country": "DE"}, "tags": ["a"], "userId": 1, "coupon": None},
    {"user": "bob", "page": "/home", "price": 19.5, "geo": {"country": "FR"}, "userId": 2, "localtime": "noon"},
    {"user": "ann", "page": "/Cart", "price": 3, "geo": {"country": "DE"}, "userId": 1, "_id": "x", "clicks": 4},
]
USERS = [
    {"user": "ann", "name": "Ann", "page": "/ann", "app": "2.10", "mem_used": 1_700_000_000},
    {"user": "eve", "name": "Eve", "page": "/eve"},
]
# DuckDB gives the same result for tables that have the fields as columns.
LIKE_COLUMNS = (
    "SELECT user, page, price FROM clicks",
    'SELECT "geo.country", sum(price) FROM clicks GROUP BY ALL',
    "SELECT USERID, c.Page, page.upper() FROM clicks c WHERE price > 5",
    "SELECT page FROM clicks ORDER BY _ts DESC LIMIT 1",
    "SELECT count(*) FROM clicks WHERE user = 'ann' AND _offset > 0",
    "SELECT sum(price) AS price FROM clicks WHERE price > 5",
    "SELECT count(*) AS price FROM clicks WHERE price > 5",
    "SELECT lower(page) AS page, count(*) FROM clicks GROUP BY page",
    "SELECT DISTINCT ON (user) user, price FROM clicks ORDER BY user, _ts DESC",
    "SELECT page, rank() OVER (PARTITION BY user ORDER BY price) FROM clicks",
    "SELECT name, sum(price) FROM clicks JOIN users USING (user) GROUP BY name",
    "SELECT c.page, u.page, name FROM clicks c LEFT JOIN users u ON c.user = u.user",
    "SELECT name FROM users WHERE user IN (SELECT user FROM clicks)",
    "SELECT name, (SELECT sum(price) FROM clicks c WHERE c.user = u.user) AS total FROM users u",
    "SELECT name, top FROM users JOIN (SELECT user, max(price) AS top FROM clicks GROUP BY 1) USING (user)",
    "WITH late AS (FROM clicks WHERE _offset > 0) SELECT a.page, b.price FROM late a JOIN late b USING (_offset)",
    "SELECT page, name FROM (SELECT c.*, name FROM clicks c JOIN users USING (user))",
    "SELECT page FROM clicks UNION SELECT page FROM users",
    "WITH RECURSIVE r(n) AS (SELECT min(userId) FROM clicks UNION ALL SELECT n + 1 FROM r WHERE n < 3) FROM r",
    "SELECT list_transform([1, 2], lambda page: page * userId) FROM clicks",
    "SELECT n, range, page FROM clicks, (VALUES (7)) v(n), range(1)",
    "SELECT key, page FROM clicks, json_each('{\"a\": 1}')",
    'SELECT sum(clicks), max(_id), max("localtime"), count(coupon) FROM clicks',
)
RESULTS = {
    "SELECT page, geo.country, sum(price) FROM clicks GROUP BY ALL ORDER BY ALL": [
        ("/Cart", "DE", 3), ("/home", "DE", 10), ("/home", "FR", 19.5)
    ],
    "SELECT max(c.geo.country), max(geo.country.lower()), max(geo->>'country') FROM clicks c": [("FR", "fr", "FR")],
    "SELECT max(geo.country) FROM (SELECT geo.country FROM clicks)": [("FR",)],
    'SELECT max("tags[0]"), max(tags) FROM clicks': [("a", '["a"]')],
    "SELECT sum(len(tags::JSON::VARCHAR[])), bool_or('a' IN tags::JSON::VARCHAR[]) FROM clicks": [(1, True)],
    "SELECT sum(len(tags)) FROM (SELECT *, tags::JSON::VARCHAR[] AS tags FROM clicks)": [(1,)],
    "SELECT app, app = '2.1', mem_used FROM users ORDER BY name": [("2.10", False, 1_700_000_000), (None, None, None)],
    "SELECT _offset AS price FROM clicks WHERE price = 2": [(2,)],
    "SELECT page FROM (SELECT 7 AS page FROM clicks LIMIT 1)": [(7,)],
    "SELECT count(*) FROM clicks WHERE typeof(localtime) = 'TIME' AND current_user = 'duckdb'": [(3,)],
    "SELECT page FROM clicks WHERE _ts > '2100-01-01'": [],
}  # fmt: skip
STARS = (
    "SELECT * FROM clicks{}",
    "SELECT * EXCLUDE (_key), 1 FROM (SELECT *, 2 FROM clicks){}",
    "WITH c AS (FROM clicks) SELECT * FROM c{} ORDER BY ALL",
    "SELECT * FROM (FROM clicks) JOIN (SELECT 1 AS n) ON true{}",
    "SELECT c.*, n.* FROM clicks c, (SELECT 1 AS n) n{}",
)
ERRORS = {
    "SELECT pages FROM clicks": "page",
    "SELECT country FROM clicks": "geo.country",
    "SELECT geo.countri FROM clicks WHERE _ts > '2000-01-01'": "geo.country",
    "SELECT geo.contry, geo FROM clicks": "geo.country",
    "SELECT user FROM t": "word",
    'SELECT user FROM "t.__time"': "current_user",
    "SELECT user FROM (SELECT page FROM clicks)": "current_user",
    "SELECT time FROM clicks": "_ts",
    "SELECT page FROM clicks, users": "Ambiguous",
    "SELECT tags[1] FROM clicks": '"tags[0]"',
    "SELECT count(*) FROM clicks WHERE 'a' IN tags": '"tags"::JSON::VARCHAR[]',
    "SELECT len(tags) FROM clicks": '"tags"::JSON::VARCHAR[]',
    "SELECT list.len() FROM (SELECT tags AS list FROM clicks)": '"tags"::JSON::VARCHAR[]',
    "SELECT (SELECT count(*) FROM users WHERE name IN c.tags) FROM clicks c": '"tags"::JSON::VARCHAR[]',
    "SELECT len(tags) FROM (SELECT * REPLACE (tags::JSON::VARCHAR[] AS tags) FROM clicks)": "after the star",
    "SELECT geo['country'] FROM clicks": "geo.member",
    "SELECT c, page FROM clicks c": "subquery",
    "SELECT COLUMNS('.*') FROM clicks WHERE price > 1": "subquery",
}


class Topics:
    def __init__(self, node: TimeNode, sql: SqlService) -> None:
        self.node = node
        self.sql = sql
        self._count = 0

    async def produce(self, name: str, values: Sequence[object], keys: Sequence[bytes] = (), **options) -> None:
        node = self.node.node
        topic = node.topics.find(name) or await node.topic_admin.create_topic(
            NewTopic(name=name, partitions=1, **options)
        )
        encoded = [one if one is None or isinstance(one, bytes) else json.dumps(one).encode() for one in values]
        rows = [
            Record(at, START_MS + self._count + at, keys[at] if keys else None, one) for at, one in enumerate(encoded)
        ]
        self._count += len(rows)
        await append_with_retry(lambda: node.partitions.get(topic, 0), rows, self.node.clock.now_ms)

    async def rows(self, text: str) -> list[tuple]:
        return to_rows(await run_query(self.sql, text))

    async def warnings(self, text: str, *parameters) -> list:
        result = await self.sql.query(text, parameters, REQUESTER)
        await result.batches.aclose()
        return [*result.meta.warnings]

    async def run_command(self, command: str) -> None:
        _, _, action, name, *options = shlex.split(command)
        assert action == "alter"
        changes = {"--attribute": {}, "--config": {}}
        for option, word in zip(options[::2], options[1::2], strict=True):
            changes[option].update([word.split("=", 1)])
        await alter_topic(
            self.node.node, name, TopicChanges(configs=changes["--config"], schema=changes["--attribute"])
        )


def to_rows(table: pa.Table) -> list[tuple]:
    return [*zip(*(one.to_pylist() for one in table.columns), strict=True)]


@asynccontextmanager
async def open_topics(folder: Path, **options: object) -> AsyncIterator[Topics]:
    async with time_node(folder, FakeClock(START_MS + 60_000), **options) as node, run_sql_service(node, folder) as sql:
        yield Topics(node, sql)


def limit_searches(monkeypatch: pytest.MonkeyPatch, **event_counts: int) -> None:
    for name, count in {"NEWEST": 2, "SLICE": 1, **event_counts}.items():
        monkeypatch.setattr(search, name, Limit(count, 1 << 30))


async def test_names_resolve_as_if_the_fields_were_columns(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("clicks", CLICKS)
        await topics.produce("users", USERS)
        await topics.produce("t", [{"word": "a", "price": 19.5}], schema=Schema.of({"price": "double"}))
        plain = duckdb.connect()
        for name, values in (("clicks", CLICKS), ("users", USERS)):
            rows = [
                {"_ts": at, "_offset": at, "geo.country": one.get("geo", {}).get("country"), **one}
                for at, one in enumerate(values)
            ]
            plain.register(name, pa.table({key: [one.get(key) for one in rows] for row in rows for key in row}))
        for text in LIKE_COLUMNS:
            found, expected = await run_query(topics.sql, text), plain.sql(text).to_arrow_table()
            assert sorted(to_rows(found), key=str) == sorted(to_rows(expected), key=str), text
            assert found.schema.types == expected.schema.types, text
            assert found.column_names[0] == expected.column_names[0], text
        for text, expected in RESULTS.items():
            assert await topics.rows(text) == expected, text
        for text in STARS:
            found = await run_query(topics.sql, text.format(" WHERE page <> geo.country"))
            assert found.equals(await run_query(topics.sql, text.format(""))), text
        for text, fact in ERRORS.items():
            with pytest.raises(InvalidQueryError) as raised:
                await topics.rows(text)
            assert fact in str(raised.value), text

        assert await topics.rows("SELECT price FROM t, clicks WHERE page = '/Cart'") == [(19.5,)]
        assert await topics.rows("SELECT count(*) FROM t WHERE price + 1 IN (SELECT price FROM clicks)") == [(0,)]
        for text in ("userId * 5", "(_value->>'userId')::INT * 5"):
            aliased = f"SELECT {text} AS price FROM clicks WHERE price > 5"
            [warning] = await topics.warnings(aliased)
            assert (await topics.rows(aliased), '"clicks".price' in warning.message) == ([(10,)], True)
        for text in ("price * 2 AS price", "(_value->>'price')::DOUBLE AS price", "page, _offset AS x, price"):
            assert await topics.warnings(f"SELECT {text} FROM clicks WHERE price > 5") == []
        [(_, plan), *_] = await topics.rows("EXPLAIN SELECT sum(price) FROM clicks")
        assert "decodes price" in plan
        assert topics.node.node.topics.get("clicks").schema is None

        access = topics.node.node.access
        await access.add_acls([acl("User:ANONYMOUS", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER)])
        await access.add_acls([acl("User:ANONYMOUS", Operation.DESCRIBE, "clicks")])
        for start in (topics.sql.query, topics.sql.plan):
            with pytest.raises(ForbiddenError):
                await start("SELECT pages FROM clicks", (), REQUESTER)


async def test_a_value_that_does_not_fit_widens_the_type_or_is_counted(tmp_path, monkeypatch):
    limit_searches(monkeypatch, VERIFIED=10, SEARCHED=60)
    values = [{"n": 1, "late": 1, "text": 1, "flag": True} for _ in range(100)]
    values[95]["n"], values[3]["late"], values[94]["text"] = 1.5, 1.5, "oops"
    values[0]["oldest"], values[55]["rare"], values[4]["buried"] = 1, 2, 3
    values[93]["flag"] = {"a": 1}
    values[96]["x"], values[97]["x"] = float("inf"), 2.5
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [*values, b'{"bad": "\\ud800"}', b"not JSON", None, {"bad": "x"}])
        assert await topics.rows("SELECT sum(n), sum(late), sum(oldest), sum(rare) FROM t") == [(100.5, 100.5, 1, 2)]
        assert await topics.rows("SELECT count(text), count(flag), max(flag) FROM t") == [(99, 99, True)]
        assert await topics.rows("SELECT max(text::VARCHAR), max(flag::VARCHAR) FROM t") == [("oops", '{"a":1}')]
        assert await topics.rows("SELECT sum(x) FROM t") == [(2.5,)]
        assert ("mistyped", 96) in [(one.problem, one.offset) for one in await topics.warnings("SELECT sum(x) FROM t")]
        stray, unreadable = sorted(await topics.warnings("SELECT max(text) FROM t"), key=lambda one: one.code)
        assert (stray.code, stray.count, '"oops"' in stray.message) == ("mistyped_value", 1, True)
        assert (unreadable.problem, unreadable.count, unreadable.offset) == ("unreadable", 1, 101)
        invalid = await topics.warnings("SELECT sum(length(bad)) FROM t")
        assert ("mistyped_value", 100) in [(one.code, one.offset) for one in invalid]
        with pytest.raises(InvalidQueryError, match="newest 60"):
            await topics.rows("SELECT sum(buried) FROM t")
        assert await topics.rows("SELECT sum(buried) FROM t WHERE _ts < '2023-11-14 22:13:20.05'") == [(3,)]

        many = "SELECT late, unnest(range(20000)) FROM (SELECT late FROM t ORDER BY _ts LIMIT 1)"
        assert (await run_query(topics.sql, many)).schema.field("late").type == pa.float64()
        with pytest.raises(InvalidQueryError, match="offset 3 ") as raised:
            await topics.sql.query("SELECT sum(late) FROM t", (), REQUESTER, is_announced=True)
        await topics.run_command(str(raised.value).rpartition(": ")[2])
        assert topics.node.node.topics.get("t").schema.declared() == {"late": "double"}


async def test_integers_that_a_double_would_round_keep_their_digits(tmp_path, monkeypatch):
    limit_searches(monkeypatch)
    large = {"long": 2**64 - 1, "double": 10**30 + 1, "late": 2**53 + 1, "quoted": str(-(2**64) - 1)}
    values = [
        {"sampled": 2**64 - 1 - at, "long": 1, "double": 0.5, "late": 1, "quoted": 0.5, "exact": 0.5, "flag": True}
        for at in range(40)
    ]
    values[33] |= large | {"exact": 12345678901234567000, "flag": "yes"}
    values[3]["late"] = 0.5
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", values)
        text = f"SELECT sampled, {', '.join(large)}, exact FROM t ORDER BY _ts"
        assert (await topics.rows(text))[33] == (str(2**64 - 34), *map(str, large.values()), 1.2345678901234567e19)
        assert ["round" in one.cause for one in await topics.warnings(text)] == [True] * 5
        [warning] = await topics.warnings("SELECT flag FROM t")
        advice = warning.message.rpartition("write ")[2].rstrip(".")
        assert ("BOOLEAN" in advice, await topics.rows(f"SELECT count_if({advice}) FROM t")) == (True, [(40,)])


async def test_a_nanosecond_time_that_is_compared_with_a_number_gets_advice_in_its_unit(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"seen": "2023-11-14T22:13:20.000000001Z"}])
        for condition in ("seen > {}", "seen = {}", "seen BETWEEN 0 AND {}"):
            with pytest.raises(InvalidQueryError, match="epoch_ns"):
                await topics.rows(f"SELECT 1 FROM t WHERE {condition.format(START_MS * 10**6)}")
        assert await topics.rows(f"SELECT 1 FROM t WHERE epoch_ns(seen) > {START_MS * 10**6}") == [(1,)]


async def test_fields_see_the_events_that_attributes_see(tmp_path):
    text = 'SELECT count(*), sum(n), sum(geo.x) FROM {} WHERE n = "geo.x"'
    async with open_topics(tmp_path) as topics:
        node = topics.node.node
        await pause_service("erase")
        for name, options in {
            "t": {"schema": Schema.of({"n": "long"})},
            "compacted": {"configs": {"cleanup.policy": "compact"}},
        }.items():
            await topics.produce(name, [{"n": n, "geo": {"x": n}} for n in (1, 2)], [b"a", b"b"], **options)
            await topics.produce(name, [{"n": 4, "geo": {"x": 4}, "secret": 1}], [b"erased"])
            assert await topics.rows(text.format(name)) == [(3, 7, 7)]
            if name == "t":
                await topics.node.seal(node.topics.get(name))
            await topics.produce(name, [{"n": 8, "geo": {"x": 8}}], [b"c"])
            await node.erasures.erase(name, b"erased")
            producer = TransactionalProducer(node, name)
            await producer.init()
            aborted = Record(0, START_MS + 100, b"d", b'{"n": 16, "geo": {"x": 16}, "secret": 1}')
            await producer.write(node.topics.get(name), 0, [aborted], topics.node.clock.now_ms())
            await producer.end(is_commit=False)
            assert await topics.rows(text.format(name)) == [(3, 11, 11)]
            with pytest.raises(InvalidQueryError, match="no such attribute or field"):
                await topics.rows(f"SELECT secret FROM {name}")

        await topics.produce(
            "changes",
            [envelope(after=struct(amount=decimal(n))) for n in ("1.25", "2.25", "4.25")] + [None],
            [b"a", b"b", b"a", b"b"],
        )
        assert await topics.rows('SELECT sum(after.amount) FROM "changes.__latest"') == [(4.25,)]
        assert await topics.rows('SELECT _offset FROM "changes.__latest" WHERE after.amount < 3') == []


@pytest.mark.system
async def test_points_are_read_without_the_setting_and_beyond_the_limit_on_attributes(tmp_path, monkeypatch):
    monkeypatch.setattr(resolver, "SLOW_RECORDS_MIN", 300)
    points = [b"cpu,host=a m%d=1.5,value=2i %d" % (n, START_MS * 10**6 + 1) for n in range(300)]
    text = (
        f"SELECT {' + '.join(f'sum(m{n})' for n in range(250, 300))}, sum(value), max(host), epoch_ns(max(time)) FROM m"
    )
    expected = [(75, 600, "a", START_MS * 10**6 + 1)]
    async with open_topics(tmp_path) as topics:
        await topics.produce("m", [*points, b'status value="up"\nstatus value="down"'])
        assert await topics.rows(text) == expected
        multiline, mistyped, slow = await topics.warnings(text)
        assert [(one.problem, one.offset) for one in (multiline, mistyped)] == [("multiline", 300), ("mistyped", 300)]
        await topics.run_command(slow.command)
        await topics.run_command("timesplit topics alter m --attribute 'value_text=string from value'")
        assert await topics.rows(text) == expected
        assert await topics.rows("SELECT max(value_text), sum(m0) FROM m") == [("up", 1.5)]
        every = f"SELECT list_sum([{', '.join(f'sum(m{n})' for n in range(300))}]) FROM m"
        assert await topics.rows(every) == [(450,)]
        assert (await topics.warnings(every))[-1].command is None


def make_record_type(*fields: dict) -> dict:
    geo = {"type": "record", "name": "Geo", "fields": [{"name": "country", "type": "string"}]}
    return {"type": "record", "name": "Order", "fields": [{"name": "geo", "type": geo}, *fields]}


ORDERS = {
    1: make_record_type({"name": "qty", "type": "long"}),
    2: make_record_type(
        {"name": "quantity", "type": "long", "aliases": ["qty"]},
        {"name": "cancelled", "type": "boolean", "default": False},
    ),
}


class Registry:
    def fetch(self, schema_id: int) -> tuple[SchemaKind, SchemaText]:
        if schema_id in ORDERS:
            return SchemaKind.AVRO, SchemaText(json.dumps(ORDERS[schema_id]))
        if schema_id == 3:
            return SchemaKind.PROTOBUF, SchemaText(serialized(trade_file()))
        raise (UnreadableSchemaError if schema_id == 4 else RegistryAwayError)("no schema")


async def test_avro_and_protobuf_fields_wait_for_their_writer_schemas(tmp_path):
    geo = {"geo": {"country": "DE"}}
    async with open_topics(
        tmp_path, schemas={"registry": Registry(), "registered": SchemaCache(tmp_path / "s")}
    ) as topics:
        await topics.produce("orders", [avro(ORDERS[1], {**geo, "qty": 400}, 1)])
        await topics.produce("orders", [avro(ORDERS[2], {**geo, "quantity": 600, "cancelled": False}, 2)])
        assert await topics.rows("SELECT geo.country, count(*) FROM orders GROUP BY ALL") == [("DE", 2)]
        for _ in ("decoded", "cached"):
            assert await topics.rows("SELECT sum(quantity) FROM orders WHERE NOT cancelled") == [(1000,)]

        trade = protobuf(trade_file(), "acme.Trade", {"symbol": "A", "quantity": 3, "other": {"x": 5}}, b"\x02\x02")
        await topics.produce("trades", [prefix(3) + trade, prefix(4) + trade])
        text = "SELECT max(symbol), sum(quantity), sum(other.x), count(note) FROM trades"
        assert await topics.rows(text) == [("A", 3, 5, 0)]
        assert [(one.problem, one.offset) for one in await topics.warnings(text)] == [("unreadable", 1)]
        await topics.produce("trades", [prefix(5) + trade])
        with pytest.raises(SchemaUnavailableError, match="schema 5"):
            await topics.rows(text)


async def test_flight_sql_announces_the_types_that_the_rows_have(tmp_path, monkeypatch):
    limit_searches(monkeypatch)
    async with flight_listener(tmp_path) as flight:
        await Topics(flight.node, flight.sql).produce(
            "t", [{"user": "a", "a": {"n": 1.5 if at == 3 else 1}} for at in range(100)]
        )
        assert await flight.rows("SELECT a.n FROM t WHERE user = ? ORDER BY _ts LIMIT 1", ["a"]) == [(1.0,)]
        plan = await flight.sql.plan("SELECT *, user, a.n FROM t WHERE a.n > ?", None, None, infer_types=True)
        assert [(one.name, one.type) for one in plan.schema][6:] == [("user", pa.string()), ("a.n", pa.float64())]
        assert len(plan.parameter_types) == 1
