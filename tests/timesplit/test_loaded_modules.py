"""What `connect` and `open` import, which decides how soon a program starts (decision 0147)."""

import json
import subprocess
import sys
from functools import partialmethod
from textwrap import dedent

import timesplit
from query.materialized.steps.scheduler import ViewScheduler
from timesplit.assembly.sql_engine import USAGE_MARKER_NAME

OWN_PACKAGES = {"timesplit", "gateway", "query", "cep", "sharding", "raft", "store", "oscompat"}
# A client may load these modules and packages, and the packages that contain them.
CLIENT_MODULES = (
    "gateway.files",
    "gateway.http.consistency",
    "gateway.http.parameters",
    "gateway.http.part_sizes",
    "gateway.http.problems",
    "oscompat",
    "query.deletions.messages",
    "query.materialized.definition.statements",
    "query.number_texts",
    "query.patterns.errors",
    "query.sql.syntax",
    "query.time_json",
    "raft.observers",
    "raft.tasks",
    "raft.threads",
    "sharding.access.addresses",
    "sharding.access.interfaces",
    "sharding.api",
    "sharding.cluster.view_names",
    "sharding.errors",
    "sharding.services.alter_topic",
    "sharding.services.idempotent_inserts",
    "sharding.services.insert_lateness",
    "sharding.services.inserts",
    "sharding.shards.event_time_rules",
    "sharding.shards.watermark_rules",
    "sharding.streams.as_of_tokens",
    "sharding.topics",
    "store._kernel",
    "store.decoding",
    "store.encoding",
    "store.errors",
    "store.extras",
    "store.index.tick_emission",
    "store.inspection",
    "store.kernel",
    "store.limits",
    "store.model",
    "store.records",
    "store.runs.format",
    "store.runs.manifest",
    "store.runs.parquet_schema",
    "store.runs.predicate_masks",
    "store.runs.predicate_pushdown",
    "store.runs.predicates",
    "store.runs.text_search",
    "store.runs.timestamp_units",
    "timesplit.assembly.uplink.login",
    "timesplit.bulk_imports",
    "timesplit.clients",
    "timesplit.connected",
    "timesplit.databases",
    "timesplit.errors",
    "timesplit.wall_clock",
)
LARGE_PACKAGES = {"starlette", "uvicorn", "pyarrow", "duckdb", "pandas", "faust", "cep"}
OPEN_MODULES_MAX = 1_008
"""This counts only Timesplit's modules, because the others differ between versions of Python and of dependencies."""


def run_program(source: str, *arguments: object) -> str:
    command = [sys.executable, "-c", dedent(source), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def list_modules(source: str, *arguments: object) -> set[str]:
    program = f"import json, sys, timesplit\n{dedent(source)}\nprint(json.dumps([*sys.modules]))"
    return set(json.loads(run_program(program, *arguments)))


def select_own(modules: set[str]) -> set[str]:
    return {name for name in modules if name.partition(".")[0] in OWN_PACKAGES}


def is_for_clients(name: str) -> bool:
    return any(f"{name}.".startswith(f"{allowed}.") or allowed.startswith(f"{name}.") for allowed in CLIENT_MODULES)


def test_a_client_loads_no_module_of_the_node():
    modules = list_modules("timesplit.connect, timesplit.connect_async, timesplit.Database, timesplit.errors")
    assert "timesplit.connected" in modules
    assert sorted(name for name in select_own(modules) if not is_for_clients(name)) == []
    assert not modules & {*LARGE_PACKAGES, "uvloop", "pysyncobj"}


def test_opening_and_inserting_load_neither_sql_nor_listeners_nor_peer_connections(tmp_path):
    program = """
        with timesplit.open(sys.argv[1]) as database:
            database.create_topic("trades", schema={"price": "double"})
            database.insert("trades", {"price": 1.5})
        """
    modules = list_modules(program, tmp_path)
    assert not modules & LARGE_PACKAGES
    assert not modules & {"query.sql.service", "query.materialized", "timesplit.server", "raft.transport.tcp"}
    assert len(select_own(modules)) <= OPEN_MODULES_MAX


def test_a_database_that_has_served_sql_is_ready_for_it_when_it_opens(tmp_path):
    timesplit.open(tmp_path).close()
    (tmp_path / USAGE_MARKER_NAME).touch()
    assert "query.sql.service" in list_modules("timesplit.open(sys.argv[1]).close()", tmp_path)


def record_start(scheduler: ViewScheduler, started: list[ViewScheduler]) -> None:
    started.append(scheduler)


def test_views_start_after_a_crash_without_any_statement_or_marker(tmp_path, monkeypatch):
    program = """
        import os, sys, timesplit
        database = timesplit.open(sys.argv[1])
        database.create_topic("trades", schema={"price": "double"})
        database.sql("CREATE MATERIALIZED VIEW prices AS SELECT _ts, price FROM trades")
        os._exit(0)
        """
    run_program(program, tmp_path)
    (tmp_path / USAGE_MARKER_NAME).unlink()
    started = []
    monkeypatch.setattr(ViewScheduler, "start", partialmethod(record_start, started))
    with timesplit.open(tmp_path) as database:
        assert len(started) == 1
        database.sql("SELECT 1")
        assert len(started) == 1


def test_an_import_leaves_the_garbage_collector_as_it_was():
    program = """
        import gc
        from timesplit.bulk_imports import import_in_bulk

        import_in_bulk("decimal")
        assert gc.isenabled()
        try:
            import_in_bulk("timesplit.missing")
        except ImportError:
            pass
        assert gc.isenabled()

        kept = [[]]
        gc.freeze()
        import_in_bulk("csv")
        assert not any(found is kept for found in gc.get_objects())

        gc.disable()
        import_in_bulk("sqlite3")
        assert not gc.isenabled()
        """
    run_program(program)
