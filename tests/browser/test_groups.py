"""The Groups screen: consumer lag, lag history, and resetting offsets with undo."""

import re
from collections.abc import Iterator

import pytest
from confluent_kafka import Consumer
from playwright.sync_api import Page, expect

from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

from .conftest import CreateTopic, Open
from .pointer import get_box, press
from .sample_node import BEGIN_MS, SPLIT_MS

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


def reset_offsets(node: NodeProcess, group: str, **body: object) -> None:
    node.post_json(f"/api/v1/groups/{group}/offsets", body)


def committed(node: NodeProcess, group: str) -> list[int]:
    return [one["committed"] for one in node.get_json(f"/api/v1/groups/{group}")["offsets"]]


@pytest.fixture(scope="module")
def grouped(filled: NodeProcess) -> Iterator[NodeProcess]:
    """Create three groups: `early` has read 90 minutes of `trades`, `ready` all of it, and `weather` another topic."""
    reset_offsets(filled, "early", to=BEGIN_MS + SPLIT_MS, topics={"trades": None})
    reset_offsets(filled, "ready", to="latest", topics={"trades": None})
    reset_offsets(filled, "weather", to="earliest", topics={"weather": None})
    yield filled
    for group in ("early", "ready", "weather"):
        filled.delete(f"/api/v1/groups/{group}")


@pytest.fixture
def screen(grouped: NodeProcess, open_page: Open) -> Page:
    """Open the screen with the group `early` selected."""
    assert grouped.http
    page = open_page("#/groups?topic=trades&group=early")
    page.wait_for_selector("#places")
    return page


def test_groups_are_shown_in_the_sidebar_and_on_the_time_axis(screen: Page) -> None:
    expect(screen.locator("#groups button span")).to_have_text(["early", "ready", "weather"])
    expect(screen.locator("#groups button[aria-current=true]")).to_contain_text("early")
    expect(screen.locator("#title h2")).to_have_text("early")
    expect(screen.locator("#own")).to_contain_text(re.compile(r"reads trades.*behind.*lag [\d,]+ records.*no members"))
    expect(screen.locator("#places text.name")).to_have_count(2)
    expect(screen.locator("#behind")).to_contain_text("Lag history of early")
    screen.locator("#groups button", has_text="weather").click()
    expect(screen.locator("#own")).to_contain_text("reads weather")
    screen.locator("#screens a", has_text="Stream").click()
    expect(screen.locator("#topics button span").first).to_have_text("empty.stream")


def test_assigned_partitions_without_a_commit_show_their_lag(grouped: NodeProcess, open_page: Open) -> None:
    consumer = Consumer({"bootstrap.servers": grouped.kafka, "group.id": "unread", "enable.auto.commit": False})
    consumer.subscribe(["trades"])
    try:
        wait_until(lambda: consumer.poll(0.1) or consumer.assignment(), what="the assignment")
        ends = [end for _, end in grouped.get_json("/api/v1/topics/trades")["offsets"]]
        page = open_page("#/groups?topic=trades&group=unread")
        expect(page.locator("#own")).to_contain_text(f"lag {sum(ends):,} records")
        expect(page.get_by_label("partitions")).to_contain_text(f"\N{EN DASH}{ends[0]:,}{ends[0]:,}")
        page.goto("about:blank")
    finally:
        consumer.close()
        grouped.delete("/api/v1/groups/unread")


def test_a_typed_reset_is_previewed_applied_and_undone(screen: Page, grouped: NodeProcess) -> None:
    before = committed(grouped, "early")
    screen.get_by_role("textbox", name="Reset offsets").fill("earliest")
    screen.keyboard.press("Enter")
    confirm_button = screen.locator("#moves button.main")
    expect(confirm_button).to_have_text(f"Read {sum(before):,} records again")
    assert committed(grouped, "early") == before
    confirm_button.click()
    expect(screen.locator("#moves")).to_contain_text("The offsets were reset")
    assert committed(grouped, "early") == [0, 0, 0]
    screen.get_by_role("button", name="Undo").click()
    expect(screen.get_by_role("button", name="Undo")).to_have_count(0)
    assert committed(grouped, "early") == before


def test_a_group_is_dragged_on_the_axis(screen: Page) -> None:
    wide = get_box(screen, "#places svg")
    _, y = press(screen, "#places .knob")
    screen.mouse.move(wide["x"] + wide["width"] * 0.8, y, steps=4)
    screen.mouse.up()
    expect(screen.locator("#moves button.main")).to_have_text(re.compile(r"Skip [\d,]+ records"))
    expect(screen.get_by_role("textbox", name="Reset offsets")).to_have_value(re.compile(r"^2026-01-05 1\d:"))
    screen.get_by_role("button", name="Cancel").click()
    expect(screen.locator("#moves button.main")).to_have_count(0)


def test_partial_input_survives_a_refresh_and_an_invalid_time_is_reported(screen: Page) -> None:
    field = screen.get_by_role("textbox", name="Reset offsets")
    field.fill("yester")
    with screen.expect_response(re.compile(r"/api/v1/groups$")):
        pass
    expect(field).to_have_value("yester")
    expect(field).to_be_focused()
    screen.keyboard.press("Enter")
    expect(screen.locator("#refusal-aim")).to_contain_text("'yester' is not a valid time")


def test_a_topic_without_groups_shows_a_hint_and_an_unknown_group_is_reported(
    screen: Page, grouped: NodeProcess
) -> None:
    screen.evaluate("() => { location.hash = '#/groups?topic=log-lines'; }")
    expect(screen.locator("#own")).to_contain_text("No group has read log-lines yet")
    expect(screen.locator("#own pre")).to_contain_text("-G my-app log-lines")
    expect(screen.locator("#groups button[aria-current=true]")).to_have_count(0)

    screen.goto(f"http://{grouped.http}/#/groups?topic=trades&group=nobody")
    expect(screen.locator("#own")).to_contain_text("Group nobody not found")


def test_a_group_without_members_shows_its_lag(create_topic: CreateTopic, screen: Page, grouped: NodeProcess) -> None:
    create_topic("notes")
    record = {"value": "x", "timestamp": BEGIN_MS}
    grouped.post_json("/api/v1/topics/notes/records", {"records": [record] * 5})
    reset_offsets(grouped, "left", to="latest", topics={"notes": None})
    grouped.post_json("/api/v1/topics/notes/records", {"records": [record] * 3})
    expect(screen.locator("#groups button", has_text="left")).to_contain_text("lag 3")
    grouped.delete("/api/v1/groups/left")
    summarize = "async (group) => (await import('/static/group_progress.js')).summarizeLag(group).note"
    topics = [{"lag": 0, "behind_ms": 0}, {"lag": None, "behind_ms": None}]
    assert screen.evaluate(summarize, {"topics": topics, "member_count": 1}) == "lag unknown"
