"""Reads a run as a source of events, using metadata where possible and row groups only where necessary.

A `RunFile` is created from its description in the manifest and does no I/O until needed. A summary of the entire run
comes from the manifest. Otherwise the footer is read. Row groups entirely inside a time range are served by its
aggregates (`store.runs.segment_tree`), and for the one or two that the range cuts, only the pages at the cut are
decoded.

Footers, decoded columns, pages and record payloads are cached (`store.runs.columns`), and so are the matches of
repeated filters (`store.runs.filter_matches`).
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial, reduce
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING, cast

import msgspec
import numpy as np

from ..closed_files import ClosedFile, PrefetchableFile
from ..encoding.arrow_buffers import from_numpy
from ..errors import DamagedIndexError, DamagedRunError
from ..index.tick_emission import Ledger
from ..limits.lazy import lazy_property
from ..limits.nonblocking import before_long_work
from ..limits.payload_size import check_payload_size
from ..limits.read_limit import charge_read
from ..model import summaries as aggregates
from ..model.block_merge import get_key, is_sorted, slice_column, take_rows
from ..model.blocks import Block, Column, Int32Array, Int64Array, StringValues
from ..model.dictionaries import find_members
from ..model.events import Record, TimeRange
from ..model.summaries import EMPTY_ATTRIBUTE, AttributeSummary, Edge, Summary, merge_attribute
from ..model.time_agreement import Agreement, TimeProfile, profile_times
from ..records.tables import Headers, RecordTable, table_to_records
from .columns import TIMES, WHOLE_RUN, DecodedCache, RunBlock, RunColumns
from .filter_matches import RunMatches
from .format import (
    BATCH_COLUMNS,
    KEY_COLUMNS,
    LEAF_EVENTS,
    LEDGER_KEY,
    LEDGER_PAGES_KEY,
    RECORD_COLUMNS,
    ROW_NUMBER,
    TRAILER_BYTES,
    RunFooter,
    compute_digest,
    decode_metadata,
    extract_keys,
    measure_footer,
    split_leaves,
    to_record_table,
    unpack_leaf,
)
from .gaps import GAPS_KEY, ErasedGaps
from .ledger_pages import LedgerPages, PageDirectory, to_ledger, to_matrix, write_pages
from .manifest import RunDescription, RunKind, SplitManifest
from .metadata import RunMetadata
from .parquet_schema import index_columns
from .run_records import RunRecords
from .series_reader import SeriesReader
from .stored_faults import decode_faults
from .tick_copy import PAGES_BYTES_MAX, TickCopy
from .timestamp_units import in_milliseconds
from .writer import DIGEST_MASK, compute_sha256

if TYPE_CHECKING:
    import pyarrow as pa
    import pyarrow.parquet as pq

    from .predicate_pushdown import Conditions

# The estimated memory of one attribute in a summary.
SUMMARY_BYTES = 512
# Arrow begins to open a file by reading this much of its end.
TAIL_BYTES = 64 << 10

NO_EVENTS = Block(np.empty(0, np.int64), np.empty(0, np.int32), np.empty(0, np.int64))

EdgeSummarizer = Callable[[int, TimeRange, Sequence[str]], "Summary"]


class RunFile:
    """One run of a historic split. It implements `store.model.sources.Source` and is thread-safe.

    A run with `remote` is read from there, and need not exist at `path`.
    """

    is_historic = True

    def __init__(
        self,
        path: Path,
        description: RunDescription,
        cache: DecodedCache | None = None,
        remote: ClosedFile | None = None,
    ) -> None:
        self.is_local = remote is None
        self.counted_faults = description.mistyped and decode_faults(description.mistyped)
        self.mistyped = self.counted_faults if description.counts_all_faults else None
        self._to_prefetch = remote if remote is not None and isinstance(remote, PrefetchableFile) else None
        self._path = path
        self._description = description
        self._cache = cache or DecodedCache()
        self._columns = RunColumns(path, description.size_bytes, self._cache, remote)
        self._summary = description.summary
        self.count = description.row_count
        self.span = description.span
        location = description.series
        self.series = (
            SeriesReader(path.name, location, self._summary, self._columns) if location and location.copied else None
        )
        self._times = {**description.times}

    @property
    def path(self) -> Path:
        return self._path

    @property
    def description(self) -> RunDescription:
        return self._description

    @property
    def is_late(self) -> bool:
        return self._description.kind is RunKind.LATE

    @property
    def group_count(self) -> int:
        return len(self._metadata.footer.groups)

    @property
    def footer(self) -> RunFooter:
        """Timesplit's footer, which matches the manifest. Raises DamagedRunError."""
        return self._metadata.footer

    @property
    def parquet_metadata(self) -> pq.FileMetaData:
        return self._metadata.file.metadata

    @property
    def cache_id(self) -> int:
        """The run's id in `DecodedCache.list_columns`."""
        return self._columns.cache_id

    def preload(self, name: str, groups: Iterable[int]) -> None:
        """Cache what `DecodedCache.list_columns` has listed for a column, as far as the run has it.

        Raises: DamagedRunError.
        """
        group_count = self.group_count
        if name not in self._columns.file.schema_arrow.names:
            return
        for group in groups:
            if group == WHOLE_RUN:
                self._columns.list_values(name)
            elif 0 <= group < group_count:
                self._columns.decode(group, [name])

    def prefetch(self) -> None:
        """Start to fetch the footer of a remote run, unless it has been read. This does not block."""
        if self._to_prefetch is not None and not self._columns.has_metadata:
            self._to_prefetch.prefetch(max(0, self._description.size_bytes - TAIL_BYTES), TAIL_BYTES)

    def has_nulls(self, attributes: Sequence[str]) -> bool:
        """Return whether any of these attributes may have nulls, by Parquet statistics. Raises DamagedRunError."""
        return next(self.find_null_groups(attributes, range(self.group_count)), None) is not None

    def is_full(self, attribute: str) -> bool:
        """Return True if the manifest shows that an attribute has no null. It has no summaries of text."""
        return self._summary.attributes.get(attribute, EMPTY_ATTRIBUTE).count == self.count

    def profile_times(self, name: str, cells_per_ms: int, *, may_read: bool) -> TimeProfile:
        """Describe a timestamp attribute. Before data format 9, only a scan, which is done once, shows an agreement."""
        if name not in self._times:
            known = self._summary.attributes[name]
            bounds = int(known.min or 0) // cells_per_ms, int(known.max or 0) // cells_per_ms
            if not (may_read and self.is_full(name) and bounds == (self.span.first_ms, self.span.end_ms - 1)):
                return TimeProfile(Agreement.NONE, *bounds)
            self._times[name] = profile_times(self.blocks(self.span, [name]), name, cells_per_ms)
        return self._times[name]

    def find_null_groups(self, attributes: Sequence[str], groups: Iterable[int]) -> Iterator[int]:
        """Yield those of the row groups in which any of these attributes may have nulls. Raises DamagedRunError."""
        file = self._columns.file
        column_indexes = index_columns(file.metadata)
        for group in groups:
            row_group = file.metadata.row_group(group)
            for name in attributes:
                statistics = row_group.column(column_indexes[name]).statistics
                if statistics is None or statistics.null_count is None or statistics.null_count > 0:
                    yield group
                    break

    def check_bytes(self) -> None:
        """Verify the file's size and SHA-256, and the location of its series copy. Raises DamagedRunError."""
        try:
            size, sha256 = self._path.stat().st_size, compute_sha256(self._path)
        except OSError as error:
            raise DamagedRunError(f"Cannot open run {self._path.name}: {error}") from error
        if size != self._description.size_bytes:
            raise DamagedRunError(
                f"{self._path.name}: the file has {size} bytes, but the manifest says {self._description.size_bytes}."
            )
        if sha256 != self._description.sha256:
            raise DamagedRunError(
                f"{self._path.name}: the SHA-256 is {sha256}, but the manifest says {self._description.sha256}."
            )
        if self.series is not None:
            self.series.check()

    def check(self) -> None:
        """Verify the file's size, SHA-256, row order and content digest. Raises DamagedRunError."""
        self.check_bytes()
        digest = count = 0
        for group in range(self.group_count):
            last: tuple[int, int, int] | None = None
            for rows in self._columns.scan(group, [*KEY_COLUMNS, *RECORD_COLUMNS, *BATCH_COLUMNS]):
                keys = extract_keys(rows)
                if not is_sorted(keys) or (last is not None and last >= get_key(keys, 0)):
                    raise DamagedRunError(f"{self._path.name}: row group {group} is out of order.")
                last = get_key(keys, -1)
                digest = (digest + compute_digest(rows)) & DIGEST_MASK
                count += rows.num_rows
        if (count, digest) != (self.count, self._description.digest):
            raise DamagedRunError(
                f"{self._path.name}: the file has {count} rows with digest {digest:#x}, but the manifest says"
                f" {self.count} rows with digest {self._description.digest:#x}."
            )

    def ledger(self) -> Ledger:
        """Read all the split's ticks and their event counts from a main run at once. Raises DamagedRunError."""
        return Ledger.concat([*map(to_ledger, self.ledger_pages.iter_matrices())])

    @lazy_property
    def ledger_pages(self) -> LedgerPages:
        """The ledger of a main run. One that is in the footer is divided into pages here. Raises DamagedRunError."""
        columns = self._columns
        if (packed := columns.metadata.find_entry(LEDGER_PAGES_KEY)) is None:
            directory, _ = _paginate_ledger(columns.metadata)
            return LedgerPages(directory, partial(_read_ledger_pages, columns), columns)
        try:
            directory, start = self._locate_pages(packed)
        except (DamagedIndexError, OSError) as error:
            raise DamagedRunError(f"{self._path.name}: {error}") from error
        return LedgerPages(directory, lambda at, length: columns.content.read(start + at, length), columns)

    def _locate_pages(self, packed: bytes) -> tuple[PageDirectory, int]:
        """Decode the directory of the ledger, and return it with the position of its pages."""
        directory, size = PageDirectory.unpack(decode_metadata(packed)), self._description.size_bytes
        footer_bytes = measure_footer(self._columns.content.read(size - TRAILER_BYTES, TRAILER_BYTES))
        return directory, size - footer_bytes - directory.size_bytes

    def copy_ticks(self, manifest: SplitManifest) -> TickCopy:
        """Verify a main run's ledger and gaps, and return them as stored. Raises DamagedRunError or OSError."""
        stored, keys = self._columns.file.metadata.metadata or {}, (LEDGER_KEY, LEDGER_PAGES_KEY, GAPS_KEY)
        metadata = {key: stored[key.encode()] for key in keys if key.encode() in stored}
        is_paged = LEDGER_PAGES_KEY in metadata
        if is_paged and self._locate_pages(metadata[LEDGER_PAGES_KEY])[0].size_bytes > PAGES_BYTES_MAX:
            raise DamagedRunError(f"The ledger of run {self._path.name} exceeds {PAGES_BYTES_MAX} bytes.")
        self.gaps()
        pages = self.ledger_pages.read_packed(manifest.boundary.tick(), manifest.last_tick.tick())
        return TickCopy(metadata, pages if is_paged else b"")

    def gaps(self) -> ErasedGaps:
        """Read the placeholders for the split's erased events from a main run. Raises DamagedRunError."""
        packed = self._columns.metadata.find_entry(GAPS_KEY)
        return ErasedGaps() if packed is None else ErasedGaps.unpack(decode_metadata(packed))

    def intervals(self) -> Int64Array:
        """Return exactly the run's offsets, as rows of (row group, partition, first offset, end offset)."""
        return self._metadata.intervals

    def group_extent(self, group: int) -> tuple[int, int, int]:
        """Return a row group's first timestamp, last timestamp and number of events."""
        known = self._metadata.footer.groups[group]
        return known.first[0], known.last[0], known.row_count

    def plan(self, span: TimeRange) -> tuple[int, int]:
        """Count the row groups that are entirely and partly inside a time range, without reading any of them."""
        if _covers(span, self.span):
            return self.group_count, 0
        first, end, edges = self.covered(span)
        return end - first, len(edges)

    def covered(self, span: TimeRange) -> tuple[int, int, list[int]]:
        """Return the range (first, end) of row groups entirely inside `span`, and the at most two that it cuts."""
        if not (groups := self.groups_in(span)):
            return 0, 0, []
        firsts, lasts = self._metadata.bounds
        start, end = groups.start, groups.stop
        edges: list[int] = []
        # Many row groups may share the timestamp at a bound, but at most one straddles each bound.
        if firsts[start] < span.first_ms:
            edges.append(start)
            start += 1
        if end > start and lasts[end - 1] >= span.end_ms:
            edges.append(end - 1)
            end -= 1
        return start, end, edges

    def blocks(
        self,
        span: TimeRange,
        attributes: Sequence[str],
        groups: Container[int] | None = None,
        conditions: Conditions | None = None,
    ) -> Iterator[Block]:
        """Yield the events in `span` as one block per row group, restricted to `groups` if given.

        Events that do not meet `conditions` may be left out, so a block may be empty. `attributes` may include `_key`
        and `_row`.
        """
        before_long_work()
        first, end, edges = self.covered(span)
        matches = None if conditions is None else self.open_matches(conditions)
        for group in sorted({*range(first, end), *edges}):
            if groups is not None and group not in groups:
                continue
            if matches is not None and (rows := matches.find_rows(group)) is not None:
                block = matches.read(group, rows, attributes) if len(rows) else NO_EVENTS
                yield take_rows(block, np.arange(*_rows_in(block.timestamps, span))) if group in edges else block
            elif group in edges:
                block = self._clipped_block(group, attributes, span)
                if len(block):
                    yield block
            else:
                yield self.read_row_group(group, attributes, conditions)

    def read_row_group(
        self,
        group: int,
        attributes: Sequence[str],
        conditions: Conditions | None = None,
        times: Int64Array | None = None,
    ) -> Block:
        """Read a row group, with `times` instead of its own. It may be empty if no event meets the conditions."""
        needed = (TIMES, *attributes) if times is None else attributes
        if conditions is not None and self._lacks_string(group, needed, conditions):
            return NO_EVENTS
        times, columns = self._read_columns(group, attributes, times)
        return RunBlock(times, columns, partial(self._columns.positions, group), slice(0, len(times)))

    def open_matches(self, conditions: Conditions) -> RunMatches | None:
        """Begin a scan that may use cached matches. The columns of the conditions must be stored in the file."""
        if not conditions.terms or (row_filter := conditions.row_filter) is None:
            return None
        return RunMatches(self._columns, self._cache, self._metadata.starts, row_filter)

    def list_values(self, name: str) -> StringValues | None:
        """Return the values of a string attribute or `_key`, or None if there are too many. Raises DamagedRunError."""
        return self._columns.list_values(name)

    def find_dictionary(self, name: str) -> Sequence[str] | None:
        """Return all strings of a column if they are known without reading the file."""
        return self._columns.find_dictionary(name)

    def has_many_strings(self, name: str) -> bool:
        """Return True if a string column is known to have tens of thousands of values. Raises DamagedRunError."""
        return self._columns.has_many_strings(name)

    def _lacks_string(self, group: int, attributes: Sequence[str], conditions: Conditions) -> bool:
        """Return True if a row group lacks a required string, which saves decoding its other columns."""
        if self._columns.are_cached(group, attributes):
            return False
        for name, value in conditions.equalities:
            if isinstance(value, str) and not _may_contain(self._columns.decode(group, [name])[0], value):
                return True
        return False

    def groups_in(self, span: TimeRange) -> range:
        """Return the row groups whose time bounds overlap `span`."""
        if span.is_empty or self.count == 0:
            return range(0)
        firsts, lasts = self._metadata.bounds
        return range(bisect_left(lasts, span.first_ms), bisect_left(firsts, span.end_ms))

    def prune(self, groups: Sequence[int], conditions: Conditions) -> Sequence[int]:
        """Return those of the row groups that may have matching events. Raises DamagedRunError."""
        if not (conditions and groups):
            return groups
        metadata = self._metadata
        return metadata.pruner.prune(groups, metadata.group_summaries, conditions)

    def summary(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        return self._summarize(span, attributes, has_edges=True)

    def sums(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        """Aggregate like `summary`, but possibly without first and last values, which need more columns."""
        return self._summarize(span, attributes, has_edges=False)

    def _summarize(self, span: TimeRange, attributes: Sequence[str], *, has_edges: bool) -> Summary:
        known = self._summary.attributes
        # Strings have no aggregates in the footer.
        is_known = all(name in known for name in attributes)
        if is_known and (self.count == 0 or _covers(span, self.span)):
            return _only(self._summary, attributes)
        if not is_known:
            summaries = (aggregates.summarize_block(block, attributes) for block in self.blocks(span, attributes))
            return aggregates.merge_all(summaries, attributes)
        summarize_edge: EdgeSummarizer = partial(self._summarize_edge, has_edges=has_edges)
        if any(isinstance(known[name].min, bool) for name in attributes):
            summarize_edge = self._summarize_edge_by_scan
        cache_key, size = (
            f"{span.first_ms} {span.end_ms} {has_edges} {attributes}",
            SUMMARY_BYTES * (1 + len(attributes)),
        )
        # Dashboards request the same windows repeatedly, so the result is cached.
        return self._columns.cached(
            0, cache_key, size, partial(self._summarize_range, span, attributes, summarize_edge)
        )

    def _summarize_range(self, span: TimeRange, attributes: Sequence[str], summarize_edge: EdgeSummarizer) -> Summary:
        """Aggregate over part of the run. Every attribute must have aggregates in the footer."""
        first, end, edges = self.covered(span)
        parts = [summarize_edge(group, span, attributes) for group in edges]
        found = {
            name: reduce(
                merge_attribute,
                (part.attributes[name] for part in parts),
                self._metadata.get_tree(name).merge_range(first, end),
            )
            for name in attributes
        }
        return aggregates.Summary(self._count_events(first, end) + sum(part.count for part in parts), found)

    def _summarize_edge_by_scan(self, group: int, span: TimeRange, attributes: Sequence[str]) -> Summary:
        """Aggregate the part of a row group inside `span` by decoding its columns. This works for every type."""
        return aggregates.summarize_block(self._clipped_block(group, attributes, span), attributes)

    def _summarize_edge(self, group: int, span: TimeRange, attributes: Sequence[str], *, has_edges: bool) -> Summary:
        """Aggregate numeric attributes over the part of a row group inside `span`, from leaves and edge pages."""
        known = self._metadata.footer.groups[group]
        first = 0 if known.first[0] >= span.first_ms else self._columns.row_at(group, span.first_ms)
        end = known.row_count if known.last[0] < span.end_ms else self._columns.row_at(group, span.end_ms)
        leaves = split_leaves(known)
        # Find the leaves entirely inside the range. The last leaf of a row group may be short.
        leaf_end = len(leaves) if end == known.row_count else min(end // LEAF_EVENTS, len(leaves))
        inner = range(-(-first // LEAF_EVENTS), leaf_end)
        rest = [(first, end)]
        if inner:
            rest = [(first, inner.start * LEAF_EVENTS), (min(inner.stop * LEAF_EVENTS, end), end)]
        summaries = [unpack_leaf(leaves[leaf], attributes) for leaf in inner]
        found = dict[str, AttributeSummary]()
        for name in attributes:
            parts = [summary.attributes[name] for summary in summaries]
            for start, stop in rest:
                for row, column in self._columns.read_range(group, name, start, stop):
                    part = aggregates.summarize_numbers(column)
                    parts.append(self._with_edges(part, column, group, row) if has_edges else part)
            found[name] = reduce(merge_attribute, parts, EMPTY_ATTRIBUTE)
        return aggregates.Summary(end - first, found)

    def _with_edges(self, summary: AttributeSummary, column: Column, group: int, start: int) -> AttributeSummary:
        """Add the first and last value to a column's summary. The column begins at row `start` of the row group."""
        if not summary.count:
            return summary
        rows = (0, len(column) - 1) if column.is_null is None else np.flatnonzero(~column.is_null)[[0, -1]].tolist()
        first, last = (
            Edge(self._columns.event_key(group, start + row), aggregates.value_at(column, row)) for row in rows
        )
        return msgspec.structs.replace(summary, first=first, last=last)

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        return table_to_records(self.table(partitions, offsets))

    def table(self, partitions: Int32Array, offsets: Int64Array) -> RecordTable[Headers]:
        """Fetch the records at these partitions and offsets as a table. Raises BeyondAllowanceError."""
        return to_record_table(self.rows(self.rows_at(partitions, offsets), [*KEY_COLUMNS, *RECORD_COLUMNS]))

    def rows_at(self, partitions: Int32Array, offsets: Int64Array) -> Int64Array:
        """Return the row numbers of events by partition and offset. Raises DamagedRunError if one is missing."""
        rows = np.full(len(offsets), -1, np.int64)
        for partition in np.unique(partitions).tolist():
            in_partition = np.flatnonzero(partitions == partition)
            spans = self._metadata.intervals[self._metadata.intervals[:, 1] == partition]
            spans = spans[np.argsort(spans[:, 2])]
            at = spans[:, 2].searchsorted(offsets[in_partition], "right") - 1
            if len(spans) == 0 or bool((at < 0).any()) or bool((offsets[in_partition] >= spans[at, 3]).any()):
                raise DamagedRunError(
                    f"Run {self._path.name} does not contain a requested offset of partition {partition}."
                )
            groups = spans[at, 0]
            for group in np.unique(groups).tolist():
                in_group = in_partition[groups == group]
                rows[in_group] = self._metadata.starts[group] + self._rows_in_group(group, partition, offsets[in_group])
        return rows

    def record_parts(self, rows: Int64Array) -> RunRecords:
        """Return these rows as the input of an attribute decoder."""
        return RunRecords(len(rows), lambda name: self.rows(rows, [name]).column(name))

    def rows(self, rows: Int64Array, names: Sequence[str], *, is_bounded: bool = False) -> pa.Table:
        """Read the named columns of these rows, in the given order.

        Raises BeyondAllowanceError, and with `is_bounded` OverflowError if the rows are too large together.
        """
        import pyarrow as pa

        order = np.argsort(rows, kind="stable")
        ordered = rows[order]
        groups = self._metadata.starts.searchsorted(ordered, "right") - 1
        ends = np.append(np.flatnonzero(np.diff(groups)) + 1, len(rows))
        parts: list[pa.Table] = []
        start = total_bytes = 0
        for end in ends.tolist() if len(rows) else []:
            group = int(groups[start])
            inside = (ordered[start:end] - self._metadata.starts[group]).astype(np.int64, copy=False)
            taken = [self._columns.take(group, name, inside) for name in names]
            size_bytes = sum(one.nbytes for name, one in zip(names, taken, strict=True) if name in RECORD_COLUMNS)
            charge_read(size_bytes)
            if is_bounded:
                check_payload_size(total_bytes := total_bytes + size_bytes, len(rows))
            parts.append(pa.table(taken, names=list(names)))
            start = end
        if not parts:
            return in_milliseconds(self._columns.file.schema_arrow.empty_table().select(list(names)))
        table = pa.concat_tables(parts)
        if np.array_equal(order, np.arange(len(rows))):
            return table
        back = np.empty(len(rows), np.int64)
        back[order] = np.arange(len(rows))
        return table.take(from_numpy(back))

    def raw_groups(self, names: Sequence[str] | None = None) -> Iterator[pa.Table]:
        """Yield each row group as a table with these or all stored columns, for rewrites, exports and checks."""
        for group in range(self.group_count):
            yield self._columns.read(group, self._columns.file.schema_arrow.names if names is None else names)

    def close(self) -> None:
        """Close the file and drop its cache entries. Only the owner may call this, when no query uses the run."""
        self._columns.close()

    def release_descriptors(self) -> None:
        """Close the file until it is read again. This is safe while queries use the run."""
        self._columns.release_descriptors()

    @property
    def _metadata(self) -> RunMetadata:
        """The parsed footer, once it is known to match the manifest. Raises DamagedRunError."""
        footer = (metadata := self._columns.metadata).footer
        if footer.row_count != self.count or footer.digest != self._description.digest:
            raise DamagedRunError(
                f"{self._path.name}: the footer has {footer.row_count} rows with digest {footer.digest:#x}, but the"
                f" manifest says {self.count} rows with digest {self._description.digest:#x}."
            )
        return metadata

    def _count_events(self, first: int, end: int) -> int:
        """Count the events in the row groups [first, end)."""
        starts = self._metadata.starts
        return int((self.count if end == len(starts) else starts[end]) - starts[first]) if first < end else 0

    def _read_columns(
        self, group: int, attributes: Sequence[str], given: Int64Array | None = None
    ) -> tuple[Int64Array, dict[str, Column]]:
        # The row number is not stored in the file.
        stored = [name for name in attributes if name != ROW_NUMBER]
        found = self._columns.decode(group, [TIMES, *stored] if given is None else stored)
        times = found.pop(0) if given is None else Column(given)
        columns = dict(zip(stored, found, strict=True))
        if len(stored) < len(attributes):
            start = int(self._metadata.starts[group])
            columns[ROW_NUMBER] = Column(np.arange(start, start + len(times), dtype=np.int64))
        return cast("Int64Array", times.values), columns

    def _clipped_block(self, group: int, attributes: Sequence[str], span: TimeRange) -> RunBlock:
        times, columns = self._read_columns(group, attributes)
        at = slice(*_rows_in(times, span))
        columns = {name: slice_column(column, at) for name, column in columns.items()}
        return RunBlock(times[at], columns, partial(self._columns.positions, group), at)

    def _rows_in_group(self, group: int, partition: int, offsets: Int64Array) -> Int64Array:
        partitions, stored = self._columns.positions(group)
        rows = np.flatnonzero(partitions == partition)
        order = np.argsort(stored[rows], kind="stable")
        return rows[order[stored[rows][order].searchsorted(offsets)]]


@dataclass(frozen=True, slots=True)
class OpenSplit:
    """A historic split's manifest, with its runs as sources."""

    manifest: SplitManifest
    runs: Sequence[RunFile]

    @property
    def main(self) -> RunFile:
        return next(run for run in self.runs if not run.is_late)


def open_split(
    folder: Path, manifest: SplitManifest, cache: DecodedCache | None = None, remote: Sequence[ClosedFile] = ()
) -> OpenSplit:
    """Create readers for the runs of a split, without doing any I/O yet. `remote` has one file per run, or none."""
    cache = cache or DecodedCache()
    runs = zip(manifest.runs, remote or [None] * len(manifest.runs), strict=True)
    return OpenSplit(manifest, [RunFile(folder / run.name, run, cache, file) for run, file in runs])


def _paginate_ledger(metadata: RunMetadata) -> tuple[PageDirectory, bytes]:
    """Divide a ledger that is in the footer into pages, which are cached with the footer. Raises DamagedRunError."""
    before_long_work()
    if (packed := metadata.find_entry(LEDGER_KEY)) is None:
        raise DamagedRunError(f"Run {metadata.name} has no ledger of ticks.")
    try:
        ledger = Ledger.unpack(decode_metadata(packed))
    except DamagedIndexError as error:
        raise DamagedRunError(f"{metadata.name}: {error}") from error
    directory = write_pages([to_matrix(ledger)], ledger.partition_count, file := BytesIO())
    metadata.ledger_pages = pages = file.getvalue()
    return directory, pages


def _read_ledger_pages(columns: RunColumns, position: int, length: int) -> bytes:
    metadata = columns.metadata
    return (metadata.ledger_pages or _paginate_ledger(metadata)[1])[position : position + length]


def _covers(span: TimeRange, inner: TimeRange) -> bool:
    return span.first_ms <= inner.first_ms and inner.end_ms <= span.end_ms


def _may_contain(column: Column, text: str) -> bool:
    strings = column.dictionary or ()
    codes = find_members(frozenset([text]), strings, 0, len(strings))
    return any(np.count_nonzero(column.values == code) for code in codes)


def _rows_in(timestamps: Int64Array, span: TimeRange) -> tuple[int, int]:
    """Return the range [first, end) of the sorted timestamps that are in `span`."""
    first, end = timestamps.searchsorted([span.first_ms, span.end_ms]).tolist()
    return first, end


def _only(summary: Summary, attributes: Sequence[str]) -> Summary:
    chosen: dict[str, AttributeSummary] = {
        name: summary.attributes.get(name, aggregates.EMPTY_ATTRIBUTE) for name in attributes
    }
    return aggregates.Summary(summary.count, chosen)
