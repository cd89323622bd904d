"""The last step of an erasure in a topic with objects: has the old objects deleted, and then their cached copies.

It begins once no listed object has the erased records. Everything that was pending or retired by then is deleted by the
catalog's leader (`remote.janitor`), and later objects are clean, so a busy topic does not prolong the wait. A new shard
leader simply requests another purge.
"""

import asyncio
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId
from store.packs.directory import PackCache
from store.records.erasures import Erasure

from ..cluster.remote_commands import ExpediteDeletions
from ..errors import ShardingError
from ..remote.storage import RemoteStorage, describe_conflict
from ..runtime.expiring_cache import ExpiringCache
from ..runtime.rpc import CallKind, encode_body

CALL_TIMEOUT_MS: Final = 10_000
SHARD_TOPICS_MAX: Final = 4_096
LIFETIME_S: Final = 3_600.0

PartitionErasure = tuple[int, Erasure]


class DropCachedObjects(msgspec.Struct, array_like=True, frozen=True):
    """The response is a boolean: whether the node has nothing left that it read from the bucket before the purge."""

    topic_id: bytes
    purge_number: int


class _Purge(NamedTuple):
    """`are_caches_clean` does not cover the `unreached` nodes, which are called again until they respond."""

    number: int
    are_caches_clean: bool = False
    unreached: frozenset[int] = frozenset()

    @property
    def is_over(self) -> bool:
        return self.are_caches_clean and not self.unreached


class ObjectPurge:
    """Requests purges for the shards that this node leads, and sends and serves `DropCachedObjects`."""

    def __init__(self, storage: RemoteStorage, pack_cache: PackCache) -> None:
        self._storage = storage
        self._cluster = storage.cluster
        self._pack_cache = pack_cache
        # By shard id and topic id.
        self._purges = ExpiringCache[dict[PartitionErasure, _Purge]](SHARD_TOPICS_MAX, LIFETIME_S)
        if self._cluster.peers is not None:
            self._cluster.peers.serve(CallKind.DROP_CACHED_OBJECTS, self._on_request)

    def close(self) -> None:
        self._purges.clear()

    def has_begun(self, key: tuple[int, bytes], erasures: Collection[PartitionErasure]) -> bool:
        return any(one in erasures for one in self._purges.get(key) or ())

    async def advance(
        self, key: tuple[int, bytes], clean: Sequence[PartitionErasure], open_erasures: Collection[PartitionErasure]
    ) -> tuple[list[PartitionErasure], str, set[int]]:
        """Return the `clean` erasures whose purge has ended, what the others wait for, and the unreachable nodes.

        `key` is a shard id and a topic id. Raises: ShardingError, OSError.
        """
        topic_id, wait = key[1], ""
        purges = {one: purge for one, purge in (self._purges.get(key) or {}).items() if one in open_erasures}
        self._purges.put(key, purges)
        if new := [one for one in clean if one not in purges]:
            if not isinstance(number := await self._storage.submit(ExpediteDeletions(topic_id)), int):
                return [], "", set()
            purges |= dict.fromkeys(new, _Purge(number))
        finished = self._storage.records.get_purges(topic_id).finished
        if due := {one: purge for one, purge in purges.items() if purge.number <= finished and not purge.is_over}:
            nodes = {self._cluster.node_id, *self._cluster.members()}
            if all(one.are_caches_clean for one in due.values()):
                nodes &= {node_id for one in due.values() for node_id in one.unreached}
            request = DropCachedObjects(topic_id, max(one.number for one in due.values()))
            found = await asyncio.gather(*(self._call(one, request) for one in sorted(nodes)))
            responses = dict(zip(sorted(nodes), found, strict=True))
            if pending := [one for one, is_clean in responses.items() if is_clean is False]:
                wait = f"cached copies of objects on nodes {', '.join(map(str, pending))}"
            else:
                unreached = frozenset(one for one, is_clean in responses.items() if is_clean is None)
                purges |= {one: at._replace(are_caches_clean=True, unreached=unreached) for one, at in due.items()}
        if any(purges[one].number > finished for one in clean):
            wait = self._describe_wait(topic_id)
        ended = [one for one in clean if purges[one].are_caches_clean]
        return ended, wait, {node_id for one in ended for node_id in purges[one].unreached}

    def _describe_wait(self, topic_id: bytes) -> str:
        records = self._storage.records
        if records.conflict:
            return f"old objects in the bucket: {describe_conflict(records)}"
        if not (keys := records.list_expedited(topic_id)):
            return "possibly late uploads, until the bucket has been swept (if this lasts, see `timesplit remote`)"
        if (left_ms := min(records.objects[key].put_deadline_ms for key in keys) - self._storage.now_ms()) > 0:
            return f"possibly aborted uploads, which may reach the bucket for {left_ms // 1000 + 1} more seconds"
        return f"{len(keys):,} old objects in the bucket (if this lasts, see `timesplit remote`)"

    async def _call(self, node_id: int, request: DropCachedObjects) -> bool | None:
        """Return whether a node has dropped its copies, or None if it is unreachable."""
        if (peers := self._cluster.peers) is None or node_id == self._cluster.node_id:
            return await self._drop(request)
        try:
            body = encode_body(request)
            response = await peers.call(NodeId(node_id), CallKind.DROP_CACHED_OBJECTS, body, CALL_TIMEOUT_MS)
        except PeerUnreachableError:
            return None
        except (CallRefusedError, TimeoutError) as error:
            self._cluster.logger.debug("Node %d did not drop its cached objects: %s", node_id, error)
            return False
        return msgspec.msgpack.decode(response, type=bool)

    async def _on_request(self, _sender: Peer, body: memoryview) -> Sequence[Buffer]:
        try:
            return (msgspec.msgpack.encode(await self._drop(msgspec.msgpack.decode(body, type=DropCachedObjects))),)
        except (ShardingError, OSError) as error:
            raise CallRefusedError(type(error).__name__, str(error)) from error

    async def _drop(self, request: DropCachedObjects) -> bool:
        """Drop all of the topic's blocks and frames, because a lost object is still listed but was not searched."""
        storage = self._storage
        # From now on, the block cache rejects the blocks of the purged objects.
        await self._cluster.barrier()
        if storage.has_copy_before(request.topic_id, request.purge_number):
            return False
        prefix = storage.records.make_prefix(request.topic_id)
        await storage.drop_blocks(prefix)
        self._pack_cache.packs.remove_if(lambda path: path.is_relative_to(prefix))
        self._pack_cache.frames.remove_if(lambda frame: frame[0].is_relative_to(prefix))
        return True
