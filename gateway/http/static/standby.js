// The status of a standby cluster: a banner on every screen, and the class that hides the controls marked `writes`.

import { LatestRequest, LoginRequiredError, callApi } from "./api.js";
import { byId, make, replace, withCode } from "./dom.js";
import { formatDuration, formatNumber } from "./format.js";
import { formatTimestamp, withZone } from "./time.js";
import { renderTopicLink } from "./topic_names.js";

/** The request reads every shard, so it is sent less often than the console refreshes. */
const REFRESH_MS = 10_000;
const BEHIND_MS = 60_000, PROBLEMS_SHOWN_MAX = 5;

const request = new LatestRequest();
let status = null, failure = "", dueAt = 0;

export const isStandby = () => document.body.classList.contains("standby");

/** Update the banner, and reload the status if that is due. No screen waits for it, because a leader may be down. */
export async function refreshStandby({ cluster, topics }) {
  if (!cluster.is_standby) return clearStandby();
  document.body.classList.add("standby");
  drawBanner(topics);
  if (performance.now() < dueAt) return undefined;
  dueAt = Infinity;
  const found = await request.run(Symbol(), (signal) => callApi("/standby", { signal, isRecorded: false })).catch((error) => ({ error }));
  if (!found) return undefined;
  status = found.standby_of ? found : null;
  failure = found.error?.message ?? "";
  // A denied request is not repeated, because each denial is written to the audit log.
  const isDenied = found.error?.status === 403 || found.error instanceof LoginRequiredError;
  if (!isDenied) dueAt = performance.now() + REFRESH_MS;
  return drawBanner(topics);
}

/** Remove the banner, after a promotion or when the user changes. */
export function clearStandby() {
  request.close();
  [status, failure, dueAt] = [null, "", 0];
  document.body.classList.remove("standby");
  byId("standby").hidden = true;
  byId("standby").replaceChildren();
}

const warn = (text) => make("span.tag.warns", {}, text);
const renderTime = (label, ms) => make("span.fact", {}, `${label} `, make("b", {}, withZone(formatTimestamp(ms - (ms % 1_000)))));

function renderProgress({ complete_ms: completeMs, exact_ms: exactMs, now_ms: nowMs, is_exact: isExact }) {
  if (completeMs === null) return warn("has not caught up yet");
  return [
    renderTime("complete up to", completeMs), nowMs - completeMs >= BEHIND_MS && warn(`${formatDuration(nowMs - completeMs)} behind`),
    isExact ? make("span.tag.well", { title: "It has only whole transactions." }, "exact") : [warn("not exact"), exactMs !== null && renderTime("last exact at", exactMs)],
  ];
}

function listProblems(topics) {
  const stopped = status.topics.filter((one) => one.problem).map((one) => ["Topic ", renderTopicLink(topics, one.name), " is not copied. ", withCode(one.problem)]);
  const missing = Object.entries(status.uncopied).map(([name, reason]) => [`Topic ${name} does not exist here. `, withCode(reason)]);
  const busy = status.busy_groups.map((group) => `Group ${group} follows the primary, but has members here.`);
  const all = [...stopped, ...missing, ...busy];
  if (all.length > PROBLEMS_SHOWN_MAX) {
    return [...all.slice(0, PROBLEMS_SHOWN_MAX), withCode(`\`timesplit standby status\` lists all ${formatNumber(all.length)} problems.`)];
  }
  const isSilent = status.now_ms - (status.contact_ms ?? status.now_ms) >= BEHIND_MS;
  return isSilent ? [withCode("Nothing is being copied. Check that `timesplit standby run` is running, and read its output."), ...all] : all;
}

function drawBanner(topics) {
  const title = make("span", {}, make("b", {}, "Read-only standby"), status && [" of cluster ", make("code", {}, status.standby_of)]);
  let facts = failure && make("span.quiet", {}, `Its status is not available. ${failure}`), problems = [];
  if (status?.is_switching) {
    problems = [withCode("This cluster has stopped its writes for a switch. If that was interrupted, repeat `timesplit standby switch`, or add `--cancel` to it.")];
  } else if (status) {
    facts = renderProgress(status);
    problems = listProblems(topics);
  }
  const banner = byId("standby"), content = make("div", {}, make("div.line", {}, title, facts), problems.length > 0 && make("ul", {}, problems.map((one) => make("li", {}, one))));
  banner.hidden = false;
  // An unchanged banner is left alone, so that its text can be copied.
  if (banner.textContent !== content.textContent) replace(banner, content);
}
