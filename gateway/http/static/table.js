// The table of records in the selected range, either as a fixed snapshot or as a live tail.

import { updateView, view, viewUrl } from "./url_state.js";
import { callApi, downloadQuery, quoteName } from "./api.js";
import { pointAt } from "./axis.js";
import { closeMenu, make, render, toggleGroup } from "./dom.js";
import { drawRecord, fetchRecord, listUndeclaredFields } from "./record.js";
import { RecordColumns } from "./record_columns.js";
import { RecordPager } from "./records.js";
import { VirtualTable } from "./virtual_table.js";
import { Tail } from "./tail.js";
import { formatNumber, pluralize } from "./format.js";
import { isWritable } from "./mirrors.js";
import { toTimeParam } from "./time.js";

const POSITION_COLUMNS = ["_ts", "_partition", "_offset"], FORMATS = ["csv", "json", "parquet", "arrow"], SAMPLED_VALUES = 10;
const TEXT_NOT_FOUND = "No records match. Avro and Protobuf values are searched as bytes, so filter them by an attribute.";
const recordId = (row) => `${row._ts}-${row._partition}-${row._offset}`;

export function queryColumns(topic) {
  const names = Object.keys(topic.columns ?? {});
  return [...POSITION_COLUMNS, ...(names.length ? names.map(quoteName) : ["_key", "_value"]), "_late"];
}

export class RecordTable {
  #head = make("div.line"); #grid = make("div.panel.table"); #detail = make("section.detail", { "aria-label": "record", hidden: true });
  #rows; #source = null; #context = null; #queryKey = null; #newer = 0; #lateCount = 0; #columns = null; #isDisconnected = false; #onFail; #sample = {};

