// Preview of a file to load: its columns and types, values that do not match, and the distribution of its event times.

import { quoteName } from "./api.js";
import { Axis } from "./axis.js";
import { make, makeSvg, select } from "./dom.js";
import { countTrack } from "./plot.js";
import { formatTimestamp } from "./time.js";
import { pluralize } from "./format.js";

const TYPES = [["long", "long"], ["double", "double"], ["string", "string"], ["boolean", "boolean"], ["timestamp", "timestamp"], ["", "not an attribute"]];
const UNITS = [["", "detect automatically"], ["s", "seconds"], ["ms", "milliseconds"], ["us", "microseconds"], ["ns", "nanoseconds"], ["ticks", ".NET ticks"], ["filetime", "Windows FILETIME"]];
const UNIT_NAMES = Object.fromEntries(UNITS);
const SUMMED = new Set(["long", "double"]), RULER = 22;

const OPTION_LABELS = {
  text: () => "read the column as text", mixed: () => "keep these values as text, with no numeric value", encoding: (value) => `read it as ${value}`,
  decimal: (value) => (value === "." ? "1.5 is one and a half" : "1,5 is one and a half"), dates: (value) => `the ${value.split("-")[0]} comes first`,
  time_format: (value) => `read the time as ${value}`,
  tz: (value) => `use ${value} as time zone`,
  clock_change: (value) => `use the offset from ${value} the clock change`,
  unit: (value) => `read the numbers as ${UNIT_NAMES[value]}`,
  sheet: (value) => `use the sheet ${value}`, time: (value) => (value === "now" ? "use the current time as event time" : `use ${value} as event time`),
};

/** Render the ambiguities that the user must resolve, with a button for each option. */
export const renderAmbiguities = (questions, resolve) => questions.map(({ detail, answers }) => make("div.ambiguity", {}, make("p", {}, detail),
  answers.length ? make("div.line", {}, answers.map(({ option, value }) => make("button", { type: "button", "data-key": `${option} ${value}`, onclick: () => resolve(option, value) }, OPTION_LABELS[option]?.(value) ?? `${option} ${value}`)))
    : make("p.quiet", {}, "Correct the file, or choose another type or another time column.")));

/**
 * Render the column table. `choices` holds the user's choices and `update(changes)` changes them. An existing `topic`
 * has fixed types.
 */
export function renderColumns(preview, choices, topic, update) {
  const types = topic?.schema ? topic.columns : null, ambiguitiesFor = (column) => preview.questions.filter((one) => one.column === column.name);
  const selectedType = (column) => choices.types[column.name] ?? preview.schema[column.name] ?? "";
  const choose = (column) => {
    // A proposed type may have a unit.
    const proposed = preview.schema[column.name];
    const offered = !proposed || TYPES.some(([value]) => value === proposed) ? TYPES : [[proposed, proposed], ...TYPES];
    const pick = make("select", {
      "data-key": `type ${column.name}`, "aria-label": `type of ${column.name}`, onchange: () => update({ types: { ...choices.types, [column.name]: pick.value } }),
    }, offered.map(([value, text]) => make("option", { value }, text)));
    pick.value = selectedType(column);
    return pick;
  };
  const renderType = (column) => {
    if (column.name === preview.time) return preview.unit ? `time in ${UNIT_NAMES[preview.unit]}` : "time";
    return topic ? types?.[column.name] ?? "not an attribute" : choose(column);
  };
  const sums = (column) => !topic && column.name !== preview.time && SUMMED.has(selectedType(column).split(" ")[0]) && make("label", {}, make("input", {
    type: "checkbox", "data-key": `sums ${column.name}`, checked: choices.aggregates.has(column.name),
    onchange: (event) => choices.aggregates[event.target.checked ? "add" : "delete"](column.name),
  }), " pre-aggregate in the index");
  const more = ({ misfits }) => misfits?.count > 1 && make("p.warns", {}, `and ${pluralize(misfits.count - 1, "more value")}`);
  const renderMismatch = (column) => column.misfits && make("p.warns", {}, `${pluralize(column.misfits.count, "value")} of a different type, the first in ${column.misfits.place}: ${column.misfits.text}`);
  return make("div.panel.sheet", { tabindex: 0, role: "region", "aria-label": "columns of the file" }, make("table", {},
    make("thead", {}, make("tr", {}, ["column", "type", "used as", "first values", "problems"].map((name) => make("th", { scope: "col" }, name)))),
    make("tbody", {}, preview.columns.map((column) => make("tr", {},
      make("th", { scope: "row" }, column.name), make("td", {}, renderType(column)),
      make("td", {}, (column.name === preview.time || column.name === preview.hours) && make("span.tag.time", {}, "event time"), column.name === preview.key && make("span.tag", {}, "key"), sums(column)),
      make("td.quiet", {}, column.values.map((value) => (column.type === "timestamp" && /^\d{9,15}$/.test(value) ? formatTimestamp(Number(value)) : value)).join(", ")),
      make("td", {}, ambiguitiesFor(column).length ? [more(column), renderAmbiguities(ambiguitiesFor(column), choices.answer)] : renderMismatch(column)))))));
}

