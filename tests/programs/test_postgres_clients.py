"""node-postgres, pgjdbc, pgbouncer, ADBC, Polars, DuckDB and psql work with the PostgreSQL listener."""

import json
import os
import subprocess
import sys
from datetime import UTC, date, datetime
from pathlib import Path

import polars as pl
import pytest

from tests.support.markdown import DOCS, find_code_blocks
from tests.support.polling import wait_until
from tests.support.ports import free_ports

from .postgres_node import run, run_node
from .streaming_jobs import compile_job

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

PROGRAMS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "timesplit" / "postgres-clients"
BIG = (1 << 53) + 1


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    yield from run_node(tmp_path_factory.mktemp("postgres"))


@pytest.fixture
def uri(address, monkeypatch):
    monkeypatch.syspath_prepend(PROGRAMS / "python")
    return f"postgresql://alice:rabbit@{address}/timesplit"


@pytest.fixture
def pgbouncer(address, tmp_path):
    """Yield the address of a pooler whose clients share one connection to the node. It does not run as root."""
    (port,), (host, node_port), log = free_ports(1), address.split(":"), tmp_path / "log"
    (tmp_path / "pgbouncer.ini").write_text(
        f"[databases]\ntimesplit = host={host} port={node_port} user=alice password=rabbit pool_size=1\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
    )
    command = [PROGRAMS / "usr/sbin/pgbouncer", *["--user=nobody"] * (os.geteuid() == 0), tmp_path / "pgbouncer.ini"]
    libraries = {"LD_LIBRARY_PATH": str(next(PROGRAMS.glob("usr/lib/*-linux-*")))}
    with log.open("w") as output, subprocess.Popen(command, env=libraries, stderr=output) as pooler:
        try:
            wait_until(lambda: "process up" in log.read_text(), deadline_s=60, what="pgbouncer")
            yield f"127.0.0.1:{port}"
        finally:
            pooler.kill()


def test_the_parameters_of_node_postgres_keep_their_values(uri):
    environment = {**os.environ, "NODE_PATH": str(PROGRAMS / "node_modules"), "TZ": "Europe/Berlin"}
    assert json.loads(run("node", Path(__file__).with_name("node_postgres") / "queries.js", uri, env=environment)) == {
        "factors": [["3.75", 1.375, "2"]],
        "bound": [["ACME"], ["O'Neil"]],
        "id": [[str(BIG + 2)]],
        "time": [["2023-11-14T23:43:20.000Z"]],
        "lists": [["1"]],
        "json": [[{"qty": 1}]],
        "fraction": "22P02",
        "retried": ["42501", "42501"],
    }


def test_pgjdbc_gets_the_days_of_its_zone_also_through_pgbouncer(address, pgbouncer, tmp_path):
    zones = {"Europe/Berlin": (15, 9), "America/New_York": (14, 3), "GMT+01:00": (15, 9), "UTC": (14, 8)}
    expected = "".join(f"2023-11-{day} 2023-11-14T22:13:20Z {n} {n} {n}\n" * 7 for day, n in zones.values())
    program, url = (
        compile_job("pgjdbc", tmp_path, "ZonedQueries"),
        "jdbc:postgresql://{}/timesplit?user=alice&password=rabbit",
    )
    for target in (address, pgbouncer):
        assert run(*program, url.format(target), ",".join(zones)) == expected
    report = run(*compile_job("pgjdbc", tmp_path, "PgjdbcChecks"), url.format(address))
    assert report.endswith(" checks, 0 failed\n"), report


@pytest.mark.parametrize("options", [{}, {"engine": "adbc"}])
def test_polars_reads_typed_frames(uri, options):
    text = "SELECT _ts, _ts::date AS day, _key, symbol, qty, price, open, ARRAY[qty] FROM trades WHERE price > {}"
    time = datetime(2023, 11, 15, 7, 13, 20, tzinfo=UTC)
    frame = pl.read_database_uri(text.format(9), uri, **options)
    assert frame.rows() == [(time, date(2023, 11, 15), b"k9", "ACME", BIG, 9.5, False, [BIG])]
    assert pl.read_database_uri(text.format(99), uri, **options).shape == (0, 8)
    assert len(pl.read_database_uri("SELECT * FROM trades", uri, **options)) == 10
    totals = pl.read_database_uri("SELECT sum(qty), avg(qty), count(*) FROM trades WHERE qty < 4", uri, **options)
    assert [*map(float, totals.row(0))] == [6, 1.5, 4]
    many = pl.read_database_uri("SELECT n FROM generate_series(1, 50000) AS s(n)", uri, **options)
    assert many["n"].to_list() == [*range(1, 50_001)]


def test_adbc_binds_parameters_and_lists_tables(uri):
    from adbc_driver_postgresql import dbapi

    with dbapi.connect(uri) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT qty / $1, price FROM trades WHERE symbol = $2 AND price = $3", (2, "ACME", 7.5))
        assert cursor.fetchall() == [(3, 7.5)]
        assert connection.adbc_get_table_schema("trades").field("price").type == "double"
        [catalog] = connection.adbc_get_objects(db_schema_filter="public").read_all().to_pylist()
        tables = catalog["catalog_db_schemas"][0]["db_schema_tables"]
        assert {one["table_name"] for one in tables} == {"trades", "web_clicks.v1"}


def test_psql_copies_a_query_to_a_file_in_its_zone(uri, tmp_path):
    command = r"\copy (SELECT _ts, symbol FROM trades WHERE qty = 2) TO 'rows.csv' CSV HEADER"
    assert run("psql", "-X", uri, "-c", command, cwd=tmp_path, env={**os.environ, "PGTZ": "Asia/Tokyo"}) == "COPY 1\n"
    assert (tmp_path / "rows.csv").read_text() == "_ts,symbol\n2023-11-15 09:13:20+09,O'Neil\n"


def test_duckdb_attaches_the_node_as_the_guide_shows(address):
    guide = (DOCS / "guides" / "postgres.md").read_text().partition("## DuckDB")[2]
    port = address.rpartition(":")[2]
    examples = [example.replace("8432", port) for example in find_code_blocks(guide, "sql")[:2]]
    (extension,) = PROGRAMS.glob("duckdb/*/extensions/*/postgres_scanner.duckdb_extension")
    program = (
        "import duckdb, json, sys\n"
        "database = duckdb.connect(config={'autoinstall_known_extensions': False})\n"
        "database.load_extension(sys.argv[1])\n"
        "print(json.dumps([dict(database.execute(example).fetchall()) for example in sys.argv[2:]]))"
    )
    environment = {**os.environ, "PYTHONPATH": str(PROGRAMS / "duckdb"), "PGPASSWORD": "rabbit"}
    results = json.loads(run(sys.executable, "-c", program, extension, *examples, env=environment))
    assert results == [{"ACME": 5.5, "O'Neil": 4.5}] * 2
