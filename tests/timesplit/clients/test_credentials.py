"""Client credentials: Kafka properties files, listener selection, and the client side of SCRAM."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.authentication.sasl_exchange import Accounts
from gateway.authentication.scram import ScramExchange
from gateway.kafka.security_protocols import SecurityProtocol
from sharding.access.interfaces import Mechanism
from tests.support.certificates import Authority
from tests.support.logins import MemoryUsers
from timesplit.clients.command_config import parse_properties, read_credentials
from timesplit.clients.credentials import NO_CREDENTIALS, Credentials
from timesplit.clients.listener_selection import Servers, select_servers
from timesplit.clients.scram import ScramLogin
from timesplit.errors import LoginError, SettingsError

PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL = SecurityProtocol
JAAS = "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required"


def test_properties_are_read_as_java_reads_them() -> None:
    text = (
        "# no\n! no\n\n a = 1 \nb:2\nc 3\nlong = one \\\n   two\\\\\n\\u0041\\=b\\ c = \\t\\u00fc\nempty\na=4\nlast=\\"
    )
    assert parse_properties(text) == {
        "a": "4", "b": "2", "c": "3", "long": "one two\\", "A=b c": "\tü", "empty": "", "last": "",
    }  # fmt: skip


@given(st.dictionaries(st.text(min_size=1, max_size=5), st.text(max_size=8), max_size=4))
def test_any_properties_can_be_written_and_read(wanted: dict[str, str]) -> None:
    def escape(text: str) -> str:
        units = text.encode("utf-16-be", "surrogatepass")
        return "".join(f"\\u{units[at : at + 2].hex()}" for at in range(0, len(units), 2))

    found = parse_properties("\n".join(f"{escape(name)}={escape(value)}" for name, value in wanted.items()))
    assert found == wanted


def test_a_kafka_properties_file_gives_the_credentials_and_protocol(tmp_path: Path) -> None:
    path = tmp_path / "client.properties"
    path.write_text(
        f'{JAAS} \\\n  username="alice" \\\n  password="a \\\\"b\\\\" ; c";\n'
        "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\nssl.truststore.type=PEM\n"
        "ssl.truststore.location=ca.pem\nssl.endpoint.identification.algorithm=\nrequest.timeout.ms=5000\n"
    )
    found = read_credentials(path)
    assert found == Credentials(
        user="alice",
        password='a "b" ; c',
        ca_file="ca.pem",
        checks_host=False,
        protocol="SASL_SSL",
        mechanism="SCRAM-SHA-256",
    )
    assert "b" not in repr(found).partition("password")[2].partition(",")[0]
    path.write_text(f"{JAAS} username=bob password=plain;")
    assert (read_credentials(path).user, read_credentials(path).password) == ("bob", "plain")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("security.protocol=TLS", "security.protocol must be one of"),
        ("sasl.mechanism=GSSAPI", "sasl.mechanism must be one of"),
        ("ssl.truststore.type=JKS\nssl.truststore.location=a.jks", "PEM, not 'JKS'"),
        ("ssl.keystore.key=-----BEGIN", "into a PEM file"),
        (f'{JAAS} password="secret";', "has no username"),
        (f'{JAAS} username="a:b" password="secret";', "contains a colon"),
    ],
)
def test_unsupported_properties_are_rejected_without_revealing_secrets(text: str, message: str, tmp_path: Path) -> None:
    path = tmp_path / "client.properties"
    path.write_text(text)
    with pytest.raises(SettingsError, match=message) as rejected:
        read_credentials(path)
    assert "secret" not in str(rejected.value)
    assert "BEGIN" not in str(rejected.value)


def test_unusable_files_are_named_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match="missing"):
        read_credentials(tmp_path / "missing")
    (tmp_path / "ca.pem").write_text("no certificate")
    with pytest.raises(SettingsError, match=r"Cannot load .*ca\.pem"):
        Credentials(ca_file=str(tmp_path / "ca.pem")).make_tls_context()
    with pytest.raises(SettingsError, match=rf"Cannot load {Path.cwd()}/keys/ca\.crt"):
        Credentials(ca_file="keys/ca.crt").make_tls_context()


def node(kafka: str, **listeners: str) -> dict[str, object]:
    return {"is_live": True, "kafka": kafka, "listeners": listeners}


ALL = node("a:1", PLAINTEXT="a:1", SSL="a:2", SASL_PLAINTEXT="a:3", SASL_SSL="a:4")
USER = Credentials(user="ann", password="x")


@pytest.mark.parametrize(
    ("nodes", "credentials", "addresses", "protocol"),
    [
        ([node("a:1"), node("b:1"), {**node("c:1"), "is_live": False}], NO_CREDENTIALS, ["a:1", "b:1"], PLAINTEXT),
        ([ALL], NO_CREDENTIALS, ["a:1"], PLAINTEXT),
        ([ALL], USER, ["a:4"], SASL_SSL),
        ([ALL], Credentials(certificate="a.pem"), ["a:2"], SSL),
        ([ALL], Credentials(user="ann", protocol="SASL_PLAINTEXT"), ["a:3"], SASL_PLAINTEXT),
        ([node("a:1", INSIDE="a:1")], Credentials(user="ann", protocol="SASL_SSL"), ["a:1"], SASL_SSL),
        ([ALL], Credentials(servers="x:1, y:2", protocol="SSL"), ["x:1", "y:2"], SSL),
        ([node("a:1"), ALL], USER, ["a:4"], SASL_SSL),
    ],
)
def test_the_client_selects_the_listener_that_matches_its_credentials(
    nodes: list[dict[str, object]], credentials: Credentials, addresses: list[str], protocol: SecurityProtocol
) -> None:
    assert select_servers(nodes, credentials) == Servers(addresses, protocol, credentials)


@pytest.mark.parametrize("mechanism", Mechanism)
@pytest.mark.parametrize("name", ["ann", "a,b=c", "zoë"])
async def test_client_and_node_prove_to_each_other_that_they_know_the_password(mechanism: Mechanism, name: str) -> None:
    exchange = ScramExchange(mechanism, Accounts(MemoryUsers({name: "secret"}), b"x"), "of-the-node")
    login = ScramLogin(name, "secret", mechanism, "of-the-client")
    last = await exchange.step(login.make_final_message(await exchange.step(login.make_first_message())))
    login.verify_server(last)
    assert exchange.identity is not None
    with pytest.raises(LoginError, match="could not prove"):
        login.verify_server(b"v=" + last[3:])


@pytest.mark.parametrize(
    "server_message",
    [b"", b"r=other,s=YQ==,i=4096", b"r=mine1,s=YQ==,i=1", b"r=mine1,s=YQ==,i=99999999", b"r=mine1,s=?,i=4096"],
)
def test_an_invalid_scram_challenge_gets_no_proof(server_message: bytes) -> None:
    with pytest.raises(LoginError):
        ScramLogin("ann", "secret", Mechanism.SCRAM_SHA_256, "mine").make_final_message(server_message)


def test_a_key_may_have_its_own_file_and_authorities_a_folder(tmp_path: Path) -> None:
    both = Authority(tmp_path).issue("client")
    text, certificate = both.read_text(), tmp_path / "client.crt"
    certificate.write_text(text[text.index("-----BEGIN CERTIFICATE") :])
    Credentials(ca_file=str(tmp_path), certificate=str(certificate), key_file=str(both)).make_tls_context()
    with pytest.raises(SettingsError, match=r"client\.crt"):
        Credentials(certificate=str(certificate)).make_tls_context()


def test_a_jaas_login_may_use_single_quotes(tmp_path: Path) -> None:
    (path := tmp_path / "client.properties").write_text(f"""{JAAS} username='KEY' password='a"b; c=d';""")
    assert read_credentials(path) == Credentials(user="KEY", password='a"b; c=d')


def test_a_librdkafka_file_is_read_without_escapes(tmp_path: Path) -> None:
    lines = [
        "security.protocol=sasl_ssl", "sasl.mechanisms=PLAIN", "sasl.username=zoë", r"sasl.password=a\tb=c",
        "#sasl.password=old", "ssl.ca.location=ca.pem ", "ssl.certificate.location=me.pem", "ssl.key.location=me.key",
        "ssl.endpoint.identification.algorithm=none",
    ]  # fmt: skip
    (path := tmp_path / "kcat.conf").write_bytes("\r\n".join(lines).encode("utf-8-sig"))
    assert read_credentials(path) == Credentials(
        user="zoë", password=r"a\tb=c", ca_file="ca.pem", certificate="me.pem", key_file="me.key", checks_host=False,
        protocol="SASL_SSL", mechanism="PLAIN",
    )  # fmt: skip
