// Disk usage of the nodes: a bar by kind of file, and a chart by event time.

import { track } from "./axis.js";
import { make, makeSvg } from "./dom.js";
import { formatBytes } from "./format.js";

export const FILE_KINDS = [["run", "Parquet files", "historic"], ["pack", "packs of older records", "series-4"], ["log", "logs", "open"], ["other", "other files", "other"]];
export const REASONS = {
  retained: "within the topic's retention", unpacked: "retained, not yet packed", unsealed: "not yet sealed into Parquet",
  follower: "a replica still needs it", dead: "deleted, awaiting cleanup", reserved: "preallocated",
  exported: "held only by Iceberg tables", cached: "cache of the object store",
};
const HEIGHT = 96, PADDING = 14;

export const legend = (kinds) => kinds.map(([, text, color]) => make("span.key", { style: { "--color": `var(--${color})` } }, text));

export function diskBar({ held: usage, total_bytes: total, free_bytes: free }) {
  const sums = Object.fromEntries(FILE_KINDS.map(([kind]) => [kind, usage.reduce((sum, one) => sum + (one.kind === kind ? one.bytes : 0), 0)]));
  const used = total - free;
  sums.other = Math.max(0, used - sums.run - sums.pack - sums.log);
  const text = FILE_KINDS.filter(([kind]) => sums[kind]).map(([kind, name]) => `${name} ${formatBytes(sums[kind])}`).join(", ");
  return make("div.disk", { role: "img", "aria-label": text, title: text },
    FILE_KINDS.map(([kind, , color]) => sums[kind] > 0 && make("i", { style: { width: `${(100 * sums[kind] / Math.max(1, total)).toFixed(2)}%`, background: `var(--${color})` } })));
}

/** Draw disk usage by event time. `windows` comes from the API and has the bytes of each kind of file. */
export function usagePanel(axis, windows, node) {
  const kinds = FILE_KINDS.slice(0, 3), totalBytes = (one) => kinds.reduce((sum, [kind]) => sum + one[kind], 0);
  const max = Math.max(0, ...windows.map(totalBytes));
  const head = make("div.line.legend", {}, make("h3", {}, "Disk usage by event time"), make("span.quiet", {}, `bytes on node ${node}`), legend(kinds));
  if (!max) return make("div.panel.part", {}, head, make("p.quiet.said", {}, "No file on this node has events in this time range."));
  const y = (size) => HEIGHT - (HEIGHT - PADDING) * size / max;
  const bars = windows.map((one) => {
    const left = axis.clampedX(one.window_start), width = Math.max(1, axis.clampedX(one.window_end) - left - 1);
    let below = 0;
    return makeSvg("g", {}, makeSvg("title", {}, kinds.map(([kind, name]) => `${name} ${formatBytes(one[kind])}`).join(", ")), kinds.map(([kind, , color]) => {
      const from = below;
      below += one[kind];
      return one[kind] > 0 && makeSvg("rect", { x: left.toFixed(1), y: y(below).toFixed(1), width: width.toFixed(1), height: Math.max(0.5, y(from) - y(below)).toFixed(1), fill: `var(--${color})`, "fill-opacity": .75 });
    }));
  });
  return make("div.panel.part", {}, head, track(axis, HEIGHT, null, axis.grid(HEIGHT),
    makeSvg("text", { x: axis.clampedX(axis.span[0]) - 8, y: PADDING + 4, "text-anchor": "end" }, formatBytes(max)), bars));
}
