// Topic names: which are views or internal, and links that lead only to topics that the user can open.

import { EMPTY_SELECTION, viewUrl } from "./url_state.js";
import { make } from "./dom.js";

const INTERNAL_NAMES = [
  /^_|^timesplit\.apps$|-cep-.+-states$/,
  /-__assignor-__leader$|^f-reply-[\da-f-]{36}$/, // Faust
  /-repartition$|-subscription-(registration|response)(-\d+)?-topic$/i, // Faust and Kafka Streams
  /^mm2-.+\.internal$|\.checkpoints\.internal$/, // MirrorMaker
];
/** State of Faust, Kafka Streams and Kafka Connect. Users choose such names too, so the topic must also be compacted. */
const STATE_NAMES = /-changelog$|(^|[-_.])connect[-_.](.+[-_.])?(configs?|offsets?|status(es)?)$/;

/** Return whether a topic holds the state of Timesplit, of a Kafka tool or of an app. `configs` is null if it is denied. */
export const isInternal = ({ name, configs }) => INTERNAL_NAMES.some((one) => one.test(name)) || (STATE_NAMES.test(name) && (!configs || /compact/.test(configs["cleanup.policy"] ?? "")));

/** Return the name of the topic that a view such as `orders.__time` belongs to. Any other name is unchanged. */
export const toBaseName = (name) => name.replace(/(?<=.)\.__(time|time\.keyed|ticks|late|latest)$/, "");

export const findTopic = (topics, name) => topics.find((one) => one.name === name) ?? topics.find((one) => one.name === toBaseName(name)) ?? null;

/** Link to the records of a topic or view. A topic that is deleted or hidden from the user is only named. */
export function renderTopicLink(topics, name, text = name) {
  const topic = findTopic(topics, name);
  return topic ? make("a", { href: viewUrl({ ...EMPTY_SELECTION, screen: "stream", topic: topic.name }) }, text) : make("span", {}, `${name} (deleted, or not visible to you)`);
}
