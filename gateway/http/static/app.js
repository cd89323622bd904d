// Entry point of the web console: routing, sidebar and periodic refresh. The screen, topic and time range are kept in
// the URL.

import { onChange, readUrl, updateView, view, viewUrl } from "./url_state.js";
import { LoginRequiredError, NetworkError, callApi, logIfBug, recentCalls, throwNetworkError, topicPath, unlessForbidden } from "./api.js";
import { Axis, setSharedAxis } from "./axis.js";
import { byId, make, render } from "./dom.js";
import { describeMissingExtra } from "./extras.js";
import { describeFailure } from "./forms.js";
import { drawHeader } from "./header.js";
import { listenToKeys, showHelp } from "./shortcuts.js";
import { showUser, showWarnings } from "./login.js";
import { clearStatuses, drawStatus, refreshStatuses } from "./materialized.js";
import { InvalidRangeError, defaultRange, resolveRange } from "./range.js";
import { SCREENS, TABS } from "./screens.js";
import { COUNT_NOTE, clearSidebar, countRecords, drawSidebar, hasAllOffsets } from "./sidebar.js";
import { findTopic, isInternal, toBaseName } from "./topic_names.js";
import { formatBytes, formatNumber } from "./format.js";
import { drawMirror, isWritable } from "./mirrors.js";
import { clearStandby, isStandby, refreshStandby } from "./standby.js";
import { formatClock, withZone, zone } from "./time.js";

const REFRESH_MS = 2_000, METADATA_TTL_MS = 3_000, PRELOAD_DELAY_MS = 1_000;

let cached = {}, denial = null, active = null, refreshId = 0, isBusy = false, isLocked = false, unreachableSince = null;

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
      const found = await unlessForbidden(callApi(`${path}/events?limit=1&columns=_ts&format=json`, { isRecorded: false }));
      Object.assign(fetchBounds, { key, ms: found?.rows[0]?._ts ?? null });
    }
    open.first_ms = fetchBounds.ms === null ? null : Math.min(fetchBounds.ms, open.last_ms);
  }
  return [Math.min(...dated.map((split) => split.first_ms ?? split.last_ms)), Math.max(...dated.map((split) => split.last_ms)) + 1];
}

/** Derive the width of the time axis from the main element, whose children may be hidden or may not exist yet. */
function measureAxisWidth({ isChartBesideRows }) {
  const style = getComputedStyle(byId("main")), share = isChartBesideRows ? Number(style.getPropertyValue("--chart-share")) : 1;
  return Math.floor(share * (byId("main").clientWidth - parseFloat(style.paddingLeft) - parseFloat(style.paddingRight)));
}

/**
 * Return the selected topic. The default is the largest topic that is not internal, preferring those with a schema and
 * records.
 */
function selectTopic(topics) {
  if (view.topic) return findTopic(topics, view.topic);
  const largest = (some) => some.reduce((best, one) => (countRecords(one) > countRecords(best) ? one : best), some[0]), own = topics.filter((one) => !isInternal(one));
  return largest(own.filter((one) => one.schema && countRecords(one))) ?? largest(own) ?? null;
}

const fetchTimeState = (path) => Promise.all([callApi(`${path}/splits`, { isRecorded: false }), callApi(`${path}/watermark`, { isRecorded: false })]);

