// The fields of the dialog that adds ACLs, either as a role or one operation at a time.

import { make } from "./dom.js";
import { choiceInput, field, textInput } from "./forms.js";

const CLUSTER_NAME = "kafka-cluster";
/** The operations that are checked for each resource type. */
const OPERATIONS = {
  topic: ["all", "read", "write", "create", "delete", "alter", "describe", "describe_configs", "alter_configs"],
  group: ["all", "read", "delete", "describe"],
  cluster: ["all", "create", "delete", "alter", "describe", "describe_configs", "alter_configs", "cluster_action", "idempotent_write"],
  transactional_id: ["all", "write", "describe"],
};
export const RESOURCE_TYPES = Object.keys(OPERATIONS);
const ROLES = [["producer", "Producer"], ["consumer", "Consumer"], ["administrator", "Administrator"], ["custom", "Custom"]];

export const formatResourceType = (type) => type.replaceAll("_", " ");
/** Format an operation as Kafka's tools do, such as DescribeConfigs. */
export const formatOperation = (operation) => operation.replace(/(?:^|_)(.)/g, (_, letter) => letter.toUpperCase());

function formatResource({ resource_type: type, name, pattern }) {
  if (type === "cluster") return "the cluster";
  if (pattern === "prefixed") return `every ${formatResourceType(type)} that starts with ${name}`;
  return name === "*" ? `every ${formatResourceType(type)}` : `${formatResourceType(type)} ${name}`;
}

export const formatAcl = (acl) => `${acl.permission} ${acl.principal} ${formatOperation(acl.operation)} on ${formatResource(acl)}${acl.host === "*" ? "" : ` from ${acl.host}`}`;

/** Show or hide a group of fields. Hidden fields are disabled, so that the browser does not require them. */
const setShown = (fieldset, isShown) => Object.assign(fieldset, { hidden: !isShown, disabled: !isShown });

function resourceFields(label) {
  const name = textInput({ required: true }), pattern = choiceInput([["literal", "exact name"], ["prefixed", "prefix"]], { "aria-label": `match ${label.toLowerCase()} by` });
  return { node: make("fieldset.pair", {}, field(label, name, "* matches every name."), field("Match", pattern)), read: () => ({ name: name.value, pattern: pattern.value }) };
}

/** Return {node, read}, where `read()` returns the ACLs that the fields describe. `onInput` is called after each edit. */
export function aclFields({ principal: givenPrincipal, role: givenRole, onInput }) {
  const principal = textInput({ required: true, value: givenPrincipal }), host = textInput({ required: true, value: "*" }), role = choiceInput(ROLES);
  const type = choiceInput(RESOURCE_TYPES.map((one) => [one, formatResourceType(one)]), { oninput: () => drawOperations() }), permission = choiceInput(["allow", "deny"]);
  const topic = resourceFields("Topic"), group = resourceFields("Group"), resource = resourceFields("Resource name");
  const kind = make("fieldset.pair", {}, field("Resource type", type), field("Permission", permission)), operations = make("fieldset.checks");
  role.value = givenRole;

  function drawOperations() {
    operations.replaceChildren(make("legend", {}, "Operations"), ...OPERATIONS[type.value].map((value) => make("label", {}, make("input", { type: "checkbox", value }), ` ${formatOperation(value)}`)));
  }

  function showFieldsOfRole() {
    setShown(topic.node, ["producer", "consumer"].includes(role.value));
    setShown(group.node, role.value === "consumer");
    [kind, operations].forEach((one) => setShown(one, role.value === "custom"));
    setShown(resource.node, role.value === "custom" && type.value !== "cluster");
  }

  function read() {
    const common = { principal: principal.value.includes(":") ? principal.value : `User:${principal.value}`, host: host.value, permission: role.value === "custom" ? permission.value : "allow" };
    const grant = (resourceType, target, granted) => granted.map((operation) => ({ ...common, resource_type: resourceType, operation, ...(resourceType === "cluster" ? { name: CLUSTER_NAME, pattern: "literal" } : target) }));
    if (role.value === "producer") return grant("topic", topic.read(), ["write", "describe", "create"]);
    if (role.value === "consumer") return [...grant("topic", topic.read(), ["read", "describe"]), ...grant("group", group.read(), ["read"])];
    if (role.value === "administrator") return RESOURCE_TYPES.flatMap((one) => grant(one, { name: "*", pattern: "literal" }, ["all"]));
    return grant(type.value, resource.read(), [...operations.querySelectorAll(":checked")].map((one) => one.value));
  }

  const warning = make("div", { "aria-live": "polite" });
  function warnOfType() {
    const text = principal.value, isUser = !text.includes(":") || text.startsWith("User:");
    warning.replaceChildren(isUser ? "" : make("p.caution", {}, `This principal does not have the type User, so it matches no client. For a user with this name, write User:${text}.`));
  }

  drawOperations();
  showFieldsOfRole();
  warnOfType();
  const node = make("div.block", { oninput: () => { showFieldsOfRole(); warnOfType(); onInput(); } },
    make("div", {}, make("div.pair", {}, field("Principal", principal, "alice, User:alice, or User:* for everyone."), field("Role", role)), warning),
    topic.node, group.node, kind, resource.node, operations, field("Host", host, "One IP address, or * for all."));
  return { node, read };
}
