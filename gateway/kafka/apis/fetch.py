"""Fetch: returns record batches, immediately or after long polling until enough data is available.

Fetch sessions are declined (`session_id` is 0 in every response), so every request is a full fetch. A waiting request
uses no task: it watches its partitions and holds one timer.

A read from the object store delays the other partitions only until the deadline. The response then has no records for
its partition, and the next fetch finds them in the block cache.

Source: KIP-74 (limits), KIP-320 (epochs), KIP-227 (sessions), KIP-392 (racks), KIP-516 (topic ids), KIP-951 (leader
hints).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator, Sequence
from itertools import islice
from time import perf_counter_ns
from typing import cast

import anyio

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.partitions import FetchResult, PartitionApi, PartitionReader
from sharding.api.rack_reads import FollowerApi
from sharding.api.topics import Topic
from sharding.errors import OffsetNotAvailableError, RemoteStorageError

from ...wire.error_codes import ErrorCode
from ...wire.messages.fetch import (
    AbortedTransaction,
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionData,
)
from ...wire.primitives import ZERO_UUID
from ..authorization import find_denial
from ..context import PENDING, RequestContext
from ..error_map import EXPECTED_ERRORS
from ..leader_hints import find_leader_hint, lookup_topic, make_endpoints

log = logging.getLogger(__name__)

READ_COMMITTED = 1
LEADER_HINT_FROM = 16
INLINE_PARTITIONS_MAX = 500
"""A request with more partitions than this is read in time slices."""
FOLLOWER_RECHECK_S = 1.0
"""How often a waiting request reads again from followers, in case they have stopped learning of commits."""
REMOTE_WAIT_MS_MIN = 50
"""Remote reads get at least this long, so that cached records are served even to a client that does not wait."""
REMOTE_ONLY_WAIT_MS = 5_000
"""How much longer than its deadline a request waits for remote reads if it has no records at all."""
FALLBACK_CODES = frozenset(
    {ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.OFFSET_NOT_AVAILABLE, ErrorCode.OFFSET_OUT_OF_RANGE}
)


def handle(request: FetchRequest, context: RequestContext) -> object:
    if request.session_id and request.session_epoch > 0:
        context.server.metrics.count_error(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        return FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    return (_RackFetchOperation if request.rack_id else _FetchOperation)(request, context).begin()


def _deduplicate(request: FetchRequest) -> Iterator[tuple[FetchTopic, Collection[FetchPartition]]]:
    """Group the requested partitions by topic. As in Kafka, the last entry of a repeated partition wins."""
    topics: dict[tuple[str, bytes], tuple[FetchTopic, dict[int, FetchPartition]]] = {}
    for topic in request.topics:
        _, partitions = topics.setdefault((topic.topic, topic.topic_id), (topic, {}))
        partitions.update((one.partition, one) for one in topic.partitions)
    return ((topic, partitions.values()) for topic, partitions in topics.values())


def _is_urgent(error: Exception | None) -> bool:
    """Return whether an error ends the wait. Clients would repeat a fetch in a tight loop during an outage."""
    return error is not None and not isinstance(error, RemoteStorageError)


class _PartitionFetch:
    """One requested partition and the result of reading it."""

    __slots__ = ("error", "fetched", "is_due", "partition", "reserved_bytes", "spec", "topic")

    def __init__(self, spec: FetchPartition) -> None:
        self.spec = spec
        self.topic: Topic | None = None
        self.partition: PartitionReader | None = None
        self.fetched: FetchResult | None = None
        self.error: Exception | None = None
        self.is_due = True
        """Whether the partition must be read, for the first time or again."""
        self.reserved_bytes = 0
        """The partition's share of the response size: the bytes read, or the limit of a read in progress."""


