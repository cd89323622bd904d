"""Compares a key that a user gives as text with its *spellings*: the bytes that serializers write for it.

A key's content is compared as its *fields*, the text of each scalar that is not null, by path. The order of members,
whitespace, schema ids and Kafka Connect's envelope therefore make no difference. A text that is not a JSON object or
list stands for a scalar, and for a key with only that one field, because every Protobuf key is a message.
"""

import json
import re
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum, auto
from itertools import islice, permutations, product
from typing import Final, cast

from ..encoding.varints import encode_varint
from ..errors import DamagedValueError, MissingSchemaError
from ..model.field_paths import RecordPart
from .documents import read_document
from .lenient_json import REGISTRY_PREFIX_BYTES, is_json_payload
from .registry_framing import SCHEMA_ID_HEADERS, find_frame
from .schema_cache import NO_SCHEMAS, SchemaCache, SchemaKind

KEY_HEADER: Final = SCHEMA_ID_HEADERS[RecordPart.KEY]
GUESSES_MAX: Final = 2_000
_JSON_STARTS: Final = (b"{", b"[", b'"', b"\xef\xbb\xbf")
_PLAIN_FORM: Final = rb'(?!\s*(?:[{\["]|\xef\xbb\xbf)|\0(?!\0{4}).{5}).*'
_JSON_SCALAR: Final = re.compile(rb'(?P<name>"(?>[^"\\]|\\.)*+"\s*:)|(?P<text>"(?>[^"\\]|\\.)*+")|-?\d+')
_FORM_BYTES_MAX: Final = 4_096

FieldSteps = tuple[str | int, ...]
Fields = dict[FieldSteps, str]


class KeyMatch(Enum):
    """`PART` means that a key has the wanted fields and further ones, and `ROUNDED` that only digits differ."""

    NONE = auto()
    ROUNDED = auto()
    PART = auto()
    WHOLE = auto()


class _Fraction(str):
    """The text of a field that is decoded as a float, which keeps neither trailing zeros nor all digits."""

    __slots__ = ()

    def is_near(self, text: str) -> bool:
        with suppress(ValueError):
            return float(text) == float(self)
        return False


def read_key(key: bytes, header: bytes | None, registered: SchemaCache) -> object:
    """Return the content of a key, given its schema id header, or None if it is plain text or binary.

    Raises: UnreadableSchemaError, or DamagedValueError if it does not match its schema.
    """
    frame = find_frame(key, header)
    if frame is None and not key.lstrip().startswith(_JSON_STARTS):
        return None
    try:
        content = read_document(key, [(KEY_HEADER, header)], registered, RecordPart.KEY)
    except DamagedValueError, MissingSchemaError:
        # No registry assigns the id 0, with which small big-endian numbers start.
        if frame is None or frame.schema_id == 0:
            return None
        raise
    members = cast("Mapping[str, object]", content if isinstance(content, dict) else {})
    return members["payload"] if {*members} == {"schema", "payload"} else cast("object", content)


def list_fields(content: object) -> Fields:
    fields: Fields = {}
    pending: list[tuple[FieldSteps, object]] = [((), content)]
    while pending:
        steps, one = pending.pop()
        if isinstance(one, dict):
            pending += [((*steps, name), item) for name, item in reversed(cast("dict[str, object]", one).items())]
        elif isinstance(one, list):
            pending += [((*steps, index), item) for index, item in enumerate(cast("list[object]", one))]
        elif isinstance(one, float):
            fields[steps] = _Fraction(json.dumps(one))
        elif one is not None:
            fields[steps] = one if isinstance(one, str) else json.dumps(one)
    return fields


def list_key_texts(content: object) -> list[bytes]:
    """Return the texts that stand for a content whatever its schema id. The first names all its fields."""
    fields = list_fields(content)
    texts = [json.dumps(sorted(fields.items(), key=repr))] if fields and () not in fields else []
    return [one.encode(errors="replace") for one in (*texts, *(fields.values() if len(fields) == 1 else ()))]


