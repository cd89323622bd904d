"""A statement about some tables lists only those, and has the result that it has with the whole catalog."""

import asyncio
import random
from dataclasses import replace
from types import SimpleNamespace
from uuid import UUID

import psycopg
import pytest
import sqlalchemy

from query.sql.binding.listing_scope import LISTING_KEYS, RELATION_ARGUMENTS, ListingScope, NamePattern
from query.sql.binding.postgres.catalog import OID_COUNT, Catalog, open_catalog
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.binding.postgres.macros import MACROS
from query.sql.binding.postgres.system_tables import COLUMNS, MARK
from query.sql.binding.table_index import TableIndex
from query.sql.stages import session
from sharding.api.topics import Topic
from tests.query.sql.binding.postgres.test_catalog import run_server
from tests.support.postgres_listener import postgres_listener

DIALECT = PostgresDialect("bob")
TOPIC = Topic(topic_id=UUID(int=1), name="a", partition_count=1, replication_factor=1, configs={}, schema=None)
JOINED = "SELECT c.relname, a.attname FROM pg_class c {} JOIN pg_attribute a ON a.attrelid = c.oid"
BOUNDED = (
    JOINED.format("") + " WHERE c.relname = 'web.Users.__latest'",
    JOINED.format("LEFT") + " AND a.attnum > 8 WHERE relname IN ('t', 'payroll', 'v.__current')",
    JOINED.format("") + " WHERE a.attrelid = 'public.V'::regclass",
    r"SELECT oid FROM pg_class WHERE relname OPERATOR(pg_catalog.~) '^(web\.Users)$' COLLATE pg_catalog.default",
    r"SELECT relname, oid::regclass::text FROM pg_class WHERE relname LIKE 'web_Users.\_\_latest'",
    "SELECT table_name, table_type FROM information_schema.tables WHERE table_name LIKE 'v%'",
    "SELECT column_name FROM information_schema.columns WHERE table_name = ANY(ARRAY['t', 'v'])",
    "SELECT definition, pg_get_viewdef('v') FROM pg_matviews WHERE matviewname = 'v'",
    "SELECT (SELECT count(*) FROM pg_attribute a WHERE a.attrelid = c.oid) FROM pg_class c WHERE relname = 't'",
    "SELECT attname FROM pg_attribute, (SELECT oid AS o FROM pg_class WHERE relname = 't') s WHERE attrelid = s.o",
    "SELECT c.oid::regclass FROM pg_class c, pg_inherits i WHERE c.oid = i.inhparent",
    """SELECT to_regclass('"web.Users".__LATEST'), to_regclass('payroll'), has_table_privilege('t', 'select')""",
)
UNBOUNDED = (
    JOINED.format("LEFT") + " AND c.relname = 't'",
    JOINED.format("RIGHT") + " AND a.attrelid = 't'::regclass",
    JOINED.format("") + " WHERE c.relname = 't' OR a.attnum = 1",
    "SELECT relname FROM pg_class WHERE NOT relname = 't'",
    "SELECT relname FROM pg_class WHERE relname ~ 't'",
    "SELECT relname FROM pg_class WHERE relname = 'T' COLLATE nocase",
    "SELECT b.relname FROM pg_class a JOIN pg_class b ON a.relnatts = b.relnatts WHERE a.relname = 't'",
    "SELECT b.relname FROM pg_class a JOIN pg_class b ON b.oid = a.oid + 1 WHERE a.relname = 'v'",
    "SELECT relname FROM pg_class WHERE relname = 't' UNION ALL SELECT tablename FROM pg_tables",
    "SELECT relname FROM (SELECT * FROM pg_class ORDER BY relname LIMIT 1) s WHERE relname = 'v'",
    "SELECT (relname || '.__current')::regclass::oid FROM pg_class WHERE relname = 'v'",
    "SELECT (SELECT count(*) FROM pg_attribute a WHERE c.relname = 't') FROM pg_class c WHERE relname = 't'",
    "WITH pg_index AS (SELECT 't' AS indkey) SELECT relname FROM pg_class, pg_index WHERE relname = indkey",
)


async def test_a_statement_has_the_same_result_as_with_the_whole_catalog(tmp_path, monkeypatch):
    find_scope, scopes = session.find_listing_scope, []

    def record_scope(*arguments):
        scopes.append(find_scope(*arguments))
        return scopes[-1]

    async with run_server(tmp_path) as (_, connection):

        async def run(text, find):
            monkeypatch.setattr(session, "find_listing_scope", find)
            return sorted(await (await connection.execute(text)).fetchall(), key=str)

        for text in (*BOUNDED, *UNBOUNDED):
            assert await run(text, record_scope) == await run(text, lambda *_: None), text
            assert (scopes[-1] is not None) == (text in BOUNDED), text


async def test_an_unknown_relation_is_an_error_although_the_scope_has_no_topic(tmp_path):
    async with run_server(tmp_path) as (_, connection):
        for name in ("unknown", "payroll"):
            with pytest.raises(psycopg.Error, match="does not exist"):
                await connection.execute(f"SELECT attname FROM pg_attribute WHERE attrelid = '{name}'::regclass")


