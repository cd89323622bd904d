"""Helpers for documents, which are record values or keys that have been decoded to plain Python objects."""

import json
import re
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, cast

from ..errors import InvalidSchemaError
from ..model.field_paths import FieldPath, Step

MEMBERS_MAX: Final = 1_000
DEPTH_MAX: Final = 8
SHOWN_CHARACTERS_MAX: Final = 40

# A JSON number, so that identifiers with leading zeros, such as postal codes, are not taken for numbers.
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,29})(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,2})?")


def as_object(value: object) -> Mapping[str, object] | None:
    return cast("Mapping[str, object]", value) if isinstance(value, (dict, Mapping)) else None


def as_list(value: object) -> Sequence[object] | None:
    return cast("Sequence[object]", value) if isinstance(value, (list, tuple)) else None


def as_number(value: object) -> int | float | None:
    return value if isinstance(value, (int, float)) and not isinstance(value, bool) else None


def parse_number(value: object) -> int | float | None:
    """Return the number that a text such as "12.5" holds, or None for any other value."""
    if not isinstance(value, str) or (found := _NUMBER.fullmatch(value)) is None:
        return None
    return int(value) if found.lastindex is None else float(value)


def iter_members(document: object) -> Iterator[tuple[tuple[Step, ...], object]]:
    """Yield the steps to each member and its value, outermost first. Only the first element of a list is entered."""
    queue = deque[tuple[tuple[Step, ...], object]]([((), document)])
    left = MEMBERS_MAX
    while queue:
        steps, value = queue.popleft()
        members = as_object(value)
        children = enumerate((as_list(value) or ())[:1]) if members is None else members.items()
        for step, child in islice(children, left):
            left -= 1
            yield (found := (*steps, step)), child
            if len(found) < DEPTH_MAX:
                queue.append((found, child))


def is_declarable(path: FieldPath) -> bool:
    """Return whether a path that was found in a record can be printed in a command and declared."""
    try:
        return path.text.isprintable() and FieldPath.parse(path.text) == path
    except InvalidSchemaError:
        return False


def show_value(value: object) -> str:
    """Format a value for a message: short, on one line, and without characters that a terminal would interpret."""
    if isinstance(value, str):
        text = value[:SHOWN_CHARACTERS_MAX]
        return json.dumps(text, ensure_ascii=not text.isprintable()) + "…" * (len(value) > len(text))
    if isinstance(value, bool):
        return json.dumps(value)
    return repr(value)[:SHOWN_CHARACTERS_MAX]


def to_printable(text: str) -> str:
    """Escape the characters of a message that a terminal would interpret or that UTF-8 cannot encode."""
    return "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text)
