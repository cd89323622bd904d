// The Query screen: runs SQL with the selected time range as $from and $to, and shows the result as a chart and a
// table.

import { renderWarnings } from "./warnings.js";
import { updateView, view, viewUrl } from "./url_state.js";
import { LatestRequest, callApi, downloadQuery, fetchRows } from "./api.js";
import { makeInteractive, onPoint, pointAt } from "./axis.js";
import { confirmAction } from "./confirm.js";
import { announce, closeMenu, make, render, toggleGroup } from "./dom.js";
import { Editor } from "./editor.js";
import { guessKeyAttribute } from "./defaults.js";
import { valueTrack, watermarkLine } from "./plot.js";
import { toRangeParams } from "./range.js";
import { SeriesPalette, isChangeShown, renderScaleSwitch, seriesLabel } from "./series.js";
import { VirtualTable } from "./virtual_table.js";
import { FUNCTIONS, KEYWORDS, findChangeVerb, inlineParameters, mayChange, tokenize, usedParameters } from "./sql.js";
import { formatIsoTime, formatTimestamp, parseIsoTime } from "./time.js";
import { autoWindow } from "./windows.js";
import { formatDuration, formatNumber, makeColumnFormatter, pluralize } from "./format.js";

const MAX_ROWS = 10_000, HISTORY_SIZE = 30, WINDOWS = 120, FORMATS = ["csv", "parquet", "arrow"];
const TIME = /^\d{4}-\d\d-\d\d(?:T\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:\d\d)?)?$/;
const UNITS = { ms: "milliseconds", s: "seconds", m: "minutes", h: "hours", d: "days" };

const history = {
  get all() { return JSON.parse(localStorage.getItem("queries") ?? "[]"); },
  add(text) { localStorage.setItem("queries", JSON.stringify([text, ...history.all.filter((one) => one !== text)].slice(0, HISTORY_SIZE))); },
};

/** Quote an identifier for SQL, if necessary. */
const quoteIdentifier = (name) => (/^[a-z_]\w*$/i.test(name) ? name : `"${name.replaceAll('"', '""')}"`);

/** Return an example query for a topic. */
function exampleQuery({ topic, span }, key) {
  const [, count, unit] = /^(\d+)(\w+)$/.exec(autoWindow(span, WINDOWS)), names = Object.entries(topic.columns ?? {});
  const value = names.find(([, kind]) => kind === "double") ?? names.find(([, kind]) => kind === "long");
  const measure = value ? `avg(${quoteIdentifier(value[0])}) AS ${quoteIdentifier(value[0])}, ` : "";
  const by = key ? `${quoteIdentifier(key)}, ` : "";
  return `SELECT time_bucket(INTERVAL ${count} ${UNITS[unit]}, _ts) AS time, ${by}${measure}count(*) AS events\nFROM ${quoteIdentifier(topic.name)}\nWHERE _ts >= $from AND _ts < $to\nGROUP BY ${by}time\nORDER BY time`;
}

/** Classify each result column as number, time or text. */
function classifyColumns(rows) {
  return Object.keys(rows[0] ?? {}).map((name) => {
    const some = rows.slice(0, 200).map((row) => row[name]).filter((value) => value !== null);
    const isAll = (is) => some.length > 0 && some.every(is);
    return { name, kind: isAll((one) => typeof one === "number") ? "number" : isAll((one) => typeof one === "string" && TIME.test(one)) ? "time" : "text" };
  });
}