class _FetchOperation:
    """One Fetch in progress. It reads its partitions, and responds or waits for more data until the deadline.

    The records of all partitions together stay within `max_bytes`, except that the first batch is always returned in
    full. A partition has at most one read in progress. Watches and the timer are cancelled before the response is sent.
    """

    __slots__ = (
        "_bytes_left",
        "_bytes_max",
        "_bytes_min",
        "_context",
        "_entries",
        "_is_committed_only",
        "_is_finished",
        "_is_overdue",
        "_is_step_due",
        "_leaders",
        "_reading_count",
        "_remote_bytes",
        "_remote_reads",
        "_started_ns",
        "_timer",
        "_topics",
        "_unwatch_callbacks",
        "_wait_ms",
    )

    def __init__(self, request: FetchRequest, context: RequestContext) -> None:
        settings = context.settings
        self._context = context
        self._started_ns = perf_counter_ns()
        bytes_max = min(max(request.max_bytes, 0), settings.fetch_bytes_max, context.server.backlog.response_bytes_max)
        if context.usage is not None:
            bytes_max = context.server.quotas.limit_fetch_bytes(context.requester, bytes_max)
        self._bytes_max = self._bytes_left = bytes_max
        self._bytes_min = min(request.min_bytes, self._bytes_left)
        self._wait_ms = min(max(request.max_wait_ms, 0), settings.fetch_wait_ms_max)
        self._is_committed_only = request.isolation_level == READ_COMMITTED
        self._topics = [
            (topic, [_PartitionFetch(spec) for spec in partitions]) for topic, partitions in _deduplicate(request)
        ]
        self._entries = [entry for _, partitions in self._topics for entry in partitions]
        self._leaders: set[int] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._unwatch_callbacks: list[Callable[[], None]] = []
        self._reading_count = 0
        self._remote_reads: dict[_PartitionFetch, anyio.CancelScope | None] = {}
        self._remote_bytes = 0
        self._is_overdue = False
        self._is_step_due = False
        self._is_finished = False

    def begin(self) -> object:
        """Start the fetch. Return the response, `PENDING`, or a coroutine that returns one of the two."""
        if len(self._entries) > INLINE_PARTITIONS_MAX:
            return self._begin_cooperatively()
        for entry in self._open_partitions():
            self._read_if_due(entry)
        return self._build_response() if self._is_done() else self._continue_waiting()

    async def _begin_cooperatively(self) -> object:
        cooperatively = self._context.cooperatively
        self._reading_count += 1  # keeps a read that finishes meanwhile from responding
        async for entry in cooperatively(self._open_partitions()):
            self._read_if_due(entry)
        self._reading_count -= 1
        if self._is_done():
            return self._build_response(
                [self._build_partition_data(entry) async for entry in cooperatively(self._entries)]
            )
        return self._continue_waiting()

    def _open_partitions(self) -> Iterator[_PartitionFetch]:
        """Look up and authorize each requested partition, store any error on it, and yield it."""
        node = self._context.node
        is_guarded = node.access.has_acls
        for spec, partitions in self._topics:
            denial = self._find_denial(spec) if is_guarded else None
            for entry in partitions:
                try:
                    if denial is not None:
                        raise denial
                    entry.topic = lookup_topic(node.topics, spec.topic, spec.topic_id)
                    self._open(entry, node.partitions.get(entry.topic, entry.spec.partition))
                except EXPECTED_ERRORS as error:
                    entry.error = error
                yield entry

    def _open(self, entry: _PartitionFetch, partition: PartitionApi) -> None:
        entry.partition = partition
        partition.check_epoch(entry.spec.current_leader_epoch)

    def _is_done(self) -> bool:
        """Return whether the response can be sent without waiting."""
        return not self._reading_count and (self._is_enough() or not self._may_wait() or not self._entries)

    def _continue_waiting(self) -> object:
        self._context.finish_now = self._finish
        if not self._reading_count:
            self._wait()
            if self._is_enough():
                return self._end()
        return PENDING

    def _find_denial(self, spec: FetchTopic) -> Exception | None:
        try:
            name = (
                spec.topic
                if spec.topic_id == ZERO_UUID
                else lookup_topic(self._context.node.topics, "", spec.topic_id).name
            )
        except EXPECTED_ERRORS as error:
            return error
        return find_denial(self._context, Operation.READ, ResourceType.TOPIC, name)

    # Reading

    def _read(self) -> None:
        """Read every partition that is due, in request order, until the response size limit is reached."""
        for entry in self._entries:
            self._read_if_due(entry)

    def _read_if_due(self, entry: _PartitionFetch) -> None:
        partition = entry.partition
        if not entry.is_due or entry.error is not None or partition is None:
            return
        entry.is_due = False
        if entry in self._remote_reads:
            return
        available_bytes = self._bytes_left + entry.reserved_bytes
        is_first = available_bytes == self._bytes_max
        if available_bytes <= 0 and not is_first:
            return
        limit = min(max(entry.spec.partition_max_bytes, 0), available_bytes)
        try:
            result = partition.read(entry.spec.fetch_offset, limit, is_committed_only=self._is_committed_only)
        except EXPECTED_ERRORS as error:
            self._store_error(entry, error)
            return
        if isinstance(result, FetchResult):
            self._store_result(entry, result)
        elif partition.log_start <= entry.spec.fetch_offset < partition.local_start:
            self._read_remote(entry, result, limit)
        else:
            self._reserve(entry, limit)
            self._read_later(entry, result)

    def _read_later(self, entry: _PartitionFetch, read: Awaitable[FetchResult]) -> None:
        """Finish a read in a task, because its data must first be built or loaded. No other read needs a task."""
        self._reading_count += 1
        if not self._context.run(self._await_read(entry, read)):
            self._reading_count -= 1
            if isinstance(read, Coroutine):
                read.close()

    async def _await_read(self, entry: _PartitionFetch, read: Awaitable[FetchResult]) -> None:
        try:
            self._store_result(entry, await read)
        except EXPECTED_ERRORS as error:
            self._store_error(entry, error)
        self._reading_count -= 1
        if not self._reading_count and not self._is_finished:
            self._respond_or_wait()

    def _read_remote(self, entry: _PartitionFetch, read: Awaitable[FetchResult], limit: int) -> None:
        """Start a read that may wait for the object store. It reserves nothing, so that it blocks no other read."""
        has_room = self._remote_bytes < max(self._bytes_max, 1)
        if has_room and self._context.run(self._await_remote(entry, read)):
            self._remote_reads[entry] = None
            self._remote_bytes += max(limit, 1)
        elif isinstance(read, Coroutine):
            read.close()

    async def _await_remote(self, entry: _PartitionFetch, read: Awaitable[FetchResult]) -> None:
        with anyio.CancelScope() as self._remote_reads[entry]:
            try:
                self._store_result(entry, await read)
            except EXPECTED_ERRORS as error:
                self._store_error(entry, error)
        del self._remote_reads[entry]
        if not self._reading_count and not self._is_finished:
            self._respond_or_wait()

    def _store_result(self, entry: _PartitionFetch, result: FetchResult) -> None:
        is_first = self._bytes_left + entry.reserved_bytes == self._bytes_max
        if result.size_bytes > self._bytes_left + entry.reserved_bytes and not is_first:
            # Batches are never split, and only the first one may exceed the size limit (KIP-74).
            result = FetchResult(
                (), 0, result.high_watermark, result.last_stable_offset, result.log_start, is_truncated=True
            )
        entry.fetched = result
        self._reserve(entry, result.size_bytes)

    def _store_error(self, entry: _PartitionFetch, error: Exception) -> None:
        entry.error, entry.fetched = error, None
        self._reserve(entry, 0)
        if isinstance(error, RemoteStorageError) and entry.topic is not None:
            # Consumers retry silently, and the protocol has no field for the cause.
            server, name = self._context.server, entry.topic.name
            if server.remote_warnings.admit(name, server.now_ms()):
                log.warning("Consumers cannot fetch the evicted records of topic %r, and will retry. %s", name, error)

    def _reserve(self, entry: _PartitionFetch, count: int) -> None:
        self._bytes_left += entry.reserved_bytes - count
        entry.reserved_bytes = count

    # Waiting

    def _may_wait(self) -> bool:
        return bool(self._remote_reads) or (self._wait_ms > 0 and not self._is_overdue)

    def _is_enough(self) -> bool:
        if self._remote_reads:
            return self._is_overdue and self._has_news()
        if self._bytes_min <= 0 or self._bytes_max - self._bytes_left >= self._bytes_min:
            return True
        # Waiting cannot help after an error or a read that a size limit truncated: the client must fetch again.
        return any(
            _is_urgent(entry.error) or (entry.fetched is not None and entry.fetched.is_truncated)
            for entry in self._entries
        )

    def _has_news(self) -> bool:
        """Return whether any partition has records, or an error on which the client must act."""
        return any(_is_urgent(one.error) or (one.fetched is not None and one.reserved_bytes) for one in self._entries)

    def _wait(self) -> None:
        """Start the timer and watch all partitions, once. Mark those that have grown since they were read as due."""
        if self._timer is None:
            loop = asyncio.get_running_loop()
            wait_ms = max(self._wait_ms, REMOTE_WAIT_MS_MIN) if self._remote_reads else self._wait_ms
            self._timer = loop.call_later(wait_ms / 1000, self._expire)
            for entry in self._entries:
                if entry.partition is not None:
                    try:
                        self._unwatch_callbacks.append(
                            entry.partition.watch(lambda entry=entry: self._on_change(entry))
                        )
                    except EXPECTED_ERRORS as error:
                        # The partition became unavailable after it was read.
                        self._store_error(entry, error)
                        continue
                    if entry.fetched is not None and self._has_more(entry.partition, entry.fetched):
                        self._on_change(entry)

    def _has_more(self, partition: PartitionReader, result: FetchResult) -> bool:
        if self._is_committed_only:
            return partition.last_stable_offset > result.last_stable_offset
        return partition.high_watermark > result.high_watermark

    def _on_change(self, entry: _PartitionFetch) -> None:
        entry.is_due = True
        if not self._is_step_due and not self._reading_count and not self._is_finished:
            self._started_ns = perf_counter_ns()
            # Many partitions may change in one loop iteration. Read them together afterwards.
            self._is_step_due = True
            asyncio.get_running_loop().call_soon(self._step)

    def _step(self) -> None:
        self._is_step_due = False
        if self._is_finished or self._reading_count:
            return
        try:
            self._read()
            if not self._reading_count:
                self._respond_or_wait()
        except Exception as error:  # noqa: BLE001 - nothing above a loop callback would handle it
            self._context.fail(error)

    def _respond_or_wait(self) -> None:
        if self._is_enough() or not self._may_wait():
            self._finish()
            return
        self._wait()
        if self._is_enough():
            self._finish()
        elif any(entry.is_due for entry in self._entries if entry.error is None and entry.partition is not None):
            self._on_change(next(entry for entry in self._entries if entry.is_due))

    def _expire(self) -> None:
        self._started_ns = 0  # not measured: the time reflects the client's max wait, not node latency
        if self._remote_reads and not self._is_overdue and not self._has_news():
            self._is_overdue = True
            self._timer = asyncio.get_running_loop().call_later(REMOTE_ONLY_WAIT_MS / 1000, self._finish)
        else:
            self._finish()

    def _finish(self) -> None:
        """Respond with the data that has been read so far."""
        if not self._is_finished:
            self._context.respond(self._end())

    def _end(self) -> FetchResponse:
        self._is_finished = True
        self._context.finish_now = None
        if self._timer is not None:
            self._timer.cancel()
        for scope in filter(None, self._remote_reads.values()):
            scope.cancel()  # A read that has a thread finishes, and fills the cache.
        for unwatch in self._unwatch_callbacks:
            unwatch()
        if self._context.node.access.has_acls:
            self._drop_revoked()
        return self._build_response()

    def _drop_revoked(self) -> None:
        """Check the ACLs again, because they may have changed while the request waited."""
        for spec, partitions in self._topics:
            served = [entry for entry in partitions if entry.error is None]
            if served and (error := self._find_denial(spec)) is not None:
                for entry in served:
                    self._store_error(entry, error)

    # Building the response

    def _build_response(self, results: Sequence[PartitionData] | None = None) -> FetchResponse:
        """Build the response. `results` holds the data of each partition if it has already been built."""
        if self._started_ns:
            self._context.server.metrics.fetches.add(perf_counter_ns() - self._started_ns)
        remaining = map(self._build_partition_data, self._entries) if results is None else iter(results)
        responses = [
            FetchableTopicResponse(spec.topic, spec.topic_id, [*islice(remaining, len(partitions))])
            for spec, partitions in self._topics
        ]
        hints = make_endpoints(self._context, self._leaders, NodeEndpoint)
        return FetchResponse(responses=responses, node_endpoints=hints)

    def _build_partition_data(self, entry: _PartitionFetch) -> PartitionData:
        data = PartitionData(entry.spec.partition, records=b"")
        data.aborted_transactions = () if self._is_committed_only else None
        if entry.error is not None:
            data.error_code = self._context.reject(entry.error)
            data.high_watermark = -1
            self._add_leader_hint(entry, entry.error, data)
            return data
        result = entry.fetched
        if result is not None:
            data.high_watermark = result.high_watermark
            data.last_stable_offset = result.last_stable_offset
            data.log_start_offset = result.log_start
            data.records = result.records
            if result.aborted:
                data.aborted_transactions = [AbortedTransaction(*one[:2]) for one in result.aborted]
            return data
        partition = cast("PartitionReader", entry.partition)
        data.high_watermark = partition.high_watermark
        data.last_stable_offset = partition.last_stable_offset
        data.log_start_offset = partition.log_start
        return data

    def _add_leader_hint(self, entry: _PartitionFetch, error: Exception, data: PartitionData) -> None:
        if self._context.version < LEADER_HINT_FROM or entry.topic is None:
            return
        leader = find_leader_hint(self._context.node, error, entry.topic, entry.spec.partition)
        if leader is not None:
            data.current_leader = LeaderIdAndEpoch(leader.node_id, leader.epoch)
            self._leaders.add(leader.node_id)


