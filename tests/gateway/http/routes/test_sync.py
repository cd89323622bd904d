"""The edge's routes of sync, on a real node: ACLs, the audit log and invalid requests."""

import json
from contextlib import asynccontextmanager

import pytest

from sharding.access.interfaces import ANONYMOUS, CLUSTER_NAME, Operation, ResourceType
from tests.gateway.http.routes.test_sources import Cloud
from tests.gateway.http.test_app import API, assert_problem
from tests.sharding.access.samples import acl
from tests.support.stream_cluster import VALUE, stream_cluster
from tests.support.sync_link import SyncLink, restart_sync

pytestmark = pytest.mark.virtual_time

SYNC = f"{API}/topics/in/sync"
URL = "https://127.0.0.1:1"


@asynccontextmanager
async def open_edge(folder):
    async with stream_cluster(folder, 1) as cluster:
        await cluster.create("in")
        await restart_sync(cluster.node(1), SyncLink(lambda: None))
        yield Cloud(cluster)


def add(node, **fields):
    return node.client.request("PUT", SYNC, [json.dumps({"url": URL, "source": "plant", **fields}).encode()])


async def test_a_destination_is_added_controlled_and_removed_with_audit_entries(tmp_path):
    async with open_edge(tmp_path) as node:
        client = node.client
        await node.cluster.append("in", VALUE, VALUE)
        assert (await client.get(SYNC)).json()["title"] == "NOT_SYNCED"
        assert (await add(node, topic="out")).json()["destination"]["topic"] == "out"
        paused = (await client.post(f"{SYNC}/pause", b"")).json()
        assert (paused["state"], paused["unsent_count"]) == ("paused", 2)
        assert (await client.get(f"{API}/sync")).json() == {"topics": [paused]}
        assert (await client.post(f"{SYNC}/wait", {})).json() == {"is_delivered": False, "status": paused}
        assert (await client.post(f"{SYNC}/skip", {"partition": 0, "to_offset": 1})).status == 200
        assert (await client.request("DELETE", SYNC)).json()["title"] == "POLICY_VIOLATION"
        assert (await client.request("DELETE", SYNC, query="discard_unsent=true")).status == 204
        assert [one["what"] for one in node.audit if one["outcome"] == "done"] == [
            f"sync topic 'in' to topic 'out' at {URL} as source 'plant'",
            f"POST {SYNC}/pause",
            "skip unsent records of topic 'in' in partition 0 below offset 1",
            "stop syncing topic 'in', even if records are unsent",
        ]


@pytest.mark.parametrize("first", ["cluster", "topic"])
async def test_a_destination_needs_both_alter_on_the_cluster_and_read_on_the_topic(tmp_path, first):
    needed = {
        "cluster": acl(str(ANONYMOUS), Operation.ALTER, CLUSTER_NAME, kind=ResourceType.CLUSTER),
        "topic": acl(str(ANONYMOUS), Operation.READ, "in"),
    }
    async with open_edge(tmp_path) as node:
        await node.allow(Operation.ALTER, Operation.ALTER_CONFIGS, Operation.WRITE)
        await node.node.access.add_acls([needed.pop(first)])
        assert (await add(node)).status == 401
        await node.node.access.add_acls([*needed.values()])
        assert (await add(node)).status == 200
        assert (await node.client.post(f"{SYNC}/skip", {})).status == 401
        assert (await node.client.request("DELETE", SYNC)).status == 401


async def test_the_listing_omits_topics_that_the_user_may_not_describe(tmp_path):
    async with open_edge(tmp_path) as node:
        assert (await add(node)).status == 200
        await node.allow(Operation.DESCRIBE, topic="other")
        assert (await node.client.get(f"{API}/sync")).json() == {"topics": []}


async def test_invalid_requests_are_rejected_and_no_password_reaches_the_audit_log(tmp_path):
    async with open_edge(tmp_path) as node:
        invalid = [
            {"url": "https://ann:secret@127.0.0.1:1"},
            {"url": "http://cloud.test"},
            {"source": "two words"},
            {"topic": "a/b"},
            {"where": "x >"},
            {"linger_ms": 2**64},
            {"linger_ms": -1},
            {"start": "middle"},
            {"password": "secret"},
        ]
        for fields in invalid:
            assert (await add(node, **fields)).status == 400, fields
        assert "secret" not in str(node.audit)
        assert_problem(await node.client.post(f"{SYNC}/wait", {"timeout_ms": 60_001}), 400, "timeout_ms")
        assert_problem(await node.client.request("DELETE", SYNC, query="discard_unsent=yes"), 400, "discard_unsent")
