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
    number: int
    are_caches_clean: bool = False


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
    ) -> tuple[list[PartitionErasure], str]:
        """Return those of the `clean` erasures whose purge has ended, and what the others wait for.

        `key` is a shard id and a topic id. Raises: ShardingError, OSError.
        """
        topic_id, wait = key[1], ""
        purges = {one: purge for one, purge in (self._purges.get(key) or {}).items() if one in open_erasures}
        self._purges.put(key, purges)
        if new := [one for one in clean if one not in purges]:
            if not isinstance(number := await self._storage.submit(ExpediteDeletions(topic_id)), int):
                return [], ""
            purges |= dict.fromkeys(new, _Purge(number))
        finished = self._storage.records.get_purges(topic_id).finished
        if due := {one: at for one, (at, is_clean) in purges.items() if at <= finished and not is_clean}:
            if pending := await self._drop_everywhere(DropCachedObjects(topic_id, max(due.values()))):
                wait = f"cached copies of objects on nodes {', '.join(map(str, pending))}"
            else:
                purges |= {one: _Purge(at, are_caches_clean=True) for one, at in due.items()}
        if any(purges[one].number > finished for one in clean):
            wait = self._describe_wait(topic_id)
        return [one for one in clean if purges[one].are_caches_clean], wait

    def _describe_wait(self, topic_id: bytes) -> str:
        records = self._storage.records
        if records.conflict:
            return f"old objects in the bucket: {describe_conflict(records)}"
        if not (keys := records.list_expedited(topic_id)):
            return "possibly late uploads, until the bucket has been swept (if this lasts, see `timesplit remote`)"
        if (left_ms := min(records.objects[key].put_deadline_ms for key in keys) - self._storage.now_ms()) > 0:
            return f"possibly aborted uploads, which may reach the bucket for {left_ms // 1000 + 1} more seconds"
        return f"{len(keys):,} old objects in the bucket (if this lasts, see `timesplit remote`)"

    async def _drop_everywhere(self, request: DropCachedObjects) -> list[int]:
        """Return the live nodes that still have copies."""
        nodes = sorted({self._cluster.node_id, *self._cluster.members()})
        responses = await asyncio.gather(*(self._call(one, request) for one in nodes))
        return [one for one, is_clean in zip(nodes, responses, strict=True) if not is_clean]

    async def _call(self, node_id: int, request: DropCachedObjects) -> bool:
        if (peers := self._cluster.peers) is None or node_id == self._cluster.node_id:
            return await self._drop(request)
        try:
            body = encode_body(request)
            response = await peers.call(NodeId(node_id), CallKind.DROP_CACHED_OBJECTS, body, CALL_TIMEOUT_MS)
        except PeerUnreachableError:
            # A node empties its cache when it starts, and drops deleted objects when its catalog catches up.
            return True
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
