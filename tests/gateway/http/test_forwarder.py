"""Requests that another node serves, and bodies whose parts arrive at several nodes."""

import asyncio
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import anyio
import pytest

from gateway.audit import AuditLog
from gateway.authentication.request_auth import AuthServices
from gateway.http import authorization, body_parts, forwarder, response_frames
from gateway.http.app import build_app
from gateway.http.metrics import HttpMetrics
from gateway.http.settings import HttpSettings
from gateway.http.streaming_response import ResponseAbortedError
from raft.transport.rpc import RpcFrameKind
from sharding.access.interfaces import Mechanism, Operation, QuotaEntity, QuotaKey
from sharding.errors import InvalidRequestError, NotCoordinatorError, NotLeaderError, NotReplicatedHereError
from tests.gateway.http.test_app import API, assert_problem
from tests.gateway.http.test_authorization import ADMIN, BOB, make_secured_api
from tests.sharding.access.samples import acl
from tests.support.asgi import Client
from tests.support.polling import until_true
from tests.support.rpcs import RpcNetwork

KAFKA_RESPONSE = bytes(range(251)) * 2_000


@asynccontextmanager
async def three_nodes(**settings):
    """Yield the network and three fake nodes, of which the third is the leader. Bob may restore topic `t`."""
    async with RpcNetwork() as network:
        nodes = []
        for node_id in (1, 2, 3):
            node = (await make_secured_api()).node
            node.node_id, node.audited, node.metrics = node_id, [], HttpMetrics()
            node.load = AsyncMock(side_effect=None if node_id == 3 else NotLeaderError(3))
            node.backups = SimpleNamespace(load_batches=node.load, load_sources=node.load, catch_up=AsyncMock())
            await node.access.add_acls([acl("User:bob", Operation.ALL, "t", host="127.0.0.1")])
            app = build_app(
                node,
                is_ready=bool,
                render_metrics=AsyncMock(return_value=(b"id %d\n" % node_id, "text/plain")),
                now_ms=int,
                settings=HttpSettings(body_budget_bytes=1_000, **settings),
                http_metrics=node.metrics,
                logins=AuthServices(audit=AuditLog(node.audited.append), now_ms=lambda: 100_000),
                rpc=network.make_rpc(node_id),
                serve_kafka=AsyncMock(return_value=KAFKA_RESPONSE),
            )
            node.client = Client(app)
            nodes.append(node)
        yield network, *nodes


def load(node, body=b"batches", authorization=BOB, **headers):
    path, query = f"{API}/topics/t/restore/batches", "partition=1&offset=2&end=5"
    return node.client.post(path, body, query=query, authorization=authorization, **headers)


async def add_part(node, content, authorization=BOB):
    return (await node.client.post(f"{API}/body-parts", content, authorization=authorization)).json()["part_id"]


async def test_a_request_reaches_the_leader_through_a_replica_with_its_principal_and_address():
    async with three_nodes() as (network, first, _, leader):
        first.load.side_effect = NotReplicatedHereError("t", (9, 2))
        assert (await load(first)).status == 204
        leader.load.assert_awaited_once_with("t", 1, range(2, 5), b"batches", "")
        assert not any(BOB.encode() in bytes(one) for one in network.frames[RpcFrameKind.REQUEST])
        assert (await load(first, authorization="")).status == 401
        await leader.access.add_acls([acl("User:bob", Operation.WRITE, "t", is_denied=True)])
        assert_problem(await load(first), 403, "User:bob")
        assert (leader.load.await_count, first.metrics.body_bytes_buffered) == (1, 0)


async def test_the_receiving_node_audits_a_change_once_with_its_outcome():
    async with three_nodes() as (_, first, _, leader):
        leader.load.side_effect = [None, InvalidRequestError("why")]
        path, body = f"{API}/topics/t/restore/sources", {"partition": 0, "sources": []}
        assert (await first.client.post(path, body, authorization=BOB)).status == 204
        assert_problem(await first.client.post(path, body, authorization=BOB), 400, "why")
        lines = [json.loads(one) for one in first.audited if path in one]
        assert [(one["who"], one["outcome"]) for one in lines] == [("User:bob", "done"), ("User:bob", "failed")]
        assert leader.audited == []


