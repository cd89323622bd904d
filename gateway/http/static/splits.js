// The Splits screen: a topic's time splits, the write splits of each partition, their leaders and their replicas.

import { updateView } from "./url_state.js";
import { LatestRequest, callApi, unlessForbidden } from "./api.js";
import { makeInteractive, onPoint, pointAt, track } from "./axis.js";
import { confirmAction } from "./confirm.js";
import { announce, make, makeSvg, render } from "./dom.js";
import { leadersPanel } from "./leaders.js";
import { watermarkLine } from "./plot.js";
import { toRangeParams } from "./range.js";
import { formatReplicaLag, renderReplicas } from "./replicas.js";
import { isStandby } from "./standby.js";
import { VirtualTable } from "./virtual_table.js";
import { HOUR, MINUTE, day, formatClock, formatTimestamp, toTimeParam } from "./time.js";
import { autoWindow } from "./windows.js";
import { formatBytes, formatCompact, formatDuration, formatNumber, pluralize } from "./format.js";

const BAR = 21, TOP = 6, ROW = 24, PARTS_MAX = 12, WINDOWS = 120, GAP = 12, MIN_LABEL_WIDTH = 46;
const SPLIT_MS = HOUR;

/**
 * Lay out the splits without overlap. Late events reach back into earlier splits, so none starts before the previous
 * one ends.
 */
function layOutSplits(splits) {
  let end = -Infinity;
  return splits.filter((split) => split.last_ms !== null).map((split) => {
    const from = Math.min(split.last_ms, Math.max(split.first_ms ?? split.last_ms, end));
    end = Math.max(end, split.last_ms + 1);
    return { ...split, from, to: split.last_ms + 1 };
  });
}

const splitName = (split) => (split.first_number < split.number ? `splits ${split.first_number}–${split.number}, merged` : `split ${split.number}`);
const STATES = { historic: "sealed", sealing: "being sealed into Parquet", open: "open" };
const STORAGE = { local: "local", uploaded: "uploaded", remote: "only remote" };
const describeSplit = (split) => `${splitName(split)}, ${STATES[split.state]}${split.state === "historic" ? `, ${STORAGE[split.storage]}` : ""}: ${pluralize(split.count, "event")}, ${formatBytes(split.bytes)}, ${formatTimestamp(split.first_ms ?? split.last_ms)} – ${formatTimestamp(split.last_ms)}`;

function splitBars(axis, splits) {
  return splits.filter((split) => split.to > axis.span[0] && split.from < axis.span[1]).map((split) => {
    const left = axis.clampedX(split.from), width = Math.max(2, axis.clampedX(split.to) - left - 1), full = `split ${split.number} · ${pluralize(split.count, "event")}`;
    const label = width > full.length * 7.5 ? full : `${split.number} · ${formatCompact(split.count)}`;
    return [
      makeSvg(`rect.${split.state}`, { x: left.toFixed(1), y: TOP, width: width.toFixed(1), height: BAR, rx: 2 }, makeSvg("title", {}, describeSplit(split))),
      width > Math.max(MIN_LABEL_WIDTH, label.length * 7.5) && makeSvg("text.inside", { x: left + 7, y: TOP + 15 }, label),
    ];
  });
}

/** Draw the event count per window for data that is not in a run yet, with one row per partition. */
function partBars(axis, rows, parts, begin) {
  const max = Math.max(1, ...rows.map((row) => row.count));
  return parts.map((part, position) => {
    const bottom = TOP + BAR + GAP + (position + 1) * ROW;
    return [
      makeSvg("text", { x: axis.clampedX(axis.span[0]) - 8, y: bottom - 6, "text-anchor": "end" }, `p${part}`),
      rows.filter((row) => row._partition === part && row.count > 0).map((row) => {
        const left = axis.clampedX(Math.max(begin, row.window_start)), height = Math.max(1.5, (ROW - 6) * row.count / max);
        return makeSvg("rect.count", { x: left.toFixed(1), y: (bottom - height).toFixed(1), width: Math.max(1, axis.clampedX(row.window_end) - left).toFixed(1), height: height.toFixed(1) });
      }),
    ];
  });
}

