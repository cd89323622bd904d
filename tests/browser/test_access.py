"""Accessibility of the console: axe checks in light and dark mode, focus and keyboard navigation."""

from itertools import product

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page, expect

from tests.support.tiers import sampled

from .conftest import Open

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]

AUDITED_IN_CI = [
    ("#/stream?topic=trades&by=symbol&as=lines", "light"),
    ("#/query?topic=trades", "dark"),
    ("#/topics", "light"),
    ("#/splits?topic=trades", "dark"),
    ("#/groups", "light"),
    ("#/cluster", "dark"),
    ("#/load", "light"),
]
OTHER_ADDRESSES = [
    *(f"#/manage?topic=trades&part={part}" for part in ("settings", "attributes", "partitions", "produce")),
    "#/apps",
    "#/schemas",
    "#/access?section=acls",
]


def list_audits() -> list[object]:
    """Return each address in both colour schemes. All screens share their colours, so CI alternates the schemes."""
    addresses = [*(address for address, _ in AUDITED_IN_CI), *OTHER_ADDRESSES]
    return [
        pytest.param(*audit, marks=() if audit in AUDITED_IN_CI else pytest.mark.evidence)
        for audit in product(addresses, ("light", "dark"))
    ]


@pytest.mark.parametrize(("address", "scheme"), list_audits())
def test_axe_finds_nothing_serious(open_page: Open, address: str, scheme: str) -> None:
    page = open_page(address)
    # Disable transitions, so that axe does not measure intermediate colours.
    page.emulate_media(color_scheme="dark" if scheme == "dark" else "light", reduced_motion="reduce")
    found = Axe().run(page).response["violations"]
    serious = [
        f"{one['id']}: {one['help']}: {one['nodes'][0]['html'][:200]}"
        for one in found
        if one["impact"] in {"serious", "critical"}
    ]
    assert serious == []


REFRESHED = """async (place) => {
  const all = [...document.querySelectorAll("a[href], button, select, input, summary, [tabindex='0']")];
  const usable = all.filter((one) => one.checkVisibility() && !one.disabled && !one.closest("[inert]"));
  const one = usable[place];
  if (!one) return null;
  const title = document.getElementById("title"), name = (it) => `${it.localName} ${it.dataset.key ?? it.textContent}`;
  one.focus();
  const before = name(document.activeElement);
  const drawn = new Promise((resolve) => {
    let count = 0;
    const seen = new MutationObserver(() => { if (++count === 2) setTimeout(resolve, 50); });
    seen.observe(title, { childList: true });
  });
  dispatchEvent(new Event("resize"));
  await drawn;
  return [before, name(document.activeElement)];
}"""


@pytest.mark.parametrize(
    "address", sampled(["#/stream?topic=trades", "#/splits?topic=trades", "#/cluster"], quick_count=1)
)
def test_the_focus_survives_a_refresh(open_page: Open, address: str) -> None:
    page = open_page(address)
    page.wait_for_selector("#strip svg")
    found = []
    while (pair := page.evaluate(REFRESHED, len(found))) is not None:
        found.append(pair)
    assert len(found) > 15
    assert [before for before, after in found if before != after] == []


def test_the_range_is_moved_by_the_keys_of_a_slider(open_page: Open) -> None:
    page = open_page("#/stream?topic=trades&from=1767605500000&to=1767605600000")
    strip = page.get_by_role("slider", name="time range")
    strip.focus()
    least, most = (int(strip.get_attribute(f"aria-value{end}") or 0) for end in ("min", "max"))
    for key, value in (("ArrowUp", 1767605550000), ("PageDown", 1767605450000), ("Home", least), ("End", most)):
        page.keyboard.press(key)
        expect(strip).to_have_attribute("aria-valuenow", str(value))
        expect(strip).to_be_focused()


def test_a_table_exposes_its_focused_row(page: Page) -> None:
    table = page.get_by_role("grid")
    table.focus()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("ArrowDown")
    row = page.locator(f"#{table.get_attribute('aria-activedescendant')}")
    expect(row).to_have_attribute("aria-rowindex", "3")
    expect(row).to_have_attribute("aria-selected", "true")
    assert "price" in (row.get_attribute("aria-label") or "")
