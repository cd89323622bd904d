"""Startup warnings about insecure listeners and settings."""

import pytest

from tests.timesplit.config.test_kafka_listeners import TLS, make_settings
from timesplit.observability.security_warnings import find_security_warnings


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, []),
        ({"kafka": "0.0.0.0:9092"}, ["Kafka listens on 0.0.0.0:9092 without encryption or authentication"]),
        ({"http": "10.0.0.1:80"}, ["HTTP listens on 10.0.0.1:80 without encryption, and requires no login"]),
        ({"http": "10.0.0.1:80", "http_tls": True, **TLS}, ["HTTP listens on 10.0.0.1:80 and requires no login"]),
        ({"postgres": "10.0.0.1:80"}, ["PostgreSQL listens on 10.0.0.1:80 without encryption"]),
        ({"flight": "10.0.0.1:80"}, ["Arrow Flight listens on 10.0.0.1:80 without encryption, and requires no login"]),
        (
            {"flight": "10.0.0.1:80", "flight_tls": True, **TLS},
            ["Arrow Flight listens on 10.0.0.1:80 and requires no login"],
        ),
        (
            {"listeners": "PLAINTEXT://a:1", "insecure": True},
            ["Kafka listens on a:1 without encryption or authentication"],
        ),
        ({"listeners": "SSL://a:1", **TLS}, ["Kafka listens on a:1 without authentication"]),
        ({"listeners": "SSL://a:1", "tls_client_auth": "required", "tls_client_ca": "ca.pem", **TLS}, []),
        ({"listeners": "SASL_SSL://a:1", "sasl_enabled_mechanisms": "PLAIN", **TLS}, []),
        ({"listeners": "SASL_PLAINTEXT://a:1"}, ["can read all records"]),
        ({"listeners": "SASL_PLAINTEXT://a:1", "sasl_enabled_mechanisms": "plain"}, ["can read passwords"]),
        ({"super_users": "User:ANONYMOUS"}, []),
        ({"listeners": "SASL_SSL://a:1", "super_users": "User:ANONYMOUS", **TLS}, []),
        (
            {"listeners": "SSL://a:1", "super_users": "ops;ANONYMOUS", **TLS},
            ["a:1 without authentication", "may do everything"],
        ),
        ({"oauth_jwks": "http://127.0.0.1:1/keys"}, []),
        ({"oauth_jwks": "http://login.example.org/keys"}, ["oauth_jwks is fetched without encryption"]),
    ],
)
def test_insecure_settings_cause_warnings(options: dict[str, str | bool], message: list[str]) -> None:
    found = list(find_security_warnings(make_settings(**options), has_acls=False))
    assert len(found) == len(message)
    assert all(part in text for part, text in zip(message, found, strict=True))


def test_plain_http_with_acls_warns_only_about_readable_passwords() -> None:
    (output,) = find_security_warnings(make_settings(http="0.0.0.0:80"), has_acls=True)
    assert "can read passwords" in output
    assert list(find_security_warnings(make_settings(http="0.0.0.0:80", http_tls=True, **TLS), has_acls=True)) == []


def test_the_peer_listener_warning_comes_last() -> None:
    assert list(find_security_warnings(make_settings(), has_acls=True, peer_warning="the peer port…")) == [
        "the peer port…"
    ]
