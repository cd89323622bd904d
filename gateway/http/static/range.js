// The selected time range: its form in the URL, and the range picker.

import { make, toggleGroup } from "./dom.js";
import { HOUR, MINUTE, SECOND, day, formatClock, formatClockMs, formatTimestamp, parseTime, zone } from "./time.js";

const PRESETS = [
  ["now-5m", "last 5 min"], ["now-15m", "last 15 min"], ["now-1h", "last hour"], ["now-6h", "last 6 hours"],
  ["now-24h", "last 24 hours"], ["now-7d", "last 7 days"], ["all", "all time"],
];
const LARGE_TOPIC_COUNT = 10_000, MAX_POINT_EVENTS = 200, MIN_SPAN_MS = 10;

/**
 * Return a topic's default range: all time, or the last 15 minutes for a large topic that is still receiving events.
 */
export function defaultRange({ bounds, count }, now) {
  const isLong = bounds && count > LARGE_TOPIC_COUNT && bounds[1] - bounds[0] > HOUR;
  return isLong && now - bounds[1] < 5 * MINUTE ? "now-15m" : "all";
}

/** Resolve a range to [first, end) in milliseconds. `bounds` is the range of all events, or null. */
export function resolveRange({ from, to }, { bounds, count }, now) {
  if (from === "all") {
    if (!bounds) return [now - HOUR, now];
    // Add padding, so that single events at the edges are not cut in half.
    const padding = count <= MAX_POINT_EVENTS ? Math.max(1, (bounds[1] - bounds[0]) * 0.03) : 0;
    return [Math.floor(bounds[0] - padding), Math.ceil(Math.max(bounds[1] + padding, bounds[0] + SECOND))];
  }
  const first = parseTime(from, now), end = parseTime(to || "now", now);
  if (first >= end) throw new Error("The start time must be before the end time.");
  return [first, end];
}

export const isLive = ({ from, to }) => from !== "all" && (to === "" || to === "now");

/** Convert [first, end) to URL parameters. */
export function toRangeParams([first, end]) {
  const from = Math.round(first);
  return { from: String(from), to: String(Math.max(Math.round(end), from + MIN_SPAN_MS)) };
}

export function rangeLabel(range) {
  if (range.from !== "all" && !isLive(range)) return undefined;
  return PRESETS.find(([from]) => from === range.from)?.[1] ?? range.from.replace(/^now\s*-\s*/, "last ");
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
  const isWritten = !/^(all|\d*)$/.test(range.from);
  const field = (name, value) => make("label.field", {}, name, make("input", { name, value, spellcheck: "false", autocomplete: "off" }));
  const submit = (event) => {
    event.preventDefault();
    const [from, to] = ["from", "to"].map((name) => event.target.elements[name].value.trim());
    try {
      resolveRange({ from, to }, { bounds: null, count: 0 }, Date.now());
    } catch (error) {
      problem.textContent = error.message;
      return;
    }
    box.hidePopover();
    pick({ from, to });
  };
  const box = make("div.box", { popover: "auto", id: "ranges", role: "dialog", "aria-label": "Time range" },
    make("ul", {}, PRESETS.map(([from, text]) => make("li", {}, make("button", {
      type: "button", "aria-current": String(from === range.from), onclick: () => { box.hidePopover(); pick({ from, to: "" }); },
    }, text)))),
    make("form", { onsubmit: submit },
      field("from", isWritten ? range.from : formatTimestamp(span[0])), field("to", isWritten ? range.to || "now" : formatTimestamp(span[1])),
      make("p.quiet", {}, "now-15m, 2026-01-05 09:30 or milliseconds"), problem, make("button.main", {}, "Show"),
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
