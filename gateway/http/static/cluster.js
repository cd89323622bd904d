// The Cluster screen: nodes with their load and disks, moves, cluster events, disk usage by event time, and shards with
// their leaders and followers.

import { updateView, view } from "./url_state.js";
import { LatestRequest, callApi, unlessForbidden } from "./api.js";
import { make, render } from "./dom.js";
import { FILE_KINDS, REASONS, diskBar, legend, usagePanel } from "./disks.js";
import { describeEvent, eventsPanel } from "./cluster_events.js";
import { formatDrain, loadBar, movesPanel } from "./cluster_moves.js";
import { leadersPanel } from "./leaders.js";
import { formatReplicaLag, renderReplicas } from "./replicas.js";
import { remotePanel } from "./object_store.js";
import { consoleUrl, isDirect } from "./sidebar.js";
import { VirtualTable } from "./virtual_table.js";
import { HOUR, formatTimestamp, toTimeParam } from "./time.js";
import { autoWindow } from "./windows.js";
import { formatBytes, formatDuration, formatNumber, pluralize } from "./format.js";

const DISKS_MS = 30_000, BALANCE_MS = 4_000, WINDOWS = 48, DISK_STATES = { short: "nearly full", full: "full" };
const diskRequest = new LatestRequest(), EMPTY_HISTORY = { since_ms: null, leaders: [], notes: [] };

const countDataBytes = (disk) => disk.held.reduce((sum, one) => sum + one.bytes, 0);
const listReplicas = (shard) => shard.replicas.map((one) => ({ ...one, behind: one.match < 0 ? null : Math.max(0, shard.applied - one.match) }));

/** Return the title, summary and sidebar that the console shows instead of a topic. */
export async function loadFrame({ cluster, now }) {
  const eventHistory = await unlessForbidden(callApi("/cluster/chronicle")), { nodes, shards } = cluster;
  const live = nodes.filter((one) => one.is_live).length, led = shards.filter((one) => one.leader_id >= 0).length;
  const late = shards.flatMap(listReplicas).filter(formatReplicaLag).length;
  const item = (id, name, text) => make("li", {}, make("button", {
    type: "button", "aria-current": String((view.node ?? "") === id), "data-key": `node ${id}`, onclick: () => updateView({ node: id }),
  }, make("span", {}, name), make("small", {}, text)));
  return {
    eventHistory, title: "Cluster", defaultRange: "now-24h", bounds: [Math.min(eventHistory?.since_ms ?? now, now - HOUR), now],
    facts: [
      [`${live} of ${nodes.length}`, "nodes live"],
      ...(shards.length ? [[formatNumber(shards.length), `${shards.length === 1 ? "shard" : "shards"} including the catalog, ${led === shards.length ? "all with" : `${formatNumber(shards.length - led)} without`} a leader`]] : []),
      ...(late ? [[formatNumber(late), late === 1 ? "replica behind" : "replicas behind"]] : []),
    ],
    side: [make("h2", {}, "Nodes"), make("ul.side-list", {}, item("", "all", ""), nodes.map((one) => item(String(one.node_id), `node ${one.node_id}`, one.is_live ? "live" : "down")))],
  };
}

