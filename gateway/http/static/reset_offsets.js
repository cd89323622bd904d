// Resets a consumer group's offsets to a time that is typed, picked or dragged, with a preview and undo.

import { LatestRequest, callApi } from "./api.js";
import { announce, make, render } from "./dom.js";
import { VirtualTable } from "./virtual_table.js";
import { day, formatTimestamp, toTimeParam, tryFromTimeParam, zone } from "./time.js";
import { fetchTime } from "./typed_times.js";
import { formatNumber, pluralize } from "./format.js";

const ENDS = ["earliest", "latest"];
const PRESETS = [["earliest", () => "earliest"], ["midnight", () => day(Date.now())], ["1 h ago", () => "now-1h"], ["latest", () => "latest"]];

const formatSigned = (count) => (count > 0 ? `+${formatNumber(count)}` : formatNumber(count).replace("-", "−"));

export class OffsetReset {
  #callbacks; #previewRequest = new LatestRequest(); #rows; #input; #zoneName = make("span.quiet"); #errorText; #table; #actions;
  #group = null; #path = ""; #topic = null; #members = 0; #to = null; #preview = null; #before = null; #isReadOnly = false; #isStandby = false; #isBusy = false; #isLoading = false; #drawn = "";
  isDragging = false;

  /** `onTargetChange()` is called when the previewed time changes, and `onMoved()` after a reset was attempted. */
  constructor(callbacks) {
    this.#callbacks = callbacks;
    this.#input = make("input", { id: "aim", name: "aim", placeholder: "now-10m or 2026-01-05 09:30", spellcheck: "false", autocomplete: "off" });
    this.#errorText = make("p.refusal", { id: "refusal-aim", role: "alert" });
    this.#table = make("div.panel.table");
    this.#actions = make("div.line", { id: "moves" });
    const submit = (event) => { event.preventDefault(); this.#loadPreview(this.#input.value); };
    const quick = PRESETS.map(([text, value]) => make("button", { type: "button", onclick: () => this.#loadPreview(value()) }, text));
    this.node = make("section.elsewhere", { "aria-labelledby": "elsewhere-name" },
      make("form.controls", { onsubmit: submit }, make("h3", { id: "elsewhere-name" }, make("label", { for: "aim" }, "Reset offsets")), this.#input,
        this.#zoneName, make("button", {}, "Preview"), make("span.joined", {}, quick), this.#errorText), this.#table, this.#actions);
    this.#rows = new VirtualTable(this.#table, { label: "partitions", rowAt: (n) => this.#offsets[n] ?? null });
  }

  /** The target timestamp to mark on the axis, or null if there is none. */
  get at() { return typeof this.#to === "number" ? this.#to : null; }
  get canMove() { return this.#members === 0 && !this.#isReadOnly && !this.#isStandby && !this.node.hidden; }

  /** Show a group. `described` is the API's description of the group. A reset would break a group that `isReadOnly`. */
  show({ path, described, topic, isReadOnly, isStandby }) {
    // A preview applies to one topic.
    if (topic !== this.#topic) this.reset();
    [this.#isReadOnly, this.#isStandby] = [isReadOnly, isStandby];
    this.node.firstChild.hidden = isReadOnly || isStandby;
    this.#zoneName.textContent = zone.name;
    this.#path = path;
    this.#group = described;
    this.#topic = topic;
    this.#members = described.member_count;
    this.#draw();
  }

  aim(ms) { this.#loadPreview(toTimeParam(Math.round(ms))); }

  drag(ms, isDone) {
    this.isDragging = !isDone;
    if (!isDone) return;
    if (ms === null) this.#callbacks.onTargetChange();
    else this.aim(ms);
  }

  reset() {
    this.#previewRequest.close();
    this.#to = this.#preview = this.#before = null;
    this.#input.value = this.#errorText.textContent = "";
    this.isDragging = this.#isLoading = false;
  }

  close() { this.#previewRequest.close(); }

  async #loadPreview(text) {
    const requested = text.trim();
    this.#errorText.textContent = "";
    const computedMs = tryFromTimeParam(requested);
    this.#input.value = computedMs === null ? requested : formatTimestamp(computedMs);
    this.#to = computedMs;
    // Discard the old preview, which no longer shows what the button would do.
    this.#preview = null;
    this.#isLoading = true;
    this.#draw();
    this.#callbacks.onTargetChange();
    try {
      const found = await this.#previewRequest.run(`${this.#path} ${requested} ${Date.now()}`, (signal) => this.#fetchPreview(computedMs ?? requested, signal));
      if (!found) return;
      this.#to = found.to;
      this.#preview = found.offsets;
      this.#isLoading = false;
      this.#draw();
      this.#callbacks.onTargetChange();
      announce(this.#summarize().text);
    } catch (error) {
      this.#isLoading = false;
      this.#draw();
      this.#showError(error);
    }
  }

  /** Preview a target. A typed time becomes a timestamp first, so that the reset does what the preview has shown. */
  async #fetchPreview(target, signal) {
    const isTyped = typeof target === "string" && !ENDS.includes(target);
    const to = isTyped ? Number((await fetchTime(target, signal)).time_ms) : target;
    const { offsets } = await this.#post({ ...this.#makeBody(to), preview: true }, signal);
    return { to, offsets };
  }

  #makeBody(to) {
    return { to: typeof to === "number" ? toTimeParam(to) : to, topics: { [this.#topic]: null } };
  }

  #post(body, signal) { return callApi(`${this.#path}/offsets`, { method: "POST", body, signal }); }

  #showError(error) {
    if (error.status) this.#errorText.textContent = error.message;
    else this.#callbacks.onFail(error);
  }

  async #move(body, isUndo) {
    this.#isBusy = true;
    this.#draw();
    try {
      const { offsets } = await this.#post(body);
      this.reset();
      this.#before = isUndo ? null : offsets.map(({ topic, partition, committed }) => ({ topic, partition, offset: committed }));
      announce(isUndo ? "The previous offsets were restored." : "The offsets were reset. You can undo this.");
    } catch (error) {
      this.#showError(error);
    } finally {
      this.#isBusy = false;
      this.#draw();
      this.#callbacks.onMoved();
    }
  }

  /** Summarize the effect of the previewed reset as a button label. */
  #summarize() {
    const shifts = this.#preview.map((one) => one.shift ?? 0), replayed = -shifts.reduce((sum, one) => sum + Math.min(0, one), 0), skipped = shifts.reduce((sum, one) => sum + Math.max(0, one), 0);
    if (this.#preview.some((one) => one.committed === null)) return { text: "Start from here", isNoop: false };
    if (!replayed && !skipped) return { text: "Already at these offsets", isNoop: true };
    if (replayed && skipped) return { text: `Read ${pluralize(replayed, "record")} again, skip ${formatNumber(skipped)}`, isNoop: false };
    return { text: replayed ? `Read ${pluralize(replayed, "record")} again` : `Skip ${pluralize(skipped, "record")}`, isNoop: false };
  }

  get #offsets() {
    if (this.#preview) return this.#preview;
    return this.#group?.offsets.filter((one) => one.topic === this.#topic) ?? [];
  }

  #findConsumer(partition) {
    const found = this.#group.members.find((one) => one.assigned[this.#topic]?.includes(partition));
    return found ? found.client_id || found.member_id : "none";
  }

  #draw() {
    const renderKey = JSON.stringify([this.#offsets, this.#group?.members, this.#isBusy, this.#isLoading, this.#before, this.#preview !== null, this.#path, this.#topic, this.#isReadOnly]);
    if (renderKey === this.#drawn || !this.#group) return;
    this.#drawn = renderKey;
    const count = (name) => (row) => (row[name] === null ? "–" : formatNumber(row[name])), right = { isRight: true, width: "minmax(5rem, 1fr)" };
    const first = { name: "partition", text: (row) => String(row.partition), width: "5rem" }, committed = { name: "committed offset", text: count("committed"), ...right, width: "minmax(8rem, 1fr)" };
    this.#rows.show({
      count: this.#offsets.length, empty: `No committed offsets for ${this.#topic} yet.`,
      columns: this.#preview
        ? [first, committed, { name: "new offset", text: count("new"), ...right }, { name: "records", text: (row) => (row.shift === null ? "–" : formatSigned(row.shift)), ...right },
          { name: "next event", text: (row) => (row.timestamp === null ? "none yet" : formatTimestamp(row.timestamp)), width: "minmax(12rem, 2fr)" }]
        : [first, committed, { name: "end offset", text: count("end"), ...right }, { name: this.#isReadOnly ? "difference" : "lag", text: count("lag"), ...right },
          { name: "consumer", text: (row) => this.#findConsumer(row.partition), width: "minmax(12rem, 2fr)" }],
    });
    this.#drawActions();
  }

  #drawActions() {
    const summary = this.#preview && this.#summarize(), hasMembers = this.#members > 0;
    render(this.#actions,
      this.#isLoading && make("span.tag", {}, "loading…"),
      summary && make("button.main", { type: "button", "data-key": "move", disabled: this.#isBusy || hasMembers || summary.isNoop, onclick: () => this.#move(this.#makeBody(this.#to), false) }, summary.text),
      summary && make("button", { type: "button", "data-key": "leave it", onclick: () => { this.reset(); this.#draw(); this.#callbacks.onTargetChange(); } }, "Cancel"),
      summary && make("span.quiet", {}, hasMembers ? `The group has ${pluralize(this.#members, "active member")}. Stop all consumers before resetting offsets.` : "The group resumes from the new offsets when a consumer joins. This can be undone."),
      this.#before && make("span", {}, "The offsets were reset."),
      this.#before && make("button", { type: "button", "data-key": "undo", disabled: this.#isBusy, onclick: () => this.#move({ offsets: this.#before }, true) }, "Undo"));
  }
}