async def test_a_forwarded_body_in_parts_counts_once_towards_the_quota():
    async with three_nodes() as (_, first, _, _):
        await first.access.change_quotas(QuotaEntity(user="bob"), {QuotaKey.PRODUCER_BYTE_RATE: 10})
        assert (await load(first, x_body_parts=await add_part(first, bytes(300)))).status == 204
        throttled = await load(first)
        assert (throttled.status, throttled.headers["retry-after"]) == (429, "20")


async def test_a_seal_is_forwarded_to_the_leader_of_partition_0():
    async with three_nodes() as (_, first, second, leader):
        first.streams.by_name["t"].rejection = NotLeaderError(3)
        second.streams.by_name["t"].rejection = NotLeaderError()
        path = f"{API}/topics/t/splits/seal"
        assert (await first.client.post(path, b"", authorization=ADMIN)).status == 204
        assert len(leader.streams.by_name["t"].requests) == 1
        assert_problem(await second.client.post(path, b"", authorization=ADMIN), 503, "not the leader")


async def test_a_group_is_described_by_its_coordinator():
    async with three_nodes() as (_, first, second, _):
        first.groups.rejection = NotCoordinatorError()
        first.coordinators.find_coordinator = lambda *_: second
        path = f"{API}/groups/g"
        forwarded = await first.client.get(path, authorization=ADMIN)
        direct = await second.client.get(path, authorization=ADMIN)
        assert (forwarded.status, forwarded.body) == (direct.status, direct.body)


async def test_a_group_is_deleted_by_its_coordinator():
    async with three_nodes() as (_, first, second, _):
        first.groups.delete, second.groups.delete = AsyncMock(side_effect=NotCoordinatorError()), AsyncMock()
        first.coordinators.find_coordinator = lambda *_: second
        assert (await first.client.request("DELETE", f"{API}/groups/a/b?", authorization=ADMIN)).status == 204
        second.groups.delete.assert_awaited_once_with("a/b?")


@pytest.mark.parametrize(("attempts_max", "counts"), [(5, [1, 1, 1]), (1, [1, 0, 1])])
async def test_nodes_that_name_each_other_end_in_a_retriable_error(monkeypatch, attempts_max, counts):
    monkeypatch.setattr(forwarder, "ATTEMPTS_MAX", attempts_max)
    async with three_nodes() as (_, *nodes):
        nodes[2].load.side_effect = NotLeaderError(2)
        assert (await load(nodes[0])).status == 503
        assert [one.load.await_count for one in nodes] == counts


async def test_a_change_is_not_repeated_after_a_lost_response():
    async with three_nodes() as (network, first, second, leader):
        first.load.side_effect = NotReplicatedHereError("t", (3, 2))
        network.lose_next(RpcFrameKind.RESPONSE, breaks_link=True)
        assert_problem(await load(first), 503, "may still have taken effect")
        assert (leader.load.await_count, second.load.await_count) == (1, 0)


async def test_forwarded_requests_are_limited_and_keep_their_share_of_the_body_budget(monkeypatch):
    monkeypatch.setattr(forwarder, "RUNNING_MAX", 1)
    released = asyncio.Event()

    async def wait(*_):
        await released.wait()

    async with three_nodes() as (_, first, _, leader):
        leader.load.side_effect = wait
        running = asyncio.ensure_future(load(first))
        await until_true(lambda: leader.load.await_count)
        assert ((await load(first)).status, first.metrics.body_bytes_buffered) == (429, len(b"batches"))
        released.set()
        assert [(await running).status, (await load(first)).status] == [204, 204]


async def test_a_client_chooses_the_node_whose_metrics_it_reads():
    async with three_nodes() as (_, first, _, _):
        found = [await first.client.get("/metrics", authorization=ADMIN, x_node_id=one) for one in "139x"]
        assert [one.body for one in found[:2]] == [b"id 1\n", b"id 3\n"]
        assert [one.status for one in found[2:]] == [503, 400]
        assert (await first.client.get("/metrics", authorization=BOB, x_node_id="3")).status == 403


