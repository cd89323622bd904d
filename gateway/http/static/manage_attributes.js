// Lists, adds, changes and removes the attributes of a topic.

import { updateView } from "./url_state.js";
import { callApi } from "./api.js";
import { AttributePicker } from "./attributes.js";
import { confirmAction, showFormDialog } from "./confirm.js";
import { make, render } from "./dom.js";
import { dataTable, field, textInput } from "./forms.js";
import { TopicWarnings } from "./warnings.js";

const TYPES = ["long", "double", "string", "boolean", "timestamp", "timestamp(s)", "timestamp(us)", "timestamp(ns)", "json"];
const LISTS = { aggregates: " pre-aggregate this number, for faster charts", indexes: " index it, for faster lookups by value" };

const getDeclaration = (topic, key) => (Object.hasOwn(topic.bindings, key) ? topic.bindings : topic.declarations)[key];

/** Add an attribute, or change the one called `key`. */
async function edit(path, topic, key) {
  const isNew = key === undefined, name = textInput({ required: true, value: key }), declaration = textInput({ required: true, list: "attribute-types", value: isNew ? "" : getDeclaration(topic, key) });
  const boxes = Object.keys(LISTS).map((list) => [list, make("input", { type: "checkbox", checked: topic[list].includes(key) })]);
  const run = async () => {
    // The API replaces each list as a whole, so start from the current one.
    const current = await callApi(path, { isRecorded: false }), target = key ?? name.value.trim(), body = { schema: { [target]: declaration.value.trim() } };
    if (isNew && Object.hasOwn(current.declarations, target)) throw new Error(`The attribute ${target} already exists. Change it in the table, or choose another name.`);
    for (const [list, { checked }] of boxes) {
      if (checked !== current[list].includes(target)) body[list] = checked ? [...current[list], target] : current[list].filter((one) => one !== target);
    }
    const { warnings = [] } = await callApi(path, { method: "PATCH", body });
    return [`The attribute ${target} was ${isNew ? "added" : "changed"}.`, ...warnings].join(" ");
  };
  await showFormDialog({ title: isNew ? "Add an attribute" : `Change attribute ${key}`, action: isNew ? "Add" : "Save", run },
    isNew && field("name", name, "A field of the values, such as price or customer.id"),
    field("declaration", declaration, ["A type, such as ", make("code", {}, "double"), ". It can have a path (", make("code", {}, "string from _headers.source"), "), a column name (", make("code", {}, "long as quantity"), ") or a formula (", make("code", {}, "double = price * qty"), ")."]),
    make("datalist", { id: "attribute-types" }, TYPES.map((value) => make("option", { value }))), boxes.map(([list, box]) => make("label", {}, box, LISTS[list])),
    !isNew && make("p.quiet", {}, "The change also applies to stored records. Values that do not fit the type are null in queries."));
  updateView({});
}

async function remove(path, key) {
  await confirmAction({
    title: `Remove attribute ${key}?`, action: "Remove", run: () => callApi(path, { method: "PATCH", body: { schema: { [key]: null } } }),
    text: ["Its column disappears from queries and from the Parquet files, with its index and its pre-aggregated values. Queries and apps that use it will fail.", "The records are not changed, so you can add the attribute again."],
  });
  updateView({});
}

export function openAttributes({ path, topic: { is_materialized: isFixed } }) {
  const table = make("div.declared"), picker = new AttributePicker("Propose attributes from the records"), warnings = new TopicWarnings();
  let topic = null, drawn = "";
  const button = (text, key, onclick) => make("button.writes", { type: "button", "aria-label": `${text} ${key}`, "data-key": `${text} ${key}`, onclick }, text);
  const columns = [
    { name: "attribute", cell: (key) => key }, { name: "declaration", cell: (key) => make("code", {}, getDeclaration(topic, key)) },
    { name: "pre-aggregated", cell: (key) => (topic.aggregates.includes(key) && make("span", { "data-label": "pre-aggregated" }, "yes")) }, { name: "indexed", cell: (key) => (topic.indexes.includes(key) && make("span", { "data-label": "indexed" }, "yes")) },
    { name: "", isRight: true, cell: (key) => !isFixed && [button("Change", key, () => edit(path, topic, key)), button("Remove", key, () => remove(path, key))] },
  ];
  return {
    node: make("div.block", {}, make("p.quiet", {}, isFixed ? "The query of a materialized view determines its attributes." : "Attributes are the fields of the records that you can plot, filter and aggregate. Changing them never changes a record."), warnings.node, table,
      !isFixed && [make("div", {}, make("button.writes", { type: "button", "data-key": "add attribute", onclick: () => edit(path, topic) }, "Add attribute…")), picker.of(path)]),
    refresh(context) {
      ({ topic } = context);
      warnings.refresh(context);
      if (drawn === (drawn = JSON.stringify([topic.declarations, topic.bindings, topic.aggregates, topic.indexes]))) return;
      picker.node.open = false;
      render(table, dataTable("attributes", columns, Object.keys(topic.declarations), "This topic has no attributes."));
    },
  };
}
