"""The Load screen: previewing, correcting and loading a file, and creating a topic without one."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from store.model.timestamps import parse_timestamp_ms
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]

TRIPS = "started;place;minutes\n" + "".join(
    f"{1_767_605_400 + at * 60};{('Roof', 'Yard')[at % 2]};{'unknown' if at == 7 else f'{at},5'}\n" for at in range(40)
)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    served = NodeProcess(tmp_path_factory.mktemp("load-page") / "data").start()
    yield served
    served.stop()


@pytest.fixture
def loading(tab: Page, node: NodeProcess) -> Page:
    tab.goto(f"http://{node.http}/#/load")
    tab.wait_for_selector(".drop")
    return tab


def choose(page: Page, name: str, content: str | bytes) -> None:
    body = content.encode() if isinstance(content, str) else content
    page.get_by_label("file to load").set_input_files([{"name": name, "mimeType": "", "buffer": body}])


def test_a_file_is_previewed_corrected_and_loaded(loading: Page, node: NodeProcess) -> None:
    choose(loading, "trips.csv", TRIPS)
    go = loading.get_by_role("button", name="Create trips and load 40 records")
    expect(go).to_be_disabled()
    expect(loading.get_by_text("minutes: 'unknown'")).to_be_visible()
    assert "trips" not in [one["name"] for one in node.get_json("/api/v1/topics")["topics"]]
    loading.get_by_role("button", name="keep these values as text").click()
    loading.get_by_role("button", name="use started as event time").click()
    expect(loading.locator("figcaption")).to_contain_text("2026-01-05 09:30:00 to 2026-01-05 10:09:00")
    loading.locator('[data-key="key"]').select_option("place")
    loading.get_by_label("pre-aggregate in the index").check()
    go.click()
    expect(loading.get_by_role("status").filter(has_text="40 records stored in trips")).to_be_visible()
    topic = node.get_json("/api/v1/topics/trips")
    assert (topic["schema"], topic["aggregates"]) == ({"place": "string", "minutes": "double"}, ["minutes"])
    found = node.get_json("/api/v1/topics/trips/aggregate?agg=count,count(minutes)&by=place")["rows"]
    assert {row["place"]: (row["count"], row["count(minutes)"]) for row in found} == {
        "Roof": (20, 20),
        "Yard": (20, 19),
    }


@pytest.mark.parametrize(
    ("name", "content", "answer", "first_day"),
    [
        ("air", "year,month,day,n\n2026,1,5,1\n2026,1,6,1\n", "use year,month,day as event time", "2026-01-05"),
        pytest.param(
            "months",
            "month,n\n2026-01,1\n2026-02,1\n",
            "read the time as %Y-%m",
            "2026-01-01",
            marks=pytest.mark.evidence,
        ),
        ("zoned", "time (UTC-2),n\n2026-01-04 22:00,1\n2026-01-05 22:00,1\n", "use -02:00 as time zone", "2026-01-05"),
        ("logs", "time,n\n17/06/09,1\n17/06/10,1\n", "the year comes first", "2017-06-09"),
    ],
)
def test_an_offered_reading_of_the_time_is_loaded(loading, node, name, content, answer, first_day) -> None:
    choose(loading, f"{name}.csv", content)
    loading.get_by_role("button", name=answer).click()
    loading.get_by_role("button", name=f"Create {name} and load 2 records").click()
    expect(loading.get_by_role("status").filter(has_text=f"2 records stored in {name}")).to_be_visible()
    rows = node.get_json(f"/api/v1/topics/{name}/events?format=json")["rows"]
    assert min(row["_ts"] for row in rows) == parse_timestamp_ms(first_day)


def test_long_numbers_are_loaded_as_marked_strings(loading: Page, node: NodeProcess) -> None:
    choose(loading, "sums.csv", "time;d\n2026-01-05;1234567890123456789,01\n2026-01-06;1234567890123456789,02\n")
    loading.get_by_role("button", name="Create sums and load 2 records").click()
    expect(loading.get_by_role("status").filter(has_text="2 records stored in sums")).to_be_visible()
    assert node.get_json("/api/v1/topics/sums")["configs"]["schema.text.numbers"] == '["d"]'
    rows = node.get_json("/api/v1/topics/sums/events?format=json")["rows"]
    assert sorted(row["d"] for row in rows) == ["1234567890123456789.01", "1234567890123456789.02"]


def test_a_rejection_is_shown_next_to_its_form_field(loading: Page, node: NodeProcess) -> None:
    loading.get_by_label("name", exact=True).fill("no such/name")
    loading.get_by_role("button", name="Create no such/name").click()
    expect(loading.locator("#refusal-name")).not_to_be_empty()
    loading.get_by_label("name", exact=True).fill("sensors")
    loading.get_by_label("partitions").fill("2")
    loading.get_by_label("attribute 1", exact=True).fill("temperature")
    loading.get_by_label("type of attribute 1").select_option("double")
    loading.get_by_text("More settings").click()
    loading.get_by_label("one name=value per line").fill("lateness.ms=soon")
    loading.get_by_role("button", name="Create sensors").click()
    expect(loading.locator("#refusal-settings")).to_contain_text("lateness.ms")
    loading.get_by_label("one name=value per line").fill("lateness.ms=500")
    loading.get_by_role("button", name="Create sensors").click()
    expect(loading.locator("#title h2")).to_have_text("sensors")
    topic = node.get_json("/api/v1/topics/sensors")
    assert (topic["partitions"], topic["schema"], topic["configs"]["lateness.ms"]) == (
        2,
        {"temperature": "double"},
        "500",
    )


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16be"])
def test_a_file_without_a_byte_order_mark_is_loaded_in_the_chosen_encoding(loading, node, encoding) -> None:
    choose(loading, f"{encoding}.csv", "time,Stadt_ü\n2026-01-05,Köln\n".encode(encoding))
    loading.get_by_role("button", name=f"read it as {encoding}").click()
    loading.get_by_role("button", name=f"Create {encoding} and load 1 record").click()
    expect(loading.get_by_role("status").filter(has_text=f"stored in {encoding}")).to_be_visible()
    (row,) = node.get_json(f"/api/v1/topics/{encoding}/events?format=json")["rows"]
    assert row["Stadt_ü"] == "Köln"


@pytest.mark.parametrize(("encoding", "cause"), [("utf-16", "not valid utf-16le"), ("utf-32", "UTF-32")])
def test_text_that_the_browser_cannot_decode_is_rejected(loading: Page, encoding: str, cause: str) -> None:
    choose(loading, "damaged.csv", "time,city\n2026-01-05,K\ud800ln\n".encode(encoding, "surrogatepass"))
    expect(loading.get_by_role("alert").filter(has_text=cause)).to_be_visible()


def test_a_malformed_file_is_rejected_with_the_reason(loading: Page) -> None:
    choose(loading, "twice.csv", "a,a\n1,2\n")
    expect(loading.get_by_role("alert").filter(has_text="columns 1, 2 have the same name 'a'")).to_be_visible()


def test_a_file_that_the_topic_would_reject_is_not_loaded_in_part(loading: Page, node: NodeProcess) -> None:
    choose(loading, "meter.csv", "time,kwh\n2026-01-06 09:30,2.5\n2206-01-06 10:30,3.5\n")
    loading.get_by_role("button", name="Create meter and load 2 records").click()
    expect(loading.get_by_role("alert").filter(has_text="line 3")).to_contain_text("Nothing was stored")
    assert "meter" not in [one["name"] for one in node.get_json("/api/v1/topics")["topics"]]


def test_csv_downloads_keep_formulas_as_text(loading: Page, node: NodeProcess) -> None:
    node.post_json("/api/v1/topics", {"name": "notes", "schema": {"note": "string", "n": "long"}})
    node.post_json("/api/v1/topics/notes/records", {"records": [{"value": {"note": "=1+2", "n": -1}}]})

    def download() -> str:
        loading.get_by_text("Download").click()
        with loading.expect_download() as started:
            loading.locator(".download a", has_text="csv").click()
        return started.value.path().read_text()

    loading.goto(f"http://{node.http}/#/stream?topic=notes")
    assert ",'=1+2,-1" in download()
    loading.goto(f"http://{node.http}/#/query?topic=notes")
    loading.fill("textarea", 'SELECT note AS "@note", n FROM notes')
    loading.keyboard.press("Control+Enter")
    loading.wait_for_selector(".rows .head :text('@note')")
    assert download().splitlines() == ["'@note,n", "'=1+2,-1"]


def test_the_parts_of_an_upload_are_on_time_and_late_records_are_counted(loading: Page, node: NodeProcess) -> None:
    def watermark() -> dict:
        return node.get_json("/api/v1/topics/ticks/watermark")

    def look(route) -> None:
        leased.append(watermark()["is_leased"])
        route.continue_()

    start_ms, leased = 1_767_605_400_000, []
    node.post_json("/api/v1/topics", {"name": "ticks", "schema": {"pad": "string"}, "configs": {"idle.ms": 10}})
    node.post_json("/api/v1/topics/ticks/records", {"records": [{"value": {}, "timestamp": start_ms}]})
    wait_until(lambda: watermark()["watermark"] == start_ms)
    loading.reload()
    loading.route("**/records?*", look)
    rows = (f"2026-01-05T09:{30 + n}:00Z,{symbol * 100_000}\n" for symbol in "ABC" for n in range(20))
    choose(loading, "ticks.csv", "time,pad\n" + "".join(rows))
    loading.locator('[data-key="into"]').select_option("ticks")
    loading.get_by_role("button", name="into ticks").click()
    expect(loading.get_by_role("alert").filter(has_text="--include-late")).to_contain_text("3 records")
    wait_until(lambda: watermark()["watermark"] == start_ms + 19 * 60_000)
    late = node.get_json("/api/v1/topics/ticks/aggregate?where=_late=true")["rows"][0]["count"]
    assert (leased, late, watermark()["is_leased"]) == ([True, True], 3, False)


def test_members_around_the_rows_are_named_before_and_after_the_load(loading: Page) -> None:
    choose(loading, "order.json", '{\n"customer": "x", "rows": [{"time": 1767605400000, "n": 1}]}')
    warning = loading.get_by_role("alert").filter(has_text="leaves out 'customer'")
    expect(warning).to_have_count(1)
    loading.get_by_role("button", name="Create order and load 1 record").click()
    expect(warning).to_have_count(2)
