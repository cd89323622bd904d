// The Query screen: runs SQL with the selected time range as $from and $to, and shows the result as a chart and a
// table.

import { renderRejection, renderWarnings } from "./warnings.js";
import { updateView, view, viewUrl } from "./url_state.js";
import { LatestRequest, callApi, downloadQuery, fetchRows, fetchWithVerdict } from "./api.js";
import { fitColumn } from "./column_width.js";
import { confirmAction } from "./confirm.js";
import { announce, closeMenu, make, render, renderNull } from "./dom.js";
import { Editor } from "./editor.js";
import { FieldTree } from "./field_tree.js";
import { QueryChart } from "./query_chart.js";
import { buildExampleQuery } from "./query_example.js";
import { VirtualTable } from "./virtual_table.js";
import { FUNCTIONS, KEYWORDS, findChangeVerb, inlineParameters, mayChange, quoteIdentifier, tokenize, usedParameters } from "./sql.js";
import { formatIsoTime } from "./time.js";
import { toBaseName } from "./topic_names.js";
import { formatDuration, formatNumber, makeColumnFormatter, pluralize } from "./format.js";

const MAX_ROWS = 10_000, HISTORY_SIZE = 30, SAMPLE_SIZE = 200, FORMATS = ["csv", "parquet", "arrow"];
const TIME = /^\d{4}-\d\d-\d\d(?:T\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:\d\d)?)?$/;

export const isChartCollapsible = true, isChartBesideRows = true;

const history = {
  get all() { return JSON.parse(localStorage.getItem("queries") ?? "[]"); },
  add(text) { localStorage.setItem("queries", JSON.stringify([text, ...history.all.filter((one) => one !== text)].slice(0, HISTORY_SIZE))); },
};

/** Numbers beyond 2^53 arrive as strings. */
const isNumber = (value) => typeof value === "number" || (typeof value === "string" && /^-?[\d.]+(e\+?\d+)?$/.test(value) && Math.abs(value) > Number.MAX_SAFE_INTEGER);
const isTime = (value) => typeof value === "string" && TIME.test(value);
const getRangeKey = () => `${view.from} ${view.to}`;

/** Return the topics whose names, or the names of whose views, occur in a statement. */
function findNamedTopics(text, topics) {
  const names = new Set(tokenize(text).map(([, token]) => toBaseName(token.replaceAll('"', "").toLowerCase())));
  return topics.filter((topic) => names.has(topic.name.toLowerCase()));
}

/** Classify each result column as number, time, nested or text. */
function classifyColumns({ rows, names }) {
  return names.map((name) => {
    const values = rows.map((row) => row[name]).filter((value) => value !== null), isAll = (is) => values.length > 0 && values.slice(0, SAMPLE_SIZE).every(is);
    return { name, kind: isAll(isNumber) ? "number" : isAll(isTime) ? "time" : values.some((one) => typeof one === "object") ? "nested" : "text" };
  });
}

function makeColumn(rows, { name, kind }) {
  const values = rows.map((row) => row[name]).filter((value) => value !== null), formatAligned = makeColumnFormatter(values.filter((value) => typeof value === "number"));
  const format = (value) => (typeof value === "number" ? formatAligned(value) : typeof value === "object" ? JSON.stringify(value) : kind === "time" ? formatIsoTime(value) : String(value));
  const longest = values.reduce((best, value) => (typeof value !== "object" && String(value).length > String(best).length ? value : best), "");
  const texts = [longest, ...values.slice(0, SAMPLE_SIZE)].map(format), hasNulls = values.length < rows.length;
  return {
    name, isRight: kind === "number", width: fitColumn(name, hasNulls ? [...texts, "null"] : texts),
    text: (row) => (row[name] === null ? "null" : format(row[name])), node: (row) => (row[name] === null ? renderNull() : null),
  };
}

