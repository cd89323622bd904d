// The Topics screen: every topic with its size, write rate and consumer lag.
//
// No request is about a single topic. Rates come from the topic list that every screen gets, lag from one request, and
// sizes from one request for each node. The table does not wait for the last two, because a node may be stalled.

import { EMPTY_SELECTION, updateView, view, viewUrl } from "./url_state.js";
import { AdminList } from "./admin_list.js";
import { callApi } from "./api.js";
import { byId, make, render } from "./dom.js";
import { formatBytes, formatDuration, formatNumber } from "./format.js";
import { choiceInput } from "./forms.js";
import { withApp } from "./group_progress.js";
import { findProblem } from "./materialized.js";
import { findMirrorProblem } from "./mirrors.js";
import { COUNT_NOTE, countRecords, describeKind, hasAllOffsets } from "./sidebar.js";
import { column, renderTag } from "./sync_parts.js";
import { isInternal, toBaseName } from "./topic_names.js";
import { WriteRates } from "./write_rates.js";

export const name = "Topics";
export const isStandalone = true;

/** A node scans its data directory for each request for sizes. */
const SIZES_MS = 30_000, LAG_MS = 5_000;

const descending = (read) => (a, b) => (read(b) ?? -1) - (read(a) ?? -1);
const ORDERS = {
  size: { text: "largest first", compare: descending((row) => row.size) },
  records: { text: "most records first", compare: descending((row) => row.count) },
  rate: { text: "highest rate first", compare: descending((row) => row.rate) },
  lag: { text: "highest lag first", compare: descending((row) => row.reader?.lag) },
  name: { text: "by name", compare: () => 0 },
};
const getOrder = () => (Object.hasOwn(ORDERS, view.order ?? "") ? view.order : "size");

/** A value that is loaded in the background, at most once per period. */
class PolledValue {
  value = null;
  error = null;
  #dueAt = 0;
  #periodMs;

  constructor(periodMs) {
    this.#periodMs = periodMs;
  }

