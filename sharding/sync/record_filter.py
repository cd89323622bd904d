"""Applies a destination's filter to records, with the parser and the evaluator of queries.

A query treats a value that it cannot read as null, and can be repeated once the schema is corrected. A record that is
not sent may be lost for good. A comparison with an unreadable value therefore counts as true here, for a tombstone, a
value that is not a document, a mistyped attribute, and other text in a string that is compared as a number.
"""

from collections.abc import Collection, Container
from typing import NamedTuple

import numpy as np

from store.decoding.attributes import AttributeDecoder, DecodedAttributes
from store.decoding.schema_cache import NO_SCHEMAS, SchemaCache, SchemaId
from store.errors import InvalidQueryError
from store.model.blocks import Block, BoolArray, Column, Int64Array
from store.model.byte_spans import Spans
from store.model.dictionaries import encode_spans, make_table
from store.model.numeric_comparisons import NUMERIC_OPERATORS, try_parse_decimal
from store.model.queries import iter_conditions
from store.model.schema import Schema
from store.model.where_parser import parse_where
from store.runs.predicate_pushdown import KEY, LATE, TEXT, Conditions


class RecordColumns(NamedTuple):
    """Consecutive records. `headers` has their encoded header sections."""

    offsets: Int64Array
    timestamps: Int64Array
    keys: Spans
    values: Spans
    headers: Spans

    def take(self, rows: Int64Array | slice) -> "RecordColumns":
        keys, values, headers = (Spans(one.data, one.starts[rows], one.ends[rows]) for one in self[2:])
        return RecordColumns(self.offsets[rows], self.timestamps[rows], keys, values, headers)


class FilterResult(NamedTuple):
    """`is_selected` ends before the first record that needs one of `missing_schemas`."""

    is_selected: BoolArray
    missing_schemas: Collection[SchemaId] = ()


class RecordFilter:
    """A compiled filter, for one thread at a time."""

    def __init__(
        self, where: str, schema: Schema | None, registered: SchemaCache = NO_SCHEMAS, text_numbers: Container[str] = ()
    ) -> None:
        """`text_numbers` has the string attributes that hold numbers. Raises: InvalidQueryError."""
        filters = parse_where(where, text_numbers)
        self._conditions = conditions = Conditions(filters, schema)
        self._numeric = {part.attribute for part in iter_conditions(filters) if part.operator in NUMERIC_OPERATORS}
        if conditions.uses_lateness or conditions.search is not None:
            raise InvalidQueryError(f"The filter of a destination cannot use {LATE} or {TEXT}.")
        self._attributes = [name for name in conditions.names if name != KEY]
        self._decoder = AttributeDecoder(schema, registered) if schema is not None and self._attributes else None

    def select(self, records: RecordColumns, partition: int) -> FilterResult:
        columns: dict[str, Column] = {}
        is_unreadable = np.zeros((len(records.offsets), 0), np.bool_)
        if (decoder := self._decoder) is not None:
            decoded = _decode(decoder, records)
            if decoder.missing_schemas:
                return self._select_before_missing(decoder, records, partition)
            columns = {name: decoded.columns[name] for name in self._attributes}
            is_unreadable = self._find_unreadable(decoder, records, decoded)
            for name in self._numeric:
                columns[name], is_text = _replace_other_text(columns[name])
                is_unreadable[:, self._attributes.index(name)] |= is_text
        if KEY in self._conditions.names:
            columns[KEY] = encode_spans(make_table(), [records.keys])
        partitions = np.full(len(records.offsets), partition, np.int32)
        block = Block(records.timestamps, partitions, records.offsets, columns)
        is_selected = self._conditions.evaluate(block)
        for pattern in np.unique(is_unreadable[is_unreadable.any(axis=1)], axis=0) if is_unreadable.any() else ():
            weaker = self._conditions.without([self._attributes[at] for at in np.flatnonzero(pattern)])
            is_selected |= (is_unreadable == pattern).all(axis=1) & (weaker.evaluate(block) if weaker else True)
        return FilterResult(is_selected)

    def _select_before_missing(self, decoder: AttributeDecoder, records: RecordColumns, partition: int) -> FilterResult:
        """Search for the first record whose writer schema is missing, and filter the records before it."""
        missing = set(decoder.missing_schemas)
        good_count, bad_count = 0, len(records.offsets)
        while bad_count - good_count > 1:
            middle = (good_count + bad_count) // 2
            _decode(decoder, records.take(slice(good_count, middle)))
            if decoder.missing_schemas:
                bad_count, missing = middle, set(decoder.missing_schemas)
            else:
                good_count = middle
        if not good_count:
            return FilterResult(np.zeros(0, np.bool_), missing)
        return FilterResult(self.select(records.take(slice(good_count)), partition).is_selected, missing)

    def _find_unreadable(
        self, decoder: AttributeDecoder, records: RecordColumns, decoded: DecodedAttributes
    ) -> BoolArray:
        """Return a mask with a row for each record and a column for each attribute of the filter."""
        nothing = np.zeros(len(records.offsets), np.bool_)
        is_undecodable = records.values.starts < 0
        if decoded.not_json_count:
            is_empty = ~is_undecodable
            for name in decoder.value_columns:
                is_empty &= nothing if (is_null := decoded.columns[name].is_null) is None else is_null
            is_undecodable[_find_non_documents(decoder, records, np.flatnonzero(is_empty))] = True
        masks: list[BoolArray] = []
        for name in self._attributes:
            mask = decoded.is_mistyped.get(name, nothing)
            if name in decoder.value_columns:
                mask = mask | is_undecodable
            elif name in decoder.schema.computed and (is_null := decoded.columns[name].is_null) is not None:
                mask = is_null & np.logical_or.reduce([is_undecodable, *decoded.is_mistyped.values()])
            masks.append(mask)
        return np.column_stack(masks)


def _replace_other_text(column: Column) -> tuple[Column, BoolArray]:
    """Return a column of strings that are all numbers, and a mask of the rows that had another text."""
    strings = [*(column.dictionary or ())]
    other_codes = [code for code, text in enumerate(strings) if try_parse_decimal(text) is None]
    for code in other_codes:
        strings[code] = "0"
    is_text = np.isin(column.values, other_codes)
    if column.is_null is not None:
        is_text &= ~column.is_null
    return Column(column.values, column.is_null, strings), is_text


def _decode(decoder: AttributeDecoder, records: RecordColumns) -> DecodedAttributes:
    decoder.missing_schemas.clear()
    decoder.release_dictionaries()
    return decoder.decode_records([records.values], [records.keys], [records.headers])


def _find_non_documents(decoder: AttributeDecoder, records: RecordColumns, rows: Int64Array) -> Int64Array:
    """Return those of `rows` whose values are not documents. The decoder only counts them, so this bisects."""
    count = _decode(decoder, records.take(rows)).not_json_count if len(rows) else 0
    if count in {0, len(rows)}:
        return rows[:count]
    return np.concatenate([_find_non_documents(decoder, records, half) for half in np.array_split(rows, 2)])
