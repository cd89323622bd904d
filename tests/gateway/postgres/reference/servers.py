"""A node and a PostgreSQL server that have the same table `t`."""

import json
import tempfile
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import psycopg

from tests.support.ports import free_ports
from tests.support.server_process import NodeProcess

SCHEMA = {"id": "long", "n": "long", "x": "double", "tag": "string", "s": "string", "ok": "boolean", "doc": "json"}
TABLE = """CREATE TEMPORARY TABLE t (
    _ts timestamptz, _key bytea, id bigint, n bigint, x float8, tag text, s text, ok boolean, doc text)"""
# The times surround the turn of a year and the changes of daylight saving time.
ROWS = [
    ("2025-12-31 23:30:00.000", 1, 7, 2.5, "a", "Hello, world", True, {"a": 1, "b": {"c": "x"}, "l": [1, 2]}),
    ("2026-01-01 00:00:01.500", 2, -7, -0.5, "b", "50%_off\\", False, {"a": None, "l": []}),
    ("2026-01-31 12:59:59.999", 3, None, 7.0, "a", "  two words ", None, {"a": "q", "l": ["u", None]}),
    ("2026-03-08 07:15:00.000", 4, 404, None, None, "Été à Köln", True, None),
    ("2026-03-28 01:30:00.000", 5, 0, 1234567.891, "B", "", False, {"a": 2.5, "b": {}}),
    ("2026-03-29 01:00:00.000", 6, 3, 0.125, "b", None, True, {}),
    ("2026-10-25 00:30:00.250", 7, 25, 0.0, "a", "line 1\nline 22", None, {"a": True}),
    ("2026-10-25 01:30:00.000", 8, 3, -19.99, None, "/api/v1/it's?q=12", False, {"a": -3, "b": {"c": 4}}),
]


def connect(port):
    options = {"options": "-c TimeZone=UTC", "autocommit": True}
    return psycopg.connect(host="127.0.0.1", port=port, user="postgres", **options)


@contextmanager
def open_postgresql(port):
    with connect(port) as connection:
        connection.execute(TABLE)
        for time, *values, document in ROWS:
            text = None if document is None else json.dumps(document, separators=(",", ":"))
            connection.execute(f"INSERT INTO t VALUES (%s{', %s' * 8})", [time, f"k{values[0]}", *values, text])
        yield connection


@contextmanager
def run_node():
    """Yield a node's process, and a connection to it."""
    (port,) = free_ports(1)
    settings = {"TIMESPLIT_POSTGRES": f"127.0.0.1:{port}"}
    records = [
        {
            "key": f"k{values[0]}",
            "timestamp": round(datetime.fromisoformat(f"{time}Z").timestamp() * 1_000),
            "value": dict(zip(SCHEMA, values, strict=True)),
        }
        for time, *values in ROWS
    ]
    with tempfile.TemporaryDirectory() as folder:
        node = NodeProcess(Path(folder, "data"), environment=settings).start()
        try:
            node.post_json("/api/v1/topics", {"name": "t", "partitions": 1, "schema": SCHEMA})
            node.post_json("/api/v1/topics/t/records", {"records": records})
            with connect(port) as connection:
                yield node, connection
        finally:
            node.kill()


@contextmanager
def open_node():
    with run_node() as (_, connection):
        yield connection
