"""The Cluster screen: nodes, disk usage and cluster events."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

from .conftest import Open

pytestmark = pytest.mark.clients


@pytest.fixture
def page(open_page: Open) -> Page:
    return open_page("#/cluster")


def test_the_state_and_disk_usage_of_a_node_and_the_events_of_the_cluster_are_shown(page: Page) -> None:
    expect(page.get_by_role("heading", name="Cluster", exact=True)).to_be_visible()
    row = page.get_by_role("row", name=re.compile("node 1"))
    expect(row.first).to_contain_text("live")
    expect(row.first.get_by_role("img")).to_have_attribute("aria-label", re.compile("Parquet files"))
    disk_usage = page.get_by_role("grid", name="disk usage by topic")
    expect(disk_usage).to_contain_text("trades")

    rows = page.get_by_role("grid", name="cluster events").get_by_role("row")
    expect(rows.last).to_contain_text("node 1 started")
    expect(rows.filter(has_text="trades: split 1 sealed")).to_have_count(1)


def test_moves_are_shown_with_their_reasons_as_text(tab: Page, open_page: Open, filled: NodeProcess) -> None:
    cluster = filled.get_json("/api/v1/cluster")
    cluster["nodes"].append({**cluster["nodes"][0], "node_id": 2, "rack": "zone-b"})
    load = {"node_id": 1, "is_draining": True, "load_cores": 0.125, "cores": 0.5}
    move = {"kind": "replica", "shards": [3, 4], "topics": ["trades"], "source": 1, "destination": 2}
    move |= {"size_bytes": 5_000, "reason": "<b>Node 1</b> is being drained.", "started_ms": None}
    status = {"is_enabled": False, "nodes": [load], "running": [move], "planned": [], "pinned_shards": []}
    tab.route("**/api/v1/cluster", lambda route: route.fulfill(json=cluster))
    tab.route("**/api/v1/cluster/balance", lambda route: route.fulfill(json=status | {"obstacles": ["No room."]}))
    page = open_page("#/cluster")
    expect(page.get_by_role("region", name="nodes")).to_contain_text(re.compile("draining.*25.0%.*zone-b"))
    moves = page.get_by_role("region", name="moves under way")
    expect(moves).to_contain_text(re.compile("balancing is off.*shards 3, 4.*5.0 kB.*<b>Node 1</b>.*trades.*No room"))


def test_disk_usage_is_plotted_by_event_time_and_the_topic_list_returns_afterwards(
    page: Page, filled: NodeProcess
) -> None:
    expect(page.get_by_text("No file on this node has events in this time range.")).to_be_visible()
    page.goto(f"http://{filled.http}/#/cluster?from=2026-01-05&to=2026-01-06")
    expect(page.locator("#tracks g rect").first).to_be_visible()
    expect(page.get_by_text("This time range is older than the recorded history.")).to_be_visible()

    page.get_by_role("link", name="Stream").click()
    expect(page.locator("#topics button").first).to_be_visible()


def test_a_killed_node_is_shown_as_down(tab: Page, tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        cluster.start()
        tab.goto(f"http://{cluster.nodes[1].http}/#/cluster")
        rows = tab.get_by_role("region", name="nodes").locator("tbody tr")
        expect(rows).to_have_count(3)
        cluster.nodes[3].kill()
        row = rows.nth(2)
        expect(row).to_contain_text("down for")
        expect(tab.get_by_role("region", name="moves under way")).to_contain_text("balancing is on")
        expect(tab.locator("#tracks line.gone")).to_have_count(1)
