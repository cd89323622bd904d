"""Late events and the lag of the watermark, for the streams whose partition 0 this node leads."""

from collections.abc import Iterator

from sharding.streams.local_topics import LocalTopics
from store.model.events import TIMESTAMP_MS_MIN

from .telemetry import MetricSample


def collect_finality_metrics(topics: LocalTopics, now_ms: int) -> Iterator[MetricSample]:
    for topic in topics.list_led():
        local, labels = topics.by_id.get(topic.topic_id), {"topic": topic.name}
        if local is None or not topic.is_live or 0 not in (chains := topics.find_local_chains(topic)):
            continue
        tick, ledger = topics.last_tick(topic), local.ledger
        # Prometheus takes a lower value for a reset, so an index that is being rebuilt reports none. Any index may
        # still lack the last tick.
        counted = (local.history.sealed if ledger is None else ledger.last).number
        local.reported_tick = max(counted, local.reported_tick or tick.number - 1)
        if counted == local.reported_tick or not topic.has_views:
            late_count = sum((local.history if ledger is None else ledger).totals.late)
            text = "Stored events that arrived after the watermark had passed their time."
            yield MetricSample(name="late_events", help=text, value=late_count, is_counter=True, labels=labels)
        newest_ms = max(local.remote_newest_ms, *(one.newest.greatest_ms for one in chains.values()))
        if tick.number or newest_ms == TIMESTAMP_MS_MIN:
            lag_ms = max(0, min(newest_ms, now_ms) - tick.watermark_ms - topic.rule.lateness_ms)
            text = "How far the watermark is behind the newest event, beyond lateness.ms."
            yield MetricSample(name="watermark_lag_seconds", help=text, value=lag_ms / 1_000, labels=labels)
