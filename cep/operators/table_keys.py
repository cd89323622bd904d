"""The text under which a table join stores and looks up a record key.

A key that holds a single scalar is that scalar's text, whether it is written as such, as a record with one field, or in
Kafka Connect's envelope. Any other key is its own text.
"""

import re
from typing import Final, cast

import orjson

from store.decoding.connect_types import ENVELOPE_PAYLOAD, ENVELOPE_SCHEMA

JSON_STARTS: Final = ('"', "{")
_ENCODED_START: Final = re.compile(r'["{\x00-\x1f]')


class DecodedKey(bytes):
    """The bytes of a key that was written with a registry schema. `text` is its value as `string from _key`."""

    text: str


def to_key_text(key: str | bytes) -> str:
    return key.decode(errors="surrogateescape") if isinstance(key, bytes) else key


def decode_key(key: str | bytes) -> str:
    """Return the text of the scalar that a key holds, or else the key's own text."""
    text = key.text if isinstance(key, DecodedKey) else to_key_text(key)
    if not text.startswith(JSON_STARTS):
        return text
    try:
        value: object = orjson.loads(text)
    except orjson.JSONDecodeError:
        return text
    while isinstance(value, dict):
        members = cast("dict[str, object]", value)
        if members.keys() == {ENVELOPE_SCHEMA, ENVELOPE_PAYLOAD}:
            value = members[ENVELOPE_PAYLOAD]
        else:
            value = next(iter(members.values())) if len(members) == 1 else None
    return format_scalar(value) if isinstance(value, str | int | float) else text


def format_scalar(value: str | float) -> str:
    """Format a value so that equal numbers have the same text, and booleans that of JSON."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(int(value) if isinstance(value, float) and value.is_integer() else value)


def seems_encoded(text: str) -> bool:
    """Return whether a key starts like JSON, Avro, Protobuf or a registry's frame."""
    return _ENCODED_START.match(text) is not None
