"""Authentication on the Kafka listener (SASL and TLS), and what a connection may do before it authenticates."""

import json
import struct
import time
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from gateway.authentication.errors import LoginRefusedError, VerificationUnavailableError
from gateway.authentication.login_throttle import WAITING_MAX, LoginThrottle
from gateway.authentication.logins import SaslConfig, make_exchange_factories
from gateway.authentication.mechanisms import MECHANISMS
from gateway.authentication.principal_rules import PrincipalRules
from gateway.authentication.sasl_exchange import SaslIdentity
from gateway.authentication.tls import ClientAuth, ReloadingTls, TlsFiles
from gateway.kafka.authentication import LOGIN_MS_MAX
from gateway.kafka.listener import Listener
from gateway.kafka.lone_produce import LonePath
from gateway.kafka.metrics import CloseReason
from gateway.kafka.security_protocols import SecurityProtocol
from gateway.kafka.settings import KafkaSettings
from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.api_versions import ApiVersionsRequest
from gateway.wire.messages.describe_cluster import DescribeClusterRequest
from gateway.wire.messages.find_coordinator import FindCoordinatorRequest
from gateway.wire.messages.metadata import MetadataRequest
from gateway.wire.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from gateway.wire.messages.sasl_handshake import SaslHandshakeRequest
from sharding.access.interfaces import Mechanism, QuotaEntity, QuotaKey
from tests.support.certificates import Authority
from tests.support.kafka_listener import KafkaFixture, served
from tests.support.logins import MemoryUsers, ScramClient
from tests.support.produce import produce_request
from tests.support.raw_kafka import RawClient

HELLO = ApiVersionsRequest("raw", "1")
ALL_TOPICS = MetadataRequest(None)
SASL = Listener(name="SASL_PLAINTEXT", protocol=SecurityProtocol.SASL_PLAINTEXT)
SHA_512 = Mechanism.SCRAM_SHA_512


