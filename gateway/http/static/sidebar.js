// The sidebar: the topics or a screen's own list, with a search box, and the nodes of the cluster.

import { EMPTY_SELECTION, updateView, viewUrl } from "./url_state.js";
import { byId, make, render, select } from "./dom.js";
import { formatCompact, formatNumber, pluralize } from "./format.js";
import { findProblem } from "./materialized.js";
import { findMirrorProblem, isKafkaMirror } from "./mirrors.js";
import { isStandby } from "./standby.js";
import { isInternal } from "./topic_names.js";

const COMPACT_COUNT_MIN = 1e7, ITEMS_SHOWN_MAX = 500, SEARCHED_ITEMS_MIN = 12;

// A partition has no offsets if none of its replicas responds.
export const countRecords = (topic) => topic.offsets.reduce((sum, ends) => sum + (ends ? ends[1] - ends[0] : 0), 0);
/** Counts are derived from offsets, so they are upper bounds. */
export const COUNT_NOTE = "The count includes transaction markers, aborted records, dropped duplicates, and records removed by compaction or erasure.";
export const formatCount = (count) => `${count > 0 ? "up to " : ""}${pluralize(count, "record")}`;
export const hasAllOffsets = (topic) => !topic.offsets.includes(null);

/** Return the mark of a topic that clients do not write to, or null for an ordinary topic. */
export const describeKind = (topic) => (topic.is_materialized ? "materialized view" : isKafkaMirror(topic) ? "mirror" : null);

/** Return the address of the current view in another node's console. */
export const consoleUrl = (node) => `${location.protocol}//${node.http}/${location.hash}`;

/** Return whether the console was opened at a node's own port. Behind a proxy, the nodes' addresses are of no use. */
export const isDirect = (nodes) => nodes.some((one) => one.http.endsWith(`:${location.port || (location.protocol === "https:" ? 443 : 80)}`));

let shown = null, isInternalOpen = false, revealed = "", drawn = "";

// These elements are never replaced, so that the list can change while the user types or scrolls.
const heading = make("h2"), caption = make("small"), dropDown = make("div.drop-down"), lists = make("div.lists"), footer = make("div.footer", { tabindex: 0 });
const newTopic = make("a.button.writes", {}, "New topic", make("span.more", {}, " or load a file"));
const search = make("input", {
  type: "search", spellcheck: "false", autocomplete: "off", autocapitalize: "none", oninput: drawItems,
  onkeydown: (event) => { if (event.key === "Enter") searchItems().best?.pick(); },
});

function listTopics({ topics, topic }, isStandalone) {
  const toItem = (one) => {
    const count = countRecords(one), isKnown = hasAllOffsets(one);
    return {
      name: one.name, isChosen: one === topic, isInternal: isInternal(one), kind: describeKind(one), problem: findProblem(one) ?? findMirrorProblem(one), note: !isKnown ? "–" : count < COMPACT_COUNT_MIN ? formatNumber(count) : formatCompact(count),
      title: isKnown ? `${formatCount(count)}. ${COUNT_NOTE}` : "No replica of some partitions responds.", pick: () => updateView({ ...EMPTY_SELECTION, topic: one.name, ...(isStandalone ? { screen: "stream" } : {}) }),
    };
  };
  return { title: "Topics", items: topics.map(toItem), empty: "none yet" };
}

function searchItems() {
  const typed = search.value.trim(), text = typed.toLowerCase(), found = shown.items.filter((one) => one.name.toLowerCase().includes(text));
  const limit = (some) => some.filter((one, index) => index < ITEMS_SHOWN_MAX || one.isChosen || one.problem);
  const items = limit(found.filter((one) => !one.isInternal)), internal = limit(found.filter((one) => one.isInternal));
  const best = found.find((one) => one.name === typed) ?? found.find((one) => one.name.toLowerCase() === text) ?? items[0] ?? internal[0];
  return { items, internal, best, omitted: found.length - items.length - internal.length };
}

const allowBreaks = (name) => name.split(/(?<=[^._][._])/).map((part, index) => [index > 0 && make("wbr"), part]);

function renderNote({ problem, kind, title, note }) {
  return problem ? make("small.tag.warns", { title: `This ${isStandby() ? "copy" : kind} is ${problem}.` }, problem) : make("small", { title }, note);
}

function renderList(title, id, items) {
  return make("ul.list", { id }, items.map((one) => make("li", {}, make("button", {
    type: "button", "aria-current": String(one.isChosen), "data-key": `${title} ${one.name}`, onclick: one.pick,
  }, make("span", {}, allowBreaks(one.name)), renderNote(one), one.kind && make("em.kind", {}, one.kind)))));
}

