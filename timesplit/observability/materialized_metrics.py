"""Metrics of the materialized views that this node leads. The counters are replicated, and move with the leader."""

from collections.abc import Iterator, Mapping

from sharding.api.materialized import ViewStatus

from .telemetry import MetricSample


def collect_materialized_metrics(statuses: Mapping[str, ViewStatus]) -> Iterator[MetricSample]:
    for topic, status in statuses.items():
        position, labels = status.position, {"topic": topic}
        lag_s = None if status.lag_ms is None else status.lag_ms / 1_000
        for name, text, value, is_counter in (
            ("blocked", "1 if the materialized view is blocked.", bool(status.error), False),
            ("lag_seconds", "Event time by which the first unwritten window is overdue.", lag_s, False),
            ("missed_events", "Late events that no row includes.", position.missed.count, True),
            ("skips", "Times that unread events of the source expired or were replaced.", position.gaps.count, True),
        ):
            if value is not None:
                yield MetricSample(
                    name=f"materialized_view_{name}", help=text, value=value, is_counter=is_counter, labels=labels
                )
