"""Finds the events whose attributes are null because their writer schema was unknown when they were decoded.

Indexes and manifests record only which schema ids were missing somewhere in them. These scans decide whether an event
that a query can see is affected. They block, and belong in a worker thread.
"""

from collections.abc import Callable, Container, Iterator
from pathlib import Path

import numpy as np

from ..decoding.lenient_json import is_json_payload, strip_prefix
from ..decoding.record_parts import ParsedRecords, RecordParts
from ..decoding.registry_framing import SCHEMA_ID_HEADERS, all_null_mask, group_by_frame, take_spans
from ..decoding.schema_cache import SchemaId
from ..model.events import ALL_TIME, TimeRange
from ..model.field_paths import RecordPart
from ..model.schema import Schema
from ..model.sources import Source
from ..runs.manifest import SplitManifest
from ..runs.reader import ROW_NUMBER, RunFile, open_split

FETCH_EVENTS = 1_024

IsMissing = Callable[[SchemaId], bool]


def missing_in_run(
    run: RunFile, visible: Source, schema: Schema, span: TimeRange, is_missing: IsMissing
) -> Iterator[SchemaId]:
    """Yield the missing schema ids that a run's events need for the attributes of `schema`.

    `visible` is the run without its deleted and erased events.
    """
    parts = _group_columns(schema.read())
    for block in visible.blocks(span, [ROW_NUMBER]):
        if len(block):
            records = run.record_parts(block.columns[ROW_NUMBER].values.astype(np.int64, copy=False))
            for part in parts:
                yield from _missing_ids(records, schema, part, is_missing)


def find_used_schemas(folder: Path, manifest: SplitManifest, ids: Container[SchemaId]) -> set[SchemaId]:
    """Return those of `ids` from which some stored attribute of a split was decoded. Raises DamagedRunError."""
    found: set[SchemaId] = set()
    if (schema := manifest.schema) is None:
        return found
    parts = _group_columns(schema)
    for run in open_split(folder, manifest).runs:
        for part, names in parts.items():
            for block in run.blocks(ALL_TIME, [ROW_NUMBER, *names]):
                is_decoded = ~all_null_mask([block.columns[name] for name in names], len(block))
                if len(rows := block.columns[ROW_NUMBER].values[is_decoded].astype(np.int64, copy=False)):
                    found.update(_missing_ids(run.record_parts(rows), schema, part, ids.__contains__))
        run.close()
    return found


def missing_in_index(source: Source, schema: Schema, span: TimeRange, is_missing: IsMissing) -> Iterator[SchemaId]:
    """Yield the missing schema ids of the events that have no attribute from their value, or none from their key."""
    parts = _group_columns(schema)
    for block in source.blocks(span, [name for names in parts.values() for name in names]):
        for part, names in parts.items():
            empty = np.flatnonzero(all_null_mask([block.columns[name] for name in names], len(block)))
            for first in range(0, len(empty), FETCH_EVENTS):
                rows = empty[first : first + FETCH_EVENTS]
                records = ParsedRecords(source.records(block.partitions[rows], block.offsets[rows]))
                yield from _missing_ids(records, schema, part, is_missing)


def _group_columns(schema: Schema) -> dict[RecordPart, list[str]]:
    """Return the columns that are decoded from the value and from the key, if there are any."""
    parts: dict[RecordPart, list[str]] = {}
    for column in schema.attributes:
        if column not in schema.computed and (part := schema.field(column).path.part) in SCHEMA_ID_HEADERS:
            parts.setdefault(part, []).append(column)
    return parts


def _missing_ids(records: RecordParts, schema: Schema, part: RecordPart, is_missing: IsMissing) -> Iterator[SchemaId]:
    data = records.read_values() if part is RecordPart.VALUE else records.read_keys()
    headers = records.find_header(SCHEMA_ID_HEADERS[part]) if schema.reads_header_ids else None
    frames = group_by_frame(data, headers, np.arange(records.count))
    for frame, rows in frames.items():
        if is_missing(frame.schema_id) and not all(
            is_json_payload(strip_prefix(piece or b"")) for piece in take_spans(data, rows).to_list()
        ):
            yield frame.schema_id
