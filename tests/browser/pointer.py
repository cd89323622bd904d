"""The mouse on a page that draws itself anew every two seconds."""

from playwright.sync_api import Page


def box_of(page: Page, selector: str) -> dict[str, float]:
    """Found and measured in one step: between two, the page may draw another in its place."""
    page.wait_for_selector(selector)
    return page.evaluate("selector => document.querySelector(selector).getBoundingClientRect().toJSON()", selector)


def press(page: Page, selector: str) -> tuple[float, float]:
    """The button of the mouse goes down in the middle of it, which is returned, and stays down."""
    page.wait_for_selector(selector)
    page.evaluate("selector => document.querySelector(selector).scrollIntoView({ block: 'nearest' })", selector)
    box = box_of(page, selector)
    x, y = box["x"] + box["width"] / 2, box["y"] + box["height"] / 2
    page.mouse.move(x, y)
    page.mouse.down()
    return x, y
