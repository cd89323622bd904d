"""A node that has no replica of a topic answers queries on it. `tests/evidence` repeats this with real processes."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx

from gateway.http.app import build_app
from query.patterns.service import CepQueryService
from query.patterns.worker_pool import HistorySettings, HistoryWorkerPool
from query.sql.engine.lifecycle import SqlEngine, SqlSettings
from sharding.access.interfaces import CLUSTER_NAME, Operation, ResourceType
from sharding.api.topics import NewTopic
from sharding.node import Node
from store.model.schema import Schema
from tests.sharding.access.samples import acl
from tests.support.asgi import Client
from tests.support.every_query import API, JOIN, SCHEMA, STREAM_CONFIGS, STREAMS, TOPICS, KnownEvents, QueryChecks, pick
from tests.support.node_cluster import wall_ms
from tests.support.polling import until_true
from tests.support.sql_service import make_sql_service
from tests.support.time_nodes import time_nodes

REPLICAS = {"trades": [[1], [1]], "quotes": [[2], [2]], "logs": [[1], [2]]}


@asynccontextmanager
async def serve_http(node: Node, folder: Path) -> AsyncIterator[tuple[Client, httpx.AsyncClient]]:
    pool = HistoryWorkerPool(HistorySettings())
    sql = make_sql_service(node, SqlEngine(folder, SqlSettings()), pool)
    app = build_app(
        node,
        is_ready=lambda: True,
        render_metrics=bytes,
        now_ms=wall_ms,
        sql_service=sql,
        history=CepQueryService(node, pool),
    )
    try:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://node") as client:
            yield Client(app), client
    finally:
        sql.close()


async def check_follow(follower: Client, checks: QueryChecks) -> None:
    following = asyncio.create_task(follower.get(f"{API}/topics/logs/events", "follow=true&columns=_ts"))
    rows = checks.known.rows["logs"]
    await until_true(lambda: len(follower.last.rows) >= len(rows) or following.done())
    await checks.known.insert(checks.client, "logs", 8)
    await until_true(lambda: len(follower.last.rows) >= len(rows) or following.done())
    follower.disconnect()
    assert sorted(pick((await following).rows, "_ts")) == pick(rows, "_ts")


async def check_ambiguities(node: Node, checks: QueryChecks) -> None:
    """Check a name in another case and the order of quoted numbers, on records of two other nodes."""
    schema = Schema.of({"P": "long", "Q": "long"})
    await node.topic_admin.create_topic(NewTopic(name="mixed", replicas=[[1], [2]], schema=schema))
    # The sample of the newest names does not reach `p`.
    records = [{"timestamp": wall_ms() - 1_000, "value": {"p": 1, "price": "9.50"}}]
    records += [{"key": str(at), "value": {"P": 2, "Q": 3, "price": "10.25"}} for at in range(500)]
    (await checks.client.post(f"{API}/topics/mixed/records", json={"records": records})).raise_for_status()
    for column, fact in (("p", "attribute P"), ("price", "different result")):
        response = await checks.client.post(f"{API}/sql", json={"q": f"SELECT max({column}) FROM mixed"})
        assert fact in response.text
    assert await checks.sql("SELECT max(q) AS top, count(*) AS n FROM mixed WHERE price > '0'") == [
        {"top": 3, "n": 501}
    ]


async def check_acls(node: Node, client: httpx.AsyncClient) -> None:
    """Check that every topic of a query is authorized, although the nodes that store them see no requester."""
    allowed = [acl("User:ANONYMOUS", Operation.READ, name) for name in ("trades", "logs")]
    await node.access.add_acls(
        [acl("User:ANONYMOUS", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER), *allowed]
    )
    statuses = [
        (await client.get(f"{API}/topics/trades/events")).status_code,
        (await client.get(f"{API}/topics/quotes/events")).status_code,
        (await client.post(f"{API}/sql", json={"q": JOIN})).status_code,
        (await client.post(f"{API}/sql", json={"q": 'FROM "quotes.__time"'})).status_code,
        (await client.post(f"{API}/queries", json={"topic": [*STREAMS], "windows": {"session": "1s"}})).status_code,
    ]
    assert statuses == [200, 401, 401, 401, 401]  # A denied anonymous client is asked to log in.


async def test_a_node_without_replicas_answers_every_kind_of_query(tmp_path: Path) -> None:
    async with (
        time_nodes(tmp_path) as nodes,
        serve_http(nodes.node(3), tmp_path / "node3/topics") as (follower, client),
    ):
        node, known = nodes.node(3), KnownEvents()
        for name in TOPICS:
            fields = {"schema": Schema.of(SCHEMA, ["price"]), "configs": STREAM_CONFIGS} if name in STREAMS else {}
            topic = await node.topic_admin.create_topic(NewTopic(name=name, replicas=REPLICAS[name], **fields))
            await known.insert(client, name, 70)
            if name in STREAMS:
                await nodes.seal(topic)
            await known.insert(client, name, 50)
        checks = QueryChecks(client, 3, known)
        await checks.check_all()
        filtered = "SELECT sum(price % 7) AS total FROM trades WHERE symbol LIKE 'A%' AND {} = 'ACME'"
        assert await checks.sql(filtered.format("symbol")) == await checks.sql(filtered.format("upper(symbol)"))
        [explained, *_] = await checks.sql(f"EXPLAIN {filtered.format('symbol')}")
        assert "replicas, filtered by symbol = 'ACME'" in explained["explain_value"]
        [explained, *_] = await checks.sql("EXPLAIN ANALYZE SELECT sum(price % 7) FROM trades")
        assert re.search(r"fetches from the topic's replicas.* replicas sent \d+ bytes", explained["explain_value"])
        # `logs` has no schema, so its fields are undeclared.
        for table, rows in {
            "logs": known.rows["logs"],
            "logs.__latest": {one["_key"]: one for one in known.rows["logs"]}.values(),
        }.items():
            found = await checks.sql(f"SELECT sum(price)::BIGINT AS total FROM {table} WHERE symbol <> 'ACME'")
            assert found == [{"total": sum(one["price"] for one in rows if one["symbol"] != "ACME")}]
        await check_follow(follower, checks)
        await check_ambiguities(node, checks)
        await check_acls(node, client)
