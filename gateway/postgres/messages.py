"""The messages of PostgreSQL's protocol 3.0: parsers of frontend messages and builders of backend messages.

A message is a kind byte, a 32-bit length that includes itself, and a body. The startup packets have no kind byte.
Parsers take a body and raise only `ProtocolError`. Builders return a complete message. See the chapter "Message
Formats" of PostgreSQL's manual.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

PROTOCOL_MAJOR: Final = 3
CANCEL_REQUEST_CODE: Final = 80877102
SSL_REQUEST: Final = struct.pack("!ii", 8, 80877103)
GSS_REQUEST: Final = struct.pack("!ii", 8, 80877104)


class ProtocolError(Exception):
    """A client sent a malformed message."""


@dataclass(frozen=True, slots=True)
class Startup:
    minor_version: int
    parameters: dict[str, str]


@dataclass(frozen=True, slots=True)
class CancelRequest:
    process_id: int
    secret: bytes


@dataclass(frozen=True, slots=True)
class Parse:
    """A request to prepare a statement. An OID of 0 leaves the type of its parameter open."""

    name: str
    text: str
    oids: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Bind:
    """A request to create a portal. A format is true for binary.

    `parameter_formats` has one entry per value. Pass `result_formats` to `expand_formats` once the columns are known.
    """

    portal: str
    statement: str
    parameter_formats: tuple[bool, ...]
    values: tuple[bytes | None, ...]
    result_formats: tuple[bool, ...]


@dataclass(frozen=True, slots=True)
class Target:
    """The statement or portal of a Describe or Close message."""

    is_portal: bool
    name: str


@dataclass(frozen=True, slots=True)
class Execute:
    """A request to run a portal. A `rows_max` of 0 means no limit."""

    portal: str
    rows_max: int


class _Reader:
    def __init__(self, body: bytes) -> None:
        self._body = body
        self._position = 0

    def read_bytes(self, count: int) -> bytes:
        start = self._position
        if not 0 <= count <= len(self._body) - start:
            raise ProtocolError(f"A field of {count} bytes does not fit into its message of {len(self._body)} bytes.")
        self._position += count
        return self._body[start : self._position]

    def read_count(self) -> int:
        return int.from_bytes(self.read_bytes(2))

    def read_int32(self) -> int:
        return int.from_bytes(self.read_bytes(4), signed=True)

    def read_text(self) -> str:
        end = self._body.find(0, self._position)
        if end < 0:
            raise ProtocolError("A string in a message has no terminator.")
        try:
            return self.read_bytes(end + 1 - self._position)[:-1].decode()
        except UnicodeDecodeError as error:
            raise ProtocolError("A string in a message is not valid UTF-8. Set client_encoding to UTF8.") from error

    def read_value(self) -> bytes | None:
        size = self.read_int32()
        return None if size == -1 else self.read_bytes(size)

    def read_formats(self) -> tuple[bool, ...]:
        count = self.read_count()
        codes: tuple[int, ...] = struct.unpack(f"!{count}H", self.read_bytes(2 * count))
        if max(codes, default=0) > 1:
            raise ProtocolError(f"The format code {max(codes)} is neither 0 (text) nor 1 (binary).")
        return tuple(map(bool, codes))

    def finish(self) -> None:
        if self._position != len(self._body):
            raise ProtocolError(f"A message has {len(self._body) - self._position} bytes after its last field.")


def parse_length(field: bytes, bytes_max: int) -> int:
    """Return the size of the body that follows a length field."""
    size = int.from_bytes(field) - len(field)
    if not 0 <= size <= bytes_max:
        raise ProtocolError(f"A message announces {size} bytes, but its size must be from 0 to {bytes_max} bytes.")
    return size


def parse_startup(body: bytes) -> Startup | CancelRequest:
    reader = _Reader(body)
    code = reader.read_int32()
    if code == CANCEL_REQUEST_CODE:
        request = CancelRequest(reader.read_int32(), reader.read_bytes(4))
        reader.finish()
        return request
    major, minor = divmod(code, 1 << 16)
    if major != PROTOCOL_MAJOR:
        raise ProtocolError(f"The client requested protocol {major}.{minor}, but this server speaks 3.0.")
    parameters: dict[str, str] = {}
    while name := reader.read_text():
        parameters[name] = reader.read_text()
    reader.finish()
    return Startup(minor, parameters)


def parse_sasl_initial_response(body: bytes) -> tuple[str, bytes]:
    """Return the mechanism and the client's first message."""
    reader = _Reader(body)
    mechanism, data = reader.read_text(), reader.read_value()
    reader.finish()
    return mechanism, data or b""


def parse_query(body: bytes) -> str:
    reader = _Reader(body)
    text = reader.read_text()
    reader.finish()
    return text


def parse_parse(body: bytes) -> Parse:
    reader = _Reader(body)
    name, text, count = reader.read_text(), reader.read_text(), reader.read_count()
    oids = struct.unpack(f"!{count}I", reader.read_bytes(4 * count))
    reader.finish()
    return Parse(name, text, oids)


