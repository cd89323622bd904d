// Detail view of one record: its content, its position, and commands that fetch it with other tools.

import { callApi, topicPath } from "./api.js";
import { updateView, view } from "./url_state.js";
import { make, render, renderNull, toggleGroup } from "./dom.js";
import { addCondition, literal } from "./filter.js";
import { formatEpoch, formatTimestamp, getTimeUnit, toTimeParam, withZone } from "./time.js";
import { pluralize } from "./format.js";

const SHOWN_MAX = 100_000, NULLS_SHOWN_MAX = 2;
let selectedTool = "kcat";

/** Format a key, value or header. The API returns each as a string, or as {base64} if it is not text. */
export const bytesToText = (bytes) => (bytes === null || bytes === undefined ? null : typeof bytes === "string" ? bytes : `base64 ${bytes.base64}`);

export async function fetchRecord(topic, target, signal) {
  const params = new URLSearchParams({
    format: "json", limit: 1, from: toTimeParam(target._ts), to: toTimeParam(target._ts + 1), where: `_partition=${target._partition} and _offset=${target._offset}`,
  });
  const path = `${topicPath(topic.name)}/events?${params}`;
  const [{ rows }, marks] = await Promise.all([callApi(path, { signal }), callApi(`${path}&columns=_late`, { signal, isRecorded: false })]);
  return rows[0] ? { ...rows[0], ...marks.rows[0] } : null;
}

/** Keep each number as it is written, since JavaScript would round large ids and nanosecond timestamps. */
const keepDigits = (_, value, context) => (typeof value === "number" && context?.source ? JSON.rawJSON(context.source) : value);

