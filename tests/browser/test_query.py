"""The Query screen in a real Chromium."""

import json

import pytest
from playwright.sync_api import Page, expect

from gateway.http.response_frames import MEDIA_TYPE, WARNINGS_MARK

from .conftest import Open
from .guard import PageGuard

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


@pytest.fixture
def page(open_page: Open) -> Page:
    made = open_page("#/query?topic=trades")
    made.wait_for_selector("textarea")
    return made


def write(page: Page, text: str) -> None:
    page.fill("textarea", text)


def test_the_suggested_query_shows_a_table_a_plot_and_a_plan(page: Page) -> None:
    assert "FROM trades" in page.input_value("textarea")
    page.wait_for_selector("#tracks path.line")
    assert page.locator("#below h3").inner_text().endswith("rows")
    page.wait_for_selector("summary:text-is('Plan')")
    assert page.locator(".rows .head [role=columnheader]").all_text_contents() == ["time", "symbol", "price", "events"]
    page.click("#tracks button:text-is('events')")
    page.wait_for_selector("#tracks svg[aria-label^='events over time']")
    assert "col=events" in page.url


def test_a_laptop_shows_ten_rows_and_the_chart_without_scrolling(tab: Page, open_page: Open) -> None:
    tab.set_viewport_size({"width": 1440, "height": 850})
    page = open_page("#/query?topic=trades")
    expect(page.locator(".rows .body .row").nth(9)).to_be_in_viewport(ratio=0.9)
    expect(page.locator("#tracks svg.track")).to_be_in_viewport(ratio=0.9)
    page.keyboard.press("c")
    assert page.locator("#below .table").bounding_box()["width"] == page.locator(".workbench").bounding_box()["width"]


def test_rows_are_not_shown_under_a_topic_that_the_statement_does_not_read(page: Page) -> None:
    title, watermark = page.locator("#title > :is(h2, .fact)"), page.locator("#range .final")
    expect(watermark).to_be_visible()
    write(page, "SELECT count(*) FROM weather")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("gridcell")).to_have_text(["20"])
    expect(watermark).to_be_hidden()
    expect(title).to_have_text(["Query"])
    write(page, "SELECT count(*) FROM weather WHERE _ts >= $from")
    page.keyboard.press("Control+Enter")
    expect(title).to_contain_text(["Query", "range of trades"])


def test_a_link_reruns_its_query(page: Page) -> None:
    write(page, "SELECT symbol, count(*) AS n FROM trades WHERE price > 'x;\"<b>' OR true GROUP BY ALL ORDER BY ALL")
    write(page, "SELECT symbol, count(*) AS n, '<b>&' AS text FROM trades GROUP BY ALL ORDER BY ALL")
    page.keyboard.press("Control+Enter")
    page.wait_for_selector(".rows .body .row:has-text('ACME')")
    link = page.url
    page.goto("about:blank")
    page.goto(link)
    page.wait_for_selector(".rows .body .row:has-text('<b>&')")
    assert page.locator(".rows .body .row").count() == 3


def test_mistakes_are_explained_and_columns_proposed(page: Page) -> None:
    write(page, "SELECT prce FROM trades")
    page.click("button:text-is('Run')")
    page.wait_for_selector("#own [role=alert]:has-text('prce')")
    write(page, "")
    page.locator("textarea").press_sequentially("SELECT sy")
    page.wait_for_selector("#offers li:has-text('symbol')")
    page.keyboard.press("Enter")
    assert page.input_value("textarea") == "SELECT symbol"


def test_an_error_after_the_first_rows_has_its_cause(empty_page: Page, guard: PageGuard) -> None:
    guard.allow("status of 400")  # DuckDB can fail before the node has sent a row.
    query = """async (q) => {
      const { fetchRows } = await import("/static/api.js");
      return fetchRows("/sql", { body: { q }, maxRows: Infinity }).catch((error) => [error.status, error.message]);
    }"""
    status, message = empty_page.evaluate(
        query, "SELECT if(range < 1000000, true, error('late')) AS a FROM range(1000001)"
    )
    assert (status, "late" in message) == (400, True)


def test_a_warning_after_the_first_rows_is_part_of_the_result(empty_page: Page) -> None:
    query = """async () => {
      const { fetchRows } = await import("/static/api.js");
      const { rows, warnings } = await fetchRows("/sql", { body: { q: "SELECT 1 AS x" }, maxRows: Infinity });
      return [rows.length, warnings];
    }"""

    def make_frame(value):
        data = json.dumps(value).encode() + b"\n"
        return len(data).to_bytes(4) + data

    # A real late warning needs a topic that is too long to be checked before its first rows.
    def respond_with_late_warning(route):
        rows = make_frame({"status": 200, "headers": {}}) + make_frame({"x": 1})
        route.fulfill(content_type=MEDIA_TYPE.decode(), body=rows + WARNINGS_MARK + make_frame(["A late stray."]))

    empty_page.route("**/api/v1/sql*", respond_with_late_warning)
    try:
        assert empty_page.evaluate(query) == [1, ["A late stray."]]
    finally:
        empty_page.unroute("**/api/v1/sql*")


def test_a_large_result_is_truncated(page: Page) -> None:
    write(page, "SELECT range AS n FROM range(1000000)")
    page.click("button:text-is('Run')")
    page.wait_for_selector("#below h3:text-is('The first 10,000 rows')")


def test_a_result_that_would_fail_is_marked_unlike_one_with_a_notice(filled, create_topic, open_page: Open) -> None:
    create_topic("changed", schema={"qty": "long", "price": "double"})
    values = [{"qty": 1, "price": "unknown"}, *[{"qty": 1, "price": 2}] * 9, *[{"qty": "many", "price": 2}] * 10]
    filled.post_json("/api/v1/topics/changed/records", {"records": [{"value": value} for value in values]})
    page = open_page("#/stream?topic=changed&show=qty")
    errors = page.get_by_label("data errors")
    expect(errors).to_contain_text("'qty'")

    page = open_page("#/query?topic=changed")
    write(page, "SELECT sum(qty) AS qty, sum(price) AS price FROM changed")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("gridcell")).to_have_text(["10", "38"])
    expect(errors).to_contain_text("'qty'")
    expect(page.get_by_label("data warnings")).to_contain_text("'price'")
    write(page, "SELECT sum(price) FROM changed")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("gridcell")).to_have_text(["38"])
    expect(errors).to_have_count(0)
