"""Readers for the fields of one part of a record: a JSON, Avro or Protobuf document, a whole key, or a header."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, Protocol, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from ..errors import DamagedValueError, LongCheckError, MissingSchemaError
from ..model.blocks import BoolArray, Column, Int64Array
from ..model.byte_spans import Spans
from ..model.dictionaries import unify_dictionaries
from ..model.field_paths import FieldPath, RecordPart
from ..model.fields import AttributeType, Field
from .compiled_plans import BinaryRows, try_compile
from .connect_types import ENVELOPE_PAYLOAD
from .content_columns import ContentReader, to_json_text
from .faults import DROP_CODES, Fault, Reading, toggle_envelope
from .json_document import try_parse_document
from .json_fields import FieldColumns, JsonFieldReader
from .lenient_json import REGISTRY_PREFIX_BYTES, is_json_payload, is_too_deep, strip_prefix
from .outlines import Outline, TypeKind, Writer
from .record_parts import RecordParts
from .registry_framing import (
    SCHEMA_ID_HEADERS,
    TOO_SLOW,
    Frame,
    all_null_mask,
    find_frame,
    find_json_lookalikes,
    find_registry_rows,
    group_by_frame,
    have_head,
    may_be_binary,
    take_spans,
)
from .resolution import Plan, make_plan, resolve_cases
from .schema_cache import SchemaCache, SchemaId, SchemaKind, ValueReader
from .selection import UNUSABLE, WHOLE_TARGETS, Target, follow, read_utf8

# None is the null branch of a top-level Avro union.
_DOCUMENT_TYPES: Final = frozenset({dict, list, type(None)})
_NO_ROOT: Final = Outline(TypeKind.ANY)
_DECODINGS_MAX: Final = 64
_EMPTY: Final = ('""', "[]", "{}", "null")


class _Decoding(NamedTuple):
    """How to decode one root of a writer schema. `compiled` is the plan of the C extension, if it has one."""

    plan: Plan
    reader: ValueReader
    compiled: object | None
    is_unwrapped: bool
    parents: Sequence[tuple[int, str, "DocumentReader"]]
    """For each parent that may have another type: its field's index, its expected bracket, and a reader of its JSON."""


class _Group(NamedTuple):
    frame: Frame
    root: str
    decoding: _Decoding
    rows: Int64Array


class PartReader(Protocol):
    """Decodes some fields of one part of each record."""

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        """Decode a column for each field, and add the schemas that are needed but unavailable to `missing`.

        Raises LongCheckError if `is_brief` is set and Avro or Protobuf has to be compiled, or decoded in Python.
        """
        ...

    def release_dictionaries(self) -> None: ...