export function open({ own, tracks, below }, onFail) {
  let context = null, result = null, running = null, unsubscribe = null, topicName = null, example = "", executed = null, plotted = "";
  const palette = new SeriesPalette(), keyRequest = new LatestRequest(), editor = new Editor({ text: view.sql ?? "", getCompletions, run });
  const problem = make("p.refusal", { role: "alert" }), buttons = make("div.line"), summary = make("div.line"), grid = make("div.panel.table");
  const rows = new VirtualTable(grid, { label: "result rows", rowAt: (n) => result?.rows[n] ?? null });
  own.replaceChildren(editor.node, problem, buttons);
  below.replaceChildren(summary, grid);
  grid.hidden = true;

  const bounds = () => ({ from: new Date(Math.floor(context.span[0])).toISOString(), to: new Date(Math.ceil(context.span[1])).toISOString() });

  function getCompletions(text) {
    const named = new Set(tokenize(text).map(([, one]) => one.replaceAll('"', "").toLowerCase()));
    const tables = context.topics.filter((topic) => named.has(topic.name.toLowerCase()));
    const columns = (tables.length ? tables : [context.topic]).flatMap((topic) => Object.entries({ _ts: "time", _key: "key", _value: "value", _partition: "partition", _offset: "offset", ...topic.columns }));
    return [
      ...new Map(columns.map(([name, kind]) => [name, { word: quoteIdentifier(name), kind }])).values(),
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

  function showNote(text) {
    running?.abort();
    [running, result, grid.hidden, problem.textContent] = [null, null, true, ""];
    tracks.replaceChildren();
    render(summary, text && make("p", {}, text));
    announce(text);
    drawButtons();
  }

  /** Create or drop a materialized view. The node completes the statement in any case, so it cannot be stopped. */
  async function change(text) {
    showNote("Running…");
    await callApi("/sql", { method: "POST", body: { q: text } }).finally(() => showNote(""));
    showNote("Done.");
  }

  async function execute(text) {
    running?.abort();
    const current = (running = new AbortController());
    executed = { text, span: `${context.span}` };
    problem.textContent = "";
    drawButtons();
    const start = performance.now(), body = { q: text, params: usedParameters(text, bounds()) };
    try {
      const found = await fetchRows("/sql", { body, maxRows: MAX_ROWS, signal: current.signal });
      if (running !== current) return;
      result = { ...found, text, kinds: classifyColumns(found.rows), ms: performance.now() - start, plan: "" };
      draw();
      if (/^\s*(select|with)\b/i.test(text)) {
        const summary = await callApi("/sql", { method: "POST", body: { ...body, q: `EXPLAIN ${text}` }, signal: current.signal, isRecorded: false });
        result.plan = summary.rows[0]?.explain_value ?? "";
        draw();
      }
    } catch (error) {
      if (error.name === "AbortError") return;
      if (!error.status) return onFail(error);
      problem.textContent = error.message;
    } finally {
      if (running === current) running = null;
      drawButtons();
    }
  }

  function drawButtons() {
    const past = history.all, open = (text) => { editor.text = text; runIfQuery(); };
    render(buttons, running ? make("button.main", { type: "button", onclick: () => { running?.abort(); running = null; drawButtons(); } }, "Stop") : make("button.main", { type: "button", title: "Ctrl Enter", "data-key": "run", onclick: run }, "Run"),
      past.length > 0 && make("details.history", {}, make("summary", {}, "History"), make("div.box", {}, past.map((text) => make("button", { type: "button", onclick: (event) => { closeMenu(event); open(text); } }, text)))),
      make("button", { type: "button", "data-key": "link", onclick: (event) => { navigator.clipboard.writeText(new URL(viewUrl({ sql: editor.text }), location.href)); event.target.textContent = "copied"; } }, "Copy link"),
      make("span.quiet", {}, "$from and $to are the selected time range"), running && make("span.tag", {}, "running…"));
  }

  const plotKey = () => `${context.span} ${context.axis.width} ${view.col} ${view.scale}`;

  function drawPlot() {
    plotted = plotKey();
    const time = result.kinds.find(({ kind }) => kind === "time"), numbers = result.kinds.filter(({ kind }) => kind === "number").map(({ name }) => name);
    if (!time || !numbers.length) return tracks.replaceChildren();
    const shown = numbers.includes(view.col) ? view.col : numbers[0], group = result.kinds.find(({ kind }) => kind === "text")?.name;
    const { axis } = context, toGroup = (value) => (typeof value === "object" && value !== null ? JSON.stringify(value) : value ?? null);
    const points = result.rows.filter((row) => typeof row[shown] === "number").map((row) => ({ at: parseIsoTime(row[time.name]), value: row[shown], group: toGroup(row[group]) }))
      .filter(({ at }) => at >= axis.span[0] && at < axis.span[1]).sort((a, b) => a.at - b.at);
    const groups = Map.groupBy(points, (point) => point.group), sizes = new Map([...groups].map(([name, some]) => [name, some.length]));
    const series = palette.assign(group, `${result.text} ${view.from} ${view.to}`, sizes).map((one) => ({ ...one, points: groups.get(one.name) }));
    const chart = valueTrack(axis, { series, kind: "lines", isChange: isChangeShown(series), name: `${shown} over time; use the arrow keys to move` });
    chart.append(watermarkLine(axis, context.watermark.watermark, chart.getAttribute("height")) || "");
    makeInteractive(chart, axis, { pick: (span) => updateView(toRangeParams(span)) });
    const readout = make("span.readout.right");
    render(tracks, make("div.panel.joins", {}, make("div.line.legend", {},
      numbers.length > 1 && toggleGroup("column", numbers.map((one) => [one, one]), shown, (col) => updateView({ col })),
      group && series.map((one) => make("span.series", { style: { "--color": one.color } }, seriesLabel(one.name))),
      groups.size > series.length && make("span.quiet", {}, `and ${formatNumber(groups.size - series.length)} more`), renderScaleSwitch(series), readout), chart));
    unsubscribe?.();
    unsubscribe = onPoint((ms) => {
      const near = series.flatMap((one) => {
        const point = one.points.reduce((best, some) => (!best || Math.abs(some.at - ms) < Math.abs(best.at - ms) ? some : best), null);
        return point && ms !== null ? [`${one.name ?? ""} ${formatNumber(point.value)}`.trim()] : [];
      });
      readout.textContent = near.join("  ·  ");
      if (ms !== null && chart === document.activeElement) announce(`${formatTimestamp(ms)}: ${near.join(", ")}`);
    });
    pointAt(null);
  }

  function draw() {
    grid.hidden = false;
    drawPlot();
    const form = (name) => make("a", { href: `/api/v1/sql?${new URLSearchParams({ q: inlineParameters(result.text, bounds()) })}&${downloadQuery(name)}`, download: `answer.${name}` }, name);
    render(summary, make("h3", {}, result.isTruncated ? `The first ${formatNumber(result.rows.length)} rows` : pluralize(result.rows.length, "row")),
      make("span.quiet", {}, `in ${formatDuration(result.ms)}`), result.plan && make("details.plan", {}, make("summary", {}, "Plan"), make("div.box", {}, make("pre", {}, result.plan))),
      make("details.download.right", {}, make("summary", {}, "Download"), make("div.box", { onclick: closeMenu }, FORMATS.map(form))),
      renderWarnings(JSON.parse(result.headers.get("X-Warnings") ?? "[]").map((message) => ({ message }))));
    const cell = ({ name, kind }) => {
      const format = kind === "number" ? makeColumnFormatter(result.rows.map((row) => row[name]).filter((value) => typeof value === "number")) : null;
      return {
        name, isRight: kind === "number", width: kind === "time" ? `minmax(${result.rows.slice(0, 200).reduce((max, row) => Math.max(max, formatIsoTime(String(row[name])).length), name.length) * 0.58}rem, 1fr)` : undefined,
        text: (row) => (row[name] === null ? "" : format && typeof row[name] === "number" ? format(row[name]) : kind === "time" && typeof row[name] === "string" ? formatIsoTime(row[name]) : typeof row[name] === "object" ? JSON.stringify(row[name]) : String(row[name])),
      };
    };
    rows.show({ count: result.rows.length, empty: "No rows.", columns: result.kinds.map(cell) });
  }

  return {
    async refresh(found) {
      const isFirst = !context;
      context = found;
      // Selecting another topic must not discard text that is neither the example nor in the history.
      const isOtherTopic = topicName !== view.topic && (editor.text === example || history.all.includes(editor.text.trim()));
      topicName = view.topic;
      if (isFirst || isOtherTopic) {
        const text = view.sql || (example = exampleQuery(found, await guessKeyAttribute(keyRequest, found)));
        if (context.topic.name !== found.topic.name) return;
        editor.text = text;
        drawButtons();
        if (view.sql) runIfQuery();
        else if (context.count || !isFirst) execute(editor.text);
      } else if (result && !running && executed.span !== `${context.span}` && Object.keys(usedParameters(executed.text, bounds())).length > 0) execute(executed.text);
      else if (result && plotted !== plotKey()) drawPlot();
    },
    close() {
      running?.abort();
      keyRequest.close();
      unsubscribe?.();
    },
  };
}
