// The New topic screen: creates a topic, optionally from a file, which is previewed and can be adjusted before it is
// stored.

import { updateView, view, viewUrl } from "./url_state.js";
import { LatestRequest, callApi, topicPath } from "./api.js";
import { describeFile, renderAmbiguities, renderColumns, renderRoles, renderTimes, toFileParams } from "./columns.js";
import { announce, make, replace as redraw, select, whenPointerReleased } from "./dom.js";
import { describeMissingExtra } from "./extras.js";
import { CODE_PAGES, openFile, previewFirstPart, uploadPart, validateFile } from "./upload_parts.js";
import { UploadLease, describeLateness } from "./upload_lease.js";
import { describeFailure } from "./forms.js";
import { TopicForm } from "./topic_form.js";
import { formatNumber, pluralize } from "./format.js";
import { isWritable } from "./mirrors.js";

export const name = "New topic";
/** This screen needs no topic and no time axis. */
export const isStandalone = true;

let dropped = null, loader = null;

function acceptFile(file) {
  dropped = file;
  if (view.screen === "load") dispatchEvent(new Event("dropped"));
  else updateView({ screen: "load", rec: "" });
}
addEventListener("dragover", (event) => { if (event.dataTransfer.types.includes("Files")) event.preventDefault(); });
addEventListener("drop", (event) => {
  if (!event.dataTransfer.files.length) return;
  event.preventDefault();
  acceptFile(event.dataTransfer.files[0]);
});

const emptyChoices = (resolve) => ({ time: "", time_format: "", tz: "", clock_change: "", key: "", unit: "", decimal: "", dates: "", sheet: "", text: new Set(), mixed: new Set(), types: {}, aggregates: new Set(), answer: resolve });

/** Open the screen. Its state is retained, so that an upload continues while another screen is shown. */
export function open({ own }) {
  loader ??= createLoader();
  const current = loader;
  own.replaceChildren(...current.nodes);
  current.begin();
  return {
    refresh: current.refresh,
    close() { if (current.end()) loader = null; },
  };
}

