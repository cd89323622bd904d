// The dialogs of the Schemas screen. Each resolves to a message about the change, or to null if the user cancels.

import { logIfBug } from "./api.js";
import { pathSegment } from "./admin_list.js";
import { confirmAction, showFormDialog } from "./confirm.js";
import { make } from "./dom.js";
import { choiceInput, describeFailure, field, textInput } from "./forms.js";
import { callRegistry, configPath, onStatus, subjectPath } from "./registry_api.js";
import { formatSchema } from "./schema_text.js";

export const FORMATS = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };
const LEVELS = {
  BACKWARD: "A new version must be able to read data of the previous version.",
  BACKWARD_TRANSITIVE: "A new version must be able to read data of all earlier versions.",
  FORWARD: "The previous version must be able to read data of a new version.",
  FORWARD_TRANSITIVE: "All earlier versions must be able to read data of a new version.",
  FULL: "A new version and the previous version must be able to read each other's data.",
  FULL_TRANSITIVE: "A new version and all earlier versions must be able to read each other's data.",
  NONE: "Any valid schema is accepted, even one that breaks consumers.",
};

/** Create the editable list of a schema's references. */
function referenceFields(references) {
  const rows = make("div.block"), add = make("button", { type: "button", onclick: () => addRow({}).focus() }, "Add reference");

  function addRow({ name, subject, version = 1 }) {
    const first = textInput({ required: true, value: name });
    const row = make("div.reference", {}, field("Imported name", first), field("From subject", textInput({ required: true, value: subject })),
      field("Version", make("input", { type: "number", min: 1, required: true, value: version })), make("button", { type: "button", onclick: () => { row.remove(); add.focus(); } }, "Remove"));
    rows.append(row);
    return first;
  }

  references.forEach(addRow);
  const read = () => [...rows.children].map((row) => [...row.querySelectorAll("input")]).map(([name, subject, version]) => ({ name: name.value, subject: subject.value, version: Number(version.value) }));
  return { node: rows, add, read };
}

/** Register a version, starting from the version `base`, or the first one of a new subject. Resolve to {subject, version, message}. */
export async function registerSchema(base) {
  const subject = textInput({ required: true, value: base?.subject, readonly: Boolean(base) }), format = choiceInput(Object.entries(FORMATS));
  const text = make("textarea", { required: true, wrap: "off", spellcheck: "false", autocapitalize: "none" }, base && formatSchema(base));
  const references = referenceFields(base?.references ?? []), verdict = make("div.verdict", { role: "status" });
  const request = () => ({ method: "POST", body: { schema: text.value, schemaType: format.value, references: references.read() } });
  let result = null;
  format.value = base?.schemaType ?? "AVRO";

  async function check() {
    if (!text.form.reportValidity()) return;
    const pending = make("p.quiet", {}, "Checking…");
    verdict.replaceChildren(pending);
    // An edit removes `pending`, so that an outdated result is never shown.
    try {
      const found = await callRegistry(`/compatibility/subjects/${pathSegment(subject.value)}/versions?verbose=true`, request());
      pending.replaceWith(found.is_compatible ? make("p.outcome", {}, "The schema is valid and compatible.")
        : make("div", {}, make("p.refusal", {}, "The schema would be rejected:"), make("ul", {}, (found.messages ?? []).map((one) => make("li", {}, one)))));
    } catch (error) {
      logIfBug(error);
      pending.replaceWith(make("p.refusal", {}, describeFailure(error)));
    }
    verdict.scrollIntoView({ block: "nearest" });
  }

  async function run() {
    const name = subject.value;
    verdict.replaceChildren();
    // An existing schema keeps its version, so the result is not always the latest one.
    const { id, version } = await callRegistry(`${subjectPath(name)}/versions`, request());
    result = { subject: name, version, message: `The schema is version ${version} of ${name}, with id ${id}.` };
  }

  await showFormDialog({ title: base ? "Register a new version" : "Register a schema", action: "Register", run },
    make("div.block.wide", { oninput: () => verdict.replaceChildren() },
      make("div.pair", {}, field("Subject", subject, !base && "TOPIC-value or TOPIC-key for the records of a topic."), field("Format", format)),
      field("Schema", text), references.node, make("div.line", {}, references.add, make("button", { type: "button", onclick: check }, "Check compatibility")), verdict));
  return result;
}

/** Change the compatibility level of a subject, or the default level if `subject` is null. */
export async function changeLevel(subject, current) {
  const hint = make("p.quiet"), showHint = () => { hint.textContent = LEVELS[level.value] ?? "The subject follows the registry's default level."; };
  const level = choiceInput([...Object.keys(LEVELS), ...(subject === null ? [] : [["", "use the default"]])], { onchange: showHint });
  // A 404 means that the subject follows the default already.
  const run = () => (level.value ? callRegistry(configPath(subject), { method: "PUT", body: { compatibility: level.value } }) : callRegistry(configPath(subject), { method: "DELETE" }).catch(onStatus([404], null)));
  level.value = current;
  showHint();
  const isSaved = await showFormDialog({ title: subject === null ? "Default compatibility" : `Compatibility of ${subject}`, action: "Save", run }, field("Level", level), hint);
  return isSaved ? `The compatibility level is now ${level.value || "the default"}.` : null;
}

/** Delete one version, or the whole subject if `version` is null. Only a soft-deleted one can be deleted permanently. */
export async function deleteSchema(subject, version, isPermanent) {
  const target = version === null ? `subject ${subject}` : `version ${version} of ${subject}`, adverb = isPermanent ? " permanently" : "";
  const isDeleted = await confirmAction({
    title: `Delete ${target}${adverb}?`, action: `Delete${adverb}`, typedName: isPermanent ? subject : undefined,
    text: isPermanent ? "Consumers may fail to read records that were written with it, because its id is no longer found. Queries in Timesplit still decode them. This cannot be undone."
      : "Clients no longer find it under the subject, and compatibility checks ignore it. Consumers can still look up its id, so existing records stay readable.",
    run: () => callRegistry(`${subjectPath(subject)}${version === null ? "" : `/versions/${version}`}${isPermanent ? "?permanent=true" : ""}`, { method: "DELETE" }),
  });
  return isDeleted ? `Deleted ${target}${adverb}.` : null;
}
