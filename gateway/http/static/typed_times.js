// Times that a user has typed. The node parses them, so they mean the same here as in commands and the HTTP API.

import { callApi } from "./api.js";
import { zone } from "./time.js";

/**
 * Return {time_ms, ago_ms} for a text, where `ago_ms` is null unless the time is relative. A time without an offset is
 * in the chosen zone. An invalid text throws an ApiError with a message for the user.
 */
export function fetchTime(text, signal) {
  const query = new URLSearchParams({ text: text.trim(), tz: zone.name });
  return callApi(`/time?${query}`, { signal, isRecorded: false });
}
