"""A node with users and ACLs for the tests of PostgreSQL's clients."""

import json
import subprocess

import pytest

from tests.support.secure_node import add_first_user
from tests.support.server_process import NodeProcess

START_MS = 1_700_000_000_000
TRADE = {"symbol": "string", "qty": "long", "price": "double", "open": "boolean"}


@pytest.fixture(scope="module")
def postgres_address(tmp_path_factory):
    yield from run_node(tmp_path_factory.mktemp("postgres"))


def run_node(folder):
    """Yield the address of a node on which alice may read `trades` and `web_clicks.v1`, but not `secret`."""
    node = NodeProcess(folder / "data", "--postgres", "127.0.0.1:0").start()
    try:
        trades = [
            {"symbol": "ACME" if n % 2 else "O'Neil", "qty": n, "price": n + 0.5, "open": n < 3} for n in range(10)
        ]
        trades[9]["qty"] = (1 << 53) + 1
        for name, schema, values in (
            ("trades", TRADE, trades),
            ("web_clicks.v1", {"order": "long"}, [{"order": 7}]),
            ("secret", {"n": "long"}, [{"n": 1}]),
        ):
            node.post_json("/api/v1/topics", {"name": name, "partitions": 1, "schema": schema})
            records = [
                {"key": f"k{n}", "value": value, "timestamp": START_MS + n * 3_600_000}
                for n, value in enumerate(values)
            ]
            node.post_json(f"/api/v1/topics/{name}/records", {"records": records})
        add_first_user(node, "alice", "rabbit")
        read = {"principal": "User:alice", "operation": "Read", "resource_type": "topic"}
        acls = [{"principal": "User:ANONYMOUS", "operation": "All", "resource_type": "cluster"}]
        node.post_json("/api/v1/acls", {"acls": [*acls, {**read, "name": "trades"}, {**read, "name": "web_clicks.v1"}]})
        yield json.loads((node.data / "addresses.json").read_text())["postgres"]
    finally:
        node.stop()


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=800, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr[-4000:]
    return done.stdout