/** List the fields of a JSON value that no attribute covers, as pairs of a path and a text. */
export function listUndeclaredFields(value, { columns, declarations }) {
  const isObject = (one) => one !== null && Object.getPrototypeOf(one) === Object.prototype, names = Object.keys({ ...columns, ...declarations });
  const list = (object, prefix) => Object.entries(object).filter(([name, one]) => one !== null && !names.includes(prefix + name) && !names.includes(`payload.${prefix}${name}`))
    .flatMap(([name, one]) => (isObject(one) ? list(one, `${prefix}${name}.`) : [[prefix + name, typeof one === "string" ? one : JSON.stringify(one)]]));
  try {
    return /^\s*\{/.test(value) ? list(JSON.parse(unwrapPayload(value), keepDigits), "") : [];
  } catch {
    return [];
  }
}

function pretty(text) {
  try {
    return JSON.stringify(JSON.parse(text, keepDigits), null, 2);
  } catch {
    return text;
  }
}

/** Return the payload of Kafka Connect's JSON envelope, whose schema is the same in every record. Keep any other text. */
export function unwrapPayload(text) {
  if (!/^\{\s*"schema"\s*:/.test(text)) return text;
  try {
    const { schema, payload, ...rest } = JSON.parse(text, keepDigits);
    return schema?.type && payload !== undefined && !Object.keys(rest).length ? JSON.stringify(payload) : text;
  } catch {
    return text;
  }
}

/** Quote text for a POSIX shell. */
export const shellQuote = (text) => `'${text.replaceAll("'", "'\\''")}'`;

function toPythonTime(ms) {
  const text = toTimeParam(ms);
  return text === String(ms) ? text : JSON.stringify(text);
}

export function fetchCommands(topic, record, kafka) {
  const { _ts: ts, _partition: partition, _offset: offset } = record;
  const where = `_partition=${partition} and _offset=${offset}`;
  return {
    kcat: `kcat -C -b ${kafka} -t ${topic.name} -p ${partition} -o ${offset} -c 1 -J`,
    curl: `curl -G ${shellQuote(`${location.origin}/api/v1${topicPath(topic.name)}/events`)} \\\n  -d from=${toTimeParam(ts)} -d to=${toTimeParam(ts + 1)} \\\n  --data-urlencode ${shellQuote(`where=${where}`)}`,
    Python: `import timesplit\n\nwith timesplit.connect(${JSON.stringify(location.origin)}) as database:\n    print(database.events(${JSON.stringify(topic.name)}, start=${toPythonTime(ts)}, end=${toPythonTime(ts + 1)}, where=${JSON.stringify(where)}))`,
  };
}

function fields(topic, record, names) {
  return names.map((name) => {
    // An integer beyond 2^53 arrives as a string, but must not be quoted in a condition.
    const kind = topic.columns[name], unit = getTimeUnit(kind), value = typeof record[name] === "string" && (unit || kind === "long") ? BigInt(record[name]) : record[name];
    const needsPrefix = unit === "ms" && value !== null && toTimeParam(value) !== String(value);
    const constant = needsPrefix ? toTimeParam(value) : value;
    const filter = (sign, text) => make("button", {
      type: "button", title: `only where ${name} ${text} ${value}`, "aria-label": `${name} ${text} ${value}`, onclick: () => updateView({ where: addCondition(view.where ?? "", name, sign, constant), rec: "" }),
    }, sign === "=" ? "=" : "≠");
    return [make("dt", {}, name.split(/(?<=\.)/).map((step) => [step, make("wbr")])), make("dd", {}, value === null ? renderNull() : unit ? formatEpoch(value, unit) : literal(value),
      value !== null && make("span.joined.small", {}, filter("=", "is"), filter("!=", "is not")))];
  });
}

function renderText(text) {
  const shown = pretty(text);
  return [make("pre.value", { tabindex: 0 }, shown.slice(0, SHOWN_MAX)), shown.length > SHOWN_MAX && make("p.quiet", {}, `and ${pluralize(shown.length - SHOWN_MAX, "character")} more`)];
}

/** Render the attributes of a record, or return null if none has a value. Many nulls are only counted. */
function renderAttributes(topic, record) {
  const names = Object.keys(topic.columns).filter((name) => name in record), filled = names.filter((name) => record[name] !== null);
  const nullCount = names.length - filled.length, isSparse = nullCount > NULLS_SHOWN_MAX;
  if (!filled.length) return null;
  return [make("dl.fields.own", {}, fields(topic, record, isSparse ? filled : names)), isSparse && make("p.quiet", {}, `The other ${nullCount} attributes are null.`)];
}

/** Draw a record. `kafka` is the node's Kafka address. The buttons call `close` and `step(by)`. */
export function drawRecord(target, { topic, record, kafka, close, step }) {
  const key = bytesToText(record._key), value = bytesToText(record._value), headers = record._headers ?? [];
  const code = make("pre", { tabindex: 0 }), copied = make("button", {
    type: "button", onclick: async () => {
      await navigator.clipboard.writeText(code.textContent);
      copied.textContent = "copied";
    },
  }, "copy");
  const commands = fetchCommands(topic, record, kafka);
  const show = (tool) => {
    selectedTool = tool;
    code.textContent = commands[tool];
    copied.textContent = "copy";
    tabs.replaceChildren(toggleGroup("copy as", Object.keys(commands).map((one) => [one, one]), tool, show), copied);
  };
  const tabs = make("div.line", {});
  const button = (text, label, run) => make("button", { type: "button", "aria-label": label, title: label, onclick: run, "data-key": label }, text);
  const attributes = renderAttributes(topic, record), [day, clock] = formatTimestamp(record._ts).split(" ");
  const payload = value && unwrapPayload(value), keyPayload = key && unwrapPayload(key);
  render(target,
    make("div.line", {}, make("h3", {}, clock ?? day), clock && make("small", {}, withZone(day)), record._unsettled && make("span.tag", {}, "not final yet"), record._late && make("span.tag.late-tag", {}, "late"),
      make("span.joined.right", {}, button("↑", "newer record", () => step(-1)), button("↓", "older record", () => step(1)), button("×", "close the record", close))),
    record._late && make("p.was-late", {}, "This record arrived after the watermark had passed its timestamp, so no final window includes it."),
    make("div.sides", {},
      make("div", {}, make("h4", {}, "value"), value === null ? [make("p.quiet", {}, "null (tombstone)"), attributes] : attributes ?? renderText(payload)),
      make("div", {}, make("h4", {}, "key, position, headers"), make("dl.fields", {}, make("dt", {}, "key"), make("dd", {}, keyPayload ?? renderNull()),
        make("dt", {}, "partition"), make("dd", {}, record._partition), make("dt", {}, "offset"), make("dd", {}, record._offset),
        headers.map((header) => [make("dt", {}, header.key), make("dd", {}, bytesToText(header.value) ?? renderNull())])),
        keyPayload !== key && make("details.sent.raw-key", {}, make("summary", {}, "Raw key"), renderText(key)),
        value !== null && (attributes || payload !== value) && make("details.sent", {}, make("summary", {}, "Raw value"), renderText(value)))),
    tabs, code);
  show(selectedTool);
}