  /** Call `load()` if that is due, and resolve to whether it was. */
  async poll(load) {
    if (performance.now() < this.#dueAt) return false;
    this.#dueAt = Infinity;
    try {
      [this.value, this.error] = [await load(), null];
    } catch (error) {
      [this.value, this.error] = [null, error];
    }
    // A denied request is not repeated, because each denial is written to the audit log.
    if (this.error?.status !== 403) this.#dueAt = performance.now() + this.#periodMs;
    return true;
  }
}

/** Return the bytes of each topic id on all nodes together, and the ids of the nodes that are not included. */
async function fetchSizes(nodes) {
  const fetchNode = (node) => callApi("/cluster/disk/topics", { nodeId: node.node_id });
  const results = await Promise.allSettled(nodes.filter((node) => node.is_live).map(fetchNode));
  const reports = new Map(results.filter((result) => result.value).map(({ value }) => [value.node_id, value.topics]));
  if (!reports.size && results.length) throw results[0].reason;
  const byTopicId = new Map();
  for (const { topic_id: id, size_bytes: size } of [...reports.values()].flat()) byTopicId.set(id, (byTopicId.get(id) ?? 0) + size);
  return { byTopicId, missingIds: nodes.map((node) => node.node_id).filter((id) => !reports.has(id)) };
}

/** Return whether a group only records how far a load or a copy has written. */
const isJournal = ({ group }) => /^timesplit-(load|copy)-/.test(group);

/** Return the group with the highest lag in each topic or in one of its views. An unknown lag counts as the highest. */
async function fetchReaders() {
  const { groups, is_partial: isPartial } = await callApi("/groups"), byTopic = new Map();
  // The offsets that a cep app commits always lag, and say nothing about its progress. Neither do those of a journal.
  const consumers = groups.map((group) => withApp(group, [])).filter((group) => !group.isApp && !group.isAppOutput && !isJournal(group));
  for (const { group, topics } of consumers) {
    for (const read of topics) {
      const topicName = toBaseName(read.topic), worst = byTopic.get(topicName);
      if (!worst || (read.lag ?? Infinity) > (worst.lag ?? Infinity)) byTopic.set(topicName, { group, ...read });
    }
  }
  return { byTopic, isPartial };
}

const renderMissing = () => make("span.quiet", {}, "–");
const renderValue = (value, format) => (value === null ? renderMissing() : format(value));
const formatRate = (rate) => formatNumber(rate < 10 ? Number(rate.toPrecision(2)) : Math.round(rate));

function renderName(row) {
  const href = viewUrl({ ...EMPTY_SELECTION, screen: "stream", topic: row.name, order: "" });
  return [make("a.name", { href, "data-key": `topic ${row.name}` }, row.name), row.kind && renderTag(row.kind), row.isInternal && renderTag("internal"), row.problem && renderTag(row.problem, "warns")];
}

function renderLag({ reader }) {
  if (!reader) return renderMissing();
  return reader.lag === null ? renderTag("unknown", "warns") : formatNumber(reader.lag);
}

function renderReader({ name: topic, reader }) {
  if (!reader) return null;
  const href = viewUrl({ ...EMPTY_SELECTION, screen: "groups", topic, group: reader.group, reads: reader.topic, order: "" });
  return [make("a.name", { href, "data-key": `group of ${topic}` }, reader.group), reader.behind_ms >= 1000 && [" ", make("small.whole", {}, `${formatDuration(reader.behind_ms)} behind`)]];
}

const COLUMNS = [
  { name: "topic", cell: renderName },
  column("partitions", (row) => formatNumber(row.partitions), true),
  column("records in the log", (row) => make("span", { title: COUNT_NOTE }, renderValue(row.count, formatNumber)), true),
  column("on disk", (row) => renderValue(row.size, formatBytes), true),
  column("records/s", (row) => renderValue(row.rate, formatRate), true),
  column("lag", renderLag, true),
  { name: "slowest group", cell: renderReader },
];

/** Explain why sizes or lag are missing or incomplete. */
function listProblems(sizes, readers) {
  const explain = ({ error }, subject, permission) => error && (error.status === 403 ? `Viewing ${subject} requires the Describe permission on ${permission}.` : `Cannot load ${subject}. ${error.message}`);
  const missingIds = sizes.value?.missingIds ?? [];
  return [
    explain(sizes, "sizes", "the cluster"),
    missingIds.length > 0 && `The sizes omit the replicas on ${missingIds.length > 1 ? "nodes" : "node"} ${missingIds.join(", ")}, which did not report them.`,
    explain(readers, "consumer lag", "consumer groups"),
    readers.value?.isPartial && "The lag omits some consumer groups, because their coordinator is unavailable.",
  ].filter(Boolean);
}

export function open({ own }, onFail) {
  let topics = [], rows = [], rates, sizes, readers, user = null;
  const problems = make("ul.data-warnings", { hidden: true });
  const order = choiceInput(Object.entries(ORDERS).map(([key, { text }]) => [key, text]), { "aria-label": "order", onchange: () => updateView({ order: order.value }) });
  const internal = make("input", { type: "checkbox", onchange: () => list.applyFilters() });
  const list = new AdminList({
    noun: "topic", columns: COLUMNS, fetchRows: () => rows, controls: [order, make("label", {}, internal, " show internal topics")],
    toText: (row) => [row.name, row.kind, row.problem].join(" "), isShown: (row) => internal.checked || !row.isInternal,
    drawEmpty: () => make("p", {}, "There are no topics that you may see."),
  });
  own.replaceChildren(make("div.block.topics", {}, problems, list.node));

  const toRow = (topic) => ({
    name: topic.name, kind: describeKind(topic), isInternal: isInternal(topic), problem: findProblem(topic) ?? findMirrorProblem(topic), partitions: topic.partitions,
    count: hasAllOffsets(topic) ? countRecords(topic) : null, size: sizes.value?.byTopicId.get(topic.topic_id) ?? null, rate: rates.find(topic),
    reader: readers.value?.byTopic.get(topic.name) ?? null,
  });

  function draw() {
    order.value = getOrder();
    const { compare } = ORDERS[getOrder()];
    rows = topics.map(toRow).sort((a, b) => compare(a, b) || (a.name < b.name ? -1 : 1));
    const texts = listProblems(sizes, readers);
    problems.hidden = !texts.length;
    if (problems.textContent !== texts.join("")) render(problems, texts.map((text) => make("li", {}, text)));
    list.invalidate();
    return list.refresh(user);
  }

  const drawIfLoaded = (polled) => polled.then((isLoaded) => isLoaded && draw()).catch(onFail);

  return {
    heading: name,
    /** The totals of all topics, including the internal ones. */
    get facts() {
      const sum = (key) => rows.reduce((total, row) => total + row[key], 0), isKnown = (key) => rows.some((row) => row[key] !== null);
      return [
        [formatNumber(rows.length), rows.length === 1 ? "topic" : "topics"],
        isKnown("size") && [formatBytes(sum("size")), "on disk, with replicas"],
        isKnown("rate") && [formatRate(sum("rate")), "records/s"],
      ].filter(Boolean);
    },

    async refresh(context) {
      // Another user must not see what was loaded for the previous one, and may have the permissions that it lacked.
      if (user !== byId("who").textContent) {
        user = byId("who").textContent;
        [rates, sizes, readers] = [new WriteRates(), new PolledValue(SIZES_MS), new PolledValue(LAG_MS)];
      }
      topics = context.topics;
      rates.add(topics, performance.now());
      drawIfLoaded(sizes.poll(() => fetchSizes(context.cluster.nodes)));
      drawIfLoaded(readers.poll(fetchReaders));
      await draw();
    },
    close() {},
  };
}
