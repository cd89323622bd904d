"""The Stream screen in a real Chromium: it matches the API's results and responds to user input."""

import json
from collections.abc import Callable, Iterator
from itertools import pairwise
from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import Page, expect

from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled

from .conftest import Open
from .pointer import get_box, press

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


def view_state(page: Page) -> dict[str, str]:
    """Return the view state that is stored in the URL."""
    return {name: values[0] for name, values in parse_qs(urlsplit(page.url).fragment.partition("?")[2]).items()}


def rows(page: Page) -> list[list[str]]:
    """Return the cells of the visible rows."""
    return page.locator(".rows .body .row").evaluate_all(
        "all => all.map(row => [...row.querySelectorAll('[role=gridcell]')].map(cell => cell.textContent))"
    )


def visible_positions(page: Page) -> tuple[int, list[str]]:
    """Return the index of the first visible row, and each visible row's partition and offset, in one step."""
    return page.locator(".rows .body .row").evaluate_all(
        "all => [all[0].ariaRowIndex - 2, all.map(row => row.lastChild.textContent)]"
    )


def title_text(page: Page) -> str:
    return page.locator("#title").inner_text().replace("\n", " ")


def drag(page: Page, start: float, end: float) -> None:
    box = get_box(page, "#tracks svg.track")
    left, width, y = box["x"] + 62, box["width"] - 76, box["y"] + box["height"] / 2
    page.mouse.move(left + width * start, y)
    page.mouse.down()
    page.mouse.move(left + width * end, y, steps=4)
    page.mouse.up()


def refresh(page: Page) -> None:
    """Trigger the refresh that the console otherwise runs every two seconds."""
    page.evaluate("() => window.dispatchEvent(new Event('resize'))")


def refresh_and_wait(page: Page) -> None:
    """Trigger a refresh and wait until it is complete. A refresh draws the title at its start and at its end."""
    page.evaluate(
        """() => new Promise((resolve) => {
          let count = 0;
          const seen = new MutationObserver(() => ++count === 3 && resolve());
          seen.observe(document.querySelector("#title"), { childList: true });
          dispatchEvent(new Event("resize"));
        })"""
    )


@pytest.fixture
def live(filled: NodeProcess) -> Iterator[Callable[[int], object]]:
    """Create the topic `live` for one test, and yield a function that writes a number to it."""
    filled.post_json("/api/v1/topics", {"name": "live", "schema": {"n": "long"}})
    yield lambda n: filled.post_json("/api/v1/topics/live/records", {"records": [{"value": {"n": n}}]})
    filled.delete("/api/v1/topics/live")


def test_topics_counts_splits_and_the_watermark_match_the_node(page: Page, filled: NodeProcess) -> None:
    assert page.locator("#topics button span").all_text_contents() == ["empty.stream", "log-lines", "trades", "weather"]
    assert page.locator("#topics button small").all_text_contents() == ["0", "100", "4,500", "20"]
    assert page.locator("#topics button[aria-current=true] span").inner_text() == "trades"
    assert page.title() == "trades · Stream · Timesplit"
    assert "4,500 records" in title_text(page)
    assert "3 partitions" in title_text(page)

    splits = filled.get_json("/api/v1/topics/trades/splits")["splits"]
    bars = page.locator("#strip rect.historic, #strip rect.open")
    assert bars.count() == len(splits) == 3
    assert page.locator("#strip path.watermark").count() == 1
    labels = page.locator("#strip text.mark").all_text_contents()
    assert labels[:2] == ["10:00", "10:30"]  # though the browser is in Tokyo
    assert "final up to 2026-01-05" in page.locator("#range").inner_text()


def test_a_topic_from_the_sidebar_opens_with_its_default_attribute(page: Page) -> None:
    show = page.locator("#own label", has_text="show").locator("select")
    show.select_option("-")
    expect(show).to_have_value("-")
    page.locator("#topics button", has_text="trades").click()
    expect(show).to_have_value("price")


