"""The rules that even out replicas and preferred leaders. Each finds one improvement of a `Layout`.

An improvement unloads one node, and leaves every node that it loads at least `MARGIN` of the mean below where that node
was. The sorted list of loads therefore decreases with every move, so moves end under steady load, and small changes of
load cannot reverse a move.

Replicas are balanced first, by weight and without regard to leaders. Leaders then even out each node's whole load, but
every node keeps a minimum share of them. If a node is still far above the mean, it gives up a follower, provided that
the first rule has no reason to react.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from .layout import Layout, ShardLayout
from .reports import BYTE_S

START_TOLERANCE: Final = 0.10
STOP_TOLERANCE: Final = 0.05
MARGIN: Final = 0.05
# Anything lighter than this share of the mean is not worth a move.
WEIGHT_MIN: Final = 0.002
# The fixed cost of a move, expressed as bytes to copy.
MOVE_COST_BYTES: Final = 64 << 20
# A node that leads less than the first share of the mean weight is *starved*, and gets leaderships whatever its load.
# No node gives up leaderships below the second share, so that noise cannot starve it.
LED_SHARE_MIN: Final = 0.6
LED_SHARE_KEPT: Final = 0.62
CHAIN_LENGTH_MAX: Final = 4
# How far above the mean a node's whole load must be before it gives up a follower, which has to be copied.
FOLLOWER_TOLERANCE: Final = 0.15
FOLLOWER_CANDIDATES_MAX: Final = 64


class ReplicaShift(NamedTuple):
    """A move of a shard's replica. `ratio` is the source's load divided by the mean."""

    shard: ShardLayout
    source: int
    destination: int
    ratio: float


class LeaderShift(NamedTuple):
    shard_id: int
    source: int
    destination: int


Chain = tuple[LeaderShift, ...]


def _is_uneven(high: float, low: float, mean: float, tolerance: float) -> bool:
    return high > mean * (1 + tolerance) or low < mean * (1 - tolerance)


def find_replica_shift(layout: Layout, shards: Sequence[ShardLayout], tolerance: float) -> ReplicaShift | None:
    """Find a move of one of `shards` from the busiest possible node to the least busy possible one."""
    mean = layout.compute_mean_usage()
    nodes = sorted(layout.usable, key=layout.compute_usage)
    for source in reversed(nodes):
        high = layout.compute_usage(source)
        held = [one for one in shards if source in one.nodes and one.weight > WEIGHT_MIN * mean]
        for destination in nodes:
            low = layout.compute_usage(destination)
            if low >= high or not _is_uneven(high, low, mean, tolerance):
                break
            gains = {
                shard: high - max(after, layout.compute_usage(source, -shard.weight))
                for shard in held
                if (after := layout.compute_usage(destination, shard.weight)) <= high - MARGIN * mean
                and _may_shift(layout, shard, source, destination)
            }
            if gains:
                # A shard that is already moving would have to wait, and would be copied twice.
                ranks = {
                    one: (not one.is_busy, gain / (one.size_bytes + MOVE_COST_BYTES)) for one, gain in gains.items()
                }
                best = max(ranks, key=ranks.__getitem__)
                return ReplicaShift(best, source, destination, high / mean)
    return None


def _may_shift(layout: Layout, shard: ShardLayout, source: int, destination: int) -> bool:
    return (
        destination not in shard.nodes
        and not layout.is_resting(shard.moved_ms, destination)
        and layout.fits(destination, shard.size_bytes)
        and layout.score_move(shard, source, destination) <= layout.score_shard(shard)
    )


class LeaderLoads:
    """Each usable node's whole load and the weight that it leads, and the leaderships that it could pass on."""

    def __init__(self, layout: Layout, shards: Sequence[ShardLayout]) -> None:
        """Only the leaders of `shards` may move."""
        self._layout = layout
        self._order = layout.order
        self._cores = cores = {one: layout.get_cores(one) for one in layout.usable}
        self._loads = dict.fromkeys(cores, 0.0)
        self._led = dict.fromkeys(cores, 0.0)
        self._movable: dict[int, list[int]] = defaultdict(list)
        movable = {shard.shard_id for shard in shards}
        for shard_id, replicas in layout.order.items():
            usable = [one for one in replicas if one in cores]
            for node_id in usable:
                self._loads[node_id] += layout.loads[shard_id].replica / cores[node_id]
            # If the preferred leader is not usable, another replica stands in, and the preference is left as it is.
            if usable:
                self._count(shard_id, usable[0], 1)
                if shard_id in movable and usable[0] == replicas[0]:
                    self._movable[usable[0]].append(shard_id)
        self.mean = sum(self._loads[one] * cores[one] for one in cores) / sum(cores.values())
        self._mean_led = sum(self._led[one] * cores[one] for one in cores) / sum(cores.values())

    def get_node_load(self, node_id: int) -> float:
        return self._loads[node_id]

    def balance(self, tolerance: float, chains_max: int) -> list[Chain]:
        """Move leaders until no improvement is left, and return the moves.

        A node may share no shard with the nodes that lead too little. It then passes a leadership to a node that passes
        on another one.
        """
        chains: list[Chain] = []
        while len(chains) < chains_max and (chain := self._find_supply()):
            chains.append(self._apply(chain))
        while len(chains) < chains_max and (chain := self._find_relief(STOP_TOLERANCE if chains else tolerance)):
            chains.append(self._apply(chain))
        return chains

    def _apply(self, chain: Chain) -> Chain:
        for shard_id, source, destination in chain:
            self._count(shard_id, source, -1)
            self._count(shard_id, destination, 1)
            self._movable[source].remove(shard_id)
            self._order[shard_id] = (destination, *(one for one in self._order[shard_id] if one != destination))
        return chain

    def _find_supply(self) -> Chain:
        """Find moves that give a leadership to a starved node, which then leads less than their source did."""
        starved = {one for one, led in self._led.items() if led < LED_SHARE_MIN * self._mean_led}
        for source in self._list_busiest() if starved else ():
            for chains in self._search(source, math.inf):
                complete = [
                    one
                    for one in chains
                    if (end := one[-1].destination) in starved
                    and self._compute_led_left(one) >= LED_SHARE_KEPT * self._mean_led
                    and self._led[end] + self._get_weight(one[-1].shard_id, end) < self._led[source]
                    and self._get_weight(one[-1].shard_id, end) > WEIGHT_MIN * self._mean_led
                ]
                if complete:
                    return min(complete, key=self._rank)
        return ()

    def _find_relief(self, tolerance: float) -> Chain:
        """Find moves that unload the busiest possible node."""
        for source in self._list_busiest():
            high = self._loads[source]
            if not _is_uneven(high, min(self._loads.values()), self.mean, tolerance):
                break
            limit = high - MARGIN * self.mean
            for chains in self._search(source, limit):
                complete = [
                    one
                    for one in chains
                    if self._compute_end_load(one) <= limit
                    and self._may_spare(one)
                    and self._get_load(one[0].shard_id, source) > WEIGHT_MIN * self.mean
                    and _is_uneven(high, self._loads[one[-1].destination], self.mean, tolerance)
                ]
                if complete:
                    return min(complete, key=self._rank)
        return ()

    def _search(self, source: int, limit: float) -> Iterator[list[Chain]]:
        """Yield the chains of each length, beginning with the shortest. Each node is expanded once."""
        chains: dict[int, Chain] = {source: ()}
        visited = {source}
        for _ in range(CHAIN_LENGTH_MAX):
            longer = [(*chain, shift) for at, chain in chains.items() for shift in self._list_shifts(at, chain, limit)]
            longer = [one for one in longer if one[-1].destination not in visited]
            yield longer
            chains = {one[-1].destination: one for one in sorted(longer, key=self._compute_end_load, reverse=True)}
            visited.update(chains)

    def _list_shifts(self, node_id: int, chain: Chain, limit: float) -> Iterator[LeaderShift]:
        """Yield the moves that can follow `chain`, which ends at this node, without overloading or starving it."""
        layout = self._layout
        received_load = self._get_load(chain[-1].shard_id, node_id) if chain else 0.0
        received_weight = self._get_weight(chain[-1].shard_id, node_id) if chain else 0.0
        led_min = LED_SHARE_KEPT * self._mean_led
        if not chain and (least := min(self._led.values())) < LED_SHARE_MIN * self._mean_led:
            # See `_may_spare`.
            led_min = least - MARGIN * self._mean_led
        for shard_id in self._movable[node_id]:
            added_load = received_load - self._get_load(shard_id, node_id)
            lost_weight = self._get_weight(shard_id, node_id) - received_weight
            is_overloaded = added_load > 0 and self._loads[node_id] + added_load > limit
            if is_overloaded or (lost_weight > 0 and self._led[node_id] - lost_weight < led_min):
                continue
            last = layout.catalog.balancing.leader_moves.get(shard_id)
            for other in self._order[shard_id][1:]:
                if other in self._loads and not layout.is_resting(None if last is None else last.started_ms, other):
                    yield LeaderShift(shard_id, node_id, other)

    def _may_spare(self, chain: Chain) -> bool:
        """Return whether the source keeps its share, or only changes places with a node that has to be starved."""
        left, end_led = self._compute_led_left(chain), self._led[chain[-1].destination]
        if end_led < LED_SHARE_MIN * self._mean_led:
            return left >= end_led - MARGIN * self._mean_led
        return left >= LED_SHARE_KEPT * self._mean_led

    def _compute_led_left(self, chain: Chain) -> float:
        shard_id, source, _ = chain[0]
        return self._led[source] - self._get_weight(shard_id, source)

    def _list_busiest(self) -> list[int]:
        return sorted(self._loads, key=lambda one: -self._loads[one])

    def _rank(self, chain: Chain) -> tuple[float, float]:
        shard_id, source, _ = chain[0]
        end_load = self._compute_end_load(chain)
        return max(end_load, self._loads[source] - self._get_load(shard_id, source)), end_load

    def _compute_end_load(self, chain: Chain) -> float:
        shard_id, _, destination = chain[-1]
        return self._loads[destination] + self._get_load(shard_id, destination)

    def _count(self, shard_id: int, leader: int, sign: int) -> None:
        self._loads[leader] += sign * self._get_load(shard_id, leader)
        self._led[leader] += sign * self._get_weight(shard_id, leader)

    def _get_load(self, shard_id: int, node_id: int) -> float:
        return self._layout.loads[shard_id].leader / self._cores[node_id]

    def _get_weight(self, shard_id: int, node_id: int) -> float:
        return self._layout.weights[shard_id].leader / self._cores[node_id]


