// The status of topics that `timesplit mirror` copies from Kafka: a tag in the sidebar, and a panel.

import { byId, make, replace, withCode } from "./dom.js";
import { formatTimestamp, withZone } from "./time.js";

const BEHIND_MS = 60_000;
let drawn = "";

/** Return whether clients may produce to a topic and add partitions to it. */
export const isWritable = (topic) => !topic.is_materialized && !topic.is_mirror;

/** The API also reports a standby's topic as a mirror, because both are read-only copies. */
export const isKafkaMirror = (topic) => topic.is_mirror && !topic.is_standby;

/** Return "stopped" or "behind" for a mirror or a standby's copy that needs attention, and otherwise null. */
export function findMirrorProblem(topic) {
  if (topic.is_standby && topic.mirror.problem) return "stopped";
  return topic.is_mirror && Date.now() - (topic.mirror.caught_up_ms ?? 0) >= BEHIND_MS ? "behind" : null;
}

/** Draw the panel of the selected topic. It stays empty unless that is a mirror. */
export function drawMirror(topic) {
  const state = topic && isKafkaMirror(topic) ? topic.mirror : null, problem = state && findMirrorProblem(topic);
  if (drawn === (drawn = JSON.stringify([state, problem]))) return;
  replace(byId("mirror"), state && [
    make("div.line", {}, make("span", {}, "Read-only mirror of Kafka cluster ", make("code", {}, state.source.cluster_id)), problem && make("span.tag.warns", {}, problem),
      make("span.fact", {}, "last caught up ", make("b", {}, state.caught_up_ms === null ? "never" : withZone(formatTimestamp(state.caught_up_ms))))),
    problem && make("p.quiet", {}, withCode("Records may be missing, and final results wait for them. Check that `timesplit mirror run` is running, and read its output.")),
  ]);
}