def test_the_plot_has_one_bar_for_each_window_and_a_readout_for_the_pointer_and_the_keys(
    open_page: Open, filled: NodeProcess
) -> None:
    page = open_page("#/stream?topic=trades&by=-")
    path = page.locator(".calls a", has_text="aggregate").get_attribute("href")
    assert path is not None
    found = filled.get_json(path)["rows"]
    assert page.locator("#tracks rect.count").count() == len(found) > 100
    assert page.locator("#tracks path.band").count() >= 1

    box = get_box(page, "#tracks svg.track")
    page.mouse.move(box["x"] + box["width"] / 2, box["y"] + 30)
    page.wait_for_function(
        "() => /min [\\d.]+ +mean [\\d.]+ +max [\\d.]+.*events/.test(document.querySelector('.readout').textContent)"
    )
    page.locator("#tracks svg.track").first.focus()
    page.keyboard.press("ArrowRight")
    page.wait_for_function("() => /2026-01-05 .* events/.test(document.querySelector('#said').textContent)")


def test_dragging_zooms_in_and_the_back_button_zooms_out(page: Page) -> None:
    drag(page, 0.5, 0.6)
    page.wait_for_function("() => location.hash.includes('from=')")
    zoomed = view_state(page)
    length = int(zoomed["to"]) - int(zoomed["from"])
    assert length == pytest.approx(0.1 * 4.5 * 3_600_000, rel=0.05)
    page.keyboard.press("-")
    page.wait_for_function("old => !location.hash.includes(old)", arg=f"from={zoomed['from']}")
    assert int(view_state(page)["to"]) - int(view_state(page)["from"]) == pytest.approx(2 * length, rel=0.05)
    page.go_back()
    page.wait_for_function("old => location.hash.includes(old)", arg=f"from={zoomed['from']}")
    page.go_back()
    page.wait_for_selector(".range:has-text('all time')")


def test_a_range_is_typed_and_mistakes_are_explained(page: Page) -> None:
    page.keyboard.press("t")
    page.fill("#ranges [name=from]", "1767605400")
    page.click("#ranges button.main")
    expect(page.locator("#ranges [role=alert]")).to_contain_text("it is 1767605400000")
    page.fill("#ranges [name=from]", "2026-01-05 10:00")
    page.fill("#ranges [name=to]", "2026-01-05 10:30")
    page.click("#ranges button.main")
    page.wait_for_function("() => document.querySelector('.exact')?.textContent.includes('10:00:00 \\u2013 10:30:00')")
    page.wait_for_function("() => document.querySelector('#below .quiet').textContent.startsWith('502 ')")


def test_the_table_has_the_records_newest_first_down_to_the_last(page: Page, filled: NodeProcess) -> None:
    expected = filled.get_json("/api/v1/topics/trades/events?order=-time&format=json&columns=_partition,_offset")[
        "rows"
    ]
    positions = [f"{row['_partition']} · {row['_offset']}" for row in expected]

    def shows(firsts: range) -> bool:
        first, seen = visible_positions(page)
        return first in firsts and seen == positions[first : first + len(seen)]

    wait_until(lambda: shows(range(1)), what="the first rows are shown")
    page.locator(".rows").focus()
    page.keyboard.press("End")
    page.wait_for_selector(f'.rows .body .row[aria-rowindex="{len(positions) + 1}"] >> text="{positions[-1]}"')
    page.evaluate("() => { const rows = document.querySelector('.rows'); rows.scrollTop = rows.scrollHeight / 2; }")
    wait_until(lambda: shows(range(2_000, 2_500)), what="the middle rows are shown")


def test_user_scrolling_wins_over_table_scrolling_in_the_same_frame(page: Page) -> None:
    page.locator(".rows").evaluate(
        """rows => {
          rows.dispatchEvent(new KeyboardEvent("keydown", { key: "End" }));
          rows.scrollTop = rows.scrollHeight / 2;
        }"""
    )
    wait_until(lambda: 2_000 < visible_positions(page)[0] < 2_500, what="the middle rows are visible")


