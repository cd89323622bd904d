"""Explains why a record gives a field no usable value, and finds the declaration that would read it.

A declaration applies to all records of a topic. So if other records do give the field a value, a replacement must still
read those: it may widen the type, but not change it.
"""

import re
from collections import Counter
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from ..decoding.connect_types import find_envelope_type, parse_decimal
from ..decoding.markers import is_marker
from ..decoding.python_json_fields import parse_quoted_number
from ..decoding.stated_types import NUMBERS
from ..errors import InvalidSchemaError
from ..model.field_paths import FieldPath, RecordPart, Step, descend
from ..model.fields import AttributeType, Field, TimeUnit
from ..model.name_suggestions import find_closest_name
from ..model.timestamps import parse_timestamp_ms
from .documents import as_list, as_number, as_object, is_declarable, iter_members, show_value
from .time_units import UNIT_NAMES, declared_unit, guess_unit

_SEPARATORS: Final = re.compile(r"[\s_-]")
_NUMBER: Final = re.compile(r"\d[\d.,]*")
# Comparing names for similarity takes about 20 µs for each.
_SIMILAR_NAMES_MAX: Final = 200
_EXPECTED: Final = {
    AttributeType.LONG: "an integer",
    AttributeType.DOUBLE: "a number",
    AttributeType.STRING: "text",
    AttributeType.BOOLEAN: "true or false",
    AttributeType.TIMESTAMP: "a time",
}


class CauseKind(StrEnum):
    WRONG_TYPE = "wrong_type"
    WRONG_UNIT = "wrong_unit"
    OTHER_SPELLING = "other_spelling"
    OTHER_PATH = "other_path"
    UNREADABLE = "unreadable"
    NULL = "null"
    ABSENT = "absent"


@dataclass(frozen=True, slots=True)
class Cause:
    """Why a field has no usable value. `text` is a clause that may quote the record, and `fix` would read the value."""

    kind: CauseKind
    text: str
    fix: Field | None = None


@dataclass(frozen=True, slots=True)
class Unreadable:
    """Stands for a value or key that cannot be decoded. `reason` completes "the value is"."""

    reason: str


def diagnose(
    field: Field, documents: Sequence[object], *, has_values: bool = False, taken: Container[FieldPath] = ()
) -> tuple[int, Cause]:
    """Return the most common cause in documents that give `field` no usable value, and the index of an example.

    A document is the part of a record at which the field's path starts, with headers as a mapping from name to text.
    There must be at least one. `has_values` says that other records give the field a value. The paths in `taken` belong
    to other attributes and are not suggested. Each document takes up to a few milliseconds, so pass only some.
    """
    causes = [_explain(field, one, taken, has_values=has_values) for one in documents]
    counts = Counter((one.kind, one.fix) for one in causes)
    # Values such as "104.25 EUR" and "7 EUR" have one shape, and are a better example than a single "oops".
    shapes = [_NUMBER.sub("0", cause.text) for cause in causes]
    shape_counts = Counter(shapes)

    def rank(at: int) -> tuple[bool, int, int]:
        cause = causes[at]
        return cause.fix is not None, counts[cause.kind, cause.fix], shape_counts[shapes[at]]

    index = max(range(len(causes)), key=rank)
    if (fix := causes[index].fix) is None:
        return index, causes[index]
    # The fix has to suit the other examples too, as when "3" is followed by "2.5".
    for document in documents:
        value = fix.path.find(document)
        widened = None if value is None else _widen(fix, value)
        if widened is None:
            continue
        if not has_values or declared_unit(widened) is declared_unit(fix):
            fix = widened
    return index, replace(causes[index], fix=fix)


def explain_mistyped(field: Field, cause: Cause) -> Cause:
    """Correct the cause of a value that is known to be mistyped. A document has None for some such values."""
    if cause.kind is not CauseKind.NULL:
        return cause
    is_text = field.kind is AttributeType.STRING
    return Cause(CauseKind.WRONG_TYPE, f"it is infinite or {'not valid UTF-8 text' if is_text else 'damaged'}")


def infer_field(path: FieldPath, value: object) -> Field:
    """Return the field that reads a value in its own type."""
    return Field(infer_kind(value), path)


def infer_kind(value: object) -> AttributeType:
    if isinstance(value, bool):
        return AttributeType.BOOLEAN
    if isinstance(value, str):
        return AttributeType.STRING if parse_timestamp_ms(value) is None else AttributeType.TIMESTAMP
    if (number := as_number(value)) is not None:
        return AttributeType.LONG if isinstance(number, int) and _is_long(number) else AttributeType.DOUBLE
    return AttributeType.JSON


