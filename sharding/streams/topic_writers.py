"""Finds the writer schemas of a topic, to bind its attributes and to warn where they read only some of them.

Manifests and live indexes list the writers of their events. Other records are sampled at both ends of the log.
Runs are sampled at both of theirs if they predate data format 8, or were written before one of their schemas arrived.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from math import ceil
from typing import Final
from weakref import WeakKeyDictionary

from raft.threads import run_slow_work
from store.decoding.attributes import AttributeDecoder
from store.decoding.outlines import Writer
from store.decoding.record_parts import ParsedRecords, RecordParts
from store.decoding.schema_cache import SchemaId, SchemaKind
from store.errors import StoreError
from store.inspection.evolution_warnings import EvolutionWarning, find_evolution_warnings
from store.inspection.field_binder import bind_schema, load_roots
from store.inspection.topic_warnings import select_warnings
from store.inspection.warning_codes import WarningCode
from store.model.events import ALL_TIME, Record, TimeRange
from store.model.schema import Schema
from store.runs.manifest import ManifestKey, SplitManifest

from ..errors import RemoteStorageError, ShardingError
from .local_topics import LocalTopic, LocalTopics
from .query_snapshots import overlaps
from .record_samples import RecordSampler
from .runs.historic_splits import HistoricSplit

SAMPLE_RECORDS: Final = 200
# The number of a topic's writers that are compared, newest first.
COMPARED_MAX: Final = 200
REMOTE_SAMPLE_S: Final = 5.0
# One query samples this many splits that list no writers, spread over the history. Later queries continue.
SAMPLED_SPLITS_MAX: Final = 8
SPLIT_RETRY_S: Final = 60.0


@dataclass(slots=True)
class _TopicState:
    """Cached results, each with the inputs from which it was computed."""

    sealed: tuple[Sequence[SplitManifest], int, Sequence[Writer]] = (), 0, ()
    sampled: tuple[object, Sequence[Writer]] = None, ()
    compared: tuple[object, Sequence[EvolutionWarning]] = None, ()
    unlisted: Sequence[HistoricSplit] = ()
    """The splits whose manifests omit some writers. They were selected from `known_splits`, with `known_schemas`."""
    known_splits: Sequence[HistoricSplit] = ()
    known_schemas: Mapping[SchemaId, SchemaKind] | None = None
    split_samples: dict[ManifestKey, Sequence[Writer]] = field(default_factory=dict[ManifestKey, Sequence[Writer]])
    split_retry_s: float = 0.0

    def update_unlisted(self, splits: Sequence[HistoricSplit], schemas: Mapping[SchemaId, SchemaKind]) -> None:
        """Select the splits that need a sample, and keep only the samples that are still valid."""
        has_new_schemas = schemas is not self.known_schemas
        if splits is self.known_splits and not has_new_schemas:
            return
        unlisted: list[HistoricSplit] = []
        valid_samples: dict[ManifestKey, Sequence[Writer]] = {}
        for split in splits:
            manifest = split.manifest
            predates_schema = _predates_known_schema(manifest, schemas)
            if not predates_schema and not _lacks_writers(manifest):
                continue
            unlisted.append(split)
            # A new schema may decode records that an earlier sample could not.
            is_outdated = predates_schema and has_new_schemas
            if manifest.key in self.split_samples and not is_outdated:
                valid_samples[manifest.key] = self.split_samples[manifest.key]
        self.unlisted, self.split_samples = unlisted, valid_samples
        self.known_splits, self.known_schemas = splits, schemas


class TopicWriters:
    def __init__(self, topics: LocalTopics) -> None:
        self._topics = topics
        self._lookup = topics.schemas
        self._states = WeakKeyDictionary[LocalTopic, _TopicState]()

    async def bind(
        self, topic: str, schema: Schema, keys: Collection[str], source: tuple[LocalTopic, RecordSampler] | None
    ) -> Schema:
        """Bind attributes to the schemas of a topic's records, which `source` reads, and to those of its subjects.

        Schemas that are unavailable now are left out. If that matters, queries warn about it.
        """
        if not self._lookup.has_registry or not keys:
            return schema
        used: list[Writer] = []
        if source is not None:
            local, sampler = source
            unlisted = await self._sample_splits(local, sampler, ALL_TIME, None)
            used = [*chain(*unlisted.values()), *self._list_sealed(local), *_iter_live(local, ALL_TIME)]
            used += await self._sample(local, schema, sampler)
        key_ids, value_ids = await self._lookup.list_versions([f"{topic}-key", f"{topic}-value"])
        subjects = {True: key_ids, False: value_ids}
        await self._fetch([*key_ids, *value_ids, *(one.schema_id for one in used[-COMPARED_MAX:])])

        def bind() -> Schema:
            writers = dict.fromkeys(used)
            for one in self._iter_versions(subjects, used):
                writers.pop(one, None)
                writers[one] = None
            return bind_schema(schema, keys, load_roots([*writers][-COMPARED_MAX:], self._lookup.registered))

        return await run_slow_work(bind)

    def _iter_versions(self, subjects: Mapping[bool, Sequence[SchemaId]], used: Sequence[Writer]) -> Iterator[Writer]:
        """Yield the versions with the roots that records use, or else with their most likely root."""
        for is_key, ids in subjects.items():
            names = {one.root for one in used if one.is_key is is_key}
            for schema_id in ids:
                if (outline := self._lookup.registered.find_outline(schema_id)) is not None:
                    roots = [name for name, one in outline.roots.items() if not names.isdisjoint(one.names)]
                    yield from (Writer(is_key, schema_id, name) for name in roots or [*outline.roots][:1])

    async def find_warnings(
        self, source: tuple[LocalTopic, RecordSampler], span: TimeRange, columns: Collection[str] | None
    ) -> list[EvolutionWarning]:
        """Return the warnings about these columns for the writers that the splits and partitions in a span may have."""
        if not self._lookup.registered.kinds and not self._lookup.has_registry:
            return []
        try:
            found = await self._find_warnings(*source, span, columns)
        except ShardingError:  # The partitions are not open on this node, and the result itself reports that.
            return []
        if columns is not None:
            return [change for change in found if select_warnings([change.warning], columns)]
        # A query that names no column returns the documents as they were written, so their old names are no fault.
        return [
            change._replace(warning=change.warning.to_advice())
            if change.warning.code == WarningCode.EVOLVED_CONTENTS.text
            else change
            for change in found
        ]

    async def _find_warnings(
        self, local: LocalTopic, sampler: RecordSampler, span: TimeRange, columns: Collection[str] | None
    ) -> list[EvolutionWarning]:
        topic, registered = local.topic, self._lookup.registered
        if (schema := topic.schema) is None:
            return []
        state = self._states.setdefault(local, _TopicState())
        sampled = await self._get_sampled(local, schema, sampler, state)
        unlisted = await self._sample_splits(local, sampler, span, columns)
        known = chain(*unlisted.values(), self._list_sealed(local), _iter_live(local, ALL_TIME), sampled)
        writers = [*dict.fromkeys(known)][-COMPARED_MAX:]
        # Local runs are rewritten, and those of another schema are decoded again by each query.
        by_name = {
            one
            for split, own in unlisted.items()
            if split.is_evicted
            and _lacks_writers(split.manifest)
            and split.manifest.column_definitions == schema.column_definitions
            for one in own
        }
        if len(writers) < 2 and not by_name:
            return []
        if state.compared[0] != (schema, writers, by_name, len(registered.kinds)):
            await self._fetch([one.schema_id for one in writers])
            inputs = schema, writers, by_name, len(registered.kinds)
            found = await run_slow_work(
                lambda: [*find_evolution_warnings(topic.name, schema, load_roots(writers, registered), by_name)]
            )
            state.compared = inputs, found
        if not (found := state.compared[1]):
            return []
        splits = (one for one in local.history.published if overlaps(one.span, span))
        read = {*sampled, *_iter_live(local, span), *(Writer(*one) for split in splits for one in split.writers)}
        read.update(*(own for split, own in unlisted.items() if overlaps(split.span, span)))
        return [one for one in found if not read.isdisjoint(one.affected)]

    async def _fetch(self, ids: Sequence[SchemaId]) -> None:
        if missing := [one for one in dict.fromkeys(ids) if one not in self._lookup.registered.kinds]:
            await self._lookup.wait_for_any(missing)

    def _list_sealed(self, local: LocalTopic) -> Sequence[Writer]:
        state, published = self._states.setdefault(local, _TopicState()), local.history.published
        if state.sealed[0] is not published or state.sealed[1] != len(published):
            writers = dict.fromkeys(one for split in published for one in split.writers)
            state.sealed = published, len(published), [Writer(*one) for one in writers]
        return state.sealed[2]

    async def _sample_splits(
        self, local: LocalTopic, sampler: RecordSampler, span: TimeRange, columns: Collection[str] | None
    ) -> dict[HistoricSplit, Sequence[Writer]]:
        """Return the sampled writers of the splits that omit some. Only a query of an evicted one reads the bucket."""
        state, loop = self._states.setdefault(local, _TopicState()), asyncio.get_running_loop()
        state.update_unlisted(local.history.splits, self._lookup.registered.kinds)
        unlisted, samples = state.unlisted, state.split_samples
        if len(samples) < len(unlisted) and loop.time() >= state.split_retry_s:
            read = (one for one in unlisted if one.is_evicted and overlaps(one.span, span))
            reads_bucket = any(_may_have_nulls(one, columns) for one in read)
            due = [one for one in unlisted if one.manifest.key not in samples and (reads_bucket or not one.is_evicted)]
            for split in dict.fromkeys([*due[:: ceil(len(due) / (SAMPLED_SPLITS_MAX - 1)) or 1], *due[-1:]]):
                try:
                    samples[split.manifest.key] = await self._sample_split(local, sampler, split)
                except RemoteStorageError:
                    state.split_retry_s = loop.time() + SPLIT_RETRY_S
                    break
                except ShardingError, StoreError, OSError:
                    state.split_retry_s = loop.time() + SPLIT_RETRY_S
        return {one: own for one in unlisted if (own := samples.get(one.manifest.key))}

    async def _sample_split(self, local: LocalTopic, sampler: RecordSampler, split: HistoricSplit) -> list[Writer]:
        schema = split.manifest.schema
        assert schema is not None, "A split without attributes has no writers to list."
        run_in_thread = partial(sampler.snapshots.run_in_thread, local)
        return await self._find_writers(schema, split.list_end_records, run_in_thread)

    async def _get_sampled(
        self, local: LocalTopic, schema: Schema, sampler: RecordSampler, state: _TopicState
    ) -> Sequence[Writer]:
        """Return the writers of a topic whose records no live index of this node covers."""
        if self._topics.list_remote_shards(local.topic):
            inputs = schema, asyncio.get_running_loop().time() // REMOTE_SAMPLE_S
        elif local.live_index is None:
            chains = [chain for _, chain in self._topics.shards_and_chains(local.topic)]
            inputs = schema, [(one.newest.log_start, one.newest.deleted_end, one.last_stable_offset) for one in chains]
        else:
            return ()
        if state.sampled[0] != inputs:
            state.sampled = inputs, await self._sample(local, schema, sampler)
        return state.sampled[1]

    async def _sample(self, local: LocalTopic, schema: Schema, sampler: RecordSampler) -> list[Writer]:
        records: list[Record] = []
        for read in (sampler.read_oldest, sampler.read):
            with suppress(ShardingError, StoreError, OSError):
                records += [one.record for one in await read(local, SAMPLE_RECORDS)]
        if not records:
            return []
        return await self._find_writers(schema, lambda: [ParsedRecords(records)], run_slow_work)

    async def _find_writers(
        self,
        schema: Schema,
        read: Callable[[], Sequence[RecordParts]],
        run_in_thread: Callable[[Callable[[], None]], Awaitable[None]],
    ) -> list[Writer]:
        decoder = AttributeDecoder(schema, self._lookup.registered)

        def decode() -> None:
            for records in read():
                decoder.decode_parts(records)

        await run_in_thread(decode)
        if decoder.missing_schemas and await self._lookup.wait_for_any(decoder.missing_schemas):
            decoder.writers.clear()
            await run_in_thread(decode)
        return [*decoder.writers]


def _lacks_writers(manifest: SplitManifest) -> bool:
    return bool(manifest.attributes) and any(run.row_count and run.writers is None for run in manifest.runs)


def _predates_known_schema(manifest: SplitManifest, schemas: Mapping[SchemaId, SchemaKind]) -> bool:
    """Return whether a split's attributes were decoded without a schema that is known now."""
    if not manifest.attributes:
        return False
    return any(schema_id in schemas for schema_id in manifest.missing_schemas)


def _may_have_nulls(split: HistoricSplit, columns: Collection[str] | None) -> bool:
    """Return whether the manifest leaves open that these attributes have nulls."""
    names = () if (schema := split.manifest.schema) is None else schema.attributes
    used = [one for one in names if columns is None or one in columns]
    return not all(run.is_full(one) for run in split.opened.runs if run.count for one in used)


def _iter_live(local: LocalTopic, span: TimeRange) -> Iterator[Writer]:
    partitions = () if local.live_index is None else local.live.partitions
    for partition in partitions:
        for writer, events in partition.writers.items():
            if events.first_ms < span.end_ms and span.first_ms <= events.last_ms:
                yield writer