def test_the_range_menu_stays_open_if_a_refresh_occurs_during_the_click(page: Page) -> None:
    press(page, "#range .range")
    refresh_and_wait(page)
    page.mouse.up()
    refresh_and_wait(page)
    assert page.locator("#ranges").is_visible()


def test_a_drag_survives_a_refresh(open_page: Open) -> None:
    page = open_page("#/stream?topic=trades&from=1767605500000&to=1767605600000")
    x, y = press(page, "#strip svg")
    refresh_and_wait(page)
    page.mouse.move(x + 100, y)
    page.mouse.up()
    page.wait_for_function("() => !location.hash.includes('from=1767605500000')")


def test_an_expanded_menu_and_a_click_survive_a_refresh(page: Page) -> None:
    page.get_by_text("Download").click()
    refresh_and_wait(page)
    expect(page.locator(".download a", has_text="parquet")).to_be_visible()
    page.get_by_text("Download").click()

    press(page, "#topics li:last-child button")
    refresh_and_wait(page)
    page.mouse.up()
    expect(page.locator("#title h2")).to_have_text("weather")


def test_a_click_in_the_live_tail_opens_the_record_that_it_began_on(
    live: Callable[[int], object], open_page: Open
) -> None:
    live(11)
    page = open_page("#/stream?topic=live&tail=1")
    press(page, ".rows .body .row[aria-rowindex='2']")
    live(22)
    expect(page.locator(".rows")).to_have_attribute("aria-rowcount", "3")
    page.mouse.up()
    expect(page.locator(".rows [aria-selected=true] [role=gridcell]").nth(1)).to_have_text("11")


def test_a_record_is_opened_copied_and_remembered_by_a_link(page: Page) -> None:
    page.locator(".rows .body .row").nth(2).click()
    page.wait_for_selector(".detail dl")
    detail = page.locator(".detail")
    position = rows(page)[2][-1].split(" · ")
    assert f"-p {position[0]} -o {position[1]} -c 1" in detail.locator("pre").last.inner_text()
    page.click(".detail button:text-is('curl')")
    page.click(".detail button:text-is('copy')")
    page.wait_for_selector(".detail button:text-is('copied')")
    assert f"_offset={position[1]}" in page.evaluate("() => navigator.clipboard.readText()")
    link, time = page.url, detail.locator("h3").inner_text()
    page.goto("about:blank")
    page.goto(link)
    page.wait_for_selector(f'.detail h3:text-is("{time}")')
    page.keyboard.press("Escape")
    page.wait_for_selector(".detail", state="hidden")
    assert "rec" not in view_state(page)


def test_records_are_filtered_and_found_by_their_text(page: Page) -> None:
    field = "#own input[type=search]"
    page.fill(field, "symbol='ACME' and qty>=250")
    page.press(field, "Enter")
    page.wait_for_function("() => /^[1-9]\\d\\d records/.test(document.querySelector('#below .quiet').textContent)")
    wait_until(lambda: {row[1] for row in rows(page)} == {"ACME"}, what="only these are in the table")
    page.fill(field, "symbol not in ('ACME')")
    page.press(field, "Enter")
    wait_until(lambda: len({row[1] for row in rows(page)} - {"ACME"}) > 1, what="the other symbols are in the table")
    page.fill(field, "symbol between 'ACME' and 'ACME'")
    page.press(field, "Enter")
    wait_until(lambda: {row[1] for row in rows(page)} == {"ACME"}, what="only the range is in the table")
    tests = ["a is null", 'not ("a" IS NOT NULL)', "_offset not between 1 and 2"]
    restricted = page.evaluate(
        """async (filters) => {
          const { onlyLate, isCondition } = await import("/static/filter.js");
          return filters.map((where) => (isCondition(where, { a: "long" }) ? onlyLate({ where }).where : "text"));
        }""",
        ["a=1 OR b=2", "(a=1 or b=2)", "a='x or y'", "a in (1,2)", *tests, "logged in (3 times)", "user is null"],
    )
    kept = ["(a=1 OR b=2)", "(a=1 or b=2)", "a='x or y'", "a in (1,2)", *tests]
    assert restricted == [*(f"{one} and _late=true" for one in kept), "text", "text"]
    page.fill(field, "umbr")
    page.press(field, "Enter")
    page.wait_for_function("() => document.querySelector('#below .quiet').textContent.startsWith('1,500 records')")
    page.fill(field, "colour='red'")
    page.press(field, "Enter")
    page.wait_for_selector("#refusal-find:has-text('colour')")


