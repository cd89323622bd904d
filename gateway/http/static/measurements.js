// Measurements of line protocol. They share a topic's attributes, but `used` of `mem` is unrelated to `used` of `disk`,
// so a chart or an example query reads one measurement at a time.

import { callApi, quoteName } from "./api.js";
import { toTimeParam } from "./time.js";

export const MEASUREMENT = "measurement";
const MEASUREMENTS_MAX = 2_000;

export const hasMeasurements = (topic) => topic.columns[MEASUREMENT] === "string";

/**
 * Return the sorted measurements that have values of an attribute in the selected range, or undefined if a newer
 * request has replaced this one.
 */
export async function fetchMeasurements(request, { topic, path, span, state }, name, filter = {}) {
  if (!name || !hasMeasurements(topic)) return [];
  const params = new URLSearchParams({ from: toTimeParam(Math.floor(span[0])), to: toTimeParam(Math.ceil(span[1])), agg: `count(${quoteName(name)})`, by: MEASUREMENT, ...filter });
  const found = await request.run(`${path} ${params} ${state}`, (signal) => callApi(`${path}/aggregate?${params}`, { signal, isRecorded: false }));
  return found?.rows.filter((row) => row[`count(${name})`] && row[MEASUREMENT] !== null).map((row) => row[MEASUREMENT]).sort().slice(0, MEASUREMENTS_MAX);
}
