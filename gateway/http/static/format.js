// Formatting of numbers, byte sizes and durations.

import { DAY, HOUR, MINUTE, SECOND } from "./time.js";

const standard = new Intl.NumberFormat("en-US", { maximumFractionDigits: 4 });
const significant = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const SI_PREFIXES = ["", "k", "M", "G", "T", "P", "E"];
const UNITS = ["bytes", "kB", "MB", "GB", "TB", "PB"];

export const formatNumber = (value) => (typeof value === "number" && Math.abs(value) < 1e15 ? (Math.abs(value) < 0.01 ? significant : standard).format(value) : String(value));
export const countDecimals = (value) => (/e/.test(value) ? Infinity : (String(value).split(".")[1] ?? "").length);
export const pluralize = (count, singular, plural = `${singular}s`) => `${formatNumber(count)} ${count === 1 ? singular : plural}`;

/** Format a large number with an SI prefix, such as "20G". The "B" of billions would be read as bytes. */
export function formatWithPrefix(value, digits) {
  const [mantissa, exponent] = value.toExponential(digits - 1).split("e").map(Number), step = Math.floor(exponent / 3);
  if (exponent < -4 || step >= SI_PREFIXES.length) return `${mantissa}e${exponent}`;
  return step > 0 ? `${Number(`${mantissa}e${exponent % 3}`)}${SI_PREFIXES[step]}` : String(Number(value.toPrecision(digits)));
}

export const formatCompact = (value) => (Math.abs(value) >= 10_000 ? formatWithPrefix(Number(value), 3) : formatNumber(value));

export function formatBytes(count) {
  const step = Math.min(UNITS.length - 1, Math.max(0, Math.floor(Math.log10(Math.max(1, count)) / 3)));
  return `${(count / 1000 ** step).toFixed(step && count / 1000 ** step < 100 ? 1 : 0)} ${UNITS[step]}`;
}

/** Convert a size such as "500MB" or "1GiB" to the nearest number of bytes. Return null for any other text. */
export function tryParseBytes(text) {
  const found = /^(\d+(?:\.\d+)?) ?([kmgtp])(i?)b$/.exec(text.toLowerCase());
  return found && Math.round(Number(found[1]) * (found[3] ? 1024 : 1000) ** ("kmgtp".indexOf(found[2]) + 1));
}

/** Format a duration with its two largest units, such as "5 d 3 h", "24 s" or "120 ms". */
export function formatDuration(ms) {
  if (ms < SECOND) return `${Math.round(ms)} ms`;
  const parts = [[DAY, "d"], [HOUR, "h"], [MINUTE, "m"], [SECOND, "s"]];
  const first = parts.findIndex(([length]) => ms >= length);
  const [length, unit] = parts[first], next = parts[first + 1];
  const rest = next ? Math.floor((ms % length) / next[0]) : 0;
  return `${Math.floor(ms / length)} ${unit}${rest ? ` ${rest} ${next[1]}` : ""}`;
}

const MAX_EXACT_DECIMALS = 6, ROUNDED_DECIMALS = 4;

/** Return a formatter that aligns the decimal points of a column. Long fractions are rounded to their useful digits. */
export function makeColumnFormatter(values) {
  const longest = values.reduce((max, value) => Math.max(max, countDecimals(value)), 0);
  if (longest <= MAX_EXACT_DECIMALS) return (value) => value.toFixed(longest);
  const max = values.reduce((max, value) => Math.max(max, Math.abs(value)), 0);
  const digits = ROUNDED_DECIMALS + Math.max(0, -Math.floor(Math.log10(max || 1)));
  const isTiny = (value) => value !== 0 && Math.abs(value) < 10 ** (2 - digits);
  return (value) => (digits > 20 ? String(value) : isTiny(value) ? value.toPrecision(ROUNDED_DECIMALS) : value.toFixed(digits));
}
