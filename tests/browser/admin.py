"""Helpers for the tests of the Access and Schemas screens."""

from urllib.parse import quote

import httpx
from playwright.sync_api import Locator, Page, expect

from tests.support.server_process import NodeProcess

ODD_NAME = "<img src=x> \"q\" 'r' a/../b %2F?c=#&d+"
"""A name that breaks a page or a URL unless it is treated as text."""


def connect(node: NodeProcess, auth: tuple[str, str] | None = None) -> httpx.Client:
    return httpx.Client(base_url=f"http://{node.http}", auth=auth, timeout=60, verify=False, trust_env=False)


def segment(name: str) -> str:
    return quote(name, safe="")


def button(scope: Page | Locator, name: str) -> Locator:
    return scope.get_by_role("button", name=name, exact=True)


def open_dialog(page: Page, name: str) -> Locator:
    """Press a button with the keyboard, and return the dialog that it opens."""
    button(page.locator("#main"), name).press("Enter")
    return page.locator("dialog[open]")


def fill(dialog: Locator, values: dict[str, str]) -> None:
    for label, value in values.items():
        dialog.get_by_label(label, exact=True).fill(value)


def submit(dialog: Locator, action: str) -> None:
    button(dialog, action).press("Enter")
    # The console acts on the result when it removes the dialog, which is a frame after the dialog has closed.
    expect(dialog.page.locator("dialog.ask")).to_have_count(0)


def expect_rejection(dialog: Locator, action: str, text: str) -> None:
    button(dialog, action).press("Enter")
    expect(dialog.get_by_role("alert")).to_contain_text(text)


def row_names(page: Page) -> Locator:
    return page.locator("#own tbody th .name")
