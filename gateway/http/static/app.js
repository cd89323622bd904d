// Entry point of the web console: routing, sidebar and periodic refresh. The screen, topic and time range are kept in
// the URL.

import { onChange, readUrl, updateView, view, viewUrl } from "./url_state.js";
import { LoginRequiredError, NetworkError, callApi, logIfBug, recentCalls, topicPath } from "./api.js";
import { Axis, setSharedAxis } from "./axis.js";
import { byId, make, render, select } from "./dom.js";
import { drawHeader } from "./header.js";
import { listenToKeys, showHelp } from "./shortcuts.js";
import { showUser, showWarnings } from "./login.js";
import { defaultRange, resolveRange } from "./range.js";
import { SCREENS, TABS } from "./screens.js";
import { formatBytes, formatCompact, formatNumber, pluralize } from "./format.js";

const REFRESH_MS = 2_000, METADATA_TTL_MS = 3_000, PRELOAD_DELAY_MS = 1_000, COMPACT_COUNT_MIN = 1e7;

let cached = {}, active = null, refreshId = 0, isBusy = false, isLocked = false, unreachableSince = null;

// A partition has no offsets if this node has no replica of it.
const countRecords = (topic) => topic.offsets.reduce((sum, ends) => sum + (ends ? ends[1] - ends[0] : 0), 0);

/** Count a topic's records, including those that were deleted from the log but remain in sealed splits. */
function countWithHistory(topic, splits) {
  const sealed = splits.filter((one) => one.state === "historic"), ends = sealed.at(-1)?.end_offsets ?? [];
  const open = topic.offsets.reduce((sum, log, key) => sum + (log ? Math.max(0, log[1] - Math.max(log[0], ends[key] ?? 0)) : 0), 0);
  return sealed.reduce((sum, one) => sum + one.count, open);
}

/**
 * Return the time range [first, end) of all events, or null. A split without a schema does not track its earliest
 * timestamp, so the first event is queried instead.
 */
async function fetchBounds(path, splits, count) {
  const dated = splits.filter((split) => split.last_ms !== null);
  if (!dated.length) return null;
  const open = dated.find((split) => split.first_ms === null);
  if (open) {
    const key = `${path} ${count > 0}`;
    if (fetchBounds.key !== key) {
      const { rows } = await callApi(`${path}/events?limit=1&columns=_ts&format=json`, { isRecorded: false });
      Object.assign(fetchBounds, { key, ms: rows[0]?._ts ?? null });
    }
    open.first_ms = fetchBounds.ms === null ? null : Math.min(fetchBounds.ms, open.last_ms);
  }
  return [Math.min(...dated.map((split) => split.first_ms ?? split.last_ms)), Math.max(...dated.map((split) => split.last_ms)) + 1];
}

/** Measure the main element itself, because its children may be hidden or may not exist yet. */
function measureMainWidth() {
  const { paddingLeft, paddingRight } = getComputedStyle(byId("main"));
  return byId("main").clientWidth - parseFloat(paddingLeft) - parseFloat(paddingRight);
}

/** Return the selected topic. The default is the largest topic, preferring those with a schema and records. */
function selectTopic(topics) {
  if (view.topic) return topics.find((one) => one.name === view.topic) ?? null;
  const largest = (some) => some.reduce((best, one) => (countRecords(one) > countRecords(best) ? one : best), some[0]);
  return largest(topics.filter((one) => one.schema && countRecords(one))) ?? largest(topics) ?? null;
}

const fetchTimeState = (path) => Promise.all([callApi(`${path}/splits`, { isRecorded: false }), callApi(`${path}/watermark`, { isRecorded: false })]);

