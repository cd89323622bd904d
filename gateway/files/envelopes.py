"""Parses record envelopes: `{"value": …, "key": …, "timestamp": …, "partition": …, "headers": …}`."""

from typing import Annotated, Final, Literal, cast

import msgspec

from sharding.topics.batch_builder import NewRecord
from store.decoding.lenient_json import drop_if_unencodable, is_too_deep, try_parse_object
from store.errors import InvalidTimeError
from store.model.events import TIMESTAMP_MS_MAX
from store.model.time_arguments import check_epoch_ms, parse_time_ms

NULL: Final = b"null"
Timestamp = Annotated[int, msgspec.Meta(ge=0, le=TIMESTAMP_MS_MAX)]
Index = Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]


class RecordEnvelope(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """One record. `value` is any JSON value and is stored as JSON text; null means that the record has no value.

    With `value_format` text, `value` is a string that is stored without quotes. `key` is a string. `timestamp`
    defaults to the current time.
    """

    value: msgspec.Raw
    key: str | None = None
    timestamp: Timestamp | str | None = None
    partition: Index | None = None
    headers: dict[str, str | None] = msgspec.field(default_factory=dict[str, str | None])
    value_format: Literal["json", "text"] = "json"


FIELDS: Final = frozenset(RecordEnvelope.__struct_fields__) - {"value_format"}
"""An object with only these fields is taken for an envelope where it could also be a bare event."""
_DECODER = msgspec.json.Decoder(RecordEnvelope)


def parse_envelope(content: bytes | msgspec.Raw) -> NewRecord:
    """Parse a JSON envelope into a record.

    A timestamp without a zone is in UTC. Raises: msgspec.DecodeError, UnicodeDecodeError, RecursionError, ValueError.
    """
    try:
        envelope = _DECODER.decode(content)
    except msgspec.ValidationError:
        raise
    except msgspec.DecodeError:
        if (strict := try_make_strict(bytes(content))) is None:
            raise
        envelope = _DECODER.decode(strict)
    value = bytes(envelope.value)
    return NewRecord(
        value=None if value == NULL else value if envelope.value_format == "json" else _unquote(value),
        key=None if envelope.key is None else envelope.key.encode(),
        timestamp_ms=_parse_timestamp_ms(envelope.timestamp),
        partition=envelope.partition,
        headers=tuple((name, None if text is None else text.encode()) for name, text in envelope.headers.items()),
    )


def _unquote(value: bytes) -> bytes:
    if not value.startswith(b'"'):
        raise ValueError('value: with "value_format": "text", the value must be a string or null')
    return msgspec.json.decode(value, type=str).encode()


def try_make_strict(content: bytes) -> bytes | None:
    """Convert a lenient JSON object to strict JSON, replacing values such as NaN with null.

    Return None if the content is not an object even by lenient rules, is nested too deeply, or is not valid UTF-8.
    """
    try:
        content.decode()
    except UnicodeDecodeError:
        return None
    if is_too_deep(content) or (members := try_parse_object(content)) is None:
        return None
    return msgspec.json.encode(_sanitize(members))


def _sanitize(value: object) -> object:
    match value:
        case str():
            return drop_if_unencodable(value)
        case dict():
            members = cast("dict[str, object]", value)
            return {
                name: _sanitize(member) for name, member in members.items() if drop_if_unencodable(name) is not None
            }
        case list():
            return [_sanitize(one) for one in cast("list[object]", value)]
        case _:
            return value


def _parse_timestamp_ms(timestamp: int | str | None) -> int | None:
    """Convert an envelope's timestamp to epoch milliseconds. Raises: ValueError."""
    if timestamp is None:
        return None
    try:
        time_ms = parse_time_ms(timestamp) if isinstance(timestamp, str) else check_epoch_ms(timestamp)
    except InvalidTimeError as error:
        raise ValueError(f"timestamp: {error}") from error
    if time_ms < 0:
        raise ValueError(f"timestamp: {timestamp} is before 1970")
    return time_ms
