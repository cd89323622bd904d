// The Stream screen: a chart of one attribute over event time, the event counts, and the records.

import { updateView, view, viewUrl } from "./url_state.js";
import { LatestRequest, callApi, fetchWithVerdict, quoteName } from "./api.js";
import { AttributePicker } from "./attributes.js";
import { makeInteractive, onPoint, pointAt } from "./axis.js";
import { announce, make, render, replace, select, toggleGroup, whenPointerReleased } from "./dom.js";
import { NUMBERS, guessValueAttribute } from "./field_roles.js";
import { addCondition, isCondition, onlyLate } from "./filter.js";
import { LatenessPanel } from "./lateness.js";
import { MEASUREMENT, fetchMeasurements } from "./measurements.js";
import { countTrack, lateTrack, nonFinalArea, seriesColor, valueTrack, watermarkLine } from "./plot.js";
import { isLive, toRangeParams } from "./range.js";
import { SeriesPalette, byName, isChangeShown, renderScaleSwitch, seriesLabel } from "./series.js";
import { guessKeyAttribute, renderHint } from "./defaults.js";
import { RecordTable } from "./table.js";
import { formatTimestamp, toTimeParam } from "./time.js";
import { autoWindow, windowOptions } from "./windows.js";
import { formatNumber, pluralize } from "./format.js";
import { toWindows } from "./records.js";
import { TopicWarnings, renderRejection } from "./warnings.js";

const KINDS = [["band", "band"], ["candles", "candles"], ["lines", "line"]];
const WINDOWS = { candles: 110, band: 240, lines: 240 }, MAX_POINT_EVENTS = 200, NARROW = 0.45, NO_GROUPING = "-";

export const isChartCollapsible = true;

/** Return the numeric attributes, and the name of the one to plot. */
function selectAttribute(topic) {
  const numbers = Object.entries(topic.columns ?? {}).filter(([, kind]) => NUMBERS.has(kind)).map(([name]) => name).sort(byName);
  return { numbers, name: view.show === "-" ? "" : numbers.includes(view.show) ? view.show : guessValueAttribute(topic) };
}

/** Say which aggregate a chart shows. `every` is the window size. */
function describeChart(kind, name, every) {
  if (kind === "dots") return `${name} of each event`;
  if (kind === "candles") return `open, high, low and close of ${name} per ${every}`;
  return `mean ${name} per ${every}${kind === "band" ? ", shaded from min to max" : ""}`;
}

const sumCounts = (rows) => rows.reduce((sum, row) => sum + row.count, 0);
const filterParams = () => ({ ...(view.where ? { where: view.where } : {}), ...(view.find ? { find: view.find } : {}) });

