// SQL tokenizer for syntax highlighting, completion and parameter substitution, and quoting of names.

const WORDS = new Set(`all and as asc asof between by case cast count cross date desc describe distinct else end exists explain extract false
  filter first following from full group having ilike in inner intersect interval is join last left like limit not null nulls offset on or
  order outer over partition preceding qualify range right rows sample select semi show summarize table tables then true unbounded union
  unnest using values when where window with create drop if materialized replace view`.split(/\s+/));
// The keywords that DuckDB restricts as names, and the functions that it calls without parentheses.
const RESERVED = new Set(`
  all analyse analyze and anti any array as asc asof asymmetric at authorization between bigint binary bit boolean both
  by case cast char character check coalesce collate collation column columns concurrently constraint create cross
  current_catalog current_date current_role current_schema current_time current_timestamp current_user dec decimal
  default deferrable desc describe distinct do else end except exists extract false fetch float for foreign freeze from
  full generated glob group grouping grouping_id having ilike in initially inner inout int integer intersect interval
  into is isnull join lambda lateral leading left like limit localtime localtimestamp map national natural nchar none
  not notnull null nullif numeric offset on only or order out outer overlaps overlay pivot pivot_longer pivot_wider
  placing position positional precision primary qualify real references returning right row select semi session_user
  setof show similar smallint some struct substring summarize symmetric table tablesample then time timestamp to
  trailing treat trim true try_cast tuple union unique unpack unpivot user using values varchar variadic verbose when
  where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot
  xmlserialize xmltable`.split(/\s+/));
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

/** Quote the name of a table or column, if necessary. */
export const quoteIdentifier = (name) => (/^[a-z_]\w*$/i.test(name) && !RESERVED.has(name.toLowerCase()) ? name : `"${name.replaceAll('"', '""')}"`);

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

/** Return "create", "drop" or "refresh" for the statement of a materialized view, and otherwise null. */
export function findChangeVerb(statement) {
  const verb = mayChange(statement) && tokenize(statement).find(([kind]) => kind === "keyword" || kind === "name")?.[1].toLowerCase();
  return ["create", "drop", "refresh"].includes(verb) ? verb : null;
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
