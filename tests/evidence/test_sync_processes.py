"""Edge sync between processes over HTTPS: the benchmarks, each at a small size."""

from pathlib import Path

import pytest

from benchmarks import sync_backlog, sync_slow_link, sync_sources

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(600)]


def test_a_backlog_takes_at_most_25_bytes_per_event_on_the_wire(tmp_path: Path) -> None:
    result = sync_backlog.measure(tmp_path, 50_000)
    assert result.value_bytes == pytest.approx(112, abs=1)
    assert 0 < result.wire_bytes <= 25


def test_no_event_of_many_sources_is_late(tmp_path: Path) -> None:
    result = sync_sources.measure(tmp_path, sync_sources.Workload(source_count=20, seconds=2, period_s=1))
    assert len(result.delays_s) > 0
    assert result.late_count == 0


def test_an_edge_catches_up_over_a_slow_link(tmp_path: Path) -> None:
    workload = sync_slow_link.Workload(latency_ms=50, backlog_count=500, large_bytes=16_000)
    result = sync_slow_link.measure(tmp_path, workload)
    assert result.event_count > workload.backlog_count
    assert 0 < result.utilization <= 1
