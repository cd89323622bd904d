"""Advertised listeners: every node learns the endpoints that the others have registered."""

import pytest

from sharding.api.cluster import Endpoint, NodeAddress
from tests.support.node_cluster import NodeCluster, node_cluster

pytestmark = pytest.mark.virtual_time

LISTENERS = ("INSIDE", "OUTSIDE")


async def register_endpoints(cluster: NodeCluster, node_id: int) -> None:
    ports = {name: 10_000 * index + node_id for index, name in enumerate(LISTENERS, 1)}
    endpoints = [Endpoint(name, name.lower(), port) for name, port in ports.items()]
    first = endpoints[0]
    await cluster.node(node_id).registration.register(
        NodeAddress(node_id=node_id, host=first.host, kafka_port=first.port, http_port=1, endpoints=endpoints)
    )


def addresses(cluster: NodeCluster, node_id: int, listener: str) -> list[tuple[str, int]]:
    return [one.get_listener_address(listener) for one in cluster.node(node_id).cluster.nodes()]


async def test_a_node_has_only_its_default_address_until_it_registers_its_endpoints() -> None:
    async with node_cluster() as cluster:
        await register_endpoints(cluster, 1)
        assert addresses(cluster, 1, "OUTSIDE") == [("outside", 20_001), ("127.0.0.1", 9092), ("127.0.0.1", 9093)]
        for node_id in (2, 3):
            await register_endpoints(cluster, node_id)
        expected = [("outside", 20_001), ("outside", 20_002), ("outside", 20_003)]
        for observer in (1, 2, 3):
            await cluster.until(
                lambda at=observer: addresses(cluster, at, "OUTSIDE") == expected, what="all endpoints are known"
            )
            assert addresses(cluster, observer, "INSIDE") == [
                ("inside", 10_001),
                ("inside", 10_002),
                ("inside", 10_003),
            ]
            assert addresses(cluster, observer, "ANOTHER") == addresses(cluster, observer, "INSIDE")
