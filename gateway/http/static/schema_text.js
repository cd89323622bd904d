// Displays the text of a schema, and the difference between two versions.

import { make } from "./dom.js";
import { pluralize } from "./format.js";
import { diffLines, foldUnchanged } from "./text_diff.js";

const CONTEXT_LINES = 4, DIFF_LINES_MAX = 5_000, INDENT_LEVELS_MAX = 40;
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
const SIGNS = { same: "  ", added: "+ ", removed: "- " }, TAGS = { same: "span", added: "ins", removed: "del" };

/** Indent JSON token by token. Parsing it would round large numbers and move numeric keys to the front. */
function indentJson(text) {
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.max(0, Math.min(depth, INDENT_LEVELS_MAX)))}`;
  return (text.match(JSON_TOKEN) ?? []).map((token) => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    if (token === "{" || token === "[" || token === ",") return token + newline();
    if (token === "}" || token === "]") return newline() + token;
    return token === ":" ? ": " : token;
  }).join("");
}

/** Format a version as the registry returns it. Protobuf text is already formatted. */
export const formatSchema = ({ schema, schemaType }) => (schemaType === "PROTOBUF" ? schema.trimEnd() : indentJson(schema));

const textBox = (label, ...content) => make("pre.schema-text", { tabindex: 0, role: "region", "aria-label": label, "data-key": "schema text" }, content);

export const drawSchema = (version) => textBox(`schema of version ${version.version}`, formatSchema(version));

/** Return the lines to compare. References are included, because two versions may differ only in them. */
const toLines = (version) => [...formatSchema(version).split("\n"), ...(version.references ?? []).map((one) => `reference ${one.name}: ${one.subject}, version ${one.version}`)];

export function drawDiff(before, after) {
  const lines = diffLines(toLines(before), toLines(after)), count = (kind) => lines.filter((one) => one.kind === kind).length;
  const title = `from version ${before.version} to version ${after.version}`, folded = foldUnchanged(lines, CONTEXT_LINES);
  const drawLine = ({ kind, text, count: skipped }) => (kind === "skipped" ? make("span.quiet", {}, `  ⋯ ${pluralize(skipped, "unchanged line")}\n`) : make(TAGS[kind], {}, `${SIGNS[kind]}${text}\n`));
  return [make("p.quiet", {}, `${pluralize(count("added"), "line")} added and ${count("removed")} removed ${title}`),
    textBox(`changes ${title}`, folded.slice(0, DIFF_LINES_MAX).map(drawLine)),
    folded.length > DIFF_LINES_MAX && make("p.quiet", {}, `The last ${pluralize(folded.length - DIFF_LINES_MAX, "line")} of the comparison are not shown.`)];
}
