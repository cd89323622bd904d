"""What queries and live indexes do about records whose writer schema the registry has not delivered yet.

Such a record is indexed and sealed with null attributes, and gets its values when the schema arrives. A final result
must not change, so a final query that would read such a record waits while the schema is on its way, and otherwise
fails with SchemaUnavailableError. That includes ids that the registry denies, because it may serve them later. The
topic setting `schema.ids.skipped` accepts the nulls instead. Other queries list the ids that it does not accept, for
which the interface that serves the client fails them (`gateway.strict_mode`).

The built-in registry assigns random ids, so it will not assign one that a stored record already has. An id that it
lacks is *foreign*: its nulls are final, as they are without a registry (docs/decisions/0041). Its own
schemas are fetched before their records are decoded. Should that fail, no query reads the nulls, final or not.
Sources that decode while a query runs report that through `LocalTopics.check_missing_schemas`.

When a schema arrives, the live index is rebuilt. Runs are decoded from their values until `runs.merger` rewrites them.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Final

from msgspec.structs import replace

from store.decoding.schema_cache import SchemaId, SchemaKind, is_built_in_form, sort_schema_ids
from store.errors import RegistryAwayError
from store.model.events import TimeRange
from store.model.queries import Complete
from store.packs.time_scan import PackSource
from store.query.planner import intersect
from store.query.undecoded_events import missing_in_index

from ..api.consistency import Finality
from ..errors import SchemaUnavailableError
from ..topics.configs import SKIP_DENIED
from .consistency_levels import ReadableSnapshot
from .local_topics import LocalTopic, LocalTopics
from .query_snapshots import QuerySnapshot, QuerySnapshots, overlaps, select_overlapping
from .runs.historic_splits import HistoricSplit

WAIT_S: Final = 5.0
POLL_S: Final = 0.1
LISTED_MAX: Final = 20
# A registry assigns positive 32-bit ids. Any other number that it denies is part of a binary value, not an id.
ASSIGNED_IDS: Final = range(1, 1 << 31)
# Decoding an event takes about 20 µs, so rebuilds take at most a tenth of the time, however many schemas arrive.
COOLDOWN_PER_EVENT_S: Final = 0.000_2
COOLDOWN_MAX_S: Final = 60.0

IdTest = Callable[[SchemaId], bool]


@dataclass(frozen=True, slots=True)
class _FinalRange:
    """The final time range of a snapshot, with its splits and the gaps of its live index.

    Capture it with no `await` after the snapshot. A rebuilt index and rewritten runs no longer list a schema that has
    arrived, but the snapshot still reads the nulls of the old ones.
    """

    view: QuerySnapshot
    span: TimeRange
    splits: Sequence[HistoricSplit]
    live_gaps: Mapping[SchemaId | None, TimeRange]
    # For each partition with a gap of unlisted ids, the schemas that its index has had from the start.
    initial_schemas: Sequence[Container[SchemaId]]

    def may_lack(self, schema_id: SchemaId) -> bool:
        """Return whether the live index may have decoded events without this schema."""
        return schema_id in self.live_gaps or any(schema_id not in one for one in self.initial_schemas)


class MissingSchemas:
    """Makes final queries wait for missing schemas. `rebuild` restarts the live index of a topic from its log."""

    def __init__(self, topics: LocalTopics, snapshots: QuerySnapshots, rebuild: Callable[[bytes], None]) -> None:
        self._topics = topics
        self._snapshots = snapshots
        self._lookup = topics.schemas
        self._rebuild = rebuild
        self._wake = asyncio.Event()
        self._lookup.on_found.subscribe(lambda _ids: self._wake.set())
        # Topic id -> the loop time before which its index is not rebuilt again.
        self._cooldown_until_s: dict[bytes, float] = {}

    async def run(self) -> None:
        """Rebuild the live indexes that lack a schema that is now known, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            now_s = asyncio.get_running_loop().time()
            self._cooldown_until_s = {
                one: until_s for one, until_s in self._cooldown_until_s.items() if until_s > now_s
            }
            for local in [one for one in self._topics.by_id.values() if self._is_stale(one)]:
                if local.topic.topic_id in self._cooldown_until_s:
                    self._wake.set()
                    continue
                event_count = sum(partition.event_count for partition in local.live.partitions)
                self._cooldown_until_s[local.topic.topic_id] = now_s + min(
                    event_count * COOLDOWN_PER_EVENT_S, COOLDOWN_MAX_S
                )
                self._rebuild(local.topic.topic_id)
            await asyncio.sleep(POLL_S)

    async def take_snapshot(
        self, local: LocalTopic, span: TimeRange, finality: Finality, take: Callable[[], Awaitable[ReadableSnapshot]]
    ) -> ReadableSnapshot:
        """Take a snapshot that has all the writer schemas that a query of this finality needs.

        Raises: SchemaUnavailableError, and the errors of `take`.
        """
        if finality is Finality.NO_ATTRIBUTES:
            return await take()
        if not self._lookup.has_registry:
            found = await take()
            if finality is Finality.NEVER or not await self._has_registry_started(local, found.view, span):
                return found
        deadline_s = asyncio.get_running_loop().time() + WAIT_S
        while True:
            # The snapshot is taken afterwards, so it decodes values with at least these schemas.
            known = self._lookup.registered.kinds
            found = await take()
            list_ids = self._make_lister(local, found.view, span)
            passed = found.view.reading.effective_span(span, Complete.WATERMARK)
            if finality is Finality.NEVER or (finality is Finality.IF_PASSED and passed.end_ms < span.end_ms):
                if (own_id := self._find_built_in_gap(local, found.view, span)) is None:
                    whole = partial(_capture_final_range, local, found.view, span)
                    return await self._add_missing_ids(local, found, whole, known, list_ids)
                await self._wait_for(local, own_id, deadline_s, is_final=False)
                continue
            final = _capture_final_range(local, found.view, passed)
            is_skipped: IdTest = partial(self._is_skipped, local)
            missing_id = await self._find_missing_id(local, final, known, is_skipped)
            if missing_id is not None and (is_settled := await self._make_settled_test(local, known)) is not None:
                is_skipped = is_settled
                if is_skipped(missing_id):
                    missing_id = await self._find_missing_id(local, final, known, is_skipped)
            if missing_id is None:
                settled = [one for one in list_ids() if is_skipped(one)]
                return await self._add_missing_ids(local, found, lambda final=final: final, known, settled.copy)
            await self._wait_for(local, missing_id, deadline_s)

    async def _add_missing_ids(
        self,
        local: LocalTopic,
        found: ReadableSnapshot,
        capture_range: Callable[[], _FinalRange],
        known: Mapping[SchemaId, SchemaKind],
        list_ids: Callable[[], list[SchemaId]],
    ) -> ReadableSnapshot:
        """Make a snapshot list these ids, unless they all belong to events outside the range that it reads."""
        # The ids are those of whole splits, and one record must not fail the queries of other times.
        if list_ids():
            is_accepted = partial(self._is_accepted, local)
            if await self._find_missing_id(local, capture_range(), known, is_accepted) is None:
                return found
        return replace(found, list_missing_schemas=list_ids)

    def _find_built_in_gap(self, local: LocalTopic, view: QuerySnapshot, span: TimeRange) -> SchemaId | None:
        """Return a schema of the built-in registry without which events of the snapshot were indexed or sealed."""
        lookup, registered = self._lookup, self._lookup.registered
        if lookup.built_in is None:
            return None
        live = (one for one in _find_live_gaps(local, span) if one is not None)
        # Runs are decoded from their values once the schema is here.
        sealed = (
            one for split in view.historic for one in split.manifest.missing_schemas if overlaps(split.span, span)
        )
        gaps = chain(
            (one for one in live if one not in registered.kinds or registered.can_read(one)),
            (one for one in sealed if one not in registered.kinds),
        )
        return next((one for one in gaps if lookup.may_be_built_in(one) and not self._is_skipped(local, one)), None)

    async def _has_registry_started(self, local: LocalTopic, view: QuerySnapshot, span: TimeRange) -> bool:
        """Return whether the built-in registry is in use, which a new record may show before this node's catalog does.

        Raises: SchemaUnavailableError.
        """
        if (built_in := self._lookup.built_in) is None:
            return False
        has_candidate = any(one is None or is_built_in_form(one) for one in _find_live_gaps(local, span))
        if not has_candidate and _has_log_scan(view):
            final = _capture_final_range(local, view, view.reading.effective_span(span, Complete.WATERMARK))
            found_id = await self._find_missing_id(local, final, {}, lambda one: not is_built_in_form(one))
            has_candidate = found_id is not None
        if has_candidate:
            try:
                await built_in.make_foreign_test()
            except RegistryAwayError as error:
                raise SchemaUnavailableError(f"A final result of {local.topic.name!r} must wait: {error}.") from error
        return self._lookup.has_registry

    async def _make_settled_test(self, local: LocalTopic, known: Mapping[SchemaId, SchemaKind]) -> IdTest | None:
        """Return a test for ids that are skipped or foreign, or None unless the built-in registry responds.

        Call this after the snapshot is taken, so that the registry has the schemas of all its records.
        """
        if self._lookup.built_in is None:
            return None
        try:
            is_foreign = await self._lookup.built_in.make_foreign_test()
        except RegistryAwayError:
            return None  # `_wait_for` reports the outage.
        return lambda schema_id: (
            self._is_skipped(local, schema_id) or (is_foreign(schema_id) and schema_id not in known)
        )

    async def _find_missing_id(
        self, local: LocalTopic, final: _FinalRange, known: Mapping[SchemaId, SchemaKind], is_skipped: IdTest
    ) -> SchemaId | None:
        """Return the id of a missing schema that leaves an event of the snapshot with null attributes, if any."""
        view, span = final.view, final.span
        if (schema := view.reading.schema) is None:
            return None
        scans: list[Iterator[SchemaId]] = []
        registered = self._lookup.registered
        if (local.topic.is_compacted or _has_log_scan(view)) and not span.is_empty:
            # Without an index, every query decodes the values. A compacted topic that was a stream keeps its last tick.
            def is_missing(schema_id: SchemaId) -> bool:
                return not (schema_id in known and registered.try_load(schema_id)) and not is_skipped(schema_id)

            scans += [missing_in_index(source, schema, span, is_missing) for source in view.live]
        for split in final.splits:
            scans += split.missing_schema_scans(view.deleted_ends, schema, span, known, is_skipped)

        def is_awaited(schema_id: SchemaId) -> bool:
            if not final.may_lack(schema_id) or is_skipped(schema_id):
                return False
            # A schema that is known but cannot be used will never give a value, so those nulls are final.
            return schema_id not in known or not registered.try_load(schema_id) or registered.can_read(schema_id)

        if times := [times for one, times in final.live_gaps.items() if one is None or is_awaited(one)]:
            hull = TimeRange(first_ms=min(one.first_ms for one in times), end_ms=max(one.end_ms for one in times))
            part = intersect(hull, span)
            scans += [missing_in_index(source, schema, part, is_awaited) for source in view.live]
        if not scans:
            return None
        return await self._snapshots.run_in_thread(local, lambda: next(chain.from_iterable(scans), None))

    async def _wait_for(
        self, local: LocalTopic, schema_id: SchemaId, deadline_s: float, *, is_final: bool = True
    ) -> None:
        """Wait until a new snapshot could use the schema. Raises: SchemaUnavailableError."""
        lookup, loop = self._lookup, asyncio.get_running_loop()
        lookup.retry_soon(schema_id)
        while loop.time() < deadline_s:
            if schema_id in lookup.registered.kinds:
                if not self._is_stale(local):
                    return
                self._wake.set()
            elif self._is_skipped(local, schema_id) or not (is_final or lookup.may_be_built_in(schema_id)):
                return
            elif not lookup.is_expected(schema_id):
                break
            await asyncio.sleep(POLL_S)
        raise self._topics.make_schema_error(local.topic, schema_id, is_final=is_final)

    def _make_lister(self, local: LocalTopic, view: QuerySnapshot, span: TimeRange) -> Callable[[], list[SchemaId]]:
        """Return a function that lists the ids that events of the span may lack, including those met while reading."""
        indexed = [one for one in _find_live_gaps(local, span) if one is not None]
        splits = select_overlapping(view.historic, span)
        can_read = self._lookup.registered.can_read

        def list_ids() -> list[SchemaId]:
            decoded = [source.missing_schemas for source in view.live if isinstance(source, PackSource)]
            others = {*chain(*(split.missing_schemas for split in splits))}
            ids = {*indexed, *chain(*decoded), *(one for one in others if not can_read(one))}
            return sort_schema_ids({one for one in ids if not self._is_accepted(local, one)})[:LISTED_MAX]

        return list_ids

    def _is_accepted(self, local: LocalTopic, schema_id: SchemaId) -> bool:
        """Return whether the topic's setting `schema.ids.skipped` accepts null attributes for this id."""
        skipped = local.topic.skipped_schemas
        return str(schema_id) in skipped or (SKIP_DENIED in skipped and self._lookup.is_denied(schema_id))

    def _is_skipped(self, local: LocalTopic, schema_id: SchemaId) -> bool:
        """Return whether a final query does not wait for this id."""
        is_impossible = isinstance(schema_id, int) and schema_id not in ASSIGNED_IDS
        return self._is_accepted(local, schema_id) or (is_impossible and self._lookup.is_denied(schema_id))

    def _is_stale(self, local: LocalTopic) -> bool:
        """Return whether the live index has null attributes that could be decoded now."""
        registered = self._lookup.registered
        partitions = () if local.live_index is None else local.live.partitions
        listed = (one for partition in partitions for one in partition.schema_gaps if one is not None)
        unlisted = (one for initial in _list_initial_schemas(local) for one in registered.kinds if one not in initial)
        return any(map(registered.can_read, chain(listed, unlisted)))