class DocumentReader:
    """Reads fields by their paths from values or keys. Every record may have another format.

    The writers of the Avro and Protobuf documents are added to `writers`.
    """

    __slots__ = ("_contents", "_decodings", "_fields", "_json", "_part", "_registered", "_unwrapped", "_writers")

    def __init__(
        self, fields: Sequence[Field], registered: SchemaCache, writers: dict[Writer, None] | None = None
    ) -> None:
        self._fields = tuple(fields)
        self._writers = {} if writers is None else writers
        self._part = fields[0].path.part
        self._registered = registered
        # JSON needs a step. Only the reader of a parent may have none, and it gets only binary records.
        self._json = JsonFieldReader([one if one.path.steps else replace(one, path=FieldPath((0,))) for one in fields])
        self._contents: ContentReader | None = None
        self._decodings: dict[tuple[ValueReader, str, bool], _Decoding] = {}
        self._unwrapped = {
            at: Field(AttributeType.JSON, path)
            for at, one in enumerate(fields)
            if one.path.steps[:1] == (ENVELOPE_PAYLOAD,) and (path := toggle_envelope(one.path))
        }

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        data = records.read_values() if self._part is RecordPart.VALUE else records.read_keys()
        if (frames := self._find_only_frame(records, data)) is not None:
            return self._read_frames(data, frames, missing, is_brief=is_brief) or self._json.read(data)
        # JSON comes first, so that JSON topics never pay for a search of their headers. Binary data fails at once.
        found = self._json.read(data)
        if not found.not_json_count and not may_be_binary(data):
            return found
        frames = self._find_frames(records, data, found)
        return (self._read_frames(data, frames, missing, is_brief=is_brief) if frames else None) or found

    def _read_frames(
        self, data: Spans, frames: dict[Frame, Int64Array], missing: set[SchemaId], *, is_brief: bool
    ) -> FieldColumns | None:
        """Decode all rows, given those that may be Avro or Protobuf. Return None if all are to be read as JSON."""
        groups: list[_Group] = []
        damaged: list[int] = []
        for frame, all_rows in frames.items():
            base = _try_reader(frame, self._registered, (), missing, is_brief=is_brief)
            for root, rows in ({"": all_rows} if base is None else frame.group_by_root(base, data, all_rows)).items():
                if base and (decoding := self._try_plan(frame, base, root, missing, is_brief=is_brief)):
                    groups.append(_Group(frame, root, decoding, rows))
                elif self._registered.kinds.get(frame.schema_id) is not SchemaKind.JSON:
                    damaged += _select_lookalikes(data, rows)
        binary = BinaryRows.of(
            [(one.decoding.compiled, one.rows) for one in groups], len(data.starts), is_brief=is_brief
        )
        compiled = self._get_contents().read_binary(data, binary) if any(binary.plans) else None
        if is_brief and groups and binary.choices.min() < 0:
            raise LongCheckError(TOO_SLOW)
        documents: dict[int, object] = {}
        resolved: list[tuple[Plan, list[int]]] = []
        for frame, root, (plan, reader, *_), rows in groups:
            declined = rows[binary.choices[rows] < 0]
            own = _read_documents(frame, reader, data, declined) if len(declined) else {}
            if len(own) < len(declined):
                others = declined[~np.isin(declined, [*own])]
                damaged += others.tolist() if frame.header_rest is None else _select_lookalikes(data, others)
            if own or len(declined) < len(rows):
                self._writers[Writer(self._part is RecordPart.KEY, frame.schema_id, root)] = None
            if own and plan.resolved:
                resolved.append((plan, [*own]))
            documents |= own
        layers: list[tuple[Int64Array, FieldColumns]] = []
        if compiled is not None and len(rows := np.flatnonzero(binary.choices >= 0)):
            layers.append((rows, _take_rows(compiled, rows) if compiled.not_json_count else compiled))
        if documents:
            layers.append(self._convert_documents(documents, resolved))
        found = self._combine(data, layers, damaged) if layers or damaged else None
        found = found and self._mark_parents(found, data, groups, is_brief=is_brief)
        return self._mark_unwrapped(found, data, groups, is_brief=is_brief) if found and self._unwrapped else found

    def _mark_parents(
        self, found: FieldColumns, data: Spans, groups: Sequence[_Group], *, is_brief: bool
    ) -> FieldColumns:
        """Mark the nulls whose parent has another type and is not empty. A parent's reader marks the outer ones."""
        for group, (at, bracket, reader) in ((one, parent) for one in groups for parent in one.decoding.parents):
            is_null, is_mistyped, code = found.columns[at].is_null, found.is_mistyped[at], DROP_CODES[Fault.PARENT]
            rows = group.rows[:0] if is_null is None else group.rows[is_null[group.rows]]
            rows = rows if is_mistyped is None else rows[~is_mistyped[rows]]
            frames = {group.frame: np.arange(len(rows))}
            own = take_spans(data, rows)
            if len(rows) and (probe := DocumentReader._read_frames(reader, own, frames, set(), is_brief=is_brief)):
                column, codes = probe.columns[0], found.drops.get(at, np.zeros(len(data.starts), np.uint8))
                held = np.arange(len(rows)) if column.is_null is None else np.flatnonzero(~column.is_null)
                texts = map((column.dictionary or ()).__getitem__, cast("list[int]", column.values[held].tolist()))
                is_other = probe.drops.get(0, np.zeros(len(rows), np.uint8)) == code
                is_other[held] = [one[0] != bracket and one not in _EMPTY for one in texts]
                codes[rows[is_other & (codes[rows] == 0)]] = code
                found = found._replace(drops={**found.drops, at: codes})
                reader.release_dictionaries()
        return found

    def _mark_unwrapped(
        self, found: FieldColumns, data: Spans, groups: Sequence[_Group], *, is_brief: bool
    ) -> FieldColumns:
        """Mark the fields that records have without `payload`, as after a connector changes from JSON to Avro."""
        drops = {**found.drops}
        for frame, _, _, rows in (one for one in groups if one.decoding.is_unwrapped):
            reader = DocumentReader([*self._unwrapped.values()], self._registered)
            probes = reader._read_frames(data, {frame: rows}, set(), is_brief=is_brief)
            for at, probe in zip(self._unwrapped, probes.columns if probes else (), strict=False):
                if (is_null := found.columns[at].is_null) is not None:
                    moved = rows[(is_null if probe.is_null is None else is_null & ~probe.is_null)[rows]]
                    drops.setdefault(at, np.zeros(len(probe), np.uint8))[moved] = DROP_CODES[Fault.ENVELOPE]
        return found._replace(drops=drops)

    def _try_plan(
        self, frame: Frame, base: ValueReader, root: str, missing: set[SchemaId], *, is_brief: bool
    ) -> _Decoding | None:
        if (found := self._decodings.get(key := (base, root, frame.header_rest is None))) is not None:
            return found
        if is_brief:
            raise LongCheckError(TOO_SLOW)
        plan = make_plan(self._fields, outline := base.outline.roots.get(root, _NO_ROOT))
        if (reader := _try_reader(frame, self._registered, plan.targets, missing, is_brief=False)) is None:
            return None
        if len(self._decodings) >= _DECODINGS_MAX:
            self._decodings.clear()
        compiled = try_compile(reader, root, self._fields, has_prefix=frame.header_rest is None)
        names = outline.get_members()
        is_unwrapped = ENVELOPE_PAYLOAD not in names and any(
            one.path.steps[0] in names for one in self._unwrapped.values()
        )
        parents: list[tuple[int, str, DocumentReader]] = []
        for at, field in enumerate(self._fields):
            cases = () if outline is _NO_ROOT else resolve_cases(field, outline)
            for steps in {one.steps[: one.unsure_depth] for one in cases if one.unsure_depth >= 0}:
                probe = DocumentReader([Field(AttributeType.JSON, FieldPath(steps, self._part))], self._registered)
                parents.append((at, "{" if isinstance(field.path.steps[len(steps)], str) else "[", probe))
        return self._decodings.setdefault(key, _Decoding(plan, reader, compiled, is_unwrapped, parents))

    def _get_contents(self) -> ContentReader:
        if self._contents is None:
            self._contents = ContentReader(self._fields, self._json)
        return self._contents

    def release_dictionaries(self) -> None:
        self._json.release_dictionaries()

    def _find_only_frame(self, records: RecordParts, data: Spans) -> dict[Frame, Int64Array] | None:
        """Group the rows quickly if all have the prefix of one Avro or Protobuf schema, or are null."""
        if not self._registered.kinds or not len(data.starts) or (start := int(data.starts[0])) < 0:
            return None
        head = bytes(data.data[start : start + REGISTRY_PREFIX_BYTES + 1])
        if (frame := find_frame(head, None)) is None or not frame.is_binary(self._registered):
            return None
        rows = np.flatnonzero(data.ends - data.starts > REGISTRY_PREFIX_BYTES)
        if not len(rows) or not have_head(data, head[:-1], len(rows)):
            return None
        headers = records.find_header(SCHEMA_ID_HEADERS[self._part])
        return {frame: rows} if headers is None or headers.starts.max() < 0 else None

    def _find_frames(self, records: RecordParts, data: Spans, as_json: FieldColumns) -> dict[Frame, Int64Array]:
        """Group the rows that may be Avro or Protobuf. One with fields as JSON needs a prefix or is a lookalike."""
        is_candidate = all_null_mask(as_json.columns, len(data.starts)) & (data.starts >= 0)
        is_candidate[find_json_lookalikes(data)] = True
        if (prefixed := find_registry_rows(data)) is None and not is_candidate.any():
            return {}
        headers = records.find_header(SCHEMA_ID_HEADERS[self._part])
        if prefixed is not None and not is_candidate[prefixed.rows].all():
            if headers is not None:
                is_candidate[prefixed.rows[headers.starts[prefixed.rows] >= 0]] = True
            ids = [one for one in np.unique(prefixed.schema_ids).tolist() if Frame(one).is_binary(self._registered)]
            if ids:
                is_candidate[prefixed.rows[np.isin(prefixed.schema_ids, ids)]] = True
        return group_by_frame(data, headers, np.flatnonzero(is_candidate)) if is_candidate.any() else {}

    def _convert_documents(
        self, documents: dict[int, object], resolved: Sequence[tuple[Plan, list[int]]]
    ) -> tuple[Int64Array, FieldColumns]:
        """Return the rows of some selected documents, and their columns."""
        rows = sorted(documents)
        ordered = [documents[row] for row in rows]
        contents = [follow(ordered, field.path.steps) for field in self._fields]
        for plan, own_rows in resolved:
            if len(own_rows) == len(rows):
                contents = [
                    plan.resolved[at].read(ordered) if at in plan.resolved else one for at, one in enumerate(contents)
                ]
                continue
            positions, own = np.searchsorted(rows, own_rows).tolist(), [documents[row] for row in own_rows]
            for index, resolution in plan.resolved.items():
                for position, content in zip(positions, resolution.read(own), strict=True):
                    contents[index][position] = content
        return np.array(rows, np.int64), self._get_contents().read(contents)

    def _combine(
        self, data: Spans, layers: Sequence[tuple[Int64Array, FieldColumns]], damaged: Sequence[int]
    ) -> FieldColumns:
        """Combine the columns of some rows with the other rows, which are decoded as JSON unless they are damaged."""
        if layers and len(layers[0][0]) == len(data.starts):
            return layers[0][1]
        starts, ends = data.starts.copy(), data.ends.copy()
        for rows, _ in layers:
            starts[rows] = ends[rows] = -1
        # An empty value is unreadable, whereas a null one is a tombstone.
        ends[[*damaged]] = starts[[*damaged]]
        found = self._json.read(Spans(data.data, starts, ends))
        for rows, layer in layers:
            masks = zip(found.is_mistyped, layer.is_mistyped, strict=True)
            found = FieldColumns(
                [overlay_column(base, rows, top) for base, top in zip(found.columns, layer.columns, strict=True)],
                [overlay_mask(base, rows, top, len(starts)) for base, top in masks],
                found.not_json_count - len(rows),
                found.drops,
                {**found.readings, **_overlay_all_readings(found, rows, layer)},
            )
        return found


