"""Login and logout in the console of a node with ACLs."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from tests.support.secure_node import add_user
from tests.support.server_process import NodeProcess

from .guard import PageGuard

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """Start a node that listens on all interfaces, so that the console shows a security warning."""
    environment = {"TIMESPLIT_SUPER_USERS": "User:root"}
    node = NodeProcess(tmp_path_factory.mktemp("login") / "data", environment=environment)
    node.http = node.http.replace("127.0.0.1", "0.0.0.0")
    node.start()
    node.http = node.http.replace("0.0.0.0", "127.0.0.1")
    for name in ("orders", "secret"):
        node.post_json("/api/v1/topics", {"name": name})
    for name in ("root", "bob"):
        add_user(node, name, f"of {name}")
    acl = {"principal": "bob", "operation": "read", "resource_type": "topic", "name": "orders"}
    node.post_json("/api/v1/acls", {"acls": [acl]})
    yield node
    node.stop()


@pytest.fixture
def page(tab: Page, secured: NodeProcess) -> Page:
    tab.goto(f"http://{secured.http}/")
    tab.wait_for_selector("#login:not([hidden])")
    return tab


def log_in(page: Page, user: str, password: str) -> None:
    page.fill("#user", user)
    page.fill("#password", password)
    page.click("#login button")


def topics(page: Page) -> list[str]:
    return page.locator("#topics button span").all_text_contents()


def test_a_user_logs_in_sees_only_permitted_topics_and_logs_out(page: Page) -> None:
    assert topics(page) == []
    expect(page.locator("#warnings")).to_contain_text("without encryption")
    log_in(page, "bob", "of root")
    page.wait_for_function("() => document.querySelector('#refusal').textContent === 'Wrong user name or password.'")
    assert page.input_value("#password") == ""
    log_in(page, "bob", "of bob")
    page.wait_for_selector("#topics button")
    assert topics(page) == ["orders"]
    expect(page.locator("#who")).to_have_text("bob")
    expect(page.locator("#login")).to_be_hidden()
    assert "of bob" not in page.evaluate("() => document.cookie + JSON.stringify(localStorage) + location.href")
    page.reload()
    page.wait_for_selector("#topics button")
    page.click("#leave")
    page.wait_for_selector("#login:not([hidden])")
    page.wait_for_function("() => !document.querySelector('#topics button')")
    log_in(page, "root", "of root")
    page.wait_for_selector("#topics button:has-text('secret')")
    assert topics(page) == ["orders", "secret"]


def test_the_console_cannot_be_framed(page: Page, guard: PageGuard, secured: NodeProcess) -> None:
    guard.allow("frame-ancestors|X-Frame-Options")
    page.goto(f"http://{secured.http}/health")
    page.evaluate("() => { document.body.innerHTML = '<iframe src=\"/\"></iframe>'; }")
    page.wait_for_function("() => document.querySelector('iframe').contentDocument === null")
