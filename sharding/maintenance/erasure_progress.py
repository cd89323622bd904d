"""Decides when an erasure is complete, from what the nodes report about their disks.

The leader of a shard polls its replicas (`eraser`) and the nodes that may be former replicas (`former_replicas`). An
erasure is complete when every replica is clean, no reachable node has stale data of the shard, and the runs on other
nodes are clean (`run_erasure`). In a topic with objects, the uploaded packs are rewritten before the runs are checked
(`uploaded_pack_erasure`), and the old objects are deleted last (`object_purge`).

A complete erasure stays in the shard's state until the unreachable nodes have reported too, or are unregistered. Such a
node may return with its old packs and become a replica again before it has deleted them; the open erasure then hides
the records on that node and makes it remove them.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId
from store.records.erasures import Erasure

from ..cluster.cluster import Cluster
from ..cluster.remote_catalog import REMOTE_MIN_FORMAT
from ..errors import NotLeaderError, ShardingError
from ..runtime.rpc import CallKind
from ..shards.commands.erase import Erase
from ..shards.read_barriers import wait_for_barriers
from ..shards.shard import Shard
from .eraser import Eraser, ErasureStatus, ResidueLocation
from .former_replicas import FormerReplicas
from .object_purge import ObjectPurge
from .run_erasure import RunErasure, list_run_nodes
from .uploaded_pack_erasure import UploadedPackErasure

REPORT_TIMEOUT_MS: Final = 3_000


class _CompletedErasures(NamedTuple):
    """Erasures of a topic in one shard, as (partition, erasure), that wait only for unreachable nodes."""

    erasures: frozenset[tuple[int, Erasure]]
    unreachable: frozenset[int]


class ErasureProgress:
    """Collects the reports of other nodes, and ends the erasures of the shards that this node leads."""

    def __init__(
        self,
        cluster: Cluster,
        eraser: Eraser,
        former_replicas: FormerReplicas,
        *,
        runs: RunErasure,
        packs: UploadedPackErasure,
        purge: ObjectPurge,
    ) -> None:
        self.former_replicas = former_replicas
        self._runs = runs
        self._packs = packs
        self._purge = purge
        # What the erasures of a shard and topic wait for in the object store.
        self._remote_waits: dict[tuple[int, bytes], str] = {}
        self._cluster = cluster
        self._eraser = eraser
        self._complete: dict[tuple[int, bytes], _CompletedErasures] = {}
        # The shards and topics whose erasures wait for runs on other nodes.
        self._awaiting_runs: set[tuple[int, bytes]] = set()
        eraser.finish = self._finish
        if cluster.peers is not None:
            cluster.peers.serve(CallKind.DESCRIBE_ERASURES, self._on_request)

    def start(self) -> None:
        self.former_replicas.start()
        self._runs.start()

    async def close(self) -> None:
        self._purge.close()
        await self._packs.close()
        await self._runs.close()

    async def fetch_report(self, node_id: int, topic_id: bytes) -> list[ErasureStatus] | None:
        """Return a replica's report on the erasures of a topic, or None if it cannot give one."""
        peers = self._cluster.peers
        try:
            if peers is None or node_id == self._cluster.node_id:
                return await self._report(topic_id)
            response = await peers.call(NodeId(node_id), CallKind.DESCRIBE_ERASURES, (topic_id,), REPORT_TIMEOUT_MS)
        except (PeerUnreachableError, CallRefusedError, TimeoutError, ShardingError) as error:
            self._cluster.logger.debug("Node %d did not report its erasures: %s", node_id, error)
            return None
        return msgspec.msgpack.decode(response, type=list[ErasureStatus])

    async def _on_request(self, _sender: Peer, body: memoryview) -> Sequence[Buffer]:
        try:
            return (msgspec.msgpack.encode(await self._report(bytes(body))),)
        except ShardingError as error:
            raise CallRefusedError(type(error).__name__, str(error)) from error

    async def _report(self, topic_id: bytes) -> list[ErasureStatus]:
        """Return this replica's report. Raise ShardingError if the replica may have missed an erasure."""
        cluster = self._cluster
        shard_ids = cluster.get_topic(topic_id).shards
        assigned = {one for one in shard_ids if cluster.node_id in cluster.catalog.shards[one].replicas}
        if not assigned <= cluster.shards.keys():
            raise NotLeaderError(message="A shard of the topic is not open on this node yet. Try again.")
        # A report without an erasure means that it has ended, which a replica that lags must not claim.
        erasing = {one.partition for one in self._eraser.list_statuses(topic_id) if not one.is_over}
        idle = assigned.difference(shard_id for index, shard_id in enumerate(shard_ids) if index in erasing)
        await wait_for_barriers(cluster.shards[one] for one in sorted(idle))
        complete = {
            one
            for (shard_id, topic), found in self._complete.items()
            if topic == topic_id and (shard := cluster.shards.get(shard_id)) is not None and shard.is_leader
            for one in found.erasures
        }
        # Only the leader refreshes this. A former leader's entry would keep the erasure open on its successor.
        self._awaiting_runs = {one for one in self._awaiting_runs if self._is_leading(*one)}
        statuses = [
            msgspec.structs.replace(one, is_over=True, awaits_unreachable=True)
            if (one.partition, one.erasure) in complete
            else msgspec.structs.replace(one, left=(ResidueLocation.RUN,))
            if not (one.left or one.is_over) and (shard_ids[one.partition], topic_id) in self._awaiting_runs
            else one
            for one in self._eraser.list_statuses(topic_id)
        ]
        self._remote_waits = {key: one for key, one in self._remote_waits.items() if self._is_leading(*key)}
        return [
            msgspec.structs.replace(one, remote_wait=wait)
            if not one.is_over and (wait := self._remote_waits.get((shard_ids[one.partition], topic_id)))
            else one
            for one in statuses
        ]

    def _is_leading(self, shard_id: int, topic_id: bytes) -> bool:
        shard = self._cluster.shards.get(shard_id)
        return shard is not None and shard.is_leader and topic_id in self._cluster.catalog.topics

    async def _finish(self, shard: Shard, topic_id: bytes, erasures: Mapping[int, Sequence[Erasure]]) -> None:
        """End those of the open `erasures`, by partition, that are complete. Raises: ShardingError, OSError."""
        catalog = self._cluster.catalog
        self._complete = {key: one for key, one in self._complete.items() if key[1] in catalog.topics}
        key = shard.shard_id, topic_id
        open_erasures = [(partition, one) for partition, listed in erasures.items() for one in listed]
        self._awaiting_runs = {one for one in self._awaiting_runs if one[1] in catalog.topics and one != key}
        erased: dict[int, list[Erasure]] = {}
        for one in self._eraser.list_statuses(topic_id):
            # Runs are rewritten on request if the topic's leader lacks this shard.
            if one.partition in erasures and not one.is_over and {*one.left} <= {ResidueLocation.RUN}:
                erased.setdefault(one.partition, []).append(one.erasure)
        if not erased:
            return
        if catalog.format >= REMOTE_MIN_FORMAT:
            # An outdated catalog may lack the topic's first upload.
            await self._cluster.barrier()
        is_remote = catalog.remote.may_have_objects(topic_id) or self._purge.has_begun(key, open_erasures)
        if is_remote:
            erased, self._remote_waits[key] = await self._packs.clean(shard, topic_id, erased)
        if erased:
            await self._end_clean(shard, topic_id, open_erasures, erased, is_remote=is_remote)

    async def _end_clean(
        self,
        shard: Shard,
        topic_id: bytes,
        open_erasures: Sequence[tuple[int, Erasure]],
        erased: dict[int, list[Erasure]],
        *,
        is_remote: bool,
    ) -> None:
        """End those of the erasures in `erased`, which have no records in this node's packs, that are complete."""
        catalog, key, replicas = self._cluster.catalog, (shard.shard_id, topic_id), _list_replicas(shard)
        reports = await asyncio.gather(*(self.fetch_report(one, topic_id) for one in replicas))
        # This follows the replicas' reports, so that anything another node copies from now on has no erased records.
        if not list_run_nodes(catalog, topic_id, self._cluster.members()).issubset(replicas):
            # A run that a former home node hands over during the search would look lost.
            stale = await self.former_replicas.find(topic_id, {shard.shard_id: replicas}, open_erasures)
            is_handing_over = any(stale.values())
        else:
            is_handing_over = False
        if not (runs := await self._runs.clean(topic_id, erased, replicas)).is_clean:
            self._awaiting_runs.add(key)
        self._add_remote_wait(key, runs.remote_wait)
        others = await self.former_replicas.find(topic_id, {shard.shard_id: replicas}, open_erasures)
        others = dict.fromkeys(runs.unreachable) | others
        if any(ResidueLocation.LOG in one.left for report in reports for one in report or ()):
            self._eraser.close_segments(shard)
        before = self._complete.pop(key, None)
        if is_handing_over or not runs.is_clean or any(others.values()) or _list_replicas(shard) != replicas:
            return
        clean = [{(one.partition, one.erasure) for one in report or () if not one.left} for report in reports]
        complete = [
            one for one in open_erasures if one[1] in erased.get(one[0], ()) and all(one in found for found in clean)
        ]
        if is_remote and complete:
            complete, wait, unreached = await self._purge.advance(key, complete, open_erasures)
            others = dict.fromkeys(unreached) | others
            self._add_remote_wait(key, wait)
        elif complete and catalog.format >= REMOTE_MIN_FORMAT:
            # The topic's first upload may have begun during this pass.
            await self._cluster.barrier()
            if catalog.remote.may_have_objects(topic_id):
                return
        if others:
            # A replica briefly reports its log again whenever it releases a segment; that reopens nothing.
            is_unchanged = before is not None and before.unreachable == others.keys()
            earlier = before.erasures.intersection(open_erasures) if before and is_unchanged else ()
            self._complete[key] = _CompletedErasures(frozenset({*earlier, *complete}), frozenset(others))
            return
        for partition, erasure in complete:
            await shard.submit(Erase(topic_id, partition, erasure, is_over=True))

    def _add_remote_wait(self, key: tuple[int, bytes], wait: str) -> None:
        if wait and not self._remote_waits.get(key):
            self._remote_waits[key] = wait


def _list_replicas(shard: Shard) -> list[int]:
    return [int(peer.node_id) for peer in shard.group.configuration.peers]
