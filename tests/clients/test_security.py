"""Real clients connect over TLS and authenticate with each SASL mechanism that they support."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer

from gateway.authentication.logins import SaslConfig, make_exchange_factories
from gateway.kafka.listener import Listener
from gateway.kafka.metrics import CloseReason
from gateway.kafka.security_protocols import SecurityProtocol
from tests.support.kafka_listener import served
from tests.support.logins import MemoryUsers
from tests.support.secure_node import PASSWORD, USER, SecureNode, secure_node

from .secure_clients import SECURE_CLIENTS, ConnectionConfig, SecureClient, with_confluent, with_java

pytestmark = [
    pytest.mark.clients,
    # kafka-python leaves its sockets to the garbage collector.
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

SECURITY_MODES = (
    ("SSL", ""),
    ("SASL_PLAINTEXT", "SCRAM-SHA-256"),
    ("SASL_SSL", "PLAIN"),
    ("SASL_SSL", "SCRAM-SHA-512"),
    ("SASL_SSL", "OAUTHBEARER"),
)


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureNode]:
    with secure_node(tmp_path_factory.mktemp("secure")) as node:
        yield node


def connection_config(secure: SecureNode, protocol: str, mechanism: str) -> ConnectionConfig:
    has_tls = protocol.endswith("SSL")
    return ConnectionConfig(
        address=secure.listeners[protocol],
        protocol=protocol,
        ca=secure.authority.ca if has_tls else None,
        certificate=secure.certificate if protocol == "SSL" else None,
        mechanism=mechanism,
        user=USER if mechanism else "",
        password=PASSWORD if mechanism else "",
        token_url=f"{secure.tokens.url}/token" if mechanism == "OAUTHBEARER" else "",
    )


def audited_logins(secure: SecureNode) -> set[tuple[str, str]]:
    lines = [line for line in secure.node.log.read_text().splitlines() if line.startswith("{")]
    return {(line["who"], line["what"]) for line in map(json.loads, lines) if line["outcome"] == "done"}


@pytest.mark.flow
@pytest.mark.parametrize(("protocol", "mechanism"), SECURITY_MODES)
@pytest.mark.parametrize("client", SECURE_CLIENTS, ids=lambda client: client.name)
def test_a_client_logs_in_writes_and_reads(
    secure: SecureNode, client: SecureClient, protocol: str, mechanism: str
) -> None:
    topic = f"{client.name}-{protocol}-{mechanism}"
    assert client.round_trip(connection_config(secure, protocol, mechanism), topic, b"hello") == b"hello"
    assert ("User:alice", f"login by {mechanism or 'certificate'}") in audited_logins(secure)


@pytest.mark.evidence
@pytest.mark.timeout(400)
def test_java_logs_in_writes_and_reads(secure: SecureNode, tmp_path: Path) -> None:
    topics = [f"java-{protocol}-{mechanism}" for protocol, mechanism in SECURITY_MODES]
    configs = [connection_config(secure, *one) for one in SECURITY_MODES]
    assert with_java(configs, topics, b"hello", tmp_path) == [b"hello"] * len(configs)


def test_tokens_signed_with_a_rotated_key_are_accepted_immediately(secure: SecureNode) -> None:
    for rotation in range(2):
        secure.tokens.rotate()
        config = connection_config(secure, "SASL_SSL", "OAUTHBEARER")
        assert with_confluent(config, f"rotated-{rotation}", b"hello") == b"hello"


def test_a_wrong_password_is_reported_to_the_client(secure: SecureNode) -> None:
    errors: list[KafkaError] = []
    producer = Producer(
        {
            "bootstrap.servers": secure.listeners["SASL_PLAINTEXT"],
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanisms": "SCRAM-SHA-256",
            "sasl.username": USER,
            "sasl.password": "wrong",
            "error_cb": errors.append,
        }
    )
    while not errors:
        producer.poll(1)
    assert errors[0].code() == KafkaError._AUTHENTICATION
    assert "wrong" not in secure.node.log.read_text().replace("wrong name or password", "")


async def test_a_client_reauthenticates_and_keeps_its_connection() -> None:
    """librdkafka re-authenticates after 90% of the session lifetime."""
    logins = SaslConfig(
        exchanges=make_exchange_factories(["PLAIN"], MemoryUsers({USER: PASSWORD}), None), session_ms=1_000
    )
    listener = Listener(name="SASL_PLAINTEXT", protocol=SecurityProtocol.SASL_PLAINTEXT)
    async with served(listeners=[listener], logins=logins) as fixture:
        producer = Producer(
            {
                "bootstrap.servers": f"127.0.0.1:{fixture.address[1]}",
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanisms": "PLAIN",
                "sasl.username": USER,
                "sasl.password": PASSWORD,
            }
        )

        def has_logged_in_again() -> bool:
            producer.poll(0)
            return fixture.metrics.requests[36] >= 2 * fixture.metrics.connections_opened + 2

        await fixture.until(has_logged_in_again)
        # librdkafka closes its bootstrap connection once it has metadata. The node must not have closed any.
        assert {reason for reason, count in fixture.metrics.closed.items() if count} <= {CloseReason.BY_PEER}
