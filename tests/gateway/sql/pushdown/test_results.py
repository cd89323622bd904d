"""The choice between the store and DuckDB that depends on the data. `test_random_statements.py` compares results."""

import json
from dataclasses import replace

import duckdb
import pytest

from gateway.sql.constant_times import StatementInputs
from gateway.sql.parser import SERIALIZE
from gateway.sql.pushdown import results
from gateway.sql.pushdown.binding import bind_plan
from gateway.sql.pushdown.constants import Constants
from gateway.sql.pushdown.plans import NotPushableError
from gateway.sql.pushdown.rules import plan_whole_statement
from store.query.planner import ScanPlan
from store.runs.manifest import RunKind
from store.runs.reader import RunFile
from store.runs.writer import write_run
from tests.store.history import SCHEMA, in_order, make_trades, raw_batch


def test_duckdb_groups_by_many_sealed_strings_unless_there_is_a_filter(tmp_path, monkeypatch):
    monkeypatch.setattr(results, "DIVERSE_EVENTS_MAX", 1_000)
    monkeypatch.setattr(results, "BLOCK_EVENTS", 1_000)
    monkeypatch.setattr("store.runs.columns.OVERFLOW_STRINGS_MIN", 100)
    trades = [
        replace(one, value=b'{"symbol": "%01100d"}' % n) for n, one in enumerate(in_order(make_trades(1_200, seed=1)))
    ]
    path = tmp_path / "main.parquet"
    scan = ScanPlan(sources=[RunFile(path, write_run(path, RunKind.MAIN, SCHEMA, [raw_batch(trades)]))], schema=SCHEMA)

    def count_groups(text):
        plan = plan_whole_statement(json.loads(duckdb.execute(SERIALIZE, [text]).fetchone()[0]), {"t": SCHEMA})
        return len(next(results.query_store(bind_plan(plan, Constants(StatementInputs(0, {}))), scan).batches)[0])

    with pytest.raises(NotPushableError, match="different strings"):
        count_groups("SELECT DISTINCT symbol FROM t")
    assert count_groups("SELECT DISTINCT symbol FROM t WHERE symbol != ''") == len(trades)
    assert count_groups("SELECT DISTINCT _key FROM t") == len({one.key for one in trades})