/** Fetch the metadata of the cluster and the selected topic, or the frame that a screen shows instead of a topic. */
async function fetchMetadata({ loadFrame, isStandalone, isCatalogOnly }) {
  const prefetch = view.topic && view.topic === toBaseName(view.topic) && !loadFrame && !isStandalone && !isCatalogOnly ? fetchTimeState(topicPath(view.topic)) : null;
  prefetch?.catch(() => {}); // a missing topic is detected from the topic list
  const [cluster, listed] = await Promise.all([callApi("/cluster", { isRecorded: false }), unlessForbidden(callApi("/topics", { isRecorded: false }))]), topics = listed?.topics ?? [];
  const frame = await loadFrame?.({ cluster, topics, now: Date.now() }), topic = frame || isStandalone ? null : selectTopic(topics);
  const found = { cluster, topics, topic, frame, splits: [], watermark: null, bounds: frame?.bounds ?? null, count: topic ? countRecords(topic) : 0, path: topic && topicPath(topic.name) };
  if (!topic || isCatalogOnly) return found;
  try {
    const [{ splits }, watermark] = await (prefetch ?? fetchTimeState(found.path)), count = Math.max(found.count, countWithHistory(topic, splits));
    // Query results stay valid as long as `state` is unchanged.
    return { ...found, splits, watermark, count, bounds: await fetchBounds(found.path, splits, count), state: `${topic.topic_id} ${topic.offsets} ${watermark.tick} ${JSON.stringify(topic.declarations)}` };
  } catch (error) {
    // During an outage, the data that is already shown stays.
    if (!error.status || (error.status >= 500 && hasAllOffsets(topic) && active?.topicId === topic.topic_id)) throw error;
    return { ...found, obstacle: error };
  }
}

/**
 * Build the context for a screen. After a user's change, recent topic metadata is reused so that the screen updates at
 * once.
 */
async function buildContext(screenModule, isUserChange) {
  const key = screenModule.loadFrame || screenModule.isStandalone || screenModule.isCatalogOnly ? "" : `topic ${view.topic}`, startedAt = performance.now();
  if (!isUserChange || !key || cached.key !== key || startedAt - cached.at > METADATA_TTL_MS) cached = { key, at: startedAt, facts: await fetchMetadata(screenModule) };
  const { facts } = cached, now = Date.now(), range = { from: view.from || facts.frame?.defaultRange || defaultRange(facts, now), to: view.to };
  let span, rangeProblem = null;
  try {
    span = await resolveRange(range, facts, now);
  } catch (error) {
    if (!(error instanceof InvalidRangeError)) throw error;
    rangeProblem = error.message;
    Object.assign(range, { from: "all", to: "" });
    span = await resolveRange(range, facts, now);
  }
  return { ...facts, now, span, range, rangeProblem, axis: new Axis(measureAxisWidth(screenModule), span) };
}

function drawTitle({ topic, frame, count, splits, watermark }) {
  const fact = (value, text) => make("span.fact", {}, make("b", {}, value), ` ${text}`);
  const sizeFact = (isSealed, text) => {
    const size = splits.filter((one) => (one.state === "historic") === isSealed).reduce((sum, one) => sum + (one.bytes ?? 0), 0);
    return size > 0 && fact(formatBytes(size), text);
  };
  const list = [...recentCalls.values()].map(([method, path]) => make("pre", {}, make("a", { href: method === "GET" ? path : null }, `${method} ${decodeURIComponent(path.replaceAll("+", " "))}`)));
  const heading = active?.screen.heading, facts = (frame ?? active?.screen)?.facts?.map(([value, text]) => fact(value, text)) ?? (heading ? [] : [
    hasAllOffsets(topic) && make("span.fact", { title: COUNT_NOTE }, count > 0 && "up to ", make("b", {}, formatNumber(count)), ` ${count === 1 ? "record" : "records"}${watermark ? "" : " in the log"}`),
    count > countRecords(topic) && fact(formatNumber(countRecords(topic)), "of them in the log"),
    fact(topic.partitions, topic.partitions === 1 ? "partition" : "partitions"), sizeFact(true, "in Parquet files"), sizeFact(false, "unsealed"),
    watermark?.late_count > 0 && fact(formatNumber(watermark.late_count), watermark.late_count === 1 ? "late event" : "late events")]);
  render(byId("title"), make("h2", {}, frame?.title ?? heading ?? topic.name), facts,
    // The range controls name the zone where they are shown.
    byId("range").hidden && make("span.quiet", {}, `times in ${zone.name}`),
    make("details.calls.right", {}, make("summary", {}, "API calls"), make("div.box", {}, list)));
}

