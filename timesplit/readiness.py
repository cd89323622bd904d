"""What a node lacks to serve everything, for /health. No names of topics: everybody may ask."""

from collections.abc import Iterator

from gateway.http.reason import Reason
from sharding.buffer_values import BufferState
from sharding.buffers.rules import OVERDUE_MS
from sharding.disk_rules import DiskState
from sharding.memory_rules import MemoryState
from sharding.node import Node

NAMED_MAX = 20


def unled(node: Node) -> Iterator[Reason]:
    """Coordinators without shards, and shards with a replica here that nobody leads; not those that are lost."""
    if not node.catalog.slots:
        yield Reason("coordinators", "the coordinators have no shards yet")
    for shard_id, record in sorted(node.catalog.shards.items()):
        if node.node_id in record.replicas and node.leader_of_shard(shard_id) is None and not record.is_lost:
            yield Reason("shard", f"shard {shard_id} has no leader yet", shard_id)


def reasons(node: Node, *, is_ready: bool, is_stopping: bool) -> list[Reason]:
    """Why it is not ready; of a node that is, what it does not do now."""
    found = [one for one, _ in zip(unled(node), range(NAMED_MAX), strict=False)]
    disk, memory = node.upkeep.disk, node.upkeep.memory
    if disk is not None and disk.state is DiskState.FULL:
        found.append(Reason("disk", f"the disk is full, {disk.space.free_bytes} bytes are free: records are refused"))
    if memory is not None and memory.state >= MemoryState.FULL:
        found.append(Reason("memory", f"{memory.used_bytes} bytes of memory are in use: records are refused"))
    found += _of_buffers(node.buffers.state())
    if is_stopping:
        found.append(Reason("stop", "the node is being stopped"))
    elif not is_ready:
        if unread := _unread(node):
            found.append(Reason("index", f"{unread} records are still to be read into indexes"))
        if all(one.kind == "buffer" for one in found):
            found.append(Reason("start", "the node begins to serve"))
    return found


def _of_buffers(state: BufferState) -> Iterator[Reason]:
    if state.oldest_ms > state.rpo_ms + OVERDUE_MS:
        yield Reason("buffer", f"buffered records have waited {state.oldest_ms} ms for their commit")
    if state.lost_records:
        yield Reason("buffer", f"{state.lost_records} buffered records were lost since the start; the log says why")
    if state.was_cut_short:
        yield Reason("buffer", "the node's last run ended while it buffered: its last records may be lost")


def _unread(node: Node) -> int:
    if node.time is None:
        return 0
    live = (held.live_or_none for held in node.time.topics.held.values())
    return sum(partition.lag for one in live if one is not None for partition in one.partitions)
