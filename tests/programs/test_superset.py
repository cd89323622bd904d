"""Superset uses a node that has users and ACLs as a PostgreSQL database."""

import json
from pathlib import Path

import pytest

from .postgres_node import TRADE, run
from .test_flight_clients import CACHE

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

DAY_MS = 86_400_000
NOVEMBER_15_MS = 1_700_006_400_000


def test_superset_connects_lists_tables_runs_sql_and_computes_a_chart(postgres_address, tmp_path):
    python, app = CACHE / "superset" / "bin" / "python", Path(__file__).parent / "apps" / "superset_session.py"
    output = run(python, app, tmp_path, f"postgresql://alice:rabbit@{postgres_address}/timesplit")
    found = json.loads(output.splitlines()[-1])
    columns = found.pop("columns")
    assert [columns[name] for name in ("_ts", *TRADE)] == ["TIMESTAMP", "TEXT", "BIGINT", "DOUBLE_PRECISION", "BOOLEAN"]
    assert "public" in found.pop("schemas")
    assert found == {
        "connection": "OK",
        "tables": ["trades", "web_clicks.v1"],
        "preview": 10,
        "five minutes": [[NOVEMBER_15_MS + (7 * 60 + 10) * 60_000, 9.5]],
        "is pushed down": True,
        "sql lab": [{"order": 7}],
        "filter values": ["ACME", "O'Neil"],
        "chart": [[NOVEMBER_15_MS, "ACME", 26], [NOVEMBER_15_MS, "O'Neil", 22], [NOVEMBER_15_MS - DAY_MS, "ACME", 1.5]],
    }