  constructor(container, onFail) {
    this.#onFail = onFail;
    const both = make("div.records", {}, this.#grid, this.#detail);
    container.replaceChildren(this.#head, both);
    this.#rows = new VirtualTable(this.#grid, {
      label: "records", rowAt: (n) => this.#source?.at(n) ?? null,
      onOpen: (row) => {
        updateView({ rec: recordId(row) }, true);
        this.#open();
      },
      onMove: (n) => { const row = this.#source?.at(n); if (row && n) pointAt(row._ts); },
    });
  }

  /**
   * Show the records of the windows. `queryKey` identifies the query that produced them, and a new key rebuilds the
   * table. `lateCount` covers the entire range.
   */
  show(context, { windows, asOf, params, queryKey, lateCount }) {
    this.#context = context;
    this.#lateCount = lateCount;
    if (queryKey === this.#queryKey) return this.#drawHeader();
    this.#queryKey = queryKey;
    this.#newer = 0;
    this.#columns = new RecordColumns(context.topic);
    this.#source?.close();
    if (view.tail || windows.some((one) => one.count)) this.#sampleValues().catch(this.#onFail);
    this.#sample.loadValues = () => { this.#sample.hasUndeclared = true; this.#queryKey = null; this.show(this.#context, { windows, asOf, params, queryKey, lateCount }); };
    const shared = { ...params, columns: [...new Set([...queryColumns(context.topic), "_key", ...(this.#sample.hasUndeclared ? ["_value"] : [])])].join() };
    this.#source = view.tail
      ? new Tail({ topic: context.topic, params: shared, onRows: (count) => this.#onNewRows(count), onConnectionChange: (isDisconnected) => { this.#isDisconnected = isDisconnected; this.#drawHeader(); } })
      : new RecordPager({ path: context.path, windows, asOf, params: shared, onRows: (rows) => this.#fill(rows), onFail: this.#onFail });
    this.#rows.chosen = -1;
    this.#fill();
    this.#rows.scrollToRow(0);
    this.#open();
  }

  goTo(ms) {
    if (this.#source instanceof RecordPager) this.#rows.scrollToRow(this.#source.numberAt(ms));
  }

  step(by) { this.#rows.choose(this.#rows.chosen + by); }

  close() { this.#sample = {}; this.#source?.close(); }

  /** Values can be large, so a topic with attributes loads them only if its newest ones have further fields. */
  async #sampleValues() {
    const { topic, path } = this.#context, names = Object.keys(topic.columns), key = [path, names].join();
    if (key === this.#sample.key || !names.length) return;
    this.#sample = { key };
    const { rows } = await callApi(`${path}/events?format=json&strict=false&columns=_value&order=-time&limit=${SAMPLED_VALUES}`, { isRecorded: false });
    if (key === this.#sample.key && rows.some((row) => listUndeclaredFields(row._value, topic).length)) this.#sample.loadValues();
  }

  #fill(newRows = []) {
    const empty = view.tail ? "No events yet. New events appear here automatically." : view.find ? TEXT_NOT_FOUND : view.where || view.late ? "No records match." : "No records in this range.";
    this.#rows.show({ columns: this.#columns.fit(this.#context.span, newRows), count: this.#source.count, empty });
    this.#drawHeader();
  }

  #onNewRows(count) {
    this.#rows.prependRows(count);
    this.#fill(this.#source.rows.slice(0, count));
    // Keep the scroll position if the user has scrolled down or opened a record.
    const first = this.#rows.first, isPinned = first > 0 || view.rec;
    this.#newer = isPinned ? this.#newer + count : 0;
    this.#rows.scrollToRow(isPinned ? first + count : 0);
    this.#drawHeader();
  }

  #drawHeader() {
    const { topic, path, span } = this.#context, count = this.#source?.count ?? 0;
    const params = new URLSearchParams({ from: toTimeParam(Math.floor(span[0])), to: toTimeParam(Math.ceil(span[1])), ...(view.where ? { where: view.where } : {}) });
    const tail = toggleGroup("records", [["", "paused"], ["1", "live tail"]], view.tail ?? "", (tail) => updateView({ tail, rec: "" }));
    render(this.#head, make("h3", {}, "Records"),
      make("span.quiet", {}, view.tail ? "live" : `${pluralize(count, view.late ? "late record" : "record")} in this range, newest first`),
      (this.#lateCount > 0 || view.late) && make("button.late-only", {
        type: "button", "aria-pressed": String(Boolean(view.late)), title: "show only records that arrived after the watermark had passed them", "data-key": "late", onclick: () => updateView({ late: view.late ? "" : "1", rec: "" }),
      }, `${formatNumber(this.#lateCount)} late`),
      this.#isDisconnected && view.tail && make("span.tag.warns", {}, "waiting for the node"),
      this.#newer > 0 && make("button", { type: "button", "data-key": "newer", onclick: () => { this.#newer = 0; this.#rows.scrollToRow(0); this.#drawHeader(); } }, `${pluralize(this.#newer, "newer record")}`),
      !isWritable(topic) ? make("span.right") : make("a.right", { href: viewUrl({ screen: "manage", part: "produce", topic: topic.name }) }, "Produce a record"), tail,
      make("details.download", {}, make("summary", {}, "Download"),
        make("div.box", { onclick: closeMenu }, FORMATS.map((form) => make("a", { href: `/api/v1${path}/events?${params}&strict=false&${downloadQuery(form)}`, download: `${topic.name}.${form}` }, form)))));
  }

  async #open() {
    const { topic, cluster } = this.#context, requested = view.rec ?? "";
    const [ts, partition, offset] = /^(-?\d+)-(\d+)-(\d+)$/.exec(requested)?.slice(1).map(Number) ?? [];
    this.#detail.hidden = ts === undefined;
    if (ts === undefined) return;
    pointAt(ts);
    try {
      const record = await fetchRecord(topic, { _ts: ts, _partition: partition, _offset: offset });
      if (view.rec !== requested) return;
      const close = () => { updateView({ rec: "" }, true); this.#open(); this.#rows.focus(); };
      if (!record) this.#detail.replaceChildren(make("p", {}, "This record no longer exists."), make("button", { type: "button", onclick: close }, "close"));
      else drawRecord(this.#detail, { topic, record, kafka: cluster.nodes.find((node) => node.node_id === cluster.node_id)?.kafka ?? location.hostname, close, step: (by) => this.step(by) });
    } catch (error) {
      this.#onFail(error);
    }
  }
}
