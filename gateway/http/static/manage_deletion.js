// Deletes a time range from a topic: counts its records, asks, and shows the progress on the disks.

import { updateView } from "./url_state.js";
import { callApi } from "./api.js";
import { confirmAction } from "./confirm.js";
import { make, render, withCode } from "./dom.js";
import { formatNumber, pluralize } from "./format.js";
import { actionForm, field, section, textInput } from "./forms.js";
import { formatTimestamp, withZone, zone } from "./time.js";

const describeRange = ({ from_ms, to_ms }) => withZone(`from ${formatTimestamp(from_ms)} up to ${formatTimestamp(to_ms)}`);
const quoteForShell = (text) => (/^[\w.:-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

function formatCommand(name, { from_ms, to_ms }, keys) {
  const [first, end] = [from_ms, to_ms].map((ms) => new Date(ms).toISOString());
  const keyOptions = keys.map((key) => ` --key=${quoteForShell(key)}`).join("");
  return `timesplit delete --from ${first} --to ${end}${keyOptions} -- ${quoteForShell(name)}`;
}

function describeProgress(erasure) {
  const unreachable = erasure.nodes.filter((node) => !node.is_live).map((node) => node.node_id).join(", ");
  const remainders = [...new Set(erasure.nodes.flatMap((node) => node.left))].join("; ") || "final checks";
  const state = erasure.is_over ? `removed from the disks${unreachable && " of the reachable nodes"}` : `hidden, and waiting for the disks (${remainders})`;
  return `The records ${describeRange(erasure)} are ${state}.${unreachable && ` These nodes do not respond: ${unreachable}.`}`;
}

function renderNextSteps({ advice, refresh_statements: statements }) {
  return [
    advice.map((sentence) => make("p", {}, withCode(sentence))),
    statements.length > 0 && [make("p", {}, "Load any corrected records now. Then run these statements in this order:"), make("pre", {}, statements.join("\n"))],
  ];
}

export function openDeletion({ path, topic }) {
  const first = textInput({ required: true }), end = textInput({ required: true }), keyLines = make("textarea", { rows: 2, spellcheck: "false" });
  const nextSteps = make("div"), progress = make("div", { role: "status" });

  async function countAndDelete() {
    const keys = keyLines.value.split("\n").filter(Boolean);
    const query = new URLSearchParams([["from", first.value.trim()], ["to", end.value.trim()], ["tz", zone.name], ...keys.map((key) => ["key", key])]);
    const preview = await callApi(`${path}/deletions?${query}`);
    if (!preview.count) return [`There are no matching records ${describeRange(preview)}.`, ...preview.notices].join(" ");
    if (preview.requests.length > 1) {
      throw new Error(`Nothing was deleted, because ${pluralize(preview.count, "record")} must be deleted in parts. Run: ${formatCommand(topic.name, preview, keys)}`);
    }
    // A second click after an error sends the same request, which never deletes newer records.
    const isDeleted = await confirmAction({
      title: `Delete records from ${topic.name}?`, action: "Delete records", typedName: topic.name,
      run: () => callApi(`${path}/deletions`, { method: "POST", body: preview.requests[0] }),
      text: [
        `This deletes ${formatNumber(preview.count)} of the ${pluralize(preview.range_count, "record")} ${describeRange(preview)}. Only a backup can undo it.`,
        preview.stored_since_count > 0 && `Of those, ${formatNumber(preview.stored_since_count)} arrived after an earlier deletion of their time, and may be corrected records.`,
        ...preview.notices,
      ],
    });
    if (!isDeleted) return null;
    render(nextSteps, renderNextSteps(preview));
    updateView({});
    return `${pluralize(preview.count, "record")} ${preview.count === 1 ? "is" : "are"} now hidden.`;
  }

  const form = actionForm({ action: "Count records…", run: countAndDelete },
    field("from", first, `The start of the range, such as 2026-01-06 (${zone.name}).`), field("up to", end, `The end of the range (${zone.name}), which is not included.`),
    field("keys", keyLines, "One key on each line. Leave this empty to delete the records of all keys."));
  return {
    node: section("Delete a time range", form, progress, nextSteps),
    async refresh() {
      const { erasures } = await callApi(`${path}/erasures`);
      const lines = new Set(erasures.filter((erasure) => "from_ms" in erasure).map(describeProgress));
      render(progress, [...lines].map((line) => make("p", {}, line)));
    },
  };
}
