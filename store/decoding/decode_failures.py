"""Finds records whose value could not be decoded into attributes, and explains why for the producer's owner."""

import json
from codecs import BOM_UTF8
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

from ..errors import DamagedValueError, UnreadableSchemaError
from ..model.blocks import Column, Int64Array
from ..model.byte_spans import Spans, concat_spans
from ..records.headers import read_headers
from ..records.tables import Headers
from .documents import find_record_frame
from .lenient_json import JSON_DEPTH_MAX, is_too_deep, strip_prefix, try_parse_object
from .line_protocol import explain_value, try_convert_point
from .registry_framing import Frame, all_null_mask, is_json_lookalike, take_spans
from .schema_cache import NO_SCHEMAS, SchemaCache, SchemaId

FAILURES_MAX: Final = 100
# The number of all-null rows to examine. A valid object without any declared key is all null too.
EXAMINED_MAX: Final = 200
NEEDS_LINE_FORMAT: Final = "not JSON, but InfluxDB line protocol, which needs the topic setting value.format=line"
_KINDS: Final[Mapping[type, str]] = {list: "a list", str: "a string", bool: "true or false", type(None): "null"}


class FailureCause(NamedTuple):
    """Why a value could not be decoded. `missing_schema_id` is set if it needs an unknown registry schema."""

    text: str
    missing_schema_id: SchemaId | None = None


class DecodeFailure(NamedTuple):
    offset: int
    timestamp_ms: int
    cause: FailureCause


def find_decode_failures(  # noqa: PLR0913 - the records and how they were decoded
    values: Sequence[Spans],
    timestamps: Int64Array,
    offsets: Int64Array,
    columns: Mapping[str, Column],
    registered: SchemaCache = NO_SCHEMAS,
    headers: Sequence[Spans] | None = None,
    *,
    reads_lines: bool = False,
) -> list[DecodeFailure]:
    """Return the last 100 events whose values could not be decoded, in order, each with its cause.

    `columns` are those that were decoded from the values, and `headers` are the records' header sections.
    Some may be missed if many valid objects have no declared key, because only the last all-null rows are examined.
    """
    rows = np.flatnonzero(all_null_mask(columns, len(offsets)))[-EXAMINED_MAX:]
    pieces = take_spans(concat_spans(values), rows).to_list()
    sections = [None] * len(rows) if headers is None else take_spans(concat_spans(headers), rows).to_list()
    parsed = [read_headers(memoryview(one), 0, len(one), "replace") if one else () for one in sections]
    found = [
        DecodeFailure(int(offsets[row]), int(timestamps[row]), cause)
        for row, value, own_headers in zip(rows, pieces, parsed, strict=True)
        if (cause := diagnose_value(value, registered, own_headers, reads_lines=reads_lines)) is not None
    ]
    return found[-FAILURES_MAX:]


def diagnose_value(
    value: bytes | None, registered: SchemaCache = NO_SCHEMAS, headers: Headers = (), *, reads_lines: bool = False
) -> FailureCause | None:
    """Explain why a value cannot be decoded as a JSON object, Avro, Protobuf or a point. Return None if it can."""
    if value is None:
        return FailureCause("no value")
    if try_convert_point(value) is not None:
        return None if reads_lines else FailureCause(NEEDS_LINE_FORMAT)
    rest = strip_prefix(value)
    frame = find_record_frame(value, headers)
    if frame is not None and frame.is_binary(registered):
        cause = _diagnose_with_schema(value, frame, registered)
        is_json = cause is not None and frame.header_rest is not None and try_parse_object(rest) is not None
        return None if is_json else cause
    if is_too_deep(rest):
        return FailureCause(f"JSON nested more than {JSON_DEPTH_MAX} levels deep")
    needs_schema = frame is not None and frame.schema_id not in registered.kinds and is_json_lookalike(value)
    if try_parse_object(rest) is not None and not needs_schema:
        return None
    if frame is not None:
        missing_id = None if frame.schema_id in registered.kinds else frame.schema_id
        return FailureCause(f"not JSON, and written with schema {frame.schema_id} of a schema registry", missing_id)
    if reads_lines and rest.strip() and not rest.lstrip().startswith((b"{", b"[")):
        return FailureCause(f"not line protocol: {explain_value(value)}")
    return _diagnose_text(value, rest)


def _diagnose_with_schema(value: bytes, frame: Frame, registered: SchemaCache) -> FailureCause | None:
    try:
        document = frame.read(registered.reader(frame.schema_id), value)
    except UnreadableSchemaError as error:
        return FailureCause(f"schema {frame.schema_id} of the schema registry is unusable: {error}")
    except DamagedValueError as error:
        return FailureCause(f"does not match schema {frame.schema_id} of the schema registry: {error}")
    if document is None or isinstance(document, dict):
        return None
    return FailureCause(f"written with schema {frame.schema_id} of the schema registry, but not a record")


def _diagnose_text(value: bytes, rest: bytes) -> FailureCause:
    if not rest.strip():
        return FailureCause("empty")
    try:
        found: object = json.loads(rest.decode("utf-8", "surrogateescape"), strict=False)
    except json.JSONDecodeError as error:
        position = len(BOM_UTF8) * value.startswith(BOM_UTF8) + error.pos
        return FailureCause(f"not JSON: {error.msg} at character {position + 1}")
    except ValueError, RecursionError:
        return FailureCause("not JSON")
    return FailureCause(f"JSON, but {_KINDS.get(type(found), 'a number')} instead of an object")
