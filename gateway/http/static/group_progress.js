// How far a consumer group has read, for ordinary consumers and for cep apps.
//
// A cep app commits the offsets from which it would rebuild its open windows, so their lag does not reach zero when it
// has read everything. Its progress is the input watermark in its status report.

import { view } from "./url_state.js";
import { findTopic, isInternal, toBaseName } from "./topic_names.js";
import { formatCompact, formatDuration, pluralize } from "./format.js";

const isTicks = (one) => one.topic.endsWith(".__ticks");

/** Add `report`, `isApp` and `isAppOutput` to a group. An output from another cluster stores its progress in a group of its own. */
export function withApp(group, reports) {
  const report = reports.find((one) => one.group === group.group), hasAppName = group.group.includes("-cep-");
  const isApp = Boolean(report) || (hasAppName && group.topics.some((one) => one.topic !== toBaseName(one.topic)));
  const isAppOutput = hasAppName && group.topics.some((one) => group.group.split("/").includes(one.topic, 2));
  return { ...group, report, isApp, isAppOutput, topics: isApp ? group.topics.filter((one) => !isTicks(one)) : group.topics };
}

/** Return whether a group only serves an app. Faust joins one to elect its leader, even if it has no agents. */
export function isInternalGroup(group, topics) {
  const read = group.topics.map((one) => findTopic(topics, one.topic));
  return group.isAppOutput || (read.length ? read.every((one) => one && isInternal(one)) : findTopic(topics, `${group.group}-__assignor-__leader`) !== null);
}

/** Return a group's lag in a topic or in one of its views. The URL decides if the group reads several of them. */
export function findTopicLag(group, topic) {
  const found = group?.topics.filter((one) => one.topic === topic.name || toBaseName(one.topic) === topic.name) ?? [];
  return found.find((one) => one.topic === view.reads) ?? found.find((one) => !isTicks(one)) ?? found[0];
}

/** Return a group's position in the selected topic as {lag, event_ms, behind_ms}, or undefined if it does not read it. */
export function findPosition(group, { topic, watermark }) {
  const committed = findTopicLag(group, topic), inputs = group.report?.inputs;
  if (!committed || !group.isApp) return committed;
  // Any client can write a report.
  const at = Array.isArray(inputs) ? inputs.find((one) => one?.topic === topic.name)?.watermark : null, isKnown = typeof at === "number";
  return { ...committed, isApp: true, event_ms: isKnown ? at : null, behind_ms: isKnown ? Math.max(0, (watermark.watermark ?? at) - at) : null };
}

/** Summarize a group's lag for the sidebar. A group with members is up to date if it is less than a second behind. */
export function summarizeLag({ topics, isApp, member_count: memberCount }) {
  if (isApp) return { note: memberCount ? "cep app" : "stopped app" };
  const behind = Math.max(-1, ...topics.map((one) => one.behind_ms ?? -1)), lag = topics.reduce((sum, one) => sum + (one.lag ?? 0), 0);
  const title = pluralize(lag, "unread record");
  if (behind >= 1000) return { title, note: `${formatDuration(behind)} behind` };
  if (lag && (!memberCount || topics.some((one) => one.lag && one.behind_ms === null))) return { title, note: `lag ${formatCompact(lag)}` };
  if (topics.some((one) => one.lag === null)) return { note: "lag unknown" };
  return { title, note: behind < 0 ? "" : "up to date" };
}
