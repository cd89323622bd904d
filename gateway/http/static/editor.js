// SQL editor with syntax highlighting and completion: a text area on top of a highlighted copy of its text.

import { make } from "./dom.js";
import { tokenize } from "./sql.js";

const MAX_COMPLETIONS = 8, MIN_PREFIX_LENGTH = 1;

export class Editor {
  #highlighted = make("pre", { "aria-hidden": "true" });
  #list = make("ul.box", { id: "offers", role: "listbox", "aria-label": "completions", hidden: true });
  #completions = []; #chosen = 0; #getCompletions;

  /** `getCompletions(text)` returns the candidates as [{word, kind}]. `run()` is called on Ctrl+Enter. */
  constructor({ text, getCompletions, run }) {
    this.#getCompletions = getCompletions;
    this.area = make("textarea", {
      "aria-label": "SQL", spellcheck: "false", autocapitalize: "none", autocomplete: "off", "aria-controls": "offers",
      "aria-autocomplete": "list", "data-key": "/",
      oninput: () => { this.#draw(); this.#suggest(); }, onscroll: () => this.#syncScroll(), onblur: () => this.#close(), onkeydown: (event) => this.#onKey(event, run),
    });
    this.node = make("div.editor", {}, this.#highlighted, this.area, this.#list);
    this.text = text;
  }

  get text() { return this.area.value; }
  set text(text) {
    this.area.value = text;
    this.#draw();
  }

  /** Replace the selection with a name, separate it from adjacent words, and focus the editor. */
  insert(name) {
    const before = this.text.slice(0, this.area.selectionStart), after = this.text.slice(this.area.selectionEnd);
    this.area.focus();
    // Unlike setRangeText, this command can be undone.
    document.execCommand("insertText", false, `${/[^\s(.]$/.test(before) ? " " : ""}${name}${/^[^\s),.;:]/.test(after) ? " " : ""}`);
    this.#close();
  }

  #draw() {
    this.#highlighted.replaceChildren(...tokenize(this.text).map(([kind, text]) => (kind === "other" ? text : make(`span.${kind}`, {}, text))), "\n");
    this.#syncScroll();
  }

  #syncScroll() {
    this.#highlighted.scrollTop = this.area.scrollTop;
  }

  /** The word before the caret. */
  get #word() { return /[\p{L}_$][\p{L}\p{N}_$]*$/u.exec(this.text.slice(0, this.area.selectionStart))?.[0] ?? ""; }

  #suggest() {
    const word = this.#word.toLowerCase(), isInside = /^[\p{L}\p{N}_]/u.test(this.text.slice(this.area.selectionStart));
    const fits = word.length >= MIN_PREFIX_LENGTH && !isInside ? this.#getCompletions(this.text).filter((one) => one.word.toLowerCase().replace(/^"/, "").startsWith(word) && one.word.toLowerCase() !== word) : [];
    this.#completions = fits.slice(0, MAX_COMPLETIONS);
    this.#chosen = 0;
    this.#show();
  }

  #show() {
    const isOpen = this.#completions.length > 0;
    this.#list.hidden = !isOpen;
    if (!isOpen) return this.area.removeAttribute("aria-activedescendant");
    this.#list.replaceChildren(...this.#completions.map((one, index) => make("li", {
      id: `offer-${index}`, role: "option", "aria-selected": String(index === this.#chosen), onpointerdown: (event) => { event.preventDefault(); this.#accept(one); },
    }, one.word, make("small", {}, one.kind))));
    this.area.setAttribute("aria-activedescendant", `offer-${this.#chosen}`);
    const word = this.#locate(this.area.selectionStart - this.#word.length), frame = this.node.getBoundingClientRect();
    this.#list.style.left = `${Math.max(0, Math.min(word.left - frame.left, frame.width - this.#list.offsetWidth))}px`;
    this.#list.style.top = `${word.bottom - frame.top + 4}px`;
  }

  /** Return the rectangle of a character. The highlighted copy wraps its lines as the text area does. */
  #locate(position) {
    const texts = document.createTreeWalker(this.#highlighted, NodeFilter.SHOW_TEXT), range = new Range();
    let rest = position;
    while (texts.nextNode() && rest >= texts.currentNode.length) rest -= texts.currentNode.length;
    range.setStart(texts.currentNode, rest);
    range.setEnd(texts.currentNode, rest + 1);
    return range.getBoundingClientRect();
  }

  #accept({ word }) {
    const end = this.area.selectionStart;
    this.area.setRangeText(word, end - this.#word.length, end, "end");
    this.#close();
    this.#draw();
  }

  #close() {
    this.#completions = [];
    this.#show();
  }

  #onKey(event, run) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      this.#close();
      return run();
    }
    if (!this.#completions.length) return;
    const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (by) this.#chosen = (this.#chosen + by + this.#completions.length) % this.#completions.length;
    else if (event.key === "Escape") return this.#close();
    else if (event.key === "Tab" || event.key === "Enter") {
      event.preventDefault();
      return this.#accept(this.#completions[this.#chosen]);
    } else return;
    event.preventDefault();
    this.#show();
  }
}
