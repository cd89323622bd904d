"""A sample of a topic's records, whose values, keys and headers are decoded on demand."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import numpy as np

from ..decoding.attributes import AttributeDecoder, DecodedAttributes
from ..decoding.decode_failures import diagnose_value
from ..decoding.documents import find_record_frame, read_document
from ..decoding.event_times import EventTimeReader
from ..decoding.lenient_json import REGISTRY_PREFIX_BYTES
from ..decoding.line_protocol import try_convert_point
from ..decoding.protobuf import ProtobufReader
from ..decoding.record_parts import EncodedRecords, ParsedRecords
from ..decoding.registry_framing import Frame
from ..decoding.schema_cache import NO_SCHEMAS, SchemaCache, SchemaId, SchemaKind
from ..decoding.selection import WHOLE_TARGETS
from ..decoding.stated_types import StatedType
from ..decoding.untimed import UNTIMED, find_untimed
from ..errors import DamagedValueError, MissingSchemaError, UnreadableSchemaError
from ..limits.lazy import lazy_property
from ..model.blocks import BoolArray, Int64Array
from ..model.byte_spans import make_spans
from ..model.events import Record
from ..model.field_paths import FieldPath, RecordPart
from ..model.schema import Schema
from ..model.time_formats import TimeFormat
from ..records.batches import encode_headers
from .causes import Unreadable
from .documents import as_list, as_object
from .located_records import LocatedRecords, SampledRecord
from .schema_types import read_avro_type, read_json_schema_type, read_protobuf_type

# Producers stamp a record shortly after its event, and so small a difference is not worth a copy of the topic.
TIME_DIFFERENCE_MAX_MS: Final = 2_000


class Sample:
    """Records to inspect, oldest first. `missing_schemas` collects the writer schemas that decoding has lacked.

    `explain_missing` says why a writer schema is not available. `reads_lines` is true if the topic has
    `value.format=line`.
    """

    def __init__(
        self,
        records: Sequence[SampledRecord],
        registered: SchemaCache = NO_SCHEMAS,
        explain_missing: Callable[[SchemaId], str] = lambda _: "it is not available",
        *,
        reads_lines: bool = False,
    ) -> None:
        self.reads_lines: Final = reads_lines
        self.records: Final = records
        self.missing_schemas: Final = set[SchemaId]()
        self._registered = registered
        self._explain_missing = explain_missing
        self._documents: dict[tuple[int, RecordPart], object] = {}
        self._types: dict[tuple[SchemaId, str], StatedType | None] = {}

    def __len__(self) -> int:
        return len(self.records)

    @property
    def size_bytes(self) -> int:
        """The total size of the keys, values and header values."""
        records = self.records
        return records.size_bytes if isinstance(records, LocatedRecords) else sum(one.size_bytes for one in records)

    @lazy_property
    def timestamps(self) -> Int64Array:
        if isinstance(self.records, LocatedRecords):
            return self.records.positions.timestamps
        return np.array([one.record.timestamp_ms for one in self.records], np.int64)

    @property
    def has_value(self) -> BoolArray:
        return self._parts.read_values().starts >= 0

    @property
    def is_untimed(self) -> BoolArray:
        """A mask of the records that the leader has marked because they had no usable time."""
        return find_untimed(self._parts).get(UNTIMED, np.zeros(len(self), np.bool_))

    @lazy_property
    def _parts(self) -> EncodedRecords | ParsedRecords:
        if not isinstance(self.records, LocatedRecords):
            return ParsedRecords([one.record for one in self.records])
        positions = self.records.positions
        return EncodedRecords([positions.value_spans()], [positions.key_spans()], [positions.header_spans()])

    def as_lines(self) -> "Sample":
        """Return the same records as a topic with `value.format=line` reads them."""
        return Sample(self.records, self._registered, self._explain_missing, reads_lines=True)

    def decode(self, schema: Schema) -> DecodedAttributes:
        decoder = AttributeDecoder(schema, self._registered, checks_units=True)
        decoded = decoder.decode_parts(self._parts)
        self.missing_schemas.update(decoder.missing_schemas)
        return decoded

    def read_event_times(self, path: FieldPath, time_format: TimeFormat | None) -> Int64Array:
        """Return the time at a path in each record, which is negative if the record has none."""
        if isinstance(self.records, LocatedRecords):
            headers = self.records.positions.header_spans()
        else:
            headers = make_spans([encode_headers(one.record.headers) for one in self.records])
        found = EventTimeReader(path, time_format, self._registered, reads_lines=self.reads_lines).read(
            self._parts.read_values(), self._parts.read_keys(), headers
        )
        self.missing_schemas.update(found.missing_schemas)
        return found.times_ms

    def find_mistimed(self, times_ms: Int64Array) -> BoolArray:
        """Return a mask of the records whose timestamp differs clearly from their time from `read_event_times`."""
        return (times_ms >= 0) & (np.abs(times_ms - self.timestamps) > TIME_DIFFERENCE_MAX_MS)

    def read_for(self, row: int, path: FieldPath) -> object:
        """Return the document of a record at which a path starts, in the form that `causes.diagnose` takes."""
        record = self.records[row].record
        if path.part is RecordPart.HEADERS:
            return {name: _to_text(value) for name, value in record.headers}
        return self.read(row, path.part) if path.steps else _to_text(record.key)

    def read(self, row: int, part: RecordPart = RecordPart.VALUE) -> object:
        """Return a record's value or key as plain objects, None if it has none, or `Unreadable`."""
        if (row, part) not in self._documents:
            self._documents[row, part] = self._read(self.records[row].record, part)
        return self._documents[row, part]

    def is_point(self, row: int) -> bool:
        return try_convert_point(self.records[row].record.value or b"") is not None

    def find_writer_type(self, row: int) -> StatedType | None:
        """Return the type that the writer schema of a readable value states, if it has one."""
        record = self.records[row].record
        if record.value is None or (frame := find_record_frame(record.value, record.headers)) is None:
            return None
        if (kind := self._registered.kinds.get(frame.schema_id)) is None:
            self.missing_schemas.add(frame.schema_id)
            return None
        try:
            return self._read_type(frame, kind, record.value)
        except DamagedValueError, MissingSchemaError, UnreadableSchemaError:
            return None

    def _read_type(self, frame: Frame, kind: SchemaKind, value: bytes) -> StatedType | None:
        key, reader = (frame.schema_id, ""), frame.try_reader(self._registered, WHOLE_TARGETS)
        message = None
        if isinstance(reader, ProtobufReader):
            start = (value, REGISTRY_PREFIX_BYTES) if frame.header_rest is None else (frame.header_rest or b"\0", 0)
            message = reader.find_message_type(*start)
            key = frame.schema_id, message.name
        if key not in self._types:
            self._types[key] = None
            # A JSON Schema is cached without validation, and releases before data format 8 cached an empty one.
            with suppress(ValueError, RecursionError):
                if isinstance(reader, ProtobufReader) and message is not None:
                    self._types[key] = read_protobuf_type(reader, message)
                else:
                    read = read_avro_type if kind is SchemaKind.AVRO else read_json_schema_type
                    self._types[key] = read(self._registered.read_text(frame.schema_id))
        return self._types[key]

    def _read(self, record: Record, part: RecordPart) -> object:
        if (data := record.key if part is RecordPart.KEY else record.value) is None:
            return None
        try:
            document = read_document(data, record.headers, self._registered, part, reads_lines=self.reads_lines)
        except MissingSchemaError as error:
            self.missing_schemas.add(error.schema_id)
            return Unreadable(f"written with schema {error.schema_id}: {self._explain_missing(error.schema_id)}")
        except (DamagedValueError, UnreadableSchemaError) as error:
            return self._explain(record, part, str(error))
        is_scalar = as_object(document) is None and as_list(document) is None
        return self._explain(record, part, "not an object or a list") if is_scalar else document

    def _explain(self, record: Record, part: RecordPart, default: str) -> Unreadable:
        if part is not RecordPart.VALUE:
            return Unreadable(default)
        cause = diagnose_value(record.value, self._registered, record.headers, reads_lines=self.reads_lines)
        return Unreadable(default if cause is None else cause.text)


def _to_text(data: bytes | None) -> str | None:
    return None if data is None else data.decode("utf-8", "replace")
