"""A Kafka connection renews its SASL session before the broker would close it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from gateway.kafka.security_protocols import SecurityProtocol
from gateway.wire.messages.metadata import MetadataRequest, MetadataResponse
from tests.gateway.kafka.test_authentication import make_sasl_listener
from tests.support.kafka_listener import KafkaFixture
from timesplit.clients.connection import METADATA, ClientConnection
from timesplit.clients.connector import Connector
from timesplit.clients.credentials import Credentials
from timesplit.clients.listener_selection import Servers

SESSION_MS = 10_000
ALL_TOPICS = MetadataRequest(None)


@asynccontextmanager
async def log_in(mechanism: str = "PLAIN") -> AsyncIterator[tuple[KafkaFixture, ClientConnection]]:
    """Connect to a listener, with whose fake clock the client measures its session."""
    credentials = Credentials(user="alice", password="secret", mechanism=mechanism)
    connector = Connector(Servers([], SecurityProtocol.SASL_PLAINTEXT, credentials), "test")
    async with make_sasl_listener(session_ms=SESSION_MS) as listener:
        clock = SimpleNamespace(monotonic=lambda: listener.clock.now_ms() / 1_000)
        with patch("timesplit.clients.connection.time", clock):
            connection = await asyncio.to_thread(connector.open, listener.address)
            with closing(connection):
                yield listener, connection


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-512"])
async def test_a_connection_outlives_its_sessions_and_renews_each_once(mechanism: str) -> None:
    async with log_in(mechanism) as (listener, connection):
        with patch.object(connection, "schedule_login", wraps=connection.schedule_login) as logins:
            for pause_ms, login_count in (1_000, 0), (8_000, 1), (7_000, 1), (60_000, 2), (0, 2):
                listener.pass_time(pause_ms)
                assert (await asyncio.to_thread(connection.call, METADATA, ALL_TOPICS)).topics
                assert logins.call_count == login_count


async def test_a_session_that_would_expire_during_a_throttle_is_renewed_first() -> None:
    def decode_throttled(frame: memoryview, position: int) -> tuple[MetadataResponse, int]:
        return MetadataResponse(throttle_time_ms=SESSION_MS), len(frame) - position

    throttled = replace(METADATA, decoders={METADATA.version: decode_throttled})
    async with log_in() as (_, connection):
        await asyncio.to_thread(connection.call, throttled, ALL_TOPICS)
        with patch.object(connection, "schedule_login", wraps=connection.schedule_login) as logins:
            await asyncio.to_thread(connection.call, METADATA, ALL_TOPICS)
        assert logins.call_count == 1


async def test_a_login_does_not_interrupt_pipelined_requests() -> None:
    async with log_in() as (listener, connection):
        await asyncio.to_thread(connection.send, METADATA, ALL_TOPICS)
        listener.pass_time(9_000)
        await asyncio.to_thread(connection.send, METADATA, ALL_TOPICS)
        for _ in range(2):
            assert (await asyncio.to_thread(connection.receive, METADATA)).topics