class _RackFetchOperation(_FetchOperation):
    """A Fetch with `client.rack`. A leader redirects it to a follower in that rack, and such a follower serves it.

    Followers that must first catch up share one task, and reserve no bytes of the response until they have.
    """

    __slots__ = ("_followers", "_rack", "_recheck_timer", "_redirects", "_unconfirmed")

    def __init__(self, request: FetchRequest, context: RequestContext) -> None:
        super().__init__(request, context)
        self._rack = request.rack_id
        self._followers: dict[_PartitionFetch, FollowerApi] = {}
        self._redirects: dict[_PartitionFetch, int] = {}
        self._unconfirmed: list[_PartitionFetch] = []
        self._recheck_timer: asyncio.TimerHandle | None = None

    def _open(self, entry: _PartitionFetch, partition: PartitionApi) -> None:
        rack_reads = self._context.node.rack_reads
        if (follower := rack_reads.open_follower(partition, self._rack)) is not None:
            entry.partition = self._followers[entry] = follower
            follower.check_epoch(entry.spec.current_leader_epoch)
            return
        super()._open(entry, partition)
        if (node_id := rack_reads.choose_follower(partition, self._rack)) is not None:
            self._redirect(entry, partition, node_id)

    def _redirect(self, entry: _PartitionFetch, partition: PartitionApi, node_id: int) -> None:
        """Redirect a partition, unless its offset is out of range or earlier redirects have not helped."""
        context, offset = self._context, entry.spec.fetch_offset
        start, stable, end = partition.log_start, partition.last_stable_offset, partition.high_watermark
        if start <= offset <= end and context.connection.redirects.admit(
            (partition.topic.topic_id, partition.index),
            offset,
            has_records=offset < (stable if self._is_committed_only else end),
            now_ms=context.server.now_ms(),
        ):
            self._redirects[entry] = node_id
            # A truncated read ends the wait, so the consumer learns of the redirect at once.
            entry.fetched, entry.is_due = FetchResult((), 0, end, stable, start, is_truncated=True), False

    def _read_if_due(self, entry: _PartitionFetch) -> None:
        follower = self._followers.get(entry) if entry.is_due and entry.error is None else None
        if follower is None or not follower.needs_confirmation(entry.spec.fetch_offset):
            super()._read_if_due(entry)
            return
        entry.is_due = False
        self._unconfirmed.append(entry)
        if len(self._unconfirmed) == 1:
            self._reading_count += 1
            if not self._context.run(self._confirm_and_read()):
                self._reading_count -= 1
                self._unconfirmed.clear()
                self._store_error(entry, OffsetNotAvailableError("This follower is too busy. Fetch from the leader."))

    async def _confirm_and_read(self) -> None:
        entries, self._unconfirmed = self._unconfirmed, []
        errors = await self._context.node.rack_reads.confirm([self._followers[one] for one in entries])
        async for entry, error in self._context.cooperatively(zip(entries, errors, strict=True)):
            if self._is_finished:
                break
            if error is None:
                entry.is_due = True
                super()._read_if_due(entry)
            else:
                self._store_error(entry, error)
        self._reading_count -= 1
        if not self._reading_count and not self._is_finished:
            self._respond_or_wait()

    def _wait(self) -> None:
        super()._wait()
        if self._followers and self._recheck_timer is None and self._wait_ms > FOLLOWER_RECHECK_S * 1000:
            self._recheck_timer = asyncio.get_running_loop().call_later(FOLLOWER_RECHECK_S, self._recheck)

    def _recheck(self) -> None:
        self._recheck_timer = None
        for entry in self._followers:
            self._on_change(entry)

    def _end(self) -> FetchResponse:
        if self._recheck_timer is not None:
            self._recheck_timer.cancel()
        return super()._end()

    def _build_partition_data(self, entry: _PartitionFetch) -> PartitionData:
        data, metrics = super()._build_partition_data(entry), self._context.server.metrics
        if entry.error is not None:
            if data.error_code in FALLBACK_CODES and entry.topic is not None:
                data.preferred_read_replica = self._choose_fallback(entry.topic, entry.spec)
        elif entry in self._redirects:
            data.preferred_read_replica = self._redirects[entry]
            metrics.fetch_redirects += 1
        elif entry in self._followers and entry.fetched is not None:
            metrics.follower_fetches += 1
            metrics.follower_fetch_bytes += entry.fetched.size_bytes
        return data

    def _choose_fallback(self, topic: Topic, spec: FetchPartition) -> int:
        """Return the replica to name with an error, or -1. An error alone does not make franz-go leave a follower.

        librdkafka ignores an error that names a replica. A consumer without an epoch may take this node for the leader,
        so if it keeps returning, it must see the error in order to refresh its metadata.
        """
        context, epoch = self._context, spec.current_leader_epoch
        if (leader_id := context.node.rack_reads.find_fallback(topic, spec.partition, epoch)) is None:
            return -1
        key, redirects = (topic.topic_id, spec.partition, "fallback"), context.connection.redirects
        if epoch >= 0 or redirects.admit(key, spec.fetch_offset, has_records=False, now_ms=context.server.now_ms()):
            return leader_id
        return -1
