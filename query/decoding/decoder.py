"""Decodes undeclared fields from batches of records, and finds wider types for values that do not fit. It blocks.

A value that a wider type of the same sort holds, such as 2.5 among longs, is a `Misfit`, and changes the type.
Any other value without a reading is null and is counted, unless the statement needs it as text (docs/decisions/0183).
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownLambdaType=false

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import numpy as np

from sharding.api.streams import WriterSchemas
from sharding.api.topics import Topic
from sharding.errors import SchemaUnavailableError
from sharding.topics.configs import reads_header_ids, reads_lines, skipped_schemas
from store.decoding.attributes import AttributeDecoder, DecodedAttributes
from store.decoding.connect_types import ENVELOPE_PAYLOAD, ENVELOPE_SCHEMA
from store.decoding.faults import VALUE_FAULTS, Fault
from store.decoding.lenient_json import try_parse_object
from store.decoding.outlines import Outline, Writer
from store.decoding.schema_cache import SchemaId
from store.encoding.arrow_buffers import from_numpy
from store.errors import RegistryAwayError
from store.inspection.field_binder import load_roots
from store.inspection.field_inference import FoundField, find_fields
from store.inspection.located_records import SampledRecord
from store.inspection.samples import Sample
from store.limits.nonblocking import before_long_work
from store.model.blocks import BoolArray, Column
from store.model.dictionaries import measure_strings
from store.model.events import Record
from store.model.field_paths import FieldPath, Step
from store.model.fields import AttributeType, Field, TimeUnit
from store.model.schema import Schema
from store.query.column_arrays import to_arrow_array
from store.query.remote_source import read_event_keys
from store.runs.format import column_to_spans, extract_headers
from store.runs.run_records import RunRecords

from .fidelity import CUT, DIFFERENT, Fidelity, Loss, to_text

if TYPE_CHECKING:
    import pyarrow as pa

PAYLOAD: Final = ("_value", "_headers")
"""The columns that a batch needs besides the event key."""
DENIED_SCHEMAS_MAX: Final = 100
"""Binary values can seem to name any number of schemas. After this many denials, no further one is requested."""
DICTIONARY_BYTES_MAX: Final = 2 << 20
"""The columns that a statement decodes share a dictionary for each field, until one has this size."""
WRITERS_MAX: Final = 200
_ITEM_BYTES: Final = 512
_NUMBERS: Final = (AttributeType.LONG, AttributeType.DOUBLE)


@dataclass(slots=True)
class FaultCount:
    """How many of the `total` records of a scan have a fault, and an example."""

    count: int = 0
    total: int = 0
    partition: int = -1
    offset: int = -1
    cause: str = ""
    record: SampledRecord | None = None


FaultCounts = dict[str, FaultCount]
"""Counts by the keys of `store.decoding.faults`."""


class Misfit(NamedTuple):
    """A record whose `value` does not fit a field. `wider` reads it and all that the field reads, if anything does."""

    name: str
    record: SampledRecord
    value: object
    wider: Field | None
    cause: str = DIFFERENT


SchemaUses = dict[Writer | SchemaId, tuple[int, int] | None]
"""The last use of each writer in some records, and None for the id of each schema that they lacked."""


class Tally(NamedTuple):
    """How many cells of a field are set, and how many of those had another type in their records."""

    value_count: int = 0
    converted_count: int = 0

    def add(self, other: Tally) -> Tally:
        return Tally(self.value_count + other.value_count, self.converted_count + other.converted_count)


class Verdict(NamedTuple):
    """What a field's decoding showed besides values. `faults` has a count and an example for each key."""

    record_count: int
    record_bytes: int
    faults: Mapping[str, tuple[int, SampledRecord]]
    is_enveloped: Mapping[str, bool]
    schemas: SchemaUses
    tallies: Mapping[str, Tally]

    @property
    def held_bytes(self) -> int:
        return _ITEM_BYTES * len(self.schemas) + sum(_ITEM_BYTES + one.size_bytes for _, one in self.faults.values())


