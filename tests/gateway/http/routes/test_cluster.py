"""Cluster routes: event history, disk usage by time window, and partition placement."""

import sys

import pytest

from tests.gateway.http.test_app import API, ApiHarness, assert_problem, get


def test_a_partition_reports_its_replicas_and_which_one_lags() -> None:
    api = ApiHarness()
    found = get(f"{API}/topics/t/partitions", api=api).json()
    assert [one["partition"] for one in found["partitions"]] == [0, 1, 2]
    first = found["partitions"][0]
    assert (first["shard_id"], first["leader_id"], first["last_ms"], first["holds_watermark"]) == (1, 7, 9, False)
    assert {one["node_id"]: one["behind"] for one in first["replicas"]}[7] == 0
    assert found["leaders"] == [{"shard_id": 1, "term": 3, "leader_id": 7, "since_ms": 35}]
    assert found["may_alter"] is True
    assert_problem(get(f"{API}/topics/none/partitions", api=api), 404, "none")


def test_a_missing_extra_is_listed_with_the_command_that_installs_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "avro", None)
    missing = get(f"{API}/cluster").json()["missing_extras"]
    assert list(missing) == ["registry"]
    assert ".[registry]" in missing["registry"]


def test_cluster_events_are_listed_with_their_subjects() -> None:
    found = get(f"{API}/cluster/chronicle").json()
    assert found["since_ms"] == 30
    assert found["notes"] == [{"at_ms": 40, "kind": "moved", "shard_id": 1, "replicas": [7, 8]}]


def test_disk_usage_is_reported_in_aligned_windows() -> None:
    found = get(f"{API}/cluster/disk/times", "from=ms:1500&to=ms:3001&every=1s").json()
    assert [one["window_start"] for one in found["windows"]] == [1000, 2000, 3000]
    assert found["windows"][0] == {"window_start": 1000, "window_end": 2000, "run": 5, "pack": 0, "log": 1}


def test_the_number_of_disk_usage_windows_is_limited() -> None:
    path = f"{API}/cluster/disk/times"
    assert_problem(get(path, "every=1s"), 400, "from")
    assert_problem(get(path, "from=now-1h"), 400, "every")
    assert_problem(get(path, "from=now-1h&every=1s"), 400, "3600 windows")
    assert_problem(get(path, "from=now&to=now-1h&every=1s"), 400, "windows")
