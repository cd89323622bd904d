"""Decodes the records of one input topic as its pin prescribes, with `PinnedDecoder` for the declared attributes.

| record, app | members of the event | declared attributes |
|---|---|---|
| JSON, not strict | as written | fill the names that are missing or null, without becoming members |
| JSON, strict | as written | replace the members |
| Avro or Protobuf | the top-level fields | replace the members |

A point of line protocol counts as the JSON object to which it is converted.

A record without a value has no members, even if its key or headers have attributes, so that it deletes a table's row.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from itertools import repeat
from operator import setitem
from typing import Final, cast

import numpy as np

from store.decoding.attributes import AttributeDecoder
from store.decoding.documents import find_record_frame, read_binary_documents, read_document
from store.decoding.record_parts import EncodedRecords
from store.decoding.registry_framing import SCHEMA_ID_HEADERS, find_json_lookalikes, take_spans
from store.decoding.schema_cache import SchemaCache, SchemaId, is_built_in_form
from store.errors import DamagedValueError, MissingSchemaError, UnreadableSchemaError
from store.model.blocks import Column
from store.model.field_paths import FieldPath, RecordPart
from store.model.fields import AttributeType, Field
from store.model.schema import Schema

from ..model.events import Attributes, Value
from ..model.filled_attributes import FilledAttributes, with_fills
from ..operators.table_keys import DecodedKey
from .attribute_usage import AttributeUsage
from .columns import Columns, decode_attributes
from .pinned_decoder import PinnedColumns, PinnedDecoder
from .pins import Pin, list_fillable

_KEY_SCHEMA: Final = Schema.of({"key": "string from _key"})


class InputDecoder:
    """Decodes one input of a task. The caller adds writer schemas to `registered`, and denied ids to `pin`.

    Without a pin, it reads only the members of JSON values. `is_used` is false if the app reads no attribute at all.
    `mistyped_counts` counts, by attribute, the values of the last records that are null because of their type.
    `foreign_ids` are skipped like denied ids, but need no room in the pin, because they will never be assigned.
    """

    def __init__(self, pin: Pin | None, usage: AttributeUsage, stream: int, *, may_use_built_in: bool = False) -> None:
        self.pin = pin
        self.schema = schema = None if pin is None else pin.schema
        self.is_strict = pin is not None and pin.is_strict
        self.is_corrected = pin is not None and pin.is_corrected
        self._has_registry = pin is not None and (pin.has_registry or (may_use_built_in and bool(pin.topic_id)))
        self.foreign_ids = set[SchemaId]()
        self._reads_header_ids = pin is None or pin.reads_header_ids
        self.reads_lines = pin is not None and pin.reads_lines
        self.registered = SchemaCache()
        self.mistyped_counts = dict[str, int]()
        names, is_whole = usage.get_names(stream), stream in usage.whole_streams
        self._is_whole = is_whole
        self.is_used = is_whole or bool(names)
        self._needs_members = is_whole or schema is None or not self.is_strict or not names <= schema.attributes.keys()
        self._declared = None if pin is None or schema is None else PinnedDecoder(pin, schema, self.registered)
        self._fillable_names = (
            []
            if schema is None
            else [one for one in list_fillable(schema) if one in names or (is_whole and usage.has_functions)]
        )
        fillable = None if schema is None else schema.only(self._fillable_names)
        self._fillable = None if pin is None or fillable is None else PinnedDecoder(pin, fillable, self.registered)
        self._key_decoder = None
        if self.is_corrected and self._has_registry and stream in usage.key_streams:
            key_schema = _KEY_SCHEMA.with_header_ids(is_read=self._reads_header_ids)
            self._key_decoder = AttributeDecoder(key_schema, self.registered)
        self._verbatim_names = set[str]() if schema is None else _find_verbatim(schema)
        self._reads_keys = schema is not None and any(
            schema.field(column).path.part is RecordPart.KEY for column in schema.attributes
        )

    def decode(self, records: Columns) -> set[SchemaId]:
        """Set the attributes of the records, unless writer schemas are needed first. Return the ids of those."""
        self.mistyped_counts = {}
        if self._key_decoder is not None and (missing := self._decode_keys(self._key_decoder, records)):
            return missing
        if not self.is_used:
            records.attributes = list[Attributes](repeat({}, len(records)))
            return set()
        members, binary_rows = self._read_members(records) if self._needs_members else (None, [])
        if members is not None and self._has_registry:
            self._clear_lookalikes(records, members)
        missing = set[SchemaId]()
        if members is not None and not all(members):
            binary_rows += self._read_binary_values(records, members, missing)
        is_typed = self.is_strict or bool(binary_rows)
        decoded = None
        if (decoder := self._declared if is_typed else self._fillable) is not None:
            decoded = decoder.decode(records)
            if members is None or self._reads_keys:
                missing |= decoded.missing_schemas
        if missing := self._select_fetchable(missing):
            return missing
        if decoded is None:
            records.attributes = cast("list[Attributes]", members)
        else:
            self._count_mistyped(decoded, binary_rows)
            records.attributes = self._combine(members, decoded, binary_rows)
        return set()

    def _decode_keys(self, decoder: AttributeDecoder, records: Columns) -> set[SchemaId]:
        """Give the keys that have a writer schema their text. Return the ids of the schemas that are needed first."""
        parts = EncodedRecords(records.value_spans, records.key_spans, records.header_spans)
        has_prefix = any(key.startswith(b"\0") for key in filter(None, records.keys))
        if not has_prefix and parts.find_header(SCHEMA_ID_HEADERS[RecordPart.KEY]) is None:
            return set()
        decoder.missing_schemas.clear()
        texts = _to_values(decoder.decode_parts(parts).columns["key"])
        decoder.release_dictionaries()
        for row, (key, text) in enumerate(zip(records.keys, texts, strict=True)):
            if key is not None and isinstance(text, str):
                records.keys[row] = decoded = DecodedKey(key)
                decoded.text = text
        return self._select_fetchable(decoder.missing_schemas)

    def _read_members(self, records: Columns) -> tuple[list[Attributes], list[int]]:
        """Return the members of all records, and the rows that the C extension has read as Avro or Protobuf."""
        if self._has_registry and self.registered.kinds and not self.reads_lines:
            parts = EncodedRecords(records.value_spans, None, records.header_spans if self._reads_header_ids else None)
            values, headers = parts.read_values(), parts.find_header(SCHEMA_ID_HEADERS[RecordPart.VALUE])
            members = cast("list[Attributes]", read_binary_documents(values, headers, self.registered))
            if rows := [row for row, one in enumerate(members) if one]:
                others = [row for row, one in enumerate(members) if not one]
                for row, value in zip(others, take_spans(values, others).to_list(), strict=True):
                    members[row] = decode_attributes(value)
                return members, rows
        return records.parse_values(reads_lines=self.reads_lines), []

    def _clear_lookalikes(self, records: Columns, members: list[Attributes]) -> None:
        """Remove the members of values that pass for JSON, but may be Avro or Protobuf."""
        rows, first = list[int](), 0
        for values in records.value_spans:
            rows += [first + row for row in find_json_lookalikes(values)]
            first += len(values.starts)
        for row, record in records.iter_records(rows):
            if find_record_frame(record.value or b"", record.headers if self._reads_header_ids else ()) is not None:
                members[row] = {}

    def _read_binary_values(self, records: Columns, members: list[Attributes], missing: set[SchemaId]) -> list[int]:
        """Read the members of Avro and Protobuf values, and return their rows. Add unknown schema ids to `missing`."""
        if not self._has_registry:
            return []
        rows: list[int] = []
        for row, record in records.iter_records([row for row, one in enumerate(members) if not one]):
            try:
                document = read_document(
                    record.value, record.headers if self._reads_header_ids else (), self.registered
                )
            except MissingSchemaError as error:
                missing.add(error.schema_id)
            except UnreadableSchemaError, DamagedValueError:
                pass  # The event has no attributes, and `attribute_checks` reports that.
            else:
                if isinstance(document, dict) and document:
                    members[row] = cast("Attributes", document)
                    rows.append(row)
        return rows

    def _select_fetchable(self, ids: set[SchemaId]) -> set[SchemaId]:
        if self.pin is None or not self._has_registry:
            return set()
        ids = {one for one in ids - self.foreign_ids if self.pin.has_registry or is_built_in_form(one)}
        return {one for one in ids if one not in self.registered.kinds and one not in self.pin.denied_ids}

    def _count_mistyped(self, decoded: PinnedColumns, binary_rows: list[int]) -> None:
        for name, is_mistyped in decoded.is_dropped.items():
            is_applied = self.is_strict or name in self._fillable_names
            if count := int(np.count_nonzero(is_mistyped if is_applied else is_mistyped[binary_rows])):
                self.mistyped_counts[name] = count

    def _combine(
        self, parsed: list[Attributes] | None, decoded: PinnedColumns, binary_rows: Sequence[int]
    ) -> list[Attributes]:
        """Combine the records' members, which are modified, with their declared attributes."""
        columns = decoded.columns
        if parsed is None:
            return to_rows(columns)
        members = cast("list[dict[str, Value]]", parsed)
        empty_rows = [] if all(members) else [row for row, one in enumerate(members) if not one]
        verbatim = () if binary_rows or empty_rows else self._verbatim_names - decoded.changed_names
        values = {
            name: _to_values(column)
            for name, column in columns.items()
            if name not in verbatim or column.is_null is not None
        }
        if self.is_strict:
            _set_members(members, values)
            for row in empty_rows:
                members[row] = with_fills({}, members[row])
            return parsed
        for row in binary_rows:
            members[row].update({name: values[name][row] for name in members[row].keys() & values.keys()})
        # A JSON record must get the same fills whether or not its batch also has binary records.
        fills = {name: values[name] for name in self._fillable_names}
        if fills and self._is_whole:
            filled = list(map(FilledAttributes, members))
            deque(map(setattr, filled, repeat("fills"), _make_rows(fills)), 0)
            return cast("list[Attributes]", filled)
        # No row or function sees these events whole, so the fills can be members, which are faster to read.
        for name, column in fills.items():
            for one, value in zip(members, column, strict=True):
                if value is not None and one.get(name) is None:
                    one[name] = value
        return parsed