def test_late_events_are_marked_and_shown_alone(page: Page, filled: NodeProcess) -> None:
    path = "/api/v1/topics/trades/events?where=_late=true&order=-time&format=json&columns=_partition,_offset"
    late = [f"{row['_partition']} · {row['_offset']}" for row in filled.get_json(path)["rows"]]
    assert len(late) == filled.get_json("/api/v1/topics/trades/watermark")["late_count"] > 0
    assert page.locator("#tracks path.late").count() > 0
    page.get_by_role("button", name=f"{len(late)} late").click()
    page.wait_for_function("() => document.querySelector('#below .quiet').textContent.includes('late record')")
    wait_until(lambda: [row[-1] for row in rows(page)] == late[: len(rows(page))], what="only these are in the table")
    assert all(row[0].endswith(" late") for row in rows(page))
    page.locator(".rows .body .row").first.click()
    page.wait_for_selector(".detail:has-text('arrived after the watermark')")
    page.get_by_role("button", name=f"{len(late)} late").click()
    page.wait_for_function("() => document.querySelector('#below .quiet').textContent.startsWith('4,500 records')")


def test_a_topic_begins_with_a_line_for_each_of_its_few_keys_and_one_group_is_chosen(page: Page) -> None:
    assert page.locator("#tracks .series").all_text_contents() == ["ACME", "INIT", "UMBR"]
    assert page.locator("#own label", has_text="by").locator("select").input_value() == "symbol"
    page.locator("#own label", has_text="by").locator("select").select_option(label="no grouping")
    page.wait_for_selector("#tracks path.band")
    assert page.locator("#tracks .series").count() == 0

    page.locator("#own label", has_text="by").locator("select").select_option("symbol")
    page.click("#own button:text-is('line')")
    page.wait_for_function("() => document.querySelectorAll('#tracks path.line').length >= 3")
    assert page.locator("#tracks .series").all_text_contents() == ["ACME", "INIT", "UMBR"]
    page.click("#tracks .series:text-is('INIT')")
    page.wait_for_function("() => document.querySelectorAll('#tracks .series[aria-pressed=true]').length === 1")
    page.click("#own button:text-is('candles')")
    page.wait_for_selector("#tracks .candle")
    assert view_state(page) == {"topic": "trades", "by": "symbol", "as": "candles", "one": "INIT"}


def test_few_events_are_shown_one_by_one(open_page: Open) -> None:
    page = open_page("#/stream?topic=weather")
    page.wait_for_function("() => document.querySelectorAll('#tracks circle.dot').length === 20")
    page.locator("#own label", has_text="show").locator("select").select_option("temperature (C)")
    page.wait_for_function("() => location.hash.includes('temperature')")
    page.wait_for_function("() => document.querySelectorAll('#tracks circle.dot').length === 20")


def test_topics_without_schema_or_events_are_shown_too(page: Page) -> None:
    page.click("#topics button:has-text('log-lines')")
    page.wait_for_selector(".rows .body .row:has-text('line 99')")
    page.click("#topics button:has-text('empty.stream')")
    page.wait_for_selector(".rows .body .none")
    assert "0 records" in title_text(page)
    assert "-t empty.stream" in page.locator("#tracks pre").inner_text()


def test_an_empty_range_links_to_the_newest_event(open_page: Open) -> None:
    page = open_page("#/stream?topic=trades&from=2026-03-01&to=2026-03-02")
    page.wait_for_selector("#tracks:has-text('The newest event is at 2026-01-05 13:59')")
    page.click("#tracks button:text-is('Go to newest event')")
    page.wait_for_selector("#tracks svg.track")


