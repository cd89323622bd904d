"""The Splits screen: time splits, partitions, and sealing after a confirmation."""

import re

import msgspec
import pytest
from playwright.sync_api import Page, Route, expect

from sharding.api.remote import RemoteTopicStatus
from tests.support.server_process import NodeProcess

from .conftest import CreateTopic, Open
from .sample_node import BEGIN_MS

pytestmark = pytest.mark.clients


@pytest.fixture
def page(open_page: Open) -> Page:
    return open_page("#/splits?topic=trades")


def test_splits_and_partitions_are_shown_and_the_keyboard_zooms_in_on_a_split(page: Page) -> None:
    expect(page.locator("#tracks rect.historic")).to_have_count(2)
    expect(page.locator("#tracks rect.open")).to_have_count(1)
    rows = page.locator("#below [role=row][aria-rowindex]")
    expect(rows).to_have_count(4)
    expect(rows.nth(1)).to_contain_text("node 1")

    picture = page.get_by_role("application", name=re.compile("time splits"))
    picture.focus()
    page.keyboard.press("ArrowRight")
    expect(page.locator("#said")).to_contain_text("split 0, sealed")
    page.keyboard.press("Enter")
    page.wait_for_function("() => /from=\\d+/.test(location.hash)")


def test_the_open_split_is_sealed_only_after_a_confirmation(
    create_topic: CreateTopic, open_page: Open, filled: NodeProcess
) -> None:
    def states() -> list[str]:
        return [one["state"] for one in filled.get_json("/api/v1/topics/orders/splits")["splits"]]

    def produce(at_ms: int) -> None:
        filled.post_json("/api/v1/topics/orders/records", {"records": [{"value": {"n": 1}, "timestamp": at_ms}]})

    create_topic("orders", schema={"n": "long"})
    produce(BEGIN_MS)
    filled.post_json("/api/v1/topics/orders/splits/seal", {})
    produce(BEGIN_MS + 60_000)
    page = open_page("#/splits?topic=orders")
    before = states()
    page.get_by_role("button", name="Seal split 1 now").click()
    page.get_by_role("button", name="Cancel").click()
    assert states() == before
    page.get_by_role("button", name="Seal split 1 now").click()
    page.get_by_role("button", name="Seal", exact=True).click()
    expect(page.locator("#tracks rect.historic")).to_have_count(2)
    assert states() == ["historic"] * 2 + ["open"]
    expect(page.get_by_role("button", name=re.compile("Seal split"))).to_have_count(0)


def test_evicted_splits_upload_lag_and_upload_errors_are_shown(tab: Page, open_page: Open) -> None:
    def evict_first_split(route: Route) -> None:
        found = route.fetch().json()
        found["splits"][0]["storage"] = "remote"
        route.fulfill(json=found)

    def fail_uploads(route: Route) -> None:
        topic = RemoteTopicStatus(
            topic="trades", object_count=1, stored_bytes=9, lag_bytes=500, lag_ms=120_000, errors=["<b>denied</b>"]
        )
        route.fulfill(json=route.fetch().json() | {"url": "s3://history/demo", "topics": [msgspec.to_builtins(topic)]})

    tab.route("**/topics/trades/splits", evict_first_split)
    tab.route("**/cluster/remote", fail_uploads)
    page = open_page("#/splits?topic=trades")
    expect(page.locator("#tracks")).to_contain_text("1 local, 0 uploaded, 1 only remote")
    expect(page.locator("#tracks rect.historic").first).to_contain_text("split 0, sealed, only remote")

    panel = open_page("#/cluster").get_by_role("region", name="object store")
    expect(panel).to_contain_text("trades: 500 bytes to upload, waiting for 2 m")
    expect(panel).to_contain_text("Topic trades: <b>denied</b>")
    tab.unroute_all(behavior="ignoreErrors")
