"""Clients trust the certificates that Java trusts, whichever defaults the Python version has."""

import datetime as dt
import ssl
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from oscompat.tls import make_client_context
from raft.transport.certificates import handshake_in_memory

DEFAULT_FLAGS = {
    "Python 3.11": ssl.VERIFY_X509_TRUSTED_FIRST,
    "Python 3.13": ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN,
}


class Identity(NamedTuple):
    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate


@pytest.fixture(autouse=True, params=DEFAULT_FLAGS)
def python_defaults(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    create = ssl.create_default_context

    def create_with_flags(**options: str | None) -> ssl.SSLContext:
        context = create(**options)
        context.verify_flags = DEFAULT_FLAGS[request.param]
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_with_flags)


def issue(name: str, issuer: Identity | None, *, is_authority: bool) -> Identity:
    """Issue a certificate without key identifiers or key usages."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    now, day = dt.datetime.now(dt.UTC), dt.timedelta(days=1)
    issuer_name = issuer.certificate.subject if issuer else subject
    builder = x509.CertificateBuilder(issuer_name, subject, key.public_key(), 1, now - day, now + day)
    builder = builder.add_extension(x509.BasicConstraints(is_authority, None), critical=True)
    return Identity(key, builder.sign(issuer.key if issuer else key, hashes.SHA256()))


def connect(folder: Path, server: Identity, trusted: Identity) -> ssl.SSLObject:
    key = server.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (folder / "server.pem").write_bytes(key + server.certificate.public_bytes(Encoding.PEM))
    (folder / "trusted.pem").write_bytes(trusted.certificate.public_bytes(Encoding.PEM))
    accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    accepting.load_cert_chain(folder / "server.pem")
    dialing = make_client_context(ca_file=str(folder / "trusted.pem"))
    assert dialing.check_hostname
    dialing.check_hostname = False  # A handshake in memory has no host.
    return handshake_in_memory(dialing, accepting)


def test_an_issuing_authority_is_trusted_without_its_root_or_key_identifiers(tmp_path: Path) -> None:
    root = issue("root", None, is_authority=True)
    issuing = issue("issuing", root, is_authority=True)
    server = issue("server", issuing, is_authority=False)
    assert connect(tmp_path, server, trusted=issuing).getpeercert()["subject"] == ((("commonName", "server"),),)


def test_another_authority_of_the_same_root_is_not_trusted(tmp_path: Path) -> None:
    root = issue("root", None, is_authority=True)
    trusted, other = (issue(name, root, is_authority=True) for name in ("trusted", "other"))
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(tmp_path, issue("server", other, is_authority=False), trusted)