class FakeTokenChecker:
    """A fake token checker: each token is its user's name, and is valid for a minute."""

    async def verify(self, token: str) -> SaslIdentity:
        if token == "bad":
            raise LoginRefusedError("a bad token")
        if token == "new":
            raise VerificationUnavailableError("the server is away")
        return SaslIdentity(token, time.time_ns() // 1_000_000 + 60_000)


def make_sasl_listener(
    passwords: Mapping[str, str] = {"alice": "secret", "bob": "secret"},
    session_ms: int = 0,
) -> AbstractAsyncContextManager[KafkaFixture]:
    exchanges = make_exchange_factories(MECHANISMS, MemoryUsers(passwords), FakeTokenChecker())
    # Failures are not delayed here; `test_login_throttle` covers the delays.
    return served(
        listeners=[SASL], logins=SaslConfig(exchanges=exchanges, session_ms=session_ms, throttle=LoginThrottle(0))
    )


async def send_sasl(client: RawClient, message: bytes, version: int = 2) -> SaslAuthenticateResponse:
    response = await client.call("sasl_authenticate", version, SaslAuthenticateRequest(message))
    assert isinstance(response, SaslAuthenticateResponse)
    return response


async def log_in(client: RawClient, user: str = "alice", password: str = "secret") -> SaslAuthenticateResponse:
    assert (await client.call("sasl_handshake", 1, SaslHandshakeRequest("PLAIN"))).error_code == 0
    return await send_sasl(client, f"\0{user}\0{password}".encode())


async def test_requests_are_served_after_authentication() -> None:
    async with make_sasl_listener() as listener:
        client = await listener.connect()
        await client.call("api_versions", 3, HELLO)
        handshake = await client.call("sasl_handshake", 1, SaslHandshakeRequest("SCRAM-SHA-512"))
        assert (handshake.error_code, tuple(handshake.mechanisms)) == (0, MECHANISMS)
        scram = ScramClient("alice", "secret", SHA_512)
        last = await send_sasl(client, scram.final((await send_sasl(client, scram.first())).auth_bytes))
        assert (last.error_code, last.session_lifetime_ms) == (0, 0)
        assert scram.verify_server(last.auth_bytes)
        assert (await client.call("metadata", 12, ALL_TOPICS)).topics[0].name == "t"
        (connection,) = listener.server._connections
        assert (str(connection.principal), connection.host) == ("User:alice", "127.0.0.1")
        (line,) = map(json.loads, listener.audit_lines)
        assert (line["who"], line["what"], line["outcome"]) == ("User:alice", "login by SCRAM-SHA-512", "done")


async def test_the_cluster_id_is_compared_only_after_authentication() -> None:
    async with make_sasl_listener() as listener:
        client, request = await listener.connect(), ApiVersionsRequest("raw", "1", "other", 7)
        assert (await client.call("api_versions", 5, request)).error_code == 0
        await log_in(client)
        assert (await client.call("api_versions", 5, request)).error_code == 129


async def test_sasl_handshake_v0_uses_unframed_tokens() -> None:
    async with make_sasl_listener() as listener:
        for user, password in (("alice", "secret"), ("a", "b")):
            client = await listener.connect()
            assert (await client.call("sasl_handshake", 0, SaslHandshakeRequest("PLAIN"))).error_code == 0
            message = f"\0{user}\0{password}".encode()
            client.send_bytes(struct.pack(">i", len(message)) + message)
            if user == "a":  # shorter than any request, and wrong
                assert await client.is_closed_by_server()
                continue
            assert await client.reader.readexactly(4) == bytes(4)
            assert (await client.call("metadata", 12, ALL_TOPICS)).topics


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "OAUTHBEARER"])
async def test_a_failed_login_is_reported_and_closes_the_connection(mechanism: str) -> None:
    scram = ScramClient("alice", "wrong", Mechanism.SCRAM_SHA_256)
    async with make_sasl_listener() as listener:
        client = await listener.connect()
        await client.call("sasl_handshake", 1, SaslHandshakeRequest(mechanism))
        if mechanism == "PLAIN":
            rejected = await send_sasl(client, b"\0alice\0wrong")
        elif mechanism == "OAUTHBEARER":
            assert (
                await send_sasl(client, b"n,,\x01auth=Bearer bad\x01\x01")
            ).auth_bytes == b'{"status": "invalid_token"}'
            rejected = await send_sasl(client, b"\x01")
        else:
            rejected = await send_sasl(client, scram.final((await send_sasl(client, scram.first())).auth_bytes))
        assert rejected.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert rejected.error_message == (
            f"Authentication failed due to invalid credentials with SASL mechanism {mechanism}"
        )
        assert await client.is_closed_by_server()
        (line,) = map(json.loads, listener.audit_lines)
        assert (line["outcome"], line["from"]) == ("failed", "127.0.0.1")
        assert "wrong" not in line["detail"].replace("wrong name or password", "")


async def test_nothing_else_is_served_before_a_login() -> None:
    async with make_sasl_listener() as listener:
        client = await listener.connect()
        client.send("metadata", 12, ALL_TOPICS)
        assert await client.is_closed_by_server()
        client = await listener.connect()
        client.send_bytes(struct.pack(">i", 64 * 1024 + 1))
        assert await client.is_closed_by_server()
        assert listener.metrics.requests[3] == 0
        client = await listener.connect()
        assert (await send_sasl(client, b"\0alice\0secret")).error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert await client.is_closed_by_server()
        client = await listener.connect()
        rejected = await client.call("sasl_handshake", 1, SaslHandshakeRequest("GSSAPI"))
        assert (rejected.error_code, tuple(rejected.mechanisms)) == (ErrorCode.UNSUPPORTED_SASL_MECHANISM, MECHANISMS)
        assert await client.is_closed_by_server()


async def test_requests_before_authentication_count_against_no_quota() -> None:
    async with make_sasl_listener() as listener:
        await listener.node.access.change_quotas(QuotaEntity(user=""), {QuotaKey.REQUEST_PERCENTAGE: 1e-6})
        client = await listener.connect()
        assert (await client.call("api_versions", 3, HELLO)).throttle_time_ms == 0
        await log_in(client)
        assert (await client.call("api_versions", 3, HELLO)).throttle_time_ms > 0