export function open({ own, tracks, below }) {
  const partitionsRequest = new LatestRequest(), countsRequest = new LatestRequest();
  const bar = make("div.controls");
  own.append(bar);
  let rows = [], drawn = "", unsubscribe = null;
  const position = make("div.table.panel");
  below.append(position);
  const table = new VirtualTable(position, { label: "partitions", rowAt: (n) => rows[n] });

  async function confirmSeal({ path }, split) {
    const isSealed = await confirmAction({
      title: `Seal split ${split.number} now?`, action: "Seal", run: () => callApi(`${path}/splits/seal`, { method: "POST" }),
      text: `Its ${pluralize(split.count, "event")} will become final and be written to a Parquet file. Events that arrive for that period afterwards are late. This cannot be undone.`,
    });
    if (!isSealed) return;
    announce(`split ${split.number} is sealed`);
    updateView({});
  }

  function drawBar(context, { may_alter: isAllowed }) {
    const mayAlter = isAllowed && !isStandby();
    const { splits, topic, now } = context, last = splits.at(-1);
    // Redraw only after a change, so that a button is not replaced while it is being clicked.
    const renderKey = JSON.stringify([topic.name, last?.number, last?.state, last?.count > 0, mayAlter, Math.floor(now / MINUTE)]);
    if (renderKey === bar.dataset.look) return;
    bar.dataset.look = renderKey;
    if (!last || last.state !== "open") return render(bar);
    const due = last.opened_ms + Number(topic.configs?.["split.ms"] ?? SPLIT_MS);
    render(bar,
      mayAlter && last.count > 0 && make("button", { type: "button", "data-key": "seal", onclick: () => confirmSeal(context, last) }, `Seal split ${last.number} now`),
      // A split of a topic without a schema is sealed only on request.
      make("span.quiet", {}, last.count === 0 ? `Split ${last.number} is open, and has no events yet.` : topic.schema && topic.configs && due > now
        && `${mayAlter ? "Otherwise it" : `Split ${last.number}`} closes at ${day(due) === day(now) ? formatClock(due) : formatTimestamp(due)}, in ${formatDuration(due - now)}, or when it is full.`));
  }

  function drawTracks(context, counts, found) {
    const { axis, splits, watermark, cluster, now } = context, all = layOutSplits(splits), live = all.filter((one) => one.state !== "historic");
    const parts = found.partitions.map((one) => one.partition), shown = parts.slice(0, PARTS_MAX);
    const begin = live.length ? live[0].from : Infinity, isLive = begin < axis.span[1] && live.length > 0;
    const height = TOP + BAR + GAP + (isLive ? shown.length * ROW + TOP : 0);
    const pick = (span) => updateView(toRangeParams(span)), at = (ms) => all.find((one) => one.from <= ms && ms < one.to);
    const chart = track(axis, height, "time splits; arrow keys move between splits, and Enter zooms in on one",
      axis.grid(height), isLive && makeSvg("rect.live-part", { x: axis.clampedX(begin), y: TOP + BAR + 4, width: axis.right - axis.clampedX(begin), height: height - TOP - BAR - 4 }),
      makeSvg("text", { x: axis.clampedX(axis.span[0]) - 8, y: TOP + 15, "text-anchor": "end" }, "splits"), splitBars(axis, all), isLive && partBars(axis, counts, shown, begin),
      watermarkLine(axis, watermark.watermark, height));
    chart.setAttribute("data-key", "time splits");
    const step = () => axis.length / Math.max(20, all.filter((one) => one.to > axis.span[0] && one.from < axis.span[1]).length);
    makeInteractive(chart, axis, { pick, press: (ms) => { const split = at(ms); if (split) pick([split.from, split.to]); }, step });
    const hint = "click a split or drag to zoom in", readout = make("span.readout.right", {}, hint);
    unsubscribe?.();
    unsubscribe = onPoint((ms) => {
      const split = ms === null ? null : at(ms);
      readout.textContent = split ? describeSplit(split) : ms === null ? hint : "no events";
      if (ms !== null && chart === document.activeElement) announce(`${formatTimestamp(ms)}: ${readout.textContent}`);
    });
    const sealing = splits.filter((one) => one.state === "sealing");
    const sealed = splits.filter((one) => one.state === "historic");
    const places = Object.entries(STORAGE).map(([storage, text]) => `${formatNumber(sealed.filter((one) => one.storage === storage).length)} ${text}`);
    const names = new Map([...Map.groupBy(found.partitions, (one) => one.shard_id)].map(([shard, of]) => [shard, `shard ${shard}, partition ${of.map((one) => one.partition).join(", ")}`]));
    render(tracks, make("div.panel.joins", {}, make("div.line.legend", {}, make("h3", {}, "Time splits"),
      ["historic", "sealing", "open"].map((state) => make("span.key", { style: { "--color": `var(--${state})` } }, state === "historic" ? "sealed" : state)),
      sealed.some((one) => one.storage !== "local") && make("span.tag", {}, places.join(", ")),
      isLive && make("span.quiet", {}, "p0, p1, …: unsealed events per partition"),
      sealing.length > 0 && make("span.tag.warns", {}, `${pluralize(sealing.length, "split")} being written to Parquet`),
      isLive && parts.length > shown.length && make("span.quiet", {}, `${pluralize(parts.length - shown.length, "partition")} more, in the table`), readout), chart),
    leadersPanel(axis, { leaders: found.leaders, nodes: cluster.nodes, now, since: found.since_ms, names }));
  }

  const COLUMNS = [
    { name: "partition", text: (row) => String(row.partition), width: "4.5rem" },
    { name: "shard", text: (row) => String(row.shard_id), width: "3rem" },
    { name: "leader", text: (row) => (row.leader_id < 0 ? "none" : `node ${row.leader_id}`), width: "4.5rem" },
    { name: "replica nodes", text: (row) => row.replicas.map((one) => [one.node_id, formatReplicaLag(one)].filter(Boolean).join(" ")).join(", "), node: (row) => renderReplicas(row.replicas), width: "minmax(11rem, 2fr)" },
    { name: "records", text: (row) => (row.high_watermark === null ? "–" : formatNumber(row.high_watermark - row.log_start)), isRight: true, width: "minmax(5rem, 1fr)" },
    { name: "newest event", text: (row) => (row.last_ms === null ? "–" : formatTimestamp(row.last_ms)), width: "13.5rem" },
    { name: "limits the watermark", text: (row) => (row.holds_watermark ? "yes, the slowest" : ""), isQuiet: true, width: "10.5rem" },
  ];

  async function fetchCounts({ path, axis, splits, state }) {
    const live = layOutSplits(splits).filter((one) => one.state !== "historic"), from = Math.max(axis.span[0], live[0]?.from ?? Infinity);
    if (!(from < axis.span[1])) return [];
    const params = new URLSearchParams({ from: toTimeParam(Math.floor(from)), to: toTimeParam(Math.ceil(axis.span[1])), every: autoWindow(axis.span, WINDOWS), agg: "count", by: "_partition" });
    return countsRequest.run(`${path} ${params} ${state}`, async (signal) => (await unlessForbidden(callApi(`${path}/aggregate?${params}`, { signal })))?.rows ?? []);
  }

  return {
    async refresh(context) {
      const { path, axis, now, splits, state } = context;
      const [found, counts] = await Promise.all([partitionsRequest.run(`${path} ${now}`, (signal) => callApi(`${path}/partitions`, { signal })), fetchCounts(context)]);
      if (!found || !counts) return;
      drawBar(context, found);
      const renderKey = JSON.stringify([path, axis.width, Math.round(axis.span[0] / axis.length * 1000), axis.length, state, splits.map((one) => [one.number, one.state, one.storage]), found.leaders]);
      if (renderKey !== drawn) {
        drawn = renderKey;
        drawTracks(context, counts, found);
      }
      if (JSON.stringify(rows) !== JSON.stringify(found.partitions)) {
        rows = found.partitions;
        table.show({ columns: COLUMNS, count: rows.length });
      }
    },
    close() {
      partitionsRequest.close();
      countsRequest.close();
      unsubscribe?.();
      pointAt(null);
    },
  };
}
