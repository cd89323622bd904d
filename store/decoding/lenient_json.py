"""Lenient JSON decoding with Python's `json` module, for values that the fast, strict decoder rejects.

NaN, Infinity and numbers beyond a double are null. Strings may contain control characters. Invalid UTF-8 or a lone
surrogate invalidates only the member that contains it (`drop_if_unencodable`).
"""

import json
import re
from codecs import BOM_UTF8
from math import isfinite
from typing import Final, cast

import msgspec
import numpy as np

JSON_DEPTH_MAX: Final = 512
# The length of an int64 with its sign. Longer integers are slow to parse and can only be doubles.
INTEGER_CHARACTERS: Final = 20
# The schema registry prefix: a zero byte and a four-byte schema id.
REGISTRY_PREFIX_BYTES: Final = 5

# Possessive quantifiers keep the matching time linear for any input.
_TEXT: Final = re.compile(rb'"[^"\\]*+(?>\\.[^"\\]*+)*+"?', re.DOTALL)
# Matches a few thousand strings and the bytes between them, so that no step holds the GIL for long.
_PART: Final = re.compile(rb'(?>[^"]++|"[^"\\]*+(?>\\.[^"\\]*+)*+"?){1,4096}+', re.DOTALL)
_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NO_BRACKETS: Final = bytes({*range(256)} - {*b"[{]}"})


def strip_prefix(value: bytes) -> bytes:
    """Strip a leading byte order mark or schema registry prefix from a value."""
    if value.startswith(BOM_UTF8):
        return value[len(BOM_UTF8) :]
    return value[REGISTRY_PREFIX_BYTES:] if value.startswith(b"\0") else value


def is_too_deep(value: bytes) -> bool:
    """Return whether JSON is nested more than 512 levels deep.

    The check is explicit because a decoder's own limit depends on the Python version and the stack depth.
    """
    if len(value) <= 2 * JSON_DEPTH_MAX or value.count(b"[") + value.count(b"{") <= JSON_DEPTH_MAX:
        return False
    depth = 0
    for part in _PART.finditer(value):
        steps = np.frombuffer(_TEXT.sub(b"", part[0]).translate(_STEPS, _NO_BRACKETS), np.int8)
        depths = depth + steps.cumsum(dtype=np.int64)
        if len(depths):
            if depths.max() > JSON_DEPTH_MAX:
                return True
            depth = int(depths[-1])
    return False


def parse_json(value: bytes) -> object:
    """Parse any JSON value leniently. Invalid UTF-8 becomes lone surrogates. Raises ValueError or RecursionError."""
    return _LENIENT_DECODER.decode(value.decode("utf-8", "surrogateescape"))


def try_parse_object(value: bytes) -> dict[str, object] | None:
    """Parse a JSON object leniently, or return None if it is not one. Invalid UTF-8 becomes lone surrogates."""
    try:
        found = parse_json(value)
    except ValueError, RecursionError:
        return None
    return cast("dict[str, object]", found) if isinstance(found, dict) else None


def is_json_payload(payload: bytes) -> bool:
    """Return whether the payload of a registry frame is a JSON object, which is decoded without its schema.

    Leading whitespace does not count, because it can be the length of an Avro string that contains JSON.
    """
    return payload.startswith(b"{") and try_parse_object(payload) is not None


def drop_if_unencodable(member: object) -> object:
    """Return a JSON member unchanged if it can be encoded as UTF-8 again, otherwise None."""
    try:
        msgspec.json.encode(member)
    except UnicodeEncodeError, RecursionError:
        return None
    return member


def _integer(text: str) -> int | float | None:
    return int(text) if len(text) <= INTEGER_CHARACTERS else _try_finite(text)


def _try_finite(text: str) -> float | None:
    return number if isfinite(number := float(text)) else None


_LENIENT_DECODER: Final = json.JSONDecoder(
    strict=False, parse_int=_integer, parse_float=_try_finite, parse_constant=lambda _: None
)
