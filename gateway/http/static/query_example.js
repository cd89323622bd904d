// The query that the editor suggests for a topic.

import { guessKeyAttribute } from "./defaults.js";
import { guessValueAttribute } from "./field_roles.js";
import { literal } from "./filter.js";
import { pluralize } from "./format.js";
import { MEASUREMENT, fetchMeasurements } from "./measurements.js";
import { quoteIdentifier } from "./sql.js";
import { autoWindow } from "./windows.js";

const WINDOWS = 120, UNITS = { ms: "millisecond", s: "second", m: "minute", h: "hour", d: "day" };

export async function buildExampleQuery(request, context) {
  const { topic, span } = context, value = guessValueAttribute(topic), key = await guessKeyAttribute(request, context);
  const measurement = (await fetchMeasurements(request, context, value))?.[0];
  const [, count, unit] = /^(\d+)(\w+)$/.exec(autoWindow(span, WINDOWS));
  const alias = (name) => ([key, value].some((one) => one?.toLowerCase() === name) ? alias(`${name}_`) : name);
  const columns = [
    `time_bucket(INTERVAL ${pluralize(Number(count), UNITS[unit])}, _ts) AS ${alias("time")}`, key && quoteIdentifier(key),
    value && `avg(${quoteIdentifier(value)}) AS ${quoteIdentifier(value)}`, `count(*) AS ${alias("events")}`,
  ];
  return [
    `SELECT ${columns.filter(Boolean).join(",\n  ")}`,
    `FROM ${quoteIdentifier(topic.name)}`,
    "WHERE _ts >= $from AND _ts < $to",
    measurement !== undefined && `  AND ${MEASUREMENT} = ${literal(measurement)}`,
    // These clauses name no alias, because an attribute of the same name would take precedence.
    "GROUP BY ALL ORDER BY ALL",
  ].filter(Boolean).join("\n");
}
