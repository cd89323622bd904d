"""Responses about data that is on other nodes, and the cluster and shard routes."""

import json

import pytest

from sharding.api.cluster import NodeAddress
from sharding.errors import NotReplicatedHereError
from tests.gateway.http.test_app import API, ApiHarness, assert_problem, get, post, run
from tests.support.asgi import AsgiResponse

OTHER = NodeAddress(node_id=8, host="other", kafka_port=9093, http_port=8081)


def make_api(*others: NodeAddress) -> ApiHarness:
    api = ApiHarness()
    api.node.others = list(others)
    return api


def test_partitions_are_listed_without_a_replica_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    def reject() -> None:
        raise NotReplicatedHereError("topic 't'", (8,))

    api, path = make_api(OTHER), f"{API}/topics/t/partitions"
    monkeypatch.setattr(api.stream, "watermark", reject)
    assert_problem(get(path, "", api), 503, "these nodes: 8")
    rows = get(path, "redirect=false", api).json()["partitions"]
    assert [(one["leader_id"], one["last_ms"]) for one in rows] == [(7, None)] * 3
    assert_problem(get(path, "redirect=no", api), 400, "true or false")


def test_a_query_that_the_node_cannot_serve_names_the_nodes_that_have_the_topic() -> None:
    api = make_api(OTHER)
    api.stream.rejection = NotReplicatedHereError("topic 't'", (8,))
    assert_problem(get(f"{API}/topics/t/events", "", api), 503, "these nodes: 8")


def test_the_cluster_is_described_with_its_nodes_and_shards() -> None:
    response = get(f"{API}/cluster", "", make_api(OTHER))
    assert response.status == 200
    found = response.json()
    assert (found["cluster_id"], found["node_id"], found["controller_id"]) == ("fake-cluster", 7, 7)
    assert [(node["node_id"], node["http"], node["is_live"]) for node in found["nodes"]] == [
        (7, "127.0.0.1:1", True),
        (8, "other:8081", True),
    ]
    (shard,) = found["shards"]
    assert (shard["leader_id"], shard["wanted"], shard["partitions"]) == (7, [7], 2)
    assert shard["replicas"] == [{"node_id": 7, "is_voter": True, "match": 9, "is_live": True}]


def put(path: str, body: object, api: ApiHarness) -> AsgiResponse:
    return run(lambda client: client.request("PUT", path, [json.dumps(body).encode()]), api)


def test_shards_are_grown_and_moved() -> None:
    api = make_api()
    grown = post(f"{API}/cluster/grow", {}, api)
    assert (grown.status, grown.json()) == (202, {"shards": [1]})
    assert post(f"{API}/cluster/grow", {"replication_factor": 5}, api).status == 202
    moved = put(f"{API}/cluster/shards/1", {"replicas": [8, 7]}, api)
    assert (moved.status, moved.json()) == (202, {"shards": [1], "topics": ["secret", "t"]})
    assert api.node.cluster_admin.target_replicas == [(0, [3]), (0, [5]), (1, [8, 7])]
    assert_problem(put(f"{API}/cluster/shards/2", {"replicas": [7]}, api), 400, "no shard 2")
    assert put(f"{API}/cluster/shards/{'9' * 5_000}", {"replicas": [7]}, api).status == 404
    for body in ({"replicas": []}, {"replicas": ["a"]}, {"replicas": [-1]}, {"nodes": [1]}, {}):
        assert put(f"{API}/cluster/shards/1", body, api).status == 400
    assert post(f"{API}/cluster/grow", {"replication_factor": 0}, api).status == 400


def test_a_topic_description_omits_the_offsets_of_remote_partitions() -> None:
    api = make_api()
    bounds = api.node.partitions.get_offset_range
    api.node.partitions.get_offset_range = lambda topic, index: None if index == 1 else bounds(topic, index)
    assert get(f"{API}/topics/t", "", api).json()["offsets"] == [[0, 0], None, [0, 0]]