export function open({ own, tracks, below }) {
  const usageRequest = new LatestRequest(), balanceRequest = new LatestRequest(), tables = {};
  let drawn = { own: "", tracks: "" }, space = [], balance = null;
  for (const [name, title, label] of [["shards", "Shards", "shards"], ["held", "Disk usage by topic", "disk usage by topic"], ["notes", "Cluster events, newest first", "cluster events"], ["damages", "Damaged files that could not be repaired", "damaged files"]]) {
    const container = make("div.table.panel"), section = make("section", { hidden: true }, make("h3", {}, title), container), found = { section, rows: [], serialized: "" };
    below.append(section);
    found.table = new VirtualTable(container, { label, rowAt: (n) => found.rows[n] });
    tables[name] = found;
  }

  function show(name, rows, columns, empty) {
    const found = tables[name], serialized = JSON.stringify(rows);
    found.section.hidden = !rows.length && !empty;
    if (serialized === found.serialized) return;
    Object.assign(found, { rows, serialized });
    found.table.show({ columns, count: rows.length, empty });
  }

  function drawNodes({ cluster, now }, events, found) {
    const { nodes, shards } = cluster, hasRacks = nodes.some((one) => one.rack);
    const row = (node) => {
      const disk = found?.nodes.find((one) => one.node_id === node.node_id), since = events.findLast((one) => one.kind === "started" && one.node_id === node.node_id);
      const late = shards.filter((shard) => listReplicas(shard).some((one) => one.node_id === node.node_id && one.is_live && formatReplicaLag(one))).length;
      const outage = events.findLast((one) => one.kind === "away" && one.node_id === node.node_id && !one.until_ms);
      const state = !node.is_live ? `down${outage ? ` for ${formatDuration(now - outage.at_ms)}` : ""}` : DISK_STATES[disk?.state] ? `disk ${DISK_STATES[disk.state]}` : late ? `${pluralize(late, "shard")} behind` : "live";
      const isHere = node.node_id === cluster.node_id, load = balance?.nodes.find((one) => one.node_id === node.node_id), drain = formatDrain(load);
      return make("tr", { "aria-current": String(view.node === String(node.node_id)) },
        make("th", { scope: "row" }, isHere || !isDirect(cluster.nodes) ? `node ${node.node_id}` : make("a", { href: consoleUrl(node), title: "open this node's console", "data-key": `page of ${node.node_id}` }, `node ${node.node_id}`), make("small", {}, ` ${node.kafka}`)),
        make("td", {}, make(`span.tag${state === "live" ? ".well" : ".warns"}`, {}, state), drain && [" ", make("span.tag.warns", {}, drain)], node.node_id === cluster.controller_id && make("small", {}, " controller")),
        hasRacks && make("td", {}, node.rack ?? "–"),
        shards.length > 0 && [
          make("td", {}, `${shards.filter((one) => one.leader_id === node.node_id).length} of ${shards.length}`),
          make("td", {}, formatNumber(shards.filter((one) => one.replicas.some((replica) => replica.node_id === node.node_id)).length)),
        ],
        balance && make("td", {}, loadBar(load)),
        make("td", {}, since && node.is_live ? formatDuration(Math.max(0, now - since.at_ms)).split(" ").slice(0, 4).join(" ") : "–"), make("td", {}, node.release),
        found && [make("td.right", {}, disk ? formatBytes(countDataBytes(disk)) : "–"), make("td.wide", {}, disk && diskBar(disk)), make("td.right", {}, disk ? `${formatBytes(disk.free_bytes)} of ${formatBytes(disk.total_bytes)}` : "–")]);
    };
    const heads = ["node", "state", ...(hasRacks ? ["rack"] : []), ...(shards.length ? ["shards led", "replicas"] : []), ...(balance ? ["load"] : []), "uptime", "release", ...(found ? ["node's data", "whole disk", "free"] : [])];
    const warnings = (found?.nodes ?? []).filter((one) => DISK_STATES[one.state]).map((one) => {
      const largest = one.held.toSorted((a, b) => b.bytes - a.bytes)[0];
      return make("p.panel.warning", {}, make("strong", {}, `The disk of node ${one.node_id} is ${DISK_STATES[one.state]}: ${formatBytes(one.free_bytes)} left.`), ` ${one.verdict}`,
        largest && ` The largest user is ${largest.topic}, ${formatBytes(largest.bytes)}: ${largest.kept || (REASONS[largest.why] ?? largest.why)}.`);
    });
    render(own, warnings, !shards.length && make("p.quiet", {}, "Only nodes are shown. Viewing shards, disks and cluster events requires the DESCRIBE permission on the cluster."),
      make("div.panel.nodes", { tabindex: 0, "data-key": "nodes", role: "region", "aria-label": "nodes" }, make("table", {}, make("thead", {}, make("tr", {}, heads.map((name) => make("th", { scope: "col", class: name === "node's data" || name === "free" ? "right" : null }, name)))), make("tbody", {}, nodes.map(row))),
        found && make("div.line.legend", {}, legend(FILE_KINDS))),
      found && remotePanel(found.remote),
      balance && nodes.length > 1 && movesPanel(balance, view.node, now));
  }

  function drawTables({ cluster }, events, found) {
    const isSelected = (node) => !view.node || String(node) === view.node;
    const columns = (...of) => of.map(([name, text, more]) => ({ name, text, ...more }));
    show("shards", cluster.shards.filter((one) => one.replicas.some((replica) => isSelected(replica.node_id))).map((one) => ({ ...one, applied: 0, replicas: listReplicas(one).map((it) => ({ node_id: it.node_id, is_live: it.is_live, behind: formatReplicaLag(it) ? it.behind : 0 })) })), columns(
      ["shard", (one) => String(one.shard_id), { width: "4rem" }],
      ["contents", (one) => (one.shard_id === 0 ? "the catalog" : pluralize(one.partitions, "partition")), { width: "8rem" }],
      ["leader", (one) => (one.leader_id < 0 ? (one.is_lost ? "lost with its disk" : "none") : `node ${one.leader_id}`), { width: "8rem" }],
      ["replica nodes", (one) => one.replicas.map((replica) => [replica.node_id, formatReplicaLag(replica)].filter(Boolean).join(" ")).join(", "), { node: (one) => renderReplicas(one.replicas), width: "minmax(9rem, 2fr)" }],
      ["moving to", (one) => (one.wanted.toSorted().join() === one.replicas.map((replica) => replica.node_id).toSorted().join() ? "" : `nodes ${one.wanted.join(", ")}`), { isQuiet: true }]));
    const usage = (found?.nodes ?? []).filter((one) => isSelected(one.node_id)).flatMap((one) => one.held.map((part) => ({ ...part, node: one.node_id })));
    show("held", usage.sort((a, b) => b.bytes - a.bytes), columns(
      ["node", (one) => String(one.node), { width: "4rem" }], ["topic", (one) => one.topic, { width: "minmax(8rem, 2fr)" }],
      ["size", (one) => formatBytes(one.bytes), { width: "6rem", isRight: true }], ["stored in", (one) => FILE_KINDS.find(([kind]) => kind === one.kind)?.[1] ?? one.kind, { width: "11rem" }],
      ["reason", (one) => REASONS[one.why] ?? one.why, { width: "14rem" }], ["retention", (one) => one.kept, { isQuiet: true, width: "12rem" }]));
    show("notes", events.filter((one) => one.node_id === undefined || isSelected(one.node_id)).toReversed(), columns(
      ["time", (one) => formatTimestamp(one.at_ms), { width: "13rem" }], ["event", describeEvent, { width: "minmax(14rem, 1fr)" }]));
    show("damages", cluster.damages.filter((one) => isSelected(one.node_id)), columns(
      ["node", (one) => String(one.node_id), { width: "4rem" }], ["kind", (one) => one.kind, { width: "7rem" }], ["description", (one) => one.what, { width: "minmax(14rem, 1fr)" }]));
  }

  async function fetchStorage() {
    const [disks, remote] = await Promise.all([callApi("/cluster/disk"), callApi("/cluster/remote")]);
    return { ...disks, remote };
  }

  async function loadUsage({ axis, now }) {
    const params = new URLSearchParams({ from: toTimeParam(Math.floor(axis.span[0])), to: toTimeParam(Math.ceil(axis.span[1])), every: autoWindow(axis.span, WINDOWS) });
    const key = `${autoWindow(axis.span, WINDOWS)} ${Math.round(axis.span[0] / axis.length * 50)} ${Math.round(axis.length)} ${Math.floor(now / DISKS_MS)}`;
    space = (await usageRequest.run(key, (signal) => callApi(`/cluster/disk/times?${params}`, { signal })))?.windows ?? space;
  }

  return {
    async refresh(context) {
      const { cluster, axis, frame, now } = context, { leaders, notes: events, since_ms: since } = frame.eventHistory ?? EMPTY_HISTORY;
      let found = null;
      if (!frame.eventHistory) balance = null;
      if (frame.eventHistory) {
        let status;
        [found, status] = await Promise.all([
          diskRequest.run(String(Math.floor(now / DISKS_MS)), fetchStorage),
          balanceRequest.run(String(Math.floor(now / BALANCE_MS)), () => callApi("/cluster/balance")), loadUsage(context),
        ]);
        if (!found) return;
        balance = status ?? balance;
      }
      const renderKeys = { own: JSON.stringify([cluster.nodes, cluster.shards.map((one) => [one.leader_id, listReplicas(one).map((it) => [it.node_id, formatReplicaLag(it)])]), events.length, found, balance, view.node, Math.floor(now / 10_000)]) };
      renderKeys.tracks = JSON.stringify([axis.width, Math.round(axis.span[0] / axis.length * 1000), axis.length, leaders, events, space, view.node]);
      if (renderKeys.own !== drawn.own) drawNodes(context, events, found);
      if (renderKeys.tracks !== drawn.tracks && frame.eventHistory) {
        const nodes = cluster.nodes.filter((one) => !view.node || String(one.node_id) === view.node);
        render(tracks, eventsPanel(axis, { notes: events, nodes, since, now }), leadersPanel(axis, { leaders, nodes: cluster.nodes, now }), usagePanel(axis, space, cluster.node_id));
      }
      drawn = renderKeys;
      drawTables(context, events, found);
    },
    close() {
      usageRequest.close();
      balanceRequest.close();
      diskRequest.reset();
    },
  };
}
