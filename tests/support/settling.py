"""Waits until an in-process cluster is settled, so that a test need not assume a leader or a replica's progress."""

from collections.abc import Iterator, Mapping, Sequence

from sharding.node import Node
from sharding.shards.shard import Shard

from .polling import until_true

CATALOG = 0


async def until_settled(nodes: Sequence[Node]) -> None:
    """Wait until the running nodes have finished all elections and moves, and have applied all commits so far.

    Each shard that has a majority of its replicas among `nodes` is then open on those, has the members that the catalog
    assigns to it, and has a leader that they all know. Other shards are ignored, but the catalog needs its quorum.
    """
    applied = {}
    for node in nodes:
        for shard_id, shard in _get_shards(node).items():
            applied[shard_id] = max(shard.group.applied, applied.get(shard_id, 0))
    try:
        await until_true(lambda: not any(_iter_pending(nodes, applied)), what="the cluster is settled")
    except AssertionError as error:
        error.add_note("\n".join(_iter_pending(nodes, applied)))
        raise


def _get_shards(node: Node) -> dict[int, Shard]:
    return {CATALOG: node.shard_access._catalog_shard, **node.shards}


def _iter_pending(nodes: Sequence[Node], applied: Mapping[int, int]) -> Iterator[str]:
    shards = {node.node_id: _get_shards(node) for node in nodes}
    if 2 * len(nodes) <= len(shards[nodes[0].node_id][CATALOG].group.configuration.voters):
        yield "The catalog has no quorum."
    records = nodes[0].catalog.shards
    assigned = {shard_id: {*(one.target or one.replicas)} for shard_id, one in records.items() if not one.is_lost}
    for shard_id, node_ids in {CATALOG: {*shards}, **assigned}.items():
        replicas = {node_id: shards[node_id].get(shard_id) for node_id in node_ids & shards.keys()}
        if 2 * len(replicas) <= len(node_ids):
            continue
        leaders = [node_id for node_id, shard in replicas.items() if shard is not None and shard.is_leader]
        for node_id, shard in replicas.items():
            if shard is None:
                yield f"Shard {shard_id} is not open on node {node_id}."
            elif [shard.group.leader_id] != leaders:
                yield f"Shard {shard_id} is led by {leaders}, but node {node_id} follows {shard.group.leader_id}."
            elif shard.group.applied < applied.get(shard_id, 0):
                yield f"Shard {shard_id} lags on node {node_id}."
            elif shard_id != CATALOG and not _has_only_voters(shard, node_ids):
                yield f"Shard {shard_id} is moving to {node_ids}, and node {node_id} has {shard.group.configuration}."


def _has_only_voters(shard: Shard, node_ids: set[int]) -> bool:
    configuration = shard.group.configuration
    return not configuration.learners and {peer.node_id for peer in configuration.voters} == node_ids
