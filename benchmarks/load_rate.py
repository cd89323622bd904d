"""Throughput, CPU and memory of `timesplit load`: `python -m benchmarks load_rate [--rows 10000000]`.

A separate process loads a CSV or JSON lines file of trades into a stream on a new node, which then counts them. With
`--tz Europe/Berlin`, the file has wall-clock times of that zone, which begin shortly before its repeated hour.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

from benchmarks.runner.meters import own_cpu_s, own_memory_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option

START = datetime(2026, 1, 5, 9, 30, tzinfo=UTC)
ZONED_START = datetime(2025, 10, 25, 23, 50, tzinfo=UTC)
SCHEMA = {"symbol": "string", "price": "double", "qty": "long", "venue": "string"}
LINES_AT_ONCE = 10_000


def format_time(elapsed: timedelta, zone: str | None) -> str:
    if zone is None:
        return (START + elapsed).isoformat(timespec="milliseconds")
    wall = (ZONED_START + elapsed).astimezone(ZoneInfo(zone))
    return wall.replace(tzinfo=None).isoformat(timespec="milliseconds")


def lines(form: str, count: int, zone: str | None = None) -> Iterator[str]:
    if form == "csv":
        yield f"time,{','.join(SCHEMA)}\n"
    for at in range(count):
        when = format_time(timedelta(milliseconds=20 * at), zone)
        row = (when, f"S{at % 500}", 100 + at % 977 / 100, at % 1000, "XNAS")
        if form == "csv":
            yield f"{row[0]},{row[1]},{row[2]},{row[3]},{row[4]}\n"
        else:
            yield json.dumps(dict(zip(["time", *SCHEMA], row, strict=True))) + "\n"


OPTIONS = [
    option("--rows", type=int, default=10_000_000),
    option("--form", choices=["csv", "jsonl"], default="csv"),
    option("--tz", help="write the times without offsets in this zone; needs at least 400,000 rows"),
    option("--partitions", type=int, default=4),
]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / f"trades.{args.form}"
        with path.open("w") as file:
            file.writelines(lines(args.form, args.rows, args.tz))
        with start_node() as node:
            node.post_json("/api/v1/topics", {"name": "trades", "partitions": args.partitions, "schema": SCHEMA})
            command = [sys.executable, "-m", "timesplit", "load", "trades", str(path), "--key", "symbol"]
            if args.tz:
                command += ["--tz", args.tz]
            start, node_s = time.perf_counter(), own_cpu_s(node.pid)
            loading = subprocess.Popen(
                [*command, "--http", node.http], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
            )
            _, status, used = os.wait4(loading.pid, 0)
            taken_s, node_s = time.perf_counter() - start, own_cpu_s(node.pid) - node_s
            assert not status, f"The load failed with status {status}."
            found = node.get_json("/api/v1/topics/trades/aggregate?agg=count,sum(qty)")["rows"][0]
            assert found["count"] == args.rows, f"{found['count']} rows of {args.rows}"
            assert found["sum(qty)"] == sum(at % 1000 for at in range(args.rows))
            peak_mib = own_memory_mib(node.pid, "VmHWM")
            cpu_us = (used.ru_utime + used.ru_stime) / args.rows * 1e6
            print(f"{args.rows:,} rows, {path.stat().st_size >> 20} MiB of {args.form}, in {taken_s:.1f} s")
            print(f"{args.rows / taken_s:,.0f} rows/s from the start of the process to its end")
            print(f"CPU of the loader: {cpu_us:.1f} us per row; memory: {used.ru_maxrss >> 10} MiB")
            print(f"CPU of the node: {node_s / args.rows * 1e6:.1f} us per row; memory: {peak_mib:.0f} MiB")