class _TextReader:
    """The base of the readers whose fields are text."""

    __slots__ = ("_contents", "_fields")

    def __init__(self, fields: Sequence[Field]) -> None:
        self._fields = fields
        self._contents = ContentReader(fields)

    def release_dictionaries(self) -> None:
        self._contents.release_dictionaries()

    def _convert(self, contents: Sequence[Sequence[object]]) -> FieldColumns:
        found = self._contents.read(contents)
        # Text has no type, so a number in it is not converted from another one.
        for codes in found.readings.values():
            codes[codes == Reading.CONVERTED] = 0
        return found


class HeaderReader(_TextReader):
    """Reads each field from the last header with its name."""

    __slots__ = ()

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        del missing, is_brief
        contents: list[Sequence[object]] = []
        for field in self._fields:
            found = records.find_header(str(field.path.steps[0]))
            contents.append([None] * records.count if found is None else _read_texts(field, found.to_list()))
        return self._convert(contents)


class WholeKeyReader(_TextReader):
    """Reads fields from the whole key: its text, or its content if it was written with a registry schema."""

    __slots__ = ("_registered",)

    def __init__(self, fields: Sequence[Field], registered: SchemaCache) -> None:
        super().__init__(fields)
        self._registered = registered

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        data = records.read_keys()
        keys, documents = data.to_list(), dict[int, object]()
        headers = records.find_header(SCHEMA_ID_HEADERS[RecordPart.KEY])
        for frame, rows in group_by_frame(data, headers, np.arange(len(keys))).items():
            is_json = self._registered.kinds.get(frame.schema_id) is SchemaKind.JSON
            unavailable: set[SchemaId] = set()
            reader = _try_reader(frame, self._registered, WHOLE_TARGETS, unavailable, is_brief=is_brief)
            if reader is not None and is_brief:
                raise LongCheckError(TOO_SLOW)
            for row in cast("list[int]", rows.tolist()):
                key = keys[row] or b""
                text = keys[row] = key if frame.header_rest is not None else strip_prefix(key)
                if is_json or is_json_payload(text):
                    continue
                if reader is None:
                    # The text must stay null, because it would change when the schema arrives.
                    documents[row] = None
                    missing |= unavailable
                    continue
                try:
                    documents[row] = frame.read(reader, key)
                except DamagedValueError:
                    documents[row] = UNUSABLE
        contents = [_read_texts(field, keys) for field in self._fields]
        for field, column in zip(self._fields, contents, strict=True):
            for row, document in documents.items():
                is_as_text = field.kind is AttributeType.STRING and isinstance(document, dict | list)
                column[row] = to_json_text(cast("object", document)) if is_as_text else document
        return self._convert(contents)


