"""Fails a browser test on a JavaScript error, or if the page ever shows `undefined`, `NaN` or `[object Object]`."""

import re

from playwright.sync_api import BrowserContext, ConsoleMessage, Page, WebError

# Runs in every document before the console's own scripts. A MutationObserver also sees text that is replaced at once.
OBSERVER = r"""
(() => {
  const BROKEN = /\bundefined\b|(?<![A-Za-z])NaN(?![a-z])|\[object \w+\]/, reported = new Set();
  const check = (text, element) => {
    if (typeof text !== "string" || !BROKEN.test(text) || reported.has(text)) return;
    if (["script", "style"].includes(element?.localName)) return;
    reported.add(text);
    console.error(`The page shows "${text.slice(0, 300)}" in <${element?.localName}>.`);
  };
  const checkTree = (node) => {
    if (node.nodeType === Node.TEXT_NODE) return check(node.data, node.parentNode);
    for (const { value } of node.attributes ?? []) check(value, node);
    node.childNodes.forEach(checkTree);
  };
  new MutationObserver((changes) => {
    for (const { type, target, addedNodes, attributeName, oldValue } of changes) {
      addedNodes.forEach(checkTree);
      check(oldValue, target);
      if (type === "characterData") check(target.data, target.parentNode);
      if (type === "attributes") check(target.getAttribute(attributeName), target);
    }
  }).observe(document, { subtree: true, childList: true, characterDataOldValue: true, attributeOldValue: true });
  // Assigning a field's value is not a mutation.
  for (const { prototype } of [HTMLInputElement, HTMLTextAreaElement]) {
    const { get, set } = Object.getOwnPropertyDescriptor(prototype, "value");
    Object.defineProperty(prototype, "value", { get, set(text) { set.call(this, text); check(this.value, this); } });
  }
})();
"""
FAILED_REQUEST = "Failed to load resource"


class PageGuard:
    """Collects uncaught exceptions, logged errors and warnings, and the observer's reports."""

    def __init__(self, context: BrowserContext) -> None:
        self._messages: list[str] = []
        self._allowed: list[str] = []
        context.add_init_script(OBSERVER)
        context.on("console", self._on_message)
        context.on("weberror", self._on_error)

    def allow(self, pattern: str) -> None:
        """Ignore the messages that match a regular expression, until the end of the test."""
        self._allowed.append(pattern)

    def list_errors(self, page: Page) -> list[str]:
        return [one for one in self._list_messages(page) if FAILED_REQUEST not in one]

    def list_failed_requests(self, page: Page) -> list[str]:
        """Return the browser's own messages about error responses and lost connections."""
        return [one for one in self._list_messages(page) if FAILED_REQUEST in one]

    def reset(self) -> None:
        self._messages.clear()
        self._allowed.clear()

    def _list_messages(self, page: Page) -> list[str]:
        # The round trip delivers the messages that the page has logged so far.
        page.evaluate("() => new Promise((resolve) => setTimeout(resolve))")
        return [one for one in self._messages if not any(re.search(pattern, one) for pattern in self._allowed)]

    def _on_message(self, message: ConsoleMessage) -> None:
        if message.type in {"error", "warning"}:
            self._messages.append(message.text)

    def _on_error(self, error: WebError) -> None:
        self._messages.append(f"Uncaught {error.error.stack or error.error.message}")
