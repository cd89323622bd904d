// Consumer lag charts: each group's position in event time, and the lag history of one group.

import { Axis, LEFT, track } from "./axis.js";
import { make, makeSvg } from "./dom.js";
import { nonFinalArea, tickValues } from "./plot.js";
import { DAY, HOUR, MINUTE, SECOND, formatClock } from "./time.js";
import { formatCompact, formatDuration } from "./format.js";

const ROW = 30, BAR = 20, CHAR_WIDTH = 7.4, NAME_MAX = 40, TARGET_WIDTH = 90, HEIGHT = 110, PADDING = 12, RULER = 18;
const LENGTHS = [100, 200, 500, ...[SECOND, MINUTE].flatMap((unit) => [1, 2, 5, 10, 30].map((count) => count * unit)), ...[1, 2, 6, 12].map((count) => count * HOUR), ...[1, 2, 7, 14, 30, 90, 365, 1000, 3650].map((count) => count * DAY)];

const truncate = (name) => (name.length > NAME_MAX ? `${name.slice(0, NAME_MAX - 1)}…` : name);

function row(axis, position, n) {
  const y = n * ROW + 6, middle = y + BAR / 2 + 4, name = truncate(position.name), kind = position.isChosen ? ".chosen" : "";
  const label = (x, text, anchor = "start") => makeSvg(`text.name${kind}`, { x, y: middle, "text-anchor": anchor }, text);
  const title = makeSvg("title", {}, position.behind_ms ? `${position.name}, ${formatDuration(position.behind_ms)} behind` : position.name);
  const from = position.event_ms, to = from === null ? null : from + position.behind_ms;
  if (from === null) return makeSvg("g", {}, title, label(LEFT + 14, `${name}: ${position.isApp ? "no position reported" : position.lag === null ? "unknown on this node" : `lag ${formatCompact(position.lag)}`}`));
  if (from >= axis.span[1]) return makeSvg("g", {}, title, label(axis.right - 14, `${name} ›`, "end"));
  const left = axis.clampedX(from), right = Math.max(left + 2, axis.clampedX(to));
  const bar = to >= axis.span[0] && makeSvg(`rect.left${kind}`, { x: left, y, width: right - left, height: BAR, rx: 3 });
  if (from < axis.span[0]) return makeSvg("g", {}, title, bar, label(LEFT + 14, position.behind_ms ? `‹ ${name}, ${formatDuration(position.behind_ms)} behind` : `‹ ${name}`));
  const isInside = right - left > name.length * CHAR_WIDTH + 24 || left - LEFT < name.length * CHAR_WIDTH + 12;
  return makeSvg("g", {}, title, bar, makeSvg(`path.flag${kind}`, { d: `M${left} ${y - 4}v${BAR + 8}M${left} ${y - 4}l9 6l-9 6Z` }),
    isInside ? label(left + 14, name) : label(left - 12, name, "end"));
}

/** Draw the handle that is dragged to reset the selected group's offsets. It calls `onDrag(ms, isDone)`. */
function handle(axis, { from, aim: target, y, onDrag }) {
  const start = from === null ? axis.right : axis.clampedX(from), at = target === null ? start : axis.clampedX(target);
  const line = makeSvg("line.aim", { x1: at, x2: start, y1: y, y2: y }), knob = makeSvg("circle.knob", { cx: at, cy: y, r: 6 });
  const text = makeSvg("text.aim", { y: y + 4, "text-anchor": "end" });
  const show = (x, ms) => {
    line.setAttribute("x1", x);
    knob.setAttribute("cx", x);
    text.setAttribute("x", x - 12);
    // The left edge is reserved for the names of groups that are further behind.
    text.textContent = ms === null || x - LEFT < TARGET_WIDTH ? "" : `to ${formatClock(ms)}`;
  };
  show(at, target);
  const grip = makeSvg("g.grip", {}, line, makeSvg("title", {}, "drag to reset offsets"), text, knob);
  let chart = null;
  const ms = (event) => axis.ms(event.clientX - chart.getBoundingClientRect().left);
  knob.addEventListener("pointerdown", (event) => {
    if (event.button) return;
    // Stop the chart from treating this drag as a zoom.
    event.stopPropagation();
    chart = grip.ownerSVGElement;
    knob.setPointerCapture(event.pointerId);
    onDrag(ms(event), false);
  });
  knob.addEventListener("pointermove", (event) => {
    if (!chart) return;
    event.stopPropagation();
    show(axis.clampedX(ms(event)), ms(event));
  });
  for (const kind of ["pointerup", "pointercancel"]) {
    knob.addEventListener(kind, (event) => {
      if (!chart) return;
      event.stopPropagation();
      const found = kind === "pointerup" ? ms(event) : null;
      chart = null;
      onDrag(found, true);
    });
  }
  return grip;
}