async def test_the_name_of_a_parameter_matches_in_any_case(tmp_path):
    async with run_server(tmp_path) as (server, _):
        text = "SELECT table_name FROM information_schema.tables WHERE table_name = $Name"
        found = await server.sql.query(text, {"name": "t"}, None)
        assert [row async for batch in found.batches for row in batch.to_pylist()] == [{"table_name": "t"}]


def test_only_the_known_tables_and_macros_depend_on_the_topics():
    topics = {"a": TOPIC, "a.__latest": TOPIC, "v": replace(TOPIC, name="v")}
    empty, full = Catalog(DIALECT, {}), Catalog(DIALECT, topics, {"v": "SELECT 1"})
    sizes = {name: (len(empty.build_table(MARK + name)), len(full.build_table(MARK + name))) for name in COLUMNS}
    assert {name for name, (before, after) in sizes.items() if before != after} == LISTING_KEYS.keys()
    assert {sizes[name] for name in empty.list_empty_tables()} == {(0, 0)}
    macros = {name for name, macro in MACROS.items() if callable(macro) and macro(empty) != macro(full)}
    assert macros == RELATION_ARGUMENTS.keys()


def test_a_table_has_the_same_oid_in_any_scope_although_topic_ids_collide():
    rng = random.Random(104)
    settings = ({}, {"cleanup.policy": "compact"}, {"sql.latest.listed": "true"})
    for _ in range(30):
        topics = {}
        for name in sorted(f"t{number}" for number in range(12)):
            topic_id = UUID(int=OID_COUNT + rng.randrange(-25, 25))
            topics[name] = replace(TOPIC, name=name, topic_id=topic_id, configs=rng.choice(settings))
        node = SimpleNamespace(
            topics=SimpleNamespace(all=topics.values, find=topics.get, change_count=0),
            materialized=SimpleNamespace(list_definitions=dict),
            access=SimpleNamespace(is_allowed=None),
        )
        index, oids = TableIndex(node), open_catalog(node, DIALECT, topics, {}).oids
        for name, oid in oids.items():
            for scope in (ListingScope(names={NamePattern(tuple(name))}), ListingScope(oids={oid})):
                assert open_catalog(node, DIALECT, index.list_readable_topics(scope, None), {}).oids[name] == oid

        unlisted = {
            name: replace(one, configs={}) if one.configs == settings[2] else one for name, one in topics.items()
        }
        assert open_catalog(node, DIALECT, unlisted, {}).oids.items() <= oids.items()


IBIS = """SELECT a.attname, CASE WHEN EXISTS(SELECT 1 FROM pg_catalog.pg_type t JOIN pg_catalog.pg_enum e
    ON e.enumtypid = t.oid AND t.typname = pg_catalog.format_type(a.atttypid, a.atttypmod)) THEN 'enum' END
    FROM pg_catalog.pg_attribute a INNER JOIN pg_catalog.pg_class c ON a.attrelid = c.oid
    INNER JOIN pg_catalog.pg_namespace n ON c.relnamespace = n.oid
    WHERE a.attnum > 0 AND NOT a.attisdropped AND n.nspname = ANY(%s) AND c.relname = %s ORDER BY a.attnum"""
PGJDBC = """SELECT * FROM (SELECT a.attname, row_number() OVER (PARTITION BY a.attrelid ORDER BY a.attnum) AS attnum
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON (a.attrelid = c.oid)
    LEFT JOIN pg_catalog.pg_description dsc ON (c.oid = dsc.objoid AND a.attnum = dsc.objsubid)
    LEFT JOIN pg_catalog.pg_class dc ON (dc.oid = dsc.classoid AND dc.relname = 'pg_class')
    WHERE c.relname LIKE %s) c WHERE true AND attname LIKE '%%'"""


def describe_table(server, name):
    with psycopg.connect(server.uri(), autocommit=True) as connection:
        counts = [len(connection.execute(IBIS, [["public"], name]).fetchall())]
        counts.append(len(connection.execute(PGJDBC, [name]).fetchall()))
    engine = sqlalchemy.create_engine(server.uri(scheme="postgresql+psycopg"), poolclass=sqlalchemy.NullPool)
    return [*counts, len(sqlalchemy.Table(name, sqlalchemy.MetaData(), autoload_with=engine).columns)]


async def test_describing_one_table_examines_no_other_topic(tmp_path, monkeypatch):
    async with postgres_listener(tmp_path) as server:
        for name in ("order_items", "order_lines", "orders", "users"):
            await server.node.create(name, 1, sql_latest_listed="true")
        access, examined = server.node.node.access, set()
        is_allowed = access.is_allowed

        def record_topic(requester, operation, kind, name):
            examined.add(name)
            return is_allowed(requester, operation, kind, name)

        monkeypatch.setattr(access, "is_allowed", record_topic)
        assert await asyncio.to_thread(describe_table, server, "order_items.__latest") == [9, 9, 9]
        assert examined & {"order_items", "order_lines", "orders", "users"} == {"order_items"}

        text = "SELECT count(*) FROM pg_class WHERE relname = 'added'"
        assert await server.rows(text) == [(0,)]
        await server.node.create("added", 1)
        assert await server.rows(text) == [(1,)]
