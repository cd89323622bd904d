// Formatting of timestamps, and tick marks for a time axis. All timestamps are in epoch milliseconds.

export const SECOND = 1000, MINUTE = 60 * SECOND, HOUR = 60 * MINUTE, DAY = 24 * HOUR;
const UNITS = { ms: 1, s: SECOND, m: MINUTE, h: HOUR, d: DAY, w: 7 * DAY };

/** Convert a duration to milliseconds exactly, by the grammar of store/model/durations.py. */
function durationMs(number, unit) {
  const [integer, fraction = ""] = number.split(".");
  const scaled = BigInt(integer + fraction) * BigInt(UNITS[unit]), scale = 10n ** BigInt(fraction.length);
  if (scaled % scale) throw new Error(`${number}${unit} is not a whole number of milliseconds.`);
  return Number(scaled / scale);
}

/** Convert a duration such as "3d" to milliseconds. Return null for any other text. */
export function tryParseDuration(text) {
  const found = /^(\d+(?:\.\d+)?) ?(ms|s|m|h|d|w)$/.exec(text);
  try {
    return found && durationMs(found[1], found[2]);
  } catch {
    return null;
  }
}

const STEPS = [
  1, 2, 5, 10, 20, 50, 100, 200, 500, SECOND, 2 * SECOND, 5 * SECOND, 10 * SECOND, 30 * SECOND, MINUTE, 2 * MINUTE,
  5 * MINUTE, 10 * MINUTE, 30 * MINUTE, HOUR, 2 * HOUR, 3 * HOUR, 6 * HOUR, 12 * HOUR, DAY, 2 * DAY, 7 * DAY, 14 * DAY,
  30 * DAY, 90 * DAY, 365 * DAY, 3650 * DAY, 36500 * DAY,
];
const MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/** The time zone for display: UTC or the browser's local zone. */
export const zone = {
  isLocal: localStorage.getItem("zone") === "local",
  choose(isLocal) {
    zone.isLocal = isLocal;
    localStorage.setItem("zone", isLocal ? "local" : "utc");
  },
  get name() {
    return zone.isLocal ? Intl.DateTimeFormat().resolvedOptions().timeZone : "UTC";
  },
};
const offset = (ms) => (zone.isLocal ? new Date(ms).getTimezoneOffset() * MINUTE : 0);

/** Split a timestamp into ["2026-01-05", "09:30:00.123"]. A timestamp outside the range of Date stays a number. */
function splitTimestamp(ms) {
  const date = new Date(ms - offset(ms));
  if (Number.isNaN(date.getTime())) return [String(ms), ""];
  const [day, clock] = date.toISOString().split("T");
  return [day, clock.slice(0, -1)];
}

export const day = (ms) => splitTimestamp(ms)[0];
export const formatClock = (ms) => splitTimestamp(ms)[1].slice(0, 8);
export const formatClockMs = (ms) => splitTimestamp(ms)[1];
export const minute = (ms) => `${day(ms)} ${formatClock(ms).slice(0, 5)}`.trim();
export const formatTimestamp = (ms) => splitTimestamp(ms).join(" ").trim().replace(/\.000$/, "");
/** Add the zone's name to a formatted time. */
export const withZone = (text) => `${text} ${zone.name}`;

/** Format a number of units since the epoch with all of its digits. Integers beyond 2^53 arrive as strings. */
export function formatEpoch(value, unit = "ms") {
  const digits = { us: 3, ns: 6 }[unit];
  if (!digits || !/^-?\d+$/.test(value)) return formatTimestamp(Number(value) * ({ s: SECOND, us: 1e-3, ns: 1e-6 }[unit] ?? 1));
  const scale = 10n ** BigInt(digits), rest = ((BigInt(value) % scale) + scale) % scale;
  return splitTimestamp(Number((BigInt(value) - rest) / scale)).join(" ") + String(rest).padStart(digits, "0");
}

/** Return the unit of a type such as "timestamp(us)", or undefined if it is not a timestamp. */
export function getTimeUnit(type) {
  const found = /^timestamp(?:\((\w+)\))?/.exec(type);
  return found ? found[1] ?? "ms" : undefined;
}

/** Parse an ISO time from a SQL result. A time without a zone is in UTC. */
export const parseIsoTime = (text) => Date.parse(/T[\d:.]+$/.test(text) ? `${text}Z` : text);

/** Format an ISO time from a SQL result with all of its digits. Any other text is returned as it is. */
export function formatIsoTime(text) {
  const ms = parseIsoTime(text), finer = /\.\d{3}(\d+)/.exec(text)?.[1];
  if (!text.includes("T") || Number.isNaN(ms)) return text;
  return Number(finer) ? splitTimestamp(ms).join(" ") + finer : formatTimestamp(ms);
}

/** Format a computed timestamp for the API or the URL. The node rejects some plain numbers, such as 20260108. */
export const toTimeParam = (ms) => (ms >= 1e12 && ms < 1e13 ? String(ms) : `ms:${BigInt(ms)}`);

/** Return the timestamp of a text that `toTimeParam` has written, or null for any other text. */
export function tryFromTimeParam(text) {
  const isComputed = /^([1-9]\d{12}|ms:-?\d+)$/.test(text);
  return isComputed ? Number(text.replace("ms:", "")) : null;
}

/** Yield the multiples of a step in [first, end]. Steps of a month or more follow the calendar. */
function* listRoundTimes(first, end, step) {
  const months = Math.round(step / (365 * DAY / 12)), shift = offset(first), start = new Date(first - shift);
  if (!months || Number.isNaN(start - new Date(end))) {
    for (let at = Math.ceil((first - shift) / step) * step + shift; at <= end; at += step) yield at;
    return;
  }
  const getMonthStart = (month) => {
    const ms = new Date(0).setUTCFullYear(0, month);
    return ms + offset(ms + offset(ms));
  };
  for (let month = Math.floor(12 * start.getUTCFullYear() / months) * months; getMonthStart(month) <= end; month += months) {
    if (getMonthStart(month) >= first) yield getMonthStart(month);
  }
}

/**
 * Return at most `count` tick marks {at, text} at round times in [first, end]. The first mark of each new day shows the
 * date.
 */
export function timeTicks([first, end], count) {
  const step = STEPS.find((one) => (end - first) / one <= count) ?? (end - first) / count;
  const found = [];
  let shown = null;
  for (const at of listRoundTimes(first, end, step)) {
    const [date, time] = splitTimestamp(at);
    const [, month, dayOfMonth] = /(\d\d)-(\d\d)$/.exec(date) ?? [];
    const today = month ? `${MONTHS[Number(month) - 1]} ${Number(dayOfMonth)}` : date;
    let text = today;
    if (step >= 365 * DAY) text = date.slice(0, -6);
    else if (step >= DAY) text = shown === null || month === "01" ? `${today} ${date.slice(0, -6)}` : today;
    else if (time !== "00:00:00.000" && (shown === null || shown === today)) text = step < SECOND ? time : step < MINUTE ? time.slice(0, 8) : time.slice(0, 5);
    shown = today;
    found.push({ at, text });
  }
  return found;
}
