// The sidebar: the topics with their search box, or a screen's own list, and the nodes of the cluster.

import { EMPTY_SELECTION, updateView, viewUrl } from "./url_state.js";
import { byId, make, render, select } from "./dom.js";
import { formatCompact, formatNumber, pluralize } from "./format.js";
import { findProblem } from "./materialized.js";

const COMPACT_COUNT_MIN = 1e7, TOPICS_SHOWN_MAX = 500;

// A partition has no offsets if none of its replicas responds.
export const countRecords = (topic) => topic.offsets.reduce((sum, ends) => sum + (ends ? ends[1] - ends[0] : 0), 0);
/** Counts are derived from offsets, so they are upper bounds. */
export const COUNT_NOTE = "The count includes transaction markers, aborted records, and records removed by compaction or erasure.";
export const formatCount = (count) => `${count > 0 ? "up to " : ""}${pluralize(count, "record")}`;
export const hasAllOffsets = (topic) => !topic.offsets.includes(null);

/** Return whether a topic belongs to Timesplit, to a Kafka tool, or to the state or leader election of a cep app. */
export const isInternal = ({ name }) => /^_|^timesplit\.apps$|-cep-.+-states$|-__assignor-__leader$/.test(name);

/** Return the address of the current view in another node's console. */
export const consoleUrl = (node) => `${location.protocol}//${node.http}/${location.hash}`;

/** Return whether the console was opened at a node's own port. Behind a proxy, the nodes' addresses are of no use. */
export const isDirect = (nodes) => nodes.some((one) => one.http.endsWith(`:${location.port || (location.protocol === "https:" ? 443 : 80)}`));

let shown = null, isInternalOpen = false;

// These elements are never replaced, so that the list can change while the user types.
const heading = make("h2"), lists = make("div.lists"), search = make("input", {
  type: "search", placeholder: "Search topics", "aria-label": "search topics", spellcheck: "false", autocomplete: "off", autocapitalize: "none",
  oninput: () => drawSidebar(...shown),
  onkeydown: (event) => { if (event.key === "Enter") listTopics(shown[0], shown[1].isStandalone).best?.pick(); },
});

function listTopics({ topics, topic }, isStandalone) {
  const text = search.value.trim().toLowerCase(), found = topics.filter((one) => one.name.toLowerCase().includes(text));
  const toItem = (one) => {
    const count = countRecords(one), isChosen = one === topic, isKnown = hasAllOffsets(one);
    return {
      name: one.name, isChosen, problem: findProblem(one), note: !isKnown ? "–" : count < COMPACT_COUNT_MIN ? formatNumber(count) : formatCompact(count),
      title: isKnown ? `${formatCount(count)}. ${COUNT_NOTE}` : "No replica of some partitions responds.", pick: () => updateView({ ...EMPTY_SELECTION, topic: one.name, ...(isStandalone ? { screen: "stream" } : {}) }),
    };
  };
  const limit = (some) => some.filter((one, index) => index < TOPICS_SHOWN_MAX || one === topic || findProblem(one)).map(toItem);
  const items = limit(found.filter((one) => !isInternal(one))), internal = limit(found.filter(isInternal));
  const exact = found.find((one) => one.name === search.value.trim()) ?? found.find((one) => one.name.toLowerCase() === text);
  return { title: "Topics", items, internal, best: exact ? toItem(exact) : items[0] ?? internal[0], omitted: found.length - items.length - internal.length, empty: text ? (found.length ? "" : "No topic matches.") : "none yet" };
}

function renderList(title, id, items) {
  return make("ul.list", { id }, items.map((one) => make("li", {}, make("button", {
    type: "button", "aria-current": String(one.isChosen), "data-key": `${title} ${one.name}`, onclick: one.pick,
  }, make("span", { title: one.name }, one.name), one.problem ? make("small.tag.warns", { title: `This materialized view is ${one.problem}.` }, one.problem) : make("small", { title: one.title }, one.note)))));
}

/** Render the drop-down that replaces the list on a phone. */
function renderDropDown(title, items) {
  const pick = (key) => { document.activeElement.blur(); items[key]?.pick(); }, chosen = items.findIndex((one) => one.isChosen);
  const options = items.map((one, key) => [String(key), one.note ? `${one.name} · ${one.problem ?? one.note}` : one.name]);
  return make("div.pick", {}, select(title, options.concat(chosen < 0 ? [["-1", title]] : []), String(chosen), pick));
}

function renderInternal(items) {
  const isOpen = isInternalOpen || search.value.trim() !== "" || items.some((one) => one.isChosen);
  const toggle = () => { isInternalOpen = !isOpen; drawSidebar(...shown); };
  return [make("button.bare.fold", { type: "button", "aria-expanded": String(isOpen), "data-key": "internal topics", onclick: toggle }, `Internal topics (${formatNumber(items.length)})`),
    isOpen && renderList("Topics", "internal-topics", items)];
}

function renderNodes({ nodes, shards, node_id: ownId }) {
  const renderNode = (one) => {
    const led = shards.filter((shard) => shard.leader_id === one.node_id).length, name = `node ${one.node_id}`;
    return make(one.is_live ? "li" : "li.down", {}, one.node_id === ownId ? make("strong", {}, name) : isDirect(nodes) ? make("a", { href: consoleUrl(one) }, name) : make("span", {}, name),
      make("small", {}, !one.is_live ? "down" : shards.length > 0 && `leads ${pluralize(led, "shard")}`));
  };
  return [make("h2", {}, "Nodes"), make("ul", { id: "nodes" }, nodes.map(renderNode))];
}

/** Draw the sidebar. `list` is the screen's own list, if it has one. */
export function drawSidebar(context, { list, isStandalone = false } = {}) {
  shown = [context, { list, isStandalone }];
  const { cluster, frame, topics } = context, side = byId("side");
  byId("node").textContent = `node ${cluster.node_id}${cluster.nodes.length > 1 ? ` of ${cluster.nodes.length}` : ""}`;
  if (frame) {
    search.blur();
    return render(side, frame.side);
  }
  if (!lists.isConnected) side.replaceChildren(heading, search, lists);
  const { title, items, empty, internal = [], omitted = 0 } = list ?? listTopics(context, isStandalone), all = [...items, ...internal];
  heading.textContent = title;
  search.hidden = Boolean(list) || (!topics.length && !search.value);
  return render(lists, all.length > 0 && renderDropDown(title, all), items.length ? renderList(title, title.toLowerCase(), items) : empty && make("p.quiet", {}, empty),
    omitted > 0 && make("p.quiet", {}, `Search to see the other ${formatNumber(omitted)}.`), internal.length > 0 && renderInternal(internal), cluster.nodes.length > 1 && renderNodes(cluster),
    !list && make("a.button", { href: viewUrl({ screen: "load" }) }, "New topic", make("span.more", {}, " or load a file")));
}

/** Remove everything that the previous user saw or typed. */
export function clearSidebar() {
  search.value = "";
  lists.replaceChildren();
  byId("side").replaceChildren();
}
