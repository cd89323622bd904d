"""Materialized views over HTTP: their statements, ACLs and audit records, and the writes that they reject."""

import json
from contextlib import asynccontextmanager

import adbc_driver_flightsql.dbapi as adbc
import httpx
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gateway.audit import AuditLog
from gateway.authentication.request_auth import AuthServices
from gateway.http.app import build_app
from sharding.access.interfaces import CLUSTER_NAME, Operation, ResourceType
from tests.sharding.access.samples import acl
from tests.support.flight_listener import flight_listener
from tests.support.view_node import SUMS, view_node

CREATE, DROP = f"CREATE MATERIALIZED VIEW v AS {SUMS}", "DROP MATERIALIZED VIEW v"
RANGE = "from '2026-01-06' to '2026-01-07'"
SQL = "/api/v1/sql"


@asynccontextmanager
async def serve(folder):
    """Yield a node, its client and its audit records."""
    async with view_node(folder) as one:
        records = []
        logins = AuthServices(audit=AuditLog(lambda line: records.append(json.loads(line))))
        services = {"sql_service": one.sql, "views": one.views, "history": one.history, "logins": logins}
        app = build_app(one.node, is_ready=lambda: True, render_metrics=bytes, now_ms=one.node.now_ms, **services)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
            yield one, client, records


async def test_the_statements_have_an_empty_result_in_every_format(tmp_path):
    readers = {
        "json": lambda body: json.loads(body)["rows"],
        "jsonl": bytes.splitlines,
        "csv": bytes.split,
        "arrow": lambda body: pa.ipc.open_stream(body).read_all().to_pylist(),
        "parquet": lambda body: pq.read_table(pa.BufferReader(body)).to_pylist(),
    }
    async with serve(tmp_path) as (one, client, _):
        for index, (form, read) in enumerate(readers.items()):
            response = await client.post(SQL, params={"format": form}, content=DROP if index % 2 else CREATE)
            assert (response.status_code, read(response.content)) == (200, [])
            assert [*one.node.materialized.list_definitions()] == ([] if index % 2 else ["v"])


@pytest.mark.system
async def test_rejected_statements_have_their_status_and_an_audit_record(tmp_path):
    async with serve(tmp_path) as (_, client, records):
        for text, status, action, outcome in (
            (DROP, 404, "drop materialized view 'v'", "failed"),
            ("DROP MATERIALIZED VIEW t", 400, "drop materialized view 't'", "failed"),
            (f"{CREATE} LIMIT 1", 400, "create materialized view 'v'", "failed"),
            (CREATE, 200, "create materialized view 'v'", "done"),
            (f"REFRESH MATERIALIZED VIEW v {RANGE}", 200, f"refresh materialized view 'v' {RANGE}", "done"),
            (f"REFRESH MATERIALIZED VIEW t {RANGE}", 400, f"refresh materialized view 't' {RANGE}", "failed"),
            (CREATE, 409, "create materialized view 'v'", "failed"),
        ):
            assert (await client.post(SQL, content=text)).status_code == status
            assert (records[-1]["what"], records.pop()["outcome"]) == (action, outcome)
        assert (await client.post(SQL, json={"q": DROP, "params": [1]})).status_code == 400
        assert (await client.post(SQL, content="FROM v")).status_code == 200
        assert records == []


@pytest.mark.system
async def test_get_and_cross_origin_requests_change_nothing(tmp_path):
    async with serve(tmp_path) as (one, client, _):
        await one.execute(CREATE)
        assert (await client.post(SQL, content=DROP, headers={"Sec-Fetch-Site": "cross-site"})).status_code == 403
        assert (await client.head(SQL, params={"q": DROP})).status_code == 400
        for text in (DROP, "CREATE MATERIALIZED VIEW w AS FROM t"):
            response = await client.get(SQL, params={"q": text})
            assert (response.status_code, f"POST {SQL}" in response.json()["detail"]) == (400, True)
        assert [*one.node.materialized.list_definitions()] == ["v"]


@pytest.mark.system
async def test_flight_says_where_the_statements_work(tmp_path):
    async with flight_listener(tmp_path) as served:
        for text in (CREATE, DROP):
            with pytest.raises(adbc.Error, match=f"POST {SQL}"):
                await served.rows(text)


@pytest.mark.system
async def test_delete_allows_a_drop_but_no_query(tmp_path):
    async with serve(tmp_path) as (one, client, records):
        await one.execute(CREATE)
        admin = acl("User:root", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER)
        await one.node.access.add_acls([admin, acl("User:ANONYMOUS", Operation.DELETE, "v")])
        statuses = [(await client.post(SQL, content=text)).status_code for text in ("SELECT 1", DROP, CREATE)]
        assert statuses == [401, 200, 401]
        assert [record["outcome"] for record in records] == ["denied", "done", "denied"]


@pytest.mark.system
async def test_every_write_is_rejected(tmp_path):
    async with serve(tmp_path) as (one, client, _):
        await one.execute(CREATE)
        path, rows = "/api/v1/topics/v/records", {"records": [{"value": {"n": 1}}]}
        for response in (
            await client.post(path, json=rows),
            await client.post(f"{path}?ack=buffer", json=rows),
            await client.post(path, content="n\n1\n", headers={"Content-Type": "text/csv"}),
            await client.post("/write?db=v", content="m n=1i"),
            await client.post("/api/v2/write?bucket=v", content="m n=1i,other=2"),
        ):
            assert (response.status_code, "materialized view" in response.text) == (400, True), response.text
        topics = (await client.get("/api/v1/topics")).json()["topics"]
        assert [topic["offsets"] for topic in topics if topic["is_materialized"]] == [[[0, 0]]]
