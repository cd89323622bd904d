"""Warnings about insecure listener settings, shown in the log, in /health and in the console."""

from collections.abc import Iterator
from urllib.parse import urlsplit

from gateway.kafka.security_protocols import SecurityProtocol
from sharding.access.interfaces import ANONYMOUS
from sharding.access.principals import parse_principals

from ..config.kafka_listeners import is_loopback, parse_listeners, parse_mechanisms
from ..config.settings import Settings, parse_address


def find_security_warnings(settings: Settings, *, has_acls: bool, peer_warning: str = "") -> Iterator[str]:
    """Yield a warning for each insecure setting.

    `has_acls` says whether any ACL exists, and `peer_warning` is the peer listener's warning, if it has one.
    """
    yield from _check_kafka(settings)
    yield from _check_listener("HTTP", settings.http, settings, has_tls=settings.http_tls, has_acls=has_acls)
    if settings.flight:
        flight = settings.flight
        yield from _check_listener("Arrow Flight", flight, settings, has_tls=settings.flight_tls, has_acls=has_acls)
    if settings.postgres:
        yield from _check_listener(
            "PostgreSQL",
            settings.postgres,
            settings,
            has_tls=settings.postgres_tls,
            has_acls=has_acls,
            content="results",
        )
    yield from _check_super_users(settings)
    yield from _check_jwks(settings)
    if peer_warning:
        yield peer_warning


def _check_kafka(settings: Settings) -> Iterator[str]:
    for one in parse_listeners(settings):
        if is_loopback(one.host):
            continue
        if one.protocol is SecurityProtocol.PLAINTEXT:
            yield f"Kafka listens on {one.host}:{one.port} without encryption or authentication."
        elif one.protocol is SecurityProtocol.SSL and settings.tls_client_auth != "required":
            yield (
                f"Kafka listens on {one.host}:{one.port} without authentication: no login or client certificate"
                " is required."
            )
        elif one.protocol is SecurityProtocol.SASL_PLAINTEXT:
            sent = {"PLAIN": "passwords", "OAUTHBEARER": "tokens"}
            exposed = " and ".join(sent[name] for name in parse_mechanisms(settings) if name in sent) or "all records"
            yield f"Kafka listens on {one.host}:{one.port} without encryption, so eavesdroppers can read {exposed}."


def _check_listener(
    name: str, listener: str, settings: Settings, *, has_tls: bool, has_acls: bool, content: str = "passwords"
) -> Iterator[str]:
    host, port = parse_address(listener, name)
    if is_loopback(host):
        return
    if not has_tls:
        exposed = (
            f", so eavesdroppers can read {content}." if has_acls else (", and requires no login until an ACL exists.")
        )
        yield f"{name} listens on {host}:{port} without encryption{exposed}"
    elif not has_acls and settings.tls_client_auth != "required":
        yield f"{name} listens on {host}:{port} and requires no login until an ACL exists."


def _check_super_users(settings: Settings) -> Iterator[str]:
    without_login = {SecurityProtocol.PLAINTEXT, SecurityProtocol.SSL}
    hosts = [one.host for one in parse_listeners(settings) if one.protocol in without_login]
    hosts += [parse_address(one, "address")[0] for one in (settings.http, settings.flight, settings.postgres) if one]
    if ANONYMOUS in parse_principals(settings.super_users) and not all(map(is_loopback, hosts)):
        yield (f"super_users includes {ANONYMOUS}, so unauthenticated clients may do everything, regardless of ACLs.")


def _check_jwks(settings: Settings) -> Iterator[str]:
    source = urlsplit(settings.oauth_jwks)
    if source.scheme == "http" and not is_loopback(source.hostname or ""):
        yield "oauth_jwks is fetched without encryption, so an attacker on the network can log in as any user."
