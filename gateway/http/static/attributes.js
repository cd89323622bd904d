// Shows the node's proposal of new attributes for a topic. Topics that Kafka clients create have no schema.

import { updateView } from "./url_state.js";
import { callApi } from "./api.js";
import { make, select } from "./dom.js";
import { describeError, describeFailure } from "./forms.js";
import { pluralize } from "./format.js";

const TYPES = ["long", "double", "string", "boolean", "timestamp", "json"], NONE = ["", "not an attribute"], TEXT_NUMBERS = "schema.text.numbers";

/** Return the choices for a proposed declaration. Another type would drop its path, if it has one. */
const listChoices = (declaration) => [...[...new Set([declaration, ...(declaration.includes(" from ") ? [] : TYPES)])].map((one) => [one, one]), NONE];

function explainNoFields({ sampled, unreadable, unreadable_cause: cause }) {
  if (!sampled) return "The topic has no records yet.";
  if (unreadable === sampled) return `The newest ${pluralize(sampled, "value")} ${sampled === 1 ? "is not a JSON object or a readable Avro or Protobuf record" : "are not JSON objects or readable Avro or Protobuf records"}. The last one: ${cause}.`;
  return `No new attributes were found in the newest ${pluralize(sampled, "record")}.${unreadable ? ` ${unreadable} could not be read. The last one: ${cause}.` : ""}`;
}

/**
 * A panel that lists the fields of the values and turns them into attributes, which also apply to existing
 * records.
 */
export class AttributePicker {
  #path = ""; #box = make("div.box");

  constructor(label) {
    this.node = make("details.attributes.writes", { ontoggle: () => this.node.open && this.#loadFields() }, make("summary", { "data-key": "attributes" }, label), this.#box);
  }

  of(path) {
    if (path !== this.#path) this.node.open = false;
    this.#path = path;
    return this.node;
  }

  async #loadFields() {
    const path = this.#path, errorText = make("p.refusal", { role: "alert" });
    this.#box.replaceChildren(make("p.quiet", {}, "reading the newest records…"));
    try {
      const proposal = await callApi(`${path}/proposal`, { isRecorded: false });
      const shown = proposal.attributes.map((one) => [one.name, one.declaration]), schema = new Map(shown);
      if (path !== this.#path) return;
      if (!shown.length) return this.#box.replaceChildren(make("p", {}, explainNoFields(proposal)));
      const applySchema = async () => {
        const requested = Object.fromEntries([...schema].filter(([, type]) => type));
        try {
          const settings = {};
          if (proposal.value_format) settings["value.format"] = proposal.value_format;
          if (proposal.lists_latest) settings["sql.latest.listed"] = "true";
          // A long that the user has left as proposed widens with its first fraction.
          const guessed = shown.filter(([name, type]) => type.startsWith("long") && schema.get(name) === type).map(([name]) => name);
          if (guessed.length) settings["schema.guessed"] = JSON.stringify(guessed);
          const { configs } = await callApi(path, { method: "PATCH", body: { schema: requested, configs: settings } });
          const marked = proposal.text_numbers.filter((name) => schema.get(name).startsWith("string"));
          if (marked.length) await callApi(path, { method: "PATCH", body: { configs: { [TEXT_NUMBERS]: JSON.stringify([...JSON.parse(configs[TEXT_NUMBERS] ?? "[]"), ...marked]) } } });
          updateView({});
        } catch (error) {
          errorText.textContent = describeError(error);
        }
      };
      this.#box.replaceChildren(make("p", {}, "Attributes can be plotted, filtered and aggregated, also in existing records. No record is modified."),
        make("div.line", {}, shown.map(([name, type]) => select(name, listChoices(type), type, (picked) => schema.set(name, picked)))),
        proposal.omitted > 0 && make("p.quiet", {}, `${pluralize(proposal.omitted, "further field")} cannot become attributes, because of their names or the limit on attributes.`) || "",
        ...proposal.notes.map((note) => note.split("\n")).map(([text, command]) => make("p.quiet", {}, text, " ", command && make("code", {}, command))),
        make("button.main", { type: "button", onclick: applySchema }, "Add as attributes"), errorText,
        proposal.time && make("p.quiet", {}, `${proposal.time.path} looks like the event time. To use it for new records, run `, make("code", {}, proposal.time.command)) || "");
    } catch (error) {
      this.#box.replaceChildren(make("p.refusal", { role: "alert" }, describeFailure(error)));
    }
  }
}
