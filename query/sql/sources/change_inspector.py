"""Finds the rows of `__latest` that differ from the table whose changes the topic has (docs/decisions/0139)."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import numpy as np
from msgspec.structs import replace

from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot
from sharding.errors import SchemaUnavailableError
from store.decoding.change_marks import (
    DELETION_EVENT_HINT,
    NO_VERSION,
    PLACEHOLDER_HINT,
    WHOLE_PLACEHOLDERS,
    read_envelope_schema,
)
from store.decoding.connect_types import ENVELOPE_PAYLOAD
from store.decoding.registry_framing import SCHEMA_ID_HEADERS, find_frame
from store.decoding.schema_cache import SchemaKind
from store.decoding.table_versions import AFTER, TableVersion, parse_avro_version, parse_connect_version
from store.encoding.arrow_buffers import from_numpy, to_numpy
from store.inspection.column_changes import ColumnChange, find_change, select_comparable
from store.model.block_merge import slice_block
from store.model.blocks import Block, BoolArray, Column
from store.model.events import TimeRange
from store.model.field_paths import FieldPath, RecordPart, Step
from store.model.fields import AttributeType, Field
from store.model.queries import EventsQuery, Order
from store.query.arrow_results import EventsStream
from store.query.change_summary import ChangeSummary, Place, VersionUse, order_versions
from store.query.column_arrays import to_arrow_array
from store.query.key_scan import Rows, mark_values
from store.query.latest_records import LatestRecords
from store.query.latest_source import LatestSource
from store.query.payloads import fetch_pieces
from store.query.planner import PlanCounts
from store.query.remote_source import read_event_keys
from store.runs.format import column_to_spans
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS

from ...decoding.decoder import PAYLOAD, RecordDecoder

if TYPE_CHECKING:
    import pyarrow as pa

TOMBSTONE_WAIT_MS: Final = 10_000
NEWEST_RECORDS: Final = 100
"""This many of the topic's records are searched for a column that none of the chosen ones has."""
EVENT_ROOTS: Final[Sequence[tuple[Step, ...]]] = ((ENVELOPE_PAYLOAD,), ())
"""The paths of a change event in a record, with Connect's envelope and without."""
_ROW_ROOTS: Final[Sequence[tuple[Step, ...]]] = (*((*root, AFTER) for root in EVENT_ROOTS), *EVENT_ROOTS)
"""The possible paths of the row in a record whose schema is not known."""
_COLUMN_BYTES: Final = 300
"""The approximate memory of a column in a cached version."""
_CONFIRMED_RECORDS: Final = 16_384
_MISSING_SCHEMAS_MAX: Final = 8
"""After this many missing schemas, a topic's values are taken for binary data that only seems to name them."""
_EVENT_FIELDS: Final = {
    f"{len(root)} {name}": Field(kind, FieldPath((*root, *steps)))
    for root in EVENT_ROOTS
    for name, kind, steps in (
        ("op", AttributeType.STRING, ("op",)),
        ("after", AttributeType.JSON, (AFTER,)),
        ("connector", AttributeType.STRING, ("source", "connector")),
    )
}


class AffectedRows(NamedTuple):
    row_count: int
    example: Place


class MissingColumn(NamedTuple):
    """The `versions` that lack a column's values, and the `rows` of those in the time range, if it has any.

    `absent_versions` also has those in which null seems to be the right value.
    """

    change: ColumnChange
    root: tuple[Step, ...]
    versions: frozenset[int]
    absent_versions: frozenset[int]
    rows: AffectedRows | None


