"""Pattern matching cost, in events per CPU-second of the operator alone and of a transactional worker.

    python -m benchmarks patterns [--events 1000000] [--shares 0.01 0.1 0.33]

The input is market ticks with 100 keys, 1 ms apart, and the pattern has three steps within 20 s. A share is the
fraction of events that satisfy a step. A larger share gives more matches, and each match is a record with the JSON of
three events.
"""

import argparse
import time
from collections.abc import Sequence

from benchmarks.apps.peaks import three_steps
from benchmarks.cep import BATCH, MarketTick, load_sealed, measure_until, ticks, worker
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from cep.engine.records import decode_events
from cep.model.events import Batch
from cep.operators.pattern_match import MatchPlan, PatternMatcher
from cep.runtime.gc_tuning import raise_gc_threshold


def measure_operator(input_ticks: Sequence[MarketTick], share: float) -> tuple[float, int]:
    """Return the CPU seconds of the operator and the number of matches."""
    operator = PatternMatcher(MatchPlan("patterns", three_steps(share), by=["sym"]))
    spent_s, match_count = 0.0, 0
    for first in range(0, len(input_ticks), BATCH):
        events, _ = decode_events(input_ticks[first : first + BATCH], 0)
        start = time.process_time()
        match_count += len(operator.feed(Batch(events, events[-1][0])).events)
        spent_s += time.process_time() - start
    return spent_s, match_count


OPTIONS = [
    option("--events", type=int, default=1_000_000),
    option("--shares", type=float, nargs="+", default=[0.01, 0.1, 0.33]),
]


def run(args: argparse.Namespace) -> None:
    input_ticks = list(ticks(args.events))
    raise_gc_threshold()
    print("| share | matches | operator | worker |\n|---|---|---|---|")
    with start_node() as node:
        load_sealed(node, input_ticks)
        for share in args.shares:
            alone_s, match_count = measure_operator(input_ticks, share)
            with worker(node, "peaks", node.data.parent, SHARE=str(share)) as started:
                worker_s, _, _ = measure_until(node, started, f"peaks-{share}", match_count)
            print(
                f"| {share} | {match_count:,} | {len(input_ticks) / alone_s:,.0f}"
                f" | {len(input_ticks) / worker_s:,.0f} |"
            )