class RecordDecoder:
    """Decodes the records of one topic for one statement. `faults` has the highest counts of any scan.

    It waits for writer schemas, and reads line protocol as soon as it meets a point, even without `value.format=line`.
    Create it on the event loop.
    """

    def __init__(self, topic: Topic, schemas: WriterSchemas) -> None:
        self.topic: Final = topic
        self.reads_lines = reads_lines(topic.configs)
        self.faults: Final[FaultCounts] = {}
        self.uncounted_faults: Final[FaultCounts] = {}
        """The first sighting of each fault in scans that are counted only after their end."""
        self.fidelities: Final = defaultdict[FieldPath, Fidelity](Fidelity)
        self.is_enveloped: Final[dict[str, bool]] = {}
        """Whether the first record that gave a field a value has Connect's envelope."""
        self._reads_header_ids = reads_header_ids(topic.configs, default=topic.reads_header_ids)
        self._schemas = schemas
        self._loop = asyncio.get_running_loop()
        self._requested = set[SchemaId]()
        self._denied_count = 0
        self._described: tuple[object, list[Hashable]] = None, []
        self._idle: dict[Hashable, AttributeDecoder] = {}
        self._last_uses: dict[Writer, tuple[int, int]] = {}

    @property
    def writers(self) -> Collection[Writer]:
        return self._last_uses

    @property
    def writer_count(self) -> int:
        return len(self._last_uses)

    def load_roots(self) -> dict[Writer, Outline]:
        """Return the Avro and Protobuf types of the records so far. The one that was used last counts as the newest."""
        return load_roots(sorted(self._last_uses, key=self._last_uses.__getitem__), self._schemas.registered)

    def describe_states(self, fields: Mapping[str, Field]) -> list[Hashable]:
        """Return all that `read` depends on besides the records, for each field, or None if it cannot be repeated."""
        settings = self.reads_lines, self._reads_header_ids
        if self._last_uses or self._requested:  # Whether a damaged binary value is noticed depends on all fields.
            settings = self.describe_settings(), hash(frozenset(fields.values()))
        states = [(name, self.fidelities[one.path].describe_state(one), settings) for name, one in fields.items()]
        if (known := self._described)[0] != states:  # Text is much faster as a key than nested objects.
            known = self._described = states, [one[1] and repr(one) for one in states]
        return known[1]

    def describe_settings(self) -> Hashable:
        return self.reads_lines, self._reads_header_ids, hash((*self._schemas.registered.kinds,))

    def try_repeat(self, uses: SchemaUses) -> bool:
        """Note the writers of some records, or return False if a schema that they lacked has arrived."""
        if self._load_schemas({cast("SchemaId", one) for one in uses if uses[one] is None} - self._requested):
            return False
        for writer, use in cast("dict[Writer, tuple[int, int] | None]", uses).items():
            if use and (writer in self._last_uses or self.writer_count < WRITERS_MAX):
                self._last_uses[writer] = max(use, self._last_uses.get(writer, use))
        return True

    def decode(
        self, batch: pa.RecordBatch, fields: Mapping[str, Field], uses: SchemaUses | None = None
    ) -> DecodedAttributes:
        """Raises: SchemaUnavailableError."""
        before_long_work()
        decoded = self._decode(batch, fields, uses, reads_lines=self.reads_lines)
        if not self.reads_lines and decoded.not_json_count > batch["_value"].null_count:
            as_lines = self._decode(batch, fields, uses, reads_lines=True)
            if as_lines.not_json_count < decoded.not_json_count:
                self.reads_lines, decoded = True, as_lines
        return decoded

    def decode_attributes(self, batch: pa.RecordBatch, schema: Schema) -> dict[str, Column]:
        """Decode declared attributes as the store does. Raises: SchemaUnavailableError."""
        import pyarrow as pa

        schema = replace(schema, reads_header_ids=self._reads_header_ids, reads_lines=self.reads_lines)
        decoder = AttributeDecoder(schema, self._schemas.registered)
        while True:
            decoder.missing_schemas.clear()
            decoded = decoder.decode_parts(RunRecords(len(batch), lambda name: pa.chunked_array([batch[name]])))
            if not self._load_schemas(decoder.missing_schemas - self._requested):
                return decoded.columns

    def read(
        self, batch: pa.RecordBatch, fields: Mapping[str, Field]
    ) -> tuple[dict[str, Column], list[Verdict], list[Misfit]]:
        """Decode fields without changing a value, and return an example for each one that needs another type.

        The numbers of line protocol are counters, and may be rounded. Raises: SchemaUnavailableError.
        """
        probes = {
            name: {f"\0{at} {name}": probe for at, probe in enumerate(self.fidelities[one.path].list_probes(one))}
            for name, one in fields.items()
            if not (self.reads_lines and one.kind in _NUMBERS)
        }
        uses: SchemaUses = {}
        probed = {key: one for own in probes.values() for key, one in own.items()}
        decoded = self.decode(batch, {**fields, **probed}, uses)
        if self._note_quoted(fields, decoded):
            return self.read(batch, fields)  # The probes have changed, which happens once for a field.
        masks, misfits = {name: one for name, one in decoded.is_mistyped.items() if name in fields}, list[Misfit]()
        for name, keys in probes.items():
            field, columns = fields[name], [*map(decoded.columns.pop, keys)]
            is_quoted = decoded.is_converted.get(name)
            found = self.fidelities[field.path].restore(field, decoded.columns[name], columns, is_quoted)
            if isinstance(found, Loss):
                text = to_arrow_array(columns[0])[found.row].as_py()
                misfits.append(
                    Misfit(name, next(self.iter_records(batch, [found.row])), text, found.wider, found.cause)
                )
                continue
            decoded.columns[name] = found
            if name in masks:
                masks[name] = masks[name] & (False if found.is_null is None else found.is_null)
        decoded = decoded._replace(is_mistyped=masks)
        unfit = {one.name: one for one in (*misfits, *self._iter_misfits(batch, fields, decoded))}
        verdicts, size_bytes = list[Verdict](), sum(batch[one].nbytes for one in PAYLOAD)
        for name, field in fields.items():
            own = {key: decoded.faults.get(key) for key in (*VALUE_FAULTS, Fault.PARENT + name, Fault.ENVELOPE + name)}
            faults = {
                key: (int(mask.sum()), next(self.iter_records(batch, [int(mask.argmax())])))
                for key, mask in (own if name in unfit else own | {name: masks.get(name)}).items()
                if mask is not None and mask.any()
            }
            is_enveloped, is_null = dict[str, bool](), decoded.columns[name].is_null
            if field.path.steps[0] == ENVELOPE_PAYLOAD and (is_null is None or not is_null.all()):
                value = batch["_value"][0 if is_null is None else int(is_null.argmin())].as_py()
                is_enveloped[name] = (try_parse_object(value or b"") or {}).keys() >= {
                    ENVELOPE_SCHEMA,
                    ENVELOPE_PAYLOAD,
                }
            tally = Tally(len(batch) - _count(is_null), _count(decoded.is_converted.get(name)))
            verdicts.append(Verdict(len(batch), size_bytes, faults, is_enveloped, uses, {name: tally}))
        return decoded.columns, verdicts, [*unfit.values()]

    def _note_quoted(self, fields: Mapping[str, Field], decoded: DecodedAttributes) -> bool:
        """Return whether a field of numbers has had its first one in quotes."""
        is_first = False
        for name in decoded.is_converted.keys() & fields.keys():
            field, fidelity = fields[name], self.fidelities[fields[name].path]
            if field.kind in _NUMBERS and not field.is_logical and not fidelity.has_quoted:
                fidelity.has_quoted = is_first = True
        return is_first

    def read_value(self, record: SampledRecord, field: Field) -> object:
        """Return a field's value as a record has it."""
        return field.path.find(self.make_sample([record]).read(0))

    def make_sample(self, records: Sequence[SampledRecord]) -> Sample:
        """Return a sample of records that `decode` has seen, so that their format and their schemas are known."""
        return Sample(records, self._schemas.registered, self._schemas.explain_missing, reads_lines=self.reads_lines)

    def find_fields(self, sample: Sample, is_wanted: Callable[[Step], bool] | None = None) -> list[FoundField]:
        """Infer the fields of a sample, after loading its JSON Schemas, which `decode` does not need.

        Raises: SchemaUnavailableError.
        """
        found = find_fields(sample, None, is_wanted)
        has_arrived = self._load_schemas(sample.missing_schemas - self._requested)
        return find_fields(sample, None, is_wanted) if has_arrived else found

    def iter_records(self, batch: pa.RecordBatch, rows: Iterable[int]) -> Iterator[SampledRecord]:
        batch = batch if rows == range(len(batch)) else batch.take(from_numpy(np.fromiter(rows, np.int64)))
        values = column_to_spans(batch["_value"]).to_list()
        headers = extract_headers(batch["_headers"]) if self._reads_header_ids else [()] * len(batch)
        keys = (one.tolist() for one in read_event_keys(batch))
        for time_ms, partition, offset, value, own in zip(*keys, values, headers, strict=True):
            yield SampledRecord(partition, Record(offset, time_ms, None, value, own))

    def _iter_misfits(
        self, batch: pa.RecordBatch, fields: Mapping[str, Field], decoded: DecodedAttributes
    ) -> Iterator[Misfit]:
        """Yield an example for each field that needs another type."""
        for name, field in fields.items():
            for is_candidate, wider, cause in self._iter_wider(name, field, decoded):
                rows = np.flatnonzero(is_candidate)
                if wider is not None and len(rows):
                    rows = rows[self._find_readable(batch.filter(from_numpy(is_candidate)), wider)]
                if len(rows):
                    record = next(self.iter_records(batch, [rows.item(0)]))
                    # A time that only a coarser unit can express leaves no unit for all values.
                    chosen = to_text(field) if cause == CUT else wider
                    yield Misfit(name, record, self.read_value(record, field), chosen, cause)
                    break

    def _iter_wider(
        self, name: str, field: Field, decoded: DecodedAttributes
    ) -> Iterator[tuple[BoolArray, Field | None, str]]:
        """Yield the fields to try, narrowest first, each with the rows that would make it necessary and the cause."""
        is_mistyped = decoded.is_mistyped.get(name)
        if is_mistyped is not None:
            if field.kind is AttributeType.JSON:
                yield is_mistyped, None, DIFFERENT
            elif field.kind is AttributeType.LONG:
                yield is_mistyped, replace(field, kind=AttributeType.DOUBLE), DIFFERENT
            elif field.kind is AttributeType.TIMESTAMP and field.unit is None:
                yield is_mistyped, replace(field, unit=field.cell_unit), DIFFERENT
            elif field.unit is TimeUnit.ns:
                yield is_mistyped, replace(field, unit=TimeUnit.us), CUT

        # In line protocol, text among numbers belongs to another measurement.
        is_counter = self.reads_lines and field.kind in _NUMBERS
        if is_counter or field.kind is AttributeType.JSON or self.fidelities[field.path].keeps_type(field):
            return
        if field.kind is not AttributeType.STRING:
            is_quoted = decoded.is_converted.get(name) if field.kind in _NUMBERS and not field.is_logical else None
            for mask in (is_mistyped, decoded.is_marker.get(name), is_quoted):
                if mask is not None:
                    yield mask, to_text(field), DIFFERENT
        if is_mistyped is not None:
            yield is_mistyped, _to_json(field), DIFFERENT

    def _find_readable(self, batch: pa.RecordBatch, field: Field) -> BoolArray:
        is_null = self.decode(batch, {"field": field}).columns["field"].is_null
        return np.ones(len(batch), np.bool_) if is_null is None else ~is_null

    def count_faults(self, verdicts: Sequence[Verdict], counts: FaultCounts) -> None:
        """Add the values of some records that were not read, or only in part, to the `counts` of their scan."""
        total = counts.setdefault(Fault.UNREADABLE, FaultCount()).total
        for key, (count, example) in {key: one for own in verdicts for key, one in own.faults.items()}.items():
            one = counts.setdefault(key, FaultCount(total=total))
            one.count, one.record = one.count + count, example
            one.partition, one.offset = example.partition, example.record.offset
        for verdict in verdicts:
            self.is_enveloped.update({**verdict.is_enveloped, **self.is_enveloped})
        for one in counts.values():
            one.total += verdicts[0].record_count
        self.keep_highest(counts)

    def keep_highest(self, counts: FaultCounts) -> None:
        """Take the counts of a scan that has found more than the others, or as much in more records."""
        for key, one in [*counts.items()]:
            known = self.faults.get(key, FaultCount())
            if one.count and (one.count, one.total) > (known.count, known.total):
                self.faults[key] = one

    def note_faults(self, verdicts: Sequence[Verdict]) -> None:
        """Remember the faults of some records that a scan may have counted before."""
        for verdict in verdicts:
            self.is_enveloped.update({**verdict.is_enveloped, **self.is_enveloped})
            for key, (count, example) in verdict.faults.items():
                sighting = FaultCount(
                    count, verdict.record_count, example.partition, example.record.offset, record=example
                )
                self.uncounted_faults.setdefault(key, sighting)

    def forget_faults(self, keys: Iterable[str]) -> None:
        for key in keys:
            self.faults.pop(key, None)
            self.uncounted_faults.pop(key, None)

    def collect_faults(self) -> FaultCounts:
        """Return all faults that are known so far, as a copy that running scans do not extend."""
        return self.uncounted_faults | self.faults

    def _decode(
        self, batch: pa.RecordBatch, fields: Mapping[str, Field], uses: SchemaUses | None, *, reads_lines: bool
    ) -> DecodedAttributes:
        import pyarrow as pa

        # A decoder is removed while it is in use, because it serves only one thread at a time.
        if (decoder := self._idle.pop(key := (reads_lines, *fields.items()), None)) is None:
            schema = replace(add_attributes(None, fields), reads_header_ids=self._reads_header_ids)
            decoder = AttributeDecoder(replace(schema, reads_lines=reads_lines), self._schemas.registered)
        records = RunRecords(len(batch), lambda name: pa.chunked_array([batch[name]]))
        while True:
            decoder.missing_schemas.clear()
            decoder.writers.clear()
            decoded = decoder.decode_parts(records)
            own: SchemaUses = dict.fromkeys(decoder.missing_schemas)
            for position, writer in enumerate(decoder.writers):
                # Only records in descending order show which writer was the last.
                first_ms, last_ms = read_event_keys(batch)[0][[0, -1]].tolist()
                own[writer] = (last_ms - 1, position) if first_ms < last_ms else (first_ms, -position)
            if self.try_repeat(own):
                if uses is not None:
                    uses.update({one: use and max(use, uses.get(one) or use) for one, use in own.items()})
                sizes = (measure_strings(one.dictionary or ()) for one in decoded.columns.values())
                if max(sizes) > DICTIONARY_BYTES_MAX:
                    decoder.release_dictionaries()
                self._idle = {key: decoder}
                return decoded

    def _load_schemas(self, ids: Collection[SchemaId]) -> bool:
        """Request each of these schemas, and return whether any has arrived."""
        has_arrived = False
        for schema_id in ids:
            if self._denied_count < DENIED_SCHEMAS_MAX:
                is_loaded = self._load_schema(schema_id)
                self._requested.add(schema_id)
                has_arrived |= is_loaded
                self._denied_count += not is_loaded
        return has_arrived

    def _load_schema(self, schema_id: SchemaId) -> bool:
        before_long_work()
        try:
            return asyncio.run_coroutine_threadsafe(self._schemas.load(schema_id), self._loop).result()
        except RegistryAwayError as error:
            if str(schema_id) in skipped_schemas(self.topic.configs):
                return False
            raise SchemaUnavailableError(
                f"The fields of topic {self.topic.name!r} need schema {schema_id}, which is not available: {error}."
                " Retry when the registry serves it."
            ) from error


def add_attributes(schema: Schema | None, fields: Mapping[str, Field]) -> Schema:
    """Return a schema with further columns. It is never stored, so the limits of declarations do not apply."""
    schema = schema or Schema({}, ())
    types = {name: one.column_type for name, one in fields.items()}
    return replace(schema, attributes={**schema.attributes, **types}, fields={**schema.fields, **fields})


def _to_json(field: Field) -> Field:
    return Field(AttributeType.JSON, field.path, binding=field.binding)


def _count(mask: BoolArray | None) -> int:
    return 0 if mask is None else int(np.count_nonzero(mask))
