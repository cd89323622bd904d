// The selected time range: its form in the URL, and the range picker.

import { make, toggleGroup } from "./dom.js";
import { DAY, HOUR, MINUTE, SECOND, day, formatClock, formatClockMs, formatTimestamp, toTimeParam, tryFromTimeParam, zone } from "./time.js";
import { fetchTime } from "./typed_times.js";

const PRESETS = [
  ["now-5m", "last 5 min", 5 * MINUTE], ["now-15m", "last 15 min", 15 * MINUTE], ["now-1h", "last hour", HOUR], ["now-6h", "last 6 hours", 6 * HOUR],
  ["now-24h", "last 24 hours", DAY], ["now-7d", "last 7 days", 7 * DAY], ["all", "all time", null],
];
const PARSED_MAX = 32;
const LARGE_TOPIC_COUNT = 10_000, MAX_POINT_EVENTS = 200, MIN_SPAN_MS = 10;

/**
 * Return a topic's default range: all time, or the last 15 minutes for a large topic that is still receiving events.
 */
export function defaultRange({ bounds, count }, now) {
  const isLong = bounds && count > LARGE_TOPIC_COUNT && bounds[1] - bounds[0] > HOUR;
  return isLong && now - bounds[1] < 5 * MINUTE ? "now-15m" : "all";
}

/** An error in the range itself, as opposed to a failure to reach the node. */
export class InvalidRangeError extends Error {}

/** The node's results for typed bounds by zone and text, so that a refresh does not request them again. */
const parsedBounds = new Map();

/** Return {time_ms, ago_ms} for a bound. Only a text that the console has not written itself needs the node. */
async function readBound(text) {
  if (text === "" || text === "now") return { ago_ms: 0 };
  const presetAgoMs = PRESETS.find(([from]) => from === text)?.[2] ?? null;
  if (presetAgoMs !== null) return { ago_ms: presetAgoMs };
  const computedMs = tryFromTimeParam(text);
  if (computedMs !== null) return { time_ms: computedMs, ago_ms: null };

  const key = `${zone.name} ${text}`;
  if (parsedBounds.has(key)) return parsedBounds.get(key);
  try {
    const parsed = await fetchTime(text);
    if (parsedBounds.size >= PARSED_MAX) parsedBounds.clear();
    parsedBounds.set(key, parsed);
    return parsed;
  } catch (error) {
    throw error.status === 400 ? new InvalidRangeError(error.message) : error;
  }
}

/** Convert a typed bound to its form in the URL, which means the same time in every zone. */
async function toUrlBound(text) {
  const { time_ms, ago_ms } = await readBound(text);
  return ago_ms === null ? toTimeParam(time_ms) : text;
}

/** Resolve a range to [first, end) in milliseconds. `bounds` is the range of all events, or null. */
export async function resolveRange({ from, to }, { bounds, count }, now) {
  if (from === "all") {
    if (!bounds) return [now - HOUR, now];
    // Add padding, so that single events at the edges are not cut in half.
    const padding = count <= MAX_POINT_EVENTS ? Math.max(1, (bounds[1] - bounds[0]) * 0.03) : 0;
    return [Math.floor(bounds[0] - padding), Math.ceil(Math.max(bounds[1] + padding, bounds[0] + SECOND))];
  }
  const parsed = await Promise.all([from, to].map(readBound));
  const [first, end] = parsed.map(({ time_ms, ago_ms }) => (ago_ms === null ? Number(time_ms) : now - ago_ms));
  if (first >= end) throw new InvalidRangeError("The start time must be before the end time.");
  return [first, end];
}

export const isLive = ({ from, to }) => from !== "all" && (to === "" || to === "now");

/** Convert [first, end) to URL parameters. */
export function toRangeParams([first, end]) {
  const from = Math.round(first);
  return { from: toTimeParam(from), to: toTimeParam(Math.max(Math.round(end), from + MIN_SPAN_MS)) };
}

export function rangeLabel(range) {
  if (range.from !== "all" && !isLive(range)) return undefined;
  const firstMs = tryFromTimeParam(range.from);
  if (firstMs !== null) return `since ${formatTimestamp(firstMs)}`;
  return PRESETS.find(([from]) => from === range.from)?.[1] ?? range.from.replace(/^now-/, "last ");
}

/** Format a range. `last` is its last millisecond, so pass `end` for a range that includes its end. */
export function formatSpan([first, end], last = end - 1) {
  const exact = end - first < 10 * SECOND ? formatClockMs : formatClock;
  if (day(first) === day(last)) return `${day(first)} ${exact(first)} – ${exact(end)}`;
  if (end - first < 60 * HOUR) return `${day(first)} ${formatClock(first)} – ${day(end)} ${formatClock(end)}`;
  return `${day(first)} – ${day(last)}`;
}

/** Create the button that shows the range, and its popover. */
export function rangePicker(range, span, pick) {
  const problem = make("p.refusal", { role: "alert" });
  const isAll = range.from === "all";
  const showBound = (text, ms) => (!isAll && text.startsWith("now") ? text : formatTimestamp(ms));
  const field = (name, value) => make("label.field", {}, name, make("input", { name, value, spellcheck: "false", autocomplete: "off" }));
  const submit = async (event) => {
    event.preventDefault();
    const [from, to] = ["from", "to"].map((name) => event.target.elements[name].value.trim());
    let chosen = { from, to: "" };
    try {
      await resolveRange({ from, to }, { bounds: null, count: 0 }, Date.now());
      if (from !== "all") chosen = { from: await toUrlBound(from), to: await toUrlBound(to) };
    } catch (error) {
      problem.textContent = error.message;
      return;
    }
    if (box.matches(":popover-open")) box.hidePopover();
    pick(chosen);
  };
  const box = make("div.box", { popover: "auto", id: "ranges", role: "dialog", "aria-label": "Time range" },
    make("ul", {}, PRESETS.map(([from, text]) => make("li", {}, make("button", {
      type: "button", "aria-current": String(from === range.from), onclick: () => { box.hidePopover(); pick({ from, to: "" }); },
    }, text)))),
    make("form", { onsubmit: submit },
      field("from", showBound(range.from, span[0])), field("to", showBound(range.to || "now", span[1])),
      make("p.quiet", {}, `now-15m, 2026-01-05 09:30 (${zone.name}) or milliseconds`), problem, make("button.main", {}, "Show"),
      toggleGroup("time zone", [[false, "UTC"], [true, "local time"]], zone.isLocal, (isLocal) => { zone.choose(isLocal); box.hidePopover(); pick({}); })));
  const button = make("button.range", {
    type: "button", popovertarget: "ranges", "aria-haspopup": "dialog", "data-key": "t", title: "choose a range (t)",
  }, rangeLabel(range) ?? "custom range");
  box.addEventListener("toggle", (event) => {
    if (event.newState !== "open") return;
    const rect = button.getBoundingClientRect();
    box.style.top = `${rect.bottom + 6}px`;
    box.style.left = `${Math.max(8, Math.min(rect.left, innerWidth - box.offsetWidth - 8))}px`;
    box.querySelector("[aria-current=true], input").focus();
  });
  return [button, box];
}
