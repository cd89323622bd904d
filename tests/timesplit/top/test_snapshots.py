"""`timesplit top` computes rates between two cluster snapshots, also across node restarts and failures."""

import math

import pytest

from timesplit.commands.top_screen import make_report, render_screen
from timesplit.top.snapshots import (
    BYTES_IN,
    REQUESTS,
    ClusterSnapshot,
    GroupSnapshot,
    NodeSnapshot,
    make_group_rows,
    make_node_rows,
    make_topic_rows,
    sum_samples,
)


def node(node_id: int, at_s: float = 0.0, **metrics: float) -> NodeSnapshot:
    named = {{"bytes_in": BYTES_IN, "requests": REQUESTS}.get(name, name): value for name, value in metrics.items()}
    return NodeSnapshot(node_id=node_id, http=f"h:{node_id}", at_s=at_s, response_ms=1.25, metrics=named)


def make_snapshot(
    at_s: float, *nodes: NodeSnapshot, bounds: dict | None = None, groups: tuple[GroupSnapshot, ...] = ()
) -> ClusterSnapshot:
    return ClusterSnapshot(cluster_id="c", at_s=at_s, nodes=nodes, bounds=bounds or {}, groups=groups)


BEFORE = make_snapshot(10, node(1, 10, bytes_in=100, requests=5), node(2, 10, bytes_in=900), node(3, 10, bytes_in=1))
AFTER = make_snapshot(
    12, node(2, 12, bytes_in=50), node(3), node(1, 14, bytes_in=300, requests=5), node(4, 12, bytes_in=7)
)


def test_rates_cover_the_interval_between_snapshots() -> None:
    rows = {row["node"]: row for row in make_node_rows(AFTER, BEFORE)}
    assert list(rows) == [1, 2, 3, 4]
    assert (rows[1]["in_bytes_per_s"], rows[1]["requests_per_s"]) == (50, 0)


def test_restarted_unreachable_and_new_nodes_have_no_rate() -> None:
    rows = {row["node"]: row for row in make_node_rows(AFTER, BEFORE)}
    assert [rows[number]["in_bytes_per_s"] for number in (2, 3, 4)] == [None] * 3
    assert [rows[number]["state"] for number in (2, 3, 4)] == ["live", "not reached", "live"]
    assert all(row["in_bytes_per_s"] is None for row in make_node_rows(AFTER, None))


@pytest.mark.parametrize(
    ("since_then", "most_ms"),
    [([100, 100, 100], 9.9), ([0, 100, 100], 99.1), ([0, 0, 100], 100), ([0, 0, 0], None), ([98, 100, 100], 55)],
)
def test_p99_latency_covers_the_interval_between_snapshots(since_then: list, most_ms: float | None) -> None:
    def at(counts: list) -> NodeSnapshot:
        durations = {"produce": dict(zip((0.01, 0.1, math.inf), counts, strict=True))}
        return NodeSnapshot(node_id=1, http="h", metrics={REQUESTS: 1}, durations=durations)

    before = [7, 8, 9]
    after = [one + more for one, more in zip(before, since_then, strict=True)]
    assert make_node_rows(make_snapshot(2, at(after)), make_snapshot(1, at(before)))[0]["produce_p99_ms"] == most_ms


def test_the_state_lists_the_problems_of_a_node() -> None:
    unhealthy = node(1, timesplit_disk_state=2, timesplit_memory_state=3, timesplit_damaged_files=1)
    assert make_node_rows(make_snapshot(0, unhealthy), None)[0]["state"] == "disk full, memory full, damaged files"


def test_topics_with_most_records_a_second_come_first() -> None:
    before = make_snapshot(0, bounds={("quiet", 0): (0, 900), ("busy", 0): (5, 10), ("busy", 1): (0, 0)})
    after = make_snapshot(
        2, bounds={("quiet", 0): (0, 900), ("busy", 0): (7, 14), ("busy", 1): (0, 2), ("new", 0): (0, 3)}
    )
    assert make_topic_rows(after, before) == [
        {"topic": "busy", "records_per_s": 3, "records": 9},
        {"topic": "quiet", "records_per_s": 0, "records": 900},
        {"topic": "new", "records_per_s": None, "records": 3},
    ]


def test_groups_that_are_furthest_behind_come_first() -> None:
    def group(name: str, lag: int | None) -> GroupSnapshot:
        return GroupSnapshot(name=name, state="Stable", members=1, lag=lag)

    seen = make_snapshot(0, groups=(group("gone", None), group("near", 0), group("far", 6)))
    assert [(row["group"], row["lag"]) for row in make_group_rows(seen)] == [("far", 6), ("near", 0), ("gone", None)]


def test_the_json_report_keeps_its_released_keys() -> None:
    group = GroupSnapshot(name="billing", state="Stable", members=1, lag=6)
    snapshot = ClusterSnapshot(
        cluster_id="c",
        at_s=0,
        nodes=[node(1, requests=5)],
        bounds={("trades", 0): (0, 10)},
        groups=[group],
        omitted_groups=2,
    )
    assert make_report(snapshot, None) == {
        "cluster_id": "c",
        "nodes": [
            {
                "node": 1,
                "state": "live",
                "in_bytes_per_s": None,
                "out_bytes_per_s": None,
                "requests_per_s": None,
                "http_rows_per_s": None,
                "produce_p99_ms": None,
                "fetch_p99_ms": None,
                "connections": None,
                "answer_ms": 1.2,
                "memory_bytes": None,
                "disk_free_bytes": None,
                "http": "h:1",
            }
        ],
        "topics": [{"topic": "trades", "records_per_s": None, "records": 10}],
        "groups": [{"group": "billing", "state": "Stable", "members": 1, "lag": 6}],
        "groups_left_out": 2,
    }


def test_a_metric_is_the_sum_of_its_series() -> None:
    assert sum_samples([("a", 1), ("b", 2), ("a", 3)]) == {"a": 4, "b": 2}


def test_columns_keep_their_order_if_the_first_node_is_down() -> None:
    head = render_screen(
        make_snapshot(0, NodeSnapshot(node_id=1, http="h:1"), node(2)), None, columns=None, rows=None, title="now"
    )[2]
    assert head.split() == ["node", "state", "http", "ms", "http"]


def test_a_small_terminal_has_the_nodes_and_some_of_the_rest() -> None:
    bounds = {(f"topic{number}", 0): (0, number) for number in range(100)}
    lines = render_screen(make_snapshot(0, node(1), bounds=bounds), None, columns=40, rows=20, title="now")
    assert len(lines) <= 20
    assert all(len(line) <= 40 for line in lines if "Too narrow" not in line)
    assert any(line.startswith("topic99") for line in lines)
    assert (
        len(render_screen(make_snapshot(0, node(1), bounds=bounds), None, columns=None, rows=None, title="now")) > 100
    )
