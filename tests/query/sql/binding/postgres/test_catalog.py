"""The catalog as Metabase, DBeaver, Grafana, Npgsql and ADBC read it, with the constructs of their statements."""

from contextlib import asynccontextmanager

import psycopg
import pytest

from query.sql.binding.postgres.catalog import open_catalog
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.binding.postgres.system_tables import COLUMNS
from tests.sharding.access.samples import acl
from tests.support.postgres_listener import postgres_listener
from tests.support.view_node import ViewNode

RELATIONS = [("t", "r"), ("v", "m"), ("v.__current", "v"), ("web.Users", "r"), ("web.Users.__latest", "v")]
METABASE = {
    """SELECT c.relname, c.relkind, nullif(s.n_live_tup, 0), d.description FROM pg_catalog.pg_class c
    JOIN pg_namespace n ON n.oid = c.relnamespace
    LEFT JOIN pg_description d ON d.objoid = c.oid AND d.classoid = 'pg_class'::regclass
    LEFT JOIN pg_stat_user_tables s ON s.relname = c.relname AND s.schemaname = n.nspname
    WHERE n.nspname !~ '^pg_' ORDER BY 1""": [(*one, None, None) for one in RELATIONS],
    """WITH r AS (SELECT schemaname, tablename AS o FROM pg_tables UNION SELECT schemaname, viewname FROM pg_views
        UNION SELECT schemaname, matviewname FROM pg_matviews)
    SELECT o AS table, pg_catalog.has_any_column_privilege(current_user, '"public"."' || o || '"', 'select') AS select,
        has_any_column_privilege(current_user, quote_ident(o), 'update') AS update
    FROM r WHERE has_schema_privilege(current_user, schemaname, 'usage') ORDER BY 1""": [
        (name, True, False) for name, _ in RELATIONS
    ],
    """SELECT table_name, format('%s', udt_name),
        col_description(format('%I.%I', table_schema, table_name)::regclass::oid, ordinal_position)
    FROM information_schema.columns WHERE column_name = '_offset' UNION ALL
    SELECT relname, typname, col_description(c.oid, attnum) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
    JOIN pg_type t ON t.oid = atttypid WHERE relkind = 'm' AND attname = '_offset' ORDER BY table_name""": [
        (name, "int8", None) for name, _ in RELATIONS
    ],
    """SELECT attname FROM pg_constraint c JOIN pg_attribute a ON attrelid = conrelid
    WHERE contype = 'f'::char AND attnum = ANY(c.conkey)""": [],
    'SELECT count("public"."web.Users.__latest"."n") FROM "public"."web.Users.__latest"': [(0,)],
}
DBEAVER = {
    "SELECT reset_val FROM pg_settings WHERE name = 'search_path'": [('"$user", public',)],
    """SELECT string_agg(word, ',') FROM pg_catalog.pg_get_keywords()
    WHERE word LIKE 'ab%' AND word <> ALL ('{absolute,end-exec}'::text[])""": [("abort",)],
    """SELECT relname, relkind, pg_get_expr(relpartbound, c.oid), pg_catalog.pg_get_partkeydef(c.oid)
    FROM pg_class c WHERE relnamespace = 2200 ORDER BY 1""": [(*one, None, None) for one in RELATIONS],
    """SELECT attname, objid, collname FROM pg_attribute LEFT JOIN pg_collation c ON c.oid = attcollation
    LEFT JOIN pg_depend ON refobjid = attrelid AND refobjsubid = attnum AND deptype = 'i' AND classid = refclassid
    WHERE attrelid = '"web.Users"'::regclass AND attnum = 9""": [("word", None, "default")],
    "SELECT i.*, pg_relation_size(indexrelid), pg_stat_get_numscans(indexrelid) FROM pg_index i": [],
    'SELECT c.oid, c.*, "substring"(pg_get_constraintdef(c.oid), 7) FROM pg_constraint c': [],
    "SELECT r.oid, r.*, pg_get_ruledef(r.oid) FROM pg_rewrite r WHERE rulename <> '_RETURN'::name": [],
    "SELECT rolname FROM pg_roles LEFT JOIN pg_shdescription ON objoid = oid ORDER BY 1": [("bob",), ("timesplit",)],
}
SEARCH_PATH = "string_to_array(current_setting('search_path'), ',')"
GRAFANA = {
    f"""SELECT table_name FROM information_schema.tables WHERE quote_ident(table_schema) IN (
        SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
        FROM generate_series(array_lower({SEARCH_PATH}, 1), array_upper({SEARCH_PATH}, 1)) AS i, {SEARCH_PATH} s)
    AND table_name = 't'""": [("t",)],
}
DRIVERS = {
    """SELECT t.typname, CASE WHEN p.proname = 'array_recv' THEN t.typelem END FROM pg_type t
    JOIN pg_proc p ON p.oid = t.typreceive LEFT JOIN pg_range ON rngtypid = t.oid
    WHERE t.oid IN (20, 705, 1016) ORDER BY t.oid""": [("int8", None), ("unknown", None), ("_int8", 20)],
    """SELECT typreceive FROM pg_type WHERE (typreceive != 0 OR typsend != 0) AND typreceive::TEXT != 'array_recv'
    AND typname LIKE '%timestamptz'""": [("timestamptz_recv",)],
    "SELECT character_set_name, pg_is_in_recovery() FROM INFORMATION_SCHEMA.character_sets": [("UTF8", False)],
    "SELECT * FROM information_schema.referential_constraints": [],
    "SELECT * FROM current_schema()": [("public",)],
}