/** Fetch the metadata of the cluster and the selected topic, or the frame that a screen shows instead of a topic. */
async function fetchMetadata({ loadFrame }) {
  const prefetch = view.topic && !loadFrame ? fetchTimeState(topicPath(view.topic)) : null;
  prefetch?.catch(() => {}); // a missing topic is detected from the topic list
  const [cluster, { topics }] = await Promise.all([callApi("/cluster", { isRecorded: false }), callApi("/topics", { isRecorded: false })]);
  const frame = await loadFrame?.({ cluster, topics, now: Date.now() }), topic = frame ? null : selectTopic(topics);
  const found = { cluster, topics, topic, frame, splits: [], watermark: null, bounds: frame?.bounds ?? null, count: 0, path: null };
  if (!topic) return found;
  const path = topicPath(topic.name), [{ splits }, watermark] = await (prefetch ?? fetchTimeState(path)), count = Math.max(countRecords(topic), countWithHistory(topic, splits));
  // Query results stay valid as long as `state` is unchanged.
  return { ...found, path, splits, watermark, count, bounds: await fetchBounds(path, splits, count), state: `${topic.offsets} ${watermark.tick}` };
}

/**
 * Build the context for a screen. After a user's change, recent topic metadata is reused so that the screen updates at
 * once.
 */
async function buildContext(screenModule, isUserChange) {
  const key = screenModule.loadFrame ? "" : `topic ${view.topic}`, startedAt = performance.now();
  if (!isUserChange || !key || cached.key !== key || startedAt - cached.at > METADATA_TTL_MS) cached = { key, at: startedAt, facts: await fetchMetadata(screenModule) };
  const { facts } = cached, now = Date.now(), range = { from: view.from || facts.frame?.defaultRange || defaultRange(facts, now), to: view.to };
  let span;
  try {
    span = resolveRange(range, facts, now);
  } catch {
    Object.assign(range, { from: "all", to: "" });
    span = resolveRange(range, facts, now);
  }
  return { ...facts, now, span, range, axis: new Axis(measureMainWidth(), span) };
}

/** Return the default sidebar list, which is used unless the screen has its own. */
function topicList({ topics, topic }) {
  const item = (one) => {
    const count = countRecords(one);
    return {
      name: one.name, note: count < COMPACT_COUNT_MIN ? formatNumber(count) : formatCompact(count), title: pluralize(count, "record"), isChosen: one === topic,
      pick: () => updateView({ topic: one.name, ...EMPTY_SELECTION }),
    };
  };
  return { title: "Topics", items: topics.map(item), empty: "none yet" };
}

function drawSidebar(context) {
  const { nodes, node_id: id } = context.cluster;
  byId("node").textContent = `node ${id}${nodes.length > 1 ? ` of ${nodes.length}` : ""}`;
  if (context.frame) return render(byId("side"), context.frame.side);
  const { cluster } = context, { title, items, empty } = active?.screen.list?.() ?? topicList(context);
  const item = (one) => make("li", {}, make("button", {
    type: "button", "aria-current": String(one.isChosen), "data-key": `${title} ${one.name}`, onclick: one.pick,
  }, make("span", {}, one.name), make("small", { title: one.title }, one.note)));
  // On a phone, a drop-down replaces the list.
  const pick = (key) => { document.activeElement.blur(); items[key]?.pick(); }, chosen = items.findIndex((one) => one.isChosen);
  const node = (one) => {
    const led = cluster.shards.filter((shard) => shard.leader_id === one.node_id).length;
    const name = one.node_id === cluster.node_id ? make("strong", {}, `node ${one.node_id}`) : make("a", { href: `${location.protocol}//${one.http}/${location.hash}` }, `node ${one.node_id}`);
    return make(`li.${one.is_live ? "live" : "down"}`, {}, name, make("small", {}, one.is_live ? `leads ${pluralize(led, "shard")}` : "down"));
  };
  render(byId("side"), make("h2", {}, title), items.length > 0 && make("div.pick", {}, select(title, items.map((one, key) => [String(key), `${one.name} · ${one.note}`]).concat(chosen < 0 ? [["-1", title]] : []), String(chosen), pick)), items.length ? make("ul", { id: title.toLowerCase(), class: "list" }, items.map(item)) : make("p.quiet", {}, empty),
    cluster.nodes.length > 1 && [make("h2", {}, "Nodes"), make("ul", { id: "nodes" }, cluster.nodes.map(node))],
    title === "Topics" && make("a.button", { href: viewUrl({ screen: "load" }) }, "New topic", make("span.more", {}, " or load a file")));
}

