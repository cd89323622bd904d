// Shows the node's proposal of a schema for a topic without one. Topics that Kafka clients create have no schema.

import { updateView } from "./url_state.js";
import { callApi } from "./api.js";
import { make, select } from "./dom.js";
import { pluralize } from "./format.js";

const FIELDS_MAX = 30, TYPES = ["long", "double", "string", "boolean", "timestamp", "json"], NONE = ["", "not an attribute"];

/** Return the choices for a proposed declaration. Another type would drop its path, if it has one. */
const listChoices = (declaration) => [...[...new Set([declaration, ...(declaration.includes(" from ") ? [] : TYPES)])].map((one) => [one, one]), NONE];

function explainNoFields({ sampled, unreadable_cause: cause }) {
  if (!sampled) return "The topic has no records yet.";
  return `The newest ${pluralize(sampled, "value")} ${cause ? `are not JSON objects or readable Avro or Protobuf records. The last one: ${cause}` : "have no fields"}.`;
}

/**
 * A panel that lists the fields of the values and turns them into attributes, which also apply to existing
 * records.
 */
export class AttributePicker {
  #path = ""; #box = make("div.box");
  node = make("details.attributes", { ontoggle: () => this.node.open && this.#loadFields() }, make("summary", { "data-key": "attributes" }, "Plot fields of the values"), this.#box);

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
      const found = proposal.attributes.map((one) => [one.name, one.declaration]), shown = found.slice(0, FIELDS_MAX), schema = new Map(shown);
      if (path !== this.#path) return;
      if (!shown.length) return this.#box.replaceChildren(make("p", {}, explainNoFields(proposal)));
      const applySchema = async () => {
        const requested = Object.fromEntries([...schema].filter(([, type]) => type));
        try {
          await callApi(path, { method: "PATCH", body: { schema: requested, configs: proposal.value_format ? { "value.format": proposal.value_format } : {} } });
          updateView({});
        } catch (error) {
          errorText.textContent = error.message;
        }
      };
      this.#box.replaceChildren(make("p", {}, "Attributes can be plotted, filtered and aggregated, also in existing records. No record is modified."),
        make("div.line", {}, shown.map(([name, type]) => select(name, listChoices(type), type, (picked) => schema.set(name, picked)))),
        found.length > shown.length && make("p.quiet", {}, `and ${found.length - shown.length} more, which you can add with "timesplit topics propose"`) || "",
        make("button.main", { type: "button", onclick: applySchema }, "Add as attributes"), errorText,
        proposal.time && make("p.quiet", {}, `${proposal.time.path} looks like the event time. To use it for new records, run `, make("code", {}, proposal.time.command)) || "");
    } catch (error) {
      this.#box.replaceChildren(make("p.refusal", { role: "alert" }, error.message));
    }
  }
}
