"""The Stream and Query screens with data from Debezium and Telegraf, nested JSON, and names that SQL must quote."""

import re
from collections.abc import Iterator
from urllib.parse import quote

import duckdb
import pytest
from playwright.sync_api import Page, expect

from tests.support.server_process import NodeProcess

from .conftest import Open
from .pointer import press
from .realistic_data import add_debezium_topic, add_nested_topic, add_telegraf_http_topic, add_telegraf_kafka_topic
from .sample_node import BEGIN_MS

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240), pytest.mark.usefixtures("topics")]

# The key attribute and the numeric attribute of each topic.
AWKWARD_NAMES = {"order": ("time", "Events"), "quoted": ('it\'s "a"', "in"), "user": ("Count", "count")}
LIST_CLIPPED = """() => {
  const all = (selector) => [...document.querySelectorAll(selector)];
  const isOutside = ({ left, right }) => left < 0 || right > innerWidth;
  return [
    ...all(".rows .row > span, .field-tree li, textarea").filter((one) => one.scrollWidth > one.clientWidth),
    ...all("#main :is(select, button, input), #tracks text").filter((one) => isOutside(one.getBoundingClientRect())),
    ...all("#main .choice").filter((one) => getComputedStyle(one).fontSize === "0px"),
  ].map((one) => one.textContent);
}"""


@pytest.fixture(scope="module")
def topics(filled: NodeProcess) -> Iterator[None]:
    names = [
        add_debezium_topic(filled, "changes", is_declared=True),
        add_debezium_topic(filled, "raw.changes"),
        add_telegraf_http_topic(filled),
        add_telegraf_kafka_topic(filled),
        add_nested_topic(filled, is_declared=True),
    ]
    for name, (key, value) in AWKWARD_NAMES.items():
        configs = {"cleanup.policy": "compact"} if name == "user" else {}
        spec = {"name": name, "schema": {key: "string", value: "long"}, "configs": configs}
        filled.post_json("/api/v1/topics", spec)
        records = [{"key": "k", "timestamp": BEGIN_MS + n, "value": {key: "k", value: 7}} for n in range(201)]
        filled.post_json(f"/api/v1/topics/{name}/records", {"records": records})
    view = "SELECT date_trunc('hour', _ts) AS time, count(*) AS count FROM trades GROUP BY ALL"
    filled.post_json("/api/v1/sql", {"q": f"CREATE MATERIALIZED VIEW hourly AS {view}"})
    yield
    filled.post_json("/api/v1/sql", {"q": "DROP MATERIALIZED VIEW hourly"})
    for name in (*names, *AWKWARD_NAMES):
        filled.delete(f"/api/v1/topics/{name}")


def run_query(page: Page, text: str) -> None:
    page.fill("textarea", text)
    page.keyboard.press("Control+Enter")


def test_the_example_query_runs_on_any_topic(open_page: Open) -> None:
    page = open_page("#/query?topic=telegraf")
    expect(page.get_by_role("columnheader")).to_have_text(["time", "host", "usage_idle", "events"])
    assert "measurement = 'cpu'" in page.input_value("textarea")
    headings = {
        "changes": ["time", "payload.after.amount", "events"],
        "telegraf-kafka": ["time", "events"],
        "order": ["time_", "time", "Events", "events_"],
        "quoted": ["time", 'it\'s "a"', "in", "events"],
        "user": ["time", "Count", "count_2", "events"],
        "empty.stream": [],
        "hourly": ["time", "count", "events"],
    }
    for topic, expected in headings.items():
        open_page(f"#/query?topic={topic}")
        expect(page.locator(".editor pre")).to_contain_text(topic)
        expect(page.locator("#below h3")).to_contain_text("row")
        expect(page.get_by_role("columnheader")).to_have_text(expected)
        expect(page.locator("#own [role=alert]")).to_be_empty()
    with duckdb.connect() as engine:
        words = engine.execute(
            "SELECT keyword_name FROM duckdb_keywords() WHERE keyword_category <> 'unreserved'"
        ).fetchall()
    list_unquoted = """async (words) => {
      const { quoteIdentifier } = await import("/static/sql.js");
      return words.filter((word) => quoteIdentifier(word) === word);
    }"""
    assert page.evaluate(list_unquoted, [word for (word,) in words]) == []


def test_a_chart_follows_the_times_of_its_result_or_says_why_it_is_missing(open_page: Open) -> None:
    revenue = """SELECT date_trunc('hour', after.payment_date) AS hour, sum(after.amount) AS revenue
        FROM "raw.changes" WHERE _ts >= $from GROUP BY ALL"""
    page = open_page(f"#/query?topic=raw.changes&sql={quote(revenue)}")
    line, all_hours = page.locator("#tracks path.line"), re.compile(r"^M[^L]+(L[^L]+){29}$")
    expect(line).to_have_attribute("d", all_hours)
    expect(page.locator(".readout")).to_contain_text("2007-02-01")
    expect(page.locator("#strip")).to_be_hidden()
    expect(page.get_by_role("treeitem", name="raw.changes.__latest")).to_be_visible()
    x, y = press(page, "#tracks svg[role=application]")
    page.mouse.move(x + 200, y)
    page.mouse.up()
    expect(line).not_to_have_attribute("d", all_hours)
    page.get_by_role("button", name="Reset zoom").click()
    expect(line).to_have_attribute("d", all_hours)
    for text, shown in {
        "SELECT 1": "no column has timestamps",
        "SELECT now()": "no column has numbers",
        "SELECT now(), 1 WHERE false": "no rows",
        "FROM (VALUES (now(), NULL), (NULL, 1)) AS t(a, b)": "no row has both a and b",
        "SELECT _ts, measurement, host, used FROM telegraf": "swap · web-2",
        "SELECT epoch_ms(range // 2), 770 + range % 2 AS _partition, range AS n FROM range(8)": "771",
        "SELECT epoch_ms(range), range / 1e9 FROM range(5)": "2e-9",
        "SELECT epoch_ms(range), range * 1e18 FROM range(5)": "2E",
        "SELECT epoch_ms(range), range + 20000000000 FROM range(5)": "relative to 20,000,000,000",
    }.items():
        run_query(page, text)
        expect(page.locator("#tracks")).to_contain_text(shown)