def _explain(field: Field, document: object, taken: Container[FieldPath], *, has_values: bool) -> Cause:
    part = "key" if field.path.part is RecordPart.KEY else "value"
    if isinstance(document, Unreadable):
        return Cause(CauseKind.UNREADABLE, f"the {part} is unreadable ({document.reason})")
    if document is None:
        return Cause(CauseKind.NULL, f"the record has no {part}")
    if (value := field.path.find(document)) is not None:
        return _explain_decimal(field, value, document) or _explain_value(field, value, has_values=has_values)
    depth, reached = descend(field.path.steps, document)
    parent = FieldPath(field.path.steps[:depth], field.path.part)
    if reached is None:
        return Cause(CauseKind.NULL, f"{parent.text} is null")
    if (moved := _find_moved(field, document, taken, has_values=has_values)) is not None:
        return moved
    if (as_object if isinstance(field.path.steps[depth], str) else as_list)(reached) is None:
        subject = parent.text if depth else f"the {part}"
        return Cause(CauseKind.ABSENT, f"{subject} is {_describe(reached)}, which the path cannot enter")
    if field.path.part is RecordPart.HEADERS:
        return Cause(CauseKind.ABSENT, f"the record has no header {field.path.steps[0]}")
    return Cause(CauseKind.ABSENT, f"the record has no field {field.path.text}")


def _explain_decimal(field: Field, value: object, document: object) -> Cause | None:
    """Explain a decimal of Kafka Connect that a numeric attribute does not read."""
    envelope = find_envelope_type(as_object(document) or {})
    number = parse_decimal(value, envelope and envelope.find_descendant(field.path.steps))
    if number is value or field.kind not in NUMBERS:
        return None
    fix = _widen(replace(field, is_logical=True), number)
    text = f"it is the decimal {show_value(number)} in the encoding of Kafka Connect"
    return Cause(CauseKind.WRONG_TYPE, text, None if fix == field else fix)


def _explain_value(field: Field, value: object, *, has_values: bool) -> Cause:
    """Explain a value that is present, but has the wrong type or unit, or is a marker."""
    if isinstance(value, str) and is_marker(value) and not field.kind.is_text:
        return Cause(CauseKind.NULL, f"it is {_describe(value)}, which stands for a missing value")
    fix = _widen(field, value)
    if field.kind is AttributeType.TIMESTAMP and fix is not None and declared_unit(fix) is not declared_unit(field):
        actual, declared = UNIT_NAMES[declared_unit(fix)], UNIT_NAMES[declared_unit(field)]
        text = f"{show_value(value)} looks like {actual}, but is read as {declared}"
        return Cause(CauseKind.WRONG_UNIT, text, _accept_fraction(field, value) if has_values else fix)
    if fix == field or field.kind is AttributeType.JSON:
        return Cause(CauseKind.WRONG_TYPE, "the value is too large, out of range or not valid UTF-8")
    if field.kind is AttributeType.LONG and fix is not None and fix.kind is AttributeType.STRING:
        text = f"it is {_describe(value)}, which exceeds a long, and which a double would round"
        return Cause(CauseKind.WRONG_TYPE, text, fix)
    if fix is None and not has_values:
        fix = _find_inner(field, value) or infer_field(field.path, value)
    return Cause(CauseKind.WRONG_TYPE, f"it is {_describe(value)} instead of {_EXPECTED[field.kind]}", fix)


def _accept_fraction(field: Field, value: object) -> Field | None:
    """Return a timestamp that reads a fraction without changing the other times, if the field does not."""
    number = _read_number(value)
    is_narrow = field.unit is None and isinstance(number, float) and not number.is_integer()
    return replace(field, unit=TimeUnit.ms) if is_narrow else None


def _read_number(value: object) -> int | float | None:
    return parse_quoted_number(value) if isinstance(value, str) else as_number(value)


def _widen(field: Field, value: object) -> Field | None:
    """Return `field` with the smallest change that makes it read `value`, or None if it needs another type."""
    if field.kind is AttributeType.JSON:
        return field
    if field.kind is AttributeType.BOOLEAN:
        is_quoted = isinstance(value, str) and value.strip().lower() in {"true", "false"}
        return field if is_quoted or isinstance(value, bool) else None
    if field.kind is AttributeType.STRING:
        return field if isinstance(value, str | int | float) else None
    if (number := _read_number(value)) is not None:
        return _widen_for_number(field, number)
    is_time = field.kind is AttributeType.TIMESTAMP and isinstance(value, str)
    return field if is_time and parse_timestamp_ms(str(value)) is not None else None


