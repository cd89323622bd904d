"""Runs the benchmarks behind the figures of the manual, one at a time: `make headlines`.

The output of each is saved in the given folder. A later run skips the benchmarks that have succeeded.
"""

import argparse
import sys
from collections.abc import Mapping
from pathlib import Path

from benchmarks.runner.options import option
from benchmarks.runner.results import run_missing

# Each value is a module with its arguments.
COMMANDS: Mapping[str, str] = {
    "mix": "benchmarks mix --parts fixed peak idle --peak-modes dashboards",
    "mix-three-nodes": "benchmarks mix --nodes 3 --parts peak --clients librdkafka --modes dashboards --rate 200"
    " --peak-from 250 --kafka-warmup 75",
    **{f"three-nodes-{run}": "benchmarks against_kafka --rf 3 --floor 0" for run in (1, 2, 3)},
    **{f"small-requests-{run}": "benchmarks pipelined_requests" for run in (1, 2, 3)},
    "kafka-tools": "benchmarks kafka_perf_tools --rf 3",
    "latency": "benchmarks end_to_end_latency --rounds 1 --plot docs/images/latency.svg",
    "failover": "tests.evidence.faults --faults kill_leader --count 100 --seconds 540 --rate 300",
    "restart": "benchmarks restart --limit inf",
    "sql": "benchmarks against_questdb --runs 21",
    "sql-large": "benchmarks against_questdb --events 100000000 --split-bytes 268435456 --memory-bytes-max 1073741824"
    " --states sealed --runs 5",
    "postgres": "benchmarks postgres_wire",
    "realistic-events": "benchmarks against_clickhouse",
    "sustained-ingest": "benchmarks sustained_ingest",
    "queries-large": "benchmarks queries --events 100000000",
    "materialized-views": "benchmarks materialized_views",
    "inserts": "benchmarks inserts",
    "loading": "benchmarks load_rate",
    "cep": "benchmarks cep",
    "cep-quix": "benchmarks against_quix",
    "cep-latency": "benchmarks cep_latency --seconds 120 --tick-ms 250",
    "sync-backlog": "benchmarks sync_backlog",
    "sync-sources": "benchmarks sync_sources",
    "sync-idle-metered": "benchmarks sync_idle --nginx",
    "sync-idle": "benchmarks sync_idle --topics 1 --partitions 1 --rounds 1 --unmetered",
    "cluster-costs": "benchmarks cluster_costs",
    "scale-out": "benchmarks scale_out --rounds 1",
    "remote-reads": "benchmarks remote_reads",
    "remote-replacement": "benchmarks remote_replacement --data-mib 2048",
}


OPTIONS = [option("folder", type=Path)]


def run(args: argparse.Namespace) -> None:
    folder = args.folder
    if failed := run_missing(COMMANDS, folder):
        sys.exit(f"These benchmarks failed or missed their limits: {', '.join(failed)}. See the logs in {folder}.")
    print(f"The results are in {folder}.")
