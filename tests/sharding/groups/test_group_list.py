"""Listing the groups of all nodes while a coordinator is loading or missing."""

import asyncio
import warnings

import pytest

from raft.interfaces import NodeId
from sharding.api.groups import GroupsApi
from sharding.errors import CoordinatorLoadingError
from sharding.groups.group_list import GroupList
from sharding.runtime.rpc import NodePeers
from tests.support.node_cluster import node_cluster
from tests.support.rpcs import make_rpc


class LoadingGroups(GroupsApi):
    def list(self):
        raise CoordinatorLoadingError("shard 1 has no leader yet")


class StubPeers(NodePeers):
    def serve(self, kind, handler) -> None:
        del kind, handler

    def live_nodes(self):
        return {NodeId(2)}


async def test_other_nodes_are_not_queried_while_a_local_coordinator_is_loading() -> None:
    found = GroupList(LoadingGroups(), make_rpc(1, StubPeers()), dict)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        with pytest.raises(CoordinatorLoadingError):
            await found.all()
    assert not caught, "a request coroutine was created but never awaited"


@pytest.mark.virtual_time
async def test_the_list_is_partial_while_a_coordinator_is_missing() -> None:
    async with node_cluster(shards_per_node=1) as cluster:
        node = cluster.node(1)
        await cluster.until(lambda: "group" in node.catalog.slots)
        await asyncio.sleep(3)
        assert await node.coordinators.list_all_groups() == ([], False)
        _, coordinator = node._follower.cluster.remote_coordinators().popitem()
        cluster.network.hold(NodeId(coordinator), NodeId(1))
        assert await node.coordinators.list_all_groups() == ([], True)
        await cluster.crash(coordinator)
        await asyncio.sleep(10)
        assert await node.coordinators.list_all_groups() == ([], False), "another replica coordinates the groups"
