"""Host anti-affinity: the catalog's voters and a shard's replicas are spread over different machines."""

import asyncio

import pytest
from hypothesis import given
from hypothesis.strategies import integers, sampled_from, sets, text

from sharding.api.cluster import ReplicaAssignment
from sharding.api.topics import NewTopic
from sharding.cluster.balancing.layout import Policy
from sharding.cluster.replicas.anti_affinity import choose_catalog_voters
from tests.sharding.cluster.replicas.test_membership import get_voters, join, make_peers
from tests.sharding.cluster.replicas.test_placement import make_members as on_hosts
from tests.support.node_cluster import NodeCluster, node_cluster
from tests.support.tiers import sampled

STEADY_MS = Policy().delay_ms
STEADY_S = STEADY_MS / 1000
NODES = sets(integers(1, 6))


@pytest.mark.parametrize(
    ("hosts", "present", "dead", "unreachable", "expected"),
    [
        ("aaabc", {1}, set(), set(), [1, 4, 5]),
        ("aaabc", {1, 2, 3}, set(), set(), [1, 2, 4]),  # Voters change one at a time.
        ("aaabc", {1, 2, 3, 4}, set(), set(), [1, 2, 4]),
        ("aaabc", {1, 2, 3, 4}, set(), {4}, [1, 2, 3]),  # Node 4 failed during the change.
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
    hosts: str, present: set[int], dead: set[int], unreachable: set[int], expected: list[int]
) -> None:
    nodes = on_hosts(*hosts)
    live = nodes.keys() - unreachable
    assert choose_catalog_voters(nodes, present, dead=dead, live=live, steady=live) == expected


@given(hosts=sampled_from(["aaaaaa", "abcdef"]), present=NODES, dead=NODES, live=NODES)
def test_voters_are_chosen_by_node_id_if_hosts_make_no_difference(
    hosts: str, present: set[int], dead: set[int], live: set[int]
) -> None:
    ranked = sorted(range(1, 7), key=lambda one: (one in dead, one not in present, one))
    assert choose_catalog_voters(on_hosts(*hosts), present, dead=dead, live=live, steady=live) == sorted(ranked[:3])


@given(hosts=text("abcd", min_size=6, max_size=6), present=sets(integers(1, 6), min_size=3, max_size=3), live=NODES)
def test_voters_converge_one_change_at_a_time_without_reducing_the_live_voters(
    hosts: str, present: set[int], live: set[int]
) -> None:
    nodes = on_hosts(*hosts)
    for _ in range(3):
        before, present = present, {*choose_catalog_voters(nodes, present, dead=(), live=live, steady=live)}
        assert len(present - before) <= 1
        assert len(present & live) >= len(before & live)
        assert {*choose_catalog_voters(nodes, before | present, dead=(), live=live, steady=live)} == present, (
            "a half-finished change has the same target"
        )
    assert present == before


@pytest.mark.virtual_time
async def test_the_catalog_survives_the_loss_of_the_machine_that_bootstrapped_it() -> None:
    async with node_cluster(3, hosts="aaabc", balance_delay_ms=STEADY_MS) as cluster:
        for node_id in (4, 5):
            await join(cluster, node_id)
        await asyncio.sleep(STEADY_S / 2)
        assert get_voters(cluster, 0) == make_peers(1, 2, 3), "the new nodes have not been up for long enough"
        await cluster.until(lambda: get_voters(cluster, 0) == make_peers(1, 4, 5), what="each machine has a voter")
        for node_id in (1, 2, 3):
            await cluster.crash(node_id)
        await cluster.until(lambda: get_voters(cluster, 0), what="the catalog has a leader")


def find_colocated_shards(cluster: NodeCluster) -> set[int]:
    shards = cluster.node(1).catalog.shards.values()
    return {one.shard_id for one in shards if len({*map(cluster.host_of, one.replicas)}) < len(one.replicas)}


async def lose_the_third_machine(cluster: NodeCluster) -> set[int]:
    """Create a stream, crash node 3, and wait until node 4 has replaced it. Return the stream's shards.

    Node 4 is on the same host as node 1.
    """
    topic = await cluster.node(1).topic_admin.create_topic(
        NewTopic(name="t", partitions=2, configs={"view.enabled": "true"})
    )
    await cluster.append(topic, b"0")
    await join(cluster, 4)
    await cluster.crash(3)
    catalog = cluster.node(1).catalog
    await cluster.until(
        lambda: all(get_voters(cluster, one) == make_peers(1, 2, 4) for one in catalog.shards), what="replaced"
    )
    assert find_colocated_shards(cluster) == {*catalog.shards}
    return {*catalog.topics[topic.topic_id.bytes].shards}


@pytest.mark.virtual_time
@pytest.mark.parametrize("new_node", sampled([3, 5], quick_count=1))
async def test_replicas_on_one_host_are_separated_when_a_machine_returns_or_joins(new_node: int) -> None:
    async with node_cluster(
        3, hosts="abcad", shards_per_node=1, replace_after_ms=5_000, balance_ms=0, balance_delay_ms=STEADY_MS
    ) as cluster:
        stream = await lose_the_third_machine(cluster)
        shards = cluster.node(1).catalog.shards
        await (cluster.start(3) if new_node == 3 else join(cluster, 5))
        await asyncio.sleep(STEADY_S / 2)
        assert find_colocated_shards(cluster) == {*shards}, "the node has not been up for long enough"

        def are_separated() -> bool:
            changing = {
                one for one in shards if get_voters(cluster, one) not in (make_peers(*shards[one].replicas), set())
            }
            assert len(changing) <= 1 or changing <= stream
            assert all(len(get_voters(cluster, one)) in {0, 3, 4} for one in shards)
            return all(get_voters(cluster, one) == make_peers(1, 2, new_node) for one in shards)

        await cluster.until(are_separated, what="parted")
        assert {(one.version, one.origin) for one in shards.values()} == {(2, ())}
        assert (await cluster.append("t", b"1")).base_offset == 1


@pytest.mark.virtual_time
@pytest.mark.parametrize("uses_kafka_api", [False, True])
async def test_manually_assigned_replicas_may_stay_on_one_host(uses_kafka_api: bool) -> None:
    async with node_cluster(
        3, hosts="abca", shards_per_node=1, replace_after_ms=5_000, balance_ms=0, balance_delay_ms=STEADY_MS
    ) as cluster:
        await lose_the_third_machine(cluster)
        node = cluster.node(1)
        first = node.catalog.shards[node.catalog.find_topic("t").shards[0]]
        if uses_kafka_api:
            assignment = ReplicaAssignment(topic="t", partition=0, replicas=first.replicas)
            assert await node.cluster_admin.reassign([assignment]) == [None]
        else:
            await node.cluster_admin.move_shard(first.shard_id, first.replicas)
        await cluster.start(3)
        await cluster.until(
            lambda: find_colocated_shards(cluster) == {first.shard_id},
            what="the replicas of the other shards are separated",
        )
        await asyncio.sleep(STEADY_S)
        assert find_colocated_shards(cluster) == {first.shard_id}
