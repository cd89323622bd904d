// The Sources screen: in a cloud, the edges that deliver to each topic, and on an edge, its synced topics.

import { updateView, view } from "./url_state.js";
import { callApi } from "./api.js";
import { TTL_PER_ROW_MS } from "./admin_list.js";
import { make, replace } from "./dom.js";
import { pluralize } from "./format.js";
import { openSourceList, summarizeSources } from "./source_list.js";
import { openSyncedTopics, summarizeSynced } from "./synced_topics.js";

export const name = "Sources";
export const isStandalone = true;

const SYNCED = "Synced topics";

function renderEmpty() {
  const step = (title, text, command) => make("div", {}, make("h3", {}, title), make("p", {}, text), make("pre", { tabindex: 0 }, command));
  return [make("p", {}, "No edge delivers to a topic that you may see, and no such topic is synced to a cloud. An edge keeps its records while it is offline, and delivers each of them exactly once."),
    make("div.panel.ways", {},
      step("Receive from an edge", "Create the topic here, and run this on the edge. It then appears on this screen.", `timesplit sync add TOPIC \\\n  ${location.origin} --source NAME`),
      step("Send to a cloud", "Create the topic in the cloud, and run this here. Each device needs its own source name.", "timesplit sync add TOPIC \\\n  https://CLOUD:8080 --source NAME"))];
}

export function open({ own }) {
  const sourceList = openSourceList(), syncedTopics = openSyncedTopics(), empty = make("div", {}, renderEmpty());
  let received = null, synced = [], receivedAt = 0, expiresAt = 0, chosen = null, lastRefreshId = 0;

  /** Return the entry of `received` to show, or SYNCED, or null if there is neither. */
  function select() {
    if (synced.length && (view.section === "sync" || !received.length)) return SYNCED;
    return received.find((one) => one.topic === view.topic) ?? received[0] ?? null;
  }

  return {
    /** Return the sidebar list, which replaces the topics. */
    list() {
      const items = (received ?? []).map((one) => ({
        name: one.topic, note: one.error ? "unavailable" : summarizeSources(one.sources, receivedAt), title: one.error ?? pluralize(one.sources.length, "source"),
        isChosen: one === chosen, pick: () => updateView({ topic: one.topic, section: "", source: "" }),
      }));
      if (synced.length) items.unshift({ name: SYNCED, note: summarizeSynced(synced), isChosen: chosen === SYNCED, pick: () => updateView({ section: "sync" }) });
      return { title: name, items, empty: received ? "none yet" : "loading…" };
    },
    get heading() { return chosen === SYNCED ? SYNCED : chosen ? `Sources of ${chosen.topic}` : name; },

    async refresh({ now }) {
      const refreshId = ++lastRefreshId, [sources, sync] = await Promise.all([performance.now() >= expiresAt && callApi("/sources"), callApi("/sync")]);
      if (refreshId !== lastRefreshId) return;
      if (sources) {
        [received, receivedAt] = [sources.topics, now];
        expiresAt = performance.now() + received.reduce((sum, one) => sum + one.sources.length, 0) * TTL_PER_ROW_MS;
      }
      synced = sync.topics;
      chosen = select();
      const node = chosen === SYNCED ? syncedTopics.node : chosen ? sourceList.node : empty;
      if (own.firstChild !== node) replace(own, node);
      if (chosen === SYNCED) await syncedTopics.show(synced, now);
      else if (chosen) await sourceList.show(chosen, receivedAt);
    },
    close() {},
  };
}
