"""The edge's metrics and health reasons of edge sync."""

from types import SimpleNamespace as Fake

from sharding.api.sync import SyncCause, SyncCounts, SyncProblem, SyncState
from timesplit.observability.readiness import find_stopped_channels
from timesplit.observability.sync_metrics import collect_sync_metrics


def channel(state, cause=None):
    problem = cause and SyncProblem(cause=SyncCause(cause), message="secret failed", next_step="skip secret")
    return Fake(state=SyncState(state), problem=problem)


def status(*channels):
    totals = {"unsent_count": 5, "unsent_bytes": 600, "oldest_unsent_ms": 1_000, "gap_offset_count": 7}
    return Fake(topic="secret", channels=channels, **totals)


def test_the_metrics_count_channels_by_state_and_cause():
    statuses = [status(channel("sending"), channel("blocked", "tls"), channel("blocked", "tls"))]
    counts = SyncCounts(delivery_count=1, record_count=2, wire_bytes=3, failure_count=4)
    found = {(one.name, *one.labels.values()): one.value for one in collect_sync_metrics(statuses, counts, 9_000)}
    assert found["sync_channels", "diverged", "secret"] == 0
    assert {key: value for key, value in found.items() if value} == {
        ("sync_channels", "sending", "secret"): 1,
        ("sync_channels", "blocked", "secret"): 2,
        ("sync_problems", "tls", "secret"): 2,
        ("sync_unsent_records", "secret"): 5,
        ("sync_unsent_bytes", "secret"): 600,
        ("sync_oldest_unsent_seconds", "secret"): 8,
        ("sync_gap_offsets", "secret"): 7,
        ("sync_deliveries",): 1,
        ("sync_delivered_records",): 2,
        ("sync_wire_bytes",): 3,
        ("sync_failures",): 4,
    }


def test_health_reports_each_cause_that_needs_an_operator_and_names_no_topic():
    statuses = [
        status(channel("blocked", "credentials"), channel("offline", "unreachable"), channel("paused")),
        status(channel("blocked", "credentials"), channel("diverged", "diverged")),
    ]
    credentials, diverged = (one.what for one in find_stopped_channels(statuses))
    assert "2 channels (cause: credentials)" in credentials
    assert "1 channel (cause: diverged)" in diverged
    assert "timesplit sync status" in diverged
    assert "secret" not in credentials + diverged
