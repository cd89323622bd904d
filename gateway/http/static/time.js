// Formatting and parsing of timestamps, and tick marks for a time axis. All timestamps are in epoch milliseconds.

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
const DATE = /^(\d{4})-(\d\d?)-(\d\d?)(?:[ T](\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d{1,3})\d*)?)?)?\s*(Z|[+-]\d\d:?\d\d)?$/i;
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

/**
 * Format a timestamp as an API parameter. The API rejects numbers that look like seconds, so those (early 1970) are
 * sent as ISO dates.
 */
export const toTimeParam = (ms) => (ms >= 1e9 && ms < 1e10 ? new Date(ms).toISOString() : String(ms));

/**
 * Parse "now-15m", "2026-01-05 09:30" or milliseconds. Throw an error with a message for the user if the text is
 * invalid.
 */
export function parseTime(text, now) {
  const trimmed = text.trim();
  const ago = /^now(?:\s*-\s*(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|w))?$/i.exec(trimmed);
  if (ago) return now - (ago[1] ? durationMs(ago[1], ago[2].toLowerCase()) : 0);
  if (/^-?\d+$/.test(trimmed)) {
    const ms = Number(trimmed);
    if (ms >= 1e9 && ms < 1e10) throw new Error(`${trimmed} looks like seconds. In milliseconds it is ${ms * 1000}.`);
    return ms;
  }
  const match = DATE.exec(trimmed);
  if (match) {
    const [year, month, day, hour = 0, minute = 0, second = 0] = match.slice(1, 7).map((part) => (part === undefined ? undefined : Number(part)));
    const ms = Number((match[7] ?? "").padEnd(3, "0")), utcOffset = match[8]?.toUpperCase();
    const utc = Date.UTC(year, month - 1, day, hour, minute, second, ms), found = new Date(utc);
    if (found.getUTCMonth() === month - 1 && found.getUTCDate() === day && hour < 24 && minute < 60 && second < 60) {
      if (utcOffset && utcOffset !== "Z") return utc - (utcOffset[0] === "-" ? -1 : 1) * (Number(utcOffset.slice(1, 3)) * HOUR + Number(utcOffset.slice(-2)) * MINUTE);
      return utcOffset || !zone.isLocal ? utc : new Date(year, month - 1, day, hour, minute, second, ms).getTime();
    }
  }
  throw new Error(`${trimmed || "An empty value"} is not a valid time. Use 2026-01-05 09:30, now-15m or milliseconds.`);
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
