"""The PostgreSQL listener: framing, limits, cancel keys and shutdown, with a client that sends raw messages."""

import asyncio
import random
import struct
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import psycopg
import pytest

from gateway.postgres.listener import SPARE_SOCKETS
from gateway.postgres.messages import CANCEL_REQUEST_CODE, GSS_REQUEST, SSL_REQUEST, build_message
from gateway.postgres.settings import MESSAGE_BYTES_MAX, PostgresSettings
from tests.support.postgres_listener import postgres_listener

ENDLESS = build_message(b"Q", b"SELECT i FROM range(100000000000) AS t(i)\0")


def build_startup(version=b"\0\3\0\0", options=b""):
    return build_message(b"", version + b"user\0al\0" + options + b"\0")


@asynccontextmanager
async def open_socket(server, data):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    try:
        writer.write(data)
        yield reader, writer
    finally:
        writer.transport.abort()


async def read_until(reader, last):
    """Return the latest body of each kind of message, up to the first one of the kind `last`."""
    bodies = {}
    while last not in bodies:
        kind, length = struct.unpack("!ci", await reader.readexactly(5))
        bodies[kind] = await reader.readexactly(length - 4)
    return bodies


async def read_response(server, data):
    async with open_socket(server, data) as (reader, _):
        return await reader.read()


async def wait_until_disconnected(server):
    async with asyncio.timeout(30):
        while server.metrics.connections:  # noqa: ASYNC110 - the listener has no event for this
            await asyncio.sleep(0.005)


async def test_encryption_is_declined_and_the_protocol_is_negotiated_down(tmp_path):
    async with postgres_listener(tmp_path) as server:
        startup = build_startup(b"\0\3\0\2", b"_pq_.new\0on\0")
        async with open_socket(server, GSS_REQUEST + SSL_REQUEST + startup) as (reader, _):
            assert await reader.readexactly(2) == b"NN"
            bodies = await read_until(reader, b"Z")
        assert bodies[b"v"] == b"\0\3\0\0\0\0\0\1_pq_.new\0"
        assert await server.rows("SELECT 1", max_protocol_version="3.2") == [(1,)]


async def test_malformed_and_oversized_messages_end_only_their_connection(tmp_path):
    async with postgres_listener(tmp_path) as server:
        cases = [
            b"GET / HT",
            struct.pack("!ii", 10_005, 3 << 16),
            build_startup(b"\0\2\0\0"),
            SSL_REQUEST + SSL_REQUEST,
            build_startup() + b"Q" + (MESSAGE_BYTES_MAX + 5).to_bytes(4),
            build_startup() + b"Q\0\0\0\3",
            build_startup() + build_message(b"z"),
        ]
        for data in cases:
            assert b"SFATAL\0VFATAL\0C08P01" in await read_response(server, data)
        assert server.metrics.connections_rejected == len(cases)
        rng = random.Random(67)
        for _ in range(50):
            bodies = (bytes(rng.choices(b"\0\0\0\1SP\xff", k=rng.randrange(9))) for _ in range(5))
            noise = b"".join(build_message(bytes([rng.choice(b"PBDECHSFdcf")]), body) for body in bodies)
            assert b"CXX000" not in await read_response(server, build_startup() + noise + build_message(b"X"))
        assert await server.rows("SELECT length(%s)", ["x" * 1_000_000]) == [(1_000_000,)]


async def test_a_login_has_a_deadline(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(login_s=0.01)) as server:
        for data in (b"", build_startup()[:-1]):
            with suppress(ConnectionResetError):
                assert await read_response(server, data) == b""
        assert server.metrics.connections == 0