async def test_parts_from_all_nodes_form_a_body_once_and_only_for_their_sender():
    async with three_nodes() as (_, *nodes):
        first, _, leader = nodes
        ids = ",".join([await add_part(one, b"%d" % one.node_id) for one in reversed(nodes)])
        assert (await load(first, authorization=ADMIN, x_body_parts=ids)).status == 429
        assert (await first.client.post(f"{API}/login", {}, x_body_parts=ids)).status == 400
        assert [(await load(first, x_body_parts=one)).status for one in (ids, ids, "", "1-x")] == [204, 429, 400, 400]
        leader.load.assert_awaited_once_with("t", 1, range(2, 5), b"321", "")
        assert [one.metrics.body_bytes_buffered for one in nodes] == [0, 0, 0]


async def test_parts_do_not_raise_the_limits_of_a_node():
    async with three_nodes() as (_, *nodes):
        oldest = await add_part(nodes[0], bytes(400))
        ids = ",".join([await add_part(one, bytes(400)) for one in nodes])
        assert nodes[0].metrics.body_bytes_buffered == 400
        assert_problem(await load(nodes[0], x_body_parts=oldest), 429, oldest)
        assert_problem(await load(nodes[0], x_body_parts=ids), 429, "budget")


async def test_a_denial_on_the_chosen_node_is_audited_and_reported_like_a_local_one():
    async with three_nodes() as (_, first, _, third):
        for login, status in ((BOB, 403), ("", 401)):
            outcomes = []
            for node in (first, third):
                node.audited.clear()
                path, over_budget = f"{API}/apps", [bytes(2_000)]
                found = await node.client.request("GET", path, over_budget, authorization=login, x_node_id="3")
                outcomes.append((found.status, found.body, [json.loads(one)["outcome"] for one in node.audited][-1:]))
            assert outcomes == [(status, found.body, ["denied"])] * 2


async def test_the_scope_that_an_idle_connection_keeps_has_no_request_body():
    async with three_nodes() as (_, first, _, _):
        app, scopes, body = first.client.app, [], b"private"

        async def keep_scope(scope, receive, send):
            scopes.append(scope)
            await app(scope, receive, send)

        first.client.app = keep_scope
        await load(first, body)
        await add_part(first, body)
        await first.client.post(f"{API}/login", body)
        assert [body in one["state"].values() for one in scopes] == [False] * 3


async def test_a_node_behind_a_proxy_catches_up_first_but_responds_without_a_quorum(monkeypatch):
    monkeypatch.setattr(authorization, "CATCH_UP_S", 0.01)
    async with three_nodes() as (_, _, _, node):
        for outage in (NotLeaderError(), asyncio.Event().wait):
            node.backups.catch_up.side_effect = outage
            assert (await load(node, x_accept_frames="2", via="p")).status == 204
        monkeypatch.undo()
        node.backups.catch_up = lambda: node.access.add_acls([acl("User:bob", Operation.WRITE, "t", is_denied=True)])
        assert (await load(node, x_accept_frames="2")).status == 204
        assert (await load(node, x_accept_frames="2", via="p")).status == 403


async def test_a_login_is_never_framed(monkeypatch):
    monkeypatch.setattr(response_frames, "HEADERS_BYTES_MAX", 0)
    async with three_nodes() as (_, first, _, _):
        client = Client(response_frames.FrameMiddleware(first.client.app))
        found = [await client.post(f"{API}/{one}", {}, x_accept_frames="2", via="p") for one in ("login", "topics")]
        assert ["frames" in one.headers["content-type"] for one in found] == [False, True]


async def test_abandoned_parts_expire(monkeypatch):
    monkeypatch.setattr(body_parts, "PART_LIFETIME_S", 0)
    async with three_nodes() as (_, first, _, _):
        await add_part(first, b"a")
        await until_true(lambda: first.metrics.body_bytes_buffered == 0)


async def test_a_forwarded_wait_ends_with_401_if_the_password_was_revoked_meanwhile():
    async def wait(*_):
        for one in Mechanism:
            if first.access.find_credential("bob", one):
                await first.access.remove_credential("bob", one)
        raise InvalidRequestError("private")

    async with three_nodes() as (_, first, second, _):
        first.sync = SimpleNamespace(wait=AsyncMock(side_effect=NotReplicatedHereError("t", (2,))))
        second.sync = SimpleNamespace(wait=wait)
        assert_problem(await first.client.post(f"{API}/topics/t/sync/wait", {}, authorization=BOB), 401, "User:bob")


