"""Apache Spark reads a stream's Iceberg table, filtered and incrementally, and agrees with DuckDB on the runs."""

import json
import os
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

import duckdb
import pyarrow.parquet as pq
import pytest

from store.runs.timestamp_units import microsecond_columns
from tests.released.contents import STREAM, produce_trades, seal
from tests.support.iceberg_runs import EVENTS, NAME, Runs, export_as_format_6
from tests.support.server_cluster import ProcessCluster
from timesplit.iceberg.catalogs import open_catalog
from timesplit.iceberg.tables import ExportSource

from .streaming_jobs import compile_job

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

SUMS = "SELECT count(*), count(symbol), count(_key), sum(_offset), sum(CAST(qty AS DECIMAL(38, 0))) FROM"
TABLE = "timesplit.timesplit.trades"
FORMAT_6 = Path(__file__).parent.parent / "released" / "eaaa6c92" / "1-nodes.tar.xz"


def duckdb_sums(paths: Sequence[Path], where: str = "true") -> list[int]:
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'UTC'")
        query = f"{SUMS} read_parquet($paths, union_by_name = true) WHERE {where.replace('`', chr(34))}"
        found = database.execute(query, {"paths": [*map(str, paths)]}).fetchone()
    assert found is not None
    assert found[0], f"no row has {where}"
    return [int(value) for value in found]


def query_spark(folder: Path, queries: Sequence[str]) -> list[list[int]]:
    """Run the queries in Spark on the catalog in `folder / "tables"`, and return the single row of each."""
    done = subprocess.run(
        [*compile_job("iceberg", folder, "Answers"), str(folder / "tables"), *queries],
        env={**os.environ, "SPARK_LOCAL_IP": "127.0.0.1"},
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=800,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-4000:]
    return [[int(value) for value in json.loads(line).values()] for line in done.stdout.splitlines()]


def timestamp_literal(timestamp_ms: int) -> str:
    return f"timestamp '{datetime.fromtimestamp(timestamp_ms / 1000, UTC):%Y-%m-%d %H:%M:%S.%f}'"


def incremental_query(snapshot_id: int) -> str:
    return f"{SUMS} {TABLE} WITH ('start-snapshot-id' = '{snapshot_id}')"


def test_spark_filters_by_time_and_reads_each_new_row_once(tmp_path: Path) -> None:
    runs, catalog = Runs(tmp_path), open_catalog(str(tmp_path / "tables"), None)
    dropped, _, exported = runs.add(), runs.add(is_old=True), runs.add()
    runs.export(catalog)
    start = catalog.load_table(NAME).metadata.current_snapshot_id
    new = [runs.add(), runs.add(), runs.add(is_late=True)]
    appended = duckdb_sums(new)
    runs.current.remove(dropped)
    runs.merge(exported, new[0])
    runs.export(catalog)
    runs.merge(new[1])
    runs.export(catalog)
    early, first, last = (
        timestamp_literal(1_700_000_000_000 + (number * EVENTS + 100) * 1_000) for number in (0, 1, 3)
    )
    filters = ["true", f"_ts >= {first}", f"_ts < {last}", f"`at` BETWEEN {early} AND {last}", "symbol = 'S1'"]
    queries = [f"{SUMS} {TABLE} WHERE {where}" for where in filters]
    found = query_spark(
        tmp_path, [*queries, incremental_query(start), f"SELECT count(DISTINCT kafka_partition) FROM {TABLE}"]
    )
    assert found == [*(duckdb_sums(runs.current, where) for where in filters), appended, [3]]


def test_spark_filters_data_and_continues_a_table_of_data_format_6(tmp_path: Path) -> None:
    with tarfile.open(FORMAT_6) as archive:
        archive.extractall(tmp_path)
    catalog = open_catalog(str(tmp_path / "tables"), None)
    with ProcessCluster(tmp_path, count=1) as cluster:
        cluster.start()
        node = cluster.nodes[1]
        topic_id = node.get_json(f"/api/v1/topics/{STREAM}")["topic_id"]

        def runs() -> list[Path]:
            splits = node.get_json(f"/api/v1/topics/{STREAM}/splits")["splits"]
            return [
                node.data / "topics" / topic_id / str(one["number"]) / name for one in splits for name in one["files"]
            ]

        # The open split is overdue, so the node seals it at once, in either unit.
        old = [path for path in runs() if not microsecond_columns(pq.read_metadata(path))]
        stream = ExportSource(topic=STREAM, topic_id=topic_id, runs=old, exports=tmp_path / "unused")
        start = export_as_format_6(catalog, stream, b"A").metadata.current_snapshot_id
        export_as_format_6(catalog, stream, b"A", ("timesplit", "as_before"))
        produce_trades(node, STREAM, 500, 50)
        seal(node, STREAM)
        now = runs()
        new = [path for path in now if path not in old]
        assert any(microsecond_columns(pq.read_metadata(path)) for path in new)
        options = ["--http", node.http, "--data", str(node.data), "--catalog", str(tmp_path / "tables")]
        subprocess.run(
            [sys.executable, "-m", "timesplit", "export", "iceberg", STREAM, *options], check=True, timeout=300
        )
    times = pq.read_table(old[0], columns=["_ts"])["_ts"].cast("int64").to_pylist()
    where = f"_ts >= {timestamp_literal(times[len(times) // 2])}"
    queries = [
        f"{SUMS} {TABLE} WHERE {where}",
        incremental_query(start),
        f"SELECT count(*) FROM timesplit.timesplit.as_before WHERE {where}",
    ]
    # The last query shows that this Spark misreads runs in milliseconds, so the first one proves something.
    assert query_spark(tmp_path, queries) == [duckdb_sums(now, where), duckdb_sums(new), [0]]
