"""Readers for the fields of one part of a record: a JSON, Avro or Protobuf document, a whole key, or a header."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, Protocol, cast

import msgspec
import numpy as np

from ..errors import DamagedValueError, MissingSchemaError
from ..model.blocks import BoolArray, Column, Int64Array
from ..model.byte_spans import Spans
from ..model.dictionaries import unify_dictionaries
from ..model.field_paths import RecordPart
from ..model.fields import AttributeType, Field
from .content_columns import ContentReader, to_json_text
from .json_document import try_parse_document
from .json_fields import FieldColumns, JsonFieldReader
from .lenient_json import REGISTRY_PREFIX_BYTES, is_json_payload, is_too_deep, strip_prefix
from .outlines import Outline, TypeKind, Writer
from .record_parts import RecordParts
from .registry_framing import (
    SCHEMA_ID_HEADERS,
    Frame,
    all_null_mask,
    find_json_lookalikes,
    find_registry_rows,
    group_by_frame,
    may_be_binary,
    take_spans,
)
from .resolution import Plan, make_plan
from .schema_cache import SchemaCache, SchemaId, SchemaKind, ValueReader
from .selection import UNUSABLE, WHOLE_TARGETS, Target, follow, read_utf8

# None is the null branch of a top-level Avro union.
_DOCUMENT_TYPES: Final = frozenset({dict, list, type(None)})
_NO_ROOT: Final = Outline(TypeKind.ANY)
_NO_PLAN: Final = Plan((), {})


class PartReader(Protocol):
    """Decodes some fields of one part of each record."""

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        """Decode a column for each field, and add the schemas that are needed but unavailable to `missing`.

        Raises LongCheckError if `is_brief` is set and Avro or Protobuf has to be decoded.
        """
        ...

    def release_dictionaries(self) -> None: ...


class DocumentReader:
    """Reads fields by their paths from values or keys. Every record may have another format.

    The writers of the Avro and Protobuf documents are added to `writers`.
    """

    __slots__ = ("_contents", "_fields", "_json", "_part", "_registered", "_writers")

    def __init__(
        self, fields: Sequence[Field], registered: SchemaCache, writers: dict[Writer, None] | None = None
    ) -> None:
        self._fields = tuple(fields)
        self._writers = {} if writers is None else writers
        self._part = fields[0].path.part
        self._registered = registered
        self._json = JsonFieldReader(fields)
        self._contents: ContentReader | None = None

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        data = records.read_values() if self._part is RecordPart.VALUE else records.read_keys()
        # JSON comes first, so that JSON topics never pay for a search of their headers. Binary data fails at once.
        found = self._json.read(data)
        if not found.not_json_count and not may_be_binary(data):
            return found
        lookalikes = set(find_json_lookalikes(data))
        frames = self._find_frames(records, data, found, lookalikes)
        documents: dict[int, object] = {}
        damaged: list[int] = []
        resolved: list[tuple[Plan, list[int]]] = []
        for frame, all_rows in frames.items():
            for root, plan, reader, rows, pieces in self._plan_frame(frame, all_rows, data, missing, is_brief=is_brief):
                if reader is None:
                    if lookalikes and self._registered.kinds.get(frame.schema_id) is not SchemaKind.JSON:
                        damaged += lookalikes.intersection(rows)
                    continue
                has_prefix, count = frame.header_rest is None, len(documents)
                for row, piece in zip(rows, pieces, strict=True):
                    try:
                        # This loop is hot, so the usual case saves the call of `Frame.read`.
                        document = (
                            reader.read(piece, REGISTRY_PREFIX_BYTES) if has_prefix else frame.read(reader, piece)
                        )
                    except DamagedValueError:
                        document = UNUSABLE
                    if type(document) in _DOCUMENT_TYPES:
                        documents[row] = document
                    elif has_prefix or row in lookalikes:
                        damaged.append(row)
                if len(documents) > count:
                    self._writers[Writer(self._part is RecordPart.KEY, frame.schema_id, root)] = None
                    if plan.resolved:
                        resolved.append((plan, [row for row in rows if row in documents]))
        return self._combine(data, documents, damaged, resolved) if documents or damaged else found

    def _plan_frame(
        self, frame: Frame, rows: list[int], data: Spans, missing: set[SchemaId], *, is_brief: bool
    ) -> Iterator[tuple[str, Plan, ValueReader | None, list[int], Sequence[bytes]]]:
        """Yield each root that the rows have, with its plan, its reader if there is one, and its rows and data."""
        if (base := _try_reader(frame, self._registered, (), missing, is_brief=is_brief)) is None:
            yield "", _NO_PLAN, None, rows, ()
            return
        pieces = cast("list[bytes]", take_spans(data, rows).to_list())
        for root, group in frame.group_by_root(base, rows, pieces).items():
            plan = make_plan(self._fields, base.outline.roots.get(root, _NO_ROOT))
            yield root, plan, _try_reader(frame, self._registered, plan.targets, missing, is_brief=False), *group

    def release_dictionaries(self) -> None:
        self._json.release_dictionaries()

    def _find_frames(
        self, records: RecordParts, data: Spans, as_json: FieldColumns, lookalikes: set[int]
    ) -> dict[Frame, list[int]]:
        """Group the rows that may be Avro or Protobuf. One with fields as JSON needs a prefix or is a lookalike."""
        is_candidate = all_null_mask(as_json.columns, len(data.starts)) & (data.starts >= 0)
        is_candidate[[*lookalikes]] = True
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

    def _combine(
        self,
        data: Spans,
        documents: dict[int, object],
        damaged: Sequence[int],
        resolved: Sequence[tuple[Plan, list[int]]],
    ) -> FieldColumns:
        """Decode the selected documents of some rows, and the other rows as JSON unless they are damaged."""
        if self._contents is None:
            self._contents = ContentReader(self._fields, self._json)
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
        binary = self._contents.read(contents)
        if len(rows) == len(data.starts):
            return binary
        starts, ends, taken = data.starts.copy(), data.ends.copy(), [*rows, *damaged]
        starts[taken] = ends[taken] = -1
        others, indexes = self._json.read(Spans(data.data, starts, ends)), np.array(rows, np.int64)
        masks = zip(others.is_mistyped, binary.is_mistyped, strict=True)
        return FieldColumns(
            [overlay_column(base, indexes, top) for base, top in zip(others.columns, binary.columns, strict=True)],
            [overlay_mask(base, indexes, top, len(starts)) for base, top in masks],
            others.not_json_count - len(rows),
        )


class _TextReader:
    """The base of the readers whose fields are text, and therefore lenient."""

    __slots__ = ("_contents", "_fields")

    def __init__(self, fields: Sequence[Field]) -> None:
        self._fields = fields
        self._contents = ContentReader([replace(field, is_lenient=True) for field in fields])

    def release_dictionaries(self) -> None:
        self._contents.release_dictionaries()


class HeaderReader(_TextReader):
    """Reads each field from the last header with its name."""

    __slots__ = ()

    def read(self, records: RecordParts, missing: set[SchemaId], *, is_brief: bool) -> FieldColumns:
        del missing, is_brief
        contents: list[Sequence[object]] = []
        for field in self._fields:
            found = records.find_header(str(field.path.steps[0]))
            contents.append([None] * records.count if found is None else _read_texts(field, found.to_list()))
        return self._contents.read(contents)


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
            for row in rows:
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
        return self._contents.read(contents)


def _try_reader(
    frame: Frame, registered: SchemaCache, targets: tuple[Target, ...], missing: set[SchemaId], *, is_brief: bool
) -> ValueReader | None:
    try:
        return frame.try_reader(registered, targets, is_brief=is_brief)
    except MissingSchemaError:
        missing.add(frame.schema_id)
        return None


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
