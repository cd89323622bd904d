"""Creates and connects a node's event-time services.

The timekeeper, live indexes, sealer, views and streams share one node and one `LocalTopics`. This module routes events
between them. An append wakes the timekeeper and counts towards the next cut. A newly opened topic gets its live index.
When the catalog commits a manifest, the live index drops the sealed events in the same callback.

Every replica indexes the records that it applies and serves queries after read barriers, and every holder keeps copies
of runs. Only the leader of partition 0 ticks, cuts and seals.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import anyio

from oscompat.folders import find_paths
from raft.interfaces import Role, RoleChange
from raft.tasks import start_periodic, start_service
from store.decoding.schema_cache import NO_SCHEMAS, SchemaCache
from store.records.borrowed_times import has_only_borrowed
from store.runs.columns import CACHE_BYTES_MAX, DecodedCache
from store.runs.manifest import SplitManifest
from store.runs.record_cache import RecordCache

from ..api.admission import QueryAdmission
from ..api.partitions import PartitionApi
from ..api.streams import StreamApi
from ..api.topics import Topic
from ..api.turns import Turns
from ..cluster.catalog import ManifestRecord
from ..errors import NotLeaderError, UnknownTopicIdError
from ..files.collector import FileCollector
from ..files.registry import FileRegistry, exports_folder
from ..remote.service import RemoteService
from ..runtime.replica_calls import ReplicaCalls
from ..shards.commands.append import Append
from ..shards.commands.command import CommandPosition
from ..shards.commands.erase import Erase, ReopenErasures
from ..shards.commands.outage import ReportOutage, ReportRejections
from ..shards.commands.sources import Delivered
from ..shards.commands.splits import Open
from ..shards.commands.ticks import CommitTick, Fence, SetLease
from ..shards.commands.transactions import Mark
from ..shards.delay_recorder import DelayRecorders
from ..shards.partition_log import DECODED_BYTES_MAX, DecodedBatchCache
from ..shards.shard import Shard
from ..shards.write_split import WriteSplit
from .consistency_levels import ConsistencyLevels
from .heap_trim import HeapTrimmer
from .live_indexer import LiveIndexDroppedError, LiveIndexer
from .local_topics import LocalTopic, LocalTopics, StreamTopic, TimeNode
from .log_scans import LogScanner
from .missing_schemas import MissingSchemas
from .outages import POLL_MS, OutageMonitor
from .query_snapshots import QuerySnapshots
from .record_samples import RecordSampler
from .runs.evictor import RunEvictor
from .runs.expiry import RunExpiry
from .runs.exported_files import files_to_search
from .runs.historic_splits import LostSplit, TopicHistory
from .runs.local_runs import LocalRuns
from .runs.merger import RunMerger
from .runs.remote_runs import RemoteRuns
from .runs.seal_runner import SealRunner
from .runs.sealer import Sealer, SealingSettings
from .runs.split_repair import SplitRepairer
from .runs.tick_copies import TICKS_NAME, TickCopies
from .runs.transfer import RunReplicator
from .runs.uploader import RunUploader
from .runs.write_split_cleanup import WriteSplitCleaner
from .schema_lookup import BuiltInRegistry, ExternalRegistry, SchemaLookup
from .silences import SilenceMonitor
from .spread.calls import StreamCalls
from .spread.mirror import RemoteShardReader, StreamMirror
from .spread.notifier import TimekeeperNotifier
from .spread.progress import ProgressReader
from .spread.seal_input import SealInputFetcher
from .stream import StreamFactory
from .topic_writers import TopicWriters
from .views.partition import ViewRegistry
from .views.remote_splits import RemoteSplits
from .views.visible_ticks import VisibleTicks
from .warning_monitor import WarningMonitor
from .watermark_demand import WatermarkDemand
from .watermark_holds import RecoveryHolds
from .watermark_timekeeper import Timekeeper


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeSettings:
    """The settings of the event-time services.

    `threads` is the number of worker threads that queries and views share. `cache_bytes` limits all caches of data
    together, and `decoded_bytes` that of decoded log batches. `registered` caches the schemas fetched from
    `registry`, or else from `built_in`. `has_remote_producers` enables `recovery.ms`, which an embedded database does
    not need because no client buffers records while it is closed. With `is_read_only`, the catalog may be
    uncommitted (`raft.read_only`), so a run that it does not list may still be needed.
    """

    sealing: SealingSettings
    threads: int = 4
    cache_bytes: int = CACHE_BYTES_MAX
    decoded_bytes: int = DECODED_BYTES_MAX
    registry: ExternalRegistry | None = None
    built_in: BuiltInRegistry | None = None
    registered: SchemaCache = NO_SCHEMAS
    has_remote_producers: bool = False
    is_read_only: bool = False


class TimeServices:
    """Owns a node's event-time services and their background tasks.

    Until `is_started`, the catalog may be outdated and the local runs are not known, so no topic has local state.
    """

    def __init__(  # noqa: PLR0915 - one statement per service
        self,
        node: TimeNode,
        settings: TimeSettings,
        remote: RemoteService,
        *,
        logger: logging.Logger,
        admission: QueryAdmission | None = None,
    ) -> None:
        self.is_started = False
        self._node = node
        self._is_read_only = settings.is_read_only
        self._cache = DecodedCache(settings.cache_bytes)
        self.column_cache = self._cache.columns
        decoded = DecodedBatchCache(settings.decoded_bytes)
        self._cache.budget.add(decoded.cache)
        self.caches = self._cache
        self.files = files = FileRegistry(settings.sealing.topics_folder)
        self.exports_folder = exports_folder(files.topics_folder)
        queries = anyio.CapacityLimiter(settings.threads)
        # These threads spend much of their time waiting for the bucket.
        tiered_queries = anyio.CapacityLimiter(2 * settings.threads)
        # Separate threads keep background work and queries from delaying each other.
        background = anyio.CapacityLimiter(2)
        self.schemas = SchemaLookup(settings.registered, settings.registry, built_in=settings.built_in, logger=logger)
        self.topics = topics = LocalTopics(node, self._follow, self.schemas)
        monotonic_ms = settings.sealing.monotonic_ms
        self._outages = outages = OutageMonitor(node, monotonic_ms)
        self.replica_calls = ReplicaCalls(node.rpc, now_ms=node.now_ms())
        self.calls = calls = StreamCalls(node, topics, self.replica_calls)
        self.holds = RecoveryHolds(node, topics, outages, monotonic_ms) if settings.has_remote_producers else None
        self.progress = progress = ProgressReader(node, topics, calls, monotonic_ms, outages=outages, holds=self.holds)
        self._silences = SilenceMonitor(node, topics, progress, outages, monotonic_ms=monotonic_ms, logger=logger)
        self.timekeeper = Timekeeper(
            node, topics, progress, monotonic_ms=monotonic_ms, logger=logger, holds=self.holds, silences=self._silences
        )
        reader = RemoteShardReader(topics, calls)
        self.visible_ticks = VisibleTicks(topics, partial(reader.copy_ticks, is_linearizable=True), logger=logger)
        self.demand = WatermarkDemand(topics, calls, self.timekeeper, self.visible_ticks, logger=logger)
        self.indexes = LiveIndexer(
            topics,
            self.visible_ticks,
            decoded,
            open_remote=reader.open_partition,
            monotonic=time.monotonic,
            limiter=background,
            logger=logger,
        )
        self.mirror = StreamMirror(topics, calls, reader, self.indexes, decoded, logger=logger)
        self.remote_runs = RemoteRuns(topics, remote)
        self.copies = RunReplicator(
            node,
            topics,
            files,
            remote=self.remote_runs,
            on_copied=self._follow,
            limiter=anyio.CapacityLimiter(2),
            logger=logger,
        )
        runner = SealRunner(
            node,
            topics,
            calls,
            self.copies,
            SealInputFetcher(topics, calls, decoded),
            files=files,
            run_merge=settings.sealing.run_merge,
            timeout_ms=settings.sealing.merge_timeout_ms,
            limiter=background,
        )
        self.sealer = Sealer(
            node,
            topics,
            self.timekeeper,
            self.copies,
            settings.sealing,
            progress=progress,
            runner=runner,
            limiter=background,
            logger=logger,
        )
        self.tick_copies = TickCopies(node, topics, calls, files.topics_folder.parent / TICKS_NAME, logger=logger)
        self.repairs = SplitRepairer(
            node, topics, self.copies, runner, ticks=self.tick_copies, progress=progress, logger=logger
        )
        self.notifier = TimekeeperNotifier(node, topics, calls, self.timekeeper, self.sealer, logger=logger)
        self.expiry = RunExpiry(node, topics, progress, logger=logger)
        self._write_splits = WriteSplitCleaner(node, topics, logger=logger)
        self.uploads = RunUploader(node, topics, self.copies, self.remote_runs, self.files.topics_folder, logger=logger)
        self.run_merges = RunMerger(
            node, topics, self.copies, self.sealer, files, settings.sealing, progress=progress, logger=logger
        )
        self.evictions = RunEvictor(
            node, topics, self.remote_runs, needs_space=lambda: self.run_merges.is_waiting_for_space, logger=logger
        )
        self.local_runs = LocalRuns(node, topics, files, self.copies)
        self.collector = FileCollector(files, self.local_runs, logger=logger)
        self.delays = DelayRecorders()
        self.heap_trimmer = HeapTrimmer(background)
        self.snapshots = snapshots = QuerySnapshots(
            topics=topics,
            indexes=self.indexes,
            copies=self.copies,
            scans=LogScanner(topics, decoded),
            limiter=queries,
            tiered_limiter=tiered_queries,
            admission=admission or QueryAdmission(),
            turns=Turns(settings.threads),
            tiered_turns=Turns(2 * settings.threads),
        )
        self._views = ViewRegistry(
            topics,
            self.visible_ticks,
            self.copies,
            progress=progress,
            demand=self.demand,
            remote_splits=RemoteSplits(calls, snapshots),
            limiter=queries,
            tiered_limiter=tiered_queries,
        )
        self.levels = ConsistencyLevels(topics, snapshots)
        self._missing_schemas = MissingSchemas(topics, snapshots, self.rebuild_index)
        self._monitor = WarningMonitor(RecordSampler(snapshots), time.monotonic, node.now_ms, logger)
        self.streams = StreamFactory(
            started_ms=node.now_ms(),
            topics=topics,
            indexes=self.indexes,
            progress=progress,
            mirror=self.mirror,
            timekeeper=self.timekeeper,
            demand=self.demand,
            sealer=self.sealer,
            merger=self.run_merges,
            snapshots=snapshots,
            levels=self.levels,
            missing_schemas=self._missing_schemas,
            writers=TopicWriters(topics),
            monitor=self._monitor,
        )
        self._followed_as_of = -1
        self._observed: set[int] = set()
        self._unsubscribers: list[Callable[[], None]] = []
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def node(self) -> TimeNode:
        return self._node

    def sealed_until(self, topic_id: bytes, partition: int) -> int | None:
        """Return the offset below which a partition is historic on this node, or None if its topic never has runs."""
        local = self.topics.find_local(topic_id)
        if local is not None and not self.topics.makes_runs(local.topic):
            return None
        return 0 if local is None else local.history.find_sealed_end(partition) or 0

    def run_times(self) -> list[tuple[int, int, int]]:
        """Return the first event time, last event time and size in bytes of each non-empty run on this node."""
        return [
            (run.span.first_ms, run.span.end_ms - 1, run.size_bytes)
            for local in self.topics.by_id.values()
            for split in local.history.stored
            for run in split.manifest.runs
            if run.row_count
        ]

    def has_held_runs(self, topic_id: bytes) -> bool:
        """Return whether this node has intact copies of all the topic's splits that belong on it."""
        history = None if (local := self.topics.find_local(topic_id)) is None else local.history
        return history is not None and not history.damaged and not any(map(self.topics.is_holder, history.missing))

    def list_lost_splits(self) -> list[LostSplit]:
        """Return the lost splits of the whole cluster."""
        return [one for local in self.topics.by_id.values() for one in local.history.lost.values()]

    def measure_run_moves(self) -> tuple[int, int, int] | None:
        """Return the bytes of runs with own holders that this node has yet to copy, cannot get, and has yet to delete.

        Return None until it has looked for its runs.
        """
        if not self.is_started:
            return None
        histories = [self.topics.by_id[one].history for one in self._node.catalog.holders if one in self.topics.by_id]
        is_holder = self.topics.is_holder
        missing = [manifest for one in histories for manifest in one.missing if is_holder(manifest)]
        unavailable = (one for one in missing if (one.topic_id, one.key) in self.copies.unavailable)
        surplus = (split.manifest for one in histories for split in one.stored if not is_holder(split.manifest))
        return _sum_sizes(missing), _sum_sizes(unavailable), _sum_sizes(surplus)

    def run_paths(self, topic_id: bytes) -> Sequence[Path]:
        """List a topic's run files, including those of Iceberg exports. Blocks. Raises: OSError."""
        runs = find_paths(self.files.get_folder(topic_id), "*/*.parquet")
        return [*runs, *files_to_search(exports_folder(self.files.topics_folder, topic_id), runs)]

    def has_files(self, topic_id: bytes) -> bool:
        """Return whether this node stores any run of a topic, or a partial copy of one. Blocks. Raises: OSError."""
        return bool(find_paths(self.files.get_folder(topic_id), "*/*") or self.run_paths(topic_id))

    def rebuild_index(self, topic_id: bytes) -> None:
        """Rebuild a topic's live index, after records were compacted or erased, or a missing schema has arrived."""
        if (local := self.topics.by_id.get(topic_id)) is None:
            return
        self._monitor.invalidate(local)
        if local.live_index is not None:
            self.indexes.drop(local, LiveIndexDroppedError(message="The live index is being rebuilt. Retry."))
            self.indexes.follow(local)

    async def start(self) -> None:
        """Start the background tasks that index local topics, and that tick and seal the topics this node leads."""
        self._outages.start()
        if not self._is_read_only:
            await self.collector.delete_stale_inputs()
        await self.copies.scan_local(
            SplitManifest.unpack(record.manifest)
            for topic_id in list(self._node.catalog.topics)
            for record in self._node.catalog.get_manifests(topic_id).values()
        )
        self.is_started = True
        self._unsubscribers.append(self._node.observe_topics(self._on_catalog_changed))
        self._follow()
        self.copies.serve_peers()
        self.replica_calls.serve_peers()
        self.timekeeper.on_leader()
        for name, work in (
            ("ticks", self.timekeeper.run),
            ("outages", self._watch_shards),
            ("silences", lambda: self._silences.run(self.timekeeper.recheck)),
            ("live index", self.indexes.run),
            ("views", self.visible_ticks.run),
            ("copies", self.copies.run),
            ("sealing", self.sealer.run),
            ("expiry", self.expiry.run),
            ("write split cleanup", self._write_splits.run),
            ("run merges", self.run_merges.run),
            ("heap trim", self.heap_trimmer.run),
            ("schemas", self.schemas.run),
            ("missing schemas", self._missing_schemas.run),
            ("staleness checks", self.levels.run),
        ):
            self._tasks.append(start_service(name, work))
        if not self._is_read_only:
            self._tasks.append(start_service("file collection", self.collector.run))
            self._tasks.append(start_service("run hand-overs", self.collector.run_hand_overs))
            self._tasks.append(start_service("tick copies", self.tick_copies.run))
            self._tasks.append(start_periodic("split repairs", self.repairs.step))
        if (remote := self.remote_runs.service).storage.client is not None and not self._is_read_only:
            remote.lag_sources.append(self.uploads.measure_lag)
            self._tasks.append(start_periodic("run uploads", self.uploads.step))
            self._tasks.append(start_periodic("run evictions", self.evictions.step))

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for part in (self._monitor, self.notifier, self.demand, self.mirror, self.remote_runs, self.replica_calls):
            await part.close()
        await self.delays.close()
        for unsubscribe in self._unsubscribers:
            unsubscribe()
        self.indexes.close()

    def stream(self, topic: Topic) -> StreamApi:
        """Return the query API for a topic. Raises: UnknownTopicError, NotReplicatedHereError."""
        return self.streams.open(topic)

    def view_partition(self, view: Topic, topic: Topic, index: int) -> PartitionApi:
        """Return one partition of a view.

        Raises NotLeaderError if this node does not lead it, or while its high watermark would be lower than one that
        was served before.
        """
        if not self.is_started:
            raise NotLeaderError(message=f"Cannot read the view {view.name!r} while this node is starting. Retry.")
        return self._views.partition(view, topic, index)

    # Reactions to changes in the catalog and the shards.

    async def _watch_shards(self) -> None:
        """Poll for outages, also while no topic is active, and for replicas that have finished copying their logs."""
        while self.holds is not None or not self._node.rpc.is_standalone:
            (self.holds or self._outages).poll()
            if self.topics.update_remote_shards():
                self._follow()
            await anyio.sleep(POLL_MS / 1000)
        await anyio.sleep_forever()

    def _on_catalog_changed(self) -> None:
        self.notifier.reset()
        catalog = self._node.catalog
        changed = catalog.list_changed_topics(self._followed_as_of)
        if changed is None or self._observed != {*self._node.shards}:
            self._follow()
        else:
            self._followed_as_of = catalog.change_count
            for topic_id in changed:
                self._follow_topic(topic_id)
        self.sealer.on_catalog_changed()
        self.schemas.on_catalog_changed()

    def _follow(self) -> None:
        """Bring the local topics in line with the catalog. Called whenever the catalog or the local shards change."""
        if not self.is_started:
            return
        self.topics.update_remote_shards()
        for shard in self._node.shards.values():
            if shard.shard_id not in self._observed:
                self._observe(shard)
        if removed := self._observed - self._node.shards.keys():
            self._observed -= removed
            for local in self.topics.by_id.values():
                local.placement = None
                indexed = () if local.live_index is None else local.live.local_partitions
                if any(local.topic.shards[one.partition] in removed for one in indexed):
                    self.indexes.drop(local, self.topics.make_not_local_error(local.topic))
        catalog = self._node.catalog
        self._followed_as_of = catalog.change_count
        for topic_id in [*(one for one in self.topics.by_id if one not in catalog.topics), *catalog.topics]:
            self._follow_topic(topic_id)

    def _follow_topic(self, topic_id: bytes) -> None:
        local = self.topics.by_id.get(topic_id)
        if (topic := self.topics.find(topic_id)) is None:
            if local is not None:
                self._release_topic(self.topics.by_id.pop(topic_id))
            return
        catalog = self._node.catalog
        manifests, uploaded = catalog.get_manifests(topic_id), catalog.remote.get_topic(topic_id).splits
        holders = catalog.list_home_nodes(topic_id), catalog.holders.get(topic_id)
        placement = self.topics.list_remote_shards(topic), holders, uploaded
        is_due = local is None or local.topic is not topic or not local.history.has_all(manifests)
        if is_due or local is None or local.placement != placement or (topic.is_indexed and local.live_index is None):
            self._update_topic(topic, manifests)
            self.topics.by_id[topic_id].placement = placement
        if (ledger := catalog.ledgers.get(topic_id)) is not None:
            (local := self.topics.by_id[topic_id]).history.follow_ledger(ledger)
            # A node without a replica may have cached values too, and sees an erasure only in the catalog.
            if local.ledger_number != ledger.number:
                local.ledger_number = ledger.number
                self._drop_prefix_cache(local)

    def _release_topic(self, local: LocalTopic) -> None:
        """Release the index and views of a deleted topic, and schedule the removal of its files."""
        topic = local.topic
        self.indexes.drop(local, UnknownTopicIdError(f"Topic {topic.name!r} was deleted."))
        self._views.forget(local)
        self.sealer.forget(topic.topic_id)
        self._silences.forget(topic.topic_id)
        self.tick_copies.on_topic_changed(local)
        local.history.forget()
        self.files.rescan(topic.topic_id)

    def _update_topic(self, topic: StreamTopic, manifests: Mapping[int, ManifestRecord]) -> None:
        local = self.topics.by_id.get(topic.topic_id)
        if local is None:
            history = TopicHistory(
                self.files,
                topic.topic_id,
                self._cache,
                self.schemas.registered,
                topic.origin,
                open_object=self.remote_runs.open,
                describe_loss=self.repairs.describe_loss,
                check_missing=partial(self.topics.check_missing_schemas, topic.topic_id),
            )
            self.topics.by_id[topic.topic_id] = local = LocalTopic(topic, history)
        elif local.topic is not topic:
            # A new schema or a lower lateness may allow a tick for the records that are already stored.
            self.timekeeper.recheck(topic.topic_id)
        local.topic = topic
        self._silences.on_topic_changed(topic)
        is_changed = local.history.follow(
            manifests,
            self.copies.is_local,
            uploaded=self._node.catalog.remote.get_topic(topic.topic_id).splits,
            is_assigned_whole=self.topics.is_assigned_whole(topic),
        )
        if is_changed:
            # A query that began before the newest split was published may still need its ticks.
            last = local.history.last_published
            local.copied_ticks = [
                one for one in local.copied_ticks if last is None or one.number > last.boundary.number
            ]
            if local.live_index is not None:
                local.live.discard(local.history.sealed, local.history.totals)
                self.heap_trimmer.request()
                if (ledger := local.ledger) is not None and not ledger.is_consistent():
                    # The index has read packs from which another replica had already removed erased records.
                    self.indexes.drop(
                        local,
                        LiveIndexDroppedError(
                            message="The live index disagrees with the runs and is being rebuilt. Retry."
                        ),
                    )
                self.indexes.skip_sealed_backlog(local)
        for manifest in local.history.published:
            self.schemas.request(manifest.missing_schemas)
        self._follow_holders(local)
        self._write_splits.on_topic_changed(local)
        self.tick_copies.on_topic_changed(local)
        has_same_views = topic.is_live and (local.ledger is not None) == topic.has_views
        if (live := local.live_index) is not None and not (has_same_views and live.schema == topic.schema):
            # Views or attributes were added or removed, so the index is rebuilt from the log, or is no longer needed.
            self.indexes.drop(
                local,
                LiveIndexDroppedError(message="The topic's settings changed, so its live index was discarded. Retry."),
            )
        self.indexes.follow(local)

    def _follow_holders(self, local: LocalTopic) -> None:
        """Fetch the runs that belong on this node, and report those that do not to the collector."""
        topic_id, is_holder = local.topic.topic_id, self.topics.is_holder
        is_placed, is_home = topic_id in self._node.catalog.holders, self.topics.is_home(topic_id)
        if is_placed or is_home:
            lost = (one.manifest for one in local.history.lost.values())
            for manifest in filter(is_holder, (*local.history.missing, *lost)):
                self.copies.request_fetch(manifest)
        stored = self.files.get_open(topic_id).values() if is_placed or not is_home else ()
        self.files.recheck(topic_id, [one.number for one in stored if not is_holder(one)])

    def _record_activity(self, split: WriteSplit, append: Append, now_ms: int) -> None:
        """Note on a follower what the leader has noted when it admitted a batch."""
        if self._is_untimed(append):
            split.record_untimed(append.base_offset, append.end_offset)
        elif append.header.record_count:
            split.last_append_ms = now_ms

    def _is_untimed(self, append: Append) -> bool:
        """Return whether no record of a batch has a usable time. They then have the same borrowed timestamp."""
        if append.least_ms != append.greatest_ms:
            return False
        local = self.topics.by_id.get(append.topic_id)
        if local is None or local.topic.event_time is None:
            return False
        return has_only_borrowed(append.batch, append.header)

    def _observe(self, shard: Shard) -> None:
        self._observed.add(shard.shard_id)

        previous_append_ms = 0

        def on_appends(splits: Sequence[WriteSplit], appends: Sequence[Append]) -> None:
            nonlocal previous_append_ms
            now_ms = self._node.now_ms()
            # The timekeeper may be on a follower, and detects idle partitions by the appends that it applies.
            for split, append in () if shard.is_leader else zip(splits, appends, strict=True):
                previous_append_ms = split.last_append_ms
                self._record_activity(split, append, now_ms)
            if shard.is_leader:
                previous_append_ms = splits[-1].last_append_ms
            self._on_appends(shard, dict.fromkeys(splits), appends)

        def on_delivered(command: Delivered, _result: object, _at: CommandPosition) -> None:
            """Undo the effect of the preceding append on idleness, because the channel's watermark speaks for it."""
            if command.advance.record_count:
                split = shard.state.chains[command.topic_id, command.partition].newest
                # With 0, each new split would count as activity.
                opened_ms = min(split.opened_ms, self._node.now_ms())
                split.last_append_ms = previous_append_ms or max(self.progress.watched_since_ms, opened_ms)

        def on_opened(command: Open, _result: object, _at: CommandPosition) -> None:
            # A topic's partitions are opened only after the catalog lists it.
            if (local := self.topics.by_id.get(command.topic_id)) is not None:
                self.indexes.follow(local)
            if command.number:
                self.sealer.on_split_opened(command.topic_id)

        def on_restored() -> None:
            self.indexes.on_log_replaced(shard)
            self._rebuild_erased_indexes(shard)
            self._follow()
            for topic_id in {topic_id for topic_id, _ in shard.state.chains}:
                self.mirror.follow(topic_id)

        self._unsubscribers += [
            shard.observe_appends(on_appends),
            shard.observe_roles(partial(self._on_role, shard)),
            shard.observe_commands(Open, on_opened),
            shard.observe_commands(Delivered, on_delivered),
            shard.observe_commands(Mark, lambda mark, _result, _at: self._on_mark(shard, mark)),
            shard.observe_commands(CommitTick, lambda tick, _result, _at: self._on_tick(tick.topic_id)),
            shard.observe_commands(Fence, lambda fence, _result, _at: self.mirror.follow(fence.topic_id)),
            shard.observe_commands(SetLease, lambda one, _result, _at: self.timekeeper.on_lease_changed(one.topic_id)),
            shard.observe_commands(Erase, self._on_erase),
            shard.observe_commands(ReopenErasures, lambda one, _result, _at: self._hide_erased([one.topic_id])),
            shard.observe_restores(on_restored),
        ]
        if (holds := self.holds) is not None:
            self._unsubscribers += [
                shard.observe_commands(ReportOutage, lambda report, _, at: holds.outages.on_report(shard, report, at)),
                shard.observe_commands(ReportRejections, lambda one, _, at: holds.outages.on_report(shard, one, at)),
            ]

    def _on_appends(self, shard: Shard, splits: Collection[WriteSplit], appends: Sequence[Append]) -> None:
        for split in splits:
            self.timekeeper.on_append(split)
        for topic_id, split in {one.topic_id: one for one in splits}.items():
            if shard.is_leader:
                self.notifier.on_activity(topic_id, shard.shard_id)
            self.sealer.on_append(split)
        if self.holds is not None:
            self.holds.on_appends(appends)

    def _on_role(self, shard: Shard, change: RoleChange) -> None:
        self.notifier.reset()
        if change.role is Role.LEADER:
            self._follow()
            self.timekeeper.on_leader(shard.shard_id)
            self.sealer.on_leader()
            self._write_splits.on_leader()
            for topic_id in {topic_id for topic_id, _ in shard.state.chains}:
                self.visible_ticks.advance(topic_id)
                self.notifier.on_activity(topic_id, shard.shard_id)
        else:
            # Producers need time to find the new leader, so no partition counts as idle yet.
            now_ms = self._node.now_ms()
            for chain in shard.state.chains.values():
                chain.newest.last_append_ms = now_ms
        self.sealer.on_role()

    def _on_tick(self, topic_id: bytes) -> None:
        self.sealer.on_tick(topic_id)
        self.indexes.on_resized(topic_id)
        self.mirror.follow(topic_id)

    def _on_mark(self, shard: Shard, mark: Mark) -> None:
        aborts = shard.state.chains[mark.topic_id, mark.partition].newest.aborts
        if aborts is not None and aborts.since_ms is None:
            aborts.since_ms = self._node.now_ms()
        self.timekeeper.recheck(mark.topic_id)
        if shard.is_leader:
            self.notifier.on_activity(mark.topic_id, shard.shard_id)

    def _on_erase(self, command: Erase, _result: object, _at: CommandPosition) -> None:
        if not command.is_over:
            self._hide_erased([command.topic_id])

    def _rebuild_erased_indexes(self, shard: Shard) -> None:
        """Follow a snapshot. Its files may lack erased events that an index has, so that no search would hide them."""
        chains = shard.state.chains.items()
        topic_ids = sorted({topic_id for (topic_id, _), chain in chains if chain.erasures or chain.erasure_count})
        self._hide_erased(topic_ids)
        for topic_id in topic_ids:
            self.rebuild_index(topic_id)

    def _drop_prefix_cache(self, local: LocalTopic) -> None:
        if local.prefix_cache is not None:
            self._cache.release(local.prefix_cache.owner_id)
            local.prefix_cache = None

    def _hide_erased(self, topic_ids: Iterable[bytes]) -> None:
        """Drop cached values, and rebuild the indexes of topics that are not streams to omit erased records.

        A stream's index keeps them, because they count for its results, and queries filter them out.
        """
        for topic_id in topic_ids:
            if (local := self.topics.by_id.get(topic_id)) is None:
                continue
            # Entries that running queries still add are removed when the old caches are collected.
            self._cache.release(local.history.record_cache.owner_id)
            local.history.record_cache = RecordCache(self._cache)
            self._drop_prefix_cache(local)
            if not local.topic.is_live:
                self.rebuild_index(topic_id)


def _sum_sizes(manifests: Iterable[SplitManifest]) -> int:
    return sum(one.size_bytes for one in manifests)