def find_follower_shift(layout: Layout, shards: Sequence[ShardLayout], loads: LeaderLoads) -> ReplicaShift | None:
    """Find a move of a follower that unloads a node which the leaders' moves have left far above the mean.

    With few shards, some node must lead more of them than the others, and should then have fewer replicas.
    """
    source = max(layout.usable, key=loads.get_node_load)
    high = loads.get_node_load(source)
    if high <= loads.mean * (1 + FOLLOWER_TOLERANCE):
        return None
    peaks: dict[tuple[ShardLayout, int], float] = {}
    for shard in shards:
        is_follower = source in layout.order[shard.shard_id][1:]
        if not is_follower or not _repays_copy(layout, shard):
            continue
        load = layout.loads[shard.shard_id].replica
        for destination in layout.usable:
            after = loads.get_node_load(destination) + load / layout.get_cores(destination)
            peak = max(after, high - load / layout.get_cores(source))
            if peak <= high - MARGIN * loads.mean and _may_shift(layout, shard, source, destination):
                peaks[shard, destination] = peak
    if not peaks:
        return None
    mean = layout.compute_mean_usage()
    lightest = min((one.weight for one in shards if one.weight > WEIGHT_MIN * mean), default=0.0)
    # No move gains `MARGIN` between two nodes that are this close, so `find_replica_shift` will not react.
    gap_max = lightest / max(map(layout.get_cores, layout.usable)) + MARGIN / 2 * mean
    for shard, destination in sorted(peaks, key=peaks.__getitem__)[:FOLLOWER_CANDIDATES_MAX]:
        added = {source: -shard.weight, destination: shard.weight}
        usages = [layout.compute_usage(one, added.get(one, 0.0)) for one in layout.usable]
        if max(usages) - min(usages) <= gap_max:
            return ReplicaShift(shard, source, destination, high / loads.mean)
    return None


def _repays_copy(layout: Layout, shard: ShardLayout) -> bool:
    """Return whether a replica uses more CPU during its rest than its copy costs. An idle one never does."""
    measured = layout.measured.get(shard.shard_id)
    cores = 0.0 if measured is None else measured.cores
    return cores * layout.policy.rest_ms / 1000 > (shard.size_bytes + MOVE_COST_BYTES) * BYTE_S