def _find_verbatim(schema: Schema) -> set[str]:
    """Return the columns whose values, unless null or converted, are exactly the members of a JSON record."""
    kinds = AttributeType.STRING, AttributeType.BOOLEAN
    return {
        one for one in schema.attributes if any(schema.field(one) == Field(kind, FieldPath((one,))) for kind in kinds)
    }


def to_rows(columns: Mapping[str, Column]) -> list[Attributes]:
    """Convert decoded columns to one mapping of Python values per record."""
    return cast("list[Attributes]", _make_rows({name: _to_values(column) for name, column in columns.items()}))


def _make_rows(values: Mapping[str, Sequence[Value]]) -> list[dict[str, Value]]:
    empty: dict[str, Value] = dict.fromkeys(values)
    rows = [empty.copy() for _ in next(iter(values.values()))]
    _set_members(rows, values)
    return rows


def _set_members(rows: Sequence[dict[str, Value]], values: Mapping[str, Sequence[Value]]) -> None:
    """Set members column by column, without a Python loop over the rows, which would take twice as long."""
    for name, column in values.items():
        deque(map(setitem, rows, repeat(name), column), 0)


def _to_values(column: Column) -> list[Value]:
    if column.is_null is not None and column.is_null.all():
        return [None] * len(column)
    values: list[Value] = column.values.tolist()
    if column.dictionary is not None:
        values = list(map(column.dictionary.__getitem__, cast("list[int]", values)))
    for row in () if column.is_null is None else np.flatnonzero(column.is_null).tolist():
        values[row] = None
    return values