async def test_requests_pipelined_after_a_login_wait_for_it() -> None:
    async with make_sasl_listener() as listener:
        client = await listener.connect()
        client.send("sasl_handshake", 1, SaslHandshakeRequest("PLAIN"))
        client.send("sasl_authenticate", 1, SaslAuthenticateRequest(b"\0alice\0secret"))
        client.send("metadata", 12, ALL_TOPICS)
        assert [(await client.receive())[0] for _ in range(3)] == [0, 1, 2]


async def test_a_silent_connection_is_closed_unless_it_has_authenticated() -> None:
    async with make_sasl_listener() as listener:
        silent, client = await listener.connect(), await listener.connect()
        await log_in(client)
        await listener.until(lambda: listener.metrics.connections_open == 2)
        listener.pass_time(LOGIN_MS_MAX)
        assert await silent.is_closed_by_server()
        assert listener.metrics.closed["login deadline"] == 1
        await client.call("metadata", 12, ALL_TOPICS)


async def test_a_session_expires_unless_the_same_user_reauthenticates() -> None:
    async with make_sasl_listener(session_ms=60_000) as listener:
        client, forgetful, other = [await listener.connect() for _ in range(3)]
        for one in (client, forgetful, other):
            assert (await log_in(one)).session_lifetime_ms == 60_000
        listener.pass_time(50_000)
        assert (await log_in(client)).session_lifetime_ms == 60_000
        assert (await log_in(other, "bob")).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert await other.is_closed_by_server()
        listener.pass_time(10_000)
        await client.call("metadata", 12, ALL_TOPICS)
        forgetful.send("metadata", 12, ALL_TOPICS)
        assert await forgetful.is_closed_by_server()
        # Reauthentication still succeeds if it is the first request after the expiry.
        listener.pass_time(50_000)
        assert (await log_in(client)).error_code == 0
        await client.call("metadata", 12, ALL_TOPICS)


async def test_an_expired_session_cannot_write_on_the_path_for_lone_requests(monkeypatch) -> None:
    monkeypatch.setattr(LonePath, "try_start", try_start := Mock(return_value=None))
    async with make_sasl_listener(session_ms=60_000) as listener:
        client = await listener.connect()
        await log_in(client)
        for _ in range(2):
            await client.call("produce", 10, produce_request())
        assert try_start.call_count == 1
        listener.pass_time(60_000)
        client.send("produce", 10, produce_request())
        assert await client.is_closed_by_server()
        assert try_start.call_count == 1


async def test_an_address_with_many_failed_logins_is_paused_until_they_are_answered() -> None:
    async with make_sasl_listener() as listener:
        throttle = listener.server.context.logins.throttle
        for _ in range(WAITING_MAX):
            throttle.record_failure("127.0.0.1", 0)
        client = await listener.connect()
        await client.call("sasl_handshake", 1, SaslHandshakeRequest("PLAIN"))
        client.send("sasl_authenticate", 1, SaslAuthenticateRequest(b"\0alice\0secret"))
        assert await client.is_closed_by_server()
        throttle.end_delay("127.0.0.1")
        assert (await log_in(await listener.connect())).error_code == 0


@pytest.mark.parametrize("session_ms", [0, 90_000])
async def test_a_session_expires_with_its_token(session_ms: int) -> None:
    async with make_sasl_listener(session_ms=session_ms) as listener:
        client = await listener.connect()
        await client.call("sasl_handshake", 1, SaslHandshakeRequest("OAUTHBEARER"))
        assert 0 < (await send_sasl(client, b"n,,\x01auth=BEARER alice\x01\x01")).session_lifetime_ms <= 60_000
        await client.call("metadata", 12, ALL_TOPICS)
        listener.pass_time(60_000)
        client.send("metadata", 12, ALL_TOPICS)
        assert await client.is_closed_by_server()


async def test_a_login_that_cannot_be_verified_now_is_closed_instead_of_rejected() -> None:
    async with make_sasl_listener() as listener:
        client = await listener.connect()
        await client.call("sasl_handshake", 1, SaslHandshakeRequest("OAUTHBEARER"))
        client.send("sasl_authenticate", 1, SaslAuthenticateRequest(b"n,,\x01auth=Bearer new\x01\x01"))
        assert await client.is_closed_by_server()
        assert not listener.audit_lines