def test_new_events_appear_automatically_in_the_live_tail(live: Callable[[int], object], open_page: Open) -> None:
    page = open_page("#/stream?topic=live")
    page.keyboard.press("l")
    page.wait_for_function("() => location.hash.includes('tail=1')")
    large = 2**62 + 1
    live(large)
    page.wait_for_selector(f".rows .body .row:has-text('{large}')")
    page.wait_for_selector("#topics button:has-text('live') small:text-is('1')")


def test_the_live_tail_reconnects_after_a_failure(live: Callable[[int], object], open_page: Open) -> None:
    page = open_page("#/stream?topic=live")
    page.route("**/events?follow=true*", lambda route: route.fulfill(status=204))
    page.keyboard.press("l")
    page.wait_for_selector(".tag:text-is('waiting for the node')")
    page.unroute("**/events?follow=true*")
    live(77)
    page.wait_for_selector(".rows .body .row:has-text('77')")
    page.wait_for_selector(".tag:text-is('waiting for the node')", state="detached")


def test_an_error_of_the_api_is_shown_and_goes_away(page: Page) -> None:
    # Fake the error inside the page, because the browser logs its own error for a failed network response.
    problem = json.dumps({"title": "NOT_LEADER_OR_FOLLOWER", "detail": "the leader moved"})
    page.evaluate(
        """problem => {
          const headers = { "Content-Type": "application/problem+json" };
          window.real = window.fetch;
          window.fetch = async () => new Response(problem, { status: 503, headers });
        }""",
        problem,
    )
    refresh(page)
    page.wait_for_selector("#problem:has-text('NOT_LEADER_OR_FOLLOWER: the leader moved')")
    page.evaluate("() => { window.fetch = async () => { throw new TypeError('gone'); }; }")
    refresh(page)
    page.wait_for_selector("#problem:has-text('not responded since')")
    assert page.locator("#tracks svg.track").count() >= 2  # the last data stays visible
    page.evaluate("() => { window.fetch = window.real; }")
    refresh(page)
    page.wait_for_selector("#problem", state="hidden")


def test_the_other_screens_are_preloaded_unless_the_browser_saves_data(page: Page) -> None:
    is_loaded = "() => performance.getEntriesByType('resource').some((one) => one.name.endsWith('/load.js'))"
    refresh_and_wait(page)
    assert not page.evaluate(is_loaded)
    page.evaluate("() => { delete navigator.connection.saveData; }")
    page.wait_for_function(is_loaded)


def test_on_a_phone_topics_are_chosen_from_a_list(page: Page) -> None:
    page.set_viewport_size({"width": 400, "height": 800})
    page.get_by_role("combobox", name="Topics").select_option(label="weather · 20")
    page.wait_for_function("() => document.title.startsWith('weather')")
    assert page.get_by_label("Topics").locator("option:checked").inner_text() == "weather · 20"


@pytest.mark.parametrize("width", sampled([400, 1280], quick_count=1))
@pytest.mark.parametrize("scheme", sampled(["light", "dark"], quick_count=1))
def test_nothing_overflows_the_viewport(page: Page, width: int, scheme: str) -> None:
    page.emulate_media(color_scheme="dark" if scheme == "dark" else "light")
    page.set_viewport_size({"width": width, "height": 900})
    page.wait_for_function("width => document.querySelector('#strip svg').getAttribute('width') < width", arg=width)
    assert page.evaluate("() => document.documentElement.scrollWidth") <= width
    # Measure all labels in one step, because the console redraws periodically.
    boxes = page.evaluate(
        """() => [...document.querySelectorAll("#strip text.mark")]
          .map(one => one.getBoundingClientRect()).map(box => [box.left, box.right])"""
    )
    assert len(boxes) > 1
    for (_, right), (left, _) in pairwise(boxes):
        assert right < left, "labels of the time axis overlap"