function drawWelcome({ cluster }) {
  const own = cluster.nodes.find((one) => one.node_id === cluster.node_id);
  render(byId("title"), make("h2", {}, "No topics yet"));
  if (isStandby()) {
    render(byId("below"), make("p", {}, "The topics of the primary appear here when they are copied."));
    return;
  }
  const option = (title, text, code) => make("div", {}, make("h3", {}, title), make("p", {}, text), make("pre", { tabindex: 0 }, code));
  render(byId("below"), make("p", {}, "Every topic is a stream of events on a time axis, and any Kafka client can write to it. There are three ways to get started:"),
    make("div.panel.ways", {},
      option("Load a file", [`CSV, ${cluster.missing_extras?.excel ? "" : "Excel, "}Parquet, JSON: `, make("a", { href: viewUrl({ screen: "load" }) }, "drop it here"), ", or run:"], "timesplit load trades trades.csv \\\n  --create"),
      option("Send a record", "The topic is created automatically and appears here.", `echo '{"temperature": 21.5}' |\n  kcat -P -b ${own?.kafka ?? "127.0.0.1:9092"} -t first`),
      option("Run the demo", "A year of flights from New York, 336,776 records.", "python -m timesplit.demo")));
}

const REGIONS = ["own", "tracks", "below"];

function closeScreen() {
  active?.screen.close();
  active = null;
  REGIONS.forEach((key) => byId(key).replaceChildren());
}

function openScreen(name, screenModule) {
  if (active?.name === name) return active.screen;
  closeScreen();
  recentCalls.clear();
  active = { name, screen: screenModule.open(Object.fromEntries(REGIONS.map((key) => [key, byId(key)])), handleError) };
  return active.screen;
}

const showAxis = (isShown) => ["axis", "range"].forEach((key) => { byId(key).hidden = !isShown; });

/** Explain why the selected topic cannot be shown, in place of the screen. The sidebar remains usable. */
function drawObstacle(context, error) {
  const { topic } = context;
  if (active) closeScreen();
  showAxis(false);
  drawSidebar(context);
  drawTitle(context);
  render(byId("below"), make("p", {}, describeFailure(error)),
    make("p.quiet", {}, make("a", { href: viewUrl({ screen: "manage", topic: topic.name }) }, "Manage this topic"), ` to see its settings and partitions${isWritable(topic) ? ", or to produce a record" : ""}.`));
}

function drawUnavailable(context, title, text) {
  if (active) closeScreen();
  showAxis(false);
  drawSidebar(context, { isStandalone: true });
  render(byId("title"), make("h2", {}, title));
  if (byId("below").textContent !== text) render(byId("below"), make("p.panel.warning", {}, text));
}

function drawNoTopic(context) {
  if (active) closeScreen();
  drawSidebar(context);
  if (!view.topic) return drawWelcome(context);
  render(byId("title"), make("h2", {}, `Topic ${view.topic} not found`));
  return render(byId("below"), make("p", {}, "The topic was deleted, the link is wrong, or you have no permission for it. The sidebar lists the topics that you may see."));
}

function drawTabs(name) {
  const current = SCREENS[name].tab ?? name;
  render(byId("screens"), TABS.map((one) => make("a", { href: viewUrl({ screen: one, rec: "" }), "aria-current": one === current ? "page" : null }, SCREENS[one].title)));
}

