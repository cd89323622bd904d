"""Marks the values that Kafka Connect and Debezium write for changes of a table, without any registry schema. Pure.

A deletion and a version are exact. A hint only says that the value has certain bytes, and decoding must confirm it.

Sources: `JsonConverter.toConnectData` in Kafka, and `UnchangedToastedPlaceholder.java` in Debezium.
"""

from base64 import b64encode
from hashlib import md5
from typing import Final, NamedTuple
from uuid import UUID
from zlib import crc32

import msgspec
import numpy as np
from numpy.typing import NDArray

from ..encoding.varints import encode_varint
from ..model.blocks import BoolArray
from ..model.byte_spans import Spans
from .registry_framing import group_by_frame, take_spans

PLACEHOLDER: Final = "__debezium_unavailable_value"
"""Debezium sends this instead of a large value that an update has left unchanged."""
PLACEHOLDER_HINT: Final = 1
DELETION_EVENT_HINT: Final = 2
NO_VERSION: Final = 0

_PLACEHOLDER_BYTES: Final = PLACEHOLDER.encode()
JSON_PLACEHOLDERS: Final = (
    PLACEHOLDER,
    b64encode(_PLACEHOLDER_BYTES).decode().rstrip("="),
    _PLACEHOLDER_BYTES.hex(),
    ",".join(map(str, _PLACEHOLDER_BYTES)),
    str(UUID(bytes=md5(_PLACEHOLDER_BYTES, usedforsecurity=False).digest(), version=3)),
)
"""The placeholder in JSON: as text, as bytes in two encodings, in an array of integers and in an array of UUIDs."""
_AVRO_PLACEHOLDERS: Final = tuple(
    union_index.join(map(encode_varint, _PLACEHOLDER_BYTES)) for union_index in (b"", b"\2")
)
"""The placeholder in an Avro array of required or optional integers."""
_JSON_DELETIONS: Final = (b'"op":"d"', b'"op": "d"')
_BINARY_DELETIONS: Final = (b"\2d", b"\1d")
"""The string "d" in Avro and in Protobuf."""


class ChangeMarks(NamedTuple):
    """The marks of some values. A version is a hash of the schema that a value contains or names."""

    is_deleted: BoolArray
    """Whether the value is null, or Connect's envelope with a null payload."""
    versions: NDArray[np.uint32]
    hints: NDArray[np.uint8]


class _Envelope(msgspec.Struct, gc=False, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


_ENVELOPE_DECODER: Final = msgspec.json.Decoder(_Envelope)
_NULL: Final = msgspec.Raw(b"null")


def mark_changes(values: Spans, schema_id_headers: Spans | None) -> ChangeMarks:
    count = len(values.starts)
    marks = ChangeMarks(values.starts < 0, np.zeros(count, np.uint32), np.zeros(count, np.uint8))
    _mark_envelopes(values, marks)
    for text in JSON_PLACEHOLDERS:
        marks.hints[values.find_text(text.encode())] |= PLACEHOLDER_HINT
    for text in _JSON_DELETIONS:
        marks.hints[values.find_text(text)] |= DELETION_EVENT_HINT

    for frame, rows in group_by_frame(values, schema_id_headers, np.arange(count)).items():
        marks.versions[rows] = _hash_version(str(frame.schema_id).encode())
        framed = take_spans(values, rows)
        for text in _AVRO_PLACEHOLDERS:
            marks.hints[rows[framed.find_text(text)]] |= PLACEHOLDER_HINT
        for text in _BINARY_DELETIONS:
            marks.hints[rows[framed.find_text(text)]] |= DELETION_EVENT_HINT
    return marks


def read_envelope_schema(value: bytes) -> bytes | None:
    """Return the schema of a value that is Connect's envelope."""
    envelope = _parse_envelope(value)
    return None if envelope is None else bytes(envelope.schema)


def _mark_envelopes(values: Spans, marks: ChangeMarks) -> None:
    rows = np.flatnonzero(values.find_text(b'"schema"'))
    for row, value in zip(rows.tolist(), take_spans(values, rows).to_list(), strict=True):
        envelope = _parse_envelope(value or b"")
        if envelope is not None:
            marks.versions[row] = _hash_version(envelope.schema)
            marks.is_deleted[row] = envelope.payload == _NULL and _is_connect_schema(envelope.schema)


def _parse_envelope(value: bytes) -> _Envelope | None:
    try:
        return _ENVELOPE_DECODER.decode(value)
    except (ValueError, RecursionError):
        return None


class _SchemaType(msgspec.Struct, gc=False):
    type: str


def _is_connect_schema(schema: msgspec.Raw) -> bool:
    try:
        msgspec.json.decode(schema, type=_SchemaType)
    except (ValueError, RecursionError):
        return False
    return True


def _hash_version(schema: bytes | msgspec.Raw) -> int:
    return crc32(memoryview(schema)) or 1  # pyright: ignore[reportArgumentType] - Raw is a buffer
