"""The console proposes attributes from the JSON values of a topic without a schema."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.server_process import NodeProcess

from .conftest import CreateTopic, Open
from .sample_node import BEGIN_MS

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


def test_fields_of_json_values_become_attributes(
    filled: NodeProcess, create_topic: CreateTopic, open_page: Open
) -> None:
    values = [
        {"symbol": "ACME", "price": 99 + i / 2, "qty": i, "at": "2026-01-05T09:30:00Z", "more": {"n": 1}}
        for i in range(9)
    ]
    rows = [{"value": value, "timestamp": BEGIN_MS + i * 60_000} for i, value in enumerate(values)]
    create_topic("orders")
    filled.post_json("/api/v1/topics/orders/records", {"records": rows})
    page = open_page("#/stream?topic=orders")
    page.get_by_text("Plot fields of the values").click()
    found = page.locator(".attributes label")
    expect(found).to_have_count(5)
    chosen = found.evaluate_all(
        "all => all.map(one => [one.firstChild.textContent, one.querySelector('select').value])"
    )
    assert dict(chosen) == {"symbol": "string", "price": "double", "qty": "long", "at": "timestamp", "more.n": "long"}
    page.get_by_label("qty").select_option("not an attribute")
    page.get_by_role("button", name="Add as attributes").click()
    expect(page.get_by_label("show")).to_have_value("price")
    expect(page.locator(".rows .head")).to_contain_text(re.compile("symbol.*price"))
    assert filled.get_json("/api/v1/topics/orders")["schema"] == {
        "symbol": "string",
        "price": "double",
        "at": "timestamp",
        "more.n": "long",
    }
    assert filled.get_json("/api/v1/topics/orders")["configs"]["schema.guessed"] == '["more.n"]'


def test_values_that_are_not_json_objects_are_reported(open_page: Open) -> None:
    page = open_page("#/stream?topic=log-lines")
    page.get_by_text("Plot fields of the values").click()
    expect(page.locator(".attributes .box")).to_contain_text("values are not JSON objects")


def test_a_mistyped_attribute_shows_its_warning_as_text(
    filled: NodeProcess, create_topic: CreateTopic, open_page: Open
) -> None:
    create_topic("quoted", schema={"price": "long", "qty": "long", "note": "string"})
    rows = [{"value": {"price": "12.5", "qty": "<b>1</b>"}, "timestamp": BEGIN_MS}]
    filled.post_json("/api/v1/topics/quoted/records", {"records": rows})
    page = open_page("#/stream?topic=quoted")
    expect(page.locator(".data-warnings summary")).to_have_text("Records lack 1 attribute")
    warnings = page.get_by_label("data warnings").first
    expect(warnings.locator("code").first).to_have_text("timesplit topics alter quoted --attribute price=double")
    expect(warnings).to_contain_text("<b>1</b>")


def test_long_attribute_names_leave_room_for_the_values_of_a_record(
    filled: NodeProcess, create_topic: CreateTopic, open_page: Open
) -> None:
    value = {"id": 105, "customer.address.city": "Cologne", "very_long_" * 6: "Cologne"}
    create_topic("nested", schema=dict.fromkeys(value, "string") | {"id": "long"})
    filled.post_json("/api/v1/topics/nested/records", {"records": [{"value": value, "timestamp": BEGIN_MS}]})
    page = open_page(f"#/stream?topic=nested&rec={BEGIN_MS}-0-0")
    cells = page.locator(".fields.own dd")
    expect(cells).to_have_count(3)
    count_lines = """all => all.map((one) => {
        const range = new Range();
        range.selectNode(one.firstChild);
        return range.getClientRects().length;
    })"""
    assert cells.evaluate_all(count_lines) == [1, 1, 1]


def test_a_search_without_matches_says_how_binary_values_are_searched(open_page: Open) -> None:
    page = open_page("#/stream?topic=log-lines&find=absent-text")
    expect(page.locator(".records")).to_contain_text("searched as bytes")
