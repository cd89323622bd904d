// The form that produces one record to a topic.

import { viewUrl } from "./url_state.js";
import { callApi } from "./api.js";
import { confirmAction } from "./confirm.js";
import { make } from "./dom.js";
import { actionForm, choiceInput, field, textInput } from "./forms.js";
import { toTimeParam, zone } from "./time.js";
import { fetchTime } from "./typed_times.js";

const FORMATS = [["json", "JSON"], ["text", "text"], ["tombstone", "tombstone (no value)"]];

/** Parse one name=value on each line. */
function parseHeaders(text) {
  const headers = new Map();
  for (const line of text.split("\n").filter((one) => one.trim())) {
    const at = line.indexOf("="), name = line.slice(0, at).trim();
    if (at < 0 || !name) throw new Error(`The header "${line}" is invalid. Write one name=value on each line.`);
    if (headers.has(name)) throw new Error(`The header ${name} occurs twice. To repeat a header, use a Kafka client.`);
    headers.set(name, line.slice(at + 1));
  }
  return Object.fromEntries(headers);
}

function checkJson(text) {
  try {
    JSON.parse(text);
  } catch (error) {
    throw new Error(`The value is not valid JSON: ${error.message}. Correct it, or choose the format "text".`);
  }
}

export function openProducer({ path, topic: { name } }) {
  const key = textInput({ placeholder: "none" }), partition = make("input", { type: "number", min: 0, placeholder: "automatic" }), time = textInput({ placeholder: "now" });
  const value = make("textarea", { rows: 8, spellcheck: "false", placeholder: '{"temperature": 21.5}' }), headers = make("textarea", { rows: 2, spellcheck: "false" });
  const format = choiceInput(FORMATS, { onchange: () => { value.disabled = format.value === "tombstone"; } });

  async function readTimestamp() {
    if (!time.value.trim()) return null;
    const parsed = await fetchTime(time.value);
    return toTimeParam(parsed.time_ms);
  }

  async function readRecord() {
    if (format.value === "json") checkJson(value.value);
    // The API replaces such a text with null, which would turn the record into a tombstone.
    if (![key, value, headers].every((one) => one.disabled || one.value.isWellFormed())) throw new Error("The record contains half of a Unicode character, which UTF-8 cannot encode. Remove it, or paste the text again.");
    return {
      // JSON is sent as text too, so that it is stored exactly as typed.
      value: format.value === "tombstone" ? null : value.value, value_format: "text", key: key.value || null, headers: parseHeaders(headers.value),
      partition: partition.value === "" ? null : partition.valueAsNumber, timestamp: await readTimestamp(),
    };
  }

  async function run() {
    const record = await readRecord();
    let stored = null;
    const produce = async () => { [stored] = (await callApi(`${path}/records`, { method: "POST", body: { records: [record] } })).records; };
    if (record.value !== null || record.key === null) await produce();
    else await confirmAction({ title: `Produce a tombstone for key ${record.key}?`, action: "Produce tombstone", run: produce, text: "Consumers treat the key as deleted. If the topic is compacted, all earlier records of the key will be deleted, which cannot be undone." });
    if (!stored) return null;
    const href = viewUrl({ screen: "stream", topic: name, from: "all", to: "", where: `_partition=${stored.partition} and _offset=${stored.offset}`, find: "", rec: "", tail: "", late: "" });
    const outcome = stored.duplicate ? "Dropped as a duplicate of the record" : "Stored";
    return make("span", {}, `${outcome} in partition ${stored.partition} at offset ${stored.offset}. `, make("a", { href }, "View the record"));
  }

  return {
    node: make("div.producer", {}, actionForm({ action: "Produce record", run },
      make("div.line", {}, field("key", key), field("partition", partition), field("timestamp", time, `2026-01-05 09:30 (${zone.name}), now-5m or milliseconds`), field("value format", format)),
      field("value", value), field("headers", headers, "One name=value on each line"))),
    refresh({ topic }) { partition.max = topic.partitions - 1; },
  };
}
