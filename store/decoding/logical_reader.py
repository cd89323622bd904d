"""Reads `logical` attributes, which convert the logical types of Kafka Connect (`store.decoding.connect_types`).

Each such field is read twice: as declared, and as JSON text. Where the text has a logical type, its converted value
replaces the first reading. The type comes from each record's own envelope, so a column may change its scale or unit.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

import numpy as np

from ..model.blocks import Column
from ..model.field_paths import RecordPart
from ..model.fields import AttributeType, Field
from .connect_types import ENVELOPE_PAYLOAD, convert_decimals, convert_logical, read_envelope_type
from .content_columns import ContentReader
from .json_fields import FieldColumns
from .lenient_json import parse_json
from .outlines import Writer
from .part_readers import DocumentReader, overlay_column, overlay_mask, overlay_readings
from .record_parts import RecordParts
from .schema_cache import SchemaCache, SchemaId
from .stated_types import StatedType


class LogicalReader:
    """Reads fields by their paths from values or keys, like `DocumentReader`. Some of the fields are `logical`."""

    __slots__ = ("_converters", "_documents", "_fields")

    def __init__(self, fields: Sequence[Field], registered: SchemaCache, writers: dict[Writer, None]) -> None:
        # A timestamp without a unit would read a top-level date as it is written.
        self._fields = [
            replace(one, unit=one.cell_unit)
            if one.is_logical and one.kind is AttributeType.TIMESTAMP and one.unit is None
            else one
            for one in fields
        ]
        self._converters = {at: ContentReader([one]) for at, one in enumerate(self._fields) if one.is_logical}
        texts = [replace(fields[at], kind=AttributeType.JSON, unit=None) for at in self._converters]
        self._documents = DocumentReader([*self._fields, *texts], registered, writers)

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        found, count = self._documents.read(records, missing, is_brief=is_brief), len(self._fields)
        columns, masks = found.columns[:count], found.is_mistyped[:count]
        readings = {**found.readings}
        envelopes = self._read_envelopes(records)
        for (at, converter), texts in zip(self._converters.items(), found.columns[count:], strict=True):
            if contents := _convert_texts(self._fields[at], texts, envelopes):
                rows, converted = np.array([*contents], np.int64), converter.read([[*contents.values()]])
                columns[at] = overlay_column(columns[at], rows, converted.columns[0])
                masks[at] = overlay_mask(masks[at], rows, converted.is_mistyped[0], len(texts))
                if at in readings or converted.readings:
                    readings[at] = overlay_readings(readings.get(at), rows, converted.readings.get(0), len(texts))
        return FieldColumns(columns, masks, found.not_json_count, found.drops, readings)

    def release_dictionaries(self) -> None:
        for reader in (self._documents, *self._converters.values()):
            reader.release_dictionaries()

    def _read_envelopes(self, records: RecordParts) -> Sequence[StatedType | None]:
        if all(self._fields[at].path.steps[0] != ENVELOPE_PAYLOAD for at in self._converters):
            return [None] * records.count
        data = records.read_values() if self._fields[0].path.part is RecordPart.VALUE else records.read_keys()
        return [None if one is None else read_envelope_type(one) for one in data.to_list()]


def _convert_texts(field: Field, texts: Column, envelopes: Sequence[StatedType | None]) -> dict[int, object]:
    """Return the converted contents by row. `texts` has the field as JSON."""
    types = {one: one and one.find_descendant(field.path.steps) for one in set(envelopes)}
    codes, dictionary = cast("list[int]", texts.values.tolist()), texts.dictionary or ()
    rows: Sequence[int] = range(len(codes)) if texts.is_null is None else np.flatnonzero(~texts.is_null).tolist()
    keys = [(codes[row], envelopes[row]) for row in rows]
    convert = convert_decimals if field.kind is AttributeType.JSON else convert_logical
    contents = {
        (code, envelope): convert(parse_json(dictionary[code].encode()), types[envelope])
        for code, envelope in set(keys)
    }
    return {row: content for row, key in zip(rows, keys, strict=True) if (content := contents[key]) is not None}
