"""Mirrors in the console, in a real Chromium."""

import pytest
from playwright.sync_api import expect

from sharding.api.mirrors import MirrorMark
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import NodeClient
from timesplit.mirrors.target import MirrorTarget

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


@pytest.fixture
def target(filled):
    yield MirrorTarget(NodeClient(NodeTarget(filled.http)))
    filled.delete("/api/v1/topics/copied")


def test_a_mirror_shows_when_it_was_caught_up_and_offers_no_writes_until_its_promotion(target, open_page):
    topic = target.follow("copied", "kafka-one", "id", [0], {})
    page = open_page("#/manage?topic=copied&part=partitions")
    panel, item = page.locator("#mirror"), page.locator("#topics button:has-text('copied')")
    expect(panel).to_contain_text("kafka-one")
    expect(panel.locator("b")).to_have_text("never")
    expect(item).to_contain_text("behind")
    expect(page.locator("#below")).to_contain_text("end offset")
    expect(page.locator("#below button")).to_have_count(0)
    expect(page.locator("#own .joined button")).to_have_count(3)
    target.load([MirrorMark(topic.topic_id, target.read_clock_ms())])
    expect(item).to_contain_text("mirror")
    expect(panel.locator("b")).to_contain_text(":")
    target.promote("copied", [0])
    expect(panel).to_be_hidden()
    expect(page.locator("#own .joined button")).to_have_count(5)