function createLoader() {
  const request = new LatestRequest(), regions = Object.fromEntries(["report", "form", "end"].map((region) => [region, make(`div.${region}`)]));
  let topics = [], file = null, source = null, preview = null, choices = null, form = null, into = "", running = null, upload = null;
  const picked = make("input", { type: "file", "data-key": "file", "aria-label": "file to load", onchange: () => picked.files[0] && acceptFile(picked.files[0]) });
  const formats = make("p.quiet");
  const drop = make("div.drop", {}, make("p", {}, make("b", {}, "Drop a file here"), ", or choose one"), picked, formats);

  const findTargetTopic = () => topics.find((one) => one.name === into);
  const showError = (text) => redraw(regions.report, make("p.refusal", { role: "alert" }, text));

  async function useFile(codePage = "") {
    stop();
    if (file !== dropped) into = "";
    [file, preview, upload] = [dropped, null, null];
    setLocked(false);
    choices = emptyChoices(resolve);
    redraw(regions.report, make("p.quiet", {}, `Reading ${file.name} …`));
    redraw(regions.end);
    try {
      source = await openFile(file, codePage);
      await loadPreview();
    } catch (error) {
      if (error.name !== "AbortError") showError(`${file.name}: ${error.message}`);
    }
  }

  const buildParams = () => ({ ...toFileParams(preview, choices), ...(into ? { topic: into } : Object.keys(choices.types).length ? { schema: JSON.stringify(chosenTypes()) } : {}) });
  const chosenTypes = () => Object.fromEntries(Object.entries(choices.types).filter(([, type]) => type));

  async function loadPreview() {
    const params = preview ? buildParams() : into ? { topic: into } : {};
    const found = await request.run(JSON.stringify([file.name, file.lastModified, source.codePage, params]), (signal) => previewFirstPart(source, params, signal));
    if (!found) return;
    preview = found;
    if (!form || form.of !== file) makeForm();
    draw();
    announce(`${file.name}: ${describeFile(preview, isPart())}`);
  }

  const isPart = () => preview.part !== null && !preview.part.is_last;

  async function applyChoices(changes) {
    Object.assign(choices, changes);
    upload = null;
    try {
      await loadPreview();
    } catch (error) {
      redraw(regions.end, make("p.refusal", { role: "alert" }, error.message));
    }
  }

  function resolve(option, value) {
    if (option === "encoding") return useFile(value.replace("cp", "windows-"));
    if (choices[option] instanceof Set) choices[option].add(value);
    else choices[option] = value;
    return applyChoices({});
  }

  function makeForm() {
    form = new TopicForm({ name: preview?.topic ?? "", hasSchema: !file });
    form.of = file;
    form.name.addEventListener("input", drawFooter);
    drawForm();
  }

  function drawForm() {
    const pick = file && select("into", [["", "a new topic"], ...topics.filter(isWritable).map((one) => [one.name, one.name])], into, (value) => {
      into = value;
      drawForm();
      applyChoices({ types: {} });
    });
    if (pick) pick.querySelector("select").dataset.key = "into";
    redraw(regions.form, pick, !into && form.node);
  }

  function draw() {
    whenPointerReleased(regions.report, drawPreview);
    drawFooter();
  }

  function drawPreview() {
    if (!preview) return;
    const isText = source.codePage && (source.codePage !== "utf-8" || preview.questions.some((one) => one.answers.some(({ option }) => option === "encoding")));
    redraw(regions.report, make("div.line", {}, make("h3", {}, file.name), make("span.quiet", {}, describeFile(preview, isPart())),
      isText && select("code page", [...new Set([source.codePage, ...CODE_PAGES])].map((one) => [one, one]), source.codePage, useFile)),
    ...preview.warnings.map((text) => make("p.warns", { role: "alert" }, text)),
    renderAmbiguities(preview.questions.filter((one) => !preview.columns.some((column) => column.name === one.column)), resolve),
    renderRoles(preview, choices, applyChoices), renderColumns(preview, choices, findTargetTopic(), applyChoices), renderTimes(preview, drop.clientWidth - 2));
  }

  function drawFooter() { whenPointerReleased(regions.end, drawSubmit); }

  function drawSubmit() {
    if (running) return;
    const topic = into || form.name.value.trim() || "topic", count = !file ? "" : isPart() ? "the file" : pluralize(preview.records, "record");
    const open = preview?.questions.length ?? 0, text = !file ? `Create ${topic}` : into ? `Load ${count} into ${topic}` : `Create ${topic} and load ${count}`;
    const isReady = !file || (!open && preview.records > 0);
    redraw(regions.end, make("button.main", { type: "button", "data-key": "go", disabled: !isReady, onclick: submit }, text),
      !isReady && make("p.quiet", {}, open ? `${pluralize(open, "question")} above must be answered first.` : "The file has no records."));
  }

  function progress(text, fraction) {
    const bar = regions.end.querySelector("progress");
    if (!bar) redraw(regions.end, make("progress", { max: 1, "aria-label": "progress" }), make("p.quiet.now"), make("button", { type: "button", onclick: stop }, "Stop"));
    regions.end.querySelector("progress").value = fraction;
    regions.end.querySelector(".now").textContent = text;
  }

  /** Lock the preview and the form once the upload has started. */
  const setLocked = (isLocked) => [regions.report, regions.form].forEach((region) => { region.inert = isLocked; });
  const stop = () => { running?.abort(); running = null; request.close(); };

  /** Validate the entire file, then create the topic, then store the records. */
  async function submit() {
    const current = running = new AbortController();
    form?.clear();
    try {
      if (!file) {
        const created = await callApi("/topics", { method: "POST", body: form.toRequest() });
        return updateView({ screen: "stream", topic: created.name, from: "", to: "" });
      }
      const topicSpec = into ? null : form.toRequest({ schema: buildSchema(), aggregates: [...choices.aggregates].filter((one) => buildSchema()[one]) });
      const marked = preview.text_numbers.filter((one) => buildSchema()[one]?.startsWith("string"));
      if (topicSpec && marked.length) topicSpec.configs["schema.text.numbers"] ??= JSON.stringify(marked);
      // A long that the user has left as proposed widens with its first fraction.
      const guessed = Object.keys(buildSchema()).filter((one) => !(one in choices.types) && preview.schema[one].startsWith("long"));
      if (topicSpec && guessed.length) topicSpec.configs["schema.guessed"] ??= JSON.stringify(guessed);
      const exact = { ...buildParams(), ...detectedParams(), ...(into ? {} : { schema: JSON.stringify(buildSchema()), configs: JSON.stringify(topicSpec.configs ?? {}) }) };
      const { uploads, questions, warnings: fileWarnings } = await validateFile(source, preview, exact, { signal: current.signal, onProgress: (fraction) => progress(`validating ${file.name}; nothing is stored yet`, fraction) });
      if (questions.length) {
        preview = { ...preview, questions };
        running = null;
        draw();
        return announce(questions[0].detail);
      }
      if (topicSpec) into = (await callApi("/topics", { method: "POST", body: topicSpec })).name;
      setLocked(true);
      upload = { uploads, lease: new UploadLease(topicPath(into), uploads), stored: 0, late: 0, warnings: [], fileWarnings, total: uploads.reduce((sum, one) => sum + one.count, 0) };
      await load(current);
    } catch (error) {
      running = null;
      drawFooter();
      if (error.name !== "AbortError" && !form.showError(error)) regions.end.prepend(make("p.refusal", { role: "alert" }, describeFailure(error)));
    }
    return undefined;
  }

  const buildSchema = () => Object.fromEntries(Object.entries({ ...preview.schema, ...choices.types }).filter(([column, type]) => type && column !== preview.time));

  /** Return the settings that were detected in the first part, so that they apply to every part. */
  function detectedParams() {
    const isOwn = preview.is_timed && !preview.time, isText = preview.format === "table" || preview.format === "workbook";
    const texts = isText && findTargetTopic()?.schema === null ? preview.columns.filter((column) => column.type === "string").map((column) => column.name) : [];
    return {
      time: isOwn ? "" : choices.time || preview.time || "now", decimal: choices.decimal || preview.decimal, dates: choices.dates || preview.dates,
      ...(texts.length ? { text: toFileParams(preview, { ...choices, text: new Set([...choices.text, ...texts]) }).text } : {}),
    };
  }

  async function load(current) {
    const { schema, topic, ...params } = { ...buildParams(), ...detectedParams() }, path = topicPath(into), { lease } = upload;
    try {
      while (upload.uploads.length) {
        progress(`${formatNumber(upload.stored)} of ${pluralize(upload.total, "record")} stored in ${into}`, upload.stored / upload.total);
        await lease.renew();
        const { stored, late, warnings } = await uploadPart(path, upload.uploads[0], preview.format, params, current.signal);
        upload.stored += stored;
        upload.late += late;
        upload.warnings = warnings;
        upload.uploads.shift();
      }
      await lease.release();
      running = dropped = null;
      redraw(regions.end, make("p", { role: "status" }, `${pluralize(upload.stored, "record")} stored in ${into}. `, make("a", { href: viewUrl({ screen: "stream", topic: into, from: "", to: "" }) }, `View ${into}`)),
        ...[...new Set([...upload.fileWarnings, ...(lease.isNeeded ? describeLateness(into, upload.late, lease.failure) : upload.warnings)])].map((text) => make("p.warns", { role: "alert" }, text)));
    } catch (error) {
      lease.abandon();
      running = null;
      drawUploadError(error);
    }
  }

  function drawUploadError(error) {
    const resume = (shouldSkip) => {
      if (shouldSkip) upload.uploads.shift();
      load(running = new AbortController());
    };
    const part = pluralize(upload.uploads[0].count, "record"), last = upload.stored + upload.uploads[0].count;
    const state = error.isOpen ? `The ${part} up to number ${formatNumber(last)} may or may not have been stored. Check ${into} before you send them again.`
      : `Of the next ${part}, ${error.stored ? formatNumber(error.stored) : "none"} ${error.stored === 1 ? "was" : "were"} stored.`;
    redraw(regions.end, make("p.refusal", { role: "alert" }, error.name === "AbortError" ? "Stopped." : error.message),
      make("p", {}, `${pluralize(upload.stored, "record")} stored in ${into}. ${state}`),
      make("div.line", {}, make("button.main", { type: "button", onclick: () => resume(false) }, "Retry these records"), make("button", { type: "button", onclick: () => resume(true) }, "Skip them and continue")));
  }

  const onDropped = () => useFile();
  const onLeaving = (event) => { if (running) event.preventDefault(); };
  return {
    nodes: [drop, regions.report, regions.form, regions.end],
    begin() {
      addEventListener("dropped", onDropped);
      addEventListener("beforeunload", onLeaving);
      if (dropped && dropped !== file) useFile();
      else if (!form && !file) {
        makeForm();
        drawFooter();
      }
    },
    async refresh(context) {
      const hasChanged = context.topics.map((one) => one.name).join() !== topics.map((one) => one.name).join();
      topics = context.topics;
      const advice = describeMissingExtra(context.cluster, "excel", "Excel"), text = `CSV, ${advice ? "" : "Excel, "}Parquet, Arrow, JSON, line protocol${advice ? `. ${advice}` : ""}`;
      if (formats.textContent !== text) formats.textContent = text;
      if (hasChanged && !running && !regions.form.contains(document.activeElement)) drawForm();
    },
    /** Detach the screen. Return whether its state can be discarded. */
    end() {
      removeEventListener("dropped", onDropped);
      if (running) return false;
      removeEventListener("beforeunload", onLeaving);
      request.close();
      return true;
    },
  };
}