def _try_reader(
    frame: Frame, registered: SchemaCache, targets: tuple[Target, ...], missing: set[SchemaId], *, is_brief: bool
) -> ValueReader | None:
    try:
        return frame.try_reader(registered, targets, is_brief=is_brief)
    except MissingSchemaError:
        missing.add(frame.schema_id)
        return None


def _read_documents(frame: Frame, reader: ValueReader, data: Spans, rows: Int64Array) -> dict[int, object]:
    """Decode rows with the Python reader. Return the selected documents of those that are not damaged."""
    documents: dict[int, object] = {}
    has_prefix = frame.header_rest is None
    for row, piece in zip(rows.tolist(), cast("list[bytes]", take_spans(data, rows).to_list()), strict=True):
        try:
            # This loop is hot, so the usual case saves the call of `Frame.read`.
            document = reader.read(piece, REGISTRY_PREFIX_BYTES) if has_prefix else frame.read(reader, piece)
        except DamagedValueError:
            continue
        if type(document) in _DOCUMENT_TYPES:
            documents[row] = document
    return documents


def _select_lookalikes(data: Spans, rows: Int64Array) -> list[int]:
    return rows[find_json_lookalikes(take_spans(data, rows))].tolist()


def _take_rows(found: FieldColumns, rows: Int64Array) -> FieldColumns:
    def take(mask: BoolArray | None) -> BoolArray | None:
        return None if mask is None else mask[rows]

    columns = [Column(one.values[rows], take(one.is_null), one.dictionary) for one in found.columns]
    readings = {number: codes[rows] for number, codes in found.readings.items()}
    return FieldColumns(columns, [*map(take, found.is_mistyped)], 0, readings=readings)


