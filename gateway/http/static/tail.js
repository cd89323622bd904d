// Live tail over server-sent events. It keeps a bounded number of events, newest first.

import { parseJson, topicPath } from "./api.js";

const MAX_ROWS = 2_000, DRAW_INTERVAL_MS = 200, RETRY_MS = 2_000, POSITION_LENGTH_MAX = 7_000;

export class Tail {
  #source; #retryTimer = null; #timer = null; #pending = []; #path; #params; #last = ""; #onRows; #onConnectionChange;
  rows = [];

  /**
   * `onRows(count)` reports new events, at most a few times per second. `onConnectionChange(isDisconnected)` reports
   * whether the node is unreachable.
   */
  constructor({ topic, params, onRows, onConnectionChange }) {
    this.#path = `/api/v1${topicPath(topic.name)}/events`;
    this.#params = params;
    this.#onRows = onRows;
    this.#onConnectionChange = onConnectionChange;
    this.#listen();
  }

  #listen() {
    // A proxy rejects the URL for a topic with very many partitions, so the tail starts again instead of resuming.
    if (this.#last.length > POSITION_LENGTH_MAX) [this.#last, this.#pending, this.rows] = ["", [], []];
    const since = this.#last ? { after: this.#last } : { from: "now-1m" };
    const source = this.#source = new EventSource(`${this.#path}?${new URLSearchParams({ follow: true, strict: false, ...since, ...this.#params })}`);
    source.onopen = () => this.#onConnectionChange(false);
    source.onerror = () => {
      // Browsers reconnect automatically, but not after an error response, such as that of a node that is starting.
      source.close();
      this.#onConnectionChange(true);
      this.#retryTimer = setTimeout(() => this.#listen(), RETRY_MS);
    };
    source.onmessage = (event) => {
      this.#last = event.lastEventId;
      this.#pending.push(parseJson(event.data));
      this.#timer ??= setTimeout(() => {
        this.#timer = null;
        const received = this.#pending.splice(0).reverse();
        this.rows = [...received, ...this.rows].slice(0, MAX_ROWS);
        this.#onRows(Math.min(MAX_ROWS, received.length));
      }, DRAW_INTERVAL_MS);
    };
  }

  at(n) { return this.rows[n] ?? null; }
  get count() { return this.rows.length; }

  close() {
    clearTimeout(this.#timer);
    clearTimeout(this.#retryTimer);
    this.#source.close();
  }
}
