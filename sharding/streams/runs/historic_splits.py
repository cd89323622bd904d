"""A topic's sealed history on this node: the manifests from the catalog, and their lazily opened runs.

A split is *published* once the catalog has its manifest. It is *historic* on a node once the node also has its runs and
those of all earlier splits. Until then, the live index keeps its events, so that no event is missing or duplicated.

That applies to a node that has the *whole* topic. Any other node treats a split as historic once it is published, and
reads the runs that it lacks through their holders.

An *evicted* split has no holder. Every node opens it with its runs in the bucket, and counts it as being here. A
*lost* split counts as being here too, so that it holds up neither later splits nor moves, but reading it fails.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from operator import attrgetter
from pathlib import Path

import numpy as np

from store.closed_files import ClosedFile
from store.decoding.record_parts import RecordParts
from store.decoding.registry_framing import MISSING_SCHEMAS_MAX
from store.decoding.schema_cache import NO_SCHEMAS, MissingCheck, SchemaCache, SchemaId, SchemaKind
from store.decoding.schema_ids import find_schema_ids
from store.index.filtered_source import FilteredSource
from store.index.tick_emission import Ledger, Totals, no_totals
from store.limits.lazy import lazy_property
from store.model.block_merge import take_rows
from store.model.blocks import Block, Int64Array
from store.model.events import ALL_TIME, TimeRange
from store.model.schema import Schema
from store.model.sorted_sets import mask_members
from store.model.sources import Source
from store.model.ticks import Tick, no_tick
from store.query.undecoded_events import missing_in_run
from store.records.erasure_ledger import ErasureLedger, MissedErasures, make_split_name
from store.records.erasures import cover_times, join_erasures, may_overlap
from store.runs.columns import DecodedCache
from store.runs.erased_lookup import ErasuresByPartition, erased_offsets
from store.runs.ledger_pages import PageFilter
from store.runs.manifest import SplitManifest
from store.runs.reader import OpenSplit, RunFile, open_split
from store.runs.record_cache import RecordCache
from store.runs.schema_evolution import EvolvedRun, adapt_run
from store.runs.stale_columns import find_stale_columns

from ...api.backups import Origin
from ...cluster.catalog import ManifestRecord
from ...cluster.remote_catalog import RemoteObject, RemoteSplit
from ...errors import LostSplitError
from ...files.registry import FileRegistry, Pin
from ..views.rank_ranges import RankRange
from ..views.sealed_late_events import FIRST_LATE_SOURCE, SealedLateEvents


def is_decoded_differently(manifest: SplitManifest, schema: Schema, registered: SchemaCache) -> bool:
    """Return whether a split has other attributes than the schema or stale ones, or lacked a known writer schema."""
    is_changed = manifest.column_definitions != schema.column_definitions
    return is_changed or any(map(registered.can_read, manifest.missing_schemas)) or bool(find_stale_columns(manifest))


@dataclass(slots=True)
class _VisibleRuns:
    deleted_ends: Sequence[int]
    schema: Schema | None
    runs: Sequence[Source]


class HistoricSplit:
    """One published split whose runs are on this node, or else are the `objects`, which `remote` reads."""

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        folder: Path,
        manifest: SplitManifest,
        cache: DecodedCache,
        registered: SchemaCache = NO_SCHEMAS,
        *,
        objects: Sequence[RemoteObject] = (),
        remote: Sequence[ClosedFile] = (),
        check_missing: MissingCheck | None = None,
    ) -> None:
        self.manifest = manifest
        self.objects = objects
        self.is_evicted = bool(objects)
        self.span = manifest.span
        self._cache = cache
        self._registered = registered
        self._check_missing = check_missing
        self.opened: OpenSplit = open_split(folder, manifest, cache, remote)
        self.totals_before: Totals = manifest.totals_before.totals()
        self.totals: Totals = manifest.totals.totals()
        self.first_tick = manifest.boundary.number + 1
        self.last_tick: Tick = manifest.last_tick.tick()
        self._schema = manifest.schema
        self._visible: _VisibleRuns | None = None
        # The erasures that were last searched for, and the offsets of the erased events by run and partition.
        self._erased: tuple[ErasuresByPartition, Sequence[Mapping[int, Int64Array]]] = {}, ()
        # The erasures that ended while the split was lost, and those of them that were last searched for.
        self.missed: MissedErasures | None = None
        self._searched_missed: MissedErasures | None = None
        # A writer schema has arrived since the runs were written, so attributes are decoded from the values instead.
        self._has_stale_nulls = False
        self._has_unlisted_schemas = len(manifest.missing_schemas) >= MISSING_SCHEMAS_MAX
        self._checked_kinds: Mapping[SchemaId, SchemaKind] | None = None
        self._evolved: Sequence[EvolvedRun] = ()
        # The schemas that a scan found sufficient for all values from these offsets on.
        self._sufficient: tuple[Mapping[SchemaId, SchemaKind], Sequence[int], Schema] | None = None

    def load_rank_ranges(self, wanted: PageFilter) -> Iterator[RankRange]:
        """Yield the split's events by view rank, for each selected page of its ledger. This reads files.

        Raises: DamagedRunError.
        """
        for ledger in self.opened.main.ledger_pages.select(wanted):
            found = self._make_rank_range(ledger)
            yield found if self.missed is None else replace(found, missed=self.missed)

    def find_erased(self, erased: ErasuresByPartition) -> None:
        """Find the offsets of erased events, if the erasures have changed since the last call.

        Raises: DamagedRunError.
        """
        if not self.is_searched_for(erased):
            missed, hidden = self.missed, self.add_missed(erased)
            span = self.manifest.span
            may_have_erased = bool(hidden) and may_overlap(cover_times(hidden), span.first_ms, span.end_ms - 1)
            found = [erased_offsets(run, hidden) for run in self.opened.runs] if may_have_erased else ()
            self._visible, self._erased, self._searched_missed = None, (erased, found), missed

    def add_missed(self, erased: ErasuresByPartition) -> ErasuresByPartition:
        """Return all erasures that a reader of the runs must apply, given those of the partitions."""
        return erased if self.missed is None else join_erasures(erased, self.missed.by_partition)

    def is_searched_for(self, erased: ErasuresByPartition) -> bool:
        return self._erased[0] == erased and self._searched_missed is self.missed

    def is_outdated(self, schema: Schema) -> bool:
        """Return whether the runs should be rewritten for the schema, or have nulls that can now be decoded.

        This reads writer schemas, and the footers of local runs. Raises: DamagedRunError.
        """
        is_different = is_decoded_differently(self.manifest, schema, self._registered)
        return is_different or (not self.is_evicted and self._is_reader_outdated())

    @lazy_property
    def _usable_schema(self) -> Schema | None:
        """The attributes whose stored columns a query may read."""
        if self._schema is None or not (stale := find_stale_columns(self.manifest)):
            return self._schema
        return self._schema.only(self._schema.attributes.keys() - stale)

    @lazy_property
    def _has_old_nulls(self) -> bool:
        columns = () if self._schema is None else tuple(self._schema.attributes)
        return any(run.has_nulls(columns) for run in self.opened.runs)

    def _is_reader_outdated(self) -> bool:
        """Return whether the runs have nulls that the current value decoder might fill.

        Decoder version 2 differs from version 1 only for Protobuf editions, so other runs of version 1 are not
        rewritten. `find_stale_columns` covers the differences of version 3.
        """
        reader = self.manifest.reader
        is_relevant = reader < 1 or (reader == 1 and self._registered.has_protobuf_editions())
        return is_relevant and self._has_old_nulls

    def predates_writers(self) -> bool:
        """Return whether local runs from before data format 8 have nulls and Avro or Protobuf records.

        A rewrite lists their writers, and decodes aliases and Google's types. This reads files.
        Raises: DamagedRunError.
        """
        if not (kinds := self._registered.kinds) or self.is_evicted:
            return False
        return any(kinds.get(one, SchemaKind.JSON) is not SchemaKind.JSON for one in self._unlisted_ids)

    @lazy_property
    def _unlisted_ids(self) -> set[SchemaId]:
        """The schema ids of the first and last record of each run that has nulls and no list of writers."""
        columns = () if self._schema is None else tuple(self._schema.attributes)
        runs = [run for run in self.opened.runs if columns and run.count and run.description.writers is None]
        ends = (_select_ends(run) for run in runs if run.has_nulls(columns))
        return set[SchemaId]().union(*map(find_schema_ids, ends))

    def list_end_records(self) -> list[RecordParts]:
        """Return the first and last record of each run. Reading them raises DamagedRunError or RemoteStorageError."""
        return [_select_ends(run) for run in self.opened.runs if run.count]

    @property
    def has_erased(self) -> bool:
        return any(self._erased[1])

    def iter_placeholders(self) -> Iterator[Block]:
        """Yield the events that have been removed from the runs. Raises: DamagedRunError."""
        if not self.is_evicted or count_removed([self.manifest]):
            gaps = self.opened.main.gaps()
            yield gaps.late
            yield from gaps.blocks(ALL_TIME, ())

    def erased_events(self, partition: int) -> Iterator[Block]:
        """Yield at least the partition's erased events, whether the runs still hold them or not.

        Raises: DamagedRunError.
        """
        yield from self.iter_placeholders()
        for run, erased in zip(self.opened.runs, self._erased[1], strict=False):
            for block in run.blocks(ALL_TIME, ()) if partition in erased else ():
                yield take_rows(block, mask_members(block.offsets, erased[partition]))

    def visible_runs(self, deleted_ends: Sequence[int], schema: Schema | None) -> Sequence[Source]:
        """Return the split's runs as sources with the attributes of `schema`, hiding deleted and erased events.

        Deleted events are those below their partition's entry in `deleted_ends`. Erased events must have been located
        with `find_erased`.
        """
        if self.manifest.missing_schemas and self._registered.kinds is not self._checked_kinds:
            self._check_schemas()
        visible = self._visible
        if visible is not None and visible.deleted_ends == deleted_ends:
            # Each change of the topic's record makes a new, equal schema, and comparing it in every query is slow.
            if visible.schema is not schema and visible.schema == schema:
                visible.schema = schema
            if visible.schema is schema:
                return visible.runs
        if self.manifest.is_below(deleted_ends):
            return ()
        written = None if self._has_stale_nulls else self._usable_schema
        runs: Sequence[Source] = [
            adapt_run(run, written, schema, self._registered, self._check_missing) for run in self.opened.runs
        ]
        self._evolved = [run for run in runs if isinstance(run, EvolvedRun)]
        parts = list(zip(deleted_ends, self.manifest.parts, strict=False))
        if self.has_erased or any(part.intervals and part.intervals[0][0] < end for end, part in parts):
            erased: Sequence[Mapping[int, Int64Array] | None] = self._erased[1] or [None] * len(runs)
            runs = [FilteredSource(run, deleted_ends, found) for run, found in zip(runs, erased, strict=True)]
        self._visible = _VisibleRuns(deleted_ends, schema, runs)
        return runs

    def _check_schemas(self) -> None:
        self._checked_kinds = self._registered.kinds
        candidates = self._checked_kinds if self._has_unlisted_schemas else self.manifest.missing_schemas
        if not self._has_stale_nulls and any(map(self._registered.can_read, candidates)):
            self._has_stale_nulls, self._visible = True, None

    @property
    def missing_schemas(self) -> list[SchemaId]:
        """The writer schemas that were missing when the runs were written, or when a query decoded their values."""
        return [*self.manifest.missing_schemas, *(one for run in self._evolved for one in run.missing_schemas)]

    def missing_schema_scans(
        self,
        deleted_ends: Sequence[int],
        schema: Schema,
        span: TimeRange,
        known: Mapping[SchemaId, SchemaKind],
        is_skipped: Callable[[SchemaId], bool],
    ) -> list[Iterator[SchemaId]]:
        """Return lazy scans for the schema ids that events of the span need and that are neither known nor skipped."""
        visible = self.visible_runs(deleted_ends, schema)
        stored = {one for one in self.manifest.missing_schemas if one not in known and not is_skipped(one)}
        # Where attributes are decoded at query time, this node needs every schema, not only those of the manifest.
        needs_all = bool(self._evolved) or self._has_unlisted_schemas
        if not visible or not (stored or needs_all) or self._is_sufficient(known, deleted_ends, schema):
            return []

        def is_missing(schema_id: SchemaId) -> bool:
            if needs_all:
                return schema_id not in known or not self._registered.try_load(schema_id)
            return schema_id in stored

        def scan() -> Iterator[SchemaId]:
            is_complete = needs_all and span.first_ms <= self.span.first_ms and self.span.end_ms <= span.end_ms
            for run, source in zip(self.opened.runs, visible, strict=True):
                for schema_id in missing_in_run(run, source, schema, span, is_missing):
                    is_complete = False
                    if not is_skipped(schema_id):
                        yield schema_id
            if is_complete:
                self._sufficient = known, deleted_ends, schema

        return [scan()]

    def _is_sufficient(self, known: Mapping[SchemaId, SchemaKind], deleted_ends: Sequence[int], schema: Schema) -> bool:
        """Return whether an earlier scan showed that the `known` schemas suffice for this query.

        A query with `after` hides earlier events, so its scan does not count for a query that reads them.
        """
        if self._sufficient is None or self._sufficient[2] != schema:
            return False
        kinds, starts, _ = self._sufficient
        return kinds is known and all(start <= end for start, end in zip(starts, deleted_ends, strict=False))

    @lazy_property
    def _make_rank_range(self) -> Callable[[Ledger], RankRange]:
        main = self.opened.main
        gaps = main.gaps()
        late_runs = [run for run in self.opened.runs if run.is_late]
        sources: list[Source] = [main, gaps, *late_runs]
        reads = [main.table, None, *(run.table for run in late_runs)]
        numbers = range(self.first_tick, self.last_tick.number + 1)
        late = SealedLateEvents(numbers, late_runs, (gaps.late, gaps.late_ticks), self._cache)
        return lambda ledger: RankRange(ledger, late, sources, reads, FIRST_LATE_SOURCE, is_by_partition=False)


@dataclass(frozen=True, slots=True)
class _LostRun:
    message: str

    def read(self, position: int, length: int) -> bytes:
        del position, length
        raise LostSplitError(self.message)


class LostSplit(HistoricSplit):
    """The placeholder of a lost split. Every read raises LostSplitError with `message`."""

    def __init__(self, folder: Path, manifest: SplitManifest, cache: DecodedCache, message: str) -> None:
        super().__init__(folder, manifest, cache, remote=[_LostRun(message)] * len(manifest.runs))
        self.message = message

    def is_searched_for(self, erased: ErasuresByPartition) -> bool:
        del erased
        return True

    def visible_runs(self, deleted_ends: Sequence[int], schema: Schema | None) -> Sequence[Source]:
        del schema
        if not self.manifest.is_below(deleted_ends):
            raise LostSplitError(self.message)
        return ()


class TopicHistory:
    """The published splits of one topic, oldest first and without gaps, since splits are sealed in order.

    The oldest splits may have expired (`expiry`), and the history then starts at the boundary of the first remaining
    one. Several splits may have been merged (`merger`). Until the merged runs are on this node, the replaced ones still
    serve queries.

    `splits` lists the splits that are evicted or on this node, and `damaged` the numbers of those that cannot be read.
    `is_whole` means that this node has all partitions and is a holder of all splits. `splits` then has no gaps.
    `removed_count` is the number of individual events that were removed from published splits, and `last_evicted` is
    the newest of `splits` that is read from the bucket. `unlisted` has the published splits that are not uploaded, and
    `unevicted` those that are not evicted. `lost` has the lost splits by number, and `borrowed` the splits of other
    nodes that this one reads from the bucket.

    A split has as many partitions as the cut of its last tick. Partitions that were added later are not part of it.
    """

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        files: FileRegistry,
        topic_id: bytes,
        cache: DecodedCache,
        registered: SchemaCache = NO_SCHEMAS,
        origin: Origin | None = None,
        *,
        open_object: Callable[[SplitManifest, RemoteObject], ClosedFile],
        describe_loss: Callable[[SplitManifest, str], str],
        check_missing: MissingCheck | None = None,
    ) -> None:
        """For a restored topic, `origin` describes the history that had already expired in the source."""
        self._open_object = open_object
        self._describe_loss = describe_loss
        self._check_missing = check_missing
        self._uploaded: Mapping[int, RemoteSplit] = {}
        self._origin = (no_tick(0), no_totals(0)) if origin is None else (origin.last_tick.to_tick(), origin.totals())
        self._registered = registered
        self._files = files
        self._topic_id = topic_id
        self._cache = cache
        self.record_cache = RecordCache(cache)
        self._known: Mapping[int, ManifestRecord] = {}
        self._followed: Mapping[int, ManifestRecord] | None = None
        self._is_complete = True
        self._missed: Mapping[str, MissedErasures] = {}
        self._missed_as_of: object = None
        self.published: Sequence[SplitManifest] = ()
        self.unlisted: Sequence[SplitManifest] = ()
        self.unevicted: Sequence[SplitManifest] = ()
        self.splits: Sequence[HistoricSplit] = ()
        self._firsts_ms = np.empty(0, np.int64)
        self._clocks: tuple[Schema | None, set[str]] = None, set()
        self.damaged: set[int] = set()
        self.lost: Mapping[int, LostSplit] = {}
        self.borrowed: dict[int, HistoricSplit] = {}
        self.removed_count = 0
        self.last_evicted: SplitManifest | None = None
        self.is_whole = True

    @property
    def stored(self) -> Sequence[HistoricSplit]:
        """The splits whose runs are on this node's disk."""
        return [split for split in self.splits if not split.is_evicted and not isinstance(split, LostSplit)]

    @property
    def last_published(self) -> SplitManifest | None:
        """The manifest of the newest published split, if there is one."""
        return self.published[-1] if self.published else None

    @property
    def origin(self) -> tuple[Tick, Totals]:
        """The last tick before the retained history, and the totals as of that tick."""
        if self.published:
            return self.published[0].boundary.tick(), self.published[0].totals_before.totals()
        return self._origin

    @property
    def boundary(self) -> Tick:
        """The last published tick."""
        return self.published[-1].last_tick.tick() if self.published else self._origin[0]

    @property
    def boundary_totals(self) -> Totals:
        """The view totals as of the last published tick."""
        return self.published[-1].totals.totals() if self.published else self._origin[1]

    @property
    def sealed(self) -> Tick:
        """The last historic tick on this node. Events emitted up to this tick are in runs, and all others are live."""
        if not self.is_whole:
            return self.boundary
        if self.splits:
            return self.splits[-1].last_tick
        return self.origin[0]

    @property
    def totals(self) -> Totals:
        """The view totals as of `sealed`."""
        if not self.is_whole:
            return self.boundary_totals
        if self.splits:
            return self.splits[-1].totals
        return self.origin[1]

    @property
    def expired_ms(self) -> int:
        """The event time up to which the history has expired."""
        return self.published[0].boundary.watermark_ms if self.published else self._origin[0].watermark_ms

    def follow(
        self,
        records: Mapping[int, ManifestRecord],
        is_local: Callable[[SplitManifest], bool],
        *,
        uploaded: Mapping[int, RemoteSplit],
        is_assigned_whole: bool = True,
    ) -> bool:
        """Adopt the catalog's manifests, and open the splits that are evicted or whose runs are on this node.

        `is_assigned_whole` takes effect only once all runs are here, because `sealed` must never decrease. Return
        whether `splits` or `sealed` changed.
        """
        sealed_before = self.sealed.number
        if self._known != records:
            known = {manifest.number: manifest for manifest in self.published}
            self.published = [
                known[number] if self._known.get(number) == record else SplitManifest.unpack(record.manifest)
                for number, record in sorted(records.items())
            ]
            self._known = dict(records)
            self.removed_count = count_removed(self.published)
            self.lost = {one.number: self._open_lost(one) for one in self.published if records[one.number].loss}
        self._followed, self._uploaded = records, uploaded
        self.borrowed = {}
        self.unevicted = [one for one in self.published if not self._list_evicted_objects(one)]
        on_nodes = [one for one in self.unevicted if one.number not in self.lost]
        self.unlisted = [one for one in on_nodes if self._find_uploaded(one) is None]
        self.is_whole = is_assigned_whole and (self.is_whole or all(map(is_local, on_nodes)))
        before = {split.manifest.number: split for split in self.splits}
        splits: list[HistoricSplit] = []
        for manifest in self.published:
            existing, objects = before.get(manifest.number), self._list_evicted_objects(manifest)
            if existing is not None and existing.manifest is manifest and existing.objects == objects:
                splits.append(existing)
            elif objects or manifest.number in self.lost or is_local(manifest):
                splits.append(self.open_split(manifest))
                self.damaged.difference_update(manifest.numbers)
            elif self.is_whole:
                splits += [split for split in self.splits if split.manifest.number in manifest.numbers]
                if isinstance(existing, LostSplit):
                    self.damaged.add(manifest.number)  # Another node has it by now.
                if not splits or splits[-1].manifest.number != manifest.number:
                    break
        self._is_complete = [id(split.manifest) for split in splits] == [id(manifest) for manifest in self.published]
        if [id(split) for split in splits] == [id(split) for split in self.splits]:
            return self.sealed.number != sealed_before
        self._set_splits(splits)
        self.last_evicted = next((split.manifest for split in reversed(splits) if split.is_evicted), None)
        self.damaged &= {split.manifest.number for split in splits}
        return True

    def follow_ledger(self, ledger: ErasureLedger) -> None:
        """Give the unsearched splits their missed erasures. A replaced split keeps them while it is still read."""
        if (ledger.unsearched or self._missed) and self._missed_as_of != (ledger.number, ledger.unsearched):
            self._missed_as_of = ledger.number, {**ledger.unsearched}
            by_number = {one: MissedErasures(ledger.list_entries(one)) for one in {*ledger.unsearched.values()}}
            self._missed = {name: by_number[number] for name, number in ledger.unsearched.items()}
            for split in (*self.splits, *self.borrowed.values()):
                split.missed = self._missed.get(make_split_name(split.manifest.key), split.missed)

    def _open_lost(self, manifest: SplitManifest) -> LostSplit:
        if (known := self.lost.get(manifest.number)) is not None and known.manifest is manifest:
            return known
        # Whatever this node has of the runs must be verified before it is served again.
        self._files.invalidate(manifest)
        message = self._describe_loss(manifest, self._known[manifest.number].loss)
        return LostSplit(self._files.get_folder(self._topic_id, manifest.number), manifest, self._cache, message)

    def has_all(self, records: Mapping[int, ManifestRecord]) -> bool:
        """Return whether exactly the splits in `records` are open on this node.

        The check is cheap because manifests are only added at the end and removed at the start. When the catalog
        replaces manifests, it creates a new mapping.
        """
        if not records:
            return not self.published and not self.splits
        is_followed = self._followed is records and len(self.published) == len(records)
        return is_followed and self.published[0].number == next(iter(records)) and self._is_complete

    @property
    def missing(self) -> Sequence[SplitManifest]:
        """The published manifests whose runs are not open on this node yet."""
        if self._is_complete:
            return []
        here = {id(split.manifest) for split in self.splits}
        return [manifest for manifest in self.published if id(manifest) not in here]

    @property
    def awaited(self) -> Sequence[SplitManifest]:
        """The missing manifests whose events this node serves from its live index or from older runs meanwhile."""
        return self.missing if self.is_whole else ()

    @property
    def misses_erased_events(self) -> bool:
        """Whether events were erased from an awaited split."""
        return any(count_removed([manifest]) for manifest in self.awaited)

    def find_split(self, manifest: SplitManifest) -> HistoricSplit | None:
        """Return the split of a published manifest, if its runs are on this node and are not damaged."""
        row = bisect_left(self.splits, manifest.number, key=lambda split: split.manifest.number)
        is_here = row < len(self.splits) and self.splits[row].manifest.key == manifest.key
        return self.splits[row] if is_here and manifest.number not in self.damaged else None

    def borrow_split(self, manifest: SplitManifest) -> HistoricSplit | None:
        """Return a reader of the objects of a published split that this node lacks, if it is uploaded."""
        if manifest.number not in self.borrowed and (split := self.open_uploaded(manifest)) is not None:
            self.borrowed[manifest.number] = split
        return self.borrowed.get(manifest.number)

    def select_splits(self, span: TimeRange) -> list[HistoricSplit]:
        """Return the splits that may overlap a time range, and the newest one, without visiting the others.

        A split has no event above its watermark, but late events can make any later split overlap the range.
        """
        splits = self.splits
        first = bisect_left(splits, span.first_ms, key=attrgetter("last_tick.watermark_ms"))
        if first >= len(splits) - 1:
            return [*splits[-1:]]
        numbers: list[int] = (self._firsts_ms[first:-1] < span.end_ms).nonzero()[0].tolist()
        return [splits[first + number] for number in numbers] + [splits[-1]]

    def is_clock(self, name: str, schema: Schema) -> bool:
        """Return whether the manifests show that an attribute agrees with the event time in every run."""
        if self._clocks[0] is not schema:
            names = {*schema.attributes}
            for run in (run for split in self.splits for run in split.manifest.runs):
                names &= {one for one, profile in run.times.items() if profile.agreement}
            for _, alike in groupby(self.splits, lambda one: one.manifest.column_definitions):
                if (redefined := schema.lacking_in(next(alike).manifest.schema)) is not None:
                    names -= {*redefined.attributes}
            self._clocks = schema, names
        return name in self._clocks[1]

    def pin(self) -> Pin:
        """Pin the local runs that are open now, and those that are opened until `Pin.narrow` is called."""
        return self._files.pin(self._topic_id)

    def forget(self) -> None:
        """Clear the history of a deleted topic."""
        self.published = ()
        self._set_splits(())

    def close_split(self, number: int) -> None:
        """Close a split that this node no longer holds. Its manifest remains known."""
        self._set_splits([one for one in self.splits if one.manifest.number != number])
        self._is_complete = False
        self.damaged.discard(number)

    def _set_splits(self, splits: Sequence[HistoricSplit]) -> None:
        # The traceback of a failed query may refer to a run for long, and an open file keeps its disk space.
        for run in (run for split in {*self.splits}.difference(splits) for run in split.opened.runs):
            run.release_descriptors()
        self.splits, self._clocks = splits, (None, set())
        self._firsts_ms = np.array([one.span.first_ms for one in splits], np.int64)
        self._files.set_open(self._topic_id, {one.manifest.number: one.manifest for one in self.stored})

    def find_sealed_end(self, partition: int) -> int | None:
        """Return the offset below which a partition is historic, or None if no historic split includes it."""
        if self.is_whole:
            parts = self.splits[-1].manifest.parts if self.splits else ()
        else:
            parts = self.published[-1].parts if self.published else ()
        return parts[partition].carried_first if partition < len(parts) else None

    def find_first_live(self, partition: int) -> int | None:
        """Return the first offset of a partition that may be in no local run. None means its beginning."""
        if (end := self.find_sealed_end(partition)) is not None:
            return end
        for manifest in self.awaited:
            if partition < len(manifest.parts):
                part = manifest.parts[partition]
                return min([part.carried_first, *(first for first, _ in part.intervals[:1])])
        return None

    def find_published(self, number: int) -> SplitManifest | None:
        row = bisect_left(self.published, number, key=lambda manifest: manifest.number)
        return next((one for one in self.published[row : row + 1] if one.number == number), None)

    def on_damaged(self, number: int) -> None:
        """Mark a split as damaged, because one of its runs does not match the manifest."""
        if any(split.manifest.number == number for split in self.stored):
            self.damaged.add(number)

    def on_copied(self, number: int) -> None:
        """Record that a split's runs are intact on this node, and reopen them if they were damaged."""
        if number not in self.damaged:
            return
        self.damaged.discard(number)
        self.splits = [
            self.open_split(split.manifest) if split.manifest.number == number else split for split in self.splits
        ]

    def open_split(self, manifest: SplitManifest) -> HistoricSplit:
        """Return a new reader of a split's runs, which shares no search for erasures with others."""
        return self.lost.get(manifest.number) or self._open(manifest, self._list_evicted_objects(manifest))

    def open_uploaded(self, manifest: SplitManifest) -> HistoricSplit | None:
        """Return a new reader of a split's objects, if it is uploaded."""
        uploaded = self._find_uploaded(manifest)
        return None if uploaded is None else self._open(manifest, uploaded.objects)

    def reopen(self, split: HistoricSplit) -> HistoricSplit:
        """Return a new reader of the same files or objects."""
        return split if isinstance(split, LostSplit) else self._open(split.manifest, split.objects)

    def _open(self, manifest: SplitManifest, objects: Sequence[RemoteObject]) -> HistoricSplit:
        folder = self._files.get_folder(self._topic_id, manifest.number)
        remote = [self._open_object(manifest, one) for one in objects]
        split = HistoricSplit(
            folder,
            manifest,
            self._cache,
            self._registered,
            objects=objects,
            remote=remote,
            check_missing=self._check_missing,
        )
        split.missed = self._missed.get(make_split_name(manifest.key))
        return split

    def _list_evicted_objects(self, manifest: SplitManifest) -> Sequence[RemoteObject]:
        found = self._find_uploaded(manifest)
        return found.objects if found is not None and found.is_evicted else ()

    def _find_uploaded(self, manifest: SplitManifest) -> RemoteSplit | None:
        found = self._uploaded.get(manifest.number)
        return found if found is not None and found.version == manifest.version else None


def _select_ends(run: RunFile) -> RecordParts:
    return run.record_parts(np.array([0, run.count - 1], np.int64))


def count_removed(published: Sequence[SplitManifest]) -> int:
    """Return the number of events that these splits' ticks emitted, but that are no longer in their runs."""
    if not published:
        return 0
    before, after = published[0].totals_before, published[-1].totals
    emitted = sum(after.fresh) + sum(after.late) - sum(before.fresh) - sum(before.late)
    return emitted - sum(manifest.row_count for manifest in published)