/** Render the drop-down that replaces the list on a phone. */
function renderDropDown(title, items) {
  const pick = (key) => { document.activeElement.blur(); items[key]?.pick(); }, chosen = items.findIndex((one) => one.isChosen);
  const options = items.map((one, key) => [String(key), [one.name, one.kind, one.problem ?? one.note].filter(Boolean).join(" · ")]);
  return make("div.pick", {}, select(title, options.concat(chosen < 0 ? [["-1", title]] : []), String(chosen), pick));
}

function renderInternal(title, items) {
  const isOpen = isInternalOpen || search.value.trim() !== "" || items.some((one) => one.isChosen), id = `internal-${title.toLowerCase()}`;
  const toggle = () => { isInternalOpen = !isOpen; drawItems(); reveal(byId(id)?.firstChild); };
  return [make("button.bare.fold", { type: "button", "aria-expanded": String(isOpen), "data-key": id, onclick: toggle }, `Internal ${title.toLowerCase()} (${formatNumber(items.length)})`),
    isOpen && renderList(title, id, items)];
}

/** Scroll an item to the middle of the list unless it is visible. Unlike scrollIntoView, this never scrolls the page. */
function reveal(item) {
  if (!item) return;
  const box = item.getBoundingClientRect(), frame = lists.getBoundingClientRect(), foldHeight = lists.querySelector(".fold")?.offsetHeight ?? 0;
  if (box.top < frame.top || box.bottom > Math.min(frame.bottom - foldHeight, innerHeight)) lists.scrollTop += box.top - frame.top - frame.height / 2;
}

function drawItems() {
  const { title } = shown, { items, internal, omitted } = searchItems(), all = [...items, ...internal], id = title.toLowerCase();
  const empty = !search.value.trim() ? shown.empty : !all.length && (id === "topics" ? "No topic matches." : "Nothing matches.");
  render(dropDown, all.length > 0 && renderDropDown(title, all));
  render(lists, items.length ? renderList(title, id, items) : empty && make(search.value ? "p.quiet" : "p.quiet.more", {}, empty),
    omitted > 0 && make("p.quiet", {}, `Search to see the other ${formatNumber(omitted)}.`), internal.length > 0 && renderInternal(title, internal));
  // Only a new selection or search scrolls, so that a refresh leaves the list where the user has scrolled it.
  const chosen = lists.querySelector("[aria-current=true]");
  if (revealed !== (revealed = JSON.stringify([chosen?.dataset.key, search.value, innerWidth]))) reveal(chosen);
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
  const { cluster, frame, topics } = context, side = byId("side");
  byId("node").textContent = `node ${cluster.node_id}${cluster.nodes.length > 1 ? ` of ${cluster.nodes.length}` : ""}`;
  if (frame) {
    if (side.contains(document.activeElement) && lists.isConnected) document.activeElement.blur();
    revealed = drawn = "";
    return render(side, frame.side);
  }
  if (!lists.isConnected) side.replaceChildren(newTopic, search, make("div.heading", {}, heading, caption), dropDown, lists, footer);
  shown = list ?? listTopics(context, isStandalone);
  if (heading.textContent !== shown.title) [search.value, lists.scrollTop] = ["", 0];
  heading.textContent = shown.title;
  caption.textContent = !list && topics.length ? "records in the log" : "";
  search.placeholder = list ? "Filter this list" : "Search topics";
  search.setAttribute("aria-label", search.placeholder.toLowerCase());
  search.hidden = !search.value && shown.items.length < (list ? SEARCHED_ITEMS_MIN : 1);
  Object.assign(newTopic, { hidden: Boolean(list), href: viewUrl({ screen: "load" }) });
  render(footer, cluster.nodes.length > 1 && renderNodes(cluster));
  // Hundreds of topics are not rebuilt in every refresh. `render` skips a drop-down that has the focus.
  const renderKey = list || dropDown.contains(document.activeElement) ? "" : JSON.stringify([shown, isStandalone, innerWidth]);
  if (!renderKey || renderKey !== drawn) drawItems();
  drawn = renderKey;
  return undefined;
}

/** Remove everything that the previous user saw or typed. */
export function clearSidebar() {
  [search.value, revealed, drawn, shown] = ["", "", "", null];
  [dropDown, lists, footer, byId("side")].forEach((one) => one.replaceChildren());
}
