// The overview strip: event density and splits over a long period, with the selected range magnified into the ruler
// below.

import { Axis } from "./axis.js";
import { makeSvg, render } from "./dom.js";
import { DAY, HOUR, formatTimestamp } from "./time.js";
import { formatDuration, pluralize } from "./format.js";

const WIDTHS = [HOUR, 6 * HOUR, DAY, 7 * DAY, 30 * DAY, 365 * DAY];
const TIMES_WIDER = 20, WINDOWS = 160;
const HEIGHT = 30, LENS = 14, RULER = 22, BARS = 21;
export const STRIP_HEIGHT = HEIGHT + LENS + RULER;

/**
 * Return the period that the strip shows around a range, chosen so that the range stays wide enough to see and drag.
 */
export function overviewRange(span, bounds) {
  const fullRange = bounds ? [Math.min(bounds[0], span[0]), Math.max(bounds[1], span[1])] : span;
  const wide = WIDTHS.find((one) => one >= TIMES_WIDER * (span[1] - span[0]) && fullRange[1] - one <= span[0]);
  return wide && fullRange[1] - wide > fullRange[0] ? [fullRange[1] - wide, fullRange[1]] : fullRange;
}

/** Return the query parameters for the event density. */
export function densityParams([first, end]) {
  const every = Math.max(1, Math.ceil((end - first) / WINDOWS));
  return { from: Math.floor(first), to: Math.ceil(end), every: `${every}ms`, agg: "count" };
}

function densityPath(rows, axis) {
  const max = Math.max(...rows.map((row) => row.count));
  const points = rows.map((row) => {
    const y = (BARS - 2 - (row.count / max) * (BARS - 4)).toFixed(1);
    return `V${y}H${axis.clampedX(row.window_end).toFixed(1)}`;
  });
  let path = "", end = null;
  rows.forEach((row, position) => {
    // Drop to the baseline between windows that are not adjacent.
    if (row.window_start !== end) path += `${end === null ? "" : `V${BARS - 1}`}M${axis.clampedX(row.window_start).toFixed(1)} ${BARS - 1}`;
    path += points[position];
    end = row.window_end;
  });
  return `${path}V${BARS - 1}`;
}

/**
 * Draw the strip. `pick` is called with a newly selected range. `rows` is the result of the density query, if it has
 * loaded.
 */
export function drawStrip(position, { span, fullRange, splits, watermark, rows, pick }) {
  const axis = new Axis(position.clientWidth, fullRange), zoomed = new Axis(position.clientWidth, span);
  const left = axis.clampedX(span[0]), right = Math.max(left + 3, axis.clampedX(span[1]));
  const length = span[1] - span[0], selection = makeSvg("rect.hold", { x: left, y: 1, width: right - left, height: HEIGHT - 1, rx: 3 });
  const chart = makeSvg("svg", {
    width: axis.width, height: STRIP_HEIGHT, role: "slider", tabindex: 0, "aria-label": "time range", "data-key": "strip",
    "aria-valuemin": Math.round(fullRange[0]), "aria-valuemax": Math.round(Math.max(span[0], fullRange[1] - length)), "aria-valuenow": Math.round(span[0]),
    "aria-valuetext": `${formatTimestamp(span[0])} to ${formatTimestamp(span[1])}`,
  },
  makeSvg("text", { x: LEFT_TEXT, y: 19, "text-anchor": "end" }, formatDuration(fullRange[1] - fullRange[0]).split(" ").slice(0, 2).join(" ").replace(/ m$/, " min")),
  rows?.length && makeSvg("path.density", { d: densityPath(rows, axis) }),
  splits.filter((split) => split.last_ms !== null).map((split) => {
    const from = axis.clampedX(split.first_ms ?? split.last_ms), to = axis.clampedX(split.last_ms + 1);
    const isVisible = split.last_ms >= fullRange[0] && (split.first_ms ?? split.last_ms) < fullRange[1];
    return isVisible && makeSvg(`rect.${split.state}`, { x: from, y: BARS, width: Math.max(1.5, to - from - 1), height: 6, rx: 1.5 },
      makeSvg("title", {}, `split ${split.number}, ${split.state}: ${pluralize(split.count, "event")}`));
  }),
  makeSvg("path.lens", { d: `M${left} ${HEIGHT}L${zoomed.x(span[0])} ${HEIGHT + LENS}v${RULER}H${zoomed.right}v${-RULER}L${right} ${HEIGHT}Z` }),
  selection,
  watermark !== null && watermark >= fullRange[0] && watermark <= fullRange[1] && makeSvg("path.watermark", { d: `M${axis.x(watermark) - 4} 0h8l-4 6v${HEIGHT - 6}v${6 - HEIGHT}Z` }),
  zoomed.marks().map(({ at, text }) => [
    makeSvg("line.tick", { x1: zoomed.x(at), x2: zoomed.x(at), y1: STRIP_HEIGHT - 5, y2: STRIP_HEIGHT }),
    zoomed.x(at) > zoomed.x(span[0]) + 16 && zoomed.x(at) < zoomed.right - 16 && makeSvg("text.mark", { x: zoomed.x(at), y: HEIGHT + LENS + 13, "text-anchor": "middle" }, text),
  ]));

  // Dragging the selection moves it, and dragging elsewhere selects a new range.
  let from = null, isMoving = false;
  const x = (event) => event.clientX - chart.getBoundingClientRect().left;
  chart.addEventListener("pointerdown", (event) => {
    from = x(event);
    isMoving = from >= left - 5 && from <= right + 5;
    chart.setPointerCapture(event.pointerId);
  });
  chart.addEventListener("pointermove", (event) => {
    if (from === null) return;
    const to = x(event);
    selection.setAttribute("x", isMoving ? left + to - from : Math.min(from, to));
    if (!isMoving) selection.setAttribute("width", Math.abs(to - from));
  });
  chart.addEventListener("pointercancel", () => { from = null; });
  chart.addEventListener("pointerup", (event) => {
    if (from === null) return;
    const start = axis.ms(from), to = axis.ms(x(event)), isDrag = Math.abs(x(event) - from) > 3;
    from = null;
    if (isMoving && isDrag) pick([span[0] + to - start, span[1] + to - start]);
    else if (isDrag) pick([Math.min(start, to), Math.max(start, to)]);
    else if (!isMoving) pick([to - length / 2, to + length / 2]);
  });
  chart.addEventListener("keydown", (event) => {
    const by = { ArrowLeft: -0.5, ArrowDown: -0.5, ArrowRight: 0.5, ArrowUp: 0.5, PageDown: -1, PageUp: 1 }[event.key];
    const from = by ? span[0] + by * length : { Home: fullRange[0], End: fullRange[1] - length }[event.key];
    if (from === undefined || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    pick([from, from + length]);
  });
  render(position, chart);
}

const LEFT_TEXT = 54;