def compile_form(key: bytes) -> re.Pattern[bytes]:
    """Return a pattern for keys that are written like this one. No two of its matches have the same content."""
    if len(key) > _FORM_BYTES_MAX or re.fullmatch(_PLAIN_FORM, key, re.DOTALL):
        return re.compile(_PLAIN_FORM, re.DOTALL)
    end = 0 if key[0] else REGISTRY_PREFIX_BYTES
    parts = [re.escape(key[:end])]
    if end and not is_json_payload(key[end:]):
        return re.compile(parts[0] + b".*", re.DOTALL)
    for found in _JSON_SCALAR.finditer(key, max(end, key.find(b'"payload":'))):
        if not found["name"]:
            parts += re.escape(key[end : found.start()]), rb'"[^"\\]*+"' if found["text"] else rb"(?<!\.)-?\d++"
            end = found.end()
    return re.compile(b"".join(parts) + re.escape(key[end:]))


class WantedKey:
    """A key as a user gives it."""

    def __init__(self, text: str) -> None:
        self.raw = text.encode()
        content = read_key(self.raw, None, NO_SCHEMAS) if text.lstrip().startswith(("{", "[")) else None
        self.content = content if list_fields(content) else text
        self._text = text
        self._fields = list_fields(self.content)
        self._base64 = b64encode(self.raw).decode()

    def match(self, key: bytes, fields: Fields) -> KeyMatch:
        # A field of bytes is decoded as base64.
        if self._text in fields.values() or (self._base64 in fields.values() and self.raw in key):
            return KeyMatch.WHOLE if len(fields) == 1 else KeyMatch.PART
        if self._fields.items() <= fields.items():
            return KeyMatch.WHOLE if len(fields) == len(self._fields) else KeyMatch.PART
        wanted = dict.fromkeys(fields, self._text) if () in self._fields and len(fields) == 1 else self._fields
        pairs = ((fields.get(steps), text) for steps, text in wanted.items())
        is_near = all(one == text or (isinstance(one, _Fraction) and one.is_near(text)) for one, text in pairs)
        return KeyMatch.ROUNDED if is_near else KeyMatch.NONE

    def guess_payloads(self, kind: SchemaKind, sample: object = None) -> Iterator[bytes]:
        """Yield the usual encodings of flat keys of strings and integers. Only decoding shows which fits a schema.

        `sample` is the content of another key, whose members give the names and the order for JSON.
        """
        texts = [*self._fields.values()]
        if kind is SchemaKind.JSON:
            contents: list[object] = [self.content, *(_parse_integers(self._text) if len(texts) == 1 else ())]
            names = [*cast("dict[str, object]", sample)] if isinstance(sample, dict) else []
            if isinstance(own := self.content, dict):
                contents = [{**dict.fromkeys(names), **cast("dict[str, object]", own)}]
            elif names:
                contents = [{names[0]: one} for one in contents]
            for content, separators in product(contents, [(",", ":"), (", ", ": ")]):
                yield json.dumps(content, separators=separators, ensure_ascii=False).encode(errors="replace")
            return
        head, encode = (b"", _guess_avro) if kind is SchemaKind.AVRO else (b"\0", _guess_protobuf)
        orders = (product(*(encode(*one) for one in enumerate(order, 1))) for order in permutations(texts))
        yield from islice((head + b"".join(pieces) for order in orders for pieces in order), GUESSES_MAX)


def _guess_avro(_position: int, text: str) -> list[bytes]:
    data = text.encode(errors="replace")
    plain = [encode_varint(len(data)) + data, *map(encode_varint, _parse_integers(text))]
    return [union_index + one for union_index in (b"", b"\0", b"\2") for one in plain]


def _guess_protobuf(position: int, text: str) -> list[bytes]:
    data = text.encode(errors="replace")
    numbers = (_encode_unsigned(position << 3) + _encode_unsigned(one) for one in _parse_integers(text))
    return [_encode_unsigned(position << 3 | 2) + _encode_unsigned(len(data)) + data, *numbers]


def _parse_integers(text: str) -> Iterable[int]:
    with suppress(ValueError):
        return [number] if abs(number := int(text)) < 1 << 63 else []
    return []


def _encode_unsigned(number: int) -> bytes:
    """Encode a varint as Protobuf does, by undoing the zigzag encoding first."""
    number %= 1 << 64
    return encode_varint(number >> 1 ^ -(number & 1))
