"""Typed calls to a replica of a shard or a holder of a split, with a retry on the next one."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import msgspec

from raft.errors import RaftError
from store.errors import StoreError
from store.runs.manifest import ManifestKey, SplitManifest

from ...errors import LostSplitError, NotLeaderError, NotReplicatedHereError, ShardingError
from ...runtime.replica_calls import Cause, NodeFailedError, ReplicaCall, ReplicaCalls, Target
from ..local_topics import LocalTopic, LocalTopics, StreamTopic, TimeNode
from ..runs.historic_splits import HistoricSplit

# How long a holder waits for its catalog to list a manifest that the caller already knows.
MANIFEST_WAIT_S: Final = 1.0
POLL_S: Final = 0.01


class TopicRequest(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes


R = TypeVar("R", bound=TopicRequest)
T = TypeVar("T")


class StreamCalls:
    """Sends and serves the calls.

    A call tries each node once, and raises PartUnavailableError, a NotLeaderError, if none serves it.
    """

    def __init__(self, node: TimeNode, topics: LocalTopics, calls: ReplicaCalls) -> None:
        self._node = node
        self._topics = topics
        self._calls = calls

    @property
    def is_standalone(self) -> bool:
        return self._node.rpc.is_standalone

    def serve(self, call: ReplicaCall[R, T], handle: Callable[[LocalTopic, R], Awaitable[T]]) -> None:
        async def respond(request: R) -> T:
            if (local := self._topics.find_local(request.topic_id)) is None:
                raise NodeFailedError(Cause.TRANSIENT, "Its catalog does not list the topic.")
            try:
                return await handle(local, request)
            except LostSplitError as error:
                raise NodeFailedError(Cause.FINAL, str(error), LostSplitError.__name__) from error
            except (ShardingError, StoreError, RaftError, OSError) as error:
                raise NodeFailedError(Cause.TRANSIENT, str(error)) from error

        self._calls.serve(call, respond)

    async def call_replica(
        self, topic: StreamTopic, shard_id: int, call: ReplicaCall[R, T], request: R, *, timeout_ms: int | None = None
    ) -> T:
        """Call another node that has a shard, its leader first."""
        leader = self._node.find_shard_leader(shard_id)
        # A leader that has been removed from the replicas serves until it has transferred its leadership.
        nodes = {*self._node.catalog.shards[shard_id].replicas, *(() if leader is None else (leader,))}
        others = sorted(nodes - {self._node.node_id})
        name = f"shard {shard_id} of topic {topic.name!r}"
        target = Target(topic.topic_id, name, lambda: others, timeout_ms=timeout_ms)
        return (await self._calls.call_any(target, call, request, first=leader, may_wait=False))[1]

    async def call_holder(self, topic: StreamTopic, manifest: SplitManifest, call: ReplicaCall[R, T], request: R) -> T:
        """Call a node that has a split's runs, which may be this one. Any node can read an uploaded split."""
        holders: Sequence[int] = self._topics.list_holders(manifest) or [self._node.node_id]
        name = f"split {manifest.number} of topic {topic.name!r}"
        target = Target(topic.topic_id, name, lambda: holders, may_be_elsewhere=True)
        return (await self._calls.call_any(target, call, request, may_wait=False))[1]

    async def call_node(
        self, topic: StreamTopic, node_id: int, call: ReplicaCall[R, T], request: R, timeout_ms: int
    ) -> T:
        target = Target(topic.topic_id, f"topic {topic.name!r}", lambda: [node_id], timeout_ms=timeout_ms)
        return (await self._calls.call_any(target, call, request, may_wait=False))[1]


async def get_held_split(local: LocalTopic, key: ManifestKey) -> HistoricSplit:
    """Return exactly the split that a caller has named. Raises: NotLeaderError, NotReplicatedHereError."""
    history, loop = local.history, asyncio.get_running_loop()
    deadline_s = loop.time() + MANIFEST_WAIT_S
    while history.last_published is None or history.last_published.number < key[0]:
        if loop.time() >= deadline_s:
            raise NotLeaderError(message=f"This node's catalog does not list split {key[0]} yet.")
        await asyncio.sleep(POLL_S)
    manifest = history.find_published(key[0])
    if manifest is None or manifest.key != key:
        raise NotLeaderError(message=f"Split {key[0]} has just been merged, rewritten or dropped.")
    if (split := history.find_split(manifest) or history.borrow_split(manifest)) is None:
        raise NotReplicatedHereError("", message=f"This node has no intact copy of split {key[0]}.")
    return split
