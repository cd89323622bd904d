"""Over how many machines replicas go where nobody has counted them."""

from types import SimpleNamespace

import pytest

from sharding.cluster.cluster import Cluster


@pytest.mark.parametrize(
    ("hosts", "wanted"),
    [
        ({1: "a", 2: "a"}, 1),
        ({1: "", 2: "a"}, 1),
        ({1: "a", 2: "a", 11: "b"}, 2),
        ({1: "a", 2: "a", 11: "", 21: ""}, 3),
    ],
)
def test_a_founder_that_is_slow_to_register_is_a_machine(hosts: dict[int, str], wanted: int) -> None:
    members = {node_id: SimpleNamespace(host=host) for node_id, host in hosts.items()}
    cluster = SimpleNamespace(node_id=1, me=SimpleNamespace(host="a"), has_workers=True, members=lambda: members)
    assert Cluster.breadth(cluster) == wanted
