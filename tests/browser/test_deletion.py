"""Deleting a time range in the console."""

import pytest
from playwright.sync_api import Route, expect

from tests.support.server_process import NodeProcess

from . import admin
from .conftest import CreateTopic, Open

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]
TOPIC = "/api/v1/topics/spoiled"
JANUARY_6_MS = 1_767_657_600_000


def test_a_range_is_counted_confirmed_and_deleted(
    filled: NodeProcess, create_topic: CreateTopic, open_page: Open
) -> None:
    def count_records() -> int:
        return filled.get_json(f"{TOPIC}/deletions?from=2026-01-01&to=2026-02-01")["count"]

    def divide(route: Route) -> None:
        preview = route.fetch().json()
        route.fulfill(json=preview | {"requests": preview["requests"] * 2})

    create_topic("spoiled")
    keys = [admin.ODD_NAME, admin.ODD_NAME, "other"]
    filled.post_json(
        f"{TOPIC}/records", {"records": [{"key": key, "value": 1, "timestamp": JANUARY_6_MS} for key in keys]}
    )
    page = open_page("#/manage?topic=spoiled&part=deletion")
    form = page.locator("#below")
    admin.fill(form, {"from": "2026-01-05", "up to": "2026-01-08", "keys": admin.ODD_NAME})

    page.route("**/deletions?*", divide, times=1)
    admin.expect_rejection(form, "Count records…", "timesplit delete --from")
    dialog = admin.open_dialog(page, "Count records…")
    expect(dialog).to_contain_text("2 of the 3 records")
    admin.submit(dialog, "Cancel")
    assert count_records() == 3

    dialog = admin.open_dialog(page, "Count records…")
    admin.fill(dialog, {"Type spoiled to confirm": "spoiled"})
    admin.submit(dialog, "Delete records")
    expect(form).to_contain_text("Earlier backups keep the records")
    expect(form.get_by_role("status")).to_contain_text("removed from the disks", timeout=60_000)
    assert count_records() == 1