def _widen_for_number(field: Field, number: float) -> Field:
    if field.kind is AttributeType.LONG and not _is_long(number):
        if isinstance(number, int):  # A double would merge neighbouring ids.
            return replace(field, kind=AttributeType.STRING)
        return replace(field, kind=AttributeType.DOUBLE)
    if field.kind is AttributeType.TIMESTAMP:
        unit = guess_unit(number) or declared_unit(field)
        # Only a timestamp with a unit accepts fractions.
        if unit is not declared_unit(field) or not _is_long(number):
            return replace(field, unit=unit)
    return field


def _is_long(number: float) -> bool:
    if isinstance(number, int):
        return -(1 << 63) <= number < 1 << 63
    return number.is_integer() and abs(number) < 1 << 53


def _find_inner(field: Field, value: object) -> Field | None:
    """Return a field for the only member of an object or list that has the declared type, as in {"value": 3}."""
    if len(as_list(value) or ()) > 1:
        return None
    found = [
        fix
        for steps, member in iter_members(value)
        if (fix := _widen(replace(field, path=FieldPath((*field.path.steps, *steps), field.path.part)), member))
    ]
    return found[0] if len(found) == 1 and is_declarable(found[0].path) else None


def _find_moved(field: Field, document: object, taken: Container[FieldPath], *, has_values: bool) -> Cause | None:
    """Look for the field under another spelling or path."""
    part, steps = field.path.part, field.path.steps
    if len(steps) == 1 and part is RecordPart.VALUE:
        with suppress(InvalidSchemaError):
            if (path := FieldPath.parse(str(steps[0]))).part is part and (value := path.find(document)) is not None:
                text = f"the attribute reads a top-level member with this exact name, but {path.text} is nested"
                return Cause(CauseKind.OTHER_PATH, text, _move(field, path, value))
    members = {
        path: value
        for found, value in iter_members(document)
        if value is not None and (path := FieldPath(found, part)) not in taken
    }
    if (match := _match_path(field.path, members, has_values=has_values)) is None or not is_declarable(match[1]):
        return None
    kind, path = match
    text = f"the field is at {path.text}" if kind is CauseKind.OTHER_PATH else f"the record has {path.text} instead"
    return Cause(kind, text, _move(field, path, members[path]))


def _match_path(
    wanted: FieldPath, paths: Iterable[FieldPath], *, has_values: bool
) -> tuple[CauseKind, FieldPath] | None:
    names = normalize_steps(wanted.steps)
    candidates = {path: normalize_steps(path.steps) for path in paths}
    for path, found in candidates.items():
        if "".join(found) == "".join(names):
            return (CauseKind.OTHER_SPELLING if len(path.steps) == len(wanted.steps) else CauseKind.OTHER_PATH), path
    # If other records have the field, then it is more likely optional than confused with a similar one.
    if has_values or not names:
        return None
    # In a change event, `before` has the same members as `after`, which is the one that users want.
    if same_name := [path for path, found in candidates.items() if found[-1:] == names[-1:]]:
        return CauseKind.OTHER_PATH, max(
            same_name, key=lambda path: (len({*candidates[path]} & {*names}), "before" not in path.steps)
        )
    siblings = {
        str(path.steps[-1]): path for path in [*candidates][:_SIMILAR_NAMES_MAX] if path.steps[:-1] == wanted.steps[:-1]
    }
    similar = find_closest_name(str(wanted.steps[-1]), siblings)
    return None if similar is None else (CauseKind.OTHER_SPELLING, siblings[similar])


def _split_name(name: str) -> tuple[str, ...]:
    return tuple(_SEPARATORS.sub("", name).casefold().split("."))


def normalize_steps(steps: Sequence[Step]) -> list[str]:
    """Return the names in a path without case and separators, so that `deviceId` equals `device_id`."""
    return [name for step in steps if isinstance(step, str) for name in _split_name(step)]


def _move(field: Field, path: FieldPath, value: object) -> Field:
    moved = replace(field, path=path)
    return _widen(moved, value) or _find_inner(moved, value) or infer_field(path, value)


def _describe(value: object) -> str:
    if as_object(value) is not None:
        return "an object"
    if as_list(value) is not None:
        return "a list"
    if isinstance(value, str):
        return f"the text {show_value(value)}"
    return show_value(value) if as_number(value) is None else f"the number {show_value(value)}"
