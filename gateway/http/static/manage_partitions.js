// Lists the partitions of a topic, and adds more.

import { updateView } from "./url_state.js";
import { LatestRequest, callApi } from "./api.js";
import { showFormDialog } from "./confirm.js";
import { make } from "./dom.js";
import { formatNumber, pluralize } from "./format.js";
import { field } from "./forms.js";
import { isWritable } from "./mirrors.js";
import { formatReplicaLag, renderReplicas } from "./replicas.js";
import { VirtualTable } from "./virtual_table.js";

const offsetColumn = (name, read) => ({ name, text: (row) => (row.high_watermark === null ? "–" : formatNumber(read(row))), isRight: true });
const COLUMNS = [
  { name: "partition", text: (row) => String(row.partition), width: "4.5rem" },
  { name: "leader", text: (row) => (row.leader_id < 0 ? "none" : `node ${row.leader_id}`), width: "4.5rem" },
  { name: "replica nodes", text: (row) => row.replicas.map((one) => [one.node_id, formatReplicaLag(one)].filter(Boolean).join(" ")).join(", "), node: (row) => renderReplicas(row.replicas), width: "minmax(9rem, 2fr)" },
  offsetColumn("start offset", (row) => row.log_start), offsetColumn("end offset", (row) => row.high_watermark), offsetColumn("offsets in use", (row) => row.high_watermark - row.log_start),
];

async function addPartitions(path, { name, partitions }) {
  const total = make("input", { type: "number", required: true, min: partitions + 1, value: partitions + 1 });
  const run = async () => {
    const changed = await callApi(path, { method: "PATCH", body: { partitions: total.valueAsNumber } });
    return `Topic ${name} now has ${pluralize(changed.partitions, "partition")}.`;
  };
  await showFormDialog({ title: `Add partitions to ${name}?`, action: "Add partitions", run, isDestructive: true },
    make("p", {}, "Stored records stay in their partitions, but new records of a key may go to another one. Consumers then lose the order between the old and new records of that key. Partitions cannot be removed again."),
    field("new number of partitions", total, `The topic has ${formatNumber(partitions)} now.`));
  updateView({});
}

export function openPartitions({ path, topic: opened }) {
  const request = new LatestRequest(), grid = make("div.panel.table"), note = make("p.quiet", { hidden: true }, "The offsets of some partitions are unknown, because none of their replicas responded.");
  let topic = null, rows = [];
  const table = new VirtualTable(grid, { label: "partitions", rowAt: (n) => rows[n] });
  return {
    node: make("div.block", {}, grid, note, isWritable(opened) && make("div", {}, make("button", { type: "button", "data-key": "add partitions", onclick: () => addPartitions(path, topic) }, "Add partitions…"))),
    async refresh(context) {
      ({ topic } = context);
      const found = await request.run(String(context.now), (signal) => callApi(`${path}/partitions?redirect=false`, { signal }));
      if (!found || JSON.stringify(rows) === JSON.stringify(found.partitions)) return;
      rows = found.partitions;
      note.hidden = rows.every((row) => row.high_watermark !== null);
      table.show({ columns: COLUMNS, count: rows.length });
    },
  };
}
