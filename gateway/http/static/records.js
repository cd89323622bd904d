// Random access to the records of a time range by row number, newest first, without reading all of them. The chart's
// window counts map a row number to a timestamp, from which a page is fetched. All pages use the same snapshot, so new
// records do not shift rows. Without a snapshot, as in a compacted topic, pages show the current records.

import { callApi } from "./api.js";
import { toTimeParam } from "./time.js";

const PAGE = 100, CACHED_PAGES_MAX = 100, SKIPPED_MAX = 500, PARTS = 200, IN_FLIGHT_MAX = 2;

export class RecordPager {
  #path; #params; #ends = []; #windows; #onRows; #onFail; #pages = new Map(); #pendingPages = []; #running = 0; #abortController = new AbortController();

  /**
   * `windows` is [{from, to, count}], newest first, at the snapshot `asOf`. `params` has query parameters such as
   * `where` and `columns`. `onRows(rows)` is called when a page has loaded.
   */
  constructor({ path, windows, asOf, params, onRows, onFail }) {
    this.#path = path;
    this.#params = { ...params, consistency: `snapshot:${asOf}` };
    this.#windows = windows.filter((one) => one.count);
    this.#onRows = onRows;
    this.#onFail = onFail;
    this.#sum();
    this.count = this.#ends.at(-1) ?? 0;
  }

  /** Return the n-th record, or null if there is none or it is being fetched. */
  at(n) {
    if (n >= this.count) return null;
    const number = Math.floor(n / PAGE), page = this.#pages.get(number);
    if (page) return page.rows?.[n - number * PAGE] ?? null;
    if (!this.#pendingPages.includes(number)) this.#pendingPages.push(number);
    queueMicrotask(() => this.#fetchPending());
    return null;
  }

  /** Estimate the row number of the newest record at or before a timestamp. */
  numberAt(ms) {
    const index = this.#windows.findIndex((one) => one.from <= ms);
    if (index < 0) return Math.max(0, this.count - 1);
    const { from, to, count } = this.#windows[index], before = index ? this.#ends[index - 1] : 0;
    return ms >= to ? before : before + Math.min(count - 1, Math.floor(count * (to - 1 - ms) / (to - from)));
  }

  close() {
    this.#abortController.abort();
  }

  #sum() {
    let end = 0;
    this.#ends = this.#windows.map((one) => (end += one.count));
  }

  /** Fetch the most recently requested pages first, and drop older requests, whose rows are no longer visible. */
  #fetchPending() {
    while (this.#running < IN_FLIGHT_MAX && this.#pendingPages.length) {
      const number = this.#pendingPages.pop();
      if (this.#pages.has(number)) continue;
      this.#pendingPages = this.#pendingPages.slice(-IN_FLIGHT_MAX);
      this.#pages.set(number, {});
      this.#running += 1;
      this.#load(number).catch((error) => {
        this.#pages.delete(number);
        if (error.name !== "AbortError") this.#onFail(error);
      }).finally(() => {
        this.#running -= 1;
        this.#fetchPending();
      });
    }
  }

  async #load(number) {
    const firstRow = number * PAGE, { to, passed } = await this.#locate(firstRow);
    const { rows } = await this.#query({ order: "-time", to: toTimeParam(to), from: toTimeParam(this.#windows.at(-1).from), limit: firstRow - passed + PAGE }, "events");
    const page = rows.slice(firstRow - passed);
    await this.#markTombstones(page);
    this.#pages.set(number, { rows: page });
    if (this.#pages.size > CACHED_PAGES_MAX) this.#pages.delete(this.#pages.keys().next().value);
    this.#onRows(rows);
  }

  /** Set `_value` to null in tombstones. Values can be large, so they are fetched only for rows without attributes. */
  async #markTombstones(page) {
    const blank = page.filter((row) => !("_value" in row) && Object.entries(row).every(([name, value]) => value === null || name.startsWith("_")));
    if (!blank.length) return;
    const where = ["_partition", "_offset"].map((name) => `${name} in (${blank.map((row) => row[name])})`).join(" and ");
    const { rows } = await this.#query({ where, columns: "_partition,_offset,_value", from: toTimeParam(blank.at(-1)._ts), to: toTimeParam(blank[0]._ts + 1), limit: SKIPPED_MAX }, "events");
    for (const row of blank) if (rows.some((one) => one._value === null && one._partition === row._partition && one._offset === row._offset)) row._value = null;
  }

  /**
   * Find a starting point {to, passed} from which few records are skipped before the n-th. Large windows are
   * subdivided.
   */
  async #locate(n) {
    for (;;) {
      const index = this.#ends.findIndex((end) => end > n), window = this.#windows[index];
      const passed = index ? this.#ends[index - 1] : 0;
      if (n - passed <= SKIPPED_MAX || window.to - window.from <= 1) return { to: window.to, passed };
      const every = Math.max(1, Math.ceil((window.to - window.from) / PARTS));
      const { rows } = await this.#query({ agg: "count", every: `${every}ms`, from: toTimeParam(window.from), to: toTimeParam(window.to) }, "aggregate");
      if (this.#windows[index] !== window) continue; // another page has already subdivided it
      this.#windows.splice(index, 1, ...toWindows(rows, [window.from, window.to]));
      this.#sum();
    }
  }

  #query(params, endpoint) {
    const { columns, ...shared } = this.#params;
    const query = new URLSearchParams({ format: "json", ...shared, ...(endpoint === "events" ? { columns } : {}), ...params });
    return callApi(`${this.#path}/${endpoint}?${query}`, { signal: this.#abortController.signal, isRecorded: endpoint === "events" }).catch((error) => {
      if (error.status !== 410 || !shared.consistency) throw error;
      delete this.#params.consistency;
      return this.#query(params, endpoint);
    });
  }
}

/** Convert aggregate rows to windows, newest first, clipped to the queried range and summed over all groups. */
export function toWindows(rows, [first, end]) {
  const found = new Map();
  for (const { window_start: from, window_end: to, count } of rows) {
    const known = found.get(from);
    if (known) known.count += count;
    else found.set(from, { from: Math.max(first, from), to: Math.min(end, to), count });
  }
  return [...found.values()].sort((a, b) => b.from - a.from);
}
