"""Chooses which Kafka listener a client connects to, among those that `GET /cluster` lists."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, cast

from gateway.kafka.security_protocols import SecurityProtocol

from .credentials import NO_CREDENTIALS, Credentials

_WITH_USER: Final = (SecurityProtocol.SASL_SSL, SecurityProtocol.SASL_PLAINTEXT)
_WITHOUT_USER: Final = (SecurityProtocol.PLAINTEXT, SecurityProtocol.SSL)


class Servers(NamedTuple):
    """Bootstrap servers: HOST:PORT addresses of listeners with the same security protocol, and the credentials."""

    addresses: Sequence[str]
    protocol: SecurityProtocol = SecurityProtocol.PLAINTEXT
    credentials: Credentials = NO_CREDENTIALS


def select_servers(nodes: Iterable[Mapping[str, object]], credentials: Credentials) -> Servers:
    """Choose the Kafka listeners of the live nodes that match the credentials.

    Only a listener that is named after its security protocol is found automatically. For any other, the credentials
    must give the protocol and the servers.
    """
    configured = SecurityProtocol(credentials.protocol) if credentials.protocol else None
    if credentials.servers:
        given = [one.strip() for one in credentials.servers.split(",") if one.strip()]
        return Servers(given, configured or SecurityProtocol.PLAINTEXT, credentials)
    live = [node for node in nodes if node["is_live"]]
    listeners = [cast("Mapping[str, str]", node["listeners"]) for node in live]
    if configured is not None:
        candidates: Sequence[SecurityProtocol] = (configured,)
    elif credentials.user:
        candidates = (*_WITH_USER, *_WITHOUT_USER)
    else:
        candidates = _WITHOUT_USER[::-1] if credentials.certificate else _WITHOUT_USER
    for protocol in candidates:
        if any(protocol in one for one in listeners):
            return Servers([one[protocol] for one in listeners if protocol in one], protocol, credentials)
    return Servers([cast("str", one["kafka"]) for one in live], configured or SecurityProtocol.PLAINTEXT, credentials)