def test_ticks_of_months_and_years_follow_the_calendar(empty_page: Page) -> None:
    list_ticks = """async (end) => {
      const { timeTicks } = await import("/static/time.js");
      return timeTicks([Date.parse("2022-02-10"), Date.parse(end)], 4).map(({ at }) => new Date(at).toISOString());
    }"""
    for end, months in {
        "2022-04-20": ["2022-03", "2022-04"],
        "2022-09-01": ["2022-04", "2022-07"],
        "2024-12-31": ["2023-01", "2024-01"],
        "2045-01-01": ["2030-01", "2040-01"],
    }.items():
        assert empty_page.evaluate(list_ticks, end) == [f"{month}-01T00:00:00.000Z" for month in months]


def test_a_column_named_by_a_number_does_not_come_first(open_page: Open) -> None:
    text = """SELECT '"' AS city, 1 AS "2025", 2 AS "2024" """
    page = open_page(f"#/query?topic=order&sql={quote(text)}")
    expect(page.get_by_role("columnheader")).to_have_text(["city", "2025", "2024"])
    guess = """async (topic) => (await import("/static/field_roles.js")).guessValueAttribute(topic)"""
    assert page.evaluate(guess, {"columns": {"load": "double", "0": "double"}, "aggregates": []}) == "load"


def test_a_debezium_topic_shows_its_rows_rather_than_its_envelope(open_page: Open) -> None:
    page = open_page("#/stream?topic=changes")
    expect(page.get_by_role("application", name="payload.after.amount over")).to_be_visible()
    expect(page.get_by_role("columnheader")).to_contain_text(["op", "after.payment_id", "after.amount", "source.lsn"])
    expect(page.locator(".rows del").first).to_have_text("14")
    expect(page.get_by_role("gridcell", name="tombstone").first).to_be_visible()
    open_page("#/stream?topic=raw.changes")
    expect(page.get_by_role("gridcell")).to_contain_text(['{"payment_id":14}', "tombstone", '{"before":{"payment_id"'])


def test_measurements_are_plotted_separately_and_share_a_column(open_page: Open) -> None:
    page = open_page("#/stream?topic=telegraf")
    show, of = page.locator("#own select").nth(0), page.locator("#own select").nth(1)
    show.focus()
    show.select_option("used")
    expect(of.locator("option")).to_have_text(["disk", "mem", "swap"])
    expect(show).to_be_focused()
    names = [one for one in show.locator("option").evaluate_all("(all) => all.map((one) => one.value)") if one != "-"]
    assert names == sorted(names)
    expect(page.locator("#tracks text")).to_contain_text(["20G", "20.1G", "20.2G"])
    of.select_option("swap")
    expect(page.locator("#tracks text")).to_contain_text(["50k", "100k"])
    expect(page.locator("#below")).to_contain_text("300 records")
    headings = ["time, UTC", "measurement", "host", "other fields", "time", "partition · offset"]
    expect(page.get_by_role("columnheader")).to_have_text(headings)
    assert "" not in page.get_by_role("gridcell").all_text_contents()


@pytest.mark.parametrize("width", [500, pytest.param(1440, marks=pytest.mark.evidence)])
def test_no_heading_cell_or_menu_is_clipped(tab: Page, open_page: Open, width: int) -> None:
    tab.set_viewport_size({"width": width, "height": 900})
    for address, cell in {
        "stream?topic=trades&late=1": "late",
        "stream?topic=telegraf": "web-1",
        "stream?topic=web-orders": "Porto",
        "query?topic=changes": "0.99",
    }.items():
        expect(open_page(f"#/{address}").get_by_role("gridcell", name=cell).first).to_be_attached()
        assert tab.evaluate(LIST_CLIPPED) == [], address


def test_a_compacted_topic_shows_its_records(open_page: Open, guard) -> None:
    guard.allow("status of 410")  # It has no snapshots.
    page = open_page("#/stream?topic=user")
    expect(page.get_by_role("gridcell", name="7", exact=True).first).to_be_visible()


def test_a_small_number_beside_a_large_one_is_not_shown_as_zero(open_page: Open) -> None:
    page = open_page(f"#/query?topic=user&sql={quote('SELECT unnest([65000.5::DOUBLE, 0.00001234, 0])')}")
    cells = page.get_by_role("grid", name="result rows").get_by_role("gridcell")
    expect(cells).to_have_text(["65000.5000", "0.00001234", "0.0000"])


def test_the_example_query_appears_after_a_failed_request(open_page: Open, guard) -> None:
    guard.allow("ERR_FAILED")
    page = open_page("#/query?topic=changes")
    expect(page.locator("#below h3")).to_contain_text("row")
    failed = []
    page.route(re.compile("telegraf/aggregate.*measurement"), lambda one: failed.append(one.abort()), times=1)
    page.evaluate("() => { location.hash = '#/query?topic=telegraf'; }")
    expect(page.locator(".editor pre")).to_contain_text("telegraf", timeout=30_000)
    assert failed
