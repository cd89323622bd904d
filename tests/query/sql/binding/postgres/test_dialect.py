"""Statements of PostgreSQL clients: their syntax, functions and catalog, and that other clients see none of these."""

from dataclasses import replace
from decimal import Decimal
from uuid import UUID

import pyarrow as pa
import pytest

from query.sql.binding.postgres.catalog import FIRST_OID, OID_COUNT, Catalog
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.binding.postgres.system_tables import COLUMNS, MARK
from query.sql.binding.statement import NoTableError
from sharding.access.interfaces import Requester
from sharding.api.topics import Topic
from sharding.errors import ForbiddenError
from store.errors import InvalidQueryError
from tests.query.sql.test_service import START_MS, run_sql_service
from tests.sharding.access.samples import acl
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node

ALICE = PostgresDialect("alice", {"Application_Name": "it's"})
TOPIC = Topic(topic_id=UUID(int=1), name="a", partition_count=1, replication_factor=1, configs={}, schema=None)
MATCH = "MATCH_RECOGNIZE (ORDER BY _ts MEASURES a.n AS n PATTERN (a) DEFINE a AS _partition = 0)"
VALUES = {
    "[7 / 2, 7 // 2]": [3, 3],
    r"'\x6162'::bytea": b"ab",
    r"'a\\\001é'::pg_catalog.bytea": b"a\\\x01\xc3\xa9",
    r"('\x61' || '62')::bytea": b"ab",
    r"'a_b' LIKE 'a\_b'": True,
    r"'axb' NOT ILIKE 'A\_' || 'b'": True,
    "'ab' OPERATOR(pg_catalog.~) 'b$' COLLATE pg_catalog.default": True,
    "'ab' OPERATOR(pg_catalog.!~) 'b$'": False,
    "2 = ANY('{1, 2}')": True,
    "2 <> ALL('{}')": True,
    "'2' = ANY(SELECT unnest(['2']) WHERE false)": False,
    r"""'{a b,"c,\"d",NULL,"NULL",""}'::text[]""": ["a b", 'c,"d', None, "NULL", ""],
    "epoch(TO_TIMESTAMP('1970-01-01 00:01:02.500000', 'YYYY-MM-DD HH24:MI:SS.US'))": 62.5,
    "epoch(to_date('1970-01-02', 'YYYY-MM-DD'))": 86_400,
    "[typeof(1::float), typeof(CAST(1 AS real )), typeof([1]::float[])]": ["DOUBLE", "FLOAT", "DOUBLE[]"],
    "round((1.0 / 7)::numeric, 5)": Decimal("0.14286"),
    "1000000.5::numeric * 1000000::numeric + 0.26::numeric(2, 1)": Decimal("1000000500000.3"),
    "[extract(second FROM TIME '00:01:02.5'), date_part('milliseconds', INTERVAL '1500 us')]": [2.5, 1.5],
    "[format('%s-%s%s%%', 'a', 1, NULL), format('{}%', 1)]": ["a-1%", "1%"],
    "(SELECT list(n ORDER BY n) FROM (SELECT generate_series(1, 2)::text AS n))": ["1", "2"],
    "regexp_full_match('a' || 'b', 'a.')": True,
    "'{1,2}'::int2[]": [1, 2],
    "[current_user, user, session_user, current_catalog, current_schema]": [*["alice"] * 3, "timesplit", "public"],
    "current_database() || pg_catalog.current_schema()": "timesplitpublic",
    "pg_catalog.version()": "PostgreSQL 14.0 (Timesplit)",
    "current_setting('application_name')": "it's",
    "current_setting('temp_directory', true)": None,
    "set_config('jit', 'off', false)": "off",
    "'public.\"t\"'::regclass::oid::regclass::text": "t",
    "to_regclass('missing')": None,
    "1016::regtype": "bigint[]",
    "format_type('int8'::regtype, -1)": "bigint",
    "[quote_ident('a_1'), quote_ident('A'), quote_ident('order')]": ["a_1", '"A"', '"order"'],
    "parse_ident('Public.\"a.B\"')": ["public", "a.B"],
    "[has_table_privilege('t', 'SELECT'), has_table_privilege('t', 'INSERT')]": [True, False],
    "(SELECT s[i] FROM generate_series(2, array_upper([0, 0], 1)) i, string_to_array('a,b', ',') s)": "b",
}


async def read(sql, text, dialect=ALICE, requester=None) -> pa.Table:
    found = await sql.query(text, (), requester, dialect=dialect)
    return pa.Table.from_batches([batch async for batch in found.batches], found.schema)


async def read_column(sql, text, dialect=ALICE, requester=None) -> list:
    return (await read(sql, text, dialect, requester)).column(0).to_pylist()


