"""The background task that builds, feeds and restarts the live indexes of a node (see `live_index`).

Indexing happens off the produce path, in short slices of the event loop's time. Large batches are decoded in
a worker thread. Until a reader or a tick needs them, new records are gathered into larger chunks (`index_pacing`).
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager, suppress
from uuid import UUID
from weakref import WeakKeyDictionary

import anyio
import anyio.lowlevel
import anyio.to_thread

from raft.observers import Observers
from store.index.tick_emission import Ledger

from ..errors import (
    IndexingError,
    NotLeaderError,
    NotReplicatedHereError,
    ShardingError,
    TimedOutError,
    UnknownTopicIdError,
)
from ..shards.partition_log import DecodedBatchCache, PartitionLog
from ..shards.shard import Shard
from .index_build import IndexBuild
from .live_index import Chunk, DecodedEvents, LivePartition, LiveTopic, PartitionReader, bound_inflated_bytes
from .local_topics import LocalTopic, LocalTopics
from .views.visible_ticks import VisibleTicks

SLICE_MS = 2
# On a busy loop, each further slice would delay a waiting query by a long iteration.
AWAITED_SLICE_MS = 8
# While queries of further topics wait, a slice is as long as the rest of the last iteration, up to this limit.
QUEUED_SLICE_MS_MAX = 40
# Otherwise it is this share of that, because producers can keep the loop busy at any rate.
BACKGROUND_SHARE = 0.25
# One call of a thread takes no further chunk after this many decompressed bytes.
JOINT_BYTES_MAX = 4 << 20
# A failed index is rebuilt after this delay, which doubles with each further failure.
REBUILD_PAUSE_S = 1.0
REBUILD_PAUSE_MAX_S = 60.0


class LiveIndexDroppedError(NotLeaderError):
    """The topic's live index was replaced. Callers that waited for it should retry with the new one."""