async function show(thisRefreshId, isUserChange) {
  const name = Object.hasOwn(SCREENS, view.screen) ? view.screen : "stream", screenModule = await SCREENS[name].load().catch(throwNetworkError), context = await buildContext(screenModule, isUserChange);
  if (thisRefreshId !== refreshId) return;
  unreachableSince = null;
  const { topic, frame } = context, { isStandalone, isCatalogOnly } = screenModule, hasAxis = !isStandalone && !isCatalogOnly && Boolean(topic || frame);
  document.title = [...new Set([frame?.title ?? topic?.name, SCREENS[name].title, "Timesplit"])].filter(Boolean).join(" · ");
  // A link to a view opens its topic.
  if (topic && view.topic !== topic.name && toBaseName(view.topic) === topic.name) updateView({ ...view, topic: topic.name, reads: view.topic }, true);
  drawTabs(name);
  refreshStandby(context);
  refreshStatuses(context.topics).then((isNew) => { if (isNew && !isLocked && !isBusy) refresh(); });
  drawStatus(topic, context.topics);
  drawMirror(topic);
  const { extra, title } = SCREENS[name], advice = extra && describeMissingExtra(context.cluster, extra, "This screen");
  if (advice) return drawUnavailable(context, title, advice);
  if (name === "load" && isStandby()) return drawUnavailable(context, title, "A standby accepts no writes. Create topics and load files on its primary.");
  // A denied request is not repeated in every refresh, because each denial is written to the audit log.
  if (isUserChange || denial?.key !== `${name} ${topic?.topic_id}`) denial = null;
  const obstacle = context.obstacle ?? denial?.error;
  if (obstacle) return drawObstacle(context, obstacle);
  showAxis(hasAxis);
  if (!topic && !frame && !isStandalone) return drawNoTopic(context);
  const screen = openScreen(name, screenModule), drawFrame = () => {
    drawSidebar(context, { list: screen.list?.(), isStandalone });
    drawTitle(isStandalone ? { ...context, frame: { title: screen.heading ?? screenModule.name, facts: screen.facts ?? [] } } : context);
  };
  active.topicId = topic?.topic_id;
  if (hasAxis) setSharedAxis(context.axis);
  drawFrame();
  try {
    // Start the screen's own query first.
    await Promise.all([screen.refresh(context), hasAxis && drawHeader(context, screenModule)]);
  } catch (error) {
    if (!hasAxis || !topic || error.title !== "TOPIC_AUTHORIZATION_FAILED" || thisRefreshId !== refreshId) throw error;
    denial = { key: `${name} ${topic.topic_id}`, error };
    return drawObstacle(context, error);
  }
  if (thisRefreshId !== refreshId) return;
  if (screen.list || screen.facts) drawFrame();
  else if (!isStandalone) drawTitle(context);
}

async function handleError(error) {
  logIfBug(error);
  isLocked = error instanceof LoginRequiredError;
  if (isLocked) {
    // Remove the data that was shown to the previous user.
    ["title", "strip", "range"].forEach((key) => byId(key).replaceChildren());
    document.querySelectorAll("dialog[open]").forEach((dialog) => dialog.close());
    clearSidebar();
    clearStatuses();
    drawMirror(null);
    clearStandby();
    closeScreen();
    cached = {};
    denial = null;
    await showUser(startSession).catch(() => {});
  }
  unreachableSince ??= error instanceof NetworkError ? Date.now() : null;
  const text = error instanceof NetworkError ? `The node has not responded since ${withZone(formatClock(unreachableSince))}. The data shown is from that time. Retrying every 2 s.` : error.title && error.status !== 403 ? `${error.title}: ${error.message}` : describeFailure(error);
  byId("problem").textContent = text;
  byId("problem").hidden = isLocked;
}

/** Preload the other screens after the first one is visible, unless the user has chosen to save data. */
function preloadScreens() {
  if (navigator.connection?.saveData) return;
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
  denial = null;
  clearStatuses();
  drawMirror(null);
  clearStandby();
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
  listenToKeys();
  onChange(refresh);
  let wait;
  addEventListener("resize", () => { clearTimeout(wait); wait = setTimeout(() => refresh(), 100); });
  setInterval(() => { if (!document.hidden && !isLocked && !isBusy) refresh(); }, REFRESH_MS);
  startSession();
}

start();