class ChangeInspector:
    """Inspects the chosen records of one topic for one statement. Create it on the event loop. Its methods block."""

    def __init__(self, node: NodeApi, topic: str, snapshot: StreamSnapshot, latest: LatestRecords) -> None:
        self.topic: Final = topic
        self._source: Final = cast("LatestSource", latest.plan.sources[0])
        self._snapshot = snapshot
        self._summary = latest.changes
        self._now_ms = node.now_ms()
        self._append_times = snapshot.list_append_times()
        self._decoder = RecordDecoder(node.topics.get(topic), node.streams.writer_schemas)
        self._registered = node.streams.writer_schemas.registered
        self._parsed: dict[int, TableVersion | None] = {}
        self._uses = ChangeSummary(dict(latest.changes.versions))
        self._has_read_newest = False
        self._missing_schema_count = 0
        self._ordered: dict[int, TableVersion] | None = None

    @property
    def row_count(self) -> int:
        return self._source.count

    def has_findings(self, fields: Sequence[Field], span: TimeRange) -> bool:
        """Return whether a statement that may read these fields needs a closer look."""
        self.find_columns(fields)
        for field in fields:
            missing = self.find_missing(field, span)
            if (missing is not None and missing.rows is not None) or self.find_placeholders(field, span):
                return True
        return self.find_deletion_events(span) is not None

    # Versions

    def find_columns(self, fields: Iterable[Field]) -> None:
        """Look for further versions if the chosen records lack one of these fields altogether."""
        for field in fields:
            versions = self.list_versions().values()
            is_in_row = any(version.name_column(field) is not None for version in versions)
            if is_in_row and not any(version.has_field(field) for version in versions):
                self._read_newest()

    def find_missing(self, field: Field, span: TimeRange) -> MissingColumn | None:
        by_hash = self.list_versions()
        changes: dict[int, ColumnChange] = {}
        for family in select_comparable(by_hash, field):
            versions = [*family.values()]
            for position, key in enumerate(family):
                change = find_change(versions, position, field)
                if change is not None:
                    changes[key] = change
        if not changes:
            return None

        chosen = self._summary.versions
        affected = [key for key in changes if key in chosen and chosen[key].overlaps(span)]
        explained = (affected or [*changes])[-1]
        rows = None
        if affected:
            rows = AffectedRows(sum(chosen[key].row_count for key in affected), chosen[explained].newest)
        absent = frozenset(key for key, version in by_hash.items() if not version.has_field(field))
        return MissingColumn(changes[explained], by_hash[explained].root, frozenset(changes), absent, rows)

    def is_obsolete(self, field: Field) -> bool:
        """Return whether neither the newest known version nor any chosen record has a field."""
        by_hash = self.list_versions()
        keys = {*self._summary.versions, *[*by_hash][-1:]}
        return not any(version.has_field(field) for key, version in by_hash.items() if key in keys)

    def list_versions(self) -> dict[int, TableVersion]:
        """Return the known versions of the source table by their hashes, oldest first."""
        if self._ordered is None:
            self._parse_chosen()
            versions = {key: version for key, version in self._parsed.items() if version is not None}
            order = order_versions({key: self._uses.versions[key] for key in versions})
            self._ordered = {key: versions[key] for key in order}
        return self._ordered

    def _parse_chosen(self) -> None:
        cache = self._snapshot.prefix and self._snapshot.prefix.cache
        chosen = self._summary.versions
        for key in sorted(chosen, key=lambda key: chosen[key].row_count, reverse=True):
            if key in self._parsed:
                continue
            cached = cast("tuple[TableVersion | None] | None", cache and cache.get(("table version", key)))
            if cached:
                self._parsed[key] = cached[0]
                continue
            if self._missing_schema_count >= _MISSING_SCHEMAS_MAX:
                continue
            time_ms, offset, partition = chosen[key].newest
            event = Block(np.array([time_ms]), np.array([partition], np.int32), np.array([offset]))
            batch = self._fetch(event)
            version, is_final = self._parse(batch)
            self._parsed[key] = version
            if not is_final:
                self._missing_schema_count += 1
            elif cache:
                column_count = 0 if version is None else len(version.columns)
                cache.put(("table version", key), (version,), _COLUMN_BYTES * (1 + column_count))

    def _read_newest(self) -> None:
        if self._has_read_newest:
            return
        self._has_read_newest = True
        self._ordered = None
        query = EventsQuery(
            columns=(*EVENT_KEY_COLUMNS, *PAYLOAD), order=Order.TIME_DESCENDING, limit_count=NEWEST_RECORDS
        )
        for batch in EventsStream(replace(self._snapshot.scan_plan, counts=PlanCounts()), query):
            times, partitions, offsets = read_event_keys(batch)
            keys, rows = np.unique(mark_values(batch["_value"], batch["_headers"]).versions, return_index=True)
            for key, row in zip(keys.tolist(), rows.tolist(), strict=True):
                if key == NO_VERSION:
                    continue
                place = Place(int(times[row]), int(offsets[row]), int(partitions[row]))
                self._uses.add_version(key, VersionUse(0, place, place.time_ms, {place.partition: place}))
                if key not in self._parsed:
                    self._parsed[key], _ = self._parse(batch.slice(row, 1))

    def _parse(self, record: pa.RecordBatch) -> tuple[TableVersion | None, bool]:
        """Return the version of a record, and whether that is final. It is not while its schema is missing."""
        value = cast("bytes", record["_value"][0].as_py())
        schema_text = read_envelope_schema(value)
        if schema_text is not None:
            return parse_connect_version(schema_text), True

        headers = {header["key"]: header["value"] for header in record["_headers"][0].as_py() or ()}
        frame = find_frame(value, headers.get(SCHEMA_ID_HEADERS[RecordPart.VALUE]))
        if frame is None:
            return None, True
        if frame.schema_id not in self._registered.kinds:
            # A statement that needs the record's fields fails or warns by itself without the schema.
            with suppress(SchemaUnavailableError):
                self._decoder.decode(record, _EVENT_FIELDS)
        kind = self._registered.kinds.get(frame.schema_id)
        outline = self._registered.find_outline(frame.schema_id) if kind is SchemaKind.AVRO else None
        if outline is None or len(outline.roots) != 1:
            return None, kind is not None
        (root,) = outline.roots.values()
        return parse_avro_version(root), True

    # Hints

    def find_placeholders(self, field: Field, span: TimeRange) -> AffectedRows | None:
        """Find the rows in which a field is, contains or is part of Debezium's placeholder."""
        rows = self._select_hinted(PLACEHOLDER_HINT, span)
        if field.path.part is not RecordPart.VALUE or not len(rows):
            return None
        fields = {"field": Field(AttributeType.JSON, field.path, binding=field.binding)}
        # The placeholder replaces a whole map or array, whose members do not show it.
        column_path = self._find_column_path(field.path)
        if column_path != field.path:
            fields["column"] = Field(AttributeType.JSON, column_path)

        def has_placeholder(columns: Mapping[str, Column]) -> BoolArray:
            decoded = [column_to_spans(to_arrow_array(columns[name])) for name in fields]
            return np.any([texts.find_text(text.encode()) for texts in decoded for text in WHOLE_PLACEHOLDERS], axis=0)

        return _count_rows(self._confirm(rows, ("placeholder", *fields.values()), fields, has_placeholder))

    def _find_column_path(self, path: FieldPath) -> FieldPath:
        """Return the path of the source table's column that a path leads into, or else the path itself."""
        roots = [version.root for version in self.list_versions().values()] or _ROW_ROOTS
        depths = [len(root) for root in roots if path.steps[: len(root)] == root]
        return FieldPath(path.steps[: max(depths) + 1]) if depths else path

    def find_deletion_events(self, span: TimeRange) -> AffectedRows | None:
        """Find the rows that are Debezium's events for a deletion, and whose tombstone is overdue."""
        rows = self._select_hinted(DELETION_EVENT_HINT, span)
        if not len(rows):
            return None
        rows = rows.compress(self._estimate_arrivals(rows["place"]) <= self._now_ms - TOMBSTONE_WAIT_MS)
        try:
            return _count_rows(self._confirm(rows, "deletion event", _EVENT_FIELDS, _is_deletion_event))
        except SchemaUnavailableError:
            return None  # A statement that reads no field does not depend on the registry.

    def _estimate_arrivals(self, places: Rows) -> np.ndarray[tuple[int], np.dtype[np.int64]]:
        """A timestamp may be much older than its record, so the last record of a partition is timed by its append."""
        arrivals = places["time_ms"].copy()
        prefix = self._snapshot.prefix
        # The log may end with a transaction's marker or with aborted records, which only the index excludes.
        last_offsets = self._source.list_last_offsets()
        if last_offsets is None:
            last_offsets = [end_offset - 1 for end_offset in prefix.end_offsets] if prefix else []
        for partition, appended_ms in enumerate(self._append_times):
            is_own = places["partition"] == partition
            arrivals[is_own] = np.minimum(arrivals[is_own], appended_ms)
            if partition < len(last_offsets):
                arrivals[is_own & (places["offset"] == last_offsets[partition])] = appended_ms
        return arrivals

    def _select_hinted(self, hint: int, span: TimeRange) -> Rows:
        rows = self._summary.hinted
        times = rows["place"]["time_ms"]
        return rows.compress((rows["hints"] & hint != 0) & (times >= span.first_ms) & (times < span.end_ms))

    def _confirm(
        self,
        rows: Rows,
        name: Hashable,
        fields: Mapping[str, Field],
        test: Callable[[Mapping[str, Column]], BoolArray],
    ) -> Rows:
        """Return the rows whose decoded fields pass a test. Its results are cached by record under the `name`."""

        def decode(events: Block, _: Sequence[Hashable]) -> list[Any]:
            return [from_numpy(test(self._decoder.decode(self._fetch(events), fields).columns))]

        def read(part: slice) -> BoolArray:
            piece = slice_block(events, part.start, part.stop)
            key = name, self._decoder.describe_settings()
            return to_numpy(self._source.read_columns(piece, [key], decode)[0])

        places = rows["place"]
        events = Block(places["time_ms"].copy(), places["partition"].copy(), places["offset"].copy())
        masks = [np.zeros(0, np.bool_), *fetch_pieces(len(rows), read, _CONFIRMED_RECORDS)]
        return rows.compress(np.concatenate(masks))

    def _fetch(self, events: Block) -> pa.RecordBatch:
        import pyarrow as pa

        keys = map(from_numpy, (events.timestamps, events.partitions, events.offsets))
        payload = self._source.fetch_uncached(events, PAYLOAD)
        return pa.RecordBatch.from_arrays([*keys, *payload], names=[*EVENT_KEY_COLUMNS, *PAYLOAD])


def _is_deletion_event(columns: Mapping[str, Column]) -> BoolArray:
    masks: list[BoolArray] = []
    for root in EVENT_ROOTS:
        op, after, connector = (to_arrow_array(columns[f"{len(root)} {name}"]) for name in ("op", "after", "connector"))
        is_deletion = np.array([value == "d" for value in op.to_pylist()], np.bool_)  # pyright: ignore[reportUnnecessaryComparison] - the stubs assume structs
        masks.append(is_deletion & to_numpy(after.is_null()) & to_numpy(connector.is_valid()))
    return np.any(masks, axis=0)


def _count_rows(rows: Rows) -> AffectedRows | None:
    if not len(rows):
        return None
    time_ms, partition, offset = rows["place"][-1].item()
    return AffectedRows(len(rows), Place(time_ms, offset, partition))
