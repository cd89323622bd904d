// The status of materialized views, from information_schema.materialized_views: a tag in the sidebar, and a panel.

import { LatestRequest, LoginRequiredError, callApi } from "./api.js";
import { byId, make, replace, withCode } from "./dom.js";
import { formatDuration, pluralize } from "./format.js";
import { formatIsoTime, withZone } from "./time.js";
import { renderTopicLink } from "./topic_names.js";

const REFRESH_MS = 5_000, LAGGING_MS = 60_000;
const LISTING = `/sql?${new URLSearchParams({ q: "SELECT * FROM information_schema.materialized_views" })}`;

const request = new LatestRequest();
let statuses = new Map(), failure = "", listedIds = "", dueAt = 0, drawn = "";

/** Reload the statuses if that is due, and resolve to whether it was. No screen waits, because a leader may be down. */
export async function refreshStatuses(topics) {
  const ids = topics.filter((one) => one.is_materialized).map((one) => one.topic_id).join();
  if (!ids || (ids === listedIds && performance.now() < dueAt)) return false;
  if (ids !== listedIds) failure = "";
  [listedIds, dueAt] = [ids, Infinity];
  const found = await request.run(Symbol(), (signal) => callApi(LISTING, { signal, isRecorded: false })).catch((error) => ({ rows: [], error }));
  if (!found) return false;
  statuses = new Map(found.rows.map((row) => [row.name, row]));
  failure = found.error?.message ?? "It needs the Read permission.";
  // A denied request is not repeated, because each denial is written to the audit log.
  if (found.error?.status !== 403 && !(found.error instanceof LoginRequiredError)) dueAt = performance.now() + REFRESH_MS;
  return true;
}

/** Remove everything that the previous user saw. */
export function clearStatuses() {
  request.close();
  [statuses, failure, listedIds] = [new Map(), "", ""];
  drawStatus(null, []);
}

/** Return "blocked" or "lagging" for a materialized view that needs attention, and otherwise null. */
export function findProblem(topic) {
  const status = topic.is_materialized ? statuses.get(topic.name) : null;
  return status?.state === "blocked" ? "blocked" : status?.lag_ms >= LAGGING_MS ? "lagging" : null;
}

function renderStatus(status, problem, topics) {
  const fact = (label, value) => make("span.fact", {}, `${label} `, make("b", {}, value)), warn = (text) => make("span.tag.warns", {}, text);
  const source = status.source === null ? "a topic that you may not describe" : renderTopicLink(topics, status.source);
  return [
    make("div.line", {}, make("span", {}, "Materialized view of ", source), problem ? warn(problem) : make("span.tag", {}, status.state),
      status.complete_before !== null ? fact("complete before", withZone(formatIsoTime(status.complete_before))) : !problem && make("span.quiet", {}, "waiting for the source's watermark"),
      status.lag_ms !== null && fact("lag", formatDuration(status.lag_ms)), status.missed_count > 0 && warn(`missed ${pluralize(status.missed_count, "late event")}`),
      status.skipped_before !== null && warn(`rows may be missing before ${withZone(formatIsoTime(status.skipped_before))}`)),
    problem === "blocked" && make("p.refusal", {}, status.error ?? `Viewing the cause requires the Read permission on ${status.source === null ? "its source" : `topic ${status.source}`}.`),
    status.waiting_for && make("p.quiet", {}, withCode(status.waiting_for)),
    status.definition !== null && make("details.definition", {}, make("summary", {}, "Definition"), make("pre", {}, status.definition),
      make("div.line", {}, fact("kind", status.kind), fact("delay", formatDuration(status.delay_ms)),
        fact("lookup wait", status.lookup_wait), fact("owner", status.owner))),
  ];
}

/** Draw the panel of the selected topic. It stays empty unless that is a materialized view. */
export function drawStatus(topic, topics) {
  const status = topic?.is_materialized ? statuses.get(topic.name) ?? failure : null;
  if (drawn === (drawn = JSON.stringify([status, location.hash, topics.length]))) return;
  const unknown = make("p", {}, "Materialized view", status && make("span.quiet", {}, `. Its status is not available. ${failure}`));
  replace(byId("materialized"), status?.state ? renderStatus(status, findProblem(topic), topics) : status !== null && unknown);
}