/** Render the controls that select the time column, its unit, its time zone and the key column. */
export function renderRoles(preview, choices, update) {
  if (preview.is_timed && !preview.time) return make("p.quiet", {}, "These records already have keys and timestamps.");
  const names = preview.columns.map((column) => [column.name, column.name]), times = preview.columns.filter((column) => column.has_times).map((column) => [column.name, column.name]);
  const pair = preview.hours ? choices.time || [preview.time, preview.hours].map(quoteName).join() : "", both = pair ? [[pair, `${preview.time} and ${preview.hours}`]] : [];
  const time = choices.time || pair || preview.time || "";
  // A time from several columns, or in a format of its own, is not among the columns with times.
  const isListed = ["", "now", pair, ...times.map(([name]) => name)].includes(time), composed = isListed ? [] : [[time, time]];
  const pick = (label, key, options, chosen, onPick) => {
    const element = select(label, options, chosen, onPick);
    element.querySelector("select").dataset.key = key;
    return element;
  };
  const zone = make("input", {
    type: "text", "data-key": "tz", value: choices.tz, placeholder: "UTC", title: "A name such as Europe/Berlin, an offset such as -05:00, or a column",
    onchange: () => update({ tz: zone.value.trim(), clock_change: "" }),
  });
  return make("div.line", {},
    pick("time column", "time", [...(time ? [] : [["", "choose"]]), ...both, ...composed, ...times, ["now", "time of loading"]], time, (value) => update({ time: value, time_format: "", unit: "" })),
    Boolean(preview.unit || choices.unit) && pick("time unit", "unit", UNITS, choices.unit, (unit) => update({ unit })),
    make("label.choice", {}, "time zone of the file", zone),
    pick("key", "key", [["", "none"], ...names], choices.key, (key) => update({ key })));
}

/** Render a histogram of the event times. An unexpected year reveals a wrong time unit. */
export function renderTimes({ times }, width) {
  if (!times) return null;
  const axis = new Axis(width, [times.first, times.first + times.step * times.counts.length]);
  const rows = times.counts.map((count, index) => ({ count, window_start: times.first + index * times.step, window_end: times.first + (index + 1) * times.step }));
  const ruler = makeSvg("svg.track", { width, height: RULER, "aria-hidden": "true" }, axis.marks().map((mark) => makeSvg("text", { x: axis.x(mark.at), y: 15, "text-anchor": "middle" }, mark.text)));
  return make("figure.panel", {}, make("figcaption", {}, make("b", {}, "Event times"), ` ${formatTimestamp(times.first)} to ${formatTimestamp(times.last)}. If these times look wrong, choose another column or unit above.`),
    countTrack(axis, rows, null), ruler);
}

/** Return the API parameters that describe how to read the file. */
export function toFileParams(preview, choices) {
  const list = (names) => [...names].map(quoteName).join();
  return { time: choices.time, time_format: choices.time_format, tz: choices.tz, clock_change: choices.clock_change, key: choices.key, unit: choices.unit, text: list(choices.text), mixed: list(choices.mixed), decimal: choices.decimal, dates: choices.dates, sheet: choices.sheet };
}

export const describeFile = (preview, isPart) => `${isPart ? "the first " : ""}${pluralize(preview.records, "record")}, ${pluralize(preview.columns.length, "column")}, ${preview.format === "table" ? "CSV" : preview.format}${isPart ? `; the rest of the file is validated before anything is stored` : ""}`;
