// The columns of the record table. The first records that load decide which attributes get a column, and every later
// record can widen one.

import { view } from "./url_state.js";
import { fitColumn } from "./column_width.js";
import { make, renderNull } from "./dom.js";
import { NUMBERS, findOperation, isEnvelope } from "./field_roles.js";
import { countDecimals } from "./format.js";
import { hasMeasurements } from "./measurements.js";
import { bytesToText, listUndeclaredFields, unwrapPayload } from "./record.js";
import { DAY, formatClockMs, formatEpoch, formatTimestamp, getTimeUnit, zone } from "./time.js";

const SAMPLE_SIZE = 100, SPARSE_COLUMNS_MIN = 3, EXACT_DECIMALS_MAX = 6, TEXT_LENGTH_MAX = 500, OTHER_FIELDS_PX_MAX = 1_200;
const LATE_TAG_ROOM = " __late__";

const hasValue = (row, name) => (row[name] ?? null) !== null;
/** Round away the error of binary fractions, as in 62.599999999999994. */
const roundNoise = (value) => (countDecimals(value) > EXACT_DECIMALS_MAX ? Number(value.toPrecision(13)) : value);
const renderPairs = (pairs) => pairs.map(([label, value]) => [make("span.quiet", {}, label), value]);
const describeBlank = (row) => (row._value === null ? "tombstone" : view.tail ? "tombstone or no values" : "no values");

/** Shorten a path to its last two steps, or to as many as distinguish it from the other names. */
function shortenPath(name, names) {
  const steps = name.split(".");
  for (let count = 2; count < steps.length; count++) {
    const end = steps.slice(-count).join(".");
    if (!names.some((other) => other !== name && `.${other}`.endsWith(`.${end}`))) return end;
  }
  return name;
}

export class RecordColumns {
  #types; #names; #headings; #operation; #eventTime; #sample = []; #decimals = new Map(); #longestTexts = new Map(); #hasLateRecords = false;
  #topic; #windowTime; #hasOwnKeys = false; #hasUndeclared = false;

