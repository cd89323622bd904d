// Builds filter conditions for the API's `where` parameter.

import { quoteName } from "./api.js";

/** Format a record's value as a literal in a condition. */
export const literal = (value) => (typeof value === "string" ? `'${value.replaceAll("'", "''")}'` : String(value));

/** Empty all quoted texts and names, so that their contents are not taken for syntax. */
const withoutQuoted = (text) => text.replace(/'(?:[^']|'')*'|"(?:[^"]|"")+"/g, (quoted) => quoted[0].repeat(2));

/** Return whether a filter has an `or` outside all parentheses. */
function isDisjunction(where) {
  let depth = 0;
  for (const token of withoutQuoted(where).toLowerCase().match(/[()]|[\p{L}\p{N}_.[\]-]+/gu) ?? []) {
    if (token === "or" && depth === 0) return true;
    depth += token === "(" ? 1 : token === ")" ? -1 : 0;
  }
  return false;
}

/** Join a filter, which may be empty, and a condition with `and`, which binds more tightly than `or`. */
const restrict = (where, condition) => (where ? `${isDisjunction(where) ? `(${where})` : where} and ${condition}` : condition);

/** Restrict an existing filter by a comparison. */
export const addCondition = (where, name, operator, value) => restrict(where, `${quoteName(name)}${operator}${literal(value)}`);

/** Restrict query parameters to late records. */
export const onlyLate = ({ where, ...params }) => ({ ...params, where: restrict(where, "_late=true") });

// A list must begin with a complete value, so that a phrase such as "logged in (admin)" is searched for as text.
const CONDITION = /[<>=]|\S\s+in\s*\(\s*(?:''|[+-]?[\d.]+(?:e[+-]?\d+)?|true|false|null)\s*[,)]/i;
// A phrase such as "user is null" is a condition only if it begins with a column.
const COLUMN_TEST = /^(?:[(\s]|not\b)*(?:_(?:ts|partition|offset|key|late)|"((?:[^"]|"")+)"|([^\s(]+))\s+(?:is\s+(?:not\s+)?null|(?:not\s+)?between)\b/i;

/** Return whether the user's input is a condition rather than text to search for. */
export function isCondition(text, columns) {
  const test = COLUMN_TEST.exec(text), attribute = test?.[1]?.replaceAll('""', '"') ?? test?.[2];
  return (test !== null && (!attribute || Object.hasOwn(columns ?? {}, attribute))) || CONDITION.test(text.replace(/'(?:[^']|'')*'/g, "''"));
}
