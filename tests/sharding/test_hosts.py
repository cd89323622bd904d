"""Machines with several nodes: the catalog's voters and a shard's replicas keep to different ones."""

import asyncio

import pytest
from hypothesis import given
from hypothesis.strategies import integers, sampled_from, sets, text

from sharding.cluster.hosts import catalog_voters
from sharding.cluster.membership import STEADY_S
from tests.sharding.test_cluster_members import ids, join, members
from tests.sharding.test_placement import members as on_hosts
from tests.support.node_cluster import node_cluster

NODES = sets(integers(1, 6))


@pytest.mark.parametrize(
    ("hosts", "present", "dead", "away", "wanted"),
    [
        ("aaabc", {1}, set(), set(), [1, 4, 5]),
        ("aaabc", {1, 2, 3}, set(), set(), [1, 2, 4]),  # one at a time
        ("aaabc", {1, 2, 3, 4}, set(), set(), [1, 2, 4]),
        ("aaabc", {1, 2, 3, 4}, set(), {4}, [1, 2, 3]),  # it fell on the way
        ("aaabc", {1, 2, 4}, set(), set(), [1, 4, 5]),
        ("aaabb", {1, 2, 4}, set(), set(), [1, 2, 4]),
        ("aaabc", {1, 2, 3}, set(), {4, 5}, [1, 2, 3]),
        ("aaabc", {1, 2, 3}, set(), {1}, [1, 2, 3]),
        ("aabbcc", {1, 3, 5}, set(), {5, 6}, [1, 3, 5]),
        ("aabbcc", {1, 3, 5}, {5}, {5}, [1, 3, 6]),
        ("aabbcc", {1, 3, 5}, {5, 6}, {5, 6}, [1, 2, 3]),
    ],
)
def test_each_host_has_a_voter_before_one_has_two(
    hosts: str, present: set[int], dead: set[int], away: set[int], wanted: list[int]
) -> None:
    nodes = on_hosts(*hosts)
    live = nodes.keys() - away
    assert catalog_voters(nodes, present, dead=dead, live=live, steady=live) == wanted


@given(hosts=sampled_from(["aaaaaa", "abcdef"]), present=NODES, dead=NODES, live=NODES)
def test_where_hosts_tell_nothing_voters_go_by_their_numbers(
    hosts: str, present: set[int], dead: set[int], live: set[int]
) -> None:
    ranked = sorted(range(1, 7), key=lambda one: (one in dead, one not in present, one))
    assert catalog_voters(on_hosts(*hosts), present, dead=dead, live=live, steady=live) == sorted(ranked[:3])


@given(hosts=text("abcd", min_size=6, max_size=6), present=sets(integers(1, 6), min_size=3, max_size=3), live=NODES)
def test_voters_come_to_rest_one_by_one_and_no_fewer_are_live(hosts: str, present: set[int], live: set[int]) -> None:
    nodes = on_hosts(*hosts)
    for _ in range(3):
        before, present = present, {*catalog_voters(nodes, present, dead=(), live=live, steady=live)}
        assert len(present - before) <= 1
        assert len(present & live) >= len(before & live)
        assert {*catalog_voters(nodes, before | present, dead=(), live=live, steady=live)} == present, "half way"
    assert present == before


@pytest.mark.virtual_time
async def test_the_catalog_outlives_the_machine_that_founded_it() -> None:
    async with node_cluster(3, hosts="aaabc") as cluster:
        for node_id in (4, 5):
            await join(cluster, node_id)
        await asyncio.sleep(STEADY_S / 2)
        assert members(cluster, 0) == ids(1, 2, 3), "they have only just come"
        await cluster.until(lambda: members(cluster, 0) == ids(1, 4, 5), what="each machine has a voter")
        for node_id in (1, 2, 3):
            await cluster.crash(node_id)
        await cluster.until(lambda: members(cluster, 0), what="the catalog is led")