@asynccontextmanager
async def run_server(tmp_path):
    """Run a listener on which bob may read all topics but `payroll`."""
    async with postgres_listener(tmp_path) as server:
        await ViewNode(server.node.node, server.sql).create_source()
        async with await server.connect() as connection:
            await connection.execute("CREATE MATERIALIZED VIEW v AS SELECT _ts, n FROM t")
        for name in ("web.Users", "payroll"):
            await server.node.create(name, 1, cleanup_policy="compact")
        await server.secure_with_users(admin="secret", bob="secret")
        await server.access.add_acls([acl("User:bob", name=name) for name in ("t", "v", "web.Users")])
        async with await server.connect(user="bob", password="secret") as connection:
            yield server, connection


async def test_tools_find_each_readable_relation_once(tmp_path):
    async with run_server(tmp_path) as (_, connection):
        for dialect in ("duckdb", "postgresql"):
            await connection.execute(f"SET postgres_dialect = {dialect}")
            for text, rows in (METABASE | DBEAVER | GRAFANA | DRIVERS).items():
                assert await (await connection.execute(text)).fetchall() == rows, text


async def test_no_system_table_names_another_user_or_an_unreadable_topic(tmp_path):
    async with run_server(tmp_path) as (server, connection):
        catalog = open_catalog(server.node.node, PostgresDialect("bob"), {"t": server.node.node.topics.get("t")}, {})
        filled = [name for name in COLUMNS if len(catalog.build_table(name)) and not name.endswith("()")]
        for name in (*filled, "pg_views", "pg_matviews", "information_schema.views"):
            found = str(await (await connection.execute(f"SELECT * FROM {name}")).fetchall())
            assert [one for one in ("payroll", "admin") if one in found] == []
        with pytest.raises(psycopg.Error, match="does not exist"):
            await connection.execute("SELECT has_any_column_privilege('payroll.__latest', 'select')")
        with pytest.raises(psycopg.Error, match="Connect as admin"):
            await connection.execute("SELECT has_table_privilege('admin', 'pg_class', 'select')")
        own = "SELECT has_table_privilege(oid, 'pg_class', 'select') FROM pg_roles WHERE rolname = current_user"
        assert await (await connection.execute(own)).fetchall() == [(True,)]


async def test_a_topic_keeps_a_name_that_the_catalog_has_too(tmp_path):
    async with postgres_listener(tmp_path) as server:
        await server.node.append(await server.node.create("pg_locks", 1), 0, [server.node.clock.now_ms()])
        await server.node.create("a", 1, cleanup_policy="compact")
        for name in ("pg_class", "a.__latest"):
            await server.node.create(name, 1)
        for name, count in (("pg_locks", 1), ("pg_catalog.pg_locks", 0), ("pg_class", 4), ("pg_views", 0)):
            assert await server.rows(f"SELECT count(*) FROM {name}") == [(count,)]
        text = "SELECT relname FROM pg_class WHERE oid IN ('pg_locks'::regclass, 'pg_class'::regclass)"
        assert await server.rows(text) == [("pg_locks",)]
