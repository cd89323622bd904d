"""Paths that name a field of a record.

    device.id    items[0].sku    [0].values[0]    "a.b".c    _key    _key.tenant    _headers.trace-id

A path starts at the record's value, unless its first name is an unquoted `_key` or `_headers`. A name is quoted as a
JSON string if it contains white space, a dot, a bracket or a quote. `_headers` takes exactly one name, which may
contain dots without quotes.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, cast

from ..errors import InvalidSchemaError

PATH_STEPS_MAX: Final = 32
PATH_CHARACTERS_MAX: Final = 512
# Views add headers with this prefix, so an attribute would differ between a topic and its views.
RESERVED_HEADER_PREFIX: Final = "timesplit."

Step = str | int

_BARE_NAME: Final = r'[^\s.\[\]"]+'
_QUOTED_NAME: Final = r'"(?:[^"\\]|\\.)*"'
_STEP: Final = re.compile(rf"\.(?P<bare>{_BARE_NAME})|\.(?P<quoted>{_QUOTED_NAME})|\[(?P<index>[0-9]{{1,9}})\]")
_UNPRINTABLE: Final = re.compile(r"[\x00-\x1f\x7f\ud800-\udfff]")


class RecordPart(StrEnum):
    """The part of a record at which a path starts."""

    VALUE = "_value"
    KEY = "_key"
    HEADERS = "_headers"


@dataclass(frozen=True, slots=True)
class FieldPath:
    """A part of a record and the steps into it: a string selects a member, and an integer selects a list element."""

    steps: tuple[Step, ...]
    part: RecordPart = RecordPart.VALUE

    @staticmethod
    def parse(text: str) -> "FieldPath":
        """Parse a path. Raises InvalidSchemaError."""
        if len(text) > PATH_CHARACTERS_MAX:
            raise InvalidSchemaError(f"A path has {len(text)} characters, but the limit is {PATH_CHARACTERS_MAX}.")
        steps = _parse_steps(text)
        if len(steps) > PATH_STEPS_MAX:
            raise InvalidSchemaError(f"Path {text!r} has {len(steps)} steps, but the limit is {PATH_STEPS_MAX}.")
        if text.startswith('"') or steps[0] not in (RecordPart.KEY, RecordPart.HEADERS):
            return FieldPath(steps)
        if steps[0] == RecordPart.KEY:
            return FieldPath(steps[1:], RecordPart.KEY)
        return FieldPath((_header_name(text, steps[1:]),), RecordPart.HEADERS)

    @property
    def text(self) -> str:
        """The canonical spelling, which `parse` accepts."""
        text = "".join(f"[{step}]" if isinstance(step, int) else f".{_quote(step)}" for step in self.steps)
        if self.part is not RecordPart.VALUE:
            return f"{self.part.value}{text}"
        if (first := self.steps[0]) in (RecordPart.KEY, RecordPart.HEADERS):
            return f'"{first}"{text.removeprefix(f".{first}")}'
        return text.removeprefix(".")

    @property
    def flat_name(self) -> str | None:
        """The top-level member that wins over this path if a value has it, such as `"device.id"` in flattened data."""
        return self.text if self.part is RecordPart.VALUE and self.steps != (self.steps[0],) else None

    def find(self, document: object) -> object:
        """Return the field of a decoded value or key, or None if it has no such field."""
        if isinstance(document, Mapping) and (name := self.flat_name) is not None and name in document:
            return cast("object", document[name])
        found = cast("object", document)
        for step in self.steps:
            if isinstance(step, str):
                found = cast("Mapping[str, object]", found).get(step) if isinstance(found, Mapping) else None
            elif isinstance(found, list | tuple) and step < len(items := cast("Sequence[object]", found)):
                found = items[step]
            else:
                return None
        return found


def descend(steps: Sequence[Step], document: object) -> tuple[int, object]:
    """Follow the steps as far as possible. Return their number and the value that they lead to."""
    for depth, step in enumerate(steps):
        if isinstance(document, dict) and step in (members := cast("Mapping[Step, object]", document)):
            document = members[step]
        elif isinstance(document, list) and type(step) is int and step < len(items := cast("list[object]", document)):
            document = items[step]
        else:
            return depth, cast("object", document)
    return len(steps), document


def _parse_steps(text: str) -> tuple[Step, ...]:
    dotted = text if text.startswith("[") else f".{text}"
    steps: list[Step] = []
    position = 0
    while position < len(dotted):
        if (found := _STEP.match(dotted, position)) is None or (step := _try_step(found)) is None:
            raise InvalidSchemaError(
                f"Path {text!r} is invalid at {dotted[position:].removeprefix('.')!r}. Write a path such as"
                ' device.id or items[0].sku, and put a name with spaces or dots in double quotes: "a.b".c.'
            )
        steps.append(step)
        position = found.end()
    return tuple(steps)


def _try_step(found: re.Match[str]) -> Step | None:
    if found["index"] is not None:
        return int(found["index"])
    try:
        name: str = found["bare"] or json.loads(found["quoted"])
    except json.JSONDecodeError:
        return None
    return None if _UNPRINTABLE.search(name) else name


def _header_name(text: str, steps: Sequence[Step]) -> str:
    if not steps or not all(isinstance(step, str) for step in steps):
        raise InvalidSchemaError(f"Path {text!r} must name one header, such as _headers.trace-id.")
    name = ".".join(map(str, steps))
    if name.startswith(RESERVED_HEADER_PREFIX):
        raise InvalidSchemaError(
            f"Path {text!r} is invalid: headers that start with {RESERVED_HEADER_PREFIX!r} are reserved."
        )
    return name


def _quote(name: str) -> str:
    return name if re.fullmatch(_BARE_NAME, name) else json.dumps(name, ensure_ascii=False)