export function open({ own, tracks, below }, onFail) {
  const request = new LatestRequest(), pointsRequest = new LatestRequest(), late = new LatestRequest(), keyRequest = new LatestRequest(), table = new RecordTable(below, onFail), attributes = new AttributePicker("Plot fields of the values"), warnings = new TopicWarnings();
  const palette = new SeriesPalette(), measurementsRequest = new LatestRequest(), valuesRequest = new LatestRequest();
  const lateness = new LatenessPanel();
  let drawn = null, by = "", measurements = [], controlsUrl = "";

  // The measurement restricts only the plotted values. The event counts and the table cover all measurements.
  const getMeasurement = () => (measurements.includes(view.of) ? view.of : measurements[0]);
  const valueFilterParams = () => ({ ...filterParams(), ...(measurements.length > 0 && { where: addCondition(view.where ?? "", MEASUREMENT, "=", getMeasurement()) }) });

  const chartKind = () => (WINDOWS[view.as] ? view.as : "band");

  function drawControls({ topic, path, span, axis, count: all }) {
    const { numbers, name } = selectAttribute(topic), count = WINDOWS[chartKind()] * (axis.isNarrow ? NARROW : 1);
    const texts = Object.entries(topic.columns ?? {}).filter(([, kind]) => kind === "string" || kind === "boolean").map(([one]) => [one, one]).sort(([a], [b]) => byName(a, b));
    const find = make("input", {
      type: "search", name: "find", "data-key": "/", value: view.where || view.find || "", placeholder: "Find text, or symbol='ACME' and qty>=500",
      "aria-label": "find text, or filter", spellcheck: "false", autocomplete: "off",
    });
    const submit = (event) => {
      event.preventDefault();
      const text = find.value.trim();
      find.blur();
      updateView(isCondition(text, topic.columns) ? { where: text, find: "", rec: "" } : { where: "", find: text, rec: "" });
    };
    // The menus depend on each other, so a choice redraws them although one has the focus.
    const chosen = viewUrl(), redraw = chosen !== controlsUrl && document.activeElement.matches(".options > .choice select") ? replace : render;
    controlsUrl = chosen;
    redraw(own, make("form.controls", { onsubmit: submit }, find, make("p.refusal", { id: "refusal-find", role: "alert" }),
      make("div.options", {}, numbers.length > 0 && [
        select("show", [...numbers.map((one) => [one, one]), ["-", "events only"]], name || "-", (show) => updateView({ show })),
        measurements.length > 0 && select("of", measurements.map((one) => [one, one]), getMeasurement(), (of) => updateView({ of })),
        all > MAX_POINT_EVENTS && toggleGroup("chart type", KINDS, chartKind(), (as) => updateView({ as })),
      ],
        !topic.schema && attributes.of(path),
      texts.length > 0 && select("by", [[NO_GROUPING, "no grouping"], ...texts], by || NO_GROUPING, (name) => updateView({ by: name, one: "" })),
      all > MAX_POINT_EVENTS && select("per", windowOptions(span, count, view.per), view.per ?? "", (per) => updateView({ per })), lateness.node)), warnings.node);
  }

  function buildQuery({ topic, span, axis }) {
    const { name } = selectAttribute(topic), count = WINDOWS[chartKind()] * (axis.isNarrow ? NARROW : 1), column = name && quoteName(name);
    const of = chartKind() === "candles" ? `ohlc(${column})` : `mean(${column}),min(${column}),max(${column})`;
    const windows = { from: toTimeParam(Math.floor(span[0])), to: toTimeParam(Math.ceil(span[1])), every: view.per || autoWindow(span, count) };
    return { windows, params: { ...windows, agg: name ? `count,${of}` : "count", ...(by ? { by: quoteName(by) } : {}), ...valueFilterParams() } };
  }

  /** Fetch the windows of the plotted values, of all events and of late events. Each is undefined if it is outdated. */
  function fetchWindows(context) {
    const { path, state } = context, { windows, params } = buildQuery(context);
    const aggregate = (latest, query) => latest.run(`${path} ${query} ${state}`, (signal) => fetchWithVerdict((mayReject) => callApi(`${path}/aggregate?${query}`, { signal, mayReject })));
    const counts = measurements.length > 0 && aggregate(request, new URLSearchParams({ ...windows, agg: "count", ...filterParams() }));
    const values = aggregate(valuesRequest, new URLSearchParams(params));
    return Promise.all([values, counts || values, fetchLateCounts(context, windows)]);
  }

  /** Fetch the individual events, for a range that has only a few. */
  async function fetchPoints({ path, span }, name) {
    const params = new URLSearchParams({ format: "json", from: toTimeParam(Math.floor(span[0])), to: toTimeParam(Math.ceil(span[1])), columns: ["_ts", quoteName(name), ...(by ? [quoteName(by)] : [])].join(), limit: MAX_POINT_EVENTS + 1, ...valueFilterParams() });
    const found = await pointsRequest.run(`${path} ${params} ${drawn?.count}`, (signal) => callApi(`${path}/events?${params}`, { signal }));
    return found?.rows.filter((row) => row[name] !== null).map((row) => ({ at: row._ts, value: row[name], low: row[name], high: row[name], group: row[by] }));
  }

  /** Fetch the number of late events in each window. */
  function fetchLateCounts({ path, watermark, state }, { from, to, every }) {
    if (!watermark.late_count) return { rows: [] };
    const params = new URLSearchParams({ from, to, every, agg: "count", ...onlyLate(filterParams()) });
    return late.run(`${path} ${params} ${state}`, (signal) => callApi(`${path}/aggregate?${params}`, { signal, isRecorded: false }));
  }

  function toPoints(rows, name, [first, end]) {
    return rows.filter((row) => row.count && (row[`mean(${name})`] ?? row[`close(${name})`] ?? null) !== null).map((row) => {
      const [open, high, low, close] = ["open", "high", "low", "close"].map((what) => row[`${what}(${name})`]);
      return {
        from: row.window_start, to: row.window_end, at: (Math.max(first, row.window_start) + Math.min(end, row.window_end)) / 2, value: row[`mean(${name})`] ?? close, open, close,
        low: low ?? row[`min(${name})`], high: high ?? row[`max(${name})`], group: row[by], count: row.count,
      };
    });
  }

  /**
   * Build one series for each of the largest groups. Only one is shown if the user selected it or the chart has
   * candles.
   */
  function toSeries({ path }, points, rows) {
    if (!by) return { series: [{ name: null, color: seriesColor(0), points }], groups: [] };
    const counts = new Map();
    for (const row of rows) counts.set(row[by], (counts.get(row[by]) ?? 0) + row.count);
    // A group without values would take the place of one that has a line.
    const plotted = new Set(points.map((point) => point.group));
    for (const group of counts.keys()) if (plotted.size && !plotted.has(group)) counts.delete(group);
    const all = palette.assign(`${path} ${by}`, viewUrl({ rec: "", one: "" }), counts).map((one) => ({ ...one, points: points.filter((point) => point.group === one.name) }));
    const isOne = view.one || chartKind() === "candles", one = all.find((series) => String(series.name) === view.one) ?? all[0];
    return { series: isOne && one ? [one] : all, groups: all, more: counts.size - all.length };
  }

  function formatReadout(series, rows, name, ms) {
    if (ms === null) return "drag to zoom in, click to find records";
    const window = rows.find((row) => row.window_start <= ms && ms < row.window_end);
    const count = rows.filter((row) => row.window_start === window?.window_start).reduce((sum, row) => sum + row.count, 0);
    const values = name ? series.flatMap((one) => {
      const point = one.points.find((some) => (some.from ?? some.at) <= ms && ms < (some.to ?? some.at + 1));
      if (!point) return [];
      const label = one.name === null ? "" : `${one.name} `;
      if (series.length > 1) return [`${label}${formatNumber(point.value)}`];
      if (chartKind() === "candles") return [`${label}open ${formatNumber(point.open)}  high ${formatNumber(point.high)}  low ${formatNumber(point.low)}  close ${formatNumber(point.close)}`];
      return point.count === undefined ? [`${label}${formatNumber(point.value)}`] : [`${label}min ${formatNumber(point.low)}  mean ${formatNumber(point.value)}  max ${formatNumber(point.high)}`];
    }) : [];
    return [...values, pluralize(count, "event")].join("  ·  ");
  }

  function draw(context, { rows, valueRows, name, points, isSingle, late, rejection }) {
    const { axis, watermark, range, bounds } = context, { series, groups, more } = toSeries(context, points, valueRows);
    const kind = isSingle ? "dots" : chartKind(), hasMeans = kind === "band" || kind === "lines";
    const { every } = buildQuery(context).windows, caption = name ? describeChart(kind, name, every) : `events per ${every}`;
    const sums = by ? toWindows(rows, [-Infinity, Infinity]).reverse().map(({ from, to, count }) => ({ window_start: from, window_end: to, count })) : rows;
    const length = sums.length ? sums[0].window_end - sums[0].window_start : axis.length / 100;
    const middle = (ms) => {
      const window = sums.find((row) => row.window_start <= ms && ms < row.window_end);
      return isSingle || !window ? ms : (window.window_start + window.window_end) / 2;
    };
    const readout = make("span.readout.right", {}, formatReadout(series, rows, name, null));
    const what = name ? `${name} over event time` : "events over time";
    const charts = [
      name && valueTrack(axis, { series, kind, isChange: hasMeans && isChangeShown(series), name: `${what}; arrow keys move between windows` }),
      !isSingle && countTrack(axis, sums, name ? null : `${what}; arrow keys move between windows`),
    ].filter(Boolean);
    // Show the watermark only if the range is live or some events are not final yet.
    const isOpen = bounds !== null && (isLive(range) || (watermark.watermark ?? -Infinity) < bounds[1] - 1);
    for (const chart of charts) {
      const height = chart.getAttribute("height");
      if (isOpen) chart.prepend(nonFinalArea(axis, watermark.watermark, height) || "");
      if (isOpen) chart.append(watermarkLine(axis, watermark.watermark, height) || "");
      makeInteractive(chart, axis, { pick: (span) => updateView(toRangeParams(span)), press: (ms) => table.goTo(ms), step: () => length, middle });
    }
    if (late.length) charts.push(lateTrack(axis, late.map((row) => (row.window_start + row.window_end) / 2)));
    const legend = groups.map((one) => make("button.series", {
      type: "button", "aria-pressed": String(series.includes(one)), style: { "--color": one.color }, "data-key": `group ${one.name}`,
      onclick: () => updateView({ one: view.one === String(one.name) ? "" : String(one.name) }),
    }, seriesLabel(one.name)));
    const hint = rows.length ? null : renderHint(context);
    if (hint) render(tracks, make("div.panel.joins", {}, hint));
    else render(tracks, make("div.panel.joins", {}, make("div.line.legend", {}, make("span.aggregate", {}, caption), legend, more > 0 && make("span.quiet", {}, `and ${formatNumber(more)} more`), hasMeans && renderScaleSwitch(series),
      name && rows.length > 0 && !points.length && make("span.quiet", {}, `None of these events has a value for ${name}.`), readout), renderRejection(rejection), charts));
    drawn.unsubscribe?.();
    drawn.unsubscribe = onPoint((ms) => {
      readout.textContent = formatReadout(series, rows, name, ms);
      if (ms !== null && charts.some((chart) => chart === document.activeElement)) announce(`${formatTimestamp(ms)}: ${readout.textContent}`);
    });
    pointAt(null);
  }

  return {
    async refresh(context) {
      const { path, topic, axis, state } = context;
      warnings.refresh(context);
      lateness.refresh(context);
      // The attribute in the URL may have been removed or renamed.
      const isKnown = Object.hasOwn(topic.columns, view.by ?? "") || view.by?.startsWith("_");
      const lines = view.by === NO_GROUPING ? "" : isKnown ? view.by : await guessKeyAttribute(keyRequest, context);
      if (lines === undefined) return;
      by = lines;
      const { name } = selectAttribute(topic);
      let values, response, lateResponse;
      try {
        const found = by === MEASUREMENT ? [] : await fetchMeasurements(measurementsRequest, context, name, filterParams());
        if (!found) return;
        measurements = found;
        whenPointerReleased(own, () => drawControls(context));
        [values, response, lateResponse] = await fetchWindows(context);
      } catch (error) {
        whenPointerReleased(own, () => drawControls(context));
        if (error.status !== 400 || !(view.where || view.find)) throw error;
        own.querySelector("#refusal-find").textContent = error.message;
        return;
      }
      if (!values || !response || !lateResponse) return;
      const count = sumCounts(response.rows), isSingle = name !== "" && count <= MAX_POINT_EVENTS;
      const queryKey = [topic.topic_id, JSON.stringify(topic.declarations), view.from, view.to, view.where, view.find, view.tail, view.late].join("\n");
      const renderKey = `${path} ${context.span} ${by} ${state} ${axis.width} ${viewUrl({ rec: "" })}`;
      if (renderKey !== drawn?.renderKey) {
        drawn = { renderKey, unsubscribe: drawn?.unsubscribe, count };
        const points = isSingle ? await fetchPoints(context, name) : toPoints(values.rows, name, context.span);
        if (!points) return;
        draw(context, { rows: response.rows, valueRows: values.rows, name, points, isSingle, late: lateResponse.rows, rejection: values.rejection });
      }
      table.show(context, {
        windows: toWindows((view.late ? lateResponse : response).rows, context.span), asOf: (view.late && lateResponse.meta ? lateResponse : response).meta.as_of,
        params: view.late ? onlyLate(filterParams()) : filterParams(), queryKey, lateCount: sumCounts(lateResponse.rows),
      });
    },
    close() {
      request.close();
      measurementsRequest.close();
      valuesRequest.close();
      pointsRequest.close();
      late.close();
      keyRequest.close();
      warnings.close();
      lateness.close();
      table.close();
      drawn?.unsubscribe?.();
    },
  };
}
