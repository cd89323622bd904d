// SQL tokenizer for syntax highlighting, completion and parameter substitution.

const WORDS = new Set(`all and as asc asof between by case cast count cross date desc describe distinct else end exists explain extract false
  filter first following from full group having ilike in inner intersect interval is join last left like limit not null nulls offset on or
  order outer over partition preceding qualify range right rows sample select semi show summarize table tables then true unbounded union
  unnest using values when where window with create drop if materialized replace view`.split(/\s+/));
export const KEYWORDS = ["select", "from", "where", "group by", "order by", "limit", "having", "interval", "between", "asof join", "join", "with", "explain", "distinct", "desc"];
export const FUNCTIONS = {
  avg: "mean", count: "number of rows", sum: "sum", min: "minimum", max: "maximum", median: "middle value", stddev: "standard deviation", quantile_cont: "percentile",
  arg_min: "value at the minimum", arg_max: "value at the maximum", first: "first value", last: "last value", time_bucket: "time windows",
  date_trunc: "hour, day, month", date_bin: "time windows", now: "current time", round: "round to digits", lag: "previous row", lead: "next row",
  row_number: "number", coalesce: "first non-null value", epoch_ms: "milliseconds",
};
const TOKENS = [
  ["comment", /--[^\n]*|\/\*[\s\S]*?(?:\*\/|$)/y], ["text", /'(?:[^']|'')*(?:'|$)/y], ["name", /"(?:[^"]|"")*(?:"|$)/y], ["value", /\$\w+/y],
  ["number", /\d+(?:\.\d+)?(?:e[+-]?\d+)?/iy], ["word", /[\p{L}_][\p{L}\p{N}_]*/uy], ["other", /\s+|[^]/uy],
];

/**
 * Split a statement into [kind, text] tokens that add up to the statement. A word is a keyword, a function or a name.
 */
export function tokenize(statement) {
  const found = [];
  for (let at = 0; at < statement.length;) {
    for (const [kind, pattern] of TOKENS) {
      pattern.lastIndex = at;
      const text = pattern.exec(statement)?.[0];
      if (!text) continue;
      at += text.length;
      const isWord = kind === "word", isCall = isWord && /^\s*\(/.test(statement.slice(at, at + 20));
      found.push([isWord ? (isCall && !/^(in|over|filter|using|values|by|and|or|on|not|as|from|where)$/i.test(text) ? "function" : WORDS.has(text.toLowerCase()) ? "keyword" : "name") : kind, text]);
      break;
    }
  }
  return found;
}

/** Return whether a statement may change a materialized view. This must not depend on tokenizing exactly as the node does. */
export const mayChange = (statement) => [/\bmaterialized\b/i, /\bview\b/i].every((word) => word.test(statement));

/** Return "create" or "drop" for the statement of a materialized view, and otherwise null. */
export function findChangeVerb(statement) {
  const verb = mayChange(statement) && tokenize(statement).find(([kind]) => kind === "keyword")?.[1].toLowerCase();
  return verb === "create" || verb === "drop" ? verb : null;
}

/** Return the known parameters that the statement uses. */
export function usedParameters(statement, known) {
  const named = new Set(tokenize(statement).filter(([kind]) => kind === "value").map(([, text]) => text.slice(1)));
  return Object.fromEntries(Object.entries(known).filter(([name]) => named.has(name)));
}

/** Replace the parameters in a statement with their values, for use in a link. */
export function inlineParameters(statement, known) {
  return tokenize(statement).map(([kind, text]) => (kind === "value" && text.slice(1) in known ? `TIMESTAMPTZ '${known[text.slice(1)]}'` : text)).join("");
}
