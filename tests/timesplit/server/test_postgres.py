"""The PostgreSQL listener of a served node, and its settings."""

import json

import psycopg
import pytest

from tests.support.certificates import Authority
from tests.support.server_process import NodeProcess
from timesplit.config.loader import load_settings
from timesplit.errors import SettingsError


@pytest.mark.system
def test_a_node_serves_over_tls_and_stops_during_a_result(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    monkeypatch.setenv("TIMESPLIT_POSTGRES_TLS", "true")
    monkeypatch.setenv("TIMESPLIT_TLS_CERTIFICATE", str(authority.issue("server")))
    node = NodeProcess(tmp_path / "data", "--postgres", "127.0.0.1:0").start()
    try:
        address = json.loads((node.data / "addresses.json").read_text())["postgres"]
        node.post_json("/api/v1/topics", {"name": "trades", "schema": {"price": "double"}})
        node.post_json("/api/v1/topics/trades/records", {"records": [{"value": {"price": 99}}]})
        uri = f"postgresql://{address}/timesplit?sslmode=verify-full&sslrootcert={authority.ca}"
        with psycopg.connect(uri, autocommit=True) as connection:
            assert connection.execute("SELECT price FROM trades").fetchall() == [(99,)]
            rows = connection.cursor().stream("SELECT repeat('x', 1000) FROM range(100000000000)")
            next(rows)
            assert node.stop() == 0
            with pytest.raises(psycopg.OperationalError):
                list(rows)
    finally:
        node.stop()


def test_invalid_postgres_settings_are_rejected():
    with pytest.raises(SettingsError, match="postgres must be HOST:PORT"):
        load_settings({"postgres": "5432"}, environment={})
    with pytest.raises(SettingsError, match="postgres_tls requires tls_certificate"):
        load_settings({"postgres_tls": True}, environment={})
