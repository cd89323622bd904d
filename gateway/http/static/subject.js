// One subject of the Schemas screen: its versions, the selected version's text or diff, and its references.

import { updateView, view, viewUrl } from "./url_state.js";
import { LatestRequest } from "./api.js";
import { redraw } from "./admin_list.js";
import { make, select } from "./dom.js";
import { dataTable, section } from "./forms.js";
import { formatNumber } from "./format.js";
import { callRegistry, fetchSettings, onStatus, parseSubject, subjectPath } from "./registry_api.js";
import { FORMATS, changeLevel, deleteSchema, registerSchema } from "./schema_dialogs.js";
import { drawDiff, drawSchema } from "./schema_text.js";

const REFERRERS_MAX = 20;

export const subjectLink = (subject, version = "") => make("a.name", { href: viewUrl({ subject, version, compare: "" }), "data-key": `subject ${subject} ${version}` }, subject);
export const actionButton = (selector, text, onclick) => make(selector, { type: "button", "data-key": text, onclick }, text);

/** Return a link to the subject's topic, or null if there is no such topic among `topicNames`. */
export function topicLink(subject, topicNames) {
  const { topic, part } = parseSubject(subject) ?? {};
  return topicNames.has(topic) ? make("span.quiet", {}, `${part}s of `, make("a.name", { href: `#/stream?${new URLSearchParams({ topic })}`, "data-key": `topic of ${subject}` }, topic)) : null;
}

/** Return the versions that refer to a version. The registry lists their ids, which are resolved one by one. */
async function fetchReferrers(path) {
  const ids = await callRegistry(`${path}/referencedby`).catch(onStatus([404], []));
  const found = await Promise.all(ids.slice(0, REFERRERS_MAX).map((id) => callRegistry(`/schemas/ids/${id}/versions`, { isRecorded: false }).catch(onStatus([403, 404], []))));
  return { referrers: found.flat(), moreCount: Math.max(0, ids.length - REFERRERS_MAX) };
}

/** `report(message, changes)` shows the outcome of a change and updates the view. */
export function openSubject(subject, report) {
  const node = make("div.block", { tabindex: -1 }), request = new LatestRequest();
  let drawn = "";

  /** Return everything that is shown, or null if the subject does not exist. */
  async function load({ version, compare }) {
    const path = `${subjectPath(subject)}/versions`, list = (query) => callRegistry(path + query).catch(onStatus([404], []));
    const [all, live, settings] = await Promise.all([list("?deleted=true"), list(""), fetchSettings(subject)]);
    if (!all.length) return null;
    const find = (text) => all.find((one) => String(one) === text), number = find(version) ?? live.at(-1) ?? all.at(-1), other = find(compare);
    const fetchVersion = (one) => callRegistry(`${path}/${one}?deleted=true`);
    const [shown, compared, links] = await Promise.all([fetchVersion(number), other && other !== number ? fetchVersion(other) : null, fetchReferrers(`${path}/${number}`)]);
    return { all, live, ...settings, ...links, shown, compared, missing: find(version) ? "" : version };
  }

  async function register(base) {
    const result = await registerSchema(base);
    if (result) report(result.message, { version: String(result.version), compare: "" });
  }

  async function remove(version, isPermanent, isLast) {
    const message = await deleteSchema(subject, version, isPermanent);
    if (message) report(message, isPermanent ? { version: "", compare: "", ...(isLast ? { subject: "" } : {}) } : { version: String(version ?? "") });
  }

  function draw({ all, live, level, mode, shown, compared, missing, referrers, moreCount }, { topicNames, isWritable, installAdvice, mode: defaultMode }) {
    const isLive = new Set(live), isDeleted = !isLive.has(shown.version), canChange = isWritable && !mode?.startsWith("READONLY"), references = shown.references ?? [];
    const option = (one) => [String(one), `${one}${one === live.at(-1) ? " (latest)" : ""}${isLive.has(one) ? "" : " (deleted)"}`], newestFirst = all.toReversed();
    const choose = (label, options, chosen, name) => {
      const choice = select(label, options, String(chosen), (value) => updateView({ [name]: value }));
      choice.lastChild.dataset.key = label;
      return choice;
    };
    const fact = (text, value) => make("span.fact", {}, `${text} `, make("b", {}, value));
    const versionColumns = [{ name: "subject", cell: (one) => subjectLink(one.subject, one.version) }, { name: "version", cell: (one) => make("span", { "data-label": "version" }, one.version) }];
    redraw(node,
      isWritable && !canChange && defaultMode !== mode && make("p.panel.warning", {}, make("b", {}, "This subject is read-only. "), `Its mode is ${mode}.`),
      !live.length && make("p.panel.warning", {}, make("b", {}, "This subject is deleted. "), "Its schemas can still be looked up by id. Registering a version makes it active again."),
      missing && make("p.panel.warning", {}, `Version ${missing} does not exist, so version ${shown.version} is shown.`),
      make("div.line", {}, topicLink(subject, topicNames), level && fact("compatibility", level),
        canChange && [level && actionButton("button", "Change compatibility", async () => report(await changeLevel(subject, level))),
          make("span.line.right", {}, !installAdvice && actionButton("button.main", "New version", () => register(shown)), actionButton("button.danger", live.length ? "Delete subject" : "Delete subject permanently", () => remove(null, !live.length, true)))]),
      make("div.line.versions", {}, choose("version", newestFirst.map(option), shown.version, "version"),
        all.length > 1 && choose("compare with", [["", "nothing"], ...newestFirst.filter((one) => one !== shown.version).map(option)], compared?.version ?? "", "compare"),
        make("span.tag", {}, FORMATS[shown.schemaType ?? "AVRO"] ?? shown.schemaType), fact("id", shown.id),
        canChange && actionButton("button.danger.right", isDeleted ? "Delete version permanently" : "Delete version", () => remove(shown.version, isDeleted, all.length === 1))),
      compared ? drawDiff(...[shown, compared].sort((a, b) => a.version - b.version)) : drawSchema(shown),
      references.length > 0 && section("References", dataTable("references", [{ name: "imported name", cell: (one) => make("span.name", {}, one.name) }, ...versionColumns], references)),
      referrers.length > 0 && section("Referenced by", dataTable("referenced by", versionColumns, referrers), moreCount > 0 && make("p.quiet", {}, `and ${formatNumber(moreCount)} more`)));
  }

  return {
    node, subject,
    async refresh(registry) {
      const loadOrDeny = () => load(view).catch((error) => (error.status === 403 ? { denial: error.message } : Promise.reject(error)));
      const found = await request.run(JSON.stringify([registry.cacheKey, view.version, view.compare]), loadOrDeny);
      if (found === undefined) return;
      const renderKey = JSON.stringify([found, registry.isWritable, registry.installAdvice, registry.mode, registry.topicNames.has(parseSubject(subject)?.topic)]);
      if (renderKey === drawn) return;
      drawn = renderKey;
      if (!found) redraw(node, make("p", {}, `Subject ${subject} not found. It was deleted, or the link is wrong.`));
      else if (found.denial) redraw(node, make("p.panel.warning", {}, `You are not authorized to view this subject. ${found.denial}`));
      else draw(found, registry);
    },
  };
}
