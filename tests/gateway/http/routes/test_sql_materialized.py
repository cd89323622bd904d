"""Materialized views over HTTP: their statements, ACLs and audit records, and the writes that they reject."""

import json
from contextlib import asynccontextmanager

import httpx
import pyarrow as pa
import pyarrow.parquet as pq

from gateway.audit import AuditLog
from gateway.authentication.request_auth import AuthServices
from gateway.http.app import build_app
from tests.support.view_node import SUMS, view_node

CREATE, DROP = f"CREATE MATERIALIZED VIEW v AS {SUMS}", "DROP MATERIALIZED VIEW v"
SQL = "/api/v1/sql"


@asynccontextmanager
async def serve(folder):
    """Yield a node, its client and its audit records."""
    async with view_node(folder) as one:
        records = []
        logins = AuthServices(audit=AuditLog(lambda line: records.append(json.loads(line))))
        services = {"sql_service": one.sql, "views": one.views, "logins": logins}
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
