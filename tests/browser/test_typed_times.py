"""The node parses the times that are typed in the console, and the console names their zone."""

import pytest
from playwright.sync_api import expect

from . import admin
from .conftest import Open

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


def test_a_compact_date_is_rejected_in_every_form(open_page: Open) -> None:
    page = open_page("#/manage?topic=trades&part=deletion")
    form = page.locator("#below")
    expect(page.locator("#title")).to_contain_text("times in UTC")
    expect(form).to_contain_text("(UTC)")
    admin.fill(form, {"from": "20260105", "up to": "2026-01-08"})
    admin.expect_rejection(form, "Count records…", "write 2026-01-05")

    page = open_page("#/stream?topic=trades&from=20260105")
    expect(page.locator("#range")).to_contain_text("write 2026-01-05")


def test_a_typed_range_has_no_zone_in_the_link(open_page: Open) -> None:
    page = open_page("#/stream?topic=trades&from=all")
    page.locator("button.range").click()
    picker = page.locator("#ranges")
    admin.fill(picker, {"from": "20260105", "to": "2026-01-05 10:00"})
    admin.expect_rejection(picker, "Show", "write 2026-01-05")
    admin.fill(picker, {"from": "2026-01-05 10:30+01:00"})
    admin.button(picker, "Show").click()
    page.wait_for_function("() => location.hash.includes('from=1767605400000&to=1767607200000')")