async def test_the_logins_of_one_address_get_only_half_of_the_sockets(tmp_path):
    settings = PostgresSettings(connections_max=2, login_s=60)
    async with postgres_listener(tmp_path, settings=settings) as server, AsyncExitStack() as sockets:
        for _ in range((2 + SPARE_SOCKETS) // 2):
            reader, _ = await sockets.enter_async_context(open_socket(server, SSL_REQUEST))
            assert await reader.readexactly(1) == b"N"
        assert await read_response(server, b"") == b""
        assert server.metrics.connections_rejected == 1


async def test_an_idle_connection_is_closed(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(idle_s=0.02)) as server:
        startup = build_startup(options=b"idle_in_transaction_session_timeout\0" + b"1\0")
        assert b"C57P05" in await read_response(server, startup)
        assert b"C25P03" in await read_response(server, startup + build_message(b"Q", b"BEGIN\0"))


async def test_an_invalid_statement_and_the_data_of_a_rejected_copy_leave_the_connection_open(tmp_path):
    sent = ((b"Q", b"SELECT '\xff'\0"), (b"Q", b"COPY t FROM STDIN\0"), (b"d", b"1"), (b"c", b""), (b"X", b""))
    async with postgres_listener(tmp_path) as server:
        response = await read_response(server, build_startup() + b"".join(build_message(*one) for one in sent))
    assert (b"C08P01" in response, b"C25006" in response, b"FATAL" in response) == (True, True, False)


async def test_a_client_that_stalls_is_disconnected(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(stall_s=0.02, close_s=0.02)) as server:
        for data in (ENDLESS, ENDLESS[:-1]):
            async with open_socket(server, build_startup() + data) as (reader, _):
                await read_until(reader, b"Z")
                await wait_until_disconnected(server)


async def test_a_disconnect_ends_the_query(tmp_path):
    slow = build_message(b"Q", b"SELECT sum(hash(i)) FROM range(100000000000) AS t(i)\0")
    async with postgres_listener(tmp_path) as server:
        async with open_socket(server, build_startup() + slow) as (reader, _):
            await read_until(reader, b"Z")
            assert (server.metrics.connections, server.metrics.queries) == (1, 1)
        await wait_until_disconnected(server)


async def test_a_full_listener_rejects_logins_and_cancels_only_with_the_right_key(tmp_path):
    async with (
        postgres_listener(tmp_path, settings=PostgresSettings(connections_max=1)) as server,
        open_socket(server, build_startup()) as (reader, writer),
    ):
        key = (await read_until(reader, b"Z"))[b"K"]
        assert b"C53300" in await read_response(server, build_startup())
        wrong = key[:-1] + bytes([key[-1] ^ 1])
        finite = build_message(b"Q", b"SELECT repeat('x', 4000) FROM range(5000)\0")
        for query, sent, kind, outcome in ((finite, wrong, b"C", b"SELECT 5000"), (ENDLESS, key, b"E", b"C57014")):
            writer.write(query)
            await read_until(reader, b"D")
            assert await read_response(server, build_message(b"", CANCEL_REQUEST_CODE.to_bytes(4) + sent)) == b""
            assert outcome in (await read_until(reader, b"Z"))[kind]


async def test_an_open_result_counts_until_its_client_leaves(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(queries_max=1)) as server:
        async with open_socket(server, build_startup() + ENDLESS) as (reader, _):
            await read_until(reader, b"D")
            with pytest.raises(psycopg.errors.InsufficientResources, match="limit of 1 "):
                await server.rows("SELECT 1")
        await wait_until_disconnected(server)
        assert await server.rows("SELECT 1") == [(1,)]


async def test_logins_are_rejected_until_the_node_is_ready(tmp_path):
    async with postgres_listener(tmp_path, is_ready=lambda: False) as server:
        assert b"C57P03" in await read_response(server, build_startup())


async def test_a_shutdown_ends_idle_connections_and_lets_a_query_finish(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(close_s=30)) as server:
        query = build_message(b"Q", b"SELECT repeat('x', 4000) FROM range(5000)\0")
        async with await server.connect() as idle, open_socket(server, build_startup() + query) as (reader, _):
            await read_until(reader, b"D")
            _, bodies = await asyncio.gather(server.listener.close(), read_until(reader, b"E"))
            assert bodies[b"C"] == b"SELECT 5000\0"
            assert b"C57P01" in bodies[b"E"]
            with pytest.raises(psycopg.OperationalError):
                await idle.execute("SELECT 1")
        assert server.metrics.connections == 0