async def test_postgres_syntax_applies_only_with_the_dialect(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS)) as node, run_sql_service(node, tmp_path) as sql:
        await node.append(await node.create(), 0, [START_MS + 1, START_MS + 2])
        text = "SELECT " + ", ".join(f"{one} AS c{at}" for at, one in enumerate(VALUES))
        table = await read(sql, text)
        assert dict(zip(VALUES, table.to_pylist()[0].values(), strict=True)) == VALUES
        assert (await sql.plan(text, (), None, dialect=ALICE)).schema.types == table.schema.types
        in_duckdb = PostgresDialect("alice", {**ALICE.settings, "postgres_dialect": "duckdb"})
        [row] = (await read(sql, text, in_duckdb)).to_pylist()
        assert dict(zip(VALUES, row.values(), strict=True)) == VALUES | {"[7 / 2, 7 // 2]": [3.5, 3]}
        for expression, fact in (
            ("current_setting('temp_directory')", "temp_directory"),
            ("system.main.current_setting('temp_directory')", "not allowed"),
            ("set_config('jit', 'on', false)", "SET"),
            ("'missing'::regclass", "missing"),
            ("'ab' NOT SIMILAR TO 'a%'", "SIMILAR TO"),
            ("to_char(now(), 'RM')", "strftime"),
            ("rate(1)", "Recipes for metrics"),
            ("convert_from('a', 'LATIN1')", "utf8"),
            ("jsonb_set('1', '{}', '2')", "json instead"),
        ):
            with pytest.raises(InvalidQueryError, match=fact):
                await read(sql, f"SELECT {expression}")

        for _ in range(2):  # The second round finds the plans in the caches.
            assert (await read(sql, "SELECT count(*), max(n) FROM t")).column_names == ["count", "max"]
            assert (await read(sql, "SELECT count(*), max(n) FROM t", None)).column_names == ["count_star()", "max(n)"]
        assert await read_column(sql, "SELECT count FROM (SELECT count(*) FROM public.t ORDER BY count)") == [2]
        assert await read_column(sql, f"SELECT count(*) FROM timesplit.public.t {MATCH}") == [2]
        assert await read_column(sql, "SELECT count(*) FROM public.t.__latest") == [2]
        key = b"k%d" % ((START_MS + 1) % 7)
        for literal in (key.decode(), rf"\x{key.hex()}"):
            assert await read_column(sql, f"SELECT _key FROM t WHERE _key = '{literal}'") == [key]

        [plain] = (await read(sql, r"SELECT '\x6162'::bytea, 'a_b' LIKE 'a\_b', current_user", None)).to_pylist()
        assert [*plain.values()] == [b"a62", False, "duckdb"]
        for name in ("public.t", "pg_class", "pg_catalog.pg_class", '"postgres:pg_catalog.pg_class"'):
            with pytest.raises(NoTableError):
                await read(sql, f"FROM {name}", None)


async def test_the_catalog_shows_only_readable_topics(tmp_path):
    bob = Requester("User:bob", "127.0.0.1")
    async with time_node(tmp_path, FakeClock(START_MS)) as node, run_sql_service(node, tmp_path) as sql:
        for name in ("orders", "payroll"):
            await node.create(name, 1)
        await node.node.access.add_acls([acl("User:bob"), acl(name="payroll")])
        [hidden] = await read_column(sql, "SELECT 'payroll'::regclass::oid")
        names = """
            SELECT relname FROM pg_class UNION SELECT attrelid::regclass FROM pg_attribute
            UNION SELECT tablename FROM pg_tables UNION SELECT table_name FROM information_schema.tables
            UNION SELECT table_name FROM information_schema.columns ORDER BY 1"""
        assert await read_column(sql, names) == ["orders", "payroll"]
        assert await read_column(sql, names, requester=bob) == ["orders"]
        probe = f"SELECT [{hidden}::regclass::text, to_regclass('payroll')::text]"
        assert await read_column(sql, probe, requester=bob) == [[str(hidden), None]]
        for name in ("payroll", "missing"):
            with pytest.raises(ForbiddenError):
                await read(sql, f"FROM public.{name}", requester=bob)


def test_topics_whose_ids_collide_get_different_oids():
    first = replace(TOPIC, topic_id=UUID(int=OID_COUNT - 1))
    second = replace(first, topic_id=UUID(int=2 * OID_COUNT - 1), name="b")
    assert Catalog(ALICE, {"a": first, "b": second}).oids == {"a": (1 << 31) - 1, "b": FIRST_OID}


def test_every_system_table_has_its_columns():
    catalog = Catalog(ALICE, {"a": TOPIC})
    for name, columns in COLUMNS.items():
        assert catalog.build_table(MARK + name).column_names == [*columns]