export function open({ own, tracks, below }, onFail) {
  let context = null, result = null, running = null, topicName = null, example = "", executed = null, failure = null;
  const chart = new QueryChart(tracks), exampleRequest = new LatestRequest(), editor = new Editor({ text: view.sql ?? "", getCompletions, run });
  const problem = make("p.refusal", { role: "alert" }), buttons = make("div.line"), summary = make("div.line"), grid = make("div.panel.table");
  const rows = new VirtualTable(grid, { label: "result rows", rowAt: (n) => result?.rows[n] ?? null });
  const tree = new FieldTree({ insert: (name) => editor.insert(name), onFail });
  const workbench = make("div.workbench", {}, editor.node, buttons, problem, tree.node);
  own.replaceChildren(workbench);
  below.replaceChildren(summary, grid);
  grid.hidden = true;

  const bounds = () => ({ from: new Date(Math.floor(context.span[0])).toISOString(), to: new Date(Math.ceil(context.span[1])).toISOString() });

  const readsSelectedTopic = (text) => findNamedTopics(text, [context.topic]).length > 0;

  function getCompletions(text) {
    const tables = findNamedTopics(text, context.topics);
    const columns = (tables.length ? tables : [context.topic]).flatMap((topic) => tree.listFields(topic));
    return [
      ...new Map(columns.map(({ name, type }) => [name, { word: quoteIdentifier(name), kind: type }])).values(),
      ...context.topics.map((topic) => ({ word: quoteIdentifier(topic.name), kind: "topic" })),
      ...["$from", "$to"].map((word) => ({ word, kind: "selected time range" })),
      ...Object.entries(FUNCTIONS).map(([word, kind]) => ({ word, kind })), ...KEYWORDS.map((word) => ({ word, kind: "" })),
    ];
  }

  function run() {
    const text = editor.text.trim();
    if (!text) return;
    updateView({ sql: text }, true);
    history.add(text);
    const verb = findChangeVerb(text);
    if (verb === "drop") confirmAction({ title: "Drop the materialized view?", action: "Drop", run: () => change(text), text: [text, "This deletes all of its rows, and cannot be undone."] });
    else if (verb) change(text).catch((error) => { if (error.status) problem.textContent = error.message; else onFail(error); });
    else execute(text);
  }

  /** Run a statement from a link or the history. One that may change something waits for the user. */
  function runIfQuery() {
    if (!mayChange(editor.text)) return run();
    return showNote("This statement has not been run, because it may change a materialized view. Check it, and press Run.");
  }

  function clearResult() {
    result = null;
    grid.hidden = true;
    workbench.classList.remove("other-topic");
    chart.clear();
    render(summary);
  }

  function showNote(text) {
    running?.abort();
    [running, failure, problem.textContent] = [null, null, ""];
    clearResult();
    render(summary, text && make("p", {}, text));
    announce(text);
    drawButtons();
  }

  /** Create, drop or refresh a materialized view. The node completes the statement in any case, so it cannot be stopped. */
  async function change(text) {
    showNote("Running…");
    const { meta } = await callApi("/sql", { method: "POST", body: { q: text } }).finally(() => showNote(""));
    showNote(["Done.", ...(meta.warnings ?? []).map((one) => one.message)].join(" "));
  }

  async function execute(text) {
    running?.abort();
    const current = (running = new AbortController());
    const previous = result, range = getRangeKey();
    executed = { text, span: `${context.span}` };
    failure = null;
    problem.textContent = "";
    drawButtons();
    const start = performance.now(), body = { q: text, params: usedParameters(text, bounds()) }, span = Object.keys(body.params).length ? context.span : null;
    try {
      const found = await fetchWithVerdict((mayReject) => fetchRows("/sql", { body, maxRows: MAX_ROWS, signal: current.signal, mayReject }));
      if (running !== current) return;
      result = { ...found, text, span, readsSelectedTopic: readsSelectedTopic(text), kinds: classifyColumns(found), ms: performance.now() - start, plan: "" };
      draw();
      if (/^\s*(select|with)\b/i.test(text)) {
        const summary = await callApi("/sql", { method: "POST", body: { ...body, q: `EXPLAIN ${text}` }, signal: current.signal, isRecorded: false });
        result.plan = summary.rows[0]?.explain_value ?? "";
        drawSummary();
      }
    } catch (error) {
      if (error.name === "AbortError" || running !== current) return;
      // The rows stay if only their plan has failed, or if the node is unreachable while they are refreshed.
      const hasOwnRows = result !== previous || (!error.status && result?.text === text);
      if (!hasOwnRows) {
        clearResult();
        failure = { range, isTransient: !error.status || error.status >= 500 };
      }
      if (!error.status) return onFail(error);
      problem.textContent = error.message;
    } finally {
      if (running === current) running = null;
      drawButtons();
    }
  }

  /** Return whether the last statement must run again, because it reads the selected range and that has moved. */
  function isOutdated() {
    const mayRetry = failure !== null && (failure.isTransient || failure.range !== getRangeKey());
    if (running || !(result || mayRetry)) return false;
    return executed.span !== `${context.span}` && Object.keys(usedParameters(executed.text, bounds())).length > 0;
  }

  function drawButtons() {
    const past = history.all, open = (text) => { editor.text = text; runIfQuery(); };
    render(buttons, running ? make("button.main", { type: "button", onclick: () => { running?.abort(); running = null; drawButtons(); } }, "Stop") : make("button.main", { type: "button", title: "Ctrl Enter", "data-key": "run", onclick: run }, "Run"),
      past.length > 0 && make("details.history", {}, make("summary", {}, "History"), make("div.box", {}, past.map((text) => make("button", { type: "button", onclick: (event) => { closeMenu(event); open(text); } }, text)))),
      make("button", { type: "button", "data-key": "link", onclick: (event) => { navigator.clipboard.writeText(new URL(viewUrl({ sql: editor.text }), location.href)); event.target.textContent = "copied"; } }, "Copy link"),
      make("span.quiet", {}, "$from and $to are the selected time range"), running && make("span.tag", {}, "running…"));
  }

  function draw() {
    grid.hidden = false;
    workbench.classList.toggle("other-topic", !result.readsSelectedTopic);
    chart.show(context, result);
    drawSummary();
    rows.show({ count: result.rows.length, empty: "No rows.", columns: result.kinds.map((column) => makeColumn(result.rows, column)) });
  }

  function drawSummary() {
    const notices = result.warnings.filter((message) => message !== result.rejection?.message);
    // A browser cannot show the error of a download, and the user has seen this one.
    const override = result.rejection ? "&strict=false" : "";
    const form = (name) => make("a", { href: `/api/v1/sql?${new URLSearchParams({ q: inlineParameters(result.text, bounds()) })}&${downloadQuery(name)}${override}`, download: `answer.${name}` }, name);
    render(summary, make("h3", {}, result.isTruncated ? `The first ${formatNumber(result.rows.length)} rows` : pluralize(result.rows.length, "row")),
      make("span.quiet", {}, `in ${formatDuration(result.ms)}`), result.plan && make("details.plan", {}, make("summary", {}, "Plan"), make("div.box", {}, make("pre", {}, result.plan))),
      make("details.download.right", {}, make("summary", {}, "Download"), make("div.box", { onclick: closeMenu }, FORMATS.map(form))),
      renderRejection(result.rejection), renderWarnings(notices.map((message) => ({ message }))));
  }

  return {
    heading: "Query",
    /** Name the selected topic only if it affects the result without being read: it defines the range "all time". */
    get facts() {
      const borrowsRange = result?.span && context.range.from === "all" && !result.readsSelectedTopic;
      return borrowsRange ? [["", `"all time" is the range of ${context.topic.name}, which the statement does not read`]] : [];
    },

    async refresh(found) {
      const isFirst = !context;
      context = found;
      tree.refresh(found);
      // Selecting another topic must not discard text that is neither the example nor in the history.
      const isOtherTopic = topicName !== view.topic && (editor.text === example || history.all.includes(editor.text.trim()));
      topicName = view.topic;
      if (isFirst || isOtherTopic) {
        showNote("");
        const before = editor.text, text = view.sql || await buildExampleQuery(exampleRequest, found).catch((error) => {
          if (error.name !== "AbortError") topicName = null; // The next refresh tries again.
          throw error;
        });
        if (!editor.node.isConnected || context.topic.name !== found.topic.name || editor.text !== before) return;
        if (!view.sql) example = text;
        editor.text = text;
        if (view.sql) runIfQuery();
        else if (context.count || !isFirst) execute(editor.text);
      } else if (isOutdated()) execute(executed.text);
      if (result) chart.show(context, result);
    },
    close() {
      running?.abort();
      exampleRequest.close();
      tree.close();
      chart.clear();
    },
  };
}
