"""Replica placement: the nodes of new shards, and the shards of new partitions and coordinator slots. Does no I/O.

A *class* is all shards with one replication factor, and has `per_node` shards for each node. Its replica sets are
rotations of the node list. Each set occurs `per_node` times with a different node first, which is the preferred leader.
So all nodes lead and hold equally many shards, and the partitions of a stream, which share one replica set, still
spread over several shards and leaders.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import zip_longest
from operator import attrgetter
from typing import NamedTuple

from raft.configuration import Peer

from ..catalog import SLOTS, Catalog, ShardRecord, TopicRecord


class Member(NamedTuple):
    """A node that may hold replicas. Its anti-affinity labels, `host` and `rack`, are empty until it registers."""

    peer: Peer
    host: str
    rack: str = ""

    @property
    def machine(self) -> str | int:
        """The node's host, or its id if it has not reported one.

        Such bootstrap nodes are assumed not to share hosts.
        """
        return self.host or self.peer.node_id

    @property
    def rack_key(self) -> tuple[str, str | int]:
        """A value that is equal for the nodes of one rack. A machine without a rack counts as a rack of its own."""
        return self.rack, "" if self.rack else self.machine

    @property
    def host_key(self) -> tuple[str, str | int]:
        """A value that is equal for the nodes of one machine. Nodes in different racks never share a machine."""
        return self.rack, self.machine


Members = Mapping[int, Member]


class Spread(NamedTuple):
    """The number of pairs of nodes that share a rack, and that share a host. Lower is better, and racks count first."""

    rack_pairs: int
    host_pairs: int


def score_spread(nodes: Iterable[int], members: Members) -> Spread:
    """Score how well distinct nodes are spread over racks and hosts. Nodes that are not members are ignored."""
    known = [members[one] for one in nodes if one in members]
    racks, hosts = Counter(one.rack_key for one in known), Counter(one.host_key for one in known)
    return Spread(*(sum(count * (count - 1) // 2 for count in counts.values()) for counts in (racks, hosts)))


def make_spread_key(nodes: Iterable[int], members: Members) -> Callable[[int], tuple[int, int]]:
    """Return a sort key for candidates to join `nodes`: how much each would add to their `score_spread`."""
    known = [members[one] for one in nodes if one in members]
    racks, hosts = Counter(one.rack_key for one in known), Counter(one.host_key for one in known)
    return lambda one: (racks[members[one].rack_key], hosts[members[one].host_key])


def plan_missing_shards(catalog: Catalog, members: Members, replication_factor: int, per_node: int) -> list[list[int]]:
    """Return the replica list, preferred leader first, of each shard that is missing for a replication factor."""
    desired = make_replica_lists(members, replication_factor, per_node)
    current = catalog.list_usable_shards(replication_factor)
    loads = Counter(node for shard in current for node in shard.replicas)
    other_count = 0
    for shard in current:
        if list(shard.replicas) in desired:
            desired.remove(list(shard.replicas))
        else:
            other_count += 1
    # Existing shards outside this rotation (after a node joined or was replaced) count as that many of its shards. The
    # remaining ones go to the least loaded nodes, in complete sets because a stream is stored on one set.
    by_set: dict[frozenset[int], list[int]] = {}
    for row, replicas in enumerate(desired):
        by_set.setdefault(frozenset(replicas), []).append(row)
    ranked = sorted(by_set, key=lambda nodes: (len(by_set[nodes]), -sum(loads[one] for one in nodes)))
    rows = [row for nodes in ranked for row in by_set[nodes]]
    return [desired[row] for row in sorted(rows[other_count:])]


def make_replica_lists(members: Members, replication_factor: int, per_node: int) -> list[list[int]]:
    """Return the replica lists of all shards of a replication factor, `per_node` for each node.

    Each replica set appears once, and then again with a different preferred leader.
    """
    assert 1 <= replication_factor <= len(members), (
        f"Cannot place {replication_factor} replicas on {len(members)} nodes."
    )
    nodes = _make_ring(members)
    sets = [_choose_replica_set(nodes, start, members, replication_factor) for start in range(len(nodes))]
    rotations = [rotation % replication_factor for rotation in range(per_node)]
    return [one[rotation:] + one[:rotation] for rotation in rotations for one in sets]


def _make_ring(members: Members) -> list[int]:
    """Order the nodes in a ring so that neighbours are in different racks, or on different hosts, where possible."""
    racks: dict[object, dict[object, list[int]]] = {}
    for node_id, member in sorted(members.items()):
        racks.setdefault(member.rack_key, {}).setdefault(member.host_key, []).append(node_id)
    return _interleave(_interleave(hosts.values()) for hosts in racks.values())


def _interleave(groups: Iterable[list[int]]) -> list[int]:
    """Take one node from each group in turn, largest group first."""
    rows = zip_longest(*sorted(groups, key=lambda one: (-len(one), one)))
    return [node_id for row in rows for node_id in row if node_id is not None]


def _choose_replica_set(nodes: Sequence[int], start: int, members: Members, count: int) -> list[int]:
    """Choose `count` nodes of the ring, beginning at `start`. A rack or host is reused only if no other is left."""
    ring = [nodes[(start + step) % len(nodes)] for step in range(len(nodes))]
    chosen: list[int] = []
    while len(chosen) < count:
        chosen.append(min((one for one in ring if one not in chosen), key=make_spread_key(chosen, members)))
    return chosen


def choose_replacement(
    replicas: Sequence[int],
    dead: int,
    members: Members,
    loads: Mapping[int, int],
    neighbours: Mapping[int, int],
) -> int | None:
    """Choose the node that replaces a dead replica, or return None if every node already has a replica.

    Candidates are ranked first by how few remaining replicas share their rack and host, then by how many colocated
    shards they hold (`neighbours`, from `count_stream_neighbours`), then by load. Colocation matters because a node
    that serves a stream needs all its partitions. The shards of a stream have the same replicas, so racks and hosts
    rank equally for all of them.
    """
    spread_key = make_spread_key((one for one in replicas if one != dead), members)
    candidates = [one for one in members if one not in replicas]

    def rank(one: int) -> tuple[tuple[int, int], int, int, int]:
        return spread_key(one), -neighbours.get(one, 0), loads.get(one, 0), one

    return min(candidates, key=rank, default=None)


def count_stream_neighbours(catalog: Catalog, shard_id: int) -> Counter[int]:
    """Count, for each node, its replicas of the other shards that share a stream with this shard."""
    neighbours = {one for shards in catalog.stream_counts if shard_id in shards for one in shards} - {shard_id}
    return Counter(one for shard in neighbours if shard in catalog.shards for one in catalog.shards[shard].replicas)


def find_move_groups(catalog: Catalog) -> list[list[int]]:
    """Divide the shards into the groups that need the same replicas, and therefore move together. All is sorted by id.

    The shards of a stream are in one group, and so are, transitively, all streams that share a shard. This function
    alone decides that, for the partition manager and for manual moves.
    """
    groups = {one: {one} for one in catalog.shards}
    for shard_ids in catalog.stream_counts:
        merged = {other for one in shard_ids for other in groups.get(one, (one,))}
        groups |= dict.fromkeys(merged, merged)
    return [sorted(group) for one, group in sorted(groups.items()) if one == min(group)]


def find_colocated_shards(catalog: Catalog, shard_id: int) -> list[int]:
    """Return the group of `find_move_groups` that contains a shard."""
    return next((group for group in find_move_groups(catalog) if shard_id in group), [shard_id])


def order_replicas(current: Sequence[int], desired: Sequence[int]) -> list[int]:
    """Order the desired nodes so that each new one takes the position of one that leaves.

    The preferred leader therefore stays first if it remains a replica.
    """
    joining = [one for one in desired if one not in current]
    placed = [one if one in desired or not joining else joining.pop(0) for one in current]
    return [one for one in placed if one in desired] + joining


def plan_colocation(catalog: Catalog, live: Collection[int]) -> dict[int, tuple[int, ...]]:
    """Return the next replicas for each shard whose nodes differ from those of most shards of its streams.

    Shards diverge when a move of several is interrupted, or a topic is created during it. The most common replica set
    is the target, and the highest version breaks a tie. A set that includes a node that is down is never the target.
    Each step changes only one replica or a minority.
    """
    found: dict[int, tuple[int, ...]] = {}
    for shard_ids in find_move_groups(catalog):
        companions = [catalog.shards[one] for one in shard_ids if one in catalog.shards]
        if any(one.target for one in companions):
            # A running reassignment already moves all of them to the same nodes.
            continue
        counts = Counter(frozenset(one.replicas) for one in companions)
        if len(counts) < 2 or len({len(one) for one in counts}) > 1:
            continue
        versions = {frozenset(one.replicas): one.version for one in sorted(companions, key=attrgetter("version"))}
        usable = [one for one in counts if all(node in live for node in one)]
        target = max(usable, key=lambda one: (counts[one], versions[one], sorted(one)), default=None)
        if target is None:
            continue
        limit = max(1, (len(target) - 1) // 2)
        for companion in companions:
            if joining := sorted(target.difference(companion.replicas))[:limit]:
                leaving = [one for one in companion.replicas if one not in target][: len(joining)]
                staying = {*companion.replicas}.difference(leaving)
                found[companion.shard_id] = tuple(order_replicas(companion.replicas, [*sorted(staying), *joining]))
    return found


def count_replicas(catalog: Catalog) -> Counter[int]:
    """Return the number of shards assigned to each node."""
    loads: Counter[int] = Counter()
    for shard in catalog.shards.values():
        loads.update(shard.replicas)
    return loads


def count_partitions(catalog: Catalog) -> Counter[int]:
    """Return the number of partitions assigned to each shard."""
    return catalog.partition_counts.copy()


def choose_shards(
    catalog: Catalog,
    replication_factor: int,
    partition_count: int,
    *,
    live: Collection[int] | None = None,
    per_set: int = 0,
) -> tuple[int, ...]:
    """Choose a shard for each new partition: the least loaded one with this replication factor, lowest id first.

    Shards without a live majority are used only if there are no others. If `live` is None, all nodes count as live.
    The same goes for shards that still have a replica on a draining node.

    If `per_set` is above 0, all chosen shards have the same replica set. A stream needs that before data format 7,
    where one node must have all its partitions. A set with fewer than `per_set` shards is skipped if another
    spreads the partitions more widely, so that a single moved shard does not get a whole stream. Among the rest, the
    set with the lowest average load including the new partitions wins, which favours large sets and gives new nodes
    their share.
    """
    shards = catalog.list_usable_shards(replication_factor)
    assert shards, f"There are no shards with replication factor {replication_factor}."
    if live is not None:
        shards = [one for one in shards if 2 * sum(r in live for r in one.replicas) > len(one.replicas)] or shards
    shards = [one for one in shards if {*one.replicas}.isdisjoint(catalog.draining)] or shards
    loads = count_partitions(catalog)
    if per_set:
        by_set: dict[tuple[frozenset[int], frozenset[int]], list[int]] = {}
        for shard in shards:
            by_set.setdefault(_get_node_sets(shard), []).append(shard.shard_id)

        def rank(ids: list[int]) -> tuple[int, float, list[int]]:
            load = sum(loads[one] for one in ids) + partition_count
            return -min(len(ids), partition_count, per_set), load / len(ids), ids

        shard_ids = min(by_set.values(), key=rank)
    else:
        shard_ids = [shard.shard_id for shard in shards]
    return _choose_least_loaded(loads, shard_ids, partition_count)


def choose_additional_shards(
    catalog: Catalog, topic: TopicRecord, partition_count: int, *, live: Collection[int]
) -> tuple[int, ...]:
    """Choose a shard for each partition added to a topic. A stream's new partitions use its existing replica set."""
    if not catalog.must_stay_together(topic) and catalog.list_usable_shards(topic.replication_factor):
        return choose_shards(catalog, topic.replication_factor, partition_count, live=live)
    node_sets = _get_node_sets(catalog.shards[topic.shards[0]])
    colocated = [one.shard_id for one in catalog.shards.values() if _get_node_sets(one) == node_sets]
    colocated = [one for one in colocated if not catalog.shards[one].is_lost] or colocated
    return _choose_least_loaded(count_partitions(catalog), sorted(colocated), partition_count)


def _get_node_sets(shard: ShardRecord) -> tuple[frozenset[int], frozenset[int]]:
    """Return a shard's nodes now and at the end of its move. Shards can share a stream if both are equal."""
    return frozenset(shard.replicas), frozenset(shard.target or shard.replicas)


def _choose_least_loaded(loads: Counter[int], shard_ids: Sequence[int], partition_count: int) -> tuple[int, ...]:
    """Choose the least loaded shard for each partition in turn, updating `loads`. The lowest id breaks a tie."""
    chosen: list[int] = []
    for _ in range(partition_count):
        shard_id = min(shard_ids, key=lambda one: (loads[one], one))
        loads[shard_id] += 1
        chosen.append(shard_id)
    return tuple(chosen)


def distribute_slots(shard_ids: Sequence[int]) -> list[int]:
    """Distribute the coordinator slots over the shards round-robin, and return the shard of each slot."""
    return [shard_ids[slot % len(shard_ids)] for slot in range(SLOTS)]