def _has_log_scan(view: QuerySnapshot) -> bool:
    return any(type(one) is PackSource for one in view.live)


def _list_initial_schemas(local: LocalTopic) -> list[Container[SchemaId]]:
    partitions = () if local.live_index is None else local.live.partitions
    return [one.initial_schemas for one in partitions if None in one.schema_gaps]


def _capture_final_range(local: LocalTopic, view: QuerySnapshot, span: TimeRange) -> _FinalRange:
    # `view.historic` omits the splits of which the query reads only a part.
    splits = () if local.topic.is_compacted else select_overlapping(local.history.select_splits(span), span)
    unreadable = local.history.damaged.union(local.history.lost)
    readable = [split for split in splits if split.manifest.number not in unreadable]
    readable += [split for split in local.history.borrowed.values() if overlaps(split.span, span)]
    return _FinalRange(view, span, readable, _find_live_gaps(local, span), _list_initial_schemas(local))


def _find_live_gaps(local: LocalTopic, span: TimeRange) -> dict[SchemaId | None, TimeRange]:
    """Return the schema ids that the live index lacked within a span, with bounds on the times of their events."""
    found: dict[SchemaId | None, TimeRange] = {}
    for partition in () if local.live_index is None else local.live.partitions:
        for schema_id, gap in partition.schema_gaps.items():
            times = TimeRange(first_ms=gap.first_ms, end_ms=gap.last_ms + 1)
            if overlaps(times, span):
                before = found.get(schema_id, times)
                first_ms, end_ms = min(before.first_ms, times.first_ms), max(before.end_ms, times.end_ms)
                found[schema_id] = TimeRange(first_ms=first_ms, end_ms=end_ms)
    return found
