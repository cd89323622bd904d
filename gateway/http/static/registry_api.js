// Client for the schema registry, whose routes follow Confluent's REST API at the root of the HTTP listener.

import { callApi, unlessForbidden } from "./api.js";
import { pathSegment } from "./admin_list.js";

export const callRegistry = (path, options) => callApi(path, { ...options, base: "" });
export const subjectPath = (subject) => `/subjects/${pathSegment(subject)}`;
/** Return the path of a subject's settings, or of the defaults if `subject` is null. */
export const configPath = (subject) => (subject === null ? "/config" : `/config/${pathSegment(subject)}`);

/** Return a handler for `catch` that turns an error response with one of the statuses into `fallback`. */
export const onStatus = (statuses, fallback) => (error) => (statuses.includes(error.status) ? fallback : Promise.reject(error));

/** Return the compatibility level and the mode in effect for a subject, or the defaults. Each is null if it is denied. */
export async function fetchSettings(subject) {
  const suffix = subject === null ? "" : `/${pathSegment(subject)}?defaultToGlobal=true`;
  const [config, mode] = await Promise.all(["/config", "/mode"].map((path) => unlessForbidden(callRegistry(path + suffix))));
  return { level: config?.compatibilityLevel ?? null, mode: mode?.mode ?? null };
}

/** Return the topic that a subject belongs to by its name, as {topic, part}, or null. */
export function parseSubject(subject) {
  const [, topic, part] = /^(.+)-(key|value)$/.exec(subject) ?? [];
  return topic ? { topic, part } : null;
}
