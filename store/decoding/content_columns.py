"""Converts the contents of Avro fields, Protobuf fields, keys and headers to columns, by way of JSON.

Each record becomes a JSON list with one element per attribute, which `JsonFieldReader` then reads. So all formats
follow the same conversion rules, and two attributes can read one field in different units.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from math import isfinite, isnan
from typing import Final, cast

import msgspec
import numpy as np

from ..errors import DamagedValueError
from ..model.byte_spans import Spans
from ..model.field_paths import FieldPath, RecordPart
from ..model.fields import AttributeType, Field, TimeUnit
from .json_fields import FieldColumns, JsonFieldReader
from .selection import SECOND_NS, UNUSABLE, Instant

# The limit for a `json` attribute, well below the depth at which the readers reach Python's recursion limit.
SUBTREE_DEPTH_MAX: Final = 100

ENCODE: Final = msgspec.json.Encoder().encode
# A string with a lone surrogate is mistyped for every attribute type, and so is a `json` subtree that contains one.
_MISTYPED: Final = msgspec.Raw(b'"\\ud800"')
_UNCHANGED: Final = frozenset({type(None), bool, int, str, msgspec.Raw})


class ContentReader:
    """Decodes contents (`store.decoding.selection`) into one column for each field.

    If `sharing` reads the same fields from JSON, the columns of both use the same string dictionaries.
    """

    __slots__ = ("_fields", "_reader")

    def __init__(self, fields: Sequence[Field], sharing: JsonFieldReader | None = None) -> None:
        self._fields = fields
        elements = [replace(field, path=FieldPath((number,))) for number, field in enumerate(fields)]
        self._reader = JsonFieldReader(elements, sharing=sharing)

    def read(self, contents: Sequence[Sequence[object]]) -> FieldColumns:
        """Decode the contents of each field, which has one for each record."""
        texts = list(map(ENCODE, zip(*map(_to_json_values, self._fields, contents), strict=True)))
        sizes = np.fromiter(map(len, texts), np.int64, len(texts))
        ends = sizes.cumsum()
        return self._reader.read(Spans(b"".join(texts), ends - sizes, ends))

    def read_binary(self, data: Spans, binary: tuple[object, ...]) -> FieldColumns:
        """Let the C extension decode the records themselves (`store.decoding.compiled_plans.BinaryRows`)."""
        return self._reader.read(data, binary)

    def release_dictionaries(self) -> None:
        self._reader.release_dictionaries()


def to_json_text(content: object) -> object:
    """Return a record, list or map as JSON text, or UNUSABLE."""
    text = ENCODE(_to_subtree(content))
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError:
        return UNUSABLE
    return text.decode()


def to_json_value(field: Field, content: object) -> str:
    """Return JSON from which `field` reads the same value as from this content."""
    return ENCODE(make_converter(field)(content)).decode()


def _to_json_values(field: Field, contents: Sequence[object]) -> Sequence[object]:
    types = set(map(type, contents)) - _UNCHANGED
    if not types or (types == {float} and isfinite(sum([one for one in contents if type(one) is float]))):
        return contents
    return list(map(make_converter(field), contents))


def make_converter(field: Field) -> Callable[[object], object]:
    """Return a function that converts a content to an object from whose JSON `field` reads it."""
    if field.kind is AttributeType.JSON:
        return _to_subtree
    unit_ns, is_in_seconds = find_time_unit_ns(field), field.unit is TimeUnit.s

    def convert(content: object) -> object:
        if type(content) is not Instant:
            return _to_scalar(content)
        if not unit_ns:
            return _to_scalar(content.plain)
        return msgspec.Raw(f"{content.ns // unit_ns}e-3") if is_in_seconds else content.ns // unit_ns

    return convert


def find_time_unit_ns(field: Field) -> int:
    """Return the unit of the cells that a field makes of times, or 0 if it reads their plain contents."""
    # Stored results depend on a plain top-level `timestamp` reading Connect's types as they are written.
    is_plain = field.unit is None and len(field.path.steps) == 1 and field.path.part is RecordPart.VALUE
    return 0 if field.kind is not AttributeType.TIMESTAMP or is_plain else SECOND_NS // field.cell_unit.per_second


def _to_scalar(content: object) -> object:
    if type(content) in _UNCHANGED:
        return content
    if type(content) is not float:
        return _MISTYPED
    if isfinite(content):
        return content
    return msgspec.Raw("NaN" if isnan(content) else "Infinity" if content > 0 else "-Infinity")


def _to_subtree(content: object) -> object:
    try:
        return _convert_subtree(content, 0)
    except DamagedValueError:
        return _MISTYPED


def _convert_subtree(content: object, depth: int) -> object:
    """Convert content to values that msgspec encodes. Raises DamagedValueError if it is nested too deeply."""
    if depth > SUBTREE_DEPTH_MAX:
        raise DamagedValueError(f"a field is nested more than {SUBTREE_DEPTH_MAX} levels deep")
    if isinstance(content, dict):
        return {name: _convert_subtree(one, depth + 1) for name, one in cast("Mapping[str, object]", content).items()}
    if isinstance(content, list):
        return [_convert_subtree(one, depth + 1) for one in cast("Sequence[object]", content)]
    if isinstance(content, Instant):
        # Connect's types stay as Connect's own JSON converter writes them.
        is_written = content.is_connect_type and content.plain is not UNUSABLE
        return content.plain if is_written else content.to_text() or content.plain
    return _to_scalar(content)
