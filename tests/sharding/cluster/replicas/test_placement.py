"""Replica placement: even load and host anti-affinity."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.configuration import Peer
from raft.interfaces import NodeId
from sharding.cluster.catalog import Catalog, ShardRecord, TopicRecord
from sharding.cluster.replicas.placement import (
    Member,
    choose_additional_replica,
    choose_shards,
    make_replica_lists,
    order_replicas,
    plan_missing_shards,
)


def make_members(*hosts: str) -> dict[int, Member]:
    return {number: Member(Peer(NodeId(number), f"d{number}"), host) for number, host in enumerate(hosts, 1)}


def add_missing_shards(catalog: Catalog, nodes: dict[int, Member], factor: int, per_node: int) -> Catalog:
    for replicas in plan_missing_shards(catalog, nodes, factor, per_node):
        catalog.add_shard(ShardRecord(max(catalog.shards, default=0) + 1, factor, tuple(replicas)))
    return catalog


@given(count=st.integers(1, 9), factor=st.integers(1, 5), per_node=st.integers(1, 4))
def test_every_node_has_equally_many_replicas_and_leaders(count: int, factor: int, per_node: int) -> None:
    factor = min(factor, count)
    lists = make_replica_lists(make_members(*(f"h{number}" for number in range(count))), factor, per_node)
    assert len(lists) == count * per_node
    assert all(len({*one}) == factor for one in lists)
    assert {*Counter(one[0] for one in lists).values()} == {per_node}
    assert {*Counter(node for one in lists for node in one).values()} == {per_node * factor}


@given(sizes=st.lists(st.integers(1, 3), min_size=1, max_size=5), factor=st.integers(1, 4))
def test_a_host_holds_two_replicas_only_when_there_are_too_few_hosts(sizes: list[int], factor: int) -> None:
    nodes = make_members(*(f"h{host}" for host, size in enumerate(sizes) for _ in range(size)))
    factor = min(factor, len(nodes))
    for one in make_replica_lists(nodes, factor, 2):
        assert len({nodes[node].host for node in one}) == min(factor, len(sizes))


@pytest.mark.parametrize("hosts", [("a", "a", "", ""), ("a", "a", "a", "", ""), ("a", "", "a", "", "")])
def test_unregistered_bootstrap_nodes_count_as_separate_machines(hosts: tuple[str, ...]) -> None:
    nodes = make_members(*hosts)
    assert all([nodes[node].host for node in one].count("a") <= 1 for one in make_replica_lists(nodes, 3, 2))
    assert nodes[choose_additional_replica([1, 4], nodes, {})].host == ""


@given(first=st.integers(1, 6), more=st.integers(0, 4), factor=st.integers(1, 3), per_node=st.integers(1, 3))
def test_the_shards_of_a_class_are_created_once_and_more_are_added_for_new_nodes(
    first: int, more: int, factor: int, per_node: int
) -> None:
    factor = min(factor, first)
    few = make_members(*(f"h{number}" for number in range(first)))
    many = make_members(*(f"h{number}" for number in range(first + more)))
    catalog = add_missing_shards(Catalog(), few, factor, per_node)
    assert not plan_missing_shards(catalog, few, factor, per_node)
    add_missing_shards(catalog, many, factor, per_node)
    assert len(catalog.shards) == (first + more) * per_node
    assert not plan_missing_shards(catalog, many, factor, per_node)
    assert not plan_missing_shards(catalog, few, factor, per_node), "fewer nodes need no new shards"


def create_topics(catalog: Catalog, count: int) -> list[list[ShardRecord]]:
    """Create `count` topics of 6 partitions, and return the distinct shards of each."""
    found: list[list[ShardRecord]] = []
    for number in range(count):
        shards = choose_shards(catalog, 3, 6)
        catalog.add_topic(TopicRecord(bytes([number]) * 16, f"t{number}", 3, {}, 0, shards))
        found.append([catalog.shards[one] for one in {*shards}])
    return found


@pytest.mark.parametrize("before", [3, 5])
def test_a_new_node_leads_a_share_of_new_topics_and_each_partition_has_its_own_shard(before: int) -> None:
    catalog = add_missing_shards(Catalog(), make_members(*"abcdef"[:before]), 3, 2)
    add_missing_shards(catalog, make_members(*"abcdef"[: before + 1]), 3, 2)
    found = create_topics(catalog, 20)
    assert {len(shards) for shards in found} == {6}
    assert any(shard.replicas[0] == before + 1 for shards in found for shard in shards)


def test_partitions_are_placed_on_shards_with_a_live_majority_if_possible() -> None:
    catalog = add_missing_shards(Catalog(), make_members("a", "b", "c"), 1, 2)
    for live in ({1, 2}, {3}):
        shards = choose_shards(catalog, 1, 8, live=live)
        assert {catalog.shards[one].replicas[0] for one in shards} == live
    assert len({*choose_shards(catalog, 1, 6, live=set())}) == 6


@pytest.mark.parametrize(
    ("replicas", "hosts", "loads", "expected"),
    [
        ((2, 3), "aabbc", {}, 5),  # Only host c has no replica.
        ((2, 3), "abcde", {1: 2, 4: 3, 5: 1}, 5),
        ((2, 3), "abcbc", {1: 9}, 1),  # The host counts before the load.
        ((1, 2, 3), "abc", {}, None),
    ],
)
def test_an_additional_replica_keeps_hosts_apart_and_loads_equal(
    replicas: tuple[int, ...], hosts: str, loads: dict[int, int], expected: int | None
) -> None:
    assert choose_additional_replica(replicas, make_members(*hosts), loads) == expected


@given(present=st.permutations(range(1, 6)), wanted=st.permutations(range(1, 6)), count=st.integers(1, 5))
def test_remaining_replicas_keep_their_position_and_new_ones_fill_the_gaps(
    present: list[int], wanted: list[int], count: int
) -> None:
    present, wanted = present[:count], wanted[:count]
    towards = order_replicas(present, wanted)
    assert {*towards} == {*wanted}
    assert len(towards) == count
    assert all(after == before for before, after in zip(present, towards, strict=True) if before in wanted)