def _overlay_all_readings(base: FieldColumns, rows: Int64Array, top: FieldColumns) -> Mapping[int, NDArray[np.uint8]]:
    return {
        number: overlay_readings(base.readings.get(number), rows, codes, len(base.columns[number]))
        for number, codes in top.readings.items()
    }


def _read_texts(field: Field, texts: Sequence[bytes | None]) -> list[object]:
    read = _read_json_text if field.kind is AttributeType.JSON else read_utf8
    return [None if text is None else read(text) for text in texts]


def _read_json_text(text: bytes) -> object:
    # `ContentReader` puts the text into a list, which adds a level.
    return UNUSABLE if is_too_deep(b"[" + text) or try_parse_document(text) is None else msgspec.Raw(text)


def overlay_column(base: Column, rows: Int64Array, top: Column) -> Column:
    """Return `base` with its `rows`, which are null, replaced by the cells of `top`."""
    if top.dictionary is not base.dictionary:
        base, top = unify_dictionaries([base, top])
    values = base.values.copy()
    values[rows] = top.values
    if top.is_null is not None:
        values[rows[top.is_null]] = 0
    return Column(values, overlay_mask(base.is_null, rows, top.is_null, len(values)), base.dictionary)


def overlay_mask(base: BoolArray | None, rows: Int64Array, top: BoolArray | None, count: int) -> BoolArray | None:
    mask = np.zeros(count, np.bool_) if base is None else base.copy()
    mask[rows] = False if top is None else top
    return mask if mask.any() else None


def overlay_readings(
    base: NDArray[np.uint8] | None, rows: Int64Array, top: NDArray[np.uint8] | None, count: int
) -> NDArray[np.uint8]:
    codes = np.zeros(count, np.uint8) if base is None else base.copy()
    codes[rows] = 0 if top is None else top
    return codes