class LiveIndexer:
    """Creates, feeds and drops the live indexes of a node's topics, and rebuilds those that fail.

    The log and packs hold every record that is in no run, so an index can be built at any time. A new replica must
    first have copied the runs. `monotonic` returns seconds.
    """

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        topics: LocalTopics,
        visible_ticks: VisibleTicks,
        decoded: DecodedBatchCache,
        *,
        open_remote: Callable[[bytes, int], PartitionReader],
        monotonic: Callable[[], float],
        limiter: anyio.CapacityLimiter,
        logger: logging.Logger,
    ) -> None:
        self._topics = topics
        self._visible_ticks = visible_ticks
        self._decoded = decoded
        self._monotonic = monotonic
        self._limiter = limiter
        self._logger = logger
        self._live: dict[bytes, LiveTopic] = {}
        self._open_remote = open_remote
        # Called with a topic's id when an index that has remote partitions is created or extended.
        self.on_spread: Observers[[bytes]] = Observers()
        self._dirty: OrderedDict[LiveTopic, None] = OrderedDict()
        # Dirty topics for which a query waits. They get every second turn, so that the others do not starve.
        self._awaited: OrderedDict[LiveTopic, None] = OrderedDict()
        self._slice_start_s = self._yielded_ms = 0.0
        self._wake = anyio.Event()
        # The topics that have no memory for more events, each with the event that is set when it resumes.
        self._paused: dict[bytes, asyncio.Event] = {}
        # Called with a topic's id when its log or its index has changed.
        self.on_resized: Observers[[bytes]] = Observers()
        # For topics whose index failed: the timer of the rebuild, and the delay after the next failure.
        self._restarts: dict[bytes, asyncio.TimerHandle] = {}
        self._pauses_s: WeakKeyDictionary[LocalTopic, float] = WeakKeyDictionary()
        # The topics that were plain when the removal of records from one of their packs began.
        self._postponed: set[bytes] = set()

    def get(self, topic_id: bytes) -> LiveTopic:
        """Return a topic's live index, and create it if it does not exist yet.

        Raises: IndexingError, NotLeaderError, NotReplicatedHereError, UnknownTopicIdError.
        """
        if (local := self._topics.find_local(topic_id)) is None:
            raise UnknownTopicIdError(f"No topic has the id {UUID(bytes=topic_id)}.")
        if local.live_index is None:
            if local.topic.is_restoring:
                raise NotLeaderError(message=f"Topic {local.topic.name!r} is indexed when its restore ends. Retry.")
            if local.is_failed:
                raise NotLeaderError(
                    message=f"The live index of topic {local.topic.name!r} failed and will be rebuilt. Retry later."
                )
            if local.topic.is_live and topic_id in self._postponed:
                raise IndexingError(f"Topic {local.topic.name!r} is indexed once a pack is rewritten. Retry later.")
            self._create(local)
        return local.live

    def follow(self, local: LocalTopic) -> None:
        """Create the index of a topic with a schema or views once all partitions are open, or add new partitions."""
        topic, count = local.topic, local.topic.partition_count
        if (live := local.live_index) is not None and self._has_moved(local, live):
            self.drop(local, LiveIndexDroppedError(message=f"A shard of topic {topic.name!r} has moved. Retry."))
        if (live := local.live_index) is not None:
            # A new split or new settings may be followed by the removal of records from the log.
            live.end_deferral()
            if len(live.partitions) < count and self._topics.is_opened(topic, may_be_remote=True):
                live.remote = self._list_remote(local, count)
                live.add([self._create_partition(local, index) for index in range(len(live.partitions), count)])
                self._on_changed(live)
        elif topic.is_indexed and not local.is_failed and self._topics.is_opened(topic, may_be_remote=True):
            if topic.topic_id in self._postponed:
                return
            # A new replica must first copy the runs.
            with suppress(NotReplicatedHereError):
                self._create(local)

    @contextmanager
    def postpone_first_build(self, topic_id: bytes) -> Generator[None]:
        """Keep a topic that becomes a stream from being indexed while the block removes records from its packs.

        The ledger's number cannot prevent that change if an erasure is only reopened.
        """
        topic = self._topics.find(topic_id)
        if topic is None or topic.is_live:
            yield
            return
        self._postponed.add(topic_id)
        try:
            yield
        finally:
            self._postponed.discard(topic_id)
            if (local := self._topics.by_id.get(topic_id)) is not None:
                self.follow(local)

    def _has_moved(self, local: LocalTopic, live: LiveTopic) -> bool:
        """Return whether an indexed partition has come or gone, or the topic has got its first remote partition."""
        if not live.remote:
            return self._topics.is_spread(local.topic)
        firsts = (partitions[0] for partitions in local.topic.partitions_by_shard.values())
        indexed = (one for one in firsts if one < len(live.partitions))
        return any((one in live.remote) != self._topics.is_remote(local.topic, one) for one in indexed)

    def _list_remote(self, local: LocalTopic, count: int) -> frozenset[int]:
        return frozenset(one for one in range(count) if self._topics.is_remote(local.topic, one))

    def _on_changed(self, live: LiveTopic) -> None:
        self._visible_ticks.advance(live.topic_id)
        if live.remote:
            self.on_spread(live.topic_id)

    def drop(self, local: LocalTopic, error: Exception) -> None:
        """Discard a topic's live index, and fail the queries that wait for it with `error`."""
        self.remove(local.topic.topic_id, error)
        local.live_index = local.index_build = None
        self._visible_ticks.forget(local.topic.topic_id)

    def skip_sealed_backlog(self, local: LocalTopic) -> None:
        """Drop a paused index that a seal has overtaken, so that the next one begins after the sealed records."""
        if local.index_build is None or local.topic.topic_id not in self._paused:
            return
        find_first_live = local.history.find_first_live
        if any(one.indexed_offset < (find_first_live(one.partition) or 0) for one in local.live.partitions):
            message = f"Topic {local.topic.name!r} is being indexed from the end of its runs. Retry."
            self.drop(local, LiveIndexDroppedError(message=message))

    def close(self) -> None:
        for restart in self._restarts.values():
            restart.cancel()
        for topic_id in list(self._live):
            self.remove(topic_id, NotLeaderError())

    def on_log_replaced(self, shard: Shard) -> None:
        """Resume indexing a shard's partitions after it has installed a snapshot from its leader."""
        for topic_id in {topic_id for topic_id, _ in shard.state.chains}:
            if (topic := self._live.get(topic_id)) is not None:
                for partition in topic.partitions:
                    topic.mark_due(partition.partition)

    def _create(self, local: LocalTopic) -> None:
        """Create a topic's live index for all records that are in no run on this node."""
        topic, history = local.topic, local.history
        if len(self._topics.list_remote_shards(topic)) == len(topic.partitions_by_shard):
            raise self._topics.make_not_local_error(topic)
        partitions = [self._create_partition(local, index) for index in range(topic.partition_count)]
        ledger = Ledger(history.sealed, history.totals, topic.partition_count) if topic.has_views else None
        topic_id = topic.topic_id
        live = LiveTopic(
            topic_id,
            partitions,
            lambda number: self._topics.find_tick(topic_id, number),
            ledger,
            topic.schema,
            remote=self._list_remote(local, topic.partition_count),
        )
        live.on_emitted.subscribe(lambda: self._on_emitted(local))
        local.live_index = live
        shards = self._topics.list_local_shards(topic)
        local.index_build = IndexBuild(live, shards, lambda: self._topics.last_tick(local.topic), self._topics.now_ms())
        self.add(live)
        self._on_changed(live)

    def _create_partition(self, local: LocalTopic, index: int) -> LivePartition:
        """Create the live index of one partition, starting at its first unsealed offset.

        Raises: NotReplicatedHereError if needed runs are missing, NotLeaderError if the partition is not open yet.
        """
        topic, history = local.topic, local.history
        start = history.find_first_live(index)
        if self._topics.is_remote(topic, index):
            reader = self._open_remote(topic.topic_id, index)
            return LivePartition(reader, index, None, start_offset=start or 0, sealed=history.sealed, has_keys=False)
        shard, chain = self._topics.shard_and_chain(topic, index)
        if start is not None and not history.awaited:
            # Before the topic became a stream, retention may have removed records that are in no run.
            start = max(start, chain.first_offset)
        log = PartitionLog(shard, topic.topic_id, index, self._decoded)
        # An erased event still takes an offset in views, but once it is sealed, only its run records that.
        may_lack_erased = history.awaited and (chain.erasures or history.misses_erased_events)
        # Copying the awaited runs is cheaper than indexing their records from the object store.
        is_evicted = history.awaited and (start or 0) < chain.local_start
        if may_lack_erased or is_evicted or (start is not None and not log.covers(start)):
            raise NotReplicatedHereError(f"a run of topic {topic.name!r}", self._topics.other_replicas(topic.topic_id))
        return LivePartition(
            log,
            index,
            topic.schema,
            start_offset=chain.first_offset if start is None else start,
            sealed=history.sealed,
            registered=self._topics.schemas.registered,
        )

    def _on_emitted(self, local: LocalTopic) -> None:
        self._pauses_s.pop(local, None)
        self.on_resized(local.topic.topic_id)
        self._visible_ticks.advance(local.topic.topic_id)

    def _schedule_rebuild(self, local: LocalTopic) -> None:
        """Mark a topic's index as failed, and schedule its rebuild with exponential backoff."""
        topic_id = local.topic.topic_id
        local.live_index = local.index_build = None
        local.is_failed = True
        self._visible_ticks.forget(topic_id)
        pause_s = self._pauses_s.get(local, REBUILD_PAUSE_S)
        self._pauses_s[local] = min(2 * pause_s, REBUILD_PAUSE_MAX_S)
        self._restarts[topic_id] = asyncio.get_running_loop().call_later(pause_s, self._rebuild, local)

    def _rebuild(self, local: LocalTopic) -> None:
        topic_id = local.topic.topic_id
        del self._restarts[topic_id]
        local.is_failed = False
        is_current = self._topics.by_id.get(topic_id) is local
        if is_current:
            self.follow(local)

    def add(self, topic: LiveTopic) -> None:
        """Start feeding a live index from its partitions' logs."""
        assert topic.topic_id not in self._live, f"Topic {topic.topic_id.hex()} already has a live index."
        self._live[topic.topic_id] = topic
        topic.watch_logs(lambda: self._mark_dirty(topic), lambda: self._on_wait(topic))

    def remove(self, topic_id: bytes, error: Exception) -> None:
        if (topic := self._live.pop(topic_id, None)) is not None:
            topic.close(error)
            self.on_resized(topic_id)

    def explain_pause(self, topic_id: bytes) -> str | None:
        """Return the message for a topic whose indexing is paused, or None."""
        if topic_id not in self._paused or (topic := self._topics.find(topic_id)) is None:
            return None
        if not self._topics.makes_runs(topic):
            return (
                f"The node has no memory to index more events of stream {topic.name!r}, so its queries and views wait."
                " Its events cannot be sealed, because it was compacted. Raise memory_bytes_max."
            )
        local = self._topics.by_id.get(topic_id)
        build = None if local is None else local.index_build
        if build is not None and build.seal_error is not None:
            return (
                f"The stored records of stream {topic.name!r} do not fit in memory, so its queries and views wait until"
                f" they are sealed. That keeps failing: {build.seal_error}"
            )
        remedy = "Let its mirror catch up" if self._topics.has_backlog(topic) else "Lower the stream's lateness.ms"
        return (
            f"The node has no memory to index more events of stream {topic.name!r}, so its queries and views wait."
            f" Events stay in memory until they are final and sealed. {remedy}, check with"
            " `timesplit watermark` what holds it back, or raise memory_bytes_max."
        )

    def make_wait_error(self, local: LocalTopic, message: str) -> TimedOutError:
        """Build the error for a query that stops waiting for a topic's index. `message` is for an unknown cause."""
        name, pause = local.topic.name, self.explain_pause(local.topic.topic_id)
        if local.awaits_seal:
            return IndexingError(
                f"Topic {name!r} is being indexed. Its stored records do not fit in memory, so they are sealed into"
                " runs first. It accepts writes meanwhile. Retry later."
            )
        if pause is None and local.is_indexing:
            return IndexingError(f"Topic {name!r} is being indexed. It accepts writes meanwhile. Retry later.")
        return TimedOutError(pause or message)

    def pause(self, topic_ids: Iterable[bytes]) -> None:
        """Pause the indexing of these topics, and resume all others. Queries that wait for an index keep waiting."""
        resumed = self._paused
        self._paused = {one: resumed.pop(one, None) or asyncio.Event() for one in topic_ids}
        for topic_id in self._paused:
            # A partition that waits for the indexer reports no further changes of its log.
            self.on_resized(topic_id)
        for topic_id, event in resumed.items():
            event.set()
            if (topic := self._live.get(topic_id)) is not None:
                self._mark_dirty(topic)

    async def wait_for_memory(self, topic_id: bytes) -> None:
        if (resumed := self._paused.get(topic_id)) is not None:
            await resumed.wait()

    async def run(self) -> None:
        """Index new records until cancelled."""
        while True:
            self._slice_start_s = self._monotonic()
            while self._dirty:
                for queue in (self._awaited, self._dirty):
                    if (topic := next(iter(queue), None)) is not None:
                        del self._dirty[topic]
                        self._awaited.pop(topic, None)
                        if self._live.get(topic.topic_id) is topic and topic.topic_id not in self._paused:
                            await self._feed(topic, AWAITED_SLICE_MS if queue is self._awaited else SLICE_MS)
                            if topic.is_awaited:
                                self._on_wait(topic)
                        self.on_resized(topic.topic_id)
            self._wake = anyio.Event()
            await self._wake.wait()

    def _mark_dirty(self, topic: LiveTopic) -> None:
        if topic not in self._dirty:
            self._dirty[topic] = None
            self._wake.set()

    def _on_wait(self, topic: LiveTopic) -> None:
        if topic in self._dirty:
            self._awaited[topic] = None

    async def _feed(self, topic: LiveTopic, slice_ms: int) -> None:
        """Index one chunk from each partition that has new records, then emit the ticks that are fully indexed."""
        try:
            await self._index_due(topic, slice_ms)
            self._end_build_if_complete(topic)
            while topic.emit_next():
                await self._yield_if_due(slice_ms)
        except Exception as error:
            topic_id = topic.topic_id
            if self._live.get(topic_id) is not topic:
                # The topic was moved or deleted, or its index was replaced, while a chunk was being read.
                self._logger.debug("Stopped feeding a discarded live index of topic %s: %r", topic_id.hex(), error)
                return
            # Queries on this topic fail until its index is rebuilt. The log and other topics are unaffected.
            # A missing path is no fault of the code: a program has removed or replaced the data directory.
            if isinstance(error, ShardingError | FileNotFoundError | NotADirectoryError):
                self._logger.warning(
                    "The live index of topic %s stopped and will be rebuilt: %s", topic_id.hex(), error
                )
            else:
                self._logger.exception("The live index of topic %s failed and will be rebuilt.", topic_id.hex())
            self.remove(topic_id, error)
            if (local := self._topics.by_id.get(topic_id)) is not None:
                self._schedule_rebuild(local)

    def _end_build_if_complete(self, topic: LiveTopic) -> None:
        local = self._topics.by_id.get(topic.topic_id)
        if local is not None and local.index_build is not None and local.index_build.is_complete():
            local.index_build = None

    async def _index_due(self, topic: LiveTopic, slice_ms: int) -> None:
        """Decode small chunks at once, and the others together, because a thread's result waits for a busy loop."""
        large: dict[LivePartition, Chunk] = {}
        large_bytes = 0
        for partition in topic.take_due():
            if partition.log.exists and partition.lag and topic.topic_id not in self._paused:
                chunk = await partition.next_chunk()
                if (events := partition.try_decode_inline(chunk)) is not None:
                    await self._insert(topic, partition, chunk, events)
                else:
                    large[partition] = chunk
                    large_bytes += bound_inflated_bytes(chunk)
            if partition not in large:
                topic.finish_chunk(partition)
            elif large_bytes >= JOINT_BYTES_MAX:
                await self._index_in_thread(topic, large, slice_ms)
                large, large_bytes = {}, 0
            await self._yield_if_due(slice_ms)
        if large:
            await self._index_in_thread(topic, large, slice_ms)

    async def _index_in_thread(self, topic: LiveTopic, chunks: Mapping[LivePartition, Chunk], slice_ms: int) -> None:
        def decode() -> list[DecodedEvents]:
            return [partition.decode(chunk) for partition, chunk in chunks.items()]

        decoded = await anyio.to_thread.run_sync(decode, limiter=self._limiter)
        self._slice_start_s = self._monotonic()
        for (partition, chunk), events in zip(chunks.items(), decoded, strict=True):
            await self._insert(topic, partition, chunk, events)
            topic.finish_chunk(partition)
            await self._yield_if_due(slice_ms)

    async def _insert(self, topic: LiveTopic, partition: LivePartition, chunk: Chunk, events: DecodedEvents) -> None:
        if events.lacking_schemas and await self._topics.schemas.wait_for_any(events.lacking_schemas):
            events = await anyio.to_thread.run_sync(partition.decode, chunk, limiter=self._limiter)
        topic.counts.add(len(events.offsets), events.faults)
        partition.insert(events)
        self.on_resized(topic.topic_id)

    async def _yield_if_due(self, slice_ms: int) -> None:
        """Yield to the event loop if the time slice is used up."""
        queued_ms = min(self._yielded_ms, QUEUED_SLICE_MS_MAX) * (1 if self._awaited else BACKGROUND_SHARE)
        if ((now_s := self._monotonic()) - self._slice_start_s) * 1000 >= max(slice_ms, queued_ms):
            await anyio.lowlevel.checkpoint()
            self._slice_start_s = self._monotonic()
            self._yielded_ms = (self._slice_start_s - now_s) * 1000