/**
 * Draw the groups' positions. `places` holds {name, isChosen, event_ms, behind_ms, lag}, and `aim` is the target time
 * of a reset.
 */
export function positionTrack(axis, { places: positions, aim: target, watermark, name, onDrag }) {
  const height = Math.max(1, positions.length) * ROW + 10, chosen = positions.findIndex((one) => one.isChosen);
  return track(axis, height, name, nonFinalArea(axis, watermark, height), axis.grid(height),
    target !== null && target >= axis.span[0] && target < axis.span[1] && makeSvg("line.aimed", { x1: axis.x(target), x2: axis.x(target), y1: 0, y2: height }),
    positions.map((position, n) => row(axis, position, n)),
    onDrag && chosen >= 0 && handle(axis, { from: positions[chosen].event_ms, aim: target, y: chosen * ROW + 6 + BAR / 2, onDrag }));
}

/** Split the points into consecutive segments in which the metric is known. */
function splitAtGaps(points, metric) {
  const found = [[]];
  for (const point of points) {
    if (point[metric] !== null) found.at(-1).push(point);
    else if (found.at(-1).length) found.push([]);
  }
  return found.filter((some) => some.length);
}

/**
 * Draw the lag history, or return null if there are no points. `metric` is behind_ms or lag. The points are in
 * wall-clock time, so they get their own ruler if they lie outside the selected range.
 */
export function lagTrack(shared, points, metric, now) {
  if (!points.length) return null;
  const isShared = points.at(-1).at_ms >= shared.span[0] && points[0].at_ms < shared.span[1];
  const axis = isShared ? shared : new Axis(shared.width, [Math.min(points[0].at_ms, now - MINUTE), now]);
  const some = splitAtGaps(points.filter((_, n) => (points[n + 1] ?? points[n]).at_ms >= axis.span[0] && (points[n - 1] ?? points[n]).at_ms < axis.span[1]), metric);
  if (!some.length) return null;
  const max = Math.max(metric === "lag" ? 10 : SECOND, ...some.flat().map((point) => point[metric])), bottom = HEIGHT - 4;
  const step = LENGTHS.find((one) => max / one <= 3) ?? LENGTHS.at(-1);
  const marks = metric === "lag" ? tickValues(0, max, 3) : [0, 1, 2, 3].map((n) => n * step).filter((one) => one <= max);
  const y = (value) => Number((bottom - (bottom - PADDING) * value / max).toFixed(1)), x = (point) => axis.x(point.at_ms).toFixed(1);
  const edge = LEFT, wide = axis.right - LEFT;
  return track(axis, HEIGHT + (isShared ? 0 : RULER), `consumer lag ${metric === "lag" ? "in records" : "in event time"}`, axis.grid(HEIGHT),
    marks.map((value) => [makeSvg("line.grid", { x1: edge, x2: axis.right, y1: y(value), y2: y(value) }),
      makeSvg("text", { x: edge - 8, y: y(value) + 4, "text-anchor": "end" }, metric === "lag" ? formatCompact(value) : value ? formatDuration(value) : "0")]),
    // Lines to points outside the range are clipped at the edges.
    makeSvg("svg", { x: edge, y: 0, width: wide, height: HEIGHT, viewBox: `${edge} 0 ${wide} ${HEIGHT}` }, some.map((segment) => {
      const path = segment.map((point, n) => `${n ? "L" : "M"}${x(point)} ${y(point[metric])}`).join("");
      return segment.length > 1
        ? [makeSvg("path.area", { d: `${path}V${bottom}H${x(segment[0])}Z` }), makeSvg("path.line", { d: path, stroke: "var(--series-1)" })]
        : makeSvg("circle", { cx: x(segment[0]), cy: y(segment[0][metric]), r: 2.5, fill: "var(--series-1)" });
    })),
    !isShared && axis.marks().map((mark) => makeSvg("text", { x: axis.x(mark.at), y: HEIGHT + 13, "text-anchor": "middle" }, mark.text)));
}

export const emptyLagNote = () => make("p.quiet.note", { style: { height: `${HEIGHT + RULER}px` } }, "Lag is sampled every 10 s. The first points will appear shortly.");
