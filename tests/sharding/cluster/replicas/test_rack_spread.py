"""Racks keep the replicas of a shard, and the catalog's voters, apart."""

from collections import Counter
from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft.configuration import Peer
from raft.interfaces import NodeId
from sharding.api.topics import NewTopic
from sharding.cluster.replicas.anti_affinity import choose_catalog_voters
from sharding.cluster.replicas.placement import Member, choose_additional_replica, make_replica_lists, score_spread
from tests.sharding.cluster.replicas.test_membership import get_voters
from tests.support.node_cluster import node_cluster

LABELS = st.lists(st.tuples(st.sampled_from(["", "a", "b", "c"]), st.sampled_from("xyz")), min_size=4, max_size=7)


def make_members(labels) -> dict[int, Member]:
    """Build nodes 1, 2, … from (rack, host) pairs."""
    return {at: Member(Peer(NodeId(at), f"d{at}"), host, rack) for at, (rack, host) in enumerate(labels, 1)}


def in_racks(racks: str) -> dict[int, Member]:
    return make_members((rack, f"h{at}") for at, rack in enumerate(racks))


def find_best_spread(members: dict[int, Member], count: int):
    return min(score_spread(one, members) for one in combinations(members, count))


def test_the_score_counts_pairs_and_a_machine_without_a_rack_is_a_rack_of_its_own() -> None:
    members = make_members([("a", "x"), ("a", "x"), ("a", "y"), ("b", "x"), ("", "z"), ("", "z"), ("", "a")])
    assert score_spread([1, 2, 3], members) == (3, 1)
    assert score_spread([1, 4, 5, 7, 99], members) == (0, 0)
    assert score_spread([5, 6], members) == (1, 1)


@settings(max_examples=40)
@given(labels=LABELS, factor=st.integers(1, 4))
def test_new_shards_have_the_best_possible_spread(labels, factor: int) -> None:
    members = make_members(labels)
    scores = {score_spread(one, members) for one in make_replica_lists(members, factor, 1)}
    assert scores == {find_best_spread(members, factor)}


@pytest.mark.parametrize("racks", ["aabbcc", "abcabc", "aaabbbccc", "aabb", "aabbccdd"])
def test_equally_large_racks_give_every_node_the_same_share(racks: str) -> None:
    lists = make_replica_lists(in_racks(racks), 3, 2)
    assert {*Counter(one[0] for one in lists).values()} == {2}
    assert {*Counter(node for one in lists for node in one).values()} == {6}


def test_an_additional_replica_goes_to_a_free_rack_even_if_its_node_is_busier() -> None:
    assert choose_additional_replica([1, 3], in_racks("aabbcc"), {5: 101, 6: 100}) == 6


@settings(max_examples=40)
@given(labels=LABELS, voters=st.sets(st.integers(1, 4), min_size=3, max_size=3))
def test_the_voters_reach_the_best_spread_one_change_at_a_time(labels, voters: set[int]) -> None:
    members = make_members(labels)

    def choose(current: set[int]) -> set[int]:
        return {*choose_catalog_voters(members, current, dead=(), live=members, steady=members)}

    for _ in range(3):
        before, voters = voters, choose(voters)
        assert len(voters - before) <= 1
        assert choose(before | voters) == voters, "a half-finished change has the same target"
    assert voters == before
    assert score_spread(voters, members) == find_best_spread(members, 3)


@pytest.mark.virtual_time
async def test_replicas_and_voters_move_apart_when_a_running_cluster_gets_racks() -> None:
    async with node_cluster(4, shards_per_node=1, balance_delay_ms=1_000) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=4))
        cluster.racks = dict(enumerate("aabc", 1))
        for node_id in cluster.racks:
            await cluster.stop(node_id)
            await cluster.start(node_id)

        def are_apart(shard_id: int) -> bool:
            return sorted(cluster.racks[node_id] for node_id, _ in get_voters(cluster, shard_id) or ()) == [*"abc"]

        shards = cluster.node(1).catalog.shards
        await cluster.until(lambda: all(map(are_apart, [0, *(at for at, one in shards.items() if one.replicas)])))
