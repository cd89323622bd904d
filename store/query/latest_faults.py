"""Counts the faults (`store.decoding.faults`) in the rows of `__latest`, without those of replaced records.

Each row is decoded once, and the result is cached by record as one byte for each column. The count therefore costs
about as much as reading these columns once more.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

from collections.abc import Collection, Hashable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..decoding.attributes import AttributeDecoder
from ..decoding.faults import VALUE_FAULTS, Fault, split_key
from ..decoding.schema_cache import SchemaCache
from ..encoding.arrow_buffers import from_numpy, to_numpy
from ..inspection.range_findings import MistypedValues, RangeFindings, SampledFault
from ..inspection.range_warnings import explain_examples
from ..inspection.samples import Sample, SampledRecord
from ..inspection.spellings import find_spellings
from ..model.block_merge import slice_block, take_rows
from ..model.blocks import Block
from ..model.events import TimeRange
from ..model.schema import Schema
from ..runs.format import RECORD_COLUMNS, ROW_GROUP_EVENTS
from ..runs.run_records import RunRecords
from .latest_source import LatestSource
from .mistyped_counter import EXAMPLES_MAX
from .payloads import fetch_pieces
from .range_samples import spread

SAMPLED_NULLS_MAX: Final = 512

_FAULT_BITS: Final = {fault: 1 << number for number, fault in enumerate(Fault)}
_NULL_BIT: Final = 1 << len(Fault)

Marks = NDArray[np.uint8]


class RowFaults(NamedTuple):
    """The faults that `row_count` rows have."""

    found: RangeFindings
    row_count: int


class _MarksEntry(NamedTuple):
    """The name of a column's marks in the cache. `settings` has everything else that they depend on."""

    column: str
    settings: Hashable


class _UndecodedError(Exception):
    """This node lacks the writer schema of a row."""


class LatestFaultCounter:
    """Examines the rows of one time range. Its methods block."""

    def __init__(self, source: LatestSource, span: TimeRange, schema: Schema, registered: SchemaCache) -> None:
        self._source = source
        self._events = source.list_events(span)
        self._schema = schema
        self._registered = registered

    def count(self, topic: str, keys: Mapping[str, str], nullable: Collection[str]) -> RowFaults | None:
        """Count the faults of `map_fault_keys` and the other spellings of some columns. None means that it failed."""
        if not len(self._events):
            return RowFaults(RangeFindings(), 0)
        columns = sorted({*keys.values(), *nullable})
        read = partial(self._read_marks, columns)
        try:
            pieces = [*fetch_pieces(len(self._events), read, ROW_GROUP_EVENTS)]
            marks = {column: np.concatenate([piece[column] for piece in pieces]) for column in columns}
            found: list[MistypedValues] = []
            for key, column in keys.items():
                rows = np.flatnonzero(marks[column] & _FAULT_BITS[split_key(key)[0]])
                if len(rows):
                    example = explain_examples(topic, self._schema, key, self._read_sample(rows[-EXAMPLES_MAX:]))
                    found.append(MistypedValues(key, len(rows), is_complete=True, example=example))
            spellings: list[SampledFault] = []
            for column in nullable:
                rows = np.flatnonzero(marks[column] & _NULL_BIT)
                spellings += self._find_spellings(topic, column, rows)
        except _UndecodedError, OverflowError:
            return None
        return RowFaults(RangeFindings(found, spellings), len(self._events))

    def _find_spellings(self, topic: str, column: str, null_rows: NDArray[np.intp]) -> list[SampledFault]:
        if not len(null_rows):
            return []
        sample = self._read_sample(null_rows[spread(len(null_rows), SAMPLED_NULLS_MAX)])
        weight = len(null_rows) / len(sample)
        is_lacking = len(null_rows) == len(self._events)
        faults = find_spellings(topic, self._schema, column, sample, is_lacking=is_lacking)
        return [fault._replace(estimated_count=round(fault.found_count * weight)) for fault in faults]

    def _read_marks(self, columns: Sequence[str], at: slice) -> dict[str, Marks]:
        schema = self._schema
        settings = schema.reads_header_ids, schema.reads_lines, len(self._registered.kinds)
        entries = [_MarksEntry(column, (schema.field(column), settings)) for column in columns]
        arrays = self._source.read_columns(slice_block(self._events, at.start, at.stop), entries, self._decode_marks)
        return {column: to_numpy(array).view(np.uint8) for column, array in zip(columns, arrays, strict=True)}

    def _decode_marks(self, events: Block, entries: Sequence[_MarksEntry]) -> list[Any]:
        import pyarrow as pa

        records = pa.table(self._source.fetch_uncached(events, RECORD_COLUMNS), names=[*RECORD_COLUMNS])
        schema = self._schema.only({entry.column for entry in entries}) or self._schema
        decoder = AttributeDecoder(schema, self._registered, checks_units=True)
        decoded = decoder.decode_parts(RunRecords(len(events), records.column))
        if decoder.missing_schemas:
            raise _UndecodedError
        arrays: list[Any] = []
        for column, _ in entries:
            masks = {_NULL_BIT: decoded.columns[column].is_null}
            for fault, bit in _FAULT_BITS.items():
                masks[bit] = decoded.faults.get(fault.value if fault in VALUE_FAULTS else fault + column)
            marks = np.zeros(len(events), np.uint8)
            for bit, mask in masks.items():
                if mask is not None:
                    marks[mask] |= bit
            arrays.append(from_numpy(marks))
        return arrays

    def _read_sample(self, rows: NDArray[np.intp]) -> Sample:
        events = take_rows(self._events, rows)
        records = self._source.records(events.partitions, events.offsets)
        sampled = [*map(SampledRecord, events.partitions.tolist(), records)]
        return Sample(sampled, self._registered, reads_lines=self._schema.reads_lines)