async def test_a_listener_without_sasl_rejects_the_handshake() -> None:
    async with served() as listener:
        client = await listener.connect()
        rejected = await client.call("sasl_handshake", 1, SaslHandshakeRequest("PLAIN"))
        assert rejected.error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert (await send_sasl(client, b"\0alice\0secret")).error_code == ErrorCode.ILLEGAL_SASL_STATE
        await client.call("metadata", 12, ALL_TOPICS)


async def test_a_client_certificate_identifies_a_user(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files = TlsFiles(certificate=authority.issue("server"), client_ca=authority.ca, client_auth=ClientAuth.REQUESTED)
    listener = Listener(
        name="SSL",
        protocol=SecurityProtocol.SSL,
        tls=ReloadingTls(files),
        rules=PrincipalRules("RULE:^CN=(.*?),OU=Timesplit.*$/$1/"),
    )
    async with served(listeners=[listener]) as server:
        options = {"server_hostname": "localhost"}
        alice = await server.connect(ssl=authority.client_context(authority.issue("alice")), **options)
        await alice.call("metadata", 12, ALL_TOPICS)
        nobody = await server.connect(ssl=authority.client_context(), **options)
        await nobody.call("metadata", 12, ALL_TOPICS)
        assert [str(one.principal) for one in server.server._connections] == ["User:alice", "User:ANONYMOUS"]
        stranger = await server.connect(ssl=authority.client_context(authority.issue("eve", unit="Others")), **options)
        assert await stranger.is_closed_by_server()
        entries = [(line.get("who"), line["outcome"]) for line in map(json.loads, server.audit_lines)]
        assert entries == [("User:alice", "done"), (None, "failed")]


async def test_unfinished_tls_handshakes_count_against_the_connection_limits(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files = TlsFiles(certificate=authority.issue("server"), client_ca=authority.ca, client_auth=ClientAuth.REQUIRED)
    listener = Listener(name="SSL", protocol=SecurityProtocol.SSL, tls=ReloadingTls(files))
    async with served(KafkaSettings(connections_per_ip_max=2), listeners=[listener]) as server:
        silent = [await server.connect() for _ in range(2)]
        assert await (await server.connect()).is_closed_by_server()
        assert server.metrics.closed[CloseReason.REFUSED] == 1
        for one in silent:
            await one.close()
        stranger = authority.client_context()
        while not server.audit_lines:
            # Retry until the server has noticed the disconnects. With TLS 1.3 it rejects after the handshake.
            with suppress(OSError):
                await server.connect(ssl=stranger, server_hostname="localhost")
        (line,) = map(json.loads, server.audit_lines)
        assert (line["what"], line["outcome"]) == ("TLS handshake", "failed")
        assert line["detail"] == "peer did not return a certificate"


async def test_a_connection_over_the_rate_limit_is_closed_before_the_tls_handshake(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    listener = Listener(
        name="SSL", protocol=SecurityProtocol.SSL, tls=ReloadingTls(TlsFiles(certificate=authority.issue("server")))
    )
    async with served(listeners=[listener]) as server:
        await server.node.access.change_quotas(QuotaEntity(ip=""), {QuotaKey.CONNECTION_CREATION_RATE: 1})
        trusting = {"ssl": authority.client_context(), "server_hostname": "localhost"}
        for _ in range(10):
            await (await server.connect(**trusting)).call("api_versions", 3, HELLO)
        with pytest.raises(OSError):
            await server.connect(**trusting)
        assert server.metrics.closed[CloseReason.TOO_FREQUENT] == 1


async def test_clients_get_the_addresses_of_the_listener_that_they_connected_to() -> None:
    listeners = [Listener(name="INSIDE"), Listener(name="OUTSIDE")]
    async with served(listeners=listeners) as listener:
        for number, (_, port) in enumerate(listener.addresses):
            client = await listener.connect(number)
            (broker,) = (await client.call("metadata", 12, ALL_TOPICS)).brokers
            (described,) = (await client.call("describe_cluster", 1, DescribeClusterRequest())).brokers
            found = await client.call("find_coordinator", 3, FindCoordinatorRequest("g", 0))
            assert {broker.port, described.port, found.port} == {port}
        assert len({port for _, port in listener.addresses}) == 2
