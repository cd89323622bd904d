"""Advice on `lateness.ms` and `idle.ms`, from the delays of late events (docs/decisions/0123)."""

import math
from itertools import accumulate
from typing import Final

from msgspec.structs import replace

from store.inspection.fix_commands import topics_command
from store.model.events import TIMESTAMP_MS_MAX
from store.model.timestamps import format_timestamp_ms

from ..api.lateness import LatenessReport
from ..api.topics import Topic
from ..shards.watermark_rules import TickRule
from .watermark_reasons import quote_id

MARGIN: Final = 1.2
DELAY_MS_MAX: Final = 86_400_000
# A quantile needs this many events beyond it.
TAIL_COUNT_MIN: Final = 10


def add_advice(
    report: LatenessReport, topic: Topic, target: float, *, now_ms: int, capacity_count: int
) -> LatenessReport:
    """Say how the share `target` of the events would be on time. `capacity_count` is that of `NodeDelays`."""
    if not report.late_count or report.since is None:
        return report
    rule, suggested_ms, sentences = TickRule.from_configs(topic.configs), None, [_summarize(report, report.since)]
    if topic.is_materialized or rule.lateness_ms == TIMESTAMP_MS_MAX:  # A mirror or a restore copies its ticks.
        return replace(report, advice=f"{sentences[0]} This topic's own events do not set its watermark.")
    allowed_count = round((1 - target) * report.event_count, 6)
    tails = zip(report.buckets[::-1], accumulate(one.count for one in report.buckets[::-1]), strict=True)
    bucket = next((one for one, count in tails if count > allowed_count), None)
    if bucket is None:
        sentences.append(f"The target of {100 * target:g} % on time is met.")
    elif bucket.from_ms >= DELAY_MS_MAX:
        sentences.append(
            "Delays of more than a day come from history or a wrong clock. Check the producers' clocks, and load"
            ' history before live events and with a lease (see "Loading history" in the manual).'
        )
    elif "clock.ahead.ms" in topic.configs:
        sentences.append("No lateness.ms is suggested, because clock.ahead.ms lets the watermark pass any delay.")
    elif bucket.to_ms <= rule.lateness_ms:
        sentences.append("Delays within lateness.ms are late after a manual seal, or until a raised value applies.")
    elif allowed_count < TAIL_COUNT_MIN:
        sentences.append(f"A suggestion for lateness.ms needs {TAIL_COUNT_MIN / (1 - target):,.0f} events.")
    else:
        suggested_ms = math.ceil(MARGIN * bucket.to_ms / 1_000) * 1_000
        sentences.append(_suggest(topic.name, rule, suggested_ms, target))
        held_count = report.event_count * suggested_ms // max(now_ms - report.since, 1_000)
        if 0 < capacity_count < held_count:
            sentences.append(f"At this rate, {held_count:,} events would wait in memory. Raise memory_bytes_max first.")
    if report.idle_late_count > (0 if suggested_ms is None else report.late_count / 2):
        command = topics_command("alter", topic.name, ["--config", f"idle.ms={max(10 * rule.idle_ms, 60_000)}"])
        sentences.append(
            f"For {report.idle_late_count:,} of the late events, lateness.ms was enough, but the watermark had stopped"
            f" waiting for their partition after a pause of idle.ms={rule.idle_ms}, or a manual seal. For a replay, set"
            f" idle.ms above its longest pause, for example with `{command}`."
        )
    return replace(report, suggested_lateness_ms=suggested_ms, advice=" ".join(sentences))


def _summarize(report: LatenessReport, since_ms: int) -> str:
    main = next((one for one in report.clients if 2 * one.late_count > report.late_count), None)
    return (
        f"{'About ' if report.is_sampled else ''}{report.late_count:,} of {report.event_count:,} events"
        f" ({100 * report.late_count / report.event_count:.2f} %) since {format_timestamp_ms(since_ms // 1000 * 1000)}"
        f" arrived late{f', mostly from client {quote_id(main.client_id)}' if main else ''}."
        f"{' Not all nodes have reported their events.' if report.is_partial else ''}"
    )


def _suggest(topic: str, rule: TickRule, lateness_ms: int, target: float) -> str:
    options = ["--config", f"lateness.ms={lateness_ms}"]
    if rule.idle_advance_ms is not None and rule.idle_advance_ms < lateness_ms:
        options += ["--config", f"idle.advance.ms={lateness_ms}"]
    command = topics_command("alter", topic, options)
    return (
        f"With lateness.ms={lateness_ms}, {100 * target:g} % would have been on time, and final results would take"
        f" {(lateness_ms - rule.lateness_ms) / 1_000:g} s longer. Set it with `{command}`."
    )
