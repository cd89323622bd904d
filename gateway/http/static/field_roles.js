// Guesses from the names of fields which ones are worth plotting, and which are identifiers or metadata.

export const NUMBERS = new Set(["long", "double"]);

// The last word of a number that identifies or dates a record, so that its average means nothing.
const LABEL = /(?:^|[\W_])(?:id|key|version|lsn|offset|partition|seq|sequence|code|status|zip|port|pid|at|date|(?:ts|timestamp)(?:_[mun]?s)?)$|^(?:time|year|month|day|hour|minute)$/i;
const DEBEZIUM_ROW = /^(?:payload\.)?after\./, DEBEZIUM_METADATA = /^(?:payload\.)?(?:(?:before|source|transaction)\.|ts_[mun]s$)/;

/** Return whether a field belongs to the envelope of Kafka Connect or Debezium. `names` has all fields of the record. */
export const isEnvelope = (name, names) => name.startsWith("schema.") || (DEBEZIUM_METADATA.test(name) && names.some((one) => DEBEZIUM_ROW.test(one)));

/** Return the field with the kind of a Debezium change, or undefined. */
export const findOperation = (names) => (names.some((one) => DEBEZIUM_ROW.test(one)) ? names.find((one) => /^(?:payload\.)?op$/.test(one)) : undefined);

/** Return whether a numeric field looks like a quantity. */
export const isQuantity = (name, names) => !isEnvelope(name, names) && !LABEL.test(name.replace(/([a-z])([A-Z])/g, "$1_$2"));

/** Return the attribute to plot by default, or "". Pre-aggregated quantities come first, and then doubles. */
export function guessValueAttribute({ columns, schema, aggregates }) {
  // JavaScript lists names such as "0" first, but they are usually the quantiles or buckets of one metric.
  const names = Object.keys(columns).sort((a, b) => /^\d+$/.test(a) - /^\d+$/.test(b));
  const quantities = names.filter((name) => NUMBERS.has(columns[name]) && isQuantity(name, names));
  const summed = aggregates.map((key) => schema[key]?.split(" as ")[1] ?? key);
  return summed.find((name) => quantities.includes(name)) ?? quantities.find((name) => columns[name] === "double") ?? quantities[0] ?? "";
}
