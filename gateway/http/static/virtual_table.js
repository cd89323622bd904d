// A virtualized table that renders only the visible rows. If the table is taller than a browser can scroll, the
// scrollbar is scaled, and the mouse wheel still moves row by row.

import { make, whenPointerReleased } from "./dom.js";

const ROW = 29, HEAD = 31, MAX_HEIGHT = 4e6;
let tables = 0;

export class VirtualTable {
  #id = `rows-${++tables}`; #container; #scroller; #body; #space; #head;
  #count = 0; #first = 0; #top = 0; #prepended = 0;
  #rowAt; #onOpen; #onMove; #columns = [];
  chosen = -1;

  /**
   * `rowAt(n)` returns the n-th row, or null if it is not loaded yet. `onOpen(row, n)` is called when a row is
   * selected, and `onMove(n)` with the first visible row.
   */
  constructor(container, { label, rowAt, onOpen = () => {}, onMove = () => {} }) {
    this.#container = container;
    this.#rowAt = rowAt;
    this.#onOpen = onOpen;
    this.#onMove = onMove;
    this.#head = make("div.head", { role: "rowgroup" });
    this.#body = make("div.body", { role: "rowgroup" });
    this.#space = make("div.space");
    this.#scroller = make("div.rows", { role: "grid", "aria-readonly": "true", tabindex: 0, "aria-label": label, "data-key": "rows" }, this.#head, this.#body, this.#space);
    this.#scroller.addEventListener("scroll", () => this.#onScroll());
    this.#scroller.addEventListener("wheel", (event) => this.#onWheel(event), { passive: false });
    this.#scroller.addEventListener("keydown", (event) => this.#onKey(event));
    this.#body.addEventListener("pointerover", ({ target }) => {
      const cell = target.closest("[role=gridcell]");
      if (cell && cell.scrollWidth > cell.clientWidth) cell.title = cell.textContent;
    });
    container.replaceChildren(this.#scroller);
    new ResizeObserver(() => this.draw()).observe(this.#scroller);
  }

  get visibleCount() { return Math.max(1, Math.floor((this.#scroller.clientHeight - HEAD) / ROW)); }
  get first() { return Math.floor(this.#first); }
  get count() { return this.#count; }

  /**
   * Set the content. `columns` is [{name, title, text(row), width, isRight, isQuiet, node(row)}], and `empty` is shown if
   * there are no rows.
   */
  show({ columns, count, empty = "No rows." }) {
    this.#syncScroll();
    this.#columns = columns;
    this.#count = count;
    const widths = columns.map((column) => column.width ?? "minmax(6rem, 1fr)").join(" ");
    this.#scroller.style.setProperty("--columns", widths);
    this.#scroller.style.setProperty("--count", Math.max(1, count));
    this.#scroller.setAttribute("aria-rowcount", count + 1);
    this.#scroller.setAttribute("aria-colcount", columns.length);
    this.#space.style.height = `${Math.min(MAX_HEIGHT, count * ROW)}px`;
    this.#head.replaceChildren(make("div.row", { role: "row", "aria-rowindex": 1 },
      columns.map((column) => make(`span${column.isRight ? ".right" : ""}`, { role: "columnheader", title: column.title }, column.name))));
    if (!count) {
      this.#scroller.removeAttribute("aria-activedescendant");
      this.#body.replaceChildren(make("div.row.none", { role: "row" }, make("span", { role: "gridcell", "aria-colspan": columns.length }, empty)));
    } else this.scrollToRow(Math.min(this.#first, Math.max(0, count - this.visibleCount)));
  }

  /** Scroll so that row `first` is at the top. */
  scrollToRow(first) {
    const last = Math.max(0, this.#count - this.visibleCount);
    this.#first = Math.min(last, Math.max(0, first));
    const top = last ? this.#first / last * this.#scrollRange : 0;
    if (Math.abs(top - this.#scroller.scrollTop) > 1) this.#scroller.scrollTop = top;
    this.#top = this.#scroller.scrollTop;
    this.draw();
    this.#onMove(this.first);
  }

  /** Account for `count` rows that were inserted at the top. */
  prependRows(count) {
    this.#prepended += count;
    if (this.chosen >= 0) this.chosen += count;
  }

  choose(n) {
    if (n < 0 || n >= this.#count) return;
    this.chosen = n;
    if (n < this.first) this.scrollToRow(n);
    else if (n >= this.first + this.visibleCount) this.scrollToRow(n - this.visibleCount + 1);
    else this.draw();
    const row = this.#rowAt(n);
    if (row) this.#onOpen(row, n);
  }

  draw() { whenPointerReleased(this.#body, () => this.#draw()); }

  #draw() {
    if (!this.#count) return;
    const from = this.first, end = Math.min(this.#count, from + this.visibleCount + 2), found = [];
    for (let n = from; n < end; n++) found.push(this.#renderRow(n));
    this.#body.style.transform = `translateY(${-(this.#first - from) * ROW}px)`;
    this.#body.replaceChildren(...found);
    // The table keeps the focus, and this attribute tells screen readers which row is active.
    if (this.chosen >= from && this.chosen < end) this.#scroller.setAttribute("aria-activedescendant", `${this.#id}-${this.chosen}`);
    else this.#scroller.removeAttribute("aria-activedescendant");
  }

  focus() { this.#scroller.focus(); }

  get #scrollRange() { return Math.max(0, this.#space.offsetHeight - this.#scroller.clientHeight + HEAD); }

  #renderRow(n) {
    const row = this.#rowAt(n), isChosen = n === this.chosen, prepended = this.#prepended;
    return make(`div.row${row?.mark ? `.${row.mark}` : ""}`, {
      id: `${this.#id}-${n}`, role: "row", "aria-rowindex": n + 2, "aria-selected": String(isChosen),
      "aria-label": isChosen && row && this.#columns.map((column) => `${column.name} ${column.text(row)}`).join(", "), onclick: () => this.choose(n + this.#prepended - prepended),
    }, this.#columns.map((column) => make(`span${column.isRight ? ".right" : ""}${column.isQuiet ? ".quiet" : ""}`, { role: "gridcell" },
      row ? (column.node?.(row) ?? column.text(row)) : "…")));
  }

  #onScroll() {
    if (!this.#syncScroll()) return;
    this.draw();
    this.#onMove(this.first);
  }

  /**
   * Return whether the user has scrolled. One event covers all scrolling in a frame, including `scrollToRow`, so the
   * position decides.
   */
  #syncScroll() {
    if (this.#scroller.scrollTop === this.#top) return false;
    this.#top = this.#scroller.scrollTop;
    const last = Math.max(0, this.#count - this.visibleCount), scrollRange = this.#scrollRange;
    this.#first = scrollRange ? Math.min(1, this.#top / scrollRange) * last : 0;
    return true;
  }

  #onWheel(event) {
    if (this.#count * ROW <= MAX_HEIGHT || event.ctrlKey || event.shiftKey) return;
    event.preventDefault();
    this.scrollToRow(this.#first + event.deltaY / (event.deltaMode ? 1 : ROW));
  }

  #onKey(event) {
    const page = Math.max(1, this.visibleCount - 1);
    const by = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity }[event.key];
    if (by === undefined || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    this.choose(Math.min(this.#count - 1, Math.max(0, this.chosen + by)));
  }
}
