"""Query consistency levels: linearizable, session, bounded staleness, snapshot and eventual.

A read barrier makes a query linearizable, at the cost of a round trip to the leader. Session, bounded and snapshot
queries skip it if this replica is known to be recent enough, and otherwise use it too.

If a quorum is lost, session and bounded queries still succeed for sealed time ranges, because every replica has those
runs. The result is marked `ConsistencyLevel.SEALED`, since it may miss late events that never reached this replica.
Linearizable queries, the default, are rejected for the same reason. While a majority is reachable, a leader will be
elected soon, so the query fails and the client retries.
"""

import asyncio
import math
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from store.model.events import TimeRange
from store.runs.manifest import TickValue

from ..api.consistency import FULLY_FRESH, Consistency, ConsistencyLevel, Freshness
from ..errors import NotLeaderError, OpenTransactionError, ShardingError, TimedOutError
from ..shards.read_barriers import wait_for_barriers
from ..shards.shard import Shard
from .as_of import compute_removal_checksum, cover_sealed, hide_emitted, rewind_snapshot
from .as_of_tokens import TOKEN_FORMAT, AsOfToken, merge_sealed_ticks, parse_query_token, parse_session_offsets
from .hidden_writes import wait_for_transactions
from .local_topics import LocalTopic, LocalTopics
from .query_snapshots import QuerySnapshot, QuerySnapshots, is_sealed

CONFIRM_PAUSE_S: Final = 1.0


class ReadableSnapshot(msgspec.Struct, frozen=True):
    """The snapshot that a query reads, its freshness, and the as-of token that identifies it."""

    view: QuerySnapshot
    freshness: Freshness
    as_of: str
    list_missing_schemas: Callable[[], list[int | str]] = list[int | str]
    # The snapshot omits the events that these ticks emitted.
    hidden_ticks: Sequence[TickValue] = ()


