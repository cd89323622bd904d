"""Metrics of the cloud's side of edge sync, for the sources of the partitions that this node leads.

Totals cover all sources, and only `SOURCE_SERIES_MAX` sources get series of their own. The cumulative totals are
replicated state, so they have the label `partition`: a node's sum for a topic would jump when a leader moves.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice, zip_longest
from typing import Final

from sharding.api.sources import SourceStatus

from .telemetry import MetricSample

SOURCE_SERIES_MAX: Final = 200
OVERDUE_MS: Final = 300_000
"""A source ranks as silent, or as behind, when its last contact or its watermark is this old."""


def collect_source_metrics(by_topic: Mapping[str, Sequence[SourceStatus]], now_ms: int) -> Iterator[MetricSample]:
    rankings: list[list[tuple[str, SourceStatus]]] = []
    for topic, sources in by_topic.items():
        active = sorted((one for one in sources if not one.is_retired), key=lambda one: _rank(one, now_ms))
        yield from _collect_topic(topic, active, len(sources) - len(active), now_ms)
        yield from _collect_partitions(topic, sources)
        rankings.append([(topic, one) for one in active[:SOURCE_SERIES_MAX]])
    # The topics take turns, so that a large one does not hide the worst sources of the others.
    in_turns = filter(None, chain.from_iterable(zip_longest(*rankings)))
    for topic, source in islice(in_turns, SOURCE_SERIES_MAX):
        yield from _collect_source(topic, source, now_ms)


def _get_contact_ms(source: SourceStatus) -> int:
    return source.registered_ms if source.contact_ms is None else source.contact_ms


def _get_watermark_ms(source: SourceStatus) -> int:
    """Return a source's watermark. One that has never delivered holds its topic at the time of its registration."""
    return source.registered_ms if source.watermark_ms is None else source.watermark_ms


def _compute_age_s(then_ms: int, now_ms: int) -> float:
    return max(0, now_ms - then_ms) / 1_000


def _rank(source: SourceStatus, now_ms: int) -> tuple[int, int, str]:
    """Order sources worst first, by nothing that changes with each delivery, or each scrape would create series."""
    if now_ms - (contact_ms := _get_contact_ms(source)) >= OVERDUE_MS:
        return 0, contact_ms, source.name
    if now_ms - _get_watermark_ms(source) >= OVERDUE_MS:
        return 1, 0, source.name
    return 2 if source.gap_offset_count else 3, 0, source.name


def _collect_topic(
    topic: str, active: Sequence[SourceStatus], retired_count: int, now_ms: int
) -> Iterator[MetricSample]:
    holding_count = sum(one.is_holding for one in active)
    counts = {"holding": holding_count, "not_holding": len(active) - holding_count, "retired": retired_count}
    for state, count in counts.items():
        labels = {"state": state, "topic": topic}
        yield MetricSample(name="topic_sources", help="Sources of a topic, by state.", value=count, labels=labels)
    silence_s = _compute_age_s(min(map(_get_contact_ms, active), default=now_ms), now_ms)
    lag_s = _compute_age_s(min(map(_get_watermark_ms, active), default=now_ms), now_ms)
    for name, text, value in (
        ("silence_max_seconds", "Longest time since a source's last contact.", silence_s),
        ("watermark_lag_max_seconds", "Age of the lowest watermark of a source.", lag_s),
        ("backlog_records", "Records that sources last reported as unsent.", sum(one.backlog_count for one in active)),
    ):
        yield MetricSample(name=f"topic_source_{name}", help=text, value=value, labels={"topic": topic})


def _collect_partitions(topic: str, sources: Sequence[SourceStatus]) -> Iterator[MetricSample]:
    delivered, late, gaps = Counter[int](), Counter[int](), Counter[int]()
    for source in sources:
        delivered[source.partition] += source.delivered_count
        late[source.partition] += source.late_count
        gaps[source.partition] += source.gap_offset_count
    for name, text, counts in (
        ("delivered_records", "Records that sources have delivered to a partition.", delivered),
        ("late_records", "Delivered records that were late.", late),
        ("gap_offsets", "Offsets that sources will never deliver.", gaps),
    ):
        for partition, count in counts.items():
            labels = {"partition": str(partition), "topic": topic}
            yield MetricSample(name=f"topic_source_{name}", help=text, value=count, is_counter=True, labels=labels)


def _collect_source(topic: str, source: SourceStatus, now_ms: int) -> Iterator[MetricSample]:
    labels = {"source": source.name, "topic": topic}
    silence_s, lag_s = (_compute_age_s(get(source), now_ms) for get in (_get_contact_ms, _get_watermark_ms))
    for name, text, value, is_counter in (
        ("silence_seconds", "Time since the source's last contact.", silence_s, False),
        ("watermark_lag_seconds", "Age of the source's watermark.", lag_s, False),
        ("holding", "1 if the topic's watermark would wait for the source.", source.is_holding, False),
        ("backlog_records", "Records that the source last reported as unsent.", source.backlog_count, False),
        ("delivered_records", "Records that the source has delivered.", source.delivered_count, True),
        ("late_records", "Delivered records that were late.", source.late_count, True),
        ("gap_offsets", "Offsets that the source will never deliver.", source.gap_offset_count, True),
    ):
        yield MetricSample(name=f"source_{name}", help=text, value=value, is_counter=is_counter, labels=labels)
