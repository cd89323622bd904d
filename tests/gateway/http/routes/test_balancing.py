"""The partition manager's routes over a fake node."""

import json

import pytest

from sharding.access.interfaces import CLUSTER_NAME, Operation, ResourceType
from sharding.errors import InvalidRequestError, NotLeaderError
from tests.gateway.http.test_app import API, ApiHarness, assert_problem, get, post, run
from tests.gateway.http.test_authorization import ADMIN, BOB
from tests.gateway.http.test_hidden_topics import make_monitoring_api
from tests.sharding.access.samples import acl

BALANCE = f"{API}/cluster/balance"


def send(api, method, path, body=None):
    content = None if body is None else [json.dumps(body).encode()]
    return run(lambda client: client.request(method, f"{API}/cluster/{path}", content), api)


def test_the_status_has_loads_and_moves_and_null_for_a_silent_node():
    found = get(BALANCE).json()
    assert [(one["node_id"], one["load_cores"]) for one in found["nodes"]] == [(7, 0.125), (8, None)]
    assert [found["nodes"][0][one] for one in ("led_shards", "shards", "led_partitions", "partitions")] == [1, 2, 3, 4]
    (move,) = found["running"]
    assert (move["cause"], move["shards"], move["source"], move["destination"]) == ("repair", [1, 2], 8, 7)
    assert (found["planned"], found["pinned_shards"]) == ([], [3, 4])


def test_a_preview_plans_drains_without_starting_them():
    found = get(BALANCE, "drain=8,7,8").json()
    planned = [(one["source"], one["destination"], one["started_ms"]) for one in found["planned"]]
    assert planned == [(7, None, None), (8, None, None)]
    assert not any(one["is_draining"] for one in found["nodes"])
    assert_problem(get(BALANCE, "drain=9"), 404, "9")


@pytest.mark.parametrize("query", ["drain=", "drain=-1", "drain=7,", f"drain={'9' * 11}", "drains=7"])
def test_a_malformed_preview_is_rejected(query):
    assert_problem(get(BALANCE, query), 400, "drain")


def test_a_drain_is_started_and_cancelled():
    api = ApiHarness()
    started = send(api, "PUT", "nodes/8/drain")
    assert (started.status, started.json()) == (202, {"node_id": 8, "is_draining": True})
    assert api.node.balancer.status.nodes[1].is_draining
    assert send(api, "DELETE", "nodes/8/drain").status == 200
    assert not api.node.balancer.status.nodes[1].is_draining
    assert_problem(send(api, "PUT", "nodes/9/drain"), 404, "9")
    assert send(api, "PUT", f"nodes/{'9' * 5_000}/drain").status == 404


@pytest.mark.parametrize(("error", "status"), [(InvalidRequestError("running"), 400), (NotLeaderError(), 503)])
def test_a_node_is_unregistered_unless_the_cluster_rejects_it(error, status):
    api = ApiHarness()
    assert send(api, "DELETE", "nodes/8").status == 204
    api.node.cluster_admin.rejection = error
    assert_problem(send(api, "DELETE", "nodes/7"), status, str(error))
    assert api.node.cluster_admin.removed == [8]


def test_the_setting_needs_a_boolean():
    api = ApiHarness()
    for body in ({}, {"is_enabled": "off"}, {"enabled": False}):
        assert send(api, "PUT", "balance", body).status == 400
    assert send(api, "PUT", "balance", {"is_enabled": False}).json() == {"is_enabled": False}
    assert get(BALANCE, api=api).json()["is_enabled"] is False


def test_an_empty_list_unpins_nothing_and_no_list_unpins_all():
    api = ApiHarness()
    released = [post(f"{API}/cluster/unpin", body, api).json()["shards"] for body in ({"shards": []}, {})]
    assert released == [[], [3, 4]]


async def test_moves_do_not_name_hidden_topics():
    api = await make_monitoring_api()
    client = api.client()
    for user, topics in ((ADMIN, ["secret", "t"]), (BOB, ["t"])):
        found = (await client.get(BALANCE, "drain=8", authorization=user)).json()
        assert [one["topics"] for one in (*found["running"], *found["planned"])] == [topics, topics]
    denied = await client.request("PUT", f"{API}/cluster/nodes/8/drain", authorization=BOB)
    assert denied.status == 403, "Describe on the cluster allows no change"
    await api.node.access.add_acls([acl("User:bob", Operation.ALTER, CLUSTER_NAME, kind=ResourceType.CLUSTER)])
    moved = await client.request("PUT", f"{API}/cluster/shards/1", [b'{"replicas": [8]}'], authorization=BOB)
    assert moved.json() == {"shards": [1], "topics": ["t"]}
