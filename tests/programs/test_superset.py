"""Superset uses a node that has users and ACLs as a PostgreSQL database."""

import json
from pathlib import Path

import httpx
import pandas as pd
import pytest

import timesplit
from tests.store.inspection.test_change_records import make_event

from .postgres_node import TRADE, run, run_node
from .test_flight_clients import CACHE

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

DAY_MS = 86_400_000
NOVEMBER_15_MS = 1_700_006_400_000
ORDERS = "shop.public.orders"


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """Yield the address of a node that also has the changes of a table with 20 rows, of which 5 were updated."""
    folder = tmp_path_factory.mktemp("node")
    for postgres in run_node(folder):
        url = "http://" + json.loads((folder / "data" / "addresses.json").read_text())["http"]
        acls = [
            {"principal": f"User:{user}", "operation": operation, "resource_type": "topic", "name": ORDERS}
            for user, operation in (("ANONYMOUS", "All"), ("alice", "Read"))
        ]
        columns = {"amount": {"type": "int32"}, "coupon": {"type": "string"}}
        records = [
            {"key": f"k{key}", "value": make_event({"amount": amount, "coupon": None}, "true", columns)}
            for count, amount in ((20, 10), (5, 20))
            for key in range(count)
        ]
        for path, body in (
            ("acls", {"acls": acls}),
            ("topics", {"name": ORDERS, "partitions": 1}),
            (f"topics/{ORDERS}/records", {"records": records}),
        ):
            httpx.post(f"{url}/api/v1/{path}", json=body, timeout=60).raise_for_status()
        with timesplit.connect(url) as database:
            database.propose(ORDERS, apply=True, metadata=False)
        yield postgres


def test_pandas_reads_the_current_rows(address):
    frame = pd.read_sql_table(f"{ORDERS}.__latest", f"postgresql+psycopg://alice:rabbit@{address}/timesplit")
    assert sorted(frame["payload.after.amount"]) == [10] * 15 + [20] * 5


def test_superset_connects_lists_tables_runs_sql_and_computes_a_chart(address, tmp_path):
    python, app = CACHE / "superset" / "bin" / "python", Path(__file__).parent / "apps" / "superset_session.py"
    output = run(python, app, tmp_path, f"postgresql://alice:rabbit@{address}/timesplit")
    found = json.loads(output.splitlines()[-1])
    columns = found.pop("columns")
    assert [columns[name] for name in ("_ts", *TRADE)] == ["TIMESTAMP", "TEXT", "BIGINT", "DOUBLE_PRECISION", "BOOLEAN"]
    assert "public" in found.pop("schemas")
    assert found == {
        "connection": "OK",
        "tables": [ORDERS, f"{ORDERS}.__latest", "trades", "web_clicks.v1"],
        "current rows": [{"count": 20, "amount": 250}],
        "current columns": {"payload.after.amount": "BIGINT", "payload.after.coupon": "TEXT", "payload.op": "TEXT"},
        "preview": 10,
        "five minutes": [[NOVEMBER_15_MS + (7 * 60 + 10) * 60_000, 9.5]],
        "is pushed down": True,
        "sql lab": [{"order": 7}],
        "filter values": ["ACME", "O'Neil"],
        "chart": [[NOVEMBER_15_MS, "ACME", 26], [NOVEMBER_15_MS, "O'Neil", 22], [NOVEMBER_15_MS - DAY_MS, "ACME", 1.5]],
    }