def parse_bind(body: bytes) -> Bind:
    reader = _Reader(body)
    portal, statement, formats = reader.read_text(), reader.read_text(), reader.read_formats()
    values = tuple(reader.read_value() for _ in range(reader.read_count()))
    result_formats = reader.read_formats()
    reader.finish()
    return Bind(portal, statement, expand_formats(formats, len(values)), values, result_formats)


def parse_target(body: bytes) -> Target:
    """Parse a Describe or Close message."""
    reader = _Reader(body)
    kind, name = reader.read_bytes(1), reader.read_text()
    reader.finish()
    if kind not in (b"S", b"P"):
        raise ProtocolError(f"The target {kind!r} is neither a statement (S) nor a portal (P).")
    return Target(kind == b"P", name)


def parse_execute(body: bytes) -> Execute:
    reader = _Reader(body)
    execute = Execute(reader.read_text(), max(reader.read_int32(), 0))
    reader.finish()
    return execute


def expand_formats(formats: tuple[bool, ...], count: int) -> tuple[bool, ...]:
    """Return one format for each of `count` values. No format means text, and a single one applies to all."""
    if len(formats) <= 1:
        return (formats or (False,)) * count
    if len(formats) != count:
        raise ProtocolError(f"The Bind message has {len(formats)} formats for {count} values.")
    return formats


def build_message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + (len(body) + 4).to_bytes(4) + body


def _encode_text(text: str) -> bytes:
    # A NUL in a name or an error message would end the string early, and the client would misread the rest.
    return text.replace("\0", "\\0").encode(errors="backslashreplace") + b"\0"


AUTHENTICATION_OK: Final = build_message(b"R", bytes(4))
PARSE_COMPLETE: Final = build_message(b"1")
BIND_COMPLETE: Final = build_message(b"2")
CLOSE_COMPLETE: Final = build_message(b"3")
NO_DATA: Final = build_message(b"n")
PORTAL_SUSPENDED: Final = build_message(b"s")
EMPTY_QUERY_RESPONSE: Final = build_message(b"I")


def build_sasl_offer(mechanism: str) -> bytes:
    return build_message(b"R", (10).to_bytes(4) + _encode_text(mechanism) + b"\0")


def build_sasl_challenge(data: bytes, *, is_final: bool) -> bytes:
    return build_message(b"R", (12 if is_final else 11).to_bytes(4) + data)


def build_protocol_negotiation(unknown_options: Sequence[str]) -> bytes:
    head = struct.pack("!ii", PROTOCOL_MAJOR << 16, len(unknown_options))
    return build_message(b"v", head + b"".join(map(_encode_text, unknown_options)))


def build_backend_key(process_id: int, secret: bytes) -> bytes:
    return build_message(b"K", process_id.to_bytes(4) + secret)


def build_parameter_status(name: str, value: str) -> bytes:
    return build_message(b"S", _encode_text(name) + _encode_text(value))


def build_ready(status: bytes) -> bytes:
    """Build ReadyForQuery. `status` is I (idle), T (in a transaction) or E (in a failed transaction)."""
    return build_message(b"Z", status)


def build_command_complete(tag: str) -> bytes:
    return build_message(b"C", _encode_text(tag))


def build_parameter_description(oids: Sequence[int]) -> bytes:
    return build_message(b"t", struct.pack(f"!H{len(oids)}I", len(oids), *oids))


def build_row_description(columns: Iterable[tuple[str, int, int, bool]]) -> bytes:
    """Build RowDescription from each column's name, type OID, type size and whether its format is binary."""
    fields = [
        _encode_text(name) + struct.pack("!IhIhih", 0, 0, oid, size, -1, is_binary)
        for name, oid, size, is_binary in columns
    ]
    return build_message(b"T", len(fields).to_bytes(2) + b"".join(fields))


def build_error(
    sqlstate: str,
    message: str,
    severity: Literal["ERROR", "FATAL"] = "ERROR",
    *,
    routine: str = "",
    warning_code: str | None = None,
) -> bytes:
    fields = {b"S": severity, b"V": severity, b"C": sqlstate, b"M": message}
    return _build_report(b"E", fields, {b"H": _format_hint(warning_code), b"R": routine})


def build_notice(
    sqlstate: str,
    message: str,
    severity: Literal["NOTICE", "WARNING"] = "WARNING",
    *,
    detail: str = "",
    warning_code: str | None = None,
) -> bytes:
    fields = {b"S": severity, b"V": severity, b"C": sqlstate, b"M": message}
    return _build_report(b"N", fields, {b"D": detail, b"H": _format_hint(warning_code)})


def _format_hint(warning_code: str | None) -> str:
    """The protocol has no field for a code other than SQLSTATE, and every driver shows the hint."""
    return "" if warning_code is None else f"Warning code: {warning_code}"


def _build_report(kind: bytes, required: Mapping[bytes, str], optional: Mapping[bytes, str]) -> bytes:
    fields = {**required, **{code: text for code, text in optional.items() if text}}
    return build_message(kind, b"".join(code + _encode_text(text) for code, text in fields.items()) + b"\0")
