"""Metrics of the edge's side of edge sync, for the channels that this node leads."""

from collections import Counter
from collections.abc import Iterable, Iterator

from sharding.api.sync import SyncCounts, SyncState, SyncStatus

from .telemetry import MetricSample


def collect_sync_metrics(statuses: Iterable[SyncStatus], counts: SyncCounts, now_ms: int) -> Iterator[MetricSample]:
    for status in statuses:
        yield from _collect_topic(status, now_ms)
    for name, text, value in (
        ("deliveries", "Deliveries that got a receipt, including heartbeats.", counts.delivery_count),
        ("delivered_records", "Records that the cloud has confirmed.", counts.record_count),
        ("wire_bytes", "Compressed request bodies sent to the cloud, including retries.", counts.wire_bytes),
        ("failures", "Failed attempts to deliver.", counts.failure_count),
    ):
        yield MetricSample(name=f"sync_{name}", help=text, value=value, is_counter=True)


def _collect_topic(status: SyncStatus, now_ms: int) -> Iterator[MetricSample]:
    topic = {"topic": status.topic}
    states = Counter(one.state for one in status.channels)
    for state in SyncState:
        labels = {"state": state.value, **topic}
        yield MetricSample(name="sync_channels", help="Channels, by state.", value=states[state], labels=labels)
    for cause, count in Counter(one.problem.cause for one in status.channels if one.problem is not None).items():
        labels = {"cause": cause.value, **topic}
        yield MetricSample(
            name="sync_problems", help="Channels that are not delivering, by cause.", value=count, labels=labels
        )
    oldest_s = 0 if status.oldest_unsent_ms is None else max(0, now_ms - status.oldest_unsent_ms) / 1_000
    for name, text, value in (
        ("unsent_records", "Offsets that the cloud has not confirmed.", status.unsent_count),
        ("unsent_bytes", "Size of the unsent records.", status.unsent_bytes),
        ("oldest_unsent_seconds", "Age of the oldest unsent record, by its timestamp.", oldest_s),
        ("gap_offsets", "Offsets that will never be delivered.", status.gap_offset_count),
    ):
        yield MetricSample(name=f"sync_{name}", help=text, value=value, labels=topic)
