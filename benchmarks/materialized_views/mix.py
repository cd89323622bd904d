"""The mix with and without a materialized view on each of its streams.

The dashboards get slower as the streams grow, so the baseline is the mean of a phase before and a phase after.
"""

import argparse
import time
from contextlib import closing, nullcontext
from functools import partial

from benchmarks.mix.dashboards import QUERIES_PER_S, refresh_panels
from benchmarks.mix.problems import Problems
from benchmarks.mix.trial import Results, Trial
from benchmarks.mix.workload import STREAM, Workload, create_topics
from benchmarks.runner.nodes import start_node
from sharding.streams.tick_deferral import DEMAND_MS
from sharding.streams.watermark_demand import LINGER_S
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

from .backfill import describe_node
from .definitions import define_summary, list_window_ends_ms
from .latency import LatencyMeter
from .traffic import repeat_in_thread

# After this long, a reader that has left no longer makes a stream tick.
SETTLE_S = LINGER_S + DEMAND_MS / 1_000 + 1


def measure_mix(args: argparse.Namespace) -> tuple[float, float]:
    """Return the CPU with materialized views over that without, and their p99 latency in milliseconds."""
    workload, problems = Workload("mix", args.topics), Problems()
    with start_node() as node:
        create_topics(node.kafka, workload, STREAM)
        with closing(Trial(describe_node(node), "librdkafka", workload, problems, Results())) as trial:
            with nullcontext() if args.no_dashboards else refresh_panels(workload, trial.refresh, QUERIES_PER_S):
                result = _run_phases(node, trial, workload, args)
            trial.check_event_count()
    assert not problems.counts, f"The mix had problems: {problems}"
    return result


def _run_phases(node: NodeProcess, trial: Trial, workload: Workload, args: argparse.Namespace) -> tuple[float, float]:
    views = [define_summary(topic, args.window_seconds) for topic in workload.topics]
    meter, phase_s = LatencyMeter(node, views), args.windows * args.window_seconds
    run_untimed = partial(trial.run_step, "untimed", args.rate, min(args.window_seconds, 5))
    settle = partial(trial.run_step, "settle", args.rate, SETTLE_S)

    trial.run_step("warm-up", args.rate, args.warmup)
    _, before_us, _ = trial.run_step("before", args.rate, phase_s)
    with repeat_in_thread(run_untimed):
        for view in views:
            view.create(node)
        for view in views:
            wait_until(partial(view.read_position_ms, node), what=f"the first step of {view.name}", pause_s=0.2)
    with meter.consume_rows():
        with repeat_in_thread(run_untimed):
            meter.observe_watermarks(args.windows)
        settle()
        unobserved_ms = list_window_ends_ms(time.time(), args.window_seconds, args.windows)
        _, with_us, limit = trial.run_step("with", args.rate, phase_s)
        with repeat_in_thread(run_untimed):
            meter.observe_watermarks(args.windows)
        settle()  # The queries of the verification would delay the last rows.
        with repeat_in_thread(run_untimed):
            meter.verify()
    with repeat_in_thread(run_untimed):
        for view in views:
            view.drop(node)
    settle()
    _, after_us, _ = trial.run_step("after", args.rate, phase_s)

    ratio = 2 * with_us / (before_us + after_us)
    print(
        f"CPU per record: {before_us:.0f} µs before, {with_us:.0f} µs with {len(views)} materialized views,"
        f" {after_us:.0f} µs after: {ratio - 1:+.0%}{limit}"
    )
    meter.report_unobserved(unobserved_ms)
    return ratio, meter.report_since_watermark()