const EMPTY_SELECTION = { from: "", to: "", where: "", find: "", show: "", as: "", by: "", one: "", per: "", rec: "", tail: "", late: "", sql: "", col: "", group: "" };

function drawTitle({ topic, frame, count, splits, watermark }) {
  const fact = (value, text) => make("span.fact", {}, make("b", {}, value), ` ${text}`);
  const size = splits.reduce((sum, split) => sum + (split.bytes ?? 0), 0);
  const list = [...recentCalls.values()].map(([method, path]) => make("pre", {}, make("a", { href: method === "GET" ? path : null }, `${method} ${decodeURIComponent(path.replaceAll("+", " "))}`)));
  const { heading } = active.screen, facts = frame?.facts.map(([value, text]) => fact(value, text)) ?? (heading ? [] : [
    fact(formatNumber(count), count === 1 ? "record" : "records"), count > countRecords(topic) && fact(formatNumber(countRecords(topic)), "of them in the log"), fact(topic.partitions, topic.partitions === 1 ? "partition" : "partitions"),
    size > 0 && fact(formatBytes(size), "in files"), watermark.late_count > 0 && fact(formatNumber(watermark.late_count), "late")]);
  render(byId("title"), make("h2", {}, frame?.title ?? heading ?? topic.name), facts,
    make("details.calls.right", {}, make("summary", {}, "API calls"), make("div.box", {}, list)));
}

function drawWelcome({ cluster }) {
  const own = cluster.nodes.find((one) => one.node_id === cluster.node_id);
  render(byId("title"), make("h2", {}, "No topics yet"));
  const option = (title, text, code) => make("div", {}, make("h3", {}, title), make("p", {}, text), make("pre", { tabindex: 0 }, code));
  render(byId("below"), make("p", {}, "Every topic is a stream of events on a time axis, and any Kafka client can write to it. There are three ways to get started:"),
    make("div.panel.ways", {},
      option("Load a file", ["CSV, Excel, Parquet, JSON: ", make("a", { href: viewUrl({ screen: "load" }) }, "drop it here"), ", or run:"], "timesplit load trades trades.csv \\\n  --create"),
      option("Send a record", "The topic is created automatically and appears here.", `echo '{"temperature": 21.5}' |\n  kcat -P -b ${own?.kafka ?? "127.0.0.1:9092"} -t first`),
      option("Run the demo", "A year of flights from New York, 336,776 records.", "python -m timesplit.demo")));
}

const REGIONS = ["own", "tracks", "below"];

function openScreen(name, screenModule) {
  if (active?.name === name) return active.screen;
  active?.screen.close();
  REGIONS.forEach((key) => byId(key).replaceChildren());
  recentCalls.clear();
  active = { name, screen: screenModule.open(Object.fromEntries(REGIONS.map((key) => [key, byId(key)])), handleError) };
  return active.screen;
}

async function show(thisRefreshId, isUserChange) {
  const name = SCREENS[view.screen] ? view.screen : "stream", screenModule = await SCREENS[name].load(), context = await buildContext(screenModule, isUserChange);
  if (thisRefreshId !== refreshId) return;
  unreachableSince = null;
  const { topic, frame } = context, { isStandalone } = screenModule;
  document.title = [...new Set([frame?.title ?? (isStandalone ? null : topic?.name), SCREENS[name].title, "Timesplit"])].filter(Boolean).join(" · ");
  render(byId("screens"), TABS.map((one) => make("a", { href: viewUrl({ screen: one, rec: "" }), "aria-current": one === (SCREENS[name].tab ?? name) ? "page" : null }, SCREENS[one].title)));
  ["axis", "range"].forEach((key) => { byId(key).hidden = isStandalone || (!topic && !frame); });
  if (isStandalone) {
    const screen = openScreen(name, screenModule), drawFrame = () => {
      drawSidebar(context);
      drawTitle({ ...context, frame: { title: screen.heading ?? screenModule.name, facts: [] } });
    };
    drawFrame();
    await screen.refresh(context);
    if (thisRefreshId === refreshId && screen.list) drawFrame();
    return;
  }
  if (!topic && !frame) {
    active?.screen.close();
    active = null;
    REGIONS.forEach((key) => byId(key).replaceChildren());
    drawSidebar(context);
    if (view.topic) {
      render(byId("title"), make("h2", {}, `Topic ${view.topic} not found`));
      render(byId("below"), make("p", {}, "The topic was deleted, or the link is wrong. The sidebar lists the topics of this cluster."));
    } else drawWelcome(context);
    return;
  }
  const screen = openScreen(name, screenModule);
  setSharedAxis(context.axis);
  drawSidebar(context);
  drawTitle(context);
  // Start the screen's own query first.
  await Promise.all([screen.refresh(context), drawHeader(context)]);
  if (thisRefreshId !== refreshId) return;
  drawTitle(context);
  if (screen.list) drawSidebar(context);
}

