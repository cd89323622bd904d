"""Insert cost by buffer size, replicas, nodes and late events: `python -m benchmarks study`.

Each combination of cluster, buffer size, acknowledgement mode and share of late events is a cell, and each cell checks
that all its events arrived. Once all cells are measured, tables and plots are written into
build/study/insert-study.md. An interrupted run resumes where it stopped.
"""

import argparse
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from statistics import geometric_mean
from typing import Final, NamedTuple

from benchmarks.costs.cells import Cell, measure
from benchmarks.costs.plots import Panel, draw
from benchmarks.runner.nodes import start_nodes
from benchmarks.runner.options import option
from benchmarks.runner.results import (
    PointMetrics,
    Results,
    list_result_options,
    machine,
    number,
    table,
    with_ratio,
    write_section,
)
from tests.support.server_process import NodeProcess

PAGE: Final = "insert-study.md"
ACKS: Final = ("quorum", "buffer")
WARM_EVENTS: Final = 5_000
COLUMNS: Final = {
    "cpu_us": "CPU per event, µs",
    "rate": "events per second",
    "alone_ms": "unloaded latency, ms",
    "p99_ms": "p99 latency under load, ms",
    "entry_events": "events per log entry",
    "read_us": "read CPU per event, µs",
}
CellMetrics = Mapping[Cell, PointMetrics]


class Factor(NamedTuple):
    """A parameter that the study varies. `level` formats a cell's value of it."""

    label: str
    level: Callable[[Cell], str]


CLUSTER: Final = Factor("nodes/replicas", lambda cell: f"{cell.nodes}/{cell.replicas}")
BUFFER: Final = Factor("buffer size", lambda cell: f"{cell.buffer_bytes >> 10:,} KiB")
LATE: Final = Factor("late events", lambda cell: f"{cell.late_percent} %")
FACTORS: Final = (CLUSTER, BUFFER, LATE)


class Clusters(ExitStack):
    """Reuses the previous cell's nodes if they suit the next cell and the previous one did not fail."""

    def __init__(self) -> None:
        super().__init__()
        self._nodes: Sequence[NodeProcess] = ()
        self._suits: tuple[int, int, int] | None = None

    def measure(self, cell: Cell, event_count: int) -> PointMetrics:
        suited, required, self._suits = self._suits, (cell.nodes, cell.replicas, cell.buffer_bytes), None
        if suited != required:
            self.close()
            self._nodes = self.enter_context(start_nodes(cell.nodes, buffer_bytes=cell.buffer_bytes, balance_ms=0))
            # The first requests load modules and start threads.
            measure(self._nodes, replace(cell, late_percent=10), WARM_EVENTS)
        metrics = measure(self._nodes, cell, event_count)
        self._suits = required
        return metrics


def parse_cluster(text: str) -> tuple[int, int]:
    nodes, replicas = map(int, text.split("/"))
    if not 1 <= replicas <= nodes:
        raise ValueError(text)
    return nodes, replicas


OPTIONS = [
    *list_result_options("study"),
    option(
        "--clusters",
        type=parse_cluster,
        nargs="+",
        default=[(1, 1), (3, 1), (3, 3), (5, 3), (5, 5)],
        metavar="NODES/REPLICAS",
    ),
    option("--buffers", type=int, nargs="+", default=[4, 64, 1_024], metavar="KIB", help="at least 4"),
    option("--late", type=int, nargs="+", default=[0, 10, 50], metavar="PERCENT"),
    option("--acks", choices=ACKS, nargs="+", default=ACKS),
    option("--events", type=int, default=60_000, help="events per cell"),
]


def run(args: argparse.Namespace) -> None:
    cells = {
        Cell(nodes=nodes, replicas=replicas, buffer_bytes=kib << 10, ack=ack, late_percent=late): None
        for (nodes, replicas), kib, late, ack in product(args.clusters, args.buffers, args.late, args.acks)
    }
    results, found = Results(args.results, is_reset=args.anew), dict[Cell, PointMetrics]()
    with Clusters() as clusters:
        for cell in cells:
            point = ", ".join([*(f"{one.label} {one.level(cell)}" for one in FACTORS), f"ack={cell.ack}"])
            work = partial(clusters.measure, cell, args.events)
            if metrics := results.get_or_measure(f"{point}, {args.events:,} events", work):
                found[cell] = metrics
    if len(found) == len(cells):
        write(args.docs, found, args.events)
    results.check_complete()


