// The tree of topics and fields beside the SQL editor. Attributes come with the topic list. Undeclared fields are
// sampled by the node when a topic is expanded, and forgotten when it is collapsed.

import { LoginRequiredError, callApi, logIfBug, topicPath } from "./api.js";
import { make, whenPointerReleased } from "./dom.js";
import { findOperation } from "./field_roles.js";
import { pluralize } from "./format.js";
import { quoteIdentifier } from "./sql.js";

const ROWS_MAX = 1_000;
const RECORD_COLUMNS = { _ts: "timestamp", _key: "bytes", _value: "bytes", _headers: "list", _partition: "long", _offset: "long" };

const toFields = (columns) => Object.entries(columns).map(([name, type]) => ({ name, type }));

/** Return a text that changes when a topic's sample is certainly out of date. */
const getSampleKey = (topic) => `${topic.topic_id} ${JSON.stringify(topic.declarations)} ${topic.offsets.some((log) => log?.[1] > 0)}`;

/** Convert a proposal to {fields, note}, with the fields that SQL can read without a declaration. */
function readProposal({ attributes, omitted, value_format: format }) {
  if (format) return { fields: [], note: `Set value.format=${format} to query the fields of this topic.` };
  // A name with `from` exists only once it is declared.
  const fields = attributes.filter(({ declaration }) => !declaration.includes(" from "))
    .map(({ name, declaration }) => ({ name, type: declaration.split(/[ (]/)[0], isUndeclared: true }));
  return { fields, note: omitted ? `The list omits ${pluralize(omitted, "field")}.` : "" };
}

export class FieldTree {
  #filter; #list; #insert; #onFail;
  #topics = []; #selectedName = null; #rows = []; #activeKey = null; #drawnKey = "";
  /** The expanded topics by name, each as {key, request, fields, note}. */
  #samples = new Map();

  /** `insert(text)` is called with the quoted name that the user has picked. */
  constructor({ insert, onFail }) {
    this.#insert = insert;
    this.#onFail = onFail;
    this.#filter = make("input", {
      type: "search", placeholder: "Filter tables and fields", "aria-label": "filter tables and fields", spellcheck: "false", autocomplete: "off",
      oninput: () => this.#drawFromTop(),
      onkeydown: (event) => {
        if (event.key !== "ArrowDown") return;
        event.preventDefault();
        this.#list.focus();
      },
    });
    this.#list = make("ul", { role: "tree", tabindex: 0, "aria-label": "tables and fields", onkeydown: (event) => this.#onKey(event) });
    this.node = make("div.panel.field-tree", {}, this.#filter, this.#list);
  }

  /** Show the topics. The selected one comes first, and is expanded when it becomes selected. */
  refresh({ topics, topic: selected }) {
    const isOtherTopic = selected.name !== this.#selectedName;
    this.#topics = [selected, ...topics.filter((one) => one.name !== selected.name)];
    for (const [name, { key }] of [...this.#samples]) {
      const topic = topics.find((one) => one.name === name);
      if (!topic || (isOtherTopic && name === this.#selectedName)) this.#collapse(name);
      else if (key !== getSampleKey(topic)) this.#expand(topic);
    }
    this.#selectedName = selected.name;
    if (!isOtherTopic) return this.#draw();
    this.#expand(selected);
    return this.#drawFromTop();
  }

  /** Return the known fields of a topic as [{name, type, isUndeclared}]. */
  listFields(topic) {
    return [...toFields(topic.columns), ...(this.#samples.get(topic.name)?.fields ?? []), ...toFields(RECORD_COLUMNS)];
  }

  close() { [...this.#samples.keys()].forEach((name) => this.#collapse(name)); }

  async #expand(topic) {
    this.#collapse(topic.name);
    const sample = { key: getSampleKey(topic), request: new AbortController(), fields: [], note: "Looking for undeclared fields…" };
    this.#samples.set(topic.name, sample);
    try {
      Object.assign(sample, readProposal(await callApi(`${topicPath(topic.name)}/proposal`, { signal: sample.request.signal })));
    } catch (error) {
      if (error.name === "AbortError") return;
      if (error instanceof LoginRequiredError) this.#onFail(error);
      logIfBug(error);
      sample.note = error.status === 403 ? "You need the Read permission to query this topic." : `Undeclared fields could not be listed. ${error.message}`;
    }
    this.#draw();
  }

  #collapse(name) {
    this.#samples.get(name)?.request.abort();
    this.#samples.delete(name);
  }

  #toggle(name) {
    const topic = this.#topics.find((one) => one.name === name);
    if (!topic || this.#samples.has(name)) this.#collapse(name);
    else this.#expand(topic);
    this.#draw();
  }

  /** Return the visible rows. A row is a topic, or has a `parent` and is a field or a `note`. */
  #listRows() {
    const text = this.#filter.value.trim().toLowerCase(), matches = ({ name }) => name.toLowerCase().includes(text);
    const rows = this.#topics.flatMap((topic) => {
      const parent = topic.name, sample = this.#samples.get(parent);
      const fields = !matches(topic) ? this.listFields(topic).filter(matches) : sample ? this.listFields(topic) : [];
      if (!matches(topic) && !fields.length) return [];
      // A sum over Debezium's changes counts a row once for each update, so the table of current rows comes first.
      if (sample && findOperation(this.listFields(topic).map(({ name }) => name))) fields.unshift(...[{ name: `${parent}.__latest`, type: "table of current rows" }].filter(matches));
      return [
        { key: parent, name: parent, isExpanded: fields.length > 0 },
        ...(sample?.note ? [{ key: `${parent}!`, parent, note: sample.note }] : []),
        ...fields.map((field) => ({ key: `${parent}/${field.name}`, parent, ...field })),
      ];
    });
    if (!rows.length) return [{ key: "!", note: "Nothing matches. Undeclared fields are searched only in expanded topics." }];
    return rows.length > ROWS_MAX ? [...rows.slice(0, ROWS_MAX), { key: "!", note: "Use the filter to see the rest." }] : rows;
  }

  #drawFromTop() {
    this.#activeKey = null;
    this.#draw();
    this.#list.scrollTop = 0;
  }

  #draw() {
    whenPointerReleased(this.#list, () => {
      this.#rows = this.#listRows();
      const key = JSON.stringify(this.#rows);
      if (key !== this.#drawnKey) this.#list.replaceChildren(...this.#rows.map((row, index) => this.#renderRow(row, index)));
      this.#drawnKey = key;
      this.#activate(this.#findIndex(this.#activeKey));
    });
  }

  #renderRow({ name, parent, note, type, isExpanded, isUndeclared }, index) {
    const common = { id: `field-${index}`, role: "treeitem", "aria-level": parent ? 2 : 1 };
    if (note) return make("li.quiet", { ...common, "aria-disabled": "true" }, note);
    const onclick = (event) => {
      this.#activate(index);
      if (event.target.matches(".expander")) this.#toggle(name);
      else this.#insert(quoteIdentifier(name));
    };
    return make("li", { ...common, "aria-expanded": !parent && String(isExpanded), title: `Insert ${quoteIdentifier(name)}`, onclick },
      !parent && make("i.expander", { "aria-hidden": "true", title: isExpanded ? "Hide the fields" : "Show the fields" }),
      make("span", {}, name), parent && make("small", {}, isUndeclared ? `${type}, undeclared` : type));
  }

  #findIndex(key) { return Math.max(0, this.#rows.findIndex((row) => row.key === key)); }

  /** Make a row the current one, and return its element. The list itself keeps the focus. */
  #activate(index) {
    const item = this.#list.children[index];
    this.#activeKey = this.#rows[index].key;
    this.#list.querySelector("[aria-selected]")?.removeAttribute("aria-selected");
    item.setAttribute("aria-selected", "true");
    this.#list.setAttribute("aria-activedescendant", item.id);
    return item;
  }

  #onKey(event) {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    const index = this.#findIndex(this.#activeKey), row = this.#rows[index], last = this.#rows.length - 1;
    const target = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: last, ArrowLeft: this.#findIndex(row.parent ?? row.key), ArrowRight: row.isExpanded ? index + 1 : index }[event.key];
    if (event.key === "Enter" && row.name) this.#insert(quoteIdentifier(row.name));
    else if ((event.key === "ArrowRight" && row.isExpanded === false) || (event.key === "ArrowLeft" && this.#samples.has(row.key))) this.#toggle(row.name);
    else if (target !== undefined) this.#activate(Math.min(last, Math.max(0, target))).scrollIntoView({ block: "nearest" });
    else return;
    event.preventDefault();
  }
}
