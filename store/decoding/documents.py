"""Reads one record's value or key as plain Python objects, whether it is JSON, Avro, Protobuf or a point.

This is for diagnoses, for proposing attributes and for `cep`. Columns come from `store.decoding.attributes`.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import isfinite
from typing import Final, cast

import msgspec
import numpy as np

from .. import kernel
from ..errors import DamagedValueError, MissingSchemaError
from ..model.blocks import Int64Array
from ..model.byte_spans import Spans
from ..model.field_paths import RecordPart
from ..records.tables import Headers
from .compiled_plans import BinaryRows, try_compile
from .content_columns import SUBTREE_DEPTH_MAX
from .lenient_json import JSON_DEPTH_MAX, is_too_deep, parse_json, strip_prefix
from .line_protocol import try_convert_point
from .record_parts import last_header
from .registry_framing import SCHEMA_ID_HEADERS, Frame, find_frame, group_by_frame, is_json_lookalike, may_be_json
from .schema_cache import SchemaCache, SchemaKind
from .selection import UNUSABLE, WHOLE_TARGETS, Instant

_SCALARS: Final = frozenset({type(None), bool, int, str})


def read_document(
    data: bytes | None,
    headers: Headers,
    registered: SchemaCache,
    part: RecordPart = RecordPart.VALUE,
    *,
    reads_lines: bool = False,
) -> object:
    """Decode a value or key into dicts, lists, strings, numbers, booleans and None. A null value or key is None.

    A time is the number that a `long` attribute reads, and a field that no attribute could use, such as NaN, is None.

    Raises: MissingSchemaError, UnreadableSchemaError, or DamagedValueError if the data does not match its schema or
    has none and is not JSON.
    """
    if data is None:
        return None
    if reads_lines and part is RecordPart.VALUE and (point := try_convert_point(data)) is not None:
        return _read_json(point)
    frame = find_record_frame(data, headers, part)
    if frame is None or (kind := registered.kinds.get(frame.schema_id)) is SchemaKind.JSON:
        return _read_json(data)
    if (kind is None or frame.header_rest is not None) and not is_json_lookalike(data):
        with suppress(DamagedValueError):
            # Binary data can resemble a JSON scalar, but hardly an object or a list.
            if isinstance(found := _read_json(data), dict | list):
                return cast("object", found)
    if kind is None:
        raise MissingSchemaError(frame.schema_id)
    return _to_plain(frame.read(registered.reader(frame.schema_id, WHOLE_TARGETS), data))


def read_binary_documents(
    values: Spans, headers: Spans | None, registered: SchemaCache
) -> list[dict[str, object] | None]:
    """Return what `read_document` does for the Avro and Protobuf records that the C extension reads, and else None.

    `headers` are the values of the schema id headers.
    """
    groups: list[tuple[object | None, Int64Array]] = []
    if kernel.compiled is None:
        return [None] * len(values.starts)
    for frame, all_rows in group_by_frame(values, headers, np.flatnonzero(~may_be_json(values))).items():
        with suppress(MissingSchemaError):
            if (reader := frame.try_reader(registered, WHOLE_TARGETS)) is not None:
                for root, rows in frame.group_by_root(reader, values, all_rows).items():
                    groups.append((try_compile(reader, root, (), has_prefix=frame.header_rest is None), rows))
    return kernel.compiled.read_documents(*values, BinaryRows.of(groups, len(values.starts)), _to_plain)


def find_record_frame(data: bytes, headers: Headers, part: RecordPart = RecordPart.VALUE) -> Frame | None:
    """Return the frame that names the writer schema of a value or key, if it has one."""
    return find_frame(data, last_header(headers, SCHEMA_ID_HEADERS[part]) if headers else None)


def _read_json(data: bytes) -> object:
    if is_too_deep(text := strip_prefix(data)):
        raise DamagedValueError(f"JSON nested more than {JSON_DEPTH_MAX} levels deep")
    try:
        return parse_json(text)
    except (ValueError, RecursionError) as error:
        raise DamagedValueError("not JSON") from error


def _to_plain(content: object, depth: int = 0) -> object:
    if type(content) in _SCALARS:
        return content
    if isinstance(content, float):
        return content if isfinite(content) else None
    if isinstance(content, Instant):
        return content.to_text() if content.plain is UNUSABLE else content.plain
    if isinstance(content, msgspec.Raw):
        return _to_plain(json.loads(bytes(content)), depth)
    if isinstance(content, dict) and depth <= SUBTREE_DEPTH_MAX:
        return {name: _to_plain(one, depth + 1) for name, one in cast("Mapping[str, object]", content).items()}
    if isinstance(content, list) and depth <= SUBTREE_DEPTH_MAX:
        return [_to_plain(one, depth + 1) for one in cast("Sequence[object]", content)]
    return None
