"""Marks the values that Kafka Connect and Debezium write for changes of a table, without any registry schema. Pure.

A deletion and a version are exact. A hint only says that the value has certain bytes, and decoding must confirm it.

Sources: `JsonConverter.toConnectData` in Kafka, and `UnchangedToastedPlaceholder.java` in Debezium.
"""

import re
from base64 import b64encode
from hashlib import md5
from typing import Final, NamedTuple, cast
from uuid import UUID
from zlib import crc32

import msgspec
import numpy as np
from numpy.typing import NDArray

from ..encoding.varints import encode_varint
from ..model.blocks import BoolArray, Int64Array
from ..model.byte_spans import Spans
from .registry_framing import find_registry_rows, group_by_frame, take_spans

PLACEHOLDER: Final = "__debezium_unavailable_value"
"""Debezium sends this instead of a large value that an update has left unchanged."""
PLACEHOLDER_HINT: Final = 1
DELETION_EVENT_HINT: Final = 2
NO_VERSION: Final = 0
CONNECTOR_HEADER: Final = "__debezium.context.connectorName"

_PLACEHOLDER_BYTES: Final = PLACEHOLDER.encode()
_ENCODED_PLACEHOLDERS: Final = (
    b64encode(_PLACEHOLDER_BYTES).decode().rstrip("="),
    _PLACEHOLDER_BYTES.hex(),
    ",".join(map(str, _PLACEHOLDER_BYTES)),
    str(UUID(bytes=md5(_PLACEHOLDER_BYTES, usedforsecurity=False).digest(), version=3)),
)
"""The placeholder in JSON: as bytes in two encodings, in an array of integers and in an array of UUIDs."""
WHOLE_PLACEHOLDERS: Final = (f'"{PLACEHOLDER}"', rf"{{\"{PLACEHOLDER}\":", *_ENCODED_PLACEHOLDERS)
"""These match no text that merely mentions the placeholder. The second is an `hstore` that is sent as JSON text."""
_AVRO_PLACEHOLDERS: Final = tuple(
    union_index.join(map(encode_varint, _PLACEHOLDER_BYTES)) for union_index in (b"", b"\2")
)
"""The placeholder in an Avro array of required or optional integers."""
_JSON_DELETIONS: Final = (b'"op":"d"', b'"op": "d"')
_BINARY_DELETIONS: Final = (b"\2d", b"\1d")
"""The string "d" in Avro and in Protobuf."""


class ChangeMarks(NamedTuple):
    """The marks of some values. A version stands for the schema that a value contains or names."""

    is_deleted: BoolArray
    """Whether the value is null, Connect's envelope with a null payload, or Debezium's `null` without an envelope."""
    versions: NDArray[np.uint32]
    hints: NDArray[np.uint8]


