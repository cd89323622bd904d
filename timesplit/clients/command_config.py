"""Reads credentials from the properties file that Kafka's own tools accept as `--command-config`.

    security.protocol=SASL_SSL
    sasl.mechanism=SCRAM-SHA-512
    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="alice" password="…";
    ssl.truststore.type=PEM
    ssl.truststore.location=ca.pem

Unrelated properties, such as timeouts and buffer sizes, are ignored. The syntax follows `java.util.Properties.load`.
The names of librdkafka are accepted too. Its files are in UTF-8 and have no escapes.
"""

import re
from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from gateway.kafka.security_protocols import SecurityProtocol

from ..errors import SettingsError
from .credentials import Credentials
from .scram import MECHANISMS

PEM: Final = "PEM"
_CONTINUED: Final = re.compile(r"(?:^|[^\\])(?:\\\\)*\\$")
_ENTRY: Final = re.compile(r"((?:\\.|[^\\=:\s])*)\s*[=:]?\s*(.*)", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(?:u([0-9A-Fa-f]{4})|(.))", re.DOTALL)
_SPECIAL: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_OPTION: Final = re.compile(r"""(\w+)\s*=\s*(?:(["'])((?:\\.|(?!\2)[^\\])*)\2|([^\s";]+))""")
_LIBRDKAFKA: Final = re.compile(r"^[ \t]*(sasl\.username|sasl\.password)[ \t]*=[ \t]*(.*?)[ \t\r]*$", re.MULTILINE)
_UNSUPPORTED: Final = (
    "ssl.truststore.certificates", "ssl.keystore.key", "ssl.keystore.certificate.chain", "ssl.ca.pem", "ssl.key.pem",
)  # fmt: skip


def read_credentials(path: Path) -> Credentials:
    """Read credentials from a Kafka properties file. Raises SettingsError, whose message never contains a secret."""
    try:
        content = path.read_bytes().removeprefix(BOM_UTF8)
    except OSError as error:
        raise SettingsError(f"Cannot read {path}: {error.strerror}.") from error
    properties = {name: text.strip() for name, text in parse_properties(content.decode("latin-1")).items()}
    try:
        return _to_credentials(properties | dict(_LIBRDKAFKA.findall(content.decode(errors="replace"))))
    except SettingsError as error:
        raise SettingsError(f"{path}: {error}") from error


def parse_properties(text: str) -> Mapping[str, str]:
    """Parse the text of a Java properties file. If a name is repeated, its last value is used."""
    found: dict[str, str] = {}
    for line in _iter_logical_lines(text):
        entry = _ENTRY.fullmatch(line)
        assert entry is not None, "The pattern matches every line, because the name may be empty."
        found[_unescape(entry[1])] = _unescape(entry[2])
    return found


def _iter_logical_lines(text: str) -> Iterator[str]:
    """Yield the lines of a properties file without comments and blank lines, and with continuation lines joined."""
    pending = ""
    for line in re.split(r"\r\n|\r|\n", text):
        part = line.lstrip(" \t\f")
        if not pending and (not part or part[0] in "#!"):
            continue
        if _CONTINUED.search(part):
            pending += part[:-1]
            continue
        yield pending + part
        pending = ""
    if pending:
        yield pending


def _unescape(text: str) -> str:
    found = _ESCAPED.sub(lambda one: chr(int(one[1], 16)) if one[1] else _SPECIAL.get(one[2], one[2]), text)
    # Java escapes a character above U+FFFF as a surrogate pair.
    return found.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")


def _to_credentials(properties: Mapping[str, str]) -> Credentials:
    protocol = properties.get("security.protocol", "").upper()
    if protocol and protocol not in SecurityProtocol.__members__:
        raise SettingsError(f"security.protocol must be one of {', '.join(SecurityProtocol)}, not {protocol!r}.")
    mechanism = properties.get("sasl.mechanism") or properties.get("sasl.mechanisms", "")
    if mechanism and mechanism not in MECHANISMS:
        raise SettingsError(f"sasl.mechanism must be one of {', '.join(MECHANISMS)}, not {mechanism!r}.")
    if unsupported := [name for name in _UNSUPPORTED if properties.get(name)]:
        raise SettingsError(
            f"{unsupported[0]} is not supported. Put its value into a PEM file, and set ssl.truststore.location or"
            " ssl.keystore.location."
        )
    for store in ("ssl.truststore", "ssl.keystore"):
        if properties.get(f"{store}.location") and properties.get(f"{store}.type", PEM).upper() != PEM:
            raise SettingsError(f"{store}.type must be PEM, not {properties[f'{store}.type']!r}.")
    login = _parse_jaas_options(properties.get("sasl.jaas.config", ""))
    ca_file = properties.get("ssl.truststore.location") or properties.get("ssl.ca.location", "")
    return Credentials(
        user=login.get("username") or properties.get("sasl.username", ""),
        password=login.get("password") or properties.get("sasl.password", ""),
        ca_file="" if ca_file == "probe" else ca_file,
        certificate=properties.get("ssl.keystore.location") or properties.get("ssl.certificate.location", ""),
        key_file="" if properties.get("ssl.keystore.location") else properties.get("ssl.key.location", ""),
        key_password=properties.get("ssl.key.password", ""),
        checks_host=properties.get("ssl.endpoint.identification.algorithm", "https") not in {"", "none"},
        protocol=protocol,
        mechanism=mechanism,
        servers=properties.get("bootstrap.servers", ""),
    )


def _parse_jaas_options(jaas: str) -> Mapping[str, str]:
    """Parse the options of the login module in a `sasl.jaas.config` value."""
    found = {one[1]: one[4] or re.sub(r"\\(.)", r"\1", one[3]) for one in _OPTION.finditer(jaas)}
    if jaas.strip() and not found.get("username"):
        raise SettingsError("sasl.jaas.config has no username.")
    return found