class ConsistencyLevels:
    """Takes query snapshots at the requested consistency level and reports their freshness."""

    def __init__(self, topics: LocalTopics, snapshots: QuerySnapshots) -> None:
        self._topics = topics
        self._snapshots = snapshots
        # Shards that served eventual reads. A background barrier lets later results report their staleness.
        self._unconfirmed: set[Shard] = set()
        self._wake = asyncio.Event()

    async def take_snapshot(
        self,
        local: LocalTopic,
        span: TimeRange,
        consistency: Consistency,
        after: Sequence[int] | None = None,
        sealed: Sequence[TickValue] = (),
    ) -> ReadableSnapshot:
        """Take a snapshot of a topic at the requested consistency level.

        It omits the records below the `after` offsets, and the events that the ticks in `sealed` emitted.

        Raises: NotLeaderError, NotReplicatedHereError, TimedOutError, SnapshotGoneError, InvalidQueryError.
        """
        found = await self._take_at_level(local, span, consistency, after, sealed)
        if not sealed:
            return found
        return replace(
            found, view=replace(found.view, reading=hide_emitted(found.view.reading, sealed)), hidden_ticks=sealed
        )

    async def _take_at_level(
        self,
        local: LocalTopic,
        span: TimeRange,
        consistency: Consistency,
        after: Sequence[int] | None,
        sealed: Sequence[TickValue],
    ) -> ReadableSnapshot:
        if consistency.level is ConsistencyLevel.EVENTUAL:
            self.confirm_later(self._topics.iter_shards(local.topic))
            return await self._take_local(local, span, after, sealed, ConsistencyLevel.EVENTUAL)
        try:
            view = await self._take_consistent(local, span, consistency, after)
        except OpenTransactionError:
            raise
        except (NotLeaderError, TimedOutError) as error:
            if consistency.level is ConsistencyLevel.SNAPSHOT or self._topics.has_majority(local.topic):
                raise
            if consistency.level is ConsistencyLevel.LINEARIZABLE or not is_sealed(local, span):
                raise _make_no_quorum_error(local, error) from error
            return await self._take_local(local, span, after, sealed, ConsistencyLevel.SEALED)
        match consistency.level:
            case ConsistencyLevel.SNAPSHOT:
                token = parse_query_token(
                    consistency.tokens[0], local.topic.topic_id, local.topic.partition_count, "consistency"
                )
                view = rewind_snapshot(local, self._topics, view, span, token, may_lack=consistency.allow_partial)
                return ReadableSnapshot(view, Freshness(level=consistency.level, age_ms=None), consistency.tokens[0])
            case ConsistencyLevel.LINEARIZABLE:
                freshness = FULLY_FRESH
            case _:
                freshness = Freshness(level=consistency.level, age_ms=self._find_age_ms(local))
        return ReadableSnapshot(view, freshness, self._make_token(local, view, after, sealed))

    def confirm_later(self, shards: Iterable[Shard]) -> None:
        """Have the staleness of shards that served an eventual read measured in the background."""
        self._unconfirmed.update(shards)
        self._wake.set()

    async def run(self) -> None:
        """Run read barriers, at most once a second, on the shards that served eventual reads, to measure staleness."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            shards, self._unconfirmed = self._unconfirmed, set()
            with suppress(ShardingError):
                await wait_for_barriers(shards)
            await asyncio.sleep(CONFIRM_PAUSE_S)

    async def _take_local(
        self,
        local: LocalTopic,
        span: TimeRange,
        after: Sequence[int] | None,
        sealed: Sequence[TickValue],
        level: ConsistencyLevel,
    ) -> ReadableSnapshot:
        view = await self._snapshots.take_local(local, span, after)
        freshness = Freshness(level=level, age_ms=self._find_age_ms(local), incomplete_splits=view.lacks)
        ends = view.offsets
        if view.historic:
            last = view.historic[-1].manifest
            ends, sealed = cover_sealed(ends, last, span), [*sealed, last.last_tick]
        return ReadableSnapshot(view, freshness, self._make_token(local, replace(view, offsets=ends), after, sealed))

    def _make_token(
        self, local: LocalTopic, view: QuerySnapshot, after: Sequence[int] | None, sealed: Sequence[TickValue]
    ) -> str:
        """Build the as-of token of a snapshot. There must be no `await` between taking the snapshot and this call."""
        # A lagging replica may have seen less than the client has.
        ends = view.offsets if after is None else [max(*pair) for pair in zip(view.offsets, after, strict=False)]
        topic_id = local.topic.topic_id
        sealed = merge_sealed_ticks(sealed, ends) if sealed else ()
        if view.lacks:
            return AsOfToken(TOKEN_FORMAT, topic_id, view.tick.number, list(ends), sealed=sealed).pack()
        checksum = compute_removal_checksum(local, [chain for _, chain in self._topics.shards_and_chains(local.topic)])
        return AsOfToken.from_tick(
            topic_id, view.tick, ends, expired_ms=local.history.expired_ms, removed=checksum, sealed=sealed
        ).pack()

    async def _take_consistent(
        self, local: LocalTopic, span: TimeRange, consistency: Consistency, after: Sequence[int] | None
    ) -> QuerySnapshot:
        if self._is_recent_enough(local, consistency):
            return await self._snapshots.take_applied(local, span, after)
        view = await self._snapshots.take_fresh(local, span, after)
        if consistency.level is not ConsistencyLevel.SESSION:
            return view
        ends = parse_session_offsets(consistency.tokens, local.topic.topic_id)
        unreached = {
            partition: end
            for partition, (end, reached) in enumerate(zip(ends, view.offsets, strict=False))
            if reached < end
        }
        if not unreached:
            return view
        await wait_for_transactions(self._topics, local.topic, unreached)
        return await self._snapshots.take_fresh(local, span, after)

    def _is_recent_enough(self, local: LocalTopic, consistency: Consistency) -> bool:
        """Return whether this replica can serve the consistency level without a barrier. Raises: InvalidQueryError."""
        topic = local.topic
        match consistency.level:
            case ConsistencyLevel.SESSION:
                ends = parse_session_offsets(consistency.tokens, topic.topic_id)
            case ConsistencyLevel.SNAPSHOT:
                ends = parse_query_token(
                    consistency.tokens[0], topic.topic_id, topic.partition_count, "consistency"
                ).offsets
            case ConsistencyLevel.BOUNDED:
                age_ms, ends = self._find_age_ms(local), ()
                if age_ms is None or age_ms > consistency.age_ms_max:
                    return False
            case _:
                return False
        if len(ends) > topic.partition_count or not self._topics.is_opened(topic):
            return False
        chains = [chain for _, chain in self._topics.shards_and_chains(topic)]
        # On a lagging replica, copied runs may be ahead of the log.
        sealed = local.history.sealed
        return all(chain.stable_end >= sealed.cut_offset(partition) for partition, chain in enumerate(chains)) and all(
            chain.stable_end >= end for chain, end in zip(chains, ends, strict=False)
        )

    def _find_age_ms(self, local: LocalTopic) -> int | None:
        return self.compute_staleness_ms(self._topics.iter_shards(local.topic))

    def compute_staleness_ms(self, shards: Iterable[Shard]) -> int | None:
        """Return an upper bound on the staleness of these local replicas, or None if it is unknown."""
        now_s = asyncio.get_running_loop().time()
        since_s = min(now_s if self._topics.has_one_replica(shard) else shard.caught_up_at_s for shard in shards)
        return None if since_s == -math.inf else math.ceil((now_s - since_s) * 1000)


def _make_no_quorum_error(local: LocalTopic, error: ShardingError) -> NotLeaderError:
    """Build the error for a lost quorum, which names the consistency levels that still work."""
    sealed = local.history.sealed
    alternative = (
        f", or consistency=session or bounded:5s for events up to {sealed.watermark_ms}" if sealed.number else ""
    )
    cause = f"Topic {local.topic.name!r} has no leader, because a majority of its replicas is unreachable ({error})"
    return NotLeaderError(
        message=f"{cause}. Restart them, or use consistency=eventual and strict=false to read this replica's"
        f" data{alternative}. If they are lost for good, see docs/operations/recovery.md."
    )
