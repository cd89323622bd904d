"""Decodes the attributes that a schema declares from records, for live indexes, runs, queries and `cep` alike.

`store.decoding.json_fields` states the rules. Avro and Protobuf fields, keys and headers are read as if they were JSON
(`store.decoding.part_readers`), and so is line protocol (`store.decoding.line_protocol`). A part of the records that no
attribute uses is not read.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..encoding.python_line_protocol import ValueStatus
from ..model.blocks import BoolArray, Column
from ..model.byte_spans import Spans
from ..model.field_paths import RecordPart
from ..model.fields import TIMESTAMPS, Field, TimeUnit
from ..model.schema import Schema
from .faults import DROP_CODES, VALUE_FAULTS, Fault, Reading, find_other_units
from .json_fields import FieldColumns
from .line_protocol import convert_points
from .logical_reader import LogicalReader
from .outlines import Writer
from .part_readers import DocumentReader, HeaderReader, PartReader, WholeKeyReader
from .record_parts import ConvertedRecords, EncodedRecords, HeaderlessRecords, RecordParts
from .registry_framing import MISSING_SCHEMAS_MAX
from .schema_cache import NO_SCHEMAS, MissingCheck, SchemaCache, SchemaId

# Incremented when decoding changes. Values that an older decoder left null in runs are then decoded again.
DECODER_VERSION: Final = 3


class DecodedAttributes(NamedTuple):
    """A column per attribute, and masks for the columns that have mistyped cells.

    `not_json_count` is the number of values that are not JSON objects, Avro records, Protobuf messages or points. It is
    0 if no attribute reads the value. `faults` has the masks of all faults by their keys (`store.decoding.faults`).

    `is_mistyped` covers the faults `MISTYPED` and `NARROW`. `is_converted` marks the cells whose values had another
    type, and `is_marker` the nulls that were markers (`store.decoding.json_fields`).
    """

    columns: dict[str, Column]
    is_mistyped: dict[str, BoolArray]
    not_json_count: int
    faults: dict[str, BoolArray]
    is_converted: Mapping[str, BoolArray] = {}
    is_marker: Mapping[str, BoolArray] = {}


class AttributeDecoder:
    """Decodes records into columns of the declared attributes.

    The columns of all calls share their string dictionaries (see `JsonFieldReader`). Only one thread may decode at a
    time, but any thread may read the returned columns.

    `missing_schemas` collects the ids of registry schemas that values or keys needed but that were unavailable, and
    `writers` the schemas with which they were decoded, in the order in which they appeared. `check_missing` gets the
    missing ids of each call, and may raise an error instead of accepting their nulls. Timestamps in a wrong unit are
    among the faults only with `checks_units`.
    """

    __slots__ = (
        "_check_missing",
        "_columns",
        "_is_in_order",
        "_readers",
        "_reads_lines",
        "_registered",
        "_schema",
        "_times",
        "missing_schemas",
        "writers",
    )

    def __init__(
        self,
        schema: Schema,
        registered: SchemaCache = NO_SCHEMAS,
        check_missing: MissingCheck | None = None,
        *,
        checks_units: bool = False,
    ) -> None:
        self._check_missing = check_missing
        self._schema = schema
        self._registered = registered
        self.missing_schemas: set[SchemaId] = set()
        self.writers: Final = dict[Writer, None]()
        stored = schema.read()
        self._columns = {stored.key_of(column): column for column in stored.attributes}
        groups: dict[tuple[RecordPart, bool], dict[str, Field]] = {}
        for column in stored.attributes:
            field = stored.field(column)
            groups.setdefault((field.path.part, bool(field.path.steps)), {})[column] = field
        self._readers = [
            (part, tuple(fields), _make_reader([*fields.values()], registered, self.writers))
            for (part, _), fields in groups.items()
        ]
        times = (name for name, kind in stored.attributes.items() if kind in TIMESTAMPS and name in schema.attributes)
        self._times = {name: stored.field(name) for name in times} if checks_units else {}
        self._is_in_order = len(groups) == 1 and not schema.computed
        self._reads_lines = schema.reads_lines and any(part is RecordPart.VALUE for part, _ in groups)

    @property
    def schema(self) -> Schema:
        return self._schema

    @property
    def value_columns(self) -> list[str]:
        """The declared columns that are decoded from the value, rather than from the key, a header or a formula."""
        names = (name for part, names, _ in self._readers if part is RecordPart.VALUE for name in names)
        return [name for name in names if name in self._schema.attributes]

    def decode_records(
        self,
        values: Sequence[Spans],
        keys: Sequence[Spans] | None,
        headers: Sequence[Spans] | None,
        *,
        is_brief: bool = False,
    ) -> DecodedAttributes:
        """Decode records in Kafka's format, in pieces. `headers` are their header sections, which may hold schema ids.

        Raises LongCheckError, as `decode_parts` does.
        """
        return self.decode_parts(EncodedRecords(values, keys, headers), is_brief=is_brief)

    def decode_parts(self, records: RecordParts, *, is_brief: bool = False) -> DecodedAttributes:
        """Decode records. Raises LongCheckError if `is_brief` is set and Avro or Protobuf needs slow work."""
        columns: dict[str, Column] = {}
        is_mistyped: dict[str, BoolArray] = {}
        missing: set[SchemaId] = set()
        not_json_count = 0
        faults: dict[str, BoolArray] = {}
        readings: dict[str, NDArray[np.uint8]] = {}
        statuses = None
        if self._reads_lines:
            values, statuses, _ = convert_points(records.read_values())
            records = ConvertedRecords(records, values)
            if (mask := statuses == ValueStatus.FURTHER_LINES).any():
                faults[Fault.MULTILINE.value] = mask
        for part, names, reader in self._readers:
            needs_headers = self._schema.reads_header_ids or part is RecordPart.HEADERS
            found = self._read(
                reader, records if needs_headers else HeaderlessRecords(records), missing, is_brief=is_brief
            )
            for name, column, mask in zip(names, found.columns, found.is_mistyped, strict=True):
                columns[name] = column
                if mask is not None and name in self._schema.attributes:
                    is_mistyped[name] = faults[name] = mask
            for number, name in enumerate(names) if found.drops else ():
                if (codes := found.drops.get(number)) is not None and name in self._schema.attributes:
                    faults.update(_iter_drops(name, part, codes, statuses))
            if found.readings:
                readings |= {names[number]: codes for number, codes in found.readings.items()}
            if part is RecordPart.VALUE:
                not_json_count = found.not_json_count
        if missing:
            self._report_missing(set(islice(missing, MISSING_SCHEMAS_MAX)))
        if self._times:
            faults.update(self._iter_wrong_units(columns, records, is_brief=is_brief))
        columns = columns if self._is_in_order else self._complete(columns)
        decoded = DecodedAttributes(columns, is_mistyped, not_json_count, faults)
        return _add_readings(decoded, readings) if readings else decoded

    def release_dictionaries(self) -> None:
        """Replace large string dictionaries, so that each is freed with the last column that uses it."""
        for _, _, reader in self._readers:
            reader.release_dictionaries()

    def _read(
        self, reader: PartReader, records: RecordParts, missing: set[SchemaId], *, is_brief: bool
    ) -> FieldColumns:
        """Read one part of the records, and again if a schema that it lacked arrives."""
        lacking = set[SchemaId]()
        found = reader.read(records, lacking, is_brief=is_brief)
        if lacking and not is_brief and any(wait(lacking) for wait in tuple(self._registered.waiters)):
            return reader.read(records, missing, is_brief=False)
        missing |= lacking
        return found

    def _iter_wrong_units(
        self, columns: Mapping[str, Column], records: RecordParts, *, is_brief: bool
    ) -> Iterator[tuple[str, BoolArray]]:
        for name, field in self._times.items():
            if (mask := find_other_units(field, columns[name])) is None:
                continue
            mask &= self._depends_on_unit(name, columns[name], records, is_brief=is_brief)
            if mask.any():
                yield Fault.WRONG_UNIT + name, mask

    def _depends_on_unit(self, name: str, column: Column, records: RecordParts, *, is_brief: bool) -> BoolArray:
        """Return a mask of the bare numbers. Text and logical types state their time, however unlikely it is."""
        field = self._times[name]
        other = replace(field, unit=TimeUnit.us if field.cell_unit is TimeUnit.ms else TimeUnit.ms)
        cells = _make_reader([other], self._registered, {}).read(records, set(), is_brief=is_brief).columns[0].values
        times_ms = column.values.view(np.int64) // field.column_type.cells_per_ms
        return cells.view(np.int64) // other.column_type.cells_per_ms != times_ms

    def _complete(self, columns: dict[str, Column]) -> dict[str, Column]:
        """Add the computed attributes, and return the declared columns in their order."""
        for name, one in self._schema.computed.items():
            columns[name] = one.evaluate({key: columns[self._columns[key]] for key in one.parts})
        return {name: columns[name] for name in self._schema.attributes}

    def _report_missing(self, missing: set[SchemaId]) -> None:
        for observer in tuple(self._registered.missing_observers):
            observer(missing)
        if len(self.missing_schemas) < MISSING_SCHEMAS_MAX:
            self.missing_schemas |= missing
        if self._check_missing is not None:
            self._check_missing(missing)


def _add_readings(decoded: DecodedAttributes, readings: Mapping[str, NDArray[np.uint8]]) -> DecodedAttributes:
    """Add the masks of converted values and markers, and count narrow numbers apart from other mistyped values."""
    # The operands of a computed attribute are read even if they are not among the columns.
    declared = [name for name in readings if name in decoded.columns]

    def select(reading: Reading) -> dict[str, BoolArray]:
        masks: dict[str, BoolArray] = {name: readings[name] == reading for name in declared}
        return {name: mask for name, mask in masks.items() if mask.any()}

    for name, is_narrow in select(Reading.NARROW).items():
        decoded.faults[Fault.NARROW + name] = is_narrow
        has_no_reading = decoded.faults.pop(name) & ~is_narrow
        if has_no_reading.any():
            decoded.faults[name] = has_no_reading
    return decoded._replace(is_converted=select(Reading.CONVERTED), is_marker=select(Reading.MARKER))


def _iter_drops(
    name: str, part: RecordPart, codes: NDArray[np.uint8], statuses: NDArray[np.uint8] | None
) -> Iterator[tuple[str, BoolArray]]:
    """Yield the faults of a column by their keys. An unreadable key is a parent of another type."""
    if part is RecordPart.KEY:
        codes[codes == DROP_CODES[Fault.UNREADABLE]] = DROP_CODES[Fault.PARENT]
    elif statuses is not None:
        codes[statuses != ValueStatus.NO_POINT] = 0  # In a point, `a` is not the parent of `a.b`.
    for fault, code in DROP_CODES.items():
        if (mask := codes == code).any():
            yield fault.value if fault in VALUE_FAULTS else fault + name, mask


def _make_reader(fields: Sequence[Field], registered: SchemaCache, writers: dict[Writer, None]) -> PartReader:
    path = fields[0].path
    if path.part is RecordPart.HEADERS:
        return HeaderReader(fields)
    if any(one.is_logical for one in fields):
        return LogicalReader(fields, registered, writers)
    return DocumentReader(fields, registered, writers) if path.steps else WholeKeyReader(fields, registered)
