"""A Fetch of a consumer with `client.rack`, which may read from followers (KIP-392)."""

import asyncio
from collections.abc import Sequence

from sharding.api.partitions import NOTHING_RESOLVED, FetchResult, PartitionApi, ResolvedTopics
from sharding.api.rack_reads import FollowerApi
from sharding.errors import OffsetNotAvailableError

from ...wire.error_codes import ErrorCode
from ...wire.messages.fetch import FetchRequest
from ...wire.sliced_fetch import SlicedResponse
from ..context import RequestContext
from .operation import FetchOperation, PartitionFetch
from .state import FetchState

FOLLOWER_RECHECK_S = 1.0
"""How often quiet partitions are read again, in case a follower has caught up or has stopped learning of commits."""
FALLBACK_CODES = frozenset(
    {ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.OFFSET_NOT_AVAILABLE, ErrorCode.OFFSET_OUT_OF_RANGE}
)


class RackFetchOperation(FetchOperation):
    """A Fetch with `client.rack`. A leader redirects it to a follower in that rack, and such a follower serves it.

    Followers that must first catch up share one task, and reserve no bytes of the response until they have.
    """

    def __init__(self, request: FetchRequest, context: RequestContext, state: FetchState, *, is_full: bool) -> None:
        super().__init__(request, context, state, is_full=is_full)
        self._rack = request.rack_id
        self._followers: dict[PartitionFetch, FollowerApi] = {}
        self._unconfirmed: list[PartitionFetch] = []
        self._recheck_timer: asyncio.TimerHandle | None = None

    def _list_conditions(self) -> Sequence[object]:
        state, now_s = self._state, asyncio.get_running_loop().time()
        if now_s - state.rechecked_s >= FOLLOWER_RECHECK_S * 0.9:  # a timer may fire slightly early
            nodes = self._node.cluster.nodes()
            if len(nodes) > 1 and any(one.rack == self._rack for one in nodes):
                state.rechecked_s = now_s
        return *super()._list_conditions(), self._rack, state.rechecked_s

    def _get_resolved(self) -> ResolvedTopics:
        """Take no short paths, because each read may have to be redirected."""
        return NOTHING_RESOLVED

    def _open(self, entry: PartitionFetch, partition: PartitionApi) -> None:
        rack_reads = self._context.node.rack_reads
        if self._is_doubted(partition, entry.cached):
            super()._open(entry, partition)  # Only the leader can check the position.
            return
        if (follower := rack_reads.open_follower(partition, self._rack)) is not None:
            entry.partition = self._followers[entry] = follower
            follower.check_epoch(entry.cached.epoch)
            return
        super()._open(entry, partition)
        if (node_id := rack_reads.choose_follower(partition, self._rack)) is not None:
            self._redirect(entry, partition, node_id)

    def _redirect(self, entry: PartitionFetch, partition: PartitionApi, node_id: int) -> None:
        """Redirect a partition, unless its offset is out of range or earlier redirects have not helped."""
        context, offset = self._context, entry.cached.offset
        start, stable, end = partition.log_start, partition.last_stable_offset, partition.high_watermark
        if start <= offset <= end and context.connection.redirects.admit(
            (partition.topic.topic_id, partition.index),
            offset,
            has_records=offset < (stable if self._is_committed_only else end),
            now_ms=context.server.now_ms(),
        ):
            entry.replica = node_id
            # A truncated read ends the wait, so the consumer learns of the redirect at once.
            entry.fetched = FetchResult((), 0, end, stable, start, is_truncated=True)

    def _read(self, entry: PartitionFetch) -> None:
        if entry.replica >= 0:
            return
        follower = self._followers.get(entry) if entry.error is None else None
        if follower is None or not follower.needs_confirmation(entry.cached.offset):
            super()._read(entry)
            return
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
                super()._read(entry)
            else:
                self._store_error(entry, error)
        self._reading_count -= 1
        if not self._reading_count and not self._is_finished:
            self._respond_or_wait()

    def _wait(self) -> None:
        super()._wait()
        if self._recheck_timer is None and self._wait_ms > FOLLOWER_RECHECK_S * 1000:
            self._recheck_timer = asyncio.get_running_loop().call_later(FOLLOWER_RECHECK_S, self._recheck)

    def _recheck(self) -> None:
        self._recheck_timer = None
        self._state.set_conditions(self._list_conditions())
        self._wait()

    def _stop(self) -> None:
        if self._recheck_timer is not None:
            self._recheck_timer.cancel()
        super()._stop()

    def _end(self) -> SlicedResponse:
        response, metrics = super()._end(), self._context.server.metrics
        for entry in self._entries.values():
            if entry.fetched is not None and entry.replica >= 0:
                metrics.fetch_redirects += 1
            elif entry.fetched is not None and entry in self._followers:
                metrics.follower_fetches += 1
                metrics.follower_fetch_bytes += entry.fetched.size_bytes
        return response

    def _choose_fallback(self, entry: PartitionFetch, error_code: int) -> int:
        """Return the replica to name with an error, or -1. An error alone does not make franz-go leave a follower.

        librdkafka ignores an error that names a replica. A consumer without an epoch may take this node for the leader,
        so if it keeps returning, it must see the error in order to refresh its metadata.
        """
        context, topic, cached = self._context, entry.topic, entry.cached
        if error_code not in FALLBACK_CODES or topic is None:
            return -1
        if (leader_id := context.node.rack_reads.find_fallback(topic, cached.index, cached.epoch)) is None:
            return -1
        key, redirects = (topic.topic_id, cached.index, "fallback"), context.connection.redirects
        if cached.epoch >= 0 or redirects.admit(key, cached.offset, has_records=False, now_ms=context.server.now_ms()):
            return leader_id
        return -1
