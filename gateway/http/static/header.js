// The header of each screen: the time range controls, the watermark and the overview strip.

import { updateView, view, viewUrl } from "./url_state.js";
import { LatestRequest, callApi, unlessForbidden } from "./api.js";
import { renderChartToggle } from "./chart_toggle.js";
import { byId, make, render } from "./dom.js";
import { formatSpan, isLive, rangePicker, toRangeParams } from "./range.js";
import { densityParams, drawStrip, overviewRange } from "./overview.js";
import { formatClock, formatTimestamp, toTimeParam, tryFromTimeParam, zone } from "./time.js";
import { formatDuration } from "./format.js";

const DENSITY_MS = 10_000, DAY_MS = 864e5;
const density = new LatestRequest();
let cached = { path: "", rows: [] };

function drawRange({ span, range, rangeProblem, now, topic, watermark }, isChartCollapsible) {
  const pick = (found) => updateView(toRangeParams(found));
  const button = (text, label, key, run, isOff = false) => make("button", {
    type: "button", "aria-label": label, title: `${label} (${key})`, "data-key": key, disabled: isOff, onclick: run,
  }, text);
  // Use the range in the URL, so that a second click builds on the first even if that has not been drawn yet.
  const ends = () => {
    const inUrl = [view.from, view.to].map(tryFromTimeParam);
    return inUrl.includes(null) ? span : inUrl;
  };
  const shift = (by) => pick(ends().map((ms, _, [first, end]) => ms + by * (end - first)));
  const scale = (by) => pick(ends().map((ms, index, [first, end]) => ms + (index ? 1 : -1) * (by - 1) * (end - first) / 2));
  const mark = watermark?.watermark ?? null, ago = mark === null ? 0 : now - mark;
  const source = watermark?.source && make("a", { href: viewUrl({ screen: "sources", topic: topic.name, section: "", source: watermark.source }), "data-key": "awaited source" }, watermark.source);
  render(byId("range"), rangePicker(range, span, (found) => updateView(found)),
    make("span.joined", {}, button("‹", "earlier", "[", () => shift(-0.5)), button("›", "later", "]", () => shift(0.5), isLive(range)),
      button("−", "zoom out", "-", () => scale(2)), button("+", "zoom in", "+", () => scale(0.5))),
    isLive(range) && make("span.live", {}, "live"),
    make("span.exact", {}, formatSpan(span), make("small", {}, ` ${zone.name}`)),
    rangeProblem && make("span.refusal", {}, `The range in the link is invalid: ${rangeProblem}`),
    isChartCollapsible && renderChartToggle(),
    (mark !== null || source) && make("span.final.right", { title: "the watermark: events that arrive with an older timestamp are late" },
      make("i.watermark"), mark === null ? "nothing is final yet" : ago < DAY_MS && ago >= 0 ? `final up to ${formatClock(mark)}, ${formatDuration(ago)} ago` : `final up to ${formatTimestamp(mark)}`,
      source && [", waiting for the source ", source], watermark.is_leased && ", held by a load"));
}

/** Draw the header. `context` is the object that screens receive. */
export async function drawHeader(context, { isChartCollapsible = false }) {
  const { span, path, topic, splits, watermark, bounds, now } = context;
  drawRange(context, isChartCollapsible);
  const fullRange = overviewRange(span, bounds), params = densityParams(fullRange);
  const shown = { span, fullRange, splits, watermark: watermark?.watermark ?? null, pick: (found) => updateView(toRangeParams(found)) };
  const draw = (rows) => drawStrip(byId("strip"), { ...shown, rows });
  if (!topic || !bounds) return draw([]);
  const isOpen = view.to === "" || now - fullRange[1] < DENSITY_MS;
  const query = new URLSearchParams({ ...params, from: toTimeParam(params.from), to: toTimeParam(params.to) });
  // A live strip is reloaded periodically, not for every new event.
  const key = [path, params.every, Math.round(fullRange[0] / (fullRange[1] - fullRange[0]) * 100), isOpen ? Math.floor(now / DENSITY_MS) : params.to].join(" ");
  draw(cached.path === path ? cached.rows : []);
  const found = await density.run(key, (signal) => unlessForbidden(callApi(`${path}/aggregate?${query}`, { signal, isRecorded: false })));
  if (!found) return;
  cached = { path, rows: found.rows };
  draw(cached.rows);
}
