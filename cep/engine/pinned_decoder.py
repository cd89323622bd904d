"""Decodes the declared attributes of an app's input, with the rules of the release that first started the app.

| value | with `Pin.converts_values` | without |
|---|---|---|
| `"12.5"` in a `double`, or `17` in a `string` | converted | null, unless the pin says `lenient` |
| `2.5` in a `long` | `2.5`, which SQL reads once the attribute has widened | null |

An app cannot change its types, but its values are Python's, so a fraction needs no wider type. A record's values do not
depend on the other records of its batch, so that a restart reproduces them.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np

from store.decoding.attributes import AttributeDecoder, DecodedAttributes
from store.decoding.faults import Fault
from store.decoding.schema_cache import SchemaCache, SchemaId
from store.model.blocks import BoolArray, Column
from store.model.fields import AttributeType
from store.model.schema import Schema

from .columns import Columns
from .pins import Pin

_EXACT_DOUBLE_END: Final = 2.0**53


class PinnedColumns(NamedTuple):
    """The attributes of some records.

    `is_dropped` marks the values that are null because of their type, and `changed_names` has the columns in which a
    value differs from the one that was written. `missing_schemas` has the ids of unknown writer schemas.
    """

    columns: Mapping[str, Column]
    is_dropped: Mapping[str, BoolArray]
    changed_names: frozenset[str]
    missing_schemas: set[SchemaId]


class PinnedDecoder:
    """Decodes the columns of `schema`, which is that of the pin or a part of it."""

    def __init__(self, pin: Pin, schema: Schema, registered: SchemaCache) -> None:
        self._schema = schema
        self._registered = registered
        self._converts_values = pin.converts_values
        # Formulas are evaluated here, because they must see the same values of their operands as the app.
        self._stored = stored = schema.read()
        self._columns_by_key = {stored.key_of(column): column for column in stored.attributes}
        self._decoder = AttributeDecoder(stored, registered)
        whole = pin.schema
        assert whole is not None, "A pin without a schema has no attributes."
        lenient_keys = {whole.key_of(column) for column in whole.with_lenient_word}
        self._lenient_columns = {column for key, column in self._columns_by_key.items() if key in lenient_keys}
        self._double_decoders: dict[str, AttributeDecoder] = {}

    def decode(self, records: Columns) -> PinnedColumns:
        self._decoder.missing_schemas.clear()
        decoded = _decode(self._decoder, records)
        columns = dict(decoded.columns)
        is_dropped = dict(decoded.is_mistyped)
        if self._converts_values:
            self._restore_fractions(records, decoded, columns, is_dropped)
        else:
            self._undo_conversions(decoded, columns, is_dropped)

        for name, computed in self._schema.computed.items():
            columns[name] = computed.evaluate({key: columns[self._columns_by_key[key]] for key in computed.parts})
        names = self._schema.attributes
        return PinnedColumns(
            {name: columns[name] for name in names},
            {name: mask for name, mask in is_dropped.items() if name in names},
            frozenset(decoded.is_converted),
            self._decoder.missing_schemas,
        )

    def _undo_conversions(
        self, decoded: DecodedAttributes, columns: dict[str, Column], is_dropped: dict[str, BoolArray]
    ) -> None:
        for name, is_converted in decoded.is_converted.items():
            if name in self._lenient_columns:
                continue
            column = columns[name]
            is_null = is_converted if column.is_null is None else column.is_null | is_converted
            columns[name] = Column(column.values, is_null, column.dictionary)
            is_dropped[name] = is_dropped[name] | is_converted if name in is_dropped else is_converted

    def _restore_fractions(
        self, records: Columns, decoded: DecodedAttributes, columns: dict[str, Column], is_dropped: dict[str, BoolArray]
    ) -> None:
        for name in decoded.is_mistyped:
            is_narrow = decoded.faults.get(Fault.NARROW + name)
            if is_narrow is None or self._stored.attributes[name] is not AttributeType.LONG:
                continue
            doubles = _decode(self._get_double_decoder(name), records).columns[name].values.astype(np.float64)
            # A larger number may be an id, which a double would round.
            is_fraction = is_narrow & (np.abs(doubles) < _EXACT_DOUBLE_END)
            column = columns[name]
            assert column.is_null is not None, "A narrow number is null."
            values = np.where(is_fraction, doubles.astype(object), column.values.astype(object))
            columns[name] = Column(values, column.is_null & ~is_fraction)
            is_dropped[name] = is_dropped[name] & ~is_fraction

    def _get_double_decoder(self, name: str) -> AttributeDecoder:
        if name not in self._double_decoders:
            double = replace(self._stored.field(name), kind=AttributeType.DOUBLE)
            schema = self._stored.share_settings(Schema({name: AttributeType.DOUBLE}, (), fields={name: double}))
            self._double_decoders[name] = AttributeDecoder(schema, self._registered)
        return self._double_decoders[name]


def _decode(decoder: AttributeDecoder, records: Columns) -> DecodedAttributes:
    decoded = decoder.decode_records(records.value_spans, records.key_spans, records.header_spans)
    decoder.release_dictionaries()
    return decoded