async function handleError(error) {
  logIfBug(error);
  isLocked = error instanceof LoginRequiredError;
  if (isLocked) {
    // Remove the data that was shown to the previous user.
    ["side", "title", ...REGIONS, "strip", "range"].forEach((key) => byId(key).replaceChildren());
    active?.screen.close();
    active = null;
    cached = {};
    await showUser(startSession).catch(() => {});
  }
  unreachableSince ??= error instanceof NetworkError ? new Date() : null;
  const text = error instanceof NetworkError ? `The node has not responded since ${unreachableSince.toLocaleTimeString("en-GB")}. The data shown is from that time. Retrying every 2 s.` : error.title ? `${error.title}: ${error.message}` : error.message;
  byId("problem").textContent = text;
  byId("problem").hidden = isLocked;
}

/** Preload the other screens after the first one is visible. */
function preloadScreens() {
  preloadScreens.wait ??= setTimeout(() => Object.values(SCREENS).forEach(({ load }) => load().catch(() => {})), PRELOAD_DELAY_MS);
}

/** Redraw the console. `isUserChange` means that the user changed the selection and nothing else has changed. */
async function refresh(isUserChange = false) {
  const thisRefreshId = ++refreshId;
  isBusy = true;
  try {
    await show(thisRefreshId, isUserChange);
    if (thisRefreshId === refreshId) byId("problem").hidden = true;
  } catch (error) {
    if (thisRefreshId === refreshId) await handleError(error);
  } finally {
    if (thisRefreshId === refreshId) {
      isBusy = false;
      byId("main").setAttribute("aria-busy", "false");
      preloadScreens();
    }
  }
}

/** Start a session. This runs again after every login and logout. */
async function startSession() {
  isLocked = false;
  refresh();
  try {
    await Promise.all([showUser(startSession), showWarnings()]);
    const node = await (await fetch("/health/live")).json();
    byId("node").title = `cluster ${node.cluster_id}`;
  } catch {
    // The concurrent refresh reports the error.
  }
}

function useTheme(name) {
  document.documentElement.dataset.theme = name ?? "";
}

function start() {
  readUrl();
  useTheme(localStorage.getItem("theme"));
  const toggleTheme = () => {
    const isDark = getComputedStyle(document.documentElement).colorScheme === "dark";
    localStorage.setItem("theme", isDark ? "light" : "dark");
    useTheme(localStorage.getItem("theme"));
  };
  byId("tools").append(make("button.bare", { type: "button", "aria-label": "Toggle dark mode", title: "Toggle dark mode", onclick: toggleTheme }, "◐"),
    make("button.bare", { type: "button", "aria-label": "Keyboard shortcuts", title: "Keyboard shortcuts (?)", onclick: showHelp }, "?"));
  listenToKeys(TABS);
  onChange(refresh);
  let wait;
  addEventListener("resize", () => { clearTimeout(wait); wait = setTimeout(() => refresh(), 100); });
  setInterval(() => { if (!document.hidden && !isLocked && !isBusy) refresh(); }, REFRESH_MS);
  startSession();
}

start();