def write(docs: Path, found: CellMetrics, event_count: int) -> None:
    by_ack = _group_by(found, lambda cell: cell.ack)
    varied = [one for one in FACTORS if len(_group_by(found, one.level)) > 1] or [CLUSTER]
    pictures = []
    for key, name in (("cpu_us", "cpu"), ("alone_ms", "latency")):
        image, axis_label = f"images/study-{name}.svg", COLUMNS[key]
        draw(docs / image, [_panel(by_ack, factor, key, axis_label) for factor in varied])
        pictures.append(f"![{axis_label}: by {', '.join(one.label for one in varied)}]({image})")
    parts = [
        f"Measured with `python -m benchmarks study` on {machine()}: {len(found)} cells of {event_count:,} events.",
        "### Results by cluster",
        "Each value is the geometric mean of a cluster's cells. The ratio of `buffer` to `quorum` is in parentheses.",
        _by_cluster(found),
        *pictures,
        "### Effect of each factor",
        "Each value is the ratio to the factor's first level, with all other factors unchanged.",
        _effects(by_ack),
        "### CPU per event in each cell",
        "Each value is the CPU time of all nodes per event in µs, by buffer size and share of late events.",
        _all_cells(found),
    ]
    print("\n\n".join(parts), flush=True)
    write_section(docs / PAGE, "study", "\n\n".join(parts))


def _by_cluster(found: CellMetrics) -> str:
    rows = []
    for level, of_level in _group_by(found, CLUSTER.level).items():
        by_ack = _group_by(of_level, lambda cell: cell.ack)
        for ack, own in by_ack.items():
            base = by_ack.get("quorum", own)
            texts = [with_ratio(_mean(own, key), None if own is base else _mean(base, key)) for key in COLUMNS]
            rows.append([level, f"`{ack}`", *texts])
    return table([CLUSTER.label, "`ack`", *COLUMNS.values()], rows)


def _effects(by_ack: Mapping[str, CellMetrics]) -> str:
    rows = []
    for factor, (ack, of_ack) in product(FACTORS, by_ack.items()):
        (first, base), *others = _group_by(of_ack, factor.level).items()
        for level, own in others:
            ratios = [number(_mean(own, key) / _mean(base, key)) for key in COLUMNS]
            rows.append([f"{factor.label} {level} vs. {first}", f"`{ack}`", *ratios])
    return table(["change", "`ack`", *(axis_label.rsplit(",", 1)[0] for axis_label in COLUMNS.values())], rows)


def _all_cells(found: CellMetrics) -> str:
    columns = _group_by(found, lambda cell: f"{BUFFER.level(cell)}, {LATE.level(cell)}")
    rows = _group_by(found, lambda cell: f"{CLUSTER.level(cell)}, `{cell.ack}`")
    return table(
        [f"{CLUSTER.label}, `ack`", *columns],
        [[name, *(number(metrics["cpu_us"]) for metrics in own.values())] for name, own in rows.items()],
    )


def _panel(by_ack: Mapping[str, CellMetrics], factor: Factor, key: str, axis_label: str) -> Panel:
    levels = {ack: _group_by(own, factor.level) for ack, own in by_ack.items()}
    return Panel(
        x_label=factor.label,
        y_label=axis_label,
        # Powers of two are evenly spaced on a logarithmic axis.
        ticks={2**at: level for at, level in enumerate(next(iter(levels.values())))},
        lines={f"ack={ack}": [_mean(own, key) for own in of_ack.values()] for ack, of_ack in levels.items()},
    )


def _group_by(found: CellMetrics, level: Callable[[Cell], str]) -> dict[str, dict[Cell, PointMetrics]]:
    """Group the cells by level, in order of first appearance."""
    parts: dict[str, dict[Cell, PointMetrics]] = {}
    for cell, metrics in found.items():
        parts.setdefault(level(cell), {})[cell] = metrics
    return parts


def _mean(found: CellMetrics, key: str) -> float:
    return geometric_mean(metrics[key] for metrics in found.values())
