"""Scaling curves: a node's cost as one dimension grows. Run `python -m benchmarks curves [CURVE …]`.

Each point uses new nodes. The metrics are their CPU time and memory, each also as a ratio to the curve's first point. A
complete curve is written into build/study/cost-curves.md with its plot, whose dotted line shows linear growth. An
interrupted run resumes where it stopped.

Times include child processes, and are per request, connection or record. Memory excludes mapped files. A request to one
partition has one 100 B record, and a request to all partitions has one for each of 100. A restart lasts from a kill to
the first acknowledged record. In "fetch on all connections", one new record completes a waiting fetch on each.
"""

import argparse
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.costs import points
from benchmarks.costs.plots import Panel, draw
from benchmarks.runner.options import option
from benchmarks.runner.results import (
    PointMetrics,
    Results,
    list_result_options,
    machine,
    table,
    with_ratio,
    write_section,
)


@dataclass(frozen=True, slots=True)
class Curve:
    """`columns` maps each metric of `measure(size, effort)` to its label, with the unit after the last comma."""

    dimension: str
    sizes: Sequence[int]
    measure: Callable[[int, float], PointMetrics]
    columns: Mapping[str, str]


PAGE: Final = "cost-curves.md"
IDLE_COLUMNS: Final = {"memory_mib": "memory, MiB", "idle_percent": "idle CPU, % of a core"}
PARTITION_COLUMNS: Final = {
    "create_ms": "create all, ms",
    **IDLE_COLUMNS,
    "one_us": "produce to one partition, µs",
    "spread_us": "produce to all partitions, µs",
    "metadata_ms": "Metadata request, ms",
    "restart_s": "restart, s",
}
CURVES: Final = {
    "partitions": Curve("partitions", (1, 100, 1_000, 10_000, 50_000), points.partitions, PARTITION_COLUMNS),
    "topics": Curve("topics", (1, 100, 1_000, 3_000), partial(points.partitions, per_topic=1), PARTITION_COLUMNS),
    "stream": Curve(
        "stream partitions", (1, 10, 100, 1_000), partial(points.partitions, is_stream=True), PARTITION_COLUMNS
    ),
    "connections": Curve(
        "connections",
        (1, 10, 100, 1_000, 5_000),
        points.connections,
        {
            "connect_us": "new connection, µs",
            **IDLE_COLUMNS,
            "one_us": "produce on one connection, µs",
            "all_us": "produce on all connections, µs",
            "active_mib": "memory after load, MiB",
            "fetch_us": "fetch on all connections, µs",
        },
    ),
    "nodes": Curve(
        "nodes",
        (1, 2, 3, 4, 5),
        points.cluster,
        {**IDLE_COLUMNS, "small_us": "produce a 100 B batch, µs", "large_us": "produce a 100 kB batch, µs"},
    ),
    "records": Curve(
        "record size in bytes",
        (10, 100, 1_000, 10_000, 100_000, 1_000_000),
        points.record_size,
        {
            "record_us": "produce per record, µs",
            "produce_ms": "produce per MB, ms",
            "fetch_ms": "fetch per MB, ms",
            "memory_mib": "memory, MiB",
        },
    ),
    "events": Curve(
        "events",
        (10**6, 10**7, 10**8),
        points.events,
        {
            "disk_mib": "Parquet files, MiB",
            "start_s": "start and first query, s",
            **IDLE_COLUMNS,
            "aggregate_ms": "aggregates of 50%, ms",
            "windows_ms": "mean of 100 windows, ms",
            "scan_ms": "scan of 10,000 events, ms",
        },
    ),
}


OPTIONS = [
    *list_result_options("curves"),
    option("curves", nargs="*", metavar="CURVE", help=f"any of {', '.join(CURVES)}; default: all"),
    option("--sizes", type=int, nargs="+", help="sizes to measure instead of the curves' defaults"),
    option("--effort", type=float, default=1.0, help="factor for the duration of each measurement"),
]


def run(args: argparse.Namespace) -> None:
    if unknown := set(args.curves) - set(CURVES):
        raise SystemExit(f"Unknown curve {', '.join(sorted(unknown))}. Choose from {', '.join(CURVES)}.")
    results = Results(args.results, is_reset=args.anew)
    for name in args.curves or CURVES:
        curve, found = CURVES[name], dict[int, PointMetrics]()
        sizes = sorted(set(args.sizes or curve.sizes))
        for size in sizes:
            point = f"{name} {size:,}, effort {args.effort:g}"
            if metrics := results.get_or_measure(point, partial(curve.measure, size, args.effort)):
                found[size] = metrics
        if len(found) == len(sizes):
            write(args.docs, name, curve, found)
    results.check_complete()


def write(docs: Path, name: str, curve: Curve, found: Mapping[int, PointMetrics]) -> None:
    first, *_ = found.values()
    ratios = {size: {key: metrics[key] / first[key] for key in curve.columns} for size, metrics in found.items()}
    rows = [
        [f"{size:,}", *(with_ratio(metrics[key], None if metrics is first else first[key]) for key in curve.columns)]
        for size, metrics in found.items()
    ]
    panel = Panel(
        x_label=curve.dimension,
        y_label="ratio to the first row",
        ticks={size: f"{size:,}" for size in found},
        lines={label.rpartition(",")[0]: [one[key] for one in ratios.values()] for key, label in curve.columns.items()},
        has_diagonal=True,
    )
    image = f"images/curve-{name}.svg"
    draw(docs / image, [panel])
    text = table([curve.dimension, *curve.columns.values()], rows)
    print(text, flush=True)
    command = f"Measured with `python -m benchmarks curves {name}` on {machine()}:"
    plot = f"![Cost relative to the first row, by {curve.dimension}]({image})"
    write_section(docs / PAGE, f"curve {name}", f"{command}\n\n{text}\n\n{plot}")