async def test_displaced_parts_count_towards_the_quota_and_spare_those_of_other_users():
    async with three_nodes() as (_, _, _, node):
        await node.access.change_quotas(QuotaEntity(user="bob"), {QuotaKey.PRODUCER_BYTE_RATE: 10})
        other = await add_part(node, b"a", ADMIN)
        for _ in range(2):
            await add_part(node, bytes(300))
        throttled = await node.client.post(f"{API}/body-parts", b"a", authorization=BOB)
        assert (throttled.status, throttled.headers["retry-after"]) == (429, "20")
        renewed = await node.client.post(f"{API}/body-parts", b"a", authorization=ADMIN, x_body_parts=other)
        assert [renewed.status, (await load(node, authorization=ADMIN, x_body_parts=other)).status] == [400, 204]


@pytest.mark.parametrize(("erased", "status"), [("a", 204), ("aax", 204), ("xy", 204), ("t", 429), ("ab", 429)])
async def test_an_erasure_invalidates_the_parts_on_all_nodes_only_for_its_topic(monkeypatch, erased, status):
    monkeypatch.setattr(body_parts, "ERASED_TOPICS_MAX", 1)
    async with three_nodes() as (_, first, second, leader):
        first.erasures.erase = AsyncMock(side_effect=InvalidRequestError("why"))
        first.topics_by_name.update(dict.fromkeys("abt", Mock()))
        ids = [await add_part(one, b"key", ADMIN) for one in (first, second, leader)]
        for topic in erased:
            found = await first.client.post(f"{API}/topics/{topic}/erasures", {"key": "key"}, authorization=ADMIN)
            assert found.status == (404 if topic in "xy" else 400)
        assert [(await load(leader, authorization=ADMIN, x_body_parts=one)).status for one in ids] == [status] * 3
        assert [one.metrics.body_bytes_buffered for one in (first, second, leader)] == [0, 0, 0]


async def test_a_query_in_the_body_is_separated_from_the_real_body():
    async with three_nodes() as (_, first, _, leader):
        path, query = f"{API}/topics/t/restore/batches", b"partition=1&offset=2&end=5"
        for header, status in ((f"POST {len(query)}", 204), ("DELETE 1", 400), ("POST 99", 400), ("GET 999999", 400)):
            chunks = [query[:5], query[5:] + b"bat", b"ches"]
            found = await first.client.request("POST", path, chunks, authorization=BOB, x_long_query=header)
            assert found.status == status
        leader.load.assert_awaited_once_with("t", 1, range(2, 5), b"batches", "")


@pytest.mark.virtual_time
@pytest.mark.parametrize("node_id", [1, 2])
async def test_an_unread_kafka_response_keeps_a_slot_on_the_receiving_node_until_the_stall_deadline(node_id):
    def post(client, node_id=node_id):
        return client.post(f"{API}/cluster/nodes/{node_id}/kafka", b"fetch", authorization=BOB)

    async with three_nodes(queries_max=1) as (_, first, second, _):
        assert (await post(first.client)).body == KAFKA_RESPONSE
        stalled = Client(first.client.app, stall=anyio.Event())
        running = asyncio.ensure_future(post(stalled))
        await until_true(lambda: stalled.last.status == 200)
        assert_problem(await post(first.client), 429, "concurrent queries")
        assert_problem(await post(second.client, 1), 429, "concurrent queries")
        with pytest.raises(ResponseAbortedError):
            await running
        assert (await post(first.client, 9)).status == 503
        assert [one.metrics.queries_running for one in (first, second)] == [0, 0]


async def test_a_query_in_the_body_counts_towards_the_body_budget_before_the_login():
    def post(client, content, size_bytes):
        return client.post("/health/live", content, x_long_query=f"GET {size_bytes}")

    async def withhold_end(scope, receive, send):
        async def receive_unfinished():
            message = await receive()
            return {**message, "more_body": "body" in message}

        await node.client.app(scope, receive_unfinished, send)

    async with three_nodes() as (_, node, _, _):
        slow = Client(withhold_end)
        running = asyncio.ensure_future(post(slow, b"a" * 600, 601))
        await until_true(lambda: node.metrics.body_bytes_buffered == 600)
        assert_problem(await post(node.client, [b"a" * 400, b"a"], 401), 429, "budget")
        assert (await post(node.client, b"a" * 400, 400)).status == 200
        slow.disconnect()
        assert ((await running).status, node.metrics.body_bytes_buffered) == (400, 0)