class _Envelope(msgspec.Struct, gc=False, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


_ENVELOPE_DECODER: Final = msgspec.json.Decoder(_Envelope)
_NULL: Final = msgspec.Raw(b"null")
_NULL_PAYLOAD: Final = re.compile(rb"[ \t\r\n]*null[ \t\r\n]*\}[ \t\r\n]*")


def mark_changes(
    values: Spans, schema_id_headers: Spans | None = None, connector_headers: Spans | None = None
) -> ChangeMarks:
    count = len(values.starts)
    marks = ChangeMarks(values.starts < 0, np.zeros(count, np.uint32), np.zeros(count, np.uint8))
    if connector_headers is not None:  # In other topics, JSON's null is a value like any other.
        is_json_null = (values.ends - values.starts == len(_NULL)) & values.find_text(bytes(_NULL))
        marks.is_deleted[is_json_null & (connector_headers.starts >= 0)] = True
    payloads = _mark_envelopes(values, marks)
    for text in (PLACEHOLDER, *_ENCODED_PLACEHOLDERS):
        marks.hints[payloads.find_text(text.encode())] |= PLACEHOLDER_HINT
    for text in _JSON_DELETIONS:
        marks.hints[payloads.find_text(text)] |= DELETION_EVENT_HINT

    rows = _mark_frames(values, schema_id_headers, marks)
    framed = take_spans(values, rows)
    for text in _AVRO_PLACEHOLDERS:
        marks.hints[rows[framed.find_text(text)]] |= PLACEHOLDER_HINT
    for text in _BINARY_DELETIONS:
        marks.hints[rows[framed.find_text(text)]] |= DELETION_EVENT_HINT
    return marks


def _mark_frames(values: Spans, schema_id_headers: Spans | None, marks: ChangeMarks) -> Int64Array:
    """Mark the versions of the values that name a registry schema, and return their rows.

    Each binary value that starts with a zero byte may seem to name another schema, so prefixes are not grouped.
    """
    is_framed = np.zeros(len(values.starts), np.bool_)
    prefixed = find_registry_rows(values)
    if prefixed is not None:
        is_framed[prefixed.rows] = True
        marks.versions[prefixed.rows] = _number_versions(prefixed.schema_ids)
    if schema_id_headers is not None:
        rows = np.flatnonzero(schema_id_headers.starts >= 0)
        for frame, same in group_by_frame(values, schema_id_headers, rows).items():
            is_framed[same] = True
            if isinstance(frame.schema_id, str):
                marks.versions[same] = _hash_version(frame.schema_id.encode())
            else:
                marks.versions[same] = _number_versions(np.array([frame.schema_id]))
    return np.flatnonzero(is_framed)


def _number_versions(schema_ids: Int64Array) -> NDArray[np.uint32]:
    """Complement the ids, because 0 is a valid id but no version. No registry has negative ids."""
    return ~schema_ids.astype(np.uint32)


def read_envelope_schema(value: bytes) -> bytes | None:
    """Return the schema of a value that is Connect's envelope."""
    envelope = _parse_envelope(value)
    return None if envelope is None else bytes(envelope.schema)


def _mark_envelopes(values: Spans, marks: ChangeMarks) -> Spans:
    """Mark the versions and deletions of Connect's envelopes, and return the values without their schemas.

    The schema is most of such a value, and usually that of the previous one, so it is compared instead of parsed.
    """
    rows = np.flatnonzero(values.find_text(b'"schema"'))
    starts = values.starts.copy()
    head = b""
    version, is_from_connect = NO_VERSION, False
    for row, value in zip(rows.tolist(), cast("list[bytes]", take_spans(values, rows).to_list()), strict=True):
        if head and value.startswith(head):
            is_null = _NULL_PAYLOAD.fullmatch(value, len(head)) is not None
        else:
            envelope = _parse_envelope(value)
            if envelope is None:
                continue
            head = _find_head(value, envelope)
            version, is_from_connect = _hash_version(bytes(envelope.schema)), _is_connect_schema(envelope.schema)
            is_null = envelope.payload == _NULL
        marks.versions[row] = version
        marks.is_deleted[row] = is_null and is_from_connect
        starts[row] += len(head)
    return Spans(values.data, starts, values.ends)


def _find_head(value: bytes, envelope: _Envelope) -> bytes:
    """Return the bytes before the payload, or none unless it ends the envelope as the converter writes that."""
    tail = b'"payload":' + bytes(envelope.payload) + b"}"
    return value[: len(value) - len(envelope.payload) - 1] if value.endswith(tail) else b""


def _parse_envelope(value: bytes) -> _Envelope | None:
    try:
        return _ENVELOPE_DECODER.decode(value)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None


class _SchemaType(msgspec.Struct, gc=False):
    type: str


def _is_connect_schema(schema: msgspec.Raw) -> bool:
    try:
        msgspec.json.decode(schema, type=_SchemaType)
    except msgspec.DecodeError, ValueError, RecursionError:
        return False
    return True


def _hash_version(schema: bytes) -> int:
    return crc32(schema) or 1
