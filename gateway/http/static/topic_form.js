// The form for a new topic. An API error is shown next to the field that caused it.

import { make } from "./dom.js";

const TYPES = ["long", "double", "string", "boolean", "timestamp"], DAY = 864e5;
const RETENTION_OPTIONS = [["", "node default"], ["-1", "forever"], [1, "1 day"], [7, "7 days"], [30, "30 days"], [365, "1 year"]];
const FIELDS = { TOPIC_ALREADY_EXISTS: "name", INVALID_TOPIC_EXCEPTION: "name", INVALID_PARTITIONS: "partitions", INVALID_REPLICATION_FACTOR: "replicas", INVALID_CONFIG: "settings", POLICY_VIOLATION: "settings" };

export class TopicForm {
  #errors = {};
  #rows = make("tbody");

  /** With `hasSchema`, the user enters the attributes here instead of taking them from a file. */
  constructor({ name = "", hasSchema }) {
    this.name = make("input", { name: "name", value: name, required: true, maxlength: 249, spellcheck: "false", autocomplete: "off", autocapitalize: "none" });
    this.partitions = make("input", { type: "number", name: "partitions", min: 1, max: 10000, placeholder: "default" });
    this.replicas = make("input", { type: "number", name: "replicas", min: 1, max: 99, placeholder: "default" });
    this.keep = make("select", { name: "keep" }, RETENTION_OPTIONS.map(([value, text]) => make("option", { value }, text)));
    this.settings = make("textarea", { name: "settings", rows: 3, spellcheck: "false", placeholder: "max.message.bytes=2000000" });
    this.node = make("div.fields-of-topic", {},
      make("div.line", {}, this.#field("name", "name", this.name), this.#field("partitions", "partitions", this.partitions), this.#field("replicas", "replicas", this.replicas), this.#field("keep", "retention", this.keep)),
      hasSchema && this.#schema(),
      make("details.more", {}, make("summary", {}, "More settings"), this.#field("settings", "one name=value per line", this.settings)));
  }

  #field(name, label, input) {
    this.#errors[name] = make("span.refusal", { role: "alert", id: `refusal-${name}` });
    input.setAttribute("aria-describedby", `refusal-${name}`);
    return make("div.field", {}, make("label", {}, label, input), this.#errors[name]);
  }

  #schema() {
    this.#errors.schema = make("p.refusal", { role: "alert" });
    this.#add();
    return make("div.schema", {}, make("h3", {}, "Attributes"),
      make("p.quiet", {}, "Attributes are fields of the JSON values that can be plotted, filtered and aggregated. They are optional: SQL also reads undeclared fields, and you can add attributes later."),
      make("table", {}, make("thead", {}, make("tr", {}, ["name", "type", "pre-aggregate"].map((text) => make("th", { scope: "col" }, text)))), this.#rows),
      make("button", { type: "button", onclick: () => this.#add().focus() }, "Add attribute"), this.#errors.schema);
  }

  #add() {
    const index = this.#rows.children.length + 1, name = make("input", { "aria-label": `attribute ${index}`, spellcheck: "false", autocapitalize: "none" });
    this.#rows.append(make("tr", {}, make("td", {}, name),
      make("td", {}, make("select", { "aria-label": `type of attribute ${index}` }, TYPES.map((type) => make("option", { value: type }, type)))),
      make("td", {}, make("input", { type: "checkbox", "aria-label": `pre-aggregate attribute ${index}` }))));
    return name;
  }

  /**
   * Build the request body. `found` is the {schema, aggregates} of a file. Throw {field, message} if the input is
   * invalid.
   */
  toRequest(found = this.#readSchema()) {
    const configs = {};
    for (const line of this.settings.value.split("\n").map((one) => one.trim()).filter(Boolean)) {
      const [, name, value] = /^([^=\s]+)\s*=\s*(.*)$/.exec(line) ?? [];
      if (!name) throw Object.assign(new Error(`Invalid setting "${line}". Use name=value.`), { field: "settings" });
      configs[name] = value;
    }
    if (this.keep.value) configs["retention.ms"] = String(this.keep.value === "-1" ? -1 : Number(this.keep.value) * DAY);
    const numbers = Object.entries({ partitions: this.partitions, replication_factor: this.replicas }).filter(([, input]) => input.value).map(([name, input]) => [name, Number(input.value)]);
    const { schema, aggregates } = found;
    return { name: this.name.value.trim(), ...Object.fromEntries(numbers), configs, ...(Object.keys(schema).length ? { schema, aggregates } : {}) };
  }

  #readSchema() {
    const rows = [...this.#rows.children].map((row) => [...row.querySelectorAll("input, select")]).filter(([name]) => name.value.trim());
    return {
      schema: Object.fromEntries(rows.map(([name, type]) => [name.value.trim(), type.value])),
      aggregates: rows.filter(([, , isSummed]) => isSummed.checked).map(([name]) => name.value.trim()),
    };
  }

  /** Show an error next to its field. Return false if no field matches. */
  showError(error) {
    this.clear();
    const field = error.field ?? FIELDS[error.title] ?? (error.title === "INVALID_REQUEST" && this.#errors.schema ? "schema" : null);
    if (!field || !this.#errors[field]) return false;
    this.#errors[field].textContent = error.message;
    if (field === "settings") this.node.querySelector("details").open = true;
    this[field]?.setAttribute("aria-invalid", "true");
    this[field]?.focus();
    return true;
  }

  clear() {
    Object.values(this.#errors).forEach((one) => { one.textContent = ""; });
    this.node.querySelectorAll("[aria-invalid]").forEach((one) => one.removeAttribute("aria-invalid"));
  }
}
