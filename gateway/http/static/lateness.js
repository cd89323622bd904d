// The panel of a stream with late events: the advice on its settings, and a histogram of the delays.

import { LatestRequest, callApi } from "./api.js";
import { make, makeSvg, replace, withCode } from "./dom.js";
import { formatCompact, formatDuration, pluralize } from "./format.js";
import { DAY, HOUR, MINUTE, SECOND } from "./time.js";

const REFRESH_MS = 10_000, LEAST_MS = 80, TOP = 36, BASE = 126, SIDE = 44, LABEL_WIDTH = 48;
const TICKS_MS = [100, SECOND, 3 * SECOND, 10 * SECOND, 30 * SECOND, MINUTE, 3 * MINUTE, 10 * MINUTE, HOUR, 6 * HOUR, DAY, 30 * DAY, 365 * DAY, 3650 * DAY];

function renderHistogram({ buckets, lateness_ms: setting, suggested_lateness_ms: suggested }, width) {
  const current = Number.isSafeInteger(setting) ? setting : null; // A mirror has the maximum.
  const log = (ms) => Math.log(Math.max(ms, LEAST_MS)), highest = Math.max(1, ...buckets.map((one) => one.count));
  const first = log(Math.min(current, buckets[0].from_ms)) - 0.3, last = log(Math.max(current, suggested, buckets.at(-1).to_ms)) + 0.3;
  const toX = (ms) => SIDE + (log(ms) - first) / (last - first) * (width - 1.5 * SIDE);
  const label = (x, y, anchor, text) => makeSvg("text", { x, y, "text-anchor": anchor }, text);
  const ticks = TICKS_MS.filter((ms) => first <= log(ms) && log(ms) <= last).reduce((kept, ms) => (kept.length && toX(ms) - toX(kept.at(-1)) < LABEL_WIDTH ? kept : [...kept, ms]), []);
  const mark = (ms, y, name) => [makeSvg("line.setting", { x1: toX(ms), x2: toX(ms), y1: y + 4, y2: BASE }), label(toX(ms), y, toX(ms) > width / 2 ? "end" : "start", `${name} ${formatDuration(ms)}`)];
  return makeSvg("svg", { width, height: BASE + 20, role: "img", "aria-label": "Late events by delay" },
    [[TOP, highest], [BASE, 0]].map(([y, count]) => [makeSvg("line.grid", { x1: SIDE, x2: width, y1: y, y2: y }), label(SIDE - 6, y + 4, "end", formatCompact(count))]),
    buckets.map(({ from_ms: from, to_ms: to, count }) => {
      const height = Math.max(2, count / highest * (BASE - TOP));
      return makeSvg("rect", { x: toX(from), width: Math.max(1, toX(to) - toX(from) - 1), y: BASE - height, height }, makeSvg("title", {}, `${formatDuration(from)} to ${formatDuration(to)}: ${pluralize(count, "late event")}`));
    }),
    ticks.map((ms) => label(toX(ms), BASE + 16, "middle", formatDuration(ms))), current !== null && mark(current, 12, "lateness.ms"), suggested !== null && mark(suggested, 27, "suggested"));
}

export class LatenessPanel {
  #request = new LatestRequest();
  #path = "";
  #drawn = "";
  #box = make("div.box");
  node = make("details.lateness", { hidden: true }, make("summary", {}, "Delays"), this.#box);

  /** No screen waits for this, because a node may be down. The screen's own requests report any failure. */
  async refresh({ path, watermark, axis }) {
    if (this.#path !== (this.#path = path)) this.node.hidden = true;
    const key = `${path} ${watermark.late_count > 0} ${Math.floor(performance.now() / REFRESH_MS)}`;
    const found = await this.#request.run(key, async (signal) => (watermark.tick ? callApi(`${path}/lateness`, { signal, isRecorded: false }) : {})).catch(() => null);
    if (!found || (this.node.hidden = !found.advice) || this.#drawn === (this.#drawn = JSON.stringify([found, axis.width]))) return;
    replace(this.#box, make("h3", {}, "Late events by delay"), make("p", {}, withCode(found.advice)), renderHistogram(found, axis.width - 28));
  }

  close() {
    this.#request.close();
  }
}
