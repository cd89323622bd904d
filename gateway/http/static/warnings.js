// Warnings about attributes that are null or in the wrong unit. Messages quote records, so they are shown only as text.

import { LatestRequest, callApi } from "./api.js";
import { make, replace } from "./dom.js";
import { pluralize } from "./format.js";

const REFRESH_MS = 10_000, SHOWN_MAX = 3;

/** Create a list item for a warning, with the command that ends its message set apart so that it is easy to copy. */
function renderWarning({ message, command }) {
  return make("li", {}, command && message.endsWith(command) ? [message.slice(0, -command.length), make("code", {}, command)] : message);
}

/** Render the error that `fetchWithVerdict` has found, if any, so that nobody takes it for a mere notice. */
export function renderRejection(rejection) {
  return Boolean(rejection) && make("div.data-warnings.unreliable", { role: "alert" }, make("b", {}, "This result may be wrong, so other clients get an error."),
    make("ul", { "aria-label": "data errors" }, renderWarning(rejection)));
}

export function renderWarnings(warnings) {
  const list = (some) => make("ul", { "aria-label": "data warnings" }, some.map(renderWarning));
  const fold = (some, label) => some.length > 0 && make("details.further", {}, make("summary", {}, label), list(some));
  // Absent fields are often normal, such as Debezium's `before` or the tags of an agent that has stopped.
  const absent = warnings.filter(({ problem, command }) => ["missing", "sparse"].includes(problem) && !command);
  const faults = warnings.filter((one) => !absent.includes(one)), rest = faults.slice(SHOWN_MAX);
  return warnings.length > 0 && make("div.data-warnings", {}, faults.length > 0 && list(faults.slice(0, SHOWN_MAX)), fold(rest, `${rest.length} more`),
    fold(absent, `Records lack ${pluralize(absent.length, "attribute")}`));
}

/** The warnings of the selected topic. They are reloaded at once when its settings change, and otherwise periodically. */
export class TopicWarnings {
  #request = new LatestRequest(); #path = ""; #shown = "";
  node = make("div");

  async refresh({ topic, path, now }) {
    if (path !== this.#path) this.#show([]);
    this.#path = path;
    if (!topic.schema && !topic.configs?.["event.time.path"]) return;
    const key = JSON.stringify([path, topic.declarations, topic.configs, Math.floor(now / REFRESH_MS)]);
    // The screen's own queries report a missing permission or an unreachable node.
    const found = await this.#request.run(key, (signal) => callApi(`${path}/unread`, { signal, isRecorded: false })).catch(() => ({}));
    if (found && path === this.#path) this.#show(found.warnings ?? []);
  }

  #show(warnings) {
    const text = warnings.map((one) => one.message).join();
    if (this.#shown === text) return;
    this.#shown = text;
    replace(this.node, renderWarnings(warnings));
  }

  close() {
    this.#request.close();
  }
}
