"""A parsed JSON value that keeps the text of its numbers and subtrees, for `store.decoding.python_json_fields`.

It accepts the same input as `store.decoding.lenient_json`.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, cast

from ..model.field_paths import FieldPath, Step
from ..model.fields import JSON_BYTES_MAX

BLANKS: Final = " \t\n\r"
# Stands for a value that is present, but that no field can use.
UNUSABLE: Final = object()
NOT_A_NUMBER: Final = object()

# The text is already validated, so separators can be skipped like whitespace.
_SEPARATORS: Final = re.compile(r"[ \t\n\r,:]*+")
_STRING_OR_LENIENT_TOKEN: Final = re.compile(r'"[^"\\]*+(?>\\.[^"\\]*+)*+"|[ \t\n\r]++|NaN|-?Infinity')
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_CONTROL_ESCAPES: Final = {code: f"\\u{code:04x}" for code in range(0x20)}


@dataclass(slots=True)
class NumberText:
    """A number as it is written."""

    text: str


_DECODER: Final = json.JSONDecoder(
    strict=False,
    parse_int=NumberText,
    parse_float=NumberText,
    parse_constant=lambda word: NOT_A_NUMBER if word == "NaN" else UNUSABLE,
)


@dataclass(slots=True)
class JsonDocument:
    """A JSON text, in which invalid UTF-8 has become lone surrogates, and its parsed value."""

    text: str
    root: object

    def find_scalar(self, path: FieldPath) -> object:
        """Return the string, NumberText, boolean or NOT_A_NUMBER at a path, None if it is missing, or else UNUSABLE."""
        found = path.find(self.root)
        if isinstance(found, dict | list) or (isinstance(found, str) and _SURROGATE.search(found)):
            return UNUSABLE
        return found

    def find_json(self, path: FieldPath) -> object:
        """Return the value at a path as strict JSON without whitespace, None if it is missing, or else UNUSABLE."""
        if path.find(self.root) is None:
            return None
        steps = path.steps
        if (name := path.flat_name) is not None and isinstance(root := self.root, dict) and name in root:
            steps = (name,)
        start = self._skip_separators(0)
        for step in steps:
            start = dict(self._children(start))[step]
        strict = make_strict(self.text[start : _DECODER.raw_decode(self.text, start)[1]])
        return UNUSABLE if strict is None else strict

    def _children(self, start: int) -> Iterator[tuple[Step, int]]:
        """Yield the name or index, and the position, of each value in the object or list at `start`."""
        position, index = self._skip_separators(start + 1), 0
        while self.text[position] not in "]}":
            step: Step = index
            if self.text[start] == "{":
                step, position = cast("tuple[str, int]", _DECODER.raw_decode(self.text, position))
                position = self._skip_separators(position)
            yield step, position
            position, index = self._skip_separators(_DECODER.raw_decode(self.text, position)[1]), index + 1

    def _skip_separators(self, position: int) -> int:
        found = _SEPARATORS.match(self.text, position)
        assert found is not None, "the pattern also matches nothing"
        return found.end()


def try_parse_document(value: bytes) -> JsonDocument | None:
    """Parse any JSON value leniently, or return None if it is not one."""
    text = value.decode("utf-8", "surrogateescape")
    try:
        return JsonDocument(text, _DECODER.decode(text))
    except ValueError, RecursionError:
        return None


def make_strict(text: str) -> str | None:
    """Return lenient JSON as a `json` attribute has it, or None if it is too long or has a lone surrogate."""
    try:
        strict = _STRING_OR_LENIENT_TOKEN.sub(_rewrite_token, text)
    except UnicodeEncodeError:
        return None
    return strict if len(strict.encode()) <= JSON_BYTES_MAX else None


def _rewrite_token(found: re.Match[str]) -> str:
    """Rewrite a string, whitespace, NaN or Infinity. Raises UnicodeEncodeError for a string with a lone surrogate."""
    token = found[0]
    if not token.startswith('"'):
        return "" if token[0] in BLANKS else f'"{token}"'
    cast("str", _DECODER.decode(token)).encode()
    return token.translate(_CONTROL_ESCAPES)
