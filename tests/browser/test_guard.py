"""The guard of every browser test reports JavaScript errors and broken text."""

import pytest
from playwright.sync_api import Page

from .guard import PageGuard

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]

FAULTS = {
    "thrown": "queueMicrotask(() => { throw new Error('thrown'); })",
    "rejected": "void Promise.reject(new Error('rejected'))",
    "logged": "console.error('logged')",
    "undefined rows": "document.body.append(`${undefined} rows`)",
    "NaN ms": "document.body.textContent = `${0 / 0} ms`; document.body.textContent = 'replaced at once'",
    "[object Object]": "document.body.title = {}",
    "NaN px": "document.body.innerHTML = `<p><b title='${0 / 0} px'>`",
    "undefined value": "document.createElement('input').value = `${undefined} value`",
}


def test_the_guard_reports_each_kind_of_fault(tab: Page, guard: PageGuard) -> None:
    tab.goto("data:text/html,<p>Nanoseconds, NaNoWriMo and objects are fine.")
    assert guard.list_errors(tab) == []
    for expected, script in FAULTS.items():
        tab.evaluate(f"() => {{ {script}; }}")
        (reported,) = guard.list_errors(tab)
        assert expected in reported
        guard.reset()