  constructor(topic) {
    const names = Object.keys(topic.columns);
    [this.#topic, this.#types] = [topic, topic.columns];
    this.#operation = findOperation(names);
    this.#eventTime = topic.configs?.["event.time.path"];
    this.#windowTime = topic.is_materialized && names.length > 1 ? names.find((name) => this.#types[name].startsWith("timestamp(us)")) : undefined;
    const rank = (name) => (name === this.#operation ? -1 : Number(isEnvelope(name, names)));
    this.#names = names.toSorted((a, b) => rank(a) - rank(b));
    this.#headings = new Map(names.map((name) => [name, shortenPath(name, names)]));
  }

  /** Return the columns for a VirtualTable, after adapting them to newly loaded rows. */
  fit(span, rows) {
    this.#sample.push(...rows.slice(0, SAMPLE_SIZE - this.#sample.length));
    this.#hasLateRecords ||= rows.some((row) => row._late);
    // A window's time and a key get no column of their own while they only repeat others, as a series key does.
    if (rows.some((row) => Number(row[this.#windowTime]) !== row._ts * 1_000)) this.#windowTime = undefined;
    this.#hasOwnKeys ||= !this.#windowTime && !hasMeasurements(this.#topic) && rows.some((row) => row._key && !this.#names.some((name) => String(row[name]) === row._key));
    this.#hasUndeclared ||= rows.some((row) => listUndeclaredFields(row._value, this.#topic).length);
    for (const name of this.#names.filter((one) => this.#types[one] === "double")) {
      this.#decimals.set(name, rows.reduce((max, row) => Math.max(max, typeof row[name] === "number" ? countDecimals(roundNoise(row[name])) : 0), this.#decimals.get(name) ?? 0));
    }
    const columns = [
      this.#makeTimeColumn(span), ...(this.#names.length ? this.#listAttributeColumns() : this.#listRawColumns()),
      { name: "partition · offset", text: (row) => `${row._partition} · ${row._offset}`, isRight: true, isQuiet: true },
    ];
    return columns.map((column) => ({ ...column, width: column.width ?? this.#fitWidth(column, rows.slice(-SAMPLE_SIZE)) }));
  }

  #fitWidth({ name, text, maxPx }, rows) {
    const longest = rows.map(text).reduce((best, one) => (one.length > best.length ? one : best), this.#longestTexts.get(name) ?? "");
    this.#longestTexts.set(name, longest);
    // The extra character leaves room for a text of the same length with wider letters.
    return fitColumn(name, [`${longest}0`], maxPx);
  }

  #makeTimeColumn(span) {
    const format = span[1] - span[0] < DAY ? formatClockMs : formatTimestamp, name = `${this.#windowTime ?? "time"}, ${zone.name}`;
    return {
      name, width: fitColumn(name, [format(1) + (this.#hasLateRecords ? LATE_TAG_ROOM : "")]), text: (row) => `${format(row._ts)}${row._late ? " late" : ""}`,
      node: (row) => (row._late ? [format(row._ts), " ", make("span.tag.late-tag", {}, "late")] : null),
    };
  }

  #listRawColumns() {
    const format = (bytes) => unwrapPayload(bytesToText(bytes) ?? "").slice(0, TEXT_LENGTH_MAX);
    return [
      { name: "key", text: (row) => (hasValue(row, "_key") ? format(row._key) : "null"), node: (row) => (hasValue(row, "_key") ? null : renderNull()) },
      { name: "value", text: (row) => format(row._value), node: (row) => (row._value === null ? make("span.quiet", {}, "tombstone") : null), width: "minmax(16rem, 2000fr)" },
    ];
  }

  /** Attributes that most records lack share one column, as the fields of different measurements do. */
  #listAttributeColumns() {
    const isBlank = (row) => this.#isBlank(row), sample = this.#sample.filter((row) => !isBlank(row));
    const sparse = this.#names.filter((name) => 3 * sample.filter((row) => hasValue(row, name)).length < 2 * sample.length);
    const folded = sparse.length < SPARSE_COLUMNS_MIN ? [] : sparse;
    const columns = this.#names.filter((name) => !folded.includes(name) && name !== this.#windowTime).map((name) => this.#makeAttributeColumn(name));
    const listPairs = (row) => folded.filter((name) => hasValue(row, name)).map((name) => [`${this.#headings.get(name)}=`, `${this.#format(row, name)} `]);
    if (folded.length) {
      // These are the values of a metric, so its many tags must not push them off the screen.
      columns.splice(columns.some(({ title }) => title === "measurement") ? 3 : columns.length, 0, {
        name: "other fields", maxPx: OTHER_FIELDS_PX_MAX, text: (row) => listPairs(row).flat().join(""),
        node: (row) => renderPairs(listPairs(row)),
      });
    }
    // The source of the event time repeats the first column, so it comes last.
    const isEventTime = ({ title }) => title !== undefined && title === this.#eventTime;
    const [first, ...rest] = columns.sort((a, b) => isEventTime(a) - isEventTime(b));
    const listUndeclared = (row) => listUndeclaredFields(row._value, this.#topic).slice(0, SAMPLE_SIZE).map(([name, text]) => [`${name}=`, `${text.slice(0, TEXT_LENGTH_MAX)} `]);
    if (this.#hasOwnKeys) rest.push(this.#listRawColumns()[0]);
    if (this.#hasUndeclared) rest.push({ name: "undeclared fields", text: (row) => listUndeclared(row).flat().join(""), node: (row) => renderPairs(listUndeclared(row)), width: "minmax(12rem, 2000fr)" });
    return [{ ...first, text: (row) => (isBlank(row) ? describeBlank(row) : first.text(row)), node: (row) => (isBlank(row) ? make("span.quiet", {}, describeBlank(row)) : first.node?.(row)) }, ...rest];
  }

  /** A deletion from Debezium has no `after`, so those columns show its `before`, struck through. */
  #makeAttributeColumn(name) {
    const before = name.replace(/\bafter\./, "before."), isDeleted = (row) => before !== name && row[this.#operation] === "d";
    // A blank row has one note instead of its nulls, and a deletion may lack the values that the row had.
    const isNull = (row) => !hasValue(row, name) && !isDeleted(row) && !this.#isBlank(row);
    const text = (row) => (isNull(row) ? "null" : this.#format(row, isDeleted(row) ? before : name));
    const node = (row) => {
      if (isDeleted(row)) return make("del.quiet", { title: before }, text(row));
      return isNull(row) ? renderNull() : null;
    };
    return { name: this.#headings.get(name), title: name, isRight: NUMBERS.has(this.#types[name]), text, node };
  }

  #isBlank(row) { return !this.#names.some((name) => hasValue(row, name)); }

  #format(row, name) {
    if (!hasValue(row, name)) return "";
    const value = row[name], unit = getTimeUnit(this.#types[name]), decimals = this.#decimals.get(name);
    if (unit) return formatEpoch(value, unit);
    return typeof value === "number" && decimals <= EXACT_DECIMALS_MAX ? `${roundNoise(value) === value ? "" : "≈"}${roundNoise(value).toFixed(decimals)}` : String(value).slice(0, TEXT_LENGTH_MAX);
  }
}
