"""The statements of materialized views from PostgreSQL clients."""

import json
from contextlib import asynccontextmanager

import asyncpg
import psycopg
import pytest

from sharding.access.interfaces import Operation
from sharding.api.mirrors import MirrorRequest
from tests.sharding.access.samples import acl
from tests.support.postgres_listener import postgres_listener
from tests.support.view_node import ViewNode

pytestmark = pytest.mark.system

CREATE = "CREATE MATERIALIZED VIEW public.v AS SELECT _ts, n FROM public.t"
DROP = "DROP MATERIALIZED VIEW v"
LISTING = "SELECT name, source, state FROM information_schema.materialized_views"


@asynccontextmanager
async def serve(folder):
    async with postgres_listener(folder) as served:
        await ViewNode(served.node.node, served.sql).create_source()
        yield served


async def find_state(connection, text, values=None):
    with pytest.raises(psycopg.Error) as raised:
        await connection.execute(text, values)
    return raised.value.sqlstate


@pytest.mark.flow
async def test_both_protocols_create_list_and_drop(tmp_path):
    async with serve(tmp_path) as served, await served.connect() as connection:
        for is_prepared in (False, True):
            created = await connection.execute(f"/* a /* nested */ comment */ {CREATE};", prepare=is_prepared)
            assert (created.statusmessage, created.description) == ("CREATE MATERIALIZED VIEW", None)
            assert await served.rows(LISTING) == [("v", "t", "running")]
            refresh = "REFRESH MATERIALIZED VIEW v FROM '2026-01-06' TO '2026-01-07'"
            assert (await connection.execute(refresh, prepare=is_prepared)).statusmessage == "REFRESH MATERIALIZED VIEW"
            assert (await connection.execute(DROP, prepare=is_prepared)).statusmessage == "DROP MATERIALIZED VIEW"
        other = await asyncpg.connect(served.uri())
        prepared = await other.prepare(CREATE)
        assert await other.fetch(LISTING) == []
        assert (await prepared.fetch(), prepared.get_statusmsg()) == ([], "CREATE MATERIALIZED VIEW")
        await other.close()
        for text, values, state in (
            (CREATE, None, "42P07"),
            ("DROP MATERIALIZED VIEW other", None, "42P01"),
            ("DROP MATERIALIZED VIEW t", None, "42000"),
            ("REFRESH MATERIALIZED VIEW v", None, "42000"),
            ("CREATE MATERIALIZED VIEW w AS FROM t LIMIT 1", None, "42000"),
            ('CREATE MATERIALIZED VIEW "a b" AS FROM t', None, "42602"),
            ("CREATE MATERIALIZED VIEW w WITH (delay.ms = x) AS FROM t", None, "22023"),
            ("CREATE MATERIALIZED VIEW w AS FROM t WHERE n > %s", [1], "0A000"),
            (f"DECLARE c CURSOR WITH HOLD FOR {DROP}", None, "42601"),
        ):
            assert await find_state(connection, text, values) == state, text


async def test_transactions_and_read_only_sessions_change_nothing(tmp_path):
    async with serve(tmp_path) as served:
        async with await served.connect(autocommit=False) as connection:
            assert await find_state(connection, CREATE) == "25001"
        async with await served.connect(options="-c default_transaction_read_only=on") as connection:
            assert await find_state(connection, CREATE) == "25006"
        async with await served.connect() as connection:
            assert await find_state(connection, f"{CREATE}; SELECT missing") == "25001"
            await connection.execute("SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY")
            assert await find_state(connection, CREATE) == "25006"
            assert await served.rows(LISTING) == []
            await connection.execute("SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE")
            await connection.execute(CREATE)


async def test_a_pipeline_that_fails_after_a_change_warns_that_it_stays(tmp_path):
    async with serve(tmp_path) as served, await served.connect() as connection:
        notices = []
        connection.add_notice_handler(lambda one: notices.append(one.message_primary))
        with pytest.raises(psycopg.errors.DuplicateTable):
            await connection.cursor().executemany(CREATE, [(), ()])
        assert await find_state(connection, CREATE) == "42P07"
        assert ["not rolled back" in one for one in notices] == [True]


async def test_a_drop_needs_only_delete_and_is_audited(tmp_path):
    async with serve(tmp_path) as served:
        await served.secure_with_users(root="r", bob="b")
        async with await served.connect(user="root", password="r") as root:
            await root.execute(CREATE)
        async with await served.connect(user="bob", password="b") as bob:
            assert await find_state(bob, DROP) == "42501"
            await served.access.add_acls([acl("User:bob", Operation.DELETE, "v")])
            await bob.execute(DROP)
        records = [(one["who"], one["what"], one["outcome"]) for one in map(json.loads, served.audit_lines)]
        assert [one for one in records if "login" not in one[1]] == [
            ("User:root", "create materialized view 'public.v'", "done"),
            ("User:bob", "PostgreSQL query", "denied"),
            ("User:bob", "drop materialized view 'v'", "done"),
        ]


async def test_the_notice_about_a_mirror_that_is_behind_says_that_the_result_may_be_out_of_date(tmp_path):
    async with postgres_listener(tmp_path) as served, await served.connect() as connection:
        await served.node.node.mirrors.follow("m", MirrorRequest("kafka", "id", [0], {}))
        details = []
        connection.add_notice_handler(lambda notice: details.append(notice.message_detail))
        await connection.execute("SET timesplit.strict = on")
        await connection.execute("SELECT count(*) FROM m")
        assert ["out of date" in detail for detail in details] == [True]
